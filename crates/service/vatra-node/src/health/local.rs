//! Diagnostic rules for the local node: store, disk, incarnations, queues and configuration.

use vatra_api_types::IssueSeverity::{Critical, Note, Warning};
use vatra_api_types::Reachability;
use vatra_projection::incarnations::{REVEALED, format_incarnation};
use vatra_protocol::WallMs;
use vatra_protocol::charter::AdmitError;
use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;

use super::{
    CertificateUser, Code, Facts, FindingExt, Findings, IncarnationInfo, STARTUP_GRACE_MS,
    SharedKey, TlsCertificate, finding,
};

/// Free space below which the disk counts as nearly full.
const FREE_BYTES_LOW: u64 = 1 << 30;
/// Free space below which the node will soon reject writes.
const FREE_BYTES_CRITICAL: u64 = 64 << 20;
/// Mailbox length at which the driver counts as overloaded.
const QUEUE_LENGTH_HIGH: u64 = 10_000;
/// Age below which an incarnation counts as recent, in milliseconds.
const RECENT_INCARNATION_MS: u64 = 24 * 3_600_000;
/// Remaining validity at which a TLS certificate should be renewed, in milliseconds.
const CERTIFICATE_RENEWAL_MS: u64 = 14 * 24 * 3_600_000;
/// Number of incarnations within [`RECENT_INCARNATION_MS`] that indicates a recurring problem.
const RECENT_INCARNATIONS_MAX: usize = 4;

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    check_admission(facts, findings);
    check_store(facts, findings);
    check_incarnations(facts, findings);
    check_shared_keys(facts, findings);
    check_clock(facts, findings);
    check_erasure_and_pruning(facts, findings);
    check_traffic(facts, findings);
    check_configuration(facts, findings);
    check_api_certificate(facts, findings);
    for certificate in &facts.tls_certificates {
        check_tls_certificate(certificate, facts.at, findings);
    }
}

/// Reports a node that the current charter does not admit. A node that was disconnected before receiving the newer
/// charter cannot detect this.
fn check_admission(facts: &Facts, findings: &mut Findings) {
    let Some(error) = &facts.not_admitted else {
        return;
    };

    let code = if matches!(error.reason, AdmitError::Revoked(_)) {
        Code::KeyRevoked
    } else {
        Code::NotAdmitted
    };

    let message = format!(
        "{error}; peers reject its links, it cannot publish, and it will not start again once stopped"
    );
    findings.add(finding(Critical, code, message, error.remedy()));
}

fn check_store(facts: &Facts, findings: &mut Findings) {
    let store = &facts.store;
    let dir = facts.paths.dir.display();
    if store.is_lost {
        let message = format!(
            "the store at {} is missing, but the fence file in {dir} shows that one existed; if started now, \
                 the node begins with an empty store and a new incarnation",
            facts.paths.store.display()
        );
        let remedy = format!(
            "move the store back, or restore a backup with `vatra node restore --dir {dir}`; if neither is \
                 possible, start the node: peers will resend all entries, but entries that only this node had are \
                 lost"
        );
        findings.add(finding(Critical, Code::StoreLost, message, remedy));
    } else if !store.exists {
        let message = format!(
            "there is no store at {} because the node has never been started",
            facts.paths.store.display()
        );
        let remedy = format!("start the node with `vatra node run --dir {dir}`");
        findings.add(finding(Note, Code::StoreNew, message, remedy));
    }

    if let Some(reason) = store.read_only_reason {
        let message =
            format!("the store is read-only: {reason}; reads, streams and relaying still work");
        findings.add(
            finding(Critical, Code::StoreReadOnly, message, reason.remedy())
                .since(store.read_only_since),
        );
    }

    if store.corrupt_rows > 0 {
        let message = format!(
            "{} rows in the store are corrupt and are not being served",
            store.corrupt_rows
        );
        let remedy = format!(
            "check the disk; corrupt entries are fetched again automatically from linked peers. If this finding \
                 persists, stop the node and run `vatra fsck --dir {dir}` to see what cannot be repaired"
        );
        findings.add(finding(Warning, Code::StoreDamaged, message, remedy));
    }

    if let Some(free) = store.free_bytes
        && free < FREE_BYTES_LOW
        && store.read_only_reason.is_none()
    {
        let severity = if free < FREE_BYTES_CRITICAL {
            Critical
        } else {
            Warning
        };
        let message = format!("the store's disk has only {} free", mib(free));
        let remedy = "free up disk space; the node cannot publish while the disk is full";
        findings.add(finding(severity, Code::DiskLow, message, remedy));
    }

    for (path, bytes) in &store.old_copies {
        if store.damaged.iter().any(|damaged| damaged.path == *path) {
            continue;
        }

        let message = format!(
            "an unused store of {} remains at {}",
            mib(*bytes),
            path.display()
        );
        let remedy = "delete it once you have confirmed that the alerts that only this node had are back; erasures are not \
             applied to it";
        findings.add(finding(Note, Code::OldCopy, message, remedy).about(path.display()));
    }
}

