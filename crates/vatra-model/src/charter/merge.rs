//! Charters as they come from files, bundles and peers, and what two copies of one say together.

use std::collections::BTreeMap;

use minicbor::Decoder;
use minicbor::data::Type;

use super::own_revocation::Insertion;
use super::rekey::Rekey;
use super::{
    CHARTER_BYTES_MAX, CHARTER_EPOCHS_MAX, Charter, CharterEpoch, CharterError, OWN_REVOCATIONS_MAX, OwnRevocation,
    REKEYS_MAX, SignedEpoch,
};
use crate::cbor;
use crate::ids::MemberCode;
use crate::limits::MEMBERS_MAX;

/// Revocations of one member that may fail to verify before the rest of it is left out: each costs a check of a signature,
/// and anybody can make any number of them. An honest copy has some where the member's root key was replaced since.
const FAILURES_MAX: usize = 4;

/// What comes of another copy of a charter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeOutcome {
    /// What both say together, if that is more than this one did.
    pub charter: Option<Charter>,
    /// The other copy lacks something that is known here.
    pub peer_is_behind: bool,
    /// The first epoch that is another one there, if both go on from a common one and neither can take the other's place.
    pub diverged: Option<u64>,
}

/// A charter with nothing of it looked at.
struct RawCharter<'b> {
    epochs: Vec<&'b [u8]>,
    own: Vec<OwnRevocation>,
    rekeys: Vec<Rekey>,
}

impl Charter {
    /// Reads and verifies a charter.
    ///
    /// # Errors
    /// [`CharterError`] names the epoch and what does not hold.
    pub fn decode(bytes: &[u8]) -> Result<Charter, CharterError> {
        let parts = split(bytes)?;
        let mut epochs = parts.epochs.into_iter();
        let first = epochs.next().ok_or(CharterError::Malformed { what: "no epoch" })?;
        let mut charter = Charter::from_first_epoch(SignedEpoch::decode(first)?)?;
        epochs.try_for_each(|next| charter.extend(SignedEpoch::decode(next)?))?;
        parts.rekeys.into_iter().try_for_each(|rekey| charter.add_rekey(rekey))?;
        for own in parts.own {
            // One that was taken in stays in force when a later epoch gives the member another root key.
            let listings = charter.epochs.iter().rev().filter_map(|epoch| epoch.epoch.member(own.member));
            let mut verified = listings.map(|member| own.verify(charter.founding_hash(), member));
            let problem = "the member is not in the charter".to_owned();
            let first = verified.next().unwrap_or(Err(CharterError::Own { member: own.member, problem }));
            first.or_else(|error| if verified.any(|result| result.is_ok()) { Ok(()) } else { Err(error) })?;
            match charter.insertion_for(&own) {
                Insertion::Allowed => charter.add_own(own),
                Insertion::Redundant => {}
                Insertion::Full => {
                    return Err(CharterError::Malformed { what: "too many unilateral revocations by one member" });
                }
            }
        }
        Ok(charter)
    }

    /// What this charter and another copy of it say together. Epochs that are known are compared by hash alone: no key and
    /// no signature is looked at but of what is new, one after the other, as anybody can make a long chain, and of one
    /// that is another federation's the first hash tells. They stay as they are here: other copies of them may have fewer
    /// signatures, or forged ones.
    ///
    /// Members may have signed two epochs of one number by mistake. The one that went on takes the place of the newest one
    /// here if it keeps all that this one said of members and revocations, so that nothing which was shown disappears.
    ///
    /// # Errors
    /// [`CharterError`] names the epoch and what does not hold.
    pub fn merged(&self, bytes: &[u8]) -> Result<MergeOutcome, CharterError> {
        let theirs = split(bytes)?;
        let (mut charter, diverged) = self.extended_with(&theirs.epochs)?;
        let mut failures: BTreeMap<MemberCode, usize> = BTreeMap::new();
        for own in &theirs.own {
            let failed = failures.entry(own.member).or_default();
            let is_wanted = *failed < FAILURES_MAX && charter.insertion_for(own) == Insertion::Allowed;
            if is_wanted && charter.revoke(own.clone()).is_err() {
                *failed += 1;
            }
        }
        // The newest first: then no more of them are verified than are kept.
        let mut rekeys: Vec<&Rekey> = theirs.rekeys.iter().collect();
        rekeys.sort_unstable_by(|a, b| b.cmp(a));
        for rekey in rekeys {
            let failed = failures.entry(rekey.member).or_default();
            if *failed < FAILURES_MAX && charter.add_rekey(rekey.clone()).is_err() {
                *failed += 1;
            }
        }
        let peer_is_behind = charter.rekeys.iter().any(|rekey| !theirs.rekeys.contains(rekey))
            || theirs.epochs.len() < charter.epochs.len()
            || charter.own.iter().any(|own| !theirs.own.contains(own));
        let charter = Some(charter).filter(|charter| charter.state_hash() != self.state_hash());
        Ok(MergeOutcome { charter, peer_is_behind, diverged })
    }

