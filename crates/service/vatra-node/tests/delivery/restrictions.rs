//! Sources that restrict what they have published: raised labels, automatic erasures, and their bounds.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::watch;
use vatra_node::NodeHandle;
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;

use crate::federation::{admin, edit, view};
use crate::polled::{
    Site, alerts, document, event, id_of, iid_of, notices, report_false_positive, reported_in,
    single, values_of,
};
use crate::receivers::read_until;
use crate::sources::alone_in_paused_time;
use crate::versions::message;
use crate::{advance, seeds};

const GREEN: &str = "tlp:green";
const AMBER: &str = "tlp:amber";
const RED: &str = "tlp:red";
const AUDIENCES: [Option<&[&str]>; 4] = [None, Some(&["LT"]), Some(&["PL"]), Some(&["LT", "PL"])];

/// Returns whether each of the desk's notices is urgent.
async fn urgencies(site: &Site) -> Vec<bool> {
    let items = notices(&site.node()).await;
    items.iter().map(|item| item.urgent).collect()
}

/// Runs the commands that the desk's urgent notices give, and waits for the polls that follow.
pub(crate) async fn erase_as_asked(site: &Site) {
    while let Some(request) = notices(&site.node()).await.into_iter().find(|it| it.urgent) {
        let text = request.text.unwrap();
        let (_, command) = text.split_once("`vatra erase ").unwrap();
        let (id, _) = command.split_once(" --restricted ").unwrap();

        advance(1).await;
        let (node, caller, reason) = (site.node(), admin(), "Restricted".to_owned());
        let erasure = node
            .sources()
            .erase_restricted(&caller, id.parse().unwrap(), reason);
        erasure.await.unwrap();
        site.wait_for_poll().await;
    }
}

#[test]
fn restricted_event_is_erased_with_its_copies_until_its_source_releases_it() {
    for audience in &AUDIENCES[..2] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["victim"])).await;
            site.configure(*audience, json!({})).await;
            let original = id_of(&site.current().await);
            site.readdress(original, json!({"audience": ["PL"]})).await;

            site.poll(single(1, RED, &["victim"])).await;
            assert!(alerts(&site.node()).await.is_empty());
            assert_eq!(urgencies(&site).await, [false]);

            site.poll(single(2, GREEN, &["victim"])).await;
            assert_ne!(id_of(&site.current().await), original);
        });
    }
}

#[test]
fn restricted_value_is_erased_once_a_day_and_the_rest_stays_as_people_left_it() {
    for audience in &AUDIENCES[..2] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["victim", "clinic", "a", "b"])).await;
            site.configure(*audience, json!({})).await;
            let first = site.current().await;
            site.remove(&first, "clinic").await;

            // The value is only in the history when its source restricts it.
            site.poll(single(1, GREEN, &["clinic", "a", "b"])).await;
            site.poll(single(2, GREEN, &["victim tlp:red", "clinic", "a", "b"]))
                .await;
            assert!(view(&site.node(), id_of(&first)).await.is_none());
            let second = site.current().await;
            assert_eq!(values_of(&second), ["a", "b"].map(String::from).into());

            site.poll(single(3, GREEN, &["a tlp:red", "b"])).await;
            assert_eq!(site.current().await["id"], second["id"]);
            assert_eq!(urgencies(&site).await, [true, false]);
        });
    }
}

#[test]
fn successor_keeps_the_false_positives_and_the_handling_rules() {
    for (audience, is_moved) in [
        (AUDIENCES[0], false),
        (AUDIENCES[1], false),
        (AUDIENCES[3], true),
    ] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["victim", "clinic", "a"])).await;
            site.configure(audience, json!({})).await;
            let first = site.current().await;
            assert!(
                edit(
                    &site.node(),
                    id_of(&first),
                    json!({"handling": ["pap:amber"]})
                )
                .await
            );

            let clinic = iid_of(&first, "clinic");
            for subject in [clinic.clone(), Value::Null] {
                report_false_positive(&site.node(), id_of(&first), subject).await;
            }

            if is_moved {
                site.configure(AUDIENCES[1], json!({})).await;
            } else {
                site.poll(single(1, GREEN, &["victim tlp:red", "clinic", "a"]))
                    .await;
            }

            let second = site.current().await;
            assert_ne!(second["id"], first["id"]);
            assert_eq!(second["handling"], json!(["pap:amber"]));
            let mut reported = reported_in(&second);
            reported.sort_by_key(Value::is_null);
            assert_eq!(reported, [clinic, Value::Null]);

            // Only the reports unblock, so that a withdrawal blocks the value again.
            for indicator in second["indicators"].as_array().unwrap() {
                assert_ne!(indicator["to_ids"], false, "{indicator}");
            }
        });
    }
}

