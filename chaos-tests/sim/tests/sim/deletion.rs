//! Two-phase deletion: the grace period, forged statements, and their reversal by a revocation.

use serde_json::json;
use vatra_core::local::LocalOp;
use vatra_protocol::charter::{Cutoff, Retention, Revocation};
use vatra_protocol::erasure::{ChangeRef, Statement};
use vatra_protocol::{Class, Position, RecordId};
use vatra_replica::Input;
use vatra_schema::draft::{AlertPatch, ResponseDraft};
use vatra_schema::enums::AlertStatus;
use vatra_sim::disk::Keep;
use vatra_sim::federation::Federation;
use vatra_sim::{Setup, World};
use vatra_stream::EventType;

use crate::operations::{call, status_op};

const OWNER: usize = 0;
const READER: usize = 1;
/// A member outside the audience of the sealed alerts.
const RELAY: usize = 2;
/// A node of the owner's member whose key is stolen.
const STOLEN: usize = 3;
/// A node of the owner's member that starts only after the revocation.
const NEW: usize = 4;
const HONEST: [usize; 3] = [OWNER, READER, RELAY];

const GRACE_MS: u64 = 3_000_000;

/// A federation with an open and a sealed alert of `OWNER`, to both of which `READER` has responded.
struct Fixture {
    world: World,
    records: Vec<RecordId>,
    /// The location of each record's create.
    creates: Vec<ChangeRef>,
}

