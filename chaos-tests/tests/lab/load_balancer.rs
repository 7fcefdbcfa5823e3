//! A site of three nodes behind a real HAProxy, with the configuration that is shipped.

use std::fs::{self, File};
use std::io::{ErrorKind, Write, read_to_string};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use chaos_tests::clients::{run, source_path};
use chaos_tests::lab::faults::set_writable;
use chaos_tests::lab::{Lab, LabConfig, text};
use chaos_tests::prerequisites::has_programs;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};

use crate::site_lab::{SECONDS_MAX, SiteLab, alert};

const NODES: usize = 3;
/// The index of the only running node of the other member.
const OTHER_MEMBER: usize = NODES;
/// The balancer's log, in the lab's directory.
const HAPROXY_LOG: &str = "haproxy.log";
/// The balancer's limits for one address, as the manual states them.
const CONNECTIONS_MAX: usize = 2000;
const CONNECTIONS_ACCEPTED_MAX: usize = 2500;

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Site {
    lab: Lab,
    address: SocketAddr,
    url: String,
    /// The TLS address of each node.
    node_addresses: Vec<SocketAddr>,
    certificate: PathBuf,
    /// A token that every node accepts.
    token: String,
    /// The shipped configuration, with the lab's addresses and files.
    config: String,
    haproxy: Process,
}

/// Waits until `node` passes the balancer's check for a node that reaches another member.
fn wait_connected(lab: &Lab, node: usize) -> Result<()> {
    let client = lab.client(node);
    lab.wait_until(SECONDS_MAX, "a link to the other member", || {
        Ok(client.get("/readyz?connected=true")?.status == 200)
    })?;
    Ok(())
}

/// Starts HAProxy with `config`, a socket for its statistics and further `options`.
fn start_haproxy(lab: &Lab, config: &str, options: &[&str]) -> Result<Process> {
    let path = lab.dir().join("haproxy.cfg");
    let socket = lab.dir().join("stats.sock");
    fs::write(&path, format!("global\n stats socket {socket:?}\n{config}"))?;

    let log = File::options()
        .create(true)
        .append(true)
        .open(lab.dir().join(HAPROXY_LOG))?;
    let haproxy = Command::new("haproxy")
        .arg("-f")
        .arg(path)
        .args(options)
        .stdout(log)
        .spawn()?;
    Ok(Process(haproxy))
}

impl Site {
    /// Starts the site and its balancer, or returns `None` if a program is not installed.
    fn start() -> Result<Option<Site>> {
        if !has_programs(&["haproxy", "openssl", "curl"]) {
            return Ok(None);
        }

        let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_site_size(NODES))?;
        let certificate = lab.dir().join("certificate.pem");
        let key = lab.dir().join("certificate.pem.key");
        run(Command::new("openssl")
            .args([
                "req",
                "-x509",
                "-newkey",
                "ed25519",
                "-nodes",
                "-subj",
                "/CN=vatra.cert.example",
            ])
            .args([
                "-addext",
                "subjectAltName=DNS:vatra.cert.example,IP:127.0.0.1",
            ])
            .args(["-addext", "basicConstraints=CA:FALSE"])
            .arg("-out")
            .arg(&certificate)
            .arg("-keyout")
            .arg(&key))?;

        let address = lab.spare_address()?;
        let socket = lab.dir().join("haproxy.sock");
        let mut config = fs::read_to_string(source_path("../deploy/haproxy.cfg"))?
            .replace("bind :443", &format!("bind {address}"))
            .replace("/run/haproxy-vatra.sock", &socket.display().to_string())
            .replace(
                "/etc/haproxy/vatra-ca.pem",
                &certificate.display().to_string(),
            )
            .replace("/etc/haproxy/vatra.pem", &certificate.display().to_string());

