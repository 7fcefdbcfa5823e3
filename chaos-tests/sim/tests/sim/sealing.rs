//! Sealed records under faults, in every arrival order, and with a Byzantine member.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use vatra_core::ReaddressParams;
use vatra_core::local::LocalOp;
use vatra_protocol::control::KeyAnnouncement;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{
    Audience, CheckedEntry, Class, Entry, EntryDraft, EntryHash, Hlc, Incarnation, LogId, RecordId,
    Secret, Seq,
};
use vatra_replica::Input;
use vatra_schema::change::{Initiator, Seen};
use vatra_schema::draft::{AlertDraft, ResponseDraft};
use vatra_schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_schema::view::View;
use vatra_schema::{Change, Create, Edit, Op, SectionId, Value, record_id};
use vatra_seal::{ContentKey, Readers};
use vatra_sim::checks::s9_sealed;
use vatra_sim::disk::Keep;
use vatra_sim::rng::SimRng;
use vatra_sim::world::{Setup, Topology, World, seeds};

use crate::operations::patch_op;

pub(crate) fn line(seed: u64, nodes: usize) -> World {
    let mut world = World::new(Setup {
        topology: Topology::Line,
        ..Setup::new(seed, nodes)
    });
    world.run_for(2_000);
    world
}

fn audience(world: &World, nodes: &[usize]) -> Audience {
    Vec::from_iter(nodes.iter().map(|node| world.nodes[*node].site.member))
        .try_into()
        .expect("the audience is not empty")
}

/// Builds an alert that the first of `nodes` addresses to all of them.
pub(crate) fn create(world: &World, nodes: &[usize], number: u64) -> Create {
    let draft = AlertDraft::new(
        AlertKind::Threat,
        format!("secret {number}"),
        Severity::Severe,
        vec![Sector::Energy],
        Tlp::Amber,
    );
    let draft = AlertDraft {
        audience: Some(audience(world, nodes).codes()),
        ..draft
    };
    draft
        .into_create(
            world.nodes[nodes[0]].site.member,
            u128::from(number).to_le_bytes(),
        )
        .expect("the draft is valid")
}

pub(crate) fn publish(world: &mut World, nodes: &[usize], number: u64) -> RecordId {
    let create = Box::new(create(world, nodes, number));
    let record = record_id(world.nodes[nodes[0]].site.member, &create);
    world.publish_op(
        nodes[0],
        LocalOp::Create {
            create,
            parts: Vec::new(),
            class: Class::ALL[number as usize % 4],
        },
    );
    record
}

