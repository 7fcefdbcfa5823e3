//! Import of bundles that LT's node signs after its key was revoked.

use vatra_api_types::BundleImportResult;
use vatra_protocol::RecordId;
use vatra_protocol::charter::Charter;
use vatra_protocol::erasure::{ChangeRef, Statement};

use super::*;

impl Fixture {
    /// Revokes LT's key in the charter that its bundles enclose.
    fn revoke_lt(&mut self, cutoff: Cutoff) {
        let bytes = charter_revoking_lt(&self.lt, &self._dir.path().join("lab"), cutoff);
        self.lt.charter = Charter::decode(&bytes).expect("charter is valid");
    }

    async fn import_entries(&self, log: &LogDescriptor, entries: &[Entry]) -> BundleImportResult {
        let file = bundle_of_lt(&self.lt, log, &Vec::from_iter(entries));
        self.import(file).await.expect("bundle is valid")
    }
}

fn reasons(result: &BundleImportResult) -> Vec<(&str, u64)> {
    let reasons = result.reasons.iter();
    reasons
        .map(|rejection| (rejection.reason.as_str(), rejection.entries))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_exporter_yields_only_entries_that_chain_to_the_cutoff() {
    let mut fixture = Fixture::new().await;
    let (log, genuine) = log_of_lt(&fixture.lt, 6);
    let (_, forged) = branch_of_lt(&fixture.lt, 8, 2);
    let old_charter = fixture.lt.charter.clone();
    fixture.revoke_lt(cutoff_after(&genuine[5]));

    // The node learns of the revocation from the bundle itself. The archive ends before the cutoff.
    let early = fixture.import_entries(&log, &genuine[..4]).await;
    assert!(early.creator.revoked && early.charter_advanced);
    assert_eq!((early.new, reasons(&early)), (0, vec![("unchained", 4)]));

    // The thief encloses the charter from before the revocation.
    fixture.lt.charter = old_charter;
    let mixed = [&forged[2..], &genuine[4..]].concat();
    let attack = fixture.import_entries(&log, &mixed).await;
    assert_eq!((attack.new, attack.charter_epoch), (2, 2));
    assert_eq!(reasons(&attack), [("not_entitled", 3), ("unchained", 3)]);

    // The stored entries now connect the archive to the cutoff.
    let archive = fixture.import_entries(&log, &genuine[..4]).await;
    assert_eq!((archive.new, archive.rejected), (4, 0));

    let attack = fixture.import_entries(&log, &forged).await;
    assert_eq!((attack.new, attack.duplicate, attack.rejected), (0, 2, 6));

    let (entries, forks) = fixture.export_all(None).await;
    assert!(entries.iter().all(|entry| genuine.contains(entry)));
    assert_eq!((entries.len(), forks), (6, 0));

    let request = BundleRequest {
        since: Some(fixture.frontier_file(Frontier::default()).into()),
        receiver: None,
    };
    let rejection = fixture
        .run_blocking(move |bundles| bundles.plan_export(&request).map(|_| ()))
        .await
        .expect_err("frontier of a revoked key is rejected");
    assert!(rejection.detail.contains("is revoked"), "{rejection:?}");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_exporter_omits_only_changes_that_a_kept_statement_erases() {
    let mut fixture = Fixture::new().await;
    let (log, mut entries) = log_of_lt(&fixture.lt, 3);
    let change_of = |entry: &Entry| ChangeRef::of(entry, &entry.header.hash(), 0);

    // Entry 3 erases entry 0, and entry 4 erases entry 1. The cutoff keeps only the first statement.
    for erased in 0..2 {
        let last = entries.last().expect("log has entries").header;
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: last.log,
            seq: Seq(last.seq.0 + 1),
            prev: last.hash(),
            hlc: Hlc(last.hlc.0 + 1),
            class: Class::Routine,
            key: None,
        };
        let statement = Statement::Erase {
            reason: "mistake".into(),
            changes: vec![(change_of(&entries[erased]), RecordId([0; 16]))],
            ranges: Vec::new(),
        };

        let entry = Entry::sign(&draft, vec![statement.encode()], &fixture.lt.key.secret());
        entries.push(entry.expect("entry is within limits").into_entry());
    }

    let mut cutoff = cutoff_after(&entries[4]);
    cutoff.statements.insert(change_of(&entries[3]).id);
    fixture.revoke_lt(cutoff);

    for entry in &mut entries[..3] {
        entry.changes[0].erase();
    }

    let result = fixture.import_entries(&log, &entries).await;
    assert_eq!((result.new, reasons(&result)), (3, vec![("stripped", 2)]));
    fixture.node.stop().await;
}
