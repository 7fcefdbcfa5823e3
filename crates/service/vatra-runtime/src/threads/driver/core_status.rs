//! What other threads may ask the core.

use vatra_core::local::LocalError;
use vatra_core::{CoreError, NodeCore, StreamPoint};
use vatra_protocol::quarantine::{KeptEntries, QuarantinedOrigin};
use vatra_replica::Replica;
use vatra_seal::Readers;
use vatra_store::{Health, ReadError};

/// The core without its records, which only [`UnscopedRecords`](super::UnscopedRecords) gives access to
/// (docs/design/access.md).
///
/// Each method calls the one of the same name of [`NodeCore`].
#[derive(Clone, Copy)]
pub struct CoreStatus<'a>(pub(crate) &'a NodeCore);

#[expect(missing_docs, reason = "the core documents these methods")]
impl<'a> CoreStatus<'a> {
    pub fn replica(self) -> &'a Replica {
        self.0.replica()
    }

    pub fn health(self) -> Health {
        self.0.health()
    }

    pub fn is_catching_up(self, uptime_ms: u64) -> bool {
        self.0.is_catching_up(uptime_ms)
    }

    pub fn is_retracting(self) -> bool {
        self.0.is_retracting()
    }

    pub fn stream_point(self) -> Result<StreamPoint, ReadError> {
        self.0.stream_point()
    }

    pub fn stored_entries(self, origin: QuarantinedOrigin) -> Result<KeptEntries, CoreError> {
        self.0.stored_entries(origin)
    }

    pub fn check_readers(self, readers: &Readers, is_new: bool) -> Result<(), LocalError> {
        self.0.check_readers(readers, is_new)
    }
}
