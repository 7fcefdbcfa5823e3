//! Which alerts and which of their changes mail and chat report.

use serde_json::{Value, json};
use vatra_api_types::{AcknowledgeItemsBody, AttentionItem};
use vatra_node::desk::Selection;
use vatra_node::import::AlarmSettings;
use vatra_node::records::{NewAlert, OnExisting};
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;

use crate::federation::{Federation, admin, edit, view};
use crate::gateways::Service;
use crate::receivers::{Behaviour, DESK, Kind, Receiver};
use crate::ringing::Desk;
use crate::{advance, in_paused_time};

const MINUTE_MS: u64 = 60_000;
/// What the API stores for an e-mail sink without a filter, in this version and in 0.4.0.
const DEFAULT_FILTER: &[&str] = &["class=flash"];

/// People at UA who read one sink.
struct Readers(Receiver);

/// A public warning that a node of LT imports. Its times are in minutes from the start of the test.
struct Warning {
    start: WallMs,
    fields: Value,
}

impl Readers {
    async fn of(federation: &Federation, name: &str, kind: Kind, filter: &[&str]) -> Readers {
        let receiver = Receiver::start(kind, Behaviour::PROMPT).await;
        let mut sink = receiver.config();
        sink["tlp"] = "amber".into();
        sink["whole"] = true.into();

        let request = json!({"sink": sink, "filter": filter});
        federation.subscribe(name, request).await;
        advance(5).await;
        Readers(receiver)
    }

    /// Adds an e-mail sink and a chat, both without a filter.
    async fn of_mail_and_chat(federation: &Federation) -> [Readers; 2] {
        [
            Readers::of(federation, "mail", Kind::Mail, DEFAULT_FILTER).await,
            Readers::of(federation, "chat", Kind::Chat, &[]).await,
        ]
    }

    /// Returns the texts of the messages since the last call.
    fn take(&self) -> Vec<String> {
        let mut messages = std::mem::take(&mut self.0.state().messages);
        messages.retain(|it| it.mailbox == DESK);
        messages.into_iter().map(|it| it.text).collect()
    }
}

/// Checks that all `readers` get one message with the `expected` text, or none without it.
async fn expect(readers: &[Readers], expected: Option<&str>) {
    advance(5).await;
    for reader in readers {
        let texts = reader.take();
        let is_expected = match expected {
            Some(text) => texts.len() == 1 && texts[0].contains(text),
            None => texts.is_empty(),
        };
        assert!(is_expected, "expected {expected:?}: {texts:#?}");
    }
}

impl Warning {
    fn new(audience: &Value) -> Warning {
        let fields = json!({
            "external_id": "flood", "kind": "incident", "title": "Flood", "instruction": "Leave the valley.", "tlp": "green",
            "severity": "extreme", "urgency": "expected", "class": "priority", "sectors": ["water"], "audience": audience,
        });
        Warning {
            start: wall(),
            fields,
        }
    }

    /// Imports a version with these times at `node`.
    async fn issue(&self, federation: &Federation, node: usize, times: [u64; 2]) -> RecordId {
        let mut fields = self.fields.clone();
        fields["onset"] = json!(self.at(times[0]));
        fields["expires"] = json!(self.at(times[1]));
        fields["source_modified"] = json!(wall());

        let alert = NewAlert {
            draft: AlertDraft::from_json(fields.to_string().as_bytes()).unwrap(),
            nonce: None,
            on_existing: OnExisting::Update,
        };
        let node = federation.node(node);
        let mut results = node.records().create_alerts(&admin(), vec![alert]).await;
        results.remove(0).unwrap().id
    }

    fn at(&self, minutes: u64) -> WallMs {
        self.start.plus(minutes * MINUTE_MS)
    }

    /// Returns the line by which a message gives these times.
    fn period(&self, times: [u64; 2]) -> String {
        let [onset, expires] = times.map(|it| format!("{:.16}", self.at(it)).replace('T', " "));
        format!("From {onset} until {expires} UTC")
    }
}

async fn unacknowledged(federation: &Federation) -> Vec<AttentionItem> {
    let (node, caller) = (federation.node(0), admin());
    let attention = node.desk().attention(&caller, Selection::Unacknowledged);
    attention.await.unwrap().items
}

/// Returns the number of alerts that were acknowledged.
async fn acknowledge(federation: &Federation, items: Vec<AttentionItem>) -> usize {
    let seen = items.iter().map(AttentionItem::as_seen).collect();
    let body = AcknowledgeItemsBody { seen, by: None };
    let node = federation.node(0);
    let result = node.desk().acknowledge(&admin(), body).await;
    result.unwrap().acknowledged
}

fn open_and_sealed() -> [Value; 2] {
    [Value::Null, json!(["UA", "LT"])]
}

