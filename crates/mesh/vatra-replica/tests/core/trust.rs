//! Permission to write and to link, for observers, revoked nodes, unknown nodes and new members.

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{Charter, MemberRole, Revocation, SealingPublicKey};
use vatra_protocol::wire::{Beacon, EntriesFrame, Message, SignedBeacon};
use vatra_protocol::{Class, Frontier, Secret, Seq, Sha256};
use vatra_replica::{
    Cost, Effect, Event, Input, ReceivedDescriptors, Reject, SentDescriptors, Trust,
};

use crate::broadcast::beacon_with;
use crate::support::*;

#[test]
fn observer_cannot_publish() {
    let charter = next_epoch(&charter(3), 3, |epoch| {
        epoch.members[2].role = MemberRole::Observer
    });
    let mut node = Node::with_charter(2, charter);
    let effects = node.publish(Class::Flash, 2);
    assert_eq!(rejected(&effects), 2);
    assert_eq!(published(&effects), 0);
    assert_eq!(node.entries.len(), 0);
}

#[test]
fn observer_entries_are_rejected_until_promotion() {
    let (observing, promoting) = promoted();

    // Give the observer a different charter, under which its own replica lets it write.
    let mut writer = Node::with_charter(2, charter(3));
    writer.publish(Class::Routine, 3);

    let log = writer.replica.own_log();
    let ids: Vec<_> = (0..4).map(|seq| (log, seq)).collect();
    let mut reader = Node::with_charter(0, observing);
    reader.greet(1, &Frontier::default());

    let all = writer.sent(&reader, 1, None, &ids);
    let rejections = events(&reader.act([all]));
    let rejects_seq = |seq| move |event: &Event| matches!(event, Event::Rejected { reject: Reject::NotEntitled { seq: s, .. }, .. } if *s == seq);
    assert!(
        (0..4).all(|seq| rejections.iter().any(rejects_seq(seq))),
        "{rejections:?}"
    );
    assert_eq!(reader.height(log), 0, "not even entry 0 is stored");
    assert_eq!(reader.stored().len(), 0, "not even entry 0 is stored");

    reader.act([Input::Charter {
        bytes: promoting.encode(),
    }]);

    let all = writer.sent(&reader, 1, None, &ids);
    reader.act([all]);
    assert_eq!(
        reader.height(log),
        4,
        "a previously rejected log is accepted after the promotion"
    );
}

#[test]
fn revoked_node_cannot_publish_and_later_entries_are_rejected() {
    let mut writer = Node::with_charter(1, charter(3));
    writer.publish(Class::Routine, 4);
    let log = writer.replica.own_log();
    let last = writer.entries[&(log, 2)].hash();
    let revoking = next_epoch(&charter(3), 3, |epoch| {
        epoch.revocations = vec![Revocation {
            name: String::new(),
            only_of: None,
            key: key(1),
            cutoff: [(log, Seq(2), last)].into_iter().collect(),
        }];
    });

    let mut reader = Node::with_charter(0, charter(3));
    reader.greet(2, &Frontier::default());
    let ids: Vec<_> = (0..2).map(|seq| (log, seq)).collect();
    let input = writer.sent(&reader, 2, None, &ids);
    reader.act([
        input,
        Input::Charter {
            bytes: revoking.encode(),
        },
    ]);

    let rest: Vec<_> = (2..5).map(|seq| (log, seq)).collect();
    let input = writer.sent(&reader, 2, None, &rest);
    let effects = reader.act([input, have(2, log, 5)]);
    assert_eq!(
        reader.height(log),
        3,
        "entries up to the last valid one are kept"
    );

    let rejections = events(&effects);
    assert!(rejections.iter().any(|e| matches!(
        e,
        Event::Rejected {
            reject: Reject::NotEntitled { seq: 3, .. },
            ..
        }
    )));
    assert_eq!(
        wants(&reader.run_for(30_000)),
        vec![],
        "invalid entries are not requested"
    );

    let effects = writer.act([Input::Charter {
        bytes: revoking.encode(),
    }]);
    assert_eq!(rejected(&effects), 0);
    assert_eq!(rejected(&writer.publish(Class::Flash, 1)), 1);
}

#[test]
fn beacon_of_revoked_key_is_ignored_and_beacon_of_non_member_is_rejected() {
    let revocation = Revocation {
        name: String::new(),
        only_of: None,
        key: key(1),
        cutoff: Default::default(),
    };

    let node = Node::with_charter(
        0,
        next_epoch(&charter(3), 3, |epoch| epoch.revocations = vec![revocation]),
    );
    let check = |of| {
        let beacon = Beacon {
            certificate: Some(certificate(of).encode()),
            ..bare_beacon(node.now.wall, of)
        };
        node.replica
            .trust()
            .check_beacon(SignedBeacon::sign(&beacon, &secret(of)))
            .map(|checked| checked.is_some())
    };

    let results = [1, 2, 3].map(check);
    assert!(
        matches!(results, [Ok(false), Ok(true), Err(Reject::Admit(_))]),
        "{results:?}"
    );
}

