//! Record snapshots for the node's own store.
//!
//! A snapshot is a header followed by segments. Each segment holds a few consecutive changes of one section with their
//! current values, so an edit modifies only the last segment of its section and those whose values it replaces.
//!
//! Snapshots are never sent to other nodes. A node of another version rebuilds the record from its changes instead of
//! loading it.

mod bytes;

use std::collections::BTreeMap;
use std::sync::Arc;

use thiserror::Error;
use vatra_protocol::exercise::Exercise;
use vatra_protocol::limits::PENDING_CHANGES_MAX;
use vatra_protocol::{Audience, ChangeId, Hlc, MemberCode, NodeKey, RecordId, WallMs};
use vatra_schema::SectionId;
use vatra_schema::change::{ActorId, Change, Edit, IdSeed, Initiator, Op, RecordKind, op_count};
use vatra_schema::enums::{AlertStatus, Tlp};

use crate::authority::Identity;
use crate::budget::Usage;
use crate::graph::{CurrentValue, Graph, Node, Write};
use crate::record::{Record, SuppressionReason};
use crate::restriction::Restriction;
use crate::section::{Section, SectionChange};
use crate::snapshot::bytes::{Reader, Writer};
use crate::text::{Fingerprint, ParagraphKind};

/// Snapshot version. Increment it when the layout or the schema changes.
const VERSION: u8 = 8;

/// Number of changes in a full segment.
const SEGMENT_CHANGES: usize = 8;

/// A part of a snapshot that can be replaced on its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Identifies the segment within its record. Segments follow the header in ascending order of their keys.
    pub key: Vec<u8>,
    /// The encoded changes.
    pub bytes: Vec<u8>,
}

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
        let mut saved = self.save_header();
        for segment in self.save_segments(&Record::new(self.id)) {
            saved.extend(segment.bytes);
        }

        saved
    }

    /// Returns whether this record has all changes of `earlier` in the same order, and so has each of its segments.
    #[must_use]
    pub fn extends(&self, earlier: &Record) -> bool {
        earlier.sections.iter().all(|(id, old)| {
            let Some(new) = self.sections.get(id) else {
                return false;
            };

            let old_ids = old.graph.iter().map(|node| node.id);
            let new_ids = new.graph.iter().map(|node| node.id);
            Arc::ptr_eq(old, new) || new_ids.take(old.graph.nodes.len()).eq(old_ids)
        })
    }

    /// Serialises the segments that have been added or modified since this record was cloned from `earlier`.
    ///
    /// Returns all segments if `earlier` is unrelated or empty. The result is sorted by key.
    #[must_use]
    pub fn save_segments(&self, earlier: &Record) -> Vec<Segment> {
        let mut segments = Vec::new();
        for (id, section) in &self.sections {
            let nodes = &section.graph.nodes;
            let saved = earlier
                .sections
                .get(id)
                .map_or(&[][..], |old| &old.graph.nodes);
            let is_saved = |index: usize| {
                saved
                    .get(index)
                    .is_some_and(|old| Arc::ptr_eq(old, &nodes[index]))
            };

            for (number, start) in (0..).zip((0..nodes.len()).step_by(SEGMENT_CHANGES)) {
                let indexes = start..nodes.len().min(start + SEGMENT_CHANGES);
                if indexes.clone().all(is_saved) {
                    continue;
                }

                let mut w = Writer::default();
                for index in indexes {
                    write_node(&mut w, &section.graph, index);
                }
                segments.push(Segment {
                    key: segment_key(*id, number),
                    bytes: w.into_bytes(),
                });
            }
        }

        segments
    }

    /// Serialises the start of the snapshot. Records with equal headers have equal segments.
    #[must_use]
    pub fn save_header(&self) -> Vec<u8> {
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

        w.count(self.restrictions.len());
        for restriction in &self.restrictions {
            write_restriction(&mut w, restriction);
        }

        w.count(self.sections.len());
        for (id, section) in &self.sections {
            write_section_header(&mut w, self.id, *id, section);
        }

        w.into_bytes()
    }

    /// Loads a snapshot produced by [`Record::save`].
    ///
    /// # Errors
    /// Returns a [`LoadError`] if the snapshot is corrupt or has another version.
    pub fn load(saved: &[u8]) -> Result<Record, LoadError> {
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

        let restrictions = r.list(read_restriction)?;

        let mut sections = BTreeMap::new();
        for header in r.list(read_section_header)? {
            let mut graph = Graph::default();
            for _ in 0..header.change_count {
                let node = read_node(&mut r, &graph)?;
                graph.push(node);
            }
            if graph.chain != header.chain {
                return Err(corrupt("the segments do not match the header"));
            }

            let section = Section {
                graph,
                waiting: header.waiting,
                ..Section::default()
            };
            sections.insert(header.id, Arc::new(section));
        }
        r.end()?;

        Ok(Record {
            id,
            identity,
            sections,
            restrictions,
        })
    }
}

/// What the header of a snapshot records about one section.
struct SectionHeader {
    id: SectionId,
    change_count: usize,
    chain: [u8; 16],
    waiting: BTreeMap<ChangeId, SectionChange>,
}

/// Returns a key that sorts by section, in the order of [`SectionId`], and then by segment number.
fn segment_key(section: SectionId, number: u32) -> Vec<u8> {
    let member = match section {
        SectionId::Core => [0; 8],
        SectionId::Response(member) => member.padded(),
        SectionId::Unknown => [u8::MAX; 8],
    };

    [&member[..], &number.to_be_bytes()].concat()
}

