//! The item about an onset or an expiry that differs from what we know. It wakes nobody.

use vatra_api_types::{AttentionItem, AttentionKind, DiffSpan};
use vatra_protocol::WallMs;
use vatra_schema::brief::Times;

use super::history::History;
use super::subject::Subject;

/// Adds the times that are news to the item about other `changes`, or else returns an item for them.
///
/// They stay out of the key of `changes`, because another key would repeat its page.
pub(super) fn with_times(
    subject: &Subject<'_>,
    changes: Option<AttentionItem>,
) -> Option<AttentionItem> {
    let Some(times) = item(subject) else {
        return changes;
    };
    let Some(mut changes) = changes else {
        return Some(times);
    };

    for field in times.fields {
        if !changes.fields.contains(&field) {
            changes.fields.push(field);
        }
    }
    Some(changes)
}

fn item(subject: &Subject<'_>) -> Option<AttentionItem> {
    let alert = subject.alert;
    let told = subject
        .knowledge
        .times
        .or_else(|| times_when_read(subject))?;
    let current = Times::of(alert);

    // Most alerts keep their times, so their history need not be read.
    if current.to_cleared() == told.to_cleared() || !Times::matter_for(alert) {
        return None;
    }
    let news = current.news(
        told,
        alert.modified_at.to_ms(),
        last_lapse(&subject.history),
    );
    if news.is_empty() {
        return None;
    }

    // With the exact times in the key, each reissue would be a new item.
    let (topic, value) = current.in_steps_from(told, &news).to_cleared();
    let mut item = subject.item(AttentionKind::Rescheduled, format!("{topic}={value}"), None);
    item.fields = news.iter().map(|it| it.field().to_owned()).collect();
    item.diff = vec![
        DiffSpan::Removed(period(told)),
        DiffSpan::Added(period(current)),
    ];
    Some(item)
}

/// Returns the times that the alert had when we last read it, or that we have written since.
///
/// A response records no times for an alert that has none, and version 0.4.0 has not recorded any.
fn times_when_read(subject: &Subject<'_>) -> Option<Times> {
    let Subject {
        alert,
        knowledge,
        history,
        ..
    } = subject;

    // Most alerts have no times, or have not been edited since, so their history need not be read.
    let is_unedited = knowledge
        .version
        .as_ref()
        .is_some_and(|it| it.version == alert.version_tag());
    if knowledge.state.is_none() || is_unedited || Times::of(alert) == Times::default() {
        return None;
    }

    let read = history.last_by(subject.own, &["acknowledged", "cleared:read"])?;
    let time_of = |field| {
        let mut writes = history.changes(field, None).into_iter();
        let known = writes.rfind(|write| write.order <= read.order || !subject.is_news(write))?;
        known.text.as_deref()?.parse().ok().map(WallMs)
    };
    Some(Times {
        onset: time_of("onset"),
        expires: time_of("expires"),
    })
}

/// Returns the last expiry that had passed before it was changed.
fn last_lapse(history: &History) -> Option<WallMs> {
    let writes = history.changes("expires", None);
    writes.windows(2).rev().find_map(|pair| {
        let expired_at = WallMs(pair[0].text.as_deref()?.parse().ok()?);
        (expired_at <= pair[1].at).then_some(expired_at)
    })
}

/// Formats `times` without words, because a diff is not translated.
fn period(times: Times) -> String {
    let [onset, expires] = [times.onset, times.expires]
        .map(|time| time.map_or("…".to_owned(), |at| format!("{at:.16}").replace('T', " ")));
    format!("{onset} – {expires} UTC")
}
