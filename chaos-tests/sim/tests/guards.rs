//! The core's guards against deletion and disclosure, in worlds that are small enough to need no optimisation.
//!
//! `make mutants` tests `vatra-core` against this file. The tests in `sim/` combine the same rules with faults.

#![expect(clippy::unwrap_used, reason = "this whole crate is a test")]

use std::collections::BTreeSet;

use serde_json::{Value, json};
use vatra_core::local::{CallOptions, LocalError, LocalOp, UpsertOptions, WriteResult};
use vatra_core::{ReaddressParams, WITHHELD};
use vatra_protocol::charter::Retention;
use vatra_protocol::erasure::{ChangeRef, Statement, authorise_deletion};
use vatra_protocol::{Audience, Class, MemberCode, RecordId, WallMs};
use vatra_replica::Input;
use vatra_schema::change::Initiator;
use vatra_schema::draft::{AlertDraft, AlertPatch};
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::view::AlertView;
use vatra_seal::Readers;
use vatra_sim::{Setup, World};

const OWNER: usize = 0;
const OTHER: usize = 1;
const THIRD: usize = 2;
const GRACE_S: u32 = 1_000;
const RETENTION_S: u32 = 100 * GRACE_S;

struct Fixture(World);

/// An alert of the owner, and the location of its creation.
#[derive(Clone, Copy)]
struct Alert {
    id: RecordId,
    create: ChangeRef,
}

