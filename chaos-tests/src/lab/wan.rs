//! A user-space WAN emulator.
//!
//! The emulator forwards packets between nodes and applies partitions, delay, loss, duplication, reordering, corruption,
//! rate limits and protocol filters. Each direction has its own settings and seeded random generator. Packets are dropped
//! silently, without an error at either end, as on a severed cable.
//!
//! It works either as a UDP relay, which needs no privileges, or as an IP router on a TUN device, which also carries TCP.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::{Condvar, Mutex};
use tappers::{Interface, Tun};
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::format::line::{Block, LineChange, Rate};
use vatra_sim::scenario::format::quantity::Share;
use vatra_sim::scenario::network::{Direction, Network};

use super::system::{command, execute};

/// Interval at which an idle thread checks whether the emulator has been dropped.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Size of the IPv4 and UDP headers, which count towards the rate limit.
const HEADER_BYTES: u64 = 28;
/// IP protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;
/// The routing table that leads to the emulator, for use in routing rules.
pub const ROUTING_TABLE: u8 = 7;
/// Default queue size of a rate-limited path, in bytes.
const QUEUE_BYTES: u64 = 128 * 1024;
/// Maximum number of datagrams in flight on all paths. Further datagrams count as queue drops.
const IN_FLIGHT_MAX: usize = 200_000;

/// Emulated network paths between a set of nodes. Dropping this value stops the emulator.
pub struct Wan(Arc<Shared>);

struct Shared {
    medium: Medium,
    began: Instant,
    state: Mutex<State>,
    earlier_arrival: Condvar,
}

/// How packets reach the emulator.
enum Medium {
    /// The socket bound to each node's public address, and the node's real address.
    Relay(Vec<(UdpSocket, SocketAddr)>),
    /// A TUN device, and the address of each node.
    Router(Tun, Vec<Ipv4Addr>),
}

#[derive(Default)]
struct State {
    paths: BTreeMap<Direction, PathState>,
    /// Datagrams in flight, ordered by arrival time in microseconds and then by send order.
    in_flight: BTreeMap<(u64, u64), (Direction, Vec<u8>)>,
    sent: u64,
}

/// One direction of an emulated path. Times are in microseconds.
struct PathState {
    shape: LineChange,
    rng: SimRng,
    is_cut: bool,
    is_in_burst: bool,
    free_at: u64,
    last_arrival: u64,
    counts: BTreeMap<&'static str, u64>,
}

impl PathState {
    fn new(rng: SimRng) -> PathState {
        PathState {
            shape: Default::default(),
            rng,
            is_cut: false,
            is_in_burst: false,
            free_at: 0,
            last_arrival: 0,
            counts: Default::default(),
        }
    }

    /// Changes the conditions for later packets. They do not wait for those in flight, because a long delay or a low rate
    /// would otherwise block the path long after the fault has ended.
    fn reshape(&mut self, shape: LineChange) {
        let before = std::mem::replace(&mut self.shape, shape);
        if shape.rate != before.rate {
            self.free_at = 0;
        }
        if shape.rate != before.rate || shape.delay != before.delay || shape.jitter != before.jitter
        {
            self.last_arrival = 0;
        }
    }

    fn count(&mut self, name: &'static str, occurred: bool) -> bool {
        *self.counts.entry(name).or_default() += u64::from(occurred);
        occurred
    }

    fn hits(&mut self, name: &'static str, share: Option<Share>) -> bool {
        let is_hit = share.is_some_and(|share| self.rng.hits(share));
        self.count(name, is_hit)
    }

