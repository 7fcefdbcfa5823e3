//! The storage quota and the write budgets of local clients (guarantee P8).

use vatra_protocol::charter::{Quota, QuotaTier};

use super::*;

fn used_bytes(fixture: &Fixture) -> u64 {
    fixture.core.replica.quota_usage().map(|it| it.bytes).sum()
}

/// Counts the node's share as used, except for `free_bytes`.
fn fill_share(fixture: &mut Fixture, free_bytes: u64) {
    let log = fixture.write(draft("one")).unwrap().log;

    let filler = Quota::DEFAULT.node_bytes - used_bytes(fixture) - free_bytes;
    fixture
        .core
        .replica
        .add_stored_bytes(log, filler.try_into().unwrap());
}

#[test]
fn usage_grows_with_each_write_and_survives_a_restart() {
    let mut fixture = Fixture::new();
    fixture.write(draft("one")).unwrap();
    let before = used_bytes(&fixture);

    fixture.write(draft("two")).unwrap();
    let after = used_bytes(&fixture);
    assert!(after > before);
    assert_eq!(used_bytes(&fixture.restart(load_fence)), after);
}

#[test]
fn full_quota_refuses_a_routine_alert_but_not_a_flash_alert() {
    let mut fixture = Fixture::new();
    fill_share(&mut fixture, 0);

    let refused = fixture.write(alert(1, Class::Routine));
    assert!(
        matches!(refused, Err(LocalError::QuotaExceeded(_))),
        "{refused:?}"
    );
    fixture.write(alert(2, Class::Flash)).unwrap();
}

#[test]
fn token_that_has_spent_its_budget_does_not_block_another() {
    let mut fixture = Fixture::new();
    let now = fixture.now().mono;
    let spent = Quota::DEFAULT.node_bytes / 2;
    fixture
        .core
        .charge_budget(now, "script".to_owned(), QuotaTier::Write, spent)
        .unwrap();
    fill_share(&mut fixture, spent / 2);

    fixture.options.may_fill_quota = false;
    fixture.options.token_name = Some("script".to_owned());
    assert_eq!(
        fixture.write(draft("two")),
        Err(LocalError::BudgetExhausted)
    );

    fixture.options.token_name = Some("desk".to_owned());
    fixture.write(draft("two")).unwrap();
}
