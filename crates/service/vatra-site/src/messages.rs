//! RPC messages between the nodes of a site, carried over their existing replication links.
//!
//! They are encoded with bincode, so the order of variants and fields is part of the site format (`format.rs`).

use std::fmt;

use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendResult, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use serde::{Deserialize, Serialize};
use vatra_protocol::{NodeKey, WallMs};

use crate::election::Offers;
use crate::snapshot_transfer::Chunk;
use crate::state::{Command, Outcome, Revocations, SiteState};

/// A Raft node. Its address is the node key.
pub(crate) type Node = openraft::BasicNode;
pub(crate) type Entry = EntryOf<Types>;
pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type Vote = VoteOf<Types>;
pub(crate) type StoredMembership = StoredMembershipOf<Types>;
pub(crate) type Snapshot = SnapshotOf<Types, Vec<u8>>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<Types>;

openraft::declare_raft_types!(
    /// The openraft type configuration of a site's group.
    pub(crate) Types:
        D = Command,
        R = Outcome,
        NodeId = u64,
        Node = Node,
);

/// openraft writes commands to its diagnostic log, which must contain neither names nor secrets.
impl fmt::Display for Command {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("site command")
    }
}

/// One message between two nodes of a site.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Packet {
    /// A request, with a correlation ID chosen by the sender.
    Request { number: u64, request: Request },
    /// The response to the request with the same ID. A node that cannot serve a request sends nothing.
    Response { number: u64, response: Response },
    /// State to merge without a quorum: the sender's token revocations and quarantine rules, or the progress of a sink.
    Policy(Box<SiteState>),
    /// What the node knows about the tokens that deliver alarms. Opaque to this crate.
    AlarmSenders(Vec<u8>),
    /// Revocations that the sender itself has made.
    Revocations(Revocations),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Returns the receiver's Raft ID and group.
    Status,
    /// Asks the leader to add the sender as a learner with this Raft ID.
    Join { id: u64 },
    /// Forwards a command to the leader.
    Propose(Command),
    /// Raft `AppendEntries` (log entries or a heartbeat) for the member with ID `to`.
    Append {
        to: u64,
        request: AppendEntriesRequest<Types>,
    },
    /// Raft `RequestVote` for the member with ID `to`.
    Vote {
        to: u64,
        request: VoteRequest<Types>,
    },
    /// Asks the member with ID `to` whether it would grant this vote. Changes nothing on that member.
    PreVote {
        to: u64,
        request: VoteRequest<Types>,
    },
    /// Raft `InstallSnapshot` (one chunk) for the member with ID `to`.
    Install { to: u64, chunk: Chunk },
    /// Returns the receiver's offers to deliver the sinks with these names.
    Offers(Vec<String>),
    /// Asks the receiver to save revocations that the sender itself has made. It responds only once they are durable.
    Revoke(Revocations),
    /// Asks the receiver to test the sink `name`, which it delivers.
    TestSink { name: String, proof: [u8; 32] },
    /// Returns whether the receiver accepts a token with this name.
    HasToken(String),
    /// Asks whether the receiver has the secret of the sealing key with this ID.
    HasSealingKey([u8; 32]),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Status(MemberStatus),
    /// The request to join has been handled. If it succeeded, the leader's log follows.
    Join,
    /// The outcome of a command, and the state that it affected.
    Done(Outcome, Box<SiteState>),
    Append(StreamAppendResult<Types>),
    /// The response to a vote or a pre-vote.
    Vote(VoteResponse<Types>),
    /// The receiver has kept a chunk of a snapshot, and expects the next one.
    Chunk,
    /// The response to the last chunk of a snapshot.
    Install(SnapshotResponse<Types>),
    Offers(Offers),
    Revoked,
    /// The result of the test of a sink, or `None` if it was declined.
    Tested(Option<String>),
    HasToken(bool),
    HasSealingKey(bool),
}

/// A node's Raft ID and group membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberStatus {
    /// The node's Raft ID.
    pub(crate) id: u64,
    /// The group that the node belongs to, if any.
    pub(crate) group: Option<Group>,
    /// The time of the latest change in the node's ledger, which decides who bootstraps a group.
    pub(crate) last_change: WallMs,
    /// The counters in the node's ledger, so that the founder of a group continues from the highest fencing token.
    pub(crate) counters: Box<SiteState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    /// The bootstrap time and the bootstrapping node's Raft ID, which together identify the group.
    pub(crate) founded: (WallMs, u64),
    /// The current leader, if known.
    pub(crate) leader: Option<NodeKey>,
}
