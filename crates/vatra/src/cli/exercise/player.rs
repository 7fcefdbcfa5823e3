//! `vatra exercise run`: plays one member's steps of an exercise script.
//!
//! A member cannot sign for another member or cut its links, so each member runs its own player. The player keeps no
//! state of its own: it derives progress from the node's alerts, so a restarted player resumes where it stopped.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use vatra_api_types::limits::CUT_SECONDS_MAX;
use vatra_api_types::routes::{
    CreateAlert, CutLinks, HealLinks, ReadAlert, ReadMe, ReadStatus, ResolveAlert, RespondToAlert,
};
use vatra_api_types::{ClosingBody, ControlCommand, CutRequest, CutTarget, IfMatch};
use vatra_client::Error;
use vatra_protocol::MemberCode;
use vatra_schema::draft::{AcknowledgementDraft, Patched, ResponseDraft};
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::AlertView;

use super::script::{Cut, ExerciseTime, Script, ScriptedResponse, Stage, Step};
use super::{ExerciseName, ExerciseState, control, describe_clock, last_speed};
use crate::cli::api::Api;
use crate::cli::exit::Exit;
use crate::cli::input;
use crate::cli::print::{self, Printer};

/// Polling interval at speed 1. It shrinks in proportion to the speed.
const POLL_INTERVAL_MS: u64 = 500;

/// Minimum polling interval, whatever the speed.
const POLL_INTERVAL_MS_MIN: u64 = 25;

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    which: ExerciseName,
    /// Script file (TOML).
    script: PathBuf,
    /// Initial clock speed as a multiple of real time (applies only on the controller).
    #[arg(long, value_name = "N", default_value_t = 1)]
    speed: u32,
    /// Allow the script to cut this node's links, each time for at most this much real time, such as 10m. The cuts are
    /// real and also delay operational alerts.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    allow_cuts: Option<Duration>,
}

struct Player<'a> {
    api: &'a Api,
    me: MemberCode,
    cut_max: Duration,
    bar: ProgressBar,
    out: &'a mut Printer,
}

pub(super) fn run(args: &RunArgs, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut state = ExerciseState::read(api, &args.which.name)?;
    let name = state.exercise.name.clone();
    let script = Script::read(&args.script, &state.exercise)?;
    let me = api.call(ReadMe {})?.identity.member;
    ensure!(state.exercise.running, "exercise {name} has ended");
    for step in &script.steps {
        if step.member == me && step.cut().is_some() && state.is_pending(step) {
            ensure!(
                args.allow_cuts.is_some(),
                "step {} cuts this node's links, which also delays real alerts; pass --allow-cuts DURATION, or ask \
                 the controller to skip the step",
                step.id
            );
        }
    }

    if state.exercise.controller == me && last_speed(&state.exercise).is_none() {
        control(api, &name, ControlCommand::Run { speed: args.speed })?;
    }

    let style = ProgressStyle::with_template("{bar:20} {pos}/{len} {wide_msg}")?;
    let bar = ProgressBar::new(script.steps.len() as u64).with_style(style);
    let mut player = Player {
        api,
        me,
        cut_max: args.allow_cuts.unwrap_or_default(),
        bar,
        out,
    };
    player.play_to_end(&mut state, &script)?;

    let state = ExerciseState::read(api, &name)?;
    let unplayed: Vec<&str> = script
        .steps
        .iter()
        .filter(|step| step.member == me && state.is_pending(step))
        .map(|step| step.id.as_str())
        .collect();
    if unplayed.is_empty() {
        return Ok(Exit::Success);
    }
    player.bar.finish_and_clear();
    print::warning(&format!(
        "steps not played because their time passed or the exercise ended: {}",
        unplayed.join(", ")
    ));
    Ok(Exit::Partial)
}

fn is_transient(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(Error::Unreachable { .. }) => true,
        Some(Error::Rejected(problem)) => matches!(problem.status.as_u16(), 429 | 503),
        _ => false,
    }
}

