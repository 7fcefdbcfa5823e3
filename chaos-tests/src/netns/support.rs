//! Checks of whether the `netns` backend and this host support a scenario.

use anyhow::{Context, ensure};
use vatra_sim::hostile::Act;
use vatra_sim::scenario::format::error::FileError;
use vatra_sim::scenario::format::selector::Nodes;
use vatra_sim::scenario::format::verbs::{Action, DiskFault};
use vatra_sim::scenario::format::{Backend, Scenario};
use vatra_sim::scenario::plan::Plan;
use vatra_sim::scenario::simulated::check_counters;

use crate::lab::system::{command, execute, faketime, in_new_namespaces};

/// Checks that real processes can run `scenario` with `seed`, and returns the injectors that it requires.
///
/// # Errors
///
/// Returns the first feature of the scenario that this backend does not support.
pub fn check(scenario: &Scenario, seed: u64) -> Result<Vec<Injector>, FileError> {
    if !scenario.backends.contains(&Backend::Netns) {
        return Err(FileError::at(
            "backends",
            "the list does not include \"netns\"",
        ));
    }

    if !scenario.uplinks.is_empty() {
        return Err(FileError::at(
            "uplink",
            "the netns backend does not support shared uplinks: it limits each link separately; use the simulator",
        ));
    }

    let site_size = scenario.mesh.nodes_per_site();
    if !scenario.mesh.observers.is_empty() && !scenario.mesh.nodes.len().is_multiple_of(site_size) {
        return Err(FileError::at(
            "mesh.site_size",
            "with observers, the number of nodes must be a multiple of it",
        ));
    }

    let plan = Plan::new(scenario, seed);
    for action in scenario
        .steps
        .iter()
        .map(|step| &step.action)
        .chain(plan.actions())
    {
        let reason = match action {
            Action::Byz { act, .. } if *act != Act::WriteOn => {
                "the real binary has no malicious behaviour; use the simulator"
            }
            Action::Join { .. }
            | Action::Leave { .. }
            | Action::Revoke { .. }
            | Action::ReplaceRoot { .. }
            | Action::Clone { .. }
                if site_size > 1 =>
            {
                "it needs sites of one node; remove mesh.site_size"
            }
            Action::Rekey { .. }
            | Action::Retention { .. }
            | Action::ImportSource { .. }
            | Action::Cancel { .. }
            | Action::Quarantine { .. } => {
                "its history checker does not model this operation; use the simulator"
            }
            _ if action.nodes() == Some(Nodes::Leader) => "the mesh has no leader",
            _ => continue,
        };

        return Err(FileError::at(
            "step",
            format!(
                "the netns backend does not support \"{}\": {reason}",
                action.brief()
            ),
        ));
    }

    check_counters(scenario)?;
    let is_needed = |injector: &Injector| {
        *injector == Injector::Namespaces
            || plan
                .actions()
                .any(|action| Injector::of(action) == *injector)
    };
    Ok(Injector::ALL.into_iter().filter(is_needed).collect())
}

/// A fault injection mechanism that may be unavailable on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Injector {
    /// Linux namespaces, which every run requires.
    Namespaces,
    /// Clock skew through libfaketime.
    Clocks,
    /// A block device served by the harness.
    Disks,
}

impl Injector {
    /// All injectors.
    pub const ALL: [Injector; 3] = [Injector::Namespaces, Injector::Clocks, Injector::Disks];

    pub(super) fn of(action: &Action) -> Injector {
        match action {
            Action::Clock { .. } => Injector::Clocks,
            Action::PowerLoss { .. } => Injector::Disks,
            Action::Disk { fault, .. } if *fault != DiskFault::Full => Injector::Disks,
            _ => Injector::Namespaces,
        }
    }

    /// Returns a description of the faults that the injector provides.
    #[must_use]
    pub fn faults(self) -> &'static str {
        match self {
            Injector::Namespaces => {
                "network, processes, limits, full disks, bit rot, restores, clones, subscribers, webhooks"
            }
            Injector::Clocks => "clocks: offset, jump, drift",
            Injector::Disks => {
                "ext4 disk faults: latency, I/O errors, bit flips, ignored flushes, power loss"
            }
        }
    }

    /// Checks that the injector is available to this user on this host.
    ///
    /// # Errors
    ///
    /// The error describes how to make it available.
    pub fn probe(self) -> anyhow::Result<()> {
        match self {
            Injector::Namespaces => {
                let script =
                    "nsenter -n -t 1 ip link add a0 type veth peer name b0; ip tuntap add mode tun";
                execute(in_new_namespaces(30).args(["sh", "-ec", script])).context(
                    "install iproute2 and util-linux; run as root if user namespaces or /dev/net/tun are restricted",
                )?;
            }
            Injector::Clocks => ensure!(faketime().exists(), "install libfaketime"),
            Injector::Disks => {
                ensure!(
                    rustix::process::geteuid().is_root(),
                    "run as root, which is required to mount ext4"
                );

                for command_line in [
                    "nbdfuse --version",
                    "mkfs.ext4 -V",
                    "losetup --find",
                    "test -w /dev/fuse",
                ] {
                    execute(&mut command(command_line)).context(
                        "install libnbd-bin and e2fsprogs, on a kernel with FUSE and loop devices",
                    )?;
                }
            }
        }

        Ok(())
    }
}
