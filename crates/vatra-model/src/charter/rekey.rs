//! Sealing keys that members replace alone, by their root key: in force at once, without an epoch.
//!
//! The statements travel with the charter, and the one with the highest number counts. No epoch takes them in, because a
//! draft that was signed over weeks could bring back a key that was replaced meanwhile. They lapse with the root key.

use minicbor::encode::Write;
use minicbor::{Decoder, Encoder};

use super::epoch::{decode_code, expect_array};
use super::{Charter, CharterError, CharterMember, REKEYS_MAX};
use crate::cbor;
use crate::ids::MemberCode;
use crate::keys::{LABEL_REKEY, Public, Secret, SignatureBytes};
use crate::time::WallMs;

/// A member's own word that it has another sealing key. Of one member's the greatest counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rekey {
    pub(super) member: MemberCode,
    number: u64,
    sealing: [u8; 32],
    signature: SignatureBytes,
}

impl Charter {
    /// The key to which records for a member are sealed now; `None` if the epoch in force does not name the member.
    #[must_use]
    pub fn sealing_key(&self, member: MemberCode) -> Option<[u8; 32]> {
        let listed = self.current().member(member)?;
        Some(self.rekeys_of(member).next_back().map_or(listed.sealing, |rekey| rekey.sealing))
    }

    /// Whether a sealing key is or was a member's.
    #[must_use]
    pub fn knows_sealing_key(&self, member: MemberCode, key: &[u8; 32]) -> bool {
        self.sealing_keys(member).any(|known| known == *key)
    }

    /// All sealing keys that a member has or had.
    pub fn sealing_keys(&self, member: MemberCode) -> impl Iterator<Item = [u8; 32]> {
        self.rekeys_of(member).map(|rekey| rekey.sealing).chain(self.listings(member).map(|listed| listed.sealing))
    }

    /// Replaces a member's sealing key. The time orders it after one that this copy of the charter has not heard of.
    ///
    /// # Errors
    /// [`CharterError::Rekey`] if the root key is not the member's.
    pub fn rekey(
        &mut self,
        member: MemberCode,
        sealing: [u8; 32],
        root: &Secret,
        now: WallMs,
    ) -> Result<(), CharterError> {
        let next = self.rekeys_of(member).next_back().map_or(0, |last| last.number.saturating_add(1));
        let mut rekey = Rekey { member, number: next.max(now.0), sealing, signature: [0; 64] };
        rekey.signature = root.sign(LABEL_REKEY, &rekey.signed_bytes(self.founding_hash()));
        self.add_rekey(rekey)
    }

    /// Takes a statement in, unless it is known or older than all that are kept.
    pub(super) fn add_rekey(&mut self, rekey: Rekey) -> Result<(), CharterError> {
        let member = rekey.member;
        let Err(index) = self.rekeys.binary_search(&rekey) else { return Ok(()) };
        let oldest = self.rekeys.partition_point(|known| known.member < member);
        let is_full = self.rekeys_of(member).count() >= REKEYS_MAX;
        if is_full && index == oldest {
            return Ok(());
        }
        let root = self.listings(member).next().and_then(|listed| Public::new(&listed.root.0).ok());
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

    /// Keeps those of these statements that the members' newest root keys have signed.
    pub(super) fn keep_valid_rekeys(&mut self, rekeys: Vec<Rekey>) {
        self.rekeys.clear();
        for rekey in rekeys {
            // A root key that was replaced may be a thief's.
            let _lapsed = self.add_rekey(rekey);
        }
    }

    fn rekeys_of(&self, member: MemberCode) -> impl DoubleEndedIterator<Item = &Rekey> {
        self.rekeys.iter().filter(move |rekey| rekey.member == member)
    }

    /// A member as epochs name it, the newest first.
    fn listings(&self, member: MemberCode) -> impl Iterator<Item = &CharterMember> {
        self.epochs.iter().rev().filter_map(move |epoch| epoch.epoch.member(member))
    }
}

impl Rekey {
    /// Items of its array, which tell it from a revocation.
    pub(super) const ITEMS: u64 = 4;

    fn signed_bytes(&self, founding: [u8; 32]) -> Vec<u8> {
        [&founding[..], &self.member.padded(), &self.number.to_le_bytes(), &self.sealing].concat()
    }

    /// Writes `[member, number, sealing key, signature]`.
    pub(super) fn encode<W: Write>(&self, e: &mut Encoder<W>) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(Rekey::ITEMS)?
            .str(self.member.as_str())?
            .u64(self.number)?
            .bytes(&self.sealing)?
            .bytes(&self.signature)?;
        Ok(())
    }

    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<Rekey, CharterError> {
        expect_array(d, "new sealing key", 4)?;
        Ok(Rekey {
            member: decode_code(d)?,
            number: cbor::unsigned(d, "key rotation number")?,
            sealing: cbor::fixed(d, "sealing key")?,
            signature: cbor::fixed(d, "signature")?,
        })
    }
}
