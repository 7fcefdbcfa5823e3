//! Reference text for `vatra-chaos explain`: keys, verbs, invariants, counters, link profiles and scenarios.

use std::fmt::Write as _;

use vatra_sim::hostile::Act;
use vatra_sim::scenario::format::Scenario;
use vatra_sim::scenario::format::line::Profile;
use vatra_sim::scenario::format::step::When;
use vatra_sim::scenario::format::verbs::{Lasting, ROWS, Row};
use vatra_sim::scenario::simulated::{COUNTERS, NODE_COUNTERS, PROCESS_BACKENDS, UNSUPPORTED};
use vatra_sim::scenario::verdict::INVARIANTS;

use crate::netns;

/// The keys of a scenario file and their descriptions, excluding the arguments of verbs.
const KEYS: &[(&str, &str)] = &[
    ("schema", "version of the file format; must be 1"),
    ("name", "name of the scenario in reports"),
    ("why", "purpose of the scenario"),
    ("seed", "seed for all random choices; --seed overrides it"),
    (
        "backends",
        "backends that may run the scenario (default: sim and netns)",
    ),
    ("duration", "duration of the workload and the faults"),
    (
        "settle",
        "time allowed for the healed mesh to converge (default: 15s)",
    ),
    ("mesh", "the nodes and their links"),
    (
        "mesh.nodes",
        "the nodes of the members, as a list of names or a count",
    ),
    (
        "mesh.site_size",
        "number of consecutive nodes that form one site (default: 1)",
    ),
    (
        "mesh.observers",
        "members that read and relay but do not write",
    ),
    (
        "mesh.byzantine",
        "nodes that may behave maliciously; the guarantees do not apply to them",
    ),
    ("mesh.topology", "link topology: full, line, ring or star"),
    (
        "mesh.links",
        "explicit list of linked pairs, instead of a topology",
    ),
    (
        "mesh.engine",
        "nodes that use the storage engine \"sled\"; the simulator ignores it",
    ),
    (
        "mesh.version",
        "nodes that start with the \"previous\" version, whose binary is given by --previous",
    ),
    (
        "link",
        "network conditions: [link.default], [link.\"a<->b\"], [link.\"a->*\"]; later tables override earlier ones",
    ),
    (
        "link.profile",
        "preset network conditions; the other keys override the preset",
    ),
    ("link.delay", "one-way delay"),
    (
        "link.jitter",
        "maximum random addition to the delay; does not reorder packets",
    ),
    (
        "link.loss",
        "probability that a packet is lost, independently of others; at most 35% in the simulator",
    ),
    (
        "link.burst",
        "probability per packet that a burst with 60% loss starts",
    ),
    (
        "link.burst_end",
        "probability per packet that a burst ends (default: 20%)",
    ),
    ("link.duplicate", "probability that a packet is duplicated"),
    ("link.reorder", "probability that a packet is reordered"),
    (
        "link.corrupt",
        "probability that a packet has a flipped bit",
    ),
    (
        "link.rate",
        "bandwidth in bits per second, or \"unlimited\"",
    ),
    (
        "link.queue",
        "queue size in bytes; packets are dropped when the queue is full",
    ),
    (
        "link.mtu",
        "maximum UDP payload size; larger packets of any protocol are dropped",
    ),
    (
        "link.block",
        "protocol that a firewall drops: udp, tcp or none; the simulator does not support udp",
    ),
    (
        "link.cost",
        "link cost in the simulator: lan, wan or metered; real nodes measure it",
    ),
    (
        "uplink",
        "[[uplink]]: a capacity that all links of a site share; only in the simulator",
    ),
    ("uplink.nodes", "the nodes behind the uplink"),
    (
        "uplink.rate",
        "bandwidth of each direction in bits per second",
    ),
    (
        "uplink.profile",
        "preset conditions of the links that cross the uplink; overrides the [link.*] tables",
    ),
    ("workload", "the client load"),
    (
        "workload.alerts",
        "write rate of the whole mesh, such as \"5/s\"",
    ),
    (
        "workload.updates",
        "fraction of writes that update the member's own alert or respond to another member's",
    ),
    (
        "workload.retracts",
        "fraction of writes that cancel an alert",
    ),
    (
        "workload.sealed",
        "fraction of new alerts that are sealed for one other member",
    ),
    (
        "workload.consumers",
        "check what the consumers, sinks and pagers of real nodes end with",
    ),
    (
        "workload.size",
        "size of an alert's text: \"300B\", \"200B..4KiB\" or \"zipf 200B..16KiB\"",
    ),
    (
        "workload.subscribers",
        "number of stream subscribers in the whole mesh; every node always has one",
    ),
    (
        "workload.readers",
        "TAXII polling rate of the whole mesh, such as \"5/s\"",
    ),
    (
        "workload.trace",
        "recorded trace to replay in addition to the other load",
    ),
    (
        "workload.trace.file",
        "\"cnw\", or a JSON Lines file with t, alert, and either bytes or the responding country cc",
    ),
    ("workload.trace.speed", "speed-up factor of the replay"),
    (
        "workload.trace.pause_max",
        "maximum pause between events; longer pauses are shortened",
    ),
    ("step", "a fault or an action: [[step]]"),
    ("step.do", "the verb of the step"),
    (
        "step.at",
        "time of a single occurrence; a range is sampled at random",
    ),
    ("step.from", "time of the first occurrence"),
    ("step.to", "latest time of the last occurrence"),
    (
        "step.every",
        "interval between occurrences; a range is sampled for each interval",
    ),
    (
        "step.when",
        "counter condition that triggers the step once: \"kills >= 3\", \"ee.links == 0\"",
    ),
    ("step.for", "time after which the step is undone"),
    ("swarm", "random faults, in addition to the steps"),
    ("swarm.kinds", "kinds of fault to choose from"),
    ("swarm.period", "interval between faults"),
    (
        "swarm.quiet",
        "fraction of the run, at its end, that has no random faults",
    ),
    (
        "core",
        "the nodes that are healed first when the duration ends",
    ),
    (
        "core.keep_broken",
        "nodes that the harness isolates until the core has converged (default: random, or none with a propagation or convergence target)",
    ),
    ("expect", "requirements in addition to the invariants"),
    (
        "expect.converge_after_heal",
        "longest time from any heal or restart, including the final heal, until the earlier writes have arrived",
    ),
    (
        "expect.converge_after_own_heal",
        "time from the last heal or restart by a step until all nodes have all earlier writes",
    ),
    (
        "expect.local_write_p99",
        "p99 latency from a write to its response, which may be a refusal",
    ),
    (
        "expect.propagation_p50",
        "median latency from a write to its arrival at each other node, including time spent partitioned",
    ),
    (
        "expect.propagation_p99",
        "p99 latency from a write to its arrival at each other node, including time spent partitioned",
    ),
    ("expect.metric", "required final values of counters"),
    (
        "required_effects",
        "counter values that prove that the steps took effect; otherwise the run is void",
    ),
];

