//! What the title of an event says: who is on shift, and in which duty.
//!
//! Every scheduler has its own pattern, such as `NAME On-Call (GoAlert: SCHEDULE)` or `TEAM ROLE shift: NAME`. A title is
//! therefore searched for the names in the roster, and its punctuation means nothing.
//!
//! Do not extend the word lists. No list covers every language, so the import reports the words that it does not know.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use vatra_protocol::RecordId;
use vatra_schema::enums::ShiftDuty;

use super::Event;
use crate::import::roster::name_words;

/// Words that make a shift the backup's.
pub(in crate::import) const BACKUP_WORDS: &[&str] = &[
    "backup",
    "back up",
    "secondary",
    "резерв",
    "резервний",
    "резервна",
    "atsarginis",
];
/// Words that show that the event does not take place. Exchange marks a cancelled meeting only in its title.
pub(in crate::import) const CANCELLATION_WORDS: &[&str] =
    &["declined", "canceled", "cancelled", "скасовано", "atšaukta"];
/// Words that show that the person is away.
pub(in crate::import) const ABSENCE_WORDS: &[&str] = &[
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
/// Words that change nothing, because a title with only a name is a primary shift too.
const NEUTRAL_WORDS: &[&str] = &["primary", "shift", "duty"];
/// Characters that separate words. Any other symbol, such as a palm tree or a question mark, may have a meaning.
const PUNCTUATION: &str = "-–—_:;,.()[]<>/|·#'\"«»„“”";
/// Stands for a contact's name while a title is read. Unlike `NAME`, it cannot be mistaken for a word.
const PERSON: &str = "\u{fffc}";

/// Minimum length of an event that is taken for a possible absence without a word of one, in milliseconds.
const WORKING_DAY_MS: u64 = 8 * 3_600_000;

/// The titles of GoAlert, Opsgenie and Oncall, in which the name of a schedule or team is free text.
static SCHEDULER_TITLE: LazyLock<Regex> = LazyLock::new(|| {
    let titles = [
        r"NAME on-call \(goalert: [^()]*\)",
        r"NAME (\([^() ]*\) )?is on call for schedule: [^()]*",
        r"[^()]* (primary|secondary|vacation) shift: NAME",
    ];
    let pattern = format!("^({})$", titles.join("|")).replace("NAME", PERSON);
    Regex::new(&pattern).expect("the pattern is valid")
});

/// The title of PagerDuty. People write such titles too, so it counts only in a calendar that PagerDuty has named.
static PAGERDUTY_TITLE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(&format!("^on call - {PERSON} - [^()]*$")).expect("the pattern is valid")
});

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

/// How the title and the categories of an event were read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Title {
    /// The title and any categories, with `NAME` for each contact and `#` for each number of several digits.
    pub pattern: String,
    /// The one contact that the event is about.
    pub person: Option<RecordId>,
    /// The person and the duty, or the reason why the event covers nothing.
    pub shift: Result<(RecordId, ShiftDuty), NoShift>,
    /// The priority level of Grafana OnCall, such as 2 for `[L2]`, or else 0. A higher level overrides a lower one.
    pub level: u32,
    /// The words that had no part in the reading, and could contradict it.
    pub unknown_words: Vec<String>,
    /// Whether the title has the form of a known scheduler, in which the unknown words are the name of the schedule.
    pub names_schedule: bool,
}

/// The names and e-mail addresses of the contacts of a roster.
#[derive(Debug)]
pub struct Names {
    /// The names in lower case, longest first.
    people: Vec<(String, RecordId)>,
    /// The same names as written, each with its words.
    written: Vec<(String, Vec<String>, RecordId)>,
    /// The name of the contact that holds the rota, in lower case.
    desk: String,
    /// The person whose own calendar this is.
    owner: Option<RecordId>,
}

