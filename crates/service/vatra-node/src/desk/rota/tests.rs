//! Tests of what the import of a rota stores and reports.

use serde_json::json;
use vatra_api_types::TitleReading;
use vatra_schema::draft::SetPatch;
use vatra_schema::enums::ShiftDuty;
use vatra_schema::fields::ELEMENTS_MAX;

use super::*;

const HOUR_MS: u64 = 3_600_000;
const NOW: WallMs = WallMs(10 * HOUR_MS);
const OUT_OF_OFFICE: &str = "Olena - urlop\nX-MICROSOFT-CDO-BUSYSTATUS:OOF";

const DESK: usize = 0;
const SECOND_DESK: usize = 1;
const OLENA: usize = 2;

/// The contacts, the name of the calendars that are imported, and the notes.
struct Team(
    Vec<Arc<ContactView>>,
    &'static str,
    BTreeMap<RecordId, AbsenceNote>,
);

impl Team {
    fn new() -> Team {
        let names = ["Desk", "Second line", "Olena", "Taras"];
        let contacts = (1..).zip(names).map(|(number, name)| contact(number, name));
        Team(contacts.map(Arc::new).collect(), "Rota", BTreeMap::new())
    }

    /// Imports events into a contact. Each is given as its title, and its start and end in hours.
    fn import<'a>(
        &mut self,
        holder: usize,
        events: impl IntoIterator<Item = (&'a str, u64, u64)>,
    ) -> Planned {
        self.import_with(holder, events, &[])
    }

    /// Like [`Team::import`], with the meanings of some patterns.
    fn import_with<'a>(
        &mut self,
        holder: usize,
        events: impl IntoIterator<Item = (&'a str, u64, u64)>,
        meanings: &[(&str, TitleMeaning)],
    ) -> Planned {
        let time = |hours| WallMs(hours * HOUR_MS).to_string()[..19].replace(['-', ':'], "");
        let mut text = "BEGIN:VCALENDAR\n".to_owned();
        for (title, from, to) in events {
            text += &format!(
                "BEGIN:VEVENT\nSUMMARY:{title}\nDTSTART:{}Z\nDTEND:{}Z\nEND:VEVENT\n",
                time(from),
                time(to)
            );
        }
        text += &format!("X-WR-CALNAME;VALUE=TEXT:{}\nEND:VCALENDAR\n", self.1);

        let upload = Upload::new(Some(text), None).unwrap();
        let meanings = meanings
            .iter()
            .map(|(pattern, meaning)| ((*pattern).to_owned(), *meaning));
        let planned = plan(
            &upload,
            &meanings.collect(),
            &self.0[holder],
            &self.0,
            &self.2,
            NOW,
        )
        .unwrap();
        for (changed, shifts) in &planned.changes {
            for patch in cuts::patches(changed, shifts) {
                patch.check().unwrap();
                let SetPatch::Change { add, remove } = patch.shifts else {
                    panic!("a patch must not replace concurrent additions");
                };
                assert!(add.len() + remove.len() <= ELEMENTS_MAX);

                let contact = self.0.iter_mut().find(|it| it.id == changed.id).unwrap();
                let stored = &mut Arc::make_mut(contact).shifts;
                stored.retain(|old| {
                    !remove.contains(&old.id) && add.iter().all(|new| new.id != old.id)
                });
                stored.extend(add);
            }
        }
        if let Some(note) = &planned.note {
            note.draft(self.0[holder].owner).check().unwrap();
            self.2.insert(self.0[holder].id, note.clone());
        }
        planned
    }

    /// Returns the hours of Olena's shifts that a contact holds, in order.
    fn stored_hours(&self, holder: usize) -> Vec<(u64, u64)> {
        let shifts = self.0[holder].shifts.iter();
        let own = shifts.filter(|shift| shift.person == self.0[OLENA].id.to_string());
        let mut hours =
            Vec::from_iter(own.map(|shift| (shift.from.0 / HOUR_MS, shift.to.0 / HOUR_MS)));
        hours.sort_unstable();
        hours
    }

    /// Enters a shift of Olena by hand.
    fn enter(&mut self, holder: usize, from: u64, to: u64) {
        let shift = Shift {
            id: format!("swap-{from}"),
            person: self.0[OLENA].id.to_string(),
            from: WallMs(from * HOUR_MS),
            to: WallMs(to * HOUR_MS),
            duty: None,
            note: None,
        };
        Arc::make_mut(&mut self.0[holder]).shifts.push(shift);
    }
}

