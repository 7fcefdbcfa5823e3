//! A local copy of the alerts or contacts that match a filter, kept current through restarts and failovers.

mod journal;
mod on_call;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::to_raw_value;
use vatra_api_types::{
    Event, EventData, Filters, LastEventId, StreamParameters, StreamStart, SubscriptionName,
};
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::contact_elements::Shift;
use vatra_schema::event::DeliveredType;
use vatra_schema::view::{AlertView, ContactView, View};

use self::journal::{Change, Journal, Saved, State};
use self::on_call::OnCallCopy;
pub use self::on_call::OnCallSnapshot;
use crate::client::RETRY_DELAY;
use crate::{Client, Error, Events, decode};

/// The portable cursor that covers no event. Unlike a first connection, it replays the `left` events too.
const EMPTY_CURSOR: &str = "p1.";
/// The key of the on-call list in the file. The other keys are the IDs of records.
const ON_CALL: &str = "on-call";
/// Time after which processed events are saved and acknowledged without waiting for a checkpoint.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checkpoints without `caught_up` that show that the node itself is behind.
const WAITING_CHECKPOINTS_MIN: usize = 2;

/// A kind of record that a [`Mirror`] can hold: [`AlertView`] or [`ContactView`].
pub trait MirrorRecord: Serialize + DeserializeOwned + PartialEq {
    /// The value of the filter `record` that selects this kind.
    const KIND: &'static str;

    /// Returns the record in `view`, if it is of this kind.
    fn from_view(view: View) -> Option<Self>;

    /// Returns the shifts that the record lists.
    fn shifts(&self) -> &[Shift] {
        &[]
    }
}

impl MirrorRecord for AlertView {
    const KIND: &'static str = "alert";

    fn from_view(view: View) -> Option<AlertView> {
        match view {
            View::Alert(alert) => Some(*alert),
            _ => None,
        }
    }
}

impl MirrorRecord for ContactView {
    const KIND: &'static str = "contact";

    fn from_view(view: View) -> Option<ContactView> {
        match view {
            View::Contact(contact) => Some(*contact),
            _ => None,
        }
    }

    fn shifts(&self) -> &[Shift] {
        &self.shifts
    }
}

/// A change to the records of a [`Mirror`].
#[derive(Debug)]
pub enum MirrorChange<'a, R = AlertView> {
    /// The record is new or has changed.
    Updated(&'a R),
    /// The record no longer matches the filter, or no longer exists.
    Removed(RecordId),
}

// A derived implementation would require the record to be `Copy`.
impl<R> Copy for MirrorChange<'_, R> {}

impl<R> Clone for MirrorChange<'_, R> {
    fn clone(&self) -> Self {
        *self
    }
}

/// The records that a list with the same filter returns, saved in a file together with their cursor.
///
/// Each change is reported at least once. After a crash, the changes since the last save are reported again.
#[derive(Debug)]
pub struct Mirror<R = AlertView> {
    client: Client,
    filters: Filters,
    name: Option<SubscriptionName>,
    /// The stream, once the mirror has begun to follow the site.
    events: Option<Events>,
    /// The lock that a named mirror holds from then on.
    lock: Option<File>,

    records: BTreeMap<RecordId, R>,
    on_call: OnCallCopy,
    state: State,
    /// The records that the stream has not sent since it began with the oldest event. They are removed once it has
    /// caught up.
    unconfirmed: BTreeSet<RecordId>,
    /// Whether an earlier process may have reported records that it did not save.
    may_have_unsaved: bool,
    /// Number of checkpoints since the last event or the last one with `caught_up`.
    waiting_checkpoints: usize,

    journal: Journal,
    /// The keys whose values differ from those in the file.
    unsaved: BTreeSet<String>,
    saved_state: State,
    save_at: Instant,
}

impl Client {
    /// Opens the mirror of alerts in the file at `path`, or a new one.
    ///
    /// This only reads the file, so it is safe while another process runs the mirror. [`Mirror::run`] and
    /// [`Mirror::catch_up`] connect. The file contains the alerts in plain text. It may have been saved with other
    /// `filters` or another token.
    ///
    /// # Errors
    /// Returns [`Error::File`] if the file exists and is unreadable, and [`Error::Usage`] if `filters` selects another
    /// kind of record or has `name`, `text` or `grouped`.
    pub fn mirror(&self, path: impl Into<PathBuf>, filters: Filters) -> Result<Mirror, Error> {
        Mirror::open(self, path.into(), filters)
    }

