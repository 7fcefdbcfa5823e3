//! Tests of the events that a calendar yields.

use super::expansion::UNMATCHED_RULE_COST;
use super::*;

/// Reads events whose lines are separated by `|`, at 20:00 UTC on the evening before the clocks go back.
fn rota(events: &[&str]) -> Result<Vec<String>, String> {
    let events = String::from_iter(
        events
            .iter()
            .map(|event| format!("BEGIN:VEVENT|{event}|END:VEVENT|")),
    );
    let text = format!("BEGIN:VCALENDAR|VERSION:2.0|{events}END:VCALENDAR|").replace('|', "\r\n");
    let now = crate::import::timestamps::parse("2026-10-24T20:00:00Z").unwrap();

    let shifts = read(&text, None, now).map_err(|error| error.problem)?;
    let describe = |shift: &Event| {
        format!(
            "{} {}h {}",
            &shift.from.to_string()[8..13],
            (shift.to.0 - shift.from.0) / 3_600_000,
            shift.title
        )
    };
    Ok(shifts.iter().map(describe).collect())
}

const NIGHTS: &str = "UID:a|SUMMARY:Ada|DTSTART;TZID=Europe/Vilnius:20261024T200000|\
    DTEND;TZID=Europe/Vilnius:20261025T080000|RRULE:FREQ=DAILY;UNTIL=20261026T180000Z";

#[test]
fn shifts_follow_the_wall_clock() {
    let expected = ["24T17 13h Ada", "25T18 12h Ada", "26T18 12h Ada"];
    let old_series = NIGHTS.replace(":2026", ":2020");
    let from_outlook = NIGHTS.replace("Europe/Vilnius", "FLE Standard Time");
    for event in [NIGHTS, &old_series, &from_outlook] {
        assert_eq!(rota(&[event]).unwrap(), expected);
    }
}

#[test]
fn zone_with_a_display_name_follows_its_definition() {
    let text = "BEGIN:VCALENDAR|BEGIN:VTIMEZONE|TZID:(UTC+02:00) Kyiv\\, Riga|\
        BEGIN:STANDARD|DTSTART:16010101T040000|TZOFFSETFROM:+0300|TZOFFSETTO:+0200|\
        RRULE:FREQ=YEARLY;BYDAY=-1SU;BYMONTH=10|END:STANDARD|\
        BEGIN:DAYLIGHT|DTSTART:16010101T030000|TZOFFSETFROM:+0200|TZOFFSETTO:+0300|\
        RRULE:FREQ=YEARLY;BYDAY=-1SU;BYMONTH=3|END:DAYLIGHT|END:VTIMEZONE|\
        BEGIN:VEVENT|SUMMARY:Ada|DURATION:PT12H|\
        DTSTART;TZID=\"(UTC+02:00) Kyiv, Riga\":20261024T200000|END:VEVENT|END:VCALENDAR|";
    let at = |text| crate::import::timestamps::parse(text).unwrap();

    // Outlook does not always escape the comma.
    for text in [text, &text.replace('\\', "")] {
        let shifts = read(&text.replace('|', "\r\n"), None, at("2026-10-01T00:00:00Z")).unwrap();
        assert_eq!(shifts[0].from, at("2026-10-24T17:00:00Z"));
        assert_eq!(shifts[0].to, at("2026-10-25T06:00:00Z"));
    }
}

