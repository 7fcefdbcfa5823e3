//! Verification of ID tokens (OpenID Connect Core 1.0, section 3.1.3.7).
//!
//! `openidconnect` selects the algorithm and the key, and validates the claims. However, it cannot parse a token if any
//! standard claim has an unusual type, even one that Vatra never reads. It therefore receives a copy with only the
//! relevant claims. The copy encloses the original token in place of a signature, and [`Key`] verifies that original.

use std::error::Error;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use openidconnect::core::{
    CoreIdToken, CoreJsonWebKey, CoreJsonWebKeyType, CoreJsonWebKeyUse, CoreJwsSigningAlgorithm,
    CoreProviderMetadata,
};
use openidconnect::{
    ClientId, ClientSecret, IdTokenVerifier, JsonWebKey, JsonWebKeyAlgorithm, JsonWebKeyId,
    JsonWebKeySet, Nonce, SignatureVerificationError,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use vatra_config::OidcConfig;

/// The claims that establish who issued a token, for whom, and for which sign-in.
const VALIDATED_CLAIMS: [&str; 6] = ["iss", "sub", "aud", "exp", "iat", "nonce"];

/// Returns all claims of `token`, or the reason why its signature, issuer, audience, expiry or nonce is invalid.
///
/// `nonce` is `None` for the response to a refresh, which no browser has carried (section 12.2).
pub(super) fn verify(
    config: &OidcConfig,
    provider: &CoreProviderMetadata,
    token: &str,
    nonce: Option<&Nonce>,
) -> Result<Value, String> {
    let [header, payload, _signature] = Vec::from_iter(token.split('.'))[..] else {
        return Err("it is not a signed JWT; disable the encryption of ID tokens".to_owned());
    };

    let payload = BASE64_URL_SAFE_NO_PAD
        .decode(payload)
        .map_err(|error| describe(&error))?;
    let claims: Map<String, Value> =
        serde_json::from_slice(&payload).map_err(|error| describe(&error))?;

    let mut validated = claims.clone();
    validated.retain(|name, _| VALIDATED_CLAIMS.contains(&name.as_str()));
    let validated = BASE64_URL_SAFE_NO_PAD.encode(Value::Object(validated).to_string());
    let original = BASE64_URL_SAFE_NO_PAD.encode(token);
    let copy = format!("{header}.{validated}.{original}")
        .parse::<CoreIdToken>()
        .map_err(|error| describe(&error))?;

    let verifier = verifier(config, provider);
    let verified = match nonce {
        Some(nonce) => copy.claims(&verifier, nonce),
        None => copy.claims(&verifier, |_: Option<&Nonce>| Ok(())),
    };
    verified.map_err(|error| describe(&error))?;

    if let Some(Value::String(party)) = claims.get("azp")
        && *party != config.client_id
    {
        return Err("it was issued to another client".to_owned());
    }

    Ok(Value::Object(claims))
}

fn verifier<'a>(
    config: &'a OidcConfig,
    provider: &CoreProviderMetadata,
) -> IdTokenVerifier<'a, Key> {
    let id = ClientId::new(config.client_id.clone());
    let issuer = provider.issuer().clone();
    let keys = provider.jwks().keys().iter().cloned().map(Key);
    let keys = JsonWebKeySet::new(keys.collect());

    let verifier = match config.client_secret.clone().map(ClientSecret::new) {
        Some(secret) => IdTokenVerifier::new_confidential_client(id, secret, issuer, keys),
        None => IdTokenVerifier::new_public_client(id, issuer, keys),
    };
    verifier
        .set_allowed_algs(provider.id_token_signing_alg_values_supported().clone())
        .set_other_audience_verifier_fn(|audience| config.trusted_audiences.contains(audience))
}

