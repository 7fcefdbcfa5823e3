//! An upgrade and a downgrade that the duty desks and the subscribers do not notice.
//!
//! The previous release leaves the states that version 0.4.0 judges differently from 0.3.0: acknowledged changes, disputes,
//! warnings for tomorrow, an unanswered call, an open page and resolved forks. UA has three nodes, and LT has one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, ensure};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Client, Event, Lab, LabConfig, Start, binary, elements, text};
use chaos_tests::prerequisites::skip;
use serde_json::{Value, json};
use vatra_protocol::WallMs;

use super::{LT, NODES, PL, RECIPIENTS, Release, UA, previous_binary};
use crate::attention::paging::now;
use crate::cutoffs::vatra;
use crate::forks::fork_log;
use crate::search::with;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert};
use crate::upgrades::load::routine;
use crate::upgrades::receivers::add_webhook;

/// The releases whose upgrade changes the record schema, and therefore rebuilds the store.
const REBUILT_RELEASES: [&str; 2] = ["0.1.0", "0.2.0"];

/// The pause after an unanswered call. It ends during the test, so that a call that would page again does so.
const DEADLINE_SECONDS: u64 = 3;

const HOUR_MS: u64 = 3_600_000;

#[test]
fn upgrade_and_downgrade_wake_nobody_and_reset_no_subscriber() -> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(());
    };

    let old = Release::new(previous)?;
    let new = Release::new(binary::find()?)?;
    let is_rebuilt = REBUILT_RELEASES
        .iter()
        .any(|release| old.version.starts_with(release));
    if is_rebuilt {
        skip(format_args!("{} has another schema", old.version));
        return Ok(());
    }

    let mut desks = Desks::found(&old)?;
    let acknowledged = desks.change_acknowledged_alerts()?;
    desks.dispute_alerts()?;
    desks.warn_of_tomorrow()?;
    desks.call_in_vain()?;
    let open = desks.page_ua("Unread")?;

    desks.install(&new, &open).context("the upgrade")?;

    // The new release records what its desk knows, which the old one must ignore.
    desks.lab().json(0, &format!("alert ack {open}"))?;
    let order = json!({"instruction": "Reconnect the feeder."});
    desks.site.client(LT).update(&acknowledged, &order)?;
    desks.acknowledge(0, &acknowledged)?;
    desks.write_jointly()?;
    let open = desks.page_ua("Still unread")?;

    desks.install(&old, &open).context("the downgrade")?;

    desks.lab().json(0, &format!("alert ack {open}"))?;
    desks.wait_for_open_pages(&[])
}

struct Desks {
    site: SiteLab,
    /// The pager of UA.
    pager: Receiver,
}

/// What the people and the services at one node have been told.
#[derive(Debug, PartialEq, Eq)]
struct Told {
    /// The title and the status of each alert, by its ID.
    alerts: BTreeMap<String, String>,
    /// The items of the attention list that wake the desk.
    urgent_items: BTreeSet<String>,
    /// The codes of the issues that make the node unhealthy.
    issues: BTreeSet<String>,
}

impl Told {
    fn read(client: &Client) -> Result<Told> {
        let mut alerts = BTreeMap::new();
        for alert in client.alerts("grouped=false")? {
            let state = format!("{} {}", alert["title"], alert["status"]);
            alerts.insert(text(&alert, "id"), state);
        }

        let attention = client.read("/api/v1/attention")?;
        let urgent_items = elements(&attention["items"])
            .filter(|item| item["urgent"] == true)
            .map(|item| format!("{} {} {}", item["kind"], item["title"], item["member"]))
            .collect();

        let status = client.status()?;
        let issues = elements(&status["issues"])
            .map(|issue| text(issue, "code"))
            .collect();

        Ok(Told {
            alerts,
            urgent_items,
            issues,
        })
    }
}

impl Desks {
    /// Starts a federation of `release`, in which two nodes of PL have forked their logs and been revoked.
    fn found(release: &Release) -> Result<Desks> {
        let mut config = LabConfig::of(&["UA", "LT", "PL"]).with_site_size(UA.len());
        config.binary = Some(release.binary.clone());
        let mut lab = Lab::new(&config)?;
        for node in UA {
            let path = lab.node(node).dir().join("node.toml");
            let settings = fs::read_to_string(&path)?;
            let deadline = format!("\n[attention]\nflash_deadline_s = {DEADLINE_SECONDS}\n");
            fs::write(&path, settings + &deadline)?;
        }

        resolve_fork(&mut lab, PL + 1, Verdict::Forged)?;
        resolve_fork(&mut lab, PL + 2, Verdict::Genuine)?;

        for node in NODES {
            lab.start(node)?;
        }
        let site = SiteLab::form_group(lab, UA.len())?;

        let phones = json!([{"number": "+48 22 555 0100"}, {"number": "+48 22 555 0101"}]);
        let desk = json!({"name": "Duty desk", "phones": phones});
        site.client(PL)
            .post("/api/v1/contacts", &desk)?
            .expect_status(201)?;

        let pager = add_webhook(&site.lab, "pager --attention urgent --tlp amber --whole")?;
        let desks = Desks { site, pager };
        desks.acknowledge_all()?;
        Ok(desks)
    }

