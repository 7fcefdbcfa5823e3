//! Distribution of a large alert's indicators between its core section and its parts.
//!
//! Changes have a size limit so that an urgent change is never delayed for long by another. The core of a large alert
//! therefore contains only the first indicators and the total count, and the rest are stored in parts
//! ([`crate::part`]). Clients do not see this split: drafts and patches list indicators, and this module assigns them
//! to records.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::FieldError;
use vatra_protocol::audience::Audience;
use vatra_protocol::ids::{MemberCode, RecordId};
use vatra_protocol::limits::{CHANGE_DEPS_MAX, SECTION_BYTES_MAX, SECTION_HISTORY_MAX};

use crate::alert_elements::{Indicator, Keyed, write_element};
use crate::change::{
    Change, Create, Edit, Initiator, Op, RecordKind, SectionId, Seen, TLP, Value, record_id,
};
use crate::check;
use crate::draft::SetPatch;
use crate::draft::ops::{CHANGE_OPS_BYTES, OPS_MAX, Ops, op_bytes, split_batches};
use crate::draft::split::{can_wait, check_total, check_values, fits_one_change};
use crate::enums::Tlp;
use crate::fields::{INDICATORS_FIRST, INDICATORS_MAX, INDICATORS_TOTAL_MAX, PARTS_MAX};
use crate::part::{PartName, PartRef};
use crate::urgent::assigned;
use crate::view::{AlertView, Conflicts, PartView};

/// Name of the indicator set, in both the core of an alert and its parts.
const INDICATORS: &str = "indicators";
/// Name of the set through which an alert references its parts. Maps a member code to the indicator count of each of
/// its parts.
const PARTS: &str = "parts";
/// Name of the set in which an alert records the versions received from its source.
pub const SOURCE_STATES: &str = "source_states";
/// Bytes reserved in the core of a new alert for the references to its parts.
const PARTS_BYTES: usize = 8 * PARTS_MAX;
/// Length of history that a part keeps free for what the node adds to its edits.
const PART_HISTORY_RESERVE: usize = 4096;

/// The creates that make up a new alert. All must be written, starting with the alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertCreates {
    /// Create of the alert itself. It may need [continuations](Create::split_off_continuations).
    pub alert: Create,
    /// Creates of its parts. Empty for most alerts.
    pub parts: Vec<Create>,
}

/// The changes that implement an alert patch. If both lists are empty, nothing needs to be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlertChanges {
    /// Operations for successive edits of the core section, all with the same dependencies.
    ///
    /// Only a large patch needs more than one edit: see [`split_edits`](crate::draft::split_edits).
    pub core: Vec<Vec<Op>>,
    /// Creates and edits of parts.
    pub parts: Vec<Change>,
}

/// Where a patch stores the indicators that it adds or modifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// In the core while the alert has no parts and the core has room, and otherwise in parts.
    CoreFirst,
    /// In parts. Unlike the core, a part can be replaced when its history is full.
    Parts,
}

/// A locally stored part of an alert, with its usage of the section limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPart {
    /// Current view of the part.
    pub view: PartView,
    /// Size of the part's content in bytes, as counted towards [`SECTION_BYTES_MAX`].
    pub bytes: usize,
    /// Length of the part's history, as counted towards [`SECTION_HISTORY_MAX`].
    pub history: usize,
    /// The lowest label under which the core has listed the part. A node that is behind may still show it under that label.
    pub listed_under: Tlp,
}

impl StoredPart {
    /// Describes a part that has been created but never edited.
    #[must_use]
    pub fn unedited(view: PartView, listed_under: Tlp) -> StoredPart {
        let bytes = view
            .indicators
            .iter()
            .map(|indicator| op_bytes(&add_op(indicator)))
            .sum();
        StoredPart {
            history: 1 + view.indicators.len(),
            view,
            bytes,
            listed_under,
        }
    }
}

