//! `vatra node`: creates, inspects, checks and runs a node.
//!
//! `node run` loads the configuration and hands control to the `vatra_node` crate.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use clap::{Args, Subcommand};
use serde_json::json;
use vatra_config::directory::{NodePlan, PeerAddition, add_peers, certificate_text};
use vatra_config::keys::Purpose;
use vatra_config::layout::{BACKUP_RECIPIENT_FILE, SEALING_DIR};
use vatra_config::{ConfigFile, EngineKind, NodeConfig, PeerDiscovery};
use vatra_founding::node_register::{DEFAULT_SITE, NodeRegister};
use vatra_founding::signing_request::{NewNode, NodeToCertify, SigningRequest};
use vatra_founding::{FederationBinding, MemberKeys};
use vatra_protocol::MemberCode;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::Charter;
use vatra_transport::DialAddress;

use super::backup::{self, BackupArgs, RestoreArgs};
use super::exit::Exit;
use super::input;
use super::maintenance::{self, MaintenanceArgs};
use super::node_keys::{self, RevokeArgs, RotateArgs};
use super::print::{self, Printer};
use super::rebuild::{self, RebuildArgs};
use super::reload;
use super::sealing_keys::{self, KeyCommand};
use super::signing::{self, AcceptArgs, RootKey, RootKeyArgs};
use super::target::Target;
use crate::daemon::{self, LogFormat};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Run a node in the foreground until it receives SIGTERM or SIGINT.
    Run(RunArgs),
    /// Create a node directory with a key, certificate, configuration and admin token.
    Init(InitArgs),
    /// Print a node's certificate, for the operators of its peers.
    Show(DirArgs),
    /// Validate a node's configuration, keys, certificate and charter without starting it.
    Check(DirArgs),
    /// Write an encrypted backup of a running or stopped node, or verify one.
    Backup(BackupArgs),
    /// Restore a stopped or lost node from a backup (newer entries are kept).
    Restore(RestoreArgs),
    /// Rebuild a stopped node's store from its entries, with the configured engine.
    Rebuild(RebuildArgs),
    /// Replace a stopped node's key and revoke the old key (requires the member's root key).
    RotateKey(RotateArgs),
    /// Revoke the key of one of this member's nodes immediately (requires the member's root key).
    Revoke(RevokeArgs),
    /// Apply a request that `vatra member sign` has signed on another machine.
    Accept(AcceptArgs),
    /// Manage the sealing keys that a node uses to decrypt TLP:AMBER and TLP:RED alerts.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Reload a running node's configuration without a restart.
    Reload,
    /// Announce that this node or its site will be away, so that its absence pages nobody.
    ///
    /// The node hands its sinks, pagers and sources to a sibling. Real alerts and urgent alerts that cannot be delivered
    /// still page. An absence that outlasts the window raises the usual warnings, and pages only where it leaves a node
    /// without any other member.
    Maintenance(MaintenanceArgs),
    /// Serve feeds although a restored or new node has not caught up with a peer.
    EndRecovery,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Node directory.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Format of the log on standard error. Set the log level with VATRA_LOG, such as info.
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    /// Stop when this parent process exits. `vatra lab up` passes its own ID.
    #[arg(long, value_name = "PID", hide = true)]
    supervisor: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    root: RootKeyArgs,
    /// Code of the member, for --request.
    #[arg(
        long,
        value_name = "CODE",
        conflicts_with = "member",
        required_unless_present = "member",
        requires = "charter"
    )]
    code: Option<MemberCode>,
    /// Site name, such as kyiv (default: the site of the nodes that were created with these keys).
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// Node name, such as kyiv-1.
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Node directory to create. Existing files are never overwritten.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// UDP and TCP address to listen on for links, such as 192.0.2.7:4100.
    #[arg(long, value_name = "ADDR")]
    mesh: SocketAddr,
    /// TCP address to serve the API on for local clients, such as 127.0.0.1:4101.
    // Stored as a string because clap requires the same type as the global `--api` option.
    #[arg(long, value_name = "ADDR", value_parser = parse_socket_address)]
    api: String,
    /// Charter file to install. You can also copy it to the node directory later, as charter.vatra.
    #[arg(long, value_name = "FILE")]
    charter: Option<PathBuf>,
    /// Create a relay, which cannot read sealed alerts and has no authority in its site. Intended for border nodes.
    #[arg(long)]
    relay_only: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// Node directory.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

/// Validates a socket address argument and returns it as a string.
pub(super) fn parse_socket_address(text: &str) -> Result<String, String> {
    text.parse::<SocketAddr>()
        .map(|address| address.to_string())
        .map_err(|error| error.to_string())
}

