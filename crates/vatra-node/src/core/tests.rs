use prometheus_client::registry::Registry;
use vatra_model::WallMs;
use vatra_model::draft::AlertPatch;
use vatra_model::pack::Packer;
use vatra_model::schema::enums::Tlp;
use vatra_store::{Fence, FenceMark, FenceState};

use super::local::{LocalError, Receipt};
use super::*;
use crate::config::NodeConfig;
use crate::tests::{draft, lab_directory};

/// A core whose rounds the test makes itself, by a clock of its own.
struct Desk {
    core: NodeCore,
    ms: u64,
    calls: u64,
    answers: BTreeMap<u64, Vec<LocalResult>>,
    dir: tempfile::TempDir,
}

fn open(dir: &tempfile::TempDir, now: Now) -> NodeCore {
    let config = NodeConfig::load(&dir.path().join("lab/ua-1")).expect("a lab node's configuration");
    let metrics = Arc::new(Metrics::register(&mut Registry::default()));
    NodeCore::open(&config, metrics, now).expect("a store that is closed").0
}

impl Desk {
    fn new() -> Desk {
        let dir = lab_directory();
        let now = Now { mono: MonoMs(0), wall: WallMs(1_764_000_000_000) };
        Desk { core: open(&dir, now), ms: 0, calls: 0, answers: BTreeMap::new(), dir }
    }

    fn now(&self) -> Now {
        Now { mono: MonoMs(self.ms), wall: WallMs(1_764_000_000_000 + self.ms) }
    }

    /// One round with a call: its number.
    fn ask(&mut self, ops: Vec<LocalOp>) -> u64 {
        (self.ms, self.calls) = (self.ms + 10, self.calls + 1);
        let call = CoreInput::Call { call: self.calls, ops, terms: Terms::cleared_for(Tlp::Red) };
        for output in self.core.round(self.now(), [call]) {
            if let Output::Answered { call, results } = output {
                self.answers.insert(call, results);
            }
        }
        self.calls
    }

    /// One round with a call: its answer, if it is given in this round.
    fn round(&mut self, ops: Vec<LocalOp>) -> Option<Vec<LocalResult>> {
        let call = self.ask(ops);
        self.answers.remove(&call)
    }
}

