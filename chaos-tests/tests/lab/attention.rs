//! The attention list, comment threads and related alerts on real nodes.

mod alarm_pages;
mod alarms;
mod night;
pub(crate) mod paging;
mod storm;

use std::fs;

use anyhow::Result;
use chaos_tests::lab::client::Client;
use chaos_tests::lab::{Lab, LabConfig, elements, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::search::with;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert};

const UA: usize = 0;
const LT: usize = 1;

fn items(client: &Client, path: &str) -> Result<Vec<Value>> {
    Ok(client.read(&format!("/api/v1/{path}"))?["items"]
        .as_array()
        .cloned()
        .unwrap_or_default())
}

/// Waits until the attention list of `client` has exactly the items of these `kinds`, and returns them.
fn wait_for(lab: &Lab, client: &Client, kinds: &[&str]) -> Result<Vec<Value>> {
    let mut found = Vec::new();
    let waited = lab.wait_until(SECONDS_MAX, "attention items", || {
        found = items(client, "attention")?;
        Ok(found
            .iter()
            .map(|item| text(item, "kind"))
            .eq(kinds.iter().copied()))
    });
    waited.map_err(|error| error.context(format!("expected {kinds:?}, found {}", json!(found))))?;
    Ok(found)
}

/// Waits until the attention list of `client` has an item of this `kind`, among any others.
fn wait_for_kind(lab: &Lab, client: &Client, kind: &str) -> Result<Value> {
    let mut found = None;
    lab.wait_until(SECONDS_MAX, kind, || {
        let mut listed = items(client, "attention")?.into_iter();
        found = listed.find(|item| item["kind"] == kind);
        Ok(found.is_some())
    })?;
    Ok(found.unwrap_or_default())
}

fn clear(client: &Client, item: &Value) -> Result<Value> {
    let path = format!("/api/v1/alerts/{}/attention/clear", text(item, "alert"));
    client
        .post(&path, &json!({"keys": [item["key"]]}))?
        .expect_status(200)
}

pub(crate) fn comment(client: &Client, id: &str, body: Value) -> Result<Value> {
    client
        .post(&format!("/api/v1/alerts/{id}/comments"), &body)?
        .expect_status(200)
}

fn acknowledge(client: &Client, id: &str) -> Result<Value> {
    client.respond(id, &json!({"acknowledged": {"by": "desk"}}))
}

#[test]
fn every_change_after_an_acknowledgement_is_listed_until_cleared() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = &lab.client(UA).clone();
    let lt = &lab.client(LT).clone();
    let id = ua
        .publish(&with(
            alert("Grid", "amber"),
            json!({"instruction": "Keep the link closed."}),
        ))?
        .id;
    wait_for(&lab, lt, &["new"])?;
    let low = lab.token(LT, "--name low --role contributor")?;
    assert_eq!(items(&low, "attention")?, [""; 0]);
    acknowledge(lt, &id)?;
    wait_for(&lab, lt, &[])?;

    ua.update(&id, &json!({"instruction": "Keep the link open."}))?;
    let first = wait_for(&lab, lt, &["changed"])?.remove(0);
    let diff = [
        ("same", "Keep the link "),
        ("removed", "closed."),
        ("added", "open."),
    ];
    assert_eq!(
        first["diff"],
        json!(diff.map(|(change, text)| json!({"change": change, "text": text})))
    );
    assert_eq!(lab.json(LT, "duty")?["incidents"][0]["id"], id);

    // Clearing an item must not clear a later change that its reader has not seen.
    ua.update(
        &id,
        &json!({"instruction": "Keep the breaker open.", "severity": "extreme"}),
    )?;
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    clear(lt, &first)?;
    let open = wait_for(&lab, lt, &["changed"])?;
    assert_eq!(&open[0]["previous_severity"], &json!("severe"));
    assert_eq!(&open[0]["diff"][1]["text"], &json!("link"));
    lab.json(LT, &format!("duty clear {id}"))?;
    wait_for(&lab, lt, &[])?;

    lt.respond(
        &id,
        &json!({"assistance": "requested", "assistance_text": "Need the decryptor"}),
    )?;
    lab.json(LT, &format!("alert comment {id} Why? --ask UA"))?;
    let open = wait_for(&lab, ua, &["assistance", "question"])?;
    assert!(
        lab.cli(UA)
            .run(["duty", "handover"])?
            .stdout
            .contains("LT requests assistance: Need the")
    );
    lab.json(UA, "quarantine add LT --since 1h")?;
    wait_for(&lab, ua, &[])?;
    lab.json(UA, "quarantine release LT")?;
    clear(ua, &open[0])?;
    wait_for(&lab, ua, &["question"])?;

    ua.post(
        &format!("/api/v1/alerts/{id}/cancel"),
        &json!({"reason": "False alarm"}),
    )?
    .expect_status(200)?;
    wait_for(&lab, lt, &["ended"])?;
    lab.node_mut(LT).kill()?;
    lab.start(LT)?;
    let ended = wait_for(&lab, lt, &["ended"])?.remove(0);
    assert_eq!(&ended["status"], &json!("cancelled"));
    assert_eq!(&ended["text"], &json!("False alarm"));
    clear(lt, &ended)?;
    wait_for(&lab, lt, &[])?;
    let malformed = lt.post(
        &format!("/api/v1/alerts/{id}/attention/clear"),
        &json!({"keys": ["ended"]}),
    )?;
    assert_eq!(malformed.expect_status(422)?["field"], "keys");
    Ok(())
}

