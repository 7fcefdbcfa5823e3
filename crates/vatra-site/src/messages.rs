//! What the nodes of a site say to each other, in frames of the link that they have anyway.

use std::io::Cursor;

use openraft::error::InstallSnapshotError;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use serde::{Deserialize, Serialize};
use vatra_model::{NodeKey, WallMs};

use crate::state::{Command, Outcome};

/// A member of a group: its address is the node's key.
pub(crate) type Node = openraft::BasicNode;
pub(crate) type Entry = openraft::Entry<Types>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Snapshot = openraft::Snapshot<Types>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, Node>;

openraft::declare_raft_types!(
    /// The types of a group.
    pub(crate) Types:
        D = Command,
        R = Outcome,
        NodeId = u64,
        Node = Node,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = openraft::TokioRuntime,
);

/// One message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Packet {
    /// Asks something, under a number of the sender's.
    Request { number: u64, request: Request },
    /// Answers it. Who cannot answer says nothing.
    Response { number: u64, response: Response },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// In which group are you?
    Status,
    /// Take me in, under this number.
    Join { id: u64 },
    /// To the leader: do this.
    Propose(Command),
    /// For the member with this number: entries, or a sign of life.
    Append { to: u64, request: AppendEntriesRequest<Types> },
    /// For the member with this number: a candidate.
    Vote { to: u64, request: VoteRequest<u64> },
    /// For the member with this number: a piece of the state.
    Install { to: u64, request: InstallSnapshotRequest<Types> },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Status(MemberStatus),
    Joined,
    Done(Outcome),
    Append(AppendEntriesResponse<u64>),
    Vote(VoteResponse<u64>),
    Install(Result<InstallSnapshotResponse<u64>, InstallSnapshotError>),
}

/// How a node stands to the groups of its site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberStatus {
    /// Its number.
    pub(crate) id: u64,
    /// The group that it is in.
    pub(crate) group: Option<Group>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    /// When it was founded, and by whom: tells groups apart.
    pub(crate) founded: (WallMs, u64),
    /// Who leads it, if anybody does.
    pub(crate) leader: Option<NodeKey>,
}
