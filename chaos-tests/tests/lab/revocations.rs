//! Revocation of a stolen key. Entries past its last valid entry are retracted on every node, and users are notified.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{CommandOutput, Event, Lab, LabConfig, Start, path_arg, text};

use crate::cutoffs::vatra;
use crate::site_lab::alert;

const SECONDS_MAX: u64 = 30;

/// Returns the log ID and last sequence number of the node called `name`, as stored by node `index`.
fn log_of(lab: &Lab, index: usize, name: &str) -> anyhow::Result<(String, u64)> {
    let response = lab.client(index).read("/api/v1/logs")?;
    let logs = response["logs"]
        .as_array()
        .context("logs is not an array")?;
    let log = logs
        .iter()
        .find(|log| log["name"] == name)
        .with_context(|| format!("no log of {name}: {response}"))?;
    Ok((
        text(log, "log"),
        log["last"]["seq"]
            .as_u64()
            .context("the log has no entries")?,
    ))
}

/// Drafts, signs and assembles the next charter epoch, which revokes the key of `node` after the entry `keep`. Returns
/// the path of the new charter.
fn revoke(lab: &Lab, index: usize, node: &str, keep: &str) -> anyhow::Result<PathBuf> {
    let dir = lab.dir();
    let draft = dir.join("draft-2");
    let charter = dir.join("charter-2.vatra");
    let current = path_arg(&lab.node(index).dir().join("charter.vatra"));
    lab.vatra([
        "charter",
        "new",
        "--from",
        &current,
        "--out",
        &path_arg(&draft),
    ])?
    .expect_code(0)?;

    let unknown = lab
        .cli(index)
        .run(["charter", "revoke", &path_arg(&draft), "unknown-7"])?;
    ensure!(
        unknown.code == Some(2) && unknown.stderr.contains("unknown-7"),
        "{} {}",
        unknown.stdout,
        unknown.stderr
    );

    let revoked = lab
        .cli(index)
        .run(["charter", "revoke", &path_arg(&draft), node, "--keep", keep])?
        .expect_code(0)?;
    ensure!(
        revoked.stdout.contains("revoking node key"),
        "{}",
        revoked.stdout
    );

    let again = lab
        .cli(index)
        .run(["charter", "revoke", &path_arg(&draft), node])?;
    ensure!(
        again.code == Some(1) && again.stderr.contains("already revoked"),
        "{} {}",
        again.stdout,
        again.stderr
    );

    for member in ["ua", "pl"] {
        let member = path_arg(&dir.join("lab/members").join(member));
        lab.vatra(["charter", "sign", &path_arg(&draft), "--member", &member])?
            .expect_code(0)?;
    }

    lab.vatra([
        "charter",
        "apply",
        &path_arg(&draft),
        "--out",
        &path_arg(&charter),
    ])?
    .expect_code(0)?;
    Ok(charter)
}

/// Starts the stopped node `thief`, which has not learned that its key is no longer valid, and publishes through it.
/// Fails unless its link is rejected, and the node `honest` ignores its bundle.
pub(crate) fn try_stolen_node(lab: &mut Lab, thief: usize, honest: usize) -> anyhow::Result<()> {
    let rejections = |lab: &Lab| {
        let log = lab.node(thief).log()?;
        anyhow::Ok(log.matches("it rejected this node: node key").count())
    };
    let before = rejections(lab)?;

    lab.start(thief)?;
    let forged = lab.client(thief).publish(&alert("Forged", "green"))?.id;
    lab.wait_until(SECONDS_MAX, "the rejection of the stolen key", || {
        Ok(rejections(lab)? > before)
    })?;

    let bundle = path_arg(&lab.dir().join(format!("{forged}.bundle")));
    lab.run(thief, &format!("bundle export {bundle} --unencrypted"))?;
    let import = lab.cli(honest).run(["bundle", "import", &bundle])?;
    ensure!(
        !lab.client(honest).has_alert(&forged)?,
        "the stolen key still publishes: {import:?}"
    );
    Ok(())
}

/// Creates a node of UA in the directory `dir`, with the next free addresses, and returns its key.
fn init_node(lab: &Lab, name: &str, dir: &str, site: &str) -> anyhow::Result<String> {
    let (mesh, api) = lab.addresses(lab.len());
    let place = format!("--dir @{dir} --charter @charter.vatra --mesh {mesh} --api {api}");
    let init = format!("node init --json --member @members/ua --site {site} --node {name} {place}");
    Ok(text(&vatra(lab, &init)?.json()?, "key"))
}

/// Revokes a node of UA through the API of the node `index`, without any file of that node.
fn revoke_through_api(lab: &Lab, index: usize, node: &str) -> anyhow::Result<CommandOutput> {
    let client = lab.client(index);
    let target = ["--api", &client.url(), "--token", client.token()];
    let keys = lab.keys_of("ua");
    let command = ["node", "revoke", node, "--member", &keys, "--json"];
    lab.vatra(command.iter().chain(&target))
}

fn is_retraction(event: &Event) -> bool {
    event.kind == "vatra.alert.retracted"
}

