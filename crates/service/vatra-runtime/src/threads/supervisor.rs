//! Spawning and supervision of the node's threads and tasks.

use std::pin::Pin;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::JoinSet;
use vatra_protocol::pack::Packer;
use vatra_transport::{Frames, MeshEvents};

use crate::metrics::Metrics;
use crate::threads::driver::Driver;
use crate::threads::egress::Egress;
use crate::threads::ingest::Ingest;
use crate::threads::lifecycle;
use crate::threads::node_runtime::Platform;
use crate::threads::rate_limit::OriginRate;
use crate::threads::search_index::Indexer;
use crate::threads::site::{erase_claims, forward_claim_changes};

/// A task that runs for the lifetime of the node.
type TaskFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Number of threads that serve catch-up requests. With two, one can read the store while the other compresses.
const SERVE_THREADS: usize = 2;

/// Drop guard that reports a fault if its component panics, or exits although it must not.
///
/// Any fault stops the whole node, which never runs with a component missing.
struct FaultGuard {
    component: &'static str,
    metrics: Arc<Metrics>,
    faults: watch::Sender<Option<&'static str>>,
    must_not_exit: bool,
}

impl Drop for FaultGuard {
    fn drop(&mut self) {
        let has_panicked = std::thread::panicking();
        if has_panicked {
            self.metrics.core.projector.panics.inc();
        }
        if has_panicked || self.must_not_exit {
            self.faults.send_replace(Some(self.component));
        }
    }
}

pub(super) fn start_threads(
    platform: Platform,
    origin_rate: &OriginRate,
    driver: Driver,
    faults: &watch::Sender<Option<&'static str>>,
    config: &vatra_config::NodeConfig,
) -> anyhow::Result<(Vec<JoinHandle<()>>, JoinSet<()>)> {
    let shared = &driver.shared.clone();
    let Platform {
        mesh,
        events,
        simulated_disk,
    } = platform;

    let me = config.certificate.certificate();
    let ingest = || {
        Ingest::new(
            shared.mailbox.clone(),
            shared.trust.clone(),
            shared.links.clone(),
            shared.metrics.clone(),
            origin_rate.clone(),
        )
    };

    let egress = || Egress {
        mesh: mesh.clone(),
        links: shared.links.clone(),
        origins: shared.origins.clone(),
        metrics: shared.metrics.clone(),
        trust: shared.trust.clone(),
    };

    let guard = |component: &'static str, must_not_exit: bool| FaultGuard {
        component,
        metrics: shared.metrics.clone(),
        faults: faults.clone(),
        must_not_exit,
    };

    let MeshEvents {
        links: link_events,
        control,
        urgent,
        bulk,
        ..
    } = events;
    let mut tasks = JoinSet::new();
    let mut task = |component: &'static str, work: TaskFuture| {
        let guard = guard(component, false);
        tasks.spawn(async move {
            let _guard = guard;
            work.await;
        });
    };

    // The control lane runs as a task, because site messages need a Tokio runtime.
    let control_ingest = Ingest {
        site: Some((shared.site.clone(), me.clone())),
        outage_exchange: Some(shared.outage_exchange.clone()),
        ..ingest()
    };
    let link_events = lifecycle::run(
        link_events,
        control,
        control_ingest,
        shared.mailbox.clone(),
        shared.links.clone(),
    );
    task("the link event task", Box::pin(link_events));

    let link_reports =
        lifecycle::report_links(mesh.clone(), shared.clone(), config.mesh.announces_lan);
    task("the RTT reporting task", Box::pin(link_reports));

    task(
        "the claim notification task",
        Box::pin(forward_claim_changes(shared.clone())),
    );
    task(
        "the claim erasure task",
        Box::pin(erase_claims(shared.clone())),
    );

    if simulated_disk.is_some() {
        task("the driver task", Box::pin(drive_inline(driver, egress())));
        for frames in [urgent, bulk] {
            task("an ingest task", Box::pin(ingest_inline(ingest(), frames)));
        }
        return Ok((Vec::new(), tasks));
    }

    let serve_queue = shared.serve_queue.clone();
    let reader = shared.views.reader.clone();
    let ingest_urgent = ingest();
    let ingest_bulk = ingest();
    let mut threads = vec![
        spawn(guard("vatra-driver", true), move || driver.run())?,
        spawn(guard("vatra-urgent", false), move || {
            ingest_urgent.run(urgent)
        })?,
        spawn(guard("vatra-bulk", false), move || ingest_bulk.run(bulk))?,
    ];

    let scrub = shared.scrub.clone();
    let stored = reader.clone();
    threads.push(spawn(guard("vatra-scrub", false), move || {
        scrub.run(&stored)
    })?);

    if reader.engine() != vatra_store::EngineKind::Memory {
        let shared = shared.clone();
        let stored = reader.clone();
        let dir = config.store.path.clone();
        let compact = move || {
            shared
                .scrub
                .run_compaction(&stored, &dir, &shared.search, &shared.trust)
        };
        threads.push(spawn(guard("vatra-compact", false), compact)?);
    }

    let is_on_disk = config.store.engine != vatra_config::EngineKind::Memory;
    let indexer = Indexer::new(
        shared.clone(),
        is_on_disk.then(|| config.store.index_path()),
    );
    threads.push(spawn(guard("vatra-index", false), move || indexer.run())?);

    for _ in 0..SERVE_THREADS {
        let server = egress();
        let serve_queue = serve_queue.clone();
        let views = shared.views.clone();
        threads.push(spawn(guard("vatra-answer", false), move || {
            server.run(&serve_queue, &views)
        })?);
    }

    Ok((threads, tasks))
}

