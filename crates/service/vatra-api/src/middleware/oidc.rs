//! Single sign-on with OpenID Connect Core 1.0: the authorization code flow with PKCE (RFC 7636).
//!
//! The node keeps no state for a sign-in in progress, so unauthenticated clients cannot fill a table. The browser holds
//! a random secret in a cookie, and the `state`, the `nonce` and the PKCE verifier are all derived from that secret.
//! Afterwards, [`revalidation`] asks the provider regularly whether the person still has access. See
//! docs/design/access.md.

mod id_token;
pub(crate) mod revalidation;

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::http::header::{ACCEPT, AUTHORIZATION, HeaderMap};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreProviderMetadata, CoreTokenResponse,
};
use openidconnect::url::Url;
use openidconnect::{
    AccessToken, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet,
    EndpointNotSet, EndpointSet, HttpRequest, HttpResponse, IssuerUrl, Nonce,
    OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError,
    Scope,
};
use serde_json::Value;
use subtle::ConstantTimeEq as _;
use tokio::sync::{Mutex, Semaphore};
use vatra_config::OidcConfig;
use vatra_egress::http::{ProxyPolicy, client_builder};
use vatra_egress::tls::ServerSettings;
use vatra_protocol::Sha256;
use vatra_protocol::text::truncate;

use self::revalidation::{Grant, GrantToken};
use super::cookies;

/// Timeout for one request to the provider.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response from the provider, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Time for which the provider's metadata, or a failure to fetch it, is reused.
const METADATA_TTL: Duration = Duration::from_secs(5);
/// Maximum number of concurrent code exchanges.
const EXCHANGES_MAX: usize = 8;

/// Maximum length of [`Person::evidence`] in characters.
const EVIDENCE_CHARS_MAX: usize = 1_000;

/// The two cookies of single sign-on.
#[derive(Clone, Copy)]
pub(crate) enum Cookie {
    /// The secret of a sign-in in progress.
    Login,
    /// The secret of a session.
    Session,
}

impl Cookie {
    /// Returns a `Set-Cookie` value (RFC 6265). A lifetime of 0 seconds deletes the cookie.
    pub(crate) fn set(self, config: &OidcConfig, value: &str, seconds: u64) -> String {
        let name = self.name(config);
        let secure = if name.starts_with("__Host-") {
            "; Secure"
        } else {
            ""
        };
        format!("{name}={value}; {}{secure}", cookies::attributes(seconds))
    }

    pub(crate) fn read<'h>(self, config: &OidcConfig, headers: &'h HeaderMap) -> Option<&'h str> {
        cookies::read(headers, &self.name(config))
    }

    /// Browsers share cookies between the ports of a host, so the name depends on the console's URL.
    fn name(self, config: &OidcConfig) -> String {
        let prefix = if config.redirect_url.starts_with("https:") {
            "__Host-"
        } else {
            ""
        };
        let purpose = match self {
            Cookie::Login => "login",
            Cookie::Session => "session",
        };

        let console = hex::encode(&Sha256::digest(&config.redirect_url)[..4]);
        format!("{prefix}vatra-{purpose}-{console}")
    }
}

/// Failure of a sign-in.
#[derive(Clone, Debug)]
pub(crate) enum SignInError {
    /// The provider is unreachable, or its response is malformed.
    Unavailable(String),
    /// The credentials are invalid. `reason` is safe for the audit log.
    Rejected {
        reason: &'static str,
        detail: String,
    },
}

/// A person whom the provider has authenticated.
pub(crate) struct Person {
    pub(crate) grant: Grant,
    pub(crate) name: String,
    pub(crate) groups: Vec<String>,
    /// Whether the provider has left out the groups because there are too many.
    pub(crate) has_group_overage: bool,
    /// What the provider sent in place of the groups, for the log of a refused sign-in.
    pub(crate) evidence: String,
}

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;
type Discovered = Result<Arc<Endpoints>, SignInError>;

/// The provider's metadata and keys, and the clients that contact it.
struct Endpoints {
    metadata: CoreProviderMetadata,
    client: Client,
    http: reqwest::Client,
}

