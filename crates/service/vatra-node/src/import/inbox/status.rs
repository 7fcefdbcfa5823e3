//! The status resource of a TAXII request (TAXII 2.1, section 4.3.1).

use std::collections::BTreeMap;

use serde_json::{Value, json};
use vatra_api_types::{ServiceError, Submission, SubmissionState};
use vatra_schema::view::WallUs;

use super::collection::Request;
use super::storage::InboxStorage;

/// Returns the status resource of one of the TAXII requests of the token `by`.
pub(super) fn request_status(
    storage: &InboxStorage,
    by: &str,
    id: &str,
) -> Result<Value, ServiceError> {
    let submissions = storage.request(id)?;
    if let Some(first) = submissions.first()
        && first.by == by
        && !first.from_source
    {
        let versions = storage.read(id, "versions")?;
        let request = Request {
            id: id.to_owned(),
            body_hash: String::new(),
            at: first.at,
            versions: String::from_utf8_lossy(&versions).into_owned(),
        };
        return Ok(status_of(&request, &submissions));
    }

    let assembler = storage.assembler.lock();
    let found = assembler.request(by, id);
    let request =
        found.ok_or_else(|| ServiceError::not_found("status resource not found for this token"))?;
    Ok(status_of(request, &[]))
}

/// Builds the status resource of a request from the state of its submissions.
pub(super) fn status_of(request: &Request, submissions: &[Submission]) -> Value {
    let by_object = BTreeMap::from_iter(
        submissions
            .iter()
            .filter_map(|it| Some((it.external_id.as_deref()?, it))),
    );

    // An object that is only a part of a draft counts as rejected only if all drafts were.
    let states = [
        SubmissionState::Pending,
        SubmissionState::Released,
        SubmissionState::Rejected,
    ];
    let overall = states
        .into_iter()
        .find_map(|state| submissions.iter().find(|it| it.state == state));
    let is_pending = overall.is_some_and(|it| it.state == SubmissionState::Pending);

    build(request, is_pending, |object| {
        let submission = by_object.get(object).copied().or(overall)?;
        Some((submission.state, submission.decision.as_deref()))
    })
}

/// Builds the status resource of a request that is in the journal. It `is_pending` if its objects are part of a draft.
pub(super) fn status_of_journalled(request: &Request, is_pending: bool) -> Value {
    build(request, is_pending, |_| {
        is_pending.then_some((SubmissionState::Pending, None))
    })
}

/// `review_of` returns the state of the draft that has an object, and the decision about it.
fn build<'a>(
    request: &Request,
    is_pending: bool,
    review_of: impl Fn(&str) -> Option<(SubmissionState, Option<&'a str>)>,
) -> Value {
    let objects: Vec<Value> = serde_json::from_str(&request.versions).unwrap_or_default();
    let mut status = json!({
        "id": request.id, "status": if is_pending { "pending" } else { "complete" },
        "request_timestamp": WallUs::new(request.at, 0),
        "total_count": objects.len(), "success_count": 0, "failure_count": 0, "pending_count": 0,
    });

    let mut lists = BTreeMap::<_, Vec<Value>>::new();
    for mut object in objects {
        let review = review_of(object["id"].as_str().unwrap_or_default());
        let names = match review.map(|(state, _)| state) {
            Some(SubmissionState::Pending) => ("pending_count", "pendings"),
            Some(SubmissionState::Released) | None => ("success_count", "successes"),
            Some(SubmissionState::Rejected) => ("failure_count", "failures"),
        };

        let decision = review.map(|(_, decision)| decision.unwrap_or("awaiting manual review"));
        object["message"] = decision
            .unwrap_or("accepted; it has no draft of its own")
            .into();
        lists.entry(names).or_default().push(object);
    }

    for ((count, list), objects) in lists {
        status[count] = objects.len().into();
        status[list] = objects.into();
    }

    status
}
