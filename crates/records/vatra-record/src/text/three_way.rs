//! Three-way merge of outlines. This is the only module that uses Automerge.
//!
//! The base becomes an Automerge list with one element per paragraph. Each version is replayed on a fork of it, under its
//! own actor, and the forks are merged. Automerge orders concurrent insertions and reports concurrent assignments to an
//! element. The documents contain only indexes, and are never saved or loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;

use automerge::transaction::Transactable;
use automerge::{ActorId, Automerge, AutomergeError, ObjId, ObjType, ROOT, ReadDoc};

use super::alignment::{Edits, align, occurrences};
use super::{Fingerprint, Outline, ParagraphKind};

/// The meaning of a value in the list. Automerge stores its index in a table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Element<'a> {
    /// The wording of a paragraph of the base. `None` is a deletion, which must conflict with a concurrent edit.
    Paragraph(Option<Fingerprint>),
    /// Consecutive paragraphs that one writer added.
    Addition(&'a [Fingerprint]),
}

/// Merges `versions`, which all derive from `base`, in this order. Returns `None` if their edits conflict.
pub(super) fn merge(base: &[Fingerprint], versions: &[Outline]) -> Option<Outline> {
    let edits = Vec::from_iter(versions.iter().map(|version| align(base, version)));
    // A failure in Automerge leaves a conflict, and must not make the record unreadable.
    let elements = catch_unwind(|| merge_edits(base, &edits)).ok()?.ok()?;

    let mut merged = Vec::new();
    let mut additions = Vec::new();
    for mut concurrent in elements {
        if concurrent.len() > 1 {
            return None;
        }

        match concurrent.pop_first()? {
            Element::Addition(paragraphs) => additions.push(paragraphs),
            Element::Paragraph(None) => {}
            Element::Paragraph(Some(paragraph)) => {
                merged.extend(join_additions(base, &additions)?);
                additions.clear();
                merged.push(paragraph);
            }
        }
    }
    merged.extend(join_additions(base, &additions)?);

    let merged = reconcile_moves(base, versions, merged)?;
    if has_new_repetition(versions, &merged) || changes_a_heading(base, versions, &edits, &merged) {
        return None;
    }

    Some(merged.into())
}

/// Returns the distinct concurrent values of each element of the merged list.
fn merge_edits<'a>(
    base: &[Fingerprint],
    edits: &[Edits<'a>],
) -> Result<Vec<BTreeSet<Element<'a>>>, AutomergeError> {
    let mut table = Vec::new();
    let mut ancestor = Automerge::new().with_actor(actor(0));
    let mut transaction = ancestor.transaction();
    let list = transaction.put_object(ROOT, "paragraphs", ObjType::List)?;
    for (index, paragraph) in base.iter().enumerate() {
        let value = intern(&mut table, Element::Paragraph(Some(*paragraph)));
        transaction.insert(&list, index, value)?;
    }
    transaction.commit();

    // Automerge puts the insertion of the highest actor first, so the first version gets that one.
    let mut merged = ancestor.clone();
    for (number, edits) in (1..).zip(edits.iter().rev()) {
        let mut fork = ancestor.clone().with_actor(actor(number));
        replay(&mut fork, &list, base, edits, &mut table)?;
        merged.merge(&mut fork)?;
    }

    let mut elements = Vec::new();
    for index in 0..merged.length(&list) {
        let values = merged.get_all(&list, index)?;
        let indexes = values
            .iter()
            .filter_map(|(value, _)| usize::try_from(value.as_u64()?).ok());
        elements.push(indexes.map(|index| table[index]).collect());
    }

    Ok(elements)
}

/// Applies one writer's edits to a fork of the base, from the end backwards so that the indexes stay valid.
fn replay<'a>(
    fork: &mut Automerge,
    list: &ObjId,
    base: &[Fingerprint],
    edits: &Edits<'a>,
    table: &mut Vec<Element<'a>>,
) -> Result<(), AutomergeError> {
    let mut transaction = fork.transaction();
    for (index, added) in edits.additions.iter().enumerate().rev() {
        if let Some(paragraph) = edits.paragraphs.get(index)
            && *paragraph != Some(base[index])
        {
            transaction.put(list, index, intern(table, Element::Paragraph(*paragraph)))?;
        }
        if !added.is_empty() {
            transaction.insert(list, index, intern(table, Element::Addition(added)))?;
        }
    }

    transaction.commit();
    Ok(())
}

fn actor(number: u32) -> ActorId {
    ActorId::from(number.to_be_bytes())
}

fn intern<'a>(table: &mut Vec<Element<'a>>, element: Element<'a>) -> u64 {
    table.push(element);
    table.len() as u64 - 1
}

