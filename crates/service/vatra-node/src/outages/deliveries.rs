//! Times urgent alerts: when those of other members have arrived, and when each member has confirmed ours.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use vatra_api_types::{AlertDirection, Finding, FindingCode, ServiceError};
use vatra_projection::listing::ListRow;
use vatra_protocol::{MemberCode, Position, RecordId, WallMs};
use vatra_runtime::clock::wall;

use super::Outages;
use super::record::{Delivery, State};
use crate::read::{Publication, VisibleRecords};

/// Interval at which the node looks for new alerts, and for the confirmations of reachable members.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which it looks for those of unreachable members, which a bundle can bring.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Time before the end of the previous process from which it may not have examined its alerts, in milliseconds.
const UNEXAMINED_MS: u64 = 5_000;

pub(super) struct DeliveryWatch<'a> {
    outages: &'a Outages,
    /// The stream position up to which new alerts have been examined.
    cursor: Position,
    /// Whether the store was recovering at the last poll.
    was_recovering: bool,
    /// Our alerts that await a confirmation. An alert that is no longer stored has `None`.
    publications: BTreeMap<RecordId, Option<Publication>>,
    /// The members from which a confirmation is awaited.
    awaited: BTreeSet<MemberCode>,
    slow_poll_at: Instant,
}

/// An urgent alert that this node has just stored.
struct Arrival {
    row: ListRow,
    publication: Publication,
    received_at: WallMs,
}

