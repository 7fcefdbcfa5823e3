//! Extension of a node's quarantine to the keys that its member gives it later.
//!
//! The site's rule names one key. A later key is one whose certificate has the same member, site and node name, and a
//! higher serial number. Each node derives a rule for it, so the site stores only the operator's decision.

use std::collections::BTreeSet;

use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::Charter;
use vatra_protocol::quarantine::{QuarantineRule, QuarantineRules, QuarantinedOrigin};
use vatra_protocol::{LogId, MemberCode, NodeKey, WallMs};
use vatra_replica::{LogRow, Trust};

use super::Quarantine;
use crate::origins::Origins;

/// The author of a derived rule, which is not a valid token name.
const DERIVED_BY: &str = "(earlier key)";

/// The node that had a quarantined key.
struct NamedNode {
    member: MemberCode,
    /// `None` if only a revocation names the node.
    site: Option<String>,
    name: String,
    /// The serial number that its later certificates exceed.
    serial: u64,
}

impl NamedNode {
    fn certified(certificate: &NodeCertificate) -> NamedNode {
        NamedNode {
            member: certificate.member,
            site: Some(certificate.site.clone()),
            name: certificate.node.clone(),
            serial: certificate.serial,
        }
    }

    fn has_later_certificate(&self, certificate: &NodeCertificate) -> bool {
        certificate.member == self.member
            && certificate.node == self.name
            && self
                .site
                .as_ref()
                .is_none_or(|site| *site == certificate.site)
            && certificate.serial > self.serial
    }
}

/// What this node knows about the owners of keys.
struct KeyOwners<'a> {
    /// The certificates of the logs.
    writers: Vec<&'a NodeCertificate>,
    /// The certificates of the admitted nodes, some of which have not written.
    admitted: Vec<&'a NodeCertificate>,
    charter: Option<&'a Charter>,
}

impl KeyOwners<'_> {
    fn certificates(&self) -> impl Iterator<Item = &NodeCertificate> {
        self.writers.iter().chain(&self.admitted).copied()
    }

    /// Returns the later keys of the node that has been in quarantine with `key` from the time `since`.
    fn later_keys(&self, key: NodeKey, since: WallMs) -> BTreeSet<NodeKey> {
        let mut keys = BTreeSet::new();
        for node in self.nodes_with(key, since) {
            for later in self
                .certificates()
                .filter(|it| node.has_later_certificate(it))
            {
                // Any member can certify any key, and must not pull another member's node into its own quarantine.
                let is_disputed = self
                    .certificates()
                    .any(|other| other.key == later.key && other.member != later.member);
                if later.key != key && !is_disputed {
                    keys.insert(later.key);
                }
            }
        }
        keys
    }

    fn nodes_with(&self, key: NodeKey, since: WallMs) -> Vec<NamedNode> {
        let certificates = self.certificates().filter(|it| it.key == key);
        let mut nodes = Vec::from_iter(certificates.map(NamedNode::certified));
        if !nodes.is_empty() {
            return nodes;
        }

        // The certificate of a revoked key that never wrote is gone, but its revocation starts with the node's name.
        for revocation in self.charter.into_iter().flat_map(Charter::revocations) {
            if revocation.key == key
                && let Some(member) = revocation.only_of
                && let Some((name, _)) = revocation.name.split_once(' ')
            {
                nodes.push(NamedNode {
                    member,
                    site: None,
                    name: name.to_owned(),
                    // A serial number is the time of the certification.
                    serial: since.0,
                });
            }
        }
        nodes
    }
}

impl Quarantine {
    /// Returns the rules that the site has decided, without those that this node has derived for later keys.
    #[must_use]
    pub fn site_rules(&self) -> QuarantineRules {
        let mut rules = self.0.clone();
        rules.retain(|_, rule| rule.by != DERIVED_BY);
        rules
    }
}

impl Origins {
    /// Returns `rules` together with a rule for each later key of a node in them.
    ///
    /// `arriving` are the logs of the batch that is about to be projected.
    pub fn extend_to_later_keys(
        &self,
        rules: &QuarantineRules,
        trust: &Trust,
        arriving: &[(LogId, LogRow)],
    ) -> Quarantine {
        let arriving =
            Vec::from_iter(arriving.iter().filter_map(|(_, row)| {
                SignedCertificate::decode(&row.descriptor.certificate).ok()
            }));
        let stored = self.all();
        let mut writers = Vec::from_iter(stored.values().map(|writer| &writer.certificate));
        writers.extend(arriving.iter().map(SignedCertificate::certificate));
        let owners = KeyOwners {
            writers,
            admitted: trust.nodes().collect(),
            charter: Some(trust.charter()),
        };

        let mut extended = rules.clone();
        for (origin, rule) in rules {
            let QuarantinedOrigin::Node(key) = *origin else {
                continue;
            };

            let derived = QuarantineRule {
                by: DERIVED_BY.to_owned(),
                ..rule.clone()
            };
            for later in owners.later_keys(key, rule.since) {
                // Of two rules for one key, the one that begins earlier withholds more.
                let known = extended
                    .entry(QuarantinedOrigin::Node(later))
                    .or_insert_with(|| derived.clone());
                if rule.since < known.since {
                    known.clone_from(&derived);
                }
            }
        }
        Quarantine(extended)
    }

