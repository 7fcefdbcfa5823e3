//! Conversion of a downloaded document to items, off the runtime's threads.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Semaphore;
use vatra_formats::identity::fingerprint;
use vatra_formats::import::{FURTHER_PAGES, check_syntax};
use vatra_formats::{
    Format, ImportDefaults, Imported, ImportedItem, ItemLocation, ProblemCause, import,
};

use crate::cursor::Content;
use crate::error::PollError;

/// The sources of a process parse one document at a time, so that together they never occupy more than one CPU.
static PARSER: Semaphore = Semaphore::const_new(1);

/// The items of one well-formed document.
#[derive(Debug)]
pub struct Document {
    /// Name of the document, for diagnostics.
    pub name: String,
    /// The items, valid or not, in order.
    pub items: Vec<Imported>,
    /// Number of objects that are part of no item, by type.
    pub left_out: BTreeMap<String, usize>,
    /// The value to store with its alerts, for [`Source::recover`](crate::Source::recover).
    pub mark: Option<String>,
    /// Whether the document is a list that has been delivered before. It then needs no new decision by a person.
    pub is_repeat: bool,
    /// The version of each item, by the fingerprint of its external ID. It is 0 unless the item is a valid alert.
    pub(crate) versions: BTreeMap<u64, u64>,
    /// Whether every item of the document could be identified.
    pub(crate) is_complete: bool,
    /// The size of the download.
    pub(crate) size_bytes: usize,
    /// Identifies the download.
    pub(crate) content: Content,
}

impl Document {
    /// Converts `bytes`. Fails if the document as a whole is malformed, such as a truncated file or an error page.
    pub(crate) async fn parse(
        name: &str,
        bytes: Vec<u8>,
        format: Format,
        defaults: &Arc<ImportDefaults>,
    ) -> Result<Document, PollError> {
        let name = name.to_owned();
        let defaults = defaults.clone();
        parse_blocking(move || {
            check_syntax(&bytes, format, &defaults).map_err(PollError::permanent)?;

            let mut importer = import(&bytes, format, &defaults);
            let items = Vec::from_iter(&mut importer);

            // A TAXII response or a CAP feed can be in order even if its only item is invalid.
            let is_container = matches!(format, Format::Stix | Format::Cap);
            if let [only] = &items[..]
                && let Err(problem) = &only.result
                && problem.cause == ProblemCause::Invalid
                && (only.location == ItemLocation::File
                    || (!is_container && only.external_id.is_empty()))
            {
                return Err(PollError::permanent(format!(
                    "not a valid {format} document: {}",
                    problem.with_advice()
                )));
            }

            let left_out = importer.skipped().clone();
            let is_extract = left_out.contains_key(FURTHER_PAGES)
                || (format == Format::Kev && importer.catalogue().is_none());
            let identified =
                Vec::from_iter(items.iter().filter(|item| !item.external_id.is_empty()));

            // The first of two items with one ID is the valid one.
            let versions = identified
                .iter()
                .rev()
                .map(|item| (fingerprint(&item.external_id), version_of(item)))
                .collect();
            let is_complete = !is_extract && identified.len() == items.len();
            Ok(Document {
                name,
                items,
                left_out,
                mark: None,
                is_repeat: false,
                versions,
                is_complete,
                size_bytes: bytes.len(),
                content: Content {
                    hash: fingerprint(&bytes.escape_ascii().to_string()),
                    validator: None,
                },
            })
        })
        .await
    }
}

/// Runs `parse` on a blocking thread.
pub(crate) async fn parse_blocking<T: Send + 'static>(
    parse: impl FnOnce() -> Result<T, PollError> + Send + 'static,
) -> Result<T, PollError> {
    let permit = PARSER.acquire().await.map_err(PollError::temporary)?;
    let parse = move || {
        let _permit = permit;
        parse()
    };
    tokio::task::spawn_blocking(parse)
        .await
        .map_err(|_| PollError::permanent("the parser failed"))?
}

fn version_of(item: &Imported) -> u64 {
    match &item.result {
        Ok(ImportedItem::Alert(draft)) => fingerprint(&draft.source_state().hash),
        _ => 0,
    }
}
