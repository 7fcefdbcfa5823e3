mod cutoffs;
mod newer;

use super::*;
use crate::certificate::NodeCertificate;
use crate::ids::{EntryHash, LogId, Seq};
use crate::keys::Secret;
use crate::time::WallMs;

fn root(seed: u8) -> Secret {
    Secret::from_seed(&[seed; 32])
}

fn member(code: &str, seed: u8, role: MemberRole) -> CharterMember {
    CharterMember {
        code: code.parse().expect("valid member code"),
        name: format!("Centre of {code}"),
        role,
        root: root(seed).root_key(),
        sealing: SealingPublicKey::new([seed; _]),
        addresses: vec![],
    }
}

fn founding() -> CharterEpoch {
    CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "test".into(),
        members: vec![
            member("LT", 2, MemberRole::Member),
            member("NATO", 4, MemberRole::Observer),
            member("PL", 3, MemberRole::Member),
            member("UA", 1, MemberRole::Member),
        ],
        revocations: vec![],
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    }
}

fn signed(epoch: CharterEpoch, seeds: &[u8]) -> SignedEpoch {
    let mut epoch = SignedEpoch::draft(epoch).expect("valid epoch");
    for &seed in seeds {
        epoch.sign(&root(seed));
    }
    epoch
}

#[test]
fn founding_epoch_requires_majority_of_full_members() {
    let threshold = |have| {
        Err(CharterError::Threshold {
            epoch: 1,
            have,
            need: 2,
        })
    };
    assert_eq!(
        Charter::from_first_epoch(signed(founding(), &[])).map(|_| ()),
        threshold(0)
    );
    assert_eq!(
        Charter::from_first_epoch(signed(founding(), &[1])).map(|_| ()),
        threshold(1)
    );
    assert_eq!(
        Charter::from_first_epoch(signed(founding(), &[1, 4, 9])).map(|_| ()),
        threshold(1),
        "observers have no vote"
    );
    assert!(Charter::from_first_epoch(signed(founding(), &[1, 3])).is_ok());
}

#[test]
fn unknown_settings_are_signed_and_preserved() {
    let mut epoch = founding();
    epoch.extensions.insert("later".to_owned(), vec![1, 2, 3]);
    let charter = Charter::from_first_epoch(signed(epoch.clone(), &[1, 2])).expect("enough votes");

    let decoded = Charter::decode(&charter.encode()).expect("the charter is valid");
    assert_eq!(decoded.current().extensions, epoch.extensions);
    assert_ne!(decoded.hash(), signed(founding(), &[]).hash());
}

#[test]
fn next_epoch_requires_majority_of_current_members() {
    let mut charter = Charter::from_first_epoch(signed(founding(), &[1, 2])).expect("enough votes");
    let next = CharterEpoch {
        epoch: 2,
        previous: charter.hash(),
        members: vec![
            member("EE", 7, MemberRole::Member),
            member("UA", 1, MemberRole::Member),
        ],
        cutoffs: ["LT", "NATO", "PL"].map(empty_cutoff).into(),
        ..founding()
    };
    assert!(
        charter.extend(signed(next.clone(), &[7, 1])).is_err(),
        "new members cannot vote on their own admission"
    );

    let skipping = CharterEpoch {
        epoch: 3,
        ..next.clone()
    };
    assert!(charter.extend(signed(skipping, &[1, 2])).is_err());

    let unchained = CharterEpoch {
        previous: [1; 32],
        ..next.clone()
    };
    assert!(charter.extend(signed(unchained, &[1, 2])).is_err());

    charter
        .extend(signed(next, &[1, 2]))
        .expect("two of three signed");
    assert_eq!(charter.current().epoch, 2);
    assert_eq!(Charter::decode(&charter.encode()), Ok(charter));
}

#[test]
fn signatures_from_separate_copies_merge() {
    let mut one = signed(founding(), &[1]);
    let two = signed(founding(), &[3]);
    one.merge(&two).expect("the same epoch");
    assert_eq!(one.votes(&founding()), Ok((2, 3 / 2 + 1)));

    let other = signed(
        CharterEpoch {
            federation: "other".into(),
            ..founding()
        },
        &[2],
    );
    assert!(one.merge(&other).is_err());
}

#[test]
fn bit_flip_in_any_byte_is_rejected() {
    let charter = Charter::from_first_epoch(signed(founding(), &[1, 2])).expect("enough votes");
    let bytes = charter.encode();
    for offset in 0..bytes.len() {
        let mut corrupt = bytes.clone();
        corrupt[offset] ^= 1;
        assert!(Charter::decode(&corrupt).is_err(), "byte {offset}");
    }
}