/// Does the work of the driver and egress threads on the current task.
async fn drive_inline(driver: Driver, egress: Egress) {
    let shared = driver.shared.clone();
    let mut packer = Packer::new();
    let serve = || {
        while let Some((peer, request)) = shared.serve_queue.try_next() {
            egress.respond(
                &shared.serve_queue,
                &shared.views,
                &mut packer,
                peer,
                request,
            );
        }
    };
    driver.run_inline(serve).await;
}

/// Does the work of an ingest thread on the current task.
async fn ingest_inline(mut ingest: Ingest, mut frames: Frames) {
    let mailbox = ingest.mailbox.clone();
    while let Some(frame) = frames.recv().await {
        lifecycle::forward_frame(frame, &mut ingest, &mailbox).await;
    }
}

fn spawn(
    guard: FaultGuard,
    work: impl FnOnce() + Send + 'static,
) -> anyhow::Result<JoinHandle<()>> {
    let name = guard.component;
    let builder = std::thread::Builder::new().name(name.to_owned());
    let work = move || {
        let _guard = guard;
        work();
    };
    builder
        .spawn(work)
        .with_context(|| format!("failed to start thread {name}"))
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;

    use super::*;

    fn run_guarded(
        component: &'static str,
        must_not_exit: bool,
        work: impl FnOnce() + Send + 'static,
    ) -> (bool, u64) {
        let metrics = Arc::new(Metrics::register(&mut Registry::default()));
        let (faults, faults_rx) = watch::channel(None);
        let guard = FaultGuard {
            component,
            metrics: metrics.clone(),
            faults,
            must_not_exit,
        };

        // The guard reports how the thread exited.
        let _ = spawn(guard, work).expect("thread starts").join();
        (
            *faults_rx.borrow() == Some(component),
            metrics.core.projector.panics.get(),
        )
    }

    #[test]
    fn panic_or_unexpected_exit_is_reported_as_fault() {
        assert_eq!(run_guarded("checking", false, || ()), (false, 0));
        assert_eq!(
            run_guarded("checking", false, || panic!("deliberate test panic")),
            (true, 1)
        );
        assert_eq!(
            run_guarded("driving", true, || ()),
            (true, 0),
            "the driver must never exit"
        );
    }
}
