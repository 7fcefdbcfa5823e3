//! The inputs that drive a replica, and the effects that it asks its driver to perform.

use core::net::SocketAddr;
use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::wire::{Message, NewerEntries, Want, Window};
use vatra_protocol::{
    CheckedEntry, Class, EntryHash, ForkProof, Lane, LogId, MonoMs, NodeKey, Seq, SignedHeader,
    WallMs,
};
use vatra_seal::Readers;

use crate::gossip::Cost;
use crate::log::{AheadRow, CheckedFork, LogRow};
pub use crate::rejection::Reject;
use crate::trust::{CheckedBeacon, CheckedLog};

/// The current time, as read from the driver's two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, used for all timeouts.
    pub mono: MonoMs,
    /// Wall-clock time, used for timestamps and clock skew detection but never for timeouts.
    pub wall: WallMs,
}

/// An occurrence that the driver reports to [`crate::Replica::handle`].
#[derive(Debug)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Input {
    /// A link to an admitted node was established.
    LinkUp { peer: NodeKey, cost: Cost },
    /// The operator has declared all links to other sites metered. It applies to the links that come up afterwards.
    MeteredUplink,
    /// The link to a peer was closed.
    LinkDown { peer: NodeKey },
    /// The transport measured the round-trip time of a link.
    RoundTrip { peer: NodeKey, rtt_ms: u32 },
    /// The addresses at which this node is reachable, best first. They are advertised in beacons.
    Addresses {
        /// The addresses at which peers observe the node.
        observed: Vec<SocketAddr>,
        /// The addresses for the other nodes of its site, which are encrypted for them.
        lan: Vec<SocketAddr>,
    },
    /// The maintenance window that this node's beacons announce from now on, or `None` to announce none.
    Window(Option<Window>),
    /// A control message arrived from a peer. Beacons and entries have their own inputs, because the driver verifies
    /// their signatures first.
    Message {
        peer: NodeKey,
        message: Box<Message>,
    },
    /// A verified beacon arrived from a peer.
    Beacon {
        /// The peer that sent the beacon, which may be relaying it for another node.
        peer: NodeKey,
        beacon: Box<CheckedBeacon>,
    },
    /// Verified entries arrived from a peer or from a bundle file.
    Entries {
        /// The sending peer, or `None` for a file.
        peer: Option<NodeKey>,
        /// The ID of the request that the entries respond to, or `None` for a push.
        request: Option<u32>,
        /// The logs of the entries, as far as the sender has described them.
        logs: Vec<CheckedLog>,
        entries: Vec<Arc<CheckedEntry>>,
    },
    /// A peer sent entries that need a later version. This input must precede the `Done` of their response.
    NewerEntries {
        peer: NodeKey,
        /// The ID of the request that the entries respond to, or `None` for a push.
        request: Option<u32>,
        runs: Vec<NewerEntries>,
    },
    /// A bundle of an admitted node had entries that need a later version.
    NewerInBundle {
        /// The member and the key of the node that exported it.
        exporter: (vatra_protocol::MemberCode, NodeKey),
        runs: Vec<NewerEntries>,
    },
    /// A local client publishes changes.
    Publish {
        /// Correlation ID, returned in [`Effect::Published`] or [`Effect::PublishRejected`].
        token: u64,
        /// The readers to seal the changes for, or `None` to publish them unencrypted to the whole federation.
        readers: Option<Arc<Readers>>,
        class: Class,
        /// The encoded changes. The publication is rejected if any of them exceeds the change size limit. Without
        /// changes, it only announces the key for `readers`, if they have none.
        changes: Vec<Vec<u8>>,
    },
    /// The batch from [`Effect::Persist`] is durable.
    Persisted { batch: u64 },
    /// The batch from [`Effect::Persist`] could not be written.
    PersistFailed {
        batch: u64,
        /// The state of all logs on disk, to which the replica rolls back.
        logs: Vec<RestoredLog>,
    },
    /// A push was dropped because it could not be queued for the peer. The peer recovers the entries through catch-up.
    Shed { peer: NodeKey },
    /// The operator of this site supplied a newer, verified charter.
    Charter { bytes: Vec<u8> },
    /// A verified fork proof was read from a file. Proofs from peers arrive as [`Input::Message`].
    Fork {
        log: Box<CheckedLog>,
        fork: Box<CheckedFork>,
    },
    /// The result of [`Effect::LoadHeaders`].
    HeadersLoaded {
        log: LogId,
        /// The first sequence number that was requested.
        from: u64,
        /// The maximum number of headers that was requested.
        count_max: usize,
        /// The signed headers found, in sequence order.
        headers: Vec<SignedHeader>,
        /// The signed header of the requested stray, if the store has it.
        stray: Option<Box<SignedHeader>>,
    },
    /// Stored entries have become unreadable. The replica fetches them again and leaves its advertised heights
    /// unchanged.
    Corrupt { log: LogId, seqs: Vec<Seq> },
    /// Changes the local state of statements. The next batch stores the result.
    UpdateStatements {
        /// Statements whose grace period has ended.
        due: BTreeSet<vatra_protocol::ChangeId>,
        /// Statements to forget, because their entries are lost and equal statements have been signed.
        replaced: BTreeSet<vatra_protocol::ChangeId>,
    },
    /// Sets the entries whose deleted bytes are needed again, and requests some of them from every peer. Advertised
    /// heights do not change.
    Refetch {
        missing: vatra_protocol::erasure::Pruned,
    },
    /// Time has passed. The driver must deliver an input no later than [`crate::Replica::deadline`].
    Tick,
}

