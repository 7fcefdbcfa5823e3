//! Input of the diagnostic rules: plain data collected from a running node or from a node directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use vatra_api_types::{
    CutStatus, ForkStatus, MaintenanceWindow, MemberStatus, QuarantinedOrigin, SuppressionStatus,
};
use vatra_config::{Change, NodeConfig, NotAdmitted};
use vatra_projection::incarnations::IncarnationInfo;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::CharterError;
use vatra_protocol::{Incarnation, LogId, MemberCode, NodeKey, RecordId, WallMs};
use vatra_runtime::disk::directory_size;
use vatra_runtime::maintenance::damaged::DamagedStore;
use vatra_runtime::maintenance::revoked::RevokedEntries;
use vatra_store::ReadOnlyReason;

use super::{RosterContact, STARTUP_GRACE_MS, SealingFacts};
use crate::windows::Coverage;

/// A snapshot of a node's state for diagnosis.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    /// Time at which the facts were collected.
    pub at: WallMs,
    /// The node's key.
    pub node: NodeKey,
    /// The node's name.
    pub name: String,
    /// The member that owns the node.
    pub member: MemberCode,
    /// Locations of the node's files.
    pub paths: NodePaths,
    /// Start time of the process, or `None` if only the directory was examined.
    pub running_since: Option<WallMs>,
    /// The store's incarnations, oldest first.
    pub incarnations: Vec<IncarnationInfo>,
    /// Incarnations of this node's key that this store did not open, each with the time of its newest stored entry.
    pub foreign_incarnations: Vec<(Incarnation, WallMs)>,
    /// For a stopped node, the reason why the next start will open a new incarnation, if it will.
    pub next_incarnation: Option<String>,
    /// State of the store.
    pub store: StoreFacts,
    /// Logs that are known to be forked.
    pub forks: Vec<ForkStatus>,
    /// Records of the caller that the unpinned or retracted branches of each ended log have changed. The list may be partial.
    pub forked_records: BTreeMap<LogId, Vec<RecordId>>,
    /// Entries from revoked keys that are kept as evidence.
    pub revoked: Vec<RevokedEntries>,
    /// Status of each member as seen by this node. Empty for a stopped node.
    pub members: Vec<MemberStatus>,
    /// Nodes that are configured as peers.
    pub peers: Vec<NodeKey>,
    /// Whether the node dials no peers, because none are listed and it does not take them from the charter.
    pub has_no_peers: bool,
    /// The state of the links and listeners. Empty for a stopped node.
    pub network: super::NetworkFacts,
    /// Node keys, this node's or a peer's, that two processes are using at once.
    pub shared_keys: Vec<SharedKey>,
    /// The API's TLS certificate, if TLS is enabled.
    pub api_certificate: Option<ApiCertificate>,
    /// The other TLS certificates that the node presents. Those of sinks and sources are omitted for a stopped node.
    pub tls_certificates: Vec<TlsCertificate>,
    /// The configured certificates: this node's first, then those of its peers.
    pub certificates: Vec<NodeCertificate>,
    /// Certificates received from other nodes, which may be newer than the configured ones.
    pub received_certificates: Vec<NodeCertificate>,
    /// The reason why the current charter does not admit this node, if it does not.
    pub not_admitted: Option<NotAdmitted>,
    /// Epochs of the current charter and of the charter file in the node directory.
    pub charter_epochs: (u64, u64),
    /// Nodes whose charter differs from ours at the same epoch number, formatted as `LT/lt-1`.
    pub other_charters: Vec<String>,
    /// The most recently suppressed changes.
    pub suppressions: Vec<SuppressionStatus>,
    /// Counters since the node started.
    pub traffic: TrafficCounters,
    /// Whether the node is running but cannot reach a majority of its site's voters.
    pub lacks_site_quorum: bool,
    /// The names of the other nodes of the site to which this node has no link.
    pub unlinked_siblings: Vec<String>,
    /// The members and nodes whose new records the site withholds.
    pub quarantined_origins: Vec<QuarantinedOrigin>,
    /// The time at which the site lost its state, unless an administrator has added or changed an entry since.
    pub site_state_lost_at: Option<WallMs>,
    /// The site file, with only the entries that the site lacks. A stopped node does not know which those are.
    pub declared_missing: Option<vatra_config::site_file::DeclaredSite>,
    /// The time at which this node found that its file `site-state` had been deleted or moved away.
    pub ledger_lost_at: Option<WallMs>,
    /// The stored state and the site messages that this version cannot read.
    pub unreadable: super::UnreadableState,
    /// State of the sealing keys. Collected only from a running node, because a stopped node's keys may be supplied by
    /// its service manager.
    pub sealing: SealingFacts,
    /// The findings of [`review`](super::review).
    pub configuration: Vec<vatra_api_types::Finding>,
    /// The usage of fixed limits. Empty for a stopped node.
    pub limits: Vec<super::LimitUsage>,
    /// The storage quota and its usage.
    pub quota: super::QuotaFacts,
    /// The site's named subscriptions. Empty for a stopped node.
    pub subscriptions: Vec<vatra_api_types::NamedSubscription>,
    /// How long urgent events have been waiting for them.
    pub delays: Vec<super::DeliveryDelay>,
    /// The site's sources. Empty for a stopped node.
    pub sources: Vec<vatra_api_types::SourceStatus>,
    /// The names of the polled lists whose alerts will soon be slow or full.
    pub lists_to_renew: Vec<String>,
    /// The names of the lists with review whose released version has not been confirmed for long.
    pub ageing_lists: Vec<String>,
    /// The active alerts that lack indicators because of their limit, by the name of their source.
    pub truncated_imports: BTreeMap<String, Vec<RecordId>>,
    /// The tokens that send alarms to the site, and their refusals. Empty for a stopped node.
    pub alarm_senders: super::AlarmSenders,
    /// The node's API tokens.
    pub tokens: super::TokenFacts,
    /// Active drills.
    pub cuts: Vec<CutStatus>,
    /// The open maintenance windows that cover this node. Empty for a stopped node.
    pub own_windows: Vec<MaintenanceWindow>,
    /// The absences that maintenance windows excuse. Empty for a stopped node.
    pub coverage: Coverage,
    /// Configuration warnings.
    pub warnings: Vec<String>,
    /// The reasons why the node has not loaded its changed tokens file or sealing keys.
    pub load_failures: Vec<String>,
    /// Configuration changes on disk that the running node has not applied, or the error that makes the file unusable.
    pub unapplied: Result<Vec<Change>, String>,
    /// The state of the clock, if it is suspect. `None` for a stopped node.
    pub suspect_clock: Option<super::SuspectClock>,
    /// Wall-clock component of the store's highest HLC timestamp. These timestamps order changes and never decrease.
    pub hlc_time: WallMs,
    /// Contacts on the member's own roster. Empty for a stopped node.
    pub contacts: Vec<RosterContact>,
    /// The members that have no telephone number for this one, now or in three days. Empty for a stopped node.
    pub members_without_number: Vec<MemberCode>,
    /// Active records in which this member is close to a section limit. Empty for a stopped node.
    pub records_near_limit: Vec<RecordId>,
    /// Alerts with responses that wait for a stricter label, within the caller's clearance. Empty for a stopped node.
    pub awaited_labels: BTreeMap<RecordId, vatra_schema::enums::Tlp>,
    /// Whether the store has content that only a later version can show, whatever its label and audience.
    pub has_newer_content: bool,
    /// The formats in which entries are refused, each with the name of a peer that has sent it. Empty for a stopped node.
    pub newer_formats: Vec<(vatra_protocol::wire::NewerFormat, String)>,
    /// Some of the records with content of a later version that the caller sees. Empty for a stopped node.
    pub newer_records: Vec<RecordId>,
    /// The member and the type of each statement that only a later version can carry out.
    pub newer_statements: BTreeSet<(MemberCode, u8)>,
    /// The sender of a charter that this version could not read in full, and the error.
    pub unread_charter: Option<(String, CharterError)>,
    /// A charter epoch that should have arrived by now, and the name of a node that has it. `None` for a stopped node.
    pub overdue_epoch: Option<(u64, String)>,
    /// The reason why the search index is incomplete and is not catching up.
    pub search_problem: Option<String>,
}