#[test]
fn hello_with_wrong_certificate_closes_link() {
    let mut node = Node::new(0);
    let output = node.greet(1, &Frontier::default());
    assert!(events(&output).contains(&Event::Joined { peer: key(1) }));

    let link = Input::LinkUp {
        peer: key(3),
        cost: vatra_replica::Cost::Wan,
    };
    let mut effects = node.act([link]);
    let hello = effects.iter().find_map(|effect| match effect {
        Effect::Send {
            message: Message::Hello(hello),
            ..
        } => Some(hello.clone()),
        _ => None,
    });

    effects = node.act([message(
        3,
        Message::Hello(hello.expect("hello is sent when the link comes up")),
    )]);
    assert!(effects.iter().any(|effect| matches!(
        effect,
        Effect::Close {
            reason: Reject::Malformed { .. },
            ..
        }
    )));
}

#[test]
fn messages_before_hello_have_no_effect_and_accuse_nobody() {
    let mut node = Node::new(0);
    node.act([Input::LinkUp {
        peer: key(1),
        cost: vatra_replica::Cost::Wan,
    }]);

    let log = node.replica.own_log();
    let effects = node.act([
        have(1, log, 9),
        message(1, Message::WantCharter { after: 0 }),
    ]);
    assert_eq!(node.replica.own_log(), log);

    assert!(events(&effects).is_empty(), "{effects:?}");
}

/// A new member's entries may arrive before the charter that lists it, and their descriptor is sent only once.
#[test]
fn new_member_entries_are_skipped_until_charter_arrives() {
    let new = next_epoch(&charter(3), 3, |epoch| {
        epoch.members.push(charter_member(3, MemberRole::Member))
    });
    assert_skipped_until_charter(Node::with_charter(3, new.clone()), new);
}

/// The node's certificate is signed by a root key that only the newer charter lists.
#[test]
fn new_root_entries_are_skipped_until_charter_arrives() {
    let new = next_epoch(&charter(3), 3, |epoch| {
        epoch.members[2].root = root(50).root_key();
        epoch.members[2].sealing = SealingPublicKey::new([50; _]);
    });

    let renewed = certificate(2)
        .certificate()
        .clone()
        .sign(&root(50))
        .expect("names are valid");
    let config = vatra_replica::ReplicaConfig {
        certificate: renewed,
        ..bare(2, new.clone())
    };
    assert_skipped_until_charter(Node::with_config(2, config), new);
}

fn assert_skipped_until_charter(mut newcomer: Node, new: Charter) {
    newcomer.publish(Class::Routine, 1);
    let mut known = Node::with_charter(1, new.clone());
    known.publish(Class::Routine, 1);

    let mut sent = SentDescriptors::default();
    let mut frame = |nodes: &[&Node], seq: u64| -> EntriesFrame {
        let entries: Vec<_> = nodes
            .iter()
            .map(|n| n.entries[&(n.replica.own_log(), seq)].entry().clone())
            .collect();
        let descriptor = |log: &vatra_protocol::LogId| {
            nodes
                .iter()
                .find_map(|n| n.replica.descriptor(log).cloned())
        };
        let frame = sent.frame(None, &entries, descriptor);
        sent.mark_sent(&frame);
        frame
    };

    let mut descriptors = ReceivedDescriptors::default();
    let reader = Node::with_config(0, bare(0, charter(3)));
    let received = descriptors
        .verify(reader.replica.trust(), frame(&[&newcomer, &known], 0))
        .expect("the rest of the frame is valid");
    assert_eq!(
        descriptors.logs_of(&received.entries).len(),
        1,
        "the known member's entry is not delayed"
    );
    assert_eq!(
        received.entries.len(),
        1,
        "the known member's entry is not delayed"
    );
    assert!(received.skipped.is_some());

    let reader = Node::with_config(0, bare(0, new));
    let received = descriptors
        .verify(reader.replica.trust(), frame(&[&newcomer], 1))
        .expect("the new charter admits the log");
    assert_eq!(descriptors.logs_of(&received.entries).len(), 1);
    assert_eq!(received.entries.len(), 1);
    assert_eq!(received.skipped, None);
}

