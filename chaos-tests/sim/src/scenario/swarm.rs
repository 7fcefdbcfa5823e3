//! Swarm testing: random faults for `[swarm]`, and generation of complete scenarios from a seed.

use crate::hostile::Act;
use crate::rng::SimRng;
use crate::scenario::format::line::{LineChange, Profile};
use crate::scenario::format::mesh::{Mesh, SizeDistribution, Topology, Uplink, Workload};
use crate::scenario::format::quantity::{Between, BitRate, Bytes, Offset, Pace, Share, Span};
use crate::scenario::format::selector::{Groups, Label, Links, Nodes};
use crate::scenario::format::step::{Step, When};
use crate::scenario::format::text::Count;
use crate::scenario::format::verbs::{Action, DiskFault, Receiving, Rows, Scope, Unsynced};
use crate::scenario::format::{Backend, Core, Expect, SCHEMA, Scenario, Swarm, SwarmKind};
use crate::scenario::plan::{sample_span, share_of};

const MS: u64 = 1_000;
const SECOND: u64 = 1_000 * MS;
/// Probability, in thousandths, that a power loss tears the write in progress.
const TORN_PERMILLE: u32 = 300;

/// Probability, in thousandths, that bit rot affects index rows instead of entries.
const INDEX_ROT_PERMILLE: u32 = 300;

/// Probability, in thousandths, that a generated scenario includes operations as well as faults.
const OPERATIONS_PERMILLE: u32 = 500;

/// Probability, in thousandths, that a host is cloned in a generated scenario that allows it.
const CLONE_PERMILLE: u32 = 600;

/// One seed in this many has a shared uplink, if its mesh is large enough.
const UPLINK_ONE_IN: u64 = 10;

/// One seed in this many has an incident: quarantines, usually with sites of two nodes, and sometimes a stolen key.
const INCIDENT_ONE_IN: u64 = 7;

/// The operations on records and keys that recur. They have their own schedule, so that they do not displace faults.
const OPERATIONS: [SwarmKind; 4] = [
    SwarmKind::Import,
    SwarmKind::Erase,
    SwarmKind::Rekey,
    SwarmKind::RotateKey,
];

/// The kinds that occur only once per run, so that the federation does not run out of members.
const ONCE: [SwarmKind; 6] = [
    SwarmKind::Revoke,
    SwarmKind::Retention,
    SwarmKind::ReplaceRoot,
    SwarmKind::Leave,
    SwarmKind::Clone,
    SwarmKind::Theft,
];

/// The kinds of fault that recur. Their order determines which scenario a seed generates.
const KINDS: [SwarmKind; 15] = [
    SwarmKind::Partition,
    SwarmKind::OneWay,
    SwarmKind::Flap,
    SwarmKind::Swizzle,
    SwarmKind::Lines,
    SwarmKind::Kill,
    SwarmKind::Pause,
    SwarmKind::Power,
    SwarmKind::Clock,
    SwarmKind::Disk,
    SwarmKind::Wipe,
    SwarmKind::Bundle,
    SwarmKind::Rot,
    SwarmKind::Rollback,
    SwarmKind::Byz,
];

/// Further kinds of fault that recur. They test sites, so generated scenarios do not have them.
const SITE_KINDS: [SwarmKind; 5] = [
    SwarmKind::Stop,
    SwarmKind::Unplug,
    SwarmKind::Outage,
    SwarmKind::Restore,
    SwarmKind::Maintenance,
];

fn spans(low: u64, high: u64) -> Between<Span> {
    Between {
        low: Span(low),
        high: Span(high),
    }
}

/// Generates the steps of a swarm.
#[must_use]
pub fn steps(swarm: &Swarm, scenario: &Scenario, rng: &mut SimRng) -> Vec<Step> {
    let quiet = share_of(scenario.duration, swarm.quiet);
    let end = Span(scenario.duration.0.saturating_sub(quiet.0));
    let mut steps = Vec::new();
    let faults = [&KINDS[..], &SITE_KINDS].concat();
    for group in [&faults[..], &OPERATIONS, &[SwarmKind::Quarantine]] {
        let kinds: Vec<SwarmKind> = swarm
            .kinds
            .iter()
            .copied()
            .filter(|kind| group.contains(kind))
            .collect();
        let mut at = sample_span(rng, swarm.period);
        while let Some(kind) = rng.pick(&kinds).copied().filter(|_| at < end) {
            steps.extend(fault(kind, at, scenario, rng));
            at = Span(at.0 + sample_span(rng, swarm.period).0);
        }
    }

    for kind in ONCE.into_iter().filter(|kind| swarm.kinds.contains(kind)) {
        // These start early, so that there is time to prune, or for the steps that follow.
        let (first, last) = if matches!(kind, SwarmKind::Retention | SwarmKind::Clone) {
            (0, 1)
        } else {
            (1, 4)
        };
        let at = Span(rng.between(
            scenario.duration.0 * first / 5,
            scenario.duration.0 * last / 5,
        ));
        steps.extend(fault(kind, at, scenario, rng));
    }

    steps
}

