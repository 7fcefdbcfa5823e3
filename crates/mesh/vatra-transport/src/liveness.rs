//! Failure detection by keep-alive probes. This module does no I/O.
//!
//! Any packet from the peer proves liveness, so a busy link needs no probes. After a period of silence, one node sends
//! a datagram, which QUIC acknowledges (and follows up by itself if it is lost). A single probe and its acknowledgement
//! therefore show both nodes that the link works. QUIC's idle timeout closes silently, so it would take twice as long
//! when only one direction fails. On TCP, the probe is a ping of the session protocol.
//!
//! A link on which only small packets arrive is alive but makes no progress. It counts as stalled.
//!
//! A spare link *rests* after each packet: its silence starts to count only when its rare probe is nearly due, when this
//! node sends data, or when it stops being spare. The two nodes therefore need not agree on whether it is spare.

use std::time::{Duration, Instant};

use crate::connection::{PathStats, Transport};

/// Interval between liveness checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Silence after which the dialling node sends a probe. The other node waits 1.5 times as long, so that normally only
/// one probes.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// Silence before a probe on a low-bandwidth link, where every packet is costly.
const PROBE_AFTER_LOW_BANDWIDTH: Duration = Duration::from_millis(2_200);
/// Silence before a probe on an idle spare link. QUIC and common NATs forget a connection after 30 s.
const PROBE_AFTER_SPARE: Duration = Duration::from_secs(20);

/// Minimum RTT at or above which a link is treated as low-bandwidth. A geostationary satellite link has an RTT of about
/// 500 ms.
pub const LOW_BANDWIDTH_RTT: Duration = Duration::from_millis(400);

/// Minimum liveness timeout, and the margin added to the probe delay and four RTTs. The margin allows for two more
/// probes.
const TIMEOUT_MIN: Duration = Duration::from_millis(2_200);
const TIMEOUT_MARGIN: Duration = Duration::from_millis(400);

/// Minimum liveness timeout on TCP, where one lost segment delays everything by the retransmission timeout.
const TIMEOUT_MIN_TCP: Duration = Duration::from_secs(6);
/// Minimum liveness timeout on a metered uplink. A low-orbit terminal or a mobile connection often passes nothing for 3 s.
const TIMEOUT_MIN_UPLINK: Duration = Duration::from_secs(6);
/// Interval at which an unanswered probe is repeated there. QUIC backs off so far that it could miss the end of a drop-out.
const PROBE_REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Time beyond the liveness timeout for which large packets must fail before a link counts as stalled.
const STALL_MARGIN: Duration = Duration::from_secs(1);

/// Result of a liveness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LivenessAction {
    /// No action is needed.
    Wait,
    /// Send a probe datagram.
    Probe,
    /// Close the link, because the peer has been silent for the given time.
    TimedOut(Duration),
    /// Close the link, because large packets do not reach the peer.
    Stalled,
}

/// How often an idle link is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeMode {
    Normal,
    /// Every [`PROBE_AFTER_SPARE`].
    Spare,
    /// At the normal rate and by this node, because the peer treats the link as spare.
    Sentinel,
}

/// Tracks how long one peer has been silent.
#[derive(Debug)]
pub(crate) struct LivenessMonitor {
    dialed_by_us: bool,
    /// Packet count at the previous check.
    packets: u64,
    mode: ProbeMode,
    /// Number of frames sent, and whether it has grown since the previous check.
    sent_frames: u64,
    has_sent: bool,
    /// Time since the last packet for which the link has rested, and the remainder, which counts towards the timeout.
    rest: Duration,
    silence: Duration,
    /// Silence by which a probe of either node should have been answered.
    overdue_after: Duration,
    /// Whether the last packet arrived together with sent data, which it may not have acknowledged.
    awaits_ack: bool,
    /// The silence at the time of the last probe, while that is unanswered.
    probed_at: Option<Duration>,
    is_on_uplink: bool,
    is_low_bandwidth: bool,
    timeout_min: Duration,
    timeout: Duration,
    stall: Option<Stall>,
}

/// A run of retransmissions.
#[derive(Clone, Copy, Debug)]
struct Stall {
    /// Start of the run, which identifies it.
    since: Instant,
    /// Time for which it has been observed. This excludes any time for which the process was suspended.
    observed: Duration,
}

