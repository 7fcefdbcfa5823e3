//! The `vatra-chaos` binary: chaos scenarios, the simulator and the benchmarks.

use std::path::PathBuf;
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
    Bench(BenchArguments),
    /// Run the deterministic simulator on random seeds, and debug its failures.
    ///
    /// Exit codes: 0 pass, 1 safety violation (an invariant failed), 2 liveness violation (the mesh did not converge),
    /// 3 void (the faults did not take effect), 4 harness error (an invalid file, an unknown key or a panic in the
    /// harness), 141 standard output was closed early.
    #[command(subcommand)]
    Sim(command::SimCommand),
}

#[derive(Debug, clap::Args)]
struct BenchArguments {
    /// Benchmark to run.
    #[arg(long, value_enum, default_value_t = bench::Scenario::All)]
    scenario: bench::Scenario,
    /// Number of runs; the report shows the median.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=20))]
    runs: u32,
    /// Number of alerts for the throughput benchmark.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(100..=1_000_000))]
    alerts: u64,
    /// Number of alerts for the search benchmark. Each has five indicators.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(100..=1_000_000))]
    search_alerts: u64,
    /// Numbers of nodes for the mesh-scale benchmark.
    #[arg(
        long,
        value_name = "N,...",
        value_delimiter = ',',
        default_value = "3,12,36,60"
    )]
    mesh_sizes: Vec<usize>,
    /// Also write the results to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Directory for the nodes' stores (default: the system temporary directory). Its disk affects the results.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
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
        Command::Bench(arguments) => bench::run(&bench::Options {
            scenario: arguments.scenario,
            runs: arguments.runs,
            alerts: arguments.alerts,
            search_alerts: arguments.search_alerts,
            mesh_sizes: arguments.mesh_sizes,
            json: arguments.json,
            dir: arguments.dir,
        }),
    };

    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