#[test]
fn released_event_returns_with_the_decisions_and_the_readers_that_people_gave_it() {
    for (audience, readers, expected) in [
        (AUDIENCES[0], json!(["PL"]), json!(["PL", "UA"])),
        (AUDIENCES[3], json!(["EE", "PL"]), json!(["PL", "UA"])),
        (AUDIENCES[1], json!(["@federation"]), json!(["LT", "UA"])),
    ] {
        alone_in_paused_time(async {
            let mut site = Site::start(1, single(0, GREEN, &["clinic", "school", "a"])).await;
            site.configure(audience, json!({})).await;
            let original = site.current().await;
            site.remove(&original, "clinic").await;
            let copy = site
                .readdress(id_of(&original), json!({"audience": readers}))
                .await;
            site.remove(&site.current().await, "school").await;
            assert!(edit(&site.node(), copy, json!({"severity": "minor"})).await);

            site.poll(single(1, RED, &["clinic", "school", "a"])).await;
            assert!(alerts(&site.node()).await.is_empty());
            site.federation.skip_hours(1).await;

            // One of the values returns later than the event.
            for (version, values) in [(2, ["clinic", "a"]), (3, ["school", "a"])] {
                site.poll(single(version, GREEN, &values)).await;
                assert_eq!(alerts(&site.node()).await.len(), 1);

                let successor = site.current().await;
                assert_eq!(values_of(&successor), ["a".to_owned()].into());
                assert_eq!(successor["audience"], expected);
                assert_eq!(successor["severity"], "minor");
            }
        });
    }
}

#[test]
fn released_copy_follows_a_source_that_restricts_it_again() {
    // The labels of the source's versions. The alert is released as TLP:GREEN after `released_after` of them.
    for (labels, released_after, readers, expected) in [
        ([AMBER, GREEN, AMBER], 2, "@federation", None),
        ([AMBER, GREEN, AMBER], 1, "@federation", None),
        ([AMBER, GREEN, AMBER], 2, "LT", Some("amber")),
        ([AMBER, AMBER, AMBER], 1, "@federation", Some("green")),
        ([GREEN, AMBER, AMBER], 2, "@federation", Some("green")),
    ] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, labels[0], &["a"])).await;
            site.configure(AUDIENCES[1], json!({})).await;

            let mut copy = None;
            for (version, label) in (1..).zip(&labels[1..]) {
                if version == released_after {
                    let request = json!({"audience": [readers], "tlp": "green"});
                    copy = Some(site.readdress(id_of(&site.current().await), request).await);
                }
                site.poll(single(version, label, &["a"])).await;
            }

            let copy = view(&site.node(), copy.unwrap()).await;
            let label = copy.as_ref().and_then(|it| it["tlp"].as_str());
            assert_eq!(label, expected, "{labels:?} {released_after} {readers}");
            assert_eq!(site.current().await["tlp"], expected.unwrap_or("amber"));
            assert_eq!(
                urgencies(&site).await,
                Vec::from_iter(expected.is_none().then_some(false))
            );
        });
    }
}

#[test]
fn erasure_by_the_desk_brings_back_what_is_still_allowed() {
    for audience in [AUDIENCES[0], AUDIENCES[3]] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["victim", "clinic", "a"])).await;
            site.configure(audience, json!({})).await;
            let original = site.current().await;
            site.remove(&original, "clinic").await;
            site.readdress(id_of(&original), json!({"audience": ["PL"]}))
                .await;

            let (node, caller, reason) = (site.node(), admin(), "Personal data".to_owned());
            let unasked = node
                .sources()
                .erase_restricted(&caller, id_of(&original), reason);
            assert_eq!(
                unasked.await.unwrap_err().field.as_deref(),
                Some("restricted")
            );

            site.poll(single(1, GREEN, &["victim tlp:purple", "clinic", "a"]))
                .await;
            erase_as_asked(&site).await;

            assert_eq!(alerts(&site.node()).await.len(), 1);
            let successor = site.current().await;
            assert_eq!(values_of(&successor), ["a".to_owned()].into());
            assert_eq!(successor["audience"], json!(["PL", "UA"]));
            assert_eq!(urgencies(&site).await, [false]);
        });
    }
}