impl LivenessMonitor {
    pub(crate) fn new(dialed_by_us: bool, transport: Transport) -> LivenessMonitor {
        let timeout_min = if transport == Transport::Quic {
            TIMEOUT_MIN
        } else {
            TIMEOUT_MIN_TCP
        };
        LivenessMonitor {
            dialed_by_us,
            packets: 0,
            mode: ProbeMode::Normal,
            sent_frames: 0,
            has_sent: false,
            rest: Duration::ZERO,
            silence: Duration::ZERO,
            overdue_after: timeout_min,
            awaits_ack: false,
            probed_at: None,
            is_on_uplink: false,
            is_low_bandwidth: false,
            timeout_min,
            timeout: timeout_min,
            stall: None,
        }
    }

    /// Returns whether the peer was seen so recently that it cannot have timed the link out.
    pub(crate) fn is_recently_seen(&self) -> bool {
        self.since_last_packet() * 3 < self.timeout * 2
    }

    pub(crate) fn since_last_packet(&self) -> Duration {
        self.rest + self.silence
    }

    /// Returns the time by which a response is late.
    pub(crate) fn overdue_by(&self) -> Duration {
        self.silence.saturating_sub(self.overdue_after)
    }

    pub(crate) fn set_mode(&mut self, mode: ProbeMode) {
        self.mode = mode;
    }

    /// Sets whether the link crosses a metered uplink, whose short drop-outs must not end it.
    pub(crate) fn set_on_uplink(&mut self, is_on_uplink: bool) {
        self.is_on_uplink = is_on_uplink;
    }

    /// Records the total number of frames sent on the link. Call it before each check.
    pub(crate) fn record_sent(&mut self, sent_frames: u64) {
        self.has_sent = sent_frames != self.sent_frames;
        self.sent_frames = sent_frames;
    }

    /// Returns whether the link is probed at the normal rate, and the response is late.
    pub(crate) fn is_overdue(&self) -> bool {
        self.mode != ProbeMode::Spare && self.silence >= self.overdue_after
    }

    /// Returns whether to probe this link because another is late by `overdue_by`, and records the probe if so.
    pub(crate) fn probe_on_suspicion(&mut self, overdue_by: Duration) -> bool {
        let since_last_packet = self.since_last_packet();

        // A packet that arrived after the other link became overdue shows that this one works.
        if self.has_probed() || since_last_packet < overdue_by {
            return false;
        }

        self.silence = self.silence.max(self.probe_after().min(since_last_packet));
        self.rest = since_last_packet - self.silence;
        self.probed_at = Some(self.silence);
        true
    }

    /// Returns whether a probe is unanswered.
    pub(crate) fn has_probed(&self) -> bool {
        self.probed_at.is_some()
    }

    fn probe_after(&self) -> Duration {
        if self.is_low_bandwidth {
            PROBE_AFTER_LOW_BANDWIDTH
        } else {
            PROBE_AFTER
        }
    }

    fn is_resting(&self) -> bool {
        let expects_packet = self.has_sent || self.awaits_ack || !self.silence.is_zero();
        self.mode == ProbeMode::Spare
            && !expects_packet
            && self.rest + self.probe_after() < PROBE_AFTER_SPARE
    }

    /// Returns whether to probe this peer early, along with another peer's probe, and records the probe if so.
    ///
    /// This aligns a node's probes, so that it wakes up once for all of its links. Low-bandwidth links keep their own
    /// schedule.
    pub(crate) fn probe_early(&mut self) -> bool {
        let should_probe = self.dialed_by_us
            && !self.is_low_bandwidth
            && !self.has_probed()
            && self.silence >= PROBE_AFTER / 2;
        if should_probe {
            self.probed_at = Some(self.silence);
        }
        should_probe
    }

