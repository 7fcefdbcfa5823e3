//! What the people of a member know about an alert. Only this module interprets what their response has stored about that.

use vatra_protocol::MemberCode;
use vatra_schema::brief::{Difference, Known, Times};
use vatra_schema::enums::{AlertStatus, Severity};
use vatra_schema::response_elements::Answered;
use vatra_schema::view::{AlertView, ResponseView};

/// Prefix under which the key of an item is stored when the desk has given up on its call.
pub(super) const ATTEMPT_PREFIX: &str = "attempted:";
/// The same when the desk has begun to make calls.
pub(super) const PAUSE_PREFIX: &str = "paused:";

/// What one member has acknowledged, cleared or written.
pub(super) struct Knowledge<'a> {
    /// The version that it last acknowledged or cleared. An alert without one is new to it, unless it is the author.
    pub(super) version: Option<Answered>,
    /// The facts that it knows. An acknowledgement from before version 0.4.0 has not recorded them.
    pub(super) state: Option<Known>,
    /// The times that it knows. They are recorded only for an alert that had any.
    pub(super) times: Option<Times>,
    /// The status that it knows.
    pub(super) status: AlertStatus,
    pub(super) response: Option<&'a ResponseView>,
}

impl<'a> Knowledge<'a> {
    pub(super) fn of(alert: &'a AlertView, member: MemberCode) -> Knowledge<'a> {
        let response = alert.responses.get(&member);
        let cleared = |topic: &str| response?.cleared.get(topic).map(String::as_str);
        let new = cleared("new").and_then(Announced::parse);
        let changed = cleared("changed").and_then(Announced::parse);

        // An acknowledgement removes the clearing of an earlier change, so one that remains is later.
        let acknowledged = alert.acknowledged_version(member).cloned();
        let ending = cleared("ended").and_then(AlertStatus::find);
        let status = ending.or(new.as_ref().and_then(|it| it.status));
        Knowledge {
            version: changed
                .map(|it| it.version)
                .or(acknowledged)
                .or(new.map(|it| it.version)),
            state: Known::recorded(alert, member),
            times: Times::recorded(alert, member),
            status: status.unwrap_or(AlertStatus::Active),
            response,
        }
    }

    /// Returns how `alert` differs from the known state, most important first. Nothing does if that is not recorded.
    pub(super) fn differences(&self, alert: &AlertView) -> Vec<Difference> {
        self.state
            .map_or(Vec::new(), |state| state.differences(alert))
    }

    /// Returns whether the ending of `alert` is disputed, and the member does not know that.
    pub(super) fn misses_disputed_ending(&self, alert: &AlertView) -> bool {
        match self.state {
            Some(_) => self
                .differences(alert)
                .contains(&Difference::DisputedEnding),
            None => alert.cancel_disputed && self.cleared("ended").is_none(),
        }
    }

    /// Returns whether the member has told `other` of the current content of `alert` by telephone.
    pub(super) fn has_told(&self, other: MemberCode, alert: &AlertView) -> bool {
        let told = self.cleared(&format!("undelivered:{other}"));
        told.is_some_and(|value| value.starts_with(&alert.content_key()))
    }

    /// Returns whether the member has cleared the item `key`.
    pub(super) fn is_cleared(&self, key: &str) -> bool {
        key.split_once('=')
            .is_some_and(|(topic, value)| self.cleared(topic) == Some(value))
    }

    /// Returns whether it has cleared any version of the item `topic`.
    pub(super) fn has_cleared_topic(&self, topic: &str) -> bool {
        self.cleared(topic).is_some()
    }

    fn cleared(&self, topic: &str) -> Option<&str> {
        self.response?.cleared.get(topic).map(String::as_str)
    }
}

/// What a `new` or `changed` item has shown, as its key says.
struct Announced {
    version: Answered,
    status: Option<AlertStatus>,
}

impl Announced {
    /// Parses a [content key](AlertView::content_key). The status follows it in the key of a `new` item.
    fn parse(value: &str) -> Option<Announced> {
        let mut parts = value.split('.');
        let version = Answered {
            severity: Severity::find(parts.next()?)?,
            revision: parts.next()?.parse().ok()?,
            content: parts.next()?.to_owned(),
            urgent: parts.next()? == "1",
            version: String::new(),
        };

        let status = parts.next().and_then(AlertStatus::find);
        Some(Announced { version, status })
    }
}
