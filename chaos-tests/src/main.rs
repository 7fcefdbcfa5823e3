//! The `vatra-chaos` binary: chaos scenarios, the simulator and the benchmarks.

use std::process::ExitCode;

use chaos_tests::{bench, command};
use clap::{Parser, Subcommand};
use vatra_sim::scenario::verdict::HARNESS_EXIT_CODE;

/// Run chaos scenarios and benchmarks against a simulated mesh or local `vatra` processes.
#[derive(Debug, Parser)]
#[command(name = "vatra-chaos", version, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Chaos(command::ChaosCommand),
    /// Measure latency, throughput, partition recovery and restart time.
    Bench(bench::Options),
    /// Run the deterministic simulator on random seeds, and debug its failures.
    ///
    /// Exit codes: 0 pass, 1 safety violation (an invariant failed), 2 liveness violation (no convergence, or a missed latency target),
    /// 3 void (the faults did not take effect), 4 harness error (an invalid file, an unknown key or a panic in the
    /// harness), 141 standard output was closed early.
    #[command(subcommand)]
    Sim(command::SimCommand),
}

/// Parses the command line, exiting on a usage error.
///
/// Commands that report a verdict exit with the harness error code, because clap's code 2 would mean a liveness
/// violation.
fn parse_arguments() -> Arguments {
    Arguments::try_parse().unwrap_or_else(|error| {
        let has_verdict = std::env::args()
            .nth(1)
            .is_some_and(|word| ["sim", "run", "check"].contains(&word.as_str()));
        if has_verdict && error.use_stderr() {
            // There is no other channel on which to report a failure to print.
            drop(error.print());
            std::process::exit(i32::from(HARNESS_EXIT_CODE));
        }
        error.exit()
    })
}

fn main() -> ExitCode {
    let outcome = match parse_arguments().command {
        Command::Sim(verb) => return command::execute(verb),
        Command::Chaos(verb) => return command::execute_chaos(verb),
        Command::Bench(options) => bench::run(&options),
    };

    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
