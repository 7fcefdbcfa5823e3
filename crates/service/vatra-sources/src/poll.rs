//! One poll of a source: comparison of its listing with the inventory.

mod backlog;
mod rereading;

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use vatra_api_types::{DocumentFormat, SourceConfig, SourceKind};
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::LINKED_MESSAGE;
use vatra_formats::{Format, ImportDefaults, Imported, ImportedItem};
use vatra_protocol::{FieldError, WallMs};
use vatra_schema::enums::Tlp;

use self::backlog::Backlog;
use self::rereading::Round;
use crate::cursor::{Cursor, Inventory, Mark, RecoveredItem};
use crate::document::Document;
use crate::error::PollError;
use crate::fetch::{Fetcher, Options, Response};
use crate::format::{file_options, importer_for};
use crate::index::Entry;
use crate::listing::Listing;
use crate::taxii::Transfer;

/// Maximum polling interval: one week.
const INTERVAL_SECONDS_MAX: u32 = 7 * 24 * 3600;
/// Number of polls in which a document must be missing or malformed before it is skipped.
const ATTEMPTS_MAX: u8 = 5;
/// Time spent on consecutive temporary errors after which the server is assumed to be down.
const FAILING_TIME_MAX: Duration = Duration::from_secs(30);
/// Number of consecutive temporary errors with the same effect. The next poll starts with the documents not yet tried.
const CONSECUTIVE_ERRORS_MAX: usize = 50;
/// Interval between checkpoints during a long poll.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time for which a downloaded CAP message waits for those that may end its warning.
const BATCH_TIME_MAX: Duration = Duration::from_secs(19);
/// Size in bytes from which a batch of such messages is applied at once.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// The ID of the document at the source's own URL. The further pages of a feed have the following ones.
const INLINE: u64 = 0;

/// The recipient of what a poll downloads.
pub trait Consumer: Send {
    /// Returns the indexes of `documents`, which were downloaded together, in the order in which to apply them.
    fn order(
        &mut self,
        documents: &[&Document],
    ) -> impl Future<Output = Result<Vec<usize>, PollError>> + Send {
        std::future::ready(Ok(Vec::from_iter(0..documents.len())))
    }

    /// Applies the items of a document durably. After an error, the poll ends and the next one offers them again.
    fn apply(&mut self, document: Document) -> impl Future<Output = Result<(), PollError>> + Send;

    /// Handles the items that the source no longer lists. After an error, the next poll offers them again.
    fn reconcile(&mut self, absence: Absence)
    -> impl Future<Output = Result<(), PollError>> + Send;

    /// Reports that the document `name` is skipped until its source changes it.
    fn skip(&mut self, name: &str, reason: &str);

    /// Saves the progress of a long poll.
    fn checkpoint(
        &mut self,
        cursor: &Cursor,
        inventory: &Inventory,
    ) -> impl Future<Output = ()> + Send;
}

/// The result of a listing that was read without any failure. Items are named by the [`fingerprint`] of their ID.
#[derive(Debug)]
pub struct Absence {
    /// The items that an earlier listing had, and this one has not.
    pub absent: BTreeSet<u64>,
    /// The items that it has.
    pub listed: BTreeSet<u64>,
    /// Whether the source drops items that are still valid.
    pub is_rolling: bool,
}

/// A validated source, with its connections.
pub struct Source {
    pub(crate) config: Arc<SourceConfig>,
    pub(crate) defaults: Arc<ImportDefaults>,
    pub(crate) fetcher: Fetcher,
    /// What an interrupted poll has read. It can be restricted, so it is kept in memory and not in the inventory.
    pub(crate) interrupted_listing: Option<Listing>,
    /// The same for a TAXII collection.
    pub(crate) interrupted_transfer: Option<Transfer>,
    /// The messages of a CAP feed that a rate limit has held back.
    backlog: Option<Backlog>,
}

/// The documents that were downloaded, but not yet passed to the consumer.
struct Batch {
    /// See [`Source::scope`].
    scope: u64,
    is_list: bool,
    downloads: Vec<Download>,
    /// The time at which they must be passed on, if there are any.
    deadline: Option<Instant>,
}

/// A `version` of the document `id`.
struct Download {
    document: Document,
    id: u64,
    version: u64,
}

