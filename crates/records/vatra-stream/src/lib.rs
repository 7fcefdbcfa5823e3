//! Event subscriptions: filters, cursors and fan-out to local consumers.
//!
//! A node's store assigns a position to every durable change. This crate turns that sequence into CloudEvents and
//! delivers them to subscribers. A subscription is only a filter and a position, and has no queue of its own: a
//! subscriber that falls behind reads from the store, so it cannot delay other subscribers. HTTP transport is
//! implemented in `vatra-api`, and building views from records is left to the event provider.
//!
//! # Main types
//!
//! - [`EventProvider`] is the interface to the store. The node implements it.
//! - [`Hub`] admits subscribers and keeps the newest events in a ring buffer, encoded once for all of them.
//! - [`Subscription`] yields [`Item`]s: the events that match its [`Filter`] and TLP clearance, and control events such
//!   as checkpoints.
//! - [`EncodedEvent`] is an event as shared bytes, ready to send as SSE or NDJSON.
//! - [`Cursor`] and [`ResumePoint`] identify where a subscriber resumes after a disconnect.
//! - [`Receipts`] track what a named subscription or a sink has acknowledged, and [`SavedProgress`] stores that.
//! - [`Backlog`] finds the oldest urgent event that a consumer has not received.
//!
//! # Call sequence
//!
//! 1. Call [`Hub::start`] once, inside a tokio runtime.
//! 2. Call [`Hub::subscribe`] for each consumer.
//! 3. Call [`Subscription::next`] in a loop and send each item. Every item carries a cursor.
//! 4. To resume, parse the last cursor into a [`ResumePoint`] and subscribe with [`Start::After`].
//!
//! # Example
//!
//! ```
//! use vatra_protocol::Position;
//! use vatra_stream::{Cursor, Filter, ResumePoint, Start, StoreId};
//!
//! // The conditions of a query string such as `?min_severity=severe&sector=energy,water`.
//! let filter = Filter::parse([("min_severity", "severe"), ("sector", "energy,water")]).unwrap();
//! assert!(filter.has("sector"));
//!
//! // A subscriber saves the cursor of the last item that it processed...
//! let store = StoreId([7; 16]);
//! let saved = Cursor::bare(store, Position(42)).to_string();
//!
//! // ...and presents it on reconnecting. `start` and `filter` are the input to `Hub::subscribe`.
//! let start = match saved.parse::<ResumePoint>() {
//!     Ok(point) => Start::After(point),
//!     Err(error) => Start::InvalidCursor(error),
//! };
//! let Start::After(ResumePoint::Cursor(cursor)) = start else { panic!("expected a cursor") };
//!
//! // A cursor is valid only in the store that issued it.
//! assert_eq!(cursor.resolve(store, Position(100)), Ok(Position(42)));
//! assert!(cursor.resolve(StoreId([8; 16]), Position(100)).is_err());
//! ```

mod backlog;
pub mod clock;
mod cursor;
mod dedup;
mod doubt;
mod event;
mod filter;
mod hub;
mod idle;
mod interest;
mod position_set;
mod provider;
mod ring;
mod subscription;
#[cfg(test)]
mod testing;

pub use backlog::{Backlog, Consumption, WaitingEvent};
pub use cursor::{
    CURSOR_BYTES_MAX, CURSOR_PARTS_MAX, Cursor, CursorError, CursorPart, DeliveryTag, History,
    KeyTag, ResumePoint, SavedProgress, StoreId,
};
pub use doubt::Doubt;
pub use event::{
    EncodedEvent, EventType, LocalEvent, NodeChange, NodeChangeCounts, Origin, StoredEvent,
    is_significant_change,
};
pub use filter::{FILTER_CONDITIONS_MAX, FILTER_KEYS, FILTER_VALUE_BYTES_MAX, Filter, FilterError};
pub use hub::{Hub, HubConfig, HubStats, SubscribeError};
pub use interest::{Interest, Outline, Selection};
pub use position_set::PositionSet;
pub use provider::{Arrival, EventBatch, EventProvider, Frontier, IndexEntry, UrgentEvent};
pub use subscription::{
    BUFFER_BYTES_MAX, Item, Mark, Parked, PastEvent, Receipts, Start, StreamError, Subscription,
};
