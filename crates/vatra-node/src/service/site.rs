//! What callers ask of the site: claims of alerts, and how its group is.

use vatra_api::{Claim, ClaimOrder, Refusal, RefusalKind, SiteGroup, SiteMember};
use vatra_model::RecordId;
use vatra_site::{Command, NoMajority, Outcome};

use super::NodeService;
use crate::runtime::clock::wall;

impl NodeService {
    pub(super) async fn agree(&self, command: Command) -> Result<Outcome, Refusal> {
        self.inner.shared.site.write(command).await.map_err(|error: NoMajority| {
            Refusal::new(RefusalKind::Unavailable, error.to_string())
                .with_remedy("try again when this site's nodes reach each other; alerts, answers and streams go on")
        })
    }

    pub(super) async fn claim(&self, alert: RecordId, order: ClaimOrder) -> Result<Claim, Refusal> {
        let ClaimOrder { by, takes_over } = order;
        let claim = Command::Claim { alert, by, node: self.inner.name.clone(), at: wall(), takes_over };
        match self.agree(claim).await? {
            Outcome::Claimed(claim) => Ok(shown(claim)),
            Outcome::Held(claim) => {
                let detail = format!("{} has the alert since {}", claim.by, claim.since);
                let remedy = format!("ask them, or take it over with \"takes_over\": {}", claim.token);
                Err(Refusal::new(RefusalKind::Conflict, detail).with_remedy(remedy))
            }
            other => Err(refused(&other, "claims")),
        }
    }

    /// The site's Raft group as this node sees it.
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

/// A claim as callers see it.
pub(super) fn shown(claim: vatra_site::Claim) -> Claim {
    let vatra_site::Claim { by, node, since, until, token } = claim;
    Claim { by, node, since, until, token }
}

pub(super) fn refused(outcome: &Outcome, what: &str) -> Refusal {
    match outcome {
        Outcome::Full { limit } => {
            Refusal::new(RefusalKind::Conflict, format!("the site has {limit} {what}, the most"))
                .with_limit(*limit as u64)
                .with_remedy(format!("remove {what} that nobody needs"))
        }
        _ => Refusal::new(RefusalKind::Fault, "the site gave an answer to another question"),
    }
}
