//! `vatra alert import --watch`: polls files and imports them when they change, so that a feed needs only a download
//! job.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context;
use serde_json::Value;
use vatra_client::Error;
use vatra_node::privileges::as_owner;

use super::{ImportArgs, import_file};
use crate::cli::exit::{Exit, usage};
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Maximum number of files watched in a directory. The most recently modified files are chosen.
const FILES_MAX: usize = 10_000;
/// Extensions of the files that are imported from a directory.
const EXTENSIONS: [&str; 6] = ["json", "ndjson", "jsonl", "stix", "csv", "tsv"];

/// File metadata used to detect changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FileVersion {
    modified: SystemTime,
    bytes: u64,
}

/// Import state of a watched file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileState {
    /// The previous poll saw this version. The file may still be being written.
    Seen(FileVersion),
    /// This version has been imported.
    Imported(FileVersion),
}

/// Polls and imports until the process is terminated or the node rejects the token.
pub(super) fn run(args: &ImportArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if args.file == Path::new("-") {
        return Err(usage("--watch requires a file or a directory, not standard input"));
    }
    // Fail immediately on invalid options. This sends no request, so an unreachable node is retried in the loop.
    target.connect()?;
    let mut files: BTreeMap<PathBuf, FileState> = BTreeMap::new();
    let mut is_first = true;
    loop {
        match due_files(&args.file, &mut files, is_first) {
            Ok(due) => {
                for (file, version) in due {
                    if import_one(args, target, &file, out)? {
                        files.insert(file, FileState::Imported(version));
                    }
                }
            }
            Err(error) => print::error(&format!("{error:#}")),
        }
        is_first = false;
        std::thread::sleep(args.every);
    }
}

/// Returns the files that have changed since their last import and were stable for one poll interval, oldest first.
///
/// On the first poll, all files are returned.
fn due_files(
    path: &Path,
    files: &mut BTreeMap<PathBuf, FileState>,
    is_first: bool,
) -> anyhow::Result<Vec<(PathBuf, FileVersion)>> {
    let present = as_owner(path, || scan(path))?;
    files.retain(|file, _| present.contains_key(file));
    let mut due = Vec::new();
    for (file, version) in present {
        let is_due = match files.get(&file) {
            Some(FileState::Imported(before)) if *before == version => continue,
            Some(FileState::Seen(before)) => *before == version,
            _ => is_first,
        };
        files.insert(file.clone(), FileState::Seen(version));
        if is_due {
            due.push((file, version));
        }
    }
    due.sort_by_key(|(_, version)| *version);
    Ok(due)
}

fn scan(path: &Path) -> anyhow::Result<BTreeMap<PathBuf, FileVersion>> {
    let version = |path: &Path| -> std::io::Result<(bool, FileVersion)> {
        let metadata = fs::metadata(path)?;
        Ok((metadata.is_file(), FileVersion { modified: metadata.modified()?, bytes: metadata.len() }))
    };
    let (is_file, whole) = version(path).with_context(|| format!("failed to read metadata of {}", path.display()))?;
    if is_file {
        return Ok(BTreeMap::from([(path.to_owned(), whole)]));
    }
    let entries = fs::read_dir(path).with_context(|| format!("failed to list directory {}", path.display()))?;
    let mut found: Vec<(PathBuf, FileVersion)> = entries
        .filter_map(|entry| {
            let file = entry.ok()?.path();
            let is_hidden = file.file_name()?.to_string_lossy().starts_with('.');
            let extension = file.extension()?.to_string_lossy().to_lowercase();
            // Skip files that were deleted after the directory was listed.
            let (is_file, version) = version(&file).ok()?;
            (is_file && !is_hidden && EXTENSIONS.contains(&extension.as_str())).then_some((file, version))
        })
        .collect();
    found.sort_by_key(|(_, version)| std::cmp::Reverse(*version));
    found.truncate(FILES_MAX);
    Ok(found.into_iter().collect())
}

/// Imports one file. Returns `false` if the import failed for a temporary reason and should be retried.
///
/// # Errors
/// Fails if the node rejects the token, because no other file could be imported either.
fn import_one(args: &ImportArgs, target: &Target, file: &Path, out: &mut Printer) -> anyhow::Result<bool> {
    let outcome = target.connect().and_then(|api| {
        let (tally, sent) = import_file(args, file, Some(&api))?;
        sent.map(|()| tally)
    });
    let tally = match outcome.with_context(|| file.display().to_string()) {
        Ok(tally) => tally,
        Err(error) => {
            let is_retried = match error.downcast_ref() {
                Some(Error::Rejected(problem)) => match problem.status.as_u16() {
                    401 | 403 => return Err(error),
                    408 | 429 => true,
                    status => !(400..500).contains(&status),
                },
                Some(Error::Usage(_)) | None => false,
                Some(_) => true,
            };
            // An error that the file itself causes would recur, so wait until the file changes.
            let next = if is_retried { "retrying" } else { "skipping the file until it changes" };
            print::error(&format!("{error:#}; {next}"));
            return Ok(!is_retried);
        }
    };
    if out.is_json() {
        let mut summary = tally.as_json(false);
        summary["file"] = Value::from(file.to_string_lossy());
        out.json(&summary)?;
    } else {
        out.line(&format!("{}: {}", file.display(), tally.summary(false)))?;
    }
    tally.print_notes();
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_due_once_changed_and_stable() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("feed.json");
        let mut files = BTreeMap::new();
        let mut due = |is_first| {
            let due = due_files(dir.path(), &mut files, is_first).unwrap();
            for (file, version) in &due {
                files.insert(file.clone(), FileState::Imported(*version));
            }
            due.len()
        };
        fs::write(&file, "1").unwrap();
        fs::write(dir.path().join(".feed.json.part"), "1").unwrap();
        fs::write(dir.path().join("notes.txt"), "1").unwrap();
        assert_eq!(due(true), 1, "existing files are imported on the first poll");
        assert_eq!(due(false), 0);
        fs::write(&file, "12").unwrap();
        assert_eq!(due(false), 0, "file may still be being written");
        assert_eq!(due(false), 1);
        assert_eq!(due(false), 0);
    }
}
