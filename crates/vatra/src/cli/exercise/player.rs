//! `vatra exercise run`. Nobody can sign for another member or cut its links, so each plays its own part. All that was played
//! stands in the node: a player that is run again goes on where it was.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use ureq::http::Method;
use vatra_api::Control;
use vatra_api::limits::CUT_SECONDS_MAX;
use vatra_model::MemberCode;
use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::AlertView;

use super::script::{Answer, Cut, Script, Stage, Step, Time};
use super::{Played, Which, control, describe_clock, last_speed, post};
use crate::cli::api::{Api, ApiError};
use crate::cli::exit::Exit;
use crate::cli::input;
use crate::cli::print::{self, Printer};

/// Time between two looks at the node in milliseconds: at speed 1, and at least.
const LOOK_MS: (u64, u64) = (500, 25);

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    which: Which,
    /// The script, a TOML file.
    script: PathBuf,
    /// At the controller: start the clock so many times as fast as real time.
    #[arg(long, value_name = "N", default_value_t = 1)]
    speed: u32,
    /// Let the script cut this node's links, each time for at most so long in real time, as 10m. The cuts are real: real
    /// alerts wait for their end too.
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
    let mut played = Played::read(api, &args.which.name)?;
    let (name, script) = (played.exercise.name.clone(), Script::read(&args.script, &played.exercise)?);
    let me = serde_json::from_value(api.get("/api/v1/me")?["member"].take())?;
    ensure!(played.exercise.running, "exercise {name} is over");
    for step in script.steps.iter().filter(|step| step.member == me && step.cut().is_some() && played.is_open(step)) {
        ensure!(
            args.allow_cuts.is_some(),
            "step {} cuts this node's links, for real alerts too: give --allow-cuts DURATION, or have it skipped",
            step.id
        );
    }
    if played.exercise.controller == me && last_speed(&played.exercise).is_none() {
        control(api, &name, &Control::Run { speed: args.speed })?;
    }
    let bar = ProgressBar::new(script.steps.len() as u64)
        .with_style(ProgressStyle::with_template("{bar:20} {pos}/{len} {wide_msg}")?);
    let (mut player, mut is_away) = (Player { api, me, cut_max: args.allow_cuts.unwrap_or_default(), bar, out }, false);
    loop {
        let turn = Played::read(api, &name).and_then(|latest| {
            played = latest;
            player.play(&played, &script)
        });
        match turn {
            Ok(true) => break,
            Ok(false) => is_away = false,
            Err(error) if will_pass(&error) && input::now() < played.exercise.until => {
                if !std::mem::replace(&mut is_away, true) {
                    player.bar.suspend(|| print::warning(&format!("{error:#}; trying again")));
                }
            }
            Err(error) => return Err(error),
        }
        std::thread::sleep(Duration::from_millis(
            (LOOK_MS.0 / u64::from(last_speed(&played.exercise).unwrap_or(1))).max(LOOK_MS.1),
        ));
    }
    let played = Played::read(api, &name)?;
    let left = Vec::from_iter(
        script.steps.iter().filter(|step| step.member == me && played.is_open(step)).map(|step| step.id.as_str()),
    );
    if left.is_empty() {
        return Ok(Exit::Done);
    }
    player.bar.finish_and_clear();
    print::warning(&format!("their time passed, or the exercise ended, before these were played: {}", left.join(", ")));
    Ok(Exit::Partly)
}

fn will_pass(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ApiError::Unreachable { .. }) => true,
        Some(ApiError::Problem(problem)) => matches!(problem.status, 429 | 503),
        _ => false,
    }
}

