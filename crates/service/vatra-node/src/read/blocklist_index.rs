//! The in-memory index from which blocklists are served (ADR 0104).
//!
//! It is built on first use and updated on demand. An update compares a fingerprint of each segment's rows with the
//! listing, and reads only the alerts that have changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use url::{Host, Url};
use vatra_config::ProxySetting;
use vatra_config::warninglists::Warninglists;
use vatra_formats::export::blocklist::{Policy, Segment, Selection, ValueSet};
use vatra_projection::listing::ListRow;
use vatra_protocol::{Position, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::threads::driver::UnscopedRecords;
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::observable::{Observable, ValueType};
use vatra_schema::view::View;
use vatra_transport::DialAddress;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::visibility::Realm;
use super::visible_records::VisibleRecords;
use crate::context::Context;
use crate::sink_trust::Settings;

/// Time for which the request for a file updates the index. The update continues after the request has timed out.
pub(super) const FILE_WAIT: Duration = Duration::from_secs(120);
/// Time for which a person waits for the index.
pub(super) const INTERACTIVE_WAIT: Duration = Duration::from_millis(200);
/// A step back of the clock after which all decisions are made again, in milliseconds.
const CLOCK_STEP_MS: u64 = 60_000;

pub(crate) struct BlocklistIndex {
    context: Arc<Context>,
    unscoped: Arc<UnscopedRecords>,
    warninglists: Mutex<Warninglists>,
    state: Mutex<State>,
    is_updating_in_background: AtomicBool,
}

#[derive(Default)]
struct State {
    policy: Arc<Policy>,
    segments: BTreeMap<u64, Arc<Segment>>,
    fingerprints: BTreeMap<u64, u64>,
    /// The number of changes of the listing that the segments reflect.
    listing_changes: Option<u64>,
    updated_at: WallMs,
    /// Increases whenever a segment or the policy changes.
    generation: u64,
    /// The selections of this generation, by clearance and whether they are for exercises.
    selections: BTreeMap<(Tlp, bool), Arc<Selection>>,
}

impl BlocklistIndex {
    pub(super) fn new(context: Arc<Context>, unscoped: Arc<UnscopedRecords>) -> BlocklistIndex {
        let warninglists = Warninglists::load(&context.config().dir);
        for warning in &warninglists.warnings {
            tracing::warn!(warning, "failed to load a warninglist");
        }

        BlocklistIndex {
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
            member: Some(self.context.member),
            nodes: hosts
                .iter()
                .filter_map(|host| Observable::detect(host))
                .collect(),
            services: self.service_hosts(),
            warninglists: self.warninglists.lock().lists.clone(),
        }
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
            for summary in running.filter_map(|it| Settings::of(it).sink) {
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
    ) -> anyhow::Result<Option<Arc<Selection>>> {
        let selected = self.select(records, Realm::Operations, INTERACTIVE_WAIT)?;
        if selected.is_none() && !self.is_updating_in_background.swap(true, Ordering::AcqRel) {
            tokio::spawn(self.clone().update_in_background());
        }

        Ok(selected.map(|(_, selection)| selection))
    }

    /// Updates the index in short steps, so that neither a request nor a shutdown waits for all of it.
    async fn update_in_background(self: Arc<Self>) {
        let started = Instant::now();
        while started.elapsed() < FILE_WAIT {
            let index = self.clone();
            let step = tokio::task::spawn_blocking(move || {
                let node = Caller::unrestricted("node");
                let records = VisibleRecords::new(&index.unscoped, &node);
                index.select(&records, Realm::Operations, INTERACTIVE_WAIT)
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

    /// Updates the index, and returns its generation and the part of it that `records` may see.
    ///
    /// Returns `None` if that takes longer than about `wait`. The next call continues the update.
    pub(super) fn select(
        &self,
        records: &VisibleRecords<'_>,
        realm: Realm,
        wait: Duration,
    ) -> anyhow::Result<Option<(u64, Arc<Selection>)>> {
        self.select_at(records.scope.clearance(), realm, wait)
    }

    /// Like [`BlocklistIndex::select`], for any caller that has `clearance`.
    pub(super) fn select_at(
        &self,
        clearance: Tlp,
        realm: Realm,
        wait: Duration,
    ) -> anyhow::Result<Option<(u64, Arc<Selection>)>> {
        let deadline = Instant::now() + wait;
        let Some(mut state) = self.state.try_lock_until(deadline) else {
            return Ok(None);
        };

        let node = Caller::unrestricted("node");
        if !state.update(
            &VisibleRecords::new(&self.unscoped, &node),
            self.policy(),
            deadline,
        )? {
            return Ok(None);
        }

        let State {
            policy,
            segments,
            selections,
            generation,
            ..
        } = &mut *state;
        let selection = selections
            .entry((clearance, realm.is_exercise()))
            .or_insert_with(|| {
                Arc::new(Selection::new(
                    policy.clone(),
                    segments,
                    clearance,
                    realm.is_exercise(),
                ))
            });
        Ok(Some((*generation, selection.clone())))
    }
}

impl State {
    /// Brings the segments up to date. Returns `false` if some are still outdated at `deadline`.
    fn update(
        &mut self,
        records: &VisibleRecords<'_>,
        policy: Policy,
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

        for (number, segment) in &self.segments {
            if segment.expires() <= now {
                self.fingerprints.remove(number);
                self.listing_changes = None;
            }
        }
        let changes = Some(records.listing_changes.load(Ordering::Acquire));
        if self.listing_changes == changes {
            return Ok(true);
        }

        let mut current = BTreeMap::from_iter(self.segments.keys().map(|number| (*number, 0)));
        records.scan(|row| {
            if is_indexed(row) {
                *current.entry(segment_of(row)).or_default() ^= version_of(row);
            }
        });
        current.retain(|number, fingerprint| self.fingerprints.get(number) != Some(fingerprint));

        for (done, number) in current.into_keys().enumerate() {
            if done > 0 && deadline <= Instant::now() {
                return Ok(false);
            }
            self.rebuild(records, number, now)?;
        }

        self.listing_changes = changes;
        Ok(true)
    }

    fn rebuild(
        &mut self,
        records: &VisibleRecords<'_>,
        number: u64,
        now: WallMs,
    ) -> anyhow::Result<()> {
        let before = Position((number * Segment::ALERTS_MAX).saturating_sub(1));
        let listing = records.lock_listing();
        let rows = listing
            .all_after(before)
            .take_while(|row| segment_of(row) == number);
        let rows = Vec::from_iter(rows.filter(|row| is_indexed(row)).copied());
        drop(listing);

        let previous = self.segments.get(&number).cloned().unwrap_or_default();
        let mut builder = previous.successor(&self.policy, now);
        let mut fingerprint = 0;
        for row in &rows {
            let version = version_of(row);
            if !builder.keep(row.record, version) {
                match records.views.whole_view(&*records.snapshot()?, row.record) {
                    Ok(Some(View::Alert(alert))) => builder.add(&alert, version),
                    Err(error) if error.is_io() => return Err(error.into()),
                    // The node's status reports corruption. The fingerprint now differs, so the next update tries again.
                    _ => continue,
                }
            }
            fingerprint ^= version;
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

fn host_of(url: &str) -> Option<Observable> {
    let url = Url::parse(url).ok()?;

    // `Url` converts a name to ASCII only for the schemes of the web, which those of syslog and e-mail are not.
    match Host::parse(url.host_str()?).ok()? {
        Host::Domain(name) => ValueType::Domain.parse(&name),
        Host::Ipv4(address) => ValueType::Ip.parse(&address.to_string()),
        Host::Ipv6(address) => ValueType::Ip.parse(&address.to_string()),
    }
}

/// Returns the number of the segment that has the alert of `row`.
pub(super) fn segment_of(row: &ListRow) -> u64 {
    row.created.0 / Segment::ALERTS_MAX
}

/// Returns whether the alert of `row` can have a value to list, or a false-positive report, which outlasts its end.
///
/// A record that the list of alerts omits has neither, because nobody could find the reason for its effect.
fn is_indexed(row: &ListRow) -> bool {
    let summary = &row.summary;
    let has_values =
        summary.contents.has_indicators && !summary.status.is_terminal() && !summary.is_expired;
    summary.record_kind == RecordKind::Alert
        && !row.is_hidden
        && !summary.is_note()
        && (has_values || summary.contents.has_responses)
}

fn version_of(row: &ListRow) -> u64 {
    xxh3_64_with_seed(&row.latest.0.to_le_bytes(), row.added.0)
}
