//! The claims that an ID token lacks, from the provider's UserInfo endpoint (OpenID Connect Core, section 5.3).

use openidconnect::HttpRequest;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use serde_json::Value;

use crate::sso::claims::find_claim;
use crate::sso::http::ProviderHttp;
use crate::sso::id_token::IdTokenCheck;

/// Adds the role and the address to the verified `claims`, where they lack them. Fails if the role stays unknown because
/// UserInfo has failed: the user may still have it.
pub(super) async fn add_missing_claims(
    check: &IdTokenCheck<'_>,
    http: &ProviderHttp,
    access_token: &str,
    claims: &mut Value,
) -> Result<(), String> {
    let missing_role =
        check.settings.role_path().filter(|path| find_claim(claims, path).is_none_or(Value::is_null));
    let lacks_address = claims["email"].is_null() || claims["email_verified"].is_null();
    // Entra ID's UserInfo has nothing that its ID token lacks, and is on another host.
    let is_useful = (missing_role.is_some() || lacks_address) && !check.settings.is_entra();
    let Some(endpoint) = check.metadata.userinfo_endpoint().filter(|_| is_useful) else { return Ok(()) };

    let info = fetch(check, http, endpoint.as_str(), access_token).await.and_then(|info| {
        if info["sub"] == claims["sub"] { Ok(info) } else { Err("it is about another account".to_owned()) }
    });
    let info = match info {
        Ok(info) => info,
        Err(why) if missing_role.is_some() => return Err(why),
        Err(why) => {
            tracing::warn!(
                why,
                "cannot read the provider's UserInfo: a new user may need the invitation link"
            );
            return Ok(());
        }
    };

    if let Some(path) = missing_role
        && let Some(role) = find_claim(&info, &path)
    {
        claims[path.as_str()] = role.clone();
    }
    fill(claims, &info, "preferred_username");
    // The mark belongs to the address that it came with.
    if claims["email"].is_null() {
        claims["email"] = info["email"].clone();
        claims["email_verified"] = info["email_verified"].clone();
    } else if claims["email"] == info["email"] {
        fill(claims, &info, "email_verified");
    }
    Ok(())
}

fn fill(claims: &mut Value, info: &Value, name: &str) {
    if claims[name].is_null() {
        claims[name] = info[name].clone();
    }
}

/// Requests the claims, which are JSON or a signed token. No error quotes the answer.
async fn fetch(
    check: &IdTokenCheck<'_>,
    http: &ProviderHttp,
    endpoint: &str,
    access_token: &str,
) -> Result<Value, String> {
    let bearer = HeaderValue::try_from(format!("Bearer {access_token}"));
    let mut request = HttpRequest::default();
    *request.uri_mut() = endpoint.parse().map_err(|_| "its address is not a URL")?;
    request.headers_mut().insert(AUTHORIZATION, bearer.map_err(|_| "the access token is malformed")?);

    let response = http.send(request).await.map_err(|error| error.to_string())?;
    if !response.status().is_success() {
        return Err(format!("HTTP status {}", response.status().as_u16()));
    }

    let body = String::from_utf8_lossy(response.body());
    serde_json::from_str(&body)
        .or_else(|_| check.signed_claims(body.trim()))
        .map_err(|_| "its answer is neither JSON nor signed by the provider".to_owned())
}
