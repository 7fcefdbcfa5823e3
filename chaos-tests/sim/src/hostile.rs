//! Byzantine members: nodes that have a valid key but do not follow the protocol.
//!
//! A hostile node runs a normal replica, so that it behaves plausibly, and attacks alongside it. An [`Act`] either
//! sends crafted messages periodically, or rewrites or drops the replica's messages. Entries that the hostile key signs
//! in its own log go into the ledger like any others, and the honest nodes must tolerate them.

mod entries;
mod messages;
mod stolen_keys;

use std::collections::BTreeSet;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use vatra_protocol::wire::{EntriesFrame, Message, SignedBeacon, WireSlot};
use vatra_protocol::{CheckedEntry, LogId, Secret};

use crate::checks::l2_convergence;
use crate::rng::SimRng;
use crate::world::{Event, World};

/// Minimum and maximum interval between attacks, in microseconds.
const ACT_US: (u64, u64) = (150_000, 600_000);
/// Number of entries in one burst of a flood.
pub(crate) const FLOOD_ENTRIES: usize = 40;

macro_rules! acts {
    ($($act:ident $name:literal $about:literal)+) => {
        /// An attack by a hostile member.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Act {
            $(#[doc = $about] $act,)+
        }

        impl Act {
            /// All attacks.
            pub const ALL: [Act; [$($name),+].len()] = [$(Act::$act),+];

            /// Returns the name used in scenario files and fault counters.
            #[must_use]
            pub fn name(self) -> &'static str {
                [$($name),+][self as usize]
            }

            /// Returns a one-line description.
            #[must_use]
            pub fn about(self) -> &'static str {
                [$($about),+][self as usize]
            }
        }
    };
}

acts! {
    Equivocate "equivocate" "Equivocates: signs two entries with the same sequence number and sends them to different peers"
    ForkChain "fork_chain" "Sends a chain of entries that forks its log at an old sequence number"
    Malformed "malformed" "Sends undecodable frames and messages with invalid fields"
    Oversized "oversized" "Sends entries and changes that exceed the size limits"
    SeqJump "seq_jump" "Sends entries that skip 2^53 and 2^63 sequence numbers"
    NeverFilledGap "never_filled_gap" "Sends entries beyond a gap that it never fills"
    MissingDeps "missing_deps" "Sends edits that depend on nonexistent changes"
    ClockLies "clock_lies" "Sends timestamps from the far future and the far past"
    Replay "replay" "Replays old entries of all origins"
    ClaimNothing "claim_nothing" "Claims to have no entries"
    ClaimEverything "claim_everything" "Claims impossible heights for all logs, including nonexistent ones"
    HugeRanges "huge_ranges" "Repeatedly requests the full range of every log"
    InventHeads "invent_heads" "Advertises log heads that no origin signed"
    NeverAnswer "never_answer" "Never responds to requests"
    Flood "flood" "Floods its peers with valid entries"
    WriteOthers "write_others" "Writes entries in the logs of other nodes and edits the alerts of other members"
    Withhold "withhold" "Does not relay the entries of other nodes"
    HollowOut "hollow_out" "Relays the entries of other nodes without their changes, as if they had been erased"
    StaleBeacons "stale_beacons" "Resends an old beacon instead of current ones"
    WrongCertificates "wrong_certificates" "Sends certificates with an unauthorised signature"
    ClaimNodes "claim_nodes" "Certifies other nodes as its own member's, relays their logs under those certificates and drops their beacons"
    WriteOn "write_on" "Keeps signing entries, whether or not it is authorised"
    ForgeErasure "forge_erasure" "Signs erasures of random changes of its own member and of others"
    ForgeCheckpoint "forge_checkpoint" "Signs checkpoints that prune the active alerts of its own member and of others"
    CertifyNode "certify_node" "Publishes as new nodes, certified with its member's first root key even after that key has been replaced"
    Backdate "backdate" "Uses the revoked and rotated keys of all nodes to sign other entries with numbers below their cutoffs"
}

impl Act {
    /// Returns the attack called `name`, if there is one.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Act> {
        Act::ALL.into_iter().find(|act| act.name() == name)
    }

    /// Returns whether the attack can produce two entries with the same sequence number, and so fork the attacker's
    /// log.
    #[must_use]
    pub fn forks(self) -> bool {
        matches!(
            self,
            Act::Equivocate
                | Act::ForkChain
                | Act::Flood
                | Act::WriteOn
                | Act::NeverFilledGap
                | Act::SeqJump
                | Act::MissingDeps
                | Act::ClockLies
                | Act::WriteOthers
                | Act::ForgeErasure
                | Act::ForgeCheckpoint
        )
    }
}

/// The state of one hostile node.
pub struct HostileNode {
    acts: Vec<Act>,
    rng: SimRng,
    secret: Secret,
    /// The first beacon that the node sent, which `Act::StaleBeacons` replays.
    old_beacon: Option<SignedBeacon>,
    /// Number of crafted alerts, used in their titles.
    count: u64,
    /// The last entry of the crafted chain.
    last: Option<Arc<CheckedEntry>>,
}

