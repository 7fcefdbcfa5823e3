//! Lineage of logs: compression of version vectors by the predecessors that each entry 0 names (docs/design/logs.md).
//!
//! A log *implies* the prefixes that its entry 0 names, and whatever those imply. A compressed vector lists only the
//! logs whose height differs from the implied one, so its size depends on the number of nodes and not on the number of
//! incarnations. Expanding it never yields more than the original, whichever logs the expanding node has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::limits::PREDECESSORS_MAX;
use vatra_protocol::{LogId, MemberCode, NodeKey, Seq, Sha256};
use vatra_schema::Change;
use vatra_store::Snapshot;
use vatra_stream::CursorPart;

use crate::origins::OriginInfo;
use crate::views::Views;

/// The number of contiguous entries of each log.
pub type Heights = BTreeMap<LogId, u64>;

/// Number of items up to which a compressed vector also lists implied logs, for nodes that lack the newest entry 0.
const REDUNDANT_ITEMS_MAX: usize = 64;
/// Maximum number of logs of a member's other keys that one entry 0 names.
const OTHER_KEYS_LOGS_MAX: usize = 16;

/// The origin and predecessors of one log.
#[derive(Clone, Debug)]
struct Descent {
    member: MemberCode,
    node: NodeKey,
    /// `None` if entry 0 is missing or unreadable.
    predecessors: Option<Arc<[(LogId, u64)]>>,
}

/// The predecessors of the logs in a store.
#[derive(Clone, Debug, Default)]
pub struct Lineage {
    logs: BTreeMap<LogId, Descent>,
    /// Named logs that their member has pruned entirely.
    pruned: BTreeSet<LogId>,
}

/// The highest height at which each log is named.
#[derive(Default)]
struct Named {
    by_member: BTreeMap<(MemberCode, LogId), u64>,
    by_own_key: Heights,
}

/// The references that [`Lineage::closure`] follows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Follow {
    AllKeys,
    /// Only references between logs of the same node key.
    SameKey,
}

/// A set of logs together with all that they imply.
struct Closure {
    heights: Heights,
    /// The checksum of the references between keys, if any were followed.
    checksum: Option<[u8; 16]>,
}

impl Lineage {
    /// Loads the lineage of the logs of `member`, or of all logs. Each entry 0 is read once per process.
    #[must_use]
    pub fn load(views: &Views, snapshot: &Snapshot, member: Option<MemberCode>) -> Lineage {
        let all = views.origins.all();
        let ledger = views.origins.erasure_ledger();
        let mut lineage = Lineage::default();
        let origins = all
            .iter()
            .filter(|(_, origin)| member.is_none_or(|member| member == origin.member));
        for (log, origin) in origins {
            let predecessors = read_predecessors(views, snapshot, *log, origin);
            let pruned = &ledger.for_member(origin.member).pruned;
            let named = predecessors.iter().flat_map(|named| named.iter());
            lineage.pruned.extend(
                named
                    .filter(|(log, _)| pruned.has_entry(*log, 0))
                    .map(|(log, _)| *log),
            );
            lineage.insert(*log, origin.member, origin.node, predecessors);
        }

        lineage
    }

    /// Adds a log with its origin and the `predecessors` that its entry 0 names, or `None` if that entry is unreadable.
    pub fn insert(
        &mut self,
        log: LogId,
        member: MemberCode,
        node: NodeKey,
        predecessors: Option<Arc<[(LogId, u64)]>>,
    ) {
        self.logs.insert(
            log,
            Descent {
                member,
                node,
                predecessors,
            },
        );
    }

    /// Returns what entry 0 of a new log of `node` should name, given the `heights` in its store: the logs of its
    /// member that are not implied yet. The result is sorted and has at most [`PREDECESSORS_MAX`] items.
    #[must_use]
    pub fn predecessors(
        &self,
        member: MemberCode,
        node: NodeKey,
        heights: &Heights,
    ) -> Vec<(LogId, u64)> {
        let named = self.named(heights);
        let mut own = Vec::new();
        let mut others = Vec::new();
        let of_member = self
            .logs
            .iter()
            .filter(|(_, descent)| descent.member == member);
        for (log, descent) in of_member {
            let height = height_of(heights, log);
            if descent.node == node && height > height_of(&named.by_own_key, log) {
                own.push((*log, height));
            } else if descent.node != node && height > named.of(member, *log) {
                others.push((*log, height));
            }
        }

        others.truncate(OTHER_KEYS_LOGS_MAX);
        own.truncate(PREDECESSORS_MAX - others.len());
        own.extend(others);
        own.sort_unstable();
        own
    }

