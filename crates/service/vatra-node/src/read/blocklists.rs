//! One caller's view of the blocklists: their files, and whether a value or an indicator is on them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use vatra_api_types::{Blocking, Problem, ServiceError, ServiceErrorKind, ValueListing};
use vatra_formats::export::blocklist::{Decision, File, Format, Policy, Reason, Selection};
use vatra_projection::listing::ListRow;
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::Tlp;
use vatra_schema::observable::Observable;
use vatra_schema::view::AlertView;
use vatra_search::{Hit, Relation};
use vatra_stream::Filter;

use super::blocklist_index::{BlocklistIndex, FILE_WAIT, segment_of};
use super::reader::RecordReader;
use super::visibility::Realm;
use super::visible_records::VisibleRecords;

/// Size in bytes at which a chunk of a file ends.
const CHUNK_BYTES: usize = 256 << 10;
/// The reason why the lists for real consumers omit the values of an exercise.
const EXERCISE: &str = "exercise";

/// The blocklists of one caller and realm at one moment.
pub struct BlocklistSnapshot {
    /// A number that changes whenever a file may have changed.
    pub generation: u64,
    reader: RecordReader,
    selection: Arc<Selection>,
}

/// A file whose validator is known, and whose content has not been read.
pub struct Blocklist {
    reader: RecordReader,
    file: File,
}

/// The content of a file. Reading it blocks.
pub struct BlocklistChunks(Blocklist);

impl RecordReader {
    /// Returns the current blocklists of `realm`. Fails with 403 if the caller's token is for the other realm.
    pub async fn blocklists(&self, realm: Realm) -> Result<BlocklistSnapshot, Problem> {
        realm.check(&self.caller)?;

        let catalog = self.catalog.clone();
        let selected = self
            .read_unaudited(move |records| catalog.blocklists.select(records, realm, FILE_WAIT))
            .await?;
        self.catalog.budgets.start();

        let Some((generation, selection)) = selected else {
            let error = ServiceError::new(
                ServiceErrorKind::Unavailable,
                "the node is still building its blocklists",
            );
            return Err(error.with_remedy("keep your copy and retry").into());
        };

        Ok(BlocklistSnapshot {
            generation,
            reader: self.clone(),
            selection,
        })
    }

    /// Returns the rules by which this node decides what to block.
    #[must_use]
    pub fn blocklist_policy(&self) -> Policy {
        self.catalog.blocklists.policy()
    }
}

impl BlocklistSnapshot {
    /// Prepares the file with the alerts that match `filter`.
    ///
    /// # Errors
    /// Fails if the filter needs an alert that cannot be read.
    pub async fn file(self, format: Format, filter: Filter) -> Result<Blocklist, ServiceError> {
        let BlocklistSnapshot {
            reader, selection, ..
        } = self;
        let file = reader
            .read_unaudited(move |records| {
                File::new(selection.clone(), format, records.expiry_time, |alert| {
                    is_match(records, &filter, alert)
                })
            })
            .await?;

        Ok(Blocklist { reader, file })
    }
}

impl Blocklist {
    /// Returns a hash that changes with the content, apart from the serial number of a zone.
    #[must_use]
    pub fn etag_hash(&self) -> [u8; 16] {
        self.file.etag_hash
    }

    /// Returns the strictest label in the file.
    #[must_use]
    pub fn tlp(&self) -> Tlp {
        self.file.tlp
    }

    /// Audits the restricted alerts in the file, and returns its content.
    #[must_use]
    pub fn read(mut self) -> BlocklistChunks {
        self.reader
            .audit("readBlocklist", std::mem::take(&mut self.file.restricted));
        BlocklistChunks(self)
    }
}

impl Iterator for BlocklistChunks {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let Blocklist { reader, file } = &mut self.0;
        if file.is_complete() {
            return None;
        }

        let records = reader.records();
        let label = file.tlp;
        let read_title = |id| match records.alert(id) {
            Ok(Some(alert)) if alert.tlp <= label => alert.title,
            _ => id.to_string(),
        };

