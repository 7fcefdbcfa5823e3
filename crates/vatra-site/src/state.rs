//! The state that a group agrees on. The same commands in the same order make the same state at every node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_model::{RecordId, WallMs};

/// How long a claim holds unless it is made again: a shift.
pub const CLAIM_MS: u64 = 12 * 3_600_000;
/// Claims at a time.
pub const CLAIMS_MAX: usize = 3_000;
/// Named subscriptions, sinks among them.
pub const SUBSCRIPTIONS_MAX: usize = 100;
/// Bytes of a subscription's settings.
pub const SETTINGS_BYTES_MAX: usize = 6 * 1024;
/// Bytes of what a sink reports with its place.
pub const REPORT_BYTES_MAX: usize = 5 * 1024;
/// Bytes of a name: of whoever claims, of a node, of a reader.
pub const NAME_BYTES_MAX: usize = 64;
/// Bytes of a place in the stream, in each of its two forms.
pub const CURSOR_BYTES_MAX: usize = 16 * 1024;

/// Who has an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The person or desk.
    pub by: String,
    /// The node at which it was claimed.
    pub node: String,
    /// Since when.
    pub since: WallMs,
    /// Until when, unless it is claimed again.
    pub until: WallMs,
    /// Grows with every new claim of the site: whoever acts on a claim can tell an old one by it.
    pub token: u64,
}

/// A subscription with a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Its filter and who gets the events; the text means nothing here.
    pub settings: String,
    /// Why nothing is delivered, if that is so.
    pub paused: Option<String>,
    /// Grows with every change. Whoever delivers starts anew then, and what it acknowledges from before does not count.
    pub generation: u64,
    /// How far it has come.
    pub place: StreamPosition,
    /// What a sink said last of its failures; the text means nothing here.
    pub report: String,
}

/// What can be done to a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionChange {
    /// It gets other settings and keeps its place.
    Settings(String),
    /// It pauses for a reason, or goes on.
    Paused(Option<String>),
    /// It goes on at another place.
    Place(StreamPosition),
    /// It forgets what it has reported.
    ClearReport,
    /// It ends.
    Remove,
}

/// How far a subscription has come. Both texts mean nothing here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPosition {
    /// A cursor of the node at which it read last.
    pub cursor: String,
    /// The same or an earlier place as every node understands it.
    pub portable: Option<String>,
    /// When it said so.
    pub at: WallMs,
}

/// What a group can be asked to do. Each may come twice, when a leader is lost before it answers, and then does no harm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Command {
    /// Names a new group: when two meet, the older one stays.
    Found { at: WallMs, by: u64 },
    /// Gives out numbers of a year.
    LeaseSerials {
        year: u16,
        count: u32,
        /// Lower ones may have been given out by a group before this one.
        from: u64,
    },
    /// Takes an alert, or renews a claim of one's own.
    Claim {
        alert: RecordId,
        by: String,
        node: String,
        at: WallMs,
        /// The claim of somebody else that may be ended for it.
        takes_over: Option<u64>,
    },
    /// Lets go of an alert, if the claim is still that one.
    Release { alert: RecordId, token: u64 },
    /// Adds a subscription, unless there is one of this name.
    Subscribe { name: String, new: Box<Subscription> },
    /// A subscriber has everything up to a place.
    Acknowledge { name: String, generation: u64, place: StreamPosition, report: String },
    /// Changes a subscription.
    Change { name: String, change: SubscriptionChange },
}

/// What became of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Outcome {
    /// It is done.
    Done,
    /// The numbers from here on are the caller's.
    Serials { first: u64 },
    /// The caller has the alert.
    Claimed(Claim),
    /// Somebody else has it.
    Held(Claim),
    /// The subscription as it is now, or was before it ended.
    Subscription(Box<Subscription>),
    /// There is no such claim or reader, or no longer.
    Unknown,
    /// There are as many as there may be.
    Full { limit: usize },
}

/// What the nodes of a site agree on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteState {
    /// When the group was founded, and by whom; `None` before anything is agreed on.
    pub founded: Option<(WallMs, u64)>,
    /// The next number of each year.
    pub next_serials: BTreeMap<u16, u64>,
    /// Who has what; a claim may have run out.
    pub claims: BTreeMap<RecordId, Claim>,
    /// Subscriptions by name.
    pub subscriptions: BTreeMap<String, Subscription>,
    last_generation: u64,
    last_token: u64,
}

impl SiteState {
    /// Who has an alert at this time.
    #[must_use]
    pub fn claim(&self, alert: RecordId, now: WallMs) -> Option<&Claim> {
        self.claims.get(&alert).filter(|claim| claim.until > now)
    }

    /// Does what a command says.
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
                // An earlier place that every node understands is better than none.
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
        // Never below the time, so that tokens go on growing in a group that was founded anew.
        self.last_token = (self.last_token + 1).max(at.0);
        let claim = Claim { by, node, since: at, until, token: self.last_token };
        self.claims.insert(alert, claim.clone());
        Outcome::Claimed(claim)
    }

    /// The commands that bring what is agreed on here into another group.
    pub(crate) fn into_commands(self) -> Vec<Command> {
        let serials = self.next_serials.into_iter().map(|(year, from)| Command::LeaseSerials { year, count: 0, from });
        let mut claims: Vec<_> = self.claims.into_iter().collect();
        claims.sort_by_key(|(_, claim)| claim.token);
        let claims = claims.into_iter().map(|(alert, Claim { by, node, until, .. })| {
            // As of its last renewal, so that it ends when it would have.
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
