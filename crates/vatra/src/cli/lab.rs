//! `vatra lab`: creates, runs, partitions and verifies a test federation.
//!
//! A lab is a directory with one subdirectory per node. The commands share no process: they call the nodes' HTTP APIs,
//! and keep the current partition and the outstanding probes in files beside the nodes. They therefore also work on
//! nodes that something other than `vatra lab up` has started. See docs/design/simulator.md.

mod demo;
mod directory;
mod partition;
mod story;
mod supervisor;
mod test;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use vatra_founding::{LabPlan, Topology};
use vatra_protocol::MemberCode;

use self::directory::{DEFAULT_DIR, Lab};
use self::supervisor::Supervisor;
use super::exit::{Exit, usage};
use super::input;
use super::print::{self, Printer};
use super::target::Target;

const DEFAULT_MEMBERS: [&str; 3] = ["UA", "LT", "PL"];
const DEFAULT_BASE_PORT: u16 = 4100;
const KEY_WARNING: &str =
    "these lab keys were all generated on one host; never use them in production";

#[derive(Debug, Subcommand)]
pub(crate) enum LabCommand {
    /// Play an attack, a partition and the recovery in a temporary lab.
    Demo(demo::DemoArgs),
    /// Run all nodes of a lab until Ctrl-C. Creates the lab if it does not exist.
    ///
    /// A node that crashes or is killed is restarted. A node that is stopped with SIGTERM stays down.
    Up(CreateArgs),
    /// Separate groups of members or nodes from each other, for at most 24 hours.
    Partition(PartitionArgs),
    /// End the partition, and any other link cut in the lab.
    Heal(DirArgs),
    /// Publish verification probes, and check availability, the partition and convergence.
    ///
    /// Exits with 0 if all checks pass, with 1 if one fails, and with 4 if no node is running.
    Verify(VerifyArgs),
    /// Test a service that follows the alerts, in a temporary lab.
    ///
    /// Crashes the service, partitions its site, retracts and repeats its events and resets it. After each step, its copy
    /// must equal the node's list. The service and its dump command receive VATRA_API, VATRA_TOKEN, VATRA_SUBSCRIPTION,
    /// VATRA_FILTER and VATRA_STATE_DIR.
    ///
    /// Exits with 0 if all steps pass, with 1 if one fails, and with 3 if the run is void because the lab has failed.
    Test(test::TestArgs),
    /// Create a lab without starting it. The generated keys are for testing only.
    New(CreateArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// Lab directory, with one subdirectory per node, such as DIR/ua-1.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    lab: DirArgs,
    #[command(flatten)]
    layout: Layout,
}

// The options have no defaults in clap, because `up` must know whether any was given for an existing lab.
#[derive(Debug, Default, PartialEq, Args)]
struct Layout {
    /// Member codes in node order. Default: UA,LT,PL.
    #[arg(long, value_name = "CODE,..", value_delimiter = ',')]
    members: Vec<MemberCode>,
    /// Number of nodes per member. Default: 1.
    #[arg(long, value_name = "K")]
    nodes_per_site: Option<usize>,
    /// First port. Node i (from 0) uses port N+2i for links and port N+2i+1 for its API. Default: 4100.
    #[arg(long, value_name = "N")]
    base_port: Option<u16>,
    /// Address of each node, where {} is replaced by the node's number (from 1), such as 10.0.0.{}. Default: 127.0.0.1.
    #[arg(long, value_name = "TEMPLATE")]
    host: Option<String>,
    /// Topology of the links between nodes. Default: full.
    #[arg(long, value_enum)]
    topology: Option<Topology>,
}

impl Layout {
    fn plan(&self) -> anyhow::Result<LabPlan> {
        let mut members = self.members.clone();
        if members.is_empty() {
            for code in DEFAULT_MEMBERS {
                members.push(code.parse()?);
            }
        }

        Ok(LabPlan {
            members,
            nodes_per_site: self.nodes_per_site.unwrap_or(1),
            base_port: self.base_port.unwrap_or(DEFAULT_BASE_PORT),
            host: self.host.as_deref().unwrap_or("127.0.0.1").to_owned(),
            topology: self.topology.unwrap_or_default(),
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct PartitionArgs {
    /// Comma-separated member codes or node names, such as LT,PL or ua-1. The nodes that no group names form one more
    /// group.
    #[arg(value_name = "GROUP", required = true)]
    groups: Vec<String>,
    #[command(flatten)]
    lab: DirArgs,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// After checking the partition, heal it and measure the time until the whole lab has converged.
    #[arg(long)]
    heal: bool,
    /// Maximum time to wait for convergence, such as 30s or 5m.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = super::verify::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    lab: DirArgs,
}

/// Runs a `vatra lab` subcommand.
pub(crate) fn run(command: LabCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    // Only the key file shows that a node is a lab node, so these commands never select one by URL.
    if target.api.is_some() || target.token.is_some() {
        return Err(usage(
            "lab commands do not accept --api or --token; select the lab with --dir DIR",
        ));
    }

    match command {
        LabCommand::Demo(args) => demo::run(&args, target, out),
        LabCommand::Up(args) => up(&args, out),
        LabCommand::Partition(args) => {
            partition::run(&Lab::open(&args.lab.dir)?, &args.groups, out)
        }
        LabCommand::Heal(args) => partition::run_heal(&Lab::open(&args.dir)?, out),
        LabCommand::Verify(args) => verify::run(&Lab::open(&args.lab.dir)?, &args, out),
        LabCommand::Test(args) => test::run(&args, target, out),
        LabCommand::New(args) => new(&args, out),
    }
}

fn up(args: &CreateArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let dir = &args.lab.dir;
    let plan = args.layout.plan()?;
    let planned = plan.nodes(dir)?;

    let exists = dir.read_dir().is_ok_and(|mut files| files.next().is_some());
    if !exists {
        for node in &planned {
            supervisor::check_ports(node).map_err(|error| {
                anyhow::anyhow!("{error:#}; choose other ports with --base-port")
            })?;
        }

        plan.create(dir, input::now())?;
        print::warning(KEY_WARNING);
    }

    let lab = Lab::open(dir)?;
    if args.layout != Layout::default() && !lab.has_layout(&planned, plan.topology) {
        anyhow::bail!(
            "{} contains a lab with another layout; start it without layout options, delete it, or choose another --dir",
            dir.display()
        );
    }

    let mut supervisor = Supervisor::start(&lab)?;
    supervisor.run(out)?;
    drop(supervisor);

    print::note(&format!("stopped; the lab remains in {}", dir.display()));
    Ok(Exit::Success)
}

fn new(args: &CreateArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let nodes = args.layout.plan()?.create(&args.lab.dir, input::now())?;
    if out.is_json() {
        out.json(&json!({"nodes": nodes}))?;
        return Ok(Exit::Success);
    }

    let mut rows = Vec::new();
    for node in &nodes {
        rows.push(vec![
            node.name.clone(),
            node.member.to_string(),
            node.mesh.to_string(),
            format!("http://{}", node.api),
            node.dir.display().to_string(),
        ]);
    }

    out.table(&["node", "member", "mesh", "api", "directory"], rows)?;
    print::warning(KEY_WARNING);
    Ok(Exit::Success)
}
