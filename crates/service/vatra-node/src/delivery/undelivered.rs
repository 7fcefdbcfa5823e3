//! The count of what a consumer would lose if it were removed, by the progress in the site's state.

use vatra_api_types::ServiceError;
use vatra_site::Subscription;
use vatra_stream::PositionSet;

use super::Delivery;
use super::bookmark::Bookmark;
use super::visits::frontier;
use crate::context::Context;
use crate::read::Catalog;
use crate::sink_trust::Kind;

impl Delivery {
    /// Describes the backlog of the entry `name`, as in `is behind by 3 changes`, or returns `None` if it has none.
    ///
    /// A change counts whether or not it matches the filter.
    pub(crate) async fn describe_backlog(
        &self,
        context: &Context,
        catalog: &Catalog,
        name: &str,
        consumer: &Subscription,
    ) -> Result<Option<String>, ServiceError> {
        match Kind::of(name, consumer) {
            // Any other pager pages the items that are still open.
            Kind::Source | Kind::Pager => return Ok(None),
            Kind::AuditSink => {
                let is_failing = context.audit().sink_failures().contains_key(name);
                return Ok(is_failing.then(|| "fails to deliver the audit log".to_owned()));
            }
            Kind::RecordSink | Kind::Subscription => {}
        }

        let bookmark = Bookmark::of(consumer);
        let end = context.last_position();
        let portable = consumer.place.portable.as_deref();
        let done = if let Some(saved) = self.progress.usable_progress(&consumer.place) {
            saved.done
        } else if let Some(frontier) =
            portable.and_then(|cursor| frontier(cursor, bookmark.handover.expired_to))
        {
            catalog.covered(PositionSet::up_to(end), frontier).await?
        } else {
            PositionSet::default()
        };

        let counted = |count: u64, noun: &str| match count {
            1 => format!("1 {noun}"),
            _ => format!("{count} {noun}s"),
        };
        let mut parts = Vec::new();

        let changes = end.0.saturating_sub(done.count());
        if changes > 0 {
            parts.push(format!("is behind by {}", counted(changes, "change")));
        }
        let dead_letters = bookmark.report().dead_letters.len() as u64;
        if dead_letters > 0 {
            parts.push(format!("has {}", counted(dead_letters, "dead letter")));
        }

        Ok((!parts.is_empty()).then(|| parts.join(" and ")))
    }
}
