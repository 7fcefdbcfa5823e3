//! The `run` subcommand, which runs scenarios on either backend, and `check`, which evaluates a recorded run.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, bail, ensure};
use clap::Args;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use vatra_sim::scenario::batch::RunRequest;
use vatra_sim::scenario::format::error::FileError;
use vatra_sim::scenario::format::{Backend, Scenario};
use vatra_sim::scenario::library::{self, LoadedScenario};
use vatra_sim::scenario::verdict::{HARNESS_EXIT_CODE, Outcome, Verdict};
use vatra_sim::scenario::{effects, report, simulated};

use crate::command::out;
use crate::netns::{self, history};

/// The files in a report directory.
const REPORTS: [&str; 3] = ["report.html", "report.json", "junit.xml"];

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
    /// Binary of the previous version, for scenarios with several versions. The current binary is taken from VATRA_BIN or from the
    /// directory of this executable.
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// Number of parallel runs. Real nodes have higher latency when they share CPUs.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    jobs: u16,
    /// Skip scenarios that this backend or host cannot run, and report them as "not tested".
    #[arg(long)]
    skip_unable: bool,
    /// Also write all events of a simulated run to this file, for use with `sim diff`.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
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
    /// Also print every step.
    #[arg(long, short)]
    verbose: bool,
}

/// Runs scenario files and returns the exit code of the worst verdict.
pub(super) fn run(args: &RunArgs) -> anyhow::Result<u8> {
    ensure!(
        args.history.is_none() || (args.files.len() == 1 && args.backend == Backend::Sim),
        "--history requires a single FILE and the sim backend"
    );

    let runner = Runner {
        args,
        requests: args.requests()?,
        next: AtomicUsize::new(0),
        is_interrupted: Arc::default(),
        bars: MultiProgress::new(),
    };
    if args.backend == Backend::Netns {
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, runner.is_interrupted.clone())?;
        }
    }

    let mut verdicts = Vec::new();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..args.jobs)
            .map(|_| scope.spawn(|| runner.work()))
            .collect();
        for worker in workers {
            let Ok(result) = worker.join() else {
                bail!("the harness panicked");
            };
            verdicts.extend(result?);
        }
        Ok(())
    })?;

    // A failed run is `None`, which orders before every verdict, so any harness error decides the exit code.
    match verdicts.into_iter().min().flatten() {
        Some(worst) if !runner.is_interrupted.load(Ordering::Relaxed) => Ok(worst.exit_code()),
        _ => Ok(HARNESS_EXIT_CODE),
    }
}

/// Evaluates the recorded history of a run on real processes, and returns the exit code of its verdict.
pub(super) fn check(history: &Path, output: &OutputArgs) -> anyhow::Result<u8> {
    let (outcome, scenario) = check_history(history)?;
    if let Some(dir) = &output.report {
        write_reports(dir, &outcome, &scenario)?;
    }

    out::line(output.format(&outcome, &scenario))?;
    Ok(outcome.verdict.exit_code())
}

impl RunArgs {
    /// Loads the scenarios, leaving out those that `--skip-unable` skips.
    fn requests(&self) -> anyhow::Result<Vec<RunRequest>> {
        if let Some(previous) = &self.previous {
            ensure!(
                previous.is_file(),
                "--previous {}: no such file",
                previous.display()
            );
        }

        let mut requests = Vec::new();
        for file in &self.files {
            let loaded = library::load(file)?;
            let seed = self.seed.unwrap_or(loaded.scenario.seed);
            effects::check(&loaded.scenario)
                .map_err(|it| it.in_file(&loaded.name, &loaded.text))?;

            // Whoever passes a previous version must not be told that all went well without it having run.
            let is_required = self.previous.is_some() && uses_previous(&loaded.scenario);
            match self.check_support(&loaded, seed) {
                Ok(()) => requests.push(RunRequest {
                    scenario: Some(loaded.scenario),
                    file: Some(loaded.name),
                    seed,
                }),
                Err(reason) if self.skip_unable && !is_required => {
                    out::note(format_args!("not tested: {reason}"));
                }
                Err(reason) => return Err(reason),
            }
        }

        ensure!(!requests.is_empty(), "no scenario was run");
        Ok(requests)
    }

    /// Checks that the backend and this host can run a scenario.
    fn check_support(&self, loaded: &LoadedScenario, seed: u64) -> anyhow::Result<()> {
        let scenario = &loaded.scenario;
        let in_file = |error: FileError| error.in_file(&loaded.name, &loaded.text);
        if self.backend == Backend::Sim {
            return Ok(simulated::check(scenario).map_err(in_file)?);
        }

        for injector in netns::check(scenario, seed).map_err(in_file)? {
            if let Err(remedy) = injector.probe() {
                bail!("{}: {remedy}; see `vatra-chaos doctor`", loaded.name);
            }
        }

        ensure!(
            self.previous.is_some() || !uses_previous(scenario),
            "{}: this scenario needs the previous version; pass its binary with --previous",
            loaded.name
        );
        Ok(())
    }

    /// Returns the directory for the reports of `request`, if reports were requested.
    fn report_dir(&self, request: &RunRequest) -> Option<PathBuf> {
        let dir = self.output.report.as_ref()?;
        match &request.file {
            Some(file) if self.files.len() > 1 => {
                Some(dir.join(Path::new(file).file_stem().unwrap_or_default()))
            }
            _ => Some(dir.clone()),
        }
    }
}

