//! What a person must know about an alert (docs/design/attention.md).
//!
//! [`brief`] compares two states: the current view, and what the person [knew](Known). It reads no history, because
//! partitions and retractions change the order of writes. Pages, mail, chat, lists and the console only lay it out.

mod known;
mod times;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::WallMs;
use vatra_protocol::text::{duration, truncate};

pub use self::known::{Known, READ_TOPIC};
pub(crate) use self::known::{adds_restriction, is_written_topic};
pub use self::times::{
    ALARM_LIFETIME_MS, ALARM_PREFIX, TIMES_TOPIC, TimeChange, Times, alarm_expiry,
    is_brought_forward,
};
use crate::alert_elements::write_element;
use crate::area;
use crate::enums::{AlertStatus, Handling, Severity, Tlp};
use crate::view::{AlertView, Scalar};

/// Start of the line that names the areas of an alert.
pub const AREAS_PREFIX: &str = "Areas: ";
/// Maximum length of a text in a brief or an attention item, in characters.
pub const TEXT_CHARS_MAX: usize = 2_000;
/// Age beyond which an urgent alert is late, in milliseconds.
pub const LATE_AFTER_MS: u64 = 60_000;

/// The current state of an alert as a person must know it, and how that differs from what they knew.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Brief {
    /// Status of the alert.
    pub status: AlertStatus,
    /// Severity of the alert.
    pub severity: Severity,
    /// TLP label of the alert.
    pub tlp: Tlp,
    /// Handling restrictions. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handling: Vec<Handling>,
    /// Title, in English if it has a current translation.
    pub title: String,
    /// The first names of the areas, followed by the number of the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub areas: Option<String>,
    /// Creation time according to the publisher's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued_at: Option<WallMs>,
    /// Time at which the event began or is expected to begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub onset: Option<WallMs>,
    /// Time at which the alert expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<WallMs>,
    /// The current instruction, in the language of the title. A long one is truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instruction: Option<String>,
    /// The other instructions that writers have given concurrently. An empty one means that a writer has removed it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disputed_instructions: Vec<String>,
    /// Whether a writer has ended the alert concurrently with another change, so that it is still active.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancel_disputed: bool,
    /// What differs from the state that the reader knew, most important first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<Difference>,
    /// A hash of the status, the instruction and the dispute, which no translation changes. It is too short to confirm a
    /// guessed text, and is not zero. It does not leave the node.
    #[serde(skip)]
    pub orders_tag: u16,
    /// Whether people may have been told of the alert with other content. It does not leave the node.
    #[serde(skip)]
    pub is_revised: bool,
}

/// One way in which an alert differs from the state that a person knew.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Difference {
    /// The severity is higher.
    HigherSeverity,
    /// Writers have given different instructions.
    Dispute,
    /// A writer has chosen among the different instructions.
    Settlement,
    /// The ending is disputed.
    DisputedEnding,
    /// The instruction is another one.
    Instruction,
    /// The title is another one.
    Title,
    /// The body is another one.
    Body,
    /// The areas are others.
    Areas,
    /// The countries are others.
    Countries,
    /// The alert has become urgent.
    Urgency,
    /// There is a stricter handling restriction.
    Restriction,
    /// An onset that was still ahead has moved earlier by an hour or more.
    EarlierOnset,
    /// There was a material edit of which nothing remains, because it has been undone or retracted.
    Revision,
    /// The ending is no longer disputed, and the alert stays active.
    KeptActive,
    /// The restrictions are others, but none is stricter.
    Handling,
    /// The TLP label is another one.
    Label,
    /// The severity is lower.
    LowerSeverity,
}

/// Returns what a person must know about `alert`. Without a `known` state, nothing is reported as changed.
#[must_use]
pub fn brief(alert: &AlertView, known: Option<&Known>) -> Brief {
    let text = alert.preferred_text();
    let translation = text.lang.and_then(|lang| alert.translations.get(lang));
    let shorten = |text: &str| truncate(text, TEXT_CHARS_MAX);

    // Whoever is shown the other bodies must also see the one that they contradict.
    let disputed = Vec::from_iter(disputed_instructions(alert).map(shorten));
    let is_body_disputed = orders_field(alert) == "body" && !disputed.is_empty();
    let instruction = if is_body_disputed {
        text.body
    } else {
        text.instruction
    };

    Brief {
        status: alert.status,
        severity: alert.severity,
        tlp: alert.tlp,
        handling: alert.handling.clone(),
        title: text.title.to_owned(),
        areas: area::summary(&alert.areas, translation.map(|it| &it.areas)),
        issued_at: Some(alert.issued_at),
        onset: alert.onset,
        expires: alert.expires,
        instruction: instruction.map(shorten),
        disputed_instructions: disputed,
        cancel_disputed: alert.cancel_disputed,
        changed: known.map_or(Vec::new(), |known| known.differences(alert)),
        orders_tag: orders_tag(alert),
        is_revised: alert.revision > 0 || !alert.conflicts.is_empty() || alert.cancel_disputed,
    }
}

