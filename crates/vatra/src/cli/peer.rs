//! `vatra peer`: the nodes that a node links with, as its `node.toml` lists them.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use vatra_model::NodeKey;
use vatra_model::certificate::NodeCertificate;
use vatra_node::config::directory::{PeerAddition, add_peer, read_certificate, remove_peer, set_peer};
use vatra_node::config::{ConfigFile, PeerConfig};
use vatra_transport::DialAddress;

use super::exit::{Exit, usage};
use super::print::{self, Printer};
use super::reload;
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum PeerCommand {
    /// Add a node that another operator has handed the certificate of, or take a newer certificate of one.
    Add(AddArgs),
    /// List the peers, where they are, and whether they are linked.
    List,
    /// Give a peer another address, or have it dialled or waited for.
    Set(SetArgs),
    /// Take a peer off the list.
    Remove(PeerName),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Certificate of the other node, as `vatra node show` prints it.
    #[arg(long, value_name = "FILE")]
    certificate: PathBuf,
    /// UDP address that the other node listens on, as 192.0.2.7:4100 or node.example.org:4100. A name is looked up
    /// again at each dial.
    #[arg(long, value_name = "HOST:PORT")]
    address: DialAddress,
    /// Wait for the other node to dial.
    #[arg(long)]
    no_dial: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    peer: PeerName,
    /// UDP address that it listens on now.
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<DialAddress>,
    /// Whether this node dials it; otherwise it is waited for.
    #[arg(long, value_name = "true|false")]
    dial: Option<bool>,
}

#[derive(Debug, Args)]
pub(crate) struct PeerName {
    /// Name of the peer, as lt-1; with its member, as LT/lt-1, or the first 8 digits of its key where others have the
    /// same name.
    #[arg(value_name = "PEER")]
    name: String,
}

impl PeerName {
    /// The peer that is meant.
    fn find(&self, peers: Vec<PeerConfig>) -> anyhow::Result<PeerConfig> {
        let is_match = |peer: &NodeCertificate| {
            let PeerName { name } = self;
            *name == peer.node || *name == format!("{}/{}", peer.member, peer.node) || *name == peer.key.short()
        };
        let mut matches = peers.into_iter().filter(|peer| is_match(peer.certificate.certificate()));
        match (matches.next(), matches.next()) {
            (Some(peer), None) => Ok(peer),
            (Some(_), Some(_)) => anyhow::bail!(
                "peer name {} is ambiguous; add the member, as in LT/lt-1, or use the first 8 digits of the key",
                self.name
            ),
            (None, _) => anyhow::bail!("no peer named {}; see `vatra peer list`", self.name),
        }
    }
}

/// Runs a peer command.
pub(crate) fn run(command: PeerCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let dir = target.directory()?;
    let (peer, summary) = match command {
        PeerCommand::List => return list(target, out),
        PeerCommand::Add(AddArgs { certificate, address, no_dial }) => {
            let certificate = read_certificate(&certificate)?;
            let peer = certificate.certificate().clone();
            let summary = format!("is a peer at {address}");
            add_peer(dir, PeerAddition { certificate, address, dial: !no_dial })?;
            (peer, summary)
        }
        PeerCommand::Set(SetArgs { peer, address, dial }) => {
            if address.is_none() && dial.is_none() {
                return Err(usage("nothing to change; specify --address or --dial"));
            }
            let peer = peer.find(configured_peers(target)?)?;
            let (address, dial) = (address.unwrap_or(peer.address), dial.unwrap_or(peer.dial));
            let peer = peer.certificate.certificate().clone();
            set_peer(dir, peer.key, &address, dial)?;
            (peer, format!("is now {} at {address}", if dial { "dialled" } else { "an inbound-only peer" }))
        }
        PeerCommand::Remove(peer) => {
            let peer = peer.find(configured_peers(target)?)?.certificate.certificate().clone();
            remove_peer(dir, &peer)?;
            (peer, "was removed from the peer list".to_owned())
        }
    };
    let exit = reload::apply(target)?;
    if out.is_json() {
        out.json(&json!({"node": peer.node, "member": peer.member, "key": peer.key}))?;
    } else {
        out.line(&format!("{} of {} {summary}", peer.node, peer.member))?;
    }
    Ok(exit)
}

fn configured_peers(target: &Target) -> anyhow::Result<Vec<PeerConfig>> {
    let file = ConfigFile::read(target.directory()?)?;
    Ok(file.peers(file.identity()?.certificate.certificate().key)?)
}

fn list(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let peers = configured_peers(target)?;
    let links = match target.connect().and_then(|api| Ok(api.get("/api/v1/status")?)) {
        Ok(status) => Some(status["links"].clone()),
        Err(error) => {
            print::note(&format!("link state is unavailable: {error:#}"));
            None
        }
    };
    let is_linked = |key: &NodeKey| {
        let links = links.as_ref()?.as_array()?;
        Some(links.iter().any(|link| link["node"] == json!(key) && link["state"] == "up"))
    };
    if out.is_json() {
        let row = |peer: &PeerConfig| {
            let PeerConfig { certificate, address, dial } = peer;
            let peer = certificate.certificate();
            json!({
                "node": peer.node, "member": peer.member, "key": peer.key, "address": address.to_string(), "dial": dial,
                "linked": is_linked(&peer.key),
            })
        };
        out.json(&peers.iter().map(row).collect::<Vec<Value>>())?;
        return Ok(Exit::Success);
    }
    let yes_or_no = |flag: bool| if flag { "yes" } else { "no" }.to_owned();
    let row = |PeerConfig { certificate, address, dial }: &PeerConfig| {
        let peer = certificate.certificate();
        let linked = is_linked(&peer.key).map_or_else(|| "-".to_owned(), yes_or_no);
        let (name, member) = (peer.node.clone(), peer.member.to_string());
        vec![name, member, peer.key.short(), address.to_string(), yes_or_no(*dial), linked]
    };
    out.table(&["name", "member", "key", "address", "dial", "linked"], peers.iter().map(row).collect())?;
    Ok(Exit::Success)
}
