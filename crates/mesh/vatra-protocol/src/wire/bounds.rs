//! Per-message limits, which bound the processing cost of any frame that is within the size limit.

use thiserror::Error;

use super::{
    EntriesFrame, MESSAGE_LOGS_MAX, Message, OUTAGES_PART_BYTES_MAX, PULSE_BYTES_MAX, PULSES_MAX,
    REJECT_REASON_BYTES_MAX, SITE_BYTES_MAX,
};
use crate::certificate::LATER_CERTIFICATE_BYTES_MAX;
use crate::limits::{
    BEACON_BYTES_MAX, ENTRY_CHANGES_MAX, FRAME_ENTRIES_MAX, MESSAGE_STRAYS_MAX, WANT_STRAYS_MAX,
};
use crate::wire::{CHARTER_PART_BYTES_MAX, CharterPart};

/// A message exceeds a limit. The whole message is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the message has {found} {what}, but the maximum is {limit}")]
pub struct MessageTooLarge {
    /// Description of the limited quantity.
    pub what: &'static str,
    /// Maximum allowed value.
    pub limit: usize,
    /// Actual value.
    pub found: usize,
}

impl Message {
    /// Checks the message against all limits. Call this on every received message before processing it.
    ///
    /// # Errors
    /// Returns [`MessageTooLarge`] for the first limit that is exceeded.
    pub fn check(&self) -> Result<(), MessageTooLarge> {
        match self {
            Message::Hello(hello) => check_limit(
                "certificate bytes",
                LATER_CERTIFICATE_BYTES_MAX,
                hello.certificate.len(),
            ),
            Message::Charter { bytes } | Message::CharterPart(CharterPart { bytes, .. }) => {
                check_limit("charter bytes", CHARTER_PART_BYTES_MAX, bytes.len())
            }
            Message::Frontier(digest) => {
                check_limit("frontier logs", MESSAGE_LOGS_MAX, digest.heads.len())
            }
            Message::Beacon(signed) => {
                check_limit("beacon bytes", BEACON_BYTES_MAX, signed.body.len())
            }
            Message::Have { heights } => {
                check_limit("announced logs", MESSAGE_LOGS_MAX, heights.len())
            }
            Message::Entries(frame) => check_entries(frame),
            Message::Fork(proof) => check_limit(
                "certificate bytes",
                LATER_CERTIFICATE_BYTES_MAX,
                proof.log.certificate.len(),
            ),
            Message::StrayList(list) => {
                check_limit("listed strays", MESSAGE_STRAYS_MAX, list.items.len())
            }
            Message::WantStrays { items, .. } => {
                check_limit("requested strays", WANT_STRAYS_MAX, items.len())
            }
            Message::Pulses { pulses } => {
                check_limit("pulses", PULSES_MAX, pulses.len())?;
                pulses.iter().try_for_each(|pulse| {
                    check_limit("bytes in one pulse", PULSE_BYTES_MAX, pulse.body.len())
                })
            }
            Message::Rejected { reason } => check_limit(
                "rejection reason bytes",
                REJECT_REASON_BYTES_MAX,
                reason.len(),
            ),
            Message::Site { bytes } => {
                check_limit("site message bytes", SITE_BYTES_MAX, bytes.len())
            }
            Message::Outages { bytes, .. } => {
                check_limit("outage bytes", OUTAGES_PART_BYTES_MAX, bytes.len())
            }
            Message::IncompatibleHello { .. }
            | Message::Unknown { .. }
            | Message::WantCharter { .. }
            | Message::WantCharterPart { .. }
            | Message::WantOutages { .. }
            | Message::Resume { .. }
            | Message::Want(_)
            | Message::Done { .. }
            | Message::Probe { .. }
            | Message::Header { .. }
            | Message::WantStrayList { .. } => Ok(()),
        }
    }
}

fn check_entries(frame: &EntriesFrame) -> Result<(), MessageTooLarge> {
    check_limit("log descriptors", MESSAGE_LOGS_MAX, frame.logs.len())?;
    for log in &frame.logs {
        check_limit(
            "certificate bytes",
            LATER_CERTIFICATE_BYTES_MAX,
            log.certificate.len(),
        )?;
    }

    // Limit runs separately, because empty runs cost the receiver work but do not count as entries.
    let runs = frame.runs.len() + frame.newer_runs.len();
    check_limit("runs", FRAME_ENTRIES_MAX, runs)?;
    check_limit(
        "entries",
        FRAME_ENTRIES_MAX,
        frame.runs.iter().map(|run| run.entries.len()).sum(),
    )?;

    let entries = frame.runs.iter().flat_map(|run| &run.entries);
    check_limit(
        "changes in one entry",
        ENTRY_CHANGES_MAX,
        entries.map(|entry| entry.changes.len()).max().unwrap_or(0),
    )
}

