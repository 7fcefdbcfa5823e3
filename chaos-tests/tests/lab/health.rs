//! A node that cannot do its job says so, and hands the job over.

mod connections;
mod failover;
mod lateness;
mod matrix;
mod refused_alarms;
mod wrong_clock;

use std::fs;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use chaos_tests::clients::{run, tools_dir};
use chaos_tests::lab::faults::{FLUSHES, FailingCalls};
use chaos_tests::lab::prometheus::Prometheus;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::wire::metric_sum;
use chaos_tests::lab::{Client, text};
use chaos_tests::prerequisites::{has_file, has_programs, skip};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::site_lab::{SiteLab, alert, has_seen};
use crate::sources::server::Server;

/// Adds the sink `pager`, retrying while the site has no quorum.
fn add_pager(site: &SiteLab, client: &Client, receiver: &Receiver) -> Result<()> {
    let mut sink = receiver.sink();
    sink["attention"] = json!({"escalate_seconds": 600});

    site.wait("the pager to be added", || {
        let body = json!({"sink": sink});
        let response = client.json(Method::PUT, "/api/v1/subscriptions/pager", &body)?;
        response.expect_status(200).map(|_| true)
    })
}

/// Waits until all nodes of the site agree on the one that delivers the sink `name`, and returns its index.
fn deliverer(site: &SiteLab, name: &str) -> Result<usize> {
    let mut selected = Value::Null;
    site.wait("the selection of a node", || {
        let mut views = Vec::new();
        for index in 0..site.size {
            views.push(site.subscription(index, name)?["sink"]["delivered_by"].take());
        }

        selected = views[0].clone();
        Ok(selected.is_string() && views.iter().all(|view| *view == selected))
    })?;

    let nodes = site.lab.nodes();
    let index = nodes.iter().position(|node| selected == node.name());
    index.context("an unknown node delivers")
}

/// Waits until the items about the site on the first node's attention list have exactly these `kinds`.
fn wait_for_site_items(site: &SiteLab, kinds: &[&str]) -> Result<()> {
    site.wait(&format!("the items {kinds:?}"), || {
        let attention = site.client(0).read("/api/v1/attention")?;
        let items = attention["items"].as_array().context("no items")?;

        let about_site = items.iter().filter(|item| item["alert"].is_null());
        let mut listed = Vec::from_iter(about_site.map(|item| text(item, "kind")));
        listed.sort();
        Ok(listed == kinds)
    })
}

#[test]
fn unsent_alert_is_rescued_from_a_deleted_store() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    site.lab.node_mut(1).stop()?;
    let unsent = site.client(0).publish(&alert("Unsent", "green"))?.id;

    fs::remove_dir_all(site.path(0, "store"))?;
    site.wait("a finding", || site.reports(0, "store-read-only"))?;

    let refused = site
        .client(0)
        .post("/api/v1/alerts", &alert("Refused", "green"))?;
    assert_eq!(refused.status, 503);
    assert!(refused.text.contains("deleted"), "{}", refused.text);

    // This is the remedy that the finding gives.
    let restore = site.back_up(0, "rescue")?;
    site.while_stopped(0, |site| site.run(0, &restore).map(drop))?;

    site.lab.start(1)?;
    site.wait("the unsent alert", || site.client(1).has_alert(&unsent))
}

#[test]
fn restarting_and_shrinking_a_site_rejects_nothing() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let rejections = |site: &SiteLab, index: usize| -> Result<Option<u64>> {
        let metrics = site.client(index).metrics()?;
        Ok(metric_sum(&metrics, "vatra_rejects_total"))
    };

    // No node has published, so no log has the certificates of the siblings.
    for restarted in 0..site.size {
        site.while_stopped(restarted, |_| Ok(()))?;
        site.wait_for_group()?;

        for index in 0..=site.size {
            assert_eq!(rejections(&site, index)?, Some(0), "node {index}");
        }
    }

    site.run(0, "node revoke ua-3 --member KEYS")?;
    site.wait("a group of two", || {
        let status = site.client(1).status()?;
        Ok(status["site_group"]["members"].as_array().map(Vec::len) == Some(2))
    })?;

    for index in [0, 1, site.size] {
        assert_eq!(rejections(&site, index)?, Some(0), "node {index}");
    }
    Ok(())
}

