//! The file in which the polling node keeps the inventory of a source (ADR 0105).
//!
//! The file is a cache. Without it, the inventory is rebuilt from the source's alerts.

use std::path::PathBuf;

use vatra_config::layout::INVENTORIES_DIR;
use vatra_formats::identity::fingerprint;
use vatra_runtime::clock::wall;
use vatra_schema::view::AlertView;
use vatra_sources::{Cursor, Inventory, PollError, RecoveredItem, Source};
use vatra_store::{create_private_dir, replace_file};

use super::Sources;
use crate::read::ImportScope;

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
        {
            return Ok(inventory);
        }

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

        cursor.inventory = format!("{store}.{}", wall().0);
        if cursor.epoch == 0 {
            cursor.epoch = fingerprint(&cursor.inventory);
        }
        self.save_inventory(name, cursor, &inventory).await;
        Ok(inventory)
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
