//! Structural comparison of two OpenAPI documents.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::variant::{Variant, elements, members, resolve, variants};

/// Lists the changes in `new` that can break a client of `old`, each as `location: change`.
pub(super) fn breaking_changes(old: &Value, new: &Value) -> Vec<String> {
    let mut comparison = Comparison {
        old_document: old,
        new_document: new,
        in_progress: Vec::new(),
    };

    let mut changes = Vec::new();
    for (path, methods) in members(&old["paths"]) {
        for (method, old_operation) in members(methods) {
            let at = format!("{method} {path}");
            let Some(new_operation) = new["paths"][path].get(method) else {
                changes.push(format!("{at}: removed"));
                continue;
            };

            // Generated clients name their methods after the ID, and existing tokens have a fixed role.
            for key in ["operationId", "security", "x-vatra-role"] {
                if old_operation[key] != new_operation[key] {
                    changes.push(format!("{at}: {key} changed"));
                }
            }

            changes.extend(comparison.compare_parameters(&at, old_operation, new_operation));
            changes.extend(comparison.compare_messages(&at, old_operation, new_operation));
        }
    }

    changes
}

#[derive(Clone, Copy)]
enum Direction {
    Input,
    Output,
}

struct Comparison<'a> {
    old_document: &'a Value,
    new_document: &'a Value,
    /// The enclosing pairs of old and new schemas. A recursive schema ends where its pair repeats.
    in_progress: Vec<(&'a Value, &'a Value)>,
}

impl<'a> Comparison<'a> {
    /// Compares the parameters of two operations.
    fn compare_parameters(&mut self, at: &str, old: &'a Value, new: &'a Value) -> Vec<String> {
        let old = parameters(self.old_document, old);
        let new = parameters(self.new_document, new);

        let mut changes = Vec::new();
        for (name, parameter) in &old {
            let at = format!("{at} {name}");
            match new.get(name) {
                Some(new) => changes.extend(self.compare_schemas(
                    &at,
                    Direction::Input,
                    &parameter["schema"],
                    &new["schema"],
                )),
                None => changes.push(format!("{at}: removed")),
            }
        }
        for (name, parameter) in &new {
            let was_required = old.get(name).is_some_and(|old| old["required"] == true);
            if parameter["required"] == true && !was_required {
                changes.push(format!("{at} {name}: newly required"));
            }
        }

        changes
    }

    /// Compares the request bodies and the responses of two operations.
    fn compare_messages(&mut self, at: &str, old: &'a Value, new: &'a Value) -> Vec<String> {
        let request = format!("{at} request");
        let mut changes = self.compare_message(
            &request,
            Direction::Input,
            &old["requestBody"],
            &new["requestBody"],
        );

        for (status, old) in members(&old["responses"]) {
            let at = format!("{at} {status}");
            match new["responses"].get(status) {
                Some(new) => changes.extend(self.compare_message(&at, Direction::Output, old, new)),
                None => changes.push(format!("{at}: removed")),
            }
        }

        changes
    }

    fn compare_message(
        &mut self,
        at: &str,
        direction: Direction,
        old: &'a Value,
        new: &'a Value,
    ) -> Vec<String> {
        let old = resolve(self.old_document, old);
        let new = resolve(self.new_document, new);

        let mut changes = Vec::new();
        if new["required"] == true && old["required"] != true {
            changes.push(format!("{at}: newly required"));
        }
        for (name, old) in members(&old["headers"]) {
            let at = format!("{at} header {name}");
            match new["headers"].get(name) {
                Some(new) => changes.extend(self.compare_schemas(
                    &at,
                    direction,
                    &old["schema"],
                    &new["schema"],
                )),
                None => changes.push(format!("{at}: removed")),
            }
        }
        for (media_type, old) in members(&old["content"]) {
            let root = format!("{at} {media_type} $");
            match new["content"].get(media_type) {
                Some(new) => changes.extend(self.compare_schemas(
                    &root,
                    direction,
                    &old["schema"],
                    &new["schema"],
                )),
                None => changes.push(format!("{at} {media_type}: removed")),
            }
        }

        changes
    }

    fn compare_schemas(
        &mut self,
        at: &str,
        direction: Direction,
        old: &'a Value,
        new: &'a Value,
    ) -> Vec<String> {
        if self.in_progress.contains(&(old, new)) {
            return Vec::new();
        }

        let mut old_variants = variants(self.old_document, old);
        let new_variants = variants(self.new_document, new);

        // A client ignores unknown fields and values, but cannot parse another type. It does not miss a null.
        let mut changes = Vec::new();
        if let Direction::Output = direction {
            let old_types = BTreeSet::from_iter(old_variants.iter().map(type_name));
            let new_types = BTreeSet::from_iter(new_variants.iter().map(type_name));
            for added in new_types.difference(&old_types) {
                changes.push(format!("{at}: type {added} added"));
            }
            old_variants.retain(|variant| variant.json_type != Some("null"));
        }

        self.in_progress.push((old, new));
        for variant in &old_variants {
            changes.extend(self.compare_with_closest(at, direction, variant, &new_variants));
        }
        self.in_progress.pop();

        changes
    }

    /// Compares `old` with the candidate that differs least, because variants have neither names nor an order.
    fn compare_with_closest(
        &mut self,
        at: &str,
        direction: Direction,
        old: &Variant<'a>,
        candidates: &[Variant<'a>],
    ) -> Vec<String> {
        let closest = candidates
            .iter()
            .filter(|new| new.json_type == old.json_type)
            .filter(|new| new.value.is_none() || new.value == old.value)
            .map(|new| self.compare_variants(at, direction, old, new))
            .min_by_key(Vec::len);

        match (closest, old.value) {
            (Some(changes), _) => changes,
            (None, Some(value)) => vec![format!("{at}: value {value} removed")],
            (None, None) => vec![format!("{at}: type {} removed", type_name(old))],
        }
    }

    fn compare_variants(
        &mut self,
        at: &str,
        direction: Direction,
        old: &Variant<'a>,
        new: &Variant<'a>,
    ) -> Vec<String> {
        let mut changes = Vec::new();
        for (suffix, old) in &old.children {
            let at = format!("{at}{suffix}");
            match new.children.get(suffix) {
                Some(new) => changes.extend(self.compare_schemas(&at, direction, old, new)),
                None => changes.push(format!("{at}: removed")),
            }
        }

        match direction {
            Direction::Input => {
                let mut required = new.required.clone();
                required.extend(
                    new.conditionally_required
                        .difference(&old.conditionally_required),
                );
                for name in required.difference(&old.required) {
                    changes.push(format!("{at}.{name}: newly required"));
                }
            }
            Direction::Output => {
                for name in old.required.difference(&new.required) {
                    changes.push(format!("{at}.{name}: newly optional"));
                }
            }
        }

        changes
    }
}

/// Returns the parameters of `operation` by location and name, such as `query limit`.
fn parameters<'a>(document: &'a Value, operation: &'a Value) -> BTreeMap<String, &'a Value> {
    let mut result = BTreeMap::new();
    for parameter in elements(&operation["parameters"]) {
        let parameter = resolve(document, parameter);
        let location = parameter["in"]
            .as_str()
            .expect("a parameter has a location");
        let name = parameter["name"].as_str().expect("a parameter has a name");
        result.insert(format!("{location} {name}"), parameter);
    }

    result
}

fn type_name<'a>(variant: &Variant<'a>) -> &'a str {
    variant.json_type.unwrap_or("any")
}
