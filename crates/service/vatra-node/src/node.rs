//! A running node: startup, the handle through which clients use it, and graceful shutdown.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use vatra_api_types::Identity;
use vatra_config::{NodeConfig, revocations};
use vatra_runtime::audit::{AuditClass, AuditEvent, LineScope};
use vatra_runtime::bundles::Bundles;
use vatra_runtime::caller::Caller;
use vatra_runtime::crash_marker;
use vatra_runtime::startup::crash_marker_path;
use vatra_runtime::threads::driver::UnscopedRecords;
use vatra_runtime::threads::node_runtime::{NodeRuntime, Platform, start_mesh};
use vatra_store::{Health, ReadOnlyReason};
use vatra_stream::{HubStats, StoreId};

use crate::admin::{Admin, ConfigListener, RELOADS_QUEUED_MAX, ReloadReply, Reloader};
use crate::context::Context;
use crate::delivery::{Delivery, Subscriptions};
use crate::desk::Desk;
use crate::import::{Imports, Inbox, Sources};
use crate::mesh::MeshView;
use crate::outages::Outages;
use crate::read::{Catalog, RecordReader, StoredLogs};
use crate::records::{Arrivals, Records};

/// Maximum time since the driver's last round for which the node counts as responsive.
const DRIVER_STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// A running node. It owns the threads and tasks, which run until [`Node::stop`].
pub struct Node {
    runtime: NodeRuntime,
    handle: NodeHandle,
    reloader: Arc<Reloader>,
    arrivals: Arc<Arrivals>,
    /// The background tasks of the features, such as the health monitor and the scheduler of sinks and sources.
    tasks: JoinSet<()>,
}

/// The reason why a node did not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The transport could not be started, for example because its port is in use.
    #[error(transparent)]
    Transport(anyhow::Error),
    /// The store could not be opened, or the threads that use it could not be started.
    #[error(transparent)]
    Store(anyhow::Error),
}

impl Node {
    /// Opens the store, connects to the mesh, and starts the sinks and sources that the site assigns to this node.
    ///
    /// Links run on the current Tokio runtime. Event streams, sinks and sources run on `clients`, which may be the same
    /// one. `version` is the software version that the status reports, and the node's metrics are added to `registry`.
    ///
    /// # Errors
    /// Fails if the transport cannot listen or the store cannot be opened.
    pub async fn start(
        config: NodeConfig,
        version: &'static str,
        clients: &Handle,
        registry: &mut Registry,
    ) -> Result<Node, StartError> {
        let platform = start_mesh(&config).await.map_err(StartError::Transport)?;
        Node::start_on(platform, config, version, clients, registry).await
    }

