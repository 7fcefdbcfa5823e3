//! The replicated state of a site. Applying the same commands in the same order gives the same state on every node.
//!
//! These types are encoded with bincode in Raft messages, log entries and snapshots, so the order of variants and
//! fields must not change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_model::{RecordId, WallMs};

/// Duration of a claim unless it is renewed, in milliseconds: one 12-hour shift.
pub const CLAIM_MS: u64 = 12 * 3_600_000;
/// Maximum number of concurrent claims.
pub const CLAIMS_MAX: usize = 3_000;
/// Maximum number of named subscriptions, including sinks.
pub const SUBSCRIPTIONS_MAX: usize = 100;
/// Maximum size of a subscription's settings, in bytes.
pub const SETTINGS_BYTES_MAX: usize = 6 * 1024;
/// Maximum size of the report that a sink stores with its position, in bytes.
pub const REPORT_BYTES_MAX: usize = 5 * 1024;
/// Maximum length of the name of a claimant, node or subscription, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// Maximum size of each of the two cursors in a [`StreamPosition`], in bytes.
pub const CURSOR_BYTES_MAX: usize = 16 * 1024;

/// A time-limited assignment (lease) of an alert to one person or desk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The person or desk that holds the claim.
    pub by: String,
    /// The node on which the claim was made.
    pub node: String,
    /// The time at which the claim was first made.
    pub since: WallMs,
    /// The time at which the claim expires unless it is renewed.
    pub until: WallMs,
    /// A fencing token. It increases with every new claim in the site, so that stale claims can be detected.
    pub token: u64,
}

/// A named, durable subscription to the event stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The filter and destination of the subscription. Opaque to this crate.
    pub settings: String,
    /// The reason why delivery is paused, if it is.
    pub paused: Option<String>,
    /// A version that increases with every change. Delivery restarts on a new generation, and acknowledgements for
    /// older ones are ignored.
    pub generation: u64,
    /// The position that the subscription has reached.
    pub place: StreamPosition,
    /// The sink's latest report of its failures. Opaque to this crate.
    pub report: String,
}

/// A modification of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionChange {
    /// Replaces the settings and keeps the position.
    Settings(String),
    /// Pauses delivery with a reason, or resumes it if `None`.
    Paused(Option<String>),
    /// Moves the subscription to another position.
    Place(StreamPosition),
    /// Clears the failure report.
    ClearReport,
    /// Deletes the subscription.
    Remove,
}

/// The position of a subscription in the event stream. Both cursors are opaque to this crate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Allocates `count` consecutive serial numbers in `year`.
    LeaseSerials {
        year: u16,
        count: u32,
        /// The lowest number to allocate. An earlier group may have allocated lower ones.
        from: u64,
    },
    /// Claims an alert, or renews the claimant's existing claim.
    Claim {
        alert: RecordId,
        by: String,
        node: String,
        at: WallMs,
        /// The token of another claimant's claim that this one may replace.
        takes_over: Option<u64>,
    },
    /// Releases the claim on an alert, if its token still matches.
    Release { alert: RecordId, token: u64 },
    /// Adds a subscription, unless one with this name exists.
    Subscribe { name: String, new: Box<Subscription> },
    /// Records that a subscriber has processed all events up to a position. Ignored if `generation` is stale.
    Acknowledge { name: String, generation: u64, place: StreamPosition, report: String },
    /// Modifies or removes a subscription.
    Change { name: String, change: SubscriptionChange },
}

/// The result of applying a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Outcome {
    /// The command succeeded and has no result.
    Done,
    /// The requested serial numbers were allocated, starting at `first`.
    Serials { first: u64 },
    /// The claim was granted or renewed.
    Claimed(Claim),
    /// The alert is held by another claimant.
    Held(Claim),
    /// The subscription after the command, or its last state if it was removed.
    Subscription(Box<Subscription>),
    /// The claim or subscription does not exist, or the token or generation is stale.
    Unknown,
    /// The maximum number of claims or subscriptions has been reached.
    Full { limit: usize },
}

