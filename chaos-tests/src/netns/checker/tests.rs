//! Tests that each check detects a violation injected into a valid history.

use vatra_sim::scenario::timings::StepInterval;
use vatra_sim::scenario::verdict::Verdict;

use super::*;
use crate::netns::history::{Comparison, Connectivity, OutageRow, Page, Recovery};

fn alert(mark: u64, edits: &[u64], is_cancelled: bool) -> Alert {
    Alert {
        id: format!("a{mark}"),
        mark,
        edits: edits.iter().copied().collect(),
        is_cancelled,
        ..Alert::default()
    }
}

fn write(verb: Verb, mark: u64, alert: u64) -> Write {
    Write {
        node: 0,
        verb,
        mark,
        alert,
        sealed_for: None,
        began: 200_000,
        status: 200,
        is_fair: true,
    }
}

fn read(node: usize, reader: Reader, id: &str, alert: Alert) -> Event {
    Event::Read {
        node,
        reader,
        id: id.to_owned(),
        alert,
    }
}

/// Returns the invariants violated by a history in which node 0 publishes, updates and cancels an alert that both nodes
/// show.
///
/// The `injected` events follow, and node 1 also has the alerts in `more` at the end.
fn violated_invariants(injected: Vec<Event>, more: &[Alert]) -> Vec<String> {
    let scenario = "schema = 1\nname = 'x'\nduration = '1s'\nmesh.nodes = 2".to_owned();
    let mut events = vec![Event::Began {
        scenario,
        nodes: vec!["n1".into(), "n2".into()],
        reproduce: String::new(),
    }];
    events.extend(
        [(Verb::Publish, 1), (Verb::Update, 2), (Verb::Cancel, 3)]
            .map(|(verb, mark)| Event::Write(write(verb, mark, 1))),
    );
    events.extend([0, 1].map(|node| read(node, Reader::Subscriber(0), "e", alert(1, &[2], true))));
    events.extend(injected);
    events.extend([(0, &[][..]), (1, more)].map(|(node, more)| Event::Holds {
        node,
        alerts: [&[alert(1, &[2], true)], more].concat(),
        readers: vec![Reader::Subscriber(0)],
        corrupt_rows: 0,
    }));
    events.push(Event::Ended {
        bitten: BTreeMap::new(),
        counters: BTreeMap::new(),
        ineffective_steps: Vec::new(),
    });

    check((300_000..).zip(events).collect())
}

/// Returns the invariants that a history of `events` with their times violates.
fn check(events: Vec<(u64, Event)>) -> Vec<String> {
    let lines = events
        .into_iter()
        .map(|(at, event)| serde_json::json!(Record { at, event }).to_string() + "\n");
    let (outcome, _) = check_history(&String::from_iter(lines)).expect("valid history");
    assert_eq!(
        outcome.verdict == Verdict::Pass,
        outcome.violations.is_empty()
    );

    BTreeSet::from_iter(
        outcome
            .violations
            .into_iter()
            .map(|violation| violation.invariant),
    )
    .into_iter()
    .collect()
}

#[test]
fn only_an_earlier_removal_of_its_owner_ends_an_alert_without_a_write() {
    let published = || Event::Write(write(Verb::Publish, 4, 4));
    let ended = || read(1, Reader::Subscriber(0), "f", alert(4, &[], true));
    let removed = |node| Event::Removed { node };

    for (injected, is_fabricated) in [
        (vec![published(), removed(0), ended()], false),
        (vec![published(), removed(1), ended()], true),
        (vec![published(), ended(), removed(0)], true),
    ] {
        let violated = violated_invariants(injected.clone(), &[]);
        let is_reported = violated.iter().any(|invariant| invariant == "S3");
        assert_eq!(is_reported, is_fabricated, "{injected:?}");
    }
}

