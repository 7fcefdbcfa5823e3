//! A simulated node: the production core, its disk, its view oracle and its per-lane connection state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use vatra_core::boot::{CoreConfig, FirstStart};
use vatra_core::local::LocalResult;
use vatra_core::serve::{ResponseFrame, estimated_size};
use vatra_core::{CoreInput, NodeCore, Output, SealingConfig};
use vatra_formats::Formats;
use vatra_projection::listing::Listing;
use vatra_projection::rows::{STATE, StateRow, stored_state};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::quarantine::QuarantineRules;
use vatra_protocol::wire::{FRAME_ENTRIES_BYTES, Message, SignedPulse};
use vatra_protocol::{
    CheckedEntry, EntryHash, Hlc, Lane, LogId, MonoMs, NodeKey, Secret, SignatureBytes, WallMs,
    codec,
};
use vatra_replica::{Batch, Now, ReceivedDescriptors, Replica, SentDescriptors};
use vatra_store::{Commit, Store};
use vatra_stream::StoreId;

use crate::changes;
use crate::checks::p2_durability::HelloRound;
use crate::checks::p9_priority::Rank;
use crate::disk::{Disk, Image, IncarnationRow};
use crate::federation::Site;
use crate::injected_bugs::Bug;
use crate::oracle::ViewOracle;
use crate::rng::{self, SimRng};
use crate::world::{Event, Setup};

/// Wall-clock time at the start of a simulation, in milliseconds since the Unix epoch.
pub(super) const WALL_START_MS: u64 = 1_764_000_000_000;

/// One simulated node.
pub struct Node {
    /// Identity and configuration.
    pub site: Site,
    /// The disk, which survives crashes.
    pub disk: Disk,
    /// The core, or `None` while the process is down.
    pub core: Option<NodeCore>,
    /// The listing that the daemon would have kept up to date since its start. `None` unless views are checked.
    pub(crate) listing: Option<Listing>,
    /// Inputs received since the last round.
    pub(crate) inputs: Vec<CoreInput>,
    /// Outputs withheld until the batch in progress is durable. `None` if no sync is in progress.
    pub(crate) outputs: Option<Vec<Output>>,
    /// The frontiers of the last round in which the node sent a hello.
    pub(crate) hello_round: HelloRound,
    /// The ID of the store.
    pub store: Option<StoreId>,
    /// The views that the node is expected to show.
    pub oracle: ViewOracle,
    /// The site's quarantine rules, which outlive the store.
    pub quarantine: QuarantineRules,
    /// Number of the current process run, incremented by each start.
    pub run: u64,
    /// Offset of the node's wall clock from virtual time, in milliseconds.
    pub skew_ms: i64,
    /// Drift of the wall clock in parts per million. Negative if the clock runs slow.
    pub drift_ppm: i64,
    /// Whether the process is paused. A paused process handles no events.
    pub is_paused: bool,
    /// Events deferred until the process resumes.
    pub(crate) deferred: Vec<Event>,
    /// Minimum and maximum sync latency in microseconds, or `None` to use the range in the setup.
    pub slow_sync_us: Option<(u64, u64)>,
    /// Writes per 1,000 that fail with an I/O error.
    pub write_errors_permille: u32,
    /// Number of writes that a slow disk has delayed.
    pub slow_sync_count: u64,
    /// Number of writes that have failed because of a full or faulty disk.
    pub failed_write_count: u64,
    /// Whether the node has been stopped permanently.
    pub is_retired: bool,
    last_beacon: Option<SignatureBytes>,
    last_pulse: Option<SignatureBytes>,
    /// Whether the store was rolled back undetectably, in which case the node may fork its own log.
    pub may_fork: bool,
    /// Virtual time in microseconds until which the disk rejects writes after an I/O error.
    pub(crate) rejects_writes_until_us: u64,
    /// Virtual time in microseconds until which a disk fault exempts the node from write latency bounds.
    pub degraded_until_us: u64,
    /// Entries that this node acknowledged and must not lose.
    pub acknowledged: BTreeSet<(LogId, u64, EntryHash)>,
    /// Tokens of the writes that await a response.
    pub pending: BTreeSet<u64>,
    /// The token and results of the latest response to a call.
    pub(crate) last_response: Option<(u64, Vec<LocalResult>)>,
    /// Token for the next write.
    pub next_token: u64,
    /// Virtual time of the next tick, in microseconds.
    pub tick_at: Option<u64>,
    /// Log descriptors sent, by peer and lane.
    pub sent_descriptors: BTreeMap<(usize, Lane), SentDescriptors>,
    /// Log descriptors received, by peer and lane.
    pub received_descriptors: BTreeMap<(usize, Lane), ReceivedDescriptors>,
    /// Queued response frames, by peer and lane.
    pub serving: BTreeMap<(usize, Lane), VecDeque<(ResponseFrame, Rank)>>,
    /// Recent pushes to each peer, which may be duplicated after a reconnection.
    pub pushed: BTreeMap<usize, VecDeque<Arc<CheckedEntry>>>,
}

