//! A label belongs to the text and its author: who may lower a label or add readers, and what a wider copy contains.

mod inbox;
mod overtaking;

use std::fs;

use chaos_tests::lab::{Client, Lab, LabConfig, Start, elements, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::search::with;
use crate::site_lab;

const SECONDS_MAX: u64 = 30;
const UA: usize = 0;
const LT: usize = 1;
const PL: usize = 2;

/// Returns a public alert, with `fields` overriding the defaults.
fn alert(fields: Value) -> Value {
    with(site_lab::alert("Wiper", "green"), fields)
}

/// Creates a token. `words` are its name and further options.
fn token(lab: &Lab, node: usize, words: &str) -> anyhow::Result<Client> {
    lab.token(node, &format!("--name {words}"))
}

/// Starts only UA's node of a federation of three.
fn lone_node() -> anyhow::Result<Lab> {
    Lab::first_running(&["UA", "LT", "PL"])
}

fn path(id: &str, suffix: &str) -> String {
    format!("/api/v1/alerts/{id}{suffix}")
}

/// Waits until the view of an alert at `node` contains `marker`.
fn wait_text(lab: &Lab, node: usize, id: &str, marker: &str) -> anyhow::Result<()> {
    lab.wait_until(SECONDS_MAX, marker, || {
        Ok(lab.client(node).get(&path(id, ""))?.text.contains(marker))
    })
    .map(drop)
}

/// Waits for a `changeLabel` line in the audit log that contains all of `words` as whole values.
fn wait_audited(lab: &Lab, node: usize, words: &[&str]) -> anyhow::Result<()> {
    let is_match = |line: &str| {
        words
            .iter()
            .chain(&["changeLabel"])
            .all(|word| line.contains(&format!("\"{word}\"")))
    };
    let is_logged = || {
        Ok(lab
            .cli(node)
            .run(["audit", "export"])?
            .stdout
            .lines()
            .any(is_match))
    };

    lab.wait_until(
        SECONDS_MAX,
        &format!("audit line with {words:?}"),
        is_logged,
    )
    .map(drop)
}

#[test]
fn only_an_operator_of_the_owner_widens_disclosure() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let id = lab
        .client(UA)
        .publish(&alert(
            json!({"tlp": "red", "audience": ["LT"], "writers": ["UA", "LT"]}),
        ))?
        .id;
    wait_text(&lab, LT, &id, "Wiper")?;

    let contributor = token(&lab, UA, "desk --role contributor --tlp red")?;
    let operator = token(&lab, UA, "lead --role operator --tlp red")?;
    let before = lab.client(UA).alert(&id)?;
    for client in [lab.client(LT), &contributor] {
        for (request, field) in [
            (json!({"audience": ["@federation"], "tlp": "clear"}), "tlp"),
            (
                json!({"audience": ["UA", "LT"], "tlp": "amber+strict"}),
                "tlp",
            ),
            (json!({"audience": ["PL"]}), "audience"),
            (json!({"audience": ["@all"]}), "audience"),
        ] {
            let problem = client
                .post(&path(&id, "/readdress"), &request)?
                .expect_status(403)?;
            assert!(
                problem["field"] == field && problem["remedy"].is_string(),
                "{request}: {problem}"
            );
        }
    }

    // A co-writer would own a narrower copy, and could widen that.
    lab.client(LT)
        .post(&path(&id, "/readdress"), &json!({"audience": ["LT"]}))?
        .expect_status(403)?;
    assert_eq!(lab.client(UA).alert(&id)?, before);
    assert_eq!(lab.client(LT).alert_count()?, 1);

    wait_audited(
        &lab,
        LT,
        &[
            "forbidden",
            &id,
            "from=red",
            "to=clear",
            "to_audience=@federation",
        ],
    )?;

    let narrow = contributor
        .post(&path(&id, "/readdress"), &json!({"audience": ["UA"]}))?
        .expect_status(201)?;
    let narrow = text(&narrow, "id");
    let request = json!({"audience": ["@federation"], "tlp": "clear"});
    let public = text(
        &operator
            .post(&path(&narrow, "/readdress"), &request)?
            .expect_status(201)?,
        "id",
    );
    wait_text(&lab, PL, &public, "Wiper")?;

    wait_audited(
        &lab,
        UA,
        &[
            "token lead",
            "done",
            &narrow,
            "from=red",
            "to=clear",
            "from_audience=UA",
        ],
    )?;
    operator
        .post(&path(&narrow, "/readdress"), &request)?
        .expect_status(200)?;

    let other_label = json!({"audience": ["@federation"], "tlp": "green"});
    operator
        .post(&path(&narrow, "/readdress"), &other_label)?
        .expect_status(409)
        .map(drop)
}

