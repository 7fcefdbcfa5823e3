//! Deterministic generator of the feed items that a federation collects in five years.
//!
//! Words follow Zipf's law, so that the text compresses and indexes like prose. Three in five alerts have 5 to 500
//! indicators, which makes about 17 per alert, and a fifth are sealed. Only the dates differ between runs.

use std::collections::BTreeMap;
use std::f64::consts::TAU;
use std::net::Ipv4Addr;

use jiff::{SignedDuration, Timestamp};
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use vatra_schema::enums::Sector;

/// The members of the federation, which are also the audience of the sealed alerts.
pub(super) const MEMBERS: [&str; 4] = ["UA", "LT", "PL", "EE"];

const DAYS: u64 = 1_826;
const SEALED_SHARE: f64 = 0.2;
const WITH_INDICATORS_SHARE: f64 = 0.6;
const INDICATORS_MIN: f64 = 5.0;
const INDICATORS_MAX: usize = 500;
const KINDS: [&str; 5] = ["incident", "outage", "threat", "vulnerability", "advisory"];

const VOCABULARY_WORDS: usize = 30_000;
const ZIPF_EXPONENT: f64 = 1.1;
/// The ranks above which words have one more syllable, because frequent words are short.
const SYLLABLE_RANKS: [usize; 3] = [40, 600, 5_000];
const CONSONANTS: &[u8] = b"bcdfghklmnprstvw";
const SYLLABLE_ENDINGS: [&str; 8] = ["a", "e", "i", "o", "u", "er", "in", "at"];

const TITLE_WORDS: usize = 10;
const COMMENT_WORDS: usize = 5;
const PARAGRAPH_WORDS: usize = 60;
const BODY_WORDS_MEDIAN: f64 = 180.0;
/// Standard deviation of the logarithm of a body's length.
const BODY_WORDS_SIGMA: f64 = 0.6;
const BODY_WORDS_MAX: usize = 2_400;

/// A sequence of alerts whose indicators were last seen at even intervals, from five years ago until now.
pub(super) struct History {
    alerts: u64,
    now: Timestamp,
    words: Vec<String>,
    ranks: WeightedIndex<f64>,
}

impl History {
    /// Creates a history of `alerts` alerts that ends at `now`.
    pub(super) fn new(alerts: u64, now: Timestamp) -> History {
        let mut rng = StdRng::seed_from_u64(0);
        let words = (0..VOCABULARY_WORDS).map(|rank| new_word(&mut rng, rank));
        let weights = (0..VOCABULARY_WORDS).map(|rank| (rank as f64 + 2.0).powf(-ZIPF_EXPONENT));

        History {
            alerts,
            now,
            words: words.collect(),
            ranks: WeightedIndex::new(weights).expect("the weights are positive"),
        }
    }

    /// Returns the number of days since the indicators of the alert `number` were last seen.
    pub(super) fn age_days(&self, number: u64) -> u64 {
        DAYS * self.alerts.saturating_sub(number) / self.alerts
    }

    /// Generates the draft of the alert `number`. An alert beyond the end of the history is new.
    pub(super) fn alert(&self, number: u64) -> Value {
        let rng = &mut StdRng::seed_from_u64(number);
        let body_words = BODY_WORDS_MEDIAN * (BODY_WORDS_SIGMA * standard_normal(rng)).exp();
        let sector = rng.random_range(1..Sector::ALL.len());
        let mut alert = json!({
            "external_id": format!("feed-{number}"),
            "kind": KINDS[rng.random_range(0..KINDS.len())],
            "severity": "unknown",
            "class": "bulk",
            "tlp": "green",
            "sectors": Sector::ALL[sector - 1..=sector],
            "title": self.text(rng, TITLE_WORDS),
            "body": self.text(rng, BODY_WORDS_MAX.min(body_words as usize)),
            "references": [{"url": format!("https://cert.example/reports/{number}")}],
        });

        if rng.random_bool(SEALED_SHARE) {
            alert["tlp"] = json!("amber");
            alert["audience"] = json!(MEMBERS);
        }

        if rng.random_bool(WITH_INDICATORS_SHARE) {
            let age = SignedDuration::from_hours(24 * self.age_days(number) as i64);
            alert["indicators"] = Value::Array(self.indicators(rng, self.now - age));
        }

        alert
    }

