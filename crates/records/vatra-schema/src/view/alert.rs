//! Views of alerts and of the members' responses to them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use vatra_protocol::audience::Audience;
use vatra_protocol::class::Class;
use vatra_protocol::exercise::Exercise;
use vatra_protocol::ids::{ChangeId, MemberCode, RecordId};
use vatra_protocol::time::WallMs;

use super::{MergedFields, Recency, Shared};
use crate::alert_elements::{
    Attachment, Indicator, Reference, SourceState, TimelineEntry, Translation,
};
use crate::alert_text::AlertText;
use crate::area::Area;
use crate::enums::{
    Action, Agreement, AlertKind, AlertStatus, Assessment, Assistance, Certainty, Handling, Sector,
    Severity, SightingKind, Tlp, Urgency,
};
use crate::file::StoredFile;
use crate::part::{PartName, PartRef, part_id};
use crate::response_elements::{Acknowledgement, Advisory, Answered, Comment, Impact, Sighting};
use crate::view::{
    Conflicts, EndReason, OwnerStatus, PartView, WallUs, add_record_tag, version_tag,
};

/// An alert, as seen by all its readers. Lists are sorted by key.
// Field order determines the canonical JSON, and therefore the digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = add_alert_record)]
pub struct AlertView {
    /// Record id.
    pub id: RecordId,
    /// Short reference code, suitable for reading aloud.
    pub code: String,
    /// Member that published the alert.
    pub owner: MemberCode,
    /// Members that may edit the alert.
    pub writers: Vec<MemberCode>,
    /// Members that can read the alert, including the owner. Absent if the whole federation can read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<Audience>,
    /// Exercise that the alert belongs to. Absent for a real alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exercise: Option<Exercise>,
    /// Identifier in the system that the alert was imported from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_id: Option<String>,
    /// Type of alert.
    pub kind: AlertKind,
    /// Lifecycle status.
    pub status: AlertStatus,
    /// Whether the alert was ended concurrently with another change. It stays active until a writer who has seen both
    /// changes resolves the conflict.
    pub cancel_disputed: bool,
    /// Delivery priority.
    pub class: Class,
    /// Single-line headline.
    pub title: String,
    /// Name of the hazard, such as `Flash flood` (CAP 1.2, section 3.2.2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// Description in Markdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Recommended actions in Markdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instruction: Option<String>,
    /// Language of the title, body and instruction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lang: Option<String>,
    /// Translations, keyed by language tag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub translations: BTreeMap<String, Translation>,
    /// Severity. The highest of concurrent values wins.
    pub severity: Severity,
    /// How soon recipients should act.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub urgency: Option<Urgency>,
    /// Certainty of the information.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certainty: Option<Certainty>,
    /// Confidence as a percentage. The lowest of concurrent values wins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confidence: Option<u8>,
    /// TLP 2.0 label. It can be raised but never lowered.
    pub tlp: Tlp,
    /// Time from which the alert applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effective: Option<WallMs>,
    /// Time at which the event began or is expected to begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub onset: Option<WallMs>,
    /// Time at which the alert expires. The latest of concurrent values wins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<WallMs>,
    /// Affected sectors.
    pub sectors: Vec<Sector>,
    /// Affected countries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub countries: Vec<String>,
    /// Affected areas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub areas: Vec<Area>,
    /// Incident classification codes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub classification: Vec<String>,
    /// Handling restrictions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handling: Vec<Handling>,
    /// Links to further information.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    /// Vulnerability identifiers, such as CVE ids.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vulnerabilities: Vec<String>,
    /// Indicators of compromise. For a long list, only the first ones are included.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indicators: Vec<Indicator>,
    /// Total number of indicators, including those not listed in `indicators`.
    #[serde(default)]
    pub indicators_total: u64,
    /// Indicator count of each part, by creating member and part number.
    ///
    /// A part without a count is retired. Indicators in parts are served as if they were in the alert itself.
    #[serde(skip)]
    pub parts: BTreeMap<MemberCode, Vec<Option<u32>>>,
    /// Whether several nodes may have changed the parts. Their counts are then estimates, and an indicator can be in
    /// more than one part.
    #[serde(skip)]
    pub needs_recount: bool,
    /// Attached files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<Attachment>,
    /// The files whose content has been written, including those of removed attachments.
    #[serde(skip)]
    pub files: Vec<StoredFile>,
    /// Timeline of events in chronological order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timeline: Vec<Shared<TimelineEntry>>,
    /// Alerts that this alert replaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supersedes: Vec<RecordId>,
    /// Related alerts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub related: Vec<RecordId>,
    /// Actions requested from the recipients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<Action>,
    /// Versions of the alert that were imported from its source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub source_states: Vec<SourceState>,
    /// Number of material edits by people. It keeps an acknowledgement outdated if a change is undone.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: u32,
    /// Hashes of the title and body after and before the owner's minor corrections, 16 hexadecimal digits each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correction: Option<String>,
    /// Creation time according to the publisher's clock.
    pub issued_at: WallMs,
    /// Time of the last change to the core section, by its author's clock. It is informational and can decrease.
    pub modified_at: WallUs,
    /// Ids of the latest changes to the core section. An edit of this view depends on them.
    pub version: Vec<ChangeId>,
    /// Unresolved concurrent values, by field. The value that is shown comes first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: Conflicts,
    /// Fields whose text was merged from concurrent edits, with the members that made them. No person has reviewed
    /// the combined text. Writing the field, even with the same text, removes the mark.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub merged: MergedFields,
    /// Responses, by member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub responses: BTreeMap<MemberCode, ResponseView>,
    /// Whether the alert contains data from a newer software version that this node cannot show.
    pub newer_than_node: bool,
    /// Whether a change to the alert is at or after a fork, where its origin node or a clone of it signed conflicting
    /// entries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forked: bool,
    /// Present if the alert is active although its owner is no longer a full member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_status: Option<OwnerStatus>,
    /// Present if the charter or a tombstone ended the alert, and none of its writers did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_reason: Option<EndReason>,
    /// Whether `cancel_disputed` was set before the charter ended the alert.
    #[serde(skip)]
    pub was_disputed: bool,
}