    /// Applies the path's impairments to a packet and returns its arrival times: none if dropped, two if duplicated.
    ///
    /// `bytes` is what follows the first [`HEADER_BYTES`] of the packet.
    fn transmit(&mut self, now: u64, protocol: u8, bytes: &mut [u8]) -> Vec<u64> {
        let shape = self.shape;
        let size = bytes.len() as u64;
        let is_blocked = matches!(
            (shape.block, protocol),
            (Some(Block::Udp), UDP) | (Some(Block::Tcp), TCP)
        );
        if self.count("dropped_by_cut", self.is_cut)
            || self.count("dropped_by_filter", is_blocked)
            || self.count("black_holes", shape.mtu.is_some_and(|mtu| size > mtu.0))
        {
            return Vec::new();
        }

        self.free_at = self.free_at.max(now);
        if let Some(Rate::Limited(rate)) = shape.rate {
            let transmit_time = |bytes: u64| bytes * 8_000_000 / rate.0;
            let is_full = self.free_at - now
                > transmit_time(shape.queue.map_or(QUEUE_BYTES, |queue| queue.0));
            if self.count("dropped_by_queue", is_full) {
                return Vec::new();
            }
            self.free_at += transmit_time(size + HEADER_BYTES);
        }

        // Gilbert-Elliott burst loss model: the path alternates between a good and a bad state.
        let transition = if self.is_in_burst {
            shape.burst_end.or(Some(LineChange::BURST_END))
        } else {
            shape.burst
        };
        self.is_in_burst ^= transition.is_some_and(|share| self.rng.hits(share));

        if self.hits("lost_packets", shape.loss)
            || self.hits(
                "burst_losses",
                self.is_in_burst.then_some(LineChange::BURST_LOSS),
            )
        {
            return Vec::new();
        }

        // No UDP checksum reveals the corruption, so QUIC has to detect it.
        if size > 0 && self.hits("corrupt_packets", shape.corrupt) {
            bytes[self.rng.below(size) as usize] ^= 1 << self.rng.below(8);
        }

        let delay = shape.delay.unwrap_or_default().0;
        let jitter = shape.jitter.unwrap_or_default().0;

        // Jitter never reorders datagrams. Only the `reorder` setting does.
        self.last_arrival = self
            .last_arrival
            .max(self.free_at + delay + self.rng.below(jitter + 1));

        let late = if self.hits("reordered", shape.reorder) {
            1_000 + self.rng.below(delay + 1)
        } else {
            0
        };
        vec![self.last_arrival + late; 1 + usize::from(self.hits("duplicates", shape.duplicate))]
    }
}

impl Wan {
    /// Starts a UDP relay with an unimpaired path for each of `directions`. Other directions carry no traffic.
    ///
    /// Each element of `nodes` is a node's public address, whose port may be 0, and the real address that it sends
    /// from.
    pub fn relay(
        nodes: &[(SocketAddr, SocketAddr)],
        directions: &[Direction],
        seed: u64,
    ) -> anyhow::Result<Wan> {
        let mut ends = Vec::new();
        for (public, own) in nodes {
            let socket =
                UdpSocket::bind(public).with_context(|| format!("failed to bind {public}"))?;
            socket.set_read_timeout(Some(SHUTDOWN_POLL_INTERVAL))?;
            ends.push((socket, *own));
        }

        Ok(Wan::start(
            Medium::Relay(ends),
            nodes.len(),
            directions,
            seed,
        ))
    }

    /// Starts an IPv4 router between the addresses `nodes`, with an unimpaired path for each of `directions`.
    ///
    /// It creates a TUN device in this process's network namespace, which must be private. The caller adds routing rules
    /// that send the nodes' packets to [`ROUTING_TABLE`]. One thread stays blocked until the process exits.
    pub fn router(
        nodes: Vec<Ipv4Addr>,
        directions: &[Direction],
        seed: u64,
    ) -> anyhow::Result<Wan> {
        let device =
            Tun::new_named(Interface::new("wan")?).context("failed to create a TUN device")?;
        let setup = format!(
            "for name in all wan; do echo 0 > /proc/sys/net/ipv4/conf/$name/rp_filter; done
             echo 1 > /proc/sys/net/ipv4/ip_forward
             ip link set wan txqueuelen 10000 up
             ip route add default dev wan table {ROUTING_TABLE}"
        );
        execute(command("sh -ec").arg(setup))?;

        Ok(Wan::start(
            Medium::Router(device, nodes),
            1,
            directions,
            seed,
        ))
    }

