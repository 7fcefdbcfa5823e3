//! The import notes in the body of a readdressed copy.
//!
//! The notes name each message of a source. In a copy they count as content, so a mere repetition would page its readers.

use vatra_schema::alert_elements::{Translation, read_element, write_element};
use vatra_schema::alert_text::AlertText;
use vatra_schema::change::{Create, Op, Value};
use vatra_schema::view::{AlertView, strip_import_notes};

/// Gives `create` the body of `copy` if only their import notes differ.
pub(super) fn keep_import_notes(create: &mut Create, copy: &AlertView) {
    let text_of = |wanted: &str| {
        create.ops.iter().find_map(|op| match op {
            Op::Set {
                field,
                value: Value::Text(text),
            } if field == wanted => Some(text.as_str()),
            _ => None,
        })
    };
    let (Some(body), Some(kept)) = (text_of("body"), copy.body.as_deref()) else {
        return;
    };
    if strip_import_notes(body) != strip_import_notes(kept) {
        return;
    }

    // A translation names its original by a fingerprint that covers the notes, and would otherwise count as outdated.
    let [delivered, rebound] = [body, kept].map(|body| {
        let text = AlertText {
            title: text_of("title").unwrap_or_default(),
            event: text_of("event"),
            body: Some(body),
            instruction: text_of("instruction"),
            ..AlertText::default()
        };
        text.fingerprint()
    });

    for op in &mut create.ops {
        match op {
            Op::Set { field, value } if field == "body" => *value = Value::Text(kept.to_owned()),
            Op::Add {
                set,
                value: Value::Text(json),
                ..
            } if set == "translations" => {
                if let Some((mut translation, _)) = read_element::<Translation>(json)
                    && translation.source.as_ref() == Some(&delivered)
                {
                    translation.source = Some(rebound.clone());
                    *json = write_element(&translation);
                }
            }
            _ => {}
        }
    }
}
