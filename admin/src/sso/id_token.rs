//! Verification of an ID token.
//!
//! `openidconnect` cannot parse a token in which any standard claim has an unexpected form, such as Auth0's `updated_at` or
//! Google's short issuer. So the signature is checked on the original token, and the library then checks a copy that
//! has only the protocol's claims.

use data_encoding::BASE64URL_NOPAD;
use openidconnect::core::{
    CoreIdToken, CoreIdTokenVerifier, CoreJsonWebKey, CoreJwsSigningAlgorithm, CoreProviderMetadata,
};
use openidconnect::{ClientId, JsonWebKey as _, JwsSigningAlgorithm as _, Nonce};
use quire_web::outgoing::root_cause;
use serde_json::{Map, Value};

use crate::sso::settings::SsoSettings;

const PROTOCOL_CLAIMS: [&str; 6] = ["iss", "sub", "aud", "exp", "iat", "nonce"];
/// Google documents this as an alternative to its issuer URL.
const GOOGLE_SHORT_ISSUER: &str = "accounts.google.com";
const MALFORMED: &str = "the ID token is malformed";

/// What an ID token must agree with.
pub(super) struct IdTokenCheck<'a> {
    pub(super) settings: &'a SsoSettings,
    pub(super) metadata: &'a CoreProviderMetadata,
    pub(super) client_secret: &'a str,
    pub(super) nonce: &'a Nonce,
}

fn decode(part: &str) -> Option<Vec<u8>> {
    BASE64URL_NOPAD.decode(part.trim_end_matches('=').as_bytes()).ok()
}

fn decode_json(part: &str) -> Result<Value, &'static str> {
    decode(part).and_then(|json| serde_json::from_slice(&json).ok()).ok_or(MALFORMED)
}

impl IdTokenCheck<'_> {
    /// The claims of a token with the right signature, issuer, audience, expiry and nonce.
    pub(super) fn verified_claims(&self, token: &str) -> Result<Value, String> {
        let claims = self.signed_claims(token)?;
        self.check_further_audiences(&claims)?;

        let (header, _) = token.split_once('.').ok_or(MALFORMED)?;
        let reduced = BASE64URL_NOPAD.encode(protocol_claims(self.settings, &claims).to_string().as_bytes());
        // The parser's own message can quote the token.
        let copy = format!("{header}.{reduced}.").parse::<CoreIdToken>();
        let copy = copy.map_err(|_| "the ID token lacks a usable iss, sub, aud, exp or iat")?;

        let verifier = CoreIdTokenVerifier::new_public_client(
            ClientId::new(self.settings.client_id.clone()),
            self.metadata.issuer().clone(),
            self.metadata.jwks().clone(),
        )
        .set_other_audience_verifier_fn(|_| true);
        copy.claims(&verifier.insecure_disable_signature_check(), self.nonce)
            .map_err(|error| root_cause(&error))?;
        Ok(claims)
    }

    /// The claims of a token that the provider has signed.
    pub(super) fn signed_claims(&self, token: &str) -> Result<Value, &'static str> {
        let (signed, signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, payload) = signed.split_once('.').ok_or(MALFORMED)?;
        self.check_signature(&decode_json(header)?, signed, &decode(signature).ok_or(MALFORMED)?)?;
        decode_json(payload)
    }

    /// Another audience could pass on a token that was issued to it. So a token with several must say that it was issued
    /// to this client (`azp`), as Zitadel's do. If it does not say, an admin must have listed the others.
    fn check_further_audiences(&self, claims: &Value) -> Result<(), String> {
        let client_id = self.settings.client_id.as_str();
        let audiences = claims["aud"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let further: Vec<&str> = audiences.filter(|audience| *audience != client_id).collect();
        if further.is_empty() || claims["azp"] == client_id {
            return Ok(());
        }
        if !claims["azp"].is_null() {
            return Err("the ID token was issued to another client".to_owned());
        }

        let listed: Vec<&str> = self.settings.audiences.as_deref().unwrap_or_default().split(' ').collect();
        match further.iter().find(|audience| !listed.contains(audience)) {
            Some(audience) => Err(format!(
                "`{audience}` is not a trusted audience: an admin can add it to the further audiences of single sign-on"
            )),
            None => Ok(()),
        }
    }

    /// Verification with a key fails for an algorithm of another key type, and for `none`.
    fn check_signature(&self, header: &Value, signed: &str, signature: &[u8]) -> Result<(), &'static str> {
        let algorithm = serde_json::from_value::<CoreJwsSigningAlgorithm>(header["alg"].clone())
            .ok()
            .filter(|algorithm| self.metadata.id_token_signing_alg_values_supported().contains(algorithm))
            .ok_or("the ID token has an algorithm that the provider does not list")?;

        let verifies =
            |key: &CoreJsonWebKey| key.verify_signature(&algorithm, signed.as_bytes(), signature).is_ok();
        let is_valid = if algorithm.uses_shared_secret() {
            verifies(&CoreJsonWebKey::new_symmetric(self.client_secret.as_bytes().to_vec()))
        } else {
            self.metadata.jwks().keys().iter().any(verifies)
        };
        if is_valid { Ok(()) } else { Err("the ID token's signature fits no key of the provider") }
    }
}

/// The claims that the library checks, in the forms that it reads.
fn protocol_claims(settings: &SsoSettings, claims: &Value) -> Value {
    let mut reduced = Map::new();
    for name in PROTOCOL_CLAIMS {
        let value = match (name, claims[name].as_str()) {
            ("iss", Some(GOOGLE_SHORT_ISSUER)) if settings.is_google() => {
                Value::from(settings.issuer.clone())
            }
            ("exp" | "iat", Some(text)) => {
                text.parse::<jiff::Timestamp>().map_or(Value::Null, |at| Value::from(at.as_second()))
            }
            _ => claims[name].clone(),
        };
        reduced.insert(name.to_owned(), value);
    }
    Value::Object(reduced)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn short_google_issuer_is_expanded_only_if_the_provider_is_google() {
        let claims = json!({"iss": "accounts.google.com"});
        for (issuer, expected) in [
            ("https://accounts.google.com", "https://accounts.google.com"),
            ("https://login.example.com", "accounts.google.com"),
        ] {
            let settings = SsoSettings { issuer: issuer.to_owned(), ..SsoSettings::default() };
            assert_eq!(protocol_claims(&settings, &claims)["iss"], expected);
        }
    }
}
