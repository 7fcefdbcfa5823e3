//! Tests of bundle export and import on a single node, bypassing the HTTP API.

mod revoked;

use std::path::Path;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use vatra_bundle::{
    BundleItem, BundleReader, BundleWriter, LogRange, Manifest, ReadLimits, Receipt, SignedReceipt,
};
use vatra_config::keys::{Key, KeyKind};
use vatra_config::testing::root_key;
use vatra_core::local::LocalOp;
use vatra_protocol::charter::{Cutoff, Revocation, SignedEpoch};
use vatra_protocol::limits::AHEAD_ENTRIES_MAX;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{
    Class, Entry, EntryDraft, EntryHash, Frontier, Head, Hlc, Incarnation, Position, Realm, Seq,
    WallMs,
};
use vatra_replica::Input;
use vatra_schema::Change;
use vatra_schema::draft::AlertDraft;

use super::*;
use crate::bundles::{BundleRequest, BundleUpload};
use crate::tests::{call, draft, lab_directory, start, wait_until};
use crate::threads::driver::DriverInput;
use crate::threads::mailbox::{Urgency, Weight};
use crate::threads::node_runtime::NodeRuntime;

/// A running UA node, plus the configuration of LT's node for signing test data.
struct Fixture {
    node: NodeRuntime,
    bundles: Arc<Bundles>,
    lt: NodeConfig,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Fixture {
        let dir = lab_directory();
        let config = |name: &str| {
            NodeConfig::load(&dir.path().join(name)).expect("lab node configuration loads")
        };
        let node = start(&dir.path().join("lab/ua-1")).await;
        let bundles = Arc::new(Bundles::new(
            node.shared.clone(),
            watch::channel(Arc::new(config("lab/ua-1"))).1,
        ));
        Fixture {
            node,
            bundles,
            lt: config("lab/lt-1"),
            _dir: dir,
        }
    }

    /// Runs `work` on a blocking thread.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Bundles) -> T + Send + 'static,
    ) -> T {
        let bundles = self.bundles.clone();
        tokio::task::spawn_blocking(move || work(&bundles))
            .await
            .expect("task does not panic")
    }

    /// Exports a bundle and returns its entries in file order.
    async fn export(&self, since: Option<Vec<u8>>) -> Vec<Entry> {
        self.export_all(since).await.0
    }

    /// Exports a bundle and returns its entries and the number of fork proofs.
    async fn export_all(&self, since: Option<Vec<u8>>) -> (Vec<Entry>, usize) {
        let request = BundleRequest {
            since: since.map(Bytes::from),
            receiver: None,
        };

        let bundles = self.bundles.clone();
        let (sender, mut pieces) = mpsc::channel(4);
        let writing = tokio::task::spawn_blocking(move || {
            let plan = bundles
                .plan_export(&request)
                .expect("export request is valid");
            bundles.export(&plan, sender);
        });

        let mut file = Vec::new();
        while let Some(piece) = pieces.recv().await {
            file.extend(piece.expect("export succeeds"));
        }

        writing.await.expect("task does not panic");
        let limits = ReadLimits {
            inflated_bytes_max: 1 << 30,
        };
        let mut reader =
            BundleReader::open(file.as_slice(), None, limits).expect("bundle header is valid");
        let mut entries = Vec::new();
        let mut forks = 0;
        while let Some(part) = reader.next_item().expect("bundle is complete") {
            match part {
                BundleItem::Entries(chunk) => {
                    entries.extend(chunk.entries.into_iter().map(|entry| entry.entry().clone()))
                }
                BundleItem::Forks(proofs) => forks += proofs.len(),
                BundleItem::Optional { kind, .. } => panic!("unexpected section {kind}"),
            }
        }

        (entries, forks)
    }

    async fn import(
        &self,
        file: Vec<u8>,
    ) -> Result<vatra_api_types::BundleImportResult, ServiceError> {
        let (sender, pieces) = mpsc::channel(1);
        tokio::spawn(async move { sender.send(Ok(Bytes::from(file))).await });
        self.run_blocking(move |bundles| {
            bundles.import(BundleUpload { chunks: pieces }, &watch::Sender::new(None))
        })
        .await
    }

    /// Returns a frontier file for `frontier`, signed by LT's node.
    fn frontier_file(&self, frontier: Frontier) -> Vec<u8> {
        let receipt = Receipt {
            founding: self.lt.charter.founding_hash(),
            certificate: self.lt.certificate.encode(),
            issued: WallMs(0),
            frontier,
            import: None,
        };
        receipt.sign(&self.lt.key.secret())
    }
}

