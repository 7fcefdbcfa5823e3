//! Admission: the nodes of a manually founded federation connect, and a node with a foreign key never does.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::wire::metric_sum;
use chaos_tests::lab::{Lab, LabConfig, Topology, path_arg};

const SECONDS_MAX: u64 = 20;
/// Time for which the foreign node is observed.
const WATCH: Duration = Duration::from_secs(6);

/// Generates the keys of a member and returns its directory.
fn make_member(lab: &Lab, code: &str) -> anyhow::Result<PathBuf> {
    let dir = lab.dir().join("members").join(code);
    let out = path_arg(&dir);
    let name = format!("Centre of {code}");
    lab.vatra([
        "member", "new", "--code", code, "--name", &name, "--out", &out,
    ])?
    .expect_code(0)?;
    Ok(dir)
}

/// Drafts a charter from the `public` member files, signs it as `signers`, and returns the path of the verified
/// charter.
fn make_charter(
    lab: &Lab,
    name: &str,
    public: &[PathBuf],
    signers: &[PathBuf],
) -> anyhow::Result<PathBuf> {
    let draft = path_arg(&lab.dir().join(format!("{name}.draft")));
    let charter = lab.dir().join(format!("{name}.charter"));
    lab.vatra(["charter", "new", "--federation", name, "--out", &draft])?
        .expect_code(0)?;
    for file in public {
        lab.vatra(["charter", "add", &draft, &path_arg(file)])?
            .expect_code(0)?;
    }

    for signer in signers {
        lab.vatra(["charter", "sign", &draft, "--member", &path_arg(signer)])?
            .expect_code(0)?;
    }

    lab.vatra(["charter", "apply", &draft, "--out", &path_arg(&charter)])?
        .expect_code(0)?;
    Ok(charter)
}

/// Initialises a node on the lab's next free addresses, adds it to the lab, and returns its index.
fn make_node(lab: &mut Lab, member: &Path, code: &str, charter: &Path) -> anyhow::Result<usize> {
    let (mesh, api) = lab.addresses(lab.len());
    let name = format!("{}-9", code.to_lowercase());
    let dir = lab.dir().join(&name);
    let mesh = mesh.to_string();
    let api = api.to_string();
    let files = [path_arg(member), path_arg(&dir), path_arg(charter)];
    lab.vatra([
        "node",
        "init",
        "--member",
        &files[0],
        "--site",
        "main",
        "--node",
        &name,
        "--dir",
        &files[1],
        "--mesh",
        &mesh,
        "--api",
        &api,
        "--charter",
        &files[2],
    ])?
    .expect_code(0)?;
    lab.adopt(&name, code, &dir)
}

/// Configures node `index` with the certificate and address of another node.
fn introduce(lab: &Lab, index: usize, other_dir: &Path, other_mesh: &str) -> anyhow::Result<()> {
    let output = lab
        .vatra(["node", "show", "--dir", &path_arg(other_dir)])?
        .expect_code(0)?;
    let certificate = lab.dir().join("certificate");
    fs::write(&certificate, output.stdout)?;

    let dir = path_arg(lab.node(index).dir());
    lab.vatra([
        "peer",
        "add",
        "--dir",
        &dir,
        "--certificate",
        &path_arg(&certificate),
        "--address",
        other_mesh,
    ])?
    .expect_code(0)?;
    Ok(())
}

#[test]
fn manually_founded_federation_replicates() -> anyhow::Result<()> {
    let mut lab = Lab::empty(2, None)?;
    let members = [make_member(&lab, "UA")?, make_member(&lab, "LT")?];
    let public: Vec<PathBuf> = members.iter().map(|dir| dir.join("member.toml")).collect();
    let charter = make_charter(&lab, "hand", &public, &members)?;
    for (member, code) in members.iter().zip(["UA", "LT"]) {
        make_node(&mut lab, member, code, &charter)?;
    }

    for (index, other) in [(0, 1), (1, 0)] {
        let dir = lab.node(other).dir().to_owned();
        let mesh = lab.node(other).mesh().to_string();
        introduce(&lab, index, &dir, &mesh)?;
        lab.vatra(["node", "check", "--dir", &path_arg(lab.node(index).dir())])?
            .expect_code(0)?;
    }

    lab.start_all()?;
    lab.wait_linked(Topology::Full)?;
    lab.client(0).publish(&Corpus::load()?.alert(1))?;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    Ok(())
}

#[test]
fn foreign_key_never_connects() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let digest = lab.client(0).digest()?;

    // The foreign charter admits UA, so only UA's rejection keeps the foreign node out.
    let foreigners = [make_member(&lab, "XX")?, make_member(&lab, "YY")?];
    let ua_public = lab.dir().join("lab/members/ua/member.toml");
    let public = [
        foreigners[0].join("member.toml"),
        foreigners[1].join("member.toml"),
        ua_public,
    ];
    let charter = make_charter(&lab, "foreign", &public, &foreigners)?;
    let foreigner = make_node(&mut lab, &foreigners[0], "XX", &charter)?;
    let ua_dir = lab.node(0).dir().to_owned();
    let ua_mesh = lab.node(0).mesh().to_string();
    introduce(&lab, foreigner, &ua_dir, &ua_mesh)?;
    lab.start(foreigner)?;
    lab.client(foreigner).publish(&Corpus::load()?.alert(666))?;

    let until = Instant::now() + WATCH;
    while Instant::now() < until {
        assert!(
            lab.client(foreigner).links_up()?.is_empty(),
            "the foreign node reports a connection"
        );

        for index in [0, 1] {
            let up: Vec<String> = lab
                .client(index)
                .links_up()?
                .into_iter()
                .map(|link| link.member)
                .collect();
            assert!(
                !up.contains(&"XX".to_owned()),
                "connected to the foreign node: {up:?}"
            );
        }

        std::thread::sleep(Duration::from_millis(200));
    }

    assert_eq!(
        lab.client(0).alert_count()?,
        0,
        "an alert from the foreign node was accepted"
    );
    assert_eq!(lab.client(0).digest()?, digest);

    let metrics = lab.client(0).metrics()?;
    let rejections = metric_sum(&metrics, REJECTS_METRIC)
        .with_context(|| format!("no {REJECTS_METRIC} in /metrics"))?;
    assert!(rejections > 0, "rejections are not counted");
    Ok(())
}

/// The metric that counts input rejected from peers.
const REJECTS_METRIC: &str = "vatra_rejects_total";
