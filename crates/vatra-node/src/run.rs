//! Process lifecycle of a node: startup, service manager notifications and graceful shutdown.

mod api;
pub(crate) mod logging;
mod reload;
mod repair;
mod supervisor;

use std::process::ExitCode;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::{Mutex, RwLock};
use prometheus_client::registry::Registry;
use sd_notify::NotifyState;
use tokio::runtime::{Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use vatra_api::AuditEvent;
use vatra_projection::incarnations::{self, IncarnationRequest};
use vatra_projection::listing::{ClockBounds, Listing};
use vatra_replica::Workers;
use vatra_site::{Site, StoreHistory};
use vatra_stream::StoreId;
use vatra_transport::{Identity, Mesh, MeshConfig, MeshEvents, MeshLimits};

use self::logging::{LogControl, LogFormat};
use crate::audit::AuditWriter;
use crate::config::{FallbackSettings, NodeConfig};
use crate::health::disk_wait::DiskWait;
use crate::health::mesh_metrics;
use crate::health::metrics::Metrics;
use crate::runtime::address_book::AddressBook;
use crate::runtime::clock::Clock;
use crate::runtime::crash_marker;
use crate::runtime::drill::Drills;
use crate::runtime::driver::{Driver, DriverHandle, DriverInput};
use crate::runtime::links::Links;
use crate::runtime::mailbox::Mailbox;
use crate::runtime::peer_policy::PeerPolicy;
use crate::runtime::rate_limit::OriginRate;
use crate::runtime::scrub::Scrub;
use crate::runtime::search_index::SearchIndex;
use crate::runtime::serve_queue::ServeQueue;
use crate::runtime::served::ServedFile;
use crate::runtime::startup::{crash_marker_path, fence_path, start_core};
use crate::service::recent::RecentEvents;
use crate::site::{SerialNumbers, SiteHost, ledger_file};

use self::api::ApiTask;
use self::reload::Reloader;
pub(crate) use self::reload::Reply as ReloadReply;
use self::repair::AutoRepair;
use self::supervisor::start_threads;

/// Maximum time since the driver's last round. After this, watchdog notifications stop.
const DRIVER_STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of worker threads in each of the two Tokio runtimes, one for the transport and one for the API.
///
/// Separate runtimes cannot delay each other, and a single thread that polls its own sockets needs fewer context
/// switches than several. CPU-heavy work runs on dedicated threads.
const RUNTIME_THREADS: usize = 1;
/// Maximum number of threads for the parallel stages of a round. With more, the sequential stage would dominate anyway.
const WORKERS_MAX: usize = 8;

/// The reason why a node stopped serving.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StopReason {
    /// The process received SIGTERM or SIGINT.
    Signal,
    /// Store data other than entries is corrupt, so the store must be rebuilt.
    StoreCorrupt,
}

/// Runs a node until it receives SIGTERM or SIGINT. `version` is the software version that the node's status reports.
///
/// Installs the global log subscriber and creates its own Tokio runtimes, so it must be called at most once and from
/// outside a runtime. If the store needs a rebuild, the process re-executes itself.
///
/// # Errors
/// Fails if the node cannot start, or if one of its threads or tasks terminates unexpectedly.
pub fn run(
    config: NodeConfig,
    format: LogFormat,
    version: &'static str,
) -> anyhow::Result<ExitCode> {
    let log = logging::start(format, config.log_level)?;
    // Repair before listening, so that clients fail over to other nodes, and before installing signal handlers, so that
    // a signal can still terminate the process.
    let repairs = AutoRepair::begin(&config);
    let runtime = build_runtime("vatra-mesh")?;
    let api_runtime = self::build_runtime("vatra-api")?;
    let result = runtime.block_on(serve(
        config,
        version,
        log,
        api_runtime.handle().clone(),
        repairs,
    ));
    api_runtime.shutdown_timeout(Duration::from_millis(250));
    runtime.shutdown_timeout(Duration::from_millis(250));
    let result = result.and_then(|reason| {
        if reason == StopReason::StoreCorrupt {
            Err(repair::restart_for_repair())
        } else {
            Ok(())
        }
    });
    if let Err(error) = &result {
        tracing::error!(error = format!("{error:#}"), "node stopped with an error");
    }
    result.map(|()| ExitCode::SUCCESS)
}

