//! The `retention` benchmark: the cost and benefit of pruning, on real nodes and over ten simulated years.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use vatra_model::charter::Retention;
use vatra_model::{WallMs, codec};
use vatra_sim::{Setup, World};

use crate::lab::Lab;

const DAY_MS: u64 = 86_400_000;

fn alert(number: u64, severity: &str, expires: Option<WallMs>) -> Value {
    let body = hex::encode(vatra_sim::rng::derive_bytes(number, "body")).repeat(4);
    json!({"kind": "outage", "title": format!("Substation {number} tripped"), "body": body, "severity": severity,
        "sectors": ["energy"], "tlp": "green", "expires": expires})
}

/// Prints the latency of flash alerts while two nodes prune 100,000 alerts, and the disk space that this frees.
pub(super) fn print_real_cost(lab: &Lab) -> Result<()> {
    for part in 0..100 {
        let mut lines = String::new();
        for nth in 0..1_000 {
            let expired = alert(part * 1_000 + nth, "minor", Some(WallMs(1_000)));
            lines += &format!("{expired}\n");
        }
        lab.client(0).bulk(lines.into())?;
    }
    lab.wait_alert_count(100_000, 300)?;
    let before = lab.node(0).disk_bytes()?;

    let mut flash = FlashPublisher { lab, sent: 0 };
    flash.run_phase("idle", |sent| Ok(sent >= 1_000))?;
    lab.amend_charter("grace", &["1s"])?;
    lab.amend_charter("retention", &["10s"])?;
    flash.run_phase("pruning", |sent| Ok(lab.client(0).alert_count()? == sent))?;
    flash.run_phase("compacting", |_| {
        Ok(lab.node(0).log()?.contains("compacted store"))
    })?;

    println!(
        "disk: {} kB before, {} kB after",
        before / 1_000,
        lab.node(0).disk_bytes()? / 1_000
    );
    Ok(())
}

/// Prints the size of a store after ten years with pruning, and that of a new store with as many alerts.
pub(super) fn print_simulated_cost() -> Result<()> {
    let retention = Retention {
        seconds: 90 * 86_400,
        waived: Vec::new(),
    };
    let alerts = simulate(3_652, Some(retention))?;
    simulate(alerts / 100, None)?;
    Ok(())
}

struct FlashPublisher<'a> {
    lab: &'a Lab,
    /// Number of alerts published in all phases so far.
    sent: u64,
}

impl FlashPublisher<'_> {
    /// Publishes flash alerts until `is_done` accepts their total number, and prints their acknowledgement latency.
    fn run_phase(&mut self, name: &str, is_done: impl Fn(u64) -> Result<bool>) -> Result<()> {
        let began = Instant::now();
        let mut times = Vec::new();
        while !is_done(self.sent)? {
            ensure!(began.elapsed().as_secs() < 600, "timed out in phase {name}");
            for _ in 0..10 {
                let at = Instant::now();
                self.lab
                    .client(0)
                    .publish(&alert(self.sent, "extreme", None))?;
                times.push(at.elapsed());
                self.sent += 1;
                std::thread::sleep(Duration::from_millis(20));
            }
        }

        times.sort();
        let [p50, p99, max] = [50, 99, 100].map(|percent| times[(times.len() - 1) * percent / 100]);
        println!(
            "{name}, {:.0?}: {} flash alerts, acknowledgement latency p50 {p50:.1?}, p99 {p99:.1?}, max {max:.1?}",
            began.elapsed(),
            times.len()
        );
        Ok(())
    }
}

/// Simulates three members that take turns to publish 100 alerts per day, each of which expires after a week.
///
/// The alerts of every tenth day are sealed. Once a month, a node restarts while isolated and therefore abandons its
/// logs. Returns the number of alerts that remain.
fn simulate(days: u64, retention: Option<Retention>) -> Result<u64> {
    let mut world = World::new(Setup {
        views: false,
        ..Setup::new(1, 3)
    });
    world.set_retention(0, retention);
    world.run_for(2_000);

    for (day, node) in (0..days).zip((0..3).cycle()) {
        if day % 31 == 30 {
            world.isolate(&[node]);
            world.restart(node);
        }

        for part in 0..10 {
            let ops = (0..10)
                .map(|nth| {
                    let expires = world.nodes[node].now(world.now_us()).wall.plus(7 * DAY_MS);
                    let mut draft = alert(day * 100 + part * 10 + nth, "minor", Some(expires));
                    draft["audience"] = json!((day % 10 == 0).then_some(["M00", "M01", "M02"]));
                    world.create_op(node, &draft)
                })
                .collect();
            ensure!(
                world.call(node, ops).iter().all(Result::is_ok),
                "alerts were rejected on day {day}"
            );
        }

        world.heal_all();
        world.run_for(20_000);
        world.skip(DAY_MS - 20_000);
    }

    let began = Instant::now();
    let mut bytes = 0;
    world.restart(0);

    let start = began.elapsed();
    let core = world.core(0);
    world.nodes[0]
        .disk
        .for_each_row(|_, key, value| bytes += key.len() + value.len());

    let alerts = core.state().alerts;
    let frontier = core.replica().frontier();
    println!(
        "{days} days: {alerts} alerts in {} kB of rows; frontier of {} logs, {} B; startup {start:.1?}",
        bytes / 1_000,
        frontier.0.len(),
        codec::encode(&frontier.0).len()
    );
    Ok(alerts)
}
