#!/bin/sh
# Component:  crate calcard 0.3.14.
# Behaviour:  `expand_dates` matches an override to an occurrence by SEQUENCE and start time, and ignores the UID. An
#             override with a higher SEQUENCE is returned beside the occurrence that it replaces. With an equal one, it
#             replaces the occurrence of whichever series comes first in the file.
# Expected:   RFC 5545, section 3.8.4.4, ties an override to the series with its UID. In a rota, the primary and the backup
#             start at the same time, so swapping the backup removes the primary.
# Workaround: Expand each series on its own, and apply overrides by UID and instant.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/src"
cat > "$dir/Cargo.toml" <<'TOML'
[package]
name = "calcard-overrides"
version = "0.0.0"
edition = "2024"

[dependencies]
calcard = { version = "=0.3.14", default-features = false }
TOML
cat > "$dir/src/main.rs" <<'RUST'
use calcard::common::timezone::Tz;
use calcard::icalendar::ICalendar;

fn main() {
    for sequence in [0, 1] {
        let events = [
            "UID:primary\nSEQUENCE:0\nRRULE:FREQ=DAILY;COUNT=1".to_owned(),
            "UID:backup\nSEQUENCE:0\nRRULE:FREQ=DAILY;COUNT=1".to_owned(),
            format!("UID:backup\nSEQUENCE:{sequence}\nRECURRENCE-ID:20260105T080000Z"),
        ];
        let mut text = "BEGIN:VCALENDAR\nVERSION:2.0\nPRODID:-//Example//Rota//EN\n".to_owned();
        for event in events {
            text += &format!("BEGIN:VEVENT\n{event}\nDTSTAMP:20260101T000000Z\n");
            text += "DTSTART:20260105T080000Z\nDURATION:PT12H\nEND:VEVENT\n";
        }
        let calendar = ICalendar::parse((text + "END:VCALENDAR\n").replace('\n', "\r\n")).unwrap();

        let found = calendar.expand_dates(Tz::UTC, 10).events;
        let names = found.iter().map(|event| ["", "primary", "backup", "substitute"][event.comp_id as usize]);
        println!("sequence {sequence}: {}", Vec::from_iter(names).join(" "));
    }
}
RUST
seen=$(cargo run --quiet --manifest-path "$dir/Cargo.toml" --target-dir "$dir/target")
echo "$seen"
test "$seen" = "sequence 0: substitute backup
sequence 1: primary backup substitute"
