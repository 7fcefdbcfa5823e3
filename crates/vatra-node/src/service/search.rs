//! Searches and indicator lookups. The index yields candidates, and the listing decides which of them a client may see.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use vatra_api::{ListQuery, LookupQuery};
use vatra_api_types::limits::{LOOKUP_ALERTS_MAX, LOOKUP_MATCHES_MAX};
use vatra_api_types::{
    IndicatorMatch, IndicatorRelation, LookupItem, LookupResult, MemberSighting, ServiceError,
    ServiceErrorKind,
};
use vatra_formats::indicators::observables;
use vatra_model::observable::Observable;
use vatra_model::schema::enums::{SightingKind, Tlp};
use vatra_model::view::View;
use vatra_model::{Position, RecordId};
use vatra_projection::listing::ListRow;
use vatra_search::{Hit, IndexError, Lookup, Query, Relation, Value, sighted_indicators};

use super::Inner;
use crate::runtime::search_index::IndexSnapshot;

/// Number of index matches that reading the sightings of one alert counts as.
const SIGHTINGS_COST: usize = 100;

/// Maximum duration of a lookup. Matches that the client may not see are not counted, so only this bounds their cost.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(20);

/// The alerts that match the text and indicator conditions of a list.
pub(super) struct Found {
    /// The positions at which the alerts were created, newest first.
    pub(super) created: Vec<Position>,
    pub(super) is_index_behind: bool,
}

fn snapshot(inner: &Inner, may_wait: bool) -> anyhow::Result<IndexSnapshot> {
    // Ask the store, because a write is acknowledged before the driver announces its position.
    Ok(inner
        .shared
        .search
        .snapshot(inner.shared.views.reader.last_position()?, may_wait))
}

/// Evaluates the text and indicator conditions of `query` and removes them from it. Returns `None` if it has none.
pub(super) fn find(inner: &Inner, query: &mut ListQuery) -> anyhow::Result<Option<Found>> {
    let (texts, mut wanted) = (query.filter.take_text(), Query::default());
    if texts.is_empty() && query.indicator.is_none() {
        return Ok(None);
    }
    texts.iter().for_each(|text| wanted.and_text(text));
    query
        .indicator
        .iter()
        .for_each(|value| wanted.and_indicator(Value::parse(value)));
    evaluate(inner, &wanted, query.before.is_none()).map(Some)
}

