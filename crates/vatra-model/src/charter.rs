//! The charter: a signed chain of epochs that names the members, their keys, roles and revocations.
//!
//! Epoch 1 is signed by more than half of its own full members; every later epoch by more than half of the
//! full members of the epoch before it. Signatures are collected offline, in any order. Beside the epochs stand
//! revocations that members signed alone, for nodes of their own ([`OwnRevocation`]).

mod epoch;
mod merge;
mod own_revocation;
mod rekey;
mod revoked;

use minicbor::Encoder;
use sha2::{Digest, Sha256};
use thiserror::Error;

use self::own_revocation::Insertion;
use crate::certificate::{CertificateError, SignedCertificate};
use crate::change::ChangeError;
use crate::ids::{LogId, MemberCode, NodeKey};

pub use epoch::{CharterEpoch, CharterMember, MemberRole, Retention, Revocation, SignedEpoch};
pub use merge::MergeOutcome;
pub use own_revocation::OwnRevocation;
pub use revoked::LogEnd;

/// Longest encoded charter (all epochs) in bytes.
pub const CHARTER_BYTES_MAX: usize = 1024 * 1024;
/// Epochs in one charter.
pub const CHARTER_EPOCHS_MAX: usize = 1024;
/// Longest name of a federation or member in bytes.
pub const CHARTER_NAME_BYTES_MAX: usize = 128;
/// Addresses of one member.
pub const MEMBER_ADDRESSES_MAX: usize = 16;
/// Revocations in one epoch.
pub const REVOCATIONS_MAX: usize = 256;
/// Logs named by one revocation.
pub const REVOCATION_LOGS_MAX: usize = 64;
/// Revocations that one member signed alone, until an epoch takes them in.
pub const OWN_REVOCATIONS_MAX: usize = 32;
/// Sealing keys that one member named alone; older ones are forgotten.
pub const REKEYS_MAX: usize = 16;
/// Groups in one epoch.
pub const GROUPS_MAX: usize = 64;
/// Longest name of a group in bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 32;

/// A chain of epochs, each checked against the one before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charter {
    epochs: Vec<SignedEpoch>,
    /// What members revoked alone and no epoch says yet, in order.
    own: Vec<OwnRevocation>,
    /// What all of these say of revoked keys, together.
    revoked: revoked::RevokedKeys,
    /// Sealing keys that members named alone, in order.
    rekeys: Vec<rekey::Rekey>,
}

