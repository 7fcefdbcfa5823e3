//! Records of removed and demoted members, and entries whose revocation lapses.

use vatra_protocol::charter::{
    CharterEpoch, Cutoff, MemberCutoff, MemberRole, OwnRevocation, Revocation, SealingPublicKey,
};
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::{EndReason, OwnerStatus};

use super::*;
use crate::listing::Listing;

fn founding() -> Charter {
    let epoch = CharterEpoch {
        revocations: Vec::new(),
        ..revoking_charter(UA, None).current().clone()
    };
    Charter::from_first_epoch(sign_by_both(epoch)).expect("both members should have signed")
}

/// Returns `charter` with an epoch that applies `change`. If UA has a cutoff, it keeps its entries up to `last`.
fn amended(
    charter: &Charter,
    last: &CheckedEntry,
    change: impl FnOnce(&mut CharterEpoch),
) -> Charter {
    let mut next = charter.clone();
    let mut epoch = founding().current().clone();
    epoch.epoch = charter.current().epoch + 1;
    epoch.previous = charter.hash();
    change(&mut epoch);

    let cutoff: Cutoff = [(log_of(UA), last.header().seq, last.hash())]
        .into_iter()
        .collect();
    let cutoff = |member| MemberCutoff {
        member,
        trusted: Vec::new(),
        cutoff: cutoff.clone(),
    };
    epoch.cutoffs = epoch
        .members_to_cut_off(charter.current())
        .into_iter()
        .map(cutoff)
        .collect();

    next.extend(sign_by_both(epoch))
        .expect("epoch should be valid");
    next
}

fn remove_ua(epoch: &mut CharterEpoch) {
    epoch.members.pop();
}

fn id(number: u32) -> RecordId {
    record_id(member(UA), &create(number))
}

pub(super) fn types(events: &[StoredEvent]) -> Vec<(EventType, RecordId)> {
    events
        .iter()
        .map(|event| (event.event_type, event.record))
        .collect()
}

