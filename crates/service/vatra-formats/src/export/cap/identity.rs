//! The identity of a CAP message: its `sender`, `identifier` and `sent` (CAP 1.2, section 3.2.1).
//!
//! A consumer skips an identifier that it has seen, and ends a warning only if a message of the same sender references
//! it. All three are therefore derived from the site and from replicated changes, and not from their order of arrival.
//! The identifier is a hash of a version vector: the place of the alert's latest change in each log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_protocol::{LogId, Seq, WallMs};

use crate::export::Publication;
use crate::identity::fingerprint;

/// Maximum number of earlier messages that a message references besides the first.
const REFERENCES_MAX: usize = 100;
/// The resolution of `sent`, in milliseconds.
const SECOND_MS: u64 = 1_000;

/// The name under which a node has served alerts before it used that of its site.
///
/// Consumers hold those messages, so their alerts keep this sender, and the numbers of the node's own revisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSender {
    /// The sender.
    pub name: String,
    /// The time after which no such alert was created.
    pub until: WallMs,
}

/// An event that gives an alert a new message.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// What has happened.
    pub cause: Cause,
    /// The time of the event. For a change or an erasure, it is that of its author.
    pub at: WallMs,
    /// Whether the alert is expired afterwards.
    pub is_expired: bool,
}

/// The cause of a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A change of the alert.
    Change {
        /// The log that has the change.
        log: LogId,
        /// Its entry in that log.
        seq: Seq,
        /// Its index in that entry.
        index: u16,
    },
    /// The alert has changed without a new change, as by a retraction or a restoration.
    Notice,
    /// The alert has expired.
    Expiry,
    /// The alert has been erased or pruned. No step follows.
    Erasure,
}

/// What consumers identify a message by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity<'a> {
    pub(super) sender: &'a str,
    pub(super) identifier: String,
    pub(super) sent: WallMs,
}

