//! Draft builder shared by the importers. Collects the data of one item and shrinks it to the limits of a draft.
//!
//! All collections are sorted, so the draft does not depend on the order in which the source lists the data. The notes
//! written here become signed content: rewording one changes the digest that decides whether a re-import is an update.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::limits::EXTERNAL_ID_BYTES_MAX;
use vatra_protocol::{Class, FieldError, MemberCode, WallMs};
use vatra_schema::alert_elements::{
    Element, Indicator, Keyed, Reference, TimelineEntry, Translation, write_element,
};
use vatra_schema::alert_text::{AlertText, is_english};
use vatra_schema::area::Area;
use vatra_schema::check;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{
    Action, AlertKind, AlertStatus, Certainty, Handling, Sector, Severity, Tlp, Urgency,
};
use vatra_schema::fields::{ELEMENTS_MAX, INDICATORS_TOTAL_MAX, LINE_CHARS_MAX};
use vatra_schema::view::IMPORT_NOTES_HEADING;

use super::cap::fit_areas;
use super::count;
use crate::identity::is_stix_indicator;
use crate::import::headings::REMARKS;
use crate::import::text::{self, push_paragraph};
use crate::import::{ImportDefaults, ImportProblem, Level, RestrictedValues, handling, patterns};
use crate::origin::Origin;

/// Size in bytes at which no further closing notes are accepted.
const NOTES_BYTES_MAX: usize = 4 * 1024;

/// Maximum total size of the remarks on indicators, in bytes.
const REMARKS_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of one remark, in characters.
const REMARK_CHARS_MAX: usize = 300;
/// Maximum size of the text of an imported timeline entry, in bytes.
const TIMELINE_TEXT_BYTES_MAX: usize = 1024;
/// Size in bytes to which the areas, and then each text, are reduced before anything more important is cut.
const AREAS_BYTES_MIN: usize = 24 * 1024;
const TEXT_BYTES_MIN: usize = 3 * 1024;
/// Size in bytes of the areas or of one text beyond which a draft cannot fit.
const FIELD_BYTES_MAX: usize = 60 * 1024;
/// Maximum number of invalid indicators of one item that are described.
const INVALID_LISTED_MAX: usize = 100;

// These limits share the 256 values that a `Create` change can carry. Indicators are exempt, because they can be split
// into separate parts.
const REFERENCES_MAX: usize = 30;
const VULNERABILITIES_MAX: usize = 100;
const CLASSIFICATION_MAX: usize = 25;
const ORIGINS_MAX: usize = 4;
const COUNTRIES_MAX: usize = 20;
const TIMELINE_MAX: usize = 20;
const TRANSLATIONS_MAX: usize = 40;
/// Number of values that remain for all lists together.
const LIST_VALUES_MAX: usize = 232;

/// The end of the closing note that counts the indicators of an incomplete alert.
const INDICATORS_MISSING: &str = "indicators are here; the source has the others.";

/// Returns whether the `body` of an imported alert notes that its item has more than [`INDICATORS_TOTAL_MAX`] indicators.
#[must_use]
pub fn exceeds_indicator_limit(body: &str) -> bool {
    let count = format!("{INDICATORS_TOTAL_MAX} of ");
    body.lines()
        .any(|line| line.contains(&count) && line.contains(INDICATORS_MISSING))
}

/// Builder for the draft of one imported item. Values that are invalid or exceed a limit are dropped, and listed or
/// counted in the closing notes.
#[derive(Debug)]
pub(crate) struct DraftBuilder {
    external_id: String,
    pub(crate) kind: AlertKind,
    tlp: Tlp,
    title: String,
    pub(crate) severity: Severity,
    /// Class that applies unless the operator specifies one.
    pub(crate) class: Class,
    pub(crate) event: Option<String>,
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
    pub(crate) areas: Vec<Area>,
    classification: BTreeSet<String>,
    references: BTreeMap<String, Reference>,
    vulnerabilities: BTreeSet<String>,
    indicators: Vec<RankedIndicator>,
    /// The values or patterns that their own marking keeps off blocklists, each with its strictest restriction.
    restricted_values: BTreeMap<String, Handling>,
    invalid_indicators: usize,
    /// Descriptions of what was left out, for the report of the import.
    omissions: Vec<String>,
    timeline: BTreeMap<String, TimelineEntry>,
    /// Timeline entries that identify the item, and are therefore never dropped.
    pub(crate) lineage: Vec<TimelineEntry>,
    translations: BTreeMap<String, Translation>,
    /// Whether the source supplied only part of the item.
    pub(crate) is_partial: bool,
    /// The status with which the item has ended at its source.
    pub(crate) status: Option<AlertStatus>,
    /// Latest modification time of any source object that belongs to the item.
    pub(crate) modified: Option<WallMs>,
    /// The source's comments on individual indicators, formatted as list items.
    remarks: BTreeSet<String>,
    notes: String,
    /// The values of the parts that were omitted because of their label.
    pub(crate) withheld: RestrictedValues,
    /// The TLP level that the source itself gives the item.
    pub(crate) level: Option<Level>,
}

