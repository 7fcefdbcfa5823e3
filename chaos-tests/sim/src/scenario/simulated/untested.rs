//! Detection of invariants that a run did not exercise. These are reported as not tested rather than as passed.

use std::collections::BTreeMap;

use crate::hostile::Act;
use crate::scenario::simulated::phases::Convergence;
use crate::scenario::simulated::simulation::Simulation;

/// Returns the invariants that the run did not exercise, each with the reason.
pub(super) fn untested(
    simulation: &Simulation,
    convergence: &Convergence,
) -> BTreeMap<String, String> {
    let world = &simulation.world;
    let counted = |name: &str| simulation.counted.get(name).copied().unwrap_or(0);
    let recoveries = || world.monitor.recoveries.iter();
    let is_past_an_end = || {
        world
            .nodes
            .iter()
            .any(|node| node.disk.durable().past_end().next().is_some())
    };

    let has_forged_clock = world.tally.fault_count(Act::ClockLies.name()) > 0;
    let reasons = [
        ("S5", world.tally.forks == 0, "no log was forked"),
        (
            "S6",
            !recoveries().any(|recovery| recovery.restarts() > 0),
            "no node was restarted",
        ),
        (
            "S7",
            !world.nodes.iter().any(|node| node.oracle.has_edits()),
            "no record was edited",
        ),
        ("S9", counted("sealed") == 0, "no alert was sealed"),
        (
            "S11",
            counted("revoked") == 0 && world.monitor.cutoffs.is_empty(),
            "no key was revoked",
        ),
        (
            "S11",
            !is_past_an_end(),
            "no node stored an entry that a key wrote after its revocation",
        ),
        (
            "S12",
            counted("clock_changes") == 0 && !has_forged_clock,
            "no clock was skewed",
        ),
        (
            "S13",
            world.monitor.hidden_changes_max == 0,
            "no change was erased or pruned",
        ),
        (
            "L2",
            convergence.core.len() < 2,
            "fewer than two linked nodes were healed",
        ),
        (
            "L4",
            !recoveries().any(|recovery| recovery.restarts_tested() > 0),
            "no write was made on a restarted node",
        ),
        (
            "O1",
            ["flips", "index_flips"]
                .iter()
                .all(|flips| world.tally.fault_count(flips) == 0),
            "no stored data was corrupted",
        ),
        (
            "P9",
            world.monitor.overtaking.count == 0,
            "no urgent entry had to overtake another entry on a link",
        ),
        (
            "R2",
            !crate::checks::r2_disk::is_reached(world),
            "no origin reached its storage quota",
        ),
    ];

    let mut untested = BTreeMap::new();
    for (invariant, _, reason) in reasons.into_iter().filter(|(_, applies, _)| *applies) {
        untested
            .entry(invariant.to_owned())
            .or_insert_with(|| reason.to_owned());
    }

    let traffic_reason = match convergence.traffic {
        Some(Ok(_)) => None,
        Some(Err(reason)) => Some(reason),
        None => Some("the run ended before the measurement"),
    };
    untested.extend(traffic_reason.map(|reason| ("R4".to_owned(), reason.to_owned())));
    untested
}
