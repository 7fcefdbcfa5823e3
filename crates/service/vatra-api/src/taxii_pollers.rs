//! Resumption of TAXII clients that come from another node of the site.
//!
//! Each node dates objects by their arrival, so a sibling's date says nothing about what a client has of this node's
//! objects. A date has no room for the name of its node. The node therefore remembers how far it has served each client,
//! and continues from there if the client presents a later date.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use vatra_protocol::WallMs;
use vatra_schema::view::WallUs;

/// Maximum number of clients that are remembered. A forgotten one may receive its collection again.
const POLLERS_MAX: usize = 10_000;

/// The clients that have polled this node since it started, by the key of their query.
#[derive(Default)]
pub(crate) struct Pollers(Mutex<BTreeMap<u64, Poller>>);

#[derive(Clone, Copy)]
struct Poller {
    /// The `added_after` of its last request.
    presented: WallUs,
    /// The date after which that request has continued.
    resumed: WallUs,
    /// The date up to which this node has served it.
    served: WallUs,
}

impl Pollers {
    /// Returns the date after which to continue for the client `key`, which has `presented` an `added_after`.
    pub(crate) fn resume(
        &self,
        key: u64,
        presented: WallUs,
        served_before_start: WallMs,
    ) -> WallUs {
        // The dates of objects use the microseconds, so one without them is a period that the client has chosen.
        let is_chosen = presented == WallUs::new(presented.to_ms(), 0);

        let mut pollers = self.0.lock();
        let resumed = match pollers.get(&key) {
            _ if is_chosen => presented,
            // The client asks for a further page, or has lost the response.
            Some(known) if known.presented == presented => known.resumed,
            Some(known) => presented.min(known.served),
            None if presented.to_ms() <= served_before_start => presented,
            None => WallUs(0),
        };

        if pollers.len() == POLLERS_MAX && !pollers.contains_key(&key) {
            pollers.pop_first();
        }
        let poller = Poller {
            presented,
            resumed,
            served: resumed,
        };
        pollers.insert(key, poller);
        resumed
    }

    /// Records that the client `key` receives a page whose last object has the date `last`.
    pub(crate) fn record_served(&self, key: u64, last: WallUs) {
        if let Some(poller) = self.0.lock().get_mut(&key) {
            poller.served = last;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn date(ms: u64) -> WallUs {
        WallUs::new(WallMs(ms), 950)
    }

    #[test]
    fn client_continues_where_this_node_has_left_it() {
        let pollers = Pollers::default();
        let resume = |presented| pollers.resume(1, presented, WallMs(10));

        for _ in 0..2 {
            assert_eq!(
                resume(date(50)),
                WallUs(0),
                "a sibling's date, and its repetition"
            );
            pollers.record_served(1, date(40));
        }

        assert_eq!(resume(date(40)), date(40));
        assert_eq!(resume(date(90)), date(40), "a return from a sibling");
        assert_eq!(resume(date(20)), date(20));
    }

    #[test]
    fn chosen_date_and_date_from_before_a_restart_are_kept() {
        let pollers = Pollers::default();
        let chosen = WallUs::new(WallMs(50), 0);

        assert_eq!(pollers.resume(1, chosen, WallMs(10)), chosen);
        assert_eq!(pollers.resume(2, date(10), WallMs(10)), date(10));
    }

    #[test]
    fn number_of_clients_is_bounded() {
        let pollers = Pollers::default();
        for key in 0..=POLLERS_MAX as u64 {
            pollers.resume(key, date(1), WallMs(0));
        }
        assert_eq!(pollers.0.lock().len(), POLLERS_MAX);
    }
}
