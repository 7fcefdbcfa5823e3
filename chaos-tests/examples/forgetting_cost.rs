//! Measures the cost and benefit of pruning, with 100,000 alerts on real nodes and over ten simulated years.
//!
//! Run it with `make bench-forgetting`.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::{Value, json};
use vatra_model::charter::Retention;
use vatra_model::{WallMs, codec};
use vatra_sim::{Setup, World};

const DAY_MS: u64 = 86_400_000;

fn alert(number: u64, severity: &str, expires: Option<WallMs>) -> Value {
    let body = hex::encode(vatra_sim::rng::derive_bytes(number, "body")).repeat(4);
    json!({"kind": "outage", "title": format!("Substation {number} tripped"), "body": body, "severity": severity,
        "sectors": ["energy"], "tlp": "green", "expires": expires})
}

fn real_nodes() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    for part in 0..100 {
        lab.client(0).bulk(
            String::from_iter((0..1_000).map(|nth| {
                format!(
                    "{}\n",
                    alert(part * 1_000 + nth, "minor", Some(WallMs(1_000)))
                )
            }))
            .into(),
        )?;
    }
    lab.wait_alert_count(100_000, 300)?;
    let (before, mut sent) = (lab.node(0).disk_bytes()?, 0);
    let mut flash = |name: &str, is_done: &dyn Fn(u64) -> Result<bool>| {
        let (mut times, began) = (Vec::new(), Instant::now());
        while !is_done(sent)? {
            ensure!(began.elapsed().as_secs() < 600, "timed out in phase {name}");
            for _ in 0..10 {
                let at = Instant::now();
                lab.client(0).publish(&alert(sent, "extreme", None))?;
                times.push(at.elapsed());
                sent += 1;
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
    };
    flash("idle", &|sent| Ok(sent >= 1_000))?;
    lab.amend_charter("grace", &["1s"])?;
    lab.amend_charter("retention", &["10s"])?;
    flash("pruning", &|sent| Ok(lab.client(0).alert_count()? == sent))?;
    flash("compacting", &|_| {
        Ok(lab.node(0).log()?.contains("compacted store"))
    })?;
    println!(
        "disk: {} kB before, {} kB after",
        before / 1_000,
        lab.node(0).disk_bytes()? / 1_000
    );
    Ok(())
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
            let ops = (0..10).map(|nth| {
                let expires = world.nodes[node].now(world.now_us()).wall.plus(7 * DAY_MS);
                let mut draft = alert(day * 100 + part * 10 + nth, "minor", Some(expires));
                draft["audience"] = json!((day % 10 == 0).then_some(["M00", "M01", "M02"]));
                world.create_op(node, &draft)
            });
            let ops = ops.collect();
            ensure!(
                world.call(node, ops).iter().all(Result::is_ok),
                "alerts were rejected on day {day}"
            );
        }
        world.heal_all();
        world.run_for(20_000);
        world.skip(DAY_MS - 20_000);
    }
    let (began, mut bytes) = (Instant::now(), 0);
    world.restart(0);
    let (start, core) = (began.elapsed(), world.core(0));
    world.nodes[0]
        .disk
        .for_each_row(|_, key, value| bytes += key.len() + value.len());
    let (alerts, frontier) = (core.state().alerts, core.replica().frontier());
    println!(
        "{days} days: {alerts} alerts in {} kB of rows; frontier of {} logs, {} B; startup {start:.1?}",
        bytes / 1_000,
        frontier.0.len(),
        codec::encode(&frontier.0).len()
    );
    Ok(alerts)
}

fn main() -> Result<()> {
    real_nodes()?;
    let alerts = simulate(
        3_652,
        Some(Retention {
            seconds: 90 * 86_400,
            waived: Vec::new(),
        }),
    )?;
    simulate(alerts / 100, None).map(drop)
}
