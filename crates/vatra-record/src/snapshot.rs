//! Record snapshots for the node's own store.
//!
//! Snapshots are never sent to other nodes. A node of another version rebuilds the record from its changes instead of
//! loading it.

mod bytes;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use thiserror::Error;
use vatra_model::change::{ActorId, Change, Edit, IdSeed, Initiator, RecordKind};
use vatra_model::exercise::Exercise;
use vatra_model::limits::PENDING_CHANGES_MAX;
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::{Audience, ChangeId, Hlc, MemberCode, NodeKey, RecordId, SectionId, WallMs};

use crate::authority::Identity;
use crate::budget::Usage;
use crate::document::Document;
use crate::graph::{Graph, Node, Write};
use crate::record::{Record, SuppressionReason};
use crate::section::{Section, SectionChange};
use crate::snapshot::bytes::{Reader, Writer};

/// Snapshot version. Increment it when the layout, the schema or the Automerge version changes.
const VERSION: u8 = 4;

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
                for exercise in exercise.iter() {
                    w.text(&exercise.name);
                }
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
            Some(Identity {
                audience: Some(audience),
                ..read_identity(&mut r)?
            })
        }
        _ => return Err(corrupt("invalid identity")),
    };

    let mut sections = BTreeMap::new();
    for _ in 0..r.count()? {
        let (section_id, section) = read_section(&mut r)?;
        sections.insert(section_id, section);
    }

    r.end()?;
    Ok(Record {
        id,
        identity,
        sections,
    })
}

fn write_identity(w: &mut Writer, identity: &Identity) {
    w.u8(identity.kind as u8);
    w.text(identity.owner.as_str());
    write_members(w, &identity.writers);

    match &identity.id_seed {
        IdSeed::Nonce(nonce) => {
            w.u8(0);
            w.raw(nonce);
        }
        IdSeed::External(id) => {
            w.u8(1);
            w.text(id);
        }
    }
}

fn read_identity(r: &mut Reader<'_>) -> Result<Identity, LoadError> {
    let kind = RecordKind::from_u8(r.u8()?).ok_or(corrupt("invalid record kind"))?;
    let owner = read_member(r)?;
    let writers = read_members(r)?;
    let id_seed = match r.u8()? {
        0 => IdSeed::Nonce(r.array()?),
        1 => IdSeed::External(r.text()?.to_owned()),
        _ => return Err(corrupt("invalid id source")),
    };
    Ok(Identity {
        kind,
        owner,
        writers,
        id_seed,
        audience: None,
    })
}

fn write_members(w: &mut Writer, members: &[MemberCode]) {
    w.count(members.len());
    for member in members {
        w.text(member.as_str());
    }
}

fn read_members(r: &mut Reader<'_>) -> Result<Vec<MemberCode>, LoadError> {
    (0..r.count()?).map(|_| read_member(r)).collect()
}

fn read_member(r: &mut Reader<'_>) -> Result<MemberCode, LoadError> {
    r.text()?
        .parse()
        .map_err(|_| corrupt("invalid member code"))
}

fn write_section(w: &mut Writer, record: RecordId, id: SectionId, section: &Section) {
    match id {
        SectionId::Core => w.text(""),
        SectionId::Response(member) => w.text(member.as_str()),
    }

    w.count(section.document.garbage_bytes);
    w.blob(&section.document.save());
    w.count(section.graph.nodes.len());
    for index in 0..section.graph.nodes.len() {
        write_node(w, &section.graph, index);
    }

    w.count(section.waiting.len());
    for (change_id, body) in &section.waiting {
        write_waiting(w, record, id, change_id, body);
    }
}

fn read_section(r: &mut Reader<'_>) -> Result<(SectionId, Section), LoadError> {
    let id = match r.text()? {
        "" => SectionId::Core,
        member => SectionId::Response(member.parse().map_err(|_| corrupt("invalid section"))?),
    };

    let garbage_bytes = r.count()?;
    let document =
        Document::load(r.blob()?, garbage_bytes).map_err(|_| corrupt("invalid document"))?;
    let mut graph = Graph::default();
    for _ in 0..r.count()? {
        let node = read_node(r, &graph)?;
        graph.nodes.push(node);
    }

    let mut waiting = BTreeMap::new();
    for _ in 0..r.count()?.min(PENDING_CHANGES_MAX + 1) {
        let (change_id, body) = read_waiting(r)?;
        waiting.insert(change_id, body);
    }

    Ok((
        id,
        Section {
            document,
            graph,
            waiting,
        },
    ))
}

/// Code for a change that sets no status, or no label. No `AlertStatus` or `Tlp` has this number.
const UNSET: u8 = u8::MAX;