fn is_foreign(beacon: &SignedBeacon, secret: &Secret) -> bool {
    beacon
        .beacon()
        .is_ok_and(|beacon| beacon.node != secret.node_key())
}

impl World {
    /// Makes `node` hostile, so that it performs `acts` from now on.
    pub fn make_hostile(&mut self, node: usize, acts: &[Act]) {
        let secret =
            Secret::from_seed(&self.nodes[node].site.secret).with_scheme(self.setup.scheme());
        let rng = SimRng::new(self.setup.seed, &format!("hostile {node}"));

        // Keep the count, so that the titles and keys of later acts differ from earlier ones.
        let count = self.hostile.get(&node).map_or(0, |hostile| hostile.count);
        let hostile = HostileNode {
            acts: acts.to_vec(),
            rng,
            secret,
            old_beacon: None,
            count,
            last: None,
        };
        let is_new = self.hostile.insert(node, hostile).is_none();
        if is_new {
            self.schedule(self.now_us + ACT_US.0, Event::Act { node });
        }
    }

    /// Returns the logs whose origin is a hostile node.
    #[must_use]
    pub fn hostile_logs(&self) -> BTreeSet<LogId> {
        let keys: Vec<_> = self
            .hostile
            .keys()
            .map(|node| self.nodes[*node].key())
            .chain(self.stolen_root_keys.iter().copied())
            .collect();
        let of_node = |node: &crate::node::Node| -> Vec<LogId> {
            let disk = node.disk.durable();
            let is_hostile = |log: &&LogId| {
                disk.origin(log)
                    .is_some_and(|(_, origin)| keys.contains(&origin))
            };
            disk.logs.keys().filter(is_hostile).copied().collect()
        };

        if keys.is_empty() {
            BTreeSet::new()
        } else {
            self.nodes.iter().flat_map(of_node).collect()
        }
    }

    /// Returns whether `node` follows the protocol.
    #[must_use]
    pub fn is_honest(&self, node: usize) -> bool {
        !self.hostile.contains_key(&node)
    }

    pub(crate) fn act(&mut self, node: usize) {
        // Take the attacker's state out of the map, so that the attacks can borrow both it and the world.
        let Some(mut hostile) = self.hostile.remove(&node) else {
            return;
        };

        if self.nodes[node].is_running() {
            for act in hostile.acts.clone() {
                self.perform_act(node, &mut hostile, act);
            }
        }

        let wait = hostile.rng.between(ACT_US.0, ACT_US.1);
        self.hostile.insert(node, hostile);
        self.schedule(self.now_us + wait, Event::Act { node });
    }

    /// Rewrites an outgoing message of a hostile node, or drops it by returning `None`. Messages of honest nodes are
    /// unchanged.
    pub(crate) fn rewrite(&mut self, node: usize, _to: usize, message: Message) -> Option<Message> {
        let Some(hostile) = self.hostile.get_mut(&node) else {
            return Some(message);
        };

        let has = |act| hostile.acts.contains(&act);
        let rewritten = match message {
            Message::Beacon(signed) if has(Act::StaleBeacons) => {
                self.tally.count_fault(Act::StaleBeacons.name());
                Message::Beacon(hostile.old_beacon.get_or_insert(signed).clone())
            }
            Message::Beacon(signed)
                if has(Act::ClaimNodes) && is_foreign(&signed, &hostile.secret) =>
            {
                return None;
            }
            Message::Frontier(mut digest) if has(Act::ClaimNothing) => {
                self.tally.count_fault(Act::ClaimNothing.name());
                digest.heads.clear();
                Message::Frontier(digest)
            }
            Message::Have { .. } | Message::Pulses { .. }
                if has(Act::ClaimNothing) || has(Act::Withhold) =>
            {
                self.tally.count_fault(if has(Act::Withhold) {
                    Act::Withhold.name()
                } else {
                    Act::ClaimNothing.name()
                });
                return None;
            }
            Message::Done { .. } if has(Act::NeverAnswer) => return None,
            other => other,
        };
        Some(rewritten)
    }

    /// Returns whether `node` ignores requests, and counts the fault if it does.
    pub(crate) fn withholds_response(&mut self, node: usize) -> bool {
        let withholds = self
            .hostile
            .get(&node)
            .is_some_and(|hostile| hostile.acts.contains(&Act::NeverAnswer));
        self.tally
            .count_faults(Act::NeverAnswer.name(), u64::from(withholds));
        withholds
    }

    /// Returns the entries of a push that `node` forwards. A withholding node forwards only its own.
    pub(crate) fn filter_push(
        &mut self,
        node: usize,
        entries: Vec<Arc<CheckedEntry>>,
    ) -> Vec<Arc<CheckedEntry>> {
        let withholds = self
            .hostile
            .get(&node)
            .is_some_and(|hostile| hostile.acts.contains(&Act::Withhold));
        if !withholds {
            return entries;
        }

        let own = self.nodes[node]
            .replica()
            .map(vatra_replica::Replica::own_log);
        let count = entries.len();
        let kept: Vec<_> = entries
            .into_iter()
            .filter(|entry| Some(entry.header().log) == own)
            .collect();
        self.tally
            .count_faults(Act::Withhold.name(), (count - kept.len()) as u64);
        kept
    }