#[test]
fn repeated_restored_and_unseen_changes_are_not_lost() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let id = ua
        .publish(&with(
            alert("Grid", "green"),
            json!({"instruction": "A", "writers": ["UA", "LT"]}),
        ))?
        .id;
    let path = format!("/api/v1/alerts/{id}");
    wait_for(&lab, lt, &["new"])?;

    let shown = lt.get(&path)?.etag;
    ua.update(&id, &json!({"instruction": "B"}))?;
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;

    let headers = [
        ("content-type", "application/json"),
        ("if-match", shown.as_str()),
    ];
    lt.send_with(
        Method::PUT,
        &format!("{path}/response"),
        &headers,
        br#"{"acknowledged": {"by": "x"}}"#.into(),
    )?
    .expect_status(412)?;
    acknowledge(lt, &id)?;

    for patch in [
        json!({"instruction": "C", "severity": "minor"}),
        json!({"instruction": "B", "severity": "severe"}),
    ] {
        ua.update(&id, &patch)?;
    }

    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    assert_eq!(wait_for(&lab, lt, &["changed"])?[0]["diff"][0]["text"], "C");
    lab.json(LT, &format!("duty clear {id}"))?;

    // A co-writer's change creates an attention item for the owner, but not for the co-writer.
    lt.update(&id, &json!({"instruction": "D"}))?;
    clear(ua, &wait_for(&lab, ua, &["changed"])?[0])?;
    wait_for(&lab, lt, &[])?;
    for _ in 0..2 {
        lt.respond(&id, &json!({"assistance": "requested"}))?;
        clear(ua, &wait_for(&lab, ua, &["assistance"])?[0])?;
        lt.respond(&id, &json!({"assistance": "none"}))?;
    }

    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    ua.cut(json!("all"), 600, "test")?;
    lab.wait_until(SECONDS_MAX, "the cut", || Ok(lt.links_up()?.is_empty()))?;
    lt.update(&id, &json!({"body": "Concurrent"}))?;
    ua.post(&format!("{path}/cancel"), &json!({}))?
        .expect_status(200)?;
    ua.heal()?;
    clear(lt, &wait_for(&lab, lt, &["conflict"])?[0])?;
    wait_for(&lab, ua, &["changed", "conflict"])?;
    ua.post(&format!("{path}/cancel"), &json!({}))?
        .expect_status(200)?;
    wait_for(&lab, lt, &["ended"]).map(drop)
}

#[test]
fn item_that_is_cleared_on_one_node_is_cleared_for_the_site() -> Result<()> {
    let SiteLab { lab, size, .. } = SiteLab::start(2)?;
    let id = lab.client(size).publish(&alert("Grid", "green"))?.id;
    let new = wait_for(&lab, lab.client(0), &["new"])?.remove(0);
    wait_for(&lab, lab.client(1), &["new"])?;
    clear(lab.client(0), &new)?;
    wait_for(&lab, lab.client(1), &[])?;
    lab.client(size)
        .update(&id, &json!({"instruction": "Isolate."}))?;
    wait_for(&lab, lab.client(1), &["changed"]).map(drop)
}

