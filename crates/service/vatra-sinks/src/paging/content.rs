//! The content of an attention event, within the clearance of its sink.

use serde_json::json;
use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_protocol::text::truncate;
use vatra_protocol::{RecordId, Sha256, WallMs};
use vatra_schema::brief::{AREAS_PREFIX, marking};
use vatra_schema::enums::Tlp;
use vatra_stream::Origin;

use super::closing::{Closing, Outcome};
use super::notice::{Action, Notice};
use super::recipients::Recipient;
use crate::SinkConfig;
use crate::foreign_text::{QUOTE, page_lines};
use crate::message::Envelope;

/// Maximum length of a message in characters. It fits PagerDuty's 1,024 characters, and ntfy's 4,096 bytes in any script.
const MESSAGE_CHARS_MAX: usize = 900;
/// Length in characters below which the line with the areas is not shortened to make room for the instruction.
const AREAS_CHARS_MIN: usize = 70;
/// Start of the line with the title. Without one, a title could read like the headline of another page.
const TITLE_PREFIX: &str = "Title: ";
/// Maximum number of different reasons that the closing of a shared page gives.
const REASONS_MAX: usize = 3;

pub(super) struct Composer {
    pub(super) config: SinkConfig,
    pub(super) origin: Origin,
    /// The address of the console, without a fragment.
    pub(super) console_url: String,
}

