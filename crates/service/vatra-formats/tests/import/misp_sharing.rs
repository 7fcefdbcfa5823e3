//! The importers publish only what the source would share: local tags, unpublished events and per-record labels.

use serde_json::{Value, json};
use vatra_formats::{Format, ImportDefaults, ProblemCause};
use vatra_schema::enums::Tlp;

use crate::misp::{draft, event, problem};
use crate::{ESPIONAGE, all, drafts, problems, skipped, unlabelled_is_clear};

const VICTIM: &str = "198.51.100.7";

fn published_text(event: &Value, defaults: &ImportDefaults) -> String {
    json!(draft(event, defaults)).to_string()
}

/// Returns an IntelMQ record whose label follows its address.
fn record(address: &str, relation: &str, label: Value) -> Value {
    json!({"name": "intelmq_event", "comment": format!("Seen at {address}"), "Attribute": [
        {"object_relation": "source.ip", "type": "ip-src", "value": address},
        {"object_relation": relation, "type": "text", "value": label},
    ]})
}

#[test]
fn local_tags_are_skipped_and_counted_at_every_level() {
    for local in [json!(true), json!(1), json!("1"), json!("true")] {
        let tag = |name: &str| json!({"name": name, "local": local});
        let event = event(json!({
            "Tag": [
                {"name": "tlp:green", "local": "0"}, {"name": "shared", "local": false}, tag("private:event"),
                tag("misp-galaxy:tool=\"private-tag\""), {"name": "misp-galaxy:tool=\"private-cluster\""},
                tag("nis2:impact-sectors-impacted=\"energy\""), tag("vatra:status=\"cancelled\""),
                {"name": "private:only", "local_only": local}, {"name": "private:unexportable", "exportable": false},
            ],
            "EventTag": [{"local": local, "Tag": {"name": "private:wrapper"}}, {"Tag": tag("private:wrapped")}],
            "Galaxy": [
                {"GalaxyCluster": [
                    {"tag_name": "misp-galaxy:tool=\"private-tag\""},
                    {"tag_name": "misp-galaxy:tool=\"private-cluster\"", "local": local},
                    {"tag_name": "misp-galaxy:tool=\"private-distribution\"", "distribution": "0"},
                    {"tag_name": "misp-galaxy:tool=\"public\"", "distribution": "0", "default": true},
                ]},
                {"local_only": local, "GalaxyCluster": [{"tag_name": "misp-galaxy:tool=\"private-galaxy\""}]},
            ],
            "Attribute": [{"type": "domain", "value": "a.example", "Tag": [tag("private:attribute")]}],
            "Object": [{"name": "file", "Tag": [tag("private:object")], "Attribute": []}],
            "EventReport": [{"content": "Text", "Tag": [tag("private:report")]}],
        }));

        let defaults = ImportDefaults::default();
        let file = event.to_string();
        assert_eq!(
            draft(&event, &defaults).classification,
            ["misp-galaxy:tool=\"public\"", "shared"]
        );

        let text = published_text(&event, &defaults);
        assert!(
            !["private", "energy", "local"]
                .iter()
                .any(|word| text.contains(word)),
            "{text}"
        );
        assert_eq!(
            skipped(file.as_bytes(), Format::Misp, &defaults),
            [("local tag".to_owned(), 14)]
        );
    }
}

#[test]
fn local_tags_restrict_but_never_permit_sharing() {
    let tagged = |shared: &str, local: &str| {
        event(json!({"Tag": [{"name": shared}, {"name": local, "local": 1}]}))
    };
    let strict = ImportDefaults::default();
    assert!(problem(&tagged("tlp:green", "tlp:red"), &strict).contains("TLP:RED"));
    assert!(problem(&tagged("other", "tlp:clear"), &strict).contains("has no TLP label"));
    assert!(
        problem(&tagged("tlp:green", "exercise:ours"), &strict).contains("belongs to an exercise")
    );
    assert_eq!(
        draft(&tagged("tlp:clear", "tlp:green"), &strict).tlp,
        Tlp::Green
    );

    let classified = tagged("tlp:green", "nato:private");
    assert!(problem(&classified, &strict).contains("unknown marking"));
    let relabel = ImportDefaults {
        relabel_tlp: Some(Tlp::Green),
        ..strict.clone()
    };
    assert!(!published_text(&classified, &relabel).contains("private"));

    let attribute =
        json!({"type": "ip-src", "value": VICTIM, "Tag": [{"name": "tlp:amber", "local": true}]});
    assert!(!published_text(&event(json!({"Attribute": [attribute]})), &strict).contains(VICTIM));
}

#[test]
fn unpublished_events_require_option() {
    let cause = |bytes: &[u8], include_unpublished| {
        let defaults = ImportDefaults {
            include_unpublished,
            ..unlabelled_is_clear()
        };
        all(bytes, Format::Misp, &defaults)
            .remove(0)
            .result
            .err()
            .map(|problem| problem.cause)
    };

    let unpublished = [
        json!({"published": false}),
        json!({"published": 0}),
        json!({"published": "0", "publish_timestamp": "1763600000"}),
        json!({"publish_timestamp": "0"}),
        json!({"published": false, "Tag": ["vatra:status=\"cancelled\""]}),
    ];
    for file in unpublished
        .map(|changes| event(changes).to_string().into_bytes())
        .into_iter()
        .chain([ESPIONAGE.to_vec()])
    {
        assert!(matches!(
            cause(&file, false),
            Some(ProblemCause::Unpublished(_))
        ));
        assert_eq!(cause(&file, true), None);
    }

    for changes in [
        json!({}),
        json!({"published": true}),
        json!({"published": "1"}),
    ] {
        assert_eq!(cause(event(changes).to_string().as_bytes(), false), None);
    }
}