    /// Returns the number of items that [`Lineage::compress`] needs to represent `heights` exactly.
    #[must_use]
    pub fn required_items(&self, heights: &Heights) -> usize {
        let heights = self.readable(heights);
        let (limits, tips) = self.split(&heights, &self.named(&heights));
        limits.values().map(BTreeMap::len).sum::<usize>() + tips.len()
    }

    /// Compresses `heights` to a cursor part of at most `items_max` items, which covers all sealing keys.
    ///
    /// If they do not suffice, the shortest logs of the keys with the most items are omitted, so that the result
    /// expands to less.
    #[must_use]
    pub fn compress(&self, heights: &Heights, items_max: usize) -> CursorPart {
        let heights = self.readable(heights);
        let named = self.named(&heights);
        let (mut limits, mut tips) = self.split(&heights, &named);

        // A limit can be omitted only together with everything that could imply more.
        let mut omitted = BTreeSet::new();
        while limits.values().map(BTreeMap::len).sum::<usize>() > items_max / 2 {
            let most = limits
                .iter()
                .max_by_key(|(_, limits)| limits.len())
                .map(|(member, _)| *member);
            if let Some(member) = most {
                limits.remove(&member);
                omitted.insert(member);
            }
        }

        let mut listed: Heights = limits.into_values().flatten().collect();
        let is_kept = |(log, _): &(LogId, u64)| !omitted.contains(&self.logs[log].member);
        tips.retain(is_kept);
        tips.sort_by_key(|(_, height)| Reverse(*height));

        // Let the keys take turns, so that a key with many logs cannot displace the logs of the others.
        let mut turns: BTreeMap<NodeKey, usize> = BTreeMap::new();
        tips.sort_by_cached_key(|(log, _)| {
            let next_turn = turns.entry(self.logs[log].node).or_default();
            let turn = *next_turn;
            *next_turn += 1;
            turn
        });
        listed.extend(tips.into_iter().take(items_max - listed.len()));

        // Use spare room for the newest logs of each key, and then for their predecessors.
        let newest = || {
            heights
                .iter()
                .filter(|(log, height)| **height > height_of(&named.by_own_key, log))
        };
        let previous = newest()
            .flat_map(|(log, _)| self.edges(log))
            .filter_map(|(log, _)| heights.get_key_value(log));
        let kept = newest()
            .chain(previous)
            .map(|(log, height)| (*log, *height))
            .filter(is_kept);
        for (log, height) in kept {
            if listed.len() < REDUNDANT_ITEMS_MAX.min(items_max) {
                listed.insert(log, height);
            }
        }

        CursorPart {
            checksum: self.closure(&listed, Follow::AllKeys).checksum,
            heights: listed,
            keys: None,
        }
    }

    /// Expands the result of [`Lineage::compress`], which may come from another node.
    ///
    /// A stolen key can show each node a different entry 0. Logs of other keys are therefore implied only if the
    /// checksum proves that both nodes followed the same references to them.
    #[must_use]
    pub fn expand(&self, compressed: &CursorPart) -> Heights {
        let implied = self.closure(&compressed.heights, Follow::AllKeys);
        if implied.checksum.is_none() || implied.checksum == compressed.checksum {
            return implied.heights;
        }

        // The two nodes followed different references, so trust only those within one key.
        self.closure(&compressed.heights, Follow::SameKey).heights
    }

    /// Returns the logs and heights that entry 0 of `log` names, except known logs of other members.
    fn edges(&self, log: &LogId) -> impl Iterator<Item = &(LogId, u64)> {
        self.logs.get(log).into_iter().flat_map(move |descent| {
            let all = descent.predecessors.iter().flat_map(|named| named.iter());
            all.filter(move |(log, _)| {
                self.logs
                    .get(log)
                    .is_none_or(|other| other.member == descent.member)
            })
        })
    }

