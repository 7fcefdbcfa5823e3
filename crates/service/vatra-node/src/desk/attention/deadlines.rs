//! The items and the urgency that depend on the time: overdue acknowledgements, and the onset of warnings.

use std::ops::Range;

use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_config::AttentionConfig;
use vatra_protocol::{MemberCode, WallMs};
use vatra_schema::enums::{AlertStatus, Severity};
use vatra_schema::view::AlertView;

use super::changes;
use super::subject::Subject;
use crate::mesh::Join;

/// Time before its onset from which a warning with the urgency Future wakes the desk: one hour.
const WARNING_LEAD_MS: u64 = 3_600_000;
/// Time after which such a warning is too old for that, counted from its onset and from its latest version: 12 hours.
const WARNING_AGE_MS_MAX: u64 = 12 * 3_600_000;

/// Another member that can read an alert.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) member: MemberCode,
    /// What precedes it, if this node has seen it join.
    pub(super) join: Option<&'a Join>,
}

impl<'a> Reader<'a> {
    /// Returns its join, unless it is awaited for the changes of `alert` from before that too.
    pub(super) fn excusing_join(&self, alert: &AlertView) -> Option<&'a Join> {
        let is_emergency = alert.severity == Severity::Extreme && !alert.status.is_terminal();

        // A readmitted member may still be acting on a version from before its removal.
        let is_awaited = is_emergency || self.has_acknowledged(alert);
        self.join.filter(|_| !is_awaited)
    }

    /// Returns whether it has acknowledged any version of `alert`.
    pub(super) fn has_acknowledged(&self, alert: &AlertView) -> bool {
        let response = alert.responses.get(&self.member);
        response.is_some_and(|it| it.acknowledged.is_some())
    }
}

/// Returns an item for each of `readers` that has not acknowledged our alert. It applies from its time `at`.
pub(super) fn overdue(
    subject: &Subject<'_>,
    readers: &[Reader<'_>],
    config: AttentionConfig,
) -> Vec<AttentionItem> {
    let alert = subject.alert;
    let is_awaited = alert.owner == subject.own && alert.status == AlertStatus::Active;
    if !is_awaited {
        return Vec::new();
    }

    let Some(deadline_ms) = config.deadline_ms(alert.attention_level()) else {
        return Vec::new();
    };

    let item = |reader: &Reader<'_>| {
        let member = reader.member;
        if alert
            .responses
            .get(&member)
            .is_some_and(|it| it.acknowledged.is_some() && !it.outdated)
        {
            return None;
        }

        // A member that has been told by telephone cannot acknowledge until the alert reaches it.
        if subject.knowledge.has_told(member, alert) {
            return None;
        }

        let last_change = subject.history.material_changes().pop();
        if let (Some(join), Some(write)) = (reader.excusing_join(alert), last_change)
            && write.is_within(&join.before_full_membership)
        {
            return None;
        }

        let change = last_change.filter(|write| write.order > 0);
        if change.is_some_and(|write| write.member == member) {
            return None;
        }

        let since = change.map_or(alert.issued_at, |write| write.at);
        let item = subject.open_item(
            AttentionKind::Overdue,
            format!("overdue:{member}={}", subject.alert.content_key()),
            member,
        )?;
        Some(AttentionItem {
            at: since.plus(deadline_ms),
            ..item
        })
    };
    readers.iter().filter_map(item).collect()
}

/// Returns the period in which the announcement of a warning with the urgency Future counts as urgent for the desk.
pub(super) fn warning_period(subject: &Subject<'_>) -> Option<Range<WallMs>> {
    let onset = subject
        .deferred_onset()
        .filter(|_| !changes::is_inferred(subject))?;

    let start = WallMs(onset.0.saturating_sub(WARNING_LEAD_MS));
    let latest = onset
        .max(subject.alert.modified_at.to_ms())
        .max(subject.received_at);
    Some(start..latest.plus(WARNING_AGE_MS_MAX))
}
