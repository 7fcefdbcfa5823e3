//! `vatra node backup`, `restore` and `clone`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use serde_json::json;
use vatra_api_types::routes::WriteSnapshot;
use vatra_client::blocking::wait;
use vatra_model::certificate::SignedCertificate;
use vatra_node::config::directory::{NodePlan, PeerAddition, add_peers};
use vatra_node::config::{NodeConfig, sealing};
use vatra_node::maintenance;
use vatra_node::privileges::as_owner;
use vatra_store::{OpenError, StoreLock};

use super::exit::Exit;
use super::input;
use super::node::parse_socket_address;
use super::print::{self, Printer};
use super::target::Target;
use crate::founding::MemberKeys;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Node directory. The node may be running.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Backup directory to create. Backups do not include keys.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Node directory. The node must be stopped.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Source: a backup made by `vatra node backup`, or a copy of the node directory or of its store.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct CloneArgs {
    /// Directory of the source node, which must be stopped.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Directory to create for the new node. Existing files are never overwritten.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Key directory of the member, whose root.key certifies the new node's key.
    #[arg(long, value_name = "DIR")]
    member: PathBuf,
    /// Name of the new node, such as kyiv-2.
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Site of the new node (default: the source node's site).
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// Address (IP:PORT) on which the new node listens for links.
    #[arg(long, value_name = "ADDR")]
    mesh: SocketAddr,
    /// TCP address (IP:PORT) on which the new node serves its API.
    // Stored as a string because clap requires the same type as the global `--api` option.
    #[arg(long, value_name = "ADDR", value_parser = parse_socket_address)]
    api: String,
}

pub(crate) fn backup(args: &BackupArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let config = NodeConfig::load(&args.dir)?;
    let is_running = matches!(StoreLock::acquire(&config.store.path), Err(OpenError::Locked { .. }));
    let manifest = if is_running {
        // The node sends nothing until the snapshot is complete, so use a long timeout.
        wait(target.connect_with_timeout(Duration::from_secs(3_600))?.download(WriteSnapshot {}))?;
        maintenance::back_up_snapshot(&config, &args.to, input::now())?
    } else {
        maintenance::back_up(&config, &args.to, input::now())?
    };
    if out.is_json() {
        out.json(&manifest)?;
        return Ok(Exit::Success);
    }
    out.line(&format!("backed up the store of {} of {} to {}", manifest.name, manifest.member, args.to.display()))?;
    print::hint("the backup contains no keys; also keep copies of node.key and node.toml in a safe place");
    Ok(Exit::Success)
}

pub(crate) fn restore(args: &RestoreArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let config = NodeConfig::load(&args.dir)?;
    let restored = maintenance::restore(&config, &args.from, input::now())?;
    if out.is_json() {
        out.json(&json!({"store": config.store.path, "entries": restored.entries, "kept": restored.kept}))?;
        return Ok(Exit::Success);
    }
    out.line(&format!("restored: the store of {} has {} entries", config.name, restored.entries))?;
    if let Some(kept) = &restored.kept {
        out.line(&format!("previous: the old store was moved to {}", kept.display()))?;
    }
    let dir = args.dir.display();
    print::hint(&format!(
        "start the node: it opens a new incarnation and recovers its later entries from its peers; check \
             progress with `vatra doctor --dir {dir}`"
    ));
    Ok(Exit::Success)
}

pub(crate) fn clone(args: &CloneArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let source = NodeConfig::load(&args.from)?;
    let member = MemberKeys::load(&args.member)?;
    let code = member.public.code;
    anyhow::ensure!(
        code == source.member,
        "{} contains the keys of {code}, but the source node belongs to {}",
        args.member.display(),
        source.member
    );
    let mut plan = NodePlan {
        site: args.site.clone().unwrap_or_else(|| source.site.clone()),
        node: args.node.clone(),
        mesh: args.mesh,
        api: args.api.parse().context("invalid --api address")?,
        peers: source.mesh.peers,
        charter: None,
        purpose: source.key.purpose(),
        engine: source.store.engine,
    };
    anyhow::ensure!(args.node != source.name, "--node {}: the source node has this name; choose another", args.node);
    // A wildcard address does not conflict if the new node runs on another host.
    let is_taken = args.mesh == source.mesh.listen && !args.mesh.ip().is_unspecified();
    anyhow::ensure!(!is_taken, "--mesh {}: the source node listens on this address; choose another", args.mesh);
    as_owner(&args.to, || plan.check(&args.to))?;
    let (charter, entries) = maintenance::clone_store(&source, &args.to.join("store"))?;
    plan.charter = Some(charter.encode());
    let sealing_keys = sealing::node_keys(&source.dir)?;
    let certificate = as_owner(&args.to, || {
        let certificate = plan.create(&args.to, member.public.code, &member.root, input::now())?;
        sealing::add(&args.to, &sealing_keys).map(|()| certificate)
    })?;
    let peered = configure_peers(args, &source, &certificate)?;
    let key = certificate.certificate().key;
    super::node::register(&args.member, certificate, args.mesh, None);
    if out.is_json() {
        out.json(&json!({"dir": args.to, "node": args.node, "member": code, "key": key, "entries": entries}))?;
        return Ok(Exit::Success);
    }
    out.line(&format!("created node {} of {code}, key {key}, with {entries} entries from {}", args.node, source.name))?;
    if peered {
        out.line(&format!("added {} and {} as each other's peers", source.name, args.node))?;
    }
    let to = args.to.display();
    print::hint(&format!(
        "give the output of `vatra node show --dir {to}` to the other operators; the new node has the same \
             peers as {}",
        source.name
    ));
    Ok(Exit::Success)
}

/// Copies the source node's peers to the new node.
///
/// If neither node listens on a wildcard address, also adds each node as a peer of the other and returns `true`.
fn configure_peers(args: &CloneArgs, source: &NodeConfig, certificate: &SignedCertificate) -> anyhow::Result<bool> {
    let mut peers: Vec<PeerAddition> = source
        .peers
        .iter()
        .map(|peer| PeerAddition {
            certificate: peer.certificate.clone(),
            address: peer.address.clone(),
            dial: peer.dial,
        })
        .collect();
    let reachable = |address: SocketAddr| !address.ip().is_unspecified();
    let both = reachable(source.mesh.listen) && reachable(args.mesh);
    if both {
        let address = Some(source.mesh.listen.into());
        peers.push(PeerAddition { certificate: source.certificate.clone(), address, dial: true });
        let new = PeerAddition { certificate: certificate.clone(), address: Some(args.mesh.into()), dial: true };
        add_peers(&args.from, &[new])?;
    }
    as_owner(&args.to, || add_peers(&args.to, &peers))?;
    Ok(both)
}
