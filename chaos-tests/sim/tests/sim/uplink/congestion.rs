//! Links that are offered more than they can carry.

use super::*;

/// Several links of the line cross each uplink, so its queue lasts for a minute. Urgent entries overtake that queue.
const CONGESTED_LINE: &str = r#"
schema = 1
name = "congested-line"
seed = 1919
duration = "20s"
settle = "1m"

[mesh]
nodes = ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9", "n10"]
topology = "line"

[link."*"]
delay = "10ms"
jitter = "1ms"
loss = "0%"
rate = "unlimited"
cost = "wan"

[link."n9<->*"]
delay = "300ms"
jitter = "10ms"
loss = "5000ppm"
rate = "256kbit"
cost = "metered"

[[uplink]]
nodes = ["n1", "n6", "n4"]
rate = "256kbit"
profile = "satellite"

[[uplink]]
nodes = ["n3", "n5", "n7"]
rate = "256kbit"
profile = "satellite"

[workload]
alerts = "10/s"
updates = "16%"
retracts = "6%"
sealed = "20%"
size = "zipf 0B..2kB"
subscribers = 0
readers = "0/s"

[core]
keep_broken = []
"#;

#[test]
fn congested_links_carry_an_entry_about_once() {
    let scenario = Scenario::read("congested-line", CONGESTED_LINE).expect("the scenario is valid");
    let outcome = simulated::run(&scenario, scenario.seed).expect("the harness works");
    assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);

    let copies = outcome.copies_per_delivery;
    println!("{copies:.2} copies per delivery");
    assert!(copies <= 1.3);
}
