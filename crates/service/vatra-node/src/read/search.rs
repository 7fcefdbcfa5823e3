//! Searches and indicator lookups. The index yields candidates, and the caller's scope decides which of them count.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vatra_api_types::limits::{LOOKUP_ALERTS_MAX, LOOKUP_MATCHES_MAX};
use vatra_api_types::{
    IndicatorMatch, IndicatorRelation, LookupItem, LookupResult, MemberSighting, ServiceError,
    ServiceErrorKind,
};
use vatra_formats::indicators::observables;
use vatra_projection::listing::{ListRow, Listing};
use vatra_protocol::{Position, RecordId};
use vatra_runtime::threads::search_index::IndexSnapshot;
use vatra_schema::enums::{SightingKind, Tlp};
use vatra_schema::observable::Observable;
use vatra_schema::view::View;
use vatra_search::{Hit, IndexError, Lookup, Query, Relation, Value, sighted_indicators};

use super::blocklist_index::BlocklistIndex;
use super::blocklists::LookupLists;
use super::query::{ListQuery, LookupQuery};
use super::visible_records::VisibleRecords;

/// Number of index matches that reading the sightings of one alert counts as.
const SIGHTINGS_COST: usize = 100;

/// Maximum duration of a lookup. Matches that the client may not see are not counted, so only this bounds their cost.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(20);

/// The alerts that the index has found, whether or not the caller sees them.
pub(super) struct Found {
    /// The positions at which the alerts were created, newest first.
    pub(super) created: Vec<Position>,
    pub(super) is_index_behind: bool,
}

impl VisibleRecords<'_> {
    /// Evaluates the text and indicator conditions of `query`, and removes the text conditions from it. Returns `None`
    /// if it has neither.
    pub(super) fn take_search(&self, query: &mut ListQuery) -> anyhow::Result<Option<Found>> {
        let texts = query.filter.take_text();
        if texts.is_empty() && query.indicator.is_none() {
            return Ok(None);
        }

        let mut wanted = Query::default();
        for text in &texts {
            wanted.and_text(text);
        }
        if let Some(value) = &query.indicator {
            wanted.and_indicator(Value::parse(value));
        }

        let is_first_page = query.before.is_none();
        Ok(Some(self.find(&wanted, is_first_page)?))
    }

    /// Visits the rows of the alerts that link to `alert`, newest first, like [`VisibleRecords::scan`]. Returns whether
    /// the index was behind the store.
    pub(crate) fn scan_links_to(
        &self,
        alert: RecordId,
        mut visit: impl FnMut(&ListRow),
    ) -> anyhow::Result<bool> {
        let mut query = Query::default();
        query.and_link_to(alert);
        let found = self.find(&query, true)?;

        let _ = self.scan_positions(&found.created, |row| {
            visit(row);
            ControlFlow::Continue(())
        });
        Ok(found.is_index_behind)
    }

    /// Looks up indicator values. Fails with a [`ServiceError`] if they have too many matches.
    pub(super) fn look_up(
        &self,
        query: &LookupQuery,
        index: &Arc<BlocklistIndex>,
    ) -> anyhow::Result<LookupResult> {
        let IndexSnapshot {
            searchers,
            is_behind,
        } = self.index_snapshot(true)?;
        let result = LookupResult {
            tlp: Tlp::Clear,
            items: Vec::new(),
            unrecognised: Vec::new(),
            index_behind: is_behind,
        };
        let mut matcher = Matcher {
            blocklists: LookupLists::new(index, self)?,
            records: self,
            query,
            sightings: BTreeMap::new(),
            budget: LOOKUP_MATCHES_MAX,
            result,
        };

        let lookups: Result<Vec<_>, _> =
            searchers.iter().map(|searcher| searcher.lookup()).collect();
        let is_complete = match lookups {
            Ok(mut lookups) => matcher.run(&mut lookups),
            Err(error) => Err(error.into()),
        };

        match is_complete {
            Ok(true) => {}
            Ok(false) => {
                let error = ServiceError::new(
                    ServiceErrorKind::Invalid,
                    "values match too many indicators",
                )
                .with_field("values")
                .with_limit(LOOKUP_MATCHES_MAX as u64)
                .with_remedy(
                    "look up fewer values at a time, and omit wide networks and common domains",
                );
                return Err(error.into());
            }
            Err(error) => {
                self.search.report_failure(error.downcast::<IndexError>()?);
                matcher.result.index_behind = true;
            }
        }

        Ok(matcher.result)
    }

    /// Returns the alerts that match `wanted`. If `may_wait` is set, waits briefly for the index to catch up.
    fn find(&self, wanted: &Query, may_wait: bool) -> anyhow::Result<Found> {
        let IndexSnapshot {
            searchers,
            mut is_behind,
        } = self.index_snapshot(may_wait)?;

        let mut created = Vec::new();
        for searcher in searchers {
            match searcher.find(wanted) {
                Ok(keys) => created.extend(keys.into_iter().map(Position)),
                Err(error) => {
                    self.search.report_failure(error);
                    is_behind = true;
                }
            }
        }

        created.sort_unstable_by_key(|position| Reverse(*position));
        Ok(Found {
            created,
            is_index_behind: is_behind,
        })
    }

    fn index_snapshot(&self, may_wait: bool) -> anyhow::Result<IndexSnapshot> {
        // Ask the store, because a write is acknowledged before the driver announces its position.
        let position = self.views.reader.last_position()?;
        Ok(self.search.snapshot(position, may_wait))
    }
}