impl Source {
    /// Validates `config` without connecting. Blocks while it reads the system's root certificates.
    ///
    /// `name` identifies the alert of a list. `federation` is as in [`ImportDefaults::federation`].
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn new(
        name: &str,
        config: SourceConfig,
        federation: Option<String>,
    ) -> Result<Source, FieldError> {
        check_settings(&config)?;

        let defaults = ImportDefaults {
            unlabelled_tlp: config.unlabelled_tlp,
            relabel_tlp: config.relabel_tlp,
            sectors: config.sectors.clone(),
            class: config.class,
            audience: config.audience.clone(),
            include_unpublished: config.include_unpublished,
            accepted_markings: config.accepted_markings.clone(),
            federation,
            include_community: config.include_community,
            is_polled: config.kind != SourceKind::Taxii,
            file_name: Some(name.to_owned()),
            file: file_options(&config)?,
            ..ImportDefaults::default()
        };
        Ok(Source {
            fetcher: Fetcher::new(&config)?,
            config: Arc::new(config),
            defaults: Arc::new(defaults),
            interrupted_listing: None,
            interrupted_transfer: None,
            backlog: None,
        })
    }

    /// Returns whether the last poll has left progress that only the next poll of this `Source` can use.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.interrupted_listing.is_some()
            || self.interrupted_transfer.is_some()
            || self.backlog.is_some()
    }

    /// Adds one of the source's active alerts to a new `inventory`.
    pub fn recover(&self, inventory: &mut Inventory, recovered: RecoveredItem) {
        let RecoveredItem {
            item,
            mark,
            is_list,
        } = recovered;

        // The alerts of a list are named after their source, so they follow it to another URL.
        if mark.scope == self.scope() || (is_list && self.is_list()) {
            let known = inventory.documents.entry(mark.link).or_default();
            known.version = if known.items.is_empty() {
                mark.version
            } else {
                0
            };
            known.items.insert(item, 0);
        }
    }

    /// Passes everything that has changed to `consumer`, and updates `cursor` and `inventory`.
    ///
    /// # Errors
    /// Fails if an index or a document cannot be downloaded or is malformed, or if `consumer` fails. The cursor and the
    /// inventory are valid even then: they cover only the documents that were applied or skipped.
    pub async fn poll(
        &mut self,
        cursor: &mut Cursor,
        inventory: &mut Inventory,
        consumer: &mut impl Consumer,
        now: WallMs,
    ) -> Result<(), PollError> {
        if self.config.kind == SourceKind::Taxii {
            return self.poll_collection(cursor, consumer).await;
        }

        if self.is_list() {
            if inventory.needs_refresh(now) {
                inventory.validators.clear();
            }
            Arc::make_mut(&mut self.defaults).known_shards = Vec::from_iter(inventory.items());
        }

        // The inventory has no links, so only the indexes lead to the documents that are due.
        let round = Round::begin(cursor, inventory, now);
        if round.is_some() {
            inventory.validators.clear();
        }

        let Some(mut listing) = self.list(inventory).await? else {
            return Ok(());
        };
        inventory.validators.clear();

        let result = self
            .import_listing(&mut listing, round, cursor, inventory, consumer, now)
            .await;
        if let Err(error) = &result {
            self.interrupted_listing = listing.into_interrupted(error);
        }
        result
    }

    /// Imports what has changed in `listing`, and then handles the items that it lacks.
    async fn import_listing(
        &mut self,
        listing: &mut Listing,
        round: Option<Round>,
        cursor: &mut Cursor,
        inventory: &mut Inventory,
        consumer: &mut impl Consumer,
        now: WallMs,
    ) -> Result<(), PollError> {
        for reason in listing.skipped_pages.drain(..) {
            consumer.skip("next page", &reason);
        }

        for (id, bytes) in (INLINE..).zip(std::mem::take(&mut listing.inline)) {
            let format = importer_for(&self.config, &bytes, &self.defaults.file)?;
            listing.is_rolling |= format == Format::Cap;
            listing.ids.insert(id);
            self.import_inline(id, bytes, format, inventory, consumer, now)
                .await?;
        }

        if let Some(pause) = listing.blocking_pause(self.config.kind) {
            return Err(pause.clone());
        }
        if listing.error().is_none() {
            inventory.retain(&listing.ids);
        }

        let turns = round.map(|round| round.turns(listing, cursor.epoch, inventory));
        let imported = self
            .import_entries(listing, cursor, inventory, consumer, now)
            .await;

        // One document that keeps failing must not hide the corrections of the others.
        if let Some(turns) = turns
            && imported.as_ref().err().is_none_or(|error| error.is_partial)
        {
            self.reread(turns, cursor, inventory, consumer).await?;
        }
        imported?;
        if let Some(error) = listing.error() {
            return Err(error.clone().partial_or_pause());
        }

        if !inventory.departed.is_empty() {
            let listed = inventory.items();
            let absent = &inventory.departed - &listed;
            consumer
                .reconcile(Absence {
                    absent,
                    listed,
                    is_rolling: listing.is_rolling,
                })
                .await?;
            inventory.departed.clear();
        }

        inventory.validators = std::mem::take(&mut listing.validators);
        inventory.first_page = std::mem::take(&mut listing.first_page);
        Ok(())
    }

    fn is_list(&self) -> bool {
        matches!(
            self.config.format,
            Some(DocumentFormat::List | DocumentFormat::Csv)
        )
    }

    /// Returns a short hash of the settings that select the listed items. It is too short to confirm a guessed URL.
    fn scope(&self) -> u64 {
        // Only a MISP server applies `since` to its listing.
        let since = self
            .config
            .since
            .filter(|_| self.config.kind == SourceKind::Misp);
        fingerprint(&format!(
            "{} {}",
            self.config.url,
            since.unwrap_or_default()
        )) >> 44
    }

    /// Imports the items of the document at the source's own URL, or of the further page `id`.
    async fn import_inline(
        &self,
        id: u64,
        bytes: Vec<u8>,
        format: Format,
        inventory: &mut Inventory,
        consumer: &mut impl Consumer,
        now: WallMs,
    ) -> Result<(), PollError> {
        let mut document = Document::parse("document", bytes, format, &self.defaults).await?;
        if self.config.kind == SourceKind::Cap {
            document.left_out.remove(LINKED_MESSAGE);
        }

        if let Some(since) = self.config.since {
            document
                .items
                .retain(|item| date_of(item, format).is_none_or(|date| date >= since));
        }

        // A list has no date of its own, and that of a STIX item goes back when its newest part leaves.
        if matches!(format, Format::List | Format::Csv | Format::Stix) {
            for item in &mut document.items {
                item.source_modified = Some(now);
            }
        }

        let batch = self.batch();
        let inline = |document| Download {
            document,
            id,
            version: 0,
        };
        if !self.is_list() {
            return batch.deliver(inline(document), inventory, consumer).await;
        }

        // A refused item has no version, and is reported again.
        let known = inventory.documents.get(&id);
        document.is_repeat = known.is_some_and(|known| known.items == document.versions)
            && document.versions.values().all(|version| *version != 0);
        if document.is_repeat && !inventory.needs_refresh(now) {
            return Ok(());
        }

        // When a list is divided further, the new shards must receive their values before the old ones lose them.
        document.items.reverse();
        batch.deliver(inline(document), inventory, consumer).await?;
        inventory.refreshed_at = now;
        Ok(())
    }

    fn batch(&self) -> Batch {
        Batch {
            scope: self.scope(),
            is_list: self.is_list(),
            downloads: Vec::new(),
            deadline: None,
        }
    }

    /// Returns the entries to download: those that overtake a backlog, then those with the fewest failed attempts, each
    /// oldest first.
    fn changed_entries<'a>(
        &self,
        listing: &'a Listing,
        epoch: u64,
        inventory: &Inventory,
    ) -> VecDeque<&'a Entry> {
        let is_wanted = |entry: &&Entry| match inventory.documents.get(&entry.id) {
            Some(known) => known.version != entry.version ^ epoch,
            None => !entry.is_draft && (entry.time.is_none() || entry.time >= self.config.since),
        };

        // Feeds list their newest entry first, which is the only order that undated entries have.
        let mut entries = Vec::from_iter(listing.entries.iter().rev().filter(is_wanted));
        entries.sort_by_key(|entry| {
            let turn = if self.overtakes_backlog(entry, inventory) {
                None
            } else {
                Some(attempts_at(entry, inventory))
            };
            (turn, entry.time.is_none(), entry.time)
        });
        entries.into()
    }

    fn overtakes_backlog(&self, entry: &Entry, inventory: &Inventory) -> bool {
        let backlog = self.backlog.as_ref();
        backlog.is_some_and(|it| it.yields_to(entry, attempts_at(entry, inventory)))
    }

    /// Imports the changed documents. One that fails does not block the others.
    async fn import_entries(
        &mut self,
        listing: &Listing,
        cursor: &Cursor,
        inventory: &mut Inventory,
        consumer: &mut impl Consumer,
        now: WallMs,
    ) -> Result<(), PollError> {
        let mut result = Ok(());
        let mut saved_at = Instant::now();
        let mut answered_at = Instant::now();
        let mut consecutive_errors = 0;
        let mut was_refused = false;
        let mut has_progressed = false;
        let mut batch = self.batch();

        let mut unread = self.changed_entries(listing, cursor.epoch, inventory);
        while let Some(entry) = unread.pop_front() {
            if saved_at.elapsed() >= CHECKPOINT_INTERVAL {
                consumer.checkpoint(cursor, inventory).await;
                saved_at = Instant::now();
            }

            let version = entry.version ^ cursor.epoch;
            let download = self.read_entry(entry);
            let error = match batch.wait_for(download, inventory, consumer).await? {
                Ok(document) => {
                    let is_early = self.overtakes_backlog(entry, inventory);
                    let admitted = match &mut self.backlog {
                        Some(backlog) if is_early => backlog.admit(entry, document),
                        _ => Some(document),
                    };
                    match admitted {
                        Some(document) => batch.push(Download {
                            document,
                            id: entry.id,
                            version,
                        }),
                        None => unread.push_back(entry),
                    }

                    // Only a warning can be ended by a later document.
                    if self.config.kind != SourceKind::Cap || batch.is_complete() {
                        batch.deliver_all(inventory, consumer).await?;
                    }
                    answered_at = Instant::now();
                    consecutive_errors = 0;
                    was_refused = false;
                    has_progressed = true;
                    continue;
                }
                Err(error) => error,
            };

            let known = inventory.documents.entry(entry.id).or_default();
            known.attempts = known.attempts.saturating_add(1);
            known.permanent_errors += u8::from(error.is_permanent);

            // Each document can postpone the source only once, or it would block all later ones.
            if known.attempts == 1 && error.retry_after.is_some() {
                result = Err(error.about(entry.name()));
                break;
            }

            if known.permanent_errors >= ATTEMPTS_MAX {
                consumer.skip(entry.name(), &error.reason);
                let items = known.items.clone();
                inventory.record(entry.id, version, items, None);
                continue;
            }

            // A rate limit that has refused two documents in a row would refuse the others too.
            let is_throttled = was_refused && error.is_rate_limit();
            was_refused = error.is_rate_limit();

            consecutive_errors += usize::from(!error.is_permanent);
            let is_down = !error.is_permanent
                && (consecutive_errors >= CONSECUTIVE_ERRORS_MAX
                    || answered_at.elapsed() >= FAILING_TIME_MAX);
            result = Err(error.about(entry.name()).partial());
            if is_down || is_throttled {
                break;
            }
        }

        let is_limited = result.as_ref().is_err_and(PollError::is_rate_limit);
        if unread.is_empty() {
            self.backlog = None;
        } else if is_limited && self.config.kind == SourceKind::Cap && self.backlog.is_none() {
            self.backlog = Some(Backlog::new(&listing.entries, now));
        }

        batch.deliver_all(inventory, consumer).await?;
        result.map_err(|error| error.after_progress(has_progressed))
    }

    async fn read_entry(&mut self, entry: &Entry) -> Result<Document, PollError> {
        if let Some(document) = self.backlog.as_mut().and_then(|it| it.take(entry)) {
            return Ok(document);
        }

        let response = self.fetch_entry(entry, Options::default()).await?;
        self.parse_entry(entry, response).await
    }

    async fn fetch_entry(
        &mut self,
        entry: &Entry,
        options: Options<'_>,
    ) -> Result<Response, PollError> {
        if self.config.kind == SourceKind::Misp {
            return self.fetch_event(&entry.link).await;
        }

        self.fetcher.fetch(entry.url()?, options).await
    }

    async fn parse_entry(&self, entry: &Entry, response: Response) -> Result<Document, PollError> {
        let validator = response.validator();
        let format = importer_for(&self.config, &response.body, &self.defaults.file)?;
        let mut document =
            Document::parse(entry.name(), response.body, format, &self.defaults).await?;
        document.content.validator = validator;

        // Only the listing can say that the item of a listed document is gone.
        document.is_complete &= !document.items.is_empty();
        Ok(document)
    }
}