#[test]
fn warning_that_the_desk_has_erased_returns_only_with_a_later_message() {
    for (audience, erases_original) in [
        (AUDIENCES[0], false),
        (AUDIENCES[3], false),
        (AUDIENCES[0], true),
    ] {
        alone_in_paused_time(async {
            let start = WallMs(wall().0 - 600_000);
            let update = |number, text| message(start, number, "Update", text);
            let site = Site::start(1, message(start, 0, "Alert", "Leave.")).await;
            site.configure(audience, json!({"format": "cap", "tlp": "green"}))
                .await;
            site.poll(update(1, "Stay.")).await;

            let original = id_of(&site.current().await);
            site.readdress(original, json!({"audience": ["PL"]})).await;
            if erases_original {
                erase_only(&site, original).await;
            }

            site.poll(update(2, "Secret.").replace("Public", "Restricted"))
                .await;
            assert_eq!(urgencies(&site).await, [true]);
            erase_as_asked(&site).await;

            // Some senders reference only the previous message.
            let after = |number: u64, text| {
                update(number, text).replace("org,0,", &format!("org,{},", number - 1))
            };
            let mut earlier = vec![message(start, 0, "Alert", "Leave."), update(1, "Stay.")];
            earlier.extend((!erases_original).then(|| after(2, "Stay here.")));
            for message in earlier {
                site.poll(message).await;
                assert_eq!(alerts(&site.node()).await, [(); 0].map(|()| Value::Null));
            }

            for (message, text) in [
                (update(3, "Return."), "Return."),
                (after(4, "Wait."), "Wait."),
            ] {
                site.poll(message).await;
                assert_eq!(alerts(&site.node()).await.len(), 1);

                let successor = site.current().await;
                assert_eq!(successor["instruction"], text);
                assert_eq!(successor["audience"], json!(["PL", "UA"]));
            }
        });
    }
}

/// Erases an original that has gone to too many readers, and keeps its copy.
async fn erase_only(site: &Site, original: RecordId) {
    let (node, reason) = (site.node(), "Too many readers".to_owned());
    let erased = node.records().erase(&admin(), original, reason).await;
    erased.unwrap();
}

#[test]
fn copy_without_its_original_gets_a_successor_after_the_erasure_by_the_desk() {
    let purple = ["victim tlp:purple", "clinic", "a"];
    for (audience, label, values) in [
        (AUDIENCES[0], RED, ["victim", "clinic", "a"]),
        (AUDIENCES[3], GREEN, purple),
    ] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["victim", "clinic", "a"])).await;
            site.configure(audience, json!({})).await;
            let original = site.current().await;
            site.remove(&original, "clinic").await;
            let copy = site
                .readdress(id_of(&original), json!({"audience": ["PL"]}))
                .await;
            erase_only(&site, id_of(&original)).await;

            site.poll(single(1, label, &values)).await;
            erase_as_asked(&site).await;
            assert!(view(&site.node(), copy).await.is_none());

            site.poll(single(2, GREEN, &["clinic", "a", "b"])).await;
            let successor = site.current().await;
            assert_eq!(values_of(&successor), ["a", "b"].map(String::from).into());
            assert_eq!(successor["audience"], json!(["PL", "UA"]));
        });
    }
}

#[test]
fn indicators_that_people_have_added_outlive_the_erasure_unless_they_are_the_sources() {
    // The poll erases for the first tag, and the desk for the second.
    for (audience, tag) in [(AUDIENCES[0], RED), (AUDIENCES[1], "tlp:purple")] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["victim", "a"])).await;
            site.configure(audience, json!({})).await;
            let original = site.current().await;

            let added = json!({"handling": ["pap:green"], "indicators": {"add": [
                {"value": "ours.example", "comment": "Seen at victim.example"},
                {"value": "wrong.example"},
                {"value": "later.example"},
                {"value": "https://www.victim.example/login"},
                {"iid": "again", "value": "victim.example"},
            ]}});
            assert!(edit(&site.node(), id_of(&original), added).await);
            let wrong = iid_of(&site.current().await, "wrong");
            report_false_positive(&site.node(), id_of(&original), wrong).await;

            let restricted = ["victim", "later"].map(|name| format!("{name} {tag}"));
            site.poll(single(1, GREEN, &[&restricted[0], &restricted[1], "a"]))
                .await;
            erase_as_asked(&site).await;

            let mut active = site.active().await;
            active.retain(|alert| alert["title"] != "Event 0");
            let [own] = &active[..] else {
                panic!("{active:?}");
            };
            assert_eq!(values_of(own), ["ours", "wrong"].map(String::from).into());
            assert_eq!(own["audience"], original["audience"]);
            assert_eq!(own["handling"], json!(["pap:green"]));
            assert!(!own.to_string().contains("victim"), "{own}");
            for indicator in own["indicators"].as_array().unwrap() {
                assert_eq!(
                    indicator["to_ids"] == false,
                    indicator["value"] == "wrong.example"
                );
            }
        });
    }
}