fn step(at: Span, duration: Option<Between<Span>>, action: Action) -> Step {
    Step {
        when: When::At(Between::just(at)),
        duration,
        action,
    }
}

/// Generates one random fault of `kind`, which may consist of several steps.
fn fault(kind: SwarmKind, at: Span, scenario: &Scenario, rng: &mut SimRng) -> Vec<Step> {
    let instant = |action| vec![step(at, None, action)];
    let lasting = |low, high, action| vec![step(at, Some(spans(low, high)), action)];
    let typical = |action| lasting(200 * MS, 10 * SECOND, action);
    let later = |ms: u64| Span(at.0 + ms * MS);
    let node = Nodes::Random(1);
    let link = Links::Random;
    let restart_after = Some(spans(100 * MS, 8 * SECOND));

    match kind {
        SwarmKind::Partition => typical(random_partition(rng)),
        SwarmKind::OneWay => {
            let verbs = [Action::Deaf { node: node.clone() }, Action::Mute { node }];
            typical(rng.pick(&verbs).unwrap_or(&verbs[0]).clone())
        }
        SwarmKind::Flap => {
            let period = spans(100 * MS, SECOND);
            lasting(SECOND, 8 * SECOND, Action::Flap { link, period })
        }
        SwarmKind::Swizzle => {
            let node = Some(Nodes::Minority);
            lasting(2 * SECOND, 8 * SECOND, Action::Swizzle { node })
        }
        SwarmKind::Lines => {
            let profile = rng.pick(&Profile::ALL);
            let line = profile.map(|profile| profile.line()).unwrap_or_default();
            typical(Action::Set { link, line })
        }
        SwarmKind::Kill => instant(Action::Kill {
            node,
            restart_after,
        }),
        SwarmKind::Stop => instant(Action::Stop {
            node,
            restart_after,
        }),
        // An isolation pages after 30 seconds.
        SwarmKind::Unplug => lasting(2 * SECOND, 60 * SECOND, Action::Unplug { node }),
        SwarmKind::Outage => {
            // A long one makes each node of a site take its turn.
            let longest = if rng.permille(250) { 120 } else { 20 };
            let mode = Receiving::Dead;
            lasting(SECOND, longest * SECOND, Action::Webhook { mode, node })
        }
        SwarmKind::Maintenance => announced_absence(at, scenario, rng),
        SwarmKind::Pause => lasting(100 * MS, 6 * SECOND, Action::Pause { node }),
        SwarmKind::Power => {
            let node = if rng.permille(150) { Nodes::All } else { node };
            // Use a separate random stream, so that this choice does not change the rest of the scenario for existing
            // seeds.
            let tears =
                SimRng::new(scenario.seed, &format!("torn at {at}")).permille(TORN_PERMILLE);
            let keep = tears.then_some(Unsynced::Torn);
            instant(Action::PowerLoss {
                keep,
                node,
                restart_after,
            })
        }
        SwarmKind::Clock => typical(random_clock_jump(node, rng)),
        SwarmKind::Disk => typical(random_disk_fault(node, rng)),
        SwarmKind::Rollback | SwarmKind::Restore => {
            rollback(kind, at, later(1_000 + rng.below(9_000)), scenario, rng)
        }
        SwarmKind::Wipe => instant(Action::WipeDisk {
            node,
            restart_after,
        }),
        SwarmKind::Byz => {
            // Backdating needs a retired key, which only `SwarmKind::Theft` provides.
            let mut acts = Act::ALL.to_vec();
            acts.retain(|act| *act != Act::Backdate);

            let act = *rng.pick(&acts).unwrap_or(&acts[0]);
            typical(Action::Byz { act, node })
        }
        SwarmKind::Rot => {
            let count = Some(Count(rng.between(1, 30)));
            let is_index =
                SimRng::new(scenario.seed, &format!("rot at {at}")).permille(INDEX_ROT_PERMILLE);
            let rows = is_index.then_some(Rows::Index);
            instant(Action::Bitflip { count, node, rows })
        }
        SwarmKind::Revoke => instant(Action::Revoke {
            key: suspect(scenario, rng),
        }),
        SwarmKind::ReplaceRoot => instant(Action::ReplaceRoot {
            node: suspect(scenario, rng),
        }),
        SwarmKind::Leave => instant(Action::Leave {
            node: suspect(scenario, rng),
        }),
        SwarmKind::Clone => clone_and_retire(at, scenario, rng),
        SwarmKind::Theft => retire_and_backdate(at, scenario, rng),
        SwarmKind::Quarantine => match random_quarantine(scenario, rng) {
            Some(quarantine) => typical(quarantine),
            None => Vec::new(),
        },
        SwarmKind::Retention => {
            let grace = rng.permille(700).then_some(spans(SECOND, 10 * SECOND));
            let period = spans(2 * SECOND, 15 * SECOND);
            instant(Action::Retention { grace, period })
        }
        SwarmKind::Rekey => instant(Action::Rekey { node }),
        SwarmKind::RotateKey => instant(Action::RotateKey { node }),
        SwarmKind::Erase => {
            let alerts = Some(Count(rng.between(1, 4)));
            instant(Action::Erase { alerts, node })
        }
        SwarmKind::Import => {
            let import = Action::ImportSource {
                items: None,
                node: Nodes::Random(2),
            };
            let cancel = Action::Cancel { alerts: None, node };
            vec![
                step(at, None, import),
                step(later(rng.below(2_000)), None, cancel),
            ]
        }
        SwarmKind::Bundle => {
            let export = Action::Bundle {
                name: None,
                node: node.clone(),
            };

            let import = Action::Import {
                damage: None,
                name: None,
                node,
                times: None,
            };
            vec![step(at, None, export), step(later(500), None, import)]
        }
    }
}

