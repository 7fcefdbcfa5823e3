//! Port allocation that prevents collisions between concurrent labs on one host.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::bail;

/// Number of ports in a block. Each node uses two, and the last port serves as a lock on the block.
const BLOCK_PORTS: u16 = 64;
/// First port of the first block. All blocks are below the ephemeral port range of Linux.
const FIRST_PORT: u16 = 10_048;
/// Number of blocks.
const BLOCKS: u16 = 340;
/// Maximum number of nodes per block.
pub const NODES_MAX: usize = (BLOCK_PORTS as usize - 1) / 2;

/// A block of ports that is reserved against other labs until this value is dropped.
#[derive(Debug)]
pub struct PortBlock {
    base: u16,
    nodes: usize,
    /// Number of ports that `spare` has used, counted down from the lock.
    spares: AtomicU16,
    _guard: TcpListener,
}

impl PortBlock {
    /// Reserves a block that has enough free ports for `nodes` nodes.
    pub fn claim(nodes: usize) -> anyhow::Result<PortBlock> {
        if nodes == 0 || nodes > NODES_MAX {
            bail!("a lab must have 1 to {NODES_MAX} nodes, got {nodes}");
        }

        let start = rand::random_range(0..BLOCKS);
        for step in 0..BLOCKS {
            let base = FIRST_PORT + (start + step) % BLOCKS * BLOCK_PORTS;
            // Binding the last port locks the block. The other ports only need to be probed.
            let Ok(guard) = TcpListener::bind((Ipv4Addr::LOCALHOST, base + BLOCK_PORTS - 1)) else {
                continue;
            };

            if all_free(base, nodes) {
                return Ok(PortBlock {
                    base,
                    nodes,
                    spares: AtomicU16::new(0),
                    _guard: guard,
                });
            }
        }

        bail!(
            "no block of {} free ports found, starting at port {FIRST_PORT}",
            nodes * 2
        )
    }

    /// Returns the first port, for `vatra lab new --base-port`.
    pub fn base(&self) -> u16 {
        self.base
    }

    /// Returns the mesh address (UDP and TCP) of node `index`.
    pub fn mesh(&self, index: usize) -> SocketAddr {
        self.address(2 * index)
    }

    /// Returns the API address (TCP) of node `index`.
    pub fn api(&self, index: usize) -> SocketAddr {
        self.address(2 * index + 1)
    }

    /// Returns a TCP address that no earlier call has returned, or fails if the block is used up.
    pub fn spare(&self) -> anyhow::Result<SocketAddr> {
        loop {
            // Tests that add a node use the ports after those of the last node, so start at the other end.
            let used = self.spares.fetch_add(1, Ordering::Relaxed) + 1;
            let offset = usize::from((BLOCK_PORTS - 1).saturating_sub(used));
            if offset < 2 * self.nodes {
                bail!("the block at port {} has no spare port left", self.base);
            }

            let address = self.address(offset);
            if TcpListener::bind(address).is_ok() {
                return Ok(address);
            }
        }
    }

    fn address(&self, offset: usize) -> SocketAddr {
        let offset = u16::try_from(offset).expect("a port offset fits in u16");
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.base + offset))
    }
}

fn all_free(base: u16, nodes: usize) -> bool {
    let nodes = u16::try_from(nodes).unwrap_or(u16::MAX);
    (0..nodes).all(|index| {
        UdpSocket::bind((Ipv4Addr::LOCALHOST, base + 2 * index)).is_ok()
            && [0, 1].iter().all(|port| {
                TcpListener::bind((Ipv4Addr::LOCALHOST, base + 2 * index + port)).is_ok()
            })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_blocks_do_not_overlap() {
        let first = PortBlock::claim(NODES_MAX).unwrap();
        let second = PortBlock::claim(3).unwrap();
        assert_ne!(first.base(), second.base());
        assert!(first.base().abs_diff(second.base()) >= BLOCK_PORTS);
        assert_eq!(second.api(2).port(), second.base() + 5);
        assert_eq!(second.mesh(1).port(), second.base() + 2);
    }

    #[test]
    fn spare_ports_are_distinct_and_belong_to_no_node() {
        let block = PortBlock::claim(NODES_MAX - 1).unwrap();
        let spares: Vec<u16> = std::iter::from_fn(|| block.spare().ok())
            .map(|address| address.port() - block.base())
            .collect();
        assert_eq!(spares, [62, 61, 60]);
    }

    #[test]
    fn claim_rejects_invalid_node_count() {
        assert!(PortBlock::claim(0).is_err());
        assert!(PortBlock::claim(NODES_MAX + 1).is_err());
    }
}
