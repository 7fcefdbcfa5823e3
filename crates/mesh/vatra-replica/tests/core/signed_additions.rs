//! Certificates, charters and statements with additions of a later version.

use vatra_protocol::charter::Charter;
use vatra_protocol::erasure::Statement;
use vatra_protocol::wire::{Beacon, Hello, Message, Run, SignedBeacon, VERSION_REMEDY};
use vatra_protocol::{Class, Frontier, Public};
use vatra_replica::{Cost, Effect, Event, Input, Reject};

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
