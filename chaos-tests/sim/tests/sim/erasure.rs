//! Erasure, pruning and exercises under partitions, restores and clones, in every order and in random sequences.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use vatra_core::local::LocalOp;
use vatra_projection::listing::Listing;
use vatra_protocol::charter::Retention;
use vatra_protocol::{LogId, Position, Realm, RecordId, Seq};
use vatra_schema::draft::ResponseDraft;
use vatra_schema::enums::AlertStatus;
use vatra_sim::checks::l2_convergence::subset_converged;
use vatra_sim::disk::{Backup, Keep};
use vatra_sim::rng::SimRng;
use vatra_sim::{Setup, World};
use vatra_store::Space;

use crate::operations::status_op;

const MEMBERS: usize = 3;
const RETENTION_MS: u64 = 400_000;
/// Shorter than the intervals between the checks, which expect that erased records are deleted.
const GRACE_SECONDS: u32 = 2;

/// The kind of an alert. Sealed and exercise alerts are addressed to the first two members, and the third relays them.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Open,
    Sealed,
    Exercise,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum AlertState {
    Active,
    Ended,
    Erased,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish,
    Respond,
    End,
    Erase,
    Age,
    Cut,
    Heal,
    Restart,
    Backup,
    Restore,
    NewHost,
    Wipe,
    Clone,
}

struct RowsOnly;

impl vatra_store::fsck::Inspector for RowsOnly {}

struct Harness {
    world: World,
    rng: SimRng,
    alerts: BTreeMap<RecordId, (usize, Kind, AlertState)>,
    backups: Vec<Backup>,
}

impl Harness {
    fn new(seed: u64) -> Result<Harness> {
        let retention = Retention {
            seconds: u32::try_from(RETENTION_MS / 1_000)?,
            waived: Vec::new(),
        };

        let mut world = World::new(Setup::new(seed, MEMBERS));
        world.amend_charter(0, |epoch| {
            epoch.retention = Some(retention);
            epoch.grace_seconds = Some(GRACE_SECONDS);
        });

        // The stores that these tests wipe and restore predate the epoch.
        for node in 0..MEMBERS {
            world.nodes[node].site.charter = world.federation.charter().clone();
        }

        world.run_for(2_000);
        let rng = SimRng::new(seed, "erasure");
        let mut harness = Harness {
            world,
            rng,
            alerts: BTreeMap::new(),
            backups: Vec::new(),
        };
        for (step, node) in [
            (Step::Publish, 0),
            (Step::Publish, 0),
            (Step::Publish, 1),
            (Step::Respond, 1),
            (Step::End, 0),
        ] {
            harness.apply(step, node)?;
            harness.world.run_for(200);
        }

        harness.backups = harness
            .world
            .nodes
            .iter()
            .map(|node| node.disk.backup())
            .collect();
        Ok(harness)
    }

    /// Returns the index of the member that runs `node`, which differs from `node` for a clone.
    fn member(&self, node: usize) -> usize {
        let nodes = &self.world.nodes;
        nodes
            .iter()
            .position(|other| other.site.member == nodes[node].site.member)
            .unwrap_or(node)
    }

    /// Submits `ops` and returns the records of those that the node acknowledged.
    fn call(&mut self, node: usize, ops: Vec<LocalOp>) -> Vec<RecordId> {
        if ops.is_empty() {
            return Vec::new();
        }
        self.world
            .call(node, ops)
            .into_iter()
            .flatten()
            .map(|written| written.record)
            .collect()
    }

    fn publish(&mut self, node: usize) {
        let site = self.member(node);
        for kind in [Kind::Open, Kind::Sealed, Kind::Exercise]
            .into_iter()
            .filter(|kind| site < 2 || *kind == Kind::Open)
        {
            let draft = json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"], "tlp": "green",
                "audience": (kind != Kind::Open).then_some(["M00", "M01"]), "exercise": (kind == Kind::Exercise).then_some("LANTERN")});

