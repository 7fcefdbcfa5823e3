//! The findings of the latest health check, and what follows from them (docs/design/health.md).
//!
//! Readiness, stream checkpoints, the selection of the delivering node and the desk's items about the site all read
//! them here. Reading needs neither the disk nor the driver, because either may be what has failed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::{Critical, Note};
use vatra_protocol::WallMs;
use vatra_runtime::metrics::disk_wait::DiskWait;

use super::{Code, finding};

/// The findings that take the place of a health check that could not run.
const CHECK_FAILURES: [Code; 2] = [Code::StoreStalled, Code::HealthUnknown];
/// The other findings that prevent a node from storing new alerts.
const STORAGE_FAILURES: [Code; 3] = [Code::StoreReadOnly, Code::KeyRevoked, Code::NotAdmitted];
/// The findings of a node that shows its clients less than a sibling may.
const LIMITATIONS: [Code; 3] = [Code::SealingKey, Code::RelayOnly, Code::Recovering];

/// The findings of a running node, each with the time since which it has applied.
#[derive(Debug, Default)]
pub(crate) struct NodeHealth {
    findings: RwLock<Arc<[Finding]>>,
    appearances: Mutex<Vec<Appearance>>,
    reconnected_at: Mutex<Option<WallMs>>,
}

/// The time at which a finding appeared, by the monotonic clock.
#[derive(Debug)]
struct Appearance {
    code: Code,
    subject: Option<String>,
    at: Instant,
}

impl NodeHealth {
    /// Replaces the findings. Returns whether a warning or a critical finding has appeared or disappeared.
    pub(crate) fn publish(&self, mut findings: Vec<Finding>, now: WallMs) -> bool {
        let previous = self.findings();
        for finding in &mut findings {
            let earlier = previous.iter().find(|other| is_same(finding, other));
            let first_seen = earlier.and_then(|other| other.since).unwrap_or(now);

            // A time in the future is from before the clock was set back, and would postpone the alarm.
            let stated = finding.since.filter(|since| *since <= now);
            finding.since = Some(stated.unwrap_or(first_seen.min(now)));
        }

        let appearances = findings.iter().map(|finding| Appearance {
            code: finding.code.clone(),
            subject: finding.subject.clone(),
            at: self.appeared_at(finding).unwrap_or_else(Instant::now),
        });
        let appearances = Vec::from_iter(appearances);
        *self.appearances.lock() = appearances;

        // `is_isolated` still reads the previous findings here.
        if findings.iter().any(|it| it.code == Code::Isolated) {
            *self.reconnected_at.lock() = None;
        } else if self.is_isolated() {
            *self.reconnected_at.lock() = Some(now);
        }

        let has_changed = !issues(&findings).eq(issues(&previous));
        *self.findings.write() = findings.into();
        has_changed
    }

    pub(crate) fn findings(&self) -> Arc<[Finding]> {
        self.findings.read().clone()
    }

    /// Returns the time for which this process has had `finding`. Unlike its `since`, this is not affected by a jump of the
    /// wall clock.
    pub(crate) fn age(&self, finding: &Finding) -> Duration {
        self.appeared_at(finding)
            .map_or(Duration::ZERO, |at| at.elapsed())
    }

    fn appeared_at(&self, finding: &Finding) -> Option<Instant> {
        let appearances = self.appearances.lock();
        let mut known = appearances.iter();
        let same = known.find(|it| it.code == finding.code && it.subject == finding.subject)?;
        Some(same.at)
    }

    /// Returns the finding that prevents the node from storing new alerts, if there is one.
    pub(crate) fn storage_failure(&self) -> Option<Finding> {
        self.findings
            .read()
            .iter()
            .find(|it| prevents_storing(it))
            .cloned()
    }

    /// Returns the code of a finding that keeps the node from showing every alert of its member, if there is one.
    pub(crate) fn limitation(&self) -> Option<Code> {
        let findings = self.findings.read();
        let limitation = findings.iter().find(|it| LIMITATIONS.contains(&it.code))?;
        Some(limitation.code.clone())
    }

    /// Returns the reason why the latest health check could not run, if it could not.
    pub(crate) fn check_failure(&self) -> Option<Finding> {
        let findings = self.findings.read();
        let failure = findings.iter().find(|it| CHECK_FAILURES.contains(&it.code));
        failure.cloned()
    }