/// Generates a maintenance window, and an absence of its node that may overrun it.
fn announced_absence(at: Span, scenario: &Scenario, rng: &mut SimRng) -> Vec<Step> {
    let names: Vec<&str> = scenario.node_names().collect();
    let Some(node) = rng.pick(&names).map(|name| Nodes::one(name)) else {
        return Vec::new();
    };

    let announce = Action::Maintenance {
        node: node.clone(),
        period: spans(5 * SECOND, 40 * SECOND),
        scope: rng.permille(300).then_some(Scope::Site),
    };

    // An overrun pages after 30 seconds.
    let begin = Span(at.0 + 3 * SECOND);
    let absence = Some(spans(2 * SECOND, 90 * SECOND));
    let leave = if rng.permille(500) {
        step(begin, absence, Action::Unplug { node })
    } else {
        let restart_after = absence;
        step(
            begin,
            None,
            Action::Stop {
                node,
                restart_after,
            },
        )
    };
    vec![step(at, None, announce), leave]
}

/// Generates a clone of a host that forks its log, then the rotation of its key, the removal of its member, or both.
fn clone_and_retire(at: Span, scenario: &Scenario, rng: &mut SimRng) -> Vec<Step> {
    let names: Vec<&str> = scenario.node_names().collect();
    let Some(name) = rng.pick(&names) else {
        return Vec::new();
    };
    let node = || Nodes::one(name);
    let later = |seconds: u64| Span(at.0 + seconds * SECOND);

    // The peers link to the clone only while the original is down.
    let lifetime = Some(spans(5 * SECOND, 6 * SECOND));
    let kill = Action::Kill {
        node: node(),
        restart_after: Some(spans(2 * SECOND, 3 * SECOND)),
    };
    let mut steps = vec![
        step(at, lifetime, Action::Clone { node: node() }),
        step(later(2), None, kill),
    ];

    let rotates = rng.permille(750);
    if rotates {
        steps.push(step(later(9), None, Action::RotateKey { node: node() }));
    }
    if !rotates || rng.permille(600) {
        steps.push(step(later(11), None, Action::Leave { node: node() }));
    }
    steps
}

