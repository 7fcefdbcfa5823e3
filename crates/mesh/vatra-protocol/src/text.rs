//! Short forms of text and durations for messages, tables and fields of limited size.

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

/// Formats a number of seconds with at most two units, such as `45 s`, `3 min 5 s`, `2 h 7 min` or `3 d 4 h`.
#[must_use]
pub fn duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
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
