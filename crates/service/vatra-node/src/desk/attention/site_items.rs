//! The attention items that concern this site and not an alert.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_api_types::{AttentionItem, AttentionKind, Finding, FindingCode, IssueSeverity};
use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_protocol::{Sha256, WallMs};
use vatra_replica::CLOCK_GRACE_MS;
use vatra_schema::enums::ContactStatus;
use vatra_schema::view::ContactView;

use super::diff::truncated;
use super::inputs::Situation;
use crate::desk::Desk;
use crate::desk::notes::{ClearedTopics, cause_of};
use crate::desk::roster::{COVERAGE_MS, MemberRoster};
use crate::health::{ISOLATED_AFTER_MS, prevents_storing};
use crate::sink_trust::{SinkSummary, source_key};

/// Time for which a node may fail to store without an item. A sibling takes over its pagers in less.
const NODE_FAILURE_GRACE_MS: u64 = 10_000;
/// Time after which a cleared item about the roster returns, so that the next shift sees it: 12 hours.
const ROSTER_REMINDER_MS: u64 = 12 * 3_600_000;
/// Maximum number of contacts whose conflicts are listed. Others appear as these are settled.
const CONTACT_CONFLICTS_MAX: usize = 10;

impl Desk {
    /// Returns the items whose topics have not been `cleared` since their cause began, including those that are not due.
    ///
    /// The nodes of a member notice a cause at different times, so the topic identifies an item, and not the whole key.
    pub(super) fn site_items(
        &self,
        contacts: &[Arc<ContactView>],
        cleared: &ClearedTopics,
        now: WallMs,
    ) -> Vec<AttentionItem> {
        let is_open = |item: &AttentionItem, since| !is_cleared(item, cleared, since, now);

        let mut items = Vec::new();
        let findings = self.context.health().findings();
        let storage_failure = findings.iter().find(|finding| prevents_storing(finding));
        for finding in findings.iter() {
            let since = finding.since.unwrap_or(now);
            let is_storage_failure = storage_failure == Some(finding);
            if let Some(item) = self.item_of(finding, is_storage_failure, since, now)
                && is_open(&item, since)
            {
                items.push(item);
            }
        }

        let roster = MemberRoster::new(self.context.member, contacts.iter().map(AsRef::as_ref));
        let gap = roster
            .first_gap(now)
            .filter(|_| !self.has_hidden_officer(contacts, now));
        let gap = gap.map(|gap| {
            self.site_item(
                AttentionKind::Uncovered,
                "uncovered",
                whole_minute(gap.from),
            )
        });

        let last_reminder = WallMs(now.0.saturating_sub(ROSTER_REMINDER_MS));
        let roster_items = gap
            .into_iter()
            .chain(self.people_without_address(&roster, now));
        items.extend(roster_items.filter(|item| is_open(item, last_reminder)));

        let conflicts = contacts.iter().filter_map(|it| self.contact_conflict(it));
        let open_conflicts = conflicts.filter(|item| is_open(item, item.at));
        items.extend(open_conflicts.take(CONTACT_CONFLICTS_MAX));
        items
    }

    /// Returns whether a shift in the next three days names somebody who exists, but is not among the `contacts` that the
    /// caller sees. The caller would take that shift for a gap, and its clearing would hide a real one.
    fn has_hidden_officer(&self, contacts: &[Arc<ContactView>], now: WallMs) -> bool {
        let active = contacts
            .iter()
            .filter(|it| it.status == ContactStatus::Active);
        let shifts = active.flat_map(|contact| &contact.shifts);
        let coming = shifts.filter(|shift| now < shift.to && shift.from < now.plus(COVERAGE_MS));

        let mut people = coming.filter_map(|shift| shift.person.parse().ok());
        people.any(|id| {
            contacts.iter().all(|it| it.id != id) && self.catalog.unchecked_summary(id).is_some()
        })
    }

