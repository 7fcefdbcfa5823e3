//! Rules about the node itself: store, disk, incarnations, queues, configuration.

use vatra_api::Gravity::{Critical, Note, Warning};
use vatra_api::Standing;
use vatra_model::WallMs;
use vatra_model::charter::AdmitError;
use vatra_model::limits::CLOCK_SKEW_FLAG_MS;
use vatra_projection::incarnations::{REVEALED, shown};

use super::{Facts, FindingDetail, Findings, IncarnationNote, SETTLING_MS, SharedKey, finding};

/// Below so much free space a disk is nearly full.
const FREE_BYTES_LOW: u64 = 1 << 30;
/// Below so much a node will soon refuse writes.
const FREE_BYTES_CRITICAL: u64 = 64 << 20;
/// Items waiting for the driver at which it does not keep up.
const WAITING_HIGH: u64 = 10_000;
/// An incarnation that began less than this before is worth a look, in milliseconds.
const YOUNG_INCARNATION_MS: u64 = 24 * 3_600_000;
/// Time left to a certificate from which on somebody should renew it.
const CERTIFICATE_LEFT_MS: u64 = 14 * 24 * 3_600_000;
/// Incarnations begun within [`YOUNG_INCARNATION_MS`] from which something is wrong with more than one of them.
const YOUNG_INCARNATIONS_MAX: usize = 4;

pub(super) fn judge(facts: &Facts, found: &mut Findings) {
    judge_admission(facts, found);
    judge_store(facts, found);
    judge_incarnations(facts, found);
    judge_shared_keys(facts, found);
    judge_clock(facts, found);
    judge_forgetting(facts, found);
    judge_traffic(facts, found);
    judge_files(facts, found);
    judge_api_certificate(facts, found);
}

/// What the charter in force says of this node. One that was cut off before a newer charter came cannot know better.
fn judge_admission(facts: &Facts, found: &mut Findings) {
    let Some(error) = &facts.not_admitted else { return };
    let code = if matches!(error.why, AdmitError::Revoked(_)) { "key-revoked" } else { "not-admitted" };
    let what =
        format!("{error}; no node links with it, it publishes nothing, and once stopped it does not start again");
    found.add(finding(Critical, code, what, error.remedy()));
}

fn judge_store(facts: &Facts, found: &mut Findings) {
    let store = &facts.store;
    let dir = facts.place.dir.display();
    if store.is_lost {
        let what = format!(
            "the store at {} is lost: it is not there, though the fence in {dir} tells of an earlier one; started like \
             this, the node begins empty and in a new incarnation",
            facts.place.store.display()
        );
        let remedy = format!(
            "mount the disk that the store is on, or put a backup in place with `vatra node restore --dir {dir}`; if \
             there is neither, start the node: peers send everything again, but what only this node held is gone"
        );
        found.add(finding(Critical, "store-lost", what, remedy));
    } else if !store.exists {
        let what = format!("there is no store at {} yet: the node was never started", facts.place.store.display());
        found.add(finding(Note, "store-new", what, format!("start it: `vatra node run --dir {dir}`")));
    }
    if let Some(reason) = store.refuses_writes {
        let what = format!("the store takes no writes: {reason}; reads, streams and relaying go on");
        found.add(finding(Critical, "store-read-only", what, reason.remedy()).since(store.refuses_since));
    }
    if store.damaged > 0 {
        let what = format!("{} rows of the store are damaged; they are not served", store.damaged);
        let remedy = format!(
            "look at the disk; damaged entries are fetched again while peers are linked. If the finding stays, stop the \
             node and run `vatra fsck --dir {dir}`: it tells what cannot be put back"
        );
        found.add(finding(Warning, "store-damaged", what, remedy));
    }
    if let Some(free) = store.free_bytes.filter(|free| *free < FREE_BYTES_LOW && store.refuses_writes.is_none()) {
        let gravity = if free < FREE_BYTES_CRITICAL { Critical } else { Warning };
        let what = format!("the store's disk has {} left", mib(free));
        let remedy = "make room; when it is full, publishing is refused until there is space again";
        found.add(finding(gravity, "disk-low", what, remedy));
    }
    for (path, bytes) in &store.old_copies {
        let what = format!("an unused store of {} is kept at {}", mib(*bytes), path.display());
        let remedy = "remove it once alerts that only this node held are seen to be back: erasures do not reach it";
        found.add(finding(Note, "old-copy", what, remedy).about(path.display()));
    }
}

