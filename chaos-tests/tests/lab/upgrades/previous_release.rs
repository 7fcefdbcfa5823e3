//! The procedures of `docs/operations/upgrade.md` on a federation that the previous release has founded and used.
//!
//! UA has a site of three nodes. LT stays on the previous release. PL is not a recipient of any sealed alert.
//! `make chaos BASE=COMMIT` runs this test.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chaos_tests::clients::{run, source_path, tools_dir};
use chaos_tests::lab::feed_consumers::Firewall;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::stream_consumer::StreamConsumer;
use chaos_tests::lab::{Client, Lab, LabConfig, Start, Topology, binary, elements, text};
use serde_json::{Value, json};

use super::load::{Load, SEALED, Written, routine};
use super::receivers::{Receivers, SINKS, add_webhook};
use super::release::{Release, previous_binary};
use crate::site_lab::{SECONDS_MAX, SiteLab, alert};
use crate::sources::server::Server;

const UA: [usize; 3] = [0, 1, 2];
const LT: usize = 3;
const PL: usize = 6;
const RECIPIENTS: [usize; 4] = [0, 1, 2, LT];
const NODES: [usize; 5] = [0, 1, 2, LT, PL];

/// The title of every alert that is erased.
const ERASED: &str = "erasedmarker";

/// Number of checkpoints after which a delivered edit is settled (docs/design/delivery.md). A checkpoint settles what
/// the siblings have offered before it, and they make offers as often as a sink saves checkpoints. The third is a
/// margin.
const CHECKPOINTS_TO_SETTLE: usize = 3;

#[test]
fn used_federation_survives_upgrade_and_return_to_its_backup() -> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(());
    };
    let Some(tools) = tools_dir() else {
        return Ok(());
    };

    let checkout = tempfile::tempdir()?;
    let mut old = Release::new(previous)?;
    let new = Release::new(binary::find()?)?;
    ensure!(old.version != new.version, "both are {}", old.version);
    old.extract_python_client(checkout.path())?;

    // Every consumer gets a position, and then a backlog.
    let mut federation = Federation::found(&old, tools.join("python"))?;
    federation.receivers.start()?;
    let consumed = federation.use_clients(&new, 0)?;
    federation.check_sinks()?;
    federation.settle_deliveries()?;
    federation.receivers.stop()?;
    let tickets_before = federation.tickets.len();

    // Values leave the list and return to it.
    for hosts in [0..400, 150..620, 50..450] {
        federation.poll_list(hosts)?;
    }
    federation.fill_sealed_index()?;
    let urgent = federation.publish(LT, &alert("Dam breach", "green"))?;
    let page = federation.wait_for_page(&urgent)?;
    federation.written.open.push(urgent.clone());

    let erased_by_old = federation.publish(0, &routine(ERASED, "green"))?;
    let erased_by_new = federation.publish(0, &routine(ERASED, "green"))?;
    let restore = federation.site.back_up(0, "before-upgrade.age")?;
    federation.erase(&erased_by_old)?;

    let delivered_before = federation.deliveries_of(&consumed)?;
    let load = Load::start(&federation.site.lab, &RECIPIENTS);
    for node in [0, 1, 2, PL] {
        federation.install(&new, node, None, &load)?;
    }
    drop(load);
    federation.erase(&erased_by_new)?;
    federation.close_page(&urgent, &page)?;
    federation.discuss_raised_alert()?;

    federation.receivers.start()?;
    federation.check_blocklists()?;
    federation.poll_list(0..420)?;
    federation.use_clients(&old, 0)?;
    federation.check().context("after the upgrade")?;
    assert_eq!(
        federation.deliveries_of(&consumed)?,
        delivered_before,
        "a sink has repeated an old alert"
    );
    federation.check_subscription(tickets_before, &consumed)?;

    let load = Load::start(&federation.site.lab, &RECIPIENTS);
    federation.install(&old, 0, Some(&restore), &load)?;
    drop(load);
    federation.use_clients(&new, 0)?;
    federation.check().context("after the restore")?;

    federation.restore_lost_store(&new, &restore, &urgent)?;
    federation.use_clients(&old, 0)?;
    federation.check().context("after the loss of the store")?;
    federation.wait_until_closed(&page)?;
    federation.receivers.stop()
}

