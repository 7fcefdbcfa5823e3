//! Named subscriptions: their settings, and the cursors from which consumers resume.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use vatra_api_types::{
    NamedSubscription, ServiceError, ServiceErrorKind, SubscriptionRequest, TestPage,
};
use vatra_core::StreamPoint;
use vatra_formats::identity::fingerprint;
use vatra_protocol::{Position, WallMs};
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::cursor_error;
use vatra_site::{StreamPosition, Subscription, Version};
use vatra_store::StreamRow;
use vatra_stream::{
    Cursor, CursorError, Filter, KeyTag, Receipts, ResumePoint, SavedProgress, Start,
};

use super::bookmark::{Bookmark, Handover, is_readable};
use super::connectors::{Connectors, Update, not_found_error, successor};
use super::lateness::Lateness;
use super::progress::{ProgressStore, kind};
use super::settings::Fields;
use super::test_pages::TestRequest;
use crate::context::Context;
use crate::desk::Desk;
use crate::health::DeliveryDelay;
use crate::read::Catalog;
use crate::sink_trust::{Kind, Settings, SinkSummary, UNREADABLE, source_name};

/// Time for which a sibling may have received nothing before its link was found to be down, in milliseconds.
const LINK_SILENCE_MS: u64 = 10_000;
/// Time for which a node on a new disk waits for its site before it starts a subscription by itself, in milliseconds.
const NEW_DISK_WAIT_MS: u64 = 30_000;
/// Time after the loss of the site's state in which a new subscription may replace a lost one, in milliseconds.
const REPLACEMENT_PERIOD_MS: u64 = 7 * 24 * 3_600_000;

/// The site's named subscriptions. Changes require a quorum, but listing and consuming do not.
///
/// A sink is listed and changed like any of them, but a node consumes it, and not a client.
pub struct Subscriptions {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    /// Resolves the recipients of a new pager.
    desk: Desk,
    connectors: Arc<Connectors>,
    progress: Arc<ProgressStore>,
    lateness: Arc<Lateness>,
    /// The connections to each named subscription whose items can be acknowledged.
    opened: Mutex<BTreeMap<String, Vec<Connection>>>,
}

/// A named subscription that has been opened for consumption.
pub struct OpenedSubscription {
    /// Point from which delivery resumes.
    pub start: Start,
    /// Stored filter conditions.
    pub filter: Vec<String>,
    /// Future that resolves when the subscription is paused, repositioned or removed.
    pub changed: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Reason why this node cannot deliver all of the subscription's events, if it cannot.
    pub incomplete: Option<String>,
    /// Where the stream must record its progress.
    pub receipts: Receipts,
    /// Whether other nodes can serve the subscription too.
    pub has_siblings: bool,
}

/// A connection to a named subscription at this node.
struct Connection {
    /// The generation in which it has opened the subscription.
    generation: u64,
    receipts: Receipts,
    /// The fingerprints of its conditions that the subscription does not store.
    hidden_by: BTreeSet<u64>,
}

/// An action on a named subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionAction {
    /// Stops delivery and keeps the cursor.
    Pause,
    /// Resumes delivery immediately, and retries the dead letters.
    Resume,
    /// Redelivers the events stored since the given time, or all events if `None`.
    Replay(Option<WallMs>),
    /// Discards the dead letters.
    Discard {
        /// Whether to include those that withdraw a record, such as cancellations and erasures.
        withdrawals: bool,
    },
    /// Deletes the subscription.
    Remove,
}

impl Subscriptions {
    pub(super) fn new(
        context: &Arc<Context>,
        catalog: &Arc<Catalog>,
        desk: &Desk,
        connectors: &Arc<Connectors>,
        progress: &Arc<ProgressStore>,
        lateness: &Arc<Lateness>,
    ) -> Subscriptions {
        Subscriptions {
            context: context.clone(),
            catalog: catalog.clone(),
            desk: desk.clone(),
            connectors: connectors.clone(),
            progress: progress.clone(),
            lateness: lateness.clone(),
            opened: Mutex::default(),
        }
    }

    /// Lists all subscriptions and sinks, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<NamedSubscription> {
        let all = self
            .context
            .site()
            .read(|state| state.subscriptions.clone());