#[test]
fn released_copy_raises_no_notice_while_its_source_keeps_its_label() {
    for erases_original in [false, true] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, AMBER, &["a"])).await;
            site.configure(AUDIENCES[1], json!({})).await;
            site.poll(single(1, AMBER, &["a", "b"])).await;

            let original = id_of(&site.current().await);
            let request = json!({"audience": ["@federation"], "tlp": "green"});
            site.readdress(original, request).await;
            if erases_original {
                erase_only(&site, original).await;
            }

            site.poll(single(2, AMBER, &["a"])).await;
            assert!(!urgencies(&site).await.contains(&true));
            assert_eq!(site.current().await["tlp"], "green");
        });
    }
}

#[test]
fn amber_strict_erases_like_any_other_stated_level() {
    for (label, value, remaining) in [
        ("tlp:amber+strict", "victim", 0),
        (GREEN, "victim tlp:amber+strict", 1),
    ] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["victim", "a"])).await;
            site.configure(None, json!({})).await;
            let id = id_of(&site.current().await);

            site.poll(single(1, label, &[value, "a"])).await;
            assert!(view(&site.node(), id).await.is_none());
            assert_eq!(site.active().await.len(), remaining);
        });
    }
}

#[test]
fn erasure_of_an_earlier_version_does_not_bar_the_successor() {
    alone_in_paused_time(async {
        let site = Site::start(1, single(0, GREEN, &["victim", "a"])).await;
        site.configure(AUDIENCES[3], json!({})).await;
        let first = id_of(&site.current().await);
        site.configure(AUDIENCES[1], json!({})).await;
        let second = id_of(&site.current().await);

        let (node, caller) = (site.node(), admin());
        let erasure = node
            .records()
            .erase(&caller, first, "Too many readers".to_owned());
        erasure.await.unwrap();

        site.poll(single(1, GREEN, &["victim tlp:red", "a"])).await;
        assert!(view(&node, second).await.is_none());
        assert_eq!(values_of(&site.current().await), ["a".to_owned()].into());
    });
}

#[test]
fn desk_is_asked_once_about_each_restriction() {
    alone_in_paused_time(async {
        let site = Site::start(1, single(0, GREEN, &["a", "b", "c"])).await;
        site.configure(None, json!({})).await;

        let purple = "tlp:purple";
        for (version, (label, second, count)) in (1..).zip([
            (GREEN, "b", 1),
            (GREEN, "b", 1),
            (GREEN, "b tlp:purple", 2),
            (purple, "b tlp:purple", 3),
            (purple, "b tlp:purple", 3),
        ]) {
            site.poll(single(version, label, &["a tlp:purple", second, "c"]))
                .await;
            assert_eq!(urgencies(&site).await, vec![true; count], "{version}");
        }
    });
}

#[test]
fn request_ends_when_the_source_releases_the_item_and_returns_with_its_restriction() {
    alone_in_paused_time(async {
        let site = Site::start(1, single(0, GREEN, &["a"])).await;
        site.configure(None, json!({})).await;
        site.configure(None, json!({"review": true})).await;

        let mut keys = BTreeSet::new();
        for (version, (label, count)) in (1..).zip([(RED, 1), (GREEN, 0), (RED, 1)]) {
            site.poll(single(version, label, &["a"])).await;
            let items = notices(&site.node()).await;
            assert_eq!(items.len(), count, "{version}");
            keys.extend(items.into_iter().map(|item| item.key));
        }
        assert_eq!(keys.len(), 2, "the desk may have cleared the first one");
    });
}

#[test]
fn version_from_before_a_restriction_does_not_return() {
    // The poll erases for the first label, and the desk for the second.
    for label in [RED, "tlp:purple"] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["victim"])).await;
            site.configure(None, json!({})).await;
            site.poll(single(2, label, &["victim"])).await;
            erase_as_asked(&site).await;

            for version in [0, 1] {
                site.poll(single(version, GREEN, &["victim"])).await;
                assert!(alerts(&site.node()).await.is_empty(), "{label} {version}");
            }

            site.poll(single(3, GREEN, &["victim"])).await;
            assert_eq!(site.active().await.len(), 1);
        });
    }
}

#[test]
fn false_positive_returns_with_its_value_unless_it_was_withdrawn() {
    alone_in_paused_time(async {
        let values = ["clinic", "school", "a"];
        let site = Site::start(1, single(0, GREEN, &values)).await;
        site.configure(None, json!({})).await;
        let (node, first) = (site.node(), site.current().await);
        for name in ["clinic", "school"] {
            report_false_positive(&node, id_of(&first), iid_of(&first, name)).await;
        }

        site.poll(single(1, RED, &values)).await;
        let caller = admin();
        let withdrawal = node
            .records()
            .withdraw_false_positive(&caller, "school.example");
        withdrawal.await.unwrap();

        site.poll(single(2, GREEN, &values[1..])).await;
        let second = site.current().await;
        assert!(reported_in(&second).is_empty());
        for indicator in second["indicators"].as_array().unwrap() {
            assert_ne!(indicator["to_ids"], false, "{indicator}");
        }

        site.poll(single(3, GREEN, &values)).await;
        assert_eq!(
            reported_in(&site.current().await),
            [iid_of(&first, "clinic")]
        );

        let withdrawal = node
            .records()
            .withdraw_false_positive(&caller, "clinic.example");
        let withdrawn = withdrawal.await.unwrap();
        assert!(withdrawn.iter().any(|it| it.alert == Some(id_of(&second))));
    });
}

