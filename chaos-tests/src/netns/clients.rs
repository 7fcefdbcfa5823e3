//! Workload clients of a node. They use only its public API and record every response in the history.

use std::time::Duration;

use serde_json::{Value, json};
use vatra_client::reqwest::Method;
use vatra_protocol::Class;
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::format::verbs::{Action, Reading};
use vatra_sim::workload;

use super::history::{Alert, Event, Reader, Verb, Write, mark_in};
use super::machine::Machine;
use super::run::Run;
use crate::lab::{HttpResponse, Start, text};

/// Prefix of the text of every sealed alert, which the leak check searches for.
pub(super) const SECRET: &str = "for-two-members-only";
/// Number of alerts per bulk request.
const BULK_ALERTS: usize = 1_000;

fn draft(mark: u64, class: Class, body: &str) -> Value {
    json!({
        "kind": "incident", "title": format!("mark-{mark}"), "severity": "moderate", "sectors": ["energy"], "tlp": "green",
        "class": class, "body": format!("{body}."),
    })
}

/// Every update whose mark is a multiple of this raises the label of an unsealed alert, in a workload with consumers.
const RELABEL_EVERY: u64 = 11;

/// Returns a severity that moves an alert into or out of the filter of the consumers, and that sometimes pages.
pub(super) fn severity(mark: u64) -> &'static str {
    match mark % 5 {
        0 => "extreme",
        1 => "severe",
        _ => "moderate",
    }
}

fn indicators(mark: u64) -> Value {
    json!([{"type": "domain", "value": format!("mark-{mark}.example.org")}])
}

impl Machine {
    fn attempt(&self, run: &Run, verb: Verb, mark: u64, alert: u64) -> Write {
        Write {
            node: self.index,
            verb,
            mark,
            alert,
            sealed_for: None,
            began: run.now(),
            status: 0,
            is_fair: false,
        }
    }

    fn record_write(&self, run: &Run, write: Write) {
        let is_acknowledged = write.is_acknowledged();
        self.state().acknowledged += u64::from(is_acknowledged);
        run.count("writes", 1);
        run.count("acknowledged", is_acknowledged.into());
        run.count(
            "sealed",
            (is_acknowledged && write.sealed_for.is_some()).into(),
        );
        run.count("refused_writes", (write.status >= 500).into());
        run.count("full_disks", (write.status == 507).into());
        run.record(Event::Write(write));
    }

    fn send(&self, run: &Run, write: Write, method: Method, path: &str, body: &Value) {
        let before = self.state().undisturbed();
        let status = self
            .client
            .json(method, &format!("/api/v1/{path}"), body)
            .map_or(0, |response| response.status);
        let is_fair = before.is_some() && before == self.state().undisturbed();
        self.record_write(
            run,
            Write {
                status,
                is_fair,
                ..write
            },
        );
    }

    pub(super) fn publish(
        &self,
        run: &Run,
        mark: u64,
        class: Class,
        body: &str,
        sealed_for: Option<usize>,
    ) {
        let mut alert = draft(mark, class, body);
        if run.scenario.workload.consumers {
            alert["severity"] = json!(severity(mark));
            alert["indicators"] = indicators(mark);
            alert["tlp"] = json!("clear");
        }
        if let Some(reader) = sealed_for {
            alert["tlp"] = json!("amber");
            alert["audience"] = json!([run.federation.codes[reader]]);
            alert["body"] = json!(format!("{SECRET} {body}."));
        }

        self.send(
            run,
            Write {
                sealed_for,
                ..self.attempt(run, Verb::Publish, mark, mark)
            },
            Method::POST,
            "alerts",
            &alert,
        );
    }

