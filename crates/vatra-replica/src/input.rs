//! What happens to a replica and what it wants done.

use core::net::SocketAddr;
use std::collections::BTreeSet;
use std::sync::Arc;
use vatra_seal::Readers;

use vatra_model::wire::{Message, Want};
use vatra_model::{CheckedEntry, Class, EntryHash, ForkProof, LogId, MonoMs, NodeKey, Seq, SignedHeader, WallMs};

use crate::gossip::Cost;
use crate::log::{AheadRow, CheckedFork, LogRow};
use crate::trust::{CheckedBeacon, CheckedLog};

pub use crate::rejection::Reject;

/// The time as the caller's clocks tell it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Never goes back; every time-out is measured with it.
    pub mono: MonoMs,
    /// Only for stamps and for flagging skew.
    pub wall: WallMs,
}

/// Something that happened.
#[derive(Debug)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Input {
    /// A link to an admitted node is live.
    LinkUp { peer: NodeKey, cost: Cost },
    /// The link is gone.
    LinkDown { peer: NodeKey },
    /// The mesh measured a round trip.
    RoundTrip { peer: NodeKey, rtt_ms: u32 },
    /// This node can be reached at these addresses, the best first; the others are told.
    Addresses(Vec<SocketAddr>),
    /// A message other than beacons and entries came over a link.
    Message { peer: NodeKey, message: Box<Message> },
    /// A beacon whose signature was checked came over a link.
    Beacon {
        /// The node at the other end of the link; not necessarily the beacon's.
        peer: NodeKey,
        beacon: Box<CheckedBeacon>,
    },
    /// Entries whose signatures were checked came.
    Entries {
        /// The node that sent them; `None` when they came in a file.
        peer: Option<NodeKey>,
        /// The request that they answer; `None` when pushed.
        request: Option<u32>,
        /// The logs that they belong to, as far as the sender told.
        logs: Vec<CheckedLog>,
        entries: Vec<Arc<CheckedEntry>>,
    },
    /// A local caller publishes changes.
    Publish {
        /// Names the call in [`Effect::Published`] and [`Effect::Refused`].
        token: u64,
        /// For whom they are sealed; `None` for the federation, in clear.
        readers: Option<Arc<Readers>>,
        class: Class,
        /// Encoded changes, each within the change limit.
        changes: Vec<Vec<u8>>,
    },
    /// The batch is durable.
    Persisted { batch: u64 },
    /// The batch could not be written; nothing of it is on disk.
    PersistFailed {
        batch: u64,
        /// All logs as the disk has them.
        logs: Vec<RestoredLog>,
    },
    /// A pushed entry could not be queued for a peer; catch-up will repair it.
    Shed { peer: NodeKey },
    /// A newer charter, verified, from this site's operator.
    Charter { bytes: Vec<u8> },
    /// A fork whose proof was checked came in a file; those from peers come as messages.
    Fork { log: Box<CheckedLog>, fork: Box<CheckedFork> },
    /// Answers [`Effect::Recall`].
    HeadersLoaded {
        log: LogId,
        /// First place that was looked for.
        from: u64,
        /// How many headers were asked for.
        count_max: usize,
        /// Signed headers of the log in their order.
        headers: Vec<SignedHeader>,
        /// The stray's signed header, if one was asked for and is kept beside the log.
        stray: Option<Box<SignedHeader>>,
    },
    /// Entries that the store holds can no longer be read. They are fetched again; what is told of the log stays.
    Corrupt { log: LogId, seqs: Vec<Seq> },
    /// Time has passed; due at [`crate::Replica::deadline`] at the latest.
    Tick,
}

/// A log as found on disk.
#[derive(Clone, Debug)]
pub struct RestoredLog {
    /// Its row.
    pub row: LogRow,
    /// Entries beyond its contiguous height, and below its fork place.
    pub ahead: Vec<AheadRow>,
    /// The proof of its fork. The row's head is then of the trunk.
    pub fork: Option<ForkProof>,
    /// Entries at and past the fork place.
    pub strays: Vec<AheadRow>,
}

