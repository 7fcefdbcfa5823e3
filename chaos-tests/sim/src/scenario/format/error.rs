//! Errors in scenario files, and deserialisation that reports the line, the key and the expected value.

use std::borrow::Cow;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::de::value::{self, UnitDeserializer};
use serde_path_to_error::{Path, Segment};
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};

/// An error in a scenario file. The scenario was not run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileError {
    /// Name of the file.
    pub file: String,
    /// Line number starting at 1, or 0 if it has not been determined.
    pub line: usize,
    /// Dotted path of the offending key; empty if the error does not concern a key.
    pub key: String,
    /// Description of the problem and of the valid values.
    pub message: String,
}

impl std::error::Error for FileError {}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        if !self.key.is_empty() {
            write!(f, ": {}", self.key)?;
        }

        write!(f, ": {}", self.message)
    }
}

impl FileError {
    /// Creates an error for `key`. Use [`FileError::in_file`] to add the file name and line.
    pub fn at(key: impl Into<String>, message: impl Into<String>) -> FileError {
        FileError {
            key: key.into(),
            message: message.into(),
            ..FileError::default()
        }
    }

    /// Creates an error for an unknown name, with the closest match and the list of valid names.
    pub fn unknown(key: impl Into<String>, found: &str, kind: &str, known: &[&str]) -> FileError {
        let nearest = did_you_mean(found, known.iter().copied());
        FileError::at(
            key,
            format!(
                "unknown {kind} \"{found}\"{nearest}; valid values: {}",
                known.join(", ")
            ),
        )
    }

    /// Sets the file name and, if it is not yet known, the line of the key in `text`.
    #[must_use]
    pub fn in_file(self, file: &str, text: &str) -> FileError {
        let line = if self.line > 0 {
            self.line
        } else {
            line_of(text, &self.key)
        };
        FileError {
            file: file.to_owned(),
            line,
            ..self
        }
    }
}

/// Returns the line number, starting at 1, of the byte offset `at`.
pub(super) fn line_at(text: &str, at: usize) -> usize {
    text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1
}

/// Returns the line of a key such as `step[2].node`, or of the innermost enclosing table if the key is absent.
fn line_of(text: &str, key: &str) -> usize {
    let Ok(root) = DeTable::parse(text) else {
        return 1;
    };

    let mut table = root.get_ref();
    let mut rest = key;
    let mut offset = 0;
    let follows = |rest: &str, name: &str| {
        rest.strip_prefix(name)
            .is_some_and(|behind| behind.is_empty() || behind.starts_with(['.', '[']))
    };
    while let Some((name, value)) = table.iter().find(|(name, _)| follows(rest, name.get_ref())) {
        let mut value = value.get_ref();
        offset = name.span().start;
        rest = &rest[name.get_ref().len()..];

        if let Some((index, behind)) = rest.strip_prefix('[').and_then(|rest| rest.split_once(']'))
            && let Some(item) = index
                .parse::<usize>()
                .ok()
                .and_then(|index| value.get(index.checked_sub(1)?))
        {
            value = item.get_ref();
            offset = item.span().start;
            rest = behind;
        }

        let Some(inner) = value.as_table() else { break };
        table = inner;
        rest = rest.trim_start_matches('.');
    }

    line_at(text, offset)
}

/// Deserialises the table at key path `at`. Errors name the key, the value found and the value expected.
pub(super) fn read<T: DeserializeOwned>(
    at: &str,
    value: Spanned<DeValue<'_>>,
) -> Result<T, FileError> {
    let whole = value.clone();
    serde_path_to_error::deserialize(ValueDeserializer::from(value)).map_err(|error| {
        let mut path = keys(error.path());
        let mut message = error.inner().message();
        if let Some(key) = message
            .strip_prefix("missing field `")
            .and_then(|rest| rest.strip_suffix('`'))
        {
            path.push(Segment::Map {
                key: key.to_owned(),
            });
            message = MISSING;
        }

        FileError::at(
            key_of(at, &path),
            extend_message(message, || expected_at::<T>(whole, &path)),
        )
    })
}

const MISSING: &str = "missing key";

/// Extends a serde error message with a spelling suggestion or with the expected form of the value.
fn extend_message(message: &str, expected: impl FnOnce() -> Option<String>) -> String {
    if message.starts_with("unknown ") {
        let mut words = message.split('`').skip(1).step_by(2);
        let nearest = did_you_mean(words.next().unwrap_or_default(), words);
        return format!("{message}{nearest}");
    }
    match expected().filter(|_| !message.contains("expected")) {
        Some(expected) => format!("{message}, expected {expected}"),
        None => message.to_owned(),
    }
}

/// Reader for a table whose valid keys depend on the value of one key. Keys that are never taken are unknown.
pub(super) struct Keys<'t> {
    pub(super) at: &'t str,
    table: DeTable<'t>,
    known: Vec<&'static str>,
}

