//! One history for each rule of sinks that random ones reach rarely, or judge loosely.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use vatra_api_types::{FindingCode, IfMatch};
use vatra_node::delivery::SubscriptionAction;
use vatra_protocol::RecordId;
use vatra_runtime::clock::wall;
use vatra_schema::draft::ResponseDraft;

use crate::checks::{Alert, Alerts, check_complete, check_nothing_is_reported};
use crate::federation::{Federation, admin, edit, publish, view};
use crate::receivers::{ABSENT, Answer, Behaviour, DESK, FILTERED, Kind, RateLimit, Receiver};
use crate::{advance, in_paused_time, within};

const PROMPT: Behaviour = Behaviour::PROMPT;
const SLOW: Behaviour = Behaviour {
    delay: Duration::from_millis(300),
    ..PROMPT
};
const SELECTIVE: Behaviour = Behaviour {
    is_selective: true,
    ..PROMPT
};

impl Receiver {
    /// Returns the number of messages to `mailbox`.
    pub(crate) fn count(&self, mailbox: &str) -> usize {
        self.state()
            .messages
            .iter()
            .filter(|it| it.mailbox == mailbox)
            .count()
    }

    /// Waits until the desk has, for each of `alerts`, a message whose headline contains `text`.
    async fn expect(&self, seconds: u64, alerts: &[RecordId], text: &str) {
        within(seconds, || {
            let mut missing = BTreeSet::from_iter(alerts);
            for message in &self.state().messages {
                if message.mailbox == DESK && message.headline.contains(text) {
                    missing.remove(&message.record);
                }
            }

            ensure!(
                missing.is_empty(),
                "{:?} lacks {text} for {} alerts",
                self.kind,
                missing.len()
            );
            Ok(())
        })
        .await;
    }

    /// Returns the headlines that the desk sees, if its mail system discards repeated IDs.
    fn inbox(&self) -> Vec<String> {
        let mut ids = BTreeSet::new();
        let mut messages = self.state().messages.clone();
        messages.retain(|it| it.mailbox == DESK && ids.insert(it.id.clone()));
        messages.into_iter().map(|it| it.headline).collect()
    }
}

async fn control(federation: &Federation, kind: Kind, action: SubscriptionAction) {
    let node = federation.node(0);
    node.subscriptions()
        .control(&admin(), kind.name().to_owned(), action)
        .await
        .unwrap();
}

#[test]
fn rate_limit_only_delays_a_backlog() {
    in_paused_time(async {
        let federation = Federation::with_site_of(3).await;
        let limit = Some(RateLimit {
            count: 15,
            pause: Duration::from_secs(14),
        });
        let chat = federation
            .add_sink(Kind::Chat, Behaviour { limit, ..PROMPT })
            .await;
        let webhook = federation
            .add_sink(Kind::Webhook, Behaviour { limit, ..PROMPT })
            .await;

        let alerts = federation.publish(20, json!({})).await;
        for alert in &alerts {
            edit(&federation.author(), *alert, json!({"status": "cancelled"})).await;
        }

        advance(45).await;
        assert_eq!((chat.count(DESK), webhook.count(DESK)), (40, 40));
        webhook.expect(0, &alerts, "cancelled").await;
    });
}

#[test]
fn orderly_restart_continues_a_backlog_and_a_replay_repeats_it() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let chat = federation.add_sink(Kind::Chat, SLOW).await;
        let alerts = federation.publish(40, json!({})).await;

        advance(3).await;
        federation.restart_deliverer(Kind::Chat).await;
        federation.restart_deliverer(Kind::Chat).await;
        chat.expect(30, &alerts, "SEVERE").await;
        assert_eq!(chat.count(DESK), 40);

        chat.state().messages.clear();
        control(&federation, Kind::Chat, SubscriptionAction::Replay(None)).await;
        chat.expect(30, &alerts, "SEVERE").await;
    });
}

