//! What deliveries leave in the audit log.

use serde_json::json;

use crate::federation::Federation;
use crate::receivers::{ABSENT, Behaviour, FILTERED, Kind, Receiver};
use crate::{advance, in_paused_time};

#[test]
fn webhook_records_urgent_events_rejections_and_failures_once() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let webhook = federation
            .add_sink(Kind::Webhook, Behaviour::default())
            .await;
        federation.publish(5, json!({"severity": "minor"})).await;
        advance(1).await;

        webhook.state().behaviour.is_down = true;
        let urgent = federation.publish(1, json!({})).await[0];
        federation.publish(5, json!({"severity": "minor"})).await;
        advance(6).await;

        webhook.state().behaviour.is_down = false;
        advance(8).await;

        webhook.state().behaviour.is_selective = true;
        let rejected = federation
            .publish(1, json!({"severity": "minor", "body": FILTERED}))
            .await[0];
        advance(15).await;

        webhook.state().behaviour.is_selective = false;
        advance(5).await;

        let expected = [
            format!("deliver failed event=created status=502 {urgent}"),
            "sinkFailure started status=502".to_owned(),
            format!("deliver done event=created status=200 {urgent}"),
            "sinkFailure ended".to_owned(),
            format!("deliver rejected event=created status=403 {rejected}"),
            format!("deliver done event=created status=200 {rejected}"),
        ];
        assert_eq!(federation.evidence("webhook").await, expected);
    });
}

#[test]
fn restricted_alert_is_recorded_as_disclosed_even_if_the_attempt_fails() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let webhook = Receiver::start(Kind::Webhook, Behaviour::default()).await;
        let mut config = webhook.config();
        config["tlp"] = "amber".into();
        federation.subscribe("siem", json!({"sink": config})).await;

        webhook.state().behaviour.is_down = true;
        let fields = json!({"severity": "minor", "tlp": "amber", "audience": ["UA"]});
        let alert = federation.publish(1, fields).await[0];
        advance(5).await;

        let expected = [
            format!("deliver attempted {alert}"),
            "sinkFailure started status=502".to_owned(),
        ];
        assert_eq!(federation.evidence("siem").await, expected);
    });
}

#[test]
fn site_records_one_failure_and_each_node_one_attempt() {
    in_paused_time(async {
        let federation = Federation::with_site_of(3).await;
        let webhook = federation
            .add_sink(Kind::Webhook, Behaviour::default())
            .await;
        webhook.state().behaviour.is_down = true;
        federation.publish(1, json!({})).await;

        // The sink returns to the first node.
        advance(40).await;
        webhook.state().behaviour.is_down = false;
        advance(15).await;

        let lines = federation.evidence("webhook").await;
        let count = |text| lines.iter().filter(|line| line.contains(text)).count();
        assert_eq!(
            ["started", "failed", "done", "ended"].map(count),
            [1, 3, 1, 1],
            "{lines:?}"
        );
    });
}

#[test]
fn page_that_some_or_all_mailboxes_lack_is_no_success() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mail = Receiver::start(Kind::Mail, Behaviour::default()).await;
        let mut config = mail.config();
        config["attention"] = json!({"escalate_seconds": 600});
        config["tlp"] = "amber".into();
        federation.subscribe("pager", json!({"sink": config})).await;

        mail.state().behaviour.is_down = true;
        let alert = federation
            .publish(1, json!({"tlp": "amber", "audience": ["UA"]}))
            .await[0];
        advance(8).await;

        mail.state().behaviour.is_down = false;
        mail.state().unknown_mailboxes = vec![ABSENT];
        advance(20).await;

        let expected = [
            format!("deliver attempted {alert}"),
            format!("openPage failed duty=primary address=default {alert}"),
            "sinkFailure started".to_owned(),
            format!("openPage partly duty=primary address=default status=550 {alert}"),
            "sinkFailure ended".to_owned(),
        ];
        assert_eq!(federation.evidence("pager").await, expected);
    });
}
