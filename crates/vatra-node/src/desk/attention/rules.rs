//! The rules that derive attention items from the view of one alert. They read no clock and no store.
//!
//! The key of an item is `topic=value`. Clearing an item stores that value under the topic in the member's response, so the
//! item returns only when its value changes.

use std::cell::LazyCell;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use similar::{ChangeTag, TextDiff};
use vatra_api_types::{AttentionItem, AttentionKind, DiffSpan};
use vatra_formats::export::blocklist::Excess;
use vatra_model::observable::{Observable, defang};
use vatra_model::schema::enums::{AlertKind, AlertStatus, Assistance, Severity};
use vatra_model::view::{AlertView, ResponseView};
use vatra_model::{Class, MemberCode, WallMs};

use super::history::{History, Write};
use crate::config::AttentionConfig;

/// Maximum number of one member's open questions that are listed per alert. Earlier ones appear as these are cleared.
const QUESTIONS_MAX: usize = 5;
/// Maximum length of an item's text, in characters.
const TEXT_CHARS_MAX: usize = 2_000;
/// Number of characters that a diff keeps at each end of a long unchanged run.
const CONTEXT_CHARS: usize = 120;
/// Time after which a diff is approximated.
const DIFF_TIMEOUT: Duration = Duration::from_millis(50);

/// One alert, as seen from the desk of the member `own`.
pub(super) struct Rules<'a> {
    pub(super) alert: &'a AlertView,
    pub(super) own: MemberCode,
    /// The local time at which this node stored the alert.
    pub(super) received_at: WallMs,
    /// Most alerts are evaluated without their history.
    pub(super) history: LazyCell<History, &'a dyn Fn() -> History>,
}

/// Returns whether another member's alert is listed until it is acknowledged or cleared.
pub(super) fn is_announced(class: Class, kind: AlertKind) -> bool {
    class.is_urgent() || (kind == AlertKind::Request && class != Class::Bulk)
}

