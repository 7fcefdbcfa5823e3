//! Exercises, which are stored in the alerts that announce them, and the rules for alerts that belong to one.

use vatra_api_types::{ExerciseStatus, Role, ServiceError, ServiceErrorKind};
use vatra_protocol::RecordId;
use vatra_protocol::exercise::Exercise;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::AlertKind;
use vatra_schema::exercise::ANNOUNCEMENT;
use vatra_schema::keyword::{Keyword, KeywordCondition};

use super::{Records, probes};
use crate::read::{Disclosed, RecordReader, VisibleRecords};

/// Maximum number of recent exercise advisories that are searched for announcements.
const ANNOUNCEMENT_SCAN_MAX: usize = 10_000;

impl Records {
    /// Lists the exercises that the caller sees, newest first.
    pub async fn exercises(&self, caller: &Caller) -> Result<Vec<ExerciseStatus>, ServiceError> {
        self.catalog
            .reader(caller)
            .read("listExercises", announced_exercises)
            .await
    }

    /// Returns the exercise called `name` that this member controls, preferring a running one.
    ///
    /// Fails with 403 if another member controls it, and with 404 if the caller does not see it.
    pub async fn controlled_exercise(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ExerciseStatus, ServiceError> {
        let all = exercises_of(&self.catalog.reader(caller)).await?;
        let is_own = |exercise: &&ExerciseStatus| {
            exercise.controller == self.context.member && exercise.name.eq_ignore_ascii_case(name)
        };

        if let Some(own) = all
            .iter()
            .filter(is_own)
            .min_by_key(|exercise| !exercise.running)
        {
            return Ok(own.clone());
        }

        let controller = ExerciseStatus::find(&all, name)?.controller;
        Err(ServiceError::forbidden(format!(
            "only member {controller} may control this exercise"
        )))
    }

    /// Requires the operator role if `id` is an exercise announcement, because changing the announcement controls the
    /// exercise.
    pub(super) async fn check_exercise_control(
        &self,
        caller: &Caller,
        id: RecordId,
    ) -> Result<(), ServiceError> {
        let is_exercise = self
            .catalog
            .unchecked_summary(id)
            .is_some_and(|summary| summary.is_exercise);
        if !is_exercise || caller.role().includes(Role::Operator) {
            return Ok(());
        }

        let exercises = exercises_of(&self.catalog.reader(caller)).await?;
        if exercises.iter().any(|exercise| exercise.announcement == id) {
            let detail = "controlling an exercise requires the operator role";
            return Err(ServiceError::forbidden(detail));
        }

        Ok(())
    }

    /// If `draft` names an exercise, sets its audience to the exercise's members and limits its expiry to the
    /// exercise's end.
    ///
    /// `cache` stores the list of exercises for the other drafts of the same call.
    pub(super) async fn join_exercise(
        &self,
        caller: &Caller,
        draft: &mut AlertDraft,
        cache: &mut Option<Vec<ExerciseStatus>>,
    ) -> Result<Option<Exercise>, ServiceError> {
        let Some(name) = &draft.exercise else {
            return Ok(None);
        };
        let exercise = Exercise::from_name(name)?;
        let name = &exercise.name;
        if name == probes::EXERCISE {
            self.check_probe(caller, draft).await?;
            return Ok(Some(exercise));
        }

        // Exercise notes would be taken for probes, which nobody is shown.
        if draft.kind == AlertKind::Note {
            let detail = "an exercise cannot contain notes".to_owned();
            return Err(conflict(
                "kind",
                detail,
                "use another kind, or `vatra duty note`",
            ));
        }

        // A name must be unique among all exercises, including those that the caller does not see.
        let all = match cache {
            Some(all) => all,
            None => cache.insert(exercises_of(&self.catalog.fully_cleared_reader()).await?),
        };

        if draft.external_id.as_deref() == Some(ANNOUNCEMENT) {
            check_announcement(caller, draft, name, all)?;
            return Ok(Some(exercise));
        }

        let status = ExerciseStatus::find(all, name)?;
        if self
            .label_of(status.announcement)
            .is_some_and(|label| !caller.is_cleared_for(label))
        {
            return Err(ExerciseStatus::not_found(name));
        }
        if !status.running {
            return Err(conflict(
                "exercise",
                format!("exercise {name} has ended"),
                "start a new exercise",
            ));
        }
        if draft.audience.is_some() {
            let detail =
                format!("alerts in exercise {name} are always addressed to all its members");
            return Err(conflict("audience", detail, "omit the audience"));
        }

        let trust = self.context.trust();
        let members = status
            .members
            .members()
            .iter()
            .filter(|member| trust.charter().current().member(**member).is_some());
        draft.audience = Some(members.map(ToString::to_string).collect());
        draft.expires = Some(draft.expires.unwrap_or(status.until).min(status.until));

        Ok(Some(exercise))
    }
}

/// Checks that `caller` may start the exercise `name` with the announcement `draft`.
fn check_announcement(
    caller: &Caller,
    draft: &AlertDraft,
    name: &str,
    all: &[ExerciseStatus],
) -> Result<(), ServiceError> {
    if !caller.role().includes(Role::Operator) {
        let detail = "starting an exercise requires the operator role";
        return Err(ServiceError::forbidden(detail));
    }
    if all.iter().any(|other| other.name == name) {
        return Err(conflict(
            "name",
            format!("exercise {name} already exists"),
            "choose another name",
        ));
    }
    if draft.expires <= Some(wall()) {
        return Err(conflict(
            "until",
            "until is in the past".to_owned(),
            "specify a time in the future",
        ));
    }

    Ok(())
}

fn conflict(field: &str, detail: String, remedy: &str) -> ServiceError {
    ServiceError::new(ServiceErrorKind::Conflict, detail)
        .with_field(field)
        .with_remedy(remedy)
}

/// Lists the exercises as the input of a write.
async fn exercises_of(reader: &RecordReader) -> Result<Vec<ExerciseStatus>, ServiceError> {
    reader
        .read_unaudited(|records| Ok(announced_exercises(records)?.value))
        .await
}

pub(crate) fn announced_exercises(
    records: &VisibleRecords<'_>,
) -> anyhow::Result<Disclosed<Vec<ExerciseStatus>>> {
    // Publications wait for this list, so it does not wait for the index.
    let announcement = Keyword::ExternalId(ANNOUNCEMENT.to_owned());
    let matches = records.match_indexed(&[KeywordCondition::Any(vec![announcement])]);
    let advisories = records.newest(ANNOUNCEMENT_SCAN_MAX, |row| {
        row.summary.is_exercise
            && row.summary.alert_kind == Some(AlertKind::Advisory)
            && !matches.excludes(row)
    });

    let mut exercises = Disclosed {
        value: Vec::new(),
        records: Vec::new(),
    };
    for record in advisories {
        if let Some(alert) = records.alert(record)?
            && let Some(exercise) = ExerciseStatus::announced_by(&alert, records.expiry_time)
        {
            exercises.value.push(exercise);
            exercises.records.push((alert.id, alert.tlp));
        }
    }

    Ok(exercises)
}
