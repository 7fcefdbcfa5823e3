//! The replicated state of a site. Applying the same commands in the same order gives the same state on every node.
//!
//! These types are encoded with bincode in Raft messages, log entries and snapshots, so a change to their
//! variants or fields needs a new version of the site format (`format.rs`).

mod merge;
mod quarantine;
mod revocations;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use vatra_protocol::quarantine::{QuarantineRule, QuarantinedOrigin};
use vatra_protocol::{RecordId, WallMs};

pub(crate) use self::merge::{Changes, Scope};
pub use self::quarantine::QUARANTINES_MAX;
pub use self::revocations::{REVOKED_PEOPLE_MAX, REVOKED_TOKENS_MAX, Revocations};

/// Duration of a claim unless it is renewed, in milliseconds: one 12-hour shift.
pub const CLAIM_MS: u64 = 12 * 3_600_000;
/// Maximum number of concurrent claims.
pub const CLAIMS_MAX: usize = 3_000;
/// Maximum number of named subscriptions, including sinks and sources.
pub const SUBSCRIPTIONS_MAX: usize = 100;
/// Maximum number of subscriptions that clients create for themselves. The rest are reserved for administrators.
pub const CLIENT_SUBSCRIPTIONS_MAX: usize = 60;
/// Maximum number of subscriptions that one client creates for itself.
pub const SUBSCRIPTIONS_PER_CLIENT_MAX: usize = 10;
/// Maximum number of removed subscriptions that are remembered by name.
const REMOVED_MAX: usize = 500;
/// Maximum combined size of a subscription's settings and secret, in bytes.
pub const SETTINGS_BYTES_MAX: usize = 6_700;
/// Maximum size of the report that a sink stores with its position, in bytes.
pub const REPORT_BYTES_MAX: usize = 6 * 1024;
/// Maximum length of the name of a claimant, node or subscription, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// Maximum size of each of the two cursors in a [`StreamPosition`], in bytes.
pub const CURSOR_BYTES_MAX: usize = vatra_protocol::limits::SITE_CURSOR_BYTES_MAX;

/// A time-limited assignment (lease) of an alert to one person or desk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The person or desk that holds the claim.
    pub by: String,
    /// The token or signed-in person that supplied `by`, unless that is its own name.
    pub credential: Option<String>,
    /// The node on which the claim was made.
    pub node: String,
    /// The time at which the claim was first made.
    pub since: WallMs,
    /// The time at which the claim expires unless it is renewed.
    pub until: WallMs,
    /// A fencing token. It increases with every new claim in the site, so that stale claims can be detected.
    pub token: u64,
    /// Whether the claim was released. It is kept as a tombstone, so that an old copy of the state cannot revive it.
    pub is_released: bool,
}

impl Claim {
    /// Returns whether the claim is neither released nor expired at `now`.
    #[must_use]
    pub fn is_active(&self, now: WallMs) -> bool {
        !self.is_released && self.until > now
    }
}

/// Bounds on the current time, which allow for one wrong clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeBounds {
    /// Lower bound. Another person's claim is replaced only if it has expired by this time.
    pub earliest: WallMs,
    /// Upper bound. A new claim lasts for [`CLAIM_MS`] from this time.
    pub latest: WallMs,
}

/// The version of a subscription. Versions are comparable across Raft groups and restores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// Hybrid logical timestamp of the last change that a client requested. Delivery restarts on a new generation, and
    /// acknowledgements for other generations are ignored.
    pub generation: u64,
    /// Number of automatic changes in this generation. They can never override a client's change or a removal.
    pub revision: u32,
}

impl Version {
    /// Returns the version for a client's change at `now`, given the last known `generation` of the name.
    #[must_use]
    pub fn after(generation: u64, now: WallMs) -> Version {
        Version {
            generation: generation.saturating_add(1).max(now.0),
            revision: 0,
        }
    }

