//! What tells the warnings of one CAP bulletin apart, as hashes that can outlive an erased one (docs/design/imports.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::Lineage;
use vatra_schema::alert_elements::Translation;
use vatra_schema::area::{Area, NAME_SEPARATOR};
use vatra_schema::draft::AlertDraft;
use vatra_schema::view::AlertView;

/// Maximum number of places. Those with the lowest hashes are kept, so two similar sets keep the same ones.
const PLACES_MAX: usize = 100;

/// The traits of one warning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WarningTraits {
    /// The name of its hazard in each language.
    events: BTreeSet<u64>,
    /// The names and codes of its areas.
    places: BTreeSet<u64>,
    /// Its expiry, severity, onset and position in the bulletin.
    details: [u64; 4],
}

/// How much two warnings have in common. The fields are in the order of their weight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Resemblance {
    pub(crate) has_same_event: bool,
    /// The share of their places that both have, in thousandths. A coarse geocode is common to many warnings.
    pub(crate) shared_places: usize,
    details: [bool; 4],
}

impl Resemblance {
    /// Returns whether both warn of the same event in at least one common place.
    pub(crate) fn is_match(&self) -> bool {
        self.has_same_event && self.shared_places > 0
    }
}

impl WarningTraits {
    /// Returns the traits of the current content of `alert`.
    pub(crate) fn of_alert(alert: &AlertView) -> WarningTraits {
        let latest = Lineage::of_alert(alert).and_then(|lineage| lineage.applied_ids().last());
        let details = [
            json!(alert.expires),
            json!(alert.severity),
            json!(alert.onset),
            json!(latest.as_deref().and_then(position_in)),
        ];
        WarningTraits::new(
            alert.event.as_ref(),
            &alert.translations,
            &alert.areas,
            details,
        )
    }

    pub(crate) fn of_draft(draft: &AlertDraft) -> WarningTraits {
        let details = [
            json!(draft.expires),
            json!(draft.severity),
            json!(draft.onset),
            json!(draft.external_id.as_deref().and_then(position_in)),
        ];
        WarningTraits::new(
            draft.event.as_ref(),
            &draft.translations,
            &draft.areas,
            details,
        )
    }

    pub(crate) fn resemblance(&self, other: &WarningTraits) -> Resemblance {
        let is_unnamed = self.events.is_empty() || other.events.is_empty();
        let all_places = self.places.union(&other.places).count();
        let common_places = self.places.intersection(&other.places).count();

        Resemblance {
            has_same_event: is_unnamed || !self.events.is_disjoint(&other.events),
            shared_places: (common_places * 1_000)
                .checked_div(all_places)
                .unwrap_or(1_000),
            details: std::array::from_fn(|index| self.details[index] == other.details[index]),
        }
    }

    fn new(
        event: Option<&String>,
        translations: &BTreeMap<String, Translation>,
        areas: &[Area],
        details: [serde_json::Value; 4],
    ) -> WarningTraits {
        let translated = translations.values().filter_map(|it| it.event.as_ref());
        let events = event.into_iter().chain(translated);

        let mut places = BTreeSet::new();
        for area in areas {
            places.extend(area.description.split(NAME_SEPARATOR).map(fingerprint));
            let codes = area.codes.iter().chain(area.geocodes.values().flatten());
            places.extend(codes.map(|code| fingerprint(code)));
        }

        WarningTraits {
            events: events.map(|name| fingerprint(name)).collect(),
            places: places.into_iter().take(PLACES_MAX).collect(),
            details: details.map(|value| fingerprint(&value.to_string())),
        }
    }
}

/// Returns the position that the external ID of a warning gives it in its message, such as `1/2`.
fn position_in(external_id: &str) -> Option<&str> {
    Some(external_id.split_once(',')?.1)
}