impl<'a> Identity<'a> {
    /// Returns the identity of an alert's current message.
    pub(super) fn of(publication: Publication<'a>) -> Identity<'a> {
        let history = publication.history;
        let Some(sender) = node_sender(publication) else {
            return Identity::after(publication, &history.steps);
        };

        // An erasure deletes the revisions, so their number could repeat an earlier one.
        let name = match erasure_time(&history.steps) {
            Some(at) => erased_name(at),
            None => history.revisions.len().to_string(),
        };
        Identity::new(publication, sender, &name, history.last_revision())
    }

    /// Returns the latest messages before the current one, newest first, and then the alert's first message.
    pub(super) fn earlier(publication: Publication<'a>) -> Vec<Identity<'a>> {
        let mut messages = match node_sender(publication) {
            Some(sender) => Identity::earlier_at_node(publication, sender),
            None => Identity::earlier_at_site(publication),
        };

        let current = Identity::of(publication);
        messages.retain(|message| message.identifier != current.identifier);
        messages.dedup_by(|a, b| a.identifier == b.identifier);
        messages
    }

    fn earlier_at_site(publication: Publication<'a>) -> Vec<Identity<'a>> {
        let steps = &publication.history.steps;
        let counts = (1..steps.len()).rev().take(REFERENCES_MAX);
        let mut messages =
            Vec::from_iter(counts.map(|count| Identity::after(publication, &steps[..count])));

        // Any node may have served this one, even if the alert has reached this node only after its end.
        let created = change_times(steps).next();
        let created = created.unwrap_or(publication.history.created);
        messages.push(Identity::new(
            publication,
            &publication.publisher.sender,
            "1",
            created,
        ));
        messages
    }

    fn earlier_at_node(publication: Publication<'a>, sender: &'a str) -> Vec<Identity<'a>> {
        let history = publication.history;
        let mut times = history.revisions[..history.last()].to_vec();

        // After a restart, only the erased changes show which revisions an erased alert has had.
        if erasure_time(&history.steps).is_some() {
            let mut written = increasing_seconds(change_times(&history.steps).collect());
            if written.is_empty() {
                written.push(history.created);
            }
            if written.len() > times.len() {
                times = written;
            }
        }

        let latest = (1..times.len()).rev().take(REFERENCES_MAX);
        let indexes = latest.chain((!times.is_empty()).then_some(0));
        let numbered = |index: usize| {
            Identity::new(publication, sender, &(index + 1).to_string(), times[index])
        };
        indexes.map(numbered).collect()
    }

    /// Returns the identity of the message that `steps` lead to.
    fn after(publication: Publication<'a>, steps: &[Step]) -> Identity<'a> {
        let times = increasing_seconds(change_times(steps).collect());
        let notice_count = steps.iter().filter(|it| it.cause == Cause::Notice).count();
        let expired = steps.last().filter(|it| it.is_expired);

        // Each node notices a retraction at its own time, so a notice only adds a second.
        let changed = times.last().copied().unwrap_or(publication.history.created);
        let mut sent = changed.plus(notice_count as u64 * SECOND_MS);

        let name = if let Some(at) = erasure_time(steps) {
            sent = at.max(sent.plus(SECOND_MS));
            erased_name(at)
        } else if let Some(step) = expired {
            let expires = publication.alert.expires.unwrap_or(step.at);
            sent = expires.min(step.at).max(sent.plus(SECOND_MS));
            format!("{}-expired", version_name(steps, notice_count))
        } else {
            version_name(steps, notice_count)
        };
        Identity::new(publication, &publication.publisher.sender, &name, sent)
    }

    fn new(
        publication: Publication<'_>,
        sender: &'a str,
        name: &str,
        sent: WallMs,
    ) -> Identity<'a> {
        Identity {
            sender,
            identifier: format!("{}.{name}", publication.alert.id),
            sent: whole_second(sent),
        }
    }
}

fn node_sender(publication: Publication<'_>) -> Option<&str> {
    let sender = publication.publisher.node_sender.as_ref()?;
    (publication.history.created <= sender.until).then_some(&sender.name)
}

fn erasure_time(steps: &[Step]) -> Option<WallMs> {
    let erasure = steps.last().filter(|it| it.cause == Cause::Erasure);
    erasure.map(|it| it.at)
}

/// Names the cancellation of an erased alert. The time differs if an erasure is undone and then repeated.
fn erased_name(at: WallMs) -> String {
    format!("erased-{}", at.0)
}

/// Names the version that `steps` lead to. The first is `1`, so that it can be named when nothing else is known.
fn version_name(steps: &[Step], notice_count: usize) -> String {
    if change_times(steps).count() <= 1 && notice_count == 0 {
        return "1".to_owned();
    }

    let mut latest = BTreeMap::new();
    for step in steps {
        if let Cause::Change { log, seq, index } = step.cause {
            let place = latest.entry(log).or_insert((seq, index));
            *place = (seq, index).max(*place);
        }
    }

    let mut text = notice_count.to_string();
    for (log, (seq, index)) in latest {
        text += &format!(" {log}/{}/{index}", seq.0);
    }
    format!("{:016x}", fingerprint(&text))
}

fn change_times(steps: &[Step]) -> impl Iterator<Item = WallMs> {
    let changes = steps
        .iter()
        .filter(|it| matches!(it.cause, Cause::Change { .. }));
    changes.map(|it| it.at)
}

/// Sorts `times`, and gives each a second of its own.
fn increasing_seconds(mut times: Vec<WallMs>) -> Vec<WallMs> {
    times.sort_unstable();

    let mut earliest = WallMs(0);
    for time in &mut times {
        *time = whole_second(*time).max(earliest);
        earliest = time.plus(SECOND_MS);
    }
    times
}

fn whole_second(time: WallMs) -> WallMs {
    WallMs(time.0 / SECOND_MS * SECOND_MS)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::export::fixtures::Fixture;

    fn step(cause: Cause, second: u64) -> Step {
        Step {
            cause,
            at: WallMs(1_800_000_000_300 + second * SECOND_MS),
            is_expired: cause == Cause::Expiry,
        }
    }

    fn change(log: u8, seq: u64, second: u64) -> Step {
        let cause = Cause::Change {
            log: LogId([log; 16]),
            seq: Seq(seq),
            index: 0,
        };
        step(cause, second)
    }

    fn at_site(steps: &[Step]) -> Fixture {
        let mut fixture = Fixture::active();
        fixture.publisher.node_sender = None;
        fixture.history.steps = steps.to_vec();
        fixture
    }

    #[test]
    fn concurrent_changes_have_their_own_messages_and_merge_into_one() {
        let [create, left, right] = [change(1, 0, 0), change(1, 1, 9), change(2, 0, 4)];
        let fixtures = [
            at_site(&[create, left]),
            at_site(&[create, right]),
            at_site(&[create, left, right]),
            at_site(&[create, right, left]),
        ];
        let [left, right, merged, other] =
            fixtures.each_ref().map(|it| Identity::of(it.publication()));

        assert_eq!(merged, other);
        let identifiers = BTreeSet::from([&left, &right, &merged].map(|it| &it.identifier));
        assert_eq!(identifiers.len(), 3);
        assert!(Identity::earlier(fixtures[2].publication()).contains(&left));
        assert!(Identity::earlier(fixtures[3].publication()).contains(&right));
    }

    #[test]
    fn each_message_is_new_and_later_and_references_all_before_it() {
        let steps = [
            change(1, 0, 0),
            change(1, 1, 0),
            step(Cause::Notice, 1),
            step(Cause::Notice, 1),
            change(2, 0, 1),
            step(Cause::Expiry, 60),
            change(1, 2, 70),
            step(Cause::Erasure, 70),
        ];
        let fixtures = Vec::from_iter((1..=steps.len()).map(|count| at_site(&steps[..count])));

        let mut served: Vec<Identity<'_>> = Vec::new();
        for fixture in &fixtures {
            let current = Identity::of(fixture.publication());
            assert_eq!(Identity::earlier(fixture.publication()), served);
            assert!(
                served
                    .iter()
                    .all(|it| it.sent < current.sent && it.identifier != current.identifier)
            );
            served.insert(0, current);
        }
    }

    #[test]
    fn first_message_is_referenced_however_much_or_little_is_known() {
        let edits = Vec::from_iter((0..2 * REFERENCES_MAX as u64).map(|seq| change(1, seq, seq)));
        for steps in [&edits[..], &[step(Cause::Erasure, 0)]] {
            let fixture = at_site(steps);
            let earlier = Identity::earlier(fixture.publication());

            assert!(earlier.len() <= REFERENCES_MAX + 1);
            assert_eq!(
                earlier.last().unwrap().identifier,
                format!("{}.1", fixture.alert.id)
            );
        }
    }

    #[test]
    fn erasure_names_the_messages_that_the_node_has_served_under_its_own_name() {
        let mut served = Fixture::active();
        served.publisher.sender = "site.example".to_owned();
        let mut held = vec![Identity::of(served.publication())];
        held.extend(Identity::earlier(served.publication()));

        // A restart has left only the revision of the erasure.
        let mut erased = Fixture::cancelled();
        erased.publisher = served.publisher.clone();
        erased.history.revisions.drain(..2);
        for (seq, at) in (0..).zip(&served.history.revisions) {
            erased.history.steps.push(Step {
                at: *at,
                ..change(1, seq, 0)
            });
        }
        erased.history.steps.push(step(Cause::Erasure, 0));

        let cancel = Identity::of(erased.publication());
        assert_eq!(cancel.sender, "ua-1.example");
        assert!(held.iter().all(|it| it.identifier != cancel.identifier));
        assert_eq!(Identity::earlier(erased.publication()), held);
    }
}
