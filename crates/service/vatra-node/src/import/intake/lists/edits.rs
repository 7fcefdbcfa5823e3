//! Repetition of people's edits in the alert to which a value moves when its list is divided, renewed or gets other
//! readers (docs/design/imports.md).
//!
//! An edited value is left out of the import, so that it is never blocked in between. Afterwards it is written as a
//! person's edit, so that the new alert no longer depends on the earlier one. Each poll derives both steps from the
//! alerts, and so completes what a crash or a review has left undone.

use std::collections::BTreeMap;

use vatra_api_types::{IfMatch, ServiceError};
use vatra_protocol::RecordId;
use vatra_runtime::caller::Caller;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::draft::{AlertDraft, AlertPatch, SetPatch};
use vatra_schema::response_elements::Sighting;

use crate::read::{
    EditedShard, KeptEdits, ListShard, ShardAudiences, Verdict, origins_key, repeated_report,
};
use crate::records::Records;

/// The type of the indicator that stands in for a removed one until its removal is recorded.
const PLACEHOLDER_TYPE: &str = "removed";

/// What the alert of one shard takes over from earlier alerts.
#[derive(Default)]
pub(super) struct Inheritance {
    /// The IDs of the indicators that people have removed.
    removed: Vec<String>,
    /// The indicators that people have changed or added.
    written: Vec<Indicator>,
    /// The IDs of those that the source lists. The alert will show only that people have written them.
    listed: Vec<String>,
    /// This member's reports of false positives. They also unblock the alert's values at the other members.
    reports: Vec<Sighting>,
    /// The copies of `written` that stay behind in the other shards of the list.
    left_behind: BTreeMap<RecordId, Vec<String>>,
}

/// The alerts of a list, and of the lists that it continues.
pub(super) struct Ancestry<'a> {
    /// The alerts to which this version is written, by their items.
    pub(super) current: &'a BTreeMap<String, ListShard>,
    /// Newest first, so that a later decision about a value outranks an earlier one.
    pub(super) edited: &'a [EditedShard],
    /// The audiences that a new alert can get.
    pub(super) audiences: &'a ShardAudiences,
}

impl Ancestry<'_> {
    /// Removes the edited values from `drafts`, and returns what each of those items must inherit.
    pub(super) fn withhold_edits(
        &self,
        drafts: &mut BTreeMap<String, &mut AlertDraft>,
    ) -> BTreeMap<String, Inheritance> {
        let mut inheritances = BTreeMap::new();
        let mut additions = self.additions(drafts);

        for (item, draft) in drafts {
            let alert = self.current.get(item).map(|shard| shard.alert);
            let is_own = |shard: &&EditedShard| match alert {
                Some(id) => shard.id == id,
                None => shard.copy_of.as_ref() == Some(item),
            };
            let own = self.edited.iter().find(is_own);
            let earlier = Vec::from_iter(self.edited.iter().filter(|it| !is_own(it)));

            let mut inheritance = Inheritance {
                written: std::mem::take(&mut additions),
                ..Inheritance::default()
            };

            // A report about a whole alert says nothing about the other shards that existed when it was made.
            if alert.is_none() {
                inheritance.inherit_report(None, own, &earlier);
            }

            for indicator in std::mem::take(&mut draft.indicators) {
                inheritance.inherit_report(Some(&indicator.iid), own, &earlier);

                let is_withheld = match own.filter(|own| own.has_edit(&indicator.iid)) {
                    // The core would report a conflict with every version.
                    Some(own) => {
                        own.has_unimported_edit(&indicator.iid)
                            && own.written.get(&indicator.iid) != Some(&indicator)
                    }
                    None => self.inherit_edit(&indicator, item, draft, &earlier, &mut inheritance),
                };
                if !is_withheld {
                    draft.indicators.push(indicator);
                }
            }

            if !inheritance.is_empty() {
                inheritances.insert(item.clone(), inheritance);
            }
        }

        inheritances
    }

    /// Adds to `inheritance` the latest edit of the source's indicator `listed`, and returns whether there is one.
    fn inherit_edit(
        &self,
        listed: &Indicator,
        item: &str,
        draft: &AlertDraft,
        earlier: &[&EditedShard],
        inheritance: &mut Inheritance,
    ) -> bool {
        let iid = &listed.iid;
        let Some(shard) = earlier.iter().find(|shard| shard.has_edit(iid)) else {
            return false;
        };

        match shard.written.get(iid) {
            None => inheritance.removed.push(iid.clone()),
            Some(written) if written == listed => return false,
            Some(written) if self.may_disclose(shard, item, draft) => {
                inheritance.listed.push(iid.clone());
                inheritance.written.push(written.clone());
                if self.is_current(shard) {
                    let copies = inheritance.left_behind.entry(shard.id).or_default();
                    copies.push(iid.clone());
                }
            }
            // The text stays with its readers, but the value must not be blocked again.
            Some(written) if written.to_ids == Some(false) => inheritance.removed.push(iid.clone()),
            Some(_) => return false,
        }
        true
    }

    /// Returns the indicators that people have added to alerts which the list has left, and that it lacks.
    fn additions(&self, drafts: &BTreeMap<String, &mut AlertDraft>) -> Vec<Indicator> {
        let Some((item, first)) = drafts.first_key_value() else {
            return Vec::new();
        };

        let mut additions = BTreeMap::new();
        for (index, shard) in self.edited.iter().enumerate() {
            if self.is_current(shard) || !self.may_disclose(shard, item, first) {
                continue;
            }

            for (iid, written) in &shard.written {
                let outranks = |(other_index, other): (usize, &EditedShard)| {
                    (other_index < index || self.is_current(other)) && other.has_edit(iid)
                };
                if !self.edited.iter().enumerate().any(outranks) {
                    additions.insert(iid, written);
                }
            }
        }

        for listed in drafts.values().flat_map(|draft| &draft.indicators) {
            additions.remove(&listed.iid);
        }
        additions.into_values().cloned().collect()
    }

    fn is_current(&self, shard: &EditedShard) -> bool {
        self.current.values().any(|it| it.alert == shard.id)
    }

    /// Returns whether every reader of the alert of `item`, whose version is `draft`, may read what people have written in
    /// `shard`.
    fn may_disclose(&self, shard: &EditedShard, item: &str, draft: &AlertDraft) -> bool {
        // A copy can have further readers and a lower label.
        let (audiences, label) = match self.current.get(item) {
            Some(alert) => (
                std::slice::from_ref(&alert.audience),
                alert.tlp.min(draft.tlp),
            ),
            None => (&self.audiences[item][..], draft.tlp),
        };

        let adds_readers = shard.audience.as_ref().is_some_and(|readers| {
            let mut audiences = audiences.iter();
            audiences.any(|audience| readers.is_widened_by(audience.as_ref()))
        });
        shard.tlp <= label && !adds_readers
    }
}