fn contact(number: u8, name: &str) -> ContactView {
    let id = RecordId([number; 16]);
    let view = json!({
        "record": "contact", "id": id, "code": id.code(), "owner": "UA", "writers": ["UA"], "status": "active",
        "name": name, "tlp": "green", "issued_at": NOW, "modified_at": NOW, "version": [], "newer_than_node": false,
    });
    serde_json::from_value(view).unwrap()
}

fn import<'a>(events: impl IntoIterator<Item = (&'a str, u64, u64)>) -> Planned {
    Team::new().import(DESK, events)
}

#[test]
fn shift_of_unknown_duty_is_no_cover() {
    let mut team = Team::new();
    team.import(DESK, [("Olena", 0, 200)]);
    let on_call = |team: &Team| {
        let roster = MemberRoster::new(team.0[DESK].owner, team.0.iter().map(AsRef::as_ref));
        let call = roster.on_call(NOW).value;
        (call.people.len(), call.gap.is_some())
    };
    assert_eq!(on_call(&team), (1, false));

    for shift in &mut Arc::make_mut(&mut team.0[DESK]).shifts {
        shift.duty = Some(ShiftDuty::Unknown);
    }
    assert_eq!(on_call(&team), (0, true));
}

fn hours_of(planned: &Planned, person: &str) -> Vec<(u64, u64)> {
    let own = planned
        .rota
        .shifts
        .iter()
        .filter(|shift| shift.person == person);
    own.map(|shift| (shift.from.0 / HOUR_MS, shift.to.0 / HOUR_MS))
        .collect()
}

/// Asserts that there is one warning for each of `expected`, and that it contains that text.
#[track_caller]
fn assert_warnings(planned: &Planned, expected: &[&str]) {
    let warnings = &planned.rota.warnings;
    assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
    for (warning, expected) in warnings.iter().zip(expected) {
        assert!(warning.contains(expected), "{warning}");
    }
}

#[test]
fn each_pattern_is_listed_once_and_one_that_is_not_understood_warns() {
    let planned = import([
        ("Olena", 0, 20),
        ("Taras", 20, 40),
        ("Olena (Time Off)", 40, 50),
        ("Taras (Time Off)", 50, 60),
        ("Backup: Taras", 0, 20),
        ("Olena vacation", 20, 30),
        ("Ivan", 20, 22),
    ]);

    let patterns = planned
        .rota
        .patterns
        .iter()
        .map(|it| (it.pattern.as_str(), it.read_as, it.understood, it.events));
    assert_eq!(
        Vec::from_iter(patterns),
        [
            ("NAME", TitleReading::Primary, true, 2),
            ("NAME (Time Off)", TitleReading::Unknown, false, 2),
            ("Backup: NAME", TitleReading::Backup, true, 1),
            ("NAME vacation", TitleReading::Absence, true, 1),
            ("Ivan", TitleReading::Nobody, false, 1),
        ]
    );
    assert_warnings(
        &planned,
        &[
            r#"line 12: "Olena (Time Off)" has "time off", which is not understood"#,
            r#""Ivan" names no active contact"#,
        ],
    );
}

#[test]
fn name_of_a_schedule_is_understood_only_if_every_shift_has_it() {
    let pagerduty = || Team(Team::new().0, "On Call Schedule for SOC", BTreeMap::new());
    let shift = ("On Call - Olena - SOC", 0, 20);
    let planned = pagerduty().import(DESK, [shift, ("On Call - Taras - SOC", 20, 40)]);
    assert_warnings(&planned, &[]);

    let meanings = [("On Call - NAME - SOC", TitleMeaning::Primary)];
    for other in [
        "On Call - Taras - urlop",
        "On Call - Taras - SOC urlop",
        "On Call - Taras - secondary urlop",
        "urlop primary shift: Taras",
    ] {
        let planned = pagerduty().import_with(DESK, [shift, (other, 20, 40)], &meanings);
        assert_eq!(hours_of(&planned, "Taras"), [], "{other}");
        assert!(planned.check_storable(true).is_err(), "{other}");
    }
}

#[test]
fn title_that_a_person_has_written_names_no_schedule() {
    let leave = ("On Call - Olena - urlop", 0, 100);
    let calendars: [&[_]; 3] = [
        &[leave],
        &[leave, ("On Call - Taras", 0, 100)],
        &[("urlop primary shift: Olena", 0, 100), ("Taras", 0, 100)],
    ];

    for events in calendars {
        let planned = import(events.iter().copied());
        assert_eq!(hours_of(&planned, "Olena"), [], "{events:?}");
        assert_eq!(planned.check_storable(true).unwrap_err().field, "titles");
    }
}

