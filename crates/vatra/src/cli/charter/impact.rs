//! What a cutoff would retract, as far as a running node can tell. Signers see this before they sign.

use std::fmt;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use serde::Serialize;
use vatra_api_types::routes::{ListLogs, ReadAlert};
use vatra_api_types::{LogContents, LogHead, UnconfirmedMembers};
use vatra_protocol::charter::{LogEnd, PinnedEntry};
use vatra_protocol::{LogId, NodeKey, SeqRange};

use super::codes;
use super::heads::{ALL_LOGS, stored_entries};
use crate::cli::api::Api;
use crate::cli::print;

/// Maximum number of retracted records that are named.
const RECORDS_SHOWN_MAX: usize = 50;
/// Maximum number of entries of dropped branches whose changes are counted per log. Each takes a request.
const BRANCH_ENTRIES_MAX: usize = 200;
/// Time for which the queried node may catch up before a cutoff is compared with its logs.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between queries while the node catches up.
const CATCH_UP_POLL: Duration = Duration::from_millis(200);

/// Advice for a node that is behind. One that refuses entries of a later version would be awaited for ever.
pub(in crate::cli) const IF_OUTDATED: &str =
    "if its doctor reports `node-outdated`, upgrade it or query an upgraded node";

/// The stored changes that lose their effect.
#[derive(Clone, Default, Serialize)]
pub(in crate::cli) struct Voided(LogContents);

impl Voided {
    /// Adds the changes of the stored `log` that `end` does not keep. Returns the number of their entries.
    pub(super) fn add(&mut self, api: &Api, log: &LogHead, end: &LogEnd) -> anyhow::Result<u64> {
        let beyond = SeqRange::new(end.height(), log.ended.unwrap_or(u64::MAX));
        let mut total: u64 = 0;
        for void in end.gaps().chain([beyond]) {
            let stored = log
                .ranges
                .iter()
                .map(|range| SeqRange::new(range.first.0, range.last.0.saturating_add(1)));
            let entries: u64 = stored.map(|range| range.intersection(void).len()).sum();
            if entries == 0 {
                continue;
            }

            total = total.saturating_add(entries);
            let counted = api.call(ListLogs {
                log: Some(log.log),
                from: Some(void.from),
                // The API accepts only signed 64-bit integers.
                to: Some(void.to).filter(|to| i64::try_from(*to).is_ok()),
                ..ALL_LOGS
            })?;
            for contents in counted.logs.into_iter().filter_map(|log| log.contents) {
                self.add_contents(contents);
            }
        }

        Ok(total.saturating_add(self.add_branches(api, log, end)?))
    }

    /// Adds the changes of the stored entries in whose place `end` pins others. Returns the number of these entries.
    fn add_branches(&mut self, api: &Api, log: &LogHead, end: &LogEnd) -> anyhow::Result<u64> {
        let mut dropped = stored_entries(log).pins().to_vec();
        dropped.retain(|pin| end.contradicts(pin.seq, pin.hash));
        self.0.truncated |= dropped.len() > BRANCH_ENTRIES_MAX;

        let mut total = 0;
        for pin in dropped.into_iter().take(BRANCH_ENTRIES_MAX) {
            let counted = api.call(ListLogs {
                log: Some(log.log),
                from: Some(pin.seq.0),
                to: pin.seq.next().map(|next| next.0),
                hash: Some(pin.hash),
                ..ALL_LOGS
            })?;

            // An entry that is already void has no changes.
            for contents in counted.logs.into_iter().filter_map(|log| log.contents) {
                total += u64::from(contents != LogContents::default());
                self.add_contents(contents);
            }
        }

        Ok(total)
    }

    fn add_contents(&mut self, more: LogContents) {
        let Voided(sum) = self;
        sum.records = sum.records.saturating_add(more.records);
        sum.edits = sum.edits.saturating_add(more.edits);
        sum.responses = sum.responses.saturating_add(more.responses);
        sum.unreadable = sum.unreadable.saturating_add(more.unreadable);
        sum.truncated |= more.truncated;

        sum.ids.extend(more.ids);
        sum.ids.sort_unstable();
        sum.ids.dedup();
    }

    /// Returns a warning for each record that loses its creation or an edit. Titles need the caller's clearance.
    pub(super) fn warnings(&self, api: &Api) -> Vec<String> {
        let mut warnings = Vec::new();
        for &id in self.0.ids.iter().take(RECORDS_SHOWN_MAX) {
            let subject = match api.call(ReadAlert { id }) {
                Ok(detail) => {
                    let alert = detail.alert.view;
                    format!(
                        "{} alert {id} ({})",
                        alert.severity,
                        print::sanitize(&alert.title)
                    )
                }
                Err(_) => format!("record {id}"),
            };
            warnings.push(format!("the cut retracts all or part of {subject}"));
        }
        if self.0.ids.len() > RECORDS_SHOWN_MAX {
            warnings.push("the cut retracts further records, which are not listed".to_owned());
        }

        warnings
    }
}