impl Facts {
    /// Returns whether the node is within its startup grace period.
    pub(super) fn is_in_grace_period(&self) -> bool {
        self.running_since
            .is_some_and(|since| self.at.0.saturating_sub(since.0) < STARTUP_GRACE_MS)
    }

    /// Returns whether a drill cuts this node off from `member`.
    pub(super) fn cuts_off(&self, member: &MemberStatus) -> bool {
        self.cuts
            .iter()
            .any(|cut| cut.members.contains(member.member))
    }

    /// Returns whether a drill cuts this node off from `node`, which belongs to `member`.
    pub(super) fn cuts_off_node(&self, member: &MemberStatus, node: NodeKey) -> bool {
        let mut cut_nodes = self.cuts.iter().flat_map(|cut| &cut.nodes);
        self.cuts_off(member) || cut_nodes.any(|cut| cut.node == node)
    }
}

/// Locations of a node's files.
#[derive(Clone, Debug)]
pub(crate) struct NodePaths {
    /// The node directory.
    pub dir: PathBuf,
    /// The store directory.
    pub store: PathBuf,
    /// Whether the node's key was generated for a lab.
    pub is_lab: bool,
}

/// The API's TLS certificate.
#[derive(Clone, Debug)]
pub(crate) struct ApiCertificate {
    /// Path of the certificate file.
    pub file: PathBuf,
    /// Start and end of the validity period, or `None` if no usable certificate is loaded.
    pub validity: Option<(WallMs, WallMs)>,
    /// The reason why the current certificate files cannot be used, if they cannot.
    pub error: Option<String>,
}

