//! A subscriber ends with the node's state (P7): failover, withdrawals, tokens on several nodes, flow control and replay.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use chaos_tests::clients::{run, source_path, tools_dir};
use chaos_tests::lab::feed_consumers::Platform;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::stream_consumer::StreamConsumer;
use chaos_tests::lab::{Client, text};
use serde_json::{Value, json};
use vatra_client::types::{Event, Filters, StreamParameters, StreamStart, SubscriptionName};
use vatra_client::{Events, MirrorChange};

use crate::search::with;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert};
use crate::stores::copy_dir;

#[test]
fn subscriber_that_discards_repeated_ids_recovers_from_a_lagging_sibling() -> Result<()> {
    let mut site = SiteLab::start(2)?;
    let (client, _) = site_client(&site)?;
    let consumers = [
        StreamConsumer::start(&client, Some("all"), ""),
        StreamConsumer::start(&client, Some("active"), "status=active"),
        StreamConsumer::start(&client, None, "status=active"),
    ];

    let id = site.client(2).publish(&alert("Outage", "green"))?.id;
    site.wait("the sibling", || {
        let subscriptions = site.client(1).get("/api/v1/subscriptions")?.json();
        Ok(site.client(1).has_alert(&id)? && subscriptions["items"][1].is_object())
    })?;
    site.lab.node_mut(1).stop()?;
    cancel(site.client(2), &id)?;
    wait_until_current(&site, 2, &consumers)?;

    site.lab.node_mut(0).kill()?;
    site.lab.node_mut(2).stop()?;
    site.lab.start(1)?;
    site.client(1)
        .respond(&id, &json!({"acknowledged": {"by": "Desk"}}))?;
    wait_until_current(&site, 1, &consumers)?;

    site.lab.start(2)?;
    site.wait("the cancellation", || {
        Ok(site.client(1).alert(&id)?["status"] == "cancelled")
    })?;
    wait_until_current(&site, 1, &consumers)
}

#[test]
fn subscriber_leaves_an_isolated_node_only_for_a_better_one() -> Result<()> {
    let site = SiteLab::start(2)?;
    let (client, _) = site_client(&site)?;
    let consumers = [StreamConsumer::start(&client, Some("siem"), "")];
    site.client(2).publish(&alert("First", "green"))?;
    wait_until_current(&site, 2, &consumers)?;
    site.wait("the sibling", || {
        Ok(site.subscription(1, "siem")?.is_object())
    })?;

    for (isolated, publisher) in [(0, 2), (1, 1)] {
        site.run(isolated, "link cut all --for 5m --reason test")?;
        site.wait("the isolation", || {
            Ok(site.client(isolated).get("/readyz?connected=true")?.status == 503)
        })?;

        site.client(publisher).publish(&alert("Later", "green"))?;
        wait_until_current(&site, publisher, &consumers)?;
    }
    Ok(())
}

#[test]
fn subscriber_recovers_from_a_visit_to_a_sibling_without_a_quorum() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let (_, token) = site_client(&site)?;
    let client =
        vatra_client::Client::new(&[&site.client(0).url(), &site.client(1).url()], &token)?;
    let id = subscribe_and_publish(&site)?;

    site.run(1, "link cut all --for 5m --reason test")?;
    site.wait("the loss of the quorum", || {
        Ok(site.client(1).status()?["site_group"]["has_quorum"] == false)
    })?;
    cancel(site.client(3), &id)?;
    site.wait("the cancellation", || {
        Ok(site.client(0).alert(&id)?["status"] == "cancelled")
    })?;

    // After a restart, the `created` event has the current state, so that of the sibling is no duplicate.
    site.while_stopped(0, |_| Ok(()))?;
    site.wait("the return of the quorum", || {
        let is_ready = site.client(0).get("/readyz?connected=true")?.status == 200;
        Ok(is_ready && site.client(0).status()?["site_group"]["has_quorum"] == true)
    })?;

    let consumers = [StreamConsumer::start(&client, Some("siem"), "")];
    wait_until_current(&site, 3, &consumers)?;
    site.wait("the acknowledgement", || {
        Ok(site.subscription(0, "siem")?["behind"] == 0)
    })?;

    site.while_stopped(0, |site| wait_until_current(site, 1, &consumers))?;
    let later = site.client(3).publish(&alert("Later", "green"))?.id;
    site.wait("the return", || {
        Ok(consumers[0].held().iter().any(|line| line.contains(&later)))
    })?;

    site.run(1, "link heal")?;
    wait_until_current(&site, 3, &consumers)
}