/// A charter or a change to it does not hold. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum CharterError {
    /// An epoch replaces only one of the two keys of a member.
    #[error(
        "an epoch must replace the root key and the sealing key of {member} together; use `vatra member rekey` to \
         replace only the sealing key"
    )]
    OneKeyReplaced { member: MemberCode },
    /// Malformed bytes.
    #[error("malformed charter: {what}")]
    Malformed { what: &'static str },
    /// A member, name or list that the rules do not allow.
    #[error("charter epoch {epoch}: {problem}")]
    Rule { epoch: u64, problem: String },
    /// Not enough roots have signed.
    #[error("charter epoch {epoch} has {have} of the {need} required signatures")]
    Threshold {
        epoch: u64,
        /// Valid signatures of entitled roots.
        have: usize,
        /// Signatures needed: more than half of the entitled full members.
        need: usize,
    },
    /// A signature that is not the root's.
    #[error("charter epoch {epoch}: invalid signature by root key {root}")]
    Signature {
        epoch: u64,
        /// First characters of the root key.
        root: String,
    },
    /// The epoch does not follow the one before.
    #[error("charter epoch {found} does not follow epoch {expected_after}")]
    Chain {
        /// The last good epoch.
        expected_after: u64,
        found: u64,
    },
    /// A revocation that a member signed alone does not hold.
    #[error("invalid revocation by {member}: {problem}")]
    Own { member: MemberCode, problem: String },
    /// A sealing key that a member named alone does not hold.
    #[error("the new sealing key of {member} is not signed by that member's root key in the charter")]
    Rekey { member: MemberCode },
    /// The chain has another epoch in a place than the one that is known.
    #[error("charter epoch {epoch} differs from the local epoch with the same number")]
    Diverged {
        /// The first epoch that differs.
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
    /// A charter of one epoch.
    ///
    /// # Errors
    /// [`CharterError`] if it is not epoch 1 or not signed by more than half of its own full members.
    pub fn from_first_epoch(first: SignedEpoch) -> Result<Charter, CharterError> {
        if first.epoch.epoch != 1 || first.epoch.previous != [0; 32] {
            return Err(CharterError::Chain { expected_after: 0, found: first.epoch.epoch });
        }
        check_votes(&first, &first.epoch)?;
        let mut revoked = revoked::RevokedKeys::default();
        revoked.add(&first.epoch);
        Ok(Charter { epochs: vec![first], own: Vec::new(), revoked, rekeys: Vec::new() })
    }

    /// Appends the next epoch.
    ///
    /// # Errors
    /// [`CharterError`] if it does not follow, or lacks signatures of the current epoch's full members.
    pub fn extend(&mut self, next: SignedEpoch) -> Result<(), CharterError> {
        let last = self.last();
        let chain = CharterError::Chain { expected_after: last.epoch.epoch, found: next.epoch.epoch };
        let full = self.epochs.len() >= CHARTER_EPOCHS_MAX;
        if full || last.epoch.epoch.checked_add(1) != Some(next.epoch.epoch) || next.epoch.previous != last.hash() {
            return Err(chain);
        }
        check_votes(&next, &last.epoch)?;
        // A member's own new sealing keys count as long as its root does. A new root alone would bring back a key that was
        // replaced, and a new sealing key alone might not count.
        let replaces_one_key = |new: &&CharterMember| {
            last.epoch.member(new.code).is_some_and(|old| (old.root == new.root) != (old.sealing == new.sealing))
        };
        if let Some(member) = next.epoch.members.iter().find(replaces_one_key) {
            return Err(CharterError::OneKeyReplaced { member: member.code });
        }
        self.revoked.add(&next.epoch);
        self.epochs.push(next);
        self.keep_valid_rekeys(self.rekeys.clone());
        self.own.retain(|own| !self.revoked.covers(&own.revocation, Some(own.member)));
        Ok(())
    }

    /// Takes in what a member revokes alone: the key of a node of its own. `false` if that is no news.
    ///
    /// # Errors
    /// [`CharterError::Own`] if the epoch in force does not name the member, its root key has not signed, or the member
    /// has [`OWN_REVOCATIONS_MAX`] already.
    pub fn revoke(&mut self, own: OwnRevocation) -> Result<bool, CharterError> {
        let problem = "the member is not in the charter".to_owned();
        let member = self.current().member(own.member).ok_or(CharterError::Own { member: own.member, problem })?;
        match self.insertion_for(&own) {
            Insertion::Redundant => return Ok(false),
            Insertion::Full => {
                let problem = format!(
                    "the member already has {OWN_REVOCATIONS_MAX} unilateral revocations; include them in the \
                         next charter epoch"
                );
                return Err(CharterError::Own { member: own.member, problem });
            }
            Insertion::Allowed => {}
        }
        own.verify(self.founding_hash(), member)?;
        self.add_own(own);
        Ok(true)
    }

    fn insertion_for(&self, own: &OwnRevocation) -> Insertion {
        if self.revoked.covers(&own.revocation, Some(own.member)) {
            Insertion::Redundant
        } else {
            own_revocation::check_insertion(&self.own, own)
        }
    }

    fn add_own(&mut self, own: OwnRevocation) {
        self.revoked.add_own(&own);
        own_revocation::add(&mut self.own, own);
    }

    /// What members revoked alone and no epoch says yet.
    #[must_use]
    pub fn own_revocations(&self) -> &[OwnRevocation] {
        &self.own
    }

    /// The same as the next epoch says it.
    #[must_use]
    pub fn own_revocations_for_epoch(&self) -> Vec<Revocation> {
        let scoped = |own: &OwnRevocation| Revocation { only_of: Some(own.member), ..own.revocation.clone() };
        merged_by_scope(self.own.iter().map(scoped))
    }

    /// All that any epoch or member has revoked, by key.
    #[must_use]
    pub fn revocations(&self) -> Vec<Revocation> {
        let by_epochs = self.epochs.iter().flat_map(|epoch| epoch.epoch.revocations.iter().cloned());
        merged_by_scope(by_epochs.chain(self.own_revocations_for_epoch()))
    }

    /// The epoch in force.
    #[must_use]
    pub fn current(&self) -> &CharterEpoch {
        &self.last().epoch
    }

    /// Hash of the epoch in force.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        self.last().hash()
    }

    /// First bytes of the hash of an epoch; `None` if there is no such epoch yet.
    #[must_use]
    pub fn short_hash(&self, epoch: u64) -> Option<[u8; 8]> {
        let index = usize::try_from(epoch.checked_sub(1)?).ok()?;
        self.epochs.get(index)?.hash().first_chunk().copied()
    }

    /// First bytes of the state hash.
    #[must_use]
    pub fn short_state_hash(&self) -> [u8; 8] {
        self.state_hash().first_chunk().copied().unwrap_or_default()
    }

    /// Hash of all that the charter says, revocations by members alone included.
    #[must_use]
    pub fn state_hash(&self) -> [u8; 32] {
        if self.own.is_empty() && self.rekeys.is_empty() {
            return self.hash();
        }
        let mut hash = Sha256::new_with_prefix(self.hash());
        for own in &self.own {
            hash.update(encoded(|e| own.encode(e)));
        }
        for rekey in &self.rekeys {
            hash.update(encoded(|e| rekey.encode(e)));
        }
        hash.finalize().into()
    }

    /// Hash of the first epoch: what two federations differ in.
    #[must_use]
    pub fn founding_hash(&self) -> [u8; 32] {
        self.epochs.first().expect("a charter has at least one epoch").hash()
    }

    /// All epochs, oldest first.
    #[must_use]
    pub fn epochs(&self) -> &[SignedEpoch] {
        &self.epochs
    }

    fn last(&self) -> &SignedEpoch {
        self.epochs.last().expect("a charter has at least one epoch")
    }

    /// Checks that a certificate is a current member's and its key not revoked.
    ///
    /// # Errors
    /// [`AdmitError`] says why the node is not admitted.
    pub fn admit(&self, certificate: &SignedCertificate) -> Result<MemberRole, AdmitError> {
        let claimed = certificate.certificate();
        let member = self.current().member(claimed.member).ok_or(AdmitError::UnknownMember(claimed.member))?;
        certificate.verify(&member.root)?;
        if self.is_revoked(claimed.member, &claimed.key) {
            return Err(AdmitError::Revoked(claimed.key));
        }
        Ok(member.role)
    }

    /// Checks that a certificate was signed by a member of this or an earlier epoch, and says what is of its nodes' logs.
    /// Logs of members that have left, of revoked nodes, and of members that became observers, stay readable this way; a
    /// revocation says up to where.
    ///
    /// # Errors
    /// [`AdmitError`] if no epoch names the member, or the root it had does not verify the certificate.
    pub fn admit_log(&self, certificate: &SignedCertificate) -> Result<MemberRole, AdmitError> {
        let code = certificate.certificate().member;
        let mut rejection = AdmitError::UnknownMember(code);
        let mut tried = None;
        for epoch in self.epochs.iter().rev() {
            let Some(member) = epoch.epoch.member(code).filter(|member| tried != Some(member.root)) else { continue };
            tried = Some(member.root);
            match certificate.verify(&member.root) {
                Ok(()) => return Ok(self.log_role(code)),
                Err(error) => rejection = AdmitError::Certificate(error),
            }
        }
        Err(rejection)
    }

    /// What a member's logs may hold: entries if any epoch has it as a full member. An entry does not tell of which epoch
    /// it is, so what is of a log must not depend on when it, its certificate and a later epoch came; as epochs are only
    /// added, all nodes that have the charter say the same.
    #[must_use]
    pub fn log_role(&self, member: MemberCode) -> MemberRole {
        let named = self.epochs.iter().filter_map(|epoch| epoch.epoch.member(member));
        let is_member = named.into_iter().any(|member| member.role == MemberRole::Member);
        if is_member { MemberRole::Member } else { MemberRole::Observer }
    }

    /// Whether any node key is revoked.
    #[must_use]
    pub fn has_revocations(&self) -> bool {
        !self.revoked.is_empty()
    }

    /// Whether the key of a member's node is revoked, by any epoch or by the member alone: it is for good.
    #[must_use]
    pub fn is_revoked(&self, member: MemberCode, key: &NodeKey) -> bool {
        self.revoked.is_revoked(member, key)
    }

    /// Where a log of a member's revoked key ends: the lowest place that anybody entitled named. `None` if the key is not
    /// revoked.
    #[must_use]
    pub fn log_end(&self, member: MemberCode, key: &NodeKey, log: &LogId) -> Option<LogEnd> {
        self.revoked.log_end(member, key, log)
    }

    /// The charter as CBOR: `[signed epoch bytes, .., own revocation, .., new sealing key, ..]`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encoded(|e| {
            e.array((self.epochs.len() + self.own.len() + self.rekeys.len()) as u64)?;
            for epoch in &self.epochs {
                e.bytes(&epoch.encode())?;
            }
            self.own.iter().try_for_each(|own| own.encode(e))?;
            self.rekeys.iter().try_for_each(|rekey| rekey.encode(e))
        })
    }
}

