//! The decisions of people about one warning of a CAP bulletin, after its source has restricted it.

use serde_json::{Value, json};
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;

use crate::advance;
use crate::federation::{admin, edit};
use crate::polled::{Site, id_of};
use crate::restrictions::erase_as_asked;
use crate::sources::alone_in_paused_time;
use crate::versions::message;

/// The event and the area of a warning.
type Warning = [&'static str; 2];

const FLOOD: Warning = ["Flood", "Riverton"];

/// Returns the message `number` of a bulletin with these `warnings`.
fn bulletin(start: WallMs, number: u64, warnings: &[Warning]) -> String {
    let kind = if number == 0 { "Alert" } else { "Update" };
    let single = message(start, number, kind, &format!("Advice {number}."));
    let (head, info) = single.split_once("<info>").unwrap();
    let info = info.strip_suffix("</alert>").unwrap();

    let block = |[event, area]: &Warning| {
        // Blocks that differ only in their area would be one warning.
        let info = info.replace(
            "<instruction>",
            &format!("<headline>{area}</headline><instruction>"),
        );
        format!("<info>{info}")
            .replace("Flood", event)
            .replace("Riverton", area)
    };
    format!(
        "{head}{}</alert>",
        String::from_iter(warnings.iter().map(block))
    )
}

/// Returns the only active alert about `warning`.
async fn active(site: &Site, [event, area]: Warning) -> Value {
    let mut alerts = site.active().await;
    alerts.retain(|it| it["event"] == event && it["areas"][0]["description"] == area);
    assert_eq!(alerts.len(), 1, "{event} in {area}: {alerts:?}");
    alerts.remove(0)
}

#[test]
fn decisions_about_an_erased_warning_reach_its_successor_and_no_other() {
    let sealed: Option<&[&str]> = Some(&["LT", "PL"]);
    for (audience, other, erases_both) in [
        (None, ["Storm", "Riverton"], false),
        (sealed, ["Flood", "Hillside"], false),
        (sealed, ["Flood", "Hillside"], true),
    ] {
        alone_in_paused_time(async {
            let start = WallMs(wall().0 - 600_000);
            let site = Site::start(1, bulletin(start, 0, &[FLOOD, other])).await;
            site.configure(audience, json!({"format": "cap", "tlp": "green"}))
                .await;
            let readers = active(&site, other).await["audience"].take();

            let flood = id_of(&active(&site, FLOOD).await);
            assert!(edit(&site.node(), flood, json!({"severity": "minor"})).await);
            site.readdress(flood, json!({"audience": ["PL"]})).await;

            site.poll(bulletin(start, 1, &[FLOOD, other]).replace("Public", "Restricted"))
                .await;
            if erases_both {
                erase_as_asked(&site).await;
            } else {
                advance(1).await;
                let (node, caller) = (site.node(), admin());
                let erasure =
                    node.sources()
                        .erase_restricted(&caller, flood, "Restricted".to_owned());
                erasure.await.unwrap();
                site.wait_for_poll().await;
            }

            for (number, warnings) in [(2, [FLOOD, other]), (3, [other, FLOOD])] {
                site.poll(bulletin(start, number, &warnings)).await;
                let state = |alert: Value| {
                    json!([alert["instruction"], alert["severity"], alert["audience"]])
                };
                let advice = format!("Advice {number}.");

                assert_eq!(
                    state(active(&site, FLOOD).await),
                    json!([advice, "minor", ["PL", "UA"]])
                );
                assert_eq!(
                    state(active(&site, other).await),
                    json!([advice, "extreme", readers])
                );
            }
        });
    }
}

#[test]
fn warning_of_another_event_or_area_takes_over_no_decisions() {
    let hillside = ["Flood", "Hillside"];
    let extended = vec![
        FLOOD,
        hillside,
        ["Storm", "Riverton"],
        ["Flood", "Lakeside"],
    ];
    for later in [vec![hillside], extended] {
        alone_in_paused_time(async {
            let start = WallMs(wall().0 - 600_000);
            let site = Site::start(1, bulletin(start, 0, &[FLOOD, hillside])).await;
            let sealed: Option<&[&str]> = Some(&["LT", "PL"]);
            site.configure(sealed, json!({"format": "cap", "tlp": "green"}))
                .await;
            let readers = active(&site, hillside).await["audience"].take();

            let flood = id_of(&active(&site, FLOOD).await);
            assert!(edit(&site.node(), flood, json!({"severity": "minor"})).await);
            site.readdress(flood, json!({"audience": ["PL"]})).await;

            site.poll(bulletin(start, 1, &[FLOOD, hillside]).replace("Public", "Restricted"))
                .await;
            erase_as_asked(&site).await;

            site.poll(bulletin(start, 2, &later)).await;
            for warning in later.iter().filter(|it| **it != FLOOD) {
                let alert = active(&site, *warning).await;
                assert_eq!(alert["severity"], "extreme", "{warning:?}");
                assert_eq!(alert["audience"], readers, "{warning:?}");
            }
        });
    }
}

#[test]
fn update_that_references_only_a_restricted_one_continues_its_bulletin() {
    let storm = ["Storm", "Riverton"];
    let sealed: Option<&[&str]> = Some(&["LT", "PL"]);
    for audience in [None, sealed] {
        alone_in_paused_time(async {
            let start = WallMs(wall().0 - 600_000);
            let site = Site::start(1, bulletin(start, 0, &[FLOOD, storm])).await;
            site.configure(audience, json!({"format": "cap", "tlp": "green"}))
                .await;
            let survivor = id_of(&active(&site, storm).await);

            let flood = id_of(&active(&site, FLOOD).await);
            assert!(edit(&site.node(), flood, json!({"severity": "minor"})).await);
            site.readdress(flood, json!({"audience": ["PL"]})).await;

            site.poll(bulletin(start, 1, &[FLOOD, storm]).replace("Public", "Restricted"))
                .await;
            advance(1).await;
            let (node, caller, reason) = (site.node(), admin(), "Restricted".to_owned());
            let erasure = node.sources().erase_restricted(&caller, flood, reason);
            erasure.await.unwrap();
            site.wait_for_poll().await;

            site.poll(bulletin(start, 2, &[FLOOD, storm]).replace("org,0,", "org,1,"))
                .await;
            let successor = active(&site, FLOOD).await;
            assert_eq!(successor["severity"], "minor");
            assert_eq!(successor["audience"], json!(["PL", "UA"]));

            let continued = active(&site, storm).await;
            assert_eq!(id_of(&continued), survivor);
            assert_eq!(continued["instruction"], "Advice 2.");
        });
    }
}
