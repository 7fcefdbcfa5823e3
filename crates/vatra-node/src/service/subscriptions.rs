//! Named subscriptions, whose settings and cursors are kept in the site's replicated state.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};

use vatra_api::{
    Caller, NamedSubscription, OpenedSubscription, ServiceError, ServiceErrorKind, SinkStatus, SubscriptionAction,
    SubscriptionRequest, Subscriptions,
};
use vatra_model::{Position, WallMs};
use vatra_sinks::Report;
use vatra_site::{Command, Outcome, SETTINGS_BYTES_MAX, StreamPosition, Subscription, SubscriptionChange};
use vatra_stream::{Cursor, Start};

use super::site::outcome_error;
use super::{NodeService, shutdown_error, store_read_error};
use crate::runtime::clock::wall;
use crate::site::StreamPoint;

/// Decodes a subscription's settings. Settings that this version cannot parse have no token and no sink, so nothing is
/// delivered.
pub(super) fn settings(subscription: &Subscription) -> SubscriptionRequest {
    serde_json::from_str(&subscription.settings).unwrap_or_default()
}

pub(super) fn report(subscription: &Subscription) -> Report {
    serde_json::from_str(&subscription.report).unwrap_or_default()
}

impl Subscriptions for NodeService {
    fn subscriptions(&self) -> Vec<NamedSubscription> {
        self.inner
            .shared
            .site
            .subscriptions(|all| all.iter().map(|(name, subscription)| self.describe(name, subscription)).collect())
    }

    async fn put_subscription(
        &self,
        name: String,
        request: SubscriptionRequest,
    ) -> Result<NamedSubscription, ServiceError> {
        let is_unknown =
            |token: &&String| self.inner.config.borrow().api.tokens.iter().all(|configured| configured.name != **token);
        if request.token.as_ref().filter(is_unknown).is_some() {
            return Err(ServiceError::new(ServiceErrorKind::Invalid, "token does not name an API token on this node")
                .with_field("token")
                .with_remedy("run `vatra token list` to see the available tokens"));
        }
        let wanted = encode_settings(&request)?;
        let mut subscription = self.subscribe(&name, &request).await?;
        if subscription.settings != wanted {
            if !request.replace {
                return Err(ServiceError::new(
                    ServiceErrorKind::Conflict,
                    format!("subscription {name} already exists with different settings"),
                )
                .with_remedy("choose another name, or pass --replace"));
            }
            subscription = self.change(&name, SubscriptionChange::Settings(wanted)).await?;
        }
        Ok(self.describe(&name, &subscription))
    }

    async fn open_subscription(
        &self,
        caller: &Caller,
        name: String,
        start: Start,
    ) -> Result<OpenedSubscription, ServiceError> {
        // Opening an existing subscription needs no quorum, because a stale cursor only repeats events.
        let subscription = match self.find_subscription(&name) {
            Ok(existing) => existing,
            // A client that presents a cursor has used this subscription before. Recreating it would silently lose its
            // filter and position.
            Err(not_found) if !matches!(start, Start::Now | Start::Beginning) => {
                let site = &self.inner.shared.site;
                let is_synced = site.status().leader.is_some() && site.read(|state| state.founded.is_some());
                return Err(if is_synced {
                    not_found
                } else {
                    ServiceError::new(ServiceErrorKind::Unavailable, "this node has not synchronised with its site yet")
                });
            }
            Err(_) => {
                let request = SubscriptionRequest {
                    token: Some(caller.name().to_owned()),
                    from_start: start != Start::Now,
                    ..SubscriptionRequest::default()
                };
                self.subscribe(&name, &request).await?
            }
        };
        check_owner(caller, &subscription)?;
        if let Some(reason) = &subscription.paused {
            return Err(ServiceError::new(
                ServiceErrorKind::Unavailable,
                format!("subscription {name} is paused: {reason}"),
            )
            .with_remedy(format!("run `vatra subscription resume {name}`")));
        }
        let (site, generation) = (self.inner.shared.site.clone(), subscription.generation);
        self.opened().retain(|name, _| site.subscriptions(|all| all.contains_key(name)));
        self.opened().insert(name.clone(), generation);
        let start = self.start_at(&subscription.place);
        let changed = Box::pin(async move {
            // A new subscription may reach this node shortly after the leader has confirmed it.
            let (mut changes, mut was_present) = (site.subscription_changes(), false);
            loop {
                let present = site.subscriptions(|all| all.get(&name).map(|existing| existing.generation));
                was_present |= present >= Some(generation);
                if (was_present && present != Some(generation)) || changes.changed().await.is_err() {
                    return;
                }
            }
        });
        Ok(OpenedSubscription { start, filter: settings(&subscription).filter, changed })
    }