    /// Returns the item about the conflicts of one of our contacts, if it has any that a person must settle.
    fn contact_conflict(&self, contact: &ContactView) -> Option<AttentionItem> {
        // Two desks that have both verified a contact do not disagree.
        let mut fields = Vec::from_iter(contact.conflicts.keys().cloned());
        fields.retain(|field| field != "last_verified");
        if fields.is_empty() || contact.status != ContactStatus::Active {
            return None;
        }

        let topic = format!("contact_conflict:{}", contact.id);
        let at = contact.modified_at.to_ms();
        let mut item = self.site_item(AttentionKind::ContactConflict, &topic, at);

        // A clearing then applies to this version of the contact only.
        item.key += &at.0.to_string();
        item.title.clone_from(&contact.name);
        item.fields = fields;
        item.tlp = item.tlp.max(contact.tlp);
        item.sealed = contact.audience.is_some();
        Some(item)
    }

    /// Returns the item about an isolation of this node. It is not urgent if it has been `cleared`, or is planned.
    pub(super) fn isolation(
        &self,
        situation: &Situation,
        cleared: &ClearedTopics,
        now: WallMs,
    ) -> Option<AttentionItem> {
        // The finding follows a few seconds later, in which each member would get a page of its own.
        let others = situation.frontiers.other_readers(None).count();
        let has_just_begun = others > 1 && situation.unreachable.len() == others;
        let since = self
            .context
            .health()
            .isolated_since()
            .or(has_just_begun.then_some(now))?;

        Some(self.isolation_item(since, cleared, now))
    }

    /// Returns the item about the isolation that this process has had `since`.
    pub(super) fn isolation_item(
        &self,
        since: WallMs,
        cleared: &ClearedTopics,
        now: WallMs,
    ) -> AttentionItem {
        let at = since.plus(ISOLATED_AFTER_MS);
        let mut item = self.site_item(AttentionKind::Isolated, "isolated", at);

        // A restart does not begin another isolation.
        let mut began = self
            .mesh
            .remembered_isolation()
            .map_or(since, |it| it.min(since));

        let planned_until = self.mesh.coverage().planned_isolation;
        if let Some(end) = planned_until.filter(|end| *end > began) {
            // The item is neither dropped nor postponed, because it carries the calls, and an urgent one must still page.
            let overrun_at = end.plus(ISOLATED_AFTER_MS);
            if now < overrun_at {
                item.set_urgent(false);
                return item;
            }

            // A clearing from within the window does not cover the overrun.
            began = end;
            item.at = at.max(overrun_at);
        }

        item.set_urgent(!is_cleared(&item, cleared, began, now));
        item
    }

    /// Returns the item about the people with a shift in the next three days whom no pager can address.
    fn people_without_address(
        &self,
        roster: &MemberRoster<'_>,
        now: WallMs,
    ) -> Option<AttentionItem> {
        let pagers = self.context.site().read(|state| {
            let summaries = state.subscriptions.values().filter_map(SinkSummary::of);
            Vec::from_iter(
                summaries
                    .filter(|sink| sink.pager)
                    .map(|sink| sink.recipients),
            )
        });

        // A pager without recipients has one address for everybody. It counts only if no other pager has any.
        let listed = BTreeSet::from_iter(pagers.into_iter().flatten());
        if listed.is_empty() {
            return None;
        }

        let mut shifts = roster.staffed(now, now.plus(COVERAGE_MS));
        shifts.retain(|it| {
            !listed.contains(&it.person.id.to_string()) && !listed.contains(it.duty().as_str())
        });
        let first = shifts.iter().map(|it| it.shift.from).min()?;
        let names = BTreeSet::from_iter(shifts.iter().map(|it| it.person.name.as_str()));

        let mut item = self.site_item(AttentionKind::NoPagerAddress, "no_pager_address", first);
        item.text = Some(truncated(&Vec::from_iter(names).join(", ")));
        item.tlp = shifts
            .iter()
            .flat_map(|it| [it.person.tlp, it.desk.tlp])
            .fold(item.tlp, Ord::max);
        item.sealed = shifts
            .iter()
            .any(|it| it.person.audience.is_some() || it.desk.audience.is_some());
        Some(item)
    }

