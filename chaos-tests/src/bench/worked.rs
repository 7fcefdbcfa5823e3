//! The `worked` benchmark: the cost of changes to alerts on which people work, relative to alerts that nobody touches.
//!
//! A worked alert is published, acknowledged and assessed by every other member, updated twice, commented on and
//! resolved. Every change has its own request, so both workloads have one signature per change.

use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};

use super::{ALL_MEMBERS, Bench, Figure, Sealing, cpu_microseconds};
use crate::corpus::Corpus;
use crate::lab::{Client, Lab, usage};

/// Number of worked alerts.
pub(super) const ALERTS: u64 = 100;

/// Number of comments in the long thread before the measurement.
pub(super) const THREAD_COMMENTS: u64 = 1_000;

/// Number of measured comments, on new alerts and on the long thread.
const MEASURED_COMMENTS: u64 = 200;

/// Number of changes of all worked alerts. Each has five by its owner and two by every other member.
const CHANGES: u64 = ALERTS * (5 + 2 * (ALL_MEMBERS.len() as u64 - 1));

const INDICATORS: u64 = 20;
const SECONDS_MAX: u64 = 600;

pub(super) fn measure(bench: &Bench<'_>) -> anyhow::Result<Vec<(Figure, f64)>> {
    let mut figures = Vec::new();
    for sealing in [Sealing::Unsealed, Sealing::Sealed] {
        let workload = Workload {
            corpus: bench.corpus,
            sealing,
        };
        let worked = catch_up(bench, |lab| workload.work_on_alerts(lab))?;
        let untouched = catch_up(bench, |lab| workload.publish_untouched(lab))?;

        figures.extend([
            (
                Figure::WorkedCpu(sealing),
                worked.cpu.as_secs_f64() * 1e6 / CHANGES as f64,
            ),
            (
                Figure::WorkedCpuRatio(sealing),
                worked.cpu.div_duration_f64(untouched.cpu),
            ),
            (
                Figure::WorkedLiveCpu(sealing),
                worked.live_cpu_us / CHANGES as f64,
            ),
            (
                Figure::WorkedDisk(sealing),
                worked.disk_bytes as f64 / 1e3 / ALERTS as f64,
            ),
            (
                Figure::WorkedMemory(sealing),
                worked.rss_peak_bytes as f64 / 1e6,
            ),
        ]);
        figures.extend(bench.with_lab(&ALL_MEMBERS[..4], |lab| workload.discuss(lab))?);
    }

    Ok(figures)
}

/// The cost of a workload for a node that catches up on all of it.
struct CatchUp {
    cpu: Duration,
    disk_bytes: u64,
    rss_peak_bytes: u64,
    /// Mean CPU time of the nodes that were running during the workload.
    live_cpu_us: f64,
}

/// Runs `workload` on the nodes of [`ALL_MEMBERS`], and then starts the empty node of one more member.
fn catch_up(
    bench: &Bench<'_>,
    workload: impl FnOnce(&Lab) -> anyhow::Result<()>,
) -> anyhow::Result<CatchUp> {
    let late = ALL_MEMBERS.len();
    let members = [&ALL_MEMBERS[..], &["NO"]].concat();
    bench.with_lab(&members, |lab| {
        let cpu_before = cpu_microseconds(lab)? - lab.node(late).usage()?.cpu.as_secs_f64() * 1e6;
        lab.node_mut(late).stop()?;
        let disk_before = lab.node(late).disk_bytes()?;

        workload(lab)?;
        wait_replicated(lab, 0..late)?;

        let mut cpu_after = 0.0;
        for index in 0..late {
            cpu_after += lab.node(index).usage()?.cpu.as_secs_f64() * 1e6;
        }
        for index in 1..late {
            lab.node_mut(index).stop()?;
        }

        lab.start(late)?;
        wait_replicated(lab, [0, late])?;
        wait_indexed(lab.client(late))?;

        let usage = lab.node(late).usage()?;
        lab.node_mut(late).stop()?;
        Ok(CatchUp {
            cpu: usage.cpu,
            disk_bytes: lab.node(late).disk_bytes()?.saturating_sub(disk_before),
            rss_peak_bytes: usage.rss_peak_bytes,
            live_cpu_us: (cpu_after - cpu_before) / late as f64,
        })
    })
}

/// Waits until `nodes` have the same number of events. Their digests would not cover sealed alerts.
fn wait_replicated(
    lab: &Lab,
    nodes: impl IntoIterator<Item = usize> + Clone,
) -> anyhow::Result<()> {
    lab.wait_until(SECONDS_MAX, "equal stream positions", || {
        // Status requests cost CPU time too, so make few of them.
        std::thread::sleep(Duration::from_millis(250));

        let mut positions = Vec::new();
        for index in nodes.clone() {
            positions.push(lab.client(index).status()?["position"].clone());
        }
        Ok(positions.iter().all(|position| *position == positions[0]))
    })?;

    Ok(())
}

