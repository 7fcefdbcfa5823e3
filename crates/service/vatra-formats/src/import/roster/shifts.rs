//! Shifts and absences from a table, such as the rota of a desk.
//!
//! Each row becomes the event that a calendar would have, so that both kinds of rota get the same review. A shift that is
//! misread leaves a night without cover, so any cell that is not understood stops the import.

use jiff::SignedDuration;
use jiff::tz::TimeZone;
use vatra_protocol::WallMs;
use vatra_schema::enums::Tlp;

use super::{LIMITS, Schedule};
use crate::import::ImportProblem;
use crate::import::icalendar::{
    ABSENCE_WORDS, BACKUP_WORDS, CANCELLATION_WORDS, Event, HORIZON_MS, Names,
};
use crate::import::label;
use crate::import::table::dates::{self, Order, When};
use crate::import::table::{
    Limits, Meaning, Row, Section, Table, WARNINGS_MAX, is_placeholder, key, quoted,
};

/// Maximum number of problems that a refusal names.
const PROBLEMS_MAX: usize = 20;
/// Number of days side by side from which a table is a grid, and the number of leading rows that can name them.
const GRID_DAYS_MIN: usize = 5;
const GRID_HEADER_ROWS: usize = 3;
const DAY: SignedDuration = SignedDuration::from_hours(24);

/// Words for a duty, in addition to those in the titles of a calendar. A cell with none of them is refused.
const PRIMARY: &[&str] = &[
    "primary",
    "main",
    "on",
    "call",
    "oncall",
    "duty",
    "shift",
    "основний",
    "основна",
    "основне",
    "черговий",
    "чергова",
    "чергування",
    "зміна",
    "główny",
    "podstawowy",
    "dyżur",
    "pagrindinis",
    "budėjimas",
];
/// The duties that do not last a whole day.
const PARTS_OF_DAY: &[&str] = &[
    "day",
    "night",
    "денна",
    "нічна",
    "день",
    "ніч",
    "dzienna",
    "nocna",
    "dzień",
    "noc",
    "dieninė",
    "naktinė",
];
const CANCELLATION: &[&str] = &["odwołany", "odwołana", "anulowany", "atšaukta"];
const BACKUP: &[&str] = &[
    "reserve",
    "резервне",
    "дублер",
    "rezerwa",
    "rezerwowy",
    "zapasowy",
];
const ABSENCE: &[&str] = &[
    "absent",
    "absence",
    "off",
    "вихідний",
    "відсутній",
    "відсутня",
    "urlop",
    "l4",
    "zwolnienie",
];

/// Meaning of a column.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Column {
    Person,
    /// The person who is the backup of the row's shift.
    Backup,
    Duty,
    /// The day on which the shift starts.
    Date,
    /// Its start: a day, a time of day, or both.
    Start,
    End,
    /// Both times of day, as in `08:00-20:00`.
    Hours,
    TimeZone,
    Tlp,
}

