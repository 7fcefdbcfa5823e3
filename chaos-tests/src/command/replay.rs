//! The `replay` and `shrink` subcommands.

use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use serde::Deserialize;
use vatra_sim::scenario::batch::RunRequest;
use vatra_sim::scenario::format::Scenario;
use vatra_sim::scenario::report;
use vatra_sim::scenario::shrink::{self, Minimised};
use vatra_sim::scenario::simulated;
use vatra_sim::scenario::verdict::Outcome;

use crate::command::{Replay, Shrink, load, out};

/// Writes the JSON report of a run to `path`.
pub(super) fn write_report(
    path: &Path,
    request: &RunRequest,
    outcome: &Outcome,
) -> anyhow::Result<()> {
    let report = report::json_report(outcome, &request.scenario().to_string());
    fs::write(path, format!("{report:#}\n"))
        .with_context(|| format!("failed to write {}", path.display()))
}

/// The fields of a JSON report that are needed to replay its run.
#[derive(Deserialize)]
pub(super) struct SavedReport {
    seed: u64,
    history_hash: String,
    scenario_toml: String,
    file: Option<String>,
}

impl SavedReport {
    fn read(path: &str) -> anyhow::Result<SavedReport> {
        let text = fs::read_to_string(path).with_context(|| format!("failed to read {path}"))?;
        serde_json::from_str(&text).with_context(|| {
            format!("{path} is not a report written by `vatra-chaos run --report`")
        })
    }
}

/// Resolves a command-line argument that is a seed, a JSON report or a scenario.
///
/// For a report, also returns the history hash that a replay must reproduce.
pub(super) fn resolve_input(
    input: &str,
    seed: Option<u64>,
) -> anyhow::Result<(RunRequest, Option<String>)> {
    if let Ok(seed) = input.parse() {
        return Ok((RunRequest::generated(seed), None));
    }

    if Path::new(input)
        .extension()
        .is_some_and(|extension| extension == "json")
    {
        let saved = SavedReport::read(input)?;
        let scenario = Scenario::read(input, &saved.scenario_toml)?;
        simulated::check(&scenario).map_err(|error| error.in_file(input, &saved.scenario_toml))?;

        // A generated scenario has no file of its own, so the report stands in for it.
        let file = Some(saved.file.unwrap_or_else(|| input.to_owned()));
        return Ok((
            RunRequest {
                scenario: Some(scenario),
                file,
                seed: saved.seed,
            },
            Some(saved.history_hash),
        ));
    }

    let loaded = load(input)?;
    let seed = seed.unwrap_or(loaded.scenario.seed);
    Ok((
        RunRequest {
            scenario: Some(loaded.scenario),
            file: Some(loaded.name),
            seed,
        },
        None,
    ))
}

/// Reruns a seed or a report. Fails if the history differs from the one in the report.
pub(super) fn replay(args: &Replay) -> anyhow::Result<u8> {
    let (request, hash) = resolve_input(&args.input, None)?;
    if args.print {
        out::text(request.scenario())?;
        return Ok(0);
    }
    let outcome = request.run()?;
    if args.json {
        out::line(report::json_report(
            &outcome,
            &request.scenario().to_string(),
        ))?;
    } else {
        out::line(report::text(&outcome, args.verbose))?;
    }

    if let Some(hash) = hash
        && hash != outcome.history_hash
    {
        anyhow::bail!(
            "the replay diverged from the report: history {}, expected {hash}; the report was written by a \
                 different build",
            outcome.history_hash
        );
    }
    Ok(outcome.verdict.exit_code())
}

/// Minimises a failing scenario and prints the result.
pub(super) fn shrink(args: &Shrink) -> anyhow::Result<u8> {
    let (request, _) = resolve_input(&args.input, args.seed)?;
    let is_terminal = std::io::stderr().is_terminal();
    let mut on_progress = |smaller: &Scenario, runs: u64| {
        let size = format!(
            "{} steps, {} nodes, {} (after {runs} runs)",
            smaller.steps.len(),
            smaller.node_names().count(),
            smaller.duration
        );
        if is_terminal {
            drop(write!(io::stderr(), "\r\x1b[K{size}"));
        }
    };

    let minimal = shrink::shrink(
        &request.scenario(),
        request.seed,
        Duration::from_secs(args.seconds),
        &mut on_progress,
    )?;

    if is_terminal {
        out::note("");
    }

    let Minimised {
        scenario,
        outcome,
        runs,
        timed_out: is_cut_short,
    } = minimal;
    let text = scenario.to_string();
    let name = match &args.out {
        Some(path) => {
            fs::write(path, &text)
                .with_context(|| format!("failed to write {}", path.display()))?;
            path.display().to_string()
        }
        None => "FILE".to_owned(),
    };

    out::text(&text)?;
    let stop_reason = if is_cut_short {
        "time limit reached; a smaller scenario may exist"
    } else {
        "no smaller scenario fails"
    };

    let steps = scenario.steps.len();
    let nodes = scenario.node_names().count();
    out::note(format_args!(
        "# {steps} steps, {nodes} nodes after {runs} runs; {stop_reason}"
    ));

    if let Some(violation) = outcome.violations.first() {
        let message = report::with_node_names(
            violation.message.lines().next().unwrap_or_default(),
            &outcome.nodes,
        );
        out::note(format_args!("# {}: {message}", violation.invariant));
    }

    out::note(format_args!(
        "# to reproduce: vatra-chaos run {name} --seed {}",
        request.seed
    ));
    Ok(outcome.verdict.exit_code())
}
