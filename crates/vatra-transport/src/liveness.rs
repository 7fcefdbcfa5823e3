//! Notices a peer of which nothing is heard any more. Sans-IO.
//!
//! Whatever the peer sends counts. Once none has come for a while, a datagram asks for one: QUIC acknowledges it, and
//! asks again by itself if it was lost. So one question and its answer show both ends that the link works, and a busy link
//! carries none. QUIC's own idle time would take twice as long where one direction fails, because it ends without a word.

use std::time::Duration;

/// Time between two looks at a link.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Silence after which the end that dialled asks for a sign. The other one waits half as long again, so that one of them does.
const ASK_AFTER: Duration = Duration::from_secs(1);
/// The same on a thin line, where each packet counts.
const ASK_AFTER_THIN: Duration = Duration::from_millis(2_200);

/// Round trips from which on a line is taken for thin: that of a satellite in a high orbit takes half a second.
pub const THIN_ROUND_TRIP: Duration = Duration::from_millis(400);

/// Silence at which a link ends at the earliest, and what it must have beyond a question and four round trips: time for
/// two more questions.
const SILENT_AFTER: Duration = Duration::from_millis(2_200);
const SPARE: Duration = Duration::from_millis(400);

/// What a look comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Look {
    /// There is nothing to do.
    Wait,
    /// A datagram is to be sent.
    Ask,
    /// The peer has been silent for so long: the link is to end.
    Silent(Duration),
}

/// How long one peer has been silent.
#[derive(Debug)]
pub(crate) struct Silence {
    dialed_by_us: bool,
    /// What had come at the last look.
    packets: u64,
    silence: Duration,
    has_asked: bool,
    is_thin: bool,
    silent_after: Duration,
}

impl Silence {
    pub(crate) fn new(dialed_by_us: bool) -> Silence {
        Silence {
            dialed_by_us,
            packets: 0,
            silence: Duration::ZERO,
            has_asked: false,
            is_thin: false,
            silent_after: SILENT_AFTER,
        }
    }

    /// Whether the peer was heard so lately that it cannot have given the link up.
    pub(crate) fn is_short(&self) -> bool {
        self.silence * 3 < self.silent_after * 2
    }

    /// Whether the peer is asked early, because another is asked now. So all links of a node come to ask at one moment, and
    /// it wakes up once for all of them. A thin line keeps to its own time.
    pub(crate) fn asks_along(&mut self) -> bool {
        let asks = self.dialed_by_us && !self.is_thin && !self.has_asked && self.silence >= ASK_AFTER / 2;
        self.has_asked |= asks;
        asks
    }

    /// Looks at how much has come so far, after some time. The shortest round trip tells what kind of line it is,
    /// the present one how long an answer may take.
    pub(crate) fn look(&mut self, after: Duration, packets: u64, shortest: Duration, present: Duration) -> Look {
        self.is_thin = shortest >= THIN_ROUND_TRIP;
        let ask_after = if self.is_thin { ASK_AFTER_THIN } else { ASK_AFTER };
        self.silent_after = SILENT_AFTER.max(ask_after + 4 * present + SPARE);
        if packets != self.packets {
            (self.packets, self.silence, self.has_asked) = (packets, Duration::ZERO, false);
            return Look::Wait;
        }
        // A process that was itself suspended or starved for seconds must not blame its peers.
        self.silence += after.min(LOOK_EVERY * 2);
        if self.silence >= self.silent_after {
            return Look::Silent(self.silence);
        }
        let patience = if self.dialed_by_us { ask_after } else { ask_after + ask_after / 2 };
        if self.has_asked || self.silence < patience {
            return Look::Wait;
        }
        self.has_asked = true;
        Look::Ask
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// What is asked and when it ends, in milliseconds from the last packet on.
    fn of_a_dead_link(dialed_by_us: bool, rtt_ms: u32) -> (Vec<u128>, u128) {
        let mut silence = Silence::new(dialed_by_us);
        let (mut at, mut asked) = (Duration::ZERO, Vec::new());
        assert_eq!(silence.look(LOOK_EVERY, 7, rtt_ms * MS, rtt_ms * MS), Look::Wait);
        loop {
            at += LOOK_EVERY;
            match silence.look(LOOK_EVERY, 7, rtt_ms * MS, rtt_ms * MS) {
                Look::Wait => {}
                Look::Ask => asked.push(at.as_millis()),
                Look::Silent(silence) => {
                    assert_eq!(silence, at);
                    return (asked, at.as_millis());
                }
            }
        }
    }

    #[test]
    fn a_dead_link_is_asked_once_and_ends_in_time() {
        assert_eq!(of_a_dead_link(true, 1), (vec![1_000], 2_200));
        assert_eq!(of_a_dead_link(false, 1), (vec![1_600], 2_200));
        assert_eq!(of_a_dead_link(true, 300), (vec![1_000], 2_600));
        assert_eq!(of_a_dead_link(true, 600), (vec![2_200], 5_000));
        assert_eq!(of_a_dead_link(false, 600), (vec![3_400], 5_000));
    }

    #[test]
    fn any_packet_is_a_sign_of_life() {
        let mut silence = Silence::new(true);
        for packets in 1..100 {
            for _ in 0..4 {
                assert_eq!(silence.look(LOOK_EVERY, packets, MS, MS), Look::Wait, "nobody asks on a busy link");
            }
            assert!(silence.is_short());
        }
        for _ in 0..4 {
            silence.look(2 * LOOK_EVERY, 99, MS, MS);
        }
        assert!(!silence.is_short());
    }

    #[test]
    fn a_link_that_is_half_due_asks_along_once_unless_it_is_thin() {
        let asks_along = |dialed_by_us, rtt_ms: u32, looks| {
            let mut silence = Silence::new(dialed_by_us);
            (0..=looks).for_each(|_| assert_eq!(silence.look(LOOK_EVERY, 7, rtt_ms * MS, rtt_ms * MS), Look::Wait));
            [silence.asks_along(), silence.asks_along()]
        };
        assert_eq!(asks_along(true, 1, 3), [true, false]);
        for (dialed_by_us, rtt_ms, looks) in [(true, 1, 2), (false, 1, 3), (true, 600, 9)] {
            assert_eq!(asks_along(dialed_by_us, rtt_ms, looks), [false, false]);
        }
    }

    #[test]
    fn our_own_suspension_is_not_the_peers_silence() {
        let mut silence = Silence::new(true);
        silence.look(LOOK_EVERY, 1, MS, MS);
        assert_eq!(silence.look(Duration::from_secs(60), 1, MS, MS), Look::Wait);
        assert_eq!(silence.look(LOOK_EVERY, 2, MS, MS), Look::Wait);
    }
}
