//! Assembly of drafts from the TAXII requests of a token (docs/design/imports.md).
//!
//! Importing a [group](super::collection) whenever it grows would take quadratic time. A small request is therefore checked
//! with only its neighbours and appended to the journal, and each group is imported once before the inbox is next read. A
//! request for which that could have another result is imported at once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::foreign::named_uuid;

use super::collection::{CollectedDraft, Collection, Coverage, Group, Request};
use super::envelopes::parse_envelope;
use super::journal::Journal;
use super::status::{status_of, status_of_journalled};
use super::storage::{Entry, InboxStorage, Usage, unavailable};
use super::submissions::{Submitter, entries};

/// Maximum number of objects in a request that is appended to the journal.
const JOURNAL_REQUEST_OBJECTS_MAX: usize = 32;
/// Size of the journal at which its drafts are stored, in bytes.
const JOURNAL_BYTES_MAX: usize = 8 << 20;
/// Number of groups in the journal at which its drafts are stored. This bounds the writes for which a reader waits.
pub(super) const JOURNAL_GROUPS_MAX: usize = 256;

/// The recent objects of all tokens.
pub(super) struct Assembler {
    collections: BTreeMap<String, Collection>,
    journal: Journal,
    /// The number of drafts that the requests in the journal yield on their own.
    journalled_drafts: usize,
}

/// A request that has been parsed.
#[derive(Serialize, Deserialize)]
struct Arrival {
    submitter: Submitter,
    request: Request,
    body: String,
    /// The number of distinct objects in `body`.
    object_count: usize,
    /// Those objects, with the shared ones that they need.
    group: Group,
    /// In the journal, the drafts that it yields on its own.
    drafts: Vec<CollectedDraft>,
    /// In the journal, the stored groups that it is the first to continue. A restart would lose them.
    earlier: Vec<Group>,
}

/// The import of one group.
struct Import {
    submitter: Submitter,
    request: Request,
    envelope: String,
    entries: Vec<Entry>,
    /// The earlier submissions that its drafts contain.
    absorbed: BTreeSet<String>,
}

/// The result of adding requests to a collection.
struct Assembly {
    collection: Collection,
    imports: Vec<Import>,
    /// Whether the imports contain the drafts that each request yields on its own.
    is_complete: bool,
}

impl Assembler {
    /// Creates an assembler whose journal is in `directory`.
    pub(super) fn new(directory: PathBuf) -> Assembler {
        Assembler {
            collections: BTreeMap::new(),
            journal: Journal::new(directory),
            journalled_drafts: 0,
        }
    }

    /// Stores a TAXII request, whose objects join related ones that the token sent before, and returns its status resource.
    /// Resubmitting the same bytes with the same token is idempotent.
    pub(super) fn submit(
        &mut self,
        storage: &InboxStorage,
        caller: &Caller,
        federation: &str,
        body: &[u8],
    ) -> Result<Value, ServiceError> {
        if self.is_journal_full() {
            self.store_journal(storage, federation)?;
        }

        let by = caller.name();
        let now = wall();
        self.collections
            .retain(|_, collection| collection.expire(now));

        let collection = self.collections.entry(by.to_owned()).or_default();
        let mut arrival = Arrival::new(caller, body, collection)?;
        let request = arrival.request.clone();

        let repeated = collection
            .requests()
            .find(|it| it.body_hash == request.body_hash);
        if let Some(repeated) = repeated.cloned() {
            self.store_journal(storage, federation)?;
            return Ok(status_of(&repeated, &storage.request(&repeated.id)?));
        }

        if let Some(status) = self.try_journal(storage, federation, &mut arrival)? {
            return Ok(status);
        }

        self.store_journal(storage, federation)?;
        let collection = self.collections.entry(by.to_owned()).or_default();
        let assembly = Assembly::new(collection.clone(), &[arrival], federation)?;
        for import in &assembly.imports {
            import.check_quota(storage)?;
        }
        *collection = assembly.store(storage)?;
        collection.trim();

        Ok(status_of(&request, &storage.request(&request.id)?))
    }

    /// Returns whether the journal may have requests.
    pub(super) fn has_journal(&self) -> bool {
        self.journal.bytes() != Some(0)
    }

    /// Stores the drafts of the requests in the journal, and clears it. It can be repeated after a failure or a crash.
    pub(super) fn store_journal(
        &mut self,
        storage: &InboxStorage,
        federation: &str,
    ) -> Result<(), ServiceError> {
        if !self.has_journal() {
            return Ok(());
        }

        let mut by_token = BTreeMap::<String, Vec<Arrival>>::new();
        for arrival in self.journal.read::<Arrival>().map_err(unavailable)? {
            by_token
                .entry(arrival.submitter.name.clone())
                .or_default()
                .push(arrival);
        }

        for (token, mut arrivals) in by_token {
            let mut stored = Collection::default();
            for group in arrivals.iter_mut().flat_map(|it| it.earlier.drain(..)) {
                stored.insert(group);
            }
            store_arrivals(storage, federation, &mut stored, &arrivals)?;

            let collection = self.collections.entry(token).or_default();
            collection.replace_journalled(stored);
            collection.trim();
        }

        self.journal.clear().map_err(unavailable)?;
        self.journalled_drafts = 0;
        Ok(())
    }

