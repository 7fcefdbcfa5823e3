//! Merging of an audit log from a backup with the log that a node has.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use vatra_config::layout::AUDIT_DIR;
use vatra_protocol::WallMs;

use super::{Appender, AuditLine, Entry, files, read};
use crate::audit::AuditEvent;

/// Number of lines that are appended at once.
const BATCH_LINES: usize = 4096;

/// Makes the log of `dir` contain its own lines and those of the log of `backup`, which it consumes. Returns whether
/// the log has changed.
///
/// A log that continues the backup's is left alone. Otherwise the node has lost its log and may have started another.
/// The backup's log then takes its place, the other lines are appended with their original times, and the replaced log
/// is kept as `audit.before-restore-TIME`, because appending changes their hashes.
pub(crate) fn restore(dir: &Path, backup: &Path, now: WallMs) -> io::Result<bool> {
    let mut archived = HashSet::new();
    let mut last_archived = None;
    for_each_line(backup, |line| {
        archived.insert(line.hash.clone());
        last_archived = Some(line);
        Ok(())
    })?;
    let Some(last_archived) = last_archived else {
        return Ok(false);
    };

    let mut first_own = None;
    let mut continues = false;
    let mut has_others = false;
    for_each_line(dir, |line| {
        first_own.get_or_insert(line.n);
        continues |= line.hash == last_archived.hash;
        has_others |= !archived.contains(&line.hash);
        Ok(())
    })?;
    // A log that starts later has rotated the backup's lines away.
    if continues || first_own > Some(last_archived.n) {
        return Ok(false);
    }

    append_other_lines(dir, backup, &archived, now)?;

    let log = dir.join(AUDIT_DIR);
    let aside = dir.join(format!("{AUDIT_DIR}.before-restore-{}", now.0));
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

/// Appends the lines of the log of `dir` whose hashes are not in `archived` to the log of `backup`, durably.
fn append_other_lines(
    dir: &Path,
    backup: &Path,
    archived: &HashSet<String>,
    now: WallMs,
) -> io::Result<()> {
    let mut appender = Appender::new(backup.to_owned());
    let mut batch = Vec::new();
    for_each_line(dir, |line| {
        if !archived.contains(&line.hash) {
            batch.push(entry_of(line));
        }
        if batch.len() >= BATCH_LINES {
            appender.append(&std::mem::take(&mut batch), now, false)?;
        }
        Ok(())
    })?;

    appender.append(&batch, now, true)
}

fn entry_of(line: AuditLine) -> Entry {
    let outcome = ["done", "partly", "failed", "forbidden"]
        .into_iter()
        .find(|known| *known == line.outcome);
    let event = AuditEvent {
        actor: line.by,
        action: line.act,
        outcome: outcome.unwrap_or("unknown"),
        subjects: line.subjects,
    };
    Entry {
        at: line.at,
        address: line.from,
        event,
    }
}

/// Calls `each` with the parseable lines of the log of `dir`, which need not exist.
fn for_each_line(dir: &Path, mut each: impl FnMut(AuditLine) -> io::Result<()>) -> io::Result<()> {
    let files = match files(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        files => files?,
    };

    for file in files {
        read(&file, |bytes| match serde_json::from_slice(bytes) {
            Ok(line) => each(line),
            Err(_) => Ok(()),
        })?;
    }
    Ok(())
}