#[test]
fn returning_node_does_not_repost_its_absence() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let chat = federation
            .add_sink(
                Kind::Chat,
                Behaviour {
                    is_down: true,
                    ..SLOW
                },
            )
            .await;

        // Two nodes go to the back of the queue.
        let first = federation.publish(1, json!({})).await;
        advance(26).await;
        chat.state().behaviour = SLOW;
        chat.expect(30, &first, "SEVERE").await;

        let absent = federation.deliverer(Kind::Chat).unwrap();
        advance(2).await;
        federation.isolate(absent);
        let alerts = federation.publish(30, json!({})).await;
        chat.expect(30, &alerts, "SEVERE").await;

        advance(2).await;
        federation.heal().await;
        advance(12).await;
        assert!(chat.count(DESK) <= 31 + 4, "{} posts", chat.count(DESK));
        assert_ne!(federation.deliverer(Kind::Chat), Some(absent));
    });
}

#[test]
fn syslog_gets_a_backlog_in_batches_and_survives_an_outage_behind_a_load_balancer() {
    in_paused_time(async {
        let federation = Federation::with_site_of(3).await;
        let backlog = federation.publish(150, json!({"severity": "minor"})).await;
        advance(2).await;
        let syslog = federation.add_sink(Kind::Syslog, PROMPT).await;
        syslog.expect(3, &backlog, "created").await;

        syslog.state().behaviour.is_down = true;
        let urgent = federation.publish(1, json!({})).await;
        advance(9).await;
        assert!(federation.finding(FindingCode::SinkFailing).await.is_some());

        // A server that is only slow closes late too, and its two connections together outlast one timeout.
        syslog.state().behaviour = Behaviour {
            delay: Duration::from_secs(8),
            ..PROMPT
        };
        syslog.expect(30, &urgent, "created").await;
        within(90, || check_nothing_is_reported(&federation)).await;
    });
}

#[test]
fn rejected_alerts_block_nothing_and_survive_a_crash() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let webhook = federation.add_sink(Kind::Webhook, SELECTIVE).await;
        let rejected = federation.publish(40, json!({"body": FILTERED})).await;

        advance(50).await;
        let urgent = federation.publish(1, json!({"severity": "extreme"})).await;
        webhook.expect(5, &urgent, "created").await;

        advance(3).await;
        let finding = federation.finding(FindingCode::SinkFailing).await.unwrap();
        assert!(finding.contains("15 records are parked"), "{finding}");

        federation
            .crash(federation.deliverer(Kind::Webhook).unwrap())
            .await;
        webhook.state().behaviour = PROMPT;
        webhook.expect(30, &rejected, "created").await;
        within(30, || check_nothing_is_reported(&federation)).await;
    });
}

#[test]
fn dead_letter_of_a_sibling_survives_the_end_of_a_split_during_a_backlog() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let webhook = federation.add_sink(Kind::Webhook, SELECTIVE).await;
        let first = federation.deliverer(Kind::Webhook).unwrap();
        federation.isolate(first);
        advance(5).await;

        // The node that is cut off saves more progress than its siblings.
        let rejected = publish(&federation.node(first), 1, json!({"body": FILTERED})).await;
        for _ in 0..10 {
            publish(&federation.node(first), 1, json!({})).await;
            advance(1).await;
        }

        // A sibling keeps the sink, and saves its progress before it has reached the rejected alert.
        webhook.state().behaviour.is_down = true;
        federation.publish(1, json!({})).await;
        advance(1).await;
        federation.heal().await;
        advance(5).await;

        let second = federation.deliverer(Kind::Webhook).unwrap();
        assert_ne!(second, first);
        federation.crash(second).await;
        webhook.state().behaviour = PROMPT;
        webhook.expect(30, &rejected, "created").await;
    });
}

