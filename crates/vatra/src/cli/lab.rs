//! `vatra lab`: generates a test federation for one host or a few hosts.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use vatra_model::MemberCode;

use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use crate::founding::{LabPlan, Topology};

#[derive(Debug, Subcommand)]
pub(crate) enum LabCommand {
    /// Create members, a charter and peered nodes. The generated keys are for testing only.
    New(NewArgs),
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Member codes in node order, such as UA,LT,PL.
    #[arg(long, value_name = "CODE,..", value_delimiter = ',', required = true)]
    members: Vec<MemberCode>,
    /// Number of nodes per member.
    #[arg(long, value_name = "K", default_value_t = 1)]
    nodes_per_site: usize,
    /// Directory to create, with one subdirectory per node, such as DIR/ua-1.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// First port. Node i (from 0) uses port N+2i for links and port N+2i+1 for its API.
    #[arg(long, value_name = "N", default_value_t = 4100)]
    base_port: u16,
    /// Address of each node, where {} is replaced by the node's number (from 1), such as 10.0.0.{}.
    #[arg(long, value_name = "TEMPLATE", default_value = "127.0.0.1")]
    host: String,
    /// Topology of the links between nodes.
    #[arg(long, value_enum, default_value_t)]
    topology: Topology,
}

/// Runs a `vatra lab` subcommand.
pub(crate) fn run(command: LabCommand, out: &mut Printer) -> anyhow::Result<Exit> {
    let LabCommand::New(args) = command;
    let plan = LabPlan {
        members: args.members,
        nodes_per_site: args.nodes_per_site,
        base_port: args.base_port,
        host: args.host,
        topology: args.topology,
    };
    let lab = plan.create(&args.dir, input::now())?;
    if out.is_json() {
        let nodes = lab.nodes.iter().map(|node| {
            json!({"node": node.name, "member": node.member, "dir": node.dir, "mesh": node.mesh, "api": node.api})
        });
        out.json(&json!({"nodes": nodes.collect::<Vec<_>>()}))?;
        return Ok(Exit::Success);
    }

    let rows = lab.nodes.iter().map(|node| {
        let api = format!("http://{}", node.api);
        vec![
            node.name.clone(),
            node.member.to_string(),
            node.mesh.to_string(),
            api,
            node.dir.display().to_string(),
        ]
    });

    out.table(
        &["node", "member", "mesh", "api", "directory"],
        rows.collect(),
    )?;
    print::warning("these lab keys were all generated on one host; never use them in production");
    Ok(Exit::Success)
}
