//! Injected bugs, which prove that the invariant checkers can fail.
//!
//! A bug takes effect only if a test selects it; no scenario or option can. The `injected_bugs` tests run each bug until
//! its checker reports a violation.

use std::sync::Arc;

use vatra_core::local::LocalOp;
use vatra_core::{Output, Request};
use vatra_protocol::wire::WantClasses;
use vatra_protocol::{Lane, NodeKey, Scheme, SignatureBytes};

use crate::signatures::KeyedHash;
use crate::world::{Setup, World};

/// A signature scheme that accepts every signature.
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

/// A bug that can be injected into a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// A write is acknowledged before it is synced.
    AcknowledgedBeforeDurable,
    /// New entries are pushed before they are synced.
    PushedBeforeDurable,
    /// A failed write is treated as successful.
    WriteErrorIgnored,
    /// Signatures are not verified.
    AnySignature,
    /// The fence is ignored after the store is restored from a backup.
    FenceIgnored,
    /// The HLC restarts from zero after a restart.
    HlcResetOnRestart,
    /// Every range request is served twice.
    DuplicateResponses,
    /// A cancelled alert becomes active again after a restart.
    CancelLostOnRestart,
    /// Of concurrent edits, the last to arrive wins.
    LastArrivalWins,
    /// Edits are applied without their dependencies.
    DepsIgnored,
    /// Pushes of all classes share the bulk lane.
    FlashBehindBulk,
    /// Follow-up entries are pushed on the lane of new flash entries.
    FlashBehindFollowUps,
    /// The dependencies of urgent entries are served on the lane of an import of priority alerts.
    DependenciesBehindImport,
    /// A closed connection is never redialled.
    NeverRedial,
    /// Link queues have no limit.
    UnboundedQueue,
    /// Rows are served without verifying their checksums.
    CorruptRowServed,
    /// A partly written batch is accepted when the store is opened.
    TornBatchAccepted,
    /// A resuming subscriber misses the events stored in the meantime.
    CursorSkips,
    /// A corrupt frame makes the decoder panic.
    DecoderPanics,
    /// The outputs that wait for a sync are dropped for every seventh batch.
    SyncOutputsDropped,
    /// Changes that a revocation retracts stay visible.
    RevokedStaysVisible,
    /// An erasure removes another alert than the requested one.
    WrongRecordErased,
    /// Subscribers are not notified when an alert is retracted or erased.
    RetractionNotEmitted,
    /// Filtered subscribers are not notified when a record stops matching.
    LeftNotEmitted,
    /// A cutoff ends each log at its first gap.
    LogEndsAtFirstGap,
}

impl Setup {
    /// Returns this setup with `bug` injected.
    #[must_use]
    pub fn with_bug(self, bug: Bug) -> Setup {
        Setup {
            bug: Some(bug),
            ..self
        }
    }

    /// Returns whether `bug` is injected.
    #[must_use]
    pub fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// Returns the signature scheme that nodes use.
    #[must_use]
    pub fn scheme(&self) -> vatra_protocol::InjectedScheme {
        if self.has_bug(Bug::AnySignature) {
            Some(Arc::new(AcceptAll))
        } else {
            self.fidelity.scheme()
        }
    }

    pub(crate) fn oracle_bug(&self) -> Option<Bug> {
        let oracle_bugs = [
            Bug::CancelLostOnRestart,
            Bug::LastArrivalWins,
            Bug::DepsIgnored,
        ];
        oracle_bugs.into_iter().find(|bug| self.has_bug(*bug))
    }
}

impl World {
    /// Redirects each erasure in `ops` to another alert of the node's member, if that bug is injected.
    pub(crate) fn misdirect_erasures(&self, node: usize, mut ops: Vec<LocalOp>) -> Vec<LocalOp> {
        for op in ops
            .iter_mut()
            .filter(|_| self.has_bug(Bug::WrongRecordErased))
        {
            if let LocalOp::Erase { record, .. } = op {
                let mut own = self
                    .monitor
                    .intents
                    .alerts_of(self.nodes[node].site.member)
                    .map(|(other, _)| other);
                *record = own.find(|other| other != record).unwrap_or(*record);
            }
        }

        ops
    }

    /// Returns the lane of a push for which the core chose `lane`.
    pub(crate) fn push_lane(&self, lane: Lane) -> Lane {
        if self.has_bug(Bug::FlashBehindBulk) {
            return Lane::Bulk;
        }
        if self.has_bug(Bug::FlashBehindFollowUps) && lane == Lane::FollowUp {
            return Lane::Flash;
        }

        lane
    }

    /// Returns the lane of the response to `request`.
    pub(crate) fn response_lane(&self, request: &Request) -> Lane {
        if self.has_bug(Bug::DependenciesBehindImport)
            && let Request::Range { want, .. } = request
            && want.classes == WantClasses::Expedited
        {
            return Lane::Priority;
        }

        Lane::of_response(request.class())
    }

    /// Executes the outputs that an injected bug releases before their batch is durable, and returns the others.
    pub(crate) fn execute_early_outputs(
        &mut self,
        index: usize,
        outputs: Vec<Output>,
    ) -> Vec<Output> {
        let is_early = |output: &Output| match output {
            Output::Push { .. } => self.has_bug(Bug::PushedBeforeDurable),
            _ => self.has_bug(Bug::AcknowledgedBeforeDurable),
        };
        let (early, rest) = outputs.into_iter().partition(is_early);
        self.execute_outputs(index, early);
        rest
    }

    /// Returns whether `bug` is injected.
    #[must_use]
    pub fn has_bug(&self, bug: Bug) -> bool {
        self.setup.has_bug(bug)
    }
}
