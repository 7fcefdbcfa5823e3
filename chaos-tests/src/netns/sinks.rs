//! The receivers of a site's sinks: webhooks that keep a copy of the alerts, a chat channel and a pager.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use serde_json::{Value, json};
use vatra_client::reqwest::Method;
use vatra_sim::scenario::format::verbs::{Action, Receiving};

use super::consumers::FILTER;
use super::history::{Alert, Comparison, Event, Page, Reader, first_mark, mark_in};
use super::machine::Machine;
use super::run::Run;
use crate::lab::receiver::Receiver;
use crate::lab::stream_consumer::AlertCopy;
use crate::lab::{Client, text};

/// The address of all receivers. Only an `unplug` step keeps a node from reaching it.
pub(super) const RECEIVERS_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);
/// Minimum size of a site that has a duty desk. Its sinks must survive the loss or restore of any one node.
pub(super) const DESK_NODES_MIN: usize = 3;
/// Time that a working receiver takes to respond. Two deliverers can only overlap if requests take some time.
const RESPONSE_TIME: Duration = Duration::from_millis(30);
/// Interval at which the operator of a single node looks whether its webhook is paused.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The name of the webhook without a filter.
pub(super) const HOOK: &str = "hook";

/// The sinks of one site.
pub(super) struct SiteSinks {
    webhooks: Vec<Webhook>,
    pub desk: Option<Desk>,
}

struct Webhook {
    name: &'static str,
    filter: &'static str,
    /// A client with the clearance of the sink.
    client: Client,
    receiver: Receiver,
    copy: Mutex<AlertCopy>,
}

/// What the people of a site receive, and what they have done.
pub(super) struct Desk {
    chat: Receiver,
    pager: Receiver,
    /// The nodes of the site, by the `source` of their events.
    nodes: BTreeMap<String, usize>,
    /// The headlines of the pages that have not been closed, by subject.
    pub open_pages: Mutex<BTreeMap<String, String>>,
    /// The IDs of the alerts whose removal an officer has cleared, each with the ID of the note that records it.
    pub cleared: Mutex<BTreeMap<String, String>>,
}

impl SiteSinks {
    /// Returns whether the site of `machine` has a duty desk.
    pub(super) fn has_desk(run: &Run, machine: &Machine) -> bool {
        run.scenario.workload.consumers && run.site(machine).count() >= DESK_NODES_MIN
    }

    /// Adds the sinks to the site of `machine`.
    pub(super) fn start(run: &Run, machine: &Machine) -> anyhow::Result<SiteSinks> {
        let mut sinks = SiteSinks {
            webhooks: vec![Webhook::start(run, machine, HOOK, "", "green")?],
            desk: None,
        };

        if SiteSinks::has_desk(run, machine) {
            let filtered = Webhook::start(run, machine, "filtered-hook", FILTER, "clear")?;
            sinks.webhooks.push(filtered);
            sinks.desk = Some(Desk::start(run, machine)?);
        }
        Ok(sinks)
    }

    /// Records what the receivers accept until the run ends, and makes them fail as the `webhook` steps specify.
    pub(super) fn receive(&self, run: &Run, machine: &Machine) {
        let is_single = run.site(machine).count() == 1;
        let mut checked_at = Instant::now();
        let mut is_paused = |machine: &Machine| {
            if checked_at.elapsed() < PAUSE_CHECK_INTERVAL
                || machine.state().undisturbed().is_none()
            {
                return false;
            }
            checked_at = Instant::now();

            let response = machine.client.get("/api/v1/subscriptions");
            let list = response.map(|it| it.json()).unwrap_or_default();
            let mut all = list["items"].as_array().into_iter().flatten();
            all.any(|it| it["name"] == HOOK && it["paused"].is_string())
        };

        let mut has_failed = false;
        while run.continues_after(50) {
            let mode = run.site(machine).find_map(|node| {
                node.state().fault(|action| match action {
                    Action::Webhook { mode, .. } => Some(*mode),
                    _ => None,
                })
            });
            self.respond_as(mode);

            // A short scenario cannot wait for the backoff, so it resumes the webhook as an operator would. So must the
            // operator of a single node after a restore, once the node has recovered. The sinks of a desk must recover by
            // themselves.
            if mode.is_some() {
                has_failed = self.desk.is_none();
            } else if (has_failed || (is_single && is_paused(machine))) && !is_recovering(machine) {
                let path = format!("/api/v1/subscriptions/{HOOK}/resume");
                has_failed = machine.client.post(&path, &json!({})).is_err();
            }

            for webhook in &self.webhooks {
                webhook.record(run, machine);
            }
            if let Some(desk) = &self.desk {
                run.fail_on(desk.record(run, machine));
            }
        }
    }

