//! Shared uplinks: one capacity per direction for all links between a site and the rest of the mesh.
//!
//! Each direction is a first-in, first-out queue. A link has at most one piece of a frame in it, so busy links take
//! turns. Lanes have priority only within their link, because a router cannot see them.

/// Bytes that an uplink has carried, including packet overhead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UplinkBytes {
    /// Bytes from the site.
    pub sent: u64,
    /// Bytes to the site.
    pub received: u64,
}

/// The shared uplinks of a mesh.
#[derive(Debug, Default)]
pub struct Uplinks(Vec<Uplink>);

#[derive(Debug)]
struct Uplink {
    nodes: Vec<usize>,
    /// Bandwidth of each direction, in bytes per second.
    rate: u64,
    outbound: Channel,
    inbound: Channel,
}

/// One direction of an uplink.
#[derive(Debug, Default)]
struct Channel {
    free_at_us: u64,
    bytes: u64,
}

impl Uplinks {
    /// Puts `nodes` behind an uplink that carries `rate` bytes per second in each direction.
    ///
    /// # Panics
    ///
    /// Panics if `rate` is zero.
    pub fn add(&mut self, nodes: &[usize], rate: u64) {
        assert!(rate > 0, "an uplink needs a positive rate");
        self.0.push(Uplink {
            nodes: nodes.to_vec(),
            rate,
            outbound: Channel::default(),
            inbound: Channel::default(),
        });
    }

    /// Returns the traffic of the uplink that `node` is behind, or zero if it has none.
    #[must_use]
    pub fn bytes_of(&self, node: usize) -> UplinkBytes {
        let uplink = self.0.iter().find(|uplink| uplink.nodes.contains(&node));
        uplink.map_or_else(UplinkBytes::default, |uplink| UplinkBytes {
            sent: uplink.outbound.bytes,
            received: uplink.inbound.bytes,
        })
    }

    /// Returns the traffic of all uplinks together.
    #[must_use]
    pub fn total_bytes(&self) -> UplinkBytes {
        UplinkBytes {
            sent: self.0.iter().map(|uplink| uplink.outbound.bytes).sum(),
            received: self.0.iter().map(|uplink| uplink.inbound.bytes).sum(),
        }
    }

    /// Puts `twin` behind the same uplink as `original`, if any.
    pub(crate) fn add_clone(&mut self, original: usize, twin: usize) {
        for uplink in &mut self.0 {
            if uplink.nodes.contains(&original) {
                uplink.nodes.push(twin);
            }
        }
    }

    /// Returns the lowest of `link_rate` and the rates of the uplinks between two nodes, in bytes per second.
    pub(crate) fn bottleneck(&self, from: usize, to: usize, link_rate: Option<u64>) -> Option<u64> {
        let crossed = self
            .0
            .iter()
            .filter(|uplink| uplink.nodes.contains(&from) != uplink.nodes.contains(&to));
        crossed.map(|uplink| uplink.rate).chain(link_rate).min()
    }

    /// Queues `bytes` on the uplinks between two nodes, and returns the time at which all have transmitted them.
    ///
    /// Returns `None` if the link crosses no uplink.
    pub(crate) fn transmit(
        &mut self,
        now_us: u64,
        from: usize,
        to: usize,
        bytes: u64,
    ) -> Option<u64> {
        let mut done_at_us = None;
        for uplink in &mut self.0 {
            let channel = match (uplink.nodes.contains(&from), uplink.nodes.contains(&to)) {
                (true, false) => &mut uplink.outbound,
                (false, true) => &mut uplink.inbound,
                _ => continue,
            };

            let start_us = channel.free_at_us.max(now_us);
            channel.free_at_us = start_us + (bytes * 1_000_000).div_ceil(uplink.rate);
            channel.bytes += bytes;
            done_at_us = done_at_us.max(Some(channel.free_at_us));
        }

        done_at_us
    }
}