impl Meaning for Column {
    const NAMED: &'static [(&'static str, Column)] = &[
        ("person", Column::Person),
        ("backup", Column::Backup),
        ("duty", Column::Duty),
        ("date", Column::Date),
        ("start", Column::Start),
        ("end", Column::End),
        ("hours", Column::Hours),
        ("time_zone", Column::TimeZone),
        ("tlp", Column::Tlp),
    ];
    const LIMITS: Limits = LIMITS;

    fn of(heading: &str) -> Option<Column> {
        let key = key(heading);
        Some(match key.strip_suffix("utc").unwrap_or(&key) {
            "person" | "name" | "fullname" | "officer" | "dutyofficer" | "who" | "primary"
            | "oncall" | "піб" | "імя" | "прізвище" | "особа" | "працівник" | "черговий"
            | "основний" | "firstname" | "lastname" | "surname" | "osoba" | "dyżurny"
            | "imięinazwisko" | "asmuo" | "budintis" | "vardaspavardė" => Column::Person,
            "backup" | "secondary" | "резерв" | "резервний" | "rezerwowy" | "atsarginis" => {
                Column::Backup
            }
            "duty" | "role" | "type" | "роль" | "тип" | "чергування" | "rola" | "vaidmuo" => {
                Column::Duty
            }
            "date" | "дата" | "data" => Column::Date,
            "start"
            | "from"
            | "begin"
            | "startdate"
            | "starttime"
            | "початок"
            | "з"
            | "від"
            | "часпочатку"
            | "датапочатку"
            | "początek"
            | "od"
            | "pradžia"
            | "nuo" => Column::Start,
            "end"
            | "to"
            | "until"
            | "enddate"
            | "endtime"
            | "кінець"
            | "закінчення"
            | "до"
            | "по"
            | "часзакінчення"
            | "датазакінчення"
            | "koniec"
            | "do"
            | "pabaiga"
            | "iki" => Column::End,
            "hours" | "time" | "час" | "години" | "godziny" | "laikas" => Column::Hours,
            "timezone" | "tz" | "часовийпояс" | "strefaczasowa" | "laikojuosta" => {
                Column::TimeZone
            }
            "label" | "мітка" => Column::Tlp,
            _ if label::is_tlp_field(heading)
                && label::Label::from_text(heading).strictest().is_none() =>
            {
                Column::Tlp
            }
            _ => return None,
        })
    }

    fn is_data(cell: &str) -> bool {
        let is_date = |order| dates::parse(cell, Some(order)).is_some();
        cell.contains(|c: char| c.is_ascii_digit())
            && (is_date(Order::DayFirst) || is_date(Order::MonthFirst))
    }
}

/// What a row gives to its person.
#[derive(Clone, Copy, PartialEq)]
enum Duty {
    Primary,
    Backup,
    Absence,
    Cancelled,
}

impl Duty {
    /// Returns the duty that `text` mentions, other than that of the primary.
    fn mentioned(text: &str) -> Option<Duty> {
        let text = text.to_lowercase();
        let words = Vec::from_iter(text.split(|c: char| !c.is_alphanumeric()));
        let padded = format!(" {} ", words.join(" "));
        let has_any = |list: &[&str]| {
            list.iter()
                .any(|words| padded.contains(&format!(" {words} ")))
        };

        if has_any(CANCELLATION_WORDS) || has_any(CANCELLATION) {
            Some(Duty::Cancelled)
        } else if has_any(ABSENCE_WORDS) || has_any(ABSENCE) {
            Some(Duty::Absence)
        } else {
            (has_any(BACKUP_WORDS) || has_any(BACKUP)).then_some(Duty::Backup)
        }
    }

    /// Parses a cell that has only known words. Any other could reverse its meaning, as in "holiday cover".
    fn parse(cell: &str) -> Option<Duty> {
        let lower = cell.to_lowercase();
        let lists = [
            PRIMARY,
            PARTS_OF_DAY,
            CANCELLATION,
            BACKUP,
            ABSENCE,
            BACKUP_WORDS,
            ABSENCE_WORDS,
            CANCELLATION_WORDS,
        ];
        let known = || {
            lists
                .iter()
                .copied()
                .flatten()
                .flat_map(|words| words.split(' '))
        };

        let mut words = lower
            .split(|c: char| !c.is_alphanumeric())
            .filter(|word| !word.is_empty());
        let is_understood = words.all(|word| known().any(|known| known == word));
        is_understood.then(|| Duty::mentioned(cell).unwrap_or(Duty::Primary))
    }

    /// Returns the title that a calendar would give this duty of the person `name`.
    fn title(self, name: &str) -> String {
        match self {
            Duty::Primary => name.to_owned(),
            Duty::Backup => format!("{name} (backup)"),
            Duty::Absence => format!("{name} (leave)"),
            Duty::Cancelled => format!("{name} (cancelled)"),
        }
    }
}

