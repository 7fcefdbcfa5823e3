//! The attention items that concern this site and not an alert.

use std::collections::BTreeMap;

use vatra_api_types::{AttentionItem, AttentionKind, Finding, IssueSeverity};
use vatra_model::WallMs;
use vatra_model::view::ContactView;

use crate::desk::Desk;
use crate::desk::roster::MemberRoster;
use crate::health::{ISOLATED_AFTER_MS, prevents_storing};

/// Time for which a node may fail to store without an item. A sibling takes over its pagers in less.
const NODE_FAILURE_GRACE_MS: u64 = 10_000;
/// Time after which a cleared item about a gap in the roster returns, so that the next shift sees it: 12 hours.
const UNCOVERED_REMINDER_MS: u64 = 12 * 3_600_000;

impl Desk {
    /// Returns the items whose topics have not been `cleared` since their cause began, including those that are not due.
    ///
    /// The nodes of a member notice a cause at different times, so the topic identifies an item, and not the whole key.
    pub(super) fn site_items(
        &self,
        contacts: &[ContactView],
        cleared: &BTreeMap<String, WallMs>,
        now: WallMs,
    ) -> Vec<AttentionItem> {
        let is_open =
            |item: &AttentionItem, since| cleared.get(item.topic()).is_none_or(|at| *at < since);

        let mut items = Vec::new();
        let findings = self.context.health().findings();
        let storage_failure = findings.iter().find(|finding| prevents_storing(finding));
        for finding in findings.iter() {
            let since = finding.since.unwrap_or(now);
            let is_storage_failure = storage_failure == Some(finding);
            if let Some(item) = self.item_of(finding, is_storage_failure, since)
                && is_open(&item, since)
            {
                items.push(item);
            }
        }

        if let Some(gap) = MemberRoster::new(self.context.member, contacts.iter()).first_gap(now) {
            // Whole minutes keep the item the same from one request to the next.
            let at = WallMs(gap.from.0 / 60_000 * 60_000);
            let item = AttentionItem {
                urgent: false,
                ..self.site_item(AttentionKind::Uncovered, "uncovered", at)
            };

            if is_open(&item, WallMs(now.0.saturating_sub(UNCOVERED_REMINDER_MS))) {
                items.push(item);
            }
        }

        items
    }

    /// Returns the item for a finding that the desk must know about.
    fn item_of(
        &self,
        finding: &Finding,
        is_storage_failure: bool,
        since: WallMs,
    ) -> Option<AttentionItem> {
        let name = finding.subject.clone().unwrap_or_default();
        let item = match &*finding.code {
            "isolated" => {
                let at = since.plus(ISOLATED_AFTER_MS);
                return Some(self.site_item(AttentionKind::Isolated, "isolated", at));
            }
            "pager-stopped" => self.site_item(
                AttentionKind::PageFailed,
                &format!("page_failed:{name}"),
                since,
            ),
            "feed-stopped" => AttentionItem {
                urgent: finding.severity == IssueSeverity::Critical,
                ..self.site_item(
                    AttentionKind::FeedFailed,
                    &format!("feed_failed:{name}"),
                    since,
                )
            },
            _ if is_storage_failure => {
                let topic = format!("node_failed:{}", self.context.name);
                self.site_item(
                    AttentionKind::NodeFailed,
                    &topic,
                    since.plus(NODE_FAILURE_GRACE_MS),
                )
            }
            _ => return None,
        };

        Some(AttentionItem {
            title: name,
            text: Some(finding.message.clone()),
            ..item
        })
    }

    fn site_item(&self, kind: AttentionKind, topic: &str, at: WallMs) -> AttentionItem {
        AttentionItem {
            code: self.context.name.clone(),
            urgent: true,
            ..AttentionItem::new(kind, format!("{topic}="), self.context.member, at)
        }
    }
}
