//! The `sealing` benchmark: the CPU cost of sealing, and the gossip for 500 active audiences relative to that for one.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::ensure;
use vatra_core::local::LocalOp;
use vatra_model::draft::AlertDraft;
use vatra_model::pack::Packer;
use vatra_model::{Audience, Change, Class, Create, LogId, Seq};
use vatra_replica::Cost;
use vatra_seal::{ContentKey, Readers};
use vatra_sim::{Setup, Topology, World};

use crate::corpus::Corpus;

const NODES: usize = 10;
/// Number of alerts per minute. Each has its own audience, or all have the same.
const ALERTS: u64 = 500;
const MINUTES: u64 = 2;
/// Number of alerts that are sealed to measure the CPU cost.
const SEALED: u64 = 5_000;

/// Prints the CPU cost of sealing, and the gossip in two topologies.
pub(super) fn print_costs(corpus: &Corpus) -> anyhow::Result<()> {
    print_cpu_cost(corpus)?;

    let meshes = [
        (
            "full mesh",
            Topology::Full,
            Cost::Wan,
            NODES * (NODES - 1) / 2,
        ),
        ("metered star", Topology::Star, Cost::Metered, NODES - 1),
    ];
    for (name, topology, cost, links) in meshes {
        let setup = || Setup {
            topology,
            cost,
            views: false,
            ..Setup::new(7, NODES)
        };
        let kb_per_hour = |bytes: u64| bytes * 60 / MINUTES / links as u64 / 1_000;

        let one = kb_per_hour(gossip_bytes(corpus, setup(), |_| (1 << NODES) - 1)?);
        let many = kb_per_hour(gossip_bytes(corpus, setup(), |index| {
            1 + index * 37 % 1_023
        })?);
        println!(
            "{name}, gossip in kB per hour and link: {many} for {ALERTS} audiences, {one} for one, ratio {:.2}",
            many as f64 / one as f64
        );
    }
    Ok(())
}

fn print_cpu_cost(corpus: &Corpus) -> anyhow::Result<()> {
    let world = World::new(Setup::new(7, NODES));
    let subset = 0b11;
    let audience = alert(corpus, &world, subset, 0)?.audience;
    let readers = Readers::from_charter(&audience, world.federation.charter(), &[]);
    let key = ContentKey::derive(&[1; 32], LogId([1; 16]), Seq(1), readers);

    let mut changes = Vec::new();
    for number in 0..SEALED {
        let create = alert(corpus, &world, subset, number)?.create;
        changes.push(Change::Create(create).encode());
    }

    let mut packer = Packer::new();
    let mut sizes = BTreeMap::<usize, u64>::new();
    let began = Instant::now();
    for change in &changes {
        let sealed = key.seal(&mut packer, change);
        ensure!(
            key.open(&mut packer, &sealed)? == *change,
            "the opened change differs from the original"
        );
        *sizes.entry(sealed.len()).or_default() += 1;
    }

    println!(
        "seal and open: {:.1} us per alert",
        began.elapsed().as_secs_f64() * 1e6 / SEALED as f64
    );
    println!("ciphertext sizes visible to a relay, with counts: {sizes:?}");
    Ok(())
}

/// Returns the control bytes that all nodes send in [`MINUTES`]. `subset_of` selects the audience of each alert.
fn gossip_bytes(corpus: &Corpus, setup: Setup, subset_of: fn(u64) -> u64) -> anyhow::Result<u64> {
    let mut world = World::new(setup);
    world.run_for(20_000);

    // The first minute opens the logs and announces the keys, and is not measured.
    let mut before = 0;
    for number in 0..(MINUTES + 1) * ALERTS {
        if number == ALERTS {
            before = world.tally.control_bytes;
        }

        let alert = alert(corpus, &world, subset_of(number % ALERTS), number)?;
        let op = LocalOp::Create {
            create: Box::new(alert.create),
            parts: Vec::new(),
            class: Class::Routine,
        };
        world.publish_op(alert.writer, op);
        world.run_for(60_000 / ALERTS);
    }
    Ok(world.tally.control_bytes - before)
}

struct AddressedAlert {
    create: Create,
    audience: Audience,
    /// Index of the node that publishes the alert.
    writer: usize,
}

/// Returns an alert for the nodes whose bits are set in `subset`. These nodes take turns as the writer.
fn alert(
    corpus: &Corpus,
    world: &World,
    subset: u64,
    number: u64,
) -> anyhow::Result<AddressedAlert> {
    let nodes: Vec<usize> = (0..NODES).filter(|node| subset >> node & 1 == 1).collect();
    let members: Vec<_> = nodes
        .iter()
        .map(|node| world.nodes[*node].site.member)
        .collect();
    let audience = Audience::try_from(members).map_err(anyhow::Error::msg)?;
    let writer = nodes[(number % ALERTS) as usize % nodes.len()];

    let mut draft = AlertDraft::from_json(corpus.alert(number).to_string().as_bytes())?;
    draft.audience = Some(audience.codes());
    let nonce = u128::from(number).to_le_bytes();
    let create = draft.into_create(world.nodes[writer].site.member, nonce)?;

    Ok(AddressedAlert {
        create,
        audience,
        writer,
    })
}