fn patch(record: RecordId, title: &str) -> LocalOp {
    let patch = AlertPatch::from_json(format!(r#"{{"title":"{title}"}}"#).as_bytes()).expect("a good patch");
    LocalOp::PatchAlert { record, patch: Box::new(patch) }
}

#[test]
fn a_refused_publication_blocks_no_later_one() {
    let mut desk = Desk::new();
    let refusing = |desk: &mut Desk, writable| desk.core.replica.set_writable(writable);
    refusing(&mut desk, false);
    let refused = desk.round(vec![draft("one")]).expect("an answer");
    assert!(matches!(refused[..], [Err(LocalError::NotStored)]), "{refused:?}");
    refusing(&mut desk, true);
    let taken = desk.round(vec![draft("one")]).expect("an answer in the next round");
    assert!(matches!(taken[..], [Ok(Receipt { created: true, .. })]), "{taken:?}");
}

#[test]
fn nothing_is_signed_past_the_fence() {
    let mut desk = Desk::new();
    // What a full disk does: the fence held does not cover what waits.
    let nowhere = Fence::load(&desk.dir.path().join("no such directory/fence")).expect("no fence is there");
    let good = std::mem::replace(&mut desk.core.disk.fence, nowhere);
    let refused = desk.round(vec![draft("one")]).expect("an answer");
    assert!(refused[0].is_err(), "{refused:?}");
    assert_eq!(desk.core.replica.next_seq(), Seq(0), "nothing was signed");
    desk.core.disk.fence = good;
    let taken = desk.round(vec![draft("one")]).expect("an answer");
    assert!(taken[0].is_ok(), "{taken:?}");
}

#[test]
fn a_life_that_begins_while_the_node_runs_goes_on_after_a_stop_without_a_write() {
    let mut desk = Desk::new();
    desk.round(vec![draft("one")]).expect("an answer");
    desk.core.replica.leave_own_logs(vatra_replica::IncarnationReason::Damaged, &mut Vec::new());
    desk.round(Vec::new());
    let (incarnation, now) = (desk.core.replica.incarnation(), desk.now());
    let Desk { core, dir, .. } = desk;
    let mark = FenceMark { incarnation, promised: Seq(0), starts: 1 };
    assert_eq!(*core.disk.fence.state(), FenceState::Held(mark));
    drop(core);
    let core = open(&dir, now);
    assert_eq!((core.replica.incarnation(), core.projector.incarnation.boot), (incarnation, 2));
}

#[test]
fn what_touches_one_record_goes_one_by_one_and_in_order() {
    let mut desk = Desk::new();
    let first = desk.ask(vec![draft("one"), draft("one"), draft("two"), draft("one")]);
    assert!(desk.answers.is_empty(), "two creates wait for the first");
    let empty = desk.round(Vec::new()).expect("an answer");
    assert!(empty.is_empty());
    let same = desk.answers.remove(&first).expect("an answer in the second round");
    let created: Vec<bool> = same.iter().map(|result| result.as_ref().expect("taken").created).collect();
    assert_eq!(created, [true, false, true, false]);

    let record = same[0].as_ref().expect("taken").record;
    let patches = desk.ask(["a", "b", "c"].map(|title| patch(record, title)).to_vec());
    for _ in 0..2 {
        assert!(!desk.answers.contains_key(&patches));
        desk.round(Vec::new());
    }
    let patches = desk.answers.remove(&patches).expect("an answer in the third round");
    assert!(patches.iter().all(|result| result.as_ref().is_ok_and(|receipt| receipt.changed)), "{patches:?}");
    let snapshot = desk.core.projector.views.reader.snapshot().expect("readable");
    let view = desk.core.projector.views.view(&snapshot, record).expect("readable").expect("known");
    let json = String::from_utf8(view.canonical_bytes()).expect("JSON");
    assert!(json.contains(r#""title":"c""#) && !json.contains(r#""conflicts":{"title""#), "{json}");
}

#[test]
fn what_another_version_held_back_is_tried_again() {
    let mut desk = Desk::new();
    let taken = desk.round(vec![draft("one"), draft("two")]).expect("an answer");
    let receipt = taken[0].as_ref().expect("taken");
    // The row of an earlier version, which could not take the entry.
    let held = |reason: &str, version: &str| {
        let (mut row, at) = (vec![u8::try_from(reason.len()).expect("short")], WallMs(1));
        row.extend_from_slice(reason.as_bytes());
        row.extend_from_slice(&vatra_model::codec::encode(&at));
        row.extend_from_slice(&vatra_model::codec::encode(&version.to_owned()));
        row
    };
    let key = vatra_projection::quarantine::key(receipt.log, receipt.seq, vatra_projection::quarantine::WHOLE_ENTRY);
    let index = vec![(key.clone(), Some(held("crashed", "0.0.0")))];
    desk.core.disk.store.commit(&vatra_store::Commit { index, ..vatra_store::Commit::default() }).expect("room");
    let snapshot = desk.core.projector.views.reader.snapshot().expect("readable");
    let quarantine = Quarantine::load(&snapshot, &desk.core.projector.views.origins).expect("readable");
    let place = vatra_projection::pending::ChangeLocation { log: receipt.log, seq: receipt.seq, index: u16::MAX };
    assert_eq!(quarantine.take_to_try(), [place]);

    let before = (desk.core.projector.state, desk.core.disk.next_position());
    let mut packer = Packer::new();
    desk.core.retry_entry(desk.now(), &mut packer, place).expect("the entry is stored");
    assert_eq!((desk.core.projector.state, desk.core.disk.next_position()), before, "what took effect is no news");
    let snapshot = desk.core.projector.views.reader.snapshot().expect("readable");
    assert_eq!(snapshot.index(&key).expect("readable"), None);
}
