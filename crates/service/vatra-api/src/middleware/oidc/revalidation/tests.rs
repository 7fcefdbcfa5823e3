//! Tests of revalidation against a provider on the loopback interface.

use axum::http::header::{AUTHORIZATION, HeaderMap};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures::FutureExt as _;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use openidconnect::PrivateSigningKey as _;
use openidconnect::core::{CoreHmacKey, CoreJwsSigningAlgorithm};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use vatra_api_types::Role;
use vatra_config::GroupRule;
use vatra_protocol::pacing::Rate;
use vatra_runtime::caller::Caller;
use vatra_schema::enums::Tlp;

use super::*;
use crate::middleware::auth::{AccessConfig, AccessState, Credential};

const CLIENT_SECRET: &str = "secret";
const RATE: Rate = Rate {
    per_second: 1000,
    burst: 1000,
};

/// The responses of the provider, and the bodies of the requests to its token endpoint.
struct Script {
    token: (u16, Value),
    user_info: (u16, Value),
    requests: Vec<String>,
}

/// A node with one session, whose person was in the groups `duty` and `staff` at the sign-in.
struct Desk {
    script: Arc<Mutex<Script>>,
    server: tokio::task::JoinHandle<()>,
    issuer: String,
    config: AccessConfig,
    authenticator: Authenticator,
    secret: String,
    /// Stands for an open stream.
    stream: Caller,
}

impl Desk {
    async fn new(token: GrantToken, has_groups_in_id_token: bool) -> Desk {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let script = Arc::new(Mutex::new(Script {
            token: (500, Value::Null),
            user_info: (200, json!({"sub": "u1"})),
            requests: Vec::new(),
        }));
        let server = tokio::spawn(serve(listener, issuer.clone(), script.clone()));

        let rule = |name: &str, role| GroupRule {
            name: name.to_owned(),
            role,
            clearance: Tlp::Green,
        };
        let oidc = OidcConfig {
            issuer: issuer.clone(),
            client_id: "vatra".to_owned(),
            client_secret: Some(CLIENT_SECRET.to_owned()),
            redirect_url: "https://node.example/".to_owned(),
            groups_claim: "groups".to_owned(),
            groups: vec![
                rule("duty", Role::Operator),
                rule("staff", Role::Subscriber),
            ],
            ..OidcConfig::default()
        };
        let config = AccessConfig {
            oidc: Some(Arc::new(oidc)),
            ..AccessConfig::default()
        };

        let credential = Credential::Provider {
            issuer: issuer.clone(),
            groups: vec!["duty".to_owned(), "staff".to_owned()],
            grant: Some(Grant {
                subject: "u1".to_owned(),
                token,
                has_groups_in_id_token,
            }),
        };
        let authenticator = Authenticator::new(config.clone(), AccessState::default(), RATE);
        let (secret, _) = authenticator
            .open_session("sso:olena", credential)
            .unwrap()
            .unwrap();

        Desk {
            stream: admit(&authenticator, &secret).unwrap(),
            script,
            server,
            issuer,
            config,
            authenticator,
            secret,
        }
    }

    async fn with_refresh_token() -> Desk {
        Desk::new(
            GrantToken::Refresh(RefreshToken::new("first".to_owned())),
            true,
        )
        .await
    }

    /// Lets the next refresh succeed, with an ID token that has `groups`, unless that is null.
    fn accept_refresh(&self, groups: Value) {
        let mut claims =
            json!({"iss": self.issuer, "sub": "u1", "aud": "vatra", "iat": 1, "exp": 1_u64 << 33});
        if !groups.is_null() {
            claims["groups"] = groups;
        }

        let message = [json!({"alg": "HS256"}), claims]
            .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature = CoreHmacKey::new(CLIENT_SECRET)
            .sign(&CoreJwsSigningAlgorithm::HmacSha256, message.as_bytes())
            .unwrap();
        let id_token = format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature));
        let tokens = json!({"token_type": "Bearer", "access_token": "a", "refresh_token": "second", "id_token": id_token});
        self.script.lock().token = (200, tokens);
    }

    /// Checks the session, and returns whether it and its stream are still open.
    async fn survives_check(&self) -> bool {
        let round = check_all(&self.authenticator, &Provider::new()).await;
        let is_open = admit(&self.authenticator, &self.secret).is_some();

        assert_eq!(round.ended.is_empty(), is_open);
        assert_eq!(
            self.stream.clone().revoked().now_or_never().is_none(),
            is_open
        );
        is_open
    }
}

fn admit(authenticator: &Authenticator, secret: &str) -> Option<Caller> {
    let value = format!("Bearer {secret}").parse().unwrap();
    authenticator
        .authenticate(&HeaderMap::from_iter([(AUTHORIZATION, value)]))
        .ok()
}

