//! Withdrawals of records that this store has never had.

use vatra_schema::change::{Withdrawal, WithdrawnAlert};
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use vatra_schema::view::Summary;

use super::*;

/// Returns the withdrawal that UA writes for an alert, and the summary of that alert.
fn withdrawal() -> (Withdrawal, Summary) {
    let mut alert = create(1);
    alert.ops.push(text("severity", "extreme"));
    alert.ops.push(text("instruction", "Boil water"));
    alert.ops.push(Op::Add {
        set: "sectors".into(),
        key: "water".into(),
        value: Value::Bool(true),
    });
    let record = record_id(member(UA), &alert);

    let mut fixture = ProjectorFixture::new();
    fixture.publish(UA, Change::Create(alert));
    let view = fixture.view(record).unwrap();
    let snapshot = fixture.store.reader().snapshot().unwrap();
    let views = &fixture.projector.views;
    let mut withdrawals = views.withdrawals(&snapshot, &view).unwrap();
    assert_eq!(withdrawals.len(), 1);
    (withdrawals.remove(0), view.summary())
}

#[test]
fn withdrawal_retracts_a_record_that_never_arrived() {
    let (withdrawal, original) = withdrawal();
    let expected = WithdrawnAlert {
        kind: AlertKind::Outage,
        severity: Severity::Extreme,
        class: vatra_protocol::Class::Flash,
        status: AlertStatus::Active,
        sectors: vec![Sector::Water],
        is_urgent: true,
    };
    assert_eq!(withdrawal.alert, Some(expected));
    assert_eq!(withdrawal.label, Tlp::Green);
    assert_eq!(withdrawal.elements.len(), 1);

    let mut fixture = ProjectorFixture::new();
    let events = fixture.publish(UA, Change::Withdrawal(withdrawal.clone()));
    assert_eq!(events, [EventType::AlertRetracted]);

    let snapshot = fixture.store.reader().snapshot().unwrap();
    let views = &fixture.projector.views;
    let residue = views.residue(&snapshot, withdrawal.record).unwrap();
    let residue = residue.unwrap();
    assert!(residue.elements.keys().eq(withdrawal.elements.keys()));
    assert!(!crate::newer::exists(&snapshot).unwrap());

    let filtered = |it: Summary| {
        let rating = (it.severity, it.class, it.attention);
        (it.owner, it.tlp, it.alert_kind, it.sectors, rating)
    };
    assert_eq!(residue.summary.map(filtered), Some(filtered(original)));
}

#[test]
fn withdrawal_by_another_member_leaves_no_residue() {
    let (withdrawal, _) = withdrawal();
    let record = withdrawal.record;
    let mut fixture = ProjectorFixture::new();
    fixture.publish(UA, Change::Create(create(1)));

    assert_eq!(fixture.publish(LT, Change::Withdrawal(withdrawal)), []);
    let snapshot = fixture.store.reader().snapshot().unwrap();
    let residue = fixture.projector.views.residue(&snapshot, record).unwrap();
    assert_eq!(residue, None);
}
