//! What belongs to an alert beside its own object: what a report refers to, what relationships join to it, and
//! what others say of all this.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use vatra_model::schema::alert_elements::{Indicator, Reference};

use crate::import::builder::Finding;
use crate::import::json::{Fields, inner};
use crate::import::stix::bundle::{Bundle, REMARKS};
use crate::import::stix::observables;
use crate::import::text::{line, paragraph};
use crate::import::{ImportDefaults, ImportProblem, patterns, sectors};

/// Objects of one alert.
const OBJECTS_MAX: usize = 50_000;
/// Names of one type that the body lists.
const NAMES_MAX: usize = 50;
/// Characters of a name in the body.
const NAME_CHARS_MAX: usize = 120;
/// Characters of what the source says of a part.
const DESCRIPTION_CHARS_MAX: usize = 400;
/// Bytes of all that.
const DESCRIPTIONS_BYTES_MAX: usize = 8 * 1024;
/// Bytes of a note that stands in the timeline; longer ones stand in the body.
const SHORT_NOTE_BYTES_MAX: usize = 1000;

/// Puts the contents of an alert into it. What is labelled too strictly is left out.
pub(super) struct Contents<'c, 'a> {
    bundle: &'c Bundle<'a>,
    defaults: &'c ImportDefaults,
    found: &'c mut Finding,
    /// Objects that the alert holds, or names as left out.
    pub(super) held: BTreeSet<usize>,
    waiting: VecDeque<usize>,
    root: usize,
    /// The identity that speaks.
    author: Option<String>,
    named: BTreeMap<String, BTreeSet<String>>,
    described: BTreeSet<String>,
    closed: usize,
    opened: usize,
    missing: usize,
    revoked: usize,
    too_many: usize,
}

impl<'c, 'a> Contents<'c, 'a> {
    pub(super) fn new(bundle: &'c Bundle<'a>, defaults: &'c ImportDefaults, found: &'c mut Finding) -> Self {
        Contents {
            bundle,
            defaults,
            found,
            held: BTreeSet::new(),
            waiting: VecDeque::new(),
            root: usize::MAX,
            author: None,
            named: BTreeMap::new(),
            described: BTreeSet::new(),
            closed: 0,
            opened: 0,
            missing: 0,
            revoked: 0,
            too_many: 0,
        }
    }

    /// Reads everything that belongs to the object at `index`.
    pub(super) fn read(&mut self, index: usize, object: &Fields<'a>) -> Result<(), ImportProblem> {
        self.root = index;
        self.held.insert(index);
        self.author = object.text("created_by_ref").map(|id| id.into_owned());
        self.held.extend(self.author.as_deref().and_then(|id| self.bundle.find(id)));
        for id in object.texts("object_refs").into_iter().collect::<BTreeSet<_>>() {
            match self.bundle.find(&id) {
                Some(part) => self.waiting.push_back(part),
                None => self.missing += 1,
            }
        }
        if !self.bundle.objects[index].is_container {
            let related = self.bundle.related(index).iter().map(|related| related.other);
            self.waiting.extend(related);
        }
        self.follow(index);
        self.waiting.extend(self.bundle.remarks(index));
        while let Some(part) = self.waiting.pop_front() {
            if self.held.len() > OBJECTS_MAX {
                self.too_many += 1;
            } else if self.held.insert(part) {
                self.part(part)?;
            }
        }
        self.found.is_partial = self.missing > 0;
        self.found.modified = self.held.iter().filter_map(|part| self.bundle.modified(*part)).max();
        self.finish();
        Ok(())
    }

    /// Indicators and observations that hang on an object and belong to no report.
    fn follow(&mut self, index: usize) {
        for related in self.bundle.related(index) {
            if self.bundle.is_loose(related.other) && self.bundle.is_evidence(related.other) {
                self.waiting.push_back(related.other);
            }
        }
    }

    fn part(&mut self, index: usize) -> Result<(), ImportProblem> {
        if self.bundle.objects[index].is_revoked {
            self.revoked += 1;
            return Ok(());
        }
        let part = self.bundle.read(index)?;
        let label = self.bundle.label(&part);
        let is_covered = label.is_covered_by(self.found.tlp());
        if !label.lets_in(self.defaults) && !is_covered {
            self.closed += 1;
            return Ok(());
        }
        match label.tlp {
            Some(tlp) if label.is_open() => self.found.contains(tlp),
            _ if !label.is_open() && !is_covered => self.opened += 1,
            _ => {}
        }
        self.take_in(index, &part);
        self.waiting.extend(self.bundle.remarks(index));
        // An actor who uses this malware has indicators that are not about it.
        if self.bundle.objects[self.root].is_container || self.bundle.is_evidence(index) {
            self.follow(index);
        }
        Ok(())
    }

