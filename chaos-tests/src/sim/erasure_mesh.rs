//! A second, smaller simulator for erasure and pruning.
//!
//! [`super::World`] checks nodes against its own copy of every entry that they ever stored, and serves peers from that
//! copy. Here, peers are served from the node's real store, so they receive only the data that it still has.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use vatra_model::charter::Retention;
use vatra_model::draft::{AlertCreates, AlertDraft};
use vatra_model::fork::stray_log;
use vatra_model::pack::Packer;
use vatra_model::schema::enums::Tlp;
use vatra_model::wire::{EntriesFrame, Message};
use vatra_model::{Entry, LogId, MonoMs, NodeKey, RecordId, Seq, WallMs};
use vatra_node::core::local::{CallOptions, LocalOp, LocalResult};
use vatra_node::core::{CoreInput, NodeCore, Output, Request};
use vatra_projection::entry_codec::unpack_entry;
use vatra_replica::{Cost, Input, Now, ReceivedDescriptors, SentDescriptors};
use vatra_store::engine::{Direction, Engine, KeyRange};
use vatra_store::{Fence, MemoryDisk, MemoryFence, PageLimits, Space, Store};

use super::federation::Federation;
use super::node::{WALL_START_MS, core_config};
use super::rng::{self, SimRng};

/// A simulated host. Several hosts may share one node key.
pub struct Host {
    /// Index of the host's site in the federation.
    pub site: usize,
    /// The disk that holds the store.
    pub disk: MemoryDisk,
    /// The fence of the store.
    pub fence: MemoryFence,
    /// The running node.
    pub core: NodeCore,
    inputs: Vec<CoreInput>,
}

enum Frame {
    Control(Box<Message>),
    Entries(EntriesFrame),
}

/// A set of hosts and the links between them.
pub struct Mesh {
    /// The members and their charter.
    pub federation: Federation,
    /// The hosts. Initially there is one per member, and all are connected.
    pub hosts: Vec<Host>,
    /// Random stream for link delays, which tests may also draw from.
    pub rng: SimRng,
    /// Frames in flight in each direction, with their arrival time in milliseconds.
    links: BTreeMap<(usize, usize), VecDeque<(u64, Frame)>>,
    now_ms: u64,
    packer: Packer,
    response: Option<Vec<LocalResult>>,
}

impl Mesh {
    /// Creates a fully connected mesh whose charter has the given `retention`, and runs it for two virtual seconds.
    pub fn new(seed: u64, members: usize, retention: Option<Retention>) -> Result<Mesh> {
        let mut federation = Federation::new("forgetful", seed, members);
        federation.next_epoch(|epoch| epoch.retention = retention);
        let mut mesh = Mesh {
            federation,
            hosts: Vec::new(),
            rng: SimRng::new(seed, "mesh"),
            links: BTreeMap::new(),
            now_ms: 0,
            packer: Packer::new(),
            response: None,
        };
        (0..members).try_for_each(|site| mesh.start(site, site, MemoryDisk::new(), MemoryFence::default()))?;
        mesh.heal();
        mesh.run(2_000)?;
        Ok(mesh)
    }

    /// Returns the virtual time, which all hosts share.
    #[must_use]
    pub fn now(&self) -> Now {
        Now { mono: MonoMs(self.now_ms), wall: WallMs(WALL_START_MS + self.now_ms) }
    }

    /// Starts an unconnected host that replaces host `index`, or is appended if `index` is the number of hosts.
    pub fn start(&mut self, index: usize, site: usize, disk: MemoryDisk, fence: MemoryFence) -> Result<()> {
        self.cut(index);
        let sites = self.federation.sites();
        let mut config = core_config(
            &sites[site],
            sites.iter().map(|site| site.certificate.clone()).collect(),
            rng::derive_bytes(self.rng.next_u64(), "core"),
        );
        config.charter = self.federation.charter().clone();
        let (core, _) = NodeCore::start(Store::open_memory(&disk)?, Fence::load_memory(&fence), config, self.now())?;
        self.hosts
            .splice(index..self.hosts.len().min(index + 1), [Host { site, disk, fence, core, inputs: Vec::new() }]);
        Ok(())
    }

