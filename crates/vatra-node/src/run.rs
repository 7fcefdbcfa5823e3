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
use vatra_api::Act;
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
use crate::runtime::address_book::Whereabouts;
use crate::runtime::clock::Clock;
use crate::runtime::drill::Drills;
use crate::runtime::driver::{Driver, DriverHandle, Item};
use crate::runtime::links::Links;
use crate::runtime::mailbox::Mailbox;
use crate::runtime::peer_policy::PeerPolicy;
use crate::runtime::rate_limit::OriginRate;
use crate::runtime::scrub::Scrub;
use crate::runtime::serve_queue::ServeQueue;
use crate::service::recent::Recent;
use crate::site::{self, SerialNumbers, SiteHost};

use self::api::ApiTask;
use self::reload::Reloader;
pub(crate) use self::reload::Reply as ReloadReply;
use self::repair::Repairs;
use self::supervisor::start_threads;

/// The driver must have done a round within this time, or the watchdog is not told that all is well.
const PULSE_MAX: Duration = Duration::from_secs(20);
/// Threads of each of the two runtimes, one of the mesh and one of the API: neither waits for the other, and a
/// single thread that polls its own sockets answers with fewer hand-overs than several. Everything heavy has a
/// thread of its own.
const RUNTIME_THREADS: usize = 1;

/// Why a node serves no longer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ended {
    /// It was told to stop.
    Stopped,
    /// Of its store more than entries is damaged.
    Damaged,
}

/// Runs a node until it is told to stop. `version` is that of the program, as its status tells it.
pub fn run(config: NodeConfig, format: LogFormat, version: &'static str) -> anyhow::Result<ExitCode> {
    let log = logging::start(format, config.log_level)?;
    // Before anything listens: callers go to other nodes meanwhile. And before signals are handled: it can be ended.
    let repairs = Repairs::begin(&config);
    let runtime = runtime("vatra-mesh")?;
    let api_runtime = self::runtime("vatra-api")?;
    let result = runtime.block_on(serve(config, version, log, api_runtime.handle().clone(), repairs));
    api_runtime.shutdown_timeout(Duration::from_millis(250));
    runtime.shutdown_timeout(Duration::from_millis(250));
    let result = result.and_then(|ended| if ended == Ended::Damaged { Err(repair::start_again()) } else { Ok(()) });
    if let Err(error) = &result {
        tracing::error!(error = format!("{error:#}"), "the node stops");
    }
    result.map(|()| ExitCode::SUCCESS)
}

fn runtime(name: &str) -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(RUNTIME_THREADS).thread_name(name).enable_all();
    builder.build().with_context(|| format!("the runtime {name} could not be started"))
}