/// The state that the nodes of a site replicate with Raft.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteState {
    /// The group's bootstrap time and the bootstrapping node's Raft ID, or `None` until they are committed.
    pub founded: Option<(WallMs, u64)>,
    /// The next unallocated serial number of each year.
    pub next_serials: BTreeMap<u16, u64>,
    /// The claims by alert, possibly including expired ones.
    pub claims: BTreeMap<RecordId, Claim>,
    /// The subscriptions by name.
    pub subscriptions: BTreeMap<String, Subscription>,
    last_generation: u64,
    last_token: u64,
}

impl SiteState {
    /// Returns the claim on `alert`, unless there is none or it has expired at `now`.
    #[must_use]
    pub fn claim(&self, alert: RecordId, now: WallMs) -> Option<&Claim> {
        self.claims.get(&alert).filter(|claim| claim.until > now)
    }

    /// Applies `command` deterministically and returns its outcome.
    pub fn apply(&mut self, command: Command) -> Outcome {
        match command {
            Command::Found { at, by } => {
                self.founded.get_or_insert((at, by));
                Outcome::Done
            }
            Command::LeaseSerials { year, count, from } => {
                let next = self.next_serials.entry(year).or_insert(1);
                let first = from.max(*next);
                *next = first.saturating_add(u64::from(count));
                Outcome::Serials { first }
            }
            Command::Claim { alert, by, node, at, takes_over } => self.apply_claim(alert, by, node, at, takes_over),
            Command::Release { alert, token } => {
                let is_held = self.claims.get(&alert).is_some_and(|claim| claim.token == token);
                if is_held && self.claims.remove(&alert).is_some() { Outcome::Done } else { Outcome::Unknown }
            }
            Command::Subscribe { name, new } => {
                if !self.subscriptions.contains_key(&name) && self.subscriptions.len() >= SUBSCRIPTIONS_MAX {
                    return Outcome::Full { limit: SUBSCRIPTIONS_MAX };
                }
                self.last_generation = (self.last_generation + 1).max(new.generation);
                let new = Subscription { generation: self.last_generation, ..*new };
                Outcome::Subscription(Box::new(self.subscriptions.entry(name).or_insert(new).clone()))
            }
            Command::Acknowledge { name, generation, place: position, report } => {
                let Some(known) = self.subscriptions.get_mut(&name).filter(|known| known.generation == generation)
                else {
                    return Outcome::Unknown;
                };
                // Keep the previous portable cursor if there is no new one: an earlier position is better than none.
                let portable = position.portable.or_else(|| known.place.portable.take());
                (known.place, known.report) = (StreamPosition { portable, ..position }, report);
                Outcome::Subscription(Box::new(known.clone()))
            }
            Command::Change { name, change } => {
                self.change(name, change).map_or(Outcome::Unknown, |changed| Outcome::Subscription(Box::new(changed)))
            }
        }
    }

    fn change(&mut self, name: String, change: SubscriptionChange) -> Option<Subscription> {
        let known = self.subscriptions.get_mut(&name)?;
        match change {
            SubscriptionChange::Settings(settings) => known.settings = settings,
            SubscriptionChange::Paused(reason) => known.paused = reason,
            SubscriptionChange::Place(position) => known.place = position,
            SubscriptionChange::ClearReport => known.report.clear(),
            SubscriptionChange::Remove => return self.subscriptions.remove(&name),
        }
        self.last_generation += 1;
        known.generation = self.last_generation;
        Some(known.clone())
    }

