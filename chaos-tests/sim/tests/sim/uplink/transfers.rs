//! Transfers that occupy an uplink for longer than its spare links wait.
//!
//! The mesh has 13 members, because with five, a fix can pass that still collapses at full size.

use vatra_core::Upload;
use vatra_core::local::LocalOp;
use vatra_schema::alert_elements::Attachment;
use vatra_schema::file::{CHUNK_BYTES, StoredFile};
use vatra_sim::signatures::Fidelity;

use super::*;

const TRANSFER_COPIES_MAX: f64 = 2.6;
const MB: usize = 1_000_000;
const BASE64: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Content {
    File,
    SealedFile,
    /// Lists of hashes.
    Indicators,
    /// Minor alerts with long texts, published at once.
    Reports,
    /// The same, published during an outage.
    Backlog,
    /// Minor alerts with short texts, published at once. They share the longest entries.
    Import,
}

#[derive(Clone, Copy, Debug)]
struct Transfer {
    content: Content,
    /// The approximate size after compression.
    bytes: usize,
    kbit_per_second: u64,
    is_outbound: bool,
}

impl Mesh {
    /// Starts a mesh whose frames are really compressed. The estimate would halve the size of a file.
    pub(super) fn for_transfers(far: usize, site_size: usize, kbit_per_second: u64) -> Mesh {
        let setup = Setup {
            fidelity: Fidelity::Real,
            ..Setup::new(SEED, 0)
        };
        Mesh::with_uplink(far, &[site_size], kbit_per_second * 125, setup)
    }

    fn upload(&mut self, author: usize, size: usize) -> Upload {
        let mut chunks = Vec::new();
        for start in (0..size).step_by(CHUNK_BYTES) {
            let digits = CHUNK_BYTES.min(size - start) / 3 * 4;
            let chunk = (0..digits).map(|_| char::from(BASE64[self.rng.below(64) as usize]));
            chunks.push(chunk.collect());
        }

        let sha256 = [7; 32];
        let owner = self.world.core(author).member();
        Upload {
            attachment: Attachment {
                sha256: hex::encode(sha256),
                size: size as u64,
                mime: "application/octet-stream".to_owned(),
                name: "capture.pcap".to_owned(),
            },
            file: StoredFile {
                owner,
                sha256,
                size,
            },
            chunks,
        }
    }

    /// Writes about `bytes` of `content` at `author`.
    fn write(&mut self, author: usize, content: Content, bytes: usize) {
        let mut draft = json!({"kind": "threat", "title": "Capture", "severity": "minor", "sectors": ["energy"], "tlp": "green"});
        let mut ops = Vec::new();
        match content {
            Content::File | Content::SealedFile => {
                // The edit that lists the file is then urgent, and starts the wait of the spare links at once.
                draft["severity"] = json!("severe");
                if content == Content::SealedFile {
                    draft["audience"] = self.everyone();
                }

                let create = self.world.create_op(author, &draft);
                let record = call(&mut self.world, author, create);
                let upload = Box::new(self.upload(author, bytes));
                ops.push(LocalOp::Attach { record, upload });
            }
            Content::Indicators => {
                for _ in 0..bytes / 100_000 {
                    let hashes = (0..2_000).map(|_| json!({"value": self.rng.hex_digits(64)}));
                    draft["indicators"] = hashes.collect();
                    ops.push(self.world.create_op(author, &draft));
                }
            }
            Content::Reports | Content::Backlog | Content::Import => {
                let Alert { digits, .. } = match content {
                    Content::Import => ROUTINE,
                    _ => REPORT,
                };
                for _ in 0..2 * bytes / digits {
                    draft["body"] = json!(self.rng.hex_digits(digits));
                    ops.push(self.world.create_op(author, &draft));
                }
            }
        }

        for result in self.world.call(author, ops) {
            result.expect("the write is accepted");
        }
    }

    /// Runs until every honest node has the log of `author`. Returns the seconds, or `None` after `seconds_max`.
    fn seconds_until_delivered(&mut self, author: usize, seconds_max: u64) -> Option<u64> {
        let log = self.world.replica(author).own_log();
        let recipients = self.recipients();
        (1..=seconds_max).find(|_| {
            self.world.run_for(1_000);
            let height = |node: usize| self.world.nodes[node].disk.durable().height(&log);
            recipients
                .iter()
                .all(|node| height(*node) == height(author))
        })
    }
}

impl Transfer {
    /// Returns the bytes that cross the uplink of `mesh`, and the duration in seconds unless it exceeds that of six copies.
    fn run(self, mut mesh: Mesh) -> (u64, Option<u64>) {
        let author = if self.is_outbound {
            mesh.site[0]
        } else {
            mesh.far[0]
        };
        let before = mesh.world.uplinks.total_bytes();

        if self.content == Content::Backlog {
            mesh.world.isolate(&mesh.site);
            mesh.world.run_for(10_000);
        }
        mesh.write(author, self.content, self.bytes);
        if self.content == Content::Backlog {
            mesh.world.run_for(10_000);
            mesh.world.heal_all();
        }

        let seconds_per_copy = self.bytes as u64 / (self.kbit_per_second * 125);
        let seconds = mesh.seconds_until_delivered(author, 30 + 6 * seconds_per_copy);

        // Surplus copies can still be queued.
        mesh.world.run_for(1_000 * (10 + seconds_per_copy));
        let after = mesh.world.uplinks.total_bytes();
        if self.is_outbound {
            (after.sent - before.sent, seconds)
        } else {
            (after.received - before.received, seconds)
        }
    }

