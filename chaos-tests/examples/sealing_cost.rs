//! Measures the CPU cost of sealing, and compares the gossip for 500 active audiences with that for one.
//!
//! Run it with `cargo run --release -p chaos-tests --example sealing_cost`.

use std::time::Instant;

use chaos_tests::corpus::Corpus;
use vatra_core::local::LocalOp;
use vatra_model::draft::AlertDraft;
use vatra_model::pack::Packer;
use vatra_model::{Audience, Change, Class, LogId, Seq};
use vatra_replica::Cost;
use vatra_seal::{ContentKey, Readers};
use vatra_sim::{Setup, Topology, World};

const NODES: usize = 10;
/// Number of alerts per minute. Each has its own audience, or all have the same.
const ALERTS: u64 = 500;
const MINUTES: u64 = 2;
const SEALED: u64 = 5_000;

fn main() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    // The bits of `subset` select the audience. One of its members is the writer, in turn.
    let alert = |world: &World, subset: u64, number: u64| {
        let nodes = Vec::from_iter((0..NODES).filter(|node| subset >> node & 1 == 1));
        let members = Vec::from_iter(nodes.iter().map(|node| world.nodes[*node].site.member));
        let writer = nodes[(number % ALERTS) as usize % nodes.len()];
        let mut draft = AlertDraft::from_json(corpus.alert(number).to_string().as_bytes())?;
        let audience = Audience::try_from(members).map_err(anyhow::Error::msg)?;
        draft.audience = Some(audience.codes());
        anyhow::Ok((
            draft.into_create(
                world.nodes[writer].site.member,
                u128::from(number).to_le_bytes(),
            )?,
            audience,
            writer,
        ))
    };

    let world = World::new(Setup::new(7, NODES));
    let readers = Readers::from_charter(&alert(&world, 3, 0)?.1, world.federation.charter(), &[]);
    let (key, mut packer) = (
        ContentKey::derive(&[1; 32], LogId([1; 16]), Seq(1), readers),
        Packer::new(),
    );
    let changes =
        (0..SEALED).map(|number| Ok(Change::Create(alert(&world, 3, number)?.0).encode()));
    let (changes, began) = (changes.collect::<anyhow::Result<Vec<_>>>()?, Instant::now());
    let mut sizes = std::collections::BTreeMap::<usize, u64>::new();
    for change in &changes {
        let sealed = key.seal(&mut packer, change);
        anyhow::ensure!(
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

    for (name, topology, cost, links) in [
        (
            "full mesh",
            Topology::Full,
            Cost::Wan,
            NODES * (NODES - 1) / 2,
        ),
        ("metered star", Topology::Star, Cost::Metered, NODES - 1),
    ] {
        let kb_per_hour = |subset_of: fn(u64) -> u64| {
            let mut world = World::new(Setup {
                topology,
                cost,
                views: false,
                ..Setup::new(7, NODES)
            });
            world.run_for(20_000);
            let mut before = 0;
            // The first minute opens the logs and announces the keys, and is not measured.
            for number in 0..(MINUTES + 1) * ALERTS {
                if number == ALERTS {
                    before = world.tally.control_bytes;
                }
                let (create, _, writer) = alert(&world, subset_of(number % ALERTS), number)?;
                let create = Box::new(create);
                world.publish_op(
                    writer,
                    LocalOp::Create {
                        create,
                        parts: Vec::new(),
                        class: Class::Routine,
                    },
                );
                world.run_for(60_000 / ALERTS);
            }
            anyhow::Ok((world.tally.control_bytes - before) * 60 / MINUTES / links as u64 / 1_000)
        };
        let (one, many) = (
            kb_per_hour(|_| (1 << NODES) - 1)?,
            kb_per_hour(|index| 1 + index * 37 % 1_023)?,
        );
        println!(
            "{name}, gossip in kB per hour and link: {many} for {ALERTS} audiences, {one} for one, ratio {:.2}",
            many as f64 / one as f64
        );
    }
    Ok(())
}
