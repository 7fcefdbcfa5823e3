//! Configuration reload at runtime: of everything on request, and of sealing keys and tokens when their files change.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;
use vatra_api_types::{ReloadResult, ServiceError, ServiceErrorKind};
use vatra_config::directory::lock_files;
use vatra_config::layout::WARNINGLISTS_DIR;
use vatra_config::{ApiConfig, FileVersions, NodeConfig, read_charter, revocations};
use vatra_protocol::charter::Charter;
use vatra_replica::Input;
use vatra_runtime::threads::driver::{DriverHandle, DriverInput};
use vatra_runtime::threads::mailbox::{Urgency, Weight};
use vatra_runtime::threads::peer_policy::PeerPolicy;
use vatra_runtime::threads::rate_limit::OriginRate;
use vatra_site::Site;
use vatra_store::replace_file;

use crate::read::Catalog;

/// Maximum number of queued reload requests.
pub(crate) const RELOADS_QUEUED_MAX: usize = 16;

/// Interval between checks of the tokens file and the sealing keys.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Channel for the result of a reload request.
pub(crate) type ReloadReply = oneshot::Sender<Result<ReloadResult, ServiceError>>;

/// Applies a configuration to what runs on top of the node, such as the HTTP API. Returns warnings for the operator.
pub type ConfigListener = Box<dyn FnMut(&NodeConfig) -> Vec<String> + Send>;

/// Applies configuration changes, with handles to every component that they affect.
pub(crate) struct Reloader {
    /// The active configuration.
    pub(crate) config: watch::Sender<Arc<NodeConfig>>,
    pub(crate) shared: Arc<DriverHandle>,
    pub(crate) origin_rate: OriginRate,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) listener: Mutex<Option<ConfigListener>>,
}

impl Reloader {
    /// Keeps the active configuration up to date. Never returns.
    pub(crate) async fn run(
        self: Arc<Self>,
        requests: mpsc::Receiver<ReloadReply>,
        revocations: watch::Receiver<()>,
    ) {
        // The files are checked concurrently, so that a slow mount does not delay a revocation.
        let (changes, changed_files) = mpsc::channel(1);
        tokio::join!(
            self.watch_credentials(changes),
            self.serve(requests, revocations, changed_files)
        );
    }

    /// Applies reloads, token revocations and changed files one at a time, and keeps the charter file up to date.
    async fn serve(
        &self,
        mut requests: mpsc::Receiver<ReloadReply>,
        mut revocations: watch::Receiver<()>,
        mut changed_files: mpsc::Receiver<FileVersions>,
    ) {
        self.announce_sealing_keys(&self.config.borrow());
        self.sync_charter_file().await;

        loop {
            tokio::select! {
                Some(reply) = requests.recv() => {
                    let result = self.reload().await;
                    self.sync_charter_file().await;
                    log_result(&result);

                    // The client may have disconnected.
                    let _ = reply.send(result);
                }
                Ok(()) = revocations.changed() => {
                    let config = NodeConfig::clone(&self.config.borrow());
                    self.activate(Arc::new(self.with_revocations(config)));
                }
                Some(versions) = changed_files.recv() => self.load_credentials(versions).await,
                () = self.shared.charter_changed.notified() => self.sync_charter_file().await,
            }
        }
    }

    /// Sends the versions of the tokens file and the sealing keys whenever those files must be loaded. Never returns.
    async fn watch_credentials(&self, changes: mpsc::Sender<FileVersions>) {
        let mut previous = FileVersions::default();
        loop {
            sleep(FILE_CHECK_INTERVAL).await;
            let config = self.config.borrow().clone();
            let is_retry = !config.load_failures.is_empty();
            let loaded = config.credential_versions.clone();

            let read = tokio::task::spawn_blocking(move || config.read_credential_versions());
            let Ok(versions) = read.await else {
                continue;
            };

            // The first half of a tokens file can be valid, so wait until the files have stopped changing.
            let is_stable = versions == previous;
            if is_stable && (is_retry || versions != loaded) {
                // If the channel is full, the next check sends the versions again.
                let _ = changes.try_send(versions.clone());
            }
            previous = versions;
        }
    }

