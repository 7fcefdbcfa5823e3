//! The fuzzing loop, and replay of the saved corpus.

use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sha2::{Digest, Sha256};
use vatra_model::limits::FRAME_INFLATED_BYTES_MAX;
use vatra_model::pack::Packer;

use super::mutate::mutate;
use super::targets::Target;

/// Maximum processing time of one input. A slower input is a finding.
const INPUT_TIME_MAX: Duration = Duration::from_secs(2);

/// The result of a fuzzing or replay run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Number of inputs executed.
    pub inputs: u64,
    /// Paths of the saved inputs that caused a panic or exceeded the time limit.
    pub findings: Vec<PathBuf>,
}

fn dir(kind: &str, target: Target) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz")
        .join(kind)
        .join(target.name())
}

/// Returns the directory of the regression inputs of `target`.
pub fn crashes_dir(target: Target) -> PathBuf {
    dir("crashes", target)
}

/// Returns the saved inputs of `target` (corpus and past failures), sorted by path.
pub fn saved_inputs(target: Target) -> anyhow::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut inputs = Vec::new();
    for input_dir in [dir("corpus", target), crashes_dir(target)] {
        let Ok(files) = fs::read_dir(&input_dir) else {
            continue;
        };
        for file in files {
            let path = file?.path();
            let bytes = fs::read(&path).with_context(|| path.display().to_string())?;
            inputs.push((path, bytes));
        }
    }
    inputs.sort();
    Ok(inputs)
}

/// Runs `target` on every saved input and every seed.
///
/// # Panics
///
/// Panics at the first input that violates a property of the target.
pub fn replay(target: Target) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::default();
    for (path, bytes) in saved_inputs(target)? {
        println!("{target}: {}", path.display());
        target.run(&bytes);
        outcome.inputs += 1;
    }
    for seed in target.seeds() {
        target.run(&seed);
        outcome.inputs += 1;
    }
    Ok(outcome)
}

/// Fuzzes `target` with mutations of its saved inputs and seeds, and writes failing inputs to `findings_dir`.
///
/// Stops after `duration` or after 10 findings.
pub fn fuzz(
    target: Target,
    duration: Duration,
    seed: u64,
    findings_dir: &Path,
) -> anyhow::Result<Outcome> {
    const FINDINGS_MAX: usize = 10;
    let mut corpus: Vec<Vec<u8>> = saved_inputs(target)?
        .into_iter()
        .map(|(_, bytes)| bytes)
        .collect();
    corpus.extend(target.seeds());
    fs::create_dir_all(findings_dir).with_context(|| findings_dir.display().to_string())?;
    // Write each input to disk before running it, so that it survives a crash that cannot be caught.
    let current_path = findings_dir.join(format!("{target}-at-work"));
    let current =
        fs::File::create(&current_path).with_context(|| current_path.display().to_string())?;
    let mut rng = StdRng::seed_from_u64(seed);
    let mut outcome = Outcome::default();
    let end = Instant::now() + duration;
    while Instant::now() < end && outcome.findings.len() < FINDINGS_MAX {
        let bytes = mutate(&mut rng, &corpus);
        let bytes = if target == Target::Frame {
            repack(&mut rng, bytes)
        } else {
            bytes
        };
        current.set_len(0)?;
        current.write_all_at(&bytes, 0)?;
        let begin = Instant::now();
        let passed = catch_unwind(AssertUnwindSafe(|| target.run(&bytes))).is_ok();
        outcome.inputs += 1;
        if !passed || begin.elapsed() > INPUT_TIME_MAX {
            outcome
                .findings
                .push(save_finding(findings_dir, target, &bytes)?);
        }
    }
    drop(current);
    fs::remove_file(&current_path)?;
    Ok(outcome)
}

/// Recompresses three in four frames, so that they reach the checks after decompression.
fn repack(rng: &mut StdRng, bytes: Vec<u8>) -> Vec<u8> {
    if rng.random_range(0..4) == 0 {
        return bytes;
    }
    // Mutated compressed data rarely decompresses, so mutate the plain data and compress the result.
    match Packer::new().unpack(&bytes, FRAME_INFLATED_BYTES_MAX) {
        Ok(plain) => Packer::new().pack(&mutate(rng, &[plain])),
        Err(_) => Packer::new().pack(&bytes),
    }
}

fn save_finding(findings_dir: &Path, target: Target, bytes: &[u8]) -> anyhow::Result<PathBuf> {
    let name = hex::encode(&Sha256::digest(bytes)[..8]);
    let path = findings_dir.join(format!("{target}-{name}"));
    let mut file = fs::File::create(&path).with_context(|| path.display().to_string())?;
    file.write_all(bytes)?;
    Ok(path)
}
