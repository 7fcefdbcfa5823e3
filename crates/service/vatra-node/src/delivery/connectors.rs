//! Storage and authentication of subscriptions, sinks and sources in the site's replicated state.
//!
//! All three are stored as a [`Subscription`]. The key of a source has a prefix that is not valid in the name of a
//! subscription, so the routes for subscriptions cannot reach it. `site::sink_trust` explains why a node that bypasses
//! the checks here still cannot make another node deliver sealed records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_config::{SSO_PREFIX, TokenRole};
use vatra_protocol::WallMs;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;
use vatra_site::{
    Command, Outcome, SETTINGS_BYTES_MAX, SUBSCRIPTIONS_MAX, StreamPosition, Subscription, Version,
};

use super::bookmark::Bookmark;
use crate::context::{Context, outcome_error};
use crate::sink_trust::{
    Connector, Inspection, Kind, Settings, SinkAuthority, SinkInspector, source_name,
};

/// Number of attempts to change a subscription that other clients are changing at the same time.
const ATTEMPTS_MAX: usize = 5;
/// What being ready adds to the rank of a node. It outweighs any difference in [`Inspection::rank`].
const READY_BONUS: u8 = 2;
/// What a clock that is not suspect adds to the rank of a ready node. It outweighs such a difference too.
const CLOCK_BONUS: u8 = 2;
/// What a store that is not recovering adds to that. A node delivers what it lacks again, once that arrives.
const RECOVERY_BONUS: u8 = 2;
/// Remedy for a request that needs the member's sealing key.
pub(crate) const USE_READING_NODE: &str =
    "send the request to a node of this site that has the member's current sealing key";

/// The subscriptions, sinks and sources of this node's site.
pub(crate) struct Connectors {
    pub(super) context: Arc<Context>,
    inspector: SinkInspector,
}

/// The result of applying a request to the current version of a subscription.
pub(crate) enum Update {
    /// The subscription already is as requested.
    Keep,
    Put(Box<Subscription>),
    Remove,
}

impl Connectors {
    pub(crate) fn new(context: Arc<Context>) -> Connectors {
        let inspector = SinkInspector::new(&context.config());
        Connectors { context, inspector }
    }

    pub(crate) fn find(&self, name: &str) -> Result<Subscription, ServiceError> {
        let known = self
            .context
            .site()
            .read(|state| state.subscriptions.get(name).cloned());
        known.ok_or_else(|| not_found_error(name))
    }

    /// Returns the entry `name` if it is still in `generation`.
    pub(crate) fn in_generation(&self, name: &str, generation: u64) -> Option<Subscription> {
        self.find(name)
            .ok()
            .filter(|known| known.version.generation == generation)
    }

    /// Returns whether the site has an entry of a wanted kind.
    pub(super) fn any(&self, is_wanted: impl Fn(Kind) -> bool) -> bool {
        self.context.site().read(|state| {
            let mut entries = state.subscriptions.iter();
            entries.any(|(key, entry)| is_wanted(Kind::of(key, entry)))
        })
    }

    /// Returns the keys and tokens with which this node creates and verifies sinks and sources.
    pub(crate) fn authority(&self) -> Arc<SinkAuthority> {
        self.inspector
            .authority(self.context.config(), self.context.trust())
    }

    /// Returns whether the token that is called `name` on this node is that of a constituent.
    pub(super) fn is_constituent(&self, name: Option<&str>) -> bool {
        let config = self.context.config();
        let mut tokens = config.api.tokens.iter();
        tokens.any(|token| name == Some(&token.name) && token.role == TokenRole::Constituent)
    }

    /// Decrypts and verifies a sink or source. A named subscription is never opened, and never on hold.
    pub(crate) fn inspect(&self, name: &str, sink: &Subscription) -> Arc<Inspection> {
        self.inspector.inspect(&self.authority(), name, sink)
    }

    /// Returns whether `name` is a sink or source that waits for an administrator's approval.
    pub(crate) fn is_on_hold(&self, name: &str) -> bool {
        self.find(name)
            .is_ok_and(|known| self.inspect(name, &known).hold.is_some())
    }