#[test]
fn silent_and_partitioned_members_are_listed_with_their_number() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    let config = lab.node(UA).dir().join("node.toml");
    fs::write(
        &config,
        fs::read_to_string(&config)? + "\n[attention]\nflash_deadline_s = 1\n",
    )?;
    lab.start_all()?;

    let ua = lab.client(UA);
    let lt = lab.client(LT);
    lt.post(
        "/api/v1/contacts",
        &json!({"name": "Desk", "phones": [{"number": "+370 5 555 0100"}]}),
    )?
    .expect_status(201)?;

    let id = ua
        .publish(&with(
            alert("Disconnect", "green"),
            json!({"severity": "extreme"}),
        ))?
        .id;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;

    let overdue = wait_for(&lab, ua, &["overdue"])?.remove(0);
    assert_eq!(&overdue["member"], &json!("LT"));
    assert_eq!(&overdue["phone"], &json!("+370 5 555 0100"));
    acknowledge(lt, &id)?;
    wait_for(&lab, ua, &[])?;

    ua.cut(json!(["LT"]), 600, "test")?;
    lab.wait_until(SECONDS_MAX, "the cut", || Ok(lt.links_up()?.is_empty()))?;
    ua.post(&format!("/api/v1/alerts/{id}/cancel"), &json!({}))?
        .expect_status(200)?;
    assert_eq!(
        wait_for(&lab, ua, &["undelivered"])?[0]["phone"],
        "+370 5 555 0100"
    );
    let duty = lab.json(UA, "duty")?;
    assert_eq!(
        (&duty["not_reached"][0]["missing"], &duty["notes"]),
        (&json!(["LT"]), &json!([]))
    );
    ua.heal()?;
    wait_for(&lab, lt, &["ended"])?;
    wait_for(&lab, ua, &[]).map(drop)
}

#[test]
fn feeds_do_not_bury_an_incident() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let routine = lt
        .publish(&with(
            alert("Notice", "green"),
            json!({"severity": "minor"}),
        ))?
        .id;

    let incident = lt.publish(&alert("Wiper", "green"))?.id;
    let feed = with(
        alert("Catalogue entry", "green"),
        json!({"severity": "extreme", "class": "bulk"}),
    );
    lt.bulk(format!("{feed}\n").repeat(520).into_bytes())?;
    lab.wait_alert_count(522, SECONDS_MAX)?;
    wait_for(&lab, ua, &["new"])?;

    let ids = |list: &Value| Vec::from_iter(elements(list).map(|alert| text(alert, "id")));
    assert_eq!(
        ids(&lab.json(UA, "duty")?["incidents"]),
        [incident.clone(), routine.clone()]
    );

    let handover = lab.cli(UA).run(["duty", "handover"])?.stdout;
    assert!(
        handover.contains("Wiper") && !handover.contains("Catalogue"),
        "{handover}"
    );
    assert_eq!(items(ua, "alerts?awaiting=UA")?.len(), 2);

    let first = ua.read("/api/v1/board?limit=1")?;
    let rest = ids(&json!(items(
        ua,
        &format!("board?limit=1000&cursor={}", text(&first, "next"))
    )?));
    assert_eq!(ids(&first["items"]), vec![incident]);
    assert_eq!(&rest[0], &routine);
    assert_eq!(rest.len(), 521);
    assert_eq!(
        items(ua, "board?limit=1&newest_first=true")?[0]["class"],
        "bulk"
    );

    let imported = lt
        .publish(&with(alert("Escalated", "green"), json!({"class": "bulk"})))?
        .id;
    lt.update(&imported, &json!({"severity": "extreme"}))?;
    assert_eq!(
        wait_for(&lab, ua, &["new", "new"])?[0]["title"],
        "Escalated"
    );
    Ok(())
}

#[test]
fn comments_from_both_sides_of_a_partition_have_one_order() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let id = ua.publish(&alert("Logins", "amber"))?.id;
    let path = format!("alerts/{id}/comments");
    let texts = |client| {
        anyhow::Ok(Vec::from_iter(
            items(client, &path)?.iter().map(|it| text(it, "text")),
        ))
    };

    comment(ua, &id, json!({"text": "question", "to": "LT"}))?;
    lab.wait_until(SECONDS_MAX, "the question", || {
        Ok(lt.has_alert(&id)? && texts(lt)?.len() == 1)
    })?;
    ua.cut(json!("all"), 600, "test")?;
    for note in ["note 1", "note 1", "note 2"] {
        lt.respond(&id, &json!({"note": note}))?;
    }

    for _ in 0..2 {
        let headers = [
            ("content-type", "application/json"),
            ("idempotency-key", "once"),
        ];
        ua.send_with(
            Method::POST,
            &format!("/api/v1/{path}"),
            &headers,
            br#"{"text": "retried"}"#.into(),
        )?
        .expect_status(200)?;
    }

    ua.heal()?;
    lab.wait_until(SECONDS_MAX, "all comments", || {
        Ok(texts(ua)?.len() == 4 && texts(lt)?.len() == 4)
    })?;
    comment(ua, &id, json!({"text": "last"}))?;
    lab.wait_until(
        SECONDS_MAX,
        "the last comment",
        || Ok(texts(lt)?.len() == 5),
    )?;

    assert_eq!(items(ua, &path)?, items(lt, &path)?);
    assert_eq!(
        texts(ua)?,
        ["question", "note 1", "retried", "note 2", "last"]
    );
    assert!(
        lab.cli(LT)
            .run(["alert", "comments", &id])?
            .stdout
            .contains(" UA to LT: admin\n    question")
    );

    for (body, field) in [
        (json!({"text": "x", "to": "PL"}), "to"),
        (json!({"text": " "}), "text"),
    ] {
        assert_eq!(
            ua.post(&format!("/api/v1/{path}"), &body)?
                .expect_status(422)?["field"],
            field
        );
    }

    Ok(())
}