fn draft(fields: &Value) -> Value {
    let mut draft = json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"], "tlp": "green"});
    for (key, value) in fields.as_object().into_iter().flatten() {
        draft[key] = value.clone();
    }
    draft
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::with_members(2)
    }

    fn with_members(count: usize) -> Fixture {
        let mut world = World::new(Setup::new(1, count));
        world.amend_charter(OWNER, |epoch| {
            epoch.grace_seconds = Some(GRACE_S);
            epoch.retention = Some(Retention {
                seconds: RETENTION_S,
                waived: Vec::new(),
            });
        });
        world.run_for(2_000);
        Fixture(world)
    }

    fn create_op(&mut self, fields: &Value) -> LocalOp {
        self.0.create_op(OWNER, &draft(fields))
    }

    fn publish(&mut self, fields: &Value) -> Alert {
        let op = self.create_op(fields);
        let id = self.call(OWNER, op).unwrap();
        let views = self.0.core(OWNER).views();
        let changes = views
            .changes_of(&views.reader.snapshot().unwrap(), id)
            .unwrap();
        let (entry, index) = &changes[0];
        Alert {
            id,
            create: entry.change_ref(*index),
        }
    }

    fn call(&mut self, node: usize, op: LocalOp) -> Result<RecordId, LocalError> {
        let written = self.0.call_one(node, op)?;
        self.0.run_for(1_000);
        Ok(written.record)
    }

    /// Publishes the external item in `fields` as a source does.
    fn import(&mut self, fields: &Value) -> Result<RecordId, LocalError> {
        let op = self.create_op(fields);
        self.call(OWNER, op)
    }

    /// Publishes the external item in `fields` as a person does.
    fn republish(&mut self, fields: &Value) -> Result<RecordId, LocalError> {
        let mut op = self.create_op(fields);
        if let LocalOp::Create { create, .. } = &mut op {
            create.initiator = Initiator::Person;
        }
        self.call(OWNER, op)
    }

    /// Imports the version of one item that a polled source had on `day`.
    fn poll(&mut self, day: u64, fields: &Value) -> WriteResult {
        self.poll_with(day, fields, UpsertOptions::default())
    }

    fn poll_with(&mut self, day: u64, fields: &Value, options: UpsertOptions) -> WriteResult {
        let draft = AlertDraft {
            external_id: Some("item".to_owned()),
            source: Some("feed".to_owned()),
            source_modified: Some(WallMs(day * 86_400_000)),
            ..AlertDraft::from_json(draft(fields).to_string().as_bytes()).unwrap()
        };

        let class = draft.class();
        let member = self.0.core(OWNER).member();
        let creates = draft.into_creates(member, [0; 16]).unwrap();
        let op = LocalOp::Upsert {
            create: Box::new(creates.alert),
            parts: creates.parts,
            class,
            options,
        };
        self.0.call_one(OWNER, op).unwrap()
    }

    fn edit(&mut self, record: RecordId, fields: &Value) -> Result<RecordId, LocalError> {
        let patch = Box::new(AlertPatch::from_json(fields.to_string().as_bytes()).unwrap());
        self.call(OWNER, LocalOp::PatchAlert { record, patch })
    }

    /// Readdresses `record` to the first `readers` members, or to everybody, as an operator does. Returns the copy.
    fn readdress(&mut self, record: RecordId, readers: Option<usize>, tlp: Tlp) -> RecordId {
        let audience = readers.map(|count| {
            let members = (0..count).map(|node| self.0.core(node).member());
            Audience::try_from(Vec::from_iter(members)).unwrap()
        });
        let request = ReaddressParams {
            audience,
            tlp: Some(tlp),
            reason: None,
            is_dry_run: false,
        };
        let options = CallOptions {
            may_widen: true,
            ..CallOptions::with_clearance(Tlp::Red)
        };

        let ops = vec![LocalOp::Readdress { record, request }];
        let written = self.0.call_with(OWNER, ops, options).remove(0);
        written.unwrap().record
    }

    fn alert(&self, record: RecordId) -> AlertView {
        let view = self.0.view(OWNER, record).unwrap();
        view.as_alert().unwrap().clone()
    }

    fn resolve(&mut self, record: RecordId) {
        let patch = Box::new(AlertPatch::status(AlertStatus::Resolved));
        self.call(OWNER, LocalOp::PatchAlert { record, patch })
            .unwrap();
    }

    fn erase(&mut self, alert: Alert) {
        self.0.erase(OWNER, alert.id);
        self.0.run_for(1_000);
    }

    /// Lets about `percent` of the grace period pass, in steps that leave time for the work of overdue timers.
    fn wait(&mut self, percent: u64) {
        for _ in 0..2 {
            self.0.skip(u64::from(GRACE_S) * percent * 5);
            self.0.run_for(2_000);
        }
    }

    /// Lets about `percent` of the retention period pass. From 25 upwards, that includes two scans for pruning.
    fn age(&mut self, percent: u64) {
        self.wait(percent * u64::from(RETENTION_S / GRACE_S));
    }

    fn wall_clock(&self) -> WallMs {
        self.0.nodes[OWNER].now(self.0.now_us()).wall
    }

    fn is_pruned(&self, record: RecordId) -> bool {
        self.0.view(OWNER, record).is_none()
    }

    /// Returns whether each node still has the bytes of `alert`.
    fn is_stored(&self, alert: Alert) -> [bool; 2] {
        let ChangeRef {
            log, seq, index, ..
        } = alert.create;
        [OWNER, OTHER].map(|node| {
            let views = self.0.core(node).views();
            let entry = views.entry(&views.reader.snapshot().unwrap(), log, seq);
            entry.is_ok_and(|entry| !entry.is_dropped(index))
        })
    }
}

#[test]
fn each_erasure_has_its_own_grace_period() {
    let mut fixture = Fixture::new();
    let [first, second] = [(); 2].map(|()| fixture.publish(&Value::Null));

    // The time before an erasure does not count for it, whether or not another was waiting.
    fixture.wait(200);
    fixture.erase(first);
    fixture.wait(60);
    fixture.erase(second);
    fixture.wait(30);
    assert_eq!(fixture.is_stored(first), [true; 2]);

    fixture.0.restart(OTHER);
    fixture.wait(30);
    assert_eq!(fixture.is_stored(first), [false; 2]);
    assert_eq!(fixture.is_stored(second), [true; 2]);

    let progress = fixture.0.core(OWNER).views().origins.deletion_progress();
    assert_eq!(progress.ages_ms.len(), 1, "only the second is counted");

    fixture.wait(60);
    assert_eq!(fixture.is_stored(second), [false; 2]);
}