    /// Publishes one alert per mark through the bulk endpoint, as an import does.
    pub(super) fn publish_all(&self, run: &Run, marks: &[u64], class: Class, size: usize) {
        for marks in marks.chunks(BULK_ALERTS) {
            let mut rng = run.rng(&format!("texts from {}", marks[0]));
            let lines = String::from_iter(
                marks
                    .iter()
                    .map(|mark| format!("{}\n", draft(*mark, class, &rng.hex_digits(size)))),
            );

            let writes = Vec::from_iter(
                marks
                    .iter()
                    .map(|mark| self.attempt(run, Verb::Publish, *mark, *mark)),
            );
            let results = self.client.bulk(lines.into_bytes()).unwrap_or_default();
            for (line, write) in writes.into_iter().enumerate() {
                let status = if results
                    .get(line)
                    .is_some_and(|result| result["id"].is_string())
                {
                    201
                } else {
                    0
                };
                self.record_write(run, Write { status, ..write });
            }
        }
    }

    /// Updates or cancels `alert` if this member owns it, and responds to it otherwise.
    ///
    /// Returns `false` if the alert is unknown on this node or already cancelled.
    pub(super) fn edit(&self, run: &Run, alert: u64, cancels: bool) -> bool {
        let known = self
            .state()
            .alerts
            .get(&alert)
            .filter(|(known, _)| !known.is_cancelled)
            .cloned();
        let Some((Alert { id, is_sealed, .. }, is_own)) = known else {
            return false;
        };

        let mark = run.next_mark();
        let (verb, method, part, mut body) = match (is_own, cancels) {
            (true, true) => (Verb::Cancel, Method::POST, "/cancel", json!({})),
            (true, false) => (
                Verb::Update,
                Method::PATCH,
                "",
                json!({"vulnerabilities": {"add": [format!("mark-{mark}")]}}),
            ),
            (false, _) => (
                Verb::Answer,
                Method::PUT,
                "/response",
                json!({"sightings": [{"id": format!("mark-{mark}"), "count": 1}]}),
            ),
        };

        if verb == Verb::Update && run.scenario.workload.consumers {
            body["severity"] = json!(severity(mark));
            body["indicators"] = indicators(mark);
            if !is_sealed && mark.is_multiple_of(RELABEL_EVERY) {
                body["tlp"] = json!("green");
            }
        }

        self.send(
            run,
            self.attempt(run, verb, mark, alert),
            method,
            &format!("alerts/{id}{part}"),
            &body,
        );
        true
    }

    /// Acknowledges the alert with the mark `alert` and the ID `id`.
    pub(super) fn acknowledge(&self, run: &Run, alert: u64, id: &str) {
        let mark = run.next_mark();
        let body = json!({
            "acknowledged": {"by": "officer"},
            "sightings": [{"id": format!("mark-{mark}"), "count": 1}],
        });

        let write = self.attempt(run, Verb::Answer, mark, alert);
        let path = format!("alerts/{id}/response");
        self.send(run, write, Method::PUT, &path, &body);
    }

    /// Erases up to `count` random alerts of this member.
    pub(super) fn erase(&self, run: &Run, count: usize) -> usize {
        let mut own = Vec::from_iter(
            self.state()
                .alerts
                .values()
                .filter(|(_, is_own)| *is_own)
                .cloned(),
        );
        run.rng(&format!("erasures of {}", self.name))
            .shuffle(&mut own);

        // The erasure of an alert that another member has acknowledged affects that member's log and desk.
        own.sort_by_key(|(alert, _)| alert.acknowledged_by.is_empty());

        own.truncate(count);
        for (alert, _) in &own {
            let write = self.attempt(run, Verb::Erase, run.next_mark(), alert.mark);
            let path = format!("erasures/{}", alert.id);
            self.send(run, write, Method::POST, &path, &json!({"reason": "test"}));
            self.state().alerts.remove(&alert.mark);
            run.count("erasures", 1);
        }
        own.len()
    }

