//! Named subscriptions: their settings and places in the site's state.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};

use vatra_api::{
    Caller, NamedSubscription, Opened, Refusal, RefusalKind, SinkStatus, Steering, SubscriptionOrder, Subscriptions,
};
use vatra_model::{Position, WallMs};
use vatra_sinks::Report;
use vatra_site::{Command, Outcome, Place, SETTINGS_BYTES_MAX, Subscription, SubscriptionChange};
use vatra_stream::{Cursor, Start};

use super::site::refused;
use super::{NodeService, stopping, unreadable};
use crate::runtime::clock::wall;
use crate::site::Moment;

/// Settings that this version cannot read name no token and no sink, so nothing is delivered by them.
pub(super) fn settings(subscription: &Subscription) -> SubscriptionOrder {
    serde_json::from_str(&subscription.settings).unwrap_or_default()
}

pub(super) fn report(subscription: &Subscription) -> Report {
    serde_json::from_str(&subscription.report).unwrap_or_default()
}

impl Subscriptions for NodeService {
    fn subscriptions(&self) -> Vec<NamedSubscription> {
        self.inner.shared.site.subscriptions(|all| all.iter().map(|(name, known)| self.describe(name, known)).collect())
    }

    async fn put_subscription(&self, name: String, order: SubscriptionOrder) -> Result<NamedSubscription, Refusal> {
        let is_unknown =
            |token: &&String| self.inner.config.borrow().api.tokens.iter().all(|known| known.name != **token);
        if order.token.as_ref().filter(is_unknown).is_some() {
            return Err(Refusal::new(RefusalKind::Invalid, "token is not the name of a token of this node")
                .with_field("token")
                .with_remedy("see `vatra token list`"));
        }
        let wanted = encoded(&order)?;
        let mut subscription = self.subscribe(&name, &order).await?;
        if subscription.settings != wanted {
            if !order.replace {
                return Err(Refusal::new(RefusalKind::Conflict, format!("{name} is there with other settings"))
                    .with_remedy("choose another name, or say --replace"));
            }
            subscription = self.change(&name, SubscriptionChange::Settings(wanted)).await?;
        }
        Ok(self.describe(&name, &subscription))
    }

    async fn open_subscription(&self, caller: &Caller, name: String, start: Start) -> Result<Opened, Refusal> {
        // A known one needs no quorum: a place that is out of date only repeats events.
        let subscription = match self.known(&name) {
            Ok(known) => known,
            // Who shows a cursor has followed it before: added anew, it would have lost its filter and its place.
            Err(gone) if !matches!(start, Start::Now | Start::Beginning) => {
                let site = &self.inner.shared.site;
                let is_sure = site.status().leader.is_some() && site.read(|state| state.founded.is_some());
                return Err(if is_sure {
                    gone
                } else {
                    Refusal::new(RefusalKind::Unavailable, "this node has not heard from its site yet")
                });
            }
            Err(_) => {
                let order = SubscriptionOrder {
                    token: Some(caller.name().to_owned()),
                    from_start: start != Start::Now,
                    ..SubscriptionOrder::default()
                };
                self.subscribe(&name, &order).await?
            }
        };
        check_owner(caller, &subscription)?;
        if let Some(why) = &subscription.paused {
            return Err(Refusal::new(RefusalKind::Unavailable, format!("{name} is paused: {why}"))
                .with_remedy(format!("run `vatra subscription resume {name}`")));
        }
        let (site, generation) = (self.inner.shared.site.clone(), subscription.generation);
        self.opened().retain(|name, _| site.subscriptions(|all| all.contains_key(name)));
        self.opened().insert(name.clone(), generation);
        let start = self.start_at(&subscription.place);
        let changed = Box::pin(async move {
            // This node may hear of a new subscription a moment after the leader has answered.
            let (mut changes, mut was_there) = (site.subscription_changes(), false);
            loop {
                let present = site.subscriptions(|all| all.get(&name).map(|known| known.generation));
                was_there |= present >= Some(generation);
                if (was_there && present != Some(generation)) || changes.changed().await.is_err() {
                    return;
                }
            }
        });
        Ok(Opened { start, filter: settings(&subscription).filter, changed })
    }

    async fn steer_subscription(
        &self,
        caller: &Caller,
        name: String,
        steering: Steering,
    ) -> Result<NamedSubscription, Refusal> {
        let change = match steering {
            Steering::Acknowledge(cursor) => {
                return Ok(self.describe(&name, &self.acknowledge(caller, &name, cursor).await?));
            }
            Steering::Pause => SubscriptionChange::Paused(Some(format!("by {}", caller.name()))),
            Steering::Resume => SubscriptionChange::Paused(None),
            Steering::Replay(since) => SubscriptionChange::Place(self.place_at(&self.moment_before(since).await?)),
            Steering::Discard => SubscriptionChange::ClearReport,
            Steering::Remove => SubscriptionChange::Remove,
        };
        Ok(self.describe(&name, &self.change(&name, change).await?))
    }
}

