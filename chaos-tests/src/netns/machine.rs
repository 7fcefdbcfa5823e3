//! An emulated machine: a network namespace, a disk, a clock and the node that runs on it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::format::verbs::{Action, DiskFault};
use vatra_sim::scenario::network::FaultId;

use super::consumers::Consumers;
use super::disk::{Disk, Faults};
use super::federation::{Federation, public_address, public_ip};
use super::history::{Alert, Event, Reader};
use super::run::Run;
use super::sinks::{RECEIVERS_IP, SiteSinks};
use super::support::Injector;
use crate::lab::system::{Namespace, command, execute, faketime, poll_until};
use crate::lab::wan::ROUTING_TABLE;
use crate::lab::wire::metric_sum;
use crate::lab::{Client, Node, READY_SECONDS_MAX, usage};

/// Request timeout of the clients, in seconds.
const REQUEST_SECONDS_MAX: u64 = 15;
/// Grace period after a disk fault. A store retries a failed disk every second, and gets two attempts to recover.
const DISK_RETRY: Duration = Duration::from_secs(2);
/// Scenario counters that nodes provide, with the names of their metrics.
pub(super) const METRICS: [(&str, &str); 7] = [
    ("fetched", "vatra_entries_served_total"),
    ("retracted", "vatra_changes_retracted_total"),
    ("connections", "vatra_mesh_links_up_total"),
    ("rejected_frames", "vatra_rejects_total"),
    ("shed", "vatra_pushes_shed_total"),
    ("forks", "vatra_forks_total"),
    ("vatra_panics_total", "vatra_panics_total"),
];

pub(super) struct Machine {
    pub index: usize,
    pub name: String,
    /// Index of the machine that this one is a clone of, or its own index.
    pub original: usize,
    pub dir: PathBuf,
    pub client: Client,
    pub disk: Option<Disk>,
    /// File from which libfaketime reads the clock offset.
    clock: Option<PathBuf>,
    network: Namespace,
    /// The node process. Locked while it starts or stops.
    pub node: Mutex<Node>,
    /// The consumers, while the workload has any.
    pub consumers: Mutex<Option<Consumers>>,
    /// The receivers of the site's sinks, if it has any and this is its first machine.
    pub sinks: OnceLock<SiteSinks>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub is_member: bool,
    pub runs_previous: bool,
    pub is_losing_power: bool,
    /// Whether the store may legitimately fail to open, because of a fault that it is not required to survive.
    pub may_not_open: bool,
    /// ID of the process, while it is serving.
    pub pid: Option<Pid>,
    pub starts: u64,
    pub acknowledged: u64,
    /// Active steps on this machine.
    pub faults: BTreeMap<FaultId, Fault>,
    /// Number of times that the set of active steps has changed.
    changes: u64,
    /// Time at which the last disk fault ended.
    pub(super) disk_healed: Option<Instant>,
    /// Alerts received by subscriber 0, by mark, each with whether this member owns it.
    pub alerts: BTreeMap<u64, (Alert, bool)>,
    /// Marks that each reader has received.
    pub received: BTreeMap<Reader, BTreeSet<u64>>,
}

/// An active step on a machine.
pub(super) struct Fault {
    pub action: Action,
    /// The time of its start.
    pub since: u64,
    /// See [`Machine::affected_requests`], at its start.
    pub affected_before: u64,
    /// Whether the node has shown that the step has moved its clock.
    pub has_moved_clock: bool,
}

impl State {
    /// Returns whether the node is a member that is down or has a fault.
    pub(super) fn needs_heal(&self) -> bool {
        self.is_member && (self.pid.is_none() || !self.faults.is_empty())
    }

