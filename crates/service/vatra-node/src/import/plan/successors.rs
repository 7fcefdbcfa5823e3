//! The choice of the alert that a polled version updates, and its replacement by a [successor](crate::import::versions).
//!
//! A successor has the source's content and the edits of people. An item that a person has ended gets none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_core::ImportHistory;
use vatra_core::local::LocalError;
use vatra_formats::identity::item_of;
use vatra_protocol::RecordId;
use vatra_runtime::errors::service_error;
use vatra_schema::alert_elements::{Indicator, TimelineEntry};
use vatra_schema::draft::{AlertDraft, AlertPatch, Patched, SetPatch};
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::foreign::alert_id;
use vatra_schema::view::AlertView;

use super::{Plan, Planner, Step, was_absent};
use crate::import::versions::{Generations, Gone};

/// The entry in the timeline of an alert that a successor for other readers has superseded.
const MOVED: &str = "The readers of its source have changed. If you do not have a newer version, none is shared with you.";

/// An alert that a successor replaces.
#[derive(Clone)]
pub(in crate::import) struct Predecessor {
    pub(in crate::import) alert: Arc<AlertView>,
    pub(in crate::import) history: ImportHistory,
    /// Whether it was erased as restricted. Any text in it may then quote what is restricted.
    pub(in crate::import) is_erased: bool,
}

