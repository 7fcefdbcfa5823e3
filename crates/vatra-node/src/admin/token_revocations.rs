//! Revocation of a token at every node of the site (ADR 0087).

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_model::WallMs;
use vatra_site::REVOKED_TOKENS_MAX;

use super::Admin;
use crate::errors::shutdown_error;
use crate::runtime::clock::wall;

impl Admin {
    /// Revokes the existing tokens and sessions named `name` at every node of the site. Returns the time up to which
    /// they are revoked, once the revocation is durable and in effect on this node.
    pub async fn revoke_token(&self, name: String) -> Result<WallMs, ServiceError> {
        let site = self.context.site();
        let mut config = self.context.config_changes();
        let (count, earlier) = site.read(|state| {
            (
                state.revoked_tokens.len(),
                state.revoked_tokens.get(&name).copied(),
            )
        });
        if count >= REVOKED_TOKENS_MAX && earlier.is_none() {
            let detail =
                format!("the site has reached its limit of {REVOKED_TOKENS_MAX} revoked names");
            let error = ServiceError::new(ServiceErrorKind::Conflict, detail)
                .with_limit(REVOKED_TOKENS_MAX as u64);
            return Err(error.with_remedy("run `vatra token remove` without --site on each node"));
        }

        // The clock may have been set back since the token was created.
        let created = config
            .borrow()
            .api
            .tokens
            .iter()
            .find(|token| token.name == name)
            .and_then(|token| token.created);
        let at = created.max(earlier).unwrap_or_default().max(wall());
        let is_durable = site.revoke_tokens([(name.clone(), at)]).await;
        config
            .wait_for(|config| config.api.revoked.get(&name) >= Some(&at))
            .await
            .map_err(|_| shutdown_error())?;

        if !is_durable {
            let detail = "the revocation is in effect, but could not be saved and may be lost if the node restarts";
            return Err(
                ServiceError::new(ServiceErrorKind::Unavailable, detail).with_remedy(
                    "make the node directory writable; the node keeps trying to save the change",
                ),
            );
        }

        Ok(at)
    }
}