#[test]
fn only_the_root_key_of_the_member_ends_a_grace_period() {
    let mut fixture = Fixture::new();
    let alert = fixture.publish(&Value::Null);
    fixture.erase(alert);

    let ledger = fixture.0.core(OWNER).views().origins.erasure_ledger();
    let statements = Vec::from_iter(ledger.all_statements().map(|(_, by, _)| by.id));
    let member = fixture.0.core(OWNER).member();

    for (signer, is_authorised) in [(OTHER, false), (OWNER, true)] {
        let federation = &fixture.0.federation;
        let root = federation.root_of(fixture.0.core(signer).member());
        let founding = federation.charter().founding_hash();
        let op = LocalOp::DeleteNow {
            record: alert.id,
            signature: authorise_deletion(founding, member, &statements, root),
            statements: statements.clone(),
        };

        assert_eq!(fixture.call(OWNER, op).is_ok(), is_authorised);
        fixture.wait(1);
        assert_eq!(fixture.is_stored(alert), [!is_authorised; 2]);
    }
}

#[test]
fn checkpoint_deletes_no_active_alert_and_delays_no_erasure() {
    let mut fixture = Fixture::new();
    let [active, erased] = [(); 2].map(|()| fixture.publish(&Value::Null));

    // A thief signs it twice, because the repetition must not get around the suspension of the first.
    let ChangeRef { log, seq, .. } = active.create;
    let checkpoint = Statement::Checkpoint {
        epoch: 2,
        ranges: vec![(log, 512 * seq.0, 512 * (seq.0 + 1))],
    };
    for _ in 0..2 {
        let input = Input::Publish {
            token: 0,
            readers: None,
            class: Class::Priority,
            changes: vec![checkpoint.encode()],
        };
        fixture.0.feed(OWNER, input);
        fixture.0.run_for(2_000);
    }
    assert!(fixture.0.view(OTHER, active.id).is_none());

    fixture.erase(erased);
    fixture.wait(150);
    assert_eq!(fixture.is_stored(active), [true; 2]);
    assert_eq!(fixture.is_stored(erased), [false; 2]);
}

#[test]
fn edit_never_lowers_a_label_and_raises_it_beyond_green_only_if_sealed() {
    let mut fixture = Fixture::new();
    let open = fixture.publish(&Value::Null);
    let sealed = fixture.publish(&json!({"tlp": "amber", "audience": ["M00", "M01"]}));

    for (alert, label, is_allowed) in [
        (open, "clear", false),
        (open, "green", true),
        (open, "amber", false),
        (sealed, "green", false),
        (sealed, "red", true),
    ] {
        let edited = fixture.edit(alert.id, &json!({"tlp": label}));
        assert_eq!(edited.is_ok(), is_allowed, "{label}");
    }
}

#[test]
fn only_the_owner_readdresses_and_only_its_operator_widens_disclosure() {
    let mut fixture = Fixture::new();
    let alone = Audience::try_from(vec![fixture.0.core(OWNER).member()]).ok();
    let members = [OWNER, OTHER].map(|node| fixture.0.core(node).member());
    let both = Audience::try_from(members.to_vec()).ok();

    for (readers, node, may_widen, audience, tlp, refused_field) in [
        (&both, OTHER, true, &both, Some(Tlp::Red), Some("audience")),
        (&both, OWNER, false, &alone, Some(Tlp::Amber), None),
        (&both, OWNER, false, &alone, Some(Tlp::Red), None),
        (&both, OWNER, false, &alone, Some(Tlp::Green), Some("tlp")),
        (&alone, OWNER, false, &both, None, Some("audience")),
        (&alone, OWNER, true, &both, None, None),
    ] {
        let readers = readers.as_ref().map(Audience::codes);
        let alert =
            fixture.publish(&json!({"tlp": "amber", "audience": readers, "writers": readers}));
        let op = LocalOp::Readdress {
            record: alert.id,
            request: ReaddressParams {
                audience: audience.clone(),
                tlp,
                reason: None,
                is_dry_run: false,
            },
        };
        let options = CallOptions {
            may_widen,
            ..CallOptions::with_clearance(Tlp::Red)
        };

        let refusal = match fixture.0.call_with(node, vec![op], options).remove(0) {
            Ok(_) => None,
            Err(LocalError::Forbidden(error)) => Some(error.field),
            Err(error) => panic!("{error}"),
        };
        assert_eq!(refusal.as_deref(), refused_field, "{audience:?}, {tlp:?}");
    }
}

