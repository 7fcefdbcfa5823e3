//! Sanitisation and truncation of untrusted text for use in drafts and error messages.

use std::borrow::Cow;

use vatra_protocol::text;

/// Marker appended to truncated text.
pub(crate) const TRUNCATION_MARKER: &str = "[cut]";

/// Collapses `text` to one line of at most `chars_max` characters.
///
/// Each run of whitespace and control characters becomes one space. A truncated line ends with an ellipsis.
pub(crate) fn single_line(text: &str, chars_max: usize) -> Line {
    let mut out = String::new();
    let mut chars = 0;
    for word in text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty())
    {
        let gap = usize::from(chars > 0);
        if gap == 1 {
            out.push(' ');
        }

        chars += gap;
        for c in word.chars() {
            out.push(c);
            chars += 1;
            if chars > chars_max {
                return Line {
                    text: text::truncate(&out, chars_max),
                    is_complete: false,
                };
            }
        }
    }

    Line {
        text: out,
        is_complete: true,
    }
}

/// The result of [`single_line`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// The collapsed text.
    pub(crate) text: String,
    /// Whether the text fitted without truncation.
    pub(crate) is_complete: bool,
}

/// Replaces control characters other than line breaks and tabs with U+FFFD.
pub(crate) fn sanitize(text: &str) -> Cow<'_, str> {
    let is_forbidden = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
    if text.contains(is_forbidden) {
        Cow::Owned(text.replace(is_forbidden, "\u{fffd}"))
    } else {
        Cow::Borrowed(text)
    }
}

/// Appends `text` to `body` as a sanitised paragraph, unless it is blank.
pub(crate) fn push_paragraph(body: &mut String, text: &str) {
    let text = text.trim();
    if text.is_empty() {
        return;
    }

    if !body.is_empty() {
        body.push_str("\n\n");
    }
    body.push_str(&sanitize(text));
}

/// Truncates `text` to at most `bytes_max` bytes at a character boundary. Truncated text ends with
/// [`TRUNCATION_MARKER`].
pub(crate) fn truncate(mut text: String, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text;
    }

    let mark = format!("\n{TRUNCATION_MARKER}");
    let end = text.floor_char_boundary(bytes_max.saturating_sub(mark.len()));
    text.truncate(end);
    text.push_str(&mark);
    text
}

/// Returns a short, single-line excerpt of untrusted text for an error message, with control characters escaped.
pub(crate) fn excerpt(text: &str) -> String {
    text::excerpt(text)
        .chars()
        .flat_map(char::escape_debug)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_line_collapses_whitespace_and_reports_truncation() {
        assert_eq!(
            single_line(" a\n\tb\u{0}c  d ", 10),
            Line {
                text: "a b c d".into(),
                is_complete: true
            }
        );
        assert_eq!(
            single_line("абвгд", 5),
            Line {
                text: "абвгд".into(),
                is_complete: true
            }
        );
        assert_eq!(
            single_line("абвгде", 5),
            Line {
                text: "абвг…".into(),
                is_complete: false
            }
        );
        assert_eq!(
            single_line("ab cd", 3),
            Line {
                text: "ab…".into(),
                is_complete: false
            }
        );
        assert_eq!(
            single_line("abc de fg", 3),
            Line {
                text: "ab…".into(),
                is_complete: false
            }
        );
        assert_eq!(
            single_line("abc ", 3),
            Line {
                text: "abc".into(),
                is_complete: true
            }
        );
        assert_eq!(
            single_line("\n", 5),
            Line {
                text: String::new(),
                is_complete: true
            }
        );
    }

    #[test]
    fn truncate_respects_char_boundaries_and_adds_marker() {
        assert_eq!(truncate("їжак".into(), 8), "їжак");
        let text = truncate("ї".repeat(100), 21);
        assert_eq!(text, format!("{}\n[cut]", "ї".repeat(7)));
    }

    #[test]
    fn excerpt_escapes_control_characters_and_limits_length() {
        assert_eq!(excerpt("a\u{1b}[2Jї\n"), "a\\u{1b}[2Jї\\n");
        assert_eq!(excerpt(&"x".repeat(90)).chars().count(), 80);
    }
}
