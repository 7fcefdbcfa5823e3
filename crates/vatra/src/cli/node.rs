//! `vatra node`: a node's directory, made, shown and checked.
//!
//! `node run` starts what `vatra_node` builds from the configuration.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;
use vatra_node::config::directory::{NodePlan, certificate_text};
use vatra_node::config::keys::Purpose;
use vatra_node::config::{ConfigFile, EngineKind, NodeConfig, PeerSource};

use super::backup::{self, BackupArgs, CloneArgs, RestoreArgs};
use super::exit::Exit;
use super::input;
use super::node_keys::{self, RevokeArgs, RotateArgs};
use super::peer::{self, PeerCommand};
use super::print::{self, Printer};
use super::reload;
use super::sealing_keys::{self, KeyCommand};
use super::target::Target;
use crate::founding::MemberKeys;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Run a node in the foreground until SIGTERM or SIGINT.
    Run(RunArgs),
    /// Make a node's key, certificate, configuration and first token.
    Init(InitArgs),
    /// Print a node's certificate, to hand over to the operators of other nodes.
    Show(DirArgs),
    /// Check a node's configuration, keys, certificate and charter without starting it.
    Check(DirArgs),
    /// Copy the store of a node, running or stopped, into a new directory.
    Backup(BackupArgs),
    /// Put a backup's store in place of a stopped node's; the store that was there is kept.
    Restore(RestoreArgs),
    /// Make a second node, with a key of its own, from a stopped node's store.
    Clone(CloneArgs),
    /// Give a stopped node a new key and revoke the old one, by the member's own root key.
    RotateKey(RotateArgs),
    /// Revoke the key of a node of this member at once, by the member's own root key.
    Revoke(RevokeArgs),
    /// Keep the sealing keys with which a node opens AMBER and RED alerts.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Have a running node take over what was changed in its files, without a restart.
    Reload,
    /// The same as `vatra peer`, for scripts that were written before.
    #[command(subcommand, hide = true)]
    Peer(PeerCommand),
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Directory of the node.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// How log lines on standard error look; VATRA_LOG chooses what is logged, as info.
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Directory of the member, with its root.key.
    #[arg(long, value_name = "DIR")]
    member: PathBuf,
    /// Name of the site, as kyiv.
    #[arg(long, value_name = "NAME")]
    site: String,
    /// Name of the node, as kyiv-1.
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Directory to make for the node; existing files are never overwritten.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// UDP address that the node listens on for links, as 192.0.2.7:4100.
    #[arg(long, value_name = "ADDR")]
    mesh: SocketAddr,
    /// TCP address that the node serves its API on for programs of this machine, as 127.0.0.1:4101.
    // The global --api is a text, and one option has one type.
    #[arg(long, value_name = "ADDR", value_parser = parse_socket_address)]
    api: String,
    /// Charter to put beside the configuration; it can be put there later as charter.vatra.
    #[arg(long, value_name = "FILE")]
    charter: Option<PathBuf>,
    /// Give it no sealing key: it passes sealed alerts on and cannot read them. For nodes at the border.
    #[arg(long)]
    relay_only: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// Directory of the node.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

/// An address as an argument, checked but kept as text.
pub(super) fn parse_socket_address(text: &str) -> Result<String, String> {
    text.parse::<SocketAddr>().map(|address| address.to_string()).map_err(|error| error.to_string())
}

/// How log lines look.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line, for machines.
    Json,
}

impl From<LogFormat> for vatra_node::LogFormat {
    fn from(format: LogFormat) -> vatra_node::LogFormat {
        match format {
            LogFormat::Text => vatra_node::LogFormat::Text,
            LogFormat::Json => vatra_node::LogFormat::Json,
        }
    }
}

/// Runs a node command. A running node ends with its own exit code.
pub(crate) fn run(command: NodeCommand, target: &Target, out: &mut Printer) -> anyhow::Result<ExitCode> {
    let exit = match command {
        NodeCommand::Run(args) => {
            return vatra_node::run(NodeConfig::load(&args.dir)?, args.log_format.into(), crate::VERSION);
        }
        NodeCommand::Init(args) => init(&args, out)?,
        NodeCommand::Show(args) => show(&args, out)?,
        NodeCommand::Check(args) => check(&args, out)?,
        NodeCommand::Backup(args) => backup::backup(&args, target, out)?,
        NodeCommand::Restore(args) => backup::restore(&args, out)?,
        NodeCommand::Clone(args) => backup::clone(&args, out)?,
        NodeCommand::RotateKey(args) => node_keys::rotate(&args, out)?,
        NodeCommand::Revoke(args) => node_keys::revoke(&args, target, out)?,
        NodeCommand::Key(command) => sealing_keys::run(&command, target, out)?,
        NodeCommand::Reload => reload::run(target, out)?,
        NodeCommand::Peer(command) => peer::run(command, target, out)?,
    };
    Ok(exit.into())
}

