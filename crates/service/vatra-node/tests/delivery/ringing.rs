//! Each piece of urgent news rings once at the receiver, and leaves no outdated incident there.

use serde_json::{Value, json};
use vatra_api_types::{AcknowledgeItemsBody, AttentionItem, FindingCode};
use vatra_node::NodeHandle;
use vatra_node::delivery::SubscriptionAction;
use vatra_node::desk::Selection;
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::clock::wall;

use crate::calls::add_contact;
use crate::federation::{Federation, admin, edit};
use crate::gateways::{Gateway, Notification, Service};
use crate::receivers::{ABSENT, Behaviour, DESK, Kind, Receiver};
use crate::{advance, in_paused_time};

/// Time in which a changed page is sent again.
const PAGE_UPDATE_SECONDS: u64 = 33;
const NONE: [&str; 0] = [];

pub(crate) async fn acknowledge_all(node: &NodeHandle) {
    let caller = admin();
    let attention = node.desk().attention(&caller, Selection::Unacknowledged);
    let items = attention.await.unwrap().items;

    let seen = items.iter().map(AttentionItem::as_seen).collect();
    let body = AcknowledgeItemsBody { seen, by: None };
    node.desk().acknowledge(&caller, body).await.unwrap();
}

/// The desk of UA with one pager. LT is the author.
pub(crate) struct Desk {
    pub(crate) federation: Federation,
    pub(crate) gateway: Gateway,
}

impl Desk {
    /// Adds a pager for `service`, with further `settings` of the sink.
    pub(crate) async fn start(federation: Federation, service: Service, settings: Value) -> Desk {
        let gateway = Gateway::start(service).await;
        let mut sink = gateway.config();
        sink["whole"] = true.into();
        for (name, value) in settings.as_object().unwrap() {
            sink[name] = value.clone();
        }

        let name = Kind::Gateway.name();
        federation.subscribe(name, json!({"sink": sink})).await;
        advance(15).await;
        Desk {
            federation,
            gateway,
        }
    }

    /// Starts a desk with `size` nodes. The first node of PL, which is a co-writer, has the index `2 * size`.
    async fn with_co_writer(size: usize, service: Service) -> Desk {
        let federation = Federation::with_nodes(&["UA", "LT", "PL"], size, 2 * size + 1).await;
        Desk::start(federation, service, json!({})).await
    }

    /// Waits for the pager, and returns what has rung since the last call.
    pub(crate) async fn rings(&mut self) -> Vec<Notification> {
        advance(PAGE_UPDATE_SECONDS).await;
        let mut notifications = self.gateway.take_notifications();
        notifications.retain(|it| it.rings);
        notifications
    }

    /// Checks that one text has rung for each of the `expected` phrases, and no other.
    pub(crate) async fn expect_rings(&mut self, expected: &[&str]) {
        let rings = self.rings().await;
        let has_rung = |phrase: &&str| rings.iter().any(|it| it.text.contains(phrase));
        assert!(
            rings.len() == expected.len() && expected.iter().all(has_rung),
            "{:?} should ring for {expected:?}: {rings:#?}",
            self.gateway.service
        );
    }

    pub(crate) async fn acknowledge_all(&mut self) {
        acknowledge_all(&self.federation.running_nodes()[0]).await;
        self.expect_rings(&[]).await;
    }

    /// Publishes `count` alerts that PL may edit, and acknowledges them.
    async fn acknowledged(&mut self, count: usize) -> Vec<RecordId> {
        let draft = json!({"writers": ["LT", "PL"], "instruction": "Keep the gates closed."});
        let alerts = self.federation.publish(count, draft).await;
        self.rings().await;
        self.acknowledge_all().await;
        alerts
    }

    pub(crate) async fn edit_at(&self, node: usize, alert: RecordId, fields: Value) {
        assert!(edit(&self.federation.node(node), alert, fields).await);
    }

    async fn quarantine(&self, member: &str, since: WallMs) {
        let node = &self.federation.running_nodes()[0];
        let caller = admin();
        let added = node.admin().quarantine(&caller, member, None, Some(since));
        added.await.unwrap();
    }

    /// Restarts the only node of the desk, or else stops the one that pages.
    pub(crate) async fn interrupt_pager(&mut self) {
        let deliverer = self.federation.deliverer(Kind::Gateway).unwrap();
        self.federation.stop(deliverer).await;
        if self.federation.site_size() == 1 {
            self.federation.heal().await;
        }
        self.expect_rings(&[]).await;
    }
}