#[test]
fn invalid_member_lists_are_rejected() {
    let twice = CharterEpoch {
        members: vec![
            member("LT", 2, MemberRole::Member),
            member("LT", 3, MemberRole::Member),
        ],
        ..founding()
    };
    assert!(SignedEpoch::draft(twice).is_err());

    let shared_root = CharterEpoch {
        members: vec![
            member("LT", 2, MemberRole::Member),
            member("UA", 2, MemberRole::Member),
        ],
        ..founding()
    };
    assert!(SignedEpoch::draft(shared_root).is_err());

    let observers = CharterEpoch {
        members: vec![member("NATO", 2, MemberRole::Observer)],
        ..founding()
    };
    assert!(SignedEpoch::draft(observers).is_err());
}

#[test]
fn only_unrevoked_member_nodes_are_admitted() {
    let node = |code: &str, signer: u8| {
        let certificate = NodeCertificate {
            member: code.parse().expect("valid member code"),
            site: "main".into(),
            node: "main-1".into(),
            key: root(99).node_key(),
            not_before: WallMs(0),
            serial: 1,
            is_relay: false,
        };
        certificate.sign(&root(signer)).expect("valid names")
    };

    let mut charter = Charter::from_first_epoch(signed(founding(), &[1, 2])).expect("enough votes");
    assert_eq!(charter.admit(&node("UA", 1)), Ok(MemberRole::Member));
    assert_eq!(charter.admit(&node("NATO", 4)), Ok(MemberRole::Observer));
    assert!(matches!(
        charter.admit(&node("UA", 2)),
        Err(AdmitError::Certificate(_))
    ));
    assert!(matches!(
        charter.admit(&node("DE", 1)),
        Err(AdmitError::UnknownMember(_))
    ));

    let revoked = CharterEpoch {
        epoch: 2,
        previous: charter.hash(),
        revocations: vec![Revocation {
            name: String::new(),
            only_of: None,
            key: root(99).node_key(),
            cutoff: [(LogId([1; 16]), Seq(4), EntryHash([2; 32]))]
                .into_iter()
                .collect(),
        }],
        ..founding()
    };

    charter
        .extend(signed(revoked, &[1, 2]))
        .expect("enough votes");
    assert_eq!(
        charter.admit(&node("UA", 1)),
        Err(AdmitError::Revoked(root(99).node_key()))
    );
    assert_eq!(
        charter.admit_log(&node("UA", 1)),
        Ok(MemberRole::Member),
        "its log stays readable"
    );

    let without_pl = CharterEpoch {
        epoch: 3,
        previous: charter.hash(),
        members: founding()
            .members
            .into_iter()
            .filter(|member| member.code.as_str() != "PL")
            .collect(),
        cutoffs: vec![empty_cutoff("PL")],
        ..founding()
    };

    charter
        .extend(signed(without_pl, &[1, 2]))
        .expect("enough votes");
    assert!(matches!(
        charter.admit(&node("PL", 3)),
        Err(AdmitError::UnknownMember(_))
    ));
    assert_eq!(
        charter.admit_log(&node("PL", 3)),
        Ok(MemberRole::Member),
        "entries of a former member stay readable"
    );
    assert!(charter.admit_log(&node("PL", 2)).is_err());
    assert_eq!(Charter::decode(&charter.encode()), Ok(charter));
}

fn empty_cutoff(code: &str) -> MemberCutoff {
    MemberCutoff {
        member: code.parse().expect("valid member code"),
        trusted: vec![],
        cutoff: Cutoff::default(),
    }
}

fn two_of_three() -> Charter {
    Charter::from_first_epoch(signed(founding(), &[1, 2])).expect("enough votes")
}

fn next(charter: &Charter, change: impl FnOnce(&mut CharterEpoch)) -> CharterEpoch {
    let mut epoch = CharterEpoch {
        epoch: charter.current().epoch + 1,
        previous: charter.hash(),
        revocations: charter.own_revocations_for_epoch(),
        cutoffs: vec![],
        ..charter.current().clone()
    };
    change(&mut epoch);

    if epoch.cutoffs.is_empty() {
        epoch.cutoffs = epoch
            .members_to_cut_off(charter.current())
            .iter()
            .map(|code| empty_cutoff(code.as_str()))
            .collect();
    }

    epoch
}

