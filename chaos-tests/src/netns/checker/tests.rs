//! Tests that each check detects a violation injected into a valid history.

use vatra_sim::scenario::verdict::Verdict;

use super::*;

fn alert(mark: u64, edits: &[u64], is_cancelled: bool) -> Alert {
    Alert {
        id: format!("a{mark}"),
        mark,
        edits: edits.iter().copied().collect(),
        is_cancelled,
        is_sealed: false,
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
    });

    let lines = (300_000..)
        .zip(events)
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