fn respond(record: RecordId, note: u64) -> LocalOp {
    let draft = ResponseDraft::from_json(format!(r#"{{"note":"secret {note}"}}"#).as_bytes())
        .expect("the response is valid");
    LocalOp::Respond {
        record,
        draft: Box::new(draft),
    }
}

fn retitle(record: RecordId, title: u64) -> LocalOp {
    patch_op(record, &json!({"title": format!("secret {title}")}))
}

pub(crate) fn sealed_records(world: &World, node: usize) -> BTreeMap<RecordId, View> {
    s9_sealed::sealed_records(world.core(node).views()).expect("an in-memory store is readable")
}

pub(crate) fn settle(world: &mut World) {
    world.converge(120_000);
    world.run_for(1_000);
    world.assert_invariants();
}

pub(crate) fn restart_with(world: &mut World, node: usize, keys: Vec<[u8; 32]>) {
    world.crash(node, Keep::Unsynced);
    world.nodes[node].site.sealing = keys;
    world.start(node);
}

/// Delivers an entry to a node out of band, as a bundle import would.
pub(crate) fn import_entry(
    world: &mut World,
    node: usize,
    log: LogDescriptor,
    entry: Arc<CheckedEntry>,
) {
    let logs = vec![
        world
            .replica(node)
            .trust()
            .check_log(log)
            .expect("the log belongs to a member"),
    ];

    world
        .ledger
        .entry((entry.header().log, entry.header().seq.0))
        .or_default()
        .insert(entry.hash());
    world.feed(
        node,
        Input::Entries {
            peer: None,
            request: None,
            logs,
            entries: vec![entry],
        },
    );
    world.run_for(20);
}

#[test]
fn only_audience_reads_sealed_records_under_random_faults() {
    for seed in seeds(1, 12) {
        let mut world = line(seed, 4);
        let mut rng = SimRng::new(seed, "sealed work");
        let mut records = vec![(publish(&mut world, &[0, 3], 0), [0, 3])];
        settle(&mut world);

        for step in 1..120 {
            let pair = [0; 2].map(|_| rng.below(4) as usize);
            let (record, [owner, reader]) = *rng
                .pick(&records)
                .expect("the list of records is not empty");
            let order = ReaddressParams {
                audience: Some(audience(&world, &[owner, pair[0]])),
                tlp: None,
                reason: None,
                is_dry_run: false,
            };
            match rng.below(10) {
                0..3 => records.push((publish(&mut world, &pair, step), pair)),
                3..5 => world.publish_op(reader, respond(record, step)),
                5 => world.publish_op(owner, retitle(record, step)),
                6 => world.publish_op(
                    owner,
                    LocalOp::Readdress {
                        record,
                        request: order,
                    },
                ),
                7 => world.work_anywhere(),
                _ => world.inject_random_fault(),
            }

            world.run_for(rng.below(300));
        }

        world.end_all_faults();
        settle(&mut world);
        let all: BTreeMap<RecordId, View> = (0..4)
            .flat_map(|node| sealed_records(&world, node))
            .collect();
        assert!(all.len() > 5, "seed {seed}");

        for node in 0..4 {
            let mut wanted = all.clone();
            wanted.retain(|_, view| {
                view.audience()
                    .is_some_and(|audience| audience.contains(world.nodes[node].site.member))
            });
            assert_eq!(
                sealed_records(&world, node),
                wanted,
                "seed {seed}, node {node}"
            );
        }
    }
}

#[test]
fn entries_charter_and_key_apply_in_any_order() {
    let mut original = line(1, 3);
    let new_key = original.federation.rekey(2);
    original.install_charter(0);

    let record = publish(&mut original, &[0, 1, 2], 0);
    settle(&mut original);
    original.publish_op(0, retitle(record, 1));
    original.publish_op(1, respond(record, 2));
    settle(&mut original);

    let disk = original.nodes[0].disk.durable();
    let (own, responses): (Vec<_>, Vec<_>) = disk.all().into_iter().partition(|entry| {
        disk.origin(&entry.header().log)
            .is_some_and(|(_, key)| key == original.nodes[0].key())
    });
    assert_eq!(own.len(), 4);
    assert_eq!(responses.len(), 3);

    let wanted = sealed_records(&original, 0);
    for number in 0..720 {
        let mut world = World::with_sites(
            Setup::new(1, 1),
            vatra_sim::federation::Federation::new("simulated", 1, 1),
            vec![original.nodes[2].site.clone()],
        );
        let mut steps = Vec::from_iter(0..6);
        let mut digits = number;
        while let count @ 1.. = steps.len() {
            let entries = match steps.remove(digits % count) {
                0 => &own[..2],
                step @ 1..3 => &own[step + 1..=step + 1],
                3 => &responses[..],
                4 => {
                    world.feed(
                        0,
                        Input::Charter {
                            bytes: original.federation.charter().encode(),
                        },
                    );
                    &[]
                }
                _ => {
                    restart_with(&mut world, 0, vec![new_key]);
                    &[]
                }
            };

            for entry in entries {
                import_entry(
                    &mut world,
                    0,
                    disk.logs[&entry.header().log].descriptor.clone(),
                    entry.clone(),
                );
            }

            digits /= count;
        }

        world.run_for(100);
        assert_eq!(sealed_records(&world, 0), wanted, "order {number}");
    }
}

#[test]
fn partitioned_writer_seals_to_new_key_after_learning_it() {
    let mut world = line(2, 3);
    world.isolate(&[0]);
    let old_key = world.nodes[2].site.sealing[0];
    let new_key = world.federation.rekey(2);
    world.install_charter(2);

    let before = publish(&mut world, &[0, 2], 0);
    world.run_for(5_000);
    world.heal_all();
    settle(&mut world);

    let after = publish(&mut world, &[0, 2], 1);
    settle(&mut world);
    assert!(
        sealed_records(&world, 2).keys().eq([&before]),
        "the old key must decrypt only the earlier record"
    );

    restart_with(&mut world, 2, vec![old_key, new_key]);
    settle(&mut world);
    assert!(
        sealed_records(&world, 2).contains_key(&after)
            && sealed_records(&world, 2) == sealed_records(&world, 0)
    );
}

#[test]
fn changes_received_without_old_key_apply_once_key_returns() {
    let mut world = line(5, 2);
    let record = publish(&mut world, &[0, 1], 0);
    let old_key = world.nodes[1].site.sealing[0];
    let new_key = world.federation.rekey(1);
    world.install_charter(1);
    settle(&mut world);

    restart_with(&mut world, 1, vec![new_key]);
    world.publish_op(0, retitle(record, 1));
    world.run_for(20_000);
    restart_with(&mut world, 1, vec![old_key, new_key]);
    settle(&mut world);
    assert_eq!(sealed_records(&world, 1), sealed_records(&world, 0));
}

#[test]
fn both_branches_of_forked_log_are_decrypted() {
    let mut world = line(3, 2);
    let (key, descriptor) = forged_key(&world, &[0, 1], 1, 1);
    let seal = |number| {
        key.seal(
            &mut Packer::new(),
            &Change::Create(create(&world, &[0, 1], number)).encode(),
        )
    };
    let branches = [seal(1), seal(2)].map(|change| {
        signed(
            &world,
            0,
            key.log(),
            [(&key, key.announcement().encode()), (&key, change)],
        )
    });

    world.nodes[0].may_fork = true;
    for entry in branches.concat() {
        import_entry(&mut world, 1, descriptor.clone(), entry);
    }

    settle(&mut world);
    let keys = world.nodes[1].site.sealing.clone();
    restart_with(&mut world, 1, keys);
    settle(&mut world);
    assert_eq!(sealed_records(&world, 1).len(), 2);
    assert_eq!(sealed_records(&world, 1), sealed_records(&world, 0));
}

/// Crafts the key that the first of `nodes` announces to all of them, at entry `seq` of the log of `incarnation`.
pub(crate) fn forged_key(
    world: &World,
    nodes: &[usize],
    incarnation: u64,
    seq: u64,
) -> (ContentKey, LogDescriptor) {
    let certificate = &world.nodes[nodes[0]].site.certificate;
    let incarnation = Incarnation(incarnation);
    let readers = Readers::from_charter(&audience(world, nodes), world.federation.charter(), &[]);
    let key = ContentKey::derive(
        &[9; 32],
        certificate.certificate().log(incarnation),
        Seq(seq),
        readers,
    );
    (
        key,
        LogDescriptor {
            certificate: certificate.encode().into(),
            incarnation,
        },
    )
}

/// Signs a log whose entries, from entry 1, each name a key and contain one change.
pub(crate) fn signed<'k>(
    world: &World,
    node: usize,
    log: LogId,
    changes: impl IntoIterator<Item = (&'k ContentKey, Vec<u8>)>,
) -> Vec<Arc<CheckedEntry>> {
    let secret = Secret::from_seed(&world.nodes[node].site.secret)
        .with_scheme(world.setup.fidelity.scheme());
    let mut prev = EntryHash::ZERO;
    let sign = |(seq, (key, change))| {
        let realm = vatra_protocol::Realm::OPS;
        let hlc = Hlc(1 + seq);
        let class = Class::Routine;
        let draft = EntryDraft {
            realm,
            log,
            seq: Seq(seq),
            prev,
            hlc,
            class,
            key,
        };

        let entry = Entry::sign(&draft, vec![change], &secret)
            .expect("the change is within the size limit");
        prev = entry.hash();
        Arc::new(entry)
    };

    let first = (None, Change::Unknown { kind: 99 }.encode());
    let sealed = changes
        .into_iter()
        .map(|(key, change)| (Some(key.reference()), change));
    (0..)
        .zip([first].into_iter().chain(sealed))
        .map(sign)
        .collect()
}

#[test]
fn all_readers_suppress_invalid_sealed_changes_identically() {
    let mut world = line(4, 3);
    let record = publish(&mut world, &[0, 2], 0);
    settle(&mut world);

    let before = sealed_records(&world, 0)[&record].clone();
    let entries = world.nodes[1].disk.durable().all();
    let foreign: Vec<Vec<u8>> = entries
        .iter()
        .flat_map(|entry| entry.changes())
        .filter_map(|(.., bytes)| bytes.map(<[u8]>::to_vec))
        .collect();

    let [(good, good_name), (odd, odd_name), (copied, copied_name)] =
        [1, 2, 3].map(|incarnation| forged_key(&world, &[1, 0, 2], incarnation, 1));
    let seal = |key: &ContentKey, change: Change| key.seal(&mut Packer::new(), &change.encode());
    let alert = |number| Change::Create(create(&world, &[1, 0, 2], number));
    let ops = vec![Op::Set {
        field: "note".into(),
        value: Value::Text("from outside".into()),
    }];
    let section = SectionId::Response(world.nodes[1].site.member);
    let intrusion = Change::Edit(Edit {
        record,
        section,
        deps: Vec::new(),
        ops,
        initiator: Initiator::Person,
        seen: Seen::default(),
        stamp: None,
        audience: None,
    });

    let KeyAnnouncement { wraps, head } = odd.announcement();
    let one_wrap_more = KeyAnnouncement {
        wraps: [wraps, vec![7; 80]].concat(),
        head,
    };
    let acts = [
        (
            good.log(),
            &good_name,
            vec![
                (&good, good.announcement().encode()),
                (&good, vec![1; 256]),
                (&good, foreign[2].clone()),
                (&good, seal(&good, intrusion)),
                (&good, seal(&good, alert(1))),
            ],
        ),
        (
            odd.log(),
            &odd_name,
            // The last entry names a valid key of another log.
            vec![
                (&odd, one_wrap_more.encode()),
                (&odd, seal(&odd, alert(2))),
                (&good, seal(&good, alert(3))),
            ],
        ),
        (
            copied.log(),
            &copied_name,
            vec![(&copied, foreign[1].clone()), (&copied, foreign[2].clone())],
        ),
    ];
    for (log, descriptor, changes) in acts {
        for entry in signed(&world, 1, log, changes) {
            import_entry(&mut world, 0, descriptor.clone(), entry);
        }
    }

    settle(&mut world);
    for reader in [0, 2] {
        let mut reasons = Vec::from_iter(
            world
                .core(reader)
                .suppressions()
                .newest()
                .iter()
                .map(|change| change.reason.name()),
        );
        reasons.sort_unstable();
        assert_eq!(
            reasons,
            [
                "other_audience",
                "sealed_otherwise",
                "unreadable",
                "unreadable",
                "unreadable"
            ]
        );
        assert_eq!(
            sealed_records(&world, reader).len(),
            2,
            "only the attacker's valid alert takes effect"
        );
        assert_eq!(
            &sealed_records(&world, reader)[&record],
            &before,
            "only the attacker's valid alert takes effect"
        );
    }
}

#[test]
fn restart_keeps_a_raised_label_after_a_rekey_and_a_retraction() {
    let mut world = line(1, 3);
    let record = publish(&mut world, &[0, 1, 2], 0);
    settle(&mut world);
    world.publish_op(2, respond(record, 1));
    settle(&mut world);
    world.publish_op(0, patch_op(record, &json!({"tlp": "red"})));
    settle(&mut world);

    // The invariants compare each listing with the one that a restart would load.
    world.rekey(1);
    world.install_charter(1);
    settle(&mut world);
    world.quarantine(1, 2, Some(world.now_ms()));
    settle(&mut world);
}
