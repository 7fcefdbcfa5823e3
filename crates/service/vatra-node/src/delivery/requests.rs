//! Checks of a request that adds or replaces an entry of the site, before anything is written.

use vatra_api_types::{FieldDiff, ServiceError, ServiceErrorKind, SinkKind, SubscriptionRequest};
use vatra_runtime::caller::Caller;
use vatra_sinks::{DEFAULT_MAIL_CONDITION, Sink};
use vatra_site::Subscription;
use vatra_stream::Filter;

use super::connectors::{Connectors, check_size};
use super::settings::{Fields, field_names};
use crate::sink_trust::{Connector, Kind, Settings, source_name};

/// Checks what does not depend on the site in a request for a subscription or sink, and adds the default filter.
///
/// # Errors
/// The error names the field that is invalid, or that exceeds the caller's clearance.
pub fn check_request(
    caller: &Caller,
    request: &mut SubscriptionRequest,
) -> Result<(), ServiceError> {
    Filter::default()
        .with(&request.filter)
        .map_err(|error| ServiceError::invalid("filter", error.to_string()))?;

    if request.token.is_some() == request.sink.is_some() {
        let detail = "exactly one of token and sink is required";
        return Err(ServiceError::invalid("token", detail));
    }
    let Some(sink) = &request.sink else {
        return Ok(());
    };

    if !caller.is_cleared_for(sink.tlp) {
        let detail = format!(
            "sink tlp {} exceeds the token's clearance of {}",
            sink.tlp,
            caller.clearance()
        );
        return Err(ServiceError::forbidden(detail).with_field("tlp"));
    }

    if sink.audit && !request.filter.is_empty() {
        let detail = "an audit sink receives the whole audit log";
        return Err(ServiceError::invalid("filter", detail).with_remedy("remove the filter"));
    }

    Sink::validate(sink)?;
    if sink.kind == SinkKind::Email && sink.attention.is_none() && request.filter.is_empty() {
        request.filter.push(DEFAULT_MAIL_CONDITION.to_owned());
    }
    Ok(())
}

impl Connectors {
    /// Returns the settings of `known`, or `None` if this node cannot decrypt or read them.
    pub(crate) fn fields(&self, key: &str, known: &Subscription) -> Option<Fields> {
        let Settings { filter, token, .. } = Settings::of(known)?;

        let mut sink = None;
        if Kind::of(key, known).is_connector() {
            match self.inspect(key, known).opened.as_ref()?.connector() {
                Connector::Sink(config) => sink = Some(*config.clone()),
                Connector::Source(config) => return Some(Fields::from(&**config)),
            }
        }

        Some(Fields::from(&SubscriptionRequest {
            filter,
            token,
            sink,
            ..SubscriptionRequest::default()
        }))
    }

    /// Returns the fields in which `requested` differs from `known`, or `None` if this node cannot tell.
    pub(crate) fn differences(
        &self,
        key: &str,
        known: &Subscription,
        requested: &Fields,
    ) -> Option<Vec<FieldDiff>> {
        Some(self.fields(key, known)?.differences(requested))
    }

    /// Checks that a request which does not replace `known` only repeats its settings.
    pub(crate) fn check_is_repeated(
        &self,
        caller: &Caller,
        key: &str,
        known: &Subscription,
        requested: &Fields,
    ) -> Result<(), ServiceError> {
        let mut detail = match source_name(key) {
            Some(name) => format!("source {name} already exists with different settings"),
            None => format!("subscription {key} already exists with different settings"),
        };

        match self.differences(key, known, requested) {
            Some(differences) if differences.is_empty() => return Ok(()),
            // The names would let a lesser token guess the secrets one at a time.
            Some(differences) if self.check_may_change(caller, key, known).is_ok() => {
                detail = format!("{detail}: {}", field_names(&differences));
            }
            _ => {}
        }

        Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
            .with_remedy("choose another name, or pass --replace"))
    }

    /// Checks that `caller` could store an entry with these settings. A subscription has no `connector`.
    pub(crate) fn check_storable(
        &self,
        caller: &Caller,
        key: &str,
        settings: Settings,
        connector: Option<&Connector>,
    ) -> Result<(), ServiceError> {
        let mut trial = Subscription::default();
        match connector {
            Some(connector) => self.create(caller, key, &mut trial, settings.filter, connector)?,
            None => trial.settings = settings.encode(),
        }
        check_size(key, &trial)
    }
}
