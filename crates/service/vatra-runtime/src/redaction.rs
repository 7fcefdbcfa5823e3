//! Removal of secrets from logs, for the case that somebody has typed one in place of a name.

use vatra_protocol::Sha256;

/// Length of a generated API token: 256 bits in URL-safe Base64.
const TOKEN_CHARS: usize = 43;

/// Returns `text` without the words that look like a generated API token.
///
/// Each is replaced by the start of its hash, so that a name of that form can still be followed through a log.
#[must_use]
pub fn redact(text: &str) -> String {
    let is_separator = |c: char| !(c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));

    let mut redacted = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        if resembles_token(word) {
            let hash = hex::encode(&Sha256::digest(word)[..4]);
            redacted += &piece.replace(word, &format!("(redacted:{hash})"));
        } else {
            redacted += piece;
        }
    }
    redacted
}

/// Fewer than one token in a billion lacks either case, and most long names do.
fn resembles_token(word: &str) -> bool {
    word.len() == TOKEN_CHARS
        && word.contains(|c: char| c.is_ascii_uppercase())
        && word.contains(|c: char| c.is_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_of_the_form_of_a_token_are_redacted() {
        let token = format!("Ab-_{}", "7".repeat(39));
        let hash = hex::encode(&Sha256::digest(&token)[..4]);
        for context in ["$", "--name=$", "\"sso:$\" ї$ї"] {
            let expected = context.replace('$', &format!("(redacted:{hash})"));
            assert_eq!(redact(&context.replace('$', &token)), expected);
        }

        for harmless in [token.to_lowercase(), format!("{token}7")] {
            assert_eq!(redact(&harmless), harmless);
        }
    }
}
