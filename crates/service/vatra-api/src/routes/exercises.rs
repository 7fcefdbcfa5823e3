//! Handlers for exercises, which are stored in the alerts that announce them.

use vatra_api_types::routes::{ControlExercise, ListExercises, StartExercise};
use vatra_api_types::{
    ControlCommand, ExerciseStatus, Exercises, IfMatch, Problem, SPEED_MAX, StartBody,
};
use vatra_node::records::{NewAlert, OnExisting};
use vatra_protocol::exercise::Exercise;
use vatra_runtime::clock::wall;
use vatra_schema::alert_elements::TimelineEntry;
use vatra_schema::draft::{AlertDraft, AlertPatch, SetPatch};
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use vatra_schema::exercise::ANNOUNCEMENT;

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn list(call: Call, _: ListExercises) -> Handled<Exercises> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let items = call.node().records().exercises(&call.caller).await?;
    Ok(Reply::json(&Exercises { items }))
}

pub(crate) async fn start(
    call: Call,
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
    call.node()
        .records()
        .create_alert(&call.caller, alert, IfMatch::default())
        .await?;

    let started = call
        .node()
        .records()
        .controlled_exercise(&call.caller, &name)
        .await?;
    Ok(Reply::json(&started).with_audit_detail(format!("{name} until {until}")))
}

pub(crate) async fn control(
    call: Call,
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

    let exercise = call
        .node()
        .records()
        .controlled_exercise(&call.caller, &exercise.0)
        .await?;
    let now = wall();

    // Keep command times strictly increasing, even if this node's clock is behind the previous command.
    let at = match exercise.commands.last() {
        Some(last) => now.max(last.at.plus(1)),
        None => now,
    };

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

    call.node()
        .records()
        .update_alert(
            &call.caller,
            exercise.announcement,
            patch,
            IfMatch::default(),
        )
        .await?;

    let controlled = call
        .node()
        .records()
        .controlled_exercise(&call.caller, &exercise.name)
        .await?;
    Ok(Reply::json(&controlled).with_audit_detail(text))
}