fn check_erasure_and_pruning(facts: &Facts, findings: &mut Findings) {
    if facts.store.has_erased_pages {
        let remedy = "wait a minute for compaction; if this finding persists, the disk has no space for a copy of the \
                 store";
        let message = "free pages in the store may still contain erased data";
        findings.add(finding(Note, Code::ErasedBytes, message, remedy));
    }

    let unreachable_members = Vec::from_iter(
        facts
            .members
            .iter()
            .filter(|member| member.reachability == Reachability::Unreachable)
            .map(|member| member.member),
    );

    let Some(waived) = &facts.store.waived else {
        return;
    };

    for member in unreachable_members {
        if waived.contains(&member) {
            continue;
        }

        let remedy = format!(
            "no action needed; if the member is permanently gone, run `vatra charter retention DRAFT TIME \
                 --waive {member}`"
        );
        let message =
            format!("entries are not pruned until {member} is known to have received them");
        findings.add(finding(Note, Code::PruningWaits, message, remedy).about(member));
    }
}

fn check_incarnations(facts: &Facts, findings: &mut Findings) {
    if let Some(reason) = &facts.next_incarnation {
        let message = format!("the next start will open a new incarnation: {reason}");
        let remedy =
            "no action needed; entries of the previous incarnation will be fetched from peers";
        findings.add(finding(Note, Code::NextIncarnation, message, remedy));
    }

    let Some(incarnation) = facts.incarnations.last() else {
        return;
    };

    if let Some(reason) = &incarnation.reason {
        let message = format!(
            "incarnation {} was opened: {reason}; earlier entries are kept, and missing ones are fetched from \
                 peers",
            format_incarnation(incarnation.number)
        );
        let remedy = "no action needed if the store was repaired or restored, the node was moved, or its key was \
             rotated; otherwise check for a second node that uses this key";
        let note = finding(Note, Code::Incarnation, message, remedy);
        findings.add(note.since(Some(incarnation.opened)));
    }

    check_duplicate_writer(facts, incarnation, findings);
    let is_recent = |opened: WallMs| facts.at.0.saturating_sub(opened.0) < RECENT_INCARNATION_MS;
    let recent = facts
        .incarnations
        .iter()
        .filter(|incarnation| incarnation.reason.is_some() && is_recent(incarnation.opened))
        .count();
    if recent >= RECENT_INCARNATIONS_MAX {
        let message = format!("{recent} incarnations were opened in the last 24 hours");
        let remedy = "make sure that nothing is restoring old copies of the store, and that no other node uses this key";
        findings.add(finding(Warning, Code::IncarnationsMany, message, remedy));
    }
}

