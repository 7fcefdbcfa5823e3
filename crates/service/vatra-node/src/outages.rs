//! The record of outages and late alerts, and the site's report from it.
//!
//! Each health check becomes a sample (`sample.rs`), which the recorder (`recorder.rs`) turns into the lines of the
//! record (`record.rs`). `deliveries.rs` adds the times of urgent alerts, and `files.rs` saves the lines. For a report,
//! the node asks its siblings for their excerpts and merges them (`report.rs`). The record, the recorder and the merge do
//! no I/O and read no clock.
//!
//! Nothing here is on the path of an alert: the tasks poll, and a failing disk delays only the saving.

mod deliveries;
mod files;
mod periods;
mod record;
mod recorder;
mod report;
mod sample;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use vatra_api_types::limits::OUTAGE_ROWS_MAX;
use vatra_api_types::{
    Finding, LateAlert, MemberStatus, OutageReport, Reachability, ServiceError, ServiceErrorKind,
    Status,
};
use vatra_protocol::WallMs;
use vatra_replica::Now;
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::read_store;
use vatra_runtime::threads::site::outage_exchange::OutageExchange;
use vatra_schema::enums::Tlp;

use self::deliveries::DeliveryWatch;
use self::files::{Durability, Files};
use self::record::{Delivery, Excerpt};
use self::recorder::Recorder;
use self::report::{Query, SiteHistory};
use self::sample::Sample;
use crate::context::Context;
use crate::mesh::MeshView;
use crate::read::{Catalog, Disclosed, VisibleRecords};

/// Length of the period of a report that names no start, in milliseconds.
const DEFAULT_PERIOD_MS: u64 = 24 * 3_600_000;
/// Interval at which the files are written, which determines how exactly a crash is dated.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of saves of which one is synchronised. The store shares the disk, and only a power failure loses the others.
const SAVES_PER_SYNC: u64 = 5;
/// Interval between attempts after a failure. Each of them writes the whole record.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum time for which a shutdown waits for the last save.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// This node's record of outages and late alerts.
pub struct Outages {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    mesh: MeshView,
    exchange: Arc<OutageExchange>,
    recorder: Mutex<Recorder>,
    /// Locked during a save, so that lines reach the file in order.
    files: Mutex<Files>,
    save_error: Mutex<Option<String>>,
}

impl Outages {
    /// Reads the record from the node directory.
    pub(crate) fn new(
        context: Arc<Context>,
        catalog: Arc<Catalog>,
        mesh: MeshView,
        exchange: Arc<OutageExchange>,
    ) -> Outages {
        let (files, recorder) = Files::open(&context.config().dir);
        Outages {
            context,
            catalog,
            mesh,
            exchange,
            recorder: Mutex::new(recorder),
            files: Mutex::new(files),
            save_error: Mutex::default(),
        }
    }

