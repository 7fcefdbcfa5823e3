//! Startup and shutdown of the node's HTTP API, subscription hub, sinks and sources.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use prometheus_client::registry::Registry;
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use vatra_api::{AccessConfig, Api, ApiConfig, ApiMetrics, ServeError, ServerConfig, Tls, Token};
use vatra_api_types::Role;
use vatra_api_types::routes::Operation;
use vatra_model::schema::enums::Tlp;
use vatra_stream::{Hub, HubConfig, Origin};

use super::Node;
use super::reload::Reply;
use crate::config::directory::random_token;
use crate::config::{ACCESS_FILE, HELPER_TOKEN_FILE, HELPER_TOKEN_NAME, NodeConfig};
use crate::service::NodeService;
use crate::service::source::NodeEvents;

/// Maximum time for requests in progress to finish during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A bound socket and, if it serves TLS, its certificate.
type Listener = (TcpListener, Option<Arc<Tls>>);

/// Binds all configured API addresses.
pub(super) fn bind(config: &crate::config::ApiConfig) -> anyhow::Result<Vec<Listener>> {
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

/// The operations of the helper token: those of `vatra status`, `doctor`, `token`, `node reload` and `node backup`.
const HELPER_OPERATIONS: &[Operation] = &[
    Operation::ReadStatus,
    Operation::Diagnose,
    Operation::Reload,
    Operation::WriteSnapshot,
    Operation::RevokeToken,
];

/// Creates the token with which commands on this host work without `admin.token`, and writes it to the node directory.
///
/// It grants nothing that a reader of that directory could not obtain anyway. Returns `None` if it cannot be written.
pub(super) fn create_helper_token(config: &NodeConfig) -> Option<Token> {
    let path = config.dir.join(HELPER_TOKEN_FILE);
    let write =
        |secret: String| Ok(vatra_store::replace_file(&path, secret.as_bytes()).map(|()| secret)?);
    let secret = random_token()
        .and_then(write)
        .inspect_err(|error| tracing::warn!(%error, "failed to write helper token"));
    let token = Token::new(
        HELPER_TOKEN_NAME,
        Sha256::digest(secret.ok()?).into(),
        Role::Admin,
        Tlp::Red,
    );
    Some(Token {
        operations: Some(HELPER_OPERATIONS),
        ..token
    })
}

/// Derives the API's configuration from the node's.
pub(super) fn api_config(config: &NodeConfig, helper: Option<&Token>) -> ApiConfig {
    let tokens = config.api.tokens.iter().map(|token| Token {
        may_address: token.may_address.clone(),
        exercises: token.exercises,
        expires: token.expires,
        ..Token::new(&token.name, token.sha256, token.role.into(), token.tlp)
    });
    ApiConfig {
        access: AccessConfig {
            tokens: tokens.chain(helper.cloned()).collect(),
            oidc: config.api.oidc.clone(),
            session_ms: u64::from(config.api.session_hours) * 3_600_000,
            revoked: config.api.revoked.clone(),
        },
        access_file: Some(config.dir.join(ACCESS_FILE)),
        origins: config.api.origins.clone(),
        inbox: config.store.inbox_path(),
        allowlist: config.allowlist.clone(),
        bundle_bytes_max: config.limits.bundle_bytes(),
        ..ApiConfig::default()
    }
}

/// Handle to the running API servers and sinks.
pub(super) struct ApiTask {
    pub(super) api: Api<NodeService>,
    pub(super) hub: Hub,
    stop: watch::Sender<bool>,
    servers: JoinSet<Result<(), ServeError>>,
    sinks: tokio::task::JoinHandle<()>,
    access: tokio::task::JoinHandle<()>,
}

impl ApiTask {
    pub(super) fn start(
        runtime: &Handle,
        node: &Node,
        config: &watch::Sender<Arc<NodeConfig>>,
        reloads: mpsc::Sender<Reply>,
        listeners: Vec<Listener>,
        helper: Option<&Token>,
        mut registry: Registry,
    ) -> ApiTask {
        let _entered = runtime.enter();
        let service = NodeService::new(node, config.subscribe(), reloads);
        let config = config.borrow().clone();
        let metrics = ApiMetrics::register(&mut registry);
        let source = NodeEvents {
            store_id: node.store_id,
            views: node.shared.views.clone(),
            recent: node.shared.recent.clone(),
            durable: node.shared.durable.subscribe(),
            listing: node.shared.listing.clone(),
            origin_filter: node.shared.origin_filter.clone(),
            node_changes: node.shared.node_changes.subscribe(),
        };
        let node = Origin {
            member: config.member,
            node: config.certificate.certificate().key,
        };
        let limits = HubConfig {
            subscribers_max: config.limits.subscribers,
            ..HubConfig::default()
        };
        let hub = Hub::start(Arc::new(source), node, limits);
        let api = Api::new(
            service.clone(),
            hub.clone(),
            api_config(&config, helper),
            metrics,
            Arc::new(registry),
        );
        let sinks = tokio::spawn(service.run_sinks(hub.clone(), api.clone()));
        let access = tokio::spawn(api.clone().maintain_access());
        let stop = watch::Sender::new(false);
        let server = ServerConfig {
            drain_timeout: DRAIN_TIMEOUT,
            ..ServerConfig::default()
        };
        let mut servers = JoinSet::new();
        for (listener, tls) in listeners {
            let mut stopped = stop.subscribe();
            servers.spawn(vatra_api::serve(
                api.clone(),
                listener,
                tls,
                server,
                async move {
                    // A dropped sender also means shutdown.
                    let _ = stopped.wait_for(|stopped| *stopped).await;
                },
            ));
        }
        ApiTask {
            api,
            hub,
            stop,
            servers,
            sinks,
            access,
        }
    }

    /// Closes event streams immediately and waits for other requests to finish.
    pub(super) async fn stop(mut self) {
        self.sinks.abort();
        self.access.abort();
        self.hub.close();
        self.stop.send_replace(true);
        while let Some(result) = self.servers.join_next().await {
            match result {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!(%error, "API server failed"),
                Err(error) => tracing::error!(%error, "API server task failed"),
            }
        }
    }
}
