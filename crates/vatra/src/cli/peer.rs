//! `vatra peer`: manages the peers listed in a node's `node.toml`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use vatra_api_types::LinkState;
use vatra_api_types::routes::ReadStatus;
use vatra_config::directory::{PeerAddition, add_peer, read_certificate, remove_peer, set_peer};
use vatra_config::privileges::as_owner;
use vatra_config::{ConfigFile, PeerConfig};
use vatra_protocol::NodeKey;
use vatra_protocol::certificate::NodeCertificate;
use vatra_transport::DialAddress;

use super::exit::{Exit, usage};
use super::print::{self, Printer};
use super::reload;
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum PeerCommand {
    /// Add a peer from its certificate, or update an existing peer's certificate.
    Add(AddArgs),
    /// List peers with their addresses and link state.
    List,
    /// Change a peer's address or whether this node dials it.
    Set(SetArgs),
    /// Remove a peer.
    Remove(PeerName),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Certificate file of the peer, as printed by `vatra node show`.
    #[arg(long, value_name = "FILE")]
    certificate: PathBuf,
    /// Address of the peer, such as node.example.org:4100 or wss://node.example.org. A host name is resolved on every
    /// connection attempt.
    #[arg(long, value_name = "HOST:PORT")]
    address: DialAddress,
    /// Do not dial the peer; only accept connections from it.
    #[arg(long)]
    no_dial: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    peer: PeerName,
    /// New address of the peer.
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<DialAddress>,
    /// Whether this node dials the peer. If false, it only accepts connections from the peer.
    #[arg(long, value_name = "true|false")]
    dial: Option<bool>,
}

#[derive(Debug, Args)]
pub(crate) struct PeerName {
    /// Peer name, such as lt-1. If the name is ambiguous, add the member (LT/lt-1) or use the first 8 digits of the
    /// key.
    #[arg(value_name = "PEER")]
    name: String,
}

impl PeerName {
    /// Returns the peer that this name identifies. Fails if no peer or more than one peer matches.
    fn find(&self, peers: Vec<PeerConfig>) -> anyhow::Result<PeerConfig> {
        let is_match = |peer: &NodeCertificate| {
            let PeerName { name } = self;
            *name == peer.node
                || *name == format!("{}/{}", peer.member, peer.node)
                || *name == peer.key.short()
        };
        let mut matches = peers
            .into_iter()
            .filter(|peer| is_match(peer.certificate.certificate()));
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

/// Runs a `vatra peer` subcommand.
pub(crate) fn run(
    command: PeerCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let dir = target.directory()?;
    let (peer, summary) = match command {
        PeerCommand::List => return list(target, out),
        PeerCommand::Add(args) => add(args, dir)?,
        PeerCommand::Set(args) => set(args, dir, target)?,
        PeerCommand::Remove(name) => {
            let configured = name.find(configured_peers(target)?)?;
            let peer = configured.certificate.certificate().clone();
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

/// Adds a peer, and returns it with a description of the change.
fn add(args: AddArgs, dir: &Path) -> anyhow::Result<(NodeCertificate, String)> {
    let certificate = as_owner(&args.certificate, || read_certificate(&args.certificate))?;
    let peer = certificate.certificate().clone();
    let summary = format!("is a peer at {}", args.address);

    let addition = PeerAddition {
        certificate,
        address: Some(args.address),
        dial: !args.no_dial,
    };
    add_peer(dir, addition)?;
    Ok((peer, summary))
}

/// Changes the address of a peer or whether it is dialled, and returns it with a description of the change.
fn set(args: SetArgs, dir: &Path, target: &Target) -> anyhow::Result<(NodeCertificate, String)> {
    if args.address.is_none() && args.dial.is_none() {
        return Err(usage("nothing to change; specify --address or --dial"));
    }

    let configured = args.peer.find(configured_peers(target)?)?;
    let address = args.address.or(configured.address);
    let dial = args.dial.unwrap_or(configured.dial);
    let peer = configured.certificate.certificate().clone();
    set_peer(dir, peer.key, address.as_ref(), dial)?;

    let mode = if dial {
        "dialled"
    } else {
        "an inbound-only peer"
    };
    let summary = match address {
        Some(address) => format!("is now {mode} at {address}"),
        None => format!("is now {mode}"),
    };
    Ok((peer, summary))
}

fn configured_peers(target: &Target) -> anyhow::Result<Vec<PeerConfig>> {
    let file = ConfigFile::read(target.directory()?)?;
    Ok(file.peers(file.identity()?.certificate.certificate().key)?)
}

fn list(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let peers = configured_peers(target)?;
    let status = target
        .connect()
        .and_then(|api| Ok(api.call(ReadStatus {})?));
    let links = match status {
        Ok(response) => Some(response.status.links),
        Err(error) => {
            print::note(&format!("link state is unavailable: {error:#}"));
            None
        }
    };

    let is_linked = |key: &NodeKey| {
        let links = links.as_ref()?;
        Some(
            links
                .iter()
                .any(|link| link.node == *key && link.state == LinkState::Up),
        )
    };
    if out.is_json() {
        let row = |peer: &PeerConfig| {
            let PeerConfig {
                certificate,
                address,
                dial,
            } = peer;
            let peer = certificate.certificate();
            json!({
                "node": peer.node, "member": peer.member, "key": peer.key, "address": address.as_ref().map(ToString::to_string), "dial": dial,
                "linked": is_linked(&peer.key),
            })
        };
        out.json(&peers.iter().map(row).collect::<Vec<Value>>())?;
        return Ok(Exit::Success);
    }

    let yes_or_no = |flag: bool| if flag { "yes" } else { "no" }.to_owned();
    let row = |config: &PeerConfig| {
        let peer = config.certificate.certificate();
        let address = match &config.address {
            Some(address) => address.to_string(),
            None => "-".to_owned(),
        };

        let linked = match is_linked(&peer.key) {
            Some(is_linked) => yes_or_no(is_linked),
            None => "-".to_owned(),
        };
        vec![
            peer.node.clone(),
            peer.member.to_string(),
            peer.key.short(),
            address,
            yes_or_no(config.dial),
            linked,
        ]
    };

    out.table(
        &["name", "member", "key", "address", "dial", "linked"],
        peers.iter().map(row).collect(),
    )?;
    Ok(Exit::Success)
}