        let created = lab.json(0, "token add --name desk --role contributor")?;
        let mut node_addresses = Vec::new();
        for node in 0..NODES {
            if node > 0 {
                let hash = text(&created, "sha256");
                lab.json(
                    node,
                    &format!("token add --name desk --role contributor --sha256 {hash}"),
                )?;
            }

            let listen = lab.spare_address()?;
            let path = lab.node(node).dir().join("node.toml");
            let tls = format!(
                "\n[api.tls]\nlisten = \"{listen}\"\ncertificate_file = {certificate:?}\nkey_file = {key:?}\n"
            );
            fs::write(&path, fs::read_to_string(&path)? + &tls)?;
            config = config.replace(&format!("192.0.2.1{}:4443", node + 1), &listen.to_string());
            node_addresses.push(listen);
            lab.start(node)?;
        }
        lab.start(OTHER_MEMBER)?;
        let lab = SiteLab::form_group(lab, NODES)?.lab;

        // HAProxy closes the requests of a node whose check fails, so no node may still be starting.
        for node in 0..NODES {
            wait_connected(&lab, node)?;
        }

        let haproxy = start_haproxy(&lab, &config, &[])?;
        let site = Site {
            lab,
            address,
            url: format!("https://{address}"),
            node_addresses,
            certificate,
            token: text(&created, "token"),
            config,
            haproxy,
        };

        site.wait_for_node("ua-1")?;
        Ok(Some(site))
    }

    /// Restarts the balancer with an empty log and the shipped configuration, in which each of the `replacements` has been made.
    fn restart_balancer(&mut self, replacements: &[(&str, &str)]) -> Result<()> {
        let mut config = self.config.clone();
        for (old, new) in replacements {
            ensure!(config.contains(old), "haproxy.cfg lacks {old}");
            config = config.replace(old, new);
        }

        self.haproxy.0.kill()?;
        self.haproxy.0.wait()?;
        fs::remove_file(self.lab.dir().join(HAPROXY_LOG))?;

        self.haproxy = start_haproxy(&self.lab, &config, &[])?;
        self.wait_for_node("ua-1")
    }

    /// Reloads the balancer with the shipped configuration.
    fn reload_balancer(&mut self) -> Result<()> {
        // A process hands over its tables only after it has stopped waiting for those of a predecessor.
        self.lab
            .wait_until(SECONDS_MAX, "synchronised tables", || {
                let mut socket = UnixStream::connect(self.lab.dir().join("stats.sock"))?;
                socket.write_all(b"show peers\n")?;
                Ok(read_to_string(socket)?.contains("resync_timeout=<PAST>"))
            })?;

        let pid = self.haproxy.0.id().to_string();
        let new = start_haproxy(&self.lab, &self.config, &["-sf", &pid])?;
        let mut old = std::mem::replace(&mut self.haproxy, new);
        self.lab.wait_until(SECONDS_MAX, "the reload", || {
            Ok(old.0.try_wait()?.is_some())
        })?;
        Ok(())
    }

    /// Sends a request through the balancer with the bearer `token` and further `options` of curl. Fails unless it succeeds.
    fn request(&self, token: &str, path: &str, options: &[&str]) -> Result<Value> {
        let body = run(Command::new("curl")
            .args([
                "--silent",
                "--show-error",
                "--fail-with-body",
                "--max-time",
                "20",
                "--noproxy",
                "*",
            ])
            .arg("--cacert")
            .arg(&self.certificate)
            .args(["--header", &format!("Authorization: Bearer {token}")])
            .args(options)
            .arg(format!("{}{path}", self.url)))?;
        Ok(serde_json::from_str(&body)?)
    }

    /// Sends a request for each URL in curl's pattern `url`, and returns the statuses. 0 stands for no response.
    fn statuses(&self, url: &str, options: &[&str]) -> Result<Vec<u16>> {
        let output = Command::new("curl")
            .args(["--silent", "--max-time", "20", "--noproxy", "*"])
            .args([
                "--no-progress-meter",
                "--write-out",
                "%{stderr}%{http_code} ",
            ])
            .arg("--cacert")
            .arg(&self.certificate)
            .args(options)
            .arg(url)
            .output()?;

        let mut statuses = Vec::new();
        for status in String::from_utf8(output.stderr)?.split_whitespace() {
            statuses.push(status.parse()?);
        }
        Ok(statuses)
    }

    /// Waits until one line of the balancer's log contains all `parts`, and returns the whole log.
    fn wait_for_log(&self, parts: &[&str]) -> Result<String> {
        let path = self.lab.dir().join(HAPROXY_LOG);
        self.lab.wait_until(SECONDS_MAX, &parts.join(" "), || {
            let log = fs::read_to_string(&path)?;
            Ok(log
                .lines()
                .any(|line| parts.iter().all(|part| line.contains(part))))
        })?;
        Ok(fs::read_to_string(&path)?)
    }

    /// Returns the value of the browser's routing cookie.
    fn cookie(&self) -> Result<String> {
        let jar = fs::read_to_string(self.lab.dir().join("cookies"))?;
        let line = jar.lines().find_map(|line| line.split_once("vatra_node\t"));
        let (_, value) = line.context("no routing cookie")?;
        Ok(value.to_owned())
    }

    /// Returns the node that serves an API token if the routing cookie is `value`.
    fn node_for_cookie(&self, value: &str) -> Result<String> {
        let header = format!("Cookie: vatra_node={value}");
        let me = self.request(&self.token, "/api/v1/me", &["--header", &header])?;
        Ok(text(&me, "node"))
    }

    /// Publishes an alert through the balancer under the idempotency key `key`, and returns its ID.
    fn publish(&self, key: &str) -> Result<String> {
        let header = format!("Idempotency-Key: {key}");
        let draft = alert("Grid", "green").to_string();
        let options = ["--header", &header, "--json", &draft];
        let written = self.request(&self.token, "/api/v1/alerts", &options)?;
        Ok(text(&written, "id"))
    }

    /// Waits until the node `name` gets the requests of clients without a session.
    fn wait_for_node(&self, name: &str) -> Result<()> {
        self.lab.wait_until(SECONDS_MAX, name, || {
            Ok(self
                .request(&self.token, "/api/v1/me", &[])
                .is_ok_and(|me| me["node"] == name))
        })?;
        Ok(())
    }

    /// Sends a request as a browser does, with the cookies of the earlier ones.
    fn browse(&self, token: &str, path: &str, options: &[&str]) -> Result<Value> {
        let jar = self.lab.dir().join("cookies").display().to_string();
        let origin = format!("Origin: {}", self.url);
        let browser = ["--cookie", &jar, "--cookie-jar", &jar, "--header", &origin];
        self.request(token, path, &[&browser, options].concat())
    }

    /// Signs in as the console does, and returns the session.
    fn sign_in(&self) -> Result<String> {
        let code = self.request(&self.token, "/api/v1/login-codes", &["--request", "POST"])?;
        let body = json!({"code": code["code"]}).to_string();
        Ok(text(
            &self.browse("", "/login", &["--json", &body])?,
            "token",
        ))
    }
}

