//! Human-readable differences between charter epochs, for review before signing.
//!
//! The drafter is not trusted. Descriptions derive from the signed fields and from verified certificates, and free text
//! is quoted. Structs are destructured exhaustively, so that a new signed field cannot be left out.

use vatra_config::retirement;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::{
    CharterEpoch, CharterMember, Cutoff, MemberCutoff, Quota, Retention, Revocation, format_bytes,
};

use super::fingerprint_of;

/// Maximum number of logs or statements that a description of a cutoff names. `--json` lists all of them.
const ITEMS_SHOWN_MAX: usize = 16;

/// Returns one line per change from `before` to `after`, starting with member changes in code order.
///
/// For the first epoch, lists everything that it defines. `certificates` must have been verified.
pub(crate) fn changes(
    before: Option<&CharterEpoch>,
    after: &CharterEpoch,
    certificates: &[NodeCertificate],
) -> Vec<String> {
    // The number and the previous hash are not chosen by the drafter: they follow from `before`.
    let CharterEpoch {
        epoch: _,
        previous: _,
        federation,
        members: _,
        revocations,
        cutoffs: _,
        groups: _,
        retention,
        grace_seconds,
        quota,
        erasures,
        extensions,
    } = after;

    let mut changes = Vec::new();
    if let Some(before) = before
        && before.federation != *federation
    {
        changes.push(format!(
            "the federation is renamed from {:?} to {federation:?}",
            before.federation
        ));
    }
    changes.extend(membership_changes(before, after));
    changes.extend(group_changes(before, after));

    let old_retention = before.and_then(|before| before.retention.as_ref());
    if old_retention != retention.as_ref() {
        let new = describe_retention(retention.as_ref());
        let old = describe_retention(old_retention);
        changes.push(format!("{new} (until now, {old})"));
    }

    let old_grace = before.and_then(|before| before.grace_seconds);
    if old_grace != *grace_seconds {
        let new = describe_grace(*grace_seconds);
        let old = describe_grace(old_grace);
        changes.push(format!("{new} (until now, {old})"));
    }

    let old_quota = before.map_or(Quota::DEFAULT, |before| before.quota);
    if old_quota != *quota {
        let new = describe_quota(quota);
        let old = describe_quota(&old_quota);
        changes.push(format!("{new} (until now, {old})"));
    }

    for (member, erased) in erasures {
        changes.push(format!(
            "{} changes of the former member {member} are erased",
            erased.len()
        ));
    }
    if before.map_or(!extensions.is_empty(), |before| {
        before.extensions != *extensions
    }) {
        changes.push("settings that this version does not know are changed".to_owned());
    }

    for revocation in revocations {
        changes.push(describe_revocation(revocation, certificates));
    }
    if let Some(before) = before {
        changes.extend(describe_cutoffs(before, after));
    }

    changes
}

/// Describes the members that join, change or leave, and the resulting change of the signature threshold.
fn membership_changes(before: Option<&CharterEpoch>, after: &CharterEpoch) -> Vec<String> {
    let mut changes = Vec::new();
    for member in &after.members {
        match before.and_then(|before| before.member(member.code)) {
            None => changes.push(describe_new_member(member)),
            Some(previous) => changes.extend(member_changes(previous, member)),
        }
    }

    let Some(before) = before else {
        return changes;
    };
    for member in &before.members {
        if after.member(member.code).is_none() {
            changes.push(format!(
                "{} leaves: {:?}; its active alerts and contacts end, unless they have another writer",
                member.code, member.name
            ));
        }
    }

    if threshold(before) != threshold(after) {
        changes.push(format!(
            "later epochs need {} instead of {}",
            threshold(after),
            threshold(before)
        ));
    }

    changes
}

/// Describes the groups that are removed, added or changed.
fn group_changes(before: Option<&CharterEpoch>, after: &CharterEpoch) -> Vec<String> {
    let mut changes = Vec::new();
    if let Some(before) = before {
        for name in before.groups.keys() {
            if !after.groups.contains_key(name) {
                changes.push(format!("group @{} is removed", name.escape_debug()));
            }
        }
    }

    for (name, members) in &after.groups {
        let shown = name.escape_debug();
        match before.and_then(|before| before.groups.get(name)) {
            None => changes.push(format!("group @{shown} is set to {members}")),
            Some(previous) if previous == members => {}
            Some(previous) => changes.push(format!(
                "group @{shown} is set to {members} (was {previous})"
            )),
        }
    }

    changes
}

