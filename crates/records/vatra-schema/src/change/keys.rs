//! CBOR map keys and type codes of changes and operations. See `docs/reference/protocol.md`, section 3.
//!
//! They share their number ranges with the keys and types in [`vatra_protocol::control`].

use crate::enums::Tlp;

pub(super) const TYPE_CREATE: u64 = 1;
pub(super) const TYPE_EDIT: u64 = 2;
pub(super) const TYPE_TOMBSTONE: u64 = 6;
pub(super) const TYPE_WITHDRAWAL: u64 = 7;
/// The greatest type that this version knows.
pub(super) const TYPE_MAX: u64 = TYPE_WITHDRAWAL;

pub(super) const KEY_KIND: u64 = 1;
pub(super) const KEY_WRITERS: u64 = 2;
pub(super) const KEY_NONCE: u64 = 3;
pub(super) const KEY_EXTERNAL: u64 = 4;
pub(super) const KEY_OPS: u64 = 5;
pub(super) const KEY_RECORD: u64 = 6;
pub(super) const KEY_SECTION: u64 = 7;
pub(super) const KEY_DEPS: u64 = 8;
pub(super) const KEY_TOKEN_NAME: u64 = 15;
pub(super) const KEY_INITIATOR: u64 = 23;
pub(super) const KEY_SERIES: u64 = 24;
pub(super) const KEY_SEEN: u64 = 25;
pub(super) const KEY_STATUS: u64 = 27;
pub(super) const KEY_ERASED: u64 = 28;
pub(super) const KEY_RESIDUE: u64 = 29;

/// The values of [`KEY_SERIES`] that are the stamp of a response. Responses have no other use for that key, and versions
/// before 0.3.0 would report a new key as content that they cannot read.
pub(super) const STAMPS: [(u64, Tlp); 4] = [
    (1, Tlp::Green),
    (2, Tlp::Amber),
    (3, Tlp::AmberStrict),
    (4, Tlp::Red),
];

pub(super) const OP_SET: u64 = 1;
pub(super) const OP_ADD: u64 = 2;
pub(super) const OP_REMOVE: u64 = 3;
