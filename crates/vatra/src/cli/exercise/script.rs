//! Parsing and validation of exercise scripts. See `docs/operations/exercises.md` for the file format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use vatra_api_types::ExerciseStatus;
use vatra_protocol::MemberCode;
use vatra_protocol::exercise::Exercise;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Assessment, Sector, Severity, Tlp};
use vatra_schema::view::AlertView;

use crate::cli::input;

const SCRIPT_BYTES_MAX: u64 = 4 << 20;
/// Prefix of the external ID of an alert that announces a link cut.
pub(super) const CUT_ID_PREFIX: &str = "cut:";

/// Time on the exercise clock in milliseconds, parsed from a duration such as `1d 2h 30m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct ExerciseTime(pub(super) u64);

impl ExerciseTime {
    pub(super) fn since(self, earlier: ExerciseTime) -> ExerciseTime {
        ExerciseTime(self.0.saturating_sub(earlier.0))
    }
}

impl TryFrom<String> for ExerciseTime {
    type Error = humantime::DurationError;

    fn try_from(text: String) -> Result<ExerciseTime, Self::Error> {
        Ok(ExerciseTime(
            humantime::parse_duration(&text)?
                .as_millis()
                .try_into()
                .unwrap_or(u64::MAX),
        ))
    }
}

impl fmt::Display for ExerciseTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0 / 1_000;
        let rounded = std::time::Duration::from_secs(if seconds < 3_600 {
            seconds
        } else {
            seconds / 60 * 60
        });
        f.pad(
            &humantime::format_duration(rounded)
                .to_string()
                .replace("days", "d")
                .replace("day", "d"),
        )
    }
}

/// Stage of a member's handling of an inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    Received,
    Acknowledged,
    Assessed,
}

impl Stage {
    pub(super) const ALL: [Stage; 3] = [Stage::Received, Stage::Acknowledged, Stage::Assessed];

    /// Returns the name of the response field that records this stage.
    pub(super) fn field(self) -> &'static str {
        match self {
            Stage::Received => "received_at",
            Stage::Acknowledged => "acknowledged",
            Stage::Assessed => "assessment",
        }
    }
}

/// Response time target, such as `acknowledged by all within 15 minutes` or `assessed by LT, PL within 1h`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Target {
    pub(super) text: String,
    pub(super) stage: Stage,
    /// Members that must meet the target. Empty means all except the injecting member.
    pub(super) by: Vec<MemberCode>,
    pub(super) within: ExerciseTime,
}

impl TryFrom<String> for Target {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Target, &'static str> {
        let read = || {
            let (stage, rest) = text.split_once(" by ")?;
            let (members, within) = rest.split_once(" within ")?;
            let mut by = Vec::new();
            if members != "all" {
                for code in members.split(',') {
                    by.push(code.trim().parse().ok()?);
                }
            }

            Some(Target {
                text: text.clone(),
                stage: serde_json::from_value(stage.into()).ok()?,
                by,
                within: within.to_owned().try_into().ok()?,
            })
        };
        read().ok_or(
            "invalid target: expected \"STAGE by MEMBERS within DURATION\", where STAGE is received, \
             acknowledged or assessed, and MEMBERS is all or a list such as LT, PL",
        )
    }
}

/// Scripted response of a simulated duty desk. Times are relative to the inject's arrival at that member.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScriptedResponse {
    pub(super) acknowledged: Option<ExerciseTime>,
    pub(super) assessed: Option<ExerciseTime>,
    pub(super) assessment: Option<Assessment>,
    pub(super) note: Option<String>,
}

#[derive(Deserialize)]
struct Inject {
    id: String,
    at: ExerciseTime,
    member: MemberCode,
    #[serde(default)]
    targets: Vec<Target>,
    #[serde(default)]
    answers: BTreeMap<MemberCode, ScriptedResponse>,
    #[serde(flatten)]
    alert: serde_json::Map<String, serde_json::Value>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Cut {
    id: String,
    at: ExerciseTime,
    member: MemberCode,
    /// Members to cut links with. Empty means all.
    #[serde(default)]
    pub(super) from: Vec<MemberCode>,
    #[serde(rename = "for")]
    pub(super) length: ExerciseTime,
    reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScriptFile {
    #[serde(default)]
    title: String,
    #[serde(default)]
    inject: Vec<Inject>,
    #[serde(default)]
    cut: Vec<Cut>,
}

/// Script step: an inject, or a link cut together with the alert that announces it.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) id: String,
    pub(super) at: ExerciseTime,
    pub(super) member: MemberCode,
    pub(super) alert: AlertDraft,
    pub(super) targets: Vec<Target>,
    pub(super) answers: BTreeMap<MemberCode, ScriptedResponse>,
    cut: Option<Cut>,
}

impl Step {
    /// Returns the title of the step's alert, with its TLP label if it is restricted.
    pub(super) fn labelled_title(&self) -> String {
        crate::cli::tlp::labelled(self.alert.tlp, &self.alert.title)
    }

