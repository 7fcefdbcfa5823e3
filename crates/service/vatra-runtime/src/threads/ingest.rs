//! Inbound frame processing: decompression, decoding and signature verification, outside the driver thread.
//!
//! One thread handles the urgent lanes and another the bulk lanes, so that an alert never waits for a backlog to be
//! verified. Each thread schedules peers fairly by CPU time, and the driver's mailbox then schedules entries fairly by
//! origin.
//!
//! Invalid frames are counted and dropped, and are logged at most once per second per peer.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use vatra_config::is_sibling;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::limits::FRAME_INFLATED_BYTES_MAX;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{EntriesFrame, Message, SignedBeacon};
use vatra_protocol::{CheckedEntry, Lane, NodeKey};
use vatra_replica::{CheckedBeacon, Input, ReceivedDescriptors, Reject, Trust, UNSOLICITED};
use vatra_schema::Change;
use vatra_site::Site;
use vatra_transport::{Frame, Frames, LinkId};

use crate::metrics::Metrics;
use crate::threads::driver::DriverInput;
use crate::threads::fair_queue::FairQueue;
use crate::threads::links::Links;
use crate::threads::mailbox::{Mailbox, Producer, Urgency, Weight};
use crate::threads::names::current_name_of;
use crate::threads::rate_limit::{OriginRate, PushRateLimiter};
use crate::threads::site::early_messages::{EarlyMessage, EarlyMessages};
use crate::threads::site::outage_exchange::OutageExchange;
use crate::threads::trace;

/// The current trust state, replaced atomically when it changes.
pub(crate) type SharedTrust = Arc<RwLock<Arc<Trust>>>;

/// Minimum interval between log messages about rejected frames from one peer.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Number of changes at which a frame's entries are split into another mailbox item, which keeps rounds short.
const ITEM_CHANGES: usize = 256;
/// Cost of an edit relative to a create. An edit requires loading, merging and saving its record.
const EDIT_WEIGHT: usize = 32;
/// Verification time per entry above which a frame counts as slow.
const ENTRY_TIME_MAX: Duration = Duration::from_millis(50);
/// Number of lanes with cached log descriptors at which those of closed links are evicted.
const DESCRIPTOR_LANES_MAX: usize = 512;
/// Maximum number of responses per link whose origin is tracked. Beyond this, the link's records are cleared, and its
/// `Done` messages may overtake their entries.
const RESPONSES_MAX: usize = 512;
/// Maximum number of verified beacons that are cached, and the maximum size of each in bytes.
const CACHED_BEACONS_MAX: usize = 128;
const CACHED_BEACON_BYTES_MAX: usize = 16 * 1024;

/// State of one ingest thread.
pub(crate) struct Ingest {
    pub(crate) mailbox: Arc<Mailbox<DriverInput>>,
    pub(crate) trust: SharedTrust,
    pub(crate) links: Arc<Links>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) rate_limiter: PushRateLimiter,
    pub(crate) packer: Packer,
    pub(crate) descriptors: BTreeMap<(LinkId, Lane), ReceivedDescriptors>,
    pub(crate) last_logged: BTreeMap<NodeKey, Instant>,
    /// For each response in progress, the origin of its latest entries. The response's `Done` is queued behind that
    /// origin.
    pub(crate) response_origins: BTreeMap<(LinkId, u32), NodeKey>,
    /// The site and this node's certificate. Set only for the control lane, which carries site messages.
    pub(crate) site: Option<(Arc<Site>, NodeCertificate)>,
    pub(crate) early_site_messages: EarlyMessages,
    /// Set only for the control lane, like `site`.
    pub(crate) outage_exchange: Option<Arc<OutageExchange>>,
    /// The beacons that were verified last, newest first.
    pub(crate) recent_beacons: VecDeque<CheckedBeacon>,
}

impl Ingest {
    pub(crate) fn new(
        mailbox: Arc<Mailbox<DriverInput>>,
        trust: SharedTrust,
        links: Arc<Links>,
        metrics: Arc<Metrics>,
        origin_rate: OriginRate,
    ) -> Ingest {
        let rate_limiter = PushRateLimiter::new(origin_rate);
        let packer = Packer::new();
        let descriptors = BTreeMap::new();
        let last_logged = BTreeMap::new();
        let response_origins = BTreeMap::new();
        Ingest {
            mailbox,
            trust,
            links,
            metrics,
            rate_limiter,
            packer,
            descriptors,
            last_logged,
            response_origins,
            site: None,
            early_site_messages: EarlyMessages::default(),
            outage_exchange: None,
            recent_beacons: VecDeque::new(),
        }
    }

