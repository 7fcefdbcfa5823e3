//! Mapping of an advisory's `vulnerabilities`: IDs, scores, product status, threats and remediations.

use std::borrow::Cow;
use std::collections::BTreeSet;

use vatra_model::schema::enums::{Action, Severity};

use crate::import::builder::DraftBuilder;
use crate::import::csaf::add_external_reference;
use crate::import::csaf::products::Products;
use crate::import::json::{Fields, texts};
use crate::import::text::{push_paragraph, single_line};

/// Maximum number of product names in one list.
const PRODUCTS_NAMED_MAX: usize = 40;
/// Maximum length of a product name, in characters.
const PRODUCT_CHARS_MAX: usize = 160;
/// Maximum length of the description of one vulnerability, in characters.
const NOTE_CHARS_MAX: usize = 800;

/// Product IDs grouped by status, merged across all vulnerabilities.
#[derive(Default)]
struct Statuses<'a> {
    affected: BTreeSet<Cow<'a, str>>,
    fixed: BTreeSet<Cow<'a, str>>,
    under_investigation: BTreeSet<Cow<'a, str>>,
    not_affected: BTreeSet<Cow<'a, str>>,
}

/// Adds `vulnerabilities` to the draft, and raises its severity to match the highest CVSS score.
pub(super) fn read(
    builder: &mut DraftBuilder,
    vulnerabilities: &[Fields<'_>],
    products: &Products,
) {
    add_product_lists(builder, vulnerabilities, products);

    let mut highest = None;
    let mut remedies = BTreeSet::new();
    for vulnerability in vulnerabilities {
        let id = vulnerability_id(vulnerability);
        let score = highest_score(vulnerability);
        match &id {
            Some(id) => builder.add_vulnerability(id),
            None => builder.add_note("A vulnerability has no ID."),
        }
        let weaknesses = vulnerability
            .objects("cwe")
            .into_iter()
            .chain(vulnerability.objects("cwes"));
        for weakness in weaknesses.filter_map(|weakness| weakness.text("id")) {
            builder.add_classification(&format!("cwe:{weakness}"));
        }
        let name = id.as_deref().unwrap_or("A vulnerability");
        describe(builder, vulnerability, name, score);
        add_remediations(builder, vulnerability, &mut remedies);
        for reference in vulnerability.objects("references") {
            add_external_reference(builder, &reference);
        }

        if !affects_nothing(vulnerability) {
            highest = highest.max(score);
        }
    }

    if let Some(score) = highest {
        builder.severity = builder.severity.max(severity(score));
    }
}

/// Lists the products by their status across all `vulnerabilities`.
fn add_product_lists(
    builder: &mut DraftBuilder,
    vulnerabilities: &[Fields<'_>],
    products: &Products,
) {
    let mut statuses = Statuses::default();
    for vulnerability in vulnerabilities {
        statuses.add(vulnerability);
    }

    add_product_list(builder, "Affected products", &statuses.affected, products);
    add_product_list(builder, "Fixed in", &statuses.fixed, products);
    add_product_list(
        builder,
        "Under investigation",
        &statuses.under_investigation,
        products,
    );

    // The lists cover all vulnerabilities, so a product is unaffected only if no other list has it.
    let others = [
        &statuses.affected,
        &statuses.fixed,
        &statuses.under_investigation,
    ];
    let not_affected = statuses
        .not_affected
        .iter()
        .filter(|id| others.iter().all(|other| !other.contains(*id)))
        .cloned()
        .collect();
    add_product_list(builder, "Not affected", &not_affected, products);
}

/// Returns whether the only status that a vulnerability gives to any product is "not affected".
pub(super) fn affects_nothing(vulnerability: &Fields<'_>) -> bool {
    let statuses = vulnerability.object("product_status");
    !statuses.texts("known_not_affected").is_empty()
        && statuses
            .iter()
            .all(|(status, ids)| status == "known_not_affected" || texts(ids).is_empty())
}

/// Returns the vulnerability's CVE ID, or else its first other ID.
fn vulnerability_id(vulnerability: &Fields<'_>) -> Option<String> {
    let other = || {
        vulnerability
            .objects("ids")
            .iter()
            .find_map(|id| Some(id.text("text")?.into_owned()))
    };
    vulnerability
        .text("cve")
        .map(|cve| cve.into_owned())
        .or_else(other)
}

/// Returns the highest CVSS base score, in tenths.
fn highest_score(vulnerability: &Fields<'_>) -> Option<u32> {
    // CSAF 2.0 has `scores`; 2.1 has `metrics`, with the scores under `content`.
    let mut scores = vulnerability.objects("scores");
    for metric in vulnerability.objects("metrics") {
        scores.push(metric.object("content"));
    }

    scores.iter().filter_map(base_score).max()
}

/// Returns the base score, in tenths, of the newest CVSS version that has a valid one.
fn base_score(scores: &Fields<'_>) -> Option<u32> {
    for version in ["cvss_v4", "cvss_v3", "cvss_v2"] {
        if let Some(text) = scores.object(version).text("baseScore")
            && let Ok(score) = text.parse::<f64>()
            && (0.0..=10.0).contains(&score)
        {
            return Some((score * 10.0).round() as u32);
        }
    }

    None
}

/// Maps a CVSS score in tenths to a severity. The result is never `extreme`, because a score rates a weakness and does
/// not imply an ongoing attack.
fn severity(score: u32) -> Severity {
    match score {
        0 => Severity::Unknown,
        1..40 => Severity::Minor,
        40..70 => Severity::Moderate,
        _ => Severity::Severe,
    }
}

fn describe(builder: &mut DraftBuilder, vulnerability: &Fields<'_>, id: &str, score: Option<u32>) {
    let mut parts: Vec<String> = Vec::new();
    if affects_nothing(vulnerability) {
        parts.push("The listed products are not affected.".to_owned());
    }

    let flags = BTreeSet::from_iter(
        vulnerability
            .objects("flags")
            .iter()
            .filter_map(|flag| flag.text("label")),
    );
    for flag in flags {
        parts.push(format!(
            "Justification for unaffected products: {}.",
            flag.replace('_', " ")
        ));
    }

    if let Some(score) = score {
        parts.push(format!("CVSS {}.{}.", score / 10, score % 10));
    }
    if let Some(title) = vulnerability.text("title")
        && title != id
    {
        parts.push(format!("{title}."));
    }

    for note in vulnerability.objects("notes") {
        if let Some(text) = note.text("text") {
            parts.push(text.into_owned());
        }
    }
    for threat in vulnerability.objects("threats") {
        if let (Some(category), Some(details)) = (threat.text("category"), threat.text("details")) {
            parts.push(format!("{}: {details}.", category.replace('_', " ")));
        }
    }
    if !parts.is_empty() {
        let text = single_line(&parts.join(" "), NOTE_CHARS_MAX).text;
        push_paragraph(&mut builder.body, &format!("{id}: {text}"));
    }
}

/// Appends each remediation and its URL to the instruction, skipping texts that are already in `seen`.
fn add_remediations(
    builder: &mut DraftBuilder,
    vulnerability: &Fields<'_>,
    seen: &mut BTreeSet<String>,
) {
    for remediation in vulnerability.objects("remediations") {
        let category = remediation.text("category").unwrap_or_default();
        let details = remediation.text("details").unwrap_or_default();
        let url = remediation
            .text("url")
            .filter(|url| !details.contains(&**url))
            .unwrap_or_default();

        if matches!(&*category, "vendor_fix" | "optional_patch") {
            builder.actions.insert(Action::Patch);
        }

        let text = match &*category {
            "no_fix_planned" => format!("No fix is planned: {details} {url}"),
            "none_available" => format!("No fix is available: {details} {url}"),
            _ => format!("{details} {url}"),
        };
        if seen.insert(text.clone()) {
            push_paragraph(&mut builder.instruction, &text);
        }
    }
}

impl<'a> Statuses<'a> {
    fn add(&mut self, vulnerability: &Fields<'a>) {
        for (status, ids) in vulnerability.object("product_status").iter() {
            let list = match status {
                "known_affected" | "first_affected" | "last_affected" => &mut self.affected,
                "fixed" | "first_fixed" | "recommended" => &mut self.fixed,
                "under_investigation" => &mut self.under_investigation,
                "known_not_affected" => &mut self.not_affected,
                _ => continue,
            };
            list.extend(texts(ids));
        }
    }
}

fn add_product_list(
    builder: &mut DraftBuilder,
    heading: &str,
    ids: &BTreeSet<Cow<'_, str>>,
    products: &Products,
) {
    if ids.is_empty() {
        return;
    }

    let names: BTreeSet<&str> = ids.iter().map(|id| products.name(id)).collect();
    let mut text = format!("{heading}:\n");
    for name in names.iter().take(PRODUCTS_NAMED_MAX) {
        text.push_str(&format!(
            "\n- {}",
            single_line(name, PRODUCT_CHARS_MAX).text
        ));
    }

    if names.len() > PRODUCTS_NAMED_MAX {
        text.push_str(&format!(
            "\n- and {} more",
            names.len() - PRODUCTS_NAMED_MAX
        ));
    }

    push_paragraph(&mut builder.body, &text);
}
