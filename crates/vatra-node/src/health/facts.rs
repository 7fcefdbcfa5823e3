//! What the rules judge: plain values, gathered from a running node or from a directory.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use vatra_api::{CutStatus, ForkStatus, MemberStatus, QuarantineStatus};
use vatra_model::certificate::NodeCertificate;
use vatra_model::{Incarnation, LogId, MemberCode, NodeKey, RecordId, WallMs};
use vatra_projection::incarnations::IncarnationInfo;
use vatra_store::ReadOnlyReason;

use super::{RosterContact, STARTUP_GRACE_MS, SealingFacts};
use crate::config::{Change, NodeConfig, NotAdmitted};

/// Everything known about a node at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    /// When it was looked at.
    pub at: WallMs,
    /// Key, name and member of the node.
    pub identity: (NodeKey, String, MemberCode),
    /// Where its files are.
    pub paths: NodePaths,
    /// The process runs and is since when; `None` when the directory alone was looked at.
    pub running_since: Option<WallMs>,
    /// Incarnations of the store, the present one last.
    pub incarnations: Vec<IncarnationInfo>,
    /// Incarnations of this node's key that this store never began, with when the last entry that is held of each was written.
    pub foreign_incarnations: Vec<(Incarnation, WallMs)>,
    /// Of a stopped node: why its next start opens a new incarnation, if it does.
    pub next_incarnation: Option<String>,
    /// The store.
    pub store: StoreFacts,
    /// Forked logs.
    pub forks: Vec<ForkStatus>,
    /// Entries of revoked keys that are kept as evidence.
    pub revoked: Vec<RevokedEntries>,
    /// The members as the node sees them; empty when it does not run.
    pub members: Vec<MemberStatus>,
    /// Nodes that the configuration names as peers.
    pub peers: Vec<NodeKey>,
    /// It dials nobody: no peer is listed, and it does not take them from the charter.
    pub has_no_peers: bool,
    /// Keys with which two processes run, this node's or those of peers.
    pub shared_keys: Vec<SharedKey>,
    /// What the API shows clients over TLS.
    pub api_certificate: Option<ApiCertificate>,
    /// Certificates in use: the node's own first, then those of the configured peers.
    pub certificates: Vec<NodeCertificate>,
    /// Certificates heard of meanwhile, which may be newer.
    pub received_certificates: Vec<NodeCertificate>,
    /// Why the charter in force does not admit this node, if it does not.
    pub not_admitted: Option<NotAdmitted>,
    /// Epochs of the charter in force and of the one beside the configuration.
    pub charter_epochs: (u64, u64),
    /// Nodes whose charter has another epoch than ours under the same number, as `LT/lt-1`.
    pub other_charters: Vec<String>,
    /// The newest changes without effect.
    pub quarantine: Vec<QuarantineStatus>,
    /// Traffic since the start.
    pub traffic: TrafficCounters,
    /// The node runs and reaches no majority of its site's voters.
    pub lacks_site_quorum: bool,
    /// Its sealing keys, if it runs: those of a stopped node may be with its service manager.
    pub sealing: SealingFacts,
    /// The site's named subscriptions, if it runs.
    pub subscriptions: Vec<vatra_api::NamedSubscription>,
    /// Drills under way.
    pub cuts: Vec<CutStatus>,
    /// What is odd in the configuration.
    pub warnings: Vec<String>,
    /// What a running node does not run with of the configuration on its disk, or why that cannot be used.
    pub unapplied: Result<Vec<Change>, String>,
    /// Time of the highest stamp that the store knows; stamps order changes and never go back.
    pub hlc_time: WallMs,
    /// Contacts on the roster of the node's member, of a running node.
    pub contacts: Vec<RosterContact>,
}

impl Facts {
    /// Whether the node started a moment ago.
    pub(super) fn is_in_grace_period(&self) -> bool {
        self.running_since.is_some_and(|since| self.at.0.saturating_sub(since.0) < STARTUP_GRACE_MS)
    }

    /// Whether a drill cuts the node off from a member.
    pub(super) fn cuts_off(&self, member: &MemberStatus) -> bool {
        self.cuts.iter().any(|cut| cut.members.is_empty() || cut.members.contains(&member.member))
    }
}

/// Where a node's files are.
#[derive(Clone, Debug)]
pub(crate) struct NodePaths {
    /// The node directory.
    pub dir: PathBuf,
    /// The store directory.
    pub store: PathBuf,
    /// The keys were made for a lab.
    pub is_lab: bool,
}

