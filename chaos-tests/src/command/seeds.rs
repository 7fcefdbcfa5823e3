//! The `seeds` and `swarm` subcommands, which run many seeds.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use indicatif::{ProgressBar, ProgressStyle};
use vatra_sim::scenario::batch::{self, RunRequest, jobs};
use vatra_sim::scenario::verdict::{Outcome, Verdict};
use vatra_sim::scenario::{effects, report};

use crate::command::replay::write_report;
use crate::command::{Seeds, Swarm, load, out};

/// Maximum number of seeds per command.
const SEEDS_MAX: u64 = 10_000_000;
/// Maximum number of failed or void runs that are printed in full.
const SHOWN_MAX: u64 = 3;
/// Number of random scenarios that `swarm` submits per batch.
const CHUNK: u64 = 64;

/// Parses a seed range `A..B`.
pub(super) fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let expected =
        "expected A..B, such as 0..500, for the seeds from A (inclusive) to B (exclusive)";
    let (from, to) = text.split_once("..").ok_or(expected)?;
    let number = |text: &str| {
        text.parse::<u64>()
            .map_err(|_| format!("\"{text}\" is not a number; {expected}"))
    };
    let from = number(from)?;
    let to = number(to)?;
    if from >= to {
        return Err(format!("{from}..{to} is empty; {expected}"));
    }
    if to - from > SEEDS_MAX {
        return Err(format!("{from}..{to} has more than {SEEDS_MAX} seeds"));
    }

    Ok(from..to)
}

/// Progress display and totals of a series of runs.
struct Progress<'r> {
    json: bool,
    report: Option<&'r Path>,
    worst: Verdict,
    passed: u64,
    failed: u64,
    void: u64,
    simulated_s: f64,
    began: Instant,
    bar: ProgressBar,
}

