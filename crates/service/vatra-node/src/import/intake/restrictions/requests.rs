//! The urgent notices that ask the desk for an erasure which a poll may not make.
//!
//! The desk may have accepted one restriction, so each has a notice of its own.

use std::collections::BTreeMap;

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_formats::Imported;
use vatra_formats::identity::fingerprint;
use vatra_protocol::WallMs;
use vatra_schema::enums::Tlp;

use super::{draft_of, is_alert_of, label_of};
use crate::import::copies::Chain;
use crate::import::erasures::{DATE_PREFIX, REQUEST_TAG, SOURCE_PREFIX};
use crate::import::intake::Intake;
use crate::import::versions::Generations;
use crate::records::Notice;

/// The prefix of the classification that has the [`Release`] of a notice.
const RELEASE_PREFIX: &str = "released-by:";

/// What a source has restricted of one alert.
#[derive(Default)]
pub(super) struct Cause {
    /// The level of the whole item.
    level: Option<Tlp>,
    /// The date of the version that has it.
    pub(super) date: Option<WallMs>,
    /// The labels of the values that the alert discloses, by their fingerprints.
    values: BTreeMap<u64, Tlp>,
}

/// The versions that take back the restriction of a whole item.
struct Release {
    label_max: Tlp,
    not_before: WallMs,
}

impl Cause {
    /// Adds what `item` restricts of `chain`.
    pub(super) fn add(&mut self, item: &Imported, chain: &Chain) {
        self.values.extend(chain.disclosed(&item.restricted));

        let level = label_of(item).filter(|level| *level > Tlp::Green);
        if is_alert_of(item, chain.original()) {
            self.level = self.level.max(level);
            self.date = self.date.max(item.source_modified);
        } else if let Some(level) = level {
            self.values.insert(fingerprint(&item.external_id), level);
        }
    }

    /// Returns the form that the IDs of stored notices derive from.
    fn key(&self) -> String {
        let mut key = self.level.map_or("", Tlp::as_str).to_owned();
        for (value, label) in &self.values {
            key += &format!(" {value:016x}/{label}");
        }
        key
    }
}

impl Release {
    fn tag(&self) -> String {
        format!("{RELEASE_PREFIX}{}:{}", self.label_max, self.not_before.0)
    }

    fn parse(tag: &str) -> Option<Release> {
        let (label, date) = tag.strip_prefix(RELEASE_PREFIX)?.split_once(':')?;
        Some(Release {
            label_max: Tlp::find(label)?,
            not_before: WallMs(date.parse().ok()?),
        })
    }

    fn includes(&self, item: &Imported) -> bool {
        draft_of(item).is_some_and(|draft| draft.tlp <= self.label_max)
            && item
                .source_modified
                .is_none_or(|date| date >= self.not_before)
    }
}

impl Intake<'_> {
    /// Offers the desk the erasure of `chain`.
    pub(super) async fn ask_desk(&self, chain: &Chain, cause: &Cause) -> Result<(), ServiceError> {
        let mut tags = vec![REQUEST_TAG.to_owned(), self.request_owner_tag()];
        tags.extend(cause.date.map(|date| format!("{DATE_PREFIX}{}", date.0)));

        // A value stays restricted even if the source no longer lists it.
        if cause.values.is_empty() {
            let release = Release {
                label_max: chain.lowest_label(),
                not_before: cause.date.unwrap_or_default(),
            };
            tags.push(release.tag());
        }

        let original = chain.original();
        let id = original.id;
        let notice = Notice {
            cause: format!("restricted {id} {}", cause.key()),
            alert: Some(id),
            tlp: original.tlp,
            is_urgent: true,
            text: format!(
                "Source {} has restricted content of alert {id}, which can still be read. To erase it with its copies, run \
                 `vatra erase {id} --restricted --reason TEXT`. What the source still allows is then imported again.",
                self.name()
            ),
            tags,
        };
        self.sources
            .records
            .notify_desk_anew(&self.cleared_caller(), notice)
            .await
    }

    /// Erases the notices about those of `items` that their source has released again.
    pub(super) async fn end_obsolete_requests(
        &self,
        items: &[Imported],
        generations: &BTreeMap<String, Generations>,
    ) -> Result<(), ServiceError> {
        let mut by_alert = BTreeMap::new();
        for item in items.iter().filter(|item| item.level.is_some()) {
            let found = generations.get(&item.external_id);
            let alerts = found.into_iter().flat_map(|it| &it.stored);
            by_alert.extend(alerts.map(|alert| (alert.id, item)));

            let orphans = found.into_iter().flat_map(|it| &it.orphans);
            by_alert.extend(orphans.map(|(orphan, _)| (orphan.id, item)));
        }

        let reader = self.sources.catalog.fully_cleared_reader();
        let alerts = by_alert.keys().copied().collect();
        for request in reader
            .erasure_requests(self.sources.context.member, alerts)
            .await?
        {
            let release = request.tags.iter().find_map(|tag| Release::parse(tag));
            let is_own = request.tags.contains(&self.request_owner_tag());
            if !is_own || !release.is_some_and(|it| it.includes(by_alert[&request.alert])) {
                continue;
            }

            // At the limit of erased changes, the desk must clear the notice itself.
            let (records, caller) = (&self.sources.records, self.cleared_caller());
            let reason = "Released by its source".to_owned();
            match records.erase(&caller, request.note, reason).await {
                Err(error)
                    if matches!(
                        error.kind,
                        ServiceErrorKind::Conflict | ServiceErrorKind::NotFound
                    ) => {}
                result => result?,
            }
        }

        Ok(())
    }

    /// Returns the classification of this source's notices. Another source of the same item does not speak for it.
    fn request_owner_tag(&self) -> String {
        format!("{SOURCE_PREFIX}{}", self.name())
    }
}
