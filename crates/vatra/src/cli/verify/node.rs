//! A node under verification, and the requests that are sent to it.

use std::collections::{BTreeMap, BTreeSet};
use std::{panic, thread};

use anyhow::anyhow;
use vatra_api_types::routes::{
    CreateAlert, Diagnose, ListAudiences, ReadAlert, ReadCharter, ReadMe, ReadStatus,
};
use vatra_api_types::{CharterStatus, FindingCode, LinkState, Status, WriteResult};
use vatra_client::Error;
use vatra_client::reqwest::Url;
use vatra_node::records::probes;
use vatra_protocol::{MemberCode, NodeKey};
use vatra_schema::enums::Tlp;

use super::digests::{DigestSample, Inputs};
use super::retry::RetryingApi;
use super::verdict::{Observation, Probe};
use crate::cli::api::Api;
use crate::cli::exit::usage;

/// A node, or the load balancer of a site.
pub(in crate::cli) struct Node {
    /// The name in reports, which is unique among the verified nodes.
    pub(in crate::cli) name: String,
    pub(in crate::cli) key: NodeKey,
    pub(in crate::cli) member: MemberCode,
    /// Probes are sealed, so a relay-only node neither publishes nor serves them. It only stores their entries.
    pub(in crate::cli) is_relay_only: bool,
    /// An observer receives probes, but publishes none.
    pub(in crate::cli) is_observer: bool,
    pub(in crate::cli) api: RetryingApi,
}

impl Node {
    pub(super) fn publishes_probes(&self) -> bool {
        !self.is_relay_only && !self.is_observer
    }

    /// Reads the status. Fails if it lacks the version vector, without which a partitioned relay would pass.
    pub(super) fn status(&self) -> Result<Status, Error> {
        let status = self.api.call(|| ReadStatus {})?.status;
        if status.frontier.entries > 0 && status.frontier.heights.is_empty() {
            return Err(Error::Unexpected {
                url: self.api.url().to_owned(),
                reason: "its status has no version vector; upgrade the node".to_owned(),
            });
        }

        Ok(status)
    }

    /// Publishes a probe. An attempt whose response is lost may leave a second one, which nobody looks for.
    pub(super) fn publish_probe(
        &self,
        readers: &BTreeSet<MemberCode>,
    ) -> Result<WriteResult, Error> {
        self.api.call(|| CreateAlert {
            key: None,
            republish: false,
            body: probes::draft(readers.iter().map(ToString::to_string).collect()),
        })
    }

    /// Returns whether the node serves a probe. A relay-only node serves none.
    pub(super) fn serves(&self, probe: &Probe) -> Result<bool, Error> {
        self.api.exists(|| ReadAlert { id: probe.id })
    }

    /// Reads the digests. Returns `None` if the node changed meanwhile, so that they belong to no one version vector.
    pub(super) fn sample_digests(&self) -> Result<Option<DigestSample>, Error> {
        let before = self.status()?;
        let audiences = self.api.call(|| ListAudiences {})?;
        let after = self.status()?;

        let inputs = Inputs::of(&before.frontier);
        let is_unchanged = after.node == before.node
            && after.position == before.position
            && after.schema == before.schema
            && after.digest == before.digest
            && Inputs::of(&after.frontier) == inputs;
        if !is_unchanged {
            return Ok(None);
        }

        let mut sample = DigestSample {
            inputs,
            schema: before.schema,
            version: before.version,
            reader: (!self.is_relay_only).then_some(self.member),
            unsealed: before.digest,
            sealed: BTreeMap::new(),
            sealing_keys: audiences.sealing_keys,
            has_quarantine: !before.quarantined.is_empty() || !after.quarantined.is_empty(),
        };
        for sealed in audiences.items.into_iter().chain(audiences.exercises) {
            let records = sample.sealed.entry(sealed.audience).or_default();
            records.digest.add(&sealed.digest.0);
            for (member, keys) in sealed.sealed_to {
                records.sealed_to.entry(member).or_default().extend(keys);
            }
        }
        Ok(Some(sample))
    }

    /// Reads the version vector, the links and the findings of the node. `verified` are all nodes under verification.
    pub(super) fn observe(&self, verified: &[Node]) -> Result<Observation, Error> {
        let status = self.status()?;
        let mut observation = Observation {
            node: self.name.clone(),
            key: Some(status.node),
            heights: status.frontier.heights,
            ..Observation::default()
        };

        for issue in status.issues {
            if issue.code == FindingCode::Diverged {
                observation.diverged.push(issue.message);
            } else if issue.code == FindingCode::NodeOutdated {
                observation.outdated.push(issue.message);
            }
        }

        for peer in status.members.iter().flat_map(|member| &member.nodes) {
            observation.admitted.insert(peer.node, peer.name.clone());
        }

        for link in &status.links {
            let peer = verified.iter().find(|peer| peer.key == link.node);
            if let Some(peer) = peer.filter(|_| link.state == LinkState::Up) {
                observation.links.push(peer.name.clone());
            }
        }

        Ok(observation)
    }
}

