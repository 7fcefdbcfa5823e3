use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::charter::{
    Charter, CharterEpoch, CharterMember, Cutoff, LogEnd, MemberRole, OwnRevocation, Retention,
    Revocation, SealingPublicKey, SignedEpoch, Writer,
};
use crate::entry::EntryDraft;
use crate::{Class, Hlc, NodeKey, Realm};

const TARGET: LogId = LogId([9; 16]);

fn secret(seed: u8) -> Secret {
    Secret::from_seed(&[seed; 32])
}

fn ua() -> MemberCode {
    "UA".parse().expect("valid member code")
}

/// Returns a charter with `epochs` epochs. Only the second one sets a retention period.
fn charter(epochs: u64) -> Charter {
    let signed = |epoch: u64, previous| {
        let name = "CERT".to_owned();
        let root = secret(0).root_key();
        let member = CharterMember {
            code: ua(),
            name,
            role: MemberRole::Member,
            root,
            sealing: SealingPublicKey::new([1; _]),
            addresses: vec![],
        };

        let epoch = CharterEpoch {
            erasures: Default::default(),
            extensions: Default::default(),
            epoch,
            previous,
            federation: "test".into(),
            members: vec![member],
            revocations: vec![],
            cutoffs: vec![],
            groups: BTreeMap::new(),
            retention: (epoch == 2).then_some(Retention {
                seconds: 60,
                waived: vec![],
            }),
            quota: Default::default(),
            grace_seconds: (epoch == 3).then_some(5),
        };
        let mut signed = SignedEpoch::draft(epoch).expect("valid epoch");
        signed.sign(&secret(0));
        signed
    };

    let mut charter =
        Charter::from_first_epoch(signed(1, [0; 32])).expect("signed by the only member");
    for epoch in 2..=epochs {
        charter
            .extend(signed(epoch, charter.hash()))
            .expect("signed by the only member");
    }

    charter
}

fn revoke(charter: &mut Charter, key: NodeKey) {
    revoke_after(charter, key, Cutoff::default());
}

fn revoke_after(charter: &mut Charter, key: NodeKey, cutoff: Cutoff) {
    let revocation = Revocation {
        name: String::new(),
        only_of: None,
        key,
        cutoff,
    };
    let own = OwnRevocation::sign(charter.founding_hash(), ua(), revocation, &secret(0))
        .expect("valid revocation");
    charter.revoke(own).expect("signed by the root key");
}

/// Signs entry `seq` of the log of node `node`.
fn entry(node: u8, seq: u64, change: Vec<u8>) -> CheckedEntry {
    let log = LogId([node; 16]);
    let prev = EntryHash([1; 32]);
    let draft = EntryDraft {
        realm: Realm::OPS,
        log,
        seq: Seq(seq),
        prev,
        hlc: Hlc(1),
        class: Class::Priority,
        key: None,
    };
    Entry::sign(&draft, vec![change], &secret(node)).expect("the change fits")
}

/// Applies a statement by node `node`, and returns its id and the reason why it is invalid, if any.
fn apply(
    ledger: &mut ErasureLedger,
    node: u8,
    seq: u64,
    statement: &Statement,
    charter: &Charter,
) -> (ChangeId, Option<InvalidStatement>) {
    let entry = entry(node, seq, statement.encode());
    let (_, invalid) = ledger.apply_entry(
        Writer {
            member: ua(),
            key: secret(node).node_key(),
            term: 0,
        },
        &entry,
        charter,
    );
    (ChangeId::derive(&entry.hash(), 0), invalid.first().copied())
}

fn change(seq: u64) -> ChangeRef {
    ChangeRef {
        log: TARGET,
        seq: Seq(seq),
        index: 0,
        id: ChangeId([7; 16]),
        key: None,
        written: WallMs(0),
    }
}

fn erase(seqs: std::ops::Range<u64>) -> Statement {
    Statement::Erase {
        ranges: Vec::new(),
        reason: "why".into(),
        changes: seqs.map(|seq| (change(seq), RecordId([3; 16]))).collect(),
    }
}

fn checkpoint(epoch: u64, log: LogId, seq: u64) -> Statement {
    Statement::Checkpoint {
        epoch,
        ranges: vec![(log, 512 * seq, 512 * (seq + 1))],
    }
}

