//! Notices a peer of which nothing is heard any more. Sans-IO.
//!
//! Whatever the peer sends counts. Once none has come for a while, a datagram asks for one: QUIC acknowledges it, and
//! asks again by itself if it was lost. So one question and its answer show both ends that the link works, and a busy link
//! carries none. QUIC's own idle time would take twice as long where one direction fails, because it ends without a word.

use std::time::Duration;

/// Time between two looks at a link.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Silence after which the end that dialled asks for a sign. The other one waits half as long again, so that one of them does.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// The same on a thin line, where each packet counts.
const PROBE_AFTER_LOW_BANDWIDTH: Duration = Duration::from_millis(2_200);

/// Round trips from which on a line is taken for thin: that of a satellite in a high orbit takes half a second.
pub const LOW_BANDWIDTH_RTT: Duration = Duration::from_millis(400);

/// Silence at which a link ends at the earliest, and what it must have beyond a question and four round trips: time for
/// two more questions.
const TIMEOUT_MIN: Duration = Duration::from_millis(2_200);
const TIMEOUT_MARGIN: Duration = Duration::from_millis(400);

/// What a look comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LivenessAction {
    /// There is nothing to do.
    Wait,
    /// A datagram is to be sent.
    Probe,
    /// The peer has been silent for so long: the link is to end.
    TimedOut(Duration),
}

/// How long one peer has been silent.
#[derive(Debug)]
pub(crate) struct LivenessMonitor {
    dialed_by_us: bool,
    /// What had come at the last look.
    packets: u64,
    silence: Duration,
    has_probed: bool,
    is_low_bandwidth: bool,
    timeout: Duration,
}

impl LivenessMonitor {
    pub(crate) fn new(dialed_by_us: bool) -> LivenessMonitor {
        LivenessMonitor {
            dialed_by_us,
            packets: 0,
            silence: Duration::ZERO,
            has_probed: false,
            is_low_bandwidth: false,
            timeout: TIMEOUT_MIN,
        }
    }

    /// Whether the peer was heard so lately that it cannot have given the link up.
    pub(crate) fn is_recently_seen(&self) -> bool {
        self.silence * 3 < self.timeout * 2
    }

    /// Whether the peer is asked early, because another is asked now. So all links of a node come to ask at one moment, and
    /// it wakes up once for all of them. A thin line keeps to its own time.
    pub(crate) fn probe_early(&mut self) -> bool {
        let should_probe =
            self.dialed_by_us && !self.is_low_bandwidth && !self.has_probed && self.silence >= PROBE_AFTER / 2;
        self.has_probed |= should_probe;
        should_probe
    }

    /// Looks at how much has come so far, after some time. The shortest round trip tells what kind of line it is,
    /// the present one how long an answer may take.
    pub(crate) fn check(
        &mut self,
        elapsed: Duration,
        packets: u64,
        min_rtt: Duration,
        rtt: Duration,
    ) -> LivenessAction {
        self.is_low_bandwidth = min_rtt >= LOW_BANDWIDTH_RTT;
        let probe_after = if self.is_low_bandwidth { PROBE_AFTER_LOW_BANDWIDTH } else { PROBE_AFTER };
        self.timeout = TIMEOUT_MIN.max(probe_after + 4 * rtt + TIMEOUT_MARGIN);
        if packets != self.packets {
            (self.packets, self.silence, self.has_probed) = (packets, Duration::ZERO, false);
            return LivenessAction::Wait;
        }
        // A process that was itself suspended or starved for seconds must not blame its peers.
        self.silence += elapsed.min(CHECK_INTERVAL * 2);
        if self.silence >= self.timeout {
            return LivenessAction::TimedOut(self.silence);
        }
        let probe_delay = if self.dialed_by_us { probe_after } else { probe_after + probe_after / 2 };
        if self.has_probed || self.silence < probe_delay {
            return LivenessAction::Wait;
        }
        self.has_probed = true;
        LivenessAction::Probe
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// What is asked and when it ends, in milliseconds from the last packet on.
    fn simulate_dead_link(dialed_by_us: bool, rtt_ms: u32) -> (Vec<u128>, u128) {
        let mut silence = LivenessMonitor::new(dialed_by_us);
        let (mut at, mut probes) = (Duration::ZERO, Vec::new());
        assert_eq!(silence.check(CHECK_INTERVAL, 7, rtt_ms * MS, rtt_ms * MS), LivenessAction::Wait);
        loop {
            at += CHECK_INTERVAL;
            match silence.check(CHECK_INTERVAL, 7, rtt_ms * MS, rtt_ms * MS) {
                LivenessAction::Wait => {}
                LivenessAction::Probe => probes.push(at.as_millis()),
                LivenessAction::TimedOut(silence) => {
                    assert_eq!(silence, at);
                    return (probes, at.as_millis());
                }
            }
        }
    }

    #[test]
    fn dead_link_is_probed_once_and_times_out() {
        assert_eq!(simulate_dead_link(true, 1), (vec![1_000], 2_200));
        assert_eq!(simulate_dead_link(false, 1), (vec![1_600], 2_200));
        assert_eq!(simulate_dead_link(true, 300), (vec![1_000], 2_600));
        assert_eq!(simulate_dead_link(true, 600), (vec![2_200], 5_000));
        assert_eq!(simulate_dead_link(false, 600), (vec![3_400], 5_000));
    }

    #[test]
    fn any_packet_resets_silence() {
        let mut silence = LivenessMonitor::new(true);
        for packets in 1..100 {
            for _ in 0..4 {
                assert_eq!(
                    silence.check(CHECK_INTERVAL, packets, MS, MS),
                    LivenessAction::Wait,
                    "a busy link must not be probed"
                );
            }
            assert!(silence.is_recently_seen());
        }
        for _ in 0..4 {
            silence.check(2 * CHECK_INTERVAL, 99, MS, MS);
        }
        assert!(!silence.is_recently_seen());
    }

    #[test]
    fn early_probe_is_sent_once_by_dialler_except_on_low_bandwidth_link() {
        let probes_early = |dialed_by_us, rtt_ms: u32, checks| {
            let mut silence = LivenessMonitor::new(dialed_by_us);
            (0..=checks).for_each(|_| {
                assert_eq!(silence.check(CHECK_INTERVAL, 7, rtt_ms * MS, rtt_ms * MS), LivenessAction::Wait)
            });
            [silence.probe_early(), silence.probe_early()]
        };
        assert_eq!(probes_early(true, 1, 3), [true, false]);
        for (dialed_by_us, rtt_ms, checks) in [(true, 1, 2), (false, 1, 3), (true, 600, 9)] {
            assert_eq!(probes_early(dialed_by_us, rtt_ms, checks), [false, false]);
        }
    }

    #[test]
    fn local_suspension_does_not_count_as_peer_silence() {
        let mut silence = LivenessMonitor::new(true);
        silence.check(CHECK_INTERVAL, 1, MS, MS);
        assert_eq!(silence.check(Duration::from_secs(60), 1, MS, MS), LivenessAction::Wait);
        assert_eq!(silence.check(CHECK_INTERVAL, 2, MS, MS), LivenessAction::Wait);
    }
}
