//! The tokens that send notifications to the webhook of Alertmanager, and the rule that reports their refusals
//! (docs/design/health.md).
//!
//! A refusal belongs to a group of alarms, because Alertmanager retries each group separately: that one group is accepted
//! says nothing about another. Messages quote nothing from a request, because every token can read them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vatra_api_types::IssueSeverity::{Critical, Warning};
use vatra_api_types::routes::ImportAlarms;
use vatra_api_types::{Endpoint as _, Problem, Role};
use vatra_config::TokenConfig;
use vatra_protocol::{MonoMs, NodeKey, WallMs};

use super::{Code, FindingExt, Findings, finding};

/// Time without a retry after which a group counts as gone, if others are accepted. Alertmanager retries at each group
/// interval, which is 5 minutes by default, and sends nothing more for a group that has resolved or been split.
const GROUP_QUIET_MS: u64 = 3_600_000;
/// The same time for a sender that names no groups, whose accepted notification is probably the refused one.
const UNGROUPED_QUIET_MS: u64 = 20_000;
/// Resolution of the time of the latest retry, so that not every retry is saved.
const RETRY_STEP_MS: u64 = 5_000;
/// Maximum number of tokens that a site remembers.
const SENDERS_MAX: usize = 64;
/// Maximum number of refused groups that are told apart for one token.
const GROUPS_MAX: usize = 16;

/// Time for which a notification must keep meeting temporary errors to count as refused. It outlasts a restart.
const TEMPORARY_MS: u64 = 45_000;
/// Number of attempts that must have failed in that time. Fewer may each have been retried at a sibling.
const TEMPORARY_ATTEMPTS: u32 = 4;
/// Time after which a temporary error is forgotten. Alertmanager's longest backoff is 90 seconds.
const BACKOFF_MAX_MS: u64 = 120_000;
/// Maximum number of notifications whose temporary errors are counted.
const BACKOFFS_MAX: usize = 64;

/// A request to the webhook.
#[derive(Clone, Copy)]
pub(crate) struct Notification<'a> {
    /// The hexadecimal hash of its token, which must not be revoked.
    pub(crate) sha256: &'a str,
    /// The definition of that token, if the node has one.
    pub(crate) token: Option<&'a TokenConfig>,
    /// The hash of its `groupKey`, if it has one and the body was read.
    pub(crate) group: Option<u64>,
    /// The name of the node that has received it.
    pub(crate) node: &'a str,
    /// The key of that node.
    pub(crate) node_key: NodeKey,
}

/// The senders of a site, by the hexadecimal hash of their token. This is a state-based CRDT.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AlarmSenders(BTreeMap<String, Sender>);

/// One token. In a merge the greater value wins, so `version` comes first. A refusal that is lost to a concurrent change
/// returns with its next retry.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Sender {
    /// Hybrid logical timestamp of the last change.
    version: u64,
    /// The version at which the token began to deliver alarms, or 0.
    delivered: u64,
    /// The version at which the token was removed, or 0.
    removed: u64,
    name: String,
    /// A node that defines the token, and reports if it no longer does. A host that is rebuilt under the same name has
    /// another key, so its lack of the token is not taken for a removal.
    defined_by: Option<NodeKey>,
    refusals: Vec<Refusal>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Refusal {
    scope: Scope,
    /// The node that has refused.
    node: String,
    cause: String,
    /// Whether the token had delivered alarms before.
    is_urgent: bool,
    since: WallMs,
    retried_at: WallMs,
    /// Time without a retry after which the refusal ends. `None` until another notification has been accepted.
    quiet_ms: Option<u64>,
    phase: Phase,
}

/// The course of a refusal of a token that another node of the site accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Phase {
    Refused,
    /// Another node has accepted the token since, so the refusal is no longer reported.
    AcceptedElsewhere,
    /// It was then refused again. The sender uses both nodes, and ending the refusal each time would page each time.
    Alternating,
}

/// The notifications of a token that a refusal affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Scope {
    /// All of them.
    Token,
    /// Those of the group with this hash.
    Group(u64),
    /// Those of groups that cannot be told apart.
    UnknownGroup,
}