#[test]
fn requests_avoid_an_isolated_node_and_a_session_stays_on_its_own() -> Result<()> {
    let Some(mut site) = Site::start()? else {
        return Ok(());
    };
    site.restart_balancer(&[("date(86400)", "date(0)")])?;
    site.sign_in()?;
    let expired_cookie = site.cookie()?;

    site.reload_balancer()?;
    site.wait_for_node("ua-1")?;
    let session = site.sign_in()?;
    let cookie = site.cookie()?;

    let siblings = [
        site.lab.client(1).status()?["node"].take(),
        site.lab.client(2).status()?["node"].take(),
    ];
    let cut = json!({"members": "all", "nodes": siblings, "seconds": 600, "reason": "test"});
    site.lab
        .client(0)
        .post("/api/v1/links/cut", &cut)?
        .expect_status(200)?;
    site.wait_for_node("ua-2")?;
    assert_eq!(site.browse(&session, "/api/v1/me", &[])?["node"], "ua-1");

    // No other value reaches the isolated node, although it is the first that is ready.
    let (expiry, random) = cookie.split_once('-').context("no expiry")?;
    assert!(!expired_cookie.contains(random), "{expired_cookie}");
    for guess in [
        expired_cookie,
        "kyiv-1".to_owned(),
        "kyiv-3".to_owned(),
        String::new(),
        format!("{expiry}-"),
        format!("{expiry}-{}", "0".repeat(random.len())),
        format!("{}-{random}", expiry.parse::<u64>()? + 1),
    ] {
        assert_eq!(site.node_for_cookie(&guess)?, "ua-2", "{guess}");
    }

    // A reload keeps the session.
    site.reload_balancer()?;
    site.wait_for_node("ua-2")?;
    assert_eq!(site.browse(&session, "/api/v1/me", &[])?["node"], "ua-1");

    // The cookie of the earlier session must not send the next sign-in to the wrong node.
    let session = site.sign_in()?;
    assert_eq!(site.browse(&session, "/api/v1/me", &[])?["node"], "ua-2");

    site.lab.node_mut(OTHER_MEMBER).kill()?;
    site.wait_for_node("ua-1")?;
    assert_eq!(site.browse(&session, "/api/v1/me", &[])?["node"], "ua-2");

    // A new process takes each node for connected until its first check, which then closes the requests at that node.
    site.restart_balancer(&[])?;
    for node in 1..=NODES {
        site.wait_for_log(&[&format!("connected/kyiv-{node} is DOWN")])?;
    }

    // Another process with the same file does not know the value, so it cannot be derived from the file.
    assert_eq!(site.node_for_cookie(&site.cookie()?)?, "ua-1");
    Ok(())
}

