//! Forks caused by undetectable rollbacks and clones of a host.
//!
//! Every write acknowledged on either branch is kept, all nodes converge, and the fork is reported.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Client, Lab, LabConfig, Topology, elements, text};
use serde_json::Value;

use crate::cutoffs::{sign, vatra};
use crate::stores::copy_dir;

const SECONDS_MAX: u64 = 30;
const UA: usize = 0;
const LT: usize = 1;
const PL: usize = 2;
const REVOKE: &str = "node revoke ua-1 --member @members/ua --dir @lt-1";

/// The parts of a node that a host snapshot captures: the store and its fence.
struct Snapshot(PathBuf);

impl Snapshot {
    fn take(lab: &Lab, index: usize) -> anyhow::Result<Snapshot> {
        let dir = lab.node(index).dir();
        let to = lab.dir().join(format!("snapshot-{index}"));
        copy_dir(&dir.join("store"), &to.join("store"))?;
        fs::copy(dir.join("fence"), to.join("fence"))?;
        Ok(Snapshot(to))
    }

    fn restore(&self, lab: &Lab, index: usize) -> anyhow::Result<()> {
        let dir = lab.node(index).dir();
        fs::remove_dir_all(dir.join("store"))?;
        copy_dir(&self.0.join("store"), &dir.join("store"))?;
        fs::copy(self.0.join("fence"), dir.join("fence"))?;
        Ok(())
    }
}

#[test]
fn snapshot_rollback_during_partition_loses_no_writes() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let mut ids = lab.publish(&corpus, 0, 0..20)?;
    lab.wait_alert_count(20, SECONDS_MAX)?;

    // Take the snapshot while the node is stopped, then let it continue normally.
    lab.node_mut(0).stop()?;
    let snapshot = Snapshot::take(&lab, 0)?;
    lab.start(0)?;
    lab.wait_linked(Topology::Full)?;
    ids.extend(lab.publish(&corpus, 0, 100..120)?);
    lab.wait_alert_count(40, SECONDS_MAX)?;

    // Restore the snapshot, including the fence, and start the node with no peer reachable. Neither the store nor the
    // fence reveals that 20 entries are missing, and the node must accept alerts immediately.
    lab.node_mut(0).kill()?;
    snapshot.restore(&lab, 0)?;
    for index in 1..3 {
        lab.node_mut(index).stop()?;
    }
    lab.start(0)?;
    assert_eq!(
        lab.client(0).alert_count()?,
        20,
        "invalid test setup: the store was not rolled back"
    );
    ids.extend(lab.publish(&corpus, 0, 200..220)?);
    lab.node_mut(0).stop()?;
    for index in 1..3 {
        lab.start(index)?;
    }
    ids.extend(lab.publish(&corpus, 1, 300..310)?);
    ids.extend(lab.publish(&corpus, 2, 400..410)?);

    lab.start(0)?;
    lab.wait_linked(Topology::Full)?;
    lab.wait_alert_count(80, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;
    // The node is not blocked: replication still works in both directions.
    ids.extend(lab.publish(&corpus, 0, 500..505)?);
    ids.extend(lab.publish(&corpus, 1, 600..605)?);
    lab.wait_alert_count(90, SECONDS_MAX)?;
    lab.check_everywhere(&ids)
}

/// Returns a federation of stopped nodes in which UA's log has forked, and the IDs that [`fork_log`] returns.
fn forked_lab() -> anyhow::Result<(Lab, [String; 4])> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let ids = fork_log(&mut lab, UA, [PL, LT])?;
    Ok((lab, ids))
}

