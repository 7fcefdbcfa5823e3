//! Drafts of alerts.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::audience::{self, Audience};
use crate::change::{Create, IdSource, RecordKind, Value};
use crate::class::Class;
use crate::draft::ops::Ops;
use crate::draft::parts::{AlertCreates, split_create};
use crate::draft::{DraftError, json};
use crate::exercise::{Exercise, NAME_PATTERN, TITLE_PREFIX};
use crate::ids::{MemberCode, RecordId};
use crate::limits::{EXTERNAL_ID_BYTES_MAX, MEMBERS_MAX, RECORD_WRITERS_MAX};
use crate::schema::alert_elements::{
    Attachment, Element, Indicator, Reference, SourceState, TimelineEntry, Translation, write_element,
};
use crate::schema::check::{self, CheckResult};
use crate::schema::enums::{Action, AlertKind, Certainty, Handling, Sector, Severity, Tlp, Urgency};
use crate::schema::string_schemas::{Country, Id, Language, Line, Text, Token};
use crate::schema::{BODY_BYTES_MAX, CONFIDENCE_MAX, ELEMENTS_MAX, INDICATORS_TOTAL_MAX};
use crate::time::WallMs;
use crate::view::AlertView;

/// A new alert as people and programs send it. Unknown fields are refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertDraft {
    /// What it is about; cannot change later.
    pub kind: AlertKind,
    /// Headline, one line.
    #[schemars(with = "Line")]
    pub title: String,
    /// How grave it is.
    pub severity: Severity,
    /// Sectors that are affected, at least one.
    #[schemars(length(min = 1, max = ELEMENTS_MAX))]
    pub sectors: Vec<Sector>,
    /// Who may be told; stricter than green needs an audience.
    pub tlp: Tlp,
    /// Who alone can read it, beside the own member: codes, `@group` of the charter, or `@all`. Everybody when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Token<64>>>", length(min = 1, max = MEMBERS_MAX))]
    pub audience: Option<Vec<String>>,
    /// Lane; by severity when absent.
    pub class: Option<Class>,
    /// Description, Markdown.
    #[schemars(with = "Option<Text<BODY_BYTES_MAX>>")]
    pub body: Option<String>,
    /// What to do, Markdown.
    #[schemars(with = "Option<Text<BODY_BYTES_MAX>>")]
    pub instruction: Option<String>,
    /// Language of the texts.
    #[schemars(with = "Option<Language>")]
    pub lang: Option<String>,
    /// The texts in other languages.
    #[serde(default)]
    #[schemars(with = "BTreeMap<Language, Translation>", extend("maxProperties" = ELEMENTS_MAX))]
    pub translations: BTreeMap<String, Translation>,
    /// How soon to act.
    pub urgency: Option<Urgency>,
    /// How sure it is.
    pub certainty: Option<Certainty>,
    /// Confidence in percent.
    #[schemars(range(min = 0, max = CONFIDENCE_MAX))]
    pub confidence: Option<i64>,
    /// Since when it counts.
    pub effective: Option<WallMs>,
    /// When it began or will begin.
    pub onset: Option<WallMs>,
    /// When it ceases to count.
    pub expires: Option<WallMs>,
    /// Countries that are affected.
    #[serde(default)]
    #[schemars(with = "Vec<Country>", length(max = ELEMENTS_MAX))]
    pub countries: Vec<String>,
    /// Classification codes.
    #[serde(default)]
    #[schemars(with = "Vec<Id>", length(max = ELEMENTS_MAX))]
    pub classification: Vec<String>,
    /// Restrictions on use.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub handling: Vec<Handling>,
    /// Where more can be read.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub references: Vec<Reference>,
    /// CVE and other vulnerability ids.
    #[serde(default)]
    #[schemars(with = "Vec<Id>", length(max = ELEMENTS_MAX))]
    pub vulnerabilities: Vec<String>,
    /// What to look for.
    #[serde(default)]
    #[schemars(length(max = INDICATORS_TOTAL_MAX))]
    pub indicators: Vec<Indicator>,
    /// Files.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub attachments: Vec<Attachment>,
    /// What happened so far.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub timeline: Vec<TimelineEntry>,
    /// Alerts whose place it takes.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub supersedes: Vec<RecordId>,
    /// Alerts that have to do with it.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub related: Vec<RecordId>,
    /// What the recipients are asked to do.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub actions: Vec<Action>,
    /// The running exercise that it belongs to, whose members are its audience; null for a real alert.
    #[schemars(regex(pattern = NAME_PATTERN))]
    pub exercise: Option<String>,
    /// Members that may write it; the owner alone when empty.
    #[serde(default)]
    #[schemars(length(max = RECORD_WRITERS_MAX))]
    pub writers: Vec<MemberCode>,
    /// Its id elsewhere; the same id makes the same record.
    #[schemars(with = "Option<Token<EXTERNAL_ID_BYTES_MAX>>")]
    pub external_id: Option<String>,
    /// When its source last changed it. An older state never takes the place of a newer one.
    pub source_modified: Option<WallMs>,
    /// The source gave only a part of it, such as a page of a search: what is missing from a list here stays in the alert.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub source_partial: bool,
}