/// Describes the majority that must sign the epoch after `epoch`.
fn threshold(epoch: &CharterEpoch) -> String {
    let voters = epoch.full_members().count();
    format!("{} of {voters} signatures", voters / 2 + 1)
}

fn describe_new_member(member: &CharterMember) -> String {
    // The fingerprint covers both keys.
    let CharterMember {
        code,
        name,
        role,
        root: _,
        sealing: _,
        addresses,
    } = member;
    let role = role.as_str();
    let fingerprint = fingerprint_of(member);
    format!(
        "{code} joins as {role}: {name:?}; fingerprint {fingerprint}; initial addresses {addresses:?}"
    )
}

fn member_changes(before: &CharterMember, after: &CharterMember) -> Vec<String> {
    let CharterMember {
        code,
        name,
        role,
        root,
        sealing,
        addresses,
    } = after;
    let fingerprints = format!(
        "fingerprint {} (was {})",
        fingerprint_of(after),
        fingerprint_of(before)
    );

    let mut changes = Vec::new();
    if before.role != *role {
        changes.push(format!(
            "{code} becomes {} instead of {}",
            role.as_str(),
            before.role.as_str()
        ));
    }

    if before.root != *root {
        changes.push(format!(
            "{code} has a new root key, whose holder signs for {code} and certifies its new nodes; {fingerprints}"
        ));
    }

    if before.sealing != *sealing {
        changes.push(format!(
            "{code} has a new sealing key, whose holder reads the records sealed to {code}; {fingerprints}"
        ));
    }

    if before.name != *name {
        changes.push(format!(
            "{code} is renamed to {name:?} (was {:?})",
            before.name
        ));
    }

    if before.addresses != *addresses {
        changes.push(format!(
            "{code} has new initial addresses: {addresses:?} (were {:?})",
            before.addresses
        ));
    }

    changes
}

/// Returns the names, such as `lt-2 of LT`, of the nodes in `certificates` to which `revocation` applies.
///
/// There can be several, because nothing prevents a member from certifying the key of another member's node.
pub fn revoked_nodes(revocation: &Revocation, certificates: &[NodeCertificate]) -> Vec<String> {
    let applies = |node: &&NodeCertificate| {
        node.key == revocation.key
            && revocation
                .only_of
                .is_none_or(|member| member == node.member)
    };
    let mut names: Vec<String> = certificates
        .iter()
        .filter(applies)
        .map(|node| format!("{} of {}", node.node, node.member))
        .collect();
    names.sort();
    names.dedup();
    names
}

/// Describes whose key is revoked and which entries are exempt. `certificates` must have been verified.
pub fn describe_revocation(revocation: &Revocation, certificates: &[NodeCertificate]) -> String {
    // The drafter can put any text in the name, so it is not shown.
    let Revocation {
        key,
        name: _,
        only_of,
        cutoff,
    } = revocation;
    let nodes = revoked_nodes(revocation, certificates).join(" and ");
    let subject = match (only_of, nodes.is_empty()) {
        (Some(_), false) => format!("{nodes} (key {key}) is revoked"),
        (Some(member), true) => {
            format!("a node of {member} whose name is unknown (key {key}) is revoked")
        }
        (None, false) => format!(
            "{nodes} (key {key}) is revoked, and so is ANY OTHER MEMBER'S node with this key"
        ),
        (None, true) => {
            format!("an UNKNOWN node, which may belong to ANY MEMBER (key {key}), is revoked")
        }
    };
    let retired = if retirement::is_marked(revocation) {
        " as retired, so its sinks and sources keep running"
    } else {
        ""
    };
    format!(
        "{subject}{retired}: {}",
        describe_cutoff("its entries", cutoff)
    )
}

