//! New alerts on their way to the driver: one by itself, or a group of an import.

use vatra_api::{Act, Administration, Caller, ExerciseStatus, Known, NewAlert, Receipt, Refusal};
use vatra_model::draft::AlertCreates;
use vatra_model::{MemberCode, RecordId};

use super::audiences::check_clearance;
use super::{NodeService, nonce, stopping};
use crate::core::local::{LocalOp, Terms};
use crate::runtime::mailbox::{Source, Urgency};

impl NodeService {
    pub(super) async fn publish_one(&self, caller: &Caller, alert: NewAlert, terms: Terms) -> Result<Receipt, Refusal> {
        let op = self.checked_op(caller, alert, &mut None).await?;
        let audited = Audited::begin(self, caller, std::slice::from_ref(&op));
        let answer = self.call_one(op, terms).await;
        audited.end(std::slice::from_ref(&answer));
        answer
    }

    pub(super) async fn publish_group(&self, caller: &Caller, alerts: Vec<NewAlert>) -> Vec<Result<Receipt, Refusal>> {
        let (mut ops, mut refusals) = (Vec::with_capacity(alerts.len()), Vec::with_capacity(alerts.len()));
        let mut exercises = None;
        for alert in alerts {
            refusals.push(self.checked_op(caller, alert, &mut exercises).await.map(|op| ops.push(op)).err());
        }
        let audited = Audited::begin(self, caller, &ops);
        // Groups take turns with the entries of others. If they went first, a node that imports would drop what is pushed to it
        // meanwhile, and fetch and check all of that again.
        let queue = match ops.as_slice() {
            // Such as a submission that somebody has just released.
            [only] if only.is_urgent() => (Urgency::Urgent, Source::OURS),
            _ => (Urgency::Bulk, Source::IMPORTS),
        };
        let answers = self.call(ops, Terms::cleared_for(caller.clearance()), queue).await;
        audited.end(&answers);
        let mut answers = answers.into_iter();
        let answer =
            |refusal: Option<Refusal>| refusal.map(Err).or_else(|| answers.next()).unwrap_or_else(|| Err(stopping()));
        refusals.into_iter().map(answer).collect()
    }

    /// What creates an alert, if the caller may make it for its audience.
    async fn checked_op(
        &self,
        caller: &Caller,
        mut alert: NewAlert,
        exercises: &mut Option<Vec<ExerciseStatus>>,
    ) -> Result<LocalOp, Refusal> {
        self.join_exercise(caller, &mut alert.draft, exercises).await?;
        check_clearance(caller, Some(&alert.draft.tlp))?;
        self.resolve(caller, &mut alert.draft.audience)?;
        create_op(self.inner.member, alert)
    }
}

fn create_op(member: MemberCode, alert: NewAlert) -> Result<LocalOp, Refusal> {
    let (class, is_partial) = (alert.draft.class(), alert.draft.source_partial);
    let AlertCreates { alert: create, parts } = alert.draft.into_creates(member, nonce(alert.nonce)?)?;
    let create = Box::new(create);
    Ok(match alert.known {
        Known::Keep => LocalOp::Create { create, parts, class },
        Known::Update => LocalOp::Follow { create, parts, class, is_partial },
    })
}

/// Alerts on their way into the store. They are logged when this is dropped, so also if the caller hangs up.
struct Audited<'s> {
    service: &'s NodeService,
    caller: &'s Caller,
    ids: Vec<RecordId>,
    outcome: &'static str,
}

impl<'s> Audited<'s> {
    fn begin(service: &'s NodeService, caller: &'s Caller, ops: &[LocalOp]) -> Audited<'s> {
        let ids = ops.iter().map(|op| op.record(service.inner.member)).collect();
        Audited { service, caller, ids, outcome: "unknown" }
    }

    fn end(mut self, answers: &[Result<Receipt, Refusal>]) {
        self.ids = answers.iter().flatten().filter(|receipt| receipt.changed).map(|receipt| receipt.id).collect();
        self.outcome = "done";
    }
}

impl Drop for Audited<'_> {
    fn drop(&mut self) {
        if !self.ids.is_empty() {
            let ids = self.ids.iter().map(ToString::to_string).collect();
            self.service.audit(Act {
                outcome: self.outcome,
                ..Act::done(format!("token {}", self.caller.name()), "publishAlert", ids)
            });
        }
    }
}