fn build_runtime(name: &str) -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(RUNTIME_THREADS)
        .thread_name(name)
        .enable_all();
    builder
        .build()
        .with_context(|| format!("failed to start runtime {name}"))
}

async fn serve(
    mut config: NodeConfig,
    version: &'static str,
    log: LogControl,
    api_runtime: Handle,
    mut repairs: AutoRepair,
) -> anyhow::Result<StopReason> {
    // By default, SIGXFSZ terminates a process that exceeds the file size limit. With a handler, the write fails as it
    // would on a full disk.
    let _unlimited = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let started = Instant::now();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // Install this handler early, because SIGHUP would otherwise terminate the process.
    let hangup = signal(SignalKind::hangup())?;
    let listeners = api::bind(&config.api)?;
    let helper = api::create_helper_token(&config);
    let (mesh, events) = start_mesh(&config).await?;
    let mut registry = Registry::default();
    if let Err(error) = crash_marker::install_abort_handler(&crash_marker_path(&config)) {
        tracing::warn!(%error, "failed to install abort handler; an abort will be indistinguishable from a kill");
    }
    let node = match Node::start(&config, mesh, events, &mut registry) {
        Err(error) if repairs.can_fix_open_failure(&config) => {
            tracing::error!(error = format!("{error:#}"), "failed to open store");
            return Ok(StopReason::StoreCorrupt);
        }
        started => Node {
            version,
            ..started?
        },
    };
    crate::maintenance::remove_snapshots(&config);
    node.shared.serials.wait_for_first_block().await;
    ledger_file::apply_restored_revocations(&config.dir, &node.shared.site).await;
    // Subscribe before reading, so that no revocation is missed.
    let revocations = node.shared.site.token_revocations();
    config
        .api
        .apply_revocations(node.shared.site.read(|state| state.revoked_tokens.clone()));
    let config = Arc::new(config);
    let running = watch::Sender::new(config.clone());
    let (reloads, reload_requests) = mpsc::channel(reload::QUEUE_MAX);
    let api = ApiTask::start(
        &api_runtime,
        &node,
        &running,
        reloads,
        listeners,
        helper.as_ref(),
        registry,
    );
    let reloader = Reloader {
        shared: node.shared.clone(),
        origin_rate: node.origin_rate.clone(),
        api: api.api.clone(),
        hub: api.hub.clone(),
        log,
        helper,
        config: running,
    };
    let reloader = tokio::spawn(reloader.run(hangup, reload_requests, revocations));
    tracing::info!(
        node = config.name,
        member = %config.member,
        mesh = %config.mesh.listen,
        api = %config.api.listen,
        api_tls = config.api.tls.as_ref().map(|tls| tracing::field::display(tls.listen)),
        took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
        "serving"
    );
    node.shared.audit.record(AuditEvent::done(
        "node".into(),
        "start",
        vec![version.to_owned()],
    ));
    notify(&[NotifyState::Ready]);
    repairs.finish_startup();
    let watchdog = tokio::spawn(feed_watchdog(node.shared.clone()));
    let stop_reason = tokio::select! {
        _ = terminate.recv() => Ok(StopReason::Signal),
        _ = interrupt.recv() => Ok(StopReason::Signal),
        () = repairs.wait_until_needed(&config, &node.shared.views.reader) => Ok(StopReason::StoreCorrupt),
        error = node.failed() => Err(error),
    };
    if !matches!(stop_reason, Ok(StopReason::StoreCorrupt)) {
        notify(&[NotifyState::Stopping]);
    }
    watchdog.abort();
    reloader.abort();
    tracing::info!("stopping");
    if stop_reason.is_err() {
        // The driver may be gone, so fail pending requests instead of letting them wait.
        node.shared.mailbox.close();
    }
    api.stop().await;
    node.shared.audit.summarise();
    node.shared
        .audit
        .record(AuditEvent::done("node".into(), "stop", Vec::new()));
    node.shared.audit.flush().await;
    node.stop().await;
    if stop_reason.is_ok() {
        tracing::info!("stopped");
    }
    stop_reason
}

