//! Reports of a run, as text and as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anstyle::{AnsiColor, Style};
use serde_json::{Value, json};
use vatra_protocol::text::truncate;

use super::format::Backend;
use super::format::quantity::Span;
use super::lanes::{FINAL_ISOLATION, Lane, lanes};
use crate::scenario::verdict::{
    INVARIANTS, Invariant, InvariantStatus, LATENCY_TARGET, Outcome, Verdict, Violation,
};

mod html;

pub use self::html::{html, junit};

const BOLD: Style = Style::new().bold();
const GOOD: Style = AnsiColor::Green.on_default();
const BAD: Style = AnsiColor::Red.on_default().bold();
const WARNING: Style = AnsiColor::Yellow.on_default();
const FAINT: Style = Style::new().dimmed();

/// Width of a text report, in columns.
const WIDTH: usize = 100;
/// Maximum number of violations shown per invariant.
const EVIDENCE_MAX: usize = 3;
/// Maximum number of detail lines shown per violation.
const EVIDENCE_LINES_MAX: usize = 16;

/// Returns the terminal style of a verdict.
#[must_use]
pub fn style(verdict: Verdict) -> Style {
    match verdict {
        Verdict::Pass => GOOD,
        Verdict::Void => WARNING,
        Verdict::Safety | Verdict::Liveness => BAD,
    }
}

/// Returns the headline of a verdict, including the kind of failure.
#[must_use]
pub fn headline(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Pass => "PASS",
        Verdict::Safety => "FAIL (safety)",
        Verdict::Liveness => "FAIL (liveness)",
        Verdict::Void => "VOID (the faults did not take effect)",
    }
}

/// Formats a run as one line, followed by its binaries if it has several.
#[must_use]
pub fn brief(outcome: &Outcome) -> String {
    let color = style(outcome.verdict);
    format!(
        "{color}{:<5}{color:#} {:<20} seed {:<6} {}{}",
        headline(outcome.verdict),
        outcome.scenario,
        outcome.seed,
        duration_summary(outcome),
        binaries(outcome)
    )
}

/// Lists the nodes that ran each binary. Every line starts with a line break.
fn binaries(outcome: &Outcome) -> String {
    let mut out = String::new();
    for (binary, nodes) in &outcome.binaries {
        let nodes = Vec::from_iter(nodes.iter().map(String::as_str));
        let _ = write!(out, "\n  {} ran {binary}", nodes.join(", "));
    }

    out
}

fn duration_summary(outcome: &Outcome) -> String {
    match outcome.backend {
        Backend::Sim => format!(
            "{:.0} s simulated in {:.2} s",
            outcome.simulated_s, outcome.wall_s
        ),
        _ => format!("{:.0} s on real processes", outcome.wall_s),
    }
}

/// Formats the text report of a run, with its verdict and failures first. If `verbose` is set, it includes the timeline.
#[must_use]
pub fn text(outcome: &Outcome, verbose: bool) -> String {
    let mut out = String::new();
    let color = style(outcome.verdict);
    let _ = writeln!(
        out,
        "{BOLD}{}{BOLD:#}, seed {}: {color}{}{color:#}",
        outcome.scenario,
        outcome.seed,
        headline(outcome.verdict)
    );

    let _ = writeln!(
        out,
        "{FAINT}{}; history {}{FAINT:#}{}",
        duration_summary(outcome),
        outcome
            .history_hash
            .get(..16)
            .unwrap_or(&outcome.history_hash),
        binaries(outcome)
    );

    write_failures(&mut out, outcome);
    if outcome.verdict != Verdict::Pass {
        let _ = writeln!(out, "\n{BOLD}to reproduce:{BOLD:#} {}", outcome.reproduce);
    }

    out.push('\n');
    write_other_invariants(&mut out, outcome);
    out.push('\n');
    write_nodes(&mut out, outcome);
    out.push('\n');
    write_figures(&mut out, outcome);

    if verbose {
        out.push('\n');
        for line in &outcome.timeline {
            let _ = writeln!(out, "  {}", truncate(line, WIDTH - 2));
        }
    }

    out
}

/// Returns the invariants that have `status` in a run.
fn with_status(outcome: &Outcome, status: InvariantStatus) -> Vec<&'static Invariant> {
    let all = INVARIANTS.iter();
    all.filter(|it| outcome.status(it) == status).collect()
}

