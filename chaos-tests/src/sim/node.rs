//! One simulated node: the core that nodes run, its disk, what it must show, and what its lanes were told.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use prometheus_client::registry::Registry;
use vatra_model::certificate::SignedCertificate;
use vatra_model::wire::{FRAME_ENTRIES_BYTES, Message, SignedPulse, Want};
use vatra_model::{CheckedEntry, EntryHash, Hlc, LogId, MonoMs, NodeKey, Secret, SignatureBytes, WallMs, codec};
use vatra_node::core::boot::CoreConfig;
use vatra_node::core::{CoreInput, NodeCore, Output, SealingConfig};
use vatra_node::health::metrics::Metrics;
use vatra_projection::crash_marker::CrashMarker;
use vatra_projection::rows::{STATE, StateRow, stored_state};
use vatra_replica::{Now, ReceivedDescriptors, Replica, SentDescriptors};
use vatra_store::{Commit, Store};
use vatra_stream::StoreId;

use crate::sim::changes;
use crate::sim::checks::p2_durability::BeforeHello;
use crate::sim::disk::{Disk, IncarnationRow};
use crate::sim::federation::Site;
use crate::sim::injected_bugs::Bug;
use crate::sim::network::LANES;
use crate::sim::oracle::ViewOracle;
use crate::sim::rng::{self, SimRng};
use crate::sim::world::{Event, Setup};

/// What the simulated wall clocks show at the start of a run.
pub(super) const WALL_START_MS: u64 = 1_764_000_000_000;

/// One node.
pub struct Node {
    /// Who it is.
    pub site: Site,
    /// Its disk.
    pub disk: Disk,
    /// Its core, while it runs.
    pub core: Option<NodeCore>,
    /// What has happened since its last round.
    pub(crate) inputs: Vec<CoreInput>,
    /// What may be done once its disk has written what it is at.
    pub(crate) outputs: Option<Vec<Output>>,
    /// Its frontiers before the last round in which it said hello.
    pub(crate) before_hello: BeforeHello,
    /// What its store is called.
    pub store: Option<StoreId>,
    /// What it must show.
    pub oracle: ViewOracle,
    /// Runs since the start of the world.
    pub run: u64,
    /// Its wall clock minus the world's, in milliseconds.
    pub skew_ms: i64,
    /// Parts in a million by which its wall clock runs too fast; negative when too slow.
    pub drift_ppm: i64,
    /// The process is frozen: nothing is handled until it is resumed.
    pub is_paused: bool,
    /// What happens to it when it is resumed.
    pub(crate) deferred: Vec<Event>,
    /// Time that a durable write takes now, in microseconds; `None` = as everywhere.
    pub slow_sync_us: Option<(u64, u64)>,
    /// Writes in a thousand that fail.
    pub write_errors_permille: u32,
    /// Rows are served without a look at their checksums: a planted mistake.
    pub(crate) skips_checksums: bool,
    last_beacon: Option<SignatureBytes>,
    last_pulse: Option<SignatureBytes>,
    /// Its store was replaced in a way that nothing on its machine shows: it may fork its own log.
    pub may_fork: bool,
    /// After an error its disk takes no writes until then, in microseconds.
    pub(crate) rejects_writes_until_us: u64,
    /// Its disk was or is in trouble until then, in microseconds: nobody promises a quick write.
    pub degraded_until_us: u64,
    /// Places that were acknowledged here and must stay.
    pub acknowledged: BTreeSet<(LogId, u64, EntryHash)>,
    /// Publications that wait for their answer.
    pub pending: BTreeSet<u64>,
    /// Next token.
    pub next_token: u64,
    /// When its next tick is due.
    pub tick_at: Option<u64>,
    /// What its lanes were told, by peer and lane.
    pub sent_descriptors: BTreeMap<(usize, usize), SentDescriptors>,
    /// What its peers' lanes told, by peer and lane.
    pub received_descriptors: BTreeMap<(usize, usize), ReceivedDescriptors>,
    /// Answers under way, by peer and lane.
    pub serving: BTreeMap<(usize, usize), VecDeque<ResponseChunk>>,
    /// Pushes of the last connection to each peer, to be repeated after a reconnection.
    pub pushed: BTreeMap<usize, VecDeque<Arc<CheckedEntry>>>,
}

/// A frame's worth of an answer.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the variant fields are self-explanatory")]
pub enum ResponseChunk {
    /// Entries of the answer to a request.
    Entries(u32, Vec<Arc<CheckedEntry>>),
    /// The end of the answer.
    Done { request: u32, more: bool },
}

