//! Test fixture: a store, its projector and two writing members. Also used by the tests of dependent crates.
#![allow(missing_docs, reason = "test-only module with self-explanatory names")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, Revocation, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{
    ChangeId, CheckedEntry, Class, Entry, EntryDraft, EntryHash, Head, Hlc, Incarnation, LogId,
    MemberCode, Position, Realm, RecordId, Secret, Seq, WallMs,
};
use vatra_replica::{Batch, LogRow};
use vatra_schema::change::{Create, Edit, IdSeed, Initiator, RecordKind, Seen};
use vatra_schema::foreign::NoFormats;
use vatra_schema::view::{AlertView, Summary, View};
use vatra_schema::{Change, Op, SectionId, Value};
use vatra_store::{Commit, EntryRow, MemoryDisk, PAGE_ROWS_MAX, Store};
use vatra_stream::{EventType, StoredEvent};

use crate::metrics::ProjectorMetrics;
use crate::origins::Origins;
use crate::pending;
use crate::projector::Projector;
use crate::rows::{IncarnationRow, StateRow};
use crate::suppression::{Reason, Suppressions};
use crate::views::Views;

/// A store and its projector, with the log heads of two writing members.
pub struct ProjectorFixture {
    pub store: Store,
    pub projector: Projector,
    pub batches: u64,
    pub heads: BTreeMap<u8, (u64, EntryHash)>,
}

pub const UA: u8 = 1;
pub const LT: u8 = 2;

pub fn member(writer: u8) -> MemberCode {
    if writer == UA { "UA" } else { "LT" }
        .parse()
        .expect("member code should be valid")
}

pub fn secret(writer: u8) -> Secret {
    Secret::from_seed(&[writer; 32])
}

pub fn log_of(writer: u8) -> LogId {
    LogId::derive(member(writer), &secret(writer).node_key(), Incarnation(1))
}

pub fn log_row(writer: u8, head: Head) -> LogRow {
    let certificate = NodeCertificate {
        member: member(writer),
        site: "site".into(),
        node: format!("node-{writer}"),
        key: secret(writer).node_key(),
        not_before: WallMs(0),
        serial: 1,
        is_relay: false,
    };
    let signed: SignedCertificate = certificate
        .sign(&Secret::from_seed(&[90 + writer; 32]))
        .expect("certificate should be valid");
    let descriptor = LogDescriptor {
        certificate: signed.encode().into(),
        incarnation: Incarnation(1),
    };
    LogRow { descriptor, head }
}

pub fn projector(store: &Store, state: StateRow) -> Projector {
    let origins = Arc::new(Origins::default());
    origins.add(
        [UA, LT]
            .map(|writer| (log_of(writer), log_row(writer, Head::EMPTY)))
            .iter()
            .map(|(l, r)| (l, r)),
    );

    let views = Arc::new(Views::new(store.reader(), origins, &NoFormats));
    let incarnation = IncarnationRow {
        number: Incarnation(1),
        opened: WallMs(1),
        boot: 1,
    };

    let snapshot = store
        .reader()
        .snapshot()
        .expect("in-memory store should not fail");
    let suppressions =
        Arc::new(Suppressions::load(&snapshot, &views.origins).expect("store should be readable"));
    let backlog = pending::load_backlog(&snapshot).expect("store should be readable");
    let mut projector = Projector::new(
        views,
        ProjectorMetrics::default(),
        suppressions,
        state,
        incarnation,
    );
    projector.backlog = backlog;
    projector
}

impl Default for ProjectorFixture {
    fn default() -> ProjectorFixture {
        ProjectorFixture::on(
            Store::open_memory(&MemoryDisk::new()).expect("in-memory store should not fail"),
        )
    }
}

impl ProjectorFixture {
    pub fn new() -> ProjectorFixture {
        ProjectorFixture::default()
    }