/// Writes each violated invariant and expectation with its evidence, and the steps that had no effect.
fn write_failures(out: &mut String, outcome: &Outcome) {
    for Invariant { id, statement, .. } in with_status(outcome, InvariantStatus::Fail) {
        let _ = writeln!(out, "\n  {id:<4} {BAD}FAIL{BAD:#} {statement}");
        write_evidence(out, outcome, id);
    }

    for (id, subject) in [
        (LATENCY_TARGET, "a latency target"),
        ("expect", "an expectation"),
    ] {
        if outcome.violations.iter().any(|it| it.invariant == id) {
            let _ = writeln!(out, "\n       {BAD}FAIL{BAD:#} {subject} of the scenario");
            write_evidence(out, outcome, id);
        }
    }

    if !outcome.ineffective_steps.is_empty() {
        out.push('\n');
    }
    for step in &outcome.ineffective_steps {
        let _ = writeln!(out, "  {WARNING}no effect{WARNING:#}    {step}");
    }
}

/// Writes one line for each invariant that has held, and one for each reason why others were not tested.
fn write_other_invariants(out: &mut String, outcome: &Outcome) {
    for Invariant { id, statement, .. } in with_status(outcome, InvariantStatus::Pass) {
        let _ = writeln!(out, "  {id:<4} {GOOD}pass{GOOD:#} {statement}");
    }

    let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for invariant in with_status(outcome, InvariantStatus::NotTested) {
        let reason = outcome.reason_untested(invariant).unwrap_or_default();
        by_reason.entry(reason).or_default().push(invariant.id);
    }

    for (reason, ids) in by_reason {
        let line = format!("not tested: {} ({reason})", ids.join(", "));
        for line in wrap_words(&line, WIDTH - 2) {
            let _ = writeln!(out, "  {FAINT}{line}{FAINT:#}");
        }
    }
}

fn write_evidence(out: &mut String, outcome: &Outcome, id: &str) {
    let of = |violation: &&Violation| violation.invariant == id;
    // Show the shortest evidence first, because it is usually the clearest.
    let mut found: Vec<&Violation> = outcome.violations.iter().filter(of).collect();
    found.sort_by_key(|violation| (violation.message.lines().count(), violation.at_ms));

    for violation in found.iter().take(EVIDENCE_MAX) {
        let at = violation.at_ms as f64 / 1_000.0;
        let mut lines = violation.message.lines();
        let first = with_node_names(lines.next().unwrap_or_default(), &outcome.nodes);

        // Wrap the first line instead of truncating it, because it has the IDs that `sim why` takes.
        for line in wrap_words(&format!("at {at:.3} s: {first}"), WIDTH - 7) {
            let _ = writeln!(out, "       {line}");
        }

        for line in lines.take(EVIDENCE_LINES_MAX) {
            let _ = writeln!(
                out,
                "       {}",
                truncate(&with_node_names(line, &outcome.nodes), WIDTH - 7)
            );
        }
    }

    if found.len() > EVIDENCE_MAX {
        let _ = writeln!(out, "       and {} more", found.len() - EVIDENCE_MAX);
    }
}

/// Writes one line for each node, with its faults and its slowest recovery.
fn write_nodes(out: &mut String, outcome: &Outcome) {
    for lane in lanes(outcome) {
        let summary = wrap_words(&summarise(&lane), WIDTH - 15);
        for (index, line) in summary.iter().enumerate() {
            let name = if index == 0 { lane.node.as_str() } else { "" };
            let _ = writeln!(out, "  {name:<12} {line}");
        }
    }
}

fn summarise(lane: &Lane) -> String {
    let verbs = lane.faults.iter().filter_map(|it| match it.step.as_str() {
        FINAL_ISOLATION => Some(FINAL_ISOLATION),
        step => step.split(' ').next(),
    });
    let verbs = Vec::from_iter(BTreeSet::from_iter(verbs)).join(", ");
    let faults = match lane.faults.len() {
        0 => "no fault".to_owned(),
        1 => format!("1 fault ({verbs})"),
        count => format!("{count} faults ({verbs})"),
    };

    let Some(recoveries) = &lane.recoveries else {
        return format!("{faults}; not seen to agree at the end");
    };
    let (interrupted, complete): (Vec<_>, Vec<_>) =
        recoveries.iter().partition(|it| it.is_interrupted);
    let Some(slowest_ms) = complete.iter().map(|it| it.to_ms - it.from_ms).max() else {
        return faults;
    };

    let mut summary = format!(
        "{faults}; agreed again within {}",
        Span(slowest_ms * 1_000).readable()
    );
    if !interrupted.is_empty() {
        let _ = write!(
            summary,
            ", except when the next fault came first ({} of {})",
            interrupted.len(),
            recoveries.len()
        );
    }
    summary
}

