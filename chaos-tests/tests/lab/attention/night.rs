//! One night at the desk of a federation of 13 members, in which nobody is paged except as the manual's table says.

use std::collections::BTreeSet;

use super::paging::{Gateway, now};
use super::*;

const MEMBERS: [&str; 13] = [
    "LT", "UA", "PL", "EE", "LV", "DE", "FR", "NL", "SE", "DK", "IT", "GB", "CA",
];
const DESK: usize = 0;
const SENDER: usize = 1;

/// Writes message `number` of a storm warning, which differs from the first only in its identity and its expiry.
fn warning(lab: &Lab, number: u64, issued_ms: u64) -> Result<String> {
    let time = |ms: u64| format!("{:.19}-00:00", vatra_protocol::WallMs(ms).to_string());
    let sent = |number: u64| time(issued_ms + number * 1000);
    let (kind, references) = match number {
        0 => ("Alert", String::new()),
        _ => (
            "Update",
            format!(
                "<references>met@example.org,w{},{}</references>",
                number - 1,
                sent(number - 1)
            ),
        ),
    };

    let message = format!(
        "<alert xmlns='urn:oasis:names:tc:emergency:cap:1.2'><identifier>w{number}</identifier>\
         <sender>met@example.org</sender><sent>{}</sent><status>Actual</status><msgType>{kind}</msgType>\
         <scope>Public</scope>{references}<info><category>Met</category><event>Storm</event>\
         <urgency>Immediate</urgency><severity>Severe</severity><certainty>Likely</certainty><expires>{}</expires>\
         <headline>Storm warning</headline><instruction>Stay indoors.</instruction></info></alert>",
        sent(number),
        time(issued_ms + (number + 2) * 3_600_000),
    );
    lab.write(&format!("warning-{number:02}.cap"), &message)
}

/// Waits until all nodes have the same entries. Their digests differ, because only the desk can read its notes.
fn wait_replicated(lab: &Lab) -> Result<()> {
    lab.wait_replicated(&Vec::from_iter(0..lab.len()), SECONDS_MAX)
}

