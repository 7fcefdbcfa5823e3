//! Heterogeneous link delays, as between real locations.
//!
//! Assigns random delays, feeds jittered round-trip measurements to the nodes, and compares delivery latency with the
//! shortest paths.

use vatra_replica::Input;

use crate::network::Shape;
use crate::rng::SimRng;
use crate::world::World;

/// Minimum and maximum random one-way delay of a link, in microseconds.
const DELAY_US: (u64, u64) = (500, 40_000);

/// The one-way delay of each link in a world.
pub struct LinkDelays {
    links: Vec<(usize, usize, u64)>,
    rng: Option<SimRng>,
}

impl LinkDelays {
    /// Returns the uniform delays defined by the world's setup.
    #[must_use]
    pub fn of(world: &World) -> LinkDelays {
        let count = world.nodes.len();
        let pairs = (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b)));
        let linked = pairs.filter(|(a, b)| world.is_linked(*a, *b));
        let delay_us = world.setup.shape.delay_us;
        LinkDelays {
            links: linked.map(|(a, b)| (a, b, delay_us)).collect(),
            rng: None,
        }
    }

    /// Assigns a random delay to each link of `world`.
    #[must_use]
    pub fn randomise(world: &mut World) -> LinkDelays {
        let mut delays = LinkDelays::of(world);
        let mut rng = SimRng::new(world.setup.seed, "spans");
        for (a, b, delay_us) in &mut delays.links {
            *delay_us = rng.between(DELAY_US.0, DELAY_US.1);
            world.reshape(
                *a,
                *b,
                Shape {
                    delay_us: *delay_us,
                    jitter_us: *delay_us / 10,
                    ..Shape::NEAR
                },
            );
        }

        delays.rng = Some(rng);
        delays
    }

    /// Returns the number of links.
    #[must_use]
    pub fn count(&self) -> usize {
        self.links.len()
    }

    /// Runs the world for `seconds`, with a new round-trip measurement at both ends of every link each second.
    pub fn run_for(&mut self, world: &mut World, seconds: u64) {
        for _ in 0..seconds {
            world.run_for(1_000);
            self.measure(world);
        }
    }

    /// Feeds both ends of each link a round-trip time with roughly 10% noise. Does nothing unless the delays are
    /// random.
    pub fn measure(&mut self, world: &mut World) {
        let Some(rng) = &mut self.rng else { return };
        for (a, b, delay_us) in &self.links {
            for (node, peer) in [(*a, *b), (*b, *a)] {
                if !world.is_up(node, peer) {
                    continue;
                }
                let rtt_us = 2 * delay_us - delay_us / 5 + rng.below(delay_us / 2 + 1);
                let rtt_ms = u32::try_from(rtt_us.div_ceil(1000)).unwrap_or(u32::MAX);
                let peer = world.nodes[peer].key();
                world.feed(node, Input::RoundTrip { peer, rtt_ms });
            }
        }
    }

    /// Returns the `permille` quantile of the latency stretch: each recorded delivery's latency divided by that of the
    /// shortest path, where every hop includes a disk sync.
    #[must_use]
    pub fn latency_stretch(&self, world: &World, permille: usize) -> f64 {
        let count = world.nodes.len();
        let mut paths = vec![vec![u64::MAX / 4; count]; count];
        for (a, b, delay_us) in &self.links {
            let jitter_us = if self.rng.is_some() {
                delay_us / 10
            } else {
                world.setup.shape.jitter_us
            };
            paths[*a][*b] = delay_us + jitter_us + world.setup.sync_us.1;
            paths[*b][*a] = paths[*a][*b];
        }

        // All-pairs shortest paths (Floyd-Warshall).
        for via in 0..count {
            for a in 0..count {
                for b in 0..count {
                    paths[a][b] = paths[a][b].min(paths[a][via] + paths[via][b]);
                }
            }
        }

        let deliveries = world.latencies.deliveries().iter();
        let mut ratios: Vec<f64> = deliveries
            .map(|(from, to, us)| *us as f64 / paths[*from][*to] as f64)
            .collect();
        ratios.sort_by(f64::total_cmp);
        let index = (ratios.len() * permille / 1000).min(ratios.len().saturating_sub(1));
        ratios.get(index).copied().unwrap_or(0.0)
    }
}
