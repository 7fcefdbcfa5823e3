//! Projection of a contact's cells to its view.

use std::collections::BTreeMap;

use vatra_schema::change::Value;
use vatra_schema::check;
use vatra_schema::contact_elements::WeekHours;
use vatra_schema::enums::{ContactRole, ContactStatus, Party, Tlp};
use vatra_schema::fields::NOTE_BYTES_MAX;
use vatra_schema::view::ContactView;

use crate::project::merger::{
    Merger, as_json, as_text, by_json, enum_value, line, long_text, time, url,
};
use crate::project::{Cell, Reading, ViewHeader};

/// Builds the view of a contact from sorted cells.
pub(super) fn view(header: ViewHeader<'_>, cells: &[Cell<'_>]) -> ContactView {
    let mut view = default_view(&header);
    let mut merger = Merger::new(header.rules);
    for group in cells.chunk_by(|a, b| a.field == b.field) {
        read(&mut view, &mut merger, group);
    }

    view.newer_than_node = merger.is_newer() || header.core.section.is_newer;
    view.conflicts = merger.conflicts;
    view.merged = header.core.merged;
    view.version = header.core.section.heads;
    view
}

pub(super) fn default_view(header: &ViewHeader<'_>) -> ContactView {
    ContactView {
        id: header.id,
        code: header.id.code(),
        owner: header.identity.owner,
        writers: header.identity.writers.clone(),
        audience: header.identity.audience.clone(),
        external_id: header.external_id(),
        status: ContactStatus::Active,
        party: None,
        name: String::new(),
        role: None,
        agency: None,
        team: None,
        team_type: None,
        ti_status: None,
        constituency: None,
        languages: Vec::new(),
        phones: Vec::new(),
        emails: Vec::new(),
        chat: Vec::new(),
        keys: Vec::new(),
        hours: None,
        tz: None,
        holidays: None,
        shifts: Vec::new(),
        tlp: header.label(),
        tlp_clearance: None,
        groups: Vec::new(),
        valid_from: None,
        valid_until: None,
        last_verified: None,
        rfc2350: None,
        security_txt: None,
        note: None,
        issued_at: header.issued_at,
        modified_at: header.modified_at,
        version: Vec::new(),
        conflicts: BTreeMap::new(),
        merged: BTreeMap::new(),
        newer_than_node: false,
        forked: false,
        owner_status: None,
        end_reason: None,
    }
}

/// Reads the values of one field into `view`.
pub(super) fn read(view: &mut ContactView, merger: &mut Merger, group: &[Cell<'_>]) {
    match group {
        [cell, ..] if cell.field.element.is_some() => read_element(view, merger, group),
        _ => read_register(view, merger, group),
    }
}

fn read_register(view: &mut ContactView, merger: &mut Merger, group: &[Cell<'_>]) {
    let Some(cell) = group.first() else { return };
    match cell.field.name {
        "status" => {
            let status = merger.register(group, enum_value(ContactStatus::find), as_text);
            view.status = status.unwrap_or(view.status);
        }
        "party" => view.party = merger.register(group, enum_value(Party::find), as_text),
        "name" => view.name = merger.register(group, line, as_text).unwrap_or_default(),
        "role" => view.role = merger.register(group, enum_value(ContactRole::find), as_text),
        "agency" => view.agency = merger.register(group, line, as_text),
        "team" => view.team = merger.register(group, line, as_text),
        "team_type" => view.team_type = merger.register(group, line, as_text),
        "ti_status" => view.ti_status = merger.register(group, line, as_text),
        "constituency" => {
            view.constituency = merger.register(group, long_text::<NOTE_BYTES_MAX>, as_text)
        }
        "hours" => view.hours = merger.register_by(group, hours, as_json, by_json),
        "tz" => view.tz = merger.register(group, line, as_text),
        "holidays" => view.holidays = merger.register(group, long_text::<NOTE_BYTES_MAX>, as_text),
        "tlp" => {
            let label = merger.register(group, enum_value(Tlp::find), as_text);
            view.tlp = label.unwrap_or(view.tlp);
        }
        "tlp_clearance" => {
            view.tlp_clearance = merger.register(group, enum_value(Tlp::find), as_text)
        }
        "valid_from" => view.valid_from = merger.register(group, time, as_text),
        "valid_until" => view.valid_until = merger.register(group, time, as_text),
        "last_verified" => view.last_verified = merger.register(group, time, as_text),
        "rfc2350" => view.rfc2350 = merger.register(group, url, as_text),
        "security_txt" => view.security_txt = merger.register(group, url, as_text),
        "note" => view.note = merger.register(group, long_text::<NOTE_BYTES_MAX>, as_text),
        "issued_at" | "modified_at" => merger.check_time(group),
        _ => merger.note(Reading::Unreadable),
    }
}

fn read_element(view: &mut ContactView, merger: &mut Merger, group: &[Cell<'_>]) {
    let Some(cell) = group.first() else { return };
    let key = |key: Option<&str>| key.map(str::to_owned);
    match cell.field.name {
        "languages" => view.languages.extend(key(
            merger.key(group, |key| check::language("", key).is_ok())
        )),
        "phones" => view.phones.extend(merger.keyed(group)),
        "emails" => view.emails.extend(merger.keyed(group)),
        "chat" => view.chat.extend(merger.keyed(group)),
        "keys" => view.keys.extend(merger.keyed(group)),
        "shifts" => view.shifts.extend(merger.keyed(group)),
        "groups" => view
            .groups
            .extend(key(merger.key(group, |key| check::line("", key).is_ok()))),
        _ => merger.note(Reading::Unreadable),
    }
}

fn hours(merger: &mut Merger, value: &Value) -> Option<WeekHours> {
    let Value::Text(json) = value else {
        return None;
    };
    merger.accept(WeekHours::read(json))
}