impl Endpoints {
    /// Returns an HTTP client for the token endpoint that moves the ID token of a response to `id_token`, before the
    /// library parses it. See the `id_token` module.
    fn token_client(
        &self,
        id_token: &Arc<OnceLock<String>>,
    ) -> impl Fn(HttpRequest) -> BoxFuture<'static, io::Result<HttpResponse>> + use<> {
        let http = self.http.clone();
        let received = Arc::clone(id_token);
        move |request| {
            let sending = send(http.clone(), request);
            let received = Arc::clone(&received);
            async move {
                let mut response = sending.await?;
                if let Ok(Value::Object(mut fields)) = serde_json::from_slice(response.body())
                    && let Some(Value::String(token)) = fields.remove("id_token")
                {
                    received.get_or_init(|| token);
                    *response.body_mut() = Value::Object(fields).to_string().into_bytes();
                }
                Ok(response)
            }
            .boxed()
        }
    }

    /// Redeems an authorization code. Returns the unverified ID token and the other tokens.
    async fn exchange(
        &self,
        code: String,
        verifier: PkceCodeVerifier,
    ) -> Result<(String, CoreTokenResponse), SignInError> {
        let id_token = Arc::default();
        let send = self.token_client(&id_token);

        let request = self
            .client
            .exchange_code(AuthorizationCode::new(code))
            .map_err(|error| unavailable(&error))?;
        let response = match request
            .set_pkce_verifier(verifier)
            .request_async(&send)
            .await
        {
            Ok(response) => response,
            Err(RequestTokenError::ServerResponse(response)) => {
                return Err(rejected("invalid authorization code", response));
            }
            Err(error) => return Err(unavailable(&error)),
        };

        let id_token = id_token
            .get()
            .cloned()
            .ok_or_else(|| rejected("invalid ID token", "the provider sent none"))?;
        Ok((id_token, response))
    }

    /// Returns the claims about `subject` from the UserInfo endpoint, if the provider has one (Core, section 5.3).
    async fn user_info(
        &self,
        token: &AccessToken,
        subject: &str,
    ) -> Result<Option<Value>, SignInError> {
        let Some(url) = self.metadata.userinfo_endpoint() else {
            return Ok(None);
        };

        let request = axum::http::Request::get(url.as_str())
            .header(ACCEPT, "application/json")
            .header(AUTHORIZATION, format!("Bearer {}", token.secret()))
            .body(Vec::new())
            .map_err(|error| unavailable(&error))?;
        let response = send(self.http.clone(), request)
            .await
            .map_err(|error| unavailable(&error))?;

        let status = response.status();
        if status == StatusCode::UNAUTHORIZED {
            return Err(rejected(
                "invalid access token",
                "the UserInfo endpoint refused it",
            ));
        }

        match serde_json::from_slice::<Value>(response.body()) {
            Ok(claims) if status.is_success() && claims["sub"] == subject => Ok(Some(claims)),
            _ => Err(SignInError::Unavailable(format!(
                "its UserInfo response ({status}) is not a JSON object about the same subject"
            ))),
        }
    }
}

/// The connection to the identity provider.
pub(crate) struct Provider {
    cached: Mutex<Option<(Instant, Arc<OidcConfig>, Discovered)>>,
    exchanges: Semaphore,
}

impl Provider {
    pub(crate) fn new() -> Provider {
        Provider {
            cached: Mutex::default(),
            exchanges: Semaphore::new(EXCHANGES_MAX),
        }
    }

