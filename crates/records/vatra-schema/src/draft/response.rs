//! Response drafts: the local member's response to an alert.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::ids::MemberCode;
use vatra_protocol::limits::SECTION_BYTES_MAX;
use vatra_protocol::time::WallMs;
use vatra_protocol::{FieldError, Sha256};

use crate::ErrorCode;
use crate::alert_elements::{Element, write_element};
use crate::brief::{Known, READ_TOPIC, TIMES_TOPIC, Times, is_written_topic};
use crate::change::{Op, Value};
use crate::check::{self, CheckResult};
use crate::draft::ops::{Ops, enum_value};
use crate::draft::{Patched, SetPatch, json};
use crate::enums::{Agreement, Assessment, Assistance, Tlp};
use crate::fields::{COMMENTS_MAX, ELEMENTS_MAX, NOTE_BYTES_MAX, SIGHTINGS_MAX};
use crate::response_elements::{Acknowledgement, Advisory, Comment, Impact, Sighting};
use crate::string_schemas::{Line, ListOrChange, Note};
use crate::view::{AlertView, ResponseView, Shared};

/// Changes to this member's response to an alert. Omitted fields keep their values and `null` clears a field, so that
/// one desk can add an assessment without undoing another desk's acknowledgement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ResponseDraft {
    /// Time at which the alert arrived at this node. Set only by the node, and only in exercises.
    #[serde(skip)]
    pub received_at: Option<WallMs>,
    /// A comment to append. The API has its own route for this.
    #[serde(skip)]
    pub comment: Option<CommentDraft>,
    /// Name of the token or signed-in person that responds. Set only by the node.
    #[serde(skip)]
    pub credential: Option<String>,
    /// Clearance of that credential. Set only by the node.
    #[serde(skip)]
    pub clearance: Option<Tlp>,
    /// The topic and value of attention items to clear. See [`ResponseDraft::clearing`].
    #[serde(skip)]
    pub cleared: Vec<(String, String)>,
    /// Acknowledgement of the alert.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub acknowledged: Patched<AcknowledgementDraft>,
    /// Whether and how the member is affected.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub assessment: Patched<Assessment>,
    /// Impact on the member.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub impact: Patched<Impact>,
    /// National advisories. Remove one by its URL.
    #[serde(skip_serializing_if = "SetPatch::is_keep")]
    #[schemars(with = "ListOrChange<Advisory, 0, ELEMENTS_MAX>")]
    pub advisories: SetPatch<Advisory>,
    /// Whether the member requests or offers assistance.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub assistance: Patched<Assistance>,
    /// Description of the assistance.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Option<Note>")]
    pub assistance_text: Patched<String>,
    /// The member's opinion of the alert.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    pub agreement: Patched<Agreement>,
    /// The member's current remark. Each new one is also appended to the comments.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Option<Note>")]
    pub note: Patched<String>,
    /// Point of contact: the record id of a roster contact, or a name.
    #[serde(skip_serializing_if = "Patched::is_keep")]
    #[schemars(with = "Option<Line>")]
    pub contact: Patched<String>,
    /// Sightings to add. Existing sightings are kept.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = SIGHTINGS_MAX))]
    pub sightings: Vec<Sighting>,
}

/// Acknowledgement of an alert, with an optional time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgementDraft {
    /// Person or desk that acknowledges the alert.
    #[schemars(with = "Line")]
    pub by: String,
    /// Time of the acknowledgement. Defaults to the current time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub at: Option<WallMs>,
}

/// A new comment. See [`Comment`] for the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of a comment")]
pub struct CommentDraft {
    /// If the member has a comment with this id, nothing is written. Derived from the content and time if `None`.
    pub id: Option<String>,
    pub by: String,
    pub to: Option<MemberCode>,
    pub text: String,
}

/// Maximum length in bytes of the key of an attention item.
const ATTENTION_KEY_BYTES_MAX: usize = 96;

impl ResponseDraft {
    /// Creates a draft that clears the attention items with these keys, each of the form `topic=value`.
    ///
    /// # Errors
    /// Returns an error unless there are 1 to [`ELEMENTS_MAX`] well-formed keys.
    pub fn clearing(keys: &[String]) -> Result<ResponseDraft, FieldError> {
        check::count("keys", keys.len(), ELEMENTS_MAX)?;
        let parse = |key: &String| {
            let is_plain = key.len() <= ATTENTION_KEY_BYTES_MAX
                && key.bytes().all(|byte| byte.is_ascii_graphic());
            let (topic, value) = key
                .split_once('=')
                .filter(|(topic, _)| is_plain && !topic.is_empty())?;
            Some((topic.to_owned(), value.to_owned()))
        };
        let cleared = keys
            .iter()
            .map(parse)
            .collect::<Option<std::collections::BTreeMap<_, _>>>()
            .filter(|all| !all.is_empty());

        let invalid = || {
            FieldError::new(
                "keys",
                "is empty or has a malformed key",
                "send the `key` of attention items",
            )
        };
        Ok(ResponseDraft {
            cleared: cleared.ok_or_else(invalid)?.into_iter().collect(),
            ..ResponseDraft::default()
        })
    }

