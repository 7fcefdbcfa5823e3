//! The records in IntelMQ's MISP feed.
//!
//! IntelMQ writes each record as an object whose attributes are named after its fields. Every address, name and URL has
//! `to_ids`, because that is MISP's default for its type. Only the field and the classification tell an attacker from
//! a victim.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::import::json::Fields;
use crate::origin::Origin;

/// Taxonomies in which the source of a record is the affected system.
const VICTIM_TAXONOMIES: &[&str] = &["information-content-security", "intrusions", "vulnerable"];
/// Types in which the source is the affected system. They include those of the taxonomies, because a record need not
/// name its taxonomy.
const VICTIM_TYPES: &[&str] = &[
    "application-compromise",
    "burglary",
    "data-leak",
    "data-loss",
    "ddos-amplifier",
    "infected-system",
    "information-disclosure",
    "misconfiguration",
    "outage",
    "potentially-unwanted-accessible",
    "privileged-account-compromise",
    "sabotage",
    "system-compromise",
    "unauthorised-information-access",
    "unauthorised-information-modification",
    "unprivileged-account-compromise",
    "vulnerable-system",
    "weak-crypto",
];
/// Types in which the source's name or URL belongs to the malware, but its address can be that of an infected device.
const INFECTION_TYPES: &[&str] = &["dga-domain", "malware", "malware-configuration"];
/// The fields that identify a single host or resource.
const HOST_FIELDS: &[&str] = &["source.fqdn", "source.ip", "source.url"];

/// The values of one record, by the names of their fields.
pub(super) struct Record<'a>(BTreeMap<Cow<'a, str>, Cow<'a, str>>);

impl<'a> Record<'a> {
    /// Reads a MISP object. Returns `None` if it is not a record of IntelMQ.
    pub(super) fn read(object: &Fields<'a>) -> Option<Record<'a>> {
        if object.text("name")? != "intelmq_event" {
            return None;
        }

        let mut values = BTreeMap::new();
        for attribute in object.objects("Attribute") {
            if !attribute.is_true("deleted")
                && let Some(field) = attribute.text("object_relation")
                && let Some(value) = attribute.text("value")
            {
                values.insert(field, value);
            }
        }

        Some(Record(values))
    }

    /// Returns whether the value of `field` is the threat itself, and not a victim or a description.
    pub(super) fn is_threat(&self, field: &str) -> bool {
        let kind = self.value("classification.type");
        let taxonomy = self.value("classification.taxonomy");
        if kind == "test" || taxonomy == "test" {
            return false;
        }

        let is_victim = VICTIM_TYPES.contains(&kind) || VICTIM_TAXONOMIES.contains(&taxonomy);
        let has_hostile_address = !is_victim && !INFECTION_TYPES.contains(&kind);
        let has_host = HOST_FIELDS.iter().any(|field| self.0.contains_key(*field));

        match field {
            "malware.hash.md5" | "malware.hash.sha1" | "malware.hash.sha256" => true,
            "source.fqdn" | "source.url" => !is_victim,
            "source.ip" => has_hostile_address,
            // Beside a host, this is the BGP prefix around it. Alone, it comes from a list of hostile networks.
            "source.network" => has_hostile_address && !has_host,
            // This includes the destination, which is the target of an attack or often the sinkhole of a botnet.
            _ => false,
        }
    }

    /// Returns whether the record comes from `intelmq.json` of the `importing` federation.
    ///
    /// As in [`crate::origin::is_own`], a record from Vatra that has no origin mark counts as the importer's own.
    pub(super) fn is_own(&self, importing: Option<&str>) -> bool {
        let mark = self.extra("vatra_origin");
        match mark.as_deref().and_then(Origin::from_mark) {
            Some(origin) => origin.is_in(importing),
            None => self.extra("vatra_alert").is_some() || self.value("feed.name") == "Vatra",
        }
    }

    /// Returns the field `extra.<name>`. By default, IntelMQ combines all such fields into one JSON text.
    fn extra(&self, name: &str) -> Option<Cow<'_, str>> {
        if let Some(value) = self.0.get(format!("extra.{name}").as_str()) {
            return Some(Cow::Borrowed(value));
        }

        let combined: Fields<'_> = serde_json::from_str(self.value("extra")).ok()?;
        combined.text(name)
    }

    fn value(&self, field: &str) -> &str {
        self.0.get(field).map_or("", |value| value)
    }
}
