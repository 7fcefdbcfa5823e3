//! The view of an alert and of the members' answers to it.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};

use crate::audience::Audience;
use crate::class::Class;
use crate::exercise::Exercise;
use crate::ids::{ChangeId, MemberCode, RecordId};
use crate::part::{PartName, PartRef, part_id};
use crate::schema::alert_elements::{Attachment, Indicator, Reference, SourceState, TimelineEntry, Translation};
use crate::schema::enums::{
    Action, Agreement, AlertKind, AlertStatus, Assessment, Assistance, Certainty, Handling, Sector, Severity, Tlp,
    Urgency,
};
use crate::schema::response_elements::{Acknowledgement, Advisory, Answered, Impact, Sighting};
use crate::time::WallMs;
use crate::view::{Conflicts, WallUs, add_record_tag, version_tag};

/// An alert as everybody sees it. The order of the fields is that of the JSON; lists are sorted by key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = add_alert_record)]
pub struct AlertView {
    /// The record.
    pub id: RecordId,
    /// Short code of the record for speech.
    pub code: String,
    /// The number that its site gave it, such as `UA-2026-000142`; none while the site could not agree on one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// The member that made it.
    pub owner: MemberCode,
    /// The members that may write it.
    pub writers: Vec<MemberCode>,
    /// The members that alone can read it, the owner among them; absent for the whole federation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<Audience>,
    /// The exercise that it belongs to; absent if it is real.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exercise: Option<Exercise>,
    /// Its id in the system it was imported from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_id: Option<String>,
    /// What it is about.
    pub kind: AlertKind,
    /// Where it stands.
    pub status: AlertStatus,
    /// It was ended by somebody who had not seen another change; it stands until someone who saw both decides.
    pub cancel_disputed: bool,
    /// Its lane.
    pub class: Class,
    /// Headline.
    pub title: String,
    /// Description, Markdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// What to do, Markdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instruction: Option<String>,
    /// Language of the texts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lang: Option<String>,
    /// The texts in other languages.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub translations: BTreeMap<String, Translation>,
    /// How grave; the gravest of concurrent values.
    pub severity: Severity,
    /// How soon to act.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub urgency: Option<Urgency>,
    /// How sure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certainty: Option<Certainty>,
    /// Confidence in percent; the lowest of concurrent values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confidence: Option<u8>,
    /// Who may be told; the most restrictive of concurrent values.
    pub tlp: Tlp,
    /// Since when it counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effective: Option<WallMs>,
    /// When it began or will begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub onset: Option<WallMs>,
    /// When it ceases to count; the latest of concurrent values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<WallMs>,
    /// Sectors that are affected.
    pub sectors: Vec<Sector>,
    /// Countries that are affected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub countries: Vec<String>,
    /// Classification codes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub classification: Vec<String>,
    /// Restrictions on use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handling: Vec<Handling>,
    /// Where more can be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    /// CVE and other vulnerability ids.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vulnerabilities: Vec<String>,
    /// What to look for; of a long list, the first ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indicators: Vec<Indicator>,
    /// How many there are to look for in all.
    #[serde(default)]
    pub indicators_total: u64,
    /// How many of them stand in each part of the alert, by the member that made the part and by its number. A part with
    /// none is read no more. What the parts hold is served as the alert's own.
    #[serde(skip)]
    pub parts: BTreeMap<MemberCode, Vec<u32>>,
    /// Files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<Attachment>,
    /// What happened so far, by time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timeline: Vec<TimelineEntry>,
    /// Alerts whose place it takes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supersedes: Vec<RecordId>,
    /// Alerts that have to do with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub related: Vec<RecordId>,
    /// What the recipients are asked to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<Action>,
    /// The states that its source gave it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub source_states: Vec<SourceState>,
    /// When it was made, by its maker's clock.
    pub issued_at: WallMs,
    /// When anything of it last changed, by the changer's clock; different for different states.
    pub modified_at: WallUs,
    /// The newest changes of the core: what an edit of this view rests on.
    pub version: Vec<ChangeId>,
    /// Concurrent values that nobody has settled yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: Conflicts,
    /// The members' answers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub responses: BTreeMap<MemberCode, ResponseView>,
    /// A part was written by a newer version and is not shown.
    pub newer_than_node: bool,
    /// A change of it lies at or past the fork of its log: its origin, or a copy of it, contradicted itself there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forked: bool,
}

impl AlertView {
    /// What tells this state of the core from others; answers of members do not change it.
    #[must_use]
    pub fn version_tag(&self) -> String {
        version_tag(&self.version)
    }

    /// The newest state that the alert's source gave it.
    #[must_use]
    pub fn newest_source_state(&self) -> Option<&SourceState> {
        self.source_states.iter().max_by_key(|state| (state.modified_at, state.number, &state.hash))
    }

    /// The parts that hold indicators of the alert, in the order in which these are read after those of the core.
    #[must_use]
    pub fn active_parts(&self) -> Vec<PartRef> {
        self.all_parts().into_iter().filter(|part| part.indicators > 0).collect()
    }

    /// The same with parts that are read no more.
    #[must_use]
    pub fn all_parts(&self) -> Vec<PartRef> {
        let numbered = |(owner, counts): (&MemberCode, &Vec<u32>)| {
            let (owner, counts) = (*owner, counts.clone());
            (1_u16..).zip(counts).map(move |(number, indicators)| (owner, number, indicators))
        };
        let to_ref = |(owner, number, indicators)| {
            let id = part_id(PartName { alert: self.id, number }, &self.writers, owner, self.audience.clone());
            PartRef { owner, number, id, indicators }
        };
        self.parts.iter().flat_map(numbered).map(to_ref).collect()
    }

    /// Whether the alert has ceased to count at a moment.
    #[must_use]
    pub fn expired_at(&self, now: WallMs) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

/// A member's answer to an alert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResponseView {
    /// When the first of its nodes stored the alert; told in exercises only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received_at: Option<WallMs>,
    /// When somebody there saw the alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_at: Option<WallMs>,
    /// Who there took note of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Acknowledgement>,
    /// The state of the alert that was answered last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered: Option<Answered>,
    /// The alert has become graver since: whoever acknowledged it has to look again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outdated: bool,
    /// How the member is affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assessment: Option<Assessment>,
    /// What it does to the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<Impact>,
    /// National advisories.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advisories: Vec<Advisory>,
    /// Whether it needs or gives help.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assistance: Option<Assistance>,
    /// Which help.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assistance_text: Option<String>,
    /// Its opinion of the alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agreement: Option<Agreement>,
    /// Anything else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Whom to ask: a record id of its roster or a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact: Option<String>,
    /// Observations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sightings: Vec<Sighting>,
    /// When it last changed, by the changer's clock.
    pub modified_at: WallMs,
    /// Its newest changes: what an edit of it rests on.
    pub version: Vec<ChangeId>,
    /// Concurrent values that nobody has settled yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: Conflicts,
}

/// The description of the view says which kind of record it is.
fn add_alert_record(schema: &mut Schema) {
    add_record_tag(schema, "alert");
}
