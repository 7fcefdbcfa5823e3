//! Collection of related STIX objects that one token sends in separate requests.
//!
//! Objects that refer to each other form a group, which is imported again whenever it grows. Groups exist only in
//! memory. Their drafts are on disk, so forgetting a group means only that later objects start a new one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_protocol::WallMs;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;

use super::storage::Entry;

/// Time after its last request at which a group is forgotten.
pub(super) const GROUP_IDLE_MS: u64 = 3_600_000;
/// Maximum number of objects in all groups of one token.
pub(super) const OBJECTS_MAX: usize = 10_000;
/// Maximum size of all groups of one token, in bytes of JSON.
const BYTES_MAX: usize = 8 << 20;
/// Types that unrelated objects share. They are copied into a group instead of joining groups together.
const SHARED_TYPES: [&str; 4] = [
    "extension-definition",
    "identity",
    "location",
    "marking-definition",
];

/// The groups of one token, least recently changed first.
#[derive(Default)]
pub(super) struct Collection(VecDeque<Group>);

/// Objects that belong together, and the submissions that were made from them.
#[derive(Default)]
pub(super) struct Group {
    /// Every distinct version, latest arrival first. The importer selects the newest.
    objects: Vec<Arc<Object>>,
    /// Ids of the objects that are not of a shared type. No two groups of a collection have one in common.
    own: BTreeSet<String>,
    /// Ids that the objects refer to, but that are not in the group.
    missing: BTreeSet<String>,
    /// Id of the bundle, from which the importer derives the external id of loose indicators.
    bundle: Option<String>,
    requests: Vec<Arc<Request>>,
    drafts: Vec<Arc<CollectedDraft>>,
}

struct Object {
    id: String,
    refs: Vec<String>,
    json: String,
}

/// What the status resource of a request needs.
pub(super) struct Request {
    pub(super) id: String,
    pub(super) body_hash: String,
    pub(super) at: WallMs,
    /// The id and version of each object, as a JSON array.
    pub(super) versions: String,
}

/// A submission that was made from a group.
pub(super) struct CollectedDraft {
    id: String,
    external_id: Option<String>,
    tlp: Tlp,
    /// The values of its indicators, or `None` for a withdrawal.
    values: Option<BTreeSet<String>>,
}

impl CollectedDraft {
    pub(super) fn new(
        Entry { submission, .. }: &Entry,
        draft: Option<&AlertDraft>,
    ) -> CollectedDraft {
        let values = draft.map(|draft| {
            draft
                .indicators
                .iter()
                .filter_map(|it| it.value.clone().or(it.pattern.clone()))
                .collect()
        });
        CollectedDraft {
            id: submission.id.clone(),
            external_id: submission.external_id.clone(),
            tlp: submission.tlp,
            values,
        }
    }
}

fn is_shared(id: &str) -> bool {
    id.split_once("--")
        .is_some_and(|(kind, _)| SHARED_TYPES.contains(&kind))
}

impl Group {
    /// Parses an envelope or bundle. Also returns the id and version of each object; the version defaults to `at`.
    pub(super) fn parse(body: &[u8], at: WallMs) -> Result<(Group, String), ServiceError> {
        #[derive(Deserialize)]
        struct Envelope<'a> {
            id: Option<String>,
            #[serde(borrow)]
            objects: Vec<&'a RawValue>,
        }

