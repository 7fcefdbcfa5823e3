//! Export of duty shifts as iCalendar (RFC 5545).
//!
//! Each shift is a single event in UTC. Calendar programs disagree about recurring events that span a clock change.

use std::collections::BTreeMap;

use vatra_protocol::WallMs;
use vatra_schema::contact_elements::Shift;
use vatra_schema::enums::{ShiftDuty, Tlp};
use vatra_schema::view::ContactView;

use super::vcard::{escape_text, fold_line};
use super::{record_uuid, timestamp_prefix, tlp_label};

/// Returns a calendar with the shifts of `contacts`, each given with the time of its last change.
///
/// A shift that names its person by record id shows the name and numbers of that contact, if it is among `contacts`.
pub fn calendar(contacts: &[(ContactView, WallMs)]) -> String {
    let mut by_id = BTreeMap::new();
    for (contact, modified) in contacts {
        by_id.insert(contact.id.to_string(), (contact, *modified));
    }

    let mut lines = [
        "BEGIN:VCALENDAR",
        "VERSION:2.0",
        "PRODID:-//Vatra//Duty shifts//EN",
        "X-WR-CALNAME:Duty shifts",
    ]
    .map(str::to_owned)
    .to_vec();
    for (contact, modified) in contacts {
        for shift in &contact.shifts {
            let event = match by_id.get(&shift.person) {
                Some(&(person, person_modified)) => {
                    event(contact, shift, Some(person), person_modified.max(*modified))
                }
                None => event(contact, shift, None, *modified),
            };
            lines.extend(event);
        }
    }
    lines.push("END:VCALENDAR".to_owned());
    lines.iter().map(|line| fold_line(line)).collect()
}

/// Returns the lines of the event for a `shift` of `contact`. `person` is the contact that the shift names, if known.
fn event(
    contact: &ContactView,
    shift: &Shift,
    person: Option<&ContactView>,
    modified: WallMs,
) -> Vec<String> {
    let mut tlp = contact.tlp;
    let mut name = &shift.person;
    let mut phones = Vec::new();
    if let Some(person) = person {
        tlp = tlp.max(person.tlp);
        name = &person.name;
        phones.extend(&person.phones);
    }
    phones.extend(&contact.phones);

    let mut details = vec![tlp_label(tlp), contact.name.clone()];
    details.extend(phones.iter().map(|phone| phone.number.clone()));
    details.extend(shift.note.clone());

    let duty = match shift.duty {
        None | Some(ShiftDuty::Primary) => "on call",
        Some(ShiftDuty::Backup) => "backup",
        Some(ShiftDuty::Unknown) => "unknown duty",
    };
    let label = if tlp > Tlp::Green {
        tlp_label(tlp) + " "
    } else {
        String::new()
    };
    let summary = format!("{label}{} {duty}: {name}", contact.owner);
    let class = if tlp > Tlp::Clear {
        "CONFIDENTIAL"
    } else {
        "PUBLIC"
    };

    vec![
        "BEGIN:VEVENT".to_owned(),
        format!("UID:{}-{}", record_uuid(contact.id), escape_text(&shift.id)),
        format!("DTSTAMP:{}", time(modified)),
        format!("DTSTART:{}", time(shift.from)),
        format!("DTEND:{}", time(shift.to)),
        format!("SUMMARY:{}", escape_text(&summary)),
        format!("DESCRIPTION:{}", escape_text(&details.join("\n"))),
        format!("CLASS:{class}"),
        "TRANSP:TRANSPARENT".to_owned(),
        "END:VEVENT".to_owned(),
    ]
}

fn time(at: WallMs) -> String {
    format!("{}Z", timestamp_prefix(19, at).replace(['-', ':'], ""))
}

#[cfg(test)]
mod tests {
    use vatra_protocol::RecordId;
    use vatra_schema::contact_elements::Shift;

    use super::*;
    use crate::export::fixtures::contact;

    #[test]
    fn shift_shows_the_name_and_label_of_its_person() {
        let person = ContactView {
            id: RecordId([7; 16]),
            name: "Olena; night".into(),
            tlp: Tlp::Amber,
            shifts: Vec::new(),
            ..contact()
        };

        let mut desk = contact();
        let from = WallMs(1_800_000_000_000);
        let to = WallMs(1_800_043_200_000);
        desk.shifts = vec![Shift {
            id: "night".into(),
            person: person.id.to_string(),
            from,
            to,
            duty: None,
            note: None,
        }];

        let text = calendar(&[(desk, WallMs(1_000)), (person, WallMs(2_000))]);
        insta::assert_snapshot!("calendar", text);
    }
}