    /// Like [`Client::mirror`], but for contacts and [who is on call](Mirror::on_call).
    ///
    /// # Errors
    /// See [`Client::mirror`].
    pub fn contact_mirror(
        &self,
        path: impl Into<PathBuf>,
        filters: Filters,
    ) -> Result<Mirror<ContactView>, Error> {
        Mirror::open(self, path.into(), filters)
    }
}

impl Mirror<AlertView> {
    /// Returns the current alerts.
    #[must_use]
    pub fn alerts(&self) -> &BTreeMap<RecordId, AlertView> {
        &self.records
    }
}

impl Mirror<ContactView> {
    /// Returns the current contacts.
    #[must_use]
    pub fn contacts(&self) -> &BTreeMap<RecordId, ContactView> {
        &self.records
    }
}

impl<R: MirrorRecord> Mirror<R> {
    fn open(client: &Client, path: PathBuf, mut filters: Filters) -> Result<Mirror<R>, Error> {
        for (_, kind) in filters.0.extract_if(.., |(key, _)| key == "record") {
            if kind != R::KIND {
                return Err(Error::Usage(format!(
                    "a mirror of {}s cannot have the filter record={kind}; use one mirror for each kind of record",
                    R::KIND
                )));
            }
        }

        for (key, _) in &filters.0 {
            let problem = match key.as_str() {
                "name" => "name is not a filter; use --name or `Mirror::named`".to_owned(),
                "text" | "grouped" => format!(
                    "a mirror cannot have the filter {key}, with which its copy would differ from the node's list; omit it"
                ),
                _ => continue,
            };
            return Err(Error::Usage(problem));
        }

        let (journal, saved) =
            Journal::load(&path).map_err(|source| Error::File { path, source })?;
        let may_have_unsaved = saved.is_some();
        let Saved { values, state } = saved.unwrap_or_default();

        let mut mirror = Mirror {
            client: client.clone(),
            filters: filters.with("record", R::KIND),
            name: None,
            events: None,
            lock: None,
            records: BTreeMap::new(),
            on_call: OnCallCopy::default(),
            state: state.clone(),
            unconfirmed: BTreeSet::new(),
            may_have_unsaved,
            waiting_checkpoints: 0,
            journal,
            unsaved: BTreeSet::new(),
            saved_state: state,
            save_at: Instant::now(),
        };
        for (key, value) in values {
            if mirror.restore(&key, value.get().as_bytes()).is_none() {
                mirror.state.is_complete = false;
                mirror.unsaved.insert(key);
            }
        }
        Ok(mirror)
    }

    /// Takes a value from the file. Returns `None` if it belongs to another kind of mirror.
    fn restore(&mut self, key: &str, json: &[u8]) -> Option<()> {
        if key == ON_CALL && R::KIND == ContactView::KIND {
            self.on_call.snapshot = Some(decode::from_slice(json).ok()?);
        } else {
            let record = decode::from_slice(json).ok()?;
            self.records.insert(key.parse().ok()?, record);
        }
        Some(())
    }

    /// Makes the mirror follow the named subscription `name`, which nothing else may use.
    ///
    /// Urgent alerts then overtake its backlog, and the site reports when it is late. The node creates the subscription
    /// if it does not exist. Before it connects, the mirror waits until no other named mirror follows with its file.
    #[must_use]
    pub fn named(mut self, name: impl Into<String>) -> Mirror<R> {
        self.name = Some(SubscriptionName(name.into()));
        self.events = None;
        self
    }

    /// Returns the current records.
    #[must_use]
    pub fn records(&self) -> &BTreeMap<RecordId, R> {
        &self.records
    }

    /// Returns who is on call. A mirror of contacts reads that at the next checkpoint after a change of a contact or a
    /// shift, and every minute. There is none for a mirror of alerts, or for a token that may not read it.
    #[must_use]
    pub fn on_call(&self) -> Option<&OnCallSnapshot> {
        self.on_call.snapshot.as_ref()
    }

