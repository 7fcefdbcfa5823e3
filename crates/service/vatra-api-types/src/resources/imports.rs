//! The items of an import, and its report. Files, sources and the inbox share them.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use schemars::JsonSchema;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use vatra_protocol::WallMs;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;

use crate::ServiceErrorKind;

/// Items to import, in the order of their document.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRequest {
    /// The items. One that is refused does not affect the others.
    pub items: Vec<ImportItem>,
    /// Whether the items may change alerts that belong to a polled source.
    #[serde(default)]
    pub take_over: bool,
}

/// One item of a document.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportItem {
    /// Position in the document, such as `line 3`. The report repeats it.
    pub location: String,
    /// Identifier in the source system. It replaces that of the draft.
    pub external_id: String,
    /// What the document says about the item.
    pub content: ItemContent,
    /// The labels of the values that the source restricts, by the fingerprints that `vatra alert import` computes.
    /// The report names the alerts that have already published one of them. They are not stored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restricted_values: BTreeMap<String, Tlp>,
}

/// What a document says about an item.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ItemContent {
    /// Its current version.
    Alert(Box<AlertDraft>),
    /// Its publisher has withdrawn it.
    Withdrawn(#[serde(deserialize_with = "from_object")] ItemWithdrawal),
    /// It cannot be imported, and has this label now. An active alert with a lower label needs a decision.
    Restricted(Tlp),
    /// It is a complete catalogue of the items whose external ids start with its own.
    Catalogue(#[serde(deserialize_with = "from_object")] ItemCatalogue),
}

/// The withdrawal of an item by its publisher.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ItemWithdrawal {
    /// Time of the withdrawal. A later version of the item is not affected.
    pub at: Option<WallMs>,
    /// The publisher's reason.
    pub reason: Option<String>,
}

/// A complete list of items.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ItemCatalogue {
    /// Time at which this version of the catalogue was released.
    pub released: Option<WallMs>,
    /// The external ids of its items.
    pub listed: Vec<String>,
}

/// Deserialises a struct from an object only. serde would also accept an array of its fields.
fn from_object<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    struct ObjectVisitor<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
            T::deserialize(MapAccessDeserializer::new(map))
        }
    }

    deserializer.deserialize_map(ObjectVisitor(PhantomData))
}

/// The number of items of an import, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImportCounts {
    /// Items that became new alerts.
    pub new: u64,
    /// Items whose alerts were updated.
    pub updated: u64,
    /// Items that ended an alert or revoked an indicator.
    pub withdrawn: u64,
    /// Items whose alerts were up to date.
    pub unchanged: u64,
    /// Items that were placed in the inbox.
    pub submitted: u64,
    /// Items that came from this federation, or whose alerts have ended or were erased.
    pub skipped: u64,
    /// Items that their source has not published.
    pub unpublished: u64,
    /// Items that are invalid, or that the policy of the import does not admit.
    pub rejected: u64,
    /// Of all items, those whose alerts kept a local edit, label or ending that the source would have changed.
    pub kept: u64,
    /// Of all items, those of which something was left out or shortened.
    pub incomplete: u64,
}

impl ImportCounts {
    /// Adds the counts of another batch.
    pub fn add(&mut self, other: ImportCounts) {
        self.new += other.new;
        self.updated += other.updated;
        self.withdrawn += other.withdrawn;
        self.unchanged += other.unchanged;
        self.submitted += other.submitted;
        self.skipped += other.skipped;
        self.unpublished += other.unpublished;
        self.rejected += other.rejected;
        self.kept += other.kept;
        self.incomplete += other.incomplete;
    }

    /// Describes the counts other than `new`, `updated` and `unchanged`, each after a comma. Omits those that are 0.
    #[must_use]
    pub fn exceptions(&self) -> String {
        let all = [
            (self.withdrawn, "withdrawn"),
            (self.submitted, "for review"),
            (self.skipped, "skipped"),
            (self.unpublished, "skipped as unpublished"),
            (self.rejected, "rejected"),
            (self.incomplete, "incomplete"),
        ];
        all.iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, outcome)| format!(", {count} {outcome}"))
            .collect()
    }
}

impl fmt::Display for ImportCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} new, {} updated, {} unchanged{}",
            self.new,
            self.updated,
            self.unchanged,
            self.exceptions()
        )
    }
}

/// What happened to an item that was not imported as it stands, from least to most important.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum NoticeKind {
    /// The item was deliberately not imported.
    Skipped,
    /// A part of the item was left out or shortened.
    Incomplete,
    /// Its alert kept a local edit or a stricter label.
    Kept,
    /// The item is invalid or not admitted.
    Rejected,
    /// A person must decide whether to cancel or erase its alert.
    Undecided,
}

/// A remark on one item of an import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImportNotice {
    /// What happened to the item.
    pub kind: NoticeKind,
    /// Position of the item in its document.
    pub location: String,
    /// Identifier of the item. Empty if it could not be read.
    pub external_id: String,
    /// The field, if one is concerned, and the problem.
    pub problem: String,
    /// Suggested next step.
    pub remedy: Option<String>,
    /// Whether `problem` may quote the content of the item.
    #[serde(skip)]
    pub is_quoting: bool,
    /// The kind of the error, if the node has refused to write the item.
    #[serde(skip)]
    pub error_kind: Option<ServiceErrorKind>,
}

/// The outcome of an import.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ImportReport {
    /// The number of items, by outcome.
    #[serde(flatten)]
    pub counts: ImportCounts,
    /// The number of objects that are part of no alert, by type.
    pub left_out: BTreeMap<String, usize>,
    /// The items that were not imported as they stand.
    pub problems: Vec<ImportNotice>,
}
