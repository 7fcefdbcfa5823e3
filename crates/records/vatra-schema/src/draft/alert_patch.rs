//! Alert patches: validation and conversion to edit operations.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::FieldError;
use vatra_protocol::class::Class;
use vatra_protocol::ids::{MemberCode, RecordId};
use vatra_protocol::time::WallMs;

use crate::ErrorCode;
use crate::alert_elements::{
    Attachment, Element, Indicator, IndicatorDraft, Reference, TimelineEntry, Translation,
};
use crate::alert_text::AlertText;
use crate::area::Area;
use crate::brief::{adds_restriction, is_brought_forward};
use crate::change::{Op, Value};
use crate::check::{self, CheckResult};
use crate::draft::ops::{Ops, enum_value, time_value};
use crate::draft::parts::{AlertChanges, Placement, StoredPart, patch_indicators};
use crate::draft::split::{check_values, split_edits};
use crate::draft::{Patched, SetPatch, json, rules};
use crate::enums::{Action, AlertStatus, Certainty, Handling, Sector, Severity, Tlp, Urgency};
use crate::fields::{BODY_BYTES_MAX, CONFIDENCE_MAX, ELEMENTS_MAX, INDICATORS_TOTAL_MAX};
use crate::observable::normalize_all;
use crate::string_schemas::{Country, Id, Language, Line, ListOrChange, Text};
use crate::view::AlertView;

/// Changes to an alert. Omitted fields keep their values, and unknown fields are rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AlertPatch {
    /// Single-line headline.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Line")]
    pub title: Patched<String>,
    /// Severity of the threat or incident.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Severity")]
    pub severity: Patched<Severity>,
    /// TLP 2.0 label. It can be raised even after the alert has ended. To lower it, readdress the alert.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Tlp")]
    pub tlp: Patched<Tlp>,
    /// Lifecycle status.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "AlertStatus")]
    pub status: Patched<AlertStatus>,
    /// Delivery priority for this and later changes. `null` restores the default, which is derived from the severity.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub class: Patched<Class>,
    /// Name of the hazard, such as `Flash flood` (CAP 1.2, section 3.2.2).
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Option<Line>")]
    pub event: Patched<String>,
    /// Description in Markdown.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Option<Text<BODY_BYTES_MAX>>")]
    pub body: Patched<String>,
    /// Recommended actions in Markdown.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Option<Text<BODY_BYTES_MAX>>")]
    pub instruction: Patched<String>,
    /// Language of the title, body and instruction.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Option<Language>")]
    pub lang: Patched<String>,
    /// Translations to add or replace, keyed by language tag. `null` removes a translation.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<Language, Option<Translation>>")]
    pub translations: BTreeMap<String, Option<Translation>>,
    /// How soon recipients should act.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub urgency: Patched<Urgency>,
    /// Certainty of the information.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub certainty: Patched<Certainty>,
    /// Confidence as a percentage.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(range(min = 0, max = CONFIDENCE_MAX))]
    pub confidence: Patched<i64>,
    /// Time from which the alert applies.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub effective: Patched<WallMs>,
    /// Time at which the event began or is expected to begin.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub onset: Patched<WallMs>,
    /// Time at which the alert expires.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub expires: Patched<WallMs>,
    /// Affected sectors.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Sector, 1, ELEMENTS_MAX>")]
    pub sectors: SetPatch<Sector>,
    /// Affected countries.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Country, 0, ELEMENTS_MAX>")]
    pub countries: SetPatch<String>,
    /// Affected areas. Remove one by its `description`.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Area, 0, ELEMENTS_MAX>")]
    pub areas: SetPatch<Area>,
    /// Incident classification codes.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Id, 0, ELEMENTS_MAX>")]
    pub classification: SetPatch<String>,
    /// Handling restrictions.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Handling, 0, ELEMENTS_MAX>")]
    pub handling: SetPatch<Handling>,
    /// Links to further information. Remove one by its URL or `source:id`.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Reference, 0, ELEMENTS_MAX>")]
    pub references: SetPatch<Reference>,
    /// Vulnerability identifiers, such as CVE ids.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Id, 0, ELEMENTS_MAX>")]
    pub vulnerabilities: SetPatch<String>,
    /// Indicators of compromise. Remove one by its `iid`.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<IndicatorDraft, 0, INDICATORS_TOTAL_MAX>")]
    pub indicators: SetPatch<Indicator>,
    /// Attached files. Remove one by its `sha256`.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Attachment, 0, ELEMENTS_MAX>")]
    pub attachments: SetPatch<Attachment>,
    /// Entries to append to the timeline. Existing entries cannot be removed.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "Vec<TimelineEntry>", length(max = ELEMENTS_MAX))]
    pub timeline: SetPatch<TimelineEntry>,
    /// Alerts that this alert replaces.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<RecordId, 0, ELEMENTS_MAX>")]
    pub supersedes: SetPatch<RecordId>,
    /// Related alerts.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<RecordId, 0, ELEMENTS_MAX>")]
    pub related: SetPatch<RecordId>,
    /// Actions requested from the recipients.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Action, 0, ELEMENTS_MAX>")]
    pub actions: SetPatch<Action>,
    /// Marks a change of the title or the body as a minor correction, which keeps acknowledgements valid. Only the owner
    /// can do so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub minor: bool,
    /// Time of the edit, which tells whether the onset has passed. Set only by the node.
    #[serde(skip)]
    pub made_at: Option<WallMs>,
}