    fn text(&self, rng: &mut StdRng, words: usize) -> String {
        let words =
            Vec::from_iter((0..words).map(|_| self.words[rng.sample(&self.ranks)].as_str()));
        let paragraphs = words.chunks(PARAGRAPH_WORDS).map(|words| words.join(" "));
        Vec::from_iter(paragraphs).join(".\n")
    }

    fn indicators(&self, rng: &mut StdRng, last_seen: Timestamp) -> Vec<Value> {
        // The number follows a Pareto distribution: most lists are short, and a few are very long.
        let count = INDICATORS_MIN / (1.0 - rng.random::<f64>());
        let mut types = BTreeMap::new();
        for _ in 0..INDICATORS_MAX.min(count as usize) {
            let (kind, value) = self.indicator(rng);
            types.insert(value, kind);
        }

        let last_seen = format!("{last_seen:.0}");
        let comments: [String; 3] = std::array::from_fn(|_| self.text(rng, COMMENT_WORDS));
        let mut indicators = Vec::new();
        for (value, kind) in types {
            let mut indicator = json!({"type": kind, "value": value, "last_seen": last_seen});
            if rng.random() {
                indicator["comment"] = json!(comments[rng.random_range(0..comments.len())]);
            }
            indicators.push(indicator);
        }

        indicators
    }

    /// Returns the type and the value of an indicator.
    fn indicator(&self, rng: &mut StdRng) -> (&'static str, String) {
        match rng.random_range(0..100) {
            0..20 => ("sha256", hex::encode(rng.random::<[u8; 32]>())),
            20..28 => ("sha1", hex::encode(rng.random::<[u8; 20]>())),
            28..35 => ("md5", hex::encode(rng.random::<[u8; 16]>())),
            35..60 => ("domain", self.domain(rng)),
            60..80 => {
                // This range has no private or reserved addresses, which blocklists would exclude.
                let first = Ipv4Addr::new(31, 0, 0, 0).to_bits();
                let last = Ipv4Addr::new(95, 255, 255, 255).to_bits();
                let address = Ipv4Addr::from_bits(rng.random_range(first..=last));
                ("ipv4-addr", address.to_string())
            }
            _ => {
                let domain = self.domain(rng);
                let directory = self.any_word(rng);
                let file: u32 = rng.random();
                ("url", format!("https://{domain}/{directory}/{file:x}.php"))
            }
        }
    }

    fn domain(&self, rng: &mut StdRng) -> String {
        let first = self.any_word(rng);
        let second = self.any_word(rng);
        format!("{first}-{second}{}.example", rng.random_range(0..100))
    }

    /// Returns a word regardless of its frequency.
    fn any_word(&self, rng: &mut StdRng) -> &str {
        &self.words[rng.random_range(0..self.words.len())]
    }
}

fn new_word(rng: &mut StdRng, rank: usize) -> String {
    let syllables = 1 + SYLLABLE_RANKS.partition_point(|limit| *limit < rank);

    let mut word = String::new();
    for _ in 0..syllables {
        word.push(CONSONANTS[rng.random_range(0..CONSONANTS.len())].into());
        word.push_str(SYLLABLE_ENDINGS[rng.random_range(0..SYLLABLE_ENDINGS.len())]);
    }
    word
}

/// Draws from the standard normal distribution with the Box-Muller transform.
fn standard_normal(rng: &mut StdRng) -> f64 {
    let radius = (-2.0 * (1.0 - rng.random::<f64>()).ln()).sqrt();
    let angle = TAU * rng.random::<f64>();
    radius * angle.cos()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_has_the_documented_proportions() {
        let history = History::new(500, Timestamp::UNIX_EPOCH);
        let alerts = Vec::from_iter((0..500).map(|number| history.alert(number)));
        assert_eq!(history.alert(7), alerts[7]);
        assert_eq!([history.age_days(0), history.age_days(501)], [DAYS, 0]);

        let sealed = alerts.iter().filter(|alert| alert["audience"].is_array());
        assert!((70..130).contains(&sealed.count()));

        let lists = alerts
            .iter()
            .flat_map(|alert| alert["indicators"].as_array());
        let lengths = Vec::from_iter(lists.map(Vec::len));
        assert!((260..340).contains(&lengths.len()));
        assert!(lengths.iter().all(|length| (5..=500).contains(length)));
        assert!((12..23).contains(&(lengths.iter().sum::<usize>() / alerts.len())));
    }
}
