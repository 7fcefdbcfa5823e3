//! Certificates, charters and statements with additions of a later version.

use vatra_protocol::charter::Charter;
use vatra_protocol::erasure::Statement;
use vatra_protocol::wire::{Beacon, Hello, Message, Neighbour, Run, SignedBeacon, VERSION_REMEDY};
use vatra_protocol::{Class, Frontier, Public};
use vatra_replica::{
    Cost, Effect, Event, Input, ReceivedDescriptors, Refusals, Reject, SentDescriptors,
};

use crate::support::*;

/// Returns the certificate of node `index` with the extension 7. It is refused before its signature is checked.
fn newer_certificate(index: u8) -> Vec<u8> {
    let mut bytes = certificate(index).encode();
    let addition = [0xf4, 0xa1, 7, 0];
    let body_end = 3 + usize::from(bytes[2]);
    bytes[2] += addition.len() as u8;
    bytes[3] += 2;
    bytes.splice(body_end..body_end, addition);
    bytes
}

/// Returns the message with `charter` and one more epoch, whose body has twelve items.
fn newer_charter(charter: &Charter) -> Message {
    let mut bytes = charter.encode();
    bytes[0] += 1;
    bytes.extend([0x44, 0x82, 0x41, 0x8c, 0x80]);
    Message::Charter { bytes }
}

/// Links `peer`, whose hello names the epoch after that of `charter`, and delivers that charter.
fn link_with_newer_charter(node: &mut Node, peer: u8, charter: &Charter) -> Vec<Effect> {
    let hello = Hello {
        charter_epoch: charter.current().epoch + 1,
        ..hello(charter, &certificate(peer), &Frontier::default())
    };
    let link = Input::LinkUp {
        peer: key(peer),
        cost: Cost::Wan,
    };
    node.act([link, message(peer, Message::Hello(hello))]);
    node.act([message(peer, newer_charter(charter))])
}

fn close_reason(effects: &[Effect]) -> Option<&Reject> {
    effects.iter().find_map(|effect| match effect {
        Effect::Close { reason, .. } => Some(reason),
        _ => None,
    })
}

#[track_caller]
fn assert_asks_for_upgrade(reject: &Reject, name: &str) {
    let text = reject.to_string();
    assert!(reject.needs_upgrade(), "{text}");
    assert!(
        text.contains(name) && text.contains(VERSION_REMEDY),
        "{text}"
    );
}

#[test]
fn hello_with_a_newer_certificate_is_refused_by_name() {
    let mut node = Node::with_charter(0, charter(3));
    let hello = Hello {
        certificate: newer_certificate(1),
        ..hello(&charter(3), &certificate(1), &Frontier::default())
    };
    let link = Input::LinkUp {
        peer: key(1),
        cost: Cost::Wan,
    };

    let effects = node.act([link, message(1, Message::Hello(hello))]);
    let reason = close_reason(&effects).expect("the peer is refused");
    assert_asks_for_upgrade(reason, "extension 7");
}

#[test]
fn beacon_with_a_newer_certificate_is_no_fault_of_its_relay() {
    let node = Node::with_charter(0, charter(3));
    let beacon = Beacon {
        certificate: Some(newer_certificate(1)),
        ..bare_beacon(node.now.wall, 1)
    };
    let signed = SignedBeacon::sign(&beacon, &secret(1));
    assert_eq!(node.replica.trust().check_beacon(signed), Ok(None));
}

#[test]
fn link_stays_up_if_the_readable_epochs_admit_the_peer() {
    let (_, readable) = promoted();
    let joined = next_epoch(&readable, 3, |epoch| {
        epoch.members.push(charter_member(3, epoch.members[0].role));
    });

    // Member 1 is known, and the hello of member 3 must wait for the epoch that adds it.
    for peer in [1, 3] {
        let mut node = Node::with_charter(0, readable.clone());
        let effects = link_with_newer_charter(&mut node, peer, &joined);
        assert_eq!(close_reason(&effects), None);
        assert_eq!(node.replica.trust().charter(), &joined);

        let status = node.replica.status(node.now);
        assert!(status.links[0].greeted);
        let unread = status.unread_charter.expect("the operator is told");
        assert_eq!(unread.peer, Some(key(peer)));
        assert!(unread.error.to_string().contains("item 12"));

        let is_request = |effect: &Effect| {
            matches!(
                effect,
                Effect::Send {
                    message: Message::WantCharter { .. },
                    ..
                }
            )
        };
        assert!(!effects.iter().any(is_request));
        assert!(!node.run_for(10_000).iter().any(is_request));
    }
}

/// Returns `charter` with its newest epoch in an envelope of a later version.
fn with_unreadable_epoch(earlier: &Charter, charter: &Charter) -> Vec<u8> {
    let mut epoch = charter.epochs()[earlier.epochs().len()].encode();
    epoch[0] += 1;
    epoch.push(0);

    let mut bytes = earlier.encode();
    bytes[0] += 1;
    bytes.push(0x59);
    bytes.extend((epoch.len() as u16).to_be_bytes());
    bytes.extend(epoch);
    bytes
}