/// Runs a `vatra node` subcommand. `node run` returns the daemon's own exit code.
pub(crate) fn run(
    command: NodeCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<ExitCode> {
    let exit = match command {
        NodeCommand::Run(args) => {
            if let Some(pid) = args.supervisor {
                daemon::stop_with_parent(pid)?;
            }
            return daemon::run(NodeConfig::load(&args.dir)?, args.log_format);
        }
        NodeCommand::Init(args) => init(&args, out)?,
        NodeCommand::Show(args) => show(&args, out)?,
        NodeCommand::Check(args) => check(&args, out)?,
        NodeCommand::Backup(args) => backup::backup(&args, target, out)?,
        NodeCommand::Restore(args) => backup::restore(&args, out)?,
        NodeCommand::Rebuild(args) => rebuild::run(&args, out)?,
        NodeCommand::RotateKey(args) => node_keys::rotate(&args, out)?,
        NodeCommand::Revoke(args) => node_keys::revoke(&args, target, out)?,
        NodeCommand::Accept(args) => signing::accept(&args, target, out)?,
        NodeCommand::Key(command) => sealing_keys::run(&command, target, out)?,
        NodeCommand::Maintenance(args) => maintenance::run(args, target, out)?,
        NodeCommand::EndRecovery => backup::end_recovery(target, out)?,
        NodeCommand::Reload => reload::run(target, out)?,
    };
    Ok(exit.into())
}

fn init(args: &InitArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let charter = match &args.charter {
        Some(path) => Some(input::read_charter(path)?),
        None => None,
    };
    let plan = NodePlan {
        site: args.site.clone().unwrap_or_else(|| DEFAULT_SITE.to_owned()),
        node: args.node.clone(),
        mesh: args.mesh,
        api: args.api.parse().context("invalid --api address")?,
        peers: PeerDiscovery::Charter,
        charter: charter.as_ref().map(|charter| charter.encode()),
        purpose: Purpose::Real,
        engine: EngineKind::Redb,
        relay_only: args.relay_only,
    };

    match args.root.get() {
        RootKey::Local(keys_dir) => init_with_local_key(args, plan, charter, keys_dir, out),
        RootKey::Offline(file) => init_with_offline_key(args, &plan, charter, file, out),
    }
}

/// Writes a signing request to `file`. The node is created later, by `vatra node accept`.
fn init_with_offline_key(
    args: &InitArgs,
    plan: &NodePlan,
    charter: Option<Charter>,
    file: &Path,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    plan.check(&args.dir)?;
    let (Some(code), Some(charter)) = (args.code, charter) else {
        anyhow::bail!("--request requires --code and --charter");
    };
    anyhow::ensure!(
        charter.current().member(code).is_some(),
        "--code {code}: no such member in the charter"
    );

    let new = Some(NewNode {
        mesh: plan.mesh,
        api: plan.api,
    });
    let node = |key| NodeToCertify {
        node: args.node.clone(),
        site: args.site.clone(),
        key,
        relay_only: plan.relay_only,
        new,
    };
    let request = SigningRequest::new(code, charter);
    signing::request_certificate(&args.dir, request, plan.purpose, node, file, out)
}

/// Creates the node, certified with the root key in `keys_dir` and with the other nodes of its site as peers.
fn init_with_local_key(
    args: &InitArgs,
    mut plan: NodePlan,
    charter: Option<Charter>,
    keys_dir: &Path,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let member = MemberKeys::load(keys_dir)?;
    let binding = charter.as_ref().map(FederationBinding::to);
    if let Some(binding) = &binding {
        binding.check(keys_dir)?;
    }

    let register = NodeRegister::read(keys_dir)?;
    if args.site.is_none() {
        plan.site = register.default_site()?;
    }

    let mut siblings = register.siblings(&plan.site, &args.node, &args.mesh.into());
    if let Some(charter) = &charter {
        siblings.retain(|sibling| charter.admit(&sibling.certificate).is_ok());
    }

    let certificate = plan.create(&args.dir, member.public.code, &member.root, input::now())?;
    if !args.relay_only {
        member.install_sealing_keys(&args.dir)?;
    }

    add_peers(&args.dir, &siblings)?;
    let key = certificate.certificate().key;
    self::register(keys_dir, certificate.clone(), args.mesh, None);

    // A charter that does not admit the node may be the wrong file.
    let is_admitted = charter.is_some_and(|charter| charter.admit(&certificate).is_ok());
    if let Some(binding) = binding.filter(|_| is_admitted) {
        node_keys::record_binding(&binding, &member);
    }

    let dir = args.dir.display();
    if out.is_json() {
        out.json(
            &json!({"dir": args.dir, "node": args.node, "member": member.public.code, "site": plan.site, "key": key}),
        )?;
        return Ok(Exit::Success);
    }

    out.line(&format!(
        "created node {} of {} in site {}, key {key}",
        args.node, member.public.code, plan.site
    ))?;
    print_siblings(&siblings, out)?;
    out.line(&format!(
        "{dir}/admin.token  secret: API token (node.toml contains only its hash)"
    ))?;

    if plan.charter.is_none() {
        print::hint(&format!(
            "copy the charter to {dir}/charter.vatra before starting the node"
        ));
    }
    Ok(Exit::Success)
}

fn print_siblings(siblings: &[PeerAddition], out: &mut Printer) -> anyhow::Result<()> {
    for sibling in siblings {
        let at = match &sibling.address {
            Some(address) => format!(" at {address}"),
            None => String::new(),
        };
        out.line(&format!(
            "added {} of the same site as a peer{at}",
            sibling.certificate.certificate().node
        ))?;
    }

    if !siblings.is_empty() {
        print::note(
            "claims wait until the node has reached these peers; if one does not exist, use `vatra peer remove`",
        );
    }

    Ok(())
}

/// Records a new node in the key directory `keys`, with its listen address, or with `public` if that is a wildcard.
///
/// A failure is only a warning, because the keys may be on a read-only medium.
pub(super) fn register(
    keys: &Path,
    certificate: SignedCertificate,
    listen: SocketAddr,
    public: Option<&DialAddress>,
) {
    let address = if listen.ip().is_unspecified() {
        public.cloned()
    } else {
        Some(listen.into())
    };
    warn_if_unregistered(NodeRegister::record(keys, certificate, address));
}

/// Records the new key of an existing node in the key directory `keys`. A failure is only a warning.
pub(super) fn register_rotation(keys: &Path, certificate: SignedCertificate) {
    warn_if_unregistered(NodeRegister::record_rotation(keys, certificate));
}

fn warn_if_unregistered(result: anyhow::Result<()>) {
    if let Err(error) = result {
        print::warning(&format!(
            "later nodes and `vatra node revoke` will not learn of this key from the key directory: {error:#}"
        ));
    }
}

fn show(args: &DirArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let file = ConfigFile::read(&args.dir)?;
    let identity = file.identity()?;
    let listen = file.mesh(&args.dir)?.listen;
    let text = certificate_text(&identity.certificate, listen);
    if out.is_json() {
        let line = text.lines().last().unwrap_or_default();
        let key = identity.certificate.certificate().key;
        let recipient = std::fs::read_to_string(args.dir.join(BACKUP_RECIPIENT_FILE)).ok();
        out.json(&json!({
            "node": identity.name, "member": identity.member, "site": identity.site, "key": key,
            "mesh": listen, "api": file.api_listen()?, "certificate": line,
            "backup_recipient": recipient.as_deref().map(str::trim),
        }))?;
    } else {
        out.raw(text.as_bytes())?;
    }

    Ok(Exit::Success)
}

fn check(args: &DirArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let config = NodeConfig::load(&args.dir)?;
    vatra_runtime::maintenance::check_store_location(&config.store.path)?;
    check_listeners(&config)?;
    check_admitted(&config)?;
    check_sealing_keys(&config)?;
    if let Some(failure) = config.declared.as_ref().and_then(|it| it.failure.as_ref()) {
        anyhow::bail!("node.site_file: {failure}");
    }

    if config.api.file_tokens.is_supplied && config.api.file_tokens.tokens.is_empty() {
        let path = config.api.file_tokens.path.display();
        print::warning(&format!(
            "{path} lists no token, so only those in node.toml are accepted"
        ));
    }
    for warning in &config.warnings {
        print::warning(warning);
    }
    for finding in vatra_node::health::exposed_root_keys(&config) {
        print::warning(&format!("{}; {}", finding.message, finding.remedy));
    }
    if config.key.purpose() == Purpose::Lab {
        print::warning("this node uses lab keys; never use them in production");
    }

    if out.is_json() {
        out.json(&config_json(&config))?;
    } else {
        print_config(&config, out)?;
    }

    Ok(Exit::Success)
}

/// Checks the address and the TLS certificate of each listener.
fn check_listeners(config: &NodeConfig) -> anyhow::Result<()> {
    check_address(
        "mesh.listen",
        config.mesh.listen,
        "0.0.0.0 or [::] to listen on all interfaces",
    )?;
    check_address(
        "api.listen",
        config.api.listen,
        "127.0.0.1 for local clients",
    )?;

    if let Some(tls) = &config.api.tls {
        check_address(
            "api.tls.listen",
            tls.listen,
            "0.0.0.0 or [::] to listen on all interfaces",
        )?;
        if let Some(error) = tls.certificate.error() {
            return Err(anyhow!(
                "api.tls: {error}; the node can still run, but cannot serve remote clients"
            ));
        }
    }

    if let Some(fallback) = &config.mesh.fallback {
        fallback.load()?;
        if let Some(tls) = &fallback.tls
            && let Some(error) = tls.certificate.error()
        {
            return Err(anyhow!(
                "mesh.tls: {error}; the node can still run, but cannot accept wss:// links"
            ));
        }
    }

    Ok(())
}

/// Fails if the charter in the store no longer admits the node. Only warns if the store cannot be opened.
fn check_admitted(config: &NodeConfig) -> anyhow::Result<()> {
    match vatra_runtime::maintenance::not_admitted(config) {
        Ok(None) => {}
        Ok(Some(error)) => {
            return Err(anyhow!(
                "{error} (according to the charter in the store); {}",
                error.remedy()
            ));
        }
        Err(error) => print::warning(&format!(
            "cannot open the store, so its charter was not checked (run `vatra doctor --dir {}` for details): \
                 {error:#}",
            config.dir.display()
        )),
    }

    Ok(())
}

/// Fails if a reading node has another member's sealing key and none of its own member's.
///
/// Only warns if the current key is missing otherwise, because the charter file may be older or newer than the keys.
fn check_sealing_keys(config: &NodeConfig) -> anyhow::Result<()> {
    let NodeConfig {
        charter, member, ..
    } = config;
    let keys = &config.sealing.keys;
    let Some(current) = charter.sealing_key(*member) else {
        return Ok(());
    };
    if config.is_relay_only || keys.contains(&current) {
        return Ok(());
    }

    let dir = config.dir.join(SEALING_DIR);
    let dir = dir.display();
    let remedy =
        format!("install the keys of {member} with `vatra node key add`, or mount them there");
    let has_key_of = |code| charter.sealing_keys(code).any(|key| keys.contains(&key));
    let mut codes = charter.current().members.iter().map(|listed| listed.code);
    if !has_key_of(*member)
        && let Some(other) = codes.find(|code| has_key_of(*code))
    {
        return Err(anyhow!(
            "{dir} has a sealing key of {other}, and none of {member}; delete it, and {remedy}"
        ));
    }

    print::warning(&format!(
        "{dir} lacks the current sealing key {}.., so the node cannot show new sealed alerts; unless the charter file \
         is out of date, {remedy}",
        hex::encode(&current[..8])
    ));
    Ok(())
}

fn config_json(config: &NodeConfig) -> serde_json::Value {
    let epoch = config.charter.current();
    let tokens: Vec<_> = config
        .api
        .tokens
        .iter()
        .map(|token| json!({"name": token.name, "role": token.role.as_str(), "tlp": token.tlp}))
        .collect();

    json!({
        "node": config.name, "member": config.member, "site": config.site, "mesh": config.mesh.listen,
        "api": config.api.listen, "api_tls": config.api.tls.as_ref().map(|tls| tls.listen),
        "peers": config.peers.len(), "charter_epoch": epoch.epoch,
        "members": epoch.members.len(), "warnings": config.warnings, "dir": config.dir,
        "key": config.certificate.certificate().key, "engine": config.store.engine.as_str(),
        "store": config.store.path, "cache_mib": config.store.cache_mib, "limits": {
            "links": config.limits.links, "subscribers": config.limits.subscribers,
            "origin_entries_per_second": config.limits.origin_entries_per_second,
        },
        "tokens": tokens,
    })
}

fn print_config(config: &NodeConfig, out: &mut Printer) -> anyhow::Result<()> {
    for token in &config.api.tokens {
        let name = print::sanitize(&token.name);
        out.line(&format!(
            "token {name}: {}, cleared up to TLP {}",
            token.role.as_str(),
            token.tlp
        ))?;
    }

    if let Some(tls) = &config.api.tls
        && let Some((_, until)) = tls.certificate.validity()
    {
        out.line(&format!(
            "TLS API on {}, certificate expires {until}",
            tls.listen
        ))?;
    }

    let epoch = config.charter.current();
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
    Ok(())
}

/// Fails if the IP address of `listen` is not assigned to this host, which would prevent the node from starting.
///
/// Binds an ephemeral port, because the node may already be running on the configured port.
fn check_address(key: &str, mut listen: SocketAddr, alternative: &str) -> anyhow::Result<()> {
    listen.set_port(0);
    match UdpSocket::bind(listen) {
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => Err(anyhow!(
            "{key}: address {} is not assigned to this host; use {alternative}",
            listen.ip()
        )),
        _ => Ok(()),
    }
}