    /// Returns the recent request `id` of the token `by`.
    pub(super) fn request(&self, by: &str, id: &str) -> Option<&Request> {
        let mut requests = self.collections.get(by)?.requests();
        requests.find(|request| request.id == id)
    }

    /// See [`Collection::close`].
    pub(super) fn close(&mut self, by: &str, submission: &str) {
        if let Some(collection) = self.collections.get_mut(by) {
            collection.close(submission);
        }
    }

    fn is_journal_full(&self) -> bool {
        let groups: usize = self
            .collections
            .values()
            .map(Collection::journalled_groups)
            .sum();
        groups >= JOURNAL_GROUPS_MAX
            || self
                .journal
                .bytes()
                .is_none_or(|bytes| bytes >= JOURNAL_BYTES_MAX)
    }

    /// Appends `arrival` to the journal, and returns its status resource. Returns `None` if it must be imported at once.
    fn try_journal(
        &mut self,
        storage: &InboxStorage,
        federation: &str,
        arrival: &mut Arrival,
    ) -> Result<Option<Value>, ServiceError> {
        if arrival.object_count > JOURNAL_REQUEST_OBJECTS_MAX {
            return Ok(None);
        }

        let collection = self
            .collections
            .entry(arrival.submitter.name.clone())
            .or_default();
        let related = collection.continued_by(&arrival.group);
        let is_stored = !storage.request(&arrival.request.id)?.is_empty();
        if is_stored || !collection.has_room_for(&arrival.group, &related) {
            return Ok(None);
        }

        // Only the import of the whole group tells whether the request must be refused.
        let near = collection.neighbourhood(&arrival.group, &related);
        let Ok((entries, drafts)) = arrival.import(&arrival.envelope_of(&near), federation) else {
            return Ok(None);
        };

        // A draft that a later request absorbs is never stored, so it would not replace its version in another group.
        let related_drafts = || related.iter().flat_map(|group| &group.drafts);
        let superseded = storage.superseded_by(&entries)?;
        if superseded
            .iter()
            .any(|id| related_drafts().all(|draft| draft.id != *id))
        {
            return Ok(None);
        }
        let is_pending = !drafts.is_empty() || related_drafts().next().is_some();

        let stored = related.iter().filter(|group| !group.is_journalled);
        arrival.earlier = stored.map(|group| Group::clone(group)).collect();
        arrival.drafts = drafts;
        let mut line = serde_json::to_vec(&*arrival)
            .map_err(|error| ServiceError::fault(error.to_string()))?;
        line.push(b'\n');

        // The quota is not checked again, so this counts the whole journal, and assumes that nothing is replaced.
        let usage = Usage {
            drafts: self.journalled_drafts + arrival.drafts.len(),
            bytes: self.journal.bytes().unwrap_or(0) + line.len(),
        };
        if storage
            .check_quota(&arrival.submitter, usage, &BTreeSet::new())
            .is_err()
        {
            return Ok(None);
        }

        self.journal.append(&line).map_err(unavailable)?;
        self.journalled_drafts = usage.drafts;

        let mut group = std::mem::take(&mut arrival.group);
        group.drafts = std::mem::take(&mut arrival.drafts);
        group.is_journalled = true;
        collection.add(group);
        Ok(Some(status_of_journalled(&arrival.request, is_pending)))
    }
}

/// Adds the `arrivals` from the journal to `collection`, and stores their drafts.
fn store_arrivals(
    storage: &InboxStorage,
    federation: &str,
    collection: &mut Collection,
    arrivals: &[Arrival],
) -> Result<(), ServiceError> {
    match (
        Assembly::new(collection.clone(), arrivals, federation),
        arrivals,
    ) {
        (Ok(assembly), _) if assembly.is_complete || arrivals.len() == 1 => {
            *collection = assembly.store(storage)?;
        }
        // The request has been acknowledged, so its objects become drafts of their own if their group cannot have them.
        (Err(_), [_]) => match Assembly::new(Collection::default(), arrivals, federation) {
            Ok(alone) => drop(alone.store(storage)?),
            Err(_) => tracing::error!(
                request = arrivals[0].request.id,
                "failed to import an accepted TAXII request; have its objects sent again"
            ),
        },
        // A request has made its group invalid, or has displaced a draft that must keep waiting. Find it by bisection.
        _ => {
            let (first, second) = arrivals.split_at(arrivals.len() / 2);
            store_arrivals(storage, federation, collection, first)?;
            store_arrivals(storage, federation, collection, second)?;
        }
    }

    Ok(())
}