    /// This charter with the epochs of another copy that go on from it, and the first epoch that is another one there if
    /// that keeps them apart.
    fn extended_with(&self, theirs: &[&[u8]]) -> Result<(Charter, Option<u64>), CharterError> {
        let mut differing = None;
        for (ours, theirs) in self.epochs.iter().zip(theirs) {
            if SignedEpoch::hash_of(theirs)? != ours.hash() {
                differing = Some(ours.epoch.epoch);
                break;
            }
        }
        let mut charter = match differing {
            None => self.clone(),
            Some(1) => return Err(CharterError::Diverged { epoch: 1 }),
            Some(epoch) if epoch == self.current().epoch && theirs.len() > self.epochs.len() => {
                self.without_newest()?
            }
            Some(epoch) => return Ok((self.clone(), Some(epoch))),
        };
        let known = charter.epochs.len();
        theirs.iter().skip(known).try_for_each(|next| charter.extend(SignedEpoch::decode(next)?))?;
        if differing.is_some() {
            // Those who decide under our newest epoch must have agreed to what follows the other one. A founder is the only
            // voter of the first epoch, and whoever steals its key would rule all who are still at the second.
            let (have, need) = charter.epochs[known + 1].votes(self.current())?;
            if have < need || !charter.preserves(self.current()) {
                return Ok((self.clone(), differing));
            }
            charter.keep_valid_rekeys(self.rekeys.clone());
        }
        Ok((charter, None))
    }

    /// The charter as it was before its newest epoch.
    fn without_newest(&self) -> Result<Charter, CharterError> {
        let mut epochs = self.epochs[..self.epochs.len() - 1].iter().cloned();
        let mut charter =
            Charter::from_first_epoch(epochs.next().ok_or(CharterError::Malformed { what: "no epoch" })?)?;
        epochs.try_for_each(|epoch| charter.extend(epoch))?;
        self.own.iter().for_each(|own| charter.add_own(own.clone()));
        Ok(charter)
    }

    /// Whether whoever an epoch names may still have written, and what it revokes is revoked.
    fn preserves(&self, epoch: &CharterEpoch) -> bool {
        let lists_root =
            |root| self.epochs.iter().flat_map(|epoch| &epoch.epoch.members).any(|member| member.root == root);
        epoch.members.iter().all(|member| lists_root(member.root) && self.log_role(member.code) <= member.role)
            && epoch.revocations.iter().all(|revocation| self.revoked.covers(revocation, revocation.only_of))
    }
}

/// The parts of a charter, with no signature looked at.
fn split(bytes: &[u8]) -> Result<RawCharter<'_>, CharterError> {
    if bytes.len() > CHARTER_BYTES_MAX {
        return Err(CharterError::Malformed { what: "too long" });
    }
    let mut d = Decoder::new(bytes);
    let mut parts = RawCharter { epochs: Vec::new(), own: Vec::new(), rekeys: Vec::new() };
    for _ in 0..cbor::array(&mut d, "epochs", CHARTER_EPOCHS_MAX + MEMBERS_MAX * (OWN_REVOCATIONS_MAX + REKEYS_MAX))? {
        match d.datatype() {
            Ok(Type::Bytes) if parts.own.is_empty() && parts.rekeys.is_empty() => {
                parts.epochs.push(d.bytes().map_err(|_| CharterError::Malformed { what: "epoch" })?);
            }
            Ok(Type::Array) if d.probe().array().is_ok_and(|items| items == Some(Rekey::ITEMS)) => {
                parts.rekeys.push(Rekey::decode(&mut d)?)
            }
            Ok(Type::Array) => parts.own.push(OwnRevocation::decode(&mut d)?),
            _ => return Err(CharterError::Malformed { what: "epoch" }),
        }
    }
    if d.position() != bytes.len() {
        return Err(CharterError::Malformed { what: "trailing bytes" });
    }
    if parts.epochs.is_empty() {
        return Err(CharterError::Malformed { what: "no epoch" });
    }
    Ok(parts)
}
