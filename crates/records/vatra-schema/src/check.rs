//! Validators for strings, numbers and lists.

use vatra_protocol::FieldError;
use vatra_protocol::text::excerpt;

use crate::ErrorCode;
use crate::fields::{
    ELEMENTS_MAX, ID_CHARS_MAX, LANGUAGE_CHARS_MAX, LINE_CHARS_MAX, URL_BYTES_MAX,
};

/// Result of validating a draft or one of its fields.
pub type CheckResult = Result<(), FieldError>;

fn has_control(text: &str, layout_allowed: bool) -> bool {
    // Pre-filter on bytes: the C1 controls, U+0080 to U+009F, start with 0xC2 in UTF-8. Unlike `any`, `fold` does not
    // short-circuit, so the compiler can vectorise it.
    text.bytes().fold(false, |found, byte| {
        found | (byte < 0x20) | (byte == 0x7f) | (byte == 0xc2)
    }) && text
        .chars()
        .any(|c| c.is_control() && !(layout_allowed && matches!(c, '\n' | '\r' | '\t')))
}

/// Validates a single line: not blank, no control characters, and at most [`LINE_CHARS_MAX`] characters.
pub fn line(field: &str, text: &str) -> CheckResult {
    if text.trim().is_empty() {
        return Err(
            FieldError::new(field, "is empty", "provide a value").with_code(ErrorCode::Empty)
        );
    }

    // A character takes at least one byte, so short strings do not need to be counted.
    let chars = if text.len() <= LINE_CHARS_MAX {
        0
    } else {
        text.chars().count()
    };
    if chars > LINE_CHARS_MAX {
        let problem = format!("has {chars} characters, but the maximum is {LINE_CHARS_MAX}");
        return Err(FieldError::new(field, problem, "shorten it").with_code(ErrorCode::TooLong));
    }

    if has_control(text, false) {
        return Err(FieldError::new(
            field,
            "contains a line break or control character",
            "remove it",
        )
        .with_code(ErrorCode::ControlCharacter));
    }
    Ok(())
}

/// Validates multi-line text: at most `bytes_max` bytes, and no control characters except line breaks and tabs.
pub fn text(field: &str, text: &str, bytes_max: usize) -> CheckResult {
    if text.len() > bytes_max {
        let problem = format!("has {} bytes, but the maximum is {bytes_max}", text.len());
        return Err(
            FieldError::new(field, problem, "shorten it or attach it as a file")
                .with_code(ErrorCode::TooLong),
        );
    }

    if has_control(text, true) {
        return Err(
            FieldError::new(field, "contains a control character", "remove it")
                .with_code(ErrorCode::ControlCharacter),
        );
    }
    Ok(())
}

/// Validates an id: 1 to [`ID_CHARS_MAX`] characters, with no whitespace or control characters.
pub fn id(field: &str, text: &str) -> CheckResult {
    let chars = text.chars().count();
    if !(1..=ID_CHARS_MAX).contains(&chars) {
        let problem = format!("has {chars} characters, but must have 1 to {ID_CHARS_MAX}");
        return Err(length_error(field, text, problem));
    }
    no_spaces(field, text)
}

/// Validates a URL: a scheme, at most [`URL_BYTES_MAX`] bytes, and no whitespace or control characters.
pub fn url(field: &str, text: &str) -> CheckResult {
    token(field, text, URL_BYTES_MAX)?;
    let scheme = text
        .split_once(':')
        .map(|(scheme, _)| scheme)
        .unwrap_or_default();
    let has_scheme = !scheme.is_empty()
        && scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'));
    if !has_scheme {
        let problem = format!("has no scheme: {:?}", excerpt(text));
        return Err(FieldError::new(
            field,
            problem,
            "use an absolute URL such as https://example.org/a",
        )
        .with_code(ErrorCode::NotUrl));
    }

    Ok(())
}

/// Validates a token: 1 to `bytes_max` bytes, with no whitespace or control characters.
pub fn token(field: &str, text: &str, bytes_max: usize) -> CheckResult {
    if text.is_empty() || text.len() > bytes_max {
        let problem = format!("has {} bytes, but must have 1 to {bytes_max}", text.len());
        return Err(length_error(field, text, problem));
    }
    no_spaces(field, text)
}

fn length_error(field: &str, text: &str, problem: String) -> FieldError {
    let code = if text.is_empty() {
        ErrorCode::Empty
    } else {
        ErrorCode::TooLong
    };
    FieldError::new(field, problem, "correct its length").with_code(code)
}

fn no_spaces(field: &str, text: &str) -> CheckResult {
    if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return Err(
            FieldError::new(field, "contains a space or control character", "remove it")
                .with_code(ErrorCode::Space),
        );
    }
    Ok(())
}

/// Validates the syntax of a BCP 47 language tag, such as `en`, `uk` or `sr-Latn`. Subtags are not looked up.
pub fn language(field: &str, text: &str) -> CheckResult {
    let is_well_formed = text.len() <= LANGUAGE_CHARS_MAX
        && text.split('-').enumerate().all(|(index, part)| {
            let letters = part.bytes().all(|b| b.is_ascii_alphanumeric());
            let length = if index == 0 { 2..=8 } else { 1..=8 };
            letters
                && length.contains(&part.len())
                && (index > 0 || part.bytes().all(|b| b.is_ascii_alphabetic()))
        });
    if is_well_formed {
        return Ok(());
    }

    let problem = format!("is not a language tag: {:?}", excerpt(text));
    Err(
        FieldError::new(field, problem, "use a BCP 47 tag such as en or sr-Latn")
            .with_code(ErrorCode::NotLanguage),
    )
}