impl Arrival {
    /// Parses the `body` of a request whose objects may continue groups of `collection`.
    fn new(caller: &Caller, body: &[u8], collection: &Collection) -> Result<Arrival, ServiceError> {
        let at = wall();
        let (mut group, versions) = Group::parse(body, at)?;
        let body = String::from_utf8(body.to_owned()).map_err(|error| {
            ServiceError::new(
                ServiceErrorKind::Malformed,
                format!("request body is not valid JSON: {error}"),
            )
        })?;

        let object_count = group.object_count();
        let related = collection.continued_by(&group);
        collection.add_shared_objects(&mut group, &related);

        // The id also names the draft, so it depends on everything that the draft is made from.
        let hash =
            |content: &str| named_uuid(&[caller.name().as_bytes(), content.as_bytes()]).to_string();
        let body_hash = hash(&body);
        let mut id = body_hash.clone();
        if !related.is_empty() || group.object_count() > object_count {
            let earlier = related.iter().filter_map(|group| group.requests().last());
            let earlier = String::from_iter(earlier.map(|request| request.id.as_str()));
            id = hash(&format!("{body_hash}{earlier}{}", group.envelope()));
        }

        let request = Request {
            id,
            body_hash,
            at,
            versions,
        };
        group.add_request(request.clone());
        Ok(Arrival {
            submitter: Submitter::of_token(caller),
            request,
            body,
            object_count,
            group,
            drafts: Vec::new(),
            earlier: Vec::new(),
        })
    }

    /// Returns the envelope of a `group` that includes this request. That is its body, unless there are other objects.
    fn envelope_of(&self, group: &Group) -> String {
        if group.object_count() <= self.object_count {
            self.body.clone()
        } else {
            group.envelope()
        }
    }

    /// Imports `envelope` as the submissions of this request.
    fn import(
        &self,
        envelope: &str,
        federation: &str,
    ) -> Result<(Vec<Entry>, Vec<CollectedDraft>), ServiceError> {
        let items = parse_envelope(envelope.as_bytes(), federation)?;
        let Request { id, at, .. } = &self.request;
        let entries = entries(id, *at, &self.submitter, envelope.len(), items.iter());

        let pairs = entries.iter().zip(&items);
        let drafts = pairs
            .map(|(entry, item)| CollectedDraft::new(entry, item.draft()))
            .collect();
        Ok((entries, drafts))
    }
}

impl Assembly {
    /// Adds `arrivals` to `collection`, and imports each group that has grown. Fails if one is invalid. Does no I/O.
    fn new(
        mut collection: Collection,
        arrivals: &[Arrival],
        federation: &str,
    ) -> Result<Assembly, ServiceError> {
        for arrival in arrivals {
            collection.add(arrival.group.clone());
        }

        let by_id = BTreeMap::from_iter(arrivals.iter().map(|it| (it.request.id.as_str(), it)));
        let arrival_of = |request: &Request| by_id.get(request.id.as_str()).copied();

        let mut imports = Vec::new();
        let mut contained = BTreeSet::new();
        for group in collection.groups_mut(|last| arrival_of(last).is_some()) {
            group.index();
            let members = Vec::from_iter(group.requests().iter().filter_map(arrival_of));
            let last = members.last().expect("the group has grown");
            let envelope = last.envelope_of(group);
            let (entries, drafts) = last.import(&envelope, federation)?;

            let coverage = Coverage::of(&drafts);
            for member in &members {
                if member.drafts.iter().all(|draft| coverage.contains(draft)) {
                    contained.insert(&member.request.id);
                }
            }

            imports.push(Import {
                submitter: last.submitter.clone(),
                request: last.request.clone(),
                envelope,
                entries,
                absorbed: group.replace_drafts(drafts),
            });
        }

        Ok(Assembly {
            collection,
            imports,
            is_complete: contained.len() == by_id.len(),
        })
    }

    /// Stores the drafts in place of those that they contain or supersede, and returns the collection.
    fn store(self, storage: &InboxStorage) -> Result<Collection, ServiceError> {
        for import in self.imports {
            let Request { id, versions, .. } = &import.request;
            if !storage.request(id)?.is_empty() {
                storage.remove(&import.absorbed)?;
                continue;
            }

            let replaced = import.replaced(storage)?;
            storage.add(
                id,
                import.entries,
                import.envelope.as_bytes(),
                versions.as_bytes(),
                &replaced,
            )?;
        }

        Ok(self.collection)
    }
}

impl Import {
    fn replaced(&self, storage: &InboxStorage) -> Result<BTreeSet<String>, ServiceError> {
        Ok(&self.absorbed | &storage.superseded_by(&self.entries)?)
    }

    fn check_quota(&self, storage: &InboxStorage) -> Result<(), ServiceError> {
        if self.entries.is_empty() || !storage.request(&self.request.id)?.is_empty() {
            return Ok(());
        }

        let usage = Usage {
            drafts: self.entries.len(),
            bytes: self.envelope.len(),
        };
        storage.check_quota(&self.submitter, usage, &self.replaced(storage)?)
    }
}