/// Runs two copies of the disk of the node `forked`, each beside one of the `witnesses`, and leaves these nodes stopped.
///
/// Only these three nodes may be running. Returns the IDs of the forked node's alerts: one before the fork, one of the
/// first copy, and two of the second.
pub(crate) fn fork_log(
    lab: &mut Lab,
    forked: usize,
    witnesses: [usize; 2],
) -> anyhow::Result<[String; 4]> {
    let corpus = Corpus::load()?;
    let member = lab.node(forked).member().to_owned();
    let mut ids = lab.publish(&corpus, forked, 0..1)?;
    for witness in witnesses {
        lab.wait_alert(witness, &ids[0], SECONDS_MAX)?;
    }
    for node in [forked, witnesses[0], witnesses[1]] {
        lab.node_mut(node).stop()?;
    }

    let snapshot = Snapshot::take(lab, forked)?;
    for (witness, numbers) in witnesses.into_iter().zip([1..2, 2..4]) {
        snapshot.restore(lab, forked)?;
        lab.start(forked)?;
        lab.start(witness)?;

        let replicate = |from: usize, to: usize, number| {
            let id = lab.client(from).publish(&corpus.alert(number))?.id;
            lab.wait_alert(to, &id, SECONDS_MAX)?;
            anyhow::Ok(id)
        };

        // A node continues its log only once a peer has confirmed that it has all of it.
        replicate(witness, forked, 100 + numbers.start)?;

        // The branches change the first alert only by a response.
        let response = serde_json::json!({"note": format!("Copy {witness}")});
        lab.client(forked).respond(&ids[0], &response)?;
        lab.wait_until(SECONDS_MAX, "the response", || {
            Ok(lab.client(witness).alert(&ids[0])?["responses"][&member].is_object())
        })?;

        for number in numbers {
            ids.push(replicate(forked, witness, number)?);
        }

        lab.node_mut(forked).stop()?;
        lab.node_mut(witness).stop()?;
    }

    Ok(ids.try_into().expect("there are four alerts"))
}

