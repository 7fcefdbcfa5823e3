//! Sealed logs: the log key, its wraps in entry 0, and the encryption of changes and of store rows derived from them.

use std::collections::BTreeSet;
use std::fmt;

use thiserror::Error;
use vatra_model::change::LogSealing;
use vatra_model::limits::{CHANGE_BYTES_MAX, MEMBERS_MAX};
use vatra_model::pack::Packer;
use vatra_model::{AudienceId, LogId, MemberCode, Realm};
use zeroize::Zeroizing;

use crate::cipher::{Cipher, OpenError, PLAIN_BYTES_MAX, mac};
use crate::keys::{self, SealingKeys};
use crate::readers::{READER_BYTES, Readers};

const SUITE: u8 = 1;
/// Size of one wrap: the HPKE `enc`, the encrypted log key and the authentication tag.
const WRAP_BYTES: usize = 32 + 32 + 16;

/// The symmetric key of one log, zeroised on drop.
pub struct LogKey(Zeroizing<[u8; 32]>);

impl LogKey {
    /// Derives key number `number` from a secret random seed.
    #[must_use]
    pub fn derive(seed: &[u8; 32], number: u64) -> LogKey {
        LogKey(Zeroizing::new(mac(seed, "vatra log key v1", &[&number.to_le_bytes()])))
    }

    /// Returns the audience id of the log with this key and these readers.
    ///
    /// The id looks random to relays. It commits the log id to the key and the readers, so that an origin cannot show
    /// different content to different readers by signing entry 0 twice.
    #[must_use]
    pub fn audience_id(&self, readers: &Readers) -> AudienceId {
        AudienceId(
            *mac(&self.0, "vatra audience id v1", &[&readers.encode()])
                .first_chunk()
                .expect("the MAC is longer than an audience id"),
        )
    }
}

/// Failure to obtain the key of a sealed log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum UnwrapError {
    /// None of the wraps is addressed to the given keys. Another key may open the log.
    #[error("the log is not sealed for any key of this node")]
    NoMatchingKey,
    /// The wraps, readers and audience id are inconsistent with each other. No reader accepts such a log.
    #[error("the key wraps do not match the readers that the log declares")]
    Inconsistent,
}

/// The keys and reader list of a sealed log, used to encrypt and decrypt its content.
pub struct SealedLog {
    key: LogKey,
    realm: Realm,
    id: LogId,
    readers: Readers,
    changes: Cipher,
    rows: Cipher,
    masks: Cipher,
}

impl SealedLog {
    /// Creates a log for writing. `id` must be derived from [`LogKey::audience_id`].
    #[must_use]
    pub fn new(key: LogKey, realm: Realm, id: LogId, readers: Readers) -> SealedLog {
        let derive = |info| Cipher::derive(&salt(realm, id), &key.0, info);
        let (changes, rows, masks) = (derive(CHANGE_KEY), derive("vatra row key v1"), derive("vatra mask key v1"));
        SealedLog { key, realm, id, readers, changes, rows, masks }
    }

    /// Recovers the log key from entry 0, and verifies that every reader with a wrap receives the same key.
    ///
    /// Takes about 0.1 ms per wrap and key.
    ///
    /// # Errors
    /// Returns [`UnwrapError::NoMatchingKey`] if no wrap is addressed to `keys`, or [`UnwrapError::Inconsistent`] if
    /// the origin sealed the log incorrectly.
    pub fn unwrap(
        keys: &SealingKeys,
        (realm, id, audience): (Realm, LogId, AudienceId),
        writer: MemberCode,
        sealing: &LogSealing,
    ) -> Result<SealedLog, UnwrapError> {
        let wraps = sealing.wraps.strip_prefix(&[SUITE]).ok_or(UnwrapError::NoMatchingKey)?;
        let log = SealedLog::find(keys, realm, id, wraps, &sealing.head)?;
        // Wraps are deterministic, so recomputing them verifies the wraps of all other readers too.
        let is_honest = log.audience_id() == audience
            && log.readers.key_of(writer).is_some()
            && log.try_sealing().as_ref() == Some(sealing);
        if is_honest { Ok(log) } else { Err(UnwrapError::Inconsistent) }
    }

    fn find(keys: &SealingKeys, realm: Realm, id: LogId, wraps: &[u8], head: &[u8]) -> Result<SealedLog, UnwrapError> {
        let info = wrap_info(realm, id);
        let open = |wrap: &[u8]| {
            let (enc, sealed) = wrap.split_at(32);
            let key =
                Zeroizing::new(keys.receivers(enc, &info).find_map(|mut context| context.open(sealed, &[]).ok())?);
            Some(LogKey(Zeroizing::new(key[..].try_into().ok()?)))
        };
        let key = wraps.chunks_exact(WRAP_BYTES).take(MEMBERS_MAX).find_map(open).ok_or(UnwrapError::NoMatchingKey)?;
        let head = Cipher::derive(&salt(realm, id), &key.0, CHANGE_KEY).open_padded(head).ok();
        let readers = head
            .and_then(|head| Readers::decode(&head))
            .filter(|readers| readers.audience().realm() == realm)
            .ok_or(UnwrapError::Inconsistent)?;
        Ok(SealedLog::new(key, realm, id, readers))
    }