impl Node {
    /// Creates a stopped node with an empty disk.
    #[must_use]
    pub fn new(site: Site, skew_ms: i64) -> Node {
        Node {
            site,
            disk: Disk::default(),
            core: None,
            listing: None,
            inputs: Vec::new(),
            outputs: None,
            hello_round: HelloRound::default(),
            store: None,
            oracle: ViewOracle::default(),
            quarantine: QuarantineRules::new(),
            run: 0,
            skew_ms,
            drift_ppm: 0,
            is_paused: false,
            deferred: Vec::new(),
            slow_sync_us: None,
            write_errors_permille: 0,
            slow_sync_count: 0,
            failed_write_count: 0,
            is_retired: false,
            last_beacon: None,
            last_pulse: None,
            may_fork: false,
            rejects_writes_until_us: 0,
            degraded_until_us: 0,
            acknowledged: BTreeSet::new(),
            pending: BTreeSet::new(),
            last_response: None,
            next_token: 1,
            tick_at: None,
            sent_descriptors: BTreeMap::new(),
            received_descriptors: BTreeMap::new(),
            serving: BTreeMap::new(),
            pushed: BTreeMap::new(),
        }
    }

    /// Returns whether the node is down or paused, or its clock or disk has a fault.
    #[must_use]
    pub fn has_fault(&self) -> bool {
        let fails_writes = self.disk.is_full || self.write_errors_permille > 0;
        let has_bad_disk = fails_writes || self.slow_sync_us.is_some() || self.disk.is_lying();
        !self.is_running() || self.skew_ms != 0 || has_bad_disk
    }

    /// Returns the node's clock readings at virtual time `world_us`, including skew and drift.
    #[must_use]
    pub fn now(&self, world_us: u64) -> Now {
        let drifted = i64::try_from(world_us / 1_000_000)
            .unwrap_or(0)
            .saturating_mul(self.drift_ppm)
            / 1_000;
        let wall = (WALL_START_MS + world_us / 1000)
            .saturating_add_signed(self.skew_ms.saturating_add(drifted));
        Now {
            mono: MonoMs(world_us / 1000),
            wall: WallMs(wall),
        }
    }

    /// Starts the core from the disk. `certificates` are the peer certificates in the node's configuration.
    pub(crate) fn start(
        &mut self,
        world_us: u64,
        setup: &Setup,
        certificates: Vec<SignedCertificate>,
    ) -> anyhow::Result<()> {
        let seed = setup.seed;
        self.run += 1;
        let name = format!("{} run {}", self.site.key, self.run);
        let now = self.now(world_us);
        if setup.has_bug(Bug::FenceIgnored) {
            self.disk.ignore_fence();
        }

        let (mut store, fence) = self.disk.open_store();
        if setup.has_bug(Bug::HlcResetOnRestart) {
            reset_hlc(&mut store);
        }

        let mut config = core_config(
            &self.site,
            certificates,
            rng::derive_bytes(seed, &format!("{name} core")),
        );
        config.secret = config.secret.with_scheme(setup.scheme());
        config.disk_observer = self.disk.fault_injector();
        let (core, store) = NodeCore::start(store, fence, config, now)?;
        self.disk.sync();

        let incarnation = core.incarnation();
        let number = incarnation.number;
        let opened = incarnation.opened;
        let boot = incarnation.boot;
        self.disk.set_incarnation(IncarnationRow {
            number,
            opened,
            boot,
        });

        let replica = core.replica();
        self.disk
            .apply_charter(replica.trust().charter(), replica.local_pins());
        self.disk.adopt_removals(&core, setup);
        if setup.views {
            self.listing = Listing::load(core.views()).ok();
        }
        self.core = Some(core);
        self.store = Some(store);
        Ok(())
    }

