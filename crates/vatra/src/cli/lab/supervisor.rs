//! Runs the nodes of a lab as child processes, restarts those that crash, and stops them all at the end.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use serde::Serialize;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use vatra_api_types::Reachability;
use vatra_founding::NodeLocation;

use super::directory::{Lab, Node};
use super::partition;
use crate::cli::console::SignInLink;
use crate::cli::print::{self, Printer};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time for a node to open its store and serve its API.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for the started nodes to find each other.
const LINK_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum time between two starts of a node, which bounds the rate of a crash loop.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
/// Time between SIGTERM and SIGKILL when the lab stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The user has pressed Ctrl-C, or the process has received SIGTERM or SIGHUP.
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
pub(super) struct Interrupted;

/// Owner of a lab's node processes. Dropping it stops them.
///
/// It must stay on the main thread: the kernel stops a node when the thread that started it exits.
pub(super) struct Supervisor<'a> {
    lab: &'a Lab,
    /// Path of this executable. It is resolved once, because that fails after the file is replaced.
    program: PathBuf,
    processes: Vec<Process<'a>>,
    interrupted: Arc<AtomicBool>,
    /// Receives a message for each line on standard input. It is created on first use.
    lines: Option<Receiver<()>>,
}

impl<'a> Supervisor<'a> {
    /// Starts all nodes, unpartitioned, and waits until they reach each other.
    ///
    /// # Errors
    ///
    /// Fails if a port is in use, if a node does not start, or on Ctrl-C. No node is left running.
    pub(super) fn start(lab: &'a Lab) -> anyhow::Result<Supervisor<'a>> {
        for node in &lab.nodes {
            if let Err(error) = check_ports(&node.location) {
                bail!("{error:#}; stop the program that uses it, which may be this lab");
            }
        }
        partition::discard(lab)?;

        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
        }

        let mut supervisor = Supervisor {
            lab,
            program: env::current_exe().context("failed to locate this executable")?,
            processes: Vec::new(),
            interrupted,
            lines: None,
        };

        print::note(&format!("starting the nodes in {}", lab.dir.display()));
        supervisor.start_nodes(&lab.nodes)?;
        supervisor.wait_until_linked()?;
        Ok(supervisor)
    }

    /// Starts `nodes`, which must not be running, and waits until they serve their APIs.
    pub(super) fn start_nodes(
        &mut self,
        nodes: impl IntoIterator<Item = &'a Node>,
    ) -> anyhow::Result<()> {
        let first = self.processes.len();
        for node in nodes {
            let process = self.spawn(node)?;
            self.processes.push(process);
        }

        for process in &mut self.processes[first..] {
            process.wait_until_serving(&self.interrupted)?;
        }
        Ok(())
    }

    /// Kills `node` and waits for its exit. It stays down until [`Supervisor::start_nodes`].
    pub(super) fn kill(&mut self, node: &Node) -> io::Result<()> {
        for mut process in self.processes.extract_if(.., |it| it.node.key == node.key) {
            process.signal(Signal::KILL);
            process.child.wait()?;
        }
        Ok(())
    }

    /// Fails if the user has pressed Ctrl-C, or if a node has exited by itself.
    pub(super) fn ensure_running(&mut self) -> anyhow::Result<()> {
        self.ensure_not_interrupted()?;
        for process in &mut self.processes {
            if let Some(status) = process.child.try_wait()? {
                let log = process.log_path.display();
                bail!("{} has exited ({status}); see {log}", process.node.name());
            }
        }
        Ok(())
    }

    /// Prints the console links and supervises the nodes until SIGINT, SIGTERM or SIGHUP. Fails if no node is left.
    pub(super) fn run(&mut self, out: &mut Printer) -> anyhow::Result<()> {
        self.print_links(out)?;

        // A background job that reads from its terminal is suspended.
        let is_foreground = tcgetpgrp(io::stdin()).is_ok_and(|group| group == getpgrp());
        let renewal = if is_foreground {
            "Press Enter for new links".to_owned()
        } else {
            let dir = self.lab.nodes[0].location.dir.display();
            format!("For a new one, run `vatra console --dir {dir}`")
        };
        print::note(&format!(
            "\nEach link signs in once, within a minute. {renewal}. Ctrl-C stops the lab."
        ));

        while !self.is_interrupted() {
            self.handle_exits()?;
            if is_foreground && self.next_line().is_ok() {
                self.print_links(out)?;
            }
            thread::sleep(POLL_INTERVAL);
        }

        Ok(())
    }

