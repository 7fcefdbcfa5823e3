//! Opening and ending this node's maintenance window, and the handover of its sinks and sources.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use vatra_api_types::{
    MaintenanceRequest, MaintenanceScope, MaintenanceStarted, MaintenanceWindow, ServiceError,
    ServiceErrorKind,
};
use vatra_protocol::NodeKey;
use vatra_replica::{Cost, Input, Replica, ReplicaStatus};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::threads::driver::DriverInput;
use vatra_runtime::threads::mailbox::{Urgency, Weight};
use vatra_site::Deliverer;

use super::Admin;
use crate::sink_trust::{Kind, source_name};

/// Time for other nodes and for Prometheus, which scrapes at least every 15 seconds, to learn of a window.
const NOTICE_SECONDS: u64 = 20;
/// The same in a mesh with a metered link, which sends beacons once a minute.
const NOTICE_METERED_SECONDS: u64 = 80;
/// Maximum time to wait for siblings to take over. They are polled twice a second.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
const HANDOVER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Admin {
    /// Opens a window, or replaces this node's open one, and waits for the handover. Needs no quorum.
    ///
    /// Fails with `Invalid` if a relay-only node requests a window for its site.
    pub async fn start_maintenance(
        &self,
        caller: &Caller,
        request: MaintenanceRequest,
    ) -> Result<MaintenanceStarted, ServiceError> {
        let is_for_site = request.scope == MaintenanceScope::Site;
        if is_for_site && self.context.config().certificate.certificate().is_relay {
            let detail = "a relay-only node cannot announce a window for its site";
            let remedy = "use a node of the site that is not relay-only, or give each node a window of its own";
            return Err(ServiceError::invalid("scope", detail).with_remedy(remedy));
        }

        let (replica, _) = self.context.replica_status().await?;
        let not_told = self.mesh.unreachable_members().await?;
        let is_metered = self.context.query_replica(has_metered_link).await?;
        let delivered = if is_for_site {
            Vec::new()
        } else {
            self.connectors_to_hand_over()
        };

        let window = self.mesh.open_window(&replica, request, caller.name());
        self.announce_window();
        tracing::info!(scope = window.scope.as_str(), until = %window.until, by = caller.name(), "maintenance window opened");

        let mut started = MaintenanceStarted {
            window,
            handed_over: BTreeMap::new(),
            kept: Vec::new(),
            not_told,
            notice_seconds: if is_metered {
                NOTICE_METERED_SECONDS
            } else {
                NOTICE_SECONDS
            },
        };
        self.await_handover(&delivered, &mut started).await;
        Ok(started)
    }

    /// Ends this node's window, and returns whether it had one.
    ///
    /// Fails with `Conflict` if only a sibling's window covers this node.
    pub fn end_maintenance(&self) -> Result<bool, ServiceError> {
        let windows = self.context.windows();
        if windows.end() {
            self.announce_window();
            tracing::info!("maintenance window ended");
            return Ok(true);
        }

        match windows.covering().first() {
            None => Ok(false),
            Some(MaintenanceWindow { name, .. }) => {
                let detail = format!("the site's maintenance window was announced by {name}");
                let error = ServiceError::new(ServiceErrorKind::Conflict, detail);
                Err(error.with_remedy(format!("end it at {name}")))
            }
        }
    }

    /// Records the windows of other nodes, keeps our beacon up to date, and returns the open windows.
    pub(super) fn review_windows(&self, replica: &ReplicaStatus) -> Vec<MaintenanceWindow> {
        let drill = self.drills.active();
        self.mesh.follow_windows(replica, drill.as_ref());

        // This covers a start, the expiry of the window, and an announcement that found the mailbox full.
        if replica.window != self.context.windows().announced() {
            self.announce_window();
        }

        let open = self.context.windows().list();
        let last_report = self.last_report.lock();
        if last_report
            .as_ref()
            .is_some_and(|last| last.status.maintenance != open)
        {
            self.driver
                .node_changes
                .send_modify(|changes| changes.status += 1);
        }
        open
    }

    fn announce_window(&self) {
        let input = DriverInput::Replica(Input::Window(self.context.windows().announced()));
        let mailbox = &self.driver.mailbox;
        let _ = mailbox.try_post(Urgency::Control, Weight::SMALL, input);
    }

    /// Returns the keys of the sinks, pagers and sources that this node, or a sibling in maintenance, runs for the site.
    /// Each node runs its own audit sinks.
    fn connectors_to_hand_over(&self) -> Vec<String> {
        let site = self.context.site();
        let mut keys = site.read(|state| {
            let connectors = state.subscriptions.iter().filter(|(key, entry)| {
                !matches!(Kind::of(key, entry), Kind::Subscription | Kind::AuditSink)
            });
            Vec::from_iter(connectors.map(|(key, _)| key.clone()))
        });

        keys.retain(|key| match site.deliverer(key) {
            Deliverer::Sibling(node) => self.is_covered(&node),
            deliverer => deliverer == Deliverer::Me,
        });
        keys
    }

    fn is_covered(&self, node: &NodeKey) -> bool {
        let covered_nodes = self.mesh.coverage().covered_nodes;
        covered_nodes.get(node).is_some_and(|end| *end > wall())
    }

    /// Returns the sibling that runs the connector with this `key`, unless it is in maintenance and may stop too.
    fn successor(&self, key: &str) -> Option<NodeKey> {
        match self.context.site().deliverer(key) {
            Deliverer::Sibling(node) if !self.is_covered(&node) => Some(node),
            _ => None,
        }
    }

    /// Waits until siblings have taken over the connectors with these `keys`, and adds the outcome to `started`.
    async fn await_handover(&self, keys: &[String], started: &mut MaintenanceStarted) {
        let site = self.context.site();
        let is_pending = |key: &String| self.successor(key).is_none();

        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        while site.has_siblings() && keys.iter().any(is_pending) && Instant::now() < deadline {
            sleep(HANDOVER_CHECK_INTERVAL).await;
        }

        let trust = self.context.trust();
        for key in keys {
            let name = source_name(key).unwrap_or(key).to_owned();
            match self.successor(key).and_then(|node| trust.node(&node)) {
                Some(certificate) => {
                    let names = started.handed_over.entry(certificate.node.clone());
                    names.or_default().push(name);
                }
                None => started.kept.push(name),
            }
        }
    }
}

fn has_metered_link(replica: &Replica) -> bool {
    let mut links = replica.mesh_links().into_iter();
    links.any(|(.., cost)| cost == Cost::Metered)
}
