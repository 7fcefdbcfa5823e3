//! Terms of membership, and the validity of logs and statements under the charter's cutoffs (docs/design/trust.md).
//!
//! Each [`MemberCutoff`] ends a term of its member and starts the next one. A log belongs to the term that its incarnation
//! names. The log id covers the incarnation, so a relay cannot move a log to another term.

use std::collections::BTreeMap;

use super::{
    AdmitError, Charter, CharterEpoch, CharterError, Cutoff, LogEnd, MemberCutoff, MemberRole,
};
use crate::certificate::{NodeCertificate, SignedCertificate};
use crate::erasure::ChangeRef;
use crate::ids::{Incarnation, LogId, MemberCode, NodeKey, RootKey};

/// Number of random bits in an incarnation of a term other than 0. The term and [`TERM_MARKER`] precede them.
const RANDOM_BITS: u32 = 42;
/// Number of bits of the term, which is less than the number of epochs.
const TERM_BITS: u32 = 10;
/// The top 12 bits of an incarnation of a term other than 0.
const TERM_MARKER: u64 = 0xfff;

const _: () = assert!(super::CHARTER_EPOCHS_MAX <= 1 << TERM_BITS);

/// The writer of a log, as far as it determines which cutoffs apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    /// Member that certified the node.
    pub member: MemberCode,
    /// Key of the node.
    pub key: NodeKey,
    /// Term of the member in which the log was opened.
    pub term: u16,
}

/// The terms of every member that any epoch lists, oldest first.
pub(super) type Terms = BTreeMap<MemberCode, Vec<Term>>;

/// The epochs between two cutoffs of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Term {
    /// The member's root key, or `None` if no epoch of the term lists the member.
    root: Option<RootKey>,
    /// Certificates that an earlier root key signed and that remain admitted.
    trusted: Vec<SignedCertificate>,
    /// Whether any epoch of the term lists the member as a full member.
    is_full_member: bool,
    /// Index of the epoch whose cutoff ends the term.
    ended_by: Option<usize>,
    /// Index of the last epoch that extends that cutoff.
    extended_by: Option<usize>,
}

impl Incarnation {
    /// Builds an incarnation of `term` from a random number.
    #[must_use]
    pub fn in_term(random: u64, term: u16) -> Incarnation {
        match term {
            0 if Incarnation(random).term() == 0 => Incarnation(random),
            0 => Incarnation(random >> 1),
            _ => {
                let prefix = (TERM_MARKER << TERM_BITS) | u64::from(term);
                Incarnation((prefix << RANDOM_BITS) | (random % (1 << RANDOM_BITS)))
            }
        }
    }

    /// Returns the term of its member in which the incarnation was opened.
    #[must_use]
    pub fn term(self) -> u16 {
        let prefix = self.0 >> RANDOM_BITS;
        u16::try_from(prefix.saturating_sub(TERM_MARKER << TERM_BITS)).expect("a term has 10 bits")
    }
}

impl Writer {
    /// Returns the writer of the log that `node` opened in `incarnation`.
    #[must_use]
    pub fn new(node: &NodeCertificate, incarnation: Incarnation) -> Writer {
        Writer {
            member: node.member,
            key: node.key,
            term: incarnation.term(),
        }
    }
}

impl CharterEpoch {
    /// Returns the members for which this epoch must state a cutoff, in code order: those that it removes, demotes to
    /// observer or gives a new root key.
    #[must_use]
    pub fn members_to_cut_off(&self, previous: &CharterEpoch) -> Vec<MemberCode> {
        let cutoff = previous.members.iter().filter(|old| {
            self.member(old.code).is_none_or(|new| new.root != old.root)
                || self.demotes(previous, old.code)
        });
        cutoff.map(|member| member.code).collect()
    }

    /// Returns whether this epoch's cutoff of `member` may list trusted nodes, because it only replaces the root key.
    #[must_use]
    pub fn may_trust_nodes(&self, previous: &CharterEpoch, member: MemberCode) -> bool {
        self.member(member).is_some() && !self.demotes(previous, member)
    }

    /// Returns whether this epoch lists `member` as a full member.
    #[must_use]
    pub fn is_full_member(&self, member: MemberCode) -> bool {
        self.member(member)
            .is_some_and(|listed| listed.role == MemberRole::Member)
    }

