//! P2: a node sends or advertises an entry only after the entry is durable on that node.

use vatra_model::wire::Message;
use vatra_model::{Entry, EntryHash, Frontier, Head, LogId};

use crate::node::Node;

/// Maximum number of shortened logs considered for one hello. Each triples the number of candidate frontiers.
const SHORTENED_LOGS_MAX: usize = 6;
/// Likewise for the logs that were stored before the round, but not advertised.
const RETURNED_LOGS_MAX: usize = 3;

/// The frontiers of a node just before the last round in which a link came up.
#[derive(Default)]
pub(crate) struct BeforeHello {
    durable: Frontier,
    advertised: Frontier,
}

impl BeforeHello {
    pub(crate) fn of(node: &Node) -> BeforeHello {
        let advertised = node
            .replica()
            .map(vatra_replica::Replica::frontier)
            .unwrap_or_default();
        BeforeHello {
            durable: node.disk.durable().frontier(),
            advertised,
        }
    }
}

/// Returns the frontiers that the hash in a hello could refer to.
///
/// A hello is built in the middle of a round: before the batch is written, but possibly after a fork or a revocation
/// has shortened a log.
fn frontiers_within_round(node: &Node) -> Vec<Frontier> {
    let before = &node.before_hello.advertised;
    let after = node
        .replica()
        .map(vatra_replica::Replica::frontier)
        .unwrap_or_default();
    let shortened = before.0.iter().filter(|(log, head)| {
        node.disk.durable().forks.contains_key(log)
            || after.0.get(log).is_none_or(|now| now.height < head.height)
    });

    // A forked log is omitted until its strays have been read, which may also happen in the round.
    let stored = node.before_hello.durable.0.iter();
    let returned =
        stored.filter(|(log, _)| !before.0.contains_key(log) && after.0.contains_key(log));
    let changed = shortened
        .take(SHORTENED_LOGS_MAX)
        .chain(returned.take(RETURNED_LOGS_MAX));

    let mut frontiers = vec![before.clone()];
    for (log, _) in changed {
        for mut frontier in frontiers.clone() {
            frontier.0.remove(log);
            frontiers.push(frontier.clone());
            frontier.0.extend(after.0.get_key_value(log));
            frontiers.push(frontier);
        }
    }

    frontiers.extend([after, node.before_hello.durable.clone()]);
    frontiers
}

/// Describes the first height in `message` that is not durable on the sender's disk, if there is one.
#[must_use]
pub fn in_message(node: &Node, message: &Message) -> Option<String> {
    let disk = node.disk.durable();
    let early = |log: &LogId, height: u64| {
        (!disk.reaches(log, height) && !disk.reaches_after_refetch(log, height)).then(|| {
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
                durable.0.get(log) == Some(head)
                    || last.is_some_and(|seq| disk.hash(*log, seq) == Some(head.head))
                    || (is_fork && (lower == Some(*head) || has_corrupt_strays()))
            };

            let is_durable = hello.frontier_hash == durable.hash()
                || frontiers_within_round(node).iter().any(|told| {
                    hello.frontier_hash == told.hash()
                        && told.0.iter().all(|(log, head)| {
                            is_stored(log, head)
                                || node.before_hello.durable.0.get(log) == Some(head)
                        })
                });
            (!is_durable).then(|| "the frontier does not match the disk".to_owned())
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
