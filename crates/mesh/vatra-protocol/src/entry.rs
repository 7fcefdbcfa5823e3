//! Entries: the signed, sequentially numbered units of a log.
//!
//! The header is the signed data, so it has an explicit fixed-width little-endian layout instead of a serde derive. An
//! entry can be verified and applied on its own. Its `prev` hash links it to its predecessor once the gap before it is
//! filled. See `docs/reference/protocol.md`, section 2.

mod compressed;

use std::sync::Arc;

use bincode::{Decode, Encode};
use thiserror::Error;

use self::compressed::CompressionCache;
pub use self::compressed::{CompressedChanges, ENCODED_CHANGES_BYTES_MAX, SMALL_CHANGES_BYTES_MAX};
use crate::Sha256;
use crate::class::Class;
use crate::ids::{ChangeId, EntryHash, KeyId, LogId, Realm, Seq};
use crate::keys::{LABEL_ENTRY, Public, SIGNATURE_LEN, Secret, SignatureBytes, VerifyError};
use crate::limits::{CHANGE_BYTES_MAX, ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX, SEQ_MAX};
use crate::time::Hlc;

/// Version of the header layout that this crate writes.
pub const ENTRY_VERSION: u8 = 3;
/// Length of an encoded header in bytes.
pub const HEADER_LEN: usize = 136;

/// The content key of a sealed entry, as named in its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct KeyRef {
    /// Identifier of the key.
    pub id: KeyId,
    /// Sequence number of the entry that announces the key, in the same log. It is at least 1.
    pub announced: Seq,
}

impl KeyRef {
    /// The encoding of an unsealed entry's key in the header.
    const NONE: KeyRef = KeyRef {
        id: KeyId([0; 16]),
        announced: Seq(0),
    };
}

/// The signed part of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// Realm of the entry: normal operations or an exercise.
    pub realm: Realm,
    /// Log that the entry belongs to.
    pub log: LogId,
    /// Sequence number within the log.
    pub seq: Seq,
    /// Hash of the previous entry's header, or all zeros for entry 0.
    pub prev: EntryHash,
    /// Hybrid logical clock (HLC) timestamp from the origin.
    pub hlc: Hlc,
    /// Priority class by which the entry is scheduled.
    pub class: Class,
    /// The signed class number, if a later version has defined it. `class` is then [`Class::Priority`].
    pub newer_class: Option<u8>,
    /// Number of changes in the entry.
    pub change_count: u16,
    /// Total stored size of the changes in bytes.
    pub changes_len: u32,
    /// SHA-256 hash of the concatenated SHA-256 hashes of the changes.
    pub changes_root: [u8; 32],
    /// The key that the entry announces or is sealed with, or `None` if it is not sealed.
    pub key: Option<KeyRef>,
}

/// Reason for rejecting an entry. A rejected entry is not stored.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum EntryError {
    /// The header has an unsupported layout version.
    #[error("unsupported entry version {0} (this node supports version {ENTRY_VERSION})")]
    Version(u8),
    /// The encoded changes are truncated or followed by trailing bytes.
    #[error("the entry is truncated or has trailing bytes")]
    Length,
    /// The compressed changes are corrupt, or their size is outside the limits.
    #[error("the compressed changes are corrupt, or their size is outside the limits")]
    Compression,
    /// The entry has no changes, or exceeds a count or size limit.
    #[error(
        "the entry has {changes} changes totalling {bytes} bytes, but the limits are {ENTRY_CHANGES_MAX} \
             changes and {ENTRY_BYTES_MAX} bytes"
    )]
    TooLarge {
        /// Number of changes in the entry.
        changes: usize,
        bytes: usize,
    },
    /// A change has been replaced by its hash without authorisation.
    ///
    /// The signature remains valid without the change, so any relay could strip content. Only the member that wrote a
    /// change may authorise its omission (docs/design/erasure.md).
    #[error(
        "a change is missing, and this node has no statement from its member that erases or prunes it"
    )]
    Erased,
    /// The changes do not match the signed hash, count or length.
    #[error("the changes do not match the signed header")]
    Root,
    /// The sequence number exceeds [`SEQ_MAX`].
    #[error("the sequence number exceeds the limit of {SEQ_MAX}")]
    Seq,
    /// Entry 0 has a predecessor hash, or a later entry has none.
    #[error("the predecessor hash must be zero for entry 0 and non-zero for later entries")]
    Prev,
    /// The entry names a key that cannot have been announced, or belongs to an exercise without being sealed.
    #[error(
        "a sealed entry must follow its key announcement, and an exercise entry must be sealed"
    )]
    Key,
    /// The signature is invalid.
    #[error(transparent)]
    Verify(#[from] VerifyError),
}