#[test]
fn removal_ends_active_alerts_once_and_keeps_digest() {
    let mut fixture = ProjectorFixture::new();
    let shared = Create {
        writers: vec![member(LT), member(UA)],
        ..create(20)
    };
    let shared_id = record_id(member(UA), &shared);
    let creates = (0..12).map(create).chain([shared]).map(Change::Create);
    let first = fixture.entry(UA, &Vec::from_iter(creates));
    let resolved = fixture.entry(
        UA,
        &[edit(
            id(0),
            SectionId::Core,
            vec![id_of(&first)],
            text("status", "resolved"),
        )],
    );

    let late = fixture.entry(UA, &[Change::Create(create(30))]);
    let removed = amended(&founding(), &resolved, remove_ua);
    fixture.ingest(vec![first.clone(), resolved.clone()]);
    let digest = fixture.projector.state.digest;
    fixture.ingest(vec![late.clone()]);

    // Restart after more and more commits, until one scan completes.
    let mut events = fixture.commit_chunk(&Batch {
        charter: Some(removed.encode()),
        ..Batch::default()
    });
    for commits in 1..12 {
        for _ in 0..commits {
            events.extend(fixture.commit_chunk(&Batch::default()));
        }
        fixture.restart(&removed);
    }
    assert!(!fixture.projector.has_work());
    let ended = (1..12).map(|number| (EventType::AlertCancelled, id(number)));
    let expected = [(EventType::AlertRetracted, id(30))]
        .into_iter()
        .chain(ended);
    assert_eq!(
        types(&events),
        Vec::from_iter(expected.chain([(EventType::AlertUpdated, shared_id)]))
    );
    assert!(String::from_utf8_lossy(&events[1].view).contains(r#""end_reason":"member_removed""#));

    let mut informed = ProjectorFixture::new();
    informed.ingest_charter(&removed);
    informed.heads.clone_from(&fixture.heads);
    informed.ingest(vec![first, resolved.clone(), late]);

    let readmitted = amended(&removed, &resolved, |_| {});
    for node in [&mut fixture, &mut informed] {
        let standing = |node: &ProjectorFixture, record| {
            let alert = node.alert(record);
            let listing = Listing::load(&node.projector.views).unwrap();
            assert_eq!(
                listing.get(record).map(|row| row.summary.status),
                Some(alert.status)
            );
            (alert.status, alert.end_reason, alert.owner_status)
        };

        assert_eq!(node.projector.state.digest, digest);
        assert_eq!(standing(node, id(0)), (AlertStatus::Resolved, None, None));
        assert_eq!(
            standing(node, shared_id),
            (AlertStatus::Active, None, Some(OwnerStatus::Removed))
        );
        assert_eq!(
            types(&node.ingest_charter(&readmitted)),
            [(EventType::AlertUpdated, shared_id)]
        );
        assert_eq!(standing(node, shared_id), (AlertStatus::Active, None, None));

        node.publish(LT, response_edit(id(1), "seen"));
        assert_eq!(
            standing(node, id(1)),
            (AlertStatus::Cancelled, Some(EndReason::MemberRemoved), None)
        );
    }

    assert_eq!(
        fixture.projector.state.digest,
        informed.projector.state.digest
    );
}

#[test]
fn demotion_marks_active_alerts() {
    let mut fixture = ProjectorFixture::new();
    let entry = fixture.entry(UA, &[Change::Create(create(1))]);
    fixture.ingest(vec![entry.clone()]);

    let demoted = amended(&founding(), &entry, |epoch| {
        epoch.members[1].role = MemberRole::Observer
    });
    assert_eq!(
        types(&fixture.ingest_charter(&demoted)),
        [(EventType::AlertUpdated, id(1))]
    );
    assert_eq!(
        fixture.alert(id(1)).owner_status,
        Some(OwnerStatus::Observer)
    );

    let removed = amended(&demoted, &entry, remove_ua);
    assert_eq!(
        types(&fixture.ingest_charter(&removed)),
        [(EventType::AlertCancelled, id(1))]
    );
}

#[test]
fn lapsed_revocation_restores_records_up_to_member_cutoff() {
    let mut fixture = ProjectorFixture::new();
    let entries = [1, 2, 3].map(|number| fixture.entry(UA, &[Change::Create(create(number))]));
    fixture.ingest(entries[..2].to_vec());
    fixture.publish(LT, response_edit(id(1), "seen"));
    let before = fixture.projector.state;
    fixture.ingest(entries[2..].to_vec());
    let mut forged = founding();
    let revocation = Revocation {
        key: secret(UA).node_key(),
        name: String::new(),
        only_of: None,
        cutoff: Cutoff::default(),
    };
    forged
        .revoke(
            OwnRevocation::sign(forged.founding_hash(), member(UA), revocation, &root(UA)).unwrap(),
        )
        .unwrap();
    fixture.ingest_charter(&forged);
    assert_eq!(fixture.projector.state.alerts, 0);

    let replaced = amended(&founding(), &entries[1], |epoch| {
        epoch.members[1].root = root(9).root_key();
        epoch.members[1].sealing = SealingPublicKey::new([9; _]);
    });
    let mut events = fixture.commit_chunk(&Batch {
        charter: Some(replaced.encode()),
        ..Batch::default()
    });

    fixture.restart(&replaced);
    events.extend(fixture.finish());

    let created = [1, 2].map(|number| (EventType::AlertCreated, id(number)));
    let restored = [1, 2].map(|number| (EventType::AlertUpdated, id(number)));
    assert_eq!(
        types(&events),
        [
            created[0],
            (EventType::AlertResponded, id(1)),
            restored[0],
            created[1],
            restored[1]
        ]
    );
    assert_eq!(fixture.projector.state.alerts, before.alerts);
    assert_eq!(fixture.projector.state.digest, before.digest);
}
