//! What was left for later: entries that another version of this program held back, changes that waited for what has come,
//! events of entries that were put back, and records that have ceased to count.

use std::sync::Arc;

use anyhow::Context;
use vatra_model::pack::Packer;
use vatra_model::{CheckedEntry, MonoMs, Position, Public};
use vatra_projection::entry_codec::unpack_entry;
use vatra_projection::pending::ChangeLocation;
use vatra_projection::quarantine;
use vatra_replica::{Batch, Now};

use super::erasure::Erasing;
use super::pruning::Pruning;
use super::{NodeCore, Output, ReaderNews};

/// Time after a failure before what was left for later is tried again.
const REST_MS: u64 = 1_000;

/// What is known of it.
pub(super) struct Backlog {
    /// It failed last time, and is tried again then.
    rests_until: Option<MonoMs>,
    /// Where the own log ends could not be told when a batch was lost.
    pub(super) must_leave_log: bool,
    /// Up to where events that are due were told again; `None` while none is known to be due.
    pub(super) retold_to: Option<Position>,
    pub(super) erasing: Erasing,
    pub(super) pruning: Pruning,
}

impl Default for Backlog {
    fn default() -> Backlog {
        Backlog {
            rests_until: None,
            must_leave_log: false,
            retold_to: Some(Position(0)),
            erasing: Erasing::default(),
            pruning: Pruning::default(),
        }
    }
}

/// A piece of work that nobody waits for.
type Step = fn(&mut NodeCore, Now) -> anyhow::Result<()>;

impl NodeCore {
    /// Takes each step once, whatever comes of the others.
    pub(super) fn process_backlog_steps(&mut self, now: Now) {
        if !self.is_writable() || self.backlog.rests_until.is_some_and(|until| until > now.mono) {
            return;
        }
        let steps: [(&str, Step); 7] = [
            ("what is erased or pruned", NodeCore::continue_forgetting),
            ("this member's part in erasures", NodeCore::follow_erasures),
            ("the search for alerts to prune", NodeCore::continue_pruning),
            ("entries that another version held back", NodeCore::retry_quarantined),
            ("changes that waited", NodeCore::continue_projection),
            ("events that are told again", NodeCore::tell_events_again),
            ("what has expired", NodeCore::tell_expired),
        ];
        self.backlog.rests_until = None;
        for (what, step) in steps {
            if let Err(error) = step(self, now) {
                self.backlog.rests_until = Some(now.mono.plus(REST_MS));
                tracing::error!(what, error = format!("{error:#}"), "what was left for later fails; it is tried again");
            }
        }
    }

    /// When there is something to do, as far as that is known.
    pub(super) fn backlog_deadline(&self, now: Now) -> Option<MonoMs> {
        if !self.is_writable() {
            return None;
        }
        let expiry = self.projector.notices_due_at(now.wall);
        let expiry = expiry.map(|due| now.mono.plus(due.0.saturating_sub(now.wall.0)));
        let has_work = self.projector.has_work() || self.backlog.retold_to.is_some();
        let due = expiry
            .into_iter()
            .chain(has_work.then_some(now.mono))
            .chain(self.forgetting_due())
            .chain(self.pruning_due())
            .min()?;
        Some(self.backlog.rests_until.map_or(due, |until| due.max(until)))
    }

    /// Tries what another version held back, once.
    fn retry_quarantined(&mut self, now: Now) -> anyhow::Result<()> {
        let places = self.projector.quarantine.take_to_try();
        if places.is_empty() {
            return Ok(());
        }
        let mut packer = Packer::new();
        for place in places {
            let (log, seq) = (place.log, place.seq.0);
            match self.retry_entry(now, &mut packer, place) {
                Ok(()) => tracing::info!(%log, seq, "an entry that another version held back was tried"),
                Err(error) => tracing::error!(%log, seq, error = format!("{error:#}"), "an entry stays held back"),
            }
        }
        Ok(())
    }

    pub(super) fn retry_entry(&mut self, now: Now, packer: &mut Packer, place: ChangeLocation) -> anyhow::Result<()> {
        let entry = self.stored_entry(packer, place)?;
        let row = quarantine::key(place.log, place.seq, place.index);
        self.project_more(now, vec![Arc::new(entry)], Some(row))
    }

    fn stored_entry(&self, packer: &mut Packer, place: ChangeLocation) -> anyhow::Result<CheckedEntry> {
        let snapshot = self.projector.views.reader.snapshot()?;
        let bytes = snapshot.entry(place.log, place.seq)?.context("the entry is gone")?;
        let origin = self.projector.views.origins.get(&place.log).context("the log has no descriptor")?;
        Ok(unpack_entry(packer, &bytes)?.check(&Public::new(&origin.node.0)?)?)
    }

    /// Goes on with changes that waited for what has come and found no room in its commit, and with what revocations take
    /// back.
    fn continue_projection(&mut self, now: Now) -> anyhow::Result<()> {
        if self.projector.has_work() { self.project_more(now, Vec::new(), None) } else { Ok(()) }
    }

    /// Stores what the replica needs not hear of, and takes a row of the quarantine out.
    fn project_more(&mut self, now: Now, entries: Vec<Arc<CheckedEntry>>, row: Option<Vec<u8>>) -> anyhow::Result<()> {
        let batch = Batch { entries, hlc: self.projector.state.hlc, ..Batch::default() };
        let projected = self.project_and_commit(now, &batch, 0, row)?;
        self.publish(projected);
        Ok(())
    }

    /// Tells readers what has expired since the last time, by the wall clock.
    fn tell_expired(&mut self, now: Now) -> anyhow::Result<()> {
        let Some(notices) = self.projector.notices(now.wall, self.disk.next_position())? else { return Ok(()) };
        if !notices.commit.stream.is_empty() {
            self.keep(&notices.commit)?;
        }
        self.projector.after_notices(&notices);
        let state = self.projector.state;
        self.outputs.push(Output::Readers(ReaderNews {
            noted: notices.noted,
            events: notices.events,
            state,
            ..ReaderNews::default()
        }));
        Ok(())
    }
}
