//! Search and indicator lookup on real nodes, combined with sealing, erasure, quarantine and damage to the index.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use chaos_tests::lab::client::Client;
use chaos_tests::lab::{Lab, LabConfig, text};
use serde_json::{Value, json};
use vatra_client::blocking::wait;
use vatra_client::routes::ListAlerts;
use vatra_client::types::{Filters, ListParameters};

use crate::site_lab::{SECONDS_MAX, alert};

const UA: usize = 0;
const LT: usize = 1;

pub(crate) fn with(mut alert: Value, fields: Value) -> Value {
    for (name, value) in fields.as_object().into_iter().flatten() {
        alert[name] = value.clone();
    }
    alert
}

/// Repeats a search until the node no longer reports that its index is behind, and returns the titles.
fn titles(lab: &Lab, client: &Client, query: ListParameters) -> Result<Vec<String>> {
    let mut titles = Vec::new();
    lab.wait_until(SECONDS_MAX, "the index", || {
        let page = wait(client.typed()?.send(ListAlerts {
            query: query.clone(),
        }))?;
        titles = page
            .items
            .iter()
            .map(|item| item.alert.title.clone())
            .collect();
        Ok(!page.index_behind)
    })?;
    Ok(titles)
}

fn search(lab: &Lab, client: &Client, text: &str) -> Result<Vec<String>> {
    titles(
        lab,
        client,
        ListParameters {
            filters: Filters::default().with("text", text),
            ..Default::default()
        },
    )
}

pub(crate) fn look_up(lab: &Lab, client: &Client, filters: &str, values: &[&str]) -> Result<Value> {
    let mut result = Value::Null;
    lab.wait_until(SECONDS_MAX, "the index", || {
        let path = format!("/api/v1/indicators/lookup{filters}");
        result = client
            .post(&path, &json!({"values": values}))?
            .expect_status(200)?;
        Ok(result["index_behind"] == false)
    })?;
    Ok(result)
}

fn index_dir(lab: &Lab, node: usize) -> PathBuf {
    lab.node(node).dir().join("store.index")
}

/// Returns whether the term dictionaries of a stopped node contain each text.
fn has_terms<const N: usize>(dir: &Path, texts: [&str; N]) -> Result<[bool; N]> {
    let searcher = vatra_search::Index::open(dir)?.searcher();
    Ok(texts.map(|text| searcher.has_term(text).unwrap_or(true)))
}

#[test]
fn alerts_are_found_by_text_and_indicators_once_acknowledged() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let hash = "9f".repeat(32);
    let mut indicators = vec![
        json!({"iid": "a", "type": "ip", "value": "203.0.113.7"}),
        json!({"value": hash}),
    ];
    indicators.extend(
        (0..2_000)
            .map(|number| json!({"type": "domain", "value": format!("host{number}.example")})),
    );
    let fields = json!({"vulnerabilities": ["CVE-2024-21762"], "indicators": indicators});
    let id = ua
        .publish(&with(alert("Wiper on grid hosts", "green"), fields))?
        .id;
    let ended = ua.publish(&alert("Фішинг на об’єкті", "green"))?.id;
    ua.post(&format!("/api/v1/alerts/{ended}/resolve"), &json!({}))?
        .expect_status(200)?;
    assert_eq!(search(&lab, ua, "об'єкт*")?, ["Фішинг на об’єкті"]);

    let code = text(&ua.alert(&id)?, "code");
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    for client in [ua, lab.client(LT)] {
        for text in [
            "203.0.113[.]7",
            &hash,
            "CVE-2024-21762",
            &code,
            "wiper grid",
            "a.host1999.example",
        ] {
            assert_eq!(
                search(&lab, client, text)?,
                ["Wiper on grid hosts"],
                "{text}"
            );
        }

        for (value, count) in [
            ("host1999.example", 1),
            ("203.0.113.0/24", 1),
            ("host2000.example", 0),
            ("wiper", 0),
        ] {
            let query = ListParameters {
                indicator: Some(value.into()),
                ..Default::default()
            };
            assert_eq!(titles(&lab, client, query)?.len(), count, "{value}");
        }
    }

    assert_eq!(
        ua.read("/api/v1/duty")?["incidents"][0]["code"],
        ua.alert(&id)?["code"]
    );

    ua.update(
        &id,
        &json!({"title": "Loader on grid hosts", "indicators": {"remove": ["a"]}}),
    )?;
    assert_eq!(search(&lab, ua, "loader")?, ["Loader on grid hosts"]);
    assert_eq!(
        [search(&lab, ua, "wiper")?, search(&lab, ua, "203.0.113.7")?].concat(),
        [""; 0]
    );
    Ok(())
}

