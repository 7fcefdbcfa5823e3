//! No silent failure: within 90 seconds of a fault, an urgent alert reaches the site's subscriber, webhook and pager, or
//! a page or a shipped Prometheus rule reports that it cannot.
//!
//! Each fault strikes the node that delivers. The test also requires the outcome that the manual states for it, and then
//! ends the fault and requires every finding to end too.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use chaos_tests::lab::faults::{FLUSHES, FailingCalls, set_writable};
use chaos_tests::lab::hosts::isolated;
use chaos_tests::lab::prometheus::Prometheus;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::stream_consumer::StreamConsumer;
use chaos_tests::lab::text;
use chaos_tests::prerequisites::{has_programs, skip};

use self::Fault::*;
use self::Outcome::*;
use super::connections::{resolve_gateway, start_gateway};
use super::refused_alarms::{expire, notify};
use super::wrong_clock::{self, valid_for_an_hour};
use super::{add_pager, deliverer};
use crate::clock_faults::set_offset;
use crate::site_lab::{SiteLab, alert, has_seen};

const GUARANTEE_SECONDS: u64 = 90;
/// The time in which work must move, which is 20 seconds, with an allowance for unoptimised nodes on a busy host.
const MOVE_TIME_MAX: Duration = Duration::from_secs(30);
/// A pattern that matches the name of no metric.
const NO_METRIC: &str = "none";