impl Fixture {
    fn new(seed: u64, retention_seconds: Option<u32>) -> Fixture {
        let mut federation = Federation::new("deletion", seed, 3);
        assert_eq!(
            [federation.add_site(OWNER), federation.add_site(OWNER)],
            [STOLEN, NEW]
        );

        let sites = federation.sites().to_vec();
        let mut world = World::with_sites(Setup::new(seed, sites.len()), federation, sites);
        world.crash(NEW, Keep::Unsynced);
        world.amend_charter(OWNER, |epoch| {
            epoch.grace_seconds = u32::try_from(GRACE_MS / 1_000).ok();
            epoch.retention = retention_seconds.map(|seconds| Retention {
                seconds,
                waived: Vec::new(),
            });
        });
        world.run_for(3_000);

        let mut fixture = Fixture {
            world,
            records: Vec::new(),
            creates: Vec::new(),
        };
        for audience in [None, Some(["M00", "M01"])] {
            let record = fixture.publish(audience);
            let draft = Box::new(
                ResponseDraft::from_json(br#"{"note": "checked"}"#).expect("valid response"),
            );
            fixture.call(READER, LocalOp::Respond { record, draft });

            let views = fixture.world.core(OWNER).views();
            let changes = views
                .changes_of(&views.reader.snapshot().expect("readable"), record)
                .expect("readable");
            let own = changes
                .iter()
                .find(|(entry, _)| entry.origin.node == fixture.world.nodes[OWNER].key());
            fixture
                .creates
                .extend(own.map(|(entry, index)| entry.change_ref(*index)));
            fixture.records.push(record);
        }

        // A later alert keeps the height of the owner's log above the entries that the tests delete.
        fixture.publish(None);
        fixture
    }

    fn publish(&mut self, audience: Option<[&str; 2]>) -> RecordId {
        let draft = json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"],
            "tlp": "green", "audience": audience});
        let op = self.world.create_op(OWNER, &draft);
        self.call(OWNER, op)
    }

    fn call(&mut self, node: usize, op: LocalOp) -> RecordId {
        let record = call(&mut self.world, node, op);
        self.world.run_for(3_000);
        record
    }

    /// Makes the stolen key sign `statement`.
    fn forge(&mut self, statement: &Statement) {
        let changes = vec![statement.encode()];
        self.world.feed(
            STOLEN,
            Input::Publish {
                token: 0,
                readers: None,
                class: Class::Priority,
                changes,
            },
        );
        self.world.run_for(3_000);
    }

    /// Hides the records with an erasure or a checkpoint of the entries of their creates.
    fn forge_removal(&mut self, is_checkpoint: bool) {
        let origins = self.world.core(OWNER).views().origins.clone();
        let entry = |create: &ChangeRef| (create.log, 512 * create.seq.0, 512 * (create.seq.0 + 1));
        let named = |(create, record): (&ChangeRef, &RecordId)| {
            (*create, origins.masked_record(create, *record))
        };
        self.forge(&match is_checkpoint {
            true => Statement::Checkpoint {
                epoch: 2,
                ranges: self.creates.iter().map(entry).collect(),
            },
            false => Statement::Erase {
                ranges: Vec::new(),
                reason: String::new(),
                changes: self.creates.iter().zip(&self.records).map(named).collect(),
            },
        });
    }

    fn resolve_all(&mut self) {
        for record in self.records.clone() {
            let patch = Box::new(AlertPatch::status(AlertStatus::Resolved));
            self.call(OWNER, LocalOp::PatchAlert { record, patch });
        }
    }

    /// Revokes the stolen key with all its entries.
    fn revoke(&mut self) {
        self.begin_revocation();
        self.world.run_for(15_000);
    }

    fn begin_revocation(&mut self) {
        let key = self.world.nodes[STOLEN].key();
        let only_of = Some(self.world.nodes[STOLEN].site.member);
        self.world.retire(STOLEN);

        let revocation = Revocation {
            name: String::new(),
            only_of,
            key,
            cutoff: Cutoff::default(),
        };
        self.world
            .amend_charter(OWNER, |epoch| epoch.revocations.push(revocation));
    }

    /// Lets about `ms` pass, in steps that leave time for the work of overdue timers.
    fn wait(&mut self, ms: u64) {
        for _ in 0..3 {
            self.world.skip(ms / 3);
            self.world.run_for(4_000);
        }
    }

    fn visible(&self, node: usize) -> usize {
        self.records
            .iter()
            .filter(|record| self.world.view(node, **record).is_some())
            .count()
    }

    /// Returns the number of creates whose bytes `node` stores.
    fn stored(&self, node: usize) -> usize {
        let views = self.world.core(node).views();
        let snapshot = views.reader.snapshot().expect("readable");
        let has_bytes = |create: &&ChangeRef| {
            views
                .entry(&snapshot, create.log, create.seq)
                .is_ok_and(|entry| !entry.is_dropped(create.index))
        };
        self.creates.iter().filter(has_bytes).count()
    }

    /// Returns the number of events of `event_type` about the records that the stream of `node` replays.
    fn events(&self, node: usize, event_type: EventType) -> usize {
        let (events, _) = self
            .world
            .core(node)
            .views()
            .events(Position(0), 1_000)
            .expect("readable");
        events
            .iter()
            .filter(|event| event.event_type == event_type && self.records.contains(&event.record))
            .count()
    }

    /// Returns the number of records for which the stream of `node` has a restoration notice.
    fn restoration_notices(&self, node: usize) -> usize {
        let views = self.world.core(node).views();
        let (mut events, _) = views.events(Position(0), 1_000).expect("readable");
        events.retain(|event| event.is_notice && event.event_type == EventType::AlertUpdated);

        let has_notice = |record: &&RecordId| events.iter().any(|event| event.record == **record);
        self.records.iter().filter(has_notice).count()
    }

    fn is_missing_entries(&self, node: usize) -> bool {
        !self
            .world
            .core(node)
            .views()
            .origins
            .deletion_progress()
            .missing
            .is_empty()
    }

    fn digests(&self) -> [[u8; 32]; 3] {
        HONEST.map(|node| self.world.core(node).state().digest)
    }

    fn assert_settled(&self, nodes: &[usize]) {
        for &node in nodes {
            let core = self.world.core(node);
            assert_eq!(
                core.replica().frontier(),
                self.world.core(nodes[0]).replica().frontier(),
                "node {node}"
            );

            let progress = core.views().origins.deletion_progress();
            assert!(
                progress.missing.is_empty() && progress.suspended.is_empty(),
                "node {node}: {progress:?}"
            );

            let report =
                vatra_store::fsck::verify(&core.views().reader, &mut ()).expect("readable");
            assert!(
                report.is_clean() && !core.views().reader.needs_rebuild(),
                "node {node}: {report:?}"
            );
        }
    }
}