/// Moves the indicators that do not fit in an alert's create into parts.
pub(super) fn split_create(
    owner: MemberCode,
    mut alert: Create,
) -> Result<AlertCreates, FieldError> {
    if fits_one_change(&alert.ops) {
        return Ok(AlertCreates {
            alert,
            parts: Vec::new(),
        });
    }

    let ops = std::mem::take(&mut alert.ops);
    let (mut indicators, others): (Vec<Op>, Vec<Op>) = ops
        .into_iter()
        .partition(|op| matches!(op, Op::Add { set, .. } if set == INDICATORS));
    check_values(&others)?;

    // Record the source state in the parts too, so that a later import can be compared against the whole alert.
    let source_state = others
        .iter()
        .find(|op| matches!(op, Op::Add { set, .. } if set == SOURCE_STATES))
        .cloned();

    // Translations that follow in continuations take no room from the first indicators.
    let has_continuations = !fits_one_change(&others);
    let beside = others
        .iter()
        .filter(|op| !(has_continuations && can_wait(op)));
    let mut bytes = PARTS_BYTES + beside.clone().map(op_bytes).sum::<usize>();
    let capacity = OPS_MAX
        .saturating_sub(beside.count() + 1)
        .min(INDICATORS_FIRST);
    let fits = |op: &&Op| {
        bytes += op_bytes(op);
        bytes <= CHANGE_OPS_BYTES
    };
    let first = indicators.iter().take(capacity).take_while(fits).count();
    let rest = indicators.split_off(first);
    alert.ops = others;
    alert.ops.extend(indicators);

    let record = record_id(owner, &alert);
    let mut counts = Vec::new();
    let mut parts = new_parts(
        &alert.writers,
        alert.audience.as_ref(),
        record,
        &mut counts,
        rest,
    )?;
    for part in &mut parts {
        part.ops.extend(source_state.clone());
        part.initiator = alert.initiator;
    }

    if !parts.is_empty() {
        alert.ops.push(part_counts_op(owner, &counts));
    }
    check_total(&alert.ops)?;
    Ok(AlertCreates { alert, parts })
}

/// Builds the creates of new parts for `indicators`.
///
/// `counts` holds the indicator count of each existing part of the same owner. The new counts are appended to it.
fn new_parts(
    writers: &[MemberCode],
    audience: Option<&Audience>,
    alert: RecordId,
    counts: &mut Vec<Option<u32>>,
    indicators: Vec<Op>,
) -> Result<Vec<Create>, FieldError> {
    let mut parts = Vec::new();
    for ops in split_batches(indicators, INDICATORS_MAX) {
        counts.push(Some(count_of(ops.len())));
        let number = u16::try_from(counts.len())
            .ok()
            .filter(|number| usize::from(*number) <= PARTS_MAX);
        let Some(number) = number else {
            let problem = format!("need more than the maximum of {PARTS_MAX} parts per alert");
            let remedy =
                "publish the remaining indicators in another alert, or attach them as a file";
            return Err(FieldError::new(INDICATORS, problem, remedy));
        };

        let id_seed = PartName {
            alert,
            file: None,
            number,
        }
        .id_seed();
        parts.push(Create {
            kind: RecordKind::Part,
            writers: writers.to_vec(),
            id_seed,
            ops,
            initiator: Initiator::Person,
            audience: audience.cloned(),
        });
    }

    Ok(parts)
}

fn part_counts_op(owner: MemberCode, counts: &[Option<u32>]) -> Op {
    let value = Value::Text(write_element(&counts));
    Op::Add {
        set: PARTS.to_owned(),
        key: owner.to_string(),
        value,
    }
}

