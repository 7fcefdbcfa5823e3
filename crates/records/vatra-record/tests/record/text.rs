//! Merging of concurrent edits of free text.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::sample::Index;
use vatra_record::Record;
use vatra_schema::view::{AlertView, Scalar, View};

use crate::support::*;

const WRITERS: [&str; 4] = ["EE", "LT", "PL", "UA"];

/// One replica of an alert for each of [`WRITERS`].
struct Sites {
    records: Vec<Record>,
    changes: Vec<TestChange>,
}

impl Sites {
    fn new(body: &str) -> Sites {
        let mut ops = alert_ops();
        if !body.is_empty() {
            ops.push(set("body", body));
        }

        let mut shared = joint_create(ops);
        shared.writers = WRITERS.map(member).into();
        let id = vatra_schema::record_id(member("UA"), &shared);
        let change = vatra_schema::Change::Create(shared);
        let changes = vec![TestChange {
            change,
            ..create(1, 0, Vec::new())
        }];

        let records = vec![built_of(id, &changes); WRITERS.len()];
        Sites { records, changes }
    }

    fn write(&mut self, site: usize, body: &str) {
        let ops = vec![set("body", body)];
        let change = write(
            &mut self.records[site],
            WRITERS[site],
            self.changes.len(),
            ops,
        );
        self.changes.push(change);
    }

    fn send(&mut self, from: usize, to: usize) {
        for change in &self.changes {
            if self.records[from].has_change(&change.id) {
                self.records[to].apply(change.authored());
            }
        }
    }

    fn view_of<'a>(&self, changes: impl IntoIterator<Item = &'a TestChange>) -> AlertView {
        let mut record = Record::new(self.records[0].id());
        for change in changes {
            record.apply(change.authored());
        }

        alert(&Record::load(&record.save()).expect("valid snapshot"))
    }

    /// Returns the view after a complete heal, which must not depend on whose changes arrive first.
    fn healed(&self) -> AlertView {
        let view = self.view_of(&self.changes);

        let mut by_author = self.changes.clone();
        by_author[1..].sort_by_key(|change| std::cmp::Reverse(change.author));
        assert_eq!(view, self.view_of(&by_author));

        view
    }
}

/// Returns the merge of concurrent `versions` of `base`, or `None` if they are listed as a conflict.
fn merge(base: &str, versions: &[&str]) -> Option<String> {
    let mut sites = Sites::new(base);
    for (site, version) in versions.iter().enumerate() {
        sites.write(site, version);
    }

    let view = sites.healed();
    let Some(conflict) = view.conflicts.get("body") else {
        return view.body;
    };

    let newest_first = versions
        .iter()
        .rev()
        .map(|text| Scalar::Text((*text).to_owned()));
    assert_eq!(*conflict, Vec::from_iter(newest_first));
    assert!(view.merged.is_empty());
    None
}

/// Asserts the result of each case, given as the base, the concurrent versions and the merged text.
fn assert_merges(cases: &[(&str, &[&str], &str)]) {
    for (base, versions, merged) in cases {
        assert_eq!(
            merge(base, versions).as_deref(),
            Some(*merged),
            "{versions:?}"
        );
    }
}

#[test]
fn edits_of_different_paragraphs_and_additions_are_merged() {
    let cases: &[(&str, &[&str], &str)] = &[
        ("A\n\nB", &["A1\n\nB", "A\n\nB1"], "A1\n\nB1"),
        ("A\nB\nC", &["A1\nB\nC", "A\nB1\nC", "A\nB"], "A1\nB1"),
        ("A", &["A\n\nX", "A\n\nY", "A\n\nZ"], "A\n\nX\n\nY\n\nZ"),
        ("- a\n", &["- a\n- x\n", "- a\n- y\n"], "- a\n- x\n- y\n"),
        ("", &["X", "Y"], "X\n\nY"),
        ("A\nB", &["A1\nB1", "A\nX\nB"], "A1\nX\nB1"),
        ("A\nB\nC", &["B\nC\nA", "A\nB1\nC"], "B1\nC\nA"),
        ("A\r\nB", &["A1\nB", "A\nB1"], "A1\nB1"),
        (
            "A",
            &["A\n# LT\nDown", "A\n# PL\nDown"],
            "A\n# LT\nDown\n# PL\nDown",
        ),
        (
            "A",
            &["A\n```\nx\n```", "A\n```\ny\n```"],
            "A\n```\nx\n```\n```\ny\n```",
        ),
    ];

    assert_merges(cases);
}

