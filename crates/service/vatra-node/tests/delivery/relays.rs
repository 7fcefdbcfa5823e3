//! Mail to many recipients, through relays that are slow or have lost a mailbox.

use std::time::Duration;

use serde_json::{Value, json};
use vatra_api_types::FindingCode;

use crate::checks::check_nothing_is_reported;
use crate::federation::{Federation, admin};
use crate::receivers::{ABSENT, Behaviour, DESK, Kind, Receiver};
use crate::{advance, in_paused_time};

/// Adds a mail sink with the additional `settings`. The relay counts every recipient but [`ABSENT`] as [`DESK`].
async fn add_sink(federation: &Federation, settings: Value) -> Receiver {
    let relay = Receiver::start(Kind::Mail, Behaviour::PROMPT).await;
    let mut config = relay.config();
    for (name, value) in settings.as_object().unwrap() {
        config[name] = value.clone();
    }

    federation.subscribe("mail", json!({"sink": config})).await;
    advance(3).await;
    relay
}

fn officers(count: usize) -> Vec<String> {
    let address = |number| format!("officer{number}@cert.example");
    (0..count).map(address).collect()
}

#[test]
fn eleventh_recipient_does_not_wait_for_a_queue_run() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let relay = add_sink(&federation, json!({"to": officers(12)})).await;

        federation.publish(1, json!({})).await;
        advance(5).await;
        assert_eq!(relay.count(DESK), 12);
    });
}

#[test]
fn slow_relay_only_delays_a_mail_and_a_page() {
    for settings in [json!({}), json!({"attention": {"escalate_seconds": 600}})] {
        in_paused_time(async {
            let federation = Federation::with_site_of(1).await;
            let relay = add_sink(&federation, settings).await;
            relay.state().greeting_delay = Duration::from_secs(7);
            relay.state().behaviour.delay = Duration::from_secs(9);

            federation.publish(1, json!({})).await;
            advance(35).await;
            assert_eq!((relay.count(ABSENT), relay.count(DESK)), (1, 1));
        });
    }
}

#[test]
fn restart_continues_a_mail_with_the_remaining_recipients() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        let relay = add_sink(&federation, json!({"to": officers(8)})).await;
        relay.state().behaviour.delay = Duration::from_secs(1);

        federation.publish(1, json!({})).await;
        advance(4).await;
        federation.restart_deliverer(Kind::Mail).await;
        advance(10).await;

        // Only the envelope in flight may be repeated.
        let count = relay.count(DESK);
        assert!((8..=9).contains(&count), "{count} mails");
    });
}

#[test]
fn erasure_stops_a_mail_between_two_recipients() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let relay = add_sink(&federation, json!({"to": officers(4)})).await;
        relay.state().behaviour.delay = Duration::from_secs(2);

        let alert = federation.publish(1, json!({})).await[0];
        advance(1).await;
        let author = federation.author();
        let reason = "test".to_owned();
        author
            .records()
            .erase(&admin(), alert, reason)
            .await
            .unwrap();
        advance(12).await;

        let mails = relay.state().messages.clone();
        let with_title = mails.iter().filter(|it| it.headline.contains("Outage"));
        assert_eq!(with_title.count(), 1);
    });
}

#[test]
fn removed_mailbox_stops_a_pager_only_if_it_is_the_addressee() {
    for (recipients, is_stopped) in [(json!({}), false), (json!({"primary": ABSENT}), true)] {
        in_paused_time(async {
            let federation = Federation::with_site_of(1).await;
            let policy = json!({"escalate_seconds": 600, "recipients": recipients});
            let relay = add_sink(&federation, json!({"attention": policy})).await;
            relay.state().unknown_mailboxes = vec![ABSENT];

            federation.publish(1, json!({})).await;
            advance(8).await;
            let stopped = federation.finding(FindingCode::PagerStopped).await;
            let warning = federation.finding(FindingCode::DeadLetters).await;
            assert_eq!(stopped.is_some(), is_stopped);
            assert_eq!(warning.is_some_and(|it| it.contains(ABSENT)), !is_stopped);
        });
    }
}

#[test]
fn warning_about_a_mailbox_ends_when_it_is_taken_out() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let relay = add_sink(&federation, json!({})).await;
        relay.state().unknown_mailboxes = vec![ABSENT];
        federation.publish(1, json!({})).await;
        advance(3).await;
        assert!(check_nothing_is_reported(&federation).is_err());

        let mut config = relay.config();
        config["to"] = json!([DESK]);
        let request = json!({"sink": config, "replace": true});
        federation.subscribe("mail", request).await;
        advance(3).await;
        check_nothing_is_reported(&federation).unwrap();
    });
}

#[test]
fn mailbox_that_is_deferred_and_then_rejected_is_only_a_warning() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let relay = add_sink(&federation, json!({})).await;
        relay.state().behaviour.is_selective = true;
        federation.publish(1, json!({})).await;
        advance(3).await;

        relay.state().behaviour.is_selective = false;
        relay.state().unknown_mailboxes = vec![ABSENT];
        advance(6).await;
        assert_eq!(federation.finding(FindingCode::SinkFailing).await, None);
        assert!(federation.finding(FindingCode::DeadLetters).await.is_some());
    });
}