    /// Returns the version for an automatic change to this one.
    #[must_use]
    pub fn revised(self) -> Version {
        Version {
            revision: self.revision.saturating_add(1),
            ..self
        }
    }
}

/// A named, durable subscription to the event stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The version of `settings`, `secret`, `tag` and `paused`.
    pub version: Version,
    /// The filter and consumer of the subscription. Opaque to this crate.
    pub settings: String,
    /// The encrypted configuration of a sink, or empty if a client consumes the subscription.
    pub secret: Vec<u8>,
    /// An authentication tag. Opaque to this crate.
    pub tag: Vec<u8>,
    /// The reason why delivery is paused, if it is.
    pub paused: Option<String>,
    /// The client that created the subscription for itself and whose quota it uses, if any.
    pub client: Option<String>,
    /// Whether the subscription is known only from an old copy of the state, and may have been removed since.
    pub is_unconfirmed: bool,
    /// Number of acknowledgements in this generation. It orders `place` and `report`.
    pub acknowledgements: u64,
    /// The position that the subscription has reached.
    pub place: StreamPosition,
    /// The sink's latest report of its failures. Opaque to this crate.
    pub report: String,
}

/// The position of a subscription in the event stream. Both cursors are opaque to this crate.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamPosition {
    /// A cursor that is valid only on the node from which the subscriber last read.
    pub cursor: String,
    /// A cursor for the same or an earlier position that is valid on every node.
    pub portable: Option<String>,
    /// The time at which the position was recorded.
    pub at: WallMs,
}

/// An operation on the site state. A command may be applied twice if the leader fails before responding, so each is
/// safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Command {
    /// Records when and by which node a new group was bootstrapped. When two groups meet, the older one survives.
    Found { at: WallMs, by: u64 },
    /// Claims an alert, or renews the claimant's existing claim.
    Claim {
        alert: RecordId,
        by: String,
        credential: Option<String>,
        node: String,
        at: TimeBounds,
        /// The token of another claimant's claim that this one may replace.
        takes_over: Option<u64>,
    },
    /// Releases the claim on an alert, if its token still matches.
    Release { alert: RecordId, token: u64 },
    /// Adds or replaces a subscription, unless its name has a generation after `based_on` (compare-and-swap).
    Put {
        name: String,
        based_on: u64,
        new: Box<Subscription>,
    },
    /// Removes a subscription as of `generation`, unless its name has a generation after `based_on`.
    Remove {
        name: String,
        based_on: u64,
        generation: u64,
    },
    /// Records that a subscriber has processed all events up to a position. Ignored if `generation` is stale.
    Acknowledge {
        name: String,
        generation: u64,
        place: StreamPosition,
        report: String,
    },
    /// Changes nothing. Once it is committed, the proposing node has the current version of the subscription `name`.
    Read { name: String },
    /// Merges state from an earlier group or from a node's own copy. The newer version of each item wins.
    Merge(Box<SiteState>),
    /// Releases the claim on an erased alert and removes the claimant's name from it.
    EraseClaim { alert: RecordId },
}

/// The result of applying a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Outcome {
    /// The command succeeded and has no result.
    Done,
    /// The claim was granted or renewed.
    Claimed(Claim),
    /// The alert is held by another claimant.
    Held(Claim),
    /// The claim or subscription does not exist, or has changed since the command was created.
    Stale,
    /// The maximum number of claims or subscriptions has been reached.
    Full { limit: usize },
}

/// The state that the nodes of a site replicate with Raft. It is also a state-based CRDT, so that copies of
/// different ages can be merged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteState {
    /// The group's bootstrap time and the bootstrapping node's Raft ID, or `None` until they are committed.
    pub(crate) founded: Option<(WallMs, u64)>,
    /// The time since which no state has been lost: 0 if none ever was, or `None` if that is not known yet.
    pub complete_since: Option<WallMs>,
    /// The claims by alert, possibly including released and expired ones.
    pub claims: BTreeMap<RecordId, Claim>,
    /// The subscriptions by name.
    pub subscriptions: BTreeMap<String, Subscription>,
    /// Tombstones: the generation at which each name was removed.
    removed: BTreeMap<String, u64>,
    /// The highest generation among the tombstones that were evicted.
    evicted_to: u64,
    last_token: u64,
    /// The latest decision about each origin that has been in quarantine.
    pub(crate) quarantine: BTreeMap<QuarantinedOrigin, QuarantineRule>,
    /// The revoked API tokens and sessions that the nodes pass on. [`Site::revocations`](crate::Site::revocations) has all.
    pub(crate) revoked: Revocations,
}

