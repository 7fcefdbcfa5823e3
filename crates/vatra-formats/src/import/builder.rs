//! What an importer has found out about one item, and how it is made to fit into a draft.
//!
//! The same facts give the same draft, in whatever order a source lists them: all lists are sorted.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::draft::AlertDraft;
use vatra_model::limits::EXTERNAL_ID_BYTES_MAX;
use vatra_model::schema::alert_elements::{Element, Indicator, Keyed, Reference, TimelineEntry, Translation};
use vatra_model::schema::enums::{Action, AlertKind, Certainty, Handling, Sector, Severity, Tlp, Urgency};
use vatra_model::schema::{INDICATORS_TOTAL_MAX, LINE_CHARS_MAX, check};
use vatra_model::{Class, MemberCode, WallMs};

use crate::import::text::{self, push_paragraph};
use crate::import::{ImportDefaults, ImportProblem};

/// Bytes of an imported body, of which the closing notes take a part: a change has 64 KiB for everything.
const BODY_BYTES_MAX: usize = 28 * 1024;
/// Bytes of the closing notes.
const NOTES_BYTES_MAX: usize = 4 * 1024;
/// Bytes of an imported instruction.
const INSTRUCTION_BYTES_MAX: usize = 8 * 1024;
/// Bytes of all remarks on indicators.
const REMARKS_BYTES_MAX: usize = 8 * 1024;
/// Characters of one of them.
const REMARK_CHARS_MAX: usize = 300;
/// Bytes of an entry of an imported timeline.
const TIMELINE_TEXT_BYTES_MAX: usize = 1024;
/// Bytes of a translated body.
const TRANSLATION_BYTES_MAX: usize = 4 * 1024;

// A create holds 256 values for everything but indicators, which may stand in parts of their own.
const REFERENCES_MAX: usize = 30;
const VULNERABILITIES_MAX: usize = 100;
const CLASSIFICATION_MAX: usize = 25;
const COUNTRIES_MAX: usize = 20;
const TIMELINE_MAX: usize = 20;
const TRANSLATIONS_MAX: usize = 4;

/// An item on its way to becoming a draft. Its methods drop what does not fit, and count or name it.
#[derive(Debug)]
pub(crate) struct DraftBuilder {
    external_id: String,
    pub(crate) kind: AlertKind,
    tlp: Tlp,
    title: String,
    pub(crate) severity: Severity,
    pub(crate) body: String,
    pub(crate) instruction: String,
    pub(crate) lang: Option<String>,
    pub(crate) confidence: Option<i64>,
    pub(crate) urgency: Option<Urgency>,
    pub(crate) certainty: Option<Certainty>,
    pub(crate) effective: Option<WallMs>,
    pub(crate) onset: Option<WallMs>,
    pub(crate) expires: Option<WallMs>,
    pub(crate) sectors: BTreeSet<Sector>,
    pub(crate) handling: BTreeSet<Handling>,
    pub(crate) actions: BTreeSet<Action>,
    countries: BTreeSet<String>,
    classification: BTreeSet<String>,
    references: BTreeMap<String, Reference>,
    vulnerabilities: BTreeSet<String>,
    indicators: Vec<RankedIndicator>,
    invalid_indicators: usize,
    timeline: BTreeMap<String, TimelineEntry>,
    translations: BTreeMap<String, Translation>,
    /// The source gave only a part of the item.
    pub(crate) is_partial: bool,
    /// When the source last changed something that belongs to the item.
    pub(crate) modified: Option<WallMs>,
    /// What the source says of single indicators.
    remarks: BTreeSet<String>,
    notes: String,
}

/// An indicator with what decides which of two equal ones stays.
#[derive(Debug)]
struct RankedIndicator {
    /// Whether it was only observed: an indicator of the same value says more.
    observed: bool,
    indicator: Indicator,
}

impl DraftBuilder {
    pub(crate) fn new(external_id: &str, kind: AlertKind, severity: Severity, tlp: Tlp) -> DraftBuilder {
        DraftBuilder {
            external_id: external_id.to_owned(),
            kind,
            tlp,
            severity,
            title: String::new(),
            body: String::new(),
            instruction: String::new(),
            lang: None,
            confidence: None,
            urgency: None,
            certainty: None,
            effective: None,
            onset: None,
            expires: None,
            sectors: BTreeSet::new(),
            handling: BTreeSet::new(),
            actions: BTreeSet::new(),
            countries: BTreeSet::new(),
            classification: BTreeSet::new(),
            references: BTreeMap::new(),
            vulnerabilities: BTreeSet::new(),
            indicators: Vec::new(),
            invalid_indicators: 0,
            timeline: BTreeMap::new(),
            translations: BTreeMap::new(),
            is_partial: false,
            modified: None,
            remarks: BTreeSet::new(),
            notes: String::new(),
        }
    }