/// A node with the facts that decide whether it can be compared with others.
pub(super) struct Identified {
    node: Node,
    url: String,
    charter: CharterStatus,
    clearance: Tlp,
}

/// Asks the API at `url` which node it is. Fails unless its token may read the diagnosis, as a verifier or an operator.
pub(super) fn identify(url: &str, api: Api) -> anyhow::Result<Identified> {
    let api = RetryingApi::new(api);
    let me = api.call(|| ReadMe {})?;
    let diagnosis = api.call(|| Diagnose {})?;
    let charter = api.call(|| ReadCharter { signed: false })?;

    let own = charter
        .members
        .iter()
        .find(|it| it.code == diagnosis.member);
    let mut findings = diagnosis.findings.iter();
    let node = Node {
        name: host_name(url).unwrap_or(diagnosis.name),
        key: diagnosis.node,
        member: diagnosis.member,
        is_relay_only: findings.any(|it| it.code == FindingCode::RelayOnly),
        is_observer: own.is_some_and(|member| member.role == "observer"),
        api,
    };

    Ok(Identified {
        node,
        url: url.to_owned(),
        charter,
        clearance: me.clearance,
    })
}

/// Replaces with an error each node whose member is missing from the newest charter that any of the nodes has.
///
/// Nothing can be sealed for a former member, so the probes of all other nodes would be refused.
pub(super) fn reject_former_members(results: &mut [anyhow::Result<Identified>]) {
    let charters = results.iter().flatten().map(|node| &node.charter);
    let Some(newest) = charters.max_by_key(|charter| charter.epoch).cloned() else {
        return;
    };

    for result in results {
        let Ok(Identified { node, charter, .. }) = result else {
            continue;
        };

        // The mix of two federations has its own error.
        let is_comparable = charter.founding_hash == newest.founding_hash;
        let member = node.member;
        if is_comparable && !newest.members.iter().any(|it| it.code == member) {
            let epoch = newest.epoch;
            *result = Err(anyhow!(
                "{member} is not a member in epoch {epoch} of the charter"
            ));
        }
    }
}

/// Returns the host of `url`, unless that is an IP address or `localhost`.
///
/// Reports prefer it to the name of the node, because a load balancer can lead to another node at any time.
fn host_name(url: &str) -> Option<String> {
    let url = Url::parse(url).ok()?;
    let host = url.domain().filter(|host| *host != "localhost")?;
    Some(host.to_owned())
}

/// Fails unless a probe has to travel from one of the `nodes` to another. The verdict would be PASS otherwise.
pub(super) fn check_replication_is_tested(nodes: &[Identified]) -> anyhow::Result<()> {
    let nodes = nodes.iter().map(|identified| &identified.node);
    let has_publisher = nodes.clone().any(Node::publishes_probes);
    let readers: BTreeSet<NodeKey> = nodes
        .filter(|node| !node.is_relay_only)
        .map(|node| node.key)
        .collect();

    if !has_publisher || readers.len() < 2 {
        return Err(usage(
            "no probe would have to travel; give two different nodes that are not relay-only, one of a full member",
        ));
    }
    Ok(())
}

/// Checks that the digests of the nodes can be equal, and gives each node a unique name.
pub(super) fn comparable(identified: Vec<Identified>) -> anyhow::Result<Vec<Node>> {
    for pair in identified.windows(2) {
        let (first, second) = (&pair[0], &pair[1]);
        if first.charter.founding_hash != second.charter.founding_hash {
            return Err(usage(format!(
                "{} and {} belong to different federations",
                first.url, second.url
            )));
        }

        // A node computes the digests of sealed records over those within the clearance of the token.
        if first.clearance != second.clearance {
            return Err(usage(format!(
                "the token of {} has the clearance {}, and that of {} has {}; use tokens with the same clearance",
                first.url, first.clearance, second.url, second.clearance
            )));
        }
    }

    // Two members may choose the same name, and several nodes may share a host.
    let mut uses: BTreeMap<String, usize> = BTreeMap::new();
    for Identified { node, .. } in &identified {
        *uses.entry(node.name.clone()).or_default() += 1;
    }

    let mut nodes = Vec::new();
    for Identified { mut node, url, .. } in identified {
        if uses[&node.name] > 1 {
            node.name = url;
        }
        nodes.push(node);
    }
    Ok(nodes)
}

/// Runs `task` for all `nodes` at once, so that a frozen node delays no other. The results are in the same order.
pub(in crate::cli) fn concurrently<N: Sync, T: Send>(
    nodes: &[N],
    task: impl Fn(&N) -> T + Sync,
) -> Vec<T> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for node in nodes {
            threads.push(scope.spawn(|| task(node)));
        }

        let mut results = Vec::new();
        for thread in threads {
            let result = thread.join();
            results.push(result.unwrap_or_else(|cause| panic::resume_unwind(cause)));
        }
        results
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_a_site_is_named_by_its_host() {
        let site = host_name("https://vatra.cert.example:4443");
        assert_eq!(site.as_deref(), Some("vatra.cert.example"));

        for url in ["http://localhost:4101", "http://192.0.2.1", "http://[::1]"] {
            assert_eq!(host_name(url), None, "{url}");
        }
    }
}
