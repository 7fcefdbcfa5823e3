//! Importer for the webhook of Prometheus Alertmanager, in version 4 of its payload.
//!
//! Each alarm is an item whose ID is a hash of its labels. A notification describes its present state, and is repeated
//! while the alarm fires. Its start identifies nothing, because Alertmanager moves it in both directions.

mod content;
pub mod occurrences;

use std::collections::BTreeMap;

use serde::Deserialize;
use vatra_protocol::{Sha256, WallMs};
use vatra_schema::enums::{AlertStatus, Tlp};

use super::builder::DraftBuilder;
use super::{ImportDefaults, ImportProblem, Imported, ItemLocation, timestamps};

/// Prefix of the external ID of every alarm.
pub const PREFIX: &str = vatra_schema::brief::ALARM_PREFIX;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Notification {
    alerts: Vec<Alarm>,
    #[serde(default)]
    truncated_alerts: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Alarm {
    status: Status,
    labels: BTreeMap<String, String>,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
    starts_at: String,
    #[serde(default)]
    ends_at: String,
    #[serde(rename = "generatorURL")]
    generator_url: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Firing,
    Resolved,
}

/// Converts a notification that has arrived at `now` to one item for each alarm, labelled `tlp`.
///
/// The draft of a resolved alarm has the status `resolved`, and `expires` is the time at which it ended.
///
/// # Errors
/// Fails if the notification or any alarm in it is invalid. The problem gives the position.
pub fn read(
    bytes: &[u8],
    tlp: Tlp,
    defaults: &ImportDefaults,
    now: WallMs,
) -> Result<Vec<Imported>, ImportProblem> {
    let notification: Notification = serde_json::from_slice(bytes).map_err(|error| {
        ImportProblem::new(
            "",
            format!("the body is not a notification of Alertmanager: {error}"),
        )
        .with_remedy("send the payload of a `webhook_configs` receiver unchanged")
    })?;

    let mut items = Vec::new();
    for (index, alarm) in notification.alerts.iter().enumerate() {
        let labels = Sha256::digest(serde_json::json!(alarm.labels).to_string());
        let external_id = format!("{PREFIX}{}", hex::encode(&labels[..16]));

        let mut builder =
            build(alarm, &external_id, tlp, now).map_err(|problem| ImportProblem {
                field: format!("alerts[{index}].{}", problem.field),
                ..problem
            })?;
        if notification.truncated_alerts > 0 {
            builder.add_omission(&format!(
                "Alertmanager has left out {} alarms of this group; set max_alerts to 0.",
                notification.truncated_alerts
            ));
        }

        let location = ItemLocation::Item(index + 1);
        let item = Imported::built(
            location,
            external_id,
            Ok(builder),
            defaults,
            &mut BTreeMap::new(),
        );
        if let Err(problem) = item.result {
            let field = format!("alerts[{index}].{}", problem.field);
            return Err(ImportProblem { field, ..problem }.with_remedy("correct the alerting rule"));
        }
        items.push(item);
    }

    Ok(items)
}

fn build(
    alarm: &Alarm,
    external_id: &str,
    tlp: Tlp,
    now: WallMs,
) -> Result<DraftBuilder, ImportProblem> {
    let started = time("startsAt", &alarm.starts_at)?;

    let mut builder = content::describe(alarm, external_id, tlp);
    builder.modified = Some(now);

    // If an alarm is posted with only an end, Alertmanager reports that end as its start.
    builder.onset = Some(started).filter(|start| *start <= now);

    match alarm.status {
        Status::Firing => builder.expires = Some(occurrences::expiry(now)),
        Status::Resolved => {
            let ended = time("endsAt", &alarm.ends_at)?;
            builder.expires = Some(ended).max(builder.onset);
            builder.status = Some(AlertStatus::Resolved);
        }
    }

    Ok(builder)
}

fn time(field: &str, text: &str) -> Result<WallMs, ImportProblem> {
    timestamps::parse(text).ok_or_else(|| {
        ImportProblem::new(field, "is not a time")
            .with_remedy("use RFC 3339, as in 2026-12-20T06:00:00Z")
    })
}
