//! Foreign files turned into drafts of alerts.
//!
//! An import reads bytes that are already in memory and yields one [`Imported`] per item, good or bad, so
//! that a half-broken file gives its good part and a list of problems by number. It never panics, holds a
//! bounded amount of memory beside the input, and yields no draft that fails `AlertDraft::check`. A draft may
//! name more indicators than one change holds.
//!
//! Rules common to all formats:
//! - **External id.** Every draft carries one that depends on the item only: `kev:<CVE>`, `misp:<uuid>`, the
//!   STIX id, `csaf:<namespace>:<id>`, and for lines of our own alerts the `external_id` given or else `line:` and
//!   a hash of the line's text. A newer state of an item has the same id; updating the alert made from it is the
//!   caller's business.
//! - **Sameness.** The same item gives the same draft, in whatever order its parts stand and whatever else is in
//!   the file, so that the caller finds out by comparing what the source changed.
//! - **Label.** What is unlabelled, labelled amber or stricter, kept to a sharing group at its source, or marked
//!   with something that is not known here needs an explicit audience and is a problem, unless
//!   [`ImportDefaults`] says otherwise.
//! - **Odd values** cost themselves, not the item around them.
//! - **Class.** Foreign items travel as `bulk`, whatever their severity: a catalogue of a thousand entries
//!   must not fill the lane of the one alert that is urgent now. [`ImportDefaults::class`] changes it.
//! - **Sectors.** As tagged at the source; else [`ImportDefaults::sectors`]; else `digital-infrastructure`,
//!   because such catalogues and events are about software and networks.
//! - **Length.** Titles are cut with an ellipsis (the body then begins with the whole), bodies with a
//!   `[cut]` mark; whatever else is left out is counted in the body's last lines or in [`Importer::left_out`].
//! - **Exercises** are refused: an import makes real alerts.

mod builder;
mod csaf;
mod detect;
mod json;
mod kev;
mod label;
mod misp;
mod ndjson;
pub(crate) mod patterns;
mod sectors;
mod stix;
mod text;
mod timestamps;

use std::collections::BTreeMap;
use std::fmt;

use sha2::{Digest as _, Sha256};
use thiserror::Error;
use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::{Sector, Tlp};
use vatra_model::{Class, MemberCode, WallMs};

pub use detect::{DETECT_HEAD_BYTES, detect};
pub use json::{ITEMS_MAX, NESTING_MAX};
pub use ndjson::LINE_BYTES_MAX;

/// Bytes that one file may have.
pub const INPUT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A format that can be imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Our own alerts, one JSON object per line.
    Ndjson,
    /// Catalogue of known exploited vulnerabilities of CISA.
    Kev,
    /// MISP core format: an event, a list of events, or the answer of a search.
    Misp,
    /// STIX 2.1 or 2.0: a bundle, or an answer of a TAXII server.
    Stix,
    /// CSAF 2.0: a security advisory.
    Csaf,
}

impl Format {
    /// All formats.
    pub const ALL: [Format; 5] = [Format::Ndjson, Format::Kev, Format::Misp, Format::Stix, Format::Csaf];

    /// The format's name on a command line.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Format::Ndjson => "ndjson",
            Format::Kev => "kev",
            Format::Misp => "misp",
            Format::Stix => "stix",
            Format::Csaf => "csaf",
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A text names no format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("unknown format: expected ndjson, kev, misp, stix or csaf")]
pub struct ParseFormatError;

impl std::str::FromStr for Format {
    type Err = ParseFormatError;

    fn from_str(text: &str) -> Result<Format, ParseFormatError> {
        Format::ALL.into_iter().find(|format| format.as_str() == text).ok_or(ParseFormatError)
    }
}

