//! Generation of a complete test federation: member keys, a charter and peered node directories.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Serialize;
use vatra_config::directory::{NodePlan, PeerAddition, add_peers};
use vatra_config::keys::{Purpose, write_new};
use vatra_config::{CHARTER_FILE, EngineKind, PeerDiscovery};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{MEMBER_ADDRESSES_MAX, MemberRole};
use vatra_protocol::limits::MEMBERS_MAX;
use vatra_protocol::{MemberCode, WallMs};
use vatra_transport::DialAddress;

use super::{CharterDraft, FederationBinding, MemberKeys, create_private_dir};

/// Maximum number of nodes in a lab. One link cut must be able to name all of them.
const NODES_MAX: usize = vatra_api_types::limits::CUT_NODES_MAX;

/// Topology of the links between a lab's nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Topology {
    /// Every node links with every other node.
    #[default]
    Full,
    /// Each node links with the previous and the next node.
    Line,
    /// Like line, but the first and last nodes are also linked.
    Ring,
    /// Every node links only with the first node.
    Star,
}

impl Topology {
    /// Returns the indexes of the neighbours of node `index` among `count` nodes, in ascending order.
    pub fn neighbours(self, index: usize, count: usize) -> Vec<usize> {
        let is_linked = |other: usize| match self {
            Topology::Full => true,
            Topology::Line => index.abs_diff(other) == 1,
            Topology::Ring => index.abs_diff(other) == 1 || index.abs_diff(other) + 1 == count,
            Topology::Star => index == 0 || other == 0,
        };
        (0..count)
            .filter(|&other| other != index && is_linked(other))
            .collect()
    }
}

/// Parameters of a lab to create.
#[derive(Clone, Debug)]
pub struct LabPlan {
    /// Member codes, in node order.
    pub members: Vec<MemberCode>,
    /// Number of nodes per member.
    pub nodes_per_site: usize,
    /// First port. Node i uses `base_port + 2i` for links and the next port for its API.
    pub base_port: u16,
    /// IP address template, in which `{}` is replaced by the node's one-based number.
    pub host: String,
    /// Topology of the links between nodes.
    pub topology: Topology,
}

/// Name, directory and addresses of a lab node.
#[derive(Debug, PartialEq, Serialize)]
pub struct NodeLocation {
    /// Name of the node and its directory, such as `ua-1`.
    #[serde(rename = "node")]
    pub name: String,
    /// Member that owns the node.
    pub member: MemberCode,
    /// Node directory.
    pub dir: PathBuf,
    /// Address for links.
    pub mesh: SocketAddr,
    /// TCP address of the API.
    pub api: SocketAddr,
}

impl LabPlan {
    /// Creates the lab in `dir`, which must be empty or not yet exist. Returns the nodes in member order.
    pub fn create(&self, dir: &Path, now: WallMs) -> anyhow::Result<Vec<NodeLocation>> {
        let nodes = self.nodes(dir)?;
        create_private_dir(dir)?;
        let mut files = fs::read_dir(dir).with_context(|| dir.display().to_string())?;
        anyhow::ensure!(
            files.next().is_none(),
            "{} is not empty; nothing was written",
            dir.display()
        );

        let members = self.create_members(dir, &nodes)?;
        let mut draft = CharterDraft::first("lab");
        for keys in &members {
            draft.add(&keys.public, MemberRole::Member)?;
        }
        for keys in &members {
            draft.sign(keys)?;
        }
        let charter = draft.finish()?;
        for keys in &members {
            FederationBinding::to(&charter).record(&keys.dir)?;
        }

        let charter = charter.encode();
        write_new(&dir.join(CHARTER_FILE), &charter, 0o644)?;

        let peers = if self.topology == Topology::Full {
            PeerDiscovery::Charter
        } else {
            PeerDiscovery::Listed
        };

        let mut certificates = Vec::new();
        for node in &nodes {
            let keys = members
                .iter()
                .find(|keys| keys.public.code == node.member)
                .context("node has no member")?;
            let plan = NodePlan {
                relay_only: false,
                site: node.member.as_str().to_lowercase(),
                node: node.name.clone(),
                mesh: node.mesh,
                api: node.api,
                peers,
                charter: Some(charter.clone()),
                purpose: Purpose::Lab,
                engine: EngineKind::Redb,
            };

            certificates.push(plan.create(&node.dir, keys.public.code, &keys.root, now)?);
            keys.install_sealing_keys(&node.dir)?;
            vatra_config::directory::mark_new_member(&node.dir)?;
        }

        // In a full mesh, nodes discover each other from the addresses in the charter.
        if self.topology != Topology::Full {
            self.configure_peers(&nodes, &certificates)?;
        }
        Ok(nodes)
    }