/// Returns all descriptions of a term of the scenario format, or `None` if the term is unknown.
#[must_use]
pub(super) fn term(word: &str) -> Option<String> {
    let mut text = meaning(word).unwrap_or_default();
    for (key, about) in KEYS
        .iter()
        .filter(|(key, _)| *key == word || key.split('.').any(|part| part == word))
    {
        let _ = writeln!(text, "{key}: {about}.");
    }

    for row in ROWS {
        for argument in row
            .parameters
            .iter()
            .filter(|argument| argument.key == word && argument.kind != "LineChange")
        {
            let _ = writeln!(text, "{word} of \"{}\": {}.", row.name, argument.about());
        }
    }

    if text.is_empty() { None } else { Some(text) }
}

fn meaning(word: &str) -> Option<String> {
    if let Some(act) = Act::from_name(word) {
        return Some(format!(
            "{word}: {}. An act of the \"byz\" verb, and the counter of its occurrences.\n",
            act.about()
        ));
    }

    if let Some(row) = ROWS.iter().find(|row| row.name == word) {
        return Some(verb(row));
    }

    if let Some(invariant) = INVARIANTS
        .iter()
        .find(|invariant| invariant.id.eq_ignore_ascii_case(word))
    {
        let simulator = if invariant.checked_by.is_empty() {
            "The simulator cannot detect a violation.".to_owned()
        } else {
            format!("The simulator checks: {}.", invariant.checked_by)
        };

        let real = netns::CHECKED
            .iter()
            .find(|(id, _)| *id == invariant.id)
            .map_or("nothing", |(_, how)| how);
        return Some(format!(
            "{}: {}.\n{simulator}\nOn real processes, the checker detects: {real}.\n",
            invariant.id, invariant.statement
        ));
    }

    if let Some(counter) = COUNTERS.iter().find(|counter| counter.name == word) {
        return Some(format!(
            "{word}: {}. Usable in [required_effects], [expect.metric] and \"when\".\n",
            counter.about
        ));
    }

    if let Some((_, about)) = NODE_COUNTERS.iter().find(|(name, _)| *name == word) {
        return Some(format!(
            "{word}: {about}. A per-node counter, usable in \"when\": \"NODE.{word} >= 1\".\n"
        ));
    }

    let (profile, (_, about)) = Profile::ALL
        .map(|profile| (profile, profile.about()))
        .into_iter()
        .find(|(_, (name, _))| *name == word)?;
    let keys = toml::to_string(&profile.line()).ok()?.replace('\n', "\n  ");
    Some(format!("profile {word}: {about}\n  {}\n", keys.trim_end()))
}

