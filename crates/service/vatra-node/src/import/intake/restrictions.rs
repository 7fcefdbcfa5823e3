//! What a poll does about content that its source has restricted after it was published (docs/design/imports.md).
//!
//! A label is raised if the source permits the readers of the alert. Otherwise, only an erasure hides the content. The
//! poll erases only for a TLP level that the source states in a newer version, and within bounds. In every other case,
//! it asks the desk.

mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{IfMatch, ServiceError, ServiceErrorKind};
use vatra_formats::identity::{self, fingerprint, item_of};
use vatra_formats::import::cap::Lineage;
use vatra_formats::import::{Level, RestrictedValues};
use vatra_formats::{Imported, ImportedItem, ProblemCause};
use vatra_protocol::{Class, MemberCode, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::alert_elements::TimelineEntry;
use vatra_schema::change::TLP;
use vatra_schema::draft::{AlertDraft, AlertPatch};
use vatra_schema::enums::{AlertKind, AlertStatus, Tlp};
use vatra_schema::view::AlertView;

use self::requests::Cause;
use super::Intake;
use crate::import::copies::Chain;
use crate::import::erasures::Erasure;
use crate::import::pipeline::Import;
use crate::import::plan::Step;
use crate::import::source_label;
use crate::import::versions::{Generation, Generations};
use crate::read::ImportScope;

/// Maximum number of items whose alerts one source erases in [`ERASURE_PERIOD_MS`].
const ERASURES_MAX: usize = 10;
/// Period in which erasures are counted, and in which an item is erased only once: one day.
const ERASURE_PERIOD_MS: u64 = 24 * 3_600_000;

/// What a restriction requires of a [`Chain`], from the mildest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Measure {
    Raise(Tlp),
    /// The desk decides about the erasure.
    Ask,
    Erase,
}

impl Chain {
    /// Returns the copies that an operator has released under a lower label than that of the original.
    fn released_copies(&self) -> impl Iterator<Item = &Arc<AlertView>> {
        let versions = self.versions.iter();
        versions.filter(|it| it.tlp < self.original().tlp)
    }

    fn lowest_label(&self) -> Tlp {
        let labels = self.versions.iter().map(|it| it.tlp);
        labels.min().unwrap_or(Tlp::Clear)
    }

    /// Returns the strictest label that an import has written.
    fn imported_label(&self) -> Option<Tlp> {
        self.texts(TLP).filter_map(Tlp::find).max()
    }

    /// Returns whether a version has left the label as it was, and may therefore have had a lower one.
    fn may_have_been_lowered(&self) -> bool {
        let labels = BTreeSet::from_iter(self.texts(TLP));
        let mut states = self.versions.iter().flat_map(|it| &it.source_states);
        states.any(|state| state.number as usize > labels.len())
    }

    /// Returns the dates of the source's versions that the chain has received.
    fn dates(&self) -> impl Iterator<Item = Option<WallMs>> {
        let states = self.versions.iter().flat_map(|it| &it.source_states);
        states.map(|state| state.modified_at)
    }

    /// Returns those of `values` that the chain shows, or has shown, under a lower label than the source's.
    fn disclosed(&self, values: &RestrictedValues) -> BTreeMap<u64, Tlp> {
        if values.fingerprints().next().is_none() {
            return BTreeMap::new();
        }

        let text = |field| Some(Vec::from_iter(self.texts(field)).join("\n"));
        let entries = self.elements::<TimelineEntry>("timeline");
        let keys = self.received("vulnerabilities");
        let imported = AlertView {
            body: text("body"),
            instruction: text("instruction"),
            indicators: self.elements("indicators"),
            references: self.elements("references"),
            vulnerabilities: keys.map(|(key, _)| key.to_owned()).collect(),
            timeline: entries.into_iter().map(Into::into).collect(),
            ..AlertView::clone(self.original())
        };

        let mut disclosed = values.disclosed_by(&imported);
        for copy in self.released_copies() {
            disclosed.extend(values.disclosed_by(copy));
        }
        disclosed
    }
}

