//! Erasing, pruning and exercises under cuts, restores and clones: in every order, and in drawn ones.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use chaos_tests::sim::erasure_mesh::Mesh;
use serde_json::json;
use vatra_model::charter::Retention;
use vatra_model::draft::{AlertPatch, ResponseDraft};
use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::View;
use vatra_model::{LogId, Position, Realm, RecordId, Seq};
use vatra_node::core::local::LocalOp;
use vatra_projection::listing::Listing;
use vatra_store::engine::DiskImage;
use vatra_store::{MemoryDisk, MemoryFence, Space};

const MEMBERS: usize = 3;
const RETENTION_MS: u64 = 400_000;

/// Sealed alerts and exercises are of the first two members; the third relays them.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Open,
    Sealed,
    Played,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Lives,
    Ended,
    Erased,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish,
    Answer,
    End,
    Erase,
    Age,
    Cut,
    Heal,
    Restart,
    Backup,
    Restore,
    NewMachine,
    Wipe,
    Clone,
}

struct RowsOnly;

impl vatra_store::fsck::Inspector for RowsOnly {}

struct Story {
    mesh: Mesh,
    alerts: BTreeMap<RecordId, (usize, Kind, Fate)>,
    backups: Vec<DiskImage>,
}

impl Story {
    fn new(seed: u64) -> Result<Story> {
        let retention = Retention { seconds: u32::try_from(RETENTION_MS / 1_000)?, waived: Vec::new() };
        let mut story =
            Story { mesh: Mesh::new(seed, MEMBERS, Some(retention))?, alerts: BTreeMap::new(), backups: Vec::new() };
        for (step, node) in
            [(Step::Publish, 0), (Step::Publish, 0), (Step::Publish, 1), (Step::Answer, 1), (Step::End, 0)]
        {
            story.take(step, node)?;
            story.mesh.run(200)?;
        }
        story.backups = story.mesh.machines.iter().map(|machine| machine.disk.image()).collect();
        Ok(story)
    }

    fn view(&self, node: usize, record: RecordId) -> Result<Option<View>> {
        let views = self.mesh.machines[node].core.views();
        Ok(views.view(&views.reader.snapshot()?, record)?)
    }

