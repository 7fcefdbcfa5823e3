//! Offline diagnosis from the node directory: configuration, key, certificate, charter, fence and store.

use std::path::Path;
use std::time::{Duration, Instant};

use vatra_api_types::IssueSeverity::{Critical, Note, Warning};
use vatra_api_types::{Diagnosis, Finding, RunState};
use vatra_config::NodeConfig;
use vatra_runtime::clock::wall;
use vatra_runtime::disk::free_space;
use vatra_runtime::maintenance::{self, StoppedStore};
use vatra_store::{OpenError, StoreLock};

use super::{
    ApiCertificate, Code, Facts, NodePaths, SealingFacts, StoreFacts, TlsCertificate,
    TrafficCounters, diagnose, finding, old_copies,
};

/// Time within which a stopping node releases its store after closing its API.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between attempts to acquire the store lock.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Diagnoses a node from its directory. `api_error` is the reason why the API request failed, or `None` if the API was
/// not tried.
///
/// # Errors
/// Fails if the configuration, a key, the certificate or the charter is invalid, or the store is not an ordinary
/// directory.
pub fn diagnose_offline(dir: &Path, api_error: Option<&str>) -> anyhow::Result<Diagnosis> {
    let config = NodeConfig::load(dir)?;
    maintenance::check_store_location(&config.store.path)?;

    let store_exists = probe_store(
        &config.store.path,
        api_error.map_or(Duration::ZERO, |_| SHUTDOWN_TIMEOUT),
    );
    let is_locked = matches!(store_exists, Err(OpenError::Locked { .. }));
    let mut is_lost = false;
    let (stored, store_finding) = match store_exists {
        Ok(false) => match maintenance::has_lost_store(&config) {
            Ok(has_lost) => {
                is_lost = has_lost;
                (None, None)
            }
            Err(error) => (
                None,
                Some(unreadable_store_finding(dir, &format!("{error:#}"))),
            ),
        },
        Ok(true) => match maintenance::inspect(&config) {
            Ok(stored) => (Some(stored), None),
            Err(error) => (
                None,
                Some(unreadable_store_finding(dir, &format!("{error:#}"))),
            ),
        },
        Err(OpenError::Locked { pid, .. }) => {
            (None, Some(locked_store_finding(pid, &config, api_error)))
        }
        Err(error) => (
            None,
            Some(unreadable_store_finding(
                dir,
                &format!("{:#}", anyhow::Error::new(error)),
            )),
        ),
    };

    let exists = stored.is_some() || store_finding.is_some();
    let mut facts = collect_facts(config, stored, exists);
    facts.store.is_lost = is_lost;

    let Diagnosis {
        node,
        name,
        member,
        at,
        mut findings,
        ..
    } = diagnose(&facts);
    findings.splice(..0, store_finding);
    if !is_locked {
        findings.insert(0, stopped_finding(dir, api_error.is_none()));
    }

    let state = if is_locked {
        RunState::Running
    } else {
        RunState::Stopped
    };
    Ok(Diagnosis::new(node, name, member, at, state, findings))
}

/// Returns whether the store exists, waiting up to `timeout` for another process to release its lock.
fn probe_store(store: &Path, timeout: Duration) -> Result<bool, OpenError> {
    let deadline = Instant::now() + timeout;
    loop {
        // Release the lock immediately, because opening the store acquires it again.
        match StoreLock::acquire(store) {
            Err(OpenError::Locked { .. }) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_POLL_INTERVAL)
            }
            result => return result.map(|lock| lock.is_some()),
        }
    }
}

/// Returns the finding for a stopped node. It is only a note if the user asked for an offline diagnosis.
fn stopped_finding(dir: &Path, is_expected: bool) -> Finding {
    let remedy = format!(
        "start its service, or run `vatra node run --dir {}`; if the node was stopped deliberately, use `vatra \
             doctor --stopped`",
        dir.display()
    );
    let message = "the node is not running, so it is not receiving, storing or forwarding alerts";
    let severity = if is_expected { Note } else { Critical };
    finding(severity, Code::NodeStopped, message, remedy)
}

