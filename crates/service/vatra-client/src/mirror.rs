//! A local copy of the alerts that match a filter, kept current through restarts and failovers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use vatra_api_types::{Event, EventData, Filters, LastEventId, StreamParameters, StreamStart};
use vatra_protocol::RecordId;
use vatra_schema::event::DeliveredType;
use vatra_schema::view::{AlertView, View};

use crate::{Client, Error, Events};

/// The portable cursor that covers no event. Unlike a first connection, it replays the `left` events too.
const EMPTY_CURSOR: &str = "p1.";

/// A change to the alerts of a [`Mirror`].
#[derive(Clone, Copy, Debug)]
pub enum MirrorChange<'a> {
    /// The alert is new or has changed.
    Updated(&'a AlertView),
    /// The alert no longer matches the filter, or no longer exists.
    Removed(RecordId),
}

/// The alerts that a list with the same filter returns, saved in a file together with their cursor.
///
/// Each change is reported at least once. After a crash, the changes since the last checkpoint are reported again.
#[derive(Debug)]
pub struct Mirror {
    events: Events,
    path: PathBuf,
    state: State,
    saved_cursor: Option<String>,
    /// Whether an earlier process may have reported alerts that it did not save.
    may_have_unsaved: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct State {
    /// The filters and a hash of the token, whose clearance also selects alerts.
    selection: String,
    cursor: Option<String>,
    alerts: BTreeMap<RecordId, AlertView>,
    /// The alerts that the current store has not sent yet. They are removed once the stream has caught up.
    unconfirmed: BTreeSet<RecordId>,
}

impl Client {
    /// Opens the mirror in the file at `path`, or a new one. It connects in [`Mirror::run`] or [`Mirror::catch_up`].
    ///
    /// The file contains the alerts in plain text. It may have been saved with other `filters` or another token.
    ///
    /// # Errors
    /// Returns [`Error::File`] if the file exists and is unreadable.
    pub fn mirror(&self, path: impl Into<PathBuf>, filters: Filters) -> Result<Mirror, Error> {
        let path = path.into();
        let mut state = match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
        {
            Ok(state) => state,
            Err(error) if error.kind() == io::ErrorKind::NotFound => State::default(),
            Err(source) => return Err(Error::File { path, source }),
        };

        let may_have_unsaved = state.cursor.is_some();
        let selection = format!("{filters:?} {:x}", self.token_hash());
        if state.selection != selection {
            state.selection = selection;
            state.cursor = may_have_unsaved.then(|| EMPTY_CURSOR.to_owned());
            state.unconfirmed = state.alerts.keys().copied().collect();
        }

        let events = self.follow(StreamParameters {
            from: Some(StreamStart::Beginning),
            last_event_id: state.cursor.clone().map(LastEventId),
            filters: filters.with("record", "alert"),
            ..StreamParameters::default()
        });
        Ok(Mirror {
            events,
            path,
            saved_cursor: None,
            state,
            may_have_unsaved,
        })
    }
}

impl Mirror {
    /// Returns the current alerts.
    #[must_use]
    pub fn alerts(&self) -> &BTreeMap<RecordId, AlertView> {
        &self.state.alerts
    }

    /// Follows the site indefinitely, and calls `on_change` for each change. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or if a node rejects the token or the filter.
    pub async fn run(&mut self, mut on_change: impl FnMut(MirrorChange<'_>)) -> Result<!, Error> {
        loop {
            self.catch_up(&mut on_change).await?;
        }
    }

    /// Like [`Mirror::run`], but returns at the next checkpoint that finds the mirror equal to its node. It first
    /// leaves an isolated node, if a sibling is connected.
    ///
    /// # Errors
    /// See [`Mirror::run`].
    pub async fn catch_up(
        &mut self,
        mut on_change: impl FnMut(MirrorChange<'_>),
    ) -> Result<(), Error> {
        loop {
            let event = self.events.next_or_checkpoint().await?;
            self.state.cursor = Some(event.cursor.0.clone());
            let EventData::Checkpoint { caught_up, .. } = event.data else {
                self.apply(event, &mut on_change);
                continue;
            };

            // A scheduled job would otherwise return from an isolated node at every run.
            if self.events.leave_degraded_node().await {
                continue;
            }

            if caught_up {
                self.may_have_unsaved = false;
                for id in std::mem::take(&mut self.state.unconfirmed) {
                    self.state.alerts.remove(&id);
                    self.saved_cursor = None;
                    on_change(MirrorChange::Removed(id));
                }
            }

            self.save().map_err(|source| Error::File {
                path: self.path.clone(),
                source,
            })?;
            if caught_up {
                return Ok(());
            }
        }
    }

    fn apply(&mut self, event: Event, on_change: &mut impl FnMut(MirrorChange<'_>)) {
        let State {
            alerts,
            unconfirmed,
            ..
        } = &mut self.state;
        if let EventData::Reset { reason, .. } = &event.data {
            tracing::info!(reason, "reading all alerts again");
            *unconfirmed = alerts.keys().copied().collect();
        }
        let Some(id) = event.subject else {
            return;
        };

        unconfirmed.remove(&id);
        let has_left = DeliveredType::parse(&event.r#type).is_some_and(|it| it.change.is_none());
        match event.data {
            EventData::Record(View::Alert(alert)) if !has_left => {
                if alerts.get(&id) != Some(&alert) {
                    on_change(MirrorChange::Updated(&alert));
                    alerts.insert(id, *alert);
                }
            }
            EventData::Other(_) if !has_left => {
                tracing::error!(%id, "cannot parse an alert; upgrade the client")
            }
            _ => {
                if alerts.remove(&id).is_some() || self.may_have_unsaved {
                    on_change(MirrorChange::Removed(id));
                }
            }
        }
    }

    /// Replaces the file atomically, if the cursor has moved.
    fn save(&mut self) -> io::Result<()> {
        if self.saved_cursor == self.state.cursor {
            return Ok(());
        }

        let mut options = File::options();
        options.write(true).create(true).truncate(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);

        let mut partial = self.path.clone().into_os_string();
        partial.push(".part");
        let mut file = options.open(&partial)?;
        file.write_all(&serde_json::to_vec(&self.state)?)?;
        file.sync_all()?;
        fs::rename(partial, &self.path)?;

        self.saved_cursor.clone_from(&self.state.cursor);
        Ok(())
    }
}
