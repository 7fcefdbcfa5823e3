use std::sync::Arc;

use proptest::prelude::*;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::MemberRole;
use vatra_protocol::limits::{AHEAD_ENTRIES_MAX, AHEAD_FREE_MAX, MEMBER_AHEAD_MAX};
use vatra_protocol::{
    CheckedEntry, Class, Entry, EntryDraft, Hlc, Incarnation, Public, Realm, Secret, WallMs,
};

use super::*;
use crate::input::Reject;

fn secret() -> Secret {
    Secret::from_seed(&[1; 32])
}

fn checked_log() -> CheckedLog {
    let key = secret().node_key();
    let certificate = NodeCertificate {
        member: "UA".parse().expect("valid member code"),
        site: "kyiv".into(),
        node: "kyiv-1".into(),
        key,
        not_before: WallMs(0),
        serial: 1,
        is_relay: false,
    };

    let descriptor = LogDescriptor {
        certificate: [].into(),
        incarnation: Incarnation(1),
    };
    CheckedLog {
        id: LogId::derive(certificate.member, &key, Incarnation(1)),
        descriptor,
        certificate,
        role: MemberRole::Member,
        public: Public::new(&key.0).expect("valid public key"),
    }
}

/// Builds a chain of `count` entries. A different `label` produces a different chain.
fn chain(count: u64, label: &str) -> Vec<CheckedEntry> {
    let mut prev = EntryHash::ZERO;
    let entry = |seq: u64| {
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: checked_log().id,
            seq: Seq(seq),
            prev,
            hlc: Hlc(seq + 1),
            class: Class::Routine,
            key: None,
        };

        let entry = Entry::sign(
            &draft,
            vec![format!("{label} {seq}").into_bytes()],
            &secret(),
        )
        .expect("entry is within limits");
        prev = entry.hash();
        entry
    };
    (0..count).map(entry).collect()
}

fn empty() -> LogState {
    LogState::new(checked_log(), Head::EMPTY, &ErasureLedger::default())
}

fn insert_all(state: &mut LogState, chain: &[CheckedEntry], seqs: &[usize]) {
    for seq in seqs {
        assert_eq!(
            state.insert(&chain[*seq]),
            Ok(InsertOutcome::New),
            "entry {seq}"
        );
    }
}

#[test]
fn entries_beyond_gap_become_contiguous_when_gap_closes() {
    let chain = chain(8, "a");
    let mut state = empty();
    insert_all(&mut state, &chain, &[0, 3, 4, 6]);
    assert_eq!(state.accepted().height, 1);
    assert_eq!(state.ahead_count(), 3);
    assert!(state.contains(4) && !state.contains(5));

    let gaps = |from, to| {
        state
            .gaps(from, to)
            .map(|gap| (gap.from, gap.to))
            .collect::<Vec<_>>()
    };
    assert_eq!(gaps(0, 8), [(1, 3), (5, 6), (7, 8)]);
    assert_eq!(gaps(2, 6), [(2, 3), (5, 6)]);
    assert_eq!(gaps(3, 5), []);

    insert_all(&mut state, &chain, &[1, 2]);
    assert_eq!(
        state.accepted(),
        Head {
            height: 5,
            head: chain[4].hash()
        }
    );
    assert_eq!(state.ahead_count(), 1);

    insert_all(&mut state, &chain, &[5]);
    assert_eq!(state.accepted().height, 7);
    assert_eq!(state.ahead_count(), 0);
    assert_eq!(state.insert(&chain[3]), Ok(InsertOutcome::Duplicate));
    assert_eq!(state.gaps(0, 7).count(), 0);
}

#[test]
fn conflicting_entry_is_suspect_and_leaves_log_unchanged() {
    let ours = chain(6, "ours");
    let theirs = chain(6, "theirs");
    let mut state = empty();
    insert_all(&mut state, &ours, &[0, 1, 2, 4]);

    for seq in [0, 2, 3, 4] {
        assert_eq!(
            state.insert(&theirs[seq]),
            Ok(InsertOutcome::Suspect),
            "entry {seq}"
        );
    }

    assert_eq!(state.accepted().head, ours[2].hash());
    insert_all(&mut state, &ours, &[3, 5]);
    assert_eq!(state.accepted().height, 6);
    assert_eq!(state.take_broken(), None);
}

#[test]
fn unchained_entry_beyond_gap_stops_contiguous_prefix() {
    let ours = chain(4, "ours");
    let theirs = chain(4, "theirs");
    let mut state = empty();
    insert_all(&mut state, &ours, &[0]);
    insert_all(&mut state, &theirs, &[2, 3]);
    insert_all(&mut state, &ours, &[1]);
    assert_eq!(state.accepted().height, 2);
    assert_eq!(state.take_broken(), Some((2, None)));
}

#[test]
fn entries_beyond_gap_are_bounded_per_log() {
    let mut state = empty();
    for seq in 0..AHEAD_ENTRIES_MAX as u64 {
        state.ahead.insert(
            seq + 10,
            Ahead {
                hash: EntryHash([1; 32]),
                prev: EntryHash([2; 32]),
                durable: true,
                is_prioritised: false,
            },
        );
    }

    let chain = chain(6, "a");
    assert!(matches!(state.insert(&chain[5]), Err(Reject::Full { .. })));
    insert_all(&mut state, &chain, &[0, 1]);
}