#[test]
fn identical_edits_are_not_doubled() {
    let cases: &[(&str, &[&str], &str)] = &[
        (
            "Radius 5 km",
            &["Radius 8 km", "Radius 8 km"],
            "Radius 8 km",
        ),
        (
            "Radius 5 km",
            &["Radius 8 km\nX", "Y\nRadius 8 km"],
            "Y\nRadius 8 km\nX",
        ),
        ("A", &["A\nN\nX", "A\nY", "A\nN\nZ"], "A\nN\nX\nZ\nY"),
        ("A", &["A\nN", "A\nN\nX"], "A\nN\nX"),
        ("A\nB\nC", &["A\nC", "A\nC\nX"], "A\nC\nX"),
    ];

    assert_merges(cases);
}

#[test]
fn added_lines_stay_under_their_heading() {
    let cases: &[(&str, &[&str], Option<&str>)] = &[
        (
            "Block:\n- a",
            &["Block:\n- a\n- b\nAllow:\n- c", "Block:\n- a\n- d"],
            Some("Block:\n- a\n- b\n- d\nAllow:\n- c"),
        ),
        (
            "Kyiv:\n- a",
            &["Kyiv:\n- a\nRiga:\n- b", "Kyiv:\n- a\n- b"],
            Some("Kyiv:\n- a\n- b\nRiga:\n- b"),
        ),
        (
            "|a|",
            &["|a|\n\nNote", "|a|\n|b|"],
            Some("|a|\n|b|\n\nNote"),
        ),
        (
            "|a|\n\nEnd",
            &["|a|\n|b|\n\nEnd", "|a|\n|c|\n\nEnd"],
            Some("|a|\n|b|\n|c|\n\nEnd"),
        ),
        (
            "# Kiev\nA",
            &["# Kyiv\nA", "# Kiev\nA\nB"],
            Some("# Kyiv\nA\nB"),
        ),
        (
            "Safe:\n- a\nLeave:\n- b",
            &["Safe:\n- a", "Safe:\n- a\nLeave:\n- b\n- c"],
            None,
        ),
        (
            "Block:\n- a\n- b",
            &["Block:\n- a\nAllow:\n- b", "Block:\n- a\n- b\n- c"],
            None,
        ),
    ];
    for (base, versions, merged) in cases {
        assert_eq!(merge(base, versions).as_deref(), *merged, "{versions:?}");
    }
}

#[test]
fn different_edits_of_one_paragraph_conflict() {
    let named =
        "According to the latest tests, tap water is safe to drink in all of\nKyiv and Lviv.";
    let wrapped = "Residents of the northern district who live near the river must\nleave now.";
    let cases: &[(&str, &[&str])] = &[
        ("Radius 10 km", &["Radius 15 km", "Radius 20 km"]),
        (
            "Radius 10 km",
            &["Update\nRadius 15 km", "Update\nRadius 20 km"],
        ),
        ("A\nB", &["A", "A\nB1"]),
        ("A\nB\nC", &["B\nC\nA", "B\nC"]),
        ("A\nB", &["A", "B"]),
        ("A", &["A\nN", "A\nX\nN"]),
        (
            named,
            &[
                &named.replace("is safe", "is NOT safe"),
                &named.replace("Lviv", "Odesa"),
            ],
        ),
        (
            wrapped,
            &[
                &wrapped.replace("must", "need not"),
                &wrapped.replace("leave", "shelter"),
            ],
        ),
    ];
    for (base, versions) in cases {
        assert_eq!(merge(base, versions), None, "{versions:?}");
    }
}

