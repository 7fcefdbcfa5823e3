//! The instruction of an advisory: every product under the remediations that apply to it (CSAF 2.0, section 3.2.3.12).

use std::collections::{BTreeMap, BTreeSet};

use vatra_schema::enums::Action;

use super::products::Products;
use super::vulnerabilities::vulnerability_id;
use crate::import::builder::DraftBuilder;
use crate::import::json::Fields;
use crate::import::text::{push_paragraph, single_line};

/// Maximum total size of the product names of all remediations, in bytes. Groups can multiply a document's size.
const NAMES_BYTES_MAX: usize = 64 << 20;
/// Maximum number of vulnerabilities that are named beside one remediation.
const VULNERABILITIES_NAMED_MAX: usize = 6;

/// The headings of the categories, most important first.
const CATEGORIES: [(&str, &str); 7] = [
    ("vendor_fix", "Fix"),
    ("no_fix_planned", "No fix is planned"),
    ("none_available", "No fix is available"),
    ("fix_planned", "A fix is planned"),
    ("optional_patch", "Optional patch"),
    ("workaround", "Workaround"),
    ("mitigation", "Mitigation"),
];

/// One distinct remediation, across all vulnerabilities.
#[derive(Default)]
struct Remediation {
    /// The index of its category, and then its position in the document.
    order: (usize, usize),
    products: BTreeSet<String>,
    vulnerabilities: BTreeSet<usize>,
}

/// Writes the instruction, and returns the names of the products in it.
///
/// Remediations for the same products share a paragraph, which ends with the list of those products.
pub(super) fn read(
    builder: &mut DraftBuilder,
    vulnerabilities: &[Fields<'_>],
    products: &Products,
) -> BTreeSet<String> {
    let mut remediations = Vec::from_iter(collect(builder, vulnerabilities, products));
    remediations.sort_by_key(|(_, remediation)| remediation.order);

    let mut order = Vec::new();
    let mut lines = BTreeMap::<_, Vec<String>>::new();
    for (text, remediation) in &remediations {
        let group = lines.entry(&remediation.products).or_default();
        if group.is_empty() {
            order.push(&remediation.products);
        }
        group.push(format!("{text}{}", scope(remediation, vulnerabilities)));
    }

    for names in &order {
        let mut paragraph = lines[names].join("\n");
        for name in *names {
            paragraph.push_str("\n- ");
            paragraph.push_str(name);
        }
        push_paragraph(&mut builder.instruction, &paragraph);
    }

    order.into_iter().flatten().cloned().collect()
}

/// Returns the distinct remediations by their text.
fn collect(
    builder: &mut DraftBuilder,
    vulnerabilities: &[Fields<'_>],
    products: &Products,
) -> BTreeMap<String, Remediation> {
    let mut all = BTreeMap::<String, Remediation>::new();
    let mut names_bytes = 0;

    for (index, vulnerability) in vulnerabilities.iter().enumerate() {
        for fields in vulnerability.objects("remediations") {
            let category = fields.text("category").unwrap_or_default();
            if matches!(&*category, "vendor_fix" | "optional_patch") {
                builder.actions.insert(Action::Patch);
            }

            let rank = CATEGORIES
                .iter()
                .position(|(name, _)| *name == category)
                .unwrap_or(CATEGORIES.len() - 1);
            let details = fields.text("details").unwrap_or_default();
            let url = fields
                .text("url")
                .filter(|url| !details.contains(&**url))
                .unwrap_or_default();
            let text = single_line(
                &format!("{}: {details} {url}", CATEGORIES[rank].1),
                usize::MAX,
            )
            .text;

            let names = products.named_by(&fields);
            names_bytes += names
                .iter()
                .map(|name| size_of::<String>() + name.len())
                .sum::<usize>();
            if names_bytes > NAMES_BYTES_MAX {
                builder.add_omission("Further remediations were not read; see the source.");
                return all;
            }

            let order = (rank, all.len());
            let remediation = all.entry(text).or_insert_with(|| Remediation {
                order,
                ..Remediation::default()
            });
            remediation.products.extend(names);
            remediation.vulnerabilities.insert(index);
        }
    }

    all
}

/// Says which vulnerabilities a remediation addresses, unless it addresses all.
fn scope(remediation: &Remediation, all: &[Fields<'_>]) -> String {
    let count = remediation.vulnerabilities.len();
    if count == all.len() {
        return String::new();
    }

    let named = remediation
        .vulnerabilities
        .iter()
        .take(VULNERABILITIES_NAMED_MAX);
    let ids = Vec::from_iter(named.filter_map(|index| vulnerability_id(&all[*index])));
    if ids.len() == count {
        format!(" (for {})", ids.join(", "))
    } else {
        format!(" (for {count} of {} vulnerabilities)", all.len())
    }
}