impl Event {
    /// Returns whether the event could say that somebody is away: by its mark, by a known word, or by its length.
    ///
    /// Being shown as free does not rule that out, because calendars show every all-day event so by default.
    #[must_use]
    pub fn may_be_absence(&self) -> bool {
        let text = normalised(&format!("{} {}", self.title, self.categories));
        let words = lower_case(&text).replace('-', " ");
        if has_any(&words, CANCELLATION_WORDS) {
            return false;
        }

        self.is_out_of_office
            || has_any(&words, ABSENCE_WORDS)
            || self.from.plus(WORKING_DAY_MS) <= self.to
    }
}

impl Names {
    /// Creates the list for the calendar of the team `desk`. A contact can have several names.
    pub fn new<'a>(desk: &str, names: impl IntoIterator<Item = (&'a str, RecordId)>) -> Names {
        let mut people = Vec::new();
        let mut written = Vec::new();
        for (name, id) in names {
            written.push((name.to_owned(), name_words(name), id));
            people.push((lower_case(&normalised(name)), id));
        }
        people.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));

        Names {
            people,
            written,
            desk: lower_case(&normalised(desk)),
            owner: None,
        }
    }

    /// Creates the list for one person's own calendar, in which an out-of-office event needs no name.
    pub fn personal<'a>(owner: RecordId, names: impl IntoIterator<Item = &'a str>) -> Names {
        Names {
            owner: Some(owner),
            ..Names::new("", names.into_iter().map(|name| (name, owner)))
        }
    }

    /// Returns the person whose own calendar this is.
    #[must_use]
    pub fn owner(&self) -> Option<RecordId> {
        self.owner
    }

    /// Returns the name of the one contact that `person` means, whatever its order of words, letter case and apostrophes.
    ///
    /// If no name has exactly those words, either may have further ones, such as a patronymic, and `person` may have initials.
    pub(in crate::import) fn resolve(&self, person: &str) -> Result<&str, NoShift> {
        let words = name_words(person);
        let is_address = person.contains('@');
        let is_exact = |name: &str, other: &[String]| {
            if is_address {
                name.eq_ignore_ascii_case(person)
            } else {
                other == words
            }
        };

        let mut found = Vec::from_iter(
            self.written
                .iter()
                .filter(|(name, other, _)| is_exact(name, other)),
        );
        if found.is_empty() && !is_address {
            let names = self.written.iter().filter(|(name, ..)| !name.contains('@'));
            found.extend(names.filter(|(_, other, _)| is_same_person(&words, other)));
        }

        match found[..] {
            [] => Err(NoShift::Nobody),
            [(name, _, id), ..] if found.iter().all(|(.., other)| other == id) => Ok(name),
            _ => Err(NoShift::Several),
        }
    }

    /// Reads the title of `event`, which must name exactly one contact, ignoring case. `calendar` is the name of its file.
    pub fn read(&self, event: &Event, calendar: &str) -> Title {
        let (title, people) = self.find_people(&normalised(&event.title));
        let categories = normalised(&event.categories);

        let mut pattern = without_numbers(&title).replace(PERSON, "NAME");
        if !categories.is_empty() {
            pattern += &format!(" (category: {categories})");
        }

        let (level, title) = split_level(&lower_case(&title));
        let categories = lower_case(&categories);
        let rest = format!("{title} {categories}").replace('-', " ");

        let person = match (people.first(), self.owner) {
            _ if people.len() > 1 => Err(NoShift::Several),
            (Some(person), _) => Ok(*person),
            (None, Some(owner)) if event.is_out_of_office => Ok(owner),
            (None, _) => Err(NoShift::Nobody),
        };

        let is_from_scheduler = SCHEDULER_TITLE.is_match(&title)
            || (calendar.starts_with("On Call Schedule") && PAGERDUTY_TITLE.is_match(&title));
        Title {
            pattern,
            person: person.ok(),
            shift: person.and_then(|person| shift_of(person, &rest, event)),
            level,
            unknown_words: self.unknown_words(&rest),
            names_schedule: is_from_scheduler && self.unknown_words(&categories).is_empty(),
        }
    }

    /// Returns `title` with [`PERSON`] in place of each name, and the contacts that have those names.
    fn find_people(&self, title: &str) -> (String, BTreeSet<RecordId>) {
        let lower_title = lower_case(title);
        let mut rest = title.to_owned();
        let mut found = BTreeSet::new();
        let mut people = BTreeSet::new();

        // `Ann Lee-Smith` does not also name Ann Lee, and a Mr Holiday is not on holiday.
        for (name, id) in &self.people {
            if has_words(&lower_title, name) && has_words(&lower_case(&rest), name) {
                rest = replace_words(&rest, name, PERSON);
                found.insert(name);
            }
            if found.contains(name) {
                people.insert(*id);
            }
        }

        (rest, people)
    }

    /// Returns the words of `text`, which is in lower case, that are in no list and are not the name of the desk.
    fn unknown_words(&self, text: &str) -> Vec<String> {
        let desk = self.desk.replace('-', " ");
        let mut rest = replace_words(&text.replace('-', " "), &desk, " ");

        let lists = [
            BACKUP_WORDS,
            CANCELLATION_WORDS,
            ABSENCE_WORDS,
            DUTY_WORDS,
            NEUTRAL_WORDS,
        ];
        for known in lists.into_iter().flatten() {
            if has_words(&rest, known) {
                rest = replace_words(&rest, known, " ");
            }
        }

        let rest = rest.replace(PERSON, " ");
        let words = rest.split(|c: char| c == ' ' || PUNCTUATION.contains(c));
        words
            .filter(|word| word.contains(|c: char| !c.is_ascii_digit()))
            .map(str::to_owned)
            .collect()
    }
}