/// Reads the events that end after `now` and start within a year.
pub(super) fn read(
    mut table: Table<Column>,
    zone: Option<&str>,
    names: &Names,
    now: WallMs,
) -> Result<Schedule, ImportProblem> {
    let zone = if table.captions.iter().any(|text| says_utc(text)) {
        Some("UTC")
    } else {
        zone
    };

    let privacy = table.privacy_mark().map(|_| Tlp::Amber);
    let mut schedule = Schedule {
        events: Vec::new(),
        name: String::new(),
        tlp: table.surrounding_label().strictest().max(privacy),
        warnings: std::mem::take(&mut table.warnings),
        ignored_columns: table.ignored_columns(),
    };

    let mut problems = Vec::new();
    for section in &table.sections {
        refuse_grid(section)?;
        section.require(&[Column::Person, Column::Backup], "people", "person")?;
        section.require(&[Column::Date, Column::Start], "dates", "date")?;
        section.refuse_unread_labels()?;
        section.refuse_unread("duty", |cell| Duty::mentioned(cell).is_some())?;
        let has_times = check_times(section, &table.captions)?;

        let dated = section.indexes(&[Column::Date, Column::Start, Column::End]);
        let order = section.date_order(&dated)?;
        let reader = RowReader {
            section,
            order,
            has_times,
            zone,
            names,
            now,
        };
        for row in &section.rows {
            schedule.tlp = schedule
                .tlp
                .max(section.label_of(row, &Column::Tlp).strictest());
            if row.width() == 1 && !row.cells.iter().any(Column::is_data) {
                if schedule.warnings.len() < WARNINGS_MAX {
                    schedule.warnings.push(format!(
                        "{}: skipped, because it has only one cell",
                        section.row_name(row)
                    ));
                }
                continue;
            }

            match reader.events(row) {
                Ok(events) => schedule.events.extend(events),
                Err(problem) => problems.push(problem),
            }
            if problems.len() == PROBLEMS_MAX {
                break;
            }
        }
    }

    if !problems.is_empty() {
        let remedy = "correct those cells; write dates as 2027-01-31, times as 08:00, and names as in the roster";
        return Err(ImportProblem::new("", problems.join("; ")).with_remedy(remedy));
    }

    schedule.events.sort();
    Ok(schedule)
}

/// Returns whether a title says that the times are in UTC. `UTC +2` and "not UTC" say that they are not.
fn says_utc(title: &str) -> bool {
    let words = title.split(|c: char| c.is_whitespace() || "(),.".contains(c));
    let words = Vec::from_iter(
        [""].into_iter()
            .chain(words.filter(|it| !it.is_empty()))
            .chain([""]),
    );
    words.windows(3).any(|it| {
        ["UTC", "GMT"].contains(&it[1])
            && !["not", "не", "nie", "ne"].contains(&key(it[0]).as_str())
            && !it[2].starts_with(['+', '-', '−'])
    })
}

/// Fails if the table has a column for each day. Its cells have codes whose hours only the desk knows.
fn refuse_grid(section: &Section<Column>) -> Result<(), ImportProblem> {
    let is_day = |cell: &str| {
        let number = cell.split(['.', '/', ' ']).next().unwrap_or_default();
        Column::is_data(cell)
            || number
                .parse::<u8>()
                .is_ok_and(|day| (1..=31).contains(&day))
    };

    let headings = section.columns.iter().map(|column| column.heading.as_str());
    let mut days = headings.filter(|cell| is_day(cell)).count();
    if section.indexes(&[Column::Date, Column::Start]).is_empty() {
        // A row of dates is not taken for a header.
        for row in section.rows.iter().take(GRID_HEADER_ROWS) {
            days = days.max(row.cells.iter().filter(|cell| is_day(cell)).count());
        }
    }

    if days < GRID_DAYS_MIN {
        return Ok(());
    }
    Err(ImportProblem::new("", "the rota has a column for each day")
        .with_remedy("write one row for each shift, with its person, date, start and end"))
}

