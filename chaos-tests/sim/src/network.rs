//! Network model of QUIC connections.
//!
//! The lanes of a link are ordered and reliable while the connection lasts, share its bandwidth, and lose the frames in
//! flight when it closes. Packet loss appears as delay, and frames are reordered only between lanes.
//!
//! The model has no congestion control, and loss never ends a connection, so it is valid only for moderate faults.
//! [`check`](crate::scenario::simulated::check) rejects a scenario that exceeds them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use vatra_protocol::Lane;
use vatra_protocol::wire::Message;

use crate::checks::p9_priority::Rank;
use crate::rng::SimRng;
use crate::uplinks::Uplinks;

/// Maximum number of frames queued in one lane.
pub const LANE_FRAMES_MAX: usize = 1024;
/// Maximum bytes queued in one lane.
pub const LANE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The packet size in bytes that every path must support (RFC 9000, section 14).
pub const MTU_MIN: usize = 1_200;
/// Maximum packet size in bytes that path MTU discovery finds.
const MTU_DISCOVERED_MAX: usize = 1_452;
/// Header overhead per packet, in bytes.
const PACKET_OVERHEAD_BYTES: u64 = 60;
/// Round trips until an MTU black hole is detected and the packet size is reduced.
const BLACK_HOLE_ROUND_TRIPS: u64 = 6;
/// Granularity of QUIC's loss detection timers, in microseconds (RFC 9002, section 6.1.2).
const TIMER_GRANULARITY_US: u64 = 1_000;
/// Transit time of a frame, in one-way delays, from which further losses add nothing. The lost packets of a large frame
/// are retransmitted together.
const TRANSIT_DELAYS_MAX: u64 = 20;

/// Latency, bandwidth and fault rates of one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// One-way delay, in microseconds.
    pub delay_us: u64,
    /// Maximum random addition to the delay, in microseconds.
    pub jitter_us: u64,
    /// Packets lost per 1,000. Each loss adds 1.5 round trips of delay.
    pub loss_permille: u32,
    /// Burst loss, in addition to the independent loss.
    pub burst: Option<Burst>,
    /// Frames per 1,000 that are delayed, so that other lanes overtake them.
    pub reorder_permille: u32,
    /// Packets corrupted per 1,000. QUIC drops packets that fail authentication, so each costs as much as a loss.
    pub corrupt_permille: u32,
    /// Frames per 1,000 whose corruption is undetected by the transport and reaches the decoder.
    pub corrupt_deep_permille: u32,
    /// Bandwidth in bytes per second, or `None` for no limit.
    pub rate: Option<u64>,
    /// Maximum bytes queued in one lane, capped at [`LANE_BYTES_MAX`].
    pub queue_bytes: usize,
    /// Path MTU in bytes, at least [`MTU_MIN`]. Larger packets are dropped silently.
    pub mtu: usize,
    /// Frames per 1,000 that are delivered twice.
    pub duplicate_permille: u32,
}

/// Burst loss in the Gilbert-Elliott model, where a path alternates between a good and a bad state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Burst {
    /// Probability per packet of entering the bad state, per 1,000.
    pub enter_permille: u32,
    /// Probability per packet of leaving the bad state, per 1,000.
    pub leave_permille: u32,
    /// Packets lost per 1,000 in the bad state.
    pub loss_permille: u32,
}

impl Shape {
    /// A link between data centres in one region.
    pub const NEAR: Shape = Shape {
        delay_us: 10_000,
        jitter_us: 1_000,
        loss_permille: 0,
        burst: None,
        reorder_permille: 0,
        corrupt_permille: 0,
        corrupt_deep_permille: 0,
        rate: None,
        queue_bytes: LANE_BYTES_MAX,
        mtu: MTU_DISCOVERED_MAX,
        duplicate_permille: 0,
    };
    /// A link within one data centre.
    pub const LOCAL: Shape = Shape {
        delay_us: 200,
        jitter_us: 50,
        ..Shape::NEAR
    };
    /// A poor link with high jitter, packet loss, limited bandwidth and duplicates.
    pub const ROUGH: Shape = Shape {
        delay_us: 40_000,
        jitter_us: 40_000,
        loss_permille: 50,
        rate: Some(2_000_000),
        duplicate_permille: 50,
        ..Shape::NEAR
    };
    /// A satellite link with 256 kbit/s and a 600 ms round trip.
    pub const SATELLITE: Shape = Shape {
        delay_us: 300_000,
        jitter_us: 10_000,
        loss_permille: 5,
        rate: Some(32_000),
        ..Shape::NEAR
    };
    /// [`Shape::ROUGH`] with burst loss, reordering, both kinds of corruption and the minimum MTU.
    pub const HOSTILE: Shape = Shape {
        burst: Some(Burst {
            enter_permille: 10,
            leave_permille: 200,
            loss_permille: 600,
        }),
        reorder_permille: 100,
        corrupt_permille: 50,
        corrupt_deep_permille: 10,
        mtu: MTU_MIN,
        duplicate_permille: 50,
        ..Shape::ROUGH
    };
}

