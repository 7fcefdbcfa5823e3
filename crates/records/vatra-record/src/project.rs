//! Projection of sections to views: groups cells by field and merges concurrent values using the schema's rules.
//!
//! Edited records and unedited creates share this code, so both produce identical views. Each section keeps its
//! projection until it changes.

mod alert;
mod contact;
mod merger;
mod part;
mod response;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::time::WallMs;
use vatra_protocol::{ChangeId, Hlc, RecordId, Sha256};
use vatra_schema::SectionId;
use vatra_schema::change::{ISSUED_AT, IdSeed, MODIFIED_AT, RecordKind, Value, wall_time};
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::fields::{Rules, SectionSchema};
use vatra_schema::view::{MergedFields, ResponseView, View, WallUs};

use crate::authority::Identity;
use crate::effect::FieldKey;
use crate::graph::{MergedStatus, ParseCache, Precedence};
use crate::section::Section;
use crate::text;

use self::merger::Merger;

/// One concurrent value of a field, with the change that wrote it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cell<'a> {
    pub(crate) field: FieldKey<'a>,
    pub(crate) value: &'a Value,
    pub(crate) hlc: Hlc,
    pub(crate) writer: ChangeId,
    pub(crate) precedence: Precedence,
    /// Whether the change was sent in a flash entry.
    pub(crate) is_flash: bool,
    pub(crate) parsed: Option<&'a ParseCache>,
}

/// How much of a value this version understands, from most to least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reading {
    Complete,
    /// Some fields of an element are hidden.
    Partial,
    /// The most cautious known value is shown instead.
    Assumed,
    Unreadable,
}

/// What this version makes of one value.
pub(crate) struct Probe {
    pub(crate) reading: Reading,
    /// The value as it is shown, if that is not the stored one.
    pub(crate) shown: Option<Value>,
}

/// Reads one value with the code that builds views, so that there is no second definition of a valid value.
pub(crate) fn probe(
    identity: &Identity,
    schema: Option<SectionSchema>,
    field: FieldKey<'_>,
    value: &Value,
    is_flash: bool,
) -> Probe {
    let cell = Cell {
        field,
        value,
        hlc: Hlc::default(),
        writer: ChangeId([0; 16]),
        precedence: Precedence::Person,
        is_flash,
        parsed: None,
    };
    let rules = schema.map_or(&[][..], SectionSchema::rules);
    let header = ViewHeader::blank(identity, rules);

    let mut merger = Merger::new(rules);
    match schema {
        Some(SectionSchema::Alert) => {
            alert::read(&mut alert::default_view(&header), &mut merger, &[cell]);
        }
        Some(SectionSchema::Contact) => {
            contact::read(&mut contact::default_view(&header), &mut merger, &[cell]);
        }
        Some(SectionSchema::Response) => {
            response::read(&mut ResponseView::default(), &mut merger, &[cell]);
        }
        Some(SectionSchema::Part) => part::read(&mut Vec::new(), &mut None, &mut merger, &[cell]),
        None => merger.note(Reading::Unreadable),
    }

    Probe {
        reading: merger.reading,
        shown: merger.shown,
    }
}

/// Sorts cells into merge order: by field, then newest first by HLC timestamp, with the change id as tie-breaker.
fn sort_cells(cells: &mut [Cell<'_>]) {
    cells.sort_unstable_by(|a, b| (a.field, b.hlc, b.writer).cmp(&(b.field, a.hlc, a.writer)));
}

/// Metadata of a section that is not stored in its cells.
#[derive(Clone, Debug)]
pub(crate) struct SectionMeta {
    pub(crate) heads: Vec<ChangeId>,
    /// Time of the newest head according to its author's clock.
    pub(crate) newest_at: WallMs,
    pub(crate) is_newer: bool,
}

/// Metadata of a core section that is not stored in its cells.
#[derive(Clone, Debug)]
pub(crate) struct CoreMeta {
    pub(crate) section: SectionMeta,
    pub(crate) merged_status: MergedStatus,
    /// The strictest TLP label that a change has assigned. `None` for a part.
    pub(crate) label: Option<Tlp>,
    /// HLC timestamp of the earliest create.
    pub(crate) created: Hlc,
    /// Whether one node made all changes, one after the other.
    pub(crate) is_linear: bool,
    pub(crate) merged: MergedFields,
}

/// The share of one section in the view of its record.
pub(crate) enum ProjectedSection {
    /// The view without responses.
    Core(View),
    Response(Box<response::ProjectedResponse>),
    /// No change has been applied to the section, or it is a core section without a create.
    Empty,
}

impl ProjectedSection {
    pub(crate) fn is_newer(&self) -> bool {
        match self {
            ProjectedSection::Core(View::Alert(alert)) => alert.newer_than_node,
            ProjectedSection::Core(View::Contact(contact)) => contact.newer_than_node,
            ProjectedSection::Core(View::Part(part)) => part.newer_than_node,
            ProjectedSection::Response(response) => response.is_newer,
            ProjectedSection::Empty => false,
        }
    }
}

/// Returns the projection of a section, which is computed at its first use.
pub(crate) fn projected<'a>(
    id: RecordId,
    identity: &Identity,
    section_id: SectionId,
    section: &'a Section,
) -> &'a ProjectedSection {
    section.projected.get_or_init(|| {
        Arc::new(match section_id {
            SectionId::Core => project_core(id, identity, section),
            SectionId::Response(_) => project_response(section),
            SectionId::Unknown => ProjectedSection::Empty,
        })
    })
}