#[test]
fn rejected_cancellation_is_retried_although_a_later_response_was_accepted() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let webhook = federation.add_sink(Kind::Webhook, SELECTIVE).await;
        webhook.state().filtered = "vatra.alert.cancelled";
        let alerts = federation.publish(1, json!({})).await;
        webhook.expect(5, &alerts, "created").await;

        let node = federation.author();
        edit(&node, alerts[0], json!({"status": "cancelled"})).await;
        advance(5).await;
        let response = ResponseDraft::from_json(br#"{"acknowledged": {"by": "desk"}}"#).unwrap();
        federation
            .node(0)
            .records()
            .respond(&admin(), alerts[0], response, IfMatch::default())
            .await
            .unwrap();
        webhook.expect(5, &alerts, "responded").await;

        webhook.state().behaviour = PROMPT;
        webhook.expect(15, &alerts, "cancelled").await;
    });
}

/// Returns a site whose webhook has been rejecting the creation of one alert for a day, before its last restart.
async fn old_dead_letter() -> (Federation, Receiver, Vec<RecordId>) {
    let mut federation = Federation::with_site_of(1).await;
    let webhook = federation.add_sink(Kind::Webhook, SELECTIVE).await;
    webhook.state().filtered = "vatra.alert.created";
    let alerts = federation.publish(1, json!({})).await;
    advance(5).await;

    federation.skip_days(1).await;
    (federation, webhook, alerts)
}

#[test]
fn new_event_passes_an_old_dead_letter_at_once() {
    in_paused_time(async {
        let (federation, webhook, alerts) = old_dead_letter().await;

        edit(
            &federation.author(),
            alerts[0],
            json!({"severity": "extreme"}),
        )
        .await;
        webhook.expect(2, &alerts, "updated").await;
    });
}

#[test]
fn outage_is_reported_and_ends_soon_for_the_new_event_of_an_old_dead_letter() {
    in_paused_time(async {
        let (federation, webhook, alerts) = old_dead_letter().await;
        webhook.state().behaviour.is_down = true;
        webhook.state().behaviour.when_down = Answer::Status(503);

        edit(
            &federation.author(),
            alerts[0],
            json!({"severity": "extreme"}),
        )
        .await;
        advance(10).await;
        assert!(federation.finding(FindingCode::SinkFailing).await.is_some());

        webhook.state().behaviour.is_down = false;
        webhook.expect(30, &alerts, "updated").await;
        within(5, || check_nothing_is_reported(&federation)).await;
    });
}

#[test]
fn rejected_erasure_is_retried_until_it_is_accepted() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let webhook = federation.add_sink(Kind::Webhook, SELECTIVE).await;
        let alerts = federation.publish(1, json!({})).await;
        webhook.expect(5, &alerts, "created").await;

        webhook.state().filtered = "vatra.alert";
        let node = federation.author();
        node.records()
            .erase(&admin(), alerts[0], "test".to_owned())
            .await
            .unwrap();
        advance(10).await;

        webhook.state().behaviour = PROMPT;
        webhook.expect(15, &alerts, "retracted").await;
    });
}

#[test]
fn deferred_mailbox_neither_blocks_nor_repeats_the_mail_of_others() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let mail = federation.add_sink(Kind::Mail, SELECTIVE).await;
        let alerts = federation.publish(3, json!({})).await;
        mail.expect(5, &alerts, "SEVERE").await;

        federation.restart_deliverer(Kind::Mail).await;
        assert!(federation.finding(FindingCode::SinkFailing).await.is_some());

        mail.state().behaviour = PROMPT;
        control(&federation, Kind::Mail, SubscriptionAction::Resume).await;
        within(30, || check_nothing_is_reported(&federation)).await;
        assert_eq!((mail.count(DESK), mail.count(ABSENT)), (3, 3));
    });
}

#[test]
fn expiry_has_its_own_mail_and_restarts_do_not_repeat_it() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let mail = federation.add_sink(Kind::Mail, PROMPT).await;
        let webhook = federation.add_sink(Kind::Webhook, PROMPT).await;
        federation
            .publish(2, json!({"expires": wall().plus(4_000)}))
            .await;

        advance(12).await;
        federation.restart_deliverer(Kind::Mail).await;
        federation.restart_deliverer(Kind::Webhook).await;
        assert_eq!(
            (mail.inbox().len(), mail.count(DESK), webhook.count(DESK)),
            (4, 4, 4)
        );
    });
}

