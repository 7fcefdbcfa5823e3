//! Cutoffs of node keys and members, and terms of membership.

use proptest::prelude::*;

use super::*;
use crate::erasure::ChangeRef;
use crate::ids::{ChangeId, Incarnation};

const LOG: LogId = LogId([1; 16]);

fn code(text: &str) -> MemberCode {
    text.parse().expect("valid member code")
}

/// Returns a certificate of UA for the key with the seed `key`, signed by the root key with the seed `signer`.
fn certificate(key: u8, signer: u8) -> SignedCertificate {
    let site = "kyiv".into();
    let node = "kyiv-1".into();
    let key = root(key).node_key();
    let unsigned = NodeCertificate {
        member: code("UA"),
        site,
        node,
        key,
        not_before: WallMs(0),
        serial: 1,
        is_relay: false,
    };
    unsigned.sign(&root(signer)).expect("valid names")
}

fn writer(key: u8, term: u16) -> Writer {
    Writer {
        member: code("UA"),
        key: root(key).node_key(),
        term,
    }
}

fn cutoff_at(seq: u64) -> Cutoff {
    [(LOG, Seq(seq), EntryHash([2; 32]))].into_iter().collect()
}

fn long_cutoff(logs: u32) -> Cutoff {
    (0..logs)
        .map(|log| {
            (
                LogId(u128::from(log).to_be_bytes()),
                Seq(300),
                EntryHash([2; 32]),
            )
        })
        .collect()
}

fn height(charter: &Charter, writer: Writer) -> Option<u64> {
    charter.log_end(writer, &LOG).map(|end| end.height())
}

/// Returns `charter` with one more epoch, which LT and PL sign.
fn amended(
    charter: &Charter,
    change: impl FnOnce(&mut CharterEpoch),
) -> Result<Charter, CharterError> {
    let mut longer = charter.clone();
    longer.extend(signed(next(charter, change), &[2, 3]))?;
    assert_eq!(Charter::decode(&longer.encode()).as_ref(), Ok(&longer));
    Ok(longer)
}

fn replace_root(
    epoch: &mut CharterEpoch,
    seed: u8,
    trusted: Vec<SignedCertificate>,
    cutoff: Cutoff,
) {
    epoch.members[3] = member("UA", seed, MemberRole::Member);
    epoch.cutoffs = vec![MemberCutoff {
        member: code("UA"),
        trusted,
        cutoff,
    }];
}

fn revocation(key: u8, cutoff: Cutoff) -> OwnRevocation {
    let revocation = Revocation {
        key: root(key).node_key(),
        name: String::new(),
        only_of: None,
        cutoff,
    };
    OwnRevocation::sign(
        two_of_three().founding_hash(),
        code("UA"),
        revocation,
        &root(1),
    )
    .expect("valid name")
}

#[test]
fn replaced_root_key_certifies_nothing_new() {
    let second = amended(&two_of_three(), |epoch| {
        replace_root(epoch, 5, vec![certificate(90, 1)], cutoff_at(4))
    })
    .unwrap();
    assert_eq!(
        [90, 91].map(|key| second.admit(&certificate(key, 1)).is_ok()),
        [true, false]
    );
    assert_eq!(
        [writer(90, 0), writer(91, 0), writer(92, 1)].map(|of| height(&second, of)),
        [None, Some(5), None]
    );
    assert_eq!(
        second.log_end(writer(91, 0), &LogId([9; 16])),
        Some(LogEnd::default())
    );
    assert!(second.admit_in_term(&certificate(92, 5), 1).is_ok());
    assert!(
        second.admit_in_term(&certificate(92, 1), 1).is_err(),
        "the old root key cannot describe a new log"
    );
    assert!(
        second.admit_in_term(&certificate(92, 5), 2).is_err(),
        "the term does not exist yet"
    );

    // The next cutoff applies to the trusted node, and need not repeat the logs that the first cutoff has ended.
    let third = amended(&second, |epoch| {
        replace_root(epoch, 6, vec![], cutoff_at(1))
    })
    .unwrap();
    assert_eq!(
        [writer(90, 0), writer(91, 0), writer(92, 1)].map(|of| height(&third, of)),
        [Some(2), Some(5), Some(2)]
    );
    assert!(third.admit(&certificate(90, 1)).is_err());
}

#[test]
fn epoch_must_state_exactly_the_required_cutoffs() {
    let charter = two_of_three();
    let is_rejected = |epoch| {
        matches!(
            charter.clone().extend(signed(epoch, &[2, 3])),
            Err(CharterError::Rule { .. })
        )
    };

    let changes: [fn(&mut CharterEpoch); 3] = [
        |epoch| drop(epoch.members.pop()),
        |epoch| epoch.members[3].role = MemberRole::Observer,
        |epoch| epoch.members[3] = member("UA", 5, MemberRole::Member),
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut epoch = next(&charter, change);
        assert!(
            !is_rejected(epoch.clone())
                && is_rejected(CharterEpoch {
                    cutoffs: vec![],
                    ..epoch.clone()
                })
        );

        epoch.cutoffs[0].trusted = vec![certificate(90, 1)];
        assert_eq!(
            is_rejected(epoch.clone()),
            index < 2,
            "only a root key replacement can trust nodes"
        );

        epoch.cutoffs[0].trusted = vec![certificate(90, 2)];
        assert!(
            is_rejected(epoch),
            "a trusted node needs a valid certificate"
        );
    }

    assert!(is_rejected(
        next(&charter, |epoch| epoch.cutoffs = vec![empty_cutoff("UA")])
    ));
}