impl AlertView {
    /// Returns the version tag of the core section. Responses do not affect it.
    #[must_use]
    pub fn version_tag(&self) -> String {
        version_tag(&self.version)
    }

    /// Returns the text in the original language.
    #[must_use]
    pub fn text(&self) -> AlertText<'_> {
        AlertText {
            lang: self.lang.as_deref(),
            title: &self.title,
            event: self.event.as_deref(),
            body: self.body.as_deref(),
            instruction: self.instruction.as_deref(),
            is_outdated: false,
        }
    }

    /// Returns the text that pages, lists and mail show: see [`AlertText::preferred`].
    #[must_use]
    pub fn preferred_text(&self) -> AlertText<'_> {
        self.text().preferred(self.translated_texts())
    }

    /// Returns the translations, including outdated ones.
    pub fn translated_texts(&self) -> impl Iterator<Item = AlertText<'_>> {
        self.translations.iter().map(|(lang, text)| text.text(lang))
    }

    /// Returns the uploads that hold the content of `attachment`. There is none if the alert only describes the file.
    pub fn files_of<'a>(
        &'a self,
        attachment: &'a Attachment,
    ) -> impl Iterator<Item = StoredFile> + 'a {
        let is_match = |file: &StoredFile| {
            file.size as u64 == attachment.size && hex::encode(file.sha256) == attachment.sha256
        };
        self.files.iter().copied().filter(is_match)
    }

    /// Returns the record ids of the parts of every file that `uploader` has ever attached.
    #[must_use]
    pub fn file_parts(&self, uploader: MemberCode) -> Vec<RecordId> {
        let files = self.files.iter().filter(|file| file.owner == uploader);
        files.flat_map(|file| file.part_ids(self)).collect()
    }

    /// Returns the alert that this desk note is about, or `None` if this is no such note.
    #[must_use]
    pub fn noted_alert(&self) -> Option<RecordId> {
        let related = self.related.first()?;
        (self.kind == AlertKind::Note).then_some(*related)
    }

    /// Returns the comments of all members. The order is the same on every node, and extends causality.
    #[must_use]
    pub fn comments(&self) -> Vec<(MemberCode, &Comment)> {
        let mut all = Vec::new();
        for (member, response) in &self.responses {
            for comment in &response.comments {
                all.push((*member, &**comment));
            }
        }

        all.sort_by_key(|(member, comment)| (comment.number, comment.at, *member, &comment.id));
        all
    }

    /// Returns the newest version that was imported from the alert's source.
    #[must_use]
    pub fn newest_source_state(&self) -> Option<&SourceState> {
        self.source_states
            .iter()
            .max_by_key(|state| (state.modified_at, state.number, &state.hash))
    }

    /// Returns the time at which the source modified the newest imported version, if it gave one.
    #[must_use]
    pub fn source_modified(&self) -> Option<WallMs> {
        self.newest_source_state()?.modified_at
    }

    /// Returns the name of the polled source to which the alert belongs, or `None` if none has delivered it.
    #[must_use]
    pub fn source(&self) -> Option<&str> {
        let polled = self
            .source_states
            .iter()
            .filter(|state| state.source.is_some());
        polled
            .max_by_key(|state| (state.number, &state.hash))?
            .source
            .as_deref()
    }

    /// Returns the parts that are not retired, in the order in which their indicators follow those of the core.
    #[must_use]
    pub fn active_parts(&self) -> Vec<PartRef> {
        self.all_parts()
            .into_iter()
            .filter(|part| !part.is_retired)
            .collect()
    }

    /// Returns all parts, including retired ones.
    #[must_use]
    pub fn all_parts(&self) -> Vec<PartRef> {
        let numbered = |(owner, counts): (&MemberCode, &Vec<Option<u32>>)| {
            let owner = *owner;
            let counts = counts.clone();
            (1_u16..)
                .zip(counts)
                .map(move |(number, indicators)| (owner, number, indicators))
        };

        let to_ref = |(owner, number, count): (_, _, Option<u32>)| {
            let id = part_id(
                PartName {
                    alert: self.id,
                    file: None,
                    number,
                },
                &self.writers,
                owner,
                self.audience.clone(),
            );
            PartRef {
                owner,
                number,
                id,
                indicators: count.unwrap_or(0),
                is_retired: count.is_none(),
            }
        };
        self.parts.iter().flat_map(numbered).map(to_ref).collect()
    }

    /// Sets `indicators_total` to the number of distinct indicators in the core and in the locally stored `parts`.
    ///
    /// For a part that has not arrived, the count in the core is used.
    pub fn recount(&mut self, parts: &[PartView]) {
        let stored = self
            .indicators
            .iter()
            .chain(parts.iter().flat_map(|part| &part.indicators));
        let distinct: BTreeSet<&str> = stored.map(|indicator| indicator.iid.as_str()).collect();
        let missing = self
            .active_parts()
            .into_iter()
            .filter(|listed| parts.iter().all(|part| part.id != listed.id));
        self.indicators_total =
            distinct.len() as u64 + missing.map(|part| u64::from(part.indicators)).sum::<u64>();
    }

    /// Appends the indicators of the locally stored `parts` to those of the core, keeping the first of any duplicates.
    pub fn inline_parts(&mut self, parts: Vec<PartView>) {
        self.recount(&parts);
        let mut seen: BTreeSet<String> = self
            .indicators
            .iter()
            .map(|indicator| indicator.iid.clone())
            .collect();
        let in_parts = parts.into_iter().flat_map(|part| part.indicators);
        self.indicators
            .extend(in_parts.filter(|indicator| seen.insert(indicator.iid.clone())));
    }

    /// Returns whether the alert has expired at `now`.
    #[must_use]
    pub fn expired_at(&self, now: WallMs) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    /// Returns whether sensors and blocklists may act on `indicator` at `now`. Every output uses this rule.
    ///
    /// `for_exercise` selects the consumer's realm: exercises if true, and real operations otherwise.
    #[must_use]
    pub fn is_actionable(&self, indicator: &Indicator, now: WallMs, for_exercise: bool) -> bool {
        self.actionable_period(indicator, for_exercise)
            .is_some_and(|period| period.contains(&now))
    }

    /// Returns the period in which [`is_actionable`](Self::is_actionable) holds unless the alert changes, or `None` if
    /// it never does. A period without an end lasts until `WallMs(u64::MAX)`.
    #[must_use]
    pub fn actionable_period(
        &self,
        indicator: &Indicator,
        for_exercise: bool,
    ) -> Option<Range<WallMs>> {
        let end = indicator
            .valid_until
            .into_iter()
            .chain(self.expires)
            .min()
            .unwrap_or(WallMs(u64::MAX));
        let period = indicator.valid_from.unwrap_or_default()..end;
        let applies = self.status == AlertStatus::Active && self.exercise.is_some() == for_exercise;
        (applies && !self.is_context(indicator) && !period.is_empty()).then_some(period)
    }

    /// Returns whether `indicator` is only information for analysts, because of its detection flag or the alert's
    /// handling.
    ///
    /// So is any indicator that a modified node has signed in a note, because nobody could find what it blocks.
    #[must_use]
    pub fn is_context(&self, indicator: &Indicator) -> bool {
        indicator.to_ids == Some(false)
            || self.kind == AlertKind::Note
            || self.handling.iter().any(Handling::forbids_blocking)
    }

    /// Returns which kinds of optional content the alert has.
    #[must_use]
    pub fn contents(&self) -> Contents {
        Contents {
            has_indicators: self.indicators_total > 0
                || !self.indicators.is_empty()
                || !self.parts.is_empty(),
            has_vulnerabilities: !self.vulnerabilities.is_empty(),
            has_instruction: self.instruction.is_some(),
            has_responses: !self.responses.is_empty(),
            has_annotations: !(self.timeline.is_empty()
                && self.translations.is_empty()
                && self.countries.is_empty()),
            recency: Recency::of_alert(self),
        }
    }
}