            // The two alerts share one entry, but may later be ended or erased independently.
            let ops = vec![
                self.world.create_op(node, &draft),
                self.world.create_op(node, &draft),
            ];
            let records = self.call(node, ops);
            self.alerts.extend(
                records
                    .into_iter()
                    .map(|record| (record, (site, kind, AlertState::Active))),
            );
        }
    }

    /// Submits `op` for a random half of the alerts. The node rejects those that it may not change.
    fn change(
        &mut self,
        node: usize,
        new_state: Option<AlertState>,
        op: impl Fn(RecordId) -> LocalOp,
    ) {
        let ops = self
            .alerts
            .keys()
            .filter(|_| self.rng.permille(500))
            .map(|record| op(*record))
            .collect();
        for record in self.call(node, ops) {
            self.alerts.entry(record).and_modify(|alert| {
                alert.2 = new_state
                    .filter(|_| alert.2 != AlertState::Erased)
                    .unwrap_or(alert.2)
            });
        }
    }

    /// Replicates the acknowledged writes of `node` to one other node, and stops it before its store is lost.
    fn replicate_and_stop(&mut self, node: usize) {
        let peer = (self.member(node) + 1) % MEMBERS;
        self.world.heal(node, peer);
        if self.has_statement_without_entry(node) || self.has_statement_without_entry(peer) {
            // The two need not hide the same changes until they reach a node that has the entry.
            self.world.run_for(60_000);
        } else {
            let has_replicated =
                |world: &World| subset_converged(world, |index| index == node || index == peer);
            let elapsed_ms = self.world.run_until(60_000, has_replicated);
            assert!(
                elapsed_ms.is_some(),
                "seed {}: node {node} did not replicate",
                self.world.setup.seed
            );
        }

        self.world.crash(node, Keep::Unsynced);
    }

    /// Returns whether `node` applies a statement that it cannot relay, because it knows it only from before a restore.
    fn has_statement_without_entry(&self, node: usize) -> bool {
        let views = self.world.core(node).views();
        let ledger = views.origins.erasure_ledger();
        let snapshot = views.reader.snapshot().expect("readable store");
        ledger
            .all_statements()
            .any(|(_, by, _)| views.valid_entry(&snapshot, by).is_none())
    }

    /// Lets `ms` pass in three steps, each of which runs only long enough to replicate the work of overdue timers.
    fn run_timers(&mut self, ms: u64) {
        for _ in 0..3 {
            // A node that was away, or restored from an old backup, sees active alerts being pruned.
            for node in 0..MEMBERS {
                if !self
                    .world
                    .core(node)
                    .views()
                    .origins
                    .deletion_progress()
                    .suspended
                    .is_empty()
                {
                    self.call(node, vec![LocalOp::ConfirmDeletions]);
                }
            }

            self.world.skip(ms / 3);
            self.world.run_for(4_000);
        }
    }

    /// Heals all links and lets the nodes converge, including the statements that they sign on their own.
    fn heal_and_settle(&mut self) {
        self.world.heal_all();
        self.world.settle(200_000);
        self.run_timers(200_000);
        self.world.converge(200_000);
    }

    /// Starts a stopped node without any links.
    fn start_isolated(&mut self, node: usize) {
        self.world.isolate(&[node]);
        self.world.start(node);
    }

    fn apply(&mut self, step: Step, node: usize) -> Result<()> {
        match step {
            Step::Publish => self.publish(node),
            Step::Respond => {
                let note = format!(r#"{{"note": "{}"}}"#, self.world.now_ms());
                let draft = Box::new(ResponseDraft::from_json(note.as_bytes())?);
                self.change(node, None, |record| LocalOp::Respond {
                    record,
                    draft: draft.clone(),
                });
            }
            Step::End => self.change(node, Some(AlertState::Ended), |record| {
                status_op(record, AlertStatus::Resolved)
            }),
            Step::Erase => self.change(node, Some(AlertState::Erased), |record| LocalOp::Erase {
                record,
                reason: "personal data".into(),
            }),
            Step::Age => {
                self.world.skip(RETENTION_MS);
                self.run_timers(RETENTION_MS / 3);
            }
            Step::Cut => self.world.isolate(&[node]),
            Step::Heal => self.world.heal_all(),
            Step::Restart => {
                self.world.crash(node, Keep::Unsynced);
                self.start_isolated(node);
            }
            Step::Backup => self.backups[node] = self.world.nodes[node].disk.backup(),
            Step::Restore => {
                let origins_before = self.world.core(node).views().origins.clone();
                self.replicate_and_stop(node);
                self.world.restore(node, self.backups[node].clone());
                self.start_isolated(node);

                for (change, erased) in origins_before
                    .erasure_ledger()
                    .iter()
                    .flat_map(|(_, dropped)| &dropped.erased)
                {
                    ensure!(
                        self.world
                            .view(node, origins_before.masked_record(change, erased.record))
                            .is_none(),
                        "the restored store serves an erased record"
                    );
                }
            }
            Step::NewHost | Step::Wipe => {
                self.replicate_and_stop(node);
                self.world.wipe(node);
                if matches!(step, Step::NewHost) {
                    self.world.restore(node, self.backups[node].clone());
                }
                self.start_isolated(node);
            }
            Step::Clone => self.clone_host(node)?,
        }

        Ok(())
    }

    /// Runs a clone of a whole host alongside the original, which may fork its logs, then removes the clone.
    fn clone_host(&mut self, node: usize) -> Result<()> {
        let clone = self.world.clone_node(node);
        self.world.isolate(&[node]);
        self.world.isolate(&[clone]);
        self.world.heal(clone, (node + 1) % MEMBERS);
        self.world.run_for(5_000);

        for (step, node) in [
            (Step::Publish, node),
            (Step::Publish, clone),
            (Step::Erase, clone),
        ] {
            self.apply(step, node)?;
        }

        self.replicate_and_stop(clone);
        self.world.retire(clone);
        Ok(())
    }

    /// Returns the records for which `node` has a readable change, by scanning its entries rather than its indexes.
    fn stored(&self, node: usize) -> Result<BTreeSet<RecordId>> {
        let views = self.world.core(node).views();
        let mut records = BTreeSet::new();
        let mut keys = Vec::new();
        self.world.nodes[node].disk.for_each_row(|space, key, _| {
            if space == Space::Entries {
                keys.push(key.to_vec());
            }
        });

        for key in keys {
            let log = LogId(key[..16].try_into()?);
            let seq = Seq(u64::from_be_bytes(key[16..].try_into()?));
            let entry = views.entry(&views.reader.snapshot()?, log, seq)?;
            for change in
                (0..entry.entry.header.change_count).filter_map(|index| entry.change(index).ok())
            {
                let record = match change {
                    vatra_schema::Change::Create(create) => {
                        vatra_schema::record_id(entry.origin.member, &create)
                    }
                    vatra_schema::Change::Edit(edit) => edit.record,
                    _ => continue,
                };
                ensure!(
                    (entry.entry.header.realm != Realm::OPS)
                        == (self.alerts[&record].1 == Kind::Exercise),
                    "{record} is in the wrong realm"
                );

                records.insert(record);
            }
        }

        Ok(records)
    }

    fn check(&self, is_old: bool) -> Result<()> {
        let first = self.world.core(0);
        // Entries past a fork are never pruned.
        let is_pruned = is_old && first.views().origins.forks().is_empty();
        for (node, core) in (0..MEMBERS).map(|node| (node, self.world.core(node))) {
            let stored = self.stored(node)?;
            let views = core.views();
            let mut visible = 0;
            for (record, (owner, kind, expected_state)) in self
                .alerts
                .iter()
                .filter(|(_, (_, kind, _))| node < 2 || *kind == Kind::Open)
            {
                let view = self.world.view(node, *record);
                let is_right = match expected_state {
                    AlertState::Active => view.is_some(),
                    AlertState::Ended if !is_pruned => true,
                    _ => view.is_none() && !stored.contains(record),
                };
                ensure!(
                    is_right,
                    "{record} of {owner}, {kind:?}, {expected_state:?}: visible at node {node}: {}",
                    view.is_some()
                );
                ensure!(
                    view == self.world.view(0, *record),
                    "{record} of {owner}, {kind:?}, {expected_state:?} differs at node {node}"
                );
                ensure!(
                    view.iter()
                        .all(|view| view.summary().is_exercise == (*kind == Kind::Exercise))
                );

                visible += usize::from(view.is_some());
            }

            let logs = |core: &vatra_core::NodeCore| {
                core.replica()
                    .status(self.world.nodes[node].now(self.world.now_us()))
                    .logs
            };
            let difference = |one, other| {
                Vec::from_iter(logs(one).into_iter().filter(|log| {
                    logs(other)
                        .iter()
                        .all(|known| (known.log, known.head) != (log.log, log.head))
                }))
            };

            ensure!(
                core.replica().frontier() == first.replica().frontier(),
                "node {node} has {:?}, node 0 has {:?}",
                difference(core, first),
                difference(first, core)
            );
            ensure!(
                core.state().digest == first.state().digest,
                "the digest of node {node} differs"
            );
            ensure!(
                core.state().alerts == visible as u64
                    && Listing::load(views)?.oldest_first(None).count() == visible,
                "node {node} has the wrong alert count"
            );

            views.events(Position(0), 10_000)?;
            let faults = vatra_store::fsck::verify(&views.reader, &mut RowsOnly)?;
            ensure!(
                faults.is_clean() && !views.reader.needs_rebuild(),
                "the store of node {node} is corrupt: {faults:?}"
            );
        }

        Ok(())
    }

    /// Checks the mesh, with one retry. Nodes prune on their own timers, so a checkpoint may still be in flight.
    fn check_with_retry(&mut self, is_old: bool) -> Result<()> {
        self.check(is_old).or_else(|_| {
            self.world.run_for(1_500);
            self.check(is_old)
        })
    }

    fn run(mut self, steps: &[(Step, usize)]) -> Result<()> {
        for (step, node) in steps {
            self.apply(*step, *node)?;
            let pause = 1 << self.rng.below(12);
            self.world.run_for(pause);
        }

        self.heal_and_settle();
        self.check_with_retry(false).context("after healing")?;
        for _ in 0..3 {
            self.apply(Step::Age, 0)?;
        }

        self.check_with_retry(true)
            .context("after the retention period")?;
        self.apply(Step::Wipe, 1)?;
        self.heal_and_settle();
        self.check_with_retry(true).context("with a new store")
    }
}

