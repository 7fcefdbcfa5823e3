//! Inventory of everything that the revisions of an alert have exported (docs/design/outputs.md).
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

/// The causal order of a change, relative to the changes that were applied to the same core or part before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// It follows all of them.
    Sequential,
    /// It has the same dependencies as the last sequential change, like the later edits of one import.
    Sibling,
    /// It may be concurrent with any of them.
    Concurrent,
}

/// One key of one set. A list has very many, and their vectors rarely have more than one item.
#[derive(Debug, Default)]
struct Slot {
    /// The value in the core and in each part that has the key, even if that part is not active.
    values: Vec<SlotValue>,
    /// Every element that the key has ever stood for, in order.
    ever: Vec<Uuid>,
}

#[derive(Clone, Copy, Debug)]
struct SlotValue {
    /// The part, or `None` for the core.
    part: Option<Part>,
    uuid: Uuid,
    /// A hash of the element's content.
    hash: u64,
}

/// The parts of one member.
#[derive(Debug, Default)]
struct PartList {
    active: BTreeSet<Part>,
    /// Whether the view may have other active parts, because of a concurrent or retracted list.
    is_disputed: bool,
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
    has_retractions: bool,
    /// Index of the last revision that may have removed an element without an operation on it.
    doubted: Option<usize>,
    /// Index of the revision before which withdrawals have been forgotten.
    forgotten_before: usize,
    slots: BTreeMap<(ElementKind, String), Slot>,
    contents: BTreeMap<Uuid, Content>,
    /// The content, before the current revision, of the elements that it has touched.
    before: BTreeMap<Uuid, Content>,
    part_lists: BTreeMap<MemberCode, PartList>,
    /// Whether a list of parts in a sibling of the last change to the core may be concurrent with another list.
    may_lists_conflict: bool,
    /// The parts with concurrent changes, which may have other indicators than their slots say.
    concurrent_parts: BTreeSet<Part>,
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
            has_retractions: false,
            doubted: None,
            forgotten_before: 0,
            slots: BTreeMap::new(),
            contents: BTreeMap::new(),
            before: BTreeMap::new(),
            part_lists: BTreeMap::new(),
            may_lists_conflict: false,
            concurrent_parts: BTreeSet::new(),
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

    /// Notes that the current revision retracts or restores earlier operations.
    pub fn mark_retraction(&mut self) {
        self.is_linear = false;
        self.has_retractions = true;
        for list in self.part_lists.values_mut() {
            list.is_disputed = true;
        }
        self.doubt();
    }

    /// Applies the operations of one change to the core of the alert, or to `part`.
    pub fn apply(&mut self, part: Option<Part>, order: Order, ops: &[Op]) {
        if order != Order::Sequential {
            self.is_linear = false;
            self.concurrent_parts.extend(part);
        }
        if part.is_none() && order != Order::Sibling {
            self.may_lists_conflict = order == Order::Concurrent;
        }
        let may_conflict = self.may_lists_conflict;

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
                (None, "parts") if part.is_none() => {
                    self.activate_parts(key, text.unwrap_or_default(), may_conflict);
                    self.may_lists_conflict = true;
                }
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

    /// Forgets the indicators that were removed before the revision `before`, unless they are `present` in the view.
    pub fn forget_withdrawals(&mut self, before: usize, present: &[Indicator]) {
        let before = self.forgettable_before(before);
        if before <= self.forgotten_before {
            return;
        }
        self.forgotten_before = before;
        self.settle();

        // A removal can lose against a concurrent change. The indicator then needs a withdrawal later.
        let present = BTreeSet::from_iter(present.iter().map(|indicator| {
            let key = self.formats.indicator_key(indicator);
            ElementKind::Indicator.uuid(self.record, &self.salt, &key)
        }));

        let elements = &mut self.inventory.elements;
        elements.retain(|uuid, element| {
            element.kind != ElementKind::Indicator
                || element.is_held
                || element.revision >= before
                || present.contains(uuid)
        });
        self.slots.retain(|_, slot| {
            !slot.values.is_empty() || slot.ever.iter().any(|uuid| elements.contains_key(uuid))
        });
    }

    /// Returns whether the replay still has everything that [`Replay::forget_withdrawals`] would keep for `before`.
    #[must_use]
    pub fn has_withdrawals_from(&self, before: usize) -> bool {
        self.forgotten_before <= self.forgettable_before(before)
    }

    /// Returns what a consumer with `clearance` may have received so far.
    pub fn inventory(&mut self, clearance: Tlp) -> Inventory {
        self.settle();

        let mut inventory = self.inventory.clone();
        inventory
            .elements
            .retain(|_, element| element.label <= clearance);
        for (tag, label) in &self.tags {
            if *label <= clearance {
                inventory.tags.insert(tag.clone());
            }
        }
        inventory
    }

    /// Estimates the memory that the replay uses, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        const SLOT_BYTES: usize = 200;
        const ELEMENT_BYTES: usize = 50;

        let elements = self.inventory.elements.len() + self.contents.len();
        (self.slots.len() + self.tags.len()) * SLOT_BYTES + elements * ELEMENT_BYTES
    }

