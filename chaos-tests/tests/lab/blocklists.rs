//! Blocklist feeds on real nodes, and their consumers Unbound, nftables and IntelMQ.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use chaos_tests::clients::run;
use chaos_tests::lab::hosts::{Host, isolated};
use chaos_tests::lab::{Client, HttpResponse, Lab, LabConfig, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;
use vatra_model::WallMs;

use crate::erasure::vatra;
use crate::outputs::run_script;
use crate::search::with;
use crate::site_lab::{SECONDS_MAX, alert};

const UA: usize = 0;
const LT: usize = 1;
const IP: &str = "/feeds/indicators/ip.txt";
const NOERROR: u8 = 0;
const NXDOMAIN: u8 = 3;

/// Returns an alert with the space-separated `values` as its indicators.
fn listing(tlp: &str, values: &str) -> Value {
    let indicators = Value::from_iter(values.split(' ').map(|value| json!({"value": value})));
    with(alert("Block these", tlp), json!({"indicators": indicators}))
}

fn subscriber(lab: &Lab, node: usize, options: &str) -> Result<Client> {
    let added = vatra(lab, node, &format!("token add --role subscriber {options}"))?;
    Ok(lab.client(node).with_token(&text(&added, "token")))
}

/// Returns the values of a plain list, separated by spaces.
fn values(list: &HttpResponse) -> Result<String> {
    ensure!(list.status == 200, "HTTP {}: {}", list.status, list.text);
    Ok(Vec::from_iter(list.text.lines().filter(|line| !line.starts_with('#'))).join(" "))
}

pub(crate) fn get_if_changed(client: &Client, path: &str, etag: &str) -> Result<HttpResponse> {
    client.send_with(Method::GET, path, &[("if-none-match", etag)], Vec::new())
}

/// Returns a command for a program that may be in `/usr/sbin`.
fn sbin(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env(
        "PATH",
        std::env::var("PATH").unwrap_or_default() + ":/usr/sbin",
    );
    command
}

/// Asks the local resolver for the address of `name`, and returns the response code.
fn resolve(name: &str) -> Result<u8> {
    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(u8::try_from(label.len())?);
        query.extend(label.bytes());
    }

    query.extend([0, 0, 1, 0, 1]);
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    let mut response = [0; 512];
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    socket.connect("127.0.0.1:53")?;
    socket.send(&query)?;
    socket.recv(&mut response)?;
    Ok(response[3] & 0x0f)
}

/// Starts Unbound with the policy zone at `url`, and returns the path of its configuration.
///
/// A local zone stands in for the internet: every name in `example` exists. The process ends with the PID namespace.
fn start_unbound(lab: &Lab, url: &str) -> Result<String> {
    let dir = lab.dir().display();
    let zone = "$TTL 0\n@ SOA localhost. hostmaster.localhost. 1 60 60 60 0\n@ NS localhost.\n\
                * A 192.0.2.1\nhosted A 203.0.113.7\n";
    fs::write(format!("{dir}/example.zone"), zone)?;

    let config = format!(
        r#"server:
    module-config: "respip validator iterator"
    interface: 127.0.0.1
    directory: "{dir}"
    chroot: ""
    username: ""
    pidfile: ""
    use-syslog: no
remote-control:
    control-enable: yes
    control-interface: "{dir}/unbound.ctl"
auth-zone:
    name: example
    zonefile: example.zone
    for-downstream: no
rpz:
    name: vatra.rpz
    url: "{url}"
    zonefile: vatra.rpz.zone
"#
    );
    let path = format!("{dir}/unbound.conf");
    fs::write(&path, config)?;
    sbin("unbound").args(["-d", "-c", &path]).spawn()?;
    Ok(path)
}

