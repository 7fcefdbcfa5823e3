//! Automerge backend: stores the concurrent values of a section's fields as multi-value registers.
//!
//! This is the only module that uses Automerge. These invariants keep it safe and deterministic:
//!
//! - Documents contain only scalars, under flat keys at the root.
//! - Each change is its own actor, with sequence number 1 and time 0, so it has identical bytes on every replica.
//! - Each change depends on exactly its declared dependencies. If the document contains other changes, the change is
//!   built on an Automerge fork.

use automerge::transaction::{CommitOptions, Transactable, Transaction};
use automerge::{ActorId, Automerge, AutomergeError, ChangeHash, ObjId, ROOT, ReadDoc, ScalarValue, Value as AmValue};
use vatra_model::change::Value;
use vatra_model::{ChangeId, RecordId, SectionId};

use crate::effect::FieldKey;

/// Actor of the genesis change of every section.
const GENESIS_ACTOR: &[u8; 16] = b"vatra genesis v1";
/// Keys written by the genesis change. No schema field starts with a slash.
const GENESIS_RECORD: &str = "/record";
const GENESIS_SECTION: &str = "/section";

/// Hash of the Automerge change derived from a typed change. Identical on all replicas of the same version.
pub(crate) type DerivedHash = [u8; 32];

/// One operation of a derived change.
pub(crate) enum Write<'a> {
    /// Assigns a value to a key.
    Put(FieldKey<'a>, &'a Value),
    /// Deletes the values of a key that the change has observed.
    Delete(FieldKey<'a>),
}

/// One of the concurrent values of a key, with the change that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnedCell {
    pub(crate) key: String,
    pub(crate) value: Value,
    pub(crate) writer: ChangeId,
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
    genesis: DerivedHash,
}

impl Document {
    /// Creates the initial document of a section, which depends only on the two ids.
    pub(crate) fn genesis(record: RecordId, section: SectionId) -> Document {
        let mut automerge = Automerge::new().with_actor(ActorId::from(GENESIS_ACTOR.as_slice()));
        let mut tx = automerge.transaction();
        let put = tx
            .put(ROOT, GENESIS_RECORD, record.to_string())
            .and_then(|()| tx.put(ROOT, GENESIS_SECTION, section.to_string()));
        put.expect("putting strings at the root of an empty document cannot fail");
        let (hash, _) = tx.commit_with(at_time_zero());
        let genesis = hash.expect("the change is not empty").0;
        Document { automerge, genesis }
    }

    /// Builds and applies the Automerge change for `id`, on top of the changes `deps`. Returns its hash.
    pub(crate) fn derive(
        &mut self,
        id: ChangeId,
        deps: &[DerivedHash],
        writes: &[Write<'_>],
    ) -> Result<DerivedHash, DocumentError> {
        let deps: Vec<ChangeHash> = match deps {
            [] => vec![ChangeHash(self.genesis)],
            deps => deps.iter().copied().map(ChangeHash).collect(),
        };
        let actor = ActorId::from(id.0.as_slice());
        let is_tip = {
            let mut sorted = deps.clone();
            sorted.sort_unstable();
            sorted == self.automerge.get_heads()
        };
        if is_tip {
            self.automerge.set_actor(actor);
            return commit(&mut self.automerge, writes);
        }
        // Build the change on a snapshot at `deps`, so that it does not overwrite concurrent values and its hash
        // does not depend on the order of arrival.
        let mut fork = self.automerge.fork_at(&deps)?;
        fork.set_actor(actor);
        let hash = commit(&mut fork, writes)?;
        let change = fork.get_change_by_hash(&ChangeHash(hash)).ok_or(DocumentError)?;
        self.automerge.apply_changes([change])?;
        Ok(hash)
    }

    /// Returns all current values, with the concurrent values of each key adjacent.
    ///
    /// A derived document contains only scalars at its root. Any other content is skipped.
    pub(crate) fn cells(&self) -> Vec<OwnedCell> {
        let mut cells = Vec::new();
        let mut push = |key: &str, value: &AmValue<'_>, id: &ObjId| {
            if let (Some(value), Some(writer)) = (read_value(value), writer(id)) {
                cells.push(OwnedCell { key: key.to_owned(), value, writer });
            }
        };
        for item in self.automerge.map_range(ROOT, ..) {
            if item.key.starts_with('/') {
                continue;
            }
            if item.conflict {
                for (value, id) in self.automerge.get_all(ROOT, item.key.as_ref()).unwrap_or_default() {
                    push(&item.key, &value, &id);
                }
            } else {
                let id = item.id();
                push(&item.key, &AmValue::from(item.value), &id);
            }
        }
        cells
    }

