//! Integration tests with two nodes in one process. They use real links and stores but bypass the HTTP API.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use vatra_config::{NodeConfig, PeerDiscovery};
use vatra_core::local::{CallOptions, LocalOp, LocalResult};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;

use crate::threads::driver::DriverInput;
use crate::threads::mailbox::{Urgency, Weight};
use crate::threads::node_runtime::{NodeRuntime, Platform, start_mesh};

mod corruption;
mod revocation;

const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn start(dir: &Path) -> NodeRuntime {
    start_with(NodeConfig::load(dir).expect("lab node configuration loads")).await
}

async fn start_with(config: NodeConfig) -> NodeRuntime {
    let platform = start_transport(&config).await;
    let started = NodeRuntime::start(&config, platform, "test", &mut Registry::default());
    started.expect("node starts").0
}

/// Starts the transport of a node on a runtime of its own, and ends the runtime of the node's previous run.
///
/// quinn keeps a socket bound until every connection has drained, which can take as long as the idle timeout. Ending
/// the runtime releases the port, as the exit of a real node does.
async fn start_transport(config: &NodeConfig) -> Platform {
    static RUNTIMES: Mutex<BTreeMap<SocketAddr, Runtime>> = Mutex::new(BTreeMap::new());

    let address = config.mesh.listen;
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("runtime starts");
    let handle = runtime.handle().clone();
    if let Some(previous) = RUNTIMES.lock().insert(address, runtime) {
        previous.shutdown_background();
    }
    wait_until("the port is free", || UdpSocket::bind(address).is_ok()).await;

    let started = tokio::task::block_in_place(|| handle.block_on(start_mesh(config)));
    started.expect("transport starts")
}

/// Creates a temporary directory with a two-member lab.
pub(super) fn lab_directory() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("temporary directory is created");
    lab(dir.path());
    dir
}

/// Creates a two-member lab on ports that stay reserved while its nodes are stopped.
fn lab(dir: &Path) {
    static RESERVATIONS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());

    // The nodes serve no API, so a listener on the first API port can lock the lab's four ports against other tests.
    // The range is below those of the process tests and of ephemeral ports.
    let reserve = |port: u16| {
        let lock = TcpListener::bind((Ipv4Addr::LOCALHOST, port + 1)).ok()?;
        UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        UdpSocket::bind((Ipv4Addr::LOCALHOST, port + 2)).ok()?;
        Some((port, lock))
    };
    let (base_port, lock) = (9_200..10_000)
        .step_by(4)
        .find_map(reserve)
        .expect("a free port exists");
    RESERVATIONS.lock().push(lock);

    vatra_config::testing::lab(
        &dir.join("lab"),
        &["UA", "LT"],
        base_port,
        PeerDiscovery::Charter,
    );
}

pub(super) fn draft(title: &str) -> LocalOp {
    let json = format!(
        r#"{{"kind":"outage","title":"{title}","severity":"moderate","sectors":["energy"],"tlp":"green"}}"#
    );
    let draft = AlertDraft::from_json(json.as_bytes()).expect("draft is valid");
    let class = draft.class();
    let mut nonce = [0; 16];
    let bytes = title.as_bytes();
    nonce[..bytes.len().min(16)].copy_from_slice(&bytes[..bytes.len().min(16)]);

    let create = draft
        .into_create("UA".parse().expect("member code is valid"), nonce)
        .expect("draft fits in one change");
    LocalOp::Create {
        create: Box::new(create),
        parts: Vec::new(),
        class,
    }
}

pub(super) async fn call(node: &NodeRuntime, ops: Vec<LocalOp>) -> Vec<LocalResult> {
    let (reply, response) = oneshot::channel();
    assert!(node.shared.mailbox.post(
        Urgency::Local,
        Weight::SMALL,
        DriverInput::Call {
            ops,
            options: CallOptions::with_clearance(Tlp::Red),
            reply
        }
    ));

    response.await.expect("driver responds")
}

