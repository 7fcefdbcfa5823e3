//! What records must remember about other systems: the identities of imported items and of exported elements.
//!
//! Some of these rules depend on a foreign format. The record layer asks for them through [`ForeignFormats`], which
//! `vatra-formats` implements.

pub mod inventory;

use std::collections::BTreeSet;
use std::fmt::Debug;

use uuid::Builder;
pub use uuid::Uuid;
use vatra_protocol::{Audience, MemberCode, RecordId, Sha256};

use crate::alert_elements::Indicator;
use crate::change::{Create, IdSeed, Op, RecordKind, record_id};
use crate::view::AlertView;

/// Number of leading bytes of a record ID that prefix the UUIDs of the record's objects. A node uses the prefix to look
/// up the record of a UUID.
pub const RECORD_PREFIX_BYTES: usize = 6;

/// The rules of foreign formats that affect what is stored.
///
/// Their results are written to the log and the store, so all nodes must use the same implementation.
pub trait ForeignFormats: Debug + Sync {
    /// Returns the IDs of all imported items that make up `alert`, which must include the indicators of its parts.
    fn items_of(&self, alert: &AlertView) -> BTreeSet<String>;

    /// Rewrites the create operations of a partial import, so that they keep the texts of `alert` that they omit.
    fn merge_partial(&self, ops: &mut Vec<Op>, alert: &AlertView);

    /// Returns the identity of an indicator in exports. Indicators with the same identity are exported as one element.
    fn indicator_key(&self, indicator: &Indicator) -> String;

    /// Returns the tag under which the value `word` of `field` is exported, if it has one.
    fn tag(&self, field: &str, word: &str) -> Option<String>;
}

/// The rules for records that are neither imported nor exported, as in examples and tests.
#[derive(Clone, Copy, Debug)]
pub struct NoFormats;

impl ForeignFormats for NoFormats {
    fn items_of(&self, alert: &AlertView) -> BTreeSet<String> {
        BTreeSet::from_iter(alert.external_id.clone())
    }

    fn merge_partial(&self, _: &mut Vec<Op>, _: &AlertView) {}

    fn indicator_key(&self, indicator: &Indicator) -> String {
        let text = indicator.value.as_ref().or(indicator.pattern.as_ref());
        text.cloned().unwrap_or_default()
    }

    fn tag(&self, _: &str, _: &str) -> Option<String> {
        None
    }
}

/// Returns the ID of the alert that `owner` creates for an item. `writers` must be sorted.
#[must_use]
pub fn alert_id(
    owner: MemberCode,
    external_id: &str,
    writers: Vec<MemberCode>,
    audience: Option<Audience>,
) -> RecordId {
    let id_seed = IdSeed::External(external_id.to_owned());
    let create = Create {
        kind: RecordKind::Alert,
        writers,
        initiator: id_seed.initiator(),
        id_seed,
        ops: Vec::new(),
        audience,
    };
    record_id(owner, &create)
}

/// Returns the ID of the tombstone that marks `item` as erased. No record has it, because every record has a writer.
#[must_use]
pub fn erasure_mark(owner: MemberCode, item: &str, audience: Option<Audience>) -> RecordId {
    alert_id(owner, item, Vec::new(), audience)
}

/// Derives a UUID from the parts of `name`, and replaces its start with that of `record`.
#[must_use]
pub fn prefixed_uuid(record: RecordId, name: &[&[u8]]) -> Uuid {
    let mut bytes = named_uuid(name).into_bytes();
    bytes[..RECORD_PREFIX_BYTES].copy_from_slice(&record.0[..RECORD_PREFIX_BYTES]);
    Uuid::from_bytes(bytes)
}

/// Derives a UUID from the parts of `name` with SHA-256.
///
/// The result is formatted as version 4, the only version that all consumers accept and preserve.
pub fn named_uuid(name: &[&[u8]]) -> Uuid {
    let hash = name
        .iter()
        .fold(Sha256::new_with_prefix("vatra uuid v1"), |hash, part| {
            hash.chain_update([0]).chain_update(part)
        })
        .finalize();
    Builder::from_random_bytes(std::array::from_fn(|index| hash[index])).into_uuid()
}