#[test]
fn links_are_shown_in_both_directions_within_clearance() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let id = ua.publish(&alert("Origin", "green"))?.id;
    let sealed = lt
        .publish(&with(alert("Sealed", "amber"), json!({"related": [id]})))?
        .id;
    lt.publish(&with(
        alert("Pretender", "green"),
        json!({"supersedes": [id]}),
    ))?;
    lab.wait_alert_count(3, SECONDS_MAX)?;

    let links = |client: &Client, id: &str| {
        let items = items(client, &format!("alerts/{id}/related"))?;
        let mut links = Vec::from_iter(
            items
                .iter()
                .map(|it| format!("{} {}", text(it, "relation"), text(it, "title"))),
        );
        links.sort();
        anyhow::Ok(links)
    };
    lab.wait_until(SECONDS_MAX, "links", || {
        Ok(links(ua, &id)? == ["linked_from Pretender", "linked_from Sealed"])
    })?;
    assert_eq!(links(ua, &sealed)?, ["links_to Origin"]);

    let low = lab.token(UA, "--name low --role subscriber")?;
    assert_eq!(links(&low, &id)?, ["linked_from Pretender"]);
    Ok(())
}

#[test]
fn translation_is_outdated_until_it_is_written_again() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let ua = lab.client(UA);
    let english = |title| json!({"translations": {"en": {"title": title}}});
    let id = ua
        .publish(&with(
            alert("Воду можна пити", "green"),
            english("The water is safe"),
        ))?
        .id;
    let is_outdated = || anyhow::Ok(ua.alert(&id)?["translations"]["en"]["outdated"] == true);
    ua.update(&id, &json!({"severity": "extreme"}))?;
    assert!(!is_outdated()?);

    ua.update(&id, &json!({"title": "Воду НЕ ПИТИ"}))?;
    assert!(
        is_outdated()?
            && !ua
                .get(&format!("/feeds/cap/{id}.xml"))?
                .text
                .contains("is safe")
    );
    assert!(
        lab.cli(UA)
            .run(["alert", "show", &id])?
            .stdout
            .contains("en (OUTDATED")
    );

    ua.update(&id, &english("Do NOT drink"))?;
    assert!(
        !is_outdated()?
            && ua
                .get(&format!("/feeds/cap/{id}.xml"))?
                .text
                .contains("Do NOT drink")
    );
    Ok(())
}

#[test]
fn contacts_are_imported_once_and_found_by_role() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let file = lab.dir().join("team.vcf");
    let card = |lines| format!("BEGIN:VCARD\r\nVERSION:3.0\r\n{lines}\r\nEND:VCARD\r\n");
    fs::write(
        &file,
        card("FN:Desk\r\nTITLE:Duty officer\r\nTEL:+380 44 555 0100")
            + &card("FN:Head\r\nCLASS:PRIVATE"),
    )?;

    let rejected = lab
        .cli(UA)
        .run(["contact", "import", &file.display().to_string()])?;
    assert!(
        rejected.stderr.contains("audience") && items(lab.client(UA), "contacts")?.is_empty(),
        "{rejected:?}"
    );

    for result in ["added", "exists"] {
        assert_eq!(
            lab.json(UA, &format!("contact import {} --to LT", file.display()))?["items"][1]["result"],
            result
        );
    }

    fs::write(&file, card("FN:Desk"))?;
    assert!(
        lab.cli(UA)
            .run(["contact", "import", &file.display().to_string()])?
            .stderr
            .contains("same label and audience")
    );

    let found = lab.json(UA, "contact list --text officer")?;
    assert_eq!(&found["total"], &json!(1));
    assert_eq!(&found["items"][0]["name"], &json!("Desk"));
    Ok(())
}

