//! The attention list (ADR 0081 and ADR 0108).
//!
//! The items of an alert are derived from replicated state, so all nodes of a member agree on them and they survive a
//! restore. They are cached until the alert changes. Conditions on the clock or the mesh are applied per request.

mod diff;
mod evaluation;
mod history;
mod rules;
mod site_items;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use vatra_api_types::{Attention, AttentionItem, AttentionKind, OnCall, ServiceError};
use vatra_model::MemberCode;
use vatra_model::view::ContactView;
use vatra_sinks::{DeskState, SinkConfig};
use vatra_stream::Filter;

pub(super) use self::evaluation::Derived;
use self::evaluation::{Evaluation, SinkScope};
use super::Desk;
use super::roster::MemberRoster;
use crate::caller::Caller;
use crate::mesh::MemberFrontiers;
use crate::read::{Disclosed, VisibleRecords};
use crate::runtime::clock::wall;

/// The state of the mesh that the list depends on.
pub(super) struct Situation {
    pub(super) frontiers: MemberFrontiers,
    pub(super) unreachable: Vec<MemberCode>,
    /// Whether the node knows what other members have. It does not while its driver waits for the disk.
    pub(super) is_known: bool,
}

impl Desk {
    /// Returns this member's open attention items that the caller sees.
    pub async fn attention(&self, caller: &Caller) -> Result<Attention, ServiceError> {
        let situation = self.situation_if_known().await;
        let desk = self.clone();
        let reader = self.catalog.reader(caller);
        reader
            .read("readAttention", move |records| {
                let mut attention = desk.open_items(records, &situation, None)?;
                let contacts = desk.current_index(records).contacts(records)?;
                add_phones(&mut attention.items, |member| {
                    Some(
                        MemberRoster::new(member, contacts.iter())
                            .on_call(wall())
                            .value,
                    )
                });

                let labels = BTreeMap::from_iter(
                    attention
                        .items
                        .iter()
                        .filter_map(|item| Some((item.alert?, item.tlp))),
                );
                Ok(Disclosed {
                    value: attention,
                    records: labels.into_iter().collect(),
                })
            })
            .await
    }

    /// Returns the open items of every label and the people on shift, for a sink. A restricted alert must wake somebody
    /// too, so it is the sink that removes what it may not send, and audits the rest.
    ///
    /// The items have no telephone numbers: contributors write those, and a gateway could send the page to them.
    pub(crate) async fn state_for_sink(
        &self,
        config: &SinkConfig,
        filter: Filter,
    ) -> Result<DeskState, ServiceError> {
        let situation = self.situation_if_known().await;
        let desk = self.clone();
        let scope = SinkScope {
            filter,
            clearance: config.tlp,
        };
        let is_whole = config.whole;

        self.catalog
            .fully_cleared_reader()
            .read_unaudited(move |records| {
                let items = desk.open_items(records, &situation, Some(&scope))?.items;

                let contacts = desk.current_index(records).contacts(records)?;
                let may_send = |contact: &&ContactView| {
                    contact.tlp <= scope.clearance && (is_whole || contact.audience.is_none())
                };

                let own = desk.context.member;
                let people = MemberRoster::new(own, contacts.iter())
                    .on_call(wall())
                    .value
                    .people;
                let sendable = MemberRoster::new(own, contacts.iter().filter(may_send));
                let may_name_people = sendable.on_call(wall()).value.people == people;
                Ok(DeskState {
                    items,
                    is_partial: !situation.is_known,
                    people,
                    may_name_people,
                })
            })
            .await
    }

    /// Returns the items that follow from the node's health alone, whether or not they have been cleared.
    pub(crate) fn items_without_store(&self) -> Vec<AttentionItem> {
        self.site_items(&[], &BTreeMap::new(), wall())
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
        })
    }

    /// Like [`Desk::situation`], but does not fail, because the list must show that the disk hangs.
    async fn situation_if_known(&self) -> Situation {
        self.situation().await.unwrap_or_else(|_| Situation {
            frontiers: self.mesh.unknown_frontiers(),
            unreachable: Vec::new(),
            is_known: false,
        })
    }

    /// Returns the open items without telephone numbers.
    pub(super) fn open_items(
        &self,
        records: &VisibleRecords<'_>,
        situation: &Situation,
        sink: Option<&SinkScope>,
    ) -> anyhow::Result<Attention> {
        let now = wall();
        let excess = self.catalog.blocklists.excess(records)?;
        let evaluation = Evaluation {
            records,
            situation,
            sink,
            config: self.context.config().attention,
            own: self.context.member,
            now,
        };

        let mut index = self.current_index(records);
        let cleared = index.cleared_topics(records);
        let mut attention = evaluation.run(&mut index, &cleared)?;
        let contacts = index.contacts(records)?;
        drop(index);
        attention.truncated |= !situation.is_known;

        for excess in &excess {
            attention.items.extend(evaluation.over_budget(excess)?);
        }
        for item in self.site_items(&contacts, &cleared, now) {
            // A sink also gets the items that are not due yet, so that a restart does not look like the end of their cause.
            if (item.is_due(now) || sink.is_some()) && records.shows(item.tlp) {
                attention.items.push(item);
            }
        }

        attention
            .items
            .sort_by_key(|item| Reverse((item.urgent, item.alert.is_none(), item.severity)));
        Ok(attention)
    }
}

/// Adds the number to call to the items that ask for a call.
pub(super) fn add_phones(
    items: &mut [AttentionItem],
    on_call: impl Fn(MemberCode) -> Option<OnCall>,
) {
    let mut calls = BTreeMap::new();
    for item in items {
        if matches!(
            item.kind,
            AttentionKind::Overdue | AttentionKind::Undelivered
        ) && let Some(member) = item.member
            && let Some(call) = calls.entry(member).or_insert_with(|| on_call(member))
            && let Some(phone) = call.phones.first()
        {
            item.phone = Some(phone.number.clone());
            item.text.clone_from(&phone.comment);
            item.tlp = item.tlp.max(call.tlp.unwrap_or(item.tlp));
        }
    }
}
