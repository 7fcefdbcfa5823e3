//! Paging without a browser: through a real ntfy server, and in the format of PagerDuty.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::UNIX_EPOCH;

use anyhow::Context;
use chaos_tests::clients::tools_dir;
use chaos_tests::prerequisites::has_file;
use vatra_protocol::WallMs;

use super::*;
use crate::sources::server::Server;

struct Ntfy {
    process: Child,
    address: SocketAddr,
}

impl Ntfy {
    /// Starts a server, or returns `None` if it is not installed.
    fn start(lab: &Lab) -> Result<Option<Ntfy>> {
        let Some(program) = tools_dir()
            .map(|dir| dir.join("ntfy"))
            .filter(|path| has_file(path))
        else {
            return Ok(None);
        };

        let address = lab.spare_address()?;
        let process = Command::new(program)
            .args([
                "serve",
                "--listen-http",
                &address.to_string(),
                "--visitor-request-limit-exempt-hosts",
                "127.0.0.1",
            ])
            // With its default cache in memory, ntfy responds with status 500 if a poll coincides with a new message.
            .arg("--cache-file")
            .arg(lab.dir().join("ntfy.db"))
            .stderr(Stdio::null())
            .spawn()?;

        let ntfy = Ntfy { process, address };
        lab.wait_until(SECONDS_MAX, "ntfy", || Ok(ntfy.pages("desk", "").is_ok()))?;
        Ok(Some(ntfy))
    }

    /// Returns the messages of `topic` whose title contains `part`.
    fn pages(&self, topic: &str, part: &str) -> Result<Vec<Value>> {
        let response = Client::new(self.address, "none").get(&format!("/{topic}/json?poll=1"))?;
        anyhow::ensure!(response.status == 200, "ntfy: {}", response.text);

        let mut pages: Vec<Value> = response
            .text
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<_, _>>()?;
        pages.retain(|page| text(page, "title").contains(part));
        Ok(pages)
    }

    /// Waits for a message of `topic` whose title contains `part`, and returns all such messages.
    fn wait_for(&self, lab: &Lab, topic: &str, part: &str) -> Result<Vec<Value>> {
        let mut pages = Vec::new();
        lab.wait_until(90, &format!("{part:?} on {topic}"), || {
            pages = self.pages(topic, part)?;
            Ok(!pages.is_empty())
        })?;

        Ok(pages)
    }
}

impl Drop for Ntfy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A receiver of the attention events of one pager.
pub(super) struct Gateway {
    server: Server,
    pub(super) events: Vec<Value>,
}

impl Gateway {
    /// Adds the pager `pager` at `node`, with further `options`.
    pub(super) fn add(lab: &Lab, node: usize, options: &str) -> Result<Gateway> {
        Gateway::add_for(Server::start()?, lab, node, options)
    }

    fn add_for(server: Server, lab: &Lab, node: usize, options: &str) -> Result<Gateway> {
        server.put("/page", "");

        let url = &server.url;
        let add = format!(
            "sink add webhook pager --attention urgent --url {url}/page --allow-private {options}"
        );
        lab.wait_until(SECONDS_MAX, "the sink", || {
            lab.json(node, &add).map(|_| true)
        })?;
        Ok(Gateway {
            server,
            events: Vec::new(),
        })
    }

    /// Waits for an event with this `action` whose message contains `part`, and returns its data.
    pub(super) fn wait_for(&mut self, lab: &Lab, action: &str, part: &str) -> Result<Value> {
        let is_wanted = |event: &Value| {
            event["data"]["action"] == action && text(&event["data"], "message").contains(part)
        };
        self.wait(lab, &format!("{action} {part}"), |events| {
            events.iter().any(is_wanted)
        })?;

        let event = self.events.iter().rfind(|event| is_wanted(event));
        Ok(event.context("no such event")?["data"].clone())
    }

    fn discard_events(&mut self) {
        self.server.take_requests();
        self.events.clear();
    }