    /// Sets the title; if it must be cut, the body begins with the whole. Call it before the body is filled.
    pub(crate) fn set_title(&mut self, title: &str) {
        let line = text::single_line(title, LINE_CHARS_MAX);
        if !line.is_complete {
            push_paragraph(&mut self.body, title);
        }
        self.title = line.text;
    }

    /// Adds a sentence to the body's closing notes: what was left out or decided.
    pub(crate) fn add_note(&mut self, sentence: &str) {
        if self.notes.len() < NOTES_BYTES_MAX {
            self.notes.push_str(if self.notes.is_empty() { "" } else { "\n" });
            self.notes.push_str(&text::single_line(sentence, NOTES_BYTES_MAX / 4).text);
        }
    }

    /// Adds a note that begins with a count, unless it is 0.
    pub(crate) fn add_count_note(&mut self, count: usize, text: &str) {
        if count > 0 {
            self.add_note(&format!("{count} {text}"));
        }
    }

    /// Part of the alert has this label of its own.
    pub(crate) fn raise_tlp(&mut self, label: Tlp) {
        self.tlp = self.tlp.max(label);
    }

    /// Its label so far.
    pub(crate) fn tlp(&self) -> Tlp {
        self.tlp
    }

    pub(crate) fn add_reference(&mut self, mut reference: Reference) {
        let line = |text: Option<String>| {
            text.map(|text| text::single_line(&text, LINE_CHARS_MAX).text).filter(|text| !text.is_empty())
        };
        reference.source = line(reference.source);
        reference.id = line(reference.id);
        reference.url = reference.url.map(|url| url.trim().to_owned());
        if reference.check().is_err() {
            let target = reference.url.or(reference.id).or(reference.source).unwrap_or_default();
            return self.add_note(&format!("A reference is no address: {}", text::excerpt(&target)));
        }
        self.references.entry(reference.key()).or_insert(reference);
    }

    pub(crate) fn add_vulnerability(&mut self, id: &str) {
        let id = id.trim();
        match check::id("", id) {
            Ok(()) => drop(self.vulnerabilities.insert(id.to_owned())),
            Err(_) => self.add_note(&format!("A vulnerability has no usable id: {}", text::excerpt(id))),
        }
    }

    pub(crate) fn has_vulnerabilities(&self) -> bool {
        !self.vulnerabilities.is_empty()
    }

    /// Adds a classification code; blanks become underscores, because a code has none.
    pub(crate) fn add_classification(&mut self, code: &str) {
        self.classification.insert(code.split_whitespace().collect::<Vec<_>>().join("_"));
    }

    /// Adds a country, unless it is no code of two letters.
    pub(crate) fn add_country(&mut self, code: &str) {
        let code = code.trim().to_ascii_uppercase();
        if check::country("", &code).is_ok() {
            self.countries.insert(code);
        }
    }

    /// Adds an indicator.
    pub(crate) fn add_indicator(&mut self, indicator: Indicator) {
        self.push_ranked(indicator, false);
    }

    /// Adds something that was observed. It gives way to an indicator of the same value.
    pub(crate) fn add_observable(&mut self, indicator: Indicator) {
        self.push_ranked(indicator, true);
    }

    fn push_ranked(&mut self, indicator: Indicator, observed: bool) {
        match indicator.check() {
            Ok(()) => self.indicators.push(RankedIndicator { observed, indicator }),
            Err(_) => self.invalid_indicators += 1,
        }
    }

    /// Adds what the source says of one indicator.
    pub(crate) fn add_remark(&mut self, kind: &str, value: &str, remark: &str) {
        let (value, remark) = (text::single_line(value, 80).text, text::single_line(remark, REMARK_CHARS_MAX).text);
        if !remark.is_empty() && remark != value {
            self.remarks.insert(format!("\n- {kind} `{value}`: {remark}"));
        }
    }

    pub(crate) fn add_timeline_entry(&mut self, at: WallMs, author: Option<&str>, description: &str) {
        let author = author.map(|a| text::single_line(a, LINE_CHARS_MAX).text).filter(|a| !a.is_empty());
        let text = text::truncate(text::sanitize(description.trim()).into_owned(), TIMELINE_TEXT_BYTES_MAX);
        let entry = TimelineEntry { at, author, text };
        self.timeline.insert(entry.key(), entry);
    }

