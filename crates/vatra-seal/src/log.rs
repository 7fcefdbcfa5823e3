//! A sealed log: its key, the wraps of entry 0, its changes, and the rows that a reader derives from them.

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
/// `enc`, the log key and its tag.
const WRAP_BYTES: usize = 32 + 32 + 16;

/// The secret of one log; wiped from memory when dropped.
pub struct LogKey(Zeroizing<[u8; 32]>);

impl LogKey {
    /// The nth key that follows from a secret random seed.
    #[must_use]
    pub fn derive(seed: &[u8; 32], number: u64) -> LogKey {
        LogKey(Zeroizing::new(mac(seed, "vatra log key v1", &[&number.to_le_bytes()])))
    }

    /// The audience id of the log with this key. It looks random to relays. It binds the log's id to key and readers, so that
    /// an origin cannot show readers different things by signing entry 0 twice.
    #[must_use]
    pub fn audience_id(&self, readers: &Readers) -> AudienceId {
        AudienceId(
            *mac(&self.0, "vatra audience id v1", &[&readers.encode()])
                .first_chunk()
                .expect("the MAC is longer than an audience id"),
        )
    }
}

/// A log stays closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum UnwrapError {
    /// No wrap is for these keys; another key may open it.
    #[error("the log is not sealed for any key of this node")]
    NoMatchingKey,
    /// Its origin did not seal it as it says. No reader accepts it.
    #[error("the key wraps do not match the readers that the log declares")]
    Inconsistent,
}

/// A sealed log for whoever has its key.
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
    /// A log to be written. Its id must be derived from [`LogKey::audience_id`].
    #[must_use]
    pub fn new(key: LogKey, realm: Realm, id: LogId, readers: Readers) -> SealedLog {
        let derive = |info| Cipher::derive(&salt(realm, id), &key.0, info);
        let (changes, rows, masks) = (derive(CHANGE_KEY), derive("vatra row key v1"), derive("vatra mask key v1"));
        SealedLog { key, realm, id, readers, changes, rows, masks }
    }

    /// Opens the log of a writer by its entry 0, and checks that every reader with a wrap gets the same key. Takes about
    /// 0.1 ms for each wrap and key.
    ///
    /// # Errors
    /// See [`UnwrapError`].
    pub fn unwrap(
        keys: &SealingKeys,
        (realm, id, audience): (Realm, LogId, AudienceId),
        writer: MemberCode,
        sealing: &LogSealing,
    ) -> Result<SealedLog, UnwrapError> {
        let wraps = sealing.wraps.strip_prefix(&[SUITE]).ok_or(UnwrapError::NoMatchingKey)?;
        let log = SealedLog::find(keys, realm, id, wraps, &sealing.head)?;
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

    /// What a reader stores to open the log quickly after a start: its own wrap and the head, both as entry 0 has them.
    #[must_use]
    pub fn save(&self, keys: &SealingKeys) -> Option<Vec<u8>> {
        Some([self.wrap(self.readers.keys().find(|key| keys.contains(key))?)?, self.head()].concat())
    }

    /// Opens a log by what [`SealedLog::save`] gave; `None` without the sealing key.
    #[must_use]
    pub fn load(keys: &SealingKeys, realm: Realm, id: LogId, saved: &[u8]) -> Option<SealedLog> {
        let (wrap, head) = saved.split_at_checked(WRAP_BYTES)?;
        SealedLog::find(keys, realm, id, wrap, head).ok()
    }

    /// Wraps and head for entry 0. They follow from the log key, so that every reader can make them again.
    #[must_use]
    pub fn sealing(&self) -> LogSealing {
        self.try_sealing().expect("reader keys were validated when they were selected")
    }

    fn try_sealing(&self) -> Option<LogSealing> {
        // Members may name one key, and two equal wraps would tell relays that they are readers.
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

    /// Its id.
    #[must_use]
    pub fn id(&self) -> LogId {
        self.id
    }

    /// What its descriptor names as its audience.
    #[must_use]
    pub fn audience_id(&self) -> AudienceId {
        self.key.audience_id(&self.readers)
    }

    /// Who may read it.
    #[must_use]
    pub fn readers(&self) -> &Readers {
        &self.readers
    }

    /// Packs a change and seals it into 256, 512, ... or 65,536 bytes.
    ///
    /// # Panics
    /// If it has more than [`PLAIN_BYTES_MAX`] bytes.
    pub fn seal(&self, packer: &mut Packer, change: &[u8]) -> Vec<u8> {
        assert!(change.len() <= PLAIN_BYTES_MAX, "oversized changes must be rejected before sealing");
        self.changes.seal_padded(&packer.pack(change), 0)
    }

    /// The change that was sealed.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(&self, packer: &mut Packer, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        packer.unpack(&self.changes.open_padded(sealed)?, CHANGE_BYTES_MAX).map_err(|_| OpenError::Unreadable)
    }

    /// Seals a row of a reader's store.
    #[must_use]
    pub fn seal_row(&self, row: &[u8]) -> Vec<u8> {
        self.rows.seal(row)
    }

    /// The row that was sealed.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_row(&self, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        self.rows.open(sealed)
    }

    /// A one-time pad for a field of fixed size; `place` must name no other field.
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