impl Planner<'_> {
    /// Adds the steps for a version of the polled item `id` to `plan`, which has those for other alerts.
    pub(super) fn plan_polled(
        &self,
        id: &str,
        mut draft: AlertDraft,
        generations: &Generations,
        mut plan: Plan,
    ) -> Result<Plan, ServiceError> {
        let latest = self.latest_alert(id);

        // An alert that has ended says nothing about a later one that is gone.
        let latest = latest.filter(|it| !it.status.is_terminal() || generations.gone.is_none());
        let Some(latest) = latest else {
            draft.external_id = Some(match generations.gone {
                Some(Gone::Restricted) => generations.next_id(),
                _ => generations.last_id.clone(),
            });
            return Ok(self.publish_successor(draft, plan));
        };

        let is_for_audience = self.is_for_audience(latest);
        if was_absent(latest) {
            draft.external_id = Some(generations.next_id());
            return Ok(self.publish_successor(draft, plan));
        }
        if latest.status.is_terminal() && !is_for_audience {
            return Err(service_error(LocalError::Tombstoned(latest.status)));
        }
        if self.moves_alerts && !is_for_audience {
            self.check_movable(latest)?;
            draft.external_id = Some(generations.next_id());
            return Ok(self.publish_successor(draft, plan));
        }

        draft.external_id.clone_from(&latest.external_id);
        let is_repeat = latest
            .newest_source_state()
            .is_some_and(|state| state.hash == draft.source_state().hash);
        if latest.status.is_terminal() {
            if is_repeat {
                return Ok(plan);
            }
            if draft.tlp <= latest.tlp {
                return Err(service_error(LocalError::Ended(latest.status)));
            }

            // The core takes only the stricter label from this version, so no other alert must change with it.
            plan = Plan::default();
        } else {
            // A poll may have stopped between the two writes of a replacement.
            plan.steps.extend(self.replacements(latest.id, &draft));
        }

        if is_repeat {
            plan.repeat = Some(Box::new(draft));
        } else {
            plan.steps.insert(0, Step::Publish(Box::new(draft)));
        }
        Ok(plan)
    }

    /// Checks that a successor for the audience of the draft can have the label of `alert`.
    pub(super) fn check_movable(&self, alert: &AlertView) -> Result<(), ServiceError> {
        if alert.tlp <= self.strictest_label() {
            return Ok(());
        }

        let detail = format!(
            "alert {} has a label that the source's new readers may not have",
            alert.id
        );
        Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
            .with_field("audience")
            .with_remedy("restore the source's --to and --tlp, or readdress the alert"))
    }

    /// Returns the step that supersedes `alert`, which has a successor for other readers.
    pub(super) fn supersede(&self, alert: &Arc<AlertView>) -> Step {
        let entry = TimelineEntry {
            at: self.now,
            author: None,
            text: MOVED.to_owned(),
        };
        let patch = AlertPatch {
            timeline: SetPatch::Change {
                add: vec![entry],
                remove: Vec::new(),
            },
            ..AlertPatch::status(AlertStatus::Superseded)
        };
        Step::Patch {
            alert: alert.clone(),
            patch: Box::new(patch),
        }
    }

    /// Returns the alert that follows the item `id`, or else the last one that did.
    fn latest_alert(&self, id: &str) -> Option<&Arc<AlertView>> {
        let source = self.provenance.source.as_deref();
        let alerts = self.own_holders().filter(|alert| {
            item_of(alert) == Some(id) && (self.is_for_audience(alert) || alert.source() == source)
        });

        alerts.max_by_key(|&alert| {
            let is_active = !alert.status.is_terminal();
            let is_for_audience = self.is_for_audience(alert);
            let generation = &alert.external_id;
            (
                is_active && is_for_audience,
                generation,
                is_for_audience,
                is_active,
            )
        })
    }

    fn strictest_label(&self) -> Tlp {
        match self.audience {
            Some(_) => self.clearance,
            None => self.clearance.min(Tlp::Green),
        }
    }

    fn publish_successor(&self, mut draft: AlertDraft, mut plan: Plan) -> Plan {
        // An import never lowers a label.
        for predecessor in &self.predecessors {
            let label = predecessor.alert.tlp.min(self.strictest_label());
            draft.tlp = draft.tlp.max(label);
        }

        let external_id = draft.external_id.as_deref().unwrap_or_default();
        let writers = vec![self.member];
        let successor = alert_id(self.member, external_id, writers, self.audience.clone());
        plan.steps.extend(self.replacements(successor, &draft));
        plan.steps.insert(0, Step::Publish(Box::new(draft)));
        plan
    }

    /// Returns the steps with which `successor`, which has the content of `draft`, replaces its predecessors.
    fn replacements(&self, successor: RecordId, draft: &AlertDraft) -> Vec<Step> {
        let mut steps = Vec::new();
        for predecessor in &self.predecessors {
            if predecessor.alert.id == successor {
                continue;
            }

            let patch = self.local_edits(predecessor, draft);
            if patch != AlertPatch::default() {
                let patch = Box::new(patch);
                steps.push(Step::Inherit { successor, patch });
            }
            if !predecessor.is_erased {
                steps.push(self.supersede(&predecessor.alert));
            }
        }

        steps
    }

    /// Returns the edits of people in `predecessor`, as a patch for an alert with the content of `draft`.
    ///
    /// What people have unblocked stays unblocked. What they have written is not shown to further readers.
    fn local_edits(&self, predecessor: &Predecessor, draft: &AlertDraft) -> AlertPatch {
        let Predecessor { alert, history, .. } = predecessor;
        let audience = alert.audience.as_ref();
        let adds_readers = audience.is_some_and(|it| it.is_widened_by(self.audience.as_ref()));
        let keeps_text = !predecessor.is_erased && !adds_readers;

        let edited = history.local_elements("indicators");
        let is_edited = |indicator: &&Indicator| edited.contains(indicator.iid.as_str());
        let present = Vec::from_iter(alert.indicators.iter().filter(is_edited));
        let present_ids = BTreeSet::from_iter(present.iter().map(|it| &it.iid));
        let unblocked = present.iter().filter(|it| it.to_ids == Some(false));
        let unblocked = BTreeSet::from_iter(unblocked.map(|it| &it.iid));

        // Our report has unblocked the value at every member. It is not copied, because it may name a restricted value.
        let reports = alert
            .responses
            .get(&self.member)
            .into_iter()
            .flat_map(|it| it.false_positives());
        let effective =
            reports.filter(|it| it.clearance.is_none_or(|clearance| clearance >= alert.tlp));
        let reported = BTreeSet::from_iter(effective.filter_map(|it| it.of.as_ref()));

        let mut add = BTreeMap::new();
        if keeps_text {
            add.extend(present.iter().map(|&it| (&it.iid, it.clone())));
        }

        let mut remove = Vec::new();
        for indicator in &draft.indicators {
            let iid = &indicator.iid;
            if is_edited(&indicator) && !present_ids.contains(iid) {
                remove.push(iid.clone());
            } else if unblocked.contains(iid) || reported.contains(iid) {
                add.entry(iid).or_insert_with(|| indicator.clone()).to_ids = Some(false);
            }
        }
        let add = Vec::from_iter(add.into_values());

        let mut patch = AlertPatch::default();
        if !add.is_empty() || !remove.is_empty() {
            patch.indicators = SetPatch::Change { add, remove };
        }

        let mut rules = alert.handling.clone();
        rules.retain(|rule| {
            history.is_local("handling", rule.as_str()) && !draft.handling.contains(rule)
        });
        if !rules.is_empty() {
            patch.handling = SetPatch::Change {
                add: rules,
                remove: Vec::new(),
            };
        }

        let is_local = |field| history.is_local(field, "");
        if is_local("severity") {
            patch.severity = Patched::To(alert.severity);
        }
        if is_local("expires") {
            patch.expires = assignment(alert.expires);
        }
        if keeps_text && is_local("title") {
            patch.title = Patched::To(alert.title.clone());
        }
        if keeps_text && is_local("body") {
            patch.body = assignment(alert.body.clone());
        }
        if keeps_text && is_local("instruction") {
            patch.instruction = assignment(alert.instruction.clone());
        }
        patch
    }
}

/// Returns whether a successor for other readers has superseded `alert`.
pub(in crate::import) fn was_moved(alert: &AlertView) -> bool {
    alert.status == AlertStatus::Superseded && alert.timeline.iter().any(|it| it.text == MOVED)
}

fn assignment<T>(value: Option<T>) -> Patched<T> {
    value.map_or(Patched::Clear, Patched::To)
}