    /// Adds the texts in another language.
    pub(crate) fn add_translation(&mut self, lang: &str, title: &str, body: Option<&str>) {
        let title = text::single_line(title, LINE_CHARS_MAX).text;
        if check::language("", lang).is_err() || title.is_empty() {
            return self.add_note(&format!("A translation into {} was left out.", text::excerpt(lang)));
        }
        let body = body.map(|body| text::truncate(text::sanitize(body.trim()).into_owned(), TRANSLATION_BYTES_MAX));
        self.translations.insert(lang.to_owned(), Translation { title, body: body.filter(|body| !body.is_empty()) });
    }

    /// The draft.
    ///
    /// # Errors
    /// What cannot be mended: no title, an external id that is no id.
    pub(crate) fn finish(mut self, defaults: &ImportDefaults) -> Result<AlertDraft, ImportProblem> {
        if self.title.is_empty() {
            return Err(ImportProblem::new("title", "is missing"));
        }
        if check::token("", &self.external_id, EXTERNAL_ID_BYTES_MAX).is_err() {
            let detail = format!("must be 1 to {EXTERNAL_ID_BYTES_MAX} bytes without spaces");
            return Err(ImportProblem::new("id", detail));
        }
        if let (Some(from), Some(until)) = (self.effective, self.expires)
            && until < from
        {
            self.expires = None;
            self.add_note("The source's time of expiry lies before its beginning and was left out.");
        }
        self.append_remarks_to_body();
        let indicators = self.take_distinct_indicators();
        self.truncate_lists();
        let mut draft = self.shrink_to_fit(defaults)?;
        draft.indicators = indicators;
        draft.source_partial = self.is_partial;
        draft.source_modified = self.modified;
        Ok(draft)
    }

    fn append_remarks_to_body(&mut self) {
        let total = self.remarks.len();
        let mut listed = String::new();
        for remark in std::mem::take(&mut self.remarks) {
            if listed.len() + remark.len() > REMARKS_BYTES_MAX {
                break;
            }
            listed.push_str(&remark);
        }
        if !listed.is_empty() {
            push_paragraph(&mut self.body, &format!("Remarks on indicators:\n{listed}"));
        }
        self.add_count_note(total - listed.matches("\n- ").count(), "more remarks on indicators stayed at the source.");
    }

    /// The indicators, each value once. Those made for automatic detection come first.
    fn take_distinct_indicators(&mut self) -> Vec<Indicator> {
        let mut ranked = std::mem::take(&mut self.indicators);
        ranked.sort_by(|a, b| {
            let order = |r: &RankedIndicator| (r.observed, r.indicator.to_ids != Some(true));
            order(a).cmp(&order(b)).then_with(|| a.indicator.iid.cmp(&b.indicator.iid))
        });
        let (mut ids, mut values) = (BTreeSet::new(), BTreeSet::new());
        let mut distinct: Vec<Indicator> = ranked
            .into_iter()
            .map(|ranked| ranked.indicator)
            .filter(|i| ids.insert(i.iid.clone()))
            .filter(|i| match &i.value {
                Some(value) => values.insert((i.kind.clone(), value.clone())),
                None => values.insert((String::new(), i.pattern.clone().unwrap_or_default())),
            })
            .collect();
        let total = distinct.len() + self.invalid_indicators;
        distinct.truncate(INDICATORS_TOTAL_MAX);
        if distinct.len() < total {
            self.add_note(&format!("{} of {total} indicators are here; the source has the others.", distinct.len()));
        }
        distinct
    }

    /// Takes out of the lists what one create cannot hold, and names or counts it.
    fn truncate_lists(&mut self) {
        let total = self.classification.len();
        self.classification.retain(|code| check::classification("", code).is_ok());
        drop(split_off_excess(&mut self.classification, CLASSIFICATION_MAX));
        self.add_count_note(total - self.classification.len(), "labels of the source were left out.");
        let more = split_off_excess(&mut self.countries, COUNTRIES_MAX);
        self.note_overflow("Countries", more);
        let more = split_off_excess(&mut self.vulnerabilities, VULNERABILITIES_MAX);
        self.note_overflow("Vulnerabilities", more);
        let more = split_off_excess_keys(&mut self.references, REFERENCES_MAX);
        self.note_overflow("References", more);
        // The latest entries say most.
        let early = self.timeline.len().saturating_sub(TIMELINE_MAX);
        for _ in 0..early {
            self.timeline.pop_first();
        }
        self.add_count_note(early, "earlier entries of its history stayed at the source.");
        let more = split_off_excess_keys(&mut self.translations, TRANSLATIONS_MAX);
        self.note_overflow("Translations", more);
    }

