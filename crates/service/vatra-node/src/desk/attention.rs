//! The attention list (docs/design/attention.md).
//!
//! The items of an alert are derived from replicated state, so all nodes of a member agree on them and they survive a
//! restore. They are cached until the alert changes. Conditions on the clock or the mesh are applied per request.
//!
//! This file gathers the inputs and assembles the list. [`rules`] says why an item about an alert appears.

mod acknowledgements;
pub(super) mod budgets;
mod calls;
mod changes;
mod clock;
mod deadlines;
mod deliveries;
pub(super) mod derived;
mod diff;
mod evaluation;
mod history;
mod hold;
mod inputs;
mod knowledge;
mod lifecycle;
mod outcomes;
mod overview;
mod recording;
mod replies;
mod requests;
mod rescheduling;
mod rules;
mod seen;
mod site_items;
mod subject;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use vatra_api_types::{Attention, AttentionItem, AttentionKind, ServiceError};
use vatra_protocol::WallMs;
use vatra_protocol::charter::MemberRole;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::view::ContactView;
use vatra_sinks::{DeskState, OpenPages, SinkConfig};
use vatra_stream::Filter;

pub(super) use self::calls::add_phones;
use self::evaluation::{Evaluated, Evaluation};
pub(super) use self::hold::Hold;
pub use self::inputs::Selection;
use self::inputs::SinkScope;
pub(super) use self::inputs::Situation;
use super::Desk;
use super::index::DeskIndex;
use super::roster::MemberRoster;
use crate::read::{Disclosed, VisibleRecords};

/// Time after an isolation in which the other members are expected to confirm what they have missed.
const RECONNECTION_GRACE_MS: u64 = 10_000;
/// Maximum number of evaluations before an action. Each reads 2,000 alerts of a queue, so they cover the largest bulk request.
const EVALUATIONS_MAX: usize = 101;

impl Desk {
    /// Returns this member's open attention items that the caller sees.
    pub async fn attention(
        &self,
        caller: &Caller,
        selection: Selection,
    ) -> Result<Attention, ServiceError> {
        let situation = self.situation_if_known().await;
        let desk = self.clone();
        let reader = self.catalog.reader(caller);
        reader
            .read("readAttention", move |records| {
                let mut attention = desk.open_items(records, &situation, selection)?;
                let members = calls::members_to_call(&attention.items);
                let on_call =
                    desk.on_call_at(records, &situation.unreachable, members, &attention.items)?;
                add_phones(&mut attention.items, &on_call.value);
                if selection == Selection::Unacknowledged {
                    attention.items.iter_mut().for_each(seen::add_times);
                }

                let shown = attention.items.iter().flat_map(AttentionItem::parts);
                let labels =
                    BTreeMap::from_iter(shown.filter_map(|item| Some((item.alert?, item.tlp))));
                Ok(Disclosed {
                    value: attention,
                    records: labels.into_iter().collect(),
                })
            })
            .await
    }

    /// Returns the open items that the caller sees, with every call, for a write that concerns them.
    async fn current_items(&self, caller: &Caller) -> Result<Vec<AttentionItem>, ServiceError> {
        let situation = self.situation().await?;
        let desk = self.clone();
        self.catalog
            .reader(caller)
            .read_unaudited(move |records| {
                // Several short evaluations let the pagers have the index in between.
                let evaluate = || desk.evaluate(records, &situation, None, Selection::AllCalls);
                let mut evaluated = evaluate()?;
                for _ in 1..EVALUATIONS_MAX {
                    if evaluated.is_incomplete {
                        evaluated = evaluate()?;
                    }
                }
                Ok(evaluated.attention.items)
            })
            .await
    }

    /// Returns the open items of every label and the people on shift, for a sink. A restricted alert must wake somebody
    /// too, so it is the sink that removes what it may not send, and audits the rest.
    ///
    /// The items have no telephone numbers: contributors write those, and a gateway could send the page to them.
    ///
    /// With the `open_pages` of a pager, the items that are [held](hold) are omitted.
    pub(crate) async fn state_for_sink(
        &self,
        config: &SinkConfig,
        filter: Filter,
        mut open_pages: Option<OpenPages>,
    ) -> Result<DeskState, ServiceError> {
        let situation = self.situation_if_known().await;

        // The pages of a replaced store may come from a backup, and have been answered since.
        if let Some(open_pages) = &mut open_pages
            && self.context.is_recovering()
        {
            open_pages.remove_inherited();
        }

        let desk = self.clone();
        let scope = SinkScope {
            filter,
            clearance: config.tlp,
            is_urgent_only: config.attention.as_ref().is_none_or(|policy| !policy.all),
            open_pages,
        };
        let is_whole = config.whole;
        let awaits_clock = self.awaits_verdict_on_clock();

        self.catalog
            .fully_cleared_reader()
            .read_unaudited(move |records| {
                let evaluated =
                    desk.evaluate(records, &situation, Some(&scope), Selection::Overview)?;
                let is_catching_up = situation.catch_up.is_some();

                let own = desk.context.member;
                let contacts = desk.contacts(records, own)?;
                let contacts = contacts.iter().map(AsRef::as_ref);
                let may_send = |contact: &&ContactView| {
                    contact.tlp <= scope.clearance && (is_whole || contact.audience.is_none())
                };

                let now = desk.context.judged_clock().trusted_time();
                let people = MemberRoster::new(own, contacts.clone())
                    .on_call(now)
                    .value
                    .people;
                let sendable = MemberRoster::new(own, contacts.filter(may_send));
                let may_name_people = sendable.on_call(now).value.people == people;
                Ok(DeskState {
                    is_observer: desk.is_observer(&situation),
                    items: evaluated.attention.items,
                    // A backlog that is too large to read at once can hide the item of an open page.
                    is_partial: !situation.is_known || evaluated.is_incomplete,
                    is_catching_up: is_catching_up || awaits_clock,
                    people,
                    may_name_people,
                })
            })
            .await
    }