impl Batch {
    fn push(&mut self, download: Download) {
        self.downloads.push(download);
        self.deadline.get_or_insert(Instant::now() + BATCH_TIME_MAX);
    }

    fn is_complete(&self) -> bool {
        let sizes = self.downloads.iter().map(|it| it.document.size_bytes);
        sizes.sum::<usize>() >= BATCH_BYTES_MAX
            || self.deadline.is_some_and(|it| it <= Instant::now())
    }

    /// Returns the result of `download`, and delivers the batch meanwhile if its deadline comes first.
    async fn wait_for<T>(
        &mut self,
        download: impl Future<Output = T>,
        inventory: &mut Inventory,
        consumer: &mut impl Consumer,
    ) -> Result<T, PollError> {
        let Some(deadline) = self.deadline else {
            return Ok(download.await);
        };

        let mut download = pin!(download);
        if let Ok(result) = timeout_at(deadline, &mut download).await {
            return Ok(result);
        }

        let (delivered, result) = tokio::join!(self.deliver_all(inventory, consumer), download);
        delivered.map(|()| result)
    }

    /// Delivers all documents in the order that the consumer chooses.
    async fn deliver_all(
        &mut self,
        inventory: &mut Inventory,
        consumer: &mut impl Consumer,
    ) -> Result<(), PollError> {
        self.deadline = None;
        let downloads = std::mem::take(&mut self.downloads);
        let documents = Vec::from_iter(downloads.iter().map(|it| &it.document));
        let order = consumer.order(&documents).await?;

        let mut downloads = Vec::from_iter(downloads.into_iter().map(Some));
        for download in order.into_iter().filter_map(|it| downloads[it].take()) {
            self.deliver(download, inventory, consumer).await?;
        }
        Ok(())
    }

