//! Remote access to the API over mutual TLS, with certificates from the site's own CA.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::crypto::aws_lc_rs::{self, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::server::Acceptor;
use rustls::{ClientConfig, ClientConnection, NamedGroup, RootCertStore};
use vatra_egress::tls::HYBRID_VARIABLE;

use super::{RunningNode, fail, lab, stderr, stdout, succeed, vatra};

fn assert_unreachable(home: &Path, line: &str) {
    let output = vatra(home, line);
    assert_eq!(output.status.code(), Some(4), "{}", stderr(&output));
}

/// Test certificate authority.
struct Authority {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Authority {
        let mut params =
            CertificateParams::new(Vec::new()).expect("failed to create CA parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

        let key = KeyPair::generate().expect("failed to generate key");
        Authority {
            certificate: params
                .self_signed(&key)
                .expect("failed to sign certificate"),
            issuer: Issuer::new(params, key),
        }
    }

    /// Issues a certificate for `localhost`. Writes `NAME.pem`, `NAME.key`, and both concatenated as `NAME.both`.
    fn issue(&self, home: &Path, name: &str) {
        let key = KeyPair::generate().expect("failed to generate key");
        let params = CertificateParams::new(vec!["localhost".to_owned()]).expect("valid host name");
        let certificate = params
            .signed_by(&key, &self.issuer)
            .expect("failed to sign certificate")
            .pem();

        let key = key.serialize_pem();
        let write = |extension: &str, text: &str| {
            fs::write(home.join(format!("{name}.{extension}")), text).expect("failed to write file")
        };
        write("both", &format!("{certificate}{key}"));
        write("pem", &certificate);
        write("key", &key);
    }
}

/// Returns the group that the server at `port` selects among `kx_groups`.
fn negotiate(port: u16, ca: &Authority, kx_groups: &[&'static dyn SupportedKxGroup]) -> NamedGroup {
    let provider = CryptoProvider {
        kx_groups: kx_groups.to_vec(),
        ..aws_lc_rs::default_provider()
    };
    let mut roots = RootCertStore::empty();
    roots.add(ca.certificate.der().clone()).expect("valid CA");
    let config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("supported versions")
        .with_root_certificates(roots)
        .with_no_client_auth();

    let name = "localhost".try_into().expect("valid host name");
    let mut client = ClientConnection::new(Arc::new(config), name).expect("valid configuration");
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("failed to connect");
    client.complete_io(&mut socket).expect("handshake failed");

    let group = client.negotiated_key_exchange_group();
    group.expect("the handshake is complete").name()
}

/// Returns the groups that the CLI offers with this value of [`HYBRID_VARIABLE`].
fn offered_groups(setting: &str) -> Vec<NamedGroup> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to listen");
    let address = listener.local_addr().expect("bound");
    let mut cli = Command::new(env!("CARGO_BIN_EXE_vatra"))
        .args(["status", "--token", "t0ken", "--api"])
        .arg(format!("https://{address}"))
        .env(HYBRID_VARIABLE, setting)
        .stderr(Stdio::null())
        .spawn()
        .expect("failed to start");

    let (mut socket, _) = listener.accept().expect("failed to accept");
    let mut acceptor = Acceptor::default();
    let accepted = loop {
        assert_ne!(acceptor.read_tls(&mut socket).expect("failed to read"), 0);
        if let Some(accepted) = acceptor.accept().expect("invalid ClientHello") {
            break accepted;
        }
    };

    cli.kill().expect("failed to stop");
    cli.wait().expect("failed to wait");
    let hello = accepted.client_hello();
    hello.named_groups().expect("no groups").to_vec()
}

#[test]
fn outgoing_connections_offer_the_hybrid_key_exchange_unless_it_is_turned_off() {
    let groups = [
        NamedGroup::X25519MLKEM768,
        NamedGroup::secp384r1,
        NamedGroup::X25519,
        NamedGroup::secp256r1,
    ];
    assert_eq!(offered_groups(""), groups);
    assert_eq!(offered_groups("off"), groups[1..]);
}

#[test]
#[ignore = "slow"]
fn remote_client_uses_mutual_tls_across_certificate_renewals() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let site = Authority::new();
    let other_ca = Authority::new();
    fs::write(home.join("ca.pem"), site.certificate.pem()).unwrap();
    fs::write(home.join("stranger.pem"), other_ca.certificate.pem()).unwrap();
    site.issue(home, "node");
    site.issue(home, "desk");
    other_ca.issue(home, "thief");

    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();