/// A frame as the simulated network carries it.
#[derive(Clone, Debug)]
pub enum Frame {
    /// Encoded and compressed bytes, as on a real link.
    Packed(Arc<[u8]>),
    /// A decoded message with its estimated packed size, which avoids the cost of encoding.
    Plain(Arc<Message>, usize),
}

impl Frame {
    /// Returns the packed size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Frame::Packed(bytes) => bytes.len(),
            Frame::Plain(_, bytes) => *bytes,
        }
    }
}

/// A frame in flight.
#[derive(Clone, Debug)]
pub struct InFlight {
    /// The lane that carries the frame.
    pub lane: Lane,
    /// The frame.
    pub frame: Frame,
    /// Whether the frame is corrupted in transit, which the decoder must detect.
    pub is_corrupt: bool,
}

/// Traffic and fault counters of one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PipeCounts {
    /// Bytes transmitted, including packet overhead.
    pub bytes: u64,
    /// Frames transmitted.
    pub frames: u64,
    /// Packets lost independently.
    pub lost: u64,
    /// Packets lost in bursts.
    pub burst: u64,
    /// Packets corrupted and dropped.
    pub corrupt: u64,
    /// Frames corrupted and delivered.
    pub corrupt_deep: u64,
    /// Frames delayed to cause reordering.
    pub reordered: u64,
    /// Times that an MTU black hole forced a smaller packet size.
    pub black_holes: u64,
    /// Frames stalled by a link cut, or lost with a connection that a cut ended.
    pub cut: u64,
    /// Frames lost because a process exited.
    pub killed: u64,
}

impl std::ops::AddAssign for PipeCounts {
    fn add_assign(&mut self, other: PipeCounts) {
        self.bytes += other.bytes;
        self.frames += other.frames;
        self.lost += other.lost;
        self.burst += other.burst;
        self.corrupt += other.corrupt;
        self.corrupt_deep += other.corrupt_deep;
        self.reordered += other.reordered;
        self.black_holes += other.black_holes;
        self.cut += other.cut;
        self.killed += other.killed;
    }
}

/// One direction of a link.
#[derive(Debug)]
pub struct Pipe {
    /// Latency, bandwidth and fault rates.
    pub shape: Shape,
    is_cut: bool,
    /// Incremented by each cut, so that an idle timeout scheduled for an earlier cut can be ignored.
    pub cut_number: u64,
    lanes: [LaneQueue; Lane::COUNT],
    is_sending: bool,
    /// Frames that arrived during a cut. They are retransmitted if the link heals before the connection times out.
    stalled: Vec<InFlight>,
    /// Whether the burst-loss model is in its bad state.
    is_bad: bool,
    /// The connection's current estimate of the path MTU, in bytes.
    packet_bytes: usize,
    /// Traffic and fault counters.
    pub counts: PipeCounts,
}

#[derive(Debug, Default)]
struct LaneQueue {
    frames: VecDeque<(Frame, Option<Rank>)>,
    /// Number of frames of each rank.
    ranks: BTreeMap<Rank, usize>,
    bytes: usize,
    /// Bytes of the first frame that have already been transmitted.
    sent_bytes: usize,
    last_arrival: u64,
}

/// The ends of a pipe, and the uplinks that may lie between them.
#[derive(Debug)]
pub struct Route<'u> {
    /// Index of the sender.
    pub from: usize,
    /// Index of the receiver.
    pub to: usize,
    /// All shared uplinks of the mesh.
    pub uplinks: &'u mut Uplinks,
}

