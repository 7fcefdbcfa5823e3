//! The built-in scenario library. Every scenario passes and declares the faults that must take effect.

use std::fs;
use std::path::Path;

use vatra_sim::scenario::batch::RunRequest;
use vatra_sim::scenario::format::{Backend, Scenario};
use vatra_sim::scenario::library::{self, LIBRARY};
use vatra_sim::scenario::verdict::Verdict;
use vatra_sim::scenario::{report, simulated};

#[test]
fn library_is_complete_and_scenarios_declare_required_faults() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let mut files: Vec<String> = fs::read_dir(dir)
        .expect("the scenarios directory is readable")
        .map(|file| file.expect("the directory entry is readable").path())
        .filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()))
        .collect();
    files.sort();

    let mut own: Vec<&str> = LIBRARY.iter().map(|(name, _)| *name).collect();
    own.sort_unstable();
    assert_eq!(
        files, own,
        "the directory and library.rs list different scenarios"
    );
    assert!(own.len() >= 15);

    for (name, text) in LIBRARY {
        let scenario = Scenario::read(name, text).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(
            simulated::check(&scenario).is_ok(),
            scenario.backends.contains(&Backend::Sim),
            "{name}"
        );
        assert_eq!(scenario.name, *name);
        assert!(
            !scenario.why.is_empty() && !scenario.required_effects.is_empty(),
            "{name}"
        );

        let printed = scenario.to_string();
        let again =
            Scenario::read(name, &printed).unwrap_or_else(|error| panic!("{error}\n{printed}"));
        assert_eq!(again.to_string(), printed, "{name}");
    }
}

/// Runs a library scenario with its default seed and expects it to pass. `make sim` runs more seeds.
fn passes(name: &str) {
    let loaded = library::load(name).unwrap_or_else(|error| panic!("{error}"));
    let seed = loaded.scenario.seed;
    let request = RunRequest {
        scenario: Some(loaded.scenario),
        file: Some(name.to_owned()),
        seed,
    };
    let outcome = request.run().expect("the harness does not panic");
    assert_eq!(
        outcome.verdict,
        Verdict::Pass,
        "{}",
        report::text(&outcome, true)
    );
}

macro_rules! library {
    ($($test:ident $name:literal),+ $(,)?) => {
        $(#[test]
        fn $test() {
            passes($name);
        })+

        #[test]
        fn every_library_scenario_has_test() {
            let simulated = LIBRARY.iter().filter(|(_, text)| !text.contains("backends = [\"netns\"]"));
            let own: Vec<&str> = simulated.map(|(name, _)| *name).collect();
            assert_eq!(own, [$($name),+]);
        }
    };
}

library!(
    cable_cut_passes "cable-cut",
    full_partition_passes "full-partition",
    ring_never_healed_passes "ring-never-healed",
    line_passes "line",
    bridge_passes "bridge",
    one_way_passes "one-way",
    flapping_passes "flapping",
    swizzle_passes "swizzle",
    satellite_passes "satellite",
    shared_uplink_passes "shared-uplink",
    urgent_first_passes "urgent-first",
    lossy_passes "lossy",
    kill_storm_passes "kill-storm",
    power_loss_passes "power-loss",
    full_disks_passes "full-disks",
    rollback_passes "rollback",
    clone_passes "clone",
    wiped_disk_passes "wiped-disk",
    clock_chaos_passes "clock-chaos",
    cold_start_passes "cold-start",
    newcomer_passes "newcomer",
    revoked_key_passes "revoked-key",
    lost_node_passes "lost-node",
    stolen_key_passes "stolen-key",
    hostile_hollow_passes "hostile-hollow",
    hostile_claims_passes "hostile-claims",
    hostile_claims_heights_passes "hostile-claims-heights",
    hostile_lies_passes "hostile-lies",
    hostile_equivocates_passes "hostile-equivocates",
    hostile_flood_passes "hostile-flood",
    hostile_backdates_passes "hostile-backdates",
    sneakernet_passes "sneakernet",
    slow_disks_passes "slow-disks",
    bit_rot_passes "bit-rot",
    index_rot_passes "index-rot",
    frozen_passes "frozen",
    swarm_passes "swarm",
    backup_restore_passes "backup-restore",
    cnw_replay_passes "cnw-replay",
    deletion_passes "deletion",
    key_changes_passes "key-changes",
    quarantine_passes "quarantine",
    incidents_passes "incidents",
    root_key_lost_passes "root-key-lost",
);
