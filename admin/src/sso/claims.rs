//! The user's address and role, from the claims of an ID token whose signature was verified.

use serde_json::Value;

use crate::sso::settings::SsoSettings;
use crate::store::accounts::identities::{ClaimedRole, ProviderIdentity};

/// The limit of OpenID Connect Core, section 2.
const MAX_SUBJECT_BYTES: usize = 255;

/// `None` if the token has no usable subject.
pub(super) fn read_identity(settings: &SsoSettings, verified_token: &str) -> Option<ProviderIdentity> {
    let payload = data_encoding::BASE64URL_NOPAD.decode(verified_token.split('.').nth(1)?.as_bytes()).ok()?;
    let claims: Value = serde_json::from_slice(&payload).ok()?;
    let is_usable =
        |subject: &&str| (1..=MAX_SUBJECT_BYTES).contains(&subject.len()) && !subject.contains('\0');
    let email = claims["email"].as_str();
    // A private Google account keeps a company address after its holder has left. Only Workspace accounts have `hd`.
    let is_authoritative =
        |email: &str| !settings.is_google() || claims["hd"].is_string() || email.ends_with("@gmail.com");
    Some(ProviderIdentity {
        issuer: settings.issuer.clone(),
        subject: claims["sub"].as_str().filter(is_usable)?.to_owned(),
        // Entra ID sends no `email` for a user without a mailbox.
        email: email.or(claims["preferred_username"].as_str()).map(str::to_owned),
        is_email_verified: (claims["email_verified"] == true || claims["email_verified"] == "true")
            && email.is_some_and(is_authoritative),
        role: read_role(settings, &claims),
    })
}

/// The highest role that the claim names. The claim is a text or a list of texts.
fn read_role(settings: &SsoSettings, claims: &Value) -> ClaimedRole {
    let Some(name) = &settings.role_claim else { return ClaimedRole::NotUsed };
    let values = claims[name].as_array().map_or(std::slice::from_ref(&claims[name]), Vec::as_slice);
    let found =
        settings.role_values().into_iter().find(|(_, wanted)| values.iter().any(|value| value == wanted));
    found.map_or(ClaimedRole::Missing, |(role, _)| ClaimedRole::Given(role))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn google_verifies_only_addresses_that_it_hosts() {
        let google =
            SsoSettings { issuer: "https://accounts.google.com".to_owned(), ..SsoSettings::default() };
        let is_verified = |claims: &str| {
            let payload = format!(r#"{{"sub": "1", "email_verified": true, {claims}}}"#);
            let token = format!(".{}.", data_encoding::BASE64URL_NOPAD.encode(payload.as_bytes()));
            read_identity(&google, &token).unwrap().is_email_verified
        };
        assert!(is_verified(r#""email": "ann@example.com", "hd": "example.com""#));
        assert!(is_verified(r#""email": "ann@gmail.com""#));
        assert!(!is_verified(r#""email": "ann@example.com""#));
    }
}
