//! View of a roster contact.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use vatra_protocol::audience::Audience;
use vatra_protocol::ids::{ChangeId, MemberCode, RecordId};
use vatra_protocol::time::WallMs;

use super::MergedFields;
use crate::contact_elements::{Chat, ContactKey, Email, Phone, Shift, WeekHours};
use crate::enums::{ContactRole, ContactStatus, Party, Tlp};
use crate::view::{Conflicts, EndReason, OwnerStatus, WallUs, add_record_tag};

/// A roster contact, as seen by all its readers. Lists are sorted by key.
// Field order determines the canonical JSON, and therefore the digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = add_contact_record)]
pub struct ContactView {
    /// Record id.
    pub id: RecordId,
    /// Short reference code, suitable for reading aloud.
    pub code: String,
    /// Member whose roster contains the contact.
    pub owner: MemberCode,
    /// Members that may edit the contact.
    pub writers: Vec<MemberCode>,
    /// Members that can read the contact, including the owner. Absent if the whole federation can read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<Audience>,
    /// Identifier in the system that the contact was imported from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_id: Option<String>,
    /// Whether the contact is active or has left.
    pub status: ContactStatus,
    /// Whether the contact is a person, a team or an organisation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub party: Option<Party>,
    /// Name of the person, team or position.
    pub name: String,
    /// Function of the contact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<ContactRole>,
    /// Agency that the contact belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agency: Option<String>,
    /// Official name of the team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// Type of team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team_type: Option<String>,
    /// Trusted Introducer status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ti_status: Option<String>,
    /// Constituency that the contact serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub constituency: Option<String>,
    /// Languages spoken.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub languages: Vec<String>,
    /// Phone numbers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub phones: Vec<Phone>,
    /// Email addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emails: Vec<Email>,
    /// Addresses on messaging services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chat: Vec<Chat>,
    /// Public keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<ContactKey>,
    /// Weekly hours of availability.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hours: Option<WeekHours>,
    /// IANA time zone of `hours`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tz: Option<String>,
    /// Days on which `hours` does not apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holidays: Option<String>,
    /// Duty shifts, which may overlap.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shifts: Vec<Shift>,
    /// TLP 2.0 label of this contact record. The most restrictive of concurrent values wins.
    pub tlp: Tlp,
    /// Most restrictive TLP label that the contact is cleared to read. The lowest of concurrent values wins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tlp_clearance: Option<Tlp>,
    /// Need-to-know groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Start of the validity period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_from: Option<WallMs>,
    /// End of the validity period. The latest of concurrent values wins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_until: Option<WallMs>,
    /// Time at which the details were last verified. The latest of concurrent values wins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_verified: Option<WallMs>,
    /// URL of the team's RFC 2350 description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rfc2350: Option<String>,
    /// URL of the team's security.txt file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_txt: Option<String>,
    /// Free-form note.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Creation time according to the publisher's clock.
    pub issued_at: WallMs,
    /// Time of the last change according to its author's clock. Each version has a distinct value.
    pub modified_at: WallUs,
    /// Ids of the latest changes. An edit of this view depends on them.
    pub version: Vec<ChangeId>,
    /// Unresolved concurrent values, by field. The value that is shown comes first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: Conflicts,
    /// Fields whose text was merged from concurrent edits, with the members that made them. No person has reviewed
    /// the combined text. Writing the field, even with the same text, removes the mark.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub merged: MergedFields,
    /// Whether the contact contains data from a newer software version that this node cannot show.
    pub newer_than_node: bool,
    /// Whether a change to the contact is at or after a fork, where its origin node or a clone of it signed conflicting
    /// entries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forked: bool,
    /// Present if the contact is active although its owner is no longer a full member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_status: Option<OwnerStatus>,
    /// Present if the charter ended the contact, and none of its writers did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_reason: Option<EndReason>,
}

impl ContactView {
    /// Returns whether the contact is active and within its validity period at `now`.
    #[must_use]
    pub fn valid_at(&self, now: WallMs) -> bool {
        self.status == ContactStatus::Active
            && self.valid_from.is_none_or(|from| from <= now)
            && self.valid_until.is_none_or(|until| now < until)
    }
}

/// Adds the `record` tag to the schema of a contact.
fn add_contact_record(schema: &mut Schema) {
    add_record_tag(schema, "contact");
}
