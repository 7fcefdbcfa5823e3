//! The severity and the texts of an alarm. Alertmanager prescribes no label or annotation, so these are conventions.

use std::collections::BTreeMap;

use vatra_protocol::Class;
use vatra_schema::alert_elements::Reference;
use vatra_schema::check;
use vatra_schema::enums::{AlertKind, Severity, Tlp, Urgency};

use super::Alarm;
use crate::import::builder::DraftBuilder;
use crate::import::text::{excerpt, push_paragraph, single_line};

/// The labels that name the affected machine. `instance` comes last, because it may be the address of an exporter.
const HOST_LABELS: [&str; 6] = ["host", "hostname", "node", "nodename", "pod", "instance"];
/// Maximum length of the line that names the host, in characters. A page must have room for the text after it.
const HOST_CHARS_MAX: usize = 200;

/// Returns a builder with the severity, the texts and the links of `alarm`.
pub(super) fn describe(alarm: &Alarm, external_id: &str, tlp: Tlp) -> DraftBuilder {
    let label = value(&alarm.labels, "severity");
    let known = label.and_then(known_severity);

    // Only alarms that the desk must know about are routed here, so a needless page is the lesser error.
    let severity = known.unwrap_or(Severity::Severe);
    let mut builder = DraftBuilder::new(external_id, AlertKind::Outage, severity, tlp);
    if known.is_none() {
        let cause = match label {
            Some(label) => format!("The severity \"{}\" is not known", excerpt(label)),
            None => "The label \"severity\" is missing".to_owned(),
        };
        builder.add_note(&format!("{cause}, so the alarm counts as severe."));
    }

    builder.class = Class::Routine;
    if severity >= Severity::Severe {
        builder.urgency = Some(Urgency::Immediate);
        builder.class = Class::Priority;
    }

    add_texts(&mut builder, alarm);
    builder
}

/// Converts the conventional values of the label `severity`, and Vatra's own names other than `unknown`.
fn known_severity(label: &str) -> Option<Severity> {
    match label.to_ascii_lowercase().as_str() {
        "extreme" => Some(Severity::Extreme),
        "severe" | "critical" | "page" => Some(Severity::Severe),
        "moderate" | "medium" | "warning" | "warn" => Some(Severity::Moderate),
        "minor" | "low" | "notice" | "info" | "information" | "informational" | "debug"
        | "none" => Some(Severity::Minor),
        _ => None,
    }
}

fn add_texts(builder: &mut DraftBuilder, alarm: &Alarm) {
    let mut annotations = alarm.annotations.clone();
    annotations.retain(|_, text| !text.trim().is_empty());

    // Many rules do not name the host in their text. A page shows the start of the instruction, or else of the body.
    let host = host_line(&alarm.labels);
    if let Some(instruction) = annotations.remove("instruction") {
        push_paragraph(&mut builder.instruction, &host);
        push_paragraph(&mut builder.instruction, &instruction);
    } else {
        push_paragraph(&mut builder.body, &host);
    }

    let name = value(&alarm.labels, "alertname");
    let summary = annotations.remove("summary");
    let title = summary.as_deref().or(name);
    builder.set_title(title.unwrap_or("Alarm without a name"));
    builder.event = name.map(str::to_owned);

    for name in ["description", "message"] {
        if let Some(text) = annotations.remove(name) {
            push_paragraph(&mut builder.body, &text);
        }
    }

    let labels = alarm.labels.iter();
    let labels = Vec::from_iter(labels.map(|(name, value)| format!("- {name}: {value}")));
    push_paragraph(&mut builder.body, &labels.join("\n"));

    let runbook = annotations.remove("runbook_url");
    for (name, text) in &annotations {
        push_paragraph(&mut builder.body, &format!("{name}: {text}"));
    }

    add_link(builder, "Runbook", runbook.as_deref());
    add_link(builder, "Generator", alarm.generator_url.as_deref());
}

/// Returns a line such as `[instance: edge-1]`, or an empty string if no label names a host.
fn host_line(labels: &BTreeMap<String, String>) -> String {
    let mut hosts = Vec::new();
    for name in HOST_LABELS {
        if let Some(host) = value(labels, name) {
            hosts.push(format!("{name}: {host}"));
        }
    }
    if hosts.is_empty() {
        return String::new();
    }

    let line = single_line(&hosts.join(", "), HOST_CHARS_MAX);
    format!("[{}]", line.text)
}

