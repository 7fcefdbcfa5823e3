//! One caller's view of the blocklists: their files, and whether a value or an indicator is on them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vatra_api_types::limits::DOWNLOAD_CHUNK_BYTES;
use vatra_api_types::{Blocking, ServiceError, ServiceErrorKind, ValueListing};
use vatra_formats::export::blocklist::{Decision, File, Format, Policy, Reason, Selection};
use vatra_projection::listing::ListRow;
use vatra_protocol::WallMs;
use vatra_schema::RecordKind;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::Tlp;
use vatra_schema::observable::Observable;
use vatra_schema::view::AlertView;
use vatra_search::{Hit, Relation};
use vatra_stream::Filter;

use super::blocklist_index::{Age, BlocklistIndex, FILE_WAIT, is_indexed, segment_of};
use super::keywords::ViewFilter;
use super::reader::RecordReader;
use super::visibility::Realm;
use super::visible_records::VisibleRecords;

/// The reason why the lists for real consumers omit the values of an exercise.
const EXERCISE: &str = "exercise";

/// What one file of a caller and realm is made from, at one moment.
pub struct BlocklistSnapshot {
    /// A number that changes whenever a file may have changed.
    pub generation: u64,
    reader: RecordReader,
    selection: Arc<Selection>,
    format: Format,
}

/// A file whose validator is known, and whose content has not been read.
pub struct Blocklist {
    reader: RecordReader,
    file: File,
}

/// The content of a file. Reading it blocks.
pub struct BlocklistChunks(Blocklist);

/// The blocklists as one lookup request sees them.
pub(super) struct LookupLists<'a> {
    index: &'a Arc<BlocklistIndex>,
    records: &'a VisibleRecords<'a>,
    /// The selections that have been requested so far. `None` means that the index is being built.
    selections: BTreeMap<Age, Option<Arc<Selection>>>,
    /// The time that has been spent on updates of the index.
    pub(super) waited: Duration,
}