impl ApiCertificate {
    pub(crate) fn of(config: &NodeConfig) -> Option<ApiCertificate> {
        let tls = &config.api.tls.as_ref()?.certificate;
        Some(ApiCertificate {
            file: tls.files().certificate.clone(),
            validity: tls.validity(),
            error: tls.error(),
        })
    }
}

/// A TLS certificate that the node presents to another system.
#[derive(Clone, Debug)]
pub(crate) struct TlsCertificate {
    pub user: CertificateUser,
    /// Start and end of the validity period.
    pub validity: (WallMs, WallMs),
}

/// What presents a [`TlsCertificate`].
#[derive(Clone, Debug)]
pub(crate) enum CertificateUser {
    /// The listener of `[mesh.tls]`.
    Mesh,
    Sink(String),
    Source(String),
}

impl TlsCertificate {
    pub(crate) fn of_mesh(config: &NodeConfig) -> Option<TlsCertificate> {
        let tls = config.mesh.fallback.as_ref()?.tls.as_ref()?;
        Some(TlsCertificate {
            user: CertificateUser::Mesh,
            validity: tls.certificate.validity()?,
        })
    }
}

/// A node key that two processes are using at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedKey {
    /// The key's node, formatted as `LT/lt-1`, or `None` for this node.
    pub node: Option<String>,
    /// Addresses of the two processes.
    pub addresses: [SocketAddr; 2],
    /// Time at which the conflict was detected.
    pub since: WallMs,
}

/// State of the store and its disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreFacts {
    /// The reason why the store is read-only, if it is.
    pub read_only_reason: Option<ReadOnlyReason>,
    /// Time at which the store became read-only.
    pub read_only_since: Option<WallMs>,
    /// Number of corrupt rows found.
    pub corrupt_rows: u64,
    /// Bytes available to this process on the store's disk, or `None` if unknown.
    pub free_bytes: Option<u64>,
    /// Whether the store exists.
    pub exists: bool,
    /// Whether the store is missing although the fence shows that one existed.
    pub is_lost: bool,
    /// Whether the store has not caught up since it was lost or replaced.
    pub is_recovering: bool,
    /// Whether the store must be rebuilt, and the node has not done so.
    pub needs_rebuild: bool,
    /// The stores that rebuilds have set aside, each with the entries that are still missing.
    pub damaged: Vec<DamagedStore>,
    /// Whether the store has not been compacted since the last erasure.
    pub has_erased_pages: bool,
    /// Deletions that need the operator's attention.
    pub deletions: super::deletions::DeletionFacts,
    /// Members that pruning does not wait for, or `None` if no retention period is set.
    pub waived: Option<Vec<MemberCode>>,
    /// Paths and sizes in bytes of unused stores next to this one, either set aside or left by an interrupted command.
    pub old_copies: Vec<(PathBuf, u64)>,
}

/// Counters of a running node since it started.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrafficCounters {
    /// Number of items in the driver's mailbox.
    pub queued: u64,
    /// Number of rejected items from peers, by reason.
    pub rejected: Vec<(&'static str, u64)>,
    /// Why a hello was last rejected over versions.
    pub version_refusal: Option<String>,
    /// Pushes dropped because a queue was full. Catch-up delivers them later.
    pub shed: u64,
    /// Pushed entries dropped because their origin exceeded its rate limit. Catch-up delivers them later.
    pub throttled: u64,
    /// Changes written by a newer software version.
    pub newer: u64,
    /// Number of failed commits.
    pub commits_failed: u64,
    /// Number of caught panics.
    pub panics: u64,
    /// State of the audit log.
    pub audit: vatra_runtime::audit::AuditHealth,
    /// The reason why the record of outages cannot be saved.
    pub outages_error: Option<String>,
}

/// Returns the unused store directories (`<store>.*`) next to `store`, with their sizes in bytes. The search
/// index and the inbox are in use.
pub(crate) fn old_copies(store: &Path) -> Vec<(PathBuf, u64)> {
    let (Some(parent), Some(name)) = (
        store.parent(),
        store.file_name().and_then(|name| name.to_str()),
    ) else {
        return Vec::new();
    };

    let prefix = format!("{name}.");
    let Ok(listing) = fs::read_dir(parent) else {
        return Vec::new();
    };

    let beside = listing.filter_map(Result::ok).map(|item| item.path());
    let is_copy = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str());
        path.is_dir()
            && name.is_some_and(|name| {
                name.strip_prefix(&prefix)
                    .is_some_and(|it| !["index", "inbox"].contains(&it))
            })
    };
    let mut copies: Vec<(PathBuf, u64)> = beside
        .filter(is_copy)
        .map(|path| (path.clone(), directory_size(&path).unwrap_or(0)))
        .collect();
    copies.sort();
    copies
}
