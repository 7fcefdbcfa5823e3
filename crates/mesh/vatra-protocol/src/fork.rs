//! Fork (equivocation) proofs: two signed headers that cannot both belong to the same log.
//!
//! The *fork point* of a log is the lowest sequence number from which its entries cannot form a single chain: either
//! two different entries have that number, or the next entry does not link to the entry there. It depends only on the
//! set of known entries, not on their arrival order. Entries below the fork point are the trunk. Entries at or after
//! it, on any branch, are strays.

use bincode::{Decode, Encode};
use thiserror::Error;

use crate::Sha256;
use crate::entry::{Entry, EntryError, EntryHeader, HEADER_LEN};
use crate::ids::{EntryHash, LogId, digest16};
use crate::keys::{LABEL_ENTRY, Public, SignatureBytes};
use crate::wire::LogDescriptor;

/// An entry header with its origin's signature, without the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SignedHeader {
    /// The encoded header.
    pub header: [u8; HEADER_LEN],
    /// The origin's signature over [`LABEL_ENTRY`] and the header.
    pub signature: SignatureBytes,
}

impl SignedHeader {
    /// Returns the signed header of an entry.
    #[must_use]
    pub fn of(entry: &Entry) -> SignedHeader {
        SignedHeader {
            header: entry.header.encode(),
            signature: entry.signature,
        }
    }

    /// Decodes the header. The result is untrusted until [`SignedHeader::check`] succeeds.
    ///
    /// # Errors
    /// Returns an [`EntryError`] if the header is invalid or has an unsupported version.
    pub fn header(&self) -> Result<EntryHeader, EntryError> {
        EntryHeader::decode(&self.header)
    }

    /// Returns the entry hash.
    #[must_use]
    pub fn hash(&self) -> EntryHash {
        EntryHash(Sha256::digest(self.header))
    }

    /// Verifies the origin's signature and returns the decoded header.
    ///
    /// # Errors
    /// Returns an [`EntryError`] if the header or the signature is invalid.
    pub fn check(&self, origin: &Public) -> Result<EntryHeader, EntryError> {
        let header = self.header()?;
        origin.verify(LABEL_ENTRY, &self.header, &self.signature)?;
        Ok(header)
    }
}

/// Publicly verifiable proof that a log's origin signed two conflicting entries.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ForkProof {
    /// Descriptor of the forked log.
    pub log: LogDescriptor,
    /// Header with the lower sequence number or, if those are equal, the smaller hash.
    pub first: SignedHeader,
    /// The conflicting header.
    pub second: SignedHeader,
}

/// Reason why two headers do not prove a fork.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ForkError {
    /// A header or its signature is invalid.
    #[error("invalid header in fork proof: {0}")]
    Entry(#[from] EntryError),
    /// The headers belong to another log, are in the wrong order, or could be part of one chain.
    #[error("the two headers do not conflict")]
    NoConflict,
}

impl ForkProof {
    /// Builds a proof from two headers, putting them in canonical order.
    #[must_use]
    pub fn new(log: LogDescriptor, a: SignedHeader, b: SignedHeader) -> ForkProof {
        let sort_key = |header: &SignedHeader| {
            (
                header.header().map_or(u64::MAX, |header| header.seq.0),
                header.hash(),
            )
        };
        let (first, second) = if sort_key(&a) <= sort_key(&b) {
            (a, b)
        } else {
            (b, a)
        };
        ForkProof { log, first, second }
    }

    /// Verifies the conflict and both signatures, and returns the fork point: the sequence number of the first header.
    ///
    /// # Errors
    /// Returns a [`ForkError`] if the proof is invalid.
    pub fn check(&self, log: LogId, origin: &Public) -> Result<u64, ForkError> {
        let seq = self.fork_point(log)?;
        self.first.check(origin)?;
        self.second.check(origin)?;
        Ok(seq)
    }

    /// Returns the fork point without verifying the signatures.
    ///
    /// # Errors
    /// Returns a [`ForkError`] if a header is invalid, or if the headers do not conflict or are not in canonical order.
    pub fn fork_point(&self, log: LogId) -> Result<u64, ForkError> {
        let first = self.first.header()?;
        let second = self.second.header()?;
        let is_duplicate_seq = first.seq == second.seq && self.first.hash() < self.second.hash();
        let is_broken_link =
            first.seq.next() == Some(second.seq) && second.prev != self.first.hash();
        if first.log != log || second.log != log || !(is_duplicate_seq || is_broken_link) {
            return Err(ForkError::NoConflict);
        }

        Ok(first.seq.0)
    }
}

/// Returns the head hash that represents a forked log in a frontier.
///
/// This is SHA-256 over `vatra fork v1`, the log id, the fork point (u64 LE), the hash of the last contiguous trunk
/// entry (zeros if there is none), and the sequence number (u64 LE) and hash of each stray in order. With an all-zero
/// `trunk`, the result identifies the set of strays alone.
#[must_use]
pub fn fork_head<'s>(
    log: LogId,
    fork_point: u64,
    trunk: EntryHash,
    strays: impl IntoIterator<Item = &'s (u64, EntryHash)>,
) -> EntryHash {
    let mut hash = Sha256::new();
    hash.update(b"vatra fork v1");
    hash.update(log.0);
    hash.update(fork_point.to_le_bytes());
    hash.update(trunk.0);
    for (seq, stray) in strays {
        hash.update(seq.to_le_bytes());
        hash.update(stray.0);
    }

    EntryHash(hash.finalize())
}