#[test]
fn checker_detects_injected_violations() {
    let new = write(Verb::Publish, 4, 4);
    let shown = |alert| read(1, Reader::Subscriber(0), "f", alert);
    let published = || Event::Write(new.clone());
    let arrived = || shown(alert(4, &[], false));
    let states = vec![state("s", "a"), state("s", "b")];
    let cases: Vec<(Vec<Event>, &[&str])> = vec![
        (vec![], &[]),
        (vec![published()], &["S1"]),
        (vec![Event::Write(write(Verb::Answer, 4, 1))], &["S1"]),
        (vec![published(), Event::Destroyed { node: 0 }], &[]),
        (
            vec![published(), arrived(), Event::Destroyed { node: 0 }],
            &["S1"],
        ),
        (
            vec![Event::Agreed {
                is_core: true,
                nodes: vec![0, 1],
                took: None,
                states,
            }],
            &["L2", "S2"],
        ),
        (vec![arrived()], &["S3"]),
        (vec![shown(alert(1, &[], true))], &["S6"]),
        (vec![shown(alert(1, &[2], false))], &["S7"]),
        (
            vec![read(1, Reader::Replay, "f", alert(1, &[2], true))],
            &["S8"],
        ),
        (
            vec![
                Event::Write(Write {
                    sealed_for: Some(0),
                    status: 0,
                    is_fair: false,
                    ..new.clone()
                }),
                arrived(),
            ],
            &["S9"],
        ),
        (
            vec![Event::Revoked {
                node: 0,
                witness: 1,
                ended: 0,
            }],
            &["S11"],
        ),
        (
            vec![Event::Write(Write {
                status: 503,
                ..new.clone()
            })],
            &["L1"],
        ),
        (
            vec![Event::Deadline {
                nodes: vec![0, 1],
                marks: Vec::new(),
                until: 1,
            }],
            &["L2"],
        ),
        (
            vec![Event::Started {
                node: 0,
                took: 6 * SECOND,
            }],
            &["L4"],
        ),
        (
            vec![Event::Usage {
                node: 0,
                memory: 1 << 30,
                files: 999,
                dials: 101,
            }],
            &["L3", "R1", "R3"],
        ),
        (
            vec![Event::Died {
                node: 0,
                how: String::new(),
            }],
            &["O4"],
        ),
    ];

    for (injected, invariants) in cases {
        assert_eq!(
            violated_invariants(injected.clone(), &[]),
            invariants,
            "{injected:?}"
        );
    }

    assert_eq!(
        violated_invariants(vec![published(), arrived()], &[alert(4, &[], false)]),
        ["L2"],
        "stuck"
    );
    assert_eq!(
        violated_invariants(vec![published()], &[alert(4, &[], false)]),
        ["L2", "S8"],
        "never delivered"
    );
}

#[test]
fn erased_alert_that_stays_listed_violates_s13() {
    let erasure = Event::Write(write(Verb::Erase, 4, 1));
    assert!(violated_invariants(vec![erasure], &[]).contains(&"S13".to_owned()));
}

fn state(schema: &str, digest: &str) -> NodeState {
    NodeState {
        frontier: "f".into(),
        schema: schema.into(),
        digest: digest.into(),
    }
}

#[test]
fn digests_are_compared_only_within_a_schema() {
    let mut states = vec![state("old", "a"), state("new", "b"), state("new", "b")];
    assert!(NodeState::have_equal_digests(&states));

    states.push(state("new", "c"));
    assert!(!NodeState::have_equal_digests(&states));
}

/// Like [`check`], for `events` with their times in seconds. They follow the publication of alert 1, which node 0 shows
/// at the end, with no edits.
fn check_ending(events: Vec<(u64, Event)>) -> Vec<String> {
    let began = Event::Began {
        scenario: "schema = 1\nname = 'x'\nduration = '1s'\nmesh.nodes = 2".to_owned(),
        nodes: vec!["n1".into(), "n2".into()],
        reproduce: String::new(),
    };
    let holds = Event::Holds {
        node: 0,
        alerts: vec![alert(1, &[], false)],
        readers: Vec::new(),
        corrupt_rows: 0,
    };
    let ended = Event::Ended {
        bitten: BTreeMap::new(),
        counters: BTreeMap::new(),
        ineffective_steps: Vec::new(),
    };

    let mut all = vec![(0, began), (1, Event::Write(write(Verb::Publish, 1, 1)))];
    all.extend(events);
    all.extend([(999, holds), (999, ended)]);
    check(all.into_iter().map(|(at, it)| (at * SECOND, it)).collect())
}

#[test]
fn repetition_is_allowed_only_until_the_site_has_been_calm() {
    let post = || Event::Posted {
        node: 0,
        sink: "chat".to_owned(),
        alert: 1,
    };

    for (killed_at, expected) in [(5, &[][..]), (50, &["S14"])] {
        let kill = Event::Step(StepInterval {
            description: "kill node=n1".to_owned(),
            from_ms: killed_at * 1_000,
            to_ms: Some(60_000),
            heals: true,
            reconnections_ms: Vec::new(),
            nodes: BTreeSet::new(),
            links: BTreeSet::new(),
        });
        let events = vec![(2, post()), (killed_at, kill), (61, post())];
        assert_eq!(check_ending(events), expected);
    }
}

#[test]
fn repetitions_do_not_extend_their_own_exemption() {
    let kill = Event::Step(StepInterval {
        description: "kill node=n1".to_owned(),
        from_ms: 5_000,
        to_ms: Some(10_000),
        heals: true,
        reconnections_ms: Vec::new(),
        nodes: BTreeSet::new(),
        links: BTreeSet::new(),
    });

    let mut events = vec![(5, kill)];
    for second in (6..60).step_by(2) {
        let post = Event::Posted {
            node: 0,
            sink: "chat".to_owned(),
            alert: 1,
        };
        events.push((second, post));
    }
    assert!(check_ending(events).contains(&"S14".to_owned()));
}

