//! Graceful shutdown: flushes queued frames and closes all connections in under a second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::timeout;
use vatra_protocol::NodeKey;

use super::Driver;
use crate::connection::CloseCode;
use crate::events::DownReason;

/// Timeouts of the shutdown phases: draining the queues, delivery and closing. They total less than a second.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(400);
const DELIVERY_TIMEOUT: Duration = Duration::from_millis(150);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

impl Driver {
    /// Sends the queued frames, then closes all connections.
    pub(super) async fn drain_and_close(&mut self) {
        let links = self.shared.links();

        // `Mesh::send` fails from here on, so the application cannot refill the queues while they drain.
        self.shared.remove_all_links();

        self.dialer
            .set_targets(Instant::now(), BTreeMap::new(), &BTreeMap::new());
        self.dials.tasks.abort_all();
        self.quic_handshakes.abort_all();
        self.tcp_handshakes.abort_all();

        let until = Instant::now() + DRAIN_TIMEOUT;
        while links.values().any(|link| !link.is_drained()) && Instant::now() < until {
            self.poll_reports(Duration::from_millis(5)).await;
        }

        // Closing discards unacknowledged data, so allow two round trips for the written frames to arrive.
        let rtt_max = links
            .values()
            .map(|link| link.info().rtt)
            .max()
            .unwrap_or_default();
        let arrived =
            Instant::now() + (rtt_max * 2).clamp(Duration::from_millis(20), DELIVERY_TIMEOUT);
        while !links.is_empty() && Instant::now() < arrived {
            self.poll_reports(Duration::from_millis(5)).await;
        }

        let closed = join_all(
            self.state
                .values()
                .map(|state| state.connection.close(CloseCode::Done)),
        );

        let nodes: Vec<NodeKey> = self.state.values().map(|state| state.link.node).collect();
        for node in nodes {
            let actions = self.selector.end_node(node, &DownReason::Shutdown);
            self.perform(actions);
        }

        // Wait until the close frames have been sent and the connections have drained.
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
        for pending in self.pending_events.drain(..) {
            // If the application's event queue is full or closed, it misses these final events.
            let _ = self.senders.links.try_send(pending);
        }
    }

    /// Processes one report from a link task, waiting at most `time` for it.
    async fn poll_reports(&mut self, time: Duration) {
        tokio::select! {
            Some(report) = self.reports.recv() => self.on_report(report),
            () = tokio::time::sleep(time) => {}
        }
    }
}
