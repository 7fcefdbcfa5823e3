//! Human-readable differences between charter epochs, for review before signing.
//!
//! The drafter is not trusted. Descriptions derive from the signed fields and from verified certificates, and free text
//! is quoted. Structs are destructured exhaustively, so that a new signed field cannot be left out.

use std::collections::BTreeMap;

use vatra_model::certificate::NodeCertificate;
use vatra_model::charter::{CharterEpoch, CharterMember, Retention, Revocation};
use vatra_model::{EntryHash, LogId, Seq};

use super::fingerprint_of;

/// Returns one line per change from `before` to `after`, starting with member changes in code order.
///
/// For the first epoch, lists everything that it defines. `certificates` must have been verified.
pub(crate) fn changes(
    before: Option<&CharterEpoch>,
    after: &CharterEpoch,
    certificates: &[NodeCertificate],
) -> Vec<String> {
    // The number and the previous hash are not chosen by the drafter: they follow from `before`.
    let CharterEpoch { epoch: _, previous: _, federation, members, revocations, groups, retention } = after;
    let mut changes = Vec::new();
    if let Some(before) = before.filter(|before| before.federation != *federation) {
        changes.push(format!("the federation is renamed from {:?} to {federation:?}", before.federation));
    }
    for member in members {
        match before.and_then(|before| before.member(member.code)) {
            None => changes.push(describe_new_member(member)),
            Some(previous) => changes.extend(member_changes(previous, member)),
        }
    }
    if let Some(before) = before {
        for member in before.members.iter().filter(|member| after.member(member.code).is_none()) {
            changes.push(format!("{} leaves: {:?}; its published records remain", member.code, member.name));
        }
        if threshold(before) != threshold(after) {
            changes.push(format!("later epochs need {} instead of {}", threshold(after), threshold(before)));
        }
        let removed = before.groups.keys().filter(|name| !groups.contains_key(*name));
        changes.extend(removed.map(|name| format!("group @{} is removed", name.escape_debug())));
    }
    for (name, members) in groups {
        let shown = name.escape_debug();
        match before.and_then(|before| before.groups.get(name)) {
            None => changes.push(format!("group @{shown} is set to {members}")),
            Some(previous) if previous == members => {}
            Some(previous) => changes.push(format!("group @{shown} is set to {members} (was {previous})")),
        }
    }
    let previous = before.and_then(|before| before.retention.as_ref());
    if previous != retention.as_ref() {
        let (new, old) = (describe_retention(retention.as_ref()), describe_retention(previous));
        changes.push(format!("{new} (until now, {old})"));
    }
    changes.extend(revocations.iter().map(|revocation| describe_revocation(revocation, certificates)));
    changes
}

/// Describes the majority that must sign the epoch after `epoch`.
fn threshold(epoch: &CharterEpoch) -> String {
    let voters = epoch.full_members().count();
    format!("{} of {voters} signatures", voters / 2 + 1)
}

fn describe_new_member(member: &CharterMember) -> String {
    // The fingerprint covers both keys.
    let CharterMember { code, name, role, root: _, sealing: _, addresses } = member;
    let (role, fingerprint) = (role.as_str(), fingerprint_of(member));
    format!("{code} joins as {role}: {name:?}; fingerprint {fingerprint}; initial addresses {addresses:?}")
}

fn member_changes(before: &CharterMember, after: &CharterMember) -> Vec<String> {
    let CharterMember { code, name, role, root, sealing, addresses } = after;
    let fingerprints = format!("fingerprint {} (was {})", fingerprint_of(after), fingerprint_of(before));
    let mut changes = Vec::new();
    if before.role != *role {
        changes.push(format!("{code} becomes {} instead of {}", role.as_str(), before.role.as_str()));
    }
    if before.root != *root {
        changes.push(format!(
            "{code} has a new root key, whose holder signs for {code} and must certify its nodes again; {fingerprints}"
        ));
    }
    if before.sealing != *sealing {
        changes.push(format!(
            "{code} has a new sealing key, whose holder reads the records sealed to {code}; {fingerprints}"
        ));
    }
    if before.name != *name {
        changes.push(format!("{code} is renamed to {name:?} (was {:?})", before.name));
    }
    if before.addresses != *addresses {
        changes.push(format!("{code} has new initial addresses: {addresses:?} (were {:?})", before.addresses));
    }
    changes
}

/// Returns the names, such as `lt-2 of LT`, of the nodes in `certificates` to which `revocation` applies.
///
/// There can be several, because nothing prevents a member from certifying the key of another member's node.
pub(crate) fn revoked_nodes(revocation: &Revocation, certificates: &[NodeCertificate]) -> Vec<String> {
    let applies = |node: &&NodeCertificate| {
        node.key == revocation.key && revocation.only_of.is_none_or(|member| member == node.member)
    };
    let mut names: Vec<String> =
        certificates.iter().filter(applies).map(|node| format!("{} of {}", node.node, node.member)).collect();
    names.sort();
    names.dedup();
    names
}

/// Returns the last valid entry of each log that `revocation` lists. As on a node, the last mention of a log counts.
pub(crate) fn log_ends(revocation: &Revocation) -> BTreeMap<LogId, (Seq, EntryHash)> {
    revocation.last_valid.iter().map(|(log, seq, hash)| (*log, (*seq, *hash))).collect()
}

/// Describes whose key is revoked and which entries are exempt. `certificates` must have been verified.
pub(crate) fn describe_revocation(revocation: &Revocation, certificates: &[NodeCertificate]) -> String {
    // The name has no effect, and the drafter can put any text in it.
    let Revocation { key, name: _, only_of, last_valid: _ } = revocation;
    let nodes = revoked_nodes(revocation, certificates).join(" and ");
    let subject = match (only_of, nodes.is_empty()) {
        (Some(_), false) => format!("{nodes} (key {key}) is revoked"),
        (Some(member), true) => format!("a node of {member} whose name is unknown (key {key}) is revoked"),
        (None, false) => format!("{nodes} (key {key}) is revoked, and so is ANY OTHER MEMBER'S node with this key"),
        (None, true) => format!("an UNKNOWN node, which may belong to ANY MEMBER (key {key}), is revoked"),
    };
    let kept: Vec<String> =
        log_ends(revocation).iter().map(|(log, (seq, _))| format!("0 to {seq} of log {log}")).collect();
    let except = if kept.is_empty() { String::new() } else { format!(", except entries {}", kept.join(", ")) };
    format!("{subject}: all of its entries are retracted{except}")
}

/// Describes a retention policy.
pub(crate) fn describe_retention(retention: Option<&Retention>) -> String {
    let Some(Retention { seconds, waived }) = retention else {
        return "closed and expired alerts are kept indefinitely".to_owned();
    };
    let time = match *seconds {
        seconds if seconds % 86_400 == 0 => format!("{}d", seconds / 86_400),
        seconds => humantime::format_duration(std::time::Duration::from_secs(seconds.into())).to_string(),
    };
    let waived = String::from_iter(waived.iter().map(|member| format!("; pruning does not wait for {member}")));
    format!("closed and expired alerts are deleted on all nodes after {time}{waived}")
}
