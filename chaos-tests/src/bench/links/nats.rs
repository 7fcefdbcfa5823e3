//! Two NATS servers, tuned as a careful operator would tune them.
//!
//! They are joined as leaf nodes, with TLS, compression and a ping every 2 seconds. Urgent alerts have their own stream,
//! and the second site sources both streams. NATS runs without fsync, which favours it.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::Context;
use serde_json::Value;
use tempfile::TempDir;

use super::{ADDRESSES, System};
use crate::bench::nats_client::Client;
use crate::lab::hosts::Host;
use crate::lab::system::{command, execute};
use crate::lab::text;

/// The address at which each server listens for clients, on its own host.
const CLIENT_ADDRESS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 4222));
/// Time that the leaf nodes get to connect. A source that is created earlier waits for its retry timer.
const LINK_TIME: Duration = Duration::from_secs(6);

pub(super) struct Nats {
    publisher: Client,
    subscriber: Client,
    _dir: TempDir,
}

impl Nats {
    /// Starts `nats-server` on both hosts. The servers end with the namespace of this process.
    pub(super) fn start(hosts: &[Host; 2]) -> anyhow::Result<Nats> {
        let dir = tempfile::tempdir()?;
        let hub = ADDRESSES[0];
        let certify = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem \
             -subj /CN=hub -addext subjectAltName=IP:{hub}"
        );
        execute(command(&certify).current_dir(&dir))?;

        let listener = "listen: '0.0.0.0:7422', compression: s2_best, \
                        tls { cert_file: cert.pem, key_file: key.pem, timeout: 10 }";
        let remote = format!(
            "remotes: [{{ url: 'tls://{hub}:7422', compression: s2_best, first_info_timeout: '10s', \
             tls {{ ca_file: cert.pem, timeout: 10 }} }}]"
        );
        for (host, (site, leaf)) in hosts.iter().zip([("UA", listener), ("LT", &remote)]) {
            let config = format!(
                "server_name: {site}
                 listen: '{CLIENT_ADDRESS}'
                 ping_interval: '2s'
                 ping_max: 5
                 leafnodes {{ {leaf} }}
                 jetstream {{ domain: {site}, store_dir: {site} }}"
            );
            fs::write(dir.path().join(format!("{site}.conf")), config)?;
            host.command(&format!("nats-server -c {site}.conf"))
                .current_dir(&dir)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
        }
        thread::sleep(LINK_TIME);

        let publisher = connect(&hosts[0])?;
        let subscriber = connect(&hosts[1])?;
        let admin = connect(&hosts[1])?;
        for stream in ["routine", "urgent"] {
            publisher.create_stream(stream)?;
            admin.source_stream(stream, "UA")?;
            admin.create_consumer(stream, &subscriber)?;
        }

        Ok(Nats {
            publisher,
            subscriber,
            _dir: dir,
        })
    }
}

impl System for Nats {
    fn publish(&mut self, alert: &Value) -> anyhow::Result<()> {
        self.publisher.request("urgent", alert).map(drop)
    }

    fn import(&mut self, alerts: &[Value]) -> anyhow::Result<()> {
        let lines = Vec::from_iter(alerts.iter().map(Value::to_string));
        self.publisher.import("routine", &lines.join("\n"))
    }

    fn take_arrivals(&mut self) -> Vec<(String, Instant)> {
        let messages = self.subscriber.messages.try_iter();
        messages
            .map(|(alert, at)| (text(&alert, "title"), at))
            .collect()
    }
}

/// Connects to the server on `host`, from within its network namespace.
fn connect(host: &Host) -> anyhow::Result<Client> {
    let connecting = host.spawn(|| Client::connect(CLIENT_ADDRESS))?;
    connecting.join().ok().context("a NATS client panicked")?
}
