//! Decoding of untrusted charters from files, bundles and peers, and merging of two copies of a charter.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::Decoder;
use minicbor::data::Type;

use super::own_revocation::Insertion;
use super::rekey::Rekey;
use super::{
    CHARTER_BYTES_MAX, CHARTER_EPOCHS_MAX, Charter, CharterEpoch, CharterError,
    OWN_REVOCATIONS_MAX, OwnRevocation, REKEYS_MAX, SignedEpoch,
};
use crate::cbor;
use crate::ids::MemberCode;
use crate::limits::MEMBERS_MAX;

/// Maximum number of invalid statements per member before its remaining statements are ignored.
///
/// Each one costs a signature check, and an attacker can fabricate any number. An honest copy contains some if the
/// member's root key has since been replaced.
const FAILURES_MAX: usize = 4;

/// Result of merging another copy of the charter into the local one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeOutcome {
    /// The merged charter, or `None` if the other copy added nothing.
    pub charter: Option<Charter>,
    /// Whether the other copy is missing something that the merged charter contains.
    pub peer_is_behind: bool,
    /// Number of the first conflicting epoch, if the copies branch from a common epoch and the other branch cannot
    /// replace the local one.
    pub diverged: Option<u64>,
    /// The [`CharterError::Newer`] for a part of the other copy that was left out because it needs a later version.
    pub unread: Option<CharterError>,
    /// The number of that part, if it is the next epoch and a majority has signed it. Any other unread part is only a
    /// claim of its sender.
    pub unread_epoch: Option<u64>,
}

/// The items of an encoded charter, before verification.
struct RawCharter<'b> {
    epochs: Vec<&'b [u8]>,
    own: Vec<OwnRevocation>,
    rekeys: Vec<Rekey>,
    /// The error for the first item after the epochs that needs a later version.
    unread: Option<CharterError>,
}

impl RawCharter<'_> {
    /// Adds an item that follows the epochs. The types of its first two items tell its kind.
    fn add_trailing(&mut self, d: &mut Decoder<'_>) -> Result<(), CharterError> {
        let mut probe = d.clone();
        let has_member = probe.array().is_ok() && probe.str().is_ok();
        if has_member && probe.clone().array().is_ok() {
            self.own.push(OwnRevocation::decode(d)?);
        } else if has_member && probe.u64().is_ok() {
            self.rekeys.push(Rekey::decode(d)?);
        } else {
            let addition = "an unknown kind of item after its epochs".to_owned();
            return Err(CharterError::Newer { addition });
        }

        Ok(())
    }
}

impl Charter {
    /// Decodes and verifies a charter.
    ///
    /// # Errors
    /// Returns a [`CharterError`] for the first epoch or statement that is invalid or needs a later version.
    pub fn decode(bytes: &[u8]) -> Result<Charter, CharterError> {
        let parts = split(bytes)?;
        let mut epochs = parts.epochs.into_iter();
        let first = epochs
            .next()
            .ok_or(CharterError::Malformed { what: "no epoch" })?;
        let mut charter = Charter::from_first_epoch(SignedEpoch::decode(first)?)?;

        for next in epochs {
            let next = charter.last().decode_next(next)?;
            charter.extend(next)?;
        }
        if let Some(error) = parts.unread {
            return Err(error);
        }
        for rekey in parts.rekeys {
            charter.add_rekey(rekey)?;
        }
        for own in parts.own {
            charter.revoke(own)?;
        }

        Ok(charter)
    }

    /// Decodes and verifies as much of a charter as this version can read, and returns it with the
    /// [`CharterError::Newer`] for the rest.
    ///
    /// # Errors
    /// Returns a [`CharterError`] if that part is invalid, or if even the first epoch needs a later version.
    pub fn decode_readable(bytes: &[u8]) -> Result<(Charter, Option<CharterError>), CharterError> {
        let unread = match Charter::decode(bytes) {
            Err(error @ CharterError::Newer { .. }) => error,
            decoded => return Ok((decoded?, None)),
        };

        let first = SignedEpoch::decode(split(bytes)?.epochs[0])?;
        let founding = Charter::from_first_epoch(first)?;
        let readable = founding.merged(bytes)?.charter.unwrap_or(founding);
        Ok((readable, Some(unread)))
    }

