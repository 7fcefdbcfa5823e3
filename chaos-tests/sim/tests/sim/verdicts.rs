//! The evidence behind a verdict: only faults that the steps caused and that took effect are counted, and only
//! exercised invariants count as tested.

use vatra_sim::scenario::format::Scenario;
use vatra_sim::scenario::format::mesh::Topology;
use vatra_sim::scenario::format::quantity::{Share, Span};
use vatra_sim::scenario::format::selector::Nodes;
use vatra_sim::scenario::format::verbs::Action;
use vatra_sim::scenario::library::LIBRARY;
use vatra_sim::scenario::plan::Plan;
use vatra_sim::scenario::verdict::{INVARIANTS, InvariantStatus, Outcome, Verdict};
use vatra_sim::scenario::{effects, lanes, report, simulated, swarm};

/// A scenario with five members, two of which the harness keeps faulty in the phase after the steps.
const FIVE: &str = r#"
schema = 1
name = "five"
seed = 7
duration = "15s"
settle = "20s"

[mesh]
nodes = ["a", "b", "c", "d", "e"]
byzantine = ["e"]

[workload]
alerts = "5/s"
updates = "20%"

[core]
keep_broken = ["a", "b"]
"#;

fn scenario(more: &str) -> Scenario {
    let scenario =
        Scenario::read("five", &format!("{FIVE}{more}")).unwrap_or_else(|error| panic!("{error}"));
    simulated::check(&scenario).unwrap_or_else(|error| panic!("{error}"));
    scenario
}

fn run(scenario: &Scenario) -> Outcome {
    simulated::run(scenario, scenario.seed).expect("the harness does not panic")
}

/// Runs the scenario with the extra steps in `more`, and returns the value of each of the fault `counters`.
fn fault_counts(more: &str, counters: &[&str]) -> Vec<u64> {
    let wanted: String = counters
        .iter()
        .map(|counter| format!("{counter} = \">= 0\"\n"))
        .collect();
    let outcome = run(&scenario(&format!("{more}[required_effects]\n{wanted}")));
    let outcome = outcome.ignoring_ineffective_steps();
    assert_eq!(outcome.verdict, Verdict::Pass, "{:?}", outcome.violations);

    outcome
        .effects
        .iter()
        .map(|required| required.was)
        .collect()
}

fn step(at: &str, text: &str) -> String {
    format!("[[step]]\nat = \"{at}\"\n{text}\n\n")
}

#[test]
fn harness_faults_are_not_counted() {
    let counters = [
        "dropped_by_cut",
        "dropped_by_kill",
        "cuts",
        "kills",
        "restarts",
    ];
    assert_eq!(fault_counts("", &counters), [0; 5]);

    let cut = step("3s", "do = \"isolate\"\nnode = \"c\"\nfor = \"4s\"");
    let cut = fault_counts(&cut, &counters);
    assert!(cut[0] > 0 && cut[2] == 8, "{cut:?}");

    let kill = step("3s", "do = \"kill\"\nnode = \"c\"\nrestart_after = \"1s\"");
    let kill = fault_counts(&kill, &counters);
    assert!(
        kill[0] == 0 && kill[1] > 0 && kill[2..] == [0, 1, 1],
        "{kill:?}"
    );
}

#[test]
fn cable_cut_without_partition_is_void() {
    let (_, text) = LIBRARY
        .iter()
        .find(|(name, _)| *name == "cable-cut")
        .expect("the scenario is in the library");
    let mut whole = Scenario::read("cable-cut", text).unwrap_or_else(|error| panic!("{error}"));
    whole
        .steps
        .retain(|step| !matches!(step.action, Action::Partition { .. }));

    let outcome = run(&whole);
    assert_eq!(outcome.verdict, Verdict::Void, "{:?}", outcome.effects);
    assert_eq!(outcome.effects[0].was, 0, "{:?}", outcome.effects);
    assert!(outcome.effects[1].holds, "{:?}", outcome.effects);
}

