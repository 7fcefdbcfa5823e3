//! Tests of one core on a simulated disk, and their fixture.

mod catch_up;
mod confidentiality;
mod durability;
mod labels;
mod large_alerts;
mod other_members;
mod priority;
mod quota;
mod source_updates;

use std::path::Path;

use vatra_projection::incarnations;
use vatra_projection::testing::{self, LT, ProjectorFixture, UA};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::Charter;
use vatra_protocol::pack::Packer;
use vatra_protocol::{Head, Incarnation, Sha256};
use vatra_schema::Change;
use vatra_schema::change::{Create, record_id};
use vatra_schema::draft::{AlertDraft, AlertPatch};
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::NoFormats;
use vatra_store::{Fence, FenceMark, FenceState, Health, MemoryDisk, ReadOnlyReason, Store};

use super::boot::CoreConfig;
use super::local::{LocalError, WriteResult};
use super::*;
use crate::boot::FirstStart;

/// A core that the test drives round by round with a simulated clock.
struct Fixture {
    core: NodeCore,
    ms: u64,
    calls: u64,
    results: BTreeMap<u64, Vec<LocalResult>>,
    /// The outputs of the last round, except for the results of calls.
    outputs: Vec<Output>,
    /// The options of the next calls.
    options: CallOptions,
    disk: MemoryDisk,
    /// The directory of the fence.
    dir: tempfile::TempDir,
}

fn load_fence(dir: &Path) -> Fence {
    Fence::load(&dir.join("fence")).expect("fence loads")
}

/// Returns a charter of LT and UA, whose sealing secrets are `[LT; 32]` and `[UA; 32]`.
fn charter() -> Charter {
    let mut epoch = testing::founding_charter().current().clone();
    for (member, seed) in epoch.members.iter_mut().zip([LT, UA]) {
        member.sealing = vatra_seal::public_key(&[seed; 32]);
    }
    Charter::from_first_epoch(testing::sign_by_both(epoch)).expect("both members have signed")
}

/// Starts the core of UA's node on the store on `disk`.
fn open(disk: &MemoryDisk, fence: Fence, now: Now) -> NodeCore {
    let store = Store::open_memory(disk).expect("store opens");

    let descriptor = testing::log_row(UA, Head::EMPTY).descriptor;
    let config = CoreConfig {
        formats: &NoFormats,
        first_start: FirstStart::OfMember,
        secret: testing::secret(UA),
        certificate: SignedCertificate::decode(&descriptor.certificate)
            .expect("certificate is valid"),
        charter: charter(),
        certificates: Vec::new(),
        software: "test".to_owned(),
        seed: Sha256::digest(now.mono.0.to_be_bytes()),
        sealing: SealingConfig::default(),
        crash_marker: Box::default(),
        disk_observer: Arc::new(()),
        metrics: Arc::default(),
    };
    let (core, _) = NodeCore::start(store, fence, config, now).expect("core starts");
    core
}

impl Fixture {
    fn new() -> Fixture {
        let disk = MemoryDisk::new();
        let dir = tempfile::tempdir().expect("temporary directory is created");
        let now = Now {
            mono: MonoMs(0),
            wall: WallMs(1_764_000_000_000),
        };
        Fixture {
            core: open(&disk, load_fence(dir.path()), now),
            ms: 0,
            calls: 0,
            results: BTreeMap::new(),
            outputs: Vec::new(),
            options: CallOptions::with_clearance(Tlp::Red),
            disk,
            dir,
        }
    }

    /// Stops the core, and starts it with the fence that `prepare` returns for the node directory.
    fn restart(self, prepare: impl FnOnce(&Path) -> Fence) -> Fixture {
        let now = self.now();
        drop(self.core);

        let fence = prepare(self.dir.path());
        Fixture {
            core: open(&self.disk, fence, now),
            ..self
        }
    }

    fn now(&self) -> Now {
        Now {
            mono: MonoMs(self.ms),
            wall: WallMs(1_764_000_000_000 + self.ms),
        }
    }

    /// Runs one round with a call and returns the call's identifier.
    fn submit(&mut self, ops: Vec<LocalOp>) -> u64 {
        self.ms += 10;
        self.calls += 1;

        let call = CoreInput::Call {
            call: self.calls,
            ops,
            options: self.options.clone(),
        };
        self.outputs.clear();
        for output in self.core.round(self.now(), [call]) {
            if let Output::CallCompleted { call, results } = output {
                self.results.insert(call, results);
            } else {
                self.outputs.push(output);
            }
        }

        self.calls
    }

