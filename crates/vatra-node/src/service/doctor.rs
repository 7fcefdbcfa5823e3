//! Collection of diagnostic facts from a running node.

use prometheus_client::metrics::counter::Counter;
use vatra_api::{SourceService, SubscriptionService};
use vatra_api_types::{Diagnosis, ServiceError};
use vatra_model::schema::enums::Tlp;
use vatra_model::{Incarnation, LogId, NodeKey, Seq, WallMs};
use vatra_projection::entry_codec::unpack_header;
use vatra_projection::incarnations;
use vatra_projection::views::Views;
use vatra_replica::ReplicaStatus;
use vatra_store::Health;

use super::{NodeService, roster, status};
use crate::config::keys::Purpose;
use crate::config::{NodeConfig, NotAdmitted};
use crate::health::{
    self, ApiCertificate, Facts, RevokedEntries, SealingFacts, SharedKey, StoreFacts,
    TrafficCounters,
};
use crate::maintenance::revoked;
use crate::runtime::clock::wall;
use crate::runtime::names::name_of;

/// Returns the logs written with this node's key, and their heights.
pub(super) fn own_logs(replica: &ReplicaStatus) -> Vec<(LogId, u64)> {
    let own = replica
        .logs
        .iter()
        .filter(|log| (log.origin, log.member) == (replica.node, replica.member));
    own.map(|log| (log.log, log.head.height)).collect()
}

/// The incarnations of this node's key.
#[derive(Default)]
pub(super) struct Incarnations {
    /// Incarnations that this store opened.
    pub(super) local: Vec<incarnations::IncarnationInfo>,
    /// Other incarnations, each with the time of its newest stored entry.
    foreign: Vec<(Incarnation, WallMs)>,
    is_unconfirmed: bool,
}

impl Incarnations {
    pub(super) fn read(views: &Views, own_logs: &[(LogId, u64)]) -> anyhow::Result<Incarnations> {
        let local = incarnations::read(&views.reader)?;
        let written = |(log, height): &(LogId, u64)| {
            let incarnation = views.origins.descriptor(log)?.incarnation;
            if local.iter().any(|known| known.number == incarnation) {
                return None;
            }
            // Skip unreadable entries. The store rules report corruption.
            let bytes = views
                .reader
                .entry(*log, Seq(height.checked_sub(1)?))
                .ok()??;
            Some((incarnation, unpack_header(&bytes).ok()?.0.hlc.wall()))
        };
        let foreign = own_logs.iter().filter_map(written).collect();
        Ok(Incarnations {
            local,
            foreign,
            is_unconfirmed: crate::maintenance::are_own_logs_complete(&views.reader)
                .is_ok_and(|is_whole| !is_whole),
        })
    }
}

impl NodeService {
    pub(super) async fn diagnose(&self, clearance: Tlp) -> Result<Diagnosis, ServiceError> {
        let (replica, health) = self.replica_status().await?;
        let service = self.clone();
        let evaluate = move |inner: &super::Inner| {
            let incarnations = Incarnations::read(&inner.shared.views, &own_logs(&replica))?;
            let mut facts = service.facts(&replica, health, incarnations);
            facts.revoked = service.revoked(&replica)?;
            facts.contacts = roster::contacts(inner, clearance)?;
            facts.records_near_limit = super::lists::near_limit(inner, clearance)?;
            let config = inner.config.borrow().clone();
            facts.store.has_erased_pages =
                vatra_projection::rows::garbage(&inner.shared.views.reader)
                    .is_ok_and(|count| count == u64::MAX);
            facts.store.old_copies = health::old_copies(&config.store.path);
            facts.unapplied = NodeConfig::load(&config.dir)
                .map(|mut file| {
                    file.api.apply_revocations(config.api.revoked.clone());
                    facts.configuration = health::review(&file, wall());
                    config.changes_to(&file)
                })
                .map_err(|error| format!("{error:#}"));
            Ok(health::diagnose(&facts))
        };
        self.read(evaluate).await
    }