#[test]
fn bundle_import_counter_increments_only_when_entries_are_ingested() {
    let counters = ["imports", "duplicate_imports"];
    let isolate = step("1s", "do = \"isolate\"\nnode = \"c\"\nfor = \"14s\"");
    let pack = step("8s", "do = \"bundle\"\nnode = \"d\"");
    let read = |at: &str, node: &str, more: &str| {
        step(at, &format!("do = \"import\"\nnode = \"{node}\"\n{more}"))
    };
    let carried = format!(
        "{isolate}{pack}{}{}",
        read("9s", "c", "times = 3"),
        read("10s", "c", "")
    );
    assert_eq!(
        fault_counts(&carried, &counters),
        [1, 3],
        "only the first of four identical imports adds entries"
    );
    assert_eq!(
        fault_counts(&format!("{pack}{}", read("9s", "d", "")), &counters),
        [0, 1],
        "the exporter already has all entries"
    );

    let kill = step("8500ms", "do = \"kill\"\nnode = \"c\"");
    let dead = format!("{isolate}{pack}{kill}{}", read("9s", "c", ""));
    assert_eq!(
        fault_counts(&dead, &counters),
        [0, 0],
        "a stopped node imports nothing"
    );
}

#[test]
fn no_op_step_is_not_counted() {
    let one = |text: &str, counter: &str| fault_counts(&step("5s", text), &[counter])[0];
    for (text, counter, count) in [
        (
            "do = \"clock\"\nnode = \"c\"\noffset = \"0s\"",
            "clock_changes",
            0,
        ),
        (
            "do = \"clock\"\nnode = \"c\"\noffset = \"+1h\"",
            "clock_changes",
            1,
        ),
        (
            "do = \"clock\"\nnode = \"c\"\njump = \"0s\"",
            "clock_changes",
            0,
        ),
        (
            "do = \"clock\"\nnode = \"c\"\ndrift = \"0s\"",
            "clock_changes",
            0,
        ),
        (
            "do = \"clock\"\nnode = [\"c\", \"d\"]\ndrift = \"+1m\"",
            "clock_changes",
            2,
        ),
        (
            "do = \"clock\"\nnode = \"c\"\ndrift = \"+10ms\"",
            "clock_changes",
            0,
        ),
        ("do = \"wipe_disk\"\nnode = \"c\"", "wiped_disks", 1),
    ] {
        assert_eq!(one(text, counter), count, "{text}");
    }

    let wipe = |at: &str| step(at, "do = \"wipe_disk\"\nnode = \"c\"");
    assert_eq!(
        fault_counts(&format!("{}{}", wipe("5s"), wipe("6s")), &["wiped_disks"]),
        [1],
        "the disk was already empty"
    );

    let isolate = |at: &str| step(at, "do = \"isolate\"\nnode = \"c\"\nfor = \"5s\"");
    assert_eq!(
        fault_counts(&format!("{}{}", isolate("5s"), isolate("6s")), &["cuts"]),
        [8],
        "the links were already cut"
    );

    let lie = |at: &str| step(at, "do = \"disk\"\nnode = \"c\"\nfault = \"lie\"");
    assert_eq!(
        fault_counts(&format!("{}{}", lie("5s"), lie("6s")), &["lies"]),
        [1],
        "the disk was already lying"
    );
}

