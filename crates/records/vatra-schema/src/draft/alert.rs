//! Alert drafts: validation and conversion to create changes.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::audience::Audience;
use vatra_protocol::class::Class;
use vatra_protocol::exercise::{Exercise, NAME_PATTERN};
use vatra_protocol::ids::{MemberCode, RecordId};
use vatra_protocol::limits::{EXTERNAL_ID_BYTES_MAX, MEMBERS_MAX, RECORD_WRITERS_MAX};
use vatra_protocol::time::WallMs;
use vatra_protocol::{FieldError, Sha256};

use super::audience::{self, AUDIENCE_NAME_BYTES_MAX};
use crate::alert_elements::{
    Attachment, Indicator, IndicatorDraft, Reference, SourceState, TimelineEntry, Translation,
    write_element,
};
use crate::alert_text::AlertText;
use crate::area::Area;
use crate::change::{Create, IdSeed, RecordKind, Value};
use crate::check::{self, CheckResult};
use crate::draft::ops::{Ops, check_fit};
use crate::draft::parts::{AlertCreates, split_create};
use crate::draft::patched::set_if_some;
use crate::draft::{AlertPatch, Patched, SetPatch, json, rules};
use crate::enums::{
    Action, AlertKind, AlertStatus, Certainty, Handling, Sector, Severity, Tlp, Urgency,
};
use crate::fields::{BODY_BYTES_MAX, CONFIDENCE_MAX, ELEMENTS_MAX, INDICATORS_TOTAL_MAX};
use crate::observable::normalize_all;
use crate::string_schemas::{Country, Id, Language, Line, Text, Token};
use crate::urgent::Rating;
use crate::view::AlertView;

