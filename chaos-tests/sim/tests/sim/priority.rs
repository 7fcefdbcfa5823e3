//! Guarantee P9 as a matrix: each kind of urgent change overtakes each kind of backlog, in push and in catch-up.
//!
//! The tests make real local operations and compare views, so they also cover the choice of a change's class and of its
//! dependencies. All changes share one world for each backlog, path and sealing, but each has its own alert.

mod floods;
mod history;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use vatra_core::Upload;
use vatra_core::local::{LocalOp, WriteResult};
use vatra_protocol::RecordId;
use vatra_replica::Input;
use vatra_schema::alert_elements::Attachment;
use vatra_schema::draft::{AlertPatch, CommentDraft, ResponseDraft};
use vatra_schema::file::StoredFile;
use vatra_schema::record_id;
use vatra_schema::view::View;
use vatra_sim::rng::SimRng;
use vatra_sim::{Setup, Shape, Topology, World, seeds};

/// The node that writes the backlog and the changes. The last node receives them.
const AUTHOR: usize = 0;
/// A link with 128 kbit/s and a 300 ms round trip.
const SLOW: Shape = Shape {
    delay_us: 150_000,
    rate: Some(16_000),
    ..Shape::NEAR
};
/// Number of calls with which the backlog is imported. It occupies the slow link for about half a minute.
const IMPORT_CALLS: usize = 16;
/// Number of alerts in each of those calls.
const CALL_ALERTS: usize = 20;
/// Time within which every backlog of these tests arrives, in milliseconds.
const TRANSFER_MS_MAX: u64 = 600_000;

const FLASH: &str = r#"{"severity": "extreme"}"#;
const WAKES_DESK: &str = r#"{"severity": "severe", "class": "routine"}"#;
const MODERATE: &str = r#"{"severity": "moderate"}"#;
const MINOR: &str = r#"{"severity": "minor"}"#;
const FEED_ITEM: &str = r#"{"severity": "unknown", "class": "bulk"}"#;

