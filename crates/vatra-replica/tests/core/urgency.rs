//! A fresh urgent entry passes a backlog, however few and large the entries of that are, and though nobody pushes it.

use vatra_model::limits::{CHANGE_BYTES_MAX, ENTRY_BYTES_MAX};
use vatra_model::wire::{Message, Want};
use vatra_model::{Class, Frontier, LogId};
use vatra_replica::{FLASH_ENTRY_BYTES_MAX, Input};

use crate::support::*;

/// What one answer takes on a thin line, in milliseconds.
const ANSWER_MS: u64 = 1_400;

/// A node behind a thin line, and a peer that answers one request after the other, the most urgent first.
struct ThinLine {
    node: Node,
    writer: Node,
    log: LogId,
    asked: Vec<Want>,
    answers: usize,
}

impl ThinLine {
    /// The node lacks so many entries of a class, each as large as an import makes them.
    fn behind(entries: usize, class: Class) -> ThinLine {
        let (mut node, mut writer) = (Node::new(0), Node::new(9));
        let log = writer.replica.own_log();
        for token in 0..entries as u64 {
            let changes = match class {
                Class::Flash => vec![vec![7; FLASH_ENTRY_BYTES_MAX]],
                _ => vec![vec![7; CHANGE_BYTES_MAX]; ENTRY_BYTES_MAX / CHANGE_BYTES_MAX],
            };
            writer.act([Input::Publish { readers: None, token, class, changes }]);
        }
        node.greet(9, &Frontier::default());
        let mut line = ThinLine { node, writer, log, asked: Vec::new(), answers: 0 };
        line.announce();
        line
    }

    /// The peer says how much it has; no push brings it.
    fn announce(&mut self) {
        let told = have(9, self.log, self.writer.height(self.log));
        let mut effects = self.node.act([told]);
        effects.extend(self.node.run_for(1_000));
        self.asked.extend(wants(&effects).into_iter().map(|(_, want)| want));
    }

    /// Answers the most urgent request, as far as its budget goes.
    fn answer(&mut self) {
        self.asked.sort_by_key(|want| want.classes.answered_as());
        assert!(!self.asked.is_empty(), "the line is idle after {} answers", self.answers);
        let want = self.asked.remove(0);
        let (mut places, mut bytes, mut more) = (Vec::new(), 0, false);
        for ((log, seq), entry) in self.writer.entries.range((self.log, want.from)..(self.log, want.to)) {
            if want.classes.include(entry.header().class) {
                more = bytes >= want.budget;
                if more {
                    break;
                }
                bytes += entry.header().changes_len;
                places.push((*log, *seq));
            }
        }
        let entries = self.writer.sent(&self.node, 9, Some(want.request), &places);
        let done = message(9, Message::Done { request: want.request, more });
        let mut effects = self.node.run_for(if places.is_empty() { 10 } else { ANSWER_MS });
        effects.extend(self.node.act([entries, done]));
        self.asked.extend(wants(&effects).into_iter().map(|(_, want)| want));
        self.answers += usize::from(!places.is_empty());
    }
}

#[test]
fn a_fresh_flash_passes_a_backlog_of_few_large_entries() {
    for (entries, answers_before) in [(100, 18), (100, 1), (20, 1), (5, 1), (5, 0)] {
        let mut line = ThinLine::behind(entries, Class::Routine);
        while line.answers < answers_before {
            line.answer();
        }
        line.writer.publish(Class::Flash, 1);
        let place = (line.log, line.writer.height(line.log) - 1);
        line.announce();
        let before = line.answers;
        while !line.node.entries.contains_key(&place) {
            line.answer();
        }
        let waited = line.answers - before;
        assert!(waited <= 3, "{waited} answers came before the flash, with {entries} entries to fetch");
        while line.node.height(line.log) < line.writer.height(line.log) {
            line.answer();
        }
        let fetched = line.answers;
        assert!(fetched <= entries + 2, "{fetched} answers for {entries} entries and a flash: some came twice");
    }
}

#[test]
fn the_newest_flash_does_not_wait_for_a_backlog_of_others() {
    let mut line = ThinLine::behind(300, Class::Flash);
    let newest = (line.log, line.writer.height(line.log) - 1);
    while !line.node.entries.contains_key(&newest) {
        line.answer();
    }
    assert!(line.answers <= 5, "{} answers came before the newest flash", line.answers);
}

#[test]
fn answers_that_queue_on_the_line_do_not_grow() {
    let budget_after = |rtt_ms: u32| {
        let mut line = ThinLine::behind(100, Class::Routine);
        line.node.act([Input::RoundTrip { peer: key(9), rtt_ms: 600 }]);
        line.node.act([Input::RoundTrip { peer: key(9), rtt_ms }]);
        while line.answers < 5 {
            line.answer();
        }
        line.asked.iter().map(|want| want.budget).max()
    };
    let budgets = (budget_after(5_000), budget_after(600));
    assert_eq!(budgets.0, budgets.1);
}
