//! One evaluation of the items of alerts, for one caller.

use std::collections::{BTreeMap, HashMap};

use vatra_api_types::limits::{ACKNOWLEDGED_ITEMS_MAX, ATTENTION_KIND_ITEMS_MAX};
use vatra_api_types::{Attention, AttentionItem, AttentionKind};
use vatra_config::AttentionConfig;
use vatra_formats::export::blocklist::Excess;
use vatra_projection::listing::ListRow;
use vatra_protocol::{MemberCode, Position, WallMs};
use vatra_schema::enums::Severity;
use vatra_schema::view::{AttentionLevel, Summary};

use super::budgets::{BudgetItems, Unreadable};
use super::derived::{Derived, derive};
use super::history::History;
use super::inputs::{Selection, SinkScope, Situation};
use super::requests;
use super::subject::Subject;
use crate::desk::notes::{ClearedTopics, cause_of};
use crate::desk::queues::{Next, Queues};
use crate::read::VisibleRecords;
use crate::records::announced_exercises;

/// Maximum number of alerts of one queue that one request reads. The next request continues with the others.
const QUEUE_READS_MAX: usize = 2_000;
/// Maximum number of alerts without responses that are examined in one queue.
const QUEUE_ALERTS_MAX: usize = 2_000;
/// Time for which an alert that ended before we responded, or that was removed, stays listed: seven days.
const ENDED_MS: u64 = 7 * 24 * 3_600_000;
/// Time after which a change counts as undelivered even to a member that is reachable.
const DELIVERY_MS: u64 = 120_000;

/// The result of an [`Evaluation`].
pub(super) struct Evaluated {
    pub(super) attention: Attention,
    /// The number of urgent items that were omitted because their pages are held.
    pub(super) held: usize,
}

pub(super) struct Evaluation<'a> {
    pub(super) records: &'a VisibleRecords<'a>,
    pub(super) situation: &'a Situation,
    pub(super) sink: Option<&'a SinkScope>,
    pub(super) selection: Selection,
    pub(super) config: AttentionConfig,
    pub(super) own: MemberCode,
    pub(super) now: WallMs,
    /// The time of the other members, if none of them agrees with this node's clock.
    pub(super) disputed_time: Option<WallMs>,
}

/// The work that has been spent on one queue.
#[derive(Default)]
struct Effort {
    reads: usize,
    examined: usize,
}