impl Composer {
    pub(super) fn compose(&self, notice: &Notice, recipient: &Recipient, now: WallMs) -> Envelope {
        let item = notice.item.as_ref().and_then(|item| self.sendable(item));
        let headline = self.headline(notice, item.as_ref());

        let mut lines = vec![page_lines("", &headline)];
        match &item {
            Some(item) => add_content(&mut lines, item, now),
            None => lines.extend(
                self.acknowledger(notice)
                    .map(|(_, by)| page_lines("> by ", by)),
            ),
        }
        let message = truncate(&lines.join("\n"), MESSAGE_CHARS_MAX);

        let Notice {
            page,
            level,
            version,
            opened_at,
            ..
        } = notice;
        let action = notice.action.as_str();

        let name = recipient.person.as_deref();
        let person = name.map(|name| json!({"name": name}));

        // One event can replace several keys.
        let subject = match notice.action {
            Action::Replaced => format!("replaced {}", notice.notification),
            _ => page.clone(),
        };
        let id = Sha256::digest(
            json!([
                subject,
                opened_at,
                action,
                level,
                version,
                recipient.address,
                name
            ])
            .to_string(),
        );
        let realm = if notice.is_exercise { "exercise." } else { "" };
        let label = item
            .as_ref()
            .map_or(self.closing_label(notice), |item| item.tlp);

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
                "link": self.link(item.as_ref()),
                "urgent": notice.is_urgent(),
                "notification": notice.notification,
                "level": level,
                "others": notice.others,
                "item": item,
                "duty": recipient.officer.duty,
                "person": person,
                "address": recipient.address,
            },
        });
        Envelope::new(event)
    }

    /// Returns the address at which to act on `item`. The board lists the items that have no page of their own.
    fn link(&self, item: Option<&AttentionItem>) -> String {
        let console = &self.console_url;
        match item
            .filter(|item| item.has_content())
            .and_then(|item| item.alert)
        {
            Some(alert) => format!("{console}#/alert/{alert}"),
            None => format!("{console}#/board"),
        }
    }

    /// Returns the alert of which the event for `notice` has any content.
    pub(super) fn disclosed(&self, notice: &Notice) -> Option<(RecordId, Tlp)> {
        let Some(item) = &notice.item else {
            let named = self.acknowledger(notice).map(|(closing, _)| closing);
            let closing = named.or(self.sendable_closings(notice).next())?;
            return Some((closing.alert?, closing.tlp));
        };

        let item = self.sendable(item)?;
        Some((item.alert?, item.tlp))
    }

    /// Returns the reasons for a closing that the sink may receive.
    fn sendable_closings<'n>(&self, notice: &'n Notice) -> impl Iterator<Item = &'n Closing> {
        // A withdrawal has a fixed text. An item that has moved to another page has no outcome yet.
        let applies = |closing: &Closing| {
            !notice.is_withdrawal && (!notice.is_continued || closing.outcome.is_reaction())
        };

        let clearance = self.config.tlp;
        notice
            .closings
            .iter()
            .filter(move |closing| closing.tlp <= clearance && applies(closing))
    }

    fn closing_label(&self, notice: &Notice) -> Tlp {
        let labels = self.sendable_closings(notice).map(|closing| closing.tlp);
        labels.fold(Tlp::Green, Tlp::max)
    }

    /// Returns the first acknowledgement whose author the sink may know, and that name.
    fn acknowledger<'n>(&self, notice: &'n Notice) -> Option<(&'n Closing, &'n str)> {
        for closing in self.sendable_closings(notice) {
            if let Outcome::Acknowledged { by } = &closing.outcome
                && notice.may_name_people
                && (self.config.whole || !closing.is_sealed)
            {
                return Some((closing, by));
            }
        }

        None
    }

    fn closing_headline(&self, notice: &Notice) -> String {
        let mut reasons = Vec::new();
        for closing in self.sendable_closings(notice) {
            let reason = closing.outcome.to_string();
            if reasons.len() < REASONS_MAX && !reasons.contains(&reason) {
                reasons.push(reason);
            }
        }

        let state = if notice.is_withdrawal {
            reasons.push(Outcome::Removed.to_string());
            "WITHDRAWN"
        } else if notice.is_continued {
            reasons.insert(0, "Another page waits for a reaction".to_owned());
            "STILL OPEN"
        } else {
            "CLOSED"
        };
        if reasons.is_empty() {
            reasons.push("No longer waits for a reaction".to_owned());
        }

        let label = label_text(self.closing_label(notice));
        format!(
            "{label} {state} {} {}",
            notice.reference,
            reasons.join("; ")
        )
    }

    /// Returns one line in ASCII without any text of the alert. Label, severity and reference come first, because a
    /// gateway can cut a Cyrillic message after 70 characters.
    ///
    /// Restrictions are taken from the `sendable` part of the item, so they appear only together with its content.
    fn headline(&self, notice: &Notice, sendable: Option<&AttentionItem>) -> String {
        let reference = &notice.reference;
        let mut headline = match &notice.item {
            None if notice.action == Action::Test => {
                return "TLP:GREEN TEST Test page from Vatra. No action is needed.".to_owned();
            }
            None if notice.action == Action::Replaced => {
                return format!("TLP:GREEN REPLACED {reference} A newer notification applies");
            }
            None => return self.closing_headline(notice),
            Some(item) if item.alert.is_none() => format!(
                "{} SITE {reference} {}",
                label_text(item.tlp),
                item.headline()
            ),
            Some(item) => match sendable {
                Some(item) => content_headline(item, notice),
                None => format!(
                    "{} URGENT {reference} Open the console",
                    label_text(item.tlp)
                ),
            },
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

        // These only add references to the text, so they need no audit.
        let mut item = item.clone();
        item.calls.retain(|call| call.tlp <= self.config.tlp);
        for call in &mut item.calls {
            call.title.clear();
            call.areas = None;
            call.key.clear();
            call.handling.clear();
        }
        if self.config.whole || !item.sealed {
            return Some(item);
        }

        // That a restriction or a time has changed would show that it exists. The key has a hash of the content.
        item.fields
            .retain(|field| field != "handling" && field != "onset");
        Some(AttentionItem {
            key: item.topic().to_owned(),
            handling: Vec::new(),
            title: String::new(),
            areas: None,
            text: None,
            diff: Vec::new(),
            brief: None,
            ..item
        })
    }
}

/// Returns the first line of an event about an alert that the sink may know.
fn content_headline(item: &AttentionItem, notice: &Notice) -> String {
    let marking = marking(item.tlp, &item.handling);
    let severity = item.severity.as_str().to_uppercase();
    let subject = format!("{severity} {} {}", notice.reference, item.owner);

    match notice.closings.iter().find(|it| it.correction().is_some()) {
        Some(closing) => format!("{marking} CORRECTED {subject}: {}", closing.outcome),
        None => format!("{marking} {subject}: {}", item.headline()),
    }
}