    fn publish(&mut self, node: usize) -> Result<()> {
        let site = self.mesh.machines[node].site;
        for kind in [Kind::Open, Kind::Sealed, Kind::Played].into_iter().filter(|kind| site < 2 || *kind == Kind::Open)
        {
            let draft = json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"], "tlp": "green",
                "audience": (kind != Kind::Open).then_some(["M00", "M01"]), "exercise": (kind == Kind::Played).then_some("LANTERN")});
            // Two share an entry, and may have different fates.
            let ops = vec![self.mesh.create(node, &draft)?, self.mesh.create(node, &draft)?];
            self.alerts
                .extend(self.mesh.call(node, ops)?.into_iter().map(|record| (record, (site, kind, Fate::Lives))));
        }
        Ok(())
    }

    /// Tries an operation on half of the alerts; the node refuses those that it may not change.
    fn change(&mut self, node: usize, fate: Option<Fate>, op: impl Fn(RecordId) -> LocalOp) -> Result<()> {
        let ops = self.alerts.keys().filter(|_| self.mesh.chance.permille(500)).map(|record| op(*record)).collect();
        for record in self.mesh.call(node, ops)? {
            self.alerts
                .entry(record)
                .and_modify(|known| known.2 = fate.filter(|_| known.2 != Fate::Erased).unwrap_or(known.2));
        }
        Ok(())
    }

    /// Before a store is lost, one other node gets what it has acknowledged.
    fn hand_over(&mut self, node: usize) -> Result<()> {
        self.mesh.link(node, (self.mesh.machines[node].site + 1) % MEMBERS);
        self.mesh.run(60_000)
    }

    fn take(&mut self, step: Step, node: usize) -> Result<()> {
        match step {
            Step::Publish => self.publish(node)?,
            Step::Answer => {
                let draft = Box::new(ResponseDraft::from_json(
                    format!(r#"{{"note": "{}"}}"#, self.mesh.now().mono.0).as_bytes(),
                )?);
                self.change(node, None, |record| LocalOp::Respond { record, draft: draft.clone() })?;
            }
            Step::End => self.change(node, Some(Fate::Ended), |record| LocalOp::PatchAlert {
                record,
                patch: Box::new(AlertPatch::status(AlertStatus::Resolved)),
            })?,
            Step::Erase => self
                .change(node, Some(Fate::Erased), |record| LocalOp::Erase { record, reason: "personal data".into() })?,
            Step::Age => {
                self.mesh.skip(RETENTION_MS);
                self.mesh.run(RETENTION_MS / 3)?;
            }
            Step::Cut => self.mesh.cut(node),
            Step::Heal => self.mesh.heal(),
            Step::Restart => self.mesh.restart(node)?,
            Step::Backup => self.backups[node] = self.mesh.machines[node].disk.image(),
            Step::Restore => {
                self.hand_over(node)?;
                let knew = self.mesh.machines[node].core.views().origins.clone();
                self.mesh.machines[node].disk.restore(&self.backups[node]);
                self.mesh.restart(node)?;
                for (change, erased) in knew.forgotten().iter().flat_map(|(_, dropped)| &dropped.erased) {
                    ensure!(
                        self.view(node, knew.masked_record(change, erased.record))?.is_none(),
                        "an old store serves what was erased"
                    );
                }
            }
            Step::NewMachine | Step::Wipe => {
                self.hand_over(node)?;
                let disk = MemoryDisk::new();
                if matches!(step, Step::NewMachine) {
                    disk.restore(&self.backups[node]);
                }
                self.mesh.start(node, node, disk, MemoryFence::default())?;
            }
            Step::Clone => self.clone_machine(node)?,
        }
        Ok(())
    }

    /// A copy of a whole machine writes beside it, which may fork its logs, and is switched off again.
    fn clone_machine(&mut self, node: usize) -> Result<()> {
        let disk = MemoryDisk::new();
        disk.restore(&self.mesh.machines[node].disk.image());
        self.mesh.cut(node);
        self.mesh.start(MEMBERS, node, disk, self.mesh.machines[node].fence.copy())?;
        self.mesh.link(MEMBERS, (node + 1) % MEMBERS);
        for (step, node) in [(Step::Publish, node), (Step::Publish, MEMBERS), (Step::Erase, MEMBERS)] {
            self.take(step, node)?;
        }
        self.hand_over(MEMBERS)?;
        self.mesh.cut(MEMBERS);
        self.mesh.machines.pop();
        Ok(())
    }

    /// The records of which a node has a change that it can read, by its entries and not by its indexes.
    fn stored(&self, node: usize) -> Result<BTreeSet<RecordId>> {
        let (views, mut records) = (self.mesh.machines[node].core.views(), BTreeSet::new());
        for key in self.mesh.machines[node].disk.keys(Space::Entries) {
            let (log, seq) = (LogId(key[..16].try_into()?), Seq(u64::from_be_bytes(key[16..].try_into()?)));
            let entry = views.entry(&views.reader.snapshot()?, log, seq)?;
            for change in (0..entry.entry.header.change_count).filter_map(|index| entry.change(index).ok()) {
                let record = match change {
                    vatra_model::Change::Create(create) => vatra_model::record_id(entry.origin.member, &create),
                    vatra_model::Change::Edit(edit) => edit.record,
                    _ => continue,
                };
                ensure!(
                    (entry.entry.header.realm != Realm::OPS) == (self.alerts[&record].1 == Kind::Played),
                    "{record} is in the wrong realm"
                );
                records.insert(record);
            }
        }
        Ok(records)
    }

    fn check(&self, is_old: bool) -> Result<()> {
        let first = &self.mesh.machines[0].core;
        // Nothing past a fork is pruned.
        let is_pruned = is_old && first.views().origins.forks().is_empty();
        for (node, machine) in self.mesh.machines.iter().enumerate() {
            let (stored, views, mut shown) = (self.stored(node)?, machine.core.views(), 0);
            for (record, (owner, kind, fate)) in
                self.alerts.iter().filter(|(_, (_, kind, _))| node < 2 || *kind == Kind::Open)
            {
                let view = self.view(node, *record)?;
                let is_right = match fate {
                    Fate::Lives => view.is_some(),
                    Fate::Ended if !is_pruned => true,
                    _ => view.is_none() && !stored.contains(record),
                };
                ensure!(is_right, "{record} of {owner}, {kind:?}, {fate:?}: shown at {node}: {}", view.is_some());
                ensure!(view == self.view(0, *record)?, "{record} of {owner}, {kind:?}, {fate:?} differs at {node}");
                ensure!(view.iter().all(|view| view.summary().is_exercise == (*kind == Kind::Played)));
                shown += usize::from(view.is_some());
            }
            let logs = |core: &vatra_node::core::NodeCore| core.replica().status(self.mesh.now()).logs;
            let apart = |one, other| {
                Vec::from_iter(
                    logs(one)
                        .into_iter()
                        .filter(|log| logs(other).iter().all(|known| (known.log, known.head) != (log.log, log.head))),
                )
            };
            ensure!(
                machine.core.replica().frontier() == first.replica().frontier(),
                "{node} has {:?}, 0 has {:?}",
                apart(&machine.core, first),
                apart(first, &machine.core)
            );
            ensure!(machine.core.state().digest == first.state().digest, "the digest of {node} differs");
            ensure!(
                machine.core.state().alerts == shown as u64
                    && Listing::load(views)?.oldest_first(None).count() == shown,
                "{node} miscounts"
            );
            views.events(Position(0), 10_000)?;
            let faults = vatra_store::fsck::verify(&views.reader, &mut RowsOnly)?;
            ensure!(
                faults.is_clean() && !views.reader.is_damaged_beyond_entries(),
                "the store of {node} is damaged: {faults:?}"
            );
        }
        Ok(())
    }

    /// Nodes prune whenever their time has come, so a checkpoint may just be on its way.
    fn check_at_rest(&mut self, is_old: bool) -> Result<()> {
        self.check(is_old).or_else(|_| {
            self.mesh.run(1_500)?;
            self.check(is_old)
        })
    }

    fn play(mut self, steps: &[(Step, usize)]) -> Result<()> {
        for (step, node) in steps {
            self.take(*step, *node)?;
            let pause = 1 << self.mesh.chance.below(12);
            self.mesh.run(pause)?;
        }
        self.mesh.heal();
        self.mesh.run(200_000)?;
        self.check_at_rest(false).context("after the heal")?;
        (0..3).try_for_each(|_| self.take(Step::Age, 0))?;
        self.check_at_rest(true).context("after the retention")?;
        self.take(Step::Wipe, 1)?;
        self.mesh.heal();
        self.mesh.run(200_000)?;
        self.check_at_rest(true).context("with a new store")
    }
}

