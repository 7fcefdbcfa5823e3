//! Projection of sections to views: groups cells by field and merges concurrent values using the schema's rules.
//!
//! Automerge documents and unedited creates share this code, so both produce identical views.

mod alert;
mod contact;
mod merger;
mod part;
mod response;

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use vatra_model::change::{ISSUED_AT, IdSeed, MODIFIED_AT, RecordKind, SERIAL, Value, wall_time};
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::time::WallMs;
use vatra_model::view::{View, WallUs};
use vatra_model::{ChangeId, Hlc, MemberCode, RecordId, SectionId};

use crate::authority::Identity;
use crate::document::OwnedCell;
use crate::effect::FieldKey;
use crate::graph::MergedStatus;
use crate::section::Section;

/// One concurrent value of a field, with the change that wrote it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cell<'a> {
    pub(crate) field: FieldKey<'a>,
    pub(crate) value: &'a Value,
    pub(crate) hlc: Hlc,
    pub(crate) writer: ChangeId,
    /// Whether an import or the node itself wrote the value.
    pub(crate) is_automatic: bool,
    /// Modification time that the external source reported for the value, if it was imported.
    pub(crate) source_time: Option<WallMs>,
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
}

/// Builds the view of a record. Returns `None` if no create has been applied.
pub(crate) fn view(
    id: RecordId,
    identity: &Identity,
    sections: &BTreeMap<SectionId, Section>,
) -> Option<View> {
    let core = sections.get(&SectionId::Core)?;
    let created = core
        .graph
        .applied()
        .filter(|node| node.is_create)
        .map(|node| node.hlc)
        .min()?;
    let owned = core.document.cells();
    let cells = cells(core, &owned);
    let core_meta = CoreMeta {
        section: section_meta(core, &cells),
        merged_status: core.graph.merged_status(),
        label: core.graph.label(),
        created,
        is_linear: core.graph.is_linear(),
    };

    let mut responses = BTreeMap::new();
    for (section_id, section) in sections {
        let SectionId::Response(member) = section_id else {
            continue;
        };
        if section.graph.nodes.is_empty() {
            continue;
        }

        let owned = section.document.cells();
        let cells = self::cells(section, &owned);
        responses.insert(
            *member,
            response::view(&cells, section_meta(section, &cells)),
        );
    }

    assemble(id, identity, &cells, core_meta, responses)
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
        is_newer: section.graph.applied().any(|node| node.is_newer),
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

/// Returns the values that take part in the merge, sorted by field and then newest first.
///
/// People's values hide automatic ones. Of several automatic values, only that of the latest source version remains,
/// so automatic changes never cause a conflict (ADR 0072).
pub(crate) fn cells<'a>(section: &Section, owned: &'a [OwnedCell]) -> Vec<Cell<'a>> {
    let cell = |cell: &'a OwnedCell| {
        let node = section.graph.nodes.get(cell.writer)?;
        Some(Cell {
            field: FieldKey::from_key(&cell.key),
            value: &cell.value,
            hlc: node.hlc,
            writer: node.id,
            is_automatic: node.initiator.is_automatic(),
            source_time: node.source_time,
        })
    };
    let mut cells: Vec<Cell<'a>> = owned.iter().filter_map(cell).collect();
    sort_cells(&mut cells);

    let mut shown = Vec::with_capacity(cells.len());
    for group in cells.chunk_by(|a, b| a.field == b.field) {
        match group[0].field.name {
            "parts" | "received_at" | ISSUED_AT | MODIFIED_AT => shown.extend(group),
            // Keep the serial number that was assigned first, because people may already have quoted it.
            SERIAL => shown.extend(group.last()),
            _ if group.iter().any(|cell| !cell.is_automatic) => {
                shown.extend(group.iter().filter(|cell| !cell.is_automatic));
            }
            _ => shown.extend(
                group
                    .iter()
                    .max_by_key(|cell| (cell.source_time, cell.hlc, cell.writer)),
            ),
        }
    }

    shown
}

/// Builds a view from the sorted cells of the core section and the projected responses.
pub(crate) fn assemble(
    id: RecordId,
    identity: &Identity,
    cells: &[Cell<'_>],
    core: CoreMeta,
    responses: BTreeMap<MemberCode, response::ProjectedResponse>,
) -> Option<View> {
    let header = ViewHeader {
        id,
        identity,
        issued_at: authored_at(core.created, cells),
        modified_at: modified_at(id, &core.section),
        core,
    };
    match identity.kind {
        RecordKind::Alert => Some(View::Alert(Box::new(alert::view(header, cells, responses)))),
        RecordKind::Contact => Some(View::Contact(Box::new(contact::view(header, cells)))),
        RecordKind::Part => part::view(header, cells).map(|part| View::Part(Box::new(part))),
    }
}

/// The fields that all types of view have in common.
struct ViewHeader<'a> {
    id: RecordId,
    identity: &'a Identity,
    issued_at: WallMs,
    modified_at: WallUs,
    core: CoreMeta,
}

impl ViewHeader<'_> {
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
    let [high, low, ..]: [u8; 32] = hash.finalize().into();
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
