//! Guarantee P9 in delivery: each kind of urgent change overtakes each kind of backlog, sealed and unsealed.

use anyhow::{Context, Result, bail, ensure};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Client, Lab, text};
use serde_json::{Value, json};
use vatra_client::Events;
use vatra_client::types::{Event, StreamParameters, SubscriptionName};

use crate::attention::comment;
use crate::search::with;
use crate::site_lab::{SECONDS_MAX, alert};
use crate::subscriber_state::wait;

/// Number of alerts in a backlog. More than 16 of them remain after all turns of a test.
const BACKLOG: usize = 80;
/// Number of queues that take turns in these tests: the backlog, flash alerts, endings and the event's own.
const QUEUES: usize = 4;

/// An urgent change to an alert.
struct Kind {
    name: &'static str,
    /// The severity of the alert before the change.
    severity: &'static str,
    /// Makes the change to the alert with the given ID.
    apply: fn(&Client, &str) -> Result<Value>,
    /// The type of the event, without `vatra.alert.`.
    event: &'static str,
}

const KINDS: [Kind; 10] = [
    Kind {
        name: "raise",
        severity: "minor",
        apply: |client, id| client.update(id, &json!({"severity": "extreme"})),
        event: "updated",
    },
    Kind {
        name: "material change",
        severity: "extreme",
        apply: |client, id| client.update(id, &json!({"instruction": "Leave now."})),
        event: "updated",
    },
    Kind {
        name: "ending",
        severity: "extreme",
        apply: |client, id| post(client, &format!("alerts/{id}/resolve"), json!({})),
        event: "resolved",
    },
    Kind {
        name: "cancellation",
        severity: "minor",
        apply: cancel,
        event: "cancelled",
    },
    Kind {
        name: "acknowledgement",
        severity: "extreme",
        apply: |client, id| client.respond(id, &json!({"acknowledged": {"by": "Desk"}})),
        event: "responded",
    },
    Kind {
        name: "request for help",
        severity: "extreme",
        apply: |client, id| client.respond(id, &json!({"assistance": "requested"})),
        event: "responded",
    },
    Kind {
        name: "question",
        severity: "extreme",
        apply: |client, id| comment(client, id, json!({"text": "Do you see it?", "to": "LT"})),
        event: "responded",
    },
    Kind {
        name: "question that a later comment would coalesce",
        severity: "extreme",
        apply: |client, id| {
            comment(client, id, json!({"text": "Do you see it?", "to": "LT"}))?;
            comment(client, id, json!({"text": "Still looking."}))
        },
        event: "responded",
    },
    Kind {
        name: "raised label",
        severity: "minor",
        apply: |client, id| {
            let is_sealed = client.alert(id)?["tlp"] == "amber";
            client.update(id, &json!({"tlp": if is_sealed { "red" } else { "green" }}))
        },
        event: "updated",
    },
    Kind {
        name: "erasure",
        severity: "minor",
        apply: |client, id| {
            post(
                client,
                &format!("erasures/{id}"),
                json!({"reason": "personal"}),
            )
        },
        event: "retracted",
    },
];

#[test]
fn every_urgent_change_arrives_in_the_next_round_behind_every_backlog() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let client = lab.client(0);

    for class in ["bulk", "routine", "priority", "flash"] {
        for tlp in ["clear", "amber"] {
            let name = format!("{class}-{tlp}");
            let targets = publish_targets(client, tlp)?;
            let ordinary = client.publish(&alert("Ordinary", tlp))?.id;
            subscribe(client, &name)?;
            publish_backlog(client, class, tlp)?;

            let mut subscriber = Subscriber::connect(client, &name)?;
            subscriber.next()?;

            // This comment would arrive in the next round if it were urgent.
            comment(client, &ordinary, json!({"text": "Noted."}))?;
            let mut expect = |id: String, event: &str, kind: &str| {
                for _ in 0..QUEUES {
                    let received = subscriber.next()?;
                    ensure!(received.0 != ordinary, "a comment has overtaken in {name}");
                    if received == (id.clone(), event.to_owned()) {
                        return Ok(());
                    }
                }
                bail!("{kind} has not overtaken in {name}")
            };

            for (kind, id) in KINDS.iter().zip(targets) {
                (kind.apply)(client, &id)?;
                if kind.event == "retracted" {
                    lab.wait_until(SECONDS_MAX, "the erasure", || Ok(!client.has_alert(&id)?))?;
                }
                expect(id, kind.event, kind.name)?;
            }

            let flash = json!({"severity": "minor", "class": "flash"});
            let wakes_desk = json!({"severity": "extreme", "class": "routine"});
            for fields in [flash, wakes_desk] {
                let id = client.publish(&with(alert("New", tlp), fields))?.id;
                expect(id, "created", "a new alert")?;
            }
        }
    }
    Ok(())
}

