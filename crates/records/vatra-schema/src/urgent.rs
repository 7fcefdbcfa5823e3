//! The definition of an urgent change (guarantee P9, docs/design/gossip.md).
//!
//! The author applies it once, and signs the result as the class of the entry. Relays cannot read a sealed change, so
//! push, catch-up and delivery all follow that class.
//!
//! One rule needs to know what other nodes have, and is therefore in `class_of_restriction` of `vatra-core`: a raised
//! label or an erasure is flash while some node may lack the flash alert that it restricts.

use vatra_protocol::Class;

use crate::alert_elements::read_element;
use crate::change::{Edit, Op, SectionId, TLP, Value};
use crate::enums::{AlertKind, AlertStatus, Assistance, Severity, Tlp, Urgency};
use crate::response_elements::Comment;
use crate::view::{AlertView, AttentionLevel, View};

/// The fields of an alert that decide how urgent it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rating {
    pub(crate) kind: AlertKind,
    pub(crate) class: Class,
    pub(crate) severity: Severity,
    pub(crate) urgency: Option<Urgency>,
}

impl Rating {
    pub(crate) fn of(alert: &AlertView) -> Rating {
        Rating {
            kind: alert.kind,
            class: alert.class,
            severity: alert.severity,
            urgency: alert.urgency,
        }
    }

    /// Returns whether the alert is flash or wakes the desk.
    pub(crate) fn is_urgent(self) -> bool {
        self.class == Class::Flash || self.attention_level() == AttentionLevel::Urgent
    }

    /// Returns the rating after an edit with `ops`.
    fn after(self, ops: &[Op]) -> Rating {
        let severity = assigned(ops, "severity")
            .and_then(Severity::find)
            .unwrap_or(self.severity);
        let urgency = assigned(ops, "urgency").map_or(self.urgency, Urgency::find);

        // A view does not say whether its class was assigned. One that fits the severity is taken to follow it.
        let class = match assigned(ops, "class") {
            Some(text) => text.parse().unwrap_or(severity.class()),
            None if self.class == self.severity.class() => severity.class(),
            None => self.class,
        };

        Rating {
            class,
            severity,
            urgency,
            ..self
        }
    }
}

/// Returns the class of the entry that must carry `edit`, or `None` if the edit is not urgent.
///
/// `before` is the record as the author sees it. For a new alert, see [`AlertDraft::class`](crate::draft::AlertDraft::class).
#[must_use]
pub fn class_of(before: &View, edit: &Edit) -> Option<Class> {
    let ops = &edit.ops;
    let label = assigned(ops, TLP).and_then(Tlp::find);

    let alert = match before {
        View::Alert(alert) => alert,
        View::Contact(contact) => return (label > Some(contact.tlp)).then_some(Class::FollowUp),
        View::Part(_) => return None,
    };
    let rating = Rating::of(alert);

    if edit.section != SectionId::Core {
        let is_urgent = rating.is_urgent() && ops.iter().any(addresses_other_desks);
        return is_urgent.then_some(Class::FollowUp);
    }

    let raises_label = label > Some(alert.tlp);
    if raises_label && ops.len() == 1 {
        return Some(Class::FollowUp);
    }

    // A source can withdraw thousands of items at once, and these must not compete with flash alerts.
    let status = assigned(ops, "status").and_then(AlertStatus::find);
    let cancels = status == Some(AlertStatus::Cancelled);
    if cancels && !edit.initiator.is_automatic() {
        return Some(Class::Flash);
    }

    // Any edit counts, and not only a material one, because the next material one depends on it.
    let matters = alert.status == AlertStatus::Active || status.is_some();
    if matters && (rating.is_urgent() || rating.after(ops).is_urgent()) {
        return Some(Class::Flash);
    }

    (cancels || raises_label).then_some(Class::FollowUp)
}

/// Returns whether `edit` requests help, or asks or answers a member. Its author then waits for it to be delivered.
#[must_use]
pub fn has_request(edit: &Edit) -> bool {
    edit.section != SectionId::Core && edit.ops.iter().any(is_request)
}

/// Returns whether an operation of a response acknowledges the alert or is a request.
fn addresses_other_desks(op: &Op) -> bool {
    let acknowledges =
        matches!(op, Op::Set { field, value: Value::Text(_) } if field == "acknowledged");
    acknowledges || is_request(op)
}

/// Returns whether an operation of a response requests help, or asks or answers a member.
fn is_request(op: &Op) -> bool {
    match op {
        Op::Set {
            field,
            value: Value::Text(text),
        } => field == "assistance" && text == Assistance::Requested.as_str(),
        Op::Add {
            set,
            value: Value::Text(json),
            ..
        } if set == "comments" => {
            read_element::<Comment>(json).is_some_and(|(comment, _)| comment.to.is_some())
        }
        _ => false,
    }
}

/// Returns the text that `ops` assign to the register `name`, if they assign it. Clearing assigns the empty text.
pub(crate) fn assigned<'a>(ops: &'a [Op], name: &str) -> Option<&'a str> {
    ops.iter().rev().find_map(|op| match op {
        Op::Set { field, value } if field == name => match value {
            Value::Text(text) => Some(text.as_str()),
            Value::Null | Value::Bool(_) | Value::Int(_) | Value::Unknown => Some(""),
        },
        _ => None,
    })
}
