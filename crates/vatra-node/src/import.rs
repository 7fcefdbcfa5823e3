//! Import of alerts from outside the federation: sources that the site polls, and the inbox for manual review.

mod inbox;
mod intake;
mod polling;
mod report;
mod sources;

pub use self::inbox::Inbox;
pub use self::sources::Sources;