        let subscriptions = all.iter().filter(|(name, _)| source_name(name).is_none());
        subscriptions
            .map(|(name, subscription)| self.describe(name, subscription))
            .collect()
    }

    /// Returns the delay of each sink, pager and named subscription at the last health check. Does not block.
    #[must_use]
    pub fn delays(&self) -> Vec<DeliveryDelay> {
        self.lateness.delays()
    }

    /// Returns the names of the subscriptions and sinks that this version cannot read.
    pub(crate) fn unreadable(&self) -> Vec<String> {
        self.context.site().read(|state| {
            let all = state.subscriptions.iter();
            let unreadable =
                all.filter(|(name, it)| source_name(name).is_none() && !is_readable(it));
            unreadable.map(|(name, _)| name.clone()).collect()
        })
    }

    /// Checks `request` against this node's tokens, keys and allowlist, and resolves the recipients of a pager.
    pub(crate) async fn prepare(
        &self,
        caller: &Caller,
        request: &mut SubscriptionRequest,
    ) -> Result<(), ServiceError> {
        if let Some(token) = &request.token
            && self
                .context
                .config()
                .api
                .tokens
                .iter()
                .all(|configured| configured.name != *token)
        {
            return Err(ServiceError::new(
                ServiceErrorKind::Invalid,
                "token does not name an API token on this node",
            )
            .with_field("token")
            .with_remedy("run `vatra token list` to see the available tokens"));
        }
        if self.connectors.is_constituent(request.token.as_deref())
            && let Ok(filter) = Filter::default().with(&request.filter)
            && let Some(condition) = filter.internal_condition()
        {
            let detail = format!("the filter {condition} is not available to the constituent role");
            return Err(ServiceError::new(ServiceErrorKind::Invalid, detail)
                .with_field("filter")
                .with_remedy("remove it"));
        }
        if let Some(config) = &mut request.sink {
            self.connectors.check_new_sink(config)?;
            if let Some(policy) = &mut config.attention {
                self.desk.resolve_recipients(caller, policy).await?;
            }
        }

        Ok(())
    }

    /// Creates a subscription or sink, or replaces its settings.
    pub async fn put(
        &self,
        caller: &Caller,
        name: String,
        mut request: SubscriptionRequest,
    ) -> Result<NamedSubscription, ServiceError> {
        self.prepare(caller, &mut request).await?;
        let requested = Fields::from(&request);

        let start = self.initial_point(request.from_start).await?;
        let place = self.progress_at(&start);
        let put = |known: Option<&Subscription>, version| {
            match known {
                Some(known) if request.replace => {
                    self.connectors.check_may_change(caller, &name, known)?
                }
                Some(known) => {
                    self.connectors
                        .check_is_repeated(caller, &name, known, &requested)?;
                    return Ok(Update::Keep);
                }
                None => {}
            }

            let mut new = Subscription {
                client: None,
                is_unconfirmed: false,
                ..successor(known, version, &place)
            };
            if let Some(known) = known
                && self.connectors.inspect(&name, known).hold.is_some()
            {
                new.paused = None;
            }

            let mut bookmark = Bookmark::of(&new);
            if !bookmark.is_readable() {
                new.report.clear();
                bookmark = Bookmark::of(&new);
            }

            // The label decides who may read the reasons, so a lower one would disclose those of the old sink.
            let old_label = known.and_then(SinkSummary::of).map(|sink| sink.tlp);
            let new_label = request.sink.as_ref().map(|sink| sink.tlp);
            if new_label < old_label {
                bookmark.remove_reasons();
            }

            // Otherwise, a mailbox that was taken out would be reported until the next mail.
            let changed = known.and_then(|it| self.connectors.differences(&name, it, &requested));
            if changed.is_none_or(|fields| fields.iter().any(|it| it.field == "to")) {
                bookmark.forget_dropped_mail();
            }

            if known.is_none() {
                bookmark.restart_at(place.clone(), start.expired_to);
            }
            bookmark.save_in(&mut new);

            let filter = request.filter.clone();
            match &request.sink {
                Some(config) => {
                    self.connectors
                        .create(caller, &name, &mut new, filter, &config.into())?
                }
                None => {
                    new.settings = Settings {
                        filter,
                        token: request.token.clone(),
                        sink: None,
                    }
                    .encode();
                    new.secret.clear();
                    new.tag.clear();
                }
            }

            Ok(Update::Put(Box::new(new)))
        };
        let subscription = self.connectors.update(&name, put).await?;

        if let Some(config) = &request.sink {
            self.connectors
                .audit_sink(caller, "configureSink", &name, config);
        }
        Ok(self.describe(&name, &subscription))
    }

    /// Opens a subscription for consumption. An unknown name creates a subscription that begins at `start`.
    ///
    /// `conditions` narrow the stored filter for this connection. The events that they hide are delivered to the next
    /// connection that lacks one of them.
    pub async fn open(
        &self,
        caller: &Caller,
        name: String,
        start: Start,
        conditions: &[String],
    ) -> Result<OpenedSubscription, ServiceError> {
        self.open_at(caller, name, start, None, conditions).await
    }

    /// Like [`Subscriptions::open`], but discards the progress, for an owner that has lost its copy of the records.
    ///
    /// Every connection then starts with a reset, on any node, until the consumer has acknowledged an item.
    pub async fn open_with_reset(
        &self,
        caller: &Caller,
        name: String,
        conditions: &[String],
    ) -> Result<OpenedSubscription, ServiceError> {
        let void = self.void_place();
        self.open_at(caller, name, Start::Beginning, Some(void), conditions)
            .await
    }

    /// Opens a subscription at its saved place, or moves it to the place `reset_to`.
    async fn open_at(
        &self,
        caller: &Caller,
        name: String,
        start: Start,
        reset_to: Option<StreamPosition>,
        conditions: &[String],
    ) -> Result<OpenedSubscription, ServiceError> {
        let subscription = self.find_or_subscribe(caller, &name, &start).await?;
        let settings = check_owner(caller, &name, &subscription)?;
        if let Some(reason) = &subscription.paused {
            let mut detail = format!("subscription {name} is paused");

            // The reason names the person who has paused it.
            if !caller.is_constituent() {
                detail += &format!(": {reason}");
            }
            return Err(ServiceError::new(ServiceErrorKind::Unavailable, detail)
                .with_remedy(format!("run `vatra subscription resume {name}`")));
        }

        let stored = fingerprints(&settings.filter);
        let hidden_by = &fingerprints(conditions) - &stored;
        let writer = self
            .progress
            .writer::<kind::Subscriber>(&name, subscription.version.generation);
        writer.return_to_hidden(&(&stored | &hidden_by))?;

        // A change of the settings since their check ends the stream at once, because its generation is over.
        let current = self.connectors.find(&name)?;
        let is_same_generation = current.version.generation == subscription.version.generation;
        let subscription = if is_same_generation {
            current
        } else {
            subscription
        };

        let site = self.context.site().clone();
        let subscription = self
            .record_arrival(&name, subscription, &start, reset_to)
            .await?;

        let generation = subscription.version.generation;
        let has_siblings = site.has_siblings();
        let receipts = {
            let mut opened = self.opened.lock();
            opened.retain(|name, _| site.read(|state| state.subscriptions.contains_key(name)));

            let receipts = self.lateness.open(&name, generation);

            // The replicas of a service share a name during a deployment, and must not void each other's tags.
            let connections = opened.entry(name.clone()).or_default();
            connections.retain(|it| it.receipts.is_open());
            connections.push(Connection {
                generation,
                receipts: receipts.clone(),
                hidden_by,
            });
            receipts
        };

        let mut incomplete = None;
        if self.context.config().is_relay_only {
            incomplete = Some(format!(
                "{} is a relay, and has no sealed records",
                self.context.name
            ));
        } else if self.connectors.authority().current_key().is_none() {
            incomplete = Some(format!(
                "{} cannot decrypt sealed records; their events are kept for this subscription until it is consumed \
                 on a node that has the sealing key",
                self.context.name
            ));
        }

        // A constituent reads no sealed record.
        let incomplete = incomplete.filter(|_| !caller.is_constituent());

        let changed = Box::pin(async move {
            let mut changes = site.subscription_changes();
            while site.read(|state| state.version(&name).generation) == generation {
                if changes.changed().await.is_err() {
                    break;
                }
            }
        });

        Ok(OpenedSubscription {
            start: self.progress.start_at(&subscription),
            filter: settings.filter,
            changed,
            incomplete,
            receipts,
            has_siblings,
        })
    }

    /// Records that this node may return the consumer to older states, so that whichever node it follows next sends the
    /// newer ones again. Returns the subscription with its new place.
    async fn record_arrival(
        &self,
        name: &str,
        mut subscription: Subscription,
        presented: &Start,
        reset_to: Option<StreamPosition>,
    ) -> Result<Subscription, ServiceError> {
        let site = self.context.site();
        let place = &subscription.place;
        let has_failed_over = !self.progress.is_local(place) || self.is_foreign(presented);

        let mut bookmark = Bookmark::of(&subscription);
        if reset_to.is_some() {
            bookmark.handover.copy_cursor = Some(String::new());
        }

        let after_reset = reset_to
            .or_else(|| self.place_after_reset(place, presented))
            .or_else(|| self.place_after_loss(&subscription, presented))
            .or_else(|| is_outdated_copy(&bookmark.handover, presented).then(|| self.void_place()));
        let needs_generation = after_reset.is_some() || (has_failed_over && site.is_cut_off());
        if after_reset.is_some() {
            bookmark.handover.visits.clear();
            if let Some(copy_cursor) = &mut bookmark.handover.copy_cursor {
                copy_cursor.clear();
            }
        }

        let replacement = match after_reset {
            Some(place) => Some(place),
            None => {
                self.place_after_failover(place, presented, &mut bookmark.handover)
                    .await
            }
        };

        // In the next generation, this node's progress overrules that of the siblings once they meet. Any change by an
        // operator still wins.
        let based_on = subscription.version.generation;
        if needs_generation {
            subscription.version = Version::after(based_on, WallMs(0));
            bookmark.place = replacement.unwrap_or(bookmark.place);
            bookmark.save_in(&mut subscription);
            if !site.put_locally(name, based_on, Box::new(subscription.clone())) {
                let detail = format!("subscription {name} has changed while it was being opened");
                return Err(ServiceError::new(ServiceErrorKind::Unavailable, detail));
            }
        } else if let Some(place) = replacement {
            bookmark.place = place;
            bookmark.save_in(&mut subscription);

            // If the generation has changed, the stream ends at once, and the consumer reconnects.
            let writer = self.progress.writer::<kind::Subscriber>(name, based_on);
            writer.record_move(&subscription);
        }

        Ok(subscription)
    }

    /// Returns `place` without the changes that the consumer's states may lack after a change of node, or `None` if it
    /// stays. Lowers the expiry watermark in `handover` likewise.
    async fn place_after_failover(
        &self,
        place: &StreamPosition,
        presented: &Start,
        handover: &mut Handover,
    ) -> Option<StreamPosition> {
        let out_of_touch_since = self.unrecorded_visit(place, presented);
        let has_moved = !self.progress.is_local(place) || out_of_touch_since.is_some();
        if !has_moved || !self.context.site().has_siblings() {
            return None;
        }
        let portable = place.portable.as_deref()?;

        // A node with a failing disk still serves the events that it can read.
        let mut point = self.context.stream_point().await.ok()?;

        // The consumer was last here, so the sibling's progress is older than its visit, and has only just arrived.
        if let Start::After(ResumePoint::Cursor(cursor)) = presented
            && !self.is_foreign(presented)
            && !place.cursor.is_empty()
        {
            let seen_to = cursor.position;
            let is_unseen = move |row: &StreamRow| row.position > seen_to;
            point = self.catalog.rewind(point, is_unseen).await.ok()?;
        }

        // The consumer comes from an unlinked sibling, which lacks what this node has stored since. The sibling has capped
        // the progress too, but its copy may never arrive, or may lose the merge.
        if let Some(since) = out_of_touch_since {
            let is_later = move |row: &StreamRow| row.received.plus(LINK_SILENCE_MS) >= since;
            point = self.catalog.rewind(point, is_later).await.ok()?;
        }

        handover.expired_to = handover.expired_to.min(Some(point.expired_to));

        // The sibling's own cursor would skip those changes if the consumer returned before its next acknowledgement.
        let portable = point.cap(portable)?;
        handover.visits.record_move(place, &point);
        let resumed = self.progress.resume_visit(&portable, handover).await;

        Some(StreamPosition {
            cursor: resumed.unwrap_or_default(),
            portable: Some(portable),
            at: place.at,
        })
    }

    /// Returns when the link was lost to the sibling that issued the `presented` cursor, if it is still down and `place`
    /// has no progress from that sibling.
    fn unrecorded_visit(&self, place: &StreamPosition, presented: &Start) -> Option<WallMs> {
        let Start::After(ResumePoint::Cursor(cursor)) = presented else {
            return None;
        };

        let saved = place.cursor.parse::<SavedProgress>();
        if saved.is_ok_and(|saved| saved.cursor.store == cursor.store) {
            return None;
        }

        let issuer = cursor.history?.node;
        let mut unlinked = self.context.site().unlinked_siblings().into_iter();
        let sibling = unlinked.find(|key| KeyTag::of(&key.0) == issuer)?;
        Some(self.context.links().last_disconnect(&sibling)?.at)
    }

    /// Returns the new place of a subscription whose consumer may have seen a history that this node has discarded, or
    /// `None` if its place stays.
    ///
    /// The unusable cursor becomes the whole place. Every connection then starts with a reset, on any node, until the
    /// consumer has acknowledged an item. A single reset could be lost together with its connection.
    fn place_after_reset(
        &self,
        place: &StreamPosition,
        presented: &Start,
    ) -> Option<StreamPosition> {
        let is_discarded = |cursor: &Cursor| self.catalog.has_discarded(cursor);
        let saved = place.cursor.parse::<SavedProgress>().ok();

        // The replay after a reset has no portable cursor, so a change of node resets the consumer again. That voids the
        // progress on the first node too, and no node resumes from a cursor without a history.
        let has_moved = match presented {
            Start::After(ResumePoint::Cursor(_)) => self.is_foreign(presented),
            _ => {
                // Only the saved place shows where this consumer was. One that is already void need not change again.
                let is_resumable = saved.as_ref().is_some_and(|it| it.cursor.history.is_some());
                is_resumable && !self.progress.is_local(place)
            }
        };
        let has_moved_during_replay = has_moved && place.portable.is_none();

        let cursor = match (saved, presented) {
            (Some(saved), _) if has_moved_during_replay => Cursor {
                history: None,
                ..saved.cursor
            },
            (Some(saved), _) if is_discarded(&saved.cursor) => {
                // Without a portable cursor, the place has already been replaced.
                place.portable.as_ref()?;
                saved.cursor
            }
            (_, Start::After(ResumePoint::Cursor(cursor))) if is_discarded(cursor) => *cursor,
            _ => return None,
        };

        Some(StreamPosition {
            cursor: Cursor {
                tag: None,
                ..cursor
            }
            .to_string(),
            portable: None,
            at: wall(),
        })
    }

    /// Returns a void place if the subscription may replace one that the site has lost, whose consumer may hold records
    /// that no node has any more. Its first acknowledgement ends that doubt.
    fn place_after_loss(
        &self,
        subscription: &Subscription,
        presented: &Start,
    ) -> Option<StreamPosition> {
        // Until a node on a new disk has found its group, it does not know whether a sibling has kept the state.
        self.context.site().group()?;
        let lost_at = self.state_lost_at()?;

        // Every generation starts without acknowledgements, so the bookmark remembers those of earlier ones.
        if subscription.acknowledgements > 0 || Bookmark::of(subscription).handover.is_acknowledged
        {
            return None;
        }

        // A place without a history is void already.
        let saved: SavedProgress = subscription.place.cursor.parse().ok()?;
        saved.cursor.history?;

        let may_hold_lost_records = match presented {
            Start::After(ResumePoint::Cursor(cursor)) => {
                cursor.store != saved.cursor.store && self.catalog.check_cursor(cursor).is_err()
            }
            // This may be a new consumer, which wants no history. A reset costs it nothing if it gets that anyway.
            Start::Now => saved.done.count() == 0,
            // New consumers send this too. Without an acknowledgement, the place has the time of its creation.
            Start::Beginning => {
                saved.done.count() == 0
                    || subscription.place.at < lost_at.plus(REPLACEMENT_PERIOD_MS)
            }
            _ => true,
        };

        may_hold_lost_records.then(|| self.void_place())
    }

    /// Returns a place at which every connection starts with a reset: no node resumes from a cursor without a history.
    fn void_place(&self) -> StreamPosition {
        StreamPosition {
            cursor: Cursor::bare(self.context.store_id, Position(0)).to_string(),
            portable: None,
            at: wall(),
        }
    }

    /// Returns when the site has lost its state, as far as this node knows.
    fn state_lost_at(&self) -> Option<WallMs> {
        let complete_since = self.context.site().read(|state| state.complete_since);
        complete_since.filter(|at| at.0 > 0)
    }

    fn is_foreign(&self, start: &Start) -> bool {
        matches!(start, Start::After(ResumePoint::Cursor(cursor)) if cursor.store != self.context.store_id)
    }

    async fn find_or_subscribe(
        &self,
        caller: &Caller,
        name: &str,
        start: &Start,
    ) -> Result<Subscription, ServiceError> {
        // Opening an existing subscription needs no quorum, because a stale cursor only repeats events.
        let not_found = match self.connectors.find(name) {
            Ok(existing) => return Ok(existing),
            Err(error) => error,
        };

        // Whether a consumer that asks for everything needs a reset depends on what the siblings have kept.
        let site = self.context.site();
        let lost_at = self.state_lost_at();
        let awaits_site = *start == Start::Beginning
            && site.group().is_none()
            && lost_at.is_some_and(|at| wall() < at.plus(NEW_DISK_WAIT_MS));

        // A site has few subscriptions, so an administrator creates those of outside organisations.
        let may_create = !caller.is_constituent();
        if may_create && !awaits_site && matches!(start, Start::Now | Start::Beginning) {
            return self
                .subscribe_client(caller, name, *start == Start::Beginning)
                .await;
        }

        // A client that presents a cursor has used this subscription before. Recreating it would silently lose its
        // filter and position.
        let is_synchronised = site.status().leader.is_some() && site.group().is_some();

        // A sibling without a quorum may have created the subscription, or the site may have lost it with its disks.
        let is_removed = site.read(|state| state.version(name).generation > 0);
        let may_be_elsewhere = site.has_siblings() && self.is_foreign(start);
        let may_have_existed = !is_removed && (may_be_elsewhere || lost_at.is_some());
        if may_create && is_synchronised && may_have_existed {
            return self.subscribe_client(caller, name, true).await;
        }
        if is_synchronised && !may_create {
            let remedy = "ask the node's administrator to create it, or omit the name";
            return Err(not_found.with_remedy(remedy));
        }
        if is_synchronised {
            return Err(not_found);
        }

        let detail = "this node has not synchronised with its site yet";
        Err(ServiceError::new(ServiceErrorKind::Unavailable, detail))
    }

    /// Applies an action to a subscription or sink, and returns its state.
    pub async fn control(
        &self,
        caller: &Caller,
        name: String,
        action: SubscriptionAction,
    ) -> Result<NamedSubscription, ServiceError> {
        let place = match action {
            SubscriptionAction::Replay(None) => self.progress_at(&StreamPoint::default()),
            SubscriptionAction::Replay(Some(since)) => {
                self.progress_at(&self.catalog.point_before(since).await?)
            }
            _ => StreamPosition::default(),
        };

        let control = |known: Option<&Subscription>, version| {
            let known = known.ok_or_else(|| not_found_error(&name))?;
            self.connectors.check_may_change(caller, &name, known)?;
            if action != SubscriptionAction::Remove && !is_readable(known) {
                return Err(unreadable_error(&name));
            }

            let mut new = successor(Some(known), version, &place);
            let mut bookmark = Bookmark::of(&new);
            match action {
                SubscriptionAction::Remove => return Ok(Update::Remove),
                SubscriptionAction::Pause => new.paused = Some(format!("by {}", caller.name())),
                SubscriptionAction::Resume => new.paused = None,
                SubscriptionAction::Replay(since) => {
                    bookmark.restart_at(place.clone(), since.unwrap_or_default().min(wall()));
                }
                SubscriptionAction::Discard { withdrawals } => {
                    bookmark.discard_dead_letters(withdrawals);
                }
            }
            bookmark.save_in(&mut new);

            if Kind::of(&name, known).is_connector() {
                self.connectors
                    .control_sink(caller, &name, known, new, action)
            } else {
                Ok(Update::Put(Box::new(new)))
            }
        };
        let subscription = if action == SubscriptionAction::Resume {
            self.connectors.resume(&name, control).await?
        } else {
            self.connectors.update(&name, control).await?
        };
        Ok(self.describe(&name, &subscription))
    }

    /// Has the node that delivers a sink send a test page to the people on shift, and returns the outcome for each.
    ///
    /// If none is accepted and a sibling takes over the sink, the outcomes of a second test at that sibling follow.
    ///
    /// Fails with `Conflict` if the sink does not page, if no node delivers it, or if the test does not finish.
    pub async fn test_page(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<Vec<TestPage>, ServiceError> {
        let request = TestRequest {
            site: self.context.site(),
            connectors: &self.connectors,
            caller,
            name,
        };
        request.send().await
    }

    fn describe(&self, name: &str, subscription: &Subscription) -> NamedSubscription {
        let (filter, token) = match Settings::of(subscription) {
            Some(settings) => (settings.filter, settings.token),
            None => (Vec::new(), None),
        };
        let StreamPosition {
            cursor,
            portable,
            at,
        } = subscription.place.clone();

        let (sink, hold) = self.connectors.describe_sink(name, subscription).unzip();
        let is_audit_sink = sink.as_ref().is_some_and(|sink| sink.audit);
        let is_here = !is_audit_sink && self.progress.is_local(&subscription.place);

        let incomplete = token.is_some()
            && !self.connectors.is_constituent(token.as_deref())
            && self.opened.lock().contains_key(name)
            && is_here
            && self.connectors.authority().current_key().is_none();
        let saved = cursor.parse::<SavedProgress>().ok();
        let behind = saved.as_ref().filter(|_| is_here).map(|saved| {
            let end = self.context.last_position();
            end.0.saturating_sub(saved.done.count())
        });

        let cursor = match (saved, &portable) {
            (Some(saved), _) => saved.cursor.to_string(),
            (None, Some(portable)) if cursor.is_empty() => portable.clone(),
            (None, _) => cursor,
        };

        let paused = if is_readable(subscription) {
            hold.flatten().or_else(|| subscription.paused.clone())
        } else {
            Some(UNREADABLE.to_owned())
        };

        NamedSubscription {
            name: name.to_owned(),
            filter,
            incomplete,
            token,
            sink,
            paused,
            late: self.lateness.is_late(name),
            cursor,
            portable_cursor: portable,
            at,
            behind,
        }
    }

    fn progress_at(&self, point: &StreamPoint) -> StreamPosition {
        StreamPosition {
            cursor: self.catalog.cursor(point.position).to_string(),
            portable: point.portable(),
            at: wall(),
        }
    }

    /// Returns the position at which a new subscription starts.
    async fn initial_point(&self, from_start: bool) -> Result<StreamPoint, ServiceError> {
        let mut point = if from_start {
            StreamPoint::default()
        } else {
            self.context.stream_point().await?
        };

        // Cover the keys that this node lacks too, so that another node does not deliver their old events.
        point.keys.extend(
            self.context
                .trust()
                .charter()
                .sealing_keys(self.context.member)
                .map(|key| KeyTag::of(&key)),
        );
        Ok(point)
    }

    /// Creates the subscription that a client asks for by following an unknown name.
    async fn subscribe_client(
        &self,
        caller: &Caller,
        name: &str,
        from_start: bool,
    ) -> Result<Subscription, ServiceError> {
        let start = self.initial_point(from_start).await?;
        let place = self.progress_at(&start);
        let client = Some(caller.name().to_owned());
        let settings = Settings {
            token: client.clone(),
            ..Settings::default()
        }
        .encode();
        let new = |version| {
            let mut new = Subscription {
                settings: settings.clone(),
                client: client.clone(),
                ..successor(None, version, &place)
            };
            let mut bookmark = Bookmark::of(&new);
            bookmark.restart_at(place.clone(), start.expired_to);
            bookmark.save_in(&mut new);
            Box::new(new)
        };
        let subscribe = |known: Option<&Subscription>, version| {
            Ok(if known.is_some() {
                Update::Keep
            } else {
                Update::Put(new(version))
            })
        };

        // Without a quorum, use the lowest possible version. It yields to whatever the majority creates under this name.
        let site = self.context.site();
        let based_on = site.read(|state| state.generation(name));
        let lowest = new(Version::after(based_on, WallMs(0)));
        let is_local = site.is_cut_off() && self.connectors.find(name).is_err();
        let subscription = if is_local && site.put_locally(name, based_on, lowest) {
            self.connectors.find(name)?
        } else {
            self.connectors.update(name, subscribe).await?
        };

        if subscription.client == client {
            self.context.audit().record(AuditEvent::done(
                caller.actor(),
                "createSubscription",
                vec![name.to_owned()],
            ));
        }

        Ok(subscription)
    }

    /// Records that the consumer has processed the item with `cursor`, and all that its connection sent before it.
    ///
    /// # Errors
    /// Fails if the cursor is from another node or from a connection that had closed when a later one began, or if the
    /// subscription is not the caller's.
    pub async fn acknowledge(
        &self,
        caller: &Caller,
        name: &str,
        cursor: Cursor,
    ) -> Result<NamedSubscription, ServiceError> {
        self.catalog.check_cursor(&cursor).map_err(cursor_error)?;
        let subscription = self.connectors.find(name)?;
        check_owner(caller, name, &subscription)?;

        let acknowledged = self.opened.lock().get(name).and_then(|connections| {
            let tag = cursor.tag?;
            let acknowledge = |it: &Connection| {
                let done = it.receipts.acknowledge(tag).ok()?;
                Some((it.generation, done, it.hidden_by.clone()))
            };
            connections.iter().find_map(acknowledge)
        });
        let Some((generation, mut done, hidden_by)) = acknowledged else {
            return Err(cursor_error(CursorError::UnknownTag));
        };

        // Idle consumers acknowledge every checkpoint, and a second connection what the first has. Neither needs a write.
        let saved = self.progress.usable_progress(&subscription.place);
        if let Some(saved) = &saved {
            done.merge(&saved.done);
        }
        if saved.is_none_or(|saved| saved.done != done) {
            let end = self.context.stream_point().await?;
            let writer = self.progress.writer::<kind::Subscriber>(name, generation);
            writer.acknowledge(cursor, done, end, &hidden_by)?;
        }

        Ok(self.describe(name, &self.connectors.find(name)?))
    }
}