impl Rules<'_> {
    /// Returns the items about other members' changes to the alert.
    pub(super) fn changes(&self) -> Vec<AttentionItem> {
        let alert = self.alert;
        if alert.writers == [self.own] {
            return Vec::new();
        }

        let acknowledged = self.response().filter(|it| it.acknowledged.is_some());
        if alert.owner != self.own && acknowledged.is_none() && self.cleared("new").is_none() {
            return Vec::from_iter(self.new_alert());
        }

        let answered = acknowledged.and_then(|it| it.answered.as_ref());
        if answered.is_some_and(|it| it.version == alert.version_tag())
            && alert.end_reason.is_none()
        {
            return Vec::new();
        }

        let mut items = Vec::from_iter(self.status_change());
        if !alert.status.is_terminal() {
            items.extend(self.raised_severity(answered.map(|it| it.severity.as_str())));
            items.extend(self.changed_instruction(answered.map(|it| it.instruction.as_str())));
        }

        items
    }

    /// Returns the item that announces the alert as new, if alerts of its class and kind are announced.
    fn new_alert(&self) -> Option<AttentionItem> {
        let alert = self.alert;
        if !is_announced(alert.class, alert.kind) {
            return None;
        }

        let is_edited = alert.modified_at.to_ms() > alert.issued_at;
        let mut at = self.received_at;
        if is_edited
            && let Some(raised) = self.last_change(["severity", "class"], None)
            && raised.at > alert.issued_at
        {
            at = raised.at;
        }

        let key = format!(
            "new={}.{}.{}",
            alert.severity,
            alert.status,
            alert.instruction_tag()
        );
        Some(AttentionItem {
            at,
            text: alert.instruction.as_deref().map(truncated),
            ..self.item(AttentionKind::New, key, None)
        })
    }

    fn status_change(&self) -> Option<AttentionItem> {
        let alert = self.alert;
        let status = self.alert.status.as_str();
        let known = self
            .cleared_part("ended", 0)
            .or(self.cleared_part("new", 1))
            .unwrap_or("active");
        if !alert.status.is_terminal() {
            let is_reopened =
                known != "active" || (alert.cancel_disputed && self.cleared("ended").is_none());
            if !is_reopened {
                return None;
            }

            return Some(self.item(AttentionKind::Reopened, format!("ended={status}"), None));
        }

        let last = self
            .history
            .changes("status", None)
            .pop()
            .filter(|it| it.text.as_deref() == Some(status));
        let is_known = known == status || last.is_some_and(|it| it.member == self.own);
        if is_known {
            return None;
        }

        let item = self.item(AttentionKind::Ended, format!("ended={status}"), None);
        Some(AttentionItem {
            text: self.reason_for_ending(),
            ..item
        })
    }

    fn raised_severity(&self, acknowledged: Option<&str>) -> Option<AttentionItem> {
        let writes = self.history.changes("severity", None);
        let current = self.alert.severity;
        let (seen, seen_at) = self.last_seen(
            "severity",
            acknowledged.or(self.cleared_part("new", 0)),
            str::to_owned,
        );
        let earlier = match writes.iter().rev().nth(1) {
            Some(write) if self.is_unseen(&writes, seen_at) => {
                write.text.as_deref().and_then(Severity::find)
            }
            _ => None,
        };
        let previous = Severity::find(&seen)
            .into_iter()
            .chain(earlier)
            .find(|severity| *severity < current)?;

        let item = self.item_for(
            AttentionKind::SeverityRaised,
            format!("severity={current}"),
            writes.last()?,
        );
        Some(AttentionItem {
            previous_severity: Some(previous),
            ..item
        })
    }

    fn changed_instruction(&self, acknowledged: Option<&str>) -> Option<AttentionItem> {
        let writes = self.history.changes("instruction", None);
        let tag = self.alert.instruction_tag();
        let (seen, seen_at) = self.last_seen(
            "instruction",
            acknowledged.or(self.cleared_part("new", 2)),
            AlertView::tag_of,
        );
        let earlier = if seen != tag {
            writes
                .iter()
                .filter_map(|it| it.text.as_deref())
                .find(|text| AlertView::tag_of(text) == seen)
        } else if self.is_unseen(&writes, seen_at) {
            // The instruction was changed and then restored. Someone may have acted on the version in between.
            writes.iter().rev().nth(1)?.text.as_deref()
        } else {
            return None;
        };

        let current = self.alert.instruction.as_deref();
        Some(AttentionItem {
            text: current.map(truncated),
            diff: word_diff(earlier.unwrap_or_default(), current.unwrap_or_default()),
            ..self.item_for(
                AttentionKind::InstructionChanged,
                format!("instruction={tag}"),
                writes.last()?,
            )
        })
    }

    /// Returns the value of `field` that we last wrote, cleared or else `acknowledged`, and the order of that event.
    ///
    /// `tag` converts a written value to the form in which values are cleared.
    fn last_seen(
        &self,
        field: &str,
        acknowledged: Option<&str>,
        tag: impl Fn(&str) -> String,
    ) -> (String, usize) {
        let last = self.history.last_by(
            self.own,
            &[
                field,
                &format!("cleared:{field}"),
                "cleared:new",
                "acknowledged",
            ],
        );
        let value = match last.filter(|it| it.field == field) {
            Some(write) => write.text.as_deref().map(tag).unwrap_or_default(),
            None => self
                .cleared_part(field, 0)
                .or(acknowledged)
                .unwrap_or_default()
                .to_owned(),
        };
        (value, last.map_or(0, |it| it.order))
    }

    fn is_unseen(&self, writes: &[&Write], seen_at: usize) -> bool {
        // A write from a clock that is far ahead stays last in the history, so also compare its id.
        let is_cleared = |last: &Write| self.cleared_part(&last.field, 1) == Some(&last.id);
        writes.last().is_some_and(|last| {
            last.order > seen_at && last.member != self.own && !is_cleared(last)
        })
    }

    /// Returns the questions and assistance requests that other members address to us.
    pub(super) fn requests(&self) -> Vec<AttentionItem> {
        let mut items = Vec::new();
        for (&member, response) in self
            .alert
            .responses
            .iter()
            .filter(|(member, _)| **member != self.own)
        {
            // A request on one's own alert goes to all its readers.
            let is_for_us = self.alert.writers.contains(&self.own) || member == self.alert.owner;
            if is_for_us && response.assistance == Some(Assistance::Requested) {
                let last = self.last_change(["assistance", "assistance_text"], Some(member));
                let key = format!("assistance:{member}={}", last.map_or("", |it| &it.id));
                let at = last.map_or(response.modified_at, |it| it.at);
                let text = response.assistance_text.as_deref();
                if let Some(item) = self.open_item(AttentionKind::Assistance, key, member) {
                    items.push(AttentionItem {
                        at,
                        text: text.map(truncated),
                        ..item
                    });
                }
            }

            let mut questions = Vec::from_iter(
                response
                    .comments
                    .iter()
                    .filter(|comment| comment.to == Some(self.own)),
            );
            questions.sort_by_key(|comment| std::cmp::Reverse((comment.number, comment.at)));

            let open = questions.into_iter().filter_map(|comment| {
                // With the hash, a question returns to the list if a modified node replaces its text.
                let key = format!(
                    "question:{member}:{}={}",
                    comment.id,
                    hex::encode(&Sha256::digest(&comment.text)[..8])
                );
                let item = self.open_item(AttentionKind::Question, key, member)?;
                Some(AttentionItem {
                    at: comment.at,
                    text: Some(truncated(&comment.text)),
                    ..item
                })
            });
            items.extend(open.take(QUESTIONS_MAX));
        }

        items
    }

    /// Returns an item for each member that reports false positives in our active alert.
    pub(super) fn false_positives(&self) -> Vec<AttentionItem> {
        let alert = self.alert;
        if !alert.writers.contains(&self.own) || alert.status.is_terminal() {
            return Vec::new();
        }

        let mut items = Vec::new();
        for (&member, response) in &alert.responses {
            let ids = Vec::from_iter(response.false_positives().map(|report| report.id.as_str()));
            if member == self.own || ids.is_empty() {
                continue;
            }

            let key = format!(
                "false_positive:{member}={}",
                hex::encode(&Sha256::digest(ids.join(" "))[..8])
            );
            let Some(item) = self.open_item(AttentionKind::FalsePositive, key, member) else {
                continue;
            };

            let values = response.false_positives().flat_map(|report| &report.values);
            let values =
                Vec::from_iter(values.filter_map(|text| Some(defang(&Observable::detect(text)?))));
            items.push(AttentionItem {
                at: response.modified_at,
                text: (!values.is_empty()).then(|| truncated(&values.join(", "))),
                ..item
            });
        }
        items
    }

    /// Returns the item about a member whose newest alert with withheld values this is.
    pub(super) fn over_budget(&self, excess: &Excess) -> Option<AttentionItem> {
        let key = format!("over_budget={}", self.alert.version_tag());
        let item = self.open_item(AttentionKind::OverBudget, key, excess.member)?;
        Some(AttentionItem {
            text: Some(format!(
                "Values not blocked: {} (see excluded.json)",
                excess.values
            )),
            ..item
        })
    }

    /// Returns an item for each of `readers` that has not acknowledged our alert. It applies from its time `at`.
    pub(super) fn deadlines(
        &self,
        readers: &[MemberCode],
        config: AttentionConfig,
    ) -> Vec<AttentionItem> {
        let alert = self.alert;
        let is_awaited = alert.owner == self.own && alert.status == AlertStatus::Active;
        if !is_awaited {
            return Vec::new();
        }

        let Some(deadline_ms) = config.deadline_ms(alert.class) else {
            return Vec::new();
        };

        let item = |&member: &MemberCode| {
            if alert
                .responses
                .get(&member)
                .is_some_and(|it| it.acknowledged.is_some() && !it.outdated)
            {
                return None;
            }

            let since = self
                .last_change(["severity", "class"], None)
                .map_or(alert.issued_at, |it| it.at);
            let item = self.open_item(
                AttentionKind::Overdue,
                format!("overdue:{member}={}", alert.severity),
                member,
            )?;
            Some(AttentionItem {
                at: since.plus(deadline_ms),
                ..item
            })
        };
        readers.iter().filter_map(item).collect()
    }

    /// Returns those of `readers` that must be called if they are unreachable and lack this version, and the item for them.
    pub(super) fn calls(&self, readers: impl Iterator<Item = MemberCode>) -> Option<Calls> {
        let alert = self.alert;
        let version = self.alert.version_tag();
        let must_know = |member: &MemberCode| {
            let has_acknowledged = alert
                .responses
                .get(member)
                .is_some_and(|it| it.acknowledged.is_some());
            let is_told = self.cleared(&format!("undelivered:{member}")) == Some(&version);
            (alert.class.is_urgent() || has_acknowledged) && !is_told
        };
        let members = Vec::from_iter(readers.filter(must_know));
        let is_ours = alert.writers.contains(&self.own) && !members.is_empty();
        is_ours.then(|| Calls {
            members,
            template: self.item(AttentionKind::Undelivered, version, None),
        })
    }

    fn response(&self) -> Option<&ResponseView> {
        self.alert.responses.get(&self.own)
    }

    fn cleared(&self, topic: &str) -> Option<&str> {
        self.response()?.cleared.get(topic).map(String::as_str)
    }

    /// Returns one of the dot-separated parts of a cleared value. Those of `new` are the severity, status and instruction.
    fn cleared_part(&self, topic: &str, index: usize) -> Option<&str> {
        self.cleared(topic)?.split('.').nth(index)
    }

    fn last_change(&self, fields: [&str; 2], member: Option<MemberCode>) -> Option<&Write> {
        fields
            .into_iter()
            .filter_map(|field| self.history.changes(field, member).pop())
            .max_by_key(|it| it.order)
    }

    /// Returns an item about `write`, whose id completes the key.
    fn item_for(&self, kind: AttentionKind, key: String, write: &Write) -> AttentionItem {
        AttentionItem {
            at: write.at,
            ..self.item(kind, format!("{key}.{}", write.id), None)
        }
    }

    /// Returns the last timeline entry if it was written together with the ending.
    fn reason_for_ending(&self) -> Option<String> {
        let entry = self.alert.timeline.last()?;
        (entry.at.0.abs_diff(self.alert.modified_at.to_ms().0) < 60_000)
            .then(|| truncated(&entry.text))
    }

    /// Returns an item about `member`, unless its key has been cleared.
    fn open_item(
        &self,
        kind: AttentionKind,
        key: String,
        member: MemberCode,
    ) -> Option<AttentionItem> {
        let is_cleared = key
            .split_once('=')
            .is_some_and(|(topic, value)| self.cleared(topic) == Some(value));
        (!is_cleared).then(|| self.item(kind, key, Some(member)))
    }

    fn item(&self, kind: AttentionKind, key: String, member: Option<MemberCode>) -> AttentionItem {
        let alert = self.alert;
        AttentionItem {
            alert: alert.id,
            key,
            kind,
            at: alert.modified_at.to_ms(),
            code: alert.code.clone(),
            owner: alert.owner,
            class: alert.class,
            severity: alert.severity,
            status: alert.status,
            tlp: alert.tlp,
            sealed: alert.audience.is_some(),
            title: alert.title.clone(),
            member,
            text: None,
            previous_severity: None,
            diff: Vec::new(),
            phone: None,
        }
    }
}