/// Returns whether the table has times of day. Fails if its only times, or its only ends, are in a title or an unknown column, because
/// each shift would otherwise last from midnight to midnight.
fn check_times(section: &Section<Column>, titles: &[String]) -> Result<bool, ImportProblem> {
    let when = |cell: &str| dates::parse(cell, Some(Order::DayFirst)).unwrap_or_default();
    let is_range = |cell: &str| {
        let words = cell.split(|c: char| !c.is_ascii_digit() && !matches!(c, ':' | '.'));
        words
            .filter(|word| word.len() > 3 && parse_clock(word).is_some())
            .count()
            == 2
    };

    let timed = section.indexes(&[Column::Date, Column::Start, Column::End, Column::Hours]);
    let mut cells = timed.iter().flat_map(|index| section.cells(*index));
    let has_times = cells.any(|(_, cell)| {
        when(cell).clock.is_some() || parse_clock(cell).is_some() || split_hours(cell).is_some()
    });
    if !has_times {
        section.refuse_unread("hours", |cell| {
            is_range(cell) || split_hours(cell).is_some()
        })?;
        section.refuse_unread("start", |cell| when(cell).clock.is_some())?;
        section.refuse_unread("duty", is_part_of_day)?;

        let has_hours = |title: &&String| title.contains(':') && is_range(title);
        if let Some(title) = titles.iter().find(has_hours) {
            let detail = format!(
                "the hours of the shifts are only in the title {}",
                quoted(title)
            );
            return Err(ImportProblem::new("", detail)
                .with_remedy("add a column \"Hours\" with values such as 08:00-20:00"));
        }
    }
    if section.indexes(&[Column::End, Column::Hours]).is_empty() {
        section.refuse_unread("end", Column::is_data)?;
    }

    Ok(has_times)
}

fn is_part_of_day(cell: &str) -> bool {
    let first = cell.split_whitespace().next().unwrap_or_default();
    PARTS_OF_DAY.contains(&key(first).as_str())
}

/// Parses a time of day as people type it: `08:00`, `8.30` or `8`.
fn parse_clock(text: &str) -> Option<When> {
    let text = match text.trim().split_once('.') {
        Some((hour, minute)) if minute.len() == 2 => format!("{hour}:{minute}"),
        None if text.trim().len() <= 2 => format!("{}:00", text.trim()),
        _ => text.trim().to_owned(),
    };
    dates::parse(&text, None).filter(|when| when.day.is_none())
}

fn split_hours(cell: &str) -> Option<[When; 2]> {
    let (start, end) = cell.split_once(['-', '–', '—'])?;
    Some([parse_clock(start)?, parse_clock(end)?])
}

struct RowReader<'a> {
    section: &'a Section<Column>,
    order: Option<Order>,
    /// Whether any row has a time of day.
    has_times: bool,
    /// The time zone that the title names, or else that of the desk.
    zone: Option<&'a str>,
    names: &'a Names,
    now: WallMs,
}

