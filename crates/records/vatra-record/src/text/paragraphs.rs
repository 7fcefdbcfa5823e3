//! Division of a text into paragraphs, their fingerprints, and assembly of a merged text.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use vatra_protocol::Sha256;

/// Lengths in characters at which editors and mail programs wrap lines.
const WRAPPED_LINE_CHARS: RangeInclusive<usize> = 60..=100;

/// Number of four-bit samples in a sketch.
const SKETCH_SAMPLES: usize = 16;

/// The unit of merging: a line with its hard-wrapped continuation lines, or a fenced code block.
pub(super) struct Paragraph<'a> {
    pub(super) text: &'a str,
    /// The line breaks and blank lines between the previous paragraph and this one.
    separator: &'a str,
}

/// Identifies a paragraph without containing its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fingerprint {
    /// Truncated SHA-256 of its lines.
    pub(crate) hash: u64,
    /// MinHash of its byte trigrams (Li, Owen and Zhang, "One Permutation Hashing", 2012).
    pub(crate) sketch: u64,
    pub(crate) kind: ParagraphKind,
}

/// How a paragraph relates to the text before it, from the most to the least dependent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ParagraphKind {
    /// A list item or a table row.
    Item = 0,
    /// Ordinary text.
    Prose = 1,
    /// A line that introduces what follows: it starts with `#`, ends with a colon, or is all bold.
    Heading = 2,
}

impl ParagraphKind {
    pub(crate) const ALL: [ParagraphKind; 3] = [
        ParagraphKind::Item,
        ParagraphKind::Prose,
        ParagraphKind::Heading,
    ];

    /// Classifies a line or paragraph of Markdown.
    #[must_use]
    pub fn of(text: &str) -> ParagraphKind {
        let text = text.trim();
        let is_bold = text.starts_with("**") && text.ends_with("**");
        if text.starts_with('#') || text.ends_with(':') || is_bold {
            return ParagraphKind::Heading;
        }

        let unnumbered = text.trim_start_matches(|c: char| c.is_ascii_digit());
        let markers = ["- ", "* ", "+ ", ". ", ") ", "|"];
        if markers.iter().any(|marker| unnumbered.starts_with(marker)) {
            ParagraphKind::Item
        } else {
            ParagraphKind::Prose
        }
    }
}

impl Fingerprint {
    /// Returns the fingerprint of a paragraph. It does not depend on the kind of line ending.
    pub(super) fn of(paragraph: &str) -> Fingerprint {
        let mut hasher = Sha256::new();
        let mut minima = [u64::MAX; SKETCH_SAMPLES];
        for line in paragraph.lines() {
            hasher.update(line);
            hasher.update("\n");

            for trigram in line.as_bytes().windows(3) {
                let number = u32::from_be_bytes([0, trigram[0], trigram[1], trigram[2]]);
                // Fibonacci hashing. The four highest bits select the sample.
                let mixed = u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let minimum = &mut minima[(mixed >> 60) as usize];
                *minimum = mixed.min(*minimum);
            }
        }

        let hash = hasher.finalize();
        Fingerprint {
            kind: ParagraphKind::of(paragraph),
            hash: u64::from_le_bytes(std::array::from_fn(|index| hash[index])),
            sketch: minima
                .iter()
                .fold(0, |sketch, minimum| (sketch << 4) | ((minimum >> 32) & 0xf)),
        }
    }

    /// Estimates how much wording two paragraphs share, from 0 (none) to [`SKETCH_SAMPLES`] (all).
    pub(super) fn similarity(self, other: Fingerprint) -> u32 {
        let equal_bits = !(self.sketch ^ other.sketch);
        let equal_pairs = equal_bits & (equal_bits >> 1);
        let equal_samples = equal_pairs & (equal_pairs >> 2) & 0x1111_1111_1111_1111;
        equal_samples.count_ones()
    }
}

