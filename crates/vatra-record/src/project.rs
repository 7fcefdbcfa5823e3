//! From sections to views: cells are grouped by place, concurrent values joined by the rules of the schema.
//!
//! The same code serves documents and unedited creates, so that both show the same.

mod alert;
mod contact;
mod merger;
mod part;
mod response;

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use vatra_model::change::{ISSUED_AT, IdSource, MODIFIED_AT, RecordKind, Value, wall_time};
use vatra_model::schema::enums::AlertStatus;
use vatra_model::time::WallMs;
use vatra_model::view::{View, WallUs};
use vatra_model::{ChangeId, Hlc, MemberCode, RecordId, SectionId};

use crate::authority::Identity;
use crate::effect::FieldKey;
use crate::graph::MergedStatus;
use crate::section::Section;

/// A value that stands at a place, with the change that wrote it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cell<'a> {
    pub(crate) field: FieldKey<'a>,
    pub(crate) value: &'a Value,
    pub(crate) hlc: Hlc,
    pub(crate) writer: ChangeId,
}

/// Cells in the order in which they are joined: by place, newest first.
pub(crate) fn sort_cells(cells: &mut [Cell<'_>]) {
    cells.sort_unstable_by(|a, b| (a.field, b.hlc, b.writer).cmp(&(b.field, a.hlc, a.writer)));
}

/// What is known of a section beside its cells.
#[derive(Clone, Debug)]
pub(crate) struct SectionMeta {
    pub(crate) heads: Vec<ChangeId>,
    pub(crate) newest: Hlc,
    /// When the newest change was made, by its maker's clock.
    pub(crate) newest_at: WallMs,
    pub(crate) is_newer: bool,
}

/// What is known of a core beside its cells.
#[derive(Clone, Debug)]
pub(crate) struct CoreMeta {
    pub(crate) section: SectionMeta,
    pub(crate) merged_status: MergedStatus,
    /// Stamp of the first create.
    pub(crate) created: Hlc,
}

/// The view of a record with these sections.
pub(crate) fn view(id: RecordId, identity: &Identity, sections: &BTreeMap<SectionId, Section>) -> Option<View> {
    let core = sections.get(&SectionId::Core)?;
    let created = core.graph.applied().filter(|(_, node)| node.is_create).map(|(_, node)| node.hlc).min()?;
    let owned = core.document.cells();
    let mut cells = cells(core, &owned);
    sort_cells(&mut cells);
    let core_meta =
        CoreMeta { section: section_meta(core, &cells), merged_status: core.graph.merged_status(), created };
    let mut responses = BTreeMap::new();
    for (section_id, section) in sections {
        let SectionId::Response(member) = section_id else { continue };
        if section.graph.extent().count == 0 {
            continue;
        }
        let owned = section.document.cells();
        let mut cells = self::cells(section, &owned);
        sort_cells(&mut cells);
        responses.insert(*member, response::view(&cells, section_meta(section, &cells)));
    }
    assemble(id, identity, &cells, core_meta, responses)
}

fn section_meta(section: &Section, cells: &[Cell<'_>]) -> SectionMeta {
    let newest = section.graph.applied().map(|(_, node)| node.hlc).max().unwrap_or_default();
    SectionMeta {
        heads: section.graph.heads().iter().copied().collect(),
        newest,
        newest_at: authored_at(newest, cells),
        is_newer: section.graph.applied().any(|(_, node)| node.is_newer),
    }
}

/// When the change with this stamp was made. Stamps never go back, so after a clock that ran ahead was set right they stay
/// ahead for long; a change made then says its time itself.
pub(crate) fn authored_at(hlc: Hlc, cells: &[Cell<'_>]) -> WallMs {
    let explicit = cells.iter().filter(|cell| cell.hlc == hlc && cell.field.element.is_none());
    let explicit = explicit.filter(|cell| matches!(cell.field.name, ISSUED_AT | MODIFIED_AT));
    explicit.filter_map(|cell| wall_time(cell.value)).max().unwrap_or(hlc.wall())
}

fn cells<'a>(section: &'a Section, owned: &'a [crate::document::OwnedCell]) -> Vec<Cell<'a>> {
    let cell = |cell: &'a crate::document::OwnedCell| {
        let hlc = section.graph.node(&cell.writer)?.hlc;
        Some(Cell { field: FieldKey::from_key(&cell.key), value: &cell.value, hlc, writer: cell.writer })
    };
    owned.iter().filter_map(cell).collect()
}

/// A view from the cells of its core and the answers to it.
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
        modified_at: modified_at(id, &core.section, &responses),
        core,
    };
    match identity.kind {
        RecordKind::Alert => Some(View::Alert(Box::new(alert::view(header, cells, responses)))),
        RecordKind::Contact => Some(View::Contact(Box::new(contact::view(header, cells)))),
        RecordKind::Part => part::view(header, cells).map(|part| View::Part(Box::new(part))),
    }
}

/// What views of all kinds begin with.
struct ViewHeader<'a> {
    id: RecordId,
    identity: &'a Identity,
    issued_at: WallMs,
    modified_at: WallUs,
    core: CoreMeta,
}

impl ViewHeader<'_> {
    fn external_id(&self) -> Option<String> {
        match &self.identity.id_source {
            IdSource::Nonce(_) => None,
            IdSource::External(id) => Some(id.clone()),
        }
    }
}

/// The newest stamp of all sections, with three more digits from the hash of all heads.
fn modified_at(
    id: RecordId,
    core: &SectionMeta,
    responses: &BTreeMap<MemberCode, response::ProjectedResponse>,
) -> WallUs {
    let mut hash = Sha256::new();
    hash.update(id.0);
    for head in &core.heads {
        hash.update(head.0);
    }
    let mut newest = (core.newest, core.newest_at);
    for (member, response) in responses {
        hash.update(member.padded());
        for head in &response.view.version {
            hash.update(head.0);
        }
        newest = newest.max((response.newest, response.view.modified_at));
    }
    let [high, low, ..]: [u8; 32] = hash.finalize().into();
    WallUs::new(newest.1, u16::from_be_bytes([high, low]))
}

impl MergedStatus {
    /// Of a record of which nobody has said where it stands.
    pub(crate) fn active() -> MergedStatus {
        MergedStatus { status: AlertStatus::Active, disputed: false, claims: Vec::new() }
    }
}