    /// Returns the item for a finding that the desk must know about.
    fn item_of(
        &self,
        finding: &Finding,
        is_storage_failure: bool,
        since: WallMs,
        now: WallMs,
    ) -> Option<AttentionItem> {
        let mut name = finding.subject.clone().unwrap_or_default();
        let item = match finding.code {
            FindingCode::PagerStopped => {
                let topic = format!("page_failed:{name}");
                let item = self.site_item(AttentionKind::PageFailed, &topic, since);
                self.with_pause(item, &name)
            }
            FindingCode::FeedStopped => {
                // Clearing a brief failure must not silence the page that follows if it lasts.
                let is_urgent = finding.severity == IssueSeverity::Critical;
                let stage = if is_urgent { "failed" } else { "failing" };

                let topic = format!("feed_{stage}:{name}");
                let mut item = self.site_item(AttentionKind::FeedFailed, &topic, since);
                item.set_urgent(is_urgent);
                self.with_pause(item, &source_key(&name))
            }
            FindingCode::Clock => {
                // The finding about our own clock has had its grace period. A sibling that takes over the pager
                // continues the same page, because the topic names the other node.
                let (node, at) = match &finding.subject {
                    Some(sibling) => (sibling, self.end_of_clock_grace(finding, since, now)),
                    None => (&self.context.name, since),
                };
                name.clone_from(node);

                let topic = format!("wrong_clock:{node}");
                let mut item = self.site_item(AttentionKind::WrongClock, &topic, at);
                item.code.clone_from(node);
                item
            }
            FindingCode::AlarmsRefused if finding.severity == IssueSeverity::Critical => {
                // The name of a token can contain characters that a key cannot.
                let token = hex::encode(&Sha256::digest(&name)[..8]);
                let topic = format!("feed_failed:token:{token}");
                self.site_item(AttentionKind::FeedFailed, &topic, since)
            }
            _ if is_storage_failure => {
                let topic = format!("node_failed:{}", self.context.name);
                self.site_item(
                    AttentionKind::NodeFailed,
                    &topic,
                    since.plus(NODE_FAILURE_GRACE_MS),
                )
            }
            _ => return None,
        };

        Some(AttentionItem {
            title: name,
            text: Some(finding.message.clone()),
            ..item
        })
    }

    /// Adds to the key of `item` the version that has paused the sink or source `name`, if it is paused.
    ///
    /// A pause has no time of its own, and each node notices it again when it starts.
    fn with_pause(&self, mut item: AttentionItem, name: &str) -> AttentionItem {
        let version = self.context.site().read(|state| {
            let known = state.subscriptions.get(name)?;
            known.paused.is_some().then_some(known.version)
        });

        if let Some(version) = version {
            let cause = version.generation.saturating_add(version.revision.into());
            item.key += &cause.to_string();
        }
        item
    }

    /// Returns the time at which the `finding` about a sibling's clock pages.
    fn end_of_clock_grace(&self, finding: &Finding, since: WallMs, now: WallMs) -> WallMs {
        let age_ms = self.context.health().age(finding).as_millis();
        let remaining_ms = CLOCK_GRACE_MS.saturating_sub(u64::try_from(age_ms).unwrap_or(u64::MAX));

        // The correction of our own clock may carry it past the deadline before the next check has removed the finding.
        if remaining_ms > 0 {
            return now.plus(remaining_ms);
        }
        since.plus(CLOCK_GRACE_MS)
    }

    pub(super) fn site_item(&self, kind: AttentionKind, topic: &str, at: WallMs) -> AttentionItem {
        let mut item = AttentionItem::new(kind, format!("{topic}="), self.context.member, at);
        item.code.clone_from(&self.context.name);
        item.set_urgent(true);
        item
    }
}

/// Returns whether the topic of `item` has been `cleared` since its cause began.
fn is_cleared(item: &AttentionItem, cleared: &ClearedTopics, since: WallMs, now: WallMs) -> bool {
    let Some(cleared) = cleared.get(item.topic()) else {
        return false;
    };
    if let Some(cause) = cause_of(item) {
        return cleared.causes.contains(&cause);
    }

    // A clearing in the future is from before the clock was set back, and so precedes the cause.
    (since..=now.plus(CLOCK_SKEW_FLAG_MS)).contains(&cleared.at)
}

/// Rounds down, which keeps an item the same from one request to the next.
fn whole_minute(at: WallMs) -> WallMs {
    WallMs(at.0 / 60_000 * 60_000)
}
