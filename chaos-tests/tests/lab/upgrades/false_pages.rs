//! An upgrade, and the return to a backup, must neither wake people nor end what they have not answered.
//!
//! UA has a site of three nodes, and LT has one node. Each has a [`Desk`]. PL never runs, so both must call it.
//! `make chaos BASE=COMMIT` runs this test.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use chaos_tests::lab::feed_consumers::Firewall;
use chaos_tests::lab::{Client, binary, elements, text};
use serde_json::{Value, json};

use super::desk::{Desk, MARKER, Received, acknowledge};
use super::gateways::Incident;
use super::release::{Release, previous_binary};
use crate::site_lab::{SECONDS_MAX, SiteLab, alert};

const UA: [usize; 3] = [0, 1, 2];
const LT: usize = 3;
const NODES: [usize; 4] = [0, 1, 2, LT];

/// Words that no log may have after an upgrade. A node logs `rebuilt store` after a rebuild.
const ALARMING: [&str; 3] = [" ERROR ", " WARN ", "rebuilt store"];

/// The warning of any node that writes after a restart before a peer has answered (docs/design/logs.md).
const EARLY_WRITE: &str = "no peer confirmed after startup";

/// Words that only the page about the calls has.
const CALL: &str = "Not delivered to PL";

#[test]
fn upgrade_from_previous_release_and_return_send_no_false_page() -> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(());
    };
    let old = Release::new(previous)?;
    let new = Release::new(binary::find()?)?;
    ensure!(old.version != new.version, "both are {}", old.version);

    let mut federation = Federation::found(&old)?;
    let restore_ua = federation.site.back_up(0, "ua.age")?;
    let restore_lt = federation.site.back_up(LT, "lt.age")?;

    federation.upgrade(0, &new)?;
    federation.deliver_alone(0)?;
    federation.deliver_alone(1)?;
    for node in [1, 2, LT] {
        federation.upgrade(node, &new)?;
    }
    for desk in &federation.desks {
        ensure!(desk.resets == 0, "{} has had a reset", desk.member);
    }
    federation.check_listed_false_positives()?;
    federation.change_paging_alerts()?;
    federation.answer_pages()?;
    federation.update_readdressed_warnings()?;
    federation.answer_pages()?;

    federation.go_back(0, &old, &restore_ua)?;
    federation.deliver_alone(0)?;
    federation.go_back(LT, &old, &restore_lt)?;
    federation.record_calls()
}

struct Federation<'a> {
    site: SiteLab,
    /// The release that is installed on each node.
    releases: [&'a Release; NODES.len()],
    desks: [Desk; 2],
    /// For each desk, what it must have received so far.
    expected: Vec<Received>,
    /// For each desk, the alerts that it must still have, by ID.
    alerts: Vec<BTreeMap<String, Value>>,
}

