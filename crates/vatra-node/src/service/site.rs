//! API operations on the site's Raft group: alert claims and group status.

use vatra_api::ClaimRequest;
use vatra_api_types::{Claim, ClaimedAlert, ServiceError, ServiceErrorKind, SiteGroup, SiteMember};
use vatra_model::schema::enums::Tlp;
use vatra_model::{RecordId, WallMs};
use vatra_site::{CLAIM_MS, Command, NoMajority, Outcome, TimeBounds};

use super::{Inner, NodeService};
use crate::runtime::clock::wall;
use crate::site::is_sibling;

impl Inner {
    /// Returns the active claim on an alert.
    pub(super) fn claim_of(&self, alert: RecordId) -> Option<Claim> {
        self.shared
            .site
            .read(|state| state.claim(alert, wall()).cloned())
            .map(api_claim)
    }

    /// Returns the active claims on alerts within `clearance`.
    pub(super) fn claims(&self, clearance: Tlp) -> Vec<ClaimedAlert> {
        let now = wall();
        let claims: Vec<_> = self
            .shared
            .site
            .read(|state| state.claims.clone().into_iter().collect());
        let listing = self.shared.listing.read();
        let is_cleared = |alert: &RecordId| {
            listing
                .get(*alert)
                .is_some_and(|row| row.summary.tlp <= clearance)
        };
        let visible = claims
            .into_iter()
            .filter(|(alert, claim)| claim.is_active(now) && is_cleared(alert));
        visible
            .map(|(alert, claim)| ClaimedAlert {
                alert,
                claim: api_claim(claim),
            })
            .collect()
    }
}

impl NodeService {
    pub(super) async fn propose(&self, command: Command) -> Result<Outcome, ServiceError> {
        self.inner.shared.site.write(command).await.map_err(|error: NoMajority| {
            ServiceError::new(ServiceErrorKind::Unavailable, error.to_string()).with_remedy(
                "retry once this site's nodes can reach each other; alerts, responses and streams are not affected",
            )
        })
    }

    pub(super) async fn claim(
        &self,
        alert: RecordId,
        request: ClaimRequest,
    ) -> Result<Claim, ServiceError> {
        let ClaimRequest { by, takes_over } = request;
        let (mut at, is_checked) = self.time_bounds().await?;
        if !is_checked
            && let Some(known) = self
                .inner
                .shared
                .site
                .read(|state| state.claims.get(&alert).cloned())
        {
            // Nothing but this node's own clock says that the claim has expired, so replacing it needs a takeover.
            at.earliest = at.earliest.min(known.since);
        }
        let claim = Command::Claim {
            alert,
            by,
            node: self.inner.name.clone(),
            at,
            takes_over,
        };
        match self.propose(claim).await? {
            Outcome::Claimed(claim) => Ok(api_claim(claim)),
            Outcome::Held(claim) => {
                let detail = format!("{} has claimed this alert since {}", claim.by, claim.since);
                let remedy = format!(
                    "ask the claimant to release the claim, or override it with \"takes_over\": {}",
                    claim.token
                );
                Err(ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy))
            }
            other => Err(outcome_error(&other, "claims")),
        }
    }

    /// Returns bounds on the current time that hold even if this node's clock is wrong, and whether anything confirms
    /// the lower one: another node's clock, or enough uptime for every earlier claim to have expired.
    async fn time_bounds(&self) -> Result<(TimeBounds, bool), ServiceError> {
        let (links, trust) = (self.replica_status().await?.0.links, self.trust());
        let config = self.inner.config.borrow().clone();
        let (mut siblings, mut others) = (Vec::new(), Vec::new());
        for link in links.iter().filter(|link| link.greeted) {
            let is_ours = trust
                .node(&link.node)
                .is_some_and(|node| is_sibling(config.certificate.certificate(), node));
            if is_ours { &mut siblings } else { &mut others }.push(link.clock_ahead_ms);
        }
        // Offsets are measured when a link is established. The monotonic clock reveals a later jump of the wall clock.
        let (now, started) = (self.inner.clock.now(), self.inner.started);
        let steady = WallMs(
            started
                .wall
                .0
                .saturating_add(now.mono.0.saturating_sub(started.mono.0)),
        );
        let is_only_node =
            trust.charter().current().members.len() == 1 && trust.nodes().nth(1).is_none();
        let is_checked = siblings.len() + others.len() > 0
            || is_only_node
            || steady.0 - started.wall.0 >= CLAIM_MS;
        Ok((
            time_bounds([now.wall, steady], &siblings, &others),
            is_checked,
        ))
    }

    /// Returns this node's view of the site's Raft group.
    pub(super) fn site_group(&self) -> SiteGroup {
        let (group, trust) = (self.inner.shared.site.status(), self.trust());
        let members = group.members.iter().map(|&(key, votes)| SiteMember {
            name: trust
                .node(&key)
                .map_or_else(|| key.short(), |node| node.node.clone()),
            votes,
            leads: group.leader == Some(key),
        });
        let mut members: Vec<SiteMember> = members.collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        SiteGroup {
            has_quorum: group.has_quorum,
            members,
        }
    }
}

