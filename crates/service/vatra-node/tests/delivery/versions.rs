//! Alerts that were readdressed, or whose source has other readers now, and that are still the same alert.

use serde_json::{Value, json};
use vatra_api_types::AttentionKind::{self, Changed, Ended, New};
use vatra_api_types::{ErasedVersions, IfMatch, WriteResult};
use vatra_node::NodeHandle;
use vatra_node::desk::Selection;
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;

use crate::advance;
use crate::federation::{admin, edit, publish, view};
use crate::polled::{
    Site, alerts, document, event, id_of, iid_of, notices, report_false_positive, reported_in,
    single, values_of,
};
use crate::ringing::acknowledge_all;
use crate::sources::alone_in_paused_time;

const GREEN: &str = "tlp:green";

/// Returns a CAP message. The one with the number 0 is the warning that the others reference.
pub(crate) fn message(start: WallMs, number: u64, kind: &str, instruction: &str) -> String {
    let time = |minutes: u64| {
        let text = start.plus(minutes * 60_000).to_string();
        format!("{}:00+00:00", &text[..16])
    };
    let references = match number {
        0 => String::new(),
        _ => format!("<references>met@example.org,0,{}</references>", time(0)),
    };

    format!(
        "<alert xmlns=\"urn:oasis:names:tc:emergency:cap:1.2\"><identifier>{number}</identifier>\
         <sender>met@example.org</sender><sent>{}</sent><status>Actual</status><msgType>{kind}</msgType>\
         <scope>Public</scope>{references}<info><category>Met</category><event>Flood</event>\
         <urgency>Expected</urgency><severity>Extreme</severity><certainty>Likely</certainty>\
         <expires>{}</expires><instruction>{instruction}</instruction>\
         <area><areaDesc>Riverton</areaDesc></area></info></alert>",
        time(number),
        time(600 + 60 * number)
    )
}

pub(crate) async fn put(site: &Site, fields: Value) -> WriteResult {
    let mut draft = json!({
        "kind": "outage", "title": "Outage", "severity": "minor", "sectors": ["energy"], "tlp": "green",
        "external_id": "ticket", "audience": ["LT"],
    });
    for (name, value) in fields.as_object().unwrap() {
        draft[name] = value.clone();
    }

    let draft = AlertDraft::from_json(draft.to_string().as_bytes()).unwrap();
    let node = site.node();
    let result = node
        .imports()
        .put_alert(&admin(), draft, IfMatch::default())
        .await;
    result.unwrap()
}

#[test]
fn copy_follows_its_source_and_keeps_the_edits_of_every_version() {
    for audience in [None, Some(&["LT", "PL"][..])] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["clinic", "school", "old"])).await;
            site.configure(audience, json!({})).await;
            let original = site.current().await;
            let removal = |name| json!({"indicators": {"remove": [iid_of(&original, name)]}});

            assert!(edit(&site.node(), id_of(&original), removal("clinic")).await);
            let request = json!({"audience": ["LT"], "reason": "Only LT"});
            let copy = site.readdress(id_of(&original), request).await;
            assert!(edit(&site.node(), copy, removal("school")).await);

            for (version, new) in [(1, "new"), (2, "newer")] {
                site.poll(single(version, GREEN, &["clinic", "school", new]))
                    .await;
                let current = site.current().await;
                assert_eq!(id_of(&current), copy);
                assert_eq!(values_of(&current), [new.to_owned()].into());
            }

            site.poll(document([event(1, 0, GREEN, &["other"])])).await;
            assert_eq!(site.current().await["title"], "Event 1");
            assert!(notices(&site.node()).await.is_empty());
        });
    }
}

#[test]
fn copy_of_a_large_list_drops_the_values_in_its_parts() {
    let list = |numbers: std::ops::Range<u32>| {
        String::from_iter(numbers.map(|number| format!("host{number}.example\n")))
    };

    alone_in_paused_time(async {
        let site = Site::start(1, list(0..2_500)).await;
        let settings = json!({"format": "list", "unlabelled_tlp": "green"});
        site.configure(None, settings).await;
        let original = id_of(&site.current().await);
        site.readdress(original, json!({"audience": ["LT"]})).await;

        site.poll(list(0..1_500)).await;
        assert_eq!(site.current().await["indicators_total"], 1_500);
    });
}