/// The state of one log as read from the store.
#[derive(Clone, Debug)]
pub struct RestoredLog {
    /// The descriptor and contiguous head of the log.
    pub row: LogRow,
    /// Entries stored beyond a gap and below the fork point, if any.
    pub ahead: Vec<AheadRow>,
    /// The fork proof, if the log is forked. The head in `row` is then the head of the trunk.
    pub fork: Option<ForkProof>,
    /// Entries at or after the fork point.
    pub strays: Vec<AheadRow>,
    /// What the hash chain had decided about the fork, according to [`Batch::local_pins`].
    pub local_pins: Option<crate::branches::LocalPins>,
}

/// An action that the driver must perform. Effects must be performed in order; one flush emits at most one `Persist`.
#[derive(Debug)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Effect {
    /// Write the batch atomically and durably, then report [`Input::Persisted`] or [`Input::PersistFailed`].
    Persist(Arc<Batch>),
    /// Send a message to a peer on the control lane.
    Send { peer: NodeKey, message: Message },
    /// Push entries to peers.
    Push {
        peers: Vec<NodeKey>,
        lane: Lane,
        /// The entries, in order. All of them are durable.
        entries: Vec<Arc<CheckedEntry>>,
    },
    /// Serve a range request from the store: send the entries, then `Done`.
    Serve {
        peer: NodeKey,
        /// The requested range. Entries that the store does not have are skipped.
        want: Want,
        /// Whether key announcements are skipped too.
        omits_keys: bool,
    },
    /// Serve a request for strays from the store, in the same way as [`Effect::Serve`].
    ServeStrays {
        peer: NodeKey,
        request: u32,
        log: LogId,
        /// The sequence number and hash of each stray. All of them are durable.
        items: Vec<(u64, EntryHash)>,
    },
    /// Respond to a [`vatra_protocol::wire::Message::Probe`] with the signed header at `seq`.
    ServeHeader { peer: NodeKey, log: LogId, seq: u64 },
    /// Read signed headers of a log from the store, skipping gaps, and report them with [`Input::HeadersLoaded`].
    LoadHeaders {
        log: LogId,
        /// The first sequence number to read.
        from: u64,
        /// Maximum number of headers to return.
        count_max: usize,
        /// The sequence number and hash of a stray whose header is also needed.
        stray: Option<(u64, EntryHash)>,
    },
    /// A local publication is durable and can be acknowledged to the client.
    Published {
        token: u64,
        /// The log of this node that the changes were written to.
        log: LogId,
        /// For each change, the sequence number of its entry and its index within that entry.
        locations: Vec<(Seq, u16)>,
    },
    /// A local publication was rejected or could not be written.
    PublishRejected { token: u64 },
    /// Close the link to a peer and log the reason.
    Close { peer: NodeKey, reason: Reject },
    /// The set of admitted nodes or their addresses changed. Read the new values from [`crate::Replica::trust`] and
    /// [`crate::Replica::addresses`].
    TrustChanged,
    /// Report an event to operators, for example in logs and metrics.
    Event(Event),
}

