//! Test server: a real node in a temporary directory, with its API on an ephemeral port.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use prometheus_client::registry::Registry;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use vatra_api::{Api, ApiConfig, ApiMetrics, ServerConfig, Token, serve};
use vatra_api_types::Role;
use vatra_config::{NodeConfig, PeerConfig, TokenConfig};
use vatra_formats::export::blocklist::Format;
use vatra_node::read::{BlocklistChunks, Realm};
use vatra_node::{Node, NodeHandle};
use vatra_protocol::Sha256;
use vatra_runtime::caller::Caller;
use vatra_schema::enums::Tlp;
use vatra_stream::{Filter, HubConfig};

use crate::client::{Client, TEST_TIMEOUT};
use crate::federation::Federation;
use crate::panics::PanicSwitch;

/// Number of threads on which a test server reads its store.
const BLOCKING_THREADS: usize = 16;

/// Configuration of a test server.
#[derive(Clone)]
pub(crate) struct TestConfig {
    pub(crate) api: ApiConfig,
    pub(crate) hub: HubConfig,
    pub(crate) server: ServerConfig,
    /// The nodes that the server dials.
    pub(crate) peers: Vec<PeerConfig>,
    /// The tokens that the node's health check knows, besides the API.
    pub(crate) node_tokens: Vec<TokenConfig>,
}

impl Default for TestConfig {
    fn default() -> TestConfig {
        let mut api = ApiConfig::default();
        for role in Role::ALL {
            api.access
                .tokens
                .push(token(role.as_str(), role, Tlp::Green));
        }
        api.access
            .tokens
            .push(token("low", Role::Admin, Tlp::Clear));
        api.access.tokens.push(token("red", Role::Admin, Tlp::Red));

        TestConfig {
            api,
            hub: HubConfig::default(),
            server: ServerConfig::default(),
            peers: Vec::new(),
            node_tokens: Vec::new(),
        }
    }
}

/// Returns a token whose secret is `token-{name}`.
pub(crate) fn token(name: &str, role: Role, tlp: Tlp) -> Token {
    let sha256 = Sha256::digest(format!("token-{name}"));
    Token::new(name, sha256, role, tlp)
}

/// A running test server, stopped on drop.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) panics: PanicSwitch,
    node_config: NodeConfig,
    running: Option<Running>,
    _home: TempDir,
}