#[test]
fn responses_and_co_writer_text_keep_their_label() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let public = token(&lab, LT, "site --role subscriber --tlp clear")?;
    let domains = |name: &str, count| -> Value {
        (0..count)
            .map(|n| json!({"iid": format!("{name}{n}"), "type": "domain", "value": format!("{name}{n}.example")}))
            .collect()
    };
    let fields = json!({
        "tlp": "red", "audience": ["LT"], "writers": ["UA", "LT"], "body": "secret draft", "indicators": domains("own", 300),
    });
    let first = ua.publish(&alert(fields))?.id;
    let missing =
        |client: &Client| Ok(client.get(&path(&first, "/indicators"))?.json()["missing"] == 0);
    lab.wait_until(SECONDS_MAX, "all indicators", || missing(lt))?;

    lt.update(&first, &json!({
        "title": "secret title", "body": "secret body", "instruction": "Isolate", "severity": "extreme",
        "timeline": [{"at": "2026-01-01T00:00:00Z", "text": "secret event"}], "indicators": {"add": domains("secret", 300)},
    }))?;
    lt.respond(&first, &json!({"note": "secret response"}))?;
    wait_text(&lab, UA, &first, "secret response")?;
    wait_text(&lab, UA, &first, "secret title")?;
    lab.wait_until(SECONDS_MAX, "all indicators", || missing(ua))?;

    for client in [ua, lt] {
        let problem = client
            .json(Method::PATCH, &path(&first, ""), &json!({"tlp": "clear"}))?
            .expect_status(403)?;
        assert!(
            problem["field"] == "tlp" && text(&problem, "remedy").contains("readdress"),
            "{problem}"
        );
    }

    // A copy for the same readers is complete, but does not make the owner the author.
    let second = ua
        .post(&path(&first, "/readdress"), &json!({"audience": ["LT"]}))?
        .expect_status(201)?;
    let second = text(&second, "id");
    assert_eq!(ua.alert(&second)?["body"], "secret body");

    let request = json!({"audience": ["@federation"], "tlp": "clear"});
    assert_eq!(
        ua.post(&path(&second, "/readdress"), &request)?
            .expect_status(403)?["field"],
        "title"
    );

    ua.update(
        &second,
        &json!({"title": "Public title", "instruction": "Isolate"}),
    )?;

    let result = ua
        .post(&path(&second, "/readdress"), &request)?
        .expect_status(201)?;
    assert_eq!(
        result["left_out"],
        json!(["body", "indicators", "timeline"])
    );

    let copy = text(&result, "id");
    wait_text(&lab, LT, &copy, "Public title")?;
    let view = public.alert(&copy)?;
    assert_eq!(
        json!([
            view["instruction"],
            view["severity"],
            view["indicators_total"]
        ]),
        json!(["Isolate", "extreme", 300])
    );

    let of_alerts = [&first, &second, &copy]
        .map(|id| ["", "/history", "/indicators?limit=1000"].map(|part| path(id, part)));
    let lists = [
        "/api/v1/board",
        "/api/v1/alerts",
        "/api/ops/collections/responses/objects/",
    ]
    .map(str::to_owned);
    for path in of_alerts.iter().flatten().chain(&lists) {
        let body = public
            .send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())?
            .text;
        assert!(!body.contains("secret"), "{path}: {body}");
    }
    Ok(())
}