#[test]
fn titles_instructions_and_cleared_text_are_never_merged() {
    let mut ops = alert_ops();
    ops.extend([set("instruction", "A"), set("body", "A")]);
    let view = alert_of(&[
        create(1, 0, ops),
        edit(
            2,
            "UA",
            1,
            &[1],
            vec![set("title", "X"), set("instruction", "A\nX"), clear("body")],
        ),
        edit(
            3,
            "LT",
            2,
            &[1],
            vec![
                set("title", "Y"),
                set("instruction", "A\nY"),
                set("body", "A\nY"),
            ],
        ),
    ]);

    assert!(view.conflicts.keys().eq(["body", "instruction", "title"]));
}

#[test]
fn note_of_a_contact_is_merged_between_nodes_of_one_member() {
    let (id, first) = contact_create(1, vec![set("name", "Desk"), set("note", "A")]);
    let ours = edit_of(id, 2, "UA", 1, &[1], vec![set("note", "A\nX")]);
    let theirs = edit_of(id, 3, "UA", 2, &[1], vec![set("note", "A\nY")]);

    let Some(View::Contact(contact)) = built_of(id, &[first, ours, theirs]).view() else {
        panic!("not a contact");
    };
    assert_eq!(contact.note.as_deref(), Some("A\nX\nY"));
    assert_eq!(contact.merged["note"], [member("UA")]);
}

#[test]
fn text_is_marked_as_merged_until_a_writer_confirms_it() {
    let mut sites = Sites::new("A");
    sites.write(0, "A\nX");
    sites.write(1, "A\nY");
    assert_eq!(sites.healed().merged["body"], ["EE", "LT"].map(member));

    sites.send(0, 1);
    sites.write(1, "A\nX\nY");
    assert!(sites.healed().merged.is_empty());
}

#[test]
fn removed_ancestor_gives_a_conflict_and_later_edits_merge_again() {
    let mut sites = Sites::new("A");
    sites.write(0, "A\nForged");
    sites.send(0, 1);
    sites.send(0, 2);
    sites.write(1, "A\nForged\nX");
    sites.write(2, "Y\nA");
    assert_eq!(sites.healed().body.as_deref(), Some("Y\nA\nX"));

    let without_ee = |sites: &Sites| {
        sites.view_of(
            sites
                .changes
                .iter()
                .filter(|change| change.author != member("EE")),
        )
    };
    assert_eq!(without_ee(&sites).body.as_deref(), Some("Y\nA"));
    assert_eq!(without_ee(&sites).conflicts["body"].len(), 2);

    sites.send(1, 2);
    sites.write(2, "B");
    sites.send(2, 1);
    sites.write(1, "B\nX");
    sites.write(2, "B\nY");
    assert_eq!(without_ee(&sites).body.as_deref(), Some("B\nX\nY"));
}

#[test]
fn reaching_a_limit_gives_a_conflict() {
    let long = String::from_iter((0..999).map(|n| format!("{n}\n")));
    assert!(merge(&long, &[&format!("{long}X"), &long[2..]]).is_some());
    assert_eq!(
        merge(&long, &[&format!("{long}X"), &format!("{long}Y")]),
        None
    );
    assert_eq!(merge("", &[&"x".repeat(40_000), &"y".repeat(40_000)]), None);

    let mut sites = Sites::new("A");
    sites.write(0, "X\nA");
    for n in 0..254 {
        sites.write(1, &format!("A\n{n}"));
    }
    assert_eq!(sites.healed().body.as_deref(), Some("X\nA\n253"));

    sites.write(1, "A\nLast");
    assert_eq!(sites.healed().conflicts["body"].len(), 2);
}

