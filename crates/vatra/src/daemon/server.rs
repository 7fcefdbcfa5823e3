//! Startup, reconfiguration and shutdown of the node's HTTP server.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use vatra_api::{Api, ApiConfig, ApiMetrics, ServeError, ServerConfig, Token};
use vatra_api_types::Role;
use vatra_api_types::routes::Operation;
use vatra_config::directory::random_token;
use vatra_config::{HELPER_TOKEN_FILE, HELPER_TOKEN_NAME, NodeConfig, Tls};
use vatra_node::Node;
use vatra_protocol::Sha256;
use vatra_schema::enums::Tlp;

use super::logging::LogControl;

/// Maximum time for requests in progress to finish during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The operations of the helper token: those of `vatra status`, `doctor`, `token`, `node reload` and `node backup`,
/// and the submission of a charter, which a reload would also apply.
const HELPER_OPERATIONS: &[Operation] = &[
    Operation::ReadStatus,
    Operation::Diagnose,
    Operation::Reload,
    Operation::ReadCharter,
    Operation::UpdateCharter,
    Operation::WriteSnapshot,
    Operation::RevokeToken,
];

/// A bound socket and, if it serves TLS, its certificate.
type Listener = (TcpListener, Option<Arc<Tls>>);

/// Binds all configured API addresses.
pub(super) fn bind(config: &vatra_config::ApiConfig) -> anyhow::Result<Vec<Listener>> {
    let bind = |key: &str, address: SocketAddr| {
        TcpListener::bind(address).with_context(|| {
            format!("failed to bind the API address {address} (check {key} in node.toml)")
        })
    };
    let mut listeners = vec![(bind("api.listen", config.listen)?, None)];
    if let Some(tls) = &config.tls {
        listeners.push((
            bind("api.tls.listen", tls.listen)?,
            Some(Arc::clone(&tls.certificate)),
        ));
    }

    Ok(listeners)
}

/// Creates the token with which commands on this host work without `admin.token`, and writes it to the node directory.
///
/// It grants nothing that a reader of that directory could not obtain anyway. Returns `None` if it cannot be written.
pub(super) fn create_helper_token(config: &NodeConfig) -> Option<Token> {
    let secret = match write_helper_secret(config) {
        Ok(secret) => secret,
        Err(error) => {
            tracing::warn!(%error, "failed to write helper token");
            return None;
        }
    };

    let token = Token::new(
        HELPER_TOKEN_NAME,
        Sha256::digest(secret),
        Role::Admin,
        Tlp::Red,
    );
    Some(Token {
        operations: Some(HELPER_OPERATIONS),
        ..token
    })
}

fn write_helper_secret(config: &NodeConfig) -> anyhow::Result<String> {
    let secret = random_token()?;
    vatra_store::replace_file(&config.dir.join(HELPER_TOKEN_FILE), secret.as_bytes())?;
    Ok(secret)
}

/// The tasks that serve the API.
pub(super) struct Server {
    stop: watch::Sender<bool>,
    listeners: JoinSet<Result<(), ServeError>>,
    sessions: JoinHandle<()>,
}

impl Server {
    /// Serves the API of `node` on `runtime`. From now on, reloads also apply to the API and to `log`.
    pub(super) fn start(
        runtime: &Handle,
        node: &Node,
        listeners: Vec<Listener>,
        helper: Option<Token>,
        log: LogControl,
        mut registry: Registry,
    ) -> Server {
        let _entered = runtime.enter();
        let api_config = move |config: &NodeConfig| {
            let mut api_config = ApiConfig::of_node(config);
            api_config.access.tokens.extend(helper.clone());
            api_config
        };

        let config = node.handle().config();
        let metrics = ApiMetrics::register(&mut registry);
        let api = Api::new(
            node.handle(),
            api_config(&config),
            metrics,
            Arc::new(registry),
        );

        let reconfigured = api.clone();
        let mut log_level = config.log_level;
        node.on_reconfigure(Box::new(move |config| {
            reconfigured.reconfigure(api_config(config));

            let mut warnings = Vec::new();
            if config.log_level != log_level {
                log_level = config.log_level;
                if let Err(error) = log.set(log_level) {
                    warnings.push(format!("{error:#}"));
                }
            }
            warnings
        }));

        let stop = watch::Sender::new(false);
        let settings = ServerConfig {
            drain_timeout: DRAIN_TIMEOUT,
            ..ServerConfig::default()
        };
        let mut tasks = JoinSet::new();
        for (listener, tls) in listeners {
            let mut stopped = stop.subscribe();
            tasks.spawn(vatra_api::serve(
                api.clone(),
                listener,
                tls,
                settings,
                async move {
                    // A dropped sender also means shutdown.
                    let _ = stopped.wait_for(|stopped| *stopped).await;
                },
            ));
        }

        Server {
            stop,
            listeners: tasks,
            sessions: tokio::spawn(api.maintain_access()),
        }
    }

    /// Stops accepting connections, and waits for the requests in progress to finish.
    pub(super) async fn stop(mut self) {
        self.sessions.abort();
        self.stop.send_replace(true);

        while let Some(result) = self.listeners.join_next().await {
            match result {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!(%error, "API server failed"),
                Err(error) => tracing::error!(%error, "API server task failed"),
            }
        }
    }
}
