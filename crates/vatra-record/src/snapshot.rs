//! Record snapshots for the node's own store.
//!
//! Snapshots are never sent to other nodes. A node of another version rebuilds the record from its changes instead of
//! loading it.

mod bytes;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use thiserror::Error;
use vatra_model::change::{Change, Create, Edit, IdSource, RecordKind, Source};
use vatra_model::exercise::Exercise;
use vatra_model::limits::PENDING_CHANGES_MAX;
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::{Audience, ChangeId, MemberCode, NodeKey, RecordId, SectionId};

use crate::authority::Identity;
use crate::document::Document;
use crate::effect::ChangeKind;
use crate::graph::{Graph, Node, Outcome};
use crate::record::{QuarantineReason, Record};
use crate::section::{Section, SectionChange};
use crate::snapshot::bytes::{Reader, Writer};

/// Snapshot version. Increment it when the layout, the schema or the Automerge version changes.
const VERSION: u8 = 3;

/// Failure to load a snapshot.
///
/// No data is lost: rebuild the record with [`Record::from_changes`] and save it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum LoadError {
    /// The snapshot was written by another version.
    #[error("unsupported record snapshot version {found} (this node supports version {VERSION})")]
    OtherVersion { found: u8 },
    /// The snapshot is corrupt.
    #[error("the record snapshot is corrupt: {what}")]
    Corrupt {
        /// Description of the invalid item.
        what: &'static str,
    },
}

fn corrupt(what: &'static str) -> LoadError {
    LoadError::Corrupt { what }
}

impl Record {
    /// Serialises the record to a snapshot for [`Record::load`].
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.u8(VERSION);
        w.raw(&self.id.0);
        match &self.identity {
            None => w.u8(0),
            Some(identity) => {
                let exercise = identity.audience.as_ref().and_then(Audience::exercise);
                w.u8(1 + u8::from(identity.audience.is_some()) + u8::from(exercise.is_some()));
                exercise.iter().for_each(|exercise| w.text(&exercise.name));
                if let Some(audience) = &identity.audience {
                    write_members(&mut w, audience.members());
                }
                write_identity(&mut w, identity);
            }
        }
        w.count(self.sections.len());
        for (id, section) in &self.sections {
            write_section(&mut w, self.id, *id, section);
        }
        w.into_bytes()
    }

    /// Loads a snapshot produced by [`Record::save`].
    ///
    /// # Errors
    /// Returns a [`LoadError`] if the snapshot is corrupt or has another version.
    pub fn load(saved: &[u8]) -> Result<Record, LoadError> {
        // Automerge panics on some corrupt documents.
        catch_unwind(AssertUnwindSafe(|| load(saved))).unwrap_or(Err(corrupt("invalid document")))
    }
}

fn load(saved: &[u8]) -> Result<Record, LoadError> {
    let mut r = Reader::new(saved);
    match r.u8()? {
        VERSION => {}
        found => return Err(LoadError::OtherVersion { found }),
    }
    let id = RecordId(r.array()?);
    let identity = match r.u8()? {
        0 => None,
        1 => Some(read_identity(&mut r)?),
        form @ (2 | 3) => {
            let exercise = if form == 3 {
                Some(Exercise::from_name(r.text()?).map_err(|_| corrupt("invalid exercise"))?)
            } else {
                None
            };
            let audience = Audience::try_from(read_members(&mut r)?)
                .map_err(|_| corrupt("invalid audience"))?
                .with_exercise(exercise);
            Some(Identity { audience: Some(audience), ..read_identity(&mut r)? })
        }
        _ => return Err(corrupt("invalid identity")),
    };
    let mut sections = BTreeMap::new();
    for _ in 0..r.count()? {
        let (section_id, section) = read_section(&mut r, id)?;
        sections.insert(section_id, section);
    }
    r.end()?;
    Ok(Record { id, identity, sections })
}

fn write_identity(w: &mut Writer, identity: &Identity) {
    w.u8(identity.kind as u8);
    w.text(identity.owner.as_str());
    write_members(w, &identity.writers);
    match &identity.id_source {
        IdSource::Nonce(nonce) => {
            w.u8(0);
            w.raw(nonce);
        }
        IdSource::External(id) => {
            w.u8(1);
            w.text(id);
        }
    }
}

