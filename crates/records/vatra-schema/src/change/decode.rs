//! CBOR decoder for changes. Skips unknown keys for forward compatibility and rejects malformed values.

use std::str::FromStr;

use minicbor::Decoder;
use minicbor::data::Type;
use vatra_protocol::cbor::{self, ChangeError};
use vatra_protocol::control::{self, CHANGE_KEYS_MAX, ControlFields, KEY_TYPE, TYPE_OPEN};
use vatra_protocol::ids::{ChangeId, MemberCode, RecordId};
use vatra_protocol::limits::{
    CHANGE_BYTES_MAX, CHANGE_DEPS_MAX, CHANGE_OPS_MAX, CHANGE_SEEN_MAX, EXTERNAL_ID_BYTES_MAX,
    FIELD_NAME_BYTES_MAX, RECORD_WRITERS_MAX, SET_KEY_BYTES_MAX,
};

use super::keys::*;
use super::withdrawal::RawResidue;
use super::{
    ActorId, Change, Create, Edit, HANDLING, IdSeed, Initiator, Op, RecordKind, SectionId, Seen,
    TLP, Tombstone, Value,
};
use crate::enums::{AlertStatus, Tlp};

/// The recognised fields of a change, collected before its type is known.
#[derive(Default)]
pub(super) struct RawChange {
    control: ControlFields,
    record_kind: Option<RecordKind>,
    writers: Option<Vec<MemberCode>>,
    id_seed: Option<IdSeed>,
    ops: Option<Vec<Op>>,
    record: Option<RecordId>,
    section: Option<SectionId>,
    deps: Option<Vec<ChangeId>>,
    initiator: Initiator,
    seen: Seen,
    stamp: Option<Tlp>,
    status: Option<AlertStatus>,
    erased: Option<ChangeId>,
    residue: Option<RawResidue>,
    has_unknown_kind: bool,
    has_unknown_status: bool,
    /// Whether the change has a key or an initiator that no create or edit of this version has.
    has_unknown_content: bool,
}

impl RawChange {
    pub(super) fn read(d: &mut Decoder<'_>) -> Result<RawChange, ChangeError> {
        let mut parts = RawChange::default();
        control::read_keys(d, |d, key| parts.read_value(d, key))?;

        // The keys can have any order, so only now is it known what the series means.
        if let Some(SectionId::Response(_)) = parts.section
            && let Some((_, label)) = STAMPS.iter().find(|(code, _)| *code == parts.seen.series)
        {
            parts.stamp = Some(*label);
            parts.seen.series = 0;
        }

        Ok(parts)
    }

    fn read_value(&mut self, d: &mut Decoder<'_>, key: u64) -> Result<(), ChangeError> {
        match key {
            KEY_KIND => {
                let number = cbor::unsigned(d, "record kind")?;
                self.record_kind = u8::try_from(number).ok().and_then(RecordKind::from_u8);
                self.has_unknown_kind |= self.record_kind.is_none();
            }
            KEY_WRITERS => self.writers = Some(read_writers(d)?),
            KEY_NONCE => self.id_seed = Some(IdSeed::Nonce(cbor::fixed(d, "nonce")?)),
            KEY_EXTERNAL => {
                let text = cbor::text(d, "external id", EXTERNAL_ID_BYTES_MAX)?;
                self.id_seed = Some(IdSeed::External(text.to_owned()));
            }
            KEY_OPS => self.ops = Some(read_ops(d)?),
            KEY_RECORD => self.record = Some(RecordId(cbor::fixed(d, "record")?)),
            KEY_SECTION => {
                let member = read_name(d, "section")?.and_then(|name| name.parse().ok());
                self.section = Some(member.map_or(SectionId::Unknown, SectionId::Response));
            }
            KEY_DEPS => self.deps = Some(read_deps(d)?),
            KEY_SERIES => self.seen.series = cbor::unsigned(d, "series")?,
            KEY_SEEN => self.seen.actors = read_seen(d)?,
            KEY_INITIATOR => {
                let number = cbor::unsigned(d, "source")?;
                self.initiator = Initiator::from_number(number);
                self.has_unknown_content |= number != self.initiator as u64;
            }
            KEY_STATUS => {
                self.status = read_name(d, "status")?.and_then(AlertStatus::find);
                self.has_unknown_status = self.status.is_none();
            }
            KEY_RESIDUE => self.residue = Some(RawResidue::read(d)?),
            KEY_ERASED => self.erased = Some(ChangeId(cbor::fixed(d, "erased create")?)),
            KEY_TYPE | KEY_TOKEN_NAME => self.control.read_value(d, key)?,
            _ => {
                self.control.read_value(d, key)?;
                self.has_unknown_content = true;
            }
        }

        Ok(())
    }

