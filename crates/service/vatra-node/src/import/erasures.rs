//! The erasure of an alert that its source has restricted, by a poll or by the desk (docs/design/imports.md).
//!
//! Unlike other erasures, it does not bar the item. What the source still allows, now or later, is imported as a successor
//! with the [edits](KeptEdits) of people.

mod additions;
mod warnings;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::Lineage;
use vatra_projection::follow_up::notes_on;
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::enums::{AlertStatus, Tlp};

pub(super) use self::warnings::ErasedWarnings;
use super::Sources;
use super::copies::Chain;
use super::plan::{was_absent, was_moved};
use super::source_report::Report;
use crate::read::{KeptEdits, RecordReader, WarningTraits};
use crate::records::Notice;
use crate::sink_trust::source_key;

/// The classification of a notice that asks the desk for such an erasure.
pub(super) const REQUEST_TAG: &str = "desk:erasure-request";
/// The prefix of the classification in which such a notice has the date of the restricting version, in milliseconds.
pub(super) const DATE_PREFIX: &str = "restricted-at:";
/// Time for which the desk's erasure waits to start a poll, which needs a majority of the site.
const POLL_START_TIMEOUT: Duration = Duration::from_secs(5);
/// Time by which the notice of an erasure may precede the last successful poll without having reached it: one hour.
const NOTICE_DELAY_MS: u64 = 3_600_000;

/// The prefix of the classification in which such a notice has the name of its source.
pub(super) const SOURCE_PREFIX: &str = "restricted-by:";

/// What a source has restricted, and who erases it.
pub(super) struct Erasure<'a> {
    pub(super) chain: &'a Chain,
    /// The name of the source.
    pub(super) source: &'a str,
    /// The date of the restricting version.
    pub(super) restricted_at: Option<WallMs>,
    /// The reason of a person. A poll has none.
    pub(super) reason: Option<String>,
}

/// A stored notice that asks the desk to erase an alert.
pub(super) struct Request {
    pub(super) note: RecordId,
    pub(super) alert: RecordId,
    pub(super) tags: Vec<String>,
}

impl Erasure<'_> {
    /// Returns the notice that the chain was erased. `additions` is the alert with the indicators that people had added.
    pub(super) fn notice(&self, additions: Option<RecordId>, tags: Vec<String>) -> Notice {
        let Erasure { chain, source, .. } = self;
        let original = chain.original();
        let mut text = format!(
            "Source {source} has restricted content of alert {}, so that alert was erased with its responses and with \
             any text that people had added. Copies that others have already read cannot be recalled.",
            original.id
        );
        if chain.current().id != chain.root {
            text += " It had been readdressed. A new alert goes only to those of its readers whom the source permits.";
        }
        if let Some(id) = additions {
            text += &format!(" The indicators that people had added continue in alert {id}.");
        }

        Notice {
            cause: format!("erased {}", original.id),
            alert: None,
            tlp: original.tlp,
            is_urgent: false,
            text,
            tags,
        }
    }
}

impl Sources {
    /// Erases the alert `id` with its original and its copies, as a notice has asked the desk to, and has its source read the
    /// item again. Returns the IDs of the other versions.
    ///
    /// Fails with `Conflict`, and erases nothing, if there is no such notice.
    pub async fn erase_restricted(
        &self,
        caller: &Caller,
        id: RecordId,
        reason: String,
    ) -> Result<Vec<RecordId>, ServiceError> {
        let member = self.context.member;
        let root = self.catalog.reader(caller).root_of(id).await?;
        let reader = self.catalog.fully_cleared_reader();
        let chain = reader.unchecked_chain(member, root).await?;
        let chain = chain.ok_or_else(|| not_restricted_error(id))?;

        let mut versions = Vec::from_iter(chain.versions.iter().map(|version| version.id));
        let requests = reader.erasure_requests(member, versions.clone()).await?;
        let tags = || requests.iter().flat_map(|request| &request.tags);

        // An orphan need not show its source.
        let asking = tags().find_map(|tag| tag.strip_prefix(SOURCE_PREFIX));
        let Some(source) = asking.map(|name| chain.original().source().unwrap_or(name)) else {
            return Err(not_restricted_error(id));
        };

        for version in &chain.versions {
            self.records.check_erasable(caller, version)?;
        }

        let dates = tags().filter_map(|tag| tag.strip_prefix(DATE_PREFIX)?.parse().ok());
        let erasure = Erasure {
            chain: &chain,
            source,
            restricted_at: dates.max().map(WallMs),
            reason: Some(reason),
        };
        let additions = self.erase_chain(caller, &erasure).await?;

        let tags = vec![reimport_tag(source), format!("erased:{root}")];
        let notice = erasure.notice(additions, tags);
        self.records
            .notify_desk(&Caller::of_source(source, Tlp::Red), notice)
            .await?;

        // If this fails, the next scheduled poll finds the notice.
        let _ = timeout(POLL_START_TIMEOUT, self.run(source.to_owned(), None)).await;

        versions.retain(|version| *version != id);
        Ok(versions)
    }

