//! Requests of a peer: it is owed what it wants, within its share of our answers.

use vatra_model::NodeKey;
use vatra_model::limits::ENTRY_BYTES_MAX;
use vatra_model::wire::{Message, Want, WantClasses};

use super::{BUDGET_MAX, BUDGET_MIN};
use crate::input::{Effect, Event, Now, Reject};
use crate::log::LogState;
use crate::replica::Replica;

/// A peer that asked within this time counts as one that shares our answers, in milliseconds.
const REQUESTER_WINDOW_MS: u64 = 10_000;

/// Statements that go ahead of one answer.
const STATEMENTS_AHEAD_MAX: usize = 4;

impl Replica {
    /// Gives a peer the statements without which it would refuse what it asks for, once on each link.
    fn serve_statements(&mut self, key: NodeKey, want: &Want, effects: &mut Vec<Effect>) {
        let (Some(state), Some(peer)) = (self.logs.get(&want.log), self.peers.get_mut(&key)) else { return };
        let needed = state.removals.needed_for(want.log, want.from, want.to).map(|by| (by.log, by.seq.0));
        let is_missing =
            |(log, seq): &(_, u64)| peer.heights.of(log) <= *seq && peer.outgoing.statements.insert((*log, *seq));
        for (log, from) in needed.filter(is_missing).take(STATEMENTS_AHEAD_MAX) {
            let want = Want {
                request: u32::MAX,
                log,
                from,
                to: from.saturating_add(1),
                classes: WantClasses::Urgent,
                budget: BUDGET_MAX,
            };
            effects.push(Effect::Serve { peer: key, want });
        }
    }

    /// Owes a peer what it wants, as far as it is durable here and the peer's share of our answers goes. Past
    /// that it is told at once that there is more, and asks again later.
    pub(super) fn serve(
        &mut self,
        now: Now,
        peer: NodeKey,
        want: Want,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        // Heights tell nothing of entries beyond a gap, but who has lost one asks for it.
        let last_ahead = |state: &LogState| state.ahead_last().map_or(0, |seq| seq.saturating_add(1));
        let durable = self.logs.get(&want.log).map_or(0, |state| state.durable().height.max(last_ahead(state)));
        if want.from > want.to {
            return Err(Reject::Malformed {
                what: "want",
                detail: format!("range {} to {} is reversed", want.from, want.to),
            });
        }
        let to = want.to.min(durable);
        let want = Want { from: want.from.min(to), to, budget: want.budget.clamp(BUDGET_MIN, BUDGET_MAX), ..want };
        let bytes_max = u64::from(want.budget).min((want.to - want.from).saturating_mul(ENTRY_BYTES_MAX as u64));
        let cache = &mut self.peers.cache;
        let requesters = cache.requester_count(now.mono, REQUESTER_WINDOW_MS);
        match cache.rate_limiter(peer, now.mono).admit_response(now.mono, bytes_max, requesters) {
            Ok(()) => {
                self.serve_statements(peer, &want, effects);
                effects.push(Effect::Serve { peer, want });
            }
            Err(reject) => {
                let message = Message::Done { request: want.request, more: true };
                effects.push(Effect::Send { peer, message });
                effects.push(Effect::Event(Event::Rejected { peer: Some(peer), reject }));
            }
        }
        Ok(())
    }
}
