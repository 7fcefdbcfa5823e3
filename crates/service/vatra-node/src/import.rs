//! Import of alerts from outside the federation: from files, from sources that the site polls, and through the inbox.
//!
//! All three convert their documents with [`admit`], and pass the items to the `pipeline`. `plan` decides what an item
//! changes (docs/design/imports.md).

mod alarm_watch;
mod alarms;
mod chains;
mod copies;
mod disclosure;
mod erasures;
mod handover;
mod inbox;
mod intake;
mod inventory;
mod pipeline;
mod plan;
mod polling;
mod report;
mod source_label;
mod source_report;
mod sources;
mod versions;

pub use self::alarms::AlarmSettings;
pub use self::inbox::Inbox;
pub use self::pipeline::Imports;
pub use self::report::{add_left_out, admit};
pub use self::sources::Sources;