/// Returns whether the consumer's copy lacks acknowledged events, because it is from a backup or another copy has used the
/// name. The progress cannot show that, because it also covers the filtered events after an acknowledged one.
fn is_outdated_copy(handover: &Handover, presented: &Start) -> bool {
    let Start::After(ResumePoint::Cursor(presented)) = presented else {
        return false;
    };

    let text = handover.copy_cursor.as_deref().unwrap_or_default();
    text.parse::<Cursor>().is_ok_and(|acknowledged| {
        acknowledged.store == presented.store && acknowledged.position > presented.position
    })
}

fn fingerprints(conditions: &[String]) -> BTreeSet<u64> {
    conditions.iter().map(|it| fingerprint(it)).collect()
}

fn unreadable_error(name: &str) -> ServiceError {
    let detail = format!("subscription {name} cannot be used on this node: {UNREADABLE}");
    ServiceError::new(ServiceErrorKind::Unavailable, detail)
        .with_remedy("use a node with the release that wrote it, or add it again with --replace")
}

/// Checks that the subscription belongs to the client's token. A client that could move another's cursor could make it
/// miss alerts. Returns its settings.
fn check_owner(
    caller: &Caller,
    name: &str,
    subscription: &Subscription,
) -> Result<Settings, ServiceError> {
    let settings = Settings::of(subscription).ok_or_else(|| unreadable_error(name))?;
    if settings.sink.is_none() && settings.token.as_deref() == Some(caller.name()) {
        return Ok(settings);
    }

    Err(
        ServiceError::forbidden("this subscription name belongs to another token or to a sink")
            .with_field("name")
            .with_remedy(
                "choose another name, or give the application's token the same name on every node",
            ),
    )
}