/// A member's sighting, with the values that it refers to.
type Sighting = (MemberSighting, Vec<Observable>);

/// The state of one lookup request.
struct Matcher<'a> {
    records: &'a VisibleRecords<'a>,
    query: &'a LookupQuery,
    blocklists: LookupLists<'a>,
    /// The sightings of each alert that has been read.
    sightings: BTreeMap<RecordId, Vec<Sighting>>,
    /// The number of index matches that the request may still examine.
    budget: usize,
    result: LookupResult,
}

impl Matcher<'_> {
    /// Looks up all values. Returns `false` if the budget is exhausted.
    fn run(&mut self, lookups: &mut [Lookup<'_>]) -> anyhow::Result<bool> {
        let started = Instant::now();
        let query = self.query;
        let mut hits = Vec::new();

        for text in &query.values {
            let value = Value::parse(text);

            // Counting hidden matches would let a client test values against sealed alerts by approaching the limit.
            let is_visible = |key| {
                self.matching_row(&self.records.lock_listing(), key)
                    .is_some()
            };
            for lookup in &mut *lookups {
                let time_max = LOOKUP_TIME_MAX + self.blocklists.waited;
                let is_exhausted = self.budget == 0 || started.elapsed() > time_max;
                if is_exhausted || !lookup.find(&value, &is_visible, &mut hits, self.budget)? {
                    return Ok(false);
                }
            }
            self.budget -= hits.len();

            let rows = self.take_closest(&mut hits);
            if !rows.is_empty() {
                let item = self.item(text, &value, rows)?;
                self.result.items.push(item);
            } else if value.recognised().is_none() {
                self.result.unrecognised.push(text.clone());
            }
        }

        Ok(self.budget > 0)
    }

    /// Returns the row for a key of the index, if the caller sees it and it matches the query's filter.
    fn matching_row(&self, listing: &Listing, key: u64) -> Option<ListRow> {
        let row = listing.created_at(Position(key))?;
        let is_match =
            self.records.scope.shows_row(row) && self.query.filter.matches_summary(&row.summary);
        is_match.then_some(*row)
    }

    /// Takes the hits, and returns the closest one in each alert that the client may see.
    fn take_closest(&self, hits: &mut Vec<Hit>) -> Vec<(Hit, ListRow)> {
        if hits.is_empty() {
            return Vec::new();
        }

        hits.sort_by_key(|hit| (hit.key, hit.relation, hit.is_context));
        hits.dedup_by(|farther, closest| {
            let is_same_alert = farther.key == closest.key;
            closest.has_sighting |= is_same_alert && farther.has_sighting;
            is_same_alert
        });

        let listing = self.records.lock_listing();
        let mut rows = Vec::new();
        for hit in hits.drain(..) {
            if let Some(row) = self.matching_row(&listing, hit.key) {
                rows.push((hit, row));
            }
        }

        rows
    }

    fn item(
        &mut self,
        text: &str,
        value: &Value,
        mut rows: Vec<(Hit, ListRow)>,
    ) -> anyhow::Result<LookupItem> {
        let has_ended = |row: &ListRow| row.summary.is_expired || row.summary.status.is_terminal();
        rows.sort_by_key(|(hit, row)| (hit.relation, has_ended(row), Reverse(hit.key)));

        let blocking = self.blocklists.blocking(value.recognised(), &rows)?;
        let total = rows.len() as u64;
        let mut alerts = Vec::new();
        let mut reported_by = BTreeSet::new();
        let mut sighted_by = BTreeSet::new();
        for (hit, row) in rows {
            let sightings = if hit.has_sighting {
                self.sightings_of(row.record, value)?
            } else {
                Vec::new()
            };
            for sighting in sightings.iter().filter(|sighting| sighting.positive) {
                sighted_by.insert(sighting.member);
            }

            reported_by.insert(row.summary.owner);
            self.result.tlp = self.result.tlp.max(row.summary.tlp);
            if alerts.len() < LOOKUP_ALERTS_MAX {
                alerts.push(indicator_match(hit, &row, sightings));
            }
        }

        Ok(LookupItem {
            value: text.to_owned(),
            normalised: value.recognised().map(Observable::to_string),
            reported_by: reported_by.into_iter().collect(),
            sighted_by: sighted_by.into_iter().collect(),
            blocking,
            total,
            alerts,
        })
    }

    /// Returns the sightings of the indicators of `alert` that are related to `value`.
    fn sightings_of(
        &mut self,
        alert: RecordId,
        value: &Value,
    ) -> anyhow::Result<Vec<MemberSighting>> {
        if !self.sightings.contains_key(&alert) {
            if self.budget == 0 {
                return Ok(Vec::new());
            }

            self.budget = self.budget.saturating_sub(SIGHTINGS_COST);
            let sightings = self.read_sightings(alert)?;
            self.sightings.insert(alert, sightings);
        }

        let all = &self.sightings[&alert];
        self.budget = self.budget.saturating_sub(all.len());

        let mut related = Vec::new();
        for (sighting, observables) in all {
            if observables
                .iter()
                .any(|observable| value.relation_of(observable).is_some())
            {
                related.push(sighting.clone());
            }
        }

        Ok(related)
    }

    fn read_sightings(&self, id: RecordId) -> anyhow::Result<Vec<Sighting>> {
        let alert = match self
            .records
            .views
            .whole_view(&*self.records.snapshot()?, id)
        {
            Ok(Some(View::Alert(alert))) => alert,
            Err(error) if error.is_io() => return Err(error.into()),
            _ => return Ok(Vec::new()),
        };
        if !self.records.shows(alert.tlp) {
            return Ok(Vec::new());
        }

        let mut sightings = Vec::new();
        for (member, sighting, indicator) in sighted_indicators(&alert) {
            let sighting = MemberSighting {
                member,
                kind: sighting.kind.unwrap_or(SightingKind::Seen),
                positive: sighting.is_positive(),
                count: sighting.count,
                last_seen: sighting.last_seen,
            };
            sightings.push((sighting, observables(indicator)));
        }

        Ok(sightings)
    }
}

fn indicator_match(hit: Hit, row: &ListRow, sightings: Vec<MemberSighting>) -> IndicatorMatch {
    let relation = match hit.relation {
        Relation::Exact => IndicatorRelation::Exact,
        Relation::Covers => IndicatorRelation::Covers,
        Relation::Within => IndicatorRelation::Within,
    };

    IndicatorMatch {
        id: row.record,
        owner: row.summary.owner,
        status: row.summary.status,
        expired: row.summary.is_expired,
        severity: row.summary.severity,
        tlp: row.summary.tlp,
        relation,
        covered_by: hit.covered_by.map(|indicator| indicator.to_string()),
        context_only: hit.is_context,
        sightings,
    }
}