fn judge_forgetting(facts: &Facts, found: &mut Findings) {
    if facts.store.keeps_erased {
        let remedy =
            "wait a minute; if it stays, the disk has no room for a copy of the store, or the engine is not redb";
        found.add(finding(Note, "erased-bytes", "free pages of the store may still hold what was erased", remedy));
    }
    let away = Vec::from_iter(
        facts.members.iter().filter(|member| member.standing == Standing::Unreachable).map(|member| member.member),
    );
    let is_alone = !away.is_empty() && away.len() + 1 == facts.members.len();
    if is_alone && facts.store.is_unconfirmed && facts.incarnations.last().is_some_and(|last| last.reason.is_some()) {
        let what = "the store may be an old copy, and no peer was heard since: it may serve records that were erased";
        found.add(finding(
            Warning,
            "erasures-unconfirmed",
            what,
            "link it with any member: erasures apply at first contact",
        ));
    }
    for member in
        away.iter().filter(|member| facts.store.waived.as_ref().is_some_and(|waived| !waived.contains(member)))
    {
        let remedy =
            format!("nothing, unless it is gone for good: `vatra charter retention DRAFT TIME --waive {member}`");
        found.add(
            finding(Note, "pruning-waits", format!("nothing is pruned that {member} is not known to hold"), remedy)
                .about(member),
        );
    }
}

fn judge_incarnations(facts: &Facts, found: &mut Findings) {
    if let Some(reason) = &facts.next_incarnation {
        let what = format!("the next start opens a new incarnation: {reason}");
        let remedy = "nothing: entries that peers hold of the earlier one are fetched back";
        found.add(finding(Note, "next-incarnation", what, remedy));
    }
    let Some(incarnation) = facts.incarnations.last() else { return };
    if let Some(reason) = &incarnation.reason {
        let what = format!(
            "incarnation {} was opened: {reason}; what was written before it is kept and fetched back from peers",
            shown(incarnation.number)
        );
        let remedy = "nothing, if a store was repaired or put back, or a node was moved; else look for a second node with this key";
        found.add(finding(Note, "incarnation", what, remedy).since(Some(incarnation.opened)));
    }
    judge_writing_twin(facts, incarnation, found);
    let is_young = |opened: WallMs| facts.at.0.saturating_sub(opened.0) < YOUNG_INCARNATION_MS;
    let young = facts
        .incarnations
        .iter()
        .filter(|incarnation| incarnation.reason.is_some() && is_young(incarnation.opened))
        .count();
    if young >= YOUNG_INCARNATIONS_MAX {
        let what = format!("{young} incarnations were opened within a day");
        let remedy = "make sure that nothing puts old copies of the store back, and that no second node has this key";
        found.add(finding(Warning, "incarnations-many", what, remedy));
    }
}

/// Another process writes in this node's name: in this node's own log, which forks, or in an incarnation of its own.
fn judge_writing_twin(facts: &Facts, incarnation: &IncarnationNote, found: &mut Findings) {
    let Some(start) = facts.running_since else { return };
    // Without a fork, peers only held more than a store that was put back.
    let is_forked = facts.forks.iter().any(|fork| fork.node == facts.who.0);
    let is_revealed = incarnation.reason.as_ref().is_some_and(|reason| reason.starts_with(REVEALED));
    let is_forked_now = is_revealed && is_forked && incarnation.opened.0 >= start.0 + SETTLING_MS;
    // What a restored store lacks of its own earlier incarnations comes back from peers, but was written before the start, by
    // stamps that may run ahead of the clock by what is not even flagged.
    let late = start.0 + SETTLING_MS + CLOCK_SKEW_FLAG_MS;
    let elsewhere =
        facts.incarnations_elsewhere.iter().filter(|(_, written)| written.0 >= late).max_by_key(|(_, at)| *at);
    let (how, since) = match elsewhere {
        Some((incarnation, written)) => (
            format!(
                "entries in its name were written in incarnation {}, which is none of this store",
                shown(*incarnation)
            ),
            *written,
        ),
        None if is_forked_now => ("entries in its name came up that it did not write".to_owned(), incarnation.opened),
        None => return,
    };
    let what = format!(
        "while this node ran, {how}: another process has its key, or had its store; nothing is lost, but both write in \
         this node's name"
    );
    let remedy = "look for a copy of this machine and stop it; `vatra node clone` makes a second node with a key of its \
                  own; if there is no copy, the key may be stolen: revoke it with `vatra charter revoke`";
    found.add(finding(Critical, "twin", what, remedy).since(Some(since)));
}