    /// Kills the node of a host and restarts it from the current contents of its disk.
    pub fn restart(&mut self, index: usize) -> Result<()> {
        let Host { site, disk, fence, .. } = &self.hosts[index];
        self.start(index, *site, disk.clone(), fence.clone())
    }

    fn key(&self, index: usize) -> NodeKey {
        self.federation.sites()[self.hosts[index].site].key
    }

    fn linked(&self, from: usize, peer: NodeKey) -> Option<(usize, usize)> {
        self.links.keys().copied().find(|link| link.0 == from && self.key(link.1) == peer)
    }

    /// Closes all links of a host and drops the frames in flight.
    pub fn cut(&mut self, index: usize) {
        for (from, to) in Vec::from_iter(self.links.keys().copied().filter(|link| link.0 == index || link.1 == index)) {
            self.links.remove(&(from, to));
            let peer = self.key(from);
            self.hosts[to].inputs.push(CoreInput::Replica(Input::LinkDown { peer }));
        }
    }

    /// Connects two hosts, unless they share a key or either is already connected to a host with the other's key.
    pub fn link(&mut self, a: usize, b: usize) {
        if self.key(a) == self.key(b) || self.linked(a, self.key(b)).or(self.linked(b, self.key(a))).is_some() {
            return;
        }
        for (from, to) in [(a, b), (b, a)] {
            self.links.insert((from, to), VecDeque::new());
            let peer = self.key(from);
            self.hosts[to].inputs.push(CoreInput::Replica(Input::LinkUp { peer, cost: Cost::Wan }));
        }
    }

    /// Connects every pair of hosts that can be connected.
    pub fn heal(&mut self) {
        (0..self.hosts.len()).for_each(|a| (0..a).for_each(|b| self.link(a, b)));
    }

