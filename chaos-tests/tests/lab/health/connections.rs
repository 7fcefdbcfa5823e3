//! Sinks reach a receiver whose name also has dead addresses, and a test page takes the path of real pages.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, ToSocketAddrs};
use std::path::Path;
use std::process::Command;
use std::sync::{OnceLock, mpsc};

use anyhow::{Result, ensure};
use chaos_tests::clients::run;
use chaos_tests::lab::hosts::isolated;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use super::{add_pager, deliverer};
use crate::site_lab::{SiteLab, alert, has_seen};

/// The name of the receivers. Any other would require TLS for restricted alerts.
const GATEWAY: &str = "localhost";
/// The address that responds. The resolver sorts those nearer to 127.0.0.1 before it.
const LIVE: Ipv4Addr = Ipv4Addr::new(127, 0, 2, 1);

/// Starts a webhook receiver at [`GATEWAY`].
pub(super) fn start_gateway() -> Result<Receiver> {
    Ok(Receiver::bind(LIVE)?.named(GATEWAY))
}

/// Puts `dead` addresses that drop every packet before the live one of [`GATEWAY`]. Use it only inside [`isolated`].
pub(super) fn resolve_gateway(dir: &Path, dead: u8) -> Result<()> {
    let mut hosts = String::new();
    for number in 0..dead {
        hosts += &format!("127.0.1.{number} {GATEWAY}\n");
    }
    let path = dir.join(format!("hosts-{dead}"));
    fs::write(&path, hosts + &format!("{LIVE} {GATEWAY}\n"))?;

    run(Command::new("mount")
        .arg("--bind")
        .arg(path)
        .arg("/etc/hosts"))?;
    run(Command::new("nft").arg(
        "table ip dead { chain c { type filter hook input priority 0; ip daddr 127.0.1.0/24 drop; }; }",
    ))?;

    let position = (GATEWAY, 0)
        .to_socket_addrs()?
        .position(|it| it.ip() == LIVE);
    ensure!(
        position == Some(dead.into()),
        "the live address must be last"
    );
    Ok(())
}

/// Starts a server that sends `greeting`, and answers each line with `respond`. Returns its port and the lines.
fn serve_lines(
    greeting: &'static str,
    respond: fn(&str) -> &'static str,
) -> Result<(u16, mpsc::Receiver<String>)> {
    let listener = TcpListener::bind((LIVE, 0))?;
    let port = listener.local_addr()?.port();
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let _ = (&stream).write_all(greeting.as_bytes());
            for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                let _ = (&stream).write_all(respond(&line).as_bytes());
                let _ = sender.send(line);
            }
        }
    });
    Ok((port, lines))
}

#[test]
fn every_kind_of_sink_passes_dead_addresses() -> Result<()> {
    isolated(&["mount"], || {
        let lab = Lab::running(&LabConfig::of(&["UA"]))?;
        resolve_gateway(lab.dir(), 20)?;

        let webhook = start_gateway()?;
        let (syslog_port, syslog) = serve_lines("", |_| "")?;
        let (nats_port, nats) = serve_lines("INFO {\"max_payload\":100000}\r\n", |line| {
            if line == "PING" { "PONG\r\n" } else { "" }
        })?;
        let (smtp_port, smtp) = serve_lines("220 relay\r\n", |line| match line.get(..4) {
            Some("EHLO" | "MAIL" | "RCPT" | "QUIT") => "250 ok\r\n",
            Some("DATA") => "354 go\r\n",
            None if line == "." => "250 ok\r\n",
            _ => "",
        })?;

        let sinks = [
            webhook.sink(),
            json!({"kind": "syslog", "url": format!("tcp://{GATEWAY}:{syslog_port}"), "tlp": "green"}),
            json!({"kind": "nats", "url": format!("nats://{GATEWAY}:{nats_port}"), "tlp": "green"}),
            json!({
                "kind": "email", "url": format!("smtp://{GATEWAY}:{smtp_port}"), "tlp": "green",
                "from": "vatra@cert.example", "to": ["duty@cert.example"],
            }),
        ];
        for (number, sink) in sinks.iter().enumerate() {
            let path = format!("/api/v1/subscriptions/sink-{number}");
            lab.wait_until(60, "the sink", || {
                let response = lab
                    .client(0)
                    .json(Method::PUT, &path, &json!({"sink": sink}))?;
                response.expect_status(200).map(|_| true)
            })?;
        }

        let mut flash = alert("Evacuate", "green");
        flash["severity"] = json!("extreme");
        lab.client(0).publish(&flash)?;
        lab.wait_until(60, "the webhook", || Ok(has_seen(&webhook, "Evacuate")))?;
        for (kind, lines) in [("syslog", syslog), ("NATS", nats), ("e-mail", smtp)] {
            lab.wait_until(60, kind, || {
                Ok(lines.try_iter().any(|line| line.contains("Evacuate")))
            })?;
        }
        Ok(())
    })
}

#[test]
fn test_page_is_sent_by_the_node_that_pages() -> Result<()> {
    let site = SiteLab::start(2)?;
    let pager = Receiver::start()?;
    add_pager(&site, site.client(0), &pager)?;

    // The pager may move to the other node between two tests, for example after an election.
    site.wait("the same sender for the tests at both nodes", || {
        drop(pager.take_events());
        for index in 0..site.size {
            site.run(index, "sink test pager")?;
        }

        let events = pager.events();
        let tests = events
            .iter()
            .filter(|it| it["type"] == "vatra.attention.test");
        let senders = Vec::from_iter(tests.map(|event| &event["source"]));
        Ok(senders.len() == 2 && senders[0] == senders[1])
    })
}

#[test]
fn failed_test_page_is_repeated_by_the_sibling_that_takes_over() -> Result<()> {
    static FIRST_SENDER: OnceLock<String> = OnceLock::new();

    let site = SiteLab::start(2)?;
    let pager = Receiver::start()?;
    pager.respond_with(|event| {
        let event: Value = serde_json::from_str(event).unwrap_or_default();
        let sender = event["source"].to_string();
        let is_blocked = *FIRST_SENDER.get_or_init(|| sender.clone()) == sender;
        if is_blocked { 503 } else { 200 }
    });
    add_pager(&site, site.client(0), &pager)?;
    deliverer(&site, "pager")?;

    let output = site.lab.cli(0).run(["sink", "test", "pager", "--json"])?;
    let pages: Value = serde_json::from_str(&output.expect_code(1)?.stdout)?;
    assert!(text(&pages[0], "error").contains("took over"), "{pages}");
    assert!(pages[1].is_object() && pages[1]["error"].is_null());
    Ok(())
}