impl<'a> Federation<'a> {
    /// Starts the nodes with `release`, and leaves each desk with open pages of many kinds.
    fn found(release: &'a Release) -> Result<Federation<'a>> {
        let site = release.start_federation(UA.len(), &NODES)?;

        let mut federation = Federation {
            desks: [Desk::add(&site, &UA, "UA")?, Desk::add(&site, &[LT], "LT")?],
            site,
            releases: [release; NODES.len()],
            expected: Vec::new(),
            alerts: Vec::new(),
        };

        let [ua, lt] = &federation.desks;
        for (desk, other) in [(ua, lt), (lt, ua)] {
            federation.raise_items(desk, other)?;
            federation.work_on_imports(desk, other)?;
        }
        federation.wait_replicated()?;

        // The pagers come last, because a page that is open waits before it sends a change.
        for desk in &federation.desks {
            desk.add_pager(&federation.site.lab)?;
            federation.wait_for_incident(desk, &[CALL])?;
        }
        federation.settle()?;
        federation.expected = Vec::from_iter(federation.desks.iter().map(Desk::received));
        federation.accept_alerts()?;
        Ok(federation)
    }

    /// Makes `other` cause urgent items at `desk`.
    fn raise_items(&self, desk: &Desk, other: &Desk) -> Result<()> {
        let author = self.site.client(other.node);
        let reader = self.site.client(desk.node);
        let publish = |title: &str, fields: Value| {
            let mut draft = alert(&format!("{title} in {}", other.member), "amber");
            for (name, value) in fields.as_object().into_iter().flatten() {
                draft[name] = value.clone();
            }
            anyhow::Ok(author.publish(&draft)?.id)
        };
        let acknowledged = |title| {
            let id = publish(title, json!({"severity": "extreme"}))?;
            self.wait_replicated()?;
            acknowledge(reader, &id)?;
            self.wait_replicated().map(|()| id)
        };

        // Only three of these get a page of their own.
        for number in 1..=5 {
            publish(&format!("Outage {number}"), json!({}))?;
        }
        let tomorrow = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24);
        let forecast =
            json!({"urgency": "future", "onset": tomorrow.to_string(), "class": "priority"});
        publish("Forecast", forecast)?;

        acknowledged("Acknowledged")?;
        author.update(&acknowledged("Changed")?, &json!({"instruction": "Leave."}))?;
        let member = desk.member;
        for command in [
            format!("cancel {} --reason Mistake", acknowledged("Cancelled")?),
            format!("comment {} Ready? --ask {member}", acknowledged("Asked")?),
        ] {
            self.site.run(other.node, &format!("alert {command}"))?;
        }

        let everywhere = json!({"severity": "extreme", "audience": ["UA", "LT", "PL"]});
        publish("Unanswered", everywhere.clone())?;
        self.site.wait("the call", || {
            Ok(self.site.run(other.node, "duty")?.contains("--not-reached"))
        })?;
        self.site
            .run(other.node, "duty note Voicemail --not-reached PL")?;
        publish("Undelivered", everywhere).map(drop)
    }

    /// Makes `desk` acknowledge its warnings but one, readdress one to `other` alone, and report a false positive.
    fn work_on_imports(&self, desk: &Desk, other: &Desk) -> Result<()> {
        let client = self.site.client(desk.node);
        let member = desk.member;
        let smoke = self.find(desk, &format!("Smoke in {member}"))?;
        acknowledge(client, &smoke)?;

        let flood = format!("Flood in {member}");
        let id = self.find(desk, &flood)?;
        let readdress = format!("alert readdress {id} --to {} --reason Border", other.member);
        self.site.run(desk.node, &readdress)?;
        self.wait_replicated()?;
        let copy = self.find(desk, &flood)?;
        acknowledge(client, &copy)?;
        acknowledge(self.site.client(other.node), &copy)?;

        // Each member reports a value of the other's table.
        let value = format!("wrong.{}.example", other.member.to_lowercase());
        for table in client.alerts(&format!("grouped=false&owner={}", other.member))? {
            let id = text(&table, "id");
            let table = client.alert(&id)?;
            if let Some(found) = elements(&table["indicators"]).find(|it| it["value"] == value) {
                let report = json!({"id": "1", "of": found["iid"], "kind": "false-positive"});
                client.respond(&id, &json!({"sightings": [report]}))?;
            }
        }
        Ok(())
    }

    /// Replaces the binary of `node`, and checks its first start.
    fn upgrade(&mut self, node: usize, release: &'a Release) -> Result<()> {
        let lab = &mut self.site.lab;
        let step = format!("after the upgrade of {}", lab.node(node).name());
        lab.node_mut(node).stop()?;
        let logged_bytes = lab.node(node).log()?.len();

        self.start(node, release)?;
        self.site.wait_for_group()?;
        self.check(&step)?;

        let log = self.site.lab.node(node).log()?;
        let mut lines = Vec::from_iter(log[logged_bytes..].lines());
        lines.retain(|line| ALARMING.iter().any(|word| line.contains(word)));
        lines.retain(|line| !line.contains(EARLY_WRITE));
        ensure!(lines.is_empty(), "{step}: {lines:#?}");
        Ok(())
    }

    /// Returns `node` to `release` with the command `restore`, as `docs/operations/upgrade.md` says.
    fn go_back(&mut self, node: usize, release: &'a Release, restore: &str) -> Result<()> {
        self.site.lab.node_mut(node).stop()?;
        self.site.lab.set_binary(&release.binary);
        self.site.run(node, restore)?;

        self.start(node, release)?;
        self.site.wait_for_group()?;
        self.check("after the restore")
    }