    /// Returns what the nodes of this site have observed from `since`, by default a day earlier, to `until`, by default
    /// now. Waits for the siblings for at most two seconds.
    ///
    /// # Errors
    /// Fails with `Invalid` if the period is empty, and with `Unavailable` if the store cannot be read.
    pub async fn report(
        self: &Arc<Self>,
        caller: &Caller,
        since: Option<WallMs>,
        until: Option<WallMs>,
    ) -> Result<OutageReport, ServiceError> {
        let query = self.query(since, until)?;

        // An alert that was late at this node may have reached a sibling in time, before the period.
        let outages = self.clone();
        let (query, earliest) = read_store(move || {
            let own = outages.excerpt(query.since, query.until);
            let earliest = query.earliest_publication([&own]);
            Ok((query.clone(), earliest))
        })
        .await?;
        let responses = self.exchange.ask(earliest, query.until).await;

        let outages = self.clone();
        let (query, history, silent_nodes, unsaved_nodes) = read_store(move || {
            let trust = outages.context.trust();
            let mut excerpts = BTreeMap::new();
            let mut silent_nodes = Vec::new();
            for (key, bytes) in &responses {
                let name = trust.node(key).map_or(key.short(), |it| it.node.clone());
                match bytes.as_deref().map(serde_json::from_slice::<Excerpt>) {
                    Some(Ok(excerpt)) => drop(excerpts.insert(name, excerpt)),
                    Some(Err(_)) | None => silent_nodes.push(name),
                }
            }

            // The same holds for an alert that was late at a sibling.
            let earliest = earliest.min(query.earliest_publication(excerpts.values()));
            let own = outages.excerpt(earliest, query.until);
            excerpts.insert(outages.context.name.clone(), own);

            let history = SiteHistory::merge(&query, &excerpts);
            excerpts.retain(|_, excerpt| excerpt.is_unsaved);
            let unsaved_nodes = Vec::from_iter(excerpts.into_keys());
            Ok((query.clone(), history, silent_nodes, unsaved_nodes))
        })
        .await?;

        let late = history.late;
        let read = move |records: &VisibleRecords<'_>| visible_alerts(records, &late, query.now);
        let mut late_alerts = self
            .catalog
            .reader(caller)
            .read("readOutages", read)
            .await?;

        // The time up to which alerts have been discarded is that of an alert, which the caller may not be cleared for.
        let mut complete_since = history.complete_since;
        if caller.may_read_every_record() {
            complete_since = complete_since.max(history.alerts_complete_since);
        }

        let mut outages = history.outages;
        let truncated = keep_newest(&mut outages) | keep_newest(&mut late_alerts);
        let labels = late_alerts.iter().map(|alert| alert.tlp);
        Ok(OutageReport {
            tlp: labels.fold(Tlp::Green, Tlp::max),
            member: self.context.member,
            site: query.site,
            since: query.since,
            until: query.until,
            complete_since,
            silent_nodes,
            unsaved_nodes,
            availability: history.availability,
            outages,
            late_alerts,
            truncated,
        })
    }

    /// Records the result of a health check that has just succeeded.
    pub(crate) fn observe(&self, status: &Status, findings: &[Finding]) {
        let siblings = self.exchange.sibling_count();
        let mut recorder = self.recorder.lock();

        let record = recorder.record();
        let sample = Sample::of(
            &self.context,
            record,
            self.now(),
            siblings,
            status,
            findings,
        );
        recorder.observe(&sample);
    }

    /// Returns the reason why the record is not being saved, once a retry has failed too.
    pub(crate) fn save_error(&self) -> Option<String> {
        self.save_error.lock().clone()
    }

    /// Sets `unreachable_since` of the unreachable `members`.
    pub(crate) fn with_unreachable_since(
        &self,
        mut members: Vec<MemberStatus>,
    ) -> Vec<MemberStatus> {
        let now = self.now().wall;
        let recorder = self.recorder.lock();

        for status in &mut members {
            if status.reachability == Reachability::Unreachable {
                // A time in the future is from before the clock was set back.
                let recorded = recorder.record().unreachable_since(status.member);
                status.unreachable_since = recorded.filter(|at| *at <= now).or(status.since);
            }
        }
        members
    }

