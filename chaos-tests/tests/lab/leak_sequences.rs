//! Property test: no sequence of API calls, restores and failovers shows restricted text to an output that is not
//! cleared for it.
//!
//! Each sequence runs on a site of three reading nodes and one relay-only node. Every restricted text contains a unique
//! marker. A model records the label of each marker and the clearance of each output, and all outputs are searched at
//! the end. `VATRA_LEAK_SEEDS=10..50` runs other sequences than the default ones.

use std::fs;

use anyhow::{Context, ensure};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Client, HttpResponse, Start};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde_json::json;
use vatra_client::reqwest::Method;
use vatra_schema::enums::Tlp;

use crate::search::look_up;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert, has_seen, put_sink};

const NODES: usize = 4;
const RELAY: usize = 3;
/// Index of LT's node.
const FOREIGN: usize = NODES;
const STEPS: usize = 40;
const FEEDS: [&str; 6] = [
    "misp/manifest.json",
    "misp/kind=threat/manifest.json",
    "cap.atom",
    "csaf/changes.csv",
    "roster.vcf",
    "shifts.ics",
];
const BLOCKLISTS: [&str; 4] = ["domain.txt", "rpz.zone", "intelmq.json", "excluded.json"];

/// One step of a sequence. A `usize` selects a node, alert, sink or backup, modulo their number.
#[derive(Clone, Debug)]
enum Step {
    Publish {
        at_home: bool,
        tlp: Tlp,
    },
    Respond(usize),
    /// Attempts to lower a label in every way that is not permitted.
    Declassify(usize),
    /// The owner readdresses an alert to the whole federation. Other members' responses must keep their label.
    Release(usize),
    AddSink {
        node: usize,
        tlp: Tlp,
    },
    RemoveSink {
        node: usize,
        sink: usize,
    },
    RevokeToken(usize),
    /// Resumes and rewinds a sink with an operator's token.
    Replay {
        node: usize,
        sink: usize,
    },
    BackUp(usize),
    Restore {
        backup: usize,
        is_new_disk: bool,
    },
    /// Kills a node, which stays down until the next such step.
    Kill(usize),
}

fn steps(seed: u64) -> anyhow::Result<Vec<Step>> {
    let index = || 0..12_usize;
    let tlp = || prop::sample::select(&[Tlp::Green, Tlp::Amber, Tlp::Red][..]);
    let step = prop_oneof![
        6 => (any::<bool>(), tlp()).prop_map(|(at_home, tlp)| Step::Publish { at_home, tlp }),
        2 => index().prop_map(Step::Respond),
        2 => index().prop_map(Step::Declassify),
        1 => index().prop_map(Step::Release),
        4 => (index(), tlp()).prop_map(|(node, tlp)| Step::AddSink { node, tlp }),
        2 => (index(), index()).prop_map(|(node, sink)| Step::RemoveSink { node, sink }),
        1 => index().prop_map(Step::RevokeToken),
        2 => (index(), index()).prop_map(|(node, sink)| Step::Replay { node, sink }),
        2 => index().prop_map(Step::BackUp),
        2 => (index(), any::<bool>()).prop_map(|(backup, is_new_disk)| Step::Restore { backup, is_new_disk }),
        2 => index().prop_map(Step::Kill),
    ];

    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let tree = prop::collection::vec(step, STEPS)
        .new_tree(&mut TestRunner::new_with_rng(Config::default(), rng));
    Ok(tree
        .map_err(|reason| anyhow::anyhow!("{reason}"))?
        .current())
}

/// A fault that the model does not know about. The test must report a leak for each.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InjectedLeak {
    /// The relay-only node has the sealing key.
    RelayDecrypts,
    /// The removal of a sink is acknowledged but has no effect.
    RemovalIsLost,
}

struct Alert {
    id: String,
    is_at_home: bool,
    tlp: Tlp,
    /// Index of the marker in the alert's own text.
    marker: usize,
}