impl NodeService {
    fn opened(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.inner.opened.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn known(&self, name: &str) -> Result<Subscription, Refusal> {
        self.inner.shared.site.subscriptions(|all| all.get(name).cloned()).ok_or_else(|| unknown(name))
    }

    fn describe(&self, name: &str, subscription: &Subscription) -> NamedSubscription {
        let (SubscriptionOrder { filter, token, sink, .. }, Report { failing, dead_letters }) =
            (settings(subscription), report(subscription));
        let Place { cursor, portable, at } = subscription.place.clone();
        NamedSubscription {
            name: name.to_owned(),
            filter,
            token,
            sink: sink.map(|sink| SinkStatus {
                kind: sink.kind,
                receiver: sink.receiver(),
                tlp: sink.tlp,
                failing,
                dead_letters,
            }),
            paused: subscription.paused.clone(),
            cursor,
            portable_cursor: portable,
            at,
            behind: self
                .cursor_here(&subscription.place)
                .map(|here| self.inner.shared.durable.borrow().0.saturating_sub(here.position.0)),
        }
    }

    fn cursor_here(&self, place: &Place) -> Option<Cursor> {
        place.cursor.parse::<Cursor>().ok().filter(|cursor| cursor.store == self.inner.store_id)
    }

    /// Where a subscription goes on at this node. Without a place that it understands the stream says so, and begins anew.
    pub(super) fn start_at(&self, place: &Place) -> Start {
        let portable = place.portable.as_ref().filter(|_| self.cursor_here(place).is_none());
        portable.unwrap_or(&place.cursor).parse().map_or_else(Start::Lost, Start::After)
    }

    fn place_at(&self, moment: &Moment) -> Place {
        Place {
            cursor: Cursor { store: self.inner.store_id, position: moment.position }.to_string(),
            portable: moment.portable(),
            at: wall(),
        }
    }

    /// How far this node holds all logs now.
    async fn moment(&self) -> Result<Moment, Refusal> {
        let place = self.inner.shared.ask(|core, _| core.place()).ok_or_else(stopping)?;
        let (position, heights) = place.await.map_err(|_| stopping())?.map_err(|error| unreadable(&error.into()))?;
        Ok(Moment { position, heights })
    }

    /// How far it held them before a time, or at its beginning.
    async fn moment_before(&self, since: Option<WallMs>) -> Result<Moment, Refusal> {
        let Some(since) = since else { return Ok(Moment::default()) };
        let now = self.moment().await?;
        self.read(move |inner| {
            let (snapshot, mut then) = (inner.shared.views.reader.snapshot()?, now.clone());
            loop {
                let rows =
                    snapshot.stream_before(Some(Position(then.position.0 + 1)), vatra_store::PAGE_ROWS_MAX)?.rows;
                if rows.first().is_none_or(|row| row.received < since) {
                    return Ok(then);
                }
                for row in rows.iter().take_while(|row| row.received >= since) {
                    then.position = Position(row.position.0 - 1);
                    then.heights.entry(row.log).and_modify(|height| *height = row.seq.0.min(*height));
                }
            }
        })
        .await
    }

    async fn subscribe(&self, name: &str, order: &SubscriptionOrder) -> Result<Subscription, Refusal> {
        let place = self.place_at(&if order.from_start { Moment::default() } else { self.moment().await? });
        let new = Box::new(Subscription { settings: encoded(order)?, place, ..Subscription::default() });
        self.agree_on(Command::Subscribe { name: name.to_owned(), new }).await?.ok_or_else(|| unknown(name))
    }

    pub(super) async fn change(&self, name: &str, change: SubscriptionChange) -> Result<Subscription, Refusal> {
        self.agree_on(Command::Change { name: name.to_owned(), change }).await?.ok_or_else(|| unknown(name))
    }

    async fn agree_on(&self, command: Command) -> Result<Option<Subscription>, Refusal> {
        match self.agree(command).await? {
            Outcome::Subscription(subscription) => Ok(Some(*subscription)),
            Outcome::Unknown => Ok(None),
            other => Err(refused(&other, "subscriptions")),
        }
    }

    async fn acknowledge(&self, caller: &Caller, name: &str, cursor: Cursor) -> Result<Subscription, Refusal> {
        let known = self.known(name)?;
        check_owner(caller, &known)?;
        // Two that read under one name, or an answer that was late, never move it back.
        if self.cursor_here(&known.place) >= Some(cursor) {
            return Ok(known);
        }
        let generation = self.opened().get(name).copied().unwrap_or(known.generation);
        self.note_place(name, generation, cursor.position, String::new()).await
    }

    /// Has the site note that everything up to a position of this store is delivered.
    pub(super) async fn note_place(
        &self,
        name: &str,
        generation: u64,
        position: Position,
        report: String,
    ) -> Result<Subscription, Refusal> {
        let portable = self.inner.places.reached(name, position, self.moment().await?);
        let place = Place { cursor: Cursor { store: self.inner.store_id, position }.to_string(), portable, at: wall() };
        let noted = self.agree_on(Command::Acknowledge { name: name.to_owned(), generation, place, report }).await?;
        noted.ok_or_else(|| {
            Refusal::new(RefusalKind::Conflict, format!("{name} was changed since this event"))
                .with_remedy("follow it anew")
        })
    }
}

fn encoded(order: &SubscriptionOrder) -> Result<String, Refusal> {
    let text = serde_json::json!({"filter": order.filter, "token": order.token, "sink": order.sink}).to_string();
    if text.len() <= SETTINGS_BYTES_MAX {
        return Ok(text);
    }
    Err(Refusal::new(RefusalKind::Invalid, format!("the settings have {} bytes", text.len()))
        .with_limit(SETTINGS_BYTES_MAX as u64)
        .with_remedy("give fewer certificates or conditions"))
}

/// Whoever could move another's place could make it miss alerts.
fn check_owner(caller: &Caller, subscription: &Subscription) -> Result<(), Refusal> {
    if settings(subscription).token.as_deref() == Some(caller.name()) {
        return Ok(());
    }
    Err(Refusal::new(RefusalKind::NotCleared, "another token or a sink has this name")
        .with_field("name")
        .with_remedy("choose another name; a program's tokens need the same name at all nodes of the site"))
}

fn unknown(name: &str) -> Refusal {
    Refusal::new(RefusalKind::NotFound, format!("this site has no subscription named {name}"))
        .with_remedy("see `vatra subscription list`")
}
