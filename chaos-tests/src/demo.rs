//! Partition demo: one of three members is isolated, both sides keep publishing, and the nodes converge afterwards.
//!
//! Every step is verified, and a failed check ends the demo with an error. The `screen` module renders the progress.

mod feed;
mod screen;
mod summary;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use self::feed::{AckedAlert, Feed};
use self::screen::Screen;
use self::summary::Summary;
use crate::corpus::{Corpus, extracts_dir};
use crate::lab::{Lab, LabConfig, text, wire};

const UA: usize = 0;
const LT: usize = 1;
const PL: usize = 2;
const ALL: [usize; 3] = [UA, LT, PL];

/// Files imported at the start, with the index of the importing node.
const IMPORTS: &[(usize, &str)] = &[
    (UA, "kev/kev-extract.json"),
    (LT, "misp/misp-turla-crutch-event.json"),
    (LT, "misp/endor.json"),
    (PL, "misp/misp-telebots.json"),
    (PL, "misp/alderaan.json"),
];
/// Duration of the publishing phase before the partition.
const CONNECTED_DURATION: Duration = Duration::from_secs(6);
/// Duration of the publishing phase while UA is isolated.
const PARTITION_DURATION: Duration = Duration::from_secs(12);
/// Duration of the drill in seconds. Its expiry ends the partition even if this process dies.
const CUT_SECONDS: u64 = 60;
/// Maximum time to wait for any condition, in seconds.
const STEP_SECONDS_MAX: u64 = 20;

/// Runs the demo. If `keep` is set, the nodes keep running afterwards.
///
/// # Errors
///
/// Fails if the nodes cannot be started or a check does not pass.
pub fn run(keep: bool) -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut plan = LabConfig::of(&["UA", "LT", "PL"]);
    plan.detached = keep;
    println!("Generating keys and a charter for UA, LT and PL, and starting one node per member.");
    let lab = Lab::running(&plan)?;
    println!("Follow the demo in a browser: {}", console_url(&lab)?);

    let screen = Screen::open(&lab)?;
    let outcome = run_steps(&lab, &corpus, &screen);
    screen.close();

    match outcome {
        Ok(summary) => summary.print(),
        Err(error) => {
            eprintln!(
                "\nThe demo failed. Node diagnostics:\n{}",
                lab.diagnostics()
            );
            return Err(error);
        }
    }

    if keep {
        println!("\nReview the results in a browser: {}", console_url(&lab)?);
        leave_running(lab);
    }
    Ok(())
}

/// Returns a single-use sign-in URL for UA's console.
fn console_url(lab: &Lab) -> anyhow::Result<String> {
    let outcome = lab.cli(UA).run(["console", "--no-open"])?.expect_code(0)?;
    Ok(outcome.stdout.trim().to_owned())
}

fn run_steps(lab: &Lab, corpus: &Corpus, screen: &Screen) -> anyhow::Result<Summary> {
    screen.step("Connected: the members import CISA KEV entries and MISP events");
    import(lab, screen)?;
    let joint = lab.client(UA).publish(&joint_alert())?;
    let outage = lab.client(UA).publish(&outage_alert())?;

    screen.step("Connected: all three members publish, and every alert reaches every node");
    let feed = Feed::start(lab, corpus, 0)?;
    std::thread::sleep(CONNECTED_DURATION);
    let mut published = feed.stop()?;
    let equal = lab.wait_converged(&ALL, STEP_SECONDS_MAX)?;
    screen.note(&format!(
        "{} alerts published, converged {} later",
        published.len(),
        format_duration(equal)
    ));

    screen.step("PARTITION: UA is isolated; both sides keep publishing, responding and reading");
    let (noticed_by_ua, noticed_by_others) = partition(lab, screen)?;
    let feed = Feed::start(lab, corpus, 1_000_000)?;
    respond_and_edit(lab, &joint.id, &outage.id).context("during the partition")?;
    std::thread::sleep(PARTITION_DURATION);
    let partitioned = feed.stop()?;
    check_divergence(lab, &outage.id, &partitioned, screen)?;

    screen.step("HEAL: UA reconnects");
    let missing = missing_deliveries(&partitioned);
    let sent_before = wire::total_link_bytes(lab)?;
    let healed = Instant::now();
    lab.client(UA).heal()?;
    wait(lab, "links of UA", |lab| {
        Ok(lab.client(UA).links_up()?.len() == 2)
    })?;
    let reconnected = healed.elapsed();
    lab.wait_converged(&ALL, STEP_SECONDS_MAX)?;
    let converged = healed.elapsed();
    let wire_bytes = wire::total_link_bytes(lab)? - sent_before;
    screen.note(&format!(
        "reconnected after {}, converged after {}",
        format_duration(reconnected),
        format_duration(converged)
    ));

    screen.step("Verifying that no alert was lost and that all nodes agree");
    published.extend(partitioned.iter().cloned());
    check_agreement(lab, &joint.id, &outage.id, &published)?;
    Ok(Summary {
        detected_by_ua: noticed_by_ua,
        detected_by_others: noticed_by_others,
        published_during_partition: ALL.map(|index| {
            partitioned
                .iter()
                .filter(|published| published.node == index)
                .count()
        }),
        slowest_publish: partitioned
            .iter()
            .map(|published| published.latency)
            .max()
            .unwrap_or_default(),
        reconnected,
        converged,
        wire_bytes,
        missing,
        alerts: lab.client(UA).alert_count()?,
        digest: lab.client(UA).digest()?,
    })
}

