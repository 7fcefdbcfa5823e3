//! The mirrors of both clients, `vatra mirror`, and the reset with which a named mirror restores its copy.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use anyhow::{Context, Result};
use chaos_tests::clients::{run, source_path};
use chaos_tests::lab::{Client, elements, text};
use chaos_tests::prerequisites::has_programs;
use serde_json::{Value, json};
use vatra_client::types::{Filters, StreamParameters, SubscriptionName};
use vatra_protocol::WallMs;

use crate::site_lab::{SECONDS_MAX, SiteLab, alert};
use crate::subscriber_state::wait;

/// A program with the interface of `vatra mirror`. Its name is also that of its file and its subscription.
struct Service {
    name: &'static str,
    program: Vec<PathBuf>,
    file: PathBuf,
    client: Client,
}

/// A running [`Service`], which is killed when it is dropped.
struct Running {
    child: Child,
    lines: Receiver<String>,
}

impl Service {
    /// Returns the Rust mirror and the Python mirror, with a token that is cleared for amber.
    fn both(site: &SiteLab) -> Result<Vec<Service>> {
        let client = site.token(0, "service", "subscriber", "amber")?;
        let service = |name, program| Service {
            name,
            program,
            file: site.lab.dir().join(name),
            client: client.clone(),
        };

        let rust = vec![site.lab.binary().to_owned(), "mirror".into()];
        let mut services = vec![service("rust", rust)];
        if has_programs(&["python3"]) {
            let script = source_path("clients/mirror_lines.py");
            let python = vec!["python3".into(), "-B".into(), script];
            services.push(service("python", python));
        }
        Ok(services)
    }

    fn command(&self, filter: &str) -> Command {
        let mut command = Command::new(&self.program[0]);
        command.args(&self.program[1..]).arg(&self.file);
        command.args(["--name", self.name, "--filter", filter]);
        command.env("VATRA_API", format!("{0},{0}", self.client.url()));
        command.env("VATRA_TOKEN", self.client.token());
        command
    }

    /// Runs the service until it has caught up, and returns the titles or names that its reader then has.
    fn catch_up(&self, filter: &str) -> Result<Vec<String>> {
        let mut copy = BTreeMap::new();
        for line in run(self.command(filter).arg("--once"))?.lines() {
            let line: Value = serde_json::from_str(line)?;
            if line["op"] == "put" {
                let title = text(&line["data"], "title") + &text(&line["data"], "name");
                copy.insert(text(&line, "id"), title);
            } else if line["op"] == "delete" {
                copy.remove(&text(&line, "id"));
            }
        }

        let mut titles = Vec::from_iter(copy.into_values());
        titles.sort();
        Ok(titles)
    }

    fn start(&self, filter: &str) -> Result<Running> {
        let mut child = self.command(filter).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().context("no output")?);

        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            let mut lines = output.lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(line))
        });
        Ok(Running { child, lines })
    }

    fn saved(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.file)?)
    }
}