impl EntryHeader {
    /// Encodes the header into the bytes that are signed.
    #[must_use]
    pub fn encode(&self) -> [u8; HEADER_LEN] {
        let mut out = [0; HEADER_LEN];
        let mut at = 0;
        let mut put = |bytes: &[u8]| {
            out[at..at + bytes.len()].copy_from_slice(bytes);
            at += bytes.len();
        };
        put(&[ENTRY_VERSION]);
        put(&self.realm.0);
        put(&self.log.0);

        put(&self.seq.0.to_le_bytes());
        put(&self.prev.0);
        put(&self.hlc.0.to_le_bytes());
        put(&[self.class_number()]);
        put(&self.change_count.to_le_bytes());
        put(&self.changes_len.to_le_bytes());
        put(&self.changes_root);

        let key = self.key.unwrap_or(KeyRef::NONE);
        put(&key.id.0);
        put(&key.announced.0.to_le_bytes());
        assert_eq!(at, HEADER_LEN, "the fields must fill the header exactly");

        out
    }

    /// Decodes a header.
    ///
    /// # Errors
    /// Returns [`EntryError::Version`], [`EntryError::Prev`] or [`EntryError::Key`] if that field is invalid.
    pub fn decode(bytes: &[u8; HEADER_LEN]) -> Result<EntryHeader, EntryError> {
        let mut rest = bytes.as_slice();
        let [version] = take(&mut rest);
        if version != ENTRY_VERSION {
            return Err(EntryError::Version(version));
        }

        let realm = Realm(take(&mut rest));
        let log = LogId(take(&mut rest));
        let seq = Seq(u64::from_le_bytes(take(&mut rest)));
        let prev = EntryHash(take(&mut rest));
        let hlc = Hlc(u64::from_le_bytes(take(&mut rest)));
        let [class_number] = take(&mut rest);
        let (class, newer_class) = read_class(class_number);

        let header = EntryHeader {
            realm,
            log,
            seq,
            prev,
            hlc,
            class,
            newer_class,
            change_count: u16::from_le_bytes(take(&mut rest)),
            changes_len: u32::from_le_bytes(take(&mut rest)),
            changes_root: take(&mut rest),
            key: Some(KeyRef {
                id: KeyId(take(&mut rest)),
                announced: Seq(u64::from_le_bytes(take(&mut rest))),
            })
            .filter(|key| *key != KeyRef::NONE),
        };
        header.validate()?;
        Ok(header)
    }

    fn validate(&self) -> Result<(), EntryError> {
        if (self.seq.0 == 0) != (self.prev == EntryHash::ZERO) {
            return Err(EntryError::Prev);
        }

        let is_valid = self.key.map_or(self.realm == Realm::OPS, |key| {
            (Seq(1)..=self.seq).contains(&key.announced)
        });
        if is_valid {
            Ok(())
        } else {
            Err(EntryError::Key)
        }
    }

    /// Returns the class number that the origin signed.
    #[must_use]
    pub fn class_number(&self) -> u8 {
        self.newer_class.unwrap_or(self.class as u8)
    }

    /// Returns whether the entry announces the key that it names, instead of being sealed with it.
    #[must_use]
    pub fn is_announcement(&self) -> bool {
        self.key.is_some_and(|key| key.announced == self.seq)
    }

    /// Returns the SHA-256 hash of the encoded header, which identifies the entry.
    #[must_use]
    pub fn hash(&self) -> EntryHash {
        EntryHash(Sha256::digest(self.encode()))
    }
}

