//! Records in the formats of other programs. A document is derived from the view each time it is asked for; none is stored.
//! docs/outputs.md says what each format carries of each field.

pub mod cap;
pub mod csaf;
pub mod misp;
pub mod stix;
pub mod vcard;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use sha2::{Digest, Sha256};
use uuid::{Builder, Uuid};
use vatra_model::schema::alert_elements::Indicator;
use vatra_model::schema::enums::{AlertStatus, Handling, Sector, Tlp};
use vatra_model::view::AlertView;
use vatra_model::{MemberCode, RecordId, WallMs};

/// Bytes of a record's id with which the UUIDs of all its objects begin. A node finds the record by them.
pub const RECORD_PREFIX_BYTES: usize = 6;

/// Who serves documents.
#[derive(Clone, Debug, Default)]
pub struct Publisher {
    /// A name of the node's store, of letters, digits, dots and hyphens: revisions are counted in it.
    pub sender: String,
    /// The names of the federation's members.
    pub members: BTreeMap<MemberCode, String>,
}

impl Publisher {
    fn name_of(&self, member: MemberCode) -> String {
        self.members.get(&member).cloned().unwrap_or_else(|| member.to_string())
    }
}

/// What a node knows of a record's past. The times are its own: they grow with every change, whatever the writers' clocks
/// say and in whatever order changes arrive, and consumers ignore what is not newer.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// When the record was issued; never after its arrival.
    pub created: WallMs,
    /// When anything of it changed last.
    pub modified: WallMs,
    /// When it arrived and was changed, answers apart: whole seconds, each later than the one before.
    pub revisions: Vec<WallMs>,
    /// Set and key of the elements, such as indicators, that the reader may have got and that are gone.
    pub removed: BTreeSet<(String, String)>,
    /// Whether its time has passed.
    pub is_expired: bool,
}

impl History {
    fn last_revision(&self) -> WallMs {
        self.revisions.last().copied().unwrap_or(self.created)
    }
}

/// An alert on its way out.
#[derive(Clone, Copy, Debug)]
pub struct Publication<'a> {
    /// The view, with all its indicators.
    pub alert: &'a AlertView,
    /// Its past.
    pub history: &'a History,
    /// Who serves it.
    pub publisher: &'a Publisher,
}

impl Publication<'_> {
    fn status(&self) -> &'static str {
        if self.history.is_expired { "expired" } else { self.alert.status.as_str() }
    }

    fn has_ended(&self) -> bool {
        self.history.is_expired || self.alert.status.is_terminal()
    }

    fn is_cancelled(&self) -> bool {
        self.alert.status == AlertStatus::Cancelled
    }

    /// The title says an ending too: it is the one field that every consumer shows.
    fn title(&self) -> String {
        if self.has_ended() {
            format!("{}: {}", self.status().to_uppercase(), self.alert.title)
        } else {
            self.alert.title.clone()
        }
    }

    /// Whether sensors and block lists may act on an indicator; `None` where nobody has said.
    fn is_for_detection(&self, indicator: &Indicator) -> Option<bool> {
        if self.has_ended()
            || self.alert.exercise.is_some()
            || self.alert.handling.contains(&Handling::NoAutomatedAction)
        {
            Some(false)
        } else {
            indicator.to_ids
        }
    }

    fn uuid(&self, set: &str, key: &str) -> Uuid {
        element_uuid(self.alert.id, set, key)
    }
}

/// The UUID of a record itself: that of its STIX report and of its MISP event.
pub fn record_uuid(record: RecordId) -> Uuid {
    element_uuid(record, "", "")
}

/// The UUID of an element of a record; the same at every node.
fn element_uuid(record: RecordId, set: &str, key: &str) -> Uuid {
    let mut bytes = named_uuid(&[&record.0, set.as_bytes(), key.as_bytes()]).into_bytes();
    bytes[..RECORD_PREFIX_BYTES].copy_from_slice(&record.0[..RECORD_PREFIX_BYTES]);
    Uuid::from_bytes(bytes)
}