/// Returns the alerts that match `wanted`. If `may_wait` is set, waits briefly for the index to catch up.
pub(super) fn evaluate(inner: &Inner, wanted: &Query, may_wait: bool) -> anyhow::Result<Found> {
    let IndexSnapshot {
        searchers,
        mut is_behind,
    } = snapshot(inner, may_wait)?;
    let mut created = Vec::new();
    for searcher in searchers {
        match searcher.find(wanted) {
            Ok(keys) => created.extend(keys.into_iter().map(Position)),
            Err(error) => {
                inner.shared.search.report_failure(error);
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

/// Looks up indicator values. The inner error reports a request with too many matches.
pub(super) fn lookup(
    inner: &Inner,
    query: &LookupQuery,
) -> anyhow::Result<Result<LookupResult, ServiceError>> {
    let IndexSnapshot {
        searchers,
        is_behind,
    } = snapshot(inner, true)?;
    let result = LookupResult {
        tlp: Tlp::Clear,
        items: Vec::new(),
        unrecognised: Vec::new(),
        index_behind: is_behind,
    };
    let mut matcher = Matcher {
        inner,
        query,
        sightings: BTreeMap::new(),
        budget: LOOKUP_MATCHES_MAX,
        result,
    };
    let lookups = searchers
        .iter()
        .map(|searcher| searcher.lookup())
        .collect::<Result<Vec<_>, _>>();
    match lookups
        .map_err(anyhow::Error::new)
        .and_then(|mut lookups| matcher.run(&mut lookups))
    {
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
            return Ok(Err(error));
        }
        Err(error) => {
            inner
                .shared
                .search
                .report_failure(error.downcast::<IndexError>()?);
            matcher.result.index_behind = true;
        }
    }
    Ok(Ok(matcher.result))
}

fn may_see(query: &LookupQuery, row: &ListRow) -> bool {
    row.withheld_by.is_none()
        && row.summary.tlp <= query.clearance
        && query.filter.matches_summary(&row.summary)
}

/// The state of one lookup request.
struct Matcher<'a> {
    inner: &'a Inner,
    query: &'a LookupQuery,
    /// The sightings of each alert that has been read, with the values that they refer to.
    sightings: BTreeMap<RecordId, Vec<(MemberSighting, Vec<Observable>)>>,
    /// The number of index matches that the request may still examine.
    budget: usize,
    result: LookupResult,
}

impl Matcher<'_> {
    /// Looks up all values. Returns `false` if the budget is exhausted.
    fn run(&mut self, lookups: &mut [Lookup<'_>]) -> anyhow::Result<bool> {
        let (mut hits, started, inner, query) =
            (Vec::new(), Instant::now(), self.inner, self.query);
        // Counting hidden matches would let a client test values against sealed alerts by approaching the limit.
        let is_visible = |key| {
            inner
                .shared
                .listing
                .read()
                .created_at(Position(key))
                .is_some_and(|row| may_see(query, row))
        };
        for text in &self.query.values {
            let value = Value::parse(text);
            for lookup in &mut *lookups {
                if self.budget == 0
                    || started.elapsed() > LOOKUP_TIME_MAX
                    || !lookup.find(&value, &is_visible, &mut hits, self.budget)?
                {
                    return Ok(false);
                }
            }
            self.budget -= hits.len();
            let rows = self.visible(&mut hits);
            if !rows.is_empty() {
                let item = self.item(text, &value, rows)?;
                self.result.items.push(item);
            } else if value.recognised().is_none() {
                self.result.unrecognised.push(text.clone());
            }
        }
        Ok(self.budget > 0)
    }

    /// Takes the hits, and returns the closest one in each alert that the client may see.
    fn visible(&self, hits: &mut Vec<Hit>) -> Vec<(Hit, ListRow)> {
        if hits.is_empty() {
            return Vec::new();
        }
        hits.sort_by_key(|hit| (hit.key, hit.relation, hit.is_context));
        hits.dedup_by(|farther, closest| {
            let is_same_alert = farther.key == closest.key;
            closest.has_sighting |= is_same_alert && farther.has_sighting;
            is_same_alert
        });
        let listing = self.inner.shared.listing.read();
        let with_row = |hit: Hit| {
            listing
                .created_at(Position(hit.key))
                .filter(|row| may_see(self.query, row))
                .map(|row| (hit, *row))
        };
        hits.drain(..).filter_map(with_row).collect()
    }

    fn item(
        &mut self,
        text: &str,
        value: &Value,
        mut rows: Vec<(Hit, ListRow)>,
    ) -> anyhow::Result<LookupItem> {
        let has_ended = |row: &ListRow| row.summary.is_expired || row.summary.status.is_terminal();
        rows.sort_by_key(|(hit, row)| (hit.relation, has_ended(row), Reverse(hit.key)));
        let (mut alerts, mut reported_by, mut sighted_by) =
            (Vec::new(), BTreeSet::new(), BTreeSet::new());
        let total = rows.len() as u64;
        for (hit, row) in rows {
            let (summary, sightings) = (
                row.summary,
                if hit.has_sighting {
                    self.sightings_of(row.record, value)?
                } else {
                    Vec::new()
                },
            );
            let positive = sightings.iter().filter(|sighting| sighting.positive);
            sighted_by.extend(positive.map(|sighting| sighting.member));
            reported_by.insert(summary.owner);
            self.result.tlp = self.result.tlp.max(summary.tlp);
            if alerts.len() < LOOKUP_ALERTS_MAX {
                alerts.push(IndicatorMatch {
                    id: row.record,
                    owner: summary.owner,
                    status: summary.status,
                    expired: summary.is_expired,
                    severity: summary.severity,
                    tlp: summary.tlp,
                    relation: match hit.relation {
                        Relation::Exact => IndicatorRelation::Exact,
                        Relation::Covers => IndicatorRelation::Covers,
                        Relation::Within => IndicatorRelation::Within,
                    },
                    covered_by: hit.covered_by.map(|indicator| indicator.to_string()),
                    context_only: hit.is_context,
                    sightings,
                });
            }
        }
        Ok(LookupItem {
            value: text.to_owned(),
            normalised: value.recognised().map(Observable::to_string),
            reported_by: reported_by.into_iter().collect(),
            sighted_by: sighted_by.into_iter().collect(),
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
        let views = &self.inner.shared.views;
        let all = match self.sightings.entry(alert) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if self.budget == 0 => return Ok(Vec::new()),
            Entry::Vacant(unknown) => {
                self.budget = self.budget.saturating_sub(SIGHTINGS_COST);
                let view = views.whole_view(&views.reader.snapshot()?, alert);
                let view =
                    view.or_else(|error| if error.is_io() { Err(error) } else { Ok(None) })?;
                // The label may have been raised since the listing was read.
                let alert = view
                    .as_ref()
                    .and_then(View::as_alert)
                    .filter(|alert| alert.tlp <= self.query.clearance);
                let sightings = alert.into_iter().flat_map(sighted_indicators).map(
                    |(member, sighting, indicator)| {
                        let kind = sighting.kind.unwrap_or(SightingKind::Seen);
                        let (count, last_seen) = (sighting.count, sighting.last_seen);
                        (
                            MemberSighting {
                                member,
                                kind,
                                positive: sighting.is_positive(),
                                count,
                                last_seen,
                            },
                            observables(indicator),
                        )
                    },
                );
                unknown.insert(sightings.collect())
            }
        };
        self.budget = self.budget.saturating_sub(all.len());
        let related = all
            .iter()
            .filter(|(_, values)| values.iter().any(|it| value.relation_of(it).is_some()));
        Ok(related.map(|(sighting, _)| sighting.clone()).collect())
    }
}