/// The reason why a running node started a new incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncarnationReason {
    /// Peers have entries of this node's log that its store is missing. Either the store was restored from a backup, or
    /// another process is using the node's key.
    StaleStore,
    /// After startup, no peer confirmed in time that the store has this node's complete log.
    Unconfirmed,
    /// A log of the current incarnation was pruned at or beyond its head.
    Pruned,
    /// An entry of this node's log is corrupt, and no peer has a copy or the entry announces a content key. Or the log
    /// has a gap.
    Corrupt,
    /// A cutoff ended this node's log, and the charter has since restored the node's right to write.
    Readmitted,
    /// The clock was set back. Timestamps increase along a log, so only a new log can use the corrected time.
    ClockSetBack,
}

/// The state changes of one flush, which must be written atomically.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The batch ID, returned in [`Input::Persisted`] or [`Input::PersistFailed`].
    pub id: u64,
    /// The entries to write, in the order in which they were accepted.
    pub entries: Vec<Arc<CheckedEntry>>,
    /// Whether `entries` is non-empty and this node has just signed all of them. Such entries exist nowhere else, so
    /// they cannot arrive again if the batch is not stored.
    pub is_just_signed: bool,
    /// Hashes of the entries that are strays. They are stored under [`vatra_protocol::fork::stray_log`].
    pub strays: BTreeSet<EntryHash>,
    /// Hashes of the entries that replace corrupt copies. Only their rows are rewritten.
    pub repaired: BTreeSet<EntryHash>,
    /// Hashes of the entries that were received for [`Input::Refetch`]. Each must be compared with the stored hash
    /// chain, and skipped if it conflicts or is no longer missing.
    pub refetched: BTreeSet<EntryHash>,
    /// Newly proved forks. Records with entries at or after a fork point are marked as forked from now on.
    pub forks: Vec<CheckedFork>,
    /// Rows of the logs whose contiguous height or descriptor changed.
    pub logs: Vec<(LogId, LogRow)>,
    /// The encoded charter, if a newer one was installed or the local pins have changed.
    pub charter: Option<Vec<u8>>,
    /// The local pins of all logs, which replace the stored ones. They are present only together with `charter`.
    pub local_pins: crate::branches::LocalPinsByLog,
    /// The complete erasure and pruning state, if it has changed.
    pub removals: Option<vatra_protocol::erasure::ErasureLedger>,
    /// A new incarnation, with its start time and the reason for it.
    pub incarnation: Option<(vatra_protocol::Incarnation, WallMs, IncarnationReason)>,
    /// The highest hybrid logical clock (HLC) timestamp issued or observed.
    pub hlc: vatra_protocol::Hlc,
}

/// A state change that is of interest to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Event {
    /// A peer's hello was accepted.
    Joined { peer: NodeKey },
    /// A peer rejected the link with this node.
    RejectedByPeer {
        peer: NodeKey,
        /// The reason given by the peer, with control characters removed.
        reason: String,
    },
    /// A message, entry, log or charter was rejected.
    Rejected {
        /// The sending peer, or `None` if the input was local, such as a file.
        peer: Option<NodeKey>,
        reject: Reject,
    },
    /// An erasure or pruning statement has no effect. Its entry is stored nevertheless.
    InvalidStatement {
        log: LogId,
        seq: Seq,
        reason: vatra_protocol::erasure::InvalidStatement,
    },
    /// The origin of a log was proved to have equivocated. The trunk of the log ends before `seq`.
    Forked { log: LogId, seq: u64 },
    /// A stored entry is unreadable and will be fetched again.
    Corrupt { log: LogId, seq: Seq },
    /// A corrupt entry was fetched again and rewritten.
    Repaired { log: LogId, seq: Seq },
    /// An entry was not checked for a fork, because the queue of fork checks is full.
    ///
    /// This does not indicate misbehaviour, and the entry is most likely a duplicate. A real fork is detected again
    /// when the log is next compared with a peer's.
    ForkCheckDropped { log: LogId },
    /// This node started a new incarnation and writes to new logs from now on.
    NewIncarnation {
        incarnation: vatra_protocol::Incarnation,
        reason: IncarnationReason,
    },
    /// A newer charter was installed.
    CharterInstalled { epoch: u64 },
    /// A peer's wall clock differs from ours by more than `CLOCK_SKEW_FLAG_MS`.
    ClockSkew {
        peer: NodeKey,
        /// The peer's clock minus ours, in milliseconds.
        ahead_ms: i64,
    },
    /// Entries from a file were imported. Rejected entries are reported separately as [`Event::Rejected`].
    FileImported {
        /// Number of new entries.
        new: u64,
        /// Number of entries that were already stored or have been pruned.
        duplicates: u64,
    },
    /// A log that was behind has reached the highest credible height reported for it.
    CaughtUp { log: LogId, height: u64 },
}