#[derive(Clone, Copy, Debug)]
enum Fault {
    HungDisk,
    FullDisk,
    FailingDisk,
    DeletedStore,
    FrozenProcess,
    LostRoute,
    /// The first address of the receivers' name does not respond.
    DeadAddress,
    Isolation,
    /// All nodes but one die. A site of one node loses that.
    LostQuorum,
    Restore,
    RemovedToken,
    /// The webhook accepts every event, but too slowly for a storm of warnings.
    SlowWebhook,
    /// The client of an administrator's subscription never connects.
    AbsentSubscriber,
    /// Alertmanager's token expires. If the site has siblings, its alarms go to one that does not deliver.
    ExpiredAlarmToken,
    /// The wall clock jumps past the expiry of the alerts.
    ClockAhead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Delivered,
    /// The pager has sent an attention item of this kind.
    Page(&'static str),
    /// This rule is firing.
    Rule(&'static str),
}

macro_rules! matrix {
    ($($name:ident: $size:literal, $fault:expr => $expected:expr;)*) => {
        $(#[test]
        fn $name() -> Result<()> {
            run($size, $fault, &$expected, NO_METRIC)
        })*
    };
}

matrix! {
    one_node_with_hung_disk: 1, HungDisk => [Page("node_failed"), Rule("VatraDisk")];
    one_node_with_full_disk: 1, FullDisk => [Page("node_failed")];
    one_node_with_failing_disk: 1, FailingDisk => [Page("node_failed")];
    one_node_with_deleted_store: 1, DeletedStore => [Page("node_failed")];
    one_node_frozen: 1, FrozenProcess => [Rule("VatraNodeDown")];
    one_node_without_route: 1, LostRoute => [Rule("VatraDeliveryStopped")];
    one_node_with_dead_address: 1, DeadAddress => [Delivered];
    one_node_isolated: 1, Isolation => [Page("isolated"), Rule("VatraIsolated")];
    one_node_dead: 1, LostQuorum => [Rule("VatraNodeDown")];
    one_node_with_clock_ahead: 1, ClockAhead => [Delivered, Page("wrong_clock"), Rule("VatraWrongClock")];
    one_node_restored: 1, Restore => [Delivered];
    one_node_with_expired_alarm_token: 1, ExpiredAlarmToken => [Page("feed_failed"), Rule("VatraFeedStopped")];
    one_node_with_removed_token: 1, RemovedToken => [Rule("VatraDeliveryStopped")];
    one_node_with_slow_webhook: 1, SlowWebhook => [Rule("VatraDeliveryLate")];
    one_node_with_absent_subscriber: 1, AbsentSubscriber => [Rule("VatraDeliveryLate")];

    three_nodes_with_hung_disk: 3, HungDisk => [Delivered];
    three_nodes_with_full_disk: 3, FullDisk => [Delivered];
    three_nodes_with_failing_disk: 3, FailingDisk => [Delivered];
    three_nodes_with_deleted_store: 3, DeletedStore => [Delivered];
    three_nodes_with_one_frozen: 3, FrozenProcess => [Delivered];
    three_nodes_with_one_without_route: 3, LostRoute => [Delivered];
    three_nodes_isolated: 3, Isolation => [Page("isolated")];
    three_nodes_without_quorum: 3, LostQuorum => [Delivered];
    three_nodes_with_one_clock_ahead: 3, ClockAhead => [Delivered, Page("wrong_clock")];
    three_nodes_with_one_restored: 3, Restore => [Delivered];
    three_nodes_with_expired_alarm_token: 3, ExpiredAlarmToken => [Page("feed_failed")];
    three_nodes_with_removed_token: 3, RemovedToken => [Rule("VatraDeliveryStopped")];
    three_nodes_with_slow_webhook: 3, SlowWebhook => [Rule("VatraDeliveryLate")];
}

#[test]
fn scrape_without_findings_is_detected_as_a_silent_failure() {
    if !has_programs(&["prometheus", "strace"]) {
        return;
    }

    let expected = [Rule("VatraDeliveryStopped")];
    let error = run(1, RemovedToken, &expected, "vatra_finding").unwrap_err();
    assert!(error.to_string().starts_with("silent failure"), "{error:#}");
}

fn run(size: usize, fault: Fault, expected: &[Outcome], dropped_metrics: &str) -> Result<()> {
    let test = || observe(size, fault, expected, dropped_metrics);
    match fault {
        DeadAddress => isolated(&["mount", "prometheus", "strace"], test),
        _ => test(),
    }
}

fn observe(size: usize, fault: Fault, expected: &[Outcome], dropped_metrics: &str) -> Result<()> {
    if !has_programs(&["prometheus", "strace"]) {
        return Ok(());
    }

    let is_clock_fault = matches!(fault, ClockAhead);
    let site = if is_clock_fault {
        wrong_clock::start_site(size, "+0")?
    } else {
        Some(SiteLab::start(size)?)
    };
    let Some(mut site) = site else {
        return Ok(());
    };

    let mut start_receiver: fn() -> Result<Receiver> = Receiver::start;
    if matches!(fault, DeadAddress) {
        resolve_gateway(site.lab.dir(), 0)?;
        start_receiver = start_gateway;
    }

    let watchers = Watchers::start(&site, start_receiver, dropped_metrics)?;
    let first = site.client(size).publish(&valid_for_an_hour("Before"))?.id;
    site.wait("the first delivery", || Ok(watchers.have("Before", &first)))?;

    let victim = deliverer(&site, "pager")?;
    let tracer = match inject(&mut site, victim, fault, &watchers) {
        Err(error) if error.to_string().contains("not permitted to attach") => {
            skip(format_args!(
                "cannot inject faults on this host ({error:#})"
            ));
            return Ok(());
        }
        injected => injected?,
    };

    let began = Instant::now();
    let id = site
        .client(size)
        .publish(&valid_for_an_hour("Evacuate"))?
        .id;
    let observed = |outcome: &Outcome| -> Result<bool> {
        Ok(match outcome {
            Delivered => watchers.have("Evacuate", &id),
            Page(kind) => watchers.site_pages().contains(*kind),
            Rule(name) => watchers.prometheus.firing()?.contains(*name),
        })
    };

    let waited = site
        .lab
        .wait_until(GUARANTEE_SECONDS, &format!("{expected:?}"), || {
            for outcome in expected {
                if !observed(outcome)? {
                    return Ok(false);
                }
            }
            Ok(true)
        });

    let is_reported =
        !watchers.site_pages().is_empty() || !watchers.prometheus.firing()?.is_empty();
    if !observed(&Delivered)? && !is_reported {
        bail!(
            "silent failure: {GUARANTEE_SECONDS} s after {fault:?}, the alert is neither delivered nor reported"
        );
    }
    waited?;

    let elapsed = began.elapsed();
    println!("{size} nodes, {fault:?}: {expected:?} after {elapsed:.1?}");
    ensure!(
        expected != [Delivered] || elapsed <= MOVE_TIME_MAX,
        "the work took {elapsed:?} to move"
    );

    drop(tracer);
    let _subscriber = remedy(&mut site, victim, fault, &watchers)?;
    await_health(&site)
}

/// Ends `fault` at the node `victim`, as the manual says. Returns the subscriber that this has started, if any.
fn remedy(
    site: &mut SiteLab,
    victim: usize,
    fault: Fault,
    watchers: &Watchers,
) -> Result<Option<StreamConsumer>> {
    let other = (victim + 1) % site.size;
    match fault {
        // These have ended with the tracer, or leave nothing behind.
        HungDisk | FailingDisk | LostRoute | DeadAddress | Restore => {}
        FullDisk => set_writable(site.lab.node(victim).pid(), true)?,
        DeletedStore => {
            let restore = site.back_up(victim, "rescue")?;
            site.while_stopped(victim, |site| site.run(victim, &restore).map(drop))?;
        }
        FrozenProcess => site.lab.node(victim).resume()?,
        Isolation => site.client(site.size).heal()?,
        LostQuorum => {
            for node in BTreeSet::from([victim, other]) {
                site.lab.start(node)?;
            }
        }
        ClockAhead => wrong_clock::check_and_correct(site, victim, &watchers.pager)?,
        ExpiredAlarmToken => drop(site.run(other, "token remove monitoring")?),
        RemovedToken => {
            for sink in ["webhook", "pager"] {
                site.run(victim, &format!("sink resume {sink}"))?;
            }
        }
        SlowWebhook => watchers.webhook.respond_with(|_| 200),
        AbsentSubscriber => {
            let subscriber = StreamConsumer::start(&watchers.client, Some("siem"), "");
            return Ok(Some(subscriber));
        }
    }

    Ok(None)
}

/// Waits until no node of the site has a finding that needs action.
fn await_health(site: &SiteLab) -> Result<()> {
    site.lab
        .wait_until(GUARANTEE_SECONDS, "the findings to end", || {
            for node in 0..site.size {
                let doctor = site.client(node).read("/api/v1/doctor")?;
                for finding in doctor["findings"].as_array().context("no findings")? {
                    ensure!(
                        finding["severity"] == "note",
                        "node {node} reports {finding}"
                    );
                }
            }
            Ok(true)
        })
        .map(drop)
}

/// Injects `fault` at the node `victim`. A fault in system calls lasts until the result is dropped.
fn inject(
    site: &mut SiteLab,
    victim: usize,
    fault: Fault,
    watchers: &Watchers,
) -> Result<Option<FailingCalls>> {
    let pid = site
        .lab
        .node(victim)
        .pid()
        .context("the node is not running")?;
    match fault {
        HungDisk => return FailingCalls::begin(pid, FLUSHES, "delay_enter=600s").map(Some),
        FailingDisk => return FailingCalls::begin(pid, FLUSHES, "error=EIO").map(Some),
        // The mesh uses UDP, and is not affected.
        LostRoute => return FailingCalls::begin(pid, "connect", "error=ENETUNREACH").map(Some),
        DeadAddress => resolve_gateway(site.lab.dir(), 1)?,
        FullDisk => set_writable(Some(pid), false)?,
        DeletedStore => std::fs::remove_dir_all(site.path(victim, "store"))?,
        FrozenProcess => site.lab.node(victim).pause()?,
        Isolation => drop(site.run(site.size, "link cut all --for 5m --reason test")?),
        LostQuorum => {
            site.lab.node_mut(victim).kill()?;
            site.lab.node_mut((victim + 1) % site.size).kill()?;
        }
        Restore => {
            let restore = site.back_up(victim, "backup")?;
            site.while_stopped(victim, |site| site.run(victim, &restore).map(drop))?;
        }
        ClockAhead => set_offset(&site.lab, victim, "+3h")?,
        ExpiredAlarmToken => {
            let node = (victim + 1) % site.size;
            let monitoring = site.token(node, "monitoring", "contributor", "amber")?;
            ensure!(notify(&monitoring, "Disk")? == 200);
            expire(site, node)?;
            ensure!(notify(&monitoring, "Disk")? == 401);
        }
        RemovedToken => drop(site.run(victim, "token remove integrator")?),
        SlowWebhook => {
            watchers.webhook.respond_with(super::lateness::slowly);
            for _ in 0..20 {
                site.client(site.size).publish(&alert("Storm", "green"))?;
            }
        }
        AbsentSubscriber => drop(site.run(victim, "subscription add siem --for service")?),
    }

    Ok(None)
}

/// Everything that must get an urgent alert, and the monitoring.
struct Watchers {
    webhook: Receiver,
    pager: Receiver,
    /// The client of the subscriber.
    client: vatra_client::Client,
    subscriber: StreamConsumer,
    prometheus: Prometheus,
}

impl Watchers {
    fn start(
        site: &SiteLab,
        start_receiver: fn() -> Result<Receiver>,
        dropped_metrics: &str,
    ) -> Result<Watchers> {
        let nodes = Vec::from_iter(0..site.size);
        let integrator = &site.token_on(&nodes, "integrator", "admin", "red")?[0];

        // A lost route does not affect a connection that is open already.
        let webhook = start_receiver()?;
        let pager = start_receiver()?;
        webhook.close_after_each_response();
        pager.close_after_each_response();
        site.add_sink(integrator, "webhook", &webhook, "green")?;
        add_pager(site, integrator, &pager)?;

        // The subscriber starts at the node that the fault will strike.
        let clients = site.token_on(&nodes, "service", "subscriber", "green")?;
        let mut urls = Vec::from_iter(clients.iter().map(|client| client.url()));
        urls.rotate_left(deliverer(site, "pager")?);
        let urls = Vec::from_iter(urls.iter().map(String::as_str));
        let client = vatra_client::Client::new(&urls, clients[0].token())?;

        Ok(Watchers {
            webhook,
            pager,
            subscriber: StreamConsumer::start(&client, Some("service"), ""),
            client,
            prometheus: Prometheus::start(&site.lab, site.size, dropped_metrics)?,
        })
    }

    /// Returns whether the webhook, the pager and the subscriber all have an alert.
    fn have(&self, title: &str, id: &str) -> bool {
        has_seen(&self.webhook, title)
            && has_seen(&self.pager, title)
            && self.subscriber.held().iter().any(|line| line.contains(id))
    }

    /// Returns the kinds of the items about the site that have paged.
    fn site_pages(&self) -> BTreeSet<String> {
        let mut kinds = BTreeSet::new();
        for event in self.pager.events() {
            let item = &event["data"]["item"];
            if item.is_object() && item["alert"].is_null() {
                kinds.insert(text(item, "kind"));
            }
        }
        kinds
    }
}
