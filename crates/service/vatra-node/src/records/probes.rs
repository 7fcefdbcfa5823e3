//! The probes of `vatra verify`.
//!
//! A probe is a resolved note in a reserved exercise. Lists, streams and sinks omit both notes and exercises unless
//! their filter asks for them, and the desk and the feeds never show a probe. Like every record of an exercise, it is
//! sealed, travels on the bulk lane and cannot use the quota's reserve for flash alerts.

use vatra_api_types::{Role, ServiceError, ServiceErrorKind};
use vatra_core::local::LocalOp;
use vatra_protocol::Class;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};

use super::Records;

/// Name of the exercise that contains all probes. It needs no announcement, so it also works during a partition.
pub const EXERCISE: &str = "PROBE";
/// Maximum number of probes that a member publishes in [`WINDOW_MS`], which bounds the storage that they take.
const PROBES_MAX: usize = 20_000;
const WINDOW_MS: u64 = 24 * 3_600_000;

/// Returns the draft of a probe that is sealed for `readers`, which are member codes.
#[must_use]
pub fn draft(readers: Vec<String>) -> AlertDraft {
    AlertDraft {
        exercise: Some(EXERCISE.to_owned()),
        audience: Some(readers),
        class: Some(Class::Bulk),
        source_status: Some(AlertStatus::Resolved),
        ..AlertDraft::new(
            AlertKind::Note,
            "Probe of vatra verify, not an alert".to_owned(),
            Severity::Unknown,
            vec![Sector::Research],
            Tlp::Clear,
        )
    }
}

/// Rejects anything but a probe from a verifier. This precedes every check whose error could depend on a stored record.
pub(super) fn check_within_role(caller: &Caller, alert: &AlertDraft) -> Result<(), ServiceError> {
    if caller.role() != Role::Verifier || is_probe(alert) {
        return Ok(());
    }

    let detail = format!(
        "token {:?} has the verifier role, which may publish only the probes of `vatra verify`",
        caller.name()
    );
    Err(ServiceError::forbidden(detail).with_remedy("use a token with the contributor role"))
}

fn is_probe(alert: &AlertDraft) -> bool {
    *alert == draft(alert.audience.clone().unwrap_or_default())
}

impl Records {
    /// Rejects a response to a probe, which nobody would see.
    pub(super) fn check_not_probe(&self, op: &LocalOp) -> Result<(), ServiceError> {
        let LocalOp::Respond { record, .. } = op else {
            return Ok(());
        };

        let summary = self.catalog.unchecked_summary(*record);
        if summary.is_some_and(|summary| summary.is_probe()) {
            let detail = format!("{record} is a probe of `vatra verify`, and takes no responses");
            return Err(ServiceError::new(ServiceErrorKind::Conflict, detail));
        }
        Ok(())
    }

    /// Checks a draft that names [`EXERCISE`].
    pub(super) async fn check_probe(
        &self,
        caller: &Caller,
        probe: &AlertDraft,
    ) -> Result<(), ServiceError> {
        // Nobody reads a probe, so one with free content would be a hidden channel, and could be of any size.
        if !is_probe(probe) {
            let detail = format!("the exercise {EXERCISE} is reserved for `vatra verify`");
            return Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
                .with_field("exercise")
                .with_remedy("choose another name"));
        }
        if caller.role() != Role::Verifier && !caller.role().includes(Role::Operator) {
            let detail = "publishing a probe requires the verifier or the operator role";
            return Err(ServiceError::forbidden(detail));
        }

        let member = self.context.member;
        let since_ms = wall().0.saturating_sub(WINDOW_MS);
        let reader = self.catalog.fully_cleared_reader();
        let recent = reader.read_unaudited(move |records| {
            let recent = records.newest(PROBES_MAX, |row| {
                row.summary.is_probe() && row.summary.owner == member && row.latest_at.0 >= since_ms
            });
            Ok(recent.len())
        });

        if recent.await? >= PROBES_MAX {
            let detail = format!("{member} has published {PROBES_MAX} probes in the last 24 hours");
            return Err(ServiceError::new(ServiceErrorKind::BudgetExhausted, detail)
                .with_remedy("try again later, and raise --interval"));
        }
        Ok(())
    }
}