#[test]
fn merged_text_keeps_its_authors() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let fields =
        json!({"tlp": "red", "audience": ["LT"], "writers": ["UA", "LT"], "body": "Base."});
    let mut ids = Vec::new();
    for _ in 0..2 {
        let id = ua.publish(&alert(fields.clone()))?.id;
        wait_text(&lab, LT, &id, "Base.")?;
        ids.push(id);
    }

    ua.cut(json!(["LT"]), 600, "test")?;
    lab.wait_until(SECONDS_MAX, "partition", || Ok(ua.links_up()?.is_empty()))?;
    for id in &ids {
        ua.update(id, &json!({"body": "Base.\n\nOurs."}))?;
        lt.update(id, &json!({"body": "Their secret.\n\nBase."}))?;
    }
    ua.heal()?;
    for id in &ids {
        wait_text(&lab, UA, id, "Their secret.")?;
        assert_eq!(ua.alert(id)?["merged"], json!({"body": ["LT", "UA"]}));
    }

    // Confirming the text does not make the owner the author of the other member's lines.
    ua.update(&ids[1], &json!({"body": "Their secret.\n\nBase.\n\nOurs."}))?;
    for id in &ids {
        let request = json!({"audience": ["@federation"], "tlp": "clear"});
        let result = ua
            .post(&path(id, "/readdress"), &request)?
            .expect_status(201)?;
        assert_eq!(result["left_out"], json!(["body"]));
        assert_eq!(ua.alert(&text(&result, "id"))?["body"], "Base.\n\nOurs.");
    }

    Ok(())
}

#[test]
fn erasing_the_original_does_not_release_a_co_writers_text() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let first = ua
        .publish(&alert(
            json!({"tlp": "red", "audience": ["LT"], "writers": ["UA", "LT"]}),
        ))?
        .id;
    wait_text(&lab, LT, &first, "Wiper")?;
    lab.client(LT)
        .update(&first, &json!({"body": "secret", "instruction": "secret"}))?;
    wait_text(&lab, UA, &first, "secret")?;

    // This copy no longer lists the co-writer.
    let second = ua
        .post(&path(&first, "/readdress"), &json!({"audience": ["UA"]}))?
        .expect_status(201)?;
    let second = text(&second, "id");
    lab.cli(UA)
        .run(["erase", &first, "--reason", "Wrong audience"])?
        .expect_code(0)?;
    lab.wait_until(SECONDS_MAX, "erasure", || Ok(!ua.has_alert(&first)?))?;

    let request = json!({"audience": ["@federation"], "tlp": "clear"});
    assert_eq!(
        ua.post(&path(&second, "/readdress"), &request)?
            .expect_status(403)?["field"],
        "title"
    );

    ua.update(&second, &json!({"title": "Public", "supersedes": []}))?;
    let third = ua
        .post(&path(&second, "/readdress"), &request)?
        .expect_status(201)?;
    assert_eq!(third["left_out"], json!(["body", "instruction"]));
    assert!(
        !ua.alert(&text(&third, "id"))?
            .to_string()
            .contains("secret")
    );
    Ok(())
}

