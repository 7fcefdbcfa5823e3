//! Merging of site states as a state-based CRDT (docs/design/sites.md).
//!
//! Raft orders the commands within one group, but a site outlives its groups: nodes are restored, disks are replaced,
//! and separately created groups merge. Every item therefore has a version, and a merge keeps the higher one.
//! An old copy of the state can be merged at any time without undoing anything.

use vatra_protocol::{RecordId, WallMs};

use super::{
    CLAIMS_MAX, Claim, Command, REMOVED_MAX, SUBSCRIPTIONS_MAX, SiteState, StreamPosition,
    Subscription, Version,
};

/// The part of the state that a command can change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only the counters, such as the last fencing token.
    Counters,
    Claim(RecordId),
    Subscription(String),
    All,
}

impl Command {
    pub(crate) fn scope(&self) -> Scope {
        match self {
            Command::Found { .. } => Scope::Counters,
            Command::Claim { alert, .. }
            | Command::Release { alert, .. }
            | Command::EraseClaim { alert } => Scope::Claim(*alert),
            Command::Put { name, .. }
            | Command::Remove { name, .. }
            | Command::Acknowledge { name, .. }
            | Command::Read { name } => Scope::Subscription(name.clone()),
            Command::Merge(_) => Scope::All,
        }
    }
}

/// The kinds of item that a merge has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) counters: bool,
    pub(crate) claims: bool,
    pub(crate) quarantine: bool,
    pub(crate) revocations: bool,
    /// A subscription was added, removed, confirmed or given a new version.
    pub(crate) definitions: bool,
    /// The position or report of a subscription has advanced.
    pub(crate) progress: bool,
    /// The secret of a sink was removed or replaced, or the name of a claimant was erased.
    pub(crate) secrets: bool,
}

impl Subscription {
    /// Returns the versioned fields, in order of precedence. The version decides, and the rest breaks ties.
    pub(super) fn definition(&self) -> (Version, Option<&str>, [&[u8]; 3], Option<&str>) {
        (
            self.version,
            self.paused.as_deref(),
            [self.settings.as_bytes(), &self.secret, &self.tag],
            self.client.as_deref(),
        )
    }

    /// Returns the fields that acknowledgements change, in order of precedence.
    fn progress(&self) -> (u64, &StreamPosition, &str) {
        (self.acknowledgements, &self.place, &self.report)
    }
}

impl Claim {
    /// Returns the fields in order of precedence: a later claim wins, then an erasure, then a release, then a renewal.
    fn precedence(&self) -> impl Ord {
        (
            self.token,
            self.by.is_empty(),
            self.is_released,
            self.until,
            &self.by,
            &self.credential,
            &self.node,
            self.since,
        )
    }
}

impl SiteState {
    /// Merges `other` into this state, keeping the newer version of every item. The identity of the group is not merged.
    ///
    /// The merge is commutative, associative and idempotent, as long as no collection reaches its bound.
    pub(crate) fn merge(&mut self, other: &SiteState) -> Changes {
        let mut changes = Changes::default();
        let counters = self.fragment(&Scope::Counters);

        // One copy that has lost nothing since a given time makes the merged state complete since then.
        self.complete_since = self
            .complete_since
            .into_iter()
            .chain(other.complete_since)
            .min();
        self.last_token = self.last_token.max(other.last_token);

        for (alert, claim) in &other.claims {
            let is_newer = self.merge_claim(*alert, claim);
            changes.claims |= is_newer;
            changes.secrets |= is_newer && claim.by.is_empty();
        }

        for (origin, rule) in &other.quarantine {
            changes.quarantine |= self.merge_quarantine_rule(*origin, rule);
        }

        changes.revocations = self.revoked.merge(&other.revoked);

        for (name, generation) in &other.removed {
            if self.version(name).generation < *generation && self.is_remembered(name, *generation)
            {
                changes.definitions = true;
                changes.secrets |= self
                    .subscriptions
                    .get(name)
                    .is_some_and(|known| !known.secret.is_empty());
                self.merge_tombstone(name, *generation);
            }
        }

        for (name, subscription) in &other.subscriptions {
            self.merge_subscription(name, subscription, other.evicted_to, &mut changes);
        }

        // This comes last, or the old subscriptions in `other` would be distrusted because of its own evictions.
        self.evicted_to = self.evicted_to.max(other.evicted_to);
        changes.counters = counters != self.fragment(&Scope::Counters);
        changes
    }