    /// Processes frames until the transport or the driver stops.
    pub(crate) fn run(mut self, mut frames: Frames) {
        let mut queue = FairQueue::default();
        loop {
            if queue.is_empty() {
                let Some(frame) = frames.blocking_recv() else {
                    return;
                };
                queue.push(frame.node, frame);
            }

            // Queued frames still count against the transport's receive budget, which bounds this queue.
            while let Some(frame) = frames.try_recv() {
                queue.push(frame.node, frame);
            }

            let Some((peer, frame)) = queue.next() else {
                continue;
            };

            let urgency = urgency_of(frame.lane);
            let started = Instant::now();
            let items = self.check(frame);
            queue.charge(&peer, started.elapsed());

            for (weight, item) in items {
                if !self.mailbox.post(urgency, weight, item) {
                    return;
                }
            }
        }
    }

    /// Decodes and verifies a frame, and returns the resulting mailbox items with their weights. The list is empty if
    /// the frame was rejected or needs no processing by the core.
    pub(crate) fn check(&mut self, frame: Frame) -> Vec<(Weight, DriverInput)> {
        let node = frame.node;
        let link = frame.link;
        let lane = frame.lane;
        let _link = trace::link_span(&self.trust, &node, lane).entered();

        let started = Instant::now();
        let opened = self.open_guarded(link, lane, node, &frame.bytes);
        let entries: usize = opened
            .iter()
            .flatten()
            .map(|(_, input)| entries_in(input))
            .sum();
        if started.elapsed()
            > ENTRY_TIME_MAX.saturating_mul(u32::try_from(entries.max(1)).unwrap_or(u32::MAX))
        {
            self.metrics.slow_frames.inc();
        }

        match opened {
            Ok(inputs) => {
                let mut items = Vec::with_capacity(inputs.len());
                for (weight, input) in inputs {
                    trace::received(&input);
                    items.push((weight, DriverInput::FromLink { node, link, input }));
                }
                items
            }
            Err(reject) => {
                self.report_rejection(node, &reject);
                Vec::new()
            }
        }
    }

    /// Calls `open` and converts a panic into a rejection, so that the thread survives. The descriptor cache stays
    /// consistent, because it is updated one descriptor at a time.
    fn open_guarded(
        &mut self,
        link: LinkId,
        lane: Lane,
        node: NodeKey,
        bytes: &[u8],
    ) -> Result<Vec<(Weight, Input)>, Reject> {
        catch_unwind(AssertUnwindSafe(|| self.open(link, lane, node, bytes))).unwrap_or_else(|_| {
            self.metrics.core.projector.panics.inc();
            self.packer = Packer::new();
            Err(Reject::Malformed {
                what: "frame",
                detail: "processing it caused a panic; this is a bug".into(),
            })
        })
    }

    fn open(
        &mut self,
        link: LinkId,
        lane: Lane,
        node: NodeKey,
        bytes: &[u8],
    ) -> Result<Vec<(Weight, Input)>, Reject> {
        let malformed = |detail: String| Reject::Malformed {
            what: "frame",
            detail,
        };
        let plain = self
            .packer
            .unpack(bytes, FRAME_INFLATED_BYTES_MAX)
            .map_err(|e| malformed(e.to_string()))?;
        #[cfg(test)]
        assert_ne!(plain, b"panic, please", "deliberate test panic");

        let message = Message::from_bytes(&plain).map_err(|e| malformed(e.to_string()))?;
        message.check().map_err(|e| malformed(e.to_string()))?;

        // The replica still receives it, to charge the peer's rate limit.
        if let Message::Unknown { number } = message {
            self.report_unknown_message(node, number);
        }

        let trust = self.trust.read().clone();
        self.release_site_messages(&trust);

        Ok(match message {
            // On the control lane, entries would overtake all other traffic and be verified on the async runtime's
            // thread.
            Message::Entries(_) if lane == Lane::Control => {
                return Err(Reject::Unexpected("entries on the control lane"));
            }
            Message::Entries(frame) => self.open_entries(link, lane, node, &trust, frame)?,
            Message::Beacon(signed) => {
                let Some(beacon) = self.check_beacon(&trust, signed)? else {
                    return Ok(Vec::new());
                };

                let input = Input::Beacon {
                    peer: node,
                    beacon: Box::new(beacon),
                };
                vec![(Weight::small(Producer::of(node)), input)]
            }
            Message::Site { bytes } if self.site.is_some() && trust.node(&node).is_none() => {
                let message = EarlyMessage { node, link, bytes };
                self.early_site_messages.hold(message);
                Vec::new()
            }
            Message::Site { bytes } => {
                self.deliver_to_site(&trust, node, &bytes)?;
                Vec::new()
            }
            Message::WantOutages {
                request,
                since,
                until,
            } => {
                self.outage_exchange()?
                    .receive_request(node, request, since, until);
                Vec::new()
            }
            Message::Outages {
                request,
                is_last,
                bytes,
            } => {
                self.outage_exchange()?
                    .receive_part(node, request, &bytes, is_last);
                Vec::new()
            }
            message => {
                // Queue `Done` under the origin of the response's last entries, so that fair scheduling cannot move it
                // ahead of them.
                let origin = match message {
                    Message::Done { request, .. } => self.response_origins.remove(&(link, request)),
                    _ => None,
                };
                let input = Input::Message {
                    peer: node,
                    message: Box::new(message),
                };
                vec![(Weight::small(Producer::of(origin.unwrap_or(node))), input)]
            }
        })
    }