/// A consumer that has acknowledged a cancellation at node 0, and has then received the active alert from node 1.
struct StaleVisit {
    site: SiteLab,
    /// The consumer's clients for both nodes.
    clients: Vec<Client>,
    id: String,
    stale: Event,
}

impl StaleVisit {
    /// Makes the visit while the links of node 1 are cut. They stay cut.
    fn make() -> Result<StaleVisit> {
        let site = SiteLab::start(3)?;
        let clients = site.token_on(&[0, 1], "service", "subscriber", "green")?;
        let id = subscribe_and_publish(&site)?;

        // This generation overrules any that the lagging node creates.
        site.run(1, "link cut all --for 5m --reason test")?;
        site.wait("a new generation", || {
            site.run(0, "subscription replay siem --from-start")?;
            Ok(true)
        })?;

        cancel(site.client(3), &id)?;
        let mut events = clients[0].typed()?.follow(named(100));
        site.wait("the acknowledgement", || {
            let (event, _) = next(&mut events)?;
            Ok(wait(events.acknowledge(&event))? && event.r#type == "vatra.alert.cancelled")
        })?;

        let (stale, data) = next(&mut clients[1].typed()?.follow(named(100)))?;
        assert_eq!(data["status"], "active");

        Ok(StaleVisit {
            site,
            clients,
            id,
            stale,
        })
    }

    /// Resumes at `node` with the stale cursor, and requires the cancelled state within two events.
    fn expect_correction_from(&self, node: usize) -> Result<()> {
        let mut events = self.clients[node].typed()?.follow(StreamParameters {
            from: None,
            cursor: Some(self.stale.cursor.clone()),
            ..named(100)
        });

        let events = [next(&mut events)?, next(&mut events)?];
        let statuses = events.map(|(_, data)| text(&data, "status"));
        assert!(statuses.contains(&"cancelled".to_owned()), "{statuses:?}");
        Ok(())
    }
}

#[test]
fn node_corrects_what_an_unlinked_sibling_has_overwritten() -> Result<()> {
    let visit = StaleVisit::make()?;

    // Without these events, a node that repeats nothing would make the test wait for its timeout.
    visit.site.client(3).publish(&minor("Later"))?;
    visit.site.client(3).publish(&minor("Last"))?;
    visit.expect_correction_from(0)
}

#[test]
fn progress_that_arrives_late_does_not_skip_what_a_lagging_node_has_overwritten() -> Result<()> {
    let visit = StaleVisit::make()?;
    let StaleVisit { site, id, .. } = &visit;

    site.run(1, "link heal")?;
    let later = site.client(3).publish(&minor("Later"))?.id;
    site.wait("the node to catch up", || {
        let cursor = site.subscription(0, "siem")?["cursor"].take();
        Ok(site.client(1).has_alert(&later)?
            && site.client(1).alert(id)?["status"] == "cancelled"
            && site.subscription(1, "siem")?["cursor"] == cursor)
    })?;

    visit.expect_correction_from(1)
}

#[test]
fn replay_on_a_sibling_does_not_go_back_to_the_creation_of_an_erased_alert() -> Result<()> {
    let site = SiteLab::start(2)?;
    let clients = site.token_on(&[0, 1], "service", "subscriber", "green")?;
    let erased = site.client(0).publish(&minor("Erased"))?.id;
    let old = site.client(0).publish(&minor("Old"))?.id;
    site.wait("the sibling", || site.client(1).has_alert(&old))?;
    site.run(0, "subscription add siem --for service")?;

    let first = site.client(0).publish(&minor("First"))?.id;
    let since = text(&site.client(0).alert(&first)?, "received_at");
    let path = format!("/api/v1/erasures/{erased}");
    let erasure = site.client(0).post(&path, &json!({"reason": "test"}))?;
    erasure.expect_status(200)?;

    site.run(0, &format!("subscription replay siem --since {since}"))?;
    let replayed_at = site.subscription(0, "siem")?["at"].take();
    site.wait("the replay", || {
        Ok(site.subscription(1, "siem")?["at"] == replayed_at)
    })?;

    let mut events = clients[1].typed()?.follow(named(100));
    for expected in [first, erased] {
        assert_eq!(next(&mut events)?.1["id"], expected);
    }
    Ok(())
}

#[test]
fn installed_token_works_without_a_quorum_and_stays_revoked() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let (client, token) = site_client(&site)?;
    site.lab.node_mut(0).stop()?;
    site.lab.node_mut(1).stop()?;
    site.while_stopped(2, |_| Ok(()))?;

