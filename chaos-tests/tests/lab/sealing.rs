//! Sealed TLP:AMBER and TLP:RED records on real nodes: access control, audience changes and key rotation.

use std::fs;
use std::process::Command;

use chaos_tests::lab::{Lab, LabConfig, Topology, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

const SECONDS_MAX: u64 = 20;
const UA: usize = 0;
const PL: usize = 1;
const LT: usize = 2;

pub(crate) fn amber(audience: Value) -> Value {
    json!({"kind": "threat", "title": "Wiper", "severity": "severe", "sectors": ["energy"], "tlp": "amber", "audience": audience})
}

/// Waits until all nodes store the same entries, whether or not they can decrypt them.
pub(crate) fn wait_relayed(lab: &Lab) -> anyhow::Result<()> {
    lab.wait_replicated(&Vec::from_iter(0..lab.len()), SECONDS_MAX)
}

/// Adds a group of UA and LT to the charter, in an epoch that all members sign.
pub(crate) fn add_group(lab: &Lab, name: &str) -> anyhow::Result<()> {
    lab.amend_charter("group", &[name, "UA,LT"])
}

fn line_lab() -> anyhow::Result<Lab> {
    Lab::running(&LabConfig::of(&["UA", "PL", "LT"]).with_topology(Topology::Line))
}

fn wait_visible(lab: &Lab, node: usize, id: &str) -> anyhow::Result<Value> {
    lab.wait_alert(node, id, SECONDS_MAX)?;
    lab.client(node).alert(id)
}

#[test]
fn readdress_widens_narrows_and_unseals_alert() -> anyhow::Result<()> {
    let lab = line_lab()?;
    add_group(&lab, "UA-LT")?;
    let words = "alert publish --kind threat --severity severe --sector energy --tlp red --title t --to @UA-LT --dry-run";
    assert_eq!(
        lab.cli(UA).run(words.split(' '))?.stdout,
        "readable by 2 of 3 members: LT, UA; the others relay it encrypted\n"
    );
    assert_eq!(lab.client(UA).alert_count()?, 0);

    let mut draft = amber(json!(["@UA-LT"]));
    draft["indicators"] = (0..700)
        .map(|number| json!({"iid": format!("i{number}"), "type": "domain", "value": format!("d{number}.example")}))
        .collect();

    let first = lab.client(UA).publish(&draft)?.id;
    assert_eq!(
        wait_visible(&lab, LT, &first)?["audience"],
        json!(["LT", "UA"])
    );
    assert!(!lab.client(PL).has_alert(&first)?);
    assert!(
        lab.client(UA).get("/api/v1/board")?.json()["items"][0]["members"]
            .get("PL")
            .is_none(),
        "PL is outside the audience and must not be listed"
    );

    let readdress = |id: &str, words: &str| {
        lab.cli(UA).run(
            ["alert", "readdress", "--json", id]
                .into_iter()
                .chain(words.split(' ')),
        )
    };
    let wide = text(&readdress(&first, "--to @all")?.json()?, "id");
    assert_eq!(wait_visible(&lab, PL, &wide)?["supersedes"], json!([first]));

    let response = readdress(&wide, "--to LT --reason mole")?.json()?;
    let narrow = text(&response, "id");
    assert_eq!(response["already_delivered_to"], json!(["PL"]));
    assert_eq!(
        readdress(&wide, "--to LT")?.json()?["id"],
        narrow,
        "a repeated request returns the same alert"
    );
    assert!(
        wait_visible(&lab, LT, &narrow)?
            .to_string()
            .contains("mole")
    );

    wait_relayed(&lab)?;
    let dropped = lab.client(PL).alert(&wide)?;
    assert!(
        dropped["status"] == "superseded"
            && !dropped.to_string().contains("mole")
            && !lab.client(PL).has_alert(&narrow)?
    );

    assert!(
        readdress(&narrow, "--to @federation")?.code != Some(0),
        "an AMBER alert cannot be unsealed"
    );

    let public = text(
        &readdress(&narrow, "--to @federation --tlp green")?.json()?,
        "id",
    );
    assert!(
        !wait_visible(&lab, PL, &public)?
            .to_string()
            .contains("mole")
    );

    wait_relayed(&lab)?;
    assert_eq!(
        lab.client(PL)
            .get(&format!("/api/v1/alerts/{public}/indicators?limit=1000"))?
            .json()["items"]
            .as_array()
            .map(Vec::len),
        Some(700)
    );

    let digests = |node| Ok::<_, anyhow::Error>(lab.cli(node).run(["digest"])?.stdout);
    lab.wait_until(SECONDS_MAX, "equal digests", || {
        Ok(digests(UA)? == digests(LT)?)
    })?;
    assert_eq!(digests(UA)?.lines().count(), 3);
    assert_eq!(digests(PL)?.lines().count(), 2);
    Ok(())
}

#[test]
fn invalid_or_unauthorised_audience_is_rejected() -> anyhow::Result<()> {
    let lab = line_lab()?;
    let token = |words: &str| -> anyhow::Result<_> {
        lab.token(UA, &format!("--role contributor {words}"))
    };

    let admin = lab.client(UA);
    let green = token("--name green")?;
    let bound = token("--name bound --tlp red --may-address LT")?;
    let with = |field: &str, value: Value, audience: Value| {
        let mut draft = amber(audience);
        draft[field] = value;
        draft
    };
    let open = with("tlp", json!("green"), Value::Null);
    for (client, draft, status, field) in [
        (admin, amber(Value::Null), 422, "audience"),
        (
            admin,
            with("tlp", json!("clear"), json!([])),
            422,
            "audience",
        ),
        (admin, amber(json!(["@federation"])), 422, "audience"),
        (admin, amber(json!(["LT", "XX"])), 422, "audience"),
        (admin, amber(json!(["@nobody"])), 422, "audience"),
        (
            admin,
            with("writers", json!(["UA", "PL"]), json!(["LT"])),
            422,
            "writers",
        ),
        (&green, amber(json!(["LT"])), 403, "tlp"),
        (&bound, amber(json!(["@all"])), 403, "audience"),
        (&bound, open.clone(), 403, "audience"),
    ] {
        for path in ["/api/v1/alerts", "/api/v1/alerts/preview"] {
            assert_eq!(
                client.post(path, &draft)?.expect_status(status)?["field"],
                field,
                "{draft}"
            );
        }
    }

    assert_eq!(admin.alert_count()?, 0);
    let sealed = bound.publish(&amber(json!(["LT"])))?.id;
    let open = admin.publish(&open)?.id;
    for (id, patch) in [
        (&sealed, json!({"audience": ["PL"]})),
        (&open, json!({"tlp": "amber"})),
    ] {
        let problem = admin
            .json(Method::PATCH, &format!("/api/v1/alerts/{id}"), &patch)?
            .expect_status(409)?;
        assert!(text(&problem, "remedy").contains("readdress"), "{problem}");
    }

    assert!(!green.has_alert(&sealed)?);
    assert_eq!(green.alert_count()?, 1);

    admin
        .json(
            Method::PATCH,
            &format!("/api/v1/alerts/{sealed}"),
            &json!({"tlp": "green"}),
        )?
        .expect_status(403)?;
    green
        .get(&format!("/api/v1/alerts/{sealed}/history"))?
        .expect_status(404)?;
    Ok(())
}

#[test]
fn lost_node_cannot_decrypt_after_rekey() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]).with_site_size(2))?;
    let ua = 0;
    let lt = 2;
    let stolen = 3;
    let old = lab.client(ua).publish(&amber(json!(["LT"])))?.id;
    wait_visible(&lab, stolen, &old)?;

    let config = lab.node(ua).dir().join("node.toml");
    let before = fs::read_to_string(&config)?;
    fs::write(&config, format!("{before}\n[sealing]\nhold = [\"LT\"]\n"))?;
    lab.run(ua, "node reload")?;
    lab.client(ua)
        .post("/api/v1/alerts", &amber(json!(["LT"])))?
        .expect_status(422)?;
    assert_eq!(
        lab.client(ua)
            .update(&old, &json!({"title": "Held back"}))?["without_key"],
        json!(["LT"])
    );
    wait_relayed(&lab)?;
    assert_eq!(lab.client(stolen).alert(&old)?["title"], "Wiper");
    assert_eq!(
        lab.client(ua).get("/api/v1/duty")?.json()["incidents"][0]["missing"],
        json!(["LT"])
    );

    let rekeyed = lab
        .cli(lt)
        .run(["member", "rekey", "--json", "--member", &lab.keys_of("lt")])?
        .expect_code(0)?
        .json()?;
    lab.wait_until(SECONDS_MAX, "new key at UA", || {
        Ok(lab
            .client(ua)
            .get("/api/v1/charter")?
            .text
            .contains(&text(&rekeyed, "sealing")))
    })?;
    fs::write(&config, before)?;
    lab.run(ua, "node reload")?;

    let new = text(
        &lab.cli(ua)
            .run(["alert", "readdress", "--json", &old, "--to", "LT"])?
            .json()?,
        "id",
    );
    assert_eq!(wait_visible(&lab, lt, &new)?["title"], "Held back");

    wait_relayed(&lab)?;
    assert!(!lab.client(stolen).has_alert(&new)?);
    assert_eq!(
        lab.client(stolen)
            .post("/api/v1/alerts", &amber(json!(["UA"])))?
            .status,
        503
    );
    assert!(
        lab.client(stolen).status()?["issues"]
            .to_string()
            .contains("sealing-key")
    );

    // An honest node that only lacked the new key can read the alert once the key is added.
    lab.cli(stolen)
        .run(["node", "key", "add", &text(&rekeyed, "file")])?
        .expect_code(0)?;
    wait_visible(&lab, stolen, &new)?;

    // Move the keys to the service manager's credentials, and rebuild the store without them.
    lab.node_mut(stolen).stop()?;
    lab.run(stolen, "fsck")?;
    let credentials = lab.dir().join("credentials");
    fs::rename(lab.node(stolen).dir().join("sealing"), &credentials)?;
    lab.run(stolen, "fsck")?;
    lab.start(stolen)?;
    assert!(!lab.client(stolen).has_alert(&old)?);
    lab.node_mut(stolen).stop()?;
    lab.run(stolen, "fsck")?;
    lab.run(stolen, "node rebuild")?;
    lab.node_mut(stolen)
        .set_environment("CREDENTIALS_DIRECTORY", &credentials.display().to_string());
    lab.start(stolen)?;
    wait_visible(&lab, stolen, &new).map(drop)
}