/// Generates the rotation of an honest node's key, after which a Byzantine node signs old numbers with it.
fn retire_and_backdate(at: Span, scenario: &Scenario, rng: &mut SimRng) -> Vec<Step> {
    let byzantine = &scenario.mesh.byzantine;
    let mut honest = scenario.mesh.nodes.clone();
    honest.retain(|name| !byzantine.contains(name));
    let (Some(victim), Some(thief)) = (rng.pick(&honest), rng.pick(byzantine)) else {
        return Vec::new();
    };

    let rotate = Action::RotateKey {
        node: Nodes::one(victim),
    };
    let backdate = Action::Byz {
        act: Act::Backdate,
        node: Nodes::one(thief),
    };
    let duration = Some(spans(2 * SECOND, 10 * SECOND));
    vec![step(at, None, rotate), step(at, duration, backdate)]
}

/// Generates the quarantine of a random member at a node of another one. Returns `None` if there is only one member.
fn random_quarantine(scenario: &Scenario, rng: &mut SimRng) -> Option<Action> {
    let mut sites = Vec::from_iter(scenario.mesh.nodes.chunks(scenario.mesh.nodes_per_site()));
    rng.shuffle(&mut sites);
    let [ours, theirs, ..] = sites[..] else {
        return None;
    };

    let backdate = rng.permille(750).then_some(spans(SECOND, 30 * SECOND));
    Some(Action::Quarantine {
        backdate,
        node: Nodes::one(rng.pick(ours)?),
        origin: Nodes::one(&theirs[0]),
    })
}

/// Generates a jump of a minute, an hour or 400 days, in either direction.
fn random_clock_jump(node: Nodes, rng: &mut SimRng) -> Action {
    let sizes_us = [60, 3_600, 400 * 86_400].map(|seconds: i64| seconds * 1_000_000);
    let size = *rng.pick(&sizes_us).unwrap_or(&0);
    let jump = Some(Offset(if rng.permille(500) { size } else { -size }));
    Action::Clock {
        drift: None,
        jump,
        node,
        offset: None,
    }
}

fn random_disk_fault(node: Nodes, rng: &mut SimRng) -> Action {
    let (fault, delay, share) = match rng.below(3) {
        0 => (DiskFault::Full, None, None),
        1 => (DiskFault::Eio, None, Some(Share(200_000))),
        _ => (DiskFault::Slow, Some(spans(20 * MS, 2 * SECOND)), None),
    };
    Action::Disk {
        delay,
        fault,
        node,
        share,
    }
}

/// Selects the node whose right to write ends: usually a Byzantine one, if there is any.
fn suspect(scenario: &Scenario, rng: &mut SimRng) -> Nodes {
    match rng.pick(&scenario.mesh.byzantine) {
        Some(name) if rng.permille(700) => Nodes::one(name),
        _ => Nodes::Random(1),
    }
}

fn random_partition(rng: &mut SimRng) -> Action {
    match rng.below(8) {
        0 => Action::Isolate {
            node: Nodes::Random(1),
        },
        1 => Action::Ring { node: None },
        2 => Action::Line { node: None },
        3 => Action::Star { node: None },
        4 => Action::Cut {
            link: Links::Random,
        },
        5 => Action::Cut { link: Links::All },
        _ => Action::Partition {
            groups: Groups(vec![Nodes::Minority, Nodes::All]),
        },
    }
}

/// Generates a copy of a random node's store at `at` and its restoration at `back`. The copy is a backup if `kind` is
/// [`SwarmKind::Restore`], and otherwise a snapshot.
fn rollback(
    kind: SwarmKind,
    at: Span,
    back: Span,
    scenario: &Scenario,
    rng: &mut SimRng,
) -> Vec<Step> {
    let names: Vec<&str> = scenario.node_names().collect();
    let Some(node) = rng.pick(&names).map(|name| Nodes::one(name)) else {
        return Vec::new();
    };
    if back >= scenario.duration {
        return Vec::new();
    }

    // Label the snapshot with its time, because several rollbacks can overlap.
    let name = Some(Label(format!("copy-{}", at.ms())));
    let restart_after = Some(spans(100 * MS, 3 * SECOND));
    let (copy, restore) = if kind == SwarmKind::Restore {
        let backup = Action::Backup {
            name: name.clone(),
            node: node.clone(),
        };
        (
            backup,
            Action::Restore {
                name,
                node,
                restart_after,
            },
        )
    } else {
        let snapshot = Action::SnapshotDisk {
            name: name.clone(),
            node: node.clone(),
        };
        (
            snapshot,
            Action::RestoreDisk {
                name,
                node,
                restart_after,
            },
        )
    };
    vec![step(at, None, copy), step(back, None, restore)]
}