#[test]
fn night_with_13_members_pages_as_the_table_says() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&MEMBERS))?;
    let desk = &lab.client(DESK).clone();
    let sender = &lab.client(SENDER).clone();
    let phone = json!({"name": "Desk", "phones": [{"number": "+380 44 555 0100"}]});
    sender
        .post("/api/v1/contacts", &phone)?
        .expect_status(201)?;

    let mut gateway = Gateway::add(&lab, DESK, "--escalate-after 2s")?;
    let backup = lab.dir().join("desk.age").display().to_string();
    lab.json(DESK, &format!("node backup --to {backup}"))?;

    // A warning pages until it is acknowledged, and its reissues do not.
    let issued_ms = now().0 - 600_000;
    lab.json(
        SENDER,
        &format!("alert import {}", warning(&lab, 0, issued_ms)?),
    )?;
    gateway.wait_for(&lab, "escalated", "Storm warning")?;
    let storm = text(&wait_for(&lab, desk, &["new"])?[0], "code");
    lab.json(DESK, &format!("alert ack {storm}"))?;
    gateway.wait_until_quiet(&lab)?;
    for number in 1..=50 {
        lab.json(
            SENDER,
            &format!("alert import {}", warning(&lab, number, issued_ms)?),
        )?;
    }

    // Together, they have extended it by two days, which is one quiet item.
    lab.wait_converged(&[DESK, SENDER], SECONDS_MAX)?;
    assert_eq!(wait_for(&lab, desk, &["rescheduled"])?[0]["urgent"], false);
    lab.json(DESK, &format!("alert ack {storm}"))?;

    // A question pages until the reply. The end of the incident closes its request, and wakes nobody.
    let wiper = sender.publish(&alert("Wiper", "green"))?.id;
    gateway.wait_for(&lab, "opened", "Wiper")?;
    acknowledge(desk, &wiper)?;
    gateway.wait_until_quiet(&lab)?;
    comment(
        sender,
        &wiper,
        json!({"text": "Do you see it?", "to": "LT"}),
    )?;
    gateway.wait_for(&lab, "escalated", "Do you see it?")?;
    comment(desk, &wiper, json!({"text": "No.", "to": "UA"}))?;
    gateway.wait_until_quiet(&lab)?;

    comment(desk, &wiper, json!({"text": "Which firmware?", "to": "UA"}))?;
    lab.wait_converged(&[DESK, SENDER], SECONDS_MAX)?;
    comment(sender, &wiper, json!({"text": "Version 4.2.", "to": "LT"}))?;
    gateway.wait_for(&lab, "opened", "Version 4.2.")?;
    sender.respond(&wiper, &json!({"assistance": "requested"}))?;
    gateway.wait_for(&lab, "escalated", "UA requests assistance")?;
    sender
        .post(&format!("/api/v1/alerts/{wiper}/resolve"), &json!({}))?
        .expect_status(200)?;
    wait_for(&lab, desk, &["ended"])?;
    acknowledge(desk, &wiper)?;
    gateway.wait_until_quiet(&lab)?;

    // A cancellation escalates.
    let dam = sender.publish(&alert("Dam", "green"))?.id;
    gateway.wait_for(&lab, "opened", "Dam")?;
    acknowledge(desk, &dam)?;
    gateway.wait_until_quiet(&lab)?;
    sender
        .post(&format!("/api/v1/alerts/{dam}/cancel"), &json!({}))?
        .expect_status(200)?;
    gateway.wait_for(&lab, "escalated", "Alert cancelled")?;
    acknowledge(desk, &dam)?;
    gateway.wait_until_quiet(&lab)?;
    wait_replicated(&lab)?;

    // An isolation with three alerts is one item, which the calls close.
    desk.cut(json!("all"), 600, "test")?;
    lab.wait_until(SECONDS_MAX, "the isolation", || {
        Ok(items(desk, "on-call")?
            .iter()
            .filter(|call| call["unreachable"] == true)
            .count()
            == 12)
    })?;
    for title in ["Grid", "Water", "Rail"] {
        desk.publish(&alert(title, "green"))?;
    }

    let isolation = wait_for(&lab, desk, &["isolated"])?.remove(0);
    assert_eq!(isolation["calls"].as_array().map(Vec::len), Some(3 * 12));
    assert!(
        lab.cli(DESK)
            .run(["duty"])?
            .stdout
            .contains("Call UA on +380 44 555 0100 (Desk) about")
    );
    gateway.wait_for(&lab, "escalated", "Call UA about")?;
    for member in &MEMBERS[1..] {
        lab.json(DESK, &format!("duty note Called --reached {member}"))?;
    }
    wait_for(&lab, desk, &[])?;
    gateway.wait_until_quiet(&lab)?;
    desk.heal()?;
    wait_replicated(&lab)?;

    // The backup is older than all of this. An alert that is new afterwards shows that the pager works again.
    lab.node_mut(DESK).stop()?;
    fs::remove_dir_all(lab.node(DESK).dir().join("store"))?;
    lab.json(DESK, &format!("node restore --from {backup}"))?;
    lab.start(DESK)?;
    wait_replicated(&lab)?;
    sender.publish(&alert("Morning", "green"))?;
    gateway.wait_for(&lab, "escalated", "Morning")?;

    let mut pages = BTreeSet::new();
    let mut woken = Vec::new();
    for event in &gateway.events {
        let item = &event["data"]["item"];
        if event["data"]["action"] == "closed" {
            pages.remove(&text(event, "subject"));
        } else if pages.insert(text(event, "subject")) {
            woken.push(format!("{} {}", text(item, "kind"), text(item, "title")));
        }
        assert!(
            event["data"]["action"] != "escalated" || item["kind"] != "answer",
            "{event}"
        );
    }

    let expected = [
        "new Storm warning",
        "new Wiper",
        "question Wiper",
        "answer Wiper",
        "assistance Wiper",
        "new Dam",
        "ended Dam",
        "isolated ",
        "new Morning",
    ];
    assert_eq!(woken, expected);

    for reason in [
        "Acknowledged",
        "Answered",
        "The alert was resolved",
        "The desk knows of the isolation",
    ] {
        gateway.wait_for(&lab, "closed", reason)?;
    }
    Ok(())
}