#[test]
fn amber_import_travels_in_sealed_bundle() -> anyhow::Result<()> {
    let lab = line_lab()?;
    lab.client(UA).cut(json!("all"), 600, "by hand")?;

    let [event, bundle] =
        ["event.json", "ua.bundle"].map(|name| lab.dir().join(name).display().to_string());
    let attribute = |value, tlp| json!({"type": "domain", "category": "Network activity", "to_ids": true, "value": value, "Tag": [{"name": tlp}]});
    let misp = json!({"Event": {
        "uuid": "5f0c2a3e-1111-4222-8333-444455556666", "info": "Wiper", "threat_level_id": "1", "Tag": [{"name": "tlp:amber"}],
        "Attribute": [attribute("amber.example", "tlp:amber"), attribute("red.example", "tlp:red")],
    }});
    fs::write(&event, misp.to_string())?;
    assert!(
        lab.cli(UA)
            .run(["alert", "import", &event])?
            .stderr
            .contains("--to")
    );

    lab.run(UA, &format!("alert import {event} --to LT --sector energy"))?;
    lab.run(UA, &format!("bundle export {bundle} --sealed --to LT"))?;
    assert!(
        lab.cli(PL)
            .run(["bundle", "import", &bundle])?
            .stderr
            .contains("failed to decrypt the bundle")
    );

    lab.run(LT, &format!("bundle import {bundle}"))?;
    lab.wait_until(SECONDS_MAX, "alert", || {
        Ok(lab.client(LT).alert_count()? == 1)
    })?;

    let listed = lab.client(LT).get("/api/v1/alerts?tlp=amber")?.text;
    assert!(
        listed.contains("amber.example") && !listed.contains("red.example"),
        "{listed}"
    );
    Ok(())
}

#[test]
fn encrypted_root_key_requires_passphrase() -> anyhow::Result<()> {
    let lab = Lab::new(&LabConfig::of(&["UA"]))?;
    let keys = lab.keys_of("ua");
    let file = lab.dir().join("passphrase");
    let run = |command: &str, variable: &str, passphrase: &str| -> anyhow::Result<bool> {
        fs::write(&file, passphrase)?;
        let mut vatra = Command::new(lab.binary());
        Ok(vatra
            .args(["member", command, "--member", &keys, "--dir"])
            .arg(lab.node(UA).dir())
            .env(variable, &file)
            .output()?
            .status
            .success())
    };

    assert!(run(
        "passphrase",
        "VATRA_NEW_PASSPHRASE_FILE",
        "a fire on every hill\n"
    )?);
    assert!(!run("rekey", "NOTHING", "")?);
    assert!(!run("rekey", "VATRA_PASSPHRASE_FILE", "a fire on no hill")?);
    assert!(run(
        "rekey",
        "VATRA_PASSPHRASE_FILE",
        "a fire on every hill"
    )?);
    Ok(())
}