impl AlertDraft {
    /// The smallest alert.
    #[must_use]
    pub fn new(kind: AlertKind, title: String, severity: Severity, sectors: Vec<Sector>, tlp: Tlp) -> AlertDraft {
        AlertDraft {
            kind,
            title,
            severity,
            sectors,
            tlp,
            audience: None,
            class: None,
            body: None,
            instruction: None,
            lang: None,
            translations: BTreeMap::new(),
            urgency: None,
            certainty: None,
            confidence: None,
            effective: None,
            onset: None,
            expires: None,
            countries: Vec::new(),
            classification: Vec::new(),
            handling: Vec::new(),
            references: Vec::new(),
            vulnerabilities: Vec::new(),
            indicators: Vec::new(),
            attachments: Vec::new(),
            timeline: Vec::new(),
            supersedes: Vec::new(),
            related: Vec::new(),
            actions: Vec::new(),
            exercise: None,
            writers: Vec::new(),
            external_id: None,
            source_modified: None,
            source_partial: false,
        }
    }

    /// A draft of what the core of an alert shows, with the indicators that the view has.
    #[must_use]
    pub fn from_view(alert: AlertView) -> AlertDraft {
        AlertDraft {
            audience: alert.audience.as_ref().map(Audience::codes),
            class: Some(alert.class).filter(|class| *class != alert.severity.class()),
            body: alert.body,
            exercise: alert.exercise.map(|exercise| exercise.name),
            instruction: alert.instruction,
            lang: alert.lang,
            translations: alert.translations,
            urgency: alert.urgency,
            certainty: alert.certainty,
            confidence: alert.confidence.map(i64::from),
            effective: alert.effective,
            onset: alert.onset,
            expires: alert.expires,
            countries: alert.countries,
            classification: alert.classification,
            handling: alert.handling,
            references: alert.references,
            vulnerabilities: alert.vulnerabilities,
            indicators: alert.indicators,
            attachments: alert.attachments,
            timeline: alert.timeline,
            supersedes: alert.supersedes,
            related: alert.related,
            actions: alert.actions,
            writers: alert.writers,
            ..AlertDraft::new(alert.kind, alert.title, alert.severity, alert.sectors, alert.tlp)
        }
    }

    /// Reads and checks a draft.
    ///
    /// # Errors
    /// The first field that is unknown, missing or not acceptable.
    pub fn from_json(bytes: &[u8]) -> Result<AlertDraft, DraftError> {
        let draft: AlertDraft = json::parse(bytes, &[])?;
        draft.check()?;
        Ok(draft)
    }

    /// Checks a draft that was made in another way than from JSON.
    ///
    /// # Errors
    /// The first field that is not acceptable.
    pub fn check(&self) -> CheckResult {
        check::line("title", &self.title)?;
        if self.sectors.is_empty() {
            return Err(DraftError::new("sectors", "is empty", "specify at least one sector"));
        }
        check::count("sectors", self.sectors.len(), ELEMENTS_MAX)?;
        match &self.exercise {
            Some(name) => drop(Exercise::from_name(name)?),
            None if self.title.starts_with(TITLE_PREFIX) => {
                return Err(DraftError::new(
                    "title",
                    "begins with EXERCISE, but the alert does not belong to an exercise",
                    "specify the exercise, or change the title",
                ));
            }
            None => audience::check_names(self.audience.as_deref(), self.tlp)?,
        }
        check::count("writers", self.writers.len(), RECORD_WRITERS_MAX)?;
        if let Some(id) = &self.external_id {
            check::token("external_id", id, EXTERNAL_ID_BYTES_MAX)?;
        }
        self.check_texts()?;
        self.check_lists()
    }

    fn check_texts(&self) -> CheckResult {
        check::optional(&self.body, |text| check::text("body", text, BODY_BYTES_MAX))?;
        check::optional(&self.instruction, |text| check::text("instruction", text, BODY_BYTES_MAX))?;
        check::optional(&self.lang, |text| check::language("lang", text))?;
        check::count("translations", self.translations.len(), ELEMENTS_MAX)?;
        for (lang, translation) in &self.translations {
            check_translation(lang, translation)?;
        }
        self.confidence.as_ref().map_or(Ok(()), |c| check::number("confidence", c, &0, &CONFIDENCE_MAX))
    }

    fn check_lists(&self) -> CheckResult {
        check::each("countries", &self.countries, |text| check::country("", text))?;
        check::each("classification", &self.classification, |text| check::classification("", text))?;
        check::count("handling", self.handling.len(), ELEMENTS_MAX)?;
        check::each("references", &self.references, Element::check)?;
        check::each("vulnerabilities", &self.vulnerabilities, |text| check::id("", text))?;
        check::each_up_to("indicators", &self.indicators, INDICATORS_TOTAL_MAX, Element::check)?;
        check::each("attachments", &self.attachments, Element::check)?;
        check::each("timeline", &self.timeline, Element::check)?;
        check::count("supersedes", self.supersedes.len(), ELEMENTS_MAX)?;
        check::count("related", self.related.len(), ELEMENTS_MAX)?;
        check::count("actions", self.actions.len(), ELEMENTS_MAX)
    }