#[test]
fn thin_event_and_mail_say_that_an_alert_has_expired() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mail = federation.add_sink(Kind::Mail, PROMPT).await;
        let webhook = federation.add_sink(Kind::Webhook, PROMPT).await;
        let fields = json!({"audience": ["UA"], "expires": wall().plus(2_000)});
        let alerts = federation.publish(1, fields).await;

        mail.expect(10, &alerts, "EXPIRED").await;
        webhook.expect(10, &alerts, "expired").await;
        let data = webhook.state().messages.pop().unwrap().data;
        assert_eq!(data["thin"], true);
        assert_eq!(data["expired"], true);
    });
}

#[test]
fn successor_that_gets_an_alert_only_after_its_expiry_delivers_that() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let chat = federation.add_sink(Kind::Chat, PROMPT).await;
        let first = federation.deliverer(Kind::Chat).unwrap();
        for sibling in (0..3).filter(|it| *it != first) {
            federation.stop(sibling).await;
        }

        let alerts = federation
            .publish(1, json!({"expires": wall().plus(5_000)}))
            .await;
        advance(3).await;
        chat.state().behaviour.is_down = true;
        advance(3).await;
        federation.heal().await;
        advance(5).await;

        federation.crash(first).await;
        chat.state().behaviour = PROMPT;
        chat.expect(20, &alerts, "EXPIRED").await;
    });
}

#[test]
fn retraction_names_the_kind_of_record_and_a_release_has_its_own_mail() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mail = federation.add_sink(Kind::Mail, PROMPT).await;
        let webhook = federation.add_sink(Kind::Webhook, PROMPT).await;
        let since = Some(wall());
        let alerts = federation.publish(1, json!({})).await;
        mail.expect(5, &alerts, "SEVERE").await;

        let node = federation.node(0);
        node.admin()
            .quarantine(&admin(), "LT", None, since)
            .await
            .unwrap();
        mail.expect(5, &alerts, "RETRACTED").await;
        node.admin().release_origin(&admin(), "LT").await.unwrap();
        advance(5).await;

        let inbox = mail.inbox();
        assert_eq!(inbox, [&inbox[0], "RETRACTED alert", &inbox[0]]);

        // A node that has missed the quarantine would send nothing after this creation.
        assert_eq!(
            webhook.inbox()[1..3],
            ["vatra.alert.retracted", "vatra.alert.created"]
        );
    });
}

#[test]
fn successor_tells_people_of_a_release_that_has_interrupted_the_retractions() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let limit = Some(RateLimit {
            count: 15,
            pause: Duration::from_secs(20),
        });
        let chat = federation
            .add_sink(Kind::Chat, Behaviour { limit, ..PROMPT })
            .await;
        let since = Some(wall());
        federation.publish(10, json!({})).await;
        advance(2).await;

        let node = federation.node(0);
        node.admin()
            .quarantine(&admin(), "LT", None, since)
            .await
            .unwrap();
        advance(5).await;
        node.admin().release_origin(&admin(), "LT").await.unwrap();
        advance(5).await;

        let posts = std::mem::take(&mut chat.state().messages);
        let retracted = Vec::from_iter(posts[10..15].iter().map(|it| it.record));
        federation.restart_deliverer(Kind::Chat).await;
        chat.expect(30, &retracted, "SEVERE").await;
    });
}

#[test]
fn response_to_an_erased_alert_does_not_hold_the_portable_cursor_back() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let mistake = federation.publish(1, json!({})).await[0];
        advance(1).await;

        let node = federation.node(0);
        let response = ResponseDraft::from_json(br#"{"acknowledged": {"by": "desk"}}"#).unwrap();
        node.records()
            .respond(&admin(), mistake, response, IfMatch::default())
            .await
            .unwrap();
        advance(1).await;
        federation
            .author()
            .records()
            .erase(&admin(), mistake, "test".to_owned())
            .await
            .unwrap();

        // These changes follow the response in their log. No key would hide a repeated cancellation.
        let webhook = federation.add_sink(Kind::Webhook, PROMPT).await;
        let later = publish(&node, 1, json!({})).await[0];
        edit(&node, later, json!({"status": "cancelled"})).await;
        advance(8).await;

        federation.restart_deliverer(Kind::Webhook).await;
        let events = webhook.state().messages.clone();
        assert_eq!(events.iter().filter(|it| it.record == later).count(), 2);
    });
}

