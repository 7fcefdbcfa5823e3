//! What an operator does with a running node: status and diagnosis, logs, drills, maintenance, quarantine, tokens, bundles,
//! charter updates and reloads.
//!
//! These operations concern log entries and the node itself. Where they mention records, they use a reader.

mod bundles;
mod charter;
mod doctor;
mod drills;
mod logs;
mod maintenance;
mod monitor;
mod quarantine;
mod recovery;
mod reload;
mod site_file;
mod status;
mod token_revocations;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use vatra_api_types::{ReloadResult, ServiceError, ServiceErrorKind};
use vatra_protocol::WallMs;
use vatra_runtime::bundles::Bundles;
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::{read_store, shutdown_error};
use vatra_runtime::threads::drill::Drills;
use vatra_runtime::threads::driver::DriverHandle;
use vatra_transport::Mesh;

pub use self::logs::LogsQuery;
pub use self::monitor::Readiness;
use self::monitor::Report;
pub use self::reload::ConfigListener;
pub(crate) use self::reload::{RELOADS_QUEUED_MAX, ReloadReply, Reloader};
use crate::context::Context;
use crate::delivery::Delivery;
use crate::desk::Desk;
use crate::health::Shortage;
use crate::import::{Imports, Sources};
use crate::mesh::MeshView;
use crate::outages::Outages;
use crate::read::{Catalog, StoredLogs};

/// Administration of a running node.
pub struct Admin {
    pub(crate) context: Arc<Context>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) driver: Arc<DriverHandle>,
    pub(crate) logs: StoredLogs,
    pub(crate) transport: Mesh,
    pub(crate) mesh: MeshView,
    pub(crate) drills: Arc<Drills>,
    pub(crate) bundles: Arc<Bundles>,
    pub(crate) delivery: Arc<Delivery>,
    pub(crate) desk: Desk,
    pub(crate) imports: Arc<Imports>,
    pub(crate) sources: Arc<Sources>,
    pub(crate) outages: Arc<Outages>,
    pub(crate) reloads: mpsc::Sender<ReloadReply>,
    /// Software version and build.
    pub(crate) version: &'static str,
    /// The time at which each API token was last presented, by its hexadecimal hash.
    pub(crate) token_use: Mutex<BTreeMap<String, WallMs>>,
    /// The limits at which the API refuses requests.
    pub(crate) shortages: Mutex<Vec<Shortage>>,
    /// The last health check that has succeeded.
    pub(crate) last_report: Mutex<Option<Report>>,
    /// Held while a health check reads from the disk.
    pub(crate) check_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Admin {
    /// Tells the health check when each API token was last presented, by its hexadecimal hash.
    pub fn set_token_use(&self, last_used: BTreeMap<String, WallMs>) {
        *self.token_use.lock() = last_used;
    }

    /// Tells the health check at which limits the API refuses requests.
    pub fn set_shortages(&self, shortages: Vec<Shortage>) {
        *self.shortages.lock() = shortages;
    }

    /// Reloads the node's configuration. An invalid configuration fails with `Invalid` and changes nothing.
    pub async fn reload(&self) -> Result<ReloadResult, ServiceError> {
        let (reply, response) = oneshot::channel();
        self.reloads
            .send(reply)
            .await
            .map_err(|_| shutdown_error())?;
        response.await.unwrap_or_else(|_| Err(shutdown_error()))
    }

    /// Writes a point-in-time snapshot next to the store, and audits it as an export of every restricted record.
    pub async fn write_snapshot(&self, caller: &Caller) -> Result<(), ServiceError> {
        // Audit first, because the snapshot is written even if the client disconnects.
        self.catalog.audit_snapshot(caller);

        let config = self.context.config();
        let store = self.logs.reader.clone();
        let written =
            read_store(move || Ok(vatra_runtime::maintenance::write_snapshot(&config, &store)))
                .await?;

        written.map_err(|error| {
            let detail = format!("failed to write the snapshot: {error:#}");
            ServiceError::new(ServiceErrorKind::Conflict, detail)
        })
    }
}