struct Running {
    node: NodeHandle,
    runtime: Runtime,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Server {
    /// Starts a node of UA in a new federation.
    pub(crate) fn start(config: &TestConfig) -> Server {
        Server::start_ua(&Federation::new(), config)
    }

    /// Starts UA's node `kyiv-1`.
    pub(crate) fn start_ua(federation: &Federation, config: &TestConfig) -> Server {
        Server::start_node(federation, "UA", "kyiv", config)
    }

    /// Starts a node of LT at `site`.
    pub(crate) fn start_lt(federation: &Federation, site: &str) -> Server {
        Server::start_node(federation, "LT", site, &TestConfig::default())
    }

    /// Starts a node of UA that stays behind LT, and the two nodes of LT that it is linked with.
    ///
    /// Each of these has used LT's whole quota while it was alone, so UA cannot accept all of their entries.
    pub(crate) fn start_lagging() -> (Server, [Server; 2]) {
        let federation = Federation::with_smallest_quota();
        let peers = ["vilnius", "kaunas"].map(|site| Server::start_lt(&federation, site));

        let mut config = TestConfig::default();
        for peer in &peers {
            peer.red_admin().exhaust_quota();
            config.peers.push(peer.as_peer());
        }

        (Server::start_ua(&federation, &config), peers)
    }

    fn start_node(
        federation: &Federation,
        member: &str,
        site: &str,
        config: &TestConfig,
    ) -> Server {
        let home = tempfile::tempdir().unwrap();
        let mut node_config = federation.create_node(&home.path().join("node"), member, site);
        node_config.peers = config.peers.clone();
        node_config.api.tokens.extend(config.node_tokens.clone());
        node_config.hub = config.hub;
        node_config.limits.subscribers = config.hub.subscribers_max;

        let api_config = ApiConfig {
            ..config.api.clone()
        };
        let server_config = config.server;

        let panics = PanicSwitch::default();
        let runtime = build_runtime(panics.clone());
        let (node, api) = runtime.block_on(async {
            let mut registry = Registry::default();
            let node = Node::start(
                node_config.clone(),
                "0.1.0",
                runtime.handle(),
                &mut registry,
            )
            .await
            .unwrap();
            let metrics = ApiMetrics::register(&mut registry);
            let api = Api::new(node.handle(), api_config, metrics, Arc::new(registry));
            (node, api)
        });

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel();
        let handle = node.handle();
        let task = runtime.spawn(async move {
            let maintenance = tokio::spawn(api.clone().maintain_access());
            let stopped = async { stopped.await.unwrap_or_default() };
            serve(api, listener, None, server_config, stopped)
                .await
                .unwrap();

            maintenance.abort();
            let _cancelled = maintenance.await;
            node.stop().await;
        });

        Server {
            address,
            panics,
            node_config,
            running: Some(Running {
                node: handle,
                runtime,
                stop,
                task,
            }),
            _home: home,
        }
    }

    pub(crate) fn as_peer(&self) -> PeerConfig {
        PeerConfig {
            certificate: self.node_config.certificate.clone(),
            address: Some(self.node_config.mesh.listen.into()),
            dial: true,
        }
    }

    pub(crate) fn client(&self, role: Role) -> Client {
        self.with_token(&format!("token-{role}"))
    }

    /// Returns an administrator with TLP:RED clearance, who has no write budget and may quarantine.
    pub(crate) fn red_admin(&self) -> Client {
        self.with_token("token-red")
    }

    pub(crate) fn admin(&self) -> Client {
        self.client(Role::Admin)
    }

    pub(crate) fn with_token(&self, token: &str) -> Client {
        Client {
            address: self.address,
            token: token.to_owned(),
        }
    }

    pub(crate) fn status(&self) -> Value {
        self.admin().get("/api/v1/status").json()
    }

    pub(crate) fn alert_count(&self) -> usize {
        serde_json::from_value(self.status()["alerts"].take()).unwrap()
    }

    /// Returns the number of views that the node has loaded so far.
    pub(crate) fn view_load_count(&self) -> u64 {
        self.running.as_ref().unwrap().node.view_load_count()
    }

    /// Begins to download a blocklist with TLP:RED clearance. Unlike a socket, the result reads nothing ahead.
    pub(crate) fn blocklist(&self, format: Format) -> BlocklistChunks {
        let Running { node, runtime, .. } = self.running.as_ref().unwrap();
        let reader = node.reader(&Caller::unrestricted("test"));
        runtime.block_on(async {
            let snapshot = reader.blocklist(Realm::Operations, format).await.unwrap();
            snapshot.file(Filter::default()).await.unwrap().read()
        })
    }

    /// Returns how long an urgent event has been waiting for the consumer `name`, once that has been measured.
    pub(crate) fn delivery_delay(&self, name: &str) -> Option<Duration> {
        let delays = self.running.as_ref().unwrap().node.subscriptions().delays();
        let delay = delays.iter().find(|it| it.name == name)?;
        Some(delay.waited)
    }

    /// Returns the store ID with which the node's cursors start.
    pub(crate) fn store_id(&self) -> String {
        let checkpoint = self.admin().follow("/api/v1/stream", &[]).next().unwrap();
        let (store, _position) = checkpoint["cursor"]
            .as_str()
            .unwrap()
            .split_once('.')
            .unwrap();
        store.to_owned()
    }

    /// Runs `work` while every thread that could read the store is busy, as on a stalled disk.
    pub(crate) fn with_reads_stalled<T>(&self, work: impl FnOnce() -> T) -> T {
        let runtime = &self.running.as_ref().unwrap().runtime;
        let mut releases = Vec::new();
        for _ in 0..BLOCKING_THREADS {
            let (release, released) = mpsc::channel::<()>();
            runtime.spawn_blocking(move || released.recv());
            releases.push(release);
        }

        work()
    }

    /// Truncates the files of the running node's store, so that every read that misses the cache fails.
    pub(crate) fn destroy_store(&self) {
        for file in fs::read_dir(&self.node_config.store.path).unwrap() {
            File::create(file.unwrap().path()).unwrap();
        }
    }

    /// Returns whether the inbox has requests that are only in its journal.
    pub(crate) fn has_inbox_journal(&self) -> bool {
        self.node_config.store.inbox_path().join("journal").exists()
    }

    /// Puts a directory in the place of the temporary file for an uploaded bundle.
    pub(crate) fn block_bundle_spool(&self) {
        fs::create_dir(self.node_config.dir.join("bundle.spool")).unwrap();
    }

    /// Stops the server and its node, and waits for them to exit.
    pub(crate) fn stop(&mut self) {
        let Some(Running {
            node,
            runtime,
            stop,
            task,
        }) = self.running.take()
        else {
            return;
        };

        drop(node);
        drop(stop);
        let outcome = runtime.block_on(task);
        runtime.shutdown_timeout(Duration::from_secs(1));
        assert!(
            outcome.is_ok() || std::thread::panicking(),
            "the server panicked"
        );
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

fn build_runtime(panics: PanicSwitch) -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .max_blocking_threads(BLOCKING_THREADS)
        .on_thread_start(move || panics.attach_current_thread())
        .enable_all()
        .build()
        .unwrap()
}

/// Polls `condition` until it holds. Panics after [`TEST_TIMEOUT`].
#[track_caller]
pub(crate) fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}