impl Intake<'_> {
    /// Erases the alerts that disclose what `items` restrict, or asks the desk to. Call this before they are imported.
    ///
    /// Returns the labels that alerts must have afterwards. An accepted version raises its own alert.
    pub(super) async fn enforce_restrictions(
        &self,
        items: &[Imported],
        generations: &BTreeMap<String, Generations>,
    ) -> Result<BTreeMap<RecordId, Tlp>, ServiceError> {
        self.end_obsolete_requests(items, generations).await?;

        let reader = self.sources.catalog.fully_cleared_reader();
        let restricting = self.restricting(items, generations);
        let wanted = restricting
            .iter()
            .flat_map(|it| self.lookup_keys(it))
            .collect();
        let holders = reader.holders(wanted, ImportScope::All).await?;

        let (member, caller) = (self.sources.context.member, self.cleared_caller());
        let mut chains = BTreeMap::new();
        let mut measures = BTreeMap::<RecordId, Measure>::new();
        let mut causes = BTreeMap::<RecordId, Cause>::new();
        for item in restricting {
            let mut roots = BTreeMap::new();
            for alert in holders.of(self.lookup_keys(item)) {
                if alert.source() == Some(self.name()) && alert.kind != AlertKind::Note {
                    roots.insert(alert.id, alert.external_id.clone());
                }
            }

            let found = generations.get(&item.external_id).into_iter();
            for (root, orphan) in found.flat_map(|it| it.orphan_roots(member)) {
                if orphan.source().is_none_or(|source| source == self.name()) {
                    roots.insert(root, orphan.external_id.clone());
                }
            }

            for (id, external_id) in roots {
                let chain = match chains.remove(&id) {
                    Some(chain) => Some(chain),
                    None => reader.unchecked_chain(member, id).await?,
                };
                let Some(mut chain) = chain else {
                    continue;
                };
                if chain.is_orphan() {
                    Arc::make_mut(&mut chain.versions[0]).external_id = external_id;
                }

                self.sources
                    .note_restricted_additions(&caller, &chain, &item.restricted)
                    .await?;

                let measure = self.measure(item, &chain, items);
                if measure >= Some(Measure::Ask) {
                    causes.entry(id).or_default().add(item, &chain);
                }
                chains.insert(id, chain);
                if let Some(measure) = measure.max(measures.get(&id).copied()) {
                    measures.insert(id, measure);
                }
            }
        }

        let mut raises = BTreeMap::new();
        let mut erased_now = BTreeSet::new();
        for (id, chain) in chains {
            let cause = causes.remove(&id).unwrap_or_default();
            match measures.get(&id) {
                None => {}
                Some(&Measure::Raise(label)) => {
                    raises.insert(id, label);

                    // A released copy does not rise with its original, and the import ends the record of the lower label.
                    let released = chain.released_copies().map(|it| (it.id, label)).collect();
                    self.raise_labels(&released).await?;
                }
                Some(Measure::Erase) if self.erase(&chain, &cause, &mut erased_now).await? => {}
                Some(Measure::Ask | Measure::Erase) => self.ask_desk(&chain, &cause).await?,
            }
        }

        Ok(raises)
    }

    /// Stores a private note for each refused CAP update of a known warning, because the next message may reference nothing
    /// else.
    pub(super) async fn link_restricted_updates(
        &self,
        items: &[Imported],
        import: &Import<'_>,
    ) -> Result<(), ServiceError> {
        for item in items {
            let is_refused = is_too_strict(item) || self.refused_messages(item).next().is_some();
            let Some(link) = item.link.as_deref().filter(|_| is_refused) else {
                continue;
            };
            let Some(lineage) = Lineage::of_draft(link) else {
                continue;
            };

            let messages = BTreeSet::from_iter(lineage.ids().map(|id| fingerprint(&id)));
            let holders = import
                .reader
                .holders(messages.clone(), ImportScope::Warnings)
                .await?;
            let holders = holders.of(messages);
            let is_stored = holders.iter().any(|it| it.external_id == link.external_id);
            if holders.is_empty() || is_stored {
                continue;
            }

            let note = AlertDraft {
                audience: Some(vec![self.sources.context.member.to_string()]),
                class: Some(Class::Bulk),
                tlp: self.config.tlp,
                ..link.clone()
            };

            // A note that is refused must not hold back the restriction itself.
            let steps = vec![Step::Publish(Box::new(note))];
            import.execute(vec![steps]).await;
        }

        Ok(())
    }

    /// Gives each alert in `raises` its label, unless it has that already.
    pub(super) async fn raise_labels(
        &self,
        raises: &BTreeMap<RecordId, Tlp>,
    ) -> Result<(), ServiceError> {
        for (&id, &label) in raises {
            let summary = self.sources.catalog.unchecked_summary(id);
            if summary.is_some_and(|summary| summary.tlp < label) {
                let patch = AlertPatch::label(label);
                let records = &self.sources.records;
                records
                    .update_alert(&self.cleared_caller(), id, patch, IfMatch::default())
                    .await?;
            }
        }

        Ok(())
    }

    /// Returns those of `items` that may restrict an alert. Most have only the label that their alert has.
    fn restricting<'i>(
        &self,
        items: &'i [Imported],
        generations: &BTreeMap<String, Generations>,
    ) -> Vec<&'i Imported> {
        let mut restricting = Vec::new();
        for item in items.iter().filter(|item| !item.external_id.is_empty()) {
            let label = label_of(item);
            let mut is_stricter = false;
            if label > Some(Tlp::Clear)
                && let Some(found) = generations.get(&item.external_id)
            {
                // The copy of a superseded alert can have a lower label.
                let may_be_laxer = |it: &Generation| {
                    Some(it.summary.tlp) < label || it.summary.status == AlertStatus::Superseded
                };
                is_stricter = found.stored.iter().any(may_be_laxer) || !found.orphans.is_empty();
            }

            // These can concern an alert that has another external ID.
            let is_refused = is_too_strict(item)
                || label > Some(self.config.tlp)
                || self.refused_messages(item).next().is_some();
            let has_values = item.restricted.fingerprints().next().is_some();
            if is_stricter || is_refused || has_values || is_restricted_indicator(item) {
                restricting.push(item);
            }
        }

        restricting
    }

    /// Returns the keys that find the alerts of `item`, and the other alerts that hold its restricted STIX indicators.
    fn lookup_keys(&self, item: &Imported) -> Vec<u64> {
        let mut keys = vec![fingerprint(&item.external_id)];
        keys.extend(item.restricted.fingerprints());
        keys.extend(self.refused_messages(item).map(|id| fingerprint(&id)));
        keys
    }

    /// Returns the messages of `item` and those that it references, if it is a CAP message above the source's `--tlp`.
    fn refused_messages(&self, item: &Imported) -> impl Iterator<Item = String> {
        let is_refused = draft_of(item).is_some_and(|draft| draft.tlp > self.config.tlp);
        let lineage = Lineage::of_imported(item).filter(|_| is_refused);
        lineage.into_iter().flat_map(|it| Vec::from_iter(it.ids()))
    }

    /// Decides what `item`, which is one of the items of `document`, requires of `chain`.
    fn measure(&self, item: &Imported, chain: &Chain, document: &[Imported]) -> Option<Measure> {
        let original = chain.original();
        let label = label_of(item);
        let is_its_alert = is_alert_of(item, original);

        // The source has released what this older version restricts.
        let date = item.source_modified;
        if is_its_alert && date.is_some() && chain.dates().any(|known| known > date) {
            return None;
        }

        // A message restricts only itself, so one that follows a warning leaves the earlier text as it was.
        if is_warning(&item.external_id) {
            let is_in_force = !chain.current().status.is_terminal();
            let label = label.max(draft_of(item).map(|draft| draft.tlp));
            let is_stricter = original.tlp < label.unwrap_or(Tlp::AmberStrict);
            return (is_in_force && is_stricter).then_some(Measure::Ask);
        }

        let erasure = |is_clear: bool| {
            let is_certain = is_clear && self.may_erase(chain, document);
            if is_certain {
                Measure::Erase
            } else {
                Measure::Ask
            }
        };

        let mut measure = None;
        if is_its_alert && let Some(Level { tlp, is_stated }) = item.level {
            // An operator may release a copy although its source does not, so only a change at the source counts for it.
            let recorded = source_label::recorded_in(chain.current());
            let has_risen = Some(tlp) > recorded.or(chain.imported_label());

            // Without the record, the source may have had this label before, under an alert that had it already.
            let is_certain = tlp > original.tlp || recorded.is_some();
            let is_newer = date.is_none() || chain.dates().all(|known| known < date);
            if chain.is_orphan() {
                // It may have been released on purpose, and nothing shows that it belongs to this source.
                let is_stricter = tlp > chain.lowest_label().max(Tlp::Green);
                measure = (has_risen && is_stricter).then_some(Measure::Ask);
            } else if tlp > original.tlp || (has_risen && tlp > chain.lowest_label()) {
                measure = Some(if tlp <= Tlp::Green || self.permits(chain, tlp) {
                    Measure::Raise(tlp)
                } else {
                    erasure(is_newer && is_stated && is_certain)
                });
            } else if recorded.is_none() && is_newer && tlp > chain.lowest_label().max(Tlp::Green) {
                // An earlier release of Vatra kept no record, so the source may have lowered its label and raised it again.
                measure = chain.may_have_been_lowered().then_some(Measure::Ask);
            }
        }

        // After a partition, the alert can have both this version and an earlier one with the value.
        let has_earlier = date.is_none() || chain.dates().any(|known| known < date);
        let holds_indicator = !is_its_alert
            && is_restricted_indicator(item)
            && label > Some(original.tlp)
            && original
                .indicators
                .iter()
                .any(|it| it.iid == item.external_id);
        if holds_indicator || !chain.disclosed(&item.restricted.with_level()).is_empty() {
            let has_known_level = !holds_indicator || item.level.is_some_and(|it| it.is_stated);
            let is_newer = has_earlier || !is_its_alert;
            let is_clear = has_known_level && is_newer && is_replaced_by(original, document);
            return measure.max(Some(erasure(is_clear)));
        }

        // A distribution or an unknown marking does not say who may keep the content.
        let is_kept_back = is_its_alert
            && is_too_strict(item)
            && label <= Some(Tlp::Green)
            && original.tlp < Tlp::AmberStrict;
        if is_kept_back || !chain.disclosed(&item.restricted).is_empty() {
            return measure.max(Some(Measure::Ask));
        }
        measure
    }

    /// Returns whether the source lets every reader of `chain` have an item with the label `level`.
    fn permits(&self, chain: &Chain, level: Tlp) -> bool {
        let trust = self.sources.context.trust();
        let epoch = trust.charter().current();
        let is_permitted = |member: &MemberCode| {
            let codes = self.config.audience.as_ref();
            codes.is_none_or(|codes| codes.contains(&member.to_string()))
                || epoch.member(*member).is_none()
        };

        let can_rise = |alert: &Arc<AlertView>| {
            let readers = alert.audience.as_ref().map(|it| it.members());
            readers.is_some_and(|readers| readers.iter().all(is_permitted))
        };
        level <= self.config.tlp && chain.versions.iter().all(can_rise)
    }

    /// Returns whether `chain` can be erased without a person's decision.
    fn may_erase(&self, chain: &Chain, document: &[Imported]) -> bool {
        let item = item_of(chain.original()).unwrap_or_default();
        let current = chain.current();
        let is_urgent = !current.status.is_terminal() && current.is_urgent();

        // The successor would lack what a partial version omits.
        let mut drafts = document.iter().filter(|it| it.external_id == item);
        let is_partial = drafts.any(|it| draft_of(it).is_some_and(|draft| draft.source_partial));

        let needs_person = self.config.review || is_urgent || chain.is_orphan();
        !needs_person && !is_partial && !identity::is_list(item)
    }

    /// Erases all versions of `chain` and tells the desk. Returns `false` if that would exceed a bound.
    ///
    /// `erased_now` has the items of this document that have been counted, because an item can have several chains.
    async fn erase(
        &self,
        chain: &Chain,
        cause: &Cause,
        erased_now: &mut BTreeSet<String>,
    ) -> Result<bool, ServiceError> {
        let original = chain.original();
        let item = item_of(original).unwrap_or_default();
        let source_tag = format!("erased-by:{:016x}", fingerprint(self.name()));
        let item_tag = format!("erased-item:{:016x}", fingerprint(item));

        // The notices are replicated, so the bounds hold across a restart and a failover.
        if !erased_now.contains(item) {
            let since = WallMs(wall().0.saturating_sub(ERASURE_PERIOD_MS));
            let reader = self.sources.catalog.fully_cleared_reader();
            let member = self.sources.context.member;
            let mut recent = reader.notice_tags(member, since).await?;
            recent.retain(|tags| tags.contains(&source_tag));

            let is_repeated = recent.iter().any(|tags| tags.contains(&item_tag));
            if is_repeated || recent.len() >= ERASURES_MAX {
                return Ok(false);
            }
        }

        let caller = self.cleared_caller();
        let erasure = Erasure {
            chain,
            source: self.name(),
            restricted_at: cause.date,
            reason: None,
        };
        let additions = match self.sources.erase_chain(&caller, &erasure).await {
            Err(error) if error.kind == ServiceErrorKind::Conflict => return Ok(false),
            result => result?,
        };

        if erased_now.insert(item.to_owned()) {
            let notice = erasure.notice(additions, vec![source_tag, item_tag]);
            self.sources.records.notify_desk(&caller, notice).await?;
        }
        Ok(true)
    }

    /// Returns the identity of the source, cleared for every label. A restriction also reaches an alert above `--tlp`.
    pub(super) fn cleared_caller(&self) -> Caller {
        Caller::of_source(self.name(), Tlp::Red)
    }
}