#[test]
fn stale_copy_is_excused_only_by_a_change_that_no_node_has() {
    let compared = |is_reset| {
        let comparison = Comparison {
            consumer: "webhook".to_owned(),
            held: ["mark-1 cancelled".to_owned()].into(),
            listed: ["mark-1 active".to_owned()].into(),
            is_reset,
        };
        (
            50,
            Event::Compared {
                node: 0,
                comparison,
            },
        )
    };
    let lost = || {
        let cancel = Write {
            node: 1,
            ..write(Verb::Cancel, 2, 1)
        };
        vec![(1, Event::Write(cancel)), (5, Event::Destroyed { node: 1 })]
    };

    assert_eq!(check_ending(vec![compared(false)]), ["S8"]);
    assert_eq!(
        check_ending([lost(), vec![compared(true)]].concat()),
        ["S8"]
    );
    assert!(check_ending([lost(), vec![compared(false)]].concat()).is_empty());
}

#[test]
fn checker_detects_wrong_pages_and_lasting_findings() {
    let page = |node, is_closed| {
        let page = Page {
            is_closed,
            headline: "TLP:GREEN EXTREME 108M-SBXH".to_owned(),
            announces: Some(1),
            member: "UA".to_owned(),
            ..Page::default()
        };
        (20, Event::Paged { node, page })
    };
    let acknowledged = Alert {
        acknowledged_by: ["UA".to_owned()].into(),
        ..alert(1, &[], false)
    };
    let answer = || (2, read(0, Reader::Subscriber(0), "e", acknowledged.clone()));

    let recovered = |recovery| (50, Event::Recovered { node: 0, recovery });
    let finding = |code: &str| Recovery {
        findings: vec![(code.to_owned(), String::new())],
        ..Recovery::default()
    };
    let unanswered = || Recovery {
        unanswered: ["108M-SBXH".to_owned()].into(),
        ..Recovery::default()
    };
    let uncleared = Recovery {
        uncleared: ["a1".to_owned()].into(),
        ..Recovery::default()
    };
    let cleared = || (60, Event::DeskCleared { node: 0 });
    let line = String::new();

    for (events, expected) in [
        (vec![answer(), page(0, false)], &["S15"][..]),
        (vec![answer(), page(1, false)], &[]),
        (vec![recovered(unanswered())], &["S15"]),
        (vec![page(0, false), recovered(unanswered())], &[]),
        (vec![recovered(uncleared)], &["S15"]),
        (vec![page(0, false), cleared()], &["L5"]),
        (vec![page(0, false), page(0, true), cleared()], &[]),
        (vec![recovered(finding("pager-stopped"))], &["L5"]),
        (vec![recovered(finding("incarnations-many"))], &[]),
        (vec![(9, Event::Accused { node: 0, line })], &["O5"]),
    ] {
        assert_eq!(check_ending(events.clone()), expected, "{events:?}");
    }
}

#[test]
fn slow_recovery_from_a_step_misses_the_latency_target() {
    let violated = |limit: &str| {
        let scenario = "schema = 1\nname = 'x'\nduration = '9s'\nmesh.nodes = 2";
        let began = Event::Began {
            scenario: format!("{scenario}\nexpect.converge_after_heal = '{limit}'"),
            nodes: vec!["n1".into(), "n2".into()],
            reproduce: String::new(),
        };
        let cut = StepInterval {
            description: "cut link=*".into(),
            from_ms: 0,
            to_ms: Some(3_000),
            heals: true,
            reconnections_ms: Vec::new(),
            nodes: BTreeSet::new(),
            links: BTreeSet::new(),
        };
        let arrived = read(1, Reader::Subscriber(0), "e", alert(1, &[], false));
        let agreed = Event::Agreed {
            is_core: true,
            nodes: vec![0, 1],
            took: Some(20_000),
            states: Vec::new(),
        };
        let ended = Event::Ended {
            bitten: BTreeMap::new(),
            counters: BTreeMap::new(),
            ineffective_steps: Vec::new(),
        };

        check(vec![
            (0, began),
            (0, Event::Step(cut)),
            (300_000, Event::Write(write(Verb::Publish, 1, 1))),
            (5 * SECOND, arrived),
            (10 * SECOND, agreed),
            (11 * SECOND, ended),
        ])
    };

    assert!(violated("<= 2s").is_empty());
    assert_eq!(violated("<= 1999ms"), [LATENCY_TARGET]);
}