#[test]
fn only_written_entries_become_durable() {
    let chain = chain(5, "a");
    let mut logs = Logs::default();
    let log = checked_log().id;
    logs.register(
        checked_log(),
        (checked_log().certificate.member, NodeKey([9; 32])),
    )
    .expect("log is within quota");

    let offer = |logs: &mut Logs, seqs: &[usize]| -> Vec<Arc<CheckedEntry>> {
        insert_all(
            logs.logs.get_mut(&log).expect("log is registered"),
            &chain,
            seqs,
        );
        seqs.iter()
            .map(|seq| Arc::new(chain[*seq].clone()))
            .collect()
    };

    let entries = offer(&mut logs, &[0, 1, 3]);
    let first = Batch {
        entries,
        logs: logs.unsaved().0,
        ..Batch::default()
    };

    // This entry arrives while the first batch is in flight.
    offer(&mut logs, &[2]);
    assert_eq!(logs.frontier(), Frontier::default());

    logs.mark_durable(&first);
    let state = logs.get(&log).expect("log is registered");
    assert_eq!(state.durable().height, 2);
    assert_eq!(state.accepted().height, 4);
    assert!(state.contains_durable(1) && !state.contains_durable(2));
    assert_eq!(
        logs.unsaved().0.len(),
        1,
        "the remaining entries are still unwritten"
    );

    logs.reset_entries();
    assert_eq!(logs.frontier(), Frontier::default());
    assert!(logs.get(&log).is_some(), "the log stays registered");
}

#[test]
fn logs_count_against_the_quota_except_that_own_logs_always_fit() {
    let mut logs = Logs::default();
    let template = checked_log();
    let me = (template.certificate.member, NodeKey([1; 32]));
    let mut register = |member: &str, key: u8, count: u32| {
        let mut checked = template.clone();
        checked.certificate.member = member.parse().expect("valid");
        checked.certificate.key = NodeKey([key; 32]);
        let fits = |number: &u32| {
            checked.id = LogId([key; 16]);
            checked.id.0[..4].copy_from_slice(&number.to_be_bytes());
            logs.register(checked.clone(), me).is_ok()
        };
        (0..count).take_while(fits).count()
    };

    assert_eq!(
        register("UA", 2, 50_000),
        20_480,
        "the share of a node key, with its reserve"
    );
    assert_eq!(register("UA", 3, 50_000), 20_480, "the quota of the member");
    assert_eq!(register("UA", 4, 1), 0, "the quota of the member");
    assert_eq!(register("LT", 5, 5_000), 5_000);
    assert_eq!(register("UA", 1, 10), 10);
}

proptest! {
    /// The same entries produce the same state in any arrival order.
    #[test]
    fn log_state_is_independent_of_arrival_order(
        order in Just((0..12_usize).collect::<Vec<_>>()).prop_shuffle(),
        kept in 1..12_usize,
    ) {
        let chain = chain(12, "a");
        let accepted: Vec<usize> = order[..kept].to_vec();
        let mut state = empty();
        insert_all(&mut state, &chain, &accepted);

        let contiguous = (0..12).take_while(|seq| accepted.contains(seq)).count() as u64;
        prop_assert_eq!(state.accepted().height, contiguous);
        prop_assert_eq!(state.ahead_count() as u64, kept as u64 - contiguous);

        let missing: Vec<u64> = state.gaps(0, 12).flat_map(|gap| gap.from..gap.to).collect();
        prop_assert_eq!(
            missing,
            (0..12)
                .filter(|seq| !accepted.contains(&(*seq as usize)))
                .collect::<Vec<_>>()
        );
    }
}

#[test]
#[ignore = "slow"]
fn entries_beyond_gaps_are_bounded_per_member() {
    let mut logs = Logs::default();
    let me = (checked_log().certificate.member, NodeKey([9; 32]));
    let of_incarnation = |incarnation: u64| {
        let mut checked = checked_log();
        checked.id = checked.certificate.log(Incarnation(incarnation));
        checked
    };

    let entry = |log: LogId, seq: u64| {
        let draft = EntryDraft {
            realm: Realm::OPS,
            log,
            seq: Seq(seq),
            prev: EntryHash([7; 32]),
            hlc: Hlc(seq + 1),
            class: Class::Routine,
            key: None,
        };
        Entry::sign(&draft, vec![vec![7]], &secret()).expect("entry is within limits")
    };

    let mut rejected = 0;
    let mut accepted = 0;
    for incarnation in 0..5 {
        let checked = of_incarnation(incarnation);
        let id = checked.id;
        logs.register(checked, me).expect("log is within quota");

        for seq in 1..=16_000 {
            match logs.insert(&entry(id, seq)) {
                Ok(_) => accepted += 1,
                Err(Reject::Full {
                    what: "entries beyond gaps of one member",
                    ..
                }) => rejected += 1,
                Err(other) => panic!("{other:?}"),
            }
        }
    }

    let limit = MEMBER_AHEAD_MAX + 5 * AHEAD_FREE_MAX;
    assert!(
        (limit..limit + 64).contains(&accepted) && rejected > 10_000,
        "accepted {accepted}, rejected {rejected}"
    );

    // Earlier logs keep their entries, and every new log still gets its first `AHEAD_FREE_MAX` entries.
    let first = of_incarnation(0).id;
    assert_eq!(logs.get(&first).map(LogState::ahead_count), Some(16_000));

    let other = of_incarnation(9);
    let id = other.id;
    logs.register(other, me).expect("log is within quota");

    let admitted = (1..=1_000)
        .filter(|seq| logs.insert(&entry(id, *seq)).is_ok())
        .count();
    assert_eq!(admitted, AHEAD_FREE_MAX);
    assert!(
        logs.is_ahead_quota_reached(me.0)
            && !logs.is_ahead_quota_reached("LT".parse().expect("valid member code"))
    );
}
