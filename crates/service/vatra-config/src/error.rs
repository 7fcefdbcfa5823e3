//! Configuration errors, which give the location of the problem and the expected values.

use std::io;
use std::path::PathBuf;

use thiserror::Error;
use vatra_protocol::charter::CharterError;

/// Error from loading or validating a node's configuration. No files have been changed.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum ConfigError {
    /// The directory has no `node.toml`.
    #[error(
        "{} not found, so this is not a node directory; create one with `vatra node init`, or select another \
             with --dir",
        file.display()
    )]
    NoNode {
        /// Path of the missing configuration file.
        file: PathBuf,
    },
    /// The file could not be read.
    #[error("failed to read {}", file.display())]
    Read {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file is not valid TOML, or has a key that is unknown, missing or of the wrong type.
    #[error("{}:{line}: {message}", file.display())]
    Parse {
        file: PathBuf,
        /// One-based line number.
        line: usize,
        /// Description that includes the key, its value and the expected values.
        message: String,
    },
    /// A setting has an invalid value.
    #[error("{}:{line}: {key} = {value}: {allowed}", file.display())]
    Value {
        file: PathBuf,
        /// One-based line number.
        line: usize,
        /// Key including its section.
        key: String,
        /// Value as written in the file, possibly truncated.
        value: String,
        allowed: String,
    },
    /// No charter has been installed yet.
    #[error(
        "{} not found: the node needs its federation's charter; install it with `vatra join accept FILE --dir {}`",
        file.display(),
        dir.display()
    )]
    NoCharter {
        /// Path of the missing charter file.
        file: PathBuf,
        /// Node directory.
        dir: PathBuf,
    },
    /// The file is of the wrong kind, such as a draft instead of a charter.
    #[error("{} is {found}; expected {expected}", file.display())]
    Kind {
        file: PathBuf,
        found: String,
        /// Expected kind of file, and how to obtain it.
        expected: &'static str,
    },
    /// The charter file is malformed, fails verification or needs a later version.
    #[error("{} is not a valid charter for this version", file.display())]
    Charter {
        file: PathBuf,
        #[source]
        source: CharterError,
    },
}

/// Maximum number of characters of a value shown in an error.
const VALUE_CHARS_SHOWN_MAX: usize = 60;

impl ConfigError {
    /// Converts a TOML parser error, adding the key and value that its span points to.
    pub(crate) fn from_toml(file: PathBuf, text: &str, error: &toml::de::Error) -> ConfigError {
        let start = error.span().map_or(0, |span| span.start);
        let location = TextLocation::of(text, start);
        let message = error.message().replace('\n', " ");

        // Replace the parser's type names with the TOML syntax that the operator must write.
        let message = message.replace(
            "expected a boolean",
            "expected true or false, without quotes",
        );
        let message = message.replace("expected a string", "expected a quoted string");

        // A proxy's URL may contain a password.
        let value = location
            .value
            .as_ref()
            .filter(|value| !value.contains('@'))
            .filter(|_| {
                location
                    .key
                    .as_ref()
                    .is_none_or(|key| !key.ends_with("proxy"))
            });

        let description = match (&location.key, value) {
            (Some(key), Some(value)) if !message.starts_with("unknown field") => {
                format!("{key} = {value}: {message}")
            }
            (Some(key), _) => format!("{key}: {message}"),
            (None, _) if location.section.is_empty() => message,
            (None, _) => format!("[{}]: {message}", location.section),
        };

        ConfigError::Parse {
            file,
            line: location.line,
            message: description,
        }
    }
}

/// Shortens a value to one line of printable text, for use in an error message.
pub(crate) fn abbreviate(value: &str) -> String {
    let mut text: String = value
        .trim()
        .chars()
        .take(VALUE_CHARS_SHOWN_MAX)
        .map(printable)
        .collect();
    if value.trim().chars().count() > VALUE_CHARS_SHOWN_MAX {
        text.push('…');
    }

    text
}

fn printable(character: char) -> char {
    if character.is_control() {
        ' '
    } else {
        character
    }
}

/// Returns the one-based line number of a byte offset.
pub(crate) fn line_of(text: &str, offset: usize) -> usize {
    1 + text
        .bytes()
        .take(offset)
        .filter(|&byte| byte == b'\n')
        .count()
}

/// Line, section, key and value at a byte offset in a configuration file.
struct TextLocation {
    line: usize,
    section: String,
    key: Option<String>,
    value: Option<String>,
}

impl TextLocation {
    fn of(text: &str, offset: usize) -> TextLocation {
        let line = line_of(text, offset);
        let mut section = String::new();
        let mut current = "";
        for row in text.lines().take(line) {
            current = row.trim();
            if current.starts_with('[') {
                section = current
                    .trim_matches(|c| c == '[' || c == ']')
                    .trim()
                    .to_owned();
            }
        }

        let pair = current
            .split_once('=')
            .filter(|_| !current.starts_with(['[', '#']));
        let path = |key: &str| {
            if section.is_empty() {
                key.to_owned()
            } else {
                format!("{section}.{key}")
            }
        };

        TextLocation {
            line,
            key: pair.map(|(key, _)| path(key.trim())),
            value: pair.map(|(_, value)| abbreviate(value)),
            section,
        }
    }
}