    /// Returns the skew of the clock at `now` that the active steps other than `except` cause, in microseconds.
    pub(super) fn skew_us(&self, now: u64, except: Option<FaultId>) -> i64 {
        let mut skew_us = 0;
        for (fault_id, fault) in &self.faults {
            if let Action::Clock {
                drift,
                jump,
                offset,
                ..
            } = &fault.action
                && except != Some(*fault_id)
            {
                let seconds = (now.saturating_sub(fault.since) / 1_000_000).cast_signed();
                let gained = drift.unwrap_or_default().0 / 3_600 * seconds;
                skew_us = offset.map_or(skew_us, |offset| offset.0);
                skew_us += jump.unwrap_or_default().0 + gained;
            }
        }
        skew_us
    }

    /// Returns the first `Some` that `select` yields for the active steps, newest first.
    pub(super) fn fault<T>(&self, select: impl Fn(&Action) -> Option<T>) -> Option<T> {
        self.faults
            .values()
            .rev()
            .find_map(|fault| select(&fault.action))
    }

    /// Returns whether `is_selected` holds for any active step.
    pub(super) fn has_fault(&self, is_selected: impl Fn(&Action) -> bool) -> bool {
        self.faults.values().any(|fault| is_selected(&fault.action))
    }

    /// Returns a generation number if the node is currently required to respond promptly.
    ///
    /// Two equal results show that the node was undisturbed between the calls.
    pub(super) fn undisturbed(&self) -> Option<u64> {
        let is_harmless = |action: &Action| {
            matches!(
                action,
                Action::Clock { .. }
                    | Action::Subscriber { .. }
                    | Action::Webhook { .. }
                    | Action::Unplug { .. }
            )
        };

        let serves = self.is_member
            && self.pid.is_some()
            && !self.is_losing_power
            && self.disk_healed.is_none_or(|at| at.elapsed() > DISK_RETRY);
        if !serves || self.has_fault(|action| !is_harmless(action)) {
            return None;
        }

        Some(self.starts + self.changes)
    }

    /// Returns the soft limits on file size and open files that the active steps impose.
    fn limits(&self) -> [(Resource, &'static str, Option<u64>); 2] {
        let size = self.fault(|action| match action {
            Action::Disk {
                fault: DiskFault::Full,
                ..
            } => Some(0),
            _ => None,
        });

        let files = self.fault(|action| {
            if let Action::Fds { limit, .. } = action {
                Some(limit.0)
            } else {
                None
            }
        });
        [
            (Resource::Fsize, "fsize", size),
            (Resource::Nofile, "nofile", files),
        ]
    }

    /// Applies the limits of the active steps to the process, if it is serving, and resets the other limits.
    fn apply_limits(&self) {
        let Some(pid) = self.pid else {
            return;
        };

        for (resource, _, limit) in self.limits() {
            let default_limit = getrlimit(resource);
            let new_limit = Rlimit {
                current: limit.or(default_limit.current),
                ..default_limit
            };
            // Ignore errors: the process may have just exited.
            let _ = prlimit(Some(pid), resource, new_limit);
        }
    }

    /// Returns the faults that the active steps inject into the emulated disk.
    fn disk_faults(&self) -> anyhow::Result<Faults> {
        let mut faults = Faults::default();
        for Fault { action, .. } in self.faults.values() {
            let Action::Disk {
                delay,
                fault,
                share,
                ..
            } = action
            else {
                continue;
            };

            match fault {
                DiskFault::Slow | DiskFault::FsyncDelay => {
                    faults.delay = delay
                        .context("a slow disk has a delay after validation")?
                        .low
                }
                DiskFault::Eio => faults.errors = share.unwrap_or_default(),
                DiskFault::Flip => faults.flips = share.unwrap_or_default(),
                DiskFault::Lie => faults.ignores_flushes = true,
                DiskFault::Full => {}
            }
        }

        Ok(faults)
    }
}

/// The place of a machine in the scenario.
pub(super) struct MachineIdentity<'a> {
    pub index: usize,
    pub name: &'a str,
    /// Index of the node that this one is a clone of, or `index` if it is not a clone.
    pub original: usize,
}

