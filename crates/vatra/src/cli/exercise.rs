//! `vatra exercise`: controls exercises, plays their scripts and writes after-action reports.

mod html;
mod player;
mod report;
mod script;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use vatra_api_types::routes::{ControlExercise, ListAlerts, ListExercises, StartExercise};
use vatra_api_types::{
    ControlCommand, CursorText, ExerciseStatus, Filters, ListParameters, PageResponse, StartBody,
};
use vatra_client::Error;
use vatra_protocol::WallMs;
use vatra_schema::enums::Tlp;
use vatra_schema::view::AlertView;

use self::script::{ExerciseTime, Script, Step};
use super::api::Api;
use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum ExerciseCommand {
    /// Start an exercise with this member as its controller.
    Start {
        /// Exercise name: up to 32 letters, digits and hyphens.
        name: String,
        /// Participants: member codes, a charter @GROUP, or @all (comma-separated).
        #[arg(long, required = true, value_name = "MEMBER", value_delimiter = ',')]
        members: Vec<String>,
        /// Time at which the exercise ends automatically: an RFC 3339 time, or a duration from now, such as 48h.
        #[arg(long, value_name = "TIME", value_parser = input::time)]
        until: WallMs,
    },
    /// End an exercise for all participants. No further alerts are accepted.
    Stop(ExerciseName),
    /// List exercises, or show the progress of an exercise's script.
    Status {
        /// Show only this exercise.
        name: Option<String>,
        /// Script file (TOML) whose steps to show.
        #[arg(long, value_name = "FILE", requires = "name")]
        script: Option<PathBuf>,
    },
    /// Play this member's steps of a script. On the controller, this starts the clock. Safe to interrupt and rerun.
    Run(player::RunArgs),
    /// Pause the exercise clock.
    Pause(ExerciseName),
    /// Resume the exercise clock.
    Resume {
        #[command(flatten)]
        which: ExerciseName,
        /// Clock speed as a multiple of real time (default: the previous speed).
        #[arg(long, value_name = "N")]
        speed: Option<u32>,
    },
    /// Skip an inject or a link cut.
    Skip {
        #[command(flatten)]
        which: ExerciseName,
        /// ID of the step in the script.
        step: String,
    },
    /// Generate the after-action report.
    Report {
        #[command(flatten)]
        which: ExerciseName,
        /// Script file (TOML) that defines the response targets.
        #[arg(long, value_name = "FILE")]
        script: Option<PathBuf>,
        /// HTML file to write. Use --json to print the same data as JSON.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ExerciseName {
    /// Exercise name.
    name: String,
}

/// Status and alerts of an exercise, as stored on one node.
struct ExerciseState {
    exercise: ExerciseStatus,
    /// Alerts published by the participants, oldest first, excluding the announcement.
    alerts: Vec<AlertView>,
    /// Strictest TLP label of the exercise's alerts, including the announcement, and at least TLP:GREEN.
    tlp: Tlp,
}

impl ExerciseState {
    fn read(api: &Api, name: &str) -> anyhow::Result<ExerciseState> {
        let exercise = find(api, name)?;
        let query = ListParameters {
            filters: Filters::default().with("exercise", name),
            ..ListParameters::default()
        };
        let items = all_pages(|cursor| {
            api.call(ListAlerts {
                query: ListParameters {
                    cursor,
                    ..query.clone()
                },
            })
        })?;
        let mut alerts = Vec::from_iter(items.into_iter().map(|item| item.alert.view));
        alerts.retain(|alert| exercise.members.contains(alert.owner));

        let tlp = alerts
            .iter()
            .map(|alert| alert.tlp)
            .fold(Tlp::Green, Tlp::max);
        alerts.retain(|alert| alert.id != exercise.announcement);
        alerts.sort_by_key(|alert| alert.issued_at);

        Ok(ExerciseState {
            exercise,
            alerts,
            tlp,
        })
    }

    fn time(&self, at: WallMs) -> ExerciseTime {
        ExerciseTime(self.exercise.clock(at).0)
    }

    /// Returns the alert that was published for `step`, if the step has been played.
    fn alert(&self, step: &Step) -> Option<&AlertView> {
        self.alerts.iter().find(|alert| step.matches(alert))
    }

    fn is_skipped(&self, step: &Step) -> bool {
        self.exercise
            .commands
            .iter()
            .any(|it| matches!(&it.command, ControlCommand::Skip { step: id } if *id == step.id))
    }

    fn is_pending(&self, step: &Step) -> bool {
        self.alert(step).is_none() && !self.is_skipped(step)
    }

    /// Describes the progress of a step.
    fn state(&self, step: &Step) -> String {
        let now = self.time(input::now());
        match self.alert(step) {
            Some(_) if step.cut().is_some() => "played".to_owned(),
            Some(alert) => {
                let acknowledged = alert.responses.iter().filter(|(member, response)| {
                    **member != alert.owner && response.acknowledged.is_some()
                });
                format!(
                    "{} of {} acknowledged",
                    acknowledged.count(),
                    self.exercise.members.members().len() - 1
                )
            }
            None if self.is_skipped(step) => "skipped".to_owned(),
            None if step.at > now && self.exercise.running => format!("in {}", step.at.since(now)),
            None if step.at > now => "not played".to_owned(),
            None => "overdue".to_owned(),
        }
    }
}

/// Returns the items of all pages of a list. `fetch` requests the page at a cursor.
fn all_pages<T>(
    fetch: impl Fn(Option<CursorText>) -> Result<PageResponse<T>, Error>,
) -> Result<Vec<T>, Error> {
    let mut all = fetch(None)?;
    while let Some(cursor) = all.next {
        let page = fetch(Some(cursor))?;
        all.items.extend(page.items);
        all.next = page.next;
    }
    Ok(all.items)
}

fn find(api: &Api, name: &str) -> anyhow::Result<ExerciseStatus> {
    Ok(ExerciseStatus::find(&api.call(ListExercises {})?.items, name)?.clone())
}

fn control(api: &Api, name: &str, command: ControlCommand) -> Result<ExerciseStatus, Error> {
    api.call(ControlExercise {
        exercise: vatra_api_types::ExerciseName(name.to_owned()),
        body: command,
    })
}

/// Returns the speed at which the clock last ran, or `None` if it has never been started.
fn last_speed(exercise: &ExerciseStatus) -> Option<u32> {
    exercise.commands.iter().rev().find_map(|it| {
        if let ControlCommand::Run { speed } = &it.command {
            Some(*speed)
        } else {
            None
        }
    })
}

fn describe_clock(exercise: &ExerciseStatus) -> String {
    match exercise.clock(input::now()) {
        _ if !exercise.running => "ended".to_owned(),
        (0, 0) => "running; clock not started".to_owned(),
        (time, 0) => format!("paused at {}", ExerciseTime(time)),
        (time, speed) => format!("at {}, speed {speed}", ExerciseTime(time)),
    }
}

pub(crate) fn run(
    command: ExerciseCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let api = &target.connect()?;
    let exercise = match command {
        ExerciseCommand::Start {
            name,
            members,
            until,
        } => {
            let body = StartBody {
                name,
                members,
                until,
            };
            api.call(StartExercise { body })?
        }
        ExerciseCommand::Stop(which) => control(api, &which.name, ControlCommand::Stop {})?,
        ExerciseCommand::Pause(which) => control(api, &which.name, ControlCommand::Pause {})?,
        ExerciseCommand::Skip { which, step } => {
            print::hint(
                "confirm that the script has this step with `vatra exercise status NAME --script FILE`",
            );
            control(api, &which.name, ControlCommand::Skip { step })?
        }
        ExerciseCommand::Resume { which, speed } => {
            let previous_speed = last_speed(&find(api, &which.name)?);
            let speed = speed.or(previous_speed).unwrap_or(1);
            control(api, &which.name, ControlCommand::Run { speed })?
        }
        ExerciseCommand::Status { name: None, .. } => {
            let all = api.call(ListExercises {})?.items;
            return show(&all, &json!(all), out);
        }
        ExerciseCommand::Status {
            name: Some(name),
            script: None,
        } => find(api, &name)?,
        ExerciseCommand::Status {
            name: Some(name),
            script: Some(path),
        } => {
            let state = ExerciseState::read(api, &name)?;
            return show_steps(&state, &Script::read(&path, &state.exercise)?, out);
        }
        ExerciseCommand::Run(args) => return player::run(&args, api, out),
        ExerciseCommand::Report {
            which,
            script,
            out: file,
        } => {
            return report::run(api, &which.name, script.as_deref(), file.as_deref(), out);
        }
    };
    show(std::slice::from_ref(&exercise), &json!(exercise), out)
}

fn show(exercises: &[ExerciseStatus], json: &Value, out: &mut Printer) -> anyhow::Result<Exit> {
    let row = |exercise: &ExerciseStatus| {
        vec![
            exercise.name.clone(),
            exercise.controller.to_string(),
            exercise.members.to_string(),
            format!("{:.16}Z", exercise.until.to_string()),
            describe_clock(exercise),
        ]
    };

    match exercises {
        _ if out.is_json() => out.json(json)?,
        [] => out.line("this member is not a participant in any exercise")?,
        _ => out.table(
            &["exercise", "controller", "members", "until", "state"],
            exercises.iter().map(row).collect(),
        )?,
    }

    Ok(Exit::Success)
}

fn show_steps(
    progress: &ExerciseState,
    script: &Script,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    const COLUMNS: [&str; 5] = ["step", "at", "member", "state", "message"];

    let rows = Vec::from_iter(script.steps.iter().map(|step| {
        vec![
            step.id.clone(),
            step.at.to_string(),
            step.member.to_string(),
            progress.state(step),
            step.labelled_title(),
        ]
    }));

    let mut json = json!(progress.exercise);
    json["steps"] = rows
        .iter()
        .map(|row| Value::from_iter(COLUMNS.into_iter().zip(row.clone())))
        .collect();
    show(std::slice::from_ref(&progress.exercise), &json, out)?;
    if !out.is_json() {
        out.line("")?;
        out.table(&COLUMNS, rows)?;
    }

    Ok(Exit::Success)
}
