//! Rebuilds of damaged stores, interrupted rebuilds, and changes of the storage engine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice;

use anyhow::{Context, Result, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig};
use chaos_tests::prerequisites::has_programs;
use serde_json::Value;
use vatra_sim::rng::SimRng;

use crate::clocks::set_clock;
use crate::erasure::alert;
use crate::stores::copy_dir;

const SECONDS_MAX: u64 = 60;
const PAGE_BYTES: usize = 4_096;

/// A stopped node whose alerts no peer has received, and a copy of its directory.
struct LoneNode {
    lab: Lab,
    ids: Vec<String>,
}

impl LoneNode {
    fn new(engine: &'static str, alerts: u64) -> Result<Self> {
        let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_engine(engine))?;
        lab.start(0)?;
        let ids = lab.publish(&Corpus::load()?, 0, 0..alerts)?;
        lab.node_mut(0).stop()?;

        let _may_be_absent = fs::remove_file(lab.node(0).dir().join("store/ballast"));
        copy_dir(lab.node(0).dir(), &lab.dir().join("pristine"))?;
        Ok(Self { lab, ids })
    }

    /// Kills the node and returns its directory to the initial state.
    fn reset(&mut self) -> Result<()> {
        self.lab.node_mut(0).kill()?;
        for store in self.stores()? {
            fs::remove_dir_all(store)?;
        }

        copy_dir(&self.lab.dir().join("pristine"), self.lab.node(0).dir())
    }

    /// Returns the store and all its temporary or damaged copies.
    fn stores(&self) -> Result<Vec<PathBuf>> {
        let mut stores = Vec::new();
        for item in fs::read_dir(self.lab.node(0).dir())? {
            let item = item?;
            let name = item.file_name().to_string_lossy().into_owned();
            if item.path().is_dir()
                && name.starts_with("store")
                && !["store.inbox", "store.index"].contains(&name.as_str())
            {
                stores.push(item.path());
            }
        }

        Ok(stores)
    }

    fn data_file(&self, engine: &str) -> PathBuf {
        let name = if engine == "sled" {
            "store/sled/db"
        } else {
            "store/store.redb"
        };
        self.lab.node(0).dir().join(name)
    }

    /// Returns the numbers of alerts that the node does not know, and that it cannot read.
    fn count_unavailable(&self) -> Result<(usize, usize)> {
        let mut missing = 0;
        let mut unreadable = 0;
        for id in &self.ids {
            match self
                .lab
                .client(0)
                .get(&format!("/api/v1/alerts/{id}"))?
                .status
            {
                200 => {}
                404 => missing += 1,
                _ => unreadable += 1,
            }
        }

        Ok((missing, unreadable))
    }

    /// Returns the report of the entries that a rebuild has lost, if there is one.
    fn loss(&self) -> Result<Option<Value>> {
        let report = self
            .stores()?
            .iter()
            .find_map(|store| fs::read(store.join("unrecovered.json")).ok());
        Ok(report
            .map(|report| serde_json::from_slice(&report))
            .transpose()?)
    }

    /// Checks that the running node accepts alerts, and has or reports each earlier one. Returns the number that it lost.
    fn check_recovered(&self) -> Result<usize> {
        self.lab.client(0).publish(&alert("After the damage"))?;
        self.lab.client(0).read("/api/v1/alerts")?;

        // A corrupt entry in an otherwise intact store needs no rebuild. It is reported until a peer supplies it.
        let (missing, unreadable) = self.count_unavailable()?;
        let corrupt = self.lab.client(0).status()?["store"]["corrupt_rows"].as_u64();
        ensure!(
            Some(unreadable as u64) <= corrupt,
            "{unreadable} alerts are unreadable, but {corrupt:?} rows are reported"
        );
        ensure!(
            self.lab.client(0).finding("rebuild-needed")?.is_none(),
            "the store has not been rebuilt"
        );
        if missing == 0 {
            let loss = self.loss()?.unwrap_or_default();
            ensure!(
                loss["may_be_incomplete"] != true,
                "nothing is lost, but the report is {loss}"
            );
            return Ok(unreadable);
        }

        let loss = self
            .loss()?
            .with_context(|| format!("{missing} alerts were lost silently"))?;
        let ranges: Vec<(Value, usize, usize)> = serde_json::from_value(loss["ranges"].clone())?;
        let reported: usize = ranges.iter().map(|(_, from, to)| to - from).sum();
        ensure!(
            reported >= missing,
            "{missing} alerts are lost, but the report is {loss}"
        );
        ensure!(
            self.lab.client(0).finding("entries-unrecovered")?.is_some(),
            "the loss is not among the findings"
        );
        Ok(missing + unreadable)
    }
}

/// Damages a random page that holds data: zeroes it, fills it with noise, flips a bit in it, or ends the file there.
fn damage(path: &Path, rng: &mut SimRng) -> Result<()> {
    let mut content = fs::read(path)?;
    let mut below = |bound: usize| rng.next_u64() as usize % bound;
    let pages = content.as_chunks::<PAGE_BYTES>().0.iter().enumerate();
    let used = Vec::from_iter(
        pages
            .filter(|(_, page)| **page != [0; PAGE_BYTES])
            .map(|(index, _)| index),
    );
    let start = used[below(used.len())] * PAGE_BYTES;

    let page = &mut content[start..start + PAGE_BYTES];
    match below(7) {
        0 | 1 => page.fill(0),
        2 | 3 => page.fill_with(|| below(256) as u8),
        4 | 5 => page[below(PAGE_BYTES)] ^= 1 << below(8),
        _ => content.truncate(start),
    }

    Ok(fs::write(path, content)?)
}