/// Returns whether the `written` words can name the contact with the words `name`: they share a whole word, and each word
/// of the shorter name, which has at least two, is in the other.
fn is_same_person(written: &[String], name: &[String]) -> bool {
    let whole = written
        .iter()
        .filter(|word| word.chars().count() > 1 && name.contains(word))
        .count();
    if whole == 0 {
        return false;
    }

    let mut rest = Vec::from_iter(name.iter().filter(|word| !written.contains(word)));
    let mut shared = whole;
    for initial in written.iter().filter(|word| word.chars().count() == 1) {
        if let Some(index) = rest.iter().position(|word| word.starts_with(initial)) {
            rest.remove(index);
            shared += 1;
        }
    }

    // Any other further word, such as "leave", could change the meaning of the row.
    const PATRONYMICS: [&str; 6] = ["ич", "вна", "чна", "ych", "ich", "vna"];
    let is_explained = |word: &String| {
        name.contains(word)
            || word.chars().count() == 1
            || PATRONYMICS.iter().any(|end| word.ends_with(end))
    };
    shared > 1 && shared == written.len().min(name.len()) && written.iter().all(is_explained)
}

/// Returns the shift that `event` gives to `person`. `words` are its title and categories, without the name.
fn shift_of(
    person: RecordId,
    words: &str,
    event: &Event,
) -> Result<(RecordId, ShiftDuty), NoShift> {
    // A cancelled holiday is no absence, so this comes first.
    if has_any(words, CANCELLATION_WORDS) {
        return Err(NoShift::Cancelled);
    }
    if event.is_out_of_office {
        return Err(NoShift::Absence(person));
    }

    let is_backup = has_any(words, BACKUP_WORDS);
    if has_any(words, ABSENCE_WORDS) {
        if is_backup || has_any(words, DUTY_WORDS) {
            return Err(NoShift::Ambiguous);
        }
        return Err(NoShift::Absence(person));
    }

    let duty = if is_backup {
        ShiftDuty::Backup
    } else {
        ShiftDuty::Primary
    };
    Ok((person, duty))
}

