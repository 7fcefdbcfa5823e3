//! What a receiver must have in the end, and what counts as a repetition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use vatra_protocol::RecordId;

use crate::federation::Federation;
use crate::receivers::{ABSENT, FILTERED, Kind, Message, Receiver};

/// An alert in its final state.
pub(crate) struct Alert {
    pub(crate) view: Value,
    /// The last word of the event type of each change, in order.
    pub(crate) changes: Vec<&'static str>,
    pub(crate) has_expiry: bool,
}

impl Alert {
    fn event_count(&self) -> usize {
        self.changes.len() + usize::from(self.has_expiry)
    }
}

pub(crate) type Alerts = BTreeMap<RecordId, Alert>;

/// Checks that `receiver` has the state of every alert, except what it still refuses.
pub(crate) fn check_complete(receiver: &Receiver, alerts: &Alerts) -> Result<()> {
    let kind = receiver.kind;
    let state = receiver.state();

    let mut ids = BTreeSet::new();
    let mut threads = BTreeMap::<_, Vec<&Message>>::new();
    for message in &state.messages {
        if message.id.is_none() || ids.insert((message.mailbox, &message.id)) {
            threads
                .entry((message.mailbox, message.record))
                .or_default()
                .push(message);
        }
    }

    for (record, alert) in alerts {
        for mailbox in kind.mailboxes() {
            let is_refused = match kind {
                Kind::Webhook | Kind::Chat => alert.view["body"] == FILTERED,
                Kind::Mail => *mailbox == ABSENT,
                Kind::Syslog | Kind::Gateway => false,
            };
            if is_refused && state.behaviour.is_selective {
                continue;
            }

            let thread = threads.remove(&(*mailbox, *record)).unwrap_or_default();
            let checked = if kind.is_for_people() {
                check_thread(&thread, &alert.view)
            } else {
                check_copy(thread.last().map(|it| &it.data), &alert.view)
            };
            checked.with_context(|| format!("{kind:?} for {mailbox}, alert {record}"))?;
        }
    }
    Ok(())
}

/// The number of alerts that may lack an event.
#[derive(Default)]
pub(crate) struct Skips {
    /// Those that may lack any but their cancellation.
    pub(crate) of_any_event: usize,
    /// Further ones that may lack only `updated`.
    pub(crate) of_updates: usize,
}

/// Checks that a machine has got an event of the right type for each change, in order, apart from `skips_max`.
pub(crate) fn check_types(receiver: &Receiver, alerts: &Alerts, skips_max: &Skips) -> Result<()> {
    let state = receiver.state();
    let mut incomplete = Vec::new();
    let mut lacking_more_than_updates = 0;
    for (record, alert) in alerts {
        let thread = state.messages.iter().filter(|it| it.record == *record);
        let types = Vec::from_iter(thread.filter_map(|it| it.headline.rsplit('.').next()));
        ensure!(
            types.contains(&"cancelled") || !alert.changes.contains(&"cancelled"),
            "{record} is not cancelled: {types:?}"
        );

        let has_all_but = |exempt: Option<&str>| {
            let mut remaining = types.iter();
            let mut expected = alert.changes.iter().filter(|it| Some(**it) != exempt);
            expected.all(|it| remaining.any(|got| got == it))
        };
        if !has_all_but(None) {
            incomplete.push(format!("{record} has {types:?} for {:?}", alert.changes));
        }
        if !has_all_but(Some("updated")) {
            lacking_more_than_updates += 1;
        }
    }

    let total_max = skips_max.of_any_event.saturating_add(skips_max.of_updates);
    ensure!(
        incomplete.len() <= total_max && lacking_more_than_updates <= skips_max.of_any_event,
        "{incomplete:#?}"
    );
    Ok(())
}

/// Checks that a webhook that accepts nothing gets at most `count_max` requests in ten seconds.
pub(crate) fn check_refusal_rate(receiver: &Receiver, count_max: usize) -> Result<()> {
    for series in &receiver.state().refusals {
        for requests in series.windows(count_max + 1) {
            let span = requests[count_max] - requests[0];
            ensure!(
                span >= Duration::from_secs(10),
                "{:?} has refused over {count_max} requests in {span:?}",
                receiver.kind
            );
        }
    }
    Ok(())
}

/// Checks that a machine's copy of an alert is the listed `view`.
pub(crate) fn check_copy(copy: Option<&Value>, view: &Value) -> Result<()> {
    let copy = copy.context("is missing")?;
    for field in ["title", "severity", "status", "expired"] {
        ensure!(
            copy[field] == view[field],
            "{field} is {}, but {} is listed",
            copy[field],
            view[field]
        );
    }
    Ok(())
}

/// Checks that a person has read the final title and the end of an alert, and that it is back after its retraction.
fn check_thread(thread: &[&Message], view: &Value) -> Result<()> {
    let find = |text: &str| thread.iter().position(|it| it.headline.contains(text));

    let mut expected = vec![view["title"].as_str().unwrap()];
    if view["status"] == "cancelled" {
        expected.push("CANCELLED");
    } else if view["expired"] == true {
        expected.push("EXPIRED");
    }
    for text in expected {
        ensure!(find(text).is_some(), "no message says {text}");
    }

    if let Some(retraction) = find("RETRACTED") {
        let mut later = thread[retraction..].iter();
        ensure!(
            later.any(|it| !it.headline.contains("RETRACTED")),
            "stays retracted"
        );
    }
    Ok(())
}

/// Checks that no node reports a failure, a dead letter or a waiting event.
pub(crate) fn check_nothing_is_reported(federation: &Federation) -> Result<()> {
    for node in federation.running_nodes() {
        for sink in node
            .subscriptions()
            .list()
            .into_iter()
            .filter_map(|it| it.sink)
        {
            ensure!(
                sink.failing.is_none() && sink.dropped.is_none() && sink.dead_letters.is_empty(),
                "{sink:?}"
            );
        }
        for delay in node.subscriptions().delays() {
            ensure!(delay.waited.is_zero(), "{delay:?}");
        }
    }
    Ok(())
}

/// Returns the highest number of messages that one mailbox has got beyond one for each event.
pub(crate) fn surplus(receiver: &Receiver, alerts: &Alerts) -> usize {
    let mut counts = BTreeMap::<_, usize>::new();
    let mut surplus = BTreeMap::<_, usize>::new();
    for message in &receiver.state().messages {
        let count = counts.entry((message.mailbox, message.record)).or_default();
        *count += 1;
        if *count > alerts[&message.record].event_count() {
            *surplus.entry(message.mailbox).or_default() += 1;
        }
    }
    surplus.into_values().max().unwrap_or(0)
}

/// Returns the number of requests in which a machine has got an event ID again. Only creations keep theirs.
pub(crate) fn repeating_requests(receiver: &Receiver) -> usize {
    let mut ids = BTreeSet::new();
    let mut times = Vec::new();
    for message in &receiver.state().messages {
        if !ids.insert(message.id.clone()) {
            times.push(message.at);
        }
    }

    // A batch arrives in one instant.
    if receiver.kind == Kind::Syslog {
        times.dedup();
    }
    times.len()
}