    async fn control_subscription(
        &self,
        caller: &Caller,
        name: String,
        steering: SubscriptionAction,
    ) -> Result<NamedSubscription, ServiceError> {
        let change = match steering {
            SubscriptionAction::Acknowledge(cursor) => {
                return Ok(self.describe(&name, &self.acknowledge(caller, &name, cursor).await?));
            }
            SubscriptionAction::Pause => SubscriptionChange::Paused(Some(format!("by {}", caller.name()))),
            SubscriptionAction::Resume => SubscriptionChange::Paused(None),
            SubscriptionAction::Replay(since) => {
                SubscriptionChange::Place(self.progress_at(&self.point_before(since).await?))
            }
            SubscriptionAction::Discard => SubscriptionChange::ClearReport,
            SubscriptionAction::Remove => SubscriptionChange::Remove,
        };
        Ok(self.describe(&name, &self.change(&name, change).await?))
    }
}

impl NodeService {
    fn opened(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.inner.opened.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn find_subscription(&self, name: &str) -> Result<Subscription, ServiceError> {
        self.inner.shared.site.subscriptions(|all| all.get(name).cloned()).ok_or_else(|| not_found_error(name))
    }

    fn describe(&self, name: &str, subscription: &Subscription) -> NamedSubscription {
        let (SubscriptionRequest { filter, token, sink, .. }, Report { failing, dead_letters }) =
            (settings(subscription), report(subscription));
        let StreamPosition { cursor, portable, at } = subscription.place.clone();
        let is_audit = sink.as_ref().is_some_and(|sink| sink.audit);
        NamedSubscription {
            name: name.to_owned(),
            filter,
            token,
            sink: sink.map(|sink| SinkStatus {
                kind: sink.kind,
                receiver: sink.receiver(),
                tlp: sink.tlp,
                audit: is_audit,
                failing: if is_audit { self.inner.shared.audit.sink_failures().get(name).cloned() } else { failing },
                dead_letters,
            }),
            paused: subscription.paused.clone(),
            cursor,
            portable_cursor: portable,
            at,
            behind: self
                .local_cursor(&subscription.place)
                .filter(|_| !is_audit)
                .map(|here| self.inner.shared.durable.borrow().0.saturating_sub(here.position.0)),
        }
    }

    fn local_cursor(&self, progress: &StreamPosition) -> Option<Cursor> {
        progress.cursor.parse::<Cursor>().ok().filter(|cursor| cursor.store == self.inner.store_id)
    }

    /// Returns the point at which a subscription resumes on this node. If its cursor is unusable, the stream reports
    /// the loss and starts again.
    pub(super) fn start_at(&self, progress: &StreamPosition) -> Start {
        let portable = progress.portable.as_ref().filter(|_| self.local_cursor(progress).is_none());
        portable.unwrap_or(&progress.cursor).parse().map_or_else(Start::InvalidCursor, Start::After)
    }

    fn progress_at(&self, point: &StreamPoint) -> StreamPosition {
        StreamPosition {
            cursor: Cursor { store: self.inner.store_id, position: point.position }.to_string(),
            portable: point.portable(),
            at: wall(),
        }
    }

    /// Returns the current end of the stream and the log heights that it covers.
    async fn current_point(&self) -> Result<StreamPoint, ServiceError> {
        let response = self.inner.shared.query(|core, _| core.position_and_heights()).ok_or_else(shutdown_error)?;
        let (position, heights) =
            response.await.map_err(|_| shutdown_error())?.map_err(|error| store_read_error(&error.into()))?;
        Ok(StreamPoint { position, heights })
    }

    /// Returns the stream point just before `since`, or the start of the stream if `since` is `None`.
    async fn point_before(&self, since: Option<WallMs>) -> Result<StreamPoint, ServiceError> {
        let Some(since) = since else { return Ok(StreamPoint::default()) };
        let now = self.current_point().await?;
        self.read(move |inner| {
            let (snapshot, mut point) = (inner.shared.views.reader.snapshot()?, now.clone());
            loop {
                let rows =
                    snapshot.stream_before(Some(Position(point.position.0 + 1)), vatra_store::PAGE_ROWS_MAX)?.rows;
                if rows.first().is_none_or(|row| row.received < since) {
                    return Ok(point);
                }
                for row in rows.iter().take_while(|row| row.received >= since) {
                    point.position = Position(row.position.0 - 1);
                    point.heights.entry(row.log).and_modify(|height| *height = row.seq.0.min(*height));
                }
            }
        })
        .await
    }

    async fn subscribe(&self, name: &str, request: &SubscriptionRequest) -> Result<Subscription, ServiceError> {
        let progress =
            self.progress_at(&if request.from_start { StreamPoint::default() } else { self.current_point().await? });
        let new =
            Box::new(Subscription { settings: encode_settings(request)?, place: progress, ..Subscription::default() });
        self.propose_subscription_command(Command::Subscribe { name: name.to_owned(), new })
            .await?
            .ok_or_else(|| not_found_error(name))
    }

    pub(super) async fn change(&self, name: &str, change: SubscriptionChange) -> Result<Subscription, ServiceError> {
        self.propose_subscription_command(Command::Change { name: name.to_owned(), change })
            .await?
            .ok_or_else(|| not_found_error(name))
    }

    async fn propose_subscription_command(&self, command: Command) -> Result<Option<Subscription>, ServiceError> {
        match self.propose(command).await? {
            Outcome::Subscription(subscription) => Ok(Some(*subscription)),
            Outcome::Unknown => Ok(None),
            other => Err(outcome_error(&other, "subscriptions")),
        }
    }

    async fn acknowledge(&self, caller: &Caller, name: &str, cursor: Cursor) -> Result<Subscription, ServiceError> {
        let subscription = self.find_subscription(name)?;
        check_owner(caller, &subscription)?;
        // Never move the cursor backwards, even with two consumers under one name or a delayed acknowledgement.
        if self.local_cursor(&subscription.place) >= Some(cursor) {
            return Ok(subscription);
        }
        let generation = self.opened().get(name).copied().unwrap_or(subscription.generation);
        self.save_progress(name, generation, cursor.position, String::new()).await
    }

    /// Records in the site's state that all events up to `position` of this store have been delivered.
    pub(super) async fn save_progress(
        &self,
        name: &str,
        generation: u64,
        position: Position,
        report: String,
    ) -> Result<Subscription, ServiceError> {
        let portable = self.inner.cursors.advance(name, position, self.current_point().await?);
        let progress = StreamPosition {
            cursor: Cursor { store: self.inner.store_id, position }.to_string(),
            portable,
            at: wall(),
        };
        let saved = self
            .propose_subscription_command(Command::Acknowledge {
                name: name.to_owned(),
                generation,
                place: progress,
                report,
            })
            .await?;
        saved.ok_or_else(|| {
            ServiceError::new(
                ServiceErrorKind::Conflict,
                format!("subscription {name} has changed since this event was delivered"),
            )
            .with_remedy("reconnect to the subscription")
        })
    }
}

fn encode_settings(request: &SubscriptionRequest) -> Result<String, ServiceError> {
    let text = serde_json::json!({"filter": request.filter, "token": request.token, "sink": request.sink}).to_string();
    if text.len() <= SETTINGS_BYTES_MAX {
        return Ok(text);
    }
    Err(ServiceError::new(ServiceErrorKind::Invalid, format!("the settings are too large: {} bytes", text.len()))
        .with_limit(SETTINGS_BYTES_MAX as u64)
        .with_remedy("use fewer certificates or filter conditions"))
}

/// Checks that the subscription belongs to the client's token. A client that could move another's cursor could make it
/// miss alerts.
fn check_owner(caller: &Caller, subscription: &Subscription) -> Result<(), ServiceError> {
    if settings(subscription).token.as_deref() == Some(caller.name()) {
        return Ok(());
    }
    Err(ServiceError::new(ServiceErrorKind::NotCleared, "this subscription name belongs to another token or to a sink")
        .with_field("name")
        .with_remedy("choose another name; an application's tokens must have the same name on all nodes of the site"))
}

fn not_found_error(name: &str) -> ServiceError {
    ServiceError::new(ServiceErrorKind::NotFound, format!("this site has no subscription named {name}"))
        .with_remedy("run `vatra subscription list` to see the existing subscriptions")
}