#[test]
fn grace_period_counts_running_time_across_restarts() {
    let mut fixture = Fixture::new(1, None);
    for record in fixture.records.clone() {
        fixture.call(
            OWNER,
            LocalOp::Erase {
                record,
                reason: "personal data".into(),
            },
        );
    }

    assert_eq!(
        HONEST.map(|node| (fixture.visible(node), fixture.stored(node))),
        [(0, 2); 3]
    );

    fixture.world.crash(RELAY, Keep::Unsynced);
    fixture.wait(GRACE_MS * 6 / 10);
    fixture.world.restart(READER);
    fixture.world.start(RELAY);
    fixture.wait(GRACE_MS * 3 / 10);
    assert_eq!(HONEST.map(|node| fixture.stored(node)), [2; 3]);

    fixture.wait(GRACE_MS * 2 / 10);
    assert_eq!(
        HONEST.map(|node| fixture.stored(node)),
        [0, 0, 2],
        "a stopped node does not count"
    );
    assert_eq!(fixture.digests(), [fixture.digests()[0]; 3]);
    fixture.world.converge(60_000);
}

#[test]
fn checkpoint_without_retention_has_no_effect() {
    let mut fixture = Fixture::new(2, None);
    fixture.forge_removal(true);
    fixture.publish(None);
    assert_eq!(HONEST.map(|node| fixture.visible(node)), [2, 2, 1]);
    fixture.world.converge(60_000);
}

#[test]
fn checkpoint_over_active_alerts_is_reported_and_undone_by_revocation() {
    for (seed, end) in [(3, None), (4, Some(u64::MAX))] {
        let mut fixture = Fixture::new(seed, Some(400));
        let digests = fixture.digests();
        // A repetition of the checkpoint must not get around the suspension.
        for _ in 0..2 {
            match end {
                None => fixture.forge_removal(true),
                Some(end) => {
                    let ranges = fixture
                        .creates
                        .iter()
                        .map(|create| (create.log, 0, end))
                        .collect();
                    fixture.forge(&Statement::Checkpoint { epoch: 2, ranges });
                }
            }
        }

        assert_eq!(HONEST.map(|node| fixture.visible(node)), [0; 3]);
        assert_eq!(
            HONEST.map(|node| fixture.events(node, EventType::AlertRetracted)),
            [2, 2, 1]
        );

        fixture.wait(GRACE_MS);
        fixture.world.restart(READER);
        fixture.wait(GRACE_MS);
        assert_eq!(
            HONEST.map(|node| fixture.stored(node)),
            [2; 3],
            "the deletion is suspended"
        );

        fixture.revoke();
        assert_eq!(
            fixture.digests(),
            digests,
            "the alerts and their responses are restored"
        );
        assert_eq!(
            HONEST.map(|node| fixture.events(node, EventType::AlertCreated)),
            [2, 2, 1]
        );
        fixture.publish(None);
        fixture.assert_settled(&HONEST);
        fixture.world.assert_invariants();
    }
}

#[test]
fn no_honest_key_repeats_statement_during_grace_period() {
    for is_checkpoint in [false, true] {
        let mut fixture = Fixture::new(5, Some(400));
        let views = Vec::from_iter(
            fixture
                .records
                .iter()
                .map(|record| fixture.world.view(READER, *record)),
        );

        // This alert gives the owner's node a reason to sign a checkpoint of its own.
        let record = fixture.publish(None);
        fixture.call(OWNER, status_op(record, AlertStatus::Resolved));
        fixture.forge_removal(is_checkpoint);
        fixture.wait(GRACE_MS / 2);
        assert!(fixture.world.view(READER, record).is_none());

        fixture.revoke();
        assert_eq!(
            Vec::from_iter(
                fixture
                    .records
                    .iter()
                    .map(|record| fixture.world.view(READER, *record))
            ),
            views
        );

        fixture.assert_settled(&HONEST);
        fixture.world.assert_invariants();
    }
}

