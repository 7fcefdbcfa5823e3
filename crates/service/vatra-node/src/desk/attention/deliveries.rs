//! What other members must be told by telephone if it does not reach them.

use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_projection::views::RecordEntry;
use vatra_protocol::{MemberCode, WallMs};
use vatra_schema::enums::Assistance;
use vatra_schema::view::AttentionLevel;

use super::deadlines::Reader;
use super::history::Write;
use super::knowledge::PAUSE_PREFIX;
use super::requests::has_ended_since;
use super::subject::Subject;

/// Something of ours that the member `to` must receive, and the item that is listed while it has not.
pub(super) struct Delivery {
    pub(super) to: MemberCode,
    pub(super) item: AttentionItem,
    /// The entries that our request needs, or `None` for the current version of the alert.
    pub(super) request: Option<Vec<RecordEntry>>,
    /// Whether a version from before the admission of `to` need not reach it.
    pub(super) is_to_newcomer: bool,
}

/// Returns what those of `readers` must be called about if it does not reach them: the current version of our
/// alert, and our latest request to each.
pub(super) fn awaited(subject: &Subject<'_>, readers: &[Reader<'_>]) -> Vec<Delivery> {
    let alert = subject.alert;
    let mut deliveries = Vec::new();
    for reader in readers {
        let to = reader.member;
        let before_admission = reader.excusing_join(alert).map(|it| &it.before_admission);
        let is_too_early = |write: &Write| before_admission.is_some_and(|it| write.is_within(it));

        let must_know = alert.writers.contains(&subject.own)
            && (reader.has_acknowledged(alert)
                || alert.attention_level() > AttentionLevel::None
                || subject.has_urgent_orders());
        if must_know
            && let Some(item) = subject.open_item(
                AttentionKind::Undelivered,
                format!(
                    "undelivered:{to}={}.{}",
                    subject.alert.content_key(),
                    alert.status
                ),
                to,
            )
        {
            deliveries.push(Delivery {
                to,
                item,
                request: None,
                is_to_newcomer: before_admission.is_some(),
            });
        }

        if let Some(write) = last_request_to(subject, to)
            && !is_too_early(write)
            && !has_ended_since(subject, Some(write))
            && let Some(item) = subject.open_item(
                AttentionKind::Undelivered,
                format!("request:{to}={}", write.id),
                to,
            )
        {
            deliveries.push(Delivery {
                to,
                item: AttentionItem {
                    at: write.at,
                    fields: vec!["request".to_owned()],
                    ..item
                },
                request: Some(subject.history.entries_up_to(write)),
                is_to_newcomer: before_admission.is_some(),
            });
        }
    }

    deliveries
}

/// Returns the time at which the desk paused the pages of the urgent call `item`, if it has.
pub(super) fn paused_at(subject: &Subject<'_>, item: &AttentionItem) -> Option<WallMs> {
    if !item.urgent
        || !subject
            .knowledge
            .is_cleared(&format!("{PAUSE_PREFIX}{}", item.key))
    {
        return None;
    }

    let field = format!("cleared:{PAUSE_PREFIX}{}", item.topic());
    Some(subject.history.last_by(subject.own, &[&field])?.at)
}

fn last_request_to<'a>(subject: &'a Subject<'_>, member: MemberCode) -> Option<&'a Write> {
    let response = subject.knowledge.response?;
    let questions = response
        .comments
        .iter()
        .filter(|comment| comment.to == Some(member));
    let mut fields = Vec::from_iter(questions.map(|comment| format!("comments:{}", comment.id)));
    if response.assistance == Some(Assistance::Requested)
        && (subject.alert.writers.contains(&member) || subject.alert.owner == subject.own)
    {
        fields.push("assistance".to_owned());
    }
    if fields.is_empty() {
        return None;
    }

    subject.history.last_by(
        subject.own,
        &Vec::from_iter(fields.iter().map(String::as_str)),
    )
}
