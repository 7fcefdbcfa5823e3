use std::cell::Cell;
use std::collections::BTreeSet;

use super::*;

/// The console and the Python client derive their types from the file, and a review shows every change to the API.
#[test]
fn generated_reference_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json");
    let expected = format!("{:#}\n", document());
    if std::env::var_os("VATRA_UPDATE_REFERENCE").is_some() {
        std::fs::write(path, &expected).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == expected,
        "{path} is out of date; run `make reference`"
    );
}

#[test]
fn document_matches_route_table_and_roles() {
    let document = document();
    let mut described = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            described.insert((
                method.to_uppercase(),
                path.clone(),
                operation["x-vatra-role"].clone().to_string(),
            ));
        }
    }

    let expected: BTreeSet<_> = ROUTES
        .iter()
        .map(|route| {
            let role = match route.access {
                Access::Open => Value::Null,
                Access::Role(role) => json!(role.as_str()),
            };
            (
                route.method.to_string(),
                route.path.to_owned(),
                role.to_string(),
            )
        })
        .collect();
    assert_eq!(described, expected);
}

#[test]
fn every_field_of_an_alert_is_either_given_to_constituents_or_withheld() {
    const WITHHELD: [&str; 5] = [
        "audience",
        "claim",
        "conflict_writers",
        "exercise",
        "responses",
    ];

    let document = document();
    let mut fields = BTreeSet::new();
    for name in ["AlertDetail", "AlertListItem"] {
        let properties = document["components"]["schemas"][name]["properties"].as_object();
        fields.extend(properties.unwrap().keys().map(String::as_str));
    }

    let given = vatra_schema::view::CONSTITUENT_FIELDS.iter().copied();
    assert_eq!(fields, given.chain(WITHHELD).collect());
}

#[test]
fn all_references_resolve() {
    let document = document();
    let mut pending = vec![&document];
    let mut count = 0;
    while let Some(value) = pending.pop() {
        match value {
            Value::Object(fields) => {
                if let Some(Value::String(target)) = fields.get("$ref") {
                    let pointer = target.strip_prefix('#').unwrap();
                    assert!(
                        document.pointer(pointer).is_some(),
                        "{target} does not resolve"
                    );
                    count += 1;
                }
                pending.extend(fields.values());
            }
            Value::Array(items) => pending.extend(items),
            _ => {}
        }
    }

    assert!(count > 50, "only {count} references");
}

/// Every string that a schema accepts must also pass the validation function that the schema describes.
#[test]
#[ignore = "slow"]
fn string_schemas_agree_with_validation() {
    use proptest::prelude::*;
    use schemars::JsonSchema;
    use vatra_schema::check::{self, CheckResult};
    use vatra_schema::string_schemas::*;

    fn agree<T: JsonSchema>(texts: &str, check: impl Fn(&str) -> CheckResult) {
        let schema = Schemas::new().request::<T>();
        let validator = jsonschema::validator_for(&schema).unwrap();
        let accepted = Cell::new(0);
        let rejected = Cell::new(0);
        proptest!(ProptestConfig::with_cases(2000), |(text in texts)| {
            match validator.is_valid(&json!(text)) {
                true => {
                    accepted.set(accepted.get() + 1);
                    prop_assert_eq!(check(&text), Ok(()), "{:?} by {}", text, schema);
                }
                false => rejected.set(rejected.get() + 1),
            }
        });
        assert!(
            accepted.get() > 20 && rejected.get() > 20,
            "{accepted:?} accepted, {rejected:?} rejected by {schema}"
        );
    }

    let any = "[a-zA-Z0-9:.@ \t\n\r\u{b}\u{0}\u{7f}\u{85}\u{a0}\u{2028}\u{feff}їк-]{0,6}";
    agree::<Line>(any, |text| check::line("", text));
    agree::<Text<100>>(any, |text| check::text("", text, 100));
    agree::<Id>(any, |text| check::id("", text));
    agree::<Token<100>>(any, |text| check::token("", text, 100));
    agree::<Url>("[a-z1]{1,3}[:.][a-zї @\n\u{a0}]{0,3}", |text| {
        check::url("", text)
    });
    agree::<Language>("[a-zA-Z0-9 _-]{0,6}", |text| check::language("", text));
    agree::<Country>("[A-Zaї]{1,3}", |text| check::country("", text));
    agree::<Sha256Hex>("[0-9a-f]{62,64}[0-9F]?", |text| {
        check::hexadecimal("", text, 64)
    });
}

#[test]
fn every_array_declares_its_items() {
    let document = document();
    let mut pending = vec![&document];
    while let Some(value) = pending.pop() {
        let types = value["type"]
            .as_array()
            .map_or(std::slice::from_ref(&value["type"]), Vec::as_slice);
        assert!(
            !types.contains(&json!("array")) || value.get("items").is_some(),
            "{value}"
        );

        pending.extend(value.as_array().into_iter().flatten());
        pending.extend(
            value
                .as_object()
                .into_iter()
                .flat_map(|object| object.values()),
        );
    }
}