#[test]
fn webhook_is_repaired_after_a_lagging_node_has_overwritten_it() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let webhook = federation
            .add_sink(
                Kind::Webhook,
                Behaviour {
                    is_down: true,
                    when_down: Answer::Status(503),
                    ..PROMPT
                },
            )
            .await;
        let standby = (federation.deliverer(Kind::Webhook).unwrap() + 1) % 3;
        let alerts = federation.publish(1, json!({})).await;
        edit(&federation.author(), alerts[0], json!({"title": "Stale"})).await;

        // The standby starts its backoff later, so it sends after the deliverer has sent the cancellation.
        advance(3).await;
        federation.isolate(standby);
        edit(
            &federation.author(),
            alerts[0],
            json!({"status": "cancelled"}),
        )
        .await;
        sleep(Duration::from_millis(4_500)).await;
        webhook.state().behaviour = PROMPT;
        advance(5).await;

        let status = || webhook.state().messages.last().unwrap().data["status"].clone();
        assert_eq!(status(), "active");

        federation.crash(standby).await;
        federation.heal().await;
        within(15, || {
            ensure!(status() == "cancelled", "the copy is stale");
            check_nothing_is_reported(&federation)
        })
        .await;
    });
}

#[test]
fn long_series_of_rejections_lets_every_sibling_try() {
    in_paused_time(async {
        let federation = Federation::with_site_of(3).await;
        federation.add_sink(Kind::Webhook, SELECTIVE).await;
        let first = federation.deliverer(Kind::Webhook);
        federation.publish(1, json!({})).await;
        federation.publish(30, json!({"body": FILTERED})).await;

        // The series is paced, so it takes ten seconds to become long enough.
        within(30, || {
            ensure!(federation.deliverer(Kind::Webhook) != first, "no handover");
            Ok(())
        })
        .await;

        let mut deliverers = BTreeSet::from_iter(first);
        within(20, || {
            deliverers.extend(federation.deliverer(Kind::Webhook));
            ensure!(deliverers.len() == 3, "only {deliverers:?} have tried");
            Ok(())
        })
        .await;
    });
}

#[test]
fn handovers_do_not_keep_restarting_a_series_of_rejections() {
    async fn time_behind_series(site_size: usize) -> Duration {
        let federation = Federation::with_site_of(site_size).await;
        let behaviour = Behaviour {
            is_selective: true,
            ..SLOW
        };
        let chat = federation.add_sink(Kind::Chat, behaviour).await;

        // Each expiry is a second rejected event of its record.
        let expires = wall().plus(11_000);
        let rejected = json!({"severity": "minor", "body": FILTERED, "expires": expires});
        federation.publish(40, rejected).await;
        advance(15).await;

        let start = Instant::now();
        let next = federation.publish(1, json!({"severity": "minor"})).await;
        chat.expect(300, &next, "MINOR").await;
        start.elapsed()
    }

    let one = in_paused_time(time_behind_series(1));
    let three = in_paused_time(time_behind_series(3));
    assert!(
        three <= one + Duration::from_secs(30),
        "three nodes: {three:?}, one: {one:?}"
    );
}

#[test]
fn urgent_record_is_retried_before_other_rejected_ones() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let webhook = federation.add_sink(Kind::Webhook, SELECTIVE).await;
        federation
            .publish(40, json!({"body": FILTERED, "severity": "minor"}))
            .await;
        advance(5).await;
        let urgent = federation.publish(1, json!({"body": FILTERED})).await;
        advance(1).await;

        webhook.state().behaviour = SLOW;
        webhook.expect(4, &urgent, "created").await;
    });
}

