//! Collection of diagnostic facts from a running node.

use std::sync::Arc;

use vatra_api_types::{Diagnosis, NamedSubscription, ServiceError};
use vatra_config::keys::Purpose;
use vatra_config::{NodeConfig, NotAdmitted};
use vatra_projection::entry_codec::unpack_header;
use vatra_projection::incarnations;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::{Incarnation, LogId, MemberCode, NodeKey, Seq, WallMs};
use vatra_replica::{ReplicaStatus, Trust};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::disk;
use vatra_runtime::maintenance::revoked::RevokedEntries;
use vatra_runtime::maintenance::{damaged, revoked};
use vatra_runtime::threads::names::name_of;
use vatra_schema::enums::Tlp;
use vatra_store::Health;

use super::Admin;
use crate::desk::own_contacts;
use crate::health::deletions::{DeletionFacts, open_deletions};
use crate::health::{
    self, ApiCertificate, Facts, SealingFacts, SharedKey, StoreFacts, TlsCertificate,
    TrafficCounters,
};
use crate::mesh::wall_ms;
use crate::read::VisibleRecords;
use crate::read::{BudgetReport, StoredLogs};

impl Admin {
    /// Runs all health checks. They name only records that the caller sees.
    ///
    /// If the checks cannot run, returns the last findings with a critical one that says so.
    pub async fn diagnose(self: &Arc<Self>, caller: &Caller) -> Result<Diagnosis, ServiceError> {
        let failure = match self.context.health().check_failure() {
            Some(failure) => failure,
            None => match self.run_all_checks(caller).await {
                Ok(diagnosis) => return Ok(diagnosis),
                Err(error) => health::failed_check(&self.driver.disk, &error.detail),
            },
        };

        let report = self.outdated_report(failure)?;
        Ok(self.diagnosis_for(caller, report.diagnosis, &report.subscriptions))
    }

    /// Adapts the findings about `subscriptions` to `caller`, and adds those about the blocklist budgets at its
    /// clearance. Does not block.
    pub(super) fn diagnosis_for(
        &self,
        caller: &Caller,
        mut diagnosis: Diagnosis,
        subscriptions: &[NamedSubscription],
    ) -> Diagnosis {
        health::adapt_to_caller(&mut diagnosis.findings, subscriptions, caller);

        let BudgetReport {
            excess,
            is_outdated,
        } = self.catalog.reader(caller).budget_report();
        health::with_budgets(diagnosis, &excess, is_outdated)
    }

    /// Returns the other members, or none if it cannot be told from `records` whether they have a number for this one.
    ///
    /// An observer cannot publish a contact. A relay-only node, or a caller with a lower clearance, does not see them all.
    fn members_that_may_call(&self, records: &VisibleRecords<'_>) -> Vec<MemberCode> {
        let own = self.context.member;
        let trust = self.context.trust();
        let epoch = trust.charter().current();

        let sees_all = records.shows(Tlp::Red) && !self.context.config().is_relay_only;
        if !sees_all || !epoch.is_full_member(own) {
            return Vec::new();
        }

        let codes = epoch.members.iter().map(|member| member.code);
        codes.filter(|code| *code != own).collect()
    }