    /// Returns the operations that append the comment, clear the attention items and record what an acknowledgement has
    /// made [`Known`], unless that has happened already.
    ///
    /// None counts as a response to the current version of the alert, so [`into_ops`](Self::into_ops) omits them.
    ///
    /// # Errors
    /// Returns an error if the addressee cannot read the alert, or `member` has reached [`COMMENTS_MAX`].
    pub fn desk_ops(
        &self,
        alert: &AlertView,
        member: MemberCode,
        now: WallMs,
    ) -> Result<Vec<Op>, FieldError> {
        let cleared = |topic: &str| alert.responses.get(&member)?.cleared.get(topic);
        let mut entries = self.cleared.clone();
        if self.acknowledged.as_new().is_some() {
            entries.push(Known::of(alert).to_cleared(Some(&alert.coverage())));
        }

        // Whoever has read the whole alert knows its times. Most alerts have none, and their responses stay short.
        let times = Times::of(alert);
        if entries.iter().any(|(topic, _)| topic == READ_TOPIC)
            && (times != Times::default() || cleared(TIMES_TOPIC).is_some())
        {
            entries.retain(|(topic, _)| topic != TIMES_TOPIC);
            entries.push(times.to_cleared());
        }

        let mut ops = Ops::default();
        for (topic, value) in &entries {
            if cleared(topic) != Some(value) {
                ops.element("cleared", topic.clone(), value);
            }
        }

        // Whoever has read the whole alert knows the current values, and no longer those that the member wrote earlier.
        let has_topic = |topic: &str| entries.iter().any(|(other, _)| other == topic);
        if has_topic(READ_TOPIC)
            && let Some(response) = alert.responses.get(&member)
        {
            for topic in response.cleared.keys() {
                if is_written_topic(topic) && !has_topic(topic) {
                    ops.remove("cleared", topic.clone());
                }
            }
        }

        // An acknowledgement covers the current content, so it replaces what was cleared earlier.
        if self.acknowledged.as_new().is_some() && cleared("changed").is_some() {
            ops.remove("cleared", "changed".to_owned());
        }

        // It also covers the status. Without that, a later edit would announce the same ending again.
        let status = alert.status.as_str();
        let is_status_notable =
            alert.status.is_terminal() || alert.cancel_disputed || cleared("ended").is_some();
        if self.acknowledged.as_new().is_some()
            && is_status_notable
            && cleared("ended").is_none_or(|known| known != status)
        {
            ops.element("cleared", "ended".to_owned(), &status.to_owned());
        }

        if let Some(comment) = self.new_comment(alert, member, now)? {
            ops.element("comments", comment.id.clone(), &comment);
        }

        ops.finish()
    }

    fn new_comment(
        &self,
        alert: &AlertView,
        member: MemberCode,
        now: WallMs,
    ) -> Result<Option<Comment>, FieldError> {
        let Some(CommentDraft { id, by, to, text }) = self.comment.clone() else {
            return Ok(None);
        };

        let own = alert.responses.get(&member);
        let comments = own.map_or(&[][..], |response| &response.comments);
        let is_same_note = self.note.as_new().is_some()
            && self.note.as_new() == own.and_then(|own| own.note.as_ref());

        // Comments cannot be removed, so they must leave room for the rest of the response.
        let bytes = comments
            .iter()
            .map(|comment| comment.json().get().len())
            .sum::<usize>();
        let is_full = comments.len() >= COMMENTS_MAX || bytes >= SECTION_BYTES_MAX / 2;
        let is_note_dropped = is_same_note || (self.note.as_new().is_some() && is_full);
        if is_note_dropped
            || comments
                .iter()
                .any(|comment| Some(&comment.id) == id.as_ref())
        {
            return Ok(None);
        }

        if let Some(to) = to.filter(|to| {
            alert
                .audience
                .as_ref()
                .is_some_and(|audience| !audience.contains(*to))
        }) {
            return Err(FieldError::new(
                "to",
                format!("is {to}, which cannot read this alert"),
                "address one of its readers",
            )
            .with_code(ErrorCode::NotReader));
        }

        if is_full {
            let problem = format!(
                "would exceed this member's limit of {COMMENTS_MAX} comments or 1 MiB on this alert"
            );
            return Err(
                FieldError::new("text", problem, "continue in a related alert")
                    .with_code(ErrorCode::RecordFull),
            );
        }

        let thread = alert
            .responses
            .values()
            .flat_map(|response| &response.comments);
        let last = thread.map(|comment| comment.number).max();
        let number = last.map_or(1, |last| last.saturating_add(1));
        let id = id.unwrap_or_else(|| {
            hex::encode(&Sha256::digest(format!("{number} {now} {by} {text}"))[..8])
        });
        Ok(Some(Comment {
            id,
            number,
            at: now,
            credential: self.credential.clone().filter(|name| *name != by),
            by,
            to,
            text,
        }))
    }

