//! Configuration reload at runtime, triggered by SIGHUP or an API request.

use std::sync::Arc;

use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, oneshot, watch};
use vatra_api::{Api, Token};
use vatra_api_types::{ReloadResult, ServiceError, ServiceErrorKind};
use vatra_replica::Input;
use vatra_stream::Hub;

use super::api::api_config;
use vatra_store::replace_file;

use crate::config::directory::lock_files;
use crate::config::{NodeConfig, read_charter};
use crate::run::logging::LogControl;
use crate::runtime::driver::{DriverHandle, DriverInput};
use crate::runtime::mailbox::{Urgency, Weight};
use crate::runtime::peer_policy::PeerPolicy;
use crate::runtime::rate_limit::OriginRate;
use crate::service::NodeService;

/// Maximum number of queued reload requests.
pub(super) const QUEUE_MAX: usize = 16;

/// Channel for the result of a reload request.
pub(crate) type Reply = oneshot::Sender<Result<ReloadResult, ServiceError>>;

/// The task that applies configuration changes, with handles to every component that they affect.
pub(super) struct Reloader {
    /// The active configuration.
    pub(super) config: watch::Sender<Arc<NodeConfig>>,
    pub(super) shared: Arc<DriverHandle>,
    pub(super) origin_rate: OriginRate,
    pub(super) api: Api<NodeService>,
    pub(super) hub: Hub,
    pub(super) log: LogControl,
    pub(super) helper: Option<Token>,
}

impl Reloader {
    /// Handles reload triggers one at a time, applies token revocations and keeps the charter file up to date.
    pub(super) async fn run(
        self,
        mut hangup: Signal,
        mut requests: mpsc::Receiver<Reply>,
        mut revocations: watch::Receiver<()>,
    ) {
        self.sync_charter_file().await;
        loop {
            let reply = tokio::select! {
                Some(()) = hangup.recv() => None,
                Some(reply) = requests.recv() => Some(reply),
                Ok(()) = revocations.changed() => {
                    let config = self.with_revocations(NodeConfig::clone(&self.config.borrow()));
                    self.api.reconfigure(api_config(&config, self.helper.as_ref()));
                    self.config.send_replace(Arc::new(config));
                    continue;
                }
                () = self.shared.charter_changed.notified() => {
                    self.sync_charter_file().await;
                    continue;
                }
            };
            let result = self.reload().await;
            self.sync_charter_file().await;
            match &result {
                Ok(ReloadResult {
                    changed,
                    needs_restart,
                    warnings,
                }) => {
                    tracing::info!(changed = changed.join(", "), "reloaded configuration");
                    for key in needs_restart {
                        tracing::warn!(key, "configuration change needs a restart");
                    }
                    for warning in warnings {
                        tracing::warn!("{warning}");
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "failed to reload configuration; keeping the previous one")
                }
            }
            if let Some(reply) = reply {
                // The client may have disconnected.
                let _ = reply.send(result);
            }
        }
    }

    /// Writes the current charter to the charter file, which CLI commands read. A file that is newer or has diverged is
    /// left alone.
    async fn sync_charter_file(&self) {
        let charter = self.shared.trust.read().charter().clone();
        let (dir, path) = (
            self.config.borrow().dir.clone(),
            self.config.borrow().charter_file.clone(),
        );
        let write = {
            let charter = charter.clone();
            move || -> anyhow::Result<()> {
                let _lock = lock_files(&dir)?;
                let bytes = charter.encode();
                if path.exists() {
                    let merged = charter.merged(&read_charter(&path)?.encode())?;
                    anyhow::ensure!(
                        merged.diverged.is_none(),
                        "the charter file has diverged from the current charter"
                    );
                    if merged.charter.is_some() || !merged.peer_is_behind {
                        return Ok(());
                    }
                }
                Ok(replace_file(&path, &bytes)?)
            }
        };
        let written = tokio::task::spawn_blocking(write)
            .await
            .map_err(anyhow::Error::from);
        if let Err(error) = written.and_then(|written| written) {
            let error = format!("{error:#}");
            return tracing::warn!(
                error,
                "failed to update charter file; the store contains the current charter"
            );
        }
        self.config
            .send_modify(|config| Arc::make_mut(config).charter = charter);
    }