    /// Inspects all sinks and sources, applies the automatic changes that they need, and offers to run those that this
    /// node can. `rank_as_judge` returns its rank for a subscription that a client consumes.
    pub(super) async fn offer(
        &self,
        rank_as_judge: impl Fn(&Subscription) -> u8,
    ) -> Vec<(String, Subscription, Arc<Inspection>)> {
        let site = self.context.site();
        let authority = self.authority();

        let mut offers = BTreeMap::new();
        let mut inspected = Vec::new();
        for (name, mut sink) in site.read(|state| state.subscriptions.clone()) {
            if Kind::of(&name, &sink) == Kind::Subscription {
                offers.insert(name, (sink.version, rank_as_judge(&sink)));
                continue;
            }

            let mut inspection = self.inspector.inspect(&authority, &name, &sink);
            if let Some(revised) = authority.revision(&name, &sink, &inspection) {
                site.revise(name.clone(), revised.clone());
                inspection = self.inspector.inspect(&authority, &name, &revised);
                sink = revised;
            }
            inspected.push((name, sink, inspection));
        }

        // A node that cannot store misses new alerts. It still offers, because the last node must page about its failure.
        // So does a node in maintenance, which ranks below every healthy sibling.
        let health = self.context.health();
        let bonus = if !health.is_ready() {
            0
        } else if health.has_suspect_clock() || self.context.windows().is_handing_over() {
            READY_BONUS
        } else if self.context.is_recovering() {
            READY_BONUS + CLOCK_BONUS
        } else {
            READY_BONUS + CLOCK_BONUS + RECOVERY_BONUS
        };

        for (name, sink, inspection) in &inspected {
            let bonus = if inspection.rank > 0 { bonus } else { 0 };
            offers.insert(name.clone(), (sink.version, inspection.rank + bonus));
        }
        site.offer(offers);

        self.inspector.remember(&inspected).await;
        inspected
    }

    /// Pauses the sink or source `name` without a quorum, unless it has left `generation` or this node does not trust it.
    pub(super) fn pause_automatically(&self, name: &str, generation: u64, reason: &str) {
        let Some(sink) = self.in_generation(name, generation) else {
            return;
        };
        let inspection = self.inspect(name, &sink);
        let Some(opened) = inspection.trusted() else {
            return;
        };

        let paused = sink.paused.clone().or_else(|| Some(reason.to_owned()));
        let mut revised = Subscription {
            version: sink.version.revised(),
            paused,
            ..sink
        };
        self.authority().authenticate(name, &mut revised, opened);
        self.context.site().revise(name.to_owned(), revised);
    }

    /// Checks that `caller` is cleared for `known`, and that this node may change or remove it.
    pub(crate) fn check_may_change(
        &self,
        caller: &Caller,
        name: &str,
        known: &Subscription,
    ) -> Result<(), ServiceError> {
        let config = self.context.config();
        let label = match Settings::of(known) {
            Some(Settings {
                sink: Some(sink), ..
            }) => Some(sink.tlp),
            Some(Settings { token: name, .. }) => {
                let mut tokens = config.api.tokens.iter();
                let consumer = tokens.find(|token| name.as_ref() == Some(&token.name));
                consumer.map(|token| token.tlp)
            }
            // A label that cannot be read counts as the strictest.
            None => Some(Tlp::Red),
        };
        if let Some(label) = label
            && !caller.is_cleared_for(label)
        {
            let detail =
                format!("{name} handles tlp {label}, which is above the token's clearance");
            return Err(ServiceError::forbidden(detail)
                .with_field("name")
                .with_remedy(format!("use a token created with --tlp {label}")));
        }

        if Kind::of(name, known).is_connector() && self.authority().current_key().is_none() {
            let detail = match source_name(name) {
                Some(name) => format!(
                    "source {name} is encrypted, and this node lacks the current sealing key"
                ),
                None => format!(
                    "sink {name} can receive sealed records, and this node lacks the current sealing key"
                ),
            };
            return Err(ServiceError::forbidden(detail)
                .with_field("name")
                .with_remedy(USE_READING_NODE));
        }

        Ok(())
    }