    /// Returns the later keys of `origin` that have written a log or are in `trust`. A member has none.
    pub fn later_keys(
        &self,
        origin: QuarantinedOrigin,
        trust: Option<&Trust>,
    ) -> BTreeSet<NodeKey> {
        let QuarantinedOrigin::Node(key) = origin else {
            return BTreeSet::new();
        };

        let stored = self.all();
        let charter = self.revoking_charter();
        let owners = KeyOwners {
            writers: stored.values().map(|writer| &writer.certificate).collect(),
            admitted: trust.into_iter().flat_map(Trust::nodes).collect(),
            charter: trust.map(Trust::charter).or(charter.as_deref()),
        };

        let rules = self.quarantine().unwrap_or_default();
        let since = rules
            .0
            .get(&origin)
            .map_or(WallMs(u64::MAX), |rule| rule.since);
        owners.later_keys(key, since)
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::charter::{Cutoff, OwnRevocation, Revocation};
    use vatra_protocol::wire::LogDescriptor;
    use vatra_protocol::{Head, Incarnation};

    use super::*;
    use crate::testing::{LT, UA, founding_charter, member, root};

    fn certificate(writer: u8, node: &str, key: u8, serial: u64) -> NodeCertificate {
        NodeCertificate {
            member: member(writer),
            site: "main".to_owned(),
            node: node.to_owned(),
            key: NodeKey([key; 32]),
            not_before: WallMs(serial),
            serial,
            is_relay: false,
        }
    }

    #[test]
    fn only_later_and_undisputed_keys_of_the_same_node_follow() {
        let certificates = [
            certificate(LT, "one", 1, 10),
            certificate(LT, "one", 2, 20),
            certificate(LT, "one", 8, 20),
            certificate(LT, "one", 3, 30),
            certificate(LT, "one", 4, 40),
            certificate(LT, "two", 5, 50),
            certificate(UA, "one", 6, 60),
            certificate(LT, "one", 6, 70),
            NodeCertificate {
                site: "other".to_owned(),
                ..certificate(LT, "one", 7, 80)
            },
        ];
        let owners = KeyOwners {
            writers: certificates.iter().collect(),
            admitted: Vec::new(),
            charter: None,
        };

        let later = owners.later_keys(NodeKey([2; 32]), WallMs(100));
        assert_eq!(later, [NodeKey([3; 32]), NodeKey([4; 32])].into());
    }

    #[test]
    fn revocation_names_the_node_of_a_key_that_never_wrote() {
        let revocation = Revocation {
            key: NodeKey([2; 32]),
            name: "one of LT, before key rotation".to_owned(),
            only_of: None,
            cutoff: Cutoff::default(),
        };
        let mut charter = founding_charter();
        let own = OwnRevocation::sign(charter.founding_hash(), member(LT), revocation, &root(LT));
        charter.revoke(own.unwrap()).unwrap();

        let certificates = [certificate(LT, "one", 1, 10), certificate(LT, "one", 3, 30)];
        let owners = KeyOwners {
            writers: certificates.iter().collect(),
            admitted: Vec::new(),
            charter: Some(&charter),
        };

        let later = owners.later_keys(NodeKey([2; 32]), WallMs(25));
        assert_eq!(later, [NodeKey([3; 32])].into());
    }

    #[test]
    fn later_key_gets_the_rule_that_begins_first() {
        let logs = [1, 2].map(|key| {
            let signed = certificate(LT, "one", key, key.into()).sign(&root(LT));
            let descriptor = LogDescriptor {
                certificate: signed.unwrap().encode().into(),
                incarnation: Incarnation(1),
            };
            let log = LogId::derive(member(LT), &NodeKey([key; 32]), Incarnation(1));
            let head = Head::EMPTY;
            (log, LogRow { descriptor, head })
        });
        let [earlier, later] = [1, 2].map(|key| QuarantinedOrigin::Node(NodeKey([key; 32])));
        let rule = |since| QuarantineRule {
            is_active: true,
            since: WallMs(since),
            by: "admin".to_owned(),
            ..QuarantineRule::default()
        };
        let trust = Trust::new(founding_charter());

        for (own_since, expected) in [
            (None, (100, DERIVED_BY)),
            (Some(101), (100, DERIVED_BY)),
            (Some(100), (100, "admin")),
            (Some(99), (99, "admin")),
        ] {
            let mut rules = QuarantineRules::from([(earlier, rule(100))]);
            rules.extend(own_since.map(|since| (later, rule(since))));

            let extended = Origins::default().extend_to_later_keys(&rules, &trust, &logs);
            let applied = &extended.0[&later];
            assert_eq!((applied.since.0, applied.by.as_str()), expected);
        }
    }
}