/// Describes what the latency figures leave out.
fn omissions(outcome: &Outcome) -> Vec<String> {
    let mut omissions = Vec::new();
    let count = outcome.timings.omitted_write_count;
    if count > 0 {
        let reason = match outcome.backend {
            Backend::Sim => "whose node went down before it responded",
            _ => "at nodes with a fault of the process or disk, or in batches",
        };
        omissions.push(format!("write latency omits {count} writes {reason}"));
    }

    // The simulator's clients do not even try such a node.
    let steps = outcome.timings.steps.iter();
    let outages = steps.filter(|it| it.stops_node() || it.verb() == "pause");
    let nodes = BTreeSet::from_iter(outages.flat_map(|it| &it.nodes));
    if outcome.backend == Backend::Sim && !nodes.is_empty() {
        let names = Vec::from_iter(nodes.into_iter().map(|it| &*outcome.nodes[*it])).join(", ");
        omissions.push(format!(
            "write latency omits the outages and pauses of {names}"
        ));
    }

    let unconverged = lanes(outcome)
        .into_iter()
        .filter(|it| it.recoveries.is_none());
    let names = Vec::from_iter(unconverged.map(|it| it.node)).join(", ");
    if !names.is_empty() {
        omissions.push(format!(
            "propagation latency omits the writes that never reached {names}"
        ));
    }
    omissions
}

fn write_figures(out: &mut String, outcome: &Outcome) {
    for effect in &outcome.effects {
        let (color, label) = if effect.holds {
            (GOOD, "effective")
        } else {
            (WARNING, "no effect")
        };
        let _ = writeln!(
            out,
            "  {color}{label:<12}{color:#} {} {}, expected {}",
            effect.counter, effect.was, effect.wanted
        );
    }

    let format_ms = |ms: Option<u64>| match ms {
        Some(ms) => format!("after {}", Span(ms * 1_000).readable()),
        None => "never".to_owned(),
    };

    let mut converged = format!("all nodes {}", format_ms(outcome.core_converged_ms));
    if let Some(roles) = node_roles(outcome) {
        let _ = writeln!(out, "  healed first {}", outcome.core.join(", "));
        for line in wrap_words(&roles, WIDTH - 15) {
            let _ = writeln!(out, "  {:<12} {line}", "");
        }

        let first = format_ms(outcome.core_converged_ms);
        let rest = format_ms(outcome.all_converged_ms);
        converged = format!("those nodes {first}, and the others {rest}");
    }
    let _ = writeln!(out, "  converged    {converged} (final heal)");
    if let Some(time) = outcome.recovery_time().map(Span::readable) {
        let _ = writeln!(out, "  recovery     at most {time} after any heal");
    }

    for (name, times) in outcome.timings.summary() {
        if let Some([p50, p99, max]) = times.map(|times| times.map(Span::readable)) {
            let _ = writeln!(out, "  {name:<12} median {p50}, p99 {p99}, maximum {max}");
        }
    }

    for omission in omissions(outcome) {
        for line in wrap_words(&omission, WIDTH - 15) {
            let _ = writeln!(out, "  {:<12} {line}", "");
        }
    }

    if outcome.backend == Backend::Sim {
        let _ = writeln!(
            out,
            "  copies       {:.3} per delivery",
            outcome.copies_per_delivery
        );
    }

    if let Some(traffic) = &outcome.traffic {
        let idle = traffic.idle_metered_bits;
        let idle = idle.map_or_else(String::new, |bits| {
            format!("; {bits:.0} bit/s on the busiest idle metered link")
        });
        let copies = traffic.spread.copies;
        let bytes = traffic.spread.bytes;
        let _ = writeln!(
            out,
            "  healthy      {copies:.3} copies per delivery, {bytes:.2} bytes sent per byte delivered{idle}"
        );
    }

    let counted: Vec<String> = outcome
        .counters
        .iter()
        .map(|(name, count)| format!("{name} {count}"))
        .collect();
    for (index, line) in wrap_list(&counted, WIDTH - 15).into_iter().enumerate() {
        let _ = writeln!(
            out,
            "  {:<12} {line}",
            if index == 0 { "counters" } else { "" }
        );
    }

    for (index, line) in outcome
        .limitations
        .iter()
        .flat_map(|limitation| wrap_words(limitation, WIDTH - 15))
        .enumerate()
    {
        let _ = writeln!(
            out,
            "  {FAINT}{:<12} {line}{FAINT:#}",
            if index == 0 { "not covered" } else { "" }
        );
    }
}

/// Describes the nodes that were not healed first in the liveness phase, if there are any.
fn node_roles(outcome: &Outcome) -> Option<String> {
    let mut roles = Vec::new();
    if !outcome.kept_broken.is_empty() {
        let names = outcome.kept_broken.join(", ");
        roles.push(format!("isolated by the harness: {names}"));
    }
    for (role, names) in &outcome.outside {
        roles.push(format!("{role}: {}", names.join(", ")));
    }

    (!roles.is_empty()).then(|| roles.join("; "))
}

