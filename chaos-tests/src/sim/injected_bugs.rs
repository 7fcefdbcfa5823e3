//! Mistakes that can be planted to see that the invariants catch them. They take effect in builds with the feature
//! `planted` only, and where a test asks for one; the test `planted` runs each until its invariant reports it.

use std::sync::Arc;

use vatra_model::{NodeKey, Scheme, SignatureBytes};
use vatra_node::core::Output;

use crate::sim::signatures::KeyedHash;
use crate::sim::world::{Setup, World};

/// Believes every signature.
#[derive(Debug)]
struct AcceptAll;

impl Scheme for AcceptAll {
    fn sign(&self, key: &NodeKey, label: &str, bytes: &[u8]) -> SignatureBytes {
        KeyedHash.sign(key, label, bytes)
    }

    fn verifies(&self, _: &[u8; 32], _: &str, _: &[u8], _: &SignatureBytes) -> bool {
        true
    }
}

/// A mistake, and in its name what it breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// A write is acknowledged when it is handed to the disk.
    AcknowledgedBeforeDurable,
    /// New entries are pushed when they are handed to the disk.
    PushedBeforeDurable,
    /// A batch that could not be written is taken for written.
    WriteErrorIgnored,
    /// Signatures are not checked.
    AnySignature,
    /// The fence is not looked at when a store was put back.
    FenceIgnored,
    /// Stamps start anew after a restart.
    HlcResetOnRestart,
    /// Whatever was asked for is answered twice.
    DuplicateResponses,
    /// A cancelled alert is active again after a restart.
    CancelLostOnRestart,
    /// Of edits, the one that came last is shown.
    LastArrivalWins,
    /// Edits are shown without what they rest on.
    DepsIgnored,
    /// All classes share the lane of bulk.
    FlashBehindBulk,
    /// A link that ended is not dialled again.
    NeverRedial,
    /// Queues take whatever comes.
    UnboundedQueue,
    /// Rows are served without a look at their checksums.
    CorruptRowServed,
    /// A batch of which only a part was written is believed when its store is opened.
    TornBatchAccepted,
    /// A subscriber that comes back misses what was stored meanwhile.
    CursorSkips,
    /// A damaged frame makes the decoder panic.
    DecoderPanics,
    /// Nobody is told that a batch became durable.
    SyncOutputsDropped,
    /// What was shown before a revocation took it back stays shown.
    RevokedStaysVisible,
}

impl Setup {
    /// The same world with a mistake in it.
    #[cfg(feature = "planted")]
    #[must_use]
    pub fn with_bug(self, bug: Bug) -> Setup {
        Setup { bug: Some(bug), ..self }
    }

    /// Whether a mistake was planted; never, without the feature.
    #[must_use]
    pub fn has_bug(&self, bug: Bug) -> bool {
        cfg!(feature = "planted") && self.bug == Some(bug)
    }

    /// What nodes sign with.
    #[must_use]
    pub fn scheme(&self) -> vatra_model::InjectedScheme {
        if self.has_bug(Bug::AnySignature) { Some(Arc::new(AcceptAll)) } else { self.fidelity.scheme() }
    }

    pub(crate) fn oracle_bug(&self) -> Option<Bug> {
        let oracle_bugs = [Bug::CancelLostOnRestart, Bug::LastArrivalWins, Bug::DepsIgnored];
        oracle_bugs.into_iter().find(|bug| self.has_bug(*bug))
    }
}

impl World {
    /// Does what a round came to before its batch is durable, as far as a mistake is planted; gives the rest.
    pub(crate) fn execute_early_outputs(&mut self, index: usize, outputs: Vec<Output>) -> Vec<Output> {
        let is_early = |output: &Output| match output {
            Output::Push { .. } => self.has_bug(Bug::PushedBeforeDurable),
            _ => self.has_bug(Bug::AcknowledgedBeforeDurable),
        };
        let (early, rest) = outputs.into_iter().partition(is_early);
        self.execute_outputs(index, early);
        rest
    }

    /// Whether a mistake was planted; never, without the feature.
    #[must_use]
    pub fn has_bug(&self, bug: Bug) -> bool {
        self.setup.has_bug(bug)
    }
}