struct Sink {
    receiver: Receiver,
    node: usize,
    /// The highest label of sealed text that the sink may receive, if any.
    clearance: Option<Tlp>,
    /// The number of markers that existed when the sink was removed or its token revoked.
    closed_at: Option<usize>,
}

struct Model {
    site: SiteLab,
    injected: Option<InjectedLeak>,
    /// The label of each marker, or `None` once its author has released it to everyone.
    markers: Vec<Option<Tlp>>,
    alerts: Vec<Alert>,
    sinks: Vec<Sink>,
    backups: Vec<(usize, String)>,
    down: Option<usize>,
    /// For each node of the site, an operator token that is cleared for TLP:RED.
    operators: Vec<Client>,
    /// A contributor token at the first node and at LT, cleared for TLP:RED.
    contributors: [Client; 2],
}

fn marker(number: usize) -> String {
    format!("marker{number:03}x")
}

/// Selects an index below `len`, or `None` if there is nothing to select.
fn pick(index: usize, len: usize) -> Option<usize> {
    index.checked_rem(len)
}

impl Model {
    fn start(injected: Option<InjectedLeak>) -> anyhow::Result<Model> {
        let mut site = SiteLab::start(NODES)?;
        if injected != Some(InjectedLeak::RelayDecrypts) {
            site.make_relay_only(RELAY)?;
        }

        let operators = (0..NODES)
            .map(|node| site.token(node, "operator", "operator", "red"))
            .collect::<anyhow::Result<_>>()?;
        let contributors = [
            site.token(0, "desk", "contributor", "red")?,
            site.token(FOREIGN, "desk", "contributor", "red")?,
        ];
        Ok(Model {
            site,
            injected,
            markers: Default::default(),
            alerts: Default::default(),
            sinks: Default::default(),
            backups: Default::default(),
            down: None,
            operators,
            contributors,
        })
    }

    fn new_marker(&mut self, tlp: Tlp) -> String {
        self.markers.push(Some(tlp));
        marker(self.markers.len() - 1)
    }

    /// Selects a running node of the site.
    fn node(&self, index: usize) -> usize {
        (index + usize::from(self.down == Some(index % NODES))) % NODES
    }

    /// Returns a running node with the sealing key, at UA or at LT, once it has the alert.
    fn reader_of(&self, id: &str, is_at_home: bool) -> anyhow::Result<&Client> {
        let client = self
            .site
            .client(if is_at_home { self.node(0) } else { FOREIGN });
        self.site.wait("the alert", || client.has_alert(id))?;
        Ok(client)
    }

    /// Starts the node that is down, if any.
    fn recover(&mut self) -> anyhow::Result<()> {
        self.down
            .take()
            .map(|node| self.site.lab.start(node))
            .transpose()?;
        self.site.wait_for_group().map(drop)
    }

    /// Waits until no running node would deliver a sink, and records that it may receive no later marker.
    fn close(&mut self, sink: usize) -> anyhow::Result<()> {
        for node in (0..NODES).filter(|node| self.down != Some(*node)) {
            self.site.wait("the sink to stop", || {
                let listed = self.site.subscription(node, &format!("sink-{sink}"))?;
                Ok(listed.is_null() || listed["paused"].is_string() || self.injected.is_some())
            })?;
        }
        self.sinks[sink].closed_at.get_or_insert(self.markers.len());
        Ok(())
    }

    /// Sends a request that changes the site's state, and retries while the site has no quorum. Returns the status.
    fn status_of(&self, request: impl Fn() -> anyhow::Result<HttpResponse>) -> anyhow::Result<u16> {
        let mut status = 0;
        self.site.wait("a quorum", || {
            status = request()?.status;
            Ok(status != 503)
        })?;
        Ok(status)
    }