/// Returns the synthetic log id under which a store keeps a stray: `SHA-256("vatra stray v1" || log || entry
/// hash)[..16]`.
///
/// Each stray needs its own id, because several strays can have the same sequence number.
#[must_use]
pub fn stray_log(log: LogId, stray: EntryHash) -> LogId {
    LogId(digest16("vatra stray v1", &[&log.0, &stray.0]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::class::Class;
    use crate::codec;
    use crate::entry::EntryDraft;
    use crate::ids::{Incarnation, Realm, Seq};
    use crate::keys::Secret;
    use crate::time::Hlc;

    const LOG: LogId = LogId([7; 16]);

    fn secret() -> Secret {
        Secret::from_seed(&[5; 32])
    }

    fn public() -> Public {
        Public::new(&secret().node_key().0).expect("valid key")
    }

    fn descriptor() -> LogDescriptor {
        let incarnation = Incarnation(1);
        LogDescriptor {
            certificate: [1, 2, 3].into(),
            incarnation,
        }
    }

    fn entry(seq: u64, prev: EntryHash, content: &str) -> SignedHeader {
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: LOG,
            seq: Seq(seq),
            prev,
            hlc: Hlc(9 + seq),
            class: Class::Routine,
            key: None,
        };
        let entry =
            Entry::sign(&draft, vec![content.as_bytes().to_vec()], &secret()).expect("small");
        SignedHeader::of(entry.entry())
    }

    fn proof(a: SignedHeader, b: SignedHeader) -> ForkProof {
        ForkProof::new(descriptor(), a, b)
    }

    #[test]
    fn two_entries_with_same_seq_prove_fork() {
        let a = entry(3, EntryHash([1; 32]), "a");
        let b = entry(3, EntryHash([1; 32]), "b");
        assert_eq!(proof(a, b), proof(b, a), "the order is canonical");
        assert_eq!(proof(a, b).check(LOG, &public()), Ok(3));
        assert_eq!(
            proof(a, a).check(LOG, &public()),
            Err(ForkError::NoConflict)
        );
        assert_eq!(
            proof(a, b).check(LogId([8; 16]), &public()),
            Err(ForkError::NoConflict)
        );
    }

    #[test]
    fn broken_hash_link_proves_fork_at_predecessor() {
        let first = entry(0, EntryHash::ZERO, "first");
        let unlinked = entry(1, EntryHash([4; 32]), "second");
        assert_eq!(proof(unlinked, first).check(LOG, &public()), Ok(0));

        let second = entry(1, first.hash(), "second");
        assert_eq!(
            proof(first, second).check(LOG, &public()),
            Err(ForkError::NoConflict)
        );

        let far = entry(2, EntryHash([4; 32]), "third");
        assert_eq!(
            proof(first, far).check(LOG, &public()),
            Err(ForkError::NoConflict)
        );
    }

    #[test]
    fn proof_with_wrong_signer_or_order_is_rejected() {
        let a = entry(3, EntryHash([1; 32]), "a");
        let b = entry(3, EntryHash([1; 32]), "b");
        let other = Public::new(&Secret::from_seed(&[6; 32]).node_key().0).expect("a real key");
        assert!(matches!(
            proof(a, b).check(LOG, &other),
            Err(ForkError::Entry(EntryError::Verify(_)))
        ));

        let swapped = ForkProof {
            first: proof(a, b).second,
            second: proof(a, b).first,
            log: descriptor(),
        };
        assert_eq!(
            swapped.check(LOG, &public()),
            Err(ForkError::NoConflict),
            "only the canonical order is valid"
        );
    }

    #[test]
    fn header_of_a_later_version_is_refused_by_name() {
        let a = entry(3, EntryHash([1; 32]), "a");
        let mut b = entry(3, EntryHash([1; 32]), "b");
        b.header[0] = 4;

        let bytes = codec::encode(&proof(a, b));
        let proof: ForkProof = codec::decode(&bytes, "a fork proof").expect("valid encoding");
        assert_eq!(
            proof.check(LOG, &public()),
            Err(ForkError::Entry(EntryError::Version(4)))
        );
    }

    #[test]
    fn fork_head_and_stray_log_id_are_stable() {
        let strays = [(3, EntryHash([1; 32])), (3, EntryHash([2; 32]))];
        let head = fork_head(LOG, 3, EntryHash([9; 32]), &strays);
        assert_eq!(
            hex::encode(head.0),
            "21cf644524624d512efa1f6e7e50ec8a399cca54e32763f0e52b750972d3c238"
        );
        assert_ne!(head, fork_head(LOG, 3, EntryHash([9; 32]), &strays[..1]));
        let name = stray_log(LOG, EntryHash([1; 32]));
        assert_eq!(hex::encode(name.0), "41cde76e30b4cf1faa359e2148453dc3");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            if let Ok(proof) = codec::decode::<ForkProof>(&bytes, "a fork proof") {
                let _ = proof.check(LOG, &public());
            }
        }
    }
}