    /// Names what is too much for a list; what is too much for the note is counted.
    fn note_overflow(&mut self, list_name: &str, mut names: Vec<String>) {
        if names.is_empty() {
            return;
        }
        let count = names.len();
        let mut bytes = 0;
        names.retain(|name| {
            bytes += name.len() + 2;
            bytes < NOTES_BYTES_MAX / 4 - 80
        });
        let more = if names.len() < count { format!(" and {} more", count - names.len()) } else { String::new() };
        self.add_note(&format!("{list_name} beyond those listed: {}{more}.", names.join(", ")));
    }

    /// Shortens text, then references, until a create holds everything but the indicators.
    fn shrink_to_fit(&mut self, defaults: &ImportDefaults) -> Result<AlertDraft, ImportProblem> {
        let mut body_bytes_max = BODY_BYTES_MAX;
        let mut draft = self.without_body(defaults);
        loop {
            draft.body = self.body_with_notes(body_bytes_max);
            let audience = draft.audience.as_ref().map(|_| vec![placeholder_member().to_string()]);
            let trial = AlertDraft { writers: Vec::new(), audience, ..draft.clone() };
            match trial.into_create(placeholder_member(), [0; 16]) {
                Ok(_) => return Ok(draft),
                Err(_) if body_bytes_max > NOTES_BYTES_MAX => body_bytes_max /= 2,
                Err(_) if !draft.references.is_empty() => {
                    let dropped = draft.references.split_off(draft.references.len() / 2).len();
                    self.add_count_note(dropped, "references stayed at the source.");
                }
                Err(error) => return Err(ImportProblem::new(error.field, error.problem)),
            }
        }
    }

    fn without_body(&self, defaults: &ImportDefaults) -> AlertDraft {
        let sectors = match (self.sectors.is_empty(), defaults.sectors.is_empty()) {
            (false, _) => self.sectors.clone(),
            (true, false) => defaults.sectors.iter().copied().collect(),
            (true, true) => BTreeSet::from([Sector::DigitalInfrastructure]),
        };
        let instruction = text::truncate(self.instruction.clone(), INSTRUCTION_BYTES_MAX);
        AlertDraft {
            class: Some(defaults.class.unwrap_or(Class::Bulk)),
            instruction: (!instruction.is_empty()).then_some(instruction),
            lang: self.lang.clone().filter(|tag| check::language("", tag).is_ok()),
            translations: self.translations.clone(),
            confidence: self.confidence,
            urgency: self.urgency,
            certainty: self.certainty,
            effective: self.effective,
            onset: self.onset,
            expires: self.expires,
            countries: self.countries.iter().cloned().collect(),
            classification: self.classification.iter().cloned().collect(),
            handling: self.handling.iter().copied().collect(),
            references: self.references.values().cloned().collect(),
            vulnerabilities: self.vulnerabilities.iter().cloned().collect(),
            timeline: self.timeline.values().cloned().collect(),
            actions: self.actions.iter().copied().collect(),
            writers: defaults.writers.clone(),
            audience: defaults.audience.clone(),
            external_id: Some(self.external_id.clone()),
            ..AlertDraft::new(self.kind, self.title.clone(), self.severity, sectors.into_iter().collect(), self.tlp)
        }
    }

    fn body_with_notes(&self, bytes_max: usize) -> Option<String> {
        let notes = text::truncate(self.notes.clone(), NOTES_BYTES_MAX / 2);
        let mut body = text::truncate(self.body.clone(), bytes_max - notes.len().min(bytes_max / 2) - 2);
        push_paragraph(&mut body, &notes);
        (!body.is_empty()).then_some(body)
    }
}

/// Takes the elements past `count_max` out of a set.
fn split_off_excess(set: &mut BTreeSet<String>, count_max: usize) -> Vec<String> {
    match set.iter().nth(count_max).cloned() {
        Some(first) => set.split_off(&first).into_iter().collect(),
        None => Vec::new(),
    }
}

/// Takes the elements past `count_max` out of a map, and gives their keys.
fn split_off_excess_keys<V>(map: &mut BTreeMap<String, V>, count_max: usize) -> Vec<String> {
    match map.keys().nth(count_max).cloned() {
        Some(first) => map.split_off(&first).into_keys().collect(),
        None => Vec::new(),
    }
}

/// A create is tried only for its size, which does not depend on the owner.
fn placeholder_member() -> MemberCode {
    "XX".parse().expect("XX is a valid member code")
}
