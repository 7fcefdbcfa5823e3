//! Bundles whose exporter is no longer admitted, as an archive and as a thief's forgery.

use vatra_bundle::{BundleItem, BundleReader, BundleWriter, ChainFinder, Chains, ReadError};
use vatra_protocol::charter::{
    Charter, CharterEpoch, Cutoff, MemberCutoff, MemberRole, PinnedEntry, PinnedRange, Revocation,
    SealingPublicKey,
};
use vatra_protocol::{Entry, ForkProof, Seq, SignedHeader};

use crate::support::*;

/// Returns a cutoff that keeps these inclusive ranges of UA's `log`.
fn cutoff(log: &[Entry], ranges: &[(usize, usize)]) -> Cutoff {
    let pinned = ranges.iter().map(|&(first, last)| PinnedRange {
        first: Seq(first as u64),
        last: Seq(last as u64),
        hash: log[last].header.hash(),
    });

    let mut cutoff = Cutoff::default();
    cutoff.keep(log_of(0), pinned.collect());
    cutoff
}

/// Returns a charter that revokes the key of UA's node, which exports the bundles.
fn revoking(cutoff: Cutoff) -> Charter {
    next_charter(|epoch| {
        epoch.revocations = vec![Revocation {
            name: String::new(),
            only_of: None,
            key: node(0).node_key(),
            cutoff,
        }];
    })
}

/// Returns a charter with a member cutoff of UA. `change` receives the index of UA among the members.
fn cutting_off(cutoff: Cutoff, change: impl FnOnce(&mut CharterEpoch, usize)) -> Charter {
    let member = certificate(0).certificate().member;
    next_charter(|epoch| {
        let index = epoch.members.iter().position(|ua| ua.code == member);
        change(epoch, index.unwrap());

        epoch.cutoffs = vec![MemberCutoff {
            member,
            trusted: Vec::new(),
            cutoff,
        }];
    })
}

/// Returns a log of UA's node that differs from the genuine one from entry `seq` on.
fn forged_from(seq: usize, count: usize) -> Vec<Entry> {
    let mut texts = texts(count);
    texts[seq] = b"forged".to_vec();
    log(0, &texts)
}

fn chains(
    bytes: &[u8],
    local: &Charter,
    stored: &[Entry],
    entries_max: u64,
) -> Result<Chains, ReadError> {
    let mut reader = BundleReader::open(bytes, Some(local), GENEROUS_LIMITS)?;
    assert!(reader.is_exporter_revoked());
    assert!(reader.newer_charter().is_none());

    let mut finder = ChainFinder::new(entries_max);
    while let Some(item) = reader.next_item()? {
        if let BundleItem::Entries(chunk) = item {
            finder.add(reader.charter(), &chunk)?;
        }
    }

    let Ok(chains) = finder.finish(|_, _, hash| {
        let entry = stored.iter().find(|entry| entry.header.hash() == hash);
        Ok::<_, !>(entry.map(|entry| entry.header.prev))
    });
    Ok(chains)
}

/// Returns what a bundle of `entries` yields to a reader that has the charter `local` and the entries `stored`.
fn yielded(entries: &[Entry], local: &Charter, stored: &[Entry]) -> Vec<Entry> {
    let (bytes, _) = bundle(&charter(), entries);
    let chains = chains(&bytes, local, stored, 100).unwrap();

    let mut kept = read(&bytes, Some(local)).unwrap();
    kept.retain(|entry| chains.exclusion(entry).is_none());
    assert_eq!(chains.excluded_count(), (entries.len() - kept.len()) as u64);

    kept.iter().map(|entry| entry.entry().clone()).collect()
}

#[test]
fn archive_outlives_the_node_key_the_root_key_and_the_membership() {
    let own = log(0, &texts(5));
    let foreign = log(1, &texts(3));
    let kept = || cutoff(&own, &[(0, 3)]);

    let removed = cutting_off(kept(), |epoch, ua| drop(epoch.members.remove(ua)));
    let new_root = cutting_off(kept(), |epoch, ua| {
        epoch.members[ua].root = root(9).root_key();
        epoch.members[ua].sealing = SealingPublicKey::new([9; _]);
    });

    let entries = [&own[..], &foreign[..]].concat();
    let expected = [&own[..4], &foreign[..]].concat();
    for local in [revoking(kept()), removed, new_root] {
        assert_eq!(yielded(&entries, &local, &[]), expected);
    }
}

#[test]
fn every_pinned_branch_is_chained_and_no_other() {
    let own = log(0, &texts(6));
    let clone = forged_from(2, 4);
    let forged = forged_from(1, 5);

    let pins = own[2..4]
        .iter()
        .chain(&clone[2..])
        .map(|entry| PinnedEntry {
            seq: entry.header.seq,
            hash: entry.header.hash(),
        });
    let mut kept = cutoff(&own, &[(0, 5)]);
    kept.keep(log_of(0), kept.end_of(&log_of(0)).with_pins(pins));

    let genuine = [&own[..], &clone[2..]].concat();
    let entries = [&genuine[..], &forged[1..]].concat();
    assert_eq!(yielded(&entries, &revoking(kept), &[]), genuine);
}

