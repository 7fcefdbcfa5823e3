//! Blocklists for firewalls, resolvers and IntelMQ (docs/design/outputs.md).
//!
//! | Step | Type | Result |
//! |---|---|---|
//! | Decide | [`Policy`] | The values of one indicator, each with the reason why it is not listed, if there is one |
//! | Index | [`Segment`] | The decisions about a group of alerts, sorted by value. A change replaces one segment. |
//! | Select | [`Selection`] | What one clearance sees, after the rules that span alerts: budgets and [exemptions](Exemption) |
//! | Write | [`File`] | One format, in chunks, without the values that another one covers |
//!
//! The result does not depend on the order in which alerts arrive. Only normalised values and record ids are written
//! outside JSON strings, so an alert cannot inject syntax.

mod exemption;
mod format;
mod key;
mod policy;
mod segment;
mod selection;
#[cfg(test)]
mod tests;
mod value_set;
mod warninglist;
mod writer;

pub use self::exemption::Exemption;
pub use self::format::Format;
pub use self::policy::{Decision, Policy, Reason, Settings, WriteTimes};
pub use self::segment::{Segment, SegmentBuilder};
pub use self::selection::{Excess, Readership, Selection};
pub use self::value_set::ValueSet;
pub use self::warninglist::{Warninglist, WarninglistError};
pub use self::writer::{File, RPZ_ZONE_NAME_BYTES_MAX};