/// Fields that cannot be patched, each with the remedy to report.
const IMMUTABLE_FIELDS: &[(&str, &str)] = &[
    (
        "kind",
        "this field is immutable; publish a new alert that supersedes this one",
    ),
    (
        "writers",
        "this field is immutable; publish a new alert that supersedes this one",
    ),
    (
        "external_id",
        "this field is immutable; publish a new alert that supersedes this one",
    ),
    ("audience", "this field is immutable; readdress the alert"),
    (
        "exercise",
        "this field is immutable; publish a new alert in the intended realm",
    ),
];

impl AlertPatch {
    /// Parses and validates a JSON patch, and normalises its indicators.
    ///
    /// A list that replaces all indicators may repeat stored ones that are invalid, so an invalid value with an `iid`
    /// in such a list is rejected later, by [`into_changes`](Self::into_changes).
    ///
    /// # Errors
    /// Returns an error for the first field that is unknown or invalid.
    pub fn from_json(bytes: &[u8]) -> Result<AlertPatch, FieldError> {
        let mut patch: AlertPatch = json::parse(bytes, IMMUTABLE_FIELDS)?;
        match &mut patch.indicators {
            SetPatch::Keep => {}
            SetPatch::Exactly(all) => normalize_all(all, true)?,
            SetPatch::Change { add, .. } => normalize_all(add, false)?,
        }

        patch.check()?;
        Ok(patch)
    }

    /// Creates a patch that changes only the status.
    #[must_use]
    pub fn status(status: AlertStatus) -> AlertPatch {
        AlertPatch {
            status: Patched::To(status),
            ..AlertPatch::default()
        }
    }

    /// Creates a patch that changes only the label.
    #[must_use]
    pub fn label(tlp: Tlp) -> AlertPatch {
        AlertPatch {
            tlp: Patched::To(tlp),
            ..AlertPatch::default()
        }
    }

    /// Returns the label that the patch sets, if it changes nothing else.
    #[must_use]
    pub fn sole_label(&self) -> Option<Tlp> {
        let tlp = *self.tlp.as_new()?;
        let sole = AlertPatch {
            minor: self.minor,
            ..AlertPatch::label(tlp)
        };
        (*self == sole).then_some(tlp)
    }

    /// Validates the patch. [`from_json`](Self::from_json) does this automatically.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    pub fn check(&self) -> CheckResult {
        for (field, cleared) in [
            ("title", self.title == Patched::Clear),
            ("severity", self.severity == Patched::Clear),
            ("tlp", self.tlp == Patched::Clear),
            ("status", self.status == Patched::Clear),
        ] {
            if cleared {
                return Err(FieldError::new(
                    field,
                    "cannot be cleared",
                    "provide a value or omit the field",
                ));
            }
        }

        check::optional(&self.title.as_new(), |text| {
            rules::readable_line("title", text)
        })?;
        check::optional(&self.body.as_new(), |text| {
            check::text("body", text, BODY_BYTES_MAX)
        })?;
        check::optional(&self.instruction.as_new(), |text| {
            check::text("instruction", text, BODY_BYTES_MAX)
        })?;
        check::optional(&self.event.as_new(), |text| check::line("event", text))?;
        check::optional(&self.lang.as_new(), |text| check::language("lang", text))?;
        self.confidence.as_new().map_or(Ok(()), |c| {
            check::number("confidence", c, &0, &CONFIDENCE_MAX)
        })?;

        for (lang, translation) in &self.translations {
            check::language(&format!("translations.{lang}"), lang)?;
            if let Some(translation) = translation {
                let checked = translation
                    .check()
                    .and_then(|()| rules::readable_line("title", &translation.title));
                checked.map_err(|error| error.within(lang).within("translations"))?;
            }
        }

