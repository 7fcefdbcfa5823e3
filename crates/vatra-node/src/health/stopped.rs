//! The facts of a node that does not run, from its directory: configuration, key, certificate, charter, fence, store.

use std::path::Path;
use std::time::{Duration, Instant};

use vatra_api::Gravity::{Critical, Note, Warning};
use vatra_api::{Diagnosis, Finding, RunState};
use vatra_store::{OpenError, StoreLock};

use super::{
    ApiCertificate, Facts, NodePaths, SealingFacts, StoreFacts, Traffic, diagnose, finding, old_copies, space_of,
};
use crate::config::NodeConfig;
use crate::maintenance::{self, StoppedStore};
use crate::wall;

/// The finding of a node that runs although its directory alone was to be looked at.
pub const RUNNING: &str = "node-running";
/// The finding of a node that has its store open and does not answer.
pub const SILENT: &str = "node-silent";

/// The finding of a node that does not run.
const STOPPED: &str = "node-stopped";

/// A node that was told to stop ends its API first, and lets go of its store within this time.
const STOPS_WITHIN: Duration = Duration::from_secs(6);
/// Time between looks at the lock of its store.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Judges a node by its directory. `silence` is why its API was of no use; `None` if it was not asked.
///
/// # Errors
/// The configuration, a key, the certificate or the charter is not acceptable: the message says which and why.
pub fn examine(dir: &Path, silence: Option<&str>) -> anyhow::Result<Diagnosis> {
    let config = NodeConfig::load(dir)?;
    let is_there = is_store_there(&config.store.path, silence.map_or(Duration::ZERO, |_| STOPS_WITHIN));
    let is_held = matches!(is_there, Err(OpenError::Locked { .. }));
    let mut is_lost = false;
    let (stored, trouble) = match is_there {
        Ok(false) => match maintenance::has_lost_store(&config) {
            Ok(has_lost) => {
                is_lost = has_lost;
                (None, None)
            }
            Err(error) => (None, Some(unreadable(dir, &format!("{error:#}")))),
        },
        Ok(true) => match maintenance::look(&config) {
            Ok(stored) => (Some(stored), None),
            Err(error) => (None, Some(unreadable(dir, &format!("{error:#}")))),
        },
        Err(OpenError::Locked { pid, .. }) => (None, Some(held(pid, &config, silence))),
        Err(error) => (None, Some(unreadable(dir, &format!("{:#}", anyhow::Error::new(error))))),
    };
    let exists = stored.is_some() || trouble.is_some();
    let mut facts = facts(config, stored, exists);
    facts.store.is_lost = is_lost;
    let Diagnosis { node, name, member, at, mut findings, .. } = diagnose(&facts);
    findings.splice(..0, trouble);
    if !is_held {
        findings.insert(0, stopped(dir, silence.is_none()));
    }
    let state = if is_held { RunState::Running } else { RunState::Stopped };
    Ok(Diagnosis::new((node, name, member), at, state, findings))
}

/// Whether there is a store that no process has open. One that is open is given time to be closed.
fn is_store_there(store: &Path, within: Duration) -> Result<bool, OpenError> {
    let deadline = Instant::now() + within;
    loop {
        // The lock is let go of at once: opening the store takes it again.
        match StoreLock::acquire(store) {
            Err(OpenError::Locked { .. }) if Instant::now() < deadline => std::thread::sleep(LOOK_AGAIN),
            result => return result.map(|lock| lock.is_some()),
        }
    }
}

/// A node that does not run; whoever asked for its directory alone knows that already.
fn stopped(dir: &Path, is_known: bool) -> Finding {
    let remedy = format!(
        "start it: by its service, or `vatra node run --dir {}`; `vatra doctor --stopped` judges a node that is stopped \
         on purpose",
        dir.display()
    );
    let what = "the node does not run: it takes, keeps and passes on nothing";
    finding(if is_known { Note } else { Critical }, STOPPED, what, remedy)
}

fn facts(config: NodeConfig, stored: Option<StoppedStore>, exists: bool) -> Facts {
    let stored = stored.unwrap_or_default();
    let own = config.certificate.certificate().clone();
    let peers = config.peers.iter().map(|peer| peer.certificate.certificate().clone());
    let configured = config.charter.current().epoch;
    Facts {
        at: wall(),
        who: (own.key, config.name.clone(), config.member),
        running_since: None,
        incarnations: stored.incarnations,
        incarnations_elsewhere: Vec::new(),
        next_incarnation: stored.next_incarnation,
        store: StoreFacts {
            is_unconfirmed: false,
            keeps_erased: false,
            waived: None,
            refuses_writes: stored.refuses_writes,
            refuses_since: None,
            damaged: stored.damaged,
            free_bytes: space_of(&config.dir),
            exists,
            is_lost: false,
            old_copies: old_copies(&config.store.path),
        },
        forks: stored.forks,
        revoked: stored.revoked,
        members: Vec::new(),
        peers: config.peer_keys().collect(),
        dials_nobody: config.dials_nobody(),
        shared_keys: Vec::new(),
        api_certificate: ApiCertificate::of(&config),
        certificates: [own].into_iter().chain(peers).collect(),
        heard_certificates: stored.certificates,
        not_admitted: stored.not_admitted,
        other_charters: Vec::new(),
        charter_epochs: (stored.charter_epoch, configured),
        quarantine: Vec::new(),
        traffic: Traffic::default(),
        lacks_site_quorum: false,
        cuts: Vec::new(),
        warnings: config.warnings.clone(),
        unapplied: Ok(Vec::new()),
        stamp: stored.stamp,
        contacts: Vec::new(),
        place: NodePaths {
            store: config.store.path.clone(),
            is_lab: config.key.purpose() == crate::config::keys::Purpose::Lab,
            dir: config.dir,
        },
        sealing: SealingFacts::default(),
        subscriptions: Vec::new(),
    }
}

fn held(pid: Option<u32>, config: &NodeConfig, silence: Option<&str>) -> Finding {
    let process = pid.map_or_else(|| "a process".to_owned(), |pid| format!("process {pid}"));
    let Some(silence) = silence else {
        let what =
            format!("{process} has the store open, so the node runs, and its directory alone tells little of it");
        let remedy = format!("leave out --stopped: `vatra doctor --dir {}` asks the node", config.dir.display());
        return finding(Warning, RUNNING, what, remedy);
    };
    let what = format!("{process} has the store open, but the API at {} was of no use: {silence}", config.api.listen);
    let remedy = "look at the end of the node's log; if it is stuck, stop it with SIGTERM and start it again";
    finding(Critical, SILENT, what, remedy)
}

fn unreadable(dir: &Path, why: &str) -> Finding {
    let remedy = format!(
        "run `vatra fsck --dir {}`; if it does not help, put a backup in place with `vatra node restore`, or move store \
         and fence away and start empty: peers send everything again",
        dir.display()
    );
    finding(Critical, "store-unreadable", format!("the store cannot be opened: {why}"), remedy)
}
