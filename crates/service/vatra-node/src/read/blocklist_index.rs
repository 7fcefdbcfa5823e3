//! The in-memory index from which blocklists are served (docs/design/outputs.md).
//!
//! It is built on first use and updated on demand. An update compares a fingerprint of each segment's rows with the
//! listing, and reads only the alerts that have changed. Old alerts have their own segments, which are built only for a
//! request that needs them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use url::{Host, Url};
use vatra_config::ProxySetting;
use vatra_config::warninglists::Warninglists;
use vatra_formats::export::blocklist::{
    Exemption, Format, Policy, Readership, Segment, SegmentBuilder, Selection, ValueSet, WriteTimes,
};
use vatra_formats::origin::federation_id;
use vatra_projection::listing::ListRow;
use vatra_projection::views::Views;
use vatra_protocol::{Position, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::list_version::{LatestRevision, list_version};
use vatra_runtime::threads::driver::UnscopedRecords;
use vatra_schema::RecordKind;
use vatra_schema::observable::{Observable, ValueType};
use vatra_schema::view::{ItemTag, Recency, View};
use vatra_store::Snapshot;
use vatra_transport::DialAddress;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::false_positives::FalsePositiveIndex;
use super::resolved_hosts::{ResolvedHosts, system_lookup};
use super::visibility::Realm;
use super::visible_records::VisibleRecords;
use super::write_times::write_times;
use crate::context::Context;
use crate::sink_trust::SinkSummary;

/// Time for which the request for a file updates the index. The update continues after the request has timed out.
pub(super) const FILE_WAIT: Duration = Duration::from_secs(120);
/// Time for which a person waits for the index.
pub(super) const INTERACTIVE_WAIT: Duration = Duration::from_millis(200);
/// A step back of the clock after which all decisions are made again, in milliseconds.
const CLOCK_STEP_MS: u64 = 60_000;

/// The two groups into which the alerts are divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Age {
    /// Every alert that may list an address, a network, a name or a URL.
    Current,
    /// The others. They matter only to decisions about hashes, and to the reasons why their own values are excluded.
    Old,
}

pub(crate) struct BlocklistIndex {
    context: Arc<Context>,
    unscoped: Arc<UnscopedRecords>,
    warninglists: Mutex<Warninglists>,
    pub(super) false_positives: Mutex<FalsePositiveIndex>,
    hosts: Arc<ResolvedHosts>,
    state: Mutex<State>,
    is_updating_in_background: AtomicBool,
}

#[derive(Default)]
struct State {
    policy: Arc<Policy>,
    segments: BTreeMap<u64, Arc<Segment>>,
    fingerprints: BTreeMap<u64, u64>,
    false_positives: Arc<[Exemption]>,
    resolved_addresses: Vec<Exemption>,
    /// The number of changes of the listing that the segments reflect, and the age up to which they do.
    listing_changes: Option<(u64, Age)>,
    /// The [`Policy::horizon`] by which the alerts were divided.
    horizon: Option<WallMs>,
    updated_at: WallMs,
    /// Increases whenever a segment, an exemption or the policy changes.
    generation: u64,
    /// The selections of this generation, by their readers and the age that they reach.
    selections: BTreeMap<(Readership, Age), Arc<Selection>>,
}

/// What a new segment has got of an alert.
enum Outcome {
    /// The earlier decisions still hold.
    Kept,
    Decided,
    Missing,
}

/// Determines the age of an alert from the summaries in the listing.
struct Ages {
    horizon: Option<WallMs>,
    /// The combined recency of the parts of each alert that has any.
    parts: BTreeMap<ItemTag, Recency>,
}

