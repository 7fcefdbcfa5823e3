//! Measures the CPU cost of sealing, and the link overhead of 500 sealed logs that each grow once a minute.
//!
//! Run it with `cargo run --release -p chaos-tests --example sealing_cost`.

use std::time::Instant;

use chaos_tests::corpus::Corpus;
use chaos_tests::sim::signatures::Fidelity;
use chaos_tests::sim::{Setup, Topology, World};
use vatra_model::draft::AlertDraft;
use vatra_model::pack::Packer;
use vatra_model::{Audience, Change, Class, LogId, Realm};
use vatra_node::core::local::LocalOp;
use vatra_replica::Cost;
use vatra_seal::{LogKey, Readers, SealedLog};

/// Number of nodes. Each writes to every other node, which gives 506 sealed logs.
const NODES: usize = 23;
const MINUTES: u64 = 3;
const SEALED: u64 = 5_000;

fn main() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let alert = |world: &World, pair: [usize; 2], number: u64| {
        let members = pair.map(|node| world.nodes[node].site.member);
        let mut draft = AlertDraft::from_json(corpus.alert(number).to_string().as_bytes())?;
        let audience = Audience::try_from(members.to_vec()).map_err(anyhow::Error::msg)?;
        draft.audience = Some(audience.codes());
        anyhow::Ok((draft.into_create(members[0], u128::from(number).to_le_bytes())?, audience))
    };

    let world = World::new(Setup::new(7, 2));
    let readers = Readers::from_charter(&alert(&world, [0, 1], 0)?.1, world.federation.charter(), &[]);
    let (log, mut packer) =
        (SealedLog::new(LogKey::derive(&[1; 32], 0), Realm::OPS, LogId([1; 16]), readers), Packer::new());
    let changes = (0..SEALED).map(|number| Ok(Change::Create(alert(&world, [0, 1], number)?.0).encode()));
    let (changes, began) = (changes.collect::<anyhow::Result<Vec<_>>>()?, Instant::now());
    let mut sizes = std::collections::BTreeMap::<usize, u64>::new();
    for change in &changes {
        let sealed = log.seal(&mut packer, change);
        anyhow::ensure!(log.open(&mut packer, &sealed)? == *change, "the opened change differs from the original");
        *sizes.entry(sealed.len()).or_default() += 1;
    }
    println!("seal and open: {:.1} us per alert", began.elapsed().as_secs_f64() * 1e6 / SEALED as f64);
    println!("ciphertext sizes visible to a relay, with counts: {sizes:?}");

    for (name, topology, cost, links) in [
        ("full mesh", Topology::Full, Cost::Wan, NODES * (NODES - 1) / 2),
        ("metered star", Topology::Star, Cost::Metered, NODES - 1),
    ] {
        let mut world = World::new(Setup { topology, cost, fidelity: Fidelity::Real, ..Setup::new(7, NODES) });
        let pairs =
            Vec::from_iter((1..NODES).flat_map(|step| (0..NODES).map(move |node| [node, (node + step) % NODES])));
        world.run_for(20_000);
        let mut before = 0;
        // The first minute creates the logs and is not measured.
        for minute in 0..=MINUTES {
            for (number, pair) in (minute * 1_000..).zip(&pairs) {
                let create = Box::new(alert(&world, *pair, number)?.0);
                world.publish_op(pair[0], LocalOp::Create { create, parts: Vec::new(), class: Class::Routine });
                world.run_for(60_000 / pairs.len() as u64);
            }
            if minute == 0 {
                before = world.tally.control_bytes;
            }
        }
        let kb_per_hour = |bytes: u64| bytes * 60 / MINUTES / links as u64 / 1_000;
        let growing = world.tally.control_bytes - before;
        world.run_for(120_000);
        let before = world.tally.control_bytes;
        world.run_for(MINUTES * 60_000);
        println!(
            "{name}, control traffic in kB per hour and link: {} while the logs grow, {} while idle",
            kb_per_hour(growing),
            kb_per_hour(world.tally.control_bytes - before)
        );
    }
    Ok(())
}
