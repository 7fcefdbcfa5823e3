//! Prioritised catch-up: a new urgent entry overtakes a backlog without being pushed, even if the backlog has few,
//! large entries.

use vatra_protocol::limits::CHANGE_BYTES_MAX;
use vatra_protocol::wire::{Message, Want};
use vatra_protocol::{Class, Frontier, LogId};
use vatra_replica::{FLASH_ENTRY_BYTES_MAX, Input};

use crate::support::*;

/// Transfer time of one response on the slow link, in milliseconds.
const RESPONSE_MS: u64 = 1_400;

/// A node behind a low-bandwidth link, and a peer that serves one request at a time, most urgent first.
struct SlowLink {
    node: Node,
    writer: Node,
    log: LogId,
    requests: Vec<Want>,
    responses: usize,
}

impl SlowLink {
    /// Creates a node that is missing `entries` entries of `class`, each as large as a bulk import makes them.
    fn behind(entries: usize, class: Class) -> SlowLink {
        let mut node = Node::new(0);
        let mut writer = Node::new(9);
        let log = writer.replica.own_log();
        for token in 0..entries as u64 {
            let changes = match class {
                Class::Flash => vec![vec![7; FLASH_ENTRY_BYTES_MAX]],
                _ => vec![vec![7; CHANGE_BYTES_MAX]],
            };
            writer.act([Input::Publish {
                readers: None,
                token,
                class,
                changes,
            }]);
        }

        node.greet(9, &Frontier::default());
        let mut link = SlowLink {
            node,
            writer,
            log,
            requests: Vec::new(),
            responses: 0,
        };
        link.announce();
        link
    }

    /// Has the peer announce its height without pushing the entries.
    fn announce(&mut self) {
        let announcement = have(9, self.log, self.writer.height(self.log));
        let mut effects = self.node.act([announcement]);
        effects.extend(self.node.run_for(1_000));
        self.requests
            .extend(wants(&effects).into_iter().map(|(_, want)| want));
    }

    /// Serves the most urgent pending request, up to its budget.
    fn respond(&mut self) {
        self.requests
            .sort_by_key(|want| want.classes.response_class());
        assert!(
            !self.requests.is_empty(),
            "the link is idle after {} responses",
            self.responses
        );

        let want = self.requests.remove(0);
        let range = (self.log, want.from)..(self.log, want.to);
        let mut stored = Vec::from_iter(self.writer.entries.range(range));
        if want.classes.is_newest_first() {
            stored.reverse();
        }

        let mut ids = Vec::new();
        let mut bytes = 0;
        let mut more = false;
        for (id, entry) in stored {
            if want.classes.include(entry.header().class) {
                more = bytes >= want.budget;
                if more {
                    break;
                }
                bytes += entry.header().changes_len;
                ids.push(*id);
            }
        }
        ids.sort_unstable();

        let entries = self.writer.sent(&self.node, 9, Some(want.request), &ids);
        let done = message(
            9,
            Message::Done {
                request: want.request,
                more,
            },
        );
        let mut effects = self
            .node
            .run_for(if ids.is_empty() { 10 } else { RESPONSE_MS });
        effects.extend(self.node.act([entries, done]));
        self.requests
            .extend(wants(&effects).into_iter().map(|(_, want)| want));
        self.responses += usize::from(!ids.is_empty());
    }
}

#[test]
fn new_flash_entry_overtakes_backlog_of_large_entries() {
    for (entries, responses_before) in [(100, 18), (100, 1), (20, 1), (5, 1), (5, 0)] {
        let mut link = SlowLink::behind(entries, Class::Routine);
        while link.responses < responses_before {
            link.respond();
        }

        link.writer.publish(Class::Flash, 1);
        let id = (link.log, link.writer.height(link.log) - 1);
        link.announce();

        let before = link.responses;
        while !link.node.entries.contains_key(&id) {
            link.respond();
        }

        let waited = link.responses - before;
        assert!(
            waited <= 3,
            "{waited} responses preceded the flash entry, with a backlog of {entries} entries"
        );

        while link.node.height(link.log) < link.writer.height(link.log) {
            link.respond();
        }

        let fetched = link.responses;
        assert!(
            fetched <= entries + 2,
            "{fetched} responses for {entries} entries and one flash entry: some were sent twice"
        );
    }
}