impl Node {
    /// A node with an empty disk that does not run yet.
    #[must_use]
    pub fn new(site: Site, skew_ms: i64) -> Node {
        Node {
            site,
            disk: Disk::default(),
            core: None,
            inputs: Vec::new(),
            outputs: None,
            before_hello: BeforeHello::default(),
            store: None,
            oracle: ViewOracle::default(),
            run: 0,
            skew_ms,
            drift_ppm: 0,
            is_paused: false,
            deferred: Vec::new(),
            slow_sync_us: None,
            write_errors_permille: 0,
            skips_checksums: false,
            last_beacon: None,
            last_pulse: None,
            may_fork: false,
            rejects_writes_until_us: 0,
            degraded_until_us: 0,
            acknowledged: BTreeSet::new(),
            pending: BTreeSet::new(),
            next_token: 1,
            tick_at: None,
            sent_descriptors: BTreeMap::new(),
            received_descriptors: BTreeMap::new(),
            serving: BTreeMap::new(),
            pushed: BTreeMap::new(),
        }
    }

    /// The time as this node's clocks show it.
    #[must_use]
    pub fn now(&self, world_us: u64) -> Now {
        let drifted = i64::try_from(world_us / 1_000_000).unwrap_or(0).saturating_mul(self.drift_ppm) / 1_000;
        let wall = (WALL_START_MS + world_us / 1000).saturating_add_signed(self.skew_ms.saturating_add(drifted));
        Now { mono: MonoMs(world_us / 1000), wall: WallMs(wall) }
    }

