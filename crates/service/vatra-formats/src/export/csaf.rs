//! Export as CSAF 2.0 (OASIS Standard) documents.
//!
//! Uses the base profile, because an alert has no product tree, which the other profiles require.

use serde_json::{Value, json};
use vatra_protocol::{MemberCode, RecordId, WallMs};

use super::{
    Publication, Publisher, encode_uri, is_cve, strip_empty, timestamp_prefix, tlp_label,
    tlp1_label,
};

/// Returns the document's path in a directory-based distribution, `<year>/<id>.json` (section 7.1.11).
pub fn path(alert: RecordId, first_revision: WallMs) -> String {
    format!("{}/{alert}.json", timestamp_prefix(4, first_revision))
}

/// Returns the line in `changes.csv` (section 7.1.13) of the document at `path`.
pub fn changes_csv_line(path: &str, last_revision: WallMs) -> String {
    format!("\"{path}\",\"{last_revision}\"\n")
}

/// Returns `provider-metadata.json` (section 7.1.7) for the feed of `member`.
///
/// `location` is the absolute URL of the file's own directory. `directory` is that of the advisories, which clients treat
/// as public whatever their labels.
///
/// The file has no `role`, although its schema requires one: every role requires that TLP:WHITE advisories are freely
/// accessible (section 7.1.4), and a node serves nothing without a token.
pub fn provider_metadata(
    publisher: &Publisher,
    member: MemberCode,
    location: &str,
    directory: &str,
    updated: WallMs,
) -> Value {
    json!({
        "canonical_url": format!("{location}provider-metadata.json"), "distributions": [{"directory_url": directory}],
        "last_updated": updated, "list_on_CSAF_aggregators": false, "mirror_on_CSAF_aggregators": false,
        "metadata_version": "2.0", "publisher": issuer(publisher, member),
    })
}

fn issuer(publisher: &Publisher, member: MemberCode) -> Value {
    let namespace = format!("https://{}.vatra.invalid", member.as_str().to_lowercase());
    json!({"category": "coordinator", "name": publisher.name_of(member), "namespace": namespace})
}

/// Returns the CSAF document for an alert.
pub fn document(publication: Publication<'_>) -> Value {
    let Publication {
        alert,
        history,
        publisher,
    } = publication;
    // CSAF 2.0 supports only TLP 1 labels. The exact label goes into `distribution.text`.
    let tlp = tlp1_label(alert.tlp);
    let mut terms = vec![format!("TLP v2.0: {}", tlp_label(alert.tlp))];
    if let Some(audience) = &alert.audience {
        terms.push(format!("only for {audience}"));
    }
    terms.extend(alert.handling.iter().map(ToString::to_string));

    let mut revisions = Vec::new();
    for (index, at) in history.revisions.iter().enumerate() {
        let number = (index + 1).to_string();
        let summary = if index == 0 { "Issued" } else { "Changed" };
        revisions.push(json!({"date": at, "number": number, "summary": summary}));
    }

    let mut references = Vec::new();
    for reference in &alert.references {
        if let Some(url) = &reference.url {
            let summary = reference.source.as_deref().unwrap_or("Reference");
            references.push(json!({"url": encode_uri(url), "summary": summary}));
        }
    }

    let vulnerabilities: Vec<Value> = alert
        .vulnerabilities
        .iter()
        .map(|id| vulnerability(id))
        .collect();
    let title = if publication.is_cancelled() {
        format!("Withdrawn: {}", alert.title)
    } else {
        publication.title()
    };

    let instruction = alert
        .instruction
        .as_ref()
        .map(|text| json!({"category": "general", "title": "What to do", "text": text}));
    strip_empty(json!({
        "document": {
            "category": "csaf_base", "csaf_version": "2.0", "title": title, "lang": alert.lang,
            "aggregate_severity": {"text": alert.severity},
            "distribution": {"tlp": {"label": tlp}, "text": terms.join(", ")},
            "notes": [{"category": "summary", "text": alert.body.as_ref().unwrap_or(&alert.title)}, instruction],
            "publisher": issuer(publisher, alert.owner),
            "references": references,
            "tracking": {
                "id": alert.id, "aliases": [alert.code, publication.origin().mark()], "status": "final",
                "version": history.revisions.len().to_string(), "revision_history": revisions,
                "initial_release_date": history.revisions.first(), "current_release_date": history.last_revision(),
            },
        },
        "vulnerabilities": vulnerabilities,
    }))
}

fn vulnerability(id: &str) -> Value {
    if is_cve(id) {
        json!({"cve": id})
    } else {
        json!({"ids": [{"system_name": "Vatra", "text": id}]})
    }
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use super::*;
    use crate::export::fixtures::{Fixture, pretty};

    #[test]
    fn documents_match_golden_files() {
        assert_snapshot!("active", pretty(document(Fixture::active().publication())));
        assert_snapshot!(
            "cancelled",
            pretty(document(Fixture::cancelled().publication()))
        );
    }

    #[test]
    fn change_list_has_path_and_time_of_last_revision() {
        let fixture = Fixture::active();
        let Publication { alert, history, .. } = fixture.publication();
        let path = path(alert.id, history.revisions[0]);
        let line = changes_csv_line(&path, history.last_revision());
        assert_eq!(
            line,
            "\"2026/00b9f2c8be789e8c58668518f530fdac.json\",\"2026-11-24T03:00:00.000Z\"\n"
        );
    }
}
