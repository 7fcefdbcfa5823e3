//! What a later import must not undo: endings after a change of the charter, expiries after pruning, and labels.

use serde_json::{Value, json};
use vatra_api_types::{ImportReport, ImportRequest};
use vatra_formats::{Format, ImportDefaults, import};
use vatra_node::import::admit;
use vatra_protocol::charter::Retention;
use vatra_protocol::{Audience, MemberCode, WallMs};
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;

use crate::federation::{admin, edit};
use crate::polled::{Site, alerts, id_of, single};
use crate::sources::alone_in_paused_time;
use crate::versions::{message, put};

fn codes(codes: &[&str]) -> Vec<MemberCode> {
    codes.iter().map(|code| code.parse().unwrap()).collect()
}

async fn set_group(site: &Site, members: &[&str]) {
    let members = Audience::try_from(codes(members)).unwrap();
    let federation = &site.federation;
    let amended = federation.amend_charter(|it| it.set_group("baltic", Some(members)).unwrap());
    amended.await;
}

/// Gives the charter a retention period of one hour.
pub(crate) async fn set_retention(site: &Site) {
    let retention = Retention {
        seconds: 3_600,
        waived: codes(&["EE", "PL"]),
    };
    let federation = &site.federation;
    let amended = federation.amend_charter(|it| it.set_retention(Some(retention)).unwrap());
    amended.await;
}

/// Imports a MISP file for the readers `to`, as `vatra alert import` does.
async fn import_file(site: &Site, file: &str, to: Option<&str>, unlabelled_tlp: Option<Tlp>) {
    let defaults = ImportDefaults {
        audience: to.map(|name| vec![name.to_owned()]),
        unlabelled_tlp,
        ..ImportDefaults::default()
    };
    import_as(site, file, Format::Misp, &defaults).await;
}

pub(crate) async fn import_as(
    site: &Site,
    file: &str,
    format: Format,
    defaults: &ImportDefaults,
) -> ImportReport {
    let mut report = ImportReport::default();
    let items = import(file.as_bytes(), format, defaults);
    let request = ImportRequest {
        items: items
            .filter_map(|item| admit(item, Tlp::Red, &mut report))
            .collect(),
        take_over: false,
    };

    let node = site.node();
    let imported = node.imports().import_file(&admin(), request).await;
    imported.unwrap()
}

#[test]
fn cancelled_item_stays_cancelled_after_a_member_has_left_its_group() {
    alone_in_paused_time(async {
        let site = Site::start(1, String::new()).await;
        set_group(&site, &["LT", "PL"]).await;

        let file = single(0, "tlp:green", &["hospital"]);
        let request = || json!({"audience": ["@baltic"]});
        import_file(&site, &file, Some("@baltic"), None).await;
        put(&site, request()).await;
        for alert in site.active().await {
            assert!(edit(&site.node(), id_of(&alert), json!({"status": "cancelled"})).await);
        }

        set_group(&site, &["LT"]).await;
        import_file(&site, &file, Some("@baltic"), None).await;
        assert!(!put(&site, request()).await.created);
        assert!(site.active().await.is_empty());

        // An alarm fires again once its source has ended it, and only for the remaining members.
        let mut ending = request();
        ending["source_status"] = json!("resolved");
        put(&site, ending).await;
        assert!(put(&site, request()).await.created);
        assert_eq!(site.current().await["audience"], json!(["LT", "UA"]));

        // Whoever names fewer readers imports the file again on purpose.
        import_file(&site, &file, Some("LT"), None).await;
        assert_eq!(site.active().await.len(), 2);
    });
}

#[test]
fn expired_item_does_not_return_after_it_was_pruned() {
    for is_warning in [true, false] {
        alone_in_paused_time(async {
            let (body, format) = match is_warning {
                true => (message(WallMs(wall().0), 0, "Alert", "Leave."), "cap"),
                false => (single(0, "tlp:green", &["hospital"]), "misp"),
            };
            let mut site = Site::start(1, body).await;
            set_retention(&site).await;

            site.configure(None, json!({"format": format})).await;
            let id = id_of(&site.current().await);
            if !is_warning {
                let expires = wall().plus(60_000);
                assert!(edit(&site.node(), id, json!({"expires": expires})).await);
            }

            site.outlast_retention(id).await;

            site.configure(None, json!({"format": format})).await;
            assert_eq!(alerts(&site.node()).await, Vec::<Value>::new());
        });
    }
}

#[test]
fn later_file_without_a_label_does_not_lower_that_of_its_item() {
    alone_in_paused_time(async {
        let site = Site::start(1, String::new()).await;
        let labelled = single(0, "tlp:amber", &["victim"]);
        import_file(&site, &labelled, Some("LT"), None).await;
        let id = id_of(&site.current().await);

        for has_ended in [false, true] {
            if has_ended {
                assert!(edit(&site.node(), id, json!({"status": "resolved"})).await);
            }

            let unlabelled = single(1, "other", &["victim"]);
            for (to, tlp) in [
                (None, None),
                (None, Some(Tlp::Green)),
                (Some("@all"), Some(Tlp::Green)),
                (Some("LT"), Some(Tlp::Green)),
            ] {
                import_file(&site, &unlabelled, to, tlp).await;
                let all = alerts(&site.node()).await;
                assert!(
                    matches!(&all[..], [only] if only["tlp"] == "amber"),
                    "{to:?} {tlp:?} {all:?}"
                );
            }
        }
    });
}