pub(super) async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flood_is_throttled_without_losing_entries() {
    let dir = lab_directory();
    let ua = start(&dir.path().join("lab/ua-1")).await;
    let mut config =
        NodeConfig::load(&dir.path().join("lab/lt-1")).expect("lab node configuration loads");
    config.limits.origin_entries_per_second = 1;

    let lt = start_with(config).await;
    let state = |node: &NodeRuntime| *node.shared.state.borrow();
    call(&ua, vec![draft("first")]).await;
    wait_until("the nodes are linked", || state(&lt).alerts == 1).await;

    let count = 150;
    for number in 1..count {
        call(&ua, vec![draft(&format!("flood {number}"))]).await;
    }

    wait_until("all alerts have replicated", || {
        state(&lt).alerts == count && state(&lt).digest == state(&ua).digest
    })
    .await;
    assert!(
        lt.shared.metrics.throttled.get() > 0,
        "the burst allowance is only 60 entries"
    );

    lt.stop().await;
    ua.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_converge() {
    let dir = lab_directory();

    // Nodes with different storage engines must still converge.
    let file = dir.path().join("lab/lt-1/node.toml");
    let text = std::fs::read_to_string(&file).expect("lab node configuration is readable");
    assert!(text.contains("engine = \"redb\""));
    std::fs::write(
        &file,
        text.replace("engine = \"redb\"", "engine = \"sled\""),
    )
    .expect("configuration is writable");

    let ua = start(&dir.path().join("lab/ua-1")).await;
    let first = call(
        &ua,
        (0..300).map(|n| draft(&format!("before {n}"))).collect(),
    )
    .await;
    assert!(
        first
            .iter()
            .all(|result| result.as_ref().is_ok_and(|written| written.changed)),
        "{first:?}"
    );

    let lt = start(&dir.path().join("lab/lt-1")).await;
    let state = |node: &NodeRuntime| *node.shared.state.borrow();
    wait_until("the backlog is caught up", || {
        state(&lt).alerts == 300 && state(&lt).digest == state(&ua).digest
    })
    .await;
    let again = call(&ua, vec![draft("before 7")]).await;
    assert!(again[0].as_ref().is_ok_and(|written| !written.changed));

    let record = again[0].as_ref().expect("checked above").record;
    let response = vatra_schema::draft::ResponseDraft::from_json(
        br#"{"assessment":"affected","note":"line 3 is down"}"#,
    );
    let respond = LocalOp::Respond {
        record,
        draft: Box::new(response.expect("response is valid")),
    };
    assert!(
        call(&lt, vec![respond]).await[0]
            .as_ref()
            .is_ok_and(|written| written.changed)
    );

    call(&ua, vec![draft("after")]).await;
    wait_until("changes have replicated in both directions", || {
        state(&lt).alerts == 301 && state(&lt).digest == state(&ua).digest
    })
    .await;
    ua.stop().await;

    let digest = state(&lt).digest;
    let ua = start(&dir.path().join("lab/ua-1")).await;
    assert_eq!(
        state(&ua).digest,
        digest,
        "the digest must survive a restart"
    );

    lt.stop().await;
    ua.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_reaches_the_readers_before_it_is_acknowledged() {
    let dir = lab_directory();
    let ua = start(&dir.path().join("lab/ua-1")).await;
    let created = call(&ua, vec![draft("one")]).await.remove(0).unwrap();

    let erase = LocalOp::Erase {
        record: created.record,
        reason: "mistake".to_owned(),
    };
    call(&ua, vec![erase]).await.remove(0).unwrap();

    assert!(ua.shared.recent.stale_to() >= created.position);
    assert!(
        ua.shared
            .listing
            .read()
            .get(created.record)
            .is_none_or(|row| row.is_hidden)
    );
    let urgent_count = ua
        .shared
        .listing
        .read()
        .urgent_after(created.position)
        .count();
    assert_eq!(urgent_count, 1);
    ua.stop().await;
}