    /// Applies the tokens file and the sealing keys, unless they have changed again since they were at `versions`.
    async fn load_credentials(&self, versions: FileVersions) {
        let running = self.config.borrow().clone();
        let base = running.clone();
        let charter = self.shared.trust.read().charter().clone();
        let read =
            tokio::task::spawn_blocking(move || base.with_credentials_at(versions, &charter));
        let Ok(Some(newer)) = read.await else {
            return;
        };

        let mut newer = self.with_revocations(newer);
        if newer.sealing != running.sealing
            && !self.post(DriverInput::Sealing(newer.sealing.clone()))
        {
            newer.sealing = running.sealing.clone();
            let failure = "the sealing keys were not loaded: the node is overloaded";
            newer.load_failures.push(failure.to_owned());
        }

        let changed = Vec::from_iter(running.changes_to(&newer).iter().map(|change| change.key));
        let is_repetition = changed.is_empty()
            && newer.credential_versions == running.credential_versions
            && newer.load_failures == running.load_failures;
        if is_repetition {
            return;
        }

        if !changed.is_empty() {
            tracing::info!(changed = changed.join(", "), "loaded changed files");
        }
        for error in &newer.load_failures {
            tracing::warn!(
                error,
                "failed to load a changed file; keeping the previous state"
            );
        }
        for warning in token_warnings(&running.api, &newer.api, &self.shared.site) {
            tracing::warn!("{warning}");
        }

        // `vatra token remove` deletes the token from the file, and must remain repeatable for the siblings' sake.
        for token in &running.api.revoked_tokens {
            let api = &mut newer.api;
            let is_known = api.revoked_tokens.iter().any(|it| it.name == token.name);
            if !is_known && api.revoked_hashes.contains(&hex::encode(token.sha256)) {
                api.revoked_tokens.push(token.clone());
            }
        }

        let config = Arc::new(newer);
        self.activate(config.clone());
        self.announce_sealing_keys(&config);
    }

    /// Calls `listener` with the active configuration, and from now on with each new one.
    pub(crate) fn set_listener(&self, mut listener: ConfigListener) {
        let mut slot = self.listener.lock();
        let config = self.config.borrow().clone();

        listener(&config);
        *slot = Some(listener);
    }

    /// Makes `config` the active configuration, and returns the listener's warnings.
    fn activate(&self, config: Arc<NodeConfig>) -> Vec<String> {
        // The listener comes first, because a revocation is reported as effective as soon as the configuration has it.
        let mut listener = self.listener.lock();
        let warnings = match &mut *listener {
            Some(listener) => listener(&config),
            None => Vec::new(),
        };

        self.shared.site.set_tokens(config.api.token_hashes());
        self.config.send_replace(config);
        warnings
    }

    /// Tells the site which sealing keys this node has, so that a rekey at a sibling can name the nodes that lack one.
    fn announce_sealing_keys(&self, config: &NodeConfig) {
        let ids = config.sealing.keys.public().copied();
        self.shared.site.set_sealing_keys(ids.collect());
    }

    /// Writes the current charter to the charter file, which CLI commands read. A file that has diverged is left alone.
    async fn sync_charter_file(&self) {
        let charter = self.shared.trust.read().charter().clone();
        let config = self.config.borrow().clone();

        let current = charter.clone();
        let written = tokio::task::spawn_blocking(move || write_charter(&config, &current)).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(error.into())) {
            let error = format!("{error:#}");
            tracing::warn!(
                error,
                "failed to update charter file; the store contains the current charter"
            );
            return;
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

        let recorded = revocations::apply(&newer.dir, &self.shared.site).await;
        let newer = self.with_revocations(newer);
        let token_warnings =
            token_warnings(&self.config.borrow().api, &newer.api, &self.shared.site);

        let mut result = self.apply(newer);
        result.warnings.extend(token_warnings);
        if let Err(error) = recorded {
            result.warnings.push(format!("{error:#}"));
        }

        let catalog = self.catalog.clone();
        let has_changed =
            tokio::task::spawn_blocking(move || catalog.blocklists.reload_warninglists()).await;
        if has_changed.unwrap_or_default() {
            result.changed.push(WARNINGLISTS_DIR.to_owned());
        }
        result.warnings.extend(self.catalog.blocklists.warnings());
        Ok(result)
    }

    fn with_revocations(&self, mut config: NodeConfig) -> NodeConfig {
        config
            .api
            .apply_revocations(&self.shared.site.revocations());
        config
    }

