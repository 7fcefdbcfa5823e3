//! Errors of the core's startup and background work.

use std::error::Error;

use thiserror::Error;
use vatra_projection::ProjectionError;
use vatra_protocol::charter::CharterError;
use vatra_protocol::codec::DecodeError;
use vatra_protocol::wire::NewerFormat;
use vatra_protocol::{EntryError, VerifyError};
use vatra_store::{CommitError, FenceError, ReadError};

use crate::NotAdmitted;

/// A failure to read, interpret or write the node's durable state.
#[derive(Debug, Error)]
pub enum CoreError {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The store rejected a commit.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The fence or the erasure list next to it cannot be written.
    #[error(transparent)]
    Fence(#[from] FenceError),
    /// Entries cannot be projected, or a view cannot be loaded.
    #[error(transparent)]
    Projection(#[from] ProjectionError),
    /// A stored row cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// A stored entry is invalid.
    #[error(transparent)]
    Entry(#[from] EntryError),
    /// A stored public key is invalid.
    #[error(transparent)]
    Key(#[from] VerifyError),
    /// A later version has stored a log whose certificate this version must refuse.
    #[error(
        "a later version has written this store: {0}; install that version, or restore a backup from before the upgrade"
    )]
    NewerLog(NewerFormat),
    /// The rows of the store contradict each other.
    #[error("{0}")]
    Inconsistent(&'static str),
}

/// The reason why a node cannot start on a store, or cannot rebuild it.
#[derive(Debug, Error)]
pub enum StartError {
    /// The current charter does not admit this node.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    NotAdmitted(NotAdmitted),
    /// Another version has derived the rows of the store, which must be rebuilt.
    #[error(
        "the store was written with another schema, and has not been rebuilt; make room for a second copy of the store, \
         and run `vatra node rebuild`"
    )]
    OtherSchema,
    /// The stored ID of the store has the wrong length.
    #[error("the store ID is corrupt; run `vatra fsck`")]
    CorruptStoreId,
    /// The stored charter is invalid.
    #[error("the stored charter failed verification; run `vatra fsck`")]
    CorruptCharter(#[source] CharterError),
    /// The charter file and the stored charter have different founding epochs.
    #[error(
        "the charter file and the store belong to different federations; put the correct charter file next to node.toml"
    )]
    ForeignCharter,
    /// The charter file cannot be merged with the stored charter.
    #[error(transparent)]
    Charter(#[from] CharterError),
    /// The replica rejected its identity or its restored state.
    #[error("failed to start the replica")]
    Replica(#[source] vatra_replica::Reject),
    /// The store was restored from a copy that contains erased records, and cannot be written.
    #[error(
        "failed to remove records that were erased after this copy of the store was made; make the store writable, for \
         example by freeing disk space, and start the node again"
    )]
    StaleStore(#[source] CoreError),
    /// The node's state cannot be loaded.
    #[error(transparent)]
    State(#[from] CoreError),
}

impl From<ReadError> for StartError {
    fn from(error: ReadError) -> StartError {
        StartError::State(error.into())
    }
}

impl From<ProjectionError> for StartError {
    fn from(error: ProjectionError) -> StartError {
        StartError::State(error.into())
    }
}

/// Formats an error and its causes on one line, for logs.
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    Vec::from_iter(chain.map(ToString::to_string)).join(": ")
}
