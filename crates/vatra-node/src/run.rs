//! Starting a node, and stopping it in good order.

mod api;
pub(crate) mod logging;
mod reload;
mod repair;
mod supervisor;

use std::process::ExitCode;
use std::sync::{Arc, Mutex, RwLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use prometheus_client::registry::Registry;
use sd_notify::NotifyState;
use tokio::runtime::{Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use vatra_api::AuditEvent;
use vatra_projection::crash_marker::{self};
use vatra_projection::listing::Listing;
use vatra_stream::StoreId;
use vatra_transport::{Identity, Mesh, MeshConfig, MeshEvents, MeshLimits};

use self::logging::{LogControl, LogFormat};
use crate::audit::AuditWriter;
use crate::config::NodeConfig;
use crate::core::NodeCore;
use crate::core::boot::crash_marker_path;
use crate::health::mesh_metrics;
use crate::health::metrics::Metrics;
use crate::runtime::address_book::AddressBook;
use crate::runtime::clock::Clock;
use crate::runtime::drill::Drills;
use crate::runtime::driver::{Driver, DriverHandle, DriverInput};
use crate::runtime::links::Links;
use crate::runtime::mailbox::Mailbox;
use crate::runtime::peer_policy::PeerPolicy;
use crate::runtime::rate_limit::OriginRate;
use crate::runtime::scrub::Scrub;
use crate::runtime::serve_queue::ServeQueue;
use crate::service::recent::RecentEvents;
use crate::site::{self, SerialNumbers, SiteHost};

use self::api::ApiTask;
use self::reload::Reloader;
pub(crate) use self::reload::Reply as ReloadReply;
use self::repair::AutoRepair;
use self::supervisor::start_threads;

/// The driver must have done a round within this time, or the watchdog is not told that all is well.
const DRIVER_STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Threads of each of the two runtimes, one of the mesh and one of the API: neither waits for the other, and a
/// single thread that polls its own sockets answers with fewer hand-overs than several. Everything heavy has a
/// thread of its own.
const RUNTIME_THREADS: usize = 1;

/// Why a node serves no longer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StopReason {
    /// It was told to stop.
    Signal,
    /// Of its store more than entries is damaged.
    StoreCorrupt,
}

/// Runs a node until it is told to stop. `version` is that of the program, as its status tells it.
pub fn run(config: NodeConfig, format: LogFormat, version: &'static str) -> anyhow::Result<ExitCode> {
    let log = logging::start(format, config.log_level)?;
    // Before anything listens: callers go to other nodes meanwhile. And before signals are handled: it can be ended.
    let repairs = AutoRepair::begin(&config);
    let runtime = build_runtime("vatra-mesh")?;
    let api_runtime = self::build_runtime("vatra-api")?;
    let result = runtime.block_on(serve(config, version, log, api_runtime.handle().clone(), repairs));
    api_runtime.shutdown_timeout(Duration::from_millis(250));
    runtime.shutdown_timeout(Duration::from_millis(250));
    let result = result
        .and_then(|reason| if reason == StopReason::StoreCorrupt { Err(repair::restart_for_repair()) } else { Ok(()) });
    if let Err(error) = &result {
        tracing::error!(error = format!("{error:#}"), "node stopped with an error");
    }
    result.map(|()| ExitCode::SUCCESS)
}

fn build_runtime(name: &str) -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(RUNTIME_THREADS).thread_name(name).enable_all();
    builder.build().with_context(|| format!("failed to start runtime {name}"))
}

async fn serve(
    config: NodeConfig,
    version: &'static str,
    log: LogControl,
    api_runtime: Handle,
    mut repairs: AutoRepair,
) -> anyhow::Result<StopReason> {
    // A write past a limit on the size of files would end the process; with a handler it fails like one on a full disk.
    let _unlimited = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let started = Instant::now();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // From the beginning: without a handler it would end the process.
    let hangup = signal(SignalKind::hangup())?;
    let listeners = api::bind(&config.api)?;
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
        started => Node { version, ..started? },
    };
    crate::maintenance::remove_snapshots(&config);
    node.shared.serials.wait_for_first_block().await;
    let config = Arc::new(config);
    let running = watch::Sender::new(config.clone());
    let (reloads, reload_requests) = mpsc::channel(reload::QUEUE_MAX);
    let api = ApiTask::start(&api_runtime, &node, &running, reloads, listeners, registry);
    let reloader = Reloader {
        shared: node.shared.clone(),
        origin_rate: node.origin_rate.clone(),
        api: api.api.clone(),
        hub: api.hub.clone(),
        log,
        config: running,
    };
    let reloader = tokio::spawn(reloader.run(hangup, reload_requests));
    tracing::info!(
        node = config.name,
        member = %config.member,
        mesh = %config.mesh.listen,
        api = %config.api.listen,
        api_tls = config.api.tls.as_ref().map(|tls| tracing::field::display(tls.listen)),
        took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
        "serving"
    );
    node.shared.audit.record(AuditEvent::done("node".into(), "start", vec![version.to_owned()]));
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
        // Nobody works on what callers ask for any more.
        node.shared.mailbox.close();
    }
    api.stop().await;
    node.shared.audit.record(AuditEvent::done("node".into(), "stop", Vec::new()));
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
        limits: MeshLimits { links_max: config.limits.links, ..MeshLimits::default() },
    };
    vatra_transport::start(mesh).await.context("failed to start the transport (check mesh.listen in node.toml)")
}

