//! The attention items that concern this site and not an alert.

use std::collections::BTreeMap;

use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_model::WallMs;
use vatra_model::view::ContactView;
use vatra_sinks::PagerReport;

use super::Situation;
use crate::desk::Desk;
use crate::desk::roster::MemberRoster;

/// Time for which a node may reach no other member without an item. A restart of the only peer takes less.
const ISOLATION_GRACE_MS: u64 = 30_000;
/// Time after which a cleared item about a gap in the roster returns, so that the next shift sees it: 12 hours.
const UNCOVERED_REMINDER_MS: u64 = 12 * 3_600_000;

impl Desk {
    /// Returns the items whose topics have not been `cleared` since their cause began.
    ///
    /// The nodes of a member notice a cause at different times, so the topic identifies an item, and not the whole key.
    pub(super) fn site_items(
        &self,
        situation: &Situation,
        contacts: &[ContactView],
        cleared: &BTreeMap<String, WallMs>,
        now: WallMs,
    ) -> Vec<AttentionItem> {
        let own = self.context.member;
        let open = |kind, topic: &str, since: WallMs| {
            if cleared.get(topic).is_some_and(|at| *at >= since) {
                return None;
            }

            Some(AttentionItem {
                code: self.context.name.clone(),
                urgent: true,
                ..AttentionItem::new(kind, format!("{topic}="), own, since)
            })
        };

        let mut items = Vec::new();
        if let Some(since) = situation.isolated_since
            && let Some(item) = open(AttentionKind::Isolated, "isolated", since)
        {
            items.push(AttentionItem {
                at: since.plus(ISOLATION_GRACE_MS),
                ..item
            });
        }

        let reminded = WallMs(now.0.saturating_sub(UNCOVERED_REMINDER_MS));
        if let Some(gap) = MemberRoster::new(own, contacts.iter()).first_gap(now)
            && let Some(item) = open(AttentionKind::Uncovered, "uncovered", reminded)
        {
            // Whole minutes keep the item the same from one request to the next.
            items.push(AttentionItem {
                at: WallMs(gap.from.0 / 60_000 * 60_000),
                urgent: false,
                ..item
            });
        }

        self.context.site().read(|state| {
            for (name, sink) in &state.subscriptions {
                if let Ok(PagerReport {
                    failing: Some(failure),
                    ..
                }) = serde_json::from_str(&sink.report)
                    && let Some(item) = open(
                        AttentionKind::PageFailed,
                        &format!("page_failed:{name}"),
                        failure.since,
                    )
                {
                    items.push(AttentionItem {
                        title: name.clone(),
                        text: Some(failure.reason),
                        ..item
                    });
                }
            }
        });

        items
    }
}
