//! What is wrong with a configuration, said so that it can be corrected at once.

use std::io;
use std::path::PathBuf;

use thiserror::Error;
use vatra_model::charter::CharterError;

/// A configuration that cannot be used. Nothing was changed; correct it and try again.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum ConfigError {
    /// The directory is no node's.
    #[error(
        "{} not found, so this is not a node directory; create one with `vatra node init`, or select another \
             with --dir",
        file.display()
    )]
    NoNode {
        /// The configuration that it lacks.
        file: PathBuf,
    },
    /// The file cannot be read.
    #[error("failed to read {}", file.display())]
    Read {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file is no TOML, or has an unknown, missing or wrongly typed key.
    #[error("{}:{line}: {message}", file.display())]
    Parse {
        file: PathBuf,
        /// Line, from 1.
        line: usize,
        /// The key, its value and what is allowed.
        message: String,
    },
    /// A value that is not allowed.
    #[error("{}:{line}: {key} = {value}: {allowed}", file.display())]
    Value {
        file: PathBuf,
        /// Line, from 1.
        line: usize,
        /// The key with its section.
        key: String,
        /// The value as written, shortened.
        value: String,
        allowed: String,
    },
    /// The node was not given a charter yet.
    #[error(
        "{} not found: the node needs its federation's charter; install it with `vatra join accept FILE --dir {}`",
        file.display(),
        dir.display()
    )]
    NoCharter {
        /// The file that is missing.
        file: PathBuf,
        /// The node's directory.
        dir: PathBuf,
    },
    /// The file is of another kind than the one that is needed.
    #[error("{} is {found}; expected {expected}", file.display())]
    Kind {
        file: PathBuf,
        found: String,
        /// What is needed, and where it comes from.
        expected: &'static str,
    },
    /// The charter file does not hold.
    #[error("{} is not a valid charter", file.display())]
    Charter {
        file: PathBuf,
        #[source]
        source: CharterError,
    },
}

/// Most characters of a value that are shown.
const VALUE_CHARS_SHOWN_MAX: usize = 60;

impl ConfigError {
    /// The error of a parser, with the key and value that its span points at.
    pub(super) fn from_toml(file: PathBuf, text: &str, error: &toml::de::Error) -> ConfigError {
        let start = error.span().map_or(0, |span| span.start);
        let location = SourceLocation::of(text, start);
        let message = error.message().replace('\n', " ");
        // The parser names types of ours; people are told what to write.
        let message = message.replace("expected a boolean", "expected true or false, without quotes");
        let message = message.replace("expected a string", "expected a quoted string");
        let description = match (&location.key, &location.value) {
            (Some(key), Some(value)) if !message.starts_with("unknown field") => format!("{key} = {value}: {message}"),
            (Some(key), _) => format!("{key}: {message}"),
            (None, _) if location.section.is_empty() => message,
            (None, _) => format!("[{}]: {message}", location.section),
        };
        ConfigError::Parse { file, line: location.line, message: description }
    }
}

/// A value as written, cut to one short line.
pub(super) fn abbreviate(value: &str) -> String {
    let mut text: String = value.trim().chars().take(VALUE_CHARS_SHOWN_MAX).map(printable).collect();
    if value.trim().chars().count() > VALUE_CHARS_SHOWN_MAX {
        text.push('…');
    }
    text
}

fn printable(character: char) -> char {
    if character.is_control() { ' ' } else { character }
}

/// Line of a byte offset, from 1.
pub(super) fn line_of(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|&byte| byte == b'\n').count()
}

/// Where in the file an offset points.
struct SourceLocation {
    line: usize,
    section: String,
    key: Option<String>,
    value: Option<String>,
}

impl SourceLocation {
    fn of(text: &str, offset: usize) -> SourceLocation {
        let line = line_of(text, offset);
        let mut section = String::new();
        let mut current = "";
        for row in text.lines().take(line) {
            current = row.trim();
            if current.starts_with('[') {
                section = current.trim_matches(|c| c == '[' || c == ']').trim().to_owned();
            }
        }
        let pair = current.split_once('=').filter(|_| !current.starts_with(['[', '#']));
        let path = |key: &str| if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") };
        SourceLocation {
            line,
            key: pair.map(|(key, _)| path(key.trim())),
            value: pair.map(|(_, value)| abbreviate(value)),
            section,
        }
    }
}
