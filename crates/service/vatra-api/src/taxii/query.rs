//! TAXII filter and pagination parameters (sections 3.4 and 3.5).

use std::collections::BTreeSet;

use serde_json::Value;
use vatra_api_types::Problem;
use vatra_api_types::limits::PAGE_ITEMS_MAX;
use vatra_formats::identity::fingerprint;
use vatra_node::read::Archive;
use vatra_protocol::WallMs;
use vatra_schema::foreign::named_uuid;
use vatra_schema::view::WallUs;
use vatra_stream::{Filter, StoreId};

use crate::selection::Selection;
use crate::taxii_cursors::Poll;

/// Sort position of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectPosition {
    /// The object's `date_added`.
    pub(super) date: WallUs,
    /// A positive number that orders the objects with the same date.
    pub(super) rank: u128,
}

impl ObjectPosition {
    /// Returns the position that precedes all objects at `date`.
    pub(super) fn before(date: WallUs) -> ObjectPosition {
        ObjectPosition { date, rank: 0 }
    }
}

pub(super) struct Query {
    pub(super) added_after: WallUs,
    /// Position of the last object of the previous page, if the client has passed `next`.
    pub(super) after: Option<ObjectPosition>,
    pub(super) limit: usize,
    pub(super) ids: Option<BTreeSet<String>>,
    /// Whether the path names a single object, which must then exist.
    pub(super) is_single_object: bool,
    pub(super) types: Option<BTreeSet<String>>,
    /// Requested versions. `None` matches the single stored version.
    pub(super) versions: Option<Vec<WallUs>>,
    pub(super) wants_stix_2_1: bool,
    pub(super) filter: Option<Filter>,
    store: StoreId,
    /// A hash of the collection and the filter, to which `next` is bound.
    scope: u32,
}

/// Parses a TAXII timestamp (section 2), truncating it to microseconds.
fn timestamp(text: &str) -> Option<WallUs> {
    let fraction = text
        .strip_suffix('Z')?
        .split_once('.')
        .map_or("", |(_, digits)| digits);
    Some(WallUs::new(
        WallMs::parse(text)?,
        format!("{fraction:0<6}").get(3..6)?.parse().ok()?,
    ))
}

pub(super) fn version_of(object: &Value) -> &str {
    vatra_formats::export::stix::version(object)
}

impl Query {
    /// Parses the query parameters. Unknown parameters are ignored, as section 3.4.1 requires.
    pub(super) fn parse(
        mut parameters: vatra_api_types::Query,
        id: Option<&str>,
        store: StoreId,
        collection: &str,
        selection: Selection,
    ) -> Result<Query, Problem> {
        let time = |name: &'static str, text: &str| {
            timestamp(text).ok_or_else(|| {
                Problem::parameter(
                    name,
                    format!("{name} must be a timestamp such as 2026-12-17T22:00:00.000Z"),
                )
            })
        };

        let mut values = |name: &'static str| -> Result<Option<BTreeSet<String>>, Problem> {
            let Some(text) = parameters.take::<String>(name)? else {
                return Ok(None);
            };

            let set = BTreeSet::from_iter(text.split(',').map(str::to_owned));
            let has_duplicates = name == "match[version]"
                && text.contains(',')
                && (set.contains("all") || set.len() < text.split(',').count());
            if set.contains("") || has_duplicates {
                return Err(Problem::parameter(
                    name,
                    format!("{name} contains an empty or duplicate value"),
                ));
            }