    /// Supervises the nodes until the user presses Enter or standard input ends. Fails on Ctrl-C.
    pub(super) fn wait_for_enter(&mut self) -> anyhow::Result<()> {
        while self.next_line() == Err(TryRecvError::Empty) {
            self.ensure_not_interrupted()?;
            self.handle_exits()?;
            thread::sleep(POLL_INTERVAL);
        }

        Ok(())
    }

    /// Prints the process ID and a new sign-in link for each running node.
    pub(super) fn print_links(&self, out: &mut Printer) -> anyhow::Result<()> {
        let mut nodes = Vec::new();
        for process in &self.processes {
            let link = SignInLink::request(&process.node.api);
            nodes.push(RunningNode {
                location: &process.node.location,
                pid: process.child.id(),
                console: link.ok().map(|link| link.address),
            });
        }

        if out.is_json() {
            out.json_line(&json!({"nodes": nodes}))?;
            return Ok(());
        }

        let mut rows = Vec::new();
        for node in nodes {
            rows.push(vec![
                node.location.name.clone(),
                node.pid.to_string(),
                node.console.unwrap_or_else(|| "unavailable".to_owned()),
            ]);
        }
        out.line(&print::wide_table(&["node", "pid", "console"], rows))?;
        Ok(())
    }

    /// Returns a command that runs this executable.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.stdin(Stdio::null());
        command
    }

    /// Fails if the user has pressed Ctrl-C.
    pub(super) fn ensure_not_interrupted(&self) -> anyhow::Result<()> {
        ensure!(!self.is_interrupted(), Interrupted);
        Ok(())
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    fn next_line(&mut self) -> Result<(), TryRecvError> {
        self.lines.get_or_insert_with(read_lines).try_recv()
    }

    fn spawn(&self, node: &'a Node) -> anyhow::Result<Process<'a>> {
        let log_path = self.lab.dir.join(format!("{}.log", node.name()));
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log_path)
            .with_context(|| format!("failed to open {}", log_path.display()))?;

        let child = self
            .command()
            .args(["node", "run", "--supervisor"])
            .arg(std::process::id().to_string())
            .arg("--dir")
            .arg(&node.location.dir)
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C must reach only the supervisor, which would otherwise report each node's exit.
            .process_group(0)
            .spawn()
            .with_context(|| format!("failed to start {}", node.name()))?;

        Ok(Process {
            node,
            child,
            log_path,
            started: Instant::now(),
        })
    }

    fn wait_until_linked(&self) -> anyhow::Result<()> {
        let started = Instant::now();
        for node in &self.lab.nodes {
            while !reaches_whole_lab(self.lab, node) {
                self.ensure_not_interrupted()?;
                if started.elapsed() > LINK_TIMEOUT {
                    print::warning(&format!(
                        "{} does not reach all other nodes; run `vatra doctor --dir {}`",
                        node.name(),
                        node.location.dir.display()
                    ));
                    break;
                }
                thread::sleep(POLL_INTERVAL);
            }
        }

        Ok(())
    }

    /// Restarts the nodes that have crashed, and forgets those that were stopped or cannot start.
    ///
    /// A node starts without its drill. Restarting one node at a time ensures that the other end of each cut link is
    /// either down or still refuses it.
    fn handle_exits(&mut self) -> anyhow::Result<()> {
        for index in (0..self.processes.len()).rev() {
            let process = &mut self.processes[index];
            let node = process.node;
            let Some(status) = process.child.try_wait()? else {
                continue;
            };

            let name = node.name();
            if status.success() {
                let dir = node.location.dir.display();
                print::note(&format!(
                    "{name} has stopped; start it with `vatra node run --dir {dir}`, and repeat any partition"
                ));
                self.processes.remove(index);
            } else if process.started.elapsed() >= RESTART_INTERVAL {
                print::warning(&format!("{name} exited ({status})"));
                self.restart(index);
            }
        }

        ensure!(
            !self.processes.is_empty(),
            "all nodes that this command started have stopped"
        );
        Ok(())
    }

    /// Replaces the process at `index`, which has exited, or removes it if the node cannot start.
    fn restart(&mut self, index: usize) {
        let node = self.processes.remove(index).node;
        let mut process = match self.spawn(node) {
            Ok(process) => process,
            Err(error) => return print::error(&format!("{error:#}")),
        };

        let serving = process.wait_until_serving(&self.interrupted);
        match serving.and_then(|()| partition::reapply(self.lab, node)) {
            Ok(()) => print::note(&format!(
                "restarted {} with PID {}",
                node.name(),
                process.child.id()
            )),
            Err(error) => print::error(&format!("{error:#}")),
        }

        // An exit code during startup means that the node needs repair. If a signal killed it, try again.
        let needs_repair =
            matches!(process.child.try_wait(), Ok(Some(status)) if status.code().is_some());
        if !needs_repair {
            self.processes.insert(index, process);
        }
    }
}

