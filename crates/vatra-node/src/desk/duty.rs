//! The shift report: what is new, what has not been delivered, and what still needs a response.

use vatra_api_types::limits::DUTY_ALERTS_MAX;
use vatra_api_types::{Attention, AttentionKind, DutyAlert, DutyReport, ServiceError};
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::{Class, RecordKind, WallMs};
use vatra_projection::listing::ListRow;
use vatra_projection::views::ListItem;

use super::attention::{Situation, add_phones};
use super::{Desk, roster};
use crate::caller::Caller;
use crate::mesh::MemberFrontiers;
use crate::read::{Disclosed, URGENCY_RANKS, VisibleRecords, urgency};
use crate::runtime::clock::wall;

/// Maximum number of active alerts that one report examines, most urgent first. This bounds its running time.
const DUTY_VIEWS_MAX: usize = 20_000;

/// Default period for which alerts count as new: one 12-hour shift.
const SHIFT_MS: u64 = 12 * 3_600_000;

impl Desk {
    /// Builds the shift report. Alerts count as new from `since`, which defaults to 12 hours ago.
    pub async fn duty_report(
        &self,
        caller: &Caller,
        since: Option<WallMs>,
    ) -> Result<DutyReport, ServiceError> {
        let situation = self.situation().await?;
        let desk = self.clone();
        let reader = self.catalog.reader(caller);

        reader
            .read("readDuty", move |records| {
                desk.build_report(records, &situation, since)
            })
            .await
    }

    fn build_report(
        &self,
        records: &VisibleRecords<'_>,
        situation: &Situation,
        since: Option<WallMs>,
    ) -> anyhow::Result<Disclosed<DutyReport>> {
        let at = wall();
        let attention = self.open_items(records, situation, None)?;
        let on_call = roster::on_call(records, situation, true, at)?;

        // Note the labels of the alerts now, because adding a telephone number can raise the label of an item.
        let mut disclosed = on_call.records;
        disclosed.extend(attention.items.iter().map(|item| (item.alert, item.tlp)));

        let mut report = DutyReport {
            tlp: Tlp::Green,
            at,
            since: since.unwrap_or(WallMs(at.0.saturating_sub(SHIFT_MS))),
            new: Vec::new(),
            not_reached: Vec::new(),
            unanswered: Vec::new(),
            changed_since_answer: Vec::new(),
            attention,
            on_call: on_call.value,
        };
        add_phones(&mut report.attention, &report.on_call);

        let mut rows = undelivered_endings(records, &report.attention);
        rows.extend(active_alerts(records));
        for row in &rows {
            if self.may_have_room_for(&report, &situation.frontiers, row)
                && let Some(item) = records.list_item(row)?
            {
                let received_at = records.corrected_arrival(row, item.received_at);
                self.add_alert(&mut report, &situation.frontiers, row, &item, received_at);
            }
        }

        for list in [
            &report.new,
            &report.not_reached,
            &report.unanswered,
            &report.changed_since_answer,
        ] {
            disclosed.extend(list.iter().map(|alert| (alert.id, alert.tlp)));
        }
        report.tlp = disclosed
            .iter()
            .map(|(_, label)| *label)
            .fold(Tlp::Green, Tlp::max);

        Ok(Disclosed {
            value: report,
            records: disclosed,
        })
    }

    /// Returns whether the alert of `row` may belong to a list that is not full, and must therefore be read.
    fn may_have_room_for(
        &self,
        report: &DutyReport,
        frontiers: &MemberFrontiers,
        row: &ListRow,
    ) -> bool {
        let candidates = [
            (row.latest_at >= report.since, &report.new),
            (frontiers.may_be_missing(row), &report.not_reached),
            (self.expects_response(row), &report.unanswered),
            (row.latest != row.created, &report.changed_since_answer),
        ];

        candidates
            .iter()
            .any(|(may_belong, list)| *may_belong && list.len() < DUTY_ALERTS_MAX)
    }

    fn expects_response(&self, row: &ListRow) -> bool {
        row.summary.owner != self.context.member && row.summary.class != Some(Class::Bulk)
    }

    /// Adds an alert to each list of the report that it belongs to.
    fn add_alert(
        &self,
        report: &mut DutyReport,
        frontiers: &MemberFrontiers,
        row: &ListRow,
        item: &ListItem,
        received_at: WallMs,
    ) {
        let is_active = !row.summary.status.is_terminal();
        let missing = if frontiers.may_be_missing(row) {
            frontiers.lacking(item)
        } else {
            Vec::new()
        };

        let response = item.responses.get(&self.context.member);
        let is_acknowledged = response.is_some_and(|response| response.is_acknowledged);
        let is_changed = response.is_some_and(|response| {
            let is_edited = response.version.as_ref() != Some(&item.version);
            let has_new_instruction = response
                .instruction
                .as_ref()
                .is_some_and(|tag| *tag != item.instruction);
            response.is_outdated || (is_edited && has_new_instruction)
        });

        let lists = [
            (is_active && received_at >= report.since, &mut report.new),
            (!missing.is_empty(), &mut report.not_reached),
            (
                self.expects_response(row) && !is_acknowledged,
                &mut report.unanswered,
            ),
            (
                is_active && is_acknowledged && is_changed,
                &mut report.changed_since_answer,
            ),
        ];

        for (belongs, list) in lists {
            if !belongs || list.len() >= DUTY_ALERTS_MAX {
                continue;
            }

            list.push(DutyAlert {
                id: row.record,
                code: row.record.code(),
                owner: item.summary.owner,
                class: item.summary.class.unwrap_or(Class::Routine),
                status: item.summary.status,
                severity: item.summary.severity,
                tlp: item.summary.tlp,
                title: item.title.clone(),
                received_at,
                missing: missing.clone(),
                claim: self.claim_of(row.record),
            });
        }
    }
}

/// Returns the rows of our ended alerts that are still active at an unreachable member.
fn undelivered_endings(records: &VisibleRecords<'_>, attention: &Attention) -> Vec<ListRow> {
    let items = attention.items.iter();
    let endings =
        items.filter(|item| item.kind == AttentionKind::Undelivered && item.status.is_terminal());

    let mut alerts = Vec::from_iter(endings.map(|item| item.alert));
    alerts.dedup();
    alerts
        .into_iter()
        .filter_map(|alert| records.row(alert))
        .collect()
}

/// Returns up to [`DUTY_VIEWS_MAX`] active alerts, ordered by class, severity and recency.
fn active_alerts(records: &VisibleRecords<'_>) -> Vec<ListRow> {
    let mut by_urgency: [Vec<ListRow>; URGENCY_RANKS] = Default::default();

    records.scan(|row| {
        let summary = &row.summary;
        let is_active = summary.status == AlertStatus::Active && !summary.is_expired;
        if summary.record_kind != RecordKind::Alert || !is_active || summary.is_exercise {
            return;
        }

        let rows = &mut by_urgency[urgency(summary)];
        if rows.len() < DUTY_VIEWS_MAX {
            rows.push(*row);
        }
    });

    by_urgency
        .into_iter()
        .rev()
        .flatten()
        .take(DUTY_VIEWS_MAX)
        .collect()
}
