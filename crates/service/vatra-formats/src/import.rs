//! Import of third-party files as alert drafts.
//!
//! An import reads bytes that are already in memory and yields one [`Imported`] per item, valid or not. A partly
//! invalid file therefore produces its valid items and a problem, with its location, for each invalid one. An import
//! never panics, uses a bounded amount of memory in addition to the input, and yields only drafts that pass
//! `AlertDraft::check`. A draft may have more indicators than fit into one change.
//!
//! Rules common to all formats:
//! - **External ID.** Every draft has an ID that depends only on the item: `kev:<CVE>`, `misp:<uuid>`, the STIX ID,
//!   `cap:<sender>|<identifier>` or `csaf:<namespace>:<id>`. An NDJSON line uses its `external_id`, or else `line:` and a hash of the line, and
//!   a list of indicators uses `list:<file name>`. A newer
//!   version of an item has the same ID; the caller is responsible for updating the existing alert.
//! - **Determinism.** An item produces the same draft regardless of the order of its parts and of the rest of the file,
//!   so the caller can detect changes at the source by comparing drafts. For the same reason, rewording any text that
//!   an importer writes into a draft changes the digest of every affected item.
//! - **TLP.** An item requires an explicit audience if it is unlabelled, is labelled TLP:AMBER or stricter, is
//!   restricted to a sharing group, or has an unrecognised marking. Such an item is rejected unless [`ImportDefaults`]
//!   says how to handle it.
//! - **Private data.** Data that the source would not share is not imported, such as local MISP tags and unpublished
//!   MISP events.
//! - **Malformed values** are dropped individually and do not invalidate the item.
//! - **Class.** Third-party items are replicated as `bulk` regardless of severity, so that a catalogue of a thousand
//!   entries cannot fill the lane that an urgent alert needs. [`ImportDefaults::class`] overrides this, and
//!   an item that wakes the desk is [urgent](vatra_schema::urgent) whatever its class.
//! - **Sectors.** The source's sector tags apply, then [`ImportDefaults::sectors`]. The fallback is
//!   `digital-infrastructure`, because such catalogues and events concern software and networks.
//! - **Length.** A long title is truncated with an ellipsis and repeated in full at the start of the body. A long body
//!   is truncated with a `[cut]` marker. All other omissions are counted at the end of the body or in
//!   [`Importer::skipped`].
//! - **Own alerts** that another system returns yield no item, and are counted under [`OWN_ALERT`].
//! - **Settings.** Only NDJSON, which is Vatra's own format, can set the class, writers or audience of an alert, or
//!   create a desk note. Sources therefore do not accept it.
//! - **Exercises** are rejected, because an import creates real alerts.

pub mod alertmanager;
mod builder;
pub mod cap;
mod csaf;
mod detect;
mod file;
pub mod handling;
mod headings;
pub mod icalendar;
mod json;
mod kev;
mod label;
mod lines;
mod list;
mod misp;
mod ndjson;
mod partial;
pub(crate) mod patterns;
mod prose;
mod restricted;
pub mod roster;
mod sectors;
mod stix;
mod table;
pub(crate) mod text;
pub mod timestamps;
pub mod vcard;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::IgnoredAny;
use thiserror::Error;
use vatra_protocol::{Class, FieldError, MemberCode, Sha256, WallMs};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Sector, Tlp};

pub use builder::exceeds_indicator_limit;
pub use detect::{DETECT_HEAD_BYTES, detect, detect_for_import};
pub use file::{FileOptions, is_workbook, read_text, read_text_lossy};
pub use json::{ITEMS_MAX, NESTING_MAX};
pub use label::Level;
pub use list::Markings;
pub use ndjson::LINE_BYTES_MAX;
pub(crate) use partial::merge_partial;
pub use restricted::RestrictedValues;

/// Key under which [`Importer::skipped`] counts the items that the importing federation exported itself.
pub const OWN_ALERT: &str = "alert of this federation";

/// Key that [`Importer::skipped`] has if the document is only the first page of a response.
pub const FURTHER_PAGES: &str = "further pages of the server";
/// Maximum size of an input file, in bytes.
pub const INPUT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A supported import format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Vatra alert drafts in JSON: one per line, a single one, or an array.
    Ndjson,
    /// CISA's Known Exploited Vulnerabilities catalogue.
    Kev,
    /// MISP core format: an event, a list of events, or a search response.
    Misp,
    /// STIX 2.1 or 2.0: a bundle or a TAXII envelope.
    Stix,
    /// A CSAF 2.0 security advisory.
    Csaf,
    /// A list with one indicator per line.
    List,
    /// A table of indicators: delimited text or an xlsx workbook.
    Csv,
    /// CAP 1.2 or 1.1: a message, or an Atom feed, RSS feed or EDXL envelope that contains messages.
    Cap,
}