/// An indicator with its precedence for deduplication.
#[derive(Debug)]
struct RankedIndicator {
    /// Whether the value was merely observed. An explicit indicator with the same value takes precedence.
    observed: bool,
    indicator: Indicator,
}

impl DraftBuilder {
    pub(crate) fn new(
        external_id: &str,
        kind: AlertKind,
        severity: Severity,
        tlp: Tlp,
    ) -> DraftBuilder {
        DraftBuilder {
            external_id: external_id.to_owned(),
            kind,
            tlp,
            severity,
            class: Class::Bulk,
            title: String::new(),
            event: None,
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
            areas: Vec::new(),
            classification: BTreeSet::new(),
            references: BTreeMap::new(),
            vulnerabilities: BTreeSet::new(),
            indicators: Vec::new(),
            restricted_values: BTreeMap::new(),
            invalid_indicators: 0,
            omissions: Vec::new(),
            timeline: BTreeMap::new(),
            lineage: Vec::new(),
            translations: BTreeMap::new(),
            is_partial: false,
            status: None,
            modified: None,
            remarks: BTreeSet::new(),
            notes: String::new(),
            withheld: RestrictedValues::default(),
            level: None,
        }
    }

    /// Sets the title. If the title must be truncated, the full text is appended to the body, so call this before
    /// adding to the body.
    pub(crate) fn set_title(&mut self, title: &str) {
        let line = text::single_line(title, LINE_CHARS_MAX);
        if !line.is_complete {
            push_paragraph(&mut self.body, title);
        }
        self.title = line.text;
    }

    /// Appends a sentence about an omission or decision to the closing notes of the body.
    pub(crate) fn add_note(&mut self, sentence: &str) {
        if self.notes.len() < NOTES_BYTES_MAX {
            self.notes
                .push_str(if self.notes.is_empty() { "" } else { "\n" });
            self.notes
                .push_str(&text::single_line(sentence, NOTES_BYTES_MAX / 4).text);
        }
    }

    /// Reports an omission in the closing notes and to the operator.
    pub(crate) fn add_omission(&mut self, sentence: &str) {
        self.add_note(sentence);
        if self.omissions.len() < 2 * INVALID_LISTED_MAX {
            self.omissions
                .push(text::single_line(sentence, REMARK_CHARS_MAX).text);
        }
    }

    /// Reports the omission `<count> <text>`, unless `count` is 0.
    pub(crate) fn add_count_note(&mut self, count: usize, text: &str) {
        if count > 0 {
            self.add_omission(&format!("{count} {text}"));
        }
    }

    /// Raises the TLP label of the draft to at least `label`, the label of an included part.
    pub(crate) fn raise_tlp(&mut self, label: Tlp) {
        self.tlp = self.tlp.max(label);
    }

    /// Applies the restrictions of an included part to the whole draft, because a text has no handling of its own.
    pub(crate) fn restrict(&mut self, rules: &BTreeSet<Handling>) {
        let restrictions = rules.iter().filter(|rule| !handling::is_permission(**rule));
        self.handling.extend(restrictions);
    }