async fn serve(listener: TcpListener, issuer: String, script: Arc<Mutex<Script>>) {
    let metadata = json!({
        "issuer": issuer, "authorization_endpoint": issuer, "jwks_uri": format!("{issuer}/keys"),
        "token_endpoint": format!("{issuer}/token"), "userinfo_endpoint": format!("{issuer}/userinfo"),
        "response_types_supported": ["code"], "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["HS256"],
    });

    while let Ok((socket, _)) = listener.accept().await {
        let (metadata, script) = (metadata.clone(), script.clone());
        let respond = hyper::service::service_fn(move |request: Request<Incoming>| {
            let (metadata, script) = (metadata.clone(), script.clone());
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();

                let mut script = script.lock();
                let (status, body) = match head.uri.path() {
                    "/token" => {
                        script
                            .requests
                            .push(String::from_utf8_lossy(&body).into_owned());
                        script.token.clone()
                    }
                    "/userinfo" => script.user_info.clone(),
                    "/keys" => (200, json!({"keys": []})),
                    _ => (200, metadata),
                };
                Response::builder()
                    .status(status)
                    .header("content-type", "application/json")
                    .body(Full::new(Bytes::from(body.to_string())))
            }
        });

        let connection = hyper::server::conn::http1::Builder::new()
            .serve_connection(TokioIo::new(socket), respond);
        tokio::spawn(connection);
    }
}

#[tokio::test]
async fn refusal_of_the_refresh_token_ends_the_session_and_its_streams() {
    for refusal in [
        // Keycloak.
        json!({"error": "invalid_grant", "error_description": "User disabled"}),
        // Entra ID.
        json!({"error": "invalid_grant", "error_description": "AADSTS50057", "error_codes": [50057]}),
        json!({"error": "interaction_required", "error_description": "AADSTS50076"}),
    ] {
        let desk = Desk::with_refresh_token().await;
        desk.script.lock().token = (400, refusal.clone());
        assert!(!desk.survives_check().await, "{refusal}");
    }
}

#[tokio::test]
async fn failing_or_unreachable_provider_ends_no_session() {
    let mut desk = Desk::with_refresh_token().await;
    for failure in [
        (503, json!({"error": "temporarily_unavailable"})),
        (401, json!({"error": "invalid_client"})),
        (403, json!("blocked by a proxy")),
    ] {
        desk.script.lock().token = failure;
        assert!(desk.survives_check().await);
    }
    assert_eq!(desk.script.lock().requests.len(), 3);

    desk.server.abort();
    (&mut desk.server).await.unwrap_err();
    assert!(desk.survives_check().await);
}

#[tokio::test]
async fn loss_of_the_group_that_gave_the_role_ends_the_session() {
    for (groups, survives) in [
        (json!(["staff", "duty", "other"]), true),
        (json!(["duty"]), true),
        (json!(["staff"]), false),
        (Value::Null, false),
    ] {
        let desk = Desk::with_refresh_token().await;
        desk.accept_refresh(groups.clone());
        assert_eq!(desk.survives_check().await, survives, "{groups}");
    }
}

#[tokio::test]
async fn rotated_refresh_token_outlasts_a_failed_check_and_a_restart() {
    let mut desk = Desk::with_refresh_token().await;
    desk.accept_refresh(Value::Null);
    desk.script.lock().user_info = (503, Value::Null);
    assert!(desk.survives_check().await);

    let saved = desk.authenticator.take_changed_state().unwrap();
    assert!(!format!("{saved:?}").contains("second"));
    let saved = serde_json::from_value(json!(saved)).unwrap();
    desk.authenticator = Authenticator::new(desk.config.clone(), saved, RATE);
    desk.stream = admit(&desk.authenticator, &desk.secret).unwrap();

    assert!(desk.survives_check().await);
    assert!(desk.script.lock().requests[1].contains("refresh_token=second"));
}

#[tokio::test]
async fn user_info_decides_without_a_refresh_token() {
    let no_groups = json!({"sub": "u1"});
    for (has_groups_in_id_token, response, survives) in [
        (false, (200, json!({"sub": "u1", "groups": ["duty"]})), true),
        (false, (200, no_groups.clone()), false),
        (true, (200, no_groups), true),
        (true, (200, json!({"sub": "u1", "groups": []})), false),
        (true, (401, json!({"error": "invalid_token"})), false),
        (false, (502, Value::Null), true),
    ] {
        let token = GrantToken::Access(AccessToken::new("a".to_owned()));
        let desk = Desk::new(token, has_groups_in_id_token).await;
        desk.script.lock().user_info = response.clone();
        assert_eq!(desk.survives_check().await, survives, "{response:?}");
    }
}
