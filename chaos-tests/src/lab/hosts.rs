//! Nodes on separate hosts: network namespaces joined by virtual cables, with the kernel's own routing, NAT and firewalls.
//!
//! The WAN emulator models the quality of a path. This module is for tests that depend on the topology of a network.

use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::process::Command;
use std::{fs, thread};

use anyhow::{Context, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::system::{Namespace, command, execute, in_new_namespaces};
use super::{Lab, cli};
use crate::prerequisites::{has_programs, skip_outside_ci};

/// Environment variable that marks the copy of a test that runs in private namespaces.
const ISOLATED: &str = "VATRA_LAB_ISOLATED";
/// Time limit of an isolated test, in seconds.
const SECONDS_MAX: u64 = 170;

/// Runs the calling test again as root in private network, mount and PID namespaces, where it executes `test`.
///
/// Everything that `test` starts ends with it. `programs` are the programs that it needs in addition to `ip` and `nft`.
///
/// # Errors
///
/// Fails if `test` fails. If namespaces or programs are unavailable, it fails in CI and reports a skip elsewhere.
pub fn isolated(
    programs: &[&str],
    test: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if std::env::var_os(ISOLATED).is_some() {
        execute(&mut command("ip link set lo up"))?;
        return test();
    }
    if !has_programs(&["ip", "nft"]) || !has_programs(programs) {
        return Ok(());
    }

    let probe = "ip link add name v0 type veth; nft add table ip t";
    if let Err(error) = execute(in_new_namespaces(30).args(["sh", "-ec", probe])) {
        skip_outside_ci(format_args!(
            "no network namespaces; run as root, or allow user namespaces: {error:#}"
        ));
        return Ok(());
    }

    // The test harness names each thread after its test.
    let name = thread::current()
        .name()
        .context("the thread has no name")?
        .to_owned();
    let mut copy = in_new_namespaces(SECONDS_MAX);
    copy.arg(std::env::current_exe()?)
        .args(["--exact", &name, "--nocapture", "--include-ignored"])
        .env(ISOLATED, "1");
    for variable in ["HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"] {
        copy.env_remove(variable);
    }

    let output = copy.output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(
        output.status.success() && text.contains(" 1 passed"),
        "{text}"
    );

    print!("{text}");
    Ok(())
}

/// A host or router with its own network stack. Use it only inside [`isolated`].
pub struct Host {
    name: String,
    namespace: Namespace,
}

impl Host {
    /// Creates a host that has only a loopback interface and forwards packets. `name` has at most 10 characters.
    pub fn new(name: &str) -> anyhow::Result<Host> {
        let host = Host {
            name: name.to_owned(),
            namespace: Namespace::new("net")?,
        };
        host.sh(
            "ip link set lo up; cd /proc/sys/net/ipv4; echo 1 > ip_forward
                 for name in all default; do echo 0 > conf/$name/rp_filter; done",
        )?;
        Ok(host)
    }

    /// Creates a host whose `eth0` and default route lead to `router`. See [`Host::attach`].
    pub fn behind(router: &Host, name: &str, network: &str) -> anyhow::Result<Host> {
        let host = Host::new(name)?;
        host.attach(router, "eth0", network)?;
        host.sh(&format!("ip route add default via {network}.1"))?;
        Ok(host)
    }

    /// Connects the new interface `device` to `router`, where the interface is named `HOST-DEVICE`.
    ///
    /// `network` is the first three octets of an IPv4 network. The router gets address 1 in it, and this host address 2.
    pub fn attach(&self, router: &Host, device: &str, network: &str) -> anyhow::Result<()> {
        let far = format!("{}-{device}", self.name);
        self.sh(&format!(
            "ip link add {device} type veth peer name {far} netns {}",
            router.namespace.pid()
        ))?;

        for (host, device, address) in [(self, device, 2), (router, &far, 1)] {
            // Without the limit on segmentation offload, a filter would see several packets as one.
            host.sh(&format!(
                "ip address add {network}.{address}/24 dev {device}; ip link set {device} gso_max_segs 1 up"
            ))?;
        }
        Ok(())
    }

    /// Builds a command from space-separated words, to be run on this host.
    pub fn command(&self, words: &str) -> Command {
        self.namespace.command(words)
    }

    /// Runs a shell script on this host and returns its standard output.
    pub fn sh(&self, script: &str) -> anyhow::Result<String> {
        execute(self.command("sh -ec").arg(script))
    }

    /// Atomically replaces the nftables rules at `hook`, and resets their counters. Rules are separated by semicolons.
    ///
    /// The hooks `prerouting` and `postrouting` are for NAT, and the others filter.
    pub fn nft(&self, hook: &str, rules: &str) -> anyhow::Result<()> {
        let kind = if hook.ends_with("routing") {
            "nat"
        } else {
            "filter"
        };
        let chain = format!("chain c {{ type {kind} hook {hook} priority 0; {rules}\n}}");
        let script = format!(
            "table ip t_{hook}; delete table ip t_{hook}; table ip t_{hook} {{ {chain}\n}}"
        );
        execute(self.command("nft").arg(script)).map(drop)
    }

    /// Returns the bytes counted by the first `counter` statement at `hook`.
    pub fn counted_bytes(&self, hook: &str) -> anyhow::Result<u64> {
        let table = self.sh(&format!("nft list table ip t_{hook}"))?;
        Ok(table
            .split_whitespace()
            .skip_while(|word| *word != "bytes")
            .nth(1)
            .context("no counter")?
            .parse()?)
    }

    /// Makes node `index` run on this host. Its API stays available to the test and the CLI, whatever the host's firewall.
    pub fn install(&self, lab: &mut Lab, index: usize) -> anyhow::Result<()> {
        let api = lab.node(index).api();
        let listener = TcpListener::bind(api)?;
        self.spawn(move || {
            for client in listener.incoming().flatten() {
                thread::spawn(move || forward(&client, &TcpStream::connect(api)?));
            }
        })?;

        lab.node_mut(index).set_launcher(&[
            "nsenter",
            "--net",
            "--target",
            &self.namespace.pid().to_string(),
        ]);
        Ok(())
    }

    /// Runs `work` on a thread whose new sockets belong to this host.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> anyhow::Result<thread::JoinHandle<T>> {
        let namespace = fs::File::open(format!("/proc/{}/ns/net", self.namespace.pid()))?;
        Ok(thread::spawn(move || {
            let entered =
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
            entered.expect("root can enter a namespace that it has created");
            work()
        }))
    }
}

