//! The sinks and sources that a token has created, which stop when it is revoked.

use vatra_api_types::{CreatedConnector, ServiceError, ServiceErrorKind};
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_site::Subscription;

use super::connectors::{Connectors, USE_READING_NODE, Update, not_found_error, successor};
use crate::health::{CertificateUser, TlsCertificate};
use crate::sink_trust::{Connector, SinkSummary, source_name};

impl Connectors {
    /// Makes `caller` the creator of the sinks and sources of the token `token`, whose hash is `sha256`, except those that
    /// wait for approval. Returns them.
    ///
    /// Fails without a quorum, or if the caller could not have created one of them.
    pub(crate) async fn take_over(
        &self,
        caller: &Caller,
        token: &str,
        sha256: &str,
    ) -> Result<Vec<CreatedConnector>, ServiceError> {
        if caller.name() == token || caller.is_host() {
            let detail = "sinks and sources can be kept only with another admin token that is cleared for them";
            return Err(ServiceError::new(ServiceErrorKind::Invalid, detail)
                .with_field("keep")
                .with_remedy("repeat the request with such a token"));
        }

        let mut kept = Vec::new();
        for (key, connector) in self.created_by(sha256) {
            if self.is_on_hold(&key) {
                continue;
            }

            let take_over = |known: Option<&Subscription>, version| {
                let known = known.ok_or_else(|| not_found_error(&key))?;
                self.check_may_change(caller, &key, known)?;

                // The sink may have changed since it was listed, and only an explicit approval may end a hold.
                let inspection = self.inspect(&key, known);
                let Some(opened) = inspection.trusted().filter(|_| inspection.hold.is_none())
                else {
                    let detail = format!("this node cannot take over {key}");
                    return Err(ServiceError::forbidden(detail).with_remedy(USE_READING_NODE));
                };

                let mut new = successor(Some(known), version, &known.place);
                let filter = inspection.settings.filter.clone();
                self.create(caller, &key, &mut new, filter, opened.connector())?;
                Ok(Update::Put(Box::new(new)))
            };
            self.update(&key, take_over).await?;

            let subjects = vec![
                key,
                format!("to={}", connector.address),
                format!("from={token}"),
            ];
            let event = AuditEvent::done(caller.actor(), "takeOver", subjects);
            self.context.audit().record(event);
            kept.push(CreatedConnector {
                kept: true,
                ..connector
            });
        }

        Ok(kept)
    }

    /// Returns the client certificates of the sinks and sources that this node can decrypt.
    pub(crate) fn client_certificates(&self) -> Vec<TlsCertificate> {
        let site = self.context.site();
        let mut certificates = Vec::new();
        for (key, known) in site.read(|state| state.subscriptions.clone()) {
            let inspection = self.inspect(&key, &known);
            let Some(opened) = &inspection.opened else {
                continue;
            };

            let name = source_name(&key).unwrap_or(&key).to_owned();
            let (user, pem) = match opened.connector() {
                Connector::Sink(sink) => (CertificateUser::Sink(name), &sink.certificate),
                Connector::Source(source) => (CertificateUser::Source(name), &source.certificate),
            };
            if let Some(validity) = pem.as_deref().and_then(vatra_config::certificate_validity) {
                certificates.push(TlsCertificate { user, validity });
            }
        }

        certificates
    }

    /// Returns the sinks and sources that the token with the hash `sha256` has created at any node, with their keys.
    pub(crate) fn created_by(&self, sha256: &str) -> Vec<(String, CreatedConnector)> {
        let mut created = Vec::new();
        for (key, known) in self
            .context
            .site()
            .read(|state| state.subscriptions.clone())
        {
            // An audit sink outlives its token.
            if let Some(summary) = SinkSummary::of(&known)
                && summary.token_sha256 == sha256
                && !summary.audit
            {
                let connector = CreatedConnector {
                    name: source_name(&key).unwrap_or(&key).to_owned(),
                    source: source_name(&key).is_some(),
                    address: summary.receiver,
                    kept: false,
                };
                created.push((key, connector));
            }
        }

        created
    }
}