    /// Makes `sink` a sink or source that this node and the client's token have created.
    pub(crate) fn create(
        &self,
        caller: &Caller,
        name: &str,
        sink: &mut Subscription,
        filter: Vec<String>,
        config: &Connector,
    ) -> Result<(), ServiceError> {
        if caller.name().starts_with(SSO_PREFIX) {
            let detail = "a sink or source belongs to the token that created it, so it cannot be created with single sign-on";
            return Err(ServiceError::forbidden(detail)
                .with_remedy("use an admin token from `vatra token add`"));
        }

        let authority = self.authority();
        let Some(token) = authority
            .config
            .api
            .tokens
            .iter()
            .find(|token| token.name == caller.name())
        else {
            return Err(ServiceError::forbidden(
                "the token was removed while the request was in progress",
            ));
        };

        // A rollback that was revealed while the site had no sinks does not concern this one.
        if !self.any(Kind::is_connector) {
            self.context
                .has_unchecked_sinks()
                .store(false, Ordering::Relaxed);
        }

        authority.create(name, sink, filter, config, token);
        Ok(())
    }

    /// Like [`Connectors::update`], for a `change` that resumes a sink or source. The approval of one that is on hold needs
    /// no quorum, because the last node of a site must be able to page.
    pub(crate) async fn resume(
        &self,
        name: &str,
        change: impl Fn(Option<&Subscription>, Version) -> Result<Update, ServiceError>,
    ) -> Result<Subscription, ServiceError> {
        let site = self.context.site();
        if !site.is_cut_off() || !self.is_on_hold(name) {
            return self.update(name, change).await;
        }

        // The lowest possible version yields to any change or removal that the majority has made meanwhile.
        let known = self.find(name)?;
        let based_on = known.version.generation;
        if let Update::Put(new) = change(Some(&known), Version::after(based_on, WallMs(0)))?
            && !site.put_locally(name, based_on, new)
        {
            return Err(conflict_error(name));
        }

        self.find(name)
    }

    /// Changes a subscription with compare-and-swap. `change` receives the current subscription and the next version.
    /// Returns the resulting subscription, or its last state if it was removed.
    pub(crate) async fn update(
        &self,
        name: &str,
        change: impl Fn(Option<&Subscription>, Version) -> Result<Update, ServiceError>,
    ) -> Result<Subscription, ServiceError> {
        self.context
            .propose(Command::Read {
                name: name.to_owned(),
            })
            .await?;

        for _ in 0..ATTEMPTS_MAX {
            let site = self.context.site();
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

            match self.context.propose(command).await? {
                Outcome::Done => return result.ok_or_else(|| not_found_error(name)),
                Outcome::Stale => {}
                Outcome::Full { limit } if limit < SUBSCRIPTIONS_MAX => {
                    return Err(quota_error(limit));
                }
                other => return Err(outcome_error(&other, "subscriptions")),
            }
        }

        Err(conflict_error(name))
    }
}

/// Returns `known`, or a subscription that starts at `place`, as the basis of a new `version`.
pub(crate) fn successor(
    known: Option<&Subscription>,
    version: Version,
    place: &StreamPosition,
) -> Subscription {
    let new = || Subscription {
        place: place.clone(),
        ..Subscription::default()
    };
    let mut successor = Subscription {
        version,
        acknowledgements: 0,
        ..known.cloned().unwrap_or_else(new)
    };

    if let Some(known) = known {
        Bookmark::of(known).save_in(&mut successor);
    }
    successor
}

pub(super) fn not_found_error(name: &str) -> ServiceError {
    ServiceError::not_found(format!("this site has no subscription named {name}"))
        .with_remedy("run `vatra subscription list` to see the existing subscriptions")
}

fn conflict_error(name: &str) -> ServiceError {
    let detail = format!("subscription {name} is being changed by another client");
    ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy("retry the request")
}

pub(super) fn check_size(name: &str, subscription: &Subscription) -> Result<(), ServiceError> {
    let bytes = subscription.settings.len() + subscription.secret.len();
    if bytes <= SETTINGS_BYTES_MAX {
        return Ok(());
    }

    let field = match Kind::of(name, subscription) {
        Kind::Subscription => "filter",
        Kind::Source => "source",
        Kind::RecordSink | Kind::Pager | Kind::AuditSink => "sink",
    };
    Err(ServiceError::new(
        ServiceErrorKind::Invalid,
        format!("the settings are too large: {bytes} bytes"),
    )
    .with_field(field)
    .with_limit(SETTINGS_BYTES_MAX as u64)
    .with_remedy("use fewer certificates or filter conditions, or a shorter template"))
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