#[test]
fn hung_disk_shows_everywhere_until_it_recovers() -> Result<()> {
    if !has_programs(&["strace"]) {
        return Ok(());
    }

    let site = SiteLab::start(1)?;
    let client = site.client(0);
    let pager = Receiver::start()?;
    add_pager(&site, client, &pager)?;
    site.deliver(&pager, "Before", "green")?;
    site.wait("a healthy node", || Ok(site.run(0, "status").is_ok()))?;

    let pid = site.lab.node(0).pid().context("the node is not running")?;
    let Ok(hang) = FailingCalls::begin(pid, FLUSHES, "delay_enter=600s") else {
        skip("strace cannot attach to a process on this host");
        return Ok(());
    };
    site.client(1).publish(&alert("During", "green"))?;

    wait_for_site_items(&site, &["node_failed"])?;
    assert_eq!(client.get("/readyz")?.status, 503);
    site.lab.cli(0).run(["status", "--ready"])?.expect_code(1)?;
    assert!(site.reports(0, "store-stalled")?);
    assert!(
        client
            .metrics()?
            .contains(r#"{code="store-stalled",severity="critical"} 1"#)
    );
    site.lab.cli(0).run(["status"])?.expect_code(1)?;
    site.run(0, "status --live")?;

    let mut events = client.typed()?.follow(Default::default());
    let checkpoint = vatra_client::blocking::wait(events.next_or_checkpoint())?;
    let data = json!(checkpoint.data);
    assert_eq!([&data["ready"], &data["caught_up"]], [false, false]);

    site.wait("the page", || Ok(has_seen(&pager, "cannot store alerts")))?;
    assert!(
        !has_seen(&pager, "attention.closed"),
        "the first alert is still unacknowledged"
    );

    drop(hang);
    wait_for_site_items(&site, &[])?;
    site.wait("the missed alert", || Ok(has_seen(&pager, "During")))?;
    site.wait("a healthy node", || Ok(site.run(0, "status").is_ok()))
}

#[test]
fn lag_behind_an_unreachable_member_is_not_reported() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let has_lag = |site: &SiteLab| -> Result<bool> {
        let metrics = site.client(0).metrics()?;
        Ok(metrics.contains(r#"vatra_behind_seconds{member="LT"}"#))
    };
    site.wait("the lag", || has_lag(&site))?;

    site.lab.node_mut(1).stop()?;
    site.wait("the isolation", || {
        Ok(site.client(0).get("/readyz?connected=true")?.status == 503)
    })?;
    assert!(!has_lag(&site)?);
    assert_eq!(site.client(0).get("/readyz")?.status, 200);
    Ok(())
}

#[test]
fn restored_last_node_pages_after_approval_without_a_quorum() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let pager = Receiver::start()?;
    add_pager(&site, site.client(0), &pager)?;
    site.deliver(&pager, "Before", "green")?;

    // A backup knows the siblings whose entries it has.
    for sibling in [1, 2] {
        let id = site.client(sibling).publish(&alert("Own", "green"))?.id;
        site.wait("the sibling's alert", || site.client(0).has_alert(&id))?;
    }
    let restore = site.back_up(0, "backup")?;

    site.lab.node_mut(1).kill()?;
    site.lab.node_mut(2).kill()?;
    site.while_stopped(0, |site| site.run(0, &restore).map(drop))?;
    site.client(3).publish(&alert("Evacuate", "green"))?;

    wait_for_site_items(&site, &["page_failed"])?;
    assert!(!has_seen(&pager, "Evacuate"));
    site.run(0, "sink resume pager")?;
    site.wait("the page", || Ok(has_seen(&pager, "Evacuate")))?;

    site.while_stopped(0, |_| Ok(()))?;
    site.deliver(&pager, "After a restart", "green").map(drop)
}

#[test]
fn removed_token_lists_what_it_pauses_unless_that_is_kept() -> Result<()> {
    let site = SiteLab::start(2)?;
    let pager = Receiver::start()?;
    let server = Server::start()?;
    server.put("/cap", "<feed xmlns='http://www.w3.org/2005/Atom'/>");

    let add_both = |client: &Client| -> Result<()> {
        add_pager(&site, client, &pager)?;
        let source = json!({"kind": "cap", "url": format!("{}/cap", server.url), "tlp": "green"});
        let response = client.json(
            Method::PUT,
            "/api/v1/sources/weather",
            &json!({"source": source}),
        )?;
        response.expect_status(200).map(drop)
    };

    // The token is removed at another node than the one that has created the two.
    add_both(&site.token_on(&[0, 1], "stolen", "admin", "red")?[1])?;
    site.wait("the source", || {
        Ok(site.run(0, "source list")?.contains("weather"))
    })?;
    let output = site.lab.run(0, "token remove stolen")?;
    for command in ["vatra sink add --replace", "vatra source add --replace"] {
        assert!(output.stderr.contains(command), "{}", output.stderr);
    }
    wait_for_site_items(&site, &["feed_failed", "page_failed"])?;

    site.run(0, "sink remove pager")?;
    site.run(0, "source remove weather")?;
    add_both(&site.token_on(&[0, 1], "leaver", "admin", "red")?[0])?;
    let output = site.lab.run(0, "token remove leaver --keep")?;
    assert_eq!(
        output.stderr.matches("now belongs to your token").count(),
        2
    );

    site.deliver(&pager, "After", "green")?;
    wait_for_site_items(&site, &[])?;
    assert_eq!(
        site.subscription(0, "pager")?["sink"]["created_by"]["token"],
        "admin"
    );
    Ok(())
}

#[test]
fn token_is_identified_by_its_hash_even_while_the_creating_node_is_down() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let stolen = Receiver::start()?;
    let namesake = Receiver::start()?;
    let thief = &site.token_on(&[0, 2], "alice", "admin", "red")?[1];
    site.add_sink(thief, "stolen", &stolen, "red")?;
    site.add_sink(
        &site.token(1, "alice", "admin", "red")?,
        "namesake",
        &namesake,
        "red",
    )?;
    site.wait("both sinks", || {
        Ok(site.subscription(0, "namesake")?.is_object())
    })?;

    site.lab.node_mut(2).stop()?;
    let warnings = site.remove_token_partially(0, "alice")?;
    assert!(
        warnings.contains("sink stolen") && !warnings.contains("namesake"),
        "{warnings}"
    );
    site.wait("the pause at the sibling", || {
        Ok(site.subscription(1, "stolen")?["sink"]["needs_approval"] == true)
    })?;

    site.deliver(&namesake, "Sealed", "red")?;
    assert!(!has_seen(&stolen, "Sealed"));
    Ok(())
}