/// A new alert. Unknown fields are rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend(
    "if" = {"properties": {"kind": {"const": "note"}}},
    "then" = {"required": ["audience"], "properties": {
        "audience": {"type": "array", "items": {"type": "string"}},
        "indicators": {"type": "array", "items": {}, "maxItems": 0},
    }},
))]
pub struct AlertDraft {
    /// Type of alert. Cannot be changed later. A `note` requires an `audience` of the publishing member alone, and
    /// has no `indicators`.
    pub kind: AlertKind,
    /// Single-line headline.
    #[schemars(with = "Line")]
    pub title: String,
    /// Severity of the threat or incident.
    pub severity: Severity,
    /// Affected sectors. At least one is required.
    #[schemars(length(min = 1, max = ELEMENTS_MAX))]
    pub sectors: Vec<Sector>,
    /// TLP 2.0 label. Labels stricter than green require an `audience`.
    pub tlp: Tlp,
    /// Members that can read the alert in addition to the publishing member: member codes, a charter `@group`, or
    /// `@all`. Defaults to the whole federation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Token<AUDIENCE_NAME_BYTES_MAX>>>", length(min = 1, max = MEMBERS_MAX))]
    pub audience: Option<Vec<String>>,
    /// Delivery priority. By default it is derived from `severity`.
    pub class: Option<Class>,
    /// Name of the hazard, such as `Flash flood` (CAP 1.2, section 3.2.2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Line>")]
    pub event: Option<String>,
    /// Description in Markdown.
    #[schemars(with = "Option<Text<BODY_BYTES_MAX>>")]
    pub body: Option<String>,
    /// Recommended actions in Markdown.
    #[schemars(with = "Option<Text<BODY_BYTES_MAX>>")]
    pub instruction: Option<String>,
    /// Language of the title, body and instruction.
    #[schemars(with = "Option<Language>")]
    pub lang: Option<String>,
    /// Translations, keyed by language tag.
    #[serde(default)]
    #[schemars(with = "BTreeMap<Language, Translation>", extend("maxProperties" = ELEMENTS_MAX))]
    pub translations: BTreeMap<String, Translation>,
    /// How soon recipients should act.
    pub urgency: Option<Urgency>,
    /// Certainty of the information.
    pub certainty: Option<Certainty>,
    /// Confidence as a percentage.
    #[schemars(range(min = 0, max = CONFIDENCE_MAX))]
    pub confidence: Option<i64>,
    /// Time from which the alert applies.
    pub effective: Option<WallMs>,
    /// Time at which the event began or is expected to begin.
    pub onset: Option<WallMs>,
    /// Time at which the alert expires.
    pub expires: Option<WallMs>,
    /// Affected countries.
    #[serde(default)]
    #[schemars(with = "Vec<Country>", length(max = ELEMENTS_MAX))]
    pub countries: Vec<String>,
    /// Affected areas.
    // Omitted if empty, because the hash of a source state covers the serialised draft.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub areas: Vec<Area>,
    /// Incident classification codes.
    #[serde(default)]
    #[schemars(with = "Vec<Id>", length(max = ELEMENTS_MAX))]
    pub classification: Vec<String>,
    /// Handling restrictions.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub handling: Vec<Handling>,
    /// Links to further information.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub references: Vec<Reference>,
    /// Vulnerability identifiers, such as CVE ids.
    #[serde(default)]
    #[schemars(with = "Vec<Id>", length(max = ELEMENTS_MAX))]
    pub vulnerabilities: Vec<String>,
    /// Indicators of compromise.
    #[serde(default)]
    #[schemars(with = "Vec<IndicatorDraft>", length(max = INDICATORS_TOTAL_MAX))]
    pub indicators: Vec<Indicator>,
    /// Attached files.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub attachments: Vec<Attachment>,
    /// Timeline of events.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub timeline: Vec<TimelineEntry>,
    /// Alerts that this alert replaces.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub supersedes: Vec<RecordId>,
    /// Related alerts.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub related: Vec<RecordId>,
    /// Actions requested from the recipients.
    #[serde(default)]
    #[schemars(length(max = ELEMENTS_MAX))]
    pub actions: Vec<Action>,
    /// Name of the running exercise that the alert belongs to, or null for a real alert. The members of the exercise
    /// form the audience.
    #[schemars(regex(pattern = NAME_PATTERN))]
    pub exercise: Option<String>,
    /// Members that may edit the alert. Defaults to the publishing member only.
    #[serde(default)]
    #[schemars(length(max = RECORD_WRITERS_MAX))]
    pub writers: Vec<MemberCode>,
    /// Identifier in the source system. The same identifier always maps to the same alert.
    #[schemars(with = "Option<Token<EXTERNAL_ID_BYTES_MAX>>")]
    pub external_id: Option<String>,
    /// Time of the last modification in the source system. An older version never replaces a newer one.
    pub source_modified: Option<WallMs>,
    /// Whether the source provided only part of the alert, such as one page of search results. If true, fields and list
    /// items that are absent from this request are kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub source_partial: bool,
    /// Status in the source system, for an alert that has already ended there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_status: Option<AlertStatus>,
    /// The polled source that has delivered the draft. Only the node sets it.
    #[serde(skip)]
    pub source: Option<String>,
    /// See [`SourceState::document`]. Only the node sets it.
    #[serde(skip)]
    pub source_document: Option<String>,
}

impl AlertDraft {
    /// Creates a draft with only the required fields.
    #[must_use]
    pub fn new(
        kind: AlertKind,
        title: String,
        severity: Severity,
        sectors: Vec<Sector>,
        tlp: Tlp,
    ) -> AlertDraft {
        AlertDraft {
            kind,
            title,
            severity,
            sectors,
            tlp,
            audience: None,
            class: None,
            event: None,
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
            areas: Vec::new(),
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
            source_status: None,
            source: None,
            source_document: None,
        }
    }