impl Player<'_> {
    /// Does what is due; says whether this member's part is over.
    fn play(&mut self, played: &Played, script: &Script) -> anyhow::Result<bool> {
        let (exercise, (now, speed)) = (&played.exercise, played.exercise.clock(input::now()));
        let mut is_done = true;
        for step in &script.steps {
            let (is_own, answer) = (step.member == self.me, step.answers.get(&self.me));
            is_done &= match (played.alert(step), step.cut(), answer) {
                (Some(alert), Some(_), _) if is_own => self.follow_cut(played, step, alert)?,
                _ if !exercise.running => true,
                (Some(alert), _, Some(answer)) => self.answer(played, step, alert, answer)?,
                _ if !played.is_open(step) => true,
                // The controller watches to the end.
                _ if step.at.0 > now || speed == 0 => !is_own && answer.is_none() && exercise.controller != self.me,
                _ if !is_own => answer.is_none(),
                (_, Some(cut), _) => self.cut(played, step, cut, (Time(now), speed))?,
                _ => self.publish(played, step).map(|()| true)?,
            };
        }
        let next = script
            .steps
            .iter()
            .find(|step| (step.at.0 > now || step.answers.contains_key(&self.me)) && played.is_open(step));
        let next =
            next.map(|step| format!("; {} {}: {}", step.id, played.state(step), step.alert.title)).unwrap_or_default();
        self.bar.set_position(script.steps.iter().filter(|step| !played.is_open(step)).count() as u64);
        self.bar.set_message(print::clean(&(describe_clock(exercise) + &next)));
        Ok(is_done)
    }

    fn publish(&mut self, played: &Played, step: &Step) -> anyhow::Result<()> {
        match post(self.api, "alerts", &json!(step.alert)) {
            // It was played and has been erased since, or the exercise has just ended.
            Err(error) if matches!(error.downcast_ref(), Some(ApiError::Problem(problem)) if problem.status == 409 && matches!(problem.field.as_deref(), Some("exercise" | "external_id"))) => {
                Ok(())
            }
            posted => posted.and_then(|_| self.tell(played, step, &step.alert.title)),
        }
    }

    /// The reason of the drill that is under way at the node.
    fn drill(&self) -> anyhow::Result<Option<String>> {
        Ok(self.api.get("/api/v1/status")?["cuts"][0]["reason"].as_str().map(str::to_owned))
    }

    /// Cuts for what is left of the cut's time; `true` if nothing is. The node heals by itself, whatever becomes of the player.
    fn cut(&mut self, played: &Played, step: &Step, cut: &Cut, (now, speed): (Time, u32)) -> anyhow::Result<bool> {
        let seconds = cut.length.since(now.since(step.at)).0.div_ceil(1_000 * u64::from(speed)).min(CUT_SECONDS_MAX);
        let seconds =
            seconds.min(self.cut_max.as_secs()).min(played.exercise.until.0.saturating_sub(input::now().0) / 1_000);
        // A node has one drill at a time, and that of an operator is not replaced.
        if seconds > 0 && self.drill()?.is_none_or(|drill| drill == reason(played, step)) {
            let members = if cut.from.is_empty() { json!("all") } else { json!(cut.from) };
            post(
                self.api,
                "links/cut",
                &json!({"members": members, "seconds": seconds, "reason": reason(played, step)}),
            )?;
            if let Err(error) = self.publish(played, step) {
                return post(self.api, "links/heal", &json!({})).and(Err(error));
            }
        }
        Ok(seconds == 0)
    }

    /// Resolves the alert of a cut when the cut has ended, in time or by an operator's hand; `true` once it is.
    fn follow_cut(&mut self, played: &Played, step: &Step, alert: &AlertView) -> anyhow::Result<bool> {
        if alert.status != AlertStatus::Active {
            return Ok(true);
        }
        if self.drill()? == Some(reason(played, step)) {
            if played.exercise.running && !played.is_skipped(step) {
                return Ok(false);
            }
            post(self.api, "links/heal", &json!({}))?;
        }
        post(self.api, &format!("alerts/{}/resolve", alert.id), &json!({"reason": "The cut has ended"}))?;
        self.tell(played, step, "the cut has ended").map(|()| true)
    }

    /// Gives what is due of a scripted answer, unless a person here was quicker; `true` once all is given.
    fn answer(&mut self, played: &Played, step: &Step, alert: &AlertView, answer: &Answer) -> anyhow::Result<bool> {
        let given = alert.responses.get(&self.me);
        let path = format!("/api/v1/alerts/{}", alert.id);
        let received = match given.and_then(|given| given.received_at) {
            Some(at) => at,
            None => serde_json::from_value(self.api.get(&path)?["received_at"].take())?,
        };
        let (passed, given, mut is_done) = (played.time(input::now()).since(played.time(received)), json!(given), true);
        for (stage, after, body) in [
            (Stage::Seen, answer.seen, json!({"seen_at": input::now()})),
            (Stage::Acknowledged, answer.acknowledged, json!({"acknowledged": {"by": "the script"}})),
            (Stage::Assessed, answer.assessed, json!({"assessment": answer.assessment, "note": answer.note})),
        ] {
            match after.filter(|_| given[stage.field()].is_null()) {
                Some(after) if after <= passed => {
                    self.api.send(Method::PUT, &format!("{path}/response"), Some(&body), &[])?;
                    self.tell(played, step, &format!("{stage:?}").to_lowercase())?;
                }
                later => is_done &= later.is_none(),
            }
        }
        Ok(is_done)
    }

    fn tell(&mut self, played: &Played, step: &Step, what: &str) -> anyhow::Result<()> {
        let (time, me, id) = (played.time(input::now()), self.me, &step.id);
        Ok(self.bar.suspend(|| {
            if self.out.is_json() {
                self.out.json_line(&json!({"time": time, "member": me, "step": id, "what": what}))
            } else {
                self.out.line(&print::clean(&format!("{time:>10}  {me}  {id}: {what}")))
            }
        })?)
    }
}

fn reason(played: &Played, step: &Step) -> String {
    format!("exercise {}, step {}", played.exercise.name, step.id)
}