impl BlocklistIndex {
    pub(super) fn new(context: Arc<Context>, unscoped: Arc<UnscopedRecords>) -> BlocklistIndex {
        let warninglists = Warninglists::load(&context.config().dir);
        for warning in &warninglists.warnings {
            tracing::warn!(warning, "failed to load a warninglist");
        }

        BlocklistIndex {
            false_positives: Mutex::new(FalsePositiveIndex::new(context.member)),
            hosts: Arc::new(ResolvedHosts::load(&context.config().dir)),
            context,
            unscoped,
            warninglists: Mutex::new(warninglists),
            state: Mutex::default(),
            is_updating_in_background: AtomicBool::new(false),
        }
    }

    /// Reads the operator's warninglists again, and returns whether they have changed. Blocks on the disk.
    pub(crate) fn reload_warninglists(&self) -> bool {
        let loaded = Warninglists::load(&self.context.config().dir);

        let mut current = self.warninglists.lock();
        let has_changed = loaded.lists != current.lists;
        current.warnings = loaded.warnings;
        if has_changed {
            current.lists = loaded.lists;
        }
        has_changed
    }

    /// Returns a warning for each warninglist that was rejected.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.warninglists.lock().warnings.clone()
    }

    /// Returns the current rules. An address that a node merely advertises is not exempt, because nobody has approved it.
    pub(super) fn policy(&self) -> Policy {
        let config = self.context.config();
        let trust = self.context.trust();

        let members = trust.charter().current().members.iter();
        let in_charter = members
            .flat_map(|member| &member.addresses)
            .filter_map(|text| text.parse::<DialAddress>().ok());
        let of_peers = config.peers.iter().filter_map(|peer| peer.address.clone());
        let mut hosts = Vec::from_iter(in_charter.chain(of_peers).map(|address| address.host()));

        hosts.extend([config.mesh.listen.ip(), config.api.listen.ip()].map(|ip| ip.to_string()));
        if let Some(fallback) = &config.mesh.fallback {
            hosts.extend(fallback.reverse_proxies.iter().map(ToString::to_string));
            if let ProxySetting::Configured(proxy) = &fallback.proxy {
                hosts.push(proxy.address().host());
            }
        }

        Policy {
            settings: config.blocklists.clone(),
            federation: federation_id(&hex::encode(trust.charter().founding_hash())),
            member: Some(self.context.member),
            nodes: hosts
                .iter()
                .filter_map(|host| Observable::detect(host))
                .collect(),
            services: self.service_hosts(),
            warninglists: self.warninglists.lock().lists.clone(),
        }
    }

    /// Resolves the names that the policy exempts, unless that was done recently.
    pub(super) async fn resolve_hosts(&self) {
        self.hosts.refresh(&self.policy(), system_lookup).await;
    }

    /// Returns the hosts of the site's sinks and sources, of their proxies, and of the identity provider.
    fn service_hosts(&self) -> ValueSet {
        let mut urls = Vec::new();
        self.context.site().read(|state| {
            // The sinks of a stolen token are paused, and their hosts may be the very ones to block.
            let running = state
                .subscriptions
                .values()
                .filter(|it| it.paused.is_none());
            for summary in running.filter_map(SinkSummary::of) {
                urls.push(summary.receiver);
                urls.extend(summary.proxy);
            }
        });

        let config = self.context.config();
        urls.extend(config.api.oidc.as_ref().map(|oidc| oidc.issuer.clone()));

        // These apply to every sink and source that has no proxy of its own.
        for variable in ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"] {
            urls.extend(std::env::var(variable));
        }

        urls.iter().filter_map(|url| host_of(url)).collect()
    }

    /// Returns the part of the index that `records` may see, for a person who is waiting.
    ///
    /// Returns `None` if the index is far behind. It is then updated in the background, for the next request.
    pub(super) fn select_promptly(
        self: &Arc<Self>,
        records: &VisibleRecords<'_>,
        oldest: Age,
    ) -> anyhow::Result<Option<Arc<Selection>>> {
        let selected = self.select(records, Realm::Operations, oldest, INTERACTIVE_WAIT)?;
        if selected.is_none() && !self.is_updating_in_background.swap(true, Ordering::AcqRel) {
            tokio::spawn(self.clone().update_in_background(oldest));
        }

        Ok(selected.map(|(_, selection)| selection))
    }

    /// Updates the index in short steps, so that neither a request nor a shutdown waits for all of it.
    async fn update_in_background(self: Arc<Self>, oldest: Age) {
        let started = Instant::now();
        while started.elapsed() < FILE_WAIT {
            let index = self.clone();
            let step = tokio::task::spawn_blocking(move || {
                let node = Caller::unrestricted("node");
                let records = VisibleRecords::new(&index.unscoped, &node);
                index.select(&records, Realm::Operations, oldest, INTERACTIVE_WAIT)
            });

            // The next request meets the same error, and reports it.
            let is_incomplete = matches!(step.await, Ok(Ok(None)));
            if !is_incomplete {
                break;
            }
        }

        self.is_updating_in_background
            .store(false, Ordering::Release);
    }

    /// Updates the index, and returns its generation and the part of it that `records` may see, up to the age `oldest`.
    ///
    /// Returns `None` if that takes longer than about `wait`. The next call continues the update.
    pub(super) fn select(
        &self,
        records: &VisibleRecords<'_>,
        realm: Realm,
        oldest: Age,
        wait: Duration,
    ) -> anyhow::Result<Option<(u64, Arc<Selection>)>> {
        let readership = Readership {
            clearance: records.scope.clearance(),
            is_exercise: realm.is_exercise(),
            omits_sealed: records.scope.is_constituent(),
        };
        self.select_at(readership, oldest, wait)
    }

    /// Like [`BlocklistIndex::select`], for any caller of a `readership`.
    pub(super) fn select_at(
        &self,
        readership: Readership,
        oldest: Age,
        wait: Duration,
    ) -> anyhow::Result<Option<(u64, Arc<Selection>)>> {
        let deadline = Instant::now() + wait;
        let Some(mut state) = self.state.try_lock_until(deadline) else {
            return Ok(None);
        };

        let node = Caller::unrestricted("node");
        let records = VisibleRecords::new(&self.unscoped, &node);
        if !state.update(&records, self.policy(), oldest, deadline)? {
            return Ok(None);
        }

        let Some(mut false_positives) = self.false_positives.try_lock_until(deadline) else {
            return Ok(None);
        };
        false_positives.refresh(&records)?;
        state.set_exemptions(false_positives.exemptions(), self.hosts.exemptions());
        drop(false_positives);

        let selection = state.selection(readership, oldest);
        Ok(Some((state.generation, selection)))
    }
}