/// Returns the name of the field whose conflict is a dispute about what to do.
///
/// That is the instruction, but writers who give none put their orders into the body. The body of an imported alert is not
/// used, because the nodes of a site can import different readings of one alarm at the same time.
#[must_use]
pub fn orders_field(alert: &AlertView) -> &'static str {
    let has_instruction =
        alert.instruction.is_some() || alert.conflicts.contains_key("instruction");
    if has_instruction || alert.external_id.is_some() {
        "instruction"
    } else {
        "body"
    }
}

fn orders_tag(alert: &AlertView) -> u16 {
    let others = Vec::from_iter(disputed_instructions(alert));
    let orders = (
        alert.status,
        &alert.instruction,
        others,
        alert.cancel_disputed,
    );

    let hash = known::hash_of(&write_element(&orders));
    ((hash & 0xffff) as u16).max(1)
}

/// Returns the concurrent instructions of an active alert, apart from the one that it shows.
fn disputed_instructions(alert: &AlertView) -> impl Iterator<Item = &str> {
    let conflict = alert.conflicts.get(orders_field(alert));
    let values = conflict.filter(|_| !alert.status.is_terminal());

    values
        .into_iter()
        .flatten()
        .skip(1)
        .map(|value| match value {
            Scalar::Text(text) => text.as_str(),
            _ => "",
        })
}

/// Formats a time in UTC to the minute.
fn minutes(at: WallMs) -> String {
    format!("{at:.16}").replace('T', " ")
}

/// Returns a label followed by its restrictions, such as `TLP:GREEN PAP:RED`.
#[must_use]
pub fn marking(tlp: Tlp, handling: &[Handling]) -> String {
    let mut text = format!("tlp:{tlp}");
    for rule in handling {
        text.push(' ');
        text.push_str(rule.as_str());
    }

    text.to_uppercase()
}

impl Brief {
    /// Returns whether the instruction or the ending is disputed.
    #[must_use]
    pub fn is_disputed(&self) -> bool {
        self.cancel_disputed || !self.disputed_instructions.is_empty()
    }

    /// Returns the line that names the areas.
    #[must_use]
    pub fn place(&self) -> Option<String> {
        Some(format!("{AREAS_PREFIX}{}", self.areas.as_ref()?))
    }

    /// Returns the line with the onset and the expiry, such as `From 2027-01-06 14:00 until 2027-01-06 20:00 UTC`.
    #[must_use]
    pub fn period(&self) -> Option<String> {
        match (self.onset.map(minutes), self.expires.map(minutes)) {
            (Some(onset), Some(expires)) => Some(format!("From {onset} until {expires} UTC")),
            (Some(onset), None) => Some(format!("From {onset} UTC")),
            (None, Some(expires)) => Some(format!("Until {expires} UTC")),
            (None, None) => None,
        }
    }

    /// Returns the line for the announcement of a late alert, such as `Issued 2027-01-04 02:23 UTC, 5 h 51 min ago`.
    #[must_use]
    pub fn age(&self, now: WallMs) -> Option<String> {
        let issued_at = self.issued_at?;
        let age_ms = now.0.saturating_sub(issued_at.0);
        if age_ms <= LATE_AFTER_MS {
            return None;
        }

        let age = duration(age_ms / 1_000);
        Some(format!("Issued {} UTC, {age} ago", minutes(issued_at)))
    }

    /// Returns the line that says what is disputed. It has no text of the alert.
    #[must_use]
    pub fn dispute(&self) -> Option<&'static str> {
        match (self.cancel_disputed, self.disputed_instructions.is_empty()) {
            (false, true) => None,
            (false, false) => Some("DISPUTED: its writers have given different instructions."),
            (true, true) => Some("DISPUTED: a writer has ended it, but it is still active."),
            (true, false) => Some("DISPUTED: its ending and its instruction. It is still active."),
        }
    }

    /// Returns the disputed instructions in a form that can follow the words "Other instruction".
    pub fn other_instructions(&self) -> impl Iterator<Item = &str> {
        let texts = self.disputed_instructions.iter();
        texts.map(|text| if text.is_empty() { "(none)" } else { text })
    }
}

impl Difference {
    /// Returns whether the difference wakes the desk of an urgent alert.
    #[must_use]
    pub fn wakes(self) -> bool {
        self <= Difference::Revision
    }

    /// Returns whether it also does so if the alert was urgent earlier, because people may still be acting on that version.
    #[must_use]
    pub fn changes_orders(self) -> bool {
        matches!(
            self,
            Difference::Instruction
                | Difference::Dispute
                | Difference::Settlement
                | Difference::DisputedEnding
                | Difference::Restriction
                | Difference::EarlierOnset
        )
    }

    /// Returns the name of the alert's field that differs.
    #[must_use]
    pub fn field(self) -> &'static str {
        match self {
            Difference::HigherSeverity | Difference::LowerSeverity => "severity",
            Difference::Instruction | Difference::Dispute | Difference::Settlement => "instruction",
            Difference::DisputedEnding | Difference::KeptActive => "status",
            Difference::Title => "title",
            Difference::Body => "body",
            Difference::Areas => "areas",
            Difference::Countries => "countries",
            Difference::Urgency => "urgency",
            Difference::Restriction | Difference::Handling => "handling",
            Difference::EarlierOnset => "onset",
            Difference::Revision => "revision",
            Difference::Label => "tlp",
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