    /// Advances virtual time by `ms` without running any node.
    pub fn skip(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    /// Runs the mesh for `ms` milliseconds of virtual time.
    pub fn run(&mut self, ms: u64) -> Result<()> {
        let end = self.now_ms + ms;
        while self.now_ms < end {
            (0..self.hosts.len()).try_for_each(|index| self.step_host(index))?;
            // Jump to the next frame arrival or core deadline, but always advance by at least 1 ms.
            let rounds = self.hosts.iter().map(|machine| machine.core.deadline(self.now()).0);
            self.now_ms = self
                .links
                .values()
                .filter_map(|frames| Some(frames.front()?.0))
                .chain(rounds)
                .fold(end, u64::min)
                .max(self.now_ms + 1);
        }
        Ok(())
    }

    /// Builds the operation that publishes the JSON alert `draft` at host `index`.
    pub fn create(&mut self, index: usize, draft: &Value) -> Result<LocalOp> {
        let draft = AlertDraft::from_json(draft.to_string().as_bytes())?;
        let class = draft.class();
        let AlertCreates { alert, parts } =
            draft.into_creates(self.federation.sites()[self.hosts[index].site].member, self.rng.nonce())?;
        Ok(LocalOp::Create { create: Box::new(alert), parts, class })
    }

    /// Submits `ops` to a node, runs until it responds, and returns the records of the acknowledged operations.
    pub fn call(&mut self, index: usize, ops: Vec<LocalOp>) -> Result<Vec<RecordId>> {
        self.hosts[index].inputs.push(CoreInput::Call {
            call: self.now_ms,
            ops,
            options: CallOptions::with_clearance(Tlp::Red),
        });
        for _ in 0..1_000 {
            self.run(1)?;
            if let Some(results) = self.response.take() {
                return Ok(results.into_iter().flatten().map(|receipt| receipt.record).collect());
            }
        }
        bail!("host {index} did not respond within one virtual second")
    }

    fn step_host(&mut self, index: usize) -> Result<()> {
        for from in 0..self.hosts.len() {
            while let Some((_, frame)) = self
                .links
                .get_mut(&(from, index))
                .filter(|frames| frames.front().is_some_and(|(due, _)| *due <= self.now_ms))
                .and_then(VecDeque::pop_front)
            {
                let (peer, host) = (self.key(from), &mut self.hosts[index]);
                host.inputs.push(CoreInput::Replica(match frame {
                    Frame::Control(message) => match *message {
                        Message::Beacon(signed) => Input::Beacon {
                            peer,
                            beacon: Box::new(
                                host.core.replica().trust().check_beacon(signed)?.context("all nodes are known")?,
                            ),
                        },
                        _ => Input::Message { peer, message },
                    },
                    Frame::Entries(frame) => {
                        let mut descriptors = ReceivedDescriptors::default();
                        let received = descriptors.verify(host.core.replica().trust(), frame)?;
                        Input::Entries {
                            peer: Some(peer),
                            request: received.request,
                            logs: descriptors.logs_of(&received.entries),
                            entries: received.entries,
                        }
                    }
                }));
            }
        }
        let (now, Host { core, inputs, .. }) = (self.now(), &mut self.hosts[index]);
        if inputs.is_empty() && core.deadline(now) > now.mono {
            return Ok(());
        }
        for output in core.round(now, inputs.drain(..)).into_iter().chain(core.work_on_backlog(now)) {
            match output {
                Output::Send { peer, message } => self.send(index, peer, Frame::Control(Box::new(message))),
                Output::Push { peers, entries, .. } => {
                    let entries = Vec::from_iter(entries.iter().map(|entry| entry.entry().clone()));
                    peers.into_iter().for_each(|peer| self.send_entries(index, peer, None, &entries));
                }
                Output::Serve { peer, request } => self.serve(index, peer, request)?,
                Output::CallCompleted { results, .. } => self.response = Some(results),
                Output::Close { reason, .. } => bail!("host {index} rejected an honest peer: {reason}"),
                _ => {}
            }
        }
        Ok(())
    }

    fn serve(&mut self, index: usize, peer: NodeKey, request: Request) -> Result<()> {
        let mut entries = Vec::new();
        let request = match request {
            Request::Range(want) => {
                entries.extend(
                    self.entries(index, want.log, want.from, want.to)?
                        .into_iter()
                        .filter(|entry| want.classes.include(entry.header.class)),
                );
                want.request
            }
            Request::Strays { request, log, items } => {
                for (seq, hash) in items {
                    for stored in [log, stray_log(log, hash)] {
                        entries.extend(
                            self.entries(index, stored, seq, seq + 1)?
                                .into_iter()
                                .filter(|entry| entry.header.hash() == hash),
                        );
                    }
                }
                request
            }
        };
        // Use small frames, so that an erasure or pruning statement often arrives separately from the entries that it
        // covers.
        entries.chunks(3).for_each(|entries| self.send_entries(index, peer, Some(request), entries));
        self.send(index, peer, Frame::Control(Box::new(Message::Done { request, more: false })));
        Ok(())
    }

    fn entries(&mut self, index: usize, log: LogId, from: u64, to: u64) -> Result<Vec<Entry>> {
        let rows =
            self.hosts[index].core.views().reader.entries(log, Seq(from), Seq(to), PageLimits::rows(usize::MAX))?.rows;
        rows.iter()
            .map(|row| unpack_entry(&mut self.packer, &row.bytes).context("failed to unpack a stored entry"))
            .collect()
    }

    fn send_entries(&mut self, index: usize, peer: NodeKey, request: Option<u32>, entries: &[Entry]) {
        let frame = SentDescriptors::default()
            .frame(request, entries, |log| self.hosts[index].core.views().origins.descriptor(log));
        self.send(index, peer, Frame::Entries(frame));
    }

    fn send(&mut self, index: usize, peer: NodeKey, frame: Frame) {
        if let Some(frames) = self.linked(index, peer).and_then(|link| self.links.get_mut(&link)) {
            frames.push_back((self.now_ms + self.rng.between(1, 40), frame));
        }
    }
}

impl Host {
    /// Calls `each` with the key space, key and value of every row in the store.
    pub fn rows(&self, mut each: impl FnMut(Space, &[u8], &[u8])) -> Result<()> {
        let copy = MemoryDisk::new();
        copy.restore(&self.disk.image());
        let engine = copy.open();
        let snapshot = engine.snapshot()?;
        for space in Space::ALL {
            snapshot.scan(space, KeyRange::ALL, Direction::Forward, &mut |key, value| {
                each(space, key, value);
                ControlFlow::Continue(())
            })?;
        }
        Ok(())
    }
}