        let invalid = || {
            ServiceError::invalid(
                "objects",
                "objects must be a non-empty list of STIX objects, each with an id",
            )
        };
        let envelope: Envelope<'_> = serde_json::from_slice(body).map_err(|error| {
            if error.is_data() {
                invalid()
            } else {
                ServiceError::new(
                    ServiceErrorKind::Malformed,
                    format!("request body is not valid JSON: {error}"),
                )
            }
        })?;

        let mut group = Group::default();
        let mut versions = Vec::new();
        for raw in envelope.objects {
            let fields: BTreeMap<String, &RawValue> =
                serde_json::from_str(raw.get()).map_err(|_| invalid())?;
            let text = |name: &str| serde_json::from_str::<String>(fields.get(name)?.get()).ok();
            let id = text("id").ok_or_else(invalid)?;
            let version = text("modified")
                .or_else(|| text("created"))
                .unwrap_or_else(|| at.to_string());
            versions.push(json!({"id": id, "version": version}).to_string());

            let mut refs = Vec::new();
            for (name, value) in &fields {
                if name.ends_with("_ref") {
                    if let Some(id) = text(name) {
                        refs.push(id);
                    }
                } else if name.ends_with("_refs") {
                    let ids: Vec<String> = serde_json::from_str(value.get()).unwrap_or_default();
                    refs.extend(ids);
                }
            }

            group.objects.push(Arc::new(Object {
                id,
                refs,
                json: raw.get().to_owned(),
            }));
        }

        if versions.is_empty() {
            return Err(invalid());
        }

        group.index();
        if group.own.len() > 1 {
            group.bundle = envelope.id;
        }

        Ok((group, format!("[{}]", versions.join(","))))
    }

    /// Removes repeated objects, and derives `own` and `missing`.
    fn index(&mut self) {
        let all = std::mem::take(&mut self.objects);
        let mut seen = BTreeSet::new();
        self.objects = all
            .iter()
            .filter(|object| seen.insert(object.json.as_str()))
            .cloned()
            .collect();

        let ids = BTreeSet::from_iter(all.iter().map(|object| &object.id));
        self.own = ids
            .iter()
            .filter(|id| !is_shared(id))
            .map(|id| (*id).clone())
            .collect();
        self.missing = all
            .iter()
            .flat_map(|object| &object.refs)
            .filter(|id| !ids.contains(id))
            .cloned()
            .collect();
    }

    /// Returns the objects as an envelope.
    pub(super) fn envelope(&self) -> String {
        let id = match self.bundle.as_deref() {
            Some(id) => format!("\"id\":{},", Value::from(id)),
            None => String::new(),
        };
        let objects = Vec::from_iter(self.objects.iter().map(|object| object.json.as_str()));
        format!("{{{id}\"objects\":[{}]}}", objects.join(","))
    }

    /// Removes the `unwanted` objects with what they refer to and what refers to them, except what `wanted` ones need.
    pub(super) fn remove(&mut self, unwanted: BTreeSet<String>, wanted: BTreeSet<String>) {
        let needed = self.with_references(wanted);
        let mut removed = &self.with_references(unwanted) - &needed;
        removed.retain(|id| !is_shared(id));

        // Notes, sightings and relationships refer to their subject, which does not refer to them.
        self.objects.retain(|object| {
            let is_about_removed = object.refs.iter().any(|id| removed.contains(id));
            needed.contains(&object.id) || !(removed.contains(&object.id) || is_about_removed)
        });
    }

    /// Returns `ids` and all the objects that they refer to, directly or indirectly.
    fn with_references(&self, ids: BTreeSet<String>) -> BTreeSet<String> {
        let mut refs = BTreeMap::<&str, Vec<&String>>::new();
        for object in &self.objects {
            refs.entry(&object.id).or_default().extend(&object.refs);
        }

        let mut found = BTreeSet::new();
        let mut unvisited = Vec::from_iter(ids);
        while let Some(id) = unvisited.pop() {
            let referred = refs.remove(id.as_str()).unwrap_or_default();
            unvisited.extend(referred.into_iter().cloned());
            found.insert(id);
        }
        found
    }

    fn bytes(&self) -> usize {
        let requests = self.requests.iter().map(|request| request.versions.len());
        self.objects
            .iter()
            .map(|object| object.json.len())
            .chain(requests)
            .sum()
    }

    fn is_within_limits(&self) -> bool {
        self.objects.len() <= OBJECTS_MAX && self.bytes() <= BYTES_MAX
    }

    /// Returns whether `new` completes or updates this group. Two complete events that only share an object do not.
    fn is_continued_by(&self, new: &Group) -> bool {
        let is_update =
            !self.own.is_disjoint(&new.own) && (new.own.len() == 1 || self.own.is_subset(&new.own));
        is_update || !self.missing.is_disjoint(&new.own) || !new.missing.is_disjoint(&self.own)
    }

    /// Records the drafts of the latest import, and returns the ids of the earlier submissions that they contain.
    ///
    /// An earlier draft that the importer left out, for example because of its stricter label, keeps waiting.
    pub(super) fn replace_drafts(&mut self, new: Vec<CollectedDraft>) -> BTreeSet<String> {
        let external_ids = BTreeSet::from_iter(new.iter().map(|draft| &draft.external_id));
        let values =
            BTreeSet::from_iter(new.iter().flat_map(|draft| draft.values.iter().flatten()));
        let label = new.iter().map(|draft| draft.tlp.max(Tlp::Green)).max();
        let is_contained = |old: &Arc<CollectedDraft>| {
            let has_values = old
                .values
                .as_ref()
                .is_some_and(|old| old.iter().all(|value| values.contains(value)));
            external_ids.contains(&old.external_id) || (has_values && Some(old.tlp) <= label)
        };

        let (contained, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut self.drafts)
            .into_iter()
            .partition(is_contained);
        self.drafts = kept
            .into_iter()
            .chain(new.into_iter().map(Arc::new))
            .collect();
        contained.iter().map(|draft| draft.id.clone()).collect()
    }
}

