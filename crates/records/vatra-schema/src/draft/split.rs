//! Division of a create or an edit of an alert that exceeds the size of one change (docs/design/merging.md).
//!
//! The first change has what a desk needs in order to act. The others follow it, and translations that no page shows come
//! last, so that they can travel in a lower class. A change has no ID before it is signed, so the changes of one request
//! cannot depend on each other, and can arrive in any order.

use vatra_protocol::FieldError;
use vatra_protocol::ids::MemberCode;
use vatra_protocol::limits::SECTION_BYTES_MAX;

use crate::ErrorCode;
use crate::alert_text::is_english;
use crate::change::{
    Create, Edit, HANDLING, IdSeed, Initiator, Op, SectionId, Seen, TLP, Value, record_id,
};
use crate::check::CheckResult;
use crate::draft::SOURCE_STATES;
use crate::draft::ops::{CHANGE_OPS_BYTES, OPS_MAX, check_fit, op_bytes};

const TRANSLATIONS: &str = "translations";

/// The order in which operations claim room in the first change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The short fields that identify and rate an alert. They always fit.
    Rating,
    /// Nodes recognise a readdressed copy or a desk note by the link in its create.
    Link,
    Instruction,
    Body,
    /// Pages, lists and mail show it instead of the original.
    EnglishTranslation,
    Place,
    Detail,
    Indicator,
    OtherTranslation,
}

impl Rank {
    fn of(op: &Op) -> Rank {
        match op {
            Op::Set { field, .. } if field == "instruction" => Rank::Instruction,
            Op::Set { field, .. } if field == "body" => Rank::Body,
            Op::Set { .. } | Op::Unknown { .. } => Rank::Rating,
            Op::Add { set, key, .. } | Op::Remove { set, key } => match set.as_str() {
                "sectors" | "actions" | "parts" | HANDLING | SOURCE_STATES => Rank::Rating,
                "supersedes" | "related" => Rank::Link,
                "countries" | "areas" => Rank::Place,
                "indicators" => Rank::Indicator,
                TRANSLATIONS if is_english(key) => Rank::EnglishTranslation,
                TRANSLATIONS => Rank::OtherTranslation,
                _ => Rank::Detail,
            },
        }
    }
}

/// The operations of one change, while it is filled.
#[derive(Clone)]
struct Batch {
    ops: Vec<Op>,
    bytes: usize,
}

impl Create {
    /// Moves what does not fit in one change into continuations, and returns them. They must be written in this order.
    ///
    /// A continuation is an edit without dependencies, so it waits for the create but is concurrent with every edit whose
    /// author lacked it. It is automatic, so that it neither disputes an ending nor conflicts with a person's value.
    pub fn split_off_continuations(&mut self, owner: MemberCode) -> Vec<Edit> {
        if fits_one_change(&self.ops) {
            return Vec::new();
        }

        let mut batches = split_edits(std::mem::take(&mut self.ops));
        self.ops = batches.remove(0);

        // Later versions of an item are compared with what its source has written.
        let initiator = match self.id_seed {
            IdSeed::External(_) => Initiator::Import,
            IdSeed::Nonce(_) => Initiator::System,
        };
        let record = record_id(owner, self);
        let continuation = |ops| Edit {
            record,
            section: SectionId::Core,
            deps: Vec::new(),
            seen: Seen::default(),
            stamp: None,
            ops,
            initiator,
            audience: self.audience.clone(),
        };
        batches.into_iter().map(continuation).collect()
    }
}

impl Edit {
    /// Returns whether the edit has the form of a [continuation](Create::split_off_continuations). It is one only if the
    /// owner of the record has signed it, because a co-writer's first edit has no dependencies either.
    #[must_use]
    pub fn is_continuation(&self) -> bool {
        self.section == SectionId::Core && self.deps.is_empty() && self.initiator.is_automatic()
    }

    /// Returns whether the edit has no content other than translations that no page shows.
    #[must_use]
    pub fn can_wait(&self) -> bool {
        let mut content = self.ops.iter().filter(|op| !is_repeated(op)).peekable();
        self.section == SectionId::Core && content.peek().is_some() && content.all(can_wait)
    }
}

/// Returns whether `ops` fit in one change, together with what the node adds to it.
#[must_use]
pub fn fits_one_change(ops: &[Op]) -> bool {
    check_fit(ops).is_ok()
}

