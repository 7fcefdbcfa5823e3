//! S4: only an alert's writers can change it, and only its author can change a member's response.

use vatra_model::view::View;

use crate::sim::world::World;

/// Reports alerts whose owner or responders were never in the charter, owners that are not writers, and unauthorised
/// edits that took effect.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate().filter(|(index, _)| world.is_honest(*index)) {
        let Some(replica) = node.replica() else { continue };
        let charter = replica.trust().charter();
        let is_member = |code| charter.epochs().iter().any(|epoch| epoch.epoch().member(code).is_some());
        for view in node.oracle.visible() {
            let View::Alert(alert) = &*view else { continue };
            if !is_member(alert.owner) || !alert.writers.contains(&alert.owner) {
                violations
                    .push(format!("node {index} shows {} with the unauthorised owner {} (S4)", alert.id, alert.owner));
            }
            if let Some(non_member) = alert.responses.keys().find(|code| !is_member(**code)) {
                violations.push(format!("node {index} shows a response from {non_member}, which is not a member (S4)"));
            }
        }
        for (record, author) in node.oracle.unauthorised_edits() {
            violations.push(format!("node {index} applied an unauthorised change by {author} to {record} (S4)"));
        }
    }
    violations
}