/// A UUID that follows from a name. It has the form of version 4, the only one that TAXII allows and all tools keep.
pub fn named_uuid(name: &[&[u8]]) -> Uuid {
    let hash = name
        .iter()
        .fold(Sha256::new_with_prefix("vatra uuid v1"), |hash, part| hash.chain_update([0]).chain_update(part))
        .finalize();
    Builder::from_random_bytes(std::array::from_fn(|index| hash[index])).into_uuid()
}

/// STIX and CSAF allow no nulls and nothing empty.
fn strip_empty(mut value: Value) -> Value {
    fn strip_in_place(value: &mut Value) -> bool {
        match value {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => {
                items.retain_mut(strip_in_place);
                !items.is_empty()
            }
            Value::Object(fields) => {
                fields.retain(|_, field| strip_in_place(field));
                !fields.is_empty()
            }
            Value::Bool(_) | Value::Number(_) => true,
        }
    }
    strip_in_place(&mut value);
    value
}

fn tlp_label(tlp: Tlp) -> String {
    format!("TLP:{}", tlp.as_str().to_uppercase())
}

/// The first characters of a time in RFC 3339: 10 for the day, 19 for the second.
fn timestamp_prefix(chars: usize, at: WallMs) -> String {
    at.to_string().chars().take(chars).collect()
}

fn is_cve(id: &str) -> bool {
    let is_number = |text: &str| text.len() >= 4 && text.bytes().all(|byte| byte.is_ascii_digit());
    let parts = id.strip_prefix("CVE-").and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(year, number)| year.len() == 4 && is_number(year) && is_number(number))
}

/// An address with only the characters that RFC 3986 allows, and without commas, at which some readers of vCards cut it.
fn encode_uri(address: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"<>\\^`{|},".contains(&byte);
    address
        .bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

/// A sector in STIX (section 10.11), in the MISP taxonomy `nis2`, and as a category of CAP.
fn sector_names(sector: Sector) -> (Option<&'static str>, Option<&'static str>, &'static str) {
    match sector {
        Sector::Energy => (Some("energy"), Some("energy"), "Infra"),
        Sector::Transport => (Some("transportation"), Some("transport"), "Transport"),
        Sector::Communications => (Some("telecommunications"), None, "Infra"),
        Sector::DigitalInfrastructure => (Some("technology"), Some("digital-infrastructure"), "Infra"),
        Sector::IctServices => (None, Some("ict-services"), "Infra"),
        Sector::Health => (Some("healthcare"), Some("health"), "Health"),
        Sector::Banking => (Some("financial-services"), Some("banking"), "Infra"),
        Sector::FinancialMarkets => (None, Some("financial"), "Infra"),
        Sector::Water => (Some("water"), Some("drinking-water"), "Infra"),
        Sector::Government => (Some("government-national"), Some("public-administration"), "Security"),
        Sector::StateRegistries => (Some("government-public-services"), None, "Infra"),
        Sector::Elections => (Some("elections"), None, "Security"),
        Sector::CivilDefence => (Some("emergency-services"), None, "Rescue"),
        Sector::DefenceCivil => (Some("defense"), None, "Security"),
        Sector::Food => (Some("agriculture"), Some("food"), "Infra"),
        Sector::Space => (Some("aerospace"), Some("space"), "Infra"),
        Sector::Chemical => (Some("chemical"), Some("chemical"), "CBRNE"),
        Sector::Nuclear => (Some("nuclear"), None, "CBRNE"),
        Sector::Manufacturing => (Some("manufacturing"), Some("manufacturing"), "Infra"),
        Sector::Research => (Some("education"), Some("research"), "Other"),
        Sector::Media => (Some("communications"), None, "Other"),
        Sector::Postal => (None, Some("courier"), "Transport"),
    }
}

/// The classification of an alert without codes that would contradict its own fields, as those of an imported one may.
fn classification(alert: &AlertView) -> impl Iterator<Item = String> {
    let is_own = |code: &str| {
        ["tlp:", "pap:", "vatra:", "severity:"].iter().any(|prefix| code.to_lowercase().starts_with(prefix))
    };
    alert
        .classification
        .iter()
        .filter(move |code| !is_own(code))
        .cloned()
        .chain(alert.exercise.iter().map(|exercise| format!("exercise:{}", exercise.name)))
}
