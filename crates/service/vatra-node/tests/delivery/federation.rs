//! The site under test, which belongs to UA, and one node of LT that writes the alerts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::watch;
use vatra_api_types::{FindingCode, IfMatch};
use vatra_config::NodeConfig;
use vatra_config::layout::{FENCE_FILE, SITE_STATE_FILE};
use vatra_core::rebuild::{Sources, StoreOwner, rebuild};
use vatra_formats::Formats;
use vatra_founding::{CharterDraft, LabPlan, MemberKeys, Topology, current_charter};
use vatra_node::records::{NewAlert, OnExisting};
use vatra_node::{Node, NodeHandle};
use vatra_protocol::RecordId;
use vatra_runtime::audit::{self, AuditLine};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::threads::node_runtime::Platform;
use vatra_schema::draft::{AlertDraft, AlertPatch};
use vatra_store::engine::DiskImage;
use vatra_store::{Fence, MemoryDisk, Salvage, Store};
use vatra_transport::{MemoryEndpoint, MemoryLink};

use crate::receivers::{Behaviour, Kind, Receiver};
use crate::{advance, within};

pub(crate) struct Federation {
    /// The nodes of the site, followed by that of the author and any others.
    machines: Vec<Machine>,
    site_size: usize,
    links: BTreeMap<(usize, usize), MemoryLink>,
    cuts: BTreeSet<(usize, usize)>,
    /// The running nodes of the site.
    pub(crate) site: watch::Sender<BTreeMap<usize, NodeHandle>>,
    /// The setting `mesh.metered` of the nodes that start from now on.
    pub(crate) is_metered: bool,
    home: TempDir,
}

struct Machine {
    dir: PathBuf,
    disk: MemoryDisk,
    running: Option<(Node, Arc<MemoryEndpoint>)>,
}

/// What a machine has on its disk.
pub(crate) struct Snapshot {
    store: DiskImage,
    /// The files outside the store, by name.
    pub(crate) files: BTreeMap<&'static str, Vec<u8>>,
}

pub(crate) fn admin() -> Caller {
    Caller::unrestricted("admin")
}

impl Federation {
    pub(crate) async fn with_site_of(size: usize) -> Federation {
        Federation::with_members(&["UA", "LT"], size).await
    }

    /// The first member has the site, and the second the author. The nodes of any others never run.
    pub(crate) async fn with_members(members: &[&str], size: usize) -> Federation {
        Federation::with_nodes(members, size, size + 1).await
    }

    /// Runs the first `count` nodes of a federation in which each member has `size` of them.
    pub(crate) async fn with_nodes(members: &[&str], size: usize, count: usize) -> Federation {
        Federation::with_selected_nodes(members, size, |index| index < count).await
    }

    /// Like [`Federation::with_nodes`], for the nodes that `is_selected` accepts. They are numbered without gaps.
    pub(crate) async fn with_selected_nodes(
        members: &[&str],
        size: usize,
        is_selected: impl Fn(usize) -> bool,
    ) -> Federation {
        // Each node synchronises a file every simulated second.
        let home = TempDir::new_in("/dev/shm")
            .or_else(|_| TempDir::new())
            .unwrap();
        let plan = LabPlan {
            members: members.iter().map(|code| code.parse().unwrap()).collect(),
            nodes_per_site: size,
            base_port: 4100,
            host: "127.0.0.1".to_owned(),
            topology: Topology::Full,
        };
        let locations = plan.create(&home.path().join("lab"), wall()).unwrap();
        let selected = locations.into_iter().enumerate();
        let selected = selected.filter(|(index, _)| is_selected(*index));
        let machines = selected.map(|(_, it)| Machine {
            dir: it.dir,
            disk: MemoryDisk::new(),
            running: None,
        });

        let mut federation = Federation {
            machines: machines.collect(),
            site_size: size,
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            site: watch::Sender::default(),
            is_metered: false,
            home,
        };
        federation.heal().await;
        advance(5).await;
        federation
    }

