//! A lab directory: its nodes, and the state files of the lab commands.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use vatra_api_types::Status;
use vatra_api_types::routes::{CreateAlert, ReadStatus};
use vatra_client::Error;
use vatra_config::keys::Purpose;
use vatra_config::{CONFIG_FILE, NodeConfig, NotAdmitted, PeerDiscovery, read_file};
use vatra_founding::{NodeLocation, Topology};
use vatra_protocol::charter::{Charter, MemberRole};
use vatra_protocol::{NodeKey, RecordId};
use vatra_store::replace_file;

use crate::cli::api::Api;
use crate::cli::print;
use crate::cli::target::Target;
use crate::cli::verify::{self, REQUEST_TIMEOUT};

/// Lab directory if `--dir` is not given.
pub(super) const DEFAULT_DIR: &str = "vatra-lab";
/// Maximum size of a state file, in bytes.
const STATE_BYTES_MAX: usize = 4 << 20;

/// A lab on disk. All of its nodes have lab keys.
pub(super) struct Lab {
    pub(super) dir: PathBuf,
    /// The nodes, in the order of their ports. There is at least one.
    pub(super) nodes: Vec<Node>,
}

impl Lab {
    /// Reads the nodes in `dir`, without contacting them. A revoked node is left out, with a warning.
    ///
    /// # Errors
    ///
    /// Fails if `dir` has no nodes, or if any node is misconfigured, duplicated or lacks a lab key.
    pub(super) fn open(dir: &Path) -> anyhow::Result<Lab> {
        if dir.join(CONFIG_FILE).exists() {
            load_config(dir)?;
            anyhow::bail!(
                "{} is a single node; set --dir to the lab directory that contains it",
                dir.display()
            );
        }

        let files = match fs::read_dir(dir) {
            Ok(files) => files.collect::<Result<Vec<_>, _>>(),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        };

        let mut configs = Vec::new();
        for file in files.with_context(|| format!("failed to read {}", dir.display()))? {
            let path = file.path();
            if path.join(CONFIG_FILE).exists() {
                let config = load_config(&path)?;
                configs.push((path, config));
            }
        }

        let mut nodes: Vec<Node> = Vec::new();
        for (path, config) in &configs {
            let charters = configs.iter().map(|(_, config)| &config.charter);
            if let Err(error) = check_admitted(config, charters) {
                print::warning(&format!("ignoring {}: {error}", path.display()));
                continue;
            }

            let node = Node::new(path, config)?;
            if let Some(twin) = nodes
                .iter()
                .find(|other| other.location.api == node.location.api)
            {
                anyhow::bail!(
                    "{} and {} have the same API address; move the copy out of {}",
                    twin.name(),
                    node.name(),
                    dir.display()
                );
            }
            nodes.push(node);
        }

        ensure!(
            !nodes.is_empty(),
            "no lab in {}; create one in a new directory with `vatra lab up`, or select one with --dir",
            dir.display()
        );

        nodes.sort_by_key(|node| node.location.mesh.port());
        Ok(Lab {
            dir: dir.to_owned(),
            nodes,
        })
    }

    /// Returns whether the lab consists of the `planned` nodes, linked in `topology`.
    pub(super) fn has_layout(&self, planned: &[NodeLocation], topology: Topology) -> bool {
        if !self.nodes.iter().map(|node| &node.location).eq(planned) {
            return false;
        }

        let count = self.nodes.len();
        self.nodes.iter().enumerate().all(|(index, node)| {
            let neighbours = (0..count).filter(|&other| node.can_link_with(&self.nodes[other]));
            neighbours.eq(topology.neighbours(index, count))
        })
    }

    /// Runs `task` for all nodes at once, so that a frozen node delays no other. The results are in node order.
    pub(super) fn on_each_node<T: Send>(&self, task: impl Fn(&Node) -> T + Sync) -> Vec<T> {
        verify::concurrently(&self.nodes, task)
    }

    /// Fails unless at least one node responds.
    pub(super) fn ensure_running(&self) -> anyhow::Result<()> {
        let mut statuses = self.on_each_node(Node::status);
        if !statuses.iter().any(Result::is_ok) {
            statuses.swap_remove(0).with_context(|| {
                let dir = self.dir.display();
                format!("the lab is not running; start it with `vatra lab up --dir {dir}`")
            })?;
        }

        Ok(())
    }