    site.client(2).publish(&alert("Local", "green"))?;
    let mut events = client.follow(named(100));
    let event = wait(events.next())?;
    assert!(wait(events.acknowledge(&event))?);

    // The node that created the token still has it in its file.
    let warnings = site.remove_token_partially(2, "service")?;
    assert!(warnings.contains("not confirmed by"), "{warnings}");
    site.lab.start(0)?;
    site.wait("the revocation", || {
        Ok(site.run(0, "token list")?.contains("revoked"))
    })?;
    site.lab.node_mut(2).stop()?;
    site.while_stopped(0, |_| Ok(()))?;

    let revoked = site.client(0).with_token(&token);
    assert_eq!(revoked.get("/api/v1/alerts")?.status, 401);
    site.run(0, "token add --name service --role subscriber")?;
    Ok(())
}

#[test]
fn subscription_created_at_an_isolated_node_moves_to_a_sibling() -> Result<()> {
    let site = SiteLab::start(3)?;
    let (client, _) = site_client(&site)?;
    site.run(0, "link cut all --for 5m --reason test")?;
    site.wait("the loss of the quorum", || {
        Ok(site.client(0).status()?["site_group"]["has_quorum"] == false)
    })?;

    site.client(3).publish(&alert("Outage", "green"))?;
    wait_until_current(
        &site,
        3,
        &[StreamConsumer::start(&client, Some("siem"), "")],
    )
}