fn import(lab: &Lab, screen: &Screen) -> anyhow::Result<()> {
    for (index, name) in IMPORTS {
        let path = extracts_dir().join(name);
        let file = path.to_string_lossy();
        lab.cli(*index)
            .run([
                "alert",
                "import",
                &file,
                "--unlabelled-tlp",
                "green",
                "--include-unpublished",
            ])?
            .expect_code(0)
            .with_context(|| format!("import {name}"))?;
        screen.note(&format!("{} imported {name}", lab.node(*index).name()));
    }

    lab.wait_converged(&ALL, STEP_SECONDS_MAX)?;
    let alerts = lab.client(UA).alert_count()?;
    ensure!(alerts >= 60, "only {alerts} alerts after the imports");
    Ok(())
}

/// Isolates UA. Returns the time until UA reports its links as down, and the time until LT and PL do.
fn partition(lab: &Lab, screen: &Screen) -> anyhow::Result<(Duration, Duration)> {
    let begin = Instant::now();
    lab.client(UA)
        .cut(json!("all"), CUT_SECONDS, "demo: UA is cut off")?;
    wait(lab, "UA to detect the partition", |lab| {
        Ok(lab.client(UA).links_up()?.is_empty())
    })?;

    let by_ua = begin.elapsed();
    wait(lab, "LT and PL to detect the partition", |lab| {
        Ok(lab.client(LT).links_up()?.len() == 1 && lab.client(PL).links_up()?.len() == 1)
    })?;

    let by_others = begin.elapsed();
    screen.note(&format!(
        "UA detected the partition after {}, LT and PL after {}",
        format_duration(by_ua),
        format_duration(by_others)
    ));
    Ok((by_ua, by_others))
}

/// Makes conflicting changes during the partition: a response and an update to one alert, and concurrent edits of
/// another.
fn respond_and_edit(lab: &Lab, joint: &str, outage: &str) -> anyhow::Result<()> {
    let response = json!({"assessment": "affected", "note": "Our cross-border trains stand too."});
    lab.client(LT)
        .respond(outage, &response)
        .context("LT failed to respond to UA's alert")?;
    lab.client(UA).update(
        outage,
        &json!({"body": "Signalling runs on reserve power until 18:00."}),
    )?;
    lab.client(UA).update(
        joint,
        &json!({"title": "Phishing wave against both registries", "severity": "severe"}),
    )?;
    lab.client(LT).update(
        joint,
        &json!({"title": "Credential theft at two registries", "severity": "moderate"}),
    )?;
    Ok(())
}

/// Checks that both sides accepted writes during the partition and that their states have diverged.
fn check_divergence(
    lab: &Lab,
    outage: &str,
    partitioned: &[AckedAlert],
    screen: &Screen,
) -> anyhow::Result<()> {
    for index in ALL {
        let count = partitioned
            .iter()
            .filter(|alert| alert.node == index)
            .count();
        ensure!(
            count > 0,
            "{} published nothing during the partition",
            lab.node(index).name()
        );
    }

    wait(lab, "LT and PL to converge", |lab| {
        Ok(lab.client(LT).digest()? == lab.client(PL).digest()?)
    })?;

    let ua = lab.client(UA).digest()?;
    let lt = lab.client(LT).digest()?;
    ensure!(ua != lt, "the digests are equal although UA is isolated");

    screen.note(&format!(
        "digests differ: UA has {}, LT and PL have {}",
        short_digest(&ua),
        short_digest(&lt)
    ));
    ensure!(
        lab.client(LT).alert(outage)?["responses"]["LT"].is_object(),
        "LT is missing its own response"
    );
    ensure!(
        lab.client(PL).alert(outage)?["responses"]["LT"].is_object(),
        "PL is missing LT's response"
    );
    ensure!(
        !lab.client(UA).alert(outage)?["responses"]["LT"].is_object(),
        "UA has LT's response despite the partition"
    );

    screen.note("LT's response to UA's outage alert has reached only LT and PL");
    for alert in partitioned {
        let other = if alert.node == UA { LT } else { UA };
        ensure!(
            !lab.client(other).has_alert(&alert.id)?,
            "an alert crossed the partition"
        );
    }
    Ok(())
}

