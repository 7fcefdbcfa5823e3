//! Links with nodes of other versions: hellos, unknown messages, and appended fields.

use vatra_protocol::keys::{LABEL_BEACON, LABEL_PULSE};
use vatra_protocol::wire::{Beacon, Message, Pulse, SignedBeacon, SignedPulse, StoreReport};
use vatra_protocol::{Frontier, codec};
use vatra_replica::{Cost, Effect, Event, Input};

use crate::support::*;

fn linked() -> Node {
    let mut node = Node::new(0);
    node.act([Input::LinkUp {
        peer: key(1),
        cost: Cost::Wan,
    }]);
    node
}

#[test]
fn hello_of_another_layout_is_refused_with_both_versions() {
    let hello = Message::from_bytes(&[0, 9, 7, 0xff]).expect("the range is readable");
    let effects = linked().act([message(1, hello)]);

    let reason = effects.iter().find_map(|effect| match effect {
        Effect::Close { reason, .. } => Some(reason.to_string()),
        _ => None,
    });
    let reason = reason.expect("the link is closed");
    assert!(reason.contains("version 6,"), "{reason}");
    assert!(reason.contains("versions 7 to 9"), "{reason}");
}

#[test]
fn unknown_messages_are_ignored_before_and_after_the_hello() {
    let mut node = linked();
    let unknown = || message(1, Message::Unknown { number: 99 });

    // This exceeds the rate limit.
    let mut effects = node.act((0..5_000).map(|_| unknown()));
    effects.extend(node.greet_linked(1, &Frontier::default()));
    effects.extend(node.act([unknown()]));

    assert!(events(&effects).contains(&Event::Joined { peer: key(1) }));
    assert_eq!(rejected(&effects), 0);
    assert!(!effects.iter().any(|it| matches!(it, Effect::Close { .. })));
}

#[test]
fn beacon_and_pulse_are_relayed_with_their_appended_fields() {
    let mut node = Node::new(0);
    node.greet(2, &Frontier::default());

    let beacon = Beacon {
        certificate: Some(certificate(2).encode()),
        ..bare_beacon(node.now.wall, 2)
    };
    let body = [&codec::encode(&beacon)[..], b"later"].concat();
    let signature = secret(2).sign(LABEL_BEACON, &body);
    let later_beacon = SignedBeacon { body, signature };

    let pulse = Pulse {
        node: beacon.node,
        incarnation: beacon.incarnation,
        boot: beacon.boot,
        counter: beacon.counter + 1,
        clock: beacon.clock,
        receipt_for: vec![],
        writable: true,
        frontier_hash: beacon.frontier_hash,
        heights: vec![],
        report: StoreReport::default(),
    };
    let body = [&codec::encode(&pulse)[..], b"later"].concat();
    let signature = secret(2).sign(LABEL_PULSE, &body);
    let later_pulse = SignedPulse { body, signature };

    let checked = node.replica.trust().check_beacon(later_beacon.clone());
    let checked = checked.expect("beacon is valid").expect("node is known");
    let pulses = vec![later_pulse.clone()];
    node.act([
        Input::Beacon {
            peer: key(2),
            beacon: Box::new(checked),
        },
        message(2, Message::Pulses { pulses }),
    ]);

    let mut effects = node.greet(1, &Frontier::default());
    effects.extend(node.run_for(40_000));
    assert!(beacons(&effects).contains(&(key(1), later_beacon)));
    assert!(effects.iter().any(|effect| matches!(
        effect,
        Effect::Send { peer, message: Message::Pulses { pulses } }
            if *peer == key(1) && pulses.contains(&later_pulse)
    )));
}

#[test]
fn unknown_link_cost_is_the_most_expensive() {
    assert_eq!([3, u8::MAX].map(Cost::from_u8), [Cost::Metered; 2]);
}
