//! Exercises and the commands of their controller.
//!
//! The shared state of an exercise is stored in the alert that announces it. The controller's commands are entries in
//! that alert's timeline.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::exercise::{Exercise, NAME_PATTERN};
use vatra_protocol::limits::MEMBERS_MAX;
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_schema::draft::audience::AUDIENCE_NAME_BYTES_MAX;
use vatra_schema::enums::AlertStatus;
use vatra_schema::exercise::ANNOUNCEMENT;
use vatra_schema::string_schemas::Token;
use vatra_schema::view::AlertView;

use crate::{ServiceError, ServiceErrorKind};

/// Maximum speed of the script clock, as a multiple of real time.
pub const SPEED_MAX: u32 = 100_000;

/// Request to start an exercise.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartBody {
    /// Exercise name. It must differ from every exercise known to this node.
    #[schemars(regex(pattern = NAME_PATTERN))]
    pub name: String,
    /// Participants in addition to the controller: member codes, `@group` or `@all`.
    #[schemars(with = "Vec<Token<AUDIENCE_NAME_BYTES_MAX>>", length(min = 1, max = MEMBERS_MAX))]
    pub members: Vec<String>,
    /// Time at which the exercise ends automatically and its alerts expire.
    pub until: WallMs,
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
    /// Parses the text that `Display` produces. Returns `None` for any other text, and for values out of range.
    #[must_use]
    pub fn parse(text: &str) -> Option<ControlCommand> {
        Some(match Vec::from_iter(text.split(' '))[..] {
            ["run", "at", "speed", speed] => ControlCommand::Run {
                speed: speed
                    .parse()
                    .ok()
                    .filter(|speed| (1..=SPEED_MAX).contains(speed))?,
            },
            ["pause"] => ControlCommand::Pause {},
            ["skip", step] if Exercise::from_name(step).is_ok() => ControlCommand::Skip {
                step: step.to_owned(),
            },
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
    pub commands: Vec<IssuedCommand>,
}

/// A command that the controller has given.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct IssuedCommand {
    /// Time from which it applies.
    pub at: WallMs,
    /// The command.
    pub command: ControlCommand,
}

impl ExerciseStatus {
    /// Returns the exercise that `alert` announces, or `None` if the alert is not an announcement.
    #[must_use]
    pub fn announced_by(alert: &AlertView, now: WallMs) -> Option<ExerciseStatus> {
        let exercise = alert.exercise.as_ref()?;
        if alert.external_id.as_deref() != Some(ANNOUNCEMENT) {
            return None;
        }

        let mut commands = Vec::from_iter(alert.timeline.iter().filter_map(|entry| {
            Some(IssuedCommand {
                at: entry.at,
                command: ControlCommand::parse(&entry.text)?,
            })
        }));

        // The announcement was closed like an ordinary alert, which implies a stop command.
        if alert.status != AlertStatus::Active
            && commands
                .iter()
                .all(|it| it.command != ControlCommand::Stop {})
        {
            commands.push(IssuedCommand {
                at: alert.modified_at.to_ms(),
                command: ControlCommand::Stop {},
            });
        }

        Some(ExerciseStatus {
            name: exercise.name.clone(),
            announcement: alert.id,
            controller: alert.owner,
            members: alert.audience.clone()?,
            since: alert.issued_at,
            until: alert.expires?,
            running: alert.status == AlertStatus::Active && !alert.expired_at(now),
            commands,
        })
    }

    /// Finds an exercise by name, ignoring case. `all` must be sorted by arrival, newest first.
    ///
    /// If several exercises share the name, returns the one that arrived first, so that a later announcement cannot
    /// capture its alerts.
    ///
    /// # Errors
    /// Returns [`ServiceErrorKind::NotFound`] if no exercise has this name.
    pub fn find<'e>(
        all: &'e [ExerciseStatus],
        name: &str,
    ) -> Result<&'e ExerciseStatus, ServiceError> {
        all.iter()
            .rfind(|exercise| exercise.name.eq_ignore_ascii_case(name))
            .ok_or_else(|| Self::not_found(name))
    }

    /// Returns the error for an exercise that is unknown or above the client's clearance.
    #[must_use]
    pub fn not_found(name: &str) -> ServiceError {
        ServiceError::new(
            ServiceErrorKind::NotFound,
            format!("exercise {name:.32} not found on this node"),
        )
        .with_field("exercise")
        .with_remedy("list exercises with `vatra exercise status`")
    }

    /// Returns the time of the first stop command or the scheduled end, whichever is earlier.
    #[must_use]
    pub fn end(&self) -> WallMs {
        self.commands
            .iter()
            .filter(|it| it.command == ControlCommand::Stop {})
            .map(|it| it.at)
            .fold(self.until, WallMs::min)
    }

    /// Returns the script clock at time `at` in milliseconds, and its speed at that time (0 while paused).
    #[must_use]
    pub fn clock(&self, at: WallMs) -> (u64, u32) {
        let at = at.min(self.end());
        let mut clock_ms = 0_u64;
        let mut speed = 0;
        let mut since = WallMs(0);
        let elapsed = |from: WallMs, to: WallMs, speed: u32| {
            to.0.saturating_sub(from.0).saturating_mul(speed.into())
        };
        for IssuedCommand { at: time, command } in self.commands.iter().take_while(|it| it.at <= at)
        {
            clock_ms = clock_ms.saturating_add(elapsed(since, *time, speed));
            since = *time;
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
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Exercises {
    /// Exercises, newest first.
    pub items: Vec<ExerciseStatus>,
}