impl State {
    fn set_exemptions(&mut self, false_positives: Arc<[Exemption]>, addresses: Vec<Exemption>) {
        if self.false_positives != false_positives || self.resolved_addresses != addresses {
            self.generation += 1;
            self.selections.clear();
        }

        self.false_positives = false_positives;
        self.resolved_addresses = addresses;
    }

    fn selection(&mut self, readership: Readership, oldest: Age) -> Arc<Selection> {
        let key = (readership, oldest);
        let selection = self.selections.entry(key).or_insert_with(|| {
            let mut segments = self.segments.clone();
            segments.retain(|number, _| Age::of_segment(*number) <= oldest);

            let policy = self.policy.clone();
            let exemptions = self.resolved_addresses.iter().chain(&*self.false_positives);
            Arc::new(Selection::new(policy, &segments, exemptions, readership))
        });
        selection.clone()
    }

    /// Brings the segments up to the age `oldest` up to date. Returns `false` if some are still outdated at `deadline`.
    fn update(
        &mut self,
        records: &VisibleRecords<'_>,
        policy: Policy,
        oldest: Age,
        deadline: Instant,
    ) -> anyhow::Result<bool> {
        let now = records.expiry_time;
        if *self.policy != policy || now.plus(CLOCK_STEP_MS) < self.updated_at {
            *self = State {
                policy: Arc::new(policy),
                generation: self.generation + 1,
                ..State::default()
            };
        }
        self.updated_at = now;

        let horizon = self.policy.horizon(now);
        if self.horizon != horizon {
            self.horizon = horizon;
            self.listing_changes = None;
        }

        let is_needed = |number: &u64| Age::of_segment(*number) <= oldest;
        for (number, segment) in &self.segments {
            if is_needed(number) && segment.expires() <= now {
                self.fingerprints.remove(number);
                self.listing_changes = None;
            }
        }

        let changes = records.listing_changes.load(Ordering::Acquire);
        if self
            .listing_changes
            .is_some_and(|(known, age)| known == changes && age >= oldest)
        {
            return Ok(true);
        }

        let ages = Ages::new(records, horizon);
        let mut outdated = BTreeMap::from_iter(self.segments.keys().map(|number| (*number, 0)));
        records.scan(|row| {
            if is_indexed(row) {
                *outdated.entry(segment_of(row, ages.of(row))).or_default() ^= version_of(row);
            }
        });
        outdated.retain(|number, fingerprint| {
            is_needed(number) && self.fingerprints.get(number) != Some(fingerprint)
        });

        for (done, number) in outdated.into_keys().enumerate() {
            if done > 0 && deadline <= Instant::now() {
                return Ok(false);
            }

            let rows = self.rows_of(records, number, &ages);
            self.rebuild(records, number, &rows, now)?;
        }

        self.listing_changes = Some((changes, oldest));
        Ok(true)
    }