    fn lab(&self) -> &Lab {
        &self.site.lab
    }

    fn running(&self) -> Vec<usize> {
        let is_running = |node: &usize| self.lab().node(*node).is_running();
        NODES.into_iter().filter(is_running).collect()
    }

    fn replicate(&self) -> Result<()> {
        self.lab().wait_replicated(&self.running(), SECONDS_MAX)
    }

    fn acknowledge(&self, node: usize, id: &str) -> Result<()> {
        self.replicate()?;
        self.lab().json(node, &format!("alert ack {id}"))?;
        self.replicate()
    }

    /// Lets every desk acknowledge all that waits for it.
    fn acknowledge_all(&self) -> Result<()> {
        self.replicate()?;
        for node in [0, LT, PL] {
            let client = self.site.client(node);
            let listed = client.read("/api/v1/attention?unacknowledged=true")?;
            for item in elements(&listed["items"]) {
                self.acknowledge(node, &text(item, "alert"))?;
            }
        }

        Ok(())
    }

    /// Makes changes that do not outdate an acknowledgement in version 0.3.0. Returns the ID of a sealed alert.
    fn change_acknowledged_alerts(&self) -> Result<String> {
        let lt = self.site.client(LT);
        let changes = [
            json!({"handling": ["no-automated-action"]}),
            json!({"onset": in_hours(2)}),
            json!({"severity": "moderate"}),
        ];

        let mut id = String::new();
        for tlp in ["green", "amber"] {
            for change in &changes {
                let draft = with(alert("Changed", tlp), json!({"onset": in_hours(8)}));
                id = lt.publish(&draft)?.id;
                self.acknowledge_all()?;
                lt.update(&id, change)?;
            }
        }

        self.acknowledge_all()?;
        Ok(id)
    }

    /// Lets LT and PL contradict each other during a partition. UA only reads those alerts.
    fn dispute_alerts(&self) -> Result<()> {
        let lt = self.site.client(LT);
        let pl = self.site.client(PL);
        let joint = json!({"instruction": "Stand by.", "writers": ["LT", "PL"]});
        let orders = lt.publish(&with(alert("Orders", "green"), joint.clone()))?;
        let ending = lt.publish(&with(alert("Ending", "green"), joint))?;
        let bare = json!({"body": "Stand by.", "writers": ["LT", "PL"]});
        let report = lt.publish(&with(alert("Report", "green"), bare))?;
        self.acknowledge_all()?;

        pl.cut(json!("all"), 600, "test")?;
        self.site
            .wait("the partition", || Ok(pl.links_up()?.is_empty()))?;

        pl.update(&orders.id, &json!({"instruction": "Close the breaker."}))?;
        lt.update(&orders.id, &json!({"instruction": "Open the breaker."}))?;
        pl.update(&report.id, &json!({"body": "Close the line."}))?;
        lt.update(&report.id, &json!({"body": "Close no line."}))?;
        pl.update(&ending.id, &json!({"instruction": "Evacuate."}))?;
        lt.post(&format!("/api/v1/alerts/{}/cancel", ending.id), &json!({}))?
            .expect_status(200)?;

        // UA reads only the side of LT.
        self.lab().wait_replicated(&RECIPIENTS, SECONDS_MAX)?;
        for id in [&orders.id, &report.id, &ending.id] {
            self.lab().json(0, &format!("alert ack {id}"))?;
        }

        pl.heal()?;
        self.acknowledge_all()?;

        // The writers leave the disputes unsettled.
        for id in [&orders.id, &report.id, &ending.id] {
            let alert = lt.alert(id)?;
            let is_disputed = alert["conflicts"]
                .as_object()
                .is_some_and(|it| !it.is_empty())
                || alert["cancel_disputed"] == true;
            ensure!(is_disputed, "no dispute in {alert:#}");

            self.lab().json(LT, &format!("duty clear {id}"))?;
        }

        Ok(())
    }

