//! The user's address and role, from the claims of an ID token whose signature was verified.

use serde_json::Value;

use crate::model::ActionError;
use crate::sso::settings::SsoSettings;
use crate::store::accounts::identities::{ClaimedRole, ProviderIdentity};

/// The limit of OpenID Connect Core, section 2.
const MAX_SUBJECT_BYTES: usize = 255;

/// `None` if the token has no usable subject.
pub(super) fn read_identity(settings: &SsoSettings, claims: &Value) -> Option<ProviderIdentity> {
    let is_usable =
        |subject: &&str| (1..=MAX_SUBJECT_BYTES).contains(&subject.len()) && !subject.contains('\0');
    let subject = claims["sub"].as_str().filter(is_usable)?;

    let email = claims["email"].as_str();
    let is_marked_verified = claims["email_verified"] == true || claims["email_verified"] == "true";
    // A private Google account keeps a company address after its holder has left. Only Workspace accounts have `hd`.
    let is_authoritative =
        |email: &str| !settings.is_google() || claims["hd"].is_string() || email.ends_with("@gmail.com");

    Some(ProviderIdentity {
        issuer: settings.issuer.clone(),
        subject: subject.to_owned(),
        // Entra ID sends no `email` for a user without a mailbox.
        email: email.or(claims["preferred_username"].as_str()).map(str::to_owned),
        is_email_verified: is_marked_verified && email.is_some_and(is_authoritative),
        role: read_role(settings, claims),
    })
}

/// Refuses a token that says that its role claim was left out, as Entra ID does beyond 200 groups. Such a user has not
/// lost the role, so the login fails without changing the account.
pub(super) fn check_overage(settings: &SsoSettings, claims: &Value) -> Result<(), ActionError> {
    let Some(name) = settings.role_claim.as_deref() else { return Ok(()) };

    let is_left_out =
        !claims["_claim_names"][name].is_null() || name == "groups" && !claims["hasgroups"].is_null();
    if is_left_out && claims[name].is_null() {
        return Err(ActionError::Forbidden(format!(
            "the provider left out the claim `{name}`, because your account is in too many groups. Ask your admin to send only \
             the groups that are assigned to the application, or to use app roles"
        )));
    }
    Ok(())
}

/// The claim with this name, or at this path, such as Keycloak's `realm_access.roles`. A name or a path segment may
/// itself contain dots.
pub(super) fn find_claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        name.match_indices('.').find_map(|(at, _)| find_claim(claims.get(&name[..at])?, &name[at + 1..]))
    })
}

/// The highest role that the claim names. The claim is a text or a list of texts.
fn read_role(settings: &SsoSettings, claims: &Value) -> ClaimedRole {
    let Some(path) = settings.role_path() else { return ClaimedRole::NotUsed };
    let Some(claim) = find_claim(claims, &path) else { return ClaimedRole::Missing };

    let values = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    let found =
        settings.role_values().into_iter().find(|(_, wanted)| values.iter().any(|value| value == wanted));
    found.map_or(ClaimedRole::Missing, |(role, _)| ClaimedRole::Given(role))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn google_email_is_verified_only_for_workspace_and_gmail_accounts() {
        let google =
            SsoSettings { issuer: "https://accounts.google.com".to_owned(), ..SsoSettings::default() };
        let is_verified = |claims: &str| {
            let payload = format!(r#"{{"sub": "1", "email_verified": true, {claims}}}"#);
            read_identity(&google, &payload.parse::<Value>().unwrap()).unwrap().is_email_verified
        };

        assert!(is_verified(r#""email": "ann@example.com", "hd": "example.com""#));
        assert!(is_verified(r#""email": "ann@gmail.com""#));
        assert!(!is_verified(r#""email": "ann@example.com""#));
    }
}
