//! Review of a charter draft: what it changes, and which of its claims could not be verified.
//!
//! A review needs only the draft. If a node is selected, the draft is also compared with that node's charter,
//! certificates and logs, which the drafter cannot influence.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use vatra_api_types::routes::ReadStatus;
use vatra_api_types::{LogStatement, Status};
use vatra_config::{ConfigFile, decode_certificate};
use vatra_founding::CharterDraft;
use vatra_founding::charter_changes::{abbreviate, revoked_nodes};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{Charter, CharterEpoch, Cutoff, PinnedEntry, Revocation};
use vatra_protocol::erasure::ChangeRef;
use vatra_protocol::{MemberCode, NodeKey, WallMs};

use super::heads::{ListedLog, end_after};
use super::holder::selected_charter;
use super::impact::{self, CATCH_UP_TIMEOUT, Voided};
use crate::cli::api::Api;
use crate::cli::target::Target;

/// Findings that a signer must see before signing a draft.
pub(super) struct Review {
    /// Verified certificates from the draft and from the selected node.
    pub(super) certificates: Vec<NodeCertificate>,
    pub(super) changes: Vec<String>,
    /// Descriptions of the selected node's erasures and checkpoints that the draft's cutoffs keep.
    pub(super) statements: Vec<String>,
    /// What the draft's cutoffs void on the selected node, if it has responded.
    pub(super) voided: Option<Voided>,
    pub(super) warnings: Vec<String>,
}

/// Certificates and logs that the selected node knows.
#[derive(Default)]
pub(super) struct Witness {
    /// Certificates, not yet verified.
    pub(super) certificates: Vec<SignedCertificate>,
    pub(super) logs: Vec<ListedLog>,
    /// Client of the node, if it has responded.
    api: Option<Api>,
    /// Reason why the node has not responded.
    pub(super) failure: Option<String>,
}

impl Review {
    /// Reviews `draft`. A node that cannot be queried results in a warning.
    pub(super) fn of(draft: &CharterDraft, target: &Target) -> Review {
        let epoch = draft.epoch();
        let has_cutoffs = !(epoch.revocations.is_empty() && epoch.cutoffs.is_empty());
        let mut witness = if has_cutoffs {
            Witness::query(target)
        } else {
            Witness::default()
        };
        let certificates = draft.verified_certificates(&witness.certificates);
        let mut warnings = Vec::from_iter(compare_previous(draft, target));
        warnings.extend(check_member_cutoffs(draft, &epoch, target));
        warnings.extend(super::erase::review(&epoch, target));
        warnings.extend(
            epoch
                .revocations
                .iter()
                .flat_map(|revocation| check_owner(draft, revocation, &certificates)),
        );

        let changes = draft.changes(&certificates);
        let mut review = Review {
            certificates,
            changes,
            statements: Vec::new(),
            voided: None,
            warnings,
        };

        let failure = witness
            .compare(draft, &mut review)
            .err()
            .map(|error| format!("{error:#}"))
            .or(witness.failure);
        let not_compared = |failure| {
            format!("the cuts were not compared with the logs of the selected node: {failure}")
        };
        review.warnings.extend(failure.map(not_compared));
        review
    }
}

impl Witness {
    /// Collects what the node selected by `--dir` or `--api` knows. Without these options, uses no network.
    pub(super) fn query(target: &Target) -> Witness {
        let mut witness = Witness::default();
        if let Some(file) = target
            .dir
            .as_deref()
            .and_then(|dir| ConfigFile::read(dir).ok())
            && let Ok(identity) = file.identity()
        {
            let peers = file
                .peers(identity.certificate.certificate().key)
                .unwrap_or_default();
            witness.certificates.extend(
                peers
                    .into_iter()
                    .map(|peer| peer.certificate)
                    .chain([identity.certificate]),
            );
        }

        if target.is_selected() {
            witness.failure = witness
                .query_api(target)
                .err()
                .map(|error| format!("{error:#}"));
        }

        witness
    }

    fn query_api(&mut self, target: &Target) -> anyhow::Result<()> {
        let api = target.connect()?;
        let logs = ListedLog::list(&api)?;
        let status = api.call(ReadStatus {})?.status;
        self.certificates.extend(certificates_in(&logs, &status));
        self.logs = logs;

        self.api = Some(api);
        Ok(())
    }