    fn apply_claim(
        &mut self,
        alert: RecordId,
        by: String,
        node: String,
        at: WallMs,
        takes_over: Option<u64>,
    ) -> Outcome {
        let until = WallMs(at.0.saturating_add(CLAIM_MS));
        if let Some(current) = self.claims.get_mut(&alert).filter(|current| current.until > at) {
            if current.by == by {
                current.until = until.max(current.until);
                return Outcome::Claimed(current.clone());
            }
            if takes_over != Some(current.token) {
                return Outcome::Held(current.clone());
            }
        } else if self.claims.len() >= CLAIMS_MAX {
            self.claims.retain(|_, claim| claim.until > at);
            if self.claims.len() >= CLAIMS_MAX {
                return Outcome::Full { limit: CLAIMS_MAX };
            }
        }
        // Use the time as a lower bound, so that fencing tokens keep increasing even if the Raft group loses its state
        // and is bootstrapped again.
        self.last_token = (self.last_token + 1).max(at.0);
        let claim = Claim { by, node, since: at, until, token: self.last_token };
        self.claims.insert(alert, claim.clone());
        Outcome::Claimed(claim)
    }

    /// Converts this state into commands that recreate it in another group.
    pub(crate) fn into_commands(self) -> Vec<Command> {
        let serials = self.next_serials.into_iter().map(|(year, from)| Command::LeaseSerials { year, count: 0, from });
        let mut claims: Vec<_> = self.claims.into_iter().collect();
        claims.sort_by_key(|(_, claim)| claim.token);
        let claims = claims.into_iter().map(|(alert, Claim { by, node, until, .. })| {
            // Date the claim at its last renewal, so that its expiry time is preserved.
            Command::Claim { alert, by, node, at: WallMs(until.0.saturating_sub(CLAIM_MS)), takes_over: None }
        });
        let subscriptions =
            self.subscriptions.into_iter().map(|(name, known)| Command::Subscribe { name, new: Box::new(known) });
        serials.chain(claims).chain(subscriptions).collect()
    }
}

#[cfg(test)]
mod tests {
    use vatra_model::codec;
    use vatra_model::limits::FRAME_INFLATED_BYTES_MAX;

    use super::*;

    const ALERT: RecordId = RecordId([1; 16]);

    fn claim(by: &str, at: u64, takes_over: Option<u64>) -> Command {
        Command::Claim { alert: ALERT, by: by.into(), node: "ua-1".into(), at: WallMs(at), takes_over }
    }

    #[test]
    fn claim_is_exclusive_until_takeover_release_or_expiry() {
        let mut state = SiteState::default();
        let Outcome::Claimed(first) = state.apply(claim("olena", 1_000, None)) else {
            panic!("an unclaimed alert can be claimed")
        };
        assert_eq!(state.apply(claim("taras", 2_000, None)), Outcome::Held(first.clone()));
        let Outcome::Claimed(renewed) = state.apply(claim("olena", 3_000, None)) else {
            panic!("the holder can renew the claim")
        };
        assert_eq!((renewed.token, renewed.since, renewed.until), (first.token, first.since, WallMs(3_000 + CLAIM_MS)));

        let Outcome::Claimed(takeover) = state.apply(claim("taras", 4_000, Some(first.token))) else {
            panic!("the current token allows a takeover")
        };
        assert!(takeover.token > first.token);
        assert_eq!(
            state.apply(claim("olena", 5_000, Some(first.token))),
            Outcome::Held(takeover.clone()),
            "a stale token does not allow a takeover"
        );
        assert_eq!(state.apply(Command::Release { alert: ALERT, token: first.token }), Outcome::Unknown);

        let end = takeover.until.0;
        assert!(state.claim(ALERT, WallMs(end - 1)).is_some() && state.claim(ALERT, WallMs(end)).is_none());
        let Outcome::Claimed(next) = state.apply(claim("olena", end, None)) else {
            panic!("an expired claim can be replaced")
        };
        assert_eq!(state.apply(Command::Release { alert: ALERT, token: next.token }), Outcome::Done);
        assert_eq!(state.claim(ALERT, WallMs(end)), None);
    }