pub(crate) async fn start_mesh(config: &NodeConfig) -> anyhow::Result<(Mesh, MeshEvents)> {
    let mut seed = *config.key.seed();
    let mesh = MeshConfig {
        identity: Identity::from_seed(&mut seed),
        listen: config.mesh.listen,
        limits: MeshLimits {
            links_max: config.limits.links,
            ..MeshLimits::default()
        },
        fallback: config
            .mesh
            .fallback
            .as_ref()
            .map(FallbackSettings::load)
            .transpose()?,
    };
    let (mesh, events) = vatra_transport::start(mesh)
        .await
        .context("failed to start the transport (check [mesh] in node.toml)")?;
    if let Some(error) = mesh.tcp_listen_error() {
        tracing::warn!(error, "accepting links only over QUIC");
    }
    Ok((mesh, events))
}

/// A running node: its shared state, threads and tasks.
pub(crate) struct Node {
    pub shared: Arc<DriverHandle>,
    pub mesh: Mesh,
    pub drills: Arc<Drills>,
    pub clock: Clock,
    pub store_id: StoreId,
    pub origin_rate: OriginRate,
    /// Software version and build.
    pub version: &'static str,
    threads: Vec<JoinHandle<()>>,
    /// Background tasks, aborted when the node stops.
    tasks: JoinSet<()>,
    faults: watch::Receiver<Option<&'static str>>,
}

impl Node {
    pub(crate) fn start(
        config: &NodeConfig,
        mesh: Mesh,
        events: MeshEvents,
        registry: &mut Registry,
    ) -> anyhow::Result<Node> {
        let (driver, store_id) = Node::assemble(config, &mesh, registry)?;
        let (shared, clock) = (driver.shared.clone(), driver.clock);
        let (faults, faults_rx) = watch::channel(None);
        let origin_rate = OriginRate::new(config.limits.origin_entries_per_second.into());
        let (threads, tasks) = start_threads(
            &shared,
            &mesh,
            events,
            &origin_rate,
            driver,
            &faults,
            config,
        )?;
        let drills = Arc::new(Drills::new(mesh.clone(), shared.trust.clone()));
        Ok(Node {
            shared,
            mesh,
            drills,
            clock,
            store_id,
            origin_rate,
            version: env!("CARGO_PKG_VERSION"),
            threads,
            tasks,
            faults: faults_rx,
        })
    }

