//! Raft consensus among the nodes of one site (data centre).
//!
//! Some state needs a total order within a site: claims on alerts, and the definitions and positions of
//! named subscriptions. The nodes of a site replicate it in a Raft group (Ongaro 2014) with one to five voters, built
//! on openraft. Alerts, responses and streams never wait for this group: without a quorum, only operations on this
//! state fail.
//!
//! # Main types
//!
//! - [`Site`] is a node's handle to the group. It bootstraps or joins the group and maintains its membership.
//! - [`Host`] is the interface through which the node provides links, storage and a clock.
//! - [`SiteState`] is the replicated state. Applying a [`Command`] to it yields an [`Outcome`]. Each node also keeps
//!   the newest version of every item in a ledger outside its store, so that no restore can undo a change.
//! - [`Deliverer`] is the node that delivers a sink. It is selected without a quorum.
//!
//! # Call sequence
//!
//! 1. Implement [`Host`], and call [`Site::start`] within a tokio runtime.
//! 2. Pass each message from a sibling to [`Site::receive`].
//! 3. Commit commands with [`Site::write`], and read the local state with [`Site::read`].
//! 4. Call [`Site::stop`] on shutdown.
//!
//! # Example
//!
//! Every node applies the committed commands to its own [`SiteState`], so an alert never has two claimants:
//!
//! ```
//! use vatra_protocol::{RecordId, WallMs};
//! use vatra_site::{Command, Outcome, SiteState, TimeBounds};
//!
//! let claim = |by: &str| Command::Claim {
//!     alert: RecordId([1; 16]),
//!     by: by.to_owned(),
//!     credential: None,
//!     node: "kyiv-1".to_owned(),
//!     at: TimeBounds { earliest: WallMs(1), latest: WallMs(1) },
//!     takes_over: None,
//! };
//!
//! let mut state = SiteState::default();
//! assert!(matches!(state.apply(claim("Olena")), Outcome::Claimed(_)));
//! assert!(matches!(state.apply(claim("Taras")), Outcome::Held(_)));
//! ```

mod confirmations;
mod election;
mod format;
mod ledger;
mod log_store;
mod messages;
mod network;
mod policy;
mod shares;
mod sink_tests;
mod site;
mod snapshot_transfer;
mod state;
mod state_machine;
mod supervisor;
mod voters;

#[cfg(test)]
mod tests;

pub use self::confirmations::Confirmation;
pub use self::election::{Deliverer, Run, Standby};
pub use self::format::FormatError;
pub use self::ledger::{LedgerContent, SavedLedger};
pub use self::log_store::{Row, RowChange, check_rows};
pub use self::shares::Unconfirmed;
pub use self::sink_tests::{SinkTest, SinkTestError};
pub use self::site::{GroupStatus, Host, NoMajority, Sibling, Site, StoreHistory, Unreadable};
pub use self::state::{
    CLAIM_MS, CLAIMS_MAX, CLIENT_SUBSCRIPTIONS_MAX, CURSOR_BYTES_MAX, Claim, Command,
    NAME_BYTES_MAX, Outcome, QUARANTINES_MAX, QuarantineRule, QuarantinedOrigin, REPORT_BYTES_MAX,
    REVOKED_PEOPLE_MAX, REVOKED_TOKENS_MAX, Revocations, SETTINGS_BYTES_MAX, SUBSCRIPTIONS_MAX,
    SUBSCRIPTIONS_PER_CLIENT_MAX, SiteState, StreamPosition, Subscription, TimeBounds, Version,
};