    /// Returns whether `item` asks for a call only about changes that predate the recent end of an isolation.
    ///
    /// The first link ends an isolation before anything has arrived, which must not open a page for each member.
    fn may_be_in_transit(&self, item: &AttentionItem, now: WallMs) -> bool {
        let Some(reconnected_at) = self.context.health().reconnected_at() else {
            return false;
        };

        let grace_period = reconnected_at..reconnected_at.plus(RECONNECTION_GRACE_MS);
        item.kind == AttentionKind::Undelivered
            && grace_period.contains(&now)
            && item.calls.iter().all(|call| call.at < reconnected_at)
    }

    /// Returns whether this member cannot write, so that nothing that its officers do would end an escalation.
    fn is_observer(&self, situation: &Situation) -> bool {
        let epoch = situation.frontiers.trust.charter().current();
        let own = epoch.member(self.context.member);
        own.is_some_and(|member| member.role == MemberRole::Observer)
    }

    /// Returns the items that follow from the node's health alone, whether or not they have been cleared.
    pub(crate) fn items_without_store(&self) -> Vec<AttentionItem> {
        let now = wall();
        let cleared = BTreeMap::new();
        let mut items = self.site_items(&[], &cleared, now);

        let since = self.context.health().isolated_since();
        let isolation = since.map(|since| self.isolation_item(since, &cleared, now));
        items.extend(isolation.filter(|item| item.urgent));
        items
    }

    pub(super) async fn situation(&self) -> Result<Situation, ServiceError> {
        let (frontiers, unreachable) = tokio::try_join!(
            self.mesh.member_frontiers(),
            self.mesh.unreachable_members()
        )?;
        Ok(Situation {
            frontiers,
            unreachable,
            is_known: true,
            catch_up: self.catch_up().await,
        })
    }

    /// Like [`Desk::situation`], but does not fail, because the list must show that the disk hangs.
    async fn situation_if_known(&self) -> Situation {
        if let Ok(situation) = self.situation().await {
            return situation;
        }

        Situation {
            frontiers: self.mesh.unknown_frontiers(),
            unreachable: Vec::new(),
            is_known: false,
            catch_up: self.catch_up().await,
        }
    }

    /// Returns the open items without telephone numbers.
    pub(super) fn open_items(
        &self,
        records: &VisibleRecords<'_>,
        situation: &Situation,
        selection: Selection,
    ) -> anyhow::Result<Attention> {
        let evaluated = self.evaluate(records, situation, None, selection)?;
        Ok(evaluated.attention)
    }

    fn evaluate(
        &self,
        records: &VisibleRecords<'_>,
        situation: &Situation,
        sink: Option<&SinkScope>,
        selection: Selection,
    ) -> anyhow::Result<Evaluated> {
        let now = wall();

        // No budget wakes anybody, so a page does not wait for the blocklists.
        let excess = if sink.is_some_and(|sink| sink.is_urgent_only) {
            Vec::new()
        } else {
            self.catalog.budgets.start_with_review();
            self.catalog.budgets.excess(records)
        };
        let evaluation = Evaluation {
            records,
            situation,
            sink,
            selection,
            config: self.context.config().attention,
            own: self.context.member,
            now,
            disputed_time: self.disputed_time(),
        };

        let mut index = self.current_index(records);
        index.revision = index.revision.min(situation.frontiers.revision);

        let cleared = index.notes.cleared_topics(records);
        let notices = index.notes.notices(records);
        let last_call_at = self.call_log(records, &mut index).last_call_at(now);
        let DeskIndex {
            unsettled, derived, ..
        } = &mut *index;
        let Evaluated {
            mut attention,
            held,
            is_incomplete,
        } = evaluation.run(unsettled, derived, &cleared, last_call_at)?;
        attention.truncated |= !situation.is_known;

        for excess in &excess {
            let item = evaluation.over_budget(excess, &mut index.budget_items)?;
            attention.items.extend(item);
        }
        drop(index);

        let contacts = self.contacts(records, self.context.member)?;
        let open_pages = sink.and_then(|sink| sink.open_pages.as_ref());
        let mut site_items = self.site_items(&contacts, &cleared, now);
        site_items.extend(self.hold_item(situation.catch_up.is_some(), open_pages, held, &cleared));
        site_items.extend(self.notice_items(records, notices, &cleared, now));
        site_items.retain(|item| records.shows(item.tlp));
        attention.items.extend(site_items);

        let isolation = self
            .isolation(situation, &cleared, now)
            .filter(|item| records.shows(item.tlp) && selection.includes(item));
        calls::combine(&mut attention.items, isolation, now);

        if self.is_observer(situation) {
            for item in &mut attention.items {
                item.escalates = false;
            }
        }

        // Only new pages wait. Omitting the item of an open page would close that page.
        if let Some(open_pages) = open_pages {
            attention
                .items
                .retain(|item| !self.may_be_in_transit(item, now) || open_pages.contains(item));
        }

        // A sink also gets the items that are not due yet, so that a restart does not look like the end of their cause.
        attention
            .items
            .retain(|item| selection.includes(item) && (item.is_due(now) || sink.is_some()));
        attention
            .items
            .sort_by_key(|item| Reverse((item.urgent, item.alert.is_none(), item.severity)));
        Ok(Evaluated {
            attention,
            held,
            is_incomplete,
        })
    }
}
