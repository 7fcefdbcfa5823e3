//! Diagnostic rules for sources. The messages name no item, because every token can read them.

use vatra_api_types::{IssueSeverity, NoticeKind, SourceStatus};

use super::{FindingExt, Findings, finding};

pub(super) fn check(sources: &[SourceStatus], findings: &mut Findings) {
    for SourceStatus {
        name,
        origin,
        paused,
        stalled,
        failing,
        problems,
        ..
    } in sources
    {
        let mut warn = |code, message: String, remedy: String, since| {
            findings.add(
                finding(IssueSeverity::Warning, code, message, remedy)
                    .about(name)
                    .since(since),
            );
        };
        match (paused, failing) {
            (Some(reason), _) => warn(
                "source-paused",
                format!("source {name}, which imports from {origin}, is paused: {reason}"),
                format!(
                    "run `vatra source remove {name}`, or approve it with `vatra source run {name} --approve`"
                ),
                None,
            ),
            (None, Some(failure)) if *stalled => warn(
                "source-stalled",
                format!(
                    "no reachable node can poll source {name}; on this node, {}",
                    failure.reason
                ),
                "start a node that can poll it, or add it again with `vatra source add --replace`"
                    .to_owned(),
                None,
            ),
            (None, Some(failure)) => warn(
                "source-failing",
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
                finding(IssueSeverity::Note, "source-items", message, remedy)
                    .about(name)
                    .since(Some(oldest.at)),
            );
        }
    }
}