    /// Generates the keys of each member, with the addresses of its `nodes`.
    fn create_members(
        &self,
        dir: &Path,
        nodes: &[NodeLocation],
    ) -> anyhow::Result<Vec<MemberKeys>> {
        let mut members = Vec::new();
        for &code in &self.members {
            let home = dir.join("members").join(code.as_str().to_lowercase());
            let own = nodes
                .iter()
                .filter(|node| node.member == code)
                .take(MEMBER_ADDRESSES_MAX);
            let addresses: Vec<DialAddress> = own.map(|node| node.mesh.into()).collect();
            let keys = MemberKeys::create(
                &home,
                code,
                &format!("{code} (lab)"),
                &addresses,
                Purpose::Lab,
            )?;
            members.push(keys);
        }

        Ok(members)
    }

    /// Adds each node's neighbours to its peer list. Both ends of a link dial.
    fn configure_peers(
        &self,
        nodes: &[NodeLocation],
        certificates: &[SignedCertificate],
    ) -> anyhow::Result<()> {
        for (index, node) in nodes.iter().enumerate() {
            let neighbours = self.topology.neighbours(index, nodes.len());
            let peers: Vec<PeerAddition> = neighbours
                .into_iter()
                .map(|other| PeerAddition {
                    certificate: certificates[other].clone(),
                    address: Some(nodes[other].mesh.into()),
                    dial: true,
                })
                .collect();
            add_peers(&node.dir, &peers)?;
        }
        Ok(())
    }

    /// Validates the plan and returns each node's directory and addresses, without writing anything.
    pub fn nodes(&self, dir: &Path) -> anyhow::Result<Vec<NodeLocation>> {
        let members = self.members.len();
        anyhow::ensure!(
            (1..=MEMBERS_MAX).contains(&members),
            "--members: expected 1 to {MEMBERS_MAX} members, got {members}"
        );

        for (index, code) in self.members.iter().enumerate() {
            anyhow::ensure!(
                !self.members[..index].contains(code),
                "--members: {code} is listed twice"
            );
        }

        let count = members.saturating_mul(self.nodes_per_site);
        anyhow::ensure!(
            (1..=NODES_MAX).contains(&count),
            "a lab must have 1 to {NODES_MAX} nodes, got {count}; adjust --members or --nodes-per-site"
        );

        let last_port = usize::from(self.base_port) + 2 * count - 1;
        anyhow::ensure!(
            self.base_port > 0 && last_port <= usize::from(u16::MAX),
            "--base-port {}: the lab needs ports {} to {last_port}, but valid ports are 1 to 65535",
            self.base_port,
            self.base_port
        );

        let names = self
            .members
            .iter()
            .flat_map(|&member| (1..=self.nodes_per_site).map(move |number| (member, number)));
        names
            .enumerate()
            .map(|(index, (member, number))| self.node(dir, index, member, number))
            .collect()
    }

    fn node(
        &self,
        dir: &Path,
        index: usize,
        member: MemberCode,
        number: usize,
    ) -> anyhow::Result<NodeLocation> {
        let host = self.host.replace("{}", &(index + 1).to_string());
        let ip: IpAddr = host.parse().map_err(|_| {
            anyhow::anyhow!("--host {:?}: {host:?} is not an IP address", self.host)
        })?;
        let port = |offset: usize| u16::try_from(usize::from(self.base_port) + 2 * index + offset);
        let name = format!("{}-{number}", member.as_str().to_lowercase());
        Ok(NodeLocation {
            dir: dir.join(&name),
            name,
            member,
            mesh: SocketAddr::new(ip, port(0)?),
            api: SocketAddr::new(ip, port(1)?),
        })
    }
}