/// Derives time bounds from two readings of this node's clock and from the offsets of other clocks, in milliseconds.
///
/// The bounds are the lower and upper median of the site's clocks. A site's only node checks its clock against those of
/// other sites instead, but only for the lower bound: a slow clock cannot expire the node's own claims.
fn time_bounds(own: [WallMs; 2], siblings: &[i64], others: &[i64]) -> TimeBounds {
    let medians = |offsets: &[i64]| {
        let mut all = [offsets, &[0]].concat();
        all.sort_unstable();
        (all[(all.len() - 1) / 2], all[all.len() / 2])
    };
    let lower = medians(if siblings.is_empty() {
        others
    } else {
        siblings
    })
    .0;
    TimeBounds {
        earliest: WallMs(
            own[0]
                .min(own[1])
                .0
                .saturating_add_signed(if siblings.is_empty() {
                    lower.min(0)
                } else {
                    lower
                }),
        ),
        latest: WallMs(
            own[0]
                .max(own[1])
                .0
                .saturating_add_signed(medians(siblings).1),
        ),
    }
}

/// Converts a claim to its API representation.
pub(super) fn api_claim(claim: vatra_site::Claim) -> Claim {
    let vatra_site::Claim {
        by,
        node,
        since,
        until,
        token,
        ..
    } = claim;
    Claim {
        by,
        node,
        since,
        until,
        token,
    }
}

pub(super) fn outcome_error(outcome: &Outcome, resource: &str) -> ServiceError {
    match outcome {
        Outcome::Full { limit } => ServiceError::new(
            ServiceErrorKind::Conflict,
            format!("the site has reached its limit of {limit} {resource}"),
        )
        .with_limit(*limit as u64)
        .with_remedy(format!("remove {resource} that are no longer needed")),
        _ => ServiceError::new(
            ServiceErrorKind::Fault,
            "the site returned an unexpected result for this command",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_does_not_move_the_bound_that_it_could_abuse() {
        let bounds = |own: [u64; 2], siblings: &[i64], others: &[i64]| {
            let TimeBounds { earliest, latest } = time_bounds(own.map(WallMs), siblings, others);
            (earliest.0, latest.0)
        };
        // The true time is 100.
        assert_eq!(
            bounds([150; 2], &[-50, -50], &[]),
            (100, 100),
            "two siblings outvote a fast clock"
        );
        assert_eq!(
            bounds([100; 2], &[50, 0], &[]),
            (100, 100),
            "a sibling's fast clock is outvoted"
        );
        assert_eq!(
            bounds([150; 2], &[-50], &[]),
            (100, 150),
            "a fast clock cannot expire a claim"
        );
        assert_eq!(
            bounds([50; 2], &[50], &[]),
            (50, 100),
            "a slow clock cannot shorten a claim"
        );
        assert_eq!(
            bounds([150; 2], &[], &[-50]),
            (100, 150),
            "a single node asks other sites"
        );
        assert_eq!(
            bounds([100; 2], &[], &[50, 50]),
            (100, 100),
            "other sites cannot expire a claim"
        );
        assert_eq!(
            bounds([150, 100], &[], &[]),
            (100, 150),
            "a jump of the clock does not expire a claim"
        );
    }
}
