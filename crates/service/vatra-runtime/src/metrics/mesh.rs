//! Prometheus collector for the transport's counters, which are read on each scrape of `/metrics`.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use vatra_protocol::Lane;
use vatra_transport::{LaneCounters, Mesh};

/// Registers the transport's totals as metrics with the prefix `vatra_mesh_`.
pub(crate) fn register(registry: &mut Registry, mesh: Mesh) {
    registry.register_collector(Box::new(MeshCollector(mesh)));
}

struct MeshCollector(Mesh);

impl fmt::Debug for MeshCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MeshCollector")
    }
}

/// Name, help text and accessor of a per-lane counter.
type PerLane = (&'static str, &'static str, fn(&LaneCounters) -> u64);

const PER_LANE: [PerLane; 5] = [
    (
        "vatra_mesh_sent_bytes",
        "Bytes sent on links, including frame headers",
        |lane| lane.sent_bytes,
    ),
    (
        "vatra_mesh_received_bytes",
        "Bytes received on links, including frame headers",
        |lane| lane.received_bytes,
    ),
    ("vatra_mesh_sent_frames", "Frames sent on links", |lane| {
        lane.sent_frames
    }),
    (
        "vatra_mesh_received_frames",
        "Frames received on links",
        |lane| lane.received_frames,
    ),
    (
        "vatra_mesh_shed_frames",
        "Frames dropped because a link's send queue was full",
        |lane| lane.shed,
    ),
];

impl Collector for MeshCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let links = i64::try_from(self.0.links().len()).unwrap_or(i64::MAX);
        let gauge = ConstGauge::new(links);
        gauge.encode(encoder.encode_descriptor(
            "vatra_mesh_links",
            "Number of established links",
            None,
            gauge.metric_type(),
        )?)?;

        let totals = self.0.totals();
        for (name, help, value) in [
            (
                "vatra_mesh_links_up",
                "Links that have been established",
                totals.links_up,
            ),
            (
                "vatra_mesh_links_down",
                "Links that have been closed or lost",
                totals.links_down,
            ),
            (
                "vatra_mesh_dials",
                "Outgoing connection attempts",
                totals.dials,
            ),
            (
                "vatra_mesh_dials_failed",
                "Outgoing connection attempts that failed",
                totals.dials_failed,
            ),
            (
                "vatra_mesh_refused",
                "Connections that were rejected",
                totals.rejected,
            ),
            (
                "vatra_mesh_rejected_packets",
                "UDP datagrams that belong to no connection",
                totals.packets_rejected,
            ),
            (
                "vatra_mesh_rejected_handshakes",
                "Incoming handshakes that failed or exceeded a limit",
                totals.handshakes_rejected,
            ),
            (
                "vatra_mesh_dropped_copies",
                "Copies of flash frames that were redundant or malformed",
                totals.copies_dropped,
            ),
        ] {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(
                name,
                help,
                None,
                counter.metric_type(),
            )?)?;
        }

        for (name, help, value) in PER_LANE {
            let kind = ConstCounter::new(0_u64).metric_type();
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (lane, counters) in Lane::ALL.iter().zip(&totals.lanes) {
                let labels = [("lane", lane.as_str())];
                ConstCounter::new(value(counters)).encode(family.encode_family(&labels)?)?;
            }
        }

        Ok(())
    }
}
