//! A model of a service that keeps a copy of the alerts in a stream, by the rule in `docs/integrations/streams.md`.
//!
//! Unlike the clients' mirrors, it also discards repeated event IDs, which the rule allows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::timeout;
use vatra_client::Events;
use vatra_client::blocking::wait;
use vatra_client::types::{Filters, StreamParameters, StreamStart, SubscriptionName};

use super::{Client, text};

/// Maximum time until a consumer notices that it has been dropped. It exceeds the timeouts that trigger a failover.
const STOP_INTERVAL: Duration = Duration::from_secs(20);

/// A consumer that follows a stream from its start on a thread, until it is dropped.
#[derive(Debug)]
pub struct StreamConsumer {
    filter: &'static str,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    copy: AlertCopy,
    error: Option<vatra_client::Error>,
}

/// The alerts that a consumer of events has, by the rule.
#[derive(Debug, Default)]
pub struct AlertCopy {
    alerts: BTreeMap<String, Value>,
    event_ids: BTreeSet<String>,
    /// The alerts without an event since the last reset.
    unconfirmed: BTreeSet<String>,
    is_lossy: bool,
}

impl StreamConsumer {
    /// Starts to follow the alerts that match the query string `filter`. With a `name`, it acknowledges each checkpoint.
    #[must_use]
    pub fn start(
        client: &vatra_client::Client,
        name: Option<&str>,
        filter: &'static str,
    ) -> StreamConsumer {
        let mut filters = Filters::default().with("record", "alert");
        for (key, value) in filter.split('&').filter_map(|pair| pair.split_once('=')) {
            filters = filters.with(key, value);
        }

        let events = client.follow(StreamParameters {
            name: name.map(|name| SubscriptionName(name.to_owned())),
            from: Some(StreamStart::Beginning),
            filters,
            ..StreamParameters::default()
        });

        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let is_named = name.is_some();
        std::thread::spawn(move || {
            let result = wait(follow(events, is_named, &shared));
            shared.lock().error = result.err();
        });

        StreamConsumer { filter, state }
    }

    /// Makes the consumer ignore withdrawals, which is a defect that a comparison must detect.
    pub fn set_lossy(&self, is_lossy: bool) {
        self.state.lock().copy.is_lossy = is_lossy;
    }

    /// Returns one line for the state of each alert that the consumer has, and one for the error that has ended it.
    #[must_use]
    pub fn held(&self) -> BTreeSet<String> {
        let state = self.state.lock();
        let error = state.error.iter().map(|error| format!("failed: {error}"));
        state.copy.held().into_iter().chain(error).collect()
    }

    /// Returns what [`StreamConsumer::held`] must eventually equal, according to a list request by `client`.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub fn listed(&self, client: &Client) -> anyhow::Result<BTreeSet<String>> {
        AlertCopy::listed(client, self.filter)
    }
}

impl AlertCopy {
    /// Returns one line for the state of each alert.
    #[must_use]
    pub fn held(&self) -> BTreeSet<String> {
        self.alerts.values().map(describe).collect()
    }

    /// Returns what [`AlertCopy::held`] must eventually equal, for a consumer with the clearance of `client`.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub fn listed(client: &Client, filter: &str) -> anyhow::Result<BTreeSet<String>> {
        Ok(client.alerts(filter)?.iter().map(describe).collect())
    }

    /// Applies one CloudEvent.
    pub fn apply(&mut self, mut event: Value) {
        let kind = text(&event, "type");
        if kind == "vatra.reset" {
            self.event_ids.clear();
            self.unconfirmed = self.alerts.keys().cloned().collect();
        }
        if event["data"]["caught_up"] == true {
            for id in std::mem::take(&mut self.unconfirmed) {
                self.alerts.remove(&id);
            }
        }

        let id = text(&event, "subject");
        if id.is_empty() || !self.event_ids.insert(text(&event, "id")) {
            return;
        }

        self.unconfirmed.remove(&id);
        if !kind.ends_with(".left") && event["data"]["shown"] != false {
            self.alerts.insert(id, event["data"].take());
        } else if !self.is_lossy {
            self.alerts.remove(&id);
        }
    }
}

async fn follow(
    mut events: Events,
    is_named: bool,
    state: &Arc<Mutex<State>>,
) -> Result<(), vatra_client::Error> {
    while Arc::strong_count(state) > 1 {
        let Ok(event) = timeout(STOP_INTERVAL, events.next_or_checkpoint()).await else {
            continue;
        };
        let event = event?;

        let json = serde_json::from_slice(events.last_line()).unwrap_or_default();
        state.lock().copy.apply(json);
        if is_named && event.r#type == "vatra.checkpoint" {
            events.acknowledge(&event).await?;
        }
    }
    Ok(())
}

/// Returns the fields that identify the state of an alert on any node.
fn describe(alert: &Value) -> String {
    let fields = [
        "id",
        "title",
        "status",
        "severity",
        "tlp",
        "version",
        "responses",
    ];
    json!(fields.map(|field| &alert[field])).to_string()
}
