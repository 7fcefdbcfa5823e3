//! Tests of connection handling: malformed heads, stalls and shutdown.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use vatra_api::ServerConfig;

use crate::client::{Exchange, TEST_TIMEOUT};
use crate::harness::{Server, TestConfig, wait_until};

/// Reads until the connection is closed or reset.
fn read_to_end(mut socket: &TcpStream) -> Vec<u8> {
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut bytes = Vec::new();
    if let Err(error) = socket.read_to_end(&mut bytes) {
        assert_eq!(
            error.kind(),
            std::io::ErrorKind::ConnectionReset,
            "connection was not closed"
        );
    }

    bytes
}

fn with_server_config(config: ServerConfig) -> TestConfig {
    TestConfig {
        server: config,
        ..TestConfig::default()
    }
}

#[test]
fn slow_or_malformed_request_head_returns_problem() {
    let server = Server::start(&with_server_config(ServerConfig {
        head_timeout: Duration::from_millis(200),
        ..ServerConfig::default()
    }));
    for (request, status) in [
        ("GET /livez HTTP/1.1\r\nHost".to_owned(), 408),
        (
            format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "a".repeat(20_000)),
            431,
        ),
        ("GET /livez HTTP/1.1\r\nno header\r\n\r\n".to_owned(), 400),
        ("\u{16}\u{3}\u{1} nonsense\r\n\r\n".to_owned(), 400),
    ] {
        let mut exchange = Exchange::open(server.address, &request);
        let response = exchange.read_response();
        assert_eq!(response.status, status, "{request:.40}");
        assert_eq!(response.problem_field(), None, "{request:.40}");
        assert_eq!(response.header("connection"), Some("close"));
        assert!(read_to_end(&exchange.socket).is_empty());
    }

    let idle = TcpStream::connect(server.address).unwrap();
    assert!(
        read_to_end(&idle).is_empty(),
        "an idle connection must be closed without a response"
    );
    assert_eq!(server.admin().get("/livez").status, 200);
}

#[test]
fn ambiguous_body_length_is_rejected_and_closes_connection() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    for headers in [
        [("Content-Length", "5"), ("Content-Length", "6")],
        [("Transfer-Encoding", "chunked, identity"), ("X", "y")],
        [("Content-Length", "+5"), ("X", "y")],
    ] {
        let head = client.head("POST", "/api/v1/alerts", &headers);
        let socket = TcpStream::connect(server.address).unwrap();
        (&socket)
            .write_all(
                format!("{head}\r\n0\r\n\r\nGET /livez HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes(),
            )
            .unwrap();

        let response = String::from_utf8_lossy(&read_to_end(&socket)).into_owned();
        assert!(
            response.starts_with("HTTP/1.1 400"),
            "{headers:?}: {response}"
        );
        assert!(
            !response.contains("live"),
            "{headers:?}: a second request was smuggled"
        );
    }
}

#[test]
#[ignore = "slow"]
fn stalled_client_is_disconnected() {
    let server = Server::start(&with_server_config(ServerConfig {
        stall_timeout: Duration::from_millis(300),
        ..ServerConfig::default()
    }));
    let client = server.admin();
    // Publish enough to overflow the socket buffers.
    for number in 0..200 {
        client.publish_large(&format!("number {number}"));
    }

    let stalled = client.follow("/api/v1/stream?from=start", &[]);
    wait_until("the stalled subscriber is disconnected", || {
        server.status()["streams"]["subscribers"] == 0
    });
    drop(stalled);
}

#[test]
fn shutdown_drains_in_flight_requests() {
    let mut server = Server::start(&TestConfig::default());
    let idle = TcpStream::connect(server.address).unwrap();
    let client = server.admin();
    let head = client.head(
        "POST",
        "/api/v1/alerts/bulk",
        &[
            ("Content-Type", "application/x-ndjson"),
            ("Transfer-Encoding", "chunked"),
        ],
    );

    let line = format!("{}\n", crate::client::alert("x"));
    let mut exchange = Exchange::open(
        server.address,
        &format!("{head}\r\n{:x}\r\n{line}\r\n", line.len()),
    );
    assert_eq!(exchange.head().0, 200);
    assert!(exchange.chunk().is_some());

    let mut socket = exchange.socket.try_clone().unwrap();
    let finish = std::thread::spawn(move || {
        socket
            .write_all(format!("{:x}\r\n{line}\r\n0\r\n\r\n", line.len()).as_bytes())
            .unwrap();
        exchange.chunk()
    });

    server.stop();
    assert!(finish.join().unwrap().is_some());
    assert!(read_to_end(&idle).is_empty());
    assert!(TcpStream::connect(server.address).is_err());
}
