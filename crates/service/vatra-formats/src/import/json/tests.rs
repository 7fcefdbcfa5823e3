use super::*;

fn raw(json: &str) -> &RawValue {
    serde_json::from_str(json).expect("valid JSON")
}

#[test]
fn items_before_syntax_error_are_kept() {
    let items = Items::from_document(br#"{"count": 9, "list": [{"a": 1}, [2], {"b": "#, "list");
    assert_eq!(
        items
            .items
            .iter()
            .map(|item| item.get())
            .collect::<Vec<_>>(),
        [r#"{"a": 1}"#, "[2]"]
    );
    assert_eq!(items.head("count"), Some("9"));
    assert!(
        items
            .parse_error
            .as_deref()
            .is_some_and(|error| error.contains("line 1")),
        "{:?}",
        items.parse_error
    );

    let whole = Items::from_document(b"[1, 2]", "list");
    assert_eq!(whole.items.len(), 2);
    assert!(whole.has_list);
    assert_eq!(whole.parse_error, None);

    for without in [
        &b"{}"[..],
        br#"{"list": {"a": 1}}"#,
        br#"{"list": null}"#,
        br#"{"list": 1.5}"#,
    ] {
        let items = Items::from_list_or_single(without, "list");
        assert_eq!(items.items.len(), 1, "the document is the item");
        assert_eq!(items.parse_error, None, "the document is the item");
    }

    assert!(Items::from_document(b"[1] x", "list").parse_error.is_some());
}

#[test]
fn malformed_value_does_not_affect_other_fields() {
    let item = raw(
        r#"{"a": " 4 ", "b": 4.0, "c": true, "d": null, "e": {"x": [1]}, "f": "\ud800x", "g": [1, null, "y", {}],
            "a": null, "h": "one", "i": "", "j": 1e99, "k": {"l": "m"}}"#,
    );
    let fields = Fields::read(item).expect("an object");
    let text = |key: &str| fields.text(key).map(Cow::into_owned);
    assert_eq!(
        text("a").as_deref(),
        Some("4"),
        "a null must not hide an earlier value"
    );
    assert_eq!(fields.number("a"), Some(4));
    assert_eq!(fields.number("b"), Some(4));
    assert_eq!(fields.number("j"), None);
    assert!(fields.is_true("c") && !fields.is_true("a"));
    assert_eq!(text("d"), None);
    assert_eq!(text("e"), None);
    assert_eq!(text("i"), None);
    assert_eq!(text("nothing"), None);
    assert!(
        text("f").is_some_and(|text| text.ends_with('x')),
        "an unpaired surrogate must not discard the string"
    );
    assert_eq!(fields.texts("g"), ["1", "y"]);
    assert_eq!(fields.texts("h"), ["one"]);
    assert_eq!(fields.object("k").text("l").as_deref(), Some("m"));
    assert_eq!(fields.objects("k").len(), 1);
    assert!(Fields::read(raw("[1]")).is_err());
}

#[test]
fn nesting_depth_ignores_brackets_in_strings() {
    let nested = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
    assert!(!is_too_deep(nested(NESTING_MAX).as_bytes()));
    assert!(is_too_deep(nested(NESTING_MAX + 1).as_bytes()));
    assert!(!is_too_deep(
        format!("\"\\\"{}\"", "[".repeat(NESTING_MAX + 1)).as_bytes()
    ));
}
