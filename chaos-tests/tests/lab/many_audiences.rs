//! Audiences and rekeying add no logs, so they limit neither publishing, nor key rotation, nor portable cursors.

use chaos_tests::lab::{Lab, LabConfig, text};
use serde_json::json;

use crate::sealing::amber;

const SECONDS_MAX: u64 = 30;
const MEMBERS: [&str; 8] = ["UA", "LT", "EE", "LV", "FI", "SE", "NO", "PL"];
const UA: usize = 0;
const LT: usize = 1;

#[test]
fn node_with_many_audiences_and_rekeys_publishes_and_rotates_its_key() -> anyhow::Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&MEMBERS))?;
    lab.start(UA)?;
    lab.start(LT)?;
    let mut ids = Vec::new();
    for _ in 0..2 {
        for subset in 0..36 {
            let others = MEMBERS[2..]
                .iter()
                .enumerate()
                .filter(|(bit, _)| subset >> bit & 1 == 1);
            let audience = Vec::from_iter(others.map(|(_, code)| *code).chain(["UA"]));
            ids.push(lab.client(LT).publish(&amber(json!(audience)))?.id);
        }

        for id in &ids[ids.len() - 36..] {
            lab.wait_alert(UA, id, SECONDS_MAX)?;
            lab.client(UA)
                .respond(id, &json!({"acknowledged": {"by": "Duty officer"}}))?;
        }

        let rekeyed =
            lab.cli(LT)
                .run(["member", "rekey", "--json", "--member", &lab.keys_of("lt")])?;
        let key = text(&rekeyed.expect_code(0)?.json()?, "sealing");
        lab.wait_until(SECONDS_MAX, "new key at UA", || {
            Ok(lab.client(UA).get("/api/v1/charter")?.text.contains(&key))
        })?;
    }

    let own = lab.client(UA).publish(&amber(json!(["LT"])))?.id;
    lab.wait_alert(LT, &own, SECONDS_MAX)?;
    assert_eq!(
        lab.client(LT).get("/api/v1/logs")?.json()["logs"]
            .as_array()
            .map(Vec::len),
        Some(2)
    );

    lab.node_mut(UA).stop()?;
    lab.cli(UA)
        .run(["node", "rotate-key", "--member", &lab.keys_of("ua")])?
        .expect_code(0)?;
    lab.start(UA)?;
    let later = lab.client(UA).publish(&amber(json!(["LT"])))?.id;
    lab.wait_alert(LT, &later, SECONDS_MAX)?;
    for id in &ids {
        lab.wait_until(SECONDS_MAX, "response at LT", || {
            Ok(!lab.client(LT).alert(id)?["responses"]["UA"].is_null())
        })?;
    }
    Ok(())
}
