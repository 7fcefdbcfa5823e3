//! Content keys: their announcement to readers, and the encryption of changes and of store rows derived from them.

use std::collections::BTreeSet;
use std::fmt;
use std::iter::repeat;

use thiserror::Error;
use vatra_protocol::charter::SealingPublicKey;
use vatra_protocol::control::KeyAnnouncement;
use vatra_protocol::limits::{CHANGE_BYTES_MAX, MEMBERS_MAX};
use vatra_protocol::pack::{Packer, UnpackError};
use vatra_protocol::{Entry, EntryHeader, KeyId, KeyRef, LogId, MemberCode, Realm, Seq};
use zeroize::Zeroizing;

use crate::cipher::{Cipher, OpenError, PLAIN_BYTES_MAX, mac};
use crate::keys::{self, ENC_BYTES, SealingKeys};
use crate::readers::{READER_BYTES, Readers};

const SUITE: u8 = 2;
/// Size of one wrap: the HPKE `enc`, the encrypted content key and the authentication tag.
pub(crate) const WRAP_BYTES: usize = ENC_BYTES + 32 + 16;
/// Number of leading bytes of a sealing key's ID that identify it in a saved content key.
const SAVED_TAG_BYTES: usize = 8;

/// Failure to obtain a content key from its announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum UnwrapError {
    /// None of the wraps is addressed to the given keys. Another key may open the announcement.
    #[error("the content key is not wrapped for any key of this node")]
    NoMatchingKey,
    /// The wraps, readers and key id are inconsistent with each other. No reader accepts such an announcement.
    #[error("the key wraps do not match the readers that the announcement declares")]
    Inconsistent,
    /// The suite of the wraps or the form of the head is unknown. A later version may open the announcement.
    #[error("the content key is announced in a form of a later version")]
    Newer,
}

/// A symmetric key with its readers. It is valid only in the log that announces it, and is zeroised on drop.
pub struct ContentKey {
    secret: Zeroizing<[u8; 32]>,
    log: LogId,
    reference: KeyRef,
    readers: Readers,
    changes: Cipher,
    rows: Cipher,
    masks: Cipher,
}

impl ContentKey {
    /// Derives the key that entry `announced` of `log` announces to `readers`, from a secret random seed.
    ///
    /// The readers are an input, so that two copies of a process, which have the same seed, never use one key for two
    /// audiences.
    #[must_use]
    pub fn derive(seed: &[u8; 32], log: LogId, announced: Seq, readers: Readers) -> ContentKey {
        let context = context(readers.audience().realm(), log, announced);
        let secret = Zeroizing::new(mac(
            seed,
            "vatra content key v1",
            &[&context, &readers.encode()],
        ));
        ContentKey::new(secret, log, announced, readers)
    }

    pub(crate) fn new(
        secret: Zeroizing<[u8; 32]>,
        log: LogId,
        announced: Seq,
        readers: Readers,
    ) -> ContentKey {
        let context = context(readers.audience().realm(), log, announced);

        // The id looks random to relays. It commits each entry to the key and the readers, so that an origin cannot
        // show different content to different readers by signing two announcements.
        let tag = mac(&secret, "vatra key id v1", &[&context, &readers.encode()]);
        let id = KeyId(*tag.first_chunk().expect("the MAC is longer than a key id"));
        let derive = |info| Cipher::derive(&context, &secret, info);
        let changes = derive(CHANGE_KEY);
        let rows = derive("vatra row key v1");
        let masks = derive("vatra mask key v1");
        ContentKey {
            secret,
            log,
            reference: KeyRef { id, announced },
            readers,
            changes,
            rows,
            masks,
        }
    }

