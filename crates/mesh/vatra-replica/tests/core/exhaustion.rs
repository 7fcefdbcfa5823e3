//! Resource exhaustion attacks by malicious members, against log quotas, CPU time and bandwidth.

use std::sync::Arc;

use vatra_protocol::charter::{Charter, CharterError};
use vatra_protocol::wire::{EntriesFrame, Message};
use vatra_protocol::{Class, EntryHash, Frontier, LogId};
use vatra_replica::{Cost, Effect, Event, Input, ReceivedDescriptors, Reject, UNSOLICITED};

use crate::equivocator::{descriptor, sign_entry};
use crate::support::*;

/// Has peer `from` describe `count` fake incarnations of node `of`. Any peer can do so, because certificates are
/// public.
fn send_fake_incarnations(node: &mut Node, from: u8, of: u8, count: u64) -> Vec<Effect> {
    let logs = (0..count)
        .map(|number| descriptor(&certificate(of), 1_000_000 + number))
        .collect();
    let frame = EntriesFrame {
        request: None,
        logs,
        runs: vec![],
        newer_runs: Vec::new(),
    };
    Message::Entries(frame.clone())
        .check()
        .expect("frame is within the message limits");

    let mut descriptors = ReceivedDescriptors::default();
    let received = descriptors
        .verify(node.replica.trust(), frame)
        .expect("all certificates are valid");
    let logs = descriptors.logs_of(&received.entries);
    node.act([Input::Entries {
        peer: Some(key(from)),
        request: None,
        logs,
        entries: received.entries,
    }])
}

fn replicate_three_entries(reader: &mut Node) -> u64 {
    let mut writer = Node::new(1);
    writer.publish(Class::Flash, 3);
    let log = writer.replica.own_log();
    let entries = writer.sent(reader, 3, None, &[(log, 0), (log, 1), (log, 2)]);
    reader.act([entries]);
    reader.height(log)
}

#[test]
fn fake_incarnations_use_no_log_quota() {
    for honest in [&[1][..], &[5, 6, 7, 8]] {
        let mut reader = Node::new(0);
        for peer in [2, 3] {
            reader.greet(peer, &Frontier::default());
        }

        for of in honest {
            send_fake_incarnations(&mut reader, 2, *of, 1_024);
        }
        assert_eq!(
            reader.replica.status(reader.now).logs.len(),
            0,
            "descriptors without entries register no log"
        );
        assert_eq!(replicate_three_entries(&mut reader), 3);

        let mut reader = reader.restarted(0);
        assert_eq!(reader.replica.status(reader.now).logs.len(), 1);
        assert_eq!(replicate_three_entries(&mut reader), 3);
    }
}

#[test]
fn fake_incarnations_do_not_block_publishing() {
    let mut node = Node::new(1);
    node.greet(2, &Frontier::default());
    send_fake_incarnations(&mut node, 2, 1, 4_096);
    let effects = node.publish(Class::Flash, 1);
    assert_eq!(published(&effects), 1);
    assert_eq!(rejected(&effects), 0);
}

/// The descriptor is passed directly in the input, which bypasses the filtering in `ReceivedDescriptors`.
#[test]
fn descriptor_without_entries_registers_no_log() {
    let mut node = Node::new(1);
    node.greet(2, &Frontier::default());

    let checked = node
        .replica
        .trust()
        .check_log(descriptor(&certificate(3), 9))
        .expect("certificate is valid");
    node.act([Input::Entries {
        peer: Some(key(2)),
        request: None,
        logs: vec![checked],
        entries: vec![],
    }]);
    assert_eq!(node.replica.status(node.now).logs.len(), 0);
    assert!(node.rows.is_empty(), "no log row is written");
}