/// Builds the view of a record. Returns `None` if no create has been applied.
pub(crate) fn view(
    id: RecordId,
    identity: &Identity,
    sections: &BTreeMap<SectionId, Arc<Section>>,
) -> Option<View> {
    let core = sections.get(&SectionId::Core)?;
    let ProjectedSection::Core(view) = projected(id, identity, SectionId::Core, core) else {
        return None;
    };

    let mut view = view.clone();
    let unknown = sections.get(&SectionId::Unknown);
    if unknown.is_some_and(|section| !section.graph.nodes.is_empty()) {
        match &mut view {
            View::Alert(alert) => alert.newer_than_node = true,
            View::Contact(contact) => contact.newer_than_node = true,
            View::Part(part) => part.newer_than_node = true,
        }
    }

    for (section_id, section) in sections {
        let (SectionId::Response(member), View::Alert(alert)) = (section_id, &mut view) else {
            continue;
        };

        if let ProjectedSection::Response(response) = projected(id, identity, *section_id, section)
        {
            alert::add_response(alert, *member, response);
        }
    }

    Some(view)
}

fn project_core(id: RecordId, identity: &Identity, core: &Section) -> ProjectedSection {
    let creates = core.graph.applied().filter(|node| node.is_create);
    let Some(created) = creates.map(|node| node.hlc).min() else {
        return ProjectedSection::Empty;
    };

    let schema = SectionSchema::of(identity.kind, SectionId::Core);
    let mut cells = cells(core);
    let mut texts = Vec::new();
    for group in cells.chunk_by(|a, b| a.field == b.field) {
        if let Some(merged) = text::merge(schema, &core.graph, group) {
            texts.push((group[0].field, merged));
        }
    }

    // Concurrent values that are equal do not conflict, so give each of them the merged text.
    let mut merged = MergedFields::new();
    for (field, text) in &texts {
        for cell in cells.iter_mut().filter(|cell| cell.field == *field) {
            cell.value = &text.value;
        }
        merged.insert(field.to_key(), text.authors.clone());
    }

    let meta = CoreMeta {
        section: section_meta(core, &cells),
        merged_status: core.graph.merged_status(),
        label: core.graph.label(),
        created,
        is_linear: core.graph.is_linear(),
        merged,
    };

    let view = schema.and_then(|schema| assemble(id, identity, schema.rules(), &cells, meta));
    let Some(mut view) = view else {
        return ProjectedSection::Empty;
    };

    disarm_outdated_indicators(&mut view, core);
    ProjectedSection::Core(view)
}

/// Keeps an indicator off the blocklists while it also has an unreadable value, which may have withdrawn or replaced it.
fn disarm_outdated_indicators(view: &mut View, core: &Section) {
    let indicators = match view {
        View::Alert(alert) => &mut alert.indicators,
        View::Part(part) => &mut part.indicators,
        View::Contact(_) => return,
    };

    let unreadable = core.graph.unreadable_values();
    let fields = unreadable.map(|(_, value)| FieldKey::from_key(&value.key));
    let ids: BTreeSet<&str> = fields
        .filter(|field| field.name == "indicators")
        .filter_map(|field| field.element)
        .collect();
    for indicator in indicators {
        if ids.contains(indicator.iid.as_str()) {
            indicator.to_ids = Some(false);
        }
    }
}

fn project_response(section: &Section) -> ProjectedSection {
    if section.graph.nodes.is_empty() {
        return ProjectedSection::Empty;
    }

    let cells = cells(section);
    let meta = section_meta(section, &cells);
    let response = response::view(SectionSchema::Response.rules(), &cells, meta);
    ProjectedSection::Response(Box::new(response))
}

