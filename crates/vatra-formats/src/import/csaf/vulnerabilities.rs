//! What an advisory says of each vulnerability: number, score, products, threats and what to do.

use std::borrow::Cow;
use std::collections::BTreeSet;

use vatra_model::schema::enums::{Action, Severity};

use crate::import::builder::Finding;
use crate::import::csaf::external;
use crate::import::csaf::products::Products;
use crate::import::json::{Fields, texts};
use crate::import::text::{line, paragraph};

/// Names of products in one list.
const PRODUCTS_NAMED_MAX: usize = 40;
/// Characters of one of them.
const PRODUCT_CHARS_MAX: usize = 160;
/// Characters of what is said of one vulnerability.
const NOTE_CHARS_MAX: usize = 800;

/// Ids of products by what is said of them, for all vulnerabilities together.
#[derive(Default)]
struct Statuses<'a> {
    affected: BTreeSet<Cow<'a, str>>,
    fixed: BTreeSet<Cow<'a, str>>,
    open: BTreeSet<Cow<'a, str>>,
}

/// Puts the vulnerabilities into the alert.
pub(super) fn read(found: &mut Finding, vulnerabilities: &[Fields<'_>], products: &Products) {
    let mut statuses = Statuses::default();
    for vulnerability in vulnerabilities {
        statuses.add(vulnerability);
    }
    list(found, "Affected products", &statuses.affected, products);
    list(found, "Fixed in", &statuses.fixed, products);
    list(found, "Under investigation", &statuses.open, products);
    let (mut highest, mut remedies) = (None, BTreeSet::new());
    for vulnerability in vulnerabilities {
        let (id, score) = (number(vulnerability), highest_score(vulnerability));
        match &id {
            Some(id) => found.vulnerability(id),
            None => found.note("A vulnerability has no number."),
        }
        let weaknesses = vulnerability.objects("cwe").into_iter().chain(vulnerability.objects("cwes"));
        for weakness in weaknesses.filter_map(|weakness| weakness.text("id")) {
            found.classify(&format!("cwe:{weakness}"));
        }
        describe(found, vulnerability, id.as_deref().unwrap_or("A vulnerability"), score);
        remediations(found, vulnerability, &mut remedies);
        for reference in vulnerability.objects("references") {
            external(found, &reference);
        }
        highest = highest.max(score);
    }
    found.severity = highest.map_or(found.severity, |score| found.severity.max(severity(score)));
}

/// Its CVE number, else the first other id.
fn number(vulnerability: &Fields<'_>) -> Option<String> {
    let other = || vulnerability.objects("ids").iter().find_map(|id| Some(id.text("text")?.into_owned()));
    vulnerability.text("cve").map(|cve| cve.into_owned()).or_else(other)
}

/// The highest base score, in tenths.
fn highest_score(vulnerability: &Fields<'_>) -> Option<u32> {
    // 2.0 has `scores`, 2.1 `metrics` with the scores under `content`.
    let metrics = vulnerability.objects("metrics");
    let scores = vulnerability.objects("scores").into_iter();
    let scores = scores.chain(metrics.iter().map(|metric| metric.within("content")));
    let score = |fields: Fields<'_>| {
        ["cvss_v4", "cvss_v3", "cvss_v2"].iter().find_map(|version| {
            let score: f64 = fields.within(version).text("baseScore")?.parse().ok()?;
            (0.0..=10.0).contains(&score).then_some((score * 10.0).round() as u32)
        })
    };
    scores.filter_map(score).max()
}

/// A score says how bad a weakness is, not that somebody is under attack: never extreme.
fn severity(score: u32) -> Severity {
    match score {
        0 => Severity::Unknown,
        1..40 => Severity::Minor,
        40..70 => Severity::Moderate,
        _ => Severity::Severe,
    }
}

fn describe(found: &mut Finding, vulnerability: &Fields<'_>, id: &str, score: Option<u32>) {
    let mut said: Vec<String> = Vec::new();
    said.extend(score.map(|score| format!("CVSS {}.{}.", score / 10, score % 10)));
    said.extend(vulnerability.text("title").filter(|title| title != id).map(|title| format!("{title}.")));
    said.extend(vulnerability.objects("notes").iter().filter_map(|note| Some(note.text("text")?.into_owned())));
    for threat in vulnerability.objects("threats") {
        if let (Some(category), Some(details)) = (threat.text("category"), threat.text("details")) {
            said.push(format!("{}: {details}.", category.replace('_', " ")));
        }
    }
    if !said.is_empty() {
        paragraph(&mut found.body, &format!("{id}: {}", line(&said.join(" "), NOTE_CHARS_MAX).text));
    }
}

/// What to do, each once, with its address where there is one.
fn remediations(found: &mut Finding, vulnerability: &Fields<'_>, known: &mut BTreeSet<String>) {
    for remediation in vulnerability.objects("remediations") {
        let category = remediation.text("category").unwrap_or_default();
        let details = remediation.text("details").unwrap_or_default();
        let url = remediation.text("url").filter(|url| !details.contains(&**url)).unwrap_or_default();
        if matches!(&*category, "vendor_fix" | "optional_patch") {
            found.actions.insert(Action::Patch);
        }
        let text = match &*category {
            "no_fix_planned" => format!("No fix is planned: {details} {url}"),
            "none_available" => format!("No fix is available: {details} {url}"),
            _ => format!("{details} {url}"),
        };
        if known.insert(text.clone()) {
            paragraph(&mut found.instruction, &text);
        }
    }
}

impl<'a> Statuses<'a> {
    fn add(&mut self, vulnerability: &Fields<'a>) {
        for (status, ids) in vulnerability.within("product_status").iter() {
            let list = match status {
                "known_affected" | "first_affected" | "last_affected" => &mut self.affected,
                "fixed" | "first_fixed" | "recommended" => &mut self.fixed,
                "under_investigation" => &mut self.open,
                _ => continue,
            };
            list.extend(texts(ids));
        }
    }
}

fn list(found: &mut Finding, what: &str, ids: &BTreeSet<Cow<'_, str>>, products: &Products) {
    if ids.is_empty() {
        return;
    }
    let names: BTreeSet<&str> = ids.iter().map(|id| products.name(id)).collect();
    let mut text = format!("{what}:\n");
    for name in names.iter().take(PRODUCTS_NAMED_MAX) {
        text.push_str(&format!("\n- {}", line(name, PRODUCT_CHARS_MAX).text));
    }
    if names.len() > PRODUCTS_NAMED_MAX {
        text.push_str(&format!("\n- and {} more", names.len() - PRODUCTS_NAMED_MAX));
    }
    paragraph(&mut found.body, &text);
}