#[test]
fn window_crosses_a_relay_of_the_previous_release() -> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(());
    };

    let mut config = LabConfig::of(&["UA", "LT", "PL"]).with_topology(Topology::Line);
    config.binary = Some(previous);
    let mut lab = Lab::new(&config)?;
    lab.start(1)?;
    lab.set_binary(&chaos_tests::lab::binary::find()?);
    lab.start(0)?;
    lab.start(2)?;
    lab.wait_linked(Topology::Line)?;

    lab.run(0, "node maintenance --for 30m --reason upgrade --notice 0s")?;
    lab.wait_until(60, "the window", || {
        Ok(lab.client(2).status()?["maintenance"][0]["name"] == "ua-1")
    })?;
    ensure!(lab.client(1).metric("vatra_rejects_total").unwrap_or(0) == 0);
    Ok(())
}

#[test]
fn sibling_without_a_record_of_outages_stays_healthy_and_is_named() -> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(());
    };

    let config = LabConfig {
        binary: Some(previous),
        ..LabConfig::of(&["UA"]).with_site_size(2)
    };
    let mut lab = Lab::running(&config)?;
    let keeps_record = lab.client(1).get("/api/v1/outages")?.status == 200;

    lab.node_mut(0).stop()?;
    lab.set_binary(&binary::find()?);
    lab.start(0)?;
    lab.wait_linked(config.topology)?;

    let silent = Vec::from_iter((!keeps_record).then(|| lab.node(1).name()));
    lab.wait_until(SECONDS_MAX, "the request and the report", || {
        let report = lab.client(0).read("/api/v1/outages")?;
        let is_ignored = lab
            .node(1)
            .log()?
            .contains("ignored a message of a later version");
        Ok(report["silent_nodes"] == json!(silent) && is_ignored != keeps_record)
    })?;

    lab.wait_until(SECONDS_MAX, "a healthy sibling", || {
        Ok(lab.client(1).status()?["healthy"] == true)
    })?;
    assert_eq!(lab.client(1).finding("site-format")?, None);
    assert!(!lab.node(1).log()?.contains("rejected frame"));
    Ok(())
}

struct Federation {
    site: SiteLab,
    python: PathBuf,
    written: Written,
    list: Server,
    listed: BTreeSet<String>,
    receivers: Receivers,
    /// A receiver of whole sealed alerts, which is never down.
    cleared: Receiver,
    pager: Receiver,
    /// A client with a TLP:GREEN token for each node of UA.
    uncleared: Vec<Client>,
    /// A subscriber that stays connected to any node of UA.
    mirror: StreamConsumer,
    /// The events of a subscriber that connects only in [`Federation::use_clients`].
    tickets: String,
}

impl Federation {
    fn found(release: &Release, python: PathBuf) -> Result<Federation> {
        let site = release.start_federation(UA.len(), &NODES)?;

        let uncleared = site.token_on(&UA, "desk", "operator", "green")?;
        site.run(0, "subscription add tickets --for desk")?;
        let urls = UA.map(|node| site.client(node).url());
        let any_node =
            vatra_client::Client::new(&urls.each_ref().map(String::as_str), uncleared[0].token())?;

        let list = Server::start()?;
        list.put("/list", "host-0.example\n");
        let source = "source add document list --format list --unlabelled-tlp clear";
        site.run(0, &format!("{source} --url {}/list", list.url))?;

        Ok(Federation {
            written: Written::default(),
            list,
            listed: BTreeSet::new(),
            receivers: Receivers::add(&site.lab, &python)?,
            cleared: add_webhook(&site.lab, "cleared --tlp amber --whole")?,
            pager: add_webhook(&site.lab, "pager --attention urgent")?,
            uncleared,
            mirror: StreamConsumer::start(&any_node, Some("mirror"), ""),
            tickets: String::new(),
            site,
            python,
        })
    }

    /// Replaces the binary of `node` under `load`, and runs the command `restore` before it starts.
    fn install(
        &mut self,
        release: &Release,
        node: usize,
        restore: Option<&str>,
        load: &Load,
    ) -> Result<()> {
        let lab = &mut self.site.lab;
        println!(
            "installing {} on {}",
            release.version,
            lab.node(node).name()
        );
        let (exit, _) = lab.node_mut(node).stop()?;
        ensure!(exit.success(), "{exit}");
        load.collect(&mut self.written, Some(node))?;

        lab.set_binary(&release.binary);
        if let Some(restore) = restore {
            lab.run(node, restore)?;
        }
        lab.start(node)?;
        load.collect(&mut self.written, Some(node))?;

        // A receiver that is down makes a node of any version unhealthy.
        self.site.wait("a healthy node of that version", || {
            let status = self.site.client(node).status()?;
            let is_healthy = elements(&status["issues"])
                .all(|it| it["code"] == "sink-failing" || it["code"] == "delivery-late");
            Ok(is_healthy && status["version"] == release.version)
        })?;
        self.site.wait_for_group()?;
        load.collect(&mut self.written, None)
    }