    async fn reload(&self) -> Result<ReloadResult, ServiceError> {
        let dir = self.config.borrow().dir.clone();
        let read = tokio::task::spawn_blocking(move || NodeConfig::load(&dir)).await;
        let read =
            read.map_err(|error| ServiceError::new(ServiceErrorKind::Fault, error.to_string()))?;
        let newer = read.map_err(|error| {
            ServiceError::new(ServiceErrorKind::Invalid, format!("{error:#}")).with_remedy(
                "fix the configuration and reload again; the node is still using the previous one",
            )
        })?;
        Ok(self.apply(self.with_revocations(newer)))
    }

    fn with_revocations(&self, mut config: NodeConfig) -> NodeConfig {
        config
            .api
            .apply_revocations(self.shared.site.read(|state| state.revoked_tokens.clone()));
        config
    }

    fn apply(&self, newer: NodeConfig) -> ReloadResult {
        let running = self.config.borrow().clone();
        let mut reloaded = ReloadResult {
            warnings: newer.warnings.clone(),
            ..ReloadResult::default()
        };
        for change in running.changes_to(&newer) {
            let keys = if change.needs_restart {
                &mut reloaded.needs_restart
            } else {
                &mut reloaded.changed
            };
            keys.push(change.key.to_owned());
        }
        let config = Arc::new(running.updated_by(newer));
        self.hub.set_subscribers_max(config.limits.subscribers);
        self.api
            .reconfigure(api_config(&config, self.helper.as_ref()));
        self.config.send_replace(config.clone());
        let peer_policy = PeerPolicy::new(config.mesh.peers, &config.peers);
        if self
            .shared
            .mailbox
            .try_post(
                Urgency::Control,
                Weight::SMALL,
                DriverInput::PeerPolicy(peer_policy),
            )
            .is_err()
        {
            reloaded.warnings.push(
                "peer changes were not applied because the node is overloaded; reload again"
                    .to_owned(),
            );
        }
        if self
            .shared
            .mailbox
            .try_post(
                Urgency::Control,
                Weight::SMALL,
                DriverInput::Sealing(config.sealing.clone()),
            )
            .is_err()
        {
            reloaded.warnings.push(
                "sealing keys and sealing.hold were not applied because the node is overloaded; reload again"
                    .to_owned(),
            );
        }
        self.origin_rate.store(
            config.limits.origin_entries_per_second,
            std::sync::atomic::Ordering::Relaxed,
        );
        if let Some(tls) = &config.api.tls {
            tls.certificate.refresh();
        }
        if config.log_level != running.log_level
            && let Err(error) = self.log.set(config.log_level)
        {
            reloaded.warnings.push(format!("{error:#}"));
        }
        match self.reload_charter(&config) {
            Ok(true) => reloaded.changed.push("node.charter_file".to_owned()),
            Ok(false) => {}
            Err(reason) => reloaded
                .warnings
                .push(format!("the charter file was not applied: {reason}")),
        }
        reloaded
    }

    /// Submits the charter file to the core if it extends the current charter. Returns whether it did.
    fn reload_charter(&self, config: &NodeConfig) -> Result<bool, String> {
        let trust = self.shared.trust.read().clone();
        let bytes = config.charter.encode();
        let merged = trust
            .charter()
            .merged(&bytes)
            .map_err(|error| error.to_string())?;
        if let Some(epoch) = merged.diverged {
            return Err(format!(
                "its epoch {epoch} conflicts with the current charter; run `vatra doctor` for instructions"
            ));
        }
        if merged.charter.is_none() {
            return Ok(false);
        }
        let weight = Weight {
            bytes: bytes.len(),
            ..Weight::SMALL
        };
        let posted = self.shared.mailbox.try_post(
            Urgency::Control,
            weight,
            DriverInput::Replica(Input::Charter { bytes }),
        );
        posted
            .map(|()| true)
            .map_err(|_| "the node is overloaded; reload again".to_owned())
    }
}
