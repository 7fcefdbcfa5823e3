//! Diagnostic rules for stored state and site messages that this version cannot read (docs/design/formats.md).

use std::fs;
use std::path::Path;

use vatra_api_types::IssueSeverity::{Critical, Warning};
use vatra_config::layout::{
    ACCEPTED_SINKS_FILE, ALARM_SENDERS_FILE, AUDIT_CURSORS_DIR, CAP_SENDER_FILE, ERASURES_FILE,
    FENCE_FILE, OPEN_PAGES_FILE, SERVED_FILE, SITE_STATE_FILE,
};
use vatra_config::state_file::StateFile;
use vatra_protocol::wire::SITE_BYTES_MAX;
use vatra_runtime::audit::SavedCursor;
use vatra_runtime::threads::served::ServedTime;
use vatra_store::Fence;

use super::{AlarmSenders, Code, FindingExt, Findings, finding};
use crate::cap_sender::SavedSender;
use crate::sink_trust::{AcceptedSinks, UNREADABLE};
use crate::unshared_pages::SavedPages;

/// What this version cannot read. A text without a name is the reason.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnreadableState {
    pub(crate) ledger: Option<String>,
    pub(crate) raft_log: Option<String>,
    /// The rows of the store about other nodes.
    pub(crate) rows: Vec<String>,
    /// The name of each state file, with the reason.
    pub(crate) files: Vec<(String, String)>,
    /// The names of subscriptions and sinks.
    pub(crate) subscriptions: Vec<String>,
    /// The names of sources.
    pub(crate) sources: Vec<String>,
    /// The name of each sibling that sends unreadable messages, with the reason.
    pub(crate) siblings: Vec<(String, String)>,
}

impl StateFile for AlarmSenders {
    const BYTES_MAX: usize = SITE_BYTES_MAX;

    fn parse(bytes: &[u8]) -> Option<AlarmSenders> {
        serde_json::from_slice(bytes).ok()
    }
}

/// Returns the name of each state file in the node directory `dir` that cannot be read, with the reason.
pub(crate) fn unreadable_files(dir: &Path) -> Vec<(String, String)> {
    let mut unreadable = Vec::new();
    let mut check = |name: &str, problem: fn(&Path) -> Option<String>| {
        unreadable.extend(problem(&dir.join(name)).map(|reason| (name.to_owned(), reason)));
    };

    check(ACCEPTED_SINKS_FILE, AcceptedSinks::problem);
    check(ALARM_SENDERS_FILE, AlarmSenders::problem);
    check(OPEN_PAGES_FILE, SavedPages::problem);
    check(SERVED_FILE, ServedTime::problem);
    check(CAP_SENDER_FILE, SavedSender::problem);
    check(ERASURES_FILE, erasures_problem);

    let cursors = fs::read_dir(dir.join(AUDIT_CURSORS_DIR))
        .into_iter()
        .flatten();
    for file in cursors.flatten() {
        // Other files are unfinished replacements.
        let name = Path::new(AUDIT_CURSORS_DIR).join(file.file_name());
        if name.extension().is_some_and(|it| it == "json") {
            check(&name.to_string_lossy(), SavedCursor::problem);
        }
    }

    unreadable
}

fn erasures_problem(path: &Path) -> Option<String> {
    let fence = Fence::load(&path.with_file_name(FENCE_FILE)).ok()?;
    let reason = "it is corrupt, so a store that is replaced by an older copy would show erased records until a peer repeats the erasures";
    fence
        .erasures()
        .err()?
        .is_corrupt()
        .then(|| reason.to_owned())
}

pub(super) fn check(state: &UnreadableState, findings: &mut Findings) {
    let mut report = |severity, subject: &str, message: String, remedy: String| {
        let remedy = format!("install the release that wrote it; otherwise {remedy}");
        findings.add(finding(severity, Code::StateUnreadable, message, remedy).about(subject));
    };
    let move_away =
        |name: &str| format!("stop the node, move {name} out of its directory, and start it");
    let leave_out = || {
        "stop the node, move its store out of the node directory, run `vatra node restore --from` on that store, and start the node".to_owned()
    };

    if let Some(reason) = &state.ledger {
        let message = format!(
            "cannot read the file {SITE_STATE_FILE}: {reason}; alerts are replicated, but sinks and pagers may be missing, and revoked tokens may be valid"
        );
        let remedy = format!(
            "{}; then repeat any missing token revocations",
            move_away(SITE_STATE_FILE)
        );
        report(Critical, SITE_STATE_FILE, message, remedy);
    }

    if let Some(reason) = &state.raft_log {
        let message = format!(
            "cannot read the site's Raft log: {reason}; alerts are replicated, but this node has left its site's group"
        );
        report(Critical, "raft-log", message, leave_out());
    }

    if !state.rows.is_empty() {
        let message = format!("cannot read a row of the store: {}", state.rows.join("; "));
        report(Warning, "store", message, leave_out());
    }

    for (name, reason) in &state.files {
        let message =
            format!("this node cannot read the file {name}, and does not update it: {reason}");
        report(Warning, name, message, move_away(name));
    }

    // Unreadable settings may be those of a pager, or of a feed of public warnings.
    for name in &state.subscriptions {
        let message =
            format!("this node does not deliver sink or subscription {name}: {UNREADABLE}");
        let remedy =
            format!("add it again with --replace, or run `vatra subscription remove {name}`");
        report(Critical, name, message, remedy);
    }
    for name in &state.sources {
        let message = format!("this node does not poll source {name}: {UNREADABLE}");
        let remedy = "add it again with `vatra source add --replace`".to_owned();
        report(Critical, &format!("source {name}"), message, remedy);
    }

    for (name, reason) in &state.siblings {
        let message = format!(
            "cannot read the site messages of {name}: {reason}; this node may miss claims, changes to sinks and revocations"
        );
        let remedy = format!("upgrade whichever of this node and {name} runs the older release");
        findings.add(finding(Warning, Code::SiteFormat, message, remedy).about(name));
    }
}
