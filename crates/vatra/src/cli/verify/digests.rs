//! Comparison of digests at equal version vectors.
//!
//! Nodes with different entries have different digests for good reason, and a busy federation always has entries in
//! transit. Each sample therefore carries its version vector, and is compared only with samples of the same one.
//!
//! Nodes of different schemas derive different views from the same entries, so only their entries are compared.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use vatra_api_types::FrontierStatus;
use vatra_protocol::{Audience, MemberCode};
use vatra_schema::view::Digest;

use super::verdict::{Heights, seconds};

/// Number of version vectors for which a node's sample is kept. Nodes reach the same one at different times.
const HISTORY_MAX: usize = 16;

/// Identifies the entries from which a node has derived its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Inputs {
    frontier_hash: String,
    heights: Heights,
    beyond_gaps: u64,
}

impl Inputs {
    pub(super) fn of(frontier: &FrontierStatus) -> Inputs {
        Inputs {
            frontier_hash: frontier.hash.clone(),
            heights: frontier.heights.clone(),
            beyond_gaps: frontier.beyond_gaps,
        }
    }
}

/// The digests of one node at one version vector.
#[derive(Clone, Debug, Default)]
pub(super) struct DigestSample {
    pub(super) inputs: Inputs,
    /// The fingerprint of the node's schema, if its version reports one.
    pub(super) schema: Option<String>,
    /// The node's software version.
    pub(super) version: String,
    /// The member whose sealed records the node reads, or `None` for a relay-only node.
    pub(super) reader: Option<MemberCode>,
    pub(super) unsealed: Digest,
    pub(super) sealed: BTreeMap<Audience, SealedRecords>,
    /// IDs of the node's sealing keys.
    pub(super) sealing_keys: BTreeSet<String>,
    pub(super) has_quarantine: bool,
}

/// The records of one audience that a node can read.
#[derive(Clone, Debug, Default)]
pub(super) struct SealedRecords {
    pub(super) digest: Digest,
    /// The sealing keys that each member needs for them. `None` stands for a change that the member cannot decrypt.
    pub(super) sealed_to: BTreeMap<MemberCode, BTreeSet<Option<String>>>,
}

impl DigestSample {
    /// Returns whether the two samples were taken at the same version vector.
    fn is_comparable(&self, other: &DigestSample) -> bool {
        if self.schema == other.schema {
            return self.inputs == other.inputs;
        }

        // The hashes of the frontiers are what is compared, so they must not select the samples.
        self.inputs.heights == other.inputs.heights
    }

    /// Returns the digest of an audience, or `None` if the node is not among its readers.
    fn of(&self, audience: &Audience) -> Option<Digest> {
        let is_reader = self.reader.is_some_and(|member| audience.contains(member));

        // A reader that has none of the records does not list the audience.
        let records = self.sealed.get(audience);
        is_reader.then(|| records.map(|it| it.digest).unwrap_or_default())
    }

    /// Returns why this node cannot decrypt all that `other` reads of an audience, or `None` if it can.
    ///
    /// Only `other` can tell, because an entry does not reveal its audience to a node without the key.
    fn obstacle(&self, other: &DigestSample, audience: &Audience) -> Option<String> {
        let member = self.reader?;
        let needed = other.sealed.get(audience)?.sealed_to.get(&member)?;

        needed.iter().find_map(|key| match key {
            None => Some(format!(
                "was given no key for some of them, as when {member} is in sealing.hold"
            )),
            Some(key) if self.sealing_keys.contains(key) => None,
            Some(key) => Some(format!("lacks the sealing key {key:.16}..")),
        })
    }
}

/// The latest comparison of two nodes.
pub(super) struct Comparison {
    /// Time since the start of the run.
    pub(super) at_ms: u64,
    /// Descriptions of the digests that differ.
    pub(super) differences: Vec<String>,
    /// Descriptions of the digests that cannot be expected to be equal, each with the reason.
    pub(super) omissions: Vec<String>,
}