/// Returns the values of [`EntryHeader::class`] and [`EntryHeader::newer_class`] for a class number.
///
/// An unknown class may be urgent, so it must not wait behind the backlog. It may also be plentiful, so it must not
/// delay flash entries.
pub(crate) fn read_class(number: u8) -> (Class, Option<u8>) {
    match Class::from_u8(number) {
        Some(class) => (class, None),
        None => (Class::Priority, Some(number)),
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> [u8; N] {
    let (head, tail) = rest.split_at(N);
    *rest = tail;
    head.try_into().expect("split_at returns N bytes")
}

/// Storage for one change of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Slot {
    /// The encoded change, shared between in-memory copies of the entry.
    Present(Arc<[u8]>),
    /// The SHA-256 hash of a change that was erased or pruned.
    Erased([u8; 32]),
}

impl Slot {
    fn hash(&self) -> [u8; 32] {
        match self {
            Slot::Present(bytes) => Sha256::digest(bytes),
            Slot::Erased(hash) => *hash,
        }
    }

    /// Replaces the change with its hash.
    pub fn erase(&mut self) {
        *self = Slot::Erased(self.hash());
    }

    /// Returns the encoded change, or `None` if it was erased.
    #[must_use]
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Slot::Present(bytes) => Some(bytes),
            Slot::Erased(_) => None,
        }
    }
}

/// An unverified entry: header, signature and changes. [`Entry::check`] turns it into a [`CheckedEntry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The signed header.
    pub header: EntryHeader,
    /// The origin's signature over [`LABEL_ENTRY`] and the header.
    pub signature: SignatureBytes,
    /// The changes, in order.
    pub changes: Vec<Slot>,
}

/// The header fields that the origin supplies for a new entry. The other fields are computed from the changes.
#[derive(Clone, Copy, Debug)]
pub struct EntryDraft {
    /// Realm of the entry: normal operations or an exercise.
    pub realm: Realm,
    /// Log that the entry belongs to.
    pub log: LogId,
    /// Sequence number within the log.
    pub seq: Seq,
    /// Hash of the previous entry.
    pub prev: EntryHash,
    /// Hybrid logical clock timestamp.
    pub hlc: Hlc,
    /// Priority class.
    pub class: Class,
    /// The key that the entry announces or is sealed with, or `None` if it is not sealed.
    pub key: Option<KeyRef>,
}

impl EntryDraft {
    /// Builds the header for `changes`.
    #[must_use]
    pub fn header_for(&self, changes: &[Slot]) -> EntryHeader {
        let len: usize = changes
            .iter()
            .filter_map(Slot::bytes)
            .map(<[u8]>::len)
            .sum();
        EntryHeader {
            realm: self.realm,
            log: self.log,
            seq: self.seq,
            prev: self.prev,
            hlc: self.hlc,
            class: self.class,
            newer_class: None,
            change_count: u16::try_from(changes.len()).unwrap_or(u16::MAX),
            changes_len: u32::try_from(len).unwrap_or(u32::MAX),
            changes_root: changes_root(changes),
            key: self.key,
        }
    }
}

/// Returns the SHA-256 hash of the concatenated SHA-256 hashes of `changes`.
#[must_use]
pub fn changes_root(changes: &[Slot]) -> [u8; 32] {
    let mut root = Sha256::new();
    for change in changes {
        root.update(change.hash());
    }
    root.finalize()
}

impl Entry {
    /// Builds and signs an entry from encoded changes.
    ///
    /// # Errors
    /// Returns [`EntryError::TooLarge`] if `changes` is empty or exceeds a count or size limit.
    pub fn sign(
        draft: &EntryDraft,
        changes: Vec<Vec<u8>>,
        secret: &Secret,
    ) -> Result<CheckedEntry, EntryError> {
        let changes: Vec<Slot> = changes
            .into_iter()
            .map(|bytes| Slot::Present(bytes.into()))
            .collect();
        check_sizes(&changes)?;

        let header = draft.header_for(&changes);
        let bytes = header.encode();
        let entry = Entry {
            header,
            signature: secret.sign(LABEL_ENTRY, &bytes),
            changes,
        };
        Ok(CheckedEntry {
            hash: EntryHash(Sha256::digest(bytes)),
            entry,
            compressed: CompressionCache::default(),
        })
    }

    /// Verifies the sizes, the hashes and the origin's signature.
    ///
    /// Erased changes pass this check. Use
    /// [`DroppedChanges::permits_omissions`](crate::erasure::DroppedChanges::permits_omissions) to check that they were
    /// authorised.
    ///
    /// # Errors
    /// Returns an [`EntryError`] for the first check that fails. The entry must then be discarded.
    pub fn check(self, origin: &Public) -> Result<CheckedEntry, EntryError> {
        if changes_root(&self.changes) != self.header.changes_root {
            return Err(EntryError::Root);
        }
        self.check_header(origin)
    }