impl fmt::Display for Voided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogContents {
            records,
            edits,
            responses,
            unreadable,
            truncated,
            ..
        } = self.0;
        let bound = if truncated { "at least " } else { "" };
        write!(
            f,
            "{bound}{records} records, {edits} edits, {responses} responses and {unreadable} unreadable changes"
        )
    }
}

/// Waits until the node has caught up with `key` or `deadline` passes, and returns the members that may still store
/// entries of the key which the node lacks.
///
/// Entries may arrive during the wait, so read the node's logs afterwards.
pub(super) fn wait_for_catch_up(
    api: &Api,
    key: NodeKey,
    deadline: Instant,
) -> anyhow::Result<UnconfirmedMembers> {
    let mut spinner = None;
    loop {
        let logs = api.call(ListLogs {
            node: Some(key),
            ..ALL_LOGS
        })?;
        let members = logs.unconfirmed.unwrap_or_default();
        if members.is_caught_up() || deadline <= Instant::now() {
            return Ok(members);
        }

        let spinner = spinner.get_or_insert_with(ProgressBar::new_spinner);
        spinner.set_message("waiting for the node to catch up");
        spinner.tick();
        std::thread::sleep(CATCH_UP_POLL);
    }
}

/// Returns a warning if `end` decides about the branches of the stored `log`, or leaves them undecided.
pub(super) fn branch_warning(log: &LogHead, end: &LogEnd) -> Option<String> {
    let id = log.log;
    if let Some(seq) = log.unpinned_fork {
        if !end.contains(seq) {
            return Some(format!(
                "the cut retracts both branches of log {id} from entry {seq}, and ALSO THE GENUINE ENTRIES after them; \
                 publish the genuine alerts again, and repeat any erasures among them, because the erased records return"
            ));
        }
        if !end.is_pinned(seq) {
            return Some(format!(
                "log {id} has a branch at entry {seq} that a retired key may have signed; the cut does not decide \
                 about it, and `vatra doctor` shows how to reject or accept it"
            ));
        }
        if end.pins_at(seq).len() == 1 {
            return Some(format!(
                "the cut keeps ONLY ONE BRANCH of log {id} at entry {seq}, which is final once it is signed; \
                 accepting both needs --keep {id}:all instead, at a node that has received both"
            ));
        }
    }

    let accepted_now = log.unpinned_fork.filter(|seq| end.pins_at(*seq).len() > 1);
    let seq = accepted_now.or(end.first_kept_fork())?;
    Some(format!(
        "the cut ACCEPTS SEVERAL BRANCHES of log {id} from entry {seq}; this is right only if {} has confirmed the alerts \
         that are marked `forked`",
        log.member
    ))
}

/// Returns a warning if `end` keeps only some of the branches that `previous` keeps at one sequence number.
pub(super) fn dropped_branch_warning(
    log: LogId,
    previous: &LogEnd,
    end: &LogEnd,
) -> Option<String> {
    let is_dropped = |pin: &&PinnedEntry| end.contains(pin.seq) && !end.covers(pin.seq, pin.hash);
    let seq = previous.pins().iter().find(is_dropped)?.seq;
    Some(format!(
        "the cut RETRACTS AN ACCEPTED BRANCH of log {log} from entry {seq}; to resolve a later fork and keep this branch, \
         use a node that still reports that fork"
    ))
}

/// Returns a warning if `end` keeps entries of `log` that the signer cannot review, because a quarantine hides them.
pub(super) fn withheld_warning(log: &LogHead, end: &LogEnd) -> Option<String> {
    let id = log.log;
    let first = log.withheld_from.filter(|first| first.0 < end.height())?;
    let last_visible = match first.0.checked_sub(1) {
        Some(seq) => seq.to_string(),
        None => "none".to_owned(),
    };

    Some(format!(
        "the cut KEEPS WITHHELD ENTRIES of log {id} from entry {first}; the quarantine hides them only at this site, \
         and only until its release; if the key was stolen, revoke it with --keep {id}:{last_visible}"
    ))
}

/// Returns warnings about the members that have not confirmed the entries of `subject`.
pub(super) fn unconfirmed_warnings(members: &UnconfirmedMembers, subject: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    if members.recovering {
        warnings.push(format!(
            "the selected node is recovering and may be missing entries of {subject}, which the cut would retract; \
             wait until it has caught up or, {IF_OUTDATED}"
        ));
    }
    if !members.ahead.is_empty() {
        let ahead = codes(&members.ahead);
        warnings.push(format!(
            "the selected node may be missing entries of {subject} that are stored at {ahead}, which the cut would \
             retract; wait until it has caught up or, {IF_OUTDATED}"
        ));
    }
    if !members.silent.is_empty() {
        warnings.push(format!("not confirmed by {}: the cut retracts any alerts of {subject} that are stored only there", codes(&members.silent)));
    }

    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_is_behind_may_need_an_upgrade() {
        let members = UnconfirmedMembers {
            ahead: vec!["PL".parse().unwrap()],
            silent: Vec::new(),
            recovering: true,
        };

        let warnings = unconfirmed_warnings(&members, "this key");
        assert_eq!(warnings.len(), 2);
        assert!(warnings.iter().all(|it| it.contains("an upgraded node")));
    }
}
