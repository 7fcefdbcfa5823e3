//! Startup and shutdown of the node's HTTP API, subscription hub, sinks and sources.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use vatra_api::{Api, ApiConfig, ApiMetrics, ServeError, ServerConfig, Tls, Token};
use vatra_api_types::Role;
use vatra_stream::{Hub, HubConfig, Origin};

use super::Node;
use super::reload::Reply;
use crate::config::{NodeConfig, TokenRole};
use crate::service::NodeService;
use crate::service::source::NodeEvents;

/// Maximum time for requests in progress to finish during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A bound socket and, if it serves TLS, its certificate.
type Listener = (TcpListener, Option<Arc<Tls>>);

/// Binds all configured API addresses.
pub(super) fn bind(config: &crate::config::ApiConfig) -> anyhow::Result<Vec<Listener>> {
    let bind = |key: &str, address: SocketAddr| {
        TcpListener::bind(address)
            .with_context(|| format!("failed to bind the API address {address} (check {key} in node.toml)"))
    };
    let mut listeners = vec![(bind("api.listen", config.listen)?, None)];
    if let Some(tls) = &config.tls {
        listeners.push((bind("api.tls.listen", tls.listen)?, Some(Arc::clone(&tls.certificate))));
    }
    Ok(listeners)
}

/// Derives the API's configuration from the node's.
pub(super) fn api_config(config: &NodeConfig) -> ApiConfig {
    let tokens = config.api.tokens.iter().map(|token| Token {
        name: token.name.clone(),
        sha256: token.sha256,
        role: match token.role {
            TokenRole::Subscriber => Role::Subscriber,
            TokenRole::Contributor => Role::Contributor,
            TokenRole::Operator => Role::Operator,
            TokenRole::Admin => Role::Admin,
        },
        clearance: token.tlp,
        may_address: token.may_address.clone(),
        exercises: token.exercises,
    });
    ApiConfig {
        tokens: tokens.collect(),
        origins: config.api.origins.clone(),
        inbox: config.store.path.with_extension("inbox"),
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
}

impl ApiTask {
    pub(super) fn start(
        runtime: &Handle,
        node: &Node,
        config: &watch::Sender<Arc<NodeConfig>>,
        reloads: mpsc::Sender<Reply>,
        listeners: Vec<Listener>,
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
        let node = Origin { member: config.member, node: config.certificate.certificate().key };
        let limits = HubConfig { subscribers_max: config.limits.subscribers, ..HubConfig::default() };
        let hub = Hub::start(Arc::new(source), node, limits);
        let api = Api::new(service.clone(), hub.clone(), api_config(&config), metrics, Arc::new(registry));
        let sinks = tokio::spawn(service.run_sinks(hub.clone(), api.clone()));
        let stop = watch::Sender::new(false);
        let server = ServerConfig { drain_timeout: DRAIN_TIMEOUT, ..ServerConfig::default() };
        let mut servers = JoinSet::new();
        for (listener, tls) in listeners {
            let mut stopped = stop.subscribe();
            servers.spawn(vatra_api::serve(api.clone(), listener, tls, server, async move {
                // A dropped sender also means shutdown.
                let _ = stopped.wait_for(|stopped| *stopped).await;
            }));
        }
        ApiTask { api, hub, stop, servers, sinks }
    }

    /// Closes event streams immediately and waits for other requests to finish.
    pub(super) async fn stop(mut self) {
        self.sinks.abort();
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
