//! The threads and tasks of a node, and the alarm when one of them ends.

use std::pin::Pin;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::JoinSet;
use vatra_transport::{Mesh, MeshEvents};

use crate::health::metrics::Metrics;
use crate::runtime::driver::{Driver, DriverHandle};
use crate::runtime::egress::Egress;
use crate::runtime::ingest::Ingest;
use crate::runtime::lifecycle;
use crate::runtime::rate_limit::OriginRate;
use crate::site::tell_of_claims;

/// A task that lasts as long as the node.
type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Threads that answer requests: one reads the store while another packs.
const ANSWER_THREADS: usize = 2;

/// Reports that a part of the node has ended by a panic, or at all if it must never end by itself. A node lives
/// with all of its parts or stops.
struct Alarm {
    part: &'static str,
    metrics: Arc<Metrics>,
    faults: watch::Sender<Option<&'static str>>,
    must_not_end: bool,
}

impl Drop for Alarm {
    fn drop(&mut self) {
        let has_panicked = std::thread::panicking();
        if has_panicked {
            self.metrics.projector.panics.inc();
        }
        if has_panicked || self.must_not_end {
            self.faults.send_replace(Some(self.part));
        }
    }
}

pub(super) fn start_threads(
    shared: &Arc<DriverHandle>,
    mesh: &Mesh,
    events: MeshEvents,
    origin_rate: &OriginRate,
    driver: Driver,
    faults: &watch::Sender<Option<&'static str>>,
    config: &crate::config::NodeConfig,
) -> anyhow::Result<(Vec<JoinHandle<()>>, JoinSet<()>)> {
    let me = config.certificate.certificate();
    let ingest = || {
        let (mailbox, trust) = (shared.mailbox.clone(), shared.trust.clone());
        Ingest::new(mailbox, trust, shared.links.clone(), shared.metrics.clone(), origin_rate.clone())
    };
    let egress = || Egress {
        mesh: mesh.clone(),
        links: shared.links.clone(),
        origins: shared.views.origins.clone(),
        metrics: shared.metrics.clone(),
    };
    let alarm = |part: &'static str, must_not_end: bool| Alarm {
        part,
        metrics: shared.metrics.clone(),
        faults: faults.clone(),
        must_not_end,
    };
    let MeshEvents { links: news, control, urgent, bulk, .. } = events;
    let mut tasks = JoinSet::new();
    let mut task = |part: &'static str, work: Work| {
        let alarm = alarm(part, false);
        tasks.spawn(async move {
            let _alarm = alarm;
            work.await;
        });
    };
    // Control frames are checked within a runtime, which the site needs.
    let control_ingest = Ingest { site: Some((shared.site.clone(), me.clone())), ..ingest() };
    let news = lifecycle::run(news, control, control_ingest, shared.mailbox.clone(), shared.links.clone());
    task("the task of link news", Box::pin(news));
    task("the task of round trips", Box::pin(lifecycle::report_links(mesh.clone(), shared.mailbox.clone())));
    task("the task of serial numbers", Box::pin(shared.serials.clone().run(shared.clone(), me.clone())));
    task("the task of claims", Box::pin(tell_of_claims(shared.clone())));
    let (serve_queue, reader) = (shared.serve_queue.clone(), shared.views.reader.clone());
    let (ingest_urgent, ingest_bulk) = (ingest(), ingest());
    let mut threads = vec![
        spawn(alarm("vatra-driver", true), move || driver.run())?,
        spawn(alarm("vatra-urgent", false), move || ingest_urgent.run(urgent))?,
        spawn(alarm("vatra-bulk", false), move || ingest_bulk.run(bulk))?,
    ];
    let (scrub, stored) = (shared.scrub.clone(), reader.clone());
    threads.push(spawn(alarm("vatra-scrub", false), move || scrub.run(&stored))?);
    if reader.engine() == vatra_store::EngineKind::Redb {
        let (scrub, stored, dir) = (shared.scrub.clone(), reader.clone(), config.store.path.clone());
        threads.push(spawn(alarm("vatra-compact", false), move || scrub.keep_compact(&stored, &dir))?);
    }
    for _ in 0..ANSWER_THREADS {
        let (answerer, serve_queue, reader) = (egress(), serve_queue.clone(), reader.clone());
        threads.push(spawn(alarm("vatra-answer", false), move || answerer.run_answers(&serve_queue, &reader))?);
    }
    Ok((threads, tasks))
}

fn spawn(alarm: Alarm, work: impl FnOnce() + Send + 'static) -> anyhow::Result<JoinHandle<()>> {
    let name = alarm.part;
    let builder = std::thread::Builder::new().name(name.to_owned());
    let work = move || {
        let _alarm = alarm;
        work();
    };
    builder.spawn(work).with_context(|| format!("thread {name} could not be started"))
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;

    use super::*;

    fn ends_with(part: &'static str, must_not_end: bool, work: impl FnOnce() + Send + 'static) -> (bool, u64) {
        let metrics = Arc::new(Metrics::register(&mut Registry::default()));
        let (faults, faulty) = watch::channel(None);
        let alarm = Alarm { part, metrics: metrics.clone(), faults, must_not_end };
        // How it ended is what the alarm tells.
        let _ = spawn(alarm, work).expect("a thread").join();
        (*faulty.borrow() == Some(part), metrics.projector.panics.get())
    }

    #[test]
    fn a_part_that_dies_is_reported() {
        assert_eq!(ends_with("checking", false, || ()), (false, 0));
        assert_eq!(ends_with("checking", false, || panic!("a test asked for it")), (true, 1));
        assert_eq!(ends_with("driving", true, || ()), (true, 0), "the driver never ends by itself");
    }
}