    fn outage_exchange(&self) -> Result<&OutageExchange, Reject> {
        let exchange = self.outage_exchange.as_deref();
        exchange.ok_or(Reject::Unexpected("outage message on the wrong lane"))
    }

    /// Passes a message to the site, if `node` is a reading node of that site.
    fn deliver_to_site(&self, trust: &Trust, node: NodeKey, bytes: &[u8]) -> Result<(), Reject> {
        let site = self.site.as_ref().filter(|(_, me)| {
            trust
                .node(&node)
                .is_some_and(|by| is_sibling(me, by) && !by.is_relay)
        });
        let (site, me) = site.ok_or(Reject::Unexpected(
            "site message from another site, from a relay or on the wrong lane",
        ))?;

        let received = if me.is_relay {
            site.receive_policy(node, bytes)
        } else {
            site.receive(node, bytes)
        };
        received.map_err(|error| Reject::Malformed {
            what: "frame",
            detail: error.to_string(),
        })
    }

    /// Delivers the held site messages whose senders have become known.
    fn release_site_messages(&mut self, trust: &Trust) {
        let is_known = |node: &NodeKey| trust.node(node).is_some();
        let is_live = |link| self.links.is_live(link);

        for message in self.early_site_messages.release(is_known, is_live) {
            if let Err(reject) = self.deliver_to_site(trust, message.node, &message.bytes) {
                self.report_rejection(message.node, &reject);
            }
        }
    }

    /// Verifies a frame of entries from `node`, applies the rate limit, and splits the rest into mailbox items.
    fn open_entries(
        &mut self,
        link: LinkId,
        lane: Lane,
        node: NodeKey,
        trust: &Trust,
        frame: EntriesFrame,
    ) -> Result<Vec<(Weight, Input)>, Reject> {
        if self.descriptors.len() >= DESCRIPTOR_LANES_MAX {
            let links = &self.links;
            self.descriptors
                .retain(|(kept, _), _| *kept == link || links.is_live(*kept));
            self.response_origins
                .retain(|(kept, _), _| *kept == link || links.is_live(*kept));
        }

        let descriptors = self.descriptors.entry((link, lane)).or_default();
        let mut received = descriptors.verify(trust, frame)?;
        let is_relayed =
            |entry: &&mut Arc<CheckedEntry>| descriptors.origin(&entry.header().log) != Some(node);
        for entry in received.entries.iter_mut().filter(is_relayed) {
            Arc::make_mut(entry).discard_compressed_changes();
        }

        // Rate-limit only entries that this node did not request: pushes and unsolicited transfers.
        if received
            .request
            .is_none_or(|request| request == UNSOLICITED)
        {
            let before = received.entries.len();
            let now = Instant::now();
            let rate_limiter = &mut self.rate_limiter;
            let mailbox = &self.mailbox;
            let urgency = urgency_of(lane);
            received.entries.retain(|entry| {
                let Some(origin) = descriptors.origin(&entry.header().log) else {
                    return false;
                };

                !mailbox.is_crowded_by(urgency, Producer::of(origin))
                    && rate_limiter.admits(node, origin, entry.entry().changes.len(), now)
            });

            self.metrics
                .throttled
                .inc_by((before - received.entries.len()) as u64);
        }

        let last = received
            .entries
            .last()
            .and_then(|entry| descriptors.origin(&entry.header().log));
        if let (Some(request), Some(origin)) = (received.request, last) {
            let tracked = self.response_origins.range((link, 0)..=(link, u32::MAX));
            if tracked.count() >= RESPONSES_MAX {
                self.response_origins.retain(|(of, _), _| *of != link);
            }
            self.response_origins.insert((link, request), origin);
        }

        let request = received.request;
        let mut items = items_of(node, descriptors, request, received.entries);
        if !received.newer.is_empty() {
            // This uses the queue of the response's `Done`, which must not overtake it.
            let origin = request.and_then(|request| self.response_origins.get(&(link, request)));
            let weight = Weight {
                changes: received.newer.len(),
                ..Weight::small(Producer::of(origin.copied().unwrap_or(node)))
            };

            let input = Input::NewerEntries {
                peer: node,
                request,
                runs: received.newer,
            };
            items.push((weight, input));
        }

        if let Some(reject) = &received.skipped {
            self.report_rejection(node, reject);
        }

        Ok(items)
    }

