//! After-action report, computed from the signed changes that a node stores.
//!
//! Each timestamp comes from the clock of the member that made the change.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use serde::Serialize;
use vatra_api_types::routes::{ReadAlertHistory, ReadCharter, ReadStatus};
use vatra_api_types::{ExerciseStatus, HistoryItem, HistoryOp, Reachability};
use vatra_config::privileges::as_owner;
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::SectionId;
use vatra_schema::enums::{Assessment, Severity, Tlp};
use vatra_schema::exercise::TITLE_PREFIX;
use vatra_schema::response_elements::attribution;
use vatra_schema::view::AlertView;

use super::script::{CUT_ID_PREFIX, ExerciseTime, Script, Stage, Step, Target, codes};
use super::{ExerciseState, all_pages, html};
use crate::cli::api::Api;
use crate::cli::exit::Exit;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::tlp;

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) exercise: ExerciseStatus,
    pub(super) title: String,
    /// Most restrictive TLP label of the exercise's alerts and of the script's steps, and at least TLP:GREEN.
    pub(super) tlp: Tlp,
    pub(super) generated: EventTime,
    pub(super) node: String,
    /// Members whose responses may be missing, because they are unreachable or this node has not caught up with them.
    pub(super) incomplete: Vec<MemberCode>,
    pub(super) injects: Vec<Inject>,
    pub(super) cuts: Vec<Cut>,
    /// State of each script step that has no alert on this node, by step ID.
    pub(super) not_played: BTreeMap<String, String>,
}

/// Point in time on both the wall clock and the exercise clock.
#[derive(Clone, Copy, Serialize)]
pub(super) struct EventTime {
    pub(super) at: WallMs,
    pub(super) time: ExerciseTime,
}

#[derive(Serialize)]
pub(super) struct Cut {
    pub(super) member: MemberCode,
    pub(super) message: String,
    pub(super) from: EventTime,
    pub(super) to: Option<EventTime>,
}

#[derive(Serialize)]
pub(super) struct Inject {
    /// ID of the script step, or `None` for an unscripted alert from a participant.
    pub(super) step: Option<String>,
    pub(super) alert: RecordId,
    pub(super) member: MemberCode,
    pub(super) severity: Severity,
    pub(super) tlp: Tlp,
    pub(super) title: String,
    pub(super) body: Option<String>,
    pub(super) sent: EventTime,
    pub(super) members: BTreeMap<MemberCode, Reaction>,
    pub(super) targets: Vec<Verdict>,
}

#[derive(Default, Serialize)]
pub(super) struct Reaction {
    /// Time at which each stage was first reached.
    #[serde(flatten)]
    pub(super) stages: BTreeMap<Stage, EventTime>,
    pub(super) by: Option<String>,
    pub(super) assessment: Option<Assessment>,
    /// Comments, including those that were later overwritten.
    pub(super) comments: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Verdict {
    #[serde(flatten)]
    pub(super) target: Target,
    /// `met`, `missed`, `open` (deadline not yet reached) or `void` (exercise ended before the deadline).
    pub(super) result: &'static str,
    pub(super) lacking: Vec<MemberCode>,
}

impl Verdict {
    pub(super) fn describe(&self) -> String {
        match self.result {
            "met" => "met".to_owned(),
            "void" => "exercise ended before the deadline".to_owned(),
            "open" => format!("pending for {}", codes(&self.lacking)),
            _ => format!("missed by {}", codes(&self.lacking)),
        }
    }
}

impl ExerciseState {
    /// Converts a wall-clock time. If the exercise clock was never started, uses the real time elapsed since the
    /// exercise began.
    fn event_time(&self, at: WallMs) -> EventTime {
        let has_run = super::last_speed(&self.exercise).is_some();
        EventTime {
            at,
            time: if has_run {
                self.time(at)
            } else {
                ExerciseTime(at.0.saturating_sub(self.exercise.since.0))
            },
        }
    }

    fn reaction(&self, alert: &AlertView, history: &[HistoryItem], member: MemberCode) -> Reaction {
        let Some(response) = alert.responses.get(&member) else {
            return Reaction::default();
        };
        let by = response
            .acknowledged
            .as_ref()
            .map(|it| attribution(&it.by, it.credential.as_deref()));
        let mut reaction = Reaction {
            by,
            assessment: response.assessment,
            ..Reaction::default()
        };

        let section = HistoryItem::section_name(SectionId::Response(member));
        for change in history
            .iter()
            .filter(|change| change.section == section && change.at <= self.exercise.end())
        {
            // Use the timestamp of the change, not a field value that its author could choose.
            let moment = self.event_time(change.at);
            for op in &change.ops {
                let (HistoryOp::Set { field, value } | HistoryOp::Add { field, value, .. }) = op
                else {
                    continue;
                };
                if value.is_null() {
                    continue;
                }

                if let Some(stage) = Stage::ALL.into_iter().find(|stage| field == stage.field()) {
                    let first = reaction.stages.entry(stage).or_insert(moment);
                    *first = std::cmp::min_by_key(*first, moment, |moment| moment.at);
                } else if field == "note" || field == "assistance_text" {
                    reaction.comments.push(match value.as_str() {
                        Some(text) => text.to_owned(),
                        None => value.to_string(),
                    });
                }
            }
        }

        if let Some(at) = response.received_at
            && at <= self.exercise.end()
        {
            reaction.stages.insert(Stage::Received, self.event_time(at));
        }
        if let Some(impact) = &response.impact
            && let Some(text) = &impact.text
        {
            reaction.comments.push(text.clone());
        }

        reaction
    }