/// Generates a complete scenario from `seed`: the mesh, the network conditions, the workload and the faults.
///
/// Each kind of fault is omitted at random, because the absence of one fault often lets another take effect.
#[must_use]
pub fn scenario(seed: u64) -> Scenario {
    // The order of the draws determines which scenario a seed generates.
    let mut rng = SimRng::new(seed, "scenario");
    let mut mesh = random_mesh(&mut rng);
    let mut kinds = random_fault_kinds(&mesh, &mut rng);
    if kinds.contains(&SwarmKind::Byz) {
        mesh.byzantine = mesh.nodes[..1 + mesh.nodes.len() / 4].to_vec();
    }

    let period = rng.between(500, 4_000) * MS;
    let duration = Span(rng.between(15, 40) * SECOND);
    let alerts = Pace {
        count: rng.pick(&[2, 5, 10]).copied().unwrap_or(5),
        per_us: SECOND,
    };
    let links = rules(&mut rng, &mesh.nodes);
    let workload = Workload {
        alerts,
        updates: Share(rng.below(40) * 10_000),
        retracts: Share(rng.below(10) * 10_000),
        size: SizeDistribution::Zipf(Between {
            low: Bytes(0),
            high: Bytes(2_000),
        }),
        sealed: Share(if seed % 4 == 3 { 200_000 } else { 0 }),
        ..Workload::default()
    };
    let quiet = Share(rng.below(4) * 100_000);
    kinds.extend(random_operation_kinds(&mesh, &mut rng));

    // The sequence can remove a member. At least two must remain, and it must not be the only path between them.
    let removals = [SwarmKind::Revoke, SwarmKind::ReplaceRoot, SwarmKind::Leave];
    let may_clone = mesh.topology == Topology::Full
        && mesh.nodes.len() >= 3
        && mesh.byzantine.is_empty()
        && !kinds.iter().any(|kind| removals.contains(kind));
    if may_clone && rng.permille(CLONE_PERMILLE) {
        kinds.push(SwarmKind::Clone);
    }

    let uplinks = random_uplinks(seed, &mesh);
    let has_incident = seed % INCIDENT_ONE_IN == 2;
    if has_incident {
        add_incident(seed, &mut mesh, &mut kinds);
    }

    let mut backends = vec![Backend::Sim];
    if uplinks.is_empty() && !has_incident {
        backends.push(Backend::Netns);
    }

    Scenario {
        schema: SCHEMA,
        name: format!("seed-{seed}"),
        why: "generated from the seed".to_owned(),
        seed,
        backends,
        duration,
        settle: Span(60 * SECOND),
        links,
        uplinks,
        mesh,
        workload,
        steps: Vec::new(),
        swarm: Some(Swarm {
            kinds,
            period: spans(period / 2, period * 3 / 2),
            quiet,
        }),
        core: Core::default(),
        expect: Expect::default(),
        required_effects: Vec::new(),
    }
}

/// Adds quarantines and erasures to a generated scenario, and where it allows them, sites of two nodes and a stolen key.
fn add_incident(seed: u64, mesh: &mut Mesh, kinds: &mut Vec<SwarmKind>) {
    // Use a separate random stream, so that these choices do not change the rest of the scenario.
    let mut rng = SimRng::new(seed, "incident");

    kinds.push(SwarmKind::Quarantine);
    if !kinds.contains(&SwarmKind::Erase) && rng.permille(500) {
        kinds.push(SwarmKind::Erase);
    }
    if mesh.nodes.len() >= 3 && rng.permille(800) {
        mesh.site_size = Some(Count(2));
    }

    if !mesh.byzantine.is_empty() {
        // A node that is fooled cannot recover without the hash chain, so these faults must not destroy it.
        let destructive = [
            SwarmKind::Retention,
            SwarmKind::Rollback,
            SwarmKind::Rot,
            SwarmKind::Wipe,
        ];
        if rng.permille(700) {
            kinds.retain(|kind| !destructive.contains(kind));
            kinds.push(SwarmKind::Theft);
        }
    }
}

