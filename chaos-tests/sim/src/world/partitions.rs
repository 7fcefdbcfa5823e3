//! Network partitions. Each is a set of directed links that deliver nothing until they are healed.

use std::collections::BTreeSet;

use crate::world::{Event, World};

impl World {
    /// Returns both directions of every link, as `(from, to)`.
    #[must_use]
    pub fn directed_links(&self) -> Vec<(usize, usize)> {
        self.links
            .pairs()
            .into_iter()
            .flat_map(|(a, b)| [(a, b), (b, a)])
            .collect()
    }

    /// Cuts every directed link for which `chosen(from, to)` is true.
    pub fn cut_where(&mut self, chosen: impl Fn(usize, usize) -> bool) {
        for (from, to) in self
            .directed_links()
            .into_iter()
            .filter(|(from, to)| chosen(*from, *to))
        {
            self.cut_one_way(from, to);
        }
    }

    /// Heals the link from `from` to `to`, in that direction only.
    pub fn heal_one_way(&mut self, from: usize, to: usize) {
        self.heal_pipe(from, to);
    }

    /// Cuts the links between nodes that share no group. A node that is in no group is isolated.
    pub fn partition(&mut self, groups: &[Vec<usize>]) {
        let share = |a: usize, b: usize| {
            groups
                .iter()
                .any(|group| group.contains(&a) && group.contains(&b))
        };
        self.cut_where(|from, to| !share(from, to));
    }

    /// Cuts the inbound links of `node`, so that it can send but not receive.
    pub fn cut_inbound(&mut self, node: usize) {
        self.cut_where(|_, to| to == node);
    }

    /// Cuts the outbound links of `node`, so that it can receive but not send.
    pub fn cut_outbound(&mut self, node: usize) {
        self.cut_where(|from, _| from == node);
    }

    /// Cuts the direct links between `left` and `right`, so that they communicate only through nodes in neither set.
    pub fn bridge(&mut self, left: &[usize], right: &[usize]) {
        self.cut_where(|from, to| {
            (left.contains(&from) && right.contains(&to))
                || (right.contains(&from) && left.contains(&to))
        });
    }

    /// Cuts all links except those between neighbours in `order`. If `closed`, the two ends stay linked and form a
    /// ring.
    pub fn cut_to_chain(&mut self, order: &[usize], closed: bool) {
        let position = |node: usize| order.iter().position(|other| *other == node);
        let last = order.len().saturating_sub(1);
        self.cut_where(|from, to| match (position(from), position(to)) {
            (Some(a), Some(b)) => !(a.abs_diff(b) == 1 || (closed && a.abs_diff(b) == last)),
            _ => true,
        });
    }

    /// Cuts all links except those of `centre`.
    pub fn star(&mut self, centre: usize) {
        self.cut_where(|from, to| from != centre && to != centre);
    }

    /// Alternately cuts and heals a link every `period_ms`, and leaves it healed after `for_ms`.
    pub fn flap(&mut self, a: usize, b: usize, period_ms: u64, for_ms: u64) {
        let start = self.now_us;
        let period = period_ms.max(1) * 1_000;
        for step in 0..for_ms.div_ceil(period_ms.max(1)) {
            let at = start + step * period;
            let is_cut = step % 2 == 0;
            self.schedule(
                at,
                Event::SetCut {
                    from: a,
                    to: b,
                    is_cut,
                },
            );
            self.schedule(
                at,
                Event::SetCut {
                    from: b,
                    to: a,
                    is_cut,
                },
            );
        }

        let end = start + for_ms * 1_000;
        self.schedule(
            end,
            Event::SetCut {
                from: a,
                to: b,
                is_cut: false,
            },
        );
        self.schedule(
            end,
            Event::SetCut {
                from: b,
                to: a,
                is_cut: false,
            },
        );
    }

    /// Isolates the nodes one by one in random order, then reconnects them in another random order, one every `step_ms`
    /// milliseconds.
    pub fn swizzle(&mut self, step_ms: u64) {
        let mut order: Vec<usize> = (0..self.nodes.len()).collect();
        let mut at = self.now_us;
        for is_cut in [true, false] {
            self.fault_rng.shuffle(&mut order);
            for node in order.clone() {
                for peer in self.peers_of(node) {
                    self.schedule(
                        at,
                        Event::SetCut {
                            from: node,
                            to: peer,
                            is_cut,
                        },
                    );
                    self.schedule(
                        at,
                        Event::SetCut {
                            from: peer,
                            to: node,
                            is_cut,
                        },
                    );
                }

                at += step_ms * 1_000;
            }
        }
    }

    pub(crate) fn set_cut(&mut self, from: usize, to: usize, is_cut: bool) {
        if is_cut {
            self.cut_one_way(from, to);
        } else {
            self.heal_one_way(from, to);
        }
    }

    /// Returns a random connected set of up to `size` honest nodes, grown from one node along the links.
    #[must_use]
    pub fn random_core(&mut self, size: usize) -> Vec<usize> {
        let mut usable: Vec<usize> = (0..self.nodes.len())
            .filter(|node| self.is_honest(*node))
            .collect();
        self.fault_rng.shuffle(&mut usable);

        let mut core: BTreeSet<usize> = usable.first().copied().into_iter().collect();
        while core.len() < size {
            let next = usable.iter().find(|node| {
                !core.contains(*node)
                    && core
                        .iter()
                        .any(|inside| self.link(*inside, **node).is_some())
            });
            let Some(next) = next else { break };
            core.insert(*next);
        }

        core.into_iter().collect()
    }

    /// Ends all faults within the subset `core` and leaves the faults outside it in place.
    pub fn heal_core(&mut self, core: &[usize]) {
        for (a, b) in self.links.pairs() {
            if core.contains(&a) && core.contains(&b) {
                self.heal(a, b);
            }
        }
        for node in core {
            self.end_node_faults(*node, core);
        }
    }

    /// Ends the disk faults of `node` and resumes or starts it. Corrupt entries that no other node in `among` can
    /// supply are discarded.
    pub fn end_node_faults(&mut self, node: usize, among: &[usize]) {
        self.fill_disk(node, false);
        self.slow_disk(node, false);
        self.fail_writes(node, 0);
        self.lie_about_writes(node, false);
        self.resume(node);
        self.start(node);
        self.discard_irreparable(node, among);
        self.scrub(node);
    }
}
