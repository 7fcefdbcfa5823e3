//! The comments, attachments and related alerts of an alert.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::enums::{AlertStatus, Severity, Tlp};
use vatra_schema::string_schemas::{Line, Note};

/// A new comment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CommentBody {
    /// The comment, in Markdown. All readers of the alert can read it.
    #[schemars(with = "Note")]
    pub text: String,
    /// Member that is asked to respond. The comment appears in its attention list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<MemberCode>,
    /// Person or desk that writes the comment. Defaults to the name of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Line>")]
    pub by: Option<String>,
    /// The attention items that the author saw. A comment with `to` then closes no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = crate::limits::SEEN_ITEMS_MAX))]
    pub seen: Option<Vec<crate::SeenItem>>,
}

/// The comment thread of an alert.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Comments {
    /// TLP label of the alert, which applies to its comments.
    pub tlp: Tlp,
    /// The comments of all members, in the same order on every node. A reply follows the comments that its author had.
    pub items: Vec<ThreadComment>,
}

/// A comment in a thread.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ThreadComment {
    /// Member that signed the comment.
    pub member: MemberCode,
    /// Identifier, unique among that member's comments on the alert.
    pub id: String,
    /// Time by the clock of the author's node.
    pub at: WallMs,
    /// Person or desk that wrote the comment, as stated by the member.
    pub by: String,
    /// Token or signed-in person that supplied `by`. Absent if `by` is the name of that credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    /// Member that is asked to respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<MemberCode>,
    /// The comment, in Markdown.
    pub text: String,
}

/// The alerts that are linked with an alert.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RelatedAlerts {
    /// The linked alerts that this node has and that the client may read: all outgoing links, and each member's newest 50 incoming.
    pub items: Vec<RelatedAlert>,
    /// Whether the search index is behind the store, so that incoming links may be missing.
    pub index_behind: bool,
}

/// How another alert is linked with the requested one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertRelation {
    /// The requested alert lists the other as related.
    LinksTo,
    /// The other alert lists the requested one as related.
    LinkedFrom,
    /// The requested alert replaces the other.
    Supersedes,
    /// The other alert replaces the requested one, and its owner is a writer of the requested one.
    SupersededBy,
}

/// A linked alert.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct RelatedAlert {
    pub relation: AlertRelation,
    pub id: RecordId,
    pub code: String,
    pub owner: MemberCode,
    pub status: AlertStatus,
    pub severity: Severity,
    pub tlp: Tlp,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handling: Vec<vatra_schema::enums::Handling>,
    pub title: String,
}

/// The attachments of an alert.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Attachments {
    /// TLP label of the alert, which applies to its attachments.
    pub tlp: Tlp,
    /// The attachments, sorted by name.
    pub items: Vec<AttachmentStatus>,
}

/// An attachment and the progress of its transfer.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AttachmentStatus {
    /// SHA-256 hash of the content, in hexadecimal.
    pub sha256: String,
    /// File name, as given by the uploader.
    pub name: String,
    /// Media type, as given by the uploader.
    pub mime: String,
    /// Size in bytes.
    pub size: u64,
    /// Member that uploaded the content. Null if the alert only describes a file, which then cannot be downloaded.
    pub uploaded_by: Option<MemberCode>,
    /// Number of bytes on this node. The file can be downloaded once this equals `size`.
    pub received: u64,
    /// Number of bytes that each other reader is known to have.
    pub delivered: BTreeMap<MemberCode, u64>,
}

/// A file from which to read contacts: vCard 2.1, 3.0 or 4.0, or a table. Give either `text` or `file`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VcardBody {
    /// The text of the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The file as it was saved, which can be an xlsx workbook.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<crate::UploadedFile>,
}

/// The contacts in a file.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExtractedContacts {
    /// One request body for `POST /api/v1/contacts` per usable card or row. If its label is stricter than green, add an `audience`.
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    pub contacts: Vec<vatra_schema::draft::ContactDraft>,
    /// The cards, rows and values that were skipped, each with the reason.
    pub warnings: Vec<String>,
    /// The columns of a table that were not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_columns: Vec<String>,
}