    /// Starts it from its disk. `certificates` are those beside its configuration.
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
        self.skips_checksums = setup.has_bug(Bug::CorruptRowServed);
        if setup.has_bug(Bug::FenceIgnored) {
            self.disk.ignore_fence();
        }
        let (mut store, fence) = self.disk.open_store();
        if setup.has_bug(Bug::HlcResetOnRestart) {
            reset_hlc(&mut store);
        }
        let mut config = core_config(&self.site, certificates, rng::derive_bytes(seed, &format!("{name} core")));
        config.secret = config.secret.with_scheme(setup.scheme());
        let (core, store) = NodeCore::start(store, fence, config, now)?;
        self.disk.sync();
        let incarnation = core.incarnation();
        let (number, opened, boot) = (incarnation.number, incarnation.opened, incarnation.boot);
        self.disk.set_incarnation(IncarnationRow { number, opened, boot });
        self.disk.apply_charter(core.replica().trust().charter());
        (self.core, self.store) = (Some(core), Some(store));
        Ok(())
    }

    /// What it must show after a start, worked out from its disk.
    pub(crate) fn rebuild_oracle(&mut self, setup: &Setup) {
        self.oracle = ViewOracle::default();
        self.oracle.bug = setup.oracle_bug();
        self.oracle.is_rebuilding = true;
        if setup.views {
            // In any order: views must not depend on it.
            let mut entries = self.disk.durable().all();
            let mut rng = SimRng::new(setup.seed, &format!("{} run {}", self.site.key, self.run));
            rng.shuffle(&mut entries);
            self.apply_all_to_oracle(&entries);
        }
        self.oracle.is_rebuilding = false;
    }

    /// What its core accepts, owes and asks for, while it runs.
    #[must_use]
    pub fn replica(&self) -> Option<&Replica> {
        self.core.as_ref().map(NodeCore::replica)
    }

    /// Goes by the charter that its core has now: what that takes back is no longer shown. The number of entries that
    /// it takes back.
    pub(crate) fn apply_charter(&mut self, setup: &Setup) -> usize {
        let Some(charter) = self.replica().map(|replica| replica.trust().charter().clone()) else { return 0 };
        let before = self.disk.durable().past_end().count();
        if !self.disk.has_applied(&charter) {
            self.disk.apply_charter(&charter);
            if setup.views && !setup.has_bug(Bug::RevokedStaysVisible) {
                self.oracle = ViewOracle::default();
                self.oracle.bug = setup.oracle_bug();
                self.apply_all_to_oracle(&self.disk.durable().all());
            }
        }
        self.disk.durable().past_end().count().saturating_sub(before)
    }

    fn apply_all_to_oracle(&mut self, entries: &[Arc<CheckedEntry>]) {
        for entry in entries {
            self.apply_to_oracle(entry);
        }
    }

    /// The process ends at once, without a word.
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

    /// Whether what the message tells of this node is the beacon or pulse that it sent last, which was looked at when
    /// it was first sent.
    pub(crate) fn is_repeat(&mut self, message: &Message) -> bool {
        match message {
            Message::Beacon(signed) => self.last_beacon.replace(signed.signature) == Some(signed.signature),
            Message::Pulses { pulses } => {
                let is_own = |signed: &&SignedPulse| signed.node().is_ok_and(|sender| sender == self.site.key);
                let own = pulses.iter().find(is_own).map(|signed| signed.signature);
                own.is_none_or(|signature| self.last_pulse.replace(signature) == Some(signature))
            }
            _ => false,
        }
    }

    /// Whether its process runs and is not frozen.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.core.is_some() && !self.is_paused
    }

    /// Forgets what belonged to a connection.
    pub fn reset_connection(&mut self, peer: usize) {
        for lane in 0..LANES {
            self.sent_descriptors.remove(&(peer, lane));
            self.received_descriptors.remove(&(peer, lane));
            self.serving.remove(&(peer, lane));
        }
    }

    /// Shows a durable entry, unless a revocation ends its log before it.
    pub(crate) fn apply_to_oracle(&mut self, entry: &CheckedEntry) {
        let (header, disk) = (entry.header(), self.disk.durable());
        if let Some((member, origin)) = disk.origin(&header.log)
            && disk.covers(&header.log, header.seq.0, entry.hash())
        {
            changes::decode(entry, member, origin).iter().for_each(|decoded| self.oracle.apply(decoded));
        }
    }

    /// Reads the answer to a request from the disk, within its budget, and puts it in line; gives the rows that it
    /// could not read, which are left out.
    pub fn serve(&mut self, peer: usize, lane: usize, want: Want) -> Vec<(LogId, u64)> {
        let mut chunks = Vec::new();
        let mut unreadable = Vec::new();
        let (mut gathered, mut gathered_bytes, mut budget, mut more) = (Vec::new(), 0, want.budget as usize, false);
        for (&(_, seq), entry) in
            self.disk.durable().entries.range((want.log, want.from)..(want.log, want.to.max(want.from)))
        {
            if self.disk.corrupt.contains(&(want.log, seq)) && !self.skips_checksums {
                unreadable.push((want.log, seq));
                continue;
            }
            if !want.classes.include(entry.header().class) {
                continue;
            }
            let bytes = entry_bytes(entry);
            if gathered_bytes + bytes > FRAME_ENTRIES_BYTES && !gathered.is_empty() {
                chunks.push(ResponseChunk::Entries(want.request, std::mem::take(&mut gathered)));
                gathered_bytes = 0;
            }
            gathered_bytes += bytes;
            gathered.push(entry.clone());
            budget = budget.saturating_sub(bytes);
            if budget == 0 {
                more = seq + 1 < want.to;
                break;
            }
        }
        if !gathered.is_empty() {
            chunks.push(ResponseChunk::Entries(want.request, gathered));
        }
        chunks.push(ResponseChunk::Done { request: want.request, more });
        self.serving.entry((peer, lane)).or_default().extend(chunks);
        unreadable
    }

    /// Reads strays that a peer asked for from the disk and puts them in line.
    pub fn serve_strays(&mut self, peer: usize, lane: usize, request: u32, log: LogId, items: &[(u64, EntryHash)]) {
        let image = self.disk.durable();
        // What is kept beside its log does not rot in this world.
        let is_readable = |(seq, hash): &&(u64, EntryHash)| {
            image.strays.contains_key(&(log, *seq, *hash))
                || !self.disk.corrupt.contains(&(log, *seq))
                || self.skips_checksums
        };
        let stored = items.iter().filter(is_readable).filter_map(|(seq, hash)| image.entry(log, *seq, *hash).cloned());
        let groups = frames_of(&stored.collect::<Vec<_>>());
        let chunks = groups.into_iter().map(|group| ResponseChunk::Entries(request, group));
        let done = ResponseChunk::Done { request, more: false };
        self.serving.entry((peer, lane)).or_default().extend(chunks.chain([done]));
    }

    /// The key of the node, for checks.
    #[must_use]
    pub fn key(&self) -> NodeKey {
        self.site.key
    }
}

/// Has a store say that no stamp was given yet.
fn reset_hlc(store: &mut Store) {
    let state = stored_state(&store.reader()).expect("an in-memory store is readable");
    let mut commit = Commit::default();
    commit.meta.push((STATE, codec::encode(&StateRow { hlc: Hlc::default(), ..state })));
    store.commit(&commit).expect("an in-memory store has free space");
}

/// Bytes that an entry counts for in a frame.
#[must_use]
pub fn entry_bytes(entry: &CheckedEntry) -> usize {
    entry.header().changes_len as usize + 200
}

/// Entries in groups that fit a frame.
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

/// What a site's node starts with.
pub(super) fn core_config(site: &Site, certificates: Vec<SignedCertificate>, seed: [u8; 32]) -> CoreConfig {
    CoreConfig {
        secret: Secret::from_seed(&site.secret),
        certificate: site.certificate.clone(),
        charter: site.charter.clone(),
        certificates,
        software: "simulated".into(),
        sealing: SealingConfig { keys: site.sealing_keys(), hold: Vec::new() },
        seed,
        crash_marker: CrashMarker::default(),
        metrics: Arc::new(Metrics::register(&mut Registry::default())),
    }
}
