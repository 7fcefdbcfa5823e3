//! Readdressed warnings whose messages each reference only the one before, which the original has never received.

use anyhow::ensure;
use serde_json::json;
use vatra_api_types::IfMatch;
use vatra_formats::import::cap::Role;
use vatra_formats::{Format, ImportDefaults};
use vatra_node::read::Dating;
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;

use crate::endings::import_as;
use crate::exports::entries;
use crate::federation::{admin, publish, view};
use crate::polled::{Site, id_of};
use crate::sources::alone_in_paused_time;
use crate::versions::message;
use crate::{advance, within};

const MINUTE_MS: u64 = 60_000;

/// Stores the note of a skipped update, as version 0.4.0 has done for every readdressed warning.
async fn note_skipped_update(site: &Site, start: WallMs, number: u64) {
    let sent = |number: u64| start.plus(number * MINUTE_MS);
    let timeline = [
        Role::Warning.entry(&number.to_string(), sent(number)),
        Role::Reference.entry(&(number - 1).to_string(), sent(number - 1)),
    ];

    let note = json!({
        "kind": "note", "audience": ["UA"], "severity": "extreme", "timeline": timeline,
        "external_id": format!("cap:met@example.org|{number}"),
        "source_modified": sent(number), "source_status": "superseded",
    });
    publish(&site.node(), 1, note).await;
}

/// Returns a message that references only the one before it.
fn chained(start: WallMs, number: u64, kind: &str) -> String {
    let reference = |number: u64| {
        let sent = start.plus(number * MINUTE_MS).to_string();
        format!(",{number},{}", &sent[..16])
    };
    let file = message(start, number, kind, &format!("Step {number}."));
    file.replace(&reference(0), &reference(number.saturating_sub(1)))
}

async fn import(site: &Site, start: WallMs, number: u64, kind: &str) {
    let file = chained(start, number, kind);
    let defaults = ImportDefaults {
        unlabelled_tlp: Some(Tlp::Green),
        ..ImportDefaults::default()
    };
    import_as(site, &file, Format::Cap, &defaults).await;
}

fn ten_minutes_ago() -> WallMs {
    WallMs((wall().0 / MINUTE_MS - 10) * MINUTE_MS)
}

#[test]
fn copy_of_a_warning_follows_the_chain_to_its_end() {
    // The original is erased before the update with this number, if there is one.
    for erased_before in [None, Some(1), Some(2), Some(4)] {
        alone_in_paused_time(async {
            let start = ten_minutes_ago();
            let site = Site::start(1, chained(start, 0, "Alert")).await;
            site.configure(None, json!({"format": "cap"})).await;

            let node = site.node();
            let original = id_of(&site.current().await);
            let mut copy = site
                .readdress(original, json!({"audience": ["LT", "PL"]}))
                .await;

            for number in 1..5 {
                if erased_before == Some(number) {
                    let (caller, reason) = (admin(), "Mistake".to_owned());
                    let erased = node
                        .records()
                        .erase_versions(&caller, original, reason, None);
                    erased.await.unwrap();
                }

                let before = site.current().await;
                site.poll(chained(start, number, "Update")).await;

                let current = site.current().await;
                assert_eq!(id_of(&current), copy, "{erased_before:?} {number}");
                assert_ne!(current["expires"], before["expires"]);
                if number == 2 {
                    copy = site.readdress(copy, json!({"audience": ["LT"]})).await;
                }
            }

            site.poll(chained(start, 5, "Cancel")).await;
            assert_eq!(view(&node, copy).await.unwrap()["status"], "cancelled");
        });
    }
}

#[test]
fn copy_of_a_warning_continues_past_the_updates_that_were_skipped() {
    for numbers in [&[1, 2, 3][..], &[2, 1], &[3, 1, 2], &[]] {
        alone_in_paused_time(async {
            let start = ten_minutes_ago();
            let site = Site::start(1, String::new()).await;
            import(&site, start, 0, "Alert").await;

            let original = id_of(&site.current().await);
            let copy = site.readdress(original, json!({"audience": ["LT"]})).await;
            for number in [1, 2] {
                note_skipped_update(&site, start, number).await;
            }

            let mut latest = 0;
            for &number in numbers {
                import(&site, start, number, "Update").await;
                latest = latest.max(number);

                let current = site.current().await;
                assert_eq!(id_of(&current), copy, "{numbers:?}");
                assert_eq!(current["instruction"], format!("Step {latest}."));
            }

            import(&site, start, latest.max(2) + 1, "Cancel").await;
            let ended = view(&site.node(), copy).await.unwrap();
            assert_eq!(ended["status"], "cancelled", "{numbers:?}");
        });
    }
}

#[test]
fn copy_continues_past_an_update_that_only_its_original_got_in_a_partition() {
    for updates in [2..2, 2..3] {
        alone_in_paused_time(async {
            let start = ten_minutes_ago();
            let mut site = Site::start(2, String::new()).await;
            import(&site, start, 0, "Alert").await;
            advance(2).await;
            let original = id_of(&site.current().await);

            site.federation.isolate(1);
            import(&site, start, 1, "Update").await;
            let request = serde_json::from_value(json!({"audience": ["LT"]})).unwrap();
            let (sibling, caller) = (site.federation.node(1), admin());
            let records = sibling.records();
            let readdressed =
                records.readdress_alert(&caller, original, request, IfMatch::default());
            let copy = readdressed.await.unwrap().written.id;

            site.federation.heal().await;
            let node = site.node();
            within(60, || {
                let mut records = entries(&node, Dating::LastChange).into_iter();
                ensure!(records.any(|entry| entry.record == copy));
                Ok(())
            })
            .await;

            for number in updates.clone() {
                import(&site, start, number, "Update").await;
                let current = site.current().await;
                assert_eq!(id_of(&current), copy);
                assert_eq!(current["instruction"], format!("Step {number}."));
            }

            import(&site, start, updates.end, "Cancel").await;
            assert_eq!(view(&node, copy).await.unwrap()["status"], "cancelled");
        });
    }
}