    /// Applies the restrictions of a part to the indicators that were added since [`Self::indicator_count`] was `first`.
    ///
    /// A ban on blocking applies only to their values, so that the other indicators stay actionable.
    pub(crate) fn restrict_indicators(&mut self, first: usize, rules: &BTreeSet<Handling>) {
        let (bans, others): (BTreeSet<Handling>, BTreeSet<Handling>) =
            rules.iter().copied().partition(Handling::forbids_blocking);
        self.restrict(&others);

        let Some(&ban) = bans.last() else {
            return;
        };
        for ranked in &self.indicators[first..] {
            let value = value_or_pattern(&ranked.indicator).to_owned();
            let strictest = self.restricted_values.entry(value).or_insert(ban);
            *strictest = ban.max(*strictest);
        }
    }

    /// Returns the current TLP label of the draft.
    pub(crate) fn tlp(&self) -> Tlp {
        self.tlp
    }

    pub(crate) fn add_reference(&mut self, mut reference: Reference) {
        let line = |text: Option<String>| {
            text.map(|text| text::single_line(&text, LINE_CHARS_MAX).text)
                .filter(|text| !text.is_empty())
        };
        reference.source = line(reference.source);
        reference.id = line(reference.id);
        reference.url = reference.url.map(|url| url.trim().to_owned());

        if reference.check().is_err() {
            let target = reference
                .url
                .or(reference.id)
                .or(reference.source)
                .unwrap_or_default();
            return self.add_omission(&format!(
                "A reference is not a valid URL: {}",
                text::excerpt(&target)
            ));
        }

        self.references.entry(reference.key()).or_insert(reference);
    }

    pub(crate) fn add_vulnerability(&mut self, id: &str) {
        let id = id.trim();
        match check::id("", id) {
            Ok(()) => drop(self.vulnerabilities.insert(id.to_owned())),
            Err(_) => self.add_omission(&format!(
                "A vulnerability has an invalid ID: {}",
                text::excerpt(id)
            )),
        }
    }

    pub(crate) fn has_vulnerabilities(&self) -> bool {
        !self.vulnerabilities.is_empty()
    }

    /// Adds a classification code. Whitespace is replaced with underscores, because a code cannot contain any.
    pub(crate) fn add_classification(&mut self, code: &str) {
        self.classification
            .insert(code.split_whitespace().collect::<Vec<_>>().join("_"));
    }

    /// Adds a country. Anything other than a two-letter code is ignored.
    pub(crate) fn add_country(&mut self, code: &str) {
        let code = code.trim().to_ascii_uppercase();
        if check::country("", &code).is_ok() {
            self.countries.insert(code);
        }
    }

    /// Normalises and adds an indicator. An invalid indicator is counted and dropped.
    pub(crate) fn add_indicator(&mut self, indicator: Indicator) {
        self.push_ranked(indicator, false);
    }

    /// Adds an observed value as context. An explicit indicator with the same value takes precedence.
    pub(crate) fn add_observable(&mut self, indicator: Indicator) {
        self.push_ranked(
            Indicator {
                to_ids: Some(false),
                ..indicator
            },
            true,
        );
    }

    fn push_ranked(&mut self, mut indicator: Indicator, observed: bool) {
        if indicator.last_seen < indicator.first_seen {
            indicator.last_seen = None;
        }
        // Keep the end and drop the start, so that an indicator that has ended does not become permanent.
        if let (Some(from), Some(until)) = (indicator.valid_from, indicator.valid_until)
            && until < from
        {
            indicator.valid_from = None;
        }

        if let Some(value) = &indicator.value
            && value.contains(char::REPLACEMENT_CHARACTER)
        {
            let problem = format!(
                "{} has a character that is invalid in the file's encoding",
                text::excerpt(value)
            );
            return self.reject_indicator(&problem);
        }

        let written = indicator.value.clone();
        let is_known = indicator.has_known_type();
        let pattern_of =
            |item: &Indicator| patterns::from_observable(&item.kind, item.value.as_deref()?);
        // A pattern that only repeats the value must follow its normalisation.
        let repeats_value = |pattern: &str| {
            patterns::parse_simple_pattern(pattern).map(|(_, value)| value) == written
        };
        let is_derived = indicator.pattern.as_deref().is_some_and(|pattern| {
            repeats_value(pattern) || pattern_of(&indicator).as_deref() == Some(pattern)
        });
        if let Err(error) = indicator.normalize().and_then(|()| indicator.check()) {
            return self.reject_indicator(&format!("{} {}", error.field, error.problem));
        }
        if is_known && is_derived && indicator.value != written {
            indicator.pattern = pattern_of(&indicator);
        }
        self.indicators.push(RankedIndicator {
            observed,
            indicator,
        });
    }