#[test]
fn copy_gets_news_from_its_source_only_if_every_reader_may_have_it() {
    use Tlp::{Amber, Green, Red};

    for (readers, first_label, source_label, has_news, label) in [
        (Some(1), Amber, Amber, true, Amber),
        (Some(2), Red, Amber, true, Red),
        (Some(1), Amber, Red, true, Red),
        (Some(3), Amber, Amber, false, Amber),
        (Some(3), Amber, Red, false, Red),
        (Some(2), Green, Red, false, Green),
        (None, Green, Amber, false, Green),
    ] {
        let case = format!("{readers:?}, {first_label}, {source_label}");
        let mut fixture = Fixture::with_members(3);
        let original = fixture
            .poll(1, &json!({"tlp": "amber", "audience": ["M00", "M01"]}))
            .record;
        let copy = fixture.readdress(original, readers, first_label);

        let news = json!({"title": "News", "tlp": source_label, "audience": ["M00", "M01"]});
        let kept = fixture.poll(2, &news).kept_fields;

        let copy = fixture.alert(copy);
        assert_eq!(copy.title == "News", has_news, "{case}");
        assert_eq!(kept.iter().any(|it| it == WITHHELD), !has_news, "{case}");
        assert_eq!(copy.tlp, label, "{case}");
        assert!(fixture.alert(original).tlp >= source_label, "{case}");
    }
}

#[test]
fn stricter_label_of_a_source_reaches_every_version_that_was_not_released() {
    use Tlp::{Amber, Green, Red};

    for (label, edited_label, expected) in [
        (Amber, Amber, Red),
        (Green, Green, Green),
        (Green, Amber, Red),
    ] {
        let mut fixture = Fixture::with_members(3);
        let original = fixture
            .poll(1, &json!({"tlp": "amber", "audience": ["M00"]}))
            .record;
        let first_copy = fixture.readdress(original, Some(2), label);
        fixture
            .edit(first_copy, &json!({"tlp": edited_label}))
            .unwrap();
        let second_copy = fixture.readdress(first_copy, Some(3), Green);

        let version = json!({"tlp": "red", "audience": ["M00"]});
        fixture.poll(2, &version);

        let labels = [original, first_copy, second_copy].map(|id| fixture.alert(id).tlp);
        assert_eq!(labels, [Red, expected, Green]);
    }
}

#[test]
fn copy_for_more_readers_takes_only_what_discloses_nothing() {
    let domain = |name: &str| json!({"type": "domain", "value": format!("{name}.example")});

    for has_message_timeline in [false, true] {
        let mut fixture = Fixture::new();
        let indicators = [domain("kept"), domain("removed")];
        let original = fixture
            .poll(1, &json!({"audience": ["M00"], "indicators": indicators}))
            .record;
        let copy = fixture.readdress(original, None, Tlp::Green);

        let expires = fixture.wall_clock().plus(3_600_000);
        let version = json!({
            "title": "News", "audience": ["M00"], "expires": expires, "indicators": [domain("kept"), domain("added")],
            "classification": ["source-label:clear", "secret"], "timeline": [{"at": WallMs(1_000), "text": "Update"}],
        });
        let options = UpsertOptions {
            has_message_timeline,
            ..UpsertOptions::default()
        };
        fixture.poll_with(2, &version, options);

        let copy = fixture.alert(copy);
        let values = Vec::from_iter(copy.indicators.iter().map(|it| it.value.as_deref()));
        assert_eq!(values, [Some("kept.example")]);
        assert_eq!((copy.title.as_str(), copy.expires), ("Grid", Some(expires)));
        assert_eq!(copy.classification, ["source-label:clear"]);
        let has_update = copy.timeline.iter().any(|it| it.text == "Update");
        assert_eq!(has_update, has_message_timeline);
    }
}

#[test]
fn copy_keeps_a_persons_edit() {
    let mut fixture = Fixture::new();
    let original = fixture.poll(1, &json!({})).record;
    let copy = fixture.readdress(original, Some(1), Tlp::Green);
    fixture.edit(copy, &json!({"title": "Edited"})).unwrap();

    let version = json!({"title": "News", "instruction": "Leave"});
    assert_eq!(fixture.poll(2, &version).kept_fields, ["title"]);

    let copy = fixture.alert(copy);
    assert_eq!(copy.title, "Edited");
    assert_eq!(copy.instruction.as_deref(), Some("Leave"));
}