    /// Recovers the key that `entry` of member `writer` announces, and verifies that every reader with a wrap receives
    /// the same key. [`ContentKey::unwrap_cost`] bounds the time that this takes.
    ///
    /// # Errors
    /// Returns [`UnwrapError::NoMatchingKey`] if no wrap is addressed to `keys`, [`UnwrapError::Inconsistent`] if
    /// the entry is not a correct announcement, or [`UnwrapError::Newer`] if it needs a later version.
    pub fn unwrap(
        keys: &SealingKeys,
        entry: &Entry,
        writer: MemberCode,
    ) -> Result<ContentKey, UnwrapError> {
        let header = &entry.header;
        let announcement = announcement_in(entry).ok_or(UnwrapError::Inconsistent)?;
        let wraps = match announcement.wraps.split_first() {
            Some((&SUITE, wraps)) => wraps,
            Some(_) => return Err(UnwrapError::Newer),
            None => return Err(UnwrapError::Inconsistent),
        };
        let context = context(header.realm, header.log, header.seq);
        let info = wrap_info(&context);
        let open = |wrap: &[u8; WRAP_BYTES]| {
            let (enc, sealed) = wrap.split_at(ENC_BYTES);
            let key = Zeroizing::new(
                keys.receivers(enc, &info)
                    .find_map(|mut hpke| hpke.open(sealed, &[]).ok())?,
            );
            Some(Zeroizing::new(<[u8; 32]>::try_from(&key[..]).ok()?))
        };

        let (whole_wraps, _) = wraps.as_chunks();
        let secret = whole_wraps
            .iter()
            .take(MEMBERS_MAX)
            .find_map(open)
            .ok_or(UnwrapError::NoMatchingKey)?;
        let head = match Cipher::derive(&context, &secret, CHANGE_KEY).open(&announcement.head) {
            Err(OpenError::Newer) => return Err(UnwrapError::Newer),
            head => head.ok(),
        };
        let readers = head.and_then(|head| Readers::decode_head(&head, whole_wraps.len()));
        let mut key = ContentKey::new(
            secret,
            header.log,
            header.seq,
            readers.ok_or(UnwrapError::Inconsistent)?,
        );

        // Wraps are deterministic, so recomputing them verifies the wraps of all other readers too.
        let is_consistent = key.is_named_by(header)
            && key.readers.key_of(writer).is_some()
            && wraps.len() == key.readers.wrap_count() * WRAP_BYTES
            && key.try_announcement().as_ref() == Some(&announcement);
        key.readers.public_keys.clear();

        if is_consistent {
            Ok(key)
        } else {
            Err(UnwrapError::Inconsistent)
        }
    }

    /// Returns the maximum time that unwrapping `entry` takes, in units of about 0.1 ms.
    ///
    /// Each wrap costs four units per key that is tried, and three to verify.
    #[must_use]
    pub fn unwrap_cost(keys: &SealingKeys, entry: &Entry) -> u64 {
        let wraps =
            announcement_in(entry).map_or(0, |announcement| announcement.wraps.len() / WRAP_BYTES);
        (wraps.min(MEMBERS_MAX) * (4 * keys.public().count() + 3)) as u64
    }

    /// Encrypts this key for a reader's store, under the sealing key that unwraps it. Loading the result takes
    /// microseconds, because it needs no public-key operation.
    ///
    /// Returns `None` if `keys` contains no reader's key.
    #[must_use]
    pub fn save(&self, keys: &SealingKeys) -> Option<Vec<u8>> {
        let public = self.readers.keys().find(|key| keys.contains(key))?;
        let announced = self.reference.announced.0.to_le_bytes();
        let readers = self.readers.encode();
        let plain = Zeroizing::new([&self.secret[..], &self.log.0, &announced, &readers].concat());
        let sealed = keys
            .storage_cipher(public)?
            .seal_padded(&plain, self.readers.wrap_count() * READER_BYTES);
        Some([&public[..SAVED_TAG_BYTES], &sealed].concat())
    }

    /// Decrypts the output of [`ContentKey::save`]. Returns `None` if the sealing key is not in `keys`.
    #[must_use]
    pub fn load(keys: &SealingKeys, saved: &[u8]) -> Option<ContentKey> {
        let (tag, sealed) = saved.split_at_checked(SAVED_TAG_BYTES)?;
        let plain = Zeroizing::new(keys.storage_cipher(tag)?.open_padded(sealed).ok()?);
        let (secret, rest) = plain.split_first_chunk()?;
        let (log, rest) = rest.split_first_chunk()?;
        let (announced, readers) = rest.split_first_chunk()?;
        let announced = Seq(u64::from_le_bytes(*announced));
        Some(ContentKey::new(
            Zeroizing::new(*secret),
            LogId(*log),
            announced,
            Readers::decode(readers)?,
        ))
    }

    /// Returns the key wraps and the encrypted reader list (`head`). Both are deterministic given the key, so that
    /// every reader can recompute them.
    ///
    /// # Panics
    /// Panics if the key was unwrapped or loaded, because it then has only the IDs of the readers' keys.
    #[must_use]
    pub fn announcement(&self) -> KeyAnnouncement {
        assert_eq!(
            self.readers.public_keys.is_empty(),
            self.readers.keys().next().is_none(),
            "the key was not derived"
        );
        self.try_announcement()
            .expect("reader keys were validated when they were selected")
    }

    fn try_announcement(&self) -> Option<KeyAnnouncement> {
        // Members that share a key get one wrap. The remaining wraps go to a key that is discarded. ML-KEM and X25519
        // ciphertexts do not reveal their recipient, so relays cannot tell these wraps from the others.
        let decoy = keys::public_key(&mac(&self.secret, "vatra padding recipient v1", &[]));
        let recipients = self
            .readers
            .public_keys
            .iter()
            .zip(repeat(0))
            .chain(repeat(&decoy).zip(0..=u8::MAX));
        let wraps: BTreeSet<Vec<u8>> = recipients
            .take(self.readers.wrap_count())
            .map(|(key, copy)| self.wrap(key, copy))
            .collect::<Option<_>>()?;

        let head = self.changes.seal(&self.readers.encode_head());
        Some(KeyAnnouncement {
            wraps: [SUITE]
                .into_iter()
                .chain(wraps.into_iter().flatten())
                .collect(),
            head,
        })
    }