impl SiteState {
    /// Returns the claim on `alert`, if one is active at `now`.
    #[must_use]
    pub fn claim(&self, alert: RecordId, now: WallMs) -> Option<&Claim> {
        self.claims.get(&alert).filter(|claim| claim.is_active(now))
    }

    /// Returns the time at which a client last changed a subscription or made or renewed a claim, or 0 if none has.
    pub(crate) fn last_change(&self) -> WallMs {
        let changes = self
            .subscriptions
            .values()
            .map(|subscription| subscription.version.generation);
        let removals = self.removed.values().copied();
        let claims = self
            .claims
            .values()
            .map(|claim| claim.until.0.saturating_sub(CLAIM_MS));

        WallMs(changes.chain(removals).chain(claims).max().unwrap_or(0))
    }

    /// Returns the part of the state that also applies at the site's relays: token revocations and quarantine rules.
    #[must_use]
    pub fn policy(&self) -> SiteState {
        SiteState {
            quarantine: self.quarantine.clone(),
            revoked: self.revoked.clone(),
            ..SiteState::default()
        }
    }

    /// Returns the version of the subscription `name` or of its tombstone, or the lowest version if it is unknown.
    #[must_use]
    pub fn version(&self, name: &str) -> Version {
        let removed = Version {
            generation: self.removed.get(name).copied().unwrap_or(0),
            revision: 0,
        };
        self.subscriptions
            .get(name)
            .map_or(removed, |known| known.version)
    }

    /// Returns the generation that a change to the subscription `name` must exceed.
    #[must_use]
    pub fn generation(&self, name: &str) -> u64 {
        self.version(name).generation.max(self.evicted_to)
    }

    /// Applies `command` deterministically and returns its outcome.
    pub fn apply(&mut self, command: Command) -> Outcome {
        match command {
            Command::Found { at, by } => {
                // `Found` can be committed twice, and the identity of a group must not change.
                self.founded.get_or_insert((at, by));
            }
            Command::Claim {
                alert,
                by,
                credential,
                node,
                at,
                takes_over,
            } => {
                return self.apply_claim(alert, by, credential, node, at, takes_over);
            }
            Command::EraseClaim { alert } => match self.claims.get_mut(&alert) {
                Some(claim) => {
                    // The claim stays as a tombstone, or an old copy of the state would bring the name back.
                    claim.is_released = true;
                    claim.by = String::new();
                    claim.credential = None;
                }
                None => return Outcome::Stale,
            },
            Command::Release { alert, token } => match self.claims.get_mut(&alert) {
                Some(claim) if claim.token == token && !claim.is_released => {
                    claim.is_released = true
                }
                _ => return Outcome::Stale,
            },
            Command::Put {
                name,
                based_on,
                new,
            } => return self.put(name, based_on, *new),
            Command::Remove {
                name,
                based_on,
                generation,
            } => return self.apply_remove(&name, based_on, generation),
            Command::Acknowledge {
                name,
                generation,
                place,
                report,
            } => return self.apply_acknowledge(&name, generation, place, report),
            Command::Read { .. } => {}
            Command::Merge(other) => {
                self.merge(&other);
            }
        }

        Outcome::Done
    }

    fn apply_remove(&mut self, name: &str, based_on: u64, generation: u64) -> Outcome {
        // The tombstone of the first application must not make a retry of the same command stale.
        let is_repeated = self.removed.get(name) == Some(&generation);
        if self.version(name).generation > based_on && !is_repeated {
            return Outcome::Stale;
        }

        self.merge_tombstone(name, generation);
        Outcome::Done
    }