    /// Returns whether the node can store new alerts.
    pub(crate) fn is_ready(&self) -> bool {
        self.storage_failure().is_none()
    }

    /// Returns whether the node's own clock has been suspect for longer than the grace period.
    pub(crate) fn has_suspect_clock(&self) -> bool {
        let is_about_own = |it: &Finding| it.code == Code::Clock && it.subject.is_none();
        self.findings.read().iter().any(is_about_own)
    }

    /// Returns whether the federation has other members, and the node reaches none of them.
    pub(crate) fn is_isolated(&self) -> bool {
        self.findings
            .read()
            .iter()
            .any(|finding| finding.code == Code::Isolated)
    }

    /// Returns the time since which this process has been isolated.
    pub(crate) fn isolated_since(&self) -> Option<WallMs> {
        let findings = self.findings.read();
        findings.iter().find(|it| it.code == Code::Isolated)?.since
    }

    /// Returns the time at which the last isolation ended, unless the node is isolated.
    pub(crate) fn reconnected_at(&self) -> Option<WallMs> {
        *self.reconnected_at.lock()
    }
}

/// Returns whether a node that has `finding` cannot store new alerts.
pub(crate) fn prevents_storing(finding: &Finding) -> bool {
    CHECK_FAILURES.contains(&finding.code) || STORAGE_FAILURES.contains(&finding.code)
}

/// Returns the finding for a health check that has failed with `error`.
pub(crate) fn failed_check(disk: &DiskWait, error: &str) -> Finding {
    if let Some(stalled) = disk.stalled_for() {
        let message = format!(
            "a disk write has been stalled for {} s, so the node stores no alerts; any other findings are from before that",
            stalled.as_secs()
        );
        return finding(Critical, Code::StoreStalled, message, DiskWait::REMEDY);
    }

    let message = format!(
        "the node cannot check its health, and may be storing no alerts: {error}; any other findings are from before that"
    );
    let remedy = "check the disk and the load of the host; if this finding persists, restart the node and report a bug";
    finding(Critical, Code::HealthUnknown, message, remedy)
}

pub(super) fn is_same(one: &Finding, other: &Finding) -> bool {
    one.code == other.code && one.subject == other.subject
}

fn issues(findings: &[Finding]) -> impl Iterator<Item = (&Code, Option<&str>)> {
    let issues = findings.iter().filter(|it| it.severity != Note);
    issues.map(|it| (&it.code, it.subject.as_deref()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::FindingExt;

    fn critical(code: Code) -> Finding {
        finding(Critical, code, "", "")
    }

    #[test]
    fn only_failures_to_store_affect_readiness() {
        let health = NodeHealth::default();
        for (code, is_ready) in [
            (Code::Isolated, true),
            (Code::DiskLow, true),
            (Code::PagerStopped, true),
            (Code::StoreReadOnly, false),
            (Code::StoreStalled, false),
            (Code::KeyRevoked, false),
            (Code::NotAdmitted, false),
            (Code::HealthUnknown, false),
        ] {
            assert!(health.publish(vec![critical(code.clone())], WallMs(1)));
            assert_eq!(health.is_ready(), is_ready, "{code}");
        }
    }

    #[test]
    fn node_that_cannot_show_every_alert_is_ready_but_limited() {
        let health = NodeHealth::default();
        for code in [Code::SealingKey, Code::RelayOnly, Code::Recovering] {
            let findings = vec![critical(Code::Isolated), critical(code.clone())];
            health.publish(findings, WallMs(1));
            assert!(health.is_ready());
            assert_eq!(health.limitation(), Some(code));
        }

        health.publish(vec![critical(Code::Isolated)], WallMs(1));
        assert_eq!(health.limitation(), None);
    }

    #[test]
    fn finding_keeps_its_start_and_never_starts_in_the_future() {
        let health = NodeHealth::default();
        let since_at = |now, stated: Option<u64>| {
            let finding = critical(Code::StoreStalled).since(stated.map(WallMs));
            health.publish(vec![finding], WallMs(now));
            health.findings()[0].since
        };

        assert_eq!(since_at(1_000, None), Some(WallMs(1_000)));
        assert_eq!(since_at(2_000, None), Some(WallMs(1_000)));
        assert_eq!(since_at(500, Some(1_000)), Some(WallMs(500)));
        assert_eq!(since_at(600, Some(1_000)), Some(WallMs(500)));
    }
}
