//! The texts of attention items: word diffs, and truncation.

use std::time::Duration;

use similar::{ChangeTag, TextDiff};
use vatra_api_types::DiffSpan;
use vatra_protocol::text::truncate;
use vatra_schema::brief::TEXT_CHARS_MAX;

/// Maximum size of the start of a body, in characters and in lines. Every item of a long list may have one.
const OPENING_CHARS_MAX: usize = 500;
const OPENING_LINES_MAX: usize = 6;
/// Number of characters that a diff keeps at each end of a long unchanged run.
const CONTEXT_CHARS: usize = 120;
/// Time after which a diff is approximated.
const DIFF_TIMEOUT: Duration = Duration::from_millis(50);

pub(super) fn truncated(text: &str) -> String {
    truncate(text, TEXT_CHARS_MAX)
}

/// Returns the start of `body` without its blank lines, or `None` if it has no others.
pub(super) fn opening(body: &str) -> Option<String> {
    let mut lines = body.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = Vec::from_iter(lines.by_ref().take(OPENING_LINES_MAX));
    if first.is_empty() {
        return None;
    }

    let mut text = first.join("\n");
    if lines.next().is_some() {
        text.push_str(" …");
    }
    Some(truncate(&text, OPENING_CHARS_MAX))
}

pub(super) fn word_diff(old: &str, new: &str) -> Vec<DiffSpan> {
    let diff = TextDiff::configure()
        .timeout(DIFF_TIMEOUT)
        .diff_words(old, new);
    let mut spans = Vec::new();
    let mut same = String::new();
    let mut removed = String::new();
    let mut added = String::new();
    let mut flush = |same: &mut String, removed: &mut String, added: &mut String| {
        let runs = [DiffSpan::Removed, DiffSpan::Added, DiffSpan::Same].into_iter();
        let texts = [
            std::mem::take(removed),
            std::mem::take(added),
            elided(std::mem::take(same)),
        ];
        spans.extend(
            runs.zip(texts)
                .filter(|(_, text)| !text.is_empty())
                .map(|(run, text)| run(truncated(&text))),
        );
    };

    for change in diff.iter_all_changes() {
        if change.tag() == ChangeTag::Equal {
            same.push_str(change.value());
            continue;
        }

        // Join changes that only a space separates, so that a rewritten phrase reads as one replacement.
        if same == " " && !(removed.is_empty() && added.is_empty()) {
            removed.push(' ');
            added.push(' ');
            same.clear();
        } else if !same.is_empty() {
            flush(&mut same, &mut removed, &mut added);
        }

        if change.tag() == ChangeTag::Delete {
            removed.push_str(change.value());
        } else {
            added.push_str(change.value());
        }
    }

    flush(&mut same, &mut removed, &mut added);
    spans
}

fn elided(text: String) -> String {
    match (
        text.char_indices().nth(CONTEXT_CHARS),
        text.char_indices().nth_back(CONTEXT_CHARS),
    ) {
        (Some((head, _)), Some((tail, _))) if head < tail => {
            format!("{} … {}", &text[..head], &text[tail..])
        }
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn opening_is_limited_in_lines_and_characters() {
        assert_eq!(opening(" \n\n"), None);
        assert_eq!(opening("a\r\n\n b").unwrap(), "a\nb");
        assert_eq!(opening(&"a\n".repeat(7)).unwrap(), "a\na\na\na\na\na …");

        let long = opening(&"ї".repeat(2 * OPENING_CHARS_MAX)).unwrap();
        assert_eq!(long, "ї".repeat(OPENING_CHARS_MAX - 1) + "…");
    }

    #[test]
    fn rewritten_phrase_is_one_replacement() {
        let spans = word_diff(
            "Keep the link open today.",
            "Keep the breaker closed today.",
        );
        let expected = [
            DiffSpan::Same("Keep the ".into()),
            DiffSpan::Removed("link open".into()),
            DiffSpan::Added("breaker closed".into()),
            DiffSpan::Same(" today.".into()),
        ];
        assert_eq!(spans, expected);
    }

    proptest! {
        #[test]
        fn diff_contains_both_versions(old in "[abї \n]{0,100}", new in "[abї \n]{0,100}") {
            let mut before = String::new();
            let mut after = String::new();
            for span in word_diff(&old, &new) {
                match span {
                    DiffSpan::Same(text) => {
                        before += &text;
                        after += &text;
                    }
                    DiffSpan::Removed(text) => before += &text,
                    DiffSpan::Added(text) => after += &text,
                }
            }

            prop_assert_eq!(before, old);
            prop_assert_eq!(after, new);
        }
    }
}
