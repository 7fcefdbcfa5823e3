//! Words, verbs, invariants, counters and scenarios, explained.

use std::fmt::Write as _;

use super::netns;
use crate::scenario::format::Scenario;
use crate::scenario::format::line::Profile;
use crate::scenario::format::step::When;
use crate::scenario::format::verbs::{Lasting, ROWS, Row};
use crate::scenario::simulated::{COUNTERS, NODE_COUNTERS, PROCESSES, REFUSED};
use crate::scenario::verdict::INVARIANTS;
use crate::sim::hostile::Act;

/// The keys of a file, but for the arguments of verbs.
const KEYS: &[(&str, &str)] = &[
    ("schema", "the version of the format: 1"),
    ("name", "what reports call the scenario"),
    ("why", "what it is for"),
    ("seed", "everything that is drawn comes from it, unless --seed gives another"),
    ("backends", "what may run it: sim and netns by default"),
    ("duration", "how long people write and faults happen"),
    ("settle", "time for a healed mesh to agree; 15s by default"),
    ("mesh", "who takes part"),
    ("mesh.nodes", "members with one node each: names, or how many"),
    ("mesh.observers", "members that read and relay, and write nothing"),
    ("mesh.byzantine", "nodes that may turn hostile; nothing is promised to them"),
    ("mesh.topology", "who is linked with whom: full, line, ring or star"),
    ("mesh.links", "the pairs that are linked, instead of a topology"),
    ("mesh.version", "nodes that begin with the \"previous\" version, which --previous names"),
    (
        "link",
        "what lines are like: [link.default], [link.\"a<->b\"], [link.\"a->*\"]; later tables stand over earlier ones",
    ),
    ("link.profile", "a kind of line; the other keys stand over it"),
    ("link.delay", "time one way"),
    ("link.jitter", "added to the delay by chance, up to this; the order is kept"),
    ("link.loss", "share of packets that are lost one by one"),
    ("link.burst", "share of packets after which a burst begins that loses six in ten"),
    ("link.burst_end", "share of packets after which a burst ends; 20% by default"),
    ("link.duplicate", "share of packets that come twice"),
    ("link.reorder", "share of packets that others overtake"),
    ("link.corrupt", "share of packets with a flipped bit"),
    ("link.rate", "bits a second, or \"unlimited\""),
    ("link.queue", "bytes that wait before a line until more is dropped"),
    ("link.mtu", "the largest payload of UDP that gets through"),
    ("link.cost", "lan, wan or metered, for the simulator; real nodes measure it"),
    ("workload", "what people do"),
    ("workload.alerts", "writes in the whole mesh, as \"5/s\""),
    ("workload.updates", "share of them that update an alert of one's own, or answer another's"),
    ("workload.retracts", "share of them that cancel one"),
    ("workload.sealed", "share of new alerts that are for one other member only"),
    ("workload.size", "text of an alert: \"300B\", \"200B..4KiB\" or \"zipf 200B..16KiB\""),
    ("workload.subscribers", "subscribers in the whole mesh; each node has one in any case"),
    ("workload.readers", "polls of TAXII in the whole mesh, as \"5/s\""),
    ("workload.trace", "real timing to replay, beside the rest"),
    ("workload.trace.file", "\"cnw\", or lines of JSON with t, alert, and bytes or the answering country cc"),
    ("workload.trace.speed", "how many times as fast"),
    ("workload.trace.pause_max", "longer pauses are shortened to this"),
    ("step", "one fault or act: [[step]]"),
    ("step.do", "its verb"),
    ("step.at", "when it happens, once; a range is drawn"),
    ("step.from", "when it first happens"),
    ("step.to", "when it last may happen"),
    ("step.every", "time between two of them; a range is drawn each time"),
    ("step.when", "it happens once a counter reaches a number: \"kills >= 3\", \"ee.links == 0\""),
    ("step.for", "time after which it is undone"),
    ("swarm", "faults by chance, beside the steps"),
    ("swarm.kinds", "what is drawn from"),
    ("swarm.period", "time from one fault to the next"),
    ("swarm.quiet", "share of the run without any, at its end"),
    ("core", "who is healed first when the duration is over"),
    ("core.keep_broken", "who is not; drawn by default"),
    ("expect", "what must come of a run, beyond the invariants"),
    ("expect.converge_after_heal", "time from the end of the duration, when the core is healed, until it agrees"),
    (
        "expect.converge_after_own_heal",
        "time from the last heal or restart by a step until all have what was written before",
    ),
    ("expect.local_write_p99", "time within which 99 of 100 writes are answered"),
    ("expect.propagation_p50", "time within which half of all writes reach each other node, cuts included"),
    ("expect.propagation_p99", "the same for 99 of 100"),
    ("expect.metric", "counters with what they must be at the end"),
    ("must_bite", "counters with what they must reach by the steps; else the run is void"),
];

