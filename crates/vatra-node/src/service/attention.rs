//! The attention list (ADR 0081).
//!
//! The list is derived from replicated state, so all nodes of a member agree on it and it survives a restore. The items of an
//! alert are cached until the alert changes. The conditions that depend on the clock or on the mesh are applied per request.

mod history;
mod rules;

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use vatra_api_types::limits::ATTENTION_KIND_ITEMS_MAX;
use vatra_api_types::{Attention, AttentionItem, AttentionKind, OnCall, ServiceError};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::View;
use vatra_model::{MemberCode, Position, RecordId, WallMs};
use vatra_projection::listing::ListRow;
use vatra_site::QuarantinedOrigin;
use vatra_store::Snapshot;
use vatra_stream::Filter;

use self::history::History;
use self::rules::{Calls, Rules, is_announced};
use super::duty_desk::{MemberFrontiers, on_call};
use super::{Inner, NodeService, lists};
use crate::config::AttentionConfig;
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
    /// The members that are in quarantine or have a node that is.
    quarantined: Vec<MemberCode>,
}

impl NodeService {
    pub(super) async fn situation(&self) -> Result<Situation, ServiceError> {
        let member_of = |(origin, _)| match origin {
            QuarantinedOrigin::Member(member) => Some(member),
            QuarantinedOrigin::Node(node) => self.trust().member(&node),
        };
        let quarantined = self
            .quarantined_origins()
            .into_iter()
            .filter_map(member_of)
            .collect();
        let (frontiers, unreachable) = (
            self.member_frontiers().await?,
            self.unreachable_members().await?,
        );
        Ok(Situation {
            frontiers,
            unreachable,
            quarantined,
        })
    }

