//! The charter: a signed hash chain of epochs that lists the members with their keys, roles and revocations.
//!
//! Epoch 1 must be signed by a majority of its own full members, and each later epoch by a majority of the full members
//! of the previous epoch. Signatures are collected offline, in any order. Between epochs, a member can unilaterally
//! revoke its own nodes ([`OwnRevocation`]) or rotate its sealing key. Whatever ends a right to write states a [`Cutoff`].
//! See `docs/reference/protocol.md`, section 5.

mod cutoff;
mod epoch;
mod log_end;
mod merge;
mod own_revocation;
mod quota;
mod rekey;
mod revoked;
mod sealing_key;
mod terms;

use minicbor::Encoder;
use thiserror::Error;

use self::own_revocation::Insertion;
use crate::certificate::{CertificateError, SignedCertificate};
use crate::ids::{MemberCode, NodeKey};
use crate::wire::VERSION_REMEDY;
use crate::{ChangeError, Sha256};
pub use cutoff::{Cutoff, MemberCutoff, StoredHead};
pub use epoch::{CharterEpoch, CharterMember, MemberRole, Retention, Revocation, SignedEpoch};
pub use log_end::{LogEnd, PinnedEntry, PinnedRange};
pub use merge::MergeOutcome;
pub use own_revocation::OwnRevocation;
pub use quota::{Quota, QuotaTier, charged_bytes, format_bytes};
pub use sealing_key::{SealingKeyError, SealingPublicKey};
pub use terms::Writer;

/// Maximum size of an encoded charter, including all epochs, in bytes. Each epoch takes about 1.4 kB per member.
pub const CHARTER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of epochs in a charter.
pub const CHARTER_EPOCHS_MAX: usize = 1024;
/// Maximum length of a federation or member name in bytes.
pub const CHARTER_NAME_BYTES_MAX: usize = 128;
/// Maximum number of addresses per member.
pub const MEMBER_ADDRESSES_MAX: usize = 16;
/// Maximum number of unilateral revocations per member that no epoch includes yet.
pub const OWN_REVOCATIONS_MAX: usize = 256;
/// Maximum encoded size in bytes of these revocations per member, so that one member cannot fill the charter. A log
/// takes about 54 bytes.
pub const OWN_REVOCATIONS_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of nodes that remain trusted when a member's root key is replaced.
pub const TRUSTED_NODES_MAX: usize = 256;
/// Maximum number of sealing key rotations retained per member. Older ones are dropped.
pub const REKEYS_MAX: usize = 16;
/// Grace period between hiding and deleting a record if the charter sets none, in seconds: seven days.
pub const GRACE_SECONDS_DEFAULT: u32 = 7 * 86_400;
/// Maximum number of groups per epoch.
pub const GROUPS_MAX: usize = 64;
/// Maximum length of a group name in bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 32;

/// A chain of epochs, each verified against its predecessor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charter {
    epochs: Vec<SignedEpoch>,
    /// Unilateral revocations that no epoch includes yet, sorted.
    own: Vec<OwnRevocation>,
    /// Combined effect of the revocations in `epochs`.
    revoked: revoked::RevokedKeys,
    /// Combined effect of the member lists and member cutoffs in `epochs`.
    terms: terms::Terms,
    /// Unilateral sealing key rotations, sorted.
    rekeys: Vec<rekey::Rekey>,
}

/// Reason for rejecting a charter or an update to it. The charter is left unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum CharterError {
    /// An epoch replaces a member's root key or sealing key, but not both.
    #[error(
        "an epoch must replace the root key and the sealing key of {member} together; use `vatra member rekey` to \
         replace only the sealing key"
    )]
    OneKeyReplaced { member: MemberCode },
    /// The encoding is invalid.
    #[error("malformed charter: {what}")]
    Malformed { what: &'static str },
    /// A later version has added something that may restrict access.
    #[error("the charter has {addition}, which needs a later version; {VERSION_REMEDY}")]
    Newer {
        /// What is unknown, such as `role 3 of UA`.
        addition: String,
    },
    /// A member, name or list violates a validation rule.
    #[error("charter epoch {epoch}: {problem}")]
    Rule { epoch: u64, problem: String },
    /// The epoch has too few signatures.
    #[error("charter epoch {epoch} has {have} of the {need} required signatures")]
    Threshold {
        epoch: u64,
        /// Number of valid signatures from eligible root keys.
        have: usize,
        /// Number of signatures required: a majority of the eligible full members.
        need: usize,
    },
    /// A signature does not verify against its root key.
    #[error("charter epoch {epoch}: invalid signature by root key {root}")]
    Signature {
        epoch: u64,
        /// Abbreviated root key.
        root: String,
    },
    /// The epoch does not extend the chain.
    #[error("charter epoch {found} does not follow epoch {expected_after}")]
    Chain {
        /// Number of the last valid epoch.
        expected_after: u64,
        found: u64,
    },
    /// A unilateral revocation is invalid.
    #[error("invalid revocation by {member}: {problem}")]
    Own { member: MemberCode, problem: String },
    /// A sealing key rotation is invalid.
    #[error(
        "the new sealing key of {member} is not signed by that member's root key in the charter"
    )]
    Rekey { member: MemberCode },
    /// The chain contains an epoch that differs from the local epoch with the same number.
    #[error("charter epoch {epoch} differs from the local epoch with the same number")]
    Diverged {
        /// Number of the first epoch that differs.
        epoch: u64,
    },
}