#[test]
fn lookup_names_reporters_and_only_positive_sightings() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let indicators = json!([
        {"iid": "net", "value": "203.0.113.0/24"}, {"iid": "c2", "value": "bad.example"},
        {"iid": "victim", "value": "victim.example", "to_ids": false},
    ]);
    let id = ua
        .publish(&with(
            alert("Campaign", "green"),
            json!({"indicators": indicators}),
        ))?
        .id;

    let own = lt
        .publish(&with(
            alert("Scan", "green"),
            json!({"indicators": [{"value": "203.0.113.9"}]}),
        ))?
        .id;
    lt.post(&format!("/api/v1/alerts/{own}/cancel"), &json!({}))?
        .expect_status(200)?;
    lab.wait_alert_count(2, SECONDS_MAX)?;
    let sightings = json!([{"id": "1", "of": "net", "count": 3}, {"id": "2", "of": "c2", "kind": "false-positive"}]);
    lt.respond(&id, &json!({"sightings": sightings}))?;

    // Only LT counts the note that keeps its false positive among its alerts.
    lab.wait_replicated(&[UA, LT], SECONDS_MAX)?;

    let values = [
        "203.0.113[.]9",
        "hxxps://www.bad[.]example/x",
        "victim.example",
        "good.example",
        "203.0.113.999",
    ];
    let result = look_up(&lab, ua, "", &values)?;
    let [address, url, victim] = &result["items"].as_array().expect("items")[..] else {
        panic!("{result}")
    };

    assert_eq!(&address["reported_by"], &json!(["LT", "UA"]));
    assert_eq!(&address["sighted_by"], &json!(["LT"]));

    let alerts = &address["alerts"];
    assert_eq!(&alerts[0]["status"], &json!("cancelled"));
    assert_eq!(&alerts[1]["covered_by"], &json!("203.0.113.0/24"));
    assert_eq!(
        (
            &url["sighted_by"],
            &url["alerts"][0]["sightings"][0]["kind"]
        ),
        (&json!([]), &json!("false-positive"))
    );
    assert_eq!(&victim["alerts"][0]["context_only"], &json!(true));
    assert_eq!(&result["unrecognised"], &json!([values[4]]));
    assert_eq!(
        look_up(&lab, ua, "?status=active", &values)?["items"][0]["reported_by"],
        json!(["UA"])
    );

    let too_many = ua.post(
        "/api/v1/indicators/lookup",
        &json!({"values": vec!["a.example"; 10_001]}),
    )?;
    assert_eq!(too_many.expect_status(422)?["field"], "values");
    let pasted = ua
        .post(
            "/api/v1/indicators/extract",
            &json!({"text": values.join("\n")}),
        )?
        .expect_status(200)?;
    assert_eq!(&pasted["indicators"][0]["value"], &json!("203.0.113.9"));
    assert_eq!(&pasted["rejected"][0]["line"], &json!(5));
    Ok(())
}

