//! The state of a node whose store may be behind, and the comparison of its records with those of other nodes.
//!
//! A lost or replaced store is *recovering* until its first catch-up. Its own logs count as complete only once every
//! member has confirmed them, because a key rotation retracts whatever the store lacks (docs/design/trust.md).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use vatra_protocol::charter::Charter;
use vatra_protocol::{MemberCode, MonoMs, codec};
use vatra_replica::Now;
use vatra_store::{Commit, CommitError, MetaKey, Reader};

use crate::{CoreError, NodeCore};

/// Meta key of the [`Recovery`].
pub(crate) const RECOVERY: MetaKey = MetaKey::new("recovery");

/// Minimum interval between comparisons with other nodes, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 500;
/// Time after a start for which other members are expected to become reachable, in milliseconds.
const LINK_WAIT_MS: u64 = 10_000;

/// What a store may lack. It is stored, so that a restart does not end a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Whether the store has not caught up since it was lost or replaced.
    pub is_recovering: bool,
    /// The members that have not confirmed since then that they have no further entries of this node's key.
    pub awaited: BTreeSet<MemberCode>,
    /// Whether any peer has confirmed this node's logs in the current incarnation.
    pub is_confirmed: bool,
}

impl Recovery {
    /// Returns the state of a store that may lack entries of any origin.
    pub(crate) fn begin(charter: &Charter) -> Recovery {
        Recovery {
            is_recovering: true,
            awaited: charter
                .current()
                .members
                .iter()
                .map(|member| member.code)
                .collect(),
            is_confirmed: false,
        }
    }

    /// Reads the state from a store.
    ///
    /// # Errors
    /// Fails if the row cannot be read.
    pub fn read(reader: &Reader) -> Result<Recovery, CoreError> {
        match reader.meta(RECOVERY)? {
            Some(bytes) => Ok(codec::decode_serde(&bytes, "the recovery state")?),
            None => Ok(Recovery::default()),
        }
    }

    /// Returns whether the store is known to have every entry of this node's key that reached another node.
    pub fn has_own_logs(&self) -> bool {
        self.is_confirmed && self.awaited.is_empty()
    }

    pub(crate) fn save(&self, commit: &mut Commit) {
        commit.meta.push((RECOVERY, codec::encode_serde(self)));
    }
}

#[derive(Default)]
pub(crate) struct RecoveryState {
    pub(crate) current: Recovery,
    pub(crate) saved: Recovery,
    next_check: MonoMs,
    /// Whether the announced digest covers the last commit.
    pub(crate) is_digest_current: bool,
}

impl NodeCore {
    /// Returns what the store may lack.
    pub fn recovery(&self) -> &Recovery {
        &self.backlog.recovery.current
    }

    /// Returns whether changes of the prioritised classes are still to arrive or to be applied, at a node that has been
    /// running for `uptime_ms`. An alert may then lack its acknowledgement or its ending.
    ///
    /// The result can become `true` again with each new link, and a peer can keep it so.
    pub fn is_catching_up(&self, uptime_ms: u64) -> bool {
        // An intact store is as good as it gets without peers, but a replaced one may lack what the desk itself wrote.
        let awaits_peer = if self.recovery().is_recovering {
            self.replica.intact_peers().next().is_none()
        } else {
            uptime_ms < LINK_WAIT_MS && self.replica.is_isolated()
        };

        awaits_peer || self.has_unprojected_entries() || !self.replica.has_prioritised_entries()
    }

    /// Declares the store current without a catch-up, as an operator may. Returns whether the node was recovering.
    ///
    /// This takes effect even on a read-only disk, and is stored as soon as possible.
    pub fn end_recovery(&mut self, now: Now) -> bool {
        let was_recovering = std::mem::take(&mut self.backlog.recovery.current.is_recovering);
        self.announce_recovery(now);
        let _retried_later = self.save_recovery();
        was_recovering
    }

    /// Records what other nodes have confirmed so far. This happens periodically; call it also before a shutdown.
    ///
    /// # Errors
    /// Fails if the store is not writable.
    pub fn update_recovery(&mut self) -> Result<(), CommitError> {
        let is_applied = !self.projector.has_due_work() && !self.projector.is_erasing();
        let recovery = &mut self.backlog.recovery.current;
        if recovery.is_recovering && is_applied && self.replica.has_recovered() {
            tracing::info!("recovery is complete");
            recovery.is_recovering = false;
        }

        if !recovery.has_own_logs() && self.replica.has_complete_own_logs() {
            let unconfirmed = self.replica.unconfirmed(self.me.key);
            recovery.is_confirmed = true;
            recovery.awaited.retain(|member| {
                unconfirmed.ahead.contains(member) || unconfirmed.silent.contains(member)
            });
        }

        self.save_recovery()
    }

    pub(crate) fn compare_with_peers(&mut self, now: Now) -> Result<(), CoreError> {
        if now.mono < self.backlog.recovery.next_check {
            return Ok(());
        }
        self.backlog.recovery.next_check = now.mono.plus(CHECK_INTERVAL_MS);

        // Nodes with the same entries must announce the same digest, so none of the entries may be unapplied or
        // withheld.
        if !self.backlog.recovery.is_digest_current && self.is_caught_up() && !self.has_quarantine()
        {
            self.replica
                .set_digest(self.projector.state.digest, vatra_schema::fingerprint());
            self.backlog.recovery.is_digest_current = true;
        }
        self.replica.compare_digests(now);

        self.update_recovery()?;
        self.announce_recovery(now);
        Ok(())
    }

    pub(crate) fn announce_recovery(&mut self, now: Now) {
        let is_recovering = self.recovery().is_recovering;
        self.replica.set_recovering(now, is_recovering);
    }

    fn save_recovery(&mut self) -> Result<(), CommitError> {
        if *self.recovery() == self.backlog.recovery.saved {
            return Ok(());
        }

        let mut commit = Commit::default();
        self.recovery().save(&mut commit);
        self.commit_rows(&commit)?;
        self.backlog.recovery.saved = self.recovery().clone();
        Ok(())
    }
}