    /// Moves the sinks and sources of UA to `node`, by stopping its siblings for a while.
    fn deliver_alone(&mut self, node: usize) -> Result<()> {
        self.desks[0].node = node;
        let siblings = UA.into_iter().filter(|it| *it != node);

        for sibling in siblings.clone() {
            self.site.lab.node_mut(sibling).stop()?;
        }
        self.check(&format!("while {} delivers", self.releases[node].version))?;

        for sibling in siblings {
            self.start(sibling, self.releases[sibling])?;
        }
        self.site.wait_for_group()?;
        self.check("after the return of the siblings")
    }

    fn start(&mut self, node: usize, release: &'a Release) -> Result<()> {
        self.releases[node] = release;
        self.site.lab.set_binary(&release.binary);
        self.site.lab.start(node).map(drop)
    }

    fn check_listed_false_positives(&self) -> Result<()> {
        for (node, value) in [(0, "wrong.lt.example"), (LT, "wrong.ua.example")] {
            let listed = self.site.lab.json(node, "false-positive list")?;
            let values =
                Value::from_iter(elements(&listed["items"]).map(|it| it["values"].clone()));
            ensure!(values == json!([[value]]), "{listed}");
        }
        Ok(())
    }

    /// Checks that a new instruction rings although the page of its alert dates from before the upgrade.
    fn change_paging_alerts(&mut self) -> Result<()> {
        for (author, reader) in [(0, 1), (1, 0)] {
            let author = &self.desks[author];
            let title = format!("Changed in {}", author.member);
            let id = self.find(author, &title)?;

            let change = json!({"instruction": "Return."});
            self.site.client(author.node).update(&id, &change)?;
            self.expect_news(&id, &title, "Return.", &[reader])?;
        }
        Ok(())
    }

    /// Checks that the readdressed warnings follow their sources, and that only news rings.
    fn update_readdressed_warnings(&mut self) -> Result<()> {
        for index in 0..self.desks.len() {
            let title = format!("Flood in {}", self.desks[index].member);
            let copy = self.find(&self.desks[index], &title)?;

            self.desks[index].documents.update("Flood", "Stay inside.");
            self.settle()?;
            self.accept_alerts()?;
            self.check("after a repetition")?;

            self.desks[index].documents.update("Flood", "Evacuate.");
            self.expect_news(&copy, &title, "Evacuate.", &[0, 1])?;
        }
        Ok(())
    }

    /// Checks that the new `instruction` of the alert `id` is mailed once to each desk, and that it replaces the incident
    /// with its `title` at the desks in `ringing`.
    fn expect_news(
        &mut self,
        id: &str,
        title: &str,
        instruction: &str,
        ringing: &[usize],
    ) -> Result<()> {
        for &index in ringing {
            let news = self.wait_for_incident(&self.desks[index], &[title, instruction])?;
            let incidents = &mut self.expected[index].incidents;
            for incident in incidents.iter_mut() {
                incident.is_open &= !incident.summary.contains(title);
            }
            incidents.push(news);
        }

        self.settle()?;
        for (desk, expected) in self.desks.iter().zip(&mut self.expected) {
            let last = desk.received().mail.pop().filter(|mail| mail.contains(id));
            expected.mail.push(last.context("the news was not mailed")?);
        }

        self.accept_alerts()?;
        self.check(&format!("after news of {title}"))
    }

    /// Answers all items but the calls, one at a time. That must resolve their incidents, and open none.
    ///
    /// The incidents of the calls stay open for the return to the backups.
    fn answer_pages(&mut self) -> Result<()> {
        for (desk, expected) in self.desks.iter().zip(&mut self.expected) {
            let client = self.site.client(desk.node);
            for item in elements(&client.read("/api/v1/attention")?["items"]) {
                let id = text(item, "alert");
                if item["action"] == "acknowledge" {
                    acknowledge(client, &id)?;
                } else if item["action"] == "reply" {
                    self.site.run(desk.node, &format!("duty clear {id}"))?;
                }
            }

            for incident in &mut expected.incidents {
                incident.is_open &= incident.summary.contains(CALL);
            }
        }
        self.accept_alerts()?;
        self.check("after the answers")
    }

