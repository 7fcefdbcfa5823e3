//! The `lists` benchmark: list throughput for TLP:AMBER and TLP:RED alerts, whose reads are audited.
//!
//! With a baseline binary, both nodes are measured in short alternating rounds, so that a slow period of the host
//! affects them equally.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::json;

use super::Figure;
use super::latency::quantile;
use crate::corpus::Corpus;
use crate::lab::{Lab, LabConfig};

/// Number of alerts. Their ids exceed a token's audit budget, so paging covers reads both within and beyond it.
pub(super) const ALERTS: u64 = 10_000;
const ROUNDS: usize = 61;
const ROUND_DURATION: Duration = Duration::from_millis(150);
const NEWEST_ALERTS: u64 = 100;

/// A loaded node and the paths of all pages of its alert list.
struct Subject {
    lab: Lab,
    pages: Vec<String>,
}

pub(super) fn measure(
    corpus: &Corpus,
    baseline: Option<&Path>,
    dir: Option<&Path>,
) -> anyhow::Result<Vec<(Figure, f64)>> {
    let mut subjects = vec![Subject::start(corpus, None, dir)?];
    if let Some(binary) = baseline {
        subjects.push(Subject::start(corpus, Some(binary), dir)?);
    }

    let newest = [format!("/api/v1/alerts?limit={NEWEST_ALERTS}")];
    let (polling_rate, polling_loss) = compare(&subjects, |subject| {
        Ok(subject.passes_per_second(&newest)? * NEWEST_ALERTS as f64)
    })?;
    let (paging_rate, paging_loss) = compare(&subjects, |subject| {
        Ok(subject.passes_per_second(&subject.pages)? * ALERTS as f64)
    })?;

    let mut figures = vec![
        (Figure::ListNewestRate, polling_rate),
        (Figure::ListAllRate, paging_rate),
    ];
    if let Some(loss) = polling_loss {
        figures.push((Figure::ListNewestLoss, loss));
    }
    if let Some(loss) = paging_loss {
        figures.push((Figure::ListAllLoss, loss));
    }

    Ok(figures)
}

/// Returns the median rate of the first subject, and its median loss in percent against the second, if there is one.
fn compare(
    subjects: &[Subject],
    rate: impl Fn(&Subject) -> anyhow::Result<f64>,
) -> anyhow::Result<(f64, Option<f64>)> {
    let mut rates = Vec::new();
    let mut losses = Vec::new();
    for round in 0..ROUNDS {
        let mut measured = vec![0.0; subjects.len()];
        for index in (round..round + subjects.len()).map(|turn| turn % subjects.len()) {
            measured[index] = rate(&subjects[index])?;
        }

        rates.push(measured[0]);
        if let Some(baseline) = measured.get(1) {
            losses.push((1.0 - measured[0] / baseline) * 100.0);
        }
    }

    rates.sort_by(f64::total_cmp);
    losses.sort_by(f64::total_cmp);

    let median_rate = quantile(&rates, 0.5);
    if losses.is_empty() {
        return Ok((median_rate, None));
    }

    Ok((median_rate, Some(quantile(&losses, 0.5))))
}

impl Subject {
    fn start(
        corpus: &Corpus,
        binary: Option<&Path>,
        dir: Option<&Path>,
    ) -> anyhow::Result<Subject> {
        let binary = binary.map(Path::to_owned);
        let parent = dir.map(Path::to_owned);
        let lab = Lab::running(&LabConfig {
            binary,
            parent,
            ..LabConfig::of(&["UA"])
        })?;

        let line = |number: u64| {
            let mut alert = corpus.alert(number);
            alert["tlp"] = json!(["amber", "red"][number as usize % 2]);
            alert["audience"] = json!(["@all"]);
            format!("{alert}\n")
        };
        lab.client(0)
            .bulk(String::from_iter((0..ALERTS).map(line)).into_bytes())?;
        ensure!(
            lab.client(0).alert_count()? == ALERTS,
            "restricted alerts were rejected"
        );

        let mut pages = Vec::new();
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let path = format!("/api/v1/alerts?limit=1000{cursor}");
            next = lab.client(0).get(&path)?.expect_status(200)?["next"]
                .as_str()
                .map(|next| format!("&cursor={next}"));
            pages.push(path);
        }

        Ok(Subject { lab, pages })
    }

    /// Requests all of `paths` repeatedly for one round. The responses are not parsed, which would dominate the time.
    fn passes_per_second(&self, paths: &[String]) -> anyhow::Result<f64> {
        let began = Instant::now();
        let mut passes = 0.0;
        while began.elapsed() < ROUND_DURATION {
            for path in paths {
                ensure!(self.lab.client(0).get(path)?.status == 200, "{path} failed");
            }
            passes += 1.0;
        }

        Ok(passes / began.elapsed().as_secs_f64())
    }
}
