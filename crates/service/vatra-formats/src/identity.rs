//! The identities of imported items, and the alerts that they map to (docs/design/imports.md).
//!
//! An item is named by its external ID. Some alerts hold several items: the messages of a CAP warning, or a group of
//! STIX indicators.

use std::collections::BTreeSet;

use vatra_protocol::{Sha256, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::view::AlertView;

use crate::import::alertmanager::{self, occurrences};
use crate::import::cap::Lineage;

/// The scheme of the geocode that identifies an area whose codes did not all fit into its alert, by a hash of all of them.
pub const SHORTENED_AREA_SCHEME: &str = "vatra:shortened";

/// Suffix of the external ID of an alert whose item has returned to its source after it was withdrawn as absent.
pub const RELISTED_SUFFIX: &str = "#relisted";

/// Separates the ID of an item that can fire again from the number of one occurrence.
pub(crate) const OCCURRENCE_SEPARATOR: &str = "#occurrence-";

/// Returns a 64-bit hash of an item's ID or of a link, for indexes that must not hold the text.
#[must_use]
pub fn fingerprint(text: &str) -> u64 {
    Sha256::digest(text)[..8]
        .iter()
        .fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

/// Returns the ID of the item from which `alert` was created, or `None` if it was not imported.
#[must_use]
pub fn item_of(alert: &AlertView) -> Option<&str> {
    let id = alert.external_id.as_deref()?;
    let id = id
        .split_once(OCCURRENCE_SEPARATOR)
        .map_or(id, |(item, _)| item);
    Some(id.trim_end_matches(RELISTED_SUFFIX))
}

/// Returns the external ID of the occurrence of `item` that has the number `start`.
#[must_use]
pub fn occurrence_id(item: &str, start: WallMs) -> String {
    format!("{item}{OCCURRENCE_SEPARATOR}{}", start.0)
}

/// Returns the number by which the occurrences of one item are ordered. It is 0 for an ID without one.
#[must_use]
pub fn occurrence_of(alert: &AlertView) -> WallMs {
    let id = alert.external_id.as_deref().unwrap_or_default();
    let number = id
        .split_once(OCCURRENCE_SEPARATOR)
        .and_then(|(_, number)| number.parse().ok());
    WallMs(number.unwrap_or(0))
}

/// Returns the IDs of all items that make up `alert`, which must include the indicators of its parts.
#[must_use]
pub fn items_of(alert: &AlertView) -> BTreeSet<String> {
    let Some(item) = item_of(alert) else {
        return BTreeSet::new();
    };

    let mut items = BTreeSet::from([item.to_owned()]);
    if let Some(lineage) = Lineage::of_alert(alert) {
        items.extend(lineage.ids());
    }
    if is_loose(item) {
        items.extend(stix_ids(&alert.indicators));
    }

    items
}

/// Returns the IDs that are marked as erased with `alert`: its items, and what tells a repeat from a new occurrence.
pub(crate) fn erasure_marks(alert: &AlertView) -> BTreeSet<String> {
    let mut marks = items_of(alert);
    let (Some(id), Some(item)) = (&alert.external_id, item_of(alert)) else {
        return marks;
    };

    if id.contains(OCCURRENCE_SEPARATOR) {
        marks.insert(id.clone());
    }
    if item.starts_with(alertmanager::PREFIX) {
        let until = occurrences::firing_until(alert);
        marks.extend(until.map(|until| occurrences::erasure_mark(id, alert.tlp, until)));
    } else if Lineage::of_alert(alert).is_none() {
        marks.extend(alert.onset.map(|start| occurrence_id(item, start)));
    }

    marks
}

/// Returns the IDs of those `indicators` that were imported from STIX.
pub fn stix_ids(indicators: &[Indicator]) -> impl Iterator<Item = String> {
    indicators
        .iter()
        .map(|indicator| &indicator.iid)
        .filter(|id| is_stix_indicator(id))
        .cloned()
}

/// Returns the IDs under which a source has listed the versions of `alert`, oldest first.
#[must_use]
pub fn listed_ids(alert: &AlertView) -> Vec<String> {
    match Lineage::of_alert(alert) {
        Some(lineage) => lineage.applied_ids().collect(),
        None => Vec::from_iter(item_of(alert).map(str::to_owned)),
    }
}

/// Returns whether `id` is the ID of a STIX indicator.
#[must_use]
pub fn is_stix_indicator(id: &str) -> bool {
    id.starts_with("indicator--")
}

/// Returns whether the item `external_id` consists of STIX indicators that belong to no report.
#[must_use]
pub fn is_loose(external_id: &str) -> bool {
    is_stix_indicator(external_id) || external_id.starts_with("indicators:")
}

/// Returns whether the item `external_id` is a plain list or a table of indicators, or one shard of it.
#[must_use]
pub fn is_list(external_id: &str) -> bool {
    external_id.starts_with("list:")
}

/// Returns the external ID of the list in the file or source `name`.
#[must_use]
pub fn list_id(name: &str) -> String {
    format!("list:{}", name.replace(' ', "%20"))
}

/// Returns the external ID of one shard of the list `id`.
#[must_use]
pub fn shard_id(id: &str, index: usize) -> String {
    match index {
        0 => id.to_owned(),
        _ => format!("{id}#{}", index + 1),
    }
}
