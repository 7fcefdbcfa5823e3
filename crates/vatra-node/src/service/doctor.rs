//! The facts of a running node, for the doctor's rules.

use prometheus_client::metrics::counter::Counter;
use vatra_api::{Diagnosis, Refusal, Subscriptions};
use vatra_model::schema::enums::Tlp;
use vatra_model::{Incarnation, LogId, NodeKey, Seq, WallMs};
use vatra_projection::entry_codec::unpack_header;
use vatra_projection::incarnations;
use vatra_projection::views::Views;
use vatra_replica::{ReplicaStatus, Trust};
use vatra_store::Health;

use super::{NodeService, roster, status};
use crate::config::keys::Purpose;
use crate::config::{NodeConfig, NotAdmitted};
use crate::health::{self, ApiCertificate, Facts, RevokedEntries, SealingFacts, SharedKey, StoreFacts, Traffic};
use crate::maintenance::revoked;
use crate::runtime::clock::wall;

/// The logs of the node's own key, and how many entries of each are held.
pub(super) fn own_logs(replica: &ReplicaStatus) -> Vec<(LogId, u64)> {
    let own = replica.logs.iter().filter(|log| (log.origin, log.member) == (replica.node, replica.member));
    own.map(|log| (log.log, log.head.height)).collect()
}

/// Incarnations of the node's key.
#[derive(Default)]
pub(super) struct Incarnations {
    /// Those of its store.
    pub(super) here: Vec<incarnations::IncarnationNote>,
    /// Others, with when the last entry that is held of each was written.
    elsewhere: Vec<(Incarnation, WallMs)>,
    is_unconfirmed: bool,
}

impl Incarnations {
    pub(super) fn read(views: &Views, own_logs: &[(LogId, u64)]) -> anyhow::Result<Incarnations> {
        let here = incarnations::read(&views.reader)?;
        let written = |(log, height): &(LogId, u64)| {
            let incarnation = views.origins.descriptor(log)?.incarnation;
            if here.iter().any(|known| known.number == incarnation) {
                return None;
            }
            // One that cannot be read tells nothing; the store's own rules tell of damage.
            let bytes = views.reader.entry(*log, Seq(height.checked_sub(1)?)).ok()??;
            Some((incarnation, unpack_header(&bytes).ok()?.0.hlc.wall()))
        };
        let elsewhere = own_logs.iter().filter_map(written).collect();
        Ok(Incarnations {
            here,
            elsewhere,
            is_unconfirmed: crate::maintenance::is_whole(&views.reader).is_ok_and(|is_whole| !is_whole),
        })
    }
}

impl NodeService {
    pub(super) async fn diagnose(&self, clearance: Tlp) -> Result<Diagnosis, Refusal> {
        let (replica, health) = self.replica_status().await?;
        let service = self.clone();
        let judge = move |inner: &super::Inner| {
            let incarnations = Incarnations::read(&inner.shared.views, &own_logs(&replica))?;
            let mut facts = service.facts(&replica, health, incarnations);
            facts.revoked = service.revoked(&replica)?;
            facts.contacts = roster::contacts(inner, clearance)?;
            let config = inner.config.borrow().clone();
            facts.store.keeps_erased =
                vatra_projection::rows::garbage(&inner.shared.views.reader).is_ok_and(|count| count == u64::MAX);
            facts.store.old_copies = health::old_copies(&config.store.path);
            facts.unapplied = NodeConfig::load(&config.dir)
                .map(|file| config.changes_to(&file))
                .map_err(|error| format!("{error:#}"));
            Ok(health::diagnose(&facts))
        };
        self.read(judge).await
    }