    /// Rebuilds the oracle from the disk after a start.
    pub(crate) fn rebuild_oracle(&mut self, setup: &Setup) {
        self.oracle = ViewOracle::default();
        self.oracle.bug = setup.oracle_bug();
        self.oracle.is_rebuilding = true;

        if setup.views {
            // Shuffle the entries, because views must not depend on arrival order.
            let mut entries = self.disk.durable().all();
            let mut rng = SimRng::new(setup.seed, &format!("{} run {}", self.site.key, self.run));
            rng.shuffle(&mut entries);
            self.apply_all_to_oracle(&entries);
        }

        self.oracle.is_rebuilding = false;
    }

    /// Returns the replica, or `None` while the process is down.
    #[must_use]
    pub fn replica(&self) -> Option<&Replica> {
        self.core.as_ref().map(NodeCore::replica)
    }

    /// Applies the core's current charter and local pins to the disk model and the oracle. Returns the number of newly
    /// retracted entries.
    pub(crate) fn apply_charter(&mut self, setup: &Setup) -> usize {
        let Some(replica) = self.replica() else {
            return 0;
        };
        let charter = replica.trust().charter().clone();
        let pins = replica.local_pins();

        let before = self.disk.durable().past_end().count();
        if !self.disk.has_applied(&charter) || !self.disk.has_pins(&pins) {
            self.disk.apply_charter(&charter, pins);
            if !setup.has_bug(Bug::RevokedStaysVisible) {
                self.recompute_oracle(setup);
            }
        }

        self.disk
            .durable()
            .past_end()
            .count()
            .saturating_sub(before)
    }

    /// Syncs the disk and applies the erasures and prunings that became durable to the disk model and the oracle.
    /// Returns the batch that was unsynced, if any.
    pub(crate) fn sync(&mut self, setup: &Setup) -> Option<Arc<Batch>> {
        let batch = self.disk.sync();
        if self
            .core
            .as_ref()
            .is_some_and(|core| self.disk.adopt_removals(core, setup))
        {
            self.recompute_oracle(setup);
        } else if setup.views
            && let Some(batch) = &batch
        {
            self.apply_all_to_oracle(&batch.entries);
        }

        batch
    }

    fn recompute_oracle(&mut self, setup: &Setup) {
        if setup.views {
            self.oracle = ViewOracle::default();
            self.oracle.bug = setup.oracle_bug();
            self.apply_all_to_oracle(&self.disk.durable().all());
        }
    }

    fn apply_all_to_oracle(&mut self, entries: &[Arc<CheckedEntry>]) {
        for entry in entries {
            Node::apply_to_oracle(&mut self.oracle, self.disk.durable(), entry);
        }
    }

    /// Kills the process and discards all its volatile state.
    pub fn kill(&mut self) {
        self.core = None;
        self.inputs.clear();
        self.outputs = None;
        self.tick_at = None;
        self.pending.clear();
        self.sent_descriptors.clear();
        self.received_descriptors.clear();
        self.serving.clear();
        self.pushed.clear();
        self.is_paused = false;
        self.deferred.clear();
    }

    /// Returns whether `message` contains no new beacon or pulse of this node. A repeated one was checked when it was
    /// first sent.
    pub(crate) fn is_repeat(&mut self, message: &Message) -> bool {
        match message {
            Message::Beacon(signed) => {
                self.last_beacon.replace(signed.signature) == Some(signed.signature)
            }
            Message::Pulses { pulses } => {
                let is_own = |signed: &&SignedPulse| {
                    signed.node().is_ok_and(|sender| sender == self.site.key)
                };
                let own = pulses.iter().find(is_own).map(|signed| signed.signature);
                own.is_none_or(|signature| self.last_pulse.replace(signature) == Some(signature))
            }
            _ => false,
        }
    }

