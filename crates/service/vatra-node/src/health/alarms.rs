//! Diagnostic rule for the webhook of Alertmanager. The message quotes nothing from a request, because every token can
//! read it.

use std::collections::BTreeMap;

use vatra_api_types::{IssueSeverity, Problem};
use vatra_protocol::WallMs;

use super::{Code, FindingExt, Findings, finding};

/// Time for which a refusal is reported, in milliseconds. Alertmanager repeats a refused notification at each group
/// interval, which is 5 minutes by default.
///
/// An accepted notification does not end the finding, because it may belong to another group or receiver.
const REPORTED_MS: u64 = 3_600_000;
/// Maximum number of tokens whose refusals are kept.
const TOKENS_MAX: usize = 16;

/// The notifications that this node has refused since it started, by the name of their token.
#[derive(Clone, Debug, Default)]
pub(crate) struct WebhookRefusals(BTreeMap<String, Refusal>);

#[derive(Clone, Debug)]
struct Refusal {
    /// The cause of the latest refusal.
    cause: String,
    first_at: WallMs,
    last_at: WallMs,
}

impl WebhookRefusals {
    /// Records that a notification of `token` was refused with `problem`.
    pub(crate) fn add(&mut self, token: &str, problem: &Problem, now: WallMs) {
        // Alertmanager retries after these within a second, and a node that stays unavailable has its own finding.
        if matches!(&*problem.kind, "busy" | "unavailable") {
            return;
        }

        let earlier = self.0.get(token).filter(|it| it.is_reported(now));
        let refusal = Refusal {
            cause: cause_of(problem),
            first_at: earlier.map_or(now, |it| it.first_at),
            last_at: now,
        };
        self.0.insert(token.to_owned(), refusal);

        if self.0.len() > TOKENS_MAX
            && let Some((oldest, _)) = self.0.iter().min_by_key(|(_, it)| it.last_at)
        {
            let oldest = oldest.clone();
            self.0.remove(&oldest);
        }
    }
}

impl Refusal {
    fn is_reported(&self, now: WallMs) -> bool {
        // The clock may have been set back since.
        now.0.abs_diff(self.last_at.0) < REPORTED_MS
    }
}

pub(super) fn check(refusals: &WebhookRefusals, now: WallMs, findings: &mut Findings) {
    for (token, refusal) in &refusals.0 {
        if !refusal.is_reported(now) {
            continue;
        }

        let message = format!(
            "a notification from Alertmanager with token {token} was refused, so an alarm may be missing or outdated: {}",
            refusal.cause
        );
        let remedy = "compare the alarms in Alertmanager with the active alerts, and check the receiver's URL and token; \
                      this finding ends an hour after the last refusal";
        let warning = finding(IssueSeverity::Warning, Code::AlarmsRefused, message, remedy);
        findings.add(warning.about(token).since(Some(refusal.first_at)));
    }
}

/// Describes `problem` without its detail and its field, which can quote the request.
fn cause_of(problem: &Problem) -> String {
    let cause = match &*problem.kind {
        "bad-parameter" => "a parameter of the URL is invalid",
        "forbidden" => "the token may not publish",
        "invalid" if problem.field.is_some() => "the body is invalid",
        "invalid" => "the label or the readers of an alarm are not allowed",
        "conflict" => "an alarm has an alert that the token may not change",
        _ => return problem.title.to_lowercase(),
    };
    cause.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(refusals: &WebhookRefusals, now: u64) -> Vec<(String, u64)> {
        let mut findings = Findings::default();
        check(refusals, WallMs(now), &mut findings);

        let findings = findings.0.into_iter();
        findings
            .map(|it| (it.subject.unwrap(), it.since.unwrap().0))
            .collect()
    }

    #[test]
    fn finding_ends_an_hour_after_the_last_refusal() {
        let mut refusals = WebhookRefusals::default();
        let problem = Problem::bad_request("");
        refusals.add("grid", &problem, WallMs(1));
        refusals.add("grid", &problem, WallMs(9));
        refusals.add("grid", &Problem::busy(""), WallMs(20));

        assert_eq!(
            reported(&refusals, 8 + REPORTED_MS),
            [("grid".to_owned(), 1)]
        );
        assert!(reported(&refusals, 9 + REPORTED_MS).is_empty());

        let later = 2 * REPORTED_MS;
        refusals.add("grid", &problem, WallMs(later));
        assert_eq!(reported(&refusals, later), [("grid".to_owned(), later)]);
    }

    #[test]
    fn oldest_refusal_is_dropped_at_the_limit() {
        let mut refusals = WebhookRefusals::default();
        for at in 0..=TOKENS_MAX as u64 {
            refusals.add(
                &format!("token-{at}"),
                &Problem::bad_request(""),
                WallMs(at),
            );
        }

        let reported = reported(&refusals, 100);
        assert_eq!(reported.len(), TOKENS_MAX);
        assert!(reported.iter().all(|(token, _)| token != "token-0"));
    }
}