#[test]
fn copy_gets_only_the_times_once_its_original_is_erased() {
    let mut fixture = Fixture::new();
    let original = fixture.poll(1, &json!({})).record;
    let copy = fixture.readdress(original, Some(1), Tlp::Green);
    fixture.0.erase(OWNER, original);
    fixture.0.run_for(1_000);

    let expires = fixture.wall_clock().plus(3_600_000);
    fixture.poll(2, &json!({"title": "News", "expires": expires}));

    let copy = fixture.alert(copy);
    assert_eq!((copy.title.as_str(), copy.expires), ("Grid", Some(expires)));
}

#[test]
fn only_the_audience_reads_an_alert_and_only_a_key_holder_writes_one() {
    let mut fixture = Fixture::with_members(3);
    let fields = json!({"tlp": "amber", "audience": ["M00", "M01"]});
    let alert = fixture.publish(&fields);
    assert!(fixture.0.view(OTHER, alert.id).is_some());
    assert!(fixture.0.view(THIRD, alert.id).is_none());

    // The key in the charter is now one whose secret the owner's node lacks.
    fixture.0.federation.rekey(OWNER);
    fixture.0.install_charter(OWNER);
    fixture.0.run_for(1_000);
    let op = fixture.create_op(&fields);
    assert_eq!(fixture.call(OWNER, op), Err(LocalError::NoSealingKey));
}

#[test]
fn new_alert_for_other_current_members_needs_one_that_can_decrypt_it() {
    let fixture = Fixture::new();
    let charter = fixture.0.federation.charter();
    let [owner, other, former] = ["M00", "M01", "M99"].map(|code| code.parse().unwrap());
    let check = |members: &[MemberCode], withheld: &[MemberCode], is_new| {
        let audience = Audience::try_from(members.to_vec()).unwrap();
        let readers = Readers::from_charter(&audience, charter, withheld);
        fixture.0.core(OWNER).check_readers(&readers, is_new)
    };

    assert_eq!(check(&[owner, other], &[], true), Ok(()));
    assert_eq!(check(&[owner, former], &[], true), Ok(()));
    assert_eq!(check(&[owner, other], &[other], false), Ok(()));
    assert!(matches!(
        check(&[owner, other], &[other], true),
        Err(LocalError::Invalid(_))
    ));
    assert_eq!(
        check(&[owner, other], &[owner], false),
        Err(LocalError::NoSealingKey)
    );
}

#[test]
fn alert_is_pruned_only_a_retention_period_after_it_ended_or_expired() {
    let mut fixture = Fixture::new();
    let [active, ended, ended_later] = [(); 3].map(|()| fixture.publish(&Value::Null).id);
    let expires = fixture.wall_clock().plus(60_000);
    let expired = fixture.publish(&json!({"expires": expires})).id;
    let alerts = [active, ended_later, ended, expired];

    fixture.resolve(ended);
    fixture.age(60);
    fixture.resolve(ended_later);
    assert_eq!(alerts.map(|id| fixture.is_pruned(id)), [false; 4]);

    fixture.age(60);
    assert_eq!(
        alerts.map(|id| fixture.is_pruned(id)),
        [false, false, true, true]
    );
}

#[test]
fn alert_is_kept_in_the_last_millisecond_of_its_retention_period() {
    for (excess_ms, is_pruned) in [(0, false), (1, true)] {
        let mut fixture = Fixture::with_members(1);
        let id = fixture.publish(&Value::Null).id;
        fixture.resolve(id);

        // The scan is overdue after the skip, so it starts at exactly this time.
        let view = fixture.0.view(OWNER, id).unwrap();
        let ended_at = view.as_alert().unwrap().modified_at.to_ms();
        let scan_at = ended_at.plus(u64::from(RETENTION_S) * 1_000 + excess_ms);
        fixture.0.skip(scan_at.0 - fixture.wall_clock().0);
        fixture.0.run_for(2_000);
        assert_eq!(fixture.is_pruned(id), is_pruned, "{excess_ms} ms");
    }
}

