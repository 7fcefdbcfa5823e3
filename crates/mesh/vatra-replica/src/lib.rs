//! The replication protocol of Vatra, as a deterministic state machine without I/O.
//!
//! Each node appends signed, hash-chained entries to its own logs and replicates the logs of all other nodes. This
//! crate decides which entries to accept, store, send and request. It uses no clock, disk, socket, thread or system
//! randomness, so the same code runs in the daemon and in the simulator. The wire protocol is specified in
//! docs/reference/protocol.md, section 7.
//!
//! # Algorithms
//!
//! - **Broadcast.** New entries are pushed along a shortest-path tree rooted at their origin. Nodes compute the trees
//!   from link-state advertisements (beacons), and announce heights on other links.
//! - **Anti-entropy (catch-up).** Peers compare frontiers (version vectors) and request missing ranges, urgent classes
//!   first.
//! - **Equivocation (fork) detection.** Two conflicting signed headers prove a fork. All nodes end the log at the same
//!   point, and reconcile the entries after it (strays) as a set.
//! - **Repair.** Corrupt entries are fetched again and verified against the hash chain.
//! - **Abuse limits.** Token buckets limit each peer, and quotas limit the logs of each member and node.
//!
//! # Main types
//!
//! - [`Replica`] is the state machine. It consumes [`Input`]s and emits [`Effect`]s for its *driver*, the code that
//!   performs I/O.
//! - [`Batch`] is the unit of atomic, durable writes.
//! - [`Trust`] verifies logs, beacons and fork proofs against the charter.
//! - [`SentDescriptors`] and [`ReceivedDescriptors`] build and verify the entry frames of a link.
//! - [`ReplicaStatus`] reports links, logs and replication lag.
//!
//! # Call sequence
//!
//! 1. Create the replica with [`Replica::new`], from a [`ReplicaConfig`] and the [`Restored`] state of the store.
//! 2. Pass each input to [`Replica::handle`]. Verify the signatures of beacons and entries first.
//! 3. Call [`Replica::flush`] after each round of inputs, to collect the staged changes into one [`Effect::Persist`].
//! 4. Perform the effects in order, and report the write with [`Input::Persisted`] or [`Input::PersistFailed`].
//! 5. If no other input arrives by [`Replica::deadline`], send [`Input::Tick`].
//!
//! An entry is never acknowledged, advertised or sent before it is durable.
//!
//! # Example
//!
//! A single node publishes a change, which is acknowledged only after the write:
//!
//! ```
//! use vatra_protocol::certificate::NodeCertificate;
//! use vatra_protocol::charter::{SealingPublicKey, Charter, CharterEpoch, CharterMember, MemberRole, SignedEpoch};
//! use vatra_protocol::{Class, Hlc, Incarnation, MemberCode, MonoMs, Secret, WallMs};
//! use vatra_replica::{Effect, Input, Now, Replica, ReplicaConfig, Restored};
//!
//! // A federation with one member. Real keys and seeds must be random.
//! let root = Secret::from_seed(&[1; 32]);
//! let secret = Secret::from_seed(&[2; 32]);
//! let code: MemberCode = "UA".parse().unwrap();
//! let member = CharterMember {
//!     code,
//!     name: "CERT-UA".into(),
//!     role: MemberRole::Member,
//!     root: root.root_key(),
//!     sealing: SealingPublicKey::new([3; _]),
//!     addresses: vec![],
//! };
//! let mut epoch = SignedEpoch::draft(CharterEpoch {
//!     epoch: 1,
//!     previous: [0; 32],
//!     federation: "example".into(),
//!     members: vec![member],
//!     revocations: vec![],
//!     cutoffs: Vec::new(),
//!     groups: Default::default(),
//!     retention: None,
//!     grace_seconds: None, erasures: Default::default(), extensions: Default::default(),
//!     quota: Default::default(),
//! })
//! .unwrap();
//! epoch.sign(&root);
//! let certificate = NodeCertificate {
//!     member: code,
//!     site: "kyiv".into(),
//!     node: "kyiv-1".into(),
//!     key: secret.node_key(),
//!     not_before: WallMs(0),
//!     serial: 1,
//!     is_relay: false,
//! };
//! let config = ReplicaConfig {
//!     secret,
//!     certificate: certificate.sign(&root).unwrap(),
//!     charter: Charter::from_first_epoch(epoch).unwrap(),
//!     certificates: vec![],
//!     software: "example".into(),
//!     seed: [4; 32],
//! };
//!
//! let now = Now { mono: MonoMs(1_000), wall: WallMs(1_764_000_000_000) };
//! let restored =
//!     Restored { incarnation: Incarnation(1), opened: now.wall, boot: 1, hlc: Hlc::default(), logs: vec![] };
//! let mut replica = Replica::new(config, restored, now).unwrap();
//!
//! let mut effects = Vec::new();
//! let changes = vec![b"an encoded change".to_vec()];
//! replica.handle(now, Input::Publish { token: 7, readers: None, class: Class::Flash, changes }, &mut effects);
//! replica.flush(now, &mut effects);
//! let Some(Effect::Persist(batch)) = effects.pop() else { panic!("expected a batch") };
//!
//! // A real driver writes the batch to its store here.
//! replica.handle(now, Input::Persisted { batch: batch.id }, &mut effects);
//! assert!(effects.iter().any(|effect| matches!(effect, Effect::Published { token: 7, .. })));
//!
//! // Entry 0 opens the log, and entry 1 contains the change.
//! assert_eq!(replica.head(&replica.own_log()).height, 2);
//! ```

pub mod branches;
mod replica;

mod input;
mod rejection;

mod identity;
mod trust;

mod ingest;
mod publish;
mod sealer;
mod writes;

mod broadcast;
mod clock;
mod confirmation;
mod divergence;
mod fetch;
mod fork;
mod gossip;
mod log;
mod peer;

mod link;
mod memory_usage;
mod refusals;
mod rng;
mod status;
mod workers;

pub use broadcast::UNSOLICITED;
pub use clock::{CLOCK_GRACE_MS, ClockDoubt, ClockOffset, ClockVerdict};
pub use confirmation::Unconfirmed;
pub use gossip::{Cost, LinkRole};
pub use input::{Batch, Effect, Event, IncarnationReason, Input, Now, Reject, RestoredLog};
pub use link::{ReceivedDescriptors, ReceivedEntries, SentDescriptors};
pub use log::{AheadRow, CheckedFork, LogRow, OriginUsage, QuotaExceeded};
pub use publish::{
    BATCH_ENTRY_BYTES_MAX, FLASH_ENTRY_BYTES_MAX, FLASH_ENTRY_CHANGES_MAX, is_full_batch,
};
pub use refusals::{Refusals, UnreadCharter};
pub use replica::{Replica, ReplicaConfig, Restored};
pub use rng::SeededRng;
pub use status::{
    AnnouncedFrontier, LinkStatus, LogStatus, MemberLag, NodeStatus, Reach, ReplicaStatus,
    WindowReport,
};
pub use trust::{CheckedBeacon, CheckedLog, Trust};
pub use workers::Workers;
