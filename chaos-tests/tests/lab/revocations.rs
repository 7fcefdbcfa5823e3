//! Revocation of a stolen key. Entries past its last valid entry are retracted on every node, and users are notified.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Event, Lab, LabConfig, Start, text};

const SECONDS_MAX: u64 = 30;

fn path_arg(path: &Path) -> String {
    path.display().to_string()
}

/// Returns the log ID and last sequence number of the node called `name`, as stored by node `index`.
fn log_of(lab: &Lab, index: usize, name: &str) -> anyhow::Result<(String, u64)> {
    let response = lab.client(index).get("/api/v1/logs")?.expect_status(200)?;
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
        "verify",
        &path_arg(&draft),
        "--out",
        &path_arg(&charter),
    ])?
    .expect_code(0)?;
    Ok(charter)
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
    std::fs::copy(&charter, lab.node(0).dir().join("charter.vatra"))?;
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