fn section_meta(section: &Section, cells: &[Cell<'_>]) -> SectionMeta {
    let heads = section.graph.heads();
    // Prefer the heads, so that an earlier change from a clock that is ahead does not outrank the ones that follow it.
    let ranked = section
        .graph
        .applied()
        .map(|node| (heads.binary_search(&node.id).is_ok(), node.hlc));
    let (_, newest) = ranked.max().unwrap_or_default();
    SectionMeta {
        heads,
        newest_at: authored_at(newest, cells),
        is_newer: section.graph.is_newer(),
    }
}

/// Returns the wall-clock time of the change with timestamp `hlc`.
///
/// An HLC can be ahead of the clock, because it follows other nodes and small corrections do not reset it. Such changes
/// record their wall-clock time explicitly, and that time takes precedence.
pub(crate) fn authored_at(hlc: Hlc, cells: &[Cell<'_>]) -> WallMs {
    let explicit = cells
        .iter()
        .filter(|cell| cell.hlc == hlc && cell.field.element.is_none())
        .filter(|cell| matches!(cell.field.name, ISSUED_AT | MODIFIED_AT));
    explicit
        .filter_map(|cell| wall_time(cell.value))
        .max()
        .unwrap_or(hlc.wall())
}

/// Returns the readable values that take part in the merge, sorted by field and then newest first.
pub(crate) fn cells(section: &Section) -> Vec<Cell<'_>> {
    let mut cells = Vec::new();
    for node in section.graph.iter() {
        for current in node
            .writes
            .iter()
            .filter(|write| !write.is_unreadable)
            .filter_map(|write| write.current.as_deref())
        {
            cells.push(Cell {
                field: FieldKey::from_key(&current.key),
                value: &current.value,
                hlc: node.hlc,
                writer: node.id,
                precedence: node.precedence(),
                is_flash: node.is_flash,
                parsed: Some(&current.parsed),
            });
        }
    }
    sort_cells(&mut cells);

    let mut shown = Vec::with_capacity(cells.len());
    for group in cells.chunk_by(|a, b| a.field == b.field) {
        match group[0].field.name {
            "parts" | "received_at" | ISSUED_AT | MODIFIED_AT => shown.extend(group),
            _ => {
                let highest = group.iter().map(|cell| cell.precedence).max();
                shown.extend(group.iter().filter(|cell| Some(cell.precedence) == highest));
            }
        }
    }

    shown
}

/// Builds a view without responses from the sorted cells of the core section.
pub(crate) fn assemble(
    id: RecordId,
    identity: &Identity,
    rules: &'static Rules,
    cells: &[Cell<'_>],
    core: CoreMeta,
) -> Option<View> {
    let header = ViewHeader {
        id,
        identity,
        rules,
        issued_at: authored_at(core.created, cells),
        modified_at: modified_at(id, &core.section),
        core,
    };
    match identity.kind {
        RecordKind::Alert => Some(View::Alert(Box::new(alert::view(header, cells)))),
        RecordKind::Contact => Some(View::Contact(Box::new(contact::view(header, cells)))),
        RecordKind::Part => part::view(header, cells).map(|part| View::Part(Box::new(part))),
    }
}

/// The fields that all types of view have in common.
struct ViewHeader<'a> {
    id: RecordId,
    identity: &'a Identity,
    rules: &'static Rules,
    issued_at: WallMs,
    modified_at: WallUs,
    core: CoreMeta,
}

impl<'a> ViewHeader<'a> {
    /// Returns the header of a view that is only built to read a value into it.
    fn blank(identity: &'a Identity, rules: &'static Rules) -> ViewHeader<'a> {
        let section = SectionMeta {
            heads: Vec::new(),
            newest_at: WallMs(0),
            is_newer: false,
        };
        let core = CoreMeta {
            section,
            merged_status: MergedStatus::active(),
            label: None,
            created: Hlc::default(),
            is_linear: true,
            merged: MergedFields::new(),
        };

        ViewHeader {
            id: RecordId([0; 16]),
            identity,
            rules,
            issued_at: WallMs(0),
            modified_at: WallUs::new(WallMs(0), 0),
            core,
        }
    }

    fn label(&self) -> Tlp {
        self.core.label.unwrap_or(Tlp::AmberStrict)
    }

    fn external_id(&self) -> Option<String> {
        match &self.identity.id_seed {
            IdSeed::Nonce(_) => None,
            IdSeed::External(id) => Some(id.clone()),
        }
    }
}

/// Returns the time of the core's newest head, extended by three digits from the hash of its heads.
///
/// Responses do not count, so that the clock of a member that only responds has no effect on it.
fn modified_at(id: RecordId, core: &SectionMeta) -> WallUs {
    let mut hash = Sha256::new();
    hash.update(id.0);
    for head in &core.heads {
        hash.update(head.0);
    }
    let [high, low, ..]: [u8; 32] = hash.finalize();
    WallUs::new(core.newest_at, u16::from_be_bytes([high, low]))
}

impl MergedStatus {
    /// Returns the status of a record in which no change has set one.
    pub(crate) fn active() -> MergedStatus {
        MergedStatus {
            status: AlertStatus::Active,
            disputed: false,
            claims: Vec::new(),
        }
    }
}
