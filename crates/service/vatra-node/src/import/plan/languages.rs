//! Reissues of a warning that list their languages in another order.
//!
//! The first language of a CAP message is that of its alert, and the others are translations. If the order changes, every text
//! of the alert would differ, which wakes the desk.

use std::collections::BTreeMap;

use vatra_schema::alert_elements::Translation;
use vatra_schema::draft::AlertDraft;
use vatra_schema::view::{AlertView, IMPORT_NOTES_HEADING};

/// How the paragraphs start that follow the description of the first language. They are not translated.
const APPENDICES: [&str; 2] = ["Intended for: ", "Contact: "];

/// Gives `draft` the language of `alert`, if it only translates the text that `alert` has.
///
/// A readdressed copy may lack the source's latest text, so it keeps its language for any text.
pub(super) fn keep_language(draft: &mut AlertDraft, alert: &AlertView, is_copy: bool) {
    let (Some(lang), Some(first_lang)) = (&alert.lang, draft.lang.clone()) else {
        return;
    };
    let body = alert.without_import_notes(alert.body.as_deref().unwrap_or_default());
    let Some(same) = draft
        .translations
        .get(lang)
        .filter(|it| is_copy || has_text(alert, &body, it))
        .cloned()
    else {
        return;
    };

    let mut first_names = BTreeMap::new();
    for area in &mut draft.areas {
        if let Some(name) = same.areas.get(&area.description) {
            first_names.insert(
                name.clone(),
                std::mem::replace(&mut area.description, name.clone()),
            );
        }
    }
    draft
        .areas
        .sort_by(|one, other| one.description.cmp(&other.description));

    let first_body = draft.body.take().unwrap_or_default();
    let notes_at = first_body
        .rfind(IMPORT_NOTES_HEADING)
        .unwrap_or(first_body.len());
    let (first_body, notes) = first_body.split_at(notes_at);
    let (first_body, appendix) = first_body.split_at(appendix_start(first_body));
    let body = if has_text(alert, &body, &same) {
        body.to_string()
    } else {
        format!("{}\n\n{appendix}", same.body.unwrap_or_default())
    };
    draft.body = non_empty(&format!("{}\n\n{notes}", body.trim()));

    let first = Translation {
        title: std::mem::replace(&mut draft.title, same.title),
        event: std::mem::replace(&mut draft.event, same.event),
        instruction: std::mem::replace(&mut draft.instruction, same.instruction),
        body: non_empty(first_body),
        areas: first_names.clone(),
        ..Translation::default()
    };

    draft.lang = Some(lang.clone());
    draft.translations.remove(lang);
    for other in draft.translations.values_mut() {
        for (name, first_name) in &first_names {
            let translated = other.areas.remove(first_name);
            other.areas.insert(
                name.clone(),
                translated.unwrap_or_else(|| first_name.clone()),
            );
        }
    }
    draft.translations.insert(first_lang, first);
}

/// Returns whether `translation` is the text of `alert`. Its `body` can have further paragraphs, which are not translated.
fn has_text(alert: &AlertView, body: &str, translation: &Translation) -> bool {
    let rest = body.strip_prefix(translation.body.as_deref().unwrap_or_default());

    translation.title == alert.title
        && translation.instruction == alert.instruction
        && rest.is_some_and(|rest| appendix_start(rest.trim_start()) == 0)
}

/// Returns the offset of the [`APPENDICES`] in `body`, or its length if it has none.
fn appendix_start(body: &str) -> usize {
    let paragraphs = body.split_inclusive("\n\n");
    let description =
        paragraphs.take_while(|text| !APPENDICES.iter().any(|it| text.starts_with(it)));
    description.map(str::len).sum()
}

fn non_empty(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}
