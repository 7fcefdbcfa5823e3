//! The node's status report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use vatra_api_types::{
    FrontierStatus, IncarnationStatus, ServiceError, SiteGroup, SiteMember, Status, StoreState,
    StoreStatus, SuppressionStatus,
};
use vatra_projection::suppression::WHOLE_ENTRY;
use vatra_replica::ReplicaStatus;
use vatra_runtime::caller::Caller;
use vatra_schema::view::Digest;
use vatra_store::{FORMAT_VERSION, Health};

use super::Admin;
use super::doctor::Incarnations;
use super::monitor::Report;
use crate::health;
use crate::mesh::behind;

/// Maximum number of suppressed changes in a status response.
const SUPPRESSIONS_SHOWN_MAX: usize = 20;
/// Maximum time for counting the changes that a quarantine withholds.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

impl Admin {
    /// Returns the node's status. Its counts exclude the records that the caller does not see.
    ///
    /// While the disk hangs, this is the last status before that, with a critical issue that says so.
    pub async fn status(self: &Arc<Self>, caller: &Caller) -> Result<Status, ServiceError> {
        self.catalog.budgets.start();

        let Report {
            mut status,
            diagnosis,
            subscriptions,
        } = self.report().await?;
        let diagnosis = self.diagnosis_for(caller, diagnosis, &subscriptions);
        status.healthy = diagnosis.healthy;
        status.issues = diagnosis.issues();

        // A store that cannot be read must not hide the status that reports it.
        let origins = match timeout(COUNT_TIMEOUT, self.quarantined()).await {
            Ok(Ok(origins)) => origins,
            _ => self.quarantined_origins(),
        };
        status.quarantined = origins
            .into_iter()
            .map(|it| (it.origin, it.withheld))
            .collect();

        if !caller.may_read_every_record() {
            let counts = self
                .catalog
                .reader(caller)
                .read_unaudited(|records| Ok(records.counts()))
                .await?;
            status.alerts = counts.alerts;
            status.contacts = counts.contacts;
        }

        Ok(status)
    }

    /// Evaluates the node's health. Blocks on the disk.
    pub(super) fn evaluate(&self, replica: &ReplicaStatus, health: Health) -> Report {
        // A clearing by a fast clock is dated to the moment at which the correction is noticed. If that were after a new
        // finding, it would clear the item about that finding.
        self.catalog.observe_clock();

        let state = *self.driver.state.borrow();

        // The store's own findings report a failure to read.
        let incarnations = Incarnations::of(&self.logs, replica).unwrap_or_default();
        let local_incarnations = incarnations
            .local
            .iter()
            .cloned()
            .map(incarnation_status)
            .collect();

        self.delivery.lateness.measure(&self.logs);
        let maintenance = self.review_windows(replica);
        let facts = self.facts(replica, health, incarnations);
        let diagnosis = health::diagnose(&facts);

        let status = Status {
            node: replica.node,
            name: self.context.name.clone(),
            member: replica.member,
            site: self.context.config().site.clone(),
            site_group: self.site_group(),
            incarnation: replica.incarnation,
            version: self.version.to_owned(),
            started_at: self.context.started.wall,
            schema: Some(hex::encode(vatra_schema::fingerprint())),
            digest: Digest(state.digest),
            alerts: state.alerts,
            contacts: state.contacts,
            position: self.context.last_position(),
            links: self.mesh.links(replica),
            behind: replica
                .behind
                .iter()
                .map(|(member, lag)| (*member, behind(lag)))
                .collect(),
            members: self
                .outages
                .with_unreachable_since(self.mesh.members(replica)),
            incarnations: local_incarnations,
            forks: self.mesh.forks(replica),
            suppressed: self.context.suppressed_changes().by_member().values().sum(),
            suppressions: self.suppressed_changes(),
            charter_epoch: replica.charter_epoch,
            charter_hash: hex::encode(replica.charter_hash),
            store: self.store_status(&health),
            cuts: self.active_drills(),
            maintenance,
            quarantined: BTreeMap::new(),
            state: diagnosis.state,
            healthy: diagnosis.healthy,
            issues: diagnosis.clone().issues(),
            frontier: frontier_status(replica),
        };
        Report {
            status,
            diagnosis,
            subscriptions: facts.subscriptions,
        }
    }

    fn store_status(&self, health: &Health) -> StoreStatus {
        let reader = &self.logs.reader;
        StoreStatus {
            state: if matches!(health, Health::Writable) {
                StoreState::Ok
            } else {
                StoreState::ReadOnly
            },
            engine: reader.engine().to_string(),
            format: FORMAT_VERSION,
            reason: match health {
                Health::Writable => None,
                Health::ReadOnly { reason, .. } => Some(reason.to_string()),
            },
            corrupt_rows: reader.corrupt_count(),
        }
    }

    /// Returns this node's view of the site's Raft group.
    fn site_group(&self) -> SiteGroup {
        let group = self.context.site().status();
        let trust = self.context.trust();
        let mut members: Vec<SiteMember> = group
            .members
            .iter()
            .map(|&(key, votes)| SiteMember {
                name: trust
                    .node(&key)
                    .map_or_else(|| key.short(), |node| node.node.clone()),
                votes,
                is_leader: group.leader == Some(key),
            })
            .collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        SiteGroup {
            has_quorum: group.has_quorum,
            members,
        }
    }

    /// Returns the most recently suppressed changes.
    pub(super) fn suppressed_changes(&self) -> Vec<SuppressionStatus> {
        let newest = self
            .context
            .suppressed_changes()
            .newest()
            .into_iter()
            .take(SUPPRESSIONS_SHOWN_MAX);
        let status = newest.map(|change| SuppressionStatus {
            log: change.log,
            seq: change.seq,
            index: (change.index != WHOLE_ENTRY).then_some(change.index),
            member: change.member,
            node: change.node,
            reason: change.reason.name().into(),
            is_fault: change.reason.is_bug(),
            at: change.at,
        });
        status.collect()
    }
}

fn frontier_status(replica: &ReplicaStatus) -> FrontierStatus {
    let logs = &replica.logs;
    let filled = logs.iter().filter(|log| log.head.height > 0);

    FrontierStatus {
        logs: logs.len() as u64,
        entries: logs.iter().map(|log| log.head.height).sum(),
        hash: hex::encode(replica.frontier_hash),
        heights: filled.map(|log| (log.log, log.head.height)).collect(),
        beyond_gaps: logs.iter().map(|log| log.ahead as u64).sum(),
    }
}

fn incarnation_status(
    incarnation: vatra_projection::incarnations::IncarnationInfo,
) -> IncarnationStatus {
    IncarnationStatus {
        incarnation: incarnation.number,
        opened: incarnation.opened,
        reason: incarnation.reason,
    }
}