    /// Returns this reader's wrap and the head, as in entry 0. Storing them lets the log be reopened quickly after a
    /// restart.
    ///
    /// Returns `None` if `keys` contains no reader's key.
    #[must_use]
    pub fn save(&self, keys: &SealingKeys) -> Option<Vec<u8>> {
        Some([self.wrap(self.readers.keys().find(|key| keys.contains(key))?)?, self.head()].concat())
    }

    /// Reopens a log from the output of [`SealedLog::save`]. Returns `None` if the sealing key is not in `keys`.
    #[must_use]
    pub fn load(keys: &SealingKeys, realm: Realm, id: LogId, saved: &[u8]) -> Option<SealedLog> {
        let (wrap, head) = saved.split_at_checked(WRAP_BYTES)?;
        SealedLog::find(keys, realm, id, wrap, head).ok()
    }

    /// Returns the key wraps and the encrypted reader list (`head`) for entry 0. Both are deterministic given the log
    /// key, so that every reader can recompute them.
    #[must_use]
    pub fn sealing(&self) -> LogSealing {
        self.try_sealing().expect("reader keys were validated when they were selected")
    }

    fn try_sealing(&self) -> Option<LogSealing> {
        // Deduplicate: members may share a key, and two identical wraps would reveal to relays that they are readers.
        let keys: BTreeSet<[u8; 32]> = self.readers.keys().copied().collect();
        let decoys = (0..=u8::MAX).map(|index| keys::derived_key(&mac(&self.key.0, "vatra nobody v1", &[&[index]])));
        let recipients = keys.into_iter().chain(decoys).take(self.readers.wrap_count());
        let wraps: BTreeSet<Vec<u8>> = recipients.map(|key| self.wrap(&key)).collect::<Option<_>>()?;
        Some(LogSealing { wraps: [SUITE].into_iter().chain(wraps.into_iter().flatten()).collect(), head: self.head() })
    }

    fn wrap(&self, recipient: &[u8; 32]) -> Option<Vec<u8>> {
        let ikm = Zeroizing::new(mac(&self.key.0, "vatra wrap v1", &[&self.id.0, recipient]));
        let (enc, mut context) = keys::sender(recipient, &wrap_info(self.realm, self.id), &ikm)?;
        Some([&enc[..], &context.seal(&*self.key.0, &[]).ok()?].concat())
    }

    fn head(&self) -> Vec<u8> {
        self.changes.seal_padded(&self.readers.encode(), self.readers.wrap_count() * READER_BYTES)
    }

    /// Returns the log id.
    #[must_use]
    pub fn id(&self) -> LogId {
        self.id
    }

    /// Returns the audience id that appears in the log's descriptor.
    #[must_use]
    pub fn audience_id(&self) -> AudienceId {
        self.key.audience_id(&self.readers)
    }

    /// Returns the readers of the log.
    #[must_use]
    pub fn readers(&self) -> &Readers {
        &self.readers
    }

    /// Compresses and encrypts a change. The result is padded to a power of two from 256 to 65,536 bytes.
    ///
    /// # Panics
    /// Panics if `change` is longer than [`PLAIN_BYTES_MAX`].
    pub fn seal(&self, packer: &mut Packer, change: &[u8]) -> Vec<u8> {
        assert!(change.len() <= PLAIN_BYTES_MAX, "oversized changes must be rejected before sealing");
        self.changes.seal_padded(&packer.pack(change), 0)
    }

    /// Decrypts and decompresses a change.
    ///
    /// # Errors
    /// Returns an [`OpenError`] if the input is not a valid ciphertext for this log.
    pub fn open(&self, packer: &mut Packer, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        packer.unpack(&self.changes.open_padded(sealed)?, CHANGE_BYTES_MAX).map_err(|_| OpenError::Unreadable)
    }

    /// Encrypts a row of a reader's local store.
    #[must_use]
    pub fn seal_row(&self, row: &[u8]) -> Vec<u8> {
        self.rows.seal(row)
    }

    /// Decrypts a row.
    ///
    /// # Errors
    /// Returns an [`OpenError`] if the input is not a valid ciphertext for this log.
    pub fn open_row(&self, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        self.rows.open(sealed)
    }

    /// Returns a one-time pad for a fixed-size field. `label` must be unique to that field.
    #[must_use]
    pub fn mask(&self, label: &[u8]) -> [u8; 32] {
        self.masks.mac(label)
    }
}

impl fmt::Debug for SealedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedLog({})", self.id)
    }
}

const CHANGE_KEY: &str = "vatra change key v1";

fn salt(realm: Realm, id: LogId) -> Vec<u8> {
    [&realm.0[..], &id.0].concat()
}

fn wrap_info(realm: Realm, id: LogId) -> Vec<u8> {
    [&b"vatra log key v1"[..], &salt(realm, id)].concat()
}