impl Format {
    /// All supported formats.
    pub const ALL: [Format; 8] = [
        Format::Ndjson,
        Format::Kev,
        Format::Misp,
        Format::Stix,
        Format::Csaf,
        Format::List,
        Format::Csv,
        Format::Cap,
    ];

    /// Returns the name of the format, as used on the command line.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Format::Ndjson => "ndjson",
            Format::Kev => "kev",
            Format::Misp => "misp",
            Format::Stix => "stix",
            Format::Csaf => "csaf",
            Format::List => "list",
            Format::Csv => "csv",
            Format::Cap => "cap",
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Error returned when a string is not the name of a [`Format`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("unknown format: expected ndjson, kev, misp, stix, csaf, cap, list or csv")]
pub struct ParseFormatError;

impl std::str::FromStr for Format {
    type Err = ParseFormatError;

    fn from_str(text: &str) -> Result<Format, ParseFormatError> {
        Format::ALL
            .into_iter()
            .find(|format| format.as_str() == text)
            .ok_or(ParseFormatError)
    }
}

/// Defaults and overrides that apply to every item of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportDefaults {
    /// TLP label for unlabelled items. If this and `audience` are `None`, such items are rejected.
    pub unlabelled_tlp: Option<Tlp>,
    /// TLP label that replaces a more restrictive label; the replacement is recorded in the body.
    ///
    /// Relabelling discloses more than the source allowed, so the caller needs the source's consent (TLP 2.0 section
    /// 1). If this and `audience` are `None`, restricted items are rejected.
    pub relabel_tlp: Option<Tlp>,
    /// Sectors for items that specify none. Empty means `digital-infrastructure`.
    pub sectors: Vec<Sector>,
    /// Class for items that specify none. `None` means `bulk` for third-party formats, and the class implied by the
    /// severity for NDJSON.
    pub class: Option<Class>,
    /// Members that may edit the alerts. Empty means the owner only.
    pub writers: Vec<MemberCode>,
    /// Audience of the alerts, in the notation of a draft. If set, TLP:AMBER, TLP:RED and unlabelled items are accepted
    /// too.
    pub audience: Option<Vec<String>>,
    /// Whether to accept MISP events that their source has not published.
    pub include_unpublished: bool,
    /// Whether to accept MISP events and attributes that are distributed to "this community only".
    pub include_community: bool,
    /// Whether the document is a source's current state. A list may then be empty, or fill several alerts.
    pub is_polled: bool,
    /// The [fingerprints](crate::identity::fingerprint) of the items that a polled list had before. It keeps them all.
    pub known_shards: Vec<u64>,
    /// Name of the file without its directory. It becomes the title of an alert that has only indicators.
    pub file_name: Option<String>,
    /// How the file is read.
    pub file: FileOptions,
    /// Unrecognised markings that the operator has reviewed and that do not restrict sharing: IDs of STIX marking
    /// definitions, or MISP tags. Every other marking and every TLP label still applies.
    pub accepted_markings: Vec<String>,
    /// [ID](crate::origin::federation_id) of the importing federation. If it is `None`, every export from Vatra counts
    /// as that federation's own.
    pub federation: Option<String>,
}

impl ImportDefaults {
    /// Returns the name under which somebody has saved the file. That of a source is only an identifier, so it is empty.
    fn chosen_name(&self) -> &str {
        let name = self.file_name.as_deref().filter(|_| !self.is_polled);
        name.unwrap_or_default()
    }
}

/// Returns the strictest TLP label that the name of a file mentions, as `contacts_TLP-AMBER.xlsx` does.
///
/// Another marking, such as "confidential", counts as TLP:AMBER.
#[must_use]
pub fn label_in_name(name: &str) -> Option<Tlp> {
    let label = label::Label::from_file_name(name).strictest();
    label.or(table::is_confidential(name).then_some(Tlp::Amber))
}