/// Writes one node. A long history consists mostly of these, so the encoding is compact.
fn write_node(w: &mut Writer, graph: &Graph, index: usize) {
    let node = &graph.nodes[index];
    let previous = graph.nodes[..index].last();
    let is_new_actor = previous
        .is_none_or(|previous| (previous.author, previous.actor) != (node.author, node.actor));
    let is_full = node.suppression == Some(SuppressionReason::SectionFull);
    let is_underivable = node.suppression == Some(SuppressionReason::Underivable);
    let has_time = node.source_time.is_some();
    w.flags([
        is_new_actor,
        has_time,
        node.is_create,
        node.is_baseline,
        node.is_newer,
        is_full,
        is_underivable,
    ]);

    if is_new_actor {
        w.text(node.author.as_str());
        w.u64(node.actor.0);
    }

    for time in node.source_time.iter() {
        w.u64(time.0);
    }

    w.raw(&node.id.0);
    w.u64(node.hlc.0);
    w.u8(node.initiator as u8);
    w.u8(node.status.map_or(UNSET, |status| status as u8));
    w.u8(node.label.map_or(UNSET, |label| label as u8));
    w.count(node.usage.bytes);
    w.count(node.usage.history);
    w.count(node.deps.len());
    for dep in node.deps.iter() {
        w.count(index - 1 - dep);
    }

    w.count(node.seen.len());
    for (actor, depth) in &node.seen {
        w.u64(actor.0);
        w.u32(*depth);
    }

    w.count(node.writes.len());
    for write in &node.writes {
        w.flags([write.is_live, write.digest.is_some()]);
        w.raw(&write.key.to_le_bytes());
        w.u32(write.bytes);
        for digest in write.digest.iter() {
            w.u64(*digest);
        }
    }
}

/// Reads the node that follows those in `graph`.
fn read_node(r: &mut Reader<'_>, graph: &Graph) -> Result<Node, LoadError> {
    let [
        is_new_actor,
        has_time,
        is_create,
        is_baseline,
        is_newer,
        is_full,
        is_underivable,
    ] = r.flags()?;
    let (author, actor) = match graph.nodes.last().filter(|_| !is_new_actor) {
        Some(previous) => (previous.author, previous.actor),
        None => (read_member(r)?, ActorId(r.u64()?)),
    };

    let source_time = has_time.then(|| r.u64()).transpose()?.map(WallMs);
    let id = ChangeId(r.array()?);
    let hlc = Hlc(r.u64()?);
    let initiator = Initiator::from_number(r.u8()?.into());
    let status = read_variant(r, AlertStatus::ALL, "invalid status")?;
    let label = read_variant(r, Tlp::ALL, "invalid label")?;
    let usage = Usage {
        bytes: r.count()?,
        history: r.count()?,
    };

    let deps = r.list(|r| {
        let distance = r.count()?.saturating_add(1);
        graph
            .nodes
            .len()
            .checked_sub(distance)
            .ok_or(corrupt("changes are not in causal order"))
    })?;

    let seen = r.list(|r| Ok((ActorId(r.u64()?), r.u32()?)))?;
    let writes = r.list(|r| {
        let [is_live, has_digest] = r.flags()?;
        let key = u128::from_le_bytes(r.array()?);
        let bytes = r.u32()?;
        Ok(Write {
            key,
            bytes,
            digest: has_digest.then(|| r.u64()).transpose()?,
            is_live,
        })
    })?;

    let suppression = if is_full {
        Some(SuppressionReason::SectionFull)
    } else if is_underivable {
        Some(SuppressionReason::Underivable)
    } else {
        None
    };

    let depth = graph.depth_after(&deps);
    Ok(Node {
        id,
        author,
        actor,
        hlc,
        deps,
        depth,
        seen,
        writes,
        usage,
        initiator,
        source_time,
        is_create,
        is_baseline,
        is_newer,
        status,
        label,
        suppression,
    })
}

/// Reads an optional enum value that is stored as its index in `variants`.
fn read_variant<T: Copy>(
    r: &mut Reader<'_>,
    variants: &[T],
    problem: &'static str,
) -> Result<Option<T>, LoadError> {
    let number = r.u8()?;
    if number == UNSET {
        return Ok(None);
    }

    let variant = variants.get(usize::from(number)).ok_or(corrupt(problem))?;
    Ok(Some(*variant))
}

/// Writes a buffered change as an encoded edit. Creates have no dependencies and are never buffered.
fn write_waiting(
    w: &mut Writer,
    record: RecordId,
    section: SectionId,
    id: &ChangeId,
    body: &SectionChange,
) {
    w.raw(&id.0);
    w.text(body.author.as_str());
    w.raw(&body.origin.0);
    w.u64(body.hlc.0);

    let SectionChange {
        deps,
        seen,
        ops,
        initiator,
        ..
    } = body.clone();
    w.blob(
        &Change::Edit(Edit {
            record,
            section,
            deps,
            seen,
            ops,
            initiator,
            audience: None,
        })
        .encode(),
    );
}

fn read_waiting(r: &mut Reader<'_>) -> Result<(ChangeId, SectionChange), LoadError> {
    let id = ChangeId(r.array()?);
    let author = read_member(r)?;
    let origin = NodeKey(r.array()?);
    let hlc = Hlc(r.u64()?);
    match Change::decode(r.blob()?) {
        Ok(Change::Edit(edit)) => Ok((id, SectionChange::of_edit(author, origin, hlc, edit))),
        _ => Err(corrupt("invalid buffered change")),
    }
}