#[test]
fn translations_that_follow_their_alert_tell_nobody_again() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let readers = Readers::of_mail_and_chat(&federation).await;
        let mut desk = Desk::start(federation, Service::PagerDuty, json!({})).await;

        let languages = "bg cs da de el en es et fi fr ga hr hu it lt lv mt nl pl pt ro sk sl sv";
        let text = |lang| json!({"title": format!("Flood ({lang})"), "body": "x".repeat(3_000)});
        let translations = Value::from_iter(languages.split(' ').map(|it| (it, text(it))));

        for audience in open_and_sealed() {
            let fields = json!({"lang": "uk", "translations": translations, "audience": audience});
            let alert = desk.federation.publish(1, fields).await[0];
            expect(&readers, Some("SEVERE")).await;
            let phrase = if audience.is_null() { "Flood (en)" } else { "" };
            desk.expect_rings(&[phrase]).await;

            let shown = view(&desk.federation.node(0), alert).await.unwrap();
            assert_eq!(shown["translations"].as_object().unwrap().len(), 24);
            desk.acknowledge_all().await;

            assert!(
                edit(
                    &desk.federation.author(),
                    alert,
                    json!({"translations": translations})
                )
                .await
            );
            expect(&readers, None).await;
            desk.expect_rings(&[]).await;

            let ending = json!({"translations": translations, "status": "cancelled"});
            assert!(edit(&desk.federation.author(), alert, ending).await);
            expect(&readers, Some("CANCELLED")).await;
            desk.rings().await;
            desk.acknowledge_all().await;
        }
    });
}

#[test]
fn attention_level_decides_who_is_told() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let [mail, chat] = Readers::of_mail_and_chat(&federation).await;
        let flash_alone = ["class=flash", "record=alert"];
        let flash = Readers::of(&federation, "flash", Kind::Mail, &flash_alone).await;
        let flash_chat = Readers::of(&federation, "posts", Kind::Chat, &["class=flash"]).await;

        // The counts are those of the default mail, the chat, and both sinks for flash alone.
        for (class, severity, urgency, expected) in [
            ("flash", "severe", "immediate", [1, 1, 1, 1]),
            ("flash", "severe", "past", [1, 1, 1, 1]),
            ("flash", "minor", "unknown", [1, 1, 1, 1]),
            ("priority", "extreme", "expected", [1, 1, 0, 0]),
            ("routine", "severe", "unknown", [1, 1, 0, 0]),
            ("priority", "severe", "future", [1, 1, 0, 0]),
            ("priority", "severe", "past", [0, 1, 0, 0]),
            ("priority", "moderate", "immediate", [0, 1, 0, 0]),
            ("bulk", "severe", "immediate", [1, 1, 0, 0]),
            ("bulk", "extreme", "unknown", [0, 0, 0, 0]),
            ("bulk", "moderate", "immediate", [0, 0, 0, 0]),
        ] {
            for audience in open_and_sealed() {
                let draft = json!({"class": class, "severity": severity, "urgency": urgency, "audience": audience});
                let alert = federation.publish(1, draft.clone()).await[0];
                let counts = || [&mail, &chat, &flash, &flash_chat].map(|it| it.take().len());
                advance(3).await;
                assert_eq!(counts(), expected, "{draft}");

                assert!(edit(&federation.author(), alert, json!({"status": "cancelled"})).await);
                advance(3).await;
                assert_eq!(counts(), expected, "cancellation of {draft}");
            }
        }
    });
}

#[test]
fn whoever_was_told_of_an_urgent_alert_learns_how_it_ends() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let readers = Readers::of_mail_and_chat(&federation).await;
        let author = federation.author();
        let since = Some(wall());
        advance(1).await;

        let feed_item = json!({"class": "bulk", "urgency": "immediate"});
        let lowered = federation.publish(1, feed_item.clone()).await[0];
        expect(&readers, Some("Outage")).await;
        assert!(edit(&author, lowered, json!({"severity": "minor"})).await);
        expect(&readers[..1], Some("UPDATED MINOR")).await;
        assert!(edit(&author, lowered, json!({"instruction": "Return home"})).await);
        expect(&readers, Some("Return home")).await;
        assert!(edit(&author, lowered, json!({"status": "cancelled"})).await);
        expect(&readers, Some("CANCELLED")).await;

        let over = federation.publish(1, json!({"class": "priority"})).await[0];
        expect(&readers, Some("Outage")).await;
        assert!(edit(&author, over, json!({"urgency": "past"})).await);
        advance(3).await;
        readers.iter().for_each(|it| drop(it.take()));
        assert!(edit(&author, over, json!({"status": "resolved"})).await);
        expect(&readers, Some("RESOLVED")).await;

        let retracted = federation.publish(1, feed_item).await[0];
        expect(&readers, Some("Outage")).await;
        let node = federation.node(0);
        let added = node.admin().quarantine(&admin(), "LT", None, since).await;
        added.unwrap();
        advance(5).await;
        for reader in &readers {
            let is_retraction =
                |it: &String| it.contains("RETRACTED") && it.contains(&retracted.to_string());
            assert!(reader.take().iter().any(is_retraction));
        }
    });
}

