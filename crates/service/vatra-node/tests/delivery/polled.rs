//! A site that polls one document, whose content and settings a test changes.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use vatra_api_types::{AttentionItem, AttentionKind, IfMatch};
use vatra_node::NodeHandle;
use vatra_node::desk::Selection;
use vatra_node::read::Dating;
use vatra_protocol::RecordId;

use crate::exports::entries;
use crate::federation::{Federation, admin, edit, view};
use crate::sources::respond;
use crate::{advance, within};

pub(crate) struct Site {
    pub(crate) federation: Federation,
    pub(crate) body: watch::Sender<String>,
    url: String,
}

impl Site {
    /// Starts `size` nodes of UA and one of LT. PL and EE are members too.
    pub(crate) async fn start(size: usize, body: String) -> Site {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let (body, served) = watch::channel(body);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(respond(stream, served.borrow().clone()));
            }
        });

        Site {
            federation: Federation::with_members(&["UA", "LT", "PL", "EE"], size).await,
            body,
            url,
        }
    }

    pub(crate) fn node(&self) -> NodeHandle {
        self.federation.node(0)
    }

    /// Adds or replaces the source, which is a MISP document unless `settings` say otherwise, and waits for its poll.
    pub(crate) async fn configure(&self, audience: Option<&[&str]>, settings: Value) {
        self.add_source("feed", audience, settings).await;
    }

    /// Like [`Site::configure`], for the source `name`.
    pub(crate) async fn add_source(&self, name: &str, audience: Option<&[&str]>, settings: Value) {
        let tlp = audience.map_or("green", |_| "amber+strict");
        let mut source = json!({
            "kind": "document", "format": "misp", "url": self.url, "tlp": tlp, "audience": audience,
        });
        for (name, value) in settings.as_object().unwrap() {
            source[name] = value.clone();
        }

        advance(1).await;
        let request = serde_json::from_value(json!({"source": source, "replace": true})).unwrap();
        let node = self.node();
        let name = name.to_owned();
        node.sources().put(&admin(), name, request).await.unwrap();
        self.wait_for_poll().await;
    }

    /// Serves `body` from now on, and polls it.
    pub(crate) async fn poll(&self, body: String) {
        // The time of a poll is the date of a list's version.
        advance(1).await;
        self.body.send_replace(body);

        let node = self.node();
        node.sources().run("feed".to_owned(), None).await.unwrap();
        self.wait_for_poll().await;
    }

    pub(crate) async fn wait_for_poll(&self) {
        within(60, || {
            for status in self.node().sources().list() {
                ensure!(!status.pending && status.failing.is_none(), "{status:?}");
            }
            Ok(())
        })
        .await;
    }

    pub(crate) async fn active(&self) -> Vec<Value> {
        let mut alerts = alerts(&self.node()).await;
        alerts.retain(|alert| alert["status"] == "active");
        alerts
    }

    /// Returns the only active alert.
    pub(crate) async fn current(&self) -> Value {
        let mut active = self.active().await;
        let status = self.node().sources().list();
        assert_eq!(active.len(), 1, "{active:?} {status:?}");
        active.remove(0)
    }

    pub(crate) async fn readdress(&self, alert: RecordId, request: Value) -> RecordId {
        let request = serde_json::from_value(request).unwrap();
        let node = self.node();
        let result = node
            .records()
            .readdress_alert(&admin(), alert, request, IfMatch::default())
            .await;
        result.unwrap().written.id
    }

    /// Lets a day pass, in which the node must prune `alert`.
    pub(crate) async fn outlast_retention(&mut self, alert: RecordId) {
        advance(5).await;
        self.federation.skip_hours(24).await;
        for _ in 0..30 {
            if view(&self.node(), alert).await.is_some() {
                advance(10).await;
            }
        }
        assert!(
            view(&self.node(), alert).await.is_none(),
            "it is not pruned"
        );
    }

    /// Removes the domain `name` from `alert`, as a person would.
    pub(crate) async fn remove(&self, alert: &Value, name: &str) {
        let removal = json!({"indicators": {"remove": [iid_of(alert, name)]}});
        assert!(edit(&self.node(), id_of(alert), removal).await);
    }
}

