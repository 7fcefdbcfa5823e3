//! Fuzz regression tests. Each replays the saved inputs of a target, then fuzzes it briefly with a fixed seed.

use std::time::Duration;

use chaos_tests::fuzz::{Target, fuzz, replay, saved_inputs};

/// Fuzzing time per target. `make fuzz` runs for longer.
const FUZZ_TIME: Duration = Duration::from_secs(3);

fn check(target: Target) {
    assert!(
        !saved_inputs(target)
            .expect("the saved inputs are readable")
            .is_empty(),
        "{target} has no saved inputs"
    );
    assert!(
        replay(target)
            .expect("the saved inputs are readable")
            .inputs
            > 0,
        "{target} has no inputs"
    );
    let findings_dir = tempfile::tempdir().expect("a temporary directory can be created");
    let outcome = fuzz(target, FUZZ_TIME, 1, findings_dir.path())
        .expect("the findings directory is writable");
    assert!(
        outcome.findings.is_empty(),
        "{target}: see the panics above, or run `vatra-fuzz {target} --seconds 10`"
    );
    assert!(
        outcome.inputs > 100,
        "{target}: only {} inputs were tried",
        outcome.inputs
    );
}

#[test]
fn entry_decoder_survives_fuzzing() {
    check(Target::Entry);
}

#[test]
fn frame_decoder_survives_fuzzing() {
    check(Target::Frame);
}

#[test]
fn change_decoder_survives_fuzzing() {
    check(Target::Change);
}

#[test]
fn charter_decoder_survives_fuzzing() {
    check(Target::Charter);
}

#[test]
fn beacon_decoder_survives_fuzzing() {
    check(Target::Beacon);
}

#[test]
fn bundle_reader_survives_fuzzing() {
    check(Target::Bundle);
}

#[test]
fn saved_record_loader_survives_fuzzing() {
    check(Target::Saved);
}

#[test]
fn sealed_log_decoder_survives_fuzzing() {
    check(Target::Sealed);
}

#[test]
fn importers_survive_fuzzing() {
    check(Target::Import);
}