#[test]
fn record_of_the_source_label_needs_no_review() {
    alone_in_paused_time(async {
        let site = Site::start(1, single(0, GREEN, &["a"])).await;
        site.configure(AUDIENCES[1], json!({})).await;
        let (node, id) = (site.node(), id_of(&site.current().await));
        assert!(edit(&node, id, json!({"tlp": "amber"})).await);

        // A source that is replaced reads its items again.
        site.configure(AUDIENCES[1], json!({"review": true})).await;
        assert!(node.inbox().submissions(&admin()).await.unwrap().is_empty());

        let classification = site.current().await["classification"].to_string();
        assert!(
            classification.contains("source-label:green"),
            "{classification}"
        );
    });
}

#[test]
fn desk_is_asked_about_a_released_copy_without_a_record_of_the_source_label() {
    alone_in_paused_time(async {
        let site = Site::start(1, single(0, AMBER, &["a"])).await;
        site.configure(AUDIENCES[1], json!({})).await;
        site.poll(single(1, GREEN, &["a"])).await;

        let request = json!({"audience": ["@federation"], "tlp": "green"});
        let copy = site.readdress(id_of(&site.current().await), request).await;
        let removal = json!({"classification": {"remove": ["source-label:green"]}});
        assert!(edit(&site.node(), copy, removal).await);

        for version in [2, 3] {
            site.poll(single(version, AMBER, &["a"])).await;
            assert_eq!(urgencies(&site).await, [true]);
        }
    });
}

/// Serves a TAXII collection, whose objects were added on the days of their modification. Returns its URL.
pub(crate) async fn serve_collection(objects: watch::Receiver<Vec<Value>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!(
        "http://{}/root/collections/c/",
        listener.local_addr().unwrap()
    );

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut connection = BufReader::new(stream);
            let request = read_until(&mut connection, "\r\n\r\n").await.unwrap();
            let after = request
                .split_once("added_after=")
                .map_or("", |(_, date)| &date[..10]);

            let mut page = objects.borrow().clone();
            page.retain(|it| &it["modified"].as_str().unwrap()[..10] > after);
            let last = page.iter().filter_map(|it| it["modified"].as_str()).max();
            let header = last.map(|date| format!("x-taxii-date-added-last: {date}\r\n"));

            let (header, body) = (
                header.unwrap_or_default(),
                json!({"objects": page}).to_string(),
            );
            let response = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\n{header}content-length: {}\r\n\r\n{body}",
                body.len()
            );
            connection.write_all(response.as_bytes()).await.unwrap();
        }
    });
    url
}

#[test]
fn collection_is_read_again_after_an_erasure_by_the_desk() {
    let date = "2023-01-01T12:00:00.000Z";
    let indicator = |number: u8, name: &str| {
        json!({
            "type": "indicator", "spec_version": "2.1", "id": format!("indicator--00000000-0000-4000-8000-{number:012}"),
            "created": date, "modified": date, "valid_from": date, "pattern_type": "stix",
            "pattern": format!("[domain-name:value = '{name}.example']"),
        })
    };
    let (victim, other) = (indicator(1, "victim"), indicator(2, "a"));
    let report = json!({
        "type": "report", "spec_version": "2.1", "id": "report--00000000-0000-4000-8000-000000000003", "name": "Campaign",
        "created": date, "modified": date, "published": date, "object_refs": [victim["id"], other["id"]],
    });

    alone_in_paused_time(async {
        let (objects, served) = watch::channel(vec![victim, other, report]);
        let url = serve_collection(served).await;
        let site = Site::start(1, String::new()).await;
        let settings =
            json!({"kind": "taxii", "format": null, "url": url, "unlabelled_tlp": "green"});
        site.configure(None, settings).await;

        objects.send_modify(|objects| {
            let red = "marking-definition--5e57c739-391a-4eb3-b6be-7d15ca92d5ed";
            objects[0]["object_marking_refs"] = json!([red]);
            objects[0]["modified"] = json!("2023-01-05T12:00:00.000Z");
        });
        site.poll(String::new()).await;
        assert_eq!(urgencies(&site).await, [true]);

        erase_as_asked(&site).await;
        assert_eq!(values_of(&site.current().await), ["a".to_owned()].into());
    });
}