/// The kinds of optional content that an alert has, so that a filter can skip it without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Contents {
    /// Whether the alert has indicators.
    pub has_indicators: bool,
    /// Whether the alert has vulnerability ids.
    pub has_vulnerabilities: bool,
    /// Whether the alert has an instruction.
    pub has_instruction: bool,
    /// Whether the alert has a timeline, translations or countries.
    pub has_annotations: bool,
    /// Whether a member has responded to the alert.
    pub has_responses: bool,
    /// How recent the indicators are. Unlike the other fields, this is set for a part too.
    pub recency: Recency,
}

/// A member's response to an alert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResponseView {
    /// Time at which the first of the member's nodes stored the alert. Reported only in exercises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received_at: Option<WallMs>,
    /// Acknowledgement of the alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Acknowledgement>,
    /// Version of the alert that the member last responded to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered: Option<Answered>,
    /// Whether the alert has had a material change since this response: a higher severity, or another title, body,
    /// instruction or area.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outdated: bool,
    /// Whether and how the member is affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assessment: Option<Assessment>,
    /// Impact on the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<Impact>,
    /// National advisories.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advisories: Vec<Advisory>,
    /// Whether the member requests or offers assistance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assistance: Option<Assistance>,
    /// Description of the assistance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assistance_text: Option<String>,
    /// The member's opinion of the alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agreement: Option<Agreement>,
    /// The member's current remark. Earlier ones are in `comments`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Point of contact: the record id of a contact in the member's roster, or a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact: Option<String>,
    /// Sightings reported by the member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sightings: Vec<Shared<Sighting>>,
    /// Comments by the member, sorted by id. They are never changed or removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub comments: Vec<Shared<Comment>>,
    /// The attention items that the member has cleared: the last cleared value of each topic.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cleared: BTreeMap<String, String>,
    /// Time of the last change according to its author's clock.
    pub modified_at: WallMs,
    /// Ids of the latest changes to the response. An edit of it depends on them.
    pub version: Vec<ChangeId>,
    /// Unresolved concurrent values, by field. The value that is shown comes first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: Conflicts,
}

impl ResponseView {
    /// Returns the sightings that no later one replaces.
    pub fn current_sightings(&self) -> impl Iterator<Item = &Sighting> {
        let replaced = BTreeSet::from_iter(
            self.sightings
                .iter()
                .filter_map(|later| later.replaces.as_ref()),
        );
        let all = self.sightings.iter().map(|sighting| &**sighting);
        all.filter(move |sighting| !replaced.contains(&sighting.id))
    }

    /// Returns the current reports of false positives.
    pub fn false_positives(&self) -> impl Iterator<Item = &Sighting> {
        self.current_sightings()
            .filter(|sighting| sighting.kind == Some(SightingKind::FalsePositive))
    }
}

/// Adds the `record` tag to the schema of an alert.
fn add_alert_record(schema: &mut Schema) {
    add_record_tag(schema, "alert");
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}
