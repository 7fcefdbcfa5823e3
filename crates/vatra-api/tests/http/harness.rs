//! Test server that runs the API over the fake node on an ephemeral port.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use prometheus_client::registry::Registry;
use sha2::{Digest as _, Sha256};
use tokio::sync::oneshot;
use vatra_api::*;
use vatra_api_types::*;
use vatra_model::schema::enums::Tlp;
use vatra_stream::{EventSource, Hub, HubConfig};

use crate::client::Client;
use crate::memory::{Memory, Node, origin};

/// Configuration of a test server.
#[derive(Clone)]
pub(crate) struct TestConfig {
    pub(crate) api: ApiConfig,
    pub(crate) hub: HubConfig,
    pub(crate) server: ServerConfig,
}

impl Default for TestConfig {
    fn default() -> TestConfig {
        let token = |name: &str, role, tlp| {
            Token::new(
                name,
                Sha256::digest(format!("token-{name}")).into(),
                role,
                tlp,
            )
        };
        let mut api = ApiConfig::default();
        api.access
            .tokens
            .extend(Role::ALL.map(|role| token(role.as_str(), role, Tlp::Green)));
        api.access
            .tokens
            .push(token("low", Role::Admin, Tlp::Clear));
        TestConfig {
            api,
            hub: HubConfig::default(),
            server: ServerConfig::default(),
        }
    }
}

fn token_of(role: Role) -> String {
    format!("token-{role}")
}

/// A running test server, stopped on drop.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) memory: Arc<Memory>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    pub(crate) fn start(config: &TestConfig) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let memory = Memory::new();
        let (stop, stopped) = oneshot::channel();
        let (node, config) = (Node(Arc::clone(&memory)), config.clone());
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async {
                let source = Arc::clone(&node.0) as Arc<dyn EventSource>;
                let hub = Hub::start(source, origin(), config.hub);
                let mut registry = Registry::default();
                let metrics = ApiMetrics::register(&mut registry);
                let api = Api::new(node, hub, config.api, metrics, Arc::new(registry));
                let stop = async { stopped.await.unwrap_or_default() };
                serve(api, listener, None, config.server, stop)
                    .await
                    .unwrap();
            });
        });
        Server {
            address,
            memory,
            stop: Some(stop),
            thread: Some(thread),
        }
    }

    pub(crate) fn client(&self, role: Role) -> Client {
        Client {
            address: self.address,
            token: token_of(role),
        }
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

    /// Stops the server and waits for it to exit.
    pub(crate) fn stop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            thread.join().expect("server thread panicked");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _reported_by_the_test = thread.join();
        }
    }
}