    /// Returns the rows of the alerts that belong in the segment `number`.
    fn rows_of(
        &self,
        records: &VisibleRecords<'_>,
        number: u64,
        ages: &Ages,
    ) -> Vec<(ListRow, LatestRevision)> {
        let age = Age::of_segment(number);
        let before = Position((number / 2 * Segment::ALERTS_MAX).saturating_sub(1));

        let listing = records.lock_listing();
        let in_range = listing
            .all_after(before)
            .take_while(|row| segment_of(row, age) == number);
        let indexed = in_range.filter(|row| is_indexed(row));
        let mut rows = Vec::from_iter(indexed.map(|row| (*row, LatestRevision::of(&listing, row))));
        drop(listing);

        match age {
            Age::Current => rows.retain(|(row, _)| ages.of(row) == Age::Current),
            // Take the rest, so that an alert whose age changes during the update is not missing from both segments.
            Age::Old => {
                let current = self.segments.get(&(number - 1));
                let taken = BTreeSet::from_iter(current.iter().flat_map(|it| it.alerts()));
                rows.retain(|(row, _)| !taken.contains(&row.record));
            }
        }
        rows
    }

    fn rebuild(
        &mut self,
        records: &VisibleRecords<'_>,
        number: u64,
        rows: &[(ListRow, LatestRevision)],
        now: WallMs,
    ) -> anyhow::Result<()> {
        let previous = self.segments.get(&number).cloned().unwrap_or_default();
        let mut builder = previous.successor(&self.policy, now);
        let mut fingerprint = 0;
        let mut is_changed = rows.len() != previous.alerts().count();
        for (row, revision) in rows {
            let version = version_of(row);
            if !builder.keep(row.record, version) {
                let outcome = decide(
                    &mut builder,
                    records.views,
                    &*records.snapshot()?,
                    row,
                    *revision,
                );
                is_changed |= !matches!(outcome, Ok(Outcome::Kept));
                match outcome {
                    Ok(Outcome::Kept | Outcome::Decided) => {}
                    Err(error) if error.is_io() => return Err(error.into()),
                    // The node's status reports corruption. The fingerprint now differs, so the next update tries again.
                    _ => continue,
                }
            }
            fingerprint ^= version;
        }

        // A new generation would have every selection and file made again.
        if !is_changed && !rows.is_empty() {
            self.fingerprints.insert(number, fingerprint);
            return Ok(());
        }

        if rows.is_empty() {
            self.segments.remove(&number);
            self.fingerprints.remove(&number);
        } else {
            self.segments.insert(number, Arc::new(builder.finish()));
            self.fingerprints.insert(number, fingerprint);
        }
        self.generation += 1;
        self.selections.clear();
        Ok(())
    }
}

