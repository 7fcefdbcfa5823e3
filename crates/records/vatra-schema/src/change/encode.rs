//! CBOR encoder for changes.

use vatra_protocol::control::{EncodeResult, KEY_TYPE, Writer};

use super::keys::*;
use super::{Create, Edit, IdSeed, Initiator, Op, SectionId, Value};

pub(super) fn encode_create(
    e: &mut Writer<'_>,
    create: &Create,
    token_name: Option<&str>,
) -> EncodeResult {
    e.map(5 + count(&[token_name.is_some(), create.initiator.is_automatic()]))?
        .u64(KEY_TYPE)?
        .u64(TYPE_CREATE)?;
    e.u64(KEY_KIND)?.u8(create.kind as u8)?;
    e.u64(KEY_WRITERS)?.array(create.writers.len() as u64)?;
    for writer in &create.writers {
        e.str(writer.as_str())?;
    }

    match &create.id_seed {
        IdSeed::Nonce(nonce) => e.u64(KEY_NONCE)?.bytes(nonce)?,
        IdSeed::External(text) => e.u64(KEY_EXTERNAL)?.str(text)?,
    };

    encode_ops(e, &create.ops)?;
    encode_token_name(e, token_name)?;
    encode_initiator(e, create.initiator)
}

pub(super) fn encode_edit(
    e: &mut Writer<'_>,
    edit: &Edit,
    token_name: Option<&str>,
) -> EncodeResult {
    let section = match &edit.section {
        SectionId::Core => None,
        SectionId::Response(member) => Some(member.as_str()),
        // A member code has no lower-case letters.
        SectionId::Unknown => Some("unknown"),
    };

    let stamp = STAMPS.iter().find(|(_, label)| Some(*label) == edit.stamp);
    let series = stamp.map_or(edit.seen.series, |(code, _)| *code);

    let has_series = series != 0;
    let has_seen = !edit.seen.actors.is_empty();
    let optional = count(&[
        section.is_some(),
        token_name.is_some(),
        edit.initiator.is_automatic(),
        has_series,
        has_seen,
    ]);
    e.map(4 + optional)?.u64(KEY_TYPE)?.u64(TYPE_EDIT)?;
    e.u64(KEY_RECORD)?.bytes(&edit.record.0)?;
    if let Some(name) = section {
        e.u64(KEY_SECTION)?.str(name)?;
    }

    e.u64(KEY_DEPS)?.array(edit.deps.len() as u64)?;
    for dep in &edit.deps {
        e.bytes(&dep.0)?;
    }

    encode_ops(e, &edit.ops)?;
    encode_token_name(e, token_name)?;
    encode_initiator(e, edit.initiator)?;
    if has_series {
        e.u64(KEY_SERIES)?.u64(series)?;
    }

    if has_seen {
        e.u64(KEY_SEEN)?.map(edit.seen.actors.len() as u64)?;
        for (actor, depth) in &edit.seen.actors {
            e.u64(actor.0)?.u32(*depth)?;
        }
    }
    Ok(())
}

/// Counts the optional keys that are present.
fn count(is_present: &[bool]) -> u64 {
    is_present.iter().copied().map(u64::from).sum()
}

fn encode_initiator(e: &mut Writer<'_>, initiator: Initiator) -> EncodeResult {
    if initiator.is_automatic() {
        e.u64(KEY_INITIATOR)?.u8(initiator as u8)?;
    }
    Ok(())
}

fn encode_token_name(e: &mut Writer<'_>, token_name: Option<&str>) -> EncodeResult {
    if let Some(name) = token_name {
        e.u64(KEY_TOKEN_NAME)?.str(name)?;
    }
    Ok(())
}

fn encode_ops(e: &mut Writer<'_>, ops: &[Op]) -> EncodeResult {
    e.u64(KEY_OPS)?.array(ops.len() as u64)?;
    for op in ops {
        match op {
            Op::Set { field, value } => {
                e.array(3)?.u64(OP_SET)?.str(field)?;
                encode_value(e, value)?;
            }
            Op::Add { set, key, value } => {
                e.array(4)?.u64(OP_ADD)?.str(set)?.str(key)?;
                encode_value(e, value)?;
            }
            Op::Remove { set, key } => {
                e.array(3)?.u64(OP_REMOVE)?.str(set)?.str(key)?;
            }
            Op::Unknown { code } => {
                e.array(1)?.u64(*code)?;
            }
        }
    }

    Ok(())
}

fn encode_value(e: &mut Writer<'_>, value: &Value) -> EncodeResult {
    match value {
        Value::Null => e.null()?,
        Value::Bool(flag) => e.bool(*flag)?,
        Value::Int(number) => e.i64(*number)?,
        Value::Text(text) => e.str(text)?,
        Value::Unknown => e.undefined()?,
    };
    Ok(())
}