    /// Runs one round with a call and returns its results, if the call completed in that round.
    fn round(&mut self, ops: Vec<LocalOp>) -> Option<Vec<LocalResult>> {
        let call = self.submit(ops);
        self.results.remove(&call)
    }

    /// Runs one round with one operation and returns its result.
    fn write(&mut self, op: LocalOp) -> LocalResult {
        self.round(vec![op]).expect("call completes").remove(0)
    }

    /// Runs one round with the first entry of LT, which has `changes`.
    fn import(&mut self, changes: &[Change]) -> ImportResult {
        let descriptor = testing::log_row(LT, Head::EMPTY).descriptor;
        let log = self.core.replica.trust().check_log(descriptor);
        let import = CoreInput::Import {
            import: 1,
            logs: vec![log.expect("LT is a member")],
            entries: vec![ProjectorFixture::new().entry(LT, changes)],
        };

        match self.core.round(self.now(), [import]).pop() {
            Some(Output::Imported { result, .. }) => result,
            other => panic!("expected the result of the import, found {other:?}"),
        }
    }

    /// Advances the clock past any retry interval, and runs an empty round.
    fn wait_for_retry(&mut self) {
        self.ms += 60_000;
        self.round(Vec::new());
    }

    /// Returns the entries that the last round has stored.
    fn stored_entries(&self) -> Vec<Arc<CheckedEntry>> {
        let mut entries = Vec::new();
        for output in &self.outputs {
            if let Output::Stored(batch) = output {
                entries.extend_from_slice(&batch.entries);
            }
        }
        entries
    }

    fn is_visible(&self, record: RecordId) -> bool {
        let views = self.core.views();
        let snapshot = views.reader.snapshot().expect("readable");
        views.view(&snapshot, record).expect("readable").is_some()
    }
}

/// Returns an operation that creates a minor alert in an entry of `class`.
fn alert(number: u32, class: Class) -> LocalOp {
    LocalOp::Create {
        create: Box::new(testing::create(number)),
        parts: Vec::new(),
        class,
    }
}

/// Returns the ID of an alert of LT, and the change that creates it.
fn alert_of_lt() -> (RecordId, Change) {
    let owner = testing::member(LT);
    let create = Create {
        writers: vec![owner],
        ..testing::create(0)
    };
    (record_id(owner, &create), Change::Create(create))
}

fn erase(record: RecordId, reason: &str) -> LocalOp {
    LocalOp::Erase {
        record,
        reason: reason.to_owned(),
    }
}

fn draft(title: &str) -> LocalOp {
    let json = format!(
        r#"{{"kind":"outage","title":"{title}","severity":"moderate","sectors":["energy"],"tlp":"green"}}"#
    );
    let draft = AlertDraft::from_json(json.as_bytes()).expect("draft is valid");
    let class = draft.class();
    let mut nonce = [0; 16];
    let bytes = title.as_bytes();
    nonce[..bytes.len().min(16)].copy_from_slice(&bytes[..bytes.len().min(16)]);

    let create = draft
        .into_create("UA".parse().expect("member code is valid"), nonce)
        .expect("draft fits in one change");
    LocalOp::Create {
        create: Box::new(create),
        parts: Vec::new(),
        class,
    }
}

fn patch(record: RecordId, title: &str) -> LocalOp {
    set_field(record, "title", title)
}