    async fn run_all_checks(self: &Arc<Self>, caller: &Caller) -> Result<Diagnosis, ServiceError> {
        let (replica, health) = self.context.replica_status().await?;
        let admin = self.clone();
        let reader = self.catalog.reader(caller);
        let is_restricted = caller.role().is_restricted();

        let (diagnosis, subscriptions) = reader
            .read_unaudited(move |records| {
                let member = admin.context.member;
                let config = admin.context.config();

                admin.catalog.budgets.start_with_review();
                let incarnations = Incarnations::of(&admin.logs, &replica)?;
                let mut facts = admin.facts(&replica, health, incarnations);
                facts.revoked = admin.revoked(&replica)?;
                if is_restricted {
                    // Retracted records are not in the listing, so the reader cannot withhold their IDs.
                    for revoked in &mut facts.revoked {
                        revoked.is_truncated |= !revoked.records.is_empty();
                        revoked.records.clear();
                    }
                }

                for fork in &facts.forks {
                    // The finding must not depend on whether the entries can be read.
                    if let Some(from) = fork.unpinned_seq
                        && let Ok(mut changed) = admin.logs.count_unpinned(fork.log, from)
                    {
                        changed.ids.retain(|id| records.row(*id).is_some());
                        facts.forked_records.insert(fork.log, changed.ids);
                    } else if !is_restricted
                        && let Ok(mut changed) = admin.logs.count_retracted(fork.log)
                    {
                        changed.ids.retain(|id| records.has_shown(*id));
                        facts.forked_records.insert(fork.log, changed.ids);
                    }
                }

                let callers = admin.members_that_may_call(records);
                (facts.contacts, facts.members_without_number) =
                    own_contacts(records, member, callers)?;
                facts.records_near_limit = records.near_limit(member)?;
                facts.awaited_labels = records.awaited_labels()?;
                facts.truncated_imports = records.truncated_imports(member)?;
                for (name, alert) in admin.sources.oldest_releases() {
                    if records.is_ageing(alert, facts.at)? {
                        facts.ageing_lists.push(name);
                    }
                }

                facts.newer_records = records.newer_than_node()?;
                facts.store.has_erased_pages = vatra_projection::rows::garbage(&admin.logs.reader)
                    .is_ok_and(|count| count == u64::MAX);
                facts.store.old_copies = health::old_copies(&config.store.path);

                match NodeConfig::load(&config.dir) {
                    Ok(mut file) => {
                        file.api
                            .apply_revocations(&admin.context.site().revocations());
                        facts.configuration = health::review(&file, wall());
                        facts.unapplied = Ok(config.changes_to(&file));
                    }
                    Err(error) => facts.unapplied = Err(format!("{error:#}")),
                }

                let diagnosis = health::diagnose(&facts);
                Ok((diagnosis, facts.subscriptions))
            })
            .await?;
        Ok(self.diagnosis_for(caller, diagnosis, &subscriptions))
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
        let context = &self.context;
        let config = context.config();
        let trust = context.trust();
        let site = context.site();

        let with_other_charter = replica.nodes.iter().filter(|node| node.has_other_charter);
        let name = |key| trust.node(key).map(|_| name_of(&trust, key));
        let quota = health::QuotaFacts {
            quota: trust.charter().current().quota,
            origins: replica
                .usage
                .iter()
                .map(|origin| (*origin, name(&origin.node)))
                .collect(),
        };
        let network = health::NetworkFacts::new(
            self.mesh.links(replica),
            self.transport.tcp_listen_error(),
            &config,
            wall(),
        );

        let tokens = health::TokenFacts {
            defined: config.api.tokens.clone(),
            last_used: self.token_use.lock().clone(),
            shortages: self.shortages.lock().clone(),
            unconfirmed: site.unconfirmed(),
            revoked: health::ListedToken::revoked(&config.api),
        };

        let mut tls_certificates = self.delivery.connectors.client_certificates();
        tls_certificates.extend(TlsCertificate::of_mesh(&config));

        Facts {
            at: wall(),
            node: replica.node,
            name: context.name.clone(),
            member: replica.member,
            paths: health::NodePaths {
                dir: config.dir.clone(),
                store: config.store.path.clone(),
                is_lab: config.key.purpose() == Purpose::Lab,
            },
            // Derive the start time from the current wall clock, which may have been adjusted since.
            running_since: Some(context.clock.wall_of(context.started.mono)),
            store: self.store_facts(health),
            incarnations: incarnations.local,
            foreign_incarnations: incarnations.foreign,
            next_incarnation: None,
            forks: self.mesh.forks(replica),
            forked_records: Default::default(),
            revoked: Vec::new(),
            members: self.mesh.members(replica),
            peers: self.mesh.wanted_peers(),
            has_no_peers: config.has_no_peers(),
            network,
            shared_keys: self.shared_keys(),
            api_certificate: ApiCertificate::of(&config),
            tls_certificates,
            certificates: configured_certificates(&config, &trust),
            received_certificates: trust.nodes().cloned().collect(),
            not_admitted: NotAdmitted::check(trust.charter(), &config.certificate).err(),
            charter_epochs: (replica.charter_epoch, config.charter.current().epoch),
            other_charters: with_other_charter
                .map(|node| name_of(&trust, &node.node))
                .collect(),
            suppressions: self.suppressed_changes(),
            traffic: self.traffic(),
            quarantined_origins: self.quarantined_origins(),
            lacks_site_quorum: !site.status().has_quorum,
            unlinked_siblings: site
                .unlinked_siblings()
                .iter()
                .filter_map(|key| trust.node(key))
                .map(|certificate| certificate.node.clone())
                .collect(),
            site_state_lost_at: self.site_state_lost_at(),
            declared_missing: config.declared.as_ref().map(|it| self.missing_entries(it)),
            ledger_lost_at: self.context.site().ledger_lost_at(),
            unreadable: self.unreadable_state(&config, &trust),
            cuts: self.active_drills(),
            own_windows: context.windows().covering(),
            coverage: self.mesh.coverage(),
            warnings: [config.warnings.clone(), self.catalog.blocklists.warnings()].concat(),
            load_failures: config.load_failures.clone(),
            unapplied: Ok(Vec::new()),
            suspect_clock: health::SuspectClock::of(
                context.judged_clock().verdict(),
                context.clock.now(),
            ),
            hlc_time: self.driver.state.borrow().hlc.wall(),
            contacts: Vec::new(),
            members_without_number: Vec::new(),
            limits: health::LimitUsage::collect(
                replica,
                trust.charter(),
                &self.logs.origins,
                self.logs.lineage().ok(),
            ),
            quota,
            records_near_limit: Vec::new(),
            awaited_labels: Default::default(),
            has_newer_content: self.has_newer_content(),
            newer_formats: replica
                .newer_formats
                .iter()
                .map(|(format, peer)| (format.clone(), name_of(&trust, peer)))
                .collect(),
            newer_records: Vec::new(),
            newer_statements: self.logs.origins.erasure_ledger().newer_types(),
            unread_charter: replica.unread_charter.clone().map(|unread| {
                let peer = unread.peer.map(|peer| name_of(&trust, &peer));
                (peer.unwrap_or_else(|| "a bundle".to_owned()), unread.error)
            }),
            overdue_epoch: replica
                .overdue_epoch
                .map(|(epoch, node)| (epoch, name_of(&trust, &node))),
            search_problem: self.catalog.search_problem(),
            subscriptions: self.delivery.subscriptions.list(),
            delays: self.delivery.subscriptions.delays(),
            sources: self.sources.list(),
            lists_to_renew: self.sources.due_for_renewal(),
            ageing_lists: Vec::new(),
            truncated_imports: Default::default(),
            alarm_senders: self.imports.alarm_watch.senders(),
            tokens,
            sealing: SealingFacts::of(&config, trust.charter()),
            configuration: health::review(&config, wall()),
        }
    }