    /// Waits until the last event of every page is its closing.
    pub(super) fn wait_until_quiet(&mut self, lab: &Lab) -> Result<()> {
        self.wait(lab, "closed pages", |events| {
            let last = events
                .iter()
                .map(|event| (text(event, "subject"), &event["data"]["action"]));
            BTreeMap::from_iter(last)
                .values()
                .all(|action| **action == "closed")
        })
    }

    fn wait(&mut self, lab: &Lab, what: &str, is_done: impl Fn(&[Value]) -> bool) -> Result<()> {
        let waited = lab.wait_until(SECONDS_MAX, what, || {
            self.events.extend(
                self.server
                    .take_requests()
                    .into_iter()
                    .map(|request| request.body),
            );
            Ok(is_done(&self.events))
        });

        let headlines = Vec::from_iter(
            self.events
                .iter()
                .map(|event| text(&event["data"], "headline")),
        );
        waited
            .map(drop)
            .map_err(|error| error.context(format!("received {headlines:#?}")))
    }
}

pub(crate) fn now() -> WallMs {
    let elapsed = UNIX_EPOCH.elapsed().unwrap_or_default();
    WallMs(elapsed.as_millis().try_into().unwrap_or_default())
}

#[test]
fn primary_and_then_backup_are_paged_at_a_partitioned_site() -> Result<()> {
    let SiteLab { mut lab, size, .. } = SiteLab::start(2)?;
    let Some(ntfy) = Ntfy::start(&lab)? else {
        return Ok(());
    };

    let events = ["Olena", "Backup: Taras"].map(|summary| format!("BEGIN:VEVENT\nUID:{summary}\nSUMMARY:{summary}\nDTSTART;TZID=Europe/Kyiv:20260105T080000\nDURATION:P7D\nRRULE:FREQ=WEEKLY\nEND:VEVENT\n"));
    let rota = lab.write(
        "rota.ics",
        &format!(
            "BEGIN:VCALENDAR\nVERSION:2.0\n{}END:VCALENDAR\n",
            events.concat()
        ),
    )?;
    let desk = text(&lab.json(0, "contact add --name Desk")?, "id");
    for name in ["Olena", "Taras"] {
        lab.json(0, &format!("contact add --name {name}"))?;
    }
    lab.json(0, &format!("contact import-rota {desk} {rota}"))?;

    let recipients = lab.write("recipients", "Olena = olena\nTaras = taras")?;
    lab.json(0, &format!(
            "sink add webhook pager --preset ntfy --url http://{}/desk --allow-private --escalate-after 10s --recipients-file {recipients}",
            ntfy.address
        ))?;
    assert_eq!(lab.json(0, "sink test pager")?[1]["person"], "Taras");
    ntfy.wait_for(&lab, "taras", "TEST")?;

    let instruction = "Негайно виїжджайте. ".repeat(300);
    let id = lab
        .client(size)
        .publish(&with(
            alert("Прорив дамби", "green"),
            json!({"instruction": instruction}),
        ))?
        .id;
    lab.wait_converged(&[0, 1, size], SECONDS_MAX)?;
    let code = text(&lab.client(0).alert(&id)?, "code");
    lab.node_mut(size).kill()?;

    let first = ntfy.wait_for(&lab, "olena", &code)?.remove(0);
    assert!(
        text(&first, "message").starts_with(&format!("TLP:GREEN SEVERE {code}"))
            && first["priority"] == 5
            && text(&first, "click").ends_with(&format!("/#/alert/{id}")),
        "{first}"
    );

    // The node that has paged fails, which leaves the other one without a quorum.
    let paging = usize::from(lab.json(0, "sink list")?[0]["sink"]["delivered_by"] != "ua-1");
    lab.node_mut(paging).kill()?;
    let second = ntfy.wait_for(&lab, "taras", &code)?.remove(0);
    assert!(
        second["time"].as_u64() >= first["time"].as_u64().map(|time| time + 8),
        "{first} {second}"
    );

    acknowledge(lab.client(1 - paging), &id)?;
    for topic in ["olena", "taras"] {
        ntfy.wait_for(&lab, topic, &format!("CLOSED {code}"))?;
    }

    // The isolation reaches the backup one interval after the primary, so a further page about the alert would have too.
    ntfy.wait_for(&lab, "taras", "No other member is reachable")?;
    assert!(
        ntfy.wait_for(&lab, "taras", &code)?
            .last()
            .is_some_and(|page| page["priority"] == 2)
    );
    Ok(())
}

