//! The comparison of a site with a declaration, and its export.

use std::fs;

use serde_json::{Value, json};
use vatra_api_types::EntryState::{
    self, Absent, Differs, Invalid, NotComparable, Same, Undeclared,
};
use vatra_api_types::{EntryDiff, IfMatch, Role, SiteDeclaration, SiteDiff};
use vatra_config::layout::SEALING_DIR;
use vatra_node::delivery::SubscriptionAction;
use vatra_runtime::caller::Caller;
use vatra_schema::draft::ContactPatch;
use vatra_schema::enums::Tlp;
use vatra_stream::Start;

use crate::calls::add_contact;
use crate::federation::{Federation, admin};
use crate::sources::alone_in_paused_time;
use crate::{advance, in_paused_time};

/// Returns the request for a webhook. Nothing is published while one runs, so it never connects.
fn webhook(tlp: &str) -> Value {
    let sink =
        json!({"kind": "webhook", "url": "http://127.0.0.1:1/", "allow_private": true, "tlp": tlp});
    json!({"sink": sink, "replace": true})
}

pub(crate) fn pager() -> Value {
    let mut request = webhook("green");
    request["sink"]["attention"] = json!({"escalate_seconds": 300, "recipients": {"primary": "a"}});
    request
}

fn green_admin() -> Caller {
    Caller::new("admin", Role::Admin, Tlp::Green)
}

async fn diff(federation: &Federation, caller: &Caller, subscriptions: Value) -> SiteDiff {
    let declaration = serde_json::from_value(json!({"subscriptions": subscriptions})).unwrap();
    let node = federation.node(0);
    node.admin().diff_site(caller, declaration).await.unwrap()
}

/// Returns the name and state of each entry, and whether it has a problem.
fn states(diff: &SiteDiff) -> Vec<(&str, EntryState, bool)> {
    let items = diff.items.iter();
    items
        .map(|it| (&*it.name, it.state, it.problem.is_some()))
        .collect()
}

#[test]
fn prune_spares_clients_the_last_pager_and_higher_labels() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        federation.subscribe("old", webhook("green")).await;
        federation.subscribe("pager", pager()).await;
        federation.subscribe("red", webhook("red")).await;
        let node = federation.node(0);
        let subscriptions = node.subscriptions();
        let caller = admin();
        let opened = subscriptions.open(&caller, "client".to_owned(), Start::Now, &[]);
        opened.await.unwrap();

        let undeclared = diff(&federation, &green_admin(), json!({})).await;
        let expected = [
            ("old", Undeclared, false),
            ("pager", Undeclared, true),
            ("red", Undeclared, true),
        ];
        assert_eq!(states(&undeclared), expected);

        // Only a pager that runs can take the place of the last one.
        let declared = json!({"new": pager(), "old": webhook("green"), "red": webhook("green")});
        let renamed = diff(&federation, &green_admin(), declared.clone()).await;
        let expected = [
            ("new", Absent, false),
            ("old", Same, false),
            ("pager", Undeclared, false),
            ("red", NotComparable, true),
        ];
        assert_eq!(states(&renamed), expected);
        assert_eq!(renamed.items[3].fields, []);

        federation.subscribe("new", pager()).await;
        let paused = subscriptions.control(&caller, "new".to_owned(), SubscriptionAction::Pause);
        paused.await.unwrap();
        let paused = diff(&federation, &green_admin(), declared).await;
        assert_eq!(states(&paused)[2], ("pager", Undeclared, true));
        assert_eq!(paused.items[0].paused.as_deref(), Some("by admin"));
    });
}