#[test]
fn acknowledgement_covers_content_but_survives_a_minor_correction() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let id = ua.publish(&alert("Grid", "green"))?.id;
    wait_for(&lab, lt, &["new"])?;

    let table: [(Value, &[&str]); 8] = [
        (json!({"title": "Grid down"}), &["changed"]),
        (json!({"body": "Details"}), &["changed"]),
        (json!({"instruction": "Open."}), &["changed"]),
        (json!({"areas": [{"description": "North"}]}), &["changed"]),
        (json!({"severity": "extreme"}), &["changed"]),
        (
            json!({"title": "Grid is down", "minor": true}),
            &["corrected"],
        ),
        (json!({"severity": "severe"}), &["changed"]),
        (json!({"sectors": ["water"]}), &[]),
    ];
    for (patch, kinds) in table {
        acknowledge(lt, &id)?;
        lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
        ua.update(&id, &patch)?;
        lab.wait_converged(&[UA, LT], SECONDS_MAX)?;

        // A lower severity is listed quietly.
        let is_material = kinds == ["changed"] && patch["severity"] != "severe";
        assert!(
            wait_for(&lab, lt, kinds)?
                .iter()
                .all(|item| item["urgent"] == is_material),
            "{patch}"
        );
        assert_eq!(
            items(ua, "board")?[0]["members"]["LT"]["mark"] != "acknowledged",
            is_material,
            "{patch}"
        );
        assert_eq!(
            items(ua, "alerts?awaiting=LT")?.len(),
            usize::from(is_material),
            "{patch}"
        );
    }
    assert!(
        ua.update(&id, &json!({"instruction": "Close.", "minor": true}))
            .is_err()
    );

    lab.json(UA, &format!("erase {id} --reason mistake"))?;
    assert_eq!(wait_for(&lab, lt, &["removed"])?[0]["title"], "");
    lab.json(LT, "duty clear")?;
    wait_for(&lab, lt, &[]).map(drop)
}

#[test]
fn flood_hides_no_other_member_and_urgency_ignores_the_class() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    for (title, fields) in [
        ("Evacuate", json!({"class": "bulk", "urgency": "immediate"})),
        ("Next week", json!({"urgency": "future"})),
        (
            "Catalogue",
            json!({"class": "bulk", "urgency": "immediate", "kind": "vulnerability"}),
        ),
    ] {
        lab.client(LT)
            .publish(&with(alert(title, "green"), fields))?;
    }

    let flood = with(alert("Flood", "green"), json!({"severity": "extreme"}));
    lab.client(2)
        .bulk(format!("{flood}\n").repeat(300).into_bytes())?;
    lab.wait_alert_count(303, SECONDS_MAX)?;

    let mut listed = items(lab.client(UA), "attention")?;
    listed.retain(|item| item["owner"] == "LT");
    assert_eq!(
        json!(Vec::from_iter(
            listed.iter().map(|item| [&item["title"], &item["urgent"]])
        )),
        json!([["Evacuate", true], ["Next week", false]])
    );
    Ok(())
}

#[test]
fn acknowledged_alert_returns_when_it_becomes_urgent_spreads_or_is_called_off() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let draft = with(alert("Flood", "green"), json!({"urgency": "future"}));
    let id = ua.publish(&draft)?.id;
    assert_eq!(wait_for(&lab, lt, &["new"])?[0]["urgent"], false);

    for (field, patch) in [
        ("urgency", json!({"urgency": "immediate"})),
        ("countries", json!({"countries": ["PL", "LT"]})),
        (
            "instruction",
            json!({"instruction": "Return.", "urgency": "past"}),
        ),
    ] {
        acknowledge(lt, &id)?;
        wait_for(&lab, lt, &[])?;
        ua.update(&id, &patch)?;

        let item = wait_for(&lab, lt, &["changed"])?.remove(0);
        assert_eq!(item["fields"], json!([field]));
        assert_eq!(item["urgent"], true, "{field}");
    }

    Ok(())
}

#[test]
fn own_later_edit_does_not_hide_a_concurrent_instruction() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let draft = with(alert("Grid", "green"), json!({"writers": ["UA", "LT"]}));
    let id = ua.publish(&draft)?.id;
    wait_for(&lab, lt, &["new"])?;
    acknowledge(lt, &id)?;

    lab.json(UA, "link cut all --for 5m --reason test")?;
    ua.update(&id, &json!({"instruction": "Open the breaker."}))?;
    lt.update(&id, &json!({"title": "Grid in two countries"}))?;
    lab.json(UA, "link heal")?;
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;

    let item = wait_for(&lab, lt, &["changed"])?.remove(0);
    assert_eq!(item["fields"], json!(["instruction"]));
    assert_eq!(item["diff"][0]["text"], "Open the breaker.");

    acknowledge(lt, &id)?;
    wait_for(&lab, lt, &[])?;
    Ok(())
}