#[test]
fn no_edit_or_import_lowers_a_label() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);
    let version = |tlp: &str, body: &str| {
        alert(json!({"tlp": tlp, "body": body, "audience": ["LT"], "external_id": "x:1"}))
    };
    let put = |draft| ua.json(Method::PUT, "/api/v1/alerts/by-external-id/x:1", &draft);
    let id = text(&put(version("green", "one"))?.expect_status(201)?, "id");
    let state = || ua.alert(&id).map(|view| json!([view["tlp"], view["body"]]));
    ua.update(&id, &json!({"tlp": "amber"}))?;
    wait_audited(&lab, UA, &["done", &id, "from=green", "to=amber"])?;
    ua.json(
        Method::PATCH,
        &path(&id, ""),
        &json!({"tlp": "green", "body": "x"}),
    )?
    .expect_status(403)?;
    wait_audited(&lab, UA, &["forbidden", &id, "from=amber", "to=green"])?;
    assert_eq!(state()?, json!(["amber", "one"]));

    put(version("red", "two"))?.expect_status(200)?;
    assert_eq!(
        state()?,
        json!(["red", "two"]),
        "the source's stricter label overrides a local one"
    );
    wait_audited(&lab, UA, &["done", &id, "from=amber", "to=red"])?;
    assert_eq!(
        put(version("clear", "three"))?.expect_status(200)?["kept"],
        json!(["tlp"])
    );
    assert_eq!(state()?, json!(["red", "three"]));
    wait_audited(&lab, UA, &["forbidden", &id, "from=red", "to=clear"])?;

    let file = lab.dir().join("feed.ndjson");
    fs::write(&file, format!("{}\n", version("green", "four")))?;
    let import = || {
        lab.cli(UA)
            .run(["alert", "import", &file.display().to_string()])
    };
    assert!(
        import()?
            .expect_code(3)?
            .stderr
            .contains("cannot lower a label")
    );
    import()?.expect_code(0)?;
    assert_eq!(state()?, json!(["red", "four"]));
    wait_audited(&lab, UA, &["forbidden", &id, "from=red", "to=green"])?;

    let contact = ua.post(
        "/api/v1/contacts",
        &json!({"name": "Desk", "tlp": "amber", "audience": ["LT"]}),
    )?;
    let contact = text(&contact.expect_status(201)?, "id");
    ua.json(
        Method::PATCH,
        &format!("/api/v1/contacts/{contact}"),
        &json!({"tlp": "green"}),
    )?
    .expect_status(403)?;
    wait_audited(&lab, UA, &["forbidden", &contact, "from=amber", "to=green"])
}

#[test]
fn may_address_applies_to_every_write() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);
    let bound = token(&lab, UA, "bound --role operator --tlp red --may-address LT")?;
    lab.run(UA, "exercise start LANTERN --members PL --until 1h")?;
    bound
        .post(
            "/api/v1/exercises/LANTERN/control",
            &json!({"order": "pause"}),
        )?
        .expect_status(403)?;

    for (audience, is_allowed) in [
        (Value::Null, false),
        (json!(["LT", "PL"]), false),
        (json!(["LT"]), true),
    ] {
        let draft = alert(json!({"audience": audience}));
        let [open, cancelled, resolved, readdressed, erased] =
            [(); 5].map(|()| ua.publish(&draft).map(|new| new.id));
        let contact = ua
            .post(
                "/api/v1/contacts",
                &json!({"name": "Desk", "audience": audience}),
            )?
            .expect_status(201)?;
        let open = open?;
        let contact = format!("/api/v1/contacts/{}", text(&contact, "id"));
        let markers = ua.get("/api/v1/alerts")?.text.matches("marker").count();

        let reason = json!({"reason": "marker"});
        for (method, path, body) in [
            (Method::PATCH, path(&open, ""), json!({"body": "marker"})),
            (
                Method::PUT,
                path(&open, "/response"),
                json!({"note": "marker"}),
            ),
            (
                Method::PUT,
                "/api/v1/alerts/by-external-id/x:1".to_owned(),
                draft.clone(),
            ),
            (Method::POST, path(&cancelled?, "/cancel"), reason.clone()),
            (Method::POST, path(&resolved?, "/resolve"), reason.clone()),
            (
                Method::POST,
                path(&readdressed?, "/readdress"),
                json!({"audience": ["LT"]}),
            ),
            (
                Method::POST,
                format!("/api/v1/erasures/{}", erased?),
                reason,
            ),
            (Method::PATCH, contact.clone(), json!({"note": "marker"})),
            (Method::DELETE, contact, Value::Null),
        ] {
            let body = if body.is_null() {
                Vec::new()
            } else {
                body.to_string().into_bytes()
            };
            let response = bound.send(method.clone(), &path, "application/json", body)?;
            let is_refused = response.status == 403 && response.json()["field"] == "audience";
            assert!(
                if is_allowed {
                    response.status < 300
                } else {
                    is_refused
                },
                "{method} {path}: {}",
                response.text
            );
        }

        assert_eq!(
            ua.get("/api/v1/alerts")?.text.matches("marker").count() > markers,
            is_allowed
        );
    }

    Ok(())
}