/// Generates a mesh of honest members, which is usually small.
fn random_mesh(rng: &mut SimRng) -> Mesh {
    let count = if rng.permille(100) {
        rng.between(8, 13)
    } else {
        rng.between(2, 6)
    };
    let topologies = [
        Topology::Full,
        Topology::Full,
        Topology::Ring,
        Topology::Line,
        Topology::Star,
    ];

    Mesh {
        site_size: None,
        nodes: (1..=count).map(|number| format!("n{number}")).collect(),
        byzantine: Vec::new(),
        observers: Vec::new(),
        engine: Default::default(),
        version: std::collections::BTreeMap::new(),
        topology: rng.pick(&topologies).copied().unwrap_or_default(),
        links: None,
    }
}

/// Generates up to two sites on satellites, each with up to three nodes.
fn random_uplinks(seed: u64, mesh: &Mesh) -> Vec<Uplink> {
    if seed % UPLINK_ONE_IN != UPLINK_ONE_IN - 1 {
        return Vec::new();
    }

    // Use a separate random stream, so that these choices do not change the rest of the scenario.
    let mut rng = SimRng::new(seed, "uplinks");
    let mut outside = mesh.nodes.clone();
    rng.shuffle(&mut outside);

    let sites = if rng.permille(250) { 2 } else { 1 };
    let mut uplinks = Vec::new();
    while uplinks.len() < sites && outside.len() >= 3 {
        let size_max = (outside.len() / 2).min(3);
        let size = rng.between(1, size_max as u64) as usize;
        uplinks.push(Uplink {
            nodes: outside.drain(..size).collect(),
            rate: BitRate(256_000),
            profile: Some(Profile::Satellite),
        });
    }

    uplinks
}

/// Selects at least one of the recurring kinds of fault.
fn random_fault_kinds(mesh: &Mesh, rng: &mut SimRng) -> Vec<SwarmKind> {
    let mut kinds: Vec<SwarmKind> = KINDS.into_iter().filter(|_| rng.permille(500)).collect();
    if kinds.is_empty() {
        kinds.extend(rng.pick(&KINDS));
    }

    // Require a full mesh: a Byzantine node that is the only path between others could withhold anything.
    if mesh.nodes.len() < 4 || mesh.topology != Topology::Full {
        kinds.retain(|kind| *kind != SwarmKind::Byz);
    }

    // A swizzle affects a minority, and two nodes have none.
    if mesh.nodes.len() < 3 {
        kinds.retain(|kind| *kind != SwarmKind::Swizzle);
    }

    if kinds.is_empty() {
        kinds.push(SwarmKind::Partition);
    }
    kinds
}

/// Selects the operations on records, keys and membership.
fn random_operation_kinds(mesh: &Mesh, rng: &mut SimRng) -> Vec<SwarmKind> {
    let mut kinds = Vec::new();
    // Require a full mesh: the revoked node must not be the only path between others.
    let may_revoke = mesh.topology == Topology::Full && mesh.nodes.len() >= 3;
    if may_revoke && rng.permille(300) {
        kinds.push(SwarmKind::Revoke);
    }
    if !rng.permille(OPERATIONS_PERMILLE) {
        return kinds;
    }

    for kind in OPERATIONS.into_iter().chain([SwarmKind::Retention]) {
        // Each rotation restarts a node, which is expensive, so fewer scenarios have them.
        let is_rotation = matches!(kind, SwarmKind::Rekey | SwarmKind::RotateKey);
        if rng.permille(if is_rotation { 300 } else { 600 }) {
            kinds.push(kind);
        }
    }

    // At least two members must remain, even after a revocation.
    let ends_membership = rng
        .pick(&[SwarmKind::ReplaceRoot, SwarmKind::Leave])
        .copied();
    if may_revoke && mesh.nodes.len() >= 4 && rng.permille(600) {
        kinds.extend(ends_membership);
    }
    kinds
}

fn rules(rng: &mut SimRng, nodes: &[String]) -> Vec<(Links, LineChange)> {
    let profiles = [
        Profile::Local,
        Profile::Near,
        Profile::Near,
        Profile::Far,
        Profile::Rough,
    ];
    let mut lines = vec![(
        Links::All,
        rng.pick(&profiles).unwrap_or(&Profile::Near).line(),
    )];
    if rng.permille(250) {
        let slow_profile = *rng
            .pick(&[Profile::Satellite, Profile::Narrow])
            .unwrap_or(&Profile::Satellite);
        let end = rng.pick(nodes).cloned();
        lines.push((
            Links::Matching {
                from: end,
                to: None,
                both: true,
            },
            slow_profile.line(),
        ));
    }

    lines
}