    /// Replaces the changes of relayed entries with their hashes, if `node` performs `Act::HollowOut`.
    pub(crate) fn strip_changes(&mut self, node: usize, frame: &mut EntriesFrame) {
        if !self
            .hostile
            .get(&node)
            .is_some_and(|hostile| hostile.acts.contains(&Act::HollowOut))
        {
            return;
        }

        let own = self.nodes[node]
            .replica()
            .map(vatra_replica::Replica::own_log);
        for run in frame.runs.iter_mut().filter(|run| Some(run.log) != own) {
            for entry in &mut run.entries {
                let len = |slot: &WireSlot| {
                    if let WireSlot::Present(bytes) = slot {
                        bytes.len()
                    } else {
                        0
                    }
                };
                entry.changes_len =
                    u32::try_from(entry.changes.iter().map(len).sum::<usize>()).ok();

                for slot in &mut entry.changes {
                    if let WireSlot::Present(bytes) = slot {
                        *slot = WireSlot::Erased(Sha256::digest(&*bytes).into());
                    }
                }

                self.tally.count_fault(Act::HollowOut.name());
            }
        }
    }

    fn perform_act(&mut self, node: usize, hostile: &mut HostileNode, act: Act) {
        match act {
            Act::Equivocate => self.equivocate(node, hostile),
            Act::ForkChain => self.fork_chain(node, hostile),
            Act::Malformed => self.send_malformed(node, hostile),
            Act::Oversized => self.send_oversized(node, hostile),
            Act::SeqJump => {
                // The first entry is valid, and the second exceeds the limit of sequence numbers.
                self.jump(node, hostile, 1 << 53);
                self.jump(node, hostile, 1 << 63);
            }
            Act::NeverFilledGap => self.jump(node, hostile, 10),
            Act::MissingDeps => self.send_missing_deps(node, hostile),
            Act::ClockLies => self.lie_about_time(node, hostile),
            Act::Replay => self.replay(node, hostile),
            Act::ClaimEverything => self.claim_everything(node, hostile),
            Act::HugeRanges => self.request_everything(node, hostile),
            Act::InventHeads => self.invent_heads(node, hostile),
            Act::Flood => self.flood(node, hostile),
            Act::WriteOthers => self.write_others(node, hostile),
            Act::WrongCertificates => self.send_wrong_certificates(node, hostile),
            Act::ClaimNodes => return self.claim_nodes(node),
            Act::Backdate => return self.backdate(node, hostile),
            Act::WriteOn => self.keep_writing(node, hostile),
            Act::ForgeErasure => self.forge_erasure(node, hostile),
            Act::ForgeCheckpoint => self.forge_checkpoint(node, hostile),
            Act::CertifyNode => self.certify_node(node, hostile),
            // These attacks only rewrite or drop the replica's messages.
            Act::ClaimNothing
            | Act::NeverAnswer
            | Act::Withhold
            | Act::HollowOut
            | Act::StaleBeacons => return,
        }

        self.tally
            .count_faults(act.name(), u64::from(self.has_connected_peer(node)));
    }

    /// Returns whether `node` has a connection to any peer.
    fn has_connected_peer(&self, node: usize) -> bool {
        self.peers_of(node)
            .into_iter()
            .any(|peer| self.is_up(node, peer))
    }
}

impl World {
    /// Runs until all running honest nodes agree on every honest log, ignoring hostile logs.
    ///
    /// Returns the elapsed milliseconds, or records a violation and returns `None` after `ms_max`.
    pub fn settle_honest_logs(&mut self, ms_max: u64) -> Option<u64> {
        let elapsed_ms = self.run_until(ms_max, |world| {
            l2_convergence::honest_logs_agree(world)
                && world.nodes.iter().all(|node| node.pending.is_empty())
        });
        if elapsed_ms.is_none() {
            let state = l2_convergence::describe(self);
            self.violation(format!(
                "honest logs have not converged after {ms_max} ms (L2)\n{state}"
            ));
        }

        elapsed_ms
    }

    /// Checks every invariant, but ignores S5 violations for hostile logs, on whose forks nodes may differ until both
    /// branches have replicated.
    ///
    /// # Panics
    ///
    /// Panics on any other violation. The message contains the seed and `context`.
    pub fn assert_honest_invariants(&mut self, context: &str) {
        self.check_all();
        let hostile: Vec<String> = self
            .hostile_logs()
            .iter()
            .map(ToString::to_string)
            .collect();
        let of_hostile_log =
            |line: &&String| line.contains("(S5)") && hostile.iter().any(|log| line.contains(log));
        let remaining: Vec<&String> = self
            .violations
            .iter()
            .filter(|line| !of_hostile_log(line))
            .take(12)
            .collect();
        assert!(
            remaining.is_empty(),
            "seed {}, {context}: {remaining:#?}",
            self.setup.seed
        );
    }
}
