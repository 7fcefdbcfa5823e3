//! What the title of an event says: who is on shift, and in which duty.
//!
//! Every scheduler has its own pattern, such as `NAME On-Call (GoAlert: SCHEDULE)` or `TEAM ROLE shift: NAME`. A title is
//! therefore searched for the names in the roster, and its punctuation means nothing.

use vatra_protocol::RecordId;
use vatra_schema::enums::ShiftDuty;

use super::Event;

/// Words that make a shift the backup's. Grafana OnCall writes `[L2]`.
const BACKUP_WORDS: &[&str] = &[
    "backup",
    "back up",
    "secondary",
    "l2",
    "резерв",
    "резервний",
    "резервна",
    "atsarginis",
];
/// Words that show that the event does not take place. Exchange marks a cancelled meeting only in its title.
const CANCELLATION_WORDS: &[&str] = &["declined", "canceled", "cancelled", "скасовано", "atšaukta"];
/// Words that show that the person is away.
const ABSENCE_WORDS: &[&str] = &[
    "holiday",
    "holidays",
    "vacation",
    "leave",
    "sick",
    "unavailable",
    "out of office",
    "ooo",
    "pto",
    "day off",
    "відпустка",
    "відпустці",
    "лікарняний",
    "atostogos",
];
/// Words that show that the person is on duty. Two are left out because absences have them too: `shift`, as in
/// `soc vacation shift: NAME`, and `чергова`, as in `чергова відпустка` (annual leave).
const DUTY_WORDS: &[&str] = &[
    "cover",
    "covers",
    "covering",
    "on call",
    "oncall",
    "on duty",
    "чергування",
    "черговий",
    "чергує",
    "заміна",
    "замінює",
    "заміняє",
    "підміна",
    "підміняє",
    "budėjimas",
    "budi",
    "budintis",
    "budinti",
    "pavadavimas",
    "pavaduoja",
];

/// The reason why an event is not a shift.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum NoShift {
    /// The title has no contact's name or address.
    #[error("names no active contact")]
    Nobody,
    /// The title has those of several contacts.
    #[error("names several contacts")]
    Several,
    /// The event is cancelled. That says nothing about the person's other events.
    #[error("is cancelled")]
    Cancelled,
    /// The person with this contact is away during the event, for example on holiday.
    #[error("is an absence")]
    Absence(RecordId),
    /// The event has words of both an absence and a duty, such as `holiday cover`. It does not affect other events.
    #[error("could be a shift or an absence")]
    Ambiguous,
}

/// The names and e-mail addresses of the contacts of a roster.
#[derive(Debug)]
pub struct Names(Vec<(String, RecordId)>);

impl Names {
    /// Creates the list. A contact can have several names.
    pub fn new<'a>(names: impl IntoIterator<Item = (&'a str, RecordId)>) -> Names {
        Names(
            names
                .into_iter()
                .map(|(name, id)| (normalised(name), id))
                .collect(),
        )
    }

    /// Returns the one contact that the title of `event` names, ignoring case, and its duty.
    ///
    /// # Errors
    /// Fails with the reason why the event covers nothing.
    pub fn shift_of(&self, event: &Event) -> Result<(RecordId, ShiftDuty), NoShift> {
        let title = normalised(&event.title);
        let found = Vec::from_iter(self.0.iter().filter(|(name, _)| has_words(&title, name)));
        let (longest, person) = found
            .iter()
            .max_by_key(|(name, _)| name.len())
            .ok_or(NoShift::Nobody)?;

        // `Ann Lee-Smith` does not also name Ann Lee, and a Mr Holiday is not on holiday.
        let rest = title.replace(longest, " ");
        let names_another = found
            .iter()
            .any(|(name, id)| id != person && (name == longest || has_words(&rest, name)));
        if names_another {
            return Err(NoShift::Several);
        }

        let rest = format!("{rest} {}", normalised(&event.categories)).replace('-', " ");
        let has_any = |words: &[&str]| words.iter().any(|word| has_words(&rest, word));

        // A cancelled holiday is no absence, so this comes first.
        if has_any(CANCELLATION_WORDS) {
            return Err(NoShift::Cancelled);
        }

        let is_backup = has_any(BACKUP_WORDS);
        if has_any(ABSENCE_WORDS) {
            if is_backup || has_any(DUTY_WORDS) {
                return Err(NoShift::Ambiguous);
            }
            return Err(NoShift::Absence(*person));
        }

        Ok((
            *person,
            if is_backup {
                ShiftDuty::Backup
            } else {
                ShiftDuty::Primary
            },
        ))
    }
}