            Ok(Some(set))
        };

        let ids = values("match[id]")?;
        let types = values("match[type]")?;
        let versions = values("match[version]")?.unwrap_or_default();
        let wants_stix_2_1 =
            values("match[spec_version]")?.is_none_or(|wanted| wanted.contains("2.1"));

        let times = versions
            .iter()
            .filter(|version| !matches!(version.as_str(), "first" | "last" | "all"))
            .map(|text| time("match[version]", text))
            .collect::<Result<Vec<_>, _>>()?;
        let has_only_times = !times.is_empty() && times.len() == versions.len();

        let added_after = match parameters.take::<String>("added_after")? {
            Some(text) => time("added_after", &text)?,
            None => WallUs(0),
        };

        let limit = match parameters.take::<u64>("limit")? {
            Some(0) => return Err(Problem::parameter("limit", "limit must be at least 1")),
            Some(limit) => usize::try_from(limit)
                .unwrap_or(usize::MAX)
                .min(PAGE_ITEMS_MAX),
            None => PAGE_ITEMS_MAX,
        };

        let ids = match id {
            Some(id) => Some(BTreeSet::from([id.to_owned()])),
            None => ids,
        };
        let (scope, ..) =
            named_uuid(&[collection.as_bytes(), selection.path.as_bytes()]).as_fields();
        let mut query = Query {
            added_after,
            after: None,
            limit,
            ids,
            is_single_object: id.is_some(),
            types,
            versions: has_only_times.then_some(times),
            wants_stix_2_1,
            filter: selection.filter,
            store,
            scope,
        };

        if let Some(next) = parameters.take::<String>("next")? {
            query.resume_from(&next).ok_or_else(|| {
                Problem::parameter("next", "invalid next: use the value from the previous page")
            })?;
        }

        Ok(query)
    }

    fn resume_from(&mut self, next: &str) -> Option<()> {
        let [store, scope, added, micros, rank] = Vec::from_iter(next.split('.'))[..] else {
            return None;
        };
        let date = WallUs::new(WallMs(added.parse().ok()?), micros.parse().ok()?);
        let rank = rank.parse().ok()?;

        // Times from another store are meaningless here. Restart from the beginning, so that the client misses nothing.
        if store != self.store.to_string() {
            self.added_after = WallUs(0);
        } else if scope == self.scope.to_string() {
            // OpenCTI passes the last `next` of one collection on to the following ones, where it would hide objects.
            self.after = Some(ObjectPosition { date, rank });
        }

        Some(())
    }

    /// Replaces the cursors that come from a clock that was ahead, and would cause the client to miss objects.
    pub(super) fn replace_invalid_cursors(&mut self, archive: &Archive) {
        if let Some(date) = archive.replace_cursor(self.added_after.to_ms()) {
            self.added_after = WallUs::new(date, 0);
        }
        if let Some(after) = &mut self.after
            && let Some(date) = archive.replace_cursor(after.date.to_ms())
        {
            *after = ObjectPosition::before(WallUs::new(date, 0));
        }
    }

    /// Returns what is the same for all polls of `token` in this collection.
    pub(super) fn poll(&self, token: &str) -> Poll {
        let Query { store, scope, .. } = self;
        Poll(fingerprint(&format!("{store} {scope} {token}")))
    }

    /// Returns the position after which the page starts.
    pub(super) fn start(&self) -> ObjectPosition {
        let by_date = ObjectPosition {
            date: self.added_after,
            rank: u128::MAX,
        };
        self.after.map_or(by_date, |after| after.max(by_date))
    }

    pub(super) fn next_cursor(&self, position: ObjectPosition) -> String {
        let ObjectPosition { date, rank } = position;
        let added = date.to_ms().0;
        let micros = date.0 % 1_000;
        format!("{}.{}.{added}.{micros}.{rank}", self.store, self.scope)
    }

    /// Returns whether the filters accept an object. Calls `id` only if there is a filter for IDs.
    pub(super) fn matches_type_and_id(&self, kind: &str, id: impl FnOnce() -> String) -> bool {
        self.types.as_ref().is_none_or(|types| types.contains(kind))
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&id()))
    }

    pub(super) fn matches_version(&self, object: &Value) -> bool {
        self.wants_stix_2_1
            && self.versions.as_ref().is_none_or(|wanted| {
                timestamp(version_of(object)).is_some_and(|stored| wanted.contains(&stored))
            })
    }
}
