//! Entries that need a later version are refused by name, and do not disturb the rest of the catch-up.

use vatra_protocol::entry::ENTRY_VERSION;
use vatra_protocol::wire::{Message, NewerEntries, NewerFormat, Run, Want};
use vatra_protocol::{Class, Frontier, SeqRange};
use vatra_replica::{Effect, Input, ReceivedDescriptors, Refusals, Reject, SentDescriptors};

use crate::support::*;

/// Number of entries in the origin's log.
const COUNT: u64 = 40;
/// Number of entries after which a response stops.
const RESPONSE_ENTRIES: usize = 3;

/// Returns node 1 with a log of flash, priority and routine entries.
fn origin() -> Node {
    let mut origin = Node::with_config(1, bare(1, charter(MEMBERS)));
    let classes = [Class::Routine, Class::Flash, Class::Priority];

    // Entry 0 opens the log.
    for class in classes.into_iter().cycle().take(COUNT as usize - 1) {
        origin.publish(class, 1);
    }

    assert_eq!(origin.height(origin.replica.own_log()), COUNT);
    origin
}

/// Returns the inputs with which `peer` answers `want`. It sends the entries that `is_newer` selects in a later version.
fn respond(
    origin: &Node,
    node: &Node,
    peer: u8,
    want: Want,
    is_newer: fn(u64) -> bool,
) -> Vec<Input> {
    let stored = origin
        .entries
        .range((want.log, want.from)..(want.log, want.to));
    let mut entries = Vec::from_iter(stored.map(|(_, entry)| entry.entry()));
    entries.retain(|entry| want.classes.include(entry.header.class));
    if want.classes.is_newest_first() {
        entries.reverse();
    }

    let more = entries.len() > RESPONSE_ENTRIES;
    entries.truncate(RESPONSE_ENTRIES);

    let request = Some(want.request);
    let descriptor = |log: &_| origin.replica.descriptor(log).cloned();
    let mut frame = SentDescriptors::default().frame(request, entries.clone(), descriptor);
    frame.runs = entries.into_iter().map(Run::from_first).collect();
    for run in frame.runs.extract_if(.., |run| is_newer(run.first)) {
        let mut run = run.encode();
        run.version = ENTRY_VERSION + 1;
        frame.newer_runs.push(run);
    }

    let mut descriptors = ReceivedDescriptors::default();
    let received = descriptors
        .verify(node.replica.trust(), frame)
        .expect("the other runs are valid");
    assert_eq!(
        matches!(received.skipped, Some(Reject::Newer(_))),
        !received.newer.is_empty()
    );

    let done = Message::Done {
        request: want.request,
        more,
    };
    vec![
        Input::Entries {
            peer: Some(key(peer)),
            request,
            logs: descriptors.logs_of(&received.entries),
            entries: received.entries,
        },
        Input::NewerEntries {
            peer: key(peer),
            request,
            runs: received.newer,
        },
        message(peer, done),
    ]
}

/// Links `peer`, and answers the node's requests to it until a whole minute passes without any.
fn catch_up(origin: &Node, node: &mut Node, peer: u8, is_newer: fn(u64) -> bool) {
    let mut effects = node.greet(peer, &Frontier::default());
    effects.extend(node.act([have(peer, origin.replica.own_log(), COUNT)]));

    let mut requests = 0;
    let mut quiet_seconds = 0;
    while quiet_seconds < 60 {
        assert!(!effects.iter().any(|it| matches!(it, Effect::Close { .. })));

        let open = wants(&std::mem::take(&mut effects));
        if open.is_empty() {
            quiet_seconds += 1;
            effects = node.run_for(1_000);
        }

        for (to, want) in open {
            assert_eq!(to, key(peer), "{want:?}");
            requests += 1;
            assert!(requests <= 2 * COUNT, "requests must end: {want:?}");

            quiet_seconds = 0;
            let inputs = respond(origin, node, peer, want, is_newer);
            effects.extend(node.act(inputs));
        }
    }
}

#[test]
fn newer_entries_are_named_and_skipped_without_lag_or_endless_requests() {
    let origin = origin();
    let cases: [fn(u64) -> bool; 5] = [
        |seq| seq == 5,
        |seq| seq >= 5,
        |seq| (5..35).contains(&seq),
        |seq| seq % 2 == 0,
        |_| true,
    ];

    for is_newer in cases {
        let mut node = Node::with_config(0, bare(0, charter(MEMBERS)));
        catch_up(&origin, &mut node, 1, is_newer);

        let stored = Vec::from_iter(node.entries.keys().map(|(_, seq)| *seq));
        let readable = Vec::from_iter((0..COUNT).filter(|seq| !is_newer(*seq)));
        assert_eq!(stored, readable);

        let status = node.replica.status(node.now);
        let [(format, sender)] = &status.newer_formats[..] else {
            panic!("expected one format: {:?}", status.newer_formats);
        };
        assert_eq!((format.member, *sender), (code(1), key(1)));
        assert_eq!(format.addition, "header version 4");

        assert_eq!(status.behind[&code(1)].entries, 0);
        assert!(node.replica.is_caught_up());

        node.act([Input::LinkDown { peer: key(1) }]);
        assert_eq!(
            node.replica.status(node.now).newer_formats,
            status.newer_formats
        );
    }
}

#[test]
fn false_claim_of_a_later_version_does_not_hide_entries_of_other_peers() {
    let origin = origin();
    let mut node = Node::with_config(0, bare(0, charter(MEMBERS)));
    catch_up(&origin, &mut node, 2, |seq| seq >= 5);
    catch_up(&origin, &mut node, 1, |_| false);

    assert_eq!(node.height(origin.replica.own_log()), COUNT);
    assert_eq!(node.replica.status(node.now).newer_formats, []);
}

#[test]
fn refusal_from_a_bundle_survives_a_restart_until_it_lapses_or_the_entries_arrive() {
    let origin = origin();
    let run = NewerEntries {
        log: origin.replica.own_log(),
        range: SeqRange::new(3, 5),
        format: NewerFormat::unread_origin(code(1)),
    };
    let expected = [(run.format.clone(), key(2))];

    let mut before = Node::with_config(0, bare(0, charter(MEMBERS)));
    before.act([Input::NewerInBundle {
        exporter: (code(2), key(2)),
        runs: vec![run],
    }]);
    let saved = before.replica.refusals().encode();

    let mut node = Node::with_config(0, bare(0, charter(MEMBERS)));
    node.replica.restore_refusals(Refusals::decode(&saved));
    assert_eq!(node.replica.status(node.now).newer_formats, expected);

    let mut later = node.now;
    later.wall = later.wall.plus(14 * 24 * 3_600_000);
    assert_eq!(node.replica.status(later).newer_formats, []);

    catch_up(&origin, &mut node, 1, |_| false);
    assert_eq!(node.replica.status(node.now).newer_formats, []);
}