/// The members to call about the current version of an alert.
pub(super) struct Calls {
    pub(super) members: Vec<MemberCode>,
    /// An item whose key is the version tag.
    template: AttentionItem,
}

impl Calls {
    pub(super) fn item(&self, member: MemberCode) -> AttentionItem {
        let key = format!("undelivered:{member}={}", self.template.key);
        AttentionItem {
            key,
            member: Some(member),
            ..self.template.clone()
        }
    }
}

fn truncated(text: &str) -> String {
    text.char_indices()
        .nth(TEXT_CHARS_MAX)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

fn word_diff(old: &str, new: &str) -> Vec<DiffSpan> {
    let diff = TextDiff::configure()
        .timeout(DIFF_TIMEOUT)
        .diff_words(old, new);
    let mut spans = Vec::new();
    let mut same = String::new();
    let mut removed = String::new();
    let mut added = String::new();
    let mut flush = |same: &mut String, removed: &mut String, added: &mut String| {
        let runs = [DiffSpan::Removed, DiffSpan::Added, DiffSpan::Same].into_iter();
        let texts = [
            std::mem::take(removed),
            std::mem::take(added),
            elided(std::mem::take(same)),
        ];
        spans.extend(
            runs.zip(texts)
                .filter(|(_, text)| !text.is_empty())
                .map(|(run, text)| run(text)),
        );
    };

    for change in diff.iter_all_changes() {
        if change.tag() == ChangeTag::Equal {
            same.push_str(change.value());
            continue;
        }

        // Join changes that only a space separates, so that a rewritten phrase reads as one replacement.
        if same == " " && !(removed.is_empty() && added.is_empty()) {
            removed.push(' ');
            added.push(' ');
            same.clear();
        } else if !same.is_empty() {
            flush(&mut same, &mut removed, &mut added);
        }

        if change.tag() == ChangeTag::Delete {
            removed.push_str(change.value());
        } else {
            added.push_str(change.value());
        }
    }

    flush(&mut same, &mut removed, &mut added);
    spans
}

fn elided(text: String) -> String {
    match (
        text.char_indices().nth(CONTEXT_CHARS),
        text.char_indices().nth_back(CONTEXT_CHARS),
    ) {
        (Some((head, _)), Some((tail, _))) if head < tail => {
            format!("{} … {}", &text[..head], &text[tail..])
        }
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rewritten_phrase_is_one_replacement() {
        let spans = word_diff(
            "Keep the link open today.",
            "Keep the breaker closed today.",
        );
        let expected = [
            DiffSpan::Same("Keep the ".into()),
            DiffSpan::Removed("link open".into()),
            DiffSpan::Added("breaker closed".into()),
            DiffSpan::Same(" today.".into()),
        ];
        assert_eq!(spans, expected);
    }

    proptest! {
        #[test]
        fn diff_contains_both_versions(old in "[abї \n]{0,100}", new in "[abї \n]{0,100}") {
            let mut before = String::new();
            let mut after = String::new();
            for span in word_diff(&old, &new) {
                match span {
                    DiffSpan::Same(text) => {
                        before += &text;
                        after += &text;
                    }
                    DiffSpan::Removed(text) => before += &text,
                    DiffSpan::Added(text) => after += &text,
                }
            }

            prop_assert_eq!(before, old);
            prop_assert_eq!(after, new);
        }
    }
}