#[test]
fn receiver_that_never_responds_is_reported_before_every_node_has_tried() -> Result<()> {
    let site = SiteLab::start(3)?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}/", listener.local_addr()?);
    site.run(
        0,
        &format!("sink add webhook soar --url {url} --allow-private"),
    )?;
    site.client(3).publish(&alert("Evacuate", "green"))?;

    // Three attempts take 45 seconds.
    site.lab
        .wait_until(40, "the finding", || site.reports(0, "sink-failing"))
        .map(drop)
}

#[test]
fn source_moves_to_a_node_that_reaches_its_server() -> Result<()> {
    if !has_programs(&["strace"]) {
        return Ok(());
    }

    let site = SiteLab::start(2)?;
    let server = Server::start()?;
    server.put("/cap", "<feed xmlns='http://www.w3.org/2005/Atom'/>");
    site.run(
        0,
        &format!("source add cap weather --url {}/cap --every 1h", server.url),
    )?;

    let source = || -> Result<Value> {
        Ok(site.client(0).get("/api/v1/sources")?.json()["items"][0].take())
    };

    // A poll can end before this node has learned which node was selected.
    let mut before = Value::Null;
    site.wait("the first poll", || {
        before = source()?;
        Ok(before["last_success"].is_string() && before["polled_by"].is_string())
    })?;
    let poller = site
        .lab
        .nodes()
        .iter()
        .find(|node| before["polled_by"] == node.name());
    let pid = poller
        .and_then(|node| node.pid())
        .context("no node polls")?;

    let Ok(_no_route) = FailingCalls::begin(pid, "connect", "error=ENETUNREACH") else {
        skip("strace cannot attach to a process on this host");
        return Ok(());
    };
    site.client(0)
        .post("/api/v1/sources/weather/run", &json!({}))?
        .expect_status(200)?;

    site.wait("the poll by the sibling", || {
        let now = source()?;
        Ok(
            now["last_success"] != before["last_success"]
                && now["polled_by"] != before["polled_by"],
        )
    })
}

