use proptest::prelude::*;
use serde_json::{Value, json};
use vatra_protocol::{FieldError, MemberCode, WallMs};

use super::*;
use crate::alert_elements::{Indicator, read_element};
use crate::draft::{AlertDraft, AlertPatch};
use crate::view::AlertView;

const MD5: &str = "0f343b0931126a20f133d67c2b018a3b";

fn publish(indicators: Value) -> Result<Vec<Indicator>, FieldError> {
    let draft = json!({"kind": "threat", "title": "T", "severity": "minor", "sectors": ["energy"], "tlp": "green",
        "indicators": indicators});
    AlertDraft::from_json(draft.to_string().as_bytes()).map(|draft| draft.indicators)
}

fn view(fields: &Value) -> AlertView {
    let mut view = json!({
        "id": "00".repeat(16), "code": "0000-0000", "owner": "UA", "writers": ["UA"], "kind": "threat",
        "status": "active", "class": "routine", "title": "T", "severity": "minor", "tlp": "green", "sectors": ["energy"],
        "issued_at": "2026-01-15T06:30:00.000Z", "modified_at": "2026-01-15T06:30:00.000000Z",
        "cancel_disputed": false, "newer_than_node": false, "version": [],
    });
    view.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    serde_json::from_value(view).unwrap()
}

#[test]
fn values_are_refanged_and_types_are_canonical() {
    for (given, text, kind, value) in [
        ("domain", "bad[.]example", "domain", "bad.example"),
        (
            "FQDN",
            " *.Padded(dot)Example.\u{200b}",
            "domain",
            "padded.example",
        ),
        (
            "hostname",
            "straße.example",
            "domain",
            "xn--strae-oqa.example",
        ),
        ("", "приклад.укр", "domain", "xn--80aikifvh.xn--j1amh"),
        (
            "",
            "login-dot-shop.example.com",
            "domain",
            "login-dot-shop.example.com",
        ),
        (
            "url",
            "hXXps[://]Bad[.]example.:443/Login[.]php",
            "url",
            "https://bad.example/Login.php",
        ),
        (
            "",
            "bad.example:8080/a?b=http://c",
            "url",
            "http://bad.example:8080/a?b=http://c",
        ),
        ("", "tcp://Bad.Example:1", "url", "tcp://bad.example:1"),
        ("ip-dst", "203.0.113[.]9", "ipv4-addr", "203.0.113.9"),
        ("ip", "2001:DB8[:]0::1/128", "ipv6-addr", "2001:db8::1"),
        ("cidr", "203.0.113.9/24", "ipv4-addr", "203.0.113.0/24"),
        ("", "::ffff:203.0.113.9/120", "ipv4-addr", "203.0.113.0/24"),
        ("ip-src", "::ffff:203.0.113.9", "ip-src", "203.0.113.9"),
        ("", "[2001:db8::1]:443", "ip-dst|port", "2001:db8::1|443"),
        (
            "domain|ip",
            "Bad[.]example|203.0.113[.]9",
            "domain|ip",
            "bad.example|203.0.113.9",
        ),
        (
            "email-addr",
            "Boss[at]Bad[.]example",
            "email",
            "boss@bad.example",
        ),
        ("SHA-256", &"AB".repeat(32), "sha256", &"ab".repeat(32)),
        ("", MD5, "md5", MD5),
        (
            "filename|MD5",
            &format!("a|b.exe|{MD5}"),
            "filename|md5",
            &format!("a|b.exe|{MD5}"),
        ),
        (
            "file-name",
            " photo(at)home.jpg",
            "filename",
            "photo(at)home.jpg",
        ),
        ("Mutex", " Global[.]x ", "Mutex", " Global[.]x "),
    ] {
        let item = if given.is_empty() {
            json!({"value": text})
        } else {
            json!({"type": given, "value": text})
        };
        let normal = publish(json!([item])).unwrap();
        assert_eq!(normal[0].kind.as_str(), kind);
        assert_eq!(normal[0].value.as_deref(), Some(value));
        assert_eq!(publish(json!(normal)).unwrap(), normal);
    }
}

#[test]
fn invalid_value_is_named() {
    for (kind, value) in [
        ("ipv4-addr", "203.0.113.999"),
        ("ip", "203.0.113.09"),
        ("cidr", "203.0.113.0/33"),
        ("domain", "203.0.113.9"),
        ("domain", "example"),
        ("domain", "a b.example"),
        ("domain", "32.9.113.0.203.rpz-ip"),
        ("url", "2026/12"),
        ("url", "https://a.example/ https://b.example/"),
        ("email", "a b@bad.example"),
        ("sha256", MD5),
        ("ip-dst|port", "203.0.113.9|65536"),
        ("filename", " "),
    ] {
        let error = publish(json!([{"value": MD5}, {"type": kind, "value": value}])).unwrap_err();
        assert!(
            error.field == "indicators[1].value" && error.problem.contains(value),
            "{error}"
        );

        let patch = json!({"indicators": {"add": [{"iid": "a", "type": kind, "value": value}]}});
        assert_eq!(
            AlertPatch::from_json(patch.to_string().as_bytes())
                .unwrap_err()
                .field,
            "indicators[0].value"
        );
    }

    for value in [
        "203.0.113.999",
        "203.0.113.0/33",
        "invoice.exe",
        "12:30:45",
        "",
    ] {
        assert_eq!(
            publish(json!([{"value": value}])).unwrap_err().field,
            "indicators[0].value",
            "{value}"
        );
    }

    assert_eq!(
        publish(json!([{"iid": "", "value": MD5}]))
            .unwrap_err()
            .field,
        "indicators[0].iid"
    );
}