impl Running {
    /// Waits for the next line with the operation `op`.
    fn next(&self, op: &str) -> Result<Value> {
        loop {
            let line = self.lines.recv_timeout(Duration::from_secs(SECONDS_MAX))?;
            let line: Value = serde_json::from_str(&line)?;
            if line["op"] == op {
                return Ok(line);
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn named_mirror_restores_its_copy_when_its_file_or_its_position_is_lost() -> Result<()> {
    let site = SiteLab::start(1)?;
    let client = site.client(0);
    client.publish(&alert("Open", "green"))?;
    client.publish(&alert("Sealed", "amber"))?;
    let ended = client.publish(&alert("Ended", "green"))?.id;
    let path = format!("/api/v1/alerts/{ended}/resolve");
    client.post(&path, &json!({}))?.expect_status(200)?;

    for service in Service::both(&site)? {
        assert_eq!(service.catch_up("status=active")?, ["Open", "Sealed"]);
        assert_eq!(site.subscription(0, service.name)?["behind"], 0);

        fs::remove_file(&service.file)?;
        assert_eq!(service.catch_up("status=active")?, ["Open", "Sealed"]);

        fs::write(&service.file, service.saved()?.replace("Sealed", "Scaled"))?;
        assert_eq!(service.catch_up("status=active")?, ["Open", "Sealed"]);
        assert_eq!(service.catch_up("status=resolved")?, ["Ended"]);

        site.run(0, &format!("subscription remove {}", service.name))?;
        assert!(service.catch_up("status=resolved").is_err());
        assert_eq!(service.catch_up("status=resolved")?, ["Ended"]);
    }
    Ok(())
}

#[test]
fn withdrawn_content_leaves_the_files_of_running_mirrors() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    site.lab.node_mut(1).stop()?;
    let client = site.client(0);
    let markers = ["SECRET-ERASED", "SECRET-RAISED", "SECRET-EDITED"];
    let mut ids = Vec::new();
    for marker in markers {
        ids.push(client.publish(&alert(marker, "amber"))?.id);
    }

    let services = Service::both(&site)?;
    let mut running = Vec::new();
    for service in &services {
        let mirror = service.start("record=alert")?;
        mirror.next("synced")?;
        running.push(mirror);

        let saved = service.saved()?;
        assert!(markers.iter().all(|it| saved.contains(it)), "{saved}");
    }

    site.run(0, &format!("erase {} --reason personal", ids[0]))?;
    client.update(&ids[1], &json!({"tlp": "red"}))?;
    client.update(&ids[2], &json!({"title": "Harmless"}))?;

    for service in &services {
        site.wait("the content to leave the file", || {
            let saved = service.saved()?;
            Ok(saved.contains("Harmless") && !saved.contains("SECRET"))
        })?;
    }
    Ok(())
}

#[test]
fn change_of_shift_appears_without_a_write_and_an_erased_person_leaves_the_file() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    site.lab.node_mut(1).stop()?;
    let services = Service::both(&site)?;
    let add = |contact: Value| {
        let response = site.client(0).post("/api/v1/contacts", &contact)?;
        anyhow::Ok(text(&response.expect_status(201)?, "id"))
    };
    let day = add(json!({"name": "Olena", "tlp": "green"}))?;
    let night = add(json!({"name": "Taras", "tlp": "amber", "audience": ["UA"]}))?;

    let now = WallMs(jiff::Timestamp::now().as_millisecond().try_into()?);
    let change = now.plus(3_000);
    add(json!({"name": "Desk", "tlp": "green", "shifts": [
        {"id": "day", "person": day, "from": WallMs(now.0 - 3_600_000), "to": change},
        {"id": "night", "person": night, "from": change, "to": change.plus(3_600_000)},
    ]}))?;

    let start = |service: &Service| service.start("record=contact");
    let running = services.iter().map(start).collect::<Result<Vec<_>>>()?;
    for mirror in &running {
        // A slow start may miss the earlier shift.
        let mut due = None;
        loop {
            let line = mirror.next("on-call")?;
            let at: WallMs = serde_json::from_value(line["at"].clone())?;
            let own = elements(&line["items"]).find(|it| it["member"] == "UA");
            let name = &own.context("no list for UA")?["people"][0]["name"];

            // A loaded node may delay its checkpoint, but the regular refresh would come only after a minute.
            let due = *due.get_or_insert(change.max(at));
            if name == "Taras" {
                assert!(at < due.plus(30_000), "{at} is long after {due}");
                break;
            }
            assert!(name == "Olena" && at < change, "{line}");
        }
    }
    drop(running);

    site.run(0, &format!("erase {night} --reason personal"))?;
    for service in &services {
        site.wait("the erasure", || {
            Ok(service.catch_up("record=contact")? == ["Desk", "Olena"])
        })?;
        assert!(!service.saved()?.contains("Taras"));
    }
    Ok(())
}

#[test]
fn command_ends_with_its_reader_although_it_is_idle() -> Result<()> {
    let site = SiteLab::start(1)?;
    let service = Service::both(&site)?.remove(0);
    let mut command = service.command("status=active");
    let mut running = Running {
        child: command.stdout(Stdio::piped()).spawn()?,
        lines: mpsc::channel().1,
    };

    let output = BufReader::new(running.child.stdout.take().context("no output")?);
    let first = output.lines().next().context("no line")??;
    assert_eq!(first, r#"{"op":"synced"}"#);

    site.wait("the exit", || Ok(running.child.try_wait()?.is_some()))
}

#[test]
fn named_mirror_reads_again_what_another_process_has_acknowledged_in_its_file() -> Result<()> {
    let site = SiteLab::start(1)?;
    let client = site.client(0).typed()?;
    let path = site.lab.dir().join("mirror");
    let open = || anyhow::Ok(client.mirror(&path, Filters::default())?.named("service"));

    let mut old = open()?;
    wait(old.catch_up(|_| ()))?;
    let mut new = open()?;

    let id = site.client(0).publish(&alert("Between", "green"))?.id;
    site.wait("the alert", || {
        wait(old.catch_up(|_| ()))?;
        Ok(!old.alerts().is_empty())
    })?;
    drop(old);

    wait(new.catch_up(|_| ()))?;
    assert!(new.alerts().contains_key(&id.parse()?));

    let contacts = Filters::default().with("record", "contact");
    let refusal = client.mirror(&path, contacts).err().context("accepted")?;
    assert!(refusal.to_string().contains("record=contact"), "{refusal}");

    for key in ["name", "text", "grouped"] {
        let filters = Filters::default().with(key, "true");
        let refusal = client.mirror(&path, filters).err().context("accepted")?;
        assert!(refusal.to_string().contains(key), "{refusal}");
    }
    Ok(())
}

#[test]
fn named_mirror_reads_again_what_a_second_file_has_acknowledged() -> Result<()> {
    let site = SiteLab::start(1)?;
    let client = site.client(0);

    let mut titles = Vec::new();
    for service in Service::both(&site)? {
        let second = Service {
            name: service.name,
            program: service.program.clone(),
            file: service.file.with_extension("second"),
            client: service.client.clone(),
        };
        second.catch_up("status=active")?;
        service.catch_up("status=active")?;

        client.publish(&alert(service.name, "green"))?;
        titles.insert(0, service.name);
        site.wait("the alert", || {
            Ok(second.catch_up("status=active")? == titles)
        })?;
        assert_eq!(service.catch_up("status=active")?, titles);
    }
    Ok(())
}

/// Answers each request with the next status and body. Returns the address, and the request lines as they arrive.
fn scripted_node(responses: Vec<(u16, String)>) -> Result<(String, Receiver<String>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);

    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for (status, body) in responses {
            let mut connection = BufReader::new(listener.accept()?.0);
            let lines = connection.by_ref().lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|it| !it.is_empty()));
            let length = head
                .iter()
                .find_map(|it| it.strip_prefix("content-length: "));
            connection.read_exact(&mut vec![0; length.unwrap_or("0").parse()?])?;
            sender.send(head[0].clone())?;

            let headers = format!("connection: close\r\ncontent-length: {}", body.len());
            write!(
                connection.get_mut(),
                "HTTP/1.1 {status} \r\n{headers}\r\n\r\n{body}"
            )?;
        }
        anyhow::Ok(())
    });
    Ok((url, requests))
}