/// A new charter may be installed while verified entries are still queued for the replica.
#[test]
fn entries_verified_under_old_charter_use_current_one() {
    let (before, after) = promoted();
    let mut writer = Node::with_charter(2, after.clone());
    writer.publish(Class::Flash, 2);

    let log = writer.replica.own_log();
    let mut reader = Node::with_charter(0, before);
    reader.greet(1, &Frontier::default());

    let waiting = writer.sent(&reader, 1, None, &[(log, 0), (log, 1), (log, 2)]);
    reader.act([Input::Charter {
        bytes: after.encode(),
    }]);
    reader.act([waiting]);
    assert_eq!(reader.height(log), 3);
    assert_eq!(reader.restarted(0).height(log), 3);
}

/// An attacker can cheaply create a long charter for another federation.
#[test]
fn foreign_charter_is_rejected_before_signature_checks() {
    let ours = charter(3);
    let mut forged = next_epoch(&ours, 3, |_| {}).encode();

    // Corrupt a signature in the first epoch. The merge would fail if it verified known epochs again.
    let at = forged
        .windows(64)
        .position(|bytes| bytes == first_signature(&ours))
        .expect("charter contains the signature");
    forged[at] ^= 1;

    let merged = ours
        .merged(&forged)
        .expect("known epochs are not verified again");
    let continued = merged.charter.expect("received charter has a newer epoch");
    assert_eq!(continued.current().epoch, 2);

    let mut foreign = ours.current().clone();
    foreign.federation = "another".into();
    let foreign = Charter::from_first_epoch(signed(foreign, 3)).expect("charter is valid");
    let longer = next_epoch(&foreign, 3, |_| {});
    let rejected = ours.merged(&longer.encode());
    assert!(
        matches!(rejected, Err(CharterError::Diverged { epoch: 1 })),
        "{rejected:?}"
    );
}

/// The epoch bodies are not even decodable, so only a hash comparison can report the divergence.
#[test]
fn foreign_charter_is_rejected_by_first_epoch_hash() {
    let ours = charter(3);
    let foreign = |epochs: &[&[u8]]| {
        let mut bytes =
            vec![0x80 + u8::try_from(epochs.len()).expect("epoch count fits in a byte")];
        for body in epochs {
            // CBOR for `[body, []]`: an epoch without signatures.
            let signed = [
                &[
                    0x82,
                    0x58,
                    u8::try_from(body.len()).expect("length fits in a byte"),
                ],
                *body,
                &[0x80],
            ]
            .concat();
            bytes.extend([
                0x58,
                u8::try_from(signed.len()).expect("length fits in a byte"),
            ]);
            bytes.extend(signed);
        }

        bytes
    };

    let rejected = ours.merged(&foreign(&[
        b"neither an epoch nor a key is looked for in here",
        b"nor in here",
    ]));
    assert_eq!(rejected, Err(CharterError::Diverged { epoch: 1 }));
    assert!(matches!(
        Charter::decode(&foreign(&[b"here it is"])),
        Err(CharterError::Malformed { .. })
    ));
}

/// A peer sends an extension of our charter with a corrupt signature in an epoch that we already have.
#[test]
fn forged_signature_in_known_epoch_is_not_stored_or_relayed() {
    let ours = charter(MEMBERS);
    let next = next_epoch(&ours, MEMBERS, |_| {});
    let mut forged = next.encode();
    let at = forged
        .windows(64)
        .position(|bytes| bytes == first_signature(&ours))
        .expect("charter contains the signature");
    forged[at] ^= 1;

    let mut node = Node::with_charter(0, ours);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let effects = node.act([message(1, Message::Charter { bytes: forged })]);
    let effects: Vec<_> = effects
        .into_iter()
        .filter_map(|effect| match effect {
            Effect::Send {
                peer,
                message: Message::Charter { bytes },
            } => Some((peer, Charter::decode(&bytes))),
            _ => None,
        })
        .collect();
    assert_eq!(effects, [(key(2), Ok(next.clone()))]);

    let kept = node.charter.expect("newer charter was stored");
    assert_eq!(
        Charter::decode(&kept),
        Ok(next),
        "the stored charter must be valid, or the node could not restart"
    );
}