    /// Counts an invalid indicator. `problem` is a single line that names the field and its value.
    pub(crate) fn reject_indicator(&mut self, problem: &str) {
        self.invalid_indicators += 1;
        if self.omissions.len() < INVALID_LISTED_MAX {
            self.omissions
                .push(format!("skipped an indicator: {problem}"));
        }
    }

    pub(crate) fn indicator_count(&self) -> usize {
        self.indicators.len()
    }

    pub(crate) fn has_indicators(&self) -> bool {
        !self.indicators.is_empty()
    }

    /// Adds the source's comment on an indicator, unless it is empty or repeats the value.
    pub(crate) fn add_remark(&mut self, kind: &str, value: &str, remark: &str) {
        let value = text::single_line(value, 80).text;
        let remark = text::single_line(remark, REMARK_CHARS_MAX).text;
        if !remark.is_empty() && remark != value {
            self.remarks
                .insert(format!("\n- {kind} `{value}`: {remark}"));
        }
    }

    pub(crate) fn add_timeline_entry(
        &mut self,
        at: WallMs,
        author: Option<&str>,
        description: &str,
    ) {
        let author = author
            .map(|a| text::single_line(a, LINE_CHARS_MAX).text)
            .filter(|a| !a.is_empty());
        let text = text::truncate(
            text::sanitize(description.trim()).into_owned(),
            TIMELINE_TEXT_BYTES_MAX,
        );
        let entry = TimelineEntry { at, author, text };
        self.timeline.insert(entry.key(), entry);
    }

    /// Adds a translation. `areas` has the translated descriptions of areas, by the original ones.
    pub(crate) fn add_translation(&mut self, text: AlertText<'_>, areas: BTreeMap<String, String>) {
        let lang = text.lang.unwrap_or_default();
        let title = text::single_line(text.title, LINE_CHARS_MAX);
        if check::language("", lang).is_err() || title.text.is_empty() {
            return self.add_omission(&format!(
                "A translation into {} was left out.",
                text::excerpt(lang)
            ));
        }

        let mut body = String::new();
        if !title.is_complete {
            push_paragraph(&mut body, text.title);
        }
        push_paragraph(&mut body, text.body.unwrap_or_default());
        let mut instruction = String::new();
        push_paragraph(&mut instruction, text.instruction.unwrap_or_default());

        let translation = Translation {
            title: title.text,
            event: text.event.and_then(comment),
            body: non_empty(body),
            instruction: non_empty(instruction),
            areas,
            ..Translation::default()
        };
        self.translations.insert(lang.to_owned(), translation);
    }

    /// Builds the draft, and returns it with its omissions. Counts invalid indicators in `skipped`.
    ///
    /// # Errors
    /// Fails if the item has no title, has an invalid external ID, or cannot be shrunk into a valid `Create` change.
    pub(crate) fn finish(
        mut self,
        defaults: &ImportDefaults,
        skipped: &mut BTreeMap<String, usize>,
    ) -> Result<(AlertDraft, Vec<String>), ImportProblem> {
        count(skipped, "invalid indicator", self.invalid_indicators);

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
            self.add_omission("The source's expiry time precedes its start time and was omitted.");
        }

        // These steps add closing notes, so they must run before `shrink_to_fit` assembles the body.
        self.append_remarks_to_body();
        self.mark_restricted_values();
        let indicators = self.take_distinct_indicators();
        self.truncate_lists();