fn write_restriction(w: &mut Writer, restriction: &Restriction) {
    w.flags([restriction.has_unknown_label]);
    w.raw(&restriction.change.0);
    w.text(restriction.label.map_or("", |label| label.as_str()));
    w.text(restriction.ending.map_or("", |status| status.as_str()));
}

fn read_restriction(r: &mut Reader<'_>) -> Result<Restriction, LoadError> {
    let [has_unknown_label] = r.flags()?;
    Ok(Restriction {
        change: ChangeId(r.array()?),
        label: Tlp::find(r.text()?),
        has_unknown_label,
        ending: AlertStatus::find(r.text()?),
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

fn write_section_header(w: &mut Writer, record: RecordId, id: SectionId, section: &Section) {
    match id {
        SectionId::Core => w.text(""),
        SectionId::Response(member) => w.text(member.as_str()),
        SectionId::Unknown => w.text("?"),
    }

    w.count(section.graph.nodes.len());
    w.raw(&section.graph.chain);

    w.count(section.waiting.len());
    for (change_id, body) in &section.waiting {
        write_waiting(w, record, id, change_id, body);
    }
}

fn read_section_header(r: &mut Reader<'_>) -> Result<SectionHeader, LoadError> {
    let id = match r.text()? {
        "" => SectionId::Core,
        "?" => SectionId::Unknown,
        member => SectionId::Response(member.parse().map_err(|_| corrupt("invalid section"))?),
    };

    let change_count = r.count()?;
    let chain = r.array()?;

    let mut waiting = BTreeMap::new();
    for _ in 0..r.count()?.min(PENDING_CHANGES_MAX + 1) {
        let (change_id, body) = read_waiting(r)?;
        waiting.insert(change_id, body);
    }

    Ok(SectionHeader {
        id,
        change_count,
        chain,
        waiting,
    })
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

    let has_time = node.source_time.is_some();
    w.flags([
        is_new_actor,
        has_time,
        node.is_create,
        node.is_baseline,
        node.is_newer,
        node.is_flash,
        is_full,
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

    w.count(node.listed_parts.len());
    for (owner, count) in &node.listed_parts {
        w.text(owner.as_str());
        w.count(*count);
    }

    w.count(node.writes.len());
    for write in &node.writes {
        write_assignment(w, write);
    }
}

fn write_assignment(w: &mut Writer, write: &Write) {
    w.flags([
        write.digest.is_some(),
        write.current.is_some(),
        write.outline.is_some(),
        write.is_unreadable,
    ]);
    w.raw(&write.key.to_le_bytes());
    w.u32(write.bytes);

    if let Some(digest) = write.digest {
        w.u64(digest);
    }
    if let Some(current) = &write.current {
        w.text(&current.key);
        w.value(&current.value);
    }
    if let Some(outline) = &write.outline {
        w.count(outline.len());
        for paragraph in outline.iter() {
            w.u64(paragraph.hash);
            w.u64(paragraph.sketch);
            w.u8(paragraph.kind as u8);
        }
    }
}

fn read_assignment(r: &mut Reader<'_>) -> Result<Write, LoadError> {
    let [has_digest, has_value, has_outline, is_unreadable] = r.flags()?;
    let mut write = Write {
        key: u128::from_le_bytes(r.array()?),
        bytes: r.u32()?,
        digest: None,
        is_unreadable,
        current: None,
        outline: None,
    };

    if has_digest {
        write.digest = Some(r.u64()?);
    }
    if has_value {
        let key = r.text()?.to_owned();
        write.current = Some(CurrentValue::new(key, r.value()?));
    }
    if has_outline {
        let paragraphs = r.list(|r| {
            let hash = r.u64()?;
            let sketch = r.u64()?;
            let number = r.u8()?;
            let kind = ParagraphKind::ALL
                .into_iter()
                .find(|known| *known as u8 == number)
                .ok_or(corrupt("invalid kind of paragraph"))?;
            Ok(Fingerprint { hash, sketch, kind })
        })?;
        write.outline = Some(paragraphs.into());
    }

    Ok(write)
}

/// Reads the node that follows those in `graph`.
fn read_node(r: &mut Reader<'_>, graph: &Graph) -> Result<Node, LoadError> {
    let [
        is_new_actor,
        has_time,
        is_create,
        is_baseline,
        is_newer,
        is_flash,
        is_full,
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
    let listed_parts = r.list(|r| Ok((read_member(r)?, r.count()?)))?;
    let writes = r.list(read_assignment)?;

    let suppression = is_full.then_some(SuppressionReason::SectionFull);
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
        is_flash,
        status,
        label,
        listed_parts,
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
        stamp,
        mut ops,
        initiator,
        ..
    } = body.clone();

    // The marker of unknown content may not fit in an encoded change.
    let has_marker = op_count(&ops) < ops.len();
    ops.truncate(op_count(&ops));
    w.flags([body.is_flash, has_marker]);

    w.blob(
        &Change::Edit(Edit {
            record,
            section,
            deps,
            seen,
            stamp,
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
    let [is_flash, has_marker] = r.flags()?;
    let Ok(Change::Edit(mut edit)) = Change::decode(r.blob()?) else {
        return Err(corrupt("invalid buffered change"));
    };
    if has_marker {
        edit.ops.push(Op::UNKNOWN_CONTENT);
    }

    let body = SectionChange {
        is_flash,
        ..SectionChange::of_edit(author, origin, hlc, edit)
    };
    Ok((id, body))
}