/// Validates the syntax of a country code: two letters A-Z (ISO 3166-1 alpha-2, or `EU`).
pub fn country(field: &str, text: &str) -> CheckResult {
    if text.len() == 2 && text.bytes().all(|b| b.is_ascii_uppercase()) {
        return Ok(());
    }
    let problem = format!("is not a country code: {:?}", excerpt(text));
    Err(FieldError::new(
        field,
        problem,
        "use an upper-case two-letter ISO 3166-1 code, or EU",
    )
    .with_code(ErrorCode::NotCountry))
}

/// Validates a classification code such as `availability:outage` (RSIT and other taxonomies).
pub fn classification(field: &str, text: &str) -> CheckResult {
    id(field, text)
}

/// Validates a lower-case hexadecimal string of exactly `chars` characters.
pub fn hexadecimal(field: &str, text: &str, chars: usize) -> CheckResult {
    let hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
    if text.len() == chars && text.bytes().all(hex) {
        return Ok(());
    }

    let problem = format!(
        "is not {chars} characters of 0-9 and a-f: {:?}",
        excerpt(text)
    );
    Err(FieldError::new(
        field,
        problem,
        "write the hash in lower-case hexadecimal",
    ))
}

/// Checks that a number is in the range `min..=max`.
pub fn number<T: PartialOrd + std::fmt::Display>(
    field: &str,
    number: &T,
    min: &T,
    max: &T,
) -> CheckResult {
    if number >= min && number <= max {
        return Ok(());
    }
    let problem = format!("is {number}, but must be between {min} and {max}");
    Err(FieldError::new(field, problem, "correct the number").with_code(ErrorCode::OutOfRange))
}

/// Checks that a list of `found` elements has at most `count_max`.
pub fn count(field: &str, found: usize, count_max: usize) -> CheckResult {
    if found <= count_max {
        return Ok(());
    }
    let problem = format!("has {found} elements, but the maximum is {count_max}");
    Err(
        FieldError::new(field, problem, "shorten the list or attach it as a file")
            .with_code(ErrorCode::TooMany),
    )
}

/// Validates each element of a list of at most [`ELEMENTS_MAX`] elements.
pub fn each<T>(field: &str, items: &[T], check: impl Fn(&T) -> CheckResult) -> CheckResult {
    each_up_to(field, items, ELEMENTS_MAX, check)
}

/// Validates each element of a list of at most `count_max` elements.
pub fn each_up_to<T>(
    field: &str,
    items: &[T],
    count_max: usize,
    check: impl Fn(&T) -> CheckResult,
) -> CheckResult {
    count(field, items.len(), count_max)?;
    for (index, item) in items.iter().enumerate() {
        check(item).map_err(|error| error.within(&format!("{field}[{index}]")))?;
    }
    Ok(())
}

/// Validates a value if it is present.
pub fn optional<T: ?Sized, V: std::ops::Deref<Target = T>>(
    value: &Option<V>,
    check: impl Fn(&T) -> CheckResult,
) -> CheckResult {
    value.as_deref().map_or(Ok(()), check)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_limit_counts_characters_and_rejects_controls() {
        assert_eq!(line("title", &"ї".repeat(256)), Ok(()));
        let error = line("title", &"ї".repeat(257)).expect_err("one too many");
        assert_eq!(
            error.to_string(),
            "title: has 257 characters, but the maximum is 256; shorten it"
        );
        for bad in ["", "  ", "a\nb", "a\u{0}b", "a\u{7f}b", "a\u{9b}b"] {
            assert!(line("title", bad).is_err(), "{bad:?} was accepted");
        }
        assert_eq!(text("body", "a\n\tb", 10), Ok(()));
        assert!(text("body", "a\u{1b}[2J", 10).is_err());
    }

    #[test]
    fn language_url_and_country_syntax_is_validated() {
        for (good, bad) in [
            ("uk", "u"),
            ("sr-Latn", "sr_Latn"),
            ("en-US", "en us"),
            ("de-1996", "12"),
        ] {
            assert_eq!(language("lang", good), Ok(()));
            assert!(language("lang", bad).is_err(), "{bad}");
        }

        assert_eq!(url("url", "https://example.org/a?b=c"), Ok(()));
        for bad in ["example.org", "", "https://a b", ":x", "1a:x"] {
            assert!(url("url", bad).is_err(), "{bad}");
        }
        assert!(country("countries", "ua").is_err());
        assert_eq!(country("countries", "EU"), Ok(()));
    }

    #[test]
    fn error_contains_full_field_path() {
        let error = each("references", &["https://a", "b"], |text| url("url", text))
            .expect_err("no scheme");
        assert_eq!(error.field, "references[1].url");
        assert_eq!(
            error.within("records[3]").field,
            "records[3].references[1].url"
        );
    }
}