#[test]
fn flash_alert_overtakes_all_but_the_unacknowledged_window() -> Result<()> {
    let site = SiteLab::start(1)?;
    let client = site.client(0);
    let item = with(
        alert("Feed", "green"),
        json!({"severity": "minor", "class": "bulk"}),
    );
    client.bulk(format!("{item}\n").repeat(30).into_bytes())?;

    let mut events = client.typed()?.follow(named(5));
    for _ in 0..5 {
        wait(events.next())?;
    }
    let checkpoint = wait(events.next_or_checkpoint())?;
    assert_eq!(checkpoint.r#type, "vatra.checkpoint");

    client.publish(&alert("Flash", "green"))?;
    let checkpoint = wait(events.next_or_checkpoint())?;
    assert_eq!(checkpoint.r#type, "vatra.checkpoint", "the window is full");

    assert!(wait(events.acknowledge(&checkpoint))?);
    assert_eq!(next(&mut events)?.1["title"], "Flash");
    assert_eq!(next(&mut events)?.1["title"], "Feed");
    Ok(())
}

#[test]
fn replay_coalesces_a_long_timeline() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    site.lab.node_mut(1).stop()?;
    let id = site.client(0).publish(&alert("Incident", "green"))?.id;
    for number in 0..100 {
        let entry = json!({"at": "2026-01-14T06:00:00Z", "text": format!("Entry {number}")});
        site.client(0).update(&id, &json!({"timeline": [entry]}))?;
    }
    site.client(0).publish(&alert("Last", "green"))?;
    site.while_stopped(0, |_| Ok(()))?;

    let mut events = site.client(0).typed()?.follow(StreamParameters {
        from: Some(StreamStart::Beginning),
        ..StreamParameters::default()
    });
    let mut replayed = Vec::new();
    loop {
        let (event, view) = next(&mut events)?;
        if view["title"] == "Last" {
            break;
        }
        assert!(view["timeline"][99].is_object());
        replayed.push(event.r#type);
    }
    assert!((1..=4).contains(&replayed.len()), "{replayed:?}");
    Ok(())
}

#[test]
fn restore_keeps_sealed_and_open_alerts_in_order_of_arrival() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let labels = ["amber", "green", "red", "clear"];
    for tlp in labels {
        site.client(0).publish(&alert("Outage", tlp))?;
    }

    let restore = site.back_up(0, "backup")?;
    site.while_stopped(0, |site| site.run(0, &restore).map(drop))?;

    // TAXII dates follow this order, so a client's cursor would otherwise skip alerts.
    let alerts = site.client(0).alerts("")?;
    let oldest_first = Vec::from_iter(alerts.iter().rev().map(|alert| text(alert, "tlp")));
    assert_eq!(oldest_first, labels);
    Ok(())
}

#[test]
fn restore_onto_a_used_disk_adds_the_backup_after_the_taxii_cursor() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    site.lab.node_mut(1).stop()?;
    let listing = |name| {
        with(
            alert("Outage", "green"),
            json!({"indicators": [{"value": name}]}),
        )
    };
    site.client(0).publish(&listing("old.example"))?;
    let restore = site.back_up(0, "backup")?;

    site.while_stopped(0, |site| site.replace_disk(0))?;
    site.client(0).publish(&listing("new.example"))?;
    let mut platform = Platform::default();
    site.wait(
        "the new alert",
        || Ok(platform.pull(site.client(0))?.0 == 1),
    )?;

    site.while_stopped(0, |site| site.run(0, &restore).map(drop))?;
    platform.pull(site.client(0))?;
    assert!(platform.detections().contains("old.example"));
    Ok(())
}

#[test]
fn mirror_learns_what_ended_while_it_was_stopped() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    site.lab.node_mut(1).stop()?;
    let kept = site.client(0).publish(&alert("Kept", "green"))?.id;
    let erased = site.client(0).publish(&alert("Erased", "amber"))?.id;
    assert_eq!(catch_up(&site)?, [format!("+{kept}"), format!("+{erased}")]);

    cancel(site.client(0), &erased)?;
    site.run(0, &format!("erase {erased} --reason personal"))?;
    site.wait("the erasure", || Ok(!site.client(0).has_alert(&erased)?))?;
    assert_eq!(catch_up(&site)?, [format!("-{erased}")]);

    // No store knows of this alert after the restore, so no event can withdraw it.
    let restore = site.back_up(0, "backup")?;
    let lost = site.client(0).publish(&alert("Lost", "green"))?.id;
    assert_eq!(catch_up(&site)?, [format!("+{lost}")]);

    site.while_stopped(0, |site| {
        site.replace_disk(0)?;
        site.run(0, &restore).map(drop)
    })?;
    site.lab.start(1)?;
    let changes = catch_up(&site)?;
    assert!(changes.contains(&format!("-{lost}")), "{changes:?}");
    assert!(!changes.contains(&format!("-{kept}")), "{changes:?}");
    Ok(())
}

#[test]
fn acknowledged_and_accepted_events_are_not_repeated_after_a_restart() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let (client, _) = site_client(&site)?;
    let receiver = Receiver::start()?;
    receiver.subscribe(site.client(0), "hook", &[])?;

    let mut published = Vec::new();
    for _ in 0..30 {
        published.push(site.client(0).publish(&alert("Outage", "green"))?.id);
    }

    let mut received = Vec::new();
    for _ in 0..3 {
        let mut events = client.follow(named(100));
        let mut batch = Vec::new();
        for _ in 0..10 {
            batch.push(next(&mut events)?.0);
        }

        assert!(wait(events.acknowledge(&batch[9]))?);
        received.extend(
            batch
                .iter()
                .filter_map(|event| event.subject)
                .map(|id| id.to_string()),
        );

        site.wait("the sink", || Ok(receiver.has(&published)))?;
        site.while_stopped(0, |_| Ok(()))?;
    }

    published.sort();
    received.sort();
    assert_eq!(received, published);

    let last = site.client(0).publish(&minor("Last"))?.id;
    site.wait("the sink", || Ok(receiver.has(std::slice::from_ref(&last))))?;

    // At the first stop, the sink may still have been waiting for one response.
    assert!(receiver.count() <= 32, "{}", receiver.count());
    Ok(())
}