#[test]
fn grouping_never_hides_another_members_alert() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut ids = Vec::new();
    for item in [
        json!({"external_id": "x:1"}),
        json!({"kind": "vulnerability", "vulnerabilities": ["CVE-2026-1234"]}),
    ] {
        let mut louder = alert(item.clone());
        louder["severity"] = "extreme".into();
        ids.push(lab.client(LT).publish(&louder)?.id);
        lab.wait_alert_count(ids.len() as u64, SECONDS_MAX)?;
        ids.push(lab.client(UA).publish(&alert(item))?.id);
    }

    let listed = lab.cli(UA).run(["alert", "list"])?.stdout;
    for id in &ids {
        let code = id.parse::<vatra_protocol::RecordId>()?.code();
        assert!(listed.contains(&code), "{listed}");
    }

    for list in [
        "alerts?grouped=true",
        "alerts?grouped=true&text=Wiper",
        "board?grouped=true",
    ] {
        assert_eq!(
            lab.client(UA).get(&format!("/api/v1/{list}"))?.json()["items"]
                .as_array()
                .map(Vec::len),
            Some(4)
        );
    }

    let stream = lab
        .client(UA)
        .follow(Start::Query("from=start&grouped=true"))?;
    stream.wait(SECONDS_MAX, "all alerts", |events| {
        ids.iter()
            .all(|id| events.iter().any(|event| event.subject == *id))
    })?;

    // Only alerts that the same members can edit share a row.
    let mut draft = alert(
        json!({"kind": "vulnerability", "vulnerabilities": ["CVE-2026-1234"], "writers": ["UA", "LT"]}),
    );
    lab.client(UA).publish(&draft)?;
    draft["writers"] = json!(["UA"]);
    let duplicate = lab.client(UA).publish(&draft)?.id;
    let page = lab.client(UA).get("/api/v1/alerts?grouped=true")?.json();
    assert_eq!(
        json!([page["total"], page["items"][0]["same_item"][0]["id"]]),
        json!([5, duplicate])
    );
    Ok(())
}

#[test]
fn history_names_the_token_at_every_member() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let intern = token(&lab, LT, "intern --role contributor --tlp red")?;
    for audience in [Value::Null, json!(["UA"])] {
        let id = intern.publish(&alert(json!({"audience": audience})))?.id;
        let past = "2020-01-01T00:00:00Z";
        intern.update(
            &id,
            &json!({"timeline": [{"at": past, "author": "Minister", "text": "Approved"}]}),
        )?;
        intern.respond(
            &id,
            &json!({"acknowledged": {"by": "Director", "at": past}}),
        )?;
        wait_text(&lab, UA, &id, "Minister")?;
        wait_text(&lab, UA, &id, "Director")?;

        let history = lab.cli(UA).run(["alert", "show", &id, "--history"])?.stdout;
        let items = lab.client(UA).get(&path(&id, "/history"))?.json()["items"].take();
        assert!(
            history.contains("intern as \"Minister\"")
                && history.contains("intern as \"Director\""),
            "{history}"
        );

        for name in ["Wiper", "Minister", "Director"] {
            let item = elements(&items).find(|item| item.to_string().contains(name));
            assert!(
                item.is_some_and(
                    |item| item["token"] == "intern" && !text(item, "at").starts_with("2020")
                ),
                "{items}"
            );
        }
    }

    Ok(())
}

#[test]
fn supplied_name_is_always_shown_with_its_credential() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let bot = token(&lab, UA, "bot --role contributor --tlp green")?;
    let id = bot.publish(&alert(json!({"tlp": "green"})))?.id;

    let comment = json!({"text": "Publish it", "by": "sso:director"});
    bot.post(&path(&id, "/comments"), &comment)?;
    let response = json!({"acknowledged": {"by": "sso:director"}, "note": "Approved"});
    bot.respond(&id, &response)?;
    let forged = json!({"acknowledged": {"by": "Olena", "credential": "sso:director"}});
    bot.json(Method::PUT, &path(&id, "/response"), &forged)?
        .expect_status(422)?;
    wait_text(&lab, LT, &id, "Approved")?;

    let attributed = "bot as \"sso:director\"";
    let thread = lab.cli(LT).run(["alert", "comments", &id])?.stdout;
    assert_eq!(thread.matches(attributed).count(), 2, "{thread}");
    let shown = lab.client(LT).get(&path(&id, ""))?.json();
    assert_eq!(
        shown["responses"]["UA"]["acknowledged"]["credential"],
        "bot"
    );

    let claim = json!({"by": "sso:director"});
    lab.wait_until(30, "the claim", || {
        Ok(bot.post(&path(&id, "/claim"), &claim)?.status == 200)
    })?;
    let renewal = lab.client(UA).post(&path(&id, "/claim"), &claim)?;
    assert!(text(&renewal.expect_status(409)?, "detail").contains(attributed));

    let note = json!({"kind": "note", "title": "By sso:director", "body": "Stand down", "tlp": "green", "audience": ["UA"]});
    bot.publish(&alert(note))?;
    let handover = lab.cli(UA).run(["duty", "handover"])?.stdout;
    assert!(handover.contains("bot: Stand down"), "{handover}");
    assert!(handover.contains(attributed), "{handover}");
    Ok(())
}