#[test]
fn alert_is_not_pruned_until_every_member_has_its_ending() {
    let mut fixture = Fixture::with_members(3);
    let id = fixture.publish(&Value::Null).id;
    fixture.age(30);

    fixture.0.isolate(&[THIRD]);
    fixture.resolve(id);
    fixture.age(240);
    assert!(!fixture.is_pruned(id));

    fixture.0.heal_all();
    fixture.0.run_for(15_000);
    fixture.age(30);
    assert!(fixture.is_pruned(id));
}

#[test]
fn alert_is_not_pruned_while_the_changes_of_a_writer_are_withheld() {
    let mut fixture = Fixture::new();
    let id = fixture.publish(&json!({"writers": ["M00", "M01"]})).id;
    fixture.resolve(id);

    fixture.0.quarantine(OWNER, OTHER, None);
    fixture.0.publish(OTHER, Class::Routine);
    fixture.0.run_for(1_000);
    fixture.age(120);
    assert!(!fixture.is_pruned(id));

    fixture.0.release(OWNER, OTHER);
    fixture.age(30);
    assert!(fixture.is_pruned(id));
}

#[test]
fn pruned_item_returns_only_through_a_person_and_an_erased_one_never() {
    let mut fixture = Fixture::with_members(1);
    let [ended, erased] = ["feed:1", "feed:2"].map(|item| json!({"external_id": item}));
    let ended_id = fixture.import(&ended).unwrap();
    let erased_id = fixture.import(&erased).unwrap();
    assert_eq!(fixture.republish(&ended), Ok(ended_id));

    let status = AlertStatus::Resolved;
    fixture.resolve(ended_id);
    fixture.0.erase(OWNER, erased_id);
    assert_eq!(fixture.import(&ended), Ok(ended_id));
    assert_eq!(fixture.republish(&ended), Err(LocalError::Ended(status)));

    // One scan writes the tombstone, and the next one prunes.
    fixture.age(240);
    fixture.age(30);
    assert!(fixture.is_pruned(ended_id));
    assert_eq!(fixture.import(&ended), Err(LocalError::Tombstoned(status)));
    assert_eq!(fixture.republish(&ended), Ok(ended_id));
    assert!(!fixture.is_pruned(ended_id));

    let refusal = Err(LocalError::Erased(erased_id));
    assert_eq!(fixture.import(&erased), refusal);
    assert_eq!(fixture.republish(&erased), refusal);
}

#[test]
fn item_that_ended_among_few_readers_is_not_imported_for_more() {
    let mut fixture = Fixture::new();
    let sealed = json!({"external_id": "feed:1", "tlp": "amber", "audience": ["M00"]});
    let id = fixture.import(&sealed).unwrap();
    fixture.resolve(id);

    assert_eq!(
        fixture.import(&json!({"external_id": "feed:1"})),
        Err(LocalError::Tombstoned(AlertStatus::Resolved))
    );
}

#[test]
fn grace_period_is_stored_and_checked_sixteen_times() {
    let mut fixture = Fixture::with_members(1);
    fixture
        .0
        .amend_charter(OWNER, |epoch| epoch.grace_seconds = Some(160));
    let alert = fixture.publish(&Value::Null);
    fixture.erase(alert);

    // Observe a quarter of the period.
    let mut stored_ages = BTreeSet::new();
    for _ in 0..40 {
        fixture.0.run_for(1_000);
        let progress = fixture.0.core(OWNER).views().origins.deletion_progress();
        stored_ages.extend(progress.ages_ms.values().copied());
    }
    assert!((4..=5).contains(&stored_ages.len()), "{stored_ages:?}");

    let last_two = Vec::from_iter(stored_ages.into_iter().rev().take(2));
    assert_eq!(last_two[0] - last_two[1], 10_000);
}

#[test]
fn grace_period_of_an_unknown_statement_starts_only_once_it_takes_effect() {
    let mut fixture = Fixture::with_members(1);
    let input = Input::Publish {
        token: 0,
        readers: None,
        class: Class::Priority,
        changes: vec![Statement::Newer { kind: 100 }.encode()],
    };
    fixture.0.feed(OWNER, input);
    fixture.wait(50);

    // It hides nothing yet, so nobody could notice it and revoke its key in that time.
    let origins = &fixture.0.core(OWNER).views().origins;
    assert_eq!(origins.erasure_ledger().all_statements().count(), 1);
    assert!(origins.deletion_progress().ages_ms.is_empty());
}