    fn from_inject(inject: Inject, exercise: &str) -> anyhow::Result<Step> {
        let Inject {
            id,
            at,
            member,
            targets,
            answers,
            mut alert,
        } = inject;
        alert.entry("kind").or_insert("incident".into());
        alert.entry("tlp").or_insert("green".into());

        for (field, value) in [
            ("exercise", Some(exercise.to_owned())),
            ("external_id", Some(format!("inject:{id}"))),
            ("audience", None),
        ] {
            ensure!(
                alert.insert(field.to_owned(), value.into()).is_none(),
                "inject {id}: remove {field}, which is set by the exercise"
            );
        }

        let alert = AlertDraft::from_json(&serde_json::to_vec(&alert)?)
            .with_context(|| format!("inject {id}"))?;
        Ok(Step {
            id,
            at,
            member,
            alert,
            targets,
            answers,
            cut: None,
        })
    }

    fn from_cut(cut: Cut, exercise: &str) -> anyhow::Result<Step> {
        let from = if cut.from.is_empty() {
            "all".to_owned()
        } else {
            codes(&cut.from)
        };
        let alert = AlertDraft {
            exercise: Some(exercise.to_owned()),
            external_id: Some(format!("{CUT_ID_PREFIX}{}", cut.id)),
            ..AlertDraft::new(
                AlertKind::Outage,
                format!("{} is cut off from {from}: {}", cut.member, cut.reason),
                Severity::Unknown,
                vec![Sector::Communications],
                Tlp::Green,
            )
        };

        alert
            .check()
            .with_context(|| format!("invalid reason in cut {}", cut.id))?;
        ensure!(
            !cut.from.contains(&cut.member),
            "cut {}: `from` must not include the member that cuts its links",
            cut.id
        );

        Ok(Step {
            id: cut.id.clone(),
            at: cut.at,
            member: cut.member,
            alert,
            targets: Vec::new(),
            answers: BTreeMap::new(),
            cut: Some(cut),
        })
    }

    pub(super) fn cut(&self) -> Option<&Cut> {
        self.cut.as_ref()
    }

    pub(super) fn matches(&self, alert: &AlertView) -> bool {
        alert.owner == self.member && alert.external_id == self.alert.external_id
    }

    fn check(&self, exercise: &ExerciseStatus) -> anyhow::Result<()> {
        ensure!(
            Exercise::from_name(&self.id).is_ok(),
            "invalid id: expected 1 to 32 letters, digits and hyphens"
        );

        let mut responders = self
            .targets
            .iter()
            .flat_map(|target| &target.by)
            .chain(self.answers.keys());
        for member in responders.clone().chain([&self.member]) {
            ensure!(
                exercise.members.contains(*member),
                "{member} is not a participant; choose from {}",
                exercise.members
            );
        }

        ensure!(
            responders.all(|member| *member != self.member),
            "{} cannot respond to its own inject",
            self.member
        );

        for (member, response) in &self.answers {
            ensure!(
                response.assessed.is_some() == response.assessment.is_some()
                    && (response.note.is_none() || response.assessed.is_some()),
                "answers.{member}: `assessed` and `assessment` must be set together, and `note` requires both"
            );
        }
        Ok(())
    }
}

pub(super) fn codes(members: &[MemberCode]) -> String {
    Vec::from_iter(members.iter().map(MemberCode::as_str)).join(", ")
}

#[derive(Debug, Default)]
pub(super) struct Script {
    pub(super) title: String,
    /// Steps in chronological order.
    pub(super) steps: Vec<Step>,
}

impl Script {
    pub(super) fn read(path: &Path, exercise: &ExerciseStatus) -> anyhow::Result<Script> {
        Script::parse(&input::read_bounded(path, SCRIPT_BYTES_MAX)?, exercise)
            .with_context(|| path.display().to_string())
    }

    fn parse(bytes: &[u8], exercise: &ExerciseStatus) -> anyhow::Result<Script> {
        let ScriptFile { title, inject, cut } = toml::from_str(&vatra_config::decode_text(bytes)?)?;
        let cuts = cut
            .into_iter()
            .map(|cut| Step::from_cut(cut, &exercise.name));
        let mut steps = cuts
            .chain(
                inject
                    .into_iter()
                    .map(|inject| Step::from_inject(inject, &exercise.name)),
            )
            .collect::<anyhow::Result<Vec<_>>>()?;
        steps.sort_by_key(|step| step.at);

        let mut ids = BTreeSet::new();
        for step in &steps {
            ensure!(ids.insert(&step.id), "duplicate step id {}", step.id);
            step.check(exercise)
                .with_context(|| format!("step {}", step.id))?;
        }

        Ok(Script { title, steps })
    }
}
