//! Revocation of a token at every node of the site (ADR 0087).

use vatra_api_types::{ServiceError, ServiceErrorKind, TokenRevocation};
use vatra_model::schema::enums::Tlp;
use vatra_site::REVOKED_TOKENS_MAX;

use super::Admin;
use crate::caller::Caller;
use crate::config::revocation_key;
use crate::errors::shutdown_error;
use crate::runtime::clock::wall;

impl Admin {
    /// Revokes the existing tokens and sessions named `name` at every node of the site, up to the caller's clearance.
    ///
    /// `sessions` are the clearances of this node's sessions of that name. Returns once the revocation is durable and in
    /// effect on this node.
    ///
    /// # Errors
    /// Fails with `NotCleared` if a match has a higher clearance than the caller, or if nothing matches and the caller
    /// may not revoke the names of other nodes.
    pub async fn revoke_token(
        &self,
        caller: &Caller,
        name: &str,
        sessions: &[Tlp],
    ) -> Result<TokenRevocation, ServiceError> {
        self.context.check_site_authority()?;

        let site = self.context.site();
        let mut config = self.context.config_changes();
        let token = config
            .borrow()
            .api
            .tokens
            .iter()
            .find(|token| token.name == name)
            .cloned();

        let key = revocation_key(name, caller.clearance());
        let earlier = site.read(|state| state.revoked_tokens.get(&key).copied());
        let is_full = earlier.is_none()
            && site.read(|state| state.revoked_tokens.len()) >= REVOKED_TOKENS_MAX;
        let highest = sessions
            .iter()
            .copied()
            .chain(token.as_ref().map(|token| token.tlp))
            .max();
        authorise(caller, highest, is_full)?;

        // The clock may have been set back since the token was created.
        let created = token.as_ref().and_then(|token| token.created);
        let at = created.max(earlier).unwrap_or_default().max(wall());
        let is_durable = site.revoke_tokens([(key.clone(), at)]).await;
        config
            .wait_for(|config| config.api.revoked.get(&key) >= Some(&at))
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

        Ok(TokenRevocation {
            name: name.to_owned(),
            revoked: at,
            tokens: usize::from(token.is_some()),
            sessions: sessions.len(),
        })
    }
}

/// Checks that `caller` may revoke a name. `highest` is the highest clearance that it has on this node, if any.
///
/// The site keeps twice [`REVOKED_TOKENS_MAX`] names. Only the host and names that exist can use the second half, so a
/// stolen token cannot prevent its own revocation by filling the list.
fn authorise(caller: &Caller, highest: Option<Tlp>, is_full: bool) -> Result<(), ServiceError> {
    let detail = match highest {
        Some(highest) if !caller.is_cleared_for(highest) => {
            "name belongs to a credential with a higher clearance".to_owned()
        }
        None if !caller.is_cleared_for(Tlp::Red) => {
            "name matches no token or session on this node".to_owned()
        }
        None if is_full && !caller.is_host() => format!(
            "name matches nothing on this node, and the site has {REVOKED_TOKENS_MAX} revoked names"
        ),
        _ => return Ok(()),
    };

    Err(ServiceError::new(ServiceErrorKind::NotCleared, detail)
        .with_field("name")
        .with_remedy(
            "check the name, and run `vatra token remove NAME --site --dir DIR` on the node's host",
        ))
}

#[cfg(test)]
mod tests {
    use vatra_api_types::Role;

    use super::*;
    use crate::config::HELPER_TOKEN_NAME;

    #[test]
    fn full_list_still_accepts_existing_names_and_the_host() {
        let admin = Caller::new("admin", Role::Admin, Tlp::Red);
        let host = Caller::new(HELPER_TOKEN_NAME, Role::Admin, Tlp::Red);

        assert!(authorise(&admin, None, true).is_err());
        assert!(authorise(&admin, Some(Tlp::Red), true).is_ok());
        assert!(authorise(&host, None, true).is_ok());
    }
}