impl Player<'_> {
    /// Performs the actions that are due. Returns whether this member has nothing left to do.
    fn play(&mut self, progress: &ExerciseState, script: &Script) -> anyhow::Result<bool> {
        let exercise = &progress.exercise;
        let (now, speed) = exercise.clock(input::now());

        let mut is_done = true;
        for step in &script.steps {
            let is_own = step.member == self.me;
            let response = step.answers.get(&self.me);
            is_done &= match (progress.alert(step), step.cut(), response) {
                (Some(alert), Some(_), _) if is_own => self.follow_cut(progress, step, alert)?,
                _ if !exercise.running => true,
                (Some(alert), _, Some(response)) => self.script(progress, step, alert, response)?,
                _ if !progress.is_pending(step) => true,
                // The controller keeps running until the last step, to display progress.
                _ if step.at.0 > now || speed == 0 => {
                    !is_own && response.is_none() && exercise.controller != self.me
                }
                _ if !is_own => response.is_none(),
                (_, Some(cut), _) => self.cut(progress, step, cut, ExerciseTime(now), speed)?,
                _ => {
                    self.publish(progress, step)?;
                    true
                }
            };
        }

        self.show_progress(progress, script, now);
        Ok(is_done)
    }

    /// Updates the progress bar with the exercise clock and the next step after the exercise time `now_ms`.
    fn show_progress(&self, progress: &ExerciseState, script: &Script, now_ms: u64) {
        let mut message = describe_clock(&progress.exercise);
        let next = script.steps.iter().find(|step| {
            (step.at.0 > now_ms || step.answers.contains_key(&self.me)) && progress.is_pending(step)
        });
        if let Some(step) = next {
            message += &format!(
                "; {} {}: {}",
                step.id,
                progress.state(step),
                step.labelled_title()
            );
        }

        let played = script
            .steps
            .iter()
            .filter(|step| !progress.is_pending(step));
        self.bar.set_position(played.count() as u64);
        self.bar.set_message(print::sanitize(&message));
    }

    fn publish(&mut self, state: &ExerciseState, step: &Step) -> anyhow::Result<()> {
        match self.api.call(CreateAlert {
            key: None,
            republish: false,
            body: step.alert.clone(),
        }) {
            Ok(_) => self.report(state, step, &step.labelled_title()),
            // A conflict means that the alert was published and then erased, or that the exercise has just ended.
            Err(Error::Rejected(problem))
                if problem.status == 409
                    && matches!(problem.field.as_deref(), Some("exercise" | "external_id")) =>
            {
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the reason of the node's active drill, if any.
    fn drill(&self) -> anyhow::Result<Option<String>> {
        Ok(self
            .api
            .call(ReadStatus {})?
            .status
            .cuts
            .into_iter()
            .next()
            .map(|cut| cut.reason))
    }

    /// Cuts links for the remainder of the step's duration. Returns `true` if no time remains.
    ///
    /// The node heals the links when the drill expires, even if the player has exited.
    fn cut(
        &mut self,
        state: &ExerciseState,
        step: &Step,
        cut: &Cut,
        now: ExerciseTime,
        speed: u32,
    ) -> anyhow::Result<bool> {
        let remaining = cut.length.since(now.since(step.at));
        let exercise_seconds_left = state.exercise.until.0.saturating_sub(input::now().0) / 1_000;
        let seconds = remaining
            .0
            .div_ceil(1_000 * u64::from(speed))
            .min(CUT_SECONDS_MAX)
            .min(self.cut_max.as_secs())
            .min(exercise_seconds_left);
        if seconds == 0 {
            return Ok(true);
        }

        // A node runs one drill at a time, so do not replace a drill that an operator started.
        let reason = drill_reason(state, step);
        if self.drill()?.is_none_or(|drill| drill == reason) {
            let members = if cut.from.is_empty() {
                CutTarget::All
            } else {
                CutTarget::Members(cut.from.clone())
            };
            self.api.call(CutLinks {
                body: CutRequest {
                    members,
                    nodes: Vec::new(),
                    seconds,
                    reason,
                },
            })?;

            if let Err(error) = self.publish(state, step) {
                self.api.call(HealLinks {})?;
                return Err(error);
            }
        }
        Ok(false)
    }

    /// Resolves a cut's alert once the drill has expired or an operator has healed it. Returns `true` when the alert is
    /// closed.
    fn follow_cut(
        &mut self,
        state: &ExerciseState,
        step: &Step,
        alert: &AlertView,
    ) -> anyhow::Result<bool> {
        if alert.status != AlertStatus::Active {
            return Ok(true);
        }

        if self.drill()? == Some(drill_reason(state, step)) {
            if state.exercise.running && !state.is_skipped(step) {
                return Ok(false);
            }
            self.api.call(HealLinks {})?;
        }

        let body = ClosingBody {
            reason: Some("The cut has ended".to_owned()),
        };
        self.api.call(ResolveAlert {
            id: alert.id,
            if_match: IfMatch::default(),
            body,
        })?;
        self.report(state, step, "cut ended").map(|()| true)
    }

    /// Polls the exercise and plays the steps that are due until the script is done. Retries after transient errors.
    fn play_to_end(&mut self, state: &mut ExerciseState, script: &Script) -> anyhow::Result<()> {
        let name = state.exercise.name.clone();
        let mut is_retrying = false;
        loop {
            let result = ExerciseState::read(self.api, &name).and_then(|latest| {
                *state = latest;
                self.play(state, script)
            });
            match result {
                Ok(true) => return Ok(()),
                Ok(false) => is_retrying = false,
                Err(error) if is_transient(&error) && input::now() < state.exercise.until => {
                    if !is_retrying {
                        self.bar
                            .suspend(|| print::warning(&format!("{error:#}; retrying")));
                    }
                    is_retrying = true;
                }
                Err(error) => return Err(error),
            }

            let speed = last_speed(&state.exercise).unwrap_or(1);
            let interval_ms = (POLL_INTERVAL_MS / u64::from(speed)).max(POLL_INTERVAL_MS_MIN);
            std::thread::sleep(Duration::from_millis(interval_ms));
        }
    }

    /// Sends the parts of a scripted response that are due, skipping fields that an operator has already set.
    ///
    /// Returns `true` when all parts have been sent.
    fn script(
        &mut self,
        state: &ExerciseState,
        step: &Step,
        alert: &AlertView,
        answer: &ScriptedResponse,
    ) -> anyhow::Result<bool> {
        let existing = alert.responses.get(&self.me).cloned().unwrap_or_default();
        let received = match existing.received_at {
            Some(at) => at,
            None => self.api.call(ReadAlert { id: alert.id })?.alert.received_at,
        };
        let elapsed = state.time(input::now()).since(state.time(received));

        let acknowledged = ResponseDraft {
            acknowledged: Patched::To(AcknowledgementDraft {
                by: "the script".to_owned(),
                at: None,
            }),
            ..ResponseDraft::default()
        };

        let assessed = ResponseDraft {
            assessment: answer.assessment.map_or(Patched::Clear, Patched::To),
            note: answer.note.clone().map_or(Patched::Clear, Patched::To),
            ..ResponseDraft::default()
        };
        let parts = [
            (
                Stage::Acknowledged,
                answer.acknowledged,
                existing.acknowledged.is_some(),
                acknowledged,
            ),
            (
                Stage::Assessed,
                answer.assessed,
                existing.assessment.is_some(),
                assessed,
            ),
        ];

        let mut is_done = true;
        for (stage, after, is_set, body) in parts {
            let Some(after) = after else { continue };
            if is_set {
                continue;
            }

            if after <= elapsed {
                self.api.call(RespondToAlert {
                    id: alert.id,
                    if_match: Default::default(),
                    body,
                })?;
                self.report(state, step, &format!("{stage:?}").to_lowercase())?;
            } else {
                is_done = false;
            }
        }

        Ok(is_done)
    }

    fn report(&mut self, state: &ExerciseState, step: &Step, message: &str) -> anyhow::Result<()> {
        let time = state.time(input::now());
        let me = self.me;
        let id = &step.id;
        Ok(self.bar.suspend(|| {
            if self.out.is_json() {
                self.out
                    .json_line(&json!({"time": time, "member": me, "step": id, "message": message}))
            } else {
                self.out.line(&print::sanitize(&format!(
                    "{time:>10}  {me}  {id}: {message}"
                )))
            }
        })?)
    }
}

fn drill_reason(state: &ExerciseState, step: &Step) -> String {
    format!("exercise {}, step {}", state.exercise.name, step.id)
}
