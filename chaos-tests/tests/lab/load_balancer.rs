//! A site of three nodes behind a real HAProxy, with the configuration that is shipped.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::Result;
use chaos_tests::clients::{run, scripts_dir};
use chaos_tests::lab::faults::set_writable;
use chaos_tests::lab::{Lab, LabConfig, text};
use chaos_tests::prerequisites::has_programs;
use serde_json::{Value, json};

use crate::erasure::vatra;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert};

const NODES: usize = 3;
/// The index of the only running node of the other member.
const OTHER_MEMBER: usize = NODES;
/// The balancer's log, in the lab's directory.
const HAPROXY_LOG: &str = "haproxy.log";

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Site {
    lab: Lab,
    url: String,
    certificate: PathBuf,
    /// A token that every node accepts.
    token: String,
    _haproxy: Process,
}

/// Waits until `node` passes the balancer's check for a node that reaches another member.
fn wait_connected(lab: &Lab, node: usize) -> Result<()> {
    let client = lab.client(node);
    lab.wait_until(SECONDS_MAX, "a link to the other member", || {
        Ok(client.get("/readyz?connected=true")?.status == 200)
    })?;
    Ok(())
}

impl Site {
    /// Starts the site and its balancer, or returns `None` if a program is not installed.
    fn start() -> Result<Option<Site>> {
        if !has_programs(&["haproxy", "openssl", "curl"]) {
            return Ok(None);
        }

        let mut lab = Lab::new(&LabConfig {
            nodes_per_site: NODES,
            ..LabConfig::of(&["UA", "LT"])
        })?;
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
        let mut config = fs::read_to_string(scripts_dir().join("../../deploy/haproxy.cfg"))?
            .replace("bind :443", &format!("bind {address}"))
            .replace("/run/haproxy-vatra.sock", &socket.display().to_string())
            .replace(
                "/etc/haproxy/vatra-ca.pem",
                &certificate.display().to_string(),
            )
            .replace("/etc/haproxy/vatra.pem", &certificate.display().to_string());

        let created = vatra(&lab, 0, "token add --name desk --role contributor")?;
        for node in 0..NODES {
            if node > 0 {
                let hash = text(&created, "sha256");
                vatra(
                    &lab,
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
            lab.start(node)?;
        }
        lab.start(OTHER_MEMBER)?;
        let lab = SiteLab::form_group(lab, NODES)?.lab;

        // HAProxy closes the requests of a node whose check fails, so no node may still be starting.
        for node in 0..NODES {
            wait_connected(&lab, node)?;
        }

        let path = lab.dir().join("haproxy.cfg");
        fs::write(&path, config)?;
        let haproxy = Command::new("haproxy")
            .arg("-f")
            .arg(path)
            .stdout(File::create(lab.dir().join(HAPROXY_LOG))?)
            .spawn()?;
        let site = Site {
            lab,
            url: format!("https://{address}"),
            certificate,
            token: text(&created, "token"),
            _haproxy: Process(haproxy),
        };

        site.wait_for_node("ua-1")?;
        Ok(Some(site))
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
    let session = site.sign_in()?;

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

    // The cookie of the earlier session must not send the next sign-in to the wrong node.
    let session = site.sign_in()?;
    assert_eq!(site.browse(&session, "/api/v1/me", &[])?["node"], "ua-2");

    site.lab.node_mut(OTHER_MEMBER).kill()?;
    site.wait_for_node("ua-1")?;
    assert_eq!(site.browse(&session, "/api/v1/me", &[])?["node"], "ua-2");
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
    let id = site.publish("first")?;
    let session = site.sign_in()?;

    let read = site.browse(&session, &format!("/api/v1/alerts/{id}"), &[])?;
    assert_eq!(read["title"], "Grid");

    let cookies = fs::read_to_string(site.lab.dir().join("cookies"))?;
    assert!(cookies.contains("vatra_node\tkyiv-2"), "{cookies}");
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
