//! Mapping of an advisory's `vulnerabilities`: IDs, scores, product status, threats and remediations.

use std::borrow::Cow;
use std::collections::BTreeSet;

use vatra_schema::enums::Severity;

use super::{rating, remediations};
use crate::import::builder::DraftBuilder;
use crate::import::csaf::add_external_reference;
use crate::import::csaf::products::Products;
use crate::import::json::{Fields, texts};
use crate::import::text::{push_paragraph, single_line};

/// Maximum size in bytes of the names in a list that repeats the products of the instruction.
const REPEATED_BYTES_MAX: usize = 4 * 1024;

/// Product IDs grouped by status, merged across all vulnerabilities.
#[derive(Default)]
struct Statuses<'a> {
    affected: BTreeSet<Cow<'a, str>>,
    first_affected: BTreeSet<Cow<'a, str>>,
    last_affected: BTreeSet<Cow<'a, str>>,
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
        for reference in vulnerability.objects("references") {
            add_external_reference(builder, &reference);
        }

        if !affects_nothing(vulnerability) {
            highest = highest.max(score);
            for metric in vulnerability.objects("metrics") {
                let word = metric.object("content").text("qualitative_severity_rating");
                builder.severity = builder.severity.max(rating(&word.unwrap_or_default()));
            }
        }
    }

    if let Some(score) = highest {
        builder.severity = builder.severity.max(severity(score));
    }
}

/// Lists the products under their remediations, and by their status across all `vulnerabilities`.
fn add_product_lists(
    builder: &mut DraftBuilder,
    vulnerabilities: &[Fields<'_>],
    products: &Products,
) {
    let mut statuses = Statuses::default();
    for vulnerability in vulnerabilities {
        statuses.add(vulnerability);
    }

    let names = |ids: &BTreeSet<Cow<'_, str>>| {
        BTreeSet::from_iter(ids.iter().map(|id| products.name(id).to_owned()))
    };
    let remedied = remediations::read(builder, vulnerabilities, products);
    let affected = names(&statuses.affected);

    let repeated = &affected & &remedied;
    if repeated.iter().map(String::len).sum::<usize>() > REPEATED_BYTES_MAX {
        push_paragraph(
            &mut builder.body,
            &format!(
                "The instruction lists {} affected products.",
                repeated.len()
            ),
        );
        add_product_list(
            builder,
            "Affected products without a remediation",
            &(&affected - &remedied),
        );
    } else {
        add_product_list(builder, "Affected products", &affected);
    }

    add_product_list(builder, "First affected", &names(&statuses.first_affected));
    add_product_list(builder, "Last affected", &names(&statuses.last_affected));
    add_product_list(builder, "Fixed in", &names(&statuses.fixed));
    add_product_list(
        builder,
        "Under investigation",
        &names(&statuses.under_investigation),
    );
    if vulnerabilities
        .iter()
        .all(|it| it.get("product_status").is_none())
    {
        add_product_list(builder, "Products", &(&products.all() - &remedied));
    }

    // The lists cover all vulnerabilities, so a product is unaffected only if no other list has it.
    let others = [
        &statuses.affected,
        &statuses.first_affected,
        &statuses.last_affected,
        &statuses.fixed,
        &statuses.under_investigation,
    ];
    let not_affected = statuses
        .not_affected
        .iter()
        .filter(|id| others.iter().all(|other| !other.contains(*id)))
        .cloned()
        .collect();
    add_product_list(builder, "Not affected", &names(&not_affected));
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
pub(super) fn vulnerability_id(vulnerability: &Fields<'_>) -> Option<String> {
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

    let exploitations = vulnerability.objects("first_known_exploitation_dates");
    if let Some(first) = exploitations
        .iter()
        .filter_map(|it| it.time("exploitation_date"))
        .min()
    {
        parts.push(format!(
            "Known to be exploited since {:.10}.",
            first.to_string()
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
        let text = single_line(&parts.join(" "), usize::MAX).text;
        push_paragraph(&mut builder.body, &format!("{id}: {text}"));
    }
}

impl<'a> Statuses<'a> {
    fn add(&mut self, vulnerability: &Fields<'a>) {
        for (status, ids) in vulnerability.object("product_status").iter() {
            let list = match status {
                "known_affected" => &mut self.affected,
                "first_affected" => &mut self.first_affected,
                "last_affected" => &mut self.last_affected,
                "fixed" | "first_fixed" | "recommended" => &mut self.fixed,
                "under_investigation" | "unknown" => &mut self.under_investigation,
                "known_not_affected" => &mut self.not_affected,
                _ => continue,
            };
            list.extend(texts(ids));
        }
    }
}

fn add_product_list(builder: &mut DraftBuilder, heading: &str, names: &BTreeSet<String>) {
    if names.is_empty() {
        return;
    }

    let mut text = format!("{heading}:\n");
    for name in names {
        text.push_str("\n- ");
        text.push_str(name);
    }
    push_paragraph(&mut builder.body, &text);
}
