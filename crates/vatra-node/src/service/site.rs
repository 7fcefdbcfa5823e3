//! API operations on the site's Raft group: alert claims and group status.

use vatra_api::{Claim, ClaimRequest, ServiceError, ServiceErrorKind, SiteGroup, SiteMember};
use vatra_model::RecordId;
use vatra_site::{Command, NoMajority, Outcome};

use super::NodeService;
use crate::runtime::clock::wall;

impl NodeService {
    pub(super) async fn propose(&self, command: Command) -> Result<Outcome, ServiceError> {
        self.inner.shared.site.write(command).await.map_err(|error: NoMajority| {
            ServiceError::new(ServiceErrorKind::Unavailable, error.to_string()).with_remedy(
                "retry once this site's nodes can reach each other; alerts, responses and streams are not affected",
            )
        })
    }

    pub(super) async fn claim(&self, alert: RecordId, request: ClaimRequest) -> Result<Claim, ServiceError> {
        let ClaimRequest { by, takes_over } = request;
        let claim = Command::Claim { alert, by, node: self.inner.name.clone(), at: wall(), takes_over };
        match self.propose(claim).await? {
            Outcome::Claimed(claim) => Ok(api_claim(claim)),
            Outcome::Held(claim) => {
                let detail = format!("{} has claimed this alert since {}", claim.by, claim.since);
                let remedy = format!("ask them to release it, or take it over with \"takes_over\": {}", claim.token);
                Err(ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy))
            }
            other => Err(outcome_error(&other, "claims")),
        }
    }

    /// Returns this node's view of the site's Raft group.
    pub(super) fn site_group(&self) -> SiteGroup {
        let (group, trust) = (self.inner.shared.site.status(), self.trust());
        let members = group.members.iter().map(|&(key, votes)| SiteMember {
            name: trust.node(&key).map_or_else(|| key.short(), |node| node.node.clone()),
            votes,
            leads: group.leader == Some(key),
        });
        let mut members: Vec<SiteMember> = members.collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        SiteGroup { has_quorum: group.has_quorum, members }
    }
}

/// Converts a claim to its API representation.
pub(super) fn api_claim(claim: vatra_site::Claim) -> Claim {
    let vatra_site::Claim { by, node, since, until, token } = claim;
    Claim { by, node, since, until, token }
}

pub(super) fn outcome_error(outcome: &Outcome, resource: &str) -> ServiceError {
    match outcome {
        Outcome::Full { limit } => ServiceError::new(
            ServiceErrorKind::Conflict,
            format!("the site has reached its limit of {limit} {resource}"),
        )
        .with_limit(*limit as u64)
        .with_remedy(format!("remove {resource} that are no longer needed")),
        _ => ServiceError::new(ServiceErrorKind::Fault, "the site returned an unexpected result for this command"),
    }
}