/// The certificate with which the API is served over TLS.
#[derive(Clone, Debug)]
pub(crate) struct ApiCertificate {
    /// Its file.
    pub file: PathBuf,
    /// When it begins and expires; `None` if there is none that could be shown.
    pub validity: Option<(WallMs, WallMs)>,
    /// Why what stands in its files now cannot be used.
    pub error: Option<String>,
}

impl ApiCertificate {
    pub(crate) fn of(config: &NodeConfig) -> Option<ApiCertificate> {
        let tls = &config.api.tls.as_ref()?.certificate;
        Some(ApiCertificate { file: tls.files().certificate.clone(), validity: tls.validity(), error: tls.error() })
    }
}

/// A key with which two processes run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedKey {
    /// Whose key it is, as `LT/lt-1`; `None` for this node's.
    pub node: Option<String>,
    /// Where the two are.
    pub addresses: [SocketAddr; 2],
    /// Since when it is known.
    pub since: WallMs,
}

/// Entries past the last valid one of a log whose key is revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokedEntries {
    pub log: LogId,
    /// Name and member of the node whose key it was.
    pub name: String,
    pub member: MemberCode,
    /// How many were read, strays among them.
    pub entries: u64,
    /// How many more cannot be read, and so tell nothing of what they touch.
    pub unreadable: u64,
    /// There are more entries or records than these.
    pub is_truncated: bool,
    /// The records that they touch.
    pub records: Vec<RecordId>,
}

/// How the store is.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreFacts {
    /// Why it takes no writes, if it does not.
    pub read_only_reason: Option<ReadOnlyReason>,
    /// Since when it takes none.
    pub read_only_since: Option<WallMs>,
    /// Rows found damaged.
    pub corrupt_rows: u64,
    /// Bytes free on its disk for this process; `None` when the system does not say.
    pub free_bytes: Option<u64>,
    /// Whether there is a store at all.
    pub exists: bool,
    /// There is none, though the fence beside it tells that there was one.
    pub is_lost: bool,
    /// No peer has said what it holds since the present incarnation began.
    pub is_unconfirmed: bool,
    /// It was not compacted since something was erased.
    pub has_erased_pages: bool,
    /// Members that pruning does not wait for; `None` if nothing is pruned.
    pub waived: Option<Vec<MemberCode>>,
    /// Stores put aside beside it, or left behind by a command that was cut short, with their bytes.
    pub old_copies: Vec<(PathBuf, u64)>,
}

/// What went through a running node since it started.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrafficCounters {
    /// Items that wait for the driver.
    pub queued: u64,
    /// What peers sent and was refused, by reason.
    pub rejected: Vec<(&'static str, u64)>,
    /// Pushes left to catch-up because a queue was full.
    pub shed: u64,
    /// Pushed entries left to catch-up because their origin was too fast.
    pub throttled: u64,
    /// Changes of a newer version.
    pub newer: u64,
    /// Commits that failed.
    pub commits_failed: u64,
    /// Panics caught.
    pub panics: u64,
    /// Acts that could not be written to the audit log since it last could.
    pub unaudited: u64,
}

/// Bytes free for this process on the disk of a path.
pub(crate) fn free_space(path: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(path).ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Stores beside a store that nothing uses any more, with their bytes.
pub(crate) fn old_copies(store: &Path) -> Vec<(PathBuf, u64)> {
    let (Some(parent), Some(name)) = (store.parent(), store.file_name().and_then(|name| name.to_str())) else {
        return Vec::new();
    };
    let prefix = format!("{name}.");
    let Ok(listing) = fs::read_dir(parent) else { return Vec::new() };
    let beside = listing.filter_map(Result::ok).map(|item| item.path());
    let is_copy = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str());
        path.is_dir() && name.is_some_and(|name| name.starts_with(&prefix))
    };
    let mut copies: Vec<(PathBuf, u64)> =
        beside.filter(is_copy).map(|path| (path.clone(), directory_size(&path).unwrap_or(0))).collect();
    copies.sort();
    copies
}

fn directory_size(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for item in fs::read_dir(dir)? {
        let item = item?;
        let metadata = item.metadata()?;
        bytes += if metadata.is_dir() { directory_size(&item.path())? } else { metadata.len() };
    }
    Ok(bytes)
}