    /// Returns whether the store has content of a later version. The store's own findings report a failure to read.
    fn has_newer_content(&self) -> bool {
        let snapshot = self.logs.reader.snapshot();
        snapshot.is_ok_and(|snapshot| vatra_projection::newer::exists(&snapshot).unwrap_or(false))
    }

    fn store_facts(&self, health: Health) -> StoreFacts {
        let trust = self.context.trust();
        let charter = trust.charter().current();
        let (read_only_reason, read_only_since) = match health {
            Health::Writable => (None, None),
            Health::ReadOnly { reason, since } => (Some(reason), Some(since)),
        };

        let reader = &self.logs.reader;
        let mut damaged = damaged::list(&self.context.config().store.path);
        for store in &mut damaged {
            store.subtract_stored(reader);
        }

        StoreFacts {
            read_only_reason,
            read_only_since,
            corrupt_rows: reader.corrupt_count(),
            free_bytes: disk::free_space(&self.context.config().store.path),
            exists: true,
            is_lost: false,
            has_erased_pages: false,
            deletions: DeletionFacts {
                open: open_deletions(self.context.origins(), &trust),
                full_members: charter.full_members().map(|member| member.code).collect(),
                invalid: self.driver.metrics.invalid_statement_counts(),
            },
            is_recovering: self.is_recovering(),
            needs_rebuild: reader.needs_rebuild(),
            damaged,
            waived: charter
                .retention
                .as_ref()
                .map(|retention| retention.waived.clone()),
            old_copies: Vec::new(),
        }
    }

    fn unreadable_state(&self, config: &NodeConfig, trust: &Trust) -> health::UnreadableState {
        let site = self.context.site().unreadable();
        let messages = site.messages.iter();
        let siblings = messages.map(|(node, error)| (name_of(trust, node), error.to_string()));

        health::UnreadableState {
            ledger: site.ledger,
            raft_log: site.rows.map(|error| error.to_string()),
            rows: self.driver.unreadable_rows.clone(),
            files: health::unreadable_files(&config.dir),
            subscriptions: self.delivery.subscriptions.unreadable(),
            sources: self.sources.unreadable(),
            siblings: siblings.collect(),
        }
    }