#[test]
fn only_a_departure_cutoff_can_be_extended() {
    let state = |cutoff| {
        move |epoch: &mut CharterEpoch| {
            epoch.cutoffs = vec![MemberCutoff {
                cutoff,
                ..empty_cutoff("UA")
            }]
        }
    };

    let removed = amended(&two_of_three(), |epoch| {
        epoch.members.pop();
        state(cutoff_at(4))(epoch);
    });
    let removed = removed.unwrap();
    let extended = amended(&removed, state(cutoff_at(7))).unwrap();
    assert_eq!(
        [&removed, &extended].map(|charter| height(charter, writer(90, 0))),
        [Some(5), Some(8)]
    );
    assert_eq!(extended.term(code("UA")), 1, "an extension starts no term");
    assert!(extended.is_orphaned(code("UA"), 0, &[code("UA")]));
    assert!(
        amended(&extended, state(cutoff_at(6))).is_err(),
        "an extension keeps everything that is valid"
    );

    let readmitted = amended(&extended, |epoch| {
        epoch.members.push(member("UA", 1, MemberRole::Member))
    })
    .unwrap();
    assert_eq!(height(&readmitted, writer(90, 0)), Some(8));
    let replaced = amended(&two_of_three(), |epoch| {
        replace_root(epoch, 5, vec![], cutoff_at(4))
    })
    .unwrap();
    assert!(
        [readmitted, replaced]
            .iter()
            .all(|charter| amended(charter, state(cutoff_at(9))).is_err())
    );
}

#[test]
fn statement_is_valid_only_if_every_cutoff_lists_it() {
    let statement = |seq, id| ChangeRef {
        written: crate::WallMs(0),
        log: LOG,
        seq: Seq(seq),
        index: 0,
        id: ChangeId([id; 16]),
        key: None,
    };

    let keeping = |ids: &[u8]| Cutoff {
        statements: ids.iter().map(|id| ChangeId([*id; 16])).collect(),
        ..cutoff_at(4)
    };

    let valid = |charter: &Charter| {
        [(1, 1), (2, 2), (3, 3), (5, 4)]
            .map(|(seq, id)| charter.is_statement_valid(writer(90, 0), &statement(seq, id)))
    };

    let mut charter = two_of_three();
    assert_eq!(valid(&charter), [true; 4]);
    assert_eq!(
        charter.revoke(revocation(90, keeping(&[1, 2, 4]))),
        Ok(true)
    );
    assert_eq!(valid(&charter), [true, true, false, false]);
    assert_eq!(
        charter.revoke(revocation(90, keeping(&[1, 2, 3, 4]))),
        Ok(false),
        "a cut never grows"
    );

    let replaced = amended(&charter, |epoch| {
        replace_root(epoch, 5, vec![], keeping(&[2, 3]))
    })
    .unwrap();
    assert_eq!(valid(&replaced), [false, true, false, false]);
}

#[test]
fn revocation_by_replaced_root_key_lapses_in_any_order() {
    let replaced = amended(&two_of_three(), |epoch| {
        replace_root(epoch, 5, vec![certificate(90, 1)], cutoff_at(4))
    })
    .unwrap();
    let mut lagging = two_of_three();
    lagging.revoke(revocation(90, Cutoff::default())).unwrap();
    assert_eq!(replaced.merged(&lagging.encode()).unwrap().charter, None);
    assert_eq!(
        lagging.merged(&replaced.encode()).unwrap().charter,
        Some(replaced)
    );
}

#[test]
fn long_cutoff_is_stated_once() {
    let mut charter = two_of_three();
    charter.revoke(revocation(90, long_cutoff(10_000))).unwrap();

    let size = charter.encode().len();
    let later = amended(&amended(&charter, |_| {}).unwrap(), |_| {}).unwrap();
    let sealing_keys = 2 * later.current().members.len() * 1_216;
    assert!(later.encode().len() < size + sealing_keys + 2_000);
    assert_eq!(
        later
            .log_end(writer(90, 0), &LogId(9_999_u128.to_be_bytes()))
            .map(|end| end.height()),
        Some(301)
    );
}

