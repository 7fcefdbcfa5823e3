//! The recovery procedures of the threat model for stolen keys. Each test ends by trying the stolen credential.
//!
//! The thief's node has no links, so it does not learn of the recovery and keeps writing. Bundles carry its entries.

mod checklists;

use anyhow::{Result, ensure};
use chaos_tests::lab::{Lab, LabConfig};

use crate::cutoffs::{sign, vatra};
use crate::site_lab::{SECONDS_MAX, alert};

fn isolate(lab: &Lab, node: usize) -> Result<()> {
    let cut = "link cut all --for 10m --reason theft".split(' ');
    lab.cli(node).run(cut)?.expect_code(0)?;

    lab.wait_link_count(node, 0, SECONDS_MAX).map(drop)
}

/// Publishes an alert at one node, offers it to another in a bundle, and returns whether that node shows it.
fn is_accepted(lab: &Lab, from: usize, to: usize, tlp: &str) -> Result<bool> {
    let id = lab.client(from).publish(&alert("Attempt", tlp))?.id;
    let bundle = lab.dir().join(format!("{id}.bundle")).display().to_string();
    lab.run(from, &format!("bundle export {bundle} --unencrypted"))?;

    lab.cli(to).run(["bundle", "import", &bundle])?;
    lab.client(to).has_alert(&id)
}

#[test]
fn stolen_root_key_neither_certifies_nor_revokes_after_its_replacement() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let lt = 1;
    let (mesh, api) = lab.addresses(lab.len());
    let place = format!("--dir @ua-9 --charter @charter.vatra --mesh {mesh} --api {api}");
    vatra(
        &lab,
        &format!("node init --member @members/ua --site x --node ua-9 {place}"),
    )?;

    let thief = lab.adopt("ua-9", "UA", &lab.dir().join("lab/ua-9"))?;
    lab.start(thief)?;
    isolate(&lab, thief)?;
    lab.start(lt)?;

    vatra(&lab, "member new --code UA --name UA --out @members/ua-new")?;
    vatra(
        &lab,
        "charter new --dir @lt-1 --member @members/ua-new/member.toml --out @draft",
    )?;
    sign(&lab, "@draft", &["lt", "pl"])?;
    vatra(&lab, "charter apply @draft --dir @lt-1")?;

    ensure!(!is_accepted(&lab, thief, lt, "green")?);
    let stolen = lab.keys_of("ua");
    let revoke = ["node", "revoke", "ua-9", "--force", "--member", &stolen];
    lab.cli(lt).run(revoke)?.expect_code(1).map(drop)
}

#[test]
fn removed_member_cannot_publish() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let [ua, hostile] = [0, 2];
    lab.start(hostile)?;
    isolate(&lab, hostile)?;
    lab.start(ua)?;
    ensure!(is_accepted(&lab, hostile, ua, "green")?);

    vatra(&lab, "quarantine add PL --dir @ua-1")?;
    ensure!(!is_accepted(&lab, hostile, ua, "green")?);

    vatra(&lab, "charter new --dir @ua-1 --out @draft")?;
    vatra(&lab, "charter remove @draft PL")?;
    sign(&lab, "@draft", &["ua", "lt"])?;
    vatra(&lab, "charter apply @draft --dir @ua-1")?;
    vatra(&lab, "quarantine release PL --dir @ua-1")?;

    ensure!(!is_accepted(&lab, hostile, ua, "green")?);
    Ok(())
}