#[test]
fn wider_copy_of_a_warning_gets_its_times_and_its_ending_but_no_text() {
    for erases_original in [false, true] {
        alone_in_paused_time(async {
            let start = WallMs(wall().0 - 600_000);
            let site = Site::start(1, message(start, 0, "Alert", "Leave.")).await;
            let settings = json!({"format": "cap", "unlabelled_tlp": "green"});
            site.configure(Some(&["LT"]), settings).await;

            let node = site.node();
            let original = site.current().await;
            let request = json!({"audience": ["LT", "PL"]});
            let copy = site.readdress(id_of(&original), request).await;
            if erases_original {
                let (id, reason) = (id_of(&original), "Mistake".to_owned());
                let erased = node
                    .records()
                    .erase_versions(&admin(), id, reason, None)
                    .await;
                assert_eq!(erased, Ok(Vec::new()));
            }

            site.poll(message(start, 1, "Update", "Secret.")).await;
            let current = site.current().await;
            assert_eq!(id_of(&current), copy);
            assert_eq!(current["instruction"], "Leave.");
            assert_ne!(current["expires"], original["expires"]);
            assert!(matches!(&notices(&node).await[..], [item] if item.urgent));

            site.poll(message(start, 2, "Cancel", "Secret.")).await;
            let ended = view(&node, copy).await.unwrap();
            assert_eq!(ended["status"], "cancelled");
            assert!(!ended.to_string().contains("Secret"), "{ended}");
        });
    }
}

/// Returns the kinds of the urgent items about `alert` that an acknowledgement would close at `node`.
async fn urgent_news(node: &NodeHandle, alert: RecordId) -> Vec<AttentionKind> {
    let caller = admin();
    let attention = node.desk().attention(&caller, Selection::Unacknowledged);
    let mut items = attention.await.unwrap().items;
    items.retain(|item| item.alert == Some(alert) && item.urgent);
    items.iter().map(|item| item.kind).collect()
}

#[test]
fn copy_of_a_warning_pages_its_owner_and_its_readers_only_for_news_from_the_source() {
    alone_in_paused_time(async {
        let start = WallMs(wall().0 - 600_000);
        let site = Site::start(1, message(start, 0, "Alert", "Leave.")).await;
        site.configure(None, json!({"format": "cap"})).await;

        let [owner, reader] = [site.node(), site.federation.author()];
        let original = id_of(&site.current().await);
        let copy = site.readdress(original, json!({"audience": ["LT"]})).await;
        let answer = async || {
            advance(2).await;
            let mut news = Vec::new();
            for node in [&owner, &reader] {
                news.push(urgent_news(node, copy).await);
                acknowledge_all(node).await;
            }
            news
        };
        assert_eq!(answer().await, [vec![], vec![New]]);

        site.poll(message(start, 1, "Update", "Leave.")).await;
        assert_eq!(answer().await, [[]; 2], "a repetition is no news");

        site.poll(message(start, 2, "Update", "Run.")).await;
        assert_eq!(answer().await, [[New], [Changed]]);

        assert!(edit(&owner, copy, json!({"title": "Flood at the river"})).await);
        assert_eq!(answer().await, [vec![], vec![Changed]]);

        site.poll(message(start, 3, "Update", "Climb.")).await;
        assert_eq!(answer().await, [[Changed]; 2]);

        site.poll(message(start, 4, "Cancel", "Return.")).await;
        assert_eq!(answer().await, [[Ended]; 2]);
    });
}

#[test]
fn readdressing_pages_nobody_at_home_but_the_sources_cancellation_does() {
    alone_in_paused_time(async {
        let start = WallMs(wall().0 - 600_000);
        let site = Site::start(1, message(start, 0, "Alert", "Leave.")).await;
        site.configure(None, json!({"format": "cap"})).await;

        let owner = site.node();
        acknowledge_all(&owner).await;
        let original = id_of(&site.current().await);
        let copy = site.readdress(original, json!({"audience": ["LT"]})).await;
        advance(2).await;
        let mut news = vec![urgent_news(&owner, original).await];

        site.poll(message(start, 1, "Cancel", "Return.")).await;
        advance(2).await;
        news.push(urgent_news(&owner, copy).await);

        acknowledge_all(&owner).await;
        news.push(urgent_news(&owner, copy).await);
        assert_eq!(news, [vec![], vec![Ended], vec![]]);
    });
}