fn init(args: &InitArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let member = MemberKeys::load(&args.member)?;
    let charter = args.charter.as_ref().map(|path| vatra_node::config::read_charter(path)).transpose()?;
    let plan = NodePlan {
        site: args.site.clone(),
        node: args.node.clone(),
        mesh: args.mesh,
        api: args.api.parse().context("invalid --api address")?,
        peers: PeerSource::Charter,
        charter: charter.map(|charter| charter.encode()),
        purpose: Purpose::Real,
        engine: EngineKind::Redb,
    };
    let certificate = plan.create(&args.dir, (member.public.code, &member.root), input::now())?;
    if !args.relay_only {
        member.install_sealing_keys(&args.dir)?;
    }
    let key = certificate.certificate().key;
    let dir = args.dir.display();
    if out.is_json() {
        out.json(&json!({"dir": args.dir, "node": args.node, "member": member.public.code, "key": key}))?;
        return Ok(Exit::Success);
    }
    out.line(&format!("created node {} of {}, key {key}", args.node, member.public.code))?;
    out.line(&format!("{dir}/admin.token  secret: API token (node.toml contains only its hash)"))?;
    if plan.charter.is_none() {
        print::hint(&format!("copy the charter to {dir}/charter.vatra before starting the node"));
    }
    Ok(Exit::Success)
}

fn show(args: &DirArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let file = ConfigFile::read(&args.dir)?;
    let identity = file.identity()?;
    let listen = file.mesh()?.listen;
    let text = certificate_text(&identity.certificate, listen);
    if out.is_json() {
        let line = text.lines().last().unwrap_or_default();
        let key = identity.certificate.certificate().key;
        out.json(&json!({
            "node": identity.name, "member": identity.member, "site": identity.site, "key": key,
            "mesh": listen, "api": file.api_listen()?, "certificate": line,
        }))?;
    } else {
        out.raw(text.as_bytes())?;
    }
    Ok(Exit::Success)
}

fn check(args: &DirArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let config = NodeConfig::load(&args.dir)?;
    check_address("mesh.listen", config.mesh.listen, "0.0.0.0 or [::] to listen on all interfaces")?;
    check_address("api.listen", config.api.listen, "127.0.0.1 for local clients")?;
    if let Some(tls) = &config.api.tls {
        check_address("api.tls.listen", tls.listen, "0.0.0.0 or [::] to listen on all interfaces")?;
        if let Some(error) = tls.certificate.error() {
            return Err(anyhow!("api.tls: {error}; the node can still run, but cannot serve remote clients"));
        }
    }
    let epoch = config.charter.current();
    match vatra_node::maintenance::not_admitted(&config) {
        Ok(None) => {}
        Ok(Some(error)) => return Err(anyhow!("{error} (according to the charter in the store); {}", error.remedy())),
        Err(error) => print::warning(&format!(
            "cannot open the store, so its charter was not checked (run `vatra doctor --dir {}` for details): \
                 {error:#}",
            config.dir.display()
        )),
    }
    for warning in &config.warnings {
        print::warning(warning);
    }
    if config.key.purpose() == Purpose::Lab {
        print::warning("this node uses lab keys; never use them in production");
    }
    if out.is_json() {
        out.json(&json!({
            "node": config.name, "member": config.member, "site": config.site, "mesh": config.mesh.listen,
            "api": config.api.listen, "api_tls": config.api.tls.as_ref().map(|tls| tls.listen),
            "peers": config.peers.len(), "charter_epoch": epoch.epoch,
            "members": epoch.members.len(), "warnings": config.warnings, "dir": config.dir,
            "key": config.certificate.certificate().key, "engine": config.store.engine.as_str(),
            "store": config.store.path, "cache_mib": config.store.cache_mib, "limits": {
                "links": config.limits.links, "subscribers": config.limits.subscribers,
                "origin_entries_per_second": config.limits.origin_entries_per_second,
            },
            "tokens": config.api.tokens.iter()
                .map(|token| json!({"name": token.name, "role": token.role.as_str(), "tlp": token.tlp}))
                .collect::<Vec<_>>(),
        }))?;
        return Ok(Exit::Success);
    }
    for token in &config.api.tokens {
        let name = print::sanitize(&token.name);
        out.line(&format!("token {name}: {}, cleared up to TLP {}", token.role.as_str(), token.tlp))?;
    }
    if let Some((tls, (_, until))) = config.api.tls.as_ref().and_then(|tls| Some((tls, tls.certificate.validity()?))) {
        out.line(&format!("TLS API on {}, certificate expires {until}", tls.listen))?;
    }
    out.line(&format!(
        "ok: node {} of {}, charter epoch {} of {} with {} members, {} peers, mesh {}, API {}",
        config.name,
        config.member,
        epoch.epoch,
        print::sanitize(&epoch.federation),
        epoch.members.len(),
        config.peers.len(),
        config.mesh.listen,
        config.api.listen,
    ))?;
    Ok(Exit::Success)
}

/// Refuses an address that this machine lacks, where the node could not start. It is tried with another port, as the node
/// may run already.
fn check_address(key: &str, mut listen: SocketAddr, alternative: &str) -> anyhow::Result<()> {
    listen.set_port(0);
    match UdpSocket::bind(listen) {
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
            Err(anyhow!("{key}: address {} is not assigned to this host; use {alternative}", listen.ip()))
        }
        _ => Ok(()),
    }
}