fn spool_is_removed(dir: &Path) -> bool {
    !dir.join(BUNDLE_SPOOL_FILE).exists()
}

fn seqs(entries: &[Entry]) -> Vec<u64> {
    let mut seqs: Vec<u64> = entries.iter().map(|entry| entry.header.seq.0).collect();
    seqs.sort_unstable();
    seqs
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_orders_by_urgency_and_omits_entries_in_receiver_frontier() {
    let fixture = Fixture::new().await;
    for number in 0..6 {
        let mut op = draft(&format!("alert {number}"));
        if let LocalOp::Create { class, .. } = &mut op {
            *class = Class::ALL[3 - number % 4];
        }
        call(&fixture.node, vec![op]).await;
    }
    let all = fixture.export(None).await;
    assert_eq!(
        seqs(&all),
        (0..7).collect::<Vec<_>>(),
        "expected the log's opening entry and six alerts"
    );
    let classes: Vec<Class> = all
        .iter()
        .map(|entry| entry.header.class.min(Class::Routine))
        .collect();
    assert!(classes.is_sorted(), "{classes:?}");

    let own = fixture
        .run_blocking(|bundles| bundles.receipt(None))
        .await
        .expect("receipt is signed");
    let frontier = SignedReceipt::open(&own)
        .expect("receipt is valid")
        .receipt()
        .frontier
        .clone();

    let request = BundleRequest {
        since: Some(own.into()),
        receiver: None,
    };
    let rejection = fixture
        .run_blocking(move |bundles| bundles.plan_export(&request).map(|_| ()))
        .await
        .expect_err("node's own receipt is rejected");
    assert!(
        rejection.detail.contains("signed by this node"),
        "{rejection:?}"
    );

    let hash = |seq: usize| {
        all.iter()
            .find(|entry| entry.header.seq.0 == seq as u64)
            .expect("entry was exported")
            .header
            .hash()
    };
    for (head, expected) in [
        (
            Head {
                height: 4,
                head: hash(3),
            },
            4..7,
        ),
        (
            Head {
                height: 7,
                head: hash(6),
            },
            7..7,
        ),
        (
            Head {
                height: 4,
                head: hash(2),
            },
            0..7,
        ),
        (
            Head {
                height: 7,
                head: EntryHash([1; 32]),
            },
            0..7,
        ),
        (
            Head {
                height: 9,
                head: EntryHash([1; 32]),
            },
            7..7,
        ),
        (Head::EMPTY, 0..7),
    ] {
        let file = fixture.frontier_file(Frontier([(all[0].header.log, head)].into()));
        assert_eq!(
            seqs(&fixture.export(Some(file)).await),
            expected.collect::<Vec<_>>(),
            "{head:?} of {frontier:?}"
        );
    }
    fixture.node.stop().await;
}

/// Builds a log of LT's node with one alert per entry. The first entry is routine and the others are flash.
fn log_of_lt(config: &NodeConfig, count: usize) -> (LogDescriptor, Vec<Entry>) {
    branch_of_lt(config, count, u64::MAX)
}

/// Like `log_of_lt`, but diverges from that log at sequence number `fork_seq`.
fn branch_of_lt(config: &NodeConfig, count: usize, fork_seq: u64) -> (LogDescriptor, Vec<Entry>) {
    let descriptor = LogDescriptor {
        certificate: config.certificate.encode().into(),
        incarnation: Incarnation(5),
    };

    let secret = config.key.secret();
    let log = config.certificate.certificate().log(descriptor.incarnation);
    let mut prev = EntryHash::ZERO;
    let mut entries = Vec::with_capacity(count);
    for seq in 0..count as u64 {
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&seq.to_le_bytes());
        nonce[8] = u8::from(seq >= fork_seq);

        let json = r#"{"kind":"outage","title":"dark","severity":"severe","sectors":["energy"],"tlp":"green"}"#;
        let alert = AlertDraft::from_json(json.as_bytes()).expect("draft is valid");
        let create = alert
            .into_create(config.member, nonce)
            .expect("draft fits in one change");
        let draft = EntryDraft {
            realm: Realm::OPS,
            log,
            seq: Seq(seq),
            prev,
            hlc: Hlc(seq),
            class: if seq == 0 {
                Class::Routine
            } else {
                Class::Flash
            },
            key: None,
        };

        let entry = Entry::sign(&draft, vec![Change::Create(create).encode()], &secret)
            .expect("entry is within limits");
        prev = entry.hash();
        entries.push(entry.into_entry());
    }

    (descriptor, entries)
}