/// Builds UA's revocation of key 99, signed with `root_seed` (UA's root is 1). The log stays valid up to and including
/// `last`, if given.
fn own(root_seed: u8, log: u8, last: Option<u64>) -> OwnRevocation {
    let last_valid: Vec<_> = last
        .map(|seq| (LogId([log; 16]), Seq(seq), EntryHash([2; 32])))
        .into_iter()
        .collect();
    let revocation = Revocation {
        key: root(99).node_key(),
        name: "kyiv-2 of UA".into(),
        only_of: None,
        cutoff: last_valid.into_iter().collect(),
    };

    let founding = two_of_three().founding_hash();
    OwnRevocation::sign(
        founding,
        "UA".parse().expect("valid member code"),
        revocation,
        &root(root_seed),
    )
    .expect("within limits")
}

#[test]
fn unilateral_revocation_affects_only_own_logs() {
    let mut charter = two_of_three();
    let key = root(99).node_key();
    let log = LogId([1; 16]);
    let ua = "UA".parse().expect("valid member code");
    assert!(
        matches!(
            charter.revoke(own(2, 1, Some(4))),
            Err(CharterError::Own { .. })
        ),
        "signed by another root"
    );
    assert_eq!(charter.revoke(own(1, 1, Some(4))), Ok(true));
    assert_eq!(
        charter.revoke(own(1, 1, Some(4))),
        Ok(false),
        "a duplicate is redundant"
    );
    assert_eq!(
        charter.revoke(own(1, 1, Some(9))),
        Ok(false),
        "a log end never moves forward"
    );
    assert!(charter.is_revoked(ua, &key));
    assert_eq!(
        charter
            .log_end(
                Writer {
                    member: ua,
                    key,
                    term: 0
                },
                &log
            )
            .map(|end| end.height()),
        Some(5)
    );

    let pl = "PL".parse().expect("valid member code");
    assert!(
        !charter.is_revoked(pl, &key),
        "UA's revocation must not affect PL, which may have certified the same key"
    );
    assert_eq!(charter.current().epoch, 1);
    assert_ne!(charter.state_hash(), two_of_three().state_hash());
    assert_eq!(Charter::decode(&charter.encode()), Ok(charter.clone()));

    let epoch = next(&charter, |_| {});
    assert_eq!(
        epoch.revocations.len(),
        1,
        "the next epoch incorporates the revocation"
    );

    charter
        .extend(signed(epoch, &[1, 2]))
        .expect("enough votes");
    assert!(charter.own_revocations().is_empty() && charter.is_revoked(ua, &key));
    assert!(
        !charter.is_revoked(pl, &key),
        "the incorporated revocation still affects only UA's logs"
    );
    assert_eq!(
        charter
            .log_end(
                Writer {
                    member: ua,
                    key,
                    term: 0
                },
                &log
            )
            .map(|end| end.height()),
        Some(5)
    );
}

#[test]
fn charter_merge_is_order_independent() {
    let founded = two_of_three();
    let with = |revocations: &[OwnRevocation]| {
        let mut charter = founded.clone();
        for own in revocations {
            charter
                .revoke(own.clone())
                .expect("signed by the member's root");
        }
        charter
    };

    let mut longer = founded.clone();
    longer
        .extend(signed(
            next(&founded, |epoch| epoch.federation = "renamed".into()),
            &[2, 3],
        ))
        .expect("enough votes");

    let copies = [
        with(&[own(1, 1, Some(4))]),
        with(&[own(1, 1, Some(2)), own(1, 2, Some(7))]),
        longer,
    ];

    let mut ends = Vec::new();
    for order in [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ] {
        let mut charter = founded.clone();
        for copy in order {
            let merged = charter
                .merged(&copies[copy].encode())
                .expect("same federation");
            charter = merged.charter.unwrap_or(charter);
        }

        for copy in &copies {
            let again = charter.merged(&copy.encode()).expect("same federation");
            assert_eq!(again.charter, None);
            assert!(again.peer_is_behind);
            assert_eq!(again.diverged, None);
        }

        ends.push(charter);
    }

    assert!(ends.iter().all(
        |charter| charter.state_hash() == ends[0].state_hash() && charter.current().epoch == 2
    ));
}

