use super::*;

#[test]
fn workers_do_not_change_result() {
    let mut inline = ProjectorFixture::new();
    let mut parallel = ProjectorFixture::new();
    parallel.projector.workers = Workers::start(3, "worker").expect("threads should start");
    let mut changes = Vec::from_iter((0..2_500).map(|number| Change::Create(create(number))));
    // These changes cannot take effect as prepared: a repeated create, a create after an edit, and a panic.
    changes[1_030] = Change::Create(create(1_029));
    changes[10] = title_edit(
        record_id(member(UA), &create(20)),
        vec![ChangeId([9; 16])],
        "early",
    );
    changes[300] = Change::Create(Create {
        ops: vec![text("title", "panic in the projector, please")],
        ..create(300)
    });
    let entries = Vec::from_iter(changes.chunks(250).map(|changes| inline.entry(UA, changes)));
    parallel.heads = inline.heads.clone();

    assert_eq!(inline.ingest(entries.clone()), parallel.ingest(entries));
    assert_eq!(inline.projector.state, parallel.projector.state);
    assert_eq!(parallel.projector.state.alerts, 2_497);
    assert_eq!(parallel.suppressed(), [(50, Reason::Panicked)]);
    let mut digest = vatra_schema::view::Digest([0; 32]);
    let views =
        (0..2_500).filter_map(|number| parallel.view(record_id(member(UA), &create(number))));
    for view in views {
        digest.add(&view.digest_item());
    }
    assert_eq!(
        parallel.projector.state.digest, digest.0,
        "prepared views must equal those that readers build"
    );
}
