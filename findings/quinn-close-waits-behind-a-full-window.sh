#!/bin/sh
# Component:  crate quinn 0.11.12 (quinn-proto 0.11.19).
# Behaviour:  `Connection::close(code, reason)` sends nothing if the congestion window is full. The peer receives neither
#             the code nor the reason, and waits for its idle timeout. On an idle connection over the same network path, it
#             receives both immediately.
# Expected:   RFC 9000 allows CONNECTION_CLOSE to be sent at any time, and no other packet tells the peer the reason. It is
#             missing when it matters most: under load, on a path that has failed in one direction.
# Workaround: Use a congestion controller whose window becomes unlimited just before closing. It is reachable through
#             `Connection::congestion_state` if its clones share a flag. Alternatively, send the reason on a stream and wait
#             for a response before closing. Do not treat an idle timeout as proof that the peer has crashed.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/src"
cat > "$dir/Cargo.toml" <<'TOML'
[package]
name = "quinn-close"
version = "0.0.0"
edition = "2024"

[dependencies]
quinn = "=0.11.12"
quinn-proto = "=0.11.19"
rcgen = "=0.13.2"
tokio = { version = "1", features = ["full"] }

[workspace]
TOML
cat > "$dir/src/main.rs" <<'RUST'
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use quinn::rustls::RootCertStore;
use quinn::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use quinn::{ClientConfig, ConnectionError, Endpoint, ServerConfig, TransportConfig};
use tokio::net::UdpSocket;
use tokio::time::sleep;

const ANY: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Relays packets between one client and a server. Drops server-to-client packets while `is_cut` is set.
async fn relay(server: SocketAddr, is_cut: Arc<AtomicBool>) -> SocketAddr {
    let (front, back) = (UdpSocket::bind(ANY).await.unwrap(), UdpSocket::bind(ANY).await.unwrap());
    let address = front.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut outbound, mut inbound, mut client) = (vec![0; 65536], vec![0; 65536], ANY);
        loop {
            tokio::select! {
                Ok((length, from)) = front.recv_from(&mut outbound) => {
                    client = from;
                    let _ = back.send_to(&outbound[..length], server).await;
                }
                Ok((length, _)) = back.recv_from(&mut inbound) => if !is_cut.load(SeqCst) {
                    let _ = front.send_to(&inbound[..length], client).await;
                },
            }
        }
    });
    address
}

/// Closes an idle or congested connection while the return path is cut. Returns the error that the server sees, and the delay.
async fn close(is_full: bool) -> (ConnectionError, Duration) {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = CertificateDer::from(generated.cert);
    let key = PrivatePkcs8KeyDer::from(generated.key_pair.serialize_der());
    let mut config = ServerConfig::with_single_cert(vec![certificate.clone()], key.into()).unwrap();
    let mut transport = TransportConfig::default();
    transport.max_idle_timeout(Some(Duration::from_secs(4).try_into().unwrap()));
    config.transport_config(Arc::new(transport));
    let server = Endpoint::server(config, ANY).unwrap();
    let is_cut = Arc::new(AtomicBool::new(false));
    let address = relay(server.local_addr().unwrap(), is_cut.clone()).await;
    let mut roots = RootCertStore::empty();
    roots.add(certificate).unwrap();
    let mut client = Endpoint::client(ANY).unwrap();
    client.set_default_client_config(ClientConfig::with_root_certificates(Arc::new(roots)).unwrap());
    let server_task = tokio::spawn(async move {
        let connection = server.accept().await.unwrap().await.unwrap();
        let reader = connection.clone();
        tokio::spawn(async move {
            while let Ok(mut stream) = reader.accept_uni().await {
                while let Ok(Some(_)) = stream.read_chunk(1 << 20, true).await {}
            }
        });
        (connection.closed().await, Instant::now(), server)
    });
    let connection = client.connect(address, "localhost").unwrap().await.unwrap();
    if is_full {
        let mut stream = connection.open_uni().await.unwrap();
        tokio::spawn(async move { while stream.write_all(&[7; 65536]).await.is_ok() {} });
    }
    sleep(Duration::from_millis(300)).await;
    is_cut.store(true, SeqCst);
    sleep(Duration::from_millis(300)).await;
    let begun = Instant::now();
    connection.close(7u32.into(), b"maintenance");
    let (reason, at, _server) = server_task.await.unwrap();
    (reason, at - begun)
}

#[tokio::main]
async fn main() {
    let (idle, soon) = close(false).await;
    println!("idle: after {soon:?} the server sees {idle:?}");
    assert!(matches!(idle, ConnectionError::ApplicationClosed(_)) && soon < Duration::from_secs(1));
    let (full, late) = close(true).await;
    println!("full: after {late:?} the server sees {full:?}");
    assert_eq!(full, ConnectionError::TimedOut, "quinn has changed: CONNECTION_CLOSE is now delivered");
}
RUST
cargo run --quiet --manifest-path "$dir/Cargo.toml"
echo "reproduced: the peer is not notified when a congested connection is closed"
