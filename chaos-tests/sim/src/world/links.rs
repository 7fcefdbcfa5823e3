//! Link table: the pairs of nodes that may connect, and the connection state of each pair.

use vatra_replica::Cost;

use crate::network::{Pipe, Shape};

/// A link between two nodes, and the state of its connection.
pub(crate) struct Link {
    pub(crate) is_wanted: bool,
    /// The cost class, if it overrides the default in the setup.
    pub(crate) cost: Option<Cost>,
    /// Number of the current or most recent connection.
    pub(crate) number: u64,
    /// Whether each end considers the connection up, smaller node index first.
    pub(crate) up: [bool; 2],
    /// Virtual time at which the handshake completes at each end, smaller node index first.
    pub(crate) handshake_until: [u64; 2],
    pub(crate) pipes: [Pipe; 2],
    pub(crate) is_dialing: bool,
    pub(crate) banned_until: u64,
    /// The number of the last connection that a fault ended, and that fault.
    ended: Option<(u64, Cause)>,
}

/// A fault that ends connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Cut,
    Kill,
}

impl Link {
    pub(crate) fn new(shape: Shape) -> Link {
        let pipes = [Pipe::new(shape), Pipe::new(shape)];
        Link {
            is_wanted: true,
            cost: None,
            number: 0,
            up: [false; 2],
            handshake_until: [0; 2],
            pipes,
            is_dialing: false,
            banned_until: 0,
            ended: None,
        }
    }

    /// Records that a fault ends the current connection. All its lost frames are attributed to the first such fault.
    pub(crate) fn record_cause(&mut self, cause: Cause) {
        if self.ended.is_none_or(|(number, _)| number != self.number) {
            self.ended = Some((self.number, cause));
        }
    }

    /// Attributes `frames` lost frames of connection `number` to the fault that ended it, if any.
    pub(crate) fn count_lost(&mut self, from_end: usize, number: u64, frames: u64) {
        let counts = &mut self.pipes[from_end].counts;
        match self.ended.filter(|(ended, _)| *ended == number) {
            Some((_, Cause::Cut)) => counts.cut += frames,
            Some((_, Cause::Kill)) => counts.killed += frames,
            None => {}
        }
    }
}

/// Links indexed by unordered pairs of nodes.
#[derive(Default)]
pub(crate) struct Links(Vec<Option<Link>>);

/// Returns the index of a pair in a triangular matrix, or `None` if `a == b`. Pairs are ordered by their larger index,
/// so adding a node moves no existing pair.
fn slot(a: usize, b: usize) -> Option<usize> {
    let small = a.min(b);
    let large = a.max(b);
    (small != large).then(|| large * (large - 1) / 2 + small)
}

impl Links {
    pub(crate) fn get(&self, a: usize, b: usize) -> Option<&Link> {
        self.0.get(slot(a, b)?)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, a: usize, b: usize) -> Option<&mut Link> {
        self.0.get_mut(slot(a, b)?)?.as_mut()
    }

    /// Adds a link between two nodes. Does nothing if `a == b`.
    pub(crate) fn insert(&mut self, a: usize, b: usize, link: Link) {
        let Some(slot) = slot(a, b) else { return };
        if self.0.len() <= slot {
            self.0.resize_with(slot + 1, || None);
        }
        self.0[slot] = Some(link);
    }

    /// Removes the links for which `keep` returns `false`.
    pub(crate) fn retain(&mut self, keep: impl Fn(usize, usize) -> bool) {
        for (a, b) in self.pairs() {
            if let Some(slot) = slot(a, b).filter(|_| !keep(a, b)) {
                self.0[slot] = None;
            }
        }
    }

    /// Returns all linked pairs in ascending order, smaller index first.
    pub(crate) fn pairs(&self) -> Vec<(usize, usize)> {
        let nodes = (1..)
            .take_while(|large| large * (large - 1) / 2 < self.0.len())
            .last()
            .map_or(0, |large| large + 1);
        let all = (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| (a, b)));
        all.filter(|(a, b)| self.get(*a, *b).is_some()).collect()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Link> {
        self.0.iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_lookup_is_symmetric() {
        let mut links = Links::default();
        for (a, b) in [(2, 0), (1, 4), (0, 1), (3, 3)] {
            links.insert(a, b, Link::new(Shape::NEAR));
        }

        assert_eq!(
            links.pairs(),
            [(0, 1), (0, 2), (1, 4)],
            "pairs are sorted and exclude self-links"
        );
        assert!(links.get(4, 1).is_some() && links.get_mut(1, 0).is_some());
        assert!(
            links.get(2, 1).is_none() && links.get(3, 3).is_none() && links.get(9, 8).is_none()
        );

        links.retain(|a, b| (a, b) != (0, 2));
        assert_eq!(links.pairs(), vec![(0, 1), (1, 4)]);
        assert_eq!(links.values().count(), 2);
        assert!(Links::default().pairs().is_empty());
    }
}