/// Adds the title, the place, the times, the dispute and the orders of `item` to the `lines` of a page.
///
/// A reader who has just woken up needs the current orders, and not a diff. The areas are shortened first, and disputed
/// orders then share the room equally. Each line starts with a fixed text, so that none can imitate another page.
fn add_content(lines: &mut Vec<String>, item: &AttentionItem, now: WallMs) {
    lines.push(page_lines(TITLE_PREFIX, &item.title));
    lines.retain(|line| !line.is_empty());
    let place_index = lines.len();

    let mut orders = vec![page_lines(QUOTE, &item.detail())];
    if let Some(brief) = &item.brief {
        // In a page about a change, the age of the alert would read like that of the change.
        if item.kind == AttentionKind::New {
            lines.extend(brief.age(now));
        }
        lines.extend(brief.period());
        lines.extend(brief.dispute().map(str::to_owned));

        for text in brief.other_instructions() {
            orders.push(format!("Other instruction:\n{}", page_lines(QUOTE, text)));
        }
    }
    orders.retain(|text| !text.is_empty());

    let length = |text: &String| text.chars().count() + 1;
    let mut room = (MESSAGE_CHARS_MAX + 1).saturating_sub(lines.iter().map(length).sum());
    if let Some(areas) = item.areas.as_ref().filter(|it| !it.is_empty()) {
        let spare = room.saturating_sub(orders.iter().map(length).sum::<usize>() + 1);
        let line = truncate(&page_lines(AREAS_PREFIX, areas), spare.max(AREAS_CHARS_MIN));
        room = room.saturating_sub(length(&line));
        lines.insert(place_index, line);
    }

    // A short order leaves its room to the longer ones.
    let mut shortest_first = Vec::from_iter(&mut orders);
    shortest_first.sort_by_key(|text| length(text));
    let count = shortest_first.len();
    for (index, text) in shortest_first.into_iter().enumerate() {
        let share = room / (count - index);
        *text = truncate(text, share.max(2) - 1);
        room = room.saturating_sub(length(text));
    }
    lines.extend(orders);
}