#[test]
fn cancellation_of_a_lowered_alert_is_not_the_last_word_after_a_dispute() {
    for audience in [Value::Null, json!(["UA", "LT", "PL"])] {
        in_paused_time(async {
            let mut federation = Federation::with_nodes(&["UA", "LT", "PL"], 1, 3).await;
            let readers = Readers::of_mail_and_chat(&federation).await;
            let draft = json!({"writers": ["LT", "PL"], "class": "priority", "audience": audience});
            let alert = federation.publish(1, draft).await[0];
            expect(&readers, Some("Outage")).await;

            federation.partition(&[2]);
            let ending = json!({"severity": "minor", "status": "cancelled"});
            assert!(edit(&federation.node(1), alert, ending).await);
            assert!(edit(&federation.node(2), alert, json!({"instruction": "Stay"})).await);
            expect(&readers, Some("CANCELLED")).await;

            federation.stop(0).await;
            federation.heal().await;
            expect(&readers, Some("DISPUTED")).await;
        });
    }
}

#[test]
fn removal_of_a_lowered_alert_is_mailed_and_stays_urgent_after_a_restart() {
    for severities in [&["severe", "minor"][..], &["moderate", "severe", "minor"]] {
        in_paused_time(async {
            let mut federation = Federation::with_site_of(1).await;
            let mail = [Readers::of(&federation, "mail", Kind::Mail, DEFAULT_FILTER).await];
            let draft = |severity| json!({"severity": severity, "class": "priority"});
            let never_mailed = federation.publish(1, draft("moderate")).await[0];
            let alert = federation.publish(1, draft(severities[0])).await[0];
            for severity in &severities[1..] {
                advance(3).await;
                acknowledge(&federation, unacknowledged(&federation).await).await;
                assert!(edit(&federation.author(), alert, json!({"severity": severity})).await);
            }
            advance(3).await;
            mail[0].take();

            for id in [never_mailed, alert] {
                let (author, reason) = (federation.author(), "test".to_owned());
                author.records().erase(&admin(), id, reason).await.unwrap();
            }
            expect(&mail, Some(&alert.to_string())).await;

            federation.stop(0).await;
            federation.heal().await;
            let node = federation.node(0);
            let attention = node.desk().attention(&admin(), Selection::Overview).await;
            let mut urgent = attention.unwrap().items;
            urgent.retain(|item| item.urgent);
            assert_eq!(
                Vec::from_iter(urgent.iter().flat_map(|it| it.alert)),
                [alert]
            );
        });
    }
}

#[test]
fn acknowledgement_of_a_listing_skips_times_that_have_become_news_since() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let warning = Warning::new(&Value::Null);
        for (listed, current, expected) in [(900, 2_340, 0), (2_340, 2_350, 1)] {
            warning.issue(&federation, 1, [600, listed]).await;
            advance(2).await;
            let items = unacknowledged(&federation).await;

            warning.issue(&federation, 1, [600, current]).await;
            advance(2).await;
            assert_eq!(acknowledge(&federation, items).await, expected);
        }

        let untimed = federation.publish(1, json!({})).await[0];
        advance(2).await;
        let items = unacknowledged(&federation).await;
        let onset = json!({"onset": warning.at(1_200)});
        assert!(edit(&federation.author(), untimed, onset).await);
        advance(2).await;
        assert_eq!(acknowledge(&federation, items).await, 0);
    });
}

#[test]
fn times_are_compared_with_those_that_were_last_told() {
    for audience in open_and_sealed() {
        in_paused_time(async {
            let mut federation = Federation::with_site_of(1).await;
            let readers = Readers::of_mail_and_chat(&federation).await;
            let mut warning = Warning::new(&audience);

            for (times, instruction, is_news) in [
                ([600, 900], "Leave", true),
                ([600, 900], "Leave", false),
                ([600, 2_340], "Leave", true),
                ([640, 2_540], "Leave", false),
                ([670, 2_540], "Leave", true),
                ([670, 2_740], "Leave", false),
                ([670, 2_900], "Leave", true),
                ([670, 3_100], "Stay", true),
                ([670, 3_300], "Stay", false),
                ([670, 2_740], "Stay", true),
            ] {
                warning.fields["instruction"] = instruction.into();
                warning.issue(&federation, 1, times).await;
                expect(&readers, is_news.then_some(&warning.period(times))).await;

                // What was told outlasts a restart.
                federation.stop(0).await;
                federation.heal().await;
                expect(&readers, None).await;
            }
        });
    }
}