    /// Keeps what people have done for a successor, and erases the versions of the chain. Returns the alert in which the
    /// indicators that they had added continue.
    ///
    /// Fails with `Conflict` at the limit of erased changes. It can be repeated after any failure.
    pub(super) async fn erase_chain(
        &self,
        caller: &Caller,
        erasure: &Erasure<'_>,
    ) -> Result<Option<RecordId>, ServiceError> {
        let chain = erasure.chain;
        let source = Caller::of_source(erasure.source, Tlp::Red);

        let has_successor = self.prepare_successor(&source, chain, erasure.restricted_at);
        let status = if has_successor.await? {
            AlertStatus::Superseded
        } else {
            AlertStatus::Cancelled
        };

        self.note_messages(&source, chain).await?;
        let mut additions = None;
        if !has_ended(chain) {
            additions = self.publish_additions(&source, chain).await?;
        }

        // The original goes last, because the notice is erased with it.
        for version in chain.versions.iter().rev() {
            match self
                .records
                .erase_restricted(caller, version.id, status, erasure.reason.clone())
                .await
            {
                Err(error) if error.kind == ServiceErrorKind::NotFound => {}
                result => result?,
            }
        }

        Ok(additions)
    }

    /// Stores the edits of `chain`. Returns `false` instead if its item has ended, and therefore gets no successor.
    pub(super) async fn prepare_successor(
        &self,
        caller: &Caller,
        chain: &Chain,
        restricted_at: Option<WallMs>,
    ) -> Result<bool, ServiceError> {
        let current = chain.current();
        let reader = self.catalog.fully_cleared_reader();
        if has_ended(chain) {
            // An earlier attempt may have erased the active copy.
            let stored = reader.edit_notes(chain.root).await?;
            let is_resumed = current.status == AlertStatus::Superseded && stored.count > 0;
            return Ok(is_resumed || was_moved(current));
        }

        let mut edits = KeptEdits::default();
        if chain.is_orphan() {
            edits = reader.noted_origins(current).await?;
            edits.succeeds_orphan = true;
        }
        edits.merge(chain.edits());

        // A date in the future would bar the item until then, but the messages that the warning has must not return.
        let has_lineage = Lineage::of_alert(chain.original()).is_some();
        edits.restricted_at = restricted_at.map(|date| match current.source_modified() {
            Some(sent) if has_lineage => date.min(wall().max(sent)),
            _ => date.min(wall()),
        });

        edits.warning = has_lineage.then(|| WarningTraits::of_alert(current));

        self.records.keep_edits(caller, chain.root, edits).await?;
        Ok(true)
    }

    /// Returns whether the desk has erased an alert of the source `name` since this was last asked. The poll must then read
    /// documents again although they have not changed.
    pub(super) async fn take_desk_erasures(&self, name: &str) -> Result<bool, ServiceError> {
        let source = self.connectors.find(&source_key(name))?;
        let last_success = Report::of(&source).and_then(|report| report.last_success);
        let since = last_success
            .unwrap_or(wall())
            .0
            .saturating_sub(NOTICE_DELAY_MS);

        let reader = self.catalog.fully_cleared_reader();
        let mut notices = reader
            .notice_tags(self.context.member, WallMs(since))
            .await?;
        let tag = reimport_tag(name);
        notices.retain(|tags| tags.contains(&tag));

        // A new generation cancels the poll, which may not have saved its cursor.
        let generation = source.version.generation;
        let found = notices
            .iter()
            .map(|tags| fingerprint(&format!("{generation} {tags:?}")));
        let found = BTreeSet::from_iter(found);

        let mut by_source = self.desk_erasures.lock();
        let seen = by_source.entry(name.to_owned()).or_default();
        let has_new = !found.is_subset(seen);
        *seen = found;
        Ok(has_new)
    }
}

impl RecordReader {
    /// Returns the notices in which `member` asks its desk to erase one of `alerts`. The read is not audited.
    pub(super) async fn erasure_requests(
        &self,
        member: MemberCode,
        alerts: Vec<RecordId>,
    ) -> Result<Vec<Request>, ServiceError> {
        if alerts.is_empty() {
            return Ok(Vec::new());
        }

        self.read_unaudited(move |records| {
            let (_, snapshot) = records.unchecked_store()?;
            let mut requests = Vec::new();
            for &alert in &alerts {
                for note in notes_on(&snapshot, alert)? {
                    if let Some(view) = records.alert(note)?
                        && view.owner == member
                        && view.classification.iter().any(|tag| tag == REQUEST_TAG)
                    {
                        let tags = view.classification;
                        requests.push(Request { note, alert, tags });
                    }
                }
            }

            Ok(requests)
        })
        .await
    }
}

/// Returns whether `chain` has ended for another reason than that its source no longer listed it.
fn has_ended(chain: &Chain) -> bool {
    let current = chain.current();
    current.status.is_terminal() && !was_absent(current)
}

fn reimport_tag(source: &str) -> String {
    format!("reimport:{:016x}", fingerprint(source))
}

fn not_restricted_error(id: RecordId) -> ServiceError {
    let detail = format!("no notice asks to erase alert {id} as restricted by its source");
    ServiceError::new(ServiceErrorKind::Conflict, detail)
        .with_field("restricted")
        .with_remedy("omit --restricted to erase the alert and keep its item from returning")
}