#[test]
fn urgent_changes_still_overtake_after_a_restart() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let client = lab.client(0).clone();
    let targets = [
        publish_targets(&client, "clear")?,
        publish_targets(&client, "amber")?,
    ]
    .concat();
    subscribe(&client, "siem")?;
    publish_backlog(&client, "priority", "green")?;

    let mut expected = Vec::new();
    for (kind, id) in KINDS.iter().cycle().zip(targets) {
        (kind.apply)(&client, &id)?;
        expected.push((id, kind.event.to_owned()));
    }
    let (erased, _) = &expected[expected.len() - 1];
    lab.wait_until(
        SECONDS_MAX,
        "the erasure",
        || Ok(!client.has_alert(erased)?),
    )?;
    lab.node_mut(0).stop()?;
    lab.start(0)?;

    // At most every second turn is the backlog's.
    let mut subscriber = Subscriber::connect(lab.client(0), "siem")?;
    for _ in 0..2 * expected.len() {
        let received = subscriber.next()?;
        expected.retain(|event| *event != received);
    }
    assert_eq!(expected, []);
    Ok(())
}

#[test]
fn cancellation_follows_the_event_that_a_sink_is_retrying() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let client = lab.client(0);
    let warning = client.publish(&alert("Evacuate", "green"))?.id;
    let receiver = Receiver::start()?;
    receiver.respond_with(|_| 503);
    receiver.subscribe(client, "sirens", &[])?;

    publish_backlog(client, "routine", "green")?;
    cancel(client, &warning)?;
    receiver.respond_with(|_| 200);
    lab.wait_until(
        SECONDS_MAX,
        "the backlog",
        || Ok(receiver.count() > BACKLOG),
    )?;

    let types = Vec::from_iter(receiver.events().iter().map(|event| text(event, "type")));
    assert!(
        types[..2].contains(&"vatra.alert.cancelled".to_owned()),
        "{types:?}"
    );
    Ok(())
}

/// Publishes an alert for each of the [`KINDS`], and returns their IDs.
fn publish_targets(client: &Client, tlp: &str) -> Result<Vec<String>> {
    let mut lines = String::new();
    for kind in &KINDS {
        let target = with(alert(kind.name, tlp), json!({"severity": kind.severity}));
        lines += &format!("{target}\n");
    }

    let results = client.bulk(lines.into_bytes())?;
    Ok(results.iter().map(|result| text(result, "id")).collect())
}

fn publish_backlog(client: &Client, class: &str, tlp: &str) -> Result<()> {
    let item = with(
        alert("Backlog", tlp),
        json!({"severity": "minor", "class": class}),
    );
    client.bulk(format!("{item}\n").repeat(BACKLOG).into_bytes())?;
    Ok(())
}

/// Creates a subscription that starts with the next event.
fn subscribe(client: &Client, name: &str) -> Result<()> {
    let mut subscriber = Subscriber::connect(client, name)?;
    wait(subscriber.events.next_or_checkpoint()).map(drop)
}

/// A subscriber with a window of one event, so that the node selects each event only when it is requested.
struct Subscriber {
    events: Events,
    last: Option<Event>,
}

impl Subscriber {
    fn connect(client: &Client, name: &str) -> Result<Subscriber> {
        let events = client.typed()?.follow(StreamParameters {
            name: Some(SubscriptionName(name.to_owned())),
            max_ack_pending: Some(1),
            ..StreamParameters::default()
        });
        Ok(Subscriber { events, last: None })
    }

    /// Acknowledges the last event. Returns the subject of the next one, and its type without `vatra.alert.`.
    fn next(&mut self) -> Result<(String, String)> {
        if let Some(last) = &self.last {
            ensure!(wait(self.events.acknowledge(last))?);
        }

        let event = self.last.insert(wait(self.events.next())?);
        let subject = event.subject.context("the event has no subject")?;
        Ok((
            subject.to_string(),
            event.r#type.replace("vatra.alert.", ""),
        ))
    }
}

fn cancel(client: &Client, id: &str) -> Result<Value> {
    post(client, &format!("alerts/{id}/cancel"), json!({}))
}

fn post(client: &Client, path: &str, body: Value) -> Result<Value> {
    client
        .post(&format!("/api/v1/{path}"), &body)?
        .expect_status(200)
}