    /// Like [`Node::start`], on a network and a disk that the caller provides.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn start_on(
        platform: Platform,
        mut config: NodeConfig,
        version: &'static str,
        clients: &Handle,
        registry: &mut Registry,
    ) -> Result<Node, StartError> {
        let (runtime, unscoped) =
            NodeRuntime::start(&config, platform, version, registry).map_err(StartError::Store)?;
        let driver = runtime.shared.clone();

        vatra_runtime::maintenance::remove_snapshots(&config);
        if let Err(error) = revocations::apply(&config.dir, &driver.site).await {
            let error = format!("{error:#}");
            tracing::error!(error, "failed to apply recorded revocations");
            config.warnings.push(error);
        }

        // Subscribe before reading, so that no revocation is missed.
        let revocations = driver.site.revocation_changes();
        config.api.apply_revocations(&driver.site.revocations());
        driver.site.set_tokens(config.api.token_hashes());

        let config = watch::Sender::new(Arc::new(config));
        let (reloads, reload_requests) = mpsc::channel(RELOADS_QUEUED_MAX);
        let handle = {
            let _entered = clients.enter();
            NodeHandle::new(&runtime, unscoped, &config, reloads, version)
        };
        driver.audit.record(AuditEvent::done(
            "node".into(),
            "start",
            vec![version.to_owned()],
        ));

        let reloader = Arc::new(Reloader {
            config,
            shared: driver,
            origin_rate: runtime.origin_rate.clone(),
            catalog: handle.0.catalog.clone(),
            listener: Mutex::default(),
        });
        let sources = handle.0.sources.clone();
        let poll_source = move |key, generation, config, turn| {
            sources.clone().poll(key, generation, config, turn)
        };

        // The driver is already running, and may have stored alerts since it opened the store.
        let arrivals = Arc::new(Arrivals {
            records: handle.0.records.clone(),
            cursor: Mutex::new(runtime.opened_at),
        });

        // Without findings, the node would claim to be ready and connected.
        handle.0.admin.publish_findings().await;

        let mut tasks = JoinSet::new();
        tasks.spawn(handle.0.admin.clone().monitor());
        tasks.spawn(handle.0.admin.mesh.clone().keep_saved());
        tasks.spawn(handle.0.imports.alarm_watch.clone().synchronise());
        tasks.spawn(reloader.clone().run(reload_requests, revocations));
        tasks.spawn_on(
            handle.0.delivery.scheduler.clone().run(poll_source),
            clients,
        );
        tasks.spawn_on(handle.0.inbox.clone().follow_erasures(), clients);
        tasks.spawn_on(handle.0.inbox.clone().follow_journal(), clients);
        tasks.spawn_on(handle.0.sources.clone().follow_handovers(), clients);
        tasks.spawn_on(arrivals.clone().follow(), clients);
        tasks.spawn_on(handle.0.records.clone().follow_false_positives(), clients);
        tasks.spawn_on(handle.0.catalog.budgets.clone().run(), clients);
        tasks.spawn_on(handle.0.admin.outages.clone().run(), clients);

        Ok(Node {
            runtime,
            handle,
            reloader,
            arrivals,
            tasks,
        })
    }

    /// Returns the handle through which clients use the node.
    #[must_use]
    pub fn handle(&self) -> NodeHandle {
        self.handle.clone()
    }

    /// Calls `listener` with the active configuration, and from now on before each reload or token revocation takes
    /// effect. Replaces any earlier listener.
    pub fn on_reconfigure(&self, listener: ConfigListener) {
        self.reloader.set_listener(listener);
    }

    /// Returns whether the core is running rounds, or is only waiting for the disk.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        let driver = &self.runtime.shared;
        driver.pulse.borrow().elapsed() < DRIVER_STALL_TIMEOUT
            || driver.disk.write_started_at().is_some()
    }

    /// Returns whether data other than entries is corrupt, so that the store must be rebuilt.
    #[must_use]
    pub fn needs_rebuild(&self) -> bool {
        let store = &self.handle.0.admin.logs.reader;

        // An engine that finds corruption in its own structures stays read-only until the store is rebuilt.
        let is_engine_corrupt = matches!(
            store.health(),
            Health::ReadOnly {
                reason: ReadOnlyReason::Corrupt,
                ..
            }
        );
        is_engine_corrupt || store.needs_rebuild()
    }

    /// Waits until a thread or task of the node terminates unexpectedly, and returns the error. From then on, writes
    /// fail instead of waiting for the core.
    pub async fn failed(&self) -> anyhow::Error {
        let error = self.runtime.failed().await;
        self.runtime.shared.mailbox.close();
        error
    }

    /// Stops sinks, sources and reloads, and ends all event streams. Other requests can still finish.
    pub async fn begin_shutdown(&mut self) {
        self.handle.0.delivery.scheduler.stop_sinks().await;
        self.tasks.abort_all();
        self.handle.close_streams();
    }

    /// Commits what was already accepted, completes the audit log, and closes the links and the store.
    pub async fn stop(mut self) {
        self.begin_shutdown().await;
        // Alerts have kept arriving while the API drained its connections.
        self.arrivals.confirm();
        self.handle.0.admin.mesh.save_at_shutdown().await;
        self.handle.0.admin.outages.save_at_shutdown().await;

        let audit = &self.runtime.shared.audit;
        audit.summarise();
        audit.record(AuditEvent::done("node".into(), "stop", Vec::new()));
        audit.flush().await;

        self.runtime.stop().await;
    }
}

/// Makes the process record an abort in the node directory, so that the next start can tell it from a kill. The handler
/// applies to the whole process, so only a process that runs a single node should install it.
///
/// # Errors
/// Fails if the file cannot be created or the signal handler cannot be installed.
pub fn install_abort_handler(config: &NodeConfig) -> std::io::Result<()> {
    crash_marker::install_abort_handler(&crash_marker_path(config))
}

/// Returns whether the handler has recorded an abort of the previous process.
pub fn has_aborted(config: &NodeConfig) -> bool {
    crash_marker::has_aborted(&crash_marker_path(config))
}

/// Access to the features of a running node. Cheap to clone.
#[derive(Clone)]
pub struct NodeHandle(Arc<Features>);

struct Features {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    records: Arc<Records>,
    desk: Desk,
    delivery: Arc<Delivery>,
    imports: Arc<Imports>,
    inbox: Arc<Inbox>,
    sources: Arc<Sources>,
    admin: Arc<Admin>,
}

