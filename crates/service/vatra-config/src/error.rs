//! Configuration errors, which give the location of the problem and the expected values.
//!
//! An error never quotes a value. Any of them can be a secret that was pasted into the wrong place, and errors reach the
//! log and, as findings, every client.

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
        /// Description that includes the key and the expected values.
        message: String,
    },
    /// A setting has an invalid value.
    #[error("{}:{line}: {key}: {allowed}", file.display())]
    Value {
        file: PathBuf,
        /// One-based line number.
        line: usize,
        /// Key including its section.
        key: String,
        allowed: String,
    },
    /// No charter has been installed yet.
    #[error(
        "{name} not found: the node needs its federation's charter; install it with \
         `vatra join accept FILE --dir {}`",
        dir.display()
    )]
    NoCharter {
        /// The usual name of the file, or the setting if that has another value.
        name: &'static str,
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

/// Maximum length of a key or section that an error names, in bytes.
const KEY_BYTES_MAX: usize = 31;

impl ConfigError {
    /// Converts an error of the TOML parser, whose message consists of fixed text.
    pub(crate) fn from_syntax(file: PathBuf, text: &str, error: &toml::de::Error) -> ConfigError {
        ConfigError::located(file, text, error, &error.message().replace('\n', " "))
    }

    /// Converts an error of deserialisation. Its message quotes what was found, so only what was expected is kept.
    pub(crate) fn from_structure(
        file: PathBuf,
        text: &str,
        error: &toml::de::Error,
    ) -> ConfigError {
        let message = error.message();
        if message.starts_with("missing field") {
            return ConfigError::located(file, text, error, message);
        }

        // Replace the parser's type names with the TOML syntax that the operator must write.
        let expected = match message.rsplit_once(", expected ") {
            Some((_, "a boolean")) => "; expected true or false, without quotes".to_owned(),
            Some((_, "a string")) => "; expected a quoted string".to_owned(),
            Some((_, expected)) => format!("; expected {expected}"),
            None => String::new(),
        };
        let problem = if message.starts_with("unknown field") {
            "unknown key"
        } else {
            "invalid value"
        };

        ConfigError::located(file, text, error, &format!("{problem}{expected}"))
    }

    /// Builds an error with the line and the key that the span of `error` points to.
    fn located(file: PathBuf, text: &str, error: &toml::de::Error, problem: &str) -> ConfigError {
        let line = line_of(text, error.span().map_or(0, |span| span.start));
        let message = match key_at(text, line) {
            Some(key) => format!("{key}: {problem}"),
            None => problem.to_owned(),
        };

        ConfigError::Parse {
            file,
            line,
            message,
        }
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

/// Returns the key on the one-based `line` with its section, or only the section if the line has no key.
///
/// The file may not be valid TOML, so this reads it line by line.
fn key_at(text: &str, line: usize) -> Option<String> {
    let mut section = None;
    let mut key = None;
    for row in text.lines().take(line).map(str::trim) {
        let header = row.strip_prefix('[').and_then(|row| row.split_once(']'));
        if let Some((name, _)) = header {
            section = as_key(name.trim_start_matches('['));
        }
        key = row.split_once('=').and_then(|(name, _)| as_key(name));
    }

    match (section, key) {
        (Some(section), Some(key)) => Some(format!("{section}.{key}")),
        (Some(section), None) => Some(format!("[{section}]")),
        (None, key) => key.map(str::to_owned),
    }
}

/// Returns `text` if it looks like one of our keys. Anything else before a `=` may be a part of a value.
fn as_key(text: &str) -> Option<&str> {
    let text = text.trim();
    let is_allowed =
        |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '_' | '.');
    let is_key = (1..=KEY_BYTES_MAX).contains(&text.len()) && text.chars().all(is_allowed);
    is_key.then_some(text)
}
