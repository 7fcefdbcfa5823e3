//! The attention list (ADR 0081).
//!
//! The list is derived from replicated state, so all nodes of a member agree on it and it survives a restore. The items
//! of an alert are cached until the alert changes. The conditions that depend on the clock or on the mesh are applied
//! per request.

mod history;
mod rules;

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use vatra_api_types::limits::ATTENTION_KIND_ITEMS_MAX;
use vatra_api_types::{Attention, AttentionItem, AttentionKind, OnCall, ServiceError};
use vatra_formats::export::blocklist::Excess;
use vatra_model::{MemberCode, Position, RecordId, WallMs};
use vatra_projection::listing::ListRow;
use vatra_stream::Filter;

use self::history::History;
use self::rules::{Calls, Rules, is_announced};
use super::{Desk, roster};
use crate::caller::Caller;
use crate::config::AttentionConfig;
use crate::mesh::MemberFrontiers;
use crate::read::{Disclosed, RecordReader, URGENCY_RANKS, VisibleRecords, urgency};
use crate::runtime::clock::wall;

/// Maximum number of alerts that one request reads. The next request continues with the others.
const VIEWS_READ_MAX: usize = 10_000;

/// Maximum number of alerts without any response that are examined per class and severity, newest first.
const UNANSWERED_MAX: usize = 2_000;

/// Time for which an alert that ended or expired before we responded is still listed as new: seven days.
const ENDED_UNSEEN_MS: u64 = 7 * 24 * 3_600_000;

/// What the rules have derived from each alert.
#[derive(Default)]
pub(super) struct AttentionCache(Mutex<CacheState>);

#[derive(Default)]
struct CacheState {
    /// The charter epoch and the deadlines from which the entries were derived.
    inputs: Option<(u64, AttentionConfig)>,
    entries: HashMap<RecordId, Entry>,
}

struct Entry {
    latest: Position,
    items: Box<[AttentionItem]>,
    /// The time at which the alert ended or expires.
    ends_at: Option<WallMs>,
    /// Dropped once every reader has this version.
    calls: Option<Box<Calls>>,
}

/// The state of the mesh that the list depends on.
pub(super) struct Situation {
    pub(super) frontiers: MemberFrontiers,
    pub(super) unreachable: Vec<MemberCode>,
}

impl Desk {
    /// Returns this member's open attention items that the caller sees.
    pub async fn attention(&self, caller: &Caller) -> Result<Attention, ServiceError> {
        let situation = self.situation().await?;
        let desk = self.clone();
        let reader = self.catalog.reader(caller);

        reader
            .read("readAttention", move |records| {
                let attention = desk.items_with_phones(records, &situation, None)?;

                let labels =
                    BTreeMap::from_iter(attention.items.iter().map(|item| (item.alert, item.tlp)));
                Ok(Disclosed {
                    value: attention,
                    records: labels.into_iter().collect(),
                })
            })
            .await
    }

    /// Returns the open items that a sink with `filter` may send. The sink audits those that it sends.
    pub(crate) async fn attention_for_sink(
        &self,
        reader: &RecordReader,
        filter: Filter,
    ) -> Result<Attention, ServiceError> {
        let situation = self.situation().await?;
        let desk = self.clone();

        reader
            .read_unaudited(move |records| {
                desk.items_with_phones(records, &situation, Some(&filter))
            })
            .await
    }

    pub(super) async fn situation(&self) -> Result<Situation, ServiceError> {
        let frontiers = self.mesh.member_frontiers().await?;
        let unreachable = self.mesh.unreachable_members().await?;
        Ok(Situation {
            frontiers,
            unreachable,
        })
    }

    fn items_with_phones(
        &self,
        records: &VisibleRecords<'_>,
        situation: &Situation,
        filter: Option<&Filter>,
    ) -> anyhow::Result<Attention> {
        let mut attention = self.open_items(records, situation, filter)?;

        if attention.items.iter().any(needs_phone) {
            // The filter of a sink selects alerts. It does not permit sending sealed contacts.
            let contacts = roster::on_call(records, situation, filter.is_none(), wall())?;
            add_phones(&mut attention, &contacts.value);
        }

        Ok(attention)
    }

    /// Returns the open items whose alerts match `filter`, without telephone numbers.
    pub(super) fn open_items(
        &self,
        records: &VisibleRecords<'_>,
        situation: &Situation,
        filter: Option<&Filter>,
    ) -> anyhow::Result<Attention> {
        let config = self.context.config().attention;
        let evaluation = Evaluation {
            records,
            situation,
            filter,
            config,
            own: self.context.member,
            now: wall(),
        };

        let excess = self.catalog.blocklists.excess(records)?;

        let mut cache = self.attention.0.lock();
        let inputs = Some((situation.frontiers.trust.charter().current().epoch, config));
        if cache.inputs != inputs {
            *cache = CacheState {
                inputs,
                entries: HashMap::new(),
            };
        }
        records.evict_removed(&mut cache.entries);

        let mut attention = evaluation.run(&mut cache.entries)?;
        for excess in &excess {
            attention.items.extend(evaluation.over_budget(excess)?);
        }
        Ok(attention)
    }
}