#[test]
fn restricted_alert_pages_without_content_and_a_failure_is_reported() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let server = Server::start()?;
    let key = lab.write("key", "0123456789abcdef0123456789abcdef")?;
    let add = format!(
        "sink add webhook pager --preset pagerduty --url {}/v2/enqueue --allow-private --secret-file {key}",
        server.url
    );
    lab.wait_until(SECONDS_MAX, "the sink", || lab.json(UA, &add).map(|_| true))?;

    let id = lab
        .client(LT)
        .publish(&with(
            alert("MARKER", "amber"),
            json!({"instruction": "MARKER"}),
        ))?
        .id;
    wait_for(&lab, ua, &["page_failed", "new"])?;
    lab.cli(UA).run(["sink", "test", "pager"])?.expect_code(1)?;
    server.respond("/v2/enqueue", 202, "{}");
    wait_for(&lab, ua, &["new"])?;
    acknowledge(ua, &id)?;

    let mut events = Vec::new();
    lab.wait_until(SECONDS_MAX, "the resolution", || {
        events.extend(
            server
                .take_requests()
                .into_iter()
                .filter(|it| it.status == 202)
                .map(|it| it.body),
        );
        Ok(events.len() == 2)
    })?;

    let summary = format!(
        "TLP:AMBER URGENT {} Open the console",
        text(&ua.alert(&id)?, "code")
    );
    let trigger = json!({
        "routing_key": "0123456789abcdef0123456789abcdef", "event_action": "trigger",
        "dedup_key": events[1]["dedup_key"],
        "links": [{"href": format!("{}/#/board", ua.url()), "text": "Open in Vatra"}],
        "payload": {"summary": summary, "source": "ua-1", "severity": "critical"},
    });
    assert_eq!(events[0], trigger);
    assert_eq!(events[1]["event_action"], "resolve");
    Ok(())
}

#[test]
fn added_contact_does_not_redirect_a_page() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let server = Server::start()?;
    server.put("/sms", "");

    // The last contact claims the e-mail address by which the shift names the officer.
    let emails = json!([{"address": "olena@cert.example"}]);
    let hour_ms = 3_600_000;
    let now_ms = now().0;
    let shift = json!({
        "id": "a", "person": "olena@cert.example", "from": WallMs(now_ms - hour_ms), "to": WallMs(now_ms + hour_ms),
    });
    for contact in [
        json!({"name": "Olena", "tlp": "green", "emails": emails}),
        json!({"name": "Desk", "tlp": "green", "shifts": [shift]}),
        json!({"name": "Taras", "tlp": "clear", "emails": emails, "phones": [{"number": "+15550199"}]}),
    ] {
        lab.client(UA)
            .json(Method::POST, "/api/v1/contacts", &contact)?
            .expect_status(201)?;
    }

    let recipients = lab.write("recipients", "Olena = +15550101\nTaras = +15550102")?;
    let add = format!(
        "sink add webhook sms --attention urgent --url {}/sms --allow-private --recipients-file {recipients}",
        server.url
    );
    lab.wait_until(SECONDS_MAX, "the sink", || lab.json(UA, &add).map(|_| true))?;
    lab.wait_until(SECONDS_MAX, "a test page", || {
        lab.json(UA, "sink test sms").map(|_| true)
    })?;

    let pages = server.take_requests();
    assert_eq!(pages[0].body["data"]["address"], "+15550101");
    assert_eq!(pages[0].body["data"]["person"], json!({"name": "Olena"}));
    for page in pages {
        let body = page.body.to_string();
        assert!(
            !body.contains("+15550199") && !body.contains("Taras"),
            "{body}"
        );
    }
    Ok(())
}