    /// Returns whether the process is alive and not paused.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.core.is_some() && !self.is_paused
    }

    /// Discards the state of the connection to `peer`.
    pub fn reset_connection(&mut self, peer: usize) {
        for lane in Lane::ALL {
            self.sent_descriptors.remove(&(peer, lane));
            self.received_descriptors.remove(&(peer, lane));
            self.serving.remove(&(peer, lane));
        }
    }

    /// Applies a durable entry to the oracle, unless it lies past the end of a revoked log. Skips hidden changes.
    fn apply_to_oracle(oracle: &mut ViewOracle, disk: &Image, entry: &CheckedEntry) {
        for decoded in Node::valid_changes(disk, entry) {
            oracle.apply(&decoded);
        }
    }

    fn valid_changes(disk: &Image, entry: &CheckedEntry) -> Vec<Arc<changes::DecodedChange>> {
        let header = entry.header();
        let Some((member, origin)) = disk.origin(&header.log) else {
            return Vec::new();
        };
        if !disk.covers(&header.log, header.seq.0, entry.hash()) {
            return Vec::new();
        }

        let mut changes = changes::decode(entry, member, origin);
        changes.retain(|decoded| !disk.hidden_changes().contains(&decoded.id));
        changes
    }

    /// Returns the views that follow from the entries which the quarantine keeps, or `None` if there is no quarantine.
    pub(crate) fn kept_oracle(&self) -> Option<ViewOracle> {
        if self.quarantine.is_empty() {
            return None;
        }

        let disk = self.disk.durable();
        let mut oracle = ViewOracle::default();
        let mut withheld = Vec::new();
        for entry in disk.all() {
            if self.withholds(&entry) {
                withheld.extend(Node::valid_changes(disk, &entry));
            } else {
                Node::apply_to_oracle(&mut oracle, disk, &entry);
            }
        }

        for decoded in withheld {
            oracle.restrict_label(&decoded);
        }
        Some(oracle)
    }

    /// Returns whether a quarantine rule withholds `entry`.
    pub(crate) fn withholds(&self, entry: &CheckedEntry) -> bool {
        let header = entry.header();
        let disk = self.disk.durable();
        let Some((member, key)) = disk.origin(&header.log) else {
            return false;
        };

        // A rule keeps sequence numbers, and the origin can fork its log at any of them, so it keeps no stray.
        let is_stray = disk
            .strays
            .contains_key(&(header.log, header.seq.0, entry.hash()));
        self.quarantine.iter().any(|(origin, rule)| {
            origin.includes(member, key)
                && (is_stray || !rule.kept.contains(header.log, header.seq))
        })
    }

    /// Returns whether the core has stored the current quarantine rules, which it does in its next round.
    pub(crate) fn applies_quarantine(&self) -> bool {
        let applied = self
            .core
            .as_ref()
            .and_then(|core| core.views().origins.quarantine());
        applied.unwrap_or_default().0 == self.quarantine
    }

    /// Returns the node's public key.
    #[must_use]
    pub fn key(&self) -> NodeKey {
        self.site.key
    }
}

/// Resets the stored HLC to zero (an injected bug).
fn reset_hlc(store: &mut Store) {
    let state = stored_state(&store.reader()).expect("an in-memory store is readable");
    let mut commit = Commit::default();
    commit.meta.push((
        STATE,
        codec::encode(&StateRow {
            hlc: Hlc::default(),
            ..state
        }),
    ));
    store
        .commit(&commit)
        .expect("an in-memory store has free space");
}

/// Returns the estimated size of `entry` in a frame, in bytes.
#[must_use]
pub fn entry_bytes(entry: &CheckedEntry) -> usize {
    estimated_size(entry.header())
}

/// Splits `entries` into groups that each fit in one frame.
#[must_use]
pub fn frames_of(entries: &[Arc<CheckedEntry>]) -> Vec<Vec<Arc<CheckedEntry>>> {
    let mut groups: Vec<Vec<Arc<CheckedEntry>>> = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        let len = entry_bytes(entry);
        match groups.last_mut() {
            Some(group) if bytes + len <= FRAME_ENTRIES_BYTES => {
                bytes += len;
                group.push(entry.clone());
            }
            _ => {
                bytes = len;
                groups.push(vec![entry.clone()]);
            }
        }
    }

    groups
}

/// Builds the core configuration for the node of `site`.
fn core_config(site: &Site, certificates: Vec<SignedCertificate>, seed: [u8; 32]) -> CoreConfig {
    CoreConfig {
        formats: &Formats,
        // A simulated node has no directory that would tell a new disk from a wiped one.
        first_start: FirstStart::Unknown,
        secret: Secret::from_seed(&site.secret),
        certificate: site.certificate.clone(),
        charter: site.charter.clone(),
        certificates,
        software: "simulated".into(),
        sealing: SealingConfig {
            keys: site.sealing_keys(),
            hold: Vec::new(),
        },
        seed,
        crash_marker: Box::default(),
        disk_observer: Arc::new(()),
        metrics: Arc::default(),
    }
}