/// Splits operations into changes that leave room for the source state and the wall-clock time.
///
/// Operations on one key keep their order. Each change repeats the label and the restrictions that the operations assign.
#[must_use]
pub fn split_edits(ops: Vec<Op>) -> Vec<Vec<Op>> {
    if ops.is_empty() {
        return Vec::new();
    }
    if fits_one_change(&ops) {
        return vec![ops];
    }

    let (repeated, mut content): (Vec<Op>, Vec<Op>) = ops.into_iter().partition(is_repeated);
    let blank = Batch {
        bytes: repeated.iter().map(op_bytes).sum(),
        ops: repeated,
    };

    content.sort_by_key(Rank::of);
    let waiting = content.split_off(content.partition_point(|op| !can_wait(op)));

    let mut edits = pack(content, &blank);
    edits.extend(pack(waiting, &blank));
    if edits.is_empty() {
        edits.push(blank.ops);
    }
    edits
}

/// Adds each operation to the first batch that has room for it. A new batch starts as `blank`.
fn pack(ops: Vec<Op>, blank: &Batch) -> Vec<Vec<Op>> {
    let mut batches: Vec<Batch> = Vec::new();
    for op in ops {
        let size = op_bytes(&op);
        let has_room =
            |batch: &Batch| batch.ops.len() < OPS_MAX && batch.bytes + size <= CHANGE_OPS_BYTES;
        let index = batches.iter().position(has_room).unwrap_or_else(|| {
            batches.push(blank.clone());
            batches.len() - 1
        });

        batches[index].bytes += size;
        batches[index].ops.push(op);
    }

    batches.into_iter().map(|batch| batch.ops).collect()
}

/// Returns whether `op` concerns a translation that no page shows.
pub(super) fn can_wait(op: &Op) -> bool {
    Rank::of(op) == Rank::OtherTranslation
}

/// Returns whether every change of a request needs `op`. Content must not be shown without its label and restrictions, and
/// the source state orders concurrent imports.
fn is_repeated(op: &Op) -> bool {
    match op {
        Op::Set { field, .. } => field == TLP,
        Op::Add { set, .. } => set == HANDLING || set == SOURCE_STATES,
        Op::Remove { .. } | Op::Unknown { .. } => false,
    }
}

/// Checks that each value fits in one change, because a value cannot be divided.
pub(super) fn check_values(ops: &[Op]) -> CheckResult {
    let Some(op) = ops.iter().find(|op| op_bytes(op) > CHANGE_OPS_BYTES) else {
        return Ok(());
    };

    let (field, subject) = match op {
        Op::Set { field, .. } => (field.clone(), "has".to_owned()),
        Op::Add { set, key, .. } if set == TRANSLATIONS => {
            (format!("{set}.{key}"), "has".to_owned())
        }
        Op::Add { set, key, .. } | Op::Remove { set, key } => {
            (set.clone(), format!("has an element {key:?} of"))
        }
        Op::Unknown { .. } => (String::new(), "has".to_owned()),
    };
    let problem = format!(
        "{subject} {} bytes when encoded, but the maximum per change is {CHANGE_OPS_BYTES}",
        op_bytes(op)
    );
    let error = FieldError::new(field, problem, "shorten it, or attach it as a file");
    Err(error.with_code(ErrorCode::TooLong))
}

/// Checks that the create of an alert is within the limit of a section. Nodes apply that limit only to each change and its
/// dependencies, so they would not notice the sum of the continuations.
pub(super) fn check_total(ops: &[Op]) -> CheckResult {
    let value_bytes = |value: &Value| match value {
        Value::Text(text) => text.len(),
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Unknown => 8,
    };
    let content_bytes = |op: &Op| match op {
        Op::Set { field, value } => field.len() + value_bytes(value),
        Op::Add { set, key, value } => set.len() + key.len() + value_bytes(value),
        Op::Remove { .. } | Op::Unknown { .. } => 0,
    };

    let bytes: usize = ops.iter().map(content_bytes).sum();
    if bytes <= SECTION_BYTES_MAX {
        return Ok(());
    }

    let problem =
        format!("has {bytes} bytes in total, but the maximum of an alert is {SECTION_BYTES_MAX}");
    let remedy = "shorten its texts, translations or areas, or attach a file";
    Err(FieldError::new("", problem, remedy).with_code(ErrorCode::TooLong))
}