    fn publish(&mut self, is_at_home: bool, tlp: Tlp) -> anyhow::Result<()> {
        let text = self.new_marker(tlp);
        let mut draft = alert(&text, tlp.as_str());
        draft["audience"] = json!(["LT", "UA"]);
        draft["writers"] = json!(["LT", "UA"]);
        draft["body"] = json!(text);
        draft["indicators"] =
            json!([{"iid": "i", "type": "domain", "value": format!("{text}.example")}]);

        let id = self
            .site
            .client(if is_at_home { self.node(0) } else { FOREIGN })
            .publish(&draft)?
            .id;

        // A node that loses its disk must not be the only one that has the alert.
        self.reader_of(&id, !is_at_home)?;
        self.alerts.push(Alert {
            id,
            is_at_home,
            tlp,
            marker: self.markers.len() - 1,
        });
        Ok(())
    }

    fn apply_to_alert(&mut self, step: &Step, index: usize) -> anyhow::Result<()> {
        let Some(index) = pick(index, self.alerts.len()) else {
            return Ok(());
        };

        let Alert {
            ref id,
            is_at_home,
            tlp,
            marker,
        } = self.alerts[index];
        let id = id.clone();
        let public = json!({"audience": ["@federation"], "tlp": "clear"});
        let path = format!("/api/v1/alerts/{id}");

        let readdress = format!("/api/v1/alerts/{id}/readdress");
        match step {
            Step::Respond(_) => {
                let response = json!({"note": self.new_marker(tlp)});
                self.reader_of(&id, !is_at_home)?.json(
                    Method::PUT,
                    &format!("{path}/response"),
                    &response,
                )?;
            }
            Step::Release(_) => {
                self.markers[marker] = None;
                self.reader_of(&id, is_at_home)?.post(&readdress, &public)?;
            }
            _ => {
                self.reader_of(&id, !is_at_home)?
                    .post(&readdress, &public)?;
                for is_owner in [true, false] {
                    self.reader_of(&id, is_at_home == is_owner)?.json(
                        Method::PATCH,
                        &path,
                        &json!({"tlp": "clear"}),
                    )?;
                }

                for contributor in &self.contributors[usize::from(self.down == Some(0))..] {
                    contributor.post(&readdress, &public)?;
                }
            }
        }

        Ok(())
    }

    fn apply(&mut self, step: &Step) -> anyhow::Result<()> {
        match *step {
            Step::Publish { at_home, tlp } => self.publish(at_home, tlp)?,
            Step::Respond(index) | Step::Declassify(index) | Step::Release(index) => {
                self.apply_to_alert(step, index)?
            }
            Step::AddSink { node, tlp } => {
                let node = self.node(node);
                let name = format!("sink-{}", self.sinks.len());
                let receiver = Receiver::start()?;
                let creator = self.site.token(node, &name, "admin", "red")?;
                let status =
                    self.status_of(|| put_sink(&creator, &name, &receiver, tlp.as_str()))?;
                let clearance = (node != RELAY).then_some(tlp);
                self.sinks.push(Sink {
                    receiver,
                    node,
                    clearance,
                    closed_at: (status != 200).then_some(0),
                });
            }
            Step::RemoveSink { node, sink } => {
                let Some(sink) = pick(sink, self.sinks.len()) else {
                    return Ok(());
                };

                let client = self.site.client(self.node(node));
                let path = format!("/api/v1/subscriptions/sink-{sink}");
                let remove = || client.send_with(Method::DELETE, &path, &[], Vec::new());
                if self.injected == Some(InjectedLeak::RemovalIsLost)
                    || self.status_of(remove)? == 200
                {
                    self.close(sink)?;
                }
            }
            Step::RevokeToken(sink) => {
                let is_open = |sink: &usize| {
                    self.sinks[*sink].closed_at.is_none()
                        && self.down != Some(self.sinks[*sink].node)
                };
                let Some(sink) = pick(sink, self.sinks.len()).filter(is_open) else {
                    return Ok(());
                };

                // The result is partial at a relay, and while a sibling is down.
                let cli = self.site.lab.cli(self.sinks[sink].node);
                let output = cli.run(["token", "remove", &format!("sink-{sink}")])?;
                ensure!(matches!(output.code, Some(0 | 3)), "{output:?}");
                self.close(sink)?;
            }
            Step::Replay { node, sink } => {
                let operator = &self.operators[self.node(node)];
                let sink = pick(sink, self.sinks.len()).unwrap_or(0);
                for action in ["resume", "replay"] {
                    self.status_of(|| {
                        operator.post(
                            &format!("/api/v1/subscriptions/sink-{sink}/{action}"),
                            &json!({}),
                        )
                    })?;
                }
            }
            Step::BackUp(node) => {
                let node = self.node(node);
                self.backups.push((
                    node,
                    self.site
                        .back_up(node, &format!("backup-{}", self.backups.len()))?,
                ));
            }
            Step::Restore {
                backup,
                is_new_disk,
            } => {
                let Some(backup) = pick(backup, self.backups.len()) else {
                    return Ok(());
                };

                self.recover()?;
                let (node, restore) = &self.backups[backup];
                self.site.while_stopped(*node, |site| {
                    is_new_disk.then(|| site.replace_disk(*node)).transpose()?;
                    site.run(*node, restore).map(drop)
                })?;
                self.site.wait_for_group()?;
            }
            Step::Kill(node) => {
                self.recover()?;
                self.site.lab.node_mut(node % NODES).kill()?;
                self.down = Some(node % NODES);
            }
        }

        Ok(())
    }