impl RowReader<'_> {
    /// Returns the events of a row, or describes the cell that is not understood.
    fn events(&self, row: &Row) -> Result<Vec<Event>, String> {
        // The given name and the family name can have a column each.
        let person = Vec::from_iter(self.section.texts(row, &Column::Person)).join(" ");
        let backups = Vec::from_iter(self.section.texts(row, &Column::Backup));
        if person.is_empty() && backups.is_empty() {
            return Ok(Vec::new());
        }

        // A past row can name somebody who has left.
        let (start, end) = self.times(row)?;
        let (from, to) = self.period(row, start, end)?;
        if to <= self.now || from >= self.now.plus(HORIZON_MS) {
            return Ok(Vec::new());
        }

        let duty = self.duty(row)?;
        let is_part_of_day = self.section.texts(row, &Column::Duty).any(is_part_of_day);
        let is_shift = matches!(duty, Duty::Primary | Duty::Backup);
        if is_shift
            && start.clock.is_none()
            && end.clock.is_none()
            && (self.has_times || is_part_of_day)
        {
            return Err(format!(
                "{} has no times of day",
                self.section.row_name(row)
            ));
        }

        let backup_duty = if duty == Duty::Cancelled {
            duty
        } else {
            Duty::Backup
        };
        let people = backups.into_iter().map(|backup| (backup, backup_duty));

        let mut events = Vec::new();
        for (written, duty) in people
            .chain([(person.as_str(), duty)])
            .filter(|(written, _)| !written.is_empty())
        {
            let name = self.names.resolve(written).map_err(|reason| {
                format!(
                    "{}: {} {reason}",
                    self.section.row_name(row),
                    quoted(written)
                )
            })?;
            events.push(Event {
                from,
                to,
                title: duty.title(name).into(),
                categories: "".into(),
                is_out_of_office: false,
                line: row.number,
            });
        }
        Ok(events)
    }

    fn describe(&self, row: &Row, index: usize, problem: &str) -> String {
        format!(
            "{}: {} {problem}",
            self.section.cell_name(row, index),
            quoted(row.cell(index))
        )
    }

    fn duty(&self, row: &Row) -> Result<Duty, String> {
        let mut duty = Duty::Primary;
        for index in self.section.indexes(&[Column::Duty]) {
            match Duty::parse(row.cell(index)) {
                Some(Duty::Primary) => {}
                Some(other) => duty = other,
                None => {
                    return Err(self.describe(
                        row,
                        index,
                        "is not a duty such as primary, backup or leave",
                    ));
                }
            }
        }
        Ok(duty)
    }

    /// Returns the start and the end of the shift in `row`.
    fn period(&self, row: &Row, start: When, mut end: When) -> Result<(WallMs, WallMs), String> {
        let problem = |what: &str| format!("{} {what}", self.section.row_name(row));
        let Some(first_day) = start.day else {
            return Err(problem("has no date"));
        };

        let has_own_day = end.day.is_some();
        end.day = end.day.or(Some(first_day));
        end.offset = end.offset.or(start.offset);
        match (start.clock, end.clock) {
            // Days without times include the last one.
            (None, None) => end.clock = Some(DAY),
            (Some(from), Some(to)) if !has_own_day && to <= from => end.clock = Some(to + DAY),
            (Some(_), Some(_)) => {}
            // A program omits the time at midnight.
            (None, Some(_)) | (Some(_), None) if has_own_day && end.day > start.day => {}
            (None, Some(_)) => return Err(problem("has no time of day for its start")),
            (Some(_), None) => return Err(problem("has no time of day for its end")),
        }

        let zone = self.zone(row, start.offset.is_some())?;
        match (start.instant(&zone), end.instant(&zone)) {
            (Some(from), Some(to)) if from < to => Ok((from, to)),
            _ => Err(problem("does not end after its start")),
        }
    }

    /// Collects the day and the time of day of the start and of the end, each of which can have a column of its own.
    fn times(&self, row: &Row) -> Result<(When, When), String> {
        let mut start = When::default();
        let mut end = When::default();
        for (index, cell) in row.filled().filter(|(_, cell)| !is_placeholder(cell)) {
            let column = &self.section.columns[index];
            let invalid = |expected: &str| self.describe(row, index, expected);
            let time = || {
                let when = dates::parse(cell, self.order).or_else(|| parse_clock(cell));
                when.ok_or_else(|| invalid("is not a date or a time"))
            };

            let mut parts = match column.meaning {
                Some(Column::Date) => [
                    dates::parse(cell, self.order)
                        .ok_or_else(|| invalid("is not a date with a year"))?,
                    When::default(),
                ],
                Some(Column::Start) => [time()?, When::default()],
                Some(Column::End) => [When::default(), time()?],
                Some(Column::Hours) => split_hours(cell)
                    .ok_or_else(|| invalid("is not two times such as 08:00-20:00"))?,
                _ => continue,
            };

            // A column of dates can show midnight, which is then not the time of the shift.
            let is_utc = key(&column.heading).ends_with("utc");
            for (whole, part) in [&mut start, &mut end].into_iter().zip(&mut parts) {
                whole.day = part.day.or(whole.day);
                whole.clock = whole.clock.max(part.clock);
                whole.offset = part
                    .offset
                    .or(is_utc.then_some(jiff::tz::Offset::UTC))
                    .or(whole.offset);
            }
        }
        Ok((start, end))
    }

    fn zone(&self, row: &Row, has_offset: bool) -> Result<TimeZone, String> {
        let place = self.section.row_name(row);
        match self
            .section
            .texts(row, &Column::TimeZone)
            .next()
            .or(self.zone)
        {
            Some(name) => TimeZone::get(name).map_err(|_| {
                format!(
                    "{place}: {} is not a time zone such as Europe/Kyiv",
                    quoted(name)
                )
            }),
            None if has_offset => Ok(TimeZone::UTC),
            None => Err(format!(
                "{place} has no time zone, and the contact has no tz"
            )),
        }
    }
}