    fn demotes(&self, previous: &CharterEpoch, member: MemberCode) -> bool {
        previous.is_full_member(member) && !self.is_full_member(member)
    }
}

impl Charter {
    /// Returns the current term of `member`, which is the number of its cutoffs so far.
    #[must_use]
    pub fn term(&self, member: MemberCode) -> u16 {
        u16::try_from(self.terms_of(member).len().saturating_sub(1))
            .expect("there are fewer terms than epochs")
    }

    /// Checks that the root key of the member in `term` signed `certificate`, or that the term trusts it.
    ///
    /// # Errors
    /// Returns an [`AdmitError`] if the member is not listed in such a term, or if the certificate is not valid in it.
    pub fn admit_in_term(
        &self,
        certificate: &SignedCertificate,
        term: u16,
    ) -> Result<(), AdmitError> {
        let member = certificate.certificate().member;
        match self.terms_of(member).get(usize::from(term)) {
            Some(term) if term.trusted.contains(certificate) => Ok(()),
            Some(Term {
                root: Some(root), ..
            }) => Ok(certificate.verify(root)?),
            _ => Err(AdmitError::UnknownMember(member)),
        }
    }

    /// Returns the member cutoff that ends the logs of `writer`: the first since their term that does not trust its key.
    #[must_use]
    pub fn member_cutoff(&self, writer: Writer) -> Option<&MemberCutoff> {
        let terms = self.terms_of(writer.member).iter().skip(writer.term.into());
        terms
            .filter_map(|term| self.cutoff_of_term(writer.member, term))
            .find(|cutoff| {
                cutoff
                    .trusted
                    .iter()
                    .all(|node| node.certificate().key != writer.key)
            })
    }

    /// Returns the cutoff with which `member` last lost its right to write, unless it is a full member again.
    ///
    /// The next epoch may extend this cutoff (docs/design/trust.md).
    #[must_use]
    pub fn departure_cutoff(&self, member: MemberCode) -> Option<&MemberCutoff> {
        self.cutoff_of_term(
            member,
            self.terms_of(member)
                .iter()
                .rfind(|term| term.is_full_member)?,
        )
    }

    fn cutoff_of_term(&self, member: MemberCode, term: &Term) -> Option<&MemberCutoff> {
        self.epochs[term.extended_by.or(term.ended_by)?]
            .epoch
            .cutoffs
            .iter()
            .find(|cutoff| cutoff.member == member)
    }

    /// Returns the end of a log of `writer`: what all applicable cutoffs keep, or `None` if there is none.
    #[must_use]
    pub fn log_end(&self, writer: Writer, log: &LogId) -> Option<LogEnd> {
        self.cutoffs_of(writer)
            .map(|cutoff| cutoff.end_of(log))
            .reduce(|ours, theirs| ours.intersection(&theirs))
    }

    /// Returns whether the erasure or checkpoint at `statement`, in a log of `writer`, is valid.
    ///
    /// It is valid if every cutoff that applies to the log reaches its entry and lists its id.
    #[must_use]
    pub fn is_statement_valid(&self, writer: Writer, statement: &ChangeRef) -> bool {
        self.cutoffs_of(writer).all(|cutoff| {
            cutoff.statements.contains(&statement.id)
                && cutoff
                    .logs
                    .get(&statement.log)
                    .is_some_and(|end| end.contains(statement.seq))
        })
    }

    /// Returns whether any epoch has removed `member` or demoted it to observer.
    #[must_use]
    pub fn has_ever_left(&self, member: MemberCode) -> bool {
        let mut ends = self
            .terms_of(member)
            .iter()
            .filter_map(|term| term.ended_by);
        ends.any(|index| !self.epochs[index].epoch.is_full_member(member))
    }

    /// Returns whether a record that `owner` created in `term` has lost all its writers: some later epoch does not list
    /// the owner, and lists none of `writers` as a full member. Readmission does not change the result.
    #[must_use]
    pub fn is_orphaned(&self, owner: MemberCode, term: u16, writers: &[MemberCode]) -> bool {
        let Some(first) = self
            .terms_of(owner)
            .get(usize::from(term))
            .and_then(|term| term.ended_by)
        else {
            return false;
        };

        self.epochs[first..]
            .iter()
            .map(|signed| &signed.epoch)
            .any(|epoch| {
                epoch.member(owner).is_none()
                    && writers.iter().all(|writer| !epoch.is_full_member(*writer))
            })
    }