#[test]
fn unsigned_part_is_reported_only_while_its_sender_is_linked() {
    let mut node = Node::with_charter(0, charter(3));
    link_with_newer_charter(&mut node, 1, &charter(3));
    assert!(node.replica.status(node.now).unread_charter.is_some());

    let Message::Charter { bytes } = newer_charter(&charter(3)) else {
        panic!("the message is a charter");
    };
    node.act([Input::LinkDown { peer: key(1) }, Input::Charter { bytes }]);
    assert_eq!(node.replica.status(node.now).unread_charter, None);
    assert_eq!(node.replica.refusals(), &Refusals::default());
}

#[test]
fn signed_epoch_is_remembered_and_explains_the_logs_that_it_admits() {
    let joined = next_epoch(&charter(3), 3, |epoch| {
        epoch.members.push(charter_member(3, epoch.members[0].role));
    });
    let bytes = with_unreadable_epoch(&charter(3), &joined);
    let mut before = Node::with_charter(0, charter(3));
    before.act([Input::Charter { bytes }]);

    let mut saved = before.replica.refusals().encode();
    let mut node = Node::with_charter(0, charter(3));
    node.replica.restore_refusals(Refusals::decode(&saved));
    assert!(node.replica.status(node.now).unread_charter.is_some());

    // The record starts with the version of the program.
    saved[1] ^= 1;
    assert_eq!(Refusals::decode(&saved), Refusals::default());

    let mut newcomer = Node::with_config(3, bare(3, joined.clone()));
    newcomer.publish(Class::Routine, 1);
    let entries = newcomer.entries.values().map(|entry| entry.entry());
    let descriptor = |log: &_| newcomer.replica.descriptor(log).cloned();
    let frame = SentDescriptors::default().frame(None, entries, descriptor);
    let received = ReceivedDescriptors::default().verify(node.replica.trust(), frame);
    let received = received.expect("the frame is valid");
    assert_eq!(received.newer[0].format.member, code(3));
    assert!(matches!(received.skipped, Some(Reject::Newer(_))));

    let bytes = joined.encode();
    node.act([Input::Charter { bytes }]);
    assert_eq!(node.replica.status(node.now).unread_charter, None);
}

#[test]
fn epoch_that_is_advertised_but_does_not_arrive_is_overdue() {
    let mut node = Node::with_charter(0, charter(3));
    node.greet(1, &Frontier::default());

    for (counter, overdue) in [(1, None), (2, Some((2, key(1))))] {
        let link = Neighbour {
            node: key(0),
            rtt_ms: 20,
            cost: 1,
        };
        let beacon = Beacon {
            counter,
            charter_epoch: 2,
            neighbours: vec![link],
            ..bare_beacon(node.now.wall, 1)
        };
        let checked = node
            .replica
            .trust()
            .check_beacon(SignedBeacon::sign(&beacon, &secret(1)));
        let beacon = Box::new(checked.expect("beacon is valid").expect("node is known"));
        node.act([Input::Beacon {
            peer: key(1),
            beacon,
        }]);

        node.run_for(31_000);
        assert_eq!(node.replica.status(node.now).overdue_epoch, overdue);
    }

    node.act([Input::LinkDown { peer: key(1) }]);
    assert_eq!(node.replica.status(node.now).overdue_epoch, None);
}

#[test]
fn peer_that_needs_an_unreadable_epoch_is_refused_by_name() {
    let mut node = Node::with_charter(0, charter(3));
    let effects = link_with_newer_charter(&mut node, 3, &charter(3));

    let reason = close_reason(&effects).expect("the peer is refused");
    assert_asks_for_upgrade(reason, "item 12");
    assert_eq!(
        node.replica.status(node.now).unread_charter,
        None,
        "a stranger must not be able to raise a finding"
    );
}

#[test]
fn entry_that_a_newer_statement_may_have_erased_is_refused_alone() {
    let mut writer = Node::with_charter(1, charter(3));
    writer.publish(Class::Routine, 1);
    writer.act([Input::Publish {
        readers: None,
        token: 99,
        class: Class::Routine,
        changes: vec![Statement::Newer { kind: 9 }.encode()],
    }]);
    writer.publish(Class::Flash, 1);

    let log = writer.replica.own_log();
    let mut stripped = writer.entries[&(log, 1)].entry().clone();
    stripped.changes[0].erase();

    let origin = Public::new(&secret(1).node_key().0).unwrap();
    let checked = Run::from_first(&stripped).check(&origin, &mut 0);
    writer.entries.insert((log, 1), checked.unwrap().remove(0));

    let mut reader = Node::with_charter(0, charter(3));
    reader.greet(1, &Frontier::default());
    let ids = Vec::from_iter((0..4).map(|seq| (log, seq)));
    let input = writer.sent(&reader, 1, None, &ids);
    let effects = reader.act([input]);

    assert_eq!(close_reason(&effects), None);
    let stored = ids.iter().map(|id| reader.entries.contains_key(id));
    assert_eq!(Vec::from_iter(stored), [true, false, true, true]);
    assert_eq!(
        reader.replica.removals().newer_types(),
        [(code(1), 9)].into()
    );

    let mut rejections = Vec::new();
    for event in events(&effects) {
        match event {
            Event::Rejected { reject, .. } => rejections.push(reject),
            Event::InvalidStatement { reason, .. } => panic!("{reason}"),
            _ => {}
        }
    }
    assert_eq!(rejections.len(), 1, "{rejections:?}");
    assert_asks_for_upgrade(&rejections[0], "entry 1");
}
