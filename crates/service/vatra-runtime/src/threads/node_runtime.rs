//! Assembly, start and stop of the runtime: the store, the core, the transport and their threads.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::{Mutex, RwLock};
use prometheus_client::registry::Registry;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use vatra_config::{FallbackSettings, NodeConfig, ledger_file};
use vatra_core::boot::FirstStart;
use vatra_projection::incarnations::{self, IncarnationRequest};
use vatra_projection::listing::{ClockBounds, Listing};
use vatra_protocol::Position;
use vatra_replica::Input;
use vatra_site::{SavedLedger, Site, StoreHistory};
use vatra_store::{MemoryDisk, Store};
use vatra_stream::StoreId;
use vatra_transport::{Identity, Mesh, MeshConfig, MeshEvents, MeshLimits};

use super::address_book::AddressBook;
use super::drill::Drills;
use super::driver::{Driver, DriverHandle, DriverInput, UnscopedRecords};
use super::links::Links;
use super::mailbox::{Mailbox, Urgency, Weight};
use super::peer_policy::PeerPolicy;
use super::rate_limit::OriginRate;
use super::recent_events::RecentEvents;
use super::scrub::Scrub;
use super::serve_queue::ServeQueue;
use super::served::ServedFile;
use super::supervisor::start_threads;
use crate::audit::AuditWriter;
use crate::clock::{Clock, JudgedClock};
use crate::metrics::disk_wait::DiskWait;
use crate::metrics::{Metrics, mesh as mesh_metrics};
use crate::startup::{fence_path, open_waiting_for_lock, start_core, start_workers};
use crate::threads::site::SiteHost;
use crate::threads::site::outage_exchange::OutageExchange;

/// The network and the disk on which a node runs (docs/design/delivery.md).
pub struct Platform {
    /// The transport.
    pub mesh: Mesh,
    /// What the transport receives.
    pub events: MeshEvents,
    /// A disk that replaces the configured store, for tests in paused time.
    ///
    /// With it, the core runs on tasks instead of threads, and nothing scrubs, compacts or indexes the store.
    pub simulated_disk: Option<MemoryDisk>,
}

/// Starts the transport. Fails if its port cannot be bound, or if a file of the fallback settings cannot be loaded.
pub async fn start_mesh(config: &NodeConfig) -> anyhow::Result<Platform> {
    let mut seed = *config.key.seed();
    let mesh = MeshConfig {
        identity: Identity::from_seed(&mut seed),
        listen: config.mesh.listen,
        limits: MeshLimits {
            links_max: config.limits.links,
            ..MeshLimits::default()
        },
        fallback: config
            .mesh
            .fallback
            .as_ref()
            .map(FallbackSettings::load)
            .transpose()?,
    };

    let (mesh, events) = vatra_transport::start(mesh)
        .await
        .context("failed to start the transport (check [mesh] in node.toml)")?;
    if let Some(error) = mesh.tcp_listen_error() {
        tracing::warn!(error, "accepting links only over QUIC");
    }

    Ok(Platform {
        mesh,
        events,
        simulated_disk: None,
    })
}

/// The threads and tasks that replicate and store, and the state that they share.
pub struct NodeRuntime {
    /// The state that the driver shares.
    pub shared: Arc<DriverHandle>,
    /// The transport.
    pub mesh: Mesh,

    /// The clock that the core uses.
    pub clock: Clock,
    /// The identity of the store, to which stream cursors belong.
    pub store_id: StoreId,
    /// The end of the stream before the driver ran its first round.
    pub opened_at: Position,
    /// The limit on the rate at which each origin may push entries.
    pub origin_rate: OriginRate,

    threads: Vec<JoinHandle<()>>,
    /// Background tasks, aborted when the node stops.
    tasks: JoinSet<()>,
    faults: watch::Receiver<Option<&'static str>>,
}

impl NodeRuntime {
    /// Opens the store and starts the threads. Fails if the store cannot be opened or the node is not admitted.
    pub fn start(
        config: &NodeConfig,
        platform: Platform,
        version: &str,
        registry: &mut Registry,
    ) -> anyhow::Result<(NodeRuntime, UnscopedRecords)> {
        let (driver, store_id) = NodeRuntime::assemble(config, &platform, version, registry)?;
        let mesh = platform.mesh.clone();
        let shared = driver.shared.clone();
        let clock = driver.clock;
        let opened_at = *shared.durable.borrow();
        let (faults, faults_rx) = watch::channel(None);
        let origin_rate = OriginRate::new(config.limits.origin_entries_per_second.into());
        let (threads, tasks) = start_threads(platform, &origin_rate, driver, &faults, config)?;

        let records = UnscopedRecords {
            views: shared.views.clone(),
            listing: shared.listing.clone(),
            listing_changes: shared.listing_changes.clone(),
            search: shared.search.clone(),
            served: shared.served.clone(),
            recent: shared.recent.clone(),
            clock: shared.clock.clone(),
        };
        let runtime = NodeRuntime {
            shared,
            mesh,
            clock,
            store_id,
            opened_at,
            origin_rate,

            threads,
            tasks,
            faults: faults_rx,
        };
        Ok((runtime, records))
    }