#[test]
fn ended_alert_is_erased_and_stays_ended() {
    alone_in_paused_time(async {
        let site = Site::start(1, single(0, GREEN, &["victim", "a"])).await;
        site.configure(None, json!({})).await;
        let id = id_of(&site.current().await);
        assert!(edit(&site.node(), id, json!({"status": "cancelled"})).await);

        site.poll(single(1, GREEN, &["victim tlp:red", "a"])).await;
        site.configure(Some(&["LT"]), json!({})).await;
        assert!(alerts(&site.node()).await.is_empty());
    });
}

#[test]
fn label_is_raised_where_the_source_permits_the_readers() {
    for (audience, tlp, before, after) in [
        (AUDIENCES[0], "clear", "clear", "green"),
        (AUDIENCES[1], "amber+strict", "green", "amber"),
    ] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, &format!("tlp:{before}"), &["a"])).await;
            site.configure(audience, json!({"tlp": tlp})).await;

            let mut unpublished = event(0, 1, &format!("tlp:{after}"), &["a"]);
            unpublished["Event"]["published"] = json!(false);
            site.poll(document([unpublished])).await;
            assert_eq!(site.current().await["tlp"], after);
        });
    }
}

#[test]
fn only_a_stated_level_in_a_newer_version_erases() {
    let mut private = event(0, 6, GREEN, &["a"]);
    private["Event"]["distribution"] = json!(0);

    for (version, expected) in [
        (event(0, 6, "other", &["a"]), &[][..]),
        (event(0, 6, "tlp:purple", &["a"]), &[true]),
        (event(0, 6, "tlp:red-team", &["a"]), &[true]),
        (event(0, 6, GREEN, &["a tlp:purple"]), &[true]),
        (event(0, 4, RED, &["a"]), &[]),
        (event(0, 5, RED, &["a"]), &[true]),
        (private, &[true]),
    ] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(5, GREEN, &["a"])).await;
            site.configure(None, json!({})).await;
            let id = site.current().await["id"].clone();

            site.poll(document([version])).await;
            site.configure(None, json!({"tlp": "clear"})).await;
            assert_eq!(site.current().await["id"], id);
            assert_eq!(urgencies(&site).await, expected);
        });
    }
}

#[test]
fn desk_decides_beyond_ten_erasures_and_for_a_reviewed_source() {
    for (has_review, remaining) in [(false, 2), (true, 12)] {
        alone_in_paused_time(async {
            let events =
                |version, label| document((0..12).map(|it| event(it, version, label, &["a"])));
            let site = Site::start(1, events(0, GREEN)).await;
            site.configure(None, json!({})).await;
            site.configure(None, json!({"review": has_review})).await;

            site.poll(events(1, RED)).await;
            assert_eq!(site.active().await.len(), remaining);
            let urgent = urgencies(&site).await.into_iter().filter(|it| *it);
            assert_eq!(urgent.count(), remaining.min(10));
        });
    }
}

#[test]
fn import_that_a_sibling_delivers_late_is_erased_too() {
    alone_in_paused_time(async {
        let mut site = Site::start(3, document([event(1, 0, GREEN, &["other"])])).await;
        site.configure(None, json!({"interval_seconds": 5})).await;
        let events = |version, label| {
            document([
                event(0, version, label, &["victim"]),
                event(1, 0, GREEN, &["other"]),
            ])
        };

        // Both parts poll, but one of them has stopped before the source restricts the event.
        let poller = site.node().sources().list().remove(0).polled_by.unwrap();
        let is_poller = |it: &usize| site.federation.node(*it).config().name == poller;
        let cut_off = (0..3).find(is_poller).unwrap();
        site.federation.isolate(cut_off);
        site.body.send_replace(events(0, GREEN));
        advance(6).await;
        assert_eq!(alerts(&site.federation.node(cut_off)).await.len(), 2);

        site.federation.stop(cut_off).await;
        site.body.send_replace(events(1, RED));
        advance(60).await;
        site.federation.heal().await;
        advance(60).await;
        assert_eq!(alerts(&site.federation.author()).await.len(), 1);
    });
}

/// What a source says about one event.
struct Event {
    label: Tlp,
    /// Whether each value is TLP:RED.
    values: BTreeMap<String, bool>,
    version: u64,
    was_restricted: bool,
}

