//! Merging of concurrent versions of a free text (docs/design/merging.md).
//!
//! A change always carries a whole text. Of a replaced version, the causal graph keeps only the *outline*: a fingerprint
//! of each paragraph. That is enough for a three-way merge, because every paragraph of the result is in a current
//! version. Text that was replaced, erased or revoked therefore cannot return.
//!
//! The result, including the decision to give up, depends only on the set of changes and not on their order of arrival.
//! Every limit and tie-break in these modules is part of the protocol.

mod alignment;
mod ancestry;
mod paragraphs;
mod three_way;

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::MemberCode;
use vatra_schema::fields::{Join, NOTE_BYTES_MAX, Rule, SectionSchema};
use vatra_schema::{Value, check};

use self::ancestry::Ancestry;
pub(crate) use self::paragraphs::Fingerprint;
pub use self::paragraphs::ParagraphKind;
use crate::effect::{FieldKey, KeyHash};
use crate::graph::Graph;
use crate::project::Cell;

/// Maximum number of paragraphs in a text that is merged.
const PARAGRAPHS_MAX: usize = 1_000;

/// Maximum number of concurrent versions that are merged.
const VERSIONS_MAX: usize = 32;

/// Number of versions of a text whose outlines are kept. An older version cannot be the base of a merge.
const OUTLINES_MAX: usize = 256;

/// Maximum size of a merged body in bytes. A writer must be able to confirm it in one change.
const MERGED_BODY_BYTES_MAX: usize = 60 * 1024;

/// The fingerprints of the paragraphs of a text, in order.
pub(crate) type Outline = Arc<[Fingerprint]>;

/// The combination of concurrent versions of a text.
pub(crate) struct MergedText {
    pub(crate) value: Value,
    /// The members that wrote those versions, sorted.
    pub(crate) authors: Vec<MemberCode>,
}

/// Returns whether concurrent edits of `field` are merged.
pub(crate) fn is_merged(schema: Option<SectionSchema>, field: FieldKey<'_>) -> bool {
    field.element.is_none()
        && schema.and_then(|schema| schema.rule(field.name))
            == Some(Rule::Register(Join::Paragraphs))
}

/// Returns the outline of a value, or `None` if it is not a text or has too many paragraphs. Null is an empty text.
pub(crate) fn outline(value: &Value) -> Option<Outline> {
    let paragraphs = match value {
        Value::Text(text) => paragraphs::split(text),
        Value::Null => Vec::new(),
        Value::Bool(_) | Value::Int(_) | Value::Unknown => return None,
    };
    if paragraphs.len() > PARAGRAPHS_MAX {
        return None;
    }

    Some(
        paragraphs
            .iter()
            .map(|paragraph| Fingerprint::of(paragraph.text))
            .collect(),
    )
}

/// Drops the oldest outline of the text under `key` if there are too many. Call this after each write of the text.
pub(crate) fn limit_outlines(graph: &mut Graph, key: KeyHash) {
    let mut outlines = Vec::new();
    for (index, node) in graph.iter().enumerate() {
        if let Some(position) = node.position_of(key)
            && node.writes[position].outline.is_some()
        {
            outlines.push((node.hlc, node.id, index, position));
        }
    }

    if outlines.len() > OUTLINES_MAX
        && let Some((_, _, index, position)) = outlines.into_iter().min()
    {
        graph.write_mut(index, position).outline = None;
    }
}

/// Merges the concurrent values of one field.
///
/// Returns `None` if the field is not a free text, if the values are equal, or if they remain a conflict.
pub(crate) fn merge(
    schema: Option<SectionSchema>,
    graph: &Graph,
    values: &[Cell<'_>],
) -> Option<MergedText> {
    let (first, others) = values.split_first()?;
    if others.iter().all(|cell| cell.value == first.value) || !is_merged(schema, first.field) {
        return None;
    }

    if values.len() > VERSIONS_MAX {
        return None;
    }

    let bytes_max = match schema? {
        SectionSchema::Alert => MERGED_BODY_BYTES_MAX,
        _ => NOTE_BYTES_MAX,
    };

    let mut texts = Vec::new();
    let mut versions = Vec::new();
    for cell in values {
        // Clearing a text conflicts with any edit of it.
        let Value::Text(text) = cell.value else {
            return None;
        };
        check::text("", text, bytes_max).ok()?;

        texts.push(text.as_str());
        versions.push(graph.find(&cell.writer)?);
    }

    let authors = BTreeSet::from_iter(versions.iter().map(|index| graph.nodes[*index].author));
    let outline = Ancestry::new(graph, first.field.hash()).merge(versions)?;
    let text = paragraphs::assemble(&outline, &texts)?;
    if text.is_empty() || text.len() > bytes_max {
        return None;
    }

    Some(MergedText {
        value: Value::Text(text),
        authors: Vec::from_iter(authors),
    })
}