/// A started node.
pub(crate) struct Node {
    pub shared: Arc<DriverHandle>,
    pub mesh: Mesh,
    pub drills: Arc<Drills>,
    pub clock: Clock,
    pub store_id: StoreId,
    pub origin_rate: OriginRate,
    /// Version and build of the program.
    pub version: &'static str,
    threads: Vec<JoinHandle<()>>,
    /// They end with the node.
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
        let (threads, tasks) = start_threads(&shared, &mesh, events, &origin_rate, driver, &faults, config)?;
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

    /// The driver of a node with everything it owns and shares, not yet running.
    pub(crate) fn assemble(
        config: &NodeConfig,
        mesh: &Mesh,
        registry: &mut Registry,
    ) -> anyhow::Result<(Driver, StoreId)> {
        let clock = Clock::start();
        let metrics = Arc::new(Metrics::register(registry));
        mesh_metrics::register(registry, mesh.clone());
        let (mut core, store_id) = NodeCore::open(config, metrics.clone(), clock.now())?;
        let reader = &core.views().reader.clone();
        let end = reader.last_position()?;
        let (mailbox, links): (Arc<Mailbox<DriverInput>>, Arc<Links>) = Default::default();
        let trust = Arc::new(RwLock::new(Arc::new(core.replica().trust().clone())));
        let me = config.certificate.certificate();
        let host = SiteHost {
            me: me.clone(),
            listen: config.mesh.listen,
            mailbox: mailbox.clone(),
            trust: trust.clone(),
            links: links.clone(),
            mesh: mesh.clone(),
            reader: reader.clone(),
            packer: Mutex::default(),
        };
        let site = site::start(host, core.incarnation(), reader)?;
        let serials = Arc::new(SerialNumbers::new(site.clone(), me));
        core.set_serial_allocator(serials.clone());
        let shared = Arc::new(DriverHandle {
            mailbox,
            serve_queue: Arc::new(ServeQueue::default()),
            links,
            trust,
            charter_changed: Notify::new(),
            listing: Arc::new(RwLock::new(Listing::load(core.views())?)),
            recent: Arc::new(RecentEvents::starting_at(end)),
            views: core.views().clone(),
            metrics,
            quarantine: core.quarantine().clone(),
            scrub: Arc::new(Scrub::default()),
            audit: AuditWriter::start(config.dir.clone())?,
            durable: watch::Sender::new(end),
            node_changes: watch::Sender::default(),
            state: watch::Sender::new(core.state()),
            pulse: watch::Sender::new(Instant::now()),
            disk: core.disk_wait().clone(),
            site,
            serials,
        });
        let whereabouts = AddressBook::load(reader)?;
        let policy = PeerPolicy::new(config.mesh.peers, &config.peers);
        Ok((Driver::new(shared, clock, core, mesh.clone(), policy, whereabouts), store_id))
    }

    /// Waits until a part of the node has ended by itself, which it only does by a fault.
    pub(crate) async fn failed(&self) -> anyhow::Error {
        let mut faults = self.faults.clone();
        match faults.wait_for(Option::is_some).await.map(|component| *component) {
            Ok(Some(component)) => {
                anyhow::anyhow!("{component} terminated unexpectedly; this is a bug, see the preceding log messages")
            }
            // Every part holds a sender.
            _ => anyhow::anyhow!(
                "all threads and tasks of the node terminated unexpectedly; this is a bug, see the preceding log \
                 messages"
            ),
        }
    }

    /// Stops: nothing more is taken in, what was taken is written, links are drained and closed.
    pub(crate) async fn stop(mut self) {
        self.shared.site.stop().await;
        self.shared.mailbox.close();
        self.mesh.shutdown().await;
        self.tasks.shutdown().await;
        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || {
            for thread in threads {
                // A thread that panicked has said so in the log.
                let _ = thread.join();
            }
        });
        if tokio::time::timeout(Duration::from_secs(1), joined).await.is_err() {
            tracing::warn!("threads did not stop in time; detaching them");
        }
    }
}

/// Tells systemd that all is well, as long as the driver does its rounds, or waits for its disk: a new process would
/// wait for that as well, and reads go on in this one.
async fn feed_watchdog(shared: Arc<DriverHandle>) {
    let Some(timeout) = sd_notify::watchdog_enabled() else { return };
    let mut ticks = tokio::time::interval(timeout / 3);
    loop {
        ticks.tick().await;
        if shared.pulse.borrow().elapsed() < DRIVER_STALL_TIMEOUT || shared.disk.write_started_at().is_some() {
            notify(&[NotifyState::Watchdog]);
        }
    }
}

/// Tells the service manager, where there is one.
fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "failed to notify service manager");
    }
}