    /// Lets UA change alerts that it writes with LT, and deal with their disputes, without acknowledging them again.
    fn write_jointly(&self) -> Result<()> {
        let ua = self.site.client(0);
        let lt = self.site.client(LT);
        let joint =
            json!({"instruction": "Stand by.", "onset": in_hours(8), "writers": ["LT", "UA"]});
        let publish = |title| -> Result<String> {
            let id = lt.publish(&with(alert(title, "amber"), joint.clone()))?.id;
            self.acknowledge(0, &id)?;
            Ok(id)
        };

        let restricted = publish("Restricted")?;
        let advanced = publish("Advanced")?;
        let settled = publish("Settled")?;
        let unsettled = publish("Unsettled")?;

        lt.cut(json!("all"), 600, "test")?;
        self.site
            .wait("the partition", || Ok(lt.links_up()?.is_empty()))?;

        // The order of UA is the later one, so it wins.
        let order = json!({"instruction": "Open the breaker."});
        for id in [&settled, &unsettled] {
            lt.update(id, &json!({"instruction": "Close the breaker."}))?;
            ua.update(id, &order)?;
        }

        lt.heal()?;
        self.replicate()?;

        ua.update(&restricted, &json!({"handling": ["no-automated-action"]}))?;
        ua.update(&advanced, &json!({"onset": in_hours(2)}))?;
        ua.update(&settled, &order)?;
        self.lab().json(0, &format!("duty clear {unsettled}"))?;

        for id in [&restricted, &advanced, &settled, &unsettled] {
            self.acknowledge(LT, id)?;
        }

        Ok(())
    }

    /// Publishes two extreme warnings for tomorrow. Nobody acknowledges the second.
    fn warn_of_tomorrow(&self) -> Result<()> {
        let future = json!({"urgency": "future", "onset": in_hours(24)});
        let warning = with(extreme("Storm tomorrow", "green"), future);

        self.site.client(LT).publish(&warning)?;
        self.acknowledge_all()?;
        self.site.client(LT).publish(&warning)?;
        self.replicate()
    }

    /// Stops PL for good, and lets UA try one of its two numbers about an extreme alert.
    fn call_in_vain(&mut self) -> Result<()> {
        self.site.lab.node_mut(PL).stop()?;

        let draft = extreme("Dam breach", "green");
        let id = self.site.client(0).publish(&draft)?.id;
        self.acknowledge(LT, &id)?;
        self.wait_for_open_pages(&[&id])?;

        self.lab().json(0, "duty note Voicemail --not-reached PL")?;
        self.wait_for_open_pages(&[])
    }

    /// Publishes a sealed alert at LT, and returns its ID once it is UA's only open page.
    fn page_ua(&self, title: &str) -> Result<String> {
        let id = self.site.client(LT).publish(&extreme(title, "amber"))?.id;
        self.wait_for_open_pages(&[&id])?;
        Ok(id)
    }

    /// Waits until the pages whose last event is not their closing are those about the `alerts`.
    fn wait_for_open_pages(&self, alerts: &[&str]) -> Result<()> {
        self.site.wait("the open pages", || {
            let mut open = BTreeMap::new();
            for event in self.pager.events() {
                open.insert(text(&event, "subject"), event["data"].clone());
            }
            open.retain(|_, page| page["action"] != "closed");

            let paged = BTreeSet::from_iter(open.values().map(|it| text(&it["item"], "alert")));
            let expected = BTreeSet::from_iter(alerts.iter().map(|id| (*id).to_owned()));
            ensure!(
                paged == expected,
                "open: {:#}",
                json!(Vec::from_iter(open.values()))
            );
            Ok(true)
        })
    }

    /// Installs `release` on one node after the other, while the alert `open` pages.
    ///
    /// Fails if a store is rebuilt, a subscriber gets an old event, a node shows anything else, or a false page is sent.
    fn install(&mut self, release: &Release, open: &str) -> Result<()> {
        let cursors = self.stream_ends()?;
        let before = RECIPIENTS.map(|node| Told::read(self.site.client(node)));
        let page_count = self.pager.count();

        self.site.lab.set_binary(&release.binary);
        for node in RECIPIENTS {
            self.site.lab.node_mut(node).stop()?;
            self.site.lab.start(node)?;
            self.site.wait_for_group()?;
        }

        // A real page shows that the pager has run, and its events end each stream.
        let probe = self.site.client(LT).publish(&extreme("Probe", "amber"))?.id;
        self.wait_for_open_pages(&[open, &probe])?;
        self.acknowledge(0, &probe)?;
        self.wait_for_open_pages(&[open])?;

        for ((node, before), cursor) in RECIPIENTS.into_iter().zip(before).zip(cursors) {
            self.check_node(node, release, &before?, cursor, &probe)
                .with_context(|| self.lab().node(node).name().to_owned())?;
        }

        // A failover may repeat the last event of a page, which is true, but it may not reopen or end one.
        let mut events = self.pager.events();
        let sent = events.split_off(page_count);
        let last_actions = BTreeMap::from_iter(
            events
                .iter()
                .map(|event| (text(event, "subject"), &event["data"]["action"])),
        );
        let probe_code = text(&self.site.client(0).alert(&probe)?, "code");
        for event in &sent {
            let is_probe = text(&event["data"], "headline").contains(&probe_code);
            let last_action = last_actions.get(&text(event, "subject"));
            let is_repeated = last_action == Some(&&event["data"]["action"]);
            ensure!(is_probe || is_repeated, "a false page: {event:#}");
        }

        Ok(())
    }