    fn apply(&self, newer: NodeConfig) -> ReloadResult {
        let running = self.config.borrow().clone();
        let mut result = ReloadResult {
            warnings: newer.warnings.clone(),
            ..ReloadResult::default()
        };
        for change in running.changes_to(&newer) {
            if change.needs_restart {
                result.needs_restart.push(change.key.to_owned());
            } else {
                result.changed.push(change.key.to_owned());
            }
        }

        let config = Arc::new(running.updated_by(newer));
        self.catalog.set_subscribers_max(config.limits.subscribers);
        result.warnings.extend(self.activate(config.clone()));

        let peer_policy = PeerPolicy::new(config.mesh.peers, &config.peers);
        if !self.post(DriverInput::PeerPolicy(peer_policy)) {
            let warning =
                "peer changes were not applied because the node is overloaded; reload again";
            result.warnings.push(warning.to_owned());
        }
        if !self.post(DriverInput::Sealing(config.sealing.clone())) {
            let warning = "sealing keys and sealing.hold were not applied because the node is overloaded; reload again";
            result.warnings.push(warning.to_owned());
        }

        self.announce_sealing_keys(&config);
        self.origin_rate
            .store(config.limits.origin_entries_per_second, Ordering::Relaxed);
        if let Some(tls) = &config.api.tls {
            tls.certificate.refresh();
        }

        match self.reload_charter(&config) {
            Ok(true) => result.changed.push("node.charter_file".to_owned()),
            Ok(false) => {}
            Err(reason) => result
                .warnings
                .push(format!("the charter file was not applied: {reason}")),
        }

        result
    }

    /// Sends `input` to the driver. Returns `false` if its mailbox is full.
    fn post(&self, input: DriverInput) -> bool {
        self.shared
            .mailbox
            .try_post(Urgency::Control, Weight::SMALL, input)
            .is_ok()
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

/// Returns a warning for each token whose state is not what an edit of the files suggests.
fn token_warnings(running: &ApiConfig, newer: &ApiConfig, site: &Site) -> Vec<String> {
    let mut warnings = Vec::new();
    for token in &newer.revoked_tokens {
        warnings.push(format!(
            "token {:?} is revoked and stays rejected; delete its [[api.token]] table",
            token.name
        ));
    }

    for token in &running.tokens {
        let is_kept = newer.tokens.iter().any(|it| it.sha256 == token.sha256);
        if !is_kept && !site.is_token_revoked(&hex::encode(token.sha256)) {
            warnings.push(format!(
                "token {:?} was deleted from this node's files, but not revoked; it works wherever a file lists it, \
                 until you run `vatra token remove` on such a node",
                token.name
            ));
        }
    }

    warnings
}

/// Merges `charter` into the charter file. Fails if the file is on a branch that `charter` does not replace.
pub(super) fn write_charter(config: &NodeConfig, charter: &Charter) -> anyhow::Result<()> {
    // The reloader and the API both write each new charter, and the lock on the directory does not wait.
    static WRITER: Mutex<()> = Mutex::new(());
    let _writer = WRITER.lock();

    // The second of them must not lock the directory, or the operator's next command could fail.
    let path = &config.charter_file;
    if updated_charter_file(path, charter)?.is_none() {
        return Ok(());
    }

    let _lock = lock_files(&config.dir)?;
    if let Some(bytes) = updated_charter_file(path, charter)? {
        replace_file(path, &bytes)?;
    }
    Ok(())
}

/// Returns the content of the charter file merged with `charter`, or `None` if the file is up to date.
fn updated_charter_file(path: &Path, charter: &Charter) -> anyhow::Result<Option<Vec<u8>>> {
    let bytes = charter.encode();
    if !path.exists() {
        return Ok(Some(bytes));
    }

    let merged = read_charter(path)?.merged(&bytes)?;
    anyhow::ensure!(
        merged.diverged.is_none(),
        "the charter file has diverged from the current charter"
    );
    Ok(merged.charter.map(|newer| newer.encode()))
}

fn log_result(result: &Result<ReloadResult, ServiceError>) {
    let result = match result {
        Ok(result) => result,
        Err(error) => {
            return tracing::error!(%error, "failed to reload configuration; keeping the previous one");
        }
    };

    tracing::info!(
        changed = result.changed.join(", "),
        "reloaded configuration"
    );
    for key in &result.needs_restart {
        tracing::warn!(key, "configuration change needs a restart");
    }
    for warning in &result.warnings {
        tracing::warn!("{warning}");
    }
}