#[test]
fn absence_in_one_calendar_keeps_its_person_off_call_in_every_contact() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let add = |name: &str| {
        anyhow::Ok(text(
            &lab.json(UA, &format!("contact add --name {name}"))?,
            "id",
        ))
    };
    let (desk, leave) = (add("Desk")?, add("Personnel")?);
    add("Olena")?;
    add("Taras")?;

    let start = WallMs(now().0 - 3_600_000).to_string()[..19].replace(['-', ':'], "");
    let import = |contact: &str, title: &str| {
        let calendar = format!(
            "BEGIN:VCALENDAR\nBEGIN:VEVENT\nSUMMARY:{title}\nDTSTART:{start}Z\nDURATION:P1D\nEND:VEVENT\nEND:VCALENDAR\n"
        );
        let path = lab.write("rota.ics", &calendar)?;
        lab.json(UA, &format!("contact import-rota {contact} {path}"))?;
        anyhow::Ok(items(lab.client(UA), "on-call")?[0]["people"][0]["name"].clone())
    };

    assert_eq!(import(&desk, "Olena")?, "Olena");
    assert_eq!(import(&leave, "Olena vacation")?, Value::Null);
    assert_eq!(import(&desk, "Olena")?, Value::Null);

    // The note that remembers the absence is no news for the desk.
    assert!(!lab.json(UA, "duty")?.to_string().contains("absences_of"));

    import(&leave, "Taras vacation")?;
    assert_eq!(import(&desk, "Olena")?, "Olena");
    Ok(())
}

#[test]
fn rota_pages_the_contact_that_it_named_whatever_happens_to_the_roster() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let ua = lab.client(UA);
    let add = |name: &str| {
        anyhow::Ok(text(
            &lab.json(UA, &format!("contact add --name {name}"))?,
            "id",
        ))
    };
    let desk = add("Desk")?;
    let olena = add("Olena")?;
    add("Taras")?;

    let day = |days: u64| WallMs(now().0 / 60_000 * 60_000 - 3_600_000 + days * 86_400_000);
    let mut calendar = "BEGIN:VCALENDAR\n".to_owned();
    for (days, title) in (0..).zip([
        "OLENA On-Call (GoAlert: Desk)",
        "Canceled: Olena",
        "Ivan On-Call (GoAlert: Desk)",
    ]) {
        let start = day(days).to_string()[..19].replace(['-', ':'], "");
        calendar += &format!(
            "BEGIN:VEVENT\nUID:{days}\nSUMMARY:{title}\nDTSTART:{start}Z\nDURATION:P1D\nEND:VEVENT\n"
        );
    }
    let path = lab.write("rota.ics", &(calendar + "END:VCALENDAR\n"))?;
    let rota = lab.json(UA, &format!("contact import-rota {desk} {path}"))?;
    assert_eq!(
        json!([rota["shifts"][0]["person"], rota["shifts"][1]]),
        json!(["Olena", null])
    );
    assert_eq!(rota["gaps"][0], items(ua, "on-call")?[0]["gap"]);
    assert_eq!(
        rota["patterns"][0]["pattern"],
        "NAME On-Call (GoAlert: Desk)"
    );
    assert_eq!(rota["patterns"][1]["read_as"], "cancelled");
    assert!(
        rota["warnings"][0]
            .to_string()
            .contains("names no active contact"),
        "{rota}"
    );

    let preview = lab
        .cli(UA)
        .run(["contact", "import-rota", &desk, &path, "--dry-run"])?;
    assert!(
        preview.stdout.contains("Canceled: NAME") && preview.stderr.contains("warning: line 14"),
        "{preview:?}"
    );

    // Neither an unknown word nor another schedule changes who is on call.
    let other =
        std::fs::read_to_string(&path)?.replace("OLENA On-Call (GoAlert: Desk)", "Taras dyżur");
    let other = lab.write("other.ics", &other)?;
    let meaning = ["--title", "NAME dyżur=backup"];
    for (options, remedy) in [
        (&[][..], "--title \"NAME dyżur="),
        (&meaning[..], "--replace"),
    ] {
        let command = ["contact", "import-rota", &desk, &other];
        let refusal = lab
            .cli(UA)
            .run(command.iter().chain(options))?
            .expect_code(1)?;
        assert!(refusal.stderr.contains(remedy), "{refusal:?}");
    }

    let recipients = lab.write("recipients", "\nOlena = olena\nIvan = ivan")?;
    let refused = lab.cli(UA).run(
        format!("sink add webhook pager --preset ntfy --url https://ntfy.example/duty --recipients-file {recipients}").split(' '),
    )?;
    assert!(
        refused.stderr.contains("line 3") && refused.stderr.contains("not an active contact"),
        "{refused:?}"
    );

    lab.write("recipients", "Olena = olena")?;
    let gateway = Gateway::add(&lab, UA, &format!("--recipients-file {recipients}"))?;
    let paged = || {
        lab.wait_until(SECONDS_MAX, "a test page", || {
            lab.json(UA, "sink test pager").map(|_| true)
        })?;
        anyhow::Ok(gateway.server.take_requests()[0].body["data"]["address"].clone())
    };

    lab.json(UA, &format!("contact update {olena} --name Olena-Maria"))?;
    add("Olena")?;
    assert_eq!(paged()?, "olena");

    let swap = json!({"id": "swap", "person": "taras", "from": day(0), "to": day(4)});
    ua.json(
        Method::PATCH,
        &format!("/api/v1/contacts/{desk}"),
        &json!({"shifts": {"add": [swap]}}),
    )?
    .expect_status(200)?;
    assert_eq!(
        items(ua, "on-call")?[0]["people"].as_array().map(Vec::len),
        Some(1)
    );
    assert_eq!(paged()?, Value::Null);
    assert_eq!(
        wait_for(&lab, ua, &["no_pager_address"])?[0]["text"],
        "Taras"
    );
    Ok(())
}