    /// Returns the URL at which the browser that holds `secret` signs in.
    pub(crate) async fn authorization_url(
        &self,
        config: &Arc<OidcConfig>,
        secret: &str,
    ) -> Result<String, SignInError> {
        let state = CsrfToken::new(derive(secret, "state"));
        let nonce = Nonce::new(derive(secret, "nonce"));
        let verifier = PkceCodeVerifier::new(derive(secret, "verifier"));
        let discovered = self.discover(config).await?;
        let request = discovered.client.authorize_url(
            CoreAuthenticationFlow::AuthorizationCode,
            || state,
            || nonce,
        );
        let request =
            request.set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&verifier));
        Ok(request.add_scopes(scopes(config)).url().0.into())
    }

    /// Redeems an authorization code, and verifies the signature, issuer, audience, expiry and nonce of the ID token.
    pub(crate) async fn authenticate(
        &self,
        config: &Arc<OidcConfig>,
        secret: &str,
        state: &str,
        code: String,
    ) -> Result<Person, SignInError> {
        if !bool::from(state.as_bytes().ct_eq(derive(secret, "state").as_bytes())) {
            return Err(rejected(
                "invalid state",
                "the sign-in was started in another browser or tab",
            ));
        }

        let _permit = self
            .exchanges
            .acquire()
            .await
            .map_err(|error| unavailable(&error))?;

        let discovered = self.discover(config).await?;
        let verifier = PkceCodeVerifier::new(derive(secret, "verifier"));
        let (token, tokens) = discovered.exchange(code, verifier).await?;

        let nonce = Nonce::new(derive(secret, "nonce"));
        let claims = id_token::verify(config, &discovered.metadata, &token, Some(&nonce)).map_err(
            |reason| {
                tracing::warn!(?reason, "rejected ID token");
                rejected("invalid ID token", reason)
            },
        )?;
        let subject = claims["sub"].as_str().unwrap_or_default().to_owned();
        let mut sources = vec![claims];
        let has_groups_in_id_token = claim(&sources, &config.groups_claim).is_some();

        // With the code flow, a provider may return these claims only from the UserInfo endpoint (Core, section 5.4).
        let lacks_claim = claim(&sources, &config.name_claim).is_none()
            || claim(&sources, &config.groups_claim).is_none();
        if lacks_claim {
            sources.extend(
                discovered
                    .user_info(tokens.access_token(), &subject)
                    .await?,
            );
        }

        let token = match tokens.refresh_token() {
            Some(token) => GrantToken::Refresh(token.clone()),
            None if discovered.metadata.userinfo_endpoint().is_some() => {
                tracing::warn!(
                    "the identity provider issued no refresh token, so the session ends with its access token; \
                     allow refresh tokens for the client, or add offline_access to api.oidc.scopes"
                );
                GrantToken::Access(tokens.access_token().clone())
            }
            None => {
                return Err(rejected(
                    "no refresh token",
                    "the node could not notice a disabled account; ask an administrator to allow refresh tokens for \
                     the client, or to add offline_access to api.oidc.scopes",
                ));
            }
        };

        let name = claim(&sources, &config.name_claim)
            .and_then(Value::as_str)
            .unwrap_or(&subject)
            .to_owned();
        Ok(Person {
            grant: Grant {
                subject,
                token,
                has_groups_in_id_token,
            },
            name,
            groups: groups_in(&sources, &config.groups_claim),
            has_group_overage: has_overage(&sources, &config.groups_claim),
            evidence: describe_groups_claim(&sources, &config.groups_claim),
        })
    }

    async fn discover(&self, config: &Arc<OidcConfig>) -> Discovered {
        // Concurrent sign-ins wait for one request, so that anonymous clients cannot flood the provider.
        let mut cached = self.cached.lock().await;
        match &*cached {
            Some((at, used, result)) if at.elapsed() < METADATA_TTL && used == config => {
                result.clone()
            }
            _ => {
                let result = discover(config).await;
                cached
                    .insert((Instant::now(), config.clone(), result))
                    .2
                    .clone()
            }
        }
    }
}

/// Returns the scopes to request besides `openid`.
///
/// Entra ID issues a refresh token only for `offline_access`. Other providers do not get that scope unasked, because they
/// may refuse the sign-in: Keycloak does so for a user who lacks the role of that name.
fn scopes(config: &OidcConfig) -> Vec<Scope> {
    const OFFLINE_ACCESS: &str = "offline_access";
    const ENTRA_ISSUERS: [&str; 3] = [
        "https://login.microsoftonline.com/",
        "https://login.microsoftonline.us/",
        "https://login.partner.microsoftonline.cn/",
    ];

    let mut scopes = config.scopes.clone();
    let is_entra = ENTRA_ISSUERS
        .iter()
        .any(|start| config.issuer.starts_with(start));
    if is_entra && !scopes.iter().any(|scope| scope == OFFLINE_ACCESS) {
        scopes.push(OFFLINE_ACCESS.to_owned());
    }

    scopes.into_iter().map(Scope::new).collect()
}