/// The result of transmitting one piece of a frame.
#[derive(Debug)]
pub struct Transmission {
    /// The time at which the pipe is free again, or `None` if its bandwidth is unlimited.
    pub free_at: Option<u64>,
    /// The frame that this piece completed, if any, with its arrival time.
    pub completed: Option<(InFlight, u64)>,
}

impl Pipe {
    /// Creates an idle pipe with the given `shape`.
    #[must_use]
    pub fn new(shape: Shape) -> Pipe {
        Pipe {
            shape,
            is_cut: false,
            cut_number: 0,
            lanes: Default::default(),
            is_sending: false,
            stalled: Vec::new(),
            is_bad: false,
            packet_bytes: MTU_DISCOVERED_MAX,
            counts: PipeCounts::default(),
        }
    }

    /// Returns whether the pipe is cut.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Cuts the pipe, so that no frame is delivered.
    pub fn cut(&mut self) {
        self.cut_number += u64::from(!self.is_cut);
        self.is_cut = true;
    }

    /// Ends the cut and returns the stalled frames, which are retransmitted immediately.
    pub fn heal(&mut self) -> Vec<InFlight> {
        self.is_cut = false;
        std::mem::take(&mut self.stalled)
    }

    /// Keeps a frame that arrived during a cut for retransmission.
    pub fn stall(&mut self, in_flight: InFlight) {
        self.counts.cut += 1;
        self.stalled.push(in_flight);
    }

    /// Discards all queued and stalled frames, after the connection has closed.
    pub fn clear(&mut self) {
        self.lanes = Default::default();
        self.stalled.clear();
        self.is_sending = false;
        self.packet_bytes = MTU_DISCOVERED_MAX;
    }

    /// Returns whether `lane` can queue another frame of `bytes`. An empty lane accepts a frame of any size.
    #[must_use]
    pub fn has_capacity(&self, lane: Lane, bytes: usize) -> bool {
        let lane = &self.lanes[lane.index()];
        lane.frames.is_empty()
            || (lane.frames.len() < LANE_FRAMES_MAX
                && lane.bytes + bytes <= self.shape.queue_bytes.min(LANE_BYTES_MAX))
    }

    /// Returns the number of frames queued in `lane`.
    #[must_use]
    pub fn queued(&self, lane: Lane) -> usize {
        self.lanes[lane.index()].frames.len()
    }

    /// Queues a frame, which has a `rank` if it carries entries. The caller must check [`Pipe::has_capacity`] first.
    pub fn queue(&mut self, lane: Lane, frame: Frame, rank: Option<Rank>) {
        let lane = &mut self.lanes[lane.index()];
        if let Some(rank) = rank {
            *lane.ranks.entry(rank).or_default() += 1;
        }

        lane.bytes += frame.bytes();
        lane.frames.push_back((frame, rank));
    }

    /// Returns the ranks of the frames that have not been transmitted completely, each with its lane.
    #[must_use]
    pub fn waiting_ranks(&self) -> Vec<(Lane, Rank)> {
        let mut waiting = Vec::new();
        for (lane, queue) in Lane::ALL.into_iter().zip(&self.lanes) {
            for (rank, count) in &queue.ranks {
                if *count > 0 {
                    waiting.push((lane, *rank));
                }
            }
        }

        waiting
    }

    /// Returns the number of frames and of bytes queued in all lanes.
    #[must_use]
    pub fn backlog(&self) -> (usize, usize) {
        self.lanes.iter().fold((0, 0), |(frames, bytes), lane| {
            (frames + lane.frames.len(), bytes + lane.bytes)
        })
    }

