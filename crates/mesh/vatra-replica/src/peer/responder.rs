//! The serving side of catch-up: validates and rate-limits range requests from peers.

use vatra_protocol::NodeKey;
use vatra_protocol::limits::ENTRY_BYTES_MAX;
use vatra_protocol::wire::{Message, Want, WantClasses};

use super::{BUDGET_MAX, BUDGET_MIN, Peer};
use crate::fetch::omits_keys;
use crate::input::{Effect, Event, Now, Reject};
use crate::log::LogState;
use crate::replica::Replica;

/// Time after a request for which a peer counts towards sharing the response rate, in milliseconds.
const REQUESTER_WINDOW_MS: u64 = 10_000;

/// The request ID of a response that is sent before the peer asks for it.
pub(crate) const AHEAD_OF_REQUEST: u32 = u32::MAX;

/// Maximum number of statement entries sent ahead of one response.
const STATEMENTS_AHEAD_MAX: usize = 4;

impl Peer {
    /// Sends up to `count_max` of the erasure and pruning statements that this peer, whose key is `key`, needs to accept
    /// the range `want` of the log `state`. Each is sent once per link. Returns whether any was sent.
    pub(crate) fn send_statements(
        &mut self,
        key: NodeKey,
        state: &LogState,
        want: &Want,
        count_max: usize,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let needed = state
            .removals
            .needed_for(want.log, want.from, want.to)
            .map(|by| (by.log, by.seq.0));

        let mut sent = 0;
        for (log, from) in needed {
            if sent == count_max {
                break;
            }

            let is_stored = from < self.heights.of(&log);
            if is_stored || self.outgoing.statements.contains(&(log, from)) {
                continue;
            }

            self.outgoing.statements.insert((log, from));
            sent += 1;

            let want = Want {
                request: AHEAD_OF_REQUEST,
                log,
                from,
                to: from.saturating_add(1),
                classes: WantClasses::Expedited,
                budget: BUDGET_MAX,
            };
            effects.push(Effect::Serve {
                peer: key,
                want,
                omits_keys: false,
            });
        }

        sent > 0
    }
}

impl Replica {
    /// Serves the durable part of a requested range.
    ///
    /// A peer over its rate limit immediately gets `Done` with `more` set, and retries later.
    pub(super) fn serve(
        &mut self,
        now: Now,
        peer: NodeKey,
        want: Want,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        // Serve past the contiguous height too: a peer that is repairing an entry may need one that we store beyond a
        // gap.
        let last_ahead =
            |state: &LogState| state.ahead_last().map_or(0, |seq| seq.saturating_add(1));
        let durable = self
            .logs
            .get(&want.log)
            .map_or(0, |state| state.durable().height.max(last_ahead(state)));

        if want.from > want.to {
            return Err(Reject::Malformed {
                what: "want",
                detail: format!("range {} to {} is reversed", want.from, want.to),
            });
        }

        let to = want.to.min(durable);
        let want = Want {
            from: want.from.min(to),
            to,
            budget: want.budget.clamp(BUDGET_MIN, BUDGET_MAX),
            ..want
        };

        // The driver reads the entries later, so their size is unknown here. Charge the most that they can be.
        let bytes_max = u64::from(want.budget)
            .min((want.to - want.from).saturating_mul(ENTRY_BYTES_MAX as u64));
        let cache = &mut self.peers.cache;
        let requesters = cache.requester_count(now.mono, REQUESTER_WINDOW_MS);
        let admission = cache
            .rate_limiter(peer, now.mono)
            .admit_response(now.mono, bytes_max, requesters);
        if let Err(reject) = admission {
            let message = Message::Done {
                request: want.request,
                more: true,
            };
            effects.push(Effect::Send { peer, message });
            effects.push(Effect::Event(Event::Rejected {
                peer: Some(peer),
                reject,
            }));
            return Ok(());
        }

        self.respond(peer, want, effects);
        Ok(())
    }

    /// Sends a range to a peer, after the statements that it needs to accept the range.
    pub(crate) fn respond(&mut self, peer: NodeKey, want: Want, effects: &mut Vec<Effect>) {
        if let Some(state) = self.logs.get(&want.log)
            && let Some(requester) = self.peers.get_mut(&peer)
        {
            requester.send_statements(peer, state, &want, STATEMENTS_AHEAD_MAX, effects);
        }

        let requester = self.peers.get(&peer);
        let omits_keys = requester.is_some_and(|it| omits_keys(it, &want));
        effects.push(Effect::Serve {
            peer,
            want,
            omits_keys,
        });
    }
}