/// The notifications that meet temporary errors at this node, by the hash of their token.
#[derive(Debug, Default)]
pub(crate) struct Backoffs(BTreeMap<(String, Option<u64>), Backoff>);

#[derive(Debug)]
struct Backoff {
    first_at: MonoMs,
    last_at: MonoMs,
    attempts: u32,
}

impl AlarmSenders {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the token with the hexadecimal hash `sha256` has delivered alarms at any node of the site.
    pub(crate) fn has_delivered(&self, sha256: &str) -> bool {
        self.0.get(sha256).is_some_and(Sender::has_delivered)
    }

    /// Records that `notification` was accepted. Returns whether anything has changed.
    pub(crate) fn accept(&mut self, notification: Notification<'_>, now: WallMs) -> bool {
        let Some(token) = notification.token else {
            return false;
        };

        let is_first = !self.has_delivered(notification.sha256);
        let mut has_changed = self.update(notification, now, |sender| {
            if is_first {
                sender.delivered = sender.next_version(now);
            }
        });

        for (sha256, sender) in &mut self.0 {
            // A namesake that has delivered before is a second sender, and would close the refusal again and again.
            let is_same = sha256 == notification.sha256;
            let is_replaced = !is_same && is_first && sender.name == token.name;
            has_changed |= sender.change(now, |sender| {
                if is_replaced {
                    sender.refusals.retain(|it| it.scope != Scope::Token);
                }
                if is_same || is_replaced {
                    sender.end_refusals(notification);
                }
                for refusal in &mut sender.refusals {
                    refusal.quiet_ms.get_or_insert(GROUP_QUIET_MS);
                }
            });
        }

        has_changed
    }

    /// Returns whether a refusal of `notification` is reported. A stranger must not be able to make a node unhealthy.
    pub(crate) fn is_sender(&self, notification: Notification<'_>, now: WallMs) -> bool {
        let known = self.0.get(notification.sha256);
        let delivering = known.filter(|sender| sender.has_delivered());

        match (notification.token, delivering) {
            (Some(_), Some(_)) => true,
            (Some(token), None) => {
                Role::from(token.role).may_call(ImportAlarms::ROUTE) && !has_expired(token, now)
            }
            // Either Alertmanager has failed over to a node that lacks its token, or the token has just been removed.
            (None, Some(sender)) => sender.defined_by != Some(notification.node_key),
            (None, None) => false,
        }
    }

    /// Records that `notification` was refused with `problem`. Returns whether anything has changed.
    pub(crate) fn refuse(
        &mut self,
        notification: Notification<'_>,
        problem: &Problem,
        now: WallMs,
    ) -> bool {
        if !self.is_sender(notification, now) {
            return false;
        }

        let is_urgent = self.has_delivered(notification.sha256);
        let refusal = Refusal {
            scope: scope_of(notification, problem),
            node: notification.node.to_owned(),
            cause: cause_of(notification, problem, now),
            is_urgent,
            since: now,
            retried_at: now,
            // A token that never delivers may be an abandoned trial.
            quiet_ms: (!is_urgent).then_some(GROUP_QUIET_MS),
            phase: Phase::Refused,
        };
        self.update(notification, now, |sender| sender.add_refusal(refusal))
    }

    /// Forgets the tokens for which `is_removed` holds, given their hash and the node that has defined them. Returns
    /// whether anything has changed.
    pub(crate) fn remove_tokens(
        &mut self,
        now: WallMs,
        is_removed: impl Fn(&str, Option<NodeKey>) -> bool,
    ) -> bool {
        let mut has_changed = false;
        for (sha256, sender) in &mut self.0 {
            if !is_removed(sha256, sender.defined_by) {
                continue;
            }

            // The sender stays as a tombstone, or a sibling's copy would bring it back.
            has_changed |= sender.change(now, |sender| {
                sender.refusals.clear();
                if sender.has_delivered() {
                    sender.removed = sender.next_version(now);
                }
            });
        }

        has_changed
    }