    /// Opens the store and builds the driver and its shared state, without starting the driver thread.
    pub(crate) fn assemble(
        config: &NodeConfig,
        mesh: &Mesh,
        registry: &mut Registry,
    ) -> anyhow::Result<(Driver, StoreId)> {
        let clock = Clock::start();
        let metrics = Arc::new(Metrics::register(registry));
        mesh_metrics::register(registry, mesh.clone());
        registry.register_collector(Box::new(crate::maintenance::BackupCollector(
            config.dir.clone(),
        )));
        // Opening the core creates the fence, so check for it first.
        let ledger = ledger_file::load(&config.dir, fence_path(&config.dir).exists());
        let disk = Arc::new(DiskWait::new(&metrics));
        let (mut core, store_id) = start_core(config, &metrics, disk.clone(), clock.now())?;
        let reader = &core.views().reader.clone();
        let end = reader.last_position()?;
        let (mailbox, links): (Arc<Mailbox<DriverInput>>, Arc<Links>) = Default::default();
        let trust = Arc::new(RwLock::new(Arc::new(core.replica().trust().clone())));
        let me = config.certificate.certificate();
        let host = SiteHost {
            me: me.clone(),
            dir: config.dir.clone(),
            mailbox: mailbox.clone(),
            trust: trust.clone(),
            links: links.clone(),
            mesh: mesh.clone(),
            reader: reader.clone(),
            packer: Mutex::default(),
        };
        let reason = incarnations::read(reader)?
            .pop()
            .and_then(|current| current.reason);
        let is_restored = reason.as_deref() == Some(IncarnationRequest::Restored.reason());
        let history = StoreHistory {
            incarnation: core.incarnation().number,
            is_restored,
            ledger,
        };
        let site = Arc::new(Site::start(Arc::new(host), me.key, history));
        let serials = Arc::new(SerialNumbers::new(site.clone(), me));
        core.set_serial_allocator(serials.clone());
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        core.set_workers(
            Workers::start(cores.min(WORKERS_MAX), "vatra-worker")
                .context("failed to start worker threads")?,
        );
        core.restore_quarantined(site.read(|state| state.quarantined()))?;
        let served = ServedFile::load(&config.dir);
        let bounds = ClockBounds {
            not_before: core.not_before(),
            served: served.get(),
        };
        let shared = Arc::new(DriverHandle {
            mailbox,
            serve_queue: Arc::new(ServeQueue::default()),
            links,
            trust,
            charter_changed: Notify::new(),
            listing: Arc::new(RwLock::new(Listing::load_with(core.views(), bounds)?)),
            listing_changes: 0.into(),
            quarantine_changes: 0.into(),
            search: SearchIndex::default(),
            served,
            recent: Arc::new(RecentEvents::starting_at(end)),
            views: core.views().clone(),
            metrics,
            quarantine: core.quarantine().clone(),
            origin_filter: core.origin_filter().clone(),
            scrub: Arc::new(Scrub::default()),
            audit: AuditWriter::start(config.dir.clone())?,
            durable: watch::Sender::new(end),
            node_changes: watch::Sender::default(),
            state: watch::Sender::new(core.state()),
            pulse: watch::Sender::new(Instant::now()),
            disk,
            site,
            has_unchecked_sinks: false.into(),
            serials,
        });
        shared.withhold_quarantined(&mut shared.listing.write(), vatra_model::Position(0));
        let address_book = AddressBook::load(reader)?;
        mesh.restore_names(address_book.names().clone());
        let policy = PeerPolicy::new(config.mesh.peers, &config.peers);
        Ok((
            Driver::new(shared, clock, core, mesh.clone(), policy, address_book),
            store_id,
        ))
    }

    /// Waits until a thread or task of the node terminates unexpectedly, and returns the error.
    pub(crate) async fn failed(&self) -> anyhow::Error {
        let mut faults = self.faults.clone();
        match faults
            .wait_for(Option::is_some)
            .await
            .map(|component| *component)
        {
            Ok(Some(component)) => {
                anyhow::anyhow!(
                    "{component} terminated unexpectedly; this is a bug, see the preceding log messages"
                )
            }
            // Every component holds a sender, so a closed channel means that all of them have exited.
            _ => anyhow::anyhow!(
                "all threads and tasks of the node terminated unexpectedly; this is a bug, see the preceding log \
                 messages"
            ),
        }
    }

    /// Shuts down gracefully: stops accepting input, commits what was already accepted, and drains and closes the
    /// links.
    pub(crate) async fn stop(mut self) {
        self.shared.site.stop().await;
        self.shared.mailbox.close();
        self.mesh.shutdown().await;
        self.tasks.shutdown().await;
        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || {
            for thread in threads {
                // A panic has already been logged.
                let _ = thread.join();
            }
        });
        if tokio::time::timeout(Duration::from_secs(1), joined)
            .await
            .is_err()
        {
            tracing::warn!("threads did not stop in time; detaching them");
        }
    }
}

/// Sends systemd watchdog notifications while the driver is running rounds or is blocked on the disk.
///
/// A restart would not help with a stalled disk, and this process can still serve reads.
async fn feed_watchdog(shared: Arc<DriverHandle>) {
    let Some(timeout) = sd_notify::watchdog_enabled() else {
        return;
    };
    let mut ticks = tokio::time::interval(timeout / 3);
    loop {
        ticks.tick().await;
        if shared.pulse.borrow().elapsed() < DRIVER_STALL_TIMEOUT
            || shared.disk.write_started_at().is_some()
        {
            notify(&[NotifyState::Watchdog]);
        }
    }
}

/// Notifies the service manager, if there is one.
fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "failed to notify service manager");
    }
}