#[test]
fn editor_in_a_split_site_is_told_what_the_other_part_has_acknowledged() -> Result<()> {
    let SiteLab { lab, size, .. } = SiteLab::start(2)?;
    let [connected, isolated, lt] = [0, 1, size].map(|node| lab.client(node));
    let draft = with(alert("Grid", "green"), json!({"writers": ["UA", "LT"]}));
    let id = connected.publish(&draft)?.id;
    lab.wait_converged(&[0, 1, size], SECONDS_MAX)?;

    // The second edit finds the state that the first has stored.
    for (instruction, title) in [("Open it.", "Grid at risk"), ("Close it.", "Grid down")] {
        isolated.update(&id, &json!({"body": title}))?;
        lab.wait_converged(&[0, 1, size], SECONDS_MAX)?;
        isolated.cut(json!("all"), 600, "test")?;
        lab.wait_until(SECONDS_MAX, "the cut", || {
            Ok(isolated.links_up()?.is_empty())
        })?;

        lt.update(&id, &json!({"instruction": instruction}))?;
        clear(connected, &wait_for_kind(&lab, connected, "changed")?)?;
        isolated.update(&id, &json!({"title": title}))?;
        isolated.heal()?;
        lab.wait_converged(&[0, 1, size], SECONDS_MAX)?;

        let item = wait_for_kind(&lab, isolated, "changed")?;
        assert_eq!(item["fields"], json!(["instruction"]));
        clear(isolated, &item)?;
        wait_for(&lab, connected, &[])?;
    }
    Ok(())
}

#[test]
fn removal_of_an_alert_that_was_urgent_is_urgent() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let lt = lab.client(LT);
    let id = lab.client(UA).publish(&alert("Grid", "green"))?.id;
    assert_eq!(wait_for(&lab, lt, &["new"])?[0]["urgent"], true);
    acknowledge(lt, &id)?;

    lab.client(UA).update(&id, &json!({"severity": "minor"}))?;
    assert_eq!(wait_for(&lab, lt, &["changed"])?[0]["urgent"], false);

    lab.json(LT, "quarantine add UA --since 1h")?;
    assert_eq!(wait_for(&lab, lt, &["removed"])?[0]["urgent"], true);
    Ok(())
}

#[test]
fn cleared_removal_hides_neither_the_return_nor_a_later_erasure() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let lt = lab.client(LT);
    let id = lab.client(UA).publish(&alert("Grid", "green"))?.id;
    wait_for(&lab, lt, &["new"])?;
    acknowledge(lt, &id)?;

    lab.json(LT, "quarantine add UA --since 1h")?;
    wait_for(&lab, lt, &["removed"])?;
    lab.json(LT, "duty clear")?;
    wait_for(&lab, lt, &[])?;

    lab.json(LT, "quarantine release UA")?;
    clear(lt, &wait_for(&lab, lt, &["reopened"])?[0])?;
    wait_for(&lab, lt, &[])?;

    lab.client(UA)
        .post(
            &format!("/api/v1/erasures/{id}"),
            &json!({"reason": "A mistake"}),
        )?
        .expect_status(200)?;
    wait_for(&lab, lt, &["removed"])?;
    Ok(())
}

#[test]
fn handover_has_old_incidents_and_the_notes_of_all_own_desks() -> Result<()> {
    let SiteLab { lab, size, .. } = SiteLab::start(2)?;
    let id = lab.client(size).publish(&alert("Wiper", "green"))?.id;
    wait_for(&lab, lab.client(0), &["new"])?;
    acknowledge(lab.client(0), &id)?;
    let note = text(
        &lab.json(
            0,
            &format!("duty note Voicemail --alert {id} --not-reached LT"),
        )?,
        "id",
    );

    let handover = |node| {
        anyhow::Ok(
            lab.cli(node)
                .run(["duty", "handover", "--since", "0s"])?
                .stdout,
        )
    };
    lab.wait_until(SECONDS_MAX, "the note", || {
        Ok(handover(1)?.contains("did not reach LT: Voicemail"))
    })?;
    assert_eq!(handover(1)?.matches("Wiper").count(), 1);
    assert!(!lab.client(size).has_alert(&note)?);
    for path in [
        "/api/v1/alerts",
        "/feeds/cap.atom",
        "/feeds/misp/manifest.json",
    ] {
        assert!(
            !lab.client(1).get(path)?.text.contains("Desk note"),
            "{path}"
        );
    }

    Ok(())
}