fn needs_phone(item: &AttentionItem) -> bool {
    matches!(
        item.kind,
        AttentionKind::Overdue | AttentionKind::Undelivered
    )
}

/// Adds the number to call to the items that ask for a call.
pub(super) fn add_phones(attention: &mut Attention, contacts: &[OnCall]) {
    for item in attention.items.iter_mut().filter(|item| needs_phone(item)) {
        let Some(contact) = contacts
            .iter()
            .find(|contact| Some(contact.member) == item.member)
        else {
            continue;
        };
        item.phone = contact.phones.first().map(|phone| phone.number.clone());
        item.tlp = item.tlp.max(contact.tlp.unwrap_or(item.tlp));
    }
}

/// A list that is being built, with its number of items of each kind.
#[derive(Default)]
struct List {
    attention: Attention,
    counts: BTreeMap<AttentionKind, usize>,
}

impl List {
    fn has_room(&mut self, kind: AttentionKind) -> bool {
        let has_room = self
            .counts
            .get(&kind)
            .is_none_or(|count| *count < ATTENTION_KIND_ITEMS_MAX);
        self.attention.truncated |= !has_room;
        has_room
    }

    fn push(&mut self, item: AttentionItem) {
        if self.has_room(item.kind) {
            *self.counts.entry(item.kind).or_default() += 1;
            self.attention.items.push(item);
        }
    }
}

/// One evaluation of the list for one caller.
struct Evaluation<'a> {
    records: &'a VisibleRecords<'a>,
    situation: &'a Situation,
    filter: Option<&'a Filter>,
    config: AttentionConfig,
    own: MemberCode,
    now: WallMs,
}