    /// The lane of the entry that will carry it.
    #[must_use]
    pub fn class(&self) -> Class {
        self.class.unwrap_or(self.severity.class())
    }

    /// What tells this state of the alert from others that its source may give it: a hash of all that it says.
    #[must_use]
    pub fn source_state(&self) -> SourceState {
        let content = AlertDraft { source_modified: None, source_partial: false, ..self.clone() };
        let hash = Sha256::digest(write_element(&content));
        SourceState { hash: hex::encode(&hash[..8]), number: 1, modified_at: self.source_modified }
    }

    /// The create of an alert that needs no parts.
    ///
    /// # Errors
    /// As [`AlertDraft::into_creates`], and for more indicators than one change can hold.
    pub fn into_create(self, owner: MemberCode, nonce: [u8; 16]) -> Result<Create, DraftError> {
        let count = self.indicators.len();
        let creates = self.into_creates(owner, nonce)?;
        if creates.parts.is_empty() {
            return Ok(creates.alert);
        }
        let problem = format!("has {count} elements, which do not fit in one change");
        Err(DraftError::new("indicators", problem, "publish the alert together with its parts"))
    }

    /// The creates of this alert and its parts by a node of `owner`. The nonce must be random; it is not used when the
    /// draft has an external id.
    ///
    /// # Errors
    /// Writers that do not include the owner, repeated elements, or more than one change can hold beside indicators.
    pub fn into_creates(self, owner: MemberCode, nonce: [u8; 16]) -> Result<AlertCreates, DraftError> {
        let state = self.external_id.is_some().then(|| self.source_state());
        let writers = writers_with(owner, self.writers)?;
        let exercise = self.exercise.as_deref().map(Exercise::from_name).transpose()?;
        if exercise.is_some() && self.audience.is_none() {
            return Err(DraftError::new("exercise", "has no members", "start it with `vatra exercise start`"));
        }
        let audience = Audience::from_draft(self.audience, &writers)?.map(|audience| audience.with_exercise(exercise));
        let mut ops = Ops::with_capacity(16);
        ops.enum_value("kind", Some(self.kind.as_str()));
        ops.text("title", Some(self.title));
        ops.enum_value("severity", Some(self.severity.as_str()));
        ops.enum_value("tlp", Some(self.tlp.as_str()));
        ops.keys("sectors", self.sectors.iter().map(ToString::to_string));
        ops.enum_value("class", self.class.map(Class::as_str));
        ops.text("body", self.body);
        ops.text("instruction", self.instruction);
        ops.text("lang", self.lang);
        for (lang, translation) in self.translations {
            ops.element("translations", lang, &translation);
        }
        ops.enum_value("urgency", self.urgency.map(Urgency::as_str));
        ops.enum_value("certainty", self.certainty.map(Certainty::as_str));
        if let Some(confidence) = self.confidence {
            ops.set("confidence", Value::Int(confidence));
        }
        ops.time("effective", self.effective);
        ops.time("onset", self.onset);
        ops.time("expires", self.expires);
        ops.keys("countries", self.countries);
        ops.keys("classification", self.classification);
        ops.keys("handling", self.handling.iter().map(ToString::to_string));
        ops.elements("references", &self.references)?;
        ops.keys("vulnerabilities", self.vulnerabilities);
        ops.elements("indicators", &self.indicators)?;
        ops.elements("attachments", &self.attachments)?;
        ops.elements("timeline", &self.timeline)?;
        ops.keys("supersedes", self.supersedes.iter().map(ToString::to_string));
        ops.keys("related", self.related.iter().map(ToString::to_string));
        ops.keys("actions", self.actions.iter().map(ToString::to_string));
        if let Some(state) = state {
            ops.element("source_states", state.hash.clone(), &state);
        }
        let id_source = self.external_id.map_or(IdSource::Nonce(nonce), IdSource::External);
        split_create(owner, Create { kind: RecordKind::Alert, writers, id_source, ops: ops.into_all(), audience })
    }
}

pub(super) fn check_translation(lang: &str, translation: &Translation) -> CheckResult {
    check::language("", lang)
        .and_then(|()| translation.check())
        .map_err(|error| error.within(lang).within("translations"))
}

/// Sorted writers; the owner must be one of them.
pub(super) fn writers_with(owner: MemberCode, mut writers: Vec<MemberCode>) -> Result<Vec<MemberCode>, DraftError> {
    if writers.is_empty() {
        return Ok(vec![owner]);
    }
    writers.sort_unstable();
    writers.dedup();
    if writers.contains(&owner) {
        return Ok(writers);
    }
    Err(DraftError::new(
        "writers",
        format!("must include {owner}, the member that creates the record"),
        format!("add {owner}"),
    ))
}
