//! Claims on alerts, which the site's Raft group grants.

use vatra_api_types::{Claim, ClaimedAlert, ServiceError, ServiceErrorKind};
use vatra_model::schema::response_elements::attribution;
use vatra_model::{RecordId, WallMs};
use vatra_site::{CLAIM_MS, Command, Outcome, TimeBounds};

use super::Desk;
use crate::caller::Caller;
use crate::context::outcome_error;
use crate::read::Disclosed;
use crate::runtime::clock::wall;
use crate::site::is_sibling;

/// Request to claim an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimRequest {
    /// Name of the claimant.
    pub by: String,
    /// Fencing token of another claimant's claim that this request may replace.
    pub takes_over: Option<u64>,
}

impl Desk {
    /// Lists the active claims on the alerts that the caller sees.
    pub async fn claims(&self, caller: &Caller) -> Result<Vec<ClaimedAlert>, ServiceError> {
        let claims = self.context.site().read(|state| state.claims.clone());
        let reader = self.catalog.reader(caller);

        reader
            .read("listClaims", move |records| {
                let now = wall();
                let mut visible = Disclosed {
                    value: Vec::new(),
                    records: Vec::new(),
                };

                for (&alert, claim) in &claims {
                    if claim.is_active(now)
                        && let Some(row) = records.row(alert)
                    {
                        visible.value.push(ClaimedAlert {
                            alert,
                            claim: api_claim(claim.clone()),
                        });
                        visible.records.push((alert, row.summary.tlp));
                    }
                }

                Ok(visible)
            })
            .await
    }

    /// Returns the active claim on an alert that the caller has already read.
    #[must_use]
    pub fn claim_of(&self, alert: RecordId) -> Option<Claim> {
        let claim = self
            .context
            .site()
            .read(|state| state.claim(alert, wall()).cloned());
        claim.map(api_claim)
    }

    /// Claims an alert that the caller has already read, or renews a claim.
    ///
    /// Fails with `Conflict` if another claimant has it, and with `Unavailable` if the site has no quorum.
    pub async fn claim(
        &self,
        caller: &Caller,
        alert: RecordId,
        request: ClaimRequest,
    ) -> Result<Claim, ServiceError> {
        self.context.check_site_authority()?;

        let ClaimRequest { by, takes_over } = request;
        let (mut at, is_checked) = self.time_bounds().await?;
        if !is_checked
            && let Some(known) = self
                .context
                .site()
                .read(|state| state.claims.get(&alert).cloned())
        {
            // Nothing but this node's own clock says that the claim has expired, so replacing it needs a takeover.
            at.earliest = at.earliest.min(known.since);
        }

        let claim = Command::Claim {
            alert,
            credential: caller.credential_behind(&by),
            by,
            node: self.context.name.clone(),
            at,
            takes_over,
        };

        match self.context.propose(claim).await? {
            Outcome::Claimed(claim) => Ok(api_claim(claim)),
            Outcome::Held(claim) => {
                let claimant = attribution(&claim.by, claim.credential.as_deref());
                let detail = format!("{claimant} has claimed this alert since {}", claim.since);
                let remedy = format!(
                    "ask the claimant to release the claim, or override it with \"takes_over\": {}",
                    claim.token
                );
                Err(ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy))
            }
            other => Err(outcome_error(&other, "claims")),
        }
    }

    /// Releases the claim with this fencing token. Fails with `NotFound` if that claim has ended.
    pub async fn release(&self, alert: RecordId, token: u64) -> Result<(), ServiceError> {
        match self
            .context
            .propose(Command::Release { alert, token })
            .await?
        {
            Outcome::Done => Ok(()),
            _ => {
                let detail = format!("claim {token} on this alert is no longer active");
                Err(ServiceError::new(ServiceErrorKind::NotFound, detail))
            }
        }
    }

    /// Returns bounds on the current time that hold even if this node's clock is wrong, and whether anything confirms
    /// the lower one: another node's clock, or enough uptime for every earlier claim to have expired.
    async fn time_bounds(&self) -> Result<(TimeBounds, bool), ServiceError> {
        let (replica, _) = self.context.replica_status().await?;
        let trust = self.context.trust();
        let config = self.context.config();
        let own = config.certificate.certificate();

        let mut siblings = Vec::new();
        let mut others = Vec::new();
        for link in replica.links.iter().filter(|link| link.greeted) {
            if trust
                .node(&link.node)
                .is_some_and(|node| is_sibling(own, node) && !node.is_relay)
            {
                siblings.push(link.clock_ahead_ms);
            } else {
                others.push(link.clock_ahead_ms);
            }
        }

        // Offsets are measured when a link is established. The monotonic clock reveals a later jump of the wall clock.
        let now = self.context.clock.now();
        let started = self.context.started;
        let uptime_ms = now.mono.0.saturating_sub(started.mono.0);
        let steady = WallMs(started.wall.0.saturating_add(uptime_ms));

        let has_links = !siblings.is_empty() || !others.is_empty();
        let is_only_node =
            trust.charter().current().members.len() == 1 && trust.nodes().nth(1).is_none();
        let is_checked = has_links || is_only_node || uptime_ms >= CLAIM_MS;

        Ok((
            time_bounds([now.wall, steady], &siblings, &others),
            is_checked,
        ))
    }
}

/// Derives time bounds from two readings of this node's clock and from the offsets of other clocks, in milliseconds.
///
/// The bounds are the lower and upper median of the site's clocks. A site's only node checks its clock against those of
/// other sites instead, but only for the lower bound: a slow clock cannot expire the node's own claims.
fn time_bounds(own: [WallMs; 2], siblings: &[i64], others: &[i64]) -> TimeBounds {
    let (mut lower, upper) = medians(siblings);
    if siblings.is_empty() {
        lower = medians(others).0.min(0);
    }

    TimeBounds {
        earliest: WallMs(own[0].min(own[1]).0.saturating_add_signed(lower)),
        latest: WallMs(own[0].max(own[1]).0.saturating_add_signed(upper)),
    }
}

/// Returns the lower and upper median of `offsets` and this node's own offset of 0.
fn medians(offsets: &[i64]) -> (i64, i64) {
    let mut all = [offsets, &[0]].concat();
    all.sort_unstable();
    (all[(all.len() - 1) / 2], all[all.len() / 2])
}

/// Converts a claim to its API representation.
fn api_claim(claim: vatra_site::Claim) -> Claim {
    let vatra_site::Claim {
        by,
        credential,
        node,
        since,
        until,
        token,
        ..
    } = claim;
    Claim {
        by,
        credential,
        node,
        since,
        until,
        token,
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