#[test]
fn note_follows_the_raised_label_of_its_alert() -> Result<()> {
    let SiteLab { lab, size, .. } = SiteLab::start(2)?;
    let owner = lab.client(size);
    let id = owner.publish(&alert("Wiper", "clear"))?.id;
    wait_for(&lab, lab.client(0), &["new"])?;
    lab.json(0, &format!("duty note Voicemail --alert {id}"))?;

    let low = lab.token(0, "--name low --role subscriber --tlp clear")?;
    let notes = |client: &Client| items(client, "alerts?kind=note&status=resolved");
    assert_eq!(notes(&low)?.len(), 1);

    owner.update(&id, &json!({"tlp": "green"}))?;
    for node in 0..size {
        lab.wait_until(SECONDS_MAX, "the raised label", || {
            let notes = notes(lab.client(node))?;
            Ok(notes.iter().any(|note| note["tlp"] == "green"))
        })?;

        let handover = lab.cli(node).run(["duty", "handover"])?;
        assert!(handover.stdout.contains("Voicemail"));
    }

    assert!(notes(&low)?.is_empty());
    Ok(())
}

#[test]
fn note_cannot_be_published_to_other_members() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut note = alert("Voicemail", "green");
    note["kind"] = json!("note");

    for audience in [json!(null), json!(["LT"]), json!(["@all"])] {
        note["audience"] = audience;
        let response = lab.client(0).post("/api/v1/alerts", &note)?;
        assert_eq!(response.expect_status(422)?["field"], "audience");
    }

    note["audience"] = json!(["UA"]);
    lab.client(0).publish(&note)?;
    Ok(())
}

#[test]
fn roster_follows_cards_and_drops_ended_shifts() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let ua = lab.client(UA);
    let path = lab.dir().join("desk.vcf");
    for (number, result) in [
        ("0100", "added"),
        ("0199 x12", "updated"),
        ("0199 ext. 12", "exists"),
    ] {
        fs::write(
            &path,
            format!(
                "BEGIN:VCARD\r\nVERSION:3.0\r\nUID:1\r\nFN:Desk\r\nTEL:+4822555{number}\r\nEND:VCARD\r\n"
            ),
        )?;
        assert_eq!(
            lab.json(UA, &format!("contact import {}", path.display()))?["items"][0]["result"],
            result
        );
    }

    let call = items(ua, "on-call")?.remove(0);
    assert_eq!(
        call["phones"],
        json!([{"number": "+48225550199", "comment": "ext. 12"}])
    );

    let desk = format!("/api/v1/contacts/{}", text(&call, "contact"));
    let person = text(
        &lab.json(UA, "contact add --name Ada --phone +48225550111")?,
        "id",
    );
    for (id, year) in [("past", 2021), ("current", 2099)] {
        let shift = json!({"id": id, "person": person, "from": "2020-01-01T00:00:00Z", "to": format!("{year}-01-01T00:00:00Z")});
        ua.json(Method::PATCH, &desk, &json!({"shifts": {"add": [shift]}}))?
            .expect_status(200)?;
    }
    assert!(!ua.get(&desk)?.text.contains("past"));
    assert_eq!(
        items(ua, "on-call")?[0]["phones"][0]["number"],
        "+48225550111"
    );
    wait_for(&lab, ua, &[])?;

    lab.json(UA, &format!("contact remove {person}"))?;
    assert_eq!(items(ua, "on-call")?[0]["people"], json!([]));
    wait_for(&lab, ua, &["uncovered"]).map(drop)
}

#[test]
fn undelivered_alerts_are_one_item_for_each_member_until_it_is_reached() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    lab.node_mut(LT).kill()?;
    let ua = lab.client(UA);
    let first = ua.publish(&alert("Grid", "green"))?.id;
    ua.publish(&alert("Water", "green"))?;

    let calls = || {
        let item = wait_for(&lab, ua, &["undelivered"])?.remove(0);
        anyhow::Ok(json!([
            item["member"],
            item["calls"].as_array().map(Vec::len),
            item["urgent"]
        ]))
    };
    assert_eq!(calls()?, json!(["LT", 2, true]));
    lab.json(UA, "duty note Voicemail --not-reached LT")?;
    assert_eq!(calls()?, json!(["LT", 2, false]));
    let note = lab
        .cli(UA)
        .run(["duty", "note", "Told", "--reached", "LT", "--alert", &first])?;
    assert!(
        note.stdout.contains("Not delivered to LT: Grid"),
        "{note:?}"
    );
    assert_eq!(calls()?, json!(["LT", 1, false]));
    let note = lab
        .cli(UA)
        .run(["duty", "note", "Told", "--reached", "LT", "--json"])?;
    assert!(note.stderr.contains("Not delivered to LT"), "{note:?}");
    wait_for(&lab, ua, &[])?;

    ua.update(
        &first,
        &json!({"instruction": "Open the breaker.", "severity": "minor"}),
    )?;
    assert_eq!(calls()?, json!(["LT", 1, true]));
    Ok(())
}