    pub fn on(store: Store) -> ProjectorFixture {
        let projector = projector(&store, StateRow::default());
        ProjectorFixture {
            store,
            projector,
            batches: 0,
            heads: BTreeMap::new(),
        }
    }

    pub fn entry(&mut self, writer: u8, changes: &[Change]) -> Arc<CheckedEntry> {
        let (seq, prev) = self
            .heads
            .get(&writer)
            .copied()
            .unwrap_or((0, EntryHash::ZERO));
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: log_of(writer),
            seq: Seq(seq),
            prev,
            hlc: Hlc((1_000 + seq) << 16),
            class: Class::Routine,
            key: None,
        };

        let changes = changes.iter().map(Change::encode).collect();
        let entry =
            Entry::sign(&draft, changes, &secret(writer)).expect("input should be within limits");
        self.heads.insert(writer, (seq + 1, entry.hash()));
        Arc::new(entry)
    }

    /// Projects and commits `entries`. Returns the events and the number of commits.
    pub fn ingest(
        &mut self,
        entries: Vec<Arc<CheckedEntry>>,
    ) -> (Vec<(EventType, RecordId)>, usize) {
        self.ingest_with_repairs(entries, BTreeSet::new())
    }

    /// Like `ingest`, but treats the entries in `repaired` as replacements for unreadable ones.
    pub fn ingest_with_repairs(
        &mut self,
        entries: Vec<Arc<CheckedEntry>>,
        repaired: BTreeSet<EntryHash>,
    ) -> (Vec<(EventType, RecordId)>, usize) {
        self.batches += 1;
        let logs = [UA, LT].map(|writer| {
            let (height, head) = self
                .heads
                .get(&writer)
                .copied()
                .unwrap_or((0, EntryHash::ZERO));
            (log_of(writer), log_row(writer, Head { height, head }))
        });
        let batch = Batch {
            id: self.batches,
            entries,
            repaired,
            logs: logs.to_vec(),
            ..Batch::default()
        };

        let mut events = Vec::new();
        let mut commits = 0;
        let mut next = 0;
        while next < batch.entries.len() {
            let end = self.store.next_position();
            let chunk = self
                .projector
                .project(&batch, next, secret(UA).node_key(), end, NOW)
                .expect("projection should succeed");
            self.store
                .commit(&chunk.commit)
                .expect("commit should succeed");
            self.projector.after_commit(&chunk);
            assert!(chunk.next_entry > next, "every chunk must consume an entry");

            next = chunk.next_entry;
            commits += 1;
            events.extend(
                chunk
                    .events
                    .iter()
                    .map(|event| (event.event_type, event.record)),
            );
        }

        (events, commits)
    }

    /// Corrupts UA's first entry and restarts the projector, which clears the entry cache.
    pub fn corrupt_first_ua_entry(&mut self) {
        let row = EntryRow {
            log: log_of(UA),
            seq: Seq(0),
            bytes: b"damaged".to_vec(),
        };
        self.store
            .commit(&Commit {
                entries: vec![row],
                ..Commit::default()
            })
            .expect("commit should succeed");
        self.projector = projector(&self.store, self.projector.state);
    }

    /// Applies `charter` and runs all follow-up work. Returns the events.
    pub fn ingest_charter(&mut self, charter: &Charter) -> Vec<StoredEvent> {
        let batch = Batch {
            charter: Some(charter.encode()),
            ..Batch::default()
        };
        let mut emitted = self.commit_chunk(&batch);
        emitted.extend(self.finish());
        emitted
    }

    pub fn commit_chunk(&mut self, batch: &Batch) -> Vec<StoredEvent> {
        let chunk = self
            .projector
            .project(
                batch,
                0,
                secret(UA).node_key(),
                self.store.next_position(),
                NOW,
            )
            .expect("projection should succeed");
        self.store
            .commit(&chunk.commit)
            .expect("commit should succeed");
        self.projector.after_commit(&chunk);
        chunk.events
    }

    /// Commits background work until none remains. Returns the events.
    pub fn finish(&mut self) -> Vec<StoredEvent> {
        let mut emitted = Vec::new();
        for round in 0.. {
            assert!(round < 1_000, "background work must terminate");
            if !self.projector.has_work() {
                break;
            }
            emitted.extend(self.commit_chunk(&Batch::default()));
        }
        emitted
    }

    /// Simulates a restart by recreating the projector from the store.
    pub fn restart(&mut self, charter: &Charter) {
        self.projector = projector(&self.store, self.projector.state);
        let snapshot = self
            .store
            .reader()
            .snapshot()
            .expect("in-memory store should not fail");
        self.projector
            .apply_charter(charter, &snapshot)
            .expect("store should be readable");
    }

    /// Corrupts `entry` and restarts the projector, which clears the entry cache.
    pub fn corrupt_entry(&mut self, stored: LogId, entry: &CheckedEntry) {
        let row = EntryRow {
            log: stored,
            seq: entry.header().seq,
            bytes: b"damaged".to_vec(),
        };
        self.store
            .commit(&Commit {
                entries: vec![row],
                ..Commit::default()
            })
            .expect("commit should succeed");
        self.projector = projector(&self.store, self.projector.state);
    }
    /// Commits one chunk of the backlog. Returns the number of events.
    pub fn process_backlog(&mut self) -> usize {
        let batch = Batch::default();
        let chunk = self
            .projector
            .project(
                &batch,
                0,
                secret(UA).node_key(),
                self.store.next_position(),
                NOW,
            )
            .expect("projection should succeed");
        self.store
            .commit(&chunk.commit)
            .expect("commit should succeed");
        self.projector.after_commit(&chunk);
        chunk.events.len()
    }

    pub fn publish(&mut self, writer: u8, change: Change) -> Vec<EventType> {
        let entry = self.entry(writer, &[change]);
        self.ingest(vec![entry])
            .0
            .into_iter()
            .map(|(event_type, _)| event_type)
            .collect()
    }

    pub fn view(&self, record: RecordId) -> Option<View> {
        self.projector
            .views
            .view(
                &self
                    .store
                    .reader()
                    .snapshot()
                    .expect("in-memory store should not fail"),
                record,
            )
            .expect("store should be readable")
    }

    pub fn alert(&self, record: RecordId) -> AlertView {
        match self.view(record) {
            Some(View::Alert(alert)) => *alert,
            other => panic!("expected an alert, found {other:?}"),
        }
    }

    pub fn history_len(&self, record: RecordId) -> usize {
        let snapshot = self
            .store
            .reader()
            .snapshot()
            .expect("in-memory store should not fail");
        snapshot
            .history(record, Position(0), PAGE_ROWS_MAX)
            .expect("store should be readable")
            .len()
    }

    /// Returns the index in its entry and the reason of each suppressed change.
    pub fn suppressed(&self) -> Vec<(u16, Reason)> {
        self.projector
            .suppressions
            .newest()
            .iter()
            .map(|change| (change.index, change.reason))
            .collect()
    }

    pub fn pending_count(&self, record: RecordId) -> usize {
        let snapshot = self
            .store
            .reader()
            .snapshot()
            .expect("in-memory store should not fail");
        pending::locations(&snapshot, record)
            .expect("store should be readable")
            .len()
    }
}