/// Two processes take the links of one key from each other.
fn judge_shared_keys(facts: &Facts, found: &mut Findings) {
    for SharedKey { node, holders: [one, other], since } in &facts.shared_keys {
        let whose = node.as_deref().unwrap_or("this node");
        let what = format!(
            "two processes run with the key of {whose}: at {one} and {other}; each takes the other's links away for a \
             while, so that alerts of both come late"
        );
        let whom = if node.is_some() { "ask its operator to " } else { "" };
        let remedy = format!(
            "{whom}stop the one that is a copy; `vatra node clone` makes a second node with a key of its own. If nobody \
             made a copy, the key is stolen: revoke it with `vatra charter revoke`"
        );
        let finding = finding(Warning, "twin", what, remedy).since(Some(*since));
        found.add(match node {
            Some(node) => finding.about(node),
            None => finding,
        });
    }
}

/// This node's clock by itself; how it differs from those of others is judged with them.
fn judge_clock(facts: &Facts, found: &mut Findings) {
    let ahead_ms = facts.stamp.0.saturating_sub(facts.at.0);
    if ahead_ms > CLOCK_SKEW_FLAG_MS {
        let ahead = roughly(ahead_ms / 60_000);
        let what = format!(
            "the stamps that order changes are {ahead} ahead of this node's clock: some clock in the federation was ahead \
             once, and stamps never go back"
        );
        let remedy = "nothing, if this node's clock is right: the order of changes holds, and dates that people see come \
                      from clocks";
        found.add(finding(Note, "stamp-ahead", what, remedy));
    }
}

fn judge_traffic(facts: &Facts, found: &mut Findings) {
    let traffic = &facts.traffic;
    if traffic.panics > 0 {
        let what = format!("the program met {} faults of its own since its start", traffic.panics);
        let remedy = "report them with the log; restart the node if something no longer works";
        found.add(finding(Critical, "faults", what, remedy));
    }
    if traffic.unaudited > 0 {
        let remedy = format!("see to it that the node can write {}/audit", facts.place.dir.display());
        found.add(finding(
            Warning,
            "audit-failed",
            format!("{} acts are missing from the audit log", traffic.unaudited),
            remedy,
        ));
    }
    if traffic.commits_failed > 0 {
        let what =
            format!("{} commits failed since the start; nobody was told that they were stored", traffic.commits_failed);
        let remedy = "look at the disk and at the node's log for `a batch was not stored`";
        found.add(finding(Warning, "commits-failed", what, remedy));
    }
    if traffic.waiting >= WAITING_HIGH {
        let what = format!("{} items wait to be written", traffic.waiting);
        let remedy =
            "look at the load of the machine and at `vatra_commit_seconds` of /metrics; urgent alerts go first";
        found.add(finding(Warning, "queue-long", what, remedy));
    }
    if traffic.shed > 0 {
        let what =
            format!("{} pushes found a peer's queue full since the start and were left to catch-up", traffic.shed);
        found.add(finding(Note, "pushes-shed", what, "nothing; if it keeps rising, a link is too slow for the load"));
    }
    if traffic.throttled > 0 {
        let what = format!(
            "{} pushed entries came faster than their origin may send and were left to catch-up",
            traffic.throttled
        );
        let remedy = "see `vatra status` for who is behind; ask the member that floods, or raise limits.origin_entries_per_second";
        found.add(finding(Note, "pushes-throttled", what, remedy));
    }
    if traffic.newer > 0 {
        let what =
            format!("{} changes are of a newer version than this node; they are kept and passed on", traffic.newer);
        found.add(finding(Note, "newer-changes", what, "upgrade this node to see them in full"));
    }
    let refused: Vec<String> =
        traffic.refused.iter().filter(|(_, count)| *count > 0).map(|(why, count)| format!("{why} {count}")).collect();
    if !refused.is_empty() {
        let what = format!("peers sent what was refused since the start: {}", refused.join(", "));
        let remedy = "the node's log names the peer and the reason in lines with `refused`";
        found.add(finding(Note, "refusals", what, remedy));
    }
}