        self.check_lists()
    }

    /// Returns the operation that marks the patch as a material change or a minor correction, if it is either.
    fn revision_ops(
        &self,
        member: MemberCode,
        view: &AlertView,
        text: &AlertText<'_>,
    ) -> Result<Ops, FieldError> {
        let changes_areas = self
            .areas
            .added()
            .iter()
            .any(|area| !view.areas.contains(area))
            || match &self.areas {
                SetPatch::Keep => false,
                SetPatch::Exactly(areas) => areas.len() != view.areas.len(),
                SetPatch::Change { remove, .. } => view
                    .areas
                    .iter()
                    .any(|area| remove.contains(&area.description)),
            };
        let changes_countries = self
            .countries
            .added()
            .iter()
            .any(|code| !view.countries.contains(code))
            || view.countries.iter().any(|code| match &self.countries {
                SetPatch::Keep => false,
                SetPatch::Exactly(codes) => !codes.contains(code),
                SetPatch::Change { remove, .. } => remove.contains(code),
            });

        let changes_orders = changes_areas
            || changes_countries
            || text.instruction != view.instruction.as_deref()
            || self.severity.as_new() > Some(&view.severity);
        let changes_wording = text.title != view.title || text.body != view.body.as_deref();

        if self.minor && member != view.owner {
            return Err(FieldError::new(
                "minor",
                "can be set only by the owner of the alert",
                "remove it",
            )
            .with_code(ErrorCode::NotMinor));
        }
        if self.minor && changes_orders {
            return Err(FieldError::new(
                "minor",
                "cannot cover the instruction, the areas, the countries or a higher severity",
                "remove it",
            )
            .with_code(ErrorCode::NotMinor));
        }

        let mut ops = Ops::default();
        if changes_wording && self.minor {
            ops.text(
                "correction",
                Some(view.correction_to(text.title, text.body)),
            );
        }

        // The content tag covers neither of these, so only the revision makes owners and older nodes notice them.
        let is_stricter = adds_restriction(&view.handling, self.handling.added());
        let onset = self.onset.as_new().copied();
        let is_earlier = self
            .made_at
            .is_some_and(|now| is_brought_forward(view.onset, onset, now));

        if (changes_wording && !self.minor) || changes_orders || is_stricter || is_earlier {
            ops.set("revision", Value::Int(view.revision.wrapping_add(1).into()));
        }

        Ok(ops)
    }

    fn check_lists(&self) -> CheckResult {
        if let SetPatch::Exactly(sectors) = &self.sectors {
            rules::set_size("sectors", sectors.len())?;
        }

        for (set, count) in [
            ("translations", self.translations.values().flatten().count()),
            ("handling", self.handling.added().len()),
            ("supersedes", self.supersedes.added().len()),
            ("related", self.related.added().len()),
            ("actions", self.actions.added().len()),
        ] {
            rules::set_size(set, count)?;
        }

        if matches!(&self.timeline, SetPatch::Change { remove, .. } if !remove.is_empty()) {
            let problem = "is append-only, so entries cannot be removed";
            return Err(FieldError::new(
                "timeline",
                problem,
                "add an entry with the correction",
            ));
        }

        check::each("countries", self.countries.added(), |text| {
            check::country("", text)
        })?;
        check::each("areas", self.areas.added(), Element::check)?;
        check::each("classification", self.classification.added(), |text| {
            check::classification("", text)
        })?;
        check::each("references", self.references.added(), Element::check)?;
        check::each("vulnerabilities", self.vulnerabilities.added(), |text| {
            check::id("", text)
        })?;
        check::each_up_to(
            "indicators",
            self.indicators.added(),
            INDICATORS_TOTAL_MAX,
            Element::check,
        )?;
        check::each("attachments", self.attachments.added(), Element::check)?;
        check::each("timeline", self.timeline.added(), Element::check)
    }

    /// Returns the class of the entry that will carry the patch, unless it is [urgent](crate::urgent).
    #[must_use]
    pub fn class(&self, view: &AlertView) -> Class {
        let severity = self.severity.as_new().copied().unwrap_or(view.severity);
        match self.class {
            Patched::To(class) => class,
            Patched::Clear => severity.class(),
            Patched::Keep => view.class.min(severity.class()),
        }
    }

    /// Converts the patch to the operations of a single edit based on `view`, for an alert that has and needs no parts.
    ///
    /// # Errors
    /// Fails like [`AlertPatch::into_changes`], and also if the result does not fit in one change.
    pub fn into_ops(self, view: &AlertView) -> Result<Vec<Op>, FieldError> {
        let changes = self.into_changes(view.owner, view, &[])?;
        match <[Vec<Op>; 1]>::try_from(changes.core) {
            Ok([ops]) if changes.parts.is_empty() => Ok(ops),
            Err(none) if none.is_empty() => Ok(Vec::new()),
            _ => Err(FieldError::new(
                "indicators",
                "has more elements than fit in one change",
                "patch the alert together with its parts",
            )),
        }
    }

    /// Converts the patch to the changes that `member` must write to apply it to `view`.
    ///
    /// `parts` is used only if the patch modifies indicators. It must contain every locally stored part that the alert
    /// references.
    ///
    /// # Errors
    /// Returns an error if a set has duplicate elements or would exceed its limit, if no sector would remain, if a
    /// real alert would get the title of an exercise, if a note would get indicators, or if a value does not fit
    /// in one change.
    pub fn into_changes(
        self,
        member: MemberCode,
        view: &AlertView,
        parts: &[StoredPart],
    ) -> Result<AlertChanges, FieldError> {
        rules::indicators_for(view.kind, self.indicators.added().len())?;
        if view.exercise.is_none() {
            check::optional(&self.title.as_new(), |title| rules::real_title(title))?;
        }

        let text = AlertText {
            title: self.title.as_new().unwrap_or(&view.title),
            event: patched_text(&self.event, view.event.as_deref()),
            body: patched_text(&self.body, view.body.as_deref()),
            instruction: patched_text(&self.instruction, view.instruction.as_deref()),
            ..AlertText::default()
        };
        let translated = text.fingerprint();

        let mut ops = self.revision_ops(member, view, &text)?;
        let AlertPatch {
            title,
            severity,
            tlp,
            status,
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
            minor: _,
            made_at: _,
        } = self;

        ops.patched("title", title, Value::Text);
        ops.patched("severity", severity.clone(), enum_value);
        ops.patched("tlp", tlp, enum_value);
        ops.patched("status", status, enum_value);

        // When a person raises the severity of an imported alert, it must reach the desks like any other.
        let is_escalated =
            view.class == Class::Bulk && severity.as_new().is_some_and(|new| *new > view.severity);
        let class = if is_escalated && class.is_keep() {
            Patched::Clear
        } else {
            class
        };
        ops.patched("class", class, enum_value);

        ops.patched("event", event, Value::Text);
        ops.patched("body", body, Value::Text);
        ops.patched("instruction", instruction, Value::Text);
        ops.patched("lang", lang, Value::Text);

        for (lang, translation) in translations {
            match translation {
                Some(translation) => {
                    ops.element("translations", lang, &translation.bound_to(&translated))
                }
                None => ops.remove("translations", lang),
            }
        }

        ops.check_resize("translations", view.translations.keys().cloned())?;
        ops.patched("urgency", urgency, enum_value);
        ops.patched("certainty", certainty, enum_value);
        ops.patched("confidence", confidence, Value::Int);
        ops.patched("effective", effective, time_value);
        ops.patched("onset", onset, time_value);
        ops.patched("expires", expires, time_value);

        ops.patched_keys("sectors", texts_of(&sectors), &texts(&view.sectors))?;
        ops.patched_keys("countries", countries, &view.countries)?;
        ops.patched_elements("areas", &areas, &view.areas)?;
        ops.patched_keys("classification", classification, &view.classification)?;
        ops.patched_keys("handling", texts_of(&handling), &texts(&view.handling))?;
        ops.patched_elements("references", &references, &view.references)?;
        ops.patched_keys("vulnerabilities", vulnerabilities, &view.vulnerabilities)?;
        ops.patched_elements("attachments", &attachments, &view.attachments)?;

        // The timeline has no total limit: it cannot be shortened, and cancelling an alert appends to it.
        ops.elements("timeline", timeline.added())?;
        ops.patched_keys(
            "supersedes",
            texts_of(&supersedes),
            &texts(&view.supersedes),
        )?;
        ops.patched_keys("related", texts_of(&related), &texts(&view.related))?;
        ops.patched_keys("actions", texts_of(&actions), &texts(&view.actions))?;
        let mut core = ops.into_all();
        check_values(&core)?;

        let parts = patch_indicators(
            member,
            view,
            parts,
            &indicators,
            Placement::CoreFirst,
            &mut core,
        )?;
        Ok(AlertChanges {
            core: split_edits(core),
            parts,
        })
    }
}

fn texts<T: ToString>(values: &[T]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

fn texts_of<T: ToString>(patch: &SetPatch<T>) -> SetPatch<String> {
    match patch {
        SetPatch::Keep => SetPatch::Keep,
        SetPatch::Exactly(values) => SetPatch::Exactly(texts(values)),
        SetPatch::Change { add, remove } => SetPatch::Change {
            add: texts(add),
            remove: remove.clone(),
        },
    }
}

fn patched_text<'a>(patch: &'a Patched<String>, current: Option<&'a str>) -> Option<&'a str> {
    match patch {
        Patched::Keep => current,
        Patched::Clear => None,
        Patched::To(text) => Some(text),
    }
}