/// Revocations sorted by place, with those of one place made one.
fn merged_by_scope(revocations: impl Iterator<Item = Revocation>) -> Vec<Revocation> {
    let mut all: Vec<Revocation> = Vec::new();
    for revocation in revocations {
        match all.binary_search_by_key(&revocation.scope(), Revocation::scope) {
            Ok(existing) => all[existing].merge_earliest(&revocation),
            Err(index) => all.insert(index, revocation),
        }
    }
    all
}

fn encoded(
    write: impl FnOnce(&mut Encoder<&mut Vec<u8>>) -> Result<(), minicbor::encode::Error<std::convert::Infallible>>,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Encoder::new(&mut bytes)).expect("writing to a Vec cannot fail");
    bytes
}

fn check_votes(epoch: &SignedEpoch, voters: &CharterEpoch) -> Result<(), CharterError> {
    let (have, need) = epoch.votes(voters)?;
    if have < need { Err(CharterError::Threshold { epoch: epoch.epoch.epoch, have, need }) } else { Ok(()) }
}

/// A node is not admitted. Its links are refused and its entries are not shown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AdmitError {
    /// The charter names no such member.
    #[error("{0} is not a member")]
    UnknownMember(MemberCode),
    /// The charter revokes the key.
    #[error("node key {0} is revoked")]
    Revoked(NodeKey),
    /// The certificate does not hold.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

#[cfg(test)]
mod tests;