impl DeliveryWatch<'_> {
    pub(super) fn new(outages: &Outages) -> DeliveryWatch<'_> {
        let started = outages.context.started.wall;
        let previous_end = outages.recorder.lock().previous_end();
        let since = previous_end.map_or(started, |end| end.min(started));
        let since = WallMs(since.0.saturating_sub(UNEXAMINED_MS));

        DeliveryWatch {
            outages,
            cursor: outages.catalog.unchecked_cursor_before(since),
            was_recovering: outages.context.is_recovering(),
            publications: BTreeMap::new(),
            awaited: BTreeSet::new(),
            slow_poll_at: Instant::now(),
        }
    }

    /// Never returns.
    pub(super) async fn run(mut self) {
        loop {
            sleep(POLL_INTERVAL).await;

            // The health check reports a store or a core that fails, and the next poll repeats the work.
            let _ = self.record_arrivals().await;
            let _ = self.record_confirmations().await;
        }
    }

    async fn record_arrivals(&mut self) -> Result<(), ServiceError> {
        let Outages {
            context, catalog, ..
        } = self.outages;
        let is_recovering = context.is_recovering();
        let mut cursor = self.cursor;
        let rows = catalog.unchecked_urgent_rows(&mut cursor);

        if !rows.is_empty() {
            let reader = catalog.fully_cleared_reader();
            let read = move |records: &VisibleRecords<'_>| Ok(arrivals(records, &rows));

            for arrival in reader.read_unaudited(read).await? {
                // A store that is being refilled receives the old alerts a second time.
                let is_old = arrival.publication.at < context.started.wall;
                let is_refilled = is_old && (is_recovering || self.was_recovering);
                if is_refilled {
                    continue;
                }

                if arrival.row.summary.owner == context.member {
                    self.await_confirmations(arrival);
                } else {
                    self.record_incoming(&arrival);
                }
            }
        }

        self.cursor = cursor;
        self.was_recovering = is_recovering;
        Ok(())
    }

    fn record_incoming(&self, arrival: &Arrival) {
        let member = arrival.row.summary.owner;

        // The store dates an arrival by the wall clock, even while that is suspect.
        let error_ms = wall().0.cast_signed() - self.outages.now().wall.0.cast_signed();
        let delivered_at = WallMs(arrival.received_at.0.saturating_sub_signed(error_ms));

        let findings = self.outages.context.health().findings();
        self.outages.recorder.lock().add_delivery(Delivery {
            id: arrival.row.record,
            direction: AlertDirection::Incoming,
            member,
            published_at: arrival.publication.at,
            delivered_at: Some(delivered_at),
            is_doubtful: findings.iter().any(|it| doubts_clock(it, Some(member))),
        });
    }

    fn await_confirmations(&mut self, arrival: Arrival) {
        let context = &self.outages.context;
        let Arrival {
            row, publication, ..
        } = arrival;
        let key = publication.entry.key;
        let key = key.and_then(|id| context.origins().keys.get(id));
        let is_reader = |member| {
            key.as_ref()
                .is_none_or(|key| key.readers().audience().contains(member))
        };

        let trust = context.trust();
        let mut recorder = self.outages.recorder.lock();
        for member in trust.charter().current().members.iter().map(|it| it.code) {
            if member == context.member || !is_reader(member) {
                continue;
            }

            self.awaited.insert(member);
            recorder.add_delivery(Delivery {
                id: row.record,
                direction: AlertDirection::Outgoing,
                member,
                published_at: publication.at,
                delivered_at: None,
                is_doubtful: false,
            });
        }

        self.publications.insert(row.record, Some(publication));
    }

    async fn record_confirmations(&mut self) -> Result<(), ServiceError> {
        let unconfirmed = {
            let recorder = self.outages.recorder.lock();
            let record = recorder.record();
            let is_reachable = |member: &MemberCode| *record.state_of(Some(*member)) == State::Up;
            if !self.awaited.iter().any(is_reachable) && Instant::now() < self.slow_poll_at {
                return Ok(());
            }

            Vec::from_iter(record.deliveries().filter(|it| it.delivered_at.is_none()))
        };

        self.load_publications(&unconfirmed).await?;
        self.slow_poll_at = Instant::now() + SLOW_POLL_INTERVAL;
        if unconfirmed.is_empty() {
            self.awaited.clear();
            return Ok(());
        }

        let frontiers = self.outages.mesh.member_frontiers().await?;
        let now = self.outages.now().wall;
        let findings = self.outages.context.health().findings();
        let is_doubtful = findings.iter().any(|it| doubts_clock(it, None));

        self.awaited.clear();
        for delivery in unconfirmed {
            let Some(Some(publication)) = self.publications.get(&delivery.id) else {
                continue;
            };

            if frontiers.has_entry(delivery.member, &publication.entry) {
                self.outages.recorder.lock().add_delivery(Delivery {
                    delivered_at: Some(now),
                    is_doubtful,
                    ..delivery
                });
            } else {
                self.awaited.insert(delivery.member);
            }
        }

        Ok(())
    }

    /// Keeps the publications of exactly the `unconfirmed` alerts. After a start, they are read from the store.
    async fn load_publications(&mut self, unconfirmed: &[Delivery]) -> Result<(), ServiceError> {
        let mut ids = BTreeSet::from_iter(unconfirmed.iter().map(|it| it.id));
        self.publications.retain(|id, _| ids.remove(id));
        if ids.is_empty() {
            return Ok(());
        }

        let reader = self.outages.catalog.fully_cleared_reader();
        let read = move |records: &VisibleRecords<'_>| {
            let load = |id: &RecordId| (*id, records.publication(*id).ok().flatten());
            Ok(Vec::from_iter(ids.iter().map(load)))
        };
        self.publications.extend(reader.read_unaudited(read).await?);
        Ok(())
    }
}

/// Reads the publication and the time of arrival of each of `rows`.
fn arrivals(records: &VisibleRecords<'_>, rows: &[ListRow]) -> Vec<Arrival> {
    let mut arrivals = Vec::new();
    for row in rows {
        // One corrupt entry, which the store reports, must not end the timing of all later alerts.
        let publication = records.publication(row.record);
        if let (Ok(Some(publication)), Ok(received_at)) = (publication, records.received_at(row)) {
            arrivals.push(Arrival {
                row: *row,
                publication,
                received_at,
            });
        }
    }

    arrivals
}

/// Returns whether `finding` casts doubt on a clock of this site, or on one of `publisher`.
fn doubts_clock(finding: &Finding, publisher: Option<MemberCode>) -> bool {
    let node = finding.subject.as_deref().and_then(|it| it.split_once('/'));
    let member = node.and_then(|(member, _)| member.parse().ok());
    let is_of_publisher = member.is_some() && member == publisher;
    finding.code == FindingCode::Clock
        || (finding.code == FindingCode::PeerClock && is_of_publisher)
}
