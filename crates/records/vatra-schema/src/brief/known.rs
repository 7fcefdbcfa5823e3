//! The state of an alert that the people of a member know, and its form in their response.
//!
//! An acknowledgement stores every fact under the topic `read` of `cleared`. An edit stores each fact that it writes
//! under a topic of its own, so that the concurrent edits of two nodes of the member do not overwrite each other. It
//! also restates the other facts that its author knew, because a concurrent acknowledgement has not told that author.

use std::collections::BTreeSet;

use vatra_protocol::{MemberCode, Sha256, WallMs};

use super::{Difference, disputed_instructions, is_brought_forward, orders_field};
use crate::alert_elements::write_element;
use crate::enums::{Handling, Severity};
use crate::response_elements::Answered;
use crate::view::AlertView;

/// The topic under which a response stores the state that its member has read.
pub const READ_TOPIC: &str = "read";
/// Start of the topics of the facts that the member has written since.
const WRITTEN_PREFIX: &str = "read:";
/// The topic of the state that the last editor knew. It has the same prefix, so an acknowledgement removes it too.
const EDITOR_TOPIC: &str = "read:editor";

const MINUTE_MS: u64 = 60_000;

/// A fact about an alert. Its number is its position in the stored form, so new ones go last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fact {
    Severity,
    Label,
    Handling,
    Onset,
    EndingDispute,
    InstructionDispute,
    Instruction,
    Title,
    Body,
    /// The title and the body before their minor corrections.
    Wording,
    Areas,
    Countries,
}

/// Each fact in the order of its number, and the field whose edit makes it known.
const FACTS: [(Fact, &str); 12] = [
    (Fact::Severity, "severity"),
    (Fact::Label, "tlp"),
    (Fact::Handling, "handling"),
    (Fact::Onset, "onset"),
    (Fact::EndingDispute, "status"),
    (Fact::InstructionDispute, "instruction"),
    (Fact::Instruction, "instruction"),
    (Fact::Title, "title"),
    (Fact::Body, "body"),
    (Fact::Wording, "title"),
    (Fact::Areas, "areas"),
    (Fact::Countries, "countries"),
];

/// The state of an alert at one time. It has short hashes instead of texts, because every reader can see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Known([u32; FACTS.len()]);

impl Known {
    /// Returns the current state of `alert`.
    #[must_use]
    pub fn of(alert: &AlertView) -> Known {
        Known(FACTS.map(|(fact, _)| value_of(fact, alert)))
    }

    /// Returns what the people of `member` know about `alert`, or `None` if that was not recorded.
    ///
    /// Acknowledgements from before version 0.4.0 did not record it, so the stored state must name the acknowledgement.
    #[must_use]
    pub fn recorded(alert: &AlertView, member: MemberCode) -> Option<Known> {
        let cleared = &alert.responses.get(&member)?.cleared;
        let stored = |topic: &str| Known::parse(cleared.get(topic)?);

        let acknowledgement = acknowledgement_tag(alert.acknowledged_version(member));
        let read = stored(READ_TOPIC).filter(|(tag, _)| *tag == acknowledgement);
        let mut known = match (read, stored(EDITOR_TOPIC)) {
            (Some((_, read)), Some((_, edited))) => read.shared_with(&edited, alert),
            (read, edited) => read.or(edited)?.1,
        };

        for (index, value) in known.0.iter_mut().enumerate() {
            if let Some(written) = cleared.get(&format!("{WRITTEN_PREFIX}{index}")) {
                *value = u32::from_str_radix(written, 16).ok()?;
            }
        }
        Some(known)
    }

    /// Parses the stored form into its tag and the state.
    fn parse(text: &str) -> Option<(u32, Known)> {
        let mut numbers = text.split('.').map(|it| u32::from_str_radix(it, 16).ok());
        let tag = numbers.next()??;

        let mut known = Known([0; FACTS.len()]);
        for value in &mut known.0 {
            *value = numbers.next()??;
        }
        Some((tag, known))
    }

    fn format(&self, tag: u32) -> String {
        let mut value = format!("{tag:x}");
        for fact in self.0 {
            value += &format!(".{fact:x}");
        }
        value
    }