/// Returns a scenario with three nodes in a line, and `steps`, which are the contents of inline tables.
fn line_with(steps: &[&str]) -> Scenario {
    let steps = steps.join(" }, { ");
    let text = format!(
        "schema = 1\nname = 'line'\nduration = '10s'\nworkload.alerts = '5/s'\ncore.keep_broken = []\n\
         mesh = {{ nodes = ['a', 'b', 'c'], topology = 'line' }}\nstep = [{{ {steps} }}]"
    );
    Scenario::read("line", &text).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn step_that_can_have_no_effect_is_refused() {
    for (action, is_refused) in [
        ("do = 'cut', link = 'a<->c'", true),
        ("do = 'cut', link = 'a<->*'", false),
        ("do = 'cut', link = 'a<->b', for = '0s'", true),
        (
            "do = 'flap', link = 'a->c', period = '1s', for = '3s'",
            true,
        ),
        ("do = 'set', link = 'a<->c', loss = '5%'", true),
        ("do = 'heal', link = 'a<->c'", true),
        ("do = 'line'", true),
        ("do = 'star'", false),
        ("do = 'partition', groups = [['a', 'b'], ['b', 'c']]", true),
        ("do = 'partition', groups = [['a', 'b'], ['a', 'c']]", false),
        (
            "do = 'partition', groups = [['a', 'b', 'c'], ['minority']]",
            false,
        ),
    ] {
        let result = effects::check(&line_with(&[&format!("at = '1s', {action}")]));
        assert_eq!(result.is_err(), is_refused, "{action}");
    }
}

#[test]
fn generated_swizzle_always_selects_a_node() {
    for scenario in (0..100).map(swarm::scenario) {
        let plan = Plan::new(&scenario, scenario.seed);
        let is_swizzle = |action: &Action| matches!(action, Action::Swizzle { .. });
        if plan.actions().any(is_swizzle) {
            assert!(!plan.nodes_of("swizzle").is_empty(), "{}", scenario.name);
        }
    }
}

#[test]
fn step_that_has_had_no_effect_makes_the_run_void() {
    let kill = "at = '1s', do = 'kill', node = 'c'";
    let brief_kill = "at = '1s', do = 'kill', node = 'c', restart_after = '3s'";
    let cut = "at = '1s', do = 'cut', link = 'a<->b', for = '4s'";
    let errors = "at = '2s', do = 'disk', node = 'c', fault = 'eio', share = '100%', for = '5s'";
    let jump = "at = '2s', do = 'clock', node = 'c', jump = '1h', for = '5s'";

    for (first, second, has_effect) in [
        (kill, errors, false),
        (brief_kill, errors, true),
        (kill, jump, false),
        (brief_kill, jump, true),
        (
            kill,
            "at = '2s', do = 'pause', node = 'c', for = '1s'",
            false,
        ),
        (kill, "at = '2s', do = 'isolate', node = 'c'", false),
        (kill, "at = '2s', do = 'write', node = 'c'", false),
        (kill, "at = '2s', do = 'kill', node = 'c'", false),
        (kill, "at = '2s', do = 'kill', node = ['b', 'c']", true),
        (kill, "at = '2s', do = 'heal'", true),
        (
            kill,
            "at = '2s', do = 'check', node = ['b', 'c'], within = '2s'",
            false,
        ),
        (kill, "at = '2s', do = 'check', within = '2s'", true),
        (
            brief_kill,
            "from = '2s', to = '5s', every = '3s', do = 'stop', node = 'c'",
            true,
        ),
        (brief_kill, "at = '5s', do = 'start', node = 'c'", false),
        (
            cut,
            "at = '2s', do = 'cut', link = 'a->b', for = '1s'",
            false,
        ),
        (
            cut,
            "at = '2s', do = 'cut', link = 'a->b', for = '5s'",
            true,
        ),
        (cut, "at = '6s', do = 'heal'", false),
        (cut, "at = '10s', do = 'cut', link = 'b<->c'", false),
        (
            cut,
            "at = '2s', do = 'set', link = 'b<->c', loss = '0%'",
            false,
        ),
        (
            cut,
            "at = '2s', do = 'set', link = 'b<->c', loss = '1%'",
            true,
        ),
        (
            cut,
            "at = '2s', do = 'set', link = 'b<->c', corrupt = '0%'",
            false,
        ),
        (
            cut,
            "at = '2s', do = 'set', link = 'a<->b', loss = '9%', for = '1s'",
            false,
        ),
        (
            cut,
            "when = 'kills >= 1', do = 'isolate', node = 'c'",
            false,
        ),
    ] {
        let outcome = run(&line_with(&[first, second]));
        let text = report::text(&outcome, false);
        let expected = if has_effect {
            Verdict::Pass
        } else {
            Verdict::Void
        };
        assert_eq!(outcome.verdict, expected, "{second}: {text}");
        assert!(
            !text.contains("step[1]") && text.contains("step[2]") != has_effect,
            "{text}"
        );
    }
}

#[test]
fn step_is_not_credited_with_the_effect_of_a_later_one() {
    let outcome = run(&line_with(&[
        "at = '1s', do = 'kill', node = 'c'",
        "at = '2s', do = 'disk', node = 'c', fault = 'eio', share = '100%'",
        "at = '3s', do = 'heal'",
        "at = '5s', do = 'disk', node = 'c', fault = 'full', for = '3s'",
    ]));

    let text = report::text(&outcome, false);
    assert_eq!(outcome.verdict, Verdict::Void, "{text}");
    assert!(text.contains("step[2]"), "{text}");
}

#[test]
fn lane_has_the_faults_of_its_node_and_the_time_until_it_agreed() {
    let outcome = run(&line_with(&[
        "at = '1s', do = 'kill', node = 'a'",
        "at = '2s', do = 'cut', link = 'a<->b', for = '1s'",
        "at = '4s', do = 'start', node = 'a'",
        "at = '7s', do = 'wipe_disk', node = 'c', restart_after = '1ms'",
    ]));

    let lanes = lanes::lanes(&outcome);
    let faults =
        |node: usize| Vec::from_iter(lanes[node].faults.iter().map(|it| (it.from_ms, it.to_ms)));
    assert_eq!(faults(0), [(1_000, 4_000), (2_000, 3_000)]);
    assert_eq!(faults(1), [(2_000, 3_000)]);
    assert_eq!(faults(2), [(7_000, 7_001)]);

    // The first node has missed writes, and the last has lost those that it had.
    for (node, from_ms) in [(0, 4_000), (2, 7_001)] {
        let [recovery] = lanes[node].recoveries.as_deref().unwrap() else {
            panic!("{lanes:?}");
        };
        assert_eq!(recovery.from_ms, from_ms);
        assert!(
            (10..3_000).contains(&(recovery.to_ms - from_ms)),
            "{recovery:?}"
        );
    }
}

#[test]
fn fault_ends_in_a_lane_only_with_the_step_that_ends_it() {
    let split = "at = '1s', do = 'partition', groups = [['a'], ['b'], ['c']], for = '5s'";
    let flap = "at = '1s', do = 'flap', link = 'a<->b', period = '2s', for = '5s'";
    let wipe = "at = '2s', do = 'wipe_disk', node = 'a', restart_after = '1s'";

    for (fault, later, expected_s) in [
        (
            split,
            "at = '2s', do = 'heal', link = 'a<->b'",
            [Some(2), Some(6), Some(6)],
        ),
        (split, "at = '2s', do = 'heal', node = 'b'", [Some(2); 3]),
        (flap, "at = '2s', do = 'heal'", [Some(6), Some(6), None]),
        (
            "at = '1s', do = 'kill', node = 'a'",
            wipe,
            [Some(3), None, None],
        ),
    ] {
        let lanes = lanes::lanes(&run(&line_with(&[fault, later])));
        let ends_s = lanes.iter().map(|lane| {
            let injected = lane.faults.first().filter(|it| it.from_ms == 1_000);
            injected.map(|it| it.to_ms / 1_000)
        });
        assert_eq!(Vec::from_iter(ends_s), expected_s, "{fault}; {later}");
    }
}

#[test]
fn report_says_what_the_latencies_omit() {
    let outcome = run(&line_with(&[
        "at = '1s', do = 'disk', node = 'a', fault = 'slow', delay = '5s', for = '4s'",
        "at = '4s', do = 'kill', node = 'a', restart_after = '2s'",
        "at = '5s', do = 'revoke', key = 'c'",
    ]));

    let text = report::text(&outcome, false);
    assert!(
        text.contains("writes whose node went down before it responded"),
        "{text}"
    );
    assert!(text.contains("omits the outages and pauses of a"), "{text}");
    assert!(
        text.contains("omits the writes that never reached c"),
        "{text}"
    );
}

#[test]
fn hostile_member_counts_only_once_able_to_act() {
    let counters = ["hostile_acts", "malformed"];
    let act = step("6s", "do = \"byz\"\nnode = \"e\"\nact = \"malformed\"");
    let acts = fault_counts(&act, &counters);
    assert!(acts[0] == 1 && acts[1] > 5, "{acts:?}");

    let kill = step("5s", "do = \"kill\"\nnode = \"e\"");
    assert_eq!(
        fault_counts(&format!("{kill}{act}"), &counters),
        [0, 0],
        "the node is down"
    );

    let revoke = step("5s", "do = \"revoke\"\nkey = \"e\"");
    assert_eq!(
        fault_counts(&format!("{revoke}{act}"), &counters),
        [0, 0],
        "the node stopped when its key was revoked"
    );

    let start = step("8s", "do = \"start\"\nnode = \"e\"");
    let late = fault_counts(&format!("{kill}{act}{start}"), &counters);
    assert!(
        late[0] == 1 && late[1] > 5,
        "the node attacks once it is started: {late:?}"
    );

    // An attacker with a stolen key keeps running, but no node is connected to it any more.
    let early = step("4s", "do = \"byz\"\nnode = \"e\"\nact = \"write_on\"");
    let thief = format!("{early}{revoke}{}", act.replace("6s", "11s"));
    assert_eq!(fault_counts(&thief, &counters), [1, 0]);
}

#[test]
fn unexercised_invariants_are_reported_as_not_tested() {
    let untested = |more: &str| {
        let text = format!("{FIVE}{more}").replace("[\"a\", \"b\"]", "[]");
        let scenario = Scenario::read("five", &text).unwrap_or_else(|error| panic!("{error}"));
        let outcome = run(&scenario);
        assert_eq!(outcome.verdict, Verdict::Pass, "{:?}", outcome.violations);

        for invariant in INVARIANTS
            .iter()
            .filter(|invariant| outcome.untested.contains_key(invariant.id))
        {
            assert_eq!(outcome.status(invariant), InvariantStatus::NotTested);
        }

        outcome.untested
    };
    let quiet = untested("");

    // R2 and R4 are never checked if a member may be hostile.
    let never = [
        "L4", "O1", "P9", "R2", "R4", "S11", "S12", "S13", "S5", "S6", "S9",
    ];
    assert_eq!(quiet.keys().map(String::as_str).collect::<Vec<_>>(), never);
    assert_eq!(quiet["S5"], "no log was forked");

    let byz =
        |at: &str, act: &str| step(at, &format!("do = \"byz\"\nnode = \"e\"\nact = \"{act}\""));
    let revoke = step("6s", "do = \"revoke\"\nkey = \"e\"");
    let isolate = step("5s", "do = \"isolate\"\nnode = \"a\"\nfor = \"5s\"");
    for (steps, tried) in [
        (
            step("5s", "do = \"kill\"\nnode = \"c\"\nrestart_after = \"1s\""),
            &["L4", "S6"][..],
        ),
        (step("5s", "do = \"bitflip\"\nnode = \"c\""), &["O1"]),
        (
            step("5s", "do = \"clock\"\nnode = \"c\"\njump = \"-1h\""),
            &["S12"],
        ),
        (byz("5s", "clock_lies"), &["S12"]),
        (step("5s", "do = \"erase\"\nnode = \"*\""), &["S13"]),
        (byz("5s", "equivocate"), &["S5"]),
        (
            format!("{}{isolate}{revoke}", byz("4s", "write_on")),
            &["S11"],
        ),
    ] {
        let left = untested(&steps);
        let tried_now: Vec<&str> = never
            .into_iter()
            .filter(|id| !left.contains_key(*id))
            .collect();
        assert!(
            tried.iter().all(|id| tried_now.contains(id)),
            "{steps}tried {tried_now:?}"
        );
    }

    let revoked = untested(&step("6s", "do = \"revoke\"\nkey = \"e\""));
    assert_eq!(
        revoked["S11"],
        "no node stored an entry that a key wrote after its revocation"
    );

    let mut plain = scenario("");
    plain.workload.updates = Share(0);
    plain.workload.retracts = Share(0);
    assert_eq!(run(&plain).untested["S7"], "no record was edited");

    let mut alone = scenario("");
    alone.mesh.links = Some(Vec::new());
    assert_eq!(
        run(&alone).untested["L2"],
        "fewer than two linked nodes were healed"
    );
}

#[test]
fn convergence_limit_includes_the_transfer_time() {
    let text = r#"
schema = 1
name = "flood"
duration = "10s"
settle = "5s"

[mesh]
nodes = ["a", "b"]

[link.default]
profile = "narrow"

[[step]]
at = "9s"
do = "write"
node = "a"
alerts = 40
size = "8KiB"

[core]
keep_broken = []
"#;
    let mut flood = Scenario::read("flood", text).unwrap_or_else(|error| panic!("{error}"));
    let outcome = run(&flood);
    assert_eq!(outcome.verdict, Verdict::Pass, "{:?}", outcome.violations);
    assert!(outcome.core_converged_ms > Some(flood.settle.ms()));

    // Without a backlog, nothing makes up for a limit that is shorter than the delay of the link.
    flood.steps.clear();
    flood.settle = Span(100_000);
    assert_eq!(run(&flood).verdict, Verdict::Liveness);
}

#[test]
fn report_lists_role_of_every_node() {
    let mut scenario = scenario(&step("5s", "do = \"leave\"\nnode = \"d\""));
    scenario.mesh.nodes.push("f".to_owned());
    scenario.core.keep_broken = Some(Nodes::Named(vec!["c".to_owned()]));

    let links = ["a<->b", "a<->c", "a<->d", "a<->e"];
    scenario.mesh.links = Some(
        links
            .map(|link| link.parse().expect("the link is valid"))
            .to_vec(),
    );

    let text = report::text(&run(&scenario), false);
    let roles = " isolated by the harness: c; hostile: e; no members: d; unlinked: f\n";
    assert!(text.contains("  healed first a, b\n"), "{text}");
    assert!(text.contains(roles), "{text}");
}

#[test]
fn harness_isolates_no_random_node_under_a_propagation_target() {
    let text =
        "schema = 1\nname = 'x'\nduration = '9s'\nmesh.nodes = 5\nexpect.propagation_p99 = '<= 1s'";
    let scenario = Scenario::read("x", text).expect("the scenario is valid");

    for seed in 0..20 {
        assert!(Plan::new(&scenario, seed).keep_broken.is_empty(), "{seed}");
    }
}

#[test]
fn random_fault_selection_leaves_connected_core() {
    let mut scenario = scenario("");
    scenario.core.keep_broken = None;
    scenario.mesh.topology = Topology::Line;
    scenario.mesh.byzantine = vec!["b".to_owned(), "d".to_owned()];
    scenario.mesh.nodes.push("f".to_owned());

    // Only e and f are linked without a hostile node between them.
    for seed in 0..50 {
        let generated = Plan::new(&scenario, seed)
            .fixed(&scenario, seed)
            .to_string();
        Scenario::read("drawn", &generated)
            .unwrap_or_else(|error| panic!("seed {seed}: {error}\n{generated}"));
    }
}

#[test]
fn write_that_outlasts_the_steps_counts_towards_the_latency_target() {
    let text = r#"
schema = 1
name = "stalled"
duration = "3s"
mesh.nodes = ["a", "b"]
workload.alerts = "5/s"
core.keep_broken = []
expect.local_write_p99 = "<= 1s"
step = [{ at = "1s", do = "disk", node = "*", fault = "slow", delay = "3s" }]
"#;
    let stalled = Scenario::read("stalled", text).unwrap_or_else(|error| panic!("{error}"));
    let report = report::text(&run(&stalled), false);
    assert!(report.contains("p99 write latency was"), "{report}");
}