    /// Checks the link, given the time since the previous check.
    ///
    /// The minimum RTT classifies the link, and the current RTT determines how long an acknowledgement may take.
    pub(crate) fn check(&mut self, elapsed: Duration, stats: PathStats) -> LivenessAction {
        let PathStats {
            received: packets,
            rtt,
            min_rtt,
            retransmitting_since,
            is_blocked,
        } = stats;

        // Cap the elapsed time, so that suspension or CPU starvation of this process is not mistaken for a failure.
        let elapsed = elapsed.min(CHECK_INTERVAL * 2);
        self.is_low_bandwidth = min_rtt >= LOW_BANDWIDTH_RTT;

        let probe_after = self.probe_after();
        self.overdue_after = probe_after + 2 * rtt + CHECK_INTERVAL;
        self.timeout = self.timeout_min.max(probe_after + 4 * rtt + TIMEOUT_MARGIN);
        if self.is_on_uplink {
            self.timeout = self.timeout.max(TIMEOUT_MIN_UPLINK);
        }

        // A stall is checked first, because the small packets that still arrive would end the check below. The margin
        // lets a path that has failed completely be reported as silent instead.
        self.observe_stall(retransmitting_since, elapsed);
        if self
            .stall
            .is_some_and(|stall| stall.observed >= self.timeout + STALL_MARGIN)
        {
            return LivenessAction::Stalled;
        }

        if packets != self.packets {
            self.packets = packets;
            self.awaits_ack = self.has_sent;
            self.rest = Duration::ZERO;
            self.silence = Duration::ZERO;
            self.probed_at = None;

            // A drop-out has ended, but the packets that it has swallowed still fill the congestion window.
            if self.is_on_uplink && is_blocked {
                return LivenessAction::Probe;
            }
            return LivenessAction::Wait;
        }

        if self.is_resting() {
            self.rest += elapsed;
            return LivenessAction::Wait;
        }

        self.silence += elapsed;
        if self.silence >= self.timeout {
            return LivenessAction::TimedOut(self.silence);
        }

        let probe_delay = if self.dialed_by_us || self.mode == ProbeMode::Sentinel {
            probe_after
        } else {
            probe_after + probe_after / 2
        };
        let is_due = match self.probed_at {
            None => self.silence >= probe_delay,
            Some(last) => self.is_on_uplink && self.silence >= last + PROBE_REPEAT_INTERVAL,
        };
        if !is_due {
            return LivenessAction::Wait;
        }

        self.probed_at = Some(self.silence);
        LivenessAction::Probe
    }

