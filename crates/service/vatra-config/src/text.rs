//! Text of a configuration file, for errors with line numbers and for format-preserving edits.

use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use toml::Spanned;

use super::error::{ConfigError, line_of};
use super::read_text_file;
use super::secret_file::{self, Readers};

/// Maximum size of a configuration file in bytes.
const CONFIG_BYTES_MAX: usize = 1024 * 1024;

/// Path and text of a configuration file.
#[derive(Debug)]
pub(crate) struct ConfigText {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl ConfigText {
    pub(crate) fn read(path: &Path) -> io::Result<ConfigText> {
        let text = read_text_file(path, CONFIG_BYTES_MAX)?;
        Ok(ConfigText {
            path: path.to_owned(),
            text,
        })
    }

    /// Deserialises the file. This checks its structure, but not its values.
    pub(crate) fn deserialize<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        let document = toml::Deserializer::parse(&self.text)
            .map_err(|error| ConfigError::from_syntax(self.path.clone(), &self.text, &error))?;
        T::deserialize(document)
            .map_err(|error| ConfigError::from_structure(self.path.clone(), &self.text, &error))
    }

    /// Parses an enum value, or returns `default` if the key is absent. `names` lists the valid values for the error
    /// message.
    pub(crate) fn enum_value<T>(
        &self,
        key: &str,
        raw: Option<&Spanned<String>>,
        default: T,
        parse: impl Fn(&str) -> Option<T>,
        names: &[&str],
    ) -> Result<T, ConfigError> {
        let Some(raw) = raw else { return Ok(default) };
        parse(raw.get_ref()).ok_or_else(|| self.error(key, raw, one_of(names)))
    }

    /// Returns the error for the invalid value `raw` of `key`. `allowed` must not quote that value.
    pub(crate) fn error<T>(
        &self,
        key: &str,
        raw: &Spanned<T>,
        allowed: impl Display,
    ) -> ConfigError {
        ConfigError::Value {
            file: self.path.clone(),
            line: line_of(&self.text, raw.span().start),
            key: key.to_owned(),
            allowed: allowed.to_string(),
        }
    }

    /// Returns the secret that is either the value of `key` or the content of the file in `KEY_file`, with the location
    /// of the key that is set. A relative path is resolved against `dir`.
    pub(crate) fn secret(
        &self,
        key: &str,
        inline: Option<&Spanned<String>>,
        file: Option<&Spanned<String>>,
        dir: &Path,
    ) -> Result<Option<Spanned<String>>, ConfigError> {
        let Some(file) = file else {
            return Ok(inline.cloned());
        };

        let error = |problem: String| self.error(&format!("{key}_file"), file, problem);
        if inline.is_some() {
            return Err(error(format!("{key} is also set; remove one of the two")));
        }

        let text = secret_file::read(&dir.join(file.get_ref()), Readers::OwnerAndGroup)
            .map_err(|source| error(source.to_string()))?;

        // An empty value turns the setting off, which a file that was never filled in must not do.
        let secret = text.trim_end_matches(['\r', '\n']);
        if secret.is_empty() {
            return Err(error("the file is empty".to_owned()));
        }

        Ok(Some(Spanned::new(file.span(), secret.to_owned())))
    }

    /// Returns the text with each byte range replaced by its new value.
    pub(crate) fn with_changes(&self, mut changes: Vec<(Range<usize>, String)>) -> String {
        // Apply the edits from the end, so that earlier offsets stay valid.
        changes.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
        let mut text = self.text.clone();
        for (span, value) in changes {
            text.replace_range(span, &value);
        }
        text
    }

    /// Returns the text without the table that contains the byte range `value`, or `None` if that table's header is not
    /// `header`.
    ///
    /// Removes the lines from the header, such as `[[peer]]`, to the table's last value. Also removes the line above
    /// the header if it equals `comment`, and one preceding blank line.
    pub(crate) fn without_section(
        &self,
        header: &str,
        comment: Option<&str>,
        value: &Range<usize>,
    ) -> Option<String> {
        let mut lines = Vec::new();
        let mut offset = 0;
        for line in self.text.split_inclusive('\n') {
            lines.push((offset, line.trim()));
            offset += line.len();
        }

        let of_value = lines.iter().rposition(|(start, _)| *start <= value.start)?;
        let mut first = lines[..=of_value]
            .iter()
            .rposition(|(_, line)| line.starts_with('['))?;
        if lines[first].1 != header {
            return None;
        }

        let next = lines[of_value + 1..]
            .iter()
            .position(|(_, line)| line.starts_with('['))
            .map_or(lines.len(), |after| of_value + 1 + after);
        let is_value = |(_, line): &(usize, &str)| !line.is_empty() && !line.starts_with('#');
        let last = first + lines[first..next].iter().rposition(is_value)?;

        for above in comment.into_iter().chain([""]) {
            if first > 0 && lines[first - 1].1 == above {
                first -= 1;
            }
        }

        let end = lines
            .get(last + 1)
            .map_or(self.text.len(), |(start, _)| *start);
        Some([&self.text[..lines[first].0], &self.text[end..]].concat())
    }
}

pub(crate) fn one_of(names: &[&str]) -> String {
    format!("expected one of {}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_section_preserves_other_text() {
        let before = "# Mine.\n[node]\nname = \"a\"\n";
        let section = "\n# b of B\n[[peer]]\ncertificate = \"b\"  # theirs\ndial = true\n";
        let after = "\n# About the next one.\n[[peer]]\ncertificate = \"c\"";
        let text = [before, section, after].concat();
        let config = ConfigText {
            path: PathBuf::new(),
            text: text.clone(),
        };

        let at = |value: &str| {
            text.find(value)
                .map(|start| start..start + value.len())
                .unwrap()
        };
        let without = |value: &str, comment: &str| {
            config.without_section("[[peer]]", Some(comment), &at(value))
        };
        assert_eq!(without("\"b\"", "# b of B"), Some([before, after].concat()));

        let kept = [before, section, "\n# About the next one.\n"].concat();
        assert_eq!(without("\"c\"", "# c of C"), Some(kept));
        assert_eq!(
            without("\"a\"", ""),
            None,
            "value is in a different section"
        );
    }
}