#[test]
fn restart_continues_a_page_and_restore_holds_it_until_the_acknowledgement_arrives() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut gateway = Gateway::add(&lab, LT, "--escalate-after 1s")?;
    let old = lab.client(UA).publish(&alert("Dam", "green"))?.id;
    gateway.wait_for(&lab, "escalated", "Dam")?;
    let backup = lab.dir().join("lt.age").display().to_string();
    lab.json(LT, &format!("node backup --to {backup}"))?;

    lab.node_mut(UA).stop()?;
    lab.node_mut(LT).stop()?;
    gateway.discard_events();
    lab.start(LT)?;
    gateway.wait_for(&lab, "escalated", "Dam")?;
    assert_eq!(gateway.events[0]["data"]["action"], "escalated");

    lab.start(UA)?;
    acknowledge(lab.client(LT), &old)?;
    gateway.wait_until_quiet(&lab)?;
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;

    // The backup has the alert and its open page, and only the absent peer has the acknowledgement.
    lab.node_mut(UA).stop()?;
    lab.node_mut(LT).stop()?;
    fs::remove_dir_all(lab.node(LT).dir().join("store"))?;
    lab.json(LT, &format!("node restore --from {backup}"))?;
    gateway.discard_events();
    lab.start(LT)?;

    let path = "/api/v1/alerts/by-external-id/sensor";
    let alarm = alert("Sensor", "green");
    let response = lab.client(LT).json(Method::PUT, path, &alarm)?;
    let new = text(&response.expect_status(201)?, "id");
    gateway.wait_for(&lab, "opened", "Sensor")?;
    lab.json(LT, &format!("alert resolve {new}"))?;
    gateway.wait_for(&lab, "closed", "")?;

    lab.start(UA)?;
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    lab.client(UA).publish(&alert("Grid", "green"))?;
    gateway.wait_for(&lab, "opened", "Grid")?;
    for event in &gateway.events {
        assert_ne!(event["data"]["item"]["title"], "Dam", "{event}");
    }
    Ok(())
}