    /// Performs one random write of the workload.
    pub(super) fn random_write(&self, run: &Run, mut rng: SimRng) {
        let work = &run.scenario.workload;
        let roll = rng.below(1_000_000);
        if roll < work.updates.0 + work.retracts.0 {
            let cancels = roll >= work.updates.0;
            let seen = Vec::from_iter(
                self.state()
                    .alerts
                    .iter()
                    .filter(|(_, (_, is_own))| *is_own || !cancels)
                    .map(|(mark, _)| *mark),
            );
            if rng
                .pick(&seen)
                .is_some_and(|alert| self.edit(run, *alert, cancels))
            {
                return;
            }
        }

        let others = Vec::from_iter(
            run.members()
                .filter(|other| !run.is_same_member(other, self))
                .map(|other| other.original),
        );
        let sealed_for = match rng.pick(&others) {
            Some(reader) if rng.hits(work.sealed) => Some(*reader),
            _ => None,
        };
        let size = work.size.sample(&mut rng);
        self.publish(
            run,
            run.next_mark(),
            workload::class(&mut rng),
            &rng.hex_digits(size),
            sealed_for,
        );
    }

    pub(super) fn record_read(&self, run: &Run, at: u64, reader: Reader, id: String, alert: Alert) {
        let marks = Vec::from_iter(alert.edits.iter().copied().chain([alert.mark]));
        run.record_at(
            at,
            Event::Read {
                node: self.index,
                reader,
                id,
                alert,
            },
        );
        self.state()
            .received
            .entry(reader)
            .or_default()
            .extend(marks);
    }

    /// Reads the event stream until the run ends, resuming from the last cursor after each disconnect.
    ///
    /// `subscriber` steps affect only subscriber 1.
    pub(super) fn subscribe(&self, run: &Run, reader: Reader) {
        let mode = || {
            if reader != Reader::Subscriber(1) {
                return None;
            }

            self.state().fault(|action| match action {
                Action::Subscriber { mode, .. } => Some(*mode),
                _ => None,
            })
        };

        let mut start = Start::First;
        while run.continues_after(20) {
            let Ok(follower) = self.client.follow(start.clone()) else {
                continue;
            };

            let mut connected = true;
            while connected && run.continues_after(50) {
                connected = follower.ended().is_none() && mode() != Some(Reading::Reconnects);
                follower.pause_after_each(match mode() {
                    Some(Reading::Never) => Duration::MAX,
                    Some(Reading::Slow) => Duration::from_secs(1),
                    _ => Duration::ZERO,
                });

                for event in follower.take_events() {
                    if !event.cursor.is_empty() {
                        start = Start::After(event.cursor);
                    }

                    let Some(alert) = Alert::of(&event.body["data"]) else {
                        continue;
                    };

                    if reader == Reader::Subscriber(0) {
                        let is_own =
                            event.body["data"]["owner"] == run.federation.codes[self.original];
                        self.state()
                            .alerts
                            .insert(alert.mark, (alert.clone(), is_own));
                    }

                    self.record_read(
                        run,
                        run.time_of(event.at),
                        reader,
                        text(&event.body, "id"),
                        alert,
                    );
                }
            }
        }
    }

    /// Polls TAXII every `every_ms` milliseconds for objects added since the previous response.
    pub(super) fn poll(&self, run: &Run, every_ms: u64) {
        let mut after = "1970-01-01T00:00:00Z".to_owned();
        let mut due = 0;
        while run.continues_after(20) {
            if run.now() < due.min(run.scenario.duration.0) {
                continue;
            }

            due = run.now() + every_ms * 1_000;
            let path = format!(
                "/api/ops/collections/alerts/objects/?match%5Btype%5D=report&added_after={after}"
            );
            let Ok(page @ HttpResponse { status: 200, .. }) = self.client.get(&path) else {
                continue;
            };

            run.count("polls", 1);
            for report in page.json()["objects"].as_array().into_iter().flatten() {
                after.clone_from(&page.added_last);
                let Some(mark) = mark_in(&report["name"]) else {
                    continue;
                };

                self.record_read(
                    run,
                    run.now(),
                    Reader::Taxii,
                    text(report, "id"),
                    Alert {
                        mark,
                        ..Alert::default()
                    },
                );
            }
        }
    }

    /// Returns all alerts that the node lists.
    pub(super) fn list(&self) -> anyhow::Result<Vec<Alert>> {
        Ok(self
            .client
            .alerts("")?
            .iter()
            .filter_map(Alert::of)
            .collect())
    }
}
