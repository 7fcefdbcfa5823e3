//! Handlers for exercises, which are stored in the alerts that announce them.

use std::time::{SystemTime, UNIX_EPOCH};

use vatra_api_types::routes::{ControlExercise, ListExercises, StartExercise};
use vatra_api_types::{
    ControlCommand, ExerciseStatus, Exercises, IfMatch, Problem, SPEED_MAX, StartBody,
};
use vatra_model::WallMs;
use vatra_model::draft::{AlertDraft, AlertPatch, SetPatch};
use vatra_model::exercise::{ANNOUNCEMENT, Exercise};
use vatra_model::schema::alert_elements::TimelineEntry;
use vatra_model::schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};

use crate::context::Call;
use crate::middleware::audit::audit_reads_by_id;
use crate::response::{Handled, Reply};
use crate::service::{NewAlert, OnExisting, Service};

pub(crate) async fn list<S: Service>(call: Call<S>, _: ListExercises) -> Handled<Exercises> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let items = call.service().exercises(call.caller.clearance()).await?;
    audit_reads_by_id(
        call.service(),
        &call.caller,
        "listExercises",
        items.iter().map(|item| item.announcement),
    );
    Ok(Reply::json(&Exercises { items }))
}

pub(crate) async fn start<S: Service>(
    call: Call<S>,
    StartExercise { body }: StartExercise,
) -> Handled<ExerciseStatus> {
    let StartBody {
        name,
        members,
        until,
    } = body;
    let name = Exercise::from_name(&name)?.name;
    let draft = AlertDraft {
        audience: Some(members),
        expires: Some(until),
        exercise: Some(name.clone()),
        external_id: Some(ANNOUNCEMENT.to_owned()),
        ..AlertDraft::new(
            AlertKind::Advisory,
            format!("{name} has started"),
            Severity::Unknown,
            vec![Sector::Government],
            Tlp::Green,
        )
    };
    let alert = NewAlert {
        draft,
        nonce: None,
        on_existing: OnExisting::Keep,
    };
    call.service()
        .create_alert(&call.caller, alert, IfMatch::default())
        .await?;
    let started = controlled_exercise(call.service(), call.caller.clearance(), &name).await?;
    Ok(Reply::json(&started).with_audit_detail(format!("{name} until {until}")))
}

pub(crate) async fn control<S: Service>(
    call: Call<S>,
    ControlExercise {
        exercise,
        body: command,
    }: ControlExercise,
) -> Handled<ExerciseStatus> {
    let text = command.to_string();
    if ControlCommand::parse(&text).is_none() {
        return Err(Problem::field(
            "order",
            format!(
                "speed must be 1 to {SPEED_MAX}, and step must be 1 to 32 letters, digits or hyphens"
            ),
        ));
    }
    let exercise =
        controlled_exercise(call.service(), call.caller.clearance(), &exercise.0).await?;
    let now = WallMs(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis()
            .try_into()
            .unwrap_or(0),
    );
    // Keep command times strictly increasing, even if this node's clock is behind the previous command.
    let at = exercise
        .orders
        .last()
        .map_or(now, |(last, _)| now.max(last.plus(1)));
    let mut patch = if command == (ControlCommand::Stop {}) {
        AlertPatch::status(AlertStatus::Resolved)
    } else {
        AlertPatch::default()
    };
    patch.timeline = SetPatch::Change {
        add: vec![TimelineEntry {
            at,
            author: Some(call.caller.name().to_owned()),
            text: text.clone(),
        }],
        remove: Vec::new(),
    };
    call.service()
        .update_alert(
            &call.caller,
            exercise.announcement,
            patch,
            IfMatch::default(),
        )
        .await?;
    let controlled =
        controlled_exercise(call.service(), call.caller.clearance(), &exercise.name).await?;
    Ok(Reply::json(&controlled).with_audit_detail(text))
}

/// Returns the exercise with this name that this member controls, preferring a running one.
///
/// An exercise above `clearance` is treated as nonexistent.
async fn controlled_exercise(
    service: &impl Service,
    clearance: Tlp,
    name: &str,
) -> Result<ExerciseStatus, Problem> {
    let all = service.exercises(clearance).await?;
    let own = all.iter().filter(|exercise| {
        exercise.controller == service.identity().member && exercise.name.eq_ignore_ascii_case(name)
    });
    match own.min_by_key(|exercise| !exercise.running) {
        Some(own) => Ok(own.clone()),
        None => Err(Problem::forbidden(format!(
            "only member {} may control this exercise",
            ExerciseStatus::find(&all, name)?.controller
        ))),
    }
}