impl Drop for Supervisor<'_> {
    fn drop(&mut self) {
        for process in &mut self.processes {
            process.signal(Signal::TERM);
            // A tester may have frozen the node.
            process.signal(Signal::CONT);
        }

        let started = Instant::now();
        for process in &mut self.processes {
            while process.is_running() {
                if started.elapsed() > STOP_TIMEOUT {
                    process.signal(Signal::KILL);
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
    }
}

/// Fails, naming the port, unless `node` can listen on its addresses.
pub(super) fn check_ports(node: &NodeLocation) -> anyhow::Result<()> {
    let describe = |protocol: &str, address: SocketAddr, error: io::Error| {
        let name = &node.name;
        if error.kind() == ErrorKind::AddrInUse {
            anyhow::anyhow!("{protocol} port {} for {name} is in use", address.port())
        } else {
            anyhow::anyhow!("{name} cannot listen on {address}: {error}")
        }
    };

    UdpSocket::bind(node.mesh).map_err(|error| describe("UDP", node.mesh, error))?;
    for address in [node.mesh, node.api] {
        TcpListener::bind(address).map_err(|error| describe("TCP", address, error))?;
    }

    Ok(())
}

/// One line of the output of `vatra lab up`.
#[derive(Serialize)]
struct RunningNode<'a> {
    #[serde(flatten)]
    location: &'a NodeLocation,
    pid: u32,
    /// Sign-in link, or `None` if the node did not provide one.
    console: Option<String>,
}

struct Process<'a> {
    node: &'a Node,
    child: Child,
    log_path: PathBuf,
    started: Instant,
}

impl Process<'_> {
    fn wait_until_serving(&mut self, interrupted: &AtomicBool) -> anyhow::Result<()> {
        let name = self.node.name();
        let log = self.log_path.display();
        while let Err(error) = self.node.status() {
            ensure!(!interrupted.load(Ordering::Relaxed), Interrupted);
            if let Some(status) = self.child.try_wait()? {
                bail!("{name} failed to start ({status}); see {log}");
            }

            if !error.is_transient() || self.started.elapsed() > START_TIMEOUT {
                bail!("{name} is not usable: {error}; see {log}");
            }
            thread::sleep(POLL_INTERVAL);
        }

        Ok(())
    }

    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn signal(&mut self, signal: Signal) {
        // Once a child has been reaped, its ID may belong to another process.
        if self.is_running() {
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }
}

/// Returns whether `node` reaches all nodes of the lab, directly or through relays.
fn reaches_whole_lab(lab: &Lab, node: &Node) -> bool {
    let Ok(status) = node.status() else {
        return false;
    };

    let mut reachable = vec![node.key];
    for peer in status.members.iter().flat_map(|member| &member.nodes) {
        if peer.reachability != Reachability::Unreachable {
            reachable.push(peer.node);
        }
    }

    lab.nodes.iter().all(|other| reachable.contains(&other.key))
}

/// Reads standard input on a new thread, and sends a message for each line.
fn read_lines() -> Receiver<()> {
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || {
        for line in io::stdin().lines() {
            if line.is_err() || sender.send(()).is_err() {
                break;
            }
        }
    });

    receiver
}
