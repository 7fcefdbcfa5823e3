//! An imported alert together with its readdressed copies, and what its source has written to them.

use std::sync::Arc;

use vatra_api_types::ServiceError;
use vatra_core::{ImportHistory, earlier_versions, later_versions};
use vatra_protocol::{MemberCode, RecordId};
use vatra_schema::alert_elements::{Element, read_element};
use vatra_schema::change::{Change, Op, Value};
use vatra_schema::view::{AlertView, View};

use crate::read::{KeptEdits, RecordReader, VisibleRecords, origins_key};

/// The stored versions of an imported alert, oldest first. There is at least one.
pub(super) struct Chain {
    /// The ID of the imported alert. If that was erased or pruned, the chain is an *orphan*, and has only copies.
    pub(super) root: RecordId,
    pub(super) versions: Vec<Arc<AlertView>>,
    pub(super) history: ImportHistory,
    /// The content with which the first version of an orphan was created. Any of it may be the source's.
    copied: Vec<Op>,
}

impl Chain {
    /// Returns the oldest version.
    pub(super) fn original(&self) -> &Arc<AlertView> {
        &self.versions[0]
    }

    /// Returns an active version, or else the last one.
    pub(super) fn current(&self) -> &Arc<AlertView> {
        let versions = self.versions.iter();
        let current = versions.max_by_key(|it| !it.status.is_terminal());
        current.unwrap_or(self.original())
    }

    pub(super) fn is_orphan(&self) -> bool {
        self.original().id != self.root
    }

    /// Returns each element key and value that the source has, or may have, written to `field`.
    pub(super) fn received<'c>(
        &'c self,
        field: &'c str,
    ) -> impl Iterator<Item = (&'c str, &'c Value)> {
        let copied = self.copied.iter().filter_map(move |op| match op {
            Op::Set { field: name, value } if name == field => Some(("", value)),
            Op::Add { set, key, value } if set == field => Some((key.as_str(), value)),
            _ => None,
        });
        self.history.imported(field).chain(copied)
    }

    /// Returns the texts among the [received](Chain::received) values of `field`.
    pub(super) fn texts<'c>(&'c self, field: &'c str) -> impl Iterator<Item = &'c str> {
        self.received(field).filter_map(|(_, value)| match value {
            Value::Text(text) => Some(text.as_str()),
            _ => None,
        })
    }

    /// Returns the [received](Chain::received) elements of `set`.
    pub(super) fn elements<T: Element>(&self, set: &str) -> Vec<T> {
        let elements = self.texts(set).filter_map(read_element);
        elements.map(|(element, _)| element).collect()
    }

    /// Returns the decisions of people that the current version shows, including its readers if it is a copy.
    pub(super) fn edits(&self) -> KeptEdits {
        let current = self.current();
        let mut edits = if self.is_orphan() {
            KeptEdits::of_orphan(current, &self.history)
        } else {
            KeptEdits::of(current, &self.history)
        };

        if current.id != self.root {
            edits.set_readers(current.audience.clone());
        }
        edits
    }

    /// Reads the copies of `root`, whose record is `original`. Returns `None` if no version is stored.
    fn read(
        records: &VisibleRecords<'_>,
        owner: MemberCode,
        root: RecordId,
        original: Option<Arc<AlertView>>,
    ) -> anyhow::Result<Option<Chain>> {
        let (views, snapshot) = records.unchecked_store()?;
        let mut chain = Chain {
            root,
            versions: Vec::from_iter(original),
            history: ImportHistory::default(),
            copied: Vec::new(),
        };
        for mut copy in later_versions(views, &snapshot, owner, root)? {
            copy.inline_parts(views.part_views(&snapshot, &copy)?);
            chain.versions.push(Arc::new(copy));
        }
        if chain.versions.is_empty() {
            return Ok(None);
        }

        chain.history = ImportHistory::read(views, &snapshot, chain.current())?;
        if chain.is_orphan() {
            let first = chain.original().clone();
            let parts = Vec::from_iter(first.all_parts().iter().map(|part| part.id));
            for record in parts.into_iter().chain([first.id]) {
                for (entry, index) in views.changes_of(&snapshot, record)? {
                    if let Ok(Change::Create(create)) = entry.change(index) {
                        chain.copied.extend(create.ops);
                    }
                }
            }
        }
        Ok(Some(chain))
    }
}

impl RecordReader {
    /// Returns the chain of the imported alert `root`, whatever its labels, unless all its versions are gone. The read is
    /// not audited.
    pub(super) async fn unchecked_chain(
        &self,
        member: MemberCode,
        root: RecordId,
    ) -> Result<Option<Chain>, ServiceError> {
        self.read_unaudited(move |records| {
            let (views, snapshot) = records.unchecked_store()?;
            let view = views.whole_view(&snapshot, root)?;
            let original = match view {
                Some(View::Alert(alert)) => Some(alert.into()),
                _ => None,
            };
            Chain::read(records, member, root, original)
        })
        .await
    }

    /// Returns what the notes say about the [origins](origins_key) of the indicators of `alert` and of its earlier versions.
    /// The read is not audited.
    pub(super) async fn noted_origins(&self, alert: &AlertView) -> Result<KeptEdits, ServiceError> {
        let (owner, id) = (alert.owner, alert.id);
        self.read_unaudited(move |records| {
            let (_, snapshot) = records.unchecked_store()?;
            let earlier = earlier_versions(&snapshot, id)?;

            let mut noted = KeptEdits::default();
            for version in earlier.into_iter().rev().chain([id]) {
                noted.merge(records.edit_notes(owner, origins_key(version))?.edits);
            }
            Ok(noted)
        })
        .await
    }
}
