//! The subcommands that support both backends: `run`, `check` and `doctor`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use vatra_sim::scenario::batch::RunRequest;
use vatra_sim::scenario::format::{Backend, Scenario};
use vatra_sim::scenario::verdict::{HARNESS_EXIT_CODE, Outcome, Verdict};
use vatra_sim::scenario::{library, report, simulated};

use super::{Explain, List, describe, out};
use crate::netns::{self, Injector, history};

/// Top-level scenario subcommands of `vatra-chaos`.
#[derive(Debug, Subcommand)]
pub enum ChaosCommand {
    /// Run scenarios in the simulator or on real processes.
    ///
    /// Exit codes: 0 pass, 1 safety violation (an invariant failed), 2 liveness violation (the mesh did not converge),
    /// 3 void (the faults did not take effect), 4 harness error or interruption.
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

/// Arguments of `vatra-chaos run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Scenario files, or names of built-in scenarios (see `list`).
    #[arg(required = true, value_name = "FILE")]
    files: Vec<String>,
    /// Backend that runs the scenarios.
    #[arg(long, value_enum, default_value_t)]
    backend: Backend,
    /// Override the seed of the scenario.
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Binary of the previous version, for upgrade scenarios. The current binary is taken from VATRA_BIN or from the
    /// directory of this executable.
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// Number of parallel runs. Real nodes have higher latency when they share CPUs.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    jobs: u16,
    /// Skip scenarios that this backend or host cannot run, and report them as "not tested".
    #[arg(long)]
    skip_unable: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options for reporting a verdict.
#[derive(Debug, Args)]
pub struct OutputArgs {
    /// Write report.html, report.json, junit.xml and, for real nodes, the history and logs to this directory. With
    /// several scenarios, each gets a subdirectory.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Print the report as JSON, one line per run.
    #[arg(long)]
    json: bool,
}

pub(super) fn execute(command: ChaosCommand) -> anyhow::Result<u8> {
    match command {
        ChaosCommand::Run(args) => args.run_all(),
        ChaosCommand::Check { history, output } => {
            let (outcome, scenario) = check_history(&history)?;
            output
                .emit(&outcome, &scenario, output.report.as_deref(), false)
                .map(Verdict::exit_code)
        }
        ChaosCommand::Doctor { json } => doctor(json),
        ChaosCommand::List(args) => describe::list(&args),
        ChaosCommand::Explain(args) => describe::explain(&args),
        ChaosCommand::Inside(args) => netns::run_inner(&args).map(|()| 0),
    }
}

fn check_history(path: &Path) -> anyhow::Result<(Outcome, Scenario)> {
    let file = if path.is_dir() {
        path.join(history::FILE)
    } else {
        path.to_owned()
    };
    let checked = fs::read_to_string(&file)
        .map_err(Into::into)
        .and_then(|text| netns::check_history(&text));
    checked.with_context(|| {
        format!(
            "{} is not a history of a run on real processes (for the report.json of a simulated run, use `sim \
                 replay`)",
            file.display()
        )
    })
}

fn doctor(is_json: bool) -> anyhow::Result<u8> {
    let binary = (
        "the vatra binary is available",
        crate::lab::binary::find().map(drop),
    );
    for (faults, probe) in [binary]
        .into_iter()
        .chain(Injector::ALL.map(|injector| (injector.faults(), injector.probe())))
    {
        let (remedy, [good, odd]) = (
            probe.err().map(|error| error.to_string()),
            [Verdict::Pass, Verdict::Void].map(report::style),
        );
        match remedy {
            _ if is_json => out::line(
                json!({"description": faults, "able": remedy.is_none(), "remedy": remedy}),
            )?,
            None => out::line(format_args!("{good}yes{good:#}  {faults}"))?,
            Some(remedy) => out::line(format_args!("{odd}no{odd:#}   {faults}\n     {remedy}"))?,
        }
    }
    Ok(0)
}

impl OutputArgs {
    fn emit(
        &self,
        outcome: &Outcome,
        scenario: &Scenario,
        dir: Option<&Path>,
        is_brief: bool,
    ) -> anyhow::Result<Verdict> {
        let (scenario, verdict) = (scenario.to_string(), outcome.verdict);
        let document = report::json_report(outcome, &scenario);
        if let Some(dir) = dir {
            let texts = [
                report::html(outcome, &scenario),
                format!("{document:#}\n"),
                report::junit(outcome),
            ];
            let written = fs::create_dir_all(dir).and_then(|()| {
                REPORTS
                    .iter()
                    .zip(texts)
                    .try_for_each(|(name, text)| fs::write(dir.join(name), text))
            });
            written.with_context(|| format!("--report {}", dir.display()))?;
        }
        out::line(match (self.json, is_brief && verdict == Verdict::Pass) {
            (true, _) => document.to_string(),
            (false, true) => report::brief(outcome),
            (false, false) => report::text(outcome, false),
        })?;
        Ok(verdict)
    }
}

const REPORTS: [&str; 3] = ["report.html", "report.json", "junit.xml"];

impl RunArgs {
    fn check(&self, loaded: &library::LoadedScenario, seed: u64) -> anyhow::Result<()> {
        let (scenario, in_file) = (
            &loaded.scenario,
            |error: vatra_sim::scenario::format::error::FileError| {
                error.in_file(&loaded.name, &loaded.text)
            },
        );
        if self.backend == Backend::Sim {
            return Ok(simulated::check(scenario).map_err(in_file)?);
        }
        for injector in netns::check(scenario, seed).map_err(in_file)? {
            injector.probe().map_err(|remedy| {
                anyhow::anyhow!("{}: {remedy}; see `vatra-chaos doctor`", loaded.name)
            })?;
        }
        let upgrades = !scenario.mesh.version.is_empty()
            || scenario
                .steps
                .iter()
                .any(|step| step.action.row().name == "upgrade");
        ensure!(
            !upgrades
                || self
                    .previous
                    .as_ref()
                    .is_some_and(|binary| binary.is_file()),
            "{}: this scenario needs the previous version; pass its binary with --previous",
            loaded.name
        );
        Ok(())
    }