impl OutputArgs {
    fn format(&self, outcome: &Outcome, scenario: &Scenario) -> String {
        if self.json {
            report::json_report(outcome, &scenario.to_string()).to_string()
        } else {
            report::text(outcome, self.verbose)
        }
    }
}

/// The state that the threads of one `run` command share.
struct Runner<'a> {
    args: &'a RunArgs,
    requests: Vec<RunRequest>,
    /// Index of the first request that no thread has taken.
    next: AtomicUsize,
    is_interrupted: Arc<AtomicBool>,
    bars: MultiProgress,
}

impl Runner<'_> {
    /// Runs requests until none is left. Returns their verdicts, with `None` for each run in which the harness failed.
    ///
    /// Fails only if standard output is closed.
    fn work(&self) -> anyhow::Result<Vec<Option<Verdict>>> {
        let mut verdicts = Vec::new();
        while !self.is_interrupted.load(Ordering::Relaxed) {
            let index = self.next.fetch_add(1, Ordering::Relaxed);
            let Some(request) = self.requests.get(index) else {
                break;
            };

            let dir = self.args.report_dir(request);
            match self.run_and_report(request, dir.as_deref()) {
                Ok(outcome) => {
                    self.print(request, &outcome)?;
                    verdicts.push(Some(outcome.verdict));
                }
                Err(error) => {
                    let name = request.scenario().name;
                    self.bars
                        .suspend(|| out::note(format_args!("error: {name}: {error:#}")));
                    verdicts.push(None);
                }
            }
        }

        Ok(verdicts)
    }

    /// Runs one scenario, and writes its reports to `dir`.
    fn run_and_report(&self, request: &RunRequest, dir: Option<&Path>) -> anyhow::Result<Outcome> {
        // Delete earlier reports, so that they cannot be mistaken for the result of an aborted run.
        if let Some(dir) = dir {
            for name in REPORTS {
                let _ = fs::remove_file(dir.join(name));
            }
        }

        let outcome = if self.args.backend == Backend::Sim {
            self.simulate(request)?
        } else {
            self.run_on_processes(request, dir)?
        };

        if let Some(dir) = dir {
            write_reports(dir, &outcome, &request.scenario())?;
        }
        Ok(outcome)
    }

    fn simulate(&self, request: &RunRequest) -> anyhow::Result<Outcome> {
        let Some(path) = &self.args.history else {
            return Ok(request.run()?);
        };

        let (outcome, history) = simulated::run_with_history(&request.scenario(), request.seed)?;
        fs::write(path, history).with_context(|| format!("failed to write {}", path.display()))?;
        Ok(Outcome {
            file: request.file.clone(),
            reproduce: request.reproduce(),
            ..outcome
        })
    }

    fn run_on_processes(
        &self,
        request: &RunRequest,
        dir: Option<&Path>,
    ) -> anyhow::Result<Outcome> {
        let scratch = tempfile::tempdir()?;
        let dir = dir.unwrap_or(scratch.path());
        let previous = match &self.args.previous {
            Some(binary) if uses_previous(&request.scenario()) => Some(binary.canonicalize()?),
            _ => None,
        };

        let style =
            ProgressStyle::with_template("{prefix:20} {bar:20} {pos:>3}/{len} s  {wide_msg}")?;
        let bar = ProgressBar::new(0)
            .with_style(style)
            .with_prefix(request.scenario().name);
        let bar = self.bars.add(bar);
        let result = netns::run(
            request,
            dir,
            previous.as_deref(),
            &bar,
            &self.is_interrupted,
        );
        bar.finish_and_clear();
        result?;

        let (outcome, _) = check_history(dir)?;
        Ok(Outcome {
            file: request.file.clone(),
            ..outcome
        })
    }

    /// Prints an outcome. If there are several scenarios, one that passes gets a single line.
    fn print(&self, request: &RunRequest, outcome: &Outcome) -> std::io::Result<()> {
        let output = &self.args.output;
        let is_brief = self.args.files.len() > 1 && !output.json && !output.verbose;
        let text = if is_brief && outcome.verdict == Verdict::Pass {
            report::brief(outcome)
        } else {
            output.format(outcome, &request.scenario())
        };
        self.bars.suspend(|| out::line(text))
    }
}

/// Returns whether any node of `scenario` may run the previous version.
fn uses_previous(scenario: &Scenario) -> bool {
    let mut verbs = scenario.steps.iter().map(|step| step.action.row().name);
    !scenario.mesh.version.is_empty() || verbs.any(|verb| verb == "upgrade")
}

/// Evaluates the history in `path`, which is the file or its report directory.
fn check_history(path: &Path) -> anyhow::Result<(Outcome, Scenario)> {
    let file = if path.is_dir() {
        path.join(history::FILE)
    } else {
        path.to_owned()
    };
    let context = || {
        format!(
            "{} is not a history of a run on real processes (for the report.json of a simulated run, use `sim \
             replay`)",
            file.display()
        )
    };

    let text = fs::read_to_string(&file).with_context(context)?;
    netns::check_history(&text).with_context(context)
}

fn write_reports(dir: &Path, outcome: &Outcome, scenario: &Scenario) -> anyhow::Result<()> {
    let scenario = scenario.to_string();
    let texts = [
        report::html(outcome, &scenario),
        format!("{:#}\n", report::json_report(outcome, &scenario)),
        report::junit(outcome),
    ];

    let context = || format!("--report {}", dir.display());
    fs::create_dir_all(dir).with_context(context)?;
    for (name, text) in REPORTS.iter().zip(texts) {
        fs::write(dir.join(name), text).with_context(context)?;
    }
    Ok(())
}
