//! P2: a node sends or advertises an entry only after the entry is durable on that node.

use vatra_protocol::wire::Message;
use vatra_protocol::{Entry, EntryHash, Frontier, Head, LogId};

use crate::node::Node;

/// The frontiers of a node in the last round in which a link came up.
#[derive(Default)]
pub(crate) struct HelloRound {
    /// The frontier of the disk before the round.
    pub(crate) durable: Frontier,
    /// The frontier of the replica at each link that came up. The link's hello contains its hash.
    pub(crate) advertised: Vec<Frontier>,
}

/// Describes the first height in `message` that is not durable on the sender's disk, if there is one.
#[must_use]
pub fn in_message(node: &Node, message: &Message) -> Option<String> {
    let disk = node.disk.durable();
    let early = |log: &LogId, height: u64| {
        let is_durable = disk.reaches(log, height)
            || disk.reaches_with_pruned_tail(log, height)
            || disk.reaches_after_refetch(log, height);
        (!is_durable).then(|| {
            format!(
                "{log} up to height {height}, durable height is {}",
                disk.height(log)
            )
        })
    };

    // On a metered link, beacons and pulses are delayed after signing. A fork proved in the meantime shortens the log
    // but removes nothing from the disk.
    let is_stored = |log: &LogId, height: u64| {
        height
            .checked_sub(1)
            .is_none_or(|seq| disk.has_seq(log, seq) || disk.is_pruned(log, seq))
    };
    let was_early =
        |log: &LogId, height: u64| early(log, height).filter(|_| !is_stored(log, height));

    // A fork can also be proved later in the round that built a frontier or an announcement.
    let was_early_in_round = |log: &LogId, height: u64| {
        if disk.forks.contains_key(log) {
            was_early(log, height)
        } else {
            early(log, height)
        }
    };

    match message {
        Message::Frontier(digest) => digest
            .heads
            .iter()
            .find_map(|(log, height, _)| was_early_in_round(log, *height)),
        Message::Have { heights } => heights
            .iter()
            .find_map(|(log, height)| was_early_in_round(log, *height)),
        Message::Beacon(signed) => {
            let beacon = signed.beacon().ok()?;
            let own = beacon.node == node.key();
            own.then(|| {
                beacon
                    .heights
                    .iter()
                    .find_map(|(log, height)| was_early(log, *height))
            })?
        }
        Message::Pulses { pulses } => {
            let own = pulses
                .iter()
                .filter(|signed| signed.node().is_ok_and(|sender| sender == node.key()));
            let heights = own
                .filter_map(|signed| signed.pulse().ok())
                .flat_map(|pulse| pulse.heights);
            heights
                .into_iter()
                .find_map(|(log, height)| was_early(&log, height))
        }
        Message::Hello(hello) => {
            let durable = disk.frontier();
            // A node may advertise less than it stores. It omits a newly forked log until the proof is durable, and
            // stops before the last valid entry of a revoked log if that entry is unreadable.
            let is_stored = |log: &LogId, head: &Head| {
                let last = head.height.checked_sub(1);

                // Likewise for corrupt strays: the head hash then covers only the readable ones.
                let is_fork = disk
                    .forks
                    .get(log)
                    .is_some_and(|fork| fork.seq >= head.height);
                let lower = last
                    .map_or(Some(EntryHash::ZERO), |seq| disk.hash(*log, seq))
                    .and_then(|hash| {
                        disk.forked_head(
                            log,
                            Head {
                                height: head.height,
                                head: hash,
                            },
                        )
                    });

                let has_corrupt_strays = || {
                    node.disk
                        .corrupt
                        .iter()
                        .any(|(of, seq)| of == log && disk.is_stray(log, *seq))
                };
                // Heights are not lowered when a checkpoint becomes void, although its entries have been deleted.
                let is_refetched =
                    disk.height(log) < head.height && disk.reaches_after_refetch(log, head.height);
                durable.0.get(log) == Some(head)
                    || is_refetched
                    || last.is_some_and(|seq| disk.hash(*log, seq) == Some(head.head))
                    || (is_fork && (lower == Some(*head) || has_corrupt_strays()))
            };

            let round = &node.hello_round;
            let mut frontiers = round.advertised.iter();
            let Some(advertised) =
                frontiers.find(|frontier| frontier.hash() == hello.frontier_hash)
            else {
                return Some("the hash is not that of the node's frontier".to_owned());
            };

            let (log, head) = advertised.0.iter().find(|(log, head)| {
                !is_stored(log, head) && round.durable.0.get(log) != Some(head)
            })?;
            Some(format!(
                "the head of {log} at height {} does not match the disk",
                head.height
            ))
        }
        _ => None,
    }
}

/// Returns the first of `entries` that is not durable on the sender's disk, as `log/seq`.
#[must_use]
pub fn in_entries(node: &Node, entries: &[&Entry]) -> Option<String> {
    let disk = node.disk.durable();
    let mut headers = entries.iter().map(|entry| &entry.header);
    let early = headers.find(|header| {
        disk.entry(header.log, header.seq.0, header.hash())
            .is_none()
    })?;
    Some(format!("{}/{}", early.log, early.seq))
}
