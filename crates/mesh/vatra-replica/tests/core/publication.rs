//! Local publication: grouping of changes into entries, size limits and incarnations.

use std::sync::Arc;

use vatra_protocol::limits::CHANGE_BYTES_MAX;
use vatra_protocol::wire::Message;
use vatra_protocol::{Class, Frontier, LogId};
use vatra_replica::{Effect, Event, FLASH_ENTRY_CHANGES_MAX, IncarnationReason, Input};
use vatra_seal::Readers;

use crate::support::*;

fn publication(token: u64, class: Class, changes: usize, bytes: usize) -> Input {
    Input::Publish {
        readers: None,
        token,
        class,
        changes: vec![vec![1; bytes]; changes],
    }
}

#[test]
fn changes_are_batched_with_flash_first() {
    let mut node = Node::new(0);
    let routine = (0..300).map(|token| publication(token, Class::Routine, 1, 100));
    let flash = (300..320).map(|token| publication(token, Class::Flash, 1, 100));
    let effects = node.act(routine.chain(flash));
    assert_eq!(published(&effects), 320);

    let log = node.replica.own_log();
    let counts: Vec<(Class, usize)> = node
        .entries
        .values()
        .map(|entry| (entry.header().class, entry.entry().changes.len()))
        .collect();
    let eight = FLASH_ENTRY_CHANGES_MAX;
    assert_eq!(
        counts,
        [
            (Class::Priority, 1),
            (Class::Flash, eight),
            (Class::Flash, eight),
            (Class::Flash, 20 - 2 * eight),
            (Class::Routine, 256),
            (Class::Routine, 44),
        ]
    );

    let location_of = |token: u64| {
        effects.iter().find_map(|effect| match effect {
            Effect::Published {
                token: found,
                log,
                locations,
            } if *found == token => Some((*log, locations.clone())),
            _ => None,
        })
    };
    assert_eq!(
        location_of(299),
        Some((log, vec![(vatra_protocol::Seq(5), 43)]))
    );
    assert_eq!(
        location_of(300),
        Some((log, vec![(vatra_protocol::Seq(1), 0)]))
    );
}

#[test]
fn new_reader_key_is_announced_in_same_log() {
    let mut node = Node::new(0);
    let audience = vec!["UA".parse().unwrap()].try_into().unwrap();
    let sealed = |(token, secret): (u64, u8)| {
        let readers =
            Readers::with_keys(&audience, |_| Some(vatra_seal::public_key(&[secret; 32])));
        Input::Publish {
            token,
            readers: Some(Arc::new(readers)),
            class: Class::Flash,
            changes: vec![vec![1]],
        }
    };

    let published = [(1, 1), (2, 1), (3, 2)].map(|call| {
        node.act([sealed(call)])
            .into_iter()
            .find_map(|effect| match effect {
                Effect::Published { log, locations, .. } => Some((log, locations[0].0.0)),
                _ => None,
            })
    });

    // Entry 0 opens the log, and entries 1 and 4 are the announcements.
    assert_eq!(
        published,
        [2, 3, 5].map(|seq| Some((node.replica.own_log(), seq)))
    );
}

#[test]
fn large_changes_respect_entry_and_change_limits() {
    let mut node = Node::new(0);
    let effects =
        node.act((0..5).map(|token| publication(token, Class::Routine, 1, CHANGE_BYTES_MAX)));
    assert_eq!(published(&effects), 5);
    assert_eq!(
        node.entries.len(),
        1 + 5,
        "a change of 64 KiB travels alone"
    );

    node.act([publication(8, Class::Routine, 6, 16 * 1024)]);
    assert_eq!(node.entries.len(), 6 + 2, "48 KiB fill one entry");

    let effects = node.act([
        publication(9, Class::Routine, 1, CHANGE_BYTES_MAX + 1),
        publication(10, Class::Bulk, 0, 0),
    ]);
    assert_eq!(rejected(&effects), 1);
    assert_eq!(published(&effects), 1);
}

#[test]
fn only_changes_that_compress_share_a_longer_batch() {
    let audience = vec!["UA".parse().unwrap()].try_into().unwrap();
    let readers = Readers::with_keys(&audience, |_| Some(vatra_seal::public_key(&[1; 32])));

    for (readers, expected) in [(None, 79), (Some(Arc::new(readers)), 48)] {
        let mut node = Node::new(0);
        // Sealing adds 32 bytes.
        let len = if readers.is_some() { 1024 - 32 } else { 1024 };
        node.act([Input::Publish {
            token: 0,
            readers,
            class: Class::Routine,
            changes: vec![vec![1; len]; 200],
        }]);

        let sizes = node
            .entries
            .values()
            .map(|entry| entry.header().changes_len);
        let largest_kib = sizes.max().unwrap().div_ceil(1024);
        assert_eq!(largest_kib, expected);
    }
}

#[test]
fn higher_reported_own_height_starts_new_log() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 2);
    let first = node.replica.own_log();
    node.greet(1, &Frontier::default());

    // The claim arrives while a batch is in flight. The acknowledgement must still name the log that the batch was
    // written to.
    let mut effects = Vec::new();
    node.replica.handle(
        node.now,
        publication(7, Class::Routine, 1, 10),
        &mut effects,
    );
    node.replica.flush(node.now, &mut effects);
    node.replica
        .handle(node.now, have(1, first, 50), &mut effects);
    assert_ne!(node.replica.own_log(), first);

    let batch = effects.iter().find_map(|effect| match effect {
        Effect::Persist(batch) => Some(batch.id),
        _ => None,
    });

    let mut acks = Vec::new();
    node.replica.handle(
        node.now,
        Input::Persisted {
            batch: batch.expect("flush emitted a batch"),
        },
        &mut acks,
    );

    let acked_logs: Vec<LogId> = acks
        .iter()
        .filter_map(|effect| match effect {
            Effect::Published { log, .. } => Some(*log),
            _ => None,
        })
        .collect();
    assert_eq!(acked_logs, [first]);
    assert!(events(&effects).iter().any(|event| matches!(
        event,
        Event::NewIncarnation {
            reason: IncarnationReason::StaleStore,
            ..
        }
    )));

    let next = node.replica.own_log();
    node.publish(Class::Routine, 1);
    assert_eq!(node.height(next), 2);
    assert_eq!(node.height(first), 4);
}

#[test]
fn false_height_claims_do_not_block_publishing() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    for _ in 0..20 {
        let log = node.replica.own_log();
        node.act([message(
            1,
            Message::Have {
                heights: vec![(log, u64::MAX)],
            },
        )]);
        assert_eq!(published(&node.publish(Class::Flash, 1)), 1);
    }
}