    pub(crate) fn site_size(&self) -> usize {
        self.site_size
    }

    pub(crate) fn node(&self, index: usize) -> NodeHandle {
        self.machines[index].running.as_ref().unwrap().0.handle()
    }

    /// Returns the directory of a node.
    pub(crate) fn dir(&self, index: usize) -> &Path {
        &self.machines[index].dir
    }

    pub(crate) fn author(&self) -> NodeHandle {
        self.node(self.site_size())
    }

    pub(crate) fn running_nodes(&self) -> Vec<NodeHandle> {
        self.site.borrow().values().cloned().collect()
    }

    /// Starts every stopped node, and restores all links.
    pub(crate) async fn heal(&mut self) {
        self.cuts.clear();
        for index in 0..self.machines.len() {
            self.start(index).await;
        }
    }

    pub(crate) async fn start(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if machine.running.is_none() {
            let mut config = NodeConfig::load(&machine.dir).unwrap();
            config.mesh.is_metered = self.is_metered;
            let key = config.certificate.certificate().key;
            let (endpoint, mesh, events) = MemoryEndpoint::start(key, config.mesh.listen);
            let platform = Platform {
                mesh,
                events,
                simulated_disk: Some(machine.disk.clone()),
            };

            let mut registry = Registry::default();
            let runtime = Handle::current();
            let node = Node::start_on(platform, config, "test", &runtime, &mut registry).await;
            machine.running = Some((node.unwrap(), endpoint));
        }
        self.update_links();
    }

    pub(crate) async fn stop(&mut self, index: usize) {
        self.site.send_modify(|site| drop(site.remove(&index)));
        if let Some((node, _)) = self.machines[index].running.take() {
            node.stop().await;
        }
        self.update_links();
    }

    /// Stops a node, and rebuilds its store as `vatra node rebuild` does.
    pub(crate) async fn rebuild(&mut self, index: usize) {
        self.stop(index).await;

        let machine = &mut self.machines[index];
        let config = NodeConfig::load(&machine.dir).unwrap();
        let owner = StoreOwner {
            certificate: &config.certificate,
            charter: &config.charter,
            scheme: None,
            keys: config.sealing.keys.clone(),
            crash_marker: Box::default(),
            formats: &Formats,
            workers: Default::default(),
        };
        let sources = Sources {
            present: Some(&Salvage::open_memory(&machine.disk)),
            backup: None,
            fence: &Fence::load(&machine.dir.join(FENCE_FILE)).unwrap(),
        };

        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        rebuild(sources, &mut store, owner, wall(), &mut |_, _| ()).unwrap();
        machine.disk = disk;
    }

    /// Lets `days` pass while all nodes are stopped, which costs no real time.
    pub(crate) async fn skip_days(&mut self, days: u64) {
        self.skip_hours(24 * days).await;
    }

    /// Like [`Federation::skip_days`].
    pub(crate) async fn skip_hours(&mut self, hours: u64) {
        for index in 0..self.machines.len() {
            self.stop(index).await;
        }
        tokio::time::advance(Duration::from_secs(hours * 3_600)).await;

        self.heal().await;
        advance(5).await;
    }

    pub(crate) async fn crash(&mut self, index: usize) {
        self.revert(index, &self.snapshot(index)).await;
    }

    pub(crate) fn snapshot(&self, index: usize) -> Snapshot {
        let machine = &self.machines[index];
        let read = |name| (name, fs::read(machine.dir.join(name)).unwrap());
        Snapshot {
            store: machine.disk.image(),
            files: [FENCE_FILE, SITE_STATE_FILE].map(read).into(),
        }
    }