#[test]
fn calendars_of_exchange_need_no_zone_of_the_desk() {
    let at = |text| crate::import::timestamps::parse(text).unwrap();
    let starts = |content: &str| {
        let text = format!("BEGIN:VCALENDAR|{content}|END:VCALENDAR|").replace('|', "\r\n");
        let events = read(&text, Some("Europe/Warsaw"), at("2026-12-01T00:00:00Z")).unwrap();
        Vec::from_iter(
            events
                .iter()
                .map(|event| event.from.to_string()[8..13].to_owned()),
        )
    };

    let fixed_zone = "BEGIN:VTIMEZONE|TZID:tzone://Microsoft/Utc|BEGIN:STANDARD|DTSTART:16010101T000000|\
        TZOFFSETFROM:+0000|TZOFFSETTO:+0000|END:STANDARD|END:VTIMEZONE|BEGIN:VEVENT|DURATION:PT12H|\
        DTSTART;TZID=\"tzone://Microsoft/Utc\":20261210T060000|END:VEVENT";
    assert_eq!(starts(fixed_zone), ["10T06"]);

    let calendar_zone =
        "X-WR-TIMEZONE:Europe/Kyiv|BEGIN:VEVENT|DURATION:PT12H|DTSTART:20261210T080000|END:VEVENT";
    assert_eq!(starts(calendar_zone), ["10T06"]);

    // The organiser is in Kyiv, and has cancelled the second of three days.
    let whole_days = "BEGIN:VEVENT|UID:a|DTSTART;VALUE=DATE:20261210|RRULE:FREQ=DAILY;UNTIL=20261211T220000Z|END:VEVENT|\
        BEGIN:VEVENT|UID:a|RECURRENCE-ID;TZID=Europe/Kyiv:20261211T000000|STATUS:CANCELLED|END:VEVENT";
    assert_eq!(starts(whole_days), ["09T23", "11T23"]);
}

#[test]
fn overrides_apply_to_their_own_series_by_instant() {
    let backup = NIGHTS.replace(
        "a|SUMMARY:Ada",
        "b|SUMMARY:Backup: Bo|EXDATE:20261024T170000Z",
    );
    let swapped = "UID:a|SEQUENCE:2|RECURRENCE-ID:20261025T180000Z|SUMMARY:Cy|DTSTART:20261025T180000Z|DURATION:PT12H";
    let cancelled = "UID:a|RECURRENCE-ID:20261026T180000Z|STATUS:CANCELLED";
    let moved_away =
        "UID:b|RECURRENCE-ID:20261026T180000Z|SUMMARY:Bo|DTSTART:20260101T180000Z|DURATION:PT12H";
    assert_eq!(
        rota(&[&backup, NIGHTS, swapped, cancelled, moved_away]).unwrap(),
        ["24T17 13h Ada", "25T18 12h Backup: Bo", "25T18 12h Cy"]
    );
}

#[test]
fn event_of_no_length_does_not_refuse_the_calendar() {
    for end in ["|DTEND:20261025T090000Z", "|DURATION:PT0S", ""] {
        let reminder = format!("UID:b|SUMMARY:Handover|DTSTART:20261025T090000Z{end}");
        let events = rota(&[NIGHTS, &reminder]).unwrap();
        assert_eq!(events[..2], ["24T17 13h Ada", "25T09 0h Handover"]);
    }
}

#[test]
fn out_of_office_mark_is_read() {
    for (property, expected) in [
        ("X-MICROSOFT-CDO-BUSYSTATUS:OOF", true),
        ("x-microsoft-cdo-busystatus:oof", true),
        ("X-MICROSOFT-CDO-INTENDEDSTATUS:OOF", true),
        ("X-MICROSOFT-CDO-BUSYSTATUS:BUSY", false),
        ("DESCRIPTION:OOF", false),
    ] {
        let text = format!(
            "BEGIN:VCALENDAR|BEGIN:VEVENT|DTSTART:19700102T000000Z|DURATION:P1D|{property}|END:VEVENT|END:VCALENDAR|"
        );
        let events = read(&text.replace('|', "\r\n"), None, WallMs(0)).unwrap();
        assert_eq!(events[0].is_out_of_office, expected, "{property}");
    }
}

#[test]
fn invalid_event_is_reported_by_line() {
    for (old, new) in [
        ("Europe/Vilnius", "Nowhere"),
        (";TZID=Europe/Vilnius", ""),
        ("DAILY", "OFTEN"),
        ("25T08", "24T08"),
        ("1024T", "1324T"),
    ] {
        let problem = rota(&[NIGHTS, &NIGHTS.replace(old, new)]).unwrap_err();
        assert!(problem.contains("line 10"), "{old}: {problem}");
    }
    assert!(read("BEGIN:VCALENDAR\r\nVERSION:2.0\r\n", None, WallMs(0)).is_err());
}