impl RecordReader {
    /// Returns the current state of one blocklist of `realm`. Fails with 403 if the caller's token is for the other realm.
    pub async fn blocklist(
        &self,
        realm: Realm,
        format: Format,
    ) -> Result<BlocklistSnapshot, ServiceError> {
        realm.check(&self.caller)?;
        if format == Format::Excluded {
            self.caller.check_insider("the list of excluded values")?;
        }

        self.catalog.blocklists.resolve_hosts().await;

        let oldest = Age::needed_by(format);
        let catalog = self.catalog.clone();
        let selected = self
            .read_unaudited(move |records| {
                catalog.blocklists.select(records, realm, oldest, FILE_WAIT)
            })
            .await?;
        self.catalog.budgets.start();

        let Some((generation, selection)) = selected else {
            let error = ServiceError::new(
                ServiceErrorKind::Unavailable,
                "the node is still building its blocklists",
            );
            return Err(error.with_remedy("keep your copy and retry"));
        };

        Ok(BlocklistSnapshot {
            generation,
            reader: self.clone(),
            selection,
            format,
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
    /// Fails if the filter needs an alert, and the disk cannot be read.
    pub async fn file(self, filter: Filter) -> Result<Blocklist, ServiceError> {
        let BlocklistSnapshot {
            reader,
            selection,
            format,
            ..
        } = self;
        let file = reader
            .read_unaudited(move |records| {
                let view_filter = ViewFilter::new(records, &filter, RecordKind::Alert);
                let is_candidate = |row: &ListRow| {
                    filter.matches_summary(&row.summary) && !view_filter.excludes(row)
                };

                File::new(selection.clone(), format, records.expiry_time, |alert| {
                    if filter.is_empty() {
                        return Ok(true);
                    }
                    match records.row(alert).filter(is_candidate) {
                        Some(row) => view_filter.confirms(&row),
                        None => Ok(false),
                    }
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

        // An alert can be erased, withheld or relabelled while a client reads slowly.
        let records = reader.records();
        let label = file.tlp;
        let shows_title = |id| records.row(id).is_some_and(|row| row.summary.tlp <= label);

        Some(file.next_chunk(DOWNLOAD_CHUNK_BYTES, shows_title))
    }
}

/// Returns the decisions on `indicators` of `alert` by their IDs, or none while the index is being built.
pub(super) fn listings(
    index: &Arc<BlocklistIndex>,
    records: &VisibleRecords<'_>,
    alert: &AlertView,
    indicators: &[Indicator],
) -> anyhow::Result<BTreeMap<String, Vec<ValueListing>>> {
    let policy = index.policy();
    let decide = policy.decider(alert, records.expiry_time);
    let decisions = Vec::from_iter(indicators.iter().map(decide));

    // The index is asked only about the values that the policy admits, and of those only a hash can be old.
    let admitted = decisions.iter().flatten().filter(|it| it.reason.is_none());
    let oldest = admitted
        .filter_map(|it| it.value.as_ref())
        .map(oldest_listing)
        .max();
    let Some(selection) = index.select_promptly(records, oldest.unwrap_or(Age::Current))? else {
        return Ok(BTreeMap::new());
    };
    let row = records.row(alert.id);

    let describe = |mut decision: Decision| {
        if let (Some(row), Some(value), None) = (&row, &decision.value, &decision.reason) {
            decision = segments_of(row)
                .find_map(|segment| selection.decision(segment, alert.id, value))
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

    let mut listings = BTreeMap::new();
    for (indicator, decisions) in indicators.iter().zip(decisions) {
        let values = decisions.into_iter().map(describe);
        listings.insert(indicator.iid.clone(), values.collect());
    }
    Ok(listings)
}

impl<'a> LookupLists<'a> {
    /// Updates the current part of the index, or starts to, so that it is ready for a later request that has a match.
    pub(super) fn new(
        index: &'a Arc<BlocklistIndex>,
        records: &'a VisibleRecords<'a>,
    ) -> anyhow::Result<LookupLists<'a>> {
        let current = index.select_promptly(records, Age::Current)?;
        Ok(LookupLists {
            index,
            records,
            selections: BTreeMap::from([(Age::Current, current)]),
            waited: Duration::ZERO,
        })
    }

    /// Returns whether `value` is blocked, given the alerts in which it was found, or `None` while the index is being built.
    pub(super) fn blocking(
        &mut self,
        value: Option<&Observable>,
        matches: &[(Hit, ListRow)],
    ) -> anyhow::Result<Option<Blocking>> {
        if value.map(oldest_listing) != Some(Age::Old) {
            let Some(current) = self.selection(Age::Current)? else {
                return Ok(None);
            };

            // An old alert can add only a reason, and a blocked value has none.
            let has_old_decisions = |row: &ListRow| {
                is_indexed(row) && !current.has_alert(segment_of(row, Age::Current), row.record)
            };
            let blocking = blocking(&current, value, matches);
            if blocking.blocked || !matches.iter().any(|(_, row)| has_old_decisions(row)) {
                return Ok(Some(blocking));
            }
        }

        let whole = self.selection(Age::Old)?;
        Ok(whole.map(|whole| blocking(&whole, value, matches)))
    }

    fn selection(&mut self, oldest: Age) -> anyhow::Result<Option<Arc<Selection>>> {
        if let Some(known) = self.selections.get(&oldest) {
            return Ok(known.clone());
        }

        let started = Instant::now();
        let selection = self.index.select_promptly(self.records, oldest)?;
        self.waited += started.elapsed();
        self.selections.insert(oldest, selection.clone());
        Ok(selection)
    }
}

/// Returns the greatest age of an alert that can list `value`.
fn oldest_listing(value: &Observable) -> Age {
    match value {
        Observable::Hash(..) => Age::Old,
        _ => Age::Current,
    }
}

/// Returns the numbers of the segments of which one has the alert of `row`.
fn segments_of(row: &ListRow) -> impl Iterator<Item = u64> {
    [Age::Current, Age::Old]
        .map(|age| segment_of(row, age))
        .into_iter()
}

fn blocking(
    selection: &Selection,
    value: Option<&Observable>,
    matches: &[(Hit, ListRow)],
) -> Blocking {
    let never = WallMs(u64::MAX);
    let mut blocking = Blocking::default();

    for (hit, row) in matches {
        let summary = &row.summary;
        let mut decisions = Vec::new();
        if let Some(value) = value {
            for segment in segments_of(row) {
                decisions.extend(selection.covering_decisions(segment, row.record, value));
            }
        }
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
