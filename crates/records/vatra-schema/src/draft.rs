//! Client input: strict JSON parsing, validation with field-level errors, and conversion to operations.
//!
//! A draft creates a record, a patch edits a record, and a response draft edits the local member's response. This
//! module does not depend on nodes, logs or clocks: callers pass in the context that it needs.
//!
//! A draft is validated as the patch that sets all its fields, so creation and update enforce the same rules.

mod alert;
mod alert_patch;
pub mod audience;
mod contact;
pub mod json;
mod ops;
mod parts;
mod patched;
mod response;
mod rules;
mod split;

pub use alert::AlertDraft;
pub use alert_patch::AlertPatch;
pub use contact::{ContactDraft, ContactPatch};
pub use parts::{
    AlertChanges, AlertCreates, Placement, SOURCE_STATES, StoredPart, patch_indicators,
};
pub use patched::{Patched, SetPatch};
pub use response::{AcknowledgementDraft, CommentDraft, ResponseDraft};
pub use split::{fits_one_change, split_edits};

#[cfg(test)]
mod tests;