    /// Reads the state file `name`. A missing file yields the default value.
    pub(super) fn read_state<T: DeserializeOwned + Default>(
        &self,
        name: &str,
    ) -> anyhow::Result<T> {
        let path = self.dir.join(name);
        let bytes = match read_file(&path, STATE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(T::default()),
            result => result.with_context(|| format!("failed to read {}", path.display()))?,
        };

        serde_json::from_slice(&bytes)
            .with_context(|| format!("{} is corrupt; delete it", path.display()))
    }

    /// Replaces the state file `name` atomically.
    pub(super) fn write_state(&self, name: &str, state: &impl Serialize) -> anyhow::Result<()> {
        let path = self.dir.join(name);
        replace_file(&path, &serde_json::to_vec_pretty(state)?)
            .with_context(|| format!("failed to write {}", path.display()))
    }
}

/// Reads the configuration of the node in `dir`, which must have a lab key.
fn load_config(dir: &Path) -> anyhow::Result<NodeConfig> {
    let config = NodeConfig::load_unadmitted(dir)?;
    ensure!(
        config.key.purpose() == Purpose::Lab,
        "the node in {} does not have a lab key; lab commands only work on nodes from `vatra lab up` or `vatra lab new`",
        dir.display()
    );

    Ok(config)
}

/// Checks `node` against the `charters` of all nodes of the lab.
///
/// The node's own charter is not enough: peers stop linking with a revoked node, so it may never receive its revocation.
/// Charters with an older epoch are skipped, because they may predate the admission of its member.
fn check_admitted<'a>(
    node: &NodeConfig,
    charters: impl Iterator<Item = &'a Charter>,
) -> Result<(), NotAdmitted> {
    charters
        .filter(|charter| charter.founding_hash() == node.charter.founding_hash())
        .filter(|charter| charter.current().epoch >= node.charter.current().epoch)
        .try_for_each(|charter| NotAdmitted::check(charter, &node.certificate))
}

/// A node of a lab, which may or may not be running.
pub(super) struct Node {
    pub(super) location: NodeLocation,
    pub(super) key: NodeKey,
    is_relay_only: bool,
    is_observer: bool,
    /// Client with the node's admin token.
    pub(super) api: Api,
    /// The only nodes with which this one links, or `None` if it links with all.
    peers: Option<Vec<NodeKey>>,
}

impl Node {
    fn new(dir: &Path, config: &NodeConfig) -> anyhow::Result<Node> {
        let peers = match config.mesh.peers {
            PeerDiscovery::Charter => None,
            PeerDiscovery::Listed => Some(config.peer_keys().collect()),
        };

        let own = config.charter.current().member(config.member);

        // Unlike the configured name, the name of the directory is unique.
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        Ok(Node {
            location: NodeLocation {
                name: name.into_owned(),
                member: config.member,
                dir: dir.to_owned(),
                mesh: config.mesh.listen,
                api: config.api.listen,
            },
            key: config.certificate.certificate().key,
            is_relay_only: config.is_relay_only,
            is_observer: own.is_some_and(|member| member.role == MemberRole::Observer),
            api: Target::for_directory(dir).connect_with_timeout(REQUEST_TIMEOUT)?,
            peers,
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.location.name
    }

    /// Describes the node for the verifier, without contacting it.
    pub(super) fn to_verified(&self) -> verify::Node {
        verify::Node {
            name: self.name().to_owned(),
            key: self.key,
            member: self.location.member,
            is_relay_only: self.is_relay_only,
            is_observer: self.is_observer,
            api: verify::RetryingApi::new(self.api.clone()),
        }
    }

    pub(super) fn status(&self) -> Result<Status, Error> {
        Ok(self.api.call(ReadStatus {})?.status)
    }

    /// Publishes an alert with a single request. A retry would hide that the node was unavailable.
    pub(super) fn publish(&self, draft: Value) -> anyhow::Result<RecordId> {
        let written = self.api.call(CreateAlert {
            key: None,
            republish: false,
            body: serde_json::from_value(draft)?,
        })?;
        Ok(written.id)
    }

    /// Returns whether the configuration of both nodes allows a direct link between them.
    pub(super) fn can_link_with(&self, other: &Node) -> bool {
        self.key != other.key && self.admits(other) && other.admits(self)
    }

    fn admits(&self, other: &Node) -> bool {
        self.peers
            .as_ref()
            .is_none_or(|peers| peers.contains(&other.key))
    }
}