/// Adds an officer of UA who is the primary from `from` until `to`.
async fn add_officer(federation: &Federation, name: &str, mailbox: &str, from: WallMs, to: WallMs) {
    let shift = json!({"id": "a", "person": name, "from": from, "to": to});
    let fields =
        json!({"name": name, "tlp": "green", "emails": [{"address": mailbox}], "shifts": [shift]});
    add_contact(&federation.node(0), &fields).await;
}

#[test]
fn each_piece_of_urgent_news_rings_once() {
    for service in [Service::Ntfy, Service::PagerDuty] {
        for audience in [Value::Null, json!(["UA", "LT"])] {
            in_paused_time(async {
                let federation = Federation::with_site_of(1).await;
                let mut desk = Desk::start(federation, service, json!({})).await;
                let draft = json!({"instruction": "Evacuate", "audience": audience});
                let alert = desk.federation.publish(1, draft).await[0];
                desk.expect_rings(&["Evacuate"]).await;

                for (fields, expected) in [
                    (json!({"instruction": "Stay inside"}), Some("Stay inside")),
                    (json!({"instruction": "Evacuate"}), Some("Evacuate")),
                    (json!({"title": "Outages", "minor": true}), None),
                    (json!({"expires": wall().plus(86_400_000)}), None),
                    (json!({"severity": "extreme"}), Some("EXTREME")),
                    (json!({"status": "cancelled"}), Some("ancelled")),
                ] {
                    desk.edit_at(1, alert, fields).await;
                    desk.expect_rings(expected.as_slice()).await;
                    let open = desk.gateway.open_incidents();
                    assert_eq!(open.len(), usize::from(service == Service::PagerDuty));
                }

                desk.acknowledge_all().await;
                assert_eq!(desk.gateway.open_incidents(), NONE);
            });
        }
    }
}

#[test]
fn escalations_and_retries_continue_the_incident() {
    in_paused_time(async {
        let settings = json!({"attention": {"escalate_seconds": 10}});
        let federation = Federation::with_site_of(1).await;
        let mut desk = Desk::start(federation, Service::PagerDuty, settings).await;
        let alert = desk.federation.publish(1, json!({})).await[0];
        desk.expect_rings(&["Outage"]).await;

        // More versions fail than a page remembers keys.
        desk.gateway.receiver.state().behaviour.is_down = true;
        for number in 0..6 {
            let order = json!({"instruction": format!("Order {number}")});
            desk.edit_at(1, alert, order).await;
            desk.expect_rings(&[]).await;
        }

        desk.gateway.receiver.state().behaviour.is_down = false;
        desk.expect_rings(&["Order 5"]).await;
        desk.expect_rings(&[]).await;
        assert_eq!(desk.gateway.open_incidents().len(), 1);
    });
}

#[test]
fn withdrawal_rings_and_resolves_the_incident_of_the_order() {
    for audience in [Value::Null, json!(["UA", "LT"])] {
        in_paused_time(async {
            let federation = Federation::with_site_of(1).await;
            let mut desk = Desk::start(federation, Service::PagerDuty, json!({})).await;
            let since = wall();
            advance(1).await;
            let draft = json!({"audience": audience});
            desk.federation.publish(1, draft).await;
            desk.expect_rings(&["Outage"]).await;

            desk.quarantine("LT", since).await;
            desk.expect_rings(&["WITHDRAWN"]).await;
            let open = desk.gateway.open_incidents();
            assert!(open.len() == 1 && open[0].contains("WITHDRAWN"), "{open:?}");
        });
    }
}

#[test]
fn each_correction_of_a_page_rings() {
    in_paused_time(async {
        let mut desk = Desk::with_co_writer(1, Service::PagerDuty).await;
        let alert = desk.acknowledged(1).await[0];
        let since = wall();
        advance(1).await;
        desk.edit_at(2, alert, json!({"instruction": "Open the gates."}))
            .await;

        // Nobody resolves the incident of the first correction.
        for _ in 0..2 {
            desk.expect_rings(&["Open the gates."]).await;
            desk.quarantine("PL", since).await;
            desk.expect_rings(&["CORRECTED"]).await;

            let node = desk.federation.node(0);
            node.admin().release_origin(&admin(), "PL").await.unwrap();
        }
    });
}