#[test]
fn index_obeys_clearance_sealing_quarantine_and_erasure() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let listing =
        |title, tlp, value| with(alert(title, tlp), json!({"indicators": [{"value": value}]}));
    // With this many other alerts in its segment, only a forced merge removes the terms of an erased one.
    let others = String::from_iter((0..20).map(|_| format!("{}\n", alert("Stays", "green"))));
    let erased = listing("Dispatcher", "green", "erased.example");
    let erased = text(
        &lab.client(UA)
            .bulk(format!("{erased}\n{others}").into_bytes())?[0],
        "id",
    );
    lab.client(UA)
        .publish(&listing("Sealed", "amber", "sealed.example"))?;

    let low = lab.token(UA, "--name low --role subscriber")?;
    assert_eq!(search(&lab, lab.client(UA), "sealed")?, ["Sealed"]);
    assert_eq!(search(&lab, &low, "sealed")?, [""; 0]);
    assert_eq!(
        look_up(&lab, lab.client(UA), "", &["sealed.example"])?["tlp"],
        "amber"
    );
    assert_eq!(
        look_up(&lab, &low, "", &["sealed.example"])?["items"],
        json!([])
    );
    lab.wait_until(SECONDS_MAX, "the audit line", || {
        Ok(lab.json(UA, "audit list --text lookUpIndicators")?[0].is_object())
    })?;

    lab.json(UA, "quarantine add LT")?;
    lab.client(LT)
        .publish(&listing("Withheld", "green", "withheld.example"))?;
    lab.wait_replicated(&[UA, LT], SECONDS_MAX)?;
    assert_eq!(
        look_up(&lab, lab.client(UA), "", &["withheld.example"])?["items"],
        json!([])
    );
    lab.json(UA, "quarantine release LT")?;
    lab.wait_until(SECONDS_MAX, "the release", || {
        Ok(search(&lab, &low, "withheld.example")? == ["Withheld"])
    })?;

    let texts = ["dispatcher", "erased.example", "sealed.example", "stays"];
    assert_eq!(search(&lab, lab.client(LT), "dispatcher")?, ["Dispatcher"]);
    lab.node_mut(LT).stop()?;
    assert_eq!(
        has_terms(&index_dir(&lab, LT), texts)?,
        [true, true, false, true]
    );

    lab.start(LT)?;
    assert_eq!(
        search(&lab, lab.client(LT), "sealed")?,
        ["Sealed"],
        "the index in memory is rebuilt"
    );

    let keys = lab.keys_of("ua");
    lab.json(
        UA,
        &format!("erase {erased} --reason personal --now --member {keys}"),
    )?;

    for node in [UA, LT] {
        lab.wait_until(60, "compaction", || {
            Ok(lab.node(node).log()?.contains("compacted store"))
        })?;
        assert_eq!(search(&lab, lab.client(node), "dispatcher")?, [""; 0]);
        lab.node_mut(node).stop()?;
        assert_eq!(
            has_terms(&index_dir(&lab, node), texts)?,
            [false, false, false, true]
        );
    }
    Ok(())
}

#[test]
fn saved_index_of_sealed_alerts_catches_up_and_obeys_erasure() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let file = index_dir(&lab, UA).join(vatra_search::SEALED_FILE);
    let erased = lab.client(UA).publish(&alert("Dispatcher", "amber"))?.id;
    let edited = lab.client(UA).publish(&alert("Earlier", "amber"))?.id;

    // The index is saved only once it has a mebibyte of text.
    let body = "electrotechnical-substations ".repeat(500);
    let filler = with(alert("Filler", "amber"), json!({"body": body}));
    lab.client(UA)
        .bulk(format!("{filler}\n").repeat(75).into_bytes())?;
    lab.wait_until(SECONDS_MAX, "the file", || Ok(file.exists()))?;

    let saved = fs::read(&file)?;
    lab.client(UA).publish(&alert("Unsaved", "amber"))?;
    lab.node_mut(UA).stop()?;
    let is_detached = lab.node(UA).log()?.contains("did not stop in time");
    assert!(index_dir(&lab, UA).join("purged").exists() || is_detached);

    lab.start(UA)?;
    assert_eq!(search(&lab, lab.client(UA), "dispatcher")?, ["Dispatcher"]);
    assert_eq!(search(&lab, lab.client(UA), "unsaved")?, ["Unsaved"]);
    assert!(lab.node(UA).log()?.contains("loaded the index of sealed"));
    assert!(fs::read(&file)? == saved && !index_dir(&lab, UA).join("purged").exists());

    let keys = lab.keys_of("ua");
    let erase = format!("erase {erased} --reason personal --now --member {keys}");
    lab.json(UA, &erase)?;
    lab.wait_until(SECONDS_MAX, "the purge", || Ok(!file.exists()))?;

    // A file from before an edit and an erasure changes no result, and is deleted.
    lab.client(UA).update(&edited, &json!({"title": "Later"}))?;
    lab.node_mut(UA).stop()?;
    fs::write(&file, saved)?;
    lab.start(UA)?;
    assert_eq!(search(&lab, lab.client(UA), "later")?, ["Later"]);
    assert_eq!(search(&lab, lab.client(UA), "earlier")?, [""; 0]);
    assert!(!file.exists());
    Ok(())
}