#[test]
fn balancer_hides_readiness_and_queries_and_requires_tls_1_3() -> Result<()> {
    let Some(site) = Site::start()? else {
        return Ok(());
    };
    let node = format!("https://{}", site.node_addresses[0]);
    let live = format!("{}/livez", site.url);

    assert_eq!(site.statuses(&live, &["--tlsv1.3"])?, [200]);
    assert_eq!(site.statuses(&live, &["--tls-max", "1.2"])?, [0]);

    let mut accepted = 0;
    for target in [
        "/readyz",
        "/readyz?connected=true",
        "/readyz?x=%zz",
        "/readyz#x",
        "/readyz/",
        "//readyz",
        "/./readyz",
        "/livez/../readyz",
        "/%72eadyz",
        "/READYZ",
        "https://127.0.0.1/readyz",
        "HTTP://user@127.0.0.1/readyz",
        "1://127.0.0.1/readyz",
        "a~b://127.0.0.1/readyz",
        "://127.0.0.1/readyz",
    ] {
        for method in ["--get", "--head"] {
            let options = [method, "--request-target", target, "-H", "Host: 127.0.0.1"];
            if site.statuses(&node, &options)? == [200] {
                accepted += 1;
                let status = site.statuses(&site.url, &options)?;
                assert!(matches!(status[..], [400 | 403]), "{target}: {status:?}");
            }
        }
    }
    assert!(accepted >= 10, "{accepted}");

    // A request that is served, one that the node refuses, one that the balancer refuses, and a malformed one.
    for (target, status) in [
        ("/livez?token=SECRET", 200),
        ("https://user:SECRET@127.0.0.1/livez?token=SECRET", 200),
        ("/api/v1/me?token=SECRET", 401),
        ("/readyz?token=SECRET", 403),
        ("/livez?token=SECRET malformed", 400),
    ] {
        let options = [
            "--interface",
            "127.0.0.9",
            "--request-target",
            target,
            "-H",
            "Host: 127.0.0.1",
        ];
        assert_eq!(site.statuses(&site.url, &options)?, [status], "{target}");
        let log = site.wait_for_log(&["127.0.0.9:", &format!(" {status} ")])?;
        assert!(!log.contains("SECRET"), "{log}");
    }
    Ok(())
}

/// Connects to `address` until `count` connections are open.
///
/// The balancer closes idle connections after ten seconds. At its limit, it also rejects one for each finished request
/// that it still counts.
fn fill_connections(
    connections: &mut Vec<TcpStream>,
    count: usize,
    address: SocketAddr,
) -> Result<()> {
    connections.retain(|connection| {
        let read = connection.peek(&mut [0]);
        read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    });

    while connections.len() < count {
        let connection = TcpStream::connect(address)?;
        connection.set_nonblocking(true)?;
        connections.push(connection);
    }
    Ok(())
}

