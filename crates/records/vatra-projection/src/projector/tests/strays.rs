//! Suppression of changes in strays, which share their position with an entry of another branch.

use super::*;

#[test]
fn panic_in_stray_suppresses_only_the_stray_and_survives_restart() {
    let mut fixture = ProjectorFixture::new();
    let mut twin = ProjectorFixture::new();
    let first = fixture.entry(UA, &[Change::Create(create(1))]);
    twin.heads = fixture.heads.clone();
    fixture.ingest(vec![first]);

    let harmless = fixture.entry(UA, &[Change::Create(create(2))]);
    let poison = Create {
        ops: vec![text("title", "panic in the projector, please")],
        ..create(3)
    };
    let stray = twin.entry(UA, &[Change::Create(poison)]);
    let batch = Batch {
        strays: [stray.hash()].into(),
        entries: vec![harmless, stray],
        ..Batch::default()
    };
    let created = Vec::from_iter(
        fixture
            .commit_chunk(&batch)
            .into_iter()
            .map(|event| event.record),
    );
    assert_eq!(created, [record_id(member(UA), &create(2))]);

    let snapshot = fixture.store.reader().snapshot().expect("readable");
    let origins = &fixture.projector.views.origins;
    let reloaded = Suppressions::load(&snapshot, origins).expect("readable");
    assert_eq!(reloaded.newest().len(), 1);
    assert_eq!(reloaded.newest(), fixture.projector.suppressions.newest());
}