pub fn text(field: &str, text: &str) -> Op {
    Op::Set {
        field: field.into(),
        value: Value::Text(text.into()),
    }
}

pub fn create(number: u32) -> Create {
    let mut nonce = [0; 16];
    nonce[..4].copy_from_slice(&number.to_be_bytes());

    let ops = vec![
        text("kind", "outage"),
        text("title", "t"),
        text("severity", "minor"),
        text("tlp", "green"),
    ];
    Create {
        kind: RecordKind::Alert,
        writers: vec![member(UA)],
        id_seed: IdSeed::Nonce(nonce),
        ops,
        initiator: Initiator::Person,
        audience: None,
    }
}

/// Returns the summary of an open alert that is labelled green.
pub fn summary() -> Summary {
    let batch = batch_from_another_node(create(1));
    let created = ProjectorFixture::new().commit_chunk(&batch).remove(0);
    created.summary.expect("the alert should be visible")
}

pub fn edit(record: RecordId, section: SectionId, deps: Vec<ChangeId>, op: Op) -> Change {
    Change::Edit(Edit {
        record,
        section,
        deps,
        ops: vec![op],
        initiator: Initiator::Person,
        seen: Seen::default(),
        stamp: None,
        audience: None,
    })
}

pub fn response_edit(record: RecordId, note: &str) -> Change {
    edit(
        record,
        SectionId::Response(member(LT)),
        Vec::new(),
        text("note", note),
    )
}

