//! Link failures through a UDP relay: traffic between two nodes stops abruptly and silently, in one direction or both.

use std::time::{Duration, Instant};

use anyhow::ensure;
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig, Topology, Wan};
use vatra_sim::scenario::network::{Direction, Network};

const SECONDS_MAX: u64 = 30;
/// Maximum time to detect a cut. Both ends of a `wan` link time out within 3 seconds; the rest is margin for a busy
/// host.
const DETECTION_MAX: Duration = Duration::from_secs(6);
/// Maximum time to reconnect. A lost link is redialled every second at first, then every five seconds.
const RECONNECT_MAX: Duration = Duration::from_secs(12);

/// Starts two members whose link passes through a relay.
fn two_members() -> anyhow::Result<(Lab, Wan)> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_topology(Topology::Line))?;
    let relay = lab.emulate_link(0, 1)?;
    lab.start_all()?;
    lab.wait_linked(Topology::Full)?;
    Ok((lab, relay))
}

/// Cuts the given `directions`, publishes at both ends, heals, and expects convergence without loss.
fn cut_and_heal(directions: &[Direction]) -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let (lab, mut relay) = two_members()?;
    let mut ids = lab.publish(&corpus, 0, 0..10)?;
    lab.wait_alert_count(10, SECONDS_MAX)?;

    let begin = Instant::now();
    for direction in directions {
        relay.set_cut(*direction, true);
    }

    for index in [0, 1] {
        lab.wait_link_count(index, 0, SECONDS_MAX)?;
        let noticed = begin.elapsed();
        println!(
            "{} detected the cut after {noticed:?}",
            lab.node(index).name()
        );
        ensure!(
            noticed < DETECTION_MAX,
            "{} detected the cut only after {noticed:?}",
            lab.node(index).name()
        );
    }

    ids.extend(lab.publish(&corpus, 0, 100..120)?);
    ids.extend(lab.publish(&corpus, 1, 200..220)?);
    for (index, other) in [(0, "LT"), (1, "UA")] {
        let output = lab.cli(index).run(["status"])?.expect_code(1)?.stdout;
        ensure!(
            output.starts_with("UNHEALTHY"),
            "the status does not start by reporting the cut: {output}"
        );

        // Issues are line-wrapped, so normalise the whitespace.
        let words = output.split_whitespace().collect::<Vec<_>>().join(" ");
        let issue = words
            .split_once(&format!("- {other} is unreachable"))
            .map(|(_, issue)| issue)
            .and_then(|issue| issue.split(" - ").next());
        ensure!(
            issue.is_some_and(|issue| issue.contains("(since 20")),
            "the status does not say when the member became unreachable: {output}"
        );
    }

    let dropped = relay.counts()["dropped_by_cut"];
    ensure!(
        dropped > 0,
        "invalid test setup: the cut dropped no packets"
    );

    let begin = Instant::now();
    relay.cut_all(false);
    lab.wait_linked(Topology::Full)?;
    let relinked = begin.elapsed();
    println!("reconnected {relinked:?} after healing");
    ensure!(
        relinked < RECONNECT_MAX,
        "reconnected only {relinked:?} after healing"
    );
    lab.wait_alert_count(50, SECONDS_MAX)?;
    lab.check_everywhere(&ids)
}

#[test]
fn bidirectional_cut_is_detected_at_both_ends() -> anyhow::Result<()> {
    cut_and_heal(&[(0, 1), (1, 0)])
}

#[test]
fn forward_cut_is_detected_at_both_ends() -> anyhow::Result<()> {
    cut_and_heal(&[(0, 1)])
}

#[test]
fn reverse_cut_is_detected_at_both_ends() -> anyhow::Result<()> {
    cut_and_heal(&[(1, 0)])
}

#[test]
fn ring_converges_with_permanent_cut() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab =
        Lab::new(&LabConfig::of(&["AA", "BB", "CC", "DD"]).with_topology(Topology::Ring))?;
    let relay = lab.emulate_link(1, 2)?;
    lab.start_all()?;
    lab.wait_linked(Topology::Ring)?;
    let mut ids = lab.publish(&corpus, 1, 0..10)?;
    lab.wait_alert_count(10, SECONDS_MAX)?;

    // From now on, the ring is permanently a line from BB through AA and DD to CC.
    relay.cut_all(true);
    for index in 0..lab.len() {
        let first = 100 * (index as u64 + 1);
        ids.extend(lab.publish(&corpus, index, first..first + 20)?);
    }

    lab.wait_alert_count(90, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;
    lab.wait_until(SECONDS_MAX, "loss of the link between BB and CC", || {
        let up: Vec<String> = lab
            .client(1)
            .links_up()?
            .into_iter()
            .map(|link| link.member)
            .collect();
        Ok(up == ["AA"])
    })?;
    ids.extend(lab.publish(&corpus, 2, 900..905)?);
    lab.wait_alert_count(95, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;

    // No member is unreachable, because the others relay, and the status reports that.
    let status = lab.client(1).status()?;
    let reachability = |code: &str| {
        let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
        members
            .iter()
            .find(|member| member["member"] == code)
            .map(|member| member["reachability"].clone())
    };
    assert_eq!(reachability("CC"), Some("relayed".into()), "{status}");
    assert_eq!(reachability("DD"), Some("relayed".into()), "{status}");
    Ok(())
}

#[test]
fn high_latency_lossy_link_delivers_all_alerts() -> anyhow::Result<()> {
    const ROUNDS_MAX: u64 = 10;

    let corpus = Corpus::load()?;
    let (lab, mut relay) = two_members()?;
    for direction in relay.directions() {
        relay.set_conditions(direction, toml::from_str("delay = '300ms'\nloss = '5%'")?);
    }

    let mut ids = Vec::new();
    let mut dropped = 0;

    // Repeat until the link has dropped at least one packet.
    for round in 0..ROUNDS_MAX {
        let first = 100 * round;
        ids.extend(lab.publish(&corpus, 0, first..first + 40)?);
        ids.extend(lab.publish(&corpus, 1, first + 50..first + 90)?);
        lab.wait_alert_count(ids.len() as u64, 60)?;
        dropped = relay.counts()["lost_packets"];
        if dropped > 0 {
            break;
        }
    }

    lab.check_everywhere(&ids)?;
    ensure!(dropped > 0, "invalid test setup: no datagram was lost");
    Ok(())
}
