//! The core's guards against deletion and disclosure, in worlds that are small enough to need no optimisation.
//!
//! `make mutants` tests `vatra-core` against this file. The tests in `sim/` combine the same rules with faults.

#![expect(clippy::unwrap_used, reason = "this whole crate is a test")]

use serde_json::{Value, json};
use vatra_core::ReaddressParams;
use vatra_core::local::{CallOptions, LocalError, LocalOp};
use vatra_protocol::charter::Retention;
use vatra_protocol::erasure::{ChangeRef, Statement, authorise_deletion};
use vatra_protocol::{Audience, Class, RecordId};
use vatra_replica::Input;
use vatra_schema::draft::AlertPatch;
use vatra_schema::enums::Tlp;
use vatra_sim::{Setup, World};

const OWNER: usize = 0;
const OTHER: usize = 1;
const GRACE_S: u32 = 1_000;

struct Fixture(World);

/// An alert of the owner, and the location of its creation.
#[derive(Clone, Copy)]
struct Alert {
    id: RecordId,
    create: ChangeRef,
}

impl Fixture {
    fn new() -> Fixture {
        let mut world = World::new(Setup::new(1, 2));
        world.amend_charter(OWNER, |epoch| {
            epoch.grace_seconds = Some(GRACE_S);
            epoch.retention = Some(Retention {
                seconds: 100 * GRACE_S,
                waived: Vec::new(),
            });
        });
        world.run_for(2_000);
        Fixture(world)
    }

    fn publish(&mut self, fields: &Value) -> Alert {
        let mut draft = json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"], "tlp": "green"});
        for (key, value) in fields.as_object().into_iter().flatten() {
            draft[key] = value.clone();
        }

        let op = self.0.create_op(OWNER, &draft);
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
        let patch = AlertPatch::from_json(json!({"tlp": label}).to_string().as_bytes());
        let op = LocalOp::PatchAlert {
            record: alert.id,
            patch: Box::new(patch.unwrap()),
        };
        assert_eq!(fixture.call(OWNER, op).is_ok(), is_allowed, "{label}");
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