/// Wraps `text` at word boundaries and indents the continuation lines.
fn wrap_words(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => {
                line.push(' ');
                line.push_str(word);
            }
            Some(_) => lines.push(format!("  {word}")),
            None => lines.push(word.to_owned()),
        }
    }

    lines
}

/// Joins `items` with commas into lines of at most `width` bytes.
fn wrap_list(items: &[String], width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for item in items {
        match lines.last_mut() {
            Some(line) if line.len() + item.len() + 2 <= width => {
                line.push_str(", ");
                line.push_str(item);
            }
            _ => lines.push(item.clone()),
        }
    }

    lines
}

/// Appends the node's name to every occurrence of `node N` in `text`.
#[must_use]
pub fn with_node_names(text: &str, nodes: &[String]) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("node ") {
        let (before, from) = rest.split_at(at + "node ".len());
        out.push_str(before);
        let digits = from.bytes().take_while(u8::is_ascii_digit).count();
        let (number, tail) = from.split_at(digits);
        out.push_str(number);

        if let Some(name) = number
            .parse::<usize>()
            .ok()
            .and_then(|index| nodes.get(index))
        {
            let _ = write!(out, " ({name})");
        }

        rest = tail;
    }

    out.push_str(rest);
    out
}

/// Returns the JSON summary that `seeds --json` prints for each seed.
#[must_use]
pub fn json_summary(outcome: &Outcome) -> Value {
    json!({
        "seed": outcome.seed,
        "verdict": outcome.verdict.as_str(),
        "history_hash": outcome.history_hash,
        "simulated_s": outcome.simulated_s,
        "wall_s": outcome.wall_s,
        "violations": outcome.violations,
        "traffic": outcome.traffic,
    })
}

/// Returns the full JSON report. `scenario` is the TOML text that replays the run.
#[must_use]
pub fn json_report(outcome: &Outcome, scenario: &str) -> Value {
    let statuses: serde_json::Map<String, Value> = INVARIANTS
        .iter()
        .map(|invariant| {
            (
                invariant.id.to_owned(),
                outcome.status(invariant).as_str().into(),
            )
        })
        .collect();

    let [writes, deliveries, healed] = outcome.timings.summary().map(|(_, times)| {
        let [p50, p99, max] = times?.map(|time| time.seconds() * 1e3);
        Some(json!({ "p50": p50, "p99": p99, "max": max }))
    });
    json!({
        "schema": 1,
        "backend": outcome.backend,
        "scenario": outcome.scenario,
        "file": outcome.file,
        "seed": outcome.seed,
        "verdict": outcome.verdict.as_str(),
        "exit_code": outcome.verdict.exit_code(),
        "history_hash": outcome.history_hash,
        "simulated_s": outcome.simulated_s,
        "wall_s": outcome.wall_s,
        "violations": outcome.violations,
        "invariants": statuses,
        "required_effects": outcome.effects,
        "ineffective_steps": outcome.ineffective_steps,
        "counters": outcome.counters,
        "nodes": outcome.nodes,
        "binaries": outcome.binaries,
        "core": outcome.core,
        "kept_broken": outcome.kept_broken,
        "outside": outcome.outside,
        "core_converged_ms": outcome.core_converged_ms,
        "all_converged_ms": outcome.all_converged_ms,
        "copies_per_delivery": outcome.copies_per_delivery,
        "traffic": outcome.traffic,
        "untested": outcome.untested,
        "write_latency_ms": writes,
        "propagation_ms": deliveries,
        "own_heal_ms": healed,
        "latency_omissions": omissions(outcome),
        "steps": outcome.timings.steps,
        "lanes": lanes(outcome),
        "timeline": outcome.timeline,
        "limitations": outcome.limitations,
        "reproduce": outcome.reproduce,
        "scenario_toml": scenario,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_indices_are_annotated_with_names() {
        let nodes = vec!["ee".to_owned(), "lv".to_owned()];
        assert_eq!(
            with_node_names("node 1 lost what node 0 has, node 7 not", &nodes),
            "node 1 (lv) lost what node 0 (ee) has, node 7 not"
        );
        assert_eq!(with_node_names("no such thing", &nodes), "no such thing");
    }

    #[test]
    fn wrapping_respects_width() {
        assert_eq!(
            wrap_list(&["aa".to_owned(), "bb".to_owned(), "cc".to_owned()], 6),
            ["aa, bb", "cc"]
        );
        assert_eq!(wrap_words("aa bb cc dd", 6), ["aa bb", "  cc", "  dd"]);
    }
}
