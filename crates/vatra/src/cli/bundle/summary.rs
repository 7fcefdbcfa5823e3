//! Offline summary of a bundle's contents.

use std::collections::BTreeMap;
use std::io::Read;

use serde_json::{Value, json};
use vatra_bundle::{BundleItem, BundleReader, ChainFinder, Chunk, ReadError, ReadLimits};
use vatra_protocol::charter::Charter;
use vatra_protocol::wire::NewerFormat;
use vatra_protocol::{Class, LogId};

/// Limit on the decompressed size of an inspected bundle, equal to the largest limit that an importing node allows.
const LIMITS: ReadLimits = ReadLimits {
    inflated_bytes_max: 1 << 42,
};

/// Maximum number of entries of revoked keys that are indexed in memory if the exporter is revoked.
const REVOKED_ENTRIES_MAX: u64 = 1 << 22;

/// Manifest and entry counts of a bundle.
pub(super) struct Summary {
    head: Value,
    logs: BTreeMap<LogId, LogSummary>,
    classes: [u64; Class::OF_ENTRIES.len()],
    chunks: u64,
    optional: Vec<u8>,
    pub(super) forks: u64,
    pub(super) entries: u64,
    pub(super) bytes: u64,
    /// The number of entries that need a later version, and the format of the first.
    pub(super) newer: Option<(u64, NewerFormat)>,
    /// What the bundle does not yield, if its exporter is revoked.
    pub(super) excluded: Option<Excluded>,
    /// Error that stopped reading before the end of the bundle, if any.
    pub(super) problem: Option<ReadError>,
}

/// The contents of a revoked exporter's bundle that the file alone does not prove to be genuine.
pub(super) struct Excluded {
    pub(super) entries: u64,
    pub(super) fork_proofs: u64,
}

/// Entry count and sequence range of one log in a bundle.
struct LogSummary {
    member: String,
    node: String,
    entries: u64,
    first: u64,
    last: u64,
}

impl Summary {
    /// Reads a bundle up to its end or the first error, which is stored in `problem`.
    ///
    /// # Errors
    ///
    /// Fails if the bundle's header is invalid.
    pub(super) fn read(input: impl Read, charter: Option<&Charter>) -> Result<Summary, ReadError> {
        let mut reader = BundleReader::open(input, charter, LIMITS)?;
        let mut summary = Summary {
            head: header_json(&reader),
            logs: BTreeMap::new(),
            classes: Default::default(),
            chunks: 0,
            optional: Vec::new(),
            forks: 0,
            entries: 0,
            bytes: 0,
            newer: None,
            excluded: None,
            problem: None,
        };

        let mut finder = reader
            .is_exporter_revoked()
            .then(|| ChainFinder::new(REVOKED_ENTRIES_MAX));
        let problem = summary.read_items(&mut reader, finder.as_mut()).err();
        summary.problem = problem.or(reader.unread_charter().cloned().map(ReadError::Charter));

        if let Some(finder) = finder {
            // There is no store, so only the entries in the file can form a chain.
            let Ok(chains) = finder.finish(|_, _, _| Ok::<_, !>(None));
            summary.excluded = Some(Excluded {
                entries: chains.excluded_count(),
                fork_proofs: reader.ignored_fork_proofs(),
            });
        }

        summary.entries = reader.entry_count();
        summary.bytes = reader.bytes_read();
        Ok(summary)
    }

    fn read_items<R: Read>(
        &mut self,
        reader: &mut BundleReader<R>,
        mut finder: Option<&mut ChainFinder>,
    ) -> Result<(), ReadError> {
        while let Some(item) = reader.next_item()? {
            match item {
                BundleItem::Entries(chunk) => {
                    self.count(&chunk);
                    if let Some(finder) = &mut finder {
                        finder.add(reader.charter(), &chunk)?;
                    }
                }
                BundleItem::Forks(proofs) => self.forks += proofs.len() as u64,
                BundleItem::Optional { kind, .. } => self.optional.push(kind),
            }
        }

        Ok(())
    }