#[test]
fn window_excuses_neither_an_overrun_nor_an_undelivered_alert() {
    let step = |description: &str, node, from: u64| {
        let step = StepInterval {
            description: description.to_owned(),
            from_ms: from * 1_000,
            to_ms: Some(100_000),
            heals: true,
            reconnections_ms: Vec::new(),
            nodes: [node].into(),
            links: BTreeSet::new(),
        };
        (from, Event::Step(step))
    };
    let window = |end: u64| {
        let until = end * SECOND;
        (1, Event::Announced { node: 3, until })
    };
    let page = |at, kind: &str| {
        let page = Page {
            kind: kind.to_owned(),
            ..Page::default()
        };
        (at, Event::Paged { node: 0, page })
    };
    let extreme = || {
        let write = Write {
            began: 20 * SECOND,
            ..write(Verb::Publish, 5, 5)
        };
        (20, Event::Write(write))
    };

    for (events, is_violated) in [
        (vec![window(200)], false),
        (vec![window(20)], true),
        (vec![window(20), page(52, "isolated")], false),
        (vec![window(20), page(70, "isolated")], true),
        (vec![window(20), step("pause node=n1", 0, 30)], false),
        (vec![window(200), extreme()], true),
        (vec![window(200), extreme(), page(21, "new")], true),
        (vec![window(200), extreme(), page(21, "undelivered")], false),
    ] {
        let began = Event::Began {
            scenario: "schema = 1\nname = 'x'\nduration = '200s'\nmesh = { nodes = 4, site_size = 3 }\nworkload.consumers = true".to_owned(),
            nodes: ["n1", "n2", "n3", "n4"].map(String::from).into(),
            reproduce: String::new(),
        };
        let ended = Event::Ended {
            bitten: BTreeMap::new(),
            counters: BTreeMap::new(),
            ineffective_steps: Vec::new(),
        };

        let mut all = vec![(0, began), step("stop node=n4", 3, 5), (999, ended)];
        all.extend(events.clone());
        let violated = check(all.into_iter().map(|(at, it)| (at * SECOND, it)).collect());
        let is_reported = violated.iter().any(|invariant| invariant == "S15");
        assert_eq!(is_reported, is_violated, "{events:?}");
    }
}

#[test]
fn reported_outages_must_equal_the_injected_faults() {
    let state = |stopped: &[usize], open: &[(usize, usize)]| {
        Event::Connectivity(Connectivity {
            running: (0..2).filter(|node| !stopped.contains(node)).collect(),
            stopped: stopped.iter().copied().collect(),
            open: open.iter().copied().collect(),
        })
    };
    let periods = |seconds: &[(u64, u64)]| {
        Vec::from_iter(seconds.iter().map(|(from, to)| from * SECOND..to * SECOND))
    };

    // The link is cut from 30 s to 60 s, and the reporting node is down from 100 s to 130 s.
    let link = [(0, 1), (1, 0)];
    let (cut, downtime) = ((33, 62), (99, 130));
    for (own, down, unknown, is_true) in [
        (vec![downtime], vec![cut], vec![downtime], true),
        (vec![], vec![cut], vec![downtime], false),
        (vec![downtime], vec![], vec![downtime], false),
        (vec![downtime], vec![cut], vec![], false),
        (vec![downtime], vec![(40, 62)], vec![downtime], false),
        (vec![downtime], vec![(33, 75)], vec![downtime], false),
        (vec![downtime], vec![(10, 12), cut], vec![downtime], false),
    ] {
        let row = |node, down: &[(u64, u64)], unknown: &[(u64, u64)]| OutageRow {
            name: format!("n{node}"),
            nodes: vec![node],
            down: periods(down),
            unknown: periods(unknown),
        };
        let began = Event::Began {
            scenario: "schema = 1\nname = 'x'\nduration = '1s'\nmesh.nodes = 2".to_owned(),
            nodes: vec!["n1".into(), "n2".into()],
            reproduce: String::new(),
        };
        let report = Event::Outages {
            node: 0,
            site: vec![0],
            until: 160 * SECOND,
            rows: vec![row(0, &own, &[]), row(1, &down, &unknown)],
        };
        let ended = Event::Ended {
            bitten: BTreeMap::new(),
            counters: BTreeMap::new(),
            ineffective_steps: Vec::new(),
        };

        let events = [
            (0, began),
            (0, state(&[], &link)),
            (30, state(&[], &[])),
            (60, state(&[], &link)),
            (100, state(&[0], &link)),
            (130, state(&[], &link)),
            (170, report),
            (171, ended),
        ];
        let violated = check(
            events
                .map(|(second, event)| (second * SECOND, event))
                .into(),
        );
        assert_eq!(
            violated.contains(&"O6".to_owned()),
            !is_true,
            "{own:?} {down:?} {unknown:?}"
        );
    }
}
