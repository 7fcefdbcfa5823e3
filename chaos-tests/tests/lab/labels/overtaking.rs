//! A question that reaches a member before the raised label under which it was written.

use std::process::Command;

use anyhow::{Context, Result};

use super::*;
use crate::attention::comment;

#[test]
fn question_ahead_of_its_label_is_hidden_and_reported() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let [ua, lt, pl] = [UA, LT, PL].map(|node| lab.client(node));
    let amber = token(&lab, PL, "amber --role operator --tlp amber")?;
    let draft = alert(json!({"tlp": "amber", "audience": ["LT", "PL"]}));
    let raised = ua.publish(&draft)?.id;
    let other = ua.publish(&draft)?.id;
    lab.wait_alert_count(2, SECONDS_MAX)?;

    pl.cut(json!(["UA", "LT"]), 600, "test")?;
    lab.wait_until(SECONDS_MAX, "the cut", || Ok(pl.links_up()?.is_empty()))?;
    ua.update(&raised, &json!({"tlp": "red"}))?;
    wait_text(&lab, LT, &raised, r#""tlp":"red""#)?;

    // A bundle that omits what UA has makes the order certain. An ordinary catch-up produces it by chance.
    let bundle = |node, command: &str| {
        let directory = format!("{}/", lab.dir().display());
        lab.run(
            node,
            &format!("bundle {}", command.replace('@', &directory)),
        )
    };
    let frontier = Command::new(lab.binary())
        .args(["bundle", "frontier", "--dir"])
        .arg(lab.node(UA).dir())
        .output()?;
    fs::write(lab.dir().join("ua.frontier"), frontier.stdout)?;
    comment(lt, &raised, json!({"text": "under red", "to": "PL"}))?;
    comment(lt, &other, json!({"text": "under amber", "to": "PL"}))?;
    bundle(LT, "export @lt.bundle --since @ua.frontier")?;
    bundle(PL, "import @lt.bundle")?;
    wait_text(&lab, PL, &other, "under amber")?;

    let routes = ["", "/comments", "/history"].map(|suffix| path(&raised, suffix));
    for route in routes
        .iter()
        .map(String::as_str)
        .chain(["/api/v1/attention"])
    {
        assert!(
            !amber.read(route)?.to_string().contains("under red"),
            "{route}"
        );
    }

    let finding = pl.finding("responses-hidden")?.context("no finding")?;
    assert!(text(&finding, "remedy").contains(&format!("{raised} --tlp red")));
    assert_eq!(amber.finding("responses-hidden")?, None);

    pl.heal()?;
    wait_text(&lab, PL, &raised, "under red")?;
    assert_eq!(pl.finding("responses-hidden")?, None);
    Ok(())
}