/// A random history of a source's labels and audiences, with partitions, failover and erasures by the desk.
///
/// At its start, a person removes [`History::REMOVED`], adds [`History::ADDED`] to the same event, and readdresses
/// [`History::NARROWED`] to this member alone. In half of the histories, the person then erases the original of that copy.
struct History {
    site: Site,
    events: Vec<Event>,
    audience: Option<&'static [&'static str]>,
    /// The event of each alert that a node has shown, and the values that it has had.
    seen: BTreeMap<RecordId, (usize, BTreeSet<String>)>,
    /// The alert that was readdressed.
    original: Option<RecordId>,
    stopped: Option<usize>,
    /// Whether a change of the audience has added a reader.
    has_added_readers: bool,
}

impl History {
    const SITE_SIZE: usize = 3;
    const REMOVED: &str = "e0v0";
    const ADDED: &str = "ours";
    const NARROWED: usize = 1;

    async fn start(random: &mut StdRng, erases_original: bool) -> History {
        let new_event = |number| Event {
            label: Tlp::Green,
            values: (0..3)
                .map(|it| (format!("e{number}v{it}"), false))
                .collect(),
            version: 0,
            was_restricted: false,
        };
        let mut history = History {
            site: Site::start(History::SITE_SIZE, String::new()).await,
            events: (0..4).map(new_event).collect(),
            audience: None,
            seen: BTreeMap::new(),
            original: None,
            stopped: None,
            has_added_readers: false,
        };

        history.serve();
        history.replace_source(random).await;
        history.wait(4).await;

        let site = &history.site;
        for alert in site.active().await {
            if values_of(&alert).contains(History::REMOVED) {
                site.remove(&alert, History::REMOVED).await;
                let value = format!("{}.example", History::ADDED);
                let addition = json!({"indicators": {"add": [{"value": value}]}});
                assert!(edit(&site.node(), id_of(&alert), addition).await);
            } else if number_of(&alert) == History::NARROWED {
                site.readdress(id_of(&alert), json!({"audience": ["UA"]}))
                    .await;
                history.original = Some(id_of(&alert));
                if erases_original {
                    erase_only(site, id_of(&alert)).await;
                }
            }
        }
        history.wait(4).await;
        history
    }

    fn serve(&self) {
        let events = self.events.iter().enumerate().map(|(number, it)| {
            let tagged = |(value, is_red): (&String, &bool)| match is_red {
                true => format!("{value} {RED}"),
                false => value.clone(),
            };
            let values = Vec::from_iter(it.values.iter().map(tagged));
            let values = Vec::from_iter(values.iter().map(String::as_str));
            event(number, it.version, &format!("tlp:{}", it.label), &values)
        });
        self.site.body.send_replace(document(events));
    }

    async fn heal(&mut self) {
        self.site.federation.heal().await;
        self.stopped = None;
        self.wait(30).await;
    }

    async fn replace_source(&mut self, random: &mut StdRng) {
        self.heal().await;
        let earlier = self.audience;
        self.audience = *AUDIENCES.choose(random).unwrap();
        self.has_added_readers |= earlier.is_some_and(|earlier| {
            self.audience
                .is_none_or(|codes| codes.iter().any(|it| !earlier.contains(it)))
        });

        let settings = json!({"interval_seconds": 5});
        self.site.configure(self.audience, settings).await;
    }

    async fn step(&mut self, random: &mut StdRng) {
        let node = random.random_range(0..History::SITE_SIZE);

        // The last event is never restricted.
        let number = random.random_range(0..self.events.len() - 1);
        let event = &mut self.events[number];
        match random.random_range(0..10) {
            0..3 => {
                let labels = [
                    Tlp::Clear,
                    Tlp::Green,
                    Tlp::Green,
                    Tlp::Amber,
                    Tlp::AmberStrict,
                    Tlp::Red,
                ];
                event.label = *labels.choose(random).unwrap();
                event.was_restricted |= event.label > Tlp::Green;
                event.version += 1;
            }
            3..5 => {
                let value = format!("e{number}v{}", random.random_range(1..5));
                let is_red = event.values.contains_key(&value);
                event.values.insert(value, is_red);
                event.was_restricted |= is_red;
                event.version += 1;
            }
            5 => self.replace_source(random).await,
            6 => self.site.federation.isolate(node),
            7 => self.site.federation.split(node),
            8 if self.stopped.is_none() => {
                self.site.federation.crash(node).await;
                self.stopped = Some(node);
            }
            _ => {
                self.heal().await;
                erase_as_asked(&self.site).await;
            }
        }

        self.serve();
        self.wait(random.random_range(1..25)).await;
    }

