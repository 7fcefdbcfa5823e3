//! Attachments on real nodes, combined with sealing, readdressing, bundles, quotas and erasure.

use std::fs;
use std::io::Write as _;
use std::net::{Shutdown, TcpStream};

use anyhow::Result;
use chaos_tests::lab::client::{Client, HttpResponse};
use chaos_tests::lab::{Lab, LabConfig, Topology, text};
use serde_json::{Value, json};
use vatra_client::blocking::wait;
use vatra_client::reqwest::Method;
use vatra_client::routes::DownloadAttachment;
use vatra_schema::file::FILE_BYTES_MAX;
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::network::Network as _;

use crate::search::with;
use crate::site_lab::{SECONDS_MAX, alert};

const UA: usize = 0;
const LT: usize = 1;
const PL: usize = 2;

fn noise(bytes: usize) -> Vec<u8> {
    let mut rng = SimRng::new(1, "file");
    std::iter::repeat_with(|| rng.next_u64().to_le_bytes())
        .flatten()
        .take(bytes)
        .collect()
}

fn upload(client: &Client, id: &str, query: &str, content: Vec<u8>) -> Result<HttpResponse> {
    client.send(
        Method::POST,
        &format!("/api/v1/alerts/{id}/attachments?{query}"),
        "text/html",
        content,
    )
}

fn status(client: &Client, id: &str) -> Result<Value> {
    Ok(client
        .get(&format!("/api/v1/alerts/{id}/attachments"))?
        .json()["items"][0]
        .clone())
}

/// Waits until `node` has the only attachment of an alert, and downloads it with the CLI.
fn download(lab: &Lab, node: usize, id: &str) -> Result<Vec<u8>> {
    let client = lab.client(node);
    lab.wait_until(SECONDS_MAX, "the file", || {
        status(client, id).map(|it| it.is_object() && it["received"] == it["size"])
    })?;

    let out = lab.dir().join(format!("{node}-{id}"));
    lab.json(
        node,
        &format!(
            "alert download {id} {} --out {}",
            text(&status(client, id)?, "name"),
            out.display()
        ),
    )?;
    Ok(fs::read(out)?)
}

#[test]
fn sealed_file_reaches_only_its_readers_and_follows_a_readdressed_alert() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let ua = lab.client(UA);
    let content = noise(200_000);
    let path = lab.dir().join("звіт.html");
    let id = ua.publish(&alert("Capture", "amber"))?.id;
    fs::write(&path, &content)?;

    for is_new in [true, false] {
        let written = lab.json(
            UA,
            &format!(
                "alert attach {id} {} --media-type text/html",
                path.display()
            ),
        )?;
        assert_eq!(written["changed"], is_new);
    }

    assert!(download(&lab, LT, &id)? == content);
    lab.wait_until(SECONDS_MAX, "the report", || {
        Ok(status(ua, &id)?["delivered"] == json!({"LT": 200_000}))
    })?;

    let sha256 = text(&status(ua, &id)?, "sha256");
    let response = wait(ua.typed()?.download(DownloadAttachment {
        id: id.parse()?,
        sha256: sha256.clone(),
    }))?;
    let headers = [
        "content-type",
        "content-disposition",
        "x-content-type-options",
    ]
    .map(|it| &response.headers()[it]);
    assert_eq!(
        headers,
        [
            "application/octet-stream",
            "attachment; filename*=UTF-8''%D0%B7%D0%B2%D1%96%D1%82%2Ehtml",
            "nosniff"
        ]
    );

    let file = format!("/api/v1/alerts/{id}/attachments/{sha256}");
    let low = lab.token(UA, "--name low --role contributor")?;
    for stranger in [&low, lab.client(PL)] {
        assert_eq!(stranger.get(&file)?.status, 404);
        assert_eq!(upload(stranger, &id, "name=a", vec![1])?.status, 404);
    }
    upload(lab.client(LT), &id, "name=a", vec![1])?.expect_status(403)?;
    assert!(lab.json(UA, "audit list --text downloadAttachment")?[0].is_object());

    let copy = text(
        &lab.json(UA, &format!("alert readdress {id} --to LT,PL"))?,
        "id",
    );
    assert!(download(&lab, PL, &copy)? == content);
    ua.update(&copy, &json!({"attachments": {"remove": [sha256]}}))?;
    ua.get(&file.replace(&id, &copy))?
        .expect_status(404)
        .map(drop)
}

