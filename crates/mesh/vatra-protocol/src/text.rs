//! Truncation of text for messages, tables and fields of limited size.

/// Maximum number of characters of untrusted text that an error message quotes.
const EXCERPT_CHARS_MAX: usize = 80;

/// Shortens `text` to at most `chars_max` characters, which must be positive. Shortened text ends with an ellipsis.
#[must_use]
pub fn truncate(text: &str, chars_max: usize) -> String {
    if text.chars().nth(chars_max).is_none() {
        return text.to_owned();
    }

    let kept: String = text.chars().take(chars_max.saturating_sub(1)).collect();
    format!("{}…", kept.trim_end())
}

/// Truncates untrusted `text` to the 80 characters that an error message may quote.
#[must_use]
pub fn excerpt(text: &str) -> String {
    truncate(text, EXCERPT_CHARS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_counts_characters_and_includes_the_ellipsis() {
        assert_eq!(truncate("їжак", 4), "їжак");
        assert_eq!(truncate("їжаки", 4), "їжа…");
        assert_eq!(truncate("їжак і кіт", 6), "їжак…");
    }
}
