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

#[cfg(test)]
mod tests {
    use tokio::sync::watch;
    use vatra_api_types::Role;
    use vatra_projection::listing::Listing;
    use vatra_projection::testing::summary;
    use vatra_protocol::{Position, RecordId, WallMs};
    use vatra_runtime::caller::Restrictions;

    use super::*;

    #[test]
    fn record_that_was_once_visible_keeps_only_a_placeholder() {
        let record = RecordId([1; 16]);
        let mut listing = Listing::default();
        listing.upsert(record, Position(1), WallMs(1), summary());
        let open = *listing.get(record).unwrap();

        let [mut erased, mut raised, mut sealed] = [open; 3];
        erased.is_hidden = true;
        raised.summary.tlp = Tlp::Amber;
        sealed.summary.is_sealed = true;

        for (role, clearance, row, is_shown, was_shown) in [
            (Role::Subscriber, Tlp::Green, open, true, true),
            (Role::Subscriber, Tlp::Clear, open, false, false),
            (Role::Subscriber, Tlp::Green, erased, false, true),
            (Role::Subscriber, Tlp::Green, raised, false, true),
            (Role::Subscriber, Tlp::Green, sealed, true, true),
            (Role::Constituent, Tlp::Green, open, true, true),
            (Role::Constituent, Tlp::Green, sealed, false, false),
        ] {
            let caller = Caller::new("desk", role, clearance);
            let scope = Scope::new(&caller);
            assert_eq!(scope.shows_row(&row), is_shown, "{caller:?} {row:?}");
            assert_eq!(scope.has_shown_row(&row), was_shown, "{caller:?} {row:?}");
        }
    }

    #[test]
    fn token_is_for_exactly_one_realm() {
        for is_for_exercises in [false, true] {
            let restrictions = Restrictions {
                is_for_exercises,
                ..Restrictions::default()
            };
            let (_, lifetime) = watch::channel(());
            let caller =
                Caller::unrestricted("desk").with_credential(restrictions, false, lifetime);

            assert_eq!(Realm::Exercises.check(&caller).is_ok(), is_for_exercises);
            assert_eq!(Realm::Operations.check(&caller).is_err(), is_for_exercises);
        }
    }
}
