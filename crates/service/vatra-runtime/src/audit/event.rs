//! Audit events and their classes.

use std::net::IpAddr;

use vatra_protocol::RecordId;
use vatra_schema::enums::Tlp;

use crate::caller::Caller;

/// An audit log entry for a privileged or state-changing action.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AuditEvent {
    /// Actor: `token NAME`, `user NAME`, `member CODE`, `sink NAME`, `source NAME`, `anonymous` or `node`.
    pub actor: String,
    /// Name of the API operation or command.
    pub action: String,
    /// `done`, `partly`, `failed`, `forbidden`, or `unknown` if the client did not receive a result. A sink also has
    /// `attempted`, `rejected`, `started` and `ended`.
    pub outcome: &'static str,
    /// Ids, names and arguments. Never includes record contents.
    pub subjects: Vec<String>,
}

impl AuditEvent {
    /// Creates an event with the outcome `done`.
    #[must_use]
    pub fn done(actor: String, action: &str, subjects: Vec<String>) -> AuditEvent {
        AuditEvent {
            actor,
            action: action.to_owned(),
            outcome: "done",
            subjects,
        }
    }

    /// Creates the event for a request by `caller` to change the label of `record`.
    #[must_use]
    pub fn label_change(
        caller: &Caller,
        record: RecordId,
        from: Tlp,
        to: Tlp,
        outcome: &'static str,
    ) -> AuditEvent {
        let subjects = vec![
            record.to_string(),
            format!("from={from}"),
            format!("to={to}"),
        ];
        AuditEvent {
            outcome,
            ..AuditEvent::done(caller.actor(), "changeLabel", subjects)
        }
    }

    /// Returns the class of this event when nothing else is known about its request.
    #[must_use]
    pub fn class(&self) -> AuditClass {
        let is_refusal = matches!(self.outcome, "forbidden" | "failed");
        if is_refusal && self.action != "changeLabel" {
            AuditClass::Routine
        } else {
            AuditClass::Essential
        }
    }
}

/// Selects the budget of an event. Each actor has one budget per class, so that cheap events cannot hide others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AuditClass {
    /// A change, a delivery or an attempt to change a label. This class has no budget.
    Essential,
    /// A refused action on a stored record that is TLP:AMBER or stricter.
    Restricted,
    /// Any other refusal, a failed authentication, or an action that every token may perform.
    Routine,
}

/// Returns whether reads of a record with this label are audited.
#[must_use]
pub fn is_restricted(label: Tlp) -> bool {
    label >= Tlp::Amber
}

tokio::task_local! {
    static ADDRESS: Option<IpAddr>;
}

/// Runs `work` so that its audit events carry the client address `address`.
pub fn with_address<F: Future>(
    address: Option<IpAddr>,
    work: F,
) -> impl Future<Output = F::Output> {
    ADDRESS.scope(address, work)
}

/// Returns the client address of the API request that the current task is handling, if any.
pub(super) fn request_address() -> Option<IpAddr> {
    ADDRESS.try_with(|address| *address).ok().flatten()
}
