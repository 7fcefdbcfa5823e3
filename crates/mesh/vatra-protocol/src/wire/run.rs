//! Wire encoding of entries as runs: consecutive entries of one log, without the fields that the receiver can derive.

mod encoding;
mod newer;

use std::sync::Arc;

use bincode::{Decode, Encode};

pub use self::encoding::EncodedRun;
pub use self::newer::{NewerEntries, NewerFormat};
use crate::entry::{
    CheckedEntry, CompressedChanges, Entry, EntryDraft, EntryError, EntryHeader, KeyRef, Slot,
    read_class,
};
use crate::ids::{EntryHash, Incarnation, LogId, Realm, Seq};
use crate::keys::{Public, SignatureBytes};
use crate::time::Hlc;

/// The information needed to verify a log's entries. Sent once per link and lane, before the first entry.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LogDescriptor {
    /// Encoded certificate of the origin.
    pub certificate: Arc<[u8]>,
    /// Incarnation of the origin's store.
    pub incarnation: Incarnation,
}

/// A batch of entries, grouped into runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntriesFrame {
    /// Id of the request that this frame responds to, or `None` for a push.
    pub request: Option<u32>,
    /// Descriptors of the logs that have not yet been described on this lane.
    pub logs: Vec<LogDescriptor>,
    /// Runs of entries.
    pub runs: Vec<Run>,
    /// Runs of a later header version, which this version can only skip. It never sends any.
    pub newer_runs: Vec<EncodedRun>,
}

/// Consecutive entries of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Log that the entries belong to.
    pub log: LogId,
    /// Sequence number of the first entry.
    pub first: u64,
    /// The `prev` hash of the first entry. The receiver computes it for the others.
    pub prev: EntryHash,
    /// The fields of each entry that cannot be derived.
    pub entries: Vec<RunEntry>,
}

/// The fields of an entry that the receiver cannot derive from its run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RunEntry {
    /// Hybrid logical clock timestamp.
    pub hlc: u64,
    /// Priority class, as a wire number.
    pub class: u8,
    /// Realm and key of a sealed entry or key announcement. Other entries belong to the operations realm.
    pub sealed: Option<(Realm, KeyRef)>,
    /// The origin's signature.
    pub signature: SignatureBytes,
    /// The changes, in order.
    pub changes: Vec<WireSlot>,
    /// The header's `changes_len`. Present only if a change is erased, because it cannot be computed then.
    pub changes_len: Option<u32>,
}

/// A change in a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireSlot {
    /// The encoded change.
    Present(Arc<[u8]>),
    /// The hash of an erased change.
    Erased([u8; 32]),
    /// The number of changes in a large entry, and all of them in compressed form. It must be the entry's only slot.
    Compressed(u16, CompressedChanges),
}

impl EntriesFrame {
    /// Replaces the changes of `entry` with `compressed`, which must be their compressed form.
    pub fn use_compressed(&mut self, entry: &Entry, compressed: &CompressedChanges) {
        let entries = self
            .runs
            .iter_mut()
            .filter(|run| run.log == entry.header.log)
            .flat_map(|run| &mut run.entries);
        for sent in entries.filter(|sent| sent.signature == entry.signature) {
            sent.changes = vec![WireSlot::Compressed(
                entry.header.change_count,
                compressed.clone(),
            )];
        }
    }
}

impl Run {
    /// Builds a run from consecutive entries of one log. Returns `None` if `entries` is empty.
    #[must_use]
    pub fn of(entries: &[&Entry]) -> Option<Run> {
        let (first, others) = entries.split_first()?;
        let mut run = Run::from_first(first);
        for entry in others.iter() {
            run.push(entry);
        }
        Some(run)
    }

    /// Starts a run with one entry.
    #[must_use]
    pub fn from_first(entry: &Entry) -> Run {
        let EntryHeader { log, seq, prev, .. } = entry.header;
        Run {
            log,
            first: seq.0,
            prev,
            entries: vec![RunEntry::of(entry)],
        }
    }

    /// Appends an entry, which must directly follow the last one.
    pub fn push(&mut self, entry: &Entry) {
        self.entries.push(RunEntry::of(entry));
    }