    /// Follows the site indefinitely, and calls `on_change` for each change. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or if a node rejects the token, the filter or the name.
    pub async fn run(
        &mut self,
        mut on_change: impl FnMut(MirrorChange<'_, R>),
    ) -> Result<!, Error> {
        loop {
            self.next_checkpoint(&mut on_change).await?;
        }
    }

    /// Like [`Mirror::run`], but returns at the next checkpoint that finds the mirror equal to its node. It first
    /// leaves an isolated node, if a sibling is connected.
    ///
    /// # Errors
    /// See [`Mirror::run`].
    pub async fn catch_up(
        &mut self,
        mut on_change: impl FnMut(MirrorChange<'_, R>),
    ) -> Result<(), Error> {
        while !self.next_checkpoint(&mut on_change).await? {}
        Ok(())
    }

    /// Like [`Mirror::run`], but returns at the next checkpoint, which an idle node sends every five seconds. Returns
    /// whether the mirror then equals its node.
    ///
    /// # Errors
    /// See [`Mirror::run`].
    pub async fn next_checkpoint(
        &mut self,
        mut on_change: impl FnMut(MirrorChange<'_, R>),
    ) -> Result<bool, Error> {
        if self.events.is_none() {
            self.start().await?;
        }

        let result = self.follow(&mut on_change).await;

        // The subscription was removed. The next start creates it again, without its position.
        if self.name.is_some() && result.as_ref().is_err_and(|it| it.status() == Some(404)) {
            self.state.is_complete = false;
            self.events = None;
            self.save()?;
        }

        match result {
            Err(Error::Rejected(problem)) if problem.detail == r#"unknown parameter "reset""# => {
                Err(Error::Unexpected {
                    url: self.client.url().to_owned(),
                    reason: "it is too old for a named mirror; upgrade it to 0.5.0 or later, or omit the name".to_owned(),
                })
            }
            result => result,
        }
    }

    /// Prepares the file for writing, and decides where the stream begins.
    async fn start(&mut self) -> Result<(), Error> {
        // Two processes with one subscription would each acknowledge events that the other has not received.
        if self.name.is_some() && self.lock.is_none() {
            let lock = self.wait_for_lock().await;
            self.lock = Some(lock.map_err(|it| self.file_error(it))?);

            if self.journal.has_changed().unwrap_or(true) {
                self.state.is_complete = false;
                self.may_have_unsaved = true;
            }
        }

        // Another token may have another clearance, and another version may know values that this one has left out.
        let selection = format!(
            "{:?} {:?} {:x} {}",
            self.filters.0,
            self.name.as_ref().map(|name| &name.0),
            self.client.token_hash(),
            env!("CARGO_PKG_VERSION"),
        );
        if self.state.selection != selection || !self.state.is_complete {
            let needs_departures = self.may_have_unsaved && self.name.is_none();
            self.unconfirmed = self.records.keys().copied().collect();
            self.state = State {
                selection,
                cursor: needs_departures.then(|| EMPTY_CURSOR.to_owned()),
                is_complete: false,
            };
        }
        if self.journal.has_leftovers() {
            self.save()?;
        }

        self.events = Some(self.client.follow(StreamParameters {
            name: self.name.clone(),
            from: Some(StreamStart::Beginning),
            last_event_id: self.state.cursor.clone().map(LastEventId),
            filters: self.filters.clone(),
            ..StreamParameters::default()
        }));
        Ok(())
    }

    async fn wait_for_lock(&self) -> io::Result<File> {
        let mut has_warned = false;
        loop {
            if let Some(lock) = self.journal.try_lock()? {
                return Ok(lock);
            }

            if !has_warned {
                let path = self.journal.path().display();
                tracing::warn!(%path, "waiting for another mirror of this file");
                has_warned = true;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn events(&mut self) -> &mut Events {
        self.events.as_mut().expect("the mirror has started")
    }

    /// Applies the events up to the next checkpoint, and returns whether the stream has caught up.
    async fn follow(
        &mut self,
        on_change: &mut impl FnMut(MirrorChange<'_, R>),
    ) -> Result<bool, Error> {
        loop {
            if self.name.is_some() && !self.state.is_complete {
                self.events().request_reset();
            }

            let mut event = self.events().next_or_checkpoint().await?;
            let EventData::Checkpoint { caught_up, .. } = event.data else {
                self.waiting_checkpoints = 0;
                self.apply(&mut event, on_change);
                self.state.cursor = Some(event.cursor.0.clone());
                if Instant::now() >= self.save_at {
                    self.commit(&event).await?;
                }
                continue;
            };
            self.state.cursor = Some(event.cursor.0.clone());

            // A scheduled job would otherwise return from an isolated node at every run.
            if self.events().leave_degraded_node().await {
                continue;
            }

            if caught_up {
                for id in std::mem::take(&mut self.unconfirmed) {
                    self.remove(id, on_change);
                }
                self.state.is_complete = true;
                self.may_have_unsaved = false;
                self.waiting_checkpoints = 0;
            } else {
                self.waiting_checkpoints += 1;
            }

            if self.waiting_checkpoints == WAITING_CHECKPOINTS_MIN {
                let node = self.events().node().url();
                tracing::warn!(
                    node,
                    "waiting for a node that is recovering its records or is not ready; run `vatra doctor` there"
                );
            }

            // The node also sends a checkpoint as soon as it waits for an acknowledgement.
            self.commit(&event).await?;
            if R::KIND == ContactView::KIND {
                self.refresh_on_call(event.time).await?;
            }
            return Ok(caught_up);
        }
    }

    /// Applies an event other than a checkpoint, and takes its data.
    fn apply(&mut self, event: &mut Event, on_change: &mut impl FnMut(MirrorChange<'_, R>)) {
        let data = std::mem::replace(&mut event.data, EventData::Nothing {});
        let has_left = DeliveredType::parse(&event.r#type).is_some_and(|it| it.change.is_none());

        match (event.subject, data) {
            (None, EventData::Reset { reason, .. }) => {
                tracing::info!(reason, "reading all records again");
                self.state.is_complete = false;
                self.unconfirmed = self.records.keys().copied().collect();
            }
            (None, EventData::Incomplete { reason }) => {
                tracing::warn!(reason, "the copy is incomplete");
            }
            (None, _) => {}
            (Some(id), EventData::Record(view)) if !has_left => {
                if let Some(record) = R::from_view(view) {
                    self.put(id, record, on_change);
                }
            }
            (Some(id), EventData::Other(_)) if !has_left => {
                tracing::error!(%id, "cannot parse a record; upgrade the client");
                self.unconfirmed.remove(&id);
            }
            (Some(id), _) => self.remove(id, on_change),
        }
    }

    fn put(&mut self, id: RecordId, record: R, on_change: &mut impl FnMut(MirrorChange<'_, R>)) {
        if self.records.get(&id) != Some(&record) {
            on_change(MirrorChange::Updated(&record));
            self.records.insert(id, record);
            self.unsaved.insert(id.to_string());
            self.on_call.has_contact_changed = true;
        }
        self.unconfirmed.remove(&id);
    }

    fn remove(&mut self, id: RecordId, on_change: &mut impl FnMut(MirrorChange<'_, R>)) {
        let was_held = self.records.remove(&id).is_some();
        if was_held {
            self.unsaved.insert(id.to_string());
            self.on_call.has_contact_changed = true;
        }
        self.unconfirmed.remove(&id);
        self.on_call.withdraw(id);

        if was_held || self.may_have_unsaved {
            on_change(MirrorChange::Removed(id));
        }
    }

    async fn refresh_on_call(&mut self, now: WallMs) -> Result<(), Error> {
        if !self.on_call.is_due(now, !self.state.is_complete) {
            return Ok(());
        }

        let node = self.events().node().clone();
        let shifts = Vec::from_iter(self.records.values().flat_map(R::shifts));
        self.on_call.refresh(&node, now, shifts).await?;
        self.unsaved.insert(ON_CALL.to_owned());
        self.save()
    }

    /// Saves the changes up to `event`, and only then acknowledges it, because the site does not repeat it afterwards.
    async fn commit(&mut self, event: &Event) -> Result<(), Error> {
        self.save()?;
        if self.name.is_some() {
            self.events().acknowledge(event).await?;
        }

        self.save_at = Instant::now() + SAVE_INTERVAL;
        Ok(())
    }

    fn save(&mut self) -> Result<(), Error> {
        self.write().map_err(|it| self.file_error(it))?;

        self.unsaved.clear();
        self.saved_state.clone_from(&self.state);
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        if !self.journal.can_append()? {
            let ids = self.records.keys().map(RecordId::to_string);
            let on_call = self.on_call.snapshot.as_ref().map(|_| ON_CALL.to_owned());
            let values = self.changes(ids.chain(on_call))?;
            self.journal.rewrite(values, &self.state)
        } else if !self.unsaved.is_empty() || self.state != self.saved_state {
            let changes = self.changes(self.unsaved.iter().cloned())?;
            self.journal.append(changes, &self.state)
        } else {
            Ok(())
        }
    }

    /// Returns what the file must have under each of `keys`.
    fn changes(&self, keys: impl Iterator<Item = String>) -> io::Result<Vec<Change>> {
        let mut changes = Vec::new();
        for key in keys {
            let value = match key.parse() {
                Ok(id) => self.records.get(&id).map(to_raw_value),
                Err(_) if key == ON_CALL => self.on_call.snapshot.as_ref().map(to_raw_value),
                Err(_) => None,
            };
            let value = value.transpose()?;
            changes.push(Change { key, value });
        }
        Ok(changes)
    }

    fn file_error(&self, source: io::Error) -> Error {
        Error::File {
            path: self.journal.path().to_owned(),
            source,
        }
    }
}
