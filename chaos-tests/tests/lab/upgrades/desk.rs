//! A member's pager, mail sink, sources and subscribers, and what they have received.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use chaos_tests::lab::{Client, Lab};
use serde_json::json;
use tokio::time::timeout;
use vatra_client::Events;
use vatra_client::blocking::wait;
use vatra_client::types::{StreamParameters, StreamStart, SubscriptionName};

use super::documents::Documents;
use super::gateways::{Incident, MailRelay, PagerDuty};
use crate::site_lab::{SECONDS_MAX, SiteLab, alert};

/// The title of the alerts that serve as barriers.
pub(super) const MARKER: &str = "Marker";
/// Lets a sink show the titles of sealed alerts.
const CLEARED: &str = "--tlp amber --whole";

pub(super) struct Desk {
    pub(super) member: &'static str,
    /// The running node at which its people work.
    pub(super) node: usize,
    pub(super) documents: Documents,
    pager: PagerDuty,
    relay: MailRelay,
    any_node: vatra_client::Client,
    /// For each node, a stream without a name, as a mirror has. Its cursor is valid only at that node.
    mirrors: BTreeMap<usize, Events>,
    /// The number of `vatra.reset` events that the mirrors and the named subscriber have received.
    pub(super) resets: usize,
    markers: Vec<String>,
}

/// What has reached the people of a desk, apart from markers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Received {
    pub(super) incidents: Vec<Incident>,
    pub(super) mail: Vec<String>,
}

impl Desk {
    /// Adds everything but the pager to the site of `member`, which consists of `nodes`.
    pub(super) fn add(site: &SiteLab, nodes: &[usize], member: &'static str) -> Result<Desk> {
        let lab = &site.lab;
        let node = nodes[0];

        let clients = site.token_on(nodes, "tickets", "operator", "amber")?;
        let mut mirrors = BTreeMap::new();
        for (node, client) in nodes.iter().zip(&clients) {
            mirrors.insert(*node, follow(&client.typed()?, None));
        }
        let urls = Vec::from_iter(clients.iter().map(Client::url));
        let urls = Vec::from_iter(urls.iter().map(String::as_str));

        let relay = MailRelay::start()?;
        let addresses = "--from vatra@cert.example --to duty@cert.example";
        let sink = format!("email mail {CLEARED} {addresses} --url {}", relay.url);
        lab.run(node, &format!("sink add {sink}"))?;

        Ok(Desk {
            member,
            node,
            documents: Documents::add(lab, node, member)?,
            pager: PagerDuty::start()?,
            relay,
            any_node: vatra_client::Client::new(&urls, clients[0].token())?,
            mirrors,
            resets: 0,
            markers: Vec::new(),
        })
    }

    pub(super) fn add_pager(&self, lab: &Lab) -> Result<()> {
        let key = lab.write("routing.key", "0123456789abcdef0123456789abcdef")?;
        let gateway = format!("--url {} --allow-private", self.pager.url());
        let sink = format!("pager --preset pagerduty {CLEARED} {gateway} --secret-file {key}");
        lab.run(self.node, &format!("sink add webhook {sink}"))
            .map(drop)
    }

    pub(super) fn received(&self) -> Received {
        let mut incidents = self.pager.incidents();
        incidents.retain(|incident| !incident.summary.contains(MARKER));

        let mut mail = self.relay.messages();
        mail.retain(|headers| !self.markers.iter().any(|id| headers.contains(id)));
        Received { incidents, mail }
    }

    /// Waits until the pager, the mail sink and the subscribers have handled all that the desk's node stores.
    ///
    /// A new alert may overtake other pages, but the closing of its page is the least important event.
    pub(super) fn pass_marker(&mut self, lab: &Lab) -> Result<()> {
        let title = format!("{MARKER} {}.", self.markers.len());
        let mut marker = alert(&title, "amber");
        marker["severity"] = json!("extreme");
        marker["audience"] = json!([self.member]);

        // With an external ID, an alert pages its own member.
        marker["external_id"] = json!(format!("marker:{}", self.markers.len()));
        let client = lab.client(self.node);
        let id = client.publish(&marker)?.id;
        self.markers.push(id.clone());

        let is_open = || {
            let mut incidents = self.pager.incidents().into_iter();
            let incident = incidents.rfind(|incident| incident.summary.contains(&title));
            incident.map(|it| it.is_open).context("it has not rung")
        };
        lab.wait_until(SECONDS_MAX, "the page of the marker", is_open)?;
        acknowledge(client, &id)?;
        lab.wait_until(SECONDS_MAX, "its resolution", || Ok(!is_open()?))?;
        lab.wait_until(SECONDS_MAX, "its mail", || {
            Ok(self.relay.messages().iter().any(|it| it.contains(&id)))
        })?;

        // The named subscriber connects anew, so only the site knows its position.
        let mut named = follow(&self.any_node, Some("tickets"));
        self.resets += wait(read_until(&mut named, &id, true))?;
        for (node, mirror) in &mut self.mirrors {
            if lab.node(*node).is_running() {
                self.resets += wait(read_until(mirror, &id, false))?;
            }
        }
        Ok(())
    }
}

pub(super) fn acknowledge(client: &Client, id: &str) -> Result<()> {
    client
        .respond(id, &json!({"acknowledged": {"by": "desk"}}))
        .map(drop)
}

fn follow(client: &vatra_client::Client, name: Option<&str>) -> Events {
    client.follow(StreamParameters {
        name: name.map(|name| SubscriptionName(name.to_owned())),
        from: Some(StreamStart::Beginning),
        ..StreamParameters::default()
    })
}

/// Reads `events` up to the first one about the alert `id`, and returns the number of resets among them.
async fn read_until(events: &mut Events, id: &str, is_named: bool) -> Result<usize> {
    let mut resets = 0;
    loop {
        let event = timeout(Duration::from_secs(SECONDS_MAX), events.next()).await??;
        resets += usize::from(event.r#type == "vatra.reset");

        if event.subject.is_some_and(|it| it.to_string() == id) {
            if is_named {
                events.acknowledge(&event).await?;
            }
            return Ok(resets);
        }
    }
}