test_each_engine!(randomly_damaged_stores_recover_without_peers);

fn randomly_damaged_stores_recover_without_peers(engine: &'static str) -> Result<()> {
    let mut node = LoneNode::new(engine, 60)?;
    let mut losses = Vec::new();

    for trial in 0..50 {
        damage(&node.data_file(engine), &mut SimRng::new(trial, "damage"))?;

        // A service manager restarts a node that the damage crashes.
        let mut outcome = Ok(0);
        for _ in 0..3 {
            if let Err(error) = node.lab.start(0) {
                outcome = Err(error);
                node.lab.node_mut(0).kill()?;
                continue;
            }

            let recovered = node.lab.wait_until(SECONDS_MAX, "recovery", || {
                outcome = node.check_recovered();
                Ok(outcome.is_ok())
            });
            if recovered.is_ok() || !node.lab.node_mut(0).reap()? {
                break;
            }
        }

        losses.push(
            outcome.with_context(|| format!("trial {trial}: {}", node.lab.node(0).log_tail()))?,
        );
        node.reset()?;
    }

    let rebuilds = node.lab.node(0).log()?.matches("rebuilt store").count();
    println!("{engine}: {rebuilds} rebuilds; alerts lost per trial: {losses:?}");
    ensure!(rebuilds >= 5, "the damage had too little effect");
    Ok(())
}

/// Rebuilds the store while `strace` injects `fault` into the `nth` of `calls`. Returns whether there were that many.
fn rebuild_with_fault(lab: &Lab, calls: &str, fault: &str, nth: u32) -> Result<bool> {
    let trace = lab.dir().join("trace");
    Command::new("strace")
        .arg("-fo")
        .arg(&trace)
        .arg(format!("--trace={calls}"))
        .arg(format!("--inject={calls}:{fault}:when={nth}"))
        .arg(lab.binary())
        .args(["node", "rebuild", "--dir"])
        .arg(lab.node(0).dir())
        .output()?;

    let trace = fs::read_to_string(trace)?;
    Ok(trace.contains("(INJECTED)") || trace.contains("killed by SIGKILL"))
}

test_each_engine!(kill_or_full_disk_at_each_step_of_rebuild_loses_nothing);

fn kill_or_full_disk_at_each_step_of_rebuild_loses_nothing(engine: &'static str) -> Result<()> {
    if !has_programs(&["strace"]) {
        return Ok(());
    }

    let mut node = LoneNode::new(engine, 5)?;
    let mut faults = 0;
    for fault in ["signal=KILL", "error=ENOSPC"] {
        for calls in ["fsync", "fdatasync", "renameat2", "unlinkat"] {
            let mut nth = 1;
            while rebuild_with_fault(&node.lab, calls, fault, nth)? {
                let step = format!("{fault} at {calls} {nth}");
                node.lab.start(0).context(step.clone())?;
                ensure!(
                    node.check_recovered().context(step.clone())? == 0,
                    "{step}: alerts were lost"
                );
                ensure!(node.stores()?.len() == 1, "{step}: {:?}", node.stores()?);

                node.reset()?;
                nth += 1;
                faults += 1;
            }
        }
    }

    println!("{engine}: {faults} faults");
    ensure!(faults >= 10, "only {faults} faults were injected");
    Ok(())
}

#[test]
fn rebuild_switches_engine_and_keeps_erasures() -> Result<()> {
    let LoneNode { mut lab, ids } = LoneNode::new("redb", 20)?;
    lab.start(0)?;
    lab.json(0, &format!("erase {} --reason personal", ids[0]))?;
    lab.wait_until(SECONDS_MAX, "the erasure", || {
        Ok(!lab.client(0).has_alert(&ids[0])?)
    })?;
    let digest = lab.client(0).digest()?;

    for engine in ["sled", "redb"] {
        lab.node_mut(0).stop()?;
        lab.node(0).set_engine(engine)?;
        lab.json(0, "node rebuild")?;
        lab.json(0, "fsck")?;

        lab.start(0)?;
        assert_eq!(lab.client(0).status()?["store"]["engine"], engine);
        assert_eq!(lab.client(0).digest()?, digest);
    }

    lab.start(1)?;
    lab.wait_alert_count(19, SECONDS_MAX).map(drop)
}

#[test]
fn rebuild_does_not_repeat_an_old_erasure_to_a_sink() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let erased = lab.client(0).publish(&alert("Published by mistake"))?.id;
    let keys = lab.keys_of("ua");
    lab.json(
        0,
        &format!("erase {erased} --reason mistake --now --member {keys}"),
    )?;
    lab.node_mut(0).stop()?;

    // Any sink gets the retractions of the last hour again.
    if !set_clock(lab.node_mut(0), "+2h") {
        return Ok(());
    }
    lab.start(0)?;
    let receiver = Receiver::start()?;
    receiver.subscribe(lab.client(0), "soar", &[])?;

    // The second rebuild must take the original time from the first.
    for round in 0..3 {
        let id = lab.client(0).publish(&alert("Published later"))?.id;
        let ids = [id];
        lab.wait_until(SECONDS_MAX, "the delivery", || Ok(receiver.has(&ids)))?;
        ensure!(
            !receiver.has(slice::from_ref(&erased)),
            "after {round} rebuilds"
        );

        lab.node_mut(0).stop()?;
        lab.json(0, "node rebuild")?;
        lab.start(0)?;
    }
    Ok(())
}
