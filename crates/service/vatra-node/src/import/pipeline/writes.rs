//! The writes of an import. The steps of unrelated plans share their commits.

use std::collections::{BTreeMap, VecDeque};

use futures::{StreamExt as _, stream};
use vatra_api_types::limits::{BULK_GROUP_BYTES_MAX, BULK_GROUP_LINES, BULK_GROUPS_IN_FLIGHT};
use vatra_api_types::{IfMatch, ServiceError, WriteResult};
use vatra_protocol::{Class, RecordId};
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::draft::{AlertDraft, AlertPatch, SetPatch};
use vatra_schema::enums::Tlp;
use vatra_schema::fields::INDICATORS_MAX;
use vatra_schema::view::AlertView;

use super::{Import, Imports, Written, is_copy};
use crate::import::plan::{INDICATORS, Step};
use crate::records::{CloseAction, NewAlert, OnExisting};

impl Import<'_> {
    /// Makes the writes of several plans: first the first step of each, then the second, and so on.
    pub(in crate::import) async fn execute(&self, plans: Vec<Vec<Step>>) -> Vec<Written> {
        let mut plans = Vec::from_iter(plans.into_iter().map(VecDeque::from));
        let mut results: Vec<Written> = vec![Ok(Vec::new()); plans.len()];
        while plans.iter().any(|steps| !steps.is_empty()) {
            let round = Vec::from_iter(
                plans
                    .iter_mut()
                    .enumerate()
                    .filter_map(|(plan, steps)| Some((plan, steps.pop_front()?))),
            );
            for (plan, result) in self.execute_round(round).await {
                match (result, &mut results[plan]) {
                    (Ok(written), Ok(earlier)) => earlier.push(written),
                    (result, outcome) => {
                        *outcome = result.map(|written| vec![written]);
                        plans[plan].clear();
                    }
                }
            }
        }

        results
    }

    /// Executes one step of each of several plans, which are identified by their indexes.
    async fn execute_round(
        &self,
        steps: Vec<(usize, Step)>,
    ) -> Vec<(usize, Result<WriteResult, ServiceError>)> {
        let mut results = Vec::new();
        let mut alerts: Vec<NewAlert> = Vec::new();
        let mut alert_of_plan = Vec::new();
        let mut amended = BTreeMap::new();
        let mut orphans = BTreeMap::<RecordId, (Vec<usize>, Vec<Indicator>)>::new();
        for (plan, step) in steps {
            let mut index = alerts.len();
            match step {
                Step::Cancel { alert, reason } => {
                    results.push((plan, self.cancel(&alert, reason).await));
                    continue;
                }
                Step::Patch { alert, patch } => {
                    results.push((plan, self.patch(alert.id, *patch).await));
                    continue;
                }
                Step::Inherit { successor, patch } => {
                    results.push((plan, self.patch(successor, *patch).await));
                    continue;
                }
                Step::Report { successor, reports } => {
                    let records = &self.imports.records;
                    let written = records.repeat_false_positives(self.caller, successor, reports);
                    results.push((plan, written.await));
                    continue;
                }
                // An upsert could not address it.
                Step::Amend { alert, draft, .. } if alert.external_id.is_none() => {
                    let (plans, indicators) = orphans.entry(alert.id).or_default();
                    plans.push(plan);
                    indicators.extend(draft.indicators);
                    continue;
                }
                Step::Publish(draft) => alerts.push(self.new_alert(*draft, None)),
                Step::Amend {
                    alert,
                    mut draft,
                    fields,
                } => {
                    // The label is not amended, and a copy can have one that its source could not write.
                    draft.tlp = draft.tlp.min(self.caller.clearance());

                    // A thousand revocations of the indicators of one alert are one write.
                    if fields == INDICATORS {
                        index = *amended.entry(alert.id).or_insert(index);
                    }
                    match alerts.get_mut(index) {
                        Some(earlier) => earlier.draft.indicators.extend(draft.indicators),
                        None => alerts.push(self.new_alert(*draft, Some(fields))),
                    }
                }
            }
            alert_of_plan.push((plan, index));
        }

        for (orphan, (plans, indicators)) in orphans {
            let written = self.end_indicators(orphan, indicators).await;
            results.extend(plans.into_iter().map(|plan| (plan, written.clone())));
        }

        let written = stream::iter(into_groups(alerts))
            .map(|group| self.write_group(group))
            .buffered(BULK_GROUPS_IN_FLIGHT)
            .concat()
            .await;
        for (plan, index) in alert_of_plan {
            results.push((plan, written[index].clone()));
        }

        results
    }

    async fn write_group(&self, group: Vec<NewAlert>) -> Vec<Result<WriteResult, ServiceError>> {
        // The core takes all waiting calls in one round, so an urgent alert would wait for every merge among them.
        let is_large = |alert: &NewAlert| alert.draft.indicators.len() > INDICATORS_MAX;
        let is_flash = |alert: &NewAlert| alert.draft.class() == Class::Flash;
        let _turn = if group.iter().any(is_large) && !group.iter().any(is_flash) {
            Some(self.imports.large_merge.lock().await)
        } else {
            None
        };

        self.imports.records.create_alerts(self.caller, group).await
    }

    fn new_alert(&self, mut draft: AlertDraft, only: Option<&'static [&'static str]>) -> NewAlert {
        draft.source.clone_from(&self.provenance.source);
        draft.source_document.clone_from(&self.provenance.document);
        NewAlert {
            draft,
            nonce: None,
            on_existing: OnExisting::Import {
                only,
                takes_over: self.provenance.takes_over,
            },
        }
    }

    async fn cancel(&self, alert: &AlertView, reason: String) -> Result<WriteResult, ServiceError> {
        let Imports {
            context, records, ..
        } = self.imports;

        let caller = if is_copy(alert) {
            self.caller_for_ending_copy()
        } else {
            self.caller.clone()
        };
        let written = records
            .close_alert(
                &caller,
                alert.id,
                CloseAction::Cancel,
                Some(reason),
                IfMatch::default(),
            )
            .await?;

        context.audit().record(AuditEvent::done(
            self.caller.actor(),
            "cancelAlert",
            vec![alert.id.to_string()],
        ));
        Ok(written)
    }

    /// Replaces indicators of `orphan` with their `ended` versions.
    async fn end_indicators(
        &self,
        orphan: RecordId,
        ended: Vec<Indicator>,
    ) -> Result<WriteResult, ServiceError> {
        let patch = AlertPatch {
            indicators: SetPatch::Change {
                add: ended,
                remove: Vec::new(),
            },
            ..AlertPatch::default()
        };
        self.patch_as(&self.caller_for_ending_copy(), orphan, patch)
            .await
    }

    /// A person has chosen the readers and the label of a copy, and neither keeps its source from ending it.
    fn caller_for_ending_copy(&self) -> Caller {
        match &self.provenance.source {
            Some(name) if self.is_poll => Caller::of_source(name, Tlp::Red),
            _ => self.caller.clone().for_any_audience(),
        }
    }

    async fn patch(&self, alert: RecordId, patch: AlertPatch) -> Result<WriteResult, ServiceError> {
        // The readers have been chosen before, and the patch shows them nothing from the source.
        let caller = self.caller.clone().for_any_audience();
        self.patch_as(&caller, alert, patch).await
    }

    async fn patch_as(
        &self,
        caller: &Caller,
        alert: RecordId,
        patch: AlertPatch,
    ) -> Result<WriteResult, ServiceError> {
        let Imports {
            context, records, ..
        } = self.imports;

        let written = records
            .update_alert(caller, alert, patch, IfMatch::default())
            .await?;

        context.audit().record(AuditEvent::done(
            self.caller.actor(),
            "updateAlert",
            vec![alert.to_string()],
        ));
        Ok(written)
    }
}

/// Splits `alerts` into the groups that are committed together. An urgent alert waits for at most one group.
fn into_groups(alerts: Vec<NewAlert>) -> Vec<Vec<NewAlert>> {
    let mut groups: Vec<Vec<NewAlert>> = Vec::new();
    let mut bytes = 0;
    for alert in alerts {
        let AlertDraft {
            body,
            instruction,
            indicators,
            ..
        } = &alert.draft;
        let texts: usize = body.iter().chain(instruction).map(String::len).sum();
        let estimate = texts + size_of_val(indicators.as_slice());

        match groups.last_mut() {
            Some(group) if group.len() < BULK_GROUP_LINES && bytes < BULK_GROUP_BYTES_MAX => {
                group.push(alert);
                bytes += estimate;
            }
            _ => {
                groups.push(vec![alert]);
                bytes = estimate;
            }
        }
    }

    groups
}
