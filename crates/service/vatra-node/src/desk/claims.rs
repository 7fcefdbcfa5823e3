//! Claims on alerts, which the site's Raft group grants.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use vatra_api_types::{Claim, ClaimedAlert, ServiceError, ServiceErrorKind};
use vatra_config::is_sibling;
use vatra_protocol::{NodeKey, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::response_elements::attribution;
use vatra_site::{CLAIM_MS, Command, Outcome, TimeBounds};

use super::Desk;
use crate::context::outcome_error;
use crate::read::Disclosed;

/// Maximum time for which a claim waits for the clock of a sibling.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks for that clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(50);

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
                Err(ServiceError::not_found(detail))
            }
        }
    }

    /// Returns bounds on the current time that hold even if this node's clock is wrong, and whether anything confirms
    /// the lower one: another node's clock, or enough uptime for every earlier claim to have expired.
    async fn time_bounds(&self) -> Result<(TimeBounds, bool), ServiceError> {
        let Clocks {
            siblings, others, ..
        } = self.wait_for_clocks().await?;
        let trust = self.context.trust();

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

    /// Waits until enough clocks are known to decide a claim. Fails with `Unavailable` after [`CLOCK_TIMEOUT`].
    ///
    /// A quorum does not imply this: Raft uses a link before its hello has arrived, and a command waits for a link that
    /// does not exist yet.
    async fn wait_for_clocks(&self) -> Result<Clocks, ServiceError> {
        let me = self.context.config().certificate.certificate().key;
        let deadline = Instant::now() + CLOCK_TIMEOUT;

        loop {
            let clocks = self.clocks().await?;
            let members = self.context.site().status().members;
            let is_overdue = Instant::now() >= deadline;
            if clocks.are_sufficient(me, &members, is_overdue) {
                return Ok(clocks);
            }

            if is_overdue {
                let detail = "no quorum: a majority of this site's nodes is not available";
                let remedy = "retry once this site's nodes can reach each other; alerts, responses and streams are not affected";
                let error = ServiceError::new(ServiceErrorKind::Unavailable, detail);
                return Err(error.with_remedy(remedy));
            }

            sleep(CLOCK_CHECK_INTERVAL).await;
        }
    }

    async fn clocks(&self) -> Result<Clocks, ServiceError> {
        let (replica, _) = self.context.replica_status().await?;
        let trust = self.context.trust();
        let config = self.context.config();
        let own = config.certificate.certificate();

        let mut clocks = Clocks::default();
        for link in &replica.links {
            let is_reading_sibling = trust
                .node(&link.node)
                .is_some_and(|node| is_sibling(own, node) && !node.is_relay);
            match (is_reading_sibling, link.greeted) {
                (true, true) => clocks.siblings.push(link.clock_ahead_ms),
                (true, false) => clocks.awaits_sibling = true,
                (false, true) => clocks.others.push(link.clock_ahead_ms),
                (false, false) => {}
            }
        }

        Ok(clocks)
    }
}

/// The offsets of the linked nodes' clocks from this node's, in milliseconds.
#[derive(Debug, Default)]
struct Clocks {
    /// The other reading nodes of the site.
    siblings: Vec<i64>,
    /// Relays, and the nodes of other sites.
    others: Vec<i64>,
    /// Whether a sibling is linked, but its hello has not been accepted yet.
    awaits_sibling: bool,
}

impl Clocks {
    /// Returns whether the node `me` may propose a claim. `members` lists its group, each with whether it is a voter.
    fn are_sufficient(&self, me: NodeKey, members: &[(NodeKey, bool)], is_overdue: bool) -> bool {
        // Of two clocks, one is right, so the bounds enclose the true time whether the other is fast or slow.
        if !self.siblings.is_empty() {
            return true;
        }

        // The only voter must be able to claim without its siblings. They cannot claim without knowing its clock, so
        // they cannot mistake its claims for expired ones.
        let voters = members.iter().filter(|(_, is_voter)| *is_voter);
        let is_only_voter = voters.map(|(key, _)| *key).eq([me]);
        is_only_voter && (!self.awaits_sibling || is_overdue)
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

    const ME: NodeKey = NodeKey([1; 32]);

    /// Returns a group with one letter per member, starting with this node: `V` for a voter and `l` for a learner.
    fn group(roles: &str) -> Vec<(NodeKey, bool)> {
        let roles = (1..).zip(roles.chars());
        roles
            .map(|(number, role)| (NodeKey([number; 32]), role == 'V'))
            .collect()
    }

    #[test]
    fn node_that_needs_a_sibling_to_commit_also_needs_its_clock() {
        for roles in ["", "lV", "VVV", "lVVV"] {
            let members = group(roles);
            for (awaits_sibling, is_overdue) in
                [(false, false), (false, true), (true, false), (true, true)]
            {
                let mut clocks = Clocks {
                    siblings: Vec::new(),
                    others: vec![0],
                    awaits_sibling,
                };
                assert!(!clocks.are_sufficient(ME, &members, is_overdue), "{roles}");

                clocks.siblings.push(0);
                assert!(clocks.are_sufficient(ME, &members, is_overdue), "{roles}");
            }
        }
    }

    #[test]
    fn only_voter_waits_for_a_pending_hello_but_claims_without_it() {
        assert!(Clocks::default().are_sufficient(ME, &group("V"), false));
        assert!(Clocks::default().are_sufficient(ME, &group("Vl"), false));

        let pending = Clocks {
            awaits_sibling: true,
            ..Clocks::default()
        };
        assert!(!pending.are_sufficient(ME, &group("Vl"), false));
        assert!(pending.are_sufficient(ME, &group("Vl"), true));
    }

    #[test]
    fn claim_is_held_if_the_second_claimant_knows_the_clock_of_the_first() {
        let now: u64 = 1_800_000_000_000;
        let claim = |by: &str, clock: u64, siblings: &[i64]| Command::Claim {
            alert: RecordId([1; 16]),
            by: by.to_owned(),
            credential: None,
            node: "node".to_owned(),
            at: time_bounds([WallMs(clock); 2], siblings, &[]),
            takes_over: None,
        };

        let two_days_ms: i64 = 48 * 3_600_000;
        for ahead_ms in [-two_days_ms, two_days_ms] {
            // The first claimant is the only voter, and knows no other clock.
            let mut state = vatra_site::SiteState::default();
            state.apply(claim("Olena", now.saturating_add_signed(ahead_ms), &[]));

            let outcome = state.apply(claim("Taras", now, &[ahead_ms]));
            assert!(matches!(outcome, Outcome::Held(_)), "{ahead_ms}");
        }
    }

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
