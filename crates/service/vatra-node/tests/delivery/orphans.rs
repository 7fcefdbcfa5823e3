//! The indicators of a readdressed copy that cannot take its source's content, as when its original is gone.

use serde_json::{Value, json};
use vatra_api_types::{ImportReport, SubmissionId, SubmissionState};
use vatra_formats::{Format, ImportDefaults};
use vatra_node::read::IndicatorsQuery;
use vatra_protocol::RecordId;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::Tlp;

use crate::advance;
use crate::endings::{import_as, set_retention};
use crate::federation::{admin, edit};
use crate::polled::{Site, id_of, notices, single, values_of};
use crate::sources::alone_in_paused_time;

const FIRST: &str = "2023-01-01T12:00:00.000Z";
const LATER: &str = "2023-01-05T12:00:00.000Z";

fn host(number: usize) -> String {
    format!("host{number}.example")
}

fn indicator(number: usize) -> Value {
    json!({
        "type": "indicator", "spec_version": "2.1", "id": format!("indicator--00000000-0000-4000-8000-{number:012}"),
        "created": FIRST, "modified": FIRST, "valid_from": FIRST, "pattern_type": "stix",
        "pattern": format!("[domain-name:value = '{}']", host(number)),
    })
}

/// Returns a later version of an indicator, in which `field` has `value`.
fn changed(number: usize, field: &str, value: Value) -> Value {
    let mut indicator = indicator(number);
    indicator["modified"] = json!(LATER);
    indicator[field] = value;
    indicator
}

/// Returns `indicators`, followed by a report that refers to them.
fn with_report(mut indicators: Vec<Value>, modified: &str) -> Vec<Value> {
    let ids = Vec::from_iter(indicators.iter().map(|it| it["id"].clone()));
    indicators.push(json!({
        "type": "report", "spec_version": "2.1", "id": "report--00000000-0000-4000-8000-000000000001", "name": "Campaign",
        "created": FIRST, "modified": modified, "published": FIRST, "object_refs": ids,
    }));
    indicators
}

fn bundle(objects: &[Value]) -> String {
    // A bundle with a known ID would replace the loose indicators of the earlier one.
    let id = format!("bundle--00000000-0000-4000-8000-{:012}", objects.len());
    json!({"type": "bundle", "id": id, "objects": objects}).to_string()
}

async fn import(site: &Site, objects: &[Value]) -> ImportReport {
    let defaults = ImportDefaults {
        unlabelled_tlp: Some(Tlp::Green),
        audience: Some(vec!["LT".to_owned()]),
        ..ImportDefaults::default()
    };
    import_as(site, &bundle(objects), Format::Stix, &defaults).await
}

#[derive(Clone, Copy, Debug)]
enum Original {
    Stored,
    Erased,
    Pruned,
}

/// Readdresses the only active alert to more readers, and leaves its original as `fate` says. Returns the copy.
async fn widen(site: &mut Site, fate: Original) -> RecordId {
    let original = id_of(&site.current().await);
    let request = json!({"audience": ["LT", "PL"]});
    let copy = site.readdress(original, request).await;

    match fate {
        Original::Stored => {}
        Original::Erased => {
            let (node, caller) = (site.node(), admin());
            let records = node.records();
            let erased = records.erase_versions(&caller, original, "Mistake".to_owned(), None);
            erased.await.unwrap();
        }
        Original::Pruned => {
            set_retention(site).await;
            site.outlast_retention(original).await;
        }
    }
    copy
}

/// Returns the values of those indicators of `alert` for which `is_wanted` holds.
async fn values(site: &Site, alert: RecordId, is_wanted: fn(&Indicator) -> bool) -> Vec<String> {
    let query = IndicatorsQuery {
        after: None,
        limit: 1_000,
    };
    let page = site.node().reader(&admin()).indicators(alert, query).await;
    let wanted = page.unwrap().unwrap().items.into_iter().filter(is_wanted);
    wanted.filter_map(|it| it.value).collect()
}

fn is_unblocked(indicator: &Indicator) -> bool {
    indicator.to_ids == Some(false)
}

#[test]
fn wider_copy_stops_blocking_an_indicator_when_its_source_does() {
    for fate in [Original::Stored, Original::Erased, Original::Pruned] {
        for has_report in [true, false] {
            alone_in_paused_time(async {
                let mut site = Site::start(1, String::new()).await;
                let mut objects = Vec::from_iter((0..4).map(indicator));
                if has_report {
                    objects = with_report(objects, FIRST);
                }
                import(&site, &objects).await;
                let copy = widen(&mut site, fate).await;

                import(&site, &[changed(2, "valid_until", json!(LATER))]).await;
                let pattern = json!("[domain-name:value = 'secret.example']");
                import(&site, &[changed(3, "pattern", pattern)]).await;
                let revoked = [0, 1].map(|number| changed(number, "revoked", json!(true)));
                import(&site, &revoked).await;
                // An earlier version does not undo any of that.
                import(&site, &objects).await;

                let unblocked = values(&site, copy, is_unblocked).await;
                let expired = values(&site, copy, |it| it.valid_until.is_some()).await;
                let case = format!("{fate:?} {has_report}");
                assert_eq!(unblocked, [0, 1, 3].map(host), "{case}");
                assert_eq!(expired, [host(2)], "{case}");
            });
        }
    }
}

/// Releases every pending submission, after the node has had time to remove those of erased items.
async fn release_all(site: &Site) {
    advance(120).await;

    let (node, caller) = (site.node(), admin());
    for submission in node.inbox().submissions(&caller).await.unwrap() {
        if submission.state == SubmissionState::Pending {
            let id = SubmissionId(submission.id);
            let request = serde_json::from_value(json!({})).unwrap();
            node.inbox().release(&caller, &id, request).await.unwrap();
        }
    }
}

