//! What is urgent for people, and which changes they must acknowledge again (docs/design/attention.md).

use std::borrow::Cow;

use vatra_protocol::{Class, MemberCode, Sha256};

use super::AlertView;
use crate::alert_elements::write_element;
use crate::enums::{AlertKind, Severity, Urgency};
use crate::exercise::TITLE_PREFIX;
use crate::response_elements::Answered;
use crate::urgent::Rating;

/// The fields whose changes are material. So are a rise in severity and becoming urgent.
pub const MATERIAL_FIELDS: [&str; 5] = ["instruction", "title", "body", "areas", "countries"];

/// Start of the paragraph in which an importer says what it has decided or left out.
pub const IMPORT_NOTES_HEADING: &str = "Import notes:\n";

/// How much attention an alert demands from a desk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AttentionLevel {
    /// It is only on the board or in the feeds.
    #[default]
    None,
    /// It is on the attention list until someone reacts.
    Normal,
    /// It also sounds the alarm, and pages the person on call.
    Urgent,
}

impl Rating {
    /// See [`AlertView::attention_level`].
    pub(crate) fn attention_level(self) -> AttentionLevel {
        let is_feed_item = self.class == Class::Bulk;
        let is_pressing = match self.urgency {
            Some(Urgency::Immediate | Urgency::Expected) => {
                !(is_feed_item && self.kind == AlertKind::Vulnerability)
            }
            Some(Urgency::Future | Urgency::Past) => false,
            Some(Urgency::Unknown) | None => !is_feed_item,
        };
        let is_notable = self.severity >= Severity::Moderate
            || self.kind == AlertKind::Request
            || self.urgency == Some(Urgency::Immediate);

        if self.kind == AlertKind::Note {
            AttentionLevel::None
        } else if is_pressing && self.severity >= Severity::Severe {
            AttentionLevel::Urgent
        } else if is_notable && !is_feed_item {
            AttentionLevel::Normal
        } else {
            AttentionLevel::None
        }
    }
}

/// Returns the `body` that an importer has written, without its notes.
#[must_use]
pub fn strip_import_notes(body: &str) -> Cow<'_, str> {
    let Some((before, rest)) = body.rsplit_once(IMPORT_NOTES_HEADING) else {
        return Cow::Borrowed(body);
    };

    match rest.split_once("\n\n") {
        Some((_, after)) => Cow::Owned(format!("{before}{after}")),
        None => Cow::Borrowed(before.trim_end()),
    }
}

impl AlertView {
    /// Returns the attention that the alert demands, whatever its status.
    ///
    /// The class does not rank an alert. `bulk` only identifies an item of a feed, which must state its urgency.
    #[must_use]
    pub fn attention_level(&self) -> AttentionLevel {
        self.attention_level_with(self.severity, self.urgency)
    }

    /// Returns the attention that a version with this `severity` and `urgency` demands.
    #[must_use]
    pub fn attention_level_with(
        &self,
        severity: Severity,
        urgency: Option<Urgency>,
    ) -> AttentionLevel {
        let rating = Rating {
            severity,
            urgency,
            ..Rating::of(self)
        };
        rating.attention_level()
    }

    /// Returns whether the level is [`AttentionLevel::Urgent`].
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.attention_level() == AttentionLevel::Urgent
    }

    /// Returns a hash of the [`MATERIAL_FIELDS`] in 16 hexadecimal digits. A minor correction does not change it.
    #[must_use]
    pub fn content_tag(&self) -> String {
        let instruction = self.instruction.as_deref().unwrap_or_default();
        tag_of(&[
            &self.uncorrected_wording(),
            instruction,
            &write_element(&self.areas),
            &write_element(&self.countries),
        ])
    }

    /// Returns the value of an attention item's key that changes with every material change.
    #[must_use]
    pub fn content_key(&self) -> String {
        format!(
            "{}.{}.{}.{}",
            self.severity,
            self.revision,
            self.content_tag(),
            u8::from(self.is_urgent())
        )
    }

    /// Returns the topic and the value of `cleared` that mark the current version as read by `member`, or `None` if the
    /// alert is still new to that member.
    #[must_use]
    pub fn cleared_change(&self, member: MemberCode) -> Option<(String, String)> {
        let is_author = self.owner == member && self.external_id.is_none();
        let has_cleared = |topic| {
            let response = self.responses.get(&member);
            response.is_some_and(|response| response.cleared.contains_key(topic))
        };
        let is_known = is_author
            || self.acknowledged_version(member).is_some()
            || has_cleared("new")
            || has_cleared("changed");

        is_known.then(|| ("changed".to_owned(), self.content_key()))
    }

    /// Returns what an acknowledgement of the current version covers.
    #[must_use]
    pub fn coverage(&self) -> Answered {
        Answered {
            severity: self.severity,
            version: self.version_tag(),
            revision: self.revision,
            content: self.content_tag(),
            urgent: self.is_urgent(),
        }
    }

    /// Returns the version that `member` has acknowledged.
    #[must_use]
    pub fn acknowledged_version(&self, member: MemberCode) -> Option<&Answered> {
        let response = self.responses.get(&member)?;
        response
            .acknowledged
            .as_ref()
            .and(response.answered.as_ref())
    }

    /// Returns whether the alert has had a material change since the version `answered`.
    #[must_use]
    pub fn has_changed_since(&self, answered: &Answered) -> bool {
        self.severity > answered.severity
            || (self.is_urgent() && !answered.urgent)
            || self.revision != answered.revision
            || self.content_tag() != answered.content
    }

    /// Returns `body` without the notes of the importer, whose changes are not material.
    #[must_use]
    pub fn without_import_notes<'a>(&self, body: &'a str) -> Cow<'a, str> {
        // Otherwise a person could hide a change from those who have acknowledged the alert.
        if self.external_id.is_none() {
            return Cow::Borrowed(body);
        }

        strip_import_notes(body)
    }

    /// Returns the value of [`AlertView::correction`] that makes a change to this `title` and `body` minor.
    pub(crate) fn correction_to(&self, title: &str, body: Option<&str>) -> String {
        format!(
            "{}{}",
            self.wording_tag(title, body),
            self.uncorrected_wording()
        )
    }

    /// Returns the hash that the title and the body had before their minor corrections.
    ///
    /// A correction names its result, so it is void if a concurrent edit has led to another text.
    pub(crate) fn uncorrected_wording(&self) -> String {
        let current = self.wording_tag(&self.title, self.body.as_deref());
        match self
            .correction
            .as_deref()
            .and_then(|both| both.strip_prefix(&current))
        {
            Some(original) => original.to_owned(),
            None => current,
        }
    }

    fn wording_tag(&self, title: &str, body: Option<&str>) -> String {
        // A view adds the prefix to the title of an exercise.
        tag_of(&[
            title.strip_prefix(TITLE_PREFIX).unwrap_or(title),
            &self.without_import_notes(body.unwrap_or_default()),
        ])
    }
}

fn tag_of(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part);
        hash.update([0]);
    }

    hex::encode(&hash.finalize()[..8])
}