#[test]
fn people_learn_that_an_expired_alert_is_active_again_and_of_its_next_expiry() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let chat = federation.add_sink(Kind::Chat, PROMPT).await;
        let alerts = federation
            .publish(1, json!({"expires": wall().plus(2_000)}))
            .await;
        chat.expect(10, &alerts, "EXPIRED").await;

        edit(
            &federation.author(),
            alerts[0],
            json!({"expires": wall().plus(6_000)}),
        )
        .await;
        chat.expect(5, &alerts, "UPDATED SEVERE").await;

        chat.state().messages.clear();
        chat.expect(15, &alerts, "EXPIRED").await;
    });
}

#[test]
fn successor_tells_people_of_alerts_that_a_short_quarantine_has_withdrawn() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let chat = federation.add_sink(Kind::Chat, SLOW).await;
        let since = Some(wall());
        let alerts = federation
            .publish(30, json!({"severity": "moderate"}))
            .await;
        advance(2).await;

        let first = federation.deliverer(Kind::Chat).unwrap();
        let node = federation.node((first + 1) % 3);
        node.admin()
            .quarantine(&admin(), "LT", None, since)
            .await
            .unwrap();
        advance(2).await;
        federation.isolate(first);
        node.admin().release_origin(&admin(), "LT").await.unwrap();
        chat.expect(60, &alerts, "MODERATE").await;
    });
}

#[test]
fn people_learn_of_a_release_after_an_isolated_node_has_kept_retracting() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let mail = federation.add_sink(Kind::Mail, PROMPT).await;
        let since = Some(wall());
        let alerts = federation.publish(20, json!({})).await;
        mail.expect(10, &alerts, "SEVERE").await;
        advance(2).await;

        mail.state().behaviour = SLOW;
        let first = federation.deliverer(Kind::Mail).unwrap();
        let node = federation.node((first + 1) % 3);
        node.admin()
            .quarantine(&admin(), "LT", None, since)
            .await
            .unwrap();
        advance(1).await;
        federation.isolate(first);
        node.admin().release_origin(&admin(), "LT").await.unwrap();
        advance(20).await;

        let is_any_retracted = || {
            let mut ids = BTreeSet::new();
            let mut last_headlines = BTreeMap::new();
            for message in mail.state().messages.clone() {
                if message.mailbox == DESK && ids.insert(message.id) {
                    last_headlines.insert(message.record, message.headline);
                }
            }
            last_headlines.values().any(|it| it.contains("RETRACTED"))
        };

        federation.crash(first).await;
        federation.heal().await;
        within(40, || {
            ensure!(!is_any_retracted(), "an alert stays retracted");
            Ok(())
        })
        .await;
    });
}

#[test]
fn rejected_mailbox_is_reported_until_it_accepts_a_mail() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let mail = federation.add_sink(Kind::Mail, PROMPT).await;

        // A relay that rejects everybody says nothing about a mailbox, so the mail is kept.
        mail.state().unknown_mailboxes = vec![ABSENT, DESK];
        let alerts = federation.publish(1, json!({})).await;
        advance(5).await;
        mail.state().unknown_mailboxes = vec![ABSENT];
        mail.expect(10, &alerts, "SEVERE").await;

        federation.restart_deliverer(Kind::Mail).await;
        assert_eq!(federation.finding(FindingCode::SinkFailing).await, None);
        let finding = federation.finding(FindingCode::DeadLetters).await.unwrap();
        assert!(
            finding.contains(&format!("dropped mail for {ABSENT}")),
            "{finding}"
        );

        mail.state().unknown_mailboxes.clear();
        federation.publish(1, json!({})).await;
        within(10, || check_nothing_is_reported(&federation)).await;
    });
}

