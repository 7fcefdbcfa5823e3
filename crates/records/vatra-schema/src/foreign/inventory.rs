//! Inventory of everything that the revisions of an alert have exported (ADR 0082).
//!
//! The consumers of feeds merge what they receive. An element that is gone must be withdrawn by its UUID, and an element
//! gets a new version exactly when it changes. [`Replay`] derives both from the alert's operations.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use uuid::Uuid;
use vatra_protocol::{MemberCode, RecordId, Sha256};

use super::{ForeignFormats, prefixed_uuid};
use crate::alert_elements::{Indicator, read_element, write_element};
use crate::enums::Tlp;
use crate::view::Summary;
use crate::{Op, Value};

/// Maximum number of tags that are remembered for one alert.
const TAGS_MAX: usize = 1_000;

/// The secret from which the UUIDs of an alert's elements are derived.
///
/// It is a hash of the change that created the alert, so an erasure destroys it. Without it, the UUID of an indicator
/// could be matched against every IPv4 address.
#[derive(Clone, Copy, Debug, Default)]
pub struct Salt([u8; 32]);

impl Salt {
    /// Derives the salt from the stored bytes of the change that created the alert.
    pub fn of(create: &[u8]) -> Salt {
        Salt(
            Sha256::new_with_prefix("vatra export salt v1")
                .chain_update(create)
                .finalize(),
        )
    }
}

/// The kinds of element that are exported as separate objects. Their numbers are part of the store format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ElementKind {
    /// The indicators with one type and value.
    Indicator = 0,
    /// A vulnerability identifier.
    Vulnerability = 1,
    /// A link to further information.
    Reference = 2,
    /// A timeline entry.
    Note = 3,
    /// The instruction.
    Instruction = 4,
    /// All translations together.
    Translations = 5,
}

impl ElementKind {
    /// All kinds, in order.
    pub const ALL: [ElementKind; 6] = [
        Self::Indicator,
        Self::Vulnerability,
        Self::Reference,
        Self::Note,
        Self::Instruction,
        Self::Translations,
    ];

    /// Returns the field of an alert that has the elements of this kind. Withdrawals name the kind by it.
    pub(crate) fn field(self) -> &'static str {
        [
            "indicators",
            "vulnerabilities",
            "references",
            "timeline",
            "instruction",
            "translations",
        ][self as usize]
    }

    pub(crate) fn of(field: &str) -> Option<ElementKind> {
        ElementKind::ALL
            .into_iter()
            .find(|kind| kind.field() == field)
    }

    /// Returns the UUID of the element of this kind that has the identity `key` in the alert `record`.
    #[must_use]
    pub fn uuid(self, record: RecordId, salt: &Salt, key: &str) -> Uuid {
        prefixed_uuid(record, &[&salt.0, self.field().as_bytes(), key.as_bytes()])
    }
}

/// An element that an alert has or had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Element {
    /// Kind of the element.
    pub kind: ElementKind,
    /// The least restrictive label under which the element was exported.
    pub label: Tlp,
    /// Index of the revision that last changed the element.
    pub revision: usize,
    /// Whether the alert has the element according to the operations. Concurrent changes can make this wrong.
    pub is_held: bool,
}

/// The elements and tags that a consumer may have received for one alert.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// The elements, by UUID.
    pub elements: BTreeMap<Uuid, Element>,
    /// Index of the last revision that may have changed every element, such as a cancellation.
    pub reset: usize,
    /// Index of the last revision that changed the label or expiry, which only STIX repeats in every object.
    pub restyled: usize,
    /// The tags of all revisions.
    pub tags: BTreeSet<String>,
}

/// A part of an alert: the member that created it, and its number.
pub type Part = (MemberCode, u16);

/// One key of one set.
#[derive(Debug, Default)]
struct Slot {
    /// The element and a hash of its content, for the core (`None`) and for each part that has the key.
    held: BTreeMap<Option<Part>, (Uuid, u64)>,
    /// Every element that the key has ever stood for.
    ever: BTreeSet<Uuid>,
}

/// The number of keys that stand for an element, and the sum of the hashes of their content.
type Content = (usize, u64);

