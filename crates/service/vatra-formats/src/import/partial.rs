//! Merging of the texts of a partial import with those of the existing alert.
//!
//! The node keeps the fields and elements that a partial draft omits. That is not enough for the body and the
//! instruction, which an importer assembles from many source objects and which would be replaced as a whole.

use std::collections::BTreeSet;

use vatra_schema::change::{Op, Value};
use vatra_schema::enums::Sector;
use vatra_schema::view::AlertView;

use crate::import::headings::{EXCERPT, HEADINGS, IMPORTED_FROM};
use crate::import::text::{push_paragraph, truncate};

/// Maximum size of a merged body including its closing notes, in bytes.
const BODY_BYTES_MAX: usize = 60 * 1024;
/// Maximum size of a merged instruction, in bytes.
const INSTRUCTION_BYTES_MAX: usize = 60 * 1024;

/// Rewrites the create operations of a partial draft, so that they keep what `alert` has and the draft does not
/// mention.
///
/// Does nothing unless an importer wrote the draft's body. The texts stay within the limits of an import.
pub(crate) fn merge_partial(ops: &mut Vec<Op>, alert: &AlertView) {
    let Some(body) = text_of(ops, "body") else {
        return;
    };
    let Some(new) = Body::parse(&body) else {
        return;
    };

    if let Some(old) = alert.body.as_deref().and_then(Body::parse) {
        replace_text(ops, "body", alert.body.as_deref(), &old.merged(&new));
    }

    if let (Some(mut merged), Some(old)) =
        (text_of(ops, "instruction"), alert.instruction.as_deref())
    {
        if old.contains(&merged) {
            merged.clear();
        }

        let kept = Vec::from_iter(
            old.split("\n\n")
                .filter(|paragraph| !merged.contains(paragraph)),
        );
        push_paragraph(&mut merged, &kept.join("\n\n"));
        replace_text(
            ops,
            "instruction",
            Some(old),
            &truncate(merged, INSTRUCTION_BYTES_MAX),
        );
    }

    // This is the fallback for an item that names no sector.
    let fallback = Sector::DigitalInfrastructure.as_str();
    ops.retain(|op| !matches!(op, Op::Add { set, key, .. } if set == "sectors" && key == fallback));
}

fn text_of(ops: &[Op], name: &str) -> Option<String> {
    ops.iter().find_map(|op| match op {
        Op::Set {
            field,
            value: Value::Text(text),
        } if field == name => Some(text.clone()),
        _ => None,
    })
}

/// Assigns `text` to the field `name`, or leaves the field unmentioned if that is its `current` value.
fn replace_text(ops: &mut Vec<Op>, name: &str, current: Option<&str>, text: &str) {
    ops.retain(|op| !matches!(op, Op::Set { field, .. } if field == name));
    if current != Some(text) {
        ops.push(Op::Set {
            field: name.to_owned(),
            value: Value::Text(text.to_owned()),
        });
    }
}

/// The sections of an imported body.
struct Body<'a> {
    text: &'a str,
    /// The lines under each of [`HEADINGS`].
    lists: [&'a str; 3],
    notes: &'a str,
}

impl<'a> Body<'a> {
    /// Splits a body into its sections. Returns `None` unless it ends with an importer's notes.
    fn parse(body: &'a str) -> Option<Body<'a>> {
        let (mut text, notes) = body.rsplit_once("\n\n").unwrap_or(("", body));
        let mut lists = [""; 3];
        for (list, heading) in lists.iter_mut().zip(HEADINGS).rev() {
            if let Some((before, lines)) = text.rsplit_once(&format!("{heading}\n\n")) {
                text = before.trim_end();
                *list = lines;
            }
        }

        let is_imported = notes
            .lines()
            .any(|line| line.starts_with(IMPORTED_FROM) || line.starts_with(EXCERPT));
        is_imported.then_some(Body { text, lists, notes })
    }

    fn merged(&self, new: &Body<'_>) -> String {
        let mut body = if self.text.contains(new.text) {
            self.text.to_owned()
        } else if new.notes.contains(EXCERPT) {
            union(self.text.split("\n\n").chain(new.text.split("\n\n"))).join("\n\n")
        } else {
            new.text.to_owned()
        };
        for ((heading, old), new) in HEADINGS.into_iter().zip(self.lists).zip(new.lists) {
            let lines = union(old.lines().chain(new.lines()));
            if !lines.is_empty() {
                push_paragraph(&mut body, &format!("{heading}\n\n{}", lines.join("\n")));
            }
        }

        // The counts in the new notes describe the partial input, not the alert.
        let added = new
            .notes
            .lines()
            .filter(|line| !line.starts_with(|c: char| c.is_ascii_digit()));
        let notes = truncate(
            union(self.notes.lines().chain(added)).join("\n"),
            BODY_BYTES_MAX / 4,
        );
        let mut body = truncate(body, BODY_BYTES_MAX - notes.len());
        push_paragraph(&mut body, &notes);
        body
    }
}

/// Returns the distinct non-empty `parts` in order.
fn union<'a>(parts: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    parts
        .filter(|part| !part.is_empty() && seen.insert(*part))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::fixtures::Fixture;

    const OLD: &str =
        "Old text.\n\nRelated objects:\n\n- malware: A\n\nImported from STIX report--1.";

    fn merged(texts: &[(&str, &str)]) -> Vec<Op> {
        let body = Some(OLD.to_owned());
        let instruction = Some("Patch.\n\nIsolate.".to_owned());
        let mut ops = sets(texts);
        merge_partial(
            &mut ops,
            &AlertView {
                body,
                instruction,
                ..Fixture::active().alert
            },
        );
        ops
    }

    fn sets(texts: &[(&str, &str)]) -> Vec<Op> {
        let set = |(field, text): &(&str, &str)| Op::Set {
            field: (*field).into(),
            value: Value::Text((*text).into()),
        };
        texts.iter().map(set).collect()
    }

    #[test]
    fn unmentioned_sections_are_kept() {
        let notes =
            "2 objects that it refers to are not in the bundle.\nImported from STIX report--1.";
        assert!(merged(&[("body", notes), ("instruction", "Isolate.")]).is_empty());

        let new = format!("New text.\n\nRelated objects:\n\n- tool: B\n\n{notes}");
        let expected = "New text.\n\nRelated objects:\n\n- malware: A\n- tool: B\n\nImported from STIX report--1.";
        assert_eq!(
            merged(&[("body", &new), ("instruction", "Report.")]),
            sets(&[
                ("body", expected),
                ("instruction", "Report.\n\nPatch.\n\nIsolate.")
            ])
        );
    }

    #[test]
    fn texts_of_an_api_client_replace_the_old_ones() {
        let texts = [("body", "Own words."), ("instruction", "Isolate.")];
        assert_eq!(merged(&texts), sets(&texts));
    }
}
