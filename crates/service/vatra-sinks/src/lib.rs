//! Delivery of a subscription's events to external systems: webhooks, syslog, NATS JetStream and e-mail.
//!
//! A sink has no queue of its own; it reads events from the store through a subscription. Delivery is at least once and in
//! order for each record. A message that fails holds back only its own record, and is retried until the receiver accepts
//! it. `docs/design/delivery.md` explains the whole.
//!
//! This crate does not decide which node delivers or where the cursor is saved. That is the caller's responsibility.
//!
//! # Call sequence
//!
//! 1. Describe the receiver with a [`SinkConfig`].
//! 2. Implement [`SinkHost`], and create a [`Sink`] with [`Sink::new`].
//! 3. Call [`Sink::deliver`] with a subscription. It runs until it is dropped or returns a [`SinkStopReason`].
//! 4. Watch the [`Progress`] channel. Save its position and [`Report`] to resume after a restart.
//!
//! A sink with [`SinkConfig::audit`] has no subscription. The caller passes its lines to an [`AuditSink`].
//! One with [`SinkConfig::attention`] has none either, and is driven by a [`Pager`].
//!
//! # Example
//!
//! ```
//! use vatra_sinks::{Sink, SinkConfig};
//!
//! let mut config: SinkConfig = serde_json::from_value(serde_json::json!({
//!     "kind": "webhook",
//!     "url": "http://127.0.0.1:8080/hooks/vatra",
//!     "tlp": "green",
//!     "secrets": ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"],
//! }))?;
//!
//! // Private addresses are rejected unless they are explicitly allowed.
//! assert!(Sink::validate(&config).is_err());
//! config.allow_private = true;
//! assert!(Sink::validate(&config).is_ok());
//!
//! // The path of a webhook URL is often secret, so it is omitted from status output.
//! assert_eq!(config.receiver(), "http://127.0.0.1:8080");
//! # Ok::<(), serde_json::Error>(())
//! ```

mod allowlist;
mod config;
mod defang;
mod delivery;
mod evidence;
mod foreign_text;
mod keys;
mod message;
mod paging;
mod people;
mod report;
mod template;
mod transport;

pub use allowlist::check_destinations;
pub use config::{SinkConfig, SinkKind};
pub use delivery::{
    Attempt, AuditFuture, AuditSink, DEAD_LETTERS_MAX, HistoryFuture, MessageHistory, Progress,
    Sink, SinkHost, SinkStopReason,
};
pub use evidence::Evidence;
pub use keys::MessageKeys;
pub use paging::{Closing, DeskState, OpenPages, Outcome, PagedItem, Pager, PagerReport, Told};
pub use people::{AlertVersion, DEFAULT_MAIL_CONDITION, is_for_people, sink_filter, stream_filter};
pub use report::{Failure, FirstChanges, Report};