    let file = home.join("lab/ua-1/node.toml");
    let section = format!(
        "[api.tls]\nlisten = \"127.0.0.1:{port}\"\ncertificate_file = \"../../node.pem\"\n\
         key_file = \"../../node.key\"\nclient_ca_file = \"../../ca.pem\"\n"
    );
    fs::write(
        &file,
        format!("{}\n{section}", fs::read_to_string(&file).unwrap()),
    )
    .unwrap();
    assert!(succeed(home, "node check --dir lab/ua-1").contains("TLS API on 127.0.0.1:"));
    let node = RunningNode::start(home);

    let command = |options: &str| {
        format!("contact list --dir lab/ua-1 --api https://localhost:{port} {options}")
    };
    succeed(home, &command("--ca ca.pem --cert desk.both"));

    // Each older client offers one group fewer.
    let groups = [
        kx_group::X25519MLKEM768,
        kx_group::SECP384R1,
        kx_group::X25519,
        kx_group::SECP256R1,
    ];
    for (first, group) in groups.iter().enumerate() {
        assert_eq!(negotiate(port, &site, &groups[first..]), group.name());
    }

    let token = fs::read_to_string(home.join("lab/ua-1/admin.token")).unwrap();
    for (options, expected) in [
        (
            "--ca stranger.pem --cert desk.both",
            "pass the CA certificate that signed the node's certificate with --ca",
        ),
        ("--ca ca.pem", "pass it with --cert FILE"),
        (
            "--ca ca.pem --cert thief.both",
            "TLS handshake with the node",
        ),
    ] {
        let error = fail(home, &command(options));
        assert!(
            error.contains(expected) && !error.contains(token.trim()),
            "{options}: {error}"
        );
    }

    // Use the wrong scheme on each of the two ports.
    let error = fail(home, &command("").replace("https", "http"));
    assert!(
        error.contains("this port requires TLS: use https://"),
        "{error}"
    );

    let plain = fs::read_to_string(&file).unwrap();
    let plain = plain
        .split("[api]\nlisten = \"127.0.0.1:")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .unwrap();
    let error = fail(
        home,
        &command("--ca ca.pem").replace(&port.to_string(), plain),
    );
    assert!(
        error.contains("this port does not use TLS; connect with http://"),
        "{error}"
    );

    // The probe of a container needs no client certificate.
    succeed(home, "status --ready --dir lab/ua-1");

    // No value of --ca helps if the name is wrong, or if the node presents the certificate of a CA.
    let by_address = command("--ca ca.pem").replace("localhost", "127.0.0.1");
    assert!(fail(home, &by_address).contains("subjectAltName"));

    fs::write(home.join("node.pem"), other_ca.certificate.pem()).unwrap();
    fs::write(home.join("node.key"), other_ca.issuer.key().serialize_pem()).unwrap();
    succeed(home, "node reload --dir lab/ua-1");
    assert!(fail(home, &command("--ca stranger.pem")).contains("CA:FALSE"));

    // Renew the node's certificate with another CA.
    other_ca.issue(home, "node");
    succeed(home, "node reload --dir lab/ua-1");
    succeed(home, &command("--ca stranger.pem --cert desk.both"));
    fail(home, &command("--ca ca.pem --cert desk.both"));

    // A half-finished renewal is reported, but affects neither existing clients nor other reloads.
    fs::copy(home.join("desk.key"), home.join("node.key")).unwrap();
    succeed(home, "node reload --dir lab/ua-1");
    succeed(
        home,
        "token add --name siem --role subscriber --dir lab/ua-1",
    );
    succeed(home, "token remove siem --dir lab/ua-1");
    succeed(home, &command("--ca stranger.pem --cert desk.both"));
    assert!(
        fail(home, "node check --dir lab/ua-1")
            .contains("private key does not match the certificate")
    );
    assert!(stdout(&vatra(home, "doctor --dir lab/ua-1")).contains("api-certificate"));

    node.stop();

    // The node starts even with an invalid certificate, and serves TLS again once the certificate is fixed.
    let node = RunningNode::start(home);
    assert_unreachable(home, &command("--ca stranger.pem --cert desk.both"));

    other_ca.issue(home, "node");
    succeed(home, "node reload --dir lab/ua-1");
    succeed(home, &command("--ca stranger.pem --cert desk.both"));
    node.stop();

    let error =
        String::from_utf8(vatra(home, "status --api http://192.0.2.7:4101 --token secret").stderr)
            .unwrap();
    assert!(
        error.contains("the token would be sent unencrypted"),
        "{error}"
    );
}