    /// Stops a node without a word to its peers, and returns its disk to `snapshot`.
    pub(crate) async fn revert(&mut self, index: usize, snapshot: &Snapshot) {
        self.links
            .retain(|(one, other), _| ![*one, *other].contains(&index));
        self.stop(index).await;

        let machine = &self.machines[index];
        machine.disk.restore(&snapshot.store);
        for (name, bytes) in &snapshot.files {
            fs::write(machine.dir.join(name), bytes).unwrap();
        }
    }

    /// Stops a node, and deletes everything except its keys and its configuration.
    pub(crate) async fn lose_disk(&mut self, index: usize) {
        self.stop(index).await;

        let machine = &mut self.machines[index];
        machine.disk = MemoryDisk::new();
        for name in [FENCE_FILE, SITE_STATE_FILE] {
            fs::remove_file(machine.dir.join(name)).unwrap();
        }
    }

    /// Cuts a node off from its siblings. It still gets alerts, and reaches the receivers.
    pub(crate) fn split(&mut self, index: usize) {
        for other in 0..self.site_size() {
            self.cuts.insert((index.min(other), index.max(other)));
        }
        self.update_links();
    }

    /// Cuts a node off from all other nodes. It still reaches the receivers.
    pub(crate) fn isolate(&mut self, index: usize) {
        self.cuts.insert((index, self.site_size()));
        self.split(index);
    }

    /// Cuts the links between the nodes of `group` and all others.
    pub(crate) fn partition(&mut self, group: &[usize]) {
        for other in (0..self.machines.len()).filter(|it| !group.contains(it)) {
            for &one in group {
                self.cuts.insert((one.min(other), one.max(other)));
            }
        }
        self.update_links();
    }

    fn update_links(&mut self) {
        for other in 0..self.machines.len() {
            for one in 0..other {
                let pair = (one, other);
                match (&self.machines[one].running, &self.machines[other].running) {
                    (Some((_, near)), Some((_, far))) if !self.cuts.contains(&pair) => {
                        self.links.entry(pair).or_insert_with(|| near.link(far));
                    }
                    _ => drop(self.links.remove(&pair)),
                }
            }
        }

        let running = (0..self.site_size()).filter(|it| self.machines[*it].running.is_some());
        let site = running.map(|index| (index, self.node(index)));
        self.site.send_replace(site.collect());
    }

    /// Activates an epoch of the charter that all members have signed.
    pub(crate) async fn amend_charter(&self, change: impl FnOnce(&mut CharterDraft)) {
        let mut draft = CharterDraft::after(current_charter(&self.machines[0].dir).unwrap());
        change(&mut draft);

        for code in draft.voter_codes() {
            let keys = self
                .home
                .path()
                .join("lab/members")
                .join(code.as_str().to_lowercase());
            draft.sign(&MemberKeys::load(&keys).unwrap()).unwrap();
        }

        let (node, charter) = (self.node(0), draft.finish().unwrap().encode());
        node.admin().update_charter(charter.into()).await.unwrap();
        advance(2).await;
    }

    pub(crate) async fn subscribe(&self, name: &str, request: Value) {
        let node = self.node(0);
        let request = serde_json::from_value(request).unwrap();
        let added = node
            .subscriptions()
            .put(&admin(), name.to_owned(), request)
            .await;
        added.unwrap();
    }

    /// Starts a receiver, and adds a sink for all alerts, including the stored ones.
    pub(crate) async fn add_sink(&self, kind: Kind, behaviour: Behaviour) -> Receiver {
        let receiver = Receiver::start(kind, behaviour).await;
        let request = json!({"sink": receiver.config(), "from_start": true});
        self.subscribe(kind.name(), request).await;

        within(15, || {
            ensure!(self.deliverer(kind).is_some(), "no node delivers {kind:?}");
            Ok(())
        })
        .await;
        receiver
    }

