//! Paging without a browser: through a real ntfy server, and in the format of PagerDuty.

use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::UNIX_EPOCH;

use chaos_tests::clients::tools_dir;
use chaos_tests::prerequisites::has_file;
use vatra_model::WallMs;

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

        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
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

fn write(lab: &Lab, name: &str, content: &str) -> Result<String> {
    let path = lab.dir().join(name);
    fs::write(&path, content)?;
    Ok(path.display().to_string())
}

#[test]
fn primary_and_then_backup_are_paged_at_a_partitioned_site() -> Result<()> {
    let SiteLab { mut lab, size, .. } = SiteLab::start(2)?;
    let Some(ntfy) = Ntfy::start(&lab)? else {
        return Ok(());
    };

    let events = ["Olena", "Backup: Taras"].map(|summary| format!("BEGIN:VEVENT\nUID:{summary}\nSUMMARY:{summary}\nDTSTART;TZID=Europe/Kyiv:20260105T080000\nDURATION:P7D\nRRULE:FREQ=WEEKLY\nEND:VEVENT\n"));
    let rota = write(
        &lab,
        "rota.ics",
        &format!(
            "BEGIN:VCALENDAR\nVERSION:2.0\n{}END:VCALENDAR\n",
            events.concat()
        ),
    )?;
    let desk = text(&vatra(&lab, 0, "contact add --name Desk")?, "id");
    vatra(&lab, 0, &format!("contact import-rota {desk} {rota}"))?;

    let recipients = write(&lab, "recipients", "Olena = olena\nTaras = taras")?;
    vatra(
        &lab,
        0,
        &format!(
            "sink add webhook pager --preset ntfy --url http://{}/desk --allow-private --escalate-after 10s --recipients-file {recipients}",
            ntfy.address
        ),
    )?;
    assert_eq!(vatra(&lab, 0, "sink test pager")?[1]["person"], "Taras");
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
            && first["priority"] == 5,
        "{first}"
    );

    // The node that has paged fails, which leaves the other one without a quorum.
    let paging = usize::from(vatra(&lab, 0, "sink list")?[0]["sink"]["delivered_by"] != "ua-1");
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
    let key = write(&lab, "key", "0123456789abcdef0123456789abcdef")?;
    let add = format!(
        "sink add webhook pager --preset pagerduty --url {}/v2/enqueue --allow-private --secret-file {key}",
        server.url
    );
    lab.wait_until(SECONDS_MAX, "the sink", || {
        vatra(&lab, UA, &add).map(|_| true)
    })?;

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
    let now_ms = u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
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

    let recipients = write(&lab, "recipients", "Olena = +15550101\nTaras = +15550102")?;
    let add = format!(
        "sink add webhook sms --attention urgent --url {}/sms --allow-private --recipients-file {recipients}",
        server.url
    );
    lab.wait_until(SECONDS_MAX, "the sink", || {
        vatra(&lab, UA, &add).map(|_| true)
    })?;
    lab.wait_until(SECONDS_MAX, "a test page", || {
        vatra(&lab, UA, "sink test sms").map(|_| true)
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
