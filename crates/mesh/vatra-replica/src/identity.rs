//! Node identity: signing keys, the current incarnation and its log, and the hybrid logical clock (HLC).

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::Charter;
use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_protocol::wire::{Hello, LogDescriptor, PROTOCOL_VERSION, Uplink};
use vatra_protocol::{
    CheckedEntry, Class, Entry, EntryDraft, EntryHash, Hlc, Incarnation, LogId, MemberCode, MonoMs,
    NodeKey, Realm, Secret, Seq, WallMs,
};
use vatra_seal::ContentKey;

use crate::input::Now;
use crate::replica::{ReplicaConfig, Restored};
use crate::rng::SeededRng;
use crate::sealer::Sealer;

/// Time after startup for which local writes wait for a peer to confirm that our log is complete, in milliseconds.
/// Without confirmation they go to a new incarnation (docs/design/logs.md).
const CONFIRM_MS: u64 = 400;

/// The identity of this node. It writes one log in each incarnation.
pub(crate) struct Identity {
    pub(crate) secret: Secret,
    pub(crate) certificate: SignedCertificate,
    pub(crate) software: String,
    rng: SeededRng,
    pub(crate) sealer: Sealer,
    incarnation: Incarnation,
    opened: WallMs,
    pub(crate) boot: u64,
    /// The ID of this node's current log.
    own_log: LogId,
    /// The highest HLC timestamp issued or observed.
    hlc: Hlc,
    /// The wall-clock time of the last input.
    wall: WallMs,
    confirmation: Confirmation,
}

/// Protection against writing from a stale store, which would reuse sequence numbers and fork our log.
struct Confirmation {
    /// The deadline for a peer to confirm that our log is complete. Local writes wait until then.
    awaited_until: Option<MonoMs>,
    /// Whether a peer's unproven claim to have more of our log may still be trusted. It is trusted once per run.
    may_trust_unproven_height: bool,
}

impl Identity {
    pub(crate) fn new(config: ReplicaConfig, restored: &Restored, now: Now) -> Identity {
        Identity {
            secret: config.secret,
            own_log: config.certificate.certificate().log(restored.incarnation),
            certificate: config.certificate,
            software: config.software,
            rng: SeededRng::new(config.seed),
            sealer: Sealer::new(config.seed),
            incarnation: restored.incarnation,
            opened: restored.opened,
            boot: restored.boot,
            hlc: restored.hlc,
            wall: now.wall,
            confirmation: Confirmation {
                awaited_until: None,
                may_trust_unproven_height: true,
            },
        }
    }

    pub(crate) fn key(&self) -> NodeKey {
        self.secret.node_key()
    }

    pub(crate) fn member(&self) -> MemberCode {
        self.certificate.certificate().member
    }

    /// Returns the member and key that own this node's logs.
    pub(crate) fn owner(&self) -> (MemberCode, NodeKey) {
        (self.member(), self.key())
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the time at which the current incarnation started.
    pub(crate) fn opened(&self) -> WallMs {
        self.opened
    }

    pub(crate) fn own_log(&self) -> LogId {
        self.own_log
    }

    pub(crate) fn latest_hlc(&self) -> Hlc {
        self.hlc
    }

    /// Returns a pseudo-random number below `bound`, derived from the configured seed.
    pub(crate) fn random_below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound)
    }

    pub(crate) fn set_wall(&mut self, wall: WallMs) {
        self.wall = wall;
    }

    /// Advances the HLC on accepting an entry, so that later local entries get higher timestamps.
    pub(crate) fn observe(&mut self, hlc: Hlc, now: Now) {
        self.hlc = self.hlc.observe(hlc, now.wall);
    }

    /// Restarts the HLC at the wall clock if it is far ahead of it, and returns whether it did. The caller must then start
    /// a new incarnation.
    ///
    /// A time before the certificate was issued is a fault, not a correction, and is ignored.
    pub(crate) fn restart_hlc_if_ahead(&mut self, now: Now) -> bool {
        let is_ahead = self.hlc.wall() > now.wall.plus(CLOCK_SKEW_FLAG_MS)
            && now.wall >= self.certificate.certificate().not_before;
        if is_ahead {
            self.hlc = Hlc::new(now.wall, 0);
        }
        is_ahead
    }

    pub(crate) fn hello(
        &self,
        now: Now,
        charter: &Charter,
        frontier_hash: [u8; 32],
        uplink: Uplink,
    ) -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            version_min: PROTOCOL_VERSION,
            certificate: self.certificate.encode(),
            founding: charter.founding_hash(),
            charter_epoch: charter.current().epoch,
            charter_hash: charter.state_hash(),
            frontier_hash,
            clock: now.wall,
            uplink,
        }
    }

    /// Returns the descriptor that other nodes need to verify our log.
    pub(crate) fn descriptor(&self) -> LogDescriptor {
        LogDescriptor {
            certificate: self.certificate.encode().as_slice().into(),
            incarnation: self.incarnation,
        }
    }

    /// Signs the next entry of our log. `key` is the key that the entry announces or that `changes` are sealed with.
    ///
    /// # Panics
    ///
    /// Panics if `changes` exceeds the entry limits.
    pub(crate) fn sign(
        &mut self,
        now: Now,
        seq: Seq,
        prev: EntryHash,
        class: Class,
        key: Option<&ContentKey>,
        changes: Vec<Vec<u8>>,
    ) -> CheckedEntry {
        self.hlc = self.hlc.tick(now.wall);
        let draft = EntryDraft {
            realm: key.map_or(Realm::OPS, ContentKey::realm),
            log: self.own_log,
            seq,
            prev,
            hlc: self.hlc,
            class,
            key: key.map(ContentKey::reference),
        };
        Entry::sign(&draft, changes, &self.secret)
            .expect("changes are grouped within the entry limits")
    }

    /// Starts a new incarnation with a new log. The old log remains, and its missing entries are fetched from peers.
    pub(crate) fn begin_incarnation(&mut self, term: u16) {
        self.incarnation = Incarnation::in_term(self.rng.next_u64(), term);
        // Other nodes order incarnations by start time. Use the wall clock, because a restored store does not know of
        // later incarnations, but never go below the previous start.
        let after = WallMs(self.opened.0.saturating_add(1));
        self.opened = self.wall.max(self.hlc.wall()).max(after);
        self.own_log = self.certificate.certificate().log(self.incarnation);

        // A content key is announced within one log, so the new log needs its own.
        self.sealer.clear();

        // No peer can have entries of a log that starts now.
        self.confirm();
    }

    /// Blocks local writes until a peer confirms that our log is complete, or `CONFIRM_MS` has passed.
    pub(crate) fn await_confirmation(&mut self, now: Now) {
        self.confirmation.awaited_until = Some(now.mono.plus(CONFIRM_MS));
    }

    /// Unblocks local writes, because a peer's frontier has been processed or a new incarnation has started.
    pub(crate) fn confirm(&mut self) {
        self.confirmation.awaited_until = None;
    }

    /// Returns the confirmation deadline, or `None` if local writes are not blocked.
    pub(crate) fn unconfirmed_until(&self) -> Option<MonoMs> {
        self.confirmation.awaited_until
    }

    /// Returns whether to trust an unproven claim that another node has more of our log. Only the first call returns
    /// `true`.
    pub(crate) fn spend_trust_in_unproven_height(&mut self) -> bool {
        std::mem::take(&mut self.confirmation.may_trust_unproven_height)
    }
}