fn stix_settings(has_review: bool) -> Value {
    json!({"format": "stix", "unlabelled_tlp": "green", "review": has_review})
}

#[test]
fn polled_report_ends_indicators_of_a_wider_copy_without_a_notice() {
    // The larger report has its indicators in parts.
    for count in [4, 600] {
        for fate in [Original::Stored, Original::Erased] {
            alone_in_paused_time(async {
                let mut indicators = Vec::from_iter((0..count).map(indicator));
                let report = bundle(&with_report(indicators.clone(), FIRST));
                let mut site = Site::start(1, report).await;
                site.configure(Some(&["LT"]), stix_settings(false)).await;
                let copy = widen(&mut site, fate).await;

                // The source itself is not cleared for this label.
                assert!(edit(&site.node(), copy, json!({"tlp": "red"})).await);

                indicators[count - 1] = changed(count - 1, "revoked", json!(true));
                indicators[1] = changed(1, "valid_until", json!(LATER));
                site.poll(bundle(&with_report(indicators, LATER))).await;

                let case = format!("{count} {fate:?}");
                let blocked = values(&site, copy, |it| !is_unblocked(it)).await;
                assert_eq!(blocked.len(), count - 1, "{case}");
                assert!(!blocked.contains(&host(count - 1)), "{case}");

                let expired = values(&site, copy, |it| it.valid_until.is_some()).await;
                assert_eq!(expired, [host(1)], "{case}");
                assert_eq!(json!(notices(&site.node()).await), json!([]), "{case}");
            });
        }
    }
}

#[test]
fn ending_does_not_repeat_the_notice_about_another_change() {
    for fate in [Original::Stored, Original::Erased] {
        alone_in_paused_time(async {
            let mut indicators = Vec::from_iter((0..3).map(indicator));
            let report = bundle(&with_report(indicators.clone(), FIRST));
            let mut site = Site::start(1, report).await;
            site.configure(Some(&["LT"]), stix_settings(false)).await;
            let copy = widen(&mut site, fate).await;
            let urgent = json!({"severity": "extreme", "urgency": "immediate"});
            assert!(edit(&site.node(), copy, urgent).await);

            for number in 0..2 {
                indicators[number] = changed(number, "revoked", json!(true));
                let report = bundle(&with_report(indicators.clone(), LATER));
                site.poll(report.replace("Campaign", "Renamed")).await;
            }

            let texts = notices(&site.node()).await.into_iter();
            let texts = Vec::from_iter(texts.filter_map(|it| it.text));
            let is_about_title = |text: &str| text.contains("has changed its title.");
            assert!(
                matches!(&texts[..], [text] if is_about_title(text)),
                "{fate:?} {texts:?}"
            );
        });
    }
}

#[test]
fn import_names_an_orphan_that_does_not_get_a_corrected_value() {
    alone_in_paused_time(async {
        let mut site = Site::start(1, String::new()).await;
        import(&site, &with_report(vec![indicator(0)], FIRST)).await;
        let copy = widen(&mut site, Original::Erased).await;

        let pattern = json!("[domain-name:value = 'other.example']");
        let report = import(&site, &[changed(0, "pattern", pattern)]).await;
        let problems = json!(report.problems).to_string();
        assert!(problems.contains(&copy.to_string()), "{problems}");
    });
}

#[test]
fn endings_wait_for_their_review_although_the_original_was_erased() {
    alone_in_paused_time(async {
        let mut indicators = Vec::from_iter((0..4).map(indicator));
        let mut site = Site::start(1, bundle(&indicators)).await;
        site.configure(Some(&["LT"]), stix_settings(true)).await;
        release_all(&site).await;
        let copy = widen(&mut site, Original::Erased).await;

        indicators[0] = changed(0, "revoked", json!(true));
        indicators[1] = changed(1, "valid_until", json!(LATER));
        site.poll(bundle(&indicators)).await;
        assert!(values(&site, copy, is_unblocked).await.is_empty());

        release_all(&site).await;
        assert_eq!(values(&site, copy, is_unblocked).await, [0, 1].map(host));
    });
}

#[test]
fn earlier_expiry_does_not_ask_for_the_cancellation_of_a_wider_copy() {
    alone_in_paused_time(async {
        let mut site = Site::start(1, String::new()).await;
        let indicators = Vec::from_iter((0..2).map(indicator));
        import(&site, &with_report(indicators, FIRST)).await;
        widen(&mut site, Original::Stored).await;

        let report = import(&site, &[changed(1, "valid_until", json!(LATER))]).await;
        assert_eq!(json!(report.problems), json!([]));
    });
}

#[test]
fn desk_is_told_once_when_the_source_drops_a_value_that_an_orphan_has() {
    for edits in [
        json!({"severity": "extreme", "urgency": "immediate"}),
        json!({"title": "Ours"}),
    ] {
        alone_in_paused_time(async {
            let mut site = Site::start(1, single(0, "tlp:green", &["bank", "clinic"])).await;
            site.configure(Some(&["LT"]), json!({})).await;
            let copy = widen(&mut site, Original::Erased).await;
            assert!(edit(&site.node(), copy, edits.clone()).await);

            site.poll(single(1, "tlp:green", &["bank", "clinic"])).await;
            assert!(notices(&site.node()).await.is_empty());

            // A person may have added the value before the alert was readdressed, so it stays.
            for version in 2..4 {
                site.poll(single(version, "tlp:green", &["bank"])).await;
                assert_eq!(values_of(&site.current().await).len(), 2);
                assert_eq!(notices(&site.node()).await.len(), 1, "{edits} {version}");
            }
        });
    }
}
