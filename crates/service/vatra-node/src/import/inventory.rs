//! The file in which the polling node keeps the inventory of a source (docs/design/imports.md).
//!
//! The file is a cache. Without it, the inventory is rebuilt from the source's alerts.

use std::collections::BTreeSet;
use std::path::PathBuf;

use vatra_config::layout::INVENTORIES_DIR;
use vatra_formats::identity::fingerprint;
use vatra_protocol::Position;
use vatra_runtime::clock::wall;
use vatra_schema::Change;
use vatra_schema::alert_elements::SourceState;
use vatra_schema::view::AlertView;
use vatra_sources::{Cursor, Inventory, PollError, RecoveredItem, Source};
use vatra_store::{PAGE_ROWS_MAX, create_private_dir, replace_file};

use super::Sources;
use crate::read::{ImportScope, VisibleRecords};

impl Sources {
    /// Returns the inventory that `cursor` names. If this node does not have it, rebuilds one and names that.
    pub(super) async fn load_inventory(
        &self,
        name: &str,
        source: &Source,
        scope: ImportScope,
        cursor: &mut Cursor,
    ) -> Result<Inventory, PollError> {
        // A restored store has another ID, and may lack alerts that the inventory covers.
        let store = self.context.store_id.to_string();
        let bytes = tokio::fs::read(self.inventory_path(name))
            .await
            .unwrap_or_default();
        if let Ok((id, inventory)) = serde_json::from_slice::<(String, Inventory)>(&bytes)
            && id == cursor.inventory
            && id.starts_with(&store)
            && !self.has_late_import(name, &id).await?
        {
            return Ok(inventory);
        }

        let position = self.stream_end().await?;
        let owner = name.to_owned();
        let marked_item = move |alert: &AlertView| {
            if alert.source() != Some(&owner) {
                return None;
            }

            RecoveredItem::of(alert)
        };
        let reader = self.catalog.fully_cleared_reader();
        let items = reader
            .scan_imported(scope, Vec::new(), marked_item)
            .await
            .map_err(PollError::temporary)?;

        // Their items may have returned while another node polled. The others are found absent again.
        self.inbox
            .discard_absences(name)
            .await
            .map_err(|problem| PollError::temporary(&problem.detail))?;

        let mut inventory = Inventory::default();
        for item in items {
            source.recover(&mut inventory, item);
        }

        cursor.inventory = format!("{store}.{}@{}", wall().0, position.0);
        if cursor.epoch == 0 {
            cursor.epoch = fingerprint(&cursor.inventory);
        }
        self.save_inventory(name, cursor, &inventory).await;
        Ok(inventory)
    }

    /// Returns whether a sibling's import from the source `name` has arrived since the inventory `id` was built.
    ///
    /// That import may be of a version which the source has restricted since, in a document that this node has read.
    async fn has_late_import(&self, name: &str, id: &str) -> Result<bool, PollError> {
        let built = id.split_once('@').and_then(|(_, it)| it.parse().ok());
        let checked = self.checked_positions.lock().get(name).copied();
        let after = checked.max(built.map(Position)).unwrap_or_default();
        let end = self.stream_end().await?;

        let (member, key) = (self.context.member, self.context.key);
        let source = Some(name.to_owned());
        let search = move |records: &VisibleRecords<'_>| {
            let (views, snapshot) = records.unchecked_store()?;
            let mut other_logs = BTreeSet::new();
            let mut next = Some(after);
            while let Some(after) = next {
                let page = snapshot.stream_after(after, PAGE_ROWS_MAX)?;
                for row in &page.rows {
                    // The entry of a row may have been pruned or erased.
                    if !other_logs.contains(&row.log)
                        && let Ok(entry) = views.entry(&snapshot, row.log, row.seq)
                    {
                        if entry.origin.member != member || entry.origin.node == key {
                            other_logs.insert(row.log);
                        } else if entry
                            .change(row.change_index)
                            .is_ok_and(|it| source_of(&it) == source)
                        {
                            return Ok(true);
                        }
                    }
                }
                next = page.last.filter(|_| page.has_more);
            }

            Ok(false)
        };

        let reader = self.catalog.fully_cleared_reader();
        let has_import = reader.read_unaudited(search).await;
        let has_import = has_import.map_err(PollError::temporary)?;
        if !has_import {
            self.checked_positions.lock().insert(name.to_owned(), end);
        }
        Ok(has_import)
    }

    /// Returns the position of the latest change that a scan of the imported alerts would see.
    async fn stream_end(&self) -> Result<Position, PollError> {
        let reader = self.catalog.fully_cleared_reader();
        let end = reader.read_unaudited(|records| {
            let mut end = Position(0);
            records.unchecked_scan(|row| end = end.max(row.latest));
            Ok(end)
        });
        end.await.map_err(PollError::temporary)
    }

    /// Replaces the file. After a failure, documents are downloaded again, but none is lost.
    pub(super) async fn save_inventory(&self, name: &str, cursor: &Cursor, inventory: &Inventory) {
        let path = self.inventory_path(name);
        let bytes = serde_json::to_vec(&(&cursor.inventory, inventory));
        let write = move || {
            create_private_dir(&path.with_file_name(""))?;
            replace_file(&path, &bytes?)
        };

        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "failed to save the inventory of a source");
        }
    }

    pub(super) fn inventory_path(&self, name: &str) -> PathBuf {
        self.context
            .config()
            .dir
            .join(INVENTORIES_DIR)
            .join(format!("{name}.json"))
    }
}

/// Returns the name of the polled source whose version `change` records.
fn source_of(change: &Change) -> Option<String> {
    let ops = match change {
        Change::Create(create) => &create.ops,
        Change::Edit(edit) => &edit.ops,
        _ => return None,
    };
    SourceState::in_ops(ops)?.source
}
