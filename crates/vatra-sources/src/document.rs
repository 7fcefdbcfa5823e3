//! Conversion of a downloaded document to items, off the runtime's threads.

use std::sync::Arc;

use serde::de::IgnoredAny;
use tokio::sync::Semaphore;
use vatra_formats::import::OWN_ALERT;
use vatra_formats::{
    Catalogue, Format, ImportDefaults, Imported, ItemLocation, ProblemCause, import,
};
use vatra_model::WallMs;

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
    /// Number of alerts in the document that this federation has exported itself. They yield no item.
    pub returned: usize,
    /// Present if the document is a complete snapshot of its source.
    pub catalogue: Option<Catalogue>,
    /// For a catalogue, the time before which its entries have been part of an earlier poll.
    pub new_since: Option<WallMs>,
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
            if format != Format::Cap {
                serde_json::from_slice::<IgnoredAny>(&bytes)?;
            }

            let mut importer = import(&bytes, format, &defaults);
            let items = Vec::from_iter(&mut importer);

            // A TAXII response or a CAP feed can be in order even if its only item is invalid.
            let is_container = matches!(format, Format::Stix | Format::Cap);
            if let [only] = &items[..]
                && let Err(problem) = &only.result
                && problem.cause == ProblemCause::Invalid
                && only.external_id.is_empty()
                && (!is_container || only.location == ItemLocation::File)
            {
                return Err(PollError::permanent(format!(
                    "not a valid {format} document: {problem}"
                )));
            }

            let returned = importer.skipped().get(OWN_ALERT).copied().unwrap_or(0);
            Ok(Document {
                name,
                items,
                returned,
                catalogue: importer.catalogue(),
                new_since: None,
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