        let mut draft = self.shrink_to_fit(defaults)?;
        draft.indicators = indicators;
        draft.source_partial = self.is_partial;
        draft.source_modified = self.modified;
        Ok((draft, self.omissions))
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
            push_paragraph(&mut self.body, &format!("{REMARKS}\n{listed}"));
        }

        self.add_count_note(
            total - listed.matches("\n- ").count(),
            "more remarks on indicators were not imported.",
        );
    }

    /// Turns every indicator with a restricted value into context, and names the restriction in its comment.
    fn mark_restricted_values(&mut self) {
        let mut bans = BTreeSet::new();
        for RankedIndicator { indicator, .. } in &mut self.indicators {
            let ban = self.restricted_values.get(value_or_pattern(indicator));
            bans.insert(ban.copied());
            let Some(ban) = ban.filter(|ban| !self.handling.contains(*ban)) else {
                continue;
            };

            indicator.to_ids = Some(false);
            let old = indicator.comment.as_deref().unwrap_or_default();
            if !handling::find_in_text(old).contains(ban) {
                indicator.comment = comment(&format!("{} {old}", ban.as_str().to_uppercase()));
            }
        }

        // Exports carry only the handling of the alert as a marking. It can have one that all its indicators share.
        if bans.len() == 1 && !self.is_partial {
            self.handling.extend(bans.into_iter().flatten());
        }
    }

    /// Removes and returns the indicators, deduplicated by ID and by value. Explicit indicators precede observed
    /// values, and within each group those for detection come first.
    fn take_distinct_indicators(&mut self) -> Vec<Indicator> {
        let mut ranked = std::mem::take(&mut self.indicators);
        ranked.sort_by(|a, b| {
            let order = |r: &RankedIndicator| (r.observed, r.indicator.to_ids == Some(false));
            order(a)
                .cmp(&order(b))
                .then_with(|| a.indicator.iid.cmp(&b.indicator.iid))
        });

        let mut ids = BTreeSet::new();
        let mut values = BTreeSet::new();
        let mut distinct: Vec<Indicator> = ranked
            .into_iter()
            .map(|ranked| ranked.indicator)
            .filter(|i| ids.insert(i.iid.clone()))
            .filter(|i| {
                let is_new = match &i.value {
                    Some(value) => values.insert((i.kind.clone(), value.clone())),
                    None => values.insert((String::new(), i.pattern.clone().unwrap_or_default())),
                };
                // STIX indicators with the same value are revoked separately.
                is_new || is_stix_indicator(&i.iid)
            })
            .collect();
        let total = distinct.len() + self.invalid_indicators;
        if distinct.len() > INDICATORS_TOTAL_MAX {
            self.omissions.push(format!(
                "{} indicators exceed the limit of an alert.",
                distinct.len() - INDICATORS_TOTAL_MAX
            ));
        }
        distinct.truncate(INDICATORS_TOTAL_MAX);

        if distinct.len() < total {
            self.add_note(&format!(
                "{} of {total} {INDICATORS_MISSING}",
                distinct.len()
            ));
        }

        distinct
    }

    /// Truncates each list to its limit, and lists or counts the dropped values in the closing notes.
    fn truncate_lists(&mut self) {
        let total = self.classification.len();
        self.classification
            .retain(|code| check::classification("", code).is_ok());
        // The marks of other federations are exported again, so that they too recognise the alert when it returns.
        let excess = split_off_excess(&mut self.classification, CLASSIFICATION_MAX);
        let origins = excess
            .into_iter()
            .filter(|code| Origin::from_mark(code).is_some());
        self.classification.extend(origins.take(ORIGINS_MAX));
        self.add_count_note(
            total - self.classification.len(),
            "labels of the source were left out.",
        );

        let countries = split_off_excess(&mut self.countries, COUNTRIES_MAX);
        self.note_overflow("Countries", countries);
        let vulnerabilities = split_off_excess(&mut self.vulnerabilities, VULNERABILITIES_MAX);
        if !vulnerabilities.is_empty() {
            // They come first, so that they remain searchable if the body is cut.
            self.body.insert_str(
                0,
                &format!(
                    "Vulnerabilities beyond those listed: {}.\n\n",
                    vulnerabilities.join(", ")
                ),
            );
            self.omissions.push(format!(
                "{} vulnerabilities are named only in the description.",
                vulnerabilities.len()
            ));
        }

        let references = split_off_excess_keys(&mut self.references, REFERENCES_MAX);
        self.note_overflow("References", references);

        // Keep the latest entries, which are the most relevant.
        let early = self.timeline.len().saturating_sub(TIMELINE_MAX);
        for _ in 0..early {
            self.timeline.pop_first();
        }
        self.add_count_note(early, "earlier entries of its history were not imported.");

        let translations = split_off_excess_keys(&mut self.translations, TRANSLATIONS_MAX);
        self.note_overflow("Translations", translations);
    }

    /// Adds a note that lists the values dropped from a list. Values that do not fit into the note are counted instead.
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

        let more = if names.len() < count {
            format!(" and {} more", count - names.len())
        } else {
            String::new()
        };
        self.add_omission(&format!(
            "{list_name} beyond those listed: {}{more}.",
            names.join(", ")
        ));
    }

    /// Builds the draft with the most generous limits under which it passes [`check_fit`].
    fn shrink_to_fit(&mut self, defaults: &ImportDefaults) -> Result<AlertDraft, ImportProblem> {
        let mut limits = Limits {
            areas: FIELD_BYTES_MAX,
            body: FIELD_BYTES_MAX,
            instruction: FIELD_BYTES_MAX,
            references: self.references.len(),
        };
        let mut draft = self.without_texts(defaults);
        let other_values = draft.sectors.len()
            + draft.countries.len()
            + draft.classification.len()
            + draft.handling.len()
            + draft.vulnerabilities.len()
            + draft.timeline.len()
            + draft.actions.len()
            + self.references.len()
            + self.translations.len();
        let areas_max = LIST_VALUES_MAX
            .saturating_sub(other_values)
            .clamp(1, ELEMENTS_MAX);

        let mut areas = fit_areas(&self.areas, areas_max, limits.areas);
        loop {
            let mut omissions = areas.omissions.clone();
            draft.areas.clone_from(&areas.areas);
            self.fill_texts(&mut draft, limits, &mut omissions);

            let Err(error) = check_fit(&draft) else {
                self.omissions.extend(omissions);
                return Ok(draft);
            };

            let area_bytes = write_element(&draft.areas).len();
            limits.areas = limits.areas.min(area_bytes);
            if !limits.reduce() {
                return Err(ImportProblem::new(error.field, error.problem));
            }
            if limits.areas < area_bytes {
                areas = fit_areas(&self.areas, areas_max, limits.areas);
            }
        }
    }

    /// Sets the references and the texts in every language, and appends what `limits` cut to `omissions`.
    fn fill_texts(&self, draft: &mut AlertDraft, limits: Limits, omissions: &mut Vec<String>) {
        draft.references = self
            .references
            .values()
            .take(limits.references)
            .cloned()
            .collect();
        if limits.references < self.references.len() {
            omissions.push(format!(
                "{} references were not imported.",
                self.references.len() - limits.references
            ));
        }

        let mut notes = omissions.clone();
        notes.push(text::truncate(self.notes.clone(), NOTES_BYTES_MAX / 2));

        let mut cut = |name: &str, text: &str, bytes_max: usize| {
            if text.len() > bytes_max {
                omissions.push(format!(
                    "The {name} was cut from {} to {bytes_max} bytes.",
                    text.len()
                ));
            }
            text::truncate(text.to_owned(), bytes_max)
        };

        let mut body = cut("description", &self.body, limits.body);
        let notes = notes.join("\n");
        if !notes.trim().is_empty() {
            push_paragraph(
                &mut body,
                &format!("{IMPORT_NOTES_HEADING}{}", notes.trim()),
            );
        }
        draft.body = non_empty(body);
        draft.instruction = non_empty(cut("instruction", &self.instruction, limits.instruction));

        draft.translations.clone_from(&self.translations);
        for (lang, text) in &mut draft.translations {
            text.areas
                .retain(|name, _| draft.areas.iter().any(|area| area.description == *name));
            if let Some(body) = &mut text.body {
                *body = cut(&format!("description in {lang}"), body, limits.body);
            }
            if let Some(instruction) = &mut text.instruction {
                *instruction = cut(
                    &format!("instruction in {lang}"),
                    instruction,
                    limits.instruction,
                );
            }
        }
    }

    fn without_texts(&self, defaults: &ImportDefaults) -> AlertDraft {
        let sectors = match (self.sectors.is_empty(), defaults.sectors.is_empty()) {
            (false, _) => self.sectors.clone(),
            (true, false) => defaults.sectors.iter().copied().collect(),
            (true, true) => BTreeSet::from([Sector::DigitalInfrastructure]),
        };

        AlertDraft {
            class: Some(defaults.class.unwrap_or(self.class)),
            event: self.event.as_deref().and_then(comment),
            source_status: self.status,
            lang: self
                .lang
                .clone()
                .filter(|tag| check::language("", tag).is_ok()),
            confidence: self.confidence,
            urgency: self.urgency,
            certainty: self.certainty,
            effective: self.effective,
            onset: self.onset,
            expires: self.expires,
            countries: self.countries.iter().cloned().collect(),
            classification: self.classification.iter().cloned().collect(),
            handling: self.handling.iter().copied().collect(),
            vulnerabilities: self.vulnerabilities.iter().cloned().collect(),
            timeline: self
                .timeline
                .values()
                .chain(&self.lineage)
                .cloned()
                .collect(),
            actions: self.actions.iter().copied().collect(),
            writers: defaults.writers.clone(),
            audience: defaults.audience.clone(),
            external_id: Some(self.external_id.clone()),
            ..AlertDraft::new(
                self.kind,
                self.title.clone(),
                self.severity,
                sectors.into_iter().collect(),
                self.tlp,
            )
        }
    }
}

