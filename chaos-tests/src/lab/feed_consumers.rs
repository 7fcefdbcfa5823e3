//! Models of programs that poll a feed and merge each response into what they already hold.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde_json::Value;
use vatra_client::reqwest::Method;

use super::{Client, text};

/// A MISP server that pulls a feed, with the merge rules of MISP 2.5.1 that `docs/integrations/misp.md` lists.
#[derive(Debug, Default)]
pub struct Misp {
    /// The conditions in the feed's URL.
    conditions: &'static str,
    /// The stored events, by UUID.
    pub events: BTreeMap<String, Event>,
}

/// An event as a MISP server stores it.
#[derive(Debug, Default)]
pub struct Event {
    timestamp: u64,
    /// The title.
    pub info: String,
    /// The names of the attached tags.
    pub tags: BTreeSet<String>,
    /// The attributes by UUID, including deleted ones.
    pub attributes: BTreeMap<String, Value>,
}

impl Misp {
    /// Returns a consumer that adds `conditions`, such as `/sector=water`, to its URL.
    #[must_use]
    pub fn with_conditions(conditions: &'static str) -> Misp {
        Misp {
            conditions,
            ..Misp::default()
        }
    }

    /// Fetches and merges the events whose timestamp has increased.
    ///
    /// # Errors
    /// Fails if the node does not serve the feed.
    pub fn pull(&mut self, client: &Client) -> Result<()> {
        let get = |name: &str| {
            client
                .get(&format!("/feeds/misp{}/{name}.json", self.conditions))?
                .expect_status(200)
        };
        for (uuid, entry) in get("manifest")?.as_object().into_iter().flatten() {
            let held = self.events.entry(uuid.clone()).or_default();
            if entry["timestamp"].as_u64() > Some(held.timestamp) {
                let event = get(uuid)?["Event"].take();
                ensure!(event["uuid"] == *uuid, "{uuid} contains {}", event["uuid"]);
                held.merge(&event);
            }
        }

        Ok(())
    }

    /// Returns the values that the server exports to an IDS.
    #[must_use]
    pub fn ids_export(&self) -> BTreeSet<String> {
        let attributes = self
            .events
            .values()
            .flat_map(|event| event.attributes.values());
        attributes
            .filter(|it| it["to_ids"] == true && it["deleted"] == false)
            .map(|it| text(it, "value"))
            .collect()
    }

    /// Returns the titles of all events.
    #[must_use]
    pub fn titles(&self) -> BTreeSet<&str> {
        self.events
            .values()
            .map(|event| event.info.as_str())
            .collect()
    }
}

impl Event {
    fn merge(&mut self, event: &Value) {
        for tag in items(&event["Tag"]) {
            // The first pull attaches a tag even if it is marked as deleted.
            match tag["deleted"] == true && self.timestamp > 0 {
                true => self.tags.remove(&text(tag, "name")),
                false => self.tags.insert(text(tag, "name")),
            };
        }

        // All attributes are validated against the stored ones before any is saved.
        let key = |attribute: &Value| (text(attribute, "type"), text(attribute, "value"));
        let live = self
            .attributes
            .iter()
            .filter(|(_, held)| held["deleted"] == false);
        let taken = BTreeMap::from_iter(live.map(|(uuid, held)| (key(held), uuid.clone())));
        for attribute in items(&event["Attribute"]) {
            let uuid = text(attribute, "uuid");
            let held = self
                .attributes
                .get(&uuid)
                .and_then(|held| held["timestamp"].as_u64());
            if attribute["timestamp"].as_u64() > held
                && taken
                    .get(&key(attribute))
                    .is_none_or(|other| *other == uuid)
            {
                self.attributes.insert(uuid, attribute.clone());
            }
        }

        self.timestamp = event["timestamp"].as_u64().unwrap_or(0);
        self.info = text(event, "info");
    }
}

/// A platform that polls the collection `alerts` with `added_after`, and keeps the newest version of each object.
#[derive(Debug, Default)]
pub struct Platform {
    conditions: &'static str,
    added_after: Option<String>,
    /// The STIX objects, by ID.
    pub objects: BTreeMap<String, Value>,
}

impl Platform {
    /// Returns a consumer that adds `conditions`, such as `/sector=water`, to its URL.
    #[must_use]
    pub fn with_conditions(conditions: &'static str) -> Platform {
        Platform {
            conditions,
            ..Platform::default()
        }
    }

    /// Polls until nothing is left. Returns the numbers of indicators received, and of those with a new version.
    ///
    /// # Errors
    /// Fails if the node does not serve the feed.
    pub fn pull(&mut self, client: &Client) -> Result<(usize, usize)> {
        let mut received = 0;
        let mut changed = 0;
        loop {
            let after = self
                .added_after
                .as_ref()
                .map(|date| format!("&added_after={date}"))
                .unwrap_or_default();
            let path = format!(
                "/api/ops{}/collections/alerts/objects/?limit=200{after}",
                self.conditions
            );
            let response = client.get(&path)?;
            let page = response.expect_status(200)?;
            for object in items(&page["objects"]) {
                let is_indicator = usize::from(object["type"] == "indicator");
                received += is_indicator;
                let held = self.objects.get(&text(object, "id"));
                if held.is_none_or(|held| object["modified"].as_str() > held["modified"].as_str()) {
                    changed += is_indicator;
                    self.objects.insert(text(object, "id"), object.clone());
                }
            }

            if response.added_last.is_empty() {
                return Ok((received, changed));
            }

            self.added_after = Some(response.added_last);
        }
    }

    /// Returns the values that the platform detects.
    #[must_use]
    pub fn detections(&self) -> BTreeSet<String> {
        let live = self
            .objects
            .values()
            .filter(|object| object["x_opencti_detection"] == true);
        live.map(|object| text(object, "name")).collect()
    }
}

/// A firewall that downloads the list of domains whenever its ETag has changed.
#[derive(Debug, Default)]
pub struct Firewall {
    etag: String,
    /// The domains of the last download.
    pub blocked: BTreeSet<String>,
}

impl Firewall {
    /// Makes a conditional request for the list.
    ///
    /// # Errors
    /// Fails if the node does not serve the list.
    pub fn pull(&mut self, client: &Client) -> Result<()> {
        let path = "/feeds/indicators/domain.txt";
        let headers = [("if-none-match", self.etag.as_str())];
        let response = client.send_with(Method::GET, path, &headers, Vec::new())?;
        if response.status == 304 {
            return Ok(());
        }
        ensure!(response.status == 200, "{path}: {}", response.text);

        let domains = response.text.lines().filter(|line| !line.starts_with('#'));
        self.blocked = domains.map(str::to_owned).collect();
        self.etag = response.etag;
        Ok(())
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