#[test]
fn rejected_upload_stores_nothing() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    lab.amend_charter("quota", &["2MiB"])?;

    let id = ua
        .publish(&with(
            alert("Grid", "green"),
            json!({"severity": "extreme"}),
        ))?
        .id;

    let digest = ua.digest()?;
    let wrong_hash = format!("name=a&sha256={}", "0".repeat(64));
    for (query, content, field) in [
        ("name=a", vec![], "body"),
        ("name=../a", vec![1], "name"),
        (&wrong_hash, vec![1], "sha256"),
    ] {
        assert_eq!(
            upload(ua, &id, query, content)?.expect_status(422)?["field"],
            field
        );
    }

    // A file must not use the part of the quota that is reserved for flash alerts.
    upload(ua, &id, "name=a", noise(900_000))?.expect_status(507)?;
    for (length, expected) in [(FILE_BYTES_MAX + 1, "413"), (1_000, "truncated")] {
        let mut socket = TcpStream::connect(lab.node(UA).api())?;
        let headers = format!(
            "Host: localhost\r\nAuthorization: Bearer {}\r\nContent-Length: {length}",
            ua.token()
        );
        socket.write_all(
            format!(
                "POST /api/v1/alerts/{id}/attachments?name=a HTTP/1.1\r\n{headers}\r\n\r\nshort"
            )
            .as_bytes(),
        )?;
        socket.shutdown(Shutdown::Write)?;

        let response = std::io::read_to_string(socket)?;
        assert!(response.contains(expected), "{response}");
    }

    assert_eq!(ua.digest()?, digest);
    assert_eq!(status(ua, &id)?, Value::Null);
    Ok(())
}

#[test]
fn alerts_overtake_the_largest_file_and_a_bundle_completes_it() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_topology(Topology::Line))?;
    let mut link = lab.emulate_link(UA, LT)?;
    lab.start_all()?;
    lab.wait_linked(Topology::Full)?;
    link.set_conditions((0, 1), serde_json::from_value(json!({"rate": "1mbit"}))?);

    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let content = noise(FILE_BYTES_MAX);
    let id = ua.publish(&alert("Capture", "amber"))?.id;
    upload(ua, &id, "name=full.pcap", content.clone())?.expect_status(200)?;
    ua.update(&id, &json!({"instruction": "Corrected"}))?;

    let routine = ua
        .publish(&with(alert("Later", "green"), json!({"severity": "minor"})))?
        .id;

    // The file needs more than two minutes on this link.
    lab.wait_until(SECONDS_MAX, "later changes", || {
        Ok(lt.has_alert(&routine)?
            && lt.has_alert(&id)?
            && lt.alert(&id)?["instruction"] == "Corrected")
    })?;
    lab.wait_until(SECONDS_MAX, "progress", || {
        Ok(status(lt, &id)?["received"] != 0)
    })?;

    let early = lt.get(&format!(
        "/api/v1/alerts/{id}/attachments/{}",
        text(&status(lt, &id)?, "sha256")
    ))?;
    assert!(text(&early.expect_status(409)?, "detail").ends_with("of 16777216 bytes have arrived"));

    link.cut_all(true);
    let bundle = lab.dir().join("ua.bundle").display().to_string();
    lab.json(UA, &format!("bundle export {bundle}"))?;
    lab.json(LT, &format!("bundle import {bundle}"))?;
    assert!(download(&lab, LT, &id)? == content);
    Ok(())
}

#[test]
fn erasure_deletes_removed_and_concurrent_files_of_every_writer() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let id = lab
        .client(UA)
        .publish(&with(
            alert("Photos", "green"),
            json!({"writers": ["UA", "LT"]}),
        ))?
        .id;
    upload(lab.client(UA), &id, "name=removed", noise(100_000))?.expect_status(200)?;
    download(&lab, LT, &id)?;
    lab.client(LT).update(&id, &json!({"attachments": []}))?;
    upload(lab.client(LT), &id, "name=second", noise(50_000))?.expect_status(200)?;

    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    lab.client(LT).cut(json!("all"), 600, "test")?;
    lab.wait_link_count(UA, 0, SECONDS_MAX)?;
    upload(lab.client(LT), &id, "name=concurrent", noise(60_000))?.expect_status(200)?;

    let keys = lab.keys_of("ua");
    lab.json(
        UA,
        &format!("erase {id} --reason personal --now --member {keys}"),
    )?;
    lab.client(LT).heal()?;

    // A bundle has all that a node stores, and the files cannot be compressed.
    for node in [LT, UA] {
        let bundle = lab.dir().join(format!("{node}.bundle"));
        lab.wait_until(SECONDS_MAX, "the erasure", || {
            let _ = fs::remove_file(&bundle);
            lab.json(
                node,
                &format!("bundle export --unencrypted {}", bundle.display()),
            )?;
            Ok(fs::metadata(&bundle)?.len() < 30_000)
        })?;
    }

    lab.node_mut(LT).stop()?;
    lab.json(LT, "fsck").map(drop)
}