#[test]
fn pager_that_cannot_start_keeps_its_open_pages() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let authorities = lab.dir().join("authorities.pem");
    let server = Server::start_with_tls(&authorities)?;
    let restart_with = |lab: &mut Lab, authorities: &str| {
        let node = lab.node_mut(LT);
        node.stop()?;
        node.set_environment("SSL_CERT_FILE", authorities);
        node.set_environment("SSL_CERT_DIR", "");
        lab.start(LT)
    };
    let wait_until_failing = |lab: &Lab, expected: bool| {
        lab.wait_until(SECONDS_MAX, "the status of the pager", || {
            let list = lab.client(LT).read("/api/v1/subscriptions")?;
            Ok(list["items"][0]["sink"]["failing"].is_object() == expected)
        })
    };

    let authorities = authorities.display().to_string();
    restart_with(&mut lab, &authorities)?;
    let mut gateway = Gateway::add_for(server, &lab, LT, "--escalate-after 1h")?;
    let id = lab.client(UA).publish(&alert("Dam", "green"))?.id;
    gateway.wait_for(&lab, "opened", "Dam")?;

    restart_with(&mut lab, "/dev/null")?;
    wait_until_failing(&lab, true)?;
    acknowledge(lab.client(LT), &id)?;

    restart_with(&mut lab, &authorities)?;
    gateway.wait_until_quiet(&lab)?;
    wait_until_failing(&lab, false)?;
    Ok(())
}

#[test]
fn page_continues_if_its_alert_is_cancelled_before_anybody_reacts() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut gateway = Gateway::add(
        &lab,
        LT,
        "--escalate-after 2s --console-url https://vatra.cert.example/",
    )?;
    let id = lab.client(UA).publish(&alert("Dam", "green"))?.id;
    let page = gateway.wait_for(&lab, "opened", "Dam")?;
    assert_eq!(
        page["link"],
        format!("https://vatra.cert.example/#/alert/{id}")
    );

    lab.json(UA, &format!("alert cancel {id}"))?;
    gateway.wait_for(&lab, "escalated", "since cancelled")?;
    acknowledge(lab.client(LT), &id)?;
    gateway.wait_until_quiet(&lab)?;

    gateway.wait_for(&lab, "closed", "Acknowledged\n> by admin as \"desk\"")?;

    let id = lab.client(UA).publish(&alert("Rail", "green"))?.id;
    gateway.wait_for(&lab, "opened", "Rail")?;
    lab.json(UA, &format!("alert resolve {id}"))?;
    gateway.wait_for(&lab, "closed", "The alert was resolved")?;

    // The label that counts is the one at the closing, and not the one with which the page was opened.
    let sealed = with(alert("Port", "green"), json!({"audience": ["UA", "LT"]}));
    let id = lab.client(UA).publish(&sealed)?.id;
    let code = text(&lab.client(UA).alert(&id)?, "code");
    gateway.wait_for(&lab, "opened", &code)?;
    lab.client(UA).update(&id, &json!({"tlp": "amber"}))?;
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    acknowledge(lab.client(LT), &id)?;
    let closing = gateway.wait_for(&lab, "closed", "No longer waits")?;
    assert!(!closing.to_string().contains("desk"), "{closing}");

    let id = lab.client(UA).publish(&alert("Grid", "green"))?.id;
    gateway.wait_for(&lab, "opened", "Grid")?;
    lab.json(UA, &format!("erase {id} --reason mistake"))?;
    assert_eq!(
        gateway.wait_for(&lab, "closed", "WITHDRAWN")?["urgent"],
        true
    );
    Ok(())
}

#[test]
fn closing_page_says_what_has_ended_its_cause() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let mut gateway = Gateway::add(&lab, LT, "--escalate-after 1h")?;

    for (title, reason) in [("Dam", "has expired"), ("Grid", "was resolved")] {
        let id = ua.publish(&alert(title, "green"))?.id;
        gateway.wait_for(&lab, "opened", title)?;

        let patch = match title {
            "Dam" => json!({"expires": vatra_runtime::clock::wall().plus(2_000)}),
            _ => json!({"status": "resolved"}),
        };
        ua.update(&id, &patch)?;
        gateway.wait_for(&lab, "closed", reason)?;
    }

    Ok(())
}
