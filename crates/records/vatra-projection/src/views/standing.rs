//! Application of the charter to the views of records whose owner was removed or demoted (docs/design/trust.md).

use vatra_protocol::{MemberCode, RecordId};
use vatra_schema::view::View;
use vatra_store::{Snapshot, StreamRow};

use super::{Views, all_positions};

impl Views {
    /// Returns `view`, which was built from the record's changes, with the endings and marks that the charter causes.
    #[must_use]
    pub fn with_charter(&self, snapshot: &Snapshot, mut view: View) -> View {
        if let Some(charter) = self.origins.charter_if_left(view.owner()) {
            let term = self.first_term(snapshot, view.id(), view.owner(), &[]);
            view.apply_charter(&charter, term.unwrap_or(0));
        }
        view
    }

    /// Returns the earliest term in which `owner` made a valid change to `record`, or `None` if none is readable.
    ///
    /// `uncommitted` are stream rows that `snapshot` does not contain yet.
    pub(crate) fn first_term(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        owner: MemberCode,
        uncommitted: &[StreamRow],
    ) -> Option<u16> {
        let stored = all_positions(snapshot, record).unwrap_or_default();
        let stored = stored
            .into_iter()
            .filter_map(|position| snapshot.stream_row(position).ok().flatten());
        let rows = stored.chain(
            uncommitted
                .iter()
                .filter(|row| row.record == record)
                .copied(),
        );
        let valid = rows.filter(|row| !matches!(self.is_void(snapshot, row), Ok(true)));

        // A stray is stored under its own ID, so its origin is known only from the entry.
        let origins = valid.filter_map(|row| {
            self.origins
                .get(&row.log)
                .or_else(|| Some(self.entry(snapshot, row.log, row.seq).ok()?.origin.clone()))
        });
        origins
            .filter(|origin| origin.member == owner)
            .map(|origin| origin.writer().term)
            .min()
    }
}
