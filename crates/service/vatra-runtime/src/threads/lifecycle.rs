//! Forwarding of link events and control frames to the driver. A single task handles both, so that a link's hello
//! cannot overtake its link-up event.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use vatra_api_types::LinkDownCause;
use vatra_protocol::NodeKey;
use vatra_replica::{Cost, Input};
use vatra_transport::{DownReason, Frame, Frames, LOW_BANDWIDTH_RTT, LinkEvent, LinkEvents, Mesh};

use crate::clock::wall;
use crate::threads::driver::{DriverHandle, DriverInput};
use crate::threads::ingest::{Ingest, SharedTrust};
use crate::threads::internal_addresses::is_internal;
use crate::threads::links::{Disconnect, LinkFailure, Links};
use crate::threads::mailbox::{Mailbox, Producer, Urgency, Weight};
use crate::threads::names::current_name_of;
use crate::threads::site::host::are_siblings;

/// Interval between round-trip time reports to the core.
const RTT_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between attempts to post to a full mailbox.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// Forwards link events and control frames to the driver until the transport stops.
pub(crate) async fn run(
    mut link_events: LinkEvents,
    mut control: Frames,
    mut ingest: Ingest,
    mailbox: Arc<Mailbox<DriverInput>>,
    links: Arc<Links>,
) {
    loop {
        tokio::select! {
            biased;
            event = link_events.recv() => match event {
                Some(event) => handle_link_event(event, &mailbox, &links, &ingest.trust).await,
                None => return,
            },
            frame = control.recv() => match frame {
                Some(frame) => forward_frame(frame, &mut ingest, &mailbox).await,
                None => return,
            },
        }
    }
}

async fn handle_link_event(
    event: LinkEvent,
    mailbox: &Mailbox<DriverInput>,
    links: &Links,
    trust: &SharedTrust,
) {
    let name = |node: NodeKey| current_name_of(trust, &node);
    match event {
        LinkEvent::Up {
            node,
            link,
            remote,
            transport,
            dialed_by_us,
            rtt,
        } => {
            tracing::info!(peer = %name(node), %remote, %transport, dialed_by_us, "link up");
            links.up(node, link);
            let cost = if rtt >= LOW_BANDWIDTH_RTT {
                Cost::Metered
            } else {
                Cost::Wan
            };
            post(mailbox, node, DriverInput::LinkUp { node, link, cost }).await;
        }
        LinkEvent::Down { node, link, reason } => {
            tracing::info!(peer = %name(node), %reason, "link down");
            let failure = LinkFailure {
                reason: reason.to_string(),
                cause: (reason == DownReason::CutByPeer).then_some(LinkDownCause::Drill),
            };
            links.record_disconnect(
                node,
                Disconnect {
                    at: wall(),
                    failure,
                },
            );
            post(mailbox, node, DriverInput::LinkDown { node, link }).await;
        }
        LinkEvent::Rejected {
            node,
            remote,
            reason,
            count,
        } => {
            tracing::warn!(peer = %name(node), key = %node, %remote, %reason, count, "rejected connection");
            let failure = LinkFailure {
                reason: format!("rejected: {reason}"),
                cause: None,
            };
            links.record_rejection(
                node,
                Disconnect {
                    at: wall(),
                    failure,
                },
            );
        }
        LinkEvent::KeyShared {
            node,
            holders: [one, other],
            reported_by: None,
        } => {
            tracing::warn!(peer = %name(node), key = %node, %one, %other, "two processes are using a peer's key");
        }
        LinkEvent::KeyShared {
            holders: [one, other],
            reported_by: Some(peer),
            ..
        } => {
            tracing::warn!(reported_by = %name(peer), %one, %other, "two processes are using this node's key");
        }
    }
}

/// Verifies a frame on the current task, and posts its contents like control messages.
pub(super) async fn forward_frame(
    frame: Frame,
    ingest: &mut Ingest,
    mailbox: &Mailbox<DriverInput>,
) {
    let node = frame.node;
    for (_, item) in ingest.check(frame) {
        post(mailbox, node, item).await;
    }
}

/// Posts an item, waiting asynchronously for capacity. All items of one peer use the same producer, which keeps them in
/// order.
async fn post(mailbox: &Mailbox<DriverInput>, node: NodeKey, item: DriverInput) {
    let mut item = item;
    while let Err(back) =
        mailbox.try_post(Urgency::Control, Weight::small(Producer::of(node)), item)
    {
        if mailbox.is_closed() {
            return;
        }
        item = back;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Periodically reports link round-trip times and this node's addresses to the core.
///
/// LAN addresses are reported if `announces_lan` is set.
pub(crate) async fn report_links(mesh: Mesh, shared: Arc<DriverHandle>, announces_lan: bool) {
    let mailbox = shared.mailbox.clone();
    let mut ticks = tokio::time::interval(RTT_REPORT_INTERVAL);
    let mut reported_observed = Vec::new();
    let mut reported_lan = Vec::new();
    loop {
        ticks.tick().await;
        let links = mesh.links();
        let trust = shared.trust.read().clone();

        // A sibling observes this node's LAN address, which the other members have no use for.
        let seen_at = by_frequency(links.iter().filter_map(|link| {
            let is_sibling = are_siblings(&trust, &mesh.node(), &link.node);
            link.seen_at.filter(|it| !(is_sibling && is_internal(it)))
        }));

        // Keep the last addresses while there are no links. They remain the best guess, and no peer would receive an
        // update.
        let observed = if seen_at.is_empty() {
            reported_observed.clone()
        } else {
            seen_at
        };

        let lan = if announces_lan {
            mesh.interface_addresses()
        } else {
            Vec::new()
        };
        if reported_observed != observed || reported_lan != lan {
            reported_observed = observed.clone();
            reported_lan = lan.clone();

            let input = Input::Addresses { observed, lan };
            post(&mailbox, mesh.node(), DriverInput::Replica(input)).await;
        }

        for link in links {
            let rtt_ms = u32::try_from(link.rtt.as_millis()).unwrap_or(u32::MAX);
            let input = Input::RoundTrip {
                peer: link.node,
                rtt_ms,
            };
            post(&mailbox, link.node, DriverInput::Replica(input)).await;
        }

        if mailbox.is_closed() {
            return;
        }
    }
}

/// Returns the distinct addresses, most frequently reported first.
fn by_frequency(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut counts: BTreeMap<SocketAddr, usize> = BTreeMap::new();
    for address in addresses {
        *counts.entry(address).or_default() += 1;
    }
    let mut addresses: Vec<SocketAddr> = counts.keys().copied().collect();
    addresses.sort_by_key(|address| std::cmp::Reverse(counts[address]));
    addresses
}