#[test]
fn erasure_pruning_cut_restore_and_clone_converge_in_orders_0_to_29() -> Result<()> {
    run_permutations(0..30)
}

#[test]
fn erasure_pruning_cut_restore_and_clone_converge_in_orders_30_to_59() -> Result<()> {
    run_permutations(30..60)
}

#[test]
fn erasure_pruning_cut_restore_and_clone_converge_in_orders_60_to_89() -> Result<()> {
    run_permutations(60..90)
}

#[test]
fn erasure_pruning_cut_restore_and_clone_converge_in_orders_90_to_119() -> Result<()> {
    run_permutations(90..120)
}

fn run_permutations(orders: std::ops::Range<usize>) -> Result<()> {
    let mut failed = Vec::new();
    for order in orders {
        let node = order % MEMBERS;
        let mut left = vec![
            (Step::Erase, 0),
            (Step::Age, 0),
            (Step::Cut, 1),
            (Step::Restore, node),
            (Step::Clone, order % 2),
        ];
        let mut rest = order;

        // Decode `order` in the factorial number system to select a permutation of the five steps.
        let steps = Vec::from_iter((1..=left.len()).rev().map(|count| {
            let step = left.remove(rest % count);
            rest /= count;
            step
        }));
        failed.extend(
            Harness::new(order as u64)?
                .run(&steps)
                .err()
                .map(|error| format!("order {order}: {error:#}: {steps:?}")),
        );
    }

    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

#[test]
fn random_erasure_sequences_converge() -> Result<()> {
    use Step::{
        Age, Backup, Clone, Cut, End, Erase, Heal, NewHost, Publish, Respond, Restart, Restore,
        Wipe,
    };

    let all = [
        Publish, Publish, Respond, End, End, Erase, Erase, Age, Age, Cut, Heal, Heal, Heal,
        Restart, Backup, Restore, NewHost, Wipe, Clone,
    ];

    let mut failed = Vec::new();
    for seed in vatra_sim::seeds(0, 20) {
        let mut harness = Harness::new(seed)?;
        let rng = &mut harness.rng;
        let steps = Vec::from_iter(
            (0..14).filter_map(|_| Some((*rng.pick(&all)?, *rng.pick(&[0, 1, 2])?))),
        );
        failed.extend(
            harness
                .run(&steps)
                .err()
                .map(|error| format!("seed {seed}: {error:#}: {steps:?}")),
        );
    }

    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

#[test]
fn pruning_waits_for_member_until_charter_waives_it() -> Result<()> {
    let mut harness = Harness::new(1)?;
    harness.apply(Step::Cut, 2)?;
    let before = harness.alerts.clone();
    for step in [Step::Publish, Step::End, Step::End, Step::Age, Step::Age] {
        harness.apply(step, 0)?;
    }
    let (&record, _) = harness
        .alerts
        .iter()
        .find(|(record, alert)| alert.2 == AlertState::Ended && !before.contains_key(record))
        .context("no new alert has ended")?;
    ensure!(harness.world.view(1, record).is_some());

    harness.world.amend_charter(0, |epoch| {
        for retention in epoch.retention.iter_mut() {
            retention.waived = vec![epoch.members[2].code];
        }
    });
    harness.world.run_for(1_000);
    harness.apply(Step::Age, 0)?;
    ensure!(harness.world.view(1, record).is_none());
    harness.run(&[])
}
