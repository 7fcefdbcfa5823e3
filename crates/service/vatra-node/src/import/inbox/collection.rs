//! Collection of related STIX objects that one token sends in separate requests.
//!
//! Objects that refer to each other form a group. Groups exist only in memory. Their drafts are on disk, so forgetting a
//! group means only that later objects start a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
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

/// The groups of one token, least recently changed first. A clone shares them.
#[derive(Clone, Default)]
pub(super) struct Collection(Vec<Arc<Group>>);

/// Objects that belong together, and the submissions that were made from them.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "SavedGroup", into = "SavedGroup")]
pub(super) struct Group {
    /// Every version, latest arrival first. The importer selects the newest.
    objects: Vec<Arc<Object>>,
    /// The latest arrival of each object.
    by_id: BTreeMap<String, Arc<Object>>,
    /// Ids of the objects that are not of a shared type. No two groups of a collection have one in common.
    own: BTreeSet<String>,
    /// Ids that the objects refer to, but that are not in the group.
    missing: BTreeSet<String>,
    /// The size of the objects and the requests.
    bytes: usize,
    /// Id of the bundle, from which the importer derives the external id of loose indicators.
    bundle: Option<String>,
    /// Oldest first.
    requests: Vec<Request>,
    pub(super) drafts: Vec<CollectedDraft>,
    /// Whether some of its requests are only in the journal.
    pub(super) is_journalled: bool,
}

/// A group without what can be derived.
#[derive(Serialize, Deserialize)]
struct SavedGroup {
    objects: Vec<Object>,
    bundle: Option<String>,
    requests: Vec<Request>,
    drafts: Vec<CollectedDraft>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Object {
    id: String,
    refs: Vec<String>,
    json: String,
}

/// What the status resource of a request needs.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) id: String,
    pub(super) body_hash: String,
    pub(super) at: WallMs,
    /// The id and version of each object, as a JSON array.
    pub(super) versions: String,
}

/// A submission that was made from a group.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CollectedDraft {
    pub(super) id: String,
    external_id: Option<String>,
    tlp: Tlp,
    /// The values of its indicators, or `None` for a withdrawal.
    values: Option<BTreeSet<String>>,
}

/// What the drafts of one import hold.
pub(super) struct Coverage<'a> {
    external_ids: BTreeSet<&'a Option<String>>,
    values: BTreeSet<&'a String>,
    label: Option<Tlp>,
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