#[test]
fn node_of_demoted_member_is_still_an_admitted_exporter() {
    let demoted = cutting_off(Cutoff::default(), |epoch, ua| {
        epoch.members[ua].role = MemberRole::Observer;
    });

    let (bytes, _) = bundle(&charter(), &log(0, &texts(1)));
    let reader = BundleReader::open(bytes.as_slice(), Some(&demoted), GENEROUS_LIMITS).unwrap();
    assert!(!reader.is_exporter_revoked());
}

#[test]
fn forged_branch_is_excluded_in_any_order() {
    let own = log(0, &texts(5));
    let local = revoking(cutoff(&own, &[(0, 4)]));

    for seq in 0..own.len() {
        let forged = forged_from(seq, 7);

        let mut entries = [&forged[seq..], &own[..], &own[..1]].concat();
        let mut expected = [&own[..], &own[..1]].concat();
        assert_eq!(yielded(&entries, &local, &[]), expected);

        entries.reverse();
        expected.reverse();
        assert_eq!(yielded(&entries, &local, &[]), expected);

        // The genuine last entry does not vouch for another predecessor.
        let spliced = [&forged[seq.min(3)..4], &own[4..]].concat();
        let expected = if seq < 4 { &own[4..] } else { &own[3..] };
        assert_eq!(yielded(&spliced, &local, &[]), expected);
    }
}

#[test]
fn each_range_chains_to_its_own_hash_and_ends_at_a_missing_entry() {
    let own = log(0, &texts(10));
    let local = revoking(cutoff(&own, &[(0, 2), (5, 8)]));
    assert_eq!(yielded(&own, &local, &[]), [&own[..3], &own[5..9]].concat());

    let without_7 = [&own[..7], &own[8..]].concat();
    let expected = [&own[..3], &own[8..9]].concat();
    assert_eq!(yielded(&without_7, &local, &[]), expected);

    let without_2 = [&own[..2], &own[3..]].concat();
    assert_eq!(yielded(&without_2, &local, &[]), own[5..9]);
    assert!(yielded(&own, &revoking(Cutoff::default()), &[]).is_empty());
}

#[test]
fn stored_entries_complete_a_chain_only_if_they_are_on_it() {
    let own = log(0, &texts(6));
    let forged = forged_from(1, 6);
    let local = revoking(cutoff(&own, &[(0, 5)]));

    assert_eq!(yielded(&own[..3], &local, &own[3..]), own[..3]);
    assert!(yielded(&own[..3], &local, &own[3..5]).is_empty());
    assert!(yielded(&own[..3], &local, &own[4..]).is_empty());

    // The thief planted the end of the branch before the revocation.
    let stored = [&forged[3..], &own[5..]].concat();
    assert!(yielded(&forged[1..3], &local, &stored).is_empty());
}

#[test]
fn entries_held_in_memory_are_limited() {
    let own = log(0, &texts(9));
    let local = revoking(cutoff(&own, &[(0, 4)]));
    let (bytes, _) = bundle(&charter(), &own);

    assert!(chains(&bytes, &local, &[], 5).is_ok());
    let error = chains(&bytes, &local, &[], 4).unwrap_err();
    assert!(
        matches!(error, ReadError::TooManyRevokedEntries { limit: 4 }),
        "{error:?}"
    );
}

#[test]
fn only_fork_proofs_of_valid_keys_are_returned() {
    let proofs = [0, 1].map(|member| {
        let one = SignedHeader::of(&log(member, &texts(1))[0]);
        let other = SignedHeader::of(&log(member, &[b"other".to_vec()])[0]);
        ForkProof::new(descriptor(member), one, other)
    });

    let secret = node(0);
    let manifest = manifest(&charter(), &[]);
    let mut writer =
        BundleWriter::begin(Vec::new(), &secret, &manifest, &charter().encode()).unwrap();
    writer.add_fork_proofs(&proofs).unwrap();
    let (bytes, _) = writer.finish().unwrap();

    let local = revoking(cutoff(&log(0, &texts(3)), &[(0, 2)]));
    let mut reader = BundleReader::open(bytes.as_slice(), Some(&local), GENEROUS_LIMITS).unwrap();
    let Some(BundleItem::Forks(found)) = reader.next_item().unwrap() else {
        panic!("the bundle starts with its fork proofs");
    };

    assert_eq!(found, proofs[1..]);
    assert_eq!(reader.ignored_fork_proofs(), 1);
}