    /// Opens the store and builds the driver and its shared state, without starting the driver thread.
    pub(crate) fn assemble(
        config: &NodeConfig,
        platform: &Platform,
        version: &str,
        registry: &mut Registry,
    ) -> anyhow::Result<(Driver, StoreId)> {
        let mesh = &platform.mesh;
        let clock = Clock::start();
        let metrics = Arc::new(Metrics::register(registry));
        mesh_metrics::register(registry, mesh.clone());
        registry.register_collector(Box::new(crate::maintenance::BackupCollector(
            config.dir.clone(),
        )));

        // Opening the core creates the fence, so check for it first.
        let ledger = ledger_file::load(&config.dir, fence_path(&config.dir).exists());
        let first_start = match ledger {
            SavedLedger::NewMember => FirstStart::OfMember,
            SavedLedger::NewSite | SavedLedger::NewNode => FirstStart::OfNode,
            _ => FirstStart::Unknown,
        };
        let disk = Arc::new(DiskWait::new(&metrics));
        let store = match &platform.simulated_disk {
            Some(disk) => Store::open_memory(disk)?,
            None => open_waiting_for_lock(config)?,
        };
        let (mut core, store_id) = start_core(
            config,
            store,
            &metrics,
            disk.clone(),
            first_start,
            version,
            clock.now(),
        )?;
        let reader = &core.views().reader.clone();
        let end = reader.last_position()?;
        let mailbox = Arc::<Mailbox<DriverInput>>::default();
        if config.mesh.is_metered {
            // The first item of the mailbox precedes every link.
            mailbox.post(
                Urgency::Control,
                Weight::SMALL,
                DriverInput::Replica(Input::MeteredUplink),
            );
        }

        let links = Arc::<Links>::default();
        let trust = Arc::new(RwLock::new(Arc::new(core.replica().trust().clone())));
        let me = config.certificate.certificate();
        let host = SiteHost {
            me: me.clone(),
            dir: config.dir.clone(),
            mailbox: mailbox.clone(),
            trust: trust.clone(),
            links: links.clone(),
            mesh: mesh.clone(),
            reader: reader.clone(),
            origins: core.views().origins.clone(),
            packer: Mutex::default(),
        };

        let opened = incarnations::read(reader)?;
        let reason = opened.last().and_then(|current| current.reason.as_deref());
        let applied = core.views().origins.quarantine();
        let history = StoreHistory {
            incarnation: core.incarnation().number,
            is_restored: reason == Some(IncarnationRequest::Restored.reason()),
            rebuilt_from: incarnations::rebuilt_from(&opened),
            quarantine: applied.map(|rules| rules.site_rules()).unwrap_or_default(),
            ledger,
        };
        let host = Arc::new(host);
        let site = Arc::new(Site::start(host.clone(), me.key, history));

        core.set_workers(start_workers()?);

        let address_book = AddressBook::load(reader)?;
        let served = ServedFile::load(&config.dir, end);
        let bounds = ClockBounds {
            not_before: core.not_before(),
            served: served.get(),
        };
        let shared = Arc::new(DriverHandle {
            mailbox,
            clock: Arc::new(JudgedClock::new(clock, core.replica().clock_verdict())),
            serve_queue: Arc::new(ServeQueue::default()),
            links,
            drills: Arc::new(Drills::new(mesh.clone(), trust.clone())),
            trust,
            heights_at_epochs: RwLock::default(),
            charter_changed: Notify::new(),
            isolation_ended: Notify::new(),
            listing: Arc::new(RwLock::new(Listing::load_with(core.views(), bounds)?)),
            listing_changes: Arc::default(),

            search: Arc::default(),
            served: Arc::new(served),
            recent: Arc::new(RecentEvents::starting_at(end)),
            views: core.views().clone(),
            origins: core.views().origins.clone(),
            metrics,
            suppressions: core.suppressions().clone(),

            scrub: Arc::new(Scrub::default()),
            audit: AuditWriter::start(config.dir.clone(), platform.simulated_disk.is_some())?,
            durable: watch::Sender::new(end),
            node_changes: watch::Sender::default(),
            state: watch::Sender::new(core.state()),
            pulse: watch::Sender::new(Instant::now()),
            disk,
            site,
            outage_exchange: Arc::new(OutageExchange::new(host)),
            unreadable_rows: address_book.unreadable_rows(),
            has_unchecked_sinks: false.into(),
            is_recovering: Arc::new(core.recovery().is_recovering.into()),
        });

        mesh.restore_names(address_book.names().clone());

        let policy = PeerPolicy::new(config.mesh.peers, &config.peers);
        let driver = Driver::new(shared, clock, core, mesh.clone(), policy, address_book);
        Ok((driver, store_id))
    }

    /// Waits until a thread or task of the node terminates unexpectedly, and returns the error.
    pub async fn failed(&self) -> anyhow::Error {
        let mut faults = self.faults.clone();
        match faults
            .wait_for(Option::is_some)
            .await
            .map(|component| *component)
        {
            Ok(Some(component)) => {
                anyhow::anyhow!(
                    "{component} terminated unexpectedly; this is a bug, see the preceding log messages"
                )
            }
            // Every component holds a sender, so a closed channel means that all of them have exited.
            _ => anyhow::anyhow!(
                "all threads and tasks of the node terminated unexpectedly; this is a bug, see the preceding log \
                 messages"
            ),
        }
    }

    /// Shuts down gracefully: stops accepting input, commits what was already accepted, and drains and closes the
    /// links.
    pub async fn stop(mut self) {
        self.shared.site.stop().await;
        self.shared.mailbox.close();
        self.mesh.shutdown().await;
        self.tasks.shutdown().await;

        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || {
            for thread in threads {
                // A panic has already been logged.
                let _ = thread.join();
            }
        });

        if tokio::time::timeout(Duration::from_secs(1), joined)
            .await
            .is_err()
        {
            tracing::warn!("threads did not stop in time; detaching them");
        }
    }
}
