//! The types of stream events, and the names of the conditions by which subscribers filter them.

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
    /// CloudEvents `type` values that replace the actual type when a record stops matching a subscriber's filter.
    pub const LEFT: [&'static str; 2] = ["vatra.alert.left", "vatra.contact.left"];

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

    /// Returns the exercise variant of the type `name`, such as `vatra.exercise.alert.created`.
    #[must_use]
    pub fn in_exercise(name: &str) -> String {
        name.replacen('.', ".exercise.", 1)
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