    /// Collects the facts that are available without scanning the store or the disk.
    ///
    /// The omitted facts can only produce notes, so the node status and `vatra doctor` agree on whether the node is
    /// healthy.
    pub(super) fn facts(
        &self,
        replica: &ReplicaStatus,
        health: Health,
        incarnations: Incarnations,
    ) -> Facts {
        let inner = &self.inner;
        let (shared, config) = (&inner.shared, inner.config.borrow().clone());
        let own = config.certificate.certificate().clone();
        let trust = self.trust();
        let peers = config
            .peers
            .iter()
            .filter(|peer| !peer.is_obsolete(&own, config.mesh.peers, trust.charter()));
        let (read_only_reason, read_only_since) = match health {
            Health::Writable => (None, None),
            Health::ReadOnly { reason, since } => (Some(reason), Some(since)),
        };
        Facts {
            at: wall(),
            node: replica.node,
            name: inner.name.clone(),
            member: replica.member,
            paths: health::NodePaths {
                dir: config.dir.clone(),
                store: config.store.path.clone(),
                is_lab: config.key.purpose() == Purpose::Lab,
            },
            // Derive the start time from the current wall clock, which may have been adjusted since.
            running_since: Some(inner.clock.wall_of(inner.started.mono)),
            incarnations: incarnations.local,
            foreign_incarnations: incarnations.foreign,
            next_incarnation: None,
            store: StoreFacts {
                read_only_reason,
                read_only_since,
                corrupt_rows: shared.views.reader.corrupt_count(),
                free_bytes: health::free_space(&config.store.path),
                exists: true,
                is_lost: false,
                has_erased_pages: false,
                deletions: health::deletions::DeletionFacts {
                    open: health::deletions::open_deletions(&shared.views.origins, &trust),
                    full_members: trust
                        .charter()
                        .current()
                        .full_members()
                        .map(|member| member.code)
                        .collect(),
                    invalid: shared.metrics.invalid_statement_counts(),
                },
                is_unconfirmed: incarnations.is_unconfirmed,
                waived: trust
                    .charter()
                    .current()
                    .retention
                    .as_ref()
                    .map(|retention| retention.waived.clone()),
                old_copies: Vec::new(),
            },
            forks: self.forks(replica),
            revoked: Vec::new(),
            members: self.members(replica),
            peers: self.wanted_peers(),
            has_no_peers: config.has_no_peers(),
            network: health::NetworkFacts::new(
                self.links(replica),
                inner.mesh.tcp_listen_error(),
                &config,
                wall(),
            ),
            shared_keys: self.shared_keys(),
            api_certificate: ApiCertificate::of(&config),
            certificates: [own.clone()]
                .into_iter()
                .chain(peers.map(|peer| peer.certificate.certificate().clone()))
                .collect(),
            received_certificates: trust.nodes().cloned().collect(),
            not_admitted: NotAdmitted::check(trust.charter(), &config.certificate).err(),
            charter_epochs: (replica.charter_epoch, config.charter.current().epoch),
            other_charters: {
                let nodes = replica.nodes.iter().filter(|node| node.has_other_charter);
                nodes.map(|node| name_of(&trust, &node.node)).collect()
            },
            quarantine: self.quarantine(),
            traffic: self.traffic(),
            quarantined_origins: self
                .quarantined_origins()
                .into_iter()
                .map(|(_, status)| status)
                .collect(),
            lacks_site_quorum: !shared.site.status().has_quorum,
            site_state_lost_at: shared.site.group().and(shared.site.read(|state| {
                let is_repaired = |at: &WallMs| {
                    state
                        .subscriptions
                        .values()
                        .any(|known| known.version.generation >= at.0)
                };
                state
                    .complete_since
                    .filter(|at| at.0 > 0 && !is_repaired(at))
            })),
            defers_serials: !shared.site.read(|state| state.knows_serials),
            cuts: inner
                .drills
                .active()
                .into_iter()
                .map(status::cut_status)
                .collect(),
            warnings: config.warnings.clone(),
            unapplied: Ok(Vec::new()),
            hlc_time: shared.state.borrow().hlc.wall(),
            contacts: Vec::new(),
            limits: health::LimitUsage::collect(replica, trust.charter(), &shared.views),
            quota: health::QuotaFacts {
                quota: trust.charter().current().quota,
                origins: {
                    let name = |key| trust.node(key).map(|_| name_of(&trust, key));
                    replica
                        .usage
                        .iter()
                        .map(|origin| (*origin, name(&origin.node)))
                        .collect()
                },
            },
            records_near_limit: Vec::new(),
            search_problem: shared.search.problem(),
            subscriptions: self.subscriptions(),
            sources: self.sources(),
            sealing: SealingFacts::of(&config, trust.charter()),
            configuration: health::review(&config, wall()),
        }
    }

    fn revoked(&self, replica: &ReplicaStatus) -> anyhow::Result<Vec<RevokedEntries>> {
        let views = &self.inner.shared.views;
        let logs = replica
            .logs
            .iter()
            .filter_map(|log| Some((log.log, views.origins.descriptor(&log.log)?)));
        revoked::scan(&views.reader, self.trust().charter(), logs)
    }

    fn shared_keys(&self) -> Vec<SharedKey> {
        let trust = self.trust();
        let name = |node: &NodeKey| name_of(&trust, node);
        let keys = self
            .inner
            .mesh
            .shared_keys()
            .into_iter()
            .map(|key| SharedKey {
                node: (key.reported_by.is_none()).then(|| name(&key.node)),
                addresses: key.holders,
                since: status::wall_ms(key.since),
            });
        keys.collect()
    }

    fn traffic(&self) -> TrafficCounters {
        let metrics = &self.inner.shared.metrics;
        let count = |counter: &Counter| counter.get();
        TrafficCounters {
            queued: u64::try_from(metrics.queued.get()).unwrap_or(0),
            rejected: metrics.core.rejection_counts(),
            audit: self.inner.shared.audit.health(),
            shed: count(&metrics.shed),
            throttled: count(&metrics.throttled),
            newer: count(&metrics.core.projector.newer),
            commits_failed: count(&metrics.commits_failed),
            panics: count(&metrics.core.projector.panics),
        }
    }
}

#[cfg(test)]
mod tests {
    use vatra_model::Change;
    use vatra_store::Commit;

    use super::*;
    use vatra_projection::testing::{ProjectorFixture, UA, create};

    #[test]
    fn foreign_incarnations_are_found_with_last_write_time() {
        let mut fixture = ProjectorFixture::new();
        let entries: Vec<_> = (1..=2)
            .map(|number| fixture.entry(UA, &[Change::Create(create(number))]))
            .collect();
        let (log, written_at) = (entries[1].header().log, entries[1].header().hlc.wall());
        fixture.ingest(entries);
        let read = |fixture: &ProjectorFixture| {
            Incarnations::read(&fixture.projector.views, &[(log, 2), (LogId([9; 16]), 0)])
                .expect("in-memory store is readable")
        };
        assert_eq!(read(&fixture).foreign, [(Incarnation(1), written_at)]);
        let incarnation = incarnations::IncarnationInfo {
            number: Incarnation(1),
            opened: WallMs(1),
            reason: None,
        };
        let mut commit = Commit::default();
        incarnations::append(&mut commit, Vec::new(), incarnation);
        fixture
            .store
            .commit(&commit)
            .expect("in-memory commit succeeds");
        let read = read(&fixture);
        assert_eq!((read.foreign, read.local.len()), (Vec::new(), 1));
    }
}
