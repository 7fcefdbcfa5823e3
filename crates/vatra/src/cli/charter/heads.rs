//! The logs that the selected node stores, from which cutoffs are drafted and against which they are reviewed.

use anyhow::Context;
use vatra_api_types::LogHead;
use vatra_api_types::routes::ListLogs;
use vatra_config::{NodeConfig, decode_certificate};
use vatra_founding::CharterDraft;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{Cutoff, LogEnd, MemberCutoff, StoredHead, Writer};
use vatra_protocol::{LogId, MemberCode, Seq};
use vatra_runtime::maintenance::stored_heads;

use super::review::Witness;
use crate::cli::api::Api;
use crate::cli::print;
use crate::cli::target::Target;

pub(super) const ALL_LOGS: ListLogs = ListLogs {
    node: None,
    log: None,
    seq: None,
    from: None,
    to: None,
    hash: None,
};

/// A log that the node stores, with its decoded certificate.
pub(super) struct ListedLog {
    pub(super) certificate: SignedCertificate,
    pub(super) head: LogHead,
}

impl ListedLog {
    /// Fetches all logs that the node stores.
    pub(super) fn list(api: &Api) -> anyhow::Result<Vec<ListedLog>> {
        let decode = |head: LogHead| {
            let certificate =
                decode_certificate(&head.certificate).map_err(|error| anyhow::anyhow!("{error}"));
            Ok(ListedLog {
                certificate: certificate.context("response contains an invalid log")?,
                head,
            })
        };
        api.call(ALL_LOGS)?.logs.into_iter().map(decode).collect()
    }

    pub(super) fn writer(&self) -> Writer {
        Writer::new(self.certificate.certificate(), self.head.incarnation)
    }

    /// Returns all entries that the node stores, on any branch.
    pub(super) fn stored(&self) -> LogEnd {
        stored_entries(&self.head)
    }

    fn to_head(&self) -> StoredHead {
        let mut cutoff = Cutoff::default();
        cutoff.keep(self.head.log, self.stored());
        cutoff
            .statements
            .extend(self.head.statements.iter().map(|statement| statement.id));

        StoredHead {
            certificate: self.certificate.clone(),
            incarnation: self.head.incarnation,
            cutoff,
        }
    }
}

/// Returns all entries that the node stores of a log, on any branch.
pub(super) fn stored_entries(head: &LogHead) -> LogEnd {
    LogEnd::from_iter(head.ranges.iter().copied()).with_pins(head.pins.iter().copied())
}

/// Returns an end that keeps the entry `seq` of `log` and the branch that leads to it.
pub(super) fn end_after(api: &Api, log: LogId, seq: Seq) -> Result<LogEnd, vatra_client::Error> {
    let listed = api.call(ListLogs {
        log: Some(log),
        seq: Some(seq.0),
        ..ALL_LOGS
    })?;

    let end = listed.logs.into_iter().next().and_then(|head| {
        let last = head.last?;
        Some(LogEnd::after(last.seq, last.hash).with_pins(head.branch))
    });
    Ok(end.unwrap_or_default())
}

/// Returns the cutoff that removed or demoted `member`, extended to the later entries and statements that the selected
/// node stores.
///
/// A statement that the cutoff reaches but does not list was voided on purpose, and stays void.
pub(super) fn extended_cutoff(
    draft: &CharterDraft,
    member: MemberCode,
    target: &Target,
) -> anyhow::Result<MemberCutoff> {
    let departure = draft
        .previous()
        .and_then(|charter| Some((charter, charter.departure_cutoff(member)?)));
    let (charter, earlier) = departure.with_context(|| {
        format!("{member} has not been removed or demoted; a full member confirms deletions with `vatra erase confirm`")
    })?;
    let mut extended = earlier.clone();
    for log in ListedLog::list(&target.connect()?)? {
        if charter.member_cutoff(log.writer()) != Some(earlier) {
            continue;
        }
        let end = earlier.cutoff.end_of(&log.head.log);
        let stored = log.to_head().cutoff_under(charter).end_of(&log.head.log);
        extended.cutoff.keep(log.head.log, end.extended_by(&stored));
        for statement in &log.head.void_statements {
            if !end.contains(statement.seq) {
                extended.cutoff.statements.insert(statement.id);
            }
        }
    }

    anyhow::ensure!(
        extended != *earlier,
        "the selected node stores no entries of {member} beyond its cut; select a node that was connected to {member}"
    );

    Ok(extended)
}

/// Records the log heads of the node selected by `--dir` or `--api` in `draft`, replacing earlier ones.
///
/// The store of a stopped node is read directly. A failure is only a warning, because most drafts need no heads.
pub(super) fn record_heads(draft: &mut CharterDraft, target: &Target) {
    if draft.previous().is_none() || !target.is_selected() {
        return;
    }

    let witness = Witness::query(target);
    let heads = match (&witness.failure, &target.dir) {
        (None, _) => Ok(Some(witness.logs.iter().map(ListedLog::to_head).collect())),
        (Some(failure), Some(dir)) => NodeConfig::load_unadmitted(dir)
            .and_then(|config| stored_heads(&config))
            .map_err(|error| format!("{failure}; {error:#}")),
        (Some(failure), None) => Err(failure.clone()),
    };

    match heads {
        Ok(Some(heads)) => draft.set_heads(&witness.certificates, &heads),
        Ok(None) => {}
        Err(failure) => print::warning(&format!(
            "the log heads of the selected node were not recorded: {failure}"
        )),
    }
}
