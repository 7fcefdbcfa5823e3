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
