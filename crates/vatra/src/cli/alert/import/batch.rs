//! Batching for the bulk alerts endpoint: builds an NDJSON request and matches each response line to its item.

use std::collections::BTreeMap;

use vatra_api_types::BulkLine;
use vatra_api_types::routes::CreateAlerts;
use vatra_client::Error;
use vatra_client::blocking::wait;
use vatra_formats::import::ItemLocation;

use crate::cli::api::Api;

/// Maximum number of lines per request.
const LINES_MAX: usize = 1000;
/// Maximum request size in bytes. A single larger line is sent on its own.
const BYTES_MAX: usize = 4 * 1024 * 1024;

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
#[derive(Debug)]
pub(super) enum LineOutcome {
    /// A new alert was created.
    Created,
    /// The source's changes were applied, except to the locally edited fields listed in `kept`.
    Updated { kept: Vec<String> },
    /// The alert was already up to date.
    Unchanged,
    /// The alert had ended or was erased, and was not created again.
    Skipped,
    /// The federation already has the item as the alert of another member.
    Returned,
    /// The node rejected the line and changed nothing.
    Rejected(Error),
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn has_capacity_for(&self, line: &[u8]) -> bool {
        self.items.is_empty()
            || (self.items.len() < LINES_MAX && self.lines.len() + line.len() < BYTES_MAX)
    }

    pub(super) fn push(&mut self, item: ItemRef, line: &[u8]) {
        self.lines.extend_from_slice(line);
        self.lines.push(b'\n');
        self.items.push(item);
    }

    /// Sends the batch and calls `on_outcome` for each line, in response order.
    pub(super) fn send(
        self,
        api: &Api,
        on_outcome: impl FnMut(&ItemRef, LineOutcome),
    ) -> anyhow::Result<()> {
        let request = CreateAlerts {
            key: None,
            update: true,
        };
        let mut response = wait(api.publish_bulk(request, self.lines.into()))?;

        let results = std::iter::from_fn(|| wait(response.next()).transpose());
        match_results(results, &self.items, on_outcome, api)?;
        Ok(())
    }
}

/// Calls `on_outcome` with the item of each result. Fails unless every item has exactly one result.
fn match_results(
    results: impl Iterator<Item = Result<BulkLine, Error>>,
    items: &[ItemRef],
    mut on_outcome: impl FnMut(&ItemRef, LineOutcome),
    api: &Api,
) -> Result<(), Error> {
    let mut unanswered: BTreeMap<u64, &ItemRef> = (1..).zip(items).collect();
    for result in results {
        let result = result?;
        let Some(item) = unanswered.remove(&result.line) else {
            return Err(api.unexpected(format!(
                "duplicate or out-of-range result for line {}",
                result.line
            )));
        };
        on_outcome(item, outcome(result));
    }

    match unanswered.len() {
        0 => Ok(()),
        missing => Err(api.unexpected(format!("no result for {missing} of {} lines", items.len()))),
    }
}

fn outcome(result: BulkLine) -> LineOutcome {
    match (result.problem, result.created, result.changed) {
        (Some(problem), ..)
            if problem.kind == "gone" && problem.field.as_deref() == Some("update_only") =>
        {
            LineOutcome::Returned
        }
        (Some(problem), ..) if problem.kind == "gone" => LineOutcome::Skipped,
        (Some(problem), ..) => LineOutcome::Rejected(Error::Rejected(problem)),
        (None, Some(false), Some(true)) => LineOutcome::Updated { kept: result.kept },
        (None, Some(false), _) => LineOutcome::Unchanged,
        (None, ..) => LineOutcome::Created,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_api_types::Problem;

    use super::*;

    fn item(line: usize) -> ItemRef {
        ItemRef {
            location: ItemLocation::Line(line),
            external_id: String::new(),
        }
    }

    fn read(response: &str, lines: usize) -> anyhow::Result<Vec<(ItemLocation, LineOutcome)>> {
        let items: Vec<ItemRef> = (0..lines).map(|index| item(10 + index)).collect();
        let mut outcomes = Vec::new();
        let api = Api::new(
            "http://127.0.0.1:1",
            None,
            crate::cli::api::IO_TIMEOUT,
            &crate::cli::api::TlsArgs::default(),
        )?;

        let results = response
            .lines()
            .map(|line| Ok(serde_json::from_str(line).unwrap()));
        match_results(
            results,
            &items,
            |sent, outcome| outcomes.push((sent.location, outcome)),
            &api,
        )?;
        Ok(outcomes)
    }

    #[test]
    fn responses_are_matched_to_input_lines() {
        let response = [
            json!({"line": 1, "created": true}),
            json!({"line": 3, "created": false, "changed": true, "kept": ["title"]}),
            json!({"line": 2, "problem": Problem::field("title", "too long")}),
        ];
        let outcomes = read(&response.map(|line| line.to_string()).join("\n"), 3).unwrap();
        let [
            (ItemLocation::Line(10), LineOutcome::Created),
            (ItemLocation::Line(12), LineOutcome::Updated { kept }),
            (ItemLocation::Line(11), LineOutcome::Rejected(error)),
        ] = &outcomes[..]
        else {
            panic!("{outcomes:?}")
        };

        assert_eq!(kept, &["title"]);
        assert_eq!(error.to_string(), "title: too long (HTTP 422)");
    }

    #[test]
    fn mismatched_responses_are_rejected() {
        for bad in [
            "{\"line\":0}\n",
            "{\"line\":3}\n",
            "{\"line\":1}\n{\"line\":1}\n",
            "{\"line\":1}\n",
        ] {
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