    fn start(medium: Medium, receivers: usize, directions: &[Direction], seed: u64) -> Wan {
        let lines = directions
            .iter()
            .map(|way| {
                (
                    *way,
                    PathState::new(SimRng::new(seed, &format!("line {way:?}"))),
                )
            })
            .collect();
        let state = Mutex::new(State {
            paths: lines,
            ..State::default()
        });
        let shared = Arc::new(Shared {
            medium,
            began: Instant::now(),
            state,
            earlier_arrival: Condvar::new(),
        });

        for to in 0..receivers {
            let mut buffer = vec![0; 65_536];
            repeat(Arc::downgrade(&shared), move |shared| {
                shared.receive(to, &mut buffer)
            });
        }

        repeat(Arc::downgrade(&shared), Shared::deliver);
        Wan(shared)
    }

    /// Returns the public address at which other nodes reach `node` through a relay.
    pub fn address(&self, node: usize) -> anyhow::Result<SocketAddr> {
        let Medium::Relay(ends) = &self.0.medium else {
            anyhow::bail!("a router has no addresses of its own")
        };
        Ok(ends[node].0.local_addr()?)
    }

    /// Cuts or heals all paths.
    pub fn cut_all(&self, is_cut: bool) {
        for line in self.0.state.lock().paths.values_mut() {
            line.is_cut = is_cut;
        }
    }

    /// Returns the impairment counters summed over all paths, keyed by their scenario counter names.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        let mut sums = BTreeMap::new();
        for (name, count) in self
            .0
            .state
            .lock()
            .paths
            .values()
            .flat_map(|line| &line.counts)
        {
            *sums.entry(*name).or_default() += count;
        }

        sums
    }
}

impl Network for Wan {
    fn directions(&self) -> Vec<Direction> {
        self.0.state.lock().paths.keys().copied().collect()
    }

    fn set_cut(&mut self, direction: Direction, is_cut: bool) {
        self.0
            .state
            .lock()
            .paths
            .entry(direction)
            .and_modify(|line| line.is_cut = is_cut);
    }

    fn set_conditions(&mut self, direction: Direction, shape: LineChange) {
        self.0
            .state
            .lock()
            .paths
            .entry(direction)
            .and_modify(|line| line.reshape(shape));
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        self.0.state.lock().paths.clear();
    }
}

/// Calls `work` repeatedly on a new thread until the emulator is dropped.
fn repeat(shared: Weak<Shared>, mut work: impl FnMut(&Shared) + Send + 'static) {
    std::thread::spawn(move || {
        while let Some(shared) = shared
            .upgrade()
            .filter(|shared| !shared.state.lock().paths.is_empty())
        {
            work(&shared);
        }
    });
}

