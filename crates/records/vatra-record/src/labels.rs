//! The rules that keep a write from being shown under a lower label than its author saw (docs/design/merging.md).
//!
//! Only the core section assigns labels, and neither a response nor a part can depend on its changes. A response
//! therefore carries a stamp, and waits until the alert has that label. A part that was listed under a lower label
//! receives no more indicators.

use std::collections::BTreeMap;

use vatra_protocol::{ChangeId, MemberCode};
use vatra_schema::SectionId;
use vatra_schema::change::{MODIFIED_AT, Op, Value};
use vatra_schema::enums::Tlp;
use vatra_schema::part::PartRef;

use crate::record::Record;

/// The fields of a response that say only who has handled the alert, and when.
const ACKNOWLEDGEMENT_FIELDS: [&str; 5] = [
    "acknowledged",
    "answered",
    "cleared",
    "received_at",
    MODIFIED_AT,
];

/// The number of each member's parts that the core of an alert has listed under each label.
#[derive(Debug, Default)]
pub struct PartLabels(BTreeMap<(Tlp, MemberCode), usize>);

impl PartLabels {
    /// Returns the lowest label under which a node may show `part`. For an unknown part, it assumes TLP:CLEAR.
    #[must_use]
    pub fn of(&self, part: &PartRef) -> Tlp {
        for ((label, owner), count) in &self.0 {
            if *owner == part.owner && *count >= usize::from(part.number) {
                return *label;
            }
        }

        Tlp::Clear
    }
}

impl Record {
    /// Returns the label that the view shows, or `None` for a part and while the create is missing.
    #[must_use]
    pub fn label(&self) -> Option<Tlp> {
        let merged = self.sections.get(&SectionId::Core)?.graph.label();
        let restricted = self.restrictions.iter().filter_map(|it| it.label);
        restricted.chain(merged).max()
    }

    /// Returns the earliest change that gave the record at least `label`, together with all that it depends on.
    ///
    /// A node that has them shows the responses with that stamp. The result is empty if every create suffices, or if no
    /// merged change does.
    #[must_use]
    pub fn raise_to(&self, label: Tlp) -> Vec<ChangeId> {
        let Some(core) = self.sections.get(&SectionId::Core) else {
            return Vec::new();
        };
        let graph = &core.graph;
        if graph.first_label() >= Some(label) {
            return Vec::new();
        }

        let raises = graph.applied().filter(|node| node.label >= Some(label));
        let Some(raise) = raises.min_by_key(|node| (node.hlc, node.id)) else {
            return Vec::new();
        };

        let ancestors = graph.ancestors(&raise.deps);
        let needed = graph.marked(&ancestors).chain([raise]);
        needed.map(|node| node.id).collect()
    }

    /// Returns the labels under which the parts of this alert have been listed.
    #[must_use]
    pub fn part_labels(&self) -> PartLabels {
        let Some(core) = self.sections.get(&SectionId::Core) else {
            return PartLabels::default();
        };
        let first_label = core.graph.first_label().unwrap_or(Tlp::Clear);

        // A node that applies a change is certain to have only its dependencies, and not all that its author had seen.
        let mut labels = Vec::with_capacity(core.graph.nodes.len());
        let mut listed = BTreeMap::new();
        for node in core.graph.iter() {
            let inherited = node.deps.iter().map(|dep| labels[*dep]);
            let assigned = node.label.filter(|_| node.is_applied());
            let label = inherited.chain(assigned).fold(first_label, Tlp::max);
            labels.push(label);

            for &(owner, count) in &node.listed_parts {
                let most = listed.entry((label, owner)).or_default();
                *most = count.max(*most);
            }
        }

        PartLabels(listed)
    }

    /// Returns the stamp of a new edit of `section` with `ops`.
    ///
    /// A label that was never raised is stamped too, because another node may have a second create with a lower one.
    pub(crate) fn stamp_for(&self, section: SectionId, ops: &[Op]) -> Option<Tlp> {
        // An acknowledgement stops pages, so it must not wait for a third member's change.
        if !matches!(section, SectionId::Response(_)) || ops.iter().all(only_acknowledges) {
            return None;
        }

        // The TLP:RED that stands for an unknown label may never be reached on a node that knows the real one.
        let core = &self.sections.get(&SectionId::Core)?.graph;
        let merged = core.applied().filter(|node| !node.has_unknown_label());
        let withheld = self.restrictions.iter().filter(|it| !it.has_unknown_label);

        let merged_label = merged.filter_map(|node| node.label).max();
        let withheld_label = withheld.filter_map(|it| it.label).max();
        let label = merged_label.max(withheld_label)?;
        (label > Tlp::Clear).then_some(label)
    }
}

/// Returns the number of parts, including retired ones, that `ops` list for each of the `writers`.
pub(crate) fn listed_parts(writers: &[MemberCode], ops: &[Op]) -> Vec<(MemberCode, usize)> {
    let mut listed = BTreeMap::new();
    for op in ops {
        if let Op::Add {
            set,
            key,
            value: Value::Text(json),
        } = op
            && set == "parts"
            && let Ok(owner) = key.parse()
            && writers.contains(&owner)
            && let Ok(counts) = serde_json::from_str::<Vec<Option<u32>>>(json)
        {
            listed.insert(owner, counts.len());
        }
    }

    Vec::from_iter(listed)
}

fn only_acknowledges(op: &Op) -> bool {
    match op {
        Op::Set { field: name, .. } | Op::Add { set: name, .. } | Op::Remove { set: name, .. } => {
            ACKNOWLEDGEMENT_FIELDS.contains(&name.as_str())
        }
        Op::Unknown { .. } => false,
    }
}