/// Without a valid certificate no browser and no program elsewhere gets to the node.
fn judge_api_certificate(facts: &Facts, found: &mut Findings) {
    let Some(certificate) = &facts.api_certificate else { return };
    let file = certificate.file.display();
    if let Some(error) = &certificate.error {
        let (gravity, meanwhile) = match certificate.validity {
            Some(_) => (Warning, "the one before it is shown"),
            None => (Critical, "consoles and programs elsewhere are cut off"),
        };
        let what = format!("the API's certificate cannot be used, {meanwhile}: {error}");
        found.add(finding(gravity, "api-certificate", what, "correct the file; the node reads it again by itself"));
    }
    let Some((begins, expires)) = certificate.validity else { return };
    let left_ms = expires.0.saturating_sub(facts.at.0);
    // Certificates that are renewed every day are none to worry about on their first.
    if left_ms > CERTIFICATE_LEFT_MS.min(expires.0.saturating_sub(begins.0) / 4) {
        return;
    }
    let (gravity, what) = if left_ms == 0 {
        (Critical, format!("the API's certificate {file} has expired: consoles and programs elsewhere are cut off"))
    } else {
        (Warning, format!("the API's certificate {file} expires in {}", roughly(left_ms / 60_000)))
    };
    let remedy = "renew it and put it in the same file; the node reads it again by itself";
    found.add(finding(gravity, "api-certificate-expires", what, remedy));
}

fn judge_files(facts: &Facts, found: &mut Findings) {
    for warning in &facts.warnings {
        let remedy = format!("correct node.toml; `vatra node check --dir {}` shows it", facts.place.dir.display());
        found.add(finding(Warning, "configuration", warning.clone(), remedy));
    }
    judge_unapplied(facts, found);
    if facts.dials_nobody {
        let what = "no peers are listed, so the node links with nobody";
        let remedy = "set mesh.peers = \"charter\" in node.toml, or list peers with `vatra peer add`";
        found.add(finding(Note, "no-peers", what, remedy));
    }
    let (in_force, configured) = facts.charter_epochs;
    if configured < in_force {
        let what = format!("the file charter.vatra is of epoch {configured}; epoch {in_force} is in force");
        found.add(finding(Note, "charter-file-old", what, "nothing; the newer charter is in the store"));
    }
    if facts.place.is_lab {
        let what = "the node's key was made for a lab";
        found.add(finding(Note, "lab-key", what, "never use it in operations: make a node with `vatra node init`"));
    }
}

/// A configuration that was changed while the node runs.
fn judge_unapplied(facts: &Facts, found: &mut Findings) {
    let dir = facts.place.dir.display();
    let changes = match &facts.unapplied {
        Ok(changes) => changes,
        Err(error) => {
            let what =
                format!("the configuration was changed and cannot be used; the node runs with what it had: {error}");
            return found.add(finding(Note, "configuration", what, "correct it, or the node does not start again"));
        }
    };
    let keys = |needs_restart: bool| {
        let keys = changes.iter().filter(|change| change.needs_restart == needs_restart).map(|change| change.key);
        keys.collect::<Vec<_>>().join(", ")
    };
    for (keys, remedy) in [
        (keys(false), format!("`vatra node reload --dir {dir}` takes them over")),
        (keys(true), "restart the node when it suits: these need it".to_owned()),
    ] {
        if !keys.is_empty() {
            let what = format!("the node does not run yet with what its configuration says of {keys}");
            found.add(finding(Note, "configuration", what, remedy));
        }
    }
}

/// Minutes in the unit that tells most.
fn roughly(minutes: u64) -> String {
    match minutes {
        0..120 => format!("{minutes} minutes"),
        120..2_880 => format!("{} hours", minutes / 60),
        _ => format!("{} days", minutes / 1_440),
    }
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}
