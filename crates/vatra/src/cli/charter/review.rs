//! Review of a charter draft: what it changes, and which of its claims could not be verified.
//!
//! A review needs only the draft. If a node is selected, the draft is also compared with that node's charter,
//! certificates and logs, which the drafter cannot influence.

use serde_json::Value;
use vatra_model::MemberCode;
use vatra_model::certificate::{NodeCertificate, SignedCertificate};
use vatra_model::charter::{Charter, Revocation};
use vatra_node::config::{ConfigFile, decode_certificate};

use crate::cli::api::{Api, ApiError};
use crate::cli::status::{list, text};
use crate::cli::target::Target;
use crate::founding::charter_changes::{log_ends, revoked_nodes};
use crate::founding::{CharterDraft, current_charter};

/// Findings that a signer must see before signing a draft.
pub(super) struct Review {
    /// Verified certificates from the draft and from the selected node.
    pub(super) certificates: Vec<NodeCertificate>,
    pub(super) changes: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Certificates and logs that the selected node knows.
#[derive(Default)]
pub(super) struct Witness {
    /// Certificates, not yet verified.
    pub(super) certificates: Vec<SignedCertificate>,
    logs: Vec<Value>,
    /// Client of the node, if it has responded.
    api: Option<Api>,
    /// Reason why the node has not responded.
    failure: Option<String>,
}

impl Review {
    /// Reviews `draft`. A node that cannot be queried results in a warning.
    pub(super) fn of(draft: &CharterDraft, target: &Target) -> Review {
        let witness = if draft.revocations().is_empty() { Witness::default() } else { Witness::query(target) };
        let certificates = draft.verified_certificates(&witness.certificates);
        let mut warnings = Vec::from_iter(compare_previous(draft, target));
        warnings.extend(
            witness.failure.iter().map(|failure| {
                format!("the revocations were not compared with the logs of the selected node: {failure}")
            }),
        );
        for revocation in draft.revocations() {
            warnings.extend(check_owner(draft, revocation, &certificates));
            warnings.extend(witness.check_entries(revocation));
        }
        Review { changes: draft.changes(&certificates), certificates, warnings }
    }
}

impl Witness {
    /// Collects what the node selected by `--dir` or `--api` knows. Without these options, uses no network.
    pub(super) fn query(target: &Target) -> Witness {
        let mut witness = Witness::default();
        if let Some(file) = target.dir.as_deref().and_then(|dir| ConfigFile::read(dir).ok())
            && let Ok(identity) = file.identity()
        {
            let peers = file.peers(identity.certificate.certificate().key).unwrap_or_default();
            witness.certificates.extend(peers.into_iter().map(|peer| peer.certificate).chain([identity.certificate]));
        }
        if target.dir.is_some() || target.api.is_some() {
            witness.failure = witness.query_api(target).err().map(|error| format!("{error:#}"));
        }
        witness
    }

    fn query_api(&mut self, target: &Target) -> anyhow::Result<()> {
        let api = target.connect()?;
        let (logs, status) = (api.get("/api/v1/logs")?, api.get("/api/v1/status")?);
        self.certificates.extend(certificates_in(&logs, &status));
        (self.logs, self.api) = (list(&logs, "logs").to_vec(), Some(api));
        Ok(())
    }

    /// Returns warnings about stored entries that `revocation` retracts, and about last entries that are not stored.
    fn check_entries(&self, revocation: &Revocation) -> Vec<String> {
        let Some(api) = &self.api else { return Vec::new() };
        let (key, ends) = (revocation.key, log_ends(revocation));
        let applies = |log: &&Value| {
            text(log, "node") == key.to_string()
                && revocation.only_of.is_none_or(|member| text(log, "member") == member.as_str())
        };
        let retracted = self.logs.iter().filter(applies).map(|log| {
            let end = text(log, "log").parse().ok().and_then(|id| ends.get(&id));
            log["entries"].as_u64().unwrap_or(0).saturating_sub(end.map_or(0, |(seq, _)| seq.0.saturating_add(1)))
        });
        let mut warnings = match retracted.fold(0, u64::saturating_add) {
            0 => Vec::new(),
            count => vec![format!("this draft retracts {count} of the selected node's stored entries of key {key}")],
        };
        for (log, (seq, hash)) in &ends {
            let is_named = |head: &Value| text(&head["last"], "hash") == hash.to_string();
            let problem = match api.get(&format!("/api/v1/logs?log={log}&seq={seq}")) {
                Ok(stored) if list(&stored, "logs").iter().filter(applies).any(is_named) => continue,
                Ok(_) => "the selected node stores a different entry there".to_owned(),
                Err(ApiError::Problem(problem)) if problem.status == 404 => {
                    "the selected node stores no such entry".to_owned()
                }
                Err(error) => format!("it could not be checked: {error}"),
            };
            warnings.push(format!("the draft keeps log {log} of key {key} up to entry {seq}, but {problem}"));
        }
        warnings
    }
}

/// Returns the certificates in the responses of `GET /api/v1/logs` and `GET /api/v1/status`, without verifying them.
pub(super) fn certificates_in(logs: &Value, status: &Value) -> Vec<SignedCertificate> {
    let nodes = list(status, "members").iter().flat_map(|member| list(member, "nodes"));
    let holders = list(logs, "logs").iter().chain(nodes);
    holders.filter_map(|holder| decode_certificate(holder["certificate"].as_str()?).ok()).collect()
}

/// Returns a warning if the charter that the draft extends is not the current charter of the node in `--dir`.
fn compare_previous(draft: &CharterDraft, target: &Target) -> Option<String> {
    let installed = match current_charter(target.dir.as_deref()?) {
        Ok(installed) => installed,
        // A node has no charter until its federation is founded.
        Err(_) if draft.previous().is_none() => return None,
        Err(error) => return Some(format!("the draft was not compared with the charter of the node: {error:#}")),
    };
    let problem = match draft.previous() {
        Some(previous) if previous.hash() == installed.hash() => return None,
        Some(previous) if previous.founding_hash() == installed.founding_hash() => {
            format!("extends a version of epoch {} that is not the current epoch of the node", previous.current().epoch)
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
fn check_owner(draft: &CharterDraft, revocation: &Revocation, certificates: &[NodeCertificate]) -> Vec<String> {
    let (key, nodes) = (revocation.key, revoked_nodes(revocation, certificates));
    // This revocation is already in effect, with the signature of the only member that it affects.
    let own = draft.previous().map(Charter::own_revocations_for_epoch).unwrap_or_default();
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
    if !revocation.name.is_empty() && !nodes.contains(&revocation.name) {
        warnings
            .push(format!("the draft describes key {key} with a name that no certificate confirms; ignore that name"));
    }
    warnings
}