    /// Restores the first node from a backup that has the alert `kept`, while no peer can tell it about erasures.
    fn restore_lost_store(&mut self, release: &Release, restore: &str, kept: &str) -> Result<()> {
        let lab = &mut self.site.lab;
        lab.node_mut(0).stop()?;
        fs::remove_dir_all(lab.node(0).dir().join("store"))?;
        lab.set_binary(&release.binary);
        lab.run(0, restore)?;

        let peers = &NODES[1..];
        peers.iter().try_for_each(|&peer| lab.node(peer).pause())?;
        lab.start(0)?;
        check_text(&readable(lab.client(0))?, &[kept.to_owned()], &[ERASED])
            .context("the restored store")?;
        peers.iter().try_for_each(|&peer| lab.node(peer).resume())?;
        self.site.wait_for_group().map(drop)
    }

    /// Publishes an alert, and returns its ID once every node stores it.
    fn publish(&self, node: usize, alert: &Value) -> Result<String> {
        let id = self.site.client(node).publish(alert)?.id;
        self.site.lab.wait_replicated(&NODES, SECONDS_MAX)?;
        Ok(id)
    }

    fn erase(&self, id: &str) -> Result<()> {
        self.site.run(
            1,
            &format!("erase {id} --reason personal --now --member KEYS"),
        )?;
        for node in NODES {
            self.site.wait("the erasure", || {
                Ok(!self.site.client(node).has_alert(id)?)
            })?;
        }
        Ok(())
    }