/// Joins the additions that several writers made at one place. A common beginning appears once.
///
/// Returns `None` if a new addition recurs inside another one. It may be the same edit, or mean something else there.
fn join_additions(base: &[Fingerprint], additions: &[&[Fingerprint]]) -> Option<Vec<Fingerprint>> {
    let mut blocks: Vec<Vec<Fingerprint>> = Vec::new();
    for (index, added) in additions.iter().enumerate() {
        let is_start_of =
            |other: &&[Fingerprint]| other.len() > added.len() && other.starts_with(added);
        if additions[..index].contains(added) || additions.iter().any(is_start_of) {
            continue;
        }

        let is_new = added.iter().any(|paragraph| !base.contains(paragraph));
        if is_new && additions.iter().any(|other| recurs_in(added, other)) {
            return None;
        }

        match blocks
            .iter_mut()
            .find(|block| block.first() == added.first())
        {
            Some(block) => {
                let common = block.iter().zip(*added).take_while(|(a, b)| a == b).count();
                let rest = block.split_off(common);
                block.extend(interleave(vec![rest, added[common..].to_vec()]));
            }
            None => blocks.push(added.to_vec()),
        }
    }

    Some(interleave(blocks))
}

/// Returns whether `added` occurs later in `other`, unless a heading there gives it a meaning of its own.
fn recurs_in(added: &[Fingerprint], other: &[Fingerprint]) -> bool {
    let Some(start) = other.windows(added.len()).position(|part| part == added) else {
        return false;
    };

    start > 0 && (is_heading(&added[0]) || !other[..start].iter().any(is_heading))
}

/// Concatenates blocks so that items continue the existing list, and nothing lands in another writer's new section.
fn interleave(blocks: Vec<Vec<Fingerprint>>) -> Vec<Fingerprint> {
    let mut ranked = Vec::new();
    for block in blocks {
        let mut rank = ParagraphKind::Item;
        for paragraph in block {
            rank = rank.max(paragraph.kind);
            ranked.push((rank, paragraph));
        }
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, paragraph)| paragraph).collect()
}

fn is_heading(paragraph: &Fingerprint) -> bool {
    paragraph.kind == ParagraphKind::Heading
}

/// Pairs each paragraph that follows a heading with the nearest one.
fn under_headings(outline: &[Fingerprint]) -> BTreeSet<(Fingerprint, Fingerprint)> {
    let mut pairs = BTreeSet::new();
    let mut heading = None;
    for paragraph in outline {
        if is_heading(paragraph) {
            heading = Some(*paragraph);
        } else if let Some(heading) = heading {
            pairs.insert((heading, *paragraph));
        }
    }

    pairs
}

/// Returns whether a writer's new paragraph is no longer under its heading, or under an edited form of that heading.
fn changes_a_heading(
    base: &[Fingerprint],
    versions: &[Outline],
    edits: &[Edits<'_>],
    merged: &[Fingerprint],
) -> bool {
    let mut edited = BTreeMap::new();
    for edits in edits {
        for (old, new) in base.iter().zip(&edits.paragraphs) {
            if let Some(new) = new
                && new != old
            {
                edited.insert(*old, *new);
            }
        }
    }

    let in_base = occurrences(base);
    let shown = under_headings(merged);
    let mut written = versions.iter().flat_map(|version| under_headings(version));
    written.any(|(heading, paragraph)| {
        let mut forms = edited.get(&heading).into_iter().chain([&heading]);
        !in_base.contains_key(&paragraph)
            && !forms.any(|heading| shown.contains(&(*heading, paragraph)))
    })
}

/// Keeps only the first copy of a paragraph that several writers moved, because a move is a deletion and an addition.
///
/// Returns `None` if one writer moved a paragraph that another deleted.
fn reconcile_moves(
    base: &[Fingerprint],
    versions: &[Outline],
    merged: Vec<Fingerprint>,
) -> Option<Vec<Fingerprint>> {
    let in_base = occurrences(base);
    let in_versions = Vec::from_iter(versions.iter().map(|version| occurrences(version)));

    let mut placed = BTreeSet::new();
    let mut reconciled = Vec::new();
    for paragraph in merged {
        let mut counts = in_versions.iter().map(|counts| counts.get(&paragraph));
        let is_unique =
            in_base.get(&paragraph) == Some(&1) && counts.clone().max() == Some(Some(&1));
        if is_unique && counts.any(|count| count.is_none()) {
            return None;
        }
        if !is_unique || placed.insert(paragraph) {
            reconciled.push(paragraph);
        }
    }

    Some(reconciled)
}

/// Returns whether `merged` has a paragraph twice in a row, although no writer wrote it so.
fn has_new_repetition(versions: &[Outline], merged: &[Fingerprint]) -> bool {
    let is_repetition = |pair: &&[Fingerprint]| pair[0] == pair[1];
    let pairs = versions.iter().flat_map(|version| version.windows(2));
    let written = BTreeSet::from_iter(pairs.filter(is_repetition));

    merged
        .windows(2)
        .filter(is_repetition)
        .any(|pair| !written.contains(pair))
}