        let mut titles = HashMap::new();
        Some(file.next_chunk(CHUNK_BYTES, |id| {
            titles.entry(id).or_insert_with(|| read_title(id)).clone()
        }))
    }
}

/// Returns the decisions on `indicators` of `alert` by their IDs, or none while the index is being built.
pub(super) fn listings(
    index: &Arc<BlocklistIndex>,
    records: &VisibleRecords<'_>,
    alert: &AlertView,
    indicators: &[Indicator],
) -> anyhow::Result<BTreeMap<String, Vec<ValueListing>>> {
    let Some(selection) = index.select_promptly(records)? else {
        return Ok(BTreeMap::new());
    };
    let segment = records.row(alert.id).map(|row| segment_of(&row));

    let describe = |mut decision: Decision| {
        if let (Some(segment), Some(value), None) = (segment, &decision.value, &decision.reason) {
            decision = selection
                .decision(segment, alert.id, value)
                .unwrap_or(decision);
        }

        let exercise = alert.exercise.as_ref().map(|_| EXERCISE.to_owned());
        let reason = decision
            .reason
            .map(|reason| reason.to_string())
            .or(exercise);
        ValueListing {
            value: decision.value.map(|value| value.to_string()),
            until: decision.until.filter(|_| reason.is_none()),
            reason,
        }
    };

    let policy = index.policy();
    let decide = policy.decider(alert, records.expiry_time);
    let mut listings = BTreeMap::new();
    for indicator in indicators {
        let values = decide(indicator).into_iter().map(describe);
        listings.insert(indicator.iid.clone(), values.collect());
    }
    Ok(listings)
}

/// Returns whether `value` is blocked, given the alerts in which a lookup has found it.
pub(super) fn blocking(
    selection: &Selection,
    value: Option<&Observable>,
    matches: &[(Hit, ListRow)],
) -> Blocking {
    let never = WallMs(u64::MAX);
    let mut blocking = Blocking::default();

    for (hit, row) in matches {
        let summary = &row.summary;
        let decisions = value
            .map(|value| selection.covering_decisions(segment_of(row), row.record, value))
            .unwrap_or_default();
        if decisions.is_empty() {
            blocking.reasons.insert(reason_for_absence(hit, row));
        }

        for decision in decisions {
            if let Some(reason) = decision.reason {
                blocking.reasons.insert(reason.to_string());
                continue;
            }

            blocking.blocked = true;
            blocking.listed_by.insert(summary.owner);
            blocking.tlp = Some(summary.tlp.min(blocking.tlp.unwrap_or(Tlp::Red)));
            blocking.until = blocking.until.max(Some(decision.until.unwrap_or(never)));
        }
    }

    blocking.until.take_if(|until| *until == never);
    if blocking.blocked {
        blocking.reasons.clear();
    }
    blocking
}

/// Explains why the index has no decision on a value that a lookup has found in an alert.
fn reason_for_absence(hit: &Hit, row: &ListRow) -> String {
    let summary = &row.summary;
    if summary.is_exercise {
        EXERCISE.to_owned()
    } else if summary.status.is_terminal() || summary.is_expired {
        Reason::Ended.to_string()
    } else if hit.is_context {
        Reason::Context.to_string()
    } else if hit.relation == Relation::Within {
        "only a part is reported".to_owned()
    } else {
        Reason::UnsupportedType.to_string()
    }
}

fn is_match(
    records: &VisibleRecords<'_>,
    filter: &Filter,
    alert: RecordId,
) -> anyhow::Result<bool> {
    if filter.is_empty() {
        return Ok(true);
    }
    if !records
        .row(alert)
        .is_some_and(|row| filter.matches_summary(&row.summary))
    {
        return Ok(false);
    }
    if !filter.needs_view() {
        return Ok(true);
    }

    let view = records.view(alert)?;
    Ok(view.is_some_and(|view| filter.matches_view(&view.canonical_bytes())))
}