fn label_text(tlp: Tlp) -> String {
    marking(tlp, &[])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde_json::Value;
    use vatra_api_types::{DiffSpan, OnShift};
    use vatra_protocol::NodeKey;
    use vatra_schema::enums::{Handling, ShiftDuty};

    use super::*;
    use crate::foreign_text::tests::{assert_inert, awkward_text, seeded};
    use crate::paging::DeskState;
    use crate::paging::recipients::{PRIMARY, recipients};

    fn composer(config: Value) -> Composer {
        Composer {
            config: serde_json::from_value(config).unwrap(),
            origin: Origin {
                member: "UA".parse().unwrap(),
                node: NodeKey([1; 32]),
            },
            console_url: String::new(),
        }
    }

    fn pager(tlp: Tlp, whole: bool) -> Composer {
        composer(
            json!({"kind": "webhook", "url": "https://gateway.example", "tlp": tlp, "whole": whole}),
        )
    }

    fn test_notice() -> Notice {
        Notice::new("page", Action::Test, 0)
    }

    fn plain_item() -> AttentionItem {
        let owner = "UA".parse().unwrap();
        AttentionItem::new(
            AttentionKind::Changed,
            "changed=".to_owned(),
            owner,
            WallMs(0),
        )
    }

    /// Returns the data of the pages to primaries with these `names`, whose contacts name other destinations.
    fn pages(kind: &str, listed: Value, names: &[&str]) -> Vec<Value> {
        pages_for(PRIMARY, kind, listed, names)
    }

    fn pages_for(duties: &[ShiftDuty], kind: &str, listed: Value, names: &[&str]) -> Vec<Value> {
        let olena = RecordId([1; 16]);
        let contacts = BTreeMap::from_iter(listed.get("Olena").map(|_| (olena, "Olena")));
        let config = json!({
            "kind": kind, "url": "https://gateway.example", "tlp": "red",
            "to": ["olena@cert.example", "other@cert.example"],
            "attention": {"escalate_seconds": 60, "recipients": listed, "contacts": contacts},
        });
        let composer = composer(config);

        let on_shift = |name: &&str| OnShift {
            contact: if *name == "Olena" {
                olena
            } else {
                RecordId([2; 16])
            },
            name: (*name).to_owned(),
            duty: ShiftDuty::Primary,
            until: WallMs(1),
            as_of: None,
            phones: serde_json::from_value(json!([{"number": "+15550199"}])).unwrap(),
            emails: vec!["other@cert.example".to_owned()],
        };
        let desk = DeskState {
            items: Vec::new(),
            is_partial: false,
            is_catching_up: false,
            people: names.iter().map(on_shift).collect(),
            may_name_people: true,
            is_observer: false,
        };

        let mut pages = Vec::new();
        for recipient in recipients(&composer.config, &desk, duties) {
            let mut event = composer
                .compose(&test_notice(), &recipient, WallMs(0))
                .event;
            let text = event.to_string();
            assert!(
                !text.contains("+15550199") && !text.contains("other@"),
                "{text}"
            );
            pages.push(event["data"].take());
        }
        pages
    }

    #[test]
    fn page_has_only_listed_names_and_addresses() {
        let listed = json!({"Olena": "+15550101", "primary": "+15550100"});
        let sent = pages("webhook", listed, &["Olena", "+15550199", "Taras"]);
        let destinations = Vec::from_iter(
            sent.iter()
                .map(|data| json!([data["person"], data["address"]])),
        );
        assert_eq!(
            destinations,
            [
                json!([{"name": "Olena"}, "+15550101"]),
                json!([null, "+15550100"])
            ]
        );
    }

    #[test]
    fn long_disputed_orders_share_the_room_after_the_times_and_the_dispute() {
        let areas = "Otter Lake, ".repeat(20);
        let brief = json!({
            "status": "active", "severity": "extreme", "tlp": "green", "title": "Wiper", "onset": "2027-01-04T20:00:00Z",
            "disputed_instructions": ["я".repeat(2_000)],
        });
        let item = AttentionItem {
            title: "Wiper".to_owned(),
            areas: Some(areas),
            text: Some("ї".repeat(2_000)),
            brief: serde_json::from_value(brief).unwrap(),
            ..plain_item()
        };

        let mut lines = vec!["Headline".to_owned()];
        add_content(&mut lines, &item, WallMs(0));
        let page = lines.join("\n");
        assert!(page.chars().count() <= MESSAGE_CHARS_MAX, "{page}");
        assert!(lines[2].chars().count() <= AREAS_CHARS_MIN, "{page}");
        assert_eq!(lines[3], "From 2027-01-04 20:00 UTC");
        assert!(lines[4].starts_with("DISPUTED"), "{page}");
        for letter in ['ї', 'я'] {
            assert!(page.matches(letter).count() > 300, "{page}");
        }
    }

    #[test]
    fn page_that_announces_a_late_alert_states_its_age() {
        let issued_at = WallMs::parse("2027-01-04T02:23:00Z").unwrap();
        let brief = json!({
            "status": "active", "severity": "severe", "tlp": "green", "title": "Dam", "issued_at": issued_at,
        });

        for (kind, seconds, expected) in [
            (AttentionKind::New, 60, &[][..]),
            (
                AttentionKind::New,
                61,
                &["Issued 2027-01-04 02:23 UTC, 1 min 1 s ago"],
            ),
            (
                AttentionKind::New,
                21_060,
                &["Issued 2027-01-04 02:23 UTC, 5 h 51 min ago"],
            ),
            (AttentionKind::Changed, 21_060, &[]),
        ] {
            let item = AttentionItem {
                kind,
                brief: serde_json::from_value(brief.clone()).unwrap(),
                ..plain_item()
            };

            let mut lines = Vec::new();
            add_content(&mut lines, &item, issued_at.plus(seconds * 1_000));
            lines.retain(|line| line.starts_with("Issued"));
            assert_eq!(lines, expected);
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn no_text_of_an_alert_starts_a_line(texts in prop::array::uniform4(awkward_text())) {
            let [title, areas, text, other] = texts;
            let brief = json!({
                "status": "active", "severity": "extreme", "tlp": "green", "title": title,
                "disputed_instructions": [other],
            });
            let item = AttentionItem {
                title,
                areas: Some(areas),
                text: Some(text),
                brief: serde_json::from_value(brief).unwrap(),
                ..plain_item()
            };

            let mut lines = Vec::new();
            add_content(&mut lines, &item, WallMs(0));
            for line in lines.join("\n").lines() {
                assert_inert(line);
                let prefixes = ["Title:", "Areas:", ">", "DISPUTED:", "Other instruction:", "…"];
                prop_assert!(prefixes.iter().any(|it| line.starts_with(it)), "{:?}", line);
            }
        }
    }

    #[test]
    fn page_goes_to_the_default_address_if_nobody_is_on_shift() {
        let sent = pages("webhook", json!({"Olena": "+15550101"}), &[]);
        assert_eq!(sent.len(), 1);
        assert_eq!(sent[0]["address"], Value::Null);
    }

    #[test]
    fn vacant_backup_falls_to_the_primary_and_the_default_address() {
        let listed = json!({"Olena": "+15550101"});
        let sent = pages_for(&[ShiftDuty::Backup], "webhook", listed, &["Olena"]);
        let addresses = Value::from_iter(sent.iter().map(|data| data["address"].clone()));
        assert_eq!(addresses, json!(["+15550101", null]));
    }

    #[test]
    fn contact_does_not_select_among_email_recipients() {
        let sent = pages("email", json!({}), &["Olena", "Taras"]);
        assert_eq!(sent.len(), 1);
        assert_eq!(sent[0]["address"], Value::Null);
    }

    #[test]
    fn page_has_sealed_content_only_if_whole_and_never_that_of_its_calls() {
        let call = |tlp| AttentionItem {
            alert: Some(RecordId([1; 16])),
            key: "changed=secret".to_owned(),
            title: "secret".to_owned(),
            areas: Some("secret".to_owned()),
            handling: vec![Handling::ChathamHouse],
            tlp,
            ..plain_item()
        };
        let brief =
            json!({"status": "active", "severity": "extreme", "tlp": "amber", "title": "secret"});

        for (sealed, whole) in [(false, false), (true, false), (true, true)] {
            let item = AttentionItem {
                sealed,
                text: Some("secret".to_owned()),
                diff: vec![DiffSpan::Added("secret".to_owned())],
                brief: serde_json::from_value(brief.clone()).unwrap(),
                fields: ["handling", "onset", "title"].map(str::to_owned).to_vec(),
                calls: [Tlp::Green, Tlp::Amber, Tlp::Red].map(call).to_vec(),
                ..call(Tlp::Amber)
            };
            let notice = Notice {
                item: Some(item.clone()),
                ..test_notice()
            };
            assert_eq!(pager(Tlp::Green, whole).disclosed(&notice), None);

            let pager = pager(Tlp::Amber, whole);
            assert_eq!(pager.disclosed(&notice), item.alert.zip(Some(Tlp::Amber)));

            let sent = pager.sendable(&item).unwrap();
            let is_shown = whole || !sealed;
            assert_eq!(sent.calls.len(), 2);
            assert_eq!(sent.fields.last().unwrap(), "title");
            assert_eq!(sent.fields.len(), if is_shown { 3 } else { 1 });

            let text = json!(sent).to_string();
            assert_eq!(
                text.matches("secret").count(),
                if is_shown { 6 } else { 0 },
                "{text}"
            );
            assert_eq!(
                text.matches("chatham").count(),
                usize::from(is_shown),
                "{text}"
            );
        }
    }

    #[test]
    fn closing_has_a_reason_within_the_label_and_a_name_only_with_the_content() {
        let alert = RecordId([1; 16]);
        let acknowledged = Notice {
            closings: vec![Closing {
                alert: Some(alert),
                outcome: Outcome::Acknowledged {
                    by: "Olena".to_owned(),
                },
                tlp: Tlp::Amber,
                is_sealed: false,
            }],
            may_name_people: true,
            ..test_notice()
        };
        let [mut sealed, mut anonymous, mut withdrawn, mut continued] =
            [(); 4].map(|()| acknowledged.clone());
        sealed.closings[0].is_sealed = true;
        anonymous.may_name_people = false;
        withdrawn.is_withdrawal = true;
        continued.is_continued = true;

        let mut moved = continued.clone();
        moved.closings[0].outcome = Outcome::Expired;

        for (notice, clearance, whole, has_reason, has_name) in [
            (&acknowledged, Tlp::Amber, false, true, true),
            (&acknowledged, Tlp::Green, true, false, false),
            (&sealed, Tlp::Red, false, true, false),
            (&sealed, Tlp::Red, true, true, true),
            (&anonymous, Tlp::Red, true, true, false),
            (&withdrawn, Tlp::Red, true, false, false),
            (&continued, Tlp::Red, true, true, true),
            (&moved, Tlp::Red, true, false, false),
        ] {
            let pager = pager(clearance, whole);
            let disclosed = has_reason.then_some((alert, Tlp::Amber));
            assert_eq!(pager.disclosed(notice), disclosed, "{notice:?}");
            assert_eq!(pager.closing_label(notice) == Tlp::Amber, has_reason);

            let name = pager.acknowledger(notice).map(|(_, name)| name);
            assert_eq!(name, has_name.then_some("Olena"), "{notice:?}");
        }
    }
}