/// Builds an [`Inventory`] from the operations of an alert and its parts, in the order in which this node applied them.
///
/// This order gives the exact content only while the history is linear. After a concurrent change, every operation
/// counts as a change to all elements that it could affect.
#[derive(Debug)]
pub struct Replay {
    formats: &'static dyn ForeignFormats,
    record: RecordId,
    salt: Salt,
    inventory: Inventory,
    tags: BTreeMap<String, Tlp>,
    /// Index and summary of the current revision.
    revision: usize,
    summary: Summary,
    is_linear: bool,
    slots: BTreeMap<(ElementKind, String), Slot>,
    contents: BTreeMap<Uuid, Content>,
    /// The content, before the current revision, of the elements that it has touched.
    before: BTreeMap<Uuid, Content>,
    active_parts: BTreeSet<Part>,
}

impl Replay {
    /// Starts with the first revision, which has the given summary.
    pub fn new(
        formats: &'static dyn ForeignFormats,
        record: RecordId,
        salt: Salt,
        summary: Summary,
    ) -> Replay {
        let mut replay = Replay {
            formats,
            record,
            salt,
            inventory: Inventory::default(),
            tags: BTreeMap::new(),
            revision: 0,
            summary,
            is_linear: true,
            slots: BTreeMap::new(),
            contents: BTreeMap::new(),
            before: BTreeMap::new(),
            active_parts: BTreeSet::new(),
        };
        replay.add_summary_tags();
        replay
    }

    /// Ends the current revision and starts the next one.
    pub fn next_revision(&mut self, summary: Summary) {
        self.settle();
        let before = std::mem::replace(&mut self.summary, summary);
        self.revision += 1;
        if (before.status, before.is_expired) != (summary.status, summary.is_expired) {
            self.reset();
        }

        if before.tlp != summary.tlp {
            self.inventory.restyled = self.revision;
            // Revoking a key can undo the raising of a label.
            for element in self.inventory.elements.values_mut() {
                element.label = element.label.min(summary.tlp);
            }
        }

        self.add_summary_tags();
    }

    /// Notes that the current revision may have changed every element.
    pub fn reset(&mut self) {
        self.inventory.reset = self.revision;
    }

    /// Notes that the next operations are concurrent with earlier ones, or that earlier ones were retracted.
    pub fn mark_concurrent(&mut self) {
        self.is_linear = false;
    }

    /// Applies the operations of one change to the core of the alert, or to `part`.
    pub fn apply(&mut self, part: Option<Part>, ops: &[Op]) {
        for op in ops {
            let (field, key, value) = match op {
                Op::Set {
                    field,
                    value: Value::Null,
                } => (field.as_str(), "", None),
                Op::Set { field, value } => (field.as_str(), "", Some(value)),
                Op::Add { set, key, value } => (set.as_str(), key.as_str(), Some(value)),
                Op::Remove { set, key } => (set.as_str(), key.as_str(), None),
                _ => continue,
            };

            let text = value.map(|value| {
                if let Value::Text(text) = value {
                    text.as_str()
                } else {
                    ""
                }
            });
            match (ElementKind::of(field), field) {
                (Some(kind), _) => self.assign(kind, key, part, text),
                (None, "handling") => self.reset(),
                (None, "expires") => self.inventory.restyled = self.revision,
                (None, "parts") => self.activate_parts(key, text.unwrap_or_default()),
                _ => {}
            }

            match (field, text) {
                ("urgency" | "certainty", Some(word)) => self.add_tag(field, word),
                ("sectors" | "handling" | "countries" | "classification", Some(_)) => {
                    self.add_tag(field, key)
                }
                _ => {}
            }
        }
    }

    /// Returns what a consumer with `clearance` may have received.
    pub fn finish(mut self, clearance: Tlp) -> Inventory {
        self.settle();
        self.inventory
            .elements
            .retain(|_, element| element.label <= clearance);

        let tags = self
            .tags
            .into_iter()
            .filter(|(_, label)| *label <= clearance);
        Inventory {
            tags: tags.map(|(tag, _)| tag).collect(),
            ..self.inventory
        }
    }

