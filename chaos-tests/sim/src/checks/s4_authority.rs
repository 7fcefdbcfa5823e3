//! S4: only an alert's writers can change it, and only its author can change a member's response.
//!
//! The charter is the one exception: an active alert ends when all its writers have been removed from the federation.

use vatra_schema::enums::AlertStatus;
use vatra_schema::view::View;

use crate::checks::stored::idle;
use crate::world::World;

/// Reports alerts whose owner or responders were never in the charter, owners that are not writers, and unauthorised
/// edits that took effect.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in world
        .nodes
        .iter()
        .enumerate()
        .filter(|(index, _)| world.is_honest(*index))
    {
        let Some(replica) = node.replica() else {
            continue;
        };

        let charter = replica.trust().charter();
        let is_member = |code| {
            charter
                .epochs()
                .iter()
                .any(|epoch| epoch.epoch().member(code).is_some())
        };
        for view in node.oracle.visible() {
            let View::Alert(alert) = &*view else { continue };
            if !is_member(alert.owner) || !alert.writers.contains(&alert.owner) {
                violations.push(format!(
                    "node {index} shows {} with the unauthorised owner {} (S4)",
                    alert.id, alert.owner
                ));
            }

            if let Some(non_member) = alert.responses.keys().find(|code| !is_member(**code)) {
                violations.push(format!(
                    "node {index} shows a response from {non_member}, which is not a member (S4)"
                ));
            }
        }

        for (record, author) in node.oracle.unauthorised_edits() {
            violations.push(format!(
                "node {index} applied an unauthorised change by {author} to {record} (S4)"
            ));
        }
    }

    violations.extend(check_removed_members(world));
    violations
}

/// Reports alerts that are active without any remaining writer, or that ended although a writer was never removed.
fn check_removed_members(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node, core) in idle(world) {
        let charter = core.replica().trust().charter();
        let was_removed = |code| {
            let listed = charter
                .epochs()
                .iter()
                .map(|epoch| epoch.epoch().member(code).is_some());
            listed
                .skip_while(|is_listed| !is_listed)
                .any(|is_listed| !is_listed)
        };

        for view in node.oracle.visible() {
            let View::Alert(alert) = &*view else { continue };
            if alert.status != AlertStatus::Active
                || !alert.writers.iter().any(|code| was_removed(*code))
            {
                continue;
            }

            let is_active = world
                .view(index, alert.id)
                .is_some_and(|view| view.summary().status == AlertStatus::Active);
            if is_active
                && alert
                    .writers
                    .iter()
                    .all(|code| charter.current().member(*code).is_none())
            {
                violations.push(format!(
                    "node {index} shows {} of a removed member as active (S4)",
                    alert.id
                ));
            } else if !is_active && !alert.writers.iter().all(|code| was_removed(*code)) {
                violations.push(format!(
                    "node {index} ended {} although it has a writer (S4)",
                    alert.id
                ));
            }
        }
    }

    violations
}
