//! Announcement of content keys before they are needed.
//!
//! Every member that acknowledges a sealed alert needs a key of its own, and these keys would occupy a slow link during
//! the incident. A node therefore announces its keys for the *standing audiences* in advance: `@all`, and the charter's
//! groups that include its member. They are ordinary keys, which a write uses only if its readers are exactly the same.
//!
//! The schedule counts only the time for which the node is settled, and is not stored. A restart finds the keys that
//! exist, and a node that keeps restarting or is isolated announces nothing.

use std::cmp::Reverse;
use std::sync::Arc;

use vatra_protocol::charter::{CharterEpoch, QuotaTier};
use vatra_protocol::{Audience, Class, LogId, MemberCode, MonoMs};
use vatra_replica::{Input, Now};
use vatra_schema::draft::audience::{self, ALL};
use vatra_seal::Readers;

use crate::NodeCore;
use crate::calls::UNTRACKED_TOKEN;

/// Time for which a node must have been settled with one log and one charter before its first turn, in milliseconds.
pub const SETTLE_MS: u64 = 600_000;
/// Maximum number of groups whose keys are announced in advance. The largest are chosen, because they cost the most.
const GROUPS_MAX: usize = 8;
/// Target rate of the announcements of all nodes together, in bytes per millisecond. It is an eighth of 256 kbit/s.
const BYTES_PER_MS: u64 = 4;
/// Time after which the audiences get another turn, in milliseconds. A key may have been evicted, or its write failed.
const REPEAT_MS: u64 = 86_400_000;
/// Minimum interval between checks, in milliseconds. They need no timer, because a round runs at least every 10 s.
const CHECK_MS_MIN: u64 = 2_000;
/// Maximum time that one check counts as settled, in milliseconds. The host may have been suspended since the last.
const CHECK_MS_MAX: u64 = 15_000;

/// The schedule of this node's announcements.
#[derive(Default)]
pub(crate) struct StandingKeys {
    /// This node's log and the state hash of the charter. A change of either restarts the schedule.
    basis: Option<(LogId, [u8; 32])>,
    checked_at: MonoMs,
    /// The time for which the node has been settled, in milliseconds.
    settled_ms: u64,
    stage: Stage,
}

#[derive(Default)]
enum Stage {
    #[default]
    Settling,
    /// Each audience has a period in which all nodes take turns, in the order of their keys.
    Announcing {
        /// The audiences that remain, the next one last.
        audiences: Vec<Audience>,
        /// The settled time at which the period of the next one starts, in milliseconds.
        period_start_ms: u64,
    },
    Finished {
        at: MonoMs,
    },
}

impl StandingKeys {
    /// Starts the schedule again, because other keys may be needed.
    pub(crate) fn restart(&mut self) {
        self.settled_ms = 0;
        self.stage = Stage::Settling;
    }
}

impl NodeCore {
    /// Returns whether this node has had its turn for every standing audience.
    #[must_use]
    pub fn has_announced_standing_keys(&self) -> bool {
        matches!(self.backlog.standing_keys.stage, Stage::Finished { .. })
    }

    /// Returns the number of standing audiences for which this node's log has a current key.
    pub(crate) fn standing_key_count(&mut self) -> usize {
        let charter = self.replica.trust().charter();
        let audiences = standing_audiences(charter.current(), self.me.member);
        let has_key = |audience: &&Audience| {
            let readers = self.calls.readers.get(audience, charter);
            self.replica.has_content_key(&readers)
        };

        audiences.iter().filter(has_key).count()
    }

    /// Advances the schedule, and queues an announcement if it is this node's turn.
    pub(crate) fn announce_standing_keys(&mut self, now: Now) {
        let state = &mut self.backlog.standing_keys;
        let elapsed_ms = now.mono.since(state.checked_at);
        if elapsed_ms < CHECK_MS_MIN {
            return;
        }
        state.checked_at = now.mono;

        let charter_hash = self.replica.trust().charter().state_hash();
        let basis = (self.replica.own_log(), charter_hash);
        if state.basis.replace(basis) != Some(basis) {
            return state.restart();
        }

        if let Stage::Finished { at } = state.stage {
            if now.mono.since(at) >= REPEAT_MS {
                state.restart();
            }
            return;
        }

        if self.is_settled() {
            let state = &mut self.backlog.standing_keys;
            state.settled_ms += elapsed_ms.min(CHECK_MS_MAX);

            let stage = std::mem::take(&mut state.stage);
            self.backlog.standing_keys.stage = self.next_stage(now, stage);
        }
    }

