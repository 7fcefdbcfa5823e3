//! Comparison of digests at equal version vectors.
//!
//! Nodes with different entries have different digests for good reason, and a busy federation always has entries in
//! transit. Each sample therefore carries its version vector, and is compared only with samples of the same one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use vatra_api_types::FrontierStatus;
use vatra_protocol::{Audience, MemberCode};
use vatra_schema::view::Digest;

use super::verdict::seconds;

/// Number of version vectors for which a node's sample is kept. Nodes reach the same one at different times.
const HISTORY_MAX: usize = 16;

/// Identifies the entries from which a node has derived its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Inputs {
    frontier_hash: String,
    beyond_gaps: u64,
}

impl Inputs {
    pub(super) fn of(frontier: &FrontierStatus) -> Inputs {
        Inputs {
            frontier_hash: frontier.hash.clone(),
            beyond_gaps: frontier.beyond_gaps,
        }
    }
}

/// The digests of one node at one version vector.
#[derive(Clone, Debug, Default)]
pub(super) struct DigestSample {
    pub(super) inputs: Inputs,
    /// The member whose sealed records the node reads, or `None` for a relay-only node.
    pub(super) reader: Option<MemberCode>,
    pub(super) unsealed: Digest,
    pub(super) sealed: BTreeMap<Audience, Digest>,
}

impl DigestSample {
    /// Names the sets of records that both nodes can read, and whose digests differ.
    fn differences(&self, other: &DigestSample) -> Vec<String> {
        let mut differences = Vec::new();
        if self.unsealed != other.unsealed {
            differences.push("unsealed records".to_owned());
        }

        let audiences: BTreeSet<&Audience> =
            self.sealed.keys().chain(other.sealed.keys()).collect();
        for audience in audiences {
            if let (Some(ours), Some(theirs)) = (self.of(audience), other.of(audience))
                && ours != theirs
            {
                differences.push(format!("records sealed for {audience}"));
            }
        }
        differences
    }

    /// Returns the digest of an audience, or `None` if the node cannot read it.
    fn of(&self, audience: &Audience) -> Option<Digest> {
        let is_reader = self.reader.is_some_and(|member| audience.contains(member));

        // A reader that has none of the records does not list the audience.
        is_reader.then(|| self.sealed.get(audience).copied().unwrap_or_default())
    }
}

/// The latest comparison of two nodes.
pub(super) struct Comparison {
    /// Time since the start of the run.
    pub(super) at_ms: u64,
    /// Descriptions of the digests that differ.
    pub(super) differences: Vec<String>,
}

/// The recent samples of each node, and the latest comparison of each pair.
#[derive(Default)]
pub(super) struct Comparisons {
    /// Samples by node, newest first.
    history: BTreeMap<String, VecDeque<DigestSample>>,
    latest: BTreeMap<[String; 2], Comparison>,
}

impl Comparisons {
    /// Compares a sample of `node` with those of the other nodes at the same version vector.
    ///
    /// A node may have stored an entry that it has yet to apply, so a later comparison replaces an earlier one.
    pub(super) fn record(&mut self, node: &str, sample: DigestSample, now_ms: u64) {
        for (other, history) in self.history.iter().filter(|(other, _)| *other != node) {
            let Some(theirs) = history.iter().find(|it| it.inputs == sample.inputs) else {
                continue;
            };

            let pair = pair(node, other);
            let nodes = pair.join(" and ");
            let time = seconds(now_ms);
            let differences = sample.differences(theirs).into_iter().map(|records| {
                format!("{records} differ between {nodes} at equal version vectors, at {time}")
            });

            let comparison = Comparison {
                at_ms: now_ms,
                differences: differences.collect(),
            };
            self.latest.insert(pair, comparison);
        }

        let history = self.history.entry(node.to_owned()).or_default();
        history.retain(|earlier| earlier.inputs != sample.inputs);
        history.push_front(sample);
        history.truncate(HISTORY_MAX);
    }

    /// Returns the latest comparison of two nodes, or `None` if their version vectors were never equal.
    pub(super) fn latest(&self, first: &str, second: &str) -> Option<&Comparison> {
        self.latest.get(&pair(first, second))
    }
}

fn pair(first: &str, second: &str) -> [String; 2] {
    [first.min(second), first.max(second)].map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(member: &str, frontier: &str, digest: u8) -> DigestSample {
        DigestSample {
            inputs: Inputs {
                frontier_hash: frontier.to_owned(),
                beyond_gaps: 0,
            },
            reader: member.parse().ok(),
            unsealed: Digest([digest; 32]),
            sealed: BTreeMap::new(),
        }
    }

    #[test]
    fn digests_are_compared_only_at_equal_version_vectors() {
        let mut comparisons = Comparisons::default();
        let mut record = |member, frontier, digest| {
            comparisons.record(member, sample(member, frontier, digest), 1_000);
            let latest = comparisons.latest("UA", "LT");
            latest.map(|comparison| comparison.differences.concat())
        };

        assert_eq!(record("UA", "a", 1), None);
        assert_eq!(record("UA", "b", 2), None);
        assert_eq!(record("LT", "c", 3), None);

        // UA has moved on, and the difference stands until the next equal version vector.
        let difference =
            "unsealed records differ between LT and UA at equal version vectors, at 1.0 s";
        assert_eq!(record("LT", "a", 4).unwrap(), difference);
        assert_eq!(record("LT", "d", 5).unwrap(), difference);
        assert_eq!(record("UA", "d", 5).unwrap(), "");
    }

    #[test]
    fn sealed_records_must_reach_exactly_their_readers() {
        let audience: Audience = serde_json::from_str(r#"["LT","UA"]"#).unwrap();
        let [mut ua, mut lt, pl, mut relay] = ["UA", "LT", "PL", "UA"].map(|it| sample(it, "a", 0));
        relay.reader = None;

        ua.sealed.insert(audience.clone(), Digest([1; 32]));
        assert_eq!(ua.differences(&lt).len(), 1);
        assert_eq!(lt.differences(&ua).len(), 1);
        assert!(ua.differences(&pl).is_empty());
        assert!(ua.differences(&relay).is_empty());

        lt.sealed.insert(audience, Digest([1; 32]));
        assert!(ua.differences(&lt).is_empty());
    }

    #[test]
    fn history_is_bounded() {
        let mut comparisons = Comparisons::default();
        for frontier in 0..=HISTORY_MAX {
            comparisons.record("UA", sample("UA", &frontier.to_string(), 0), 0);
        }

        comparisons.record("LT", sample("LT", "0", 0), 0);
        assert!(comparisons.latest("UA", "LT").is_none());
    }
}