/// Builds a bundle from LT's node that contains `entries` in the given order.
fn bundle_of_lt(config: &NodeConfig, descriptor: &LogDescriptor, entries: &[&Entry]) -> Vec<u8> {
    use vatra_protocol::Sha256;

    let charter = config.charter.encode();
    let range = LogRange {
        log: entries[0].header.log,
        from: 0,
        height: 0,
        head: EntryHash::ZERO,
    };
    let manifest = Manifest {
        founding: config.charter.founding_hash(),
        certificate: config.certificate.encode(),
        created: WallMs(0),
        charter_hash: Sha256::digest(&charter),
        software: "test".into(),
        receiver: None,
        logs: vec![range],
    };

    let secret = config.key.secret();
    let mut writer = BundleWriter::begin(Vec::new(), &secret, &manifest, &charter)
        .expect("manifest is within limits");
    for entry in entries {
        writer
            .add((*entry).clone(), descriptor)
            .expect("entry is within limits");
    }
    writer.finish().expect("writing to memory succeeds").0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_reports_entries_of_a_later_version_and_omits_them_from_the_receipt() {
    let fixture = Fixture::new().await;
    let (mut descriptor, entries) = log_of_lt(&fixture.lt, 3);

    // An item after the signature needs a later version.
    let mut certificate = [&descriptor.certificate[..], &[0]].concat();
    certificate[0] += 1;
    descriptor.certificate = certificate.into();

    let file = bundle_of_lt(&fixture.lt, &descriptor, &Vec::from_iter(&entries));
    let result = fixture.import(file).await.expect("bundle is valid");
    assert_eq!((result.entries, result.new, result.rejected), (3, 0, 3));

    let rejection = &result.reasons[0];
    assert_eq!(rejection.reason, "version");
    for part in [
        "entries of LT",
        "upgrade this node",
        "import the bundle again",
    ] {
        assert!(rejection.example.contains(part), "{rejection:?}");
    }

    let receipt = SignedReceipt::open(&result.receipt).expect("receipt is valid");
    let frontier = &receipt.receipt().frontier;
    assert!(!frontier.0.contains_key(&entries[0].header.log));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn import_retries_entries_over_gap_limit_after_gap_closes() {
    let fixture = Fixture::new().await;
    let count = AHEAD_ENTRIES_MAX + 40;
    let (descriptor, entries) = log_of_lt(&fixture.lt, count);

    // Put urgent entries first, as an exporter does, so that the first entry of the log comes last.
    let order: Vec<&Entry> = entries.iter().skip(1).chain([&entries[0]]).collect();
    let file = bundle_of_lt(&fixture.lt, &descriptor, &order);
    let intake = fixture.import(file).await.expect("bundle is valid");
    assert_eq!(intake.new, count as u64, "{:?}", intake.reasons);
    assert_eq!(intake.duplicate, 0, "{:?}", intake.reasons);
    assert_eq!(intake.rejected, 0, "{:?}", intake.reasons);

    let receipt = SignedReceipt::open(&intake.receipt).expect("receipt is valid");
    let head = Head {
        height: count as u64,
        head: entries[count - 1].header.hash(),
    };
    assert_eq!(
        receipt.receipt().frontier.head(&entries[0].header.log),
        head
    );
    assert!(spool_is_removed(
        fixture
            .bundles
            .spool
            .parent()
            .expect("spool path has a parent")
    ));

    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bundle_with_invalid_tail_imports_nothing() {
    let fixture = Fixture::new().await;
    let (descriptor, entries) = log_of_lt(&fixture.lt, 300);
    let mut forged = entries.clone();
    forged[299].signature = forged[0].signature;

    let file = bundle_of_lt(&fixture.lt, &descriptor, &forged.iter().collect::<Vec<_>>());
    let rejection = fixture
        .import(file)
        .await
        .expect_err("forged entry is rejected");
    assert!(
        rejection.detail.contains("entry 299") && rejection.detail.contains("nothing was changed"),
        "{rejection}"
    );
    assert!(
        fixture.export(None).await.is_empty(),
        "entries before the forged one were stored"
    );
    assert!(spool_is_removed(
        fixture
            .bundles
            .spool
            .parent()
            .expect("spool path has a parent")
    ));

    let good = bundle_of_lt(
        &fixture.lt,
        &descriptor,
        &entries.iter().collect::<Vec<_>>(),
    );
    assert_eq!(
        fixture
            .import(good[..good.len() - 1].to_vec())
            .await
            .expect_err("truncated bundle is rejected")
            .kind,
        ServiceErrorKind::Invalid
    );
    assert!(fixture.export(None).await.is_empty());
    assert_eq!(
        fixture.import(good).await.expect("bundle is valid").new,
        300
    );
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_includes_both_fork_branches_and_proof() {
    let fixture = Fixture::new().await;
    let (descriptor, one) = log_of_lt(&fixture.lt, 6);
    let (_, other) = branch_of_lt(&fixture.lt, 5, 3);
    let file = |entries: &[Entry]| {
        bundle_of_lt(
            &fixture.lt,
            &descriptor,
            &entries.iter().collect::<Vec<_>>(),
        )
    };
    assert_eq!(
        fixture
            .import(file(&one))
            .await
            .expect("bundle is valid")
            .new,
        6
    );

    // The second bundle contains a conflicting branch of the same log, as if two copies of LT's node had run
    // independently.
    let intake = fixture.import(file(&other)).await.expect("bundle is valid");
    assert_eq!(intake.entries, 5, "{:?}", intake.reasons);
    assert_eq!(intake.rejected, 0, "{:?}", intake.reasons);

    let again = fixture.import(file(&other)).await.expect("bundle is valid");
    assert_eq!(again.new, 0, "{:?}", again.reasons);
    assert_eq!(again.duplicate, 5, "{:?}", again.reasons);
    assert_eq!(again.rejected, 0, "{:?}", again.reasons);

    let (entries, forks) = fixture.export_all(None).await;
    let hashes = |entries: &mut dyn Iterator<Item = &Entry>| {
        entries
            .map(|entry| entry.header.hash())
            .collect::<std::collections::BTreeSet<_>>()
    };
    assert_eq!(
        hashes(&mut entries.iter()),
        hashes(&mut one.iter().chain(&other)),
        "both branches must be exported"
    );
    assert_eq!(forks, 1);

    let own = fixture
        .run_blocking(|bundles| bundles.receipt(None))
        .await
        .expect("receipt is signed");
    let same = SignedReceipt::open(&own)
        .expect("receipt is valid")
        .receipt()
        .frontier
        .clone();
    let (rest, forks) = fixture.export_all(Some(fixture.frontier_file(same))).await;
    assert_eq!(
        rest.len(),
        0,
        "a receiver that is in sync needs no entries and no proof"
    );
    assert_eq!(
        forks, 0,
        "a receiver that is in sync needs no entries and no proof"
    );
    fixture.node.stop().await;
}

/// Returns a cutoff whose last valid entry is `last`.
fn cutoff_after(last: &Entry) -> Cutoff {
    Cutoff::from_iter([(last.header.log, last.header.seq, last.header.hash())])
}

/// Returns the lab's charter extended by an epoch that revokes LT's node key.
fn charter_revoking_lt(config: &NodeConfig, lab: &Path, cutoff: Cutoff) -> Vec<u8> {
    let mut charter = config.charter.clone();
    let mut epoch = charter.current().clone();
    epoch.epoch = 2;
    epoch.previous = charter.hash();

    epoch.revocations = vec![Revocation {
        name: String::new(),
        only_of: None,
        key: config.key.secret().node_key(),
        cutoff,
    }];

    let mut signed = SignedEpoch::draft(epoch).expect("epoch is valid");
    for member in ["ua", "lt"] {
        let root = Key::load(&root_key(lab, member), KeyKind::Root).expect("lab root key loads");
        signed.sign(&root.secret());
    }

    charter.extend(signed).expect("both members have signed");
    charter.encode()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_past_revocation_are_retracted_and_not_exported() {
    let fixture = Fixture::new().await;
    let (descriptor, entries) = log_of_lt(&fixture.lt, 200);
    let file = bundle_of_lt(
        &fixture.lt,
        &descriptor,
        &entries.iter().collect::<Vec<_>>(),
    );
    assert_eq!(
        fixture
            .import(file.clone())
            .await
            .expect("bundle is valid")
            .new,
        200
    );
    let shared = &fixture.node.shared;
    wait_until("all alerts are visible", || {
        shared.state.borrow().alerts == 200
    })
    .await;

    let cutoff = cutoff_after(&entries[3]);
    let bytes = charter_revoking_lt(&fixture.lt, &fixture._dir.path().join("lab"), cutoff);
    assert!(shared.mailbox.post(
        Urgency::Local,
        Weight::SMALL,
        DriverInput::Replica(Input::Charter { bytes })
    ));

    wait_until("only alerts from before the revocation remain", || {
        shared.state.borrow().alerts == 4
    })
    .await;

    let events = shared.views.events(Position(0), 4_096).expect("readable").0;
    let retractions = events
        .iter()
        .filter(|event| event.event_type.is_retraction())
        .count();
    assert_eq!(events.len(), 4 + 196);
    assert_eq!(retractions, 196);
    assert_eq!(seqs(&fixture.export(None).await), [0, 1, 2, 3]);

    let intake = fixture.import(file).await.expect("bundle is readable");
    assert!(intake.creator.revoked, "{intake:?}");
    assert_eq!((intake.new, intake.duplicate, intake.rejected), (0, 4, 196));

    let listed = shared.listing.read().oldest_first(None).count();
    assert_eq!(listed, 4);

    let digest = shared.state.borrow().digest;
    let Fixture {
        node,
        bundles,
        _dir: dir,
        ..
    } = fixture;
    drop(bundles);
    node.stop().await;

    let config =
        NodeConfig::load(&dir.path().join("lab/ua-1")).expect("lab node configuration loads");
    let checked = crate::maintenance::fsck(&config, |_, _| {}).expect("readable");
    assert!(
        checked.report.is_clean() && checked.global_findings.is_empty(),
        "{:?} {:?}",
        checked.report,
        checked.global_findings
    );

    let node = start(&dir.path().join("lab/ua-1")).await;
    assert_eq!(
        (
            node.shared.state.borrow().digest,
            node.shared.state.borrow().alerts
        ),
        (digest, 4)
    );
    assert_eq!(node.shared.listing.read().oldest_first(None).count(), 4);
    node.stop().await;
}