    fn observe_stall(&mut self, retransmitting_since: Option<Instant>, elapsed: Duration) {
        let Some(since) = retransmitting_since else {
            self.stall = None;
            return;
        };

        let observed = match self.stall {
            Some(known) if known.since == since => known.observed + elapsed,
            _ => Duration::ZERO,
        };
        self.stall = Some(Stall { since, observed });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn stats(received: u64, rtt: Duration) -> PathStats {
        PathStats {
            received,
            rtt,
            min_rtt: rtt,
            retransmitting_since: None,
            is_blocked: false,
        }
    }

    /// Simulates a dead link. Returns the probe times and the timeout, in milliseconds since the last packet.
    fn simulate_dead_link(dialed_by_us: bool, rtt_ms: u32) -> (Vec<u128>, u128) {
        simulate_silence(LivenessMonitor::new(dialed_by_us, Transport::Quic), rtt_ms)
    }

    fn simulate_silence(mut silence: LivenessMonitor, rtt_ms: u32) -> (Vec<u128>, u128) {
        let mut at = Duration::ZERO;
        let mut probes = Vec::new();
        assert_eq!(
            silence.check(CHECK_INTERVAL, stats(7, rtt_ms * MS)),
            LivenessAction::Wait
        );

        loop {
            at += CHECK_INTERVAL;
            match silence.check(CHECK_INTERVAL, stats(7, rtt_ms * MS)) {
                LivenessAction::Wait => {}
                LivenessAction::Stalled => panic!("nothing was retransmitted"),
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
    fn link_on_an_uplink_is_probed_throughout_a_drop_out() {
        let mut monitor = LivenessMonitor::new(true, Transport::Quic);
        monitor.set_on_uplink(true);

        let probes = vec![1_000, 2_000, 3_000, 4_000, 5_000];
        assert_eq!(simulate_silence(monitor, 50), (probes, 6_000));
    }

    #[test]
    fn blocked_sender_on_an_uplink_answers_a_packet_with_a_probe() {
        let blocked = PathStats {
            is_blocked: true,
            ..stats(1, 50 * MS)
        };

        let mut monitor = LivenessMonitor::new(false, Transport::Quic);
        monitor.set_on_uplink(true);
        assert_eq!(
            monitor.check(CHECK_INTERVAL, blocked),
            LivenessAction::Probe
        );
        assert_eq!(monitor.check(CHECK_INTERVAL, blocked), LivenessAction::Wait);
    }

    #[test]
    fn any_packet_resets_silence() {
        let mut silence = LivenessMonitor::new(true, Transport::Quic);
        for packets in 1..100 {
            for _ in 0..4 {
                assert_eq!(
                    silence.check(CHECK_INTERVAL, stats(packets, MS)),
                    LivenessAction::Wait,
                    "a busy link must not be probed"
                );
            }
            assert!(silence.is_recently_seen());
        }

        for _ in 0..4 {
            silence.check(2 * CHECK_INTERVAL, stats(99, MS));
        }
        assert!(!silence.is_recently_seen());
    }

    #[test]
    fn early_probe_is_sent_once_by_dialler_except_on_low_bandwidth_link() {
        let probes_early = |dialed_by_us, rtt_ms: u32, checks| {
            let mut silence = LivenessMonitor::new(dialed_by_us, Transport::Quic);
            for _ in 0..=checks {
                assert_eq!(
                    silence.check(CHECK_INTERVAL, stats(7, rtt_ms * MS)),
                    LivenessAction::Wait
                );
            }
            [silence.probe_early(), silence.probe_early()]
        };
        assert_eq!(probes_early(true, 1, 3), [true, false]);
        for (dialed_by_us, rtt_ms, checks) in [(true, 1, 2), (false, 1, 3), (true, 600, 9)] {
            assert_eq!(probes_early(dialed_by_us, rtt_ms, checks), [false, false]);
        }
    }

    #[test]
    fn only_uninterrupted_retransmission_stalls_link() {
        let start = Instant::now();
        let stalls_after = |since: &dyn Fn(u32) -> Instant| {
            let mut monitor = LivenessMonitor::new(true, Transport::Quic);
            (0..100).find(|check| {
                let stats = PathStats {
                    retransmitting_since: Some(since(*check)),
                    ..stats((*check).into(), MS)
                };
                monitor.check(CHECK_INTERVAL, stats) == LivenessAction::Stalled
            })
        };

        assert_eq!(
            stalls_after(&|_| start).map(|checks| checks * CHECK_INTERVAL),
            Some(3_200 * MS)
        );
        assert_eq!(
            stalls_after(&|check| start + check * MS),
            None,
            "a busy link always has packets in flight"
        );
    }

    #[test]
    fn local_suspension_does_not_count_as_peer_silence() {
        let mut silence = LivenessMonitor::new(true, Transport::Quic);
        silence.check(CHECK_INTERVAL, stats(1, MS));
        assert_eq!(
            silence.check(Duration::from_secs(60), stats(1, MS)),
            LivenessAction::Wait
        );
        assert_eq!(
            silence.check(CHECK_INTERVAL, stats(2, MS)),
            LivenessAction::Wait
        );
    }

    /// Simulates a dead spare satellite link, and applies `event` after 10 s. Returns the times of any probe and of the
    /// timeout, in milliseconds.
    fn simulate_dead_spare_link(event: impl Fn(&mut LivenessMonitor)) -> Vec<u32> {
        let mut monitor = LivenessMonitor::new(true, Transport::Quic);
        monitor.set_mode(ProbeMode::Spare);

        let mut times = Vec::new();
        for at_ms in (0..30_000).step_by(200) {
            match monitor.check(CHECK_INTERVAL, stats(7, 600 * MS)) {
                LivenessAction::Wait => {}
                LivenessAction::Probe => times.push(at_ms),
                _ => {
                    times.push(at_ms);
                    break;
                }
            }
            if at_ms == 10_000 {
                event(&mut monitor);
            }
        }
        times
    }

    #[test]
    fn idle_spare_link_is_probed_rarely() {
        assert_eq!(simulate_dead_spare_link(|_| {}), [20_000, 22_800]);
    }

    #[test]
    fn data_promotion_and_suspicion_end_the_rest_of_a_spare_link() {
        let sent = simulate_dead_spare_link(|link| link.record_sent(1));
        assert_eq!(sent, [12_200, 15_000]);

        let promoted = simulate_dead_spare_link(|link| link.set_mode(ProbeMode::Normal));
        assert_eq!(promoted, [12_200, 15_000]);

        let suspected =
            simulate_dead_spare_link(|link| assert!(link.probe_on_suspicion(Duration::ZERO)));
        assert_eq!(suspected, [12_800]);
    }
}