#[test]
fn desk_is_woken_once_for_each_change_that_a_copy_does_not_get() {
    // The source alternates the order of its languages.
    let bilingual = |start, number: u64, kind, instruction| {
        let english = message(start, number, kind, instruction);
        let (head, info) = english.split_at(english.find("<info>").unwrap());
        let info = info.replace("</alert>", "");
        let info = info.replace("<area>", "<contact>Desk</contact><area>");
        let other = info.replace("<info>", "<info><language>lt</language>");

        let mut infos = [info, other.replace("Flood", "Potvynis")];
        infos.rotate_left(number as usize % 2);
        format!("{head}{}</alert>", infos.concat())
    };

    let mut results = Vec::new();
    for erases_original in [false, true] {
        alone_in_paused_time(async {
            let start = WallMs(wall().0 - 1_200_000);
            let site = Site::start(1, bilingual(start, 0, "Alert", "Leave.")).await;
            let settings = json!({"format": "cap", "unlabelled_tlp": "green"});
            site.configure(Some(&["LT"]), settings).await;

            let node = site.node();
            let original = id_of(&site.current().await);
            let request = json!({"audience": ["LT", "PL"]});
            let copy = site.readdress(original, request).await;
            if erases_original {
                let (caller, reason) = (admin(), "Mistake".to_owned());
                let records = node.records();
                let erased = records.erase_versions(&caller, original, reason, None);
                erased.await.unwrap();
            }

            let instructions = [
                "Leave.", "Run.", "Run.", "Climb.", "Climb.", "Run.", "Leave.", "Leave.",
            ];
            let mut counts = Vec::new();
            for (number, instruction) in (1..).zip(instructions) {
                site.poll(bilingual(start, number, "Update", instruction))
                    .await;
                counts.push(notices(&node).await.iter().filter(|it| it.urgent).count());

                // The desk does what the notice asks for.
                assert!(edit(&node, copy, json!({"instruction": instruction})).await);
            }

            site.poll(bilingual(start, 9, "Cancel", "Return.")).await;
            counts.push(notices(&node).await.iter().filter(|it| it.urgent).count());
            results.push(counts);
        });
    }
    assert_eq!(results, [[0, 1, 1, 2, 2, 3, 4, 4, 4]; 2]);
}

#[test]
fn put_reaches_the_copy_and_the_item_can_fire_again() {
    alone_in_paused_time(async {
        let site = Site::start(1, String::new()).await;
        let original = put(&site, json!({})).await.id;
        let wider = json!(["LT", "PL"]);
        let copy = site.readdress(original, json!({"audience": wider})).await;

        let withheld = put(&site, json!({"title": "For LT"})).await;
        assert_eq!(withheld.id, copy);
        assert_eq!(withheld.kept, ["audience", "title"]);
        assert!(matches!(&notices(&site.node()).await[..], [item] if !item.urgent));

        put(&site, json!({"title": "For both", "audience": wider})).await;
        assert_eq!(site.current().await["title"], "For both");

        put(&site, json!({"source_status": "resolved"})).await;
        assert_eq!(
            view(&site.node(), copy).await.unwrap()["status"],
            "resolved"
        );
        assert!(put(&site, json!({})).await.created);
    });
}

#[test]
fn erasure_of_a_copy_needs_a_choice_of_versions() {
    for audience in [json!(null), json!(["LT"])] {
        alone_in_paused_time(async {
            let site = Site::start(1, String::new()).await;
            let node = site.node();
            let erase = async |id, versions| {
                let reason = "Personal data".to_owned();
                let records = node.records();
                records.erase_versions(&admin(), id, reason, versions).await
            };

            let first = publish(&node, 1, json!({"audience": audience})).await[0];
            let second = site.readdress(first, json!({"audience": ["PL"]})).await;
            let third = site.readdress(second, json!({"audience": ["EE"]})).await;

            erase(second, Some(ErasedVersions::This)).await.unwrap();
            let refusal = erase(third, None).await.unwrap_err();
            assert!(refusal.detail.contains(&first.to_string()), "{refusal}");
            assert_eq!(alerts(&node).await.len(), 2);

            let others = erase(third, Some(ErasedVersions::All)).await;
            assert_eq!(others, Ok(vec![first]));
            assert!(alerts(&node).await.is_empty());
        });
    }
}

