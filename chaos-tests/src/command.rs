//! The scenario subcommands of `vatra-chaos`.

mod compare;
mod describe;
mod doctor;
mod explain;
mod out;
mod replay;
mod run;
mod seeds;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};

use vatra_sim::scenario::simulated;
use vatra_sim::scenario::verdict::HARNESS_EXIT_CODE;

pub use self::run::{OutputArgs, RunArgs};
use crate::netns;

/// Top-level scenario subcommands of `vatra-chaos`.
#[derive(Debug, Subcommand)]
pub enum ChaosCommand {
    /// Run scenarios in the simulator or on real processes.
    ///
    /// Exit codes: 0 pass, 1 safety violation (an invariant failed), 2 liveness violation (no convergence, or a missed latency target),
    /// 3 void (the faults did not take effect), 4 harness error or interruption, 141 standard output was closed early.
    Run(RunArgs),
    /// Check the recorded history of a run on real processes.
    Check {
        /// The run's history.jsonl, or its report directory.
        history: PathBuf,
        /// Output options.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show which faults can be injected on this host, and how to enable the others.
    Doctor {
        /// Print one line of JSON per kind of fault.
        #[arg(long)]
        json: bool,
    },
    /// List the built-in scenarios.
    List(List),
    /// Describe a scenario, key, verb, Byzantine act, invariant, counter or link profile.
    Explain(Explain),
    /// Run the inner process of a netns run (internal).
    #[command(hide = true)]
    Inside(netns::InnerArgs),
}

/// Subcommands of `vatra-chaos sim`.
#[derive(Debug, Subcommand)]
pub enum SimCommand {
    /// Run a range of seeds, with one scenario or with a random scenario per seed.
    Seeds(Seeds),
    /// Run random scenarios for a fixed time.
    Swarm(Swarm),
    /// Rerun a seed or the run in a report.
    Replay(Replay),
    /// Minimise a failing scenario.
    Shrink(Shrink),
    /// Show the first event at which two runs diverge.
    Diff(Diff),
    /// Trace when and from which peer each node received the entries of a record.
    Why(Why),
}

/// Run a range of seeds.
#[derive(Debug, Args)]
pub struct Seeds {
    /// Range of seeds, from A (inclusive) to B (exclusive).
    #[arg(value_name = "A..B", value_parser = seeds::parse_range)]
    pub seeds: std::ops::Range<u64>,
    /// Scenario to run (default: generate a random mesh, network, workload and faults from each seed).
    #[arg(long, value_name = "FILE")]
    pub scenario: Option<String>,
    /// Print one line of JSON per seed.
    #[arg(long)]
    pub json: bool,
    /// Write the JSON report of the first failure to this file.
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// First run the regression seeds and scenarios in this directory.
    #[arg(long, value_name = "DIR")]
    pub kept: Option<PathBuf>,
    /// Number of parallel runs (default: the number of CPUs).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub jobs: Option<u16>,
}

/// Run random scenarios for a fixed time.
#[derive(Debug, Args)]
pub struct Swarm {
    /// Duration in minutes.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub minutes: u64,
    /// First seed (default: random).
    #[arg(long, value_name = "N")]
    pub from: Option<u64>,
    /// Print one line of JSON per seed.
    #[arg(long)]
    pub json: bool,
    /// Write the JSON report of the first failure to this file.
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Number of parallel runs (default: the number of CPUs).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub jobs: Option<u16>,
}

/// Rerun a seed or the run in a report.
#[derive(Debug, Args)]
pub struct Replay {
    /// A seed, or a report written by `--report`.
    #[arg(value_name = "SEED|REPORT")]
    pub input: String,
    /// Print the report as JSON.
    #[arg(long)]
    pub json: bool,
    /// Print the scenario instead of running it.
    #[arg(long)]
    pub print: bool,
    /// Also print every step.
    #[arg(long, short)]
    pub verbose: bool,
}

/// Minimise a failing scenario.
#[derive(Debug, Args)]
pub struct Shrink {
    /// A seed, a report written by `--report`, a scenario file, or the name of a built-in scenario.
    #[arg(value_name = "SEED|REPORT|FILE")]
    pub input: String,
    /// Override the seed of the scenario file.
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Time limit for the search, in seconds.
    #[arg(long, value_name = "S", default_value_t = 110, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// Also write the minimised scenario to this file.
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
}

/// Show the first event at which two runs diverge.
#[derive(Debug, Args)]
pub struct Diff {
    /// First run: a history written by `run --history`, a report, a seed, or FILE@SEED.
    #[arg(value_name = "A")]
    pub a: String,
    /// Second run, in any of the same forms.
    #[arg(value_name = "B")]
    pub b: String,
    /// Scenario to run for plain seeds (default: generate one from each seed).
    #[arg(long, value_name = "FILE")]
    pub scenario: Option<String>,
}

/// Trace the replication of a record.
#[derive(Debug, Args)]
pub struct Why {
    /// Prefix of a record ID, entry hash or log ID, or LOG/NUMBER for a single entry.
    #[arg(value_name = "RECORD")]
    pub record: String,
    /// Run to trace: a scenario file, a built-in scenario, a report, or a seed.
    #[arg(long, value_name = "FILE|REPORT|SEED")]
    pub run: String,
    /// Override the seed of the scenario file.
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
}

/// List the built-in scenarios.
#[derive(Debug, Args)]
pub struct List {
    /// Print one line of JSON per scenario.
    #[arg(long)]
    pub json: bool,
}

/// Describe a scenario or a term of the scenario format.
#[derive(Debug, Args)]
pub struct Explain {
    /// A scenario, verb, invariant, counter or link profile (default: list all terms).
    #[arg(value_name = "WORD")]
    pub word: Option<String>,
}

/// Executes a `vatra-chaos sim` subcommand and returns its exit code.
pub fn execute(command: SimCommand) -> ExitCode {
    let result = match command {
        SimCommand::Seeds(args) => seeds::seeds(&args),
        SimCommand::Swarm(args) => seeds::swarm(&args),
        SimCommand::Replay(args) => replay::replay(&args),
        SimCommand::Shrink(args) => replay::shrink(&args),
        SimCommand::Diff(args) => compare::diff(&args),
        SimCommand::Why(args) => compare::why(&args),
    };
    exit_code(result)
}

/// Executes a subcommand that supports both backends and returns its exit code.
pub fn execute_chaos(command: ChaosCommand) -> ExitCode {
    let result = match command {
        ChaosCommand::Run(args) => run::run(&args),
        ChaosCommand::Check { history, output } => run::check(&history, &output),
        ChaosCommand::Doctor { json } => doctor::doctor(json),
        ChaosCommand::List(args) => describe::list(&args),
        ChaosCommand::Explain(args) => describe::explain(&args),
        ChaosCommand::Inside(args) => netns::run_inner(&args).map(|()| 0),
    };
    exit_code(result)
}

fn exit_code(result: anyhow::Result<u8>) -> ExitCode {
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) if out::is_closed_pipe(&error) => ExitCode::from(out::CLOSED_EXIT_CODE),
        Err(error) => {
            out::note(format_args!("error: {error:#}"));
            ExitCode::from(HARNESS_EXIT_CODE)
        }
    }
}

/// Loads the scenario `name` and checks that the simulator supports it.
fn load(name: &str) -> anyhow::Result<vatra_sim::scenario::library::LoadedScenario> {
    let loaded = vatra_sim::scenario::library::load(name)?;
    simulated::check(&loaded.scenario).map_err(|error| error.in_file(name, &loaded.text))?;
    Ok(loaded)
}