/// The result of importing one item of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Imported {
    /// Location of the item in the file.
    pub location: ItemLocation,
    /// External ID of the item. Empty if a problem prevented it from being determined.
    pub external_id: String,
    /// Modification time reported by the source, if any.
    pub source_modified: Option<WallMs>,
    /// The imported content, or the reason why the item was rejected.
    pub result: Result<ImportedItem, ImportProblem>,
    /// Descriptions of what the draft lacks or has in a shortened form. They can quote the item.
    pub omissions: Vec<String>,
    /// The values that an earlier version may have shared more widely than the source now allows.
    pub restricted: RestrictedValues,
    /// The TLP level that the source itself gives the item. A missing label or an unknown marking is none.
    pub level: Option<Level>,
    /// For the first item of a CAP update, the note that stands for the message if it is too restricted to be imported. It
    /// has only identifiers and times. The caller must set its audience and its label.
    pub link: Option<Box<AlertDraft>>,
}

/// The content of a successfully imported item.
#[derive(Clone, Debug, PartialEq)]
pub enum ImportedItem {
    /// An active item, as a draft with its external ID set.
    Alert(Box<AlertDraft>),
    /// The source withdrew the item. The caller should cancel the corresponding alert, if one exists.
    Withdrawn {
        /// Reason given by the source.
        reason: Option<String>,
    },
}

/// Metadata of a file that is a complete snapshot of its source. Any item missing from the file has been removed at the
/// source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Catalogue {
    /// Common prefix of the external IDs of the catalogue's items.
    pub prefix: &'static str,
    /// Release time of this version of the catalogue.
    pub released: Option<WallMs>,
}

/// Location of an item in its file. Numbers start at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ItemLocation {
    /// The file as a whole.
    File,
    /// A line number.
    Line(usize),
    /// An index into the file's list of entries, events or objects.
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

/// The reason why an item was rejected. No draft was produced; correct the item or the options and import again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}{}{detail}", .field, if .field.is_empty() { "" } else { ": " })]
pub struct ImportProblem {
    /// Name of the invalid field in the source format or in the draft. Empty if the problem concerns the whole item.
    pub field: String,
    /// Single-line description of the problem.
    pub detail: String,
    /// Category of the problem.
    pub cause: ProblemCause,
    /// Suggested fix, naming the relevant option of `vatra alert import` if there is one.
    pub remedy: Option<String>,
    /// See [`Imported::level`].
    pub(crate) level: Option<Level>,
}

/// Category of an [`ImportProblem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemCause {
    /// The item has no TLP label, and [`ImportDefaults`] provides none.
    Unlabelled,
    /// The item's label or distribution does not allow sharing with the whole federation.
    TooStrict,
    /// The item has an unrecognised marking, which may be more restrictive than its TLP label.
    UnknownMarking,
    /// The item belongs to an exercise.
    Exercise,
    /// The source has not published the item. This is not an error in the file, so callers should skip the item.
    ///
    /// Contains the label that it would get, or TLP:RED if its label is not accepted.
    Unpublished(Tlp),
    /// An earlier item in the file has the same external ID.
    Duplicate,
    /// The item is malformed, lacks a required field, or exceeds a limit.
    Invalid,
}

impl ImportProblem {
    /// Creates a [`ProblemCause::Invalid`] problem, which only the author of the source can fix.
    pub(crate) fn new(field: impl Into<String>, detail: impl Into<String>) -> ImportProblem {
        ImportProblem {
            field: field.into(),
            detail: detail.into(),
            cause: ProblemCause::Invalid,
            remedy: None,
            level: None,
        }
    }

    /// Describes the problem and then its remedy, for a reader who gets only one line.
    #[must_use]
    pub fn with_advice(&self) -> String {
        match &self.remedy {
            Some(remedy) => format!("{self}; {remedy}"),
            None => self.to_string(),
        }
    }

    /// Converts a problem with a whole file to an error for the `field` that names or holds the file.
    #[must_use]
    pub fn into_field_error(self, field: &str) -> FieldError {
        let problem = format!("cannot be imported: {self}");
        let remedy = self.remedy.unwrap_or_else(|| "correct the file".to_owned());
        FieldError::new(field, problem, remedy)
    }

    pub(crate) fn caused_by(self, cause: ProblemCause) -> ImportProblem {
        ImportProblem { cause, ..self }
    }

    pub(crate) fn with_remedy(self, remedy: impl Into<String>) -> ImportProblem {
        ImportProblem {
            remedy: Some(remedy.into()),
            ..self
        }
    }
}

