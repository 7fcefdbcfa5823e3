//! The indicators of a readdressed copy whose original was erased or pruned.

use serde_json::{Value, json};
use vatra_formats::{Format, ImportDefaults};
use vatra_node::read::IndicatorsQuery;
use vatra_protocol::RecordId;
use vatra_protocol::charter::Retention;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::Tlp;

use crate::endings::{codes, import_as};
use crate::federation::{admin, edit};
use crate::polled::{Site, id_of, notices, single, values_of};
use crate::sources::alone_in_paused_time;

const FIRST: &str = "2023-01-01T12:00:00.000Z";
const LATER: &str = "2023-01-05T12:00:00.000Z";

fn indicator(number: usize) -> Value {
    json!({
        "type": "indicator", "spec_version": "2.1", "id": format!("indicator--00000000-0000-4000-8000-{number:012}"),
        "created": FIRST, "modified": FIRST, "valid_from": FIRST, "pattern_type": "stix",
        "pattern": format!("[domain-name:value = 'host{number}.example']"),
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

async fn import(site: &Site, objects: &[Value]) {
    let defaults = ImportDefaults {
        unlabelled_tlp: Some(Tlp::Green),
        audience: Some(vec!["LT".to_owned()]),
        ..ImportDefaults::default()
    };
    import_as(site, &bundle(objects), Format::Stix, &defaults).await;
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
            let retention = Retention {
                seconds: 3_600,
                waived: codes(&["EE", "PL"]),
            };
            let federation = &site.federation;
            let amended = federation.amend_charter(|it| it.set_retention(Some(retention)).unwrap());
            amended.await;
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

                let mut ended = changed(2, "valid_until", json!(LATER));
                ended["pattern"] = json!("[domain-name:value = 'secret.example']");
                import(&site, &[ended]).await;
                let revoked = [0, 1].map(|number| changed(number, "revoked", json!(true)));
                import(&site, &revoked).await;
                // An earlier version does not undo any of that.
                import(&site, &objects).await;

                let unblocked = values(&site, copy, is_unblocked).await;
                let expired = values(&site, copy, |it| it.valid_until.is_some()).await;
                let case = format!("{fate:?} {has_report}");
                assert_eq!(unblocked, ["host0.example", "host1.example"], "{case}");
                assert_eq!(expired, ["host2.example"], "{case}");
            });
        }
    }
}

#[test]
fn polled_revocation_reaches_a_large_orphan_whose_label_is_above_the_source() {
    alone_in_paused_time(async {
        let mut indicators = Vec::from_iter((0..600).map(indicator));
        let mut site = Site::start(1, bundle(&with_report(indicators.clone(), FIRST))).await;
        let settings = json!({"format": "stix", "unlabelled_tlp": "green"});
        site.configure(Some(&["LT"]), settings).await;
        let copy = widen(&mut site, Original::Erased).await;
        assert!(edit(&site.node(), copy, json!({"tlp": "red"})).await);

        indicators[599] = changed(599, "revoked", json!(true));
        site.poll(bundle(&with_report(indicators, LATER))).await;

        assert_eq!(values(&site, copy, is_unblocked).await, ["host599.example"]);
    });
}

#[test]
fn desk_is_told_when_the_source_drops_a_value_that_an_orphan_has() {
    alone_in_paused_time(async {
        let mut site = Site::start(1, single(0, "tlp:green", &["bank", "clinic"])).await;
        site.configure(Some(&["LT"]), json!({})).await;
        widen(&mut site, Original::Erased).await;

        site.poll(single(1, "tlp:green", &["bank", "clinic"])).await;
        assert!(notices(&site.node()).await.is_empty());

        // A person may have added the value before the alert was readdressed, so it stays.
        site.poll(single(2, "tlp:green", &["bank"])).await;
        assert_eq!(values_of(&site.current().await).len(), 2);
        assert_eq!(notices(&site.node()).await.len(), 1);
    });
}