    /// Parses and validates a JSON response draft.
    ///
    /// # Errors
    /// Returns an error for the first field that is unknown or invalid.
    pub fn from_json(bytes: &[u8]) -> Result<ResponseDraft, FieldError> {
        let draft: ResponseDraft = json::parse(bytes, &[])?;
        draft.check()?;
        Ok(draft)
    }

    /// Validates the draft. [`from_json`](Self::from_json) does this automatically.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    pub fn check(&self) -> CheckResult {
        if let Some(acknowledged) = self.acknowledged.as_new() {
            check::line("by", &acknowledged.by).map_err(|error| error.within("acknowledged"))?;
        }
        if let Some(CommentDraft { by, text, .. }) = &self.comment {
            check::line("by", by)?;
            check::text("text", text, NOTE_BYTES_MAX)?;
        }
        if let Some(impact) = self.impact.as_new() {
            impact.check().map_err(|error| error.within("impact"))?;
        }

        if let Some(text) = self.assistance_text.as_new() {
            check::text("assistance_text", text, NOTE_BYTES_MAX)?;
        }
        if let Some(text) = self.note.as_new() {
            check::text("note", text, NOTE_BYTES_MAX)?;
        }
        if let Some(text) = self.contact.as_new() {
            check::line("contact", text)?;
        }

        check::each("advisories", self.advisories.added(), Element::check)?;
        check::each_up_to("sightings", &self.sightings, SIGHTINGS_MAX, Element::check)
    }

    /// Returns the operation that records which version of the alert this response refers to, if one is needed.
    ///
    /// The first response sets the version and each acknowledgement updates it. Other later edits leave it unchanged.
    #[must_use]
    pub fn responded_version_op(&self, alert: &AlertView, member: MemberCode) -> Option<Op> {
        let recorded = alert
            .responses
            .get(&member)
            .and_then(|response| response.answered.as_ref());
        let acknowledges = self.acknowledged.as_new().is_some();
        let answered = alert.coverage();

        if self.received_at.is_some()
            || recorded == Some(&answered)
            || (recorded.is_some() && !acknowledges)
        {
            return None;
        }

        Some(Op::Set {
            field: "answered".to_owned(),
            value: Value::Text(write_element(&answered)),
        })
    }

    /// Converts the draft to the operations of an edit of this member's response section.
    ///
    /// `view` is the existing response, if any. `now` is the default time of an acknowledgement.
    ///
    /// # Errors
    /// Returns an error if a set has duplicate elements, there are too many sightings, one of them replaces a report
    /// that was made with a higher clearance, or the draft does not fit in one change.
    pub fn into_ops(self, now: WallMs, view: Option<&ResponseView>) -> Result<Vec<Op>, FieldError> {
        let ResponseDraft {
            received_at,
            credential,
            clearance,
            acknowledged,
            assessment,
            impact,
            advisories,
            assistance,
            assistance_text,
            agreement,
            note,
            contact,
            sightings,
            comment: _,
            cleared: _,
        } = self;

        let mut ops = Ops::default();
        ops.time(
            "received_at",
            received_at.filter(|_| view.is_none_or(|view| view.received_at.is_none())),
        );

        ops.patched("acknowledged", acknowledged, |draft| {
            let acknowledged = Acknowledgement {
                credential: credential.filter(|name| *name != draft.by),
                by: draft.by,
                at: draft.at.unwrap_or(now),
            };
            Value::Text(write_element(&acknowledged))
        });
        ops.patched("assessment", assessment, enum_value);
        ops.patched("impact", impact, |impact| {
            Value::Text(write_element(&impact))
        });
        ops.patched_elements(
            "advisories",
            &advisories,
            view.map_or(&[], |view| &view.advisories),
        )?;

        ops.patched("assistance", assistance, enum_value);
        ops.patched("assistance_text", assistance_text, Value::Text);
        ops.patched("agreement", agreement, enum_value);
        ops.patched("note", note, Value::Text);
        ops.patched("contact", contact, Value::Text);

        let existing = view.map_or(&[][..], |view| &view.sightings);
        let new: Vec<Sighting> = sightings
            .into_iter()
            .filter(|sighting| !existing.iter().any(|known| sighting.repeats(known)))
            .collect();
        check::count("sightings", existing.len() + new.len(), SIGHTINGS_MAX)?;
        if let Some(clearance) = clearance {
            check_replaced_reports(&new, existing, clearance)?;
        }

        ops.elements("sightings", &new)?;
        ops.finish()
    }
}

/// Checks that `new` replaces no false-positive report that also covers alerts above `clearance`.
fn check_replaced_reports(
    new: &[Sighting],
    existing: &[Shared<Sighting>],
    clearance: Tlp,
) -> CheckResult {
    for report in existing {
        let Some(required) = report.clearance.filter(|required| *required > clearance) else {
            continue;
        };

        let replaces =
            |it: &Sighting| it.id == report.id || it.replaces.as_ref() == Some(&report.id);
        if new.iter().any(replaces) {
            return Err(FieldError::new(
                "sightings",
                format!(
                    "would replace the report {}, which covers alerts up to tlp {required}",
                    report.id
                ),
                format!("use a token created with --tlp {required}"),
            ));
        }
    }

    Ok(())
}
