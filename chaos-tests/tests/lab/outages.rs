//! `vatra outages` and the handover on real processes.

use std::fs;

use anyhow::Result;
use chaos_tests::lab::{Lab, LabConfig, elements};
use serde_json::json;

use crate::site_lab::SECONDS_MAX;

#[test]
fn crash_is_reported_in_every_form() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let record = lab.node(0).dir().join("outages.jsonl");
    let has_saved = |text: &str| Ok(fs::read_to_string(&record).is_ok_and(|it| it.contains(text)));

    // The first save also writes the time by which the next start dates the crash.
    lab.wait_until(SECONDS_MAX, "the contact", || {
        has_saved(r#""member":"LT","state":"up""#)
    })?;
    lab.client(0).cut(json!(["LT"]), 600, "Exercise")?;
    lab.wait_until(SECONDS_MAX, "the drill", || {
        has_saved(r#""cause":"drill","is_planned":true"#)
    })?;

    lab.node_mut(0).kill()?;
    lab.start(0)?;

    let report = lab.json(0, "outages --since 1h")?;
    let outages = Vec::from_iter(elements(&report["outages"]).map(|it| &it["cause"]));
    assert!(outages.contains(&&json!("crashed")), "{report}");

    for command in ["outages", "duty", "duty handover"] {
        let text = lab.run(0, command)?.stdout;
        assert!(text.contains("stopped without a shutdown"), "{text}");
    }

    let page = lab.dir().join("outages.html");
    lab.run(0, &format!("outages --out {}", page.display()))?;
    assert!(fs::read_to_string(page)?.contains("stopped without a shutdown"));

    let constituent = lab.token(0, "--name company --role constituent")?;
    assert_eq!(constituent.get("/api/v1/outages")?.status, 403);
    Ok(())
}
