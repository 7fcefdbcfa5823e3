//! Typed client for the HTTP API of a Vatra site.
//!
//! Every route is a struct in [`routes`], which [`Client::send`] turns into its response type. The client fails over between
//! the nodes of a site, publishes alerts idempotently and consumes events with at-least-once delivery.
//!
//! 1. Create a [`Client`] with the addresses of the site's nodes and a token.
//! 2. Call [`Client::publish`] with an idempotency key to publish an alert.
//! 3. Call [`Client::follow`] to open a stream, and read each event with [`Events::next`].
//! 4. For a named subscription, call [`Events::acknowledge`] after processing an event. The site stores the cursor, so the
//!    subscription resumes there after a restart.
//!
//! A service that needs the current alerts rather than their events uses [`Client::mirror`] instead of steps 3 and 4.
//! [`Client::contact_mirror`] keeps the roster and who is on call.
//!
//! Programs without an async runtime can use [`blocking::wait`]. The crate's `examples` directory has complete programs.
//!
//! # Example
//!
//! ```no_run
//! use vatra_client::types::{Filters, ListParameters};
//! use vatra_client::{Client, routes};
//!
//! # async fn example() -> Result<(), vatra_client::Error> {
//! let client = Client::new(&["http://127.0.0.1:4101"], "TOKEN")?;
//! let query = ListParameters { filters: Filters::default().with("min_severity", "severe"), ..Default::default() };
//! for item in client.send(routes::ListAlerts { query }).await?.items {
//!     println!("{} {}", item.alert.id, item.alert.title);
//! }
//! # Ok(())
//! # }
//! ```

pub mod blocking;
mod body;
mod client;
mod decode;
mod error;
mod events;
mod mirror;

pub use body::{Download, LineStream};
pub use client::{Client, Config};
pub use error::Error;
pub use events::Events;
pub use mirror::{Mirror, MirrorChange, MirrorRecord, OnCallSnapshot};
pub use vatra_api_types::{self as types, routes};
pub use {reqwest, rustls, vatra_protocol as protocol, vatra_schema as schema};
