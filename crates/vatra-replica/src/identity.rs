//! Who this node is: its keys, the incarnation of its store with the logs that it writes, and its stamps.

use std::sync::Arc;

use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::Charter;
use vatra_model::wire::{Hello, LogDescriptor, PROTOCOL_VERSION};
use vatra_model::{
    AudienceId, CheckedEntry, Class, Entry, EntryDraft, EntryHash, Hlc, Incarnation, LogId, MemberCode, MonoMs,
    NodeKey, Secret, Seq, WallMs,
};
use vatra_seal::{Readers, SealedLog};

use crate::input::Now;
use crate::replica::{ReplicaConfig, Restored};
use crate::rng::SeededRng;
use crate::sealer::Sealer;

/// How long a local write waits after a start for a peer that confirms that nothing of our log is missing here, in
/// milliseconds. Without one it goes into a new incarnation.
const CONFIRM_MS: u64 = 400;

/// This node and its own logs: one for each audience that it writes to.
pub(crate) struct Identity {
    pub(crate) secret: Secret,
    pub(crate) certificate: SignedCertificate,
    software: String,
    rng: SeededRng,
    pub(crate) sealer: Sealer,
    incarnation: Incarnation,
    opened: WallMs,
    pub(crate) boot: u64,
    /// Its log for the whole federation.
    own_log: LogId,
    /// The highest stamp given or seen.
    hlc: Hlc,
    /// The wall clock at the last input.
    wall: WallMs,
    confirmation: Confirmation,
}

/// Whether this store may be an old copy of itself, which lacks entries of its log that others hold.
struct Confirmation {
    /// Until when a local write waits for a peer that confirms that it holds nothing of our log that we lack.
    awaited_until: Option<MonoMs>,
    /// A peer's bare word that it holds more of our log is believed once.
    may_trust_unproven_height: bool,
}

impl Identity {
    pub(crate) fn new(config: ReplicaConfig, restored: &Restored, now: Now) -> Identity {
        Identity {
            secret: config.secret,
            own_log: config.certificate.certificate().log(restored.incarnation, &AudienceId::FEDERATION),
            certificate: config.certificate,
            software: config.software,
            rng: SeededRng::new(config.seed),
            sealer: Sealer::new(config.seed),
            incarnation: restored.incarnation,
            opened: restored.opened,
            boot: restored.boot,
            hlc: restored.hlc,
            wall: now.wall,
            confirmation: Confirmation { awaited_until: None, may_trust_unproven_height: true },
        }
    }

    pub(crate) fn key(&self) -> NodeKey {
        self.secret.node_key()
    }

    pub(crate) fn member(&self) -> MemberCode {
        self.certificate.certificate().member
    }

    /// Whose this node's logs are.
    pub(crate) fn owner(&self) -> (MemberCode, NodeKey) {
        (self.member(), self.key())
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// When the present incarnation began.
    pub(crate) fn opened(&self) -> WallMs {
        self.opened
    }

    /// The log that it writes for an audience.
    pub(crate) fn own_log(&self, audience: AudienceId) -> LogId {
        match audience {
            AudienceId::FEDERATION => self.own_log,
            other => self.sealer.realm_of(other).log(self.certificate.certificate().log(self.incarnation, &other)),
        }
    }

    pub(crate) fn latest_hlc(&self) -> Hlc {
        self.hlc
    }

    /// A number that only the seed tells.
    pub(crate) fn random_below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound)
    }

    pub(crate) fn set_wall(&mut self, wall: WallMs) {
        self.wall = wall;
    }

    /// An entry with this stamp was accepted: later ones of ours get higher stamps.
    pub(crate) fn observe(&mut self, hlc: Hlc, now: Now) {
        self.hlc = self.hlc.observe(hlc, now.wall);
    }

    pub(crate) fn hello(&self, now: Now, charter: &Charter, frontier_hash: [u8; 32]) -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            version_min: PROTOCOL_VERSION,
            certificate: self.certificate.encode(),
            incarnation: self.incarnation,
            founding: charter.founding_hash(),
            charter_epoch: charter.current().epoch,
            charter_hash: charter.state_hash(),
            frontier_hash,
            clock: now.wall,
            software: self.software.clone(),
        }
    }

    /// What others need to check entries of our log for an audience.
    pub(crate) fn descriptor(&self, audience: AudienceId) -> LogDescriptor {
        LogDescriptor {
            certificate: self.certificate.encode().as_slice().into(),
            incarnation: self.incarnation,
            audience,
            realm: self.sealer.realm_of(audience),
        }
    }

    /// Signs the next entry of one of our logs; its changes stay within the entry limits.
    pub(crate) fn sign(
        &mut self,
        now: Now,
        (audience, seq, prev): (AudienceId, Seq, EntryHash),
        class: Class,
        changes: Vec<Vec<u8>>,
    ) -> CheckedEntry {
        self.hlc = self.hlc.tick(now.wall);
        let draft = EntryDraft {
            realm: self.sealer.realm_of(audience),
            log: self.own_log(audience),
            seq,
            prev,
            hlc: self.hlc,
            class,
            expires_hours: 0,
        };
        Entry::sign(&draft, changes, &self.secret).expect("changes are grouped within the entry limits")
    }

    /// Begins a new incarnation: the old logs are left as they are and pulled back from peers, writing goes on in new ones.
    pub(crate) fn begin_incarnation(&mut self) {
        self.incarnation = Incarnation(self.rng.next_u64());
        // Others go by it which incarnation of a node is the last; an old copy of the store knows only of earlier ones.
        let after = WallMs(self.opened.0.saturating_add(1));
        self.opened = self.wall.max(self.hlc.wall()).max(after);
        self.own_log = self.certificate.certificate().log(self.incarnation, &AudienceId::FEDERATION);
        self.sealer.clear();
        self.confirm();
    }

    /// Seals changes in our log for these readers.
    pub(crate) fn seal(&mut self, readers: &Readers, changes: &mut [Vec<u8>]) -> (AudienceId, Arc<SealedLog>) {
        self.sealer.seal(readers, changes, |audience| self.certificate.certificate().log(self.incarnation, audience))
    }

    /// Somebody may hold entries of our log that we lack.
    pub(crate) fn await_confirmation(&mut self, now: Now) {
        self.confirmation.awaited_until = Some(now.mono.plus(CONFIRM_MS));
    }

    /// A peer's frontier was read: it holds nothing of our log that we lack, or a new incarnation has begun.
    pub(crate) fn confirm(&mut self) {
        self.confirmation.awaited_until = None;
    }

    /// Until when a local write waits for confirmation.
    pub(crate) fn unconfirmed_until(&self) -> Option<MonoMs> {
        self.confirmation.awaited_until
    }

    /// Whether a peer's bare word is believed that somebody holds more of our log; the first time only.
    pub(crate) fn trusts_unproven_height(&mut self) -> bool {
        std::mem::take(&mut self.confirmation.may_trust_unproven_height)
    }
}
