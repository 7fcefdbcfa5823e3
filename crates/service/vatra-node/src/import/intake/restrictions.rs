//! What a poll does about content that its source has restricted after it was published (ADR 0105).
//!
//! A label is raised if the source permits the readers of the alert. Otherwise, only an erasure hides the content. The
//! poll erases only for a TLP level that the source states in a newer version, and within bounds. In every other case,
//! it asks the desk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{IfMatch, ServiceError, ServiceErrorKind};
use vatra_core::ImportHistory;
use vatra_formats::identity::{self, fingerprint, item_of};
use vatra_formats::import::RestrictedValues;
use vatra_formats::{Imported, ImportedItem, ProblemCause};
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::alert_elements::{Element, TimelineEntry, read_element};
use vatra_schema::change::Value;
use vatra_schema::draft::{AlertDraft, AlertPatch};
use vatra_schema::enums::{AlertKind, AlertStatus, Tlp};
use vatra_schema::view::AlertView;

use super::Intake;
use crate::import::plan::{Predecessor, was_absent, was_moved};
use crate::read::ImportScope;
use crate::records::Notice;

/// Maximum number of items whose alerts one source erases in [`ERASURE_PERIOD_MS`].
const ERASURES_MAX: usize = 10;
/// Period in which erasures are counted, and in which an item is erased only once: one day.
const ERASURE_PERIOD_MS: u64 = 24 * 3_600_000;

/// What is left to do once the items of a document have been imported.
#[derive(Default)]
pub(super) struct Aftermath {
    /// The alerts that were erased, by the item whose successor takes their place.
    pub(super) erased: BTreeMap<String, Predecessor>,
    /// The labels that alerts must have. An accepted version raises its own alert.
    pub(super) raises: BTreeMap<RecordId, Tlp>,
}

/// An imported alert and its readdressed copies, oldest first.
struct Chain {
    versions: Vec<Arc<AlertView>>,
    history: ImportHistory,
}

/// What a restriction requires of a [`Chain`], from the mildest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Measure {
    Raise(Tlp),
    /// The desk decides about the erasure.
    Ask,
    Erase,
}

/// How strict a restriction is. The desk may have accepted one, and is asked again about another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cause {
    /// The level of the whole item.
    level: Option<Tlp>,
    /// The strictest label of its parts.
    part_label: Option<Tlp>,
}

impl Cause {
    fn of(item: &Imported) -> Cause {
        Cause {
            level: item.level.filter(|level| *level > Tlp::Green),
            part_label: item.restricted.encode().into_values().max(),
        }
    }

    /// Returns the form that the IDs of stored notices derive from.
    fn key(self) -> String {
        let [level, part_label] =
            [self.level, self.part_label].map(|it| it.map_or("", Tlp::as_str));
        format!("{level}/{part_label}")
    }
}

impl Chain {
    fn original(&self) -> &Arc<AlertView> {
        &self.versions[0]
    }

    /// Returns an active version, or else the last one.
    fn current(&self) -> &Arc<AlertView> {
        let versions = self.versions.iter();
        let current = versions.max_by_key(|it| !it.status.is_terminal());
        current.unwrap_or(self.original())
    }

    /// Returns the dates of the source's versions that the chain has received.
    fn dates(&self) -> impl Iterator<Item = Option<WallMs>> {
        let states = self.versions.iter().flat_map(|it| &it.source_states);
        states.map(|state| state.modified_at)
    }

    /// Returns whether the chain shows one of `values`, or has shown it, under a lower label than the source's.
    fn discloses(&self, values: &RestrictedValues) -> bool {
        if values.fingerprints().next().is_none() {
            return false;
        }

        let history = &self.history;
        let text = |field| Some(Vec::from_iter(texts(history, field)).join("\n"));
        let entries = elements::<TimelineEntry>(history, "timeline");
        let keys = history.imported("vulnerabilities");
        let imported = AlertView {
            body: text("body"),
            instruction: text("instruction"),
            indicators: elements(history, "indicators"),
            references: elements(history, "references"),
            vulnerabilities: keys.map(|(key, _)| key.to_owned()).collect(),
            timeline: entries.into_iter().map(Into::into).collect(),
            ..AlertView::clone(self.original())
        };
        values.are_disclosed_by(&imported)
    }
}