/// Something to do. The order matters; a `Persist` comes alone in its flush.
#[derive(Debug)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Effect {
    /// Make this durable in one atomic batch, then answer [`Input::Persisted`] or [`Input::PersistFailed`].
    Persist(Arc<Batch>),
    /// Send a message on the control lane.
    Send { peer: NodeKey, message: Message },
    /// Send durable entries on their class's lane, as a push.
    Push {
        peers: Vec<NodeKey>,
        class: Class,
        /// The entries, durable, in order.
        entries: Vec<Arc<CheckedEntry>>,
    },
    /// Answer a request from the store: entries frames on the lanes of their classes, then `Done`.
    Serve {
        peer: NodeKey,
        /// What it wants. Places that are not held are left out.
        want: Want,
    },
    /// Answer a request for strays from the store, as with [`Effect::Serve`].
    ServeStrays {
        peer: NodeKey,
        request: u32,
        log: LogId,
        /// Place and hash of each, all durable.
        items: Vec<(u64, EntryHash)>,
    },
    /// Answer [`vatra_model::wire::Message::Probe`] with the signed header at a place.
    ServeHeader { peer: NodeKey, log: LogId, seq: u64 },
    /// Look through a log's places in the store and answer [`Input::Recalled`] with the headers of its entries from a
    /// place on, over gaps, and of one stray kept beside it.
    LoadHeaders {
        log: LogId,
        /// First place.
        from: u64,
        /// Headers of the log to give at most.
        count_max: usize,
        /// Place and hash of the stray.
        stray: Option<(u64, EntryHash)>,
    },
    /// A local publication is durable.
    Published {
        token: u64,
        /// This node's log for their audience.
        log: LogId,
        /// The entry and the change's index in it, per change.
        locations: Vec<(Seq, u16)>,
    },
    /// A local publication was not made.
    PublishRejected { token: u64 },
    /// Close the link, with a reason for the log.
    Close { peer: NodeKey, reason: Reject },
    /// The set of admitted node keys changed, or where nodes can be reached: read it from [`crate::Replica::trust`] and
    /// [`crate::Replica::addresses`].
    TrustChanged,
    /// Something an operator may want to know.
    Event(Event),
}

/// Why a running node begins a new incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncarnationReason {
    /// Entries of its log came up that its store lacks: the store is an old copy, or another process has its key.
    StaleStore,
    /// Since the start no peer confirmed that its store lacks nothing of its log.
    Unconfirmed,
    /// Logs of the present one are pruned.
    Pruned,
    /// A part of its log is damaged, and nobody has it.
    Corrupt,
}

/// What one flush makes durable.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Its number.
    pub id: u64,
    /// New entries, in the order in which they were accepted.
    pub entries: Vec<Arc<CheckedEntry>>,
    /// There are some, and this node has just signed them all: unless the batch is stored, they never come again.
    pub is_just_signed: bool,
    /// Those of them that are kept beside their log, under [`vatra_model::fork::stray_log`].
    pub strays: BTreeSet<EntryHash>,
    /// Those of them that were held before and could not be read any more: only their rows are put back.
    pub repaired: BTreeSet<EntryHash>,
    /// Forks that were proved. Records of entries at and past their places are shown as forked from now on.
    pub forks: Vec<CheckedFork>,
    /// Logs whose contiguous height or descriptor changed.
    pub logs: Vec<(LogId, LogRow)>,
    /// A newer charter.
    pub charter: Option<Vec<u8>>,
    /// All that is erased and pruned, if that has grown.
    pub removals: Option<vatra_model::erasure::ErasureLedger>,
    /// A new incarnation, when it began, and why.
    pub incarnation: Option<(vatra_model::Incarnation, WallMs, IncarnationReason)>,
    /// The highest stamp given or seen.
    pub hlc: vatra_model::Hlc,
}

/// State changes worth a log line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Event {
    /// A peer introduced itself.
    Joined { peer: NodeKey },
    /// A peer will not link with this node.
    RejectedByPeer {
        peer: NodeKey,
        /// Why, in its words.
        reason: String,
    },
    /// Something from a peer was refused.
    Rejected {
        /// The node that sent it; `None` for a file.
        peer: Option<NodeKey>,
        reject: Reject,
    },
    /// A log's origin contradicted itself, and that is proved: nothing belongs to the log from this place on.
    Forked { log: LogId, seq: u64 },
    /// An entry that is held can no longer be read. It is fetched again.
    Corrupt { log: LogId, seq: Seq },
    /// A damaged entry was fetched again and put back.
    Repaired { log: LogId, seq: Seq },
    /// An entry that may contradict what is held was not looked into, as enough others wait for that. Nobody is at
    /// fault, and it is most likely held; a fork shows again with the log's next comparison.
    ForkCheckDropped { log: LogId },
    /// This node's store is older than what its peers hold of it: a new incarnation was opened.
    NewIncarnation { incarnation: vatra_model::Incarnation, reason: IncarnationReason },
    /// A newer charter came into force.
    CharterInstalled { epoch: u64 },
    /// A peer's clock differs by more than the limit.
    ClockSkew {
        peer: NodeKey,
        /// How far its clock is ahead, in milliseconds; negative when behind.
        ahead_ms: i64,
    },
    /// Entries that came in a file were taken in; those that were refused are told one by one.
    FileImported {
        /// How many were new.
        new: u64,
        /// How many were held already.
        duplicates: u64,
    },
    /// Nothing of what caught up: a node that we had missing entries of has all of them here.
    CaughtUp { log: LogId, height: u64 },
}
