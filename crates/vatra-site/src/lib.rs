//! What the nodes of one data centre agree on: who has which alert, which serial numbers are given out, and how far named
//! readers of the stream have come.
//!
//! One to five nodes of a site keep this in a Raft group (Ongaro 2014). [`Site`] founds the group, joins it and keeps it in
//! order by itself; [`SiteState`] is what a command makes of it. Alerts, answers and streams never wait for it: without a
//! majority only what needs one order is refused.

mod log_store;
mod messages;
mod network;
mod site;
mod state;
mod state_machine;
mod supervisor;
mod voters;

#[cfg(test)]
mod tests;

pub use self::log_store::{Row, RowChange};
pub use self::site::{GroupStatus, Host, NoMajority, Sibling, Site, StoreHistory};
pub use self::state::{
    CLAIM_MS, CLAIMS_MAX, CURSOR_BYTES_MAX, Claim, Command, NAME_BYTES_MAX, Outcome, REPORT_BYTES_MAX,
    SETTINGS_BYTES_MAX, SUBSCRIPTIONS_MAX, SiteState, StreamPosition, Subscription, SubscriptionChange,
};