const RAISE: Step = Step::Patch(r#"{"severity": "extreme", "urgency": "immediate"}"#);
const RESOLVE: Step = Step::Patch(r#"{"status": "resolved"}"#);
const CANCEL: Step = Step::Patch(r#"{"status": "cancelled"}"#);
const INSTRUCT: Step = Step::Patch(r#"{"instruction": "Evacuate now."}"#);
const RETITLE: Step = Step::Patch(r#"{"title": "Fire at the plant"}"#);
const ACKNOWLEDGE: Step = Step::Respond(r#"{"acknowledged": {"by": "desk"}}"#);
const REQUEST_HELP: Step = Step::Respond(r#"{"assistance": "requested"}"#);

/// The changes that must overtake every backlog.
#[rustfmt::skip]
const URGENT: &[Case] = &[
    case("new flash alert", Subject::New(FLASH), &[]),
    case("new routine alert that wakes the desk", Subject::New(WAKES_DESK), &[]),
    case("raise", Subject::Own(MINOR), &[RAISE]),
    case("raise of an alert inside the backlog", Subject::MiddleOfBacklog, &[RAISE]),
    case("raise of the last alert of the backlog", Subject::EndOfBacklog, &[RAISE]),
    case("raise after an ordinary edit", Subject::Own(MODERATE), &[RETITLE, RAISE]),
    case("ending", Subject::Own(FLASH), &[RESOLVE]),
    case("ending of a routine alert that wakes the desk", Subject::Own(WAKES_DESK), &[RESOLVE]),
    case("ending after an older flash edit", Subject::Own(FLASH), &[RETITLE, RESOLVE]),
    case("material change", Subject::Own(FLASH), &[INSTRUCT]),
    case("material change after an older flash edit", Subject::Own(FLASH), &[RETITLE, INSTRUCT]),
    case("acknowledgement", Subject::Received(FLASH), &[ACKNOWLEDGE]),
    case("acknowledgement after a comment", Subject::Received(FLASH), &[Step::Comment, ACKNOWLEDGE]),
    case("question", Subject::Received(FLASH), &[Step::Ask]),
    case("question after a comment", Subject::Received(FLASH), &[Step::Comment, Step::Ask]),
    case("request for help", Subject::Received(FLASH), &[REQUEST_HELP]),
    case("request for help after a comment", Subject::Received(FLASH), &[Step::Comment, REQUEST_HELP]),
    case("cancellation of a minor alert", Subject::Own(MINOR), &[CANCEL]),
    case("cancellation after an ordinary edit", Subject::Own(MINOR), &[RETITLE, CANCEL]),
    case("erasure", Subject::Own(MINOR), &[Step::Erase]),
    case("raised label", Subject::Own(MINOR), &[Step::RaiseLabel]),
    case("raised label after an ordinary edit", Subject::Own(MINOR), &[RETITLE, Step::RaiseLabel]),
];

/// A kind of change.
struct Case {
    name: &'static str,
    subject: Subject,
    /// The last step follows the backlog. The others are made in its middle, which is far from both ends.
    steps: &'static [Step],
}

const fn case(name: &'static str, subject: Subject, steps: &'static [Step]) -> Case {
    Case {
        name,
        subject,
        steps,
    }
}

/// The alert that a case is about, with the JSON fields that rate it.
#[derive(Clone, Copy)]
enum Subject {
    /// The author publishes it after the backlog.
    New(&'static str),
    /// The author published it earlier, and all nodes have it.
    Own(&'static str),
    /// The receiver published it earlier, and all nodes have it.
    Received(&'static str),
    MiddleOfBacklog,
    EndOfBacklog,
}

/// An operation of the author on an alert.
#[derive(Clone, Copy)]
enum Step {
    Patch(&'static str),
    RaiseLabel,
    Respond(&'static str),
    Comment,
    Ask,
    Erase,
}

/// The alerts that the author imports before the urgent changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backlog {
    Flash,
    Priority,
    Routine,
    Bulk,
}

impl Backlog {
    fn rating(self) -> &'static str {
        match self {
            Backlog::Flash => r#"{"severity": "severe"}"#,
            Backlog::Priority => MODERATE,
            Backlog::Routine => MINOR,
            Backlog::Bulk => FEED_ITEM,
        }
    }
}

/// The way in which the backlog and the urgent changes travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Path {
    /// Both are pushed.
    Push,
    /// Both are written during a partition.
    CatchUp,
    /// The backlog is written during a partition, and the changes once it has begun to arrive.
    PushDuringCatchUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sealing {
    Unsealed,
    Sealed,
}

/// A mesh with an author and a receiver.
struct Mesh {
    world: World,
    receiver: usize,
    sealing: Sealing,
    /// The source of texts. Sealing compresses a text, so a repetitive one would make no backlog.
    rng: SimRng,
}

impl Mesh {
    fn new(setup: Setup, sealing: Sealing) -> Mesh {
        let receiver = setup.nodes - 1;
        let rng = SimRng::new(setup.seed, "texts");
        let mut world = World::new(Setup {
            views: false,
            ..setup
        });
        world.run_for(3_000);

        Mesh {
            world,
            receiver,
            sealing,
            rng,
        }
    }

    fn shape_last_link(&mut self, shape: Shape) {
        let ends = [self.receiver - 1, self.receiver];
        self.world.reshape(ends[0], ends[1], shape);

        // The simulator measures the round trip only on a new connection.
        let rtt_ms = u32::try_from(2 * shape.delay_us / 1_000).expect("the delay is short");
        for (node, other) in [(ends[0], ends[1]), (ends[1], ends[0])] {
            let peer = self.world.nodes[other].key();
            self.world.feed(node, Input::RoundTrip { peer, rtt_ms });
        }
    }

    /// Cuts off the author, and waits until its connection has closed.
    fn partition(&mut self) {
        self.world.isolate(&[AUTHOR]);
        self.world.run_for(4_000);
    }

    /// Ends the partition. The author restarts first, or it would send its newest flash entries without a request.
    fn heal_for_catch_up(&mut self) {
        self.world.restart(AUTHOR);
        self.world.heal_all();
    }

    /// Builds the operation that publishes an alert at `node`, with the JSON fields in `rating`.
    fn create_op(&mut self, node: usize, rating: &str, body_bytes: usize) -> LocalOp {
        let mut draft: Value = serde_json::from_str(rating).expect("the rating is JSON");
        draft["kind"] = json!("incident");
        draft["title"] = json!("Smoke at the plant");
        draft["sectors"] = json!(["energy"]);
        draft["body"] = json!(self.rng.hex_digits(body_bytes));
        draft["tlp"] = json!("clear");

        if self.sealing == Sealing::Sealed {
            let members = [AUTHOR, self.receiver].map(|node| self.world.nodes[node].site.member);
            draft["audience"] = json!(members);
            draft["tlp"] = json!("amber");
        }

        self.world.create_op(node, &draft)
    }

    fn step_op(&self, record: RecordId, step: Step) -> LocalOp {
        let patch = |json: &str| {
            let patch = AlertPatch::from_json(json.as_bytes()).expect("the patch is valid");
            LocalOp::PatchAlert {
                record,
                patch: Box::new(patch),
            }
        };
        let respond = |draft| LocalOp::Respond {
            record,
            draft: Box::new(draft),
        };
        let comment = |to, text: &str| ResponseDraft {
            comment: Some(CommentDraft {
                id: None,
                by: "desk".to_owned(),
                to,
                text: text.to_owned(),
            }),
            ..ResponseDraft::default()
        };

        match step {
            Step::Patch(json) => patch(json),
            Step::RaiseLabel if self.sealing == Sealing::Sealed => patch(r#"{"tlp": "red"}"#),
            Step::RaiseLabel => patch(r#"{"tlp": "green"}"#),
            Step::Respond(json) => {
                respond(ResponseDraft::from_json(json.as_bytes()).expect("the response is valid"))
            }
            Step::Comment => respond(comment(None, "We are watching.")),
            Step::Ask => {
                let member = self.world.nodes[self.receiver].site.member;
                respond(comment(Some(member), "Which roads are open?"))
            }
            Step::Erase => LocalOp::Erase {
                record,
                reason: "personal data".to_owned(),
            },
        }
    }

    /// Makes one call at `node`, all of whose operations must succeed.
    fn write(&mut self, node: usize, ops: Vec<LocalOp>) -> Vec<WriteResult> {
        let results = self.world.call(node, ops).into_iter();
        results
            .map(|result| result.expect("the operation is valid"))
            .collect()
    }

    fn publish(&mut self, node: usize, rating: &str) -> RecordId {
        let op = self.create_op(node, rating, 100);
        self.write(node, vec![op])[0].record
    }

    fn perform(&mut self, record: RecordId, step: Step) -> WriteResult {
        let before = self.world.view(AUTHOR, record);
        let op = self.step_op(record, step);
        let written = self.write(AUTHOR, vec![op]).remove(0);

        assert_ne!(self.world.view(AUTHOR, record), before);
        written
    }

    fn import(&mut self, backlog: Backlog, calls: usize) -> Vec<WriteResult> {
        let mut written = Vec::new();
        for _ in 0..calls {
            let ops = (0..CALL_ALERTS)
                .map(|_| self.create_op(AUTHOR, backlog.rating(), 2_800))
                .collect();
            written.extend(self.write(AUTHOR, ops));
        }

        written
    }

    /// Attaches a small file to one of the author's alerts, and returns the part that holds its content.
    fn attach(&mut self, record: RecordId) -> RecordId {
        let owner = self.world.nodes[AUTHOR].site.member;
        let sha256 = Sha256::digest(b"map").into();
        let file = StoredFile {
            owner,
            sha256,
            size: 3,
        };
        let chunks = vec!["bWFw".to_owned()];

        let Some(View::Alert(alert)) = self.world.view(AUTHOR, record) else {
            panic!("the author shows its alert");
        };
        let parts = Vec::from_iter(file.part_creates(&alert, chunks.clone()));

        let upload = Box::new(Upload {
            attachment: Attachment {
                sha256: hex::encode(sha256),
                size: 3,
                mime: "text/plain".to_owned(),
                name: "map.txt".to_owned(),
            },
            file,
            chunks,
        });
        self.write(AUTHOR, vec![LocalOp::Attach { record, upload }]);
        record_id(owner, &parts[0])
    }

    /// Returns whether the receiver shows `record` as the author does.
    fn has_arrived(&self, record: RecordId) -> bool {
        self.world.view(self.receiver, record) == self.world.view(AUTHOR, record)
    }

    /// Runs until the receiver stores at least `count` of the changes in `written`.
    fn await_arrival(&mut self, written: &[WriteResult], count: usize) {
        let receiver = self.receiver;
        let has_enough = |world: &World| {
            let disk = world.nodes[receiver].disk.durable();
            let stored = written
                .iter()
                .filter(|change| disk.has_seq(&change.log, change.seq.0));
            stored.count() >= count
        };

        self.world
            .run_until(TRANSFER_MS_MAX, has_enough)
            .expect("the backlog arrives");
    }

    /// Lets the rest of the backlog arrive over a fast link, and checks every invariant.
    fn finish(&mut self) {
        self.shape_last_link(Shape::NEAR);
        self.world.converge(TRANSFER_MS_MAX);
    }
}

/// Makes every urgent change behind one backlog, and runs until a third of the backlog has arrived.
///
/// Returns the world at that time, and a description of each change that is late or early.
pub(crate) fn run_cell(
    setup: Setup,
    backlog: Backlog,
    path: Path,
    sealing: Sealing,
) -> (World, Vec<String>) {
    let mut mesh = Mesh::new(setup, sealing);

    let mut subjects = Vec::new();
    for case in URGENT {
        subjects.push(match case.subject {
            Subject::Own(rating) => Some(mesh.publish(AUTHOR, rating)),
            Subject::Received(rating) => Some(mesh.publish(mesh.receiver, rating)),
            Subject::New(_) | Subject::MiddleOfBacklog | Subject::EndOfBacklog => None,
        });
    }
    let commented = mesh.publish(mesh.receiver, FLASH);
    let illustrated = mesh.publish(AUTHOR, FLASH);
    mesh.world.converge(10_000);

    mesh.shape_last_link(SLOW);
    if path != Path::Push {
        mesh.partition();
    }

    let mut imported = mesh.import(backlog, IMPORT_CALLS / 2);
    for (case, subject) in URGENT.iter().zip(&subjects) {
        if let (Some(record), [earlier, _]) = (subject, case.steps) {
            mesh.perform(*record, *earlier);
        }
    }
    imported.extend(mesh.import(backlog, IMPORT_CALLS / 2));

    if path == Path::PushDuringCatchUp {
        mesh.world.heal_all();
        mesh.await_arrival(&imported, 1);
    }

    // The last alert is edited first, while its create is among the newest entries.
    let last = imported[imported.len() - 1].record;
    let is_last = |case: &Case| matches!(case.subject, Subject::EndOfBacklog);
    let mut cases = Vec::from_iter(URGENT.iter().zip(subjects));
    cases.sort_by_key(|(case, _)| !is_last(case));

    mesh.perform(commented, Step::Comment);
    let content = mesh.attach(illustrated);

    let mut changed = Vec::new();
    for (case, subject) in cases {
        let record = match case.subject {
            Subject::New(rating) => mesh.publish(AUTHOR, rating),
            Subject::MiddleOfBacklog => imported[imported.len() / 2].record,
            Subject::EndOfBacklog => last,
            Subject::Own(_) | Subject::Received(_) => subject.expect("it was published above"),
        };
        if let Some(step) = case.steps.last() {
            mesh.perform(record, *step);
        }
        changed.push((case.name, record));
    }

    if path == Path::CatchUp {
        mesh.heal_for_catch_up();
    }
    mesh.await_arrival(&imported, imported.len() / 3);

    let mut failures = Vec::new();
    for (name, record) in changed {
        if !mesh.has_arrived(record) {
            failures.push(format!("{name} is late"));
        }
    }

    // Catch-up starts with the newest entries of each class, so only a push keeps ordinary changes in order.
    if path == Path::Push {
        let outranks_comments = matches!(backlog, Backlog::Flash | Backlog::Priority);
        if outranks_comments && mesh.has_arrived(commented) {
            failures.push("an ordinary comment is early".to_owned());
        }
        if mesh.has_arrived(content) {
            failures.push("a file is early".to_owned());
        }
    }

    (mesh.world, failures)
}

/// Checks the cells of one backlog: every path, sealed and unsealed, and one of the two through a relay.
fn assert_overtaken(backlog: Backlog, sealing_with_relay: Sealing) {
    let meshes = [
        (2, Sealing::Unsealed),
        (2, Sealing::Sealed),
        (3, sealing_with_relay),
    ];

    let mut failures = Vec::new();
    for seed in seeds(901, 1) {
        for path in [Path::Push, Path::CatchUp, Path::PushDuringCatchUp] {
            for (nodes, sealing) in meshes {
                let setup = Setup {
                    topology: Topology::Line,
                    ..Setup::new(seed, nodes)
                };
                let (mut world, found) = run_cell(setup, backlog, path, sealing);
                let cell = format!("seed {seed}, {path:?}, {sealing:?}, {nodes} nodes");
                failures.extend(found.iter().map(|failure| format!("{cell}: {failure}")));

                world.converge(TRANSFER_MS_MAX);
            }
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn urgent_changes_overtake_older_flash_alerts() {
    assert_overtaken(Backlog::Flash, Sealing::Unsealed);
}

#[test]
fn urgent_changes_overtake_priority_alerts() {
    assert_overtaken(Backlog::Priority, Sealing::Sealed);
}

#[test]
fn urgent_changes_overtake_routine_alerts() {
    assert_overtaken(Backlog::Routine, Sealing::Unsealed);
}

#[test]
fn urgent_changes_overtake_feed_items() {
    assert_overtaken(Backlog::Bulk, Sealing::Sealed);
}