#[test]
fn index_is_rebuilt_when_missing_corrupt_or_from_another_store() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let dir = index_dir(&lab, UA);
    let backup = lab.dir().join("backup");
    lab.client(UA).publish(&alert("Wiper", "green"))?;
    lab.json(UA, &format!("node backup --to {}", backup.display()))?;
    lab.client(UA).publish(&alert("Lost", "green"))?;

    let corrupt = |lab: &Lab| -> Result<()> {
        for file in fs::read_dir(index_dir(lab, UA))? {
            let file = file?.path();
            if file.extension().is_some_and(|kind| kind == "term") {
                let bytes = fs::read(&file)?;
                fs::write(file, [&[!bytes[0]], &bytes[1..]].concat())?;
            }
        }
        Ok(())
    };

    let remove = |lab: &Lab| Ok(fs::remove_dir_all(index_dir(lab, UA))?);
    let restore = |lab: &Lab| {
        fs::remove_dir_all(lab.node(UA).dir().join("store"))?;
        lab.json(UA, &format!("node restore --from {}", backup.display()))
            .map(drop)
    };
    for damage in [&corrupt as &dyn Fn(&Lab) -> Result<()>, &remove, &restore] {
        assert_eq!(search(&lab, lab.client(UA), "lost")?, ["Lost"]);
        lab.node_mut(UA).stop()?;
        damage(&lab)?;
        lab.start(UA)?;
        assert_eq!(search(&lab, lab.client(UA), "wiper")?, ["Wiper"]);
    }
    lab.client(UA).publish(&alert("Replacement", "green"))?;
    assert_eq!(search(&lab, lab.client(UA), "lost")?, [""; 0]);

    assert!(
        !lab.client(UA).doctor()?.contains("store.index"),
        "the index is not an unused store"
    );

    // A file in place of the directory makes the index unusable.
    lab.node_mut(UA).stop()?;
    fs::remove_dir_all(&dir)?;
    fs::write(&dir, "")?;
    lab.start(UA)?;
    lab.client(UA).publish(&alert("Still accepted", "green"))?;
    assert_eq!(
        lab.client(UA).read("/api/v1/alerts?text=wiper")?["index_behind"],
        true
    );

    lab.wait_until(SECONDS_MAX, "the finding", || {
        Ok(lab.client(UA).doctor()?.contains("search-index"))
    })?;
    fs::remove_file(&dir)?;
    assert_eq!(
        search(&lab, lab.client(UA), "accepted")?,
        ["Still accepted"]
    );
    Ok(())
}

#[test]
fn memory_does_not_grow_with_the_number_of_index_commits() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let before = lab.node(UA).usage()?.anonymous_bytes;

    // Each search commits the index on a new thread, which glibc assigns to another arena.
    for _ in 0..30 {
        lab.client(UA).publish(&alert("Substation", "green"))?;
        assert!(!search(&lab, lab.client(UA), "substation")?.is_empty());
    }

    let grown = lab.node(UA).usage()?.anonymous_bytes.saturating_sub(before);
    assert!(grown < 30 << 20, "memory grew by {grown} bytes");
    Ok(())
}
