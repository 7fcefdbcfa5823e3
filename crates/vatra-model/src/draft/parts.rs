//! Alerts with more indicators than one change holds: which stand in the core and which in parts.
//!
//! A change is bounded so that an urgent one never waits long behind another. So the core of a large alert has the first
//! of its indicators and says how many there are in all; the others stand in parts ([`crate::part`]). Whoever writes or
//! reads an alert need not know of that: a draft and a patch name indicators, and here they are put where they belong.

use std::collections::{BTreeMap, BTreeSet};

use crate::audience::Audience;
use crate::change::{Change, Create, Edit, Op, RecordKind, SectionId, Value, record_id};
use crate::draft::ops::{CHANGE_OPS_BYTES, OPS_MAX, Ops, check_fit, op_bytes, portions};
use crate::draft::{DraftError, SetPatch};
use crate::ids::{MemberCode, RecordId};
use crate::limits::{CHANGE_DEPS_MAX, SECTION_BYTES_MAX, SECTION_CHANGES_MAX};
use crate::part::{NamedPart, PartName};
use crate::schema::alert_elements::{Indicator, Keyed, write_element};
use crate::schema::{INDICATORS_FIRST, INDICATORS_MAX, INDICATORS_TOTAL_MAX, PARTS_MAX, check};
use crate::view::{AlertView, PartView};

/// The set of indicators, in cores of alerts and in their parts.
const INDICATORS: &str = "indicators";
/// The set by which an alert names its parts: under each member's code, how many indicators each of its parts holds.
const PARTS: &str = "parts";
/// The set in which an alert keeps the states that its source gave it.
const SOURCE_STATES: &str = "source_states";
/// Room that is left in the core of a new alert to name its parts.
const PARTS_BYTES: usize = 8 * PARTS_MAX;

/// What makes a new alert: its own create, and those of its parts. All are needed, and the alert comes first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertCreates {
    /// The alert.
    pub alert: Create,
    /// Its parts; none for most alerts.
    pub parts: Vec<Create>,
}

/// What a patch of an alert comes to. Nothing is to be written if it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlertChanges {
    /// The ops of one edit of the alert's core after another, all of which rest on the same changes. Only a patch of
    /// very many indicators needs more than one; the first tells of all that changes.
    pub core: Vec<Vec<Op>>,
    /// Creates and edits of parts.
    pub parts: Vec<Change>,
}

/// A part of an alert as it is held, with what it has taken of the room of a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldPart {
    /// The part.
    pub view: PartView,
    /// Bytes of all its changes so far.
    pub bytes: usize,
    /// Changes so far.
    pub changes: usize,
}

impl HeldPart {
    /// A part with its create and no edit.
    #[must_use]
    pub fn unedited(view: PartView) -> HeldPart {
        let bytes = view.indicators.iter().map(|indicator| op_bytes(&add(indicator))).sum();
        HeldPart { view, bytes, changes: 1 }
    }
}

/// Moves indicators that the create of an alert cannot hold into parts.
pub(super) fn split_create(owner: MemberCode, mut alert: Create) -> Result<AlertCreates, DraftError> {
    let Err(too_large) = check_fit(&alert.ops) else { return Ok(AlertCreates { alert, parts: Vec::new() }) };
    let ops = std::mem::take(&mut alert.ops);
    let (mut indicators, others): (Vec<Op>, Vec<Op>) =
        ops.into_iter().partition(|op| matches!(op, Op::Add { set, .. } if set == INDICATORS));
    if indicators.is_empty() {
        return Err(too_large);
    }
    check_fit(&others)?;
    // Parts say too which state of its source the alert follows, so that a later one is compared with all of it.
    let source = others.iter().find(|op| matches!(op, Op::Add { set, .. } if set == SOURCE_STATES)).cloned();
    let mut bytes = PARTS_BYTES + others.iter().map(op_bytes).sum::<usize>();
    let room = OPS_MAX.saturating_sub(others.len() + 1).min(INDICATORS_FIRST);
    let fits = |op: &&Op| {
        bytes += op_bytes(op);
        bytes <= CHANGE_OPS_BYTES
    };
    let first = indicators.iter().take(room).take_while(fits).count();
    let rest = indicators.split_off(first);
    alert.ops = others;
    alert.ops.extend(indicators);
    let record = record_id(owner, &alert);
    let mut counts = Vec::new();
    let mut parts = new_parts(&alert.writers, alert.audience.as_ref(), record, &mut counts, rest)?;
    parts.iter_mut().for_each(|part| part.ops.extend(source.clone()));
    alert.ops.push(name_parts(owner, &counts));
    check_fit(&alert.ops)?;
    Ok(AlertCreates { alert, parts })
}