    /// Returns `false` for a tombstone that would be evicted again at once.
    fn is_remembered(&self, name: &str, generation: u64) -> bool {
        generation > self.evicted_to || self.subscriptions.contains_key(name)
    }

    pub(super) fn merge_claim(&mut self, alert: RecordId, claim: &Claim) -> bool {
        if self
            .claims
            .get(&alert)
            .is_some_and(|known| known.precedence() >= claim.precedence())
        {
            return false;
        }

        self.last_token = self.last_token.max(claim.token);
        self.claims.insert(alert, claim.clone());
        if self.claims.len() > CLAIMS_MAX {
            // Tombstones go first, because evicting an active claim would let a second person take the alert.
            let oldest = self
                .claims
                .iter()
                .min_by_key(|(_, claim)| (!claim.is_released, claim.until));
            if let Some(evicted) = oldest.map(|(alert, _)| *alert) {
                self.claims.remove(&evicted);
            }
        }

        // The new claim may have been the one to go, which is no change.
        self.claims.contains_key(&alert)
    }

    pub(super) fn merge_tombstone(&mut self, name: &str, generation: u64) {
        self.subscriptions.remove(name);
        self.removed.insert(name.to_owned(), generation);
        if self.removed.len() > REMOVED_MAX {
            let oldest = self.removed.values().copied().min().unwrap_or(0);
            self.evicted_to = self.evicted_to.max(oldest);
            self.removed
                .retain(|_, generation| *generation > self.evicted_to);
        }
    }

    fn merge_subscription(
        &mut self,
        name: &str,
        other: &Subscription,
        other_evicted_to: u64,
        changes: &mut Changes,
    ) {
        // The tombstone of such an old subscription may have been evicted, so no copy of it proves that it exists.
        let predates_eviction = other.version.generation <= self.evicted_to;
        let Some(known) = self.subscriptions.get_mut(name) else {
            let is_removed = self.removed.get(name) > Some(&other.version.generation);
            if !is_removed && self.subscriptions.len() < SUBSCRIPTIONS_MAX {
                self.removed.remove(name);
                let new = Subscription {
                    is_unconfirmed: other.is_unconfirmed || predates_eviction,
                    ..other.clone()
                };
                self.subscriptions.insert(name.to_owned(), new);
                changes.definitions = true;
            }

            return;
        };

        if other.version.generation < known.version.generation {
            return;
        }

        let mut merged = if other.definition() > known.definition() {
            other.clone()
        } else {
            known.clone()
        };
        if other.version.generation == known.version.generation {
            // A state that has evicted tombstones of this age overrules one that is too old to know about them.
            let predates_other_eviction = other.version.generation <= other_evicted_to;
            merged.is_unconfirmed = match (predates_eviction, predates_other_eviction) {
                (false, false) => known.is_unconfirmed && other.is_unconfirmed,
                (true, false) => known.is_unconfirmed,
                (false, true) => other.is_unconfirmed,
                (true, true) => known.is_unconfirmed || other.is_unconfirmed,
            };

            // Progress is merged separately, so that an automatic revision on a lagging node does not rewind delivery.
            let ahead = if other.progress() > known.progress() {
                other
            } else {
                &*known
            };
            merged.acknowledgements = ahead.acknowledgements;
            merged.place = ahead.place.clone();
            merged.report = ahead.report.clone();
        }

        changes.definitions |= (merged.definition(), merged.is_unconfirmed)
            != (known.definition(), known.is_unconfirmed);
        changes.progress |= merged.progress() != known.progress();
        changes.secrets |= !known.secret.is_empty() && merged.secret != known.secret;
        *known = merged;
    }