#[test]
fn page_for_a_full_mailbox_is_reported_and_not_repeated_to_others() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mail = Receiver::start(Kind::Mail, SELECTIVE).await;
        let mut config = mail.config();
        config["attention"] = json!({"escalate_seconds": 600});
        federation.subscribe("pager", json!({"sink": config})).await;
        advance(2).await;

        federation.publish(1, json!({})).await;
        advance(110).await;
        assert_eq!((mail.count(DESK), mail.count(ABSENT)), (1, 0));

        let finding = federation.finding(FindingCode::PagerStopped).await.unwrap();
        assert!(
            finding.contains(&format!("dropped mail for {ABSENT}")),
            "{finding}"
        );

        mail.state().behaviour = PROMPT;
        federation.publish(1, json!({})).await;
        within(10, || check_nothing_is_reported(&federation)).await;
    });
}

#[test]
fn members_have_time_to_receive_an_alert_after_an_isolation() {
    in_paused_time(async {
        let mut federation = Federation::with_members(&["UA", "LT", "PL"], 1).await;
        let mail = Receiver::start(Kind::Mail, PROMPT).await;
        let mut config = mail.config();
        config["attention"] = json!({"escalate_seconds": 600});
        federation.subscribe("pager", json!({"sink": config})).await;
        let opened = || {
            mail.inbox()
                .iter()
                .filter(|it| !it.contains("CLOSED"))
                .count()
        };

        federation.isolate(0);
        advance(15).await;
        publish(&federation.node(0), 1, json!({"severity": "extreme"})).await;
        advance(5).await;
        assert_eq!(opened(), 1, "one page covers the isolation");

        federation.heal().await;
        advance(8).await;
        assert_eq!(opened(), 1, "PL may be about to link");

        advance(4).await;
        assert_eq!(opened(), 2, "PL still lacks the alert");
    });
}

/// Adds a pager that sends mail according to `policy`.
async fn add_pager(federation: &Federation, mut policy: Value) -> Receiver {
    let mail = Receiver::start(Kind::Mail, PROMPT).await;
    let mut config = mail.config();
    policy["escalate_seconds"] = 600.into();
    config["attention"] = policy;

    federation.subscribe("pager", json!({"sink": config})).await;
    advance(2).await;
    mail
}

#[test]
fn page_reaches_a_mailbox_that_was_briefly_full() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mail = add_pager(&federation, json!({})).await;
        mail.state().behaviour = SELECTIVE;
        federation.publish(1, json!({})).await;
        advance(3).await;

        mail.state().behaviour = PROMPT;
        advance(15).await;
        assert_eq!((mail.count(DESK), mail.count(ABSENT)), (1, 1));
    });
}

#[test]
fn page_goes_only_to_the_mailbox_of_its_duty() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let policy = json!({"recipients": {"primary": DESK, "backup": ABSENT}});
        let mail = add_pager(&federation, policy).await;

        federation.publish(1, json!({})).await;
        advance(3).await;
        assert_eq!((mail.count(DESK), mail.count(ABSENT)), (1, 0));
    });
}

#[test]
fn end_of_an_isolation_delays_no_page_about_a_new_alert() {
    in_paused_time(async {
        let mut federation = Federation::with_members(&["UA", "LT", "PL"], 1).await;
        let mail = add_pager(&federation, json!({})).await;
        federation.isolate(0);
        advance(15).await;
        federation.heal().await;
        advance(2).await;
        mail.state().messages.clear();

        federation.publish(1, json!({})).await;
        advance(2).await;
        assert_eq!(mail.count(DESK), 1, "the alert of LT pages");

        publish(&federation.node(0), 1, json!({"severity": "extreme"})).await;
        advance(5).await;
        assert_eq!(mail.count(DESK), 2, "PL lacks the alert of UA");
    });
}