impl Inheritance {
    /// Writes the edits and the reports to `alert`. `caller` must be cleared for every label.
    pub(super) async fn write(
        self,
        records: &Records,
        caller: &Caller,
        alert: RecordId,
    ) -> Result<(), ServiceError> {
        if !self.reports.is_empty() {
            records
                .repeat_false_positives(caller, alert, self.reports)
                .await?;
        }

        let listed = KeptEdits::about(self.listed.iter().map(String::as_str), Verdict::Listed);
        records
            .keep_edits(caller, origins_key(alert), listed)
            .await?;

        // Only an indicator that is present can be removed.
        let mut add = self.written;
        add.extend(self.removed.iter().map(|iid| Indicator {
            iid: iid.clone(),
            kind: PLACEHOLDER_TYPE.to_owned(),
            value: Some(iid.clone()),
            to_ids: Some(false),
            ..Indicator::default()
        }));

        change_indicators(records, caller, alert, add, Vec::new()).await?;
        change_indicators(records, caller, alert, Vec::new(), self.removed).await?;
        for (shard, copies) in self.left_behind {
            change_indicators(records, caller, shard, Vec::new(), copies).await?;
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.written.is_empty() && self.reports.is_empty()
    }

    /// Adds the latest report about the indicator `of`, or about a whole alert, unless `own` has a sighting of that.
    fn inherit_report(
        &mut self,
        of: Option<&String>,
        own: Option<&EditedShard>,
        earlier: &[&EditedShard],
    ) {
        let of = of.cloned();
        if own.is_some_and(|own| own.reports.contains_key(&of)) {
            return;
        }

        let Some(Some(report)) = earlier.iter().find_map(|shard| shard.reports.get(&of)) else {
            return;
        };

        let values = report.values.clone();
        self.reports
            .push(repeated_report(of, values, report.clearance));
    }
}

async fn change_indicators(
    records: &Records,
    caller: &Caller,
    alert: RecordId,
    add: Vec<Indicator>,
    remove: Vec<String>,
) -> Result<(), ServiceError> {
    if add.is_empty() && remove.is_empty() {
        return Ok(());
    }

    let patch = AlertPatch {
        indicators: SetPatch::Change { add, remove },
        ..AlertPatch::default()
    };
    records
        .update_alert(caller, alert, patch, IfMatch::default())
        .await?;
    Ok(())
}