    /// Notes that the current revision may have added or removed any element.
    fn doubt(&mut self) {
        self.doubted = Some(self.revision);
        self.reset();
    }

    /// Returns `before`, or 0 if a removal that seems older may have taken effect only since that revision.
    fn forgettable_before(&self, before: usize) -> usize {
        match self.doubted {
            Some(doubted) if doubted >= before => 0,
            _ => before,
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

        let new = new.map(|(uuid, hash)| SlotValue { part, uuid, hash });

        let slot = self.slots.entry((kind, key.to_owned())).or_default();
        let old = slot.replace(part, new);
        if !self.is_linear {
            self.inventory.redate(&slot.ever, self.revision);
        }

        if let Some(new) = new {
            self.register(kind, new.uuid);
        }
        if part.is_none_or(|part| self.is_active(part)) {
            if let Some(old) = old {
                self.release(old);
            }
            if let Some(new) = new {
                self.hold(new);
            }
        }
    }

    fn is_active(&self, part: Part) -> bool {
        let (owner, _) = part;
        self.part_lists
            .get(&owner)
            .is_some_and(|list| list.active.contains(&part))
    }

    /// Adds an element to the inventory, unless it is known.
    fn register(&mut self, kind: ElementKind, uuid: Uuid) {
        self.inventory.elements.entry(uuid).or_insert(Element {
            kind,
            label: self.summary.tlp,
            revision: self.revision,
            is_held: false,
        });
    }

    fn hold(&mut self, value: SlotValue) {
        let (count, sum) = self.content_mut(value.uuid);
        *count += 1;
        *sum = sum.wrapping_add(value.hash);
    }

    fn release(&mut self, value: SlotValue) {
        let (count, sum) = self.content_mut(value.uuid);
        *count -= 1;
        *sum = sum.wrapping_sub(value.hash);
    }

    /// Returns the content of an element, and remembers what it was before the current revision.
    fn content_mut(&mut self, uuid: Uuid) -> &mut Content {
        let content = self.contents.entry(uuid).or_default();
        self.before.entry(uuid).or_insert(*content);
        content
    }

    /// Applies a new list of the parts of `owner`, which `may_conflict` with a concurrent list.
    fn activate_parts(&mut self, owner: &str, counts: &str, may_conflict: bool) {
        let Ok(owner) = owner.parse::<MemberCode>() else {
            return;
        };
        let counts: Vec<Option<u32>> = serde_json::from_str(counts).unwrap_or_default();
        let mut active = BTreeSet::new();
        for (number, count) in (1..=u16::MAX).zip(counts) {
            if count.is_some() {
                active.insert((owner, number));
            }
        }

        let list = self.part_lists.entry(owner).or_default();
        let changed = &active ^ &list.active;
        list.active = active;

        // The view merges concurrent lists. If they differ, it is unknown until a later list replaces all of them.
        if list.is_disputed || (may_conflict && !changed.is_empty()) {
            list.is_disputed = may_conflict;
            self.doubt();
        }
        if !changed.is_empty() {
            self.recount_parts(&changed);
        }
    }

    /// Holds or releases the indicators of the parts that have just been activated or retired.
    fn recount_parts(&mut self, changed: &BTreeSet<Part>) {
        if self.has_retractions || !changed.is_disjoint(&self.concurrent_parts) {
            self.doubt();
        }

        let mut values = Vec::new();
        for ((kind, _), slot) in &self.slots {
            for value in &slot.values {
                if let Some(part) = value.part
                    && changed.contains(&part)
                {
                    // The value may hide another one that has the same key.
                    self.inventory.redate(&slot.ever, self.revision);
                    values.push((*kind, part, *value));
                }
            }
        }

        for (kind, part, value) in values {
            if self.is_active(part) {
                self.register(kind, value.uuid);
                self.hold(value);
            } else {
                self.release(value);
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
            if now.0 == 0 {
                self.contents.remove(&uuid);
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

impl Inventory {
    fn redate(&mut self, uuids: &[Uuid], revision: usize) {
        for uuid in uuids {
            if let Some(element) = self.elements.get_mut(uuid) {
                element.revision = revision;
            }
        }
    }
}

impl Slot {
    /// Replaces or removes the value in the core or in `part`, and returns the previous one.
    fn replace(&mut self, part: Option<Part>, new: Option<SlotValue>) -> Option<SlotValue> {
        let index = self.values.iter().position(|value| value.part == part);
        let old = index.map(|index| self.values.swap_remove(index));
        self.values.extend(new);
        self.values.shrink_to_fit();

        if let Some(new) = new
            && let Err(index) = self.ever.binary_search(&new.uuid)
        {
            self.ever.reserve_exact(1);
            self.ever.insert(index, new.uuid);
        }
        old
    }
}
