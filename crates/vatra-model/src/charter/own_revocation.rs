//! Unilateral revocations: a member revokes one of its own node keys with immediate effect, without a new epoch.
//!
//! These revocations are replicated with the charter and verified against the member's root key in the current epoch.
//! All known revocations apply together, so their arrival order does not matter. The next epoch incorporates them.

use std::cmp::Ordering;

use minicbor::encode::Write;
use minicbor::{Decoder, Encoder};

use super::epoch::{CharterMember, Revocation, decode_code, expect_array};
use super::{CharterError, OWN_REVOCATIONS_MAX};
use crate::cbor;
use crate::ids::MemberCode;
use crate::keys::{LABEL_REVOCATION, Public, Secret, SignatureBytes};

/// A member's signed revocation of one of its own node keys. Entries after the listed ones are no longer trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnRevocation {
    /// The revoking member. If other members have certified the same key, their logs are unaffected.
    pub member: MemberCode,
    /// The revoked key and the last valid entry of each of its logs.
    pub revocation: Revocation,
    signature: SignatureBytes,
}

impl OwnRevocation {
    /// Signs a revocation for the federation with the founding hash `founding`.
    ///
    /// # Errors
    /// Returns [`CharterError::Own`] if the revocation lists too many logs or has an invalid name.
    pub fn sign(
        founding: [u8; 32],
        member: MemberCode,
        revocation: Revocation,
        root: &Secret,
    ) -> Result<OwnRevocation, CharterError> {
        let revocation = Revocation { only_of: None, ..revocation };
        revocation.check().map_err(|problem| CharterError::Own { member, problem })?;
        let signature = root.sign(LABEL_REVOCATION, &signed_bytes(founding, member, &revocation));
        Ok(OwnRevocation { member, revocation, signature })
    }

    /// Verifies the signature against the member's root key.
    pub(super) fn verify(&self, founding: [u8; 32], member: &CharterMember) -> Result<(), CharterError> {
        let bytes = signed_bytes(founding, self.member, &self.revocation);
        let verified =
            Public::new(&member.root.0).and_then(|key| key.verify(LABEL_REVOCATION, &bytes, &self.signature));
        let problem = "it is not signed by the member's root key in the charter".to_owned();
        verified.map_err(|_| CharterError::Own { member: self.member, problem })
    }

    /// Compares revocations in the order in which a charter lists them.
    pub(super) fn order(&self, other: &OwnRevocation) -> Ordering {
        let key = |own: &'_ OwnRevocation| (own.member, own.revocation.key);
        let rest =
            |own: &OwnRevocation| (own.revocation.last_valid.clone(), own.revocation.name.clone(), own.signature);
        key(self).cmp(&key(other)).then_with(|| rest(self).cmp(&rest(other)))
    }

    /// Returns whether `other` makes this revocation redundant. Of two equivalent revocations, the one that sorts first
    /// is kept.
    fn is_covered_by(&self, other: &OwnRevocation) -> bool {
        let is_same_key = (self.member, self.revocation.key) == (other.member, other.revocation.key);
        let (ours, theirs) = (&self.revocation, &other.revocation);
        is_same_key && theirs.ends_no_later(ours) && (!ours.ends_no_later(theirs) || other.order(self).is_lt())
    }

    /// Encodes `[member, revocation, signature]`.
    pub(super) fn encode<W: Write>(&self, e: &mut Encoder<W>) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(3)?.str(self.member.as_str())?;
        self.revocation.encode(e)?;
        e.bytes(&self.signature)?;
        Ok(())
    }

    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<OwnRevocation, CharterError> {
        expect_array(d, "own revocation", 3)?;
        let member = decode_code(d)?;
        let revocation = Revocation::decode(d)?;
        revocation.check().map_err(|problem| CharterError::Own { member, problem })?;
        Ok(OwnRevocation { member, revocation, signature: cbor::fixed(d, "signature")? })
    }
}

/// Returns the bytes to sign: `[founding hash, member, revocation]`.
fn signed_bytes(founding: [u8; 32], member: MemberCode, revocation: &Revocation) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut e = Encoder::new(&mut bytes);
    let written: Result<_, minicbor::encode::Error<std::convert::Infallible>> = (|| {
        e.array(3)?.bytes(&founding)?.str(member.as_str())?;
        revocation.encode(&mut e)
    })();
    written.expect("writing to a Vec cannot fail");
    bytes
}

/// Whether a revocation can be added to a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Insertion {
    /// The revocation is new and within the member's limit.
    Allowed,
    /// Existing revocations already cover it.
    Redundant,
    /// The member has reached its limit.
    Full,
}

pub(super) fn check_insertion(list: &[OwnRevocation], own: &OwnRevocation) -> Insertion {
    if list.iter().any(|existing| own == existing || own.is_covered_by(existing)) {
        return Insertion::Redundant;
    }
    let stays = |existing: &&OwnRevocation| existing.member == own.member && !existing.is_covered_by(own);
    if list.iter().filter(stays).count() < OWN_REVOCATIONS_MAX { Insertion::Allowed } else { Insertion::Full }
}

/// Inserts a revocation in sorted order and removes those that it makes redundant.
pub(super) fn add(list: &mut Vec<OwnRevocation>, own: OwnRevocation) {
    list.retain(|existing| !existing.is_covered_by(&own));
    let index = list.partition_point(|existing| existing.order(&own).is_lt());
    list.insert(index, own);
}
