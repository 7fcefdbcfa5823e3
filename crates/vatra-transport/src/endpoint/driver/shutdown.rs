//! The polite end: sends what is queued, then closes everything, in under a second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::time::timeout;
use vatra_model::NodeKey;

use super::Owner;
use crate::events::DownReason;

/// Parts of an orderly end: sending what is queued, letting it arrive, closing. Together under a second.
const DRAIN_WITHIN: Duration = Duration::from_millis(400);
const ARRIVE_WITHIN: Duration = Duration::from_millis(150);
const CLOSE_WITHIN: Duration = Duration::from_millis(300);

impl Owner {
    /// Sends what is queued, then closes everything.
    pub(super) async fn drain_and_close(&mut self) {
        let links = self.shared.links();
        self.shared.remove_all_links();
        self.dialer.plan(Instant::now(), BTreeMap::new(), &BTreeMap::new());
        self.dials.tasks.abort_all();
        self.strangers.abort_all();
        let until = Instant::now() + DRAIN_WITHIN;
        while links.values().any(|link| !link.is_drained()) && Instant::now() < until {
            self.take_reports(Duration::from_millis(5)).await;
        }
        let rtt_max = links.values().map(|link| link.info().rtt).max().unwrap_or_default();
        let arrived = Instant::now() + (rtt_max * 2).clamp(Duration::from_millis(20), ARRIVE_WITHIN);
        while !links.is_empty() && Instant::now() < arrived {
            self.take_reports(Duration::from_millis(5)).await;
        }
        let nodes: Vec<NodeKey> = self.held.values().map(|held| held.link.node).collect();
        for node in nodes {
            let steps = self.choice.end_node(node, &DownReason::Shutdown);
            self.follow(steps);
        }
        // Until the last packets are sent and answered.
        let _ = timeout(CLOSE_WITHIN, self.listening.wait_idle()).await;
        for announcement in self.announcements.drain(..) {
            // A caller that has left the queue full or is gone misses the last events of a mesh it has stopped.
            let _ = self.senders.links.try_send(announcement);
        }
    }

    /// Takes in what links report for a while.
    async fn take_reports(&mut self, time: Duration) {
        tokio::select! {
            Some(report) = self.reports.recv() => self.on_report(report),
            () = tokio::time::sleep(time) => {}
        }
    }
}