impl Age {
    /// Returns the greatest age of the alerts that a file is made from.
    pub(super) fn needed_by(format: Format) -> Age {
        if format.has_old_values() {
            Age::Old
        } else {
            Age::Current
        }
    }

    fn of_segment(number: u64) -> Age {
        if number.is_multiple_of(2) {
            Age::Current
        } else {
            Age::Old
        }
    }
}

impl Ages {
    fn new(records: &VisibleRecords<'_>, horizon: Option<WallMs>) -> Ages {
        let mut parts = BTreeMap::<ItemTag, Recency>::new();
        records.unchecked_scan(|row| {
            if row.summary.record_kind == RecordKind::Part
                && let Some(tag) = row.summary.item
            {
                let known = parts.entry(tag).or_default();
                *known = known.merge(row.summary.contents.recency);
            }
        });

        Ages { horizon, parts }
    }

    fn of(&self, row: &ListRow) -> Age {
        let own = row.summary.contents.recency;
        let parts = self.parts.get(&ItemTag::of_parts(row.record));
        let recency = own.with_parts(parts.copied().unwrap_or_default());
        match self.horizon {
            Some(horizon) if recency.is_before(horizon) => Age::Old,
            _ => Age::Current,
        }
    }
}

/// Adds the decisions about the alert of `row` to `builder`. Reads its parts only if those can have changed.
fn decide(
    builder: &mut SegmentBuilder<'_>,
    views: &Views,
    snapshot: &Snapshot,
    row: &ListRow,
    revision: LatestRevision,
) -> vatra_projection::Result<Outcome> {
    let Some(View::Alert(mut alert)) = views.shown_view(snapshot, row.record)? else {
        return Ok(Outcome::Missing);
    };

    let mut version = version_of(row);
    if let Some(list) = list_version(snapshot, &alert, revision)? {
        if builder.keep(row.record, list) {
            return Ok(Outcome::Kept);
        }

        version = list;
        let parts = views.part_views(snapshot, &alert)?;
        alert.inline_parts(parts);
    }

    let written = if row.latest == row.created {
        WriteTimes::new()
    } else {
        write_times(views, snapshot, &alert)?
    };
    builder.add(&alert, version, &written);
    Ok(Outcome::Decided)
}

fn host_of(url: &str) -> Option<Observable> {
    let url = Url::parse(url).ok()?;

    // `Url` converts a name to ASCII only for the schemes of the web, which those of syslog and e-mail are not.
    match Host::parse(url.host_str()?).ok()? {
        Host::Domain(name) => ValueType::Domain.parse(&name),
        Host::Ipv4(address) => ValueType::Ip.parse(&address.to_string()),
        Host::Ipv6(address) => ValueType::Ip.parse(&address.to_string()),
    }
}

/// Returns the number of the segment that has the alert of `row` while it has `age`. Each range of positions has a
/// current segment, followed by an old one.
pub(super) fn segment_of(row: &ListRow, age: Age) -> u64 {
    row.created.0 / Segment::ALERTS_MAX * 2 + age as u64
}

/// Returns whether the alert of `row` can have a value to list.
///
/// A record that the list of alerts omits has none, because nobody could find the reason for its effect.
pub(super) fn is_indexed(row: &ListRow) -> bool {
    let summary = &row.summary;
    let has_values =
        summary.contents.has_indicators && !summary.status.is_terminal() && !summary.is_expired;
    summary.record_kind == RecordKind::Alert && !row.is_hidden && !summary.is_note() && has_values
}

fn version_of(row: &ListRow) -> u64 {
    xxh3_64_with_seed(&row.latest.0.to_le_bytes(), row.added.0)
}