/// Copies bytes in both directions until both have ended.
fn forward(client: &TcpStream, server: &TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let copied = io::copy(&mut from, &mut to).map(drop);
        to.shutdown(Shutdown::Write).and(copied)
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(client, server));
        copy(server, client)
    })
}

/// A founding member: its code, the host of its first node, and its addresses in the charter.
pub struct Founder<'a>(pub &'a str, pub &'a Host, pub &'a [&'a str]);

impl Lab {
    /// Founds a federation with the documented commands, without starting its nodes. They listen on port 4100.
    ///
    /// The lab has ports for `siblings` more nodes.
    pub fn found(founders: &[Founder<'_>], siblings: usize) -> anyhow::Result<Lab> {
        let mut lab = Lab::empty(founders.len() + siblings, None)?;
        let codes = Vec::from_iter(founders.iter().map(|founder| founder.0.to_lowercase()));
        for (index, (Founder(member, _, addresses), code)) in
            founders.iter().zip(&codes).enumerate()
        {
            let addresses = addresses.join(" --address ");
            let listen = lab.listen_flags(index);
            lab.run_in_dir(&format!(
                "join request --code {member} --name {member} --address {addresses} --dir {code}-1 {listen}"
            ))?;
        }

        let requests = codes.join(".join ");
        lab.run_in_dir(&format!(
            "charter found --federation Test --member {}-keys --out charter {requests}.join",
            codes[0]
        ))?;
        for (Founder(member, host, _), code) in founders.iter().zip(&codes) {
            lab.run_in_dir(&format!("join accept charter --dir {code}-1"))?;
            lab.install(&format!("{code}-1"), member, host)?;
        }

        Ok(lab)
    }

    /// Creates another node of `member` on `host`, without naming its site or its siblings.
    pub fn add_sibling(&mut self, member: &str, name: &str, host: &Host) -> anyhow::Result<()> {
        let code = member.to_lowercase();
        let listen = self.listen_flags(self.len());
        self.run_in_dir(&format!(
            "node init --member {code}-keys --node {name} --dir {name} --charter charter {listen}"
        ))?;
        self.install(name, member, host)
    }

    fn listen_flags(&self, index: usize) -> String {
        format!(
            "--mesh {}:4100 --api {}",
            Ipv4Addr::UNSPECIFIED,
            self.addresses(index).1
        )
    }

    fn install(&mut self, name: &str, member: &str, host: &Host) -> anyhow::Result<()> {
        let index = self.adopt(name, member, &self.dir().join(name))?;
        host.install(self, index)
    }

    fn run_in_dir(&self, words: &str) -> anyhow::Result<()> {
        cli::run(
            Command::new(self.binary())
                .args(words.split(' '))
                .current_dir(self.dir()),
        )?
        .expect_code(0)
        .map(drop)
    }
}
