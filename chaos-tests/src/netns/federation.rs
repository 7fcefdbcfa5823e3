//! Creation and amendment of a run's federation, using the documented `vatra` commands.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use parking_lot::Mutex;
use vatra_protocol::MemberCode;
use vatra_sim::scenario::format::Scenario;

use super::history::Event;
use super::machine::Machine;
use super::run::Run;
use crate::lab::system::execute;

/// Returns the address of a machine on the emulated WAN.
pub(super) fn public_ip(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, node as u8 + 1)
}

/// Returns the mesh address of a node, as assigned by `vatra lab new`.
pub(super) fn public_address(node: usize) -> SocketAddr {
    (public_ip(node), 4100 + 2 * node as u16).into()
}

pub(super) struct Federation {
    /// Working directory of all commands and their files.
    pub work: PathBuf,
    /// The binary that creates and amends the federation.
    binary: PathBuf,
    /// The member code of each node, in scenario order.
    pub codes: Vec<String>,
    site_size: usize,
    /// Members that sign the next epoch. The lock also serialises the creation of epochs.
    signers: Mutex<Vec<usize>>,
}

impl Federation {
    /// Creates keys and nodes for all members, and a founding charter that lists `founders`.
    pub(super) fn create(
        work: &Path,
        binary: &Path,
        scenario: &Scenario,
        founders: &[usize],
    ) -> anyhow::Result<Federation> {
        let site_size = scenario.mesh.nodes_per_site();
        let mut codes = Vec::from_iter(scenario.node_names().map(str::to_uppercase));
        if site_size > 1 || codes.iter().any(|code| code.parse::<MemberCode>().is_err()) {
            codes = (0..codes.len())
                .map(|node| format!("N{}", node / site_size))
                .collect();
        }

        let mut members = codes.clone();
        members.dedup();

        // The first node of a site stands for its member.
        let founders = Vec::from_iter(
            founders
                .iter()
                .copied()
                .filter(|node| node % site_size == 0),
        );
        let signers = Vec::from_iter(
            founders
                .iter()
                .copied()
                .filter(|node| *node < scenario.mesh.nodes.len()),
        );
        let this = Federation {
            work: work.to_owned(),
            binary: binary.to_owned(),
            codes,
            site_size,
            signers: Mutex::new(signers),
        };

        this.vatra(&format!(
            "lab new --host 10.77.0.{{}} --dir lab --nodes-per-site {site_size} --members {}",
            members.join(",")
        ))?;

        // The scenario needs another charter than the lab's, with which no node has run.
        for node in 0..this.codes.len() {
            let binding = work.join(this.keys(node)).join("federation.toml");
            if binding.exists() {
                fs::remove_file(binding)?;
            }
        }

        this.vatra("charter new --federation chaos --out draft")?;
        for node in founders {
            this.vatra(&this.add_member_command(scenario, node))?;
        }

        this.sign(&this.signers.lock())?;
        Ok(this)
    }

    pub(super) fn vatra(&self, arguments: &str) -> anyhow::Result<()> {
        self.output_of(&self.binary, arguments).map(drop)
    }

    pub(super) fn output_of(&self, binary: &Path, arguments: &str) -> anyhow::Result<String> {
        execute(
            Command::new(binary)
                .args(arguments.split(' '))
                .current_dir(&self.work),
        )
    }

    fn keys(&self, node: usize) -> String {
        format!("lab/members/{}", self.codes[node].to_lowercase())
    }

    /// Returns the name that `vatra lab new` assigned to a member's node.
    pub(super) fn node_name(&self, node: usize) -> String {
        format!(
            "{}-{}",
            self.codes[node].to_lowercase(),
            node % self.site_size + 1
        )
    }

    fn add_member_command(&self, scenario: &Scenario, node: usize) -> String {
        let role = if node < scenario.mesh.nodes.len() {
            ""
        } else {
            " --observer"
        };
        format!("charter add draft {}/member.toml{role}", self.keys(node))
    }

    /// Signs the draft and makes it the current charter.
    fn sign(&self, signers: &[usize]) -> anyhow::Result<()> {
        for node in signers {
            self.vatra(&format!("charter sign draft --member {}", self.keys(*node)))?;
        }

        self.vatra("charter apply draft --out next")?;
        fs::remove_file(self.work.join("draft"))?;
        Ok(fs::rename(
            self.work.join("next"),
            self.work.join("charter"),
        )?)
    }