    /// Creates a draft from the core section of an alert, including the indicators present in the view.
    #[must_use]
    pub fn from_view(alert: AlertView) -> AlertDraft {
        // The conversions in this module name every field, so that a new one cannot be forgotten.
        let AlertView {
            writers,
            audience,
            exercise,
            kind,
            class,
            title,
            event,
            body,
            instruction,
            lang,
            translations,
            severity,
            urgency,
            certainty,
            confidence,
            tlp,
            effective,
            onset,
            expires,
            sectors,
            countries,
            areas,
            classification,
            handling,
            references,
            vulnerabilities,
            indicators,
            attachments,
            timeline,
            supersedes,
            related,
            actions,
            id: _,
            code: _,
            owner: _,
            external_id: _,
            status: _,
            cancel_disputed: _,
            indicators_total: _,
            parts: _,
            needs_recount: _,
            files: _,
            source_states: _,
            revision: _,
            correction: _,
            issued_at: _,
            modified_at: _,
            version: _,
            conflicts: _,
            merged: _,
            responses: _,
            newer_than_node: _,
            forked: _,
            owner_status: _,
            end_reason: _,
            was_disputed: _,
        } = alert;

        AlertDraft {
            audience: audience.as_ref().map(Audience::codes),
            class: Some(class).filter(|class| *class != severity.class()),
            event,
            body,
            exercise: exercise.map(|exercise| exercise.name),
            instruction,
            lang,
            translations,
            urgency,
            certainty,
            confidence: confidence.map(i64::from),
            effective,
            onset,
            expires,
            countries,
            areas,
            classification,
            handling,
            references,
            vulnerabilities,
            indicators,
            attachments,
            timeline: timeline
                .iter()
                .map(|entry| TimelineEntry::clone(entry))
                .collect(),
            supersedes,
            related,
            actions,
            writers,
            kind,
            title,
            severity,
            sectors,
            tlp,
            external_id: None,
            source_modified: None,
            source_partial: false,
            source_status: None,
            source: None,
            source_document: None,
        }
    }

    /// Parses, normalises and validates a JSON draft.
    ///
    /// # Errors
    /// Returns an error for the first field that is unknown, missing or invalid.
    pub fn from_json(bytes: &[u8]) -> Result<AlertDraft, FieldError> {
        let mut draft: AlertDraft = json::parse(bytes, &[])?;
        draft.normalize()?;
        draft.check()?;
        Ok(draft)
    }

    /// Applies [`Indicator::normalize`] to each indicator, and removes exact duplicates that have no id.
    ///
    /// [`from_json`](Self::from_json) does this automatically. [`check`](Self::check) does not require it, so that the
    /// copy of a stored alert is valid whatever its values are.
    ///
    /// # Errors
    /// Returns an error for the first invalid value.
    pub fn normalize(&mut self) -> CheckResult {
        normalize_all(&mut self.indicators, false)
    }

    /// Validates the draft. [`from_json`](Self::from_json) does this automatically.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    pub fn check(&self) -> CheckResult {
        self.to_patch().check()?;
        rules::indicators_for(self.kind, self.indicators.len())?;
        match &self.exercise {
            Some(name) => drop(Exercise::from_name(name)?),
            None => {
                rules::real_title(&self.title)?;
                audience::check_names(self.audience.as_deref(), self.tlp)?;
            }
        }