/// What an import does where the source says nothing, or too much.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportDefaults {
    /// Label of what carries none. `None`: the unlabelled is a problem.
    pub unlabelled_tlp: Option<Tlp>,
    /// Label in place of one that is stricter, noted in the body. It discloses more than the source allowed,
    /// so the caller needs the source's consent (TLP 2.0 section 1). `None`: the stricter is a problem.
    pub relabel_tlp: Option<Tlp>,
    /// Sectors of what names none. Empty: `digital-infrastructure`.
    pub sectors: Vec<Sector>,
    /// Class of what names none. `None`: `bulk` for foreign formats, by severity for our own alerts.
    pub class: Option<Class>,
    /// Writers of the alerts. Empty: their owner alone.
    pub writers: Vec<MemberCode>,
    /// Who alone may read the alerts, as a draft names them. With it, what is AMBER, RED or unlabelled is taken too.
    pub audience: Option<Vec<String>>,
}

/// One item of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Imported {
    /// Where it stands in the file.
    pub location: ItemLocation,
    /// Its external id; empty where a problem hides it.
    pub external_id: String,
    /// When the source last changed the item, as it says itself. `None` where it says nothing.
    pub source_modified: Option<WallMs>,
    /// What the source says, or why it cannot be taken.
    pub result: Result<ImportedItem, ImportProblem>,
}

/// What the source says of an item.
#[derive(Clone, Debug, PartialEq)]
pub enum ImportedItem {
    /// It holds; the draft carries the external id.
    Alert(Box<AlertDraft>),
    /// The source withdrew it: cancel the alert made from it, if there is one.
    Withdrawn {
        /// The source's words for it.
        reason: Option<String>,
    },
}

/// A file that is always the whole of its source: what it no longer names has left the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Catalogue {
    /// With what the external ids of its items begin.
    pub prefix: &'static str,
    /// When this state of it was released.
    pub released: Option<WallMs>,
}

/// Where an item stands in its file, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ItemLocation {
    /// The file as a whole.
    File,
    /// A line.
    Line(usize),
    /// An element of the file's list of entries, events or objects.
    Item(usize),
}

impl fmt::Display for ItemLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ItemLocation::File => f.write_str("file"),
            ItemLocation::Line(number) => write!(f, "line {number}"),
            ItemLocation::Item(number) => write!(f, "item {number}"),
        }
    }
}

/// An item cannot become an alert. Nothing was made of it; correct the item or the settings and import again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}{}{detail}", .field, if .field.is_empty() { "" } else { ": " })]
pub struct ImportProblem {
    /// The field, by the source's name or by ours; empty for the item as a whole.
    pub field: String,
    /// What is wrong, on one line.
    pub detail: String,
    /// Which kind of problem it is.
    pub cause: ProblemCause,
    /// What its importer can do about it, with the option of `vatra alert import` that does it.
    pub remedy: Option<String>,
}

/// Why an item cannot become an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemCause {
    /// It has no TLP label, and the settings name none for such items.
    Unlabelled,
    /// Its label or distribution is stricter than what can be shared with the whole federation.
    TooStrict,
    /// It has a marking whose meaning is not known here; the meaning may be stricter than its TLP label.
    UnknownMarking,
    /// It belongs to an exercise.
    Exercise,
    /// Its external id stood in the file before.
    Duplicate,
    /// It cannot be read, lacks what an alert needs, or breaks a limit.
    Invalid,
}

impl ImportProblem {
    /// A problem of a field that only the source's author can mend.
    pub(crate) fn new(field: impl Into<String>, detail: impl Into<String>) -> ImportProblem {
        ImportProblem { field: field.into(), detail: detail.into(), cause: ProblemCause::Invalid, remedy: None }
    }

    pub(crate) fn caused_by(self, cause: ProblemCause) -> ImportProblem {
        ImportProblem { cause, ..self }
    }

    pub(crate) fn with_remedy(self, remedy: impl Into<String>) -> ImportProblem {
        ImportProblem { remedy: Some(remedy.into()), ..self }
    }
}

