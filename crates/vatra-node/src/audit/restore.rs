//! Merging of an audit log from a backup with the log that a node has.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use vatra_api::AuditEvent;
use vatra_model::WallMs;

use super::{Appender, AuditLine, Entry, files, read};
use crate::config::layout::AUDIT_DIR;

/// Number of lines that are appended at once.
const BATCH_LINES: usize = 4096;

/// Makes the log of `dir` contain its own lines and those of the log of `backup`, which it consumes. Returns whether
/// the log has changed.
///
/// A log that continues the backup's is left alone. Otherwise the node has lost its log and may have started another.
/// The backup's log then takes its place, the other lines are appended with their original times, and the replaced log
/// is kept as `audit.before-restore-TIME`, because appending changes their hashes.
pub(crate) fn restore(dir: &Path, backup: &Path, now: WallMs) -> io::Result<bool> {
    let (mut archived, mut last) = (HashSet::new(), None);
    for_each_line(backup, |line| {
        archived.insert(line.hash.clone());
        last = Some(line);
        Ok(())
    })?;
    let Some(last) = last else { return Ok(false) };
    let (mut first, mut continues, mut has_others) = (None, false, false);
    for_each_line(dir, |line| {
        first.get_or_insert(line.n);
        continues |= line.hash == last.hash;
        has_others |= !archived.contains(&line.hash);
        Ok(())
    })?;
    // A log that starts later has rotated the backup's lines away.
    if continues || first > Some(last.n) {
        return Ok(false);
    }
    let (mut appender, mut batch) = (Appender::new(backup.to_owned()), Vec::new());
    for_each_line(
        dir,
        |AuditLine {
             at,
             by: actor,
             act: action,
             outcome,
             subjects,
             from,
             hash,
             ..
         }| {
            let outcome = ["done", "partly", "failed", "forbidden"]
                .into_iter()
                .find(|known| *known == outcome);
            let event = AuditEvent {
                actor,
                action,
                outcome: outcome.unwrap_or("unknown"),
                subjects,
            };
            batch.extend((!archived.contains(&hash)).then_some(Entry {
                at,
                source: from,
                event,
            }));
            if batch.len() < BATCH_LINES {
                Ok(())
            } else {
                appender.append(&std::mem::take(&mut batch), now, false)
            }
        },
    )?;
    appender.append(&batch, now, true)?;
    let (log, aside) = (
        dir.join(AUDIT_DIR),
        dir.join(format!("{AUDIT_DIR}.before-restore-{}", now.0)),
    );
    let has_log = log.try_exists()?;
    if has_log {
        fs::rename(&log, &aside)?;
    }
    fs::rename(backup.join(AUDIT_DIR), &log)?;
    File::open(dir)?.sync_all()?;
    if has_log && !has_others {
        fs::remove_dir_all(&aside)?;
    }
    Ok(true)
}

/// Calls `each` with the parseable lines of the log of `dir`, which need not exist.
fn for_each_line(dir: &Path, mut each: impl FnMut(AuditLine) -> io::Result<()>) -> io::Result<()> {
    let files = match files(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        files => files?,
    };
    files.iter().try_for_each(|file| {
        read(file, |bytes| {
            serde_json::from_slice(bytes).map_or(Ok(()), &mut each)
        })
    })
}