        check::count("writers", self.writers.len(), RECORD_WRITERS_MAX)?;
        check::optional(&self.external_id, |id| {
            check::token("external_id", id, EXTERNAL_ID_BYTES_MAX)
        })
    }

    /// Returns the patch that sets every mutable field to its value in this draft.
    fn to_patch(&self) -> AlertPatch {
        let AlertDraft {
            title,
            severity,
            sectors,
            tlp,
            class,
            event,
            body,
            instruction,
            lang,
            translations,
            urgency,
            certainty,
            confidence,
            effective,
            onset,
            expires,
            countries,
            areas,
            classification,
            handling,
            references,
            vulnerabilities,
            indicators,
            attachments,
            timeline,
            supersedes,
            related,
            actions,
            kind: _,
            audience: _,
            exercise: _,
            writers: _,
            external_id: _,
            source_modified: _,
            source_partial: _,
            source_status: _,
            source: _,
            source_document: _,
        } = self.clone();

        AlertPatch {
            title: Patched::To(title),
            severity: Patched::To(severity),
            tlp: Patched::To(tlp),
            status: Patched::Keep,
            minor: false,
            made_at: None,
            class: set_if_some(class),
            event: set_if_some(event),
            body: set_if_some(body),
            instruction: set_if_some(instruction),
            lang: set_if_some(lang),
            translations: translations
                .into_iter()
                .map(|(lang, text)| (lang, Some(text)))
                .collect(),
            urgency: set_if_some(urgency),
            certainty: set_if_some(certainty),
            confidence: set_if_some(confidence),
            effective: set_if_some(effective),
            onset: set_if_some(onset),
            expires: set_if_some(expires),
            sectors: SetPatch::Exactly(sectors),
            countries: SetPatch::Exactly(countries),
            areas: SetPatch::Exactly(areas),
            classification: SetPatch::Exactly(classification),
            handling: SetPatch::Exactly(handling),
            references: SetPatch::Exactly(references),
            vulnerabilities: SetPatch::Exactly(vulnerabilities),
            indicators: SetPatch::Exactly(indicators),
            attachments: SetPatch::Exactly(attachments),
            timeline: SetPatch::Exactly(timeline),
            supersedes: SetPatch::Exactly(supersedes),
            related: SetPatch::Exactly(related),
            actions: SetPatch::Exactly(actions),
        }
    }

    /// Returns the class of the entry that will carry the alert: flash if it is [urgent](crate::urgent), and otherwise the
    /// alert's own class.
    #[must_use]
    pub fn class(&self) -> Class {
        let rating = Rating {
            kind: self.kind,
            class: self.class.unwrap_or(self.severity.class()),
            severity: self.severity,
            urgency: self.urgency,
        };

        let has_ended = self.source_status.is_some_and(AlertStatus::is_terminal);
        if rating.is_urgent() && !has_ended {
            return Class::Flash;
        }

        rating.class
    }

    /// Returns the text in the original language.
    #[must_use]
    pub fn text(&self) -> AlertText<'_> {
        AlertText {
            lang: self.lang.as_deref(),
            title: &self.title,
            event: self.event.as_deref(),
            body: self.body.as_deref(),
            instruction: self.instruction.as_deref(),
            is_outdated: false,
        }
    }

    /// Binds each translation that names no source to the draft's text.
    pub fn bind_translations(&mut self) {
        if self.translations.is_empty() {
            return;
        }

        let source = self.text().fingerprint();
        for translation in self.translations.values_mut() {
            translation.source.get_or_insert_with(|| source.clone());
        }
    }

    /// Returns the fingerprint that identifies this version of the alert in its source: a hash of the draft's content.
    #[must_use]
    pub fn source_state(&self) -> SourceState {
        // Exclude the date, so that identical content always has the same hash.
        let content = AlertDraft {
            source_modified: None,

            ..self.clone()
        };
        let hash = Sha256::digest(write_element(&content));
        SourceState {
            hash: hex::encode(&hash[..8]),
            number: 1,
            modified_at: self.source_modified,
            source: self.source.clone(),
            document: self.source_document.clone(),
            ended: self.source_status.is_some_and(AlertStatus::is_terminal),
        }
    }

    /// Converts the draft to a single create, for an alert that needs neither parts nor continuations.
    ///
    /// # Errors
    /// Fails like [`AlertDraft::into_creates`], and also if the alert does not fit in one change.
    pub fn into_create(self, owner: MemberCode, nonce: [u8; 16]) -> Result<Create, FieldError> {
        let count = self.indicators.len();
        let creates = self.into_creates(owner, nonce)?;
        check_fit(&creates.alert.ops)?;
        if creates.parts.is_empty() {
            return Ok(creates.alert);
        }

        let problem = format!("has {count} elements, which do not fit in one change");
        Err(FieldError::new(
            "indicators",
            problem,
            "publish the alert together with its parts",
        ))
    }

    /// Converts the draft to the creates of the alert and its parts, authored by `owner`.
    ///
    /// `nonce` must be random. It is ignored if the draft has an external id.
    ///
    /// # Errors
    /// Returns an error if the writers do not include `owner`, a set has duplicate elements, a value does not fit in
    /// one change, or the alert exceeds the limit of a section.
    pub fn into_creates(
        self,
        owner: MemberCode,
        nonce: [u8; 16],
    ) -> Result<AlertCreates, FieldError> {
        let state = self.external_id.is_some().then(|| self.source_state());
        let AlertDraft {
            kind,
            title,
            severity,
            sectors,
            tlp,
            audience,
            class,
            event,
            body,
            instruction,
            lang,
            translations,
            urgency,
            certainty,
            confidence,
            effective,
            onset,
            expires,
            countries,
            areas,
            classification,
            handling,
            references,
            vulnerabilities,
            indicators,
            attachments,
            timeline,
            supersedes,
            related,
            actions,
            exercise,
            writers,
            external_id,
            source_status,
            source_modified: _,
            source_partial: _,
            source: _,
            source_document: _,
        } = self;

        let writers = writers_with(owner, writers)?;
        let exercise = exercise.as_deref().map(Exercise::from_name).transpose()?;
        if exercise.is_some() && audience.is_none() {
            return Err(FieldError::new(
                "exercise",
                "has no members",
                "start it with `vatra exercise start`",
            ));
        }

        let audience = audience::from_draft(audience, &writers)?
            .map(|audience| audience.with_exercise(exercise));
        let mut ops = Ops::with_capacity(16);
        ops.enum_value("kind", Some(kind.as_str()));
        ops.text("title", Some(title));
        ops.enum_value("severity", Some(severity.as_str()));
        ops.enum_value("tlp", Some(tlp.as_str()));
        ops.keys("sectors", sectors.iter().map(ToString::to_string));
        ops.enum_value("class", class.map(Class::as_str));
        ops.enum_value("status", source_status.map(AlertStatus::as_str));
        ops.text("event", event);
        ops.text("body", body);
        ops.text("instruction", instruction);
        ops.text("lang", lang);

        for (lang, translation) in translations {
            let translation = Translation {
                outdated: false,
                ..translation
            };
            ops.element("translations", lang, &translation);
        }

        ops.enum_value("urgency", urgency.map(Urgency::as_str));
        ops.enum_value("certainty", certainty.map(Certainty::as_str));
        if let Some(confidence) = confidence {
            ops.set("confidence", Value::Int(confidence));
        }

        ops.time("effective", effective);
        ops.time("onset", onset);
        ops.time("expires", expires);
        ops.keys("countries", countries);
        ops.elements("areas", &areas)?;
        ops.keys("classification", classification);
        ops.keys("handling", handling.iter().map(ToString::to_string));
        ops.elements("references", &references)?;
        ops.keys("vulnerabilities", vulnerabilities);

        ops.elements("indicators", &indicators)?;
        ops.elements("attachments", &attachments)?;
        ops.elements("timeline", &timeline)?;
        ops.keys("supersedes", supersedes.iter().map(ToString::to_string));
        ops.keys("related", related.iter().map(ToString::to_string));
        ops.keys("actions", actions.iter().map(ToString::to_string));

        if let Some(state) = state {
            ops.element("source_states", state.hash.clone(), &state);
        }

        let id_seed = external_id.map_or(IdSeed::Nonce(nonce), IdSeed::External);
        let initiator = id_seed.initiator();
        let create = Create {
            kind: RecordKind::Alert,
            writers,
            id_seed,
            ops: ops.into_all(),
            initiator,
            audience,
        };
        split_create(owner, create)
    }
}

/// Sorts and deduplicates `writers`, which must include `owner`. An empty list defaults to `owner`.
pub(super) fn writers_with(
    owner: MemberCode,
    mut writers: Vec<MemberCode>,
) -> Result<Vec<MemberCode>, FieldError> {
    if writers.is_empty() {
        return Ok(vec![owner]);
    }

    writers.sort_unstable();
    writers.dedup();
    if writers.contains(&owner) {
        return Ok(writers);
    }

    Err(FieldError::new(
        "writers",
        format!("must include {owner}, the member that creates the record"),
        format!("add {owner}"),
    ))
}