    /// Returns the time at which the site lost its state, unless an administrator has added or changed an entry since.
    fn site_state_lost_at(&self) -> Option<WallMs> {
        let site = self.context.site();
        site.group()?;

        site.read(|state| {
            let lost_at = state.complete_since.filter(|at| at.0 > 0)?;

            // A client that reconnects creates its own subscription again, which brings back no sink.
            let is_repaired = state
                .subscriptions
                .values()
                .any(|known| known.client.is_none() && known.version.generation >= lost_at.0);
            (!is_repaired).then_some(lost_at)
        })
    }

    fn revoked(&self, replica: &ReplicaStatus) -> anyhow::Result<Vec<RevokedEntries>> {
        let store = &self.logs;
        let logs = replica
            .logs
            .iter()
            .filter_map(|log| Some((log.log, store.origins.descriptor(&log.log)?)));
        revoked::scan(&store.reader, self.context.trust().charter(), logs)
    }

    fn shared_keys(&self) -> Vec<SharedKey> {
        let trust = self.context.trust();
        let name = |node: &NodeKey| name_of(&trust, node);
        let keys = self
            .transport
            .shared_keys()
            .into_iter()
            .map(|key| SharedKey {
                node: (key.reported_by.is_none()).then(|| name(&key.node)),
                addresses: key.holders,
                since: wall_ms(key.since),
            });
        keys.collect()
    }

    fn traffic(&self) -> TrafficCounters {
        let metrics = &self.driver.metrics;
        TrafficCounters {
            queued: u64::try_from(metrics.queued.get()).unwrap_or(0),
            rejected: metrics.core.rejection_counts(),
            version_refusal: self.context.links().version_refusal(),
            audit: self.context.audit().health(),
            outages_error: self.outages.save_error(),
            shed: metrics.shed.get(),
            throttled: metrics.throttled.get(),
            newer: metrics.core.projector.newer.get(),
            commits_failed: metrics.commits_failed.get(),
            panics: metrics.core.projector.panics.get(),
        }
    }
}

/// Returns the certificates of this node and of the configured peers that are still in use.
fn configured_certificates(config: &NodeConfig, trust: &Trust) -> Vec<NodeCertificate> {
    let own = config.certificate.certificate();
    let mut certificates = vec![own.clone()];

    for peer in &config.peers {
        if !peer.is_obsolete(own, config.mesh.peers, trust.charter()) {
            certificates.push(peer.certificate.certificate().clone());
        }
    }

    certificates
}

/// Returns the logs written with this node's key, and their heights.
fn own_logs(replica: &ReplicaStatus) -> Vec<(LogId, u64)> {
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
}

impl Incarnations {
    pub(super) fn of(store: &StoredLogs, replica: &ReplicaStatus) -> anyhow::Result<Incarnations> {
        Incarnations::read(store, &own_logs(replica))
    }

    fn read(store: &StoredLogs, own_logs: &[(LogId, u64)]) -> anyhow::Result<Incarnations> {
        let local = incarnations::read(&store.reader)?;
        let written = |(log, height): &(LogId, u64)| {
            let incarnation = store.origins.descriptor(log)?.incarnation;
            if local.iter().any(|known| known.number == incarnation) {
                return None;
            }
            // Skip unreadable entries. The store rules report corruption.
            let bytes = store
                .reader
                .entry(*log, Seq(height.checked_sub(1)?))
                .ok()??;
            Some((incarnation, unpack_header(&bytes).ok()?.0.hlc.wall()))
        };

        let foreign = own_logs.iter().filter_map(written).collect();
        Ok(Incarnations { local, foreign })
    }
}

#[cfg(test)]
mod tests {
    use vatra_projection::testing::{ProjectorFixture, UA, create};
    use vatra_schema::Change;
    use vatra_store::Commit;

    use super::*;

    #[test]
    fn foreign_incarnations_are_found_with_last_write_time() {
        let mut fixture = ProjectorFixture::new();
        let entries: Vec<_> = (1..=2)
            .map(|number| fixture.entry(UA, &[Change::Create(create(number))]))
            .collect();
        let log = entries[1].header().log;
        let written_at = entries[1].header().hlc.wall();
        fixture.ingest(entries);

        let read = |fixture: &ProjectorFixture| {
            let store = StoredLogs::new(&fixture.projector.views);
            Incarnations::read(&store, &[(log, 2), (LogId([9; 16]), 0)])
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