impl Machine {
    /// Creates a network namespace that reaches the others only through the WAN emulator, and installs a node in it
    /// without starting it.
    pub(super) fn new(
        identity: MachineIdentity<'_>,
        federation: &Federation,
        logs: &Path,
        needs: &[Injector],
        fuse_namespace: &Arc<Namespace>,
        seed: u64,
    ) -> anyhow::Result<Machine> {
        let MachineIdentity {
            index,
            name,
            original,
        } = identity;
        let own = Ipv4Addr::new(10, 78, index as u8, 2);
        let network = create_network(index, own)?;

        let dir = federation.work.join("nodes").join(name);
        let public = public_address(original);
        let mesh = SocketAddr::from((Ipv4Addr::UNSPECIFIED, public.port()));
        let api = SocketAddr::from((own, 4101));
        let template = federation
            .work
            .join("lab")
            .join(federation.node_name(original));
        execute(command("cp -a").arg(template).arg(&dir))?;

        let public_api = format!("{}:{}", public.ip(), public.port() + 1);
        let config = fs::read_to_string(dir.join("node.toml"))?
            .replace(&public.to_string(), &mesh.to_string())
            .replace(&public_api, &api.to_string());
        fs::write(dir.join("node.toml"), config)?;
        federation.install_charter(&dir)?;
        let log = logs.join(format!("{name}.log"));
        fs::write(&log, "")?;

        let node = Node::open(name, &federation.codes[original], &dir, mesh, api, log)?;

        let disk = if needs.contains(&Injector::Disks) {
            let rng = SimRng::new(seed, name);
            Some(Disk::new(&dir, fuse_namespace.clone(), rng)?)
        } else {
            None
        };
        let clock = if needs.contains(&Injector::Clocks) {
            Some(dir.with_extension("clock"))
        } else {
            None
        };

        Ok(Machine {
            index,
            name: name.to_owned(),
            original,
            client: Client::with_timeout(api, node.client().token(), REQUEST_SECONDS_MAX),
            clock,
            dir,
            disk,
            network,
            node: Mutex::new(node),
            consumers: Mutex::default(),
            sinks: OnceLock::new(),
            state: Mutex::default(),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn is_running(&self) -> bool {
        self.state().pid.is_some()
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(pid) = self.state().pid {
            // Ignore errors: the process may have just exited.
            let _ = kill_process(pid, signal);
        }
    }

    /// Mounts the machine's emulated disk, if it has one.
    pub(super) fn mount(&self) -> anyhow::Result<()> {
        match &self.disk {
            Some(disk) => disk.mount(),
            None => Ok(()),
        }
    }

    /// Starts the node and waits until it serves requests. Does nothing if it is already running or is not a member.
    pub(super) fn start(&self, run: &Run) -> anyhow::Result<()> {
        if self.is_running() || !self.state().is_member {
            return Ok(());
        }

        self.mount()?;
        self.set_clock(run.now())?;
        let launch = self.launch_command(run);

        let mut node = self.node.lock();
        let began = run.now();
        node.start_with(launch)?;

        let serves = || self.client.get("/livez").is_ok();
        let timeout = Duration::from_secs(READY_SECONDS_MAX);
        let has_settled = poll_until(timeout, || serves() || node.reap().unwrap_or(true));
        if has_settled && node.is_running() {
            self.record_start(run, &node, began);
            return self.record_binary(run);
        }

        node.kill()?;
        let how = format!(
            "failed to start: {}",
            node.log_tail().lines().last().unwrap_or_default()
        );
        drop(node);
        if !std::mem::take(&mut self.state().may_not_open) {
            self.record_death(run, how);
            return Ok(());
        }

        run.note(format!(
            "{}: {how}; restarting it with an empty store, as an operator would",
            self.name
        ));
        self.wipe(run)?;
        self.start(run)
    }

    /// Builds the command that runs the node's binary in its namespace, with the active limits and the emulated clock.
    fn launch_command(&self, run: &Run) -> Command {
        let mut launch = self.network.command("prlimit");
        let limits = self.state().limits();
        for (_, name, limit) in limits {
            if let Some(limit) = limit {
                launch.arg(format!("--{name}={limit}:"));
            }
        }
        launch.arg("env");

        if let Some(clock) = &self.clock {
            launch.args([
                format!("LD_PRELOAD={}", faketime().display()),
                format!("FAKETIME_TIMESTAMP_FILE={}", clock.display()),
            ]);
            launch.args([
                "FAKETIME_CACHE_DURATION=1",
                "FAKETIME_DONT_FAKE_MONOTONIC=1",
            ]);
        }

        launch.env_remove("HTTPS_PROXY").env_remove("https_proxy");

        launch.arg(self.installed_binary(run));
        launch
    }

    /// Returns the binary with which the node is started and administered.
    pub(super) fn installed_binary<'r>(&self, run: &'r Run) -> &'r Path {
        match &run.previous {
            Some(previous) if self.state().runs_previous => previous,
            _ => &run.current,
        }
    }

    /// Returns the binary that the node's process executes according to the kernel, if it is running.
    pub(super) fn running_binary(&self) -> Option<PathBuf> {
        let pid = self.state().pid?.as_raw_nonzero();
        fs::read_link(format!("/proc/{pid}/exe")).ok()
    }

    /// Runs a `vatra` command on this machine's node directory, and returns its output.
    pub(super) fn vatra(&self, run: &Run, arguments: &str) -> anyhow::Result<String> {
        let arguments = format!("{arguments} --dir nodes/{}", self.name);
        run.federation
            .output_of(self.installed_binary(run), &arguments)
    }

    /// Records which binary the node runs, if the scenario has several.
    fn record_binary(&self, run: &Run) -> anyhow::Result<()> {
        if run.previous.is_some()
            && let Some(path) = self.running_binary()
        {
            let version = run.federation.output_of(&path, "--version")?;
            run.record(Event::Ran {
                node: self.index,
                binary: format!("{} at {}", version.trim(), path.display()),
            });
        }

        Ok(())
    }

    /// Marks the node as serving, and records how long it took since `began` if this was an undisturbed restart.
    fn record_start(&self, run: &Run, node: &Node, began: u64) {
        let mut state = self.state();
        run.count("restarts", u64::from(state.starts > 0));
        state.may_not_open = state.has_fault(|action| {
            matches!(
                action,
                Action::Disk {
                    fault: DiskFault::Flip,
                    ..
                }
            )
        });
        state.pid = node.pid().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        state.starts += 1;

        // A starting node raises its limit of open files, which must not end a fault.
        state.apply_limits();

        if state.starts > 1 && state.undisturbed().is_some() {
            run.record(Event::Started {
                node: self.index,
                took: run.now() - began,
            });
        }
    }

    /// Records an unexpected exit as a violation, unless an active disk fault or open-file limit excuses it.
    fn record_death(&self, run: &Run, cause: String) {
        let is_excused = |action: &Action| {
            matches!(
                action,
                Action::Fds { .. }
                    | Action::Disk {
                        fault: DiskFault::Eio | DiskFault::Flip,
                        ..
                    }
            )
        };

        let state = self.state();
        if state.has_fault(is_excused) {
            run.note(format!("{}: {cause}", self.name));
        } else {
            run.record(Event::Died {
                node: self.index,
                how: cause,
            });
        }
    }

    /// Ends the process with `shutdown`, then kills it if necessary. Returns whether it was running.
    pub(super) fn end(
        &self,
        run: &Run,
        shutdown: impl FnOnce(&mut Node) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let mut node = self.node.lock();
        if self.state().pid.take().is_none() {
            return Ok(false);
        }

        run.record(Event::Down { node: self.index });
        match node.exit_status()? {
            Some(status) => self.record_death(run, format!("exited with {status}")),
            None => shutdown(&mut node)?,
        }

        node.kill()?;
        Ok(true)
    }

    pub(super) fn kill(&self, run: &Run) -> anyhow::Result<bool> {
        self.end(run, |_| Ok(()))
    }

    /// Stops the node gracefully. A node that is suspended or blocked on its disk is killed after a timeout, as a
    /// service manager would do.
    pub(super) fn stop(&self, run: &Run) -> anyhow::Result<bool> {
        let is_healthy = self.state().undisturbed().is_some();
        self.end(run, |node| {
            match node.stop() {
                Ok((status, _)) if status.success() => {}
                stopped if is_healthy => {
                    self.record_death(run, format!("graceful shutdown failed: {stopped:?}"))
                }
                _ => run.note(format!("{} did not stop and was killed", self.name)),
            }
            Ok(())
        })
    }

    /// Kills the node and deletes its store and fence. Its keys and configuration remain.
    ///
    /// A node with siblings also loses the site's state, as with a new volume. A single node would lose its sinks.
    pub(super) fn wipe(&self, run: &Run) -> anyhow::Result<()> {
        self.kill(run)?;
        self.mount()?;
        run.record(Event::Destroyed { node: self.index });

        let mut remove = command("rm -rf store fence");
        if run.siblings(self).next().is_some() {
            remove.args(["erasures", "site-state", "accepted-sinks"]);
        }
        execute(remove.current_dir(&self.dir)).map(drop)
    }

    /// Applies `change` to the set of active steps, then updates the process, disk and clock to match.
    pub(super) fn change_faults(
        &self,
        run: &Run,
        change: impl FnOnce(&mut BTreeMap<FaultId, Fault>),
    ) -> anyhow::Result<()> {
        let mut state = self.state();
        if state.has_fault(|action| matches!(action, Action::Disk { .. })) {
            state.disk_healed = Some(Instant::now());
        }

        let is_unplug = |action: &Action| matches!(action, Action::Unplug { .. });
        let was_unplugged = state.has_fault(is_unplug);
        change(&mut state.faults);
        state.changes += 1;

        if state.has_fault(is_unplug) != was_unplugged {
            let verb = if was_unplugged { "del" } else { "add" };
            let route = format!("ip route {verb} unreachable {RECEIVERS_IP}");
            execute(self.network.command("sh -ec").arg(route))?;
        }

        let faults = state.disk_faults()?;
        state.apply_limits();
        let is_paused = state.has_fault(|action| matches!(action, Action::Pause { .. }));
        drop(state);

        let signal = if is_paused {
            Signal::STOP
        } else {
            Signal::CONT
        };
        self.signal(signal);
        self.set_clock(run.now())?;

        let Some(disk) = &self.disk else {
            return Ok(());
        };
        disk.device.lock().faults = faults;

        // After I/O errors, ext4 stays read-only until it is checked and remounted.
        if faults.errors.0 == 0 && disk.device.lock().has_failed {
            let ran = self.kill(run)?;
            disk.unmount()?;
            if ran {
                run.note(format!("rebooting {} after disk errors", self.name));
                self.start(run)?;
            }
        }

        Ok(())
    }

    fn set_clock(&self, now: u64) -> anyhow::Result<()> {
        let Some(file) = &self.clock else {
            return Ok(());
        };

        // The lock also keeps two threads from writing the file at once.
        let state = self.state();
        let skew_us = state.skew_us(now, None);
        fs::write(
            file.with_extension("next"),
            format!("{:+.3}\n", skew_us as f64 / 1e6),
        )?;
        Ok(fs::rename(file.with_extension("next"), file)?)
    }

    /// Enforces `cpu` steps by suspending the process for part of every 100 ms. Unlike a cgroup, this does not require
    /// root.
    pub(super) fn throttle(&self, run: &Run) {
        let mut runs_ms = 0;
        while run.continues_after(runs_ms) {
            let share = self.state().fault(|action| {
                if let Action::Cpu { share, .. } = action {
                    Some(share.0)
                } else {
                    None
                }
            });
            runs_ms = share.map_or(100, |share| share.div_ceil(10_000));

            if runs_ms < 100 {
                self.signal(Signal::STOP);
                run.continues_after(100 - runs_ms);
                self.signal(Signal::CONT);
            }
        }
    }

    /// Returns the number of corrupt entries reported in the node's log, and how many of them have been repaired.
    ///
    /// Uses the log because the metrics omit corruption that is found during startup.
    pub(super) fn flips(&self) -> [(&'static str, u64); 2] {
        let log = self.node.lock().log().unwrap_or_default();
        let rows = log.lines().filter_map(|line| {
            line.split_once("corruption=row ")?
                .1
                .split_once(" of entries")
        });
        let found = BTreeSet::from_iter(rows).len() as u64;

        let mut repaired = 0;
        if found > 0
            && let Ok(status) = self.client.status()
            && let Some(left) = status["store"]["corrupt_rows"].as_u64()
        {
            repaired = found.saturating_sub(left);
        }

        [("flips_found", found), ("flips_repaired", repaired)]
    }

    /// Returns how often the node has rebuilt its store by itself.
    pub(super) fn rebuilds(&self) -> usize {
        let log = self.node.lock().log().unwrap_or_default();
        log.matches("rebuilt store").count()
    }

    /// Samples the process's resource usage and metrics twice per second, enforces memory limits, and detects
    /// unexpected exits.
    pub(super) fn watch(&self, run: &Run) -> anyhow::Result<()> {
        let mut counted = BTreeMap::new();
        while run.continues_after(500) {
            self.set_clock(run.now())?;
            let mut node = self.node.lock();
            if let Some(status) = node.exit_status()? {
                node.reap()?;
                self.state().pid = None;
                self.record_death(
                    run,
                    format!(
                        "exited with {status}: {}",
                        node.log_tail().lines().last().unwrap_or_default()
                    ),
                );
            }

            let Some(pid) = node.pid() else { continue };
            drop(node);
            let (Ok(usage), Ok(files)) = (
                usage::of_process(pid),
                fs::read_dir(format!("/proc/{pid}/fd")).map(Iterator::count),
            ) else {
                continue;
            };

            let limit = self.state().fault(|action| {
                if let Action::Memory { limit, .. } = action {
                    Some(limit.0)
                } else {
                    None
                }
            });
            if limit.is_some_and(|limit| usage.rss_bytes > limit) {
                run.note(format!(
                    "{} exceeded its memory limit; killing and restarting it",
                    self.name
                ));
                run.count("kills", self.kill(run)?.into());
                self.start(run)?;
                continue;
            }

            self.observe_clock(run);
            let Ok(metrics) = self.client.get("/metrics") else {
                continue;
            };

            let mut growth = |name: &'static str| {
                let Some(now) = metric_sum(&metrics.text, name) else {
                    return 0;
                };
                now.saturating_sub(counted.insert((pid, name), now).unwrap_or(0))
            };
            for (counter, metric) in METRICS.iter() {
                run.count(counter, growth(metric));
            }

            run.count("vatra_panics_total", growth("vatra_api_panics_total"));
            let dials = growth("vatra_mesh_dials_total");
            run.record(Event::Usage {
                node: self.index,
                memory: usage.rss_peak_bytes,
                files: files as u64,
                dials,
            });
        }

        Ok(())
    }
}

/// Creates the network namespace of machine `index`, with the private address `own` and a route to the WAN emulator.
fn create_network(index: usize, own: Ipv4Addr) -> anyhow::Result<Namespace> {
    let network = Namespace::new("net")?;
    let wan_ip = public_ip(index);
    let gateway = format!("10.78.{index}.1");
    let outside = format!(
        "ip link add n{index} up type veth peer name eth0 netns {}; ip address add {gateway}/24 dev n{index}
         ip route add {wan_ip} via {own}; ip rule add iif n{index} to 10.77.0.0/24 table {ROUTING_TABLE}",
        network.pid()
    );
    execute(command("sh -ec").arg(outside))?;

    let inside = format!(
        "ip link set lo up; ip link set eth0 up; ip address add {own}/24 dev eth0; ip address add {wan_ip} dev eth0
         ip route add 10.77.0.0/24 via {gateway} src {wan_ip}"
    );
    execute(network.command("sh -ec").arg(inside))?;

    Ok(network)
}