impl<'a> Coverage<'a> {
    pub(super) fn of(drafts: &'a [CollectedDraft]) -> Coverage<'a> {
        Coverage {
            external_ids: drafts.iter().map(|draft| &draft.external_id).collect(),
            values: drafts
                .iter()
                .flat_map(|draft| draft.values.iter().flatten())
                .collect(),
            label: drafts.iter().map(|draft| draft.tlp.max(Tlp::Green)).max(),
        }
    }

    /// Returns whether the drafts make an `earlier` one needless. They do not if the importer has left it out, for example
    /// because of its stricter label.
    pub(super) fn contains(&self, earlier: &CollectedDraft) -> bool {
        let has_values = earlier
            .values
            .as_ref()
            .is_some_and(|values| values.iter().all(|value| self.values.contains(value)));
        self.external_ids.contains(&earlier.external_id)
            || (has_values && Some(earlier.tlp) <= self.label)
    }
}

impl From<Group> for SavedGroup {
    fn from(group: Group) -> SavedGroup {
        SavedGroup {
            objects: group
                .objects
                .into_iter()
                .map(Arc::unwrap_or_clone)
                .collect(),
            bundle: group.bundle,
            requests: group.requests,
            drafts: group.drafts,
        }
    }
}

impl From<SavedGroup> for Group {
    fn from(saved: SavedGroup) -> Group {
        let mut group = Group {
            objects: saved.objects.into_iter().map(Arc::new).collect(),
            bundle: saved.bundle,
            requests: saved.requests,
            drafts: saved.drafts,
            ..Group::default()
        };
        group.index();
        group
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

    /// Removes repeated objects, and derives the other fields from the rest.
    pub(super) fn index(&mut self) {
        let all = std::mem::take(&mut self.objects);
        let mut seen = BTreeSet::new();
        self.objects = all
            .iter()
            .filter(|object| seen.insert(object.json.as_str()))
            .cloned()
            .collect();

        self.by_id.clear();
        for object in self.objects.iter().rev() {
            self.by_id.insert(object.id.clone(), object.clone());
        }
        self.own = self
            .by_id
            .keys()
            .filter(|id| !is_shared(id))
            .cloned()
            .collect();
        self.missing = all
            .iter()
            .flat_map(|object| &object.refs)
            .filter(|id| !self.by_id.contains_key(*id))
            .cloned()
            .collect();

        let objects = self.objects.iter().map(|object| object.json.len());
        let requests = self.requests.iter().map(|request| request.versions.len());
        self.bytes = objects.chain(requests).sum();
    }

    /// Adds an `earlier` group. Visits only the ids of the smaller one, so repeated objects stay until [`Group::index`].
    fn absorb(&mut self, mut earlier: Group) {
        self.objects.append(&mut earlier.objects);
        earlier.requests.append(&mut self.requests);
        self.requests = std::mem::take(&mut earlier.requests);
        self.drafts.append(&mut earlier.drafts);
        self.bundle = self.bundle.take().or(earlier.bundle.take());
        self.bytes += earlier.bytes;

        let is_smaller =
            self.by_id.len() + self.missing.len() < earlier.by_id.len() + earlier.missing.len();
        let mut other = earlier;
        if is_smaller {
            std::mem::swap(&mut self.by_id, &mut other.by_id);
            std::mem::swap(&mut self.own, &mut other.own);
            std::mem::swap(&mut self.missing, &mut other.missing);
        }

        for (id, object) in other.by_id {
            self.missing.remove(&id);
            if is_smaller || !self.by_id.contains_key(&id) {
                self.by_id.insert(id, object);
            }
        }
        self.own.extend(other.own);
        let still_missing = other
            .missing
            .into_iter()
            .filter(|id| !self.by_id.contains_key(id));
        self.missing.extend(still_missing);
    }

    pub(super) fn object_count(&self) -> usize {
        self.objects.len()
    }

    pub(super) fn requests(&self) -> &[Request] {
        &self.requests
    }

    pub(super) fn add_request(&mut self, request: Request) {
        self.bytes += request.versions.len();
        self.requests.push(request);
    }

    /// Returns the ids of the shared types among those that are missing.
    fn missing_shared(&self) -> impl Iterator<Item = &String> {
        SHARED_TYPES.into_iter().flat_map(|kind| {
            // A full stop follows the hyphen in ASCII.
            self.missing.range(format!("{kind}--")..format!("{kind}-."))
        })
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

    fn is_within_limits(&self) -> bool {
        self.objects.len() <= OBJECTS_MAX && self.bytes <= BYTES_MAX
    }

    /// Returns whether `new` completes or updates this group. Two complete events that only share an object do not.
    fn is_continued_by(&self, new: &Group) -> bool {
        let is_update =
            !self.own.is_disjoint(&new.own) && (new.own.len() == 1 || self.own.is_subset(&new.own));
        is_update || !self.missing.is_disjoint(&new.own) || !new.missing.is_disjoint(&self.own)
    }

    /// Records the drafts of the latest import, and returns the ids of the earlier submissions that they contain. The
    /// others keep waiting.
    pub(super) fn replace_drafts(&mut self, new: Vec<CollectedDraft>) -> BTreeSet<String> {
        let coverage = Coverage::of(&new);
        let contained = self.drafts.extract_if(.., |old| coverage.contains(old));
        let ids = contained.map(|draft| draft.id).collect();

        self.drafts.extend(new);
        ids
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
        self.0.iter().flat_map(|group| &group.requests)
    }

    /// Returns the number of groups that have requests in the journal.
    pub(super) fn journalled_groups(&self) -> usize {
        self.0.iter().filter(|group| group.is_journalled).count()
    }

    /// Returns the groups whose last request `is_wanted`.
    pub(super) fn groups_mut(
        &mut self,
        is_wanted: impl Fn(&Request) -> bool,
    ) -> impl Iterator<Item = &mut Group> {
        let groups = self.0.iter_mut();
        groups
            .filter(move |group| group.requests.last().is_some_and(&is_wanted))
            .map(Arc::make_mut)
    }

    /// Returns the groups that `new` continues, most recently changed first.
    pub(super) fn continued_by(&self, new: &Group) -> Vec<&Group> {
        let groups = self.0.iter().rev().map(Arc::as_ref);
        groups.filter(|group| group.is_continued_by(new)).collect()
    }

    /// Returns whether [adding](Collection::add) `new`, which continues the groups `related`, would join them all and
    /// displace no other.
    pub(super) fn has_room_for(&self, new: &Group, related: &[&Group]) -> bool {
        let displaces =
            |group: &Arc<Group>| !group.own.is_disjoint(&new.own) && !group.is_continued_by(new);
        fit_together(new, related) && !self.0.iter().any(displaces)
    }

    /// Copies into `new` the shared objects that it or the groups `related` refer to, and that none of them has.
    pub(super) fn add_shared_objects(&self, new: &mut Group, related: &[&Group]) {
        // The second round finds the markings of the identities that the first one adds.
        for _ in 0..2 {
            let groups = || related.iter().copied().chain([&*new]);
            let mut wanted = BTreeSet::from_iter(groups().flat_map(Group::missing_shared));
            for group in groups() {
                wanted.retain(|id| !group.by_id.contains_key(*id));
            }
            if wanted.is_empty() {
                return;
            }

            let known = self.0.iter().rev().flat_map(|group| &group.objects);
            let found = Vec::from_iter(known.filter(|object| wanted.remove(&object.id)).cloned());
            if found.is_empty() {
                return;
            }
            new.objects.extend(found);
            new.index();
        }
    }

    /// Returns the objects of `new` with those of the groups `related` that can make a draft with them: the relationships
    /// that have waited for them, and what any of these refer to.
    pub(super) fn neighbourhood(&self, new: &Group, related: &[&Group]) -> Group {
        let mut near = Group {
            objects: new.objects.clone(),
            bundle: new.bundle.clone(),
            ..Group::default()
        };

        let is_link = |object: &&Arc<Object>| {
            object.id.starts_with("relationship--")
                && object.refs.iter().any(|id| new.own.contains(id))
        };
        for group in related
            .iter()
            .filter(|group| !group.missing.is_disjoint(&new.own))
        {
            near.objects
                .extend(group.objects.iter().filter(is_link).cloned());
        }
        near.index();

        for group in related {
            let referred = near.missing.iter().filter_map(|id| group.by_id.get(id));
            near.objects.extend(referred.cloned());
            near.bundle = near.bundle.take().or_else(|| group.bundle.clone());
        }
        near.index();

        self.add_shared_objects(&mut near, &[]);
        near
    }

    /// Joins `new` with the groups that it continues. If the result would exceed the limits, `new` stays alone.
    pub(super) fn add(&mut self, mut new: Group) {
        let related = self.continued_by(&new);
        if fit_together(&new, &related) {
            let related =
                Vec::from_iter(self.0.extract_if(.., |group| group.is_continued_by(&new)));
            for group in related.into_iter().rev() {
                new.absorb(Arc::unwrap_or_clone(group));
            }
        } else {
            // They may still fit without the objects that `new` repeats.
            let mut all = new.clone();
            for group in related {
                all.absorb(group.clone());
            }
            all.index();
            if all.is_within_limits() {
                new = all;
            }
        }

        self.insert(new);
    }

    /// Adds `group` in place of those with which it shares objects.
    pub(super) fn insert(&mut self, group: Group) {
        self.0.retain(|other| other.own.is_disjoint(&group.own));
        self.0.push(Arc::new(group));
    }

    /// Replaces the groups that have requests in the journal by those that were `stored` from it.
    pub(super) fn replace_journalled(&mut self, stored: Collection) {
        self.0.retain(|group| !group.is_journalled);
        for group in stored.0 {
            self.insert(Arc::unwrap_or_clone(group));
        }
    }

    /// Forgets the oldest groups beyond the limits.
    pub(super) fn trim(&mut self) {
        self.0.retain(|group| group.is_within_limits());

        let mut objects = 0;
        let mut bytes = 0;
        let fitting = self.0.iter().rev().take_while(|group| {
            objects += group.objects.len();
            bytes += group.bytes;
            objects <= OBJECTS_MAX && bytes <= BYTES_MAX
        });
        let excess = self.0.len() - fitting.count();
        self.0.drain(..excess);
    }
}

/// Returns whether one group can hold `new` and `related`, even if no object is repeated among them.
fn fit_together(new: &Group, related: &[&Group]) -> bool {
    let objects: usize = related.iter().map(|group| group.objects.len()).sum();
    let bytes: usize = related.iter().map(|group| group.bytes).sum();
    objects + new.objects.len() <= OBJECTS_MAX && bytes + new.bytes <= BYTES_MAX
}
