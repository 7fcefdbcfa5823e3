//! Cutoffs of members that are removed, demoted or given a new root key, and the transfer of large charters.

use vatra_protocol::charter::{
    Charter, CharterEpoch, Cutoff, MemberCutoff, MemberRole, OwnRevocation, Revocation,
    SealingPublicKey,
};
use vatra_protocol::wire::Message;
use vatra_protocol::{Class, EntryHash, Frontier, LogId, Seq};
use vatra_replica::{Effect, Input};

use crate::support::*;

/// The changes that end the right of member 2 to write.
const CHANGES: [fn(&mut CharterEpoch); 3] = [
    |epoch| drop(epoch.members.remove(2)),
    |epoch| epoch.members[2].role = MemberRole::Observer,
    |epoch| {
        epoch.members[2].root = root(50).root_key();
        epoch.members[2].sealing = SealingPublicKey::new([50; _]);
    },
];

fn install(node: &mut Node, charter: &Charter) {
    node.act([Input::Charter {
        bytes: charter.encode(),
    }]);
}

/// Delivers the entries `seqs` of the current log of `writer` to `reader` through node 1.
fn relay(writer: &Node, reader: &mut Node, seqs: std::ops::Range<u64>) {
    let ids = Vec::from_iter(seqs.map(|seq| (writer.replica.own_log(), seq)));
    let input = writer.sent(reader, 1, None, &ids);
    reader.act([input]);
}

fn linked_reader(charter: Charter) -> Node {
    let mut reader = Node::with_charter(0, charter);
    reader.greet(1, &Frontier::default());
    reader
}

#[test]
fn entries_outside_member_cutoff_have_no_effect_in_any_order() {
    let mut writer = Node::with_charter(2, charter(3));
    writer.publish(Class::Routine, 3);
    let log = writer.replica.own_log();
    for change in CHANGES {
        let next = next_epoch(&charter(3), 3, |epoch| {
            change(epoch);
            let cutoff = [(log, Seq(1), writer.entries[&(log, 1)].hash())]
                .into_iter()
                .collect();
            epoch.cutoffs = vec![MemberCutoff {
                member: code(2),
                trusted: vec![],
                cutoff,
            }];
        });

        for before in 0..=4 {
            let mut reader = linked_reader(charter(3));
            relay(&writer, &mut reader, 0..before);
            install(&mut reader, &next);
            relay(&writer, &mut reader, before..4);
            assert_eq!(
                reader.height(log),
                2,
                "{before} of 4 entries arrived before the charter"
            );
            assert_eq!(reader.restarted(0).height(log), 2);
        }

        let mut informed = writer.restarted(2);
        informed.tick_after(1_000);
        install(&mut informed, &next);
        assert_eq!(rejected(&informed.publish(Class::Flash, 1)), 1);
    }
}

#[test]
fn extended_cutoff_adopts_stored_entries_without_any_peer() {
    let mut writer = Node::with_charter(2, charter(3));
    writer.publish(Class::Routine, 3);
    let log = writer.replica.own_log();
    let cutoff_at = |seq| {
        let cutoff = [(log, Seq(seq), writer.entries[&(log, seq)].hash())]
            .into_iter()
            .collect();
        vec![MemberCutoff {
            member: code(2),
            trusted: vec![],
            cutoff,
        }]
    };

    let removed = next_epoch(&charter(3), 3, |epoch| {
        CHANGES[0](epoch);
        epoch.cutoffs = cutoff_at(0);
    });

    let mut reader = linked_reader(charter(3));
    relay(&writer, &mut reader, 0..4);
    install(&mut reader, &removed);
    assert_eq!(reader.height(log), 1);

    install(
        &mut reader,
        &next_epoch(&removed, 2, |epoch| epoch.cutoffs = cutoff_at(2)),
    );
    assert_eq!(
        [reader.height(log), reader.restarted(0).height(log)],
        [3, 3]
    );
}