    /// Merges the copy of another node. Returns whether anything has changed.
    pub(crate) fn merge(&mut self, other: AlarmSenders) -> bool {
        let before = self.clone();
        for (sha256, theirs) in other.0 {
            let ours = self.0.entry(sha256).or_default();

            // A node that has not heard of a delivery must not undo it, because an expired token cannot repeat it.
            let delivered = ours.delivered.max(theirs.delivered);
            let removed = ours.removed.max(theirs.removed);
            if theirs > *ours {
                *ours = theirs;
            }
            ours.delivered = delivered;
            ours.removed = removed;
        }

        self.evict();
        *self != before
    }

    /// Applies `change` to the sender of `notification`, which is added if it is new.
    fn update(
        &mut self,
        notification: Notification<'_>,
        now: WallMs,
        change: impl FnOnce(&mut Sender),
    ) -> bool {
        let sender = self.0.entry(notification.sha256.to_owned()).or_default();
        let has_changed = sender.change(now, change);
        if has_changed && let Some(token) = notification.token {
            sender.name.clone_from(&token.name);
            sender.defined_by = Some(notification.node_key);
        }

        self.evict();
        has_changed && self.0.contains_key(notification.sha256)
    }

    /// Drops the oldest senders beyond the limit, and first those that cannot page.
    fn evict(&mut self) {
        while self.0.len() > SENDERS_MAX {
            let senders = self.0.iter();
            let oldest = senders.min_by_key(|(_, it)| (it.has_delivered(), it.version));
            if let Some(sha256) = oldest.map(|(sha256, _)| sha256.clone()) {
                self.0.remove(&sha256);
            }
        }
    }
}

impl Sender {
    fn has_delivered(&self) -> bool {
        self.delivered > self.removed
    }

    fn next_version(&self, now: WallMs) -> u64 {
        self.version.saturating_add(1).max(now.0)
    }

    /// Applies `change` as a new version, unless it has no effect. Returns whether it has one.
    fn change(&mut self, now: WallMs, change: impl FnOnce(&mut Sender)) -> bool {
        let before = self.clone();
        self.refusals.retain(|refusal| refusal.is_open(now));
        change(self);

        let has_changed = *self != before;
        if has_changed {
            self.version = self.next_version(now);
        }
        has_changed
    }

    fn add_refusal(&mut self, mut new: Refusal) {
        let is_known = self.refusals.iter().any(|it| it.scope == new.scope);
        if !is_known && new.scope != Scope::Token && self.refusals.len() >= GROUPS_MAX {
            new.scope = Scope::UnknownGroup;
        }

        // The desk may have cleared the item. Another cause is news to it, but another group with the same cause is not.
        let is_alike = |it: &&Refusal| {
            it.is_reported() && it.is_urgent == new.is_urgent && it.cause == new.cause
        };
        if let Some(alike) = self.refusals.iter().find(is_alike) {
            new.since = alike.since;
        }

        let Some(known) = self.refusals.iter_mut().find(|it| it.scope == new.scope) else {
            self.refusals.push(new);
            return;
        };
        if known.phase == Phase::AcceptedElsewhere {
            new.phase = Phase::Alternating;
            *known = new;
        } else if known.is_urgent != new.is_urgent {
            *known = new;
        } else if known.cause != new.cause
            || known.retried_at.0.abs_diff(new.retried_at.0) >= RETRY_STEP_MS
        {
            known.node = new.node;
            known.cause = new.cause;
            known.retried_at = new.retried_at;
        }
    }

    /// Ends the refusals that the `accepted` notification disproves.
    fn end_refusals(&mut self, accepted: Notification<'_>) {
        let group = accepted.group;
        self.refusals.retain_mut(|refusal| match refusal.scope {
            Scope::Token => {
                if refusal.phase == Phase::Refused {
                    refusal.phase = Phase::AcceptedElsewhere;
                }
                refusal.node != accepted.node
            }
            Scope::Group(refused) => group != Some(refused),
            Scope::UnknownGroup => {
                if group.is_none() {
                    refusal.quiet_ms = Some(UNGROUPED_QUIET_MS);
                }
                true
            }
        });
    }
}

impl Refusal {
    fn is_reported(&self) -> bool {
        self.phase != Phase::AcceptedElsewhere
    }

    fn is_open(&self, now: WallMs) -> bool {
        // The clock may have been set back since.
        let quiet_for = now.0.abs_diff(self.retried_at.0);
        self.quiet_ms.is_none_or(|quiet_ms| quiet_for < quiet_ms)
    }
}