#[test]
fn grace_period_survives_charter_encoding() {
    let decoded = Charter::decode(&charter(3).encode()).expect("valid charter");
    assert_eq!(decoded.current().grace_ms(), 5_000);
    assert_eq!(charter(2).current().grace_ms(), 604_800_000);
}

#[test]
fn checkpoint_needs_known_epoch_with_retention() {
    let mut ledger = ErasureLedger::default();
    let mut verdict = |seq, statement| apply(&mut ledger, 1, seq, &statement, &charter(1)).1;
    assert_eq!(
        verdict(1, checkpoint(1, TARGET, 1)),
        Some(InvalidStatement::NoRetention)
    );
    assert_eq!(
        verdict(2, checkpoint(2, TARGET, 2)),
        Some(InvalidStatement::UnknownEpoch)
    );
    assert_eq!(
        verdict(3, checkpoint(3, TARGET, 3)),
        Some(InvalidStatement::UnknownEpoch)
    );
    assert_eq!(
        verdict(4, checkpoint(2, LogId([1; 16]), 4)),
        Some(InvalidStatement::Malformed)
    );
    assert!(ledger.for_member(ua()).pruned.is_empty());
    assert!(ledger.apply_charter(&charter(3)));
    assert_eq!(
        [1, 2, 3].map(|seq| ledger.for_member(ua()).contains(&change(seq))),
        [false, true, false]
    );
}

#[test]
fn immediate_deletion_needs_root_key_and_covers_only_named_erasures() {
    let mut ledger = ErasureLedger::default();
    let charter = charter(1);
    let (named, _) = apply(&mut ErasureLedger::default(), 1, 1, &erase(1..2), &charter);
    let (other, _) = apply(&mut ledger, 1, 2, &erase(2..3), &charter);
    let delete = |id, signed, key| Statement::DeleteNow {
        statements: vec![id],
        signature: authorise_deletion(charter.founding_hash(), ua(), &[signed], &secret(key)),
    };
    for (seq, forged) in [(3, delete(other, other, 1)), (4, delete(other, named, 0))] {
        assert_eq!(
            apply(&mut ledger, 1, seq, &forged, &charter).1,
            Some(InvalidStatement::Unauthorised)
        );
    }
    assert!(was_deletion_authorised(
        &charter,
        ua(),
        &delete(named, named, 0)
    ));

    // The authorisation overtakes its erasure.
    apply(&mut ledger, 1, 5, &delete(named, named, 0), &charter);
    apply(&mut ledger, 1, 1, &erase(1..2), &charter);
    assert_eq!(
        [1, 2].map(|seq| ledger.deleted(ua()).contains(&change(seq))),
        [true, false]
    );

    // The authorisation has served its purpose, so it no longer counts against the limits.
    assert_eq!(ledger.all_statements().count(), 2);

    // A second one changes nothing, and a later charter could still make the first two valid.
    apply(&mut ledger, 1, 6, &delete(named, named, 0), &charter);
    assert!(ledger.deleted(ua()).contains(&change(1)));
    assert_eq!(ledger.inactive_statements(ua()).count(), 2);
}

#[test]
fn erasure_must_name_a_change() {
    let (_, invalid) = apply(
        &mut ErasureLedger::default(),
        1,
        1,
        &erase(0..0),
        &charter(1),
    );
    assert_eq!(invalid, Some(InvalidStatement::Malformed));
}

#[test]
fn erasure_by_a_revoked_key_needs_its_entry_and_its_id_in_the_cutoff() {
    let statement = erase(1..2);
    let hash = entry(1, 1, statement.encode()).hash();
    let revoked = Some(InvalidStatement::Revoked);

    for (pinned, is_listed, expected) in [
        (hash, true, None),
        (hash, false, revoked),
        (EntryHash([2; 32]), true, revoked),
    ] {
        let cutoff = Cutoff {
            logs: BTreeMap::from([(LogId([1; 16]), LogEnd::after(Seq(1), pinned))]),
            statements: BTreeSet::from_iter(is_listed.then(|| ChangeId::derive(&hash, 0))),
        };
        let mut charter = charter(1);
        revoke_after(&mut charter, secret(1).node_key(), cutoff);

        let (_, invalid) = apply(&mut ErasureLedger::default(), 1, 1, &statement, &charter);
        assert_eq!(invalid, expected);
    }
}