    /// Checks that the previous release reads, continues and readdresses an alert whose responses have stamps.
    fn discuss_raised_alert(&self) -> Result<()> {
        let new = self.site.client(0);
        let old = self.site.client(LT);
        let id = self.publish(LT, &routine(SEALED, "amber"))?;
        let wait_for = |client: &Client, marker: &str| {
            self.site.wait(marker, || {
                Ok(client.alert(&id)?.to_string().contains(marker))
            })
        };

        old.update(&id, &json!({"tlp": "red"}))?;
        wait_for(new, r#""tlp":"red""#)?;
        new.respond(&id, &json!({"note": "with a stamp"}))?;
        wait_for(old, "with a stamp")?;
        ensure!(old.alert(&id)?["newer_than_node"] != true);

        old.respond(&id, &json!({"note": "in reply"}))?;
        wait_for(new, "in reply")?;
        let path = format!("/api/v1/alerts/{id}/readdress");
        let copy = old.post(&path, &json!({"audience": ["UA"], "tlp": "amber"}))?;
        copy.expect_status(201).map(drop)
    }

    /// Checks that the subscriber's output after the upgrade, which starts at `offset`, omits the alert `consumed`. After a
    /// change of schema, it must instead have a reset, and then that alert.
    fn check_subscription(&self, offset: usize, consumed: &str) -> Result<()> {
        let mut resumed = &self.tickets[offset..];
        if self.site.client(0).status()?["schema"] != self.site.client(LT).status()?["schema"] {
            let (before, replay) = resumed.split_once("vatra.reset").context("no reset")?;
            ensure!(replay.contains(consumed), "the replay is incomplete");
            resumed = before;
        }

        ensure!(
            !resumed.contains(consumed),
            "the subscription has lost its position"
        );
        Ok(())
    }

    /// Waits until the edits that the sinks have delivered are no longer recent, so that no repair sends them again.
    ///
    /// No status shows that. Each further alert causes a checkpoint, which shows as a new cursor.
    fn settle_deliveries(&mut self) -> Result<()> {
        for _ in 0..CHECKPOINTS_TO_SETTLE {
            let before = self.saved_cursors()?;
            let id = self.publish(0, &routine("Checkpoint", "green"))?;
            self.written.open.push(id);
            self.check_sinks()?;

            self.site.wait("a checkpoint of every sink", || {
                let after = self.saved_cursors()?;
                Ok(before.iter().zip(&after).all(|(old, new)| old != new))
            })?;
        }

        Ok(())
    }

    /// Returns the saved cursor of each sink that receives every alert.
    fn saved_cursors(&self) -> Result<Vec<String>> {
        let listed = self.site.lab.json(0, "sink list")?;

        let mut cursors = Vec::new();
        for name in SINKS.into_iter().chain(["cleared"]) {
            let sink = elements(&listed).find(|sink| sink["name"] == name);
            let sink = sink.with_context(|| format!("no sink {name} in {listed}"))?;
            cursors.push(text(sink, "cursor"));
        }

        Ok(cursors)
    }

    /// Returns how often the receiver of each sink has seen the alert `id`.
    fn deliveries_of(&self, id: &str) -> Result<Vec<(&'static str, usize)>> {
        let cleared = json!(self.cleared.events()).to_string();
        let mut counts = vec![("cleared", cleared.matches(id).count())];
        for sink in SINKS {
            let accepted = self.receivers.accepted(&self.site.lab, sink)?;
            counts.push((sink, accepted.matches(id).count()));
        }

        Ok(counts)
    }

    /// Publishes enough sealed text for the nodes to save its search index, which only the same version can load.
    fn fill_sealed_index(&mut self) -> Result<()> {
        let mut long = routine(SEALED, "amber");
        long["body"] = json!(format!("{SEALED} ").repeat(2_400));
        for _ in 0..40 {
            self.written
                .sealed
                .push(self.site.client(LT).publish(&long)?.id);
        }

        let file = self
            .site
            .path(0, "store.index")
            .join(vatra_search::SEALED_FILE);
        self.site.wait("the saved index", || Ok(file.exists()))
    }

    fn poll_list(&mut self, hosts: Range<u32>) -> Result<()> {
        let hosts = Vec::from_iter(hosts.map(|number| format!("host-{number}.example")));
        self.list.put("/list", hosts.join("\n"));
        self.listed = BTreeSet::from_iter(hosts);
        self.site.wait("a poll", || {
            Ok(self.site.lab.json(0, "source run list")?["pending"] == false)
        })
    }

    /// Waits for a page about the alert `id`, and returns the subject of its events.
    fn wait_for_page(&self, id: &str) -> Result<String> {
        self.site
            .wait("the page", || Ok(self.pager.has(&[id.to_owned()])))?;
        let events = self.pager.events();
        let event = events.iter().find(|event| event.to_string().contains(id));
        Ok(text(event.context("no page")?, "subject"))
    }

    fn page_actions(&self, page: &str) -> String {
        let mut events = self.pager.events();
        events.retain(|event| event["subject"] == page);
        Vec::from_iter(events.iter().map(|event| text(&event["data"], "action"))).join(" ")
    }

    fn close_page(&self, id: &str, page: &str) -> Result<()> {
        let actions = self.page_actions(page);
        ensure!(
            !actions.contains("closed"),
            "the page ended early: {actions}"
        );

        self.site.run(0, &format!("alert ack {id}"))?;
        self.wait_until_closed(page)
    }

    fn wait_until_closed(&self, page: &str) -> Result<()> {
        self.site.wait("the end of the page", || {
            Ok(self.page_actions(page).ends_with("closed"))
        })
    }

    /// Uses the CLI and the Python client of `release` at `node`. Returns an alert that the subscriber has acknowledged.
    fn use_clients(&mut self, release: &Release, node: usize) -> Result<String> {
        let lab = &mut self.site.lab;
        let installed = lab.binary().to_owned();
        lab.set_binary(&release.binary);

        let publish = "alert publish --kind outage --title Typed --severity minor --sector energy --tlp green";
        let id = text(&lab.json(node, publish)?, "id");
        self.written.open.push(id.clone());
        lab.run(node, &format!("alert update {id} --title Corrected"))?;

        // The subscriber comes first, because its backlog makes the node unhealthy if the steps before have been slow.
        lab.wait_replicated(&NODES, SECONDS_MAX)?;
        let client = &self.uncleared[node];
        self.tickets += &run(Command::new(&self.python)
            .arg("-B")
            .arg(source_path("clients/upgrade/tickets.py"))
            .args([&client.url(), client.token()])
            .env("PYTHONPATH", release.tree.join("clients/python/src")))?;

        for (command, expected) in [
            (&*format!("alert show {id}"), "Corrected"),
            ("search Corrected", "Corrected"),
            ("status", "HEALTHY"),
            ("sink list", "syslog"),
            ("source list", "document"),
            ("subscription list", "tickets"),
            ("token list", "desk"),
        ] {
            lab.wait_until(SECONDS_MAX, command, || {
                Ok(lab.run(node, command)?.stdout.contains(expected))
            })?;
        }
        lab.set_binary(&installed);
        Ok(id)
    }

    /// Checks that every node and consumer has all that it should have, and nothing else.
    fn check(&self) -> Result<()> {
        let Written { open, sealed } = &self.written;
        println!(
            "checking {} open and {} sealed alerts",
            open.len(),
            sealed.len()
        );
        self.site.lab.wait_converged(&RECIPIENTS, SECONDS_MAX)?;
        for node in NODES {
            self.check_node(node)
                .with_context(|| format!("node {node}"))?;
        }
        self.check_blocklists()?;
        self.check_sinks()?;

        check_text(&self.tickets, open, &[SEALED, ERASED]).context("the subscriber")?;
        self.site.wait("the mirror", || {
            Ok(self.mirror.held() == self.mirror.listed(&self.uncleared[0])?)
        })
    }

    fn check_node(&self, node: usize) -> Result<()> {
        let Written { open, sealed } = &self.written;
        let admin = self.site.client(node);
        self.wait_for_ids("the open alerts", open, || {
            Ok(json!(admin.alerts("grouped=false")?).to_string())
        })?;

        if node == PL {
            return check_text(&readable(admin)?, &[], &[SEALED, ERASED]);
        }

        self.wait_for_ids("the sealed alerts", sealed, || search(admin, SEALED))?;
        if let Some(uncleared) = self.uncleared.get(node) {
            check_text(&readable(uncleared)?, open, &[SEALED]).context("the uncleared token")?;
        }
        check_text(&readable(admin)?, sealed, &[ERASED])
    }

    fn check_blocklists(&self) -> Result<()> {
        self.site.wait("the blocklists", || {
            for node in NODES {
                let mut firewall = Firewall::default();
                firewall.pull(self.site.client(node))?;
                let wrong = Vec::from_iter(firewall.blocked.symmetric_difference(&self.listed));
                ensure!(wrong.is_empty(), "node {node} is wrong about {wrong:?}");
            }
            Ok(true)
        })
    }

    fn check_sinks(&self) -> Result<()> {
        let Written { open, sealed } = &self.written;
        for sink in SINKS {
            let accepted = || self.receivers.accepted(&self.site.lab, sink);
            self.wait_for_ids(sink, open, accepted)?;
            check_text(&accepted()?, &[], &[SEALED, ERASED]).context(sink)?;
        }
        self.site.wait("the cleared sink", || {
            Ok(self.cleared.has(open) && self.cleared.has(sealed))
        })?;

        let audit = &self.receivers.audit;
        for node in UA {
            let log = self.site.lab.json(node, "audit list --limit 10000")?;
            let hashes = Vec::from_iter(elements(&log).map(|line| text(line, "hash")));
            ensure!(hashes.first().is_some_and(|hash| !hash.is_empty()), "{log}");
            self.site
                .wait("the audit sink", || Ok(audit.has(&hashes)))?;
        }

        let others = json!([audit.events(), self.pager.events()]).to_string();
        check_text(&others, &[], &[SEALED, ERASED]).context("the audit sink or the pager")
    }

    fn wait_for_ids(
        &self,
        what: &str,
        ids: &[String],
        read: impl Fn() -> Result<String>,
    ) -> Result<()> {
        self.site
            .wait(what, || check_text(&read()?, ids, &[]).map(|()| true))
    }
}

fn search(client: &Client, word: &str) -> Result<String> {
    Ok(json!(client.alerts(&format!("grouped=false&text={word}"))?).to_string())
}

/// Returns what `client` gets from the list, from searches, and from the stream.
fn readable(client: &Client) -> Result<String> {
    let last = client.publish(&routine("End of the stream", "green"))?.id;
    let stream = client.follow(Start::First)?;
    stream.wait(SECONDS_MAX, "the stream", |events| {
        events.iter().any(|event| event.subject == last)
    })?;

    let events = Value::from_iter(stream.take_events().into_iter().map(|event| event.body));
    let listed = json!(client.alerts("grouped=false")?);
    let found = search(client, SEALED)? + &search(client, ERASED)?;
    Ok(format!("{events}{listed}{found}"))
}

/// Checks that `text` contains all `ids`, and none of the `secrets`.
fn check_text(text: &str, ids: &[String], secrets: &[&str]) -> Result<()> {
    let lost = Vec::from_iter(ids.iter().filter(|id| !text.contains(*id)));
    ensure!(lost.is_empty(), "lost {lost:?}");
    for secret in secrets {
        ensure!(!text.contains(secret), "leaked {secret}");
    }
    Ok(())
}