/// Returns an iterator over the items of a file in the given format.
///
/// The file is rejected as a whole if it is larger than [`INPUT_BYTES_MAX`], or cannot be decoded.
#[must_use]
pub fn import<'a>(bytes: &'a [u8], format: Format, defaults: &'a ImportDefaults) -> Importer<'a> {
    let source = open(bytes, format, defaults).unwrap_or_else(|problem| {
        Box::new(std::iter::once(Imported::rejected(
            ItemLocation::File,
            problem,
        )))
    });

    Importer {
        source,
        skipped: BTreeMap::new(),
        seen: BTreeMap::new(),
    }
}

fn open<'a>(
    bytes: &'a [u8],
    format: Format,
    defaults: &'a ImportDefaults,
) -> Result<Box<dyn FormatReader + 'a>, ImportProblem> {
    if bytes.len() > INPUT_BYTES_MAX {
        let detail = format!("has {} bytes, the limit is {INPUT_BYTES_MAX}", bytes.len());
        return Err(ImportProblem::new("", detail));
    }

    let read_json: JsonReader = match format {
        Format::Cap => {
            file::refuse_binary(bytes, defaults.file.encoding)?;
            return Ok(Box::new(cap::read(bytes, defaults)));
        }
        Format::List | Format::Csv => return Ok(Box::new(list::read(bytes, format, defaults)?)),
        Format::Ndjson => ndjson::read,
        Format::Kev => |text, defaults| Box::new(kev::read(text.as_bytes(), defaults)),
        Format::Misp => |text, defaults| Box::new(misp::read(text.as_bytes(), defaults)),
        Format::Stix => |text, defaults| stix::read(text.as_bytes(), defaults),
        Format::Csaf => |text, defaults| Box::new(csaf::read(text.as_bytes(), defaults)),
    };

    Ok(match decode(bytes, defaults)? {
        Cow::Borrowed(text) => read_json(text, defaults),
        // A reader borrows its text, so that of a converted file must be read to its end here.
        Cow::Owned(text) => Box::new(Converted::drain(read_json(&text, defaults))),
    })
}

type JsonReader = for<'a> fn(&'a str, &'a ImportDefaults) -> Box<dyn FormatReader + 'a>;

fn decode<'a>(bytes: &'a [u8], defaults: &ImportDefaults) -> Result<Cow<'a, str>, ImportProblem> {
    if defaults.is_polled {
        return read_text_lossy(bytes, defaults.file.encoding);
    }
    read_text(bytes, defaults.file.encoding)
}

/// Checks that a document in a JSON format is well-formed, so that a truncated one can be refused as a whole.
///
/// The other formats need no such check: XML is parsed before its first item, and lines are independent.
///
/// # Errors
/// The problem gives the line and column, and does not quote the document.
pub fn check_syntax(
    bytes: &[u8],
    format: Format,
    defaults: &ImportDefaults,
) -> Result<(), ImportProblem> {
    if matches!(format, Format::Cap | Format::List | Format::Csv) {
        return Ok(());
    }

    let text = decode(bytes, defaults)?;
    if format == Format::Ndjson && !ndjson::is_document(&text) {
        return Ok(());
    }

    let mut values = serde_json::Deserializer::from_str(&text).into_iter::<IgnoredAny>();
    let Some(error) = values.find_map(Result::err) else {
        return Ok(());
    };

    let detail = format!(
        "invalid JSON at line {}, column {}",
        error.line(),
        error.column()
    );
    Err(ImportProblem::new("", detail).with_remedy("download or export the document again"))
}

/// Returns the kind that the value of a `vatra:kind` tag names.
///
/// Desk notes are never exported, so `note` can only be an attempt to write into the handover or to clear attention items.
pub(crate) fn tagged_kind(name: &str) -> Option<AlertKind> {
    AlertKind::find(name).filter(|kind| *kind != AlertKind::Note)
}

/// Adds `number` to the count of skipped objects of type `kind`.
pub(crate) fn count(skipped: &mut BTreeMap<String, usize>, kind: &str, number: usize) {
    if number > 0 {
        *skipped.entry(kind.to_owned()).or_default() += number;
    }
}

/// Iterator over the items of a file, in order. Created by [`import`].
pub struct Importer<'a> {
    source: Box<dyn FormatReader + 'a>,
    skipped: BTreeMap<String, usize>,
    /// Location of the first occurrence of each external ID, keyed by the ID's truncated SHA-256 hash.
    seen: BTreeMap<[u8; 16], ItemLocation>,
}

/// Parser for one import format.
pub(crate) trait FormatReader {
    /// Returns the next item. Source objects that no alert includes are counted in `skipped`, by type.
    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported>;

    /// See [`Importer::catalogue`].
    fn catalogue(&self) -> Option<Catalogue> {
        None
    }
}

