//! The content of an attention event, within the clearance of its sink.

use serde_json::json;
use sha2::{Digest as _, Sha256};
use vatra_api_types::AttentionItem;
use vatra_model::schema::enums::Tlp;
use vatra_model::{RecordId, WallMs};
use vatra_stream::Origin;

use super::recipients::Recipient;
use super::schedule::{Action, Notice};
use crate::SinkConfig;
use crate::defang::defang;
use crate::message::Envelope;

/// Maximum length of a message in characters. It fits PagerDuty's 1,024 characters, and ntfy's 4,096 bytes in any script.
const MESSAGE_CHARS_MAX: usize = 900;

pub(super) struct Composer {
    pub(super) config: SinkConfig,
    pub(super) origin: Origin,
}

impl Composer {
    pub(super) fn compose(&self, notice: &Notice, recipient: &Recipient, now: WallMs) -> Envelope {
        let item = notice.item.as_ref().and_then(|item| self.sendable(item));
        let headline = self.headline(notice);

        let mut lines = vec![headline.clone()];
        if let Some(item) = &item {
            lines.push(item.title.clone());

            // A reader who has just woken up needs the current orders, and not a diff. They are quoted, so that they cannot
            // imitate another page.
            let text = if item.diff.is_empty() {
                item.detail()
            } else {
                item.text.clone().unwrap_or_default()
            };
            lines.extend(text.lines().map(|line| format!("> {line}")));
        }
        lines.retain(|line| !line.is_empty());

        let mut message = defang(&lines.join("\n"));
        if let Some((end, _)) = message.char_indices().nth(MESSAGE_CHARS_MAX) {
            message.replace_range(end.., "…");
        }

        let Notice {
            page,
            level,
            version,
            opened_at,
            ..
        } = notice;
        let action = notice.action.as_str();
        let name = recipient.person.as_ref().map(|person| &person.name);
        let id = Sha256::digest(
            json!([
                page,
                opened_at,
                action,
                level,
                version,
                recipient.address,
                name
            ])
            .to_string(),
        );
        let realm = if notice.reference.starts_with("EXERCISE") {
            "exercise."
        } else {
            ""
        };
        let label = item.as_ref().map_or(Tlp::Green, |item| item.tlp);

        let event = json!({
            "specversion": "1.0",
            "id": hex::encode(&id[..16]),
            "type": format!("vatra.{realm}attention.{action}"),
            "source": self.origin.to_string(),
            "subject": page,
            "time": now,
            "recordedtime": now,
            "datacontenttype": "application/json",
            "dataclassification": label_text(label),
            "data": {
                "action": action,
                "headline": headline,
                "message": message,
                "urgent": notice.action == Action::Test || notice.item.as_ref().is_some_and(|item| item.urgent),
                "level": level,
                "others": notice.others,
                "item": item,
                "duty": recipient.duty,
                "person": recipient.person,
                "address": recipient.address,
            },
        });
        Envelope { event }
    }

    /// Returns the alert of which the event for `notice` has any content.
    pub(super) fn disclosed(&self, notice: &Notice) -> Option<(RecordId, Tlp)> {
        let item = self.sendable(notice.item.as_ref()?)?;
        Some((item.alert?, item.tlp))
    }

    /// Returns one line in ASCII without any text of the alert. Label, severity and reference come first, because a
    /// gateway can cut a Cyrillic message after 70 characters.
    fn headline(&self, notice: &Notice) -> String {
        let reference = &notice.reference;
        let mut headline = match &notice.item {
            None if notice.action == Action::Test => {
                return "TLP:GREEN TEST Test page from Vatra. No action is needed.".to_owned();
            }
            None => return format!("TLP:GREEN CLOSED {reference} No longer waits for a reaction"),
            Some(item) if item.alert.is_none() => format!(
                "{} SITE {reference} {}",
                label_text(item.tlp),
                item.headline()
            ),
            Some(item) if item.tlp > self.config.tlp => format!(
                "{} URGENT {reference} Open the console",
                label_text(item.tlp)
            ),
            Some(item) => format!(
                "{} {} {reference} {}: {}",
                label_text(item.tlp),
                item.severity.as_str().to_uppercase(),
                item.owner,
                item.headline()
            ),
        };

        if notice.others > 0 {
            headline += &format!(" (and at least {} more)", notice.others);
        }
        if notice.action == Action::Escalated {
            headline += " - nobody has reacted";
        }

        headline
    }

    /// Returns as much of `item` as the sink may receive.
    fn sendable(&self, item: &AttentionItem) -> Option<AttentionItem> {
        if item.tlp > self.config.tlp {
            return None;
        }
        if self.config.whole || !item.sealed {
            return Some(item.clone());
        }

        // The key has a hash of the content.
        Some(AttentionItem {
            key: item.topic().to_owned(),
            title: String::new(),
            text: None,
            diff: Vec::new(),
            ..item.clone()
        })
    }
}

fn label_text(tlp: Tlp) -> String {
    format!("TLP:{}", tlp.as_str().to_uppercase())
}