#[test]
fn exercise_above_clearance_appears_nonexistent() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    lab.run(UA, "exercise start LANTERN --members LT --until 1h")?;
    lab.wait_until(SECONDS_MAX, "exercise", || {
        Ok(lab
            .client(LT)
            .get("/api/v1/exercises")?
            .text
            .contains("LANTERN"))
    })?;

    let control = "/api/v1/exercises/LANTERN/control";
    let order = json!({"order": "pause"});
    assert!(
        lab.client(LT)
            .post(control, &order)?
            .expect_status(403)?
            .to_string()
            .contains("member UA")
    );

    let uncleared = token(&lab, LT, "low --role operator --tlp clear")?;
    assert!(
        !uncleared
            .post(control, &order)?
            .expect_status(404)?
            .to_string()
            .contains("UA")
    );

    let draft = alert(json!({"tlp": "clear", "exercise": "LANTERN"}));
    uncleared
        .post("/api/v1/alerts/preview", &draft)?
        .expect_status(404)
        .map(drop)
}

#[test]
fn import_cannot_republish_an_alert_to_more_readers() -> anyhow::Result<()> {
    let lab = Lab::first_running(&["UA", "LT", "PL"])?;
    let put = |tlp: &str, audience: Value| {
        let alert = alert(json!({"tlp": tlp, "audience": audience}));
        lab.client(UA)
            .json(Method::PUT, "/api/v1/alerts/by-external-id/event-1", &alert)
    };
    put("red", json!(["LT"]))?.expect_status(201)?;

    for (tlp, audience) in [
        ("red", json!(["LT", "PL"])),
        ("green", Value::Null),
        ("amber", json!(["UA"])),
    ] {
        assert_eq!(put(tlp, audience)?.expect_status(403)?["field"], "audience");
    }

    assert_eq!(lab.client(UA).alert_count()?, 1);
    let is_audited = || {
        Ok(lab
            .cli(UA)
            .run(["audit", "export"])?
            .stdout
            .contains("to=green"))
    };
    lab.wait_until(SECONDS_MAX, "the audit", is_audited)
        .map(drop)
}