#[test]
fn prune_spares_an_entry_that_is_behind_on_every_node() {
    in_paused_time(async {
        let federation = Federation::with_site_of(3).await;
        advance(10).await;
        federation.subscribe("old", webhook("green")).await;
        let (node, caller) = (federation.node(0), admin());
        let subscriptions = node.subscriptions();
        let paused = subscriptions.control(&caller, "old".to_owned(), SubscriptionAction::Pause);
        paused.await.unwrap();

        federation.publish(2, json!({})).await;
        advance(5).await;
        federation
            .subscribe("recent", json!({"token": "admin"}))
            .await;
        advance(5).await;

        for node in (0..3).map(|index| federation.node(index)) {
            let diff = node
                .admin()
                .diff_site(&caller, SiteDeclaration::default())
                .await
                .unwrap();
            let expected = [("old", Undeclared, true), ("recent", Undeclared, false)];
            assert_eq!(states(&diff), expected);

            let problem = json!(diff.items[0].problem).to_string();
            assert!(problem.contains("behind by 2 changes"), "{problem}");
            assert!(problem.contains("`vatra sink remove old`"), "{problem}");
        }
    });
}

#[test]
fn source_is_renamed_or_changes_its_format_only_visibly() {
    alone_in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let (node, caller) = (federation.node(0), admin());
        let source = json!({"kind": "document", "url": "http://127.0.0.1:1/", "tlp": "green"});
        let with = |field: &str, value: Value| {
            let mut changed = source.clone();
            changed[field] = value;
            changed
        };
        let request = json!({"source": with("format", json!("list"))});
        let request = serde_json::from_value(request).unwrap();
        node.sources()
            .put(&caller, "old".to_owned(), request)
            .await
            .unwrap();

        let diff = async |sources: Value| {
            let declaration = serde_json::from_value(json!({"sources": sources})).unwrap();
            node.admin().diff_site(&caller, declaration).await.unwrap()
        };
        let moved = with("url", json!("http://127.0.0.1:1/other"));
        for (sources, expected) in [
            (json!({"new": source}), [Invalid, Undeclared]),
            (
                json!({"new": with("take_over", json!(true))}),
                [Absent, Undeclared],
            ),
            (json!({"new": moved}), [Absent, Undeclared]),
            (json!({"new": source, "old": source}), [Absent, Same]),
        ] {
            let items = diff(sources).await.items;
            assert_eq!(Vec::from_iter(items.iter().map(|it| it.state)), expected);
        }

        let changed = diff(json!({"old": moved})).await;
        let fields = changed.items[0].fields.iter().map(|it| &*it.field);
        assert_eq!(Vec::from_iter(fields), ["format", "url"]);
    });
}

#[test]
fn recipient_who_is_hidden_renamed_or_gone_does_not_make_a_pager_invalid() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let (node, caller) = (federation.node(0), admin());
        let id = add_contact(
            &node,
            &json!({"name": "Olena", "tlp": "amber", "audience": ["UA"]}),
        )
        .await;
        let mut request = pager();
        request["sink"]["attention"]["recipients"] = json!({"Olena": "a"});
        federation.subscribe("pager", request.clone()).await;

        let hidden = diff(&federation, &green_admin(), json!({"pager": request})).await;
        assert_eq!(states(&hidden), [("pager", NotComparable, true)]);

        let export = async |caller: &Caller| {
            let export = node.admin().export_site(caller).await.unwrap();
            json!(export.items[0].settings)
        };
        let patch = ContactPatch::from_json(br#"{"name": "Olena K."}"#).unwrap();
        let renamed = node
            .desk()
            .update_contact(&caller, id, patch, IfMatch::default());
        renamed.await.unwrap();
        let recipients = export(&caller).await["attention"]["recipients"].take();
        assert_eq!(recipients, json!({id.to_string(): null}));

        let left =
            node.desk()
                .update_contact(&caller, id, ContactPatch::left(), IfMatch::default());
        left.await.unwrap();
        for (caller, name) in [(admin(), "Olena"), (green_admin(), "(hidden contact 1)")] {
            let settings = export(&caller).await;
            assert_eq!(settings["attention"]["recipients"], json!({}));
            assert_eq!(settings["departed_recipients"], json!([name]));
        }
    });
}