/// Adds `url` as a reference, or to the body if a reference cannot hold it.
fn add_link(builder: &mut DraftBuilder, source: &str, url: Option<&str>) {
    let url = url.unwrap_or_default().trim();
    if url.is_empty() {
        return;
    }

    // The link of Prometheus contains the whole query, and is relative if its external URL is only a path.
    if check::url("", url).is_err() {
        push_paragraph(&mut builder.body, &format!("{source}: {url}"));
        return;
    }

    builder.add_reference(Reference {
        source: Some(source.to_owned()),
        url: Some(url.to_owned()),
        id: None,
        hash: None,
    });
}

/// Returns the value of the label `name`, unless it is blank.
fn value<'a>(labels: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    let value = labels.get(name)?.trim();
    (!value.is_empty()).then_some(value)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use vatra_schema::draft::AlertDraft;
    use vatra_schema::fields::URL_BYTES_MAX;

    use super::*;
    use crate::import::ImportDefaults;

    fn draft(mut alarm: Value) -> AlertDraft {
        alarm["status"] = "firing".into();
        alarm["startsAt"] = "2026-12-20T06:00:00Z".into();
        let alarm = serde_json::from_value(alarm).unwrap();

        let builder = describe(&alarm, "alarm", Tlp::Green);
        let built = builder.finish(&ImportDefaults::default(), &mut BTreeMap::new());
        built.unwrap().0
    }

    #[test]
    fn unknown_severity_is_urgent_and_noted() {
        let labels = ["emergency", "fatal", "P1", "unknown", "not-low", " "];
        let labels = labels.map(|label| json!({"severity": label}));

        for labels in labels.into_iter().chain([json!({})]) {
            let draft = draft(json!({"labels": labels}));
            assert_eq!(draft.severity, Severity::Severe, "{labels}");
            assert_eq!(draft.urgency, Some(Urgency::Immediate));
            assert!(draft.body.unwrap().ends_with("counts as severe."));
        }
    }

    #[test]
    fn known_severity_applies_in_any_case() {
        for (label, severity) in [
            ("Extreme", Severity::Extreme),
            ("critical", Severity::Severe),
            (" WARNING ", Severity::Moderate),
            ("info", Severity::Minor),
            ("none", Severity::Minor),
        ] {
            let draft = draft(json!({"labels": {"severity": label}}));
            assert_eq!(draft.severity, severity);
            assert!(!draft.body.unwrap().contains("counts as"));
        }
    }

    #[test]
    fn every_annotation_and_link_is_kept() {
        let draft = draft(json!({
            "labels": {"instance": "db-1", "severity": "critical"},
            "annotations": {
                "summary": "Disk full", "description": "2 % left.", "message": "It fills fast.",
                "impact": "No backups.", "blank": " ", "runbook_url": "https://wiki.example/disk",
            },
            "generatorURL": "https://prometheus.example/graph",
        }));

        let body = "[instance: db-1]\n\n2 % left.\n\nIt fills fast.\n\n\
                    - instance: db-1\n- severity: critical\n\nimpact: No backups.";
        assert_eq!(draft.title, "Disk full");
        assert_eq!(draft.body.unwrap(), body);

        let mut urls = Vec::from_iter(draft.references.into_iter().filter_map(|it| it.url));
        urls.sort();
        assert_eq!(
            urls,
            [
                "https://prometheus.example/graph",
                "https://wiki.example/disk"
            ]
        );
    }

    #[test]
    fn link_that_is_no_valid_reference_is_kept_in_the_body() {
        let long = format!("https://prometheus.example/{}", "q".repeat(URL_BYTES_MAX));
        let draft = draft(json!({
            "labels": {"severity": "critical"},
            "annotations": {"runbook_url": "the red folder"},
            "generatorURL": long,
        }));

        let links = format!("Runbook: the red folder\n\nGenerator: {long}");
        assert!(draft.body.unwrap().ends_with(&links));
    }

    #[test]
    fn instruction_starts_with_the_host() {
        let draft = draft(json!({
            "labels": {"instance": "10.0.0.5:8080", "node": "worker-3"},
            "annotations": {"instruction": "Drain it."},
        }));

        assert_eq!(
            draft.instruction.unwrap(),
            "[node: worker-3, instance: 10.0.0.5:8080]\n\nDrain it."
        );
    }
}