#[test]
fn limits_stop_one_address_and_pass_a_storm_and_a_desk() -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;

    let Some(mut site) = Site::start()? else {
        return Ok(());
    };
    let live = format!("{}/livez", site.url);
    let alarms = format!("{}/api/v1/imports/alertmanager", site.url);
    let flooder = ["--interface", "127.0.0.9"];

    // The balancer counts these requests but responds to them itself, which keeps the test cheap.
    let storm = format!("{}/readyz?[1-5000]", site.url);
    assert_eq!(site.statuses(&storm, &flooder)?, [403; 5000]);

    // A desk of 300 browsers opens six connections for each.
    let mut connections = Vec::new();
    for (count, status) in [
        (300 * 6, 200),
        (CONNECTIONS_MAX, 429),
        (CONNECTIONS_ACCEPTED_MAX, 0),
    ] {
        site.lab
            .wait_until(SECONDS_MAX, &format!("status {status}"), || {
                fill_connections(&mut connections, count, site.address)?;
                Ok(site.statuses(&live, &[])? == [status])
            })?;
    }
    assert_eq!(site.statuses(&live, &["--interface", "127.0.0.8"])?, [200]);

    drop(connections);
    site.wait_for_node("ua-1")?;

    // A loaded machine cannot reach the shipped rates, so scale them down.
    site.restart_balancer(&[
        ("req_rate gt 20000", "req_rate gt 20"),
        ("conn_rate gt 25000", "conn_rate gt 25"),
    ])?;
    let flood = format!("{}/livez?token=SECRET[1-50]", site.url);
    let statuses = site.statuses(&flood, &flooder)?;
    assert_eq!(statuses[..20], [200; 20]);
    assert_eq!(statuses.last(), Some(&429));
    assert_eq!(site.statuses(&alarms, &flooder)?, [503]);

    let log = site.wait_for_log(&["127.0.0.9:", " 429 "])?;
    assert!(!log.contains("SECRET"), "{log}");

    let reconnecting = [&flooder[..], &["--header", "Connection: close"]].concat();
    assert_eq!(site.statuses(&flood, &reconnecting)?.last(), Some(&0));
    assert_eq!(site.statuses(&live, &["--interface", "127.0.0.8"])?, [200]);

    // A request that has been admitted is not counted or refused again when it is retried through an internal socket.
    for name in ["haproxy.sock", "haproxy.sock.2"] {
        let mut socket = UnixStream::connect(site.lab.dir().join(name))?;
        socket.write_all(b"PROXY TCP4 127.0.0.9 127.0.0.1 50000 443\r\n")?;
        socket.write_all(b"GET /livez HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n")?;
        let response = read_to_string(socket)?;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    Ok(())
}

#[test]
fn isolated_node_takes_over_at_once_from_the_last_connected_one() -> Result<()> {
    let Some(mut site) = Site::start()? else {
        return Ok(());
    };

    let first = site.lab.client(0).status()?["node"].take();
    let cut = json!({"members": "all", "nodes": [first], "seconds": 600, "reason": "test"});
    for node in 1..NODES {
        site.lab
            .client(node)
            .post("/api/v1/links/cut", &cut)?
            .expect_status(200)?;
    }
    site.lab.wait_until(SECONDS_MAX, "two failed checks", || {
        let log = fs::read_to_string(site.lab.dir().join(HAPROXY_LOG))?;
        Ok(log.contains("connected/kyiv-2 is DOWN") && log.contains("connected/kyiv-3 is DOWN"))
    })?;

    // These requests arrive before a health check finds the node gone.
    site.lab.node_mut(0).kill()?;
    let options = ["--interface", "127.0.0.9"];
    site.request(&site.token, "/api/v1/me", &options)?;
    let id = site.publish("first")?;
    let session = site.sign_in()?;

    let read = site.browse(&session, &format!("/api/v1/alerts/{id}"), &[])?;
    assert_eq!(read["title"], "Grid");
    assert_eq!(site.node_for_cookie(&site.cookie()?)?, "ua-2");

    // The line that names the node has the client's address, and not that of the internal socket.
    site.wait_for_log(&["127.0.0.9:", "/kyiv-2 200 "])?;
    Ok(())
}