impl<'t> Keys<'t> {
    /// Creates a reader for the table `value` at key path `at`.
    pub(super) fn of(at: &'t str, value: Spanned<DeValue<'t>>) -> Result<Keys<'t>, FileError> {
        match value.into_inner() {
            DeValue::Table(table) => Ok(Keys {
                at,
                table,
                known: Vec::new(),
            }),
            other => Err(FileError::at(
                at,
                format!("invalid type: {}, expected a table", other.type_str()),
            )),
        }
    }

    /// Removes and deserialises the value of `key`. An absent key is an error unless `T` is an `Option`.
    pub(super) fn take<T: DeserializeOwned>(&mut self, key: &'static str) -> Result<T, FileError> {
        self.known.push(key);
        match self.table.remove(key) {
            Some(value) => T::deserialize(ValueDeserializer::from(value)).map_err(|error| {
                let key = format!("{}.{key}", self.at);
                FileError::at(
                    key.trim_start_matches('.'),
                    extend_message(error.message(), || Some(expected::<T>())),
                )
            }),
            None => T::deserialize(UnitDeserializer::<value::Error>::new())
                .map_err(|_| self.missing(key, &expected::<T>())),
        }
    }

    /// Creates the error for a missing key, and points out a remaining key that may be a misspelling of it.
    pub(super) fn missing(&self, key: &str, expected: &str) -> FileError {
        let typo = self
            .table
            .keys()
            .find(|other| nearest(other.get_ref(), [key]).is_some())
            .map(|typo| format!("; is \"{typo}\" a misspelling of it?"))
            .unwrap_or_default();
        let key = format!("{}.{key}", self.at);
        FileError::at(
            key.trim_start_matches('.'),
            format!("{MISSING}, expected {expected}{typo}"),
        )
    }

    /// Removes all remaining keys and deserialises them as one table.
    pub(super) fn take_rest<T: DeserializeOwned>(&mut self) -> Result<T, FileError> {
        read(
            self.at,
            Spanned::new(0..0, DeValue::Table(std::mem::take(&mut self.table))),
        )
    }

    /// Returns an error if any key has not been taken.
    pub(super) fn finish(self) -> Result<(), FileError> {
        let Some(unknown_key) = self.table.keys().next() else {
            return Ok(());
        };
        Err(FileError::unknown(
            format!("{}.{unknown_key}", self.at),
            unknown_key.get_ref(),
            "step key",
            &self.known,
        ))
    }
}

/// Describes the valid values of `T`, by deserialising an invalid string and extracting the expectation from the error.
pub(super) fn expected<T: DeserializeOwned>() -> String {
    let error = T::deserialize(ValueDeserializer::from(Spanned::new(0..0, INVALID_VALUE))).err();
    error
        .and_then(|error| after_expected(error.message()))
        .unwrap_or_default()
}

fn after_expected(message: &str) -> Option<String> {
    message
        .rsplit_once("expected ")
        .map(|(_, expected)| expected.to_owned())
}

const INVALID_VALUE: DeValue<'static> = DeValue::String(Cow::Borrowed("?"));

fn expected_at<T: DeserializeOwned>(
    mut value: Spanned<DeValue<'_>>,
    path: &[Segment],
) -> Option<String> {
    let mut target = value.get_mut();
    for segment in path {
        target = match (segment, target) {
            (Segment::Map { key }, DeValue::Table(table)) => {
                let key = Spanned::new(0..0, Cow::Owned(key.clone()));
                table
                    .entry(key)
                    .or_insert(Spanned::new(0..0, INVALID_VALUE))
                    .get_mut()
            }
            (Segment::Seq { index }, DeValue::Array(list)) => list.get_mut(*index)?.get_mut(),
            _ => return None,
        };
    }

    *target = INVALID_VALUE;
    let error = serde_path_to_error::deserialize::<_, T>(ValueDeserializer::from(value)).err()?;
    let is_there = key_of("", &keys(error.path())) == key_of("", path);
    after_expected(error.inner().message()).filter(|_| is_there)
}

/// Returns the segments of `path` that appear in the file, omitting the internal keys that `Spanned` adds.
fn keys(path: &Path) -> Vec<Segment> {
    let is_key = |segment: &&Segment| match segment {
        Segment::Map { key } => !key.starts_with("$__"),
        Segment::Seq { .. } => true,
        Segment::Enum { .. } | Segment::Unknown => false,
    };
    path.iter().filter(is_key).cloned().collect()
}

fn key_of(at: &str, path: &[Segment]) -> String {
    path.iter()
        .fold(at.to_owned(), |at, segment| match segment {
            Segment::Seq { index } => format!("{at}[{}]", index + 1),
            Segment::Map { key } if at.is_empty() => key.clone(),
            Segment::Map { key } => format!("{at}.{key}"),
            Segment::Enum { .. } | Segment::Unknown => at,
        })
}

fn did_you_mean<'w>(word: &str, known: impl IntoIterator<Item = &'w str>) -> String {
    nearest(word, known)
        .map(|nearest| format!("; did you mean \"{nearest}\"?"))
        .unwrap_or_default()
}

/// Returns the entry of `known` with the smallest edit distance to `word`, if it is close enough to be a typo.
fn nearest<'w>(word: &str, known: impl IntoIterator<Item = &'w str>) -> Option<&'w str> {
    let (steps, best) = known
        .into_iter()
        .map(|other| (distance(word, other), other))
        .min()?;
    (steps <= 2.max(word.chars().count() / 3)).then_some(best)
}

/// Returns the Levenshtein distance between two strings.
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }

    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_suggests_only_close_matches() {
        let known = ["delay", "jitter", "loss"];
        assert_eq!(nearest("dealy", known), Some("delay"));
        assert_eq!(nearest("jiter", known), Some("jitter"));
        assert_eq!(nearest("bandwidth", known), None);
        assert_eq!(distance("kitten", "sitting"), 3);
    }
}