#[test]
fn change_of_readers_neither_revives_nor_doubles_an_item() {
    let events = |version, value: &str| {
        let corrected = event(1, version, GREEN, &["clinic", value]);
        document([event(0, 0, GREEN, &["hospital"]), corrected])
    };

    alone_in_paused_time(async {
        let site = Site::start(1, events(0, "first")).await;
        site.configure(Some(&["LT", "PL"]), json!({})).await;
        for alert in site.active().await {
            let patch = match alert["title"].as_str() {
                Some("Event 0") => json!({"status": "cancelled"}),
                _ => json!({"indicators": {"remove": [iid_of(&alert, "clinic")]}}),
            };
            assert!(edit(&site.node(), id_of(&alert), patch).await);
        }

        let changes: [(Option<&[&str]>, _); 5] = [
            (Some(&["LT"]), json!(["LT", "UA"])),
            (Some(&["EE", "LT"]), json!(["LT", "UA"])),
            (Some(&["EE", "PL"]), json!(["EE", "PL", "UA"])),
            (None, json!(null)),
            (Some(&["LT", "PL"]), json!(["LT", "PL", "UA"])),
        ];
        for (version, (audience, expected)) in (1..).zip(changes) {
            site.configure(audience, json!({})).await;
            let value = format!("value{version}");
            site.poll(events(version, &value)).await;

            let current = site.current().await;
            assert_eq!(current["audience"], expected);
            assert_eq!(values_of(&current), [value].into());
        }

        let (node, current) = (site.node(), id_of(&site.current().await));
        let reason = "Personal data".to_owned();
        let erased = node
            .records()
            .erase_versions(&admin(), current, reason, Some(ErasedVersions::All))
            .await;
        assert_eq!(erased.unwrap().len(), 4);
    });
}

#[test]
fn list_reaches_an_added_reader_and_a_warning_an_exchanged_one() {
    for (format, readers) in [("list", ["LT", "PL"]), ("cap", ["EE", "PL"])] {
        alone_in_paused_time(async {
            let start = WallMs(wall().0 - 600_000);
            let body = match format {
                "list" => "bad.example\n".to_owned(),
                _ => message(start, 0, "Alert", "Leave."),
            };
            let site = Site::start(1, body).await;
            let settings = json!({"format": format, "unlabelled_tlp": "green"});
            site.configure(Some(&["LT"]), settings.clone()).await;
            site.configure(Some(&readers), settings).await;

            let current = site.current().await;
            assert_eq!(current["audience"], json!([readers[0], readers[1], "UA"]));
            if format == "cap" {
                site.poll(message(start, 1, "Cancel", "Return.")).await;
                assert!(site.active().await.is_empty());
            }
        });
    }
}

fn list_settings() -> Value {
    json!({"format": "list", "unlabelled_tlp": "green"})
}

fn list_of(names: &[&str]) -> String {
    String::from_iter(names.iter().map(|name| format!("{name}.example\n")))
}

#[test]
fn list_for_other_readers_has_its_edits_and_reports_from_its_first_version() {
    for readers in [["LT", "PL"], ["EE", "PL"]] {
        alone_in_paused_time(async {
            let site = Site::start(1, list_of(&["clinic", "school", "a"])).await;
            site.configure(Some(&["LT"]), list_settings()).await;
            let first = site.current().await;
            site.remove(&first, "clinic").await;
            let school = iid_of(&first, "school");
            for subject in [school.clone(), Value::Null] {
                report_false_positive(&site.node(), id_of(&first), subject).await;
            }

            site.configure(Some(&readers), list_settings()).await;
            let second = site.current().await;
            assert_eq!(values_of(&second), ["a", "school"].map(String::from).into());

            let reported = reported_in(&second);
            assert!(
                reported.len() == 2 && reported.contains(&school),
                "{second}"
            );

            // The value is blocked again if the report is withdrawn.
            let mut indicators = second["indicators"].as_array().unwrap().iter();
            assert!(indicators.all(|it| it["to_ids"] != false), "{second}");
        });
    }
}