    /// Passes the changed items of `download` to the consumer, and then records its version.
    async fn deliver(
        &self,
        download: Download,
        inventory: &mut Inventory,
        consumer: &mut impl Consumer,
    ) -> Result<(), PollError> {
        let Download {
            mut document,
            id,
            version,
        } = download;
        let mut items = std::mem::take(&mut document.versions);
        let mark = Mark {
            scope: self.scope,
            link: id,
            version: if items.len() == 1 { version } else { 0 },
        };
        document.mark = Some(mark.encode());

        if let Some(known) = inventory.documents.get(&id) {
            let is_changed = |item: &Imported| {
                let id = fingerprint(&item.external_id);
                known
                    .items
                    .get(&id)
                    .is_none_or(|old| *old == 0 || items.get(&id) != Some(old))
            };

            // The consumer needs all shards of a list to tell whether it was truncated.
            if !self.is_list {
                document.items.retain(is_changed);
            }

            // An unreadable item may be any of the earlier ones.
            if !document.is_complete {
                for (item, version) in &known.items {
                    items.entry(*item).or_insert(*version);
                }
            }
        }

        let content = document.content.clone();
        consumer.apply(document).await?;
        inventory.record(id, version, items, Some(content));
        Ok(())
    }
}

/// Returns the number of failed attempts to read the current version of `entry`.
fn attempts_at(entry: &Entry, inventory: &Inventory) -> u32 {
    let known = inventory.documents.get(&entry.id);
    known.map_or(0, |known| known.attempts)
}

