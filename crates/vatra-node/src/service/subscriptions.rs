//! Named subscriptions, whose settings and cursors are kept in the site's replicated state.

use std::collections::BTreeMap;

use parking_lot::MutexGuard;
use vatra_api::{AuditEvent, Caller, OpenedSubscription, SubscriptionAction, SubscriptionService};
use vatra_api_types::{NamedSubscription, ServiceError, ServiceErrorKind, SubscriptionRequest};
use vatra_model::{Position, WallMs};
use vatra_sinks::Report;
use vatra_site::{
    Command, Outcome, SETTINGS_BYTES_MAX, SUBSCRIPTIONS_MAX, StreamPosition, Subscription, Version,
};
use vatra_stream::{Cursor, KeyTag, Start};

use super::site::outcome_error;
use super::sources::source_name;
use super::{NodeService, shutdown_error, store_read_error};
use crate::runtime::clock::wall;
use crate::site::sink_trust::Settings;
use vatra_core::StreamPoint;

/// Number of attempts to change a subscription that other clients are changing at the same time.
const ATTEMPTS_MAX: usize = 5;

/// The result of applying a request to the current version of a subscription.
pub(super) enum Update {
    /// The subscription already is as requested.
    Keep,
    Put(Box<Subscription>),
    Remove,
}

pub(super) fn report(subscription: &Subscription) -> Report {
    serde_json::from_str(&subscription.report).unwrap_or_default()
}

/// Returns `known`, or a subscription that starts at `place`, as the basis of a new `version`.
pub(super) fn successor(
    known: Option<&Subscription>,
    version: Version,
    place: &StreamPosition,
) -> Subscription {
    let new = || Subscription {
        place: place.clone(),
        ..Subscription::default()
    };
    Subscription {
        version,
        acknowledgements: 0,
        ..known.cloned().unwrap_or_else(new)
    }
}

impl SubscriptionService for NodeService {
    fn subscriptions(&self) -> Vec<NamedSubscription> {
        let all = self
            .inner
            .shared
            .site
            .read(|state| state.subscriptions.clone());
        let subscriptions = all.iter().filter(|(name, _)| source_name(name).is_none());
        subscriptions
            .map(|(name, subscription)| self.describe(name, subscription))
            .collect()
    }

    async fn put_subscription(
        &self,
        caller: &Caller,
        name: String,
        request: SubscriptionRequest,
    ) -> Result<NamedSubscription, ServiceError> {
        let is_unknown = |token: &&String| {
            self.inner
                .config
                .borrow()
                .api
                .tokens
                .iter()
                .all(|configured| configured.name != **token)
        };
        if request.token.as_ref().filter(is_unknown).is_some() {
            return Err(ServiceError::new(
                ServiceErrorKind::Invalid,
                "token does not name an API token on this node",
            )
            .with_field("token")
            .with_remedy("run `vatra token list` to see the available tokens"));
        }
        if let Some(config) = &request.sink {
            self.check_new_sink(config)?;
        }
        let place = self.initial_place(request.from_start).await?;
        let put = |known: Option<&Subscription>, version| {
            if let Some(known) = known {
                if !request.replace {
                    return if self.has_settings(&name, known, &request) {
                        Ok(Update::Keep)
                    } else {
                        Err(exists_error(&name))
                    };
                }
                self.check_may_change(&name, known)?;
                if Settings::of(known)
                    .sink
                    .is_some_and(|sink| sink.tlp > caller.clearance())
                {
                    let detail =
                        format!("sink {name} receives a label above the token's clearance");
                    return Err(ServiceError::new(ServiceErrorKind::NotCleared, detail)
                        .with_field("name")
                        .with_remedy("use a token that is cleared for the sink's label"));
                }
            }
            let mut new = Subscription {
                client: None,
                is_unconfirmed: false,
                ..successor(known, version, &place)
            };
            if known.is_some_and(|known| {
                known.is_sink() && self.inspect_sink(&name, known).hold.is_some()
            }) {
                new.paused = None;
            }
            match &request.sink {
                Some(config) => self.create_sink(
                    caller,
                    &name,
                    &mut new,
                    request.filter.clone(),
                    &config.into(),
                )?,
                None => {
                    let settings = Settings {
                        filter: request.filter.clone(),
                        token: request.token.clone(),
                        sink: None,
                    };
                    (new.settings, new.secret, new.tag) =
                        (settings.encode(), Vec::new(), Vec::new());
                }
            }
            Ok(Update::Put(Box::new(new)))
        };
        let subscription = self.update(&name, put).await?;
        if let Some(config) = &request.sink {
            self.audit_sink(caller, "configureSink", &name, config);
        }
        Ok(self.describe(&name, &subscription))
    }