    /// Replaces the value of `key` in the core or in `part`, or removes it if `text` is `None`.
    fn assign(&mut self, kind: ElementKind, key: &str, part: Option<Part>, text: Option<&str>) {
        let hash = |text: &str| BuildHasherDefault::<DefaultHasher>::default().hash_one(text);
        let uuid = |key: &str| kind.uuid(self.record, &self.salt, key);
        let new = text.and_then(|text| match kind {
            ElementKind::Indicator => {
                let indicator = Indicator {
                    iid: String::new(),
                    ..read_element::<Indicator>(text)?.0
                };
                Some((
                    uuid(&self.formats.indicator_key(&indicator)),
                    hash(&write_element(&indicator)),
                ))
            }
            ElementKind::Translations => Some((uuid(""), hash(text))),
            _ => Some((uuid(key), hash(text))),
        });

        let slot = self.slots.entry((kind, key.to_owned())).or_default();
        let old = slot.held.remove(&part);
        slot.held.extend(new.map(|new| (part, new)));
        slot.ever.extend(new.map(|(uuid, _)| uuid));

        for (change, is_added) in [(old, false), (new, true)] {
            let Some((uuid, hash)) = change else { continue };
            let label = self.summary.tlp;
            let revision = self.revision;
            self.inventory.elements.entry(uuid).or_insert(Element {
                kind,
                label,
                revision,
                is_held: false,
            });

            let content = self.contents.entry(uuid).or_default();
            self.before.entry(uuid).or_insert(*content);
            *content = match is_added {
                true => (content.0 + 1, content.1.wrapping_add(hash)),
                false => (content.0 - 1, content.1.wrapping_sub(hash)),
            };
        }

        if !self.is_linear {
            for uuid in &slot.ever {
                self.inventory
                    .elements
                    .entry(*uuid)
                    .and_modify(|element| element.revision = self.revision);
            }
        }
    }

    /// Applies a new list of the parts of `owner`. The indicators of a part count only while it is active.
    fn activate_parts(&mut self, owner: &str, counts: &str) {
        let Ok(owner) = owner.parse::<MemberCode>() else {
            return;
        };
        let counts: Vec<Option<u32>> = serde_json::from_str(counts).unwrap_or_default();
        let mut active = self.active_parts.clone();
        active.retain(|(member, _)| *member != owner);
        for (number, count) in (1..=u16::MAX).zip(counts) {
            if count.is_some() {
                active.insert((owner, number));
            }
        }

        let changed = BTreeSet::from_iter(active.symmetric_difference(&self.active_parts).copied());
        self.active_parts = active;
        if !self.is_linear {
            self.reset();
        } else if !changed.is_empty() {
            for (part, (uuid, _)) in self.slots.values().flat_map(|slot| &slot.held) {
                if part.is_some_and(|part| changed.contains(&part)) {
                    self.inventory
                        .elements
                        .entry(*uuid)
                        .and_modify(|element| element.revision = self.revision);
                }
            }
        }
    }

    /// Dates the elements whose content the current revision has changed.
    fn settle(&mut self) {
        for (uuid, before) in std::mem::take(&mut self.before) {
            let now = self.contents.get(&uuid).copied().unwrap_or_default();
            if now != before
                && let Some(element) = self.inventory.elements.get_mut(&uuid)
            {
                element.revision = self.revision;
                element.is_held = now.0 > 0;
            }
        }
    }

    fn add_summary_tags(&mut self) {
        let Summary {
            tlp,
            alert_kind,
            severity,
            status,
            is_expired,
            ..
        } = self.summary;
        self.add_tag("tlp", tlp.as_str());
        self.add_tag("severity", severity.as_str());
        self.add_tag(
            "status",
            if is_expired {
                "expired"
            } else {
                status.as_str()
            },
        );

        if let Some(kind) = alert_kind {
            self.add_tag("kind", kind.as_str());
        }
    }

    fn add_tag(&mut self, field: &str, word: &str) {
        if self.tags.len() < TAGS_MAX
            && let Some(tag) = self.formats.tag(field, word)
        {
            let label = self.tags.entry(tag).or_insert(self.summary.tlp);
            *label = self.summary.tlp.min(*label);
        }
    }
}
