//! The file of a mirror: a journal of JSON lines, in which a change costs the same whatever the size of the file.
//!
//! ```text
//! {"vatra_mirror":1}
//! {"put":KEY,"data":VALUE}
//! {"delete":KEY}
//! {"commit":STATE,"checksum":NUMBER}
//! ```
//!
//! A commit applies the lines before it. Once it is on disk, the lines that it replaces are overwritten with spaces, because
//! they may have content that was erased or restricted. Its checksum is the sum of those of all current `put` lines, so a
//! reader can skip whatever it cannot parse, and still knows whether it has every value.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

const HEADER: &[u8] = b"{\"vatra_mirror\":1}\n";
/// The file is rewritten when it exceeds twice the size of its values by this number of bytes.
const SLACK_BYTES: u64 = 1 << 20;

/// JSON values by key, and a [`State`] that is saved atomically with them.
#[derive(Debug, Default)]
pub(super) struct Journal {
    path: PathBuf,
    index: Index,
    /// The file as this journal has last read or written it.
    stamp: Option<Stamp>,
    /// Whether the file must be rewritten, because it may have more than the current values or is in another format.
    has_leftovers: bool,
}

/// How far the values have followed the stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// Identifies everything that selects the records.
    pub(super) selection: String,
    pub(super) cursor: Option<String>,
    /// Whether the stream has caught up since it last began with the oldest event, and no value was lost.
    pub(super) is_complete: bool,
}

/// The content of a file at its last commit.
#[derive(Debug, Default)]
pub(super) struct Saved {
    pub(super) values: BTreeMap<String, Box<RawValue>>,
    pub(super) state: State,
}

/// The new value of a key. `None` deletes it.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) key: String,
    pub(super) value: Option<Box<RawValue>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Entry {
    #[serde(skip_serializing_if = "Option::is_none")]
    put: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delete: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    commit: Option<State>,
    #[serde(skip_serializing_if = "Option::is_none")]
    checksum: Option<u64>,
}