#[test]
fn label_rises_in_every_state_on_every_read_path() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let green = token(&lab, LT, "portal --role subscriber --tlp green")?;
    let live = green.follow(Start::Query("from=start"))?;

    let draft = alert(json!({"title": "Informant", "audience": ["LT"]}));
    let publish = || ua.publish(&draft).map(|new| new.id);
    let [cancelled, resolved, first] = [publish()?, publish()?, publish()?];
    for (id, action) in [(&cancelled, "/cancel"), (&resolved, "/resolve")] {
        ua.post(&path(id, action), &json!({"reason": "Wrong label"}))?
            .expect_status(200)?;
    }
    let second = ua.post(&path(&first, "/readdress"), &json!({"audience": ["LT"]}))?;
    let second = text(&second.expect_status(201)?, "id");
    live.wait(SECONDS_MAX, "the copy", |events| {
        events.iter().any(|event| event.subject == second)
    })?;

    let paths = [
        "/api/v1/alerts",
        "/api/v1/alerts?text=Informant",
        "/api/v1/board",
        "/api/ops/collections/alerts/objects/",
    ];
    let read = |path: &str| {
        let response = green.send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())?;
        anyhow::ensure!(response.status == 200, "{path}: {}", response.text);
        Ok(response.text)
    };
    assert!(read(paths[3])?.contains("Informant"));

    for id in [&cancelled, &resolved] {
        let with_text = json!({"tlp": "red", "title": "Other"});
        ua.json(Method::PATCH, &path(id, ""), &with_text)?
            .expect_status(409)?;
        lab.run(UA, &format!("alert update {id} --tlp red"))?;

        let patch = |tlp: &str| ua.json(Method::PATCH, &path(id, ""), &json!({"tlp": tlp}));
        assert_eq!(patch("red")?.expect_status(200)?["changed"], false);
        patch("green")?.expect_status(403)?;
    }
    let output = lab.run(UA, &format!("alert readdress {second} --to UA --tlp red"))?;
    assert!(!output.stderr.contains("vatra erase"), "{output:?}");

    let raised = [
        (&cancelled, "cancelled"),
        (&resolved, "resolved"),
        (&first, "superseded"),
        (&second, "superseded"),
    ];
    for (id, status) in raised {
        lab.wait_until(SECONDS_MAX, "the label", || Ok(!green.has_alert(id)?))?;
        green.get(&path(id, "/history"))?.expect_status(404)?;

        let view = lab.client(LT).alert(id)?;
        assert_eq!(json!([view["tlp"], view["status"]]), json!(["red", status]));
        live.wait(SECONDS_MAX, "the alert to leave", |events| {
            let mut own = events.iter().filter(|event| event.subject == *id);
            own.any(|event| event.kind == "vatra.alert.left")
        })?;
    }
    for path in paths {
        assert!(!read(path)?.contains("Informant"), "{path}");
    }

    let last = ua.publish(&alert(json!({})))?.id;
    let replay = green.follow(Start::Query("from=start"))?;
    replay.wait(SECONDS_MAX, "the last alert", |events| {
        assert!(!format!("{events:?}").contains("Informant"));
        events.iter().any(|event| event.subject == last)
    })?;
    Ok(())
}

#[test]
fn original_that_cannot_rise_is_reported_with_its_remedy() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);
    let unsealed = ua.publish(&alert(json!({"tlp": "clear"})))?.id;

    // A retry must say the same.
    for _ in 0..2 {
        let output = lab.run(UA, &format!("alert readdress {unsealed} --to LT --tlp red"))?;
        assert!(output.stderr.contains("stays readable"), "{output:?}");
        assert!(output.stderr.contains(&format!("vatra erase {unsealed}")));
    }
    assert_eq!(ua.alert(&unsealed)?["tlp"], "green");

    let refusal = ua.json(Method::PATCH, &path(&unsealed, ""), &json!({"tlp": "red"}))?;
    assert!(text(&refusal.expect_status(409)?, "remedy").contains("vatra erase"));

    let bound = token(&lab, UA, "bound --role operator --tlp red --may-address LT")?;
    let wide = ua.publish(&alert(json!({"audience": ["LT", "PL"]})))?.id;
    let narrow = ua.post(&path(&wide, "/readdress"), &json!({"audience": ["LT"]}))?;
    let narrow = text(&narrow.expect_status(201)?, "id");

    let request = json!({"audience": ["LT"], "tlp": "red"});
    let result = bound.post(&path(&narrow, "/readdress"), &request)?;
    assert!(result.expect_status(201)?["still_readable"].is_null());
    assert_eq!(ua.alert(&wide)?["tlp"], "red");
    Ok(())
}