    /// Returns the counters and the items in `scope`, as a state that can be merged.
    pub(crate) fn fragment(&self, scope: &Scope) -> SiteState {
        let mut fragment = SiteState {
            complete_since: self.complete_since,
            evicted_to: self.evicted_to,
            last_token: self.last_token,
            ..SiteState::default()
        };
        match scope {
            Scope::Counters => {}
            Scope::Claim(alert) => fragment
                .claims
                .extend(self.claims.get(alert).map(|claim| (*alert, claim.clone()))),
            Scope::Subscription(name) => {
                fragment.subscriptions.extend(
                    self.subscriptions
                        .get(name)
                        .map(|known| (name.clone(), known.clone())),
                );
                fragment.removed.extend(
                    self.removed
                        .get(name)
                        .map(|generation| (name.clone(), *generation)),
                );
            }
            Scope::All => {
                return SiteState {
                    founded: None,
                    ..self.clone()
                };
            }
        }

        fragment
    }

    /// Like [`SiteState::fragment`], but for a receiver that may not have the other subscriptions yet. It omits the
    /// eviction of tombstones, which would make the receiver distrust the older ones when they arrive.
    pub(crate) fn excerpt(&self, scope: &Scope) -> SiteState {
        SiteState {
            evicted_to: 0,
            ..self.fragment(scope)
        }
    }

    /// Returns the fragments of this state that would change `other` if they were merged, with one item in each.
    ///
    /// Claims that have expired by `now` are omitted.
    pub(crate) fn missing_from(&self, other: &SiteState, now: WallMs) -> Vec<SiteState> {
        let mut missing = Vec::new();
        for scope in self.differing_scopes(other, now) {
            let ours = self.excerpt(&scope);
            let mut theirs = other.fragment(&scope);

            // An item can also differ because ours is older. A trial merge applies the exact rules.
            if theirs.merge(&ours) != Changes::default() {
                missing.push(ours);
            }
        }

        for (origin, rule) in &self.quarantine {
            if other.quarantine.get(origin) < Some(rule) {
                missing.push(SiteState {
                    quarantine: [(*origin, rule.clone())].into(),
                    ..SiteState::default()
                });
            }
        }

        for revoked in self.revoked.missing_from(&other.revoked) {
            missing.push(SiteState {
                revoked,
                ..SiteState::default()
            });
        }

        // The counters go last, because `evicted_to` would make the receiver distrust the older subscriptions above.
        let counters = self.fragment(&Scope::Counters);
        let changes = other.fragment(&Scope::Counters).merge(&counters);
        if changes.counters {
            missing.push(counters);
        }

        missing
    }

    /// Returns the subscriptions and the unexpired claims of which this state may have a newer version than `other`.
    fn differing_scopes(&self, other: &SiteState, now: WallMs) -> Vec<Scope> {
        let mut scopes = Vec::new();
        for name in self.removed.keys() {
            if self.version(name) > other.version(name) {
                scopes.push(Scope::Subscription(name.clone()));
            }
        }
        for (name, known) in &self.subscriptions {
            if other.subscriptions.get(name) != Some(known) {
                scopes.push(Scope::Subscription(name.clone()));
            }
        }

        for (alert, claim) in &self.claims {
            let theirs = other.claims.get(alert);
            if claim.until > now
                && theirs.is_none_or(|known| known.precedence() < claim.precedence())
            {
                scopes.push(Scope::Claim(*alert));
            }
        }

        scopes
    }

    /// Returns the state of a site that has never lost any.
    pub(crate) fn complete() -> SiteState {
        SiteState {
            complete_since: Some(WallMs(0)),
            ..SiteState::default()
        }
    }

    /// Marks this state as a copy of unknown age, such as one from a backup. Its subscriptions may have been removed
    /// since, and its claims released.
    pub(crate) fn into_unconfirmed(mut self) -> SiteState {
        for subscription in self.subscriptions.values_mut() {
            subscription.is_unconfirmed = true;
        }
        self.claims.clear();
        self
    }
}