/// All that a word means, if it is one of the format's.
#[must_use]
pub fn word(word: &str) -> Option<String> {
    let mut text = meaning(word).unwrap_or_default();
    for (key, about) in KEYS.iter().filter(|(key, _)| *key == word || key.split('.').any(|part| part == word)) {
        let _ = writeln!(text, "{key}: {about}.");
    }
    for row in ROWS {
        for argument in row.parameters.iter().filter(|argument| argument.key == word && argument.kind != "LineChange") {
            let _ = writeln!(text, "{word} of \"{}\": {}.", row.name, argument.about());
        }
    }
    (!text.is_empty()).then_some(text)
}

fn meaning(word: &str) -> Option<String> {
    if let Some(act) = Act::from_name(word) {
        return Some(format!(
            "{word}: {}. An act of \"byz\", and the counter of how often it was done.\n",
            act.about()
        ));
    }
    if let Some(row) = ROWS.iter().find(|row| row.name == word) {
        return Some(verb(row));
    }
    if let Some(invariant) = INVARIANTS.iter().find(|invariant| invariant.id.eq_ignore_ascii_case(word)) {
        let shown = if invariant.shown_by.is_empty() {
            "The simulator cannot show it broken.".to_owned()
        } else {
            format!("The simulator looks at: {}.", invariant.shown_by)
        };
        let real = netns::CHECKED.iter().find(|(id, _)| *id == invariant.id).map_or("nothing of it", |(_, how)| how);
        return Some(format!(
            "{}: {}.\n{shown}\nClients of real processes see: {real}.\n",
            invariant.id, invariant.promise
        ));
    }
    if let Some(counter) = COUNTERS.iter().find(|counter| counter.name == word) {
        return Some(format!("{word}: {}. For [must_bite], [expect.metric] and \"when\".\n", counter.about));
    }
    if let Some((_, about)) = NODE_COUNTERS.iter().find(|(name, _)| *name == word) {
        return Some(format!("{word}: {about}. Of one node, for \"when\": \"NODE.{word} >= 1\".\n"));
    }
    let (profile, (_, about)) =
        Profile::ALL.map(|profile| (profile, profile.about())).into_iter().find(|(_, (name, _))| *name == word)?;
    let keys = toml::to_string(&profile.line()).ok()?.replace('\n', "\n  ");
    Some(format!("profile {word}: {about}\n  {}\n", keys.trim_end()))
}