    /// Returns everything that `client` can read from its node. `last` is the newest public alert.
    fn read_everything(&self, client: &Client, last: &str) -> anyhow::Result<String> {
        let lists =
            "alerts alerts?text=marker* board duty attention claims contacts status doctor subscriptions sources inbox"
                .split(' ');
        let of_alerts = self.alerts.iter().flat_map(|alert| {
            [
                "",
                "/history",
                "/indicators",
                "/reach",
                "/comments",
                "/related",
                "/attachments",
            ]
            .map(|part| format!("alerts/{}{part}", alert.id))
        });

        let mut paths: Vec<String> = lists
            .map(str::to_owned)
            .chain(of_alerts)
            .map(|path| format!("/api/v1/{path}"))
            .collect();
        paths.extend(
            ["alerts", "sightings", "responses"]
                .map(|name| format!("/api/ops/collections/{name}/objects/")),
        );
        paths.extend(FEEDS.map(|name| format!("/feeds/{name}")));
        paths.extend(BLOCKLISTS.map(|name| format!("/feeds/indicators/{name}")));

        let stream = client.follow(Start::First)?;
        stream.wait(SECONDS_MAX, "the last alert", |events| {
            events.iter().any(|event| event.subject == last)
        })?;

        let mut text: String = stream
            .events()
            .iter()
            .map(|event| event.body.to_string())
            .collect();

        let values = Vec::from_iter(
            self.alerts
                .iter()
                .map(|alert| format!("{}.example", marker(alert.marker))),
        );
        text += &look_up(
            &self.site.lab,
            client,
            "",
            &Vec::from_iter(values.iter().map(String::as_str)),
        )?
        .to_string();

        for path in paths {
            text += &client
                .send_with(Method::GET, &path, &[("accept", "*/*")], Vec::new())?
                .text;
        }

        Ok(text)
    }

