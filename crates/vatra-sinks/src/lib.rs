//! Delivery of a subscription's events to another system: a webhook, syslog, NATS JetStream or e-mail.
//!
//! A sink has no queue: the store is the queue. It sends one event after the other, each until the receiver has taken it, so
//! delivery is at least once and in order for each record. Which node delivers, and where its place is kept, is the node's
//! business.

mod config;
mod connect;
mod delivery;
mod email;
mod message;
mod nats;
mod syslog;
mod webhook;

pub use config::{SinkConfig, SinkKind};
pub use delivery::{DEAD_LETTERS_MAX, Failure, Progress, Report, Sink, SinkStopReason};