    /// Adds to `review` what the draft's cutoffs keep and void of the node's logs.
    fn compare(&mut self, draft: &CharterDraft, review: &mut Review) -> anyhow::Result<()> {
        let (Some(api), Some(previous)) = (&self.api, draft.previous()) else {
            return Ok(());
        };
        let next = previous.preview(draft.to_sign()?)?;

        let epoch = next.current();
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        for key in self.ended_keys(epoch) {
            let members = impact::wait_for_catch_up(api, key, deadline)?;
            let warnings = impact::unconfirmed_warnings(&members, &format!("key {key}"));
            review.warnings.extend(warnings);
        }
        self.logs = ListedLog::list(api)?;

        let mut voided = Voided::default();
        let mut retracted: BTreeMap<NodeKey, u64> = BTreeMap::new();
        for log in &self.logs {
            let id = log.head.log;
            let writer = log.writer();
            let is_revoked = epoch
                .revocations
                .iter()
                .any(|revocation| revocation.key == writer.key);
            let is_affected = is_revoked
                || epoch
                    .cutoffs
                    .iter()
                    .any(|cutoff| cutoff.member == writer.member);
            if !is_affected {
                continue;
            }
            let Some(end) = next.log_end(writer, &id) else {
                continue;
            };

            let entries = voided.add(api, &log.head, &end)?;
            if entries > 0 {
                *retracted.entry(writer.key).or_default() += entries;
            }
            review
                .warnings
                .extend(impact::branch_warning(&log.head, &end));
            review
                .warnings
                .extend(impact::withheld_warning(&log.head, &end));
            review_statements(log, &next, review);
        }

        review.warnings.extend(voided.warnings(api));
        review.voided = Some(voided);

        for (key, count) in retracted {
            review.warnings.push(format!(
                "this draft retracts {count} of the selected node's stored entries of key {key}"
            ));
        }

        self.review_cut_ends(api, epoch, review)
    }

    /// Returns the known node keys whose logs `epoch` ends.
    fn ended_keys(&self, epoch: &CharterEpoch) -> BTreeSet<NodeKey> {
        let mut ended = BTreeSet::from_iter(epoch.revocations.iter().map(|revoked| revoked.key));
        for cutoff in &epoch.cutoffs {
            let nodes = self.certificates.iter().filter(|node| {
                node.certificate().member == cutoff.member && !cutoff.trusted.contains(node)
            });
            ended.extend(nodes.map(|node| node.certificate().key));
        }

        ended
    }

    /// Warns about each cutoff in `epoch` whose last valid entries the selected node cannot confirm.
    fn review_cut_ends(
        &self,
        api: &Api,
        epoch: &CharterEpoch,
        review: &mut Review,
    ) -> anyhow::Result<()> {
        for Revocation { key, cutoff, .. } in &epoch.revocations {
            let warning = self.check_ends(api, cutoff, &format!("key {key}"))?;
            review.warnings.extend(warning);
        }

        for cutoff in &epoch.cutoffs {
            let warning = self.check_ends(api, &cutoff.cutoff, cutoff.member.as_str())?;
            review.warnings.extend(warning);
        }

        Ok(())
    }

    /// Returns a warning if the node does not store all the pinned entries of `cutoff`, the cutoff of `subject`.
    fn check_ends(
        &self,
        api: &Api,
        cutoff: &Cutoff,
        subject: &str,
    ) -> anyhow::Result<Option<String>> {
        let stored = BTreeMap::from_iter(self.logs.iter().map(|log| (log.head.log, log.stored())));

        let mut unknown = Vec::new();
        for (log, end) in &cutoff.logs {
            for &PinnedEntry { seq, hash } in end.pins() {
                let is_stored = match stored.get(log) {
                    None => false,
                    Some(stored) if stored.is_pinned(seq) || !stored.contains(seq) => {
                        stored.covers(seq, hash)
                    }
                    Some(_) => match end_after(api, *log, seq) {
                        Err(error) if error.status() == Some(404) => false,
                        found => found?.last() == Some((seq, hash)),
                    },
                };

                // The first one suffices, and a forked log can have thousands.
                if !is_stored {
                    unknown.push(format!("log {log} of {subject} up to entry {seq}"));
                    break;
                }
            }
        }

        if unknown.is_empty() {
            return Ok(None);
        }

        Ok(Some(format!(
            "the draft keeps {}, but the selected node stores no such entry",
            abbreviate(unknown.into_iter())
        )))
    }
}

/// Adds to `review` which statements in `log` become valid, remain valid or become void under the charter `next`.
fn review_statements(log: &ListedLog, next: &Charter, review: &mut Review) {
    let node = log.certificate.certificate();
    let describe = |statement: &LogStatement| {
        format!(
            "{} {} by {} of {}",
            statement.kind.as_str(),
            statement.id,
            node.node,
            node.member
        )
    };
    let is_valid = |statement: &LogStatement| {
        let location = ChangeRef {
            log: log.head.log,
            seq: statement.seq,
            index: 0,
            id: statement.id,
            key: None,
            written: WallMs(0),
        };
        next.is_statement_valid(log.writer(), &location)
    };

    for statement in &log.head.void_statements {
        if is_valid(statement) {
            review
                .statements
                .push(format!("{} BECOMES VALID", describe(statement)));
        }
    }

    for statement in &log.head.statements {
        let subject = describe(statement);
        if is_valid(statement) {
            review.statements.push(format!("{subject} remains valid"));
        } else if statement.deleted {
            review.warnings.push(format!(
                        "this draft voids {subject}, whose records are already deleted, which leaves a gap in the \
                         member's log; if the statement is genuine, create a new draft"
                    ));
        } else {
            review.warnings.push(format!(
                "this draft voids {subject}, which restores what it removed"
            ));
        }
    }
}