/// Splits a text into paragraphs. Blank lines outside code blocks only separate them.
pub(super) fn split(text: &str) -> Vec<Paragraph<'_>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let mut start = 0;
    let mut previous = "";
    let mut is_in_code = false;
    for terminated in text.split_inclusive('\n') {
        let line = terminated.trim_end_matches(['\r', '\n']);
        let end = start + line.len();
        match ranges.last_mut() {
            Some(last) if is_in_code || continues(previous, line) => last.end = end,
            _ if line.trim().is_empty() => {}
            _ => ranges.push(start..end),
        }

        is_in_code ^= is_fence(line);
        previous = line;
        start += terminated.len();
    }

    let mut paragraphs = Vec::new();
    let mut previous_end = 0;
    for Range { start, end } in ranges {
        paragraphs.push(Paragraph {
            text: &text[start..end],
            separator: &text[previous_end..start],
        });
        previous_end = end;
    }

    paragraphs
}

/// Returns whether `line` opens or closes a code block (CommonMark 0.31, section 4.5).
fn is_fence(line: &str) -> bool {
    let line = line.trim_start();
    line.starts_with("```") && !line.trim_start_matches('`').contains('`')
}

/// Returns whether `line` continues a sentence that was wrapped at the end of `previous`.
///
/// Merging such lines separately could produce a sentence that nobody wrote.
fn continues(previous: &str, line: &str) -> bool {
    let previous = previous.trim();
    let line = line.trim();
    let is_prose = [previous, line].map(ParagraphKind::of) == [ParagraphKind::Prose; 2];
    let ends_sentence = line.ends_with(['.', '!', '?']) || line.contains(". ");

    (line.starts_with(char::is_lowercase) || (is_prose && ends_sentence))
        && previous.contains(' ')
        && !previous.ends_with(['.', '!', '?', ':'])
        && WRAPPED_LINE_CHARS.contains(&previous.chars().count())
}

/// Builds the text of `outline` from the paragraphs of `texts`. Returns `None` if one of them is in no text.
///
/// Two paragraphs keep the separator that a writer put between them. If nobody did, items follow each other directly, and
/// other paragraphs get the wider of the separators that they had on those sides.
pub(super) fn assemble(outline: &[Fingerprint], texts: &[&str]) -> Option<String> {
    let mut wording = BTreeMap::new();
    let mut separators = BTreeMap::new();
    for text in texts {
        let mut previous = None;
        for paragraph in split(text) {
            let fingerprint = Fingerprint::of(paragraph.text);
            wording.entry(fingerprint).or_insert(paragraph.text);

            let current = Some(fingerprint);
            if previous.is_some() {
                for neighbours in [(previous, current), (previous, None), (None, current)] {
                    let widest = separators.entry(neighbours).or_insert(paragraph.separator);
                    if line_breaks(paragraph.separator) > line_breaks(widest) {
                        *widest = paragraph.separator;
                    }
                }
            }
            previous = current;
        }
    }

    let mut merged = String::new();
    let mut previous = None;
    for fingerprint in outline {
        let current = Some(*fingerprint);
        if let Some(last) = previous {
            let is_list = [last, *fingerprint].map(|it| it.kind) == [ParagraphKind::Item; 2];
            let sides = [(previous, None), (None, current)];
            let widest = sides
                .iter()
                .filter_map(|side| separators.get(side))
                .max_by_key(|separator| line_breaks(separator));
            let inferred = if is_list { Some(&"\n") } else { widest };
            let separator = separators.get(&(previous, current)).or(inferred);
            merged.push_str(separator.unwrap_or(&"\n\n"));
        }

        merged.push_str(wording.get(fingerprint)?);
        previous = current;
    }

    if !merged.is_empty() && texts.iter().all(|text| text.ends_with('\n')) {
        merged.push('\n');
    }

    Some(merged)
}

fn line_breaks(separator: &str) -> usize {
    separator.matches('\n').count()
}