    async fn open_subscription(
        &self,
        caller: &Caller,
        name: String,
        start: Start,
    ) -> Result<OpenedSubscription, ServiceError> {
        let site = self.inner.shared.site.clone();
        // Opening an existing subscription needs no quorum, because a stale cursor only repeats events.
        let subscription = match self.find_subscription(&name) {
            Ok(existing) => existing,
            // A client that presents a cursor has used this subscription before. Recreating it would silently lose its
            // filter and position.
            Err(not_found) if !matches!(start, Start::Now | Start::Beginning) => {
                let is_synced = site.status().leader.is_some() && site.group().is_some();
                return Err(if is_synced {
                    not_found
                } else {
                    ServiceError::new(
                        ServiceErrorKind::Unavailable,
                        "this node has not synchronised with its site yet",
                    )
                });
            }
            Err(_) => {
                self.subscribe_client(caller, &name, start != Start::Now)
                    .await?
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
        let generation = subscription.version.generation;
        self.opened()
            .retain(|name, _| site.read(|state| state.subscriptions.contains_key(name)));
        self.opened().insert(name.clone(), generation);
        let incomplete = self.sink_authority().current_key().is_none().then(|| {
            format!(
                "{} cannot decrypt sealed records; their events are kept for this subscription until it is consumed \
                 on a node that has the sealing key",
                self.inner.name
            )
        });
        let start = self.start_at(&subscription.place);
        let changed = Box::pin(async move {
            let mut changes = site.subscription_changes();
            while site.read(|state| state.version(&name).generation) == generation
                && changes.changed().await.is_ok()
            {}
        });
        Ok(OpenedSubscription {
            start,
            filter: Settings::of(&subscription).filter,
            changed,
            incomplete,
        })
    }

    async fn control_subscription(
        &self,
        caller: &Caller,
        name: String,
        action: SubscriptionAction,
    ) -> Result<NamedSubscription, ServiceError> {
        let place = match action {
            SubscriptionAction::Acknowledge(cursor) => {
                return Ok(self.describe(&name, &self.acknowledge(caller, &name, cursor).await?));
            }
            SubscriptionAction::Replay(since) => self.progress_at(&self.point_before(since).await?),
            _ => StreamPosition::default(),
        };
        let control = |known: Option<&Subscription>, version| {
            let known = known.ok_or_else(|| not_found_error(&name))?;
            self.check_may_change(&name, known)?;
            let mut new = successor(Some(known), version, &place);
            match action {
                SubscriptionAction::Acknowledge(_) => return Ok(Update::Keep),
                SubscriptionAction::Remove => return Ok(Update::Remove),
                SubscriptionAction::Pause => new.paused = Some(format!("by {}", caller.name())),
                SubscriptionAction::Resume => new.paused = None,
                SubscriptionAction::Replay(_) => new.place = place.clone(),
                SubscriptionAction::Discard { withdrawals } => {
                    let mut dead_letters = report(known).dead_letters;
                    dead_letters.retain(|_, failure| failure.withdrawal.is_some() && !withdrawals);
                    new.report = serde_json::json!(Report {
                        failing: None,
                        dead_letters
                    })
                    .to_string();
                }
            }
            if known.is_sink() {
                self.control_sink(caller, &name, known, new, action)
            } else {
                Ok(Update::Put(Box::new(new)))
            }
        };
        Ok(self.describe(&name, &self.update(&name, control).await?))
    }
}

impl NodeService {
    fn opened(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.inner.opened.lock()
    }

    pub(super) fn find_subscription(&self, name: &str) -> Result<Subscription, ServiceError> {
        self.inner
            .shared
            .site
            .read(|state| state.subscriptions.get(name).cloned())
            .ok_or_else(|| not_found_error(name))
    }

    fn describe(&self, name: &str, subscription: &Subscription) -> NamedSubscription {
        let Settings { filter, token, .. } = Settings::of(subscription);
        let StreamPosition {
            cursor,
            portable,
            at,
        } = subscription.place.clone();
        let (sink, hold) = self.describe_sink(name, subscription).unzip();
        let here = self
            .local_cursor(&subscription.place)
            .filter(|_| sink.as_ref().is_none_or(|sink| !sink.audit));
        NamedSubscription {
            name: name.to_owned(),
            filter,
            incomplete: token.is_some()
                && self.opened().contains_key(name)
                && here.is_some()
                && self.sink_authority().current_key().is_none(),
            token,
            sink,
            paused: hold.flatten().or_else(|| subscription.paused.clone()),
            cursor,
            portable_cursor: portable,
            at,
            behind: here.map(|here| {
                self.inner
                    .shared
                    .durable
                    .borrow()
                    .0
                    .saturating_sub(here.position.0)
            }),
        }
    }

    /// Returns whether `known` has exactly the settings in `request`.
    fn has_settings(
        &self,
        name: &str,
        known: &Subscription,
        request: &SubscriptionRequest,
    ) -> bool {
        let (settings, inspection) = (
            Settings::of(known),
            known.is_sink().then(|| self.inspect_sink(name, known)),
        );
        let config = inspection
            .as_ref()
            .and_then(|inspection| inspection.opened.as_ref()?.config());
        (&settings.filter, &settings.token, config)
            == (&request.filter, &request.token, request.sink.as_ref())
    }

    fn local_cursor(&self, progress: &StreamPosition) -> Option<Cursor> {
        progress
            .cursor
            .parse::<Cursor>()
            .ok()
            .filter(|cursor| cursor.store == self.inner.store_id)
    }

    /// Returns the point at which a subscription resumes on this node. If its cursor is unusable, the stream reports
    /// the loss and starts again.
    pub(super) fn start_at(&self, progress: &StreamPosition) -> Start {
        let portable = progress
            .portable
            .as_ref()
            .filter(|_| self.local_cursor(progress).is_none());
        portable
            .unwrap_or(&progress.cursor)
            .parse()
            .map_or_else(Start::InvalidCursor, Start::After)
    }

    fn progress_at(&self, point: &StreamPoint) -> StreamPosition {
        StreamPosition {
            cursor: Cursor {
                store: self.inner.store_id,
                position: point.position,
            }
            .to_string(),
            portable: point.portable(),
            at: wall(),
        }
    }

    /// Returns the current end of the stream and the log heights that it covers.
    async fn current_point(&self) -> Result<StreamPoint, ServiceError> {
        let response = self
            .inner
            .shared
            .query(|core, _| core.stream_point())
            .ok_or_else(shutdown_error)?;
        response
            .await
            .map_err(|_| shutdown_error())?
            .map_err(|error| store_read_error(&error.into()))
    }

    /// Returns the stream point just before `since`, or the start of the stream if `since` is `None`.
    async fn point_before(&self, since: Option<WallMs>) -> Result<StreamPoint, ServiceError> {
        let Some(since) = since else {
            return Ok(StreamPoint::default());
        };
        let now = self.current_point().await?;
        self.read(move |inner| {
            let (snapshot, mut point) = (inner.shared.views.reader.snapshot()?, now.clone());
            loop {
                let rows = snapshot
                    .stream_before(
                        Some(Position(point.position.0 + 1)),
                        vatra_store::PAGE_ROWS_MAX,
                    )?
                    .rows;
                if rows.first().is_none_or(|row| row.received < since) {
                    return Ok(point);
                }
                for row in rows.iter().take_while(|row| row.received >= since) {
                    point.position = Position(row.position.0 - 1);
                    point
                        .heights
                        .entry(row.log)
                        .and_modify(|height| *height = row.seq.0.min(*height));
                }
            }
        })
        .await
    }

    /// Returns the position at which a new subscription starts.
    async fn initial_place(&self, from_start: bool) -> Result<StreamPosition, ServiceError> {
        let mut point = if from_start {
            StreamPoint::default()
        } else {
            self.current_point().await?
        };
        // Cover the keys that this node lacks too, so that another node does not deliver their old events.
        point.keys.extend(
            self.trust()
                .charter()
                .sealing_keys(self.inner.member)
                .map(|key| KeyTag::of(&key)),
        );
        Ok(self.progress_at(&point))
    }

    /// Creates the subscription that a client asks for by following an unknown name.
    async fn subscribe_client(
        &self,
        caller: &Caller,
        name: &str,
        from_start: bool,
    ) -> Result<Subscription, ServiceError> {
        let (place, client) = (
            self.initial_place(from_start).await?,
            Some(caller.name().to_owned()),
        );
        let settings = Settings {
            token: client.clone(),
            ..Settings::default()
        }
        .encode();
        let subscribe = |known: Option<&Subscription>, version| {
            let new = Subscription {
                settings: settings.clone(),
                client: client.clone(),
                ..successor(None, version, &place)
            };
            Ok(if known.is_some() {
                Update::Keep
            } else {
                Update::Put(Box::new(new))
            })
        };
        let subscription = self.update(name, subscribe).await?;
        if subscription.client == client {
            self.inner.shared.audit.record(AuditEvent::done(
                caller.actor(),
                "createSubscription",
                vec![name.to_owned()],
            ));
        }
        Ok(subscription)
    }

    /// Changes a subscription with compare-and-swap. `change` receives the current subscription and the next version.
    /// Returns the resulting subscription, or its last state if it was removed.
    pub(super) async fn update(
        &self,
        name: &str,
        change: impl Fn(Option<&Subscription>, Version) -> Result<Update, ServiceError>,
    ) -> Result<Subscription, ServiceError> {
        self.propose(Command::Read {
            name: name.to_owned(),
        })
        .await?;
        for _ in 0..ATTEMPTS_MAX {
            let site = &self.inner.shared.site;
            let (known, based_on) = site.read(|state| {
                (
                    state.subscriptions.get(name).cloned(),
                    state.generation(name),
                )
            });
            let version = Version::after(based_on, wall());
            let (command, result) = match change(known.as_ref(), version)? {
                Update::Keep => return known.ok_or_else(|| not_found_error(name)),
                Update::Remove => (
                    Command::Remove {
                        name: name.to_owned(),
                        based_on,
                        generation: version.generation,
                    },
                    known,
                ),
                Update::Put(new) => {
                    check_size(name, &new)?;
                    (
                        Command::Put {
                            name: name.to_owned(),
                            based_on,
                            new: new.clone(),
                        },
                        Some(*new),
                    )
                }
            };
            match self.propose(command).await? {
                Outcome::Done => return result.ok_or_else(|| not_found_error(name)),
                Outcome::Stale => {}
                Outcome::Full { limit } if limit < SUBSCRIPTIONS_MAX => {
                    return Err(quota_error(limit));
                }
                other => return Err(outcome_error(&other, "subscriptions")),
            }
        }
        Err(ServiceError::new(
            ServiceErrorKind::Conflict,
            format!("subscription {name} is being changed by another client"),
        )
        .with_remedy("retry the request"))
    }

    async fn acknowledge(
        &self,
        caller: &Caller,
        name: &str,
        cursor: Cursor,
    ) -> Result<Subscription, ServiceError> {
        let subscription = self.find_subscription(name)?;
        check_owner(caller, &subscription)?;
        // Never move the cursor backwards, even with two consumers under one name or a delayed acknowledgement.
        if self.local_cursor(&subscription.place) >= Some(cursor) {
            return Ok(subscription);
        }
        let generation = self
            .opened()
            .get(name)
            .copied()
            .unwrap_or(subscription.version.generation);
        self.save_progress(name, generation, cursor.position, String::new())
            .await?;
        self.find_subscription(name)
    }

    /// Records in the site's state that all events up to `position` of this store have been delivered.
    pub(super) async fn save_progress(
        &self,
        name: &str,
        generation: u64,
        position: Position,
        report: String,
    ) -> Result<(), ServiceError> {
        let mut point = self.current_point().await?;
        point.carry_over(self.find_subscription(name)?.place.portable.as_deref());
        let place = StreamPosition {
            cursor: Cursor {
                store: self.inner.store_id,
                position,
            }
            .to_string(),
            portable: self.inner.cursors.advance(name, position, point),
            at: wall(),
        };
        match self
            .propose(Command::Acknowledge {
                name: name.to_owned(),
                generation,
                place,
                report,
            })
            .await?
        {
            Outcome::Done => Ok(()),
            _ => Err(ServiceError::new(
                ServiceErrorKind::Conflict,
                format!("subscription {name} has changed since this event was delivered"),
            )
            .with_remedy("reconnect to the subscription")),
        }
    }
}

fn check_size(name: &str, subscription: &Subscription) -> Result<(), ServiceError> {
    let bytes = subscription.settings.len() + subscription.secret.len();
    if bytes <= SETTINGS_BYTES_MAX {
        return Ok(());
    }
    let field = if subscription.is_sink() {
        "sink"
    } else {
        "filter"
    };
    Err(ServiceError::new(
        ServiceErrorKind::Invalid,
        format!("the settings are too large: {bytes} bytes"),
    )
    .with_field(source_name(name).map_or(field, |_| "source"))
    .with_limit(SETTINGS_BYTES_MAX as u64)
    .with_remedy("use fewer certificates or filter conditions, or a shorter template"))
}

fn exists_error(name: &str) -> ServiceError {
    ServiceError::new(
        ServiceErrorKind::Conflict,
        format!("subscription {name} already exists with different settings"),
    )
    .with_remedy("choose another name, or pass --replace")
}

fn quota_error(limit: usize) -> ServiceError {
    let whose = if limit == vatra_site::SUBSCRIPTIONS_PER_CLIENT_MAX {
        "this token has"
    } else {
        "this site's clients have"
    };
    ServiceError::new(
        ServiceErrorKind::Conflict,
        format!("{whose} already created {limit} subscriptions"),
    )
    .with_field("name")
    .with_limit(limit as u64)
    .with_remedy("reuse an existing name, or ask an administrator to run `vatra subscription add`")
}

/// Checks that the subscription belongs to the client's token. A client that could move another's cursor could make it
/// miss alerts.
fn check_owner(caller: &Caller, subscription: &Subscription) -> Result<(), ServiceError> {
    if !subscription.is_sink() && Settings::of(subscription).token.as_deref() == Some(caller.name())
    {
        return Ok(());
    }
    Err(ServiceError::new(ServiceErrorKind::NotCleared, "this subscription name belongs to another token or to a sink")
        .with_field("name")
        .with_remedy("choose another name; an application's tokens must have the same name on all nodes of the site"))
}

fn not_found_error(name: &str) -> ServiceError {
    ServiceError::new(
        ServiceErrorKind::NotFound,
        format!("this site has no subscription named {name}"),
    )
    .with_remedy("run `vatra subscription list` to see the existing subscriptions")
}
