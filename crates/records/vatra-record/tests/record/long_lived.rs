//! Records that are updated regularly stay editable, and their stored size follows their current content.

use std::collections::BTreeMap;

use vatra_record::Record;
use vatra_schema::SectionId;
use vatra_schema::view::View;

use crate::support::*;

/// Upper bound on the stored size of the metadata of one change with one operation, in bytes.
const METADATA_BYTES_MAX: usize = 64;
/// Upper bound on the stored size of a 16 kB value and the outlines of its earlier versions, in bytes.
const CONTENT_BYTES_MAX: usize = 24_000;

fn text(n: usize) -> String {
    format!("{n:08}").repeat(2000)
}

#[test]
#[ignore = "slow"]
fn body_can_be_updated_5000_times() {
    let mut record = built(&[create(1, 0, alert_ops())]);
    for n in 1..=5000 {
        write(&mut record, "UA", n, vec![set("body", &text(n))]);
    }

    let saved = record.save();
    assert!(
        saved.len() < CONTENT_BYTES_MAX + 5000 * METADATA_BYTES_MAX,
        "{} bytes",
        saved.len()
    );
    let mut record = Record::load(&saved).expect("valid snapshot");
    assert!(record.members_near_limit().is_empty());

    write(&mut record, "LT", 5001, vec![set("status", "resolved")]);
    let view = alert(&record);
    assert_eq!(view.body, Some(text(5000)));
    assert_eq!(view.status.as_str(), "resolved");
    assert_eq!(view.version, vec![link(5001)]);
}

#[test]
fn replaced_response_text_and_removed_elements_do_not_count() {
    let mut record = built(&[create(1, 0, alert_ops())]);
    let (id, first) = contact_create(1, vec![set("name", "Duty desk")]);
    let mut contact = built_of(id, &[first]);
    for n in 1..=300 {
        write_in(
            &mut record,
            SectionId::Response(member("PL")),
            "PL",
            n,
            vec![set("note", &text(n))],
        );

        let times = r#""from":"2026-01-01T08:00:00Z","to":"2026-01-01T20:00:00Z""#;
        let shift = format!(
            r#"{{"id":"s{n}","person":"Olena",{times},"duty":"primary","note":"{}"}}"#,
            text(n)
        );
        let ops = vec![
            remove("shifts", &format!("s{}", n - 1)),
            add_json("shifts", &format!("s{n}"), &shift),
        ];
        write(&mut contact, "UA", n, ops);
    }

    assert_eq!(
        alert(&record).responses[&member("PL")].note,
        Some(text(300))
    );
    assert!(contact.save().len() < CONTENT_BYTES_MAX + 600 * METADATA_BYTES_MAX);
    assert!(matches!(contact.view(), Some(View::Contact(contact)) if contact.shifts.len() == 1));
}

#[test]
fn edit_saves_only_the_segments_that_it_modifies() {
    let mut record = built(&[create(1, 0, alert_ops())]);
    let mut stored = BTreeMap::new();
    let mut earlier = Record::new(record.id());
    for n in 1..=300 {
        let author = ["LT", "UA"][n % 2];
        if n % 7 == 0 {
            write(&mut record, author, n, vec![set("title", &n.to_string())]);
        } else {
            let comment = add_json("comments", &n.to_string(), &"x".repeat(300));
            write_in(
                &mut record,
                SectionId::Response(member(author)),
                author,
                n,
                vec![comment],
            );
        }

        assert!(record.extends(&earlier) && !earlier.extends(&record));
        let segments = record.save_segments(&earlier);
        let bytes: usize = segments.iter().map(|segment| segment.bytes.len()).sum();
        assert!(
            bytes + record.save_header().len() < 4096,
            "edit {n} saved {bytes} bytes"
        );

        stored.extend(
            segments
                .into_iter()
                .map(|segment| (segment.key, segment.bytes)),
        );
        earlier = record.clone();
    }

    let mut saved = record.save_header();
    saved.extend(stored.into_values().flatten());
    assert_eq!(saved, record.save());
}