    /// Lets time pass, and notes what the nodes show meanwhile. No source polls twice within one interval.
    async fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds.div_ceil(4) {
            advance(4).await;
            for node in self.site.federation.running_nodes() {
                for alert in imported(&node).await {
                    let unseen = (number_of(&alert), BTreeSet::new());
                    let (_, values) = self.seen.entry(id_of(&alert)).or_insert(unseen);
                    values.extend(listed_in(&alert));
                }
            }
        }
    }

    fn accepts(&self, event: &Event) -> bool {
        event.label <= self.audience.map_or(Tlp::Green, |_| Tlp::AmberStrict)
    }

    /// Returns the violations, once the nodes agree.
    async fn check(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let own = self.site.node();
        let mut requests = notices(&own).await;
        requests.retain(|item| item.urgent);
        let requests = json!(requests).to_string();

        let mut nodes = self.site.federation.running_nodes();
        nodes.push(self.site.federation.author());
        for node in nodes {
            for alert in imported(&node).await {
                let id = id_of(&alert);
                let event = &self.events[number_of(&alert)];
                let mut values = self.seen[&id].1.iter();

                // The values of an event that is refused are not read.
                let has_red_value = self.accepts(event) && values.any(|it| event.values[it]);
                let is_restricted = label_of(&alert) < event.label || has_red_value;
                if is_restricted && !requests.contains(&id.to_string()) {
                    violations.push(format!("{} can be read: {alert}", event.label));
                }

                let is_narrowed =
                    number_of(&alert) == History::NARROWED && Some(id) != self.original;
                if is_narrowed && alert["audience"] != json!(["UA"]) {
                    violations.push(format!("the readdressing is undone: {alert}"));
                }
            }
        }

        for (id, (number, _)) in &self.seen {
            let is_kept = !self.events[*number].was_restricted && Some(*id) != self.original;
            if is_kept && view(&own, *id).await.is_none() {
                violations.push(format!("{id} of event {number} was erased"));
            }
        }

        let (active, additions): (Vec<_>, Vec<_>) =
            self.site.active().await.into_iter().partition(is_imported);
        let added = BTreeSet::from([History::ADDED.to_owned()]);
        if additions.iter().any(|it| values_of(it) != added) {
            violations.push(format!(
                "the source's values are published as ours: {additions:?}"
            ));
        }

        // People's text is not shown to added readers.
        let is_added = |alert: &Value| values_of(alert).is_superset(&added);
        if !self.has_added_readers && !active.iter().chain(&additions).any(is_added) {
            violations.push("the added value is lost".to_owned());
        }

        for (number, event) in self.events.iter().enumerate() {
            let its_alerts = Vec::from_iter(active.iter().filter(|it| number_of(it) == number));
            let allowed = event
                .values
                .iter()
                .filter(|(value, is_red)| !**is_red && *value != History::REMOVED);
            let allowed = BTreeSet::from_iter(allowed.map(|(value, _)| value.clone()));

            // A label is never lowered, so such an alert cannot follow an unsealed source.
            let is_stuck =
                self.audience.is_none() && its_alerts.iter().any(|it| label_of(it) > Tlp::Green);
            let is_current = matches!(its_alerts[..], [only] if listed_in(only) == allowed);

            // A copy whose original is gone gets no new content until it has a successor.
            let is_orphan = number == History::NARROWED
                && !its_alerts.is_empty()
                && its_alerts.iter().all(|it| it["external_id"].is_null())
                && view(&own, self.original.unwrap()).await.is_none();
            if self.accepts(event) && !is_stuck && !is_orphan && !is_current {
                violations.push(format!(
                    "event {number} has {allowed:?}, but not {}",
                    json!(its_alerts)
                ));
            }
        }

        violations
    }
}

/// Returns whether `alert` stands for an event, and not for the values that people had added to an erased one.
fn is_imported(alert: &Value) -> bool {
    alert["title"].as_str().unwrap().starts_with("Event ")
}

async fn imported(node: &NodeHandle) -> Vec<Value> {
    alerts(node).await.into_iter().filter(is_imported).collect()
}

/// Returns the values of `alert` that come from its source.
fn listed_in(alert: &Value) -> BTreeSet<String> {
    let mut values = values_of(alert);
    values.remove(History::ADDED);
    values
}

fn number_of(alert: &Value) -> usize {
    let title = alert["title"].as_str().unwrap();
    title.trim_start_matches("Event ").parse().unwrap()
}

fn label_of(alert: &Value) -> Tlp {
    Tlp::find(alert["tlp"].as_str().unwrap()).unwrap()
}

#[test]
#[ignore = "slow"]
fn no_history_of_labels_and_audiences_leaks_or_erases_too_much() {
    for seed in seeds(0..3) {
        alone_in_paused_time(async {
            let random = &mut StdRng::seed_from_u64(seed);
            let mut history = History::start(random, seed % 2 == 1).await;
            for _ in 0..20 {
                history.step(random).await;
            }

            history.heal().await;
            history.wait(40).await;
            let violations = history.check().await;
            assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
        });
    }
}