    /// The facts that are at hand. Those that take a look through the store or the disk are left out; the rules make
    /// notes of them at most, so that the status judges as the doctor does.
    pub(super) fn facts(&self, replica: &ReplicaStatus, health: Health, incarnations: Incarnations) -> Facts {
        let inner = &self.inner;
        let (shared, config) = (&inner.shared, inner.config.borrow().clone());
        let own = config.certificate.certificate().clone();
        let trust = self.trust();
        let (refuses_writes, refuses_since) = match health {
            Health::Writable => (None, None),
            Health::ReadOnly { reason, since } => (Some(reason), Some(since)),
        };
        Facts {
            at: wall(),
            who: (replica.node, inner.name.clone(), replica.member),
            place: health::NodePaths {
                dir: config.dir.clone(),
                store: config.store.path.clone(),
                is_lab: config.key.purpose() == Purpose::Lab,
            },
            // By the clock as it is now: it may have been set since the start.
            running_since: Some(inner.clock.wall_of(inner.started.mono)),
            incarnations: incarnations.here,
            incarnations_elsewhere: incarnations.elsewhere,
            next_incarnation: None,
            store: StoreFacts {
                refuses_writes,
                refuses_since,
                damaged: shared.views.reader.damaged_count(),
                free_bytes: health::space_of(&config.store.path),
                exists: true,
                is_lost: false,
                keeps_erased: false,
                is_unconfirmed: incarnations.is_unconfirmed,
                waived: trust.charter().current().retention.as_ref().map(|retention| retention.waived.clone()),
                old_copies: Vec::new(),
            },
            forks: self.forks(replica),
            revoked: Vec::new(),
            members: self.members(replica),
            peers: self.wanted_peers(),
            dials_nobody: config.dials_nobody(),
            shared_keys: self.shared_keys(),
            api_certificate: ApiCertificate::of(&config),
            certificates: [own]
                .into_iter()
                .chain(config.peers.iter().map(|peer| peer.certificate.certificate().clone()))
                .collect(),
            heard_certificates: trust.nodes().cloned().collect(),
            not_admitted: NotAdmitted::check(trust.charter(), &config.certificate).err(),
            charter_epochs: (replica.charter_epoch, config.charter.current().epoch),
            other_charters: {
                let nodes = replica.nodes.iter().filter(|node| node.has_other_charter);
                nodes.map(|node| name_of(&trust, &node.node)).collect()
            },
            quarantine: self.quarantine(),
            traffic: self.traffic(),
            lacks_site_quorum: !shared.site.status().has_quorum,
            cuts: inner.drills.present().into_iter().map(status::cut_status).collect(),
            warnings: config.warnings.clone(),
            unapplied: Ok(Vec::new()),
            stamp: shared.state.borrow().hlc.wall(),
            contacts: Vec::new(),
            subscriptions: self.subscriptions(),
            sealing: SealingFacts::of(&config.sealing, replica.member, trust.charter(), own_logs(replica).len()),
        }
    }

    fn revoked(&self, replica: &ReplicaStatus) -> anyhow::Result<Vec<RevokedEntries>> {
        let views = &self.inner.shared.views;
        let logs = replica.logs.iter().filter_map(|log| Some((log.log, views.origins.descriptor(&log.log)?)));
        revoked::stored(&views.reader, self.trust().charter(), logs)
    }

    fn shared_keys(&self) -> Vec<SharedKey> {
        let trust = self.trust();
        let name = |node: &NodeKey| name_of(&trust, node);
        let keys = self.inner.mesh.shared_keys().into_iter().map(|key| SharedKey {
            node: (key.told_by.is_none()).then(|| name(&key.node)),
            holders: key.holders,
            since: status::wall_ms(key.since),
        });
        keys.collect()
    }

    fn traffic(&self) -> Traffic {
        let metrics = &self.inner.shared.metrics;
        let count = |counter: &Counter| counter.get();
        Traffic {
            waiting: u64::try_from(metrics.waiting.get()).unwrap_or(0),
            refused: metrics.refusals(),
            unaudited: self.inner.shared.audit.lost(),
            shed: count(&metrics.shed),
            throttled: count(&metrics.throttled),
            newer: count(&metrics.projector.newer),
            commits_failed: count(&metrics.commits_failed),
            panics: count(&metrics.projector.panics),
        }
    }
}

/// A node for people, as `LT/lt-1`.
fn name_of(trust: &Trust, node: &NodeKey) -> String {
    match trust.node(node) {
        Some(certificate) => format!("{}/{}", certificate.member, certificate.node),
        None => node.short(),
    }
}

#[cfg(test)]
mod tests {
    use vatra_model::Change;
    use vatra_store::Commit;

    use super::*;
    use vatra_projection::testing::{Desk, UA, create};

    #[test]
    fn lives_that_the_store_never_began_are_found_with_when_they_last_wrote() {
        let mut desk = Desk::new();
        let entries: Vec<_> = (1..=2).map(|number| desk.entry(UA, &[Change::Create(create(number))])).collect();
        let (log, stamp) = (entries[1].header().log, entries[1].header().hlc.wall());
        desk.take(entries);
        let read =
            |desk: &Desk| Incarnations::read(&desk.projector.views, &[(log, 2), (LogId([9; 16]), 0)]).expect("memory");
        assert_eq!(read(&desk).elsewhere, [(Incarnation(1), stamp)]);
        let incarnation = incarnations::IncarnationNote { number: Incarnation(1), opened: WallMs(1), reason: None };
        let mut commit = Commit::default();
        incarnations::note(&mut commit, Vec::new(), incarnation);
        desk.store.commit(&commit).expect("memory has room");
        let read = read(&desk);
        assert_eq!((read.elsewhere, read.here.len()), (Vec::new(), 1));
    }
}
