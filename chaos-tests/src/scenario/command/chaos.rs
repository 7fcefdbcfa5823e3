//! What serves both backends: `run`, `check` and `doctor`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::{Explain, List, describe, out};
use crate::lab::lock;
use crate::scenario::batch::RunRequest;
use crate::scenario::format::{Backend, Scenario};
use crate::scenario::netns::{self, Injector, history};
use crate::scenario::verdict::{HARNESS_EXIT_CODE, Outcome, Verdict};
use crate::scenario::{library, report, simulated};

/// What a chaos tester does.
#[derive(Debug, Subcommand)]
pub enum ChaosCommand {
    /// Run scenarios, simulated or on real processes.
    ///
    /// Exit codes: 0 pass, 1 an invariant was broken (safety), 2 the mesh did not come together (liveness), 3 void: the faults did
    /// not bite, 4 the harness failed or was interrupted.
    Run(RunArgs),
    /// Judge the history of a run on real processes again.
    Check {
        /// Its history.jsonl, or the folder of its report.
        history: PathBuf,
        /// How it is told.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Say which faults this user can inject on this machine, and what would give the others.
    Doctor {
        /// Print one line of JSON for each kind.
        #[arg(long)]
        json: bool,
    },
    /// List the scenarios that come with the program.
    List(List),
    /// Explain a scenario, a key, a verb, a hostile act, an invariant, a counter or a profile.
    Explain(Explain),
    /// The second process of a run.
    #[command(hide = true)]
    Inside(netns::InnerArgs),
}

/// What is run, and how.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Scenario files, or names from `list`.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<String>,
    /// What runs them.
    #[arg(long, value_enum, default_value_t)]
    backend: Backend,
    /// Another seed than the file's.
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// The binary of the version before, for upgrades. That of this version is beside this program, or named by VATRA_BIN.
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// Runs at the same time. Real nodes answer later when they share processors.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    jobs: u16,
    /// Call what this backend or this machine cannot run "not tested", and go on.
    #[arg(long)]
    skip_unable: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// How a verdict is told.
#[derive(Debug, Args)]
pub struct OutputArgs {
    /// Write report.html, report.json and junit.xml here, and the history and logs of real nodes; of several files into a
    /// folder each.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Print the report as JSON, one line for each run.
    #[arg(long)]
    json: bool,
}

pub(super) fn execute(command: ChaosCommand) -> anyhow::Result<u8> {
    match command {
        ChaosCommand::Run(args) => args.run_all(),
        ChaosCommand::Check { history, output } => {
            let (outcome, scenario) = check_history(&history)?;
            output.emit(&outcome, &scenario, output.report.as_deref(), false).map(Verdict::exit_code)
        }
        ChaosCommand::Doctor { json } => doctor(json),
        ChaosCommand::List(args) => describe::list(&args),
        ChaosCommand::Explain(args) => describe::explain(&args),
        ChaosCommand::Inside(args) => netns::run_inner(&args).map(|()| 0),
    }
}

fn check_history(path: &Path) -> anyhow::Result<(Outcome, Scenario)> {
    let file = if path.is_dir() { path.join(history::FILE) } else { path.to_owned() };
    let checked = fs::read_to_string(&file).map_err(Into::into).and_then(|text| netns::check_history(&text));
    checked.with_context(|| {
        format!(
            "{} is not a history of a run on real processes (for the report.json of a simulated run, use `sim \
                 replay`)",
            file.display()
        )
    })
}

fn doctor(is_json: bool) -> anyhow::Result<u8> {
    let binary = ("the vatra binary is available", crate::lab::binary::find().map(drop));
    for (faults, probe) in
        [binary].into_iter().chain(Injector::ALL.map(|injector| (injector.faults(), injector.probe())))
    {
        let (remedy, [good, odd]) =
            (probe.err().map(|error| error.to_string()), [Verdict::Pass, Verdict::Void].map(report::style));
        match remedy {
            _ if is_json => out::line(json!({"description": faults, "able": remedy.is_none(), "remedy": remedy}))?,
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
            let texts = [report::html(outcome, &scenario), format!("{document:#}\n"), report::junit(outcome)];
            let written = fs::create_dir_all(dir)
                .and_then(|()| REPORTS.iter().zip(texts).try_for_each(|(name, text)| fs::write(dir.join(name), text)));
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
        let (scenario, in_file) = (&loaded.scenario, |error: crate::scenario::format::error::FileError| {
            error.in_file(&loaded.name, &loaded.text)
        });
        if self.backend == Backend::Sim {
            return Ok(simulated::check(scenario).map_err(in_file)?);
        }
        for injector in netns::check(scenario, seed).map_err(in_file)? {
            injector
                .probe()
                .map_err(|remedy| anyhow::anyhow!("{}: {remedy}; see `vatra-chaos doctor`", loaded.name))?;
        }
        let upgrades =
            !scenario.mesh.version.is_empty() || scenario.steps.iter().any(|step| step.action.row().name == "upgrade");
        ensure!(
            !upgrades || self.previous.as_ref().is_some_and(|binary| binary.is_file()),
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
        for signal in [SIGINT, SIGTERM, SIGHUP].into_iter().filter(|_| self.backend == Backend::Netns) {
            signal_hook::flag::register(signal, interrupted.clone())?;
        }
        let (bars, pending, verdicts) = (MultiProgress::new(), Mutex::new(requests.iter()), Mutex::new(Vec::new()));
        let work = || {
            for request in std::iter::from_fn(|| lock(&pending).next().filter(|_| !interrupted.load(Ordering::Relaxed)))
            {
                let verdict = self.run_one(request, &bars, &interrupted).with_context(|| request.scenario().name);
                lock(&verdicts).push(
                    verdict.inspect_err(|error| bars.suspend(|| out::note(format_args!("error: {error:#}")))).ok(),
                );
            }
        };
        std::thread::scope(|scope| (0..self.jobs).for_each(|_| drop(scope.spawn(work))));
        let worst = lock(&verdicts).iter().copied().min().flatten().filter(|_| !interrupted.load(Ordering::Relaxed));
        Ok(worst.map_or(HARNESS_EXIT_CODE, Verdict::exit_code))
    }

    fn run_one(&self, request: &RunRequest, bars: &MultiProgress, interrupted: &AtomicBool) -> anyhow::Result<Verdict> {
        let (scenario, is_one_of_many) = (request.scenario(), self.files.len() > 1);
        let name = request.file.as_ref().and_then(|file| Path::new(file).file_stem()).filter(|_| is_one_of_many);
        let dir = self.output.report.as_ref().map(|dir| dir.join(name.unwrap_or_default()));
        // The verdict of an earlier run must not pass for that of one that breaks off.
        dir.iter().flat_map(|dir| REPORTS.map(|name| dir.join(name))).for_each(|file| drop(fs::remove_file(file)));
        let outcome = if self.backend == Backend::Sim {
            request.run()?
        } else {
            let style = ProgressStyle::with_template("{prefix:20} {bar:20} {pos:>3}/{len} s  {wide_msg}")?;
            let (bar, scratch) = (
                bars.add(ProgressBar::new(0).with_style(style).with_prefix(scenario.name.clone())),
                tempfile::tempdir()?,
            );
            let dir = dir.as_deref().unwrap_or(scratch.path());
            let previous = self.previous.as_ref().map(std::path::absolute).transpose()?;
            let result = netns::run(request, dir, previous.as_deref(), &bar, interrupted);
            bar.finish_and_clear();
            Outcome { file: request.file.clone(), ..result.and_then(|()| check_history(dir))?.0 }
        };
        bars.suspend(|| self.output.emit(&outcome, &scenario, dir.as_deref(), is_one_of_many))
    }
}