impl<'r> Progress<'r> {
    fn new(json: bool, report: Option<&'r Path>, count: Option<u64>) -> Progress<'r> {
        let bar = match count {
            // The bar is hidden if standard error is not a terminal.
            Some(count) => ProgressBar::new(count),
            None => ProgressBar::new_spinner(),
        };

        let template = if count.is_some() {
            "{bar:40} {pos}/{len} seeds, {eta} left {msg}"
        } else {
            "{pos} seeds {msg}"
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }

        Progress {
            json,
            report,
            worst: Verdict::Pass,
            passed: 0,
            failed: 0,
            void: 0,
            simulated_s: 0.0,
            began: Instant::now(),
            bar,
        }
    }

    /// Records and prints the outcome of one run.
    fn record(&mut self, request: &RunRequest, outcome: &Outcome) -> anyhow::Result<()> {
        self.worst = self.worst.min(outcome.verdict);
        self.simulated_s += outcome.simulated_s;
        self.bar.inc(1);

        let is_first_failure = self.failed == 0;
        match outcome.verdict {
            Verdict::Pass => self.passed += 1,
            Verdict::Void => self.void += 1,
            Verdict::Safety | Verdict::Liveness => self.failed += 1,
        }

        let fails = matches!(outcome.verdict, Verdict::Safety | Verdict::Liveness);
        // Write the report before printing, which fails if standard output is closed.
        if fails
            && is_first_failure
            && let Some(path) = self.report
        {
            write_report(path, request, outcome)?;
        }

        if self.json {
            out::line(report::json_summary(outcome))?;
        } else if outcome.verdict != Verdict::Pass && self.failed + self.void <= SHOWN_MAX {
            self.bar
                .suspend(|| out::line(report::text(outcome, false)))?;
        } else if outcome.verdict != Verdict::Pass {
            let line = format!(
                "{}: to reproduce: {}",
                report::headline(outcome.verdict),
                request.reproduce()
            );
            self.bar.suspend(|| out::line(line))?;
        }

        if self.json && outcome.verdict != Verdict::Pass {
            self.bar
                .suspend(|| out::note(format_args!("to reproduce: {}", request.reproduce())));
        }
        Ok(())
    }

    fn finish(self) -> anyhow::Result<u8> {
        self.bar.finish_and_clear();
        let elapsed = self.began.elapsed().as_secs_f64();
        let text = format!(
            "{} seeds: {} passed, {} failed, {} void; {:.0} s simulated in {elapsed:.1} s ({:.0}x real time)",
            self.passed + self.failed + self.void,
            self.passed,
            self.failed,
            self.void,
            self.simulated_s,
            self.simulated_s / elapsed.max(0.001)
        );
        if self.json {
            out::note(text);
        } else {
            let color = report::style(self.worst);
            out::line(format_args!("{color}{text}{color:#}"))?;
        }

        Ok(self.worst.exit_code())
    }
}

/// Runs a range of seeds.
pub(super) fn seeds(args: &Seeds) -> anyhow::Result<u8> {
    let mut requests = match &args.kept {
        Some(dir) => regressions(dir)?,
        None => Vec::new(),
    };
    let mut kept_remaining = requests.len();

    let loaded = args.scenario.as_deref().map(load).transpose()?;
    if let Some(loaded) = &loaded {
        effects::check(&loaded.scenario).map_err(|it| it.in_file(&loaded.name, &loaded.text))?;
    }
    requests.extend(args.seeds.clone().map(|seed| match &loaded {
        Some(loaded) => RunRequest {
            scenario: Some(loaded.scenario.clone()),
            file: Some(loaded.name.clone()),
            seed,
        },
        None => RunRequest::generated(seed),
    }));

    let mut progress = Progress::new(
        args.json,
        args.report.as_deref(),
        Some(requests.len() as u64),
    );
    let mut result = Ok(());
    batch::run(&requests, jobs(args.jobs), |request, mut outcome| {
        // The outcomes arrive in the order of the requests.
        if kept_remaining > 0 {
            kept_remaining -= 1;
            outcome = outcome.ignoring_ineffective_steps();
        }

        result = progress.record(request, &outcome);
        result.is_ok()
    })?;
    result?;
    progress.finish()
}

/// Loads the regression cases in `dir`: the seeds in `drawn.txt` (one per line, followed by a note) and all scenario
/// files.
fn regressions(dir: &Path) -> anyhow::Result<Vec<RunRequest>> {
    let mut requests = Vec::new();
    let seeds_path = dir.join("drawn.txt");
    if seeds_path.is_file() {
        let text = fs::read_to_string(&seeds_path)
            .with_context(|| format!("failed to read {}", seeds_path.display()))?;
        for line in text
            .lines()
            .filter(|line| !line.trim().is_empty() && !line.starts_with('#'))
        {
            let seed = line
                .split_whitespace()
                .next()
                .and_then(|word| word.parse().ok())
                .with_context(|| {
                    format!(
                        "{}: \"{line}\" does not start with a seed",
                        seeds_path.display()
                    )
                })?;
            requests.push(RunRequest::generated(seed));
        }
    }

    let files = fs::read_dir(dir).with_context(|| format!("failed to read {}", dir.display()))?;
    let mut paths = Vec::new();
    for file in files {
        paths.push(
            file.with_context(|| format!("failed to read {}", dir.display()))?
                .path(),
        );
    }

    paths.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == "toml")
    });
    paths.sort();

    for path in paths {
        let loaded = load(&path.display().to_string())?;
        let seed = loaded.scenario.seed;
        requests.push(RunRequest {
            scenario: Some(loaded.scenario),
            file: Some(loaded.name),
            seed,
        });
    }

    Ok(requests)
}

/// Runs random scenarios until the time limit.
pub(super) fn swarm(args: &Swarm) -> anyhow::Result<u8> {
    let from = args.from.unwrap_or_else(|| rand::random::<u64>() >> 24);
    out::note(format_args!(
        "starting at seed {from}; pass `--from {from}` to repeat this run"
    ));

    let until = Instant::now() + Duration::from_secs(args.minutes * 60);
    let mut progress = Progress::new(args.json, args.report.as_deref(), None);
    let mut next = from;
    while Instant::now() < until {
        let requests: Vec<RunRequest> = (next..next.saturating_add(CHUNK))
            .map(RunRequest::generated)
            .collect();
        let mut result = Ok(());
        batch::run(&requests, jobs(args.jobs), |request, outcome| {
            result = progress.record(request, &outcome);
            result.is_ok() && Instant::now() < until
        })?;
        result?;
        next = next.saturating_add(CHUNK);
    }

    progress.finish()
}
