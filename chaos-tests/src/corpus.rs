//! Deterministic generator of distinct test alerts, based on the texts of the sample catalogue.
//!
//! The same number yields the same alert in every run. Each alert contains high-entropy values (addresses, hashes and
//! host names), because repeated text would compress unrealistically well and distort the benchmarks.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use vatra_formats::samples;

/// Approximate JSON size of a generated alert, in bytes.
pub const ALERT_BYTES: usize = 700;

const SECTORS: &[&str] = &[
    "energy",
    "transport",
    "communications",
    "health",
    "banking",
    "water",
    "government",
];
const COUNTRIES: &[&str] = &["UA", "LT", "PL", "EE", "LV", "FI", "RO", "DE", "CZ", "SK"];
const FACILITIES: &[&str] = &[
    "substation",
    "port authority",
    "regional hospital",
    "data centre",
    "rail operator",
    "exchange",
];
const ACTIONS: &[&str] = &["report-sightings", "patch", "isolate", "monitor"];

/// Returns the directory that contains the sample documents.
pub fn extracts_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/service/vatra-formats/data")
}

/// Source texts for generated alerts.
#[derive(Clone, Debug)]
pub struct Corpus {
    texts: Vec<Text>,
}

#[derive(Clone, Debug)]
struct Text {
    name: String,
    description: String,
    action: String,
}

impl Corpus {
    /// Parses the embedded KEV extract.
    pub fn load() -> anyhow::Result<Corpus> {
        let catalogue: Value = serde_json::from_str(samples::KEV.content)?;
        let entries = catalogue["vulnerabilities"]
            .as_array()
            .context("the KEV extract has no vulnerabilities")?;
        let field =
            |entry: &Value, name: &str| entry[name].as_str().unwrap_or_default().trim().to_owned();
        let texts: Vec<Text> = entries
            .iter()
            .map(|entry| Text {
                name: field(entry, "vulnerabilityName"),
                description: field(entry, "shortDescription"),
                action: field(entry, "requiredAction"),
            })
            .collect();
        ensure!(!texts.is_empty(), "the KEV extract is empty");

        Ok(Corpus { texts })
    }

    /// Generates the alert with the given number.
    pub fn alert(&self, number: u64) -> Value {
        let mut rng = StdRng::seed_from_u64(number);
        let text = &self.texts[rng.random_range(0..self.texts.len())];
        let advice = &self.texts[rng.random_range(0..self.texts.len())].action;
        let cve = format!(
            "CVE-{}-{}",
            rng.random_range(2015..2026),
            rng.random_range(1_000..60_000)
        );

        let facility = pick(&mut rng, FACILITIES);
        let country = pick(&mut rng, COUNTRIES);
        let address: [u8; 4] = rng.random();
        let [a, b, c, d] = address;
        let sample: [u8; 32] = rng.random();
        let host: u32 = rng.random();

        // One percent of the alerts are severe and use the flash lane. The rest exercise the other lanes.
        let severity = match rng.random_range(0..100) {
            0 => "severe",
            1..40 => "moderate",
            40..90 => "minor",
            _ => "unknown",
        };
        let mut alert = json!({
            "kind": "vulnerability",
            "title": truncate_at_word(&format!("{cve}: {} at a {facility}", text.name), 200),
            "severity": severity,
            "sectors": [pick(&mut rng, SECTORS)],
            "tlp": if rng.random_range(0..4) == 0 { "clear" } else { "green" },
            "countries": [country],
            "vulnerabilities": [cve],
            "actions": [pick(&mut rng, ACTIONS)],
            "references": [{"source": "nvd", "url": format!("https://nvd.nist.gov/vuln/detail/{cve}")}],
            "body": "",
        });

        let facts = format!(
            "Seen on gw{host:08x}.{}.example from {a}.{b}.{c}.{d}, sample SHA-256 {}.",
            country.to_lowercase(),
            hex::encode(sample)
        );
        let budget = ALERT_BYTES.saturating_sub(alert.to_string().len() + facts.len() + 2);
        let advice_budget = budget.saturating_sub(text.description.len() + 1);
        let body = format!(
            "{} {facts} {}",
            truncate_at_word(&text.description, budget),
            truncate_at_word(advice, advice_budget)
        );
        alert["body"] = Value::String(body.trim_end().to_owned());
        alert
    }

    /// Generates the alerts in `numbers` as NDJSON.
    pub fn lines(&self, numbers: std::ops::Range<u64>) -> Vec<u8> {
        let mut lines = Vec::new();
        for number in numbers {
            lines.extend(self.alert(number).to_string().into_bytes());
            lines.push(b'\n');
        }
        lines
    }
}

fn pick<'a>(rng: &mut StdRng, words: &[&'a str]) -> &'a str {
    words[rng.random_range(0..words.len())]
}

/// Truncates `text` to at most `bytes_max` bytes at a word boundary.
fn truncate_at_word(text: &str, bytes_max: usize) -> &str {
    if text.len() <= bytes_max {
        return text;
    }

    let end = text.floor_char_boundary(bytes_max);
    text[..end].rfind(' ').map_or("", |space| &text[..space])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn alerts_are_distinct_and_near_nominal_size() {
        let corpus = Corpus::load().unwrap();
        let alerts: BTreeSet<String> = (0..2_000)
            .map(|number| corpus.alert(number).to_string())
            .collect();
        assert_eq!(alerts.len(), 2_000);

        let mean = alerts.iter().map(String::len).sum::<usize>() / alerts.len();
        assert!(
            (ALERT_BYTES - 80..=ALERT_BYTES + 40).contains(&mean),
            "mean {mean}"
        );
        assert_eq!(corpus.alert(7), corpus.alert(7));
    }

    #[test]
    fn truncation_respects_word_boundaries() {
        assert_eq!(truncate_at_word("one two three", 9), "one two");
        assert_eq!(truncate_at_word("one two", 7), "one two");
        assert_eq!(truncate_at_word("їжак біжить", 9), "їжак");
        assert_eq!(truncate_at_word("одне", 3), "");
    }
}
