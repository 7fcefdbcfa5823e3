//! The objects of a file by id: what refers to what, which become alerts, and how they are marked.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;
use vatra_model::WallMs;
use vatra_model::schema::enums::Handling;

use crate::import::json::{Fields, ITEMS_MAX, elements_up_to, texts};
use crate::import::label::Label;
use crate::import::stix::marking::{self, Meaning};
use crate::import::stix::observables;
use crate::import::timestamps;
use crate::import::{ImportDefaults, ImportProblem};

/// Types that are alerts of their own when no container refers to them.
const STANDALONE_TYPES: &[&str] = &["incident", "campaign", "vulnerability", "indicator"];
/// Types that are alerts of their own when there is something to look for them by.
const SUBJECT_TYPES: &[&str] = &["infrastructure", "intrusion-set", "malware", "threat-actor", "tool"];
/// Types that say something about other objects.
pub(super) const ANNOTATION_TYPES: &[&str] = &[
    "language-content",
    "note",
    "opinion",
    "sighting",
    "task",
    "x-misp-event-note",
    "x-misp-event-report",
    "x-opencti-task",
];
/// Standard types that refer to other objects without gathering them into something of its own.
const NON_CONTAINER_TYPES: &[&str] = &["malware-analysis", "observed-data", "relationship"];
/// References to observables inside an object, such as the samples of malware, are properties with these ends.
const REF_SUFFIXES: &[&str] = &["_ref", "_refs"];
/// Properties with such ends that are about something else.
const NOT_EMBEDDED: &[&str] = &["created_by_ref", "object_marking_refs", "object_refs"];
/// Bytes of one object: a report that refers to 20,000 indicators has more than one MiB.
const OBJECT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bundles around each other that are opened.
const BUNDLE_DEPTH_MAX: usize = 8;
/// How often the text of the whole file may be read, so that a small file with endless references ends soon.
const READ_BUDGET_FACTOR: usize = 16;

/// What following one reference costs, as bytes that are read.
const REFERENCE_COST_BYTES: usize = 64;

/// The objects of a file, still as JSON text, and what is known of them. Objects are named by their index.
pub(super) struct Bundle<'a> {
    pub(super) objects: Vec<Object<'a>>,
    /// The newest version of each id.
    newest: BTreeMap<Cow<'a, str>, usize>,
    /// What containers refer to.
    contained: BTreeSet<usize>,
    /// What the marking definitions of the file say.
    markings: BTreeMap<Cow<'a, str>, Vec<Meaning>>,
    /// What relationships join, both ways.
    related: BTreeMap<usize, Vec<Related>>,
    /// Notes, opinions, sightings and the like, by what they are about.
    annotations: BTreeMap<usize, Vec<usize>>,
    /// What observables and malware name inside themselves, until all objects are known.
    embedded: Vec<(usize, Cow<'a, str>)>,
    /// Subjects that their label keeps from being alerts.
    rejected: BTreeSet<usize>,
    defaults: &'a ImportDefaults,
    bytes_left: Cell<usize>,
}

/// What is known of an object before it is read.
#[derive(Clone, Debug)]
pub(super) struct Object<'a> {
    raw: &'a RawValue,
    /// Where it stands in the file, counted from 1.
    pub(super) item_number: usize,
    pub(super) id: Cow<'a, str>,
    pub(super) kind: Cow<'a, str>,
    /// As a time, and as written, because times are finer than ours.
    modified: Option<(WallMs, Cow<'a, str>)>,
    pub(super) is_container: bool,
    pub(super) is_revoked: bool,
}

/// The other end of a relationship.
#[derive(Clone, Copy, Debug)]
pub(super) struct Related {
    pub(super) other: usize,
    /// Whether it says that the other aims its attacks at this object.
    pub(super) is_target: bool,
}

