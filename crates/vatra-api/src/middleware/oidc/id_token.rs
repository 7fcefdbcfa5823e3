//! Verification of ID tokens (OpenID Connect Core 1.0, section 3.1.3.7).
//!
//! `openidconnect` rejects a token if any standard claim has an unusual type, even one that Vatra never reads. The
//! signature is therefore verified on the original token, and the library validates a copy with only the relevant claims.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use openidconnect::core::{
    CoreIdToken, CoreIdTokenVerifier, CoreJsonWebKey, CoreJwsSigningAlgorithm, CoreProviderMetadata,
};
use openidconnect::{ClientId, JsonWebKey as _, JwsSigningAlgorithm as _, Nonce};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use vatra_node::config::OidcConfig;

/// The claims that establish who issued a token, for whom, and for which sign-in.
const VALIDATED_CLAIMS: [&str; 6] = ["iss", "sub", "aud", "exp", "iat", "nonce"];

#[derive(Deserialize)]
struct Header {
    alg: CoreJwsSigningAlgorithm,
}

/// Returns all claims of `token`, or the reason why its signature, issuer, audience, expiry or nonce is invalid.
pub(super) fn verify(
    config: &OidcConfig,
    provider: &CoreProviderMetadata,
    token: &str,
    nonce: &Nonce,
) -> Result<Value, String> {
    let [header, payload, signature] = Vec::from_iter(token.split('.'))[..] else {
        return Err("it is not a signed JWT; disable the encryption of ID tokens".to_owned());
    };

    let Header { alg } = decode_json(header)?;
    verify_signature(
        config,
        provider,
        &alg,
        &format!("{header}.{payload}"),
        &decode(signature)?,
    )?;

    let claims: Map<String, Value> = decode_json(payload)?;
    let mut validated = claims.clone();
    validated.retain(|name, _| VALIDATED_CLAIMS.contains(&name.as_str()));
    let validated = BASE64_URL_SAFE_NO_PAD.encode(Value::Object(validated).to_string());
    let copy: CoreIdToken = format!("{header}.{validated}.{signature}")
        .parse()
        .map_err(|error| format!("{error}"))?;

    let client_id = ClientId::new(config.client_id.clone());
    let verifier = CoreIdTokenVerifier::new_public_client(
        client_id,
        provider.issuer().clone(),
        Default::default(),
    )
    .insecure_disable_signature_check()
    .set_other_audience_verifier_fn(|audience| config.trusted_audiences.contains(audience));
    copy.claims(&verifier, nonce)
        .map_err(|error| error.to_string())?;

    if let Some(Value::String(party)) = claims.get("azp")
        && *party != config.client_id
    {
        return Err("it was issued to another client".to_owned());
    }

    Ok(Value::Object(claims))
}

fn verify_signature(
    config: &OidcConfig,
    provider: &CoreProviderMetadata,
    algorithm: &CoreJwsSigningAlgorithm,
    message: &str,
    signature: &[u8],
) -> Result<(), String> {
    let is_announced = provider
        .id_token_signing_alg_values_supported()
        .contains(algorithm);
    if !is_announced || *algorithm == CoreJwsSigningAlgorithm::None {
        return Err("it is not signed with an algorithm that the provider announces".to_owned());
    }

    let is_signer = |key: &CoreJsonWebKey| {
        key.verify_signature(algorithm, message.as_bytes(), signature)
            .is_ok()
    };
    let is_valid = if algorithm.uses_shared_secret() {
        // The provider's key set is public, so only the client secret can be the key of a MAC.
        let secret = config.client_secret.clone();
        secret.is_some_and(|secret| is_signer(&CoreJsonWebKey::new_symmetric(secret.into_bytes())))
    } else {
        provider.jwks().keys().iter().any(is_signer)
    };
    if !is_valid {
        return Err("its signature matches none of the provider's keys".to_owned());
    }

    Ok(())
}

fn decode(part: &str) -> Result<Vec<u8>, String> {
    BASE64_URL_SAFE_NO_PAD
        .decode(part)
        .map_err(|error| error.to_string())
}

fn decode_json<T: DeserializeOwned>(part: &str) -> Result<T, String> {
    serde_json::from_slice(&decode(part)?).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use openidconnect::PrivateSigningKey as _;
    use openidconnect::core::CoreHmacKey;
    use serde_json::json;

    use super::*;

    /// Verifies a token that claims to use `algorithm`, is signed with `secret`, and has `overrides` among its claims.
    fn check(algorithm: &str, secret: &str, overrides: &Value) -> Result<Value, String> {
        let issuer = "https://id.example";
        let provider = json!({
            "issuer": issuer, "authorization_endpoint": issuer, "jwks_uri": issuer, "response_types_supported": ["code"],
            "subject_types_supported": ["public"], "id_token_signing_alg_values_supported": ["HS256", "RS256", "none"],
        });
        let config = OidcConfig {
            client_id: "vatra".to_owned(),
            client_secret: Some("secret".to_owned()),
            trusted_audiences: vec!["project".to_owned()],
            ..OidcConfig::default()
        };

        let mut claims = json!({"iss": issuer, "sub": "u1", "aud": "vatra", "iat": 1, "exp": 1_u64 << 33, "nonce": "n"});
        for (name, value) in overrides.as_object().unwrap() {
            claims[name] = value.clone();
        }

        let parts = [json!({"alg": algorithm}), claims];
        let message = parts
            .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature = CoreHmacKey::new(secret)
            .sign(&CoreJwsSigningAlgorithm::HmacSha256, message.as_bytes())
            .unwrap();
        let token = format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature));

        verify(
            &config,
            &serde_json::from_value(provider).unwrap(),
            &token,
            &Nonce::new("n".to_owned()),
        )
    }

    #[test]
    fn unused_claims_may_have_any_shape_and_trusted_audiences_are_accepted() {
        let claims = json!({
            "email_verified": "yes", "updated_at": "today", "address": "Kyiv", "amr": "pwd", "acr": 1, "name": ["Desk"],
            "aud": ["project", "vatra"], "azp": "vatra", "groups": ["duty"],
        });
        assert_eq!(
            check("HS256", "secret", &claims).unwrap()["groups"],
            json!(["duty"])
        );
    }

    #[test]
    fn token_with_a_wrong_signature_or_claim_is_rejected() {
        for (algorithm, secret) in [
            ("HS256", "other"),
            ("RS256", "secret"),
            ("HS512", "secret"),
            ("none", "secret"),
        ] {
            assert!(check(algorithm, secret, &json!({})).is_err(), "{algorithm}");
        }

        for claims in [
            json!({"iss": "https://other.example"}),
            json!({"aud": "project"}),
            json!({"aud": ["vatra", "other"]}),
            json!({"aud": ["vatra", "project"], "azp": "project"}),
            json!({"exp": 2}),
            json!({"nonce": "other"}),
            json!({"nonce": null}),
            json!({"sub": null}),
        ] {
            assert!(check("HS256", "secret", &claims).is_err(), "{claims}");
        }
    }
}