/// Detects another process that writes with this node's key, either in this node's log (causing a fork) or in its own
/// incarnation.
fn check_duplicate_writer(facts: &Facts, incarnation: &IncarnationInfo, findings: &mut Findings) {
    let Some(start) = facts.running_since else {
        return;
    };

    // Without a fork, the new incarnation only means that peers had more entries than a restored store.
    let is_forked = facts.forks.iter().any(|fork| fork.node == facts.node);
    let is_revealed = incarnation.reason.as_deref() == Some(REVEALED);
    let is_forked_now =
        is_revealed && is_forked && incarnation.opened.0 >= start.0 + STARTUP_GRACE_MS;

    // A restored store receives entries of its earlier incarnations from peers. Those were written before this start,
    // although their timestamps may be ahead by up to the tolerated clock skew.
    let late = start.0 + STARTUP_GRACE_MS + CLOCK_SKEW_FLAG_MS;
    let foreign = facts
        .foreign_incarnations
        .iter()
        .filter(|(_, written)| written.0 >= late)
        .max_by_key(|(_, at)| *at);
    let (evidence, since) = match foreign {
        Some((incarnation, written)) => (
            format!(
                "entries signed with its key were written in incarnation {}, which does not belong to this store",
                format_incarnation(*incarnation)
            ),
            *written,
        ),
        None if is_forked_now => (
            "it received entries signed with its key that it did not write".to_owned(),
            incarnation.opened,
        ),
        None => return,
    };

    let message = format!(
        "while this node was running, {evidence}; another process has its key or a copy of its store. No data \
             is lost, but both processes write as this node"
    );
    let remedy = "find and stop any copy of this host (use `vatra node init` to create a second node with its own key); if \
         there is no copy, the key may be stolen: revoke it with `vatra charter revoke`";
    findings.add(finding(Critical, Code::Twin, message, remedy).since(Some(since)));
}

/// Reports keys that two processes use at once, so that each displaces the other's links.
fn check_shared_keys(facts: &Facts, findings: &mut Findings) {
    for SharedKey {
        node,
        addresses: [one, other],
        since,
    } in &facts.shared_keys
    {
        let owner = node.as_deref().unwrap_or("this node");
        let message = format!(
            "two processes are using the key of {owner}, at {one} and {other}; they keep displacing each \
                 other's links, which delays the alerts of both"
        );

        let prefix = if node.is_some() {
            "ask its operator to "
        } else {
            ""
        };
        let remedy = format!(
            "{prefix}stop the process that is a copy (use `vatra node init` to create a second node with its \
                 own key); if no copy was made, the key is stolen: revoke it with `vatra charter revoke`"
        );
        let finding = finding(Warning, Code::Twin, message, remedy).since(Some(*since));
        findings.add(match node {
            Some(node) => finding.about(node),
            None => finding,
        });
    }
}

/// Compares the HLC with this node's wall clock. Skew between nodes is checked in the `clocks` module.
fn check_clock(facts: &Facts, findings: &mut Findings) {
    let ahead_ms = facts.hlc_time.0.saturating_sub(facts.at.0);
    if ahead_ms > CLOCK_SKEW_FLAG_MS {
        let ahead = format_minutes(ahead_ms / 60_000);
        let message = format!(
            "the logical timestamps that order changes are {ahead} ahead of this node's clock; the clock has \
                 been set back"
        );
        let remedy = "no action needed if this node's clock is correct; the timestamps restart at its next change";
        findings.add(finding(Note, Code::StampAhead, message, remedy));
    }
}

