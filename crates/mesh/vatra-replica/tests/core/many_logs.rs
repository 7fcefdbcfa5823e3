//! More logs than fit in one message: paged frontiers, descriptors on a lane, and bounded beacons.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::wire::{FRONTIER_PAGE_LOGS, Message};
use vatra_protocol::{CheckedEntry, EntryHash, Frontier};
use vatra_replica::{CheckedLog, Effect, Input, ReceivedDescriptors, SentDescriptors};

use crate::equivocator::{descriptor, sign_entry};
use crate::support::*;

/// Returns `count` logs of node 5 with one entry each.
fn logs(node: &Node, count: u64) -> Vec<(CheckedLog, Arc<CheckedEntry>)> {
    let certificate = certificate(5);
    let secret = secret(5);
    let log = |incarnation| {
        let log = node
            .replica
            .trust()
            .check_log(descriptor(&certificate, incarnation))
            .expect("certificate is valid");
        let entry = Arc::new(sign_entry(&secret, log.id, 0, EntryHash::ZERO, "open"));
        (log, entry)
    };
    (0..count).map(log).collect()
}

fn import(node: &mut Node, logs: &[(CheckedLog, Arc<CheckedEntry>)]) {
    let (logs, entries) = logs.iter().cloned().unzip();
    node.act([Input::Entries {
        peer: None,
        request: None,
        logs,
        entries,
    }]);
}

fn sent(effects: Vec<Effect>) -> impl Iterator<Item = Message> {
    effects.into_iter().filter_map(|effect| match effect {
        Effect::Send { message, .. } => Some(message),
        _ => None,
    })
}

#[test]
fn frontier_and_descriptors_have_no_limit_on_the_number_of_logs() {
    let mut ahead = Node::new(0);
    let mut behind = Node::new(1);
    let all = logs(&ahead, 4_300);
    import(&mut ahead, &all);
    import(&mut behind, &all[..2_100]);
    behind.greet(0, &ahead.replica.frontier());

    let mut effects = ahead.greet(1, &behind.replica.frontier());
    let mut pages = Vec::new();
    while let Some(Message::Frontier(page)) =
        sent(effects).find(|sent| matches!(sent, Message::Frontier(_)))
    {
        pages.push(page.heads.len());
        let resumes = sent(behind.act([message(0, Message::Frontier(page))]));
        effects = ahead.act(
            resumes
                .filter(|sent| matches!(sent, Message::Resume { .. }))
                .map(|sent| message(1, sent)),
        );
    }
    assert_eq!(pages, [FRONTIER_PAGE_LOGS, FRONTIER_PAGE_LOGS, 204]);
    assert_eq!(behind.replica.heights_of(&key(0)).len(), all.len());

    let mut sender = SentDescriptors::default();
    let mut receiver = ReceivedDescriptors::default();
    for chunk in all.chunks(700).chain([&all[..10], &all[4_290..]]) {
        let entries = chunk.iter().map(|(_, entry)| entry.entry());
        let frame = sender.frame(None, entries, |log| ahead.replica.descriptor(log).cloned());
        sender.mark_sent(&frame);
        let received = receiver
            .verify(behind.replica.trust(), frame)
            .expect("every log is described");
        assert_eq!(receiver.logs_of(&received.entries).len(), chunk.len());
    }
}

#[test]
fn idle_beacons_are_small_and_rotate_through_all_logs() {
    let mut node = Node::new(0);
    let all = logs(&node, 50);
    import(&mut node, &all);
    node.greet(1, &Frontier::default());
    node.run_for(130_000);

    let mut listed = BTreeSet::new();
    for message in sent(node.run_for(14 * 60_000)) {
        if let Message::Beacon(signed) = message {
            let heights = signed.beacon().expect("valid beacon").heights;
            assert_eq!(heights.len(), 4);
            listed.extend(heights);
        }
    }

    assert_eq!(listed.len(), all.len());
}