#[test]
fn unbound_and_nftables_block_until_other_member_cancels() -> Result<()> {
    isolated(&["unbound", "unbound-control"], || {
        let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
        let consumer = subscriber(&lab, LT, "--name edge")?;
        let url = format!(
            "{}/feeds/indicators/rpz.zone?token={}",
            consumer.url(),
            consumer.token()
        );
        let config = start_unbound(&lab, &url)?;

        let firewall = Host::new("firewall")?;
        let script = lab.dir().join("vatra.nft");
        let load = || {
            fs::write(
                &script,
                consumer.get("/feeds/indicators/nftables.nft")?.text,
            )?;
            firewall.sh(&format!("nft -f {}", script.display()))
        };

        load()?;
        firewall.sh(
            "ip route add default dev lo; ip address add 2001:db8::7 dev lo nodad
             nft 'add chain inet vatra output { type filter hook output priority 0; }'
             nft add rule inet vatra output ip daddr @blocked_v4 drop
             nft add rule inet vatra output ip6 daddr @blocked_v6 drop",
        )?;

        let can_send = |local: &'static str, to: &'static str| -> Result<bool> {
            let sender = firewall.spawn(move || {
                UdpSocket::bind(local).map(|socket| socket.send_to(b"x", to).is_ok())
            })?;
            Ok(sender.join().expect("the sender does not panic")?)
        };

        let expect = |is_blocked: bool| -> Result<()> {
            lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
            let code = if is_blocked { NXDOMAIN } else { NOERROR };
            lab.wait_until(SECONDS_MAX, "the policy zone", || {
                run(sbin("unbound-control").args([
                    "-c",
                    &config,
                    "auth_zone_transfer",
                    "vatra.rpz",
                ]))?;

                let codes = [
                    "bad.example",
                    "www.bad.example",
                    "hosted.example",
                    "good.example",
                ]
                .map(resolve);
                let codes = codes.into_iter().collect::<Result<Vec<u8>>>()?;
                ensure!(
                    codes == [code, code, code, NOERROR],
                    "response codes {codes:?}"
                );

                Ok(true)
            })?;

            load()?;
            assert_eq!(can_send("0.0.0.0:0", "203.0.113.7:9")?, !is_blocked);
            assert_eq!(can_send("[::]:0", "[2001:db8::7]:9")?, !is_blocked);
            assert!(can_send("0.0.0.0:0", "192.0.2.1:9")? && can_send("0.0.0.0:0", "127.0.0.1:9")?);
            Ok(())
        };
        expect(false)?;

        let indicators =
            "bad[.]example 203.0.113.0/24 203.0.113.7 2001:db8::/64 127.0.0.1 0.0.0.0/0";
        let id = lab.client(UA).publish(&listing("green", indicators))?.id;
        expect(true)?;
        lab.client(UA)
            .post(&format!("/api/v1/alerts/{id}/cancel"), &json!({}))?
            .expect_status(200)?;
        expect(false)
    })
}

#[test]
fn intelmq_parses_every_event() -> Result<()> {
    run_script("intelmq_events.py")
}

#[test]
fn list_has_only_actionable_values_that_the_token_may_read() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    ua.publish(&listing("green", "203.0.113.1 10.1.2.3 gov.ua"))?;
    ua.publish(&with(
        alert("Victim", "green"),
        json!({"indicators": [{"value": "203.0.113.2", "to_ids": false}]}),
    ))?;
    ua.publish(&with(
        listing("green", "203.0.113.3"),
        json!({"handling": ["no-automated-action"]}),
    ))?;

    let cancelled = ua.publish(&listing("green", "203.0.113.4"))?.id;
    ua.post(&format!("/api/v1/alerts/{cancelled}/cancel"), &json!({}))?
        .expect_status(200)?;

    let amber = ua
        .publish(&with(
            listing("amber", "203.0.113.5 10.5.5.5"),
            json!({"sectors": ["water"]}),
        ))?
        .id;
    vatra(&lab, UA, "exercise start lantern --members LT --until 1h")?;
    ua.publish(&with(
        listing("green", "203.0.113.6"),
        json!({"exercise": "lantern"}),
    ))?;

    let low = subscriber(&lab, UA, "--name low")?;
    let high = subscriber(&lab, UA, "--name high --tlp amber")?;
    let drill = subscriber(&lab, UA, "--name drill --tlp amber --exercises")?;
    let exercise = "/feeds/exercise/indicators/ip.txt";

    // The cleared token reads first, so that its list is in the cache.
    for (client, path, tlp, expected) in [
        (&high, IP, "TLP:AMBER", "203.0.113.1 203.0.113.5"),
        (&low, IP, "TLP:GREEN", "203.0.113.1"),
        (
            &high,
            &format!("{IP}?sector=water"),
            "TLP:AMBER",
            "203.0.113.5",
        ),
        (&low, &format!("{IP}?sector=water"), "TLP:CLEAR", ""),
        (&high, &format!("{IP}?owner=LT"), "TLP:CLEAR", ""),
        (
            &low,
            &format!("{IP}?realm=ops,exercise"),
            "TLP:GREEN",
            "203.0.113.1",
        ),
        (&drill, exercise, "TLP:GREEN", "203.0.113.6"),
        (&high, &format!("{IP}?realm=exercise"), "TLP:CLEAR", ""),
    ] {
        let list = client.get(path)?;
        assert_eq!(&*list.tlp, tlp, "{path}");
        assert_eq!(&*values(&list)?, expected, "{path}");
    }

    assert_eq!(
        [
            low.get(exercise)?.status,
            low.get(&format!("{IP}?colour=red"))?.status
        ],
        [403, 400]
    );

    let report = low
        .get("/feeds/indicators/excluded.json")?
        .expect_status(200)?;
    let excluded = report["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|item| json!([item["value"], item["reason"]]));
    assert_eq!(
        Value::from_iter(excluded),
        json!([["10.1.2.3", "private range"], ["gov.ua", "public suffix"]])
    );

    let reads = |actor: &str| {
        vatra(
            &lab,
            UA,
            &format!("audit list --actor {actor} --record {amber}"),
        )
    };
    lab.wait_until(SECONDS_MAX, "the audit line", || {
        Ok(reads("high")?[0]["act"] == "readBlocklist")
    })?;
    assert_eq!(reads("low")?, json!([]));

    let in_url = |path: &str, client: &Client| {
        ua.with_token("")
            .get(&format!("{path}?token={}", client.token()))
    };
    assert_eq!(values(&in_url(IP, &low)?)?, "203.0.113.1");
    assert_eq!(
        [
            in_url(IP, ua)?.status,
            in_url(IP, &ua.with_token("guess"))?.status
        ],
        [403, 401]
    );

    for path in [
        "/api/v1/alerts",
        "/api/v1/me",
        "/feeds/misp/manifest.json",
        "/api/ops/collections/alerts/objects/",
    ] {
        assert_eq!(in_url(path, &low)?.status, 401, "{path}");
    }
    assert_eq!(in_url("/feeds/indicators/..%2Fcap.atom", &low)?.status, 404);
    Ok(())
}