impl From<ChangeError> for CharterError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Malformed { what }
            | ChangeError::TooLong { what, .. }
            | ChangeError::Missing { what }
            | ChangeError::Unsorted { what } => CharterError::Malformed { what },
        }
    }
}

impl Charter {
    /// Creates a charter from its founding epoch.
    ///
    /// # Errors
    /// Returns a [`CharterError`] if `first` is not epoch 1 or is not signed by a majority of its own full members.
    pub fn from_first_epoch(first: SignedEpoch) -> Result<Charter, CharterError> {
        if first.epoch.epoch != 1 || first.epoch.previous != [0; 32] {
            return Err(CharterError::Chain {
                expected_after: 0,
                found: first.epoch.epoch,
            });
        }

        check_votes(&first, &first.epoch)?;
        if !first.epoch.cutoffs.is_empty() {
            return Err(CharterError::Rule {
                epoch: 1,
                problem: "the first epoch cannot cut a member".into(),
            });
        }

        let mut charter = Charter {
            epochs: Vec::new(),
            own: Vec::new(),
            revoked: Default::default(),
            terms: Default::default(),
            rekeys: Vec::new(),
        };
        charter.push(first);
        Ok(charter)
    }

    /// Appends the next epoch.
    ///
    /// # Errors
    /// Returns a [`CharterError`] if `next` does not extend the chain, is not signed by a majority of the current full
    /// members, replaces only one of a member's two keys, or does not state exactly the required cutoffs.
    pub fn extend(&mut self, next: SignedEpoch) -> Result<(), CharterError> {
        let last = self.last();
        let chain = CharterError::Chain {
            expected_after: last.epoch.epoch,
            found: next.epoch.epoch,
        };

        let full = self.epochs.len() >= CHARTER_EPOCHS_MAX;
        if full
            || last.epoch.epoch.checked_add(1) != Some(next.epoch.epoch)
            || next.epoch.previous != last.hash()
        {
            return Err(chain);
        }

        check_votes(&next, &last.epoch)?;
        self.append(next)
    }

    /// Returns the charter as it would be with the draft `next`, whose number and signatures are not checked.
    ///
    /// # Errors
    /// Returns a [`CharterError`] if the content of `next` would be rejected by [`Charter::extend`].
    pub fn preview(&self, next: SignedEpoch) -> Result<Charter, CharterError> {
        let mut charter = self.clone();
        charter.append(next).map(|()| charter)
    }

    fn append(&mut self, next: SignedEpoch) -> Result<(), CharterError> {
        let last = self.last();
        // A member's key rotations are valid only while its root key is. Replacing only the root key would reinstate a
        // retired sealing key, and a sealing key replaced alone could be overridden by a rotation.
        let replaces_one_key = |new: &&CharterMember| {
            last.epoch
                .member(new.code)
                .is_some_and(|old| (old.root == new.root) != (old.sealing == new.sealing))
        };
        if let Some(member) = next.epoch.members.iter().find(replaces_one_key) {
            return Err(CharterError::OneKeyReplaced {
                member: member.code,
            });
        }

        self.check_cutoffs(&next.epoch)?;

        // A unilateral revocation lapses with the root key that signed it. Otherwise the former holder of that key could
        // still retract entries at any node that receives its revocation before this epoch.
        let root = |epoch: &CharterEpoch, member| epoch.member(member).map(|listed| listed.root);
        let mut own = self.own.clone();
        own.retain(|own| root(&next.epoch, own.member) == root(&last.epoch, own.member));
        self.push(next);
        own.retain(|own| !self.revoked.covers(&own.revocation, Some(own.member)));
        self.own = own;
        self.keep_valid_rekeys(self.rekeys.clone());
        Ok(())
    }

    fn push(&mut self, epoch: SignedEpoch) {
        self.revoked.add(&epoch.epoch.revocations);
        self.epochs.push(epoch);
        self.index_terms();
    }