#[test]
fn renewed_list_keeps_what_people_have_removed_from_a_copy() {
    for erases_original in [false, true] {
        alone_in_paused_time(async {
            let site = Site::start(1, list_of(&["school", "a"])).await;
            site.configure(None, list_settings()).await;
            let original = id_of(&site.current().await);
            let copy = site.readdress(original, json!({"audience": ["LT"]})).await;
            site.remove(&site.current().await, "school").await;

            let (node, caller) = (site.node(), admin());
            if erases_original {
                let reason = "Too many readers".to_owned();
                node.records()
                    .erase(&caller, original, reason)
                    .await
                    .unwrap();
            }

            site.add_source("renewed", Some(&["LT"]), list_settings())
                .await;
            assert!(edit(&node, copy, json!({"status": "resolved"})).await);
            assert_eq!(values_of(&site.current().await), ["a".to_owned()].into());
        });
    }
}

#[test]
fn event_that_returns_to_its_source_keeps_its_edits_and_its_readers() {
    let other = || event(1, 0, GREEN, &["other"]);

    for is_readdressed in [false, true] {
        alone_in_paused_time(async {
            let site = Site::start(1, single(0, GREEN, &["clinic", "a"])).await;
            site.configure(None, json!({})).await;
            site.remove(&site.current().await, "clinic").await;
            if is_readdressed {
                let original = id_of(&site.current().await);
                site.readdress(original, json!({"audience": ["LT"]})).await;
            }
            let audience = site.current().await["audience"].clone();

            site.poll(document([other()])).await;
            for (version, value) in [(0, "a"), (1, "b")] {
                let returned = event(0, version, GREEN, &["clinic", value]);
                site.poll(document([returned, other()])).await;

                let mut active = site.active().await;
                active.retain(|alert| alert["title"] == "Event 0");
                assert_eq!(active.len(), 1);
                assert_eq!(values_of(&active[0]), [value.to_owned()].into());
                assert_eq!(active[0]["audience"], audience);
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn new_shard_of_a_readdressed_list_has_the_readers_and_the_rules_of_the_copy() {
    let list = |count| String::from_iter((0..count).map(|it: u32| format!("host{it}.example\n")));

    alone_in_paused_time(async {
        let site = Site::start(1, list(20)).await;
        site.configure(None, list_settings()).await;
        let request = json!({"audience": ["PL"], "tlp": "amber"});
        let copy = site.readdress(id_of(&site.current().await), request).await;

        let mut indicators = site.current().await["indicators"].take();
        for indicator in indicators.as_array_mut().unwrap() {
            indicator["to_ids"] = json!(false);
        }
        let patch = json!({"handling": ["pap:amber"], "indicators": {"add": indicators}});
        assert!(edit(&site.node(), copy, patch).await);

        for count in [16_001, 16_010] {
            site.poll(list(count)).await;
            let shards = site.active().await;
            assert_eq!(shards.len(), 2);

            let mut total = 0;
            for shard in shards {
                assert_eq!(shard["audience"], json!(["PL", "UA"]));
                assert_eq!(shard["tlp"], "amber");
                assert_eq!(shard["handling"], json!(["pap:amber"]));
                total += shard["indicators_total"].as_u64().unwrap();
            }
            assert_eq!(total, u64::from(count));
        }
    });
}

#[test]
fn truncation_of_a_readdressed_list_waits_for_review() {
    let list = |count| String::from_iter((0..count).map(|it: u32| format!("host{it}.example\n")));

    alone_in_paused_time(async {
        let site = Site::start(1, list(40)).await;
        site.configure(None, list_settings()).await;
        let original = id_of(&site.current().await);
        site.readdress(original, json!({"audience": ["PL"]})).await;

        site.poll(list(5)).await;
        assert_eq!(values_of(&site.current().await).len(), 40);
    });
}