    fn terms_of(&self, member: MemberCode) -> &[Term] {
        self.terms.get(&member).map_or(&[], Vec::as_slice)
    }

    /// Returns every cutoff that applies to the logs of `writer`.
    fn cutoffs_of(&self, writer: Writer) -> impl Iterator<Item = &Cutoff> {
        static NOTHING: Cutoff = Cutoff {
            logs: BTreeMap::new(),
            statements: std::collections::BTreeSet::new(),
        };

        // A demoted member must not write in the term that its demotion starts. `log_role` covers the first term.
        let term = self.terms_of(writer.member).get(usize::from(writer.term));
        let is_observer = writer.term > 0 && term.is_none_or(|term| !term.is_full_member);
        self.revocation_cutoffs(writer.member, writer.key)
            .chain(self.member_cutoff(writer).map(|cutoff| &cutoff.cutoff))
            .chain(is_observer.then_some(&NOTHING))
    }

    /// Checks that `next` states the cutoffs that its changes require, that any other cutoff extends a departure cutoff, and that
    /// only admitted nodes are trusted.
    pub(super) fn check_cutoffs(&self, next: &CharterEpoch) -> Result<(), CharterError> {
        let rule = |problem: String| {
            Err(CharterError::Rule {
                epoch: next.epoch,
                problem,
            })
        };

        let required = next.members_to_cut_off(self.current());
        let is_stated =
            |member: &MemberCode| next.cutoffs.iter().any(|cutoff| cutoff.member == *member);
        if !required.iter().all(is_stated) || !next.cutoffs.is_sorted_by(|a, b| a.member < b.member)
        {
            return rule(
                "there must be one cut, in code order, for each member that is removed, demoted or given a new root key"
                    .into(),
            );
        }

        for MemberCutoff {
            member,
            trusted,
            cutoff,
        } in next
            .cutoffs
            .iter()
            .filter(|cutoff| !required.contains(&cutoff.member))
        {
            if !trusted.is_empty()
                || self
                    .departure_cutoff(*member)
                    .is_none_or(|earlier| !earlier.cutoff.is_within(cutoff))
            {
                return rule(format!(
                    "the cut of {member} does not extend a cut that removed or demoted it"
                ));
            }
        }

        for MemberCutoff {
            member, trusted, ..
        } in &next.cutoffs
        {
            if !trusted.is_empty() && !next.may_trust_nodes(self.current(), *member) {
                return rule(format!(
                    "{member} loses its right to write, so none of its nodes can remain trusted"
                ));
            }

            let is_admitted = |node: &SignedCertificate| {
                node.certificate().member == *member
                    && self.admit_in_term(node, self.term(*member)).is_ok()
            };
            if !trusted.iter().all(is_admitted) {
                return rule(format!(
                    "a trusted node of {member} has no valid certificate in the previous epoch"
                ));
            }
        }

        Ok(())
    }

    /// Updates the terms with the newest epoch.
    pub(super) fn index_terms(&mut self) {
        let index = self.epochs.len() - 1;
        let epoch = &self.epochs[index].epoch;
        let ended = index
            .checked_sub(1)
            .map(|previous| epoch.members_to_cut_off(&self.epochs[previous].epoch));
        for cutoff in &epoch.cutoffs {
            let terms = self.terms.entry(cutoff.member).or_default();
            if ended
                .as_ref()
                .is_some_and(|ended| ended.contains(&cutoff.member))
            {
                if let Some(term) = terms.last_mut() {
                    term.ended_by = Some(index);
                }
                terms.push(Term {
                    trusted: cutoff.trusted.clone(),
                    ..Term::default()
                });
            } else if let Some(term) = terms.iter_mut().rfind(|term| term.is_full_member) {
                term.extended_by = Some(index);
            }
        }

        for member in &epoch.members {
            let terms = self
                .terms
                .entry(member.code)
                .or_insert_with(|| vec![Term::default()]);
            let Some((term, earlier)) = terms.split_last_mut() else {
                continue;
            };
            term.root = Some(member.root);
            term.is_full_member |= member.role == MemberRole::Member;

            // A demotion or a readmission with the same root key admits the same nodes as before.
            if let Some(previous) = earlier.last().filter(|previous| previous.root == term.root) {
                term.trusted.clone_from(&previous.trusted);
            }
        }
    }
}