#[test]
fn end_of_an_isolation_closes_no_page_about_an_unreached_member() {
    in_paused_time(async {
        let mut federation = Federation::with_members(&["UA", "LT", "PL"], 1).await;
        let mail = add_pager(&federation, json!({})).await;
        publish(&federation.node(0), 1, json!({"severity": "extreme"})).await;
        within(90, || {
            ensure!(mail.count(DESK) == 1, "no page about PL");
            Ok(())
        })
        .await;

        // This isolation is too short to have a page of its own.
        advance(30).await;
        federation.isolate(0);
        advance(3).await;
        federation.heal().await;
        advance(8).await;

        let inbox = mail.inbox();
        assert_eq!(inbox.len(), 1, "{inbox:?}");
    });
}

#[test]
fn resume_does_not_repeat_a_long_backlog_to_the_mailboxes_that_have_it() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mail = federation.add_sink(Kind::Mail, SELECTIVE).await;

        // The report has room for only 256 keys.
        federation.publish(130, json!({})).await;
        federation.publish(130, json!({})).await;
        advance(5).await;

        mail.state().behaviour = PROMPT;
        control(&federation, Kind::Mail, SubscriptionAction::Resume).await;
        within(30, || check_nothing_is_reported(&federation)).await;
        advance(2).await;
        assert_eq!((mail.count(DESK), mail.count(ABSENT)), (260, 260));
    });
}

#[test]
fn successor_that_has_missed_a_whole_quarantine_restores_the_retracted_alerts() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let webhook = federation.add_sink(Kind::Webhook, PROMPT).await;
        let since = Some(wall());
        let alerts = federation.publish(30, json!({})).await;
        advance(5).await;

        // The siblings save more progress than the node that is cut off.
        let first = federation.deliverer(Kind::Webhook).unwrap();
        federation.isolate(first);
        for _ in 0..12 {
            federation.publish(1, json!({})).await;
            advance(1).await;
        }

        webhook.state().behaviour = SLOW;
        let node = federation.node(first);
        node.admin()
            .quarantine(&admin(), "LT", None, since)
            .await
            .unwrap();
        advance(3).await;
        webhook.state().behaviour.is_down = true;
        node.admin().release_origin(&admin(), "LT").await.unwrap();

        // Its failures send the node to the back of the queue.
        advance(12).await;
        federation.heal().await;
        advance(2).await;
        federation.crash(first).await;

        webhook.state().behaviour = PROMPT;
        let mut expected = Alerts::new();
        for alert in alerts {
            let view = view(&federation.author(), alert).await.unwrap();
            expected.insert(
                alert,
                Alert {
                    view,
                    changes: vec!["created"],
                    has_expiry: false,
                },
            );
        }
        within(30, || check_complete(&webhook, &expected)).await;
    });
}

#[test]
fn successor_does_not_mail_an_old_expiry_as_another_cancellation() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;

        // The deferred mailbox makes the successor read every event again.
        let mail = federation.add_sink(Kind::Mail, SELECTIVE).await;
        let alerts = federation
            .publish(1, json!({"expires": wall().plus(2_000)}))
            .await;
        mail.expect(10, &alerts, "EXPIRED").await;
        edit(
            &federation.author(),
            alerts[0],
            json!({"status": "cancelled"}),
        )
        .await;
        mail.expect(5, &alerts, "CANCELLED").await;

        federation.restart_deliverer(Kind::Mail).await;
        assert_eq!(mail.count(DESK), 3);
    });
}

#[test]
fn report_of_dropped_mail_hides_no_parked_record_and_ends_with_the_mail_sink() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mail = federation.add_sink(Kind::Mail, PROMPT).await;
        mail.state().unknown_mailboxes = vec![ABSENT];
        federation.publish(1, json!({})).await;
        advance(2).await;

        mail.state().behaviour = SELECTIVE;
        federation.publish(1, json!({})).await;
        advance(3).await;
        let finding = federation.finding(FindingCode::SinkFailing).await.unwrap();
        assert!(finding.contains("1 record is parked"), "{finding}");

        let webhook = Receiver::start(Kind::Webhook, PROMPT).await;
        federation
            .subscribe("mail", json!({"sink": webhook.config(), "replace": true}))
            .await;
        federation.publish(1, json!({})).await;
        within(10, || check_nothing_is_reported(&federation)).await;
    });
}