impl Backoffs {
    /// Returns whether `problem` counts as a refusal of `notification`. A temporary error does only once it has lasted,
    /// because Alertmanager retries after it within a second.
    pub(crate) fn is_refusal(
        &mut self,
        notification: Notification<'_>,
        problem: &Problem,
        now: MonoMs,
    ) -> bool {
        let is_temporary = matches!(
            &*problem.kind,
            "busy" | "unavailable" | "too-many-requests" | "timeout" | "fault"
        );
        if !is_temporary {
            return true;
        }

        self.0
            .retain(|_, backoff| now.since(backoff.last_at) < BACKOFF_MAX_MS);
        let key = (notification.sha256.to_owned(), notification.group);
        if self.0.len() >= BACKOFFS_MAX && !self.0.contains_key(&key) {
            return false;
        }

        let backoff = self.0.entry(key).or_insert(Backoff {
            first_at: now,
            last_at: now,
            attempts: 0,
        });
        backoff.last_at = now;
        backoff.attempts = backoff.attempts.saturating_add(1);
        backoff.attempts >= TEMPORARY_ATTEMPTS && now.since(backoff.first_at) >= TEMPORARY_MS
    }

    /// Forgets the errors that preceded the acceptance of `notification`.
    pub(crate) fn end(&mut self, notification: Notification<'_>) {
        for group in [notification.group, None] {
            self.0.remove(&(notification.sha256.to_owned(), group));
        }
    }
}

pub(super) fn check(senders: &AlarmSenders, now: WallMs, findings: &mut Findings) {
    let mut open = Vec::new();
    for sender in senders.0.values() {
        let refusals = sender.refusals.iter();
        let refusals = refusals.filter(|it| it.is_open(now) && it.is_reported());
        open.extend(refusals.map(|refusal| (&sender.name, refusal)));
    }

    // Each name has one finding. It reports the newest refusal, so that this pages although an earlier one was cleared.
    open.sort_by_key(|(_, refusal)| (refusal.is_urgent, refusal.since));
    let mut reported = BTreeSet::new();
    for (name, refusal) in open.into_iter().rev() {
        if !reported.insert(name) {
            continue;
        }

        let message = format!(
            "node {} has refused a notification from Alertmanager with token {name}, so an alarm may be missing or outdated: {}",
            refusal.node, refusal.cause
        );
        let remedy = "compare the alarms in Alertmanager with the active alerts, and correct its token, its URL or its \
                      grouping; resolve by hand an alert that the token may not change; if the token is no longer needed, \
                      revoke it with `vatra token remove`";
        let severity = if refusal.is_urgent { Critical } else { Warning };
        let refused = finding(severity, Code::AlarmsRefused, message, remedy);
        findings.add(refused.about(name).since(Some(refusal.since)));
    }
}

fn has_expired(token: &TokenConfig, now: WallMs) -> bool {
    token.expires.is_some_and(|expires| expires <= now)
}

fn scope_of(notification: Notification<'_>, problem: &Problem) -> Scope {
    match (notification.group, problem.status.as_u16()) {
        (_, 401) => Scope::Token,
        (Some(group), _) => Scope::Group(group),
        // These are decided before the body has been read.
        (None, 403 | 408 | 429 | 503) => Scope::Token,
        (None, _) => Scope::UnknownGroup,
    }
}

/// Describes `problem` without its detail and its field, which can quote the request.
fn cause_of(notification: Notification<'_>, problem: &Problem, now: WallMs) -> String {
    let cause = match (&*problem.kind, notification.token) {
        ("unauthorized", None) => "the token is not installed on that node",
        ("unauthorized", Some(token)) if has_expired(token, now) => "the token has expired",
        ("too-large", _) => "a group of alarms is too large",
        ("bad-parameter", _) => "a parameter of the URL is invalid",
        ("forbidden", _) => "the token may not publish",
        ("invalid", _) if problem.field.is_some() => "the body is invalid",
        ("invalid", _) => "the label or the readers of an alarm are not allowed",
        ("conflict", _) => "an alarm has an alert that the token may not change",
        _ => return problem.title.to_lowercase(),
    };
    cause.to_owned()
}