impl<'a> Bundle<'a> {
    /// Sorts the objects; gives also those that cannot be read, by their place.
    pub(super) fn new(
        items: &[&'a RawValue],
        defaults: &'a ImportDefaults,
    ) -> (Bundle<'a>, Vec<(usize, ImportProblem)>) {
        let bytes: usize = items.iter().map(|item| item.get().len()).sum();
        let mut bundle = Bundle {
            objects: Vec::new(),
            newest: BTreeMap::new(),
            contained: BTreeSet::new(),
            markings: BTreeMap::new(),
            related: BTreeMap::new(),
            annotations: BTreeMap::new(),
            embedded: Vec::new(),
            rejected: BTreeSet::new(),
            defaults,
            bytes_left: Cell::new(bytes.saturating_mul(READ_BUDGET_FACTOR)),
        };
        let mut unreadable = Vec::new();
        for item in items {
            bundle.add(item, 0, &mut unreadable);
        }
        for index in bundle.newest.values().copied().collect::<Vec<_>>() {
            bundle.link(index);
        }
        for (index, id) in std::mem::take(&mut bundle.embedded) {
            if let Some(other) = bundle.find(&id).filter(|other| bundle.is_evidence(*other)) {
                bundle.join(index, other, false);
            }
        }
        let subjects = bundle.newest.values().filter(|index| bundle.is_subject(**index));
        bundle.rejected = subjects.copied().filter(|index| bundle.is_rejected(*index)).collect();
        (bundle, unreadable)
    }

    /// Adds an object, or the objects of a bundle or of a TAXII envelope.
    fn add(&mut self, raw: &'a RawValue, bundles: usize, unreadable: &mut Vec<(usize, ImportProblem)>) {
        let is_large = raw.get().len() > OBJECT_BYTES_MAX;
        let fields = match Fields::read(raw) {
            Ok(fields) => fields,
            Err(problem) => return self.reject(problem, unreadable),
        };
        let kind = fields.text("type");
        if let (None | Some("bundle"), Some(objects)) = (kind.as_deref(), fields.get("objects"))
            && bundles < BUNDLE_DEPTH_MAX
        {
            for object in elements_up_to(Some(objects), ITEMS_MAX).0 {
                self.add(object, bundles + 1, unreadable);
            }
            return;
        }
        // A bundle and an answer of a server may have no objects.
        if kind.as_deref() == Some("bundle") || fields.iter().next().is_none() {
            return;
        }
        let Some(id) = fields.text("id") else {
            return self.reject(ImportProblem::new("id", "is missing"), unreadable);
        };
        if is_large {
            let detail = format!("has {} bytes, the limit is {OBJECT_BYTES_MAX}", raw.get().len());
            return self.reject(ImportProblem::new("", detail), unreadable);
        }
        let kind = kind.unwrap_or_else(|| id.split("--").next().unwrap_or_default().to_owned().into());
        if kind == "marking-definition" {
            // Two definitions of one id: the stricter counts, whichever is newer.
            let (meanings, meaning) =
                (self.markings.entry(id.clone()).or_default(), marking::parse_definition(&fields));
            if !meanings.contains(&meaning) {
                meanings.push(meaning);
            }
        }
        let modified = fields.text("modified").and_then(|text| Some((timestamps::parse(&text)?, text)));
        let can_contain = |kind: &str| !ANNOTATION_TYPES.contains(&kind) && !NON_CONTAINER_TYPES.contains(&kind);
        let refers = fields.get("object_refs").is_some_and(|refs| refs.get().starts_with('['));
        let is_container = matches!(&*kind, "report" | "grouping") || (refers && can_contain(&kind));
        let index = self.objects.len();
        let is_newer = self.newest.get(&id).is_none_or(|existing| self.objects[*existing].modified < modified);
        if is_newer {
            self.newest.insert(id.clone(), index);
        }
        if observables::is_observable(&kind) || matches!(&*kind, "malware" | "malware-analysis") {
            let is_embedded =
                |key: &str| REF_SUFFIXES.iter().any(|end| key.ends_with(end)) && !NOT_EMBEDDED.contains(&key);
            let refs = fields.iter().filter(|(key, _)| is_embedded(key)).flat_map(|(_, value)| texts(value));
            self.embedded.extend(refs.map(|id| (index, id)));
        }
        let is_revoked = fields.is_true("revoked");
        let item_number = self.next_item_number(unreadable);
        self.objects.push(Object { raw, item_number, id, kind, modified, is_container, is_revoked });
    }

    /// The place of the object that is being added.
    fn next_item_number(&self, unreadable: &[(usize, ImportProblem)]) -> usize {
        self.objects.len() + unreadable.len() + 1
    }

    /// Keeps the place of an object that cannot be read.
    fn reject(&self, problem: ImportProblem, unreadable: &mut Vec<(usize, ImportProblem)>) {
        unreadable.push((self.next_item_number(unreadable), problem));
    }

    /// Notes down what an object refers to.
    fn link(&mut self, index: usize) {
        let object = &self.objects[index];
        let is_annotation = ANNOTATION_TYPES.contains(&&*object.kind);
        let joins = is_annotation || object.kind == "relationship";
        // What a withdrawn report gathered is withdrawn with it, not set free.
        if !object.is_container && (!joins || object.is_revoked) {
            return;
        }
        let Ok(fields) = Fields::read(object.raw) else { return };
        let ends = |key: &str| fields.texts(key).iter().filter_map(|id| self.find(id)).collect::<Vec<_>>();
        if object.is_container {
            // Custom containers may refer to each other; only a report takes another one in.
            let standard = matches!(&*object.kind, "report" | "grouping");
            let mut refs = ends("object_refs");
            refs.retain(|at| !self.objects[*at].is_container || (standard && !self.is_standard_container(*at)));
            self.contained.extend(refs);
            return;
        }
        // Who may not know that two things belong together must not see them side by side.
        if !self.label(&fields).allows_inclusion(self.defaults) {
            return;
        }
        if is_annotation {
            let (observed, sighted) = (ends("observed_data_refs"), ends("sighting_of_ref"));
            let mut about = [ends("object_refs"), ends("object_ref"), sighted.clone()].concat();
            about.sort_unstable();
            about.dedup();
            for at in about {
                self.annotations.entry(at).or_default().push(index);
            }
            for (at, observed) in sighted.iter().flat_map(|at| observed.iter().map(move |observed| (*at, *observed))) {
                self.join(at, observed, false);
            }
        } else if let ([source], [target]) = (&ends("source_ref")[..], &ends("target_ref")[..]) {
            let targets = fields.text("relationship_type").is_some_and(|kind| kind == "targets");
            self.join(*source, *target, targets);
        }
    }

    fn join(&mut self, source: usize, target: usize, targets: bool) {
        self.related.entry(source).or_default().push(Related { other: target, is_target: false });
        self.related.entry(target).or_default().push(Related { other: source, is_target: targets });
    }

    /// What becomes an alert, or did once: containers first, then what stands alone, in the order of the file.
    pub(super) fn alerts(&self) -> Vec<usize> {
        let mut alerts: Vec<(bool, usize)> = self
            .newest
            .values()
            .copied()
            .filter(|index| self.is_container(*index) || (self.is_uncontained(*index) && self.is_standalone(*index)))
            .map(|index| (!self.is_container(index), index))
            .collect();
        alerts.sort_unstable();
        alerts.into_iter().map(|(_, index)| index).collect()
    }

    /// Whether an object gathers others into one alert.
    fn is_container(&self, index: usize) -> bool {
        let object = &self.objects[index];
        object.is_container && (self.is_standard_container(index) || self.is_uncontained(index))
    }

    /// Whether it is one of the two containers of the standard, which are alerts whoever refers to them.
    fn is_standard_container(&self, index: usize) -> bool {
        matches!(&*self.objects[index].kind, "report" | "grouping")
    }

    fn is_standalone(&self, index: usize) -> bool {
        let kind = &*self.objects[index].kind;
        let related = || self.related(index).iter().map(|related| related.other);
        let subjects = || related().filter(|other| self.is_subject(*other));
        match kind {
            // An indicator of something that is an alert, or belongs to one, belongs there too. If that one is
            // refused for its label, the indicator must not be lost with it.
            "indicator" => {
                subjects().next().is_none()
                    || (subjects().all(|other| self.rejected.contains(&other)) && !self.is_rejected(index))
            }
            _ if STANDALONE_TYPES.contains(&kind) => true,
            _ if SUBJECT_TYPES.contains(&kind) => {
                self.objects[index].is_revoked
                    || related().any(|other| self.is_uncontained(other) && self.is_evidence(other))
            }
            _ => false,
        }
    }

    /// Whether an object would be an alert of its own, but for its label.
    fn is_rejected(&self, index: usize) -> bool {
        let is_open = |object: Fields<'_>| self.label(&object).decide("", self.defaults).is_ok();
        self.is_uncontained(index) && !Fields::read(self.objects[index].raw).is_ok_and(is_open)
    }

    /// Whether an object may have indicators of its own.
    fn is_subject(&self, index: usize) -> bool {
        let kind = &*self.objects[index].kind;
        SUBJECT_TYPES.contains(&kind) || (STANDALONE_TYPES.contains(&kind) && kind != "indicator")
    }

    /// Whether an object says what to look for: an indicator, an observation, an observable.
    pub(super) fn is_evidence(&self, index: usize) -> bool {
        let kind = &*self.objects[index].kind;
        matches!(kind, "indicator" | "observed-data") || observables::is_observable(kind)
    }

    /// Whether no container refers to an object.
    pub(super) fn is_uncontained(&self, index: usize) -> bool {
        !self.contained.contains(&index)
    }

    pub(super) fn related(&self, index: usize) -> &[Related] {
        self.related.get(&index).map_or(&[], Vec::as_slice)
    }

    /// Notes, opinions, sightings and the like about an object.
    pub(super) fn annotations(&self, index: usize) -> &[usize] {
        self.annotations.get(&index).map_or(&[], Vec::as_slice)
    }

    /// The newest version of the object with this id.
    pub(super) fn find(&self, id: &str) -> Option<usize> {
        self.newest.get(id).copied()
    }

    /// The newest versions of all objects.
    pub(super) fn current(&self) -> impl Iterator<Item = usize> {
        self.newest.values().copied()
    }

    /// When the source last changed an object.
    pub(super) fn modified(&self, index: usize) -> Option<WallMs> {
        self.objects[index].modified.as_ref().map(|(at, _)| *at)
    }

    /// Reads an object.
    pub(super) fn read(&self, index: usize) -> Result<Fields<'a>, ImportProblem> {
        let raw = self.objects[index].raw;
        let joined = self.related(index).len() + self.annotations(index).len();
        let Some(left) = self.bytes_left.get().checked_sub(raw.get().len() + joined * REFERENCE_COST_BYTES) else {
            let detail = "too many references between objects: processing the file would take too long";
            return Err(ImportProblem::new("object_refs", detail).with_remedy("split the file"));
        };
        self.bytes_left.set(left);
        Fields::read(raw)
    }

    /// Who may read an object, by all that is said of it.
    pub(super) fn label(&self, object: &Fields<'_>) -> Label {
        let mut label = marking::inline_label(object);
        for id in marking::ids(object) {
            for meaning in self.meanings(&id) {
                match meaning {
                    Meaning::Tlp(tlp) => label.merge(Label::from_tlp(Some(tlp))),
                    Meaning::Unknown => drop(label.unknown.insert(id.clone())),
                    Meaning::Handling(_) | Meaning::Statement => {}
                }
            }
        }
        label
    }

    /// How readers may use an object.
    pub(super) fn handling(&self, object: &Fields<'_>) -> BTreeSet<Handling> {
        let meanings = marking::ids(object).into_iter().flat_map(|id| self.meanings(&id));
        meanings
            .filter_map(|meaning| if let Meaning::Handling(handling) = meaning { Some(handling) } else { None })
            .collect()
    }

    /// What a marking says; one that nobody here knows may say anything.
    fn meanings(&self, id: &str) -> Vec<Meaning> {
        match (marking::well_known(id), self.markings.get(id)) {
            (Some(known), _) => vec![known],
            (None, Some(defined)) => defined.clone(),
            (None, None) => vec![Meaning::Unknown],
        }
    }
}