#[test]
fn flash_backlog_arrives_from_its_newest_entry_backwards() {
    let mut link = SlowLink::behind(300, Class::Flash);
    let newest = (link.log, link.writer.height(link.log) - 1);
    while !link.node.entries.contains_key(&newest) {
        link.respond();
    }
    assert_eq!(link.responses, 1);

    // The rest follows without a hole, in windows that grow.
    for _ in 0..3 {
        link.respond();
    }
    let stored = Vec::from_iter(
        link.node
            .entries
            .keys()
            .filter(|(log, seq)| *log == link.log && *seq > 0),
    );
    assert!(stored.len() > 4, "{stored:?}");
    assert_eq!(stored[0].1, newest.1 + 1 - stored.len() as u64);
}

#[test]
fn prioritised_entries_are_complete_before_the_backlog() {
    let mut link = SlowLink::behind(0, Class::Bulk);
    let classes = [Class::Priority, Class::FollowUp, Class::Flash];
    for class in classes {
        link.writer.publish(class, 1);
    }
    for token in 0..30 {
        link.writer.act([Input::Publish {
            readers: None,
            token,
            class: Class::Bulk,
            changes: vec![vec![7; CHANGE_BYTES_MAX]],
        }]);
    }

    let head = link.writer.replica.head(&link.log);
    let frontier = Message::Frontier(vatra_protocol::wire::FrontierDigest {
        complete: true,
        heads: vec![(link.log, head.height, head.head)],
    });
    let effects = link.node.act([message(9, frontier)]);
    link.requests
        .extend(wants(&effects).into_iter().map(|(_, want)| want));

    while !link.node.replica.has_prioritised_entries() {
        link.respond();
    }
    let stored = link.node.entries.values();
    let stored = Vec::from_iter(stored.map(|entry| entry.header().class));
    assert!(classes.iter().all(|class| stored.contains(class)));
    assert!(!link.node.replica.is_caught_up());

    // Entries that are newer than the frontier do not count.
    link.writer.publish(Class::Flash, 1);
    link.announce();
    assert!(link.node.replica.has_prioritised_entries());

    // Another peer counts from its hello, and until it has sent its frontier nothing is known of its entries.
    link.node.greet(5, &link.writer.replica.frontier());
    assert!(!link.node.replica.has_prioritised_entries());
    link.node.act([Input::LinkDown { peer: key(5) }]);
    assert!(link.node.replica.has_prioritised_entries());
}

#[test]
fn clock_of_peer_is_known_despite_a_step_of_ours() {
    let mut node = Node::new(0);
    let started = node.now;
    node.run_for(2_000);
    node.greet(9, &Frontier::default());

    node.now.wall = node.now.wall.plus(3_600_000);
    node.run_for(2_000);
    assert_eq!(
        node.replica.peer_clocks(started.mono),
        [(code(9), started.wall)]
    );
}

#[test]
fn queueing_delay_does_not_increase_budget() {
    let budget_after = |rtt_ms: u32| {
        let mut link = SlowLink::behind(100, Class::Routine);
        link.node.act([Input::RoundTrip {
            peer: key(9),
            rtt_ms: 600,
        }]);
        link.node.act([Input::RoundTrip {
            peer: key(9),
            rtt_ms,
        }]);
        while link.responses < 5 {
            link.respond();
        }

        link.requests.iter().map(|want| want.budget).max()
    };
    let budgets = (budget_after(5_000), budget_after(600));
    assert_eq!(budgets.0, budgets.1);
}