/// The sizes to which the large fields of a draft are reduced: a count for the references, and bytes for the others.
#[derive(Clone, Copy)]
struct Limits {
    areas: usize,
    body: usize,
    instruction: usize,
    references: usize,
}

impl Limits {
    /// Lowers the limit of the least important field. Returns `false` if all are at their minimum.
    fn reduce(&mut self) -> bool {
        let lower = |limit: &mut usize, minimum: usize| {
            let is_above = *limit > minimum;
            if is_above {
                *limit = (*limit * 9 / 10).max(minimum);
            }
            is_above
        };

        lower(&mut self.areas, AREAS_BYTES_MIN)
            || lower(&mut self.body, 4 * TEXT_BYTES_MIN)
            || lower(&mut self.references, 4)
            || lower(&mut self.body, TEXT_BYTES_MIN)
            || lower(&mut self.instruction, TEXT_BYTES_MIN)
            || lower(&mut self.body, TEXT_BYTES_MIN / 12)
            || lower(&mut self.areas, AREAS_BYTES_MIN / 12)
            || lower(&mut self.references, 0)
            || lower(&mut self.instruction, TEXT_BYTES_MIN / 12)
    }
}

/// Checks that `draft` can be stored, and that what a page shows fits into one change together with what the node adds to it.
///
/// A warning then arrives in one piece, and only its further translations follow.
fn check_fit(draft: &AlertDraft) -> Result<(), FieldError> {
    let mut trial = AlertDraft {
        writers: Vec::new(),
        audience: draft
            .audience
            .as_ref()
            .map(|_| vec![placeholder_member().to_string()]),
        // This stands for the source's name, the date, and the references to the parts.
        source: Some("-".repeat(1024)),
        ..draft.clone()
    };
    trial.bind_translations();
    if !trial.translations.is_empty() {
        trial.clone().into_creates(placeholder_member(), [0; 16])?;
        trial.translations.retain(|lang, _| is_english(lang));
    }

    trial.into_create(placeholder_member(), [0; 16]).map(drop)
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// Converts the source's text to the comment of an indicator.
pub(crate) fn comment(text: &str) -> Option<String> {
    let line = text::single_line(text, LINE_CHARS_MAX).text;
    if line.is_empty() { None } else { Some(line) }
}

fn value_or_pattern(indicator: &Indicator) -> &str {
    let text = indicator.value.as_deref().or(indicator.pattern.as_deref());
    text.unwrap_or_default()
}

/// Removes and returns all but the first `count_max` elements of `set`.
fn split_off_excess(set: &mut BTreeSet<String>, count_max: usize) -> Vec<String> {
    match set.iter().nth(count_max).cloned() {
        Some(first) => set.split_off(&first).into_iter().collect(),
        None => Vec::new(),
    }
}

/// Removes all but the first `count_max` entries of `map`, and returns the removed keys.
fn split_off_excess_keys<V>(map: &mut BTreeMap<String, V>, count_max: usize) -> Vec<String> {
    match map.keys().nth(count_max).cloned() {
        Some(first) => map.split_off(&first).into_keys().collect(),
        None => Vec::new(),
    }
}

/// Returns a placeholder owner for trial `Create` changes, whose size does not depend on the owner.
fn placeholder_member() -> MemberCode {
    "XX".parse().expect("XX is a valid member code")
}