    /// Adds a member's unilateral revocation of one of its own node keys. Returns `false` if it is redundant.
    ///
    /// # Errors
    /// Returns [`CharterError::Own`] if the member is not in the current epoch, its root key did not sign the
    /// revocation, or it would exceed [`OWN_REVOCATIONS_MAX`] or [`OWN_REVOCATIONS_BYTES_MAX`].
    pub fn revoke(&mut self, own: OwnRevocation) -> Result<bool, CharterError> {
        let problem = "the member is not in the charter".to_owned();
        let member = self.current().member(own.member).ok_or(CharterError::Own {
            member: own.member,
            problem,
        })?;

        match self.insertion_for(&own) {
            Insertion::Redundant => return Ok(false),
            Insertion::Full => {
                let problem = format!(
                    "a member may have at most {OWN_REVOCATIONS_MAX} unilateral revocations of \
                     {OWN_REVOCATIONS_BYTES_MAX} bytes in total; draft the next epoch with `vatra charter new`, which \
                     includes the earlier ones, and add this one with `vatra charter revoke`"
                );
                return Err(CharterError::Own {
                    member: own.member,
                    problem,
                });
            }
            Insertion::Allowed => {}
        }

        own.verify(self.founding_hash(), member)?;
        own_revocation::add(&mut self.own, own);
        Ok(true)
    }

    fn insertion_for(&self, own: &OwnRevocation) -> Insertion {
        if self.revoked.covers(&own.revocation, Some(own.member)) {
            Insertion::Redundant
        } else {
            own_revocation::check_insertion(&self.own, own)
        }
    }

    /// Returns the unilateral revocations that no epoch includes yet.
    #[must_use]
    pub fn own_revocations(&self) -> &[OwnRevocation] {
        &self.own
    }

    /// Returns the unilateral revocations in the form in which the next epoch must list them.
    #[must_use]
    pub fn own_revocations_for_epoch(&self) -> Vec<Revocation> {
        let scoped = |own: &OwnRevocation| Revocation {
            only_of: Some(own.member),
            ..own.revocation.clone()
        };
        merged_by_scope(self.own.iter().map(scoped))
    }

    /// Returns all revocations from epochs and from individual members, sorted by key.
    #[must_use]
    pub fn revocations(&self) -> Vec<Revocation> {
        let by_epochs = self
            .epochs
            .iter()
            .flat_map(|epoch| epoch.epoch.revocations.iter().cloned());
        merged_by_scope(by_epochs.chain(self.own_revocations_for_epoch()))
    }

    /// Returns the current epoch.
    #[must_use]
    pub fn current(&self) -> &CharterEpoch {
        &self.last().epoch
    }