/// Only a newer charter admits our only neighbour, so no other node could provide that charter.
#[test]
fn hello_with_newer_epoch_waits_for_charter() {
    let renewed_root = next_epoch(&charter(3), 3, |epoch| {
        epoch.members[2].root = root(50).root_key();
        epoch.members[2].sealing = SealingPublicKey::new([50; _]);
    });

    let renewed = certificate(2)
        .certificate()
        .clone()
        .sign(&root(50))
        .expect("names are valid");
    let hello = |of: &Charter, certificate: &SignedCertificate| {
        hello(of, certificate, &Frontier::default())
    };
    let requests_charter = |effects: &[Effect]| {
        effects.iter().any(|effect| {
            matches!(
                effect,
                Effect::Send {
                    message: Message::WantCharter { after: 1 },
                    ..
                }
            )
        })
    };

    let closes = |effects: &[Effect]| {
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::Close { .. }))
    };

    let linked = || {
        let mut node = Node::with_charter(0, charter(3));
        node.act([Input::LinkUp {
            peer: key(2),
            cost: Cost::Wan,
        }]);
        node
    };

    let send_hello = |node: &mut Node, charter: &Charter| {
        node.act([message(2, Message::Hello(hello(charter, &renewed)))])
    };
    let joined = |effects: &[Effect]| {
        events(effects)
            .iter()
            .any(|event| matches!(event, Event::Joined { .. }))
    };

    let mut node = linked();
    let output = send_hello(&mut node, &renewed_root);
    assert!(requests_charter(&output) && !closes(&output) && !joined(&output));
    let too_early = events(&node.act([message(2, Message::Have { heights: vec![] })]));
    assert!(too_early.is_empty(), "{too_early:?}");

    let output = node.act([message(
        2,
        Message::Charter {
            bytes: renewed_root.encode(),
        },
    )]);
    assert!(joined(&output) && !closes(&output), "{output:?}");
    assert_eq!(
        node.replica.trust().node(&key(2)),
        Some(renewed.certificate())
    );

    // The charter arrives from another source.
    let mut node = linked();
    send_hello(&mut node, &renewed_root);
    let output = node.act([Input::Charter {
        bytes: renewed_root.encode(),
    }]);
    assert!(joined(&output) && !closes(&output));

    // The peer sends an old charter, or a newer one that does not admit it.
    let mut node = linked();
    send_hello(&mut node, &renewed_root);
    assert!(closes(&node.act([message(
        2,
        Message::Charter {
            bytes: charter(3).encode()
        }
    )])));
    let other = next_epoch(&charter(3), 3, |_| {});
    let mut node = linked();
    send_hello(&mut node, &other);
    assert!(closes(&node.act([message(
        2,
        Message::Charter {
            bytes: other.encode()
        }
    )])));
    // A peer that names no newer epoch is rejected immediately.
    assert!(closes(&send_hello(&mut linked(), &charter(3))));
}

#[test]
fn known_charter_is_not_relayed() {
    let newer = next_epoch(&charter(MEMBERS), MEMBERS, |_| {});
    let mut node = Node::new(0);
    for peer in [1, 2, 3] {
        node.greet(peer, &Frontier::default());
    }

    let charters = |effects: &[Effect]| {
        effects
            .iter()
            .filter(|effect| {
                matches!(
                    effect,
                    Effect::Send {
                        message: Message::Charter { .. },
                        ..
                    }
                )
            })
            .count()
    };

    let bytes = newer.encode();
    let first = node.act([message(
        1,
        Message::Charter {
            bytes: bytes.clone(),
        },
    )]);
    assert_eq!(
        charters(&first),
        2,
        "the charter is not sent back to its sender"
    );

    let repeated = node.act([message(2, Message::Charter { bytes })]);
    assert_eq!((charters(&repeated), events(&repeated)), (0, vec![]));
}

#[test]
fn higher_certificate_serial_wins_in_any_order() {
    let with_serial = |serial| {
        let mut certificate = certificate(1).certificate().clone();
        certificate.serial = serial;
        certificate.site = format!("site-{serial}");
        certificate.sign(&root(1)).expect("names are valid")
    };
    for order in [[1, 2], [2, 1]] {
        let mut trust = Trust::new(charter(3));
        let results = order.map(|serial| trust.learn(&with_serial(serial)));
        assert_eq!(results, [Ok(true), Ok(order == [1, 2])]);
        assert_eq!(
            trust.node(&key(1)).map(|certificate| certificate.serial),
            Some(2)
        );
        assert_eq!(
            trust.learn(&with_serial(2)),
            Ok(false),
            "the certificate is already known"
        );
    }
}

/// Builds a certificate in which member 2 claims member 1's node. Issuing it does not require the node's consent.
fn stolen() -> SignedCertificate {
    let mut stolen = certificate(1).certificate().clone();
    stolen.member = code(2);
    stolen.serial = u64::MAX;
    stolen.sign(&root(2)).expect("names are valid")
}