/// Describes the member cutoffs of `after`, which is the epoch that follows `before`.
pub fn describe_cutoffs(before: &CharterEpoch, after: &CharterEpoch) -> Vec<String> {
    let ended = after.members_to_cut_off(before);
    let describe = |cutoff: &MemberCutoff| {
        if ended.contains(&cutoff.member) {
            return describe_member_cutoff(cutoff);
        }
        vec![format!(
            "THE CUT OF {} IS EXTENDED: {}",
            cutoff.member,
            describe_cutoff("its entries", &cutoff.cutoff)
        )]
    };
    after.cutoffs.iter().flat_map(describe).collect()
}

/// Describes which nodes of a member remain trusted, and what remains valid of its other nodes.
///
/// The certificates of the trusted nodes must have been verified.
fn describe_member_cutoff(member_cutoff: &MemberCutoff) -> Vec<String> {
    let MemberCutoff {
        member,
        trusted,
        cutoff,
    } = member_cutoff;
    let nodes = trusted.iter().map(|signed| signed.certificate());
    let mut lines: Vec<String> = nodes
        .map(|node| {
            format!(
                "{} of {member} (key {}) REMAINS TRUSTED; confirm this key with {member}",
                node.node, node.key
            )
        })
        .collect();

    let subject = if trusted.is_empty() {
        "every node"
    } else {
        "every other node"
    };
    lines.push(format!(
        "{subject} of {member} loses its right to write: {}",
        describe_cutoff("their entries", cutoff)
    ));
    lines
}

fn describe_cutoff(entries: &str, cutoff: &Cutoff) -> String {
    let logs = &cutoff.logs;
    let statements = retirement::kept_statements(cutoff);
    let mut text = format!("all of {entries} are retracted");
    if !logs.is_empty() {
        let kept = abbreviate(logs.iter().map(|(log, end)| format!("{end} of log {log}")));
        text.push_str(&format!(
            ", except entries {kept}; all erasures and pruning checkpoints in them are void"
        ));
    }

    if !statements.is_empty() {
        text.push_str(&format!(
            ", except {}",
            abbreviate(statements.iter().map(ToString::to_string))
        ));
    }

    text
}

/// Joins the first 16 items, and counts the rest.
pub fn abbreviate(items: impl ExactSizeIterator<Item = String>) -> String {
    let hidden = items.len().saturating_sub(ITEMS_SHOWN_MAX);
    let shown = Vec::from_iter(items.take(ITEMS_SHOWN_MAX)).join(", ");
    if hidden == 0 {
        shown
    } else {
        format!("{shown} and {hidden} more")
    }
}

/// Describes a grace period.
pub fn describe_grace(seconds: Option<u32>) -> String {
    let time = format_period(seconds.unwrap_or(vatra_protocol::charter::GRACE_SECONDS_DEFAULT));
    let is_short = seconds.is_some_and(|seconds| seconds < 86_400);
    let warning = if is_short {
        "; this is TOO SHORT to undo the erasures of a stolen key"
    } else {
        ""
    };
    format!("erased and pruned records are deleted after a grace period of {time}{warning}")
}

fn format_period(seconds: u32) -> String {
    match seconds {
        1.. if seconds.is_multiple_of(86_400) => format!("{}d", seconds / 86_400),
        _ => humantime::format_duration(std::time::Duration::from_secs(seconds.into())).to_string(),
    }
}

/// Describes a storage quota.
pub fn describe_quota(quota: &Quota) -> String {
    let member = format_bytes(quota.member_bytes);
    let node = format_bytes(quota.node_bytes);
    format!("the storage quota is {member} per member and {node} per node key")
}

/// Describes a retention policy.
pub fn describe_retention(retention: Option<&Retention>) -> String {
    let Some(Retention { seconds, waived }) = retention else {
        return "closed and expired alerts are kept indefinitely".to_owned();
    };

    let time = format_period(*seconds);
    let waived = String::from_iter(
        waived
            .iter()
            .map(|member| format!("; pruning does not wait for {member}")),
    );
    format!("closed and expired alerts are deleted on all nodes after {time}{waived}")
}