impl Evaluation<'_> {
    /// Lists the items. `cleared` has the topics that were cleared without an alert, and `last_call_at` is the time of the
    /// desk's last telephone call.
    pub(super) fn run(
        &self,
        unsettled: &mut Queues,
        cache: &mut HashMap<Position, Derived>,
        cleared: &ClearedTopics,
        last_call_at: Option<WallMs>,
    ) -> anyhow::Result<Evaluated> {
        let with_exercises = self
            .sink
            .is_some_and(|sink| sink.filter.has("realm") || sink.filter.has("exercise"));
        let mut attention = Attention::default();
        let mut counts = BTreeMap::new();
        let mut efforts = BTreeMap::<_, Effort>::new();
        let mut exercises = None;
        let mut held = 0;

        unsettled.walk(self.records, with_exercises, |queue, row| {
            let effort = efforts.entry(queue).or_default();
            if effort.reads == QUEUE_READS_MAX
                || (effort.examined == QUEUE_ALERTS_MAX && !queue.has_activity)
            {
                attention.truncated = true;
                return Ok(Next::SkipQueue);
            }

            effort.reads += usize::from(!cache.contains_key(&row.created));
            let Some(derived) = self.cached(row, cache, cleared)? else {
                attention.truncated = true;
                return Ok(Next::Continue);
            };

            self.remove_obsolete(row, derived, cleared)?;
            if row.summary.is_exercise {
                let exercises = match &exercises {
                    Some(known) => known,
                    None => exercises.insert(announced_exercises(self.records)?.value),
                };
                derived.limit_to_exercise(exercises);
            }
            if derived.items.is_empty() && derived.deliveries.is_empty() {
                cache.remove(&row.created);
                return Ok(Next::Settle);
            }

            effort.examined += 1;
            let mut due = self.due_items(row, derived);
            due.retain(|item| self.selection.includes(item));
            let has_moved = due.iter().any(|item| is_change_of_place(item));
            if due.is_empty() || !self.is_selected(row, has_moved)? {
                return Ok(Next::Continue);
            }

            let listed = attention.items.len();
            let mut has_held_item = false;
            for item in due {
                let mut item = item.clone();
                if self.is_expired(row, derived) {
                    item.set_urgent(false);
                } else if derived.is_imminent(&item, self.now) {
                    item.set_urgent(true);
                } else if let Some(end) = self.end_of_pause(&item, derived, last_call_at) {
                    item.set_urgent(false);
                    item.paused_until = Some(end);
                }

                let urgent = item.urgent;
                if self.is_held(&item, derived) {
                    has_held_item = true;
                    held += usize::from(urgent && !item.exercise);
                    continue;
                }

                let count = counts
                    .entry((
                        item.kind,
                        urgent,
                        item.is_extreme(),
                        item.exercise,
                        item.member.unwrap_or(item.owner),
                    ))
                    .or_insert(0);
                *count += 1;

                let is_excess = match self.selection {
                    Selection::Overview => *count > ATTENTION_KIND_ITEMS_MAX,
                    Selection::Unacknowledged => attention.items.len() == ACKNOWLEDGED_ITEMS_MAX,
                };
                if is_excess {
                    attention.truncated = true;
                } else {
                    attention.items.push(item);
                }
            }

            // The older alerts of such a queue have the same kinds of item. Among warnings, an older one may be imminent.
            let is_uniform = !queue.has_activity && !may_be_imminent(&row.summary);
            let is_full = attention.items.len() == listed && is_uniform && !has_held_item;
            Ok(if is_full {
                Next::SkipQueue
            } else {
                Next::Continue
            })
        })?;

        Ok(Evaluated { attention, held })
    }

    /// Returns the time at which the call `item` pages again, if it is paused. Every further call prolongs the pause.
    fn end_of_pause(
        &self,
        item: &AttentionItem,
        derived: &Derived,
        last_call_at: Option<WallMs>,
    ) -> Option<WallMs> {
        let paused_at = *derived.pauses.get(&item.key)?;
        let pause_ms = self.config.deadline_ms(AttentionLevel::Urgent)?;

        let end = paused_at
            .max(last_call_at.unwrap_or_default())
            .plus(pause_ms);
        (self.now < end).then_some(end)
    }

    pub(super) fn over_budget(
        &self,
        excess: &Excess,
        cache: &mut BudgetItems,
    ) -> anyhow::Result<Option<AttentionItem>> {
        let Some(row) = self.records.row(excess.alert) else {
            return Ok(None);
        };
        if !self.is_selected(&row, false)? {
            return Ok(None);
        }

        let item = cache.item(excess, row.created, row.summary.tlp, || {
            let alert = self
                .records
                .alert(excess.alert)
                .ok()
                .flatten()
                .ok_or(Unreadable)?;
            let read_history = &|| History::read(self.records, &alert);
            let subject = Subject::new(&alert, self.own, row.latest_at, read_history);
            Ok(requests::over_budget(&subject))
        });

        // The label may have been raised since the row was read.
        Ok(item.filter(|item| self.records.shows(item.tlp)))
    }

    /// Returns what is derived from the alert of `row`, or `None` if it cannot be read.
    fn cached<'c>(
        &self,
        row: &ListRow,
        cache: &'c mut HashMap<Position, Derived>,
        cleared: &ClearedTopics,
    ) -> anyhow::Result<Option<&'c mut Derived>> {
        if !cache.contains_key(&row.created) {
            match derive(
                self.records,
                row,
                self.own,
                &self.situation.frontiers,
                self.config,
                cleared,
            ) {
                Ok(derived) => cache.extend(derived.map(|derived| (row.created, derived))),
                Err(error) if error.is_io() => return Err(error.into()),
                // Corruption is reported in the node's status. It must not hide the other items.
                Err(_) => {}
            }
        }

        Ok(cache.get_mut(&row.created))
    }

    /// Returns whether the alert of `row` has expired for the desk.
    fn is_expired(&self, row: &ListRow, derived: &Derived) -> bool {
        let may_be_valid = match (&derived.missed_validity, self.disputed_time) {
            (Some(validity), Some(time)) => validity.contains(&time),
            _ => false,
        };

        row.summary.is_expired && !may_be_valid
    }

    /// Removes what can never apply again unless the alert changes.
    fn remove_obsolete(
        &self,
        row: &ListRow,
        derived: &mut Derived,
        cleared: &ClearedTopics,
    ) -> anyhow::Result<()> {
        let is_old = derived
            .ends_at
            .is_some_and(|end| end.plus(ENDED_MS) <= self.records.expiry_time);
        let is_over = self.is_expired(row, derived) || row.summary.status.is_terminal();
        derived.items.retain(|item| match item.kind {
            AttentionKind::New | AttentionKind::Rescheduled => !(is_old && is_over),
            AttentionKind::Removed => {
                !is_old && !is_removal_cleared(item, derived.responded_at, cleared)
            }
            AttentionKind::Overdue => !row.summary.is_expired,
            _ => true,
        });

        let frontiers = &self.situation.frontiers;
        if row.summary.is_expired || !frontiers.may_be_missing(row) {
            derived.deliveries.clear();
        }
        // If the alert has become unreadable, its deliveries stay open, and it must not hide the other items.
        if !derived.deliveries.is_empty()
            && let Some(alert) = self
                .records
                .list_item(row)
                .or_else(|error| if error.is_io() { Err(error) } else { Ok(None) })?
        {
            let lacking = frontiers.lacking(&alert);
            derived
                .deliveries
                .retain(|delivery| match &delivery.request {
                    Some(entries) => !entries
                        .iter()
                        .all(|entry| frontiers.has_entry(delivery.to, entry)),
                    None if delivery.is_to_newcomer && frontiers.predates(&alert, delivery.to) => {
                        false
                    }
                    None => lacking.contains(&delivery.to),
                });
        }

        Ok(())
    }

    fn due_items<'d>(&self, row: &ListRow, derived: &'d Derived) -> Vec<&'d AttentionItem> {
        let is_late = row.latest_at.plus(DELIVERY_MS) <= self.now;
        let undelivered = derived
            .deliveries
            .iter()
            .filter(|_| self.situation.is_known)
            .filter(|delivery| is_late || self.situation.unreachable.contains(&delivery.to));
        let undelivered = undelivered.map(|delivery| &delivery.item);

        // A member cannot acknowledge an alert that has not reached it.
        let is_due = |item: &&AttentionItem| {
            item.kind != AttentionKind::Overdue
                || (item.at <= self.now
                    && undelivered.clone().all(|other| other.member != item.member))
        };
        let items = derived
            .items
            .iter()
            .filter(is_due)
            .chain(undelivered.clone());

        // The label may have been raised since the row was read.
        items.filter(|item| self.records.shows(item.tlp)).collect()
    }

    fn is_held(&self, item: &AttentionItem, derived: &Derived) -> bool {
        let open_pages = self.sink.and_then(|sink| sink.open_pages.as_ref());
        let (Some(catch_up), Some(open_pages)) = (&self.situation.catch_up, open_pages) else {
            return false;
        };

        catch_up.predates_start(item, derived.known_since) && !open_pages.contains(item)
    }

    /// Returns whether the sink receives the items of an alert. One that `has_moved` since we acknowledged it may have
    /// left the sink's place, where people still act on it.
    fn is_selected(&self, row: &ListRow, has_moved: bool) -> anyhow::Result<bool> {
        let Some(SinkScope {
            filter, clearance, ..
        }) = self.sink
        else {
            return Ok(true);
        };

        // A match would tell the receiver something about an alert that it may not read.
        if row.summary.tlp > *clearance {
            return Ok(filter.matches_realm(&row.summary));
        }
        if !filter.matches_summary(&row.summary) {
            return Ok(false);
        }
        if !filter.needs_view() || row.is_hidden || (has_moved && filter.has("place")) {
            return Ok(true);
        }

        match self.records.list_item(row) {
            Ok(item) => Ok(item.is_some_and(|item| filter.matches_view(&item.at(self.now).1))),
            Err(error) if error.is_io() => Err(error.into()),
            // A corrupt alert may match, and it must not keep the other alerts from being paged.
            Err(_) => Ok(true),
        }
    }
}

/// Returns whether the desk has cleared the removal that `item` reports.
///
/// A removal by the charter has nothing that identifies it. It counts as cleared unless we have responded again since.
fn is_removal_cleared(
    item: &AttentionItem,
    responded_at: Option<WallMs>,
    cleared: &ClearedTopics,
) -> bool {
    let Some(cleared) = cleared.get(item.topic()) else {
        return false;
    };

    match cause_of(item) {
        Some(cause) => cleared.causes.contains(&cause),
        None => responded_at.is_none_or(|at| at <= cleared.at),
    }
}

/// Returns whether an alert may be a warning that becomes urgent before its onset.
fn may_be_imminent(summary: &Summary) -> bool {
    let is_active = !summary.status.is_terminal() && !summary.is_expired;
    is_active && summary.attention == AttentionLevel::Normal && summary.severity >= Severity::Severe
}

fn is_change_of_place(item: &AttentionItem) -> bool {
    item.kind == AttentionKind::Changed
        && item
            .fields
            .iter()
            .any(|field| field == "areas" || field == "countries")
}