fn first_signature(charter: &Charter) -> Vec<u8> {
    let bytes = charter.epochs()[0].encode();
    bytes[bytes.len() - 64..].to_vec()
}

#[test]
fn reconnecting_does_not_reset_rate_limit() {
    let mut node = Node::new(0);
    let mut processed = 0;
    for _ in 0..4 {
        node.greet(2, &Frontier::default());
        for _ in 0..20 {
            let effects = events(&node.act([message(2, Message::Charter { bytes: vec![7] })]));
            processed += effects
                .iter()
                .filter(|event| is_charter_rejection(event))
                .count();
        }
        node.act([Input::LinkDown { peer: key(2) }]);
    }

    assert_eq!(processed, 16, "four links get the same limit as one");
    for _ in 0..2 {
        // Links without any message must not reset the limiter either.
        for _ in 0..2 {
            node.act([Input::LinkUp {
                peer: key(2),
                cost: Cost::Wan,
            }]);
            node.act([Input::LinkDown { peer: key(2) }]);
        }

        node.greet(2, &Frontier::default());
        let effects = events(&node.act([message(2, Message::Charter { bytes: vec![7] })]));
        assert!(!effects.iter().any(is_charter_rejection), "{effects:?}");
        node.act([Input::LinkDown { peer: key(2) }]);
    }

    node.greet(3, &Frontier::default());
    let effects = events(&node.act([message(3, Message::Charter { bytes: vec![7] })]));
    assert!(
        effects.iter().any(is_charter_rejection),
        "each peer has its own limit"
    );
}

fn is_charter_rejection(event: &Event) -> bool {
    matches!(
        event,
        Event::Rejected {
            reject: Reject::Charter(_),
            ..
        }
    )
}

/// Heights are unsigned. A peer that claims thousands of nonexistent logs must cause few requests, and must not block
/// requests to other peers.
#[test]
fn false_height_claims_cause_few_requests() {
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 40);
    let own = writer.replica.own_log();
    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let made_up = |number: u64| {
        (
            LogId(
                [number.to_be_bytes(), [7; 8]]
                    .concat()
                    .try_into()
                    .expect("16 bytes"),
            ),
            1 << 40,
        )
    };

    let heights = (0..4_096).map(made_up).collect();
    let mut effects = node.act([message(2, Message::Have { heights })]);
    let mut request_count = 0;
    for _ in 0..10_000 {
        let request_ids = wants(&effects).into_iter().map(|(_, want)| want.request);
        let responses: Vec<_> = request_ids
            .map(|request| {
                message(
                    2,
                    Message::Done {
                        request,
                        more: false,
                    },
                )
            })
            .collect();
        request_count += responses.len();
        effects = node.act(responses);
        effects.extend(node.run_for(1));
    }

    assert!(
        request_count >= 20,
        "the claims are trusted at first: {request_count} requests"
    );
    assert!(
        request_count <= 3 * 8 + 6 * (5 + 10),
        "expected three requests of each kind per round, with backoff: {request_count} requests"
    );

    effects = node.act([message(
        1,
        Message::Have {
            heights: vec![(own, 41)],
        },
    )]);
    effects.extend(node.run_for(3_000));

    let honest = wants(&effects)
        .into_iter()
        .filter(|(peer, want)| (*peer, want.log) == (key(1), own))
        .count();
    assert!(honest > 0, "the honest peer is asked promptly");
}