/// Reader of a format whose items are all converted in advance.
pub(crate) struct Converted {
    items: std::vec::IntoIter<Imported>,
    skipped: BTreeMap<String, usize>,
    catalogue: Option<Catalogue>,
}

impl Converted {
    fn new(items: Vec<Imported>, skipped: BTreeMap<String, usize>) -> Converted {
        Converted {
            items: items.into_iter(),
            skipped,
            catalogue: None,
        }
    }

    fn drain(mut reader: Box<dyn FormatReader + '_>) -> Converted {
        let mut skipped = BTreeMap::new();
        let items = std::iter::from_fn(|| reader.next_item(&mut skipped)).collect();
        Converted {
            catalogue: reader.catalogue(),
            ..Converted::new(items, skipped)
        }
    }
}

impl FormatReader for Converted {
    fn catalogue(&self) -> Option<Catalogue> {
        self.catalogue
    }

    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported> {
        skipped.append(&mut self.skipped);
        self.items.next()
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
                imported.result =
                    Err(ImportProblem::new(error.field, error.problem).with_remedy(error.remedy));
            } else if let Some(earlier) = duplicate_of {
                let detail = format!(
                    "{} is a duplicate of {earlier}",
                    text::excerpt(&imported.external_id)
                );
                let problem =
                    ImportProblem::new("external_id", detail).caused_by(ProblemCause::Duplicate);
                imported.result = Err(problem);
            }
        }

        Some(imported)
    }
}

impl Importer<'_> {
    /// Returns the number of source objects and attributes read so far that no alert includes, by source type.
    ///
    /// Everything that the import drops is counted here or in the body of an alert. Local MISP tags are counted only
    /// here, because even their number is private.
    #[must_use]
    pub fn skipped(&self) -> &BTreeMap<String, usize> {
        &self.skipped
    }

    /// Returns the catalogue's metadata if the file is a complete snapshot of its source, so that the caller can
    /// identify removed items.
    ///
    /// Call this after the last item, because an unreadable item makes the snapshot incomplete.
    #[must_use]
    pub fn catalogue(&self) -> Option<Catalogue> {
        self.source.catalogue()
    }

    /// Records an occurrence of `external_id`, and returns the location of its first occurrence if this one is a
    /// duplicate.
    fn record_external_id(
        &mut self,
        external_id: &str,
        location: ItemLocation,
    ) -> Option<ItemLocation> {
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
        Imported::new(location, String::new(), None, Err(problem))
    }

    pub(crate) fn withdrawn(
        location: ItemLocation,
        external_id: String,
        at: Option<WallMs>,
        reason: Option<String>,
    ) -> Imported {
        let result = Ok(ImportedItem::Withdrawn { reason });
        Imported {
            location,
            external_id,
            source_modified: at,
            result,
            omissions: Vec::new(),
            restricted: RestrictedValues::default(),
            level: None,
            link: None,
        }
    }

    /// Finishes a draft, and reports its omissions in the result and in `skipped`.
    pub(crate) fn built(
        location: ItemLocation,
        external_id: String,
        mut builder: Result<builder::DraftBuilder, ImportProblem>,
        defaults: &ImportDefaults,
        skipped: &mut BTreeMap<String, usize>,
    ) -> Imported {
        let (mut restricted, level) = match &mut builder {
            Ok(builder) => (std::mem::take(&mut builder.withheld), builder.level),
            Err(problem) => (RestrictedValues::default(), problem.level),
        };

        let imported = match builder.and_then(|builder| builder.finish(defaults, skipped)) {
            Ok((draft, omissions)) => {
                restricted.remove_shared(&draft);
                Imported {
                    omissions,
                    restricted,
                    ..Imported::new(location, external_id, draft.source_modified, Ok(draft))
                }
            }
            Err(problem) => Imported::new(location, external_id, None, Err(problem)),
        };
        Imported { level, ..imported }
    }

    /// Creates the result for an item that produced a draft or a problem.
    pub(crate) fn new(
        location: ItemLocation,
        external_id: String,
        source_modified: Option<WallMs>,
        result: Result<AlertDraft, ImportProblem>,
    ) -> Imported {
        let result = result.map(|draft| ImportedItem::Alert(Box::new(draft)));
        Imported {
            level: result.as_ref().err().and_then(|problem| problem.level),
            location,
            external_id,
            source_modified,
            result,
            omissions: Vec::new(),
            restricted: RestrictedValues::default(),
            link: None,
        }
    }
}
