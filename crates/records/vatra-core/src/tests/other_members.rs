//! The entries of another member: ownership, quarantine and order of arrival (guarantees P3, P5 and P7).

use vatra_protocol::quarantine::{QuarantineRule, QuarantineRules, QuarantinedOrigin};

use super::*;

fn quarantine_of_lt() -> QuarantineRules {
    let rule = QuarantineRule {
        is_active: true,
        ..QuarantineRule::default()
    };
    QuarantineRules::from([(QuarantinedOrigin::Member(testing::member(LT)), rule)])
}

/// Returns the height up to which a portable cursor counts the log of LT as delivered.
fn cursor_height(fixture: &Fixture) -> u64 {
    fixture.core.stream_point().unwrap().heights[&testing::log_of(LT)]
}

#[test]
fn alert_of_another_member_cannot_be_edited_or_erased() {
    let (record, create) = alert_of_lt();
    let mut fixture = Fixture::new();
    fixture.import(&[create]);

    for op in [patch(record, "two"), erase(record, "mistake")] {
        let result = fixture.write(op);
        assert!(
            matches!(result, Err(LocalError::NotWriter { .. })),
            "{result:?}"
        );
    }
}

#[test]
fn release_from_quarantine_converges_with_a_node_that_had_none() {
    let (record, create) = alert_of_lt();
    let changes = [create];
    let mut reference = Fixture::new();
    reference.import(&changes);

    let mut fixture = Fixture::new();
    fixture.core.set_quarantine(quarantine_of_lt());
    fixture.import(&changes);
    assert!(!fixture.is_visible(record));
    assert_eq!(cursor_height(&fixture), 0);

    fixture.core.set_quarantine(QuarantineRules::new());
    for _ in 0..10 {
        fixture.core.work_on_backlog(fixture.now());
    }
    assert_eq!(fixture.core.state().digest, reference.core.state().digest);
    assert_eq!(cursor_height(&fixture), 1);
}

#[test]
fn quarantine_of_a_node_withholds_the_first_entry_of_its_new_key() {
    let mut fixture = Fixture::new();
    let (earlier, create) = alert_of_lt();
    fixture.import(&[create]);

    let origin = QuarantinedOrigin::Node(testing::secret(LT).node_key());
    let rule = QuarantineRule {
        is_active: true,
        kept: fixture.core.stored_entries(origin).unwrap(),
        ..QuarantineRule::default()
    };
    fixture.core.set_quarantine([(origin, rule)].into());

    // The fixture's third writer is a node of LT too, and gets the name of the first.
    let successor = LT + 1;
    let mut descriptor = testing::log_row(LT, Head::EMPTY).descriptor;
    let old = SignedCertificate::decode(&descriptor.certificate).unwrap();
    let mut certificate = old.certificate().clone();
    certificate.key = testing::secret(successor).node_key();
    certificate.serial += 1;
    let root = testing::root(LT);
    descriptor.certificate = certificate.sign(&root).unwrap().encode().into();

    let owner = testing::member(LT);
    let create = Create {
        writers: vec![owner],
        ..testing::create(1)
    };
    let later = record_id(owner, &create);
    let import = CoreInput::Import {
        import: 2,
        logs: vec![fixture.core.replica.trust().check_log(descriptor).unwrap()],
        entries: vec![ProjectorFixture::new().entry(successor, &[Change::Create(create)])],
    };
    fixture.core.round(fixture.now(), [import]);
    assert!(fixture.is_visible(earlier));
    assert!(!fixture.is_visible(later));

    // The site merges the stored rules into its own at each start, where a derived one would outlive the release.
    let stored = fixture.core.views().origins.quarantine().unwrap();
    assert_eq!(Vec::from_iter(stored.site_rules().into_keys()), [origin]);

    fixture.core.set_quarantine(QuarantineRules::new());
    for _ in 0..10 {
        fixture.core.work_on_backlog(fixture.now());
    }
    assert!(fixture.is_visible(later));
}

#[test]
fn quarantine_that_was_set_on_a_full_disk_applies_to_the_next_entry() {
    let mut fixture = Fixture::new();
    fixture.disk.set_fault(Some(ReadOnlyReason::Full));
    fixture.core.set_quarantine(quarantine_of_lt());
    fixture.disk.set_fault(None);
    fixture.wait_for_retry();

    let (record, create) = alert_of_lt();
    assert!(fixture.import(&[create]).is_stored);
    assert!(!fixture.is_visible(record));
}

#[test]
fn portable_cursor_excludes_a_response_until_its_alert_exists() {
    let create = draft("one");
    let record = create.record(testing::member(UA));
    let mut fixture = Fixture::new();

    fixture.import(&[testing::response_edit(record, "early")]);
    assert_eq!(cursor_height(&fixture), 0);

    fixture.write(create).unwrap();
    assert_eq!(cursor_height(&fixture), 1);
}