#[test]
fn node_consent_decides_its_member() {
    let learning = |certificates: &[(bool, SignedCertificate)]| {
        let mut trust = Trust::new(charter(3));
        let learn = |(by_itself, certificate): &(bool, SignedCertificate)| {
            if *by_itself {
                trust.learn_from_node(certificate)
            } else {
                trust.learn(certificate)
            }
        };
        let results: Vec<_> = certificates.iter().map(learn).collect();
        (results, trust.member(&key(1)))
    };

    let own = certificate(1);
    let stolen = stolen();
    let cases = [
        (
            [(false, own.clone()), (false, stolen.clone())],
            [true, false],
            1,
        ),
        (
            [(true, own.clone()), (false, stolen.clone())],
            [true, false],
            1,
        ),
        (
            [(false, stolen.clone()), (true, own.clone())],
            [true, true],
            1,
        ),
        (
            [(false, stolen.clone()), (false, own.clone())],
            [true, false],
            2,
        ),
        (
            [(true, stolen.clone()), (true, own.clone())],
            [true, false],
            2,
        ),
    ];
    for (certificates, results, member) in cases {
        let expected = (results.map(Ok).to_vec(), Some(code(member)));
        assert_eq!(learning(&certificates), expected, "{certificates:?}");
    }

    // A third party's certificate becomes final once the node presents the same one.
    let (results, member) = learning(&[(false, own.clone()), (true, own), (true, stolen)]);
    assert_eq!(results, vec![Ok(true), Ok(false), Ok(false)]);
    assert_eq!(member, Some(code(1)));
}

#[test]
fn member_cannot_claim_node_of_another_member() {
    let mut writer = Node::with_charter(1, charter(3));
    writer.publish(Class::Routine, 2);

    let log = writer.replica.own_log();
    let honest = writer
        .replica
        .descriptor(&log)
        .expect("writer has a log")
        .clone();
    let forged = vatra_protocol::wire::LogDescriptor {
        certificate: stolen().encode().into(),
        ..honest
    };
    for is_known in [false, true] {
        let mut config = config(0, charter(3));
        config
            .certificates
            .retain(|certificate| is_known || certificate.certificate().member != code(1));
        let mut node = Node::with_config(0, config);
        node.greet(2, &Frontier::default());

        let forged = node
            .replica
            .trust()
            .check_log(forged.clone())
            .expect("member 2 signed the certificate");
        assert_ne!(forged.id, log, "the log ID depends on the member");

        let input = Input::Entries {
            peer: Some(key(2)),
            request: None,
            logs: vec![forged.clone()],
            entries: vec![],
        };
        node.act([input]);
        assert_eq!(
            node.replica.trust().member(&key(1)),
            is_known.then(|| code(1)),
            "a descriptor without entries does not prove membership"
        );

        let entries = writer.sent(&node, 2, None, &[(log, 0), (log, 1)]);
        node.act([entries]);
        assert_eq!(node.height(log), 2);
        assert_eq!(node.height(forged.id), 0);

        let trust = node.replica.trust();
        assert_eq!(
            trust.member(&key(1)),
            Some(code(1)),
            "the node's entries prove its member"
        );
    }
}

/// The configuration may contain a certificate from a member that does not own the node.
#[test]
fn hello_or_beacon_overrides_configured_certificate() {
    let configured = || {
        let mut config = config(0, charter(3));
        config.certificates = vec![stolen()];
        let node = Node::with_config(0, config);
        assert_eq!(node.replica.trust().member(&key(1)), Some(code(2)));
        node
    };
    let mut greeted = configured();
    greeted.greet(1, &Frontier::default());
    let mut gossiped = configured();
    gossiped.greet(2, &Frontier::default());

    let Input::Beacon { beacon, .. } =
        beacon_with(&gossiped, 1, &[], Some(certificate(1).encode()))
    else {
        unreachable!("`beacon_with` returns a beacon")
    };

    gossiped.act([Input::Beacon {
        peer: key(2),
        beacon,
    }]);
    for node in [greeted, gossiped] {
        assert_eq!(node.replica.trust().member(&key(1)), Some(code(1)));
    }
}

#[test]
fn certificates_of_one_member_leave_room_for_the_others() {
    let mut trust = Trust::new(charter(3));
    for number in 0..300_u16 {
        let seed = Sha256::digest(number.to_be_bytes());
        let mut extra = certificate(1).certificate().clone();
        extra.key = Secret::from_seed(&seed).node_key();
        trust.learn(&extra.sign(&root(1)).unwrap()).unwrap();
    }

    assert_eq!(trust.nodes().count(), 256);
    assert_eq!(trust.learn(&certificate(2)), Ok(true));
}