/// Returns the time that `since` applies to. All entries of the KEV catalogue have the same modification time.
fn date_of(item: &Imported, format: Format) -> Option<WallMs> {
    match &item.result {
        Ok(ImportedItem::Alert(draft)) if format == Format::Kev => draft.effective,
        Ok(ImportedItem::Alert(draft)) => item.source_modified.or(draft.source_modified),
        _ => None,
    }
}

/// Checks the settings that do not concern the connection.
fn check_settings(config: &SourceConfig) -> Result<(), FieldError> {
    if let Some(seconds) = config.interval_seconds
        && !(1..=INTERVAL_SECONDS_MAX).contains(&seconds)
    {
        return Err(FieldError::new(
            "interval_seconds",
            "must be between 1 second and 7 days",
            "correct it",
        ));
    }
    if config.format.is_some() && config.kind != SourceKind::Document {
        return Err(FieldError::new(
            "format",
            "applies only to the kind document",
            "remove it",
        ));
    }
    if config.tlp > Tlp::Green && config.audience.is_none() {
        return Err(FieldError::new(
            "audience",
            "is required when tlp is stricter than green",
            "add it",
        ));
    }

    let labels = [
        ("unlabelled_tlp", config.unlabelled_tlp),
        ("relabel_tlp", config.relabel_tlp),
    ];
    for (field, label) in labels {
        if label > Some(config.tlp) {
            return Err(FieldError::new(
                field,
                "is stricter than the source's tlp",
                "raise tlp",
            ));
        }
    }

    if config.kind == SourceKind::Misp && config.secret.is_none() {
        return Err(FieldError::new(
            "secret",
            "is required for a MISP server",
            "provide an API key",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