/// A majority signs two epochs with the same number by mistake.
#[test]
fn longer_branch_replaces_rival_epoch_only_if_nothing_is_lost() {
    let founded = two_of_three();
    let extended = |charter: &Charter, change: &dyn Fn(&mut CharterEpoch)| {
        let mut longer = charter.clone();
        longer
            .extend(signed(next(charter, change), &[1, 2, 3]))
            .expect("enough votes");
        longer
    };
    let admit = |epoch: &mut CharterEpoch, code: &str, seed: u8| {
        epoch.members.push(member(code, seed, MemberRole::Member));
        epoch.members.sort_by_key(|member| member.code);
    };
    let with_ee = extended(&founded, &|epoch| admit(epoch, "EE", 7));
    let with_fi = extended(&founded, &|epoch| admit(epoch, "FI", 8));
    let split = with_ee.merged(&with_fi.encode()).expect("same federation");
    assert_eq!(split.charter, None);
    assert_eq!(split.diverged, Some(2));

    let without = extended(&with_fi, &|_| {});
    let still_split = with_ee.merged(&without.encode()).expect("same federation");
    assert_eq!(still_split.charter, None, "EE's entries would be lost");
    assert_eq!(still_split.diverged, Some(2), "EE's entries would be lost");
    let whole = extended(&with_fi, &|epoch| admit(epoch, "EE", 7));
    let healed = with_ee.merged(&whole.encode()).expect("same federation");
    assert_eq!(healed.charter, Some(whole));
    assert_eq!(healed.diverged, None);
}

/// The founder alone signs the first two epochs. A thief of its root key can sign a rival epoch 2, but members must not
/// switch to that branch.
#[test]
fn stolen_founder_key_cannot_replace_second_epoch() {
    let alone = CharterEpoch {
        members: vec![member("UA", 1, MemberRole::Member)],
        ..founding()
    };
    let founded =
        Charter::from_first_epoch(signed(alone, &[1])).expect("the founder is the only voter");
    let extended = |charter: &Charter, members: Vec<CharterMember>, signers: &[u8]| {
        let mut longer = charter.clone();
        longer
            .extend(signed(
                next(charter, |epoch| epoch.members = members),
                signers,
            ))
            .expect("enough votes");
        longer
    };

    let ours = extended(&founded, founding().members, &[1]);
    let crowd = [
        vec![
            member("AA", 7, MemberRole::Member),
            member("BB", 8, MemberRole::Member),
        ],
        founding().members,
    ];
    let rival = extended(&founded, crowd.concat(), &[1]);
    let taken_over = extended(
        &rival,
        vec![member("UA", 1, MemberRole::Member)],
        &[1, 7, 8],
    );
    let merged = ours.merged(&taken_over.encode()).expect("same federation");
    assert_eq!(merged.charter, None);
    assert_eq!(merged.diverged, Some(2));
}

#[test]
fn newest_sealing_key_applies_until_root_key_is_replaced() {
    let lt = "LT".parse().unwrap();
    let base = Charter::from_first_epoch(signed(founding(), &[1, 2])).unwrap();
    let [older, newer] = [7, 8].map(|key| {
        let mut charter = base.clone();
        charter
            .rekey(
                lt,
                SealingPublicKey::new([key; _]),
                &root(2),
                WallMs(key.into()),
            )
            .unwrap();
        charter
    });

    assert_eq!(
        base.clone()
            .rekey(lt, SealingPublicKey::new([9; _]), &root(1), WallMs(9)),
        Err(CharterError::Rekey { member: lt })
    );

    let mut both = older.merged(&newer.encode()).unwrap().charter.unwrap();
    assert_eq!(
        newer.merged(&older.encode()).unwrap().charter.as_ref(),
        Some(&both)
    );

    // An epoch drafted before the rotation does not reinstate the old key.
    let groups = [("solo".to_owned(), vec![lt].try_into().unwrap())].into();
    both.extend(signed(
        CharterEpoch {
            epoch: 2,
            previous: both.hash(),
            groups,
            ..founding()
        },
        &[1, 3],
    ))
    .unwrap();
    assert_eq!(
        (both.sealing_key(lt), Charter::decode(&both.encode())),
        (Some(SealingPublicKey::new([8; _]).id()), Ok(both.clone()))
    );

    let mut third = CharterEpoch {
        epoch: 3,
        previous: both.hash(),
        ..founding()
    };
    third.members[0] = member("LT", 5, MemberRole::Member);
    third.cutoffs = vec![empty_cutoff("LT")];
    both.extend(signed(third, &[1, 3])).unwrap();
    assert_eq!(
        (
            both.sealing_key(lt),
            both.merged(&newer.encode()).unwrap().charter
        ),
        (Some(SealingPublicKey::new([5; _]).id()), None)
    );
}

#[test]
fn revocation_is_valid_only_in_its_own_federation() {
    let epoch = CharterEpoch {
        federation: "Trial".into(),
        ..founding()
    };
    let mut trial = Charter::from_first_epoch(signed(epoch, &[1, 2])).expect("enough votes");
    assert!(trial.revoke(own(1, 1, None)).is_err());

    let mut charter = two_of_three();
    assert_eq!(charter.revoke(own(1, 1, None)), Ok(true));
    assert_eq!(charter.revocations().len(), 1);
    assert_ne!(charter.short_hash(1), trial.short_hash(1));
}