/// Returns `text` in lower case, with one kind of apostrophe and of space.
fn normalised(text: &str) -> String {
    let text = text.to_lowercase().replace(['’', 'ʼ'], "'");
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Returns whether `text` contains `words`, other than as part of a longer word or e-mail address.
fn has_words(text: &str, words: &str) -> bool {
    let is_address = words.contains('@');
    let continues_word = |c: char| c.is_alphanumeric() || (is_address && "._-+".contains(c));

    text.match_indices(words).any(|(start, _)| {
        // A full stop can end the sentence.
        let after = text[start + words.len()..].trim_start_matches('.');
        !text[..start].ends_with(continues_word) && !after.starts_with(continues_word)
    })
}

#[cfg(test)]
mod tests {
    use vatra_protocol::WallMs;

    use super::*;

    #[test]
    fn title_names_exactly_one_contact() {
        use NoShift::{Absence, Ambiguous, Cancelled, Nobody, Several};
        use ShiftDuty::{Backup, Primary};

        let [bo, bo_liu, smith, holiday] = [1, 2, 3, 4].map(|number| RecordId([number; 16]));
        let names = Names::new([
            ("Bo Li", bo),
            ("bo@cert.example", bo),
            ("Bo Liu", bo_liu),
            ("Bo Li-Smith", smith),
            ("Ірина Holiday", holiday),
        ]);

        for (title, expected) in [
            ("Bo Li On-Call (GoAlert: Security desk)", Ok((bo, Primary))),
            ("On Call - BO LI - soc-secondary", Ok((bo, Backup))),
            (
                "Bo Li (bo@cert.example) is on call for schedule: S.",
                Ok((bo, Primary)),
            ),
            ("[L2] Bo Liu", Ok((bo_liu, Backup))),
            ("Bo Li-Smith", Ok((smith, Primary))),
            ("ірина holiday", Ok((holiday, Primary))),
            ("Bo\u{a0}Li, back-up", Ok((bo, Backup))),
            ("Bo Li out-of-office", Err(Absence(bo))),
            ("Canceled: Bo Li", Err(Cancelled)),
            ("Canceled: Bo Li vacation", Err(Cancelled)),
            ("soc vacation shift: Bo Li", Err(Absence(bo))),
            ("Bo Li: чергова відпустка", Err(Absence(bo))),
            ("Bo Li (holiday cover)", Err(Ambiguous)),
            ("Christmas holiday on-call: Bo Li", Err(Ambiguous)),
            ("Bo Li (covering Taras's sick leave)", Err(Ambiguous)),
            ("Holiday backup: Bo Li", Err(Ambiguous)),
            ("Bo Li, заміна (Тарас у відпустці)", Err(Ambiguous)),
            ("Bo Li pavaduoja (atostogos)", Err(Ambiguous)),
            ("Bo Li or Bo Liu", Err(Several)),
            ("jim.bo@cert.example", Err(Nobody)),
            ("", Err(Nobody)),
        ] {
            let event = Event {
                from: WallMs(0),
                to: WallMs(1),
                title: title.into(),
                categories: "".into(),
                line: 1,
            };
            assert_eq!(names.shift_of(&event), expected, "{title}");
        }
    }

    #[test]
    fn duty_in_a_holiday_category_is_ambiguous() {
        let names = Names::new([("Bo Li", RecordId([1; 16]))]);
        let event = Event {
            from: WallMs(0),
            to: WallMs(1),
            title: "On call: Bo Li".into(),
            categories: "Holiday".into(),
            line: 1,
        };

        assert_eq!(names.shift_of(&event), Err(NoShift::Ambiguous));
    }
}