#[test]
fn record_labels_are_honoured_in_any_spelling() {
    let relations = [
        "tlp",
        "TLP",
        "extra.tlp",
        "tlp_level",
        "traffic-light-protocol",
    ];

    let labels = [
        "AMBER",
        "amber",
        "TLP:AMBER",
        "tlp:amber+strict",
        " Red ",
        "ORANGE",
        "GREEN?RED",
        "3",
        "",
    ];
    for (relation, label) in relations
        .iter()
        .flat_map(|relation| labels.map(|label| (relation, label)))
    {
        let objects = [
            record(VICTIM, relation, json!(label)),
            record("203.0.113.1", relation, json!("tlp:green")),
        ];
        let event = event(json!({"Tag": null, "Object": objects}));
        let text = published_text(&event, &unlabelled_is_clear());
        assert!(
            !text.contains(VICTIM) && text.contains("203.0.113.1"),
            "{relation} = {label}: {text}"
        );
        assert_eq!(draft(&event, &unlabelled_is_clear()).tlp, Tlp::Green);
    }
}

#[test]
fn strictest_record_label_wins() {
    let address = json!({"type": "ip-src", "value": VICTIM});
    let label = |value: &str| json!({"object_relation": "tlp", "type": "text", "value": value});
    for object in [
        json!({"Attribute": [label("RED"), address, label("WHITE")]}),
        json!({"Tag": ["tlp:amber"], "Attribute": [address, label("WHITE")]}),
        json!({"Attribute": [address, {"type": "comment", "value": "TLP:AMBER"}]}),
        json!({"Attribute": [address], "comment": "TLP:AMBER"}),
        json!({"Attribute": [address], "tlp": "amber"}),
    ] {
        let text = published_text(&event(json!({"Object": [object]})), &unlabelled_is_clear());
        assert!(!text.contains(VICTIM), "{object}: {text}");
    }

    assert!(
        problem(
            &event(json!({"Attribute": [address, label("AMBER")]})),
            &unlabelled_is_clear()
        )
        .contains("TLP:AMBER")
    );

    // Values that merely start with "tlp" are not labels.
    let harmless = json!([{"type": "domain", "value": "tlp.red"}, {"type": "text", "value": "TLP is a protocol"}]);
    assert_eq!(
        draft(
            &event(json!({"Attribute": harmless})),
            &unlabelled_is_clear()
        )
        .tlp,
        Tlp::Clear
    );
}

#[test]
fn sealed_import_includes_only_records_that_its_label_covers() {
    let objects = [
        ("AMBER", "203.0.113.1"),
        ("RED", "203.0.113.2"),
        ("PURPLE", "203.0.113.3"),
    ]
    .map(|(label, address)| record(address, "tlp", json!(label)));

    let sealed = ImportDefaults {
        audience: Some(vec!["LT".to_owned()]),
        ..ImportDefaults::default()
    };
    let draft = draft(
        &event(json!({"Tag": null, "Attribute": null, "Object": objects})),
        &sealed,
    );
    let values = Vec::from_iter(
        draft
            .indicators
            .iter()
            .filter_map(|indicator| indicator.value.as_deref()),
    );
    assert_eq!(draft.tlp, Tlp::AmberStrict);
    assert_eq!(values, vec!["203.0.113.1"]);
}

#[test]
fn green_part_raises_clear_alert() {
    let green = json!(["tlp:green"]);
    for changes in [
        json!({"EventReport": [{"content": "Text", "Tag": green}]}),
        json!({"Note": [{"note": "Text", "created": "2026-11-21 10:00:00", "Tag": green}]}),
        json!({"Object": [{"name": "file", "comment": "Text", "Tag": green}]}),
    ] {
        assert_eq!(
            draft(&event(changes.clone()), &ImportDefaults::default()).tlp,
            Tlp::Green,
            "{changes}"
        );
    }
}

#[test]
fn search_results_keep_restrictions_of_their_object_and_event() {
    let context = event(json!({"Attribute": null}));
    let file = json!({"response": {"Attribute": [
        {"type": "ip-src", "value": VICTIM, "Event": context, "Object": {"distribution": "0"}},
        {"type": "ip-src", "value": "203.0.113.1", "Event": context, "Object": {"distribution": "5"},
            "Tag": [{"name": "private:inherited", "inherited": 1, "local": 1}]},
    ]}});
    let text = json!(drafts(
        file.to_string().as_bytes(),
        Format::Misp,
        &ImportDefaults::default()
    ))
    .to_string();
    assert!(
        text.contains("203.0.113.1") && !text.contains(VICTIM) && !text.contains("private"),
        "{text}"
    );
}

#[test]
fn stix_tlp_property_is_honoured() {
    let file = json!({"type": "bundle", "objects": [{
        "type": "indicator", "id": "indicator--00000000-0000-4000-8000-000000000001", "x_tlp": "AMBER",
        "pattern_type": "stix", "pattern": format!("[ipv4-addr:value = '{VICTIM}']"),
    }]});
    let reported = problems(
        file.to_string().as_bytes(),
        Format::Stix,
        &unlabelled_is_clear(),
    );
    assert!(reported[0].1.contains("TLP:AMBER"), "{reported:?}");
}