    /// Returns the keys and values written by the change with this hash. The value is `None` for a deletion.
    pub(crate) fn writes_of(&self, hash: &DerivedHash) -> Option<Vec<(String, Option<Value>)>> {
        let change = self.automerge.get_change_by_hash(&ChangeHash(*hash))?.decode();
        let writes = change.operations.into_iter().filter_map(|op| {
            let automerge::legacy::Key::Map(key) = &op.key else { return None };
            let value = op.primitive_value().and_then(|scalar| scalar_value(&scalar));
            Some((key.to_string(), value))
        });
        Some(writes.collect())
    }

    /// Returns the hash of the genesis change.
    pub(crate) fn genesis_hash(&self) -> DerivedHash {
        self.genesis
    }

    /// Serialises the document for local storage. Equal replicas may produce different bytes, so never compare them.
    pub(crate) fn save(&self) -> Vec<u8> {
        self.automerge.save_nocompress()
    }

    /// Loads a document that [`Document::save`] produced on this node.
    ///
    /// Never pass bytes from another node: crafted input can make Automerge panic, hang or exhaust memory.
    pub(crate) fn load(genesis: DerivedHash, bytes: &[u8]) -> Result<Document, DocumentError> {
        Ok(Document { automerge: Automerge::load_unverified_heads(bytes)?, genesis })
    }
}

fn at_time_zero() -> CommitOptions {
    CommitOptions::default().with_time(0)
}

fn commit(automerge: &mut Automerge, writes: &[Write<'_>]) -> Result<DerivedHash, DocumentError> {
    let mut tx = automerge.transaction();
    for write in writes {
        perform(&mut tx, write)?;
    }
    if tx.pending_ops() > 0 {
        let (hash, _) = tx.commit_with(at_time_zero());
        return hash.map(|hash| hash.0).ok_or(DocumentError);
    }
    // Commit an empty change, because later changes may depend on one that has no effect.
    tx.rollback();
    Ok(automerge.empty_commit(at_time_zero()).0)
}

fn perform(tx: &mut Transaction<'_>, write: &Write<'_>) -> Result<(), AutomergeError> {
    match write {
        Write::Delete(field) => tx.delete(ROOT, field.to_key()),
        Write::Put(field, value) => {
            let key = field.to_key();
            let new = to_scalar(value);
            // Automerge discards a put that repeats the current value, which would lose the author's reassertion of it
            // against concurrent changes. Deleting first forces the put to be recorded.
            let repeats = match tx.get(ROOT, key.as_str())? {
                Some((AmValue::Scalar(old), _)) => *old == new,
                Some(_) | None => false,
            };
            if repeats {
                tx.delete(ROOT, key.as_str())?;
            }
            tx.put(ROOT, key, new)
        }
    }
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
    match value {
        AmValue::Scalar(scalar) => scalar_value(scalar),
        AmValue::Object(_) => None,
    }
}

fn scalar_value(scalar: &ScalarValue) -> Option<Value> {
    match scalar {
        ScalarValue::Null => Some(Value::Null),
        ScalarValue::Boolean(flag) => Some(Value::Bool(*flag)),
        ScalarValue::Int(number) => Some(Value::Int(*number)),
        ScalarValue::Str(text) => Some(Value::Text(text.to_string())),
        _ => None,
    }
}

/// Returns the id of the change that wrote a value, which is its Automerge actor.
fn writer(id: &ObjId) -> Option<ChangeId> {
    match id {
        ObjId::Id(_, actor, _) => ChangeId::from_slice(actor.to_bytes()),
        ObjId::Root => None,
    }
}
