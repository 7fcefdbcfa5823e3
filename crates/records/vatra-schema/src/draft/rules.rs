//! Rules that apply to local input only.
//!
//! The validators in [`check`] also decide which replicated values appear in a view, so they cannot become stricter
//! without making nodes disagree. The rules here can. A stored record may violate them: two nodes can each remove one
//! of two sectors, or each fill a set to its limit. A patch is therefore judged only by what it changes, so that such a
//! record remains editable.

use vatra_protocol::FieldError;

use crate::ErrorCode;
use crate::check::{self, CheckResult};
use crate::enums::AlertKind;
use crate::exercise::TITLE_PREFIX;
use crate::fields::ELEMENTS_MAX;

/// Validates a single line that identifies something to a reader, such as a title or a name.
pub(super) fn readable_line(field: &str, text: &str) -> CheckResult {
    check::line(field, text)?;
    if text.chars().all(is_invisible) {
        return Err(FieldError::new(
            field,
            "has only invisible characters",
            "provide readable text",
        )
        .with_code(ErrorCode::Empty));
    }
    Ok(())
}

/// Checks that the title of a real alert does not look like that of an exercise.
pub(super) fn real_title(title: &str) -> CheckResult {
    if title
        .trim_start_matches(is_invisible)
        .starts_with(TITLE_PREFIX)
    {
        let problem = "begins with EXERCISE, but the alert does not belong to an exercise";
        return Err(FieldError::new(
            "title",
            problem,
            "change the title, or publish the alert in an exercise",
        )
        .with_code(ErrorCode::ExerciseTitle));
    }
    Ok(())
}

/// Checks that an alert of `kind` may be given `count` indicators.
pub(super) fn indicators_for(kind: AlertKind, count: usize) -> CheckResult {
    if kind == AlertKind::Note && count > 0 {
        return Err(FieldError::new(
            "indicators",
            "cannot be added to a note, because lists and searches omit notes",
            "publish them in an alert of another kind",
        ));
    }
    Ok(())
}

/// Checks that `count` elements are a valid size for `set`.
pub(super) fn set_size(set: &str, count: usize) -> CheckResult {
    if set == "sectors" && count == 0 {
        return Err(
            FieldError::new(set, "is empty", "specify at least one sector")
                .with_code(ErrorCode::Empty),
        );
    }
    check::count(set, count, ELEMENTS_MAX)
}

/// Checks a change in the size of `set`. A set whose size is already invalid may keep it or approach the valid range.
pub(super) fn set_resize(set: &str, before: usize, after: usize) -> CheckResult {
    if after > before || (after == 0 && before > 0) {
        set_size(set, after)
    } else {
        Ok(())
    }
}

/// Returns whether `c` is rendered without any visible mark.
fn is_invisible(c: char) -> bool {
    // The Unicode property Default_Ignorable_Code_Point, which includes zero-width characters, bidirectional controls,
    // Hangul fillers, variation selectors and tags.
    let is_ignorable = matches!(c,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}' | '\u{180b}'..='\u{180f}'
        | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fff8}' | '\u{1bca0}'..='\u{1bca3}'
        | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}');

    // The blank Braille pattern, annotation and object placeholders, the Khitan filler and the null notehead.
    let is_blank = matches!(
        c,
        '\u{2800}' | '\u{fff9}'..='\u{fffc}' | '\u{16fe4}' | '\u{1d159}'
    );
    c.is_whitespace() || is_ignorable || is_blank
}