    fn apply_acknowledge(
        &mut self,
        name: &str,
        generation: u64,
        mut place: StreamPosition,
        report: String,
    ) -> Outcome {
        let known = match self.subscriptions.get_mut(name) {
            Some(known) if known.version.generation == generation => known,
            _ => return Outcome::Stale,
        };

        // Keep the previous portable cursor if there is no new one: an earlier position is better than none.
        if place.portable.is_none() {
            place.portable = known.place.portable.take();
        }
        known.place = place;
        known.report = report;
        known.acknowledgements = known.acknowledgements.saturating_add(1);
        Outcome::Done
    }

    fn put(&mut self, name: String, based_on: u64, new: Subscription) -> Outcome {
        // A retry of a command that has succeeded would fail the comparison below, so it is recognised first.
        let known = self.subscriptions.get(&name);
        if known.is_some_and(|known| known.definition() == new.definition()) {
            return Outcome::Done;
        }

        if self.version(&name).generation > based_on {
            return Outcome::Stale;
        }

        if known.is_none()
            && let Some(limit) = self.reached_limit(new.client.as_deref())
        {
            return Outcome::Full { limit };
        }

        self.removed.remove(&name);
        self.subscriptions.insert(name, new);
        Outcome::Done
    }

    /// Returns the limit that prevents another subscription, if any. `client` is the client whose quota it would use.
    fn reached_limit(&self, client: Option<&str>) -> Option<usize> {
        if self.subscriptions.len() >= SUBSCRIPTIONS_MAX {
            return Some(SUBSCRIPTIONS_MAX);
        }

        let client = client?;
        let owners: Vec<&str> = self
            .subscriptions
            .values()
            .filter_map(|known| known.client.as_deref())
            .collect();

        let owned = owners.iter().filter(|owner| **owner == client).count();
        if owned >= SUBSCRIPTIONS_PER_CLIENT_MAX {
            return Some(SUBSCRIPTIONS_PER_CLIENT_MAX);
        }
        if owners.len() >= CLIENT_SUBSCRIPTIONS_MAX {
            return Some(CLIENT_SUBSCRIPTIONS_MAX);
        }

        None
    }

    fn apply_claim(
        &mut self,
        alert: RecordId,
        by: String,
        credential: Option<String>,
        node: String,
        at: TimeBounds,
        takes_over: Option<u64>,
    ) -> Outcome {
        // Both bounds favour the holder, so that one wrong clock can neither shorten a claim nor expire it early.
        let until = WallMs(at.latest.0.saturating_add(CLAIM_MS));
        if let Some(current) = self
            .claims
            .get_mut(&alert)
            .filter(|current| current.is_active(at.earliest))
        {
            // The name alone is not enough, because a client can supply any name.
            if current.by == by && current.credential == credential {
                current.until = until.max(current.until);
                return Outcome::Claimed(current.clone());
            }
            if takes_over != Some(current.token) {
                return Outcome::Held(current.clone());
            }
        } else if self.claims.len() >= CLAIMS_MAX {
            self.claims.retain(|_, claim| claim.until > at.earliest);

            // A released claim is only a tombstone, which `merge_claim` evicts to make room.
            let has_tombstone = self.claims.values().any(|claim| claim.is_released);
            if self.claims.len() >= CLAIMS_MAX && !has_tombstone {
                return Outcome::Full { limit: CLAIMS_MAX };
            }
        }

        // Use the time as a lower bound, so that fencing tokens keep increasing even if the site loses all its state.
        let token = self.last_token.saturating_add(1).max(at.earliest.0);
        let claim = Claim {
            by,
            credential,
            node,
            since: at.latest,
            until,
            token,
            is_released: false,
        };
        self.merge_claim(alert, &claim);
        Outcome::Claimed(claim)
    }
}
