//! Unilateral revocations: a member revokes one of its own node keys with immediate effect, without a new epoch.
//!
//! These revocations are replicated with the charter and verified against the member's root key in the current epoch.
//! All known revocations apply together, so their arrival order does not matter. The next epoch incorporates them.
//! Until then, they lapse if the member's root key is replaced or the member is removed.

use std::cmp::Ordering;

use minicbor::encode::Write;
use minicbor::{Decoder, Encoder};

use super::epoch::{CharterMember, Revocation, decode_code, decode_signature, expect_array};
use super::{CharterError, OWN_REVOCATIONS_BYTES_MAX, OWN_REVOCATIONS_MAX, encoded};
use crate::Sha256;
use crate::ids::MemberCode;
use crate::keys::{LABEL_REVOCATION, Public, Secret, SignatureBytes};

/// A member's signed revocation of one of its own node keys. Entries outside its cutoff are no longer trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnRevocation {
    /// The revoking member. If other members have certified the same key, their logs are unaffected.
    pub member: MemberCode,
    /// The revoked key and its cutoff.
    pub revocation: Revocation,
    signature: SignatureBytes,
    /// SHA-256 hash of the encoding, which may be large.
    pub(super) hash: [u8; 32],
    encoded_bytes: usize,
}

impl OwnRevocation {
    fn new(member: MemberCode, revocation: Revocation, signature: SignatureBytes) -> OwnRevocation {
        let own = OwnRevocation {
            member,
            revocation,
            signature,
            hash: [0; 32],
            encoded_bytes: 0,
        };
        let bytes = encoded(|e| own.encode(e));
        OwnRevocation {
            hash: Sha256::digest(&bytes),
            encoded_bytes: bytes.len(),
            ..own
        }
    }

    /// Signs a revocation for the federation with the founding hash `founding`.
    ///
    /// # Errors
    /// Returns [`CharterError::Own`] if the revocation has an invalid name.
    pub fn sign(
        founding: [u8; 32],
        member: MemberCode,
        revocation: Revocation,
        root: &Secret,
    ) -> Result<OwnRevocation, CharterError> {
        let revocation = Revocation {
            only_of: None,
            ..revocation
        };
        revocation
            .check()
            .map_err(|problem| CharterError::Own { member, problem })?;

        let signature = root.sign(
            LABEL_REVOCATION,
            &signed_bytes(founding, member, &revocation),
        );
        Ok(OwnRevocation::new(member, revocation, signature))
    }

    /// Verifies the signature against the member's root key.
    pub(super) fn verify(
        &self,
        founding: [u8; 32],
        member: &CharterMember,
    ) -> Result<(), CharterError> {
        let bytes = signed_bytes(founding, self.member, &self.revocation);
        let verified = Public::new(&member.root.0)
            .and_then(|key| key.verify(LABEL_REVOCATION, &bytes, &self.signature));
        let problem = "it is not signed by the member's root key in the charter".to_owned();
        verified.map_err(|_| CharterError::Own {
            member: self.member,
            problem,
        })
    }

    /// Compares revocations in the order in which a charter lists them.
    pub(super) fn order(&self, other: &OwnRevocation) -> Ordering {
        let key = |own: &OwnRevocation| (own.member, own.revocation.key, own.hash);
        key(self).cmp(&key(other))
    }

    /// Returns whether `other` makes this revocation redundant. Of two equivalent revocations, the one that sorts first
    /// is kept.
    fn is_covered_by(&self, other: &OwnRevocation) -> bool {
        let is_same_key =
            (self.member, self.revocation.key) == (other.member, other.revocation.key);
        let ours = &self.revocation.cutoff;
        let theirs = &other.revocation.cutoff;
        is_same_key
            && theirs.is_within(ours)
            && (!ours.is_within(theirs) || other.order(self).is_lt())
    }

    /// Encodes `[member, revocation, signature]`.
    pub(super) fn encode<W: Write>(
        &self,
        e: &mut Encoder<W>,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(3)?.str(self.member.as_str())?;
        self.revocation.encode(e)?;
        e.bytes(&self.signature)?;
        Ok(())
    }

    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<OwnRevocation, CharterError> {
        expect_array(d, "own revocation", 3)?;
        let member = decode_code(d)?;
        let revocation = Revocation::decode(d)?;
        revocation
            .check()
            .map_err(|problem| CharterError::Own { member, problem })?;

        Ok(OwnRevocation::new(member, revocation, decode_signature(d)?))
    }
}

/// Returns the bytes to sign: `[founding hash, member, revocation]`.
fn signed_bytes(founding: [u8; 32], member: MemberCode, revocation: &Revocation) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut e = Encoder::new(&mut bytes);
    let written: Result<_, minicbor::encode::Error<!>> = (|| {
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
    if list
        .iter()
        .any(|existing| own.hash == existing.hash || own.is_covered_by(existing))
    {
        return Insertion::Redundant;
    }

    let stays =
        |existing: &&OwnRevocation| existing.member == own.member && !existing.is_covered_by(own);
    let sizes: Vec<usize> = list
        .iter()
        .filter(stays)
        .chain([own])
        .map(|own| own.encoded_bytes)
        .collect();
    let fits = sizes.len() <= OWN_REVOCATIONS_MAX
        && sizes.iter().sum::<usize>() <= OWN_REVOCATIONS_BYTES_MAX;
    if fits {
        Insertion::Allowed
    } else {
        Insertion::Full
    }
}

/// Inserts a revocation in sorted order and removes those that it makes redundant.
pub(super) fn add(list: &mut Vec<OwnRevocation>, own: OwnRevocation) {
    list.retain(|existing| !existing.is_covered_by(&own));
    let index = list.partition_point(|existing| existing.order(&own).is_lt());
    list.insert(index, own);
}