#[test]
fn revocation_retracts_stolen_key_writes_and_notifies_subscribers() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let honest = [
        lab.publish(&corpus, 0, 0..3)?,
        lab.publish(&corpus, 1, 100..103)?,
    ]
    .concat();
    lab.wait_alert_count(6, SECONDS_MAX)?;
    let before = lab.client(2).digest()?;
    let (log, last) = log_of(&lab, 0, "lt-1")?;
    // From here on, an attacker has the key.
    let stolen = lab.publish(&corpus, 1, 200..205)?;
    lab.wait_alert_count(11, SECONDS_MAX)?;
    let follower = lab.client(2).follow_lines(Start::Now)?;

    let charter = revoke(&lab, 0, "lt-1", &format!("{log}:{last}"))?;
    lab.node_mut(0).stop()?;
    fs::copy(&charter, lab.node(0).dir().join("charter.vatra"))?;
    lab.start(0)?;
    lab.wait_until(
        SECONDS_MAX,
        "equal views without the attacker's alerts",
        || Ok(lab.client(0).digest()? == before && lab.client(2).digest()? == before),
    )?;

    follower.wait(SECONDS_MAX, "five retractions", |events| {
        events.iter().filter(|event| is_retraction(event)).count() == stolen.len()
    })?;

    for event in follower
        .events()
        .iter()
        .filter(|event| is_retraction(event))
    {
        ensure!(stolen.contains(&event.subject), "{}", event.body);
        ensure!(event.body["data"]["shown"] == false, "{}", event.body);
    }

    for node in [0, 2] {
        for id in &honest {
            ensure!(lab.client(node).has_alert(id)?, "node {node} has lost {id}");
        }

        for id in &stolen {
            ensure!(
                !lab.client(node).has_alert(id)?,
                "node {node} still shows {id}"
            );
        }

        ensure!(lab.client(node).alert_count()? == 6);
        ensure!(
            lab.client(node).links_up()?.len() == 1,
            "the attacker is still connected to node {node}"
        );
    }

    let findings = lab.cli(2).run(["doctor", "--json"])?.json()?.to_string();
    ensure!(
        findings.contains("revoked-entries") && findings.contains(&stolen[0]),
        "{findings}"
    );

    // The attacker's later writes reach no node, and a restart does not bring retracted alerts back.
    let _ = lab.publish(&corpus, 1, 300..303);
    lab.node_mut(2).stop()?;
    lab.vatra(["fsck", "--dir", &path_arg(lab.node(2).dir())])?
        .expect_code(0)?;
    lab.start(2)?;
    lab.publish(&corpus, 0, 400..401)?;
    lab.wait_until(SECONDS_MAX, "new alert at both", || {
        Ok(lab.client(2).alert_count()? == 7
            && lab.client(0).digest()? == lab.client(2).digest()?)
    })?;
    Ok(())
}

#[test]
fn standby_is_revoked_by_its_reused_name_after_a_restart() -> anyhow::Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA"]).with_site_size(2))?;
    lab.start_all()?;
    let id = lab.client(1).publish(&alert("Predecessor", "green"))?.id;
    lab.wait_alert(0, &id, SECONDS_MAX)?;
    lab.node_mut(1).stop()?;
    revoke_through_api(&lab, 0, "ua-2")?.expect_code(0)?;

    let key = init_node(&lab, "ua-2", "standby", "reserve")?;
    let standby = lab.adopt("standby", "UA", &lab.dir().join("lab/standby"))?;
    lab.start(standby)?;
    lab.wait_until(SECONDS_MAX, "the standby's link", || {
        Ok(lab.client(0).status()?["members"]
            .to_string()
            .contains(&key))
    })?;

    // Only the store of the queried node can now name the standby's key.
    fs::remove_file(lab.dir().join("lab/members/ua/nodes.toml"))?;
    lab.node_mut(standby).stop()?;
    lab.node_mut(0).stop()?;
    lab.run(0, "node rebuild")?;
    lab.start(0)?;

    let revoked = revoke_through_api(&lab, 0, "ua-2")?.expect_code(0)?;
    assert_eq!(revoked.json()?["key"], key);
    try_stolen_node(&mut lab, standby, 0)
}

#[test]
fn node_that_never_ran_is_revoked_by_name_unless_that_is_ambiguous() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let first = init_node(&lab, "spare", "first", "reserve")?;
    let second = init_node(&lab, "spare", "second", "reserve")?;

    let refusal = revoke_through_api(&lab, 0, "spare")?.expect_code(2)?.stderr;
    ensure!(
        refusal.contains(&first) && refusal.contains(&second),
        "{refusal}"
    );

    // This would fail if the refused command had revoked the key.
    revoke_through_api(&lab, 0, &first)?.expect_code(0)?;
    let revoked = revoke_through_api(&lab, 0, "spare")?.expect_code(0)?;
    assert_eq!(revoked.json()?["key"], second);

    // No running node has seen the key that a rotation gives to a stopped node.
    let rotate = "node rotate-key --json --force --dir @second --member @members/ua";
    let rotated = vatra(&lab, rotate)?.json()?;
    let revoked = revoke_through_api(&lab, 0, "spare")?.expect_code(0)?;
    assert_eq!(revoked.json()?["key"], rotated["key"]);
    Ok(())
}
