use std::collections::BTreeSet;

use serde_json::{Value, json};
use vatra_protocol::MemberCode;

use super::Difference::*;
use super::*;
use crate::draft::AlertPatch;
use crate::view::ResponseView;
use crate::{Op, Value as OpValue};

const NOON: &str = "2027-01-04T12:00:00.000000Z";

/// Returns an alert for the evening that was last changed at noon, with these `fields` replaced.
pub(crate) fn alert(fields: &Value) -> AlertView {
    let mut view = json!({
        "id": "ab".repeat(16), "code": "108M-SBXH", "owner": "UA", "writers": ["LT", "UA"], "kind": "incident",
        "status": "active", "cancel_disputed": false, "class": "flash", "title": "Wiper", "body": "In two grids.",
        "instruction": "Disconnect.", "severity": "severe", "tlp": "green", "sectors": ["energy"],
        "handling": ["pap:amber"], "onset": "2027-01-04T20:00:00Z", "issued_at": NOON, "modified_at": NOON,
        "version": ["cd".repeat(16)], "newer_than_node": false,
    });
    for (name, value) in fields.as_object().unwrap() {
        view[name] = value.clone();
    }

    serde_json::from_value(view).unwrap()
}

fn changed(before: &Value, after: &Value) -> Vec<Difference> {
    brief(&alert(after), Some(&Known::of(&alert(before)))).changed
}

fn lithuania() -> MemberCode {
    "LT".parse().unwrap()
}

/// Stores `cleared` in the response of LT.
fn store(alert: &mut AlertView, cleared: impl IntoIterator<Item = (String, String)>) {
    let response = alert.responses.entry(lithuania()).or_default();
    response.cleared.extend(cleared);
}

#[test]
fn each_fact_has_its_difference() {
    let none = json!({});
    let dispute = json!({"conflicts": {"instruction": ["Disconnect.", "Do not disconnect."]}});
    let disputed_ending = json!({"cancel_disputed": true});

    for (before, after, expected) in [
        (
            &none,
            &json!({"instruction": null, "title": "Worm"}),
            &[Instruction, Title][..],
        ),
        (
            &none,
            &json!({"body": "In three.", "countries": ["LT"]}),
            &[Body, Countries],
        ),
        (
            &none,
            &json!({"areas": [{"description": "Rivne"}]}),
            &[Areas],
        ),
        (
            &none,
            &json!({"severity": "extreme", "tlp": "amber"}),
            &[HigherSeverity, Label],
        ),
        (&none, &json!({"severity": "moderate"}), &[LowerSeverity]),
        (&none, &dispute, &[Dispute]),
        (&dispute, &none, &[Settlement]),
        (&none, &disputed_ending, &[DisputedEnding]),
        (&disputed_ending, &none, &[KeptActive]),
        (&none, &json!({"handling": ["pap:red"]}), &[Restriction]),
        (
            &none,
            &json!({"handling": ["pap:amber", "chatham-house"]}),
            &[Restriction],
        ),
        (
            &none,
            &json!({"handling": ["pap:green"]}),
            &[Difference::Handling],
        ),
        (
            &json!({"handling": ["pap:red"]}),
            &none,
            &[Difference::Handling],
        ),
        (
            &none,
            &json!({"onset": "2027-01-04T19:00:00Z"}),
            &[EarlierOnset],
        ),
    ] {
        assert_eq!(changed(before, after), expected, "{before} to {after}");
    }
}

#[test]
fn routine_edits_are_no_difference() {
    let imported = json!({"external_id": "cap:1"});
    let correction = alert(&imported).correction_to("Wipers", Some("In two grids."));
    let translation = json!({"en": {"title": "Other words", "instruction": "Unplug."}});

    for mut after in [
        json!({"title": "Wipers", "correction": correction}),
        json!({"body": "In two grids.\n\nImport notes:\nAn area was left out."}),
        json!({"translations": translation}),
        json!({"onset": "2027-01-04T19:01:00Z"}),
        json!({"onset": "2027-01-05T20:00:00Z", "expires": "2027-01-06T20:00:00Z"}),
        json!({"onset": "2027-01-04T10:00:00Z", "modified_at": "2027-01-04T21:00:00.000000Z"}),
    ] {
        after["external_id"] = imported["external_id"].clone();
        assert_eq!(changed(&imported, &after), [], "{after}");
    }
}