#[test]
fn rotation_keeps_both_branches_even_for_a_node_with_a_new_store() -> anyhow::Result<()> {
    let (mut lab, ids) = forked_lab()?;
    lab.start_all()?;
    lab.wait_alert_count(6, SECONDS_MAX)?;

    lab.node_mut(UA).stop()?;
    copy_dir(lab.node(UA).dir(), &lab.dir().join("lab/copy"))?;
    vatra(&lab, "node rotate-key --force --dir @copy --request @req")?;
    let effects = vatra(&lab, "member sign @req --member @members/ua --out @signed")?.stderr;
    assert!(effects.contains("ACCEPTS SEVERAL BRANCHES"), "{effects}");

    let rotated = vatra(
        &lab,
        "node rotate-key --force --dir @ua-1 --member @members/ua",
    )?;
    assert!(
        rotated.stderr.contains("all its branches remain valid"),
        "{}",
        rotated.stderr
    );

    lab.node_mut(PL).stop()?;
    fs::remove_dir_all(lab.node(PL).dir().join("store"))?;
    lab.start(UA)?;
    lab.start(PL)?;
    lab.publish(&Corpus::load()?, UA, 4..5)?;
    lab.wait_alert_count(7, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;

    for node in [UA, LT, PL] {
        assert_eq!(fork_finding(lab.client(node))?, Value::Null);
    }
    Ok(())
}

/// Returns the `fork` finding of a node, or null.
fn fork_finding(client: &Client) -> anyhow::Result<Value> {
    Ok(client.finding("fork")?.unwrap_or_default())
}

/// A federation in which PL has stored a branch of a revoked key of UA, which the cutoff does not pin. Only LT and PL run.
struct RetiredKey {
    lab: Lab,
    /// The IDs of the alerts before the fork, at it and after it on the branch of the cutoff, and on the other branch.
    before: String,
    genuine: [String; 2],
    forged: String,
    log: String,
    /// The fork point.
    fork: u64,
}

impl RetiredKey {
    /// Returns once PL has retracted its branch by itself, and both nodes report the fork.
    fn start() -> anyhow::Result<RetiredKey> {
        let (mut lab, [before, forged, at_fork, after_fork]) = forked_lab()?;
        lab.start(LT)?;
        vatra(&lab, &format!("{REVOKE} --force"))?;
        lab.start(PL)?;

        // LT has the whole log, so it never stores the other branch.
        let retracted = BTreeSet::from([&*before, &*forged]);
        for (node, expected) in [(PL, retracted), (LT, BTreeSet::new())] {
            lab.wait_until(SECONDS_MAX, "the warning", || {
                let finding = fork_finding(lab.client(node))?;
                let records = elements(&finding["records"]);
                let named = BTreeSet::from_iter(records.filter_map(Value::as_str));
                Ok(finding["severity"] == "warning" && named == expected)
            })?;
        }

        let status = lab.client(PL).status()?;
        let key = RetiredKey {
            log: text(&status["forks"][0], "log"),
            fork: status["forks"][0]["seq"].as_u64().context("no fork")?,
            lab,
            before,
            genuine: [at_fork, after_fork],
            forged,
        };

        key.expect_shown(&[&key.before, &key.genuine[0], &key.genuine[1]])?;
        for node in [LT, PL] {
            let alert = key.lab.client(node).alert(&key.genuine[0])?;
            assert_ne!(alert["forked"], true, "only one branch is valid");
        }
        Ok(key)
    }

    /// Waits until both nodes show exactly these alerts of UA.
    fn expect_shown(&self, shown: &[&String]) -> anyhow::Result<()> {
        for node in [LT, PL] {
            self.lab.wait_until(SECONDS_MAX, "the alerts of UA", || {
                let alerts = self.lab.client(node).alerts("owner=UA")?;
                let ids = BTreeSet::from_iter(alerts.iter().map(|alert| text(alert, "id")));
                Ok(ids.iter().eq(BTreeSet::from_iter(shown.iter().copied())))
            })?;
        }
        self.lab.wait_converged(&[LT, PL], SECONDS_MAX).map(drop)
    }

    /// Waits until the finding has ended at both nodes, and they show exactly these alerts of UA.
    fn expect_resolved(&self, shown: &[&String]) -> anyhow::Result<()> {
        for node in [LT, PL] {
            self.lab
                .wait_until(SECONDS_MAX, "the end of the finding", || {
                    Ok(fork_finding(self.lab.client(node))?.is_null())
                })?;
        }
        self.expect_shown(shown)
    }

    /// Installs an epoch that the subcommand `edit` of `vatra charter` has drafted. Returns the command's warnings.
    fn amend(&self, name: &str, edit: &str) -> anyhow::Result<String> {
        let draft = format!("@{name}");
        vatra(&self.lab, &format!("charter new --dir @lt-1 --out {draft}"))?;
        let edit = edit.replace("DRAFT", &draft);
        let output = vatra(&self.lab, &format!("charter {edit} --dir @lt-1"))?;
        sign(&self.lab, &draft, &["lt", "pl"])?;
        vatra(&self.lab, &format!("charter apply {draft} --dir @lt-1"))?;
        Ok(output.stderr)
    }
}

#[test]
fn unpinned_branch_stays_retracted_until_keep_ends_the_finding() -> anyhow::Result<()> {
    let mut key = RetiredKey::start()?;
    let plain = vatra(&key.lab, &format!("{REVOKE} --force")).expect_err("it changes nothing");
    assert!(
        format!("{plain:#}").contains("already revoked"),
        "{plain:#}"
    );

    key.lab.node_mut(PL).stop()?;
    vatra(&key.lab, "node rebuild --dir @pl-1")?;
    vatra(&key.lab, "fsck --dir @pl-1")?;
    key.lab.start(PL)?;
    let genuine = [&key.before, &key.genuine[0], &key.genuine[1]];
    key.expect_shown(&genuine)?;

    // The remedy also works at a node that has refused the branch.
    let remedy = text(&fork_finding(key.lab.client(LT))?, "remedy");
    let (_, keep) = remedy.split_once("`--keep ").context("no remedy")?;
    let keep = keep.split('`').next().unwrap_or_default();
    vatra(&key.lab, &format!("{REVOKE} --force --keep {keep}"))?;
    key.expect_resolved(&genuine)
}

#[test]
fn unpinned_branch_is_reported_after_the_removal_of_its_member_until_the_log_is_cut_below_it()
-> anyhow::Result<()> {
    let key = RetiredKey::start()?;
    key.amend("removal", "remove DRAFT UA")?;
    assert_eq!(fork_finding(key.lab.client(LT))?["severity"], "warning");
    key.expect_shown(&[&key.before, &key.genuine[0], &key.genuine[1]])?;

    let cut = format!("revoke DRAFT ua-1 --keep {}:{}", key.log, key.fork - 1);
    let warnings = key.amend("cut", &cut)?;
    for part in ["ALSO THE GENUINE ENTRIES", &key.genuine[1]] {
        assert!(warnings.contains(part), "{warnings}");
    }
    key.expect_resolved(&[&key.before])
}

#[test]
fn unpinned_branch_is_restored_everywhere_on_request() -> anyhow::Result<()> {
    let key = RetiredKey::start()?;
    let at_pl = REVOKE.replace("@lt-1", "@pl-1");
    let output = vatra(&key.lab, &format!("{at_pl} --force --keep {}:all", key.log))?;
    assert!(
        output.stderr.contains("ACCEPTS SEVERAL BRANCHES"),
        "{}",
        output.stderr
    );

    let all = [&key.before, &key.genuine[0], &key.genuine[1], &key.forged];
    key.expect_resolved(&all)?;

    // A cut at the fork keeps only one of its entries.
    let cut = format!("{REVOKE} --dry-run --keep {}:{}", key.log, key.fork);
    let warnings = vatra(&key.lab, &cut)?.stderr;
    assert!(warnings.contains("AN ACCEPTED BRANCH"), "{warnings}");

    key.amend("removal", "remove DRAFT UA")?;
    key.expect_resolved(&all)
}

/// Copies the directory of a running node and gives the clone its own listen addresses. If `peer` is set, the clone
/// keeps only that configured peer.
fn clone_running(lab: &mut Lab, index: usize, peer: Option<usize>) -> anyhow::Result<usize> {
    let clone_index = lab.len();
    let (mesh, api) = lab.addresses(clone_index);
    let from = lab.node(index).dir().to_owned();
    let to = lab.dir().join("clone");
    let old_mesh = lab.node(index).mesh();
    let old_api = lab.node(index).api();
    copy_dir(&from, &to)?;

    let path = to.join("node.toml");
    let text = fs::read_to_string(&path)?;
    let text = text.replace(
        &format!("listen = \"{old_mesh}\""),
        &format!("listen = \"{mesh}\""),
    );
    let text = text.replace(
        &format!("listen = \"{old_api}\""),
        &format!("listen = \"{api}\""),
    );
    let text = match peer {
        None => text,
        Some(peer) => {
            // Keep only the `[[peer]]` block with the wanted address.
            let wanted = format!("address = \"{}\"", lab.node(peer).mesh());
            let mut blocks = text.split("[[peer]]");
            let head = blocks.next().context("the configuration is empty")?;
            let peer = blocks.find(|block| block.contains(&wanted));
            format!(
                "{head}[[peer]]{}",
                peer.with_context(|| format!("no peer at {wanted}"))?
            )
        }
    };
    fs::write(&path, text)?;

    let name = format!("{}-clone", lab.node(index).name());
    let member = lab.node(index).member().to_owned();
    lab.adopt(&name, &member, &to)
}

/// Returns whether `status` reports a fork of `member`.
fn shows_fork(status: &Value, member: &str) -> bool {
    status["forks"]
        .as_array()
        .is_some_and(|forks| forks.iter().any(|fork| fork["member"] == member))
}

#[test]
fn cloned_running_node_forks_log_without_loss() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    // UA connects only to LT and its clone only to PL, while the link between LT and PL is cut.
    let mut lab = Lab::empty(4, None)?;
    let federation = lab.dir().join("lab");
    let base = lab.addresses(0).0.port().to_string();
    let dir = federation.display().to_string();
    let make = [
        "lab",
        "new",
        "--members",
        "LT,UA,PL",
        "--base-port",
        &base,
        "--topology",
        "ring",
        "--dir",
        &dir,
    ];
    lab.vatra(make)?.expect_code(0)?;

    for (name, member) in [("lt-1", "LT"), ("ua-1", "UA"), ("pl-1", "PL")] {
        lab.adopt(name, member, &federation.join(name))?;
    }

    let lt = 0;
    let ua = 1;
    let pl = 2;
    let cable = lab.emulate_link(lt, pl)?;
    lab.start_all()?;
    lab.wait_linked(Topology::Ring)?;
    let mut ids = lab.publish(&corpus, ua, 0..20)?;
    lab.wait_alert_count(20, SECONDS_MAX)?;

    // Cut the link between UA and PL for the rest of the test, then the link between LT and PL temporarily.
    lab.client(ua)
        .cut(serde_json::json!(["PL"]), 600, "the cable is the copy's")?;
    cable.cut_all(true);
    lab.wait_link_count(pl, 0, SECONDS_MAX)?;

    let clone = clone_running(&mut lab, ua, Some(pl))?;
    lab.start(clone)?;
    lab.wait_link_count(clone, 1, SECONDS_MAX)?;
    for round in 1..=5 {
        ids.extend(lab.publish(&corpus, ua, round * 100..round * 100 + 4)?);
        ids.extend(lab.publish(&corpus, clone, round * 1_000..round * 1_000 + 4)?);
    }

    lab.wait_until(SECONDS_MAX, "clone's alerts at PL", || {
        Ok(lab.client(pl).alert_count()? == 40)
    })?;
    lab.wait_until(SECONDS_MAX, "UA's alerts at LT", || {
        Ok(lab.client(lt).alert_count()? == 40)
    })?;

    cable.cut_all(false);
    lab.wait_alert_count(60, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;
    for index in [lt, ua, pl, clone] {
        lab.wait_until(SECONDS_MAX, "fork in the status", || {
            Ok(shows_fork(&lab.client(index).status()?, "UA"))
        })?;

        let doctor = lab.cli(index).run(["doctor", "--json"])?.json()?;
        let codes: Vec<&str> = doctor["findings"]
            .as_array()
            .map_or(&[][..], Vec::as_slice)
            .iter()
            .filter_map(|f| f["code"].as_str())
            .collect();
        ensure!(
            codes.contains(&"fork"),
            "{} does not report the fork: {codes:?}",
            lab.node(index).name()
        );
    }

    // Both the original and the clone can still publish.
    ids.extend(lab.publish(&corpus, ua, 9_000..9_005)?);
    ids.extend(lab.publish(&corpus, clone, 9_100..9_105)?);
    lab.wait_alert_count(70, SECONDS_MAX)?;
    lab.check_everywhere(&ids)
}

/// Returns the number of connections that a node has established since it started.
fn connection_count(lab: &Lab, index: usize) -> anyhow::Result<u64> {
    lab.client(index).metric("vatra_mesh_links_up_total")
}

#[test]
fn running_clone_is_reported_and_blocks_no_peer() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::empty(4, None)?;
    let federation = lab.dir().join("lab");
    let base = lab.addresses(0).0.port().to_string();
    let dir = federation.display().to_string();
    lab.vatra([
        "lab",
        "new",
        "--members",
        "LT,UA,PL",
        "--base-port",
        &base,
        "--dir",
        &dir,
    ])?
    .expect_code(0)?;

    for (name, member) in [("lt-1", "LT"), ("ua-1", "UA"), ("pl-1", "PL")] {
        lab.adopt(name, member, &federation.join(name))?;
    }

    let lt = 0;
    let ua = 1;
    let pl = 2;
    lab.start_all()?;
    lab.wait_linked(Topology::Full)?;
    let copy = clone_running(&mut lab, pl, None)?;
    let before = connection_count(&lab, lt)?;
    lab.start(copy)?;

    let twin = |index: usize| {
        let doctor = lab.cli(index).run(["doctor", "--json"])?.json()?;
        let findings = doctor["findings"].as_array().cloned().unwrap_or_default();
        Ok::<_, anyhow::Error>(
            findings
                .into_iter()
                .find(|finding| finding["code"] == "twin"),
        )
    };

    let addresses = [
        lab.node(pl).mesh().to_string(),
        lab.node(copy).mesh().to_string(),
    ];
    for index in [lt, ua, pl, copy] {
        lab.wait_until(
            SECONDS_MAX,
            "finding with the addresses of both processes",
            || {
                let message = twin(index)?
                    .map(|twin_finding| twin_finding["message"].to_string())
                    .unwrap_or_default();
                Ok(addresses.iter().all(|address| message.contains(address)))
            },
        )?;
    }

    let reconnects = connection_count(&lab, lt)? - before;
    ensure!(
        reconnects < 12,
        "the original and its clone connected to LT {reconnects} times"
    );

    // Replication between the other nodes is unaffected.
    let begin = std::time::Instant::now();
    let ids = lab.publish(&corpus, ua, 0..10)?;
    lab.wait_until(SECONDS_MAX, "alerts of UA at LT", || {
        Ok(lab.client(lt).alert_count()? == 10)
    })?;
    println!(
        "10 alerts from UA reached LT after {:?}; PL connected to LT {reconnects} times",
        begin.elapsed()
    );
    lab.publish(&corpus, pl, 100..105)?;
    lab.publish(&corpus, copy, 200..205)?;
    lab.wait_alert_count(20, 2 * SECONDS_MAX)?;
    lab.check_everywhere(&ids)
}