#[test]
fn revert_to_a_snapshot_resets_a_mirror_and_a_named_subscriber_until_it_acknowledges() -> Result<()>
{
    let mut site = SiteLab::start(1)?;
    let (client, _) = site_client(&site)?;
    let foreign = site.client(1).clone();
    let withdrawn = foreign.publish(&alert("Withdrawn", "green"))?.id;

    let mut events = client.follow(named(100));
    let (event, _) = next(&mut events)?;
    assert!(wait(events.acknowledge(&event))?);

    let dir = site.lab.node(0).dir().to_owned();
    let snapshot = site.lab.dir().join("snapshot");
    site.while_stopped(0, |_| copy_dir(&dir, &snapshot))?;

    for _ in 0..5 {
        foreign.publish(&alert("Seen", "green"))?;
        let (event, _) = next(&mut events)?;
        assert!(event.subject.is_some(), "a restart has caused {event:?}");
    }
    catch_up(&site)?;

    // The node stores the same number of events again, but not in the same order.
    site.lab.node_mut(0).kill()?;
    let missed = foreign.publish(&alert("Missed", "green"))?.id;
    cancel(&foreign, &withdrawn)?;
    std::fs::remove_dir_all(&dir)?;
    std::fs::rename(&snapshot, &dir)?;
    site.lab.start(0)?;
    site.lab.wait_converged(&[0, 1], SECONDS_MAX)?;

    let changes = catch_up(&site)?;
    assert!(changes.contains(&format!("+{missed}")), "{changes:?}");
    assert!(changes.contains(&format!("-{withdrawn}")), "{changes:?}");

    // The second connection presents no cursor, as if the consumer had crashed.
    assert_eq!(next(&mut events)?.0.r#type, "vatra.reset");
    let mut events = client.follow(named(100));
    let (reset, _) = next(&mut events)?;
    assert_eq!(reset.r#type, "vatra.reset");

    assert!(wait(events.acknowledge(&reset))?);
    assert!(next(&mut client.follow(named(100)))?.0.subject.is_some());
    Ok(())
}

#[test]
fn acknowledgement_for_an_earlier_connection_does_not_end_the_current_one() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let (client, _) = site_client(&site)?;
    site.client(0).publish(&minor("First"))?;

    let mut events = client.follow(named(100));
    let (earlier, _) = next(&mut events)?;
    site.while_stopped(0, |_| Ok(()))?;
    let (repeated, _) = next(&mut events)?;
    assert!(!wait(events.acknowledge(&earlier))?);

    site.client(0).publish(&minor("Second"))?;
    assert_eq!(next(&mut events)?.1["title"], "Second");
    assert!(wait(events.acknowledge(&repeated))?);
    Ok(())
}

#[test]
fn both_clients_leave_an_isolated_node_before_a_mirror_has_caught_up() -> Result<()> {
    let site = SiteLab::start(2)?;
    let (client, token) = site_client(&site)?;
    for title in ["First", "Second"] {
        site.client(0).publish(&minor(title))?;
    }
    site.lab.wait_converged(&[0, 1], SECONDS_MAX)?;

    let path = site.lab.dir().join("mirror.json");
    wait(client.mirror(&path, Filters::default())?.catch_up(|_| ()))?;

    site.run(0, "link cut all --for 5m --reason test")?;
    site.wait("the isolation", || {
        Ok(site.client(0).get("/readyz?connected=true")?.status == 503)
    })?;
    let id = site.client(2).publish(&alert("Evacuate", "green"))?.id;
    site.wait("the sibling", || site.client(1).has_alert(&id))?;

    let mut mirror = client.mirror(&path, Filters::default())?;
    wait(mirror.catch_up(|_| ()))?;
    assert!(mirror.alerts().contains_key(&id.parse()?));

    let Some(tools) = tools_dir() else {
        return Ok(());
    };
    let constituent = site.token_on(&[0, 1], "grid", "constituent", "green")?;
    for token in [&token, constituent[0].token()] {
        let dir = tempfile::tempdir()?;
        let mut python = Command::new(tools.join("python"));
        python.arg("-B").arg(source_path("clients/failover.py"));
        python.args([&site.client(0).url(), &site.client(1).url(), token, &id]);
        run(python.current_dir(dir.path()))?;
    }
    Ok(())
}

fn minor(title: &str) -> Value {
    json!({"kind": "threat", "title": title, "severity": "minor", "sectors": ["energy"], "tlp": "green"})
}

/// Opens the mirror of the active alerts as a new process would, and returns the changes that it reports.
fn catch_up(site: &SiteLab) -> Result<Vec<String>> {
    let path = site.lab.dir().join("mirror.json");
    let filters = Filters::default().with("status", "active");
    let mut mirror = site.client(0).typed()?.mirror(path, filters)?;

    let mut changes = Vec::new();
    wait(mirror.catch_up(|change| match change {
        MirrorChange::Updated(alert) => changes.push(format!("+{}", alert.id)),
        MirrorChange::Removed(id) => changes.push(format!("-{id}")),
    }))?;
    changes.dedup();
    Ok(changes)
}

/// Installs the token `service` on every node of the site, and returns it with a client for all of them.
fn site_client(site: &SiteLab) -> Result<(vatra_client::Client, String)> {
    let nodes = Vec::from_iter(0..site.size);
    let clients = site.token_on(&nodes, "service", "subscriber", "green")?;
    let token = clients[0].token();

    let urls = Vec::from_iter(clients.iter().map(Client::url));
    let urls = Vec::from_iter(urls.iter().map(String::as_str));
    Ok((vatra_client::Client::new(&urls, token)?, token.to_owned()))
}

/// Adds the subscription `siem` and publishes an alert. Returns the alert's ID once node 1 has both.
fn subscribe_and_publish(site: &SiteLab) -> Result<String> {
    site.run(0, "subscription add siem --for service --from-start")?;
    let id = site.client(3).publish(&alert("Outage", "green"))?.id;
    site.wait("the sibling", || {
        Ok(site.client(1).has_alert(&id)? && site.subscription(1, "siem")?.is_object())
    })?;
    Ok(id)
}

fn named(max_ack_pending: u64) -> StreamParameters {
    StreamParameters {
        name: Some(SubscriptionName("siem".to_owned())),
        from: Some(StreamStart::Beginning),
        max_ack_pending: Some(max_ack_pending),
        ..StreamParameters::default()
    }
}

fn cancel(client: &Client, id: &str) -> Result<()> {
    let response = client.post(&format!("/api/v1/alerts/{id}/cancel"), &json!({}))?;
    response.expect_status(200).map(drop)
}

fn wait_until_current(site: &SiteLab, node: usize, consumers: &[StreamConsumer]) -> Result<()> {
    for consumer in consumers {
        site.wait("the consumer to equal the list", || {
            let held = consumer.held();
            let listed = consumer.listed(site.client(node))?;
            anyhow::ensure!(held == listed, "it has {held:?} instead of {listed:?}");
            Ok(true)
        })?;
    }
    Ok(())
}

/// Returns the next event, and its data as JSON.
fn next(events: &mut Events) -> Result<(Event, Value)> {
    let event = wait(events.next())?;
    let mut json: Value = serde_json::from_slice(events.last_line())?;
    Ok((event, json["data"].take()))
}

pub(crate) fn wait<T>(call: impl Future<Output = Result<T, vatra_client::Error>>) -> Result<T> {
    let limit = Duration::from_secs(SECONDS_MAX);
    vatra_client::blocking::wait(async { Ok(tokio::time::timeout(limit, call).await??) })
}
