//! Live reconfiguration of tokens, peers and limits, and reporting of settings that need a restart.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use chaos_tests::lab::{Lab, LabConfig, Start, Topology, text};
use serde_json::{Value, json};

const SECONDS_MAX: u64 = 20;

fn alert() -> Value {
    json!({"kind": "outage", "title": "Grid", "severity": "minor", "sectors": ["energy"], "tlp": "green"})
}

#[test]
fn token_is_added_and_removed_without_restart() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let add = |lab: &Lab, name: &str| {
        lab.cli(0).run([
            "token",
            "add",
            "--name",
            name,
            "--role",
            "subscriber",
            "--json",
        ])
    };
    let token = text(&add(&lab, "desk")?.expect_code(0)?.json()?, "token");
    let desk = lab.client(0).with_token(&token);
    assert_eq!(desk.get("/api/v1/alerts")?.status, 200);
    assert_eq!(desk.post("/api/v1/alerts", &alert())?.status, 403);

    let file = lab.node(0).dir().join("tokens.toml");
    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);
    assert!(
        !fs::read_to_string(&file)?.contains(&token),
        "only the token's hash may be stored"
    );

    for existing in ["desk", "admin"] {
        let rejected = add(&lab, existing)?.expect_code(1)?;
        assert!(
            rejected.stderr.contains(&format!(
                "--name \"{existing}\": a token with this name already exists"
            )),
            "{rejected:?}"
        );
    }

    let unknown = lab
        .cli(0)
        .run(["token", "add", "--name", "x", "--role", "root"])?
        .expect_code(2)?;
    assert!(
        unknown.stderr.contains("--role") && unknown.stderr.contains("contributor"),
        "{unknown:?}"
    );

    let stream = desk.follow(Start::Now)?;
    let own = lab.client(0).follow(Start::Now)?;
    lab.run(0, "token remove desk")?;
    assert_eq!(desk.get("/api/v1/alerts")?.status, 401);
    lab.wait_until(SECONDS_MAX, "end of the stream", || {
        Ok(stream.ended().is_some())
    })?;
    assert_eq!(own.ended(), None, "the streams of other tokens stay open");
    assert!(lab.node_mut(0).exit_status()?.is_none(), "the node exited");

    // The same commands work while the node is stopped.
    lab.node_mut(0).stop()?;
    let token = text(&add(&lab, "night desk")?.expect_code(0)?.json()?, "token");
    lab.start(0)?;
    assert_eq!(
        lab.client(0)
            .with_token(&token)
            .get("/api/v1/alerts")?
            .status,
        200
    );
    let listed = lab.json(0, "token list")?;
    assert_eq!(&listed[0]["file"], &json!("node.toml"), "{listed}");
    assert_eq!(&listed[1]["name"], &json!("night desk"), "{listed}");
    Ok(())
}

#[test]
fn peer_address_and_limits_reload_without_restart() -> anyhow::Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_topology(Topology::Line))?;
    let ua = lab.node(0).mesh();
    let lt = lab.node(1).mesh();
    let nowhere = "127.0.0.1:9".parse()?;
    lab.node(0).replace_peer_address(lt, nowhere)?;
    lab.node(1).replace_peer_address(ua, nowhere)?;
    lab.start_all()?;
    lab.cli(0)
        .run(["peer", "set", "lt-1", "--address", &lt.to_string()])?
        .expect_code(0)?;
    lab.wait_linked(Topology::Full)?;
    let listed = lab.json(0, "peer list")?;
    assert_eq!(&listed[0]["address"], &json!(lt.to_string()), "{listed}");
    assert_eq!(&listed[0]["linked"], &json!(true), "{listed}");

    // Reloadable settings take effect. The others are reported until the node restarts.
    let file = lab.node(0).dir().join("node.toml");
    let good = fs::read_to_string(&file)?;
    let changed = good.replacen(&format!("listen = \"{ua}\""), "listen = \"127.0.0.1:9\"", 1);
    fs::write(&file, format!("{changed}\n[limits]\nsubscribers = 1\n"))?;
    let reloaded = lab.cli(0).run(["node", "reload"])?.expect_code(3)?;
    assert!(
        reloaded.stdout.contains("limits.subscribers")
            && reloaded.stderr.contains("mesh.listen requires a restart"),
        "{reloaded:?}"
    );
    let _only = lab.client(0).follow(Start::Now)?;
    assert_eq!(lab.client(0).get("/api/v1/stream")?.status, 503);
    let findings = lab.client(0).read("/api/v1/doctor")?["findings"].to_string();
    assert!(
        findings.contains("configuration changes have not been applied yet: mesh.listen"),
        "{findings}"
    );

    // An error anywhere in the file leaves the whole configuration unchanged.
    fs::write(
        &file,
        good.replacen("role = \"admin\"", "role = \"root\"", 1),
    )?;
    let rejected = lab.cli(0).run(["node", "reload"])?.expect_code(1)?;
    assert!(
        rejected.stderr.contains("node.toml:")
            && rejected.stderr.contains("api.token.role: expected one of"),
        "{rejected:?}"
    );
    assert_eq!(
        lab.client(0).get("/api/v1/stream")?.status,
        503,
        "the previous limit is still in force"
    );

    fs::write(&file, good)?;
    lab.node(0).reload()?;
    lab.wait_until(SECONDS_MAX, "original limit after SIGHUP", || {
        Ok(lab.client(0).follow(Start::Now).is_ok())
    })?;
    lab.run(0, "peer remove LT/lt-1")?;
    assert_eq!(lab.json(0, "peer list")?, json!([]));
    Ok(())
}