#[test]
fn deleted_bytes_are_refetched_from_member_that_was_away() {
    for is_checkpoint in [false, true] {
        let mut fixture = Fixture::new(6, Some(u32::MAX));
        fixture.resolve_all();
        fixture.world.crash(RELAY, Keep::Unsynced);
        fixture.forge_removal(is_checkpoint);
        fixture.wait(GRACE_MS * 11 / 10);
        fixture.revoke();
        fixture.world.restart(READER);
        for node in [OWNER, READER] {
            assert_eq!(fixture.stored(node), 0);
            assert!(fixture.is_missing_entries(node));
        }

        fixture.world.start(RELAY);
        fixture.world.run_for(30_000);
        assert_eq!(HONEST.map(|node| fixture.visible(node)), [2, 2, 1]);
        assert_eq!(fixture.digests()[OWNER], fixture.digests()[READER]);

        fixture.assert_settled(&HONEST);
        fixture.world.assert_invariants();
    }
}

/// A subscriber discards the repeated creation as a duplicate, so only the notice brings an alert back.
#[test]
fn release_announces_alerts_whose_restoration_has_not_run_yet() {
    // The seed determines the order in which the release scans the logs.
    for seed in 0..4 {
        let mut fixture = Fixture::new(seed, None);
        fixture.forge_removal(false);
        fixture.world.quarantine(READER, OWNER, Some(60_000));
        fixture.world.run_for(3_000);

        // The node learns of the revocation and of the release in one round.
        fixture.world.pause(READER);
        fixture.begin_revocation();
        fixture.world.run_for(1_000);
        fixture.world.release(READER, OWNER);
        fixture.world.resume(READER);

        fixture.world.run_for(15_000);
        assert_eq!(fixture.visible(READER), 2);
        assert_eq!(fixture.restoration_notices(READER), 2, "seed {seed}");
    }
}

#[test]
fn release_announces_alerts_that_were_refetched_during_the_quarantine() {
    let mut fixture = Fixture::new(6, None);
    fixture.world.crash(RELAY, Keep::Unsynced);
    fixture.forge_removal(false);
    fixture.wait(GRACE_MS * 11 / 10);
    fixture.world.quarantine(READER, OWNER, Some(2 * GRACE_MS));
    fixture.revoke();

    fixture.world.start(RELAY);
    fixture.world.run_for(30_000);
    assert_eq!(fixture.stored(READER), 2);
    assert_eq!(fixture.visible(READER), 0);

    fixture.world.release(READER, OWNER);
    fixture.world.run_for(15_000);
    assert_eq!(fixture.visible(READER), 2);
    assert_eq!(fixture.restoration_notices(READER), 2);
}

#[test]
fn confirmation_closes_gap_if_no_copy_survives() {
    for (is_checkpoint, confirmer) in [(false, OWNER), (true, OWNER), (false, NEW), (true, NEW)] {
        let mut fixture = Fixture::new(7, Some(u32::MAX));
        fixture.resolve_all();
        fixture.forge_removal(is_checkpoint);
        fixture.wait(GRACE_MS * 11 / 10);
        fixture.revoke();
        fixture.world.start(NEW);
        fixture.world.run_for(20_000);
        fixture.wait(200_000);
        assert!(
            [OWNER, READER, RELAY, NEW]
                .iter()
                .all(|node| fixture.is_missing_entries(*node))
        );

        fixture.call(READER, LocalOp::ConfirmDeletions);
        assert!(
            fixture.is_missing_entries(READER),
            "only the member that wrote the entries can confirm"
        );
        fixture.call(confirmer, LocalOp::ConfirmDeletions);
        fixture.world.run_for(40_000);
        fixture.assert_settled(&[OWNER, READER, RELAY, NEW]);
        assert_eq!(
            fixture.world.core(NEW).state().digest,
            fixture.digests()[OWNER]
        );
    }
}
