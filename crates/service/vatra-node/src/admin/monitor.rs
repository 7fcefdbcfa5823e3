//! The health check of a running node. It runs every second, at the end of an isolation, and for each request for the
//! status.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vatra_api_types::{
    Diagnosis, Finding, FindingCode, NamedSubscription, ServiceError, ServiceErrorKind, Status,
    StoreState,
};
use vatra_runtime::clock::wall;

use super::Admin;
use crate::health;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a check has failed. A driver that does not respond for that long stores nothing either.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a health check.
#[derive(Clone)]
pub(crate) struct Report {
    pub(super) status: Status,
    pub(super) diagnosis: Diagnosis,
    /// The consumers as the check saw them. They have the details that the diagnosis omits.
    pub(super) subscriptions: Vec<NamedSubscription>,
}

/// Whether a node can serve its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// The code of the finding that prevents the node from storing alerts, or `None` if it is ready.
    pub failure: Option<FindingCode>,
    /// The code of a finding that keeps the node from showing every alert, such as the lack of the current sealing key.
    pub limitation: Option<FindingCode>,
    /// Whether the node reaches no other member.
    pub is_isolated: bool,
}

impl Admin {
    /// Returns the node's readiness according to the latest health check. Does not block.
    #[must_use]
    pub fn readiness(&self) -> Readiness {
        let health = self.context.health();
        Readiness {
            failure: health.storage_failure().map(|it| it.code),
            limitation: health.limitation(),
            is_isolated: health.is_isolated(),
        }
    }

    /// Keeps the published findings up to date. Never returns.
    pub(crate) async fn monitor(self: Arc<Self>) {
        loop {
            // Clients avoid a node that reports isolation, even if it is the only one that has a new alert.
            tokio::select! {
                () = sleep(CHECK_INTERVAL) => {}
                () = self.driver.isolation_ended.notified() => {}
            }

            self.publish_findings().await;
        }
    }

    pub(crate) async fn publish_findings(self: &Arc<Self>) {
        let findings = match self.check().await.map_err(|failure| *failure) {
            Ok(report) => {
                // An outdated report repeats old reachability, so only a new one is recorded.
                self.outages
                    .observe(&report.status, &report.diagnosis.findings);
                report.diagnosis.findings
            }
            Err(failure) => match self.outdated_report(failure.clone()) {
                Ok(report) => report.diagnosis.findings,
                Err(_) => vec![failure],
            },
        };

        if self.context.health().publish(findings, wall()) {
            self.driver
                .node_changes
                .send_modify(|changes| changes.status += 1);
        }
    }

    /// Runs a health check. If that is not possible, returns the last one with a finding that says so.
    ///
    /// Fails only if no check has ever succeeded.
    pub(super) async fn report(self: &Arc<Self>) -> Result<Report, ServiceError> {
        // While checks fail, only the monitor waits for them.
        if let Some(failure) = self.context.health().check_failure() {
            return self.outdated_report(failure);
        }

        self.check()
            .await
            .or_else(|failure| self.outdated_report(*failure))
    }

    async fn check(self: &Arc<Self>) -> Result<Report, Box<Finding>> {
        let evaluate = async {
            let (replica, store) = self
                .context
                .replica_status()
                .await
                .map_err(|it| it.detail)?;

            // A read from a hung disk cannot be cancelled. The lock keeps such reads from taking one thread after another.
            let lock = self.check_lock.clone().lock_owned().await;
            let admin = self.clone();
            let task = tokio::task::spawn_blocking(move || {
                let _lock = lock;
                let report = admin.evaluate(&replica, store);
                *admin.last_report.lock() = Some(report.clone());
                report
            });
            task.await.map_err(|error| error.to_string())
        };

        let error = match timeout(CHECK_TIMEOUT, evaluate).await {
            Ok(Ok(report)) => return Ok(report),
            Ok(Err(error)) => error,
            Err(_) => format!("no result within {} s", CHECK_TIMEOUT.as_secs()),
        };
        Err(Box::new(health::failed_check(&self.driver.disk, &error)))
    }

    /// Returns the last successful check, with the `failure` of the current one as its first finding.
    pub(super) fn outdated_report(&self, failure: Finding) -> Result<Report, ServiceError> {
        let Some(mut report) = self.last_report.lock().clone() else {
            let error = ServiceError::new(ServiceErrorKind::Unavailable, failure.message);
            return Err(error.with_remedy(failure.remedy));
        };

        report.status.store.state = StoreState::ReadOnly;
        report.status.store.reason = Some(failure.code.to_string());

        report.diagnosis.at = wall();
        report.diagnosis.healthy = false;
        report.diagnosis.findings.insert(0, failure);

        report.status.healthy = false;
        report.status.issues = report.diagnosis.clone().issues();
        Ok(report)
    }
}