    fn take_in(&mut self, index: usize, part: &Fields<'a>) {
        let object = &self.bundle.objects[index];
        match &*object.kind {
            "indicator" => indicator(self.found, part, &object.id),
            "vulnerability" => vulnerability(self.found, part),
            "course-of-action" => {
                let text = part.text("description").or_else(|| part.text("name")).unwrap_or_default();
                paragraph(&mut self.found.instruction, &text);
            }
            "identity" if self.author.as_deref() == Some(&*object.id) => {}
            "identity" => self.identity(index, part),
            "location" => self.location(index, part),
            "observed-data" => self.observation(part, &object.id),
            "language-content" if part.text("object_ref") != Some(self.bundle.objects[self.root].id.clone()) => {
                // The texts of a part are not in the alert, and neither are their translations.
                self.held.remove(&index);
            }
            "language-content" => self.translations(part),
            // Its ends are here; that is all it says without a name.
            "relationship" => {}
            kind if REMARKS.contains(&kind) => self.remark(kind, part),
            kind if observables::is_observable(kind) => self.observable(part, &object.id),
            kind => self.name(kind, part),
        }
    }

    fn identity(&mut self, index: usize, identity: &Fields<'a>) {
        let sectors: BTreeSet<_> = identity.texts("sectors").iter().filter_map(|word| sectors::of_stix(word)).collect();
        let is_class = identity.text("identity_class").is_some_and(|class| class == "class");
        match (is_class || self.is_target(index)) && !sectors.is_empty() {
            true => self.found.sectors.extend(sectors),
            false => self.name("identity", identity),
        }
    }

    /// A country is affected, unless relationships say only that somebody sits or comes from there.
    fn location(&mut self, index: usize, location: &Fields<'a>) {
        let is_union = location.text("name").is_some_and(|name| name == "EU" || name == "European Union");
        let country = location.text("country").or_else(|| is_union.then(|| "EU".into()));
        match country {
            Some(country) if self.is_target(index) || self.bundle.related(index).is_empty() => {
                self.found.country(&country);
            }
            _ => self.name("location", location),
        }
    }

    fn is_target(&self, index: usize) -> bool {
        self.bundle.related(index).iter().any(|related| related.is_target)
    }

    fn observation(&mut self, observed: &Fields<'a>, id: &str) {
        for id in observed.texts("object_refs") {
            match self.bundle.find(&id) {
                Some(part) => self.waiting.push_back(part),
                None => self.missing += 1,
            }
        }
        // STIX 2.0 has the observables inside.
        let objects = observed.within("objects");
        let inside: BTreeMap<&str, Fields<'a>> =
            objects.iter().filter_map(|(key, object)| Some((key, inner(object)?))).collect();
        for (key, observable) in &inside {
            let made = observables::indicators(observable, &format!("{id}/{key}"), |key| inside.get(key).cloned());
            self.observed(made, observable);
        }
    }

    fn observable(&mut self, observable: &Fields<'a>, id: &str) {
        let find = |id: &str| self.bundle.read(self.bundle.find(id)?).ok();
        let made = observables::indicators(observable, id, find);
        self.observed(made, observable);
    }

    fn observed(&mut self, made: Vec<Indicator>, observable: &Fields<'a>) {
        if made.is_empty() {
            return self.name(&observable.text("type").unwrap_or_else(|| "observable".into()), observable);
        }
        for indicator in made {
            self.found.observed(indicator);
        }
    }

    /// What somebody says of a part: in the timeline, or in the body if it is long or has no time.
    fn remark(&mut self, kind: &str, remark: &Fields<'a>) {
        let text = |key: &str| remark.text(key).unwrap_or_default();
        let said = match kind {
            "sighting" => {
                let negative = remark.is_true("x_opencti_negative");
                let word = if negative { "Seen without harm" } else { "Sighted" };
                let count = remark.text("count").map(|count| format!(", {count} times")).unwrap_or_default();
                format!("{word}{count}. {}", text("description"))
            }
            "opinion" => format!("Opinion: {}. {}", text("opinion"), text("explanation")),
            "note" => format!("{}\n{}", text("abstract"), text("content")),
            _ => [text("name"), text("content"), text("description")]
                .into_iter()
                .filter(|text| !text.is_empty())
                .collect::<Vec<_>>()
                .join("\n"),
        };
        let seen = if kind == "sighting" { remark.time("first_seen") } else { None };
        let places = remark.texts("where_sighted_refs");
        self.held.extend(places.iter().chain(&remark.text("created_by_ref")).filter_map(|id| self.bundle.find(id)));
        let who = places.into_iter().next().or_else(|| remark.text("created_by_ref"));
        let who = remark.texts("authors").into_iter().next().or_else(|| self.name_of(&who?));
        match seen.or_else(|| remark.time("created")) {
            Some(at) if said.len() <= SHORT_NOTE_BYTES_MAX => self.found.happened(at, who.as_deref(), &said),
            _ => paragraph(&mut self.found.body, &who.map_or_else(|| said.clone(), |who| format!("{who}: {said}"))),
        }
    }