    /// Reconstructs the entries and verifies the origin's signature on each.
    ///
    /// Compressed changes may expand to `budget_bytes` in total, and their size is subtracted from it.
    ///
    /// # Errors
    /// Returns the sequence number of the first invalid entry, and the reason.
    pub fn check(
        self,
        origin: &Public,
        budget_bytes: &mut usize,
    ) -> Result<Vec<Arc<CheckedEntry>>, (Seq, EntryError)> {
        let mut position = RunPosition {
            log: self.log,
            seq: Seq(self.first),
            prev: self.prev,
        };

        let mut entries: Vec<Arc<CheckedEntry>> = Vec::with_capacity(self.entries.len());
        for run_entry in self.entries {
            if let Some(last) = entries.last() {
                position = position
                    .after(last.hash())
                    .map_err(|source| (position.seq, source))?;
            }

            let reject = |source: EntryError| (position.seq, source);
            let (entry, compressed) = run_entry.rebuild(position, budget_bytes).map_err(reject)?;
            entries.push(Arc::new(
                entry
                    .check_header(origin)
                    .map_err(reject)?
                    .decoded_from(compressed),
            ));
        }

        if !entries.is_empty() {
            position
                .seq
                .next()
                .ok_or((position.seq, EntryError::Length))?;
        }

        Ok(entries)
    }
}

/// The header fields that an entry inherits from its position in a run.
#[derive(Clone, Copy, Debug)]
struct RunPosition {
    log: LogId,
    seq: Seq,
    prev: EntryHash,
}

impl RunPosition {
    fn after(self, prev: EntryHash) -> Result<RunPosition, EntryError> {
        Ok(RunPosition {
            seq: self.seq.next().ok_or(EntryError::Length)?,
            prev,
            ..self
        })
    }
}

impl RunEntry {
    fn of(entry: &Entry) -> RunEntry {
        let erased = entry.changes.iter().any(|slot| slot.bytes().is_none());
        let wire = |slot: &Slot| match slot {
            Slot::Present(bytes) => WireSlot::Present(bytes.clone()),
            Slot::Erased(hash) => WireSlot::Erased(*hash),
        };
        RunEntry {
            hlc: entry.header.hlc.0,
            class: entry.header.class_number(),
            sealed: entry.header.key.map(|key| (entry.header.realm, key)),
            signature: entry.signature,
            changes: entry.changes.iter().map(wire).collect(),
            changes_len: erased.then_some(entry.header.changes_len),
        }
    }