fn check_limit(what: &'static str, limit: usize, found: usize) -> Result<(), MessageTooLarge> {
    if found <= limit {
        Ok(())
    } else {
        Err(MessageTooLarge { what, limit, found })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        FrontierDigest, Hello, LogDescriptor, Run, RunEntry, SignedBeacon, StrayList, WireSlot,
    };
    use super::*;
    use crate::entry::HEADER_LEN;
    use crate::fork::{ForkProof, SignedHeader};
    use crate::ids::{EntryHash, Incarnation, LogId};
    use crate::time::WallMs;

    fn hello(certificate: usize) -> Message {
        Message::Hello(Hello {
            version: 2,
            version_min: 2,
            certificate: vec![0; certificate],
            founding: [0; 32],
            charter_epoch: 1,
            charter_hash: [0; 32],
            frontier_hash: [0; 32],
            clock: WallMs(0),
            uplink: Default::default(),
        })
    }

    fn frame(
        logs: usize,
        certificate: usize,
        runs: usize,
        entries: usize,
        changes: usize,
    ) -> Message {
        let log = LogDescriptor {
            certificate: vec![0; certificate].into(),
            incarnation: Incarnation(1),
        };

        let entry = RunEntry {
            hlc: 0,
            class: 0,
            sealed: None,
            signature: [0; 64],
            changes: vec![WireSlot::Erased([0; 32]); changes],
            changes_len: None,
        };

        let run = Run {
            log: LogId([0; 16]),
            first: 0,
            prev: EntryHash::ZERO,
            entries: vec![entry; entries],
        };

        Message::Entries(EntriesFrame {
            request: None,
            logs: vec![log; logs],
            runs: vec![run; runs],
            newer_runs: Vec::new(),
        })
    }

    #[test]
    fn limits_accept_maximum_and_reject_one_more() {
        let log = LogId([0; 16]);
        let frontier = move |logs| {
            Message::Frontier(FrontierDigest {
                complete: true,
                heads: vec![(log, 1, EntryHash::ZERO); logs],
            })
        };

        let have = move |logs| Message::Have {
            heights: vec![(log, 1); logs],
        };
        let beacon = |bytes| {
            Message::Beacon(SignedBeacon {
                body: vec![0; bytes],
                signature: [0; 64],
            })
        };

        let charter = |bytes| Message::Charter {
            bytes: vec![0; bytes],
        };
        let fork = |certificate| {
            let incarnation = Incarnation(1);
            let log = LogDescriptor {
                certificate: vec![0; certificate].into(),
                incarnation,
            };

            let signed = SignedHeader {
                header: [0; HEADER_LEN],
                signature: [0; 64],
            };
            Message::Fork(Box::new(ForkProof {
                log,
                first: signed,
                second: signed,
            }))
        };

        let list = move |strays| {
            let trunk = None;
            let head = EntryHash::ZERO;
            let items = vec![(1, EntryHash::ZERO); strays];
            Message::StrayList(StrayList {
                log,
                fork_point: 0,
                trunk,
                head,
                complete: true,
                items,
            })
        };

        let strays = move |strays| Message::WantStrays {
            request: 1,
            log,
            items: vec![(1, EntryHash::ZERO); strays],
        };
        type Case = (&'static str, usize, Box<dyn Fn(usize) -> Message>);

        let cases: Vec<Case> = vec![
            (
                "certificate bytes",
                LATER_CERTIFICATE_BYTES_MAX,
                Box::new(hello),
            ),
            ("charter bytes", CHARTER_PART_BYTES_MAX, Box::new(charter)),
            ("frontier logs", MESSAGE_LOGS_MAX, Box::new(frontier)),
            ("beacon bytes", BEACON_BYTES_MAX, Box::new(beacon)),
            ("announced logs", MESSAGE_LOGS_MAX, Box::new(have)),
            (
                "log descriptors",
                MESSAGE_LOGS_MAX,
                Box::new(|n| frame(n, 0, 0, 0, 0)),
            ),
            (
                "certificate bytes",
                LATER_CERTIFICATE_BYTES_MAX,
                Box::new(|n| frame(1, n, 0, 0, 0)),
            ),
            (
                "certificate bytes",
                LATER_CERTIFICATE_BYTES_MAX,
                Box::new(fork),
            ),
            (
                "site message bytes",
                SITE_BYTES_MAX,
                Box::new(|n| Message::Site { bytes: vec![0; n] }),
            ),
            (
                "outage bytes",
                OUTAGES_PART_BYTES_MAX,
                Box::new(|n| Message::Outages {
                    request: 1,
                    is_last: true,
                    bytes: vec![0; n],
                }),
            ),
            ("listed strays", MESSAGE_STRAYS_MAX, Box::new(list)),
            ("requested strays", WANT_STRAYS_MAX, Box::new(strays)),
            (
                "runs",
                FRAME_ENTRIES_MAX,
                Box::new(|n| frame(0, 0, n, 0, 0)),
            ),
            (
                "entries",
                FRAME_ENTRIES_MAX,
                Box::new(|n| frame(0, 0, 1, n, 0)),
            ),
            (
                "changes in one entry",
                ENTRY_CHANGES_MAX,
                Box::new(|n| frame(0, 0, 1, 1, n)),
            ),
        ];
        for (what, limit, message) in cases {
            assert_eq!(message(limit).check(), Ok(()), "{what}");
            assert_eq!(
                message(limit + 1).check(),
                Err(MessageTooLarge {
                    what,
                    limit,
                    found: limit + 1
                })
            );
        }
    }
}
