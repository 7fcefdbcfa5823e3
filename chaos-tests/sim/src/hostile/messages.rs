//! Attacks with messages other than entries: malformed frames, false heights and heads, and unbounded requests.

use vatra_protocol::wire::{
    EntriesFrame, FrontierDigest, Message, Run, RunEntry, Want, WantClasses,
};
use vatra_protocol::{EntryHash, Lane, LogId};

use super::HostileNode;
use crate::network::Frame;
use crate::world::World;

impl World {
    /// Sends random bytes, a truncated frame and messages with invalid fields.
    pub(super) fn send_malformed(&mut self, node: usize, hostile: &mut HostileNode) {
        let mut noise = vec![0; hostile.rng.between(0, 300) as usize];
        for byte in &mut noise {
            *byte = hostile.rng.below(256) as u8;
        }

        let mut truncated = self
            .pack(&Message::Have {
                heights: vec![(LogId([1; 16]), 5); 20],
            })
            .to_vec();
        truncated.truncate(hostile.rng.below(truncated.len() as u64) as usize);

        let part = RunEntry {
            hlc: 0,
            class: 99,
            sealed: None,
            signature: [0; 64],
            changes: Vec::new(),
            changes_len: Some(u32::MAX),
        };

        let run = Run {
            log: LogId([2; 16]),
            first: u64::MAX,
            prev: EntryHash::ZERO,
            entries: vec![part],
        };
        let frame = EntriesFrame {
            request: Some(0),
            logs: Vec::new(),
            runs: vec![run; 50],
            newer_runs: Vec::new(),
        };

        let own = self.nodes[node]
            .replica()
            .map(vatra_replica::Replica::own_log)
            .unwrap_or(LogId([0; 16]));
        let empty = Run {
            log: own,
            first: u64::MAX,
            prev: EntryHash::ZERO,
            entries: Vec::new(),
        };

        for peer in self.peers_of(node) {
            let lane = Lane::ALL[hostile.rng.below(Lane::COUNT as u64) as usize];
            for bytes in [noise.clone(), truncated.clone()] {
                self.send_frame(node, peer, lane, None, Frame::Packed(bytes.into()));
            }

            self.send_raw(node, peer, lane, Message::Entries(frame.clone()));
            let request = Some(u32::MAX);
            let nothing = EntriesFrame {
                request,
                logs: Vec::new(),
                runs: vec![empty.clone()],
                newer_runs: Vec::new(),
            };
            self.send_raw(node, peer, lane, Message::Entries(nothing));
            self.send_raw(
                node,
                peer,
                Lane::Control,
                Message::Done {
                    request: 77,
                    more: true,
                },
            );
        }
    }

    fn known_logs(&self, node: usize) -> Vec<LogId> {
        self.nodes[node]
            .disk
            .durable()
            .logs
            .keys()
            .copied()
            .collect()
    }

    /// Advertises impossible heights for every known log and for nonexistent logs.
    pub(super) fn claim_everything(&mut self, node: usize, hostile: &mut HostileNode) {
        let mut heights: Vec<(LogId, u64)> = self
            .known_logs(node)
            .into_iter()
            .map(|log| (log, u64::MAX - hostile.rng.below(100)))
            .collect();
        heights.extend((0..20).map(|_| (LogId(hostile.rng.nonce()), 1 << 60)));

        for peer in self.peers_of(node) {
            self.send_raw(
                node,
                peer,
                Lane::Control,
                Message::Have {
                    heights: heights.clone(),
                },
            );
        }
    }

    /// Advertises log heads that no origin signed.
    pub(super) fn invent_heads(&mut self, node: usize, hostile: &mut HostileNode) {
        let heads = |row: &vatra_replica::LogRow| row.head.height;
        let disk = self.nodes[node].disk.durable();
        let mut invented: Vec<(LogId, u64, EntryHash)> = disk
            .logs
            .iter()
            .map(|(log, row)| (*log, heads(row) + hostile.rng.below(2), EntryHash([9; 32])))
            .collect();
        invented.push((LogId(hostile.rng.nonce()), u64::MAX, EntryHash([8; 32])));

        for peer in self.peers_of(node) {
            let digest = FrontierDigest {
                complete: true,
                heads: invented.clone(),
            };
            self.send_raw(node, peer, Lane::Control, Message::Frontier(digest));
        }
    }

    /// Requests the full range of every log with the maximum budget.
    pub(super) fn request_everything(&mut self, node: usize, hostile: &mut HostileNode) {
        for log in self.known_logs(node) {
            for peer in self.peers_of(node) {
                let request = hostile.rng.below(u64::from(u32::MAX)) as u32;
                let want = Want {
                    request,
                    log,
                    from: 0,
                    to: u64::MAX,
                    classes: WantClasses::All,
                    budget: u32::MAX,
                };
                self.send_raw(node, peer, Lane::Control, Message::Want(want));
            }
        }
    }
}