    /// Times urgent alerts, saves the record and answers the siblings. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            DeliveryWatch::new(&self).run(),
            self.keep_saved(),
            self.answer_siblings()
        );
    }

    /// Records the shutdown. If that fails, the next start reports a crash.
    pub(crate) async fn save_at_shutdown(self: &Arc<Self>) {
        self.recorder.lock().stop(self.now());
        let _ = timeout(SHUTDOWN_TIMEOUT, self.save(Durability::Synced)).await;
    }

    /// Returns the monotonic time, and the wall-clock time that the node believes.
    fn now(&self) -> Now {
        let now = self.context.clock.now();
        let wall = self.context.judged_clock().verdict().trusted_time(now);
        Now { wall, ..now }
    }

    fn query(&self, since: Option<WallMs>, until: Option<WallMs>) -> Result<Query, ServiceError> {
        let now = self.now().wall;
        let until = until.map_or(now, |until| until.min(now));
        let since = since.unwrap_or(WallMs(until.0.saturating_sub(DEFAULT_PERIOD_MS)));
        if since >= until {
            let detail = format!("since must be before the end of the period, which is {until}");
            let error = ServiceError::new(ServiceErrorKind::Invalid, detail);
            return Err(error
                .with_field("since")
                .with_remedy("give an earlier time"));
        }

        let trust = self.context.trust();
        let members = trust.charter().current().members.iter().map(|it| it.code);
        Ok(Query {
            since,
            until,
            now,
            site: self.context.config().site.clone(),
            members: members.filter(|it| *it != self.context.member).collect(),
        })
    }

    fn excerpt(&self, since: WallMs, until: WallMs) -> Excerpt {
        let mut excerpt = self.recorder.lock().excerpt(since, until, self.now());
        excerpt.is_unsaved = self.save_error.lock().is_some();
        excerpt
    }

    async fn answer_siblings(self: &Arc<Self>) {
        while let Some(request) = self.exchange.next_request().await {
            let outages = self.clone();
            let encode = move || serde_json::to_vec(&outages.excerpt(request.since, request.until));
            if let Ok(Ok(response)) = spawn_blocking(encode).await {
                self.exchange.respond(&request, &response).await;
            }
        }
    }

    async fn keep_saved(self: &Arc<Self>) {
        let mut has_failed = false;
        for count in 1..=u64::MAX {
            let durability = match count % SAVES_PER_SYNC {
                0 => Durability::Synced,
                _ => Durability::Cached,
            };

            let result = self.save(durability).await;
            if let Err(error) = &result
                && !has_failed
            {
                tracing::warn!(%error, "failed to save the record of outages; retrying");
            }

            let lasting = result.as_ref().err().filter(|_| has_failed);
            *self.save_error.lock() = lasting.map(ToString::to_string);

            has_failed = result.is_err();
            sleep(if has_failed {
                RETRY_INTERVAL
            } else {
                SAVE_INTERVAL
            })
            .await;
        }
    }

    async fn save(self: &Arc<Self>, durability: Durability) -> anyhow::Result<()> {
        let outages = self.clone();
        let save = move || outages.files.lock().save(&outages.recorder, durability);
        Ok(spawn_blocking(save).await??)
    }
}

/// Describes those of the `late` deliveries whose alert the caller sees now, whatever its label was at the time.
fn visible_alerts(
    records: &VisibleRecords<'_>,
    late: &[Delivery],
    now: WallMs,
) -> anyhow::Result<Disclosed<Vec<LateAlert>>> {
    let mut alerts = Vec::new();
    let mut labels = BTreeMap::new();

    // One more than the maximum shows that the list is truncated.
    for delivery in late.iter().rev() {
        if alerts.len() > OUTAGE_ROWS_MAX {
            break;
        }
        let Some(row) = records.row(delivery.id) else {
            continue;
        };
        let Some(item) = records.list_item(&row)? else {
            continue;
        };

        labels.insert(delivery.id, item.summary.tlp);
        alerts.push(LateAlert {
            id: delivery.id,
            code: delivery.id.code(),
            tlp: item.summary.tlp,
            severity: item.summary.severity,
            direction: delivery.direction,
            member: delivery.member,
            published_at: delivery.published_at,
            delivered_at: delivery.delivered_at,
            delay_ms: delivery.delay_ms(now),
            doubtful: delivery.is_doubtful,
        });
    }

    alerts.reverse();
    Ok(Disclosed {
        value: alerts,
        records: labels.into_iter().collect(),
    })
}

/// Removes the first `rows` beyond the maximum of a report, and returns whether there were any.
fn keep_newest<T>(rows: &mut Vec<T>) -> bool {
    let excess = rows.len().saturating_sub(OUTAGE_ROWS_MAX);
    rows.drain(..excess);
    excess > 0
}
