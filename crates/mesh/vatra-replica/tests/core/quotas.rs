//! The storage quota at a receiver: what counts towards it, what is requested beyond it, and what frees it.

use std::sync::Arc;

use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::{Charter, Quota, Revocation};
use vatra_protocol::wire::{LogDescriptor, Message, WantClasses};
use vatra_protocol::{
    CheckedEntry, EntryHash, ForkProof, Frontier, Incarnation, LogId, Secret, Seq, SignedHeader,
    WallMs,
};
use vatra_replica::{Effect, Event, Input, Reject};

use crate::equivocator::{descriptor, sign_entry};
use crate::support::*;

/// A node key of a member, which writes to any number of incarnations.
struct Writer {
    member: u8,
    secret: Secret,
}

impl Writer {
    fn new(member: u8, seed: u8) -> Writer {
        Writer {
            member,
            secret: Secret::from_seed(&[seed; 32]),
        }
    }

    fn descriptor(&self, incarnation: u64) -> LogDescriptor {
        let certificate = NodeCertificate {
            member: code(self.member),
            site: "site".into(),
            node: "node".into(),
            key: self.secret.node_key(),
            not_before: WallMs(0),
            serial: 1,
            is_relay: false,
        };
        descriptor(
            &certificate
                .sign(&root(self.member))
                .expect("names are valid"),
            incarnation,
        )
    }

    fn log(&self, incarnation: u64) -> LogId {
        let key = self.secret.node_key();
        LogId::derive(code(self.member), &key, Incarnation(incarnation))
    }

    fn entry(&self, incarnation: u64, payload: &str) -> CheckedEntry {
        self.entry_at(incarnation, 0, payload)
    }

    fn entry_at(&self, incarnation: u64, seq: u64, payload: &str) -> CheckedEntry {
        sign_entry(
            &self.secret,
            self.log(incarnation),
            seq,
            EntryHash::ZERO,
            payload,
        )
    }

    /// Has peer 1 push the first entry of an incarnation.
    fn deliver(&self, node: &mut Node, incarnation: u64) -> Vec<Effect> {
        let checked = node
            .replica
            .trust()
            .check_log(self.descriptor(incarnation))
            .expect("certificate is valid");
        let entries = vec![Arc::new(self.entry(incarnation, "open"))];
        node.act([Input::Entries {
            peer: Some(key(1)),
            request: None,
            logs: vec![checked],
            entries,
        }])
    }

    /// Delivers the first entry of an incarnation, and returns the node's resulting height for that log.
    fn write(&self, node: &mut Node, incarnation: u64) -> u64 {
        self.deliver(node, incarnation);
        node.height(self.log(incarnation))
    }

    /// Has peer 1 push first entries of decreasing size until the node has no room for another log of this key.
    fn fill(&self, node: &mut Node) {
        let mut incarnation = 1_000;
        for size in [60_000, 6_000, 600, 1] {
            while {
                incarnation += 1;
                let checked = node
                    .replica
                    .trust()
                    .check_log(self.descriptor(incarnation))
                    .expect("certificate is valid");
                let entries = vec![Arc::new(self.entry(incarnation, &"x".repeat(size)))];
                node.act([Input::Entries {
                    peer: Some(key(1)),
                    request: None,
                    logs: vec![checked],
                    entries,
                }]);
                node.replica.descriptor(&self.log(incarnation)).is_some()
                    && (size == 1 || node.height(self.log(incarnation)) == 1)
            } {}
        }
    }

    /// Builds a proof that an incarnation has two different first entries.
    fn fork(&self, incarnation: u64) -> ForkProof {
        let header = |payload| SignedHeader::of(self.entry(incarnation, payload).entry());
        ForkProof::new(self.descriptor(incarnation), header("one"), header("other"))
    }
}

fn with_revocations(charter: &Charter, writers: &[Writer]) -> Charter {
    let mut keys: Vec<_> = writers
        .iter()
        .map(|writer| writer.secret.node_key())
        .collect();
    keys.sort();
    next_epoch(charter, MEMBERS, |epoch| {
        epoch.revocations = keys
            .iter()
            .map(|key| Revocation {
                name: String::new(),
                only_of: None,
                key: *key,
                cutoff: Default::default(),
            })
            .collect();
    })
}

/// Returns a charter with the smallest share per node, and room for two nodes per member.
fn small_quota() -> Charter {
    let quota = Quota {
        member_bytes: 2 * Quota::BYTES_MIN,
        node_bytes: Quota::BYTES_MIN,
    };
    next_epoch(&charter(MEMBERS), MEMBERS, |epoch| epoch.quota = quota)
}

