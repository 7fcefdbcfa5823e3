//! Batching for the bulk alerts endpoint: builds an NDJSON request and matches each response line to its item.

use std::io::{BufRead, BufReader, Read};

use serde::Deserialize;
use serde_json::Value;
use vatra_formats::import::ItemLocation;

use crate::cli::api::{Api, Problem};

/// Maximum number of lines per request.
const LINES_MAX: usize = 1000;
/// Maximum request size in bytes. A single larger line is sent on its own.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum length of a response line in bytes.
const RESPONSE_LINE_BYTES_MAX: u64 = 64 * 1024;

/// Reference to an item of the input file, used in diagnostics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ItemRef {
    pub(super) location: ItemLocation,
    pub(super) external_id: String,
}

/// NDJSON lines queued for one bulk request.
#[derive(Debug, Default)]
pub(super) struct Batch {
    lines: Vec<u8>,
    /// Source item of each line, in order.
    items: Vec<ItemRef>,
}

/// Result of importing one line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LineOutcome {
    /// A new alert was created.
    Created,
    /// The source's changes were applied, except to the locally edited fields listed in `kept`.
    Updated { kept: Vec<String> },
    /// The alert was already up to date.
    Unchanged,
    /// The alert had ended or was erased, and was not created again.
    Skipped,
    /// The node rejected the line and changed nothing.
    Rejected(Problem),
}

/// One line of the bulk response. Unknown fields are ignored.
#[derive(Debug, Deserialize)]
struct ResponseLine {
    /// One-based number of the request line.
    line: usize,
    created: Option<bool>,
    changed: Option<bool>,
    #[serde(default)]
    kept: Vec<String>,
    problem: Option<Value>,
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn has_capacity_for(&self, line: &[u8]) -> bool {
        self.items.is_empty() || (self.items.len() < LINES_MAX && self.lines.len() + line.len() < BYTES_MAX)
    }

    pub(super) fn push(&mut self, item: ItemRef, line: &[u8]) {
        self.lines.extend_from_slice(line);
        self.lines.push(b'\n');
        self.items.push(item);
    }

    /// Sends the batch and calls `on_outcome` for each line, in response order.
    pub(super) fn send(self, api: &Api, on_outcome: impl FnMut(&ItemRef, LineOutcome)) -> anyhow::Result<()> {
        let response = api.post_lines("/api/v1/alerts/bulk?update=true", self.lines)?;
        read_response(response, &self.items, on_outcome, api)
    }
}

fn read_response(
    response: impl Read,
    items: &[ItemRef],
    mut on_outcome: impl FnMut(&ItemRef, LineOutcome),
    api: &Api,
) -> anyhow::Result<()> {
    let mut reader = BufReader::new(response);
    let mut has_response = vec![false; items.len()];
    loop {
        let mut line = Vec::new();
        let read = (&mut reader).take(RESPONSE_LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if read.map_err(|error| api.interrupted(&error))? == 0 {
            break;
        }
        if line.trim_ascii().is_empty() {
            continue;
        }
        let response: ResponseLine = serde_json::from_slice(&line)
            .map_err(|error| api.unexpected(format!("invalid line in bulk response: {error}")))?;
        // Accept each line number only once, so that no item is counted twice.
        let index = response.line.checked_sub(1).filter(|&index| has_response.get(index) == Some(&false));
        let index = index
            .ok_or_else(|| api.unexpected(format!("duplicate or out-of-range result for line {}", response.line)))?;
        has_response[index] = true;
        on_outcome(&items[index], outcome(response));
    }
    match has_response.iter().filter(|answered| !**answered).count() {
        0 => Ok(()),
        missing => Err(api.unexpected(format!("no result for {missing} of {} lines", items.len())).into()),
    }
}

fn outcome(response: ResponseLine) -> LineOutcome {
    match (&response.problem, response.created, response.changed) {
        (Some(problem), ..) if problem["type"] == "urn:vatra:problem:gone" => LineOutcome::Skipped,
        (Some(problem), ..) => LineOutcome::Rejected(Problem::from_json(problem, 0)),
        (None, Some(false), Some(true)) => LineOutcome::Updated { kept: response.kept },
        (None, Some(false), _) => LineOutcome::Unchanged,
        (None, ..) => LineOutcome::Created,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(line: usize) -> ItemRef {
        ItemRef { location: ItemLocation::Line(line), external_id: String::new() }
    }

    fn read(response: &str, lines: usize) -> anyhow::Result<Vec<(ItemLocation, LineOutcome)>> {
        let items: Vec<ItemRef> = (0..lines).map(|index| item(10 + index)).collect();
        let mut outcomes = Vec::new();
        let api =
            Api::new("http://127.0.0.1:1", None, crate::cli::api::IO_TIMEOUT, &crate::cli::api::TlsArgs::default())?;
        read_response(response.as_bytes(), &items, |sent, outcome| outcomes.push((sent.location, outcome)), &api)?;
        Ok(outcomes)
    }

    #[test]
    fn responses_are_matched_to_input_lines() {
        let response = "{\"line\":1,\"id\":\"a\",\"created\":true}\n{\"line\":3,\"id\":\"c\",\"created\":false,\"changed\":true,\"kept\":[\"title\"]}\n\
                      {\"line\":2,\"problem\":{\"title\":\"no\",\"detail\":\"too long\",\"field\":\"title\"}}\n";
        let outcomes = read(response, 3).unwrap();
        assert_eq!(outcomes[0], (ItemLocation::Line(10), LineOutcome::Created));
        assert_eq!(outcomes[1], (ItemLocation::Line(12), LineOutcome::Updated { kept: vec!["title".to_owned()] }));
        let (location, LineOutcome::Rejected(problem)) = &outcomes[2] else { panic!("{outcomes:?}") };
        assert_eq!((*location, problem.to_string().as_str()), (ItemLocation::Line(11), "title: too long"));
    }

    #[test]
    fn mismatched_responses_are_rejected() {
        for bad in ["{\"line\":0}\n", "{\"line\":3}\n", "{\"line\":1}\n{\"line\":1}\n", "{\"line\":1}\n", "[]\n"] {
            assert!(read(bad, 2).is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn batch_is_bounded_but_accepts_one_oversized_line() {
        let mut batch = Batch::default();
        let large = vec![b'x'; BYTES_MAX + 1];
        assert!(batch.has_capacity_for(&large));
        batch.push(item(1), &large);
        assert!(!batch.has_capacity_for(b"x"));
        let mut batch = Batch::default();
        for number in 0..LINES_MAX {
            assert!(batch.has_capacity_for(b"x"));
            batch.push(item(number), b"x");
        }
        assert!(!batch.has_capacity_for(b"x"));
    }
}
