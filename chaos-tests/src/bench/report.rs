//! Benchmark reports: a terminal table and a JSON file.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Context;
use comfy_table::{Cell, CellAlignment, Table, presets};
use serde_json::{Value, json};

use super::host::Host;
use super::{Baseline, Options, Samples};

/// Prints a table of all figures.
pub(super) fn print(values: &Samples) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_BORDERS_ONLY);
    table.set_header(["scenario", "figure", "median", "unit", "range"]);

    for (figure, runs) in values {
        let spec = figure.spec();
        let [low, median, high] = spread(runs);
        let spread = if runs.len() > 1 {
            format!("{} .. {}", format_number(low), format_number(high))
        } else {
            String::new()
        };
        table.add_row(vec![
            Cell::new(spec.scenario),
            Cell::new(spec.description),
            Cell::new(format_number(median)).set_alignment(CellAlignment::Right),
            Cell::new(spec.unit),
            Cell::new(spread),
        ]);
    }

    println!("{table}");
}

/// Prints the figures that both this build and the baseline called `name` have, with the ratio of this build to it.
pub(super) fn print_comparison(name: &str, baseline: &Samples, values: &Samples) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_BORDERS_ONLY);
    table.set_header([
        "scenario",
        "figure",
        name,
        "this build",
        "unit",
        "ratio",
        "range of ratios",
    ]);

    for (figure, runs) in values {
        let Some(baseline_runs) = baseline.get(figure) else {
            continue;
        };

        let spec = figure.spec();
        let [_, theirs, _] = spread(baseline_runs);
        let [_, ours, _] = spread(runs);
        let pairs = runs.iter().zip(baseline_runs);
        let [low, _, high] = spread(&Vec::from_iter(pairs.map(|(ours, theirs)| ours / theirs)));
        table.add_row(vec![
            Cell::new(spec.scenario),
            Cell::new(spec.description),
            Cell::new(format_number(theirs)).set_alignment(CellAlignment::Right),
            Cell::new(format_number(ours)).set_alignment(CellAlignment::Right),
            Cell::new(spec.unit),
            Cell::new(format!("{:.2}", ours / theirs)),
            Cell::new(format!("{low:.2} .. {high:.2}")),
        ]);
    }

    println!("{table}");
}

/// Writes the figures, the options and the host description to `path` as JSON.
pub(super) fn write(
    path: &Path,
    options: &Options,
    host: &Host,
    baselines: &[(Baseline<'_>, Samples)],
    values: &Samples,
) -> anyhow::Result<()> {
    let figures: Vec<Value> = values
        .iter()
        .map(|(figure, runs)| {
            let spec = figure.spec();
            let [low, median, high] = spread(runs);
            let theirs = baselines
                .iter()
                .map(|(it, samples)| (it.name(), samples.get(figure)));
            let theirs = BTreeMap::from_iter(theirs);
            json!({
                "scenario": spec.scenario, "figure": spec.description, "unit": spec.unit,
                "median": median, "min": low, "max": high, "runs": runs, "baseline_runs": theirs,
            })
        })
        .collect();
    let report = json!({
        "machine": host,
        "alerts": options.alerts,
        "search_alerts": options.search_alerts,
        "runs": options.runs,
        "figures": figures,
    });

    if let Some(parent) = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        fs::create_dir_all(parent).with_context(|| parent.display().to_string())?;
    }

    let text = serde_json::to_string_pretty(&report)? + "\n";
    fs::write(path, text).with_context(|| path.display().to_string())
}

/// Returns the minimum, median and maximum of `runs`, which must not be empty.
fn spread(runs: &[f64]) -> [f64; 3] {
    let mut sorted = runs.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    let median = if sorted.len().is_multiple_of(2) {
        (sorted[middle - 1] + sorted[middle]) / 2.0
    } else {
        sorted[middle]
    };
    [sorted[0], median, sorted[sorted.len() - 1]]
}

/// Formats `value` with about three significant digits.
fn format_number(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 1.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_returns_min_median_max() {
        assert_eq!(spread(&[3.0, 1.0, 2.0]), [1.0, 2.0, 3.0]);
        assert_eq!(spread(&[4.0, 1.0]), [1.0, 2.5, 4.0]);
        assert_eq!(spread(&[7.0]), [7.0, 7.0, 7.0]);
    }
}