#[test]
fn successor_continues_the_incident_and_resolves_it_for_everybody() {
    for size in [1, 3] {
        in_paused_time(async {
            let federation = Federation::with_site_of(size).await;
            let handover = wall().plus(150_000);
            add_officer(&federation, "Alpha", DESK, wall(), handover).await;
            add_officer(
                &federation,
                "Beta",
                ABSENT,
                handover,
                handover.plus(3_600_000),
            )
            .await;

            let keys = json!({"Alpha": "a".repeat(32), "Beta": "b".repeat(32)});
            let settings = json!({"attention": {"escalate_seconds": 86_400, "recipients": keys}});
            let mut desk = Desk::start(federation, Service::PagerDuty, settings).await;
            let alert = desk.federation.publish(1, json!({})).await[0];
            assert_eq!(desk.rings().await[0].address, keys["Alpha"]);
            desk.edit_at(size, alert, json!({"instruction": "Stay inside"}))
                .await;
            desk.expect_rings(&["Stay inside"]).await;

            desk.interrupt_pager().await;
            advance(60).await;
            assert!(wall() > handover);
            assert_eq!(desk.gateway.open_incidents().len(), 1);

            desk.acknowledge_all().await;
            assert_eq!(desk.gateway.open_incidents(), NONE);
        });
    }
}

#[test]
fn successor_corrects_a_retracted_order_or_resolution() {
    for (size, is_resolved) in [(1, false), (1, true), (2, true)] {
        in_paused_time(async {
            let mut desk = Desk::with_co_writer(size, Service::Ntfy).await;
            let alert = desk.acknowledged(1).await[0];
            let since = wall();
            advance(1).await;

            desk.edit_at(2 * size, alert, json!({"instruction": "Open the gates."}))
                .await;
            desk.expect_rings(&["Open the gates."]).await;
            if is_resolved {
                desk.edit_at(2 * size, alert, json!({"status": "resolved"}))
                    .await;
                desk.expect_rings(&[]).await;
            }

            desk.interrupt_pager().await;
            desk.federation.heal().await;
            desk.expect_rings(&[]).await;
            desk.quarantine("PL", since).await;
            desk.expect_rings(&["CORRECTED"]).await;
        });
    }
}

#[test]
fn shared_page_is_corrected_for_each_alert_that_it_has_shown() {
    for stays_open in [false, true] {
        in_paused_time(async {
            let mut desk = Desk::with_co_writer(1, Service::Ntfy).await;
            let alerts = desk.acknowledged(2).await;

            // After 12 hours, nobody counts as acting on these, so their new orders get no pages of their own.
            desk.federation.skip_days(1).await;
            let since = wall();
            advance(15).await;
            desk.federation.publish(3, json!({})).await;
            assert_eq!(desk.rings().await.len(), 3);

            let mut shown = Vec::new();
            for &alert in &alerts {
                desk.edit_at(2, alert, json!({"instruction": "Open the gates."}))
                    .await;
                shown.extend(desk.rings().await);
            }
            if stays_open {
                desk.federation.publish(1, json!({})).await;
                desk.rings().await;
            }
            println!("{shown:#?}");

            desk.quarantine("PL", since).await;
            let expected = [0, 1].map(|it| format!("CORRECTED SEVERE {}", alerts[it].code()));
            desk.expect_rings(&[&expected[0], &expected[1]]).await;
        });
    }
}

#[test]
fn retracted_dispute_of_an_acknowledged_cancellation_rings() {
    in_paused_time(async {
        let mut desk = Desk::with_co_writer(1, Service::PagerDuty).await;
        let alert = desk.acknowledged(1).await[0];
        let since = wall();
        advance(1).await;

        desk.federation.partition(&[2]);
        desk.edit_at(1, alert, json!({"status": "cancelled"})).await;
        desk.edit_at(2, alert, json!({"severity": "extreme"})).await;
        desk.expect_rings(&["cancelled"]).await;
        desk.acknowledge_all().await;

        desk.federation.heal().await;
        let rings = desk.rings().await;
        assert!(
            rings
                .iter()
                .any(|it| it.text.contains("despite its ending"))
        );

        desk.quarantine("PL", since).await;
        desk.expect_rings(&["The alert was cancelled"]).await;
    });
}

#[test]
fn shared_page_remembers_what_it_has_shown_across_a_restart() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mut desk = Desk::start(federation, Service::PagerDuty, json!({})).await;
        desk.federation.publish(3, json!({})).await;
        assert_eq!(desk.rings().await.len(), 3);

        let mut shown = Vec::new();
        for _ in 0..2 {
            shown.extend(desk.federation.publish(1, json!({})).await);
            assert_eq!(desk.rings().await.len(), 1);
        }
        desk.interrupt_pager().await;

        desk.edit_at(1, shown[0], json!({"status": "cancelled"}))
            .await;
        let expected = format!("{} LT: New severe alert, since cancelled", shown[0].code());
        desk.expect_rings(&[&expected]).await;
    });
}

