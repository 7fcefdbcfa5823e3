//! Exercise routes.
//!
//! The shared state of an exercise is stored in the alert that announces it. The controller's commands are entries in
//! that alert's timeline.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::draft::json;
use vatra_model::draft::{AlertDraft, AlertPatch, SetPatch};
use vatra_model::exercise::{ANNOUNCEMENT, Exercise, NAME_PATTERN};
use vatra_model::limits::MEMBERS_MAX;
use vatra_model::schema::alert_elements::TimelineEntry;
use vatra_model::schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use vatra_model::schema::string_schemas::Token;
use vatra_model::view::AlertView;
use vatra_model::{Audience, MemberCode, RecordId, WallMs};

use crate::api::{Call, to_json_response};
use crate::audit::{audit_reads_by_id, with_audit_detail};
use crate::problem::Problem;
use crate::{IfMatch, NewAlert, OnExisting, Service, ServiceError, ServiceErrorKind};

const SPEED_MAX: u32 = 100_000;

/// Request to start an exercise.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StartBody {
    /// Exercise name. It must differ from every exercise known to this node.
    #[schemars(regex(pattern = NAME_PATTERN))]
    name: String,
    /// Participants in addition to the controller: member codes, `@group` or `@all`.
    #[schemars(with = "Vec<Token<64>>", length(min = 1, max = MEMBERS_MAX))]
    members: Vec<String>,
    /// Time at which the exercise ends automatically and its alerts expire.
    until: WallMs,
}

/// A command from the controller of an exercise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "order", rename_all = "lowercase", deny_unknown_fields)]
pub enum ControlCommand {
    /// Runs the script clock.
    Run {
        /// Clock speed, as a multiple of real time.
        #[schemars(range(min = 1, max = SPEED_MAX))]
        speed: u32,
    },
    /// Pauses the script clock.
    Pause {},
    /// Skips a step of the script.
    Skip {
        /// Step id.
        #[schemars(regex(pattern = NAME_PATTERN))]
        step: String,
    },
    /// Ends the exercise.
    Stop {},
}

// This text is stored in the announcement's timeline and parsed by other nodes, so it must not change.
impl fmt::Display for ControlCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ControlCommand::Run { speed } => write!(f, "run at speed {speed}"),
            ControlCommand::Pause {} => f.write_str("pause"),
            ControlCommand::Skip { step } => write!(f, "skip {step}"),
            ControlCommand::Stop {} => f.write_str("stop"),
        }
    }
}

impl ControlCommand {
    fn parse(text: &str) -> Option<ControlCommand> {
        Some(match Vec::from_iter(text.split(' '))[..] {
            ["run", "at", "speed", speed] => {
                ControlCommand::Run { speed: speed.parse().ok().filter(|speed| (1..=SPEED_MAX).contains(speed))? }
            }
            ["pause"] => ControlCommand::Pause {},
            ["skip", step] if Exercise::from_name(step).is_ok() => ControlCommand::Skip { step: step.to_owned() },
            ["stop"] => ControlCommand::Stop {},
            _ => return None,
        })
    }
}

/// State of an exercise as known to this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExerciseStatus {
    /// Exercise name.
    pub name: String,
    /// Id of the alert that announces the exercise.
    pub announcement: RecordId,
    /// Member that started the exercise.
    pub controller: MemberCode,
    /// Participating members.
    pub members: Audience,
    /// Start time.
    pub since: WallMs,
    /// Time at which the exercise ends automatically.
    pub until: WallMs,
    /// Whether the exercise accepts new alerts.
    pub running: bool,
    /// The controller's commands, in chronological order.
    pub orders: Vec<(WallMs, ControlCommand)>,
}

impl ExerciseStatus {
    /// Returns the exercise that `alert` announces, or `None` if the alert is not an announcement.
    #[must_use]
    pub fn announced_by(alert: &AlertView, now: WallMs) -> Option<ExerciseStatus> {
        let mut orders = Vec::from_iter(
            alert.timeline.iter().filter_map(|entry| Some((entry.at, ControlCommand::parse(&entry.text)?))),
        );
        // The announcement was closed like an ordinary alert, which implies a stop command.
        if alert.status != AlertStatus::Active && orders.iter().all(|(_, order)| *order != ControlCommand::Stop {}) {
            orders.push((alert.modified_at.to_ms(), ControlCommand::Stop {}));
        }
        Some(ExerciseStatus {
            name: alert.exercise.as_ref().filter(|_| alert.external_id.as_deref() == Some(ANNOUNCEMENT))?.name.clone(),
            announcement: alert.id,
            controller: alert.owner,
            members: alert.audience.clone()?,
            since: alert.issued_at,
            until: alert.expires?,
            running: alert.status == AlertStatus::Active && !alert.expired_at(now),
            orders,
        })
    }