/// The current `put` line of each key.
#[derive(Debug, Default)]
struct Index {
    lines: BTreeMap<String, Line>,
    checksum: u64,
    bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Line {
    offset: u64,
    bytes: usize,
    checksum: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    bytes: u64,
    modified: SystemTime,
}

impl Journal {
    /// Reads the file at `path`, without changing it. There is no content if it is missing or empty.
    pub(super) fn load(path: &Path) -> io::Result<(Journal, Option<Saved>)> {
        let mut journal = Journal {
            path: path.to_owned(),
            stamp: Stamp::of(path)?,
            has_leftovers: path.with_added_extension("part").exists(),
            index: Index::default(),
        };
        if journal.stamp.is_none_or(|stamp| stamp.bytes == 0) {
            return Ok((journal, None));
        }

        let bytes = fs::read(path)?;
        let saved = match bytes.strip_prefix(HEADER) {
            Some(lines) => journal.replay(lines),
            None => {
                journal.has_leftovers = true;
                parse_document(&bytes)?
            }
        };
        Ok((journal, Some(saved)))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the file may have content that a [`Journal::rewrite`] would remove.
    pub(super) fn has_leftovers(&self) -> bool {
        self.has_leftovers
    }

    /// Returns whether somebody else has written, replaced or deleted the file.
    pub(super) fn has_changed(&self) -> io::Result<bool> {
        Ok(Stamp::of(&self.path)? != self.stamp)
    }

    /// Returns whether [`Journal::append`] may be used. Otherwise, the next save must be a [`Journal::rewrite`].
    pub(super) fn can_append(&self) -> io::Result<bool> {
        let sizes = 1..=2 * self.index.bytes + SLACK_BYTES;
        let is_compact = self.stamp.is_some_and(|it| sizes.contains(&it.bytes));
        Ok(is_compact && !self.has_leftovers && !self.has_changed()?)
    }

    /// Saves `changes` and `state`.
    pub(super) fn append(&mut self, changes: Vec<Change>, state: &State) -> io::Result<()> {
        self.has_leftovers = true;
        let has_changes = !changes.is_empty();

        let mut file = File::options().write(true).open(&self.path)?;
        file.seek(SeekFrom::End(0))?;
        let replaced = self.write(&mut file, changes, state)?;

        // The loss of a commit without changes only repeats events.
        if has_changes {
            file.sync_data()?;
        }

        for line in replaced {
            file.seek(SeekFrom::Start(line.offset))?;
            file.write_all(&vec![b' '; line.bytes - 1])?;
        }
        drop(file);

        self.stamp = Stamp::of(&self.path)?;
        self.has_leftovers = false;
        Ok(())
    }

    /// Replaces the file atomically with one that has only `values` and `state`.
    pub(super) fn rewrite(
        &mut self,
        values: impl IntoIterator<Item = Change>,
        state: &State,
    ) -> io::Result<()> {
        self.has_leftovers = true;
        self.index = Index::default();

        let partial = self.path.with_added_extension("part");
        let mut file = private_file().truncate(true).open(&partial)?;
        file.write_all(HEADER)?;
        self.write(&mut file, values, state)?;
        file.sync_all()?;
        drop(file);

        fs::rename(partial, &self.path)?;
        // Windows cannot open a directory.
        if cfg!(unix) {
            let parent = self.path.parent().filter(|it| !it.is_empty());
            File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
        }

        self.stamp = Stamp::of(&self.path)?;
        self.has_leftovers = false;
        Ok(())
    }

    /// Takes the lock, which lasts as long as the returned file. Returns `None` if somebody else has it.
    pub(super) fn try_lock(&self) -> io::Result<Option<File>> {
        // The journal itself cannot carry the lock, because a rewrite replaces it.
        let file = private_file().open(self.path.with_added_extension("lock"))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Writes `changes` and their commit. Returns the lines that they replace.
    fn write(
        &mut self,
        file: &mut File,
        changes: impl IntoIterator<Item = Change>,
        state: &State,
    ) -> io::Result<Vec<Line>> {
        let mut offset = file.stream_position()?;
        let mut writer = BufWriter::new(file);
        let mut replaced = Vec::new();

        for Change { key, value } in changes {
            let is_put = value.is_some();
            let text = encode(&Entry {
                put: is_put.then(|| key.clone()),
                delete: (!is_put).then(|| key.clone()),
                data: value,
                ..Entry::default()
            })?;
            writer.write_all(&text)?;

            let line = is_put.then(|| Line::new(offset, &text));
            replaced.extend(self.index.replace(key, line));
            offset += text.len() as u64;
        }

        writer.write_all(&encode(&Entry {
            commit: Some(state.clone()),
            checksum: Some(self.index.checksum),
            ..Entry::default()
        })?)?;
        writer.flush()?;
        Ok(replaced)
    }

    fn replay(&mut self, lines: &[u8]) -> Saved {
        let mut saved = Saved::default();
        let mut checksum = None;
        let mut uncommitted = Vec::new();

        let mut offset = HEADER.len() as u64;
        for text in lines.split_inclusive(|byte| *byte == b'\n') {
            let entry = decode(text);
            if let (Some(key), Some(value)) = (entry.put, entry.data) {
                uncommitted.push((key, Some(value), Some(Line::new(offset, text))));
            } else if let Some(key) = entry.delete {
                uncommitted.push((key, None, None));
            } else if let Some(state) = entry.commit {
                saved.state = state;
                checksum = entry.checksum;

                for (key, value, line) in uncommitted.drain(..) {
                    // A crash has kept a replaced line from being overwritten.
                    self.has_leftovers |= self.index.replace(key.clone(), line).is_some();
                    match value {
                        Some(value) => saved.values.insert(key, value),
                        None => saved.values.remove(&key),
                    };
                }
            } else if !text.trim_ascii().is_empty() {
                self.has_leftovers = true;
            }
            offset += text.len() as u64;
        }

        let is_intact = checksum == Some(self.index.checksum);
        saved.state.is_complete &= is_intact;
        self.has_leftovers |= !uncommitted.is_empty() || !is_intact;
        saved
    }
}

impl Index {
    /// Records which line has the value of `key`, and returns the previous one.
    fn replace(&mut self, key: String, line: Option<Line>) -> Option<Line> {
        let old = self.lines.remove(&key);
        if let Some(old) = old {
            self.checksum = self.checksum.wrapping_sub(old.checksum);
            self.bytes -= old.bytes as u64;
        }
        if let Some(line) = line {
            self.lines.insert(key, line);
            self.checksum = self.checksum.wrapping_add(line.checksum);
            self.bytes += line.bytes as u64;
        }
        old
    }
}

impl Line {
    fn new(offset: u64, text: &[u8]) -> Line {
        Line {
            offset,
            bytes: text.len(),
            checksum: xxh3_64(text),
        }
    }
}

impl Stamp {
    fn of(path: &Path) -> io::Result<Option<Stamp>> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(Some(Stamp {
                bytes: metadata.len(),
                modified: metadata.modified()?,
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn encode(entry: &Entry) -> io::Result<Vec<u8>> {
    let mut text = serde_json::to_vec(entry)?;
    text.push(b'\n');
    Ok(text)
}

/// Returns the entry in a line, which is empty if the line is blank, incomplete or corrupt.
fn decode(text: &[u8]) -> Entry {
    if !text.starts_with(b"{") || !text.ends_with(b"\n") {
        return Entry::default();
    }
    serde_json::from_slice(text).unwrap_or_default()
}

/// Parses the single JSON document that version 0.4.0 and earlier have saved.
fn parse_document(bytes: &[u8]) -> io::Result<Saved> {
    #[derive(Deserialize)]
    struct Document {
        alerts: BTreeMap<String, Box<RawValue>>,
        #[serde(rename = "selection")]
        _selection: serde::de::IgnoredAny,
    }

    let document: Document = serde_json::from_slice(bytes).map_err(|_| {
        let reason =
            "it is not the file of a mirror of this version; choose another path, or delete it";
        io::Error::new(io::ErrorKind::InvalidData, reason)
    })?;
    Ok(Saved {
        values: document.alerts,
        state: State::default(),
    })
}

/// Returns the options that create a file which only its owner can read.
fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

#[cfg(test)]
mod tests {
    use serde_json::value::to_raw_value;

    use super::*;

    fn change(key: &str, value: Option<&str>) -> Change {
        Change {
            key: key.to_owned(),
            value: value.map(|value| to_raw_value(value).unwrap()),
        }
    }

    fn state(cursor: &str) -> State {
        State {
            selection: "all".to_owned(),
            cursor: Some(cursor.to_owned()),
            is_complete: true,
        }
    }

    /// Creates a journal with the values of `a`, `b` and `c`, at the cursor `1`.
    fn journal(path: &Path) -> Journal {
        let (mut journal, saved) = Journal::load(path).unwrap();
        assert!(saved.is_none() && !journal.can_append().unwrap());

        let values = [("a", "replaced"), ("b", "erased"), ("c", "kept")];
        let values = values.map(|(key, value)| change(key, Some(value)));
        journal.rewrite(values, &state("1")).unwrap();
        journal
    }

    /// Replaces `a` and deletes `b`, at the cursor `2`.
    fn edit(journal: &mut Journal) {
        let changes = vec![change("a", Some("new")), change("b", None)];
        journal.append(changes, &state("2")).unwrap();
    }

    fn values(saved: &Saved) -> String {
        serde_json::to_string(&saved.values).unwrap()
    }

    #[test]
    fn replaced_and_deleted_values_leave_the_file_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mirror");
        drop(journal(&path));
        edit(&mut Journal::load(&path).unwrap().0);

        let text = fs::read_to_string(&path).unwrap();
        assert!(!text.contains("replaced") && !text.contains("erased"));

        let (journal, saved) = Journal::load(&path).unwrap();
        let saved = saved.unwrap();
        assert_eq!(values(&saved), r#"{"a":"new","c":"kept"}"#);
        assert_eq!(saved.state, state("2"));
        assert!(journal.can_append().unwrap());
    }

    #[test]
    fn crash_at_any_byte_leaves_the_old_or_the_new_commit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mirror");
        let mut journal = journal(&path);
        let before = fs::read(&path).unwrap();
        edit(&mut journal);
        let after = fs::read(&path).unwrap();

        let appended = [&before, &after[before.len()..]].concat();
        let appending = (before.len()..after.len()).map(|end| appended[..end].to_vec());
        let blanking = (0..before.len()).map(|end| [&after[..end], &appended[end..]].concat());

        for bytes in appending.chain(blanking) {
            fs::write(&path, &bytes).unwrap();
            let (journal, saved) = Journal::load(&path).unwrap();
            let saved = saved.unwrap();

            if bytes.len() == after.len() {
                assert_eq!(values(&saved), r#"{"a":"new","c":"kept"}"#);
                assert_eq!(saved.state, state("2"));
            } else {
                assert_eq!(saved.values.len(), 3);
                assert_eq!(saved.state, state("1"));
            }
            assert_eq!(journal.has_leftovers(), bytes != before && bytes != after);
        }
    }

    #[test]
    fn damaged_value_makes_the_copy_incomplete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mirror");
        edit(&mut journal(&path));
        let text = fs::read_to_string(&path).unwrap();

        for damage in ["kelt", "\0\0\0\0"] {
            fs::write(&path, text.replace("kept", damage)).unwrap();
            assert!(!Journal::load(&path).unwrap().1.unwrap().state.is_complete);
        }
    }

    #[test]
    fn file_is_rewritten_when_it_is_mostly_blank_or_somebody_else_has_changed_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mirror");
        let first = journal(&path);
        let (mut second, _) = Journal::load(&path).unwrap();

        let large = "x".repeat(SLACK_BYTES as usize);
        for (value, can_append) in [(Some(large.as_str()), true), (None, false)] {
            let changes = vec![change("d", value)];
            second.append(changes, &state("2")).unwrap();
            assert_eq!(second.can_append().unwrap(), can_append);
        }
        assert!(!first.can_append().unwrap());
    }

    #[test]
    fn document_of_an_earlier_version_opens_and_any_other_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mirror");

        let document = r#"{"selection":"s","cursor":"1","alerts":{"a":"old"},"unconfirmed":[]}"#;
        fs::write(&path, document).unwrap();
        let (journal, saved) = Journal::load(&path).unwrap();
        assert_eq!(values(&saved.unwrap()), r#"{"a":"old"}"#);
        assert!(!journal.can_append().unwrap());

        for other in ["notes", r#"{"alerts":{}}"#, "{\"vatra_mirror\":2}\n"] {
            fs::write(&path, other).unwrap();
            assert!(Journal::load(&path).is_err(), "{other}");
        }
    }
}