#[test]
fn edit_raises_originals_and_copies_or_names_them() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);
    let publish = |fields: Value| ua.publish(&alert(fields)).map(|new| new.id);
    let readdress = |id: &str, request: Value| -> anyhow::Result<String> {
        let response = ua.post(&path(id, "/readdress"), &request)?;
        Ok(text(&response.expect_status(201)?, "id"))
    };
    let raise = |id: &str| -> anyhow::Result<String> {
        let output = lab.cli(UA).run(["alert", "update", id, "--tlp", "red"])?;
        Ok(output.expect_code(0)?.stderr)
    };

    for edited in 0..3 {
        let first = publish(json!({"audience": ["LT"]}))?;
        let second = readdress(&first, json!({"audience": ["LT", "PL"]}))?;
        let third = readdress(&second, json!({"audience": ["PL"]}))?;
        let versions = [first, second, third];

        assert!(!raise(&versions[edited])?.contains("stays readable"));
        for id in &versions {
            assert_eq!(ua.alert(id)?["tlp"], "red", "edited version {edited}");
        }
    }

    let unsealed = publish(json!({"tlp": "clear"}))?;
    let copy = readdress(&unsealed, json!({"audience": ["LT"]}))?;
    assert!(raise(&copy)?.contains(&format!("vatra erase {unsealed}")));
    assert_eq!(ua.alert(&unsealed)?["tlp"], "green");

    let original = publish(json!({"tlp": "amber", "audience": ["LT"]}))?;
    let released = readdress(&original, json!({"audience": ["LT"], "tlp": "green"}))?;
    assert!(raise(&original)?.contains(&format!("vatra erase {released}")));
    assert_eq!(ua.alert(&released)?["tlp"], "green");
    Ok(())
}

#[test]
fn upsert_raises_copies_or_names_them() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);

    for (released, label) in [("amber", "red"), ("green", "green")] {
        let put = |tlp: &str| {
            let draft = alert(json!({"tlp": tlp, "audience": ["LT"]}));
            ua.json(
                Method::PUT,
                &format!("/api/v1/alerts/by-external-id/{released}"),
                &draft,
            )
        };
        let original = text(&put("amber")?.expect_status(201)?, "id");
        let request = json!({"audience": ["PL"], "tlp": released});
        let copy = ua.post(&path(&original, "/readdress"), &request)?;
        let copy = text(&copy.expect_status(201)?, "id");

        let result = put("red")?.expect_status(200)?;
        assert_eq!(ua.alert(&copy)?["tlp"], label);
        assert_eq!(result["still_readable"][0] == copy, label == "green");
    }
    Ok(())
}

#[test]
fn co_writer_raises_a_copy_beyond_an_erased_one() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let draft = alert(json!({"audience": ["LT"], "writers": ["UA", "LT"]}));

    let mut versions = vec![ua.publish(&draft)?.id];
    for index in 0..2 {
        let request = json!({"audience": ["LT"]});
        let response = ua.post(&path(&versions[index], "/readdress"), &request)?;
        versions.push(text(&response.expect_status(201)?, "id"));
    }
    wait_text(&lab, LT, &versions[2], "Wiper")?;

    lab.cli(UA)
        .run(["erase", &versions[1], "--only-this", "--reason", "Test"])?
        .expect_code(0)?;
    lab.wait_until(SECONDS_MAX, "the erasure", || {
        Ok(lab.client(LT).get(&path(&versions[1], ""))?.status != 200)
    })?;

    lab.client(LT)
        .update(&versions[0], &json!({"tlp": "red"}))?;
    assert_eq!(lab.client(LT).alert(&versions[2])?["tlp"], "red");
    Ok(())
}

#[test]
fn note_gets_no_indicators_and_no_other_readers() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);
    let indicators = json!([{"value": "bank-of-lt.com"}]);
    let put = |kind: &str, indicators: &Value| {
        let draft =
            json!({"kind": kind, "audience": ["UA"], "external_id": "x", "indicators": indicators});
        ua.json(
            Method::PUT,
            "/api/v1/alerts/by-external-id/x",
            &alert(draft),
        )
    };

    assert_eq!(
        put("note", &indicators)?.expect_status(422)?["field"],
        "indicators"
    );
    let note = text(&put("note", &json!([]))?.expect_status(201)?, "id");
    let before = ua.alert(&note)?;

    put("threat", &indicators)?.expect_status(422)?;
    ua.json(
        Method::PATCH,
        &path(&note, ""),
        &json!({"indicators": {"add": indicators}}),
    )?
    .expect_status(422)?;
    for audience in ["@federation", "LT", "UA"] {
        ua.post(&path(&note, "/readdress"), &json!({"audience": [audience]}))?
            .expect_status(422)?;
    }

    assert_eq!(ua.alert(&note)?, before);
    Ok(())
}