#[test]
fn disputed_body_stands_in_for_a_missing_instruction() {
    let before = json!({"instruction": null, "body": "Close line 2."});
    let mut disputed = before.clone();
    disputed["conflicts"] = json!({"body": ["Close line 2.", "Close no line."]});

    let told = brief(&alert(&disputed), Some(&Known::of(&alert(&before))));
    assert_eq!(told.changed, [Dispute]);
    assert_eq!(told.instruction.as_deref(), Some("Close line 2."));
    assert_eq!(told.disputed_instructions, ["Close no line."]);

    // Whoever settles it is not told of the settlement.
    let known = Known::of(&alert(&disputed));
    let mut settled = alert(&before);
    let written = known.cleared_by_edit(&alert(&disputed), &settled, &BTreeSet::from(["body"]));
    store(&mut settled, [known.to_cleared(None)]);
    store(&mut settled, written);
    let recorded = Known::recorded(&settled, lithuania());
    assert_eq!(brief(&settled, recorded.as_ref()).changed, []);

    for (field, value) in [("instruction", "Wait."), ("external_id", "alarm:1")] {
        let mut other = disputed.clone();
        other[field] = value.into();
        assert!(!brief(&alert(&other), None).is_disputed(), "{field}");
    }
}

#[test]
fn stored_state_is_short_and_names_its_acknowledgement() {
    let mut view = alert(
        &json!({"handling": ["pap:red"], "countries": ["LT"], "conflicts": {"instruction": ["a", "b"]}}),
    );
    let known = Known::of(&view);
    let (topic, value) = known.to_cleared(Some(&view.coverage()));
    assert!(topic.len() + 1 + value.len() <= 96, "{value}");

    let response = ResponseView {
        acknowledged: serde_json::from_value(json!({"by": "Desk", "at": NOON})).unwrap(),
        answered: Some(view.coverage()),
        cleared: [(topic, value)].into(),
        ..ResponseView::default()
    };
    view.responses.insert(lithuania(), response);
    assert_eq!(Known::recorded(&view, lithuania()), Some(known));

    // An older node acknowledges a later version.
    view.revision = 1;
    let answered = view.coverage();
    view.responses.get_mut(&lithuania()).unwrap().answered = Some(answered);
    assert_eq!(Known::recorded(&view, lithuania()), None);
}

#[test]
fn edit_makes_only_its_own_fields_known() {
    let known = Known::of(&alert(&json!({})));
    let unread = json!({"instruction": "Wait.", "areas": [{"description": "Rivne"}]});

    let mut after = alert(&unread);
    after.title = "Worm".to_owned();
    after
        .areas
        .extend(alert(&json!({"areas": [{"description": "Volyn"}]})).areas);

    let fields = BTreeSet::from(["title", "areas", "revision"]);
    let written = known.cleared_by_edit(&alert(&unread), &after, &fields);
    store(
        &mut after,
        written.into_iter().chain([known.to_cleared(None)]),
    );

    let recorded = Known::recorded(&after, lithuania());
    assert_eq!(
        brief(&after, recorded.as_ref()).changed,
        [Instruction, Areas]
    );
}

#[test]
fn only_a_stricter_restriction_or_an_earlier_onset_raises_the_revision() {
    let raises_revision = |patch: Value, now: &str| {
        let mut patch = AlertPatch::from_json(patch.to_string().as_bytes()).unwrap();
        patch.made_at = WallMs::parse(now);

        let revision = Op::Set {
            field: "revision".to_owned(),
            value: OpValue::Int(1),
        };
        patch
            .into_ops(&alert(&json!({})))
            .unwrap()
            .contains(&revision)
    };

    let earlier = json!({"onset": "2027-01-04T13:00:00Z"});
    assert!(raises_revision(json!({"handling": ["pap:red"]}), NOON));
    assert!(raises_revision(earlier.clone(), NOON));
    assert!(!raises_revision(earlier, "2027-01-04T21:00:00Z"));
    assert!(!raises_revision(json!({"handling": ["pap:green"]}), NOON));
    assert!(!raises_revision(json!({"tlp": "amber"}), NOON));
}