/// Returns a charter that admits both writers.
pub fn founding_charter() -> Charter {
    charter_with(Vec::new())
}

/// Returns a charter that revokes the key of `writer` after the entry `last`, or entirely if `last` is `None`.
pub fn revoking_charter(writer: u8, last: Option<&CheckedEntry>) -> Charter {
    let last_valid = last.map(|last| (log_of(writer), last.header().seq, last.hash()));
    charter_with(vec![Revocation {
        name: String::new(),
        only_of: None,
        key: secret(writer).node_key(),
        cutoff: last_valid.into_iter().collect(),
    }])
}

fn charter_with(revocations: Vec<Revocation>) -> Charter {
    let listed = |writer: u8| CharterMember {
        code: member(writer),
        name: "Centre".into(),
        role: MemberRole::Member,
        root: root(writer).root_key(),
        sealing: SealingPublicKey::new([writer; _]),
        addresses: vec![],
    };
    let epoch = CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "test".into(),
        members: vec![listed(LT), listed(UA)],
        revocations,
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    };
    Charter::from_first_epoch(sign_by_both(epoch)).expect("both members should have signed")
}

pub fn sign_by_both(epoch: CharterEpoch) -> SignedEpoch {
    let mut signed = SignedEpoch::draft(epoch).expect("epoch should be valid");
    for writer in [UA, LT] {
        signed.sign(&root(writer));
    }
    signed
}

pub fn root(writer: u8) -> Secret {
    Secret::from_seed(&[90 + writer; 32])
}

pub fn id_of(entry: &CheckedEntry) -> ChangeId {
    ChangeId::derive(&entry.hash(), 0)
}

pub fn title_edit(record: RecordId, deps: Vec<ChangeId>, title: &str) -> Change {
    edit(record, SectionId::Core, deps, text("title", title))
}

/// Returns a batch in which a replacement node of UA creates a record.
pub fn batch_from_another_node(named: Create) -> Batch {
    let log = LogId([0x77; 16]);
    let draft = EntryDraft {
        realm: Realm::OPS,
        log,
        seq: Seq(0),
        prev: EntryHash::ZERO,
        hlc: Hlc(9_000 << 16),
        class: Class::Routine,
        key: None,
    };

    let entry = Entry::sign(&draft, vec![Change::Create(named).encode()], &secret(33))
        .expect("input should be within limits");
    let certificate = NodeCertificate {
        member: member(UA),
        site: "site".into(),
        node: "node-33".into(),
        key: secret(33).node_key(),
        not_before: WallMs(0),
        serial: 1,
        is_relay: false,
    };

    let signed = certificate
        .sign(&Secret::from_seed(&[91; 32]))
        .expect("certificate should be valid");
    let mut row = log_row(
        UA,
        Head {
            height: 1,
            head: entry.hash(),
        },
    );
    row.descriptor.certificate = signed.encode().into();

    Batch {
        entries: vec![Arc::new(entry)],
        logs: vec![(log, row)],
        ..Batch::default()
    }
}

/// The wall-clock time at which the fixture stores its entries.
pub const NOW: WallMs = WallMs(1_798_000_000_000);