    fn run_all(&self) -> anyhow::Result<u8> {
        let mut requests = Vec::new();
        for file in &self.files {
            let loaded = library::load(file)?;
            let seed = self.seed.unwrap_or(loaded.scenario.seed);
            match self.check(&loaded, seed) {
                Err(reason) if self.skip_unable => out::note(format_args!("not tested: {reason}")),
                checked => requests.push(checked.map(|()| RunRequest {
                    scenario: Some(loaded.scenario),
                    file: Some(loaded.name),
                    seed,
                })?),
            }
        }
        ensure!(!requests.is_empty(), "no scenario was run");
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP]
            .into_iter()
            .filter(|_| self.backend == Backend::Netns)
        {
            signal_hook::flag::register(signal, interrupted.clone())?;
        }
        let (bars, pending, verdicts) = (
            MultiProgress::new(),
            Mutex::new(requests.iter()),
            Mutex::new(Vec::new()),
        );
        let work = || {
            for request in std::iter::from_fn(|| {
                pending
                    .lock()
                    .next()
                    .filter(|_| !interrupted.load(Ordering::Relaxed))
            }) {
                let verdict = self
                    .run_one(request, &bars, &interrupted)
                    .with_context(|| request.scenario().name);
                verdicts.lock().push(
                    verdict
                        .inspect_err(|error| {
                            bars.suspend(|| out::note(format_args!("error: {error:#}")))
                        })
                        .ok(),
                );
            }
        };
        std::thread::scope(|scope| (0..self.jobs).for_each(|_| drop(scope.spawn(work))));
        // A failed run is `None`, which orders before every verdict, so any harness error decides the exit code.
        let worst = verdicts
            .lock()
            .iter()
            .copied()
            .min()
            .flatten()
            .filter(|_| !interrupted.load(Ordering::Relaxed));
        Ok(worst.map_or(HARNESS_EXIT_CODE, Verdict::exit_code))
    }

    fn run_one(
        &self,
        request: &RunRequest,
        bars: &MultiProgress,
        interrupted: &AtomicBool,
    ) -> anyhow::Result<Verdict> {
        let (scenario, is_one_of_many) = (request.scenario(), self.files.len() > 1);
        let name = request
            .file
            .as_ref()
            .and_then(|file| Path::new(file).file_stem())
            .filter(|_| is_one_of_many);
        let dir = self
            .output
            .report
            .as_ref()
            .map(|dir| dir.join(name.unwrap_or_default()));
        // Delete earlier reports, so that they cannot be mistaken for the result of an aborted run.
        dir.iter()
            .flat_map(|dir| REPORTS.map(|name| dir.join(name)))
            .for_each(|file| drop(fs::remove_file(file)));
        let outcome = if self.backend == Backend::Sim {
            request.run()?
        } else {
            let style =
                ProgressStyle::with_template("{prefix:20} {bar:20} {pos:>3}/{len} s  {wide_msg}")?;
            let (bar, scratch) = (
                bars.add(
                    ProgressBar::new(0)
                        .with_style(style)
                        .with_prefix(scenario.name.clone()),
                ),
                tempfile::tempdir()?,
            );
            let dir = dir.as_deref().unwrap_or(scratch.path());
            let previous = self
                .previous
                .as_ref()
                .map(std::path::absolute)
                .transpose()?;
            let result = netns::run(request, dir, previous.as_deref(), &bar, interrupted);
            bar.finish_and_clear();
            Outcome {
                file: request.file.clone(),
                ..result.and_then(|()| check_history(dir))?.0
            }
        };
        bars.suspend(|| {
            self.output
                .emit(&outcome, &scenario, dir.as_deref(), is_one_of_many)
        })
    }
}
