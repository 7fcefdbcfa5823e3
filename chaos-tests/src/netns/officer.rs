//! A duty officer, who answers most items of a site's attention list during a run, and all of them at its end.

use anyhow::Context;
use serde_json::{Value, json};

use super::history::{Recovery, mark_in};
use super::machine::Machine;
use super::run::Run;
use super::sinks::Desk;
use crate::lab::text;

/// Interval at which the officer looks at the list, in milliseconds. A pager needs less to open a page.
const INTERVAL_MS: u64 = 3_000;
/// Every alert whose mark is a multiple of this stays unanswered while the faults last, if it is extreme.
const UNANSWERED_EVERY: u64 = 20;

impl Desk {
    /// Answers items at random nodes of the site of `machine`, until the load ends.
    pub(super) fn attend(&self, run: &Run, machine: &Machine) {
        let mut rng = run.rng(&format!("officer of {}", machine.name));
        while run.continues_after(INTERVAL_MS) && run.now() < run.scenario.duration.0 {
            let mut nodes = Vec::from_iter(run.site(machine));
            nodes.retain(|node| node.state().undisturbed().is_some());

            // The node can fail at any time.
            if let Some(node) = rng.pick(&nodes) {
                let _ = self.answer_some(run, node);
            }
        }
    }

    fn answer_some(&self, run: &Run, node: &Machine) -> anyhow::Result<()> {
        for item in items(node)? {
            let id = text(&item, "alert");
            if item["kind"] == "removed" && !self.cleared.lock().contains_key(&id) {
                let note = clear(node, &item)?;
                self.cleared.lock().insert(id, text(&note, "id"));
            } else if item["action"] == "acknowledge"
                && item["urgent"] == true
                && let Some(mark) = mark_in(&item["title"])
                && !(item["severity"] == "extreme" && mark.is_multiple_of(UNANSWERED_EVERY))
            {
                node.acknowledge(run, mark, &id);
            }
        }

        Ok(())
    }

    /// Adds the items that the checker needs from the list of `node` to `recovery`.
    pub(super) fn inspect(&self, node: &Machine, recovery: &mut Recovery) -> anyhow::Result<()> {
        for item in items(node)? {
            let id = text(&item, "alert");
            let is_extreme = item["urgent"] == true && item["severity"] == "extreme";
            if item["kind"] == "new" && is_extreme {
                recovery.unanswered.insert(text(&item, "code"));
            }

            let note = self.cleared.lock().get(&id).cloned();
            if item["kind"] == "removed"
                && let Some(note) = note
                && node.client.has_alert(&note)?
            {
                recovery.uncleared.insert(id);
            }
        }

        Ok(())
    }
}

/// Answers every item on the list of `node` that is urgent, or that a page of `desk` names. Returns whether there was none.
pub(super) fn answer_all(run: &Run, node: &Machine, desk: &Desk) -> anyhow::Result<bool> {
    // A page outlasts the cancellation of its alert, although the item is then no longer urgent.
    let headlines = String::from_iter(desk.open_pages.lock().values().cloned());
    let is_paged = |item: &Value| item["kind"] == "new" && headlines.contains(&text(item, "code"));

    let mut urgent = items(node)?;
    urgent.retain(|item| item["urgent"] == true || is_paged(item));

    for item in &urgent {
        match mark_in(&item["title"]) {
            Some(mark) if item["action"] == "acknowledge" => {
                node.acknowledge(run, mark, &text(item, "alert"));
            }
            _ => drop(clear(node, item)?),
        }
    }

    Ok(urgent.is_empty())
}

fn items(node: &Machine) -> anyhow::Result<Vec<Value>> {
    let mut attention = node.client.get("/api/v1/attention")?.expect_status(200)?;
    let items = attention["items"].as_array_mut();
    items.map(std::mem::take).context("the list has no items")
}

/// Clears an item, and returns the response.
fn clear(node: &Machine, item: &Value) -> anyhow::Result<Value> {
    let path = match item["alert"].as_str() {
        Some(id) if item["kind"] != "removed" => format!("/api/v1/alerts/{id}/attention/clear"),
        _ => "/api/v1/attention/clear".to_owned(),
    };

    let response = node.client.post(&path, &json!({"keys": [item["key"]]}))?;
    anyhow::ensure!(
        response.status < 300,
        "failed to clear an item: {}",
        response.text
    );
    Ok(response.json())
}