#[test]
fn missing_journal_is_reported_only_while_alerts_are_lost() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let remove_journal = |site: &SiteLab| -> Result<()> {
        for name in ["store/journal-a", "store/journal-b"] {
            fs::remove_file(site.path(0, name))?;
        }
        Ok(())
    };

    // A store that was closed has nothing in its journal.
    let kept = site.client(0).publish(&alert("Kept", "green"))?.id;
    site.while_stopped(0, remove_journal)?;
    site.wait("a healthy node", || Ok(site.run(0, "status").is_ok()))?;
    assert!(site.client(0).has_alert(&kept)?);

    site.lab.node_mut(1).stop()?;
    let unsent = site.client(0).publish(&alert("Unsent", "green"))?.id;
    site.lab.node_mut(0).kill()?;
    remove_journal(&site)?;
    site.lab.start_all()?;

    // A checkpoint may have saved the alert just before the crash.
    let is_lost = !site.client(0).has_alert(&unsent)?;
    assert_eq!(site.reports(0, "entries-unrecovered")?, is_lost);
    Ok(())
}

/// A syslog-ng process, which is killed on drop.
struct SyslogNg(Child);

impl Drop for SyslogNg {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn syslog_ng_stores_the_alert_or_the_sink_fails() -> Result<()> {
    let root = tools_dir().map(|dir| dir.join("../syslog-ng/usr"));
    let Some(root) = root.filter(|root| has_file(&root.join("sbin/syslog-ng"))) else {
        return Ok(());
    };

    let site = SiteLab::start(1)?;
    let dir = site.lab.dir();
    let sources = [
        ("lines", "network", "flags(syslog-protocol)"),
        ("counted", "syslog", ""),
    ];

    let mut config = "@version: current\n".to_owned();
    for (name, driver, options) in sources {
        let port = site.lab.spare_address()?.port();
        config += &format!(
            "log {{ source {{ {driver}(ip(\"127.0.0.1\") port({port}) transport(\"tcp\") {options}); }}; \
             destination {{ file(\"{}/{name}.log\"); }}; }};\n",
            dir.display()
        );
        site.run(
            0,
            &format!("sink add syslog {name} --url tcp://127.0.0.1:{port}"),
        )?;
    }
    fs::write(dir.join("syslog-ng.conf"), config)?;

    let libraries = root.join("lib/syslog-ng");
    let modules = fs::read_dir(&libraries)?.flatten().map(|item| item.path());
    let modules = modules
        .into_iter()
        .find(|path| path.join("libafsocket.so").exists());
    let _server = SyslogNg(
        Command::new(root.join("sbin/syslog-ng"))
            .args(["--foreground", "--no-caps", "--module-path"])
            .arg(modules.context("syslog-ng has no modules")?)
            .args([
                "--cfgfile",
                "./syslog-ng.conf",
                "--persist-file",
                "./persist",
            ])
            .args(["--pidfile", "./pid", "--control", "./control"])
            .env("LD_LIBRARY_PATH", libraries)
            .current_dir(dir)
            .stdin(Stdio::null())
            .spawn()?,
    );

    site.client(0)
        .publish(&alert("Substation tripped", "green"))?;
    site.wait("the stored alert", || {
        let is_stored = fs::read_to_string(dir.join("lines.log"))?.contains("Substation tripped");
        let sink = site.subscription(0, "lines")?;
        Ok(is_stored && sink["behind"] == 0 && sink["sink"]["failing"].is_null())
    })?;

    site.wait("the report of the refusal", || {
        let reason = text(
            &site.subscription(0, "counted")?["sink"]["failing"],
            "reason",
        );
        Ok(reason.contains("framing"))
    })?;
    assert!(!dir.join("counted.log").exists());
    assert_ne!(site.subscription(0, "counted")?["behind"], 0);
    Ok(())
}

#[test]
fn alerting_rules_pass_their_unit_tests() -> Result<()> {
    if !has_programs(&["promtool"]) {
        return Ok(());
    }

    let tests = Prometheus::deploy_dir().join("vatra.rules.test.yml");
    run(Command::new("promtool").args(["test", "rules"]).arg(tests)).map(drop)
}
