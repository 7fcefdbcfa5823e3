//! Notices from imports to the desk, about an alert that no longer matches its source, or drafts at another node.
//!
//! A notice is a [note](super::notes) with an attention item. It therefore reaches every node of the member, appears in
//! the handover, and is erased with the alert that it concerns.

use vatra_api_types::{AttentionItem, AttentionKind, ServiceError};
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::enums::Tlp;
use vatra_schema::view::AlertView;

use super::Desk;
use super::notes::ClearedTopics;
use crate::read::{RecordReader, VisibleRecords};
use crate::records::Notice;

/// Time for which a notice that is neither urgent nor lasting is listed: seven days.
const LISTED_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum number of notices that are listed. Others appear as these are closed.
const NOTICES_MAX: usize = 10;
/// The number in the key of an item. A notice has only one cause, so a clearing holds whatever the clocks say.
const CAUSE: u64 = 1;

/// What decides whether a stored notice is listed.
#[derive(Clone, Copy)]
pub(super) struct StoredNotice {
    id: RecordId,
    at: WallMs,
    alert: Option<RecordId>,
    is_urgent: bool,
    is_lasting: bool,
}

impl StoredNotice {
    /// Returns `None` if `note` is no notice.
    pub(super) fn of(note: &AlertView) -> Option<StoredNotice> {
        let has = |kind| note.classification.iter().any(|code| code == kind);
        (has(Notice::LISTED) || has(Notice::URGENT)).then(|| StoredNotice {
            id: note.id,
            at: note.issued_at,
            alert: note.noted_alert(),
            is_urgent: has(Notice::URGENT),
            is_lasting: has(Notice::URGENT) || has(Notice::LASTING),
        })
    }

    fn topic(&self) -> String {
        format!("source_notice:{}", self.id)
    }
}

impl Desk {
    /// Returns the items of the open `notices` that the caller sees, urgent ones first.
    pub(super) fn notice_items(
        &self,
        records: &VisibleRecords<'_>,
        mut notices: Vec<StoredNotice>,
        cleared: &ClearedTopics,
        now: WallMs,
    ) -> Vec<AttentionItem> {
        notices.retain(|notice| {
            (notice.is_lasting || now < notice.at.plus(LISTED_MS))
                && !cleared.contains_key(&notice.topic())
                && notice.alert.is_none_or(|id| records.row(id).is_some())
        });
        notices.sort_by_key(|notice| (!notice.is_urgent, notice.at, notice.id));

        let items = notices.iter().filter_map(|notice| {
            let note = records.alert(notice.id).ok()??;
            let key = format!("{}={CAUSE}", notice.topic());

            // A sibling with a faster clock may have written it.
            let at = notice.at.min(now);
            let mut item = AttentionItem::new(AttentionKind::SourceNotice, key, note.owner, at);
            item.set_urgent(notice.is_urgent);
            item.code.clone_from(&self.context.name);
            item.text = note.body;
            item.tlp = item.tlp.max(note.tlp);
            item.sealed = note.tlp > Tlp::Green;
            Some(item)
        });
        items.take(NOTICES_MAX).collect()
    }
}

impl RecordReader {
    /// Returns the classifications of each notice that `member` has written `since` then. The read is not audited.
    pub(crate) async fn notice_tags(
        &self,
        member: MemberCode,
        since: WallMs,
    ) -> Result<Vec<Vec<String>>, ServiceError> {
        self.read_unaudited(move |records| {
            let mut notes = Vec::new();
            records.unchecked_scan(|row| {
                if row.summary.is_note() && row.summary.owner == member && row.latest_at >= since {
                    notes.push(row.record);
                }
            });

            let mut tags = Vec::new();
            for id in notes {
                if let Some(note) = records.alert(id)?
                    && StoredNotice::of(&note).is_some_and(|notice| notice.at >= since)
                {
                    tags.push(note.classification);
                }
            }

            Ok(tags)
        })
        .await
    }
}