    fn respond_as(&self, mode: Option<Receiving>) {
        let status_of: fn(&str) -> u16 = match mode {
            Some(Receiving::Dead) => |_| 0,
            Some(Receiving::Refuses) => |_| 500,
            Some(Receiving::Slow) => |_| accept_after(Duration::from_secs(2)),
            None => |_| accept_after(RESPONSE_TIME),
        };

        let webhooks = self.webhooks.iter().map(|it| &it.receiver);
        let others = self.desk.iter().flat_map(|it| [&it.chat, &it.pager]);
        for receiver in webhooks.chain(others) {
            receiver.respond_with(status_of);
        }
    }

    /// Returns what each webhook holds, and what the node lists for it.
    pub(super) fn compare(&self) -> anyhow::Result<Vec<Comparison>> {
        let mut comparisons = Vec::new();
        for webhook in &self.webhooks {
            comparisons.push(Comparison {
                consumer: format!("webhook \"{}\"", webhook.name),
                held: webhook.copy.lock().held(),
                listed: AlertCopy::listed(&webhook.client, webhook.filter)?,
                is_reset: false,
            });
        }

        Ok(comparisons)
    }
}

fn is_recovering(machine: &Machine) -> bool {
    let response = machine.client.get("/api/v1/doctor");
    let doctor = response.map(|it| it.json()).unwrap_or_default();

    let mut findings = doctor["findings"].as_array().into_iter().flatten();
    findings.any(|finding| finding["code"] == "recovering")
}

impl Webhook {
    fn start(
        run: &Run,
        machine: &Machine,
        name: &'static str,
        filter: &'static str,
        tlp: &str,
    ) -> anyhow::Result<Webhook> {
        let receiver = Receiver::bind(RECEIVERS_IP)?;
        let mut conditions = vec!["record=alert"];
        conditions.extend(filter.split_terminator('&'));

        let mut sink = receiver.sink();
        sink["tlp"] = json!(tlp);
        add_sink(machine, name, &json!({"sink": sink, "filter": conditions}))?;

        Ok(Webhook {
            name,
            filter,
            client: machine.add_token(run, "sink", tlp)?,
            receiver,
            copy: Mutex::default(),
        })
    }

    fn record(&self, run: &Run, machine: &Machine) {
        for event in self.receiver.take_events() {
            if let Some(alert) = Alert::of(&event["data"]) {
                run.record(Event::Posted {
                    node: machine.index,
                    sink: self.name.to_owned(),
                    alert: alert.mark,
                });

                if self.name == HOOK {
                    let id = text(&event, "id");
                    machine.record_read(run, run.now(), Reader::Webhook, id, alert);
                }
            }

            self.copy.lock().apply(event);
        }
    }
}

impl Desk {
    fn start(run: &Run, machine: &Machine) -> anyhow::Result<Desk> {
        let add = |name: &str, setting: &str, value: Value| {
            let receiver = Receiver::bind(RECEIVERS_IP)?;
            let mut sink = receiver.sink();
            sink[setting] = value;
            add_sink(machine, name, &json!({"sink": sink})).map(|()| receiver)
        };

        let mut nodes = BTreeMap::new();
        for node in run.site(machine) {
            let member = &run.federation.codes[node.index];
            let key = text(&node.client.status()?, "node");
            nodes.insert(format!("vatra://{member}/{key}"), node.index);
        }

        Ok(Desk {
            chat: add("chat", "preset", json!("slack"))?,
            pager: add("pager", "attention", json!({"escalate_seconds": 60}))?,
            nodes,
            open_pages: Mutex::default(),
            cleared: Mutex::default(),
        })
    }

    fn record(&self, run: &Run, machine: &Machine) -> anyhow::Result<()> {
        for post in self.chat.take_events() {
            if let Some(alert) = first_mark(&post.to_string()) {
                run.record(Event::Posted {
                    node: machine.index,
                    sink: "chat".to_owned(),
                    alert,
                });
            }
        }

        for event in self.pager.take_events() {
            let data = &event["data"];
            let item = &data["item"];
            let page = Page {
                subject: text(&event, "subject"),
                is_closed: data["action"] == "closed",
                kind: text(item, "kind"),
                headline: text(data, "headline"),
                announces: mark_in(&item["title"]).filter(|_| item["kind"] == "new"),
                is_shared: data["others"] != 0,
                member: run.federation.codes[machine.index].clone(),
            };

            if page.is_closed {
                self.open_pages.lock().remove(&page.subject);
            } else {
                let headline = page.headline.clone();
                self.open_pages
                    .lock()
                    .insert(page.subject.clone(), headline);
            }

            let source = text(&event, "source");
            let node = self.nodes.get(&source).copied();
            let node = node.with_context(|| format!("{source} has paged, but is no known node"))?;
            run.record(Event::Paged { node, page });
        }

        Ok(())
    }
}

fn add_sink(machine: &Machine, name: &str, body: &Value) -> anyhow::Result<()> {
    let path = format!("/api/v1/subscriptions/{name}");
    let response = machine.client.json(Method::PUT, &path, body)?;
    response.expect_status(200).map(drop)
}

fn accept_after(delay: Duration) -> u16 {
    std::thread::sleep(delay);
    200
}