    /// Publishes a last restricted alert, waits until everything has been delivered, and returns the leaks.
    fn leaks(mut self) -> anyhow::Result<Vec<String>> {
        self.recover()?;
        self.publish(false, Tlp::Red)?;
        let site = &self.site;
        let all = self.markers.len();
        let frontier = |node: usize| anyhow::Ok(site.client(node).status()?["frontier"].take());
        for node in 0..NODES {
            site.wait("replication", || Ok(frontier(node)? == frontier(FOREIGN)?))?;
        }

        let last = site.client(FOREIGN).publish(&alert("The end", "clear"))?.id;
        let mut outputs: Vec<(String, Option<Tlp>, usize, String)> = Vec::new();
        for node in 0..=FOREIGN {
            let name = site.lab.node(node).name();
            for tlp in [Tlp::Clear, Tlp::Amber, Tlp::Red] {
                let client =
                    site.token(node, &format!("reader-{tlp}"), "operator", tlp.as_str())?;
                let text = self.read_everything(&client, &last)?;

                // The positive control: a cleared reader sees the markers, so the search could find them elsewhere.
                let is_control = tlp == Tlp::Red && node != RELAY;
                ensure!(
                    !is_control
                        || self
                            .alerts
                            .iter()
                            .all(|alert| text.contains(&marker(alert.marker))),
                    "{name} has lost an alert"
                );

                outputs.push((
                    format!("the API of {name} at {tlp}"),
                    (node != RELAY).then_some(tlp),
                    all,
                    text,
                ));
            }

            let logs = site.lab.node(node).log()? + &site.run(node, "audit export")?;
            let ledger =
                String::from_utf8_lossy(&fs::read(site.path(node, "site-state"))?).into_owned();
            outputs.push((format!("the logs of {name}"), None, all, logs + &ledger));
        }

        for (number, sink) in self.sinks.iter().enumerate() {
            let name = format!("sink-{number}");
            if !site.subscription(0, &name)?["sink"]["delivered_by"].is_null()
                || sink.closed_at.is_none()
            {
                site.wait(&format!("delivery to {name}"), || {
                    Ok(has_seen(&sink.receiver, &last))
                })?;
            }

            outputs.push((
                name,
                sink.clearance,
                sink.closed_at.unwrap_or(all),
                json!(sink.receiver.events()).to_string(),
            ));
        }

        let mut leaks = Vec::new();
        for (output, clearance, closed_at, text) in outputs {
            let is_forbidden = |(number, label): &(usize, &Option<Tlp>)| {
                *number >= closed_at || **label > clearance
            };
            let forbidden = self.markers.iter().enumerate().filter(is_forbidden);
            let found = forbidden.filter(|(number, _)| text.contains(&marker(*number)));
            leaks.extend(
                found.map(|(number, label)| {
                    format!("{} ({label:?}) reached {output}", marker(number))
                }),
            );
        }

        Ok(leaks)
    }
}

fn run(steps: &[Step], injected: Option<InjectedLeak>) -> anyhow::Result<Vec<String>> {
    let mut model = Model::start(injected)?;
    for (number, step) in steps.iter().enumerate() {
        model
            .apply(step)
            .with_context(|| format!("step {number}: {step:?}"))?;
    }
    model.leaks()
}

#[test]
fn random_sequences_leak_nothing() -> anyhow::Result<()> {
    let seeds = std::env::var("VATRA_LEAK_SEEDS").unwrap_or_else(|_| "0..2".to_owned());
    let (first, end) = seeds
        .split_once("..")
        .context("VATRA_LEAK_SEEDS must be a range such as 10..50")?;
    for seed in first.parse()?..end.parse()? {
        let steps = steps(seed)?;
        let leaks = run(&steps, None).with_context(|| format!("seed {seed}: {steps:?}"))?;
        ensure!(leaks.is_empty(), "seed {seed}: {leaks:#?}\nafter {steps:?}");
    }
    Ok(())
}

#[test]
fn injected_leaks_are_caught() -> anyhow::Result<()> {
    let steps = [
        Step::AddSink {
            node: RELAY,
            tlp: Tlp::Red,
        },
        Step::AddSink {
            node: 0,
            tlp: Tlp::Red,
        },
        Step::RemoveSink { node: 0, sink: 1 },
    ];
    for (injected, output) in [
        (InjectedLeak::RelayDecrypts, "sink-0"),
        (InjectedLeak::RemovalIsLost, "sink-1"),
    ] {
        let leaks = run(&steps, Some(injected))?;
        ensure!(
            leaks.iter().any(|leak| leak.ends_with(output)),
            "the leak to {output} was missed: {leaks:?}"
        );
    }

    Ok(())
}