fn read_identity(r: &mut Reader<'_>) -> Result<Identity, LoadError> {
    let kind = RecordKind::from_u8(r.u8()?).ok_or(corrupt("invalid record kind"))?;
    let owner = read_member(r)?;
    let writers = read_members(r)?;
    let id_source = match r.u8()? {
        0 => IdSource::Nonce(r.array()?),
        1 => IdSource::External(r.text()?.to_owned()),
        _ => return Err(corrupt("invalid id source")),
    };
    Ok(Identity { kind, owner, writers, id_source, audience: None })
}

fn write_members(w: &mut Writer, members: &[MemberCode]) {
    w.count(members.len());
    members.iter().for_each(|member| w.text(member.as_str()));
}

fn read_members(r: &mut Reader<'_>) -> Result<Vec<MemberCode>, LoadError> {
    (0..r.count()?).map(|_| read_member(r)).collect()
}

fn read_member(r: &mut Reader<'_>) -> Result<MemberCode, LoadError> {
    r.text()?.parse().map_err(|_| corrupt("invalid member code"))
}

/// Placeholder for the genesis hash of a document that is omitted from the snapshot.
const NO_DOCUMENT: [u8; 32] = [0; 32];

fn write_section(w: &mut Writer, record: RecordId, id: SectionId, section: &Section) {
    match id {
        SectionId::Core => w.text(""),
        SectionId::Response(member) => w.text(member.as_str()),
    }
    // Omit an empty document, because recreating it is cheaper than loading it.
    if section.graph.applied().next().is_some() {
        w.raw(&section.document.genesis_hash());
        w.blob(&section.document.save());
    } else {
        w.raw(&NO_DOCUMENT);
    }
    let origins: BTreeSet<NodeKey> = section.graph.iter().map(|(_, node)| node.origin).collect();
    let origins: Vec<NodeKey> = origins.into_iter().collect();
    w.count(origins.len());
    for origin in &origins {
        w.raw(&origin.0);
    }
    w.count(section.graph.extent().count);
    for (id, node) in section.graph.iter() {
        write_node(w, &origins, id, node);
    }
    w.count(section.waiting.len());
    for (change_id, body) in &section.waiting {
        write_waiting(w, record, id, change_id, body);
    }
}

fn read_section(r: &mut Reader<'_>, record: RecordId) -> Result<(SectionId, Section), LoadError> {
    let id = match r.text()? {
        "" => SectionId::Core,
        member => SectionId::Response(member.parse().map_err(|_| corrupt("invalid section"))?),
    };
    let document = match r.array()? {
        NO_DOCUMENT => Document::genesis(record, id),
        genesis => Document::load(genesis, r.blob()?).map_err(|_| corrupt("invalid document"))?,
    };
    let mut origins = Vec::new();
    for _ in 0..r.count()? {
        origins.push(NodeKey(r.array()?));
    }
    let mut graph = Graph::default();
    for _ in 0..r.count()? {
        let (change_id, node) = read_node(r, &origins)?;
        if graph.contains(&change_id) || !node.deps.iter().all(|dep| graph.contains(dep)) {
            return Err(corrupt("changes are not in causal order"));
        }
        graph.insert(change_id, node);
    }
    let mut waiting = BTreeMap::new();
    for _ in 0..r.count()?.min(PENDING_CHANGES_MAX + 1) {
        let (change_id, body) = read_waiting(r)?;
        waiting.insert(change_id, body);
    }
    Ok((id, Section { document, graph, waiting }))
}

const FLAG_CREATE: u8 = 1;
const FLAG_NEWER: u8 = 2;
/// Code for a change that sets no status, or no label. No `AlertStatus` or `Tlp` has this number.
const UNSET: u8 = u8::MAX;

