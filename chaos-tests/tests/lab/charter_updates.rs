//! Revocations, rekeys and amendments through the API of a running node, without any of its files.

use std::fs;

use anyhow::{Context, Result, ensure};
use chaos_tests::lab::{CommandOutput, Lab, LabConfig, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::cutoffs::{sign, vatra};
use crate::site_lab::{SiteLab, alert};

const LT: usize = 2;

/// Runs a command against the API of `node`. `@` stands for the lab's directory.
fn remote(lab: &Lab, node: usize, line: &str) -> Result<CommandOutput> {
    let client = lab.client(node);
    let line = format!("{line} --api {} --token {}", client.url(), client.token());
    lab.command(&line)
}

fn signed_charter(lab: &Lab, node: usize) -> Result<Value> {
    let response = lab.client(node).get("/api/v1/charter?signed=true")?;
    Ok(response.expect_status(200)?["signed"].take())
}

/// Checks that `node` refuses a command for `reason`, and keeps its charter.
fn expect_refusal(lab: &Lab, node: usize, line: &str, reason: &str) -> Result<()> {
    let before = signed_charter(lab, node)?;
    let output = remote(lab, node, line)?.expect_code(1)?;

    ensure!(output.stderr.contains(reason), "{line}: {output:?}");
    ensure!(signed_charter(lab, node)? == before, "{line}");
    Ok(())
}

#[test]
fn revocation_needs_only_the_api_of_another_node() -> Result<()> {
    let site = SiteLab::start(2)?;
    let lab = &site.lab;
    let revoke = "node revoke ua-2 --force";

    remote(lab, 0, &format!("{revoke} --request @request"))?.expect_code(0)?;
    vatra(
        lab,
        "member sign @request --member @members/ua --out @signed",
    )?;
    expect_refusal(lab, 1, "node accept @signed", "its own exclusion")?;

    let revoke = format!("{revoke} --member @members/ua");
    expect_refusal(lab, 1, &revoke, "the key of the queried node")?;

    // The directory of another node must neither receive the revocation nor count as proof of it.
    let output = remote(lab, 0, &format!("{revoke} --dir @ua-2"))?.expect_code(0)?;
    ensure!(output.stdout.contains("ua-1 now holds"), "{output:?}");

    site.wait("the revoked node to lose its links", || {
        let is_replicated = signed_charter(lab, LT)? == signed_charter(lab, 0)?;
        Ok(is_replicated && lab.client(1).links_up()?.is_empty())
    })?;

    // The node accepts the alert if its links were closed before it learnt of its revocation.
    if let Ok(forged) = lab.client(1).publish(&alert("Forged", "green")) {
        let genuine = lab.client(0).publish(&alert("Genuine", "green"))?;
        site.wait("the later alert", || lab.client(LT).has_alert(&genuine.id))?;
        ensure!(!lab.client(LT).has_alert(&forged.id)?);
    }
    Ok(())
}

#[test]
fn rekey_needs_the_key_on_the_node_and_names_siblings_without_it() -> Result<()> {
    let mut site = SiteLab::start(2)?;
    let lab = &site.lab;
    let rekey = "member rekey --json --member @members/ua";

    expect_refusal(lab, 0, rekey, "does not have the new sealing key")?;
    let keys = fs::read_dir(lab.dir().join("lab/members/ua"))?;
    let mut names = keys.filter_map(|file| file.ok()?.file_name().into_string().ok());
    let name = names.find(|name| name.starts_with("sealing-"));
    let name = name.context("the refused rekey left no key")?;

    // The second run continues with the key that has been installed.
    vatra(lab, &format!("node key add @members/ua/{name} --dir @ua-1"))?;
    let result = remote(lab, 0, rekey)?.expect_code(0)?.json()?;
    ensure!(text(&result, "file").ends_with(&name), "{result}");
    ensure!(result["held"]["siblings_without_key"] == json!(["UA/ua-2"]));

    remote(lab, 0, "member rekey --request @request")?.expect_code(0)?;
    let signing = "member sign @request --member @members/ua --out @signed --json";
    let key = text(&vatra(lab, signing)?.json()?, "sealing_key");
    let accept = "node accept @signed --json";
    site.wait("the first rekey at LT", || {
        Ok(signed_charter(lab, LT)? == signed_charter(lab, 0)?)
    })?;
    expect_refusal(lab, LT, accept, "cannot have the new sealing key of UA")?;
    expect_refusal(lab, 0, accept, "does not have the new sealing key")?;

    for node in [0, 1] {
        site.run(node, &format!("node key add {key}"))?;
    }
    let held = remote(lab, 0, accept)?.expect_code(0)?.json()?["held"].take();
    ensure!(held["siblings_without_key"] == json!([]), "{held}");
    ensure!(held["siblings_unconfirmed"] == json!([]), "{held}");

    site.lab.node_mut(1).stop()?;
    let result = vatra(&site.lab, &format!("{rekey} --dir @ua-1"))?.json()?;
    ensure!(result["held"]["siblings_unconfirmed"] == json!(["UA/ua-2"]));
    Ok(())
}

#[test]
fn amendment_needs_an_admin_token_and_valid_signatures() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    for (draft, grace) in [("@draft", "9d"), ("@rival", "8d")] {
        remote(&lab, 0, &format!("charter new --out {draft}"))?.expect_code(0)?;
        vatra(&lab, &format!("charter grace {draft} {grace}"))?;
    }
    sign(&lab, "@draft", &["ua"])?;
    vatra(&lab, "charter sign @rival --member @members/ua --force")?;
    vatra(&lab, "charter apply @draft --out @next")?;

    let genuine = fs::read(lab.dir().join("lab/next"))?;
    let mut forged = genuine.clone();
    *forged.last_mut().context("empty charter")? ^= 1;

    let added = vatra(
        &lab,
        "token add --name desk --role operator --json --dir @ua-1",
    )?;
    let operator = lab.client(0).with_token(&text(&added.json()?, "token"));
    let headers = [("content-type", "application/octet-stream")];
    for (client, body, status) in [(&operator, genuine, 403), (lab.client(0), forged, 422)] {
        let response = client.send_with(Method::POST, "/api/v1/charter", &headers, body)?;
        response.expect_status(status)?;
    }

    let verified = remote(&lab, 0, "charter verify @draft")?.expect_code(0)?;
    assert!(verified.stderr.contains("nothing was installed"));
    ensure!(lab.client(0).status()?["charter_epoch"] == 1);

    remote(&lab, 0, "charter apply @draft")?.expect_code(0)?;
    ensure!(lab.client(0).status()?["charter_epoch"] == 2);
    expect_refusal(&lab, 0, "charter apply @rival", "the federation is split")?;

    let output = remote(&lab, 0, "join accept @next")?.expect_code(0)?;
    ensure!(
        output.stdout.contains("already holds epoch 2"),
        "{output:?}"
    );
    Ok(())
}