impl NodeHandle {
    fn new(
        runtime: &NodeRuntime,
        unscoped: UnscopedRecords,
        config: &watch::Sender<Arc<NodeConfig>>,
        reloads: mpsc::Sender<ReloadReply>,
        version: &'static str,
    ) -> NodeHandle {
        let driver = &runtime.shared;
        let context = Arc::new(Context::new(runtime, config.subscribe()));
        let logs = StoredLogs::new(&unscoped.views);
        let catalog = Arc::new(Catalog::start(context.clone(), driver, unscoped));
        let mesh = MeshView::new(context.clone(), runtime.mesh.clone());

        let records = Arc::new(Records::new(context.clone(), catalog.clone(), mesh.clone()));
        let desk = Desk::new(
            context.clone(),
            catalog.clone(),
            records.clone(),
            mesh.clone(),
        );

        let delivery = Arc::new(Delivery::new(&context, &catalog, &desk));

        let imports = Arc::new(Imports::new(
            context.clone(),
            catalog.clone(),
            records.clone(),
        ));
        let inbox = Arc::new(Inbox::new(
            context.clone(),
            catalog.clone(),
            records.clone(),
            imports.clone(),
        ));
        let sources = Arc::new(Sources::new(
            context.clone(),
            catalog.clone(),
            records.clone(),
            &delivery,
            inbox.clone(),
            imports.clone(),
        ));

        let outages = Arc::new(Outages::new(
            context.clone(),
            catalog.clone(),
            mesh.clone(),
            driver.outage_exchange.clone(),
        ));

        let admin = Arc::new(Admin {
            context: context.clone(),
            catalog: catalog.clone(),
            driver: driver.clone(),
            logs,
            transport: runtime.mesh.clone(),
            mesh,
            drills: driver.drills.clone(),
            bundles: Arc::new(Bundles::new(driver.clone(), config.subscribe())),
            delivery: delivery.clone(),
            desk: desk.clone(),
            imports: imports.clone(),
            sources: sources.clone(),
            outages,
            reloads,
            version,
            token_use: Mutex::default(),
            shortages: Mutex::default(),
            last_report: Mutex::default(),
            check_lock: Arc::default(),
        });

        NodeHandle(Arc::new(Features {
            context,
            catalog,
            records,
            desk,
            delivery,
            imports,
            inbox,
            sources,
            admin,
        }))
    }

    /// Returns a reader of the records and events that `caller` may see.
    #[must_use]
    pub fn reader(&self, caller: &Caller) -> RecordReader {
        self.0.catalog.reader(caller)
    }

    /// Returns the number of views that the node has loaded for any purpose, for tests of what a request costs.
    #[must_use]
    pub fn view_load_count(&self) -> u64 {
        self.0.catalog.view_load_count()
    }

    /// Returns the writer of alerts, responses and contacts.
    #[must_use]
    pub fn records(&self) -> &Records {
        &self.0.records
    }

    /// Returns the overviews for the duty desk.
    #[must_use]
    pub fn desk(&self) -> &Desk {
        &self.0.desk
    }

    /// Returns the site's named subscriptions and sinks.
    #[must_use]
    pub fn subscriptions(&self) -> &Subscriptions {
        &self.0.delivery.subscriptions
    }

    /// Returns the import pipeline.
    #[must_use]
    pub fn imports(&self) -> &Imports {
        &self.0.imports
    }

    /// Returns the site's sources.
    #[must_use]
    pub fn sources(&self) -> &Sources {
        &self.0.sources
    }

    /// Returns the submissions that wait for review.
    #[must_use]
    pub fn inbox(&self) -> &Inbox {
        &self.0.inbox
    }

    /// Returns the record of outages and late alerts.
    #[must_use]
    pub fn outages(&self) -> &Arc<Outages> {
        &self.0.admin.outages
    }

    /// Returns the operations on the node itself.
    #[must_use]
    pub fn admin(&self) -> &Arc<Admin> {
        &self.0.admin
    }

    /// Returns the node's name and member.
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity {
            node: self.0.context.name.clone(),
            member: self.0.context.member,
        }
    }

    /// Returns the active configuration.
    #[must_use]
    pub fn config(&self) -> Arc<NodeConfig> {
        self.0.context.config()
    }

    /// Returns the ID of the store, which is part of every cursor that this node issues.
    #[must_use]
    pub fn store_id(&self) -> StoreId {
        self.0.context.store_id
    }

    /// Returns the numbers of current, lagged and rejected subscribers.
    #[must_use]
    pub fn stream_stats(&self) -> HubStats {
        self.0.catalog.stream_stats()
    }

    /// Returns the maximum number of concurrent subscribers.
    #[must_use]
    pub fn subscribers_max(&self) -> usize {
        self.0.catalog.subscribers_max()
    }

    /// Ends all event streams, so that a server can drain its connections. No further stream delivers events.
    pub fn close_streams(&self) {
        self.0.catalog.close_streams();
    }

    /// Queues an audit event that a request from `address` has caused. Does not block.
    pub fn audit_request(&self, event: AuditEvent, class: AuditClass, address: Option<IpAddr>) {
        self.0.context.audit().record_request(event, class, address);
    }

    /// Waits, for at most half a second, until the audit lines of `actor` in `scope` are durable.
    pub async fn flush_audit_of(&self, actor: &str, scope: LineScope) {
        if let Some(lines) = self.0.context.audit().pending_lines(actor, scope) {
            lines.flush().await;
        }
    }

    /// Waits, for at most half a second, until all queued audit events are durable.
    pub async fn flush_audit(&self) {
        self.0.context.audit().flush().await;
    }
}
