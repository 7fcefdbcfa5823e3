//! S7: a change takes effect only after its causal dependencies.

use crate::world::World;

/// Reports edits that are applied although one of their dependencies is not.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate() {
        for change in node.oracle.premature() {
            violations.push(format!(
                "node {index} applied {change} before its dependencies (S7)"
            ));
        }
    }
    violations
}