    fn count(&mut self, chunk: &Chunk) {
        self.chunks += 1;
        for log in &chunk.logs {
            let member = log.certificate.member.to_string();
            let node = log.certificate.node.clone();
            self.logs.insert(
                log.id,
                LogSummary {
                    member,
                    node,
                    entries: 0,
                    first: u64::MAX,
                    last: 0,
                },
            );
        }

        for run in &chunk.newer {
            let (count, _) = self.newer.get_or_insert_with(|| (0, run.format.clone()));
            *count += run.range.len();
        }

        for entry in &chunk.entries {
            let header = entry.header();
            self.classes[header.class as usize] += 1;
            if let Some(log) = self.logs.get_mut(&header.log) {
                log.entries += 1;
                log.first = log.first.min(header.seq.0);
                log.last = log.last.max(header.seq.0);
            }
        }
    }

    /// Returns whether the bundle was read through to its signed trailer.
    pub(super) fn is_complete(&self) -> bool {
        self.problem.is_none()
    }

    /// Returns the summary as JSON.
    pub(super) fn json(&self) -> Value {
        let mut json = self.head.clone();
        let classes: serde_json::Map<String, Value> = Class::OF_ENTRIES
            .iter()
            .map(|class| (class.to_string(), self.classes[*class as usize].into()))
            .collect();
        let logs = self
            .logs
            .iter()
            .filter(|(_, log)| log.entries > 0)
            .map(|(id, log)| {
                json!({
                    "log": id, "member": log.member, "node": log.node, "entries": log.entries,
                    "first": log.first, "last": log.last,
                })
            });

        json["complete"] = self.is_complete().into();
        json["problem"] = self.problem.as_ref().map(ToString::to_string).into();
        json["bytes"] = self.bytes.into();
        json["entries"] = self.entries.into();
        json["classes"] = classes.into();
        json["chunks"] = self.chunks.into();
        json["fork_proofs"] = self.forks.into();
        json["optional_sections"] = self.optional.clone().into();
        json["logs"] = logs.collect();

        json["creator"]["revoked"] = self.excluded.is_some().into();
        if let Some(excluded) = &self.excluded {
            json["excluded_entries"] = excluded.entries.into();
            json["ignored_fork_proofs"] = excluded.fork_proofs.into();
        }

        json
    }

    /// Returns one table row for each log that has entries.
    pub(super) fn rows(&self) -> Vec<Vec<String>> {
        let row = |(id, log): (&LogId, &LogSummary)| {
            let seq_range = if log.first == log.last {
                log.first.to_string()
            } else {
                format!("{}-{}", log.first, log.last)
            };
            vec![
                id.to_string(),
                log.member.clone(),
                log.node.clone(),
                seq_range,
                log.entries.to_string(),
            ]
        };
        self.logs
            .iter()
            .filter(|(_, log)| log.entries > 0)
            .map(row)
            .collect()
    }

    /// Formats the entry counts by class, such as `2 flash, 10 routine`.
    pub(super) fn by_class(&self) -> String {
        let counts = Class::OF_ENTRIES
            .iter()
            .map(|class| (self.classes[*class as usize], class));
        let parts: Vec<String> = counts
            .filter(|(count, _)| *count > 0)
            .map(|(count, class)| format!("{count} {class}"))
            .collect();
        if parts.is_empty() {
            "none".to_owned()
        } else {
            parts.join(", ")
        }
    }
}

/// Returns the bundle's ID, creator and manifest as JSON.
fn header_json<R: Read>(reader: &BundleReader<R>) -> Value {
    let manifest = reader.manifest();
    let creator = reader.exporter();
    json!({
        "kind": "bundle",
        "bundle": reader.id().to_string(),
        "creator": {"member": creator.member, "site": creator.site, "name": creator.node, "node": creator.key},
        "created": manifest.created,
        "software": manifest.software,
        "receiver": manifest.receiver,
        "founding": hex::encode(manifest.founding),
        "charter_epoch": reader.enclosed_epoch(),
        "known_logs": manifest.logs.len(),
        "ranges": manifest.logs.iter().map(|range| {
            json!({"log": range.log, "from": range.from, "height": range.height, "head": range.head})
        }).collect::<Vec<_>>(),
    })
}
