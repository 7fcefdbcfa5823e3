//! The `vatra-fuzz` binary: a mutation fuzzer for the decoders of untrusted input.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use chaos_tests::fuzz::{Target, crashes_dir, fuzz, replay};
use clap::Parser;

/// Fuzz one decoder, or all decoders in sequence.
#[derive(Debug, Parser)]
#[command(name = "vatra-fuzz", version, max_term_width = 100)]
struct Arguments {
    /// Target to fuzz: entry, frame, change, charter, beacon, bundle, saved, import, sealed, or all.
    #[arg(default_value = "all")]
    target: String,
    /// Fuzzing time per target, in seconds; 0 only replays the saved corpus.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Random seed; the same seed generates the same inputs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory for failing inputs (default: the target's regression directory in the repository).
    #[arg(long, value_name = "DIR")]
    found: Option<PathBuf>,
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    let targets = match arguments.target.as_str() {
        "all" => Target::ALL.to_vec(),
        name => vec![name.parse().map_err(anyhow::Error::msg)?],
    };
    let mut all_passed = true;
    for target in targets {
        let replayed = replay(target)?;
        let found = arguments
            .found
            .clone()
            .unwrap_or_else(|| crashes_dir(target));
        let outcome = fuzz(
            target,
            Duration::from_secs(arguments.seconds),
            arguments.seed,
            &found,
        )?;
        println!(
            "{target}: {} saved inputs replayed, {} generated, {} findings",
            replayed.inputs,
            outcome.inputs,
            outcome.findings.len()
        );
        for path in &outcome.findings {
            println!("  {}", path.display());
        }
        all_passed &= outcome.findings.is_empty();
    }
    Ok(if all_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