    /// Checks that this is the entry with the hash `verified`, whose signature the caller has checked before.
    ///
    /// # Errors
    /// Returns [`EntryError::Root`] if it is another entry, or if its changes do not match its header.
    pub fn check_again(self, verified: EntryHash) -> Result<CheckedEntry, EntryError> {
        if self.header.hash() != verified || changes_root(&self.changes) != self.header.changes_root
        {
            return Err(EntryError::Root);
        }

        Ok(CheckedEntry {
            hash: verified,
            entry: self,
            compressed: CompressionCache::default(),
        })
    }

    /// Performs [`Entry::check`] for an entry whose `changes_root` was computed locally from its changes.
    ///
    /// This avoids hashing the changes a second time, which costs more than all other checks together.
    pub(crate) fn check_header(self, origin: &Public) -> Result<CheckedEntry, EntryError> {
        check_sizes(&self.changes)?;
        let header = &self.header;
        let len: usize = self
            .changes
            .iter()
            .filter_map(Slot::bytes)
            .map(<[u8]>::len)
            .sum();

        // The length of an erased change is unknown, so the signed total can then only be bounded.
        let len_max = if self.changes.iter().any(|slot| slot.bytes().is_none()) {
            ENTRY_BYTES_MAX
        } else {
            len
        };
        if usize::from(header.change_count) != self.changes.len()
            || !(len..=len_max).contains(&(header.changes_len as usize))
        {
            return Err(EntryError::Root);
        }

        // Such an entry could never be pruned, nor restored after a void erasure.
        if header.seq.0 > SEQ_MAX {
            return Err(EntryError::Seq);
        }

        header.validate()?;
        let bytes = header.encode();
        origin.verify(LABEL_ENTRY, &bytes, &self.signature)?;

        Ok(CheckedEntry {
            hash: EntryHash(Sha256::digest(bytes)),
            entry: self,
            compressed: CompressionCache::default(),
        })
    }

    /// Encodes the changes in the format that [`Entry::decode_changes`] reads.
    ///
    /// Each change is a little-endian `u32` length followed by its bytes. An erased change is `0x8000_0000` followed by
    /// its hash.
    #[must_use]
    pub fn encode_changes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.header.changes_len as usize + self.changes.len() * 4);
        for slot in &self.changes {
            match slot {
                Slot::Present(bytes) => {
                    let len = u32::try_from(bytes.len()).expect("a change is at most 64 KiB");
                    out.extend_from_slice(&len.to_le_bytes());
                    out.extend_from_slice(bytes);
                }
                Slot::Erased(hash) => {
                    out.extend_from_slice(&ERASED.to_le_bytes());
                    out.extend_from_slice(hash);
                }
            }
        }

        out
    }

    /// Returns the length of `count` encoded changes at the start of `bytes`, or `None` if `bytes` ends before them.
    #[must_use]
    pub fn encoded_changes_len(bytes: &[u8], count: u16) -> Option<usize> {
        let mut rest = bytes;
        for _ in 0..count {
            let (len, tail) = rest.split_first_chunk()?;
            rest = match u32::from_le_bytes(*len) {
                ERASED => tail.get(EntryHash::LEN..)?,
                len => tail.get(len as usize..)?,
            };
        }

        Some(bytes.len() - rest.len())
    }

    /// Decodes exactly `count` changes that occupy all of `bytes`.
    ///
    /// # Errors
    /// Returns [`EntryError::Length`] if the input is truncated or has trailing bytes, or [`EntryError::TooLarge`] if
    /// `count` exceeds the limit.
    pub fn decode_changes(mut bytes: &[u8], count: u16) -> Result<Vec<Slot>, EntryError> {
        let count = usize::from(count);
        if count > ENTRY_CHANGES_MAX {
            return Err(EntryError::TooLarge {
                changes: count,
                bytes: bytes.len(),
            });
        }

        let mut changes = Vec::with_capacity(count);
        for _ in 0..count {
            let len = u32::from_le_bytes(
                *bytes
                    .split_first_chunk()
                    .map(split_to(&mut bytes))
                    .ok_or(EntryError::Length)?,
            );
            if len == ERASED {
                let hash = *bytes
                    .split_first_chunk()
                    .map(split_to(&mut bytes))
                    .ok_or(EntryError::Length)?;
                changes.push(Slot::Erased(hash));
            } else {
                let (head, tail) = bytes
                    .split_at_checked(len as usize)
                    .ok_or(EntryError::Length)?;
                changes.push(Slot::Present(head.into()));
                bytes = tail;
            }
        }

        if bytes.is_empty() {
            Ok(changes)
        } else {
            Err(EntryError::Length)
        }
    }
}