/// Reports the indicator `of` as a false positive, or the whole alert if that is null.
pub(crate) async fn report_false_positive(node: &NodeHandle, alert: RecordId, of: Value) {
    let id = format!("report-{}", of.as_str().unwrap_or("all"));
    let mut sighting = json!({"id": id, "kind": "false-positive"});
    if !of.is_null() {
        sighting["of"] = of;
    }

    let draft = serde_json::from_value(json!({"sightings": [sighting]})).unwrap();
    let caller = admin();
    let response = node
        .records()
        .respond(&caller, alert, draft, IfMatch::default());
    response.await.unwrap();
}

/// Returns the subjects of UA's false positives in `alert`. That of a report about the whole alert is null.
pub(crate) fn reported_in(alert: &Value) -> Vec<Value> {
    let sightings = alert["responses"]["UA"]["sightings"].as_array();
    let reports = sightings.into_iter().flatten();
    let reports = reports.filter(|it| it["kind"] == "false-positive");
    reports.map(|it| it["of"].clone()).collect()
}

/// Returns the alerts that `node` shows, in any state.
pub(crate) async fn alerts(node: &NodeHandle) -> Vec<Value> {
    let mut alerts = Vec::new();
    for entry in entries(node, Dating::LastChange) {
        alerts.extend(view(node, entry.record).await);
    }

    alerts.retain(|alert| alert["kind"] != "note");
    alerts
}

/// Returns the attention items about sources.
pub(crate) async fn notices(node: &NodeHandle) -> Vec<AttentionItem> {
    let attention = node.desk().attention(&admin(), Selection::Overview).await;
    let mut items = attention.unwrap().items;
    items.retain(|item| item.kind == AttentionKind::SourceNotice);
    items
}

pub(crate) fn id_of(alert: &Value) -> RecordId {
    alert["id"].as_str().unwrap().parse().unwrap()
}

/// Returns the first labels of the domains of `alert`.
pub(crate) fn values_of(alert: &Value) -> BTreeSet<String> {
    let indicators = alert["indicators"].as_array().into_iter().flatten();
    let domains = indicators.map(|it| it["value"].as_str().unwrap());
    domains.map(|it| it.replace(".example", "")).collect()
}

/// Returns the ID of the indicator of `alert` for the domain `name`.
pub(crate) fn iid_of(alert: &Value, name: &str) -> Value {
    let mut indicators = alert["indicators"].as_array().unwrap().iter();
    let indicator = indicators.find(|it| it["value"] == format!("{name}.example"));
    indicator.unwrap()["iid"].clone()
}

/// Returns a version of a MISP event. Each of `values` is the first label of a domain, then optionally a space and a tag.
pub(crate) fn event(number: usize, version: u64, label: &str, values: &[&str]) -> Value {
    let attributes = values.iter().map(|value| {
        let mut words = value.split(' ');
        let domain = format!("{}.example", words.next().unwrap());
        json!({"type": "domain", "value": domain, "to_ids": true, "Tag": Vec::from_iter(words)})
    });

    json!({"Event": {
        "uuid": format!("5bad1dfe-05bc-4c68-a9f3-{number:012}"), "info": format!("Event {number}"), "published": true,
        "timestamp": (1_700_000_000 + version).to_string(), "distribution": 3, "Tag": [label],
        "Attribute": Vec::from_iter(attributes),
    }})
}

pub(crate) fn document(events: impl IntoIterator<Item = Value>) -> String {
    json!({"response": Vec::from_iter(events)}).to_string()
}

/// Returns a document with one event.
pub(crate) fn single(version: u64, label: &str, values: &[&str]) -> String {
    document([event(0, version, label, values)])
}