/// Creates of parts that hold these indicators. `counts` has how many each part of the same owner holds, and gets those
/// of the new ones.
fn new_parts(
    writers: &[MemberCode],
    audience: Option<&Audience>,
    alert: RecordId,
    counts: &mut Vec<u32>,
    indicators: Vec<Op>,
) -> Result<Vec<Create>, DraftError> {
    let mut parts = Vec::new();
    for ops in portions(indicators, INDICATORS_MAX) {
        counts.push(count_of(ops.len()));
        let number = u16::try_from(counts.len()).ok().filter(|number| usize::from(*number) <= PARTS_MAX);
        let Some(number) = number else {
            let problem = format!("take more than the {PARTS_MAX} parts that an alert may have");
            let remedy = "publish another alert with the rest, or attach them as a file";
            return Err(DraftError::new(INDICATORS, problem, remedy));
        };
        let naming = PartName { alert, number }.naming();
        parts.push(Create {
            kind: RecordKind::Part,
            writers: writers.to_vec(),
            naming,
            ops,
            audience: audience.cloned(),
        });
    }
    Ok(parts)
}

fn name_parts(owner: MemberCode, counts: &[u32]) -> Op {
    let value = Value::Text(write_element(&counts));
    Op::Add { set: PARTS.to_owned(), key: owner.to_string(), value }
}