fn linked(charter: Charter) -> Node {
    let mut node = Node::with_config(0, bare(0, charter));
    node.greet(1, &Frontier::default());
    node
}

fn not_entitled(effects: &[Effect]) -> usize {
    let is_rejected = |event: &&Event| {
        matches!(
            event,
            Event::Rejected {
                reject: Reject::NotEntitled { .. },
                ..
            }
        )
    };
    events(effects).iter().filter(is_rejected).count()
}

/// A stolen, revoked key and an observer each create many incarnations.
#[test]
fn revoked_and_observer_logs_use_no_quota() {
    let thief = Writer::new(9, 70);
    let observer = Writer::new(8, 71);
    let revoked = next_epoch(&charter(MEMBERS), MEMBERS, |epoch| {
        epoch.revocations = vec![Revocation {
            name: String::new(),
            only_of: None,
            key: thief.secret.node_key(),
            cutoff: Default::default(),
        }];
    });
    let mut node = linked(revoked);
    let (observing, _) = promoted();
    let mut other = linked(observing);

    let observer = Writer {
        member: 2,
        ..observer
    };
    for incarnation in 0..20 {
        assert_eq!(not_entitled(&thief.deliver(&mut node, incarnation)), 1);
        assert_eq!(not_entitled(&observer.deliver(&mut other, incarnation)), 1);
        let proof =
            |writer: &Writer| message(1, Message::Fork(Box::new(writer.fork(100 + incarnation))));
        node.act([proof(&thief)]);
        other.act([proof(&observer)]);
    }

    for node in [node, other] {
        let status = node.replica.status(node.now);
        assert_eq!(status.logs.len(), 0, "no log, row or fork is stored");
        assert_eq!(node.rows.len(), 0, "no log, row or fork is stored");
        assert_eq!(node.forks.len(), 0, "no log, row or fork is stored");
    }
}

#[test]
fn rejected_log_is_accepted_after_promotion() {
    let (before, after) = promoted();
    let writer = Writer::new(2, 71);
    let mut node = linked(before);
    assert_eq!(writer.write(&mut node, 1), 0);

    node.act([Input::Charter {
        bytes: after.encode(),
    }]);
    node.act([have(1, writer.log(1), 1)]);

    let requests = wants(&node.run_for(20_000));
    assert!(
        requests.iter().any(|(_, want)| want.log == writer.log(1)),
        "{requests:?}"
    );
    assert_eq!(writer.write(&mut node, 1), 1);
    assert_eq!(node.restarted(0).height(writer.log(1)), 1);
}

/// A log of a revoked key is still registered if the charter declares part of it valid.
#[test]
fn revoked_log_with_valid_entry_is_registered() {
    let writer = Writer::new(9, 70);
    let valid = (writer.log(1), Seq(0), writer.entry(1, "open").hash());
    let ended = next_epoch(&charter(MEMBERS), MEMBERS, |epoch| {
        epoch.revocations = vec![Revocation {
            name: String::new(),
            only_of: None,
            key: writer.secret.node_key(),
            cutoff: [valid].into_iter().collect(),
        }];
    });
    let mut node = linked(ended);
    assert_eq!(writer.write(&mut node, 1), 1);
    assert_eq!(writer.write(&mut node, 2), 0);
}

#[test]
fn stolen_keys_fill_only_their_share_and_revocation_frees_it() {
    let thieves = [70, 71].map(|seed| Writer::new(9, seed));
    let same_member = Writer::new(9, 74);
    let other_member = Writer::new(5, 60);
    let mut node = linked(small_quota());
    thieves[0].fill(&mut node);
    assert_eq!(thieves[0].write(&mut node, 1), 0);
    assert_eq!(same_member.write(&mut node, 1), 1);

    thieves[1].fill(&mut node);
    assert_eq!(same_member.write(&mut node, 2), 0);
    assert_eq!(other_member.write(&mut node, 1), 1);

    let of_member = node
        .replica
        .quota_usage()
        .filter(|origin| origin.member == code(9));
    let used: u64 = of_member.map(|origin| origin.bytes).sum();
    assert!(
        (2_621_000..=2_621_440).contains(&used),
        "the quota and a reserve of one quarter: {used}"
    );

    node.act([Input::Charter {
        bytes: with_revocations(&small_quota(), &thieves).encode(),
    }]);
    assert_eq!(same_member.write(&mut node, 2), 1);
}

