//! The state that must outlive the store, which is kept next to the fence.
//!
//! The ledger hides erased records in an older store. The signed entries of its statements let the node replicate them
//! again, even if every other copy was lost. The charter keeps revocations in force in a store that is rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_projection::entry_codec::{unpack_entry, unpack_header};
use vatra_projection::strays::stray_bytes;
use vatra_protocol::EntryHash;
use vatra_protocol::codec;
use vatra_protocol::entry::SIGNED_HEADER_LEN;
use vatra_protocol::erasure::ErasureLedger;
use vatra_protocol::pack::{Packer, unpacked_len};
use vatra_protocol::wire::LogDescriptor;
use vatra_replica::Input;
use vatra_store::Fence;

use crate::{CoreError, NodeCore};

/// Bytes by which a retained entry may exceed each of its statements in the ledger, which omits their reasons. The
/// limits of the ledger then bound the file.
const REASON_BYTES_MAX: usize = 4 * 1024;

const WHAT: &str = "the erasure list";

/// The contents of the file.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Retained {
    pub(crate) ledger: ErasureLedger,
    /// The encoded charter, or nothing if it has never been saved.
    pub(crate) charter: Vec<u8>,
    /// The packed entries that contain the ledger's statements, each with the descriptor of its log.
    entries: BTreeMap<EntryHash, Arc<(LogDescriptor, Vec<u8>)>>,
}

impl Retained {
    /// Reads the file. A corrupt one yields nothing: the store has its own copy, and the doctor reports the file.
    pub(crate) fn load(fence: &Fence) -> Result<Retained, CoreError> {
        let bytes = match fence.erasures() {
            Err(error) if error.is_corrupt() => Vec::new(),
            bytes => bytes?,
        };

        let mut rest = &bytes[..];
        let mut items = std::iter::from_fn(|| {
            let (len, tail) = rest.split_first_chunk()?;
            let (item, tail) =
                tail.split_at_checked(usize::try_from(u64::from_be_bytes(*len)).ok()?)?;
            rest = tail;
            Some(item)
        });

        let ledger = ErasureLedger::decode(items.next().unwrap_or_default())?;
        let charter = items.next().unwrap_or_default().to_vec();
        let entries = items
            .map(|item| codec::decode(item, WHAT))
            .collect::<Result<_, _>>()?;
        Ok(Retained {
            ledger,
            charter,
            entries,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let entries = self.entries.iter().map(|entry| codec::encode(&entry));
        let mut bytes = Vec::new();
        for item in [self.ledger.encode(), self.charter.clone()]
            .into_iter()
            .chain(entries)
        {
            bytes.extend((item.len() as u64).to_be_bytes());
            bytes.extend(item);
        }

        bytes
    }
}

impl NodeCore {
    /// Writes the current ledger, its entries and the charter next to the fence, if they have changed.
    pub(crate) fn save_retained(&mut self) -> Result<(), CoreError> {
        let views = self.views();
        let saved = &self.backlog.erasure.retained;
        let ledger = views.origins.erasure_ledger();

        let mut entries = BTreeMap::new();
        let mut unsaved = BTreeMap::new();
        for (_, by, held) in ledger.all_statements() {
            // Keep the saved copy, because the store may no longer have the entry.
            if let Some(known) = saved.entries.get(&held.entry) {
                entries.insert(held.entry, known.clone());
            } else {
                let bytes_max: &mut usize =
                    unsaved.entry((by.log, by.seq, held.entry)).or_default();
                *bytes_max += held.statement.encode().len() + REASON_BYTES_MAX;
            }
        }
        for ((log, seq, hash), bytes_max) in unsaved {
            if let Some(descriptor) = views.origins.descriptor(&log)
                && let Ok(Some(bytes)) = stray_bytes(&views.reader, log, seq, hash)
                && bytes
                    .get(SIGNED_HEADER_LEN..)
                    .and_then(unpacked_len)
                    .is_some_and(|len| len <= bytes_max)
            {
                entries.insert(hash, Arc::new((descriptor, bytes)));
            }
        }

        let current = Retained {
            ledger,
            charter: self.replica.trust().charter().encode(),
            entries,
        };
        if current != *saved {
            match self.disk.save_erasures(&current.encode()) {
                // The file stays as it is until the operator moves it away, so a retry would be futile.
                Err(error) if error.is_corrupt() => {}
                result => result?,
            }
            self.backlog.erasure.retained = current;
        }

        Ok(())
    }

    /// Passes the retained entries that the store lacks to the replica. Returns whether there were any.
    pub(crate) fn restore_retained_entries(&mut self) -> bool {
        let ledger = self.replica.removals();
        let mut wanted = BTreeSet::new();
        for (member, by, held) in ledger.all_statements() {
            if !ledger.for_member(member).pruned.has_entry(by.log, by.seq.0) {
                wanted.insert(held.entry);
            }
        }

        let mut packer = None;
        let mut logs = BTreeMap::new();
        let mut entries = Vec::new();
        for (hash, retained) in &self.backlog.erasure.retained.entries {
            let (descriptor, bytes) = &**retained;
            if wanted.contains(hash)
                && let Ok((header, _)) = unpack_header(bytes)
                && matches!(
                    stray_bytes(&self.views().reader, header.log, header.seq, *hash),
                    Ok(None)
                )
                && let Ok(log) = self.replica.trust().check_log(descriptor.clone())
                && let Ok(entry) = unpack_entry(packer.get_or_insert_with(Packer::new), bytes)
                && let Ok(entry) = entry.check(&log.public)
            {
                logs.insert(log.id, log);
                entries.push(Arc::new(entry));
            }
        }
        if entries.is_empty() {
            return false;
        }

        entries.sort_by_key(|entry| entry.header().seq);
        self.queued_inputs.push(Input::Entries {
            peer: None,
            request: None,
            logs: logs.into_values().collect(),
            entries,
        });
        true
    }
}