    /// Publishes a routine alert, and returns the cursor of its event at each of the [`RECIPIENTS`].
    fn stream_ends(&self) -> Result<Vec<String>> {
        self.replicate()?;
        let last = self.site.client(LT).publish(&routine("End", "green"))?.id;

        let mut cursors = Vec::new();
        for node in RECIPIENTS {
            let mut events = self.events_until(node, Start::First, &last)?;
            cursors.push(events.pop().context("no event")?.cursor);
        }

        Ok(cursors)
    }

    /// Returns the events of `node` from `start` to at least the first one about the alert `last`.
    fn events_until(&self, node: usize, start: Start, last: &str) -> Result<Vec<Event>> {
        let stream = self.site.client(node).follow(start)?;
        stream.wait(SECONDS_MAX, "the stream", |events| {
            events.iter().any(|event| event.subject == last)
        })?;

        Ok(stream.take_events())
    }

    /// Checks that only the alert `probe` has changed at `node` since the state `before` and the `cursor`.
    fn check_node(
        &self,
        node: usize,
        release: &Release,
        before: &Told,
        cursor: String,
        probe: &str,
    ) -> Result<()> {
        let client = self.site.client(node);
        ensure!(client.status()?["version"] == release.version);

        let log = self.lab().node(node).log()?;
        ensure!(!log.contains("rebuilding store"), "the store was rebuilt");

        for event in self.events_until(node, Start::After(cursor), probe)? {
            let is_new = event.subject == probe || event.kind == "vatra.checkpoint";
            ensure!(is_new, "the subscriber has received {:#}", event.body);
        }

        self.site.wait("the earlier state", || {
            let mut after = Told::read(client)?;
            after.alerts.remove(probe);
            ensure!(after == *before, "{before:#?} has become {after:#?}");
            Ok(true)
        })
    }
}

/// The result of verifying the branch that a cutoff does not name.
enum Verdict {
    Forged,
    Genuine,
}

/// Forks the log of `node`, revokes its key with one branch, and then resolves the finding as `keys.md` prescribes.
fn resolve_fork(lab: &mut Lab, node: usize, verdict: Verdict) -> Result<()> {
    for index in [0, LT, node] {
        lab.start(index)?;
    }
    fork_log(lab, node, [0, LT])?;

    let name = lab.node(node).name();
    let revoke = format!("node revoke {name} --member @members/pl --force");
    lab.start(LT)?;
    vatra(lab, &format!("{revoke} --dir @lt-1"))?;
    lab.start(0)?;

    // Only the node that has stored the other branch can keep it.
    let mut remedy = String::new();
    lab.wait_until(SECONDS_MAX, "the finding", || {
        let finding = lab.client(0).finding("fork")?.unwrap_or_default();
        remedy = text(&finding, "remedy");
        Ok(remedy.contains("`--keep "))
    })?;
    lab.wait_converged(&[0, LT], SECONDS_MAX)?;

    let advised = remedy.split("`--keep ").nth(1).context("no option")?;
    let (log, rest) = advised.split_once(':').context("no log")?;
    let kept = match verdict {
        Verdict::Forged => rest.split('`').next().context("no number")?,
        Verdict::Genuine => "all",
    };
    vatra(lab, &format!("{revoke} --dir @ua-1 --keep {log}:{kept}"))?;

    for index in [0, LT] {
        lab.wait_until(SECONDS_MAX, "the end of the finding", || {
            Ok(lab.client(index).finding("fork")?.is_none())
        })?;
    }
    for index in [0, LT] {
        lab.node_mut(index).stop()?;
    }

    Ok(())
}

/// Returns an alert that gets a page of its own, however many its member has caused.
fn extreme(title: &str, tlp: &str) -> Value {
    with(alert(title, tlp), json!({"severity": "extreme"}))
}

fn in_hours(hours: u64) -> String {
    WallMs(now().0 + hours * HOUR_MS).to_string()
}
