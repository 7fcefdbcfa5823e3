//! The settings of single sign-on, and validation of the `[api.oidc]` section.

use std::fmt;
use std::path::{Path, PathBuf};

use toml::Spanned;
use url::Url;
use vatra_api_types::Role;
use vatra_egress::address::is_loopback;
use vatra_schema::enums::Tlp;

use super::error::ConfigError;
use super::schema::{GROUPS_CLAIM, NAME_CLAIM, RawGroup, RawOidc, SCOPE};
use super::text::ConfigText;
use super::tokens::read_permissions;

/// Settings of the identity provider.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct OidcConfig {
    /// Issuer identifier, exactly as the provider states it.
    pub issuer: String,
    /// Client ID of this node at the provider.
    pub client_id: String,
    /// Client secret, or `None` for a public client.
    pub client_secret: Option<String>,
    /// URL of this node's console, to which the provider sends the browser back.
    pub redirect_url: String,
    /// File with the CA certificates for the provider, or `None` to use those of the system.
    pub ca_file: Option<PathBuf>,
    /// Scopes to request in addition to `openid`.
    pub scopes: Vec<String>,
    /// Claim that contains the person's name.
    pub name_claim: String,
    /// Claim that lists the person's groups.
    pub groups_claim: String,
    /// Audiences that an ID token may list in addition to the client ID.
    pub trusted_audiences: Vec<String>,
    /// Permissions by group. The first rule that matches applies.
    pub groups: Vec<GroupRule>,
}

/// The permissions of the members of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRule {
    /// Name of the group at the provider.
    pub name: String,
    /// Permission level.
    pub role: Role,
    /// Most restrictive TLP label that the members may read.
    pub clearance: Tlp,
}

impl fmt::Debug for OidcConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OidcConfig")
            .field("issuer", &self.issuer)
            .finish_non_exhaustive()
    }
}

impl OidcConfig {
    /// Returns whether `url` uses HTTPS, or HTTP to a loopback address.
    #[must_use]
    pub fn is_secure_url(url: &str) -> bool {
        let Ok(url) = Url::parse(url) else {
            return false;
        };
        url.scheme() == "https" || (url.scheme() == "http" && is_loopback(&url))
    }

    /// Returns the origin of the console as browsers send it, or `None` if `redirect_url` is not a URL.
    #[must_use]
    pub fn console_origin(&self) -> Option<String> {
        Some(
            Url::parse(&self.redirect_url)
                .ok()?
                .origin()
                .ascii_serialization(),
        )
    }

    /// Returns the first rule that applies to a member of `groups`.
    #[must_use]
    pub fn rule_for(&self, groups: &[String]) -> Option<&GroupRule> {
        self.groups.iter().find(|rule| groups.contains(&rule.name))
    }
}

/// Returns the settings of the identity provider, resolving a relative path against `dir`.
///
/// The provider is not contacted and the CA file is not read, so that a node starts without them.
pub(crate) fn read(
    config: &ConfigText,
    raw: &RawOidc,
    dir: &Path,
) -> Result<OidcConfig, ConfigError> {
    let url = |key: &str, raw: &Spanned<String>| match raw.get_ref() {
        url if OidcConfig::is_secure_url(url) && !url.contains(['?', '#']) => Ok(url.clone()),
        _ => Err(config.error(
            key,
            raw,
            "expected an https:// URL without a query (http:// only on a loopback address)",
        )),
    };

    let redirect_url = url("api.oidc.redirect_url", &raw.redirect_url)?;
    if !redirect_url.ends_with('/') {
        let allowed = "expected the URL of the console with a trailing slash, such as https://node.example.org:4443/";
        return Err(config.error("api.oidc.redirect_url", &raw.redirect_url, allowed));
    }
    if raw.group.is_empty() {
        let allowed =
            "nobody could sign in; add an [[api.oidc.group]] table with a name and a role";
        return Err(config.error("api.oidc.issuer", &raw.issuer, allowed));
    }

    let rule = |group: &RawGroup| {
        // A person with a restricted role could not use the console.
        let (role, clearance) = read_permissions(
            config,
            "api.oidc.group",
            &Role::GENERAL,
            &group.role,
            group.tlp.as_ref(),
        )?;
        Ok(GroupRule {
            name: group.name.clone(),
            role: role.into(),
            clearance,
        })
    };

    let client_secret = config.secret(
        "api.oidc.client_secret",
        raw.client_secret.as_ref(),
        raw.client_secret_file.as_ref(),
        dir,
    )?;

    Ok(OidcConfig {
        issuer: url("api.oidc.issuer", &raw.issuer)?,
        client_id: raw.client_id.clone(),
        // An empty secret would be a valid key for tokens that are signed with HMAC.
        client_secret: client_secret
            .map(Spanned::into_inner)
            .filter(|secret| !secret.is_empty()),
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
        trusted_audiences: raw.trusted_audiences.clone(),
        groups: raw
            .group
            .iter()
            .map(rule)
            .collect::<Result<_, ConfigError>>()?,
    })
}
