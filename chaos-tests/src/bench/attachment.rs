//! The `attachment` benchmark: the delay that the largest attachment causes for flash alerts.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::json;
use vatra_client::reqwest::Method;
use vatra_model::file::FILE_BYTES_MAX;
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::network::Network as _;

use super::Figure;
use super::latency::milliseconds;
use crate::lab::{Lab, LabConfig, Topology};

/// Number of flash alerts that are sent during the transfer.
const ALERTS: usize = 10;
/// Pause between them, in which the transfer fills the link's queue again.
const PAUSE: Duration = Duration::from_secs(3);

pub(super) fn measure(dir: Option<&Path>) -> anyhow::Result<Vec<(Figure, f64)>> {
    let mut plan = LabConfig::of(&["UA", "LT"]).with_topology(Topology::Line);
    plan.parent = dir.map(Path::to_owned);
    let mut lab = Lab::new(&plan)?;
    let mut link = lab.emulate_link(0, 1)?;
    for direction in link.directions() {
        link.set_conditions(
            direction,
            serde_json::from_value(json!({"rate": "256kbit", "delay": "50ms"}))?,
        );
    }

    lab.start_all()?;
    lab.wait_linked(Topology::Full)?;

    let ua = lab.client(0);
    let lt = lab.client(1);
    let alert = json!({
        "kind": "incident", "title": "Wiper", "severity": "extreme", "sectors": ["energy"], "tlp": "amber", "audience": ["LT"],
    });
    let path = format!("/api/v1/alerts/{}/attachments", ua.publish(&alert)?.id);
    let mut rng = SimRng::new(1, "file");
    let file = std::iter::repeat_with(|| rng.next_u64().to_le_bytes())
        .flatten()
        .take(FILE_BYTES_MAX)
        .collect();

    let begin = Instant::now();
    ua.send(
        Method::POST,
        &format!("{path}?name=capture.pcap"),
        "application/vnd.tcpdump.pcap",
        file,
    )?
    .expect_status(200)?;

    let upload = begin.elapsed();
    let mut slowest = Duration::ZERO;
    for _ in 0..ALERTS {
        let begin = Instant::now();
        let id = ua.publish(&alert)?.id;
        lab.wait_until(600, "the flash alert", || lt.has_alert(&id))?;
        slowest = slowest.max(begin.elapsed());
        std::thread::sleep(PAUSE);
    }

    let received = lt.get(&path)?.expect_status(200)?["items"][0]["received"]
        .as_u64()
        .unwrap_or(0);
    ensure!(
        (1..FILE_BYTES_MAX as u64).contains(&received),
        "the file is not in transit: {received} bytes have arrived"
    );

    Ok(vec![
        (Figure::AttachmentUpload, milliseconds(upload)),
        (Figure::FlashBehindAttachment, milliseconds(slowest)),
    ])
}
