//! Diagnostic rules for sources. The messages name no item, because every token can read them.

use vatra_api_types::IssueSeverity::{Critical, Note, Warning};
use vatra_api_types::{Finding, NoticeKind, SourceKind, SourceStatus};
use vatra_protocol::WallMs;
use vatra_schema::fields::INDICATORS_TOTAL_MAX;

use super::{Code, Facts, FindingExt, Findings, finding};
use crate::sink_trust::{UNREADABLE, approval};

/// Time for which a feed of public warnings may fail before that is critical, in milliseconds. Public servers often fail
/// for a few minutes, which must not wake anybody.
const FEED_FAILURE_GRACE_MS: u64 = 10 * 60_000;

pub(super) fn check(sources: &[SourceStatus], now: WallMs, findings: &mut Findings) {
    for SourceStatus {
        name,
        kind,
        origin,
        paused,
        stalled,
        failing,
        problems,
        ..
    } in sources
    {
        let mut warn = |code, message: String, remedy: String, since: Option<WallMs>| {
            let is_passing = since.is_some_and(|since| now < since.plus(FEED_FAILURE_GRACE_MS));
            let (severity, code) = match kind {
                SourceKind::Cap if is_passing => (Warning, Code::FeedStopped),
                SourceKind::Cap => (Critical, Code::FeedStopped),
                _ => (Warning, code),
            };
            findings.add(
                finding(severity, code, message, remedy)
                    .about(name)
                    .since(since),
            );
        };
        match (paused, failing) {
            // This has its own finding, and cannot be approved.
            (Some(reason), _) if reason == UNREADABLE => {}
            (Some(reason), _) => warn(
                Code::SourcePaused,
                format!("source {name}, which imports from {origin}, is paused: {reason}"),
                approval::source_remedy(name, reason),
                None,
            ),
            (None, Some(failure)) if *stalled => warn(
                Code::SourceStalled,
                format!(
                    "no reachable node can poll source {name}; on this node, {}",
                    failure.reason
                ),
                "start a node that can poll it, or add it again with `vatra source add --replace`"
                    .to_owned(),
                None,
            ),
            (None, Some(failure)) => warn(
                Code::SourceFailing,
                format!("source {name} cannot import from {origin}"),
                format!(
                    "see the cause with `vatra source list`; to retry immediately, run `vatra source run {name}`"
                ),
                Some(failure.since),
            ),
            (None, None) => {}
        }

        if let Some(oldest) = problems
            .iter()
            .find(|problem| problem.kind >= NoticeKind::Kept)
        {
            let message = format!("source {name} has items that were rejected or need a decision");
            let remedy = "see the items and the reasons with `vatra source list`";
            findings.add(
                finding(Note, Code::SourceItems, message, remedy)
                    .about(name)
                    .since(Some(oldest.at)),
            );
        }
    }
}

/// Reports the sources whose alerts have reached a limit, or soon will.
pub(super) fn check_limits(facts: &Facts, findings: &mut Findings) {
    for name in &facts.lists_to_renew {
        let message = format!(
            "source {name} has changed its list so often that its alerts will become slow, and eventually full"
        );
        let remedy = format!(
            "renew the list: add it under another name, wait until the other members have it, run `vatra source remove \
             {name}`, and resolve the old alerts"
        );
        findings.add(finding(Note, Code::SourceRenewalDue, message, remedy).about(name));
    }

    for name in &facts.ageing_lists {
        let message = format!(
            "source {name} no longer confirms the version of its list that was released, so those values age and leave \
             the blocklists"
        );
        let remedy = "release the current version from the inbox; if it is not there, add the source again with --replace, \
                      and with the audience and label that the reviewer chose";
        findings.add(finding(Note, Code::SourceAgeing, message, remedy).about(name));
    }

    for SourceStatus { name, .. } in &facts.sources {
        let Some(records) = facts.truncated_imports.get(name) else {
            continue;
        };

        let message = format!(
            "source {name} has {} item(s) with more than {INDICATORS_TOTAL_MAX} indicators; the rest are on no blocklist",
            records.len()
        );
        let remedy = "poll the values as a plain list, or ask the publisher to divide the items";
        findings.add(Finding {
            records: records.clone(),
            ..finding(Note, Code::SourceTruncated, message, remedy).about(name)
        });
    }
}