    pub(super) fn into_change(mut self) -> Result<Change, ChangeError> {
        if self.has_unknown_content
            && let Some(ops) = &mut self.ops
        {
            ops.push(Op::UNKNOWN_CONTENT);
        }

        let missing = |what| ChangeError::Missing { what };
        match self.control.kind.ok_or(missing("type"))? {
            kind @ (TYPE_CREATE | TYPE_WITHDRAWAL) if self.has_unknown_kind => {
                Ok(Change::Unknown { kind })
            }
            TYPE_EDIT if self.section == Some(SectionId::Unknown) => {
                let record = self.record.ok_or(missing("record"))?;
                Ok(Change::Edit(edit_of_unknown_section(record)))
            }
            TYPE_CREATE => Ok(Change::Create(Create {
                kind: self.record_kind.ok_or(missing("record kind"))?,
                writers: self.writers.ok_or(missing("writers"))?,
                id_seed: self.id_seed.ok_or(missing("nonce or external id"))?,
                ops: self.ops.ok_or(missing("ops"))?,
                initiator: self.initiator,
                audience: None,
            })),
            TYPE_EDIT => Ok(Change::Edit(Edit {
                record: self.record.ok_or(missing("record"))?,
                section: self.section.unwrap_or(SectionId::Core),
                deps: self.deps.ok_or(missing("deps"))?,
                seen: self.seen,
                stamp: self.stamp,
                ops: self.ops.ok_or(missing("ops"))?,
                initiator: self.initiator,
                audience: None,
            })),
            TYPE_OPEN => self.control.into_open().map(Change::Open),
            TYPE_TOMBSTONE => {
                // The type says that the record has ended. Only the kind of ending is unknown, and any known one outranks this.
                let assumed = self.has_unknown_status.then_some(AlertStatus::Resolved);
                let status = self.status.filter(|status| status.is_terminal());
                Ok(Change::Tombstone(Tombstone {
                    record: self.record.ok_or(missing("record"))?,
                    status: status.or(assumed).ok_or(missing("final status"))?,
                    erased: self.erased,
                    is_newer: self.has_unknown_status || self.has_unknown_content,
                    audience: None,
                }))
            }
            TYPE_WITHDRAWAL => {
                let record = self.record.ok_or(missing("record"))?;
                let kind = self.record_kind.ok_or(missing("record kind"))?;
                let mut residue = self.residue.ok_or(missing("residue"))?;
                residue.is_newer |= self.has_unknown_content;
                residue
                    .into_withdrawal(record, kind)
                    .map(Change::Withdrawal)
            }
            kind => match self.record {
                Some(record) if kind > TYPE_MAX => Ok(Change::Edit(self.into_unknown_edit(record))),
                _ => Ok(Change::Unknown { kind }),
            },
        }
    }

    /// Returns the edit that takes the place of a change of an unknown type in the causal graph of `record`.
    fn into_unknown_edit(self, record: RecordId) -> Edit {
        if self.section == Some(SectionId::Unknown) {
            return edit_of_unknown_section(record);
        }

        // The type may give its operations another meaning, but a restriction must never be ignored.
        let mut ops = self.ops.unwrap_or_default();
        ops.retain(|op| match op {
            Op::Set { field, .. } => field == TLP,
            Op::Add { set, value, .. } => set == HANDLING && *value != Value::Null,
            Op::Remove { .. } | Op::Unknown { .. } => false,
        });
        ops.push(Op::UNKNOWN_CONTENT);

        // Without dependencies the change is concurrent with every ending, which a person's change would dispute.
        let initiator = match self.deps {
            Some(_) => self.initiator,
            None => Initiator::System,
        };

        Edit {
            record,
            section: self.section.unwrap_or(SectionId::Core),
            deps: self.deps.unwrap_or_default(),
            seen: self.seen,
            stamp: self.stamp,
            ops,
            initiator,
            audience: None,
        }
    }
}

/// Returns the edit that takes the place of a change to an unknown section of `record`.
///
/// It stays out of the known sections: an edit that depended on it there would be pending on every later version.
fn edit_of_unknown_section(record: RecordId) -> Edit {
    Edit {
        record,
        section: SectionId::Unknown,
        deps: Vec::new(),
        seen: Seen::default(),
        stamp: None,
        ops: Vec::new(),
        initiator: Initiator::System,
        audience: None,
    }
}

/// Reads a value that names something. Returns `None` if it is not a text, which a later version may allow.
pub(super) fn read_name<'b>(
    d: &mut Decoder<'b>,
    what: &'static str,
) -> Result<Option<&'b str>, ChangeError> {
    let name = d.clone().str().ok();
    cbor::skip(d, what)?;
    Ok(name)
}