impl Intake<'_> {
    /// Erases the alerts that disclose what `items` restrict, or asks the desk to. Call this before they are imported.
    pub(super) async fn enforce_restrictions(
        &self,
        items: &[Imported],
    ) -> Result<Aftermath, ServiceError> {
        let reader = self.sources.catalog.fully_cleared_reader();
        let restricting = self.restricting(items).await?;
        let wanted = restricting.iter().flat_map(|it| lookup_keys(it)).collect();
        let holders = reader.holders(wanted, ImportScope::All).await?;

        let mut chains = BTreeMap::new();
        let mut measures = BTreeMap::<RecordId, Measure>::new();
        let mut causes = BTreeMap::<RecordId, Cause>::new();
        for item in restricting {
            for alert in holders.of(lookup_keys(item)) {
                if alert.source() != Some(self.name()) || alert.kind == AlertKind::Note {
                    continue;
                }

                let id = alert.id;
                let chain = match chains.remove(&id) {
                    Some(chain) => chain,
                    None => self.chain_of(alert).await?,
                };
                let measure = self.measure(item, &chain, items);
                if measure >= Some(Measure::Ask) {
                    let cause = causes.entry(id).or_default();
                    *cause = Cause::of(item).max(*cause);
                }
                chains.insert(id, chain);
                if let Some(measure) = measure.max(measures.get(&id).copied()) {
                    measures.insert(id, measure);
                }
            }
        }

        let mut aftermath = Aftermath::default();
        let mut erased_now = BTreeSet::new();
        for (id, chain) in chains {
            match measures.get(&id) {
                None => {}
                Some(&Measure::Raise(label)) => drop(aftermath.raises.insert(id, label)),
                Some(Measure::Erase)
                    if self.can_succeed(&chain, items).await?
                        && self.erase(&chain, &mut erased_now).await? =>
                {
                    if !was_moved(chain.original()) {
                        let item = item_of(chain.original()).unwrap_or_default().to_owned();
                        let predecessor = Predecessor {
                            alert: chain.current().clone(),
                            history: chain.history,
                            is_erased: true,
                        };
                        aftermath.erased.insert(item, predecessor);
                    }
                }
                Some(Measure::Ask | Measure::Erase) => {
                    let cause = causes.remove(&id).unwrap_or_default();
                    self.ask_desk(&chain.versions, cause).await?;
                }
            }
        }

        Ok(aftermath)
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
    ///
    /// A copy whose original is gone has no known source, so this leaves it to the desk.
    async fn restricting<'i>(
        &self,
        items: &'i [Imported],
    ) -> Result<Vec<&'i Imported>, ServiceError> {
        let is_labelled = |item: &&Imported| item.level > Some(Tlp::Clear);
        let labelled = items.iter().filter(is_labelled);
        let ids = labelled.map(|item| item.external_id.clone()).collect();
        let reader = self.sources.catalog.fully_cleared_reader();
        let member = self.sources.context.member;
        let generations = reader.generations(member, ids, None).await?;

        let mut restricting = Vec::new();
        for item in items.iter().filter(|item| !item.external_id.is_empty()) {
            let mut is_stricter = false;
            if let Some(found) = generations.get(&item.external_id) {
                let mut labels = found.stored.iter().map(|it| it.summary.tlp);
                is_stricter = labels.any(|label| Some(label) < item.level);

                for (orphan, _) in &found.orphans {
                    if item.level > Some(orphan.tlp.max(Tlp::Green)) {
                        self.ask_desk(std::slice::from_ref(orphan), Cause::of(item))
                            .await?;
                    }
                }
            }

            // These can concern an alert that has another external ID.
            let is_refused = is_too_strict(item) || item.level > Some(self.config.tlp);
            let has_values = item.restricted.fingerprints().next().is_some();
            if is_stricter || is_refused || has_values || is_restricted_indicator(item) {
                restricting.push(item);
            }
        }

        Ok(restricting)
    }

    async fn chain_of(&self, original: Arc<AlertView>) -> Result<Chain, ServiceError> {
        let reader = self.sources.catalog.fully_cleared_reader();
        let mut chain = Chain {
            versions: vec![original.clone()],
            history: ImportHistory::default(),
        };

        chain
            .versions
            .extend(reader.unchecked_copies(original).await?);
        chain.history = reader.import_history(chain.current().clone()).await?;
        Ok(chain)
    }

    /// Decides what `item`, which is one of the items of `document`, requires of `chain`.
    fn measure(&self, item: &Imported, chain: &Chain, document: &[Imported]) -> Option<Measure> {
        let original = chain.original();
        let is_warning = item.external_id.starts_with("cap:");
        let is_its_alert = is_warning || item_of(original) == Some(&item.external_id);

        // The source has released what this older version restricts.
        let date = item.source_modified;
        if is_its_alert && date.is_some() && chain.dates().any(|known| known > date) {
            return None;
        }

        // A message restricts only itself, so one that follows a warning leaves the earlier text as it was.
        if is_warning {
            let is_in_force = !chain.current().status.is_terminal();
            let is_stricter = original.tlp < item.level.unwrap_or(Tlp::AmberStrict);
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
        if is_its_alert && let Some(level) = item.level.filter(|level| *level > original.tlp) {
            measure = Some(if level <= Tlp::Green || self.permits(chain, level) {
                Measure::Raise(level)
            } else {
                let is_newer = date.is_none() || chain.dates().all(|known| known < date);
                erasure(is_newer && is_known(level))
            });
        }

        // After a partition, the alert can have both this version and an earlier one with the value.
        let has_earlier = date.is_none() || chain.dates().any(|known| known < date);
        let holds_indicator = !is_its_alert
            && is_restricted_indicator(item)
            && item.level > Some(original.tlp)
            && original
                .indicators
                .iter()
                .any(|it| it.iid == item.external_id);
        if holds_indicator || chain.discloses(&with_known_level(&item.restricted)) {
            let has_known_level = !holds_indicator || item.level.is_some_and(is_known);
            let is_newer = has_earlier || !is_its_alert;
            let is_clear = has_known_level && is_newer && is_replaced_by(original, document);
            return measure.max(Some(erasure(is_clear)));
        }

        // A distribution or an unknown marking does not say who may keep the content.
        let is_kept_back = is_its_alert
            && is_too_strict(item)
            && item.level <= Some(Tlp::Green)
            && original.tlp < Tlp::AmberStrict;
        if is_kept_back || chain.discloses(&item.restricted) {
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

        // A copy that was released under a lower label would not rise with its original.
        let can_rise = |alert: &Arc<AlertView>| {
            let readers = alert.audience.as_ref().map(|it| it.members());
            alert.tlp >= chain.original().tlp
                && readers.is_some_and(|readers| readers.iter().all(is_permitted))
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

        !self.config.review && !is_urgent && !is_partial && !identity::is_list(item)
    }

    /// Returns whether a successor could take the place of `chain`, if `document` has content for one.
    async fn can_succeed(
        &self,
        chain: &Chain,
        document: &[Imported],
    ) -> Result<bool, ServiceError> {
        let current = chain.current();
        let item = item_of(chain.original()).unwrap_or_default();
        let mut versions = document.iter().filter(|it| it.external_id == item);
        let is_accepted =
            versions.any(|it| draft_of(it).is_some_and(|draft| draft.tlp <= self.config.tlp));
        if current.status.is_terminal() || !(is_accepted || identity::is_loose(item)) {
            return Ok(true);
        }

        // A successor has the readers of its source, and of our reports only those about one indicator.
        let own = current.responses.get(&self.sources.context.member);
        let is_reported =
            own.is_some_and(|it| it.false_positives().any(|report| report.of.is_none()));
        if current.id != chain.original().id || is_reported {
            return Ok(false);
        }

        // A person's erasure of an earlier alert bars the item.
        let reader = self.sources.catalog.fully_cleared_reader();
        Ok(reader
            .erased_items([item.to_owned()].into())
            .await?
            .is_empty())
    }

    /// Erases all versions of `chain` and tells the desk. Returns `false` if that would exceed a bound.
    ///
    /// `erased_now` has the items of this document that have been counted, because an item can have several chains.
    async fn erase(
        &self,
        chain: &Chain,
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

        let current = chain.current();
        let has_ended = current.status.is_terminal() && !was_absent(current) && !was_moved(current);
        let status = if has_ended {
            AlertStatus::Cancelled
        } else {
            AlertStatus::Superseded
        };

        // The original goes last, because the next poll finds the copies through it.
        let caller = self.cleared_caller();
        let records = &self.sources.records;
        for version in chain.versions.iter().rev() {
            match records.erase_restricted(&caller, version.id, status).await {
                Err(error) if error.kind == ServiceErrorKind::Conflict => return Ok(false),
                Err(error) if error.kind == ServiceErrorKind::NotFound => {}
                result => result?,
            }
        }

        if erased_now.insert(item.to_owned()) {
            let notice = Notice {
                cause: format!("erased {}", original.id),
                alert: None,
                tlp: original.tlp,
                is_urgent: false,
                text: format!(
                    "Source {} has restricted content of alert {}, so that alert was erased with its responses. \
                     Copies that others have already read cannot be recalled.",
                    self.name(),
                    original.id
                ),
                tags: vec![source_tag, item_tag],
            };
            records.notify_desk(&caller, notice).await?;
        }
        Ok(true)
    }

    /// Offers the desk the erasure of `versions`, of which the first is the original.
    async fn ask_desk(
        &self,
        versions: &[Arc<AlertView>],
        cause: Cause,
    ) -> Result<(), ServiceError> {
        let alert = &versions[0];
        let id = alert.id;

        // With `--all-versions`, the command would also erase a successor that has the right label. The original goes
        // last, because the notice goes with it.
        let command =
            |it: &Arc<AlertView>| format!("`vatra erase {} --only-this --reason TEXT`", it.id);
        let commands = Vec::from_iter(versions.iter().rev().map(command)).join(" and ");
        let notice = Notice {
            cause: format!("restricted {id} {}", cause.key()),
            alert: Some(id),
            tlp: alert.tlp,
            is_urgent: true,
            text: format!(
                "Source {} has restricted content of alert {id}, which can still be read. To erase it, run {commands}. \
                 Unless the item has another active alert, it is then not imported again, so publish what is still allowed.",
                self.name()
            ),
            tags: Vec::new(),
        };

        let records = &self.sources.records;
        records.notify_desk(&self.cleared_caller(), notice).await
    }

    /// Returns the identity of the source, cleared for every label. A restriction also reaches an alert above `--tlp`.
    fn cleared_caller(&self) -> Caller {
        Caller::of_source(self.name(), Tlp::Red)
    }
}

/// Returns the keys that find the alerts of `item`, and the other alerts that hold its restricted STIX indicators.
fn lookup_keys(item: &Imported) -> Vec<u64> {
    let mut keys = vec![fingerprint(&item.external_id)];
    keys.extend(item.restricted.fingerprints());
    keys
}

fn draft_of(item: &Imported) -> Option<&AlertDraft> {
    match &item.result {
        Ok(ImportedItem::Alert(draft)) => Some(draft),
        _ => None,
    }
}

/// Returns whether the source has certainly stated `level`. The importers read an unknown colour as TLP:AMBER+STRICT.
fn is_known(level: Tlp) -> bool {
    level != Tlp::AmberStrict
}

fn with_known_level(values: &RestrictedValues) -> RestrictedValues {
    let mut levels = values.with_level().encode();
    levels.retain(|_, level| is_known(*level));
    RestrictedValues::decode(&levels)
}

fn is_too_strict(item: &Imported) -> bool {
    let problem = item.result.as_ref().err();
    problem.is_some_and(|problem| problem.cause == ProblemCause::TooStrict)
}

fn is_restricted_indicator(item: &Imported) -> bool {
    identity::is_stix_indicator(&item.external_id) && item.level > Some(Tlp::Green)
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

/// Returns every text that imports have written to `field`.
fn texts<'h>(history: &'h ImportHistory, field: &'h str) -> impl Iterator<Item = &'h str> {
    history
        .imported(field)
        .filter_map(|(_, value)| match value {
            Value::Text(text) => Some(text.as_str()),
            _ => None,
        })
}

/// Returns every element that imports have added to `set`.
fn elements<T: Element>(history: &ImportHistory, set: &str) -> Vec<T> {
    let elements = texts(history, set).filter_map(read_element);
    elements.map(|(element, _)| element).collect()
}