    /// Returns whether this node reaches another member, lacks nothing, and has no reason to doubt its store or clock.
    fn is_settled(&self) -> bool {
        !self.recovery().is_recovering
            && self.replica.clock_verdict().doubt.is_none()
            && self.replica.is_caught_up()
            && !self.replica.is_isolated()
    }

    fn next_stage(&mut self, now: Now, stage: Stage) -> Stage {
        let settled_ms = self.backlog.standing_keys.settled_ms;
        match stage {
            Stage::Settling if settled_ms >= SETTLE_MS => Stage::Announcing {
                audiences: self.audiences_in_turn(),
                period_start_ms: SETTLE_MS,
            },
            Stage::Announcing {
                mut audiences,
                mut period_start_ms,
            } => {
                let Some(audience) = audiences.last() else {
                    return Stage::Finished { at: now.mono };
                };

                let trust = self.replica.trust();
                let readers = self.calls.readers.get(audience, trust.charter());
                let turn_ms = readers.announcement_bytes() as u64 / BYTES_PER_MS;
                let turns = trust.nodes().count() as u64;
                let earlier_turns = trust.nodes().filter(|it| it.key < self.me.key).count() as u64;

                if settled_ms >= period_start_ms + earlier_turns * turn_ms {
                    self.announce_key(readers);
                    audiences.pop();
                    period_start_ms += turns * turn_ms;
                }

                Stage::Announcing {
                    audiences,
                    period_start_ms,
                }
            }
            stage => stage,
        }
    }

    /// Returns the standing audiences in the reverse order of their turns.
    fn audiences_in_turn(&mut self) -> Vec<Audience> {
        let epoch = self.replica.trust().charter().current();
        let mut audiences = standing_audiences(epoch, self.me.member);

        // The charter is public, so a fixed order would tell relays which key belongs to which group. `@all` stays first.
        for last in (2..audiences.len()).rev() {
            let other = 1 + self.replica.random_below(last as u64);
            audiences.swap(last, usize::try_from(other).unwrap_or(last));
        }

        audiences.reverse();
        audiences
    }

    /// Queues the announcement of a key for `readers`, unless it exists or this node could not publish for them.
    fn announce_key(&mut self, readers: Arc<Readers>) {
        // An observer may not write, and a relay has no sealing key.
        let may_publish =
            self.check_may_write().is_ok() && self.check_readers(&readers, true).is_ok();
        if !may_publish || self.replica.has_content_key(&readers) {
            return;
        }

        // Keys that may never be used must not take the room of alerts.
        let quota = self.replica.trust().charter().current().quota;
        let bytes = self.replica.publication_bytes(&[], Some(&readers)) + quota.node_bytes / 2;
        if self
            .replica
            .check_local_quota(QuotaTier::Write, bytes)
            .is_err()
        {
            return;
        }

        // Any later urgent entry may need the key, so no lower class is safe.
        self.queued_inputs.push(Input::Publish {
            token: UNTRACKED_TOKEN,
            readers: Some(readers),
            class: Class::FollowUp,
            changes: Vec::new(),
        });
    }
}

/// Returns the distinct standing audiences of `member`, largest first. The first is therefore `@all`.
fn standing_audiences(epoch: &CharterEpoch, member: MemberCode) -> Vec<Audience> {
    let all = audience::resolve(&[ALL.to_owned()], member, epoch).unwrap_or_default();
    let mut audiences = Vec::from_iter(all.into_iter().chain(epoch.groups.values().cloned()));
    audiences.retain(|it| it.contains(member) && it.members().len() > 1);

    audiences.sort_by_cached_key(|it| (Reverse(it.members().len()), it.clone()));
    audiences.dedup();
    audiences.truncate(1 + GROUPS_MAX);
    audiences
}