/// Finds the token name among the top-level keys of a change.
pub(super) fn find_token_name<'b>(d: &mut Decoder<'b>) -> Option<&'b str> {
    for _ in 0..cbor::map(d, "keys", CHANGE_KEYS_MAX).ok()? {
        if cbor::unsigned(d, "a key").ok()? == KEY_TOKEN_NAME {
            return d.str().ok();
        }
        cbor::skip(d, "a value").ok()?;
    }
    None
}

fn read_writers(d: &mut Decoder<'_>) -> Result<Vec<MemberCode>, ChangeError> {
    let count = cbor::array(d, "writers", RECORD_WRITERS_MAX)?;
    let mut writers = Vec::with_capacity(count);
    for _ in 0..count {
        let code = MemberCode::from_str(cbor::text(d, "a writer", 8)?);
        writers.push(code.map_err(|_| ChangeError::Malformed { what: "a writer" })?);
    }

    if writers.is_empty() {
        return Err(ChangeError::Missing { what: "writers" });
    }

    cbor::sorted(writers, "writers")
}

fn read_deps(d: &mut Decoder<'_>) -> Result<Vec<ChangeId>, ChangeError> {
    let count = cbor::array(d, "deps", CHANGE_DEPS_MAX)?;
    let mut deps = Vec::with_capacity(count);
    for _ in 0..count {
        deps.push(ChangeId(cbor::fixed(d, "a dep")?));
    }
    cbor::sorted(deps, "deps")
}

fn read_seen(d: &mut Decoder<'_>) -> Result<Vec<(ActorId, u32)>, ChangeError> {
    let count = cbor::map(d, "seen", CHANGE_SEEN_MAX)?;
    let mut actors = Vec::with_capacity(count);
    for _ in 0..count {
        let actor = ActorId(cbor::unsigned(d, "an actor")?);
        actors.push((
            actor,
            d.u32()
                .map_err(|_| ChangeError::Malformed { what: "a depth" })?,
        ));
    }

    if actors.is_sorted_by(|a, b| a.0 < b.0) {
        Ok(actors)
    } else {
        Err(ChangeError::Unsorted { what: "seen" })
    }
}

fn read_ops(d: &mut Decoder<'_>) -> Result<Vec<Op>, ChangeError> {
    let count = cbor::array(d, "ops", CHANGE_OPS_MAX)?;
    let mut ops = Vec::with_capacity(count);
    for _ in 0..count {
        ops.push(read_op(d)?);
    }
    Ok(ops)
}

fn read_op(d: &mut Decoder<'_>) -> Result<Op, ChangeError> {
    let parts = cbor::array(d, "an op", 16)?;
    if parts == 0 {
        return Err(ChangeError::Malformed { what: "an op" });
    }

    let code = cbor::unsigned(d, "an op code")?;
    let field = |d: &mut Decoder<'_>| {
        cbor::text(d, "a field name", FIELD_NAME_BYTES_MAX).map(str::to_owned)
    };
    let key =
        |d: &mut Decoder<'_>| cbor::text(d, "a set key", SET_KEY_BYTES_MAX).map(str::to_owned);
    Ok(match (code, parts) {
        (OP_SET, 3) => Op::Set {
            field: field(d)?,
            value: read_value(d)?,
        },
        (OP_ADD, 4) => Op::Add {
            set: field(d)?,
            key: key(d)?,
            value: read_value(d)?,
        },
        (OP_REMOVE, 3) => Op::Remove {
            set: field(d)?,
            key: key(d)?,
        },
        _ => {
            for _ in 1..parts {
                cbor::skip(d, "an unknown op")?;
            }
            Op::Unknown { code }
        }
    })
}

fn read_value(d: &mut Decoder<'_>) -> Result<Value, ChangeError> {
    let malformed = |_| ChangeError::Malformed { what: "a value" };
    Ok(match d.datatype().map_err(malformed)? {
        Type::Null => {
            d.null().map_err(malformed)?;
            Value::Null
        }
        Type::Bool => Value::Bool(d.bool().map_err(malformed)?),
        Type::String => Value::Text(cbor::text(d, "a text value", CHANGE_BYTES_MAX)?.to_owned()),
        Type::U8
        | Type::U16
        | Type::U32
        | Type::U64
        | Type::I8
        | Type::I16
        | Type::I32
        | Type::I64
        | Type::Int => {
            let number = d.int().map_err(malformed)?;
            i64::try_from(number).map_or(Value::Unknown, Value::Int)
        }
        Type::Break => return Err(ChangeError::Malformed { what: "a value" }),
        // Rejecting the change would block every edit that depends on it.
        _ => {
            cbor::skip(d, "a value")?;
            Value::Unknown
        }
    })
}
