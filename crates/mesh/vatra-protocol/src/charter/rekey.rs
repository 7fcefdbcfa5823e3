//! Sealing key rotation: a member replaces its sealing key with immediate effect, using only its root key.
//!
//! Rotations are replicated with the charter, and the one with the highest number wins. Epochs never incorporate them,
//! because an epoch that takes weeks to sign could reinstate a key that was replaced in the meantime. A rotation lapses
//! when the member's root key is replaced.

use minicbor::encode::Write;
use minicbor::{Decoder, Encoder};

use super::epoch::{decode_code, decode_sealing_key, decode_signature, expect_array};
use super::{Charter, CharterError, CharterMember, REKEYS_MAX, SealingPublicKey};
use crate::cbor;
use crate::ids::MemberCode;
use crate::keys::{LABEL_REKEY, Public, Secret, SignatureBytes};
use crate::time::WallMs;

/// A member's signed announcement of a new sealing key. The greatest one per member is current.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rekey {
    pub(super) member: MemberCode,
    number: u64,
    sealing: SealingPublicKey,
    signature: SignatureBytes,
}

impl Charter {
    /// Returns a member's current sealing key, or `None` if the member is not in the current epoch.
    #[must_use]
    pub fn sealing_public_key(&self, member: MemberCode) -> Option<&SealingPublicKey> {
        let listed = self.current().member(member)?;
        Some(
            self.rekeys_of(member)
                .next_back()
                .map_or(&listed.sealing, |rekey| &rekey.sealing),
        )
    }

    /// Returns the [ID](SealingPublicKey::id) of a member's current sealing key.
    #[must_use]
    pub fn sealing_key(&self, member: MemberCode) -> Option<[u8; 32]> {
        self.sealing_public_key(member).map(SealingPublicKey::id)
    }

    /// Returns whether `key` is the ID of a current or former sealing key of `member`.
    #[must_use]
    pub fn knows_sealing_key(&self, member: MemberCode, key: &[u8; 32]) -> bool {
        self.sealing_keys(member).any(|known| known == *key)
    }

    /// Returns the IDs of the current and former sealing keys of `member`.
    pub fn sealing_keys(&self, member: MemberCode) -> impl Iterator<Item = [u8; 32]> {
        let rotated = self.rekeys_of(member).map(|rekey| &rekey.sealing);
        rotated
            .chain(self.listings(member).map(|listed| &listed.sealing))
            .map(SealingPublicKey::id)
    }

    /// Rotates a member's sealing key.
    ///
    /// The rotation number is at least `now`, which orders it after earlier rotations that this copy has not received.
    ///
    /// # Errors
    /// Returns [`CharterError::Rekey`] if `root` is not the member's root key.
    pub fn rekey(
        &mut self,
        member: MemberCode,
        sealing: SealingPublicKey,
        root: &Secret,
        now: WallMs,
    ) -> Result<(), CharterError> {
        let next = self
            .rekeys_of(member)
            .next_back()
            .map_or(0, |last| last.number.saturating_add(1));
        let mut rekey = Rekey {
            member,
            number: next.max(now.0),
            sealing,
            signature: [0; 64],
        };
        rekey.signature = root.sign(LABEL_REKEY, &rekey.signed_bytes(self.founding_hash()));
        self.add_rekey(rekey)
    }

    /// Verifies and adds a rotation. Ignores it if it is known, or if the list is full and it is older than all
    /// retained ones.
    pub(super) fn add_rekey(&mut self, rekey: Rekey) -> Result<(), CharterError> {
        let member = rekey.member;
        let Err(index) = self.rekeys.binary_search(&rekey) else {
            return Ok(());
        };

        let oldest = self.rekeys.partition_point(|known| known.member < member);
        let is_full = self.rekeys_of(member).count() >= REKEYS_MAX;
        if is_full && index == oldest {
            return Ok(());
        }

        let root = self
            .listings(member)
            .next()
            .and_then(|listed| Public::new(&listed.root.0).ok());
        let bytes = rekey.signed_bytes(self.founding_hash());
        if root.is_none_or(|root| root.verify(LABEL_REKEY, &bytes, &rekey.signature).is_err()) {
            return Err(CharterError::Rekey { member });
        }

        self.rekeys.insert(index, rekey);
        if is_full {
            self.rekeys.remove(oldest);
        }
        Ok(())
    }

    /// Replaces the rotations with those in `rekeys` that are signed by each member's newest root key.
    pub(super) fn keep_valid_rekeys(&mut self, rekeys: Vec<Rekey>) {
        self.rekeys.clear();
        for rekey in rekeys {
            // Drop rotations signed by a replaced root key, which may have been stolen.
            let _lapsed = self.add_rekey(rekey);
        }
    }

    fn rekeys_of(&self, member: MemberCode) -> impl DoubleEndedIterator<Item = &Rekey> {
        self.rekeys
            .iter()
            .filter(move |rekey| rekey.member == member)
    }

    /// Returns the listings of a member in all epochs, newest first.
    fn listings(&self, member: MemberCode) -> impl Iterator<Item = &CharterMember> {
        self.epochs
            .iter()
            .rev()
            .filter_map(move |epoch| epoch.epoch.member(member))
    }
}

impl Rekey {
    fn signed_bytes(&self, founding: [u8; 32]) -> Vec<u8> {
        [
            &founding[..],
            &self.member.padded(),
            &self.number.to_le_bytes(),
            self.sealing.as_bytes(),
        ]
        .concat()
    }

    /// Encodes `[member, number, sealing key, signature]`.
    pub(super) fn encode<W: Write>(
        &self,
        e: &mut Encoder<W>,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(4)?
            .str(self.member.as_str())?
            .u64(self.number)?
            .bytes(self.sealing.as_bytes())?
            .bytes(&self.signature)?;
        Ok(())
    }

    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<Rekey, CharterError> {
        expect_array(d, "new sealing key", 4)?;
        Ok(Rekey {
            member: decode_code(d)?,
            number: cbor::unsigned(d, "key rotation number")?,
            sealing: decode_sealing_key(d)?,
            signature: decode_signature(d)?,
        })
    }
}
