//! Validation of the `[api.oidc]` section.

use std::path::Path;

use toml::Spanned;
use vatra_api::{GroupRule, OidcConfig};

use super::error::ConfigError;
use super::schema::{GROUPS_CLAIM, NAME_CLAIM, RawGroup, RawOidc, SCOPE};
use super::source::Source;
use super::tokens::read_permissions;

/// Returns the settings of the identity provider, resolving a relative path against `dir`.
///
/// The provider is not contacted and the CA file is not read, so that a node starts without them.
pub(super) fn read(source: &Source, raw: &RawOidc, dir: &Path) -> Result<OidcConfig, ConfigError> {
    let url = |key: &str, raw: &Spanned<String>| match raw.get_ref() {
        url if OidcConfig::is_secure_url(url) && !url.contains(['?', '#']) => Ok(url.clone()),
        _ => Err(source.error(
            key,
            raw,
            "expected an https:// URL without a query (http:// only on a loopback address)",
        )),
    };

    let redirect_url = url("api.oidc.redirect_url", &raw.redirect_url)?;
    if !redirect_url.ends_with('/') {
        let allowed = "expected the URL of the console with a trailing slash, such as https://node.example.org:4443/";
        return Err(source.error("api.oidc.redirect_url", &raw.redirect_url, allowed));
    }
    if raw.group.is_empty() {
        let allowed =
            "nobody could sign in; add an [[api.oidc.group]] table with a name and a role";
        return Err(source.error("api.oidc.issuer", &raw.issuer, allowed));
    }

    let rule = |group: &RawGroup| {
        let (role, clearance) =
            read_permissions(source, "api.oidc.group", &group.role, group.tlp.as_ref())?;
        Ok(GroupRule {
            name: group.name.clone(),
            role: role.into(),
            clearance,
        })
    };

    Ok(OidcConfig {
        issuer: url("api.oidc.issuer", &raw.issuer)?,
        client_id: raw.client_id.clone(),
        client_secret: raw.client_secret.clone(),
        redirect_url,
        ca_file: raw.ca_file.as_ref().map(|file| dir.join(file)),
        scopes: raw.scopes.clone().unwrap_or_else(|| vec![SCOPE.to_owned()]),
        name_claim: raw
            .name_claim
            .clone()
            .unwrap_or_else(|| NAME_CLAIM.to_owned()),
        groups_claim: raw
            .groups_claim
            .clone()
            .unwrap_or_else(|| GROUPS_CLAIM.to_owned()),
        groups: raw
            .group
            .iter()
            .map(rule)
            .collect::<Result<_, ConfigError>>()?,
    })
}