    /// Returns the hash of the current epoch.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        self.last().hash()
    }

    /// Returns the first 8 bytes of the hash of an epoch, or `None` if the charter has no such epoch.
    #[must_use]
    pub fn short_hash(&self, epoch: u64) -> Option<[u8; 8]> {
        let index = usize::try_from(epoch.checked_sub(1)?).ok()?;
        self.epochs.get(index)?.hash().first_chunk().copied()
    }

    /// Returns the first 8 bytes of [`state_hash`](Self::state_hash).
    #[must_use]
    pub fn short_state_hash(&self) -> [u8; 8] {
        self.state_hash().first_chunk().copied().unwrap_or_default()
    }

    /// Returns a hash of the whole charter, including unilateral revocations and key rotations.
    #[must_use]
    pub fn state_hash(&self) -> [u8; 32] {
        if self.own.is_empty() && self.rekeys.is_empty() {
            return self.hash();
        }

        let mut hash = Sha256::new_with_prefix(self.hash());
        for own in &self.own {
            hash.update(own.hash);
        }

        for rekey in &self.rekeys {
            hash.update(encoded(|e| rekey.encode(e)));
        }

        hash.finalize()
    }

    /// Returns the hash of the first epoch, which identifies the federation.
    #[must_use]
    pub fn founding_hash(&self) -> [u8; 32] {
        self.epochs
            .first()
            .expect("a charter has at least one epoch")
            .hash()
    }

    /// Returns all epochs, oldest first.
    #[must_use]
    pub fn epochs(&self) -> &[SignedEpoch] {
        &self.epochs
    }

    fn last(&self) -> &SignedEpoch {
        self.epochs
            .last()
            .expect("a charter has at least one epoch")
    }

    /// Checks that a certificate belongs to a current member and that its key is not revoked. Returns the member's
    /// role.
    ///
    /// # Errors
    /// Returns an [`AdmitError`] with the reason why the node is not admitted.
    pub fn admit(&self, certificate: &SignedCertificate) -> Result<MemberRole, AdmitError> {
        let claimed = certificate.certificate();
        let member = self
            .current()
            .member(claimed.member)
            .ok_or(AdmitError::UnknownMember(claimed.member))?;
        self.admit_in_term(certificate, self.term(claimed.member))?;
        if self.is_revoked(claimed.member, &claimed.key) {
            return Err(AdmitError::Revoked(claimed.key));
        }

        Ok(member.role)
    }

    /// Checks that a certificate was signed by a member of any epoch, and returns the role that applies to its logs.
    ///
    /// This keeps the logs of former members, revoked nodes and members that became observers readable. Cutoffs
    /// determine where each log ends. A particular log must also pass [`Charter::admit_in_term`].
    ///
    /// # Errors
    /// Returns an [`AdmitError`] if no epoch lists the member, or if none of its root keys verifies the certificate.
    pub fn admit_log(&self, certificate: &SignedCertificate) -> Result<MemberRole, AdmitError> {
        let code = certificate.certificate().member;
        let mut rejection = AdmitError::UnknownMember(code);
        let mut tried = None;
        for epoch in self.epochs.iter().rev() {
            let Some(member) = epoch
                .epoch
                .member(code)
                .filter(|member| tried != Some(member.root))
            else {
                continue;
            };

            tried = Some(member.root);
            match certificate.verify(&member.root) {
                Ok(()) => return Ok(self.log_role(code)),
                Err(error) => rejection = AdmitError::Certificate(error),
            }
        }

        Err(rejection)
    }

    /// Returns the role that applies to a member's logs: full member if any epoch lists it as one, otherwise observer.
    ///
    /// Entries carry no epoch number, so their validity must not depend on the arrival order of entries, certificates
    /// and epochs. Epochs are only ever appended, so all nodes with the same charter return the same role.
    #[must_use]
    pub fn log_role(&self, member: MemberCode) -> MemberRole {
        let named = self
            .epochs
            .iter()
            .filter_map(|epoch| epoch.epoch.member(member));
        let is_member = named
            .into_iter()
            .any(|member| member.role == MemberRole::Member);
        if is_member {
            MemberRole::Member
        } else {
            MemberRole::Observer
        }
    }

    /// Returns whether the charter contains any cutoff: of a node key, or of a member.
    #[must_use]
    pub fn has_revocations(&self) -> bool {
        !self.revoked.is_empty()
            || !self.own.is_empty()
            || self.terms.values().any(|terms| terms.len() > 1)
    }

    /// Returns whether a node key is revoked, by an epoch or unilaterally by `member`.
    #[must_use]
    pub fn is_revoked(&self, member: MemberCode, key: &NodeKey) -> bool {
        self.revocation_cutoffs(member, *key).next().is_some()
    }

    /// Returns the cutoffs of the revocations that apply to a member's key.
    fn revocation_cutoffs(
        &self,
        member: MemberCode,
        key: NodeKey,
    ) -> impl Iterator<Item = &Cutoff> {
        let first = self
            .own
            .partition_point(|own| (own.member, own.revocation.key) < (member, key));
        let own = self.own[first..]
            .iter()
            .take_while(move |own| (own.member, own.revocation.key) == (member, key));
        self.revoked
            .cutoffs(key, Some(member))
            .chain(own.map(|own| &own.revocation.cutoff))
    }

    /// Encodes the charter as CBOR: `[signed epoch bytes, .., own revocation, .., new sealing key, ..]`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encoded(|e| {
            e.array((self.epochs.len() + self.own.len() + self.rekeys.len()) as u64)?;
            for epoch in &self.epochs {
                e.bytes(&epoch.encode())?;
            }
            for own in &self.own {
                own.encode(e)?;
            }
            self.rekeys.iter().try_for_each(|rekey| rekey.encode(e))
        })
    }
}

/// Sorts revocations by scope and merges those that have the same scope.
fn merged_by_scope(revocations: impl Iterator<Item = Revocation>) -> Vec<Revocation> {
    let mut all: Vec<Revocation> = Vec::new();
    for revocation in revocations {
        match all.binary_search_by_key(&revocation.scope(), Revocation::scope) {
            Ok(existing) => all[existing].cutoff.intersect(&revocation.cutoff),
            Err(index) => all.insert(index, revocation),
        }
    }
    all
}

fn encoded(
    write: impl FnOnce(&mut Encoder<&mut Vec<u8>>) -> Result<(), minicbor::encode::Error<!>>,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Encoder::new(&mut bytes)).expect("writing to a Vec cannot fail");
    bytes
}

fn check_votes(epoch: &SignedEpoch, voters: &CharterEpoch) -> Result<(), CharterError> {
    let (have, need) = epoch.votes(voters)?;
    if have < need {
        Err(CharterError::Threshold {
            epoch: epoch.epoch.epoch,
            have,
            need,
        })
    } else {
        Ok(())
    }
}

/// Reason why a node is not admitted. Its links are rejected and its entries are not shown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AdmitError {
    /// The member is not in the charter.
    #[error("{0} is not a member")]
    UnknownMember(MemberCode),
    /// The node key is revoked.
    #[error("node key {0} is revoked")]
    Revoked(NodeKey),
    /// The certificate is invalid.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

#[cfg(test)]
mod tests;