#[test]
fn only_a_template_that_reads_the_notification_gets_the_end_of_the_earlier_one() {
    for (key, expected) in [
        ("event.subject", &["opened", "opened"][..]),
        ("data.notification", &["opened", "opened", "closed"]),
    ] {
        in_paused_time(async {
            let template = format!(r#"{{"key": {{{{ {key} }}}}, "data": {{{{ data }}}} }}"#);
            let settings = json!({"preset": null, "secrets": [], "template": template});
            let federation = Federation::with_site_of(1).await;
            let desk = Desk::start(federation, Service::PagerDuty, settings).await;
            let alert = desk.federation.publish(1, json!({})).await[0];
            advance(2).await;
            desk.edit_at(1, alert, json!({"instruction": "Stay inside"}))
                .await;
            advance(PAGE_UPDATE_SECONDS).await;

            let requests = desk.gateway.receiver.state().messages.clone();
            let field = |name| Vec::from_iter(requests.iter().map(|it| &it.data["data"][name]));
            assert_eq!(json!(field("action")), json!(expected));

            let keys = field("notification");
            assert_eq!(*keys[0], requests[0].data["key"]);
            assert_ne!(keys[1], keys[0]);
            assert!(keys.get(2).is_none_or(|ended| *ended == keys[0]));
        });
    }
}

#[test]
fn incident_of_a_test_is_resolved_after_a_minute() {
    for (service, restarts) in [
        (Service::PagerDuty, false),
        (Service::PagerDuty, true),
        (Service::Ntfy, false),
    ] {
        in_paused_time(async {
            let federation = Federation::with_site_of(1).await;
            let mut desk = Desk::start(federation, service, json!({})).await;
            let node = desk.federation.node(0);
            let name = Kind::Gateway.name();
            node.subscriptions()
                .test_page(&admin(), name)
                .await
                .unwrap();
            drop(node);

            desk.expect_rings(&["TEST"]).await;
            let open = desk.gateway.open_incidents();
            assert_eq!(open.len(), usize::from(service == Service::PagerDuty));
            if restarts {
                desk.interrupt_pager().await;
            }

            advance(30).await;
            assert!(desk.gateway.take_notifications().is_empty());
            assert_eq!(desk.gateway.open_incidents(), NONE);
        });
    }
}

#[test]
fn paused_pager_is_not_tested_and_the_error_says_how_to_resume_it() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let desk = Desk::start(federation, Service::Ntfy, json!({})).await;
        let node = desk.federation.node(0);
        let (subscriptions, caller) = (node.subscriptions(), admin());
        let name = Kind::Gateway.name();
        let paused = subscriptions.control(&caller, name.to_owned(), SubscriptionAction::Pause);
        paused.await.unwrap();

        let error = subscriptions.test_page(&caller, name).await.unwrap_err();
        let state = format!("pager {name} is paused: ");
        assert!(error.detail.starts_with(&state), "{error:?}");
        let remedy = format!("resume it with `vatra sink resume {name}`");
        assert_eq!(error.remedy, Some(remedy));
    });
}

#[test]
fn page_to_all_mailboxes_fails_if_that_of_the_officer_on_call_rejects_it() {
    for (on_call, is_failure) in [(DESK, false), ("Absent@cert.example", true)] {
        in_paused_time(async {
            let federation = Federation::with_site_of(1).await;
            let end = wall().plus(3_600_000);
            add_officer(&federation, "Olena", on_call, wall(), end).await;

            let mail = Receiver::start(Kind::Mail, Behaviour::PROMPT).await;
            mail.state().unknown_mailboxes = vec![ABSENT];
            let mut sink = mail.config();
            sink["attention"] = json!({"escalate_seconds": 600});
            federation.subscribe("pager", json!({"sink": sink})).await;
            advance(15).await;

            // The page is retried at first, and then given up.
            federation.publish(1, json!({})).await;
            for seconds in [10, 100] {
                advance(seconds).await;
                let finding = federation.finding(FindingCode::PagerStopped).await;
                assert_eq!(finding.is_some(), is_failure, "{finding:?}");
                assert_eq!(mail.state().messages.len(), 1);
            }
        });
    }
}