fn draft_of(item: &Imported) -> Option<&AlertDraft> {
    match &item.result {
        Ok(ImportedItem::Alert(draft)) => Some(draft),
        _ => None,
    }
}

fn label_of(item: &Imported) -> Option<Tlp> {
    item.level.map(|level| level.tlp)
}

fn is_warning(item: &str) -> bool {
    item.starts_with("cap:")
}

/// Returns whether `alert`, which holds something of `item`, is the alert of that item itself.
fn is_alert_of(item: &Imported, alert: &AlertView) -> bool {
    is_warning(&item.external_id) || item_of(alert) == Some(&item.external_id)
}

fn is_too_strict(item: &Imported) -> bool {
    let problem = item.result.as_ref().err();
    problem.is_some_and(|problem| problem.cause == ProblemCause::TooStrict)
}

fn is_restricted_indicator(item: &Imported) -> bool {
    identity::is_stix_indicator(&item.external_id) && label_of(item) > Some(Tlp::Green)
}

/// Returns whether `document` has all that is still allowed of `alert`, so that an erasure unblocks nothing else.
fn is_replaced_by(alert: &AlertView, document: &[Imported]) -> bool {
    let item = item_of(alert).unwrap_or_default();
    if !identity::is_loose(item) {
        let mut versions = document.iter().filter(|it| it.external_id == item);
        return versions.any(|it| draft_of(it).is_some());
    }

    // Loose indicators are grouped anew in each document.
    let mut present = BTreeSet::new();
    for item in document {
        present.insert(fingerprint(&item.external_id));
        present.extend(item.restricted.fingerprints());

        let indicators = draft_of(item).into_iter().flat_map(|it| &it.indicators);
        present.extend(indicators.map(|it| fingerprint(&it.iid)));
    }

    let mut indicators = alert.indicators.iter();
    indicators.all(|it| present.contains(&fingerprint(&it.iid)))
}