#[test]
fn backlog_of_changed_times_causes_one_message() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        let readers = Readers::of_mail_and_chat(&federation).await;
        let warning = Warning::new(&Value::Null);
        let alert = warning.issue(&federation, 1, [600, 900]).await;
        expect(&readers, Some("Flood")).await;

        federation.stop(0).await;
        for days in 1..4 {
            warning
                .issue(&federation, 1, [600, 900 + days * 1_440])
                .await;
            advance(1).await;
        }
        let correction = json!({"title": "Floods", "minor": true});
        assert!(edit(&federation.author(), alert, correction).await);

        federation.heal().await;
        expect(&readers, Some(&warning.period([600, 5_220]))).await;
    });
}

#[test]
fn expired_warning_that_returns_is_news() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let readers = Readers::of_mail_and_chat(&federation).await;
        let warning = Warning::new(&Value::Null);
        warning.issue(&federation, 1, [0, 1]).await;
        expect(&readers, Some("Flood")).await;
        advance(60).await;
        expect(&readers, Some("EXPIRED")).await;

        warning.issue(&federation, 1, [0, 30]).await;
        expect(&readers, Some(&warning.period([0, 30]))).await;
    });
}

#[test]
fn earlier_onset_of_an_import_is_news_after_a_concurrent_edit() {
    for audience in open_and_sealed() {
        in_paused_time(async {
            let mut federation = Federation::with_nodes(&["UA", "LT"], 2, 4).await;
            let readers = Readers::of_mail_and_chat(&federation).await;
            let warning = Warning::new(&audience);
            let alert = warning.issue(&federation, 2, [600, 900]).await;
            expect(&readers, Some("Flood")).await;

            // Both changes raise the revision to the same number.
            federation.partition(&[2]);
            warning.issue(&federation, 2, [300, 900]).await;
            assert!(edit(&federation.node(3), alert, json!({"instruction": "Stay"})).await);
            expect(&readers, Some("Stay")).await;

            federation.heal().await;
            expect(&readers, Some(&warning.period([300, 900]))).await;
        });
    }
}

#[test]
fn restored_extension_is_news_again() {
    in_paused_time(async {
        let federation = Federation::with_nodes(&["UA", "LT", "PL"], 1, 3).await;
        let readers = Readers::of_mail_and_chat(&federation).await;
        let mut warning = Warning::new(&Value::Null);
        warning.fields["writers"] = json!(["LT", "PL"]);
        let alert = warning.issue(&federation, 1, [600, 900]).await;
        expect(&readers, Some("Flood")).await;

        let since = Some(wall());
        advance(1).await;
        let co_writer = federation.node(2);
        assert!(edit(&co_writer, alert, json!({"expires": warning.at(2_340)})).await);
        expect(&readers, Some(&warning.period([600, 2_340]))).await;

        let node = federation.node(0);
        let check_last = |times| {
            for reader in &readers {
                let last = reader.take().pop().unwrap();
                assert!(last.contains(&warning.period(times)), "{last}");
            }
        };
        let added = node.admin().quarantine(&admin(), "PL", None, since).await;
        added.unwrap();
        advance(5).await;
        check_last([600, 900]);

        // The first message after a retraction is sent whatever it says, so it must not be the restoration.
        assert!(edit(&federation.node(1), alert, json!({"instruction": "Stay"})).await);
        expect(&readers, Some("Stay")).await;

        node.admin().release_origin(&admin(), "PL").await.unwrap();
        advance(5).await;
        check_last([600, 2_340]);
    });
}

#[test]
fn week_of_hourly_alarms_and_reissues_reports_only_every_sixth_extension() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        let readers = Readers::of_mail_and_chat(&federation).await;
        let warning = Warning::new(&Value::Null);
        let notification = json!({"version": "4", "status": "firing", "alerts": [{
            "status": "firing", "labels": {"alertname": "DiskFull", "severity": "critical"}, "annotations": {},
            "startsAt": wall(), "fingerprint": "0123456789abcdef",
        }]});

        // The service moves the past onset to the present, and keeps the expiry four hours ahead.
        for hour in 0..7 * 24 {
            warning
                .issue(&federation, 1, [60 * hour, 60 * hour + 240])
                .await;
            let settings = AlarmSettings {
                tlp: None,
                audience: Vec::new(),
                sectors: Vec::new(),
            };
            let node = federation.node(0);
            let body = notification.to_string().into_bytes();
            let imported = node
                .imports()
                .import_alarms(&admin(), &body, settings)
                .await;
            imported.unwrap();
            drop(node);

            advance(2).await;
            federation.skip_hours(1).await;
        }

        let counts = readers.map(|reader| {
            let texts = reader.take();
            ["DiskFull", "Flood"].map(|word| texts.iter().filter(|it| it.contains(word)).count())
        });
        assert_eq!(counts, [[1, 28]; 2]);
    });
}
