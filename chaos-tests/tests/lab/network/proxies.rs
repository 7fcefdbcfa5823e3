//! Links through a real HTTP proxy (tinyproxy), behind a real reverse proxy (nginx), and to the node's own TLS port.

use std::fs;

use anyhow::ensure;
use chaos_tests::lab::Lab;
use chaos_tests::lab::hosts::{Host, isolated};

use super::{Internet, LT, LT_ADDRESS, UA, configure, deliver, link, wait_doctor, wait_transport};

/// URL of the proxy.
const PROXY: &str = "http://vatra:s3cret@192.0.2.1:3128";

/// Makes a proxy on the router the only path between the members.
fn start_proxy(internet: &Internet, lab: &Lab) -> anyhow::Result<()> {
    let config = lab.dir().join("tinyproxy.conf");
    fs::write(
        &config,
        "Port 3128\nListen 192.0.2.1\nBasicAuth vatra s3cret\nConnectPort 443\nConnectPort 4100\n",
    )?;
    internet.wan.nft("forward", "drop")?;
    internet
        .wan
        .sh(&format!(
            "tinyproxy -d -c {} >/dev/null 2>&1 &",
            config.display()
        ))
        .map(drop)
}

/// Writes a self-signed certificate for LT's address, and its key, to the lab's directory.
fn issue_certificate(host: &Host, lab: &Lab) -> anyhow::Result<()> {
    host.sh(&format!(
        "cd {}; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lt -keyout tls.key \
         -out tls.pem -addext subjectAltName=IP:198.51.100.2 -addext basicConstraints=critical,CA:FALSE",
        lab.dir().display()
    ))
    .map(drop)
}

#[test]
fn member_joins_through_authenticating_proxy() -> anyhow::Result<()> {
    isolated(&["tinyproxy"], || {
        let internet = Internet::new()?;
        let mut lab = internet.federation(LT_ADDRESS)?;
        start_proxy(&internet, &lab)?;
        lab.node_mut(UA)
            .set_environment("HTTPS_PROXY", &PROXY.replace("s3cret", "mistyped"));
        lab.start_all()?;
        wait_doctor(
            &lab,
            UA,
            30,
            &[
                "through the proxy 192.0.2.1:3128",
                "check the user name and password",
            ],
        )?;

        // The setting overrides the environment.
        lab.node_mut(UA).stop()?;
        configure(&lab, UA, &format!("proxy = '{PROXY}'"), "")?;
        lab.start(UA)?;
        deliver(&lab, UA, LT, 15)?;
        deliver(&lab, LT, UA, 15)?;
        let status = lab.cli(UA).run(["status"])?.stdout;
        ensure!(status.contains("tcp via proxy"), "{status}");
        let output = [
            status,
            lab.cli(UA).run(["doctor"])?.stdout,
            lab.diagnostics(),
            lab.node(UA).log()?,
        ]
        .concat();
        ensure!(
            !output.contains("s3cret") && !output.contains("mistyped"),
            "{output}"
        );
        Ok(())
    })
}

#[test]
fn websocket_crosses_proxy_and_nginx() -> anyhow::Result<()> {
    isolated(&["tinyproxy", "nginx", "openssl"], || {
        let internet = Internet::new()?;
        let mut lab = internet.federation("wss://198.51.100.2/vatra")?;
        issue_certificate(&internet.lt, &lab)?;
        start_proxy(&internet, &lab)?;

        // This is the example in the manual.
        let manual = include_str!("../../../../docs/operations/network.md");
        let location = manual
            .split("```nginx\n")
            .nth(1)
            .and_then(|rest| rest.split("```").next())
            .unwrap_or_default();

        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path .;"));
        let server = format!(
            "listen 443 ssl; ssl_certificate tls.pem; ssl_certificate_key tls.key; {location}"
        );
        let http = format!(
            "access_log off; {} server {{ {server} }}",
            temporary.concat()
        );
        fs::write(
            lab.dir().join("nginx.conf"),
            format!("user root; pid pid; events {{}} http {{ {http} }}"),
        )?;

        internet.lt.sh(&format!(
            "nginx -p {} -c nginx.conf -e nginx.log",
            lab.dir().display()
        ))?;

        lab.node_mut(UA).set_environment("HTTPS_PROXY", PROXY);
        lab.start_all()?;
        wait_doctor(&lab, UA, 30, &["TLS handshake failed", "UnknownIssuer"])?;
        lab.node_mut(UA).stop()?;
        configure(&lab, UA, "ca_file = '../tls.pem'", "")?;
        lab.start(UA)?;
        deliver(&lab, UA, LT, 15)?;
        deliver(&lab, LT, UA, 15)?;
        wait_transport(&lab, "websocket", 5)?;
        ensure!(link(&lab, UA)?["proxied"] == true);
        Ok(())
    })
}

#[test]
fn node_accepts_websocket_on_its_own_tls_port() -> anyhow::Result<()> {
    isolated(&["openssl"], || {
        let internet = Internet::new()?;
        let mut lab = internet.federation("/ip4/198.51.100.2/tcp/443/tls/ws")?;
        issue_certificate(&internet.lt, &lab)?;
        internet.wan.nft(
            "forward",
            "tcp dport 443 accept; tcp sport 443 accept; drop",
        )?;

        let tls = "[mesh.tls]\nlisten = '0.0.0.0:443'\ncertificate_file = '../tls.pem'\nkey_file = '../tls.key'";
        configure(&lab, LT, "", tls)?;
        configure(&lab, UA, "ca_file = '../tls.pem'", "")?;
        lab.start_all()?;
        deliver(&lab, LT, UA, 15)?;
        wait_transport(&lab, "websocket", 5)
    })
}
