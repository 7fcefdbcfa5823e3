//! Fixtures of the unit tests.

use vatra_protocol::Class;
use vatra_schema::change::RecordKind;
use vatra_schema::enums::{AlertKind, AlertStatus, Severity, Tlp};
use vatra_schema::view::{AttentionLevel, Summary};

/// Returns the summary of an active, severe outage.
pub(crate) fn summary() -> Summary {
    Summary {
        record_kind: RecordKind::Alert,
        tlp: Tlp::Green,
        alert_kind: Some(AlertKind::Outage),
        severity: Severity::Severe,
        status: AlertStatus::Active,
        cancel_disputed: false,
        has_conflicts: false,
        class: Some(Class::Flash),
        sectors: 1,
        owner: "LT".parse().expect("the code is valid"),
        item: None,
        is_expired: false,
        text_hash: 0,
        ack_hash: 0,
        content_hash: 0,
        attention: AttentionLevel::None,
        contents: Default::default(),
        is_sealed: false,
        is_exercise: false,
    }
}