    /// Drops the logs whose entry 0 is unreadable, because another node may find anything in it.
    fn readable(&self, heights: &Heights) -> Heights {
        let is_readable = |log| {
            self.logs
                .get(log)
                .is_some_and(|descent| descent.predecessors.is_some())
        };
        heights
            .iter()
            .filter(|(log, height)| **height > 0 && is_readable(*log))
            .map(|(log, height)| (*log, *height))
            .collect()
    }

    fn named(&self, heights: &Heights) -> Named {
        let mut named = Named::default();
        let started = self
            .logs
            .iter()
            .filter(|(log, _)| height_of(heights, log) > 0);
        for (log, descent) in started {
            for (earlier, height) in self.edges(log) {
                raise(
                    named
                        .by_member
                        .entry((descent.member, *earlier))
                        .or_default(),
                    *height,
                );

                if self
                    .logs
                    .get(earlier)
                    .is_some_and(|other| other.node == descent.node)
                {
                    raise(named.by_own_key.entry(*earlier).or_default(), *height);
                }
            }
        }

        named
    }

    /// Returns the logs that are shorter than implied (*limits*), by member, and those that are longer (*tips*).
    fn split(
        &self,
        heights: &Heights,
        named: &Named,
    ) -> (BTreeMap<MemberCode, Heights>, Vec<(LogId, u64)>) {
        let mut limits: BTreeMap<MemberCode, Heights> = BTreeMap::new();
        for ((member, log), implied) in &named.by_member {
            if height_of(heights, log) < *implied && !self.pruned.contains(log) {
                limits
                    .entry(*member)
                    .or_default()
                    .insert(*log, height_of(heights, log));
            }
        }

        let all = || heights.iter().map(|(log, height)| (*log, *height));
        let mut tips = Vec::from_iter(
            all().filter(|(log, height)| *height > named.of(self.logs[log].member, *log)),
        );

        // Logs that name each other in a cycle are implied by nothing else.
        let listed = limits
            .values()
            .flatten()
            .map(|(log, height)| (*log, *height))
            .chain(tips.iter().copied());
        let reached = self.closure(&listed.collect(), Follow::AllKeys).heights;
        tips.extend(all().filter(|(log, height)| *height > height_of(&reached, log)));
        (limits, tips)
    }

    /// Returns `listed` with all that it implies through the references that `follow` selects.
    fn closure(&self, listed: &Heights, follow: Follow) -> Closure {
        let mut heights = listed.clone();
        let mut crossings = BTreeSet::new();
        let mut open = Vec::from_iter(
            listed
                .iter()
                .filter(|(_, height)| **height > 0)
                .map(|(log, _)| *log),
        );
        while let Some(log) = open.pop() {
            // A listed height is exact, and may be lower than the one that an entry 0 names.
            let unlisted = self
                .edges(&log)
                .filter(|(log, height)| *height > 0 && !listed.contains_key(log));
            for (earlier, height) in unlisted {
                let Some(descent) = self
                    .logs
                    .get(earlier)
                    .filter(|_| !self.pruned.contains(earlier))
                else {
                    continue;
                };

                if descent.node != self.logs[&log].node {
                    if follow == Follow::SameKey {
                        continue;
                    }
                    crossings.insert((log, *earlier, *height));
                }

                if !heights.contains_key(earlier) {
                    open.push(*earlier);
                }
                raise(heights.entry(*earlier).or_default(), *height);
            }
        }

        let mut hash = Sha256::new_with_prefix(b"vatra lineage v1");
        for (log, earlier, height) in &crossings {
            for bytes in &[&log.0[..], &earlier.0, &height.to_le_bytes()] {
                hash.update(bytes);
            }
        }

        let checksum = if crossings.is_empty() {
            None
        } else {
            hash.finalize().first_chunk().copied()
        };
        Closure { heights, checksum }
    }
}

impl Named {
    fn of(&self, member: MemberCode, log: LogId) -> u64 {
        self.by_member.get(&(member, log)).copied().unwrap_or(0)
    }
}

fn height_of(heights: &Heights, log: &LogId) -> u64 {
    heights.get(log).copied().unwrap_or(0)
}

fn raise(known: &mut u64, height: u64) {
    *known = height.max(*known);
}