    fn inject(
        &self,
        api: &Api,
        alert: &AlertView,
        step: Option<&Step>,
        responders: &[MemberCode],
    ) -> anyhow::Result<Inject> {
        let history = all_pages(|cursor| {
            api.call(ReadAlertHistory {
                id: alert.id,
                limit: None,
                cursor,
            })
        })?;
        let sent = self.event_time(alert.issued_at);
        let mut members = BTreeMap::new();
        for &member in responders {
            if member != alert.owner {
                members.insert(member, self.reaction(alert, &history, member));
            }
        }

        let mut targets = Vec::new();
        if let Some(step) = step {
            for target in &step.targets {
                targets.push(self.verdict(target, sent, &members));
            }
        }

        Ok(Inject {
            step: step.map(|step| step.id.clone()),
            alert: alert.id,
            member: alert.owner,
            severity: alert.severity,
            tlp: alert.tlp,
            title: alert.title.clone(),
            body: alert.body.clone(),
            sent,
            members,
            targets,
        })
    }

    /// Decides whether the reactions of `members` to an inject that was `sent` meet `target`.
    fn verdict(
        &self,
        target: &Target,
        sent: EventTime,
        members: &BTreeMap<MemberCode, Reaction>,
    ) -> Verdict {
        let is_in_time = |moment: &EventTime| moment.time.since(sent.time) <= target.within;
        // Any later stage implies that the alert was received.
        let satisfies = |stage: Stage| stage == target.stage || target.stage == Stage::Received;
        let has_met = |member: &MemberCode| {
            members.get(member).is_some_and(|reaction| {
                reaction
                    .stages
                    .iter()
                    .any(|(stage, moment)| satisfies(*stage) && is_in_time(moment))
            })
        };

        let mut lacking = if target.by.is_empty() {
            members.keys().copied().collect()
        } else {
            target.by.clone()
        };
        lacking.retain(|member| !has_met(member));

        let result = if lacking.is_empty() {
            "met"
        } else if !is_in_time(&self.event_time(input::now())) {
            "missed"
        } else if self.exercise.running {
            "open"
        } else {
            "void"
        };
        Verdict {
            target: target.clone(),
            result,
            lacking,
        }
    }
}

fn build_report(api: &Api, progress: &ExerciseState, script: &Script) -> anyhow::Result<Report> {
    let status = api.call(ReadStatus {})?.status;
    let charter = api.call(ReadCharter { signed: false })?;
    // Observers cannot respond to alerts.
    let mut responders = progress.exercise.members.members().to_vec();
    responders.retain(|member| {
        !charter
            .members
            .iter()
            .any(|entry| entry.code == *member && entry.role == "observer")
    });
    let is_caught_up = |member: &MemberCode| {
        status.members.iter().any(|entry| {
            entry.member == *member
                && entry.reachability != Reachability::Unreachable
                && entry.behind.entries == 0
        })
    };

    let (cut_alerts, inject_alerts): (Vec<_>, Vec<_>) = progress.alerts.iter().partition(|alert| {
        alert
            .external_id
            .as_ref()
            .is_some_and(|id| id.starts_with(CUT_ID_PREFIX))
    });
    let cut = |alert: &AlertView| Cut {
        member: alert.owner,
        message: alert.title.replacen(TITLE_PREFIX, "", 1),
        from: progress.event_time(alert.issued_at),
        to: alert.timeline.last().map(|end| progress.event_time(end.at)),
    };
    let generated = progress.event_time(input::now());

    let mut injects = Vec::new();
    for alert in inject_alerts {
        let step = script.steps.iter().find(|step| step.matches(alert));
        injects.push(progress.inject(api, alert, step, &responders)?);
    }

    let mut tlp = progress.tlp;
    let mut not_played = BTreeMap::new();
    for step in &script.steps {
        tlp = tlp.max(step.alert.tlp);
        if progress.alert(step).is_none() {
            not_played.insert(step.id.clone(), progress.state(step));
        }
    }

    Ok(Report {
        exercise: progress.exercise.clone(),
        title: script.title.clone(),
        tlp,
        generated,
        node: status.name.clone(),
        incomplete: responders
            .iter()
            .copied()
            .filter(|member| !is_caught_up(member))
            .collect(),
        injects,
        cuts: cut_alerts.into_iter().map(cut).collect(),
        not_played,
    })
}

pub(super) fn run(
    api: &Api,
    name: &str,
    script: Option<&Path>,
    file: Option<&Path>,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let state = ExerciseState::read(api, name)?;
    let script = match script {
        Some(path) => Script::read(path, &state.exercise)?,
        None => Script::default(),
    };
    let report = build_report(api, &state, &script)?;

    if let Some(file) = file {
        as_owner(file, || std::fs::write(file, html::page(&report)))
            .with_context(|| file.display().to_string())?;
    }

    if !report.incomplete.is_empty() {
        print::warning(&format!(
            "responses from {} may not have reached this node yet",
            codes(&report.incomplete)
        ));
    }

    if out.is_json() {
        out.json(&report)?;
        return Ok(Exit::Success);
    }

    let rows = report.injects.iter().flat_map(|inject| {
        inject.targets.iter().map(|verdict| {
            vec![
                inject.step.clone().unwrap_or_default(),
                verdict.target.text.clone(),
                verdict.describe(),
            ]
        })
    });

    out.line(&tlp::heading(report.tlp))?;
    out.line(&format!(
        "{} injects, {} cuts, {} steps not played",
        report.injects.len(),
        report.cuts.len(),
        report.not_played.len()
    ))?;
    out.table(&["inject", "target", "result"], rows.collect())?;
    if file.is_none() {
        print::hint("add --out FILE to write the full report as an HTML page");
    }
    Ok(Exit::Success)
}