    /// Records the calls to PL, which must resolve the last incidents.
    fn record_calls(&mut self) -> Result<()> {
        for (desk, expected) in self.desks.iter().zip(&mut self.expected) {
            self.site.run(desk.node, "duty note Told --reached PL")?;
            for incident in &mut expected.incidents {
                incident.is_open = false;
            }
        }
        self.accept_alerts()?;
        self.check("after the calls")
    }

    /// Has all documents read again, and checks that nothing has changed for any desk.
    fn check(&mut self, step: &str) -> Result<()> {
        println!("checking {step}");
        self.settle().context(step.to_owned())?;

        for (index, desk) in self.desks.iter().enumerate() {
            let member = desk.member;
            assert_eq!(desk.received(), self.expected[index], "{member} {step}");

            let client = self.site.client(desk.node);
            let alerts = contents(client)?;
            ensure!(
                alerts.keys().eq(self.alerts[index].keys()),
                "{member} has other alerts {step}"
            );
            for (id, alert) in &alerts {
                assert_eq!(*alert, self.alerts[index][id], "{member} {step}");
            }

            // A report applies at its own member. The owner of the table still blocks the value.
            let mut firewall = Firewall::default();
            firewall.pull(client)?;
            let own = format!("wrong.{}", member.to_lowercase());
            let blocked = ["c2.lt", "c2.ua", "login.lt", "login.ua", &own];
            assert_eq!(
                Vec::from_iter(firewall.blocked),
                blocked.map(|name| format!("{name}.example")),
                "{member} {step}"
            );
        }
        Ok(())
    }

    /// Makes the present alerts the expected ones, after a step that was meant to change them.
    fn accept_alerts(&mut self) -> Result<()> {
        self.wait_replicated()?;

        self.alerts.clear();
        for desk in &self.desks {
            self.alerts.push(contents(self.site.client(desk.node))?);
        }
        Ok(())
    }

    /// Has all documents read again, and waits until whatever that or an earlier step causes has reached the desks.
    fn settle(&mut self) -> Result<()> {
        for desk in &mut self.desks {
            desk.documents.touch();
            desk.documents.wait_for_polls(&self.site.lab)?;
        }
        self.wait_replicated()?;

        for desk in &mut self.desks {
            desk.pass_marker(&self.site.lab).context(desk.member)?;
        }
        Ok(())
    }

    fn wait_replicated(&self) -> Result<()> {
        let mut running = NODES.to_vec();
        running.retain(|node| self.site.lab.node(*node).is_running());
        self.site.lab.wait_replicated(&running, SECONDS_MAX)
    }

    /// Waits for an open incident whose summary has all `words`, and returns it.
    fn wait_for_incident(&self, desk: &Desk, words: &[&str]) -> Result<Incident> {
        let find = || {
            let incidents = desk.received().incidents;
            let has_words = |it: &&Incident| words.iter().all(|word| it.summary.contains(word));
            let found = incidents.iter().filter(has_words).find(|it| it.is_open);
            found
                .cloned()
                .with_context(|| format!("{} has only {incidents:#?}", desk.member))
        };

        self.site
            .wait(&format!("a page with {words:?}"), || find().map(|_| true))?;
        find()
    }

    /// Returns the ID of the active alert with this `title`.
    fn find(&self, desk: &Desk, title: &str) -> Result<String> {
        let client = self.site.client(desk.node);
        let mut alerts = client.alerts("grouped=false&status=active")?.into_iter();
        let found = alerts.find(|alert| alert["title"] == title);
        Ok(text(
            &found.with_context(|| format!("no alert {title:?}"))?,
            "id",
        ))
    }
}

/// Returns the whole view of each alert but the markers, by its ID.
fn contents(client: &Client) -> Result<BTreeMap<String, Value>> {
    let mut contents = BTreeMap::new();
    for listed in client.alerts("grouped=false")? {
        if !text(&listed, "title").starts_with(MARKER) {
            let id = text(&listed, "id");
            let mut alert = client.alert(&id)?;

            // Each node of a site has its own.
            alert["received_at"].take();
            contents.insert(id, alert);
        }
    }
    Ok(contents)
}