fn count_of(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

fn add_op(indicator: &Indicator) -> Op {
    Op::Add {
        set: INDICATORS.to_owned(),
        key: indicator.key(),
        value: Value::Text(write_element(indicator)),
    }
}

/// Working state of the core or of one part while a patch is applied.
struct Shard<'a> {
    /// The part, or `None` for the core.
    part: Option<(PartRef, &'a StoredPart)>,
    indicators: BTreeMap<&'a str, &'a Indicator>,
    ops: Vec<Op>,
    /// Size of the existing content plus the new operations, in bytes.
    bytes: usize,
    /// Whether the part is retired, so that its content no longer counts.
    is_retired: bool,
    /// Whether the patch may store indicators here. It can always remove them.
    is_writable: bool,
}

impl<'a> Shard<'a> {
    fn new(part: Option<(PartRef, &'a StoredPart)>, indicators: &'a [Indicator]) -> Shard<'a> {
        let bytes = match &part {
            Some((_, stored)) => stored.bytes,
            None => indicators
                .iter()
                .map(|indicator| op_bytes(&add_op(indicator)))
                .sum(),
        };

        let indicators = indicators
            .iter()
            .map(|indicator| (indicator.iid.as_str(), indicator))
            .collect();
        Shard {
            part,
            indicators,
            ops: Vec::new(),
            bytes,
            is_retired: false,
            is_writable: true,
        }
    }

    fn push(&mut self, op: Op) {
        self.bytes += op_bytes(&op);
        self.ops.push(op);
    }

    /// Adds or replaces an indicator.
    fn put(&mut self, indicator: &'a Indicator) {
        self.push(add_op(indicator));
        self.indicators.insert(&indicator.iid, indicator);
    }

    fn remove(&mut self, key: &str) {
        if self.indicators.remove(key).is_some() {
            self.push(Op::Remove {
                set: INDICATORS.to_owned(),
                key: key.to_owned(),
            });
        }
    }

    /// Returns whether `more` bytes fit. The core is limited to the size of one change, and a part by the section
    /// limits.
    fn has_capacity(&self, more: usize) -> bool {
        match &self.part {
            None => self.bytes + more <= CHANGE_OPS_BYTES,
            Some((_, stored)) => {
                // Leave room for the source state and the version vector, which the node adds to each edit.
                self.bytes + more + CHANGE_OPS_BYTES <= SECTION_BYTES_MAX
                    && stored.history + self.ops.len() + PART_HISTORY_RESERVE <= SECTION_HISTORY_MAX
            }
        }
    }
}

/// Distributes the indicator changes of a patch. Appends the operations for the core to `core` and returns the changes
/// to parts. `core` must already have the other operations of the patch, because they may raise the label.
///
/// # Errors
/// Fails if the alert would exceed its limit of indicators or of parts, or would lose content of a later version, or if
/// an indicator to remove may be in a part that is not `stored`.
pub fn patch_indicators(
    member: MemberCode,
    alert: &AlertView,
    stored: &[StoredPart],
    patch: &SetPatch<Indicator>,
    placement: Placement,
    core: &mut Vec<Op>,
) -> Result<Vec<Change>, FieldError> {
    if patch.is_keep() {
        return Ok(Vec::new());
    }
    Ops::default().elements(INDICATORS, patch.added())?;

    let raised = assigned(core, TLP).and_then(Tlp::find);
    let label = raised.map_or(alert.tlp, |raised| raised.max(alert.tlp));
    let referenced = alert.active_parts();
    let mut shards = vec![Shard::new(None, &alert.indicators)];
    for part in &referenced {
        let Some(found) = stored.iter().find(|stored| stored.view.id == part.id) else {
            continue;
        };

        // A co-writer could erase its part. And an edit of a part can overtake the raise, whereas a new part is shown
        // only once the core lists it.
        let is_trusted = part.owner == member || part.owner == alert.owner;
        shards.push(Shard {
            is_writable: is_trusted && found.listed_under >= label,
            ..Shard::new(Some((*part, found)), &found.view.indicators)
        });
    }

    if let SetPatch::Exactly(all) = patch {
        check_replacement(&shards, all)?;
    }

    let mut counts = alert.parts.clone();
    let mut touched = BTreeSet::new();
    if shards.len() <= referenced.len() {
        check_missing(alert, &shards, patch)?;
        if matches!(patch, SetPatch::Exactly(_)) {
            // The patch replaces the whole list, so retire the parts that have not arrived.
            for part in &referenced {
                if stored.iter().all(|stored| stored.view.id != part.id) {
                    retire(&mut counts, &mut touched, part);
                }
            }
        }
    }

    let has_core_only = referenced.is_empty() && placement == Placement::CoreFirst;

    // An indicator that moves is written again from its view, without the fields that this version cannot read.
    let stays_in_core = has_core_only || alert.newer_than_node;
    let mut new = apply(&mut shards, patch, &alert.conflicts, stays_in_core);
    for shard in &mut shards {
        let Some((part, stored)) = &shard.part else {
            continue;
        };
        if !shard.ops.is_empty() && !shard.has_capacity(0) {
            // Retire a full part and relocate its indicators. An empty part stays: another node may be adding to it.
            retire(&mut counts, &mut touched, part);
            new.extend(shard.indicators.values());
            shard.is_retired = true;

            // Without a record of a person's removal, the next import would restore the indicator.
            let has_reserve = stored.history + PART_HISTORY_RESERVE / 2 <= SECTION_HISTORY_MAX;
            shard
                .ops
                .retain(|op| has_reserve && matches!(op, Op::Remove { .. }));
        }
    }

    check_moved(stored, &new)?;
    let rest = fill_shards(&mut shards, new, has_core_only);
    let total: usize = shards
        .iter()
        .filter(|shard| !shard.is_retired)
        .map(|shard| shard.indicators.len())
        .sum();
    check::count(INDICATORS, total + rest.len(), INDICATORS_TOTAL_MAX)?;

    let first_op = core.len();
    let mut changes = Vec::new();
    for shard in shards {
        if shard.ops.is_empty() {
            continue;
        }

        let count = count_of(shard.indicators.len());
        let Some((part, stored)) = shard.part else {
            core.extend(shard.ops);
            continue;
        };

        if let Some(slot) = counts
            .get_mut(&part.owner)
            .and_then(|all| all.get_mut(usize::from(part.number) - 1))
            && !shard.is_retired
        {
            *slot = Some(count);
        }

        touched.insert(part.owner);
        changes.extend(edits_of_part(alert, part.id, stored, shard.ops));
    }

    if !rest.is_empty() {
        let own = counts.entry(member).or_default();
        let creates = new_parts(
            &alert.writers,
            alert.audience.as_ref(),
            alert.id,
            own,
            rest.into_iter().map(add_op).collect(),
        )?;
        changes.extend(creates.into_iter().map(Change::Create));
        touched.insert(member);
    }

    // Rewrite the counts even if they are unchanged, so that readers of the core learn that the indicators changed.
    let names = touched
        .iter()
        .filter_map(|owner| Some(part_counts_op(*owner, counts.get(owner)?)));
    core.splice(first_op..first_op, names);
    Ok(changes)
}

/// Checks that none of the `new` indicators leaves a part that this version cannot read in full.
fn check_moved(stored: &[StoredPart], new: &[&Indicator]) -> Result<(), FieldError> {
    let newer = stored.iter().filter(|part| part.view.newer_than_node);
    let indicators = newer.flat_map(|part| &part.view.indicators);
    let ids = BTreeSet::from_iter(indicators.map(|indicator| indicator.iid.as_str()));
    if new.iter().all(|item| !ids.contains(item.iid.as_str())) {
        return Ok(());
    }

    Err(FieldError::new(
        INDICATORS,
        "would lose content from a newer version of Vatra",
        "upgrade this node, or make the change on an upgraded one",
    ))
}

/// Checks a list that replaces all indicators. An indicator that is already stored unchanged is always accepted.
fn check_replacement(shards: &[Shard<'_>], all: &[Indicator]) -> Result<(), FieldError> {
    let is_stored = |item: &Indicator| {
        shards
            .iter()
            .any(|shard| shard.indicators.get(&*item.iid) == Some(&item))
    };
    let check_new = |item: &Indicator| match item.clone().normalize() {
        Err(_) if is_stored(item) => Ok(()),
        result => result,
    };
    check::each_up_to(INDICATORS, all, INDICATORS_TOTAL_MAX, check_new)?;
    Ok(())
}

/// Returns the edits that apply `ops` to the part `id` of `alert`.
fn edits_of_part(
    alert: &AlertView,
    id: RecordId,
    stored: &StoredPart,
    ops: Vec<Op>,
) -> impl Iterator<Item = Change> {
    let deps: Vec<_> = stored
        .view
        .version
        .iter()
        .copied()
        .take(CHANGE_DEPS_MAX)
        .collect();
    let edit = move |ops| {
        Change::Edit(Edit {
            record: id,
            section: SectionId::Core,
            deps: deps.clone(),
            ops,
            initiator: Initiator::Person,
            seen: Seen::default(),
            stamp: None,
            audience: alert.audience.clone(),
        })
    };
    split_batches(ops, OPS_MAX).into_iter().map(edit)
}

/// Retires a part by clearing its count, after which readers ignore it.
fn retire(
    counts: &mut BTreeMap<MemberCode, Vec<Option<u32>>>,
    touched: &mut BTreeSet<MemberCode>,
    part: &PartRef,
) {
    if let Some(slot) = counts
        .get_mut(&part.owner)
        .and_then(|all| all.get_mut(usize::from(part.number) - 1))
    {
        *slot = None;
        touched.insert(part.owner);
    }
}

/// Rejects the removal of an unknown indicator, because it may be in a part that has not arrived.
fn check_missing(
    alert: &AlertView,
    shards: &[Shard<'_>],
    patch: &SetPatch<Indicator>,
) -> check::CheckResult {
    let SetPatch::Change { remove, .. } = patch else {
        return Ok(());
    };

    let is_stored = |key: &String| {
        shards
            .iter()
            .any(|shard| shard.indicators.contains_key(key.as_str()))
    };
    let Some(unknown) = remove.iter().position(|key| !is_stored(key)) else {
        return Ok(());
    };

    let stored: usize = shards.iter().map(|shard| shard.indicators.len()).sum();
    let missing = alert.indicators_total.saturating_sub(stored as u64);
    let problem =
        format!("is not among the indicators on this node, and {missing} have not arrived yet");
    Err(FieldError::new(
        format!("{INDICATORS}.remove[{unknown}]"),
        problem,
        "retry after they have arrived",
    ))
}

/// Applies removals and replacements, and returns the indicators that still need a shard.
///
/// Unless it `stays_in_core`, a modified indicator moves out of the core, so that a list that changes daily does not fill
/// the core.
fn apply<'a>(
    shards: &mut [Shard<'a>],
    patch: &'a SetPatch<Indicator>,
    conflicts: &Conflicts,
    stays_in_core: bool,
) -> Vec<&'a Indicator> {
    let added: BTreeSet<&str> = patch.added().iter().map(|item| item.iid.as_str()).collect();
    for shard in shards.iter_mut() {
        let removed: Vec<String> = match patch {
            SetPatch::Keep => Vec::new(),
            SetPatch::Exactly(_) => shard
                .indicators
                .keys()
                .filter(|key| !added.contains(**key))
                .map(|key| (*key).to_owned())
                .collect(),
            SetPatch::Change { remove, .. } => remove
                .iter()
                .filter(|key| !added.contains(key.as_str()))
                .cloned()
                .collect(),
        };
        for key in &removed {
            shard.remove(key);
        }
    }

    // Adding the value that is shown chooses it over a concurrent one. A whole list repeats it without choosing.
    let is_choice = |item: &Indicator| {
        matches!(patch, SetPatch::Change { .. })
            && conflicts.contains_key(&format!("{INDICATORS}/{}", item.iid))
    };

    let mut new = Vec::new();
    for item in patch.added() {
        let mut is_present = false;
        for shard in shards.iter_mut() {
            match shard.indicators.get(item.iid.as_str()) {
                None => {}
                // Concurrent writers may have added the indicator to different parts. Keep only one copy.
                Some(_) if is_present => shard.remove(&item.iid),
                Some(old) if *old == item && !is_choice(item) => is_present = true,
                Some(_) if !shard.is_writable || (shard.part.is_none() && !stays_in_core) => {
                    shard.remove(&item.iid)
                }
                Some(_) => {
                    is_present = true;
                    shard.put(item);
                }
            }
        }

        if !is_present {
            new.push(item);
        }
    }

    new
}

/// Adds new indicators to shards with free capacity: the core if the alert has no parts, otherwise the existing parts.
///
/// Returns the indicators that need new parts.
fn fill_shards<'a>(
    shards: &mut [Shard<'a>],
    new: Vec<&'a Indicator>,
    has_core_only: bool,
) -> Vec<&'a Indicator> {
    let mut open = shards.iter_mut().filter(|shard| {
        shard.is_writable && !shard.is_retired && shard.part.is_none() == has_core_only
    });
    let mut current = open.next();
    let mut new = new.into_iter().peekable();
    while let (Some(shard), Some(item)) = (&mut current, new.peek()) {
        if shard.indicators.len() < INDICATORS_MAX && shard.has_capacity(op_bytes(&add_op(item))) {
            shard.put(item);
            new.next();
        } else {
            current = open.next();
        }
    }

    new.collect()
}