#[test]
fn unilateral_revocations_of_one_member_are_bounded() {
    let mut charter = two_of_three();
    charter.revoke(revocation(90, long_cutoff(10_000))).unwrap();
    assert!(matches!(
        charter.revoke(revocation(91, long_cutoff(10_000))),
        Err(CharterError::Own { .. })
    ));
    let mut charter = amended(&charter, |_| {}).unwrap();
    assert_eq!(
        charter.revoke(revocation(91, long_cutoff(10_000))),
        Ok(true),
        "an epoch frees the budget"
    );

    let mut charter = two_of_three();
    for key in 0..=u8::MAX {
        assert_eq!(charter.revoke(revocation(key, cutoff_at(4))), Ok(true));
    }
    assert!(matches!(
        charter.revoke(revocation(0, long_cutoff(1))),
        Err(CharterError::Own { .. })
    ));
    assert_eq!(
        amended(&charter, |_| {})
            .unwrap()
            .current()
            .revocations
            .len(),
        OWN_REVOCATIONS_MAX
    );
}

#[test]
fn records_stay_orphaned_after_readmission() {
    let ua = code("UA");
    let lt = code("LT");
    let removed = amended(&two_of_three(), |epoch| drop(epoch.members.pop())).unwrap();
    let back = amended(&removed, |epoch| {
        epoch.members.push(member("UA", 1, MemberRole::Member))
    })
    .unwrap();
    for charter in [&removed, &back] {
        assert!(
            charter.is_orphaned(ua, 0, &[ua]) && charter.is_orphaned(ua, 0, &[code("NATO"), ua])
        );
        assert!(!charter.is_orphaned(ua, 0, &[lt, ua]) && !charter.is_orphaned(ua, 1, &[ua]));
    }

    assert_eq!(
        [&removed, &back].map(|charter| height(charter, writer(90, 1))),
        [Some(0), None]
    );
    let both_removed = amended(&removed, |epoch| drop(epoch.members.remove(0))).unwrap();
    assert!(both_removed.is_orphaned(ua, 0, &[lt, ua]));

    let demoted = amended(&two_of_three(), |epoch| {
        epoch.members[3].role = MemberRole::Observer
    })
    .unwrap();
    assert!(demoted.has_ever_left(ua) && !demoted.is_orphaned(ua, 0, &[ua]));
    assert_eq!(
        [0, 1].map(|term| height(&demoted, writer(90, term))),
        [Some(0); 2]
    );
}

proptest! {
    #[test]
    fn incarnation_names_its_term(
        random in prop_oneof![any::<u64>(), (u64::MAX << 52)..],
        term in 0..1024_u16,
    ) {
        prop_assert_eq!(Incarnation::in_term(random, term).term(), term);
        prop_assert_eq!(Incarnation::in_term(random, 0).term(), 0);
    }

    #[test]
    fn cutoff_round_trips_and_intersection_keeps_less(
        items in prop::array::uniform2(prop::collection::vec((0..8_u8, 0..4_u64, 0..2_u8), 0..8)),
    ) {
        let [one, other] = items.map(|items| Cutoff {
            statements: items.iter().map(|(id, ..)| ChangeId([*id; 16])).collect(),
            ..items
                .iter()
                .map(|(log, seq, hash)| (LogId([*log; 16]), Seq(*seq), EntryHash([*hash; 32])))
                .collect()
        });
        prop_assert_eq!(
            Cutoff::decode(&mut minicbor::Decoder::new(&encoded(|e| one.encode(e)))),
            Ok(one.clone())
        );

        let mut both = one.clone();
        let mut reversed = other.clone();
        both.intersect(&other);
        reversed.intersect(&one);
        prop_assert!(both == reversed && both.is_within(&one) && both.is_within(&other));
    }
}

#[test]
fn pins_have_one_encoding_and_leave_an_unforked_log_unchanged() {
    let encoding = |pins: &[(u8, u8)]| {
        encoded(|e| {
            e.array(2)?.array(1)?.array(2)?.bytes(&LOG.0)?.array(1)?;
            e.array(3 + u64::from(!pins.is_empty()))?
                .u8(0)?
                .u8(9)?
                .bytes(&[2; 32])?;
            if !pins.is_empty() {
                e.array(pins.len() as u64)?;
            }
            for (seq, hash) in pins {
                e.array(2)?.u8(*seq)?.bytes(&[*hash; 32])?;
            }
            e.array(0).map(drop)
        })
    };
    let decode = |bytes: &[u8]| Cutoff::decode(&mut minicbor::Decoder::new(bytes));

    assert_eq!(encoded(|e| cutoff_at(9).encode(e)), encoding(&[]));

    let bytes = encoding(&[(4, 1), (4, 7), (9, 3)]);
    let forked = decode(&bytes).expect("the pins are valid");
    assert_eq!(encoded(|e| forked.encode(e)), bytes);

    let end = forked.end_of(&LOG);
    for (seq, valid) in [(3, vec![1, 2, 3, 7]), (4, vec![1, 7]), (9, vec![2, 3])] {
        let mut hashes = vec![1, 2, 3, 7];
        hashes.retain(|hash| end.covers(Seq(seq), EntryHash([*hash; 32])));
        assert_eq!(hashes, valid, "entry {seq}");
    }

    for invalid in [
        &[(4, 7), (4, 1)][..],
        &[(4, 1), (4, 1)],
        &[(9, 2)],
        &[(9, 1)],
        &[(10, 3)],
    ] {
        assert!(decode(&encoding(invalid)).is_err(), "{invalid:?}");
    }
}