/// An occasional new entry below the stranded ones must not trigger a full resend to every peer each time.
#[test]
fn late_stranded_entries_are_sent_without_the_earlier_ones() {
    let mut writer = Node::new(4);
    writer.publish(Class::Routine, 500);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    for peer in [1, 2, 3] {
        node.greet(peer, &Frontier::default());
    }

    let deliver = |node: &mut Node, from: u64, to: u64| {
        let ids: Vec<_> = (from..to).map(|seq| (log, seq)).collect();
        let input = writer.sent(node, 1, None, &ids);
        node.act([input]);
    };

    let sent = |effects: &[Effect]| {
        let ranges = effects.iter().filter_map(|effect| match effect {
            Effect::Serve { want, .. } if want.request == UNSOLICITED => Some(want.to - want.from),
            _ => None,
        });
        ranges.sum::<u64>()
    };

    deliver(&mut node, 200, 500);
    assert_eq!(
        sent(&node.run_for(60_000)),
        2 * 300,
        "each peer but the supplier gets each entry once"
    );

    let mut resent = 0;
    for number in 0..60 {
        deliver(&mut node, 199 - number, 200 - number);
        resent += sent(&node.run_for(20_000));
    }
    assert_eq!(resent, 2 * 60, "they get only the late entries");
}

/// An honest peer may relay a third party's entries that this node rejects. It must not be penalised for that.
#[test]
fn rejected_entries_do_not_penalise_relaying_peer() {
    let (observing, _) = promoted();
    let mut node = Node::with_charter(0, observing);
    node.greet(1, &Frontier::default());

    for incarnation in 0..20 {
        let checked = node
            .replica
            .trust()
            .check_log(descriptor(&certificate(2), incarnation))
            .expect("certificate is valid");
        let entry = Arc::new(sign_entry(
            &secret(2),
            checked.id,
            0,
            EntryHash::ZERO,
            "refused",
        ));

        let mut effects = node.act([message(
            1,
            Message::Have {
                heights: vec![(checked.id, 1)],
            },
        )]);
        effects.extend(node.run_for(3_000));

        let requests: Vec<_> = wants(&effects)
            .into_iter()
            .filter(|(_, want)| want.log == checked.id)
            .collect();
        assert!(!requests.is_empty(), "log {incarnation} was not requested");

        for (_, want) in requests {
            let peer = Some(key(1));
            let request = Some(want.request);
            let logs = vec![checked.clone()];
            let entries = vec![entry.clone()];
            let effects = node.act([Input::Entries {
                peer,
                request,
                logs,
                entries,
            }]);
            assert!(matches!(
                events(&effects)[..],
                [Event::Rejected {
                    reject: Reject::NotEntitled { .. },
                    ..
                }]
            ));

            node.act([message(
                1,
                Message::Done {
                    request: want.request,
                    more: false,
                },
            )]);
        }
    }

    let other = LogId([9; 16]);
    let initial = node.act([message(
        1,
        Message::Have {
            heights: vec![(other, 1)],
        },
    )]);
    let effects: Vec<_> = initial.into_iter().chain(node.run_for(500)).collect();
    assert!(
        wants(&effects).iter().any(|(_, want)| want.log == other),
        "the peer is in backoff because of a third party's entries"
    );
}

/// Some stranded entries become contiguous while the same number of new ones arrive. The new ones must still be sent.
#[test]
fn new_stranded_entries_are_sent_when_their_count_does_not_change() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 6);

    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.greet(2, &Frontier::default());

    let unsolicited = |effects: &[Effect]| {
        let sent = effects.iter().filter_map(|effect| match effect {
            Effect::Serve { peer, want, .. } if *peer == key(2) && want.request == UNSOLICITED => {
                Some((want.from, want.to))
            }
            _ => None,
        });
        sent.collect::<Vec<_>>()
    };

    let deliver = |node: &mut Node, ids: &[u64]| {
        let ids: Vec<_> = ids.iter().map(|seq| (log, *seq)).collect();
        let input = writer.sent(node, 1, None, &ids);
        node.act([input])
    };
    deliver(&mut node, &[0, 2, 4, 6]);
    assert_eq!(unsolicited(&node.run_for(60_000)), [(2, 7)]);

    deliver(&mut node, &[1, 5]);
    assert_eq!(node.height(log), 3);
    assert_eq!(unsolicited(&node.run_for(60_000)), [(5, 6)]);
}
