//! Conversion of a file to batches that fit into one request each.

use std::collections::BTreeMap;
use std::sync::mpsc::{SendError, SyncSender};

use vatra_api_types::{ImportItem, ImportReport, ItemCatalogue, ItemContent};
use vatra_formats::export::blocklist;
use vatra_formats::import::Importer;
use vatra_node::import::{add_left_out, admit};
use vatra_schema::enums::Tlp;

use crate::cli::input;

/// Maximum number of items per request.
const ITEMS_MAX: u64 = 2000;
/// Maximum request size in bytes. A single larger item is sent on its own.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// Consecutive items of a file.
#[derive(Default)]
pub(super) struct Batch {
    /// The items for the node.
    pub(super) items: Vec<ImportItem>,
    /// The number of items that were read, including invalid ones.
    pub(super) read: u64,
    /// What the conversion has rejected or left out.
    pub(super) report: ImportReport,
    /// Number of values that blocklists with the default settings omit, by reason.
    pub(super) not_blocked: BTreeMap<String, usize>,
    bytes: usize,
}

/// Passes all items to `batches`. `content_id` replaces the external ID of a file that is one item.
///
/// Fails if the receiver is gone.
pub(super) fn convert(
    mut importer: Importer<'_>,
    content_id: Option<&str>,
    batches: &SyncSender<Box<Batch>>,
) -> Result<(), SendError<Box<Batch>>> {
    let default_policy = blocklist::Policy::default();
    let mut batch = Box::<Batch>::default();
    let mut listed = Vec::new();
    for mut imported in importer.by_ref() {
        if batch.read == ITEMS_MAX {
            batches.send(std::mem::take(&mut batch))?;
        }
        if let Some(id) = content_id {
            id.clone_into(&mut imported.external_id);
        }

        batch.read += 1;
        listed.push(imported.external_id.clone());
        let Some(item) = admit(imported, Tlp::Red, &mut batch.report) else {
            continue;
        };
        if let ItemContent::Alert(draft) = &item.content {
            for reason in default_policy.preview(draft, input::now()) {
                *batch.not_blocked.entry(reason.to_string()).or_default() += 1;
            }
        }

        let bytes = serde_json::to_vec(&item).map_or(0, |json| json.len());
        if batch.bytes + bytes > BYTES_MAX {
            batches.send(std::mem::take(&mut batch))?;
        }
        batch.bytes += bytes;
        batch.items.push(item);
    }

    if let Some(catalogue) = importer.catalogue()
        && !listed.is_empty()
    {
        batch.items.push(ImportItem {
            location: "file".to_owned(),
            external_id: catalogue.prefix.to_owned(),
            content: ItemContent::Catalogue(ItemCatalogue {
                released: catalogue.released,
                listed,
            }),
            restricted_values: BTreeMap::new(),
        });
    }

    add_left_out(&mut batch.report, importer.skipped());
    batches.send(batch)
}
