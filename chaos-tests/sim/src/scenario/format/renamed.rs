//! Former names of counters, which scenario files may still use.

use super::Scenario;
use super::step::When;

/// Each former name with the current one.
const COUNTERS: [(&str, &str); 4] = [
    ("flips_mended", "flips_repaired"),
    ("flips_met", "flips_read"),
    ("imports_again", "duplicate_imports"),
    ("refused_damage", "rejected_frames"),
];

/// Replaces the former names of counters with the current ones.
pub(super) fn update_counters(scenario: &mut Scenario) {
    for (counter, _) in &mut scenario.required_effects {
        update(counter);
    }

    for (counter, _) in &mut scenario.expect.metrics {
        update(counter);
    }

    for step in &mut scenario.steps {
        if let When::Once(condition) = &mut step.when {
            update(&mut condition.counter);
        }
    }
}

fn update(counter: &mut String) {
    if let Some((_, current)) = COUNTERS.iter().find(|(former, _)| former == counter) {
        (*current).clone_into(counter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scenario(table: &str, counter: &str) -> Scenario {
        let text = format!(
            r#"
            schema = 1
            name = "renamed"
            duration = "10s"
            mesh.nodes = ["ee", "lv"]
            expect.metric.{counter} = ">= 1"
            {table}.{counter} = ">= 1"

            [[step]]
            when = "{counter} >= 1"
            do = "kill"
            node = "ee"
            "#
        );
        Scenario::read("x.toml", &text).unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn former_keys_are_accepted() {
        for (former, current) in COUNTERS {
            let expected = scenario("required_effects", current);
            assert_eq!(expected.required_effects[0].0, current);
            assert_eq!(scenario("must_bite", former), expected);
        }
    }
}