fn check_traffic(facts: &Facts, findings: &mut Findings) {
    let traffic = &facts.traffic;
    if traffic.panics > 0 {
        let message = format!(
            "the node has had {} internal errors (panics) since it started",
            traffic.panics
        );
        let remedy = "report this as a bug and attach the log; restart the node if anything has stopped working";
        findings.add(finding(Critical, Code::Faults, message, remedy));
    }

    super::audit::check(&traffic.audit, &facts.paths.dir, findings);
    super::audit::check_outages(traffic.outages_error.as_deref(), &facts.paths.dir, findings);
    if traffic.commits_failed > 0 {
        let message = format!(
            "{} commits have failed since the node started; none of them was acknowledged",
            traffic.commits_failed
        );
        let remedy = "check the disk, and search the node's log for `failed to commit batch`";
        findings.add(finding(Note, Code::CommitsFailed, message, remedy));
    }

    if traffic.queued >= QUEUE_LENGTH_HIGH {
        let message = format!("{} items are queued for writing", traffic.queued);
        let remedy = "check the load on the host and `vatra_commit_seconds` in /metrics; urgent alerts are still \
                 processed first";
        findings.add(finding(Warning, Code::QueueLong, message, remedy));
    }

    if traffic.shed > 0 {
        let message = format!(
            "{} pushes were dropped since the node started because a peer's queue was full; catch-up delivers \
                 them instead",
            traffic.shed
        );
        let remedy = "no action needed; if the count keeps rising, a link is too slow for the load";
        findings.add(finding(Note, Code::PushesShed, message, remedy));
    }

    if traffic.throttled > 0 {
        let message = format!(
            "{} pushed entries exceeded their origin's rate limit; catch-up delivers them instead",
            traffic.throttled
        );
        let remedy = "run `vatra status` to see which member has a backlog; ask that member to reduce its rate, or raise \
             limits.origin_entries_per_second";
        findings.add(finding(Note, Code::PushesThrottled, message, remedy));
    }

    if traffic.newer > 0 {
        let message = format!(
            "{} changes were written by a newer software version; they are stored and forwarded",
            traffic.newer
        );
        let remedy = "upgrade this node to see them in full";
        findings.add(finding(Note, Code::NewerChanges, message, remedy));
    }

    let rejected: Vec<String> = traffic
        .rejected
        .iter()
        .filter(|(_, count)| *count > 0)
        .map(|(reason, count)| format!("{count} for `{reason}`"))
        .collect();
    if !rejected.is_empty() {
        let mut message = format!(
            "data from peers has been rejected since the node started: {}",
            rejected.join(", ")
        );

        // No other finding covers a peer that has never been linked. It may be a stranger, so this stays a note.
        if let Some(reason) = &traffic.version_refusal {
            message = format!("{message}; when a peer last offered another version, {reason}");
        }

        let remedy = "search the node's log for `rejected` to see the peer and the reason";
        findings.add(finding(Note, Code::Refusals, message, remedy));
    }
}

/// Reports an unusable or expiring API certificate. Without a valid certificate, browsers and remote clients cannot
/// connect.
fn check_api_certificate(facts: &Facts, findings: &mut Findings) {
    let Some(certificate) = &facts.api_certificate else {
        return;
    };

    let file = certificate.file.display();
    if let Some(error) = &certificate.error {
        let (severity, impact) = match certificate.validity {
            Some(_) => (Warning, "the previous certificate is still being served"),
            None => (Critical, "the console and remote clients cannot connect"),
        };
        let message = format!("the API's TLS certificate cannot be used ({impact}): {error}");
        let remedy = "fix the certificate file; the node reloads it automatically";
        findings.add(finding(severity, Code::ApiCertificate, message, remedy));
    }

    let Some(remaining_ms) = certificate
        .validity
        .and_then(|it| time_to_renew(it, facts.at))
    else {
        return;
    };

    let (severity, message) = if remaining_ms == 0 {
        (
            Critical,
            format!(
                "the API's TLS certificate {file} has expired; the console and remote clients cannot connect"
            ),
        )
    } else {
        (
            Warning,
            format!(
                "the API's TLS certificate {file} expires in {}",
                format_minutes(remaining_ms / 60_000)
            ),
        )
    };

    let remedy = "renew the certificate and replace the file; the node reloads it automatically";
    findings.add(finding(
        severity,
        Code::ApiCertificateExpires,
        message,
        remedy,
    ));
}

/// Reports an expiring certificate of the mesh, a sink or a source. What then fails has its own finding.
fn check_tls_certificate(certificate: &TlsCertificate, now: WallMs, findings: &mut Findings) {
    let Some(remaining_ms) = time_to_renew(certificate.validity, now) else {
        return;
    };

    let (user, remedy) = match &certificate.user {
        CertificateUser::Mesh => (
            "[mesh.tls]".to_owned(),
            "renew the certificate and replace the file; the node reloads it automatically",
        ),
        CertificateUser::Sink(name) => (
            format!("sink {name}"),
            "repeat its `vatra sink add` with the renewed --client-cert and with --replace",
        ),
        CertificateUser::Source(name) => (
            format!("source {name}"),
            "repeat its `vatra source add` with the renewed --client-cert and with --replace",
        ),
    };
    let state = match remaining_ms {
        0 => "has expired".to_owned(),
        _ => format!("expires in {}", format_minutes(remaining_ms / 60_000)),
    };

    let message = format!("the TLS certificate of {user} {state}");
    findings.add(finding(Warning, Code::CertificateExpires, message, remedy).about(user));
}