fn set_field(record: RecordId, field: &str, value: &str) -> LocalOp {
    let patch = AlertPatch::from_json(format!(r#"{{"{field}":"{value}"}}"#).as_bytes())
        .expect("patch is valid");
    LocalOp::PatchAlert {
        record,
        patch: Box::new(patch),
    }
}

#[test]
fn alert_with_newer_content_can_be_edited_but_not_readdressed() {
    let mut fixture = Fixture::new();
    let mut op = draft("one");
    let LocalOp::Create { create, .. } = &mut op else {
        unreachable!("a draft is a create");
    };
    create.ops.push(vatra_schema::Op::Unknown { code: 9 });
    let record = op.record("UA".parse().expect("member code is valid"));

    for op in [op, patch(record, "two")] {
        let results = fixture.round(vec![op]).expect("call completes");
        assert!(results[0].is_ok(), "{results:?}");
    }

    let request = ReaddressParams {
        audience: None,
        tlp: Some(Tlp::Clear),
        reason: None,
        is_dry_run: false,
    };
    let results = fixture.round(vec![LocalOp::Readdress { record, request }]);
    assert_eq!(results, Some(vec![Err(LocalError::NewerThanNode)]));
}

#[test]
fn rejected_publication_does_not_block_later_ones() {
    let mut fixture = Fixture::new();
    let set_writable =
        |fixture: &mut Fixture, writable| fixture.core.replica.set_writable(writable);
    set_writable(&mut fixture, false);

    let rejected = fixture.round(vec![draft("one")]).expect("call completes");
    assert!(
        matches!(rejected[..], [Err(LocalError::NotStored)]),
        "{rejected:?}"
    );

    set_writable(&mut fixture, true);
    let accepted = fixture
        .round(vec![draft("one")])
        .expect("call completes in the next round");
    assert!(
        matches!(accepted[..], [Ok(WriteResult { created: true, .. })]),
        "{accepted:?}"
    );
}

#[test]
fn nothing_is_signed_until_fence_has_recorded_the_start() {
    let mut fixture = Fixture::new().restart(|dir| {
        Fence::load(&dir.join("missing/fence")).expect("a missing fence file loads as absent")
    });

    let rejected = fixture.round(vec![draft("one")]).expect("call completes");
    assert!(
        matches!(rejected[0], Err(LocalError::StoreReadOnly(_))),
        "{rejected:?}"
    );
    assert_eq!(fixture.core.replica.next_seq(), Seq(0));
    assert_ne!(fixture.core.health(), Health::Writable);

    // The retry must record the incarnation that is current by then.
    let replica = &mut fixture.core.replica;
    replica.abandon_own_logs(vatra_replica::IncarnationReason::Corrupt, &mut Vec::new());
    let mark = FenceMark {
        incarnation: replica.incarnation(),
        starts: 2,
    };
    fixture.round(Vec::new());

    std::fs::create_dir(fixture.dir.path().join("missing")).expect("directory is created");
    fixture.ms += 60_000;
    fixture.round(Vec::new());
    assert_eq!(fixture.core.health(), Health::Writable);
    assert_eq!(*fixture.core.disk.fence.state(), FenceState::Valid(mark));

    let accepted = fixture.round(vec![draft("one")]).expect("call completes");
    assert!(accepted[0].is_ok(), "{accepted:?}");
}

#[test]
fn incarnation_opened_at_runtime_survives_restart_without_writes() {
    let mut fixture = Fixture::new();
    fixture.round(vec![draft("one")]).expect("call completes");
    fixture
        .core
        .replica
        .abandon_own_logs(vatra_replica::IncarnationReason::Corrupt, &mut Vec::new());
    fixture.round(Vec::new());

    let incarnation = fixture.core.replica.incarnation();
    let mark = FenceMark {
        incarnation,
        starts: 1,
    };
    assert_eq!(*fixture.core.disk.fence.state(), FenceState::Valid(mark));

    let Fixture { core, .. } = fixture.restart(load_fence);
    assert_eq!(core.replica.incarnation(), incarnation);
    assert_eq!(core.projector.incarnation.boot, 2);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test damages the fence file")]
fn store_that_does_not_match_its_fence_starts_a_new_incarnation() {
    type Damage = fn(&Path, Incarnation);
    fn record_start(dir: &Path, incarnation: Incarnation, starts: u64) {
        load_fence(dir)
            .record_start(incarnation, starts)
            .expect("fence is written");
    }

    let cases: [(&str, Damage); 4] = [
        ("an older copy", |dir, own| record_start(dir, own, 2)),
        ("another incarnation", |dir, own| {
            record_start(dir, Incarnation(own.0 + 1), 1)
        }),
        ("no fence file", |dir, _| {
            std::fs::remove_file(dir.join("fence")).expect("fence exists")
        }),
        ("is corrupt", |dir, _| {
            std::fs::write(dir.join("fence"), "").expect("fence is written")
        }),
    ];
    for (expected, damage) in cases {
        let mut fixture = Fixture::new();
        fixture.round(vec![draft("one")]).expect("call completes");
        let before = fixture.core.replica.incarnation();
        damage(fixture.dir.path(), before);

        // The second start finds a matching fence, and must go on recovering.
        let Fixture { core, .. } = fixture.restart(load_fence).restart(load_fence);
        assert_ne!(core.replica.incarnation(), before, "{expected}");
        assert!(core.backlog.recovery.current.is_recovering, "{expected}");

        let mut all = incarnations::read(&core.views().reader).expect("store is readable");
        let reason = all.pop().and_then(|latest| latest.reason);
        assert!(reason.is_some_and(|it| it.contains(expected)), "{expected}");
    }
}

#[test]
fn failed_commit_is_rolled_back_and_not_reported_as_stored() {
    let mut fixture = Fixture::new();
    fixture.round(vec![draft("one")]).expect("call completes");
    let next_seq = fixture.core.replica.next_seq();

    // A round would notice the fault first, and refuse the change before it is signed.
    let now = fixture.now();
    let publish = vatra_replica::Input::Publish {
        token: u64::MAX,
        readers: None,
        class: vatra_protocol::Class::Flash,
        changes: vec![vec![0]],
    };
    fixture.core.replica.handle(now, publish, &mut Vec::new());
    fixture.disk.set_fault(Some(ReadOnlyReason::Full));
    fixture.core.write_batch(now, Vec::new());

    let is_stored = |output: &Output| matches!(output, Output::Stored(_));
    assert!(!fixture.core.outputs.iter().any(is_stored));
    assert_eq!(fixture.core.replica.next_seq(), next_seq);
}

#[test]
fn operations_on_one_record_are_serialised_in_order() {
    let mut fixture = Fixture::new();
    let first = fixture.submit(vec![draft("one"), draft("one"), draft("two"), draft("one")]);
    assert!(
        fixture.results.is_empty(),
        "the duplicate creates must wait for the first"
    );
    let empty = fixture.round(Vec::new()).expect("call completes");
    assert!(empty.is_empty());
    let same = fixture
        .results
        .remove(&first)
        .expect("call completes in the second round");
    let created: Vec<bool> = same
        .iter()
        .map(|result| result.as_ref().expect("operation succeeds").created)
        .collect();
    assert_eq!(created, [true, false, true, false]);

    let record = same[0].as_ref().expect("operation succeeds").record;
    let patches = fixture.submit(["a", "b", "c"].map(|title| patch(record, title)).to_vec());
    for _ in 0..2 {
        assert!(!fixture.results.contains_key(&patches));
        fixture.round(Vec::new());
    }

    let patches = fixture
        .results
        .remove(&patches)
        .expect("call completes in the third round");
    assert!(
        patches
            .iter()
            .all(|result| result.as_ref().is_ok_and(|written| written.changed)),
        "{patches:?}"
    );

    let snapshot = fixture
        .core
        .projector
        .views
        .reader
        .snapshot()
        .expect("readable");
    let view = fixture
        .core
        .projector
        .views
        .view(&snapshot, record)
        .expect("readable")
        .expect("known");
    let json = String::from_utf8(view.canonical_bytes()).expect("JSON");
    assert!(
        json.contains(r#""title":"c""#) && !json.contains(r#""conflicts":{"title""#),
        "{json}"
    );
}

#[test]
fn entry_suppressed_by_other_version_is_retried() {
    let mut fixture = Fixture::new();
    let results = fixture
        .round(vec![draft("one"), draft("two")])
        .expect("call completes");
    let written = results[0].as_ref().expect("operation succeeds");

    // Build a suppression row as written by an earlier version that crashed on the entry.
    let suppression_row = |reason: &str, version: &str| {
        let mut row = vec![u8::try_from(reason.len()).expect("short")];
        let at = WallMs(1);
        row.extend_from_slice(reason.as_bytes());
        row.extend_from_slice(&vatra_protocol::codec::encode(&at));
        row.extend_from_slice(&vatra_protocol::codec::encode(&version.to_owned()));
        row
    };

    let key = vatra_projection::suppression::key(
        written.log,
        written.seq,
        vatra_projection::suppression::WHOLE_ENTRY,
    );
    let index = vec![(key.clone(), Some(suppression_row("crashed", "0.0.0")))];
    fixture
        .core
        .disk
        .store
        .commit(&vatra_store::Commit {
            index,
            ..vatra_store::Commit::default()
        })
        .expect("commit succeeds");

    let snapshot = fixture
        .core
        .projector
        .views
        .reader
        .snapshot()
        .expect("readable");
    let suppressions =
        Suppressions::load(&snapshot, &fixture.core.projector.views.origins).expect("readable");
    let location = vatra_projection::pending::ChangeLocation {
        log: written.log,
        seq: written.seq,
        index: u16::MAX,
    };
    assert_eq!(suppressions.take_retries(), [location]);

    let before = (
        fixture.core.projector.state,
        fixture.core.disk.next_position(),
    );
    let mut packer = Packer::new();
    fixture
        .core
        .retry_entry(fixture.now(), &mut packer, location)
        .expect("the entry is stored");
    assert_eq!(
        (
            fixture.core.projector.state,
            fixture.core.disk.next_position()
        ),
        before,
        "retrying an applied entry must change nothing"
    );

    let snapshot = fixture
        .core
        .projector
        .views
        .reader
        .snapshot()
        .expect("readable");
    assert_eq!(snapshot.index(&key).expect("readable"), None);
}