/// Reads a file of a known format, item by item.
///
/// `bytes` past [`INPUT_BYTES_MAX`] are refused as a whole.
#[must_use]
pub fn import<'a>(bytes: &'a [u8], format: Format, defaults: &'a ImportDefaults) -> Importer<'a> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let source: Box<dyn FormatReader + 'a> = if bytes.len() > INPUT_BYTES_MAX {
        let detail = format!("has {} bytes, the limit is {INPUT_BYTES_MAX}", bytes.len());
        Box::new(std::iter::once(Imported::rejected(ItemLocation::File, ImportProblem::new("", detail))))
    } else {
        match format {
            Format::Ndjson => Box::new(ndjson::read(bytes, defaults)),
            Format::Kev => Box::new(kev::read(bytes, defaults)),
            Format::Misp => Box::new(misp::read(bytes, defaults)),
            Format::Stix => stix::read(bytes, defaults),
            Format::Csaf => Box::new(csaf::read(bytes, defaults)),
        }
    };
    Importer { source, skipped: BTreeMap::new(), seen: BTreeMap::new() }
}

/// The items of a file, in order. See [`import`].
pub struct Importer<'a> {
    source: Box<dyn FormatReader + 'a>,
    skipped: BTreeMap<String, usize>,
    /// Hash of each external id met, with where it stood.
    seen: BTreeMap<[u8; 16], ItemLocation>,
}

/// A format's reader.
pub(crate) trait FormatReader {
    /// The next item. Counts by type what the source has beside its items and no alert holds.
    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported>;

    /// See [`Importer::catalogue`].
    fn catalogue(&self) -> Option<Catalogue> {
        None
    }
}

impl<I: Iterator<Item = Imported>> FormatReader for I {
    fn next_item(&mut self, _: &mut BTreeMap<String, usize>) -> Option<Imported> {
        self.next()
    }
}

impl Iterator for Importer<'_> {
    type Item = Imported;

    fn next(&mut self) -> Option<Imported> {
        let mut imported = self.source.next_item(&mut self.skipped)?;
        if let Ok(item) = &imported.result {
            let duplicate_of = self.record_external_id(&imported.external_id, imported.location);
            let checked = match item {
                ImportedItem::Alert(draft) => draft.check(),
                ImportedItem::Withdrawn { .. } => Ok(()),
            };
            if let Err(error) = checked {
                imported.result = Err(ImportProblem::new(error.field, error.problem).with_remedy(error.remedy));
            } else if let Some(earlier) = duplicate_of {
                let detail = format!("{} is a duplicate of {earlier}", text::excerpt(&imported.external_id));
                let problem = ImportProblem::new("external_id", detail).caused_by(ProblemCause::Duplicate);
                imported.result = Err(problem);
            }
        }
        Some(imported)
    }
}

impl Importer<'_> {
    /// Objects and attributes of the items read so far that no alert holds, by the source's type. Nothing is
    /// dropped without being counted here or in the body of an alert.
    #[must_use]
    pub fn skipped(&self) -> &BTreeMap<String, usize> {
        &self.skipped
    }

    /// For a format whose file is always the whole catalogue: what the external ids of its items begin with
    /// and when it was released, so that the caller can name what left it.
    #[must_use]
    pub fn catalogue(&self) -> Option<Catalogue> {
        self.source.catalogue()
    }

    /// Where the external id stood before, if it did.
    fn record_external_id(&mut self, external_id: &str, location: ItemLocation) -> Option<ItemLocation> {
        let mut hash = [0; 16];
        hash.copy_from_slice(&Sha256::digest(external_id)[..16]);
        let earlier = self.seen.get(&hash).copied();
        self.seen.entry(hash).or_insert(location);
        earlier
    }
}

impl fmt::Debug for Importer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Importer")
    }
}

impl Imported {
    pub(crate) fn rejected(location: ItemLocation, problem: ImportProblem) -> Imported {
        Imported { location, external_id: String::new(), source_modified: None, result: Err(problem) }
    }

    /// An item that became an alert, or did not.
    pub(crate) fn new(
        location: ItemLocation,
        external_id: String,
        source_modified: Option<WallMs>,
        result: Result<AlertDraft, ImportProblem>,
    ) -> Imported {
        let result = result.map(|draft| ImportedItem::Alert(Box::new(draft)));
        Imported { location, external_id, source_modified, result }
    }
}