/// Returns the rest of the `validity` of a certificate in milliseconds, if it should be renewed at `now`.
fn time_to_renew(validity: (WallMs, WallMs), now: WallMs) -> Option<u64> {
    let (begins, expires) = validity;
    let remaining_ms = expires.0.saturating_sub(now.0);

    // For short-lived certificates, warn only in the last quarter of the validity period.
    let notice_ms = CERTIFICATE_RENEWAL_MS.min(expires.0.saturating_sub(begins.0) / 4);
    (remaining_ms <= notice_ms).then_some(remaining_ms)
}

fn check_configuration(facts: &Facts, findings: &mut Findings) {
    for warning in &facts.warnings {
        let remedy = format!(
            "fix node.toml, then verify it with `vatra node check --dir {}`",
            facts.paths.dir.display()
        );
        findings.add(finding(Warning, Code::Configuration, warning, remedy));
    }

    for failure in &facts.load_failures {
        let message = format!("{failure}; the node keeps what it had loaded before");
        let remedy = "correct the file, which the node then loads by itself; an invalid file also stops backups and the \
             node's next start; if the removal of the current key or of all tokens is intended, run `vatra node reload`";
        findings.add(finding(Warning, Code::Configuration, message, remedy));
    }

    check_unapplied_changes(facts, findings);
    if facts.has_no_peers {
        let message = "no peers are configured, so the node does not connect to any other node";
        let remedy =
            "set mesh.peers = \"charter\" in node.toml, or add peers with `vatra peer add`";
        findings.add(finding(Note, Code::NoPeers, message, remedy));
    }

    let (current, configured) = facts.charter_epochs;
    if configured < current {
        let message =
            format!("charter.vatra is at epoch {configured}, but the current epoch is {current}");
        let remedy = "no action needed; the store contains the newer charter";
        findings.add(finding(Note, Code::CharterFileOld, message, remedy));
    }

    if facts.paths.is_lab {
        let message = "the node's key was generated for a lab";
        let remedy = "never use this key in production; create a new node with `vatra node init`";
        findings.add(finding(Note, Code::LabKey, message, remedy));
    }
}

/// Reports configuration changes that the running node has not applied.
fn check_unapplied_changes(facts: &Facts, findings: &mut Findings) {
    let dir = facts.paths.dir.display();
    let changes = match &facts.unapplied {
        Ok(changes) => changes,
        Err(error) if facts.load_failures.iter().any(|it| it.ends_with(error)) => return,
        Err(error) => {
            let message = format!(
                "the changed configuration is invalid, so the node is still using the previous one: {error}"
            );
            return findings.add(finding(
                Note,
                Code::Configuration,
                message,
                "fix the configuration, or the node will fail to restart",
            ));
        }
    };

    let keys = |needs_restart: bool| {
        let keys = changes
            .iter()
            .filter(|change| change.needs_restart == needs_restart)
            .map(|change| change.key);
        keys.collect::<Vec<_>>().join(", ")
    };
    for (keys, remedy) in [
        (
            keys(false),
            format!("apply them with `vatra node reload --dir {dir}`"),
        ),
        (
            keys(true),
            "restart the node when convenient; these settings require a restart".to_owned(),
        ),
    ] {
        if !keys.is_empty() {
            let message = format!("configuration changes have not been applied yet: {keys}");
            findings.add(finding(Note, Code::Configuration, message, remedy));
        }
    }
}

/// Formats a duration as minutes, hours or days, depending on its length.
fn format_minutes(minutes: u64) -> String {
    match minutes {
        0..120 => format!("{minutes} minutes"),
        120..2_880 => format!("{} hours", minutes / 60),
        _ => format!("{} days", minutes / 1_440),
    }
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}