    /// Merges another encoded copy of the charter with this one.
    ///
    /// An epoch that needs a later version is left out with all its successors, and so is such an item after the epochs.
    /// Everything else takes effect, because it may end somebody's access.
    ///
    /// Known epochs are compared by hash only, and the local versions are kept, because other copies may have fewer or
    /// forged signatures. Only new epochs are verified, one at a time, which bounds the cost of a fabricated long
    /// chain. A charter of another federation is rejected by its first hash.
    ///
    /// Members may sign two epochs with the same number by mistake. A branch that has been extended further replaces
    /// the local newest epoch, provided that it preserves that epoch's members and revocations, so that no visible
    /// record disappears.
    ///
    /// # Errors
    /// Returns a [`CharterError`] if the copy is malformed, belongs to another federation, or has an invalid new epoch.
    pub fn merged(&self, bytes: &[u8]) -> Result<MergeOutcome, CharterError> {
        let mut theirs = split(bytes)?;
        let (mut charter, diverged) = self.extended_with(&theirs.epochs, &mut theirs.unread)?;
        let mut failures: BTreeMap<MemberCode, usize> = BTreeMap::new();
        for own in &theirs.own {
            let failed = failures.entry(own.member).or_default();
            let is_wanted =
                *failed < FAILURES_MAX && charter.insertion_for(own) == Insertion::Allowed;
            if is_wanted && charter.revoke(own.clone()).is_err() {
                *failed += 1;
            }
        }

        // Process the newest rotations first, so that no more are verified than are retained.
        let mut rekeys: Vec<&Rekey> = theirs.rekeys.iter().collect();
        rekeys.sort_unstable_by(|a, b| b.cmp(a));
        for rekey in rekeys {
            let failed = failures.entry(rekey.member).or_default();
            if *failed < FAILURES_MAX && charter.add_rekey(rekey.clone()).is_err() {
                *failed += 1;
            }
        }

        let their_own: BTreeSet<[u8; 32]> = theirs.own.iter().map(|own| own.hash).collect();
        let peer_is_behind = charter
            .rekeys
            .iter()
            .any(|rekey| !theirs.rekeys.contains(rekey))
            || theirs.epochs.len() < charter.epochs.len()
            || charter.own.iter().any(|own| !their_own.contains(&own.hash));

        // Only an epoch of a later version is left over without an error or a divergence.
        let left_over = theirs.epochs.get(charter.epochs.len());
        let is_signed = |next: &&&[u8]| charter.last().is_followed_by(next) == Ok(true);
        let unread_epoch = left_over
            .filter(|_| theirs.unread.is_some() && diverged.is_none())
            .filter(is_signed)
            .map(|_| charter.current().epoch + 1);

        let charter = Some(charter).filter(|charter| charter.state_hash() != self.state_hash());
        Ok(MergeOutcome {
            charter,
            peer_is_behind,
            diverged,
            unread: theirs.unread,
            unread_epoch,
        })
    }

    /// Returns this charter extended with the new epochs in `theirs`, and the number of the first conflicting epoch if
    /// the copies cannot be reconciled. Stops at an epoch that needs a later version, and stores its error in `unread`.
    fn extended_with(
        &self,
        theirs: &[&[u8]],
        unread: &mut Option<CharterError>,
    ) -> Result<(Charter, Option<u64>), CharterError> {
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
        for next in theirs.iter().skip(known) {
            match charter.last().decode_next(next) {
                Err(error @ CharterError::Newer { .. }) => {
                    *unread = Some(error);
                    break;
                }
                next => charter.extend(next?)?,
            }
        }

        if differing.is_some() {
            // The voters of our newest epoch must have signed the successor of the rival epoch. A founder may be the
            // only voter in epoch 1, so a thief of its key could otherwise take over every node that is still at
            // epoch 2.
            let Some(successor) = charter.epochs.get(known + 1) else {
                return Ok((self.clone(), differing));
            };
            let (have, need) = successor.votes(self.current())?;
            if have < need || !charter.preserves(self.current()) {
                return Ok((self.clone(), differing));
            }
            charter.keep_valid_rekeys(self.rekeys.clone());
            for own in &self.own {
                // Revocations by a root key that the other branch has replaced lapse.
                let _lapsed = charter.revoke(own.clone());
            }
        }

        Ok((charter, None))
    }

    /// Returns the charter's epochs without the newest one.
    fn without_newest(&self) -> Result<Charter, CharterError> {
        let mut epochs = self.epochs[..self.epochs.len() - 1].iter().cloned();
        let first = epochs
            .next()
            .ok_or(CharterError::Malformed { what: "no epoch" })?;

        let mut charter = Charter::from_first_epoch(first)?;
        for epoch in epochs {
            charter.extend(epoch)?;
        }
        Ok(charter)
    }

    /// Returns whether this charter preserves the write permissions and the revocations of `epoch`.
    fn preserves(&self, epoch: &CharterEpoch) -> bool {
        let lists_root = |root| {
            self.epochs
                .iter()
                .flat_map(|epoch| &epoch.epoch.members)
                .any(|member| member.root == root)
        };
        epoch
            .members
            .iter()
            .all(|member| lists_root(member.root) && self.log_role(member.code) <= member.role)
            && epoch
                .revocations
                .iter()
                .all(|revocation| self.revoked.covers(revocation, revocation.only_of))
    }
}

/// Splits an encoded charter into its items without verifying signatures.
fn split(bytes: &[u8]) -> Result<RawCharter<'_>, CharterError> {
    if bytes.len() > CHARTER_BYTES_MAX {
        return Err(CharterError::Malformed { what: "too long" });
    }

    let mut d = Decoder::new(bytes);
    let mut parts = RawCharter {
        epochs: Vec::new(),
        own: Vec::new(),
        rekeys: Vec::new(),
        unread: None,
    };

    let items_max = CHARTER_EPOCHS_MAX + MEMBERS_MAX * (OWN_REVOCATIONS_MAX + REKEYS_MAX);
    for index in 0..cbor::array(&mut d, "epochs", items_max)? {
        let is_epoch = index == parts.epochs.len() && matches!(d.datatype(), Ok(Type::Bytes));
        if is_epoch {
            let epoch = cbor::bytes(&mut d, "epoch", CHARTER_BYTES_MAX)?;
            parts.epochs.push(epoch);
            continue;
        }

        // An item of a later version must not hide the revocations that follow it.
        let mut item = d.clone();
        d.skip()
            .map_err(|_| CharterError::Malformed { what: "epoch" })?;
        match parts.add_trailing(&mut item) {
            Err(error @ CharterError::Newer { .. }) => {
                parts.unread.get_or_insert(error);
            }
            added => added?,
        }
    }

    if d.position() != bytes.len() {
        return Err(CharterError::Malformed {
            what: "trailing bytes",
        });
    }
    if parts.epochs.is_empty() {
        return Err(CharterError::Malformed { what: "no epoch" });
    }

    Ok(parts)
}