#[test]
fn new_instruction_of_an_alert_that_was_urgent_is_urgent_and_translated() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let id = ua
        .publish(&with(
            alert("Повінь", "green"),
            json!({"instruction": "Виїжджайте."}),
        ))?
        .id;
    wait_for(&lab, lt, &["new"])?;
    ua.update(&id, &json!({"severity": "minor"}))?;
    wait_for(&lab, lt, &[])?;

    for (kind, instruction) in [("new", "Stay."), ("changed", "Return.")] {
        let english = json!({"en": {"title": "Flood", "instruction": instruction}});
        ua.update(&id, &json!({"instruction": kind, "translations": english}))?;

        let item = wait_for(&lab, lt, &[kind])?.remove(0);
        assert_eq!(
            json!([item["urgent"], item["title"], item["text"]]),
            json!([true, "Flood", instruction])
        );
        lab.json(LT, &format!("alert ack {}", text(&item, "code")))?;
        wait_for(&lab, lt, &[])?;
    }

    Ok(())
}

#[test]
fn siblings_agree_on_an_alert_that_was_erased_before_its_acknowledgement_arrived() -> Result<()> {
    let SiteLab { mut lab, size, .. } = SiteLab::start(2)?;
    let id = lab.client(size).publish(&alert("Grid", "green"))?.id;
    lab.wait_converged(&[0, 1, size], SECONDS_MAX)?;

    for other in [1, size] {
        lab.node_mut(other).stop()?;
    }
    acknowledge(lab.client(0), &id)?;
    lab.node_mut(0).stop()?;
    for other in [1, size] {
        lab.start(other)?;
    }

    lab.json(size, &format!("erase {id} --reason mistake"))?;
    wait_for(&lab, lab.client(1), &[])?;
    lab.start(0)?;
    for node in [0, 1] {
        wait_for(&lab, lab.client(node), &["removed"])?;
    }
    Ok(())
}

#[test]
fn item_that_was_cleared_by_a_fast_clock_hides_no_later_one() -> Result<()> {
    isolate_after_clock_correction(|_| Ok(()))
}

#[test]
fn item_that_was_cleared_by_a_fast_clock_hides_none_after_a_restart() -> Result<()> {
    isolate_after_clock_correction(|lab| {
        lab.node_mut(UA).stop()?;
        lab.start(UA)?;
        Ok(())
    })
}

fn isolate_after_clock_correction(after_correction: fn(&mut Lab) -> Result<()>) -> Result<()> {
    let Some(faketime) = chaos_tests::prerequisites::libfaketime() else {
        return Ok(());
    };

    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    let clock = lab.dir().join("clock");
    fs::write(&clock, "+1d\n")?;
    for (name, value) in [
        ("LD_PRELOAD", faketime.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", clock.display().to_string()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
    ] {
        lab.node_mut(UA).set_environment(name, &value);
    }
    lab.start(UA)?;
    lab.client(UA)
        .post("/api/v1/attention/clear", &json!({"keys": ["isolated="]}))?
        .expect_status(200)?;

    // The node must never read an empty file.
    let corrected = clock.with_extension("new");
    fs::write(&corrected, "+0\n")?;
    fs::rename(&corrected, &clock)?;
    after_correction(&mut lab)?;

    lab.start(LT)?;
    lab.wait_until(SECONDS_MAX, "the link", || {
        Ok(!lab.client(UA).links_up()?.is_empty())
    })?;
    lab.node_mut(LT).stop()?;

    lab.wait_until(3 * SECONDS_MAX, "the isolation", || {
        Ok(items(lab.client(UA), "attention")?
            .iter()
            .any(|item| item["kind"] == "isolated"))
    })?;
    Ok(())
}

#[test]
fn handover_keeps_a_note_behind_thousands_of_newer_ones() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    lab.json(UA, "duty note Voicemail")?;

    let note = with(
        alert("Noise", "green"),
        json!({"kind": "note", "audience": ["UA"]}),
    );
    lab.client(UA)
        .bulk(format!("{note}\n").repeat(2_100).into_bytes())?;
    assert_eq!(lab.json(UA, "duty")?["notes"][0]["text"], "Voicemail");
    Ok(())
}