#[test]
fn declaration_is_checked_and_normalised_like_a_request() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mail = json!({"sink": {
            "kind": "email", "url": "smtp://127.0.0.1:1", "tlp": "green", "from": "a@b.example", "to": ["c@b.example"],
        }});
        let mut stored = mail.clone();
        stored["filter"] = json!([vatra_sinks::DEFAULT_MAIL_CONDITION]);
        federation.subscribe("a-mail", stored).await;

        let mut large = webhook("green");
        large["sink"]["template"] =
            format!("\"{}\"", "a".repeat(vatra_site::SETTINGS_BYTES_MAX)).into();
        let mut stranger = pager();
        stranger["sink"]["attention"]["recipients"] = json!({"Nobody": "a"});
        let declared = json!({
            "a-mail": mail, "large": large, "red": webhook("red"), "stranger": stranger,
            "filter": {"token": "admin", "filter": ["colour=red"]}, "token": {"token": "nobody"},
        });

        let diff = diff(&federation, &green_admin(), declared).await;
        let (same, invalid) = diff.items.split_first().unwrap();
        assert_eq!(same.state, Same);
        assert!(invalid.iter().all(|it| it.state == Invalid));

        let field = |it: &EntryDiff| it.problem.as_ref().unwrap().field.clone().unwrap();
        let fields = Vec::from_iter(invalid.iter().map(field));
        assert_eq!(fields, ["sink", "tlp", "recipients", "filter", "token"]);
    });
}

#[test]
fn entry_beyond_the_limit_of_the_site_is_invalid() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let subscription = json!({"token": "admin"});
        federation
            .subscribe("undeclared", subscription.clone())
            .await;

        let names = (0..vatra_site::SUBSCRIPTIONS_MAX).map(|number| format!("s{number}"));
        let declared = names.map(|name| (name, subscription.clone())).collect();
        let diff = diff(&federation, &admin(), declared).await;
        assert_eq!(
            diff.items.iter().filter(|it| it.state == Invalid).count(),
            1
        );
    });
}

#[test]
fn subscription_of_a_client_differs_from_a_declared_one() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let node = federation.node(0);
        let caller = admin();
        let opened = node
            .subscriptions()
            .open(&caller, "siem".to_owned(), Start::Now, &[]);
        opened.await.unwrap();
        assert!(
            node.admin()
                .export_site(&caller)
                .await
                .unwrap()
                .items
                .is_empty()
        );

        let diff = diff(&federation, &caller, json!({"siem": {"token": "admin"}})).await;
        assert_eq!(states(&diff), [("siem", Differs, false)]);
    });
}

#[test]
fn conflict_names_the_fields_only_to_a_cleared_token() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let mut stored = pager();
        stored["sink"]["tlp"] = "red".into();
        federation.subscribe("pager", stored).await;

        let mut request = pager();
        request["replace"] = false.into();
        request["sink"]["attention"]["recipients"] = json!({"primary": "b", "backup": "c"});

        let node = federation.node(0);
        for (caller, fields) in [
            (admin(), ": attention.recipients, tlp"),
            (green_admin(), ""),
        ] {
            let request = serde_json::from_value(request.clone()).unwrap();
            let added = node
                .subscriptions()
                .put(&caller, "pager".to_owned(), request);
            let expected =
                format!("subscription pager already exists with different settings{fields}");
            assert_eq!(added.await.unwrap_err().detail, expected);
        }
    });
}

#[test]
fn node_without_quorum_or_sealing_key_says_what_it_cannot_know() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        advance(10).await;
        federation.subscribe("pager", pager()).await;
        let declared = json!({"pager": pager()});
        assert!(
            diff(&federation, &admin(), declared.clone())
                .await
                .has_quorum
        );

        federation.split(0);
        let alone = diff(&federation, &admin(), declared.clone()).await;
        assert!(!alone.has_quorum);
        assert_eq!(states(&alone), [("pager", Same, false)]);

        federation.stop(0).await;
        fs::remove_dir_all(federation.dir(0).join(SEALING_DIR)).unwrap();
        federation.heal().await;
        advance(10).await;
        let keyless = diff(&federation, &admin(), declared).await;
        assert_eq!(states(&keyless), [("pager", NotComparable, true)]);

        let export = federation
            .node(0)
            .admin()
            .export_site(&admin())
            .await
            .unwrap();
        assert!(export.items[0].problem.is_some() && export.items[0].settings.is_empty());
    });
}