    /// The name of an identity that readers of the alert may know.
    fn name_of(&self, id: &str) -> Option<std::borrow::Cow<'a, str>> {
        let identity = self.bundle.read(self.bundle.find(id)?).ok()?;
        if self.bundle.label(&identity).lets_in(self.defaults) { identity.text("name") } else { None }
    }

    fn translations(&mut self, translation: &Fields<'a>) {
        let contents = translation.within("contents");
        for (lang, texts) in contents.iter() {
            let texts = inner(texts).unwrap_or_default();
            if let Some(name) = texts.text("name") {
                self.found.translation(lang, &name, texts.text("description").as_deref());
            }
        }
    }

    /// Names a part in the body.
    fn name(&mut self, kind: &str, part: &Fields<'a>) {
        let name = observables::name(part).unwrap_or_else(|| "one without a name".into());
        let name = line(&name, NAME_CHARS_MAX).text;
        if let Some(description) = part.text("description") {
            self.described.insert(format!("\n- {name}: {}", line(&description, DESCRIPTION_CHARS_MAX).text));
        }
        self.named.entry(line(kind, NAME_CHARS_MAX).text).or_default().insert(name);
    }

    fn finish(&mut self) {
        let mut text = String::new();
        for (kind, names) in &self.named {
            let listed: Vec<&str> = names.iter().take(NAMES_MAX).map(String::as_str).collect();
            text.push_str(&format!("\n- {kind}: {}", listed.join(", ")));
            if names.len() > NAMES_MAX {
                text.push_str(&format!(" and {} more", names.len() - NAMES_MAX));
            }
        }
        if !text.is_empty() {
            paragraph(&mut self.found.body, &format!("It is also about:\n{text}"));
        }
        let mut bytes = 0;
        let kept = self.described.iter().take_while(|part| {
            bytes += part.len();
            bytes <= DESCRIPTIONS_BYTES_MAX
        });
        let kept: Vec<&str> = kept.map(String::as_str).collect();
        if !kept.is_empty() {
            paragraph(&mut self.found.body, &format!("What the source says of them:\n{}", kept.concat()));
        }
        let sentences = [
            (self.closed, "objects with a stricter label were left out."),
            (self.opened, "objects had a stricter label at the source."),
            (self.revoked, "objects were withdrawn by their source and left out."),
            (self.missing, "objects that it refers to are not in the bundle."),
            (self.too_many, "more objects were left out."),
            (self.described.len() - kept.len(), "more descriptions stayed at the source."),
        ];
        for (count, what) in sentences {
            self.found.note_count(count, what);
        }
    }
}

/// Adds an indicator, and what the source says of it beyond its value.
pub(super) fn indicator(found: &mut Finding, object: &Fields<'_>, id: &str) {
    let pattern = object.text("pattern").unwrap_or_default().into_owned();
    let language = object.text("pattern_type").unwrap_or_else(|| "stix".into());
    let (kind, value, pattern) = match (&*language, patterns::simple_stix(&pattern)) {
        ("stix", Some((kind, value))) => (kind.to_owned(), Some(value), Some(pattern)),
        ("stix", None) => ("stix".to_owned(), None, Some(pattern)),
        (other, _) => (other.to_owned(), Some(pattern), None),
    };
    let shown = value.clone().or_else(|| pattern.clone()).unwrap_or_default();
    let name = object.text("name").filter(|name| !shown.contains(&**name));
    let said: Vec<_> = name.into_iter().chain(object.text("description")).collect();
    found.remark(&kind, &shown, &said.join(": "));
    let (from, until) = (object.time("valid_from"), object.time("valid_until"));
    found.indicator(Indicator {
        iid: id.to_owned(),
        kind,
        value,
        pattern,
        valid_from: from,
        valid_until: until.filter(|until| from.is_none_or(|from| from <= *until)),
        to_ids: super::property(object, &["x_opencti_detection", "to_ids"]).map(|word| matches!(&*word, "true" | "1")),
    });
}

/// Adds a vulnerability by its CVE or EUVD number, else by its name.
pub(super) fn vulnerability(found: &mut Finding, object: &Fields<'_>) {
    let references = object.objects("external_references");
    let is_number = |reference: &&Fields<'_>| reference.text("source_name").is_some_and(|s| is_vulnerability_list(&s));
    let number = references.iter().find(is_number).and_then(|reference| reference.text("external_id"));
    if let Some(id) = number.or_else(|| object.text("name")) {
        found.vulnerability(&id);
    }
}

/// Adds an external reference; CVE and EUVD numbers are vulnerabilities.
pub(super) fn external(found: &mut Finding, reference: &Fields<'_>) {
    let text = |key: &str| reference.text(key).map(|text| text.into_owned());
    let (source, url, id) = (text("source_name"), text("url"), text("external_id"));
    match (&source, &url, &id) {
        (Some(source), None, Some(id)) if is_vulnerability_list(source) => return found.vulnerability(id),
        (_, None, None) => return,
        _ => {}
    }
    let hashes = reference.within("hashes");
    let hash = hashes.text("SHA-256").map(|hash| hash.to_ascii_lowercase()).filter(|hash| is_sha256(hash));
    found.reference(Reference { source, url, id, hash });
}

fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_vulnerability_list(source: &str) -> bool {
    source.eq_ignore_ascii_case("cve") || source.eq_ignore_ascii_case("euvd")
}