#[test]
fn possible_absence_without_one_name_stops_the_import_until_it_is_ignored() {
    let shift = ("Olena", 0, 100);
    for (title, hours) in [
        ("Olna vacation", 1),
        ("Ola - urlop", 8),
        ("Olena and Taras vacation", 1),
        ("Urlop\nX-MICROSOFT-CDO-BUSYSTATUS:OOF", 1),
        ("Olna - urlop\nTRANSP:TRANSPARENT", 24),
        ("Lenka\nTRANSP:TRANSPARENT", 24),
        ("Lyolya - urlop\nX-MICROSOFT-CDO-BUSYSTATUS:FREE", 24),
        ("Olena / Taras - urlop\nTRANSP:TRANSPARENT", 24),
        ("Vacation\nTRANSP:TRANSPARENT", 24),
        ("Urlop\nTRANSP:OPAQUE", 24),
    ] {
        let events = [shift, (title, 20, 20 + hours)];
        let planned = import(events);
        assert_eq!(planned.check_storable(true).unwrap_err().field, "titles");
        assert_warnings(&planned, &["could be an absence"]);

        // Nothing says whose absence it is, so that meaning does not suffice.
        for (meaning, is_stored) in [(TitleMeaning::Absence, false), (TitleMeaning::Ignore, true)] {
            let meanings = [(planned.rota.patterns[1].pattern.as_str(), meaning)];
            let planned = Team::new().import_with(DESK, events, &meanings);
            assert_eq!(planned.check_storable(false).is_ok(), is_stored, "{title}");
        }
    }

    // A meeting, a cancelled event and a time without a shift put nobody on leave on duty.
    for event in [
        ("Szkolenie", 20, 22),
        ("Canceled: Olna vacation", 20, 60),
        ("Ivan", 100, 200),
    ] {
        import([shift, event]).check_storable(false).unwrap();
    }
}

#[test]
fn event_in_an_own_calendar_needs_no_name_once_it_has_a_meaning() {
    let events = [("Olena", 0, 100), ("Urlop", 20, 60)];
    assert!(
        Team::new()
            .import(OLENA, events)
            .check_storable(true)
            .is_err()
    );

    let planned = Team::new().import_with(OLENA, events, &[("Urlop", TitleMeaning::Absence)]);
    assert_eq!(hours_of(&planned, "Olena"), [(0, 20), (60, 100)]);
}

#[test]
fn title_that_is_not_understood_has_no_effect_and_stops_the_import() {
    for title in [
        "Olena - urlop",
        "Olena 🌴",
        "Backup? Olena",
        "Taras not on vacation",
        "Olena (holiday cover)",
    ] {
        let planned = import([("Taras", 0, 100), (title, 0, 100)]);
        assert_eq!(hours_of(&planned, "Olena"), [], "{title}");
        assert_eq!(hours_of(&planned, "Taras"), [(0, 100)], "{title}");
        assert_eq!(planned.check_storable(true).unwrap_err().field, "titles");
    }
}

#[test]
fn meaning_of_a_pattern_applies_to_all_its_events_unless_they_are_out_of_office() {
    let events = [
        ("Dyżur: Olena", 0, 100),
        ("Dyżur: Taras", 100, 200),
        ("Dyżur: Taras\nX-MICROSOFT-CDO-BUSYSTATUS:OOF", 150, 200),
        ("Olena - urlop", 20, 40),
        ("Taras (holiday cover)", 20, 40),
        ("Taras - szkolenie", 30, 60),
    ];
    let meanings = [
        ("DYŻUR: name", TitleMeaning::Primary),
        ("NAME - urlop", TitleMeaning::Absence),
        ("NAME (holiday cover)", TitleMeaning::Backup),
        ("NAME - szkolenie", TitleMeaning::Ignore),
        ("NAME - not in this file", TitleMeaning::Primary),
    ];

    let planned = Team::new().import_with(DESK, events, &meanings);
    planned.check_storable(false).unwrap();
    assert_eq!(hours_of(&planned, "Olena"), [(0, 20), (40, 100)]);
    assert_eq!(hours_of(&planned, "Taras"), [(20, 40), (100, 150)]);
    assert_eq!(planned.rota.shifts[1].duty, Some(ShiftDuty::Backup));
}