impl Comparison {
    /// Compares the samples of two named nodes at the same version vector.
    fn of(mut nodes: [(&str, &DigestSample); 2], at_ms: u64) -> Comparison {
        nodes.sort_by_key(|(name, _)| *name);
        let [(first, ours), (second, theirs)] = nodes;
        let mut comparison = Comparison {
            at_ms,
            differences: Vec::new(),
            omissions: Vec::new(),
        };

        let time = seconds(at_ms);
        let difference = |records: &str| {
            format!(
                "{records} differ between {first} and {second} at equal version vectors, at {time}"
            )
        };

        if ours.schema != theirs.schema {
            if ours.inputs.frontier_hash != theirs.inputs.frontier_hash {
                comparison.differences.push(difference("stored entries"));
            }

            let omission = format!(
                "all records of {first} and {second}, because their versions ({} and {}) have different schemas; only \
                 their stored entries were compared",
                ours.version, theirs.version
            );
            comparison.omissions.push(omission);
            return comparison;
        }

        // A quarantine withholds changes from any record, which is also why the node announces no digest to its peers.
        if let Some((name, _)) = nodes.iter().find(|(_, sample)| sample.has_quarantine) {
            let omission = format!(
                "all records of {first} and {second}, because {name} has an origin in quarantine"
            );
            comparison.omissions.push(omission);
            return comparison;
        }

        if ours.unsealed != theirs.unsealed {
            comparison.differences.push(difference("unsealed records"));
        }

        let audiences: BTreeSet<&Audience> =
            ours.sealed.keys().chain(theirs.sealed.keys()).collect();
        for audience in audiences {
            let digests = ours.of(audience).zip(theirs.of(audience));
            if digests.is_none_or(|(ours, theirs)| ours == theirs) {
                continue;
            }

            let records = format!("records sealed for {audience}");
            let obstacles = [
                (first, ours.obstacle(theirs, audience)),
                (second, theirs.obstacle(ours, audience)),
            ];
            match obstacles
                .into_iter()
                .find_map(|(name, it)| Some((name, it?)))
            {
                Some((name, obstacle)) => {
                    let omission =
                        format!("{records} at {first} and {second}, because {name} {obstacle}");
                    comparison.omissions.push(omission);
                }
                None => comparison.differences.push(difference(&records)),
            }
        }
        comparison
    }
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
            let Some(theirs) = history.iter().find(|it| it.is_comparable(&sample)) else {
                continue;
            };

            let comparison = Comparison::of([(node, &sample), (other, theirs)], now_ms);
            self.latest.insert(pair(node, other), comparison);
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
                ..Inputs::default()
            },
            reader: member.parse().ok(),
            unsealed: Digest([digest; 32]),
            ..DigestSample::default()
        }
    }

    /// Adds records for LT and UA, for which LT needs the given sealing key.
    fn seal(sample: &mut DigestSample, digest: u8, key_of_lt: Option<&str>) {
        let audience = serde_json::from_str(r#"["LT","UA"]"#).unwrap();
        let keys = [key_of_lt.map(str::to_owned)].into();
        let records = SealedRecords {
            digest: Digest([digest; 32]),
            sealed_to: [("LT".parse().unwrap(), keys)].into(),
        };
        sample.sealed.insert(audience, records);
    }

    /// Returns the number of differences, and the omissions.
    fn compare(first: &DigestSample, second: &DigestSample) -> (usize, String) {
        let comparison = Comparison::of([("a", first), ("b", second)], 0);
        (comparison.differences.len(), comparison.omissions.concat())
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
        let [mut ua, mut lt, pl, mut relay] = ["UA", "LT", "PL", "UA"].map(|it| sample(it, "a", 0));
        relay.reader = None;
        lt.sealing_keys.insert("new".to_owned());

        seal(&mut ua, 1, Some("new"));
        assert_eq!(compare(&ua, &lt), (1, String::new()));
        assert_eq!(compare(&lt, &ua), (1, String::new()));
        assert_eq!(compare(&ua, &pl), (0, String::new()));
        assert_eq!(compare(&ua, &relay), (0, String::new()));

        seal(&mut lt, 1, Some("new"));
        assert_eq!(compare(&ua, &lt), (0, String::new()));
    }

    #[test]
    fn missing_key_excuses_only_the_records_of_its_audience() {
        let [mut ua, mut lt] = ["UA", "LT"].map(|it| sample(it, "a", 0));
        lt.sealing_keys.insert("new".to_owned());

        seal(&mut ua, 1, Some("old"));
        let omission =
            "records sealed for LT, UA at a and b, because b lacks the sealing key old..";
        assert_eq!(compare(&ua, &lt), (0, omission.to_owned()));

        seal(&mut ua, 1, None);
        let (differences, omission) = compare(&lt, &ua);
        assert_eq!(differences, 0);
        assert!(
            omission.contains("because a was given no key"),
            "{omission}"
        );

        lt.unsealed = Digest([1; 32]);
        assert_eq!(compare(&ua, &lt).0, 1);
    }

    #[test]
    fn node_with_a_quarantine_is_not_compared() {
        let mut ua = sample("UA", "a", 1);
        ua.has_quarantine = true;

        let omission = "all records of a and b, because b has an origin in quarantine";
        assert_eq!(
            compare(&sample("LT", "a", 2), &ua),
            (0, omission.to_owned())
        );
    }

    #[test]
    fn nodes_of_different_schemas_are_compared_by_their_entries() {
        let mut comparisons = Comparisons::default();
        let mut record = |member, schema: &str, frontier, digest| {
            let mut sample = sample(member, frontier, digest);
            sample.schema = Some(schema.to_owned());
            comparisons.record(member, sample, 0);

            let latest = comparisons.latest("UA", member);
            latest.map(|it| (it.differences.concat(), it.omissions.concat()))
        };
        record("UA", "new", "a", 1);

        let (differences, omissions) = record("LT", "old", "a", 2).unwrap();
        assert_eq!(differences, "");
        assert!(omissions.contains("different schemas"), "{omissions}");

        let (differences, _) = record("LT", "old", "b", 2).unwrap();
        assert!(differences.starts_with("stored entries differ"));

        let (differences, _) = record("PL", "new", "a", 2).unwrap();
        assert!(differences.starts_with("unsealed records differ"));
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