const ERASED: u32 = 0x8000_0000;

/// Returns a closure that advances `rest` past a split-off chunk and returns the chunk.
fn split_to<'b, const N: usize>(
    rest: &mut &'b [u8],
) -> impl FnOnce((&'b [u8; N], &'b [u8])) -> &'b [u8; N] {
    move |(head, tail)| {
        *rest = tail;
        head
    }
}

fn check_sizes(changes: &[Slot]) -> Result<(), EntryError> {
    let bytes: usize = changes
        .iter()
        .filter_map(Slot::bytes)
        .map(<[u8]>::len)
        .sum();
    let each = changes.iter().all(|slot| {
        slot.bytes()
            .is_none_or(|bytes| bytes.len() <= CHANGE_BYTES_MAX)
    });
    if changes.is_empty() || changes.len() > ENTRY_CHANGES_MAX || bytes > ENTRY_BYTES_MAX || !each {
        return Err(EntryError::TooLarge {
            changes: changes.len(),
            bytes,
        });
    }

    Ok(())
}

/// An entry whose sizes, hashes and signature are known to be valid, because it was signed or verified locally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedEntry {
    hash: EntryHash,
    entry: Entry,
    compressed: CompressionCache,
}

impl CheckedEntry {
    /// Returns the underlying entry.
    #[must_use]
    pub fn entry(&self) -> &Entry {
        &self.entry
    }

    /// Returns the header.
    #[must_use]
    pub fn header(&self) -> &EntryHeader {
        &self.entry.header
    }

    /// Returns the SHA-256 hash of the header.
    #[must_use]
    pub fn hash(&self) -> EntryHash {
        self.hash
    }

    /// Returns the id, index and bytes of each change. The bytes are `None` for an erased change.
    pub fn changes(&self) -> impl Iterator<Item = (ChangeId, u16, Option<&[u8]>)> {
        (0_u16..)
            .zip(&self.entry.changes)
            .map(|(index, slot)| (ChangeId::derive(&self.hash, index), index, slot.bytes()))
    }

    /// Returns the changes in the compressed form in which they arrived, or else compresses them on the first call.
    ///
    /// Returns `None` if [`CompressedChanges::of`] does.
    #[must_use]
    pub fn compressed_changes(&self) -> Option<&CompressedChanges> {
        self.compressed
            .0
            .get_or_init(|| CompressedChanges::of(&self.entry))
            .as_ref()
    }

    /// Discards the compressed form in which the changes arrived. The signature does not cover that form, so it must not be
    /// stored or relayed unless it came from the origin.
    pub fn discard_compressed_changes(&mut self) {
        self.compressed = CompressionCache::default();
    }

    /// Attaches the value from which the changes were decoded, if any.
    pub(crate) fn decoded_from(self, compressed: Option<CompressedChanges>) -> CheckedEntry {
        CheckedEntry {
            compressed: compressed.map_or(self.compressed, |value| {
                CompressionCache(Some(value).into())
            }),
            ..self
        }
    }

    /// Returns a copy in which the selected changes are erased. The hash and signature remain valid.
    pub(crate) fn without(&self, is_dropped: impl Fn(u16) -> bool) -> CheckedEntry {
        // The compressed form still contains the erased changes.
        let mut stripped = CheckedEntry {
            compressed: CompressionCache::default(),
            ..self.clone()
        };
        for (index, slot) in (0..).zip(&mut stripped.entry.changes) {
            if is_dropped(index) {
                slot.erase();
            }
        }

        stripped
    }

    /// Unwraps the underlying entry.
    #[must_use]
    pub fn into_entry(self) -> Entry {
        self.entry
    }
}

/// Combined length of a header and its signature in bytes.
pub const SIGNED_HEADER_LEN: usize = HEADER_LEN + SIGNATURE_LEN;

#[cfg(test)]
mod tests;