#[test]
fn first_load_behind_a_balancer_restarts_only_on_another_node() -> Result<()> {
    let checkpoint = |store: &str, caught_up: bool| {
        let event = json!({
            "specversion": "1.0", "id": "1", "source": "vatra://UA/ab", "type": "vatra.checkpoint",
            "time": "2026-11-24T02:30:00.000Z", "datacontenttype": "application/json", "cursor": format!("{store}.1"),
            "data": {"position": 1, "caught_up": caught_up, "ready": true, "isolated": false},
        });
        (200, format!("{event}\n"))
    };
    let reply = |status: u16| (status, "{}".to_owned());
    let script = [
        ("reset", checkpoint("x", false)),
        ("acknowledge", reply(409)),
        ("acknowledge", reply(200)),
        ("resume", checkpoint("x", false)),
        ("acknowledge", reply(200)),
        ("resume", checkpoint("y", true)),
        ("reset", checkpoint("y", true)),
        ("acknowledge", reply(200)),
    ];
    let (expected, responses): (Vec<_>, Vec<_>) = script.into_iter().unzip();
    let (url, requests) = scripted_node(responses)?;

    let dir = tempfile::tempdir()?;
    let client = vatra_client::Client::new(&[&url], "token")?;
    let mirror = client.mirror(dir.path().join("mirror"), Filters::default())?;
    wait(mirror.named("service").catch_up(|_| ()))?;

    let kinds = requests.try_iter().map(|line| {
        let mut kinds = ["reset", "acknowledge"].into_iter();
        kinds.find(|it| line.contains(*it)).unwrap_or("resume")
    });
    assert_eq!(Vec::from_iter(kinds), expected);
    Ok(())
}

#[test]
fn only_its_owner_resets_a_subscription_and_the_reset_lasts_until_it_is_acknowledged() -> Result<()>
{
    let site = SiteLab::start(1)?;
    let owner = site.token(0, "service", "subscriber", "green")?;
    site.client(0).publish(&alert("Old", "green"))?;
    site.run(0, "subscription add siem --for service")?;
    let follow = |reset| {
        anyhow::Ok(owner.typed()?.follow(StreamParameters {
            name: Some(SubscriptionName("siem".to_owned())),
            reset,
            ..StreamParameters::default()
        }))
    };

    let stream = "/api/v1/stream.ndjson?reset=true";
    let named = format!("{stream}&name=siem");
    assert_eq!(owner.get(stream)?.expect_status(400)?["field"], "reset");
    owner
        .get(&format!("{named}&sector=x"))?
        .expect_status(400)?;
    site.client(0).get(&named)?.expect_status(403)?;
    let first = wait(follow(false)?.next_or_checkpoint())?;
    assert_eq!(first.r#type, "vatra.checkpoint");

    assert_eq!(wait(follow(true)?.next())?.r#type, "vatra.reset");
    let mut events = follow(false)?;
    let reset = wait(events.next())?;
    assert_eq!(reset.r#type, "vatra.reset");

    assert!(wait(events.acknowledge(&reset))?);
    assert_eq!(wait(follow(false)?.next())?.r#type, "vatra.alert.created");
    Ok(())
}