    /// Wraps this key for `recipient`. Each value of `copy` gives an unrelated ciphertext.
    pub(crate) fn wrap(&self, recipient: &SealingPublicKey, copy: u8) -> Option<Vec<u8>> {
        let context = context(self.realm(), self.log, self.reference.announced);
        let ikm = Zeroizing::new(mac(
            &self.secret,
            "vatra wrap v1",
            &[&context, &recipient.id(), &[copy]],
        ));
        let (enc, mut hpke) = keys::sender(recipient, &wrap_info(&context), &ikm)?;
        Some([&enc[..], &hpke.seal(&*self.secret, &[]).ok()?].concat())
    }

    /// Returns the reference to this key that its announcement and the entries sealed with it carry.
    #[must_use]
    pub fn reference(&self) -> KeyRef {
        self.reference
    }

    /// Returns the log that announces this key.
    #[must_use]
    pub fn log(&self) -> LogId {
        self.log
    }

    /// Returns the realm of the entries that are sealed with this key.
    #[must_use]
    pub fn realm(&self) -> Realm {
        self.readers.audience().realm()
    }

    /// Returns whether `header` names this key, in the log and realm for which it was announced.
    #[must_use]
    pub fn is_named_by(&self, header: &EntryHeader) -> bool {
        (header.key, header.log, header.realm) == (Some(self.reference), self.log, self.realm())
    }

    /// Returns the readers of the key.
    #[must_use]
    pub fn readers(&self) -> &Readers {
        &self.readers
    }

    /// Compresses and encrypts a change. The result is padded to a power of two from 256 to 65,536 bytes, or to 49,152.
    ///
    /// # Panics
    /// Panics if `change` is longer than [`PLAIN_BYTES_MAX`].
    pub fn seal(&self, packer: &mut Packer, change: &[u8]) -> Vec<u8> {
        assert!(
            change.len() <= PLAIN_BYTES_MAX,
            "oversized changes must be rejected before sealing"
        );
        self.changes.seal_padded(&packer.pack(change), 0)
    }

    /// Decrypts and decompresses a change.
    ///
    /// # Errors
    /// Returns an [`OpenError`] if the input is not a valid ciphertext for this key.
    pub fn open(&self, packer: &mut Packer, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        let packed = self.changes.open_padded(sealed)?;
        match packer.unpack(&packed, CHANGE_BYTES_MAX) {
            Ok(change) => Ok(change),
            Err(UnpackError::Tag(_)) => Err(OpenError::Newer),
            Err(UnpackError::Corrupt { .. }) => Err(OpenError::Unreadable),
        }
    }

    /// Encrypts a row of a reader's local store.
    #[must_use]
    pub fn seal_row(&self, row: &[u8]) -> Vec<u8> {
        self.rows.seal(row)
    }

    /// Decrypts a row.
    ///
    /// # Errors
    /// Returns an [`OpenError`] if the input is not a valid ciphertext for this key.
    pub fn open_row(&self, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        self.rows.open(sealed)
    }

    /// Returns a one-time pad for a fixed-size field. `label` must be unique to that field.
    #[must_use]
    pub fn mask(&self, label: &[u8]) -> [u8; 32] {
        self.masks.mac(label)
    }
}

impl fmt::Debug for ContentKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ContentKey({})", self.reference.id)
    }
}

const CHANGE_KEY: &str = "vatra change key v1";

fn announcement_in(entry: &Entry) -> Option<KeyAnnouncement> {
    let parts: Vec<&[u8]> = entry
        .changes
        .iter()
        .map(|change| change.bytes())
        .collect::<Option<_>>()?;
    KeyAnnouncement::decode(&parts.concat())
}

/// Returns the bytes that bind a key to its realm and to the location of its announcement.
fn context(realm: Realm, log: LogId, announced: Seq) -> Vec<u8> {
    [&realm.0[..], &log.0, &announced.0.to_le_bytes()].concat()
}

fn wrap_info(context: &[u8]) -> Vec<u8> {
    [b"vatra content key v1", context].concat()
}

#[cfg(test)]
impl ContentKey {
    /// Encrypts a change that is already packed, as a later version could with another tag.
    pub(crate) fn seal_packed(&self, packed: &[u8]) -> Vec<u8> {
        self.changes.seal_padded(packed, 0)
    }
}