impl Evaluation<'_> {
    fn run(&self, cache: &mut HashMap<RecordId, Entry>) -> anyhow::Result<Attention> {
        let mut list = List::default();
        let rows = self.candidates(&mut list.attention.truncated);
        let mut reads_left = VIEWS_READ_MAX;

        for row in &rows {
            if !row.summary.contents.has_responses
                && !self.possible_kinds(row).any(|kind| list.has_room(kind))
            {
                continue;
            }

            if cache
                .get(&row.record)
                .is_none_or(|entry| entry.latest != row.latest)
            {
                if reads_left == 0 {
                    list.attention.truncated = true;
                    continue;
                }
                reads_left -= 1;

                match self.derive(row) {
                    Ok(Some(entry)) => cache.insert(row.record, entry),
                    Ok(None) => continue,
                    Err(error) if error.is_io() => return Err(error.into()),
                    // Corruption is reported in the node's status. It must not hide the other items.
                    Err(_) => {
                        list.attention.truncated = true;
                        continue;
                    }
                };
            }

            let Some(entry) = cache.get_mut(&row.record) else {
                continue;
            };
            let items = self.current_items(row, entry)?;
            if items.is_empty() || !self.matches_view(row)? {
                continue;
            }

            // The cache is shared between callers, and the label may have been raised since the row was read.
            for item in items {
                if self.records.shows(item.tlp) {
                    list.push(item);
                }
            }
        }

        Ok(list.attention)
    }

    /// Returns the rows of the alerts that can have items, most urgent first.
    fn candidates(&self, is_truncated: &mut bool) -> Vec<ListRow> {
        let mut by_urgency: [Vec<ListRow>; URGENCY_RANKS] = Default::default();
        let mut unanswered = [0; URGENCY_RANKS];

        self.records.scan(|row| {
            let summary = &row.summary;
            let (Some(class), Some(kind)) = (summary.class, summary.alert_kind) else {
                return;
            };
            let has_responses = summary.contents.has_responses;

            let may_have_items =
                (has_responses || is_announced(class, kind)) && !summary.is_exercise;
            if !may_have_items
                || self
                    .filter
                    .is_some_and(|filter| !filter.matches_summary(summary))
            {
                return;
            }

            let rank = urgency(summary);
            if !has_responses {
                unanswered[rank] += 1;
            }

            if has_responses || unanswered[rank] <= UNANSWERED_MAX {
                by_urgency[rank].push(*row);
            } else if !summary.status.is_terminal() && !summary.is_expired {
                *is_truncated = true;
            }
        });

        by_urgency.into_iter().rev().flatten().collect()
    }

    /// Returns the kinds of item that the alert of `row` can have if it has no responses. They decide whether it is
    /// read.
    fn possible_kinds(&self, row: &ListRow) -> impl Iterator<Item = AttentionKind> {
        let is_own = row.summary.owner == self.own;
        let is_edited = row.latest != row.created;
        let deadline_ms = row
            .summary
            .class
            .and_then(|class| self.config.deadline_ms(class));
        let may_be_overdue =
            deadline_ms.is_some_and(|ms| is_edited || row.latest_at.plus(ms) <= self.now);

        let kinds = [
            (AttentionKind::New, !is_own),
            (AttentionKind::Ended, is_own && is_edited),
            (AttentionKind::Overdue, is_own && may_be_overdue),
            (
                AttentionKind::Undelivered,
                is_own && !self.situation.unreachable.is_empty(),
            ),
        ];
        kinds
            .into_iter()
            .filter(|(_, is_possible)| *is_possible)
            .map(|(kind, _)| kind)
    }

    /// Applies the rules to the alert of `row`. Returns `None` if it is no longer visible.
    fn derive(&self, row: &ListRow) -> vatra_projection::Result<Option<Entry>> {
        let Some(alert) = self.records.alert(row.record)? else {
            return Ok(None);
        };

        let read_history: &dyn Fn() -> History = &|| History::read(self.records, &alert);
        let rules = Rules {
            alert: &alert,
            own: self.own,
            received_at: self.records.received_at(row)?,
            history: LazyCell::new(read_history),
        };

        let frontiers = &self.situation.frontiers;
        let readers = || frontiers.other_readers(alert.audience.as_ref());
        let responders = Vec::from_iter(
            readers().filter(|member| frontiers.trust.charter().current().is_full_member(*member)),
        );

        let items = [
            rules.changes(),
            rules.requests(),
            rules.false_positives(),
            rules.deadlines(&responders, self.config),
        ]
        .concat();
        let ends_at = if alert.status.is_terminal() {
            Some(alert.modified_at.to_ms())
        } else {
            alert.expires
        };
        let calls = rules
            .calls(readers())
            .filter(|_| frontiers.may_be_missing(row));

        Ok(Some(Entry {
            latest: row.latest,
            items: items.into(),
            ends_at,
            calls: calls.map(Box::new),
        }))
    }

    fn over_budget(&self, excess: &Excess) -> anyhow::Result<Option<AttentionItem>> {
        let (Some(row), Ok(Some(alert))) = (
            self.records.row(excess.alert),
            self.records.alert(excess.alert),
        ) else {
            return Ok(None);
        };
        if self
            .filter
            .is_some_and(|filter| !filter.matches_summary(&row.summary))
            || !self.matches_view(&row)?
        {
            return Ok(None);
        }

        let read_history: &dyn Fn() -> History = &|| History::read(self.records, &alert);
        let rules = Rules {
            alert: &alert,
            own: self.own,
            received_at: row.latest_at,
            history: LazyCell::new(read_history),
        };
        Ok(rules.over_budget(excess))
    }

    /// Returns the items of `entry` that apply now.
    fn current_items(
        &self,
        row: &ListRow,
        entry: &mut Entry,
    ) -> anyhow::Result<Vec<AttentionItem>> {
        let cut_off = self.cut_off_members(row, entry)?;

        let applies = |item: &&AttentionItem| match (item.kind, item.member) {
            (AttentionKind::New, _) => entry
                .ends_at
                .is_none_or(|end| self.now < end.plus(ENDED_UNSEEN_MS)),
            // A member cannot acknowledge an alert that has not reached it.
            (AttentionKind::Overdue, Some(member)) => {
                item.at <= self.now && !row.summary.is_expired && !cut_off.contains(&member)
            }

            _ => true,
        };
        let mut items = Vec::from_iter(entry.items.iter().filter(applies).cloned());

        if let Some(calls) = &entry.calls {
            for member in calls
                .members
                .iter()
                .filter(|member| cut_off.contains(member))
            {
                items.push(calls.item(*member));
            }
        }

        Ok(items)
    }

    /// Returns the unreachable members that do not have the alert, if an item depends on them.
    fn cut_off_members(&self, row: &ListRow, entry: &mut Entry) -> anyhow::Result<Vec<MemberCode>> {
        let unreachable = &self.situation.unreachable;
        if unreachable.is_empty() || row.summary.is_expired {
            return Ok(Vec::new());
        }

        let is_overdue = entry
            .items
            .iter()
            .any(|item| item.kind == AttentionKind::Overdue);
        let mut called = entry.calls.iter().flat_map(|calls| &calls.members);
        if !is_overdue && !called.any(|member| unreachable.contains(member)) {
            return Ok(Vec::new());
        }

        let Some(item) = self.records.list_item(row)? else {
            return Ok(Vec::new());
        };
        let mut members = self.situation.frontiers.lacking(&item);
        if members.is_empty() {
            entry.calls = None;
        }

        members.retain(|member| unreachable.contains(member));
        Ok(members)
    }

    fn matches_view(&self, row: &ListRow) -> anyhow::Result<bool> {
        let Some(filter) = self.filter.filter(|filter| filter.needs_view()) else {
            return Ok(true);
        };
        let Some(item) = self.records.list_item(row)? else {
            return Ok(false);
        };

        let (_, json) = item.at(self.now);
        Ok(filter.matches_view(&json))
    }
}