fn write_node(w: &mut Writer, origins: &[NodeKey], id: &ChangeId, node: &Node) {
    w.raw(&id.0);
    w.text(node.author.as_str());
    w.count(origins.binary_search(&node.origin).expect("the origin table was built from these nodes"));
    w.u64(node.hlc.0);
    write_deps(w, &node.deps);
    w.u64(u64::from(node.weight));
    let create = if node.is_create { FLAG_CREATE } else { 0 };
    let newer = if node.is_newer { FLAG_NEWER } else { 0 };
    w.u8(create | newer);
    w.u8(node.source as u8);
    w.u8(node.status.map_or(UNSET, |status| status as u8));
    w.u8(node.label.map_or(UNSET, |label| label as u8));
    match node.outcome {
        Outcome::Derived(hash) => {
            w.u8(0);
            w.raw(&hash);
        }
        Outcome::Quarantined(QuarantineReason::SectionFull) => w.u8(1),
        Outcome::Quarantined(QuarantineReason::Underivable) => w.u8(2),
    }
}

fn read_node(r: &mut Reader<'_>, origins: &[NodeKey]) -> Result<(ChangeId, Node), LoadError> {
    let id = ChangeId(r.array()?);
    let author = read_member(r)?;
    let origin = *origins.get(r.count()?).ok_or(corrupt("invalid origin"))?;
    let hlc = vatra_model::Hlc(r.u64()?);
    let deps = read_deps(r)?;
    let weight = u32::try_from(r.u64()?).map_err(|_| corrupt("invalid weight"))?;
    let flags = r.u8()?;
    let source = Source::from_number(r.u8()?.into());
    let status = match r.u8()? {
        UNSET => None,
        number => Some(*AlertStatus::ALL.get(usize::from(number)).ok_or(corrupt("invalid status"))?),
    };
    let label = match r.u8()? {
        UNSET => None,
        number => Some(*Tlp::ALL.get(usize::from(number)).ok_or(corrupt("invalid label"))?),
    };
    let outcome = match r.u8()? {
        0 => Outcome::Derived(r.array()?),
        1 => Outcome::Quarantined(QuarantineReason::SectionFull),
        2 => Outcome::Quarantined(QuarantineReason::Underivable),
        _ => return Err(corrupt("invalid outcome")),
    };
    let (is_create, is_newer) = (flags & FLAG_CREATE != 0, flags & FLAG_NEWER != 0);
    Ok((id, Node { author, origin, hlc, deps, weight, is_create, source, is_newer, status, label, outcome }))
}

fn write_deps(w: &mut Writer, deps: &[ChangeId]) {
    w.count(deps.len());
    for dep in deps {
        w.raw(&dep.0);
    }
}

fn read_deps(r: &mut Reader<'_>) -> Result<Vec<ChangeId>, LoadError> {
    let mut deps = Vec::new();
    for _ in 0..r.count()? {
        deps.push(ChangeId(r.array()?));
    }
    Ok(deps)
}

/// Writes a buffered change as an encoded edit. Creates have no dependencies and are never buffered.
fn write_waiting(w: &mut Writer, record: RecordId, section: SectionId, id: &ChangeId, body: &SectionChange) {
    w.raw(&id.0);
    w.text(body.author.as_str());
    w.raw(&body.origin.0);
    w.u64(body.hlc.0);
    let edit =
        Edit { record, section, deps: body.deps.clone(), ops: body.ops.clone(), source: body.source, audience: None };
    w.blob(&Change::Edit(edit).encode());
}

fn read_waiting(r: &mut Reader<'_>) -> Result<(ChangeId, SectionChange), LoadError> {
    let id = ChangeId(r.array()?);
    let author = read_member(r)?;
    let origin = NodeKey(r.array()?);
    let hlc = vatra_model::Hlc(r.u64()?);
    match Change::decode(r.blob()?).map_err(|_| corrupt("invalid buffered change"))? {
        Change::Edit(Edit { deps, ops, source, .. }) => {
            Ok((id, SectionChange { author, origin, hlc, deps, ops, kind: ChangeKind::Edit, source }))
        }
        Change::Create(Create { .. }) | Change::Open(_) | Change::Unknown { .. } => {
            Err(corrupt("invalid buffered change"))
        }
    }
}