/// Fetches the provider's metadata and signing keys (OpenID Connect Discovery 1.0).
async fn discover(config: &Arc<OidcConfig>) -> Discovered {
    let settings = config.clone();
    let http = tokio::task::spawn_blocking(move || http_client(&settings))
        .await
        .map_err(|error| unavailable(&error))?;
    let http = http.map_err(|error| unavailable(&*error))?;
    let issuer = IssuerUrl::new(config.issuer.clone()).map_err(|error| unavailable(&error))?;
    let redirect =
        RedirectUrl::new(config.redirect_url.clone()).map_err(|error| unavailable(&error))?;

    let metadata =
        CoreProviderMetadata::discover_async(issuer, &|request| send(http.clone(), request)).await;
    let metadata = metadata.map_err(|error| unavailable(&error))?;
    if !OidcConfig::is_secure_url(metadata.authorization_endpoint()) {
        return Err(SignInError::Unavailable(
            "its authorization endpoint does not use HTTPS".to_owned(),
        ));
    }

    let id = ClientId::new(config.client_id.clone());
    let secret = config.client_secret.clone().map(ClientSecret::new);
    let client =
        CoreClient::from_provider_metadata(metadata.clone(), id, secret).set_redirect_uri(redirect);
    Ok(Arc::new(Endpoints {
        metadata,
        client,
        http,
    }))
}

fn http_client(config: &OidcConfig) -> Result<reqwest::Client, Box<dyn Error + Send + Sync>> {
    const CA_FILE_BYTES_MAX: usize = 4 << 20;

    let read = |path: &PathBuf| {
        vatra_config::read_text_file(path, CA_FILE_BYTES_MAX)
            .map_err(|error| format!("api.oidc.ca_file: {error}"))
    };
    let ca = config.ca_file.as_ref().map(read).transpose()?;
    let settings = ServerSettings {
        ca: ca.as_deref(),
        ..ServerSettings::default()
    };
    let tls = settings.client_config()?;

    let proxy = ProxyPolicy::default_for(&Url::parse(&config.issuer)?);
    Ok(client_builder(tls, proxy)
        .timeout(REQUEST_TIMEOUT)
        .build()?)
}

async fn send(client: reqwest::Client, request: HttpRequest) -> io::Result<HttpResponse> {
    if !OidcConfig::is_secure_url(&request.uri().to_string()) {
        return Err(io::Error::other("one of its endpoints does not use HTTPS"));
    }

    let mut response = client
        .execute(request.try_into().map_err(io::Error::other)?)
        .await
        .map_err(io::Error::other)?;
    let mut result = HttpResponse::new(Vec::new());
    *result.status_mut() = response.status();
    *result.headers_mut() = response.headers().clone();

    while let Some(chunk) = response.chunk().await.map_err(io::Error::other)? {
        if result.body().len() + chunk.len() > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "its response exceeds {RESPONSE_BYTES_MAX} bytes"
            )));
        }
        result.body_mut().extend_from_slice(&chunk);
    }

    Ok(result)
}

/// Returns the claim `name` from the first source that has it. Dots select a nested claim, as in `realm_access.roles`.
fn claim<'c>(sources: &'c [Value], name: &str) -> Option<&'c Value> {
    let find = |claims: &'c Value| {
        claims
            .get(name)
            .or_else(|| name.split('.').try_fold(claims, |it, key| it.get(key)))
    };
    sources.iter().find_map(find)
}

/// Returns the groups in the claim `name`. Keycloak and Entra ID omit the claim for a person who has none.
fn groups_in(sources: &[Value], name: &str) -> Vec<String> {
    match claim(sources, name) {
        Some(Value::Array(groups)) => groups
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
        Some(Value::String(group)) => vec![group.clone()],
        _ => Vec::new(),
    }
}

/// Returns whether the claim `name` is only referred to, as Entra ID does with more than 200 groups.
fn has_overage(sources: &[Value], name: &str) -> bool {
    let refers_to_it = |claims: &Value| claims["_claim_names"].get(name).is_some();
    claim(sources, name).is_none() && sources.iter().any(refers_to_it)
}

/// Describes the value of the claim `name` or, if it is missing, the names of the claims that arrived instead.
fn describe_groups_claim(sources: &[Value], name: &str) -> String {
    let description = match claim(sources, name) {
        Some(value) => value.to_string(),
        None => {
            let names = sources
                .iter()
                .filter_map(Value::as_object)
                .flat_map(|claims| claims.keys());
            format!("no such claim, but {:?}", BTreeSet::from_iter(names))
        }
    };

    truncate(&description, EVIDENCE_CHARS_MAX)
}