#[test]
fn latest_revision_decides_in_any_order() {
    let deletion = format!("{NIGHTS}|SEQUENCE:3|EXDATE:20261025T180000Z");
    let cancellation = format!("{NIGHTS}|SEQUENCE:1|STATUS:CANCELLED");
    let revision = format!("{NIGHTS}|SEQUENCE:3");
    let earlier_copy = format!("{revision}|DTSTAMP:20261001T080000Z");
    let later_copy = format!("{deletion}|DTSTAMP:20261002T080000Z");
    let one_night = revision.replace("UNTIL=20261026T180000Z", "COUNT=1");
    let two_nights = revision.replace("UNTIL=20261026", "UNTIL=20261025");
    let swap = |name: &str, sequence: u8| {
        format!(
            "UID:a|SUMMARY:{name}|SEQUENCE:{sequence}|RECURRENCE-ID:20261025T180000Z|\
             DTSTART:20261025T180000Z|DURATION:PT12H|RRULE:FREQ=DAILY;COUNT=3"
        )
    };

    let deleted = ["24T17 13h Ada", "26T18 12h Ada"];
    let swapped = ["24T17 13h Ada", "25T18 12h Eva", "26T18 12h Ada"];
    for (mut events, expected) in [
        (vec![NIGHTS, &deletion], &deleted[..]),
        (vec![NIGHTS, &swap("Eva", 0), &cancellation], &[]),
        (vec![&swap("Eva", 1), &deletion], &deleted),
        (vec![&earlier_copy, &later_copy], &deleted),
        (vec![&swap("Eva", 1), &one_night], &swapped[..1]),
        (vec![&swap("Eva", 1), &two_nights], &swapped[..2]),
        (vec![&swap("Eva", 3), &one_night], &swapped[..2]),
        (vec![&swap("Ivo", 1), &swap("Eva", 2), &revision], &swapped),
    ] {
        assert_eq!(rota(&events).unwrap(), expected);

        events.reverse();
        assert_eq!(rota(&events).unwrap(), expected);
    }
}

#[test]
fn different_shifts_with_one_uid_are_all_kept() {
    let first = "UID:a|SUMMARY:Ada|DTSTAMP:20261001T080000Z|DTSTART:20261025T080000Z|DURATION:PT8H";
    let second = "UID:a|SUMMARY:Bo|DTSTAMP:20261001T080001Z|DTSTART:20261026T080000Z|DURATION:PT8H";
    assert_eq!(
        rota(&[first, second]).unwrap(),
        ["25T08 8h Ada", "26T08 8h Bo"]
    );
}

#[test]
fn series_are_charged_for_what_they_yield() {
    for end in ["COUNT=7", "UNTIL=20210107T080000Z"] {
        let week = |number| {
            format!("UID:{number}|DTSTART:20210101T080000Z|DURATION:PT8H|RRULE:FREQ=DAILY;{end}")
        };
        let weeks = Vec::from_iter((0..1_100).map(week));

        let mut events = Vec::from_iter(weeks.iter().map(String::as_str));
        events.push(NIGHTS);
        assert_eq!(rota(&events).unwrap().len(), 3, "{end}");
    }
}

#[test]
fn rules_that_never_match_are_limited() {
    let never = "DTSTART:20261025T080000Z|DURATION:PT8H|RRULE:FREQ=YEARLY;INTERVAL=100;BYMONTH=2;BYMONTHDAY=30";
    let allowed = OCCURRENCES_MAX / UNMATCHED_RULE_COST;
    assert_eq!(rota(&vec![never; allowed]).unwrap().len(), allowed);

    let problem = rota(&vec![never; allowed + 1]).unwrap_err();
    assert!(problem.contains("never matches"), "{problem}");
}

#[test]
fn rule_beyond_the_budget_is_refused() {
    let calendar = parse("BEGIN:VCALENDAR\r\nBEGIN:VEVENT\r\nDTSTART:19700102T000000Z\r\nRRULE:FREQ=HOURLY;COUNT=100\r\nEND:VEVENT\r\nEND:VCALENDAR\r\n").unwrap();
    for (budget, expected) in [(100, Some(100)), (99, None)] {
        let mut expansion = Expansion {
            zones: Zones::of(&calendar),
            default_zone: None,
            horizon: WallMs(HORIZON_MS),
            budget,
            last_starts: BTreeMap::new(),
        };
        let found = expansion.expand(&calendar.components[1], 1, &mut Omissions::default());
        assert_eq!(found.ok().map(|events| events.len()), expected);
    }
}