    /// Returns a node that says that it delivers to the receiver of `kind`.
    pub(crate) fn deliverer(&self, kind: Kind) -> Option<usize> {
        for (index, node) in self.site.borrow().iter() {
            let mut all = node.subscriptions().list().into_iter();
            let sink = all.find(|it| it.name == kind.name()).and_then(|it| it.sink);
            if sink.and_then(|it| it.delivered_by) == Some(node.identity().node) {
                return Some(*index);
            }
        }
        None
    }

    /// Stops the node that delivers to the receiver of `kind` in order, and starts it after a sibling has taken over.
    pub(crate) async fn restart_deliverer(&mut self, kind: Kind) {
        self.stop(self.deliverer(kind).unwrap()).await;
        advance(4).await;
        self.heal().await;
        advance(4).await;
    }

    /// Stops the site, and returns what the sink `name` has written to the audit logs, in the order of time.
    pub(crate) async fn evidence(mut self, name: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for index in 0..self.site_size() {
            self.stop(index).await;
            lines.extend(final_audit_log(&self.machines[index].dir));
        }

        lines.retain(|line| line.by == format!("sink {name}"));
        lines.sort_by_key(|line| line.at);
        let words = |line: AuditLine| [vec![line.act, line.outcome], line.subjects].concat();
        lines
            .into_iter()
            .map(|line| words(line).join(" "))
            .collect()
    }

    /// Returns the message of a finding of the first node.
    pub(crate) async fn finding(&self, code: FindingCode) -> Option<String> {
        let diagnosis = self.node(0).admin().diagnose(&admin()).await.unwrap();
        let finding = diagnosis.findings.into_iter().find(|it| it.code == code)?;
        Some(finding.message)
    }

    /// Publishes `count` alerts at the author, in one entry.
    pub(crate) async fn publish(&self, count: usize, fields: Value) -> Vec<RecordId> {
        publish(&self.author(), count, fields).await
    }
}

/// Publishes `count` alerts, which are severe and green unless `fields` says otherwise.
pub(crate) async fn publish(node: &NodeHandle, count: usize, fields: Value) -> Vec<RecordId> {
    let mut draft = json!({
        "kind": "outage", "title": "Outage", "severity": "severe", "sectors": ["energy"], "tlp": "green",
    });
    for (name, value) in fields.as_object().unwrap() {
        draft[name] = value.clone();
    }

    let alert = NewAlert {
        draft: AlertDraft::from_json(draft.to_string().as_bytes()).unwrap(),
        nonce: None,
        on_existing: OnExisting::Keep,
    };
    let results = node
        .records()
        .create_alerts(&admin(), vec![alert; count])
        .await;
    results.into_iter().map(|it| it.unwrap().id).collect()
}

/// Returns whether the alert has changed. One that has ended refuses most edits.
pub(crate) async fn edit(node: &NodeHandle, alert: RecordId, fields: Value) -> bool {
    let patch = AlertPatch::from_json(fields.to_string().as_bytes()).unwrap();
    let result = node
        .records()
        .update_alert(&admin(), alert, patch, IfMatch::default())
        .await;
    result.is_ok_and(|it| it.changed)
}

/// Returns the alert as the node lists it.
pub(crate) async fn view(node: &NodeHandle, alert: RecordId) -> Option<Value> {
    let view = node.reader(&admin()).alert(alert).await.unwrap()?;
    Some(serde_json::from_slice(&view.json).unwrap())
}

/// Returns the audit log of a node that has stopped. Its writer is a thread, for which paused time does not wait.
fn final_audit_log(dir: &Path) -> Vec<AuditLine> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let mut lines = Vec::<AuditLine>::new();
        for file in audit::files(dir).unwrap_or_default() {
            let text = fs::read_to_string(file).unwrap();
            lines.extend(text.lines().flat_map(serde_json::from_str));
        }
        if lines.iter().any(|line| line.act == "stop") {
            return lines;
        }

        assert!(
            Instant::now() < deadline,
            "the log is incomplete: {lines:?}"
        );
        std::thread::yield_now();
    }
}