/// Waits until the search index is current, so that a measurement includes the cost of indexing.
fn wait_indexed(client: &Client) -> anyhow::Result<()> {
    for _ in 0..SECONDS_MAX {
        let page = client
            .get("/api/v1/alerts?text=absent&limit=1")?
            .expect_status(200)?;
        if page["index_behind"] != true {
            return Ok(());
        }
    }

    anyhow::bail!("the search index did not catch up")
}

struct Workload<'a> {
    corpus: &'a Corpus,
    sealing: Sealing,
}

impl Workload<'_> {
    fn publish(&self, client: &Client, number: u64) -> anyhow::Result<String> {
        let domain =
            |index| json!({"type": "domain", "value": format!("h{number}-{index}.example.org")});
        let mut alert = json!({
            "kind": "incident", "severity": "minor", "sectors": ["energy"], "tlp": "green",
            "title": self.corpus.alert(number)["title"],
            "body": self.text(number),
            "indicators": Value::from_iter((0..INDICATORS).map(domain)),
        });
        if self.sealing == Sealing::Sealed {
            alert["tlp"] = json!("amber");
            alert["audience"] = json!(["@all"]);
        }

        Ok(client.publish(&alert)?.id)
    }

    fn text(&self, number: u64) -> Value {
        self.corpus.alert(number)["body"].take()
    }

    fn comment(&self, client: &Client, id: &str, number: u64) -> anyhow::Result<()> {
        let comment = json!({"text": self.text(number)});
        client
            .post(&format!("/api/v1/alerts/{id}/comments"), &comment)?
            .expect_status(200)?;
        Ok(())
    }

    fn publish_untouched(&self, lab: &Lab) -> anyhow::Result<()> {
        for number in 0..CHANGES {
            let member = number * ALL_MEMBERS.len() as u64 / CHANGES;
            self.publish(lab.client(member as usize), number)?;
        }

        Ok(())
    }

    fn work_on_alerts(&self, lab: &Lab) -> anyhow::Result<()> {
        let owner = lab.client(0);
        let mut ids = Vec::new();
        for number in 0..ALERTS {
            ids.push(self.publish(owner, number)?);
        }
        wait_replicated(lab, 0..ALL_MEMBERS.len())?;

        let respond = |response: Value| -> anyhow::Result<()> {
            for member in 1..ALL_MEMBERS.len() {
                for id in &ids {
                    lab.client(member).respond(id, &response)?;
                }
            }
            Ok(())
        };

        respond(json!({"acknowledged": {"by": "Duty officer"}}))?;
        for (number, id) in (ALERTS..).zip(&ids) {
            owner.update(id, &json!({"body": self.text(number)}))?;
        }

        respond(
            json!({"assessment": "affected", "note": "Two operators report the same activity, and have blocked the domains."}),
        )?;
        for (number, id) in (2 * ALERTS..).zip(&ids) {
            owner.update(id, &json!({"title": self.corpus.alert(number)["title"]}))?;
            self.comment(owner, id, number)?;
            owner.update(id, &json!({"status": "resolved"}))?;
        }

        Ok(())
    }

    /// Compares comments on a long thread with first comments.
    fn discuss(&self, lab: &Lab) -> anyhow::Result<[(Figure, f64); 2]> {
        let mut fresh = Vec::new();
        for number in 0..MEASURED_COMMENTS {
            fresh.push(self.publish(lab.client(0), number)?);
        }
        let (first_cpu, first_bytes) = self.comment_cost(lab, &fresh)?;

        let thread = vec![fresh[0].clone(); fresh.len()];
        for number in 0..THREAD_COMMENTS {
            self.comment(lab.client(number as usize % lab.len()), &thread[0], number)?;
        }
        let (late_cpu, late_bytes) = self.comment_cost(lab, &thread)?;

        Ok([
            (
                Figure::ThreadCpuRatio(self.sealing),
                late_cpu.div_duration_f64(first_cpu),
            ),
            (
                Figure::ThreadBytesRatio(self.sealing),
                late_bytes as f64 / first_bytes as f64,
            ),
        ])
    }

    /// Returns the CPU time that node 0 uses and the bytes that it writes for one comment on each of `ids`.
    fn comment_cost(&self, lab: &Lab, ids: &[String]) -> anyhow::Result<(Duration, u64)> {
        wait_replicated(lab, 0..lab.len())?;
        wait_indexed(lab.client(0))?;

        let pid = lab.node(0).pid().context("the node is not running")?;
        let cpu_before = usage::of_process(pid)?.cpu;
        let bytes_before = usage::written_bytes(pid)?;
        for (number, id) in (0..).zip(ids) {
            self.comment(lab.client(0), id, number)?;
        }

        let cpu = usage::of_process(pid)?.cpu - cpu_before;
        Ok((cpu, usage::written_bytes(pid)? - bytes_before))
    }
}
