//! The attention list (ADR 0113).
//!
//! The items of an alert are derived from replicated state, so all nodes of a member agree on them and they survive a
//! restore. They are cached until the alert changes. Conditions on the clock or the mesh are applied per request.
//!
//! Start with [`rules`], which says why an item about an alert appears.

mod acknowledgements;
mod budgets;
mod call_log;
mod calls;
mod changes;
mod clock;
mod deadlines;
mod deliveries;
mod diff;
mod evaluation;
mod history;
mod hold;
mod knowledge;
mod lifecycle;
mod outcomes;
mod requests;
mod rescheduling;
mod rules;
mod site_items;
mod subject;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::limits::SEEN_ITEMS_MAX;
use vatra_api_types::{
    Attention, AttentionAction, AttentionItem, IfMatch, SeenItem, ServiceError, WriteResult,
};
use vatra_protocol::charter::MemberRole;
use vatra_protocol::{MemberCode, RecordId};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::check;
use vatra_schema::draft::ResponseDraft;
use vatra_schema::view::ContactView;
use vatra_sinks::{DeskState, OpenPages, SinkConfig};
use vatra_stream::Filter;

pub(super) use self::budgets::BudgetItems;
pub(super) use self::call_log::{CallLog, RecordedCall};
pub(super) use self::calls::{Concerned, add_phones};
pub(super) use self::evaluation::Derived;
use self::evaluation::{Evaluated, Evaluation, SinkScope};
use self::hold::CatchUp;
pub(super) use self::hold::Hold;
use super::Desk;
use super::roster::MemberRoster;
use crate::mesh::MemberFrontiers;
use crate::read::{Disclosed, VisibleRecords};

/// The state of the mesh that the list depends on.
pub(super) struct Situation {
    pub(super) frontiers: MemberFrontiers,
    pub(super) unreachable: Vec<MemberCode>,
    /// Whether the node knows what other members have. It does not while its driver waits for the disk.
    pub(super) is_known: bool,
    /// Present while the node holds its pages about what happened before it started.
    catch_up: Option<CatchUp>,
}

/// Which of the open items are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selection {
    /// The most important ones of each kind and member.
    Overview,
    /// Those that an acknowledgement closes, as many as one request can acknowledge.
    Unacknowledged,
}

impl Selection {
    fn includes(self, item: &AttentionItem) -> bool {
        self == Selection::Overview || item.action == AttentionAction::Acknowledge
    }
}

/// The items that a reply or a call may close: those that its author has named, or else all.
pub(super) struct Seen(Option<BTreeSet<SeenItem>>);

impl Seen {
    pub(super) fn new(named: Option<Vec<SeenItem>>) -> Result<Seen, ServiceError> {
        check::count("seen", named.as_ref().map_or(0, Vec::len), SEEN_ITEMS_MAX)?;
        Ok(Seen(named.map(BTreeSet::from_iter)))
    }

    fn contains(&self, item: &AttentionItem) -> bool {
        self.0
            .as_ref()
            .is_none_or(|named| named.contains(&item.as_seen()))
    }
}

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
                let mut attention = desk.open_items(records, &situation, None, selection)?;
                let members = calls::members_to_call(&attention.items);
                let on_call = desk.on_call_at(records, &situation, members, &attention.items)?;
                add_phones(&mut attention.items, &on_call.value);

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

    /// Adds the comment of `draft` to an alert. If it is addressed to a member, the same write closes that member's open
    /// questions and its request for assistance, as far as the author has `seen` them.
    pub async fn add_comment(
        &self,
        caller: &Caller,
        id: RecordId,
        mut draft: ResponseDraft,
        seen: Option<Vec<SeenItem>>,
    ) -> Result<WriteResult, ServiceError> {
        let seen = Seen::new(seen)?;
        if let Some(to) = draft.comment.as_ref().and_then(|comment| comment.to) {
            let own = self.context.member;
            let mut items = self
                .catalog
                .reader(caller)
                .read_unaudited(move |records| evaluation::open_requests(records, id, own))
                .await?;

            items.retain(|item| item.member == Some(to) && seen.contains(item));
            let keys = items.iter().filter_map(|item| item.key.split_once('='));
            draft.cleared = keys
                .map(|(topic, value)| (topic.to_owned(), value.to_owned()))
                .collect();
        }

        self.records
            .respond(caller, id, draft, IfMatch::default())
            .await
    }

    /// Returns the open items that the caller sees, for a write that concerns them.
    async fn current_items(&self, caller: &Caller) -> Result<Vec<AttentionItem>, ServiceError> {
        let situation = self.situation().await?;
        let desk = self.clone();
        self.catalog
            .reader(caller)
            .read_unaudited(move |records| {
                Ok(desk
                    .open_items(records, &situation, None, Selection::Overview)?
                    .items)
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
                let attention =
                    desk.open_items(records, &situation, Some(&scope), Selection::Overview)?;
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
                    items: attention.items,
                    // A backlog that is too large to read at once can hide the item of an open page.
                    is_partial: !situation.is_known || (is_catching_up && attention.truncated),
                    is_catching_up: is_catching_up || awaits_clock,
                    people,
                    may_name_people,
                })
            })
            .await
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
        let mut items = self.site_items(&[], &BTreeMap::new(), now);
        items.extend(
            self.context
                .health()
                .isolated_since()
                .map(|since| self.isolation_item(since)),
        );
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
        sink: Option<&SinkScope>,
        selection: Selection,
    ) -> anyhow::Result<Attention> {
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
        let last_call_at = self.call_log(records, &mut index).last_call_at(now);
        let Evaluated {
            mut attention,
            held,
        } = evaluation.run(&mut index, &cleared, last_call_at)?;
        attention.truncated |= !situation.is_known;

        for excess in &excess {
            let item = evaluation.over_budget(excess, &mut index.budget_items)?;
            attention.items.extend(item);
        }
        drop(index);

        let contacts = self.contacts(records, self.context.member)?;
        let mut site_items = self.site_items(&contacts, &cleared, now);
        site_items.extend(self.hold_item(situation, sink, held, &cleared));
        site_items.retain(|item| records.shows(item.tlp));
        attention.items.extend(site_items);

        let isolation = self
            .isolation(situation, &cleared, now)
            .filter(|item| records.shows(item.tlp));
        calls::combine(&mut attention.items, isolation, now);

        if self.is_observer(situation) {
            for item in &mut attention.items {
                item.escalates = false;
            }
        }

        // Only new pages wait. Omitting the item of an open page would close that page.
        if let Some(open_pages) = sink.and_then(|sink| sink.open_pages.as_ref()) {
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
        Ok(attention)
    }
}

/// Returns the number in the key of `item`, which [identifies its cause](super::notes::ClearedTopic::causes).
fn cause_of(item: &AttentionItem) -> Option<u64> {
    item.key.split_once('=')?.1.parse().ok()
}
