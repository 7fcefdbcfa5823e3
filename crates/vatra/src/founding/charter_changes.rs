//! Human-readable differences between charter epochs, for review before signing.

use vatra_model::charter::{CharterEpoch, CharterMember, Revocation};

use super::fingerprint_of;

/// Returns one line per change from `before` to `after`, starting with member changes in code order.
///
/// Returns an empty list for the first epoch.
pub(crate) fn changes(before: Option<&CharterEpoch>, after: &CharterEpoch) -> Vec<String> {
    let Some(before) = before else { return Vec::new() };
    let mut changes = Vec::new();
    if before.federation != after.federation {
        changes.push(format!("the federation is renamed from {:?} to {:?}", before.federation, after.federation));
    }
    for member in &after.members {
        match before.member(member.code) {
            None => changes.push(format!(
                "{} joins as {}: {}; fingerprint {}",
                member.code,
                member.role.as_str(),
                member.name,
                fingerprint_of(member)
            )),
            Some(previous) => changes.extend(member_changes(previous, member)),
        }
    }
    for member in before.members.iter().filter(|member| after.member(member.code).is_none()) {
        changes.push(format!("{} leaves: {}; its published records remain", member.code, member.name));
    }
    for (name, members) in after.groups.iter().filter(|(name, members)| before.groups.get(*name) != Some(members)) {
        changes.push(format!("group @{name} is set to {members}"));
    }
    changes.extend(
        before
            .groups
            .keys()
            .filter(|name| !after.groups.contains_key(*name))
            .map(|name| format!("group @{name} is removed")),
    );
    changes.extend((before.retention != after.retention).then(|| describe_retention(after)));
    changes.extend(after.revocations.iter().map(describe_revocation));
    changes
}

fn member_changes(before: &CharterMember, after: &CharterMember) -> Vec<String> {
    let code = after.code;
    let mut changes = Vec::new();
    if before.role != after.role {
        changes.push(format!("{code} becomes {} instead of {}", after.role.as_str(), before.role.as_str()));
    }
    if before.root != after.root {
        let fingerprint = fingerprint_of(after);
        changes
            .push(format!("{code} has a new root key, so its nodes need new certificates; fingerprint {fingerprint}"));
    } else if before.sealing != after.sealing {
        changes.push(format!("{code} has a new sealing key; fingerprint {}", fingerprint_of(after)));
    }
    if before.name != after.name {
        changes.push(format!("{code} is renamed to {:?} (was {:?})", after.name, before.name));
    }
    if before.addresses != after.addresses {
        let addresses = if after.addresses.is_empty() { "none".to_owned() } else { after.addresses.join(", ") };
        changes.push(format!("{code} has new initial addresses: {addresses}"));
    }
    changes
}

/// Describes a revocation and the number of entries that remain valid.
pub(crate) fn describe_revocation(revocation: &Revocation) -> String {
    let key = revocation.key.short();
    let subject = match revocation.name.as_str() {
        "" => format!("node key {key}.."),
        name => format!("{name} (key {key}..)"),
    };
    let entries: u64 = revocation.last_valid.iter().map(|(_, seq, _)| seq.0.saturating_add(1)).sum();
    let valid = match entries {
        0 => "none of its entries remain valid".to_owned(),
        1 => "its first entry remains valid".to_owned(),
        count => format!("its first {count} entries remain valid"),
    };
    let by = revocation.only_of.map_or_else(String::new, |member| format!(" by {member} itself"));
    format!("{subject} is revoked{by}: {valid}")
}

/// Describes the retention policy of an epoch.
pub(crate) fn describe_retention(epoch: &CharterEpoch) -> String {
    let Some(retention) = &epoch.retention else { return "closed and expired alerts are kept indefinitely".to_owned() };
    let time = match retention.seconds {
        seconds if seconds % 86_400 == 0 => format!("{}d", seconds / 86_400),
        seconds => humantime::format_duration(std::time::Duration::from_secs(seconds.into())).to_string(),
    };
    let waived =
        String::from_iter(retention.waived.iter().map(|member| format!("; pruning does not wait for {member}")));
    format!("closed and expired alerts are deleted on all nodes after {time}{waived}")
}
