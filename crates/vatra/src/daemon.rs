//! The node's process: it starts the node and then the HTTP server, notifies the service manager, and shuts both down.

pub(crate) mod allocator;
mod logging;
mod repair;
mod server;

use std::future::pending;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit, setrlimit};
use sd_notify::NotifyState;
use tokio::runtime::{Handle, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use vatra_config::NodeConfig;
use vatra_node::{Node, StartError};
use vatra_runtime::maintenance::{can_rebuild, is_other_schema};

use self::logging::LogControl;
pub(crate) use self::logging::LogFormat;
use self::repair::AutoRepair;
use self::server::Server;

/// Number of worker threads in each of the two Tokio runtimes, one for the transport and one for the API.
///
/// Separate runtimes cannot delay each other, and a single thread that polls its own sockets needs fewer context
/// switches than several. CPU-heavy work runs on dedicated threads.
const RUNTIME_THREADS: usize = 1;
/// Time for which a runtime waits for its blocking tasks at shutdown.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(250);

/// The reason why a node stopped serving.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StopReason {
    /// The process received SIGTERM or SIGINT.
    Signal,
    /// The store is damaged or has another schema.
    Rebuild,
}

/// Runs a node until it receives SIGTERM or SIGINT.
///
/// Installs the global log subscriber and creates its own Tokio runtimes, so it must be called at most once and from
/// outside a runtime. If the store needs a rebuild, the process re-executes itself.
///
/// Fails if the node cannot start, or if one of its threads or tasks terminates unexpectedly.
pub(crate) fn run(config: NodeConfig, format: LogFormat) -> anyhow::Result<ExitCode> {
    vatra_runtime::maintenance::check_store_location(&config.store.path)?;
    let log = logging::start(format, config.log_level)?;
    raise_open_files_limit();

    // Repair before listening, so that clients fail over to other nodes, and before installing signal handlers, so that
    // a signal can still terminate the process.
    let repairs = AutoRepair::begin(&config);

    let mesh_runtime = build_runtime("vatra-mesh")?;
    let api_runtime = build_runtime("vatra-api")?;
    let stopped = mesh_runtime.block_on(serve(config, log, api_runtime.handle(), repairs));
    api_runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    mesh_runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);

    let error = match stopped {
        Ok(StopReason::Signal) => return Ok(ExitCode::SUCCESS),
        Ok(StopReason::Rebuild) => repair::restart_for_repair(),
        Err(error) => error,
    };
    tracing::error!(error = format!("{error:#}"), "node stopped with an error");
    Err(error)
}

/// Asks the kernel to send SIGTERM to this process when its parent `pid` exits, even if the parent is killed.
///
/// Fails if the parent has already exited. A later change of user cancels the request; see `PR_SET_PDEATHSIG` in
/// prctl(2).
pub(crate) fn stop_with_parent(pid: u32) -> anyhow::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?;
    anyhow::ensure!(
        std::os::unix::process::parent_id() == pid,
        "the supervisor (PID {pid}) has exited"
    );
    Ok(())
}

/// Raises the soft limit of open files to the hard limit. The usual 1,024 are fewer than the connections of the API.
fn raise_open_files_limit() {
    let mut limit = getrlimit(Resource::Nofile);

    // The systemd unit sets both limits, and filters the system call that changes them.
    if limit.current == limit.maximum {
        return;
    }

    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "failed to raise the limit of open files");
    }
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
    config: NodeConfig,
    log: LogControl,
    api_runtime: &Handle,
    mut repairs: AutoRepair,
) -> anyhow::Result<StopReason> {
    // By default, SIGXFSZ terminates a process that exceeds the file size limit. With a handler, the write fails as it
    // would on a full disk.
    let _file_too_large = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // Install this handler early, because SIGHUP would otherwise terminate the process.
    let hangup = signal(SignalKind::hangup())?;

    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }

    let started = Instant::now();
    let listeners = server::bind(&config.api)?;
    let helper = server::create_helper_token(&config);
    if let Err(error) = vatra_node::install_abort_handler(&config) {
        tracing::warn!(%error, "failed to install abort handler; an abort will be indistinguishable from a kill");
    }

    let mut registry = Registry::default();
    let mut node =
        match Node::start(config.clone(), crate::VERSION, api_runtime, &mut registry).await {
            Ok(node) => node,
            Err(StartError::Store(error)) if is_other_schema(&error) => {
                // The obstacle says how much space is needed.
                if let Err(obstacle) = can_rebuild(&config) {
                    return Err(obstacle.context(error));
                }
                if !repairs.may_rebuild(&config) {
                    return Err(error);
                }

                tracing::warn!("store was written with another schema and must be rebuilt");
                return Ok(StopReason::Rebuild);
            }
            Err(StartError::Store(error)) if repairs.can_fix_open_failure(&config) => {
                tracing::error!(error = format!("{error:#}"), "failed to open store");
                return Ok(StopReason::Rebuild);
            }
            Err(StartError::Store(error) | StartError::Transport(error)) => return Err(error),
        };
    if node.needs_rebuild() && repairs.may_rebuild(&config) {
        node.stop().await;
        return Ok(StopReason::Rebuild);
    }

    let server = Server::start(api_runtime, &node, listeners, helper, log, registry);

    tracing::info!(
        node = config.name,
        member = %config.member,
        mesh = %config.mesh.listen,
        api = %config.api.listen,
        api_tls = config.api.tls.as_ref().map(|tls| tracing::field::display(tls.listen)),
        took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
        "serving"
    );
    notify(&[NotifyState::Ready]);
    repairs.finish_startup();

    let stop_reason = tokio::select! {
        _ = terminate.recv() => Ok(StopReason::Signal),
        _ = interrupt.recv() => Ok(StopReason::Signal),
        () = repairs.wait_until_needed(&config, &node) => Ok(StopReason::Rebuild),
        error = node.failed() => Err(error),
        never = reload_on_hangup(&node, hangup) => match never {},
        never = feed_watchdog(&node) => match never {},
    };

    if !matches!(stop_reason, Ok(StopReason::Rebuild)) {
        notify(&[NotifyState::Stopping]);
    }
    tracing::info!("stopping");

    node.begin_shutdown().await;
    server.stop().await;
    node.stop().await;

    if stop_reason.is_ok() {
        tracing::info!("stopped");
    }
    stop_reason
}

async fn reload_on_hangup(node: &Node, mut hangup: Signal) -> ! {
    while hangup.recv().await.is_some() {
        // The node logs the result.
        let _ = node.handle().admin().reload().await;
    }

    pending().await
}

/// Sends systemd watchdog notifications while the driver is running rounds or is blocked on the disk.
///
/// A restart would not help with a stalled disk, and this process can still serve reads.
async fn feed_watchdog(node: &Node) -> ! {
    let Some(timeout) = sd_notify::watchdog_enabled() else {
        pending::<!>().await;
    };

    let mut ticks = tokio::time::interval(timeout / 3);
    loop {
        ticks.tick().await;
        if node.is_responsive() {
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
