//! Splitting of text into words, applied to both documents and queries.
//!
//! tantivy's default analyser drops words of 40 bytes or more, which include hashes and long Ukrainian words, and treats
//! the three common spellings of the Ukrainian apostrophe differently.

use tantivy::tokenizer::{AsciiFoldingFilter, TextAnalyzer, WhitespaceTokenizer};
use unicode_normalization::UnicodeNormalization;
use vatra_schema::observable::refang;

/// Length in bytes after which a word is truncated. A SHA-512 hash fits.
const WORD_BYTES_MAX: usize = 128;

/// Returns the analyser for the output of [`normalize`]. It removes diacritics from Latin letters.
pub(crate) fn analyzer() -> TextAnalyzer {
    TextAnalyzer::builder(WhitespaceTokenizer::default())
        .filter(AsciiFoldingFilter)
        .build()
}

/// Returns the words of `text` in lower case, separated by spaces.
///
/// A dot between digits does not end a word, so that an IPv4 address or a version number is a single word.
pub(crate) fn normalize(text: &str) -> String {
    let text = refang(text);
    let text = if text.is_ascii() {
        text
    } else {
        text.nfkc().collect()
    };
    let mut words = String::with_capacity(text.len());
    let mut word_start = 0;
    let mut previous = ' ';
    let mut chars = text.chars().filter(|c| !is_ignored(*c)).peekable();
    while let Some(c) = chars.next() {
        let is_between = |test: fn(char) -> bool, next: Option<&char>| {
            test(previous) && next.is_some_and(|c| test(*c))
        };
        let is_part_of_word = match c {
            '\'' | '`' | '\u{2018}' | '\u{2019}' | '\u{2bc}'
                if is_between(is_cyrillic, chars.peek()) =>
            {
                continue;
            }
            '\u{2bc}' => false,
            '.' => is_between(|c| c.is_ascii_digit(), chars.peek()),
            _ => c.is_alphanumeric(),
        };

        if !is_part_of_word && words.len() > word_start {
            words.push(' ');
            word_start = words.len();
        } else if is_part_of_word && words.len() - word_start < WORD_BYTES_MAX {
            words.extend(c.to_lowercase().filter(|c| !is_ignored(*c)));
        }

        previous = c;
    }

    words
}

/// Returns the indexed terms of `text`, in order.
pub(crate) fn split(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    analyzer()
        .token_stream(&normalize(text))
        .process(&mut |token| words.push(token.text.clone()));
    words
}

/// Returns whether `c` is a soft hyphen, a zero-width character or a combining mark such as a stress accent.
fn is_ignored(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{300}'..='\u{36f}' | '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}')
}

fn is_cyrillic(c: char) -> bool {
    matches!(c, '\u{400}'..='\u{4ff}')
}