/// Returns the number of deliveries that the partition prevented: one per alert and node on the other side.
fn missing_deliveries(partitioned: &[AckedAlert]) -> u64 {
    partitioned
        .iter()
        .map(|alert| if alert.node == UA { 2 } else { 1 })
        .sum()
}

fn check_agreement(
    lab: &Lab,
    joint: &str,
    outage: &str,
    published: &[AckedAlert],
) -> anyhow::Result<()> {
    for index in ALL {
        let name = lab.node(index).name();
        let client = lab.client(index);
        for alert in published {
            ensure!(
                client.has_alert(&alert.id)?,
                "{name} is missing the acknowledged alert {}",
                alert.id
            );
        }

        let record = client.alert(joint)?;
        let titles = record["conflicts"]["title"].as_array().map_or(0, Vec::len);
        ensure!(
            titles == 2,
            "{name} shows {titles} values for the concurrently edited title, expected 2: {record}"
        );
        ensure!(
            record["severity"] == "severe",
            "{name} does not show the higher severity: {record}"
        );

        let record = client.alert(outage)?;
        ensure!(
            record["responses"]["LT"]["assessment"] == "affected",
            "{name} is missing LT's response: {record}"
        );
        ensure!(
            text(&record, "body").contains("18:00"),
            "{name} is missing UA's update: {record}"
        );
    }

    Ok(())
}

fn joint_alert() -> Value {
    json!({
        "kind": "campaign", "title": "Phishing against state registries", "severity": "minor",
        "sectors": ["state-registries"], "tlp": "green", "writers": ["LT", "UA"],
    })
}

fn outage_alert() -> Value {
    json!({
        "kind": "outage", "title": "Railway signalling outage near Lviv", "severity": "severe",
        "sectors": ["transport"], "tlp": "green", "countries": ["UA"], "body": "Cause unknown.",
    })
}

fn wait(
    lab: &Lab,
    description: &str,
    condition: impl Fn(&Lab) -> anyhow::Result<bool>,
) -> anyhow::Result<Duration> {
    lab.wait_until(STEP_SECONDS_MAX, description, || condition(lab))
}

fn leave_running(lab: Lab) {
    let binary = lab.binary().display().to_string();
    let nodes: Vec<(String, String, String, u32)> = lab
        .nodes()
        .iter()
        .filter_map(|node| {
            let dir = node.dir().display().to_string();
            Some((
                node.client().url(),
                node.client().token().to_owned(),
                dir,
                node.pid()?,
            ))
        })
        .collect();

    let dir = lab.keep();
    println!("\nThe nodes are still running:");
    for (url, token, node, _) in &nodes {
        println!("  {url}  token {token}\n    {node}");
    }

    let first = &nodes[0].2;
    let second = &nodes[1].2;
    println!("\nTry:");
    println!("  {binary} console --dir {first}");
    println!("  {binary} status --dir {first}");
    println!("  {binary} tail --from-start --dir {second}");
    println!("  {binary} alert list --dir {second}");
    println!("  {binary} link cut all --for 30s --reason drill --dir {first}");
    println!(
        "  curl -N -H 'Authorization: Bearer {}' '{}/api/v1/stream?from=start'",
        nodes[0].1, nodes[0].0
    );

    let pids: Vec<String> = nodes.iter().map(|node| node.3.to_string()).collect();
    println!(
        "\nTo stop them:\n  kill {} && sleep 2 && rm -r {}",
        pids.join(" "),
        dir.display()
    );
}

/// Formats a duration in milliseconds if it is below one second, and in seconds otherwise.
fn format_duration(time: Duration) -> String {
    if time < Duration::from_secs(1) {
        format!("{:.0} ms", time.as_secs_f64() * 1e3)
    } else {
        format!("{:.2} s", time.as_secs_f64())
    }
}

fn short_digest(digest: &str) -> String {
    digest.chars().take(12).collect()
}