impl Shared {
    fn now(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// Receives one packet. Returns its direction, its protocol, its length and the length of the headers in `buffer`.
    fn read(&self, socket: usize, buffer: &mut [u8]) -> Option<(Direction, u8, usize, usize)> {
        match &self.medium {
            Medium::Relay(ends) => {
                let (length, source) = ends[socket].0.recv_from(buffer).ok()?;
                Some((
                    (ends.iter().position(|(_, own)| *own == source)?, socket),
                    UDP,
                    length,
                    0,
                ))
            }
            Medium::Router(device, nodes) => {
                // Accept only IPv4 without options (RFC 791, section 3.1).
                let length = device
                    .recv(buffer)
                    .ok()
                    .filter(|length| *length as u64 >= HEADER_BYTES && buffer[0] == 0x45)?;
                let node_at = |offset: usize| {
                    nodes
                        .iter()
                        .position(|node| node.octets() == buffer[offset..offset + 4])
                };
                let direction = (node_at(12)?, node_at(16)?);

                let protocol = buffer[9];
                if protocol == UDP {
                    // A checksum of zero means that there is none.
                    buffer[26..28].fill(0);
                }

                Some((direction, protocol, length, HEADER_BYTES as usize))
            }
        }
    }

    fn receive(&self, socket: usize, buffer: &mut [u8]) {
        let Some(((from, to), protocol, length, headers)) = self.read(socket, buffer) else {
            return;
        };

        let State {
            paths: lines,
            in_flight: flying,
            sent,
        } = &mut *self.state.lock();
        let Some(line) = lines.get_mut(&(from, to)) else {
            return;
        };
        if line.count("dropped_by_queue", flying.len() >= IN_FLIGHT_MAX) {
            return;
        }

        for arrival in line.transmit(self.now(), protocol, &mut buffer[headers..length]) {
            if flying
                .first_key_value()
                .is_none_or(|((next, _), _)| arrival < *next)
            {
                self.earlier_arrival.notify_one();
            }
            *sent += 1;
            flying.insert((arrival, *sent), ((from, to), buffer[..length].to_vec()));
        }
    }

    fn deliver(&self) {
        let mut state = self.state.lock();
        let next = state
            .in_flight
            .first_key_value()
            .map(|((arrival, _), _)| arrival.saturating_sub(self.now()));
        if next != Some(0) {
            self.earlier_arrival.wait_for(
                &mut state,
                next.map_or(SHUTDOWN_POLL_INTERVAL, Duration::from_micros),
            );
            return;
        }

        let Some((_, ((from, to), bytes))) = state.in_flight.pop_first() else {
            return;
        };

        drop(state);

        // A send error is equivalent to the destination being down.
        let _ = match &self.medium {
            Medium::Relay(ends) => ends[from].0.send_to(&bytes, ends[to].1),
            Medium::Router(device, _) => device.send(&bytes),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 10,000 datagrams of 1,000 bytes (including headers) at 1 ms intervals. Returns their arrival times and the
    /// number of corrupted datagrams.
    fn send(keys: &str) -> (Vec<u64>, usize) {
        let mut line = PathState {
            shape: toml::from_str(keys).expect("valid path settings"),
            ..PathState::new(SimRng::new(1, "test"))
        };

        let mut arrivals = Vec::new();
        let mut changed = 0;
        for number in 0..10_000 {
            let mut bytes = [0; 972];
            arrivals.extend(line.transmit(number * 1_000, UDP, &mut bytes));
            changed += usize::from(bytes != [0; 972]);
        }

        (arrivals, changed)
    }

    #[test]
    fn impairments_match_configured_rates() {
        let arriving = [
            ("", 10_000),
            ("loss = '10%'", 9_000),
            ("duplicate = '5%'", 10_500),
            ("burst = '5%'\nburst_end = '20%'", 8_800),
            ("rate = '4mbit'\nqueue = '10kB'", 5_010),
            ("mtu = '971B'", 0),
            ("block = 'udp'", 0),
            ("block = 'tcp'", 10_000),
        ];
        for (keys, count) in arriving {
            assert!(
                send(keys).0.len().abs_diff(count) <= count / 40,
                "{keys}: {}",
                send(keys).0.len()
            );
            assert_eq!(send(keys), send(keys));
        }

        assert!(send("corrupt = '20%'").1.abs_diff(2_000) < 150);
        assert!(!send("delay = '10ms'\nreorder = '1%'").0.is_sorted());
        let (jittered, _) = send("delay = '50ms'\njitter = '5ms'");
        assert!(jittered.is_sorted());
        assert!(
            (0..)
                .zip(jittered)
                .all(|(number, at)| (50_000..=55_000).contains(&(at - number * 1_000)))
        );
    }

    #[test]
    fn long_delay_and_low_rate_end_with_their_fault() {
        let slow = LineChange {
            delay: "1h".parse().ok(),
            ..LineChange::default()
        };
        let narrow = LineChange {
            rate: "1kbit".parse().ok(),
            ..LineChange::default()
        };

        for fault in [slow, narrow] {
            let mut path = PathState::new(SimRng::new(1, "path"));
            path.reshape(fault);
            assert!(path.transmit(0, UDP, &mut [0; 1_000])[0] > 1_000_000);

            path.reshape(LineChange::default());
            assert_eq!(path.transmit(5, UDP, &mut [0; 1_000]), [5]);
        }
    }
}