#[test]
fn etag_changes_only_when_list_does() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let mut etag = lt.get(IP)?.etag;

    // Polls as a firewall does until the list has the expected values, and checks that it then stays unchanged.
    let mut expect = |expected: &str| -> Result<()> {
        lab.wait_until(SECONDS_MAX, &format!("the list {expected:?}"), || {
            let list = get_if_changed(lt, IP, &etag)?;
            let found = values(&list)?;
            etag = list.etag;
            Ok(found == expected)
        })?;
        assert_eq!(get_if_changed(lt, IP, &etag)?.status, 304);
        Ok(())
    };

    let id = ua.publish(&listing("green", "203.0.113.1"))?.id;
    expect("203.0.113.1")?;
    ua.update(
        &id,
        &json!({"indicators": {"add": [{"value": "203.0.113.2"}]}}),
    )?;
    expect("203.0.113.1 203.0.113.2")?;

    let before = lt.get(IP)?.etag;
    lt.publish(&listing("green", "unrelated.example"))?;
    assert_eq!(get_if_changed(lt, IP, &before)?.status, 304);

    let config = lab.node(LT).dir().join("node.toml");
    fs::write(
        &config,
        fs::read_to_string(&config)? + "\n[blocklists]\nallow = [\"203.0.113.2\"]\n",
    )?;
    vatra(&lab, LT, "node reload")?;
    expect("203.0.113.1")?;
    assert_eq!(
        lt.get("/feeds/indicators/excluded.json")?.json()["items"][0]["reason"],
        "allowlist"
    );

    let before = lt.get(IP)?.etag;
    vatra(&lab, LT, "quarantine add UA")?;
    ua.update(
        &id,
        &json!({"indicators": {"add": [{"value": "203.0.113.3"}]}}),
    )?;
    crate::quarantine::wait_replicated(&lab, &[UA, LT])?;
    assert_eq!(get_if_changed(lt, IP, &before)?.status, 304);
    vatra(&lab, LT, "quarantine release UA")?;
    expect("203.0.113.1 203.0.113.3")?;
    vatra(&lab, UA, &format!("erase {id} --reason mistake"))?;
    expect("")?;

    // On a slow host, the indicator can expire before the list is fetched. Then repeat with a longer validity.
    for validity_ms in [1_500, 6_000, 24_000] {
        let until = WallMs(u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())? + validity_ms);
        let indicators = json!([{"value": "203.0.113.4", "valid_until": until}]);
        lt.publish(&with(
            alert("Brief", "green"),
            json!({"indicators": indicators}),
        ))?;

        let list = lt.get(IP)?;
        if values(&list)? == "203.0.113.4" {
            let has_expired = || Ok(values(&get_if_changed(lt, IP, &list.etag)?)?.is_empty());
            return lab.wait_until(SECONDS_MAX, "expiry", has_expired).map(drop);
        }
    }
    anyhow::bail!("an indicator with an end of validity was never listed")
}
