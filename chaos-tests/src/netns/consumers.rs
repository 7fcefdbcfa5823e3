//! Consumers that keep their state and their cursors through all faults, and their final comparison with the node (S8).

use std::collections::BTreeSet;

use serde_json::Value;
use vatra_sim::scenario::format::verbs::{Action, Reading};

use super::history::Comparison;
use super::machine::Machine;
use super::run::Run;
use crate::lab::feed_consumers::{Firewall, Misp, Platform};
use crate::lab::stream_consumer::StreamConsumer;
use crate::lab::{Client, text};

pub(super) const FILTER: &str = "status=active&min_severity=severe";
const POLL_INTERVAL_MS: u64 = 1_000;

/// The consumers of one node.
pub(super) struct Consumers {
    streams: Vec<Stream>,
    feeds: Feeds,
}

struct Stream {
    name: &'static str,
    consumer: StreamConsumer,
    /// A client with the consumer's clearance.
    client: Client,
    /// Whether it can move to a sibling, which does not know of the changes that this node has lost.
    fails_over: bool,
}

#[derive(Default)]
struct Feeds {
    misp: Misp,
    taxii: Platform,
    firewall: Firewall,
}

impl Consumers {
    /// Starts the consumers of `machine`. The named ones fail over to the other nodes of its site.
    pub(super) fn start(run: &Run, machine: &Machine) -> anyhow::Result<Consumers> {
        let clear = machine.add_token(run, "stream", "clear")?;
        let red = machine.add_token(run, "stream", "red")?;

        let mut urls = vec![machine.client.url()];
        urls.extend(run.siblings(machine).map(|sibling| sibling.client.url()));
        let urls = Vec::from_iter(urls.iter().map(String::as_str));

        let mut streams = Vec::new();
        for (name, client, filter, is_named) in [
            ("stream", &red, "", false),
            ("filtered-stream", &red, FILTER, false),
            ("clear-stream", &clear, "", false),
            ("subscription", &red, "", true),
            ("filtered-subscription", &red, FILTER, true),
        ] {
            let consumer = if is_named {
                let site = vatra_client::Client::new(&urls, client.token())?;
                let subscription = format!("{name}-{}", machine.index);
                StreamConsumer::start(&site, Some(&subscription), filter)
            } else {
                StreamConsumer::start(&client.typed()?, None, filter)
            };
            streams.push(Stream {
                name,
                consumer,
                client: client.clone(),
                fails_over: is_named && urls.len() > 1,
            });
        }

        Ok(Consumers {
            streams,
            feeds: Feeds::default(),
        })
    }

    pub(super) fn compare(&mut self, client: &Client) -> anyhow::Result<Vec<Comparison>> {
        let mut comparisons = Vec::new();
        for Stream {
            name,
            consumer,
            client,
            fails_over,
        } in &self.streams
        {
            comparisons.push(Comparison {
                consumer: (*name).to_owned(),
                held: consumer.held(),
                listed: consumer.listed(client)?,
                is_reset: !fails_over,
            });
        }

        let active = client.alerts("status=active")?;
        let listed = BTreeSet::from_iter(active.iter().flat_map(indicator_values));
        for (age, feeds) in [("running", &mut self.feeds), ("new", &mut Feeds::default())] {
            feeds.pull(client)?;
            for (name, held) in [
                ("MISP server", feeds.misp.ids_export()),
                ("TAXII client", feeds.taxii.detections()),
                ("firewall", feeds.firewall.blocked.clone()),
            ] {
                comparisons.push(Comparison {
                    consumer: format!("{age} {name}"),
                    held,
                    listed: listed.clone(),
                    is_reset: age == "new",
                });
            }
        }

        let ids = |filter| {
            anyhow::Ok(
                client
                    .alerts(filter)?
                    .iter()
                    .map(|alert| text(alert, "id"))
                    .collect(),
            )
        };
        comparisons.push(Comparison {
            consumer: "search index".to_owned(),
            held: ids("text=mark")?,
            listed: ids("")?,
            is_reset: true,
        });
        Ok(comparisons)
    }
}

impl Feeds {
    fn pull(&mut self, client: &Client) -> anyhow::Result<()> {
        self.misp.pull(client)?;
        self.taxii.pull(client)?;
        self.firewall.pull(client)
    }
}

impl Machine {
    /// Polls the feeds until the run ends, and applies `subscriber` steps to the streams.
    pub(super) fn consume(&self, run: &Run) {
        while run.continues_after(POLL_INTERVAL_MS) {
            let is_lossy = self.state().has_fault(|action| {
                matches!(
                    action,
                    Action::Subscriber {
                        mode: Reading::Lossy,
                        ..
                    }
                )
            });
            let Some(consumers) = &mut *self.consumers.lock() else {
                return;
            };

            for stream in &consumers.streams {
                stream.consumer.set_lossy(is_lossy);
            }
            run.count("polls", consumers.feeds.pull(&self.client).is_ok().into());
        }
    }

    /// Creates a token on this node, and installs its hash on the other nodes of the site.
    pub(super) fn add_token(&self, run: &Run, purpose: &str, tlp: &str) -> anyhow::Result<Client> {
        let name = format!("{purpose}-{tlp}-{}", self.index);
        let add = format!("token add --name {name} --role subscriber --tlp {tlp} --json");
        let created = self.vatra(run, &add)?;
        let created: Value = serde_json::from_str(&created)?;

        let sha256 = text(&created, "sha256");
        for sibling in run.siblings(self) {
            sibling.vatra(run, &format!("{add} --sha256 {sha256}"))?;
        }
        Ok(self.client.with_token(&text(&created, "token")))
    }
}

fn indicator_values(alert: &Value) -> impl Iterator<Item = String> {
    let indicators = alert["indicators"].as_array().into_iter().flatten();
    indicators.map(|indicator| text(indicator, "value"))
}
