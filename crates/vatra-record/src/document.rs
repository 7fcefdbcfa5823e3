//! Automerge backend: stores the concurrent values of a section's fields.
//!
//! This is the only module that uses Automerge. A document contains only scalars at its root, one for each current
//! value, under the key of the field and the index of the change that wrote it. The causal graph decides which values
//! a change replaces. The document's own history is therefore not needed, and is discarded regularly.

use automerge::transaction::{CommitOptions, Transactable};
use automerge::{ActorId, Automerge, AutomergeError, ROOT, ReadDoc, ScalarValue, Value as AmValue};
use vatra_model::change::Value;

use crate::effect::FieldKey;

/// Actor of all Automerge changes. Documents are never merged, so one is enough.
const ACTOR: &[u8] = b"vatra";
/// Separates the key of a field from the index of its writer.
const SEPARATOR: char = '@';
/// Cost of loading one Automerge change, expressed in bytes of content.
const COMMIT_COST_BYTES: usize = 4096;
/// Amount of history in bytes below which a document is never compacted.
const GARBAGE_BYTES_MIN: usize = 32 * 1024;

/// The address of one value: its field, and the index in the causal graph of the change that wrote it.
pub(crate) type Slot<'a> = (FieldKey<'a>, usize);

/// One of the concurrent values of a key, with the change that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnedCell {
    pub(crate) key: String,
    pub(crate) value: Value,
    /// Index of the change in the causal graph.
    pub(crate) writer: usize,
}

/// Automerge failed to apply a change or load a document. The caller discards the work in progress.
#[derive(Debug)]
pub(crate) struct DocumentError;

impl From<AutomergeError> for DocumentError {
    fn from(_: AutomergeError) -> Self {
        DocumentError
    }
}

/// The Automerge document of one section.
#[derive(Clone)]
pub(crate) struct Document {
    automerge: Automerge,
    /// Approximate size in bytes of the history that compaction would discard.
    pub(crate) garbage_bytes: usize,
}

impl Document {
    /// Creates an empty document.
    pub(crate) fn new() -> Document {
        Document {
            automerge: Automerge::new().with_actor(ActorId::from(ACTOR)),
            garbage_bytes: 0,
        }
    }

    /// Returns a copy with the values in `deleted` removed and those in `added` stored.
    ///
    /// `freed_bytes` is the size of the deleted values, and `live_bytes` the size of the content before the update.
    pub(crate) fn updated(
        &self,
        deleted: &[Slot<'_>],
        added: &[(Slot<'_>, &Value)],
        freed_bytes: usize,
        live_bytes: usize,
    ) -> Result<Document, DocumentError> {
        let garbage_bytes = self
            .garbage_bytes
            .saturating_add(freed_bytes + COMMIT_COST_BYTES);

        // Compaction copies the content, so waiting for as much garbage keeps its amortised cost constant.
        let mut copy = if garbage_bytes > live_bytes.max(GARBAGE_BYTES_MIN) {
            self.compacted()?
        } else {
            Document {
                automerge: self.automerge.clone(),
                garbage_bytes,
            }
        };
        let mut tx = copy.automerge.transaction();
        for slot in deleted {
            tx.delete(ROOT, to_key(*slot))?;
        }

        for (slot, value) in added {
            tx.put(ROOT, to_key(*slot), to_scalar(value))?;
        }

        tx.commit_with(at_time_zero());
        Ok(copy)
    }

    /// Returns a document with the same content and no history.
    fn compacted(&self) -> Result<Document, DocumentError> {
        let mut fresh = Document::new();
        let mut tx = fresh.automerge.transaction();
        for cell in self.cells() {
            tx.put(
                ROOT,
                to_key((FieldKey::from_key(&cell.key), cell.writer)),
                to_scalar(&cell.value),
            )?;
        }

        tx.commit_with(at_time_zero());
        Ok(fresh)
    }

    /// Returns all current values. Content that this module did not write is skipped.
    pub(crate) fn cells(&self) -> Vec<OwnedCell> {
        let items = self.automerge.map_range(ROOT, ..);
        let cells = items.filter_map(|item| {
            let (key, writer) = item.key.rsplit_once(SEPARATOR)?;
            let key = key.to_owned();
            let writer = writer.parse().ok()?;
            Some(OwnedCell {
                key,
                writer,
                value: read_value(&AmValue::from(item.value))?,
            })
        });
        cells.collect()
    }

    /// Serialises the document for local storage. Equal replicas may produce different bytes, so never compare them.
    pub(crate) fn save(&self) -> Vec<u8> {
        self.automerge.save_nocompress()
    }

    /// Loads a document that [`Document::save`] produced on this node.
    ///
    /// Never pass bytes from another node: crafted input can make Automerge panic, hang or exhaust memory.
    pub(crate) fn load(bytes: &[u8], garbage_bytes: usize) -> Result<Document, DocumentError> {
        let automerge = Automerge::load_unverified_heads(bytes)?.with_actor(ActorId::from(ACTOR));
        Ok(Document {
            automerge,
            garbage_bytes,
        })
    }
}

fn at_time_zero() -> CommitOptions {
    CommitOptions::default().with_time(0)
}

fn to_key(slot: Slot<'_>) -> String {
    let (field, writer) = slot;
    format!("{}{SEPARATOR}{writer}", field.to_key())
}

fn to_scalar(value: &Value) -> ScalarValue {
    match value {
        Value::Null => ScalarValue::Null,
        Value::Bool(flag) => ScalarValue::Boolean(*flag),
        Value::Int(number) => ScalarValue::Int(*number),
        Value::Text(text) => ScalarValue::Str(text.as_str().into()),
    }
}

fn read_value(value: &AmValue<'_>) -> Option<Value> {
    let AmValue::Scalar(scalar) = value else {
        return None;
    };
    match scalar.as_ref() {
        ScalarValue::Null => Some(Value::Null),
        ScalarValue::Boolean(flag) => Some(Value::Bool(*flag)),
        ScalarValue::Int(number) => Some(Value::Int(*number)),
        ScalarValue::Str(text) => Some(Value::Text(text.to_string())),
        _ => None,
    }
}