#[test]
fn rolling_restart_loses_no_acknowledged_write_and_no_event() -> Result<()> {
    let Some(mut site) = Site::start()? else {
        return Ok(());
    };

    let events = site.lab.dir().join("events.ndjson");
    let tail = Command::new(site.lab.binary())
        .args([
            "tail",
            "--name",
            "siem",
            "--from-start",
            "--json",
            "--api",
            &site.url,
        ])
        .env("VATRA_TOKEN", &site.token)
        .env("VATRA_CA", &site.certificate)
        .stdout(File::create(&events)?)
        .spawn()?;
    let _tail = Process(tail);

    let mut routine = Vec::new();
    let mut published = vec![site.publish("first")?];
    site.lab.wait_until(SECONDS_MAX, "the stream", || {
        Ok(fs::metadata(&events)?.len() > 0)
    })?;

    for node in 0..NODES {
        // This write finds the node gone before a health check does.
        site.lab.node_mut(node).stop()?;
        published.push(site.publish(&format!("stopped-{node}"))?);

        // A node is isolated when it starts. If that fails its second check in a row, HAProxy closes the requests that
        // it has already sent there, and the client repeats them.
        site.lab.start(node)?;
        let key = format!("starting-{node}");
        published.push(site.publish(&key).or_else(|_| site.publish(&key))?);

        wait_connected(&site.lab, node)?;
        site.wait_for_node("ua-1")?;
        published.push(site.publish(&format!("connected-{node}"))?);

        // The stream is still open at ua-2, but its acknowledgements now reach ua-1. Exceed their window of 100 events.
        if node == 0 {
            let mut draft = alert("Routine", "green");
            draft["severity"] = json!("minor");
            for _ in 0..110 {
                routine.push(site.lab.client(0).publish(&draft)?.id);
            }

            site.lab.wait_until(SECONDS_MAX, "the routine alerts", || {
                let received = fs::read_to_string(&events)?;
                Ok(routine.iter().all(|id| received.contains(id)))
            })?;
        }
    }
    published.extend(routine);

    site.lab.wait_until(
        SECONDS_MAX,
        "every alert in the stream and at the other member",
        || {
            let received = fs::read_to_string(&events)?;
            let is_stored = site.lab.client(OTHER_MEMBER).alert_count()? == published.len() as u64;
            Ok(is_stored && published.iter().all(|id| received.contains(id)))
        },
    )?;
    Ok(())
}

#[test]
fn site_stays_readable_when_no_node_can_store() -> Result<()> {
    let Some(site) = Site::start()? else {
        return Ok(());
    };
    let id = site.lab.client(0).publish(&alert("Grid", "green"))?.id;
    site.lab.wait_converged(&[0, 1, 2], SECONDS_MAX)?;

    // The requests move on with each failure, and return to the first node once all have failed.
    for (node, next) in ["ua-2", "ua-3", "ua-1"].into_iter().enumerate() {
        set_writable(site.lab.node(node).pid(), false)?;
        site.lab
            .client(node)
            .post("/api/v1/alerts", &alert("Water", "green"))?
            .expect_status(507)?;
        site.wait_for_node(next)?;
    }

    let read = site.request(&site.token, &format!("/api/v1/alerts/{id}"), &[])?;
    assert_eq!(read["title"], "Grid");
    Ok(())
}

#[test]
fn requests_avoid_a_node_without_the_current_sealing_key() -> Result<()> {
    let Some(mut site) = Site::start()? else {
        return Ok(());
    };

    site.sign_in()?;
    let cookie = site.cookie()?;

    let member = site.lab.keys_of("ua");
    let rekeyed = site
        .lab
        .json(1, &format!("member rekey --member {member}"))?;
    site.wait_for_node("ua-2")?;

    // A desk that stayed on its node would not see the new sealed alerts.
    site.lab.wait_until(SECONDS_MAX, "the desk to move", || {
        let node = site.node_for_cookie(&cookie);
        Ok(node.is_ok_and(|node| node == "ua-2"))
    })?;

    // The preference also holds while the whole site is isolated.
    site.lab.node_mut(OTHER_MEMBER).kill()?;
    site.wait_for_log(&["connected/kyiv-2 is DOWN"])?;
    assert_eq!(
        site.request(&site.token, "/api/v1/me", &[])?["node"],
        "ua-2"
    );

    // Without a node that has the key, the others still serve.
    site.lab.node_mut(1).kill()?;
    site.wait_for_log(&["complete/kyiv-2 is DOWN"])?;
    site.wait_for_node("ua-1")?;

    let keys = site.lab.node(2).dir().join("sealing");
    fs::copy(text(&rekeyed, "file"), keys.join("sealing-new.key"))?;
    site.wait_for_node("ua-3")
}