fn verb(row: &Row) -> String {
    let mut text = format!("{}: {}.\n", row.name, row.about.trim());
    // The link settings of `set` are keys of the step itself, not a named argument.
    for parameter in row
        .parameters
        .iter()
        .filter(|parameter| parameter.kind != "LineChange")
    {
        let need = if parameter.is_required() {
            "required"
        } else {
            "optional"
        };
        let _ = writeln!(
            text,
            "  {} ({need}): {}; {}",
            parameter.key,
            parameter.about(),
            (parameter.expected)()
        );
    }

    let lasting = match row.lasting {
        Lasting::No => "Takes effect immediately and has no duration.",
        Lasting::May => {
            "\"for\" sets the duration; without it, the effect lasts until \"heal\" or the end of the run."
        }
        Lasting::Must => "\"for\" is required and sets the duration.",
    };
    let _ = writeln!(text, "  {lasting}");

    for unsupported in UNSUPPORTED
        .iter()
        .filter(|unsupported| unsupported.verb == row.name)
    {
        let subject = match unsupported.only {
            Some((key, word)) => format!("{key} = \"{word}\""),
            None => "this verb".to_owned(),
        };
        let backends = PROCESS_BACKENDS.join(", ");
        let _ = writeln!(
            text,
            "  The simulator does not support {subject}: {}. Supported backends: {backends}.",
            unsupported.reason
        );
    }

    text
}

/// Returns the list of all terms, grouped by kind.
#[must_use]
pub(super) fn terms() -> String {
    let list = |names: Vec<&str>| names.join(", ");
    let mut text = String::new();
    let mut part = |title: &str, names: Vec<&str>| {
        let _ = writeln!(text, "{title}: {}", list(names));
    };
    part("verbs", ROWS.iter().map(|row| row.name).collect());

    let unsupported = UNSUPPORTED
        .iter()
        .filter(|unsupported| unsupported.only.is_none());
    part(
        "verbs that the simulator does not support",
        unsupported.map(|unsupported| unsupported.verb).collect(),
    );
    part("keys", KEYS.iter().map(|(key, _)| *key).collect());
    part("Byzantine acts", Act::ALL.map(Act::name).into());
    part(
        "invariants",
        INVARIANTS.iter().map(|invariant| invariant.id).collect(),
    );
    part(
        "counters",
        COUNTERS.iter().map(|counter| counter.name).collect(),
    );
    part(
        "per-node counters",
        NODE_COUNTERS.iter().map(|(name, _)| *name).collect(),
    );
    part(
        "link profiles",
        Profile::ALL
            .iter()
            .map(|profile| profile.about().0)
            .collect(),
    );
    text
}

/// Returns a readable summary of a scenario.
#[must_use]
pub(super) fn scenario(scenario: &Scenario) -> String {
    let mut text = format!("{}: {}\n", scenario.name, scenario.why);
    let names: Vec<&str> = scenario.node_names().collect();
    let _ = writeln!(text, "  {} nodes: {}", names.len(), names.join(", "));
    for (links, line) in &scenario.links {
        let keys = toml::to_string(line)
            .unwrap_or_default()
            .replace(" =", "")
            .replace('"', "");
        let _ = writeln!(
            text,
            "  links {links}: {}",
            keys.trim_end().replace('\n', ", ")
        );
    }

    let _ = writeln!(
        text,
        "  workload: {} alerts for {}",
        scenario.workload.alerts, scenario.duration
    );

    for step in &scenario.steps {
        let when = match &step.when {
            When::At(at) => format!("at {at}"),
            When::Every { from, to, every } => format!("from {from} to {to}, every {every}"),
            When::Once(condition) => format!("when {condition}"),
        };

        let lasts = step
            .duration
            .map(|lasts| format!(" for {lasts}"))
            .unwrap_or_default();
        let _ = writeln!(text, "  {when}: {}{lasts}", step.action.brief());
    }

    if let Some(swarm) = &scenario.swarm {
        let _ = writeln!(
            text,
            "  a random fault every {}, except in the last {} of the run",
            swarm.period, swarm.quiet
        );
    }

    if let Some(is) = &scenario.expect.converge_after_heal {
        let _ = writeln!(text, "  convergence after each heal must take {is}");
    }

    for (name, is) in &scenario.required_effects {
        let _ = writeln!(text, "  void unless {name} {is}");
    }

    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Extracts the valid keys of each table from the error message for an unknown key.
    #[test]
    fn all_scenario_keys_have_descriptions() {
        for table in [
            "",
            "mesh.",
            "link.default.",
            "workload.",
            "workload.trace.",
            "swarm.",
            "core.",
            "expect.",
        ] {
            let error_text = Scenario::read("x", &format!("schema = 1\n{table}aaa = 1"))
                .expect_err("the key is unknown")
                .message;
            let keys = Vec::from_iter(error_text.split('`').skip(3).step_by(2));
            assert!(!keys.is_empty(), "{error_text}");

            for key in keys
                .iter()
                .map(|key| format!("{}{key}", table.replace("default.", "")))
            {
                assert!(KEYS.iter().any(|(known, _)| *known == key), "{key}");
            }
        }
    }
}