#[derive(Clone, Debug)]
enum Step {
    Send { to: usize },
    Insert(Index),
    Edit(Index),
    Delete(Index),
}

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let step = prop_oneof![
        6 => (0..WRITERS.len()).prop_map(|to| Step::Send { to }),
        3 => any::<Index>().prop_map(Step::Insert),
        1 => any::<Index>().prop_map(Step::Edit),
        1 => any::<Index>().prop_map(Step::Delete),
    ];
    proptest::collection::vec((0..WRITERS.len(), step), 1..40)
}

fn lines(view: &AlertView) -> Vec<String> {
    view.body
        .iter()
        .flat_map(|body| body.lines())
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect()
}

proptest! {
    /// Writers change any paragraph, and leave conflicts alone. A merge has exactly the lines that nobody replaced.
    #[test]
    #[ignore = "slow"]
    fn partial_heals_neither_lose_nor_restore_nor_double_a_line(
        steps in steps(),
        order in Just(Vec::from_iter(0..41_usize)).prop_shuffle(),
    ) {
        let mut sites = Sites::new("Power is out.\nWater runs.\nRoads are open.\nHospitals cope.");
        let mut expected = BTreeSet::from_iter(lines(&sites.healed()));
        for (n, (site, step)) in steps.into_iter().enumerate() {
            let view = alert(&sites.records[site]);
            let mut text = lines(&view);
            match step {
                Step::Send { to } => {
                    sites.send(site, to);
                    continue;
                }
                _ if !view.conflicts.is_empty() || text.len() < 2 => continue,
                Step::Insert(at) => {
                    let line = format!("Report {n}.");
                    text.insert(at.index(text.len() + 1), line.clone());
                    expected.insert(line);
                }
                Step::Edit(at) => {
                    let line = at.get_mut(&mut text);
                    expected.remove(line);
                    *line = format!("{line} {n}.");
                    expected.insert(line.clone());
                }
                Step::Delete(at) => {
                    expected.remove(&text.remove(at.index(text.len())));
                }
            }
            sites.write(site, &text.join("\n"));
        }

        let view = sites.healed();
        let shuffled = order.iter().filter_map(|index| sites.changes.get(*index));
        prop_assert_eq!(&view, &sites.view_of(shuffled));

        if view.conflicts.is_empty() {
            let mut shown = lines(&view);
            shown.sort();
            prop_assert_eq!(shown, Vec::from_iter(expected));
        }
    }

    /// Each writer updates its own status line and appends to the report.
    #[test]
    fn partial_heals_of_separate_work_never_conflict(steps in steps()) {
        let status = |site: usize, n: usize| format!("{} has {n} outages.", WRITERS[site]);
        let mut statuses = BTreeMap::from_iter((0..WRITERS.len()).map(|site| (site, status(site, 0))));
        let mut sites = Sites::new(&Vec::from_iter(statuses.values().cloned()).join("\n"));
        let mut expected = Vec::new();
        for (n, (site, step)) in (1..).zip(steps) {
            let view = alert(&sites.records[site]);
            prop_assert!(view.conflicts.is_empty(), "{:?}", view.conflicts);

            let mut text = lines(&view);
            match step {
                Step::Send { to } => {
                    sites.send(site, to);
                    continue;
                }
                Step::Insert(_) => {
                    text.push(format!("Report {n}."));
                    expected.push(format!("Report {n}."));
                }
                Step::Edit(_) | Step::Delete(_) => {
                    text[site] = status(site, n);
                    statuses.insert(site, status(site, n));
                }
            }
            sites.write(site, &text.join("\n"));
        }

        let view = sites.healed();
        prop_assert!(view.conflicts.is_empty(), "{:?}", view.conflicts);

        let mut shown = lines(&view);
        shown.sort();
        expected.extend(statuses.into_values());
        expected.sort();
        prop_assert_eq!(shown, expected);
    }
}