/// Returns warnings about member cutoffs that keep nothing for lack of log heads, or that make a revocation lapse.
fn check_member_cutoffs(
    draft: &CharterDraft,
    epoch: &CharterEpoch,
    target: &Target,
) -> Vec<String> {
    let Some(previous) = draft.previous() else {
        return Vec::new();
    };
    if epoch.cutoffs.is_empty() {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    if !draft.has_heads() {
        for member in epoch.members_to_cut_off(previous.current()) {
            warnings.push(format!(
                "ALL RECORDS OF {member} ARE RETRACTED, because the draft records no log heads; to keep them, do not sign it, \
                 and create a new draft with `vatra charter new --dir DIR`"
));
        }
    }

    let mut installed = None;
    if target.is_selected() {
        installed = selected_charter(target).ok();
    }

    let root = |epoch: &CharterEpoch, member| epoch.member(member).map(|listed| listed.root);
    for own in installed.iter().flat_map(Charter::own_revocations) {
        let member = own.member;
        let key = own.revocation.key;
        if root(previous.current(), member) == root(epoch, member) {
            continue;
        }

        let is_included = epoch
            .revocations
            .iter()
            .any(|listed| listed.scope() == (key, Some(member)));
        warnings.push(if is_included && previous.own_revocations().contains(own) {
            format!(
                "the root key of {member} that this draft retires has revoked key {key}, and the draft makes that \
                 permanent; if a thief signed it, delete its [[revoked]] section from the draft"
            )
        } else {
            format!(
                "the draft does not include the revocation of key {key} by {member}, which lapses with its root key; \
                 if it is genuine, create a new draft"
            )
        });
    }
    warnings
}

/// Returns the certificates of the logs' writers and of the nodes in `status`, without verifying them.
pub(super) fn certificates_in(logs: &[ListedLog], status: &Status) -> Vec<SignedCertificate> {
    let nodes = status.members.iter().flat_map(|member| &member.nodes);
    let of_nodes = nodes.filter_map(|node| decode_certificate(node.certificate.as_deref()?).ok());
    logs.iter()
        .map(|log| log.certificate.clone())
        .chain(of_nodes)
        .collect()
}

/// Returns a warning if the charter that the draft extends is not the current charter of the selected node.
fn compare_previous(draft: &CharterDraft, target: &Target) -> Option<String> {
    if !target.is_selected() {
        return None;
    }

    let installed = match selected_charter(target) {
        Ok(installed) => installed,
        // A node has no charter until its federation is founded.
        Err(_) if draft.previous().is_none() => return None,
        Err(error) => {
            return Some(format!(
                "the draft was not compared with the charter of the node: {error:#}"
            ));
        }
    };

    let problem = match draft.previous() {
        Some(previous) if previous.hash() == installed.hash() => return None,
        Some(previous) if previous.founding_hash() == installed.founding_hash() => {
            format!(
                "extends a version of epoch {} that is not the current epoch of the node",
                previous.current().epoch
            )
        }
        _ => "belongs to ANOTHER FEDERATION than the node".to_owned(),
    };
    Some(format!(
        "the draft {problem}, which has epoch {} with hash {}; the listed changes are not relative to that epoch",
        installed.current().epoch,
        hex::encode(installed.hash())
    ))
}

/// Returns warnings if the owner of a revoked key is uncertain, or is not the one that the draft names.
fn check_owner(
    draft: &CharterDraft,
    revocation: &Revocation,
    certificates: &[NodeCertificate],
) -> Vec<String> {
    let key = revocation.key;
    let nodes = revoked_nodes(revocation, certificates);

    // This revocation is already in effect, with the signature of the only member that it affects.
    let own = draft
        .previous()
        .map(Charter::own_revocations_for_epoch)
        .unwrap_or_default();
    if own.contains(revocation) {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    match revocation.only_of {
        None => {
            let members: Vec<MemberCode> = draft.members().iter().map(|member| member.code).collect();
            warnings.push(format!(
                "CANNOT VERIFY WHO LOSES KEY {key}: the revocation is permanent and is not limited to one member; \
                 before you sign, check it against a running node with --dir DIR, or ask {} whether the key is theirs",
                super::codes(&members)
            ));
        }
        Some(member) if nodes.is_empty() => warnings.push(format!(
            "CANNOT VERIFY WHICH NODE OF {member} HAS KEY {key}: no such certificate is known; before you sign, check \
             it against a running node with --dir DIR, or ask {member}"
        )),
        Some(_) => {}
    }

    let name = &revocation.name;
    if !name.is_empty() && !nodes.iter().any(|node| node == name) {
        warnings
            .push(format!("the draft describes key {key} with a name that no certificate confirms; ignore that name"));
    }

    warnings
}