#[test]
fn limits_apply_per_key_and_are_released_by_revocation() {
    let mut ledger = ErasureLedger::default();
    let mut charter = charter(1);
    let fill = |ledger: &mut ErasureLedger, node| {
        (1..=33)
            .map(|seq| apply(ledger, node, seq, &erase(0..512), &self::charter(1)).1)
            .last()
            .flatten()
    };
    assert_eq!(fill(&mut ledger, 1), Some(InvalidStatement::Limit));
    assert!(
        !ledger.may_erase(ua(), secret(1).node_key(), 1)
            && ledger.may_erase(ua(), secret(5).node_key(), 1)
    );
    for node in 2..=4 {
        fill(&mut ledger, node);
    }
    assert_eq!(
        apply(&mut ledger, 5, 1, &erase(600..601), &charter).1,
        Some(InvalidStatement::Limit)
    );

    for node in 1..=4 {
        revoke(&mut charter, secret(node).node_key());
    }
    ledger.apply_charter(&charter);
    assert_eq!(
        Vec::from_iter(ledger.for_member(ua()).erased.keys().copied()),
        [change(600)]
    );
    assert!(ledger.may_erase(ua(), secret(5).node_key(), 12_000));
}

#[test]
fn pruned_statement_stays_in_effect_until_its_deletion() {
    let mut ledger = ErasureLedger::default();
    let charter = charter(2);
    apply(&mut ledger, 1, 1, &erase(1..2), &charter);

    let (id, _) = apply(
        &mut ledger,
        2,
        1,
        &checkpoint(2, LogId([1; 16]), 1),
        &charter,
    );
    assert!(ledger.for_member(ua()).contains(&change(1)));

    ledger.update(&BTreeSet::from([id]), &BTreeSet::new());
    apply(&mut ledger, 1, 1, &erase(1..2), &charter);
    assert_eq!(ledger.statements(ua()).count(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn hidden_changes_do_not_depend_on_arrival_order(
        statements in prop::collection::vec((1..3_u8, 0..4_u64, 0..6_u64), 1..7),
        charter_at in 0..7_usize,
    ) {
        let old = charter(1);
        let mut new = charter(3);
        revoke(&mut new, secret(2).node_key());

        let statements = Vec::from_iter((1..).zip(statements).map(|(at, (node, epoch, seq))| {
            (
                (node, at),
                if epoch == 0 {
                    erase(seq..seq + 1)
                } else {
                    checkpoint(epoch, TARGET, seq)
                },
            )
        }));

        let mut informed = ErasureLedger::default();
        let mut lagging = ErasureLedger::default();
        for ((node, seq), statement) in &statements {
            apply(&mut informed, *node, *seq, statement, &new);
        }

        for (nth, ((node, seq), statement)) in statements.iter().rev().enumerate() {
            apply(
                &mut lagging,
                *node,
                *seq,
                statement,
                if nth < charter_at { &old } else { &new },
            );
        }

        lagging.apply_charter(&new);
        prop_assert_eq!(lagging.for_member(ua()), informed.for_member(ua()));
        prop_assert_eq!(ErasureLedger::decode(&lagging.encode()), Ok(lagging));
    }
}

/// Returns the change that contains a statement with the encoding `body`.
fn framed(body: &[u8]) -> Vec<u8> {
    let mut encoder = Encoder::new(PREFIX.to_vec());
    encoder.bytes(body).expect("writing to a Vec cannot fail");
    encoder.into_writer()
}

#[test]
fn statements_have_the_specified_encoding() {
    let erased = ChangeRef {
        log: TARGET,
        seq: Seq(300),
        index: 2,
        id: ChangeId([7; 16]),
        key: Some(KeyId([6; 16])),
        written: WallMs(5),
    };
    let erase = Statement::Erase {
        reason: "r".to_owned(),
        changes: vec![(erased, RecordId([4; 16]))],
        ranges: ErasedRange::covering(vec![(erased, 3)]),
    };
    let checkpoint = Statement::Checkpoint {
        epoch: 2,
        ranges: vec![(TARGET, 3, 4)],
    };
    let delete = Statement::DeleteNow {
        statements: vec![erased.id],
        signature: [8; 64],
    };
    let entries = vec![(TARGET, 3)];
    let expedite = Statement::Expedite {
        entries: entries.clone(),
    };

    let [log, id, key, record] = ["09", "07", "06", "04"].map(|byte| byte.repeat(16));
    let place = "fb2c01 02";
    let range = format!("{log} {place} {place} 05");
    let change = format!("{log} {place} {id} 01{key} 05 {record}");
    for (statement, body) in [
        (erase, format!("00 0172 01 {change} 01 {range}")),
        (checkpoint, format!("01 02 01 {log} 03 04")),
        (delete, format!("02 01 {id} {}", "08".repeat(64))),
        (expedite, format!("80 01 {log} 03")),
        (Statement::Confirm { entries }, format!("81 01 {log} 03")),
    ] {
        let bytes = framed(&hex::decode(body.replace(' ', "")).expect("valid hexadecimal"));
        assert_eq!(statement.encode(), bytes, "{statement:?}");
        assert_eq!(Statement::decode(&bytes), Some(statement));
    }
}

#[test]
fn additions_to_statements_are_not_malformed() {
    let decode = |body: &[u8]| Statement::decode(&framed(body));
    assert_eq!(decode(&[127, 1]), Some(Statement::Newer { kind: 127 }));
    assert_eq!(decode(&[1, 2, 0, 9]), Some(Statement::Newer { kind: 1 }));
    assert_eq!(
        decode(&[255, 1]),
        Some(Statement::UnknownHint { kind: 255 })
    );
    assert_eq!(
        decode(&[128, 0, 9]),
        Some(Statement::Expedite { entries: vec![] })
    );
    assert!(
        matches!(decode(&[0, 1, 0xff, 0, 0]), Some(Statement::Erase { .. })),
        "no reason voids an erasure"
    );
    assert_eq!(decode(&[1, 2]), None);
}

#[test]
fn newer_statement_is_held_without_effect_until_its_key_is_revoked() {
    let mut charter = charter(1);
    let mut ledger = ErasureLedger::default();
    let hint = Statement::UnknownHint { kind: 200 };
    assert_eq!(apply(&mut ledger, 1, 1, &hint, &charter).1, None);
    assert!(ledger.is_empty());

    let newer = Statement::Newer { kind: 9 };
    assert_eq!(apply(&mut ledger, 1, 2, &newer, &charter).1, None);
    assert_eq!(**ledger.for_member(ua()), DroppedChanges::default());

    let mut restarted = ErasureLedger::decode(&ledger.encode()).expect("valid encoding");
    assert_eq!(restarted.newer_types(), [(ua(), 9)].into());

    revoke(&mut charter, secret(1).node_key());
    restarted.apply_charter(&charter);
    assert!(!restarted.has_newer(ua()));
}

#[test]
fn upgraded_node_evaluates_a_newer_statement_again() {
    let charter = charter(1);
    let erase = Statement::Erase {
        reason: String::new(),
        changes: vec![(change(1), RecordId([4; 16]))],
        ranges: Vec::new(),
    };
    let mut upgraded = ErasureLedger::default();
    apply(&mut upgraded, 1, 1, &erase, &charter);

    // This is the ledger of a version that does not know erasures.
    let (by, held) = upgraded.statements(ua()).next().expect("it is valid");
    let unread = HeldStatement {
        statement: Arc::new(Statement::Newer { kind: 0 }),
        ..held.clone()
    };
    let mut stored = Vec::new();
    push_item(&mut stored, &("UA", by, unread));
    let earlier = ErasureLedger::decode(&stored).expect("valid encoding");

    let mut rebuilt = earlier.clone();
    apply(&mut rebuilt, 1, 1, &erase, &charter);
    assert_eq!(rebuilt, upgraded);

    // The copy next to the fence is still the earlier one.
    for (mut ledger, other) in [(earlier.clone(), &upgraded), (upgraded.clone(), &earlier)] {
        ledger.merge(other);
        assert_eq!(ledger, upgraded);
    }
}
