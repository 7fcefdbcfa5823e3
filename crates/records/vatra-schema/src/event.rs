//! The types of stream events, and the names of the conditions by which subscribers filter them.

use std::fmt;

use crate::change::RecordKind;

/// Names of the supported filter conditions.
pub const FILTER_KEYS: [&str; 15] = [
    "severity",
    "min_severity",
    "sector",
    "owner",
    "kind",
    "status",
    "class",
    "tlp",
    "record",
    "text",
    "external_id",
    "place",
    "awaiting",
    "realm",
    "exercise",
];

/// Maximum length of a condition's value, in bytes.
pub const FILTER_VALUE_BYTES_MAX: usize = 512;

/// The kind of change that an event reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventType {
    /// An alert appeared on this node for the first time.
    AlertCreated,
    /// Fields of an alert changed.
    AlertUpdated,
    /// A member responded to an alert.
    AlertResponded,
    /// An alert was withdrawn.
    AlertCancelled,
    /// The situation that an alert describes has ended.
    AlertResolved,
    /// A contact appeared on this node for the first time.
    ContactCreated,
    /// Fields of a contact changed.
    ContactUpdated,
    /// A contact was removed from the roster.
    ContactRemoved,
    /// An earlier change to an alert was retracted, because its signing key or a key that it depends on was revoked
    /// with effect from before the change.
    AlertRetracted,
    /// An earlier change to a contact was retracted, as for [`EventType::AlertRetracted`].
    ContactRetracted,
    /// An active alert reached its expiry time.
    AlertExpired,
    /// A contact reached its expiry time.
    ContactExpired,
}

impl EventType {
    /// All event types.
    pub const ALL: [EventType; 12] = [
        EventType::AlertCreated,
        EventType::AlertUpdated,
        EventType::AlertResponded,
        EventType::AlertCancelled,
        EventType::AlertResolved,
        EventType::ContactCreated,
        EventType::ContactUpdated,
        EventType::ContactRemoved,
        EventType::AlertRetracted,
        EventType::ContactRetracted,
        EventType::AlertExpired,
        EventType::ContactExpired,
    ];

    /// Returns the CloudEvents `type`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            EventType::AlertCreated => "vatra.alert.created",
            EventType::AlertUpdated => "vatra.alert.updated",
            EventType::AlertResponded => "vatra.alert.responded",
            EventType::AlertCancelled => "vatra.alert.cancelled",
            EventType::AlertResolved => "vatra.alert.resolved",
            EventType::ContactCreated => "vatra.contact.created",
            EventType::ContactUpdated => "vatra.contact.updated",
            EventType::ContactRemoved => "vatra.contact.removed",
            EventType::AlertRetracted => "vatra.alert.retracted",
            EventType::ContactRetracted => "vatra.contact.retracted",
            EventType::AlertExpired => "vatra.alert.expired",
            EventType::ContactExpired => "vatra.contact.expired",
        }
    }

    /// Returns whether the event is about an alert or a contact.
    #[must_use]
    pub fn record_kind(self) -> RecordKind {
        match self {
            EventType::ContactCreated
            | EventType::ContactUpdated
            | EventType::ContactRemoved
            | EventType::ContactRetracted
            | EventType::ContactExpired => RecordKind::Contact,
            _ => RecordKind::Alert,
        }
    }

    /// Returns whether the event retracts a change. The ID of such an event is the change ID followed by `.retracted`.
    #[must_use]
    pub fn is_retraction(self) -> bool {
        matches!(
            self,
            EventType::AlertRetracted | EventType::ContactRetracted
        )
    }
}

/// The type under which a subscriber receives an event about a record. It is displayed as the CloudEvents `type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveredType {
    /// Whether the record is an alert or a contact.
    pub record_kind: RecordKind,
    /// The change, or `None` for a `left` event: the record no longer matches the subscriber's filter or clearance.
    pub change: Option<EventType>,
    /// Exercises have distinct types, so that a consumer that dispatches on the type cannot mistake one for a real alert.
    pub is_exercise: bool,
}

impl DeliveredType {
    /// Returns all types, with each exercise variant after its real one.
    pub fn all() -> impl Iterator<Item = DeliveredType> {
        let changes = EventType::ALL.map(|change| (change.record_kind(), Some(change)));
        let left = [(RecordKind::Alert, None), (RecordKind::Contact, None)];

        let kinds = changes.into_iter().chain(left);
        kinds.flat_map(|(record_kind, change)| {
            [false, true].map(|is_exercise| DeliveredType {
                record_kind,
                change,
                is_exercise,
            })
        })
    }

    /// Parses a CloudEvents `type`, with or without the prefix `vatra.`. Returns `None` unless it is about a record.
    #[must_use]
    pub fn parse(name: &str) -> Option<DeliveredType> {
        let name = name.trim_start_matches("vatra.");
        DeliveredType::all().find(|known| name.strip_prefix(known.realm()) == Some(known.name()))
    }

    /// Returns whether the event tells the receiver to stop using the record, because the record was cancelled, removed
    /// or erased, or is no longer meant for this receiver.
    #[must_use]
    pub fn is_withdrawal(self) -> bool {
        match self.change {
            None | Some(EventType::AlertCancelled | EventType::ContactRemoved) => true,
            Some(change) => change.is_retraction(),
        }
    }

    fn realm(self) -> &'static str {
        if self.is_exercise { "exercise." } else { "" }
    }

    fn name(self) -> &'static str {
        match (self.change, self.record_kind) {
            (Some(change), _) => change.as_str().trim_start_matches("vatra."),
            (None, RecordKind::Contact) => "contact.left",
            (None, _) => "alert.left",
        }
    }
}

impl fmt::Display for DeliveredType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "vatra.{}{}", self.realm(), self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivered_type_agrees_with_its_name() {
        for known in DeliveredType::all() {
            let name = known.to_string();
            let is_contact = known.record_kind == RecordKind::Contact;
            assert_eq!(DeliveredType::parse(&name), Some(known));
            assert_eq!(name.contains(".contact."), is_contact, "{name}");
        }

        // Stored dead letters have this form.
        let stored = DeliveredType::parse("exercise.alert.left").unwrap();
        assert!(stored.is_exercise && stored.is_withdrawal());
        assert_eq!(DeliveredType::parse("vatra.checkpoint"), None);
    }
}