fn count_of(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

fn add(indicator: &Indicator) -> Op {
    Op::Add { set: INDICATORS.to_owned(), key: indicator.key(), value: Value::Text(write_element(indicator)) }
}

/// The core of an alert or one of its parts, as a patch leaves it so far.
struct Holder<'a> {
    /// The part; `None` for the core.
    part: Option<(NamedPart, &'a HeldPart)>,
    indicators: BTreeMap<&'a str, &'a Indicator>,
    ops: Vec<Op>,
    /// Bytes of the ops, and of what was there before.
    bytes: usize,
    /// Nothing of it counts any more.
    is_left: bool,
}

impl<'a> Holder<'a> {
    fn new(part: Option<(NamedPart, &'a HeldPart)>, indicators: &'a [Indicator]) -> Holder<'a> {
        let bytes = match &part {
            Some((_, held)) => held.bytes,
            None => indicators.iter().map(|indicator| op_bytes(&add(indicator))).sum(),
        };
        let indicators = indicators.iter().map(|indicator| (indicator.iid.as_str(), indicator)).collect();
        Holder { part, indicators, ops: Vec::new(), bytes, is_left: false }
    }

    fn push(&mut self, op: Op) {
        self.bytes += op_bytes(&op);
        self.ops.push(op);
    }

    /// Adds or replaces an indicator.
    fn put(&mut self, indicator: &'a Indicator) {
        self.push(add(indicator));
        self.indicators.insert(&indicator.iid, indicator);
    }

    fn remove(&mut self, key: &str) {
        if self.indicators.remove(key).is_some() {
            self.push(Op::Remove { set: INDICATORS.to_owned(), key: key.to_owned() });
        }
    }

    /// Whether there is room for so many bytes more: in the core as in one change, in a part as in its section.
    fn has_room(&self, more: usize) -> bool {
        match &self.part {
            None => self.bytes + more <= CHANGE_OPS_BYTES,
            Some((_, held)) => {
                let changes = held.changes + 1 + self.ops.len() / INDICATORS_MAX;
                self.bytes + more <= SECTION_BYTES_MAX && changes < SECTION_CHANGES_MAX
            }
        }
    }
}

/// Puts what a patch says of indicators where it belongs. The ops of the core go to `core`.
pub(super) fn patch_indicators(
    member: MemberCode,
    alert: &AlertView,
    held: &[HeldPart],
    patch: &SetPatch<Indicator>,
    core: &mut Vec<Op>,
) -> Result<Vec<Change>, DraftError> {
    if patch.is_keep() {
        return Ok(Vec::new());
    }
    Ops::default().elements(INDICATORS, patch.added())?;
    let named = alert.named_parts();
    let mut holders = vec![Holder::new(None, &alert.indicators)];
    for part in &named {
        let found = held.iter().find(|held| held.view.id == part.id);
        holders.extend(found.map(|held| Holder::new(Some((*part, held)), &held.view.indicators)));
    }
    let mut counts = alert.parts.clone();
    let mut touched = BTreeSet::new();
    if holders.len() <= named.len() {
        check_missing(alert, &holders, patch)?;
        if matches!(patch, SetPatch::Exactly(_)) {
            // What has not arrived is not in the list either.
            for part in named.iter().filter(|part| held.iter().all(|held| held.view.id != part.id)) {
                leave(&mut counts, &mut touched, part);
            }
        }
    }
    let mut new = apply(&mut holders, patch, named.is_empty());
    for holder in &mut holders {
        let Some((part, _)) = &holder.part else { continue };
        if !holder.ops.is_empty() && (holder.indicators.is_empty() || !holder.has_room(0)) {
            // What a full part still holds moves.
            leave(&mut counts, &mut touched, part);
            new.extend(holder.indicators.values());
            holder.is_left = true;
        }
    }
    let rest = place(&mut holders, new, named.is_empty());
    let total: usize = holders.iter().filter(|holder| !holder.is_left).map(|holder| holder.indicators.len()).sum();
    check::count(INDICATORS, total + rest.len(), INDICATORS_TOTAL_MAX)?;

    let mut changes = Vec::new();
    for holder in holders.into_iter().filter(|holder| !holder.is_left && !holder.ops.is_empty()) {
        let count = count_of(holder.indicators.len());
        let Some((part, held)) = holder.part else {
            core.extend(holder.ops);
            continue;
        };
        if let Some(known) = counts.get_mut(&part.owner).and_then(|all| all.get_mut(usize::from(part.number) - 1)) {
            *known = count;
        }
        touched.insert(part.owner);
        let deps: Vec<_> = held.view.version.iter().copied().take(CHANGE_DEPS_MAX).collect();
        let edit = |ops| {
            Change::Edit(Edit {
                record: part.id,
                section: SectionId::Core,
                deps: deps.clone(),
                ops,
                audience: alert.audience.clone(),
            })
        };
        changes.extend(portions(holder.ops, OPS_MAX).into_iter().map(edit));
    }
    if !rest.is_empty() {
        let own = counts.entry(member).or_default();
        let creates =
            new_parts(&alert.writers, alert.audience.as_ref(), alert.id, own, rest.into_iter().map(add).collect())?;
        changes.extend(creates.into_iter().map(Change::Create));
        touched.insert(member);
    }
    // Also where the numbers are as before: whoever rests on the core learns that the indicators have changed.
    let names = touched.iter().filter_map(|owner| Some(name_parts(*owner, counts.get(owner)?)));
    core.splice(0..0, names);
    Ok(changes)
}

/// A part is read no more.
fn leave(counts: &mut BTreeMap<MemberCode, Vec<u32>>, touched: &mut BTreeSet<MemberCode>, part: &NamedPart) {
    if let Some(known) = counts.get_mut(&part.owner).and_then(|all| all.get_mut(usize::from(part.number) - 1)) {
        *known = 0;
        touched.insert(part.owner);
    }
}

/// An indicator to be taken out that is not found may stand in a part that has not arrived.
fn check_missing(alert: &AlertView, holders: &[Holder<'_>], patch: &SetPatch<Indicator>) -> check::Checked {
    let SetPatch::Change { remove, .. } = patch else { return Ok(()) };
    let is_held = |key: &String| holders.iter().any(|holder| holder.indicators.contains_key(key.as_str()));
    let Some(unknown) = remove.iter().position(|key| !is_held(key)) else { return Ok(()) };
    let held: usize = holders.iter().map(|holder| holder.indicators.len()).sum();
    let missing = alert.indicators_total.saturating_sub(held as u64);
    let problem = format!("is not among the indicators held here, of which {missing} have not arrived yet");
    Err(DraftError::new(format!("{INDICATORS}.remove[{unknown}]"), problem, "try again when they have"))
}

/// Takes out and replaces what is there; gives what is new. Beside parts a core only loses indicators, so that a list
/// which changes every day does not fill it up: what changes there moves.
fn apply<'a>(holders: &mut [Holder<'a>], patch: &'a SetPatch<Indicator>, has_core_only: bool) -> Vec<&'a Indicator> {
    let added: BTreeSet<&str> = patch.added().iter().map(|item| item.iid.as_str()).collect();
    for holder in holders.iter_mut() {
        let gone: Vec<String> = match patch {
            SetPatch::Keep => Vec::new(),
            SetPatch::Exactly(_) => {
                holder.indicators.keys().filter(|key| !added.contains(**key)).map(|key| (*key).to_owned()).collect()
            }
            SetPatch::Change { remove, .. } => {
                remove.iter().filter(|key| !added.contains(key.as_str())).cloned().collect()
            }
        };
        gone.iter().for_each(|key| holder.remove(key));
    }
    let mut new = Vec::new();
    for item in patch.added() {
        let mut is_there = false;
        for holder in holders.iter_mut() {
            match holder.indicators.get(item.iid.as_str()) {
                None => {}
                // Two who wrote at the same time may have put it into different parts.
                Some(_) if is_there => holder.remove(&item.iid),
                Some(old) if *old == item => is_there = true,
                Some(_) if holder.part.is_none() && !has_core_only => holder.remove(&item.iid),
                Some(_) => {
                    is_there = true;
                    holder.put(item);
                }
            }
        }
        if !is_there {
            new.push(item);
        }
    }
    new
}

/// Puts new indicators where there is room: into the core of an alert without parts, or else into its parts. Gives those
/// that need new parts.
fn place<'a>(holders: &mut [Holder<'a>], new: Vec<&'a Indicator>, has_core_only: bool) -> Vec<&'a Indicator> {
    let mut open = holders.iter_mut().filter(|holder| !holder.is_left && holder.part.is_none() == has_core_only);
    let mut now = open.next();
    let mut new = new.into_iter().peekable();
    while let (Some(holder), Some(item)) = (&mut now, new.peek()) {
        if holder.indicators.len() < INDICATORS_MAX && holder.has_room(op_bytes(&add(item))) {
            holder.put(item);
            new.next();
        } else {
            now = open.next();
        }
    }
    new.collect()
}