    /// Returns the state in which a fact of `alert` is current only if it is so both here and in `other`.
    fn shared_with(mut self, other: &Known, alert: &AlertView) -> Known {
        for (fact, _) in FACTS {
            if self.get(fact) != other.get(fact) && self.get(fact) == value_of(fact, alert) {
                self.0[fact as usize] = other.get(fact);
            }
        }
        self
    }

    /// Returns the topic and the value that record this state, for a response whose acknowledgement covers `answered`.
    ///
    /// The value has at most 80 bytes.
    #[must_use]
    pub fn to_cleared(&self, answered: Option<&Answered>) -> (String, String) {
        let value = self.format(acknowledgement_tag(answered));
        (READ_TOPIC.to_owned(), value)
    }

    /// Returns the topic and the value that record this state as that of a person who edits `alert`.
    #[must_use]
    pub fn to_cleared_by_editor(&self, alert: &AlertView) -> (String, String) {
        // An unchanged value would not be written again, and a concurrent acknowledgement would remove it.
        let value = self.format(hash_of(&alert.version_tag()));
        (EDITOR_TOPIC.to_owned(), value)
    }

    /// Returns the topics and values that record what a person knows after an edit of `fields`, which has turned `before`
    /// into `after`. `self` is what they knew until then.
    #[must_use]
    pub fn cleared_by_edit(
        &self,
        before: &AlertView,
        after: &AlertView,
        fields: &BTreeSet<&str>,
    ) -> Vec<(String, String)> {
        let was_known = |fact| self.get(fact) == value_of(fact, before);
        let is_known = |fact, field| was_known(fact) || fields.contains(field);

        // A minor correction that we have not read must not turn into a material change through our own edit.
        let knows_wording = was_known(Fact::Wording)
            || (is_known(Fact::Title, "title") && is_known(Fact::Body, "body"));
        let writes_wording = fields.contains("title") || fields.contains("body");

        let mut cleared = Vec::new();
        for (fact, field) in FACTS {
            let is_learnt = match fact {
                Fact::Title | Fact::Body | Fact::Wording if knows_wording => writes_wording,
                Fact::Wording => false,
                Fact::InstructionDispute => {
                    fields.contains(field) || fields.contains(orders_field(before))
                }
                // The editor of a set need not have seen the elements that others have added.
                Fact::Handling | Fact::Areas | Fact::Countries => {
                    fields.contains(field) && was_known(fact)
                }
                _ => fields.contains(field),
            };

            let value = value_of(fact, after);
            if is_learnt && value != self.get(fact) {
                let topic = format!("{WRITTEN_PREFIX}{}", fact as usize);
                cleared.push((topic, format!("{value:x}")));
            }
        }

        if fields.contains("status") {
            cleared.push(("ended".to_owned(), after.status.to_string()));
        }
        cleared
    }

    /// Returns the known severity.
    #[must_use]
    pub fn severity(&self) -> Option<Severity> {
        let index = self.get(Fact::Severity) as usize;
        Severity::ALL.get(index).copied()
    }

    /// Returns whether `text` is the known value of `field`, which is the instruction, the title or the body.
    #[must_use]
    pub fn has_text(&self, field: &str, text: &str) -> bool {
        let fact = match field {
            "instruction" => Fact::Instruction,
            "title" => Fact::Title,
            _ => Fact::Body,
        };
        self.get(fact) == text_hash(text)
    }

    /// Returns a hash of the facts that can change while the content tag and the revision do not.
    #[must_use]
    pub fn circumstances_tag(&self) -> u32 {
        let facts = [
            Fact::Label,
            Fact::Handling,
            Fact::EndingDispute,
            Fact::InstructionDispute,
        ];
        hash_of(&format!("{:?}", facts.map(|fact| self.get(fact))))
    }

    /// Returns how `alert` differs from this state, most important first.
    #[must_use]
    pub fn differences(&self, alert: &AlertView) -> Vec<Difference> {
        let now = Known::of(alert);
        let mut differences = Vec::new();
        for (fact, _) in FACTS {
            if self.get(fact) != now.get(fact) {
                differences.extend(self.difference(fact, &now, alert));
            }
        }

        differences.sort();
        differences
    }