    /// Verifies a beacon, unless it is a copy of a recent one. Beacons are flooded, so most links deliver each of them.
    fn check_beacon(
        &mut self,
        trust: &Trust,
        signed: SignedBeacon,
    ) -> Result<Option<CheckedBeacon>, Reject> {
        // The replica checks again that the current charter admits the beacon's node.
        if let Some(known) = self
            .recent_beacons
            .iter()
            .find(|known| known.signed == signed)
        {
            return Ok(Some(known.clone()));
        }

        let checked = trust.check_beacon(signed)?;
        if let Some(checked) = checked
            .as_ref()
            .filter(|checked| checked.signed.body.len() <= CACHED_BEACON_BYTES_MAX)
        {
            self.recent_beacons.truncate(CACHED_BEACONS_MAX - 1);
            self.recent_beacons.push_front(checked.clone());
        }

        Ok(checked)
    }

    /// Counts a message of a later version, and logs it whenever the count has doubled. It is no fault of the peer.
    fn report_unknown_message(&self, node: NodeKey, number: u32) {
        let count = self.metrics.unknown_messages.inc() + 1;
        if count.is_power_of_two() {
            let peer = current_name_of(&self.trust, &node);
            tracing::info!(%peer, number, count, "ignored a message of a later version");
        }
    }

    fn report_rejection(&mut self, node: NodeKey, reject: &Reject) {
        self.metrics.core.count_rejection(reject);
        let now = Instant::now();
        let last = self.last_logged.get(&node);
        if last.is_none_or(|last| now.duration_since(*last) >= REJECTION_LOG_INTERVAL) {
            self.last_logged.insert(node, now);
            tracing::warn!(peer = %current_name_of(&self.trust, &node), %reject, "rejected frame");
        }
    }
}

fn urgency_of(lane: Lane) -> Urgency {
    match lane {
        Lane::Control => Urgency::Control,
        Lane::Flash | Lane::FollowUp | Lane::FlashCatchUp | Lane::FlashBacklog | Lane::Priority => {
            Urgency::Urgent
        }
        Lane::Routine | Lane::Bulk => Urgency::Bulk,
    }
}

fn entries_in(input: &Input) -> usize {
    match input {
        Input::Entries { entries, .. } => entries.len(),
        _ => 1,
    }
}

/// Entries of one origin that form a single mailbox item, and their weight.
type OriginBatch = (Weight, Vec<Arc<CheckedEntry>>);

/// Estimates the cost of each change in a fetched entry from its first change.
///
/// Hundreds of edits can arrive at once after a partition, and a local alert would wait for all of them if they fell
/// into one round. Sealed edits cannot be distinguished from creates here.
fn change_weight(entry: &CheckedEntry) -> usize {
    let first = entry.entry().changes.first().and_then(|slot| slot.bytes());
    if matches!(first.map(Change::decode), Some(Ok(Change::Edit(_)))) {
        EDIT_WEIGHT
    } else {
        1
    }
}

/// Groups entries by origin into mailbox items, preserving their order and attaching their log descriptors.
fn items_of(
    node: NodeKey,
    descriptors: &ReceivedDescriptors,
    request: Option<u32>,
    entries: Vec<Arc<CheckedEntry>>,
) -> Vec<(Weight, Input)> {
    let mut by_origin: BTreeMap<NodeKey, Vec<OriginBatch>> = BTreeMap::new();
    let fresh = |origin| {
        (
            Weight {
                changes: 0,
                bytes: 0,
                producer: Producer::of(origin),
            },
            Vec::new(),
        )
    };

    for entry in entries {
        let Some(origin) = descriptors.origin(&entry.header().log) else {
            continue;
        };

        let items = by_origin.entry(origin).or_default();
        if items
            .last()
            .is_none_or(|(weight, ..)| weight.changes >= ITEM_CHANGES)
        {
            items.push(fresh(origin));
        }

        let (weight, of_item) = items.last_mut().expect("pushed above");
        weight.changes += entry.entry().changes.len()
            * if request.is_some() {
                change_weight(&entry)
            } else {
                1
            };
        weight.bytes += entry.header().changes_len as usize;
        of_item.push(entry);
    }

    if by_origin.is_empty() {
        // An empty response must still reach the replica.
        by_origin.insert(node, vec![fresh(node)]);
    }

    let input = |(weight, entries): OriginBatch| {
        (
            weight,
            Input::Entries {
                peer: Some(node),
                request,
                logs: descriptors.logs_of(&entries),
                entries,
            },
        )
    };
    by_origin.into_values().flatten().map(input).collect()
}

#[cfg(test)]
mod tests;
