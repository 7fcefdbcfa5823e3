//! The rules that decide whether a caller sees a record.
//!
//! A caller sees a record if all of the following hold:
//!
//! 1. **Existence.** This node can decrypt the record, and it has not been erased, retracted, pruned or withheld by a
//!    quarantine. The projection decides this for all callers alike.
//! 2. **Clearance and role.** The record's TLP label does not exceed the caller's clearance. A verifier sees only probes,
//!    a constituent only the alerts that are not sealed, and an alarm sender nothing.
//! 3. **Realm.** For TAXII and the feeds, the record is in the realm of the caller's token. Lists and streams select a
//!    realm with a filter instead, which is not a permission.

use vatra_api_types::ServiceError;
use vatra_projection::listing::ListRow;
use vatra_runtime::caller::Caller;
use vatra_schema::enums::Tlp;
use vatra_schema::view::Summary;

/// What one caller may see.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    caller: &'a Caller,
}

impl<'a> Scope<'a> {
    pub(super) fn new(caller: &'a Caller) -> Scope<'a> {
        Scope { caller }
    }

    /// Returns whether the caller sees the record of a row in the listing.
    ///
    /// The listing can be one commit behind the store, so whatever is then loaded must be checked too.
    pub(super) fn shows_row(&self, row: &ListRow) -> bool {
        !row.is_hidden && self.shows_record(&row.summary)
    }

    /// Returns whether the caller sees a record that exists.
    pub(super) fn shows_record(&self, summary: &Summary) -> bool {
        self.caller.may_read(summary)
    }

    /// Returns whether the caller sees the record of `row`, or may have seen it before it was erased or relabelled.
    ///
    /// A consumer that keeps copies must receive a placeholder for such a record.
    pub(super) fn has_shown_row(&self, row: &ListRow) -> bool {
        // No edit seals an alert, so a constituent has never seen one that is sealed.
        let is_withheld = self.is_constituent() && !row.summary.is_open_alert();
        self.is_cleared_for(row.lowest_tlp) && !is_withheld
    }

    /// See [`Caller::is_constituent`].
    pub(super) fn is_constituent(&self) -> bool {
        self.caller.is_constituent()
    }

    pub(super) fn is_cleared_for(&self, label: Tlp) -> bool {
        self.caller.is_cleared_for(label)
    }

    /// Returns the clearance, for the code in other crates that evaluates labels: the event hub and the inventory of an
    /// exported alert.
    pub(super) fn clearance(&self) -> Tlp {
        self.caller.clearance()
    }
}

/// The two separate sets of records that TAXII and the feeds serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Realm {
    /// Real records.
    Operations,
    /// The records of exercises.
    Exercises,
}

impl Realm {
    /// Returns whether this is the realm of exercises.
    #[must_use]
    pub fn is_exercise(self) -> bool {
        self == Realm::Exercises
    }

    /// Checks that the token is for this realm. A token is for exactly one, because consumers merge everything that
    /// they can read.
    pub(super) fn check(self, caller: &Caller) -> Result<(), ServiceError> {
        if self.is_exercise() == caller.is_for_exercises() {
            return Ok(());
        }

        let (detail, remedy) = match self {
            Realm::Exercises => (
                "was not created for exercises",
                "create a token with `vatra token add --exercises`",
            ),
            Realm::Operations => (
                "was created for exercises and cannot access real data over TAXII or feeds",
                "use /api/exercise/ or /feeds/exercise/, or a token created without --exercises",
            ),
        };
        Err(
            ServiceError::forbidden(format!("token {:?} {detail}", caller.name()))
                .with_remedy(remedy),
        )
    }

    /// Returns whether the feeds of this realm have the record. Desk notes are in none.
    pub(super) fn contains(self, row: &ListRow) -> bool {
        row.summary.is_exercise == self.is_exercise() && !row.summary.is_note()
    }
}