    /// Describes a `fact` that has another value `now`, unless nobody need learn of that.
    fn difference(&self, fact: Fact, now: &Known, alert: &AlertView) -> Option<Difference> {
        let old = self.get(fact);
        let new = now.get(fact);
        let is_minor = self.get(Fact::Wording) == now.get(Fact::Wording);

        Some(match fact {
            Fact::Severity if new > old => Difference::HigherSeverity,
            Fact::Severity => Difference::LowerSeverity,
            Fact::Label => Difference::Label,
            Fact::Handling if adds_restriction(&self.handling(), &alert.handling) => {
                Difference::Restriction
            }
            Fact::Handling => Difference::Handling,
            Fact::Onset => {
                let known = (old > 0).then(|| WallMs(u64::from(old) * MINUTE_MS));
                let is_earlier = is_brought_forward(known, alert.onset, alert.modified_at.to_ms());
                return is_earlier.then_some(Difference::EarlierOnset);
            }
            Fact::EndingDispute if new == 0 => Difference::KeptActive,
            Fact::EndingDispute => Difference::DisputedEnding,
            Fact::InstructionDispute if new == 0 => Difference::Settlement,
            Fact::InstructionDispute => Difference::Dispute,
            Fact::Instruction => Difference::Instruction,
            Fact::Title if !is_minor => Difference::Title,
            Fact::Body if !is_minor => Difference::Body,
            Fact::Title | Fact::Body | Fact::Wording => return None,
            Fact::Areas => Difference::Areas,
            Fact::Countries => Difference::Countries,
        })
    }

    fn handling(&self) -> Vec<Handling> {
        let mut rules = Handling::ALL.to_vec();
        rules.retain(|rule| self.get(Fact::Handling) & (1 << *rule as u32) != 0);
        rules
    }

    fn get(&self, fact: Fact) -> u32 {
        self.0[fact as usize]
    }
}

/// Returns whether one of the `added` rules forbids something that those `before` allow.
pub(crate) fn adds_restriction(before: &[Handling], added: &[Handling]) -> bool {
    let mut new_rules = added.iter().filter(|rule| !before.contains(rule));
    new_rules.any(|rule| match rule {
        Handling::PapClear | Handling::PapGreen => false,
        Handling::PapAmber => !before.contains(&Handling::PapRed),
        _ => true,
    })
}

/// Returns whether `topic` has a fact that the member has written since it last read the alert.
pub(crate) fn is_written_topic(topic: &str) -> bool {
    topic.starts_with(WRITTEN_PREFIX)
}

fn value_of(fact: Fact, alert: &AlertView) -> u32 {
    let instruction = alert.instruction.as_deref().unwrap_or_default();
    let body = alert.body.as_deref().unwrap_or_default();

    match fact {
        Fact::Severity => alert.severity as u32,
        Fact::Label => alert.tlp as u32,
        Fact::Handling => alert.handling.iter().map(|rule| 1 << *rule as u32).sum(),
        Fact::Onset => {
            let minutes = alert.onset.map_or(0, |onset| onset.0 / MINUTE_MS);
            u32::try_from(minutes).unwrap_or(u32::MAX)
        }
        Fact::EndingDispute => u32::from(alert.cancel_disputed),
        Fact::InstructionDispute => {
            let others = Vec::from_iter(disputed_instructions(alert));
            text_hash(&others.join("\0")).max(u32::from(!others.is_empty()))
        }
        Fact::Instruction => text_hash(instruction),
        Fact::Title => text_hash(&alert.title),
        Fact::Body => text_hash(&alert.without_import_notes(body)),
        Fact::Wording => hash_of(&alert.uncorrected_wording()),
        Fact::Areas => hash_of(&write_element(&alert.areas)),
        Fact::Countries => text_hash(&alert.countries.join(" ")),
    }
}

fn acknowledgement_tag(answered: Option<&Answered>) -> u32 {
    answered.map_or(0, |answered| hash_of(&write_element(answered)))
}

/// Hashes a text. An absent one has the shortest stored form.
fn text_hash(text: &str) -> u32 {
    if text.is_empty() { 0 } else { hash_of(text) }
}

/// Returns a hash of 24 bits. A writer gains nothing from a collision, because the content tag has 64.
pub(super) fn hash_of(text: &str) -> u32 {
    let digest = Sha256::digest(text);
    u32::from_be_bytes([0, digest[0], digest[1], digest[2]])
}