#[test]
fn absence_cancels_the_shifts_of_its_person_while_it_lasts() {
    let planned = import([
        ("Olena", 0, 100),
        ("Olena sick", 5, 20),
        ("Olena vacation", 40, 60),
        ("Olena out of office", 45, 50),
        ("Backup: Olena", 50, 55),
        ("Olena day off", 100, 110),
        ("Backup: Taras", 0, 100),
    ]);

    assert_eq!(hours_of(&planned, "Olena"), [(20, 40), (60, 100)]);
    assert_eq!(hours_of(&planned, "Taras"), [(0, 100)]);
    assert_warnings(
        &planned,
        &[
            r#"line 7: "Olena sick" cancels"#,
            r#"line 12: "Olena vacation" cancels"#,
            "no primary is on call from 1970-01-01 10:00 to 1970-01-01 20:00 UTC",
            "no primary is on call from 1970-01-02 16:00 to 1970-01-03 12:00 UTC",
        ],
    );
}

#[test]
fn warning_names_the_one_of_two_overlapping_absences_that_cancels() {
    let planned = import([
        ("Olena", 50, 100),
        ("Olena day off", 20, 40),
        ("Olena vacation", 30, 60),
    ]);

    assert_eq!(hours_of(&planned, "Olena"), [(60, 100)]);
    assert_warnings(&planned, &[r#""Olena vacation" cancels"#, "no primary"]);
}

#[test]
fn out_of_office_mark_cancels_an_overlapping_shift() {
    let planned = import([
        ("Olena", 0, 100),
        (OUT_OF_OFFICE, 20, 40),
        ("Taras", 20, 40),
    ]);

    assert_eq!(hours_of(&planned, "Olena"), [(0, 20), (40, 100)]);
    assert_eq!(planned.rota.patterns[1].read_as, TitleReading::OutOfOffice);
    assert_warnings(&planned, &[r#""Olena - urlop" cancels"#]);
}

#[test]
fn absence_cancels_shifts_by_hand_and_those_of_other_contacts() {
    let mut team = Team::new();
    team.import(SECOND_DESK, [("Backup: Olena", 0, 100)]);
    team.enter(DESK, 12, 25);
    team.enter(DESK, 30, 35);
    team.enter(OLENA, 38, 60);

    let events = [("Taras", 0, 100), (OUT_OF_OFFICE, 20, 40)];
    let planned = team.import(DESK, events);
    planned.check_storable(false).unwrap();
    let cancels =
        |name: &str| format!("also cancels this person's shifts of the contact \"{name}\"");
    assert_warnings(
        &planned,
        &[
            &cancels("Desk"),
            &cancels("Second line"),
            &cancels("Olena"),
            "overlap",
        ],
    );

    assert_eq!(team.stored_hours(DESK), [(12, 20)]);
    assert_eq!(team.stored_hours(SECOND_DESK), [(0, 20), (40, 100)]);
    assert_eq!(team.stored_hours(OLENA), [(40, 60)]);

    let again = team.import(DESK, events);
    assert!(again.changes.len() == 1 && again.note.is_none());
}

#[test]
fn absence_applies_to_later_imports_into_other_contacts_until_it_is_withdrawn() {
    let mut team = Team::new();
    let shifts = [("Olena", 0, 100)];
    team.import(DESK, shifts);
    team.import(SECOND_DESK, [("Olena vacation", 20, 40)]);

    let planned = team.import(DESK, shifts);
    planned.check_storable(false).unwrap();
    assert_warnings(
        &planned,
        &[
            r#"the rota of the contact "Second line" cancels"#,
            "no primary",
        ],
    );
    assert_eq!(team.stored_hours(DESK), [(0, 20), (40, 100)]);

    team.import(SECOND_DESK, [("Taras vacation", 20, 40)]);
    team.import(DESK, shifts);
    assert_eq!(team.stored_hours(DESK), [(0, 100)]);
}

#[test]
fn empty_calendar_withdraws_the_last_absence() {
    let mut team = Team::new();
    team.import(SECOND_DESK, [("Olena vacation", 20, 40)]);
    team.import(SECOND_DESK, []).check_storable(false).unwrap();

    team.import(DESK, [("Olena", 0, 100)]);
    assert_eq!(team.stored_hours(DESK), [(0, 100)]);
}

#[test]
fn any_import_cancels_a_shift_that_was_entered_after_the_absence() {
    let mut team = Team::new();
    team.import(SECOND_DESK, [("Olena vacation", 20, 40)]);
    team.enter(DESK, 15, 30);
    team.enter(OLENA, 35, 50);

    team.import(DESK, [("Taras", 0, 100)]);
    assert_eq!(team.stored_hours(DESK), [(15, 20)]);
    assert_eq!(team.stored_hours(OLENA), [(40, 50)]);
}

#[test]
fn absence_that_splits_a_shift_of_a_full_contact_displaces_its_last_one() {
    let mut team = Team::new();
    team.import(
        SECOND_DESK,
        (1..=200).map(|day| ("Olena", day * 10, day * 10 + 10)),
    );

    let planned = team.import(DESK, [("Olena sick", 22, 24)]);
    assert!(planned.rota.warnings[1].contains(r#"import the rota of "Second line" again"#));

    let hours = team.stored_hours(SECOND_DESK);
    assert_eq!(hours[..3], [(10, 20), (20, 22), (24, 30)]);
    assert_eq!(
        (hours.len(), hours.last()),
        (ELEMENTS_MAX, Some(&(1990, 2000)))
    );
}

#[test]
fn remembered_absences_are_bounded() {
    for count in [ABSENCES_MAX, ABSENCES_MAX + 1] {
        let planned =
            import((1..=count as u64).map(|day| ("Olena day off", day * 20, day * 20 + 5)));
        assert_eq!(planned.note.unwrap().absences.len(), ABSENCES_MAX);

        let mut warnings = planned.rota.warnings.iter();
        assert_eq!(
            warnings.any(|it| it.contains("only the first")),
            count > ABSENCES_MAX
        );
    }
}

#[test]
fn possible_absence_during_a_shift_that_is_not_in_the_file_stops_the_import() {
    let mut team = Team::new();
    team.enter(SECOND_DESK, 100, 200);

    let planned = team.import(DESK, [("Taras", 0, 100), ("Lena - urlop", 120, 160)]);
    assert_eq!(planned.check_storable(true).unwrap_err().field, "titles");
}

#[test]
fn ambiguous_event_is_reported_and_cancels_no_shift() {
    let planned = import([("Olena", 0, 100), ("Olena (holiday cover)", 20, 140)]);

    assert_eq!(hours_of(&planned, "Olena"), [(0, 100)]);
    assert_warnings(
        &planned,
        &[r#"line 7: "Olena (holiday cover)" could be a shift or an absence; say"#],
    );
}

#[test]
fn cancelled_event_cancels_no_other_shift() {
    let planned = import([
        ("Olena", 0, 100),
        ("Canceled: Olena", 20, 40),
        ("Canceled: Olena vacation", 60, 80),
    ]);

    assert_eq!(hours_of(&planned, "Olena"), [(0, 100)]);
}

#[test]
fn higher_level_overrides_lower_ones_of_the_same_duty() {
    let planned = import([
        ("[L1] Olena", 0, 100),
        ("[L2] Taras", 5, 60),
        ("[L10] Olena", 30, 40),
        ("Backup: Taras", 50, 100),
    ]);

    assert_eq!(hours_of(&planned, "Olena"), [(30, 40), (60, 100)]);
    assert_eq!(hours_of(&planned, "Taras"), [(5, 30), (40, 60), (50, 100)]);
    assert_eq!(planned.rota.shifts[0].duty, Some(ShiftDuty::Primary));
    assert_warnings(&planned, &[]);
}

#[test]
fn absent_person_overrides_nobody() {
    let planned = import([
        ("[L1] Taras", 0, 100),
        ("[L2] Olena", 20, 60),
        (OUT_OF_OFFICE, 40, 80),
    ]);

    assert_eq!(hours_of(&planned, "Olena"), [(20, 40)]);
    assert_eq!(hours_of(&planned, "Taras"), [(0, 20), (40, 100)]);
}

#[test]
fn overlapping_primaries_are_reported_also_between_schedules() {
    let overlap = "overlap from 1970-01-01 20:00 to 1970-01-01 22:00 UTC: Olena and Taras";
    assert_warnings(&import([("Olena", 0, 22), ("Taras", 20, 40)]), &[overlap]);

    let mut team = Team::new();
    team.import(SECOND_DESK, [("Taras", 20, 40)]);
    assert_warnings(&team.import(DESK, [("Olena", 0, 22)]), &[overlap]);
}

#[test]
fn backup_that_outlasts_the_primary_is_reported() {
    let planned = import([("Olena", 0, 20), ("Backup: Taras", 0, 40)]);
    assert_warnings(
        &planned,
        &["no primary is on call from 1970-01-01 20:00 UTC on"],
    );
}

#[test]
fn event_of_no_length_is_reported_and_ignored() {
    let planned = import([
        ("Olena", 0, 100),
        ("Taras", 20, 20),
        (OUT_OF_OFFICE, 30, 30),
    ]);

    assert_eq!(planned.rota.shifts.len(), 1);
    assert_warnings(&planned, &[r#"line 7: "Taras" has no length"#, "no length"]);
}

#[test]
fn shift_of_an_expired_contact_is_reported() {
    let mut team = Team::new();
    Arc::make_mut(&mut team.0[OLENA]).valid_until = Some(WallMs(15 * HOUR_MS));

    let planned = team.import(DESK, [("Taras", 0, 20), ("Olena", 20, 40)]);
    assert_warnings(&planned, &["not a valid contact then"]);
}

#[test]
fn second_schedule_does_not_remove_the_first_silently() {
    let first = [("Olena", 0, 20), ("Olena", 20, 40)];
    let second = [("Backup: Taras", 0, 40)];
    let mut team = Team::new();
    team.import(DESK, first);

    // Neither a later export of the same schedule nor a schedule in another contact removes anything.
    assert_warnings(&team.import(DESK, [("Olena", 10, 40)]), &[]);
    assert_warnings(&team.import(DESK, first), &[]);
    assert_warnings(&team.import(SECOND_DESK, second), &[]);

    assert_warnings(
        &team.import(DESK, second),
        &[
            "no primary",
            "removes or shortens 2 of its shifts (Olena)",
            "another schedule",
        ],
    );
}

#[test]
fn other_schedule_replaces_the_previous_import_only_on_request() {
    let first = [
        ("Olena", 0, 20),
        ("Taras", 20, 40),
        ("Backup: Taras", 0, 20),
    ];
    let cases: [(&[_], bool); 10] = [
        // These share a shift of each duty with the first. Only the last keeps most of the time covered.
        (&[("Olena", 0, 20), ("Backup: Taras", 0, 20)], true),
        (&[("Taras", 39, 80), ("Backup: Taras", 0, 80)], true),
        (&[("Taras", 20, 40), ("Backup: Taras", 0, 20)], false),
        (&[("Backup: Taras", 0, 20)], true),
        (&[("Olena", 0, 20), ("Taras", 20, 40)], true),
        (
            &[
                ("Taras", 0, 20),
                ("Olena", 20, 40),
                ("Backup: Taras", 0, 20),
            ],
            true,
        ),
        (&[("Olena", 40, 60), ("Backup: Taras", 40, 60)], true),
        (&[("Olena", 0, 60), ("Backup: Taras", 0, 60)], false),
        (&[("Taras", 0, 40), ("Backup: Olena", 0, 20)], false),
        (&[("Olena", 0, 40), ("Taras sick", 0, 40)], false),
    ];

    for (second, is_other) in cases {
        let mut team = Team::new();
        team.import(DESK, first);

        let planned = team.import(DESK, second.iter().copied());
        assert_eq!(
            planned.check_storable(false).is_err(),
            is_other,
            "{second:?}"
        );
        planned.check_storable(true).unwrap();
    }
}

#[test]
fn title_of_a_second_schedule_may_name_the_first_desk() {
    let mut team = Team::new();
    team.import(DESK, [("Olena", 0, 40)]);

    let backup = ("Taras On-Call (GoAlert: Desk backup)", 0, 40);
    assert_warnings(&team.import(SECOND_DESK, [backup]), &[]);
}

#[test]
fn interruptions_give_a_bounded_number_of_shifts_and_warnings() {
    let days = |title| (2..300).map(move |day| (title, day * 10, day * 10 + 5));

    let planned = import(days("Olena day off").chain([("Olena", 0, 4000)]));
    assert_eq!(planned.rota.shifts.len(), ELEMENTS_MAX);
    let last = planned.rota.warnings.last().unwrap();
    assert!(
        last.starts_with("in all, 199 periods have no primary"),
        "{last}"
    );

    let planned = import(days("[L2] Taras").chain([("[L1] Olena", 0, 4000)]));
    assert_eq!(planned.rota.shifts.len(), ELEMENTS_MAX);
    assert_warnings(&planned, &["a contact holds 200 shifts"]);
}