fn read_predecessors(
    views: &Views,
    snapshot: &Snapshot,
    log: LogId,
    origin: &OriginInfo,
) -> Option<Arc<[(LogId, u64)]>> {
    if origin.predecessors.get().is_none() {
        let entry = views.entry(snapshot, log, Seq(0)).ok()?;
        let predecessors = match Change::decode(entry.entry.changes.first()?.bytes()?) {
            Ok(Change::Open(open)) => open.predecessors,
            _ => Vec::new(),
        };
        origin.predecessors.get_or_init(|| predecessors.into());
    }
    origin.predecessors.get().cloned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn log(number: u16) -> LogId {
        LogId(u128::from(number).to_be_bytes())
    }

    /// Adds a log of `key`. Keys 0 and 1 belong to one member, and keys 2 and 3 to another.
    fn add(lineage: &mut Lineage, number: u16, key: u8, predecessors: Option<Vec<(LogId, u64)>>) {
        lineage.insert(
            log(number),
            member(key),
            NodeKey([key; 32]),
            predecessors.map(Into::into),
        );
    }

    fn member(key: u8) -> MemberCode {
        if key < 2 { "UA" } else { "LT" }
            .parse()
            .expect("valid member code")
    }

    /// Opens a log as an honest node does, and writes three entries to it.
    fn open(lineage: &mut Lineage, heights: &mut Heights, number: u16, key: u8) {
        let predecessors = lineage.predecessors(member(key), NodeKey([key; 32]), heights);
        add(lineage, number, key, Some(predecessors));
        heights.insert(log(number), 3);
    }

    #[test]
    fn chains_compress_to_their_tips_and_late_tails() {
        let mut lineage = Lineage::default();
        let mut heights = Heights::new();

        // Key 1 replaces key 0.
        for number in 0..200 {
            open(&mut lineage, &mut heights, number, u8::from(number >= 100));
        }
        assert_eq!(lineage.required_items(&heights), 1);

        heights.extend([(log(7), 9), (log(8), 1)]);
        assert_eq!(lineage.required_items(&heights), 3);

        for items_max in [3, 100] {
            assert_eq!(
                lineage.expand(&lineage.compress(&heights, items_max)),
                heights
            );
        }

        let compressed = lineage.compress(&heights, 100);
        lineage.logs.remove(&log(199));
        assert_eq!(
            lineage.expand(&compressed),
            heights,
            "a node that lacks the newest log resolves the others"
        );
    }

    #[test]
    fn equivocation_in_entry_0_cannot_hide_logs_of_other_keys() {
        let mut issuer = Lineage::default();
        add(&mut issuer, 0, 0, Some(Vec::new()));
        let mut resolver = issuer.clone();
        add(&mut resolver, 0, 0, Some(vec![(log(1), 9), (log(2), 9)]));
        add(&mut resolver, 1, 1, Some(Vec::new()));
        add(&mut resolver, 2, 2, Some(Vec::new()));

        let heights = Heights::from([(log(0), 1)]);
        assert_eq!(resolver.expand(&issuer.compress(&heights, 10)), heights);
    }

    proptest! {
        /// Arbitrary references, including cycles, and two nodes that each lack arbitrary logs or their entry 0.
        #[test]
        fn expansion_never_exceeds_the_original(
            logs in prop::collection::vec(
                (0..4_u8, prop::collection::vec((0..12_u16, 0..4_u64), 0..3), 0..4_u64, [0..6_u8, 0..6_u8]), 12),
            items_max in 0..14_usize,
        ) {
            let mut nodes = [Lineage::default(), Lineage::default()];
            let mut heights = Heights::new();
            for (number, (key, named, height, states)) in (0..).zip(logs) {
                let named = Vec::from_iter(
                    named
                        .into_iter()
                        .map(|(number, height)| (log(number), height)),
                );
                for (lineage, state) in nodes.iter_mut().zip(states).filter(|(_, state)| *state > 0)
                {
                    add(lineage, number, key, (state > 1).then(|| named.clone()));
                }

                if states[0] > 0 {
                    heights.insert(log(number), height);
                }
            }

            let compressed = nodes[0].compress(&heights, items_max);
            prop_assert!(compressed.heights.len() <= items_max);

            for lineage in &nodes {
                prop_assert!(
                    lineage
                        .expand(&compressed)
                        .iter()
                        .all(|(log, height)| *height <= height_of(&heights, log))
                );
            }

            let mut exact = nodes[0].expand(&nodes[0].compress(&heights, 100));
            exact.retain(|_, height| *height > 0);
            prop_assert_eq!(exact, nodes[0].readable(&heights));
        }
    }
}