async fn serve(
    config: NodeConfig,
    version: &'static str,
    log: LogControl,
    api_runtime: Handle,
    mut repairs: Repairs,
) -> anyhow::Result<Ended> {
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
    if let Err(error) = crash_marker::note_aborts(&crash_marker_path(&config)) {
        tracing::warn!(%error, "an abort of this process could not be told from its being killed");
    }
    let node = match Node::start(&config, mesh, events, &mut registry) {
        Err(error) if repairs.can_open(&config) => {
            tracing::error!(error = format!("{error:#}"), "the store does not open");
            return Ok(Ended::Damaged);
        }
        started => Node { version, ..started? },
    };
    crate::maintenance::remove_snapshots(&config);
    node.shared.serials.first_block().await;
    let config = Arc::new(config);
    let running = watch::Sender::new(config.clone());
    let (reloads, asked) = mpsc::channel(reload::WAITING_MAX);
    let api = ApiTask::start(&api_runtime, &node, &running, reloads, listeners, registry);
    let reloader = Reloader {
        shared: node.shared.clone(),
        origin_rate: node.origin_rate.clone(),
        api: api.api.clone(),
        hub: api.hub.clone(),
        log,
        config: running,
    };
    let reloader = tokio::spawn(reloader.run(hangup, asked));
    tracing::info!(
        node = config.name,
        member = %config.member,
        mesh = %config.mesh.listen,
        api = %config.api.listen,
        api_tls = config.api.tls.as_ref().map(|tls| tracing::field::display(tls.listen)),
        took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
        "serving"
    );
    node.shared.audit.note(Act::done("node".into(), "start", vec![version.to_owned()]));
    notify(&[NotifyState::Ready]);
    repairs.end_start();
    let watchdog = tokio::spawn(keep_watchdog(node.shared.clone()));
    let ended = tokio::select! {
        _ = terminate.recv() => Ok(Ended::Stopped),
        _ = interrupt.recv() => Ok(Ended::Stopped),
        () = repairs.is_needed(&config, &node.shared.views.reader) => Ok(Ended::Damaged),
        error = node.failed() => Err(error),
    };
    if !matches!(ended, Ok(Ended::Damaged)) {
        notify(&[NotifyState::Stopping]);
    }
    watchdog.abort();
    reloader.abort();
    tracing::info!("stopping");
    if ended.is_err() {
        // Nobody works on what callers ask for any more.
        node.shared.mailbox.close();
    }
    api.stop().await;
    node.shared.audit.note(Act::done("node".into(), "stop", Vec::new()));
    node.shared.audit.flush().await;
    node.stop().await;
    if ended.is_ok() {
        tracing::info!("stopped");
    }
    ended
}

pub(crate) async fn start_mesh(config: &NodeConfig) -> anyhow::Result<(Mesh, MeshEvents)> {
    let mut seed = *config.key.seed();
    let mesh = MeshConfig {
        identity: Identity::from_seed(&mut seed),
        listen: config.mesh.listen,
        limits: MeshLimits { links_max: config.limits.links, ..MeshLimits::default() },
    };
    vatra_transport::start(mesh).await.context("the mesh address (node.toml, mesh.listen)")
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
        let (faults, faulty) = watch::channel(None);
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
            faults: faulty,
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
        let (mailbox, links): (Arc<Mailbox<Item>>, Arc<Links>) = Default::default();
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
        core.give_numbers(serials.clone());
        let shared = Arc::new(DriverHandle {
            mailbox,
            serve_queue: Arc::new(ServeQueue::default()),
            links,
            trust,
            charter_news: Notify::new(),
            listing: Arc::new(RwLock::new(Listing::load(core.views())?)),
            recent: Arc::new(Recent::at(end)),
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
        let whereabouts = Whereabouts::load(reader)?;
        let policy = PeerPolicy::new(config.mesh.peers, &config.peers);
        Ok((Driver::new(shared, clock, core, mesh.clone(), policy, whereabouts), store_id))
    }

    /// Waits until a part of the node has ended by itself, which it only does by a fault.
    pub(crate) async fn failed(&self) -> anyhow::Error {
        let mut faults = self.faults.clone();
        match faults.wait_for(Option::is_some).await.map(|part| *part) {
            Ok(Some(part)) => anyhow::anyhow!("{part} has ended; this is a fault, see the log above"),
            // Every part holds a sender.
            _ => anyhow::anyhow!("all parts of the node have ended; this is a fault, see the log above"),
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
            tracing::warn!("threads are still busy; leaving them");
        }
    }
}

/// Tells systemd that all is well, as long as the driver does its rounds, or waits for its disk: a new process would
/// wait for that as well, and reads go on in this one.
async fn keep_watchdog(shared: Arc<DriverHandle>) {
    let Some(within) = sd_notify::watchdog_enabled() else { return };
    let mut ticks = tokio::time::interval(within / 3);
    loop {
        ticks.tick().await;
        if shared.pulse.borrow().elapsed() < PULSE_MAX || shared.disk.waits_since().is_some() {
            notify(&[NotifyState::Watchdog]);
        }
    }
}

/// Tells the service manager, where there is one.
fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "the service manager could not be told");
    }
}