    /// Returns the open items within `clearance`, or only those that a sink with `filter` may send.
    pub(super) async fn attention_list(
        &self,
        clearance: Tlp,
        filter: Option<Filter>,
    ) -> Result<Attention, ServiceError> {
        let situation = self.situation().await?;
        self.read(move |inner| {
            let mut attention = open_items(inner, &situation, clearance, filter.as_ref())?;
            if attention.items.iter().any(needs_phone) {
                // The filter of a sink selects alerts. It does not permit sending sealed contacts.
                let contacts = on_call(inner, &situation, clearance, filter.is_none(), wall())?;
                add_phones(&mut attention, &contacts);
            }
            Ok(attention)
        })
        .await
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

/// Returns the open items within `clearance` whose alerts match `filter`, without telephone numbers.
pub(super) fn open_items(
    inner: &Inner,
    situation: &Situation,
    clearance: Tlp,
    filter: Option<&Filter>,
) -> anyhow::Result<Attention> {
    let (config, now) = (inner.config.borrow().attention, wall());
    let mut cache = inner.attention.0.lock();
    let inputs = Some((situation.frontiers.trust.charter().current().epoch, config));
    if cache.inputs != inputs {
        *cache = CacheState {
            inputs,
            entries: HashMap::new(),
        };
    }
    let mut list = List::default();
    let rows = candidates(inner, &mut cache, &mut list.attention.truncated, |row| {
        row.summary.tlp <= clearance
            && filter.is_none_or(|filter| filter.matches_summary(&row.summary))
    });
    let (views, mut reads_left) = (&inner.shared.views, VIEWS_READ_MAX);
    let snapshot = views.reader.snapshot()?;
    for row in &rows {
        let mut kinds = possible_kinds(row, inner.member, situation, config, now);
        if !row.summary.contents.has_responses && !kinds.any(|kind| list.has_room(kind)) {
            continue;
        }
        if cache
            .entries
            .get(&row.record)
            .is_none_or(|entry| entry.latest != row.latest)
        {
            let Some(left) = reads_left.checked_sub(1) else {
                list.attention.truncated = true;
                continue;
            };
            reads_left = left;
            let entry = match derive(inner, &snapshot, situation, config, row) {
                Ok(Some(entry)) => entry,
                Ok(None) => continue,
                Err(error) if error.is_io() => return Err(error.into()),
                // Corruption is reported in the node's status. It must not hide the other items.
                Err(_) => {
                    list.attention.truncated = true;
                    continue;
                }
            };
            cache.entries.insert(row.record, entry);
        }
        let Some(entry) = cache.entries.get_mut(&row.record) else {
            continue;
        };
        let items = current_items(inner, &snapshot, situation, row, entry, now)?;
        if let Some(filter) = filter.filter(|filter| filter.needs_view() && !items.is_empty())
            && !views
                .list_item(&snapshot, row.record, row.latest)?
                .is_some_and(|it| filter.matches_view(&it.at(now).1))
        {
            continue;
        }
        // A sink must not send what an origin in quarantine has written.
        if filter.is_some()
            && !items.is_empty()
            && inner
                .shared
                .origin_filter
                .rule_for(views, &snapshot, row.record, row.latest)?
                .is_some()
        {
            continue;
        }
        // The label may have been raised since the row was read.
        items
            .into_iter()
            .filter(|item| item.tlp <= clearance)
            .for_each(|item| list.push(item));
    }
    Ok(list.attention)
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

/// Returns the rows of the alerts that can have items, most urgent first, and drops the cache entries of removed alerts.
fn candidates(
    inner: &Inner,
    cache: &mut CacheState,
    is_truncated: &mut bool,
    is_selected: impl Fn(&ListRow) -> bool,
) -> Vec<ListRow> {
    let listing = inner.shared.listing.read();
    cache
        .entries
        .retain(|record, _| listing.get(*record).is_some());
    let mut by_urgency: [(Vec<ListRow>, usize); lists::URGENCY_RANKS] = Default::default();
    for row in listing.newest_first(None) {
        let summary = &row.summary;
        let (Some(class), Some(kind)) = (summary.class, summary.alert_kind) else {
            continue;
        };
        let has_responses = summary.contents.has_responses;
        if !(has_responses || is_announced(class, kind)) || summary.is_exercise || !is_selected(row)
        {
            continue;
        }
        let (rows, unanswered) = &mut by_urgency[lists::urgency(summary)];
        *unanswered += usize::from(!has_responses);
        if has_responses || *unanswered <= UNANSWERED_MAX {
            rows.push(*row);
        } else {
            *is_truncated |= !summary.status.is_terminal() && !summary.is_expired;
        }
    }
    by_urgency
        .into_iter()
        .rev()
        .flat_map(|(rows, _)| rows)
        .collect()
}

/// Returns the kinds of item that the alert of `row` can have if it has no responses. They decide whether it is read.
fn possible_kinds(
    row: &ListRow,
    own: MemberCode,
    situation: &Situation,
    config: AttentionConfig,
    now: WallMs,
) -> impl Iterator<Item = AttentionKind> {
    let (is_own, deadline_ms) = (
        row.summary.owner == own,
        row.summary
            .class
            .and_then(|class| config.deadline_ms(class)),
    );
    let may_be_overdue =
        deadline_ms.is_some_and(|ms| row.latest != row.created || row.latest_at.plus(ms) <= now);
    let kinds = [
        (AttentionKind::New, !is_own),
        (AttentionKind::Ended, is_own && row.latest != row.created),
        (AttentionKind::Overdue, is_own && may_be_overdue),
        (
            AttentionKind::Undelivered,
            is_own && !situation.unreachable.is_empty(),
        ),
    ];
    kinds
        .into_iter()
        .filter_map(|(kind, is_possible)| is_possible.then_some(kind))
}

/// Applies the rules to the alert of `row`. Returns `None` if it is no longer visible.
fn derive(
    inner: &Inner,
    snapshot: &Snapshot,
    Situation { frontiers, .. }: &Situation,
    config: AttentionConfig,
    row: &ListRow,
) -> vatra_projection::Result<Option<Entry>> {
    let Some(View::Alert(alert)) = inner.shared.views.view(snapshot, row.record)? else {
        return Ok(None);
    };
    let stored_at = snapshot
        .stream_row(row.created)?
        .map(|first| first.received);
    let received_at = stored_at.map_or(row.latest_at, |at| {
        inner
            .current_listing()
            .corrections()
            .local_time(row.created, at)
    });
    let read: &dyn Fn() -> History = &|| History::read(&inner.shared.views, snapshot, row.record);
    let rules = Rules {
        alert: &alert,
        own: inner.member,
        received_at,
        history: LazyCell::new(read),
    };
    let readers = || frontiers.other_readers(alert.audience.as_ref());
    let responders = Vec::from_iter(
        readers().filter(|member| frontiers.trust.charter().current().is_full_member(*member)),
    );
    Ok(Some(Entry {
        latest: row.latest,
        items: [
            rules.changes(),
            rules.requests(),
            rules.deadlines(&responders, config),
        ]
        .concat()
        .into(),
        ends_at: if alert.status.is_terminal() {
            Some(alert.modified_at.to_ms())
        } else {
            alert.expires
        },
        calls: rules
            .calls(readers())
            .filter(|_| frontiers.may_be_missing(row))
            .map(Box::new),
    }))
}

/// Returns the items of `entry` that apply at `now` and in `situation`.
fn current_items(
    inner: &Inner,
    snapshot: &Snapshot,
    Situation {
        frontiers,
        unreachable,
        quarantined,
    }: &Situation,
    row: &ListRow,
    entry: &mut Entry,
    now: WallMs,
) -> anyhow::Result<Vec<AttentionItem>> {
    let is_expired = row.summary.is_expired;
    let mut cut_off = Vec::new();
    let is_overdue = |item: &AttentionItem| item.kind == AttentionKind::Overdue;
    let may_need_call = entry
        .calls
        .as_ref()
        .is_some_and(|calls| calls.members.iter().any(|it| unreachable.contains(it)))
        || (!unreachable.is_empty() && entry.items.iter().any(is_overdue));
    if may_need_call
        && !is_expired
        && let Some(item) = inner
            .shared
            .views
            .list_item(snapshot, row.record, row.latest)?
    {
        cut_off = frontiers.lacking(&item);
        if cut_off.is_empty() {
            entry.calls = None;
        }
        cut_off.retain(|member| unreachable.contains(member));
    }
    let applies = |item: &&AttentionItem| match (item.kind, item.member) {
        (AttentionKind::New, _) => entry
            .ends_at
            .is_none_or(|end| now < end.plus(ENDED_UNSEEN_MS)),
        // A member cannot acknowledge an alert that has not reached it.
        (AttentionKind::Overdue, Some(member)) => {
            item.at <= now && !is_expired && !cut_off.contains(&member)
        }
        (_, Some(member)) => !quarantined.contains(&member),
        _ => true,
    };
    let mut items = Vec::from_iter(entry.items.iter().filter(applies).cloned());
    if let Some(calls) = &entry.calls {
        items.extend(
            calls
                .members
                .iter()
                .filter(|member| cut_off.contains(member))
                .map(|member| calls.item(*member)),
        );
    }
    Ok(items)
}