fn describe(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// A key that accepts the copy of a token if it has signed the original that the copy encloses.
#[derive(Clone, Debug, Deserialize, Serialize)]
struct Key(CoreJsonWebKey);

impl JsonWebKey for Key {
    type KeyUse = CoreJsonWebKeyUse;
    type SigningAlgorithm = CoreJwsSigningAlgorithm;

    fn verify_signature(
        &self,
        algorithm: &CoreJwsSigningAlgorithm,
        _copy: &[u8],
        original: &[u8],
    ) -> Result<(), SignatureVerificationError> {
        let malformed = || SignatureVerificationError::Other("malformed signature".to_owned());
        let original = str::from_utf8(original).map_err(|_| malformed())?;
        let (message, signature) = original.rsplit_once('.').ok_or_else(malformed)?;
        let signature = BASE64_URL_SAFE_NO_PAD
            .decode(signature)
            .map_err(|_| malformed())?;

        self.0
            .verify_signature(algorithm, message.as_bytes(), &signature)
    }

    fn key_id(&self) -> Option<&JsonWebKeyId> {
        self.0.key_id()
    }

    fn key_type(&self) -> &CoreJsonWebKeyType {
        self.0.key_type()
    }

    fn key_use(&self) -> Option<&CoreJsonWebKeyUse> {
        self.0.key_use()
    }

    fn signing_alg(&self) -> JsonWebKeyAlgorithm<&CoreJwsSigningAlgorithm> {
        self.0.signing_alg()
    }

    fn new_symmetric(key: Vec<u8>) -> Key {
        Key(CoreJsonWebKey::new_symmetric(key))
    }

    fn hash_bytes(
        &self,
        bytes: &[u8],
        algorithm: &CoreJwsSigningAlgorithm,
    ) -> Result<Vec<u8>, String> {
        self.0.hash_bytes(bytes, algorithm)
    }
}

#[cfg(test)]
mod tests {
    use openidconnect::PrivateSigningKey as _;
    use openidconnect::core::{CoreEdDsaPrivateSigningKey, CoreHmacKey};
    use serde_json::json;

    use super::*;

    const ISSUER: &str = "https://id.example";

    /// Returns the signed part of a token that has `overrides` among its claims.
    fn message(header: Value, overrides: &Value) -> String {
        let mut claims = json!({"iss": ISSUER, "sub": "u1", "aud": "vatra", "iat": 1, "exp": 1_u64 << 33, "nonce": "n"});
        for (name, value) in overrides.as_object().unwrap() {
            claims[name] = value.clone();
        }

        [header, claims]
            .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".")
    }

    /// Verifies a token from a provider that publishes `keys`.
    fn check_with(
        keys: Vec<CoreJsonWebKey>,
        message: &str,
        signature: &[u8],
    ) -> Result<Value, String> {
        let provider = json!({
            "issuer": ISSUER, "authorization_endpoint": ISSUER, "jwks_uri": ISSUER, "response_types_supported": ["code"],
            "subject_types_supported": ["public"], "id_token_signing_alg_values_supported": ["HS256", "RS256", "EdDSA", "none"],
        });
        let provider: CoreProviderMetadata = serde_json::from_value(provider).unwrap();
        let provider = provider.set_jwks(JsonWebKeySet::new(keys));
        let config = OidcConfig {
            client_id: "vatra".to_owned(),
            client_secret: Some("secret".to_owned()),
            trusted_audiences: vec!["project".to_owned()],
            ..OidcConfig::default()
        };

        let token = format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature));
        verify(
            &config,
            &provider,
            &token,
            Some(&Nonce::new("n".to_owned())),
        )
    }

    /// Verifies a token that claims to use `algorithm`, is signed with `secret`, and has `overrides` among its claims.
    fn check(algorithm: &str, secret: &str, overrides: &Value) -> Result<Value, String> {
        let message = message(json!({"alg": algorithm}), overrides);
        let signature = CoreHmacKey::new(secret)
            .sign(&CoreJwsSigningAlgorithm::HmacSha256, message.as_bytes())
            .unwrap();

        // A published key is no secret, so it must never verify a MAC.
        let published = CoreJsonWebKey::new_symmetric(b"other".to_vec());
        check_with(vec![published], &message, &signature)
    }

    /// Returns an Ed25519 key whose seed is derived from the first letter of its ID.
    fn signing_key(id: &str) -> CoreEdDsaPrivateSigningKey {
        let mut der = hex::decode("302e020100300506032b657004220420").unwrap();
        der.extend([id.as_bytes()[0]; 32]);

        let der = base64::prelude::BASE64_STANDARD.encode(der);
        let pem = format!("-----BEGIN PRIVATE KEY-----\n{der}\n-----END PRIVATE KEY-----\n");
        let id = JsonWebKeyId::new(id.to_owned());
        CoreEdDsaPrivateSigningKey::from_ed25519_pem(&pem, Some(id)).unwrap()
    }

    #[test]
    fn named_key_must_have_signed_every_claim() {
        let keys = ["old", "new"].map(|id| signing_key(id).as_verification_key());
        let token = |id: &str, group: &str| {
            message(
                json!({"alg": "EdDSA", "kid": id}),
                &json!({"groups": group}),
            )
        };
        let is_accepted = |presented: String, signed: String| {
            let signature = signing_key("new")
                .sign(&CoreJwsSigningAlgorithm::EdDsa, signed.as_bytes())
                .unwrap();
            check_with(keys.to_vec(), &presented, &signature).is_ok()
        };

        assert!(is_accepted(token("new", "duty"), token("new", "duty")));
        assert!(!is_accepted(token("new", "admin"), token("new", "duty")));
        assert!(!is_accepted(token("old", "duty"), token("old", "duty")));
        assert!(!is_accepted(token("other", "duty"), token("other", "duty")));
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