/// Returns the level in a lower-case `title`, such as 2 for `[l2]`, or else 0, and the title without it.
fn split_level(title: &str) -> (u32, String) {
    if let Some((before, rest)) = title.split_once("[l")
        && let Some((digits, after)) = rest.split_once(']')
        && let Ok(level) = digits.parse()
    {
        return (level, normalised(&format!("{before} {after}")));
    }

    (0, title.to_owned())
}

/// Replaces each number of several digits with `#`, so that dates and times do not make every title a pattern.
fn without_numbers(title: &str) -> String {
    let mut pattern = String::new();
    for piece in title.split_inclusive(|c: char| !c.is_alphanumeric()) {
        let word = piece.trim_end_matches(|c: char| !c.is_alphanumeric());
        if word.len() > 1 && word.bytes().all(|byte| byte.is_ascii_digit()) {
            pattern.push('#');
            pattern.push_str(&piece[word.len()..]);
        } else {
            pattern.push_str(piece);
        }
    }

    pattern
}

/// Returns `text` with one kind of apostrophe and of space.
fn normalised(text: &str) -> String {
    let text = text.replace(['’', 'ʼ'], "'");
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Returns `text` in lower case, except for the few letters whose length would change, so that offsets stay valid.
fn lower_case(text: &str) -> String {
    let lower = |c: char| match c.to_lowercase().next() {
        Some('ς') => 'σ',
        Some(lower) if lower.len_utf8() == c.len_utf8() => lower,
        _ => c,
    };
    text.chars().map(lower).collect()
}

/// Replaces the lower-case `words` wherever `text` has them in any case.
fn replace_words(text: &str, words: &str, replacement: &str) -> String {
    let lower_text = lower_case(text);
    let mut replaced = String::new();
    let mut end = 0;
    for start in find_words(&lower_text, words) {
        replaced.push_str(&text[end..start]);
        replaced.push_str(replacement);
        end = start + words.len();
    }

    replaced.push_str(&text[end..]);
    replaced
}

fn has_any(text: &str, list: &[&str]) -> bool {
    list.iter().any(|words| has_words(text, words))
}

fn has_words(text: &str, words: &str) -> bool {
    find_words(text, words).next().is_some()
}

/// Returns the offsets at which `text` has `words`, other than as part of a longer word or e-mail address.
fn find_words(text: &str, words: &str) -> impl Iterator<Item = usize> {
    let is_address = words.contains('@');
    let continues_word = move |c: char| c.is_alphanumeric() || (is_address && "._-+".contains(c));

    let starts = text.match_indices(words).map(|(start, _)| start);
    starts.filter(move |&start| {
        // A full stop can end the sentence.
        let after = text[start + words.len()..].trim_start_matches('.');
        !words.is_empty()
            && !text[..start].ends_with(continues_word)
            && !after.starts_with(continues_word)
    })
}

#[cfg(test)]
mod tests {
    use vatra_protocol::WallMs;

    use super::*;

    const BO: RecordId = RecordId([1; 16]);

    fn event(title: &str) -> Event {
        Event {
            from: WallMs(0),
            to: WallMs(1),
            title: title.into(),
            categories: "".into(),
            is_out_of_office: false,
            line: 1,
        }
    }

    fn read(event: &Event) -> Title {
        Names::new("Duty desk", [("Bo Li", BO), ("bo@cert.example", BO)])
            .read(event, "On Call Schedule for Security")
    }

    #[test]
    fn title_names_exactly_one_contact() {
        use NoShift::{Absence, Ambiguous, Cancelled, Nobody, Several};
        use ShiftDuty::{Backup, Primary};

        let [bo, bo_liu, smith, holiday] = [1, 2, 3, 4].map(|number| RecordId([number; 16]));
        let names = Names::new(
            "Desk",
            [
                ("Bo Li", bo),
                ("bo@cert.example", bo),
                ("Bo Liu", bo_liu),
                ("Bo Li-Smith", smith),
                ("Ірина Holiday", holiday),
            ],
        );

        for (title, expected) in [
            ("Bo Li On-Call (GoAlert: Security desk)", Ok((bo, Primary))),
            ("On Call - BO LI - soc-secondary", Ok((bo, Backup))),
            (
                "Bo Li (bo@cert.example) is on call for schedule: S.",
                Ok((bo, Primary)),
            ),
            ("[L2] Bo Liu", Ok((bo_liu, Primary))),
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
            assert_eq!(names.read(&event(title), "").shift, expected, "{title}");
        }
    }

    #[test]
    fn namesakes_are_several_contacts() {
        let names = Names::new("Desk", [("Bo Li", BO), ("BO LI", RecordId([2; 16]))]);
        assert_eq!(names.read(&event("Bo Li"), "").shift, Err(NoShift::Several));
    }

    #[test]
    fn categories_are_read_with_the_title() {
        let in_category = |categories: &str| {
            read(&Event {
                categories: categories.into(),
                ..event("On Call - Bo Li - Duty desk")
            })
        };
        assert_eq!(in_category("Holiday").shift, Err(NoShift::Ambiguous));

        let unknown = in_category("Urlop");
        assert_eq!(
            unknown.pattern,
            "On Call - NAME - Duty desk (category: Urlop)"
        );
        assert_eq!(unknown.unknown_words, ["urlop"]);
        assert!(!unknown.names_schedule);
    }

    #[test]
    fn pattern_and_unknown_words_are_reported() {
        for (title, pattern, unknown) in [
            ("BO LI", "NAME", ""),
            ("Bo Li (Time Off)", "NAME (Time Off)", "time off"),
            ("Bo Li - urlop", "NAME - urlop", "urlop"),
            ("Bo Li 🌴", "NAME 🌴", "🌴"),
            ("Bo Li not on call", "NAME not on call", "not"),
            ("İzin: Bo Li", "İzin: NAME", "İzin"),
            ("L2: Bo Li", "L2: NAME", "l2"),
            ("[L12] Bo Li", "[L12] NAME", ""),
            ("Bo Li <bo@cert.example>", "NAME <NAME>", ""),
            ("Duty desk back-up: Bo Li", "Duty desk back-up: NAME", ""),
            ("Primary 08:00–20:00 Bo Li", "Primary #:#–#:# NAME", ""),
        ] {
            let reading = read(&event(title));
            assert_eq!(reading.pattern, pattern);
            assert_eq!(reading.unknown_words.join(" "), unknown, "{title}");
            assert!(!reading.names_schedule, "{title}");
        }
    }

    #[test]
    fn titles_of_schedulers_name_their_schedule() {
        for (title, expected) in [
            ("Bo Li On-Call (GoAlert: Security)", true),
            ("On Call - Bo Li - Security", true),
            ("Bo Li (user) is on call for schedule: Security.", true),
            ("soc primary shift: Bo Li", true),
            ("soc shadow shift: Bo Li", false),
            ("Bo Li On-Call (GoAlert: Security) (Time Off)", false),
        ] {
            assert_eq!(read(&event(title)).names_schedule, expected, "{title}");
        }
    }

    #[test]
    fn out_of_office_mark_outweighs_the_title_unless_cancelled() {
        let marked = |title| Event {
            is_out_of_office: true,
            ..event(title)
        };

        for title in ["Bo Li", "Bo Li - urlop", "On call: Bo Li"] {
            assert_eq!(read(&marked(title)).shift, Err(NoShift::Absence(BO)));
        }
        assert_eq!(
            read(&marked("Canceled: Bo Li")).shift,
            Err(NoShift::Cancelled)
        );

        let own = Names::personal(BO, ["Bo Li"]);
        assert_eq!(
            own.read(&marked("Urlop"), "").shift,
            Err(NoShift::Absence(BO))
        );
        assert_eq!(read(&marked("Urlop")).shift, Err(NoShift::Nobody));
    }
}