    /// Finds an exercise by name, ignoring case. `all` must be sorted by arrival, newest first.
    ///
    /// If several exercises share the name, returns the one that arrived first, so that a later announcement cannot
    /// capture its alerts.
    ///
    /// # Errors
    /// Returns [`ServiceErrorKind::NotFound`] if no exercise has this name.
    pub fn find<'e>(all: &'e [ExerciseStatus], name: &str) -> Result<&'e ExerciseStatus, ServiceError> {
        all.iter().rfind(|exercise| exercise.name.eq_ignore_ascii_case(name)).ok_or_else(|| Self::not_found(name))
    }

    /// Returns the error for an exercise that is unknown or above the client's clearance.
    #[must_use]
    pub fn not_found(name: &str) -> ServiceError {
        ServiceError::new(ServiceErrorKind::NotFound, format!("exercise {name:.32} not found on this node"))
            .with_field("exercise")
            .with_remedy("list exercises with `vatra exercise status`")
    }

    /// Returns the time of the first stop command or the scheduled end, whichever is earlier.
    #[must_use]
    pub fn end(&self) -> WallMs {
        self.orders
            .iter()
            .filter(|(_, order)| *order == ControlCommand::Stop {})
            .map(|(at, _)| *at)
            .fold(self.until, WallMs::min)
    }

    /// Returns the script clock at time `at` in milliseconds, and its speed at that time (0 while paused).
    #[must_use]
    pub fn clock(&self, at: WallMs) -> (u64, u32) {
        let (at, mut clock_ms, mut speed, mut since) = (at.min(self.end()), 0_u64, 0, WallMs(0));
        let elapsed = |from: WallMs, to: WallMs, speed: u32| to.0.saturating_sub(from.0).saturating_mul(speed.into());
        for (time, command) in self.orders.iter().take_while(|(time, _)| *time <= at) {
            (clock_ms, since) = (clock_ms.saturating_add(elapsed(since, *time, speed)), *time);
            speed = match command {
                ControlCommand::Run { speed } => *speed,
                ControlCommand::Skip { .. } => speed,
                ControlCommand::Pause {} | ControlCommand::Stop {} => 0,
            };
        }
        (clock_ms.saturating_add(elapsed(since, at, speed)), speed)
    }
}

/// Exercises in which this member participates or has participated.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Exercises {
    /// Exercises, newest first.
    items: Vec<ExerciseStatus>,
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let items = call.service().exercises(call.caller.clearance()).await?;
    audit_reads_by_id(call.service(), &call.caller, "listExercises", items.iter().map(|item| item.announcement));
    Ok(to_json_response(StatusCode::OK, &Exercises { items }))
}

pub(crate) async fn start<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let StartBody { name, members, until } = json::parse(&call.json_body().await?, &[])?;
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
    let alert = NewAlert { draft, nonce: None, on_existing: OnExisting::Keep };
    call.service().create_alert(&call.caller, alert, IfMatch::default()).await?;
    let started = controlled_exercise(call.service(), call.caller.clearance(), &name).await?;
    Ok(with_audit_detail(to_json_response(StatusCode::OK, &started), format!("{name} until {until}")))
}

pub(crate) async fn control<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let command: ControlCommand = json::parse(&call.json_body().await?, &[])?;
    let text = command.to_string();
    if ControlCommand::parse(&text).is_none() {
        return Err(Problem::field(
            "order",
            format!("speed must be 1 to {SPEED_MAX}, and step must be 1 to 32 letters, digits or hyphens"),
        ));
    }
    let exercise =
        controlled_exercise(call.service(), call.caller.clearance(), call.path_parameter("exercise")).await?;
    let now =
        WallMs(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().try_into().unwrap_or(0));
    // Keep command times strictly increasing, even if this node's clock is behind the previous command.
    let at = exercise.orders.last().map_or(now, |(last, _)| now.max(last.plus(1)));
    let mut patch = if command == (ControlCommand::Stop {}) {
        AlertPatch::status(AlertStatus::Resolved)
    } else {
        AlertPatch::default()
    };
    patch.timeline = SetPatch::Change {
        add: vec![TimelineEntry { at, author: Some(call.caller.name().to_owned()), text: text.clone() }],
        remove: Vec::new(),
    };
    call.service().update_alert(&call.caller, exercise.announcement, patch, IfMatch::default()).await?;
    Ok(with_audit_detail(
        to_json_response(
            StatusCode::OK,
            &controlled_exercise(call.service(), call.caller.clearance(), &exercise.name).await?,
        ),
        text,
    ))
}

/// Returns the exercise with this name that this member controls, preferring a running one.
///
/// An exercise above `clearance` is treated as nonexistent.
async fn controlled_exercise(service: &impl Service, clearance: Tlp, name: &str) -> Result<ExerciseStatus, Problem> {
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