    /// Transmits the next piece of a frame from the most urgent lane that has one, as the transport does. `is_free`
    /// signals that the previous transmission has ended.
    ///
    /// Returns `None` if the pipe is busy or has nothing to send.
    pub fn send(
        &mut self,
        now: u64,
        is_free: bool,
        route: Route<'_>,
        rng: &mut SimRng,
    ) -> Option<Transmission> {
        self.is_sending &= !is_free;
        if self.is_sending {
            return None;
        }

        let lane_index = self.lanes.iter().position(|lane| !lane.frames.is_empty())?;
        let lane = &mut self.lanes[lane_index];
        let len = lane.frames.front().map_or(0, |(frame, _)| frame.bytes());

        let Route { from, to, uplinks } = route;
        let bottleneck = uplinks.bottleneck(from, to, self.shape.rate);

        // Send about 5 ms of data at a time, so that a more urgent lane can interrupt a large frame.
        let piece_max = bottleneck.map_or(len, |rate| (rate / 200).max(MTU_MIN as u64) as usize);
        let piece = (len - lane.sent_bytes).min(piece_max);
        lane.sent_bytes += piece;

        let packets = piece.div_ceil(self.packet_bytes).max(1) as u64;
        let wire_bytes = piece as u64 + packets * PACKET_OVERHEAD_BYTES;
        self.counts.bytes += wire_bytes;

        let link_free_at = self
            .shape
            .rate
            .map(|rate| now + (wire_bytes * 1_000_000).div_ceil(rate));
        let free_at = link_free_at.max(uplinks.transmit(now, from, to, wire_bytes));
        self.is_sending = free_at.is_some();

        let mut completed = None;
        if lane.sent_bytes >= len
            && let Some((frame, rank)) = lane.frames.pop_front()
        {
            if let Some(count) = rank.and_then(|rank| lane.ranks.get_mut(&rank)) {
                *count -= 1;
            }

            lane.bytes -= len;
            lane.sent_bytes = 0;
            let arrival = free_at.unwrap_or(now) + self.delay(len, rng);
            let lane = &mut self.lanes[lane_index];

            // Lanes are ordered: a frame cannot overtake an earlier frame of the same lane.
            lane.last_arrival = arrival.max(lane.last_arrival + 1);
            let is_corrupt = rng.permille(self.shape.corrupt_deep_permille);
            self.counts.frames += 1;
            self.counts.corrupt_deep += u64::from(is_corrupt);
            completed = Some((
                InFlight {
                    lane: Lane::ALL[lane_index],
                    frame,
                    is_corrupt,
                },
                lane.last_arrival,
            ));
        }

        Some(Transmission { free_at, completed })
    }

    /// Returns the transit time of a frame in microseconds, including retransmissions.
    fn delay(&mut self, bytes: usize, rng: &mut SimRng) -> u64 {
        let shape = self.shape;

        // A fault also costs time on a link whose fixed delay is zero, or is small compared with its jitter.
        let one_way_us = shape
            .delay_us
            .max(shape.jitter_us)
            .max(TIMER_GRANULARITY_US);
        let retry = 3 * one_way_us;

        let mut delay = shape.delay_us + rng.below(shape.jitter_us + 1);
        if self.packet_bytes > shape.mtu && bytes > shape.mtu {
            // MTU black hole: oversized packets are dropped silently until the sender falls back to the minimum size.
            self.counts.black_holes += 1;
            self.packet_bytes = MTU_MIN;
            delay += BLACK_HOLE_ROUND_TRIPS * 2 * one_way_us;
        }

        if rng.permille(shape.reorder_permille) {
            self.counts.reordered += 1;
            delay += rng.below(4 * one_way_us + 1);
        }
        if shape.loss_permille == 0 && shape.corrupt_permille == 0 && shape.burst.is_none() {
            return delay;
        }

        for _ in 0..bytes.div_ceil(self.packet_bytes).max(1) {
            while delay < TRANSIT_DELAYS_MAX * one_way_us && self.loses_packet(rng) {
                delay += retry;
            }
        }

        delay
    }

    fn loses_packet(&mut self, rng: &mut SimRng) -> bool {
        let shape = self.shape;
        if rng.permille(shape.loss_permille) {
            self.counts.lost += 1;
            return true;
        }
        if rng.permille(shape.corrupt_permille) {
            self.counts.corrupt += 1;
            return true;
        }
        let Some(burst) = shape.burst else {
            return false;
        };

        let transition_permille = if self.is_bad {
            burst.leave_permille
        } else {
            burst.enter_permille
        };
        self.is_bad ^= rng.permille(transition_permille);

        let is_lost = self.is_bad && rng.permille(burst.loss_permille);
        self.counts.burst += u64::from(is_lost);
        is_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_without_fixed_delay_loses_packets() {
        for jitter_us in [0, 100_000] {
            let mut rng = SimRng::new(1, "loss");
            let mut pipe = Pipe::new(Shape {
                delay_us: 0,
                jitter_us,
                loss_permille: 200,
                ..Shape::NEAR
            });

            let delays = (0..1_000).map(|_| pipe.delay(100, &mut rng));
            let retransmitted = delays.filter(|delay| *delay > jitter_us).count();
            assert!((150..250).contains(&retransmitted), "{retransmitted}");
        }
    }
}