/// Returns 43 characters that depend on `secret` and `purpose`, and reveal neither.
fn derive(secret: &str, purpose: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(format!("vatra oidc {purpose} v1 {secret}")))
}

fn rejected(reason: &'static str, detail: impl ToString) -> SignInError {
    SignInError::Rejected {
        reason,
        detail: format!("{reason}: {}", detail.to_string()),
    }
}

fn unavailable(error: &dyn Error) -> SignInError {
    let causes = std::iter::successors(Some(error), |cause| (*cause).source());
    SignInError::Unavailable(Vec::from_iter(causes.map(ToString::to_string)).join(": "))
}

#[cfg(test)]
mod tests {
    use axum::http::header::COOKIE;
    use serde_json::json;

    use super::*;

    #[test]
    fn claims_are_found_by_name_or_path_in_the_first_source_that_has_them() {
        let sources = [
            json!({"a.example/roles": 1, "realm": {"roles": 2}}),
            json!({"groups": 3, "a.example/roles": 4}),
        ];
        let found = ["a.example/roles", "realm.roles", "groups", "realm.groups"]
            .map(|name| claim(&sources, name));
        assert_eq!(
            found,
            [Some(&json!(1)), Some(&json!(2)), Some(&json!(3)), None]
        );
    }

    #[test]
    fn cookie_is_secure_over_https_and_specific_to_its_console() {
        let config = |url: &str| OidcConfig {
            redirect_url: url.to_owned(),
            ..OidcConfig::default()
        };
        let one = config("https://node.example:4443/");
        let other = config("https://node.example:4444/");
        let line = Cookie::Session.set(&one, "secret", 60);
        assert!(
            line.starts_with("__Host-") && line.ends_with("HttpOnly; SameSite=Strict; Secure"),
            "{line}"
        );

        let sent = format!("theme=dark; {}", line.split(';').next().unwrap());
        let headers = HeaderMap::from_iter([(COOKIE, sent.parse().unwrap())]);
        assert_eq!(Cookie::Session.read(&one, &headers), Some("secret"));
        assert_eq!(
            Cookie::Login
                .read(&one, &headers)
                .or(Cookie::Session.read(&other, &headers)),
            None
        );
    }

    #[test]
    fn only_entra_id_is_asked_for_offline_access() {
        let requested = |issuer: &str| {
            scopes(&OidcConfig {
                issuer: issuer.to_owned(),
                ..OidcConfig::default()
            })
        };

        let offline = Scope::new("offline_access".to_owned());
        assert_eq!(
            requested("https://login.microsoftonline.com/tenant/v2.0"),
            [offline]
        );
        assert!(requested("https://id.example/realms/staff").is_empty());
    }

    #[test]
    fn plain_http_is_accepted_only_on_loopback() {
        assert!(
            ["https://id.example", "http://127.0.0.1:9/"]
                .into_iter()
                .all(OidcConfig::is_secure_url)
        );
        assert!(
            !["http://id.example", "http://localhost.example", "id"]
                .into_iter()
                .any(OidcConfig::is_secure_url)
        );
    }

    /// The token follows Microsoft's "ID token claims reference", section "Groups overage claim".
    #[test]
    fn group_overage_is_told_from_having_no_group() {
        let overage = json!({"_claim_names": {"groups": "src1"}, "_claim_sources": {"src1": {}}});
        let user_info = json!({"groups": ["duty"]});

        assert!(has_overage(std::slice::from_ref(&overage), "groups"));
        assert!(!has_overage(std::slice::from_ref(&overage), "roles"));
        assert!(!has_overage(&[overage, user_info], "groups"));
        assert!(!has_overage(&[json!({"sub": "u1"})], "groups"));
    }

    #[test]
    fn refusal_tells_other_groups_from_a_missing_claim() {
        let describe = |claims| describe_groups_claim(&[claims], "groups");
        assert_eq!(describe(json!({"groups": ["/duty"]})), r#"["/duty"]"#);
        assert_eq!(
            describe(json!({"email": "desk@cert.example", "roles": []})),
            r#"no such claim, but {"email", "roles"}"#
        );
    }
}