fn collect_facts(mut config: NodeConfig, stored: Option<StoppedStore>, exists: bool) -> Facts {
    let stored = stored.unwrap_or_default();
    let own = config.certificate.certificate().clone();
    let peers = config
        .peers
        .iter()
        .map(|peer| peer.certificate.certificate().clone());
    let configured = config.charter.current().epoch;

    let mut unreadable = super::UnreadableState {
        files: super::unreadable_files(&config.dir),
        ..Default::default()
    };
    let mut unconfirmed = Vec::new();
    let mut ledger_lost_at = None;
    match vatra_config::ledger_file::read(&config.dir) {
        Ok(Some(ledger)) => {
            unconfirmed = ledger.unconfirmed();
            ledger_lost_at = ledger.lost_at();
        }
        Ok(None) => {}
        Err(reason) => unreadable.ledger = Some(reason),
    }
    match vatra_config::revocations::saved(&config.dir) {
        Ok(revoked) => config.api.apply_revocations(&revoked),
        Err(_) if unreadable.ledger.is_some() => {}
        Err(error) => config.warnings.push(format!("{error:#}")),
    }

    Facts {
        at: wall(),
        node: own.key,
        name: config.name.clone(),
        member: config.member,
        running_since: None,
        configuration: super::review(&config, wall()),
        incarnations: stored.incarnations,
        foreign_incarnations: Vec::new(),
        next_incarnation: stored.next_incarnation,
        store: StoreFacts {
            is_recovering: false,
            needs_rebuild: false,
            damaged: Vec::new(),
            has_erased_pages: false,
            deletions: super::deletions::DeletionFacts::default(),
            waived: None,
            read_only_reason: stored.read_only_reason,
            read_only_since: None,
            corrupt_rows: stored.corrupt_rows,
            free_bytes: free_space(&config.dir),
            exists,
            is_lost: false,
            old_copies: old_copies(&config.store.path),
        },
        forks: stored.forks,
        forked_records: Default::default(),
        revoked: stored.revoked,
        members: Vec::new(),
        peers: config.peer_keys().collect(),
        network: Default::default(),
        has_no_peers: config.has_no_peers(),
        shared_keys: Vec::new(),
        api_certificate: ApiCertificate::of(&config),
        tls_certificates: Vec::from_iter(TlsCertificate::of_mesh(&config)),
        certificates: [own].into_iter().chain(peers).collect(),
        received_certificates: stored.certificates,
        not_admitted: stored.not_admitted,
        other_charters: Vec::new(),
        charter_epochs: (stored.charter_epoch, configured),
        suppressions: Vec::new(),
        traffic: TrafficCounters::default(),
        quarantined_origins: Vec::new(),
        lacks_site_quorum: false,
        unlinked_siblings: Vec::new(),
        cuts: Vec::new(),
        own_windows: Vec::new(),
        coverage: Default::default(),
        warnings: config.warnings.clone(),
        load_failures: Vec::new(),
        unapplied: Ok(Vec::new()),
        suspect_clock: None,
        hlc_time: stored.hlc_time,
        contacts: Vec::new(),
        members_without_number: Vec::new(),
        records_near_limit: Vec::new(),
        awaited_labels: Default::default(),
        has_newer_content: stored.has_newer_content,
        newer_formats: Vec::new(),
        newer_records: Vec::new(),
        newer_statements: stored.newer_statements,
        unread_charter: stored.unread_charter.map(|unread| {
            let peer = unread.peer.map(|peer| peer.short());
            (peer.unwrap_or_else(|| "a bundle".to_owned()), unread.error)
        }),
        overdue_epoch: None,
        search_problem: None,
        paths: NodePaths {
            store: config.store.path.clone(),
            is_lab: config.key.purpose() == vatra_config::keys::Purpose::Lab,
            dir: config.dir,
        },
        site_state_lost_at: None,
        declared_missing: config.declared,
        ledger_lost_at,
        unreadable,
        limits: Vec::new(),
        quota: Default::default(),
        sealing: SealingFacts::default(),
        subscriptions: Vec::new(),
        delays: Vec::new(),
        sources: Vec::new(),
        lists_to_renew: Vec::new(),
        ageing_lists: Vec::new(),
        truncated_imports: Default::default(),
        alarm_senders: Default::default(),
        tokens: super::TokenFacts {
            revoked: super::ListedToken::revoked(&config.api),
            defined: config.api.tokens,
            last_used: Default::default(),
            shortages: Vec::new(),
            unconfirmed,
        },
    }
}

fn locked_store_finding(pid: Option<u32>, config: &NodeConfig, api_error: Option<&str>) -> Finding {
    let process = pid.map_or_else(|| "a process".to_owned(), |pid| format!("process {pid}"));
    let Some(api_error) = api_error else {
        let message = format!(
            "{process} has the store open, so the node is running and cannot be fully diagnosed offline"
        );
        let remedy = format!(
            "omit --stopped: `vatra doctor --dir {}` queries the running node",
            config.dir.display()
        );
        return finding(Warning, Code::NodeRunning, message, remedy);
    };

    let message = format!(
        "{process} has the store open, but the request to the API at {} failed: {api_error}",
        config.api.listen
    );
    let remedy = "check the end of the node's log; if the node is stuck, stop it with SIGTERM and start it again";
    finding(Critical, Code::NodeSilent, message, remedy)
}

fn unreadable_store_finding(dir: &Path, reason: &str) -> Finding {
    let remedy = format!(
        "run `vatra fsck --dir {}`; if that does not help, restore a backup with `vatra node restore`, or move \
             the store and the fence file away and start with an empty store, which peers will refill",
        dir.display()
    );
    let message = format!("failed to open the store: {reason}");
    finding(Critical, Code::StoreUnreadable, message, remedy)
}