    #[test]
    fn serial_numbers_are_never_allocated_twice() {
        let mut state = SiteState::default();
        let mut lease = |year, count, from| match state.apply(Command::LeaseSerials { year, count, from }) {
            Outcome::Serials { first } => first,
            other => panic!("{other:?}"),
        };
        assert_eq!([lease(2026, 16, 0), lease(2026, 16, 0), lease(2027, 16, 0)], [1, 17, 1]);
        assert_eq!([lease(2026, 0, 500), lease(2026, 16, 0), lease(2026, 1, 100)], [500, 500, 516]);
    }

    #[test]
    fn subscription_keeps_position_and_ignores_stale_acknowledgement() {
        let mut state = SiteState::default();
        let position = |cursor: &str, portable: Option<&str>| StreamPosition {
            cursor: cursor.into(),
            portable: portable.map(str::to_owned),
            at: WallMs(1),
        };
        let subscribe = |position| Command::Subscribe {
            name: "siem".into(),
            new: Box::new(Subscription { place: position, ..Subscription::default() }),
        };
        let acknowledge = |position| Command::Acknowledge {
            name: "siem".into(),
            generation: 1,
            place: position,
            report: String::new(),
        };
        for command in [
            subscribe(position("a.5", Some("p5"))),
            acknowledge(position("a.9", None)),
            subscribe(position("b.1", None)),
        ] {
            state.apply(command);
        }
        assert_eq!(state.subscriptions["siem"].place, position("a.9", Some("p5")));
        state.apply(Command::Change { name: "siem".into(), change: SubscriptionChange::Place(position("a.0", None)) });
        assert_eq!(state.apply(acknowledge(position("a.10", None))), Outcome::Unknown);
        assert_eq!(state.subscriptions["siem"].place, position("a.0", None));
    }

    #[test]
    fn state_transfers_to_new_group() {
        let (mut old, mut new) = (SiteState::default(), SiteState::default());
        old.apply(Command::LeaseSerials { year: 2026, count: 142, from: 0 });
        old.apply(claim("olena", 1_000, None));
        old.apply(Command::Subscribe { name: "siem".into(), new: Box::default() });
        for command in old.clone().into_commands() {
            new.apply(command);
        }
        assert_eq!(
            (new.next_serials, new.claims, new.subscriptions),
            (old.next_serials, old.claims, old.subscriptions)
        );
    }

    #[test]
    fn maximal_state_fits_in_one_frame() {
        let mut state = SiteState::default();
        let name = |number: usize| format!("{number:0>width$}", width = NAME_BYTES_MAX);
        for number in 0..=CLAIMS_MAX {
            let alert = RecordId(u128::try_from(number).unwrap().to_be_bytes());
            let (by, node, at) = (name(number), name(0), WallMs(1_800_000_000_000));
            let outcome = state.apply(Command::Claim { alert, by, node, at, takes_over: None });
            assert_eq!(matches!(outcome, Outcome::Claimed(_)), number < CLAIMS_MAX, "{number}: {outcome:?}");
        }
        let text = "x".repeat(CURSOR_BYTES_MAX);
        for number in 0..=SUBSCRIPTIONS_MAX {
            let position =
                StreamPosition { cursor: name(0), portable: Some(text.clone()), at: WallMs(1_800_000_000_000) };
            let (settings, report) = ("x".repeat(SETTINGS_BYTES_MAX), "x".repeat(REPORT_BYTES_MAX));
            let new =
                Box::new(Subscription { settings, paused: Some(name(0)), generation: 0, place: position, report });
            let outcome = state.apply(Command::Subscribe { name: name(number), new });
            assert_eq!(matches!(outcome, Outcome::Subscription(_)), number < SUBSCRIPTIONS_MAX, "{number}");
        }
        assert!(codec::encode_serde(&state).len() < FRAME_INFLATED_BYTES_MAX / 8 * 7);
    }
}
