//! The filter conditions whose result may have differed on another node before an event (docs/design/delivery.md).
//!
//! A subscriber may hold a record in a state that this store never had, because it followed a sibling or an earlier store
//! that received the changes in another order. Whatever that state was, a change that assigns a filtered field has ended
//! it. The doubt therefore follows from the replicated change alone.

use vatra_schema::change::Op;
use vatra_schema::view::MATERIAL_FIELDS;

/// A set of the mutable fields that filters and clearances depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Doubt(u8);

impl Doubt {
    /// No field.
    pub const NONE: Doubt = Doubt(0);
    /// Every field.
    pub const ALL: Doubt = Doubt(u8::MAX);
    /// The status and the expiry.
    pub const STATUS: Doubt = Doubt(1);
    pub(crate) const SEVERITY: Doubt = Doubt(2);
    pub(crate) const SECTORS: Doubt = Doubt(4);
    pub(crate) const CLASS: Doubt = Doubt(8);
    pub(crate) const LABEL: Doubt = Doubt(16);
    pub(crate) const TEXT: Doubt = Doubt(32);
    pub(crate) const AWAITING: Doubt = Doubt(64);

    /// Returns the fields that the operations of an edit affect.
    #[must_use]
    pub fn of(ops: &[Op]) -> Doubt {
        let mut bits = 0;
        for op in ops {
            let (Op::Set { field, .. }
            | Op::Add { set: field, .. }
            | Op::Remove { set: field, .. }) = op
            else {
                continue;
            };
            bits |= match field.as_str() {
                "status" | "expires" | "valid_until" => Doubt::STATUS.0,
                "severity" => Doubt::SEVERITY.0 | Doubt::CLASS.0 | Doubt::AWAITING.0,
                "class" => Doubt::CLASS.0 | Doubt::AWAITING.0,
                "sectors" => Doubt::SECTORS.0,
                "tlp" => Doubt::LABEL.0,
                "acknowledged" | "revision" | "urgency" => Doubt::AWAITING.0,
                field if MATERIAL_FIELDS.contains(&field) => Doubt::TEXT.0 | Doubt::AWAITING.0,
                "vulnerabilities" | "name" | "agency" | "team" | "role" | "note" => Doubt::TEXT.0,
                _ => 0,
            };
        }
        Doubt(bits)
    }

    pub(crate) fn has(self, field: Doubt) -> bool {
        self.0 & field.0 != 0
    }
}
