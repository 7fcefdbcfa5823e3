//! Derives a writer's edits from two outlines by global sequence alignment (Needleman and Wunsch, 1970).
//!
//! Unlike a line diff, the alignment also decides which new paragraph is the edited form of an old one.

use std::collections::BTreeMap;

use super::Fingerprint;

/// Score of an unchanged paragraph. It exceeds the sum of the scores of all edited paragraphs of a text.
const UNCHANGED_SCORE: u32 = 1 << 19;

/// The edits that turn a base into one writer's version.
pub(super) struct Edits<'a> {
    /// What each paragraph of the base has become, or `None` if it was deleted.
    pub(super) paragraphs: Vec<Option<Fingerprint>>,
    /// The paragraphs that were added before each paragraph of the base, and finally at its end.
    pub(super) additions: Vec<&'a [Fingerprint]>,
}

/// Returns the edits that keep the most paragraphs of `base` unchanged, and pair the others by similarity.
///
/// Takes time and memory proportional to the product of the lengths.
pub(super) fn align<'a>(base: &[Fingerprint], version: &'a [Fingerprint]) -> Edits<'a> {
    // A paragraph that both texts contain once is at most moved, so it is not the edited form of another one.
    let in_base = occurrences(base);
    let in_version = occurrences(version);
    let is_kept =
        |paragraph| in_base.get(paragraph) == Some(&1) && in_version.get(paragraph) == Some(&1);
    let old_is_kept = Vec::from_iter(base.iter().map(is_kept));
    let new_is_kept = Vec::from_iter(version.iter().map(is_kept));

    // Even unrelated paragraphs pair up, because a writer may reword one completely.
    let score = |old: usize, new: usize| {
        if base[old] == version[new] {
            UNCHANGED_SCORE
        } else if old_is_kept[old] || new_is_kept[new] {
            0
        } else {
            1 + base[old].similarity(version[new]).pow(2)
        }
    };

    // `best[old][new]` is the score of the best alignment of `base[old..]` with `version[new..]`.
    let mut best = vec![vec![0; version.len() + 1]; base.len() + 1];
    for old in (0..base.len()).rev() {
        for new in (0..version.len()).rev() {
            let paired = score(old, new) + best[old + 1][new + 1];
            best[old][new] = paired.max(best[old + 1][new]).max(best[old][new + 1]);
        }
    }

    let mut edits = Edits {
        paragraphs: vec![None; base.len()],
        additions: vec![&[]; base.len() + 1],
    };
    let mut old = 0;
    let mut new = 0;
    let mut added_from = 0;
    while old < base.len() && new < version.len() {
        let paired = score(old, new);
        if paired > 0 && best[old][new] == paired + best[old + 1][new + 1] {
            edits.additions[old] = &version[added_from..new];
            edits.paragraphs[old] = Some(version[new]);
            old += 1;
            new += 1;
            added_from = new;
        } else if best[old][new] == best[old + 1][new] {
            old += 1;
        } else {
            new += 1;
        }
    }

    edits.additions[base.len()] = &version[added_from..];
    edits
}

/// Counts how often each paragraph occurs in `outline`.
pub(super) fn occurrences(outline: &[Fingerprint]) -> BTreeMap<Fingerprint, usize> {
    let mut counts = BTreeMap::new();
    for paragraph in outline {
        *counts.entry(*paragraph).or_default() += 1;
    }

    counts
}