#[test]
fn derived_ids_are_stable_and_collapse_exact_duplicates() {
    let items = publish(
        json!([{"value": "bad[.]example"}, {"value": MD5}, {"type": "fqdn", "value": "BAD.example"}]),
    );
    assert_eq!(
        items,
        publish(json!([{"value": "bad.example"}, {"value": MD5}]))
    );
    assert_eq!(items.unwrap().len(), 2);
    let error = publish(json!([{"value": MD5}, {"value": MD5, "to_ids": false}])).unwrap_err();
    assert_eq!(error.field, "indicators[1]");
}

#[test]
fn stored_invalid_value_stays_visible_and_editable() {
    let stored = json!({"iid": "a", "type": "ipv4-addr", "value": "203.0.113.999"});
    assert!(read_element::<Indicator>(&stored.to_string()).is_some());
    assert!(read_element::<Indicator>(r#"{"value":"bad.example"}"#).is_none());
    let alert = view(&json!({"indicators": [stored]}));
    assert!(AlertDraft::from_view(alert.clone()).check().is_ok());

    let replace = |list: Value| {
        AlertPatch::from_json(json!({"indicators": list}).to_string().as_bytes())?.into_ops(&alert)
    };
    assert_eq!(replace(json!([stored, {"value": MD5}])).unwrap().len(), 1);

    let new = json!({"iid": "b", "type": "ipv4-addr", "value": "203.0.113.999"});
    assert_eq!(
        replace(json!([stored, new])).unwrap_err().field,
        "indicators[1].value"
    );
    assert!(
        AlertDraft::from_view(alert)
            .into_create("UA".parse::<MemberCode>().unwrap(), [0; 16])
            .is_ok()
    );
}

#[test]
fn indicator_is_actionable_only_if_every_condition_holds() {
    let now = "2026-02-01T00:00:00Z";
    let later = "2026-02-01T00:00:00.001Z";
    let is_actionable = |alert: Value, indicator: Value, for_exercise| {
        let indicator = serde_json::from_value(indicator).unwrap();
        view(&alert).is_actionable(&indicator, WallMs::parse(now).unwrap(), for_exercise)
    };

    let exercise = json!({"exercise": vatra_protocol::exercise::Exercise::from_name("X").unwrap()});
    assert!(
        is_actionable(json!({}), json!({}), false)
            && is_actionable(exercise.clone(), json!({}), true)
    );
    assert!(!is_actionable(json!({}), json!({}), true));
    assert!(!is_actionable(json!({"kind": "note"}), json!({}), false));

    let open = json!({"expires": later, "handling": ["pap:green", "chatham-house"]});
    assert!(is_actionable(
        open,
        json!({"valid_from": now, "valid_until": later, "last_seen": now}),
        false
    ));

    for indicator in [
        json!({"to_ids": false}),
        json!({"valid_from": later}),
        json!({"valid_until": now}),
    ] {
        assert!(
            !is_actionable(json!({}), indicator.clone(), false),
            "{indicator}"
        );
    }

    let handling =
        ["no-automated-action", "pap:amber", "pap:red"].map(|word| json!({"handling": [word]}));
    let ended = ["resolved", "superseded", "cancelled"].map(|word| json!({"status": word}));
    for alert in handling
        .into_iter()
        .chain(ended)
        .chain([json!({"expires": now}), exercise])
    {
        assert!(
            !is_actionable(alert.clone(), json!({"to_ids": true}), false),
            "{alert}"
        );
    }
}

fn value_text() -> impl Strategy<Value = String> {
    let name = "([a-zA-Z0-9ßїж_-]{1,8}\\.){1,3}(example|COM|укр)\\.?";
    prop_oneof![
        any::<IpAddr>().prop_map(|address| address.to_string()),
        (any::<IpAddr>(), 0..=32).prop_map(|(address, bits)| format!("{address}/{bits}")),
        name,
        (
            "(https?|ftp|tcp)://(u:p@)?",
            name,
            "(:[0-9]{1,4})?(/[a-zA-Zї.,%]{0,6}){0,3}(\\?a=b\\.c)?"
        )
            .prop_map(|(scheme, host, rest)| scheme + &host + &rest),
        ("[a-zA-Z+]{1,5}(\\.x)?@", name).prop_map(|(local, host)| local + &host),
        "[0-9a-fA-F]{40}",
    ]
}

proptest! {
    #[test]
    fn normalisation_is_idempotent_and_survives_defanging(text in value_text()) {
        let value = Observable::detect(&text).unwrap();
        prop_assert_eq!(Observable::detect(&value.to_string()), Some(value.clone()));
        prop_assert_eq!(
            ValueType::of(value.type_name()).unwrap().parse(&text),
            Some(value.clone())
        );
        prop_assert_eq!(refang(&defang(&value)).into_owned(), value.to_string());
        prop_assert_eq!(value.host().is_some(), value.value_type() == ValueType::Url);
    }

    #[test]
    fn refang_is_idempotent_and_parsing_never_panics(
        text in r"([\[\](){}.:/@|]|hxxp|dot|at|ї|1|\PC){0,24}",
    ) {
        let plain = refang(&text);
        prop_assert_eq!(&refang(&plain), &plain);
        let _ = Indicator {
            value: Some(text.clone()),
            ..Indicator::default()
        }
        .normalize();
    }
}
