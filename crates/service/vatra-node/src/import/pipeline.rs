//! The import pipeline: plans the items of a document, writes them, and reports each outcome (docs/design/imports.md).
//!
//! Unrelated items form a wave, which needs one lookup and shares its commits.

mod audiences;
mod references;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use vatra_api_types::{
    ImportItem, ImportReport, ImportRequest, ItemCatalogue, ItemContent, NoticeKind, ServiceError,
    WriteResult,
};
use vatra_core::local::LocalError;
use vatra_formats::identity::{self, fingerprint};
use vatra_formats::import::alertmanager;
use vatra_formats::import::cap::Lineage;
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_runtime::audit::is_restricted;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::service_error;
use vatra_schema::foreign::alert_id;
use vatra_schema::keyword::{Keyword, KeywordCondition};
use vatra_schema::view::AlertView;

use self::audiences::AudiencesByNames;
use super::alarm_watch::AlarmWatch;
use super::chains::Link;
use super::erasures::ErasedWarnings;
use super::plan::{
    Doubt, INDICATOR_RESTRICTED, Plan, Planner, Predecessor, RESTRICTED, Step, has_lapsed,
    related_items, was_absent, was_moved,
};
use super::report::ItemName;
use super::versions::Generations;
use crate::context::Context;
use crate::read::{Catalog, ImportScope, RecordReader};
use crate::records::{ItemAudiences, Keep, Records};

/// Maximum number of items in a wave.
const WAVE_ITEMS_MAX: usize = 5000;

const CANCEL_REMEDY: &str = "review the alert, and withdraw it with `vatra alert cancel`; copies that others have already read cannot be recalled";
const ERASE_REMEDY: &str =
    "a cancelled alert and its history remain readable until you run `vatra erase --all-versions`";

/// The import pipeline of a node.
pub struct Imports {
    pub(super) context: Arc<Context>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) records: Arc<Records>,
    pub(crate) alarm_watch: Arc<AlarmWatch>,
    /// Held while the core merges an alert with many indicators.
    large_merge: Mutex<()>,
}

/// Where items come from. The default is a file or a TAXII client.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Provenance {
    /// The name of the polled source.
    pub(super) source: Option<String>,
    /// The mark of the listed document that contains the items.
    pub(super) document: Option<String>,
    /// Whether the items may change the alerts of other sources.
    pub(super) takes_over: bool,
}

/// What is done with the items that would change something.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Publish,
    /// They are collected in [`Import::for_review`].
    Review,
}

/// One run of the pipeline.
pub(super) struct Import<'a> {
    imports: &'a Imports,
    pub(super) caller: &'a Caller,
    /// Finds the alerts that the items relate to.
    pub(super) reader: RecordReader,
    pub(super) provenance: Provenance,
    pub(super) mode: Mode,
    /// The audiences that existing items keep.
    pub(super) keep: Keep,
    /// Whether the importer is the polled source itself, and not a person who releases its submission.
    pub(super) is_poll: bool,
    pub(super) report: ImportReport,
    pub(super) for_review: Vec<ImportItem>,
    /// In a review, the revocations that change no alert. They may concern a draft that is still waiting.
    pub(super) unmatched: Vec<ImportItem>,
    pub(super) doubts: Vec<Doubt>,
}

/// What the report needs to know about an item whose plan is executed.
struct ExecutedItem {
    name: ItemName,
    is_withdrawal: bool,
    /// The number of steps that concern its alerts. The rest write private notes.
    counted_steps: usize,
    /// See [`Plan::unreached`].
    unreached: Vec<MemberCode>,
}

/// The result of the writes of one plan.
pub(super) type Written = Result<Vec<WriteResult>, ServiceError>;

impl Imports {
    pub(crate) fn new(
        context: Arc<Context>,
        catalog: Arc<Catalog>,
        records: Arc<Records>,
    ) -> Imports {
        Imports {
            alarm_watch: Arc::new(AlarmWatch::load(context.clone())),
            large_merge: Mutex::default(),
            context,
            catalog,
            records,
        }
    }

