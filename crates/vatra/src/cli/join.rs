//! `vatra join`: the two steps of joining a federation.
//!
//! The applicant sends a join request file to the federation and receives a charter file in return.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use serde_json::json;
use vatra_config::directory::NodePlan;
use vatra_config::keys::Purpose;
use vatra_config::privileges::{as_owner, without_aliases};
use vatra_config::{CHARTER_FILE, EngineKind, PeerDiscovery};
use vatra_founding::node_register::NodeRegister;
use vatra_founding::{FederationBinding, MemberKeys, NEW_KEYS_ADVICE, PublicMember, write_public};
use vatra_protocol::MemberCode;
use vatra_transport::DialAddress;

use super::charter::{CharterHolder, members_json, print_members};
use super::exit::{Exit, usage};
use super::input;
use super::node::parse_socket_address;
use super::print::{self, Printer};
use super::target::{NODES_DIR, Target};

/// Default port for links.
const MESH_PORT: u16 = 4100;

#[derive(Debug, Subcommand)]
pub(crate) enum JoinCommand {
    /// Create a member's keys, its first node and a join request.
    Request(Box<RequestArgs>),
    /// Install the charter received from the federation.
    Accept(AcceptArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
--dir is the node directory to create. Without it, only the request is written, for example to change a member's name or \
address. The member's keys are generated in --member unless they already exist. The root key certifies nodes and signs \
charters, so keep that directory offline; the node does not need it. The request contains no secrets.

At a terminal, the command asks for a passphrase for a new root key. In scripts, set VATRA_NEW_PASSPHRASE_FILE.

To run several nodes on one host, give each a different port in --api and --address.")]
pub(crate) struct RequestArgs {
    /// Member code: 2 to 8 characters from A-Z and 0-9, starting with a letter.
    #[arg(long, value_name = "CODE")]
    code: MemberCode,
    /// Member name, such as "Lithuania, NKSC". Optional if the keys in --member already exist.
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Initial address of the node, such as node.example.org:4100, wss://node.example.org or a multiaddr. Can be repeated,
    /// best first. Nodes announce later address changes automatically.
    #[arg(long = "address", value_name = "ADDR", required = true)]
    addresses: Vec<DialAddress>,
    /// Key directory of the member (default: CODE-keys, in lower case).
    #[arg(long, value_name = "DIR")]
    member: Option<PathBuf>,
    /// Node name (default: the name of the node directory).
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Name of the node's site.
    #[arg(long, value_name = "NAME", default_value = vatra_founding::node_register::DEFAULT_SITE)]
    site: String,
    /// Address (IP:PORT) to listen on for links (default: all interfaces, with the port of the first --address).
    #[arg(long, value_name = "ADDR")]
    mesh: Option<SocketAddr>,
    /// TCP address (IP:PORT) to serve the API on.
    // Stored as a string because clap requires the same type as the global `--api` option.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:4101", value_parser = parse_socket_address)]
    api: String,
    /// Request file to write (default: CODE.join, in lower case).
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct AcceptArgs {
    /// Charter file received from the federation.
    charter: PathBuf,
    /// Declare that no node of this site has ever run, so that an empty volume is not reported as a lost one. Use it once,
    /// at the first installation, and never in a command that runs at every start.
    #[arg(long)]
    new_site: bool,
}

/// Runs a `vatra join` subcommand.
pub(crate) fn run(
    command: JoinCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        JoinCommand::Request(args) => request(&args, target, out),
        JoinCommand::Accept(args) => accept(&args, target, out),
    }
}

fn request(args: &RequestArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let lower = args.code.as_str().to_lowercase();
    let keys_dir = match &args.member {
        Some(dir) => dir.clone(),
        None => PathBuf::from(format!("{lower}-keys")),
    };
    let file = match &args.out {
        Some(file) => file.clone(),
        None => PathBuf::from(format!("{lower}.join")),
    };

    // Validate the node plan and the output path before writing any file.
    let node = match &target.dir {
        Some(dir) => Some((dir, plan_node(args, dir)?)),
        None => None,
    };

    anyhow::ensure!(
        !exists(&file)?,
        "{} already exists; nothing was written",
        file.display()
    );

    let is_new_member = !exists(&keys_dir)?;
    if !is_new_member {
        check_reuse(&keys_dir, node.is_some())?;
    }

    let keys = load_or_create_keys(args, &keys_dir)?;
    if let Some((dir, plan)) = &node {
        let certificate = plan.create(dir, keys.public.code, &keys.root, input::now())?;
        super::node::register(&keys_dir, certificate, plan.mesh, args.addresses.first());
        keys.install_sealing_keys(dir)?;
        if is_new_member {
            vatra_config::directory::mark_new_member(dir)?;
        }
    }

    let addresses = args.addresses.iter().map(ToString::to_string).collect();
    let name = args
        .name
        .clone()
        .unwrap_or_else(|| keys.public.name.clone());
    let public = PublicMember {
        name,
        addresses,
        ..keys.public
    };
    write_public(&file, public.to_text()?.as_bytes())?;

    if out.is_json() {
        out.json(&json!({
            "code": public.code, "request": file, "keys": keys_dir, "dir": target.dir, "fingerprint": public.fingerprint(),
            "addresses": public.addresses,
        }))?;
    } else {
        print_request(&public, &file, &keys_dir, target.dir.as_deref(), out)?;
    }

    Ok(Exit::Success)
}

/// Refuses to create a first node with keys that belong to a federation, and warns about any other request with used
/// keys. A request names no federation, so only the operator knows whether it is meant for the same one.
fn check_reuse(keys_dir: &Path, creates_node: bool) -> anyhow::Result<()> {
    let dir = keys_dir.display();
    let Some(binding) = FederationBinding::read(keys_dir)? else {
        // `vatra join accept` runs without the keys, so they may be in use all the same.
        if !NodeRegister::read(keys_dir)?.is_empty() {
            print::warning(&format!(
                "the keys in {dir} have certified a node before. {NEW_KEYS_ADVICE}"
            ));
        }
        return Ok(());
    };

    let name = binding.name;
    anyhow::ensure!(
        !creates_node,
        "the keys in {dir} belong to {name:?}, so nothing was written; to add a node there, use `vatra node init`. \
         {NEW_KEYS_ADVICE}"
    );

    print::warning(&format!(
        "send this request only to {name:?}. {NEW_KEYS_ADVICE}"
    ));
    Ok(())
}

fn exists(path: &Path) -> anyhow::Result<bool> {
    as_owner(path, || anyhow::Ok(path.exists()))
}

/// Loads the member's keys from `keys_dir`, or generates them if the directory does not exist.
fn load_or_create_keys(args: &RequestArgs, keys_dir: &Path) -> anyhow::Result<MemberKeys> {
    let keys = if exists(keys_dir)? {
        MemberKeys::load(keys_dir)?
    } else if let Some(name) = &args.name {
        MemberKeys::create(keys_dir, args.code, name, &args.addresses, Purpose::Real)?
    } else {
        return Err(usage(format!(
            "no keys found in {}; specify the member's --name to generate them",
            keys_dir.display()
        )));
    };
    if let Some(warning) = keys.passphrase_warning() {
        print::warning(&warning);
    }

    let code = keys.public.code;
    anyhow::ensure!(
        code == args.code,
        "{} contains the keys of {code}, not of {}",
        keys_dir.display(),
        args.code
    );

    Ok(keys)
}

/// Lists the files that `vatra join request` wrote, and says what to do next.
fn print_request(
    public: &PublicMember,
    file: &Path,
    keys_dir: &Path,
    node_dir: Option<&Path>,
    out: &mut Printer,
) -> anyhow::Result<()> {
    out.line(&format!(
        "{}  public: send this request to the federation",
        file.display()
    ))?;
    out.line(&format!(
        "{}  secret: the member's keys; keep them offline",
        keys_dir.display()
    ))?;
    if let Some(dir) = node_dir {
        out.line(&format!(
            "{}  node directory (needs the charter before it can start)",
            dir.display()
        ))?;
    }
    out.line(&format!(
        "fingerprint of {}: {}",
        public.code,
        public.fingerprint()
    ))?;

    let dir = node_dir.unwrap_or(Path::new("DIR")).display();
    print::hint(&format!(
        "confirm the fingerprint with the federation by telephone; when you receive the charter, run: vatra \
             join accept FILE --dir {dir}"
    ));
    Ok(())
}

/// Builds and validates the plan for the member's first node.
fn plan_node(args: &RequestArgs, dir: &Path) -> anyhow::Result<NodePlan> {
    let named = PathBuf::from(without_aliases(&dir.to_string_lossy()));
    let dir_name = named.file_name().and_then(|name| name.to_str());
    let Some(node) = args.node.as_deref().or(dir_name) else {
        return Err(usage(
            "cannot derive a node name from --dir; specify it with --node",
        ));
    };

    let first = args
        .addresses
        .iter()
        .find(|address| address.mesh_port().is_some());
    let port = first.and_then(DialAddress::mesh_port).unwrap_or(MESH_PORT);
    let wildcard: IpAddr = match first.and_then(DialAddress::ip) {
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let plan = NodePlan {
        site: args.site.clone(),
        node: node.to_owned(),
        mesh: args.mesh.unwrap_or_else(|| SocketAddr::new(wildcard, port)),
        api: args.api.parse().context("invalid --api address")?,
        peers: PeerDiscovery::Charter,
        charter: None,
        purpose: Purpose::Real,
        engine: EngineKind::Redb,
        relay_only: false,
    };
    plan.check(dir)?;
    Ok(plan)
}

fn accept(args: &AcceptArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let charter = input::read_charter(&args.charter)?;
    let holder = CharterHolder::select(target)?;
    let new_dir = target
        .dir
        .as_deref()
        .filter(|dir| !holder.is_running() && !dir.join(CHARTER_FILE).exists());

    let installed = holder.install(&charter)?;
    if args.new_site {
        mark_new_site(target.directory()?)?;
    }

    let is_changed = installed.is_changed;
    let current = installed.charter.current();
    if !is_changed {
        let file_epoch = charter.current().epoch;
        print::note(&format!(
            "nothing changed: this node already has epoch {}, and the file has epoch {file_epoch}",
            current.epoch
        ));
    }

    if out.is_json() {
        out.json(&json!({
            "federation": current.federation, "epoch": current.epoch, "hash": hex::encode(installed.charter.hash()),
            "members": members_json(&current.members), "changed": is_changed, "held": installed.to_json(),
        }))?;
        return installed.report(out);
    }

    let name = print::sanitize(&current.federation);
    out.line(&format!(
        "charter of {name}, epoch {}; members:",
        current.epoch
    ))?;
    print_members(&current.members, out)?;

    let exit = installed.report(out)?;
    if let Some(dir) = new_dir {
        let start = match dir.strip_prefix(NODES_DIR) {
            Ok(name) if name.components().count() == 1 => {
                format!("systemctl enable --now vatra@{}", name.display())
            }
            _ => format!("vatra node run --dir {}", dir.display()),
        };
        print::hint(&format!(
            "confirm the fingerprints by telephone with at least one member that you know, then start the node: {start}"
        ));
    }

    Ok(exit)
}

fn mark_new_site(dir: &Path) -> anyhow::Result<()> {
    let is_marked =
        vatra_config::ledger_file::mark_new_site(dir).with_context(|| dir.display().to_string())?;
    if !is_marked {
        print::note("--new-site has no effect, because the node directory is not an empty volume");
    }
    Ok(())
}