#[test]
fn the_first_60_orders_of_erasure_pruning_cut_restore_and_clone_converge() -> Result<()> {
    play_orders(0..60)
}

#[test]
fn the_other_60_orders_converge() -> Result<()> {
    play_orders(60..120)
}

fn play_orders(orders: std::ops::Range<usize>) -> Result<()> {
    let mut failed = Vec::new();
    for order in orders {
        let node = order % MEMBERS;
        let (mut left, mut rest) = (
            vec![(Step::Erase, 0), (Step::Age, 0), (Step::Cut, 1), (Step::Restore, node), (Step::Clone, order % 2)],
            order,
        );
        let steps = Vec::from_iter((1..=left.len()).rev().map(|count| {
            let step = left.remove(rest % count);
            rest /= count;
            step
        }));
        failed.extend(
            Story::new(order as u64)?.play(&steps).err().map(|error| format!("order {order}: {error:#}: {steps:?}")),
        );
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

#[test]
fn drawn_stories_of_forgetting_converge() -> Result<()> {
    use Step::{Age, Answer, Backup, Clone, Cut, End, Erase, Heal, NewMachine, Publish, Restart, Restore, Wipe};
    let all = [
        Publish, Publish, Answer, End, End, Erase, Erase, Age, Age, Cut, Heal, Heal, Heal, Restart, Backup, Restore,
        NewMachine, Wipe, Clone,
    ];
    let mut failed = Vec::new();
    for seed in chaos_tests::sim::seeds(0, 40) {
        let mut story = Story::new(seed)?;
        let chance = &mut story.mesh.chance;
        let steps = Vec::from_iter((0..14).filter_map(|_| Some((*chance.pick(&all)?, *chance.pick(&[0, 1, 2])?))));
        failed.extend(story.play(&steps).err().map(|error| format!("seed {seed}: {error:#}: {steps:?}")));
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

#[test]
fn pruning_waits_for_a_member_until_the_charter_waives_it() -> Result<()> {
    let mut story = Story::new(1)?;
    story.take(Step::Cut, 2)?;
    let before = story.alerts.clone();
    [Step::Publish, Step::End, Step::End, Step::Age, Step::Age].into_iter().try_for_each(|step| story.take(step, 0))?;
    let (&record, _) = story
        .alerts
        .iter()
        .find(|(record, known)| known.2 == Fate::Ended && !before.contains_key(record))
        .context("one has ended")?;
    ensure!(story.view(1, record)?.is_some());

    story.mesh.federation.next_epoch(|epoch| {
        epoch.retention.iter_mut().for_each(|retention| retention.waived = vec![epoch.members[2].code])
    });
    story.mesh.restart(0)?;
    story.mesh.link(0, 1);
    story.take(Step::Age, 0)?;
    ensure!(story.view(1, record)?.is_none());
    story.play(&[])
}