    fn rebuild(
        self,
        RunPosition { log, seq, prev }: RunPosition,
        budget_bytes: &mut usize,
    ) -> Result<(Entry, Option<CompressedChanges>), EntryError> {
        let slot = |slot| match slot {
            WireSlot::Present(bytes) => Ok(Slot::Present(bytes)),
            WireSlot::Erased(hash) => Ok(Slot::Erased(hash)),
            WireSlot::Compressed(..) => Err(EntryError::Compression),
        };
        let (changes, compressed) = match &self.changes[..] {
            [WireSlot::Compressed(count, value)] => (
                value.decode_changes(*count, budget_bytes)?,
                Some(value.clone()),
            ),
            _ => (
                self.changes
                    .into_iter()
                    .map(slot)
                    .collect::<Result<_, _>>()?,
                None,
            ),
        };

        let (realm, key) = self
            .sealed
            .map_or((Realm::OPS, None), |(realm, key)| (realm, Some(key)));
        let hlc = Hlc(self.hlc);
        let (class, newer_class) = read_class(self.class);
        let draft = EntryDraft {
            realm,
            log,
            seq,
            prev,
            hlc,
            class,
            key,
        };

        let header = draft.header_for(&changes);
        let header = EntryHeader {
            newer_class,
            changes_len: self.changes_len.unwrap_or(header.changes_len),
            ..header
        };
        Ok((
            Entry {
                header,
                signature: self.signature,
                changes,
            },
            compressed,
        ))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::class::Class;
    use crate::codec;
    use crate::keys::{LABEL_ENTRY, Secret};

    fn chain(texts: &[Vec<Vec<u8>>]) -> Vec<Entry> {
        let secret = Secret::from_seed(&[1; 32]);
        let mut prev = EntryHash::ZERO;
        let mut entries = Vec::new();
        for (seq, changes) in (0..).zip(texts) {
            let draft = EntryDraft {
                realm: Realm::OPS,
                log: LogId([3; 16]),
                seq: Seq(seq),
                prev,
                hlc: Hlc(1000 + seq),
                class: Class::Routine,
                key: None,
            };
            let entry = Entry::sign(&draft, changes.clone(), &secret).expect("small");
            prev = entry.hash();
            entries.push(entry.into_entry());
        }

        entries
    }

    #[test]
    fn run_of_a_later_version_is_skipped_and_other_faults_are_rejected() {
        let entries = chain(&[vec![b"first".to_vec()], vec![b"second".to_vec()]]);
        let runs = Vec::from_iter(entries.iter().map(Run::from_first));
        let decode = |middle: &EncodedRun| {
            let encoded = vec![runs[0].encode(), middle.clone(), runs[1].encode()];
            let bytes = codec::encode(&(Some(7_u32), Vec::<LogDescriptor>::new(), encoded));
            codec::decode::<EntriesFrame>(&bytes, "a frame")
        };

        let changed = |change: fn(&mut EncodedRun)| {
            let mut run = runs[0].encode();
            change(&mut run);
            run
        };

        let newer = changed(|run| {
            run.version += 1;
            run.body = vec![0xff; 9];
        });
        let frame = decode(&newer).expect("the other runs are valid");
        assert_eq!((&frame.runs, frame.newer_runs), (&runs, vec![newer]));

        assert!(decode(&changed(|_| {})).is_ok());
        assert!(decode(&changed(|run| run.version -= 1)).is_err());
        assert!(decode(&changed(|run| run.count = 2)).is_err());
        assert!(decode(&changed(|run| run.body.push(0))).is_err());

        let inflated = changed(|run| {
            run.version += 1;
            run.count = u64::MAX;
        });
        assert!(decode(&inflated).is_err());
    }

    #[test]
    fn entry_of_an_unknown_class_is_verified_and_relayed_unchanged() {
        let secret = Secret::from_seed(&[1; 32]);
        let key = Public::new(&secret.node_key().0).expect("valid key");
        let mut entry = chain(&[vec![b"first".to_vec()]]).remove(0);
        (entry.header.class, entry.header.newer_class) = read_class(200);
        entry.signature = secret.sign(LABEL_ENTRY, &entry.header.encode());

        let run = Run::from_first(&entry);
        assert_eq!(run.entries[0].class, 200);

        let received = run.check(&key, &mut 0).expect("valid signature");
        assert_eq!(received[0].entry(), &entry);
        assert_eq!(received[0].header().class, Class::Priority);
    }

    /// Returns the run with one field of its second entry or of its header modified, selected by `case`.
    fn tampered(run: &Run, case: usize) -> Run {
        let mut run = run.clone();
        let entry = &mut run.entries[1];
        match case {
            0 => entry.hlc += 1,
            1 => entry.class = Class::Bulk as u8,
            2 => entry.class = 200,
            3 => entry.changes[0] = WireSlot::Present(b"other".as_slice().into()),
            4 => drop(entry.changes.pop()),
            5 => entry.changes_len = Some(7),
            6 => entry.changes[0] = WireSlot::Erased([7; 32]),
            7 => run.prev.0[0] ^= 1,
            8 => run.first += 1,
            9 => {
                entry.sealed = Some((
                    Realm::OPS,
                    KeyRef {
                        id: crate::KeyId([1; 16]),
                        announced: Seq(1),
                    },
                ))
            }
            _ => run.log.0[0] ^= 1,
        }

        run
    }

    #[test]
    fn tampered_run_is_rejected() {
        let key = Public::new(&Secret::from_seed(&[1; 32]).node_key().0).expect("valid key");
        let entries = chain(&[
            vec![b"first".to_vec()],
            vec![b"second".to_vec(), b"third".to_vec()],
        ]);
        let run = Run::of(&entries.iter().collect::<Vec<_>>()).expect("two entries");
        for case in 0..=10 {
            let result = tampered(&run, case).check(&key, &mut 0);
            assert!(result.is_err(), "tampering case {case}: {result:?}");
        }
        assert!(run.check(&key, &mut 0).is_ok());
    }

    #[test]
    fn compressed_changes_are_verified_bounded_and_kept() {
        let key = Public::new(&Secret::from_seed(&[1; 32]).node_key().0).expect("valid key");
        let entries = chain(&[
            vec![vec![1; 20_000], b"secret".to_vec()],
            vec![vec![2; 20_000], b"secret".to_vec()],
        ]);
        let encoded = entries[0].encode_changes();
        let mut packer = crate::pack::Packer::new();
        let check = |compressed: &CompressedChanges, mut budget_bytes: usize| {
            let mut frame = EntriesFrame {
                request: None,
                logs: vec![],
                runs: vec![Run::from_first(&entries[0])],
                newer_runs: Vec::new(),
            };
            frame.use_compressed(&entries[0], compressed);

            let run = frame.runs[0].encode().decode().expect("valid encoding");
            run.check(&key, &mut budget_bytes)
                .map(|mut entries| entries.remove(0))
                .map_err(|(_, error)| error)
        };

        let foreign = [
            &[1],
            &zstd::bulk::compress(&encoded, -5).expect("valid level")[..],
        ]
        .concat();
        let compressed = CompressedChanges::from_packed(&foreign).expect("large and compressible");
        let received = check(&compressed, encoded.len()).expect("valid entry");
        assert_eq!(received.entry(), &entries[0]);
        assert_eq!(received.compressed_changes(), Some(&compressed));
        assert_eq!(
            check(&compressed, encoded.len() - 1),
            Err(EntryError::Compression)
        );

        let other = CompressedChanges::of(&entries[1]).expect("large and compressible");
        assert!(matches!(
            check(&other, usize::MAX),
            Err(EntryError::Verify(_))
        ));

        let skippable_frame = [0x50, 0x2a, 0x4d, 0x18, 0, 0, 0, 0];
        assert_eq!(
            CompressedChanges::from_packed(&[&foreign[..], &skippable_frame].concat()),
            None
        );

        let erased = received.without(|index| index == 1);
        let stored = packer.unpack(
            erased.compressed_changes().expect("still large").as_bytes(),
            usize::MAX,
        );
        assert_eq!(
            stored,
            Ok(erased.entry().encode_changes()),
            "the erased change must not survive in compressed form"
        );
    }

    #[test]
    fn realm_and_key_are_signed_and_validated() {
        let secret = Secret::from_seed(&[1; 32]);
        let public = Public::new(&secret.node_key().0).expect("valid key");
        let exercise = Realm([9; 8]);
        let id = crate::KeyId([1; 16]);
        let run = |realm, announced: Option<u64>| {
            let key = announced.map(|seq| KeyRef {
                id,
                announced: Seq(seq),
            });

            let log = LogId([3; 16]);
            let prev = EntryHash([1; 32]);
            let class = Class::Bulk;
            let draft = EntryDraft {
                realm,
                log,
                seq: Seq(5),
                prev,
                hlc: Hlc(1),
                class,
                key,
            };

            Run::from_first(
                Entry::sign(&draft, vec![vec![1]], &secret)
                    .expect("small")
                    .entry(),
            )
        };

        assert!(
            run(exercise, Some(1)).check(&public, &mut 0).is_ok()
                && run(exercise, Some(5)).check(&public, &mut 0).is_ok()
        );
        assert!(
            run(exercise, None).check(&public, &mut 0).is_err(),
            "an exercise entry must be sealed"
        );

        for announced in [0, 6] {
            assert_eq!(
                run(Realm::OPS, Some(announced)).check(&public, &mut 0),
                Err((Seq(5), EntryError::Key))
            );
        }

        let mut moved = run(exercise, Some(1));
        moved.entries[0].sealed = Some((
            Realm::OPS,
            KeyRef {
                id,
                announced: Seq(1),
            },
        ));
        assert!(
            moved.check(&public, &mut 0).is_err(),
            "an exercise entry must not verify as a real one"
        );
    }

    proptest! {
        #[test]
        fn runs_reconstruct_signed_entries(texts in prop::collection::vec(
            prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..4), 1..5), from in 0..4_usize) {
            let entries = chain(&texts);
            let from = from.min(entries.len() - 1);
            let run = Run::of(&entries[from..].iter().collect::<Vec<_>>()).expect("at least one");
            let run = run.encode().decode().expect("valid encoding");
            let key = Public::new(&Secret::from_seed(&[1; 32]).node_key().0).expect("valid key");
            let rebuilt = run.check(&key, &mut 0).expect("valid signatures");
            let rebuilt: Vec<&Entry> = rebuilt.iter().map(|entry| entry.entry()).collect();
            prop_assert_eq!(rebuilt, entries[from..].iter().collect::<Vec<_>>());
        }
    }
}
