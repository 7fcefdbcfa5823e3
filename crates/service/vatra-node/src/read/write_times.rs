//! The times at which undated indicators were written, from which they age (docs/design/outputs.md).
//!
//! A view has only the time of its last edit, which may concern another field or another indicator.

use std::collections::BTreeMap;

use vatra_formats::export::blocklist::WriteTimes;
use vatra_formats::identity::is_list;
use vatra_projection::views::Views;
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::change::{Initiator, Op};
use vatra_schema::view::{AlertDates, AlertView};
use vatra_schema::{Change, SectionId};
use vatra_store::Snapshot;

/// What the changes of an alert and its parts say about the age of its indicators.
#[derive(Default)]
struct Writes {
    /// The time of the last import, with which the source has confirmed all of its indicators.
    imported_at: WallMs,
    /// The time at which a person last wrote each indicator.
    written_at: BTreeMap<String, WallMs>,
    /// Whether there is an edit other than an import.
    is_edited: bool,
}

/// Returns the times of the undated indicators of `alert`, whose parts are inlined, unless its last edit wrote them all.
pub(super) fn write_times(
    views: &Views,
    snapshot: &Snapshot,
    alert: &AlertView,
) -> vatra_projection::Result<WriteTimes> {
    // A source confirms its list every week, and the history of a list can have millions of changes.
    let is_polled_list =
        alert.source().is_some() && alert.external_id.as_deref().is_some_and(is_list);
    let undated = Vec::from_iter(alert.indicators.iter().filter(|it| is_undated(alert, it)));
    if is_polled_list || undated.is_empty() {
        return Ok(WriteTimes::new());
    }

    let mut writes = Writes::default();
    writes.read(views, snapshot, alert.id)?;
    if !writes.is_edited {
        return Ok(WriteTimes::new());
    }
    for part in alert.active_parts() {
        writes.read(views, snapshot, part.id)?;
    }

    let mut times = WriteTimes::new();
    for indicator in undated {
        let written_at = writes.written_at.remove(&indicator.iid);
        let time = writes.imported_at.max(written_at.unwrap_or_default());
        times.insert(indicator.iid.clone(), time);
    }
    Ok(times)
}

/// Returns whether neither `indicator` nor its source gives a date from which it ages.
fn is_undated(alert: &AlertView, indicator: &Indicator) -> bool {
    let never = WallMs(u64::MAX);
    let dates = AlertDates {
        modified: never,
        ..AlertDates::of(alert)
    };
    dates.start_of_life(indicator) == never
}

impl Writes {
    fn read(
        &mut self,
        views: &Views,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> vatra_projection::Result<()> {
        for (entry, index) in views.changes_of(snapshot, record)? {
            if views.is_excluded(&entry) {
                continue;
            }

            let (initiator, ops) = match entry.change(index)? {
                Change::Create(create) => (create.initiator, create.ops),
                Change::Edit(edit) if edit.section == SectionId::Core => {
                    self.is_edited |= edit.initiator != Initiator::Import;
                    (edit.initiator, edit.ops)
                }
                _ => continue,
            };

            let at = entry.entry.header.hlc.wall();
            if initiator == Initiator::Import {
                self.imported_at = self.imported_at.max(at);
                continue;
            }

            for op in ops {
                if let Op::Add { set, key, .. } = op
                    && set == "indicators"
                {
                    let written_at = self.written_at.entry(key).or_default();
                    *written_at = at.max(*written_at);
                }
            }
        }

        Ok(())
    }
}