#[test]
fn blocked_log_is_searched_only_for_urgent_entries_until_it_has_room() {
    let writer = Writer::new(9, 70);
    let log = writer.log(1);
    let mut node = linked(small_quota());
    let checked = node
        .replica
        .trust()
        .check_log(writer.descriptor(1))
        .expect("certificate is valid");

    let entries = (10..40)
        .map(|seq| Arc::new(writer.entry_at(1, seq, &"x".repeat(60_000))))
        .collect();
    let effects = node.act([Input::Entries {
        peer: Some(key(1)),
        request: None,
        logs: vec![checked],
        entries,
    }]);

    let is_rejected = |event: &&Event| {
        matches!(
            event,
            Event::Rejected {
                reject: Reject::Quota(_),
                ..
            }
        )
    };

    assert_eq!(node.entries.len(), 20);
    assert_eq!(events(&effects).iter().filter(is_rejected).count(), 10);

    let mut effects = node.act([have(1, log, 40)]);
    let mut classes = Vec::new();
    for _ in 0..300 {
        effects.extend(node.run_for(200));
        for (_, want) in wants(&std::mem::take(&mut effects)) {
            classes.push(want.classes);
            effects.extend(node.act([message(
                1,
                Message::Done {
                    request: want.request,
                    more: false,
                },
            )]));
        }
    }

    assert!(
        (2..=4).contains(&classes.len()) && classes.iter().all(|classes| classes.is_prioritised()),
        "{classes:?}"
    );
    assert_eq!(
        node.replica.status(node.now).behind[&code(9)].entries,
        20,
        "the rejected entries are still missing"
    );

    node.replica.add_stored_bytes(log, -120_000);
    assert!(
        wants(&node.run_for(100))
            .iter()
            .any(|(_, want)| !want.classes.is_prioritised())
    );
}

/// Responds to each non-urgent request for an incarnation with three entries and `more`, and to urgent ones with
/// nothing. Returns the number of requests.
fn respond(node: &mut Node, writer: &Writer, incarnation: u64, effects: &mut Vec<Effect>) -> usize {
    let checked = node
        .replica
        .trust()
        .check_log(writer.descriptor(incarnation))
        .expect("certificate is valid");
    let requests: Vec<_> = wants(&std::mem::take(effects))
        .into_iter()
        .filter(|(_, want)| want.log == checked.id)
        .collect();
    for (_, want) in &requests {
        let is_urgent = matches!(
            want.classes,
            WantClasses::Urgent | WantClasses::Priority | WantClasses::Expedited
        );
        let ids = want.from..want.to.min(want.from + if is_urgent { 0 } else { 3 });
        let entries = ids
            .map(|seq| Arc::new(writer.entry_at(incarnation, seq, "one of many")))
            .collect();
        let peer = Some(key(1));

        let request = Some(want.request);
        effects.extend(node.act([Input::Entries {
            peer,
            request,
            logs: vec![checked.clone()],
            entries,
        }]));
        effects.extend(node.act([message(
            1,
            Message::Done {
                request: want.request,
                more: !is_urgent,
            },
        )]));
    }

    requests.len()
}

/// An honest peer admitted a log that exceeds our quota, and keeps announcing it.
#[test]
fn log_over_quota_is_not_requested_until_quota_is_freed() {
    let thieves = [70, 71].map(|seed| Writer::new(9, seed));
    let honest = Writer::new(9, 72);
    let first = small_quota();
    let mut node = linked(first.clone());
    for thief in thieves.iter() {
        thief.fill(&mut node);
    }

    let of_thieves = node.replica.rejected_logs();
    let mut request_count = 0;
    let mut effects = node.act([have(1, honest.log(5), 10_000)]);
    for _ in 0..60 {
        for _ in 0..100 {
            effects.extend(node.run_for(100));
            request_count += respond(&mut node, &honest, 5, &mut effects);
        }
        effects.extend(node.act([have(1, honest.log(5), 10_000)]));
    }

    assert!(
        (1..=12).contains(&request_count),
        "requests stop once the first entry has arrived: {request_count}"
    );

    let status = node.replica.status(node.now);
    assert_eq!(status.rejected_logs, of_thieves + 1);
    assert_eq!(status.behind[&code(9)].entries, 0);

    let other = LogId([9; 16]);
    effects.extend(node.act([have(1, other, 1)]));
    effects.extend(node.run_for(500));
    assert!(
        wants(&effects).iter().any(|(_, want)| want.log == other),
        "the peer is not penalised"
    );

    let mut effects = node.act([Input::Charter {
        bytes: with_revocations(&first, &thieves).encode(),
    }]);

    // The unanswered requests for the logs of the thieves occupy the peer's slots until they time out.
    effects.extend(node.run_for(5_000));
    assert!(
        wants(&effects)
            .iter()
            .any(|(_, want)| want.log == honest.log(5)),
        "the log is requested once it fits the quota"
    );
    assert_eq!(node.replica.status(node.now).rejected_logs, of_thieves);
}
