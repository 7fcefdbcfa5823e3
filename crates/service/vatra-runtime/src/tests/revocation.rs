//! Tests for the report of entries that a revoked key wrote before the revocation arrived.

use vatra_core::boot;
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, Revocation, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::{EntryHash, LogId, NodeKey, Secret, Seq};

use super::*;
use crate::maintenance::revoked;
use crate::startup;

/// Returns a one-member charter that revokes `key`, keeping its entries up to `last_valid`.
fn charter_revoking(key: NodeKey, last_valid: Vec<(LogId, Seq, EntryHash)>) -> Charter {
    let root = Secret::from_seed(&[1; 32]);
    let member = CharterMember {
        code: "UA".parse().expect("member code is valid"),
        name: "Centre".into(),
        role: MemberRole::Member,
        root: root.root_key(),
        sealing: SealingPublicKey::new([1; _]),
        addresses: vec![],
    };

    let revocations = vec![Revocation {
        name: String::new(),
        only_of: None,
        key,
        cutoff: last_valid.into_iter().collect(),
    }];
    let epoch = CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "test".into(),
        members: vec![member],
        revocations,
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    };

    let mut signed = SignedEpoch::draft(epoch).expect("epoch is valid");
    signed.sign(&root);
    Charter::from_first_epoch(signed).expect("a majority has signed")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_past_revocation_are_listed_with_records() {
    let dir = lab_directory();
    let ua = dir.path().join("lab/ua-1");
    let node = start(&ua).await;
    let mut made = Vec::new();
    for number in 0..5 {
        made.push(
            call(&node, vec![draft(&format!("alert {number}"))])
                .await
                .remove(0)
                .expect("operation succeeds"),
        );
    }

    node.stop().await;
    let config = NodeConfig::load(&ua).expect("lab node configuration loads");
    let key = config.certificate.certificate().key;
    let reader = startup::open_store(&config).expect("store opens").reader();
    let log = made[0].log;
    let logs = || {
        let logs = boot::restore_logs(&reader)
            .expect("readable")
            .logs
            .into_iter();
        logs.map(|stored| (log, stored.row.descriptor))
    };

    // Entry 0 opens the log, so the third alert is in entry 3.
    let third = reader
        .entry(log, Seq(3))
        .expect("readable")
        .expect("entry exists");
    let (_, third) = vatra_projection::entry_codec::unpack_header(&third).expect("header decodes");
    let past = revoked::scan(
        &reader,
        &charter_revoking(key, vec![(log, Seq(3), third)]),
        logs(),
    )
    .expect("read");

    let mut records = vec![made[3].record, made[4].record];
    records.sort_unstable();
    assert_eq!(past.len(), 1);
    assert_eq!(past[0].entries, 2);
    assert_eq!(past[0].records.clone(), records);

    let all = revoked::scan(&reader, &charter_revoking(key, Vec::new()), logs()).expect("read");
    assert_eq!(all[0].entries, 6, "every entry of the key is invalid");
    assert_eq!(all[0].records.len(), 5, "every entry of the key is invalid");
    assert_eq!(&*all[0].name, "ua-1", "every entry of the key is invalid");

    let other = revoked::scan(
        &reader,
        &charter_revoking(NodeKey([9; 32]), Vec::new()),
        logs(),
    )
    .expect("read");
    assert_eq!(other, Vec::new());
    assert_eq!(
        revoked::scan(&reader, &config.charter, logs()).expect("read"),
        Vec::new()
    );
}