    /// Copies the current charter into a node's directory.
    pub(super) fn install_charter(&self, dir: &Path) -> anyhow::Result<()> {
        Ok(vatra_store::replace_file(
            &dir.join("charter.vatra"),
            &fs::read(self.work.join("charter"))?,
        )?)
    }

    /// Creates an epoch that applies `change` to the member `subject`, and activates it on another node.
    ///
    /// The subject does not sign the epoch.
    fn next_epoch(&self, run: &Run, subject: &Machine, change: &str) -> anyhow::Result<()> {
        let signers = self.signers.lock();
        let witness = witness(run, subject)?;
        self.vatra(&format!(
            "charter new --from charter --dir nodes/{} --out draft",
            witness.name
        ))?;
        self.vatra(change)?;
        self.sign(&Vec::from_iter(
            signers
                .iter()
                .copied()
                .filter(|node| *node != subject.index),
        ))?;
        self.install_charter(&witness.dir)?;
        self.vatra(&format!("node reload --dir nodes/{}", witness.name))
    }

    pub(super) fn join(&self, run: &Run, machine: &Machine) -> anyhow::Result<()> {
        self.next_epoch(
            run,
            machine,
            &self.add_member_command(&run.scenario, machine.index),
        )?;
        if machine.index < run.scenario.mesh.nodes.len() {
            self.signers.lock().push(machine.index);
        }
        self.install_charter(&machine.dir)
    }

    pub(super) fn leave(&self, run: &Run, machine: &Machine) -> anyhow::Result<()> {
        run.record(Event::Removed {
            node: machine.index,
        });

        self.signers.lock().retain(|node| *node != machine.index);
        self.next_epoch(
            run,
            machine,
            &format!("charter remove draft {}", self.codes[machine.index]),
        )
    }

    pub(super) fn revoke(&self, run: &Run, machine: &Machine) -> anyhow::Result<()> {
        let witness = witness(run, machine)?;
        let began = run.now();
        self.next_epoch(
            run,
            machine,
            &format!(
                "charter revoke draft {} --stolen --dir nodes/{}",
                self.node_name(machine.index),
                witness.name
            ),
        )?;

        run.record_at(
            began,
            Event::Revoked {
                node: machine.index,
                witness: witness.index,
                ended: run.now(),
            },
        );
        Ok(())
    }

    /// Replaces the key of a stopped node.
    pub(super) fn rotate_key(&self, machine: &Machine) -> anyhow::Result<()> {
        let keys = self.keys(machine.original);
        self.vatra(&format!(
            "node rotate-key --dir nodes/{} --member {keys}",
            machine.name
        ))
    }

    /// Replaces a member's root key. The member's node must be stopped.
    pub(super) fn replace_root(&self, run: &Run, machine: &Machine) -> anyhow::Result<()> {
        let keys = self.keys(machine.index);
        let code = &self.codes[machine.index];
        let name = &machine.name;
        fs::remove_dir_all(self.work.join(&keys))?;
        self.vatra(&format!(
            "member new --code {code} --name {code} --address {} --out {keys}",
            public_address(machine.index)
        ))?;
        self.next_epoch(
            run,
            machine,
            &self.add_member_command(&run.scenario, machine.index),
        )?;

        self.install_charter(&machine.dir)?;
        self.rotate_key(machine)?;
        self.vatra(&format!(
            "node key add {keys}/sealing.key --dir nodes/{name}"
        ))
    }
}

/// Returns the node on which a new epoch is activated: the first honest, undisturbed member other than `subject`.
fn witness<'r>(run: &'r Run, subject: &Machine) -> anyhow::Result<&'r Machine> {
    let is_honest = |machine: &Machine| !run.scenario.mesh.byzantine.contains(&machine.name);
    let found = run.members().find(|other| {
        other.index != subject.index && is_honest(other) && other.state().undisturbed().is_some()
    });
    found.with_context(|| {
        format!(
            "no healthy node is available to activate an epoch about {}",
            subject.name
        )
    })
}