#[test]
fn readmitted_or_promoted_member_continues_in_new_log() {
    for change in &CHANGES[..2] {
        let gone = next_epoch(&charter(3), 3, change);
        let back = next_epoch(&gone, 2, |epoch| {
            epoch.members.clone_from(&charter(3).current().members)
        });
        let mut writer = Node::with_charter(2, charter(3));
        assert_eq!(published(&writer.publish(Class::Routine, 1)), 1);

        let old = writer.replica.own_log();
        let mut reader = linked_reader(back.clone());
        relay(&writer, &mut reader, 0..2);
        install(&mut writer, &gone);
        assert_eq!(rejected(&writer.publish(Class::Routine, 1)), 1);

        install(&mut writer, &back);
        assert_eq!(published(&writer.publish(Class::Routine, 1)), 1);

        relay(&writer, &mut reader, 0..2);
        assert_eq!(
            [old, writer.replica.own_log()].map(|log| reader.height(log)),
            [0, 2]
        );
    }
}

#[test]
fn trusted_node_outlives_root_key_and_its_revocations() {
    let replaced = next_epoch(&charter(3), 3, |epoch| {
        CHANGES[2](epoch);
        epoch.cutoffs = vec![MemberCutoff {
            member: code(2),
            trusted: vec![certificate(2)],
            cutoff: Cutoff::default(),
        }];
    });

    let mut forged = charter(3);
    let revocation = Revocation {
        key: key(2),
        name: String::new(),
        only_of: None,
        cutoff: Cutoff::default(),
    };
    forged
        .revoke(OwnRevocation::sign(forged.founding_hash(), code(2), revocation, &root(2)).unwrap())
        .unwrap();

    let mut writer = Node::with_charter(2, charter(3));
    let mut reader = linked_reader(charter(3));
    writer.publish(Class::Routine, 2);

    let log = writer.replica.own_log();
    relay(&writer, &mut reader, 0..3);
    install(&mut reader, &forged);
    assert_eq!(reader.height(log), 0);
    install(&mut reader, &replaced);
    relay(&writer, &mut reader, 0..3);
    assert_eq!(reader.height(log), 3);

    let mut misled = writer.restarted(2);
    install(&mut writer, &replaced);
    assert_eq!(published(&writer.publish(Class::Routine, 1)), 1);
    assert_eq!(writer.replica.own_log(), log);
    for charter in [&forged, &replaced] {
        install(&mut misled, charter);
    }
    assert_ne!(
        misled.replica.own_log(),
        log,
        "sequence numbers of a truncated log must not be used again"
    );
}

#[test]
fn charter_larger_than_frame_is_transferred_in_parts() {
    let cutoff = (0..35_000_u128)
        .map(|log| (LogId(log.to_be_bytes()), Seq(1), EntryHash::ZERO))
        .collect();
    let revocation = Revocation {
        key: key(2),
        name: String::new(),
        only_of: None,
        cutoff,
    };
    let large = next_epoch(&charter(3), 3, |epoch| epoch.revocations = vec![revocation]);
    let mut sender = Node::with_charter(1, large.clone());
    let mut receiver = linked_reader(charter(3));
    sender.greet(0, &Frontier::default());

    let sent = |effects: Vec<Effect>| {
        effects.into_iter().find_map(|effect| match effect {
            Effect::Send {
                message: sent @ (Message::CharterPart(_) | Message::WantCharterPart { .. }),
                ..
            } => Some(sent),
            _ => None,
        })
    };

    let mut request = Some(Message::WantCharter { after: 1 });
    let mut offsets = Vec::new();
    while let Some(want) = request {
        let part = sent(sender.act([message(0, want)])).expect("every request is answered");
        let Message::CharterPart(content) = &part else {
            panic!("unexpected {part:?}")
        };

        assert_eq!(part.check(), Ok(()));
        offsets.push(content.offset / 1024);

        // The second part is lost once. The transfer resumes when the sender offers its charter again.
        request = match offsets.len() {
            2 => Some(Message::WantCharter { after: 1 }),
            _ => sent(receiver.act([message(1, part)])),
        };
    }

    assert_eq!(offsets, [0, 768, 0, 768, 1536]);
    assert_eq!(receiver.replica.trust().charter().hash(), large.hash());
}