    /// Imports items that a client has read from a file, in order. Returns when they are on disk.
    ///
    /// A refused item is named in the report. Fails only if the node cannot read or write; some items may then have been
    /// imported, and repeating the request is safe.
    pub async fn import_file(
        &self,
        caller: &Caller,
        request: ImportRequest,
    ) -> Result<ImportReport, ServiceError> {
        let provenance = Provenance {
            takes_over: request.take_over,
            ..Provenance::default()
        };

        // The report must not reveal an alert that the client cannot read.
        let mut import = Import {
            reader: self.catalog.reader(caller),
            ..self.begin(caller, provenance, Mode::Publish)
        };
        import.run(request.items).await?;
        Ok(import.report)
    }

    pub(super) fn begin<'a>(
        &'a self,
        caller: &'a Caller,
        provenance: Provenance,
        mode: Mode,
    ) -> Import<'a> {
        Import {
            imports: self,
            caller,
            reader: self.catalog.fully_cleared_reader(),
            provenance,
            mode,
            keep: Keep::SameNames,
            is_poll: false,
            report: ImportReport::default(),
            for_review: Vec::new(),
            unmatched: Vec::new(),
            doubts: Vec::new(),
        }
    }
}

impl Import<'_> {
    /// Imports `items` in order, except for [chains](super::chains) of warnings. Fails if the cause of a refusal is the node and not the item.
    pub(super) async fn run(&mut self, mut items: Vec<ImportItem>) -> Result<(), ServiceError> {
        self.report_disclosures(&mut items).await?;

        for item in &mut items {
            if let ItemContent::Alert(draft) = &mut item.content {
                draft.external_id = Some(item.external_id.clone());
            }
        }

        let links = Vec::from_iter(items.iter().map(Link::of_item));
        let order = self.order_of(&links).await?;
        let mut items = Vec::from_iter(items.into_iter().map(Some));

        let mut wave: Vec<ImportItem> = Vec::new();
        let mut wave_items = BTreeSet::new();
        for item in order.into_iter().filter_map(|index| items[index].take()) {
            if let ItemContent::Catalogue(ItemCatalogue { released, listed }) = item.content {
                self.report_delisted(item.external_id, released, listed)
                    .await?;
                continue;
            }

            // Messages without a common reference can still belong to one warning.
            let related = related_items(&item);
            if item.external_id.starts_with("cap:")
                || wave.len() == WAVE_ITEMS_MAX
                || !wave_items.is_disjoint(&related)
            {
                self.run_wave(std::mem::take(&mut wave)).await?;
                wave_items.clear();
            }

            wave.push(item);
            wave_items.extend(related);
        }

        self.run_wave(wave).await
    }

    /// Plans each of `items`, which must not depend on each other. Changes nothing.
    pub(super) async fn plan(
        &self,
        mut items: Vec<ImportItem>,
    ) -> Result<Vec<Result<Plan, ServiceError>>, ServiceError> {
        let mut generations = self.generations(&items).await?;

        let mut prepared = Vec::new();
        let mut wanted = BTreeSet::new();
        let mut alarms = BTreeSet::new();
        let mut by_names = AudiencesByNames::new();
        for item in &mut items {
            if self.provenance.source.is_some()
                && !is_warning(item)
                && let ItemContent::Alert(draft) = &mut item.content
                && let Some(known) = generations.get(&item.external_id)
            {
                known.adapt(draft);

                // A reviewer chooses the readers anew.
                if self.moves_alerts() {
                    known.narrow(draft);
                }
            }

            let audiences = self.prepare(item, &mut by_names);
            let mut related = related_items(item);
            if is_alarm(item) {
                alarms.insert(item.external_id.clone());
                related.clear();
            } else if !audiences.as_ref().is_ok_and(|audiences| {
                related.len() > 1 || self.needs_lookup(item, audiences, &generations)
            }) {
                related.clear();
            } else if let ItemContent::Alert(draft) = &item.content
                && let Some(message) = Lineage::of_draft(draft)
            {
                self.follow_links(&mut related).await?;
                self.follow_orphans(&message, &mut related, &mut generations)
                    .await?;
            }

            wanted.extend(related.iter().cloned());
            prepared.push((audiences, related));
        }

        let scope = if items.iter().all(is_warning) {
            ImportScope::Warnings
        } else {
            ImportScope::All
        };
        let fingerprints = wanted.iter().map(|id| fingerprint(id)).collect();
        let mut holders = self.reader.current_holders(fingerprints, scope).await?;
        let mut origins = std::mem::take(&mut holders.origins);
        let orphans = self.reader.orphans_holding(&wanted, &origins).await?;
        for (orphan, audience) in generations.values().flat_map(|it| &it.orphans) {
            origins.insert(orphan.id, audience.clone());
        }

        let erased = self.reader.erased_items(wanted).await?;
        let now = wall();
        let alarms = self.reader.alarms(alarms, now).await?;

        let mut reports = BTreeMap::new();
        if self.provenance.source.is_some() && !items.iter().all(is_warning) {
            reports = self.reader.reports_in_force().await?;
        }

        let member = self.imports.context.member;
        let trust = self.imports.context.trust();
        let unmarked = BTreeSet::new();
        let mut plans = Vec::new();
        for (mut item, (audiences, related)) in items.into_iter().zip(prepared) {
            let mut audiences = match audiences {
                Ok(audiences) => audiences,
                Err(error) => {
                    plans.push(Err(error));
                    continue;
                }
            };

            let mut holders = holders.of(related.iter().map(|id| fingerprint(id)));
            let known = related.iter().filter_map(|id| generations.get(id));
            holders.extend(known.flat_map(|it| &it.orphans).map(|(it, _)| it.clone()));
            holders.retain(|alert| !was_moved(alert));

            let mut erased_warnings = ErasedWarnings::default();
            if is_warning(&item) {
                let known = related
                    .iter()
                    .filter_map(|id| generations.get_key_value(id));
                let known = known.collect();
                erased_warnings =
                    ErasedWarnings::find(&self.reader, member, &item, known, &mut holders).await?;
            }

            let mut own_holders = None;
            if let ItemContent::Alert(draft) = &mut item.content {
                if erased_warnings.is_outdated(draft.source_modified, &holders) {
                    plans.push(Ok(Plan::default()));
                    continue;
                }

                if self.provenance.source.is_some()
                    && let Some(succession) = erased_warnings.succession(draft, &holders, &origins)
                {
                    self.succeed_warning(draft, &succession.edits, succession.has_copy);
                    own_holders = Some(succession.holders);
                    match self.prepare(&mut item, &mut by_names) {
                        Ok(narrowed) => audiences = narrowed,
                        Err(error) => {
                            plans.push(Err(error));
                            continue;
                        }
                    }
                }
            }

            // An erased warning can return after messages that have only the others of its bulletin.
            let mut notes = Vec::new();
            if self.provenance.source.is_some()
                && let ItemContent::Alert(draft) = &item.content
            {
                notes = erased_warnings.notes_for(member, draft);
            }

            let own_holders = own_holders.as_ref().unwrap_or(&holders);
            let audience = self
                .select_audience(&mut item, &audiences, own_holders, &origins)
                .await?;
            if let Some(status) = self
                .ended_among_more(&item, &audiences, audience.as_ref())
                .await?
            {
                plans.push(Err(service_error(LocalError::Tombstoned(status))));
                continue;
            }

            let predecessors = self
                .predecessors(&item, audience.as_ref(), &holders, &origins)
                .await?;
            let is_polled = self.provenance.source.is_some() && !related.is_empty();
            let planner = Planner {
                member,
                epoch: trust.charter().current(),
                provenance: &self.provenance,
                clearance: self.caller.clearance(),
                now,
                horizon: self.retention_horizon(),
                alarms: &alarms,
                audience,
                audiences: &audiences,
                holders,
                origins: &origins,
                orphans: orphans.of(related.iter().map(|id| fingerprint(id))),
                generations: generations.get(&item.external_id).filter(|_| is_polled),
                reports: &reports,
                predecessors,
                moves_alerts: self.moves_alerts(),
                erased: if erased_warnings.has_ended {
                    &related
                } else if erased_warnings.outranks_marks {
                    &unmarked
                } else {
                    &erased
                },
            };

            let mut plan = planner.plan(&item.external_id, item.content);
            if let Ok(plan) = &mut plan
                && !plan.steps.is_empty()
            {
                plan.holds.append(&mut notes);
            }
            plans.push(plan);
        }
        Ok(plans)
    }

    /// Returns the generations of `items`, and of the warnings that they reference.
    async fn generations(
        &self,
        items: &[ImportItem],
    ) -> Result<BTreeMap<String, Generations>, ServiceError> {
        let source = self.provenance.source.clone();
        let mut ids = BTreeSet::new();
        for item in items.iter().filter(|item| !is_alarm(item)) {
            if is_warning(item) {
                ids.extend(related_items(item));
            } else if source.is_some() || !matches!(item.content, ItemContent::Alert(_)) {
                ids.insert(item.external_id.clone());
            }
        }

        let member = self.imports.context.member;
        self.reader.generations(member, ids, source).await
    }

    /// Returns the start of the charter's retention period, if it sets one.
    pub(super) fn retention_horizon(&self) -> Option<WallMs> {
        let trust = self.imports.context.trust();
        let retention = trust.charter().current().retention.as_ref()?;
        let period_ms = u64::from(retention.seconds) * 1_000;
        Some(WallMs(wall().0.saturating_sub(period_ms)))
    }

    fn moves_alerts(&self) -> bool {
        self.is_poll && self.mode == Mode::Publish
    }

    /// Returns the alerts of this source that the alert of `item` for `audience` would replace.
    async fn predecessors(
        &self,
        item: &ImportItem,
        audience: Option<&Audience>,
        holders: &[Arc<AlertView>],
        origins: &BTreeMap<RecordId, Option<Audience>>,
    ) -> Result<Vec<Predecessor>, ServiceError> {
        let mut predecessors = Vec::new();
        if !self.moves_alerts() || is_warning(item) {
            return Ok(predecessors);
        }

        let own = Vec::from_iter(holders.iter().filter(|alert| {
            identity::item_of(alert) == Some(&item.external_id)
                && alert.source() == self.provenance.source.as_deref()
                && self.caller.is_cleared_for(alert.tlp)
        }));

        // A person has chosen the readers of a copy, so it is never replaced.
        let mut replaced = own.clone();
        replaced.retain(|alert| !alert.status.is_terminal() && !origins.contains_key(&alert.id));
        if matches!(replaced[..], [only] if only.audience.as_ref() == audience) {
            return Ok(predecessors);
        }
        if replaced.is_empty() && matches!(item.content, ItemContent::Alert(_)) {
            let last = own.into_iter().max_by_key(|&alert| &alert.external_id);
            replaced.extend(last.filter(|alert| was_absent(alert)));
        }

        for alert in replaced {
            predecessors.push(Predecessor {
                alert: alert.clone(),
                history: self.reader.import_history(alert.clone()).await?,
            });
        }
        Ok(predecessors)
    }

    /// Plans an item that may still lack the audience that its label requires.
    pub(super) async fn preview(&self, mut item: ImportItem) -> Result<Plan, ServiceError> {
        if let ItemContent::Alert(draft) = &mut item.content
            && is_restricted(draft.tlp)
        {
            draft
                .audience
                .get_or_insert_with(|| vec!["@all".to_owned()]);
        }

        // The reviewer's own permissions are checked on release.
        let caller = Caller::unrestricted(self.caller.name());
        let import = self
            .imports
            .begin(&caller, self.provenance.clone(), Mode::Review);
        import.plan(vec![item]).await?.remove(0)
    }

    /// Reports that a person must decide about an alert.
    pub(super) fn add_doubt(&mut self, location: &str, doubt: Doubt) {
        let Doubt { alert, reason } = &doubt;
        let name = ItemName {
            location: location.to_owned(),
            external_id: identity::item_of(alert).unwrap_or_default().to_owned(),
        };
        let label = alert.tlp.as_str().to_uppercase();
        let problem = format!(
            "{}, but an earlier version is still active as TLP:{label}: {}",
            reason.to_lowercase(),
            alert.id
        );
        let mut remedy = match self.provenance.source {
            Some(_) => "decide in the inbox".to_owned(),
            None => CANCEL_REMEDY.to_owned(),
        };
        if [RESTRICTED, INDICATOR_RESTRICTED].contains(reason) {
            remedy = format!("{remedy}; {ERASE_REMEDY}");
        }

        self.report
            .problems
            .push(name.notice(NoticeKind::Undecided, problem, Some(&remedy)));
        self.doubts.push(doubt);
    }

    async fn run_wave(&mut self, items: Vec<ImportItem>) -> Result<(), ServiceError> {
        let mut names = Vec::new();
        for item in &items {
            let name = ItemName {
                location: item.location.clone(),
                external_id: item.external_id.clone(),
            };
            let is_counted = matches!(item.content, ItemContent::Restricted(_));
            let for_review = (self.mode == Mode::Review).then(|| item.clone());
            names.push((name, is_counted, for_review));
        }

        // An item that must be sent again does not hold back the others.
        let mut result = Ok(());
        let mut executed = Vec::new();
        let mut steps = Vec::new();
        for ((name, is_counted, mut for_review), plan) in
            names.into_iter().zip(self.plan(items).await?)
        {
            let mut plan = match plan {
                Ok(plan) => plan,
                Err(error) => {
                    result = result.and(name.report_refusal(error, &mut self.report));
                    continue;
                }
            };

            // A repeat needs no review, but it must not exempt the item's other steps from theirs.
            if (plan.steps.is_empty() || for_review.is_none())
                && let Some(draft) = plan.repeat
            {
                plan.steps.push(Step::Publish(draft));
                for_review = None;
            }

            let counted_steps = plan.steps.len();
            for hold in plan.holds {
                plan.steps.push(Step::Publish(Box::new(hold)));
            }

            if let Some(link) = plan.link {
                // If this fails, the report still names the message, and only its successors go unrecognised.
                self.execute(vec![vec![Step::Publish(link)]]).await;
            }
            if let Some(error) = plan.refusal {
                name.report_refusal(error, &mut self.report)?;
                if plan.steps.is_empty() {
                    continue;
                }
            }

            for doubt in plan.doubts {
                self.add_doubt(&name.location, doubt);
            }
            if let Some(omission) = plan.omission {
                self.report.counts.incomplete += 1;
                self.report
                    .problems
                    .push(name.notice(NoticeKind::Incomplete, omission, None));
            }

            if plan.steps.is_empty() {
                self.report.counts.unchanged += u64::from(!is_counted);
                self.unmatched.extend(for_review.filter(|item| {
                    plan.is_withdrawal && identity::is_stix_indicator(&item.external_id)
                }));
            } else if let Some(item) = for_review {
                self.report.counts.submitted += 1;
                if plan.revocations.is_empty() {
                    self.for_review.push(item);
                }
                self.for_review.append(&mut plan.revocations);
            } else {
                executed.push(ExecutedItem {
                    name,
                    is_withdrawal: plan.is_withdrawal,
                    counted_steps,
                    unreached: plan.unreached,
                });
                steps.push(plan.steps);
            }
        }

        let results = self.execute(steps).await;
        for (item, written) in executed.into_iter().zip(results) {
            match written {
                Ok(written) => {
                    self.count(&written[..item.counted_steps], item.is_withdrawal);
                    item.name.report_kept(&written, &mut self.report);
                    if written.iter().any(|it| it.changed) {
                        item.name
                            .report_unreached(&item.unreached, &mut self.report);
                    }
                }
                Err(error) => {
                    result = result.and(item.name.report_refusal(error, &mut self.report));
                }
            }
        }

        result
    }

    fn count(&mut self, written: &[WriteResult], is_withdrawal: bool) {
        let counts = &mut self.report.counts;
        if !written.iter().any(|it| it.changed) {
            counts.unchanged += 1;
        } else if is_withdrawal && written.iter().any(|it| it.changed && !it.created) {
            counts.withdrawn += 1;
        } else if written.iter().any(|it| it.created) {
            counts.new += 1;
        } else {
            counts.updated += 1;
        }
    }

    /// Returns whether the plan for an item without relatives can be anything else than to publish it.
    fn needs_lookup(
        &self,
        item: &ImportItem,
        audiences: &ItemAudiences,
        generations: &BTreeMap<String, Generations>,
    ) -> bool {
        let horizon = self.retention_horizon();
        let is_plain = matches!(&item.content, ItemContent::Alert(draft) if !has_lapsed(draft, horizon))
            && !is_warning(item)
            && !identity::is_loose(&item.external_id);
        if !is_plain || self.mode == Mode::Review {
            return true;
        }

        let known = generations.get(&item.external_id);
        known.is_some_and(|it| !it.is_plain(audiences.requested.as_ref()))
    }

    /// Names the active alerts that a catalogue no longer lists. A file may be an extract, so none is cancelled.
    async fn report_delisted(
        &mut self,
        prefix: String,
        released: Option<WallMs>,
        listed: Vec<String>,
    ) -> Result<(), ServiceError> {
        let conditions = vec![
            KeywordCondition::Prefix(Keyword::ExternalId(prefix.clone())),
            KeywordCondition::None(listed.iter().cloned().map(Keyword::ExternalId).collect()),
        ];

        let listed = BTreeSet::from_iter(listed);
        let delisted_item = move |alert: &AlertView| {
            let item = identity::item_of(alert)?;
            let is_delisted = item.starts_with(&prefix)
                && !listed.contains(item)
                && alert.source_modified() <= released;
            is_delisted.then(|| item.to_owned())
        };

        for external_id in BTreeSet::from_iter(
            self.reader
                .scan_imported(ImportScope::All, conditions, delisted_item)
                .await?,
        ) {
            let name = ItemName {
                location: "file".to_owned(),
                external_id,
            };
            self.report.problems.push(name.notice(
                NoticeKind::Undecided,
                "no longer in the catalogue but still active",
                Some(CANCEL_REMEDY),
            ));
        }

        Ok(())
    }
}

/// Returns whether `alert` is a readdressed copy that has been given the external ID of its original.
fn is_copy(alert: &AlertView) -> bool {
    let external_id = alert.external_id.as_deref().unwrap_or_default();
    let (writers, audience) = (alert.writers.clone(), alert.audience.clone());
    alert.id != alert_id(alert.owner, external_id, writers, audience)
}

fn is_alarm(item: &ImportItem) -> bool {
    matches!(item.content, ItemContent::Alert(_))
        && item.external_id.starts_with(alertmanager::PREFIX)
}

fn is_warning(item: &ImportItem) -> bool {
    ImportScope::of(&item.external_id) == ImportScope::Warnings
}