impl Collection {
    /// Forgets idle groups, and returns whether any remain.
    pub(super) fn expire(&mut self, now: WallMs) -> bool {
        self.0.retain(|group| {
            group
                .requests
                .last()
                .is_some_and(|last| now <= last.at.plus(GROUP_IDLE_MS))
        });
        !self.0.is_empty()
    }

    /// Forgets the group of a submission that has been decided, so that its objects are not submitted again.
    pub(super) fn close(&mut self, submission: &str) {
        self.0
            .retain(|group| group.drafts.iter().all(|draft| draft.id != submission));
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = &Request> {
        self.0
            .iter()
            .flat_map(|group| &group.requests)
            .map(|request| &**request)
    }

    /// Returns `new` together with the objects that are related to it, and their envelope unless it has no others.
    /// Does not change the collection. If the result would exceed the limits, `new` stays alone.
    pub(super) fn combine(&self, new: Group) -> (Group, Option<String>) {
        let mut all = Group {
            objects: new.objects.clone(),
            bundle: new.bundle.clone(),
            ..Group::default()
        };
        for group in self
            .0
            .iter()
            .rev()
            .filter(|group| group.is_continued_by(&new))
        {
            all.objects.extend(group.objects.iter().cloned());
            all.requests.extend(group.requests.iter().cloned());
            all.drafts.extend(group.drafts.iter().cloned());
            if all.bundle.is_none() {
                all.bundle = group.bundle.clone();
            }
        }

        all.index();

        // The second round finds the markings of the identities that the first one adds.
        for _ in 0..2 {
            let mut wanted =
                BTreeSet::from_iter(all.missing.iter().filter(|id| is_shared(id)).cloned());
            let known = self.0.iter().rev().flat_map(|group| &group.objects);
            all.objects
                .extend(known.filter(|object| wanted.remove(&object.id)).cloned());
            all.index();
        }

        if !all.is_within_limits() {
            return (new, None);
        }

        if all.objects.len() <= new.objects.len() {
            return (all, None);
        }

        let envelope = all.envelope();
        (all, Some(envelope))
    }

    /// Adds the result of [`Collection::combine`] in place of the groups with which it shares objects, and forgets the
    /// oldest groups beyond the limits.
    pub(super) fn insert(&mut self, mut group: Group, request: Request) {
        group.requests.push(Arc::new(request));
        self.0.retain(|other| other.own.is_disjoint(&group.own));
        if group.is_within_limits() {
            self.0.push_back(group);
        }

        let mut objects = 0;
        let mut bytes = 0;
        let fitting = self.0.iter().rev().take_while(|group| {
            objects += group.objects.len();
            bytes += group.bytes();
            objects <= OBJECTS_MAX && bytes <= BYTES_MAX
        });
        let excess = self.0.len() - fitting.count();
        self.0.drain(..excess);
    }
}