    /// Prints the cost of the transfer, and returns whether it completes within [`TRANSFER_COPIES_MAX`].
    fn is_within_limit(self) -> bool {
        let (single, _) = self.run(Mesh::for_transfers(1, 1, 1_000_000));
        let (shared, seconds) = self.run(Mesh::for_transfers(12, 3, self.kbit_per_second));

        let copies = shared as f64 / single as f64;
        println!("{self:?}: {copies:.2} copies of {single} bytes in {seconds:?} s");
        seconds.is_some() && copies <= TRANSFER_COPIES_MAX
    }
}

/// Transfers `content` in both directions, for each size in bytes and rate in kbit/s. Returns those over the limit.
fn excessive_transfers(content: Content, cases: &[(usize, u64)]) -> Vec<Transfer> {
    let mut transfers = Vec::new();
    for &(bytes, kbit_per_second) in cases {
        for is_outbound in [true, false] {
            transfers.push(Transfer {
                content,
                bytes,
                kbit_per_second,
                is_outbound,
            });
        }
    }

    transfers.retain(|transfer| !transfer.is_within_limit());
    transfers
}

fn assert_two_copies(content: Content, cases: &[(usize, u64)]) {
    let excessive = excessive_transfers(content, cases);
    assert!(excessive.is_empty(), "{excessive:#?}");
}

#[test]
fn file_crosses_twice_at_any_size() {
    assert_two_copies(
        Content::File,
        &[(MB, 128), (MB, 256), (4 * MB, 256), (4 * MB, 2_000)],
    );
}

#[test]
fn sealed_file_crosses_twice() {
    assert_two_copies(Content::SealedFile, &[(MB, 128), (MB, 256)]);
}

#[test]
fn sealed_file_is_about_as_large_as_an_open_one() {
    let [open, sealed] = [Content::File, Content::SealedFile].map(|content| {
        let transfer = Transfer {
            content,
            bytes: MB,
            kbit_per_second: 1_000_000,
            is_outbound: true,
        };
        let (bytes, _) = transfer.run(Mesh::for_transfers(1, 1, transfer.kbit_per_second));
        bytes
    });

    assert!(sealed * 10 <= open * 11, "{sealed} bytes against {open}");
}

#[test]
fn file_crosses_twice_during_the_first_acknowledgements() {
    let mut mesh = Mesh::for_transfers(12, 3, 256);
    let before = mesh.world.uplinks.total_bytes();
    mesh.write(mesh.far[1], Content::File, MB);
    mesh.acknowledged_alert(mesh.far[0]);
    let seconds = mesh.seconds_until_delivered(mesh.far[1], 120);
    mesh.world.run_for(40_000);

    let received = mesh.world.uplinks.total_bytes().received - before.received;
    let copies = received as f64 / (MB as u64 + 12 * sealed::KEY_BYTES) as f64;
    println!("{copies:.2} copies, {seconds:?} s after the last acknowledgement");
    assert!(seconds.is_some() && copies <= TRANSFER_COPIES_MAX);
}

#[test]
fn indicators_cross_twice() {
    assert_two_copies(Content::Indicators, &[(MB / 2, 128), (MB, 512)]);
}

#[test]
fn burst_of_reports_crosses_twice() {
    assert_two_copies(Content::Reports, &[(MB, 128), (4 * MB, 1_000)]);
}

#[test]
fn import_crosses_twice() {
    assert_two_copies(Content::Import, &[(MB / 2, 128)]);
}

#[test]
fn backlog_crosses_twice() {
    assert_two_copies(Content::Backlog, &[(MB, 128), (4 * MB, 1_000)]);
}

#[test]
#[ignore = "only reports the copies below the supported rate"]
fn report_copies_on_slower_uplinks() {
    for content in [Content::File, Content::SealedFile, Content::Reports] {
        excessive_transfers(content, &[(MB, 64), (MB, 96), (MB, 160)]);
    }
}

/// What one spare link fetches is credit at the others, so rescuers could pause each other. The limits are the times of
/// version 0.2.0, which had no credit.
#[test]
fn file_passes_two_withholding_carriers() {
    for (is_outbound, seconds_max) in [(true, 602), (false, 279)] {
        let mut mesh = Mesh::for_transfers(12, 3, 256);
        let chosen = mesh.observe_chosen_peers();
        let far = mesh.far.iter().find(|node| !chosen.contains(node));
        let author = if is_outbound {
            mesh.site[0]
        } else {
            *far.expect("only two are chosen")
        };

        mesh.write(author, Content::File, MB / 5);
        withhold(&mut mesh, chosen);
        let seconds = mesh.seconds_until_delivered(author, seconds_max);
        assert!(seconds.is_some(), "the file of node {author} is late");
    }
}