fn verb(row: &Row) -> String {
    let mut text = format!("{}: {}.\n", row.name, row.about.trim());
    // What `set` makes of lines stands in the step itself.
    for parameter in row.parameters.iter().filter(|parameter| parameter.kind != "LineChange") {
        let need = if parameter.is_required() { "needed" } else { "optional" };
        let _ = writeln!(text, "  {} ({need}): {}; {}", parameter.key, parameter.about(), (parameter.expected)());
    }
    let lasting = match row.lasting {
        Lasting::No => "It is over at once.",
        Lasting::May => "\"for\" undoes it after that time; without, it lasts until \"heal\" or the end.",
        Lasting::Must => "\"for\" says how long it lasts.",
    };
    let _ = writeln!(text, "  {lasting}");
    for refused in REFUSED.iter().filter(|refused| refused.verb == row.name) {
        let what = refused.only.map_or_else(|| "it".to_owned(), |(key, word)| format!("{key} = \"{word}\""));
        let able = PROCESSES.join(", ");
        let _ = writeln!(text, "  The simulator refuses {what}: {}. Backends that can: {able}.", refused.why);
    }
    text
}

/// Everything that can be explained.
#[must_use]
pub fn words() -> String {
    let list = |names: Vec<&str>| names.join(", ");
    let mut text = String::new();
    let mut part = |title: &str, names: Vec<&str>| {
        let _ = writeln!(text, "{title}: {}", list(names));
    };
    part("verbs", ROWS.iter().map(|row| row.name).collect());
    let refused = REFUSED.iter().filter(|refused| refused.only.is_none());
    part("verbs that the simulator refuses", refused.map(|refused| refused.verb).collect());
    part("keys", KEYS.iter().map(|(key, _)| *key).collect());
    part("hostile acts", Act::ALL.map(Act::name).into());
    part("invariants", INVARIANTS.iter().map(|invariant| invariant.id).collect());
    part("counters", COUNTERS.iter().map(|counter| counter.name).collect());
    part("counters of a node", NODE_COUNTERS.iter().map(|(name, _)| *name).collect());
    part("profiles of lines", Profile::ALL.iter().map(|profile| profile.about().0).collect());
    text
}

/// A scenario in words.
#[must_use]
pub fn scenario(scenario: &Scenario) -> String {
    let mut text = format!("{}: {}\n", scenario.name, scenario.why);
    let names: Vec<&str> = scenario.everybody().collect();
    let _ = writeln!(text, "  {} nodes: {}", names.len(), names.join(", "));
    for (links, line) in &scenario.links {
        let keys = toml::to_string(line).unwrap_or_default().replace(" =", "").replace('"', "");
        let _ = writeln!(text, "  lines {links}: {}", keys.trim_end().replace('\n', ", "));
    }
    let _ = writeln!(text, "  people write {} alerts for {}", scenario.workload.alerts, scenario.duration);
    for step in &scenario.steps {
        let when = match &step.when {
            When::At(at) => format!("at {at}"),
            When::Every { from, to, every } => format!("from {from} to {to}, every {every}"),
            When::Once(condition) => format!("when {condition}"),
        };
        let lasts = step.lasts.map(|lasts| format!(" for {lasts}")).unwrap_or_default();
        let _ = writeln!(text, "  {when}: {}{lasts}", step.action.brief());
    }
    if let Some(swarm) = &scenario.swarm {
        let _ = writeln!(text, "  every {} a fault by chance, none in the last {}", swarm.period, swarm.quiet);
    }
    if let Some(is) = &scenario.expect.converge_after_heal {
        let _ = writeln!(text, "  the healed core must agree within {}: {is}", scenario.settle);
    }
    for (name, is) in &scenario.must_bite {
        let _ = writeln!(text, "  void unless {name} {is}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key that is none is refused with a list of those that there are.
    #[test]
    fn every_key_is_explained() {
        for table in ["", "mesh.", "link.default.", "workload.", "workload.trace.", "swarm.", "core.", "expect."] {
            let refused = Scenario::read("x", &format!("schema = 1\n{table}aaa = 1")).expect_err("no key").why;
            let keys = Vec::from_iter(refused.split('`').skip(3).step_by(2));
            assert!(!keys.is_empty(), "{refused}");
            for key in keys.iter().map(|key| format!("{}{key}", table.replace("default.", ""))) {
                assert!(KEYS.iter().any(|(known, _)| *known == key), "{key}");
            }
        }
    }
}
