//! The two steps of a login at the provider: the authorization request, and the exchange of its code for an ID token.

use std::sync::OnceLock;

use openidconnect::core::{
    CoreAuthPrompt, CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreProviderMetadata,
};
use openidconnect::{
    AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet,
    EndpointSet, Nonce, OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RequestTokenError, Scope,
};
use serde::{Deserialize, Serialize};

use crate::model::ActionError;
use crate::secret;
use crate::sso::CALLBACK_PATH;
use crate::sso::claims::{check_overage, read_identity};
use crate::sso::http::{DiscoveredProvider, TokenRequestHttp, discover};
use crate::sso::id_token::IdTokenCheck;
use crate::sso::settings::SsoProvider;
use crate::sso::user_info::add_missing_claims;
use crate::store::AdminStore;
use crate::store::accounts::identities::ProviderIdentity;

/// Length limit of a provider's error text in pages and the log.
const MAX_ERROR_CHARS: usize = 300;

type ProviderClient = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// What the second step needs from the first.
#[derive(Serialize, Deserialize)]
pub struct AuthorizationSecrets {
    issuer: String,
    console_url: String,
    state: String,
    nonce: String,
    verifier: String,
}

impl AuthorizationSecrets {
    /// Whether a callback with this `state` answers this request, and the provider is still the same.
    pub fn is_answered_by(&self, provider: &SsoProvider, state: &str) -> bool {
        secret::constant_time_eq(self.state.as_bytes(), state.as_bytes())
            && self.issuer == provider.settings.issuer
    }
}

/// A refusal that quotes the provider's reason.
pub fn provider_error(what: &str, why: &str) -> ActionError {
    let why: String =
        why.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_ERROR_CHARS).collect();
    ActionError::Forbidden(format!("{what} ({}). Try again, or tell your admin", why.trim()))
}

impl SsoProvider {
    async fn client(
        &self,
        secret: Option<&str>,
        console_url: &str,
    ) -> Result<(ProviderClient, DiscoveredProvider), ActionError> {
        let provider = discover(&self.settings.issuer).await?;
        let redirect = RedirectUrl::new(format!("{console_url}{CALLBACK_PATH}"))
            .map_err(|_| ActionError::invalid("the Web Admin's address is not a URL: set --console-url"))?;

        // Providers disagree on the encoding of a secret in a Basic header.
        let methods = provider.metadata.token_endpoint_auth_methods_supported();
        let accepts_secret_in_body =
            methods.is_some_and(|methods| methods.contains(&CoreClientAuthMethod::ClientSecretPost));

        let id = ClientId::new(self.settings.client_id.clone());
        let secret = secret.map(|text| ClientSecret::new(text.to_owned()));
        let client = CoreClient::from_provider_metadata(provider.metadata.clone(), id, secret)
            .set_redirect_uri(redirect)
            .set_auth_type(if accepts_secret_in_body { AuthType::RequestBody } else { AuthType::BasicAuth });
        Ok((client, provider))
    }

    /// The scopes besides `openid`.
    fn scopes(&self, metadata: &CoreProviderMetadata) -> Vec<Scope> {
        // Okta and Authelia send the claim `groups` only with its scope. A provider that lacks that scope may refuse it.
        let has_groups_scope = metadata
            .scopes_supported()
            .is_none_or(|scopes| scopes.iter().any(|scope| scope.as_str() == "groups"));
        let default =
            self.settings.role_claim.as_deref().filter(|claim| *claim == "groups" && has_groups_scope);

        let further = self.settings.scopes.as_deref().or(default).unwrap_or_default().split_whitespace();
        let further = further.filter(|scope| !["openid", "email", "profile"].contains(scope));
        ["email", "profile"].into_iter().chain(further).map(|scope| Scope::new(scope.to_owned())).collect()
    }

    /// Returns the provider's URL to which the browser is redirected, and the secrets that the callback needs.
    pub async fn begin_login(
        &self,
        console_url: &str,
    ) -> Result<(String, AuthorizationSecrets), ActionError> {
        let (client, provider) = self.client(None, console_url).await?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let mut request = client
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                CsrfToken::new_random,
                Nonce::new_random,
            )
            .add_scopes(self.scopes(&provider.metadata))
            .set_pkce_challenge(challenge);
        // Google and Entra ID would otherwise use whichever account the browser is logged in to. Other providers may
        // refuse the parameter.
        if self.settings.is_google() || self.settings.is_entra() {
            request = request.add_prompt(CoreAuthPrompt::SelectAccount);
        }

        let (url, state, nonce) = request.url();
        let secrets = AuthorizationSecrets {
            issuer: self.settings.issuer.clone(),
            console_url: console_url.to_owned(),
            state: state.into_secret(),
            nonce: nonce.secret().clone(),
            verifier: verifier.into_secret(),
        };
        Ok((url.into(), secrets))
    }

    /// Exchanges the code, and verifies the ID token's signature, issuer, audience, expiry and nonce.
    pub async fn finish_login(
        &self,
        store: &AdminStore,
        secrets: AuthorizationSecrets,
        code: String,
    ) -> Result<ProviderIdentity, ActionError> {
        let secret = self.client_secret(store)?;
        let (client, DiscoveredProvider { metadata, http }) =
            self.client(Some(&secret), &secrets.console_url).await?;
        let http = TokenRequestHttp { http, id_token: OnceLock::new() };
        let invalid = |why: &str| provider_error("the provider's answer is not valid", why);

        let request = client
            .exchange_code(AuthorizationCode::new(code))
            .map_err(|error| invalid(&error.to_string()))?;
        let request = request.set_pkce_verifier(PkceCodeVerifier::new(secrets.verifier));
        let tokens = request.request_async(&http).await.map_err(|error| match error {
            RequestTokenError::ServerResponse(refusal) => provider_error(
                "the provider refused the Web Admin, whose client secret may be wrong or expired",
                &refusal.to_string().replace(&secret, "…"),
            ),
            RequestTokenError::Request(error) => {
                provider_error("the provider cannot be reached", &error.to_string())
            }
            // The parser's own message can quote a token.
            RequestTokenError::Parse(error, _) => invalid(&format!("cannot parse {}", error.path())),
            RequestTokenError::Other(why) => invalid(&why),
        })?;

        let token = http.id_token.get().ok_or_else(|| invalid("no ID token"))?;
        let nonce = &Nonce::new(secrets.nonce);
        let check =
            IdTokenCheck { settings: &self.settings, metadata: &metadata, client_secret: &secret, nonce };
        let mut claims = check.verified_claims(token).map_err(|why| invalid(&why))?;

        check_overage(&self.settings, &claims)?;
        let added = add_missing_claims(&check, &http.http, tokens.access_token().secret(), &mut claims).await;
        added.map_err(|why| provider_error("your role cannot be read from the provider's UserInfo", &why))?;

        read_identity(&self.settings, &claims).ok_or_else(|| invalid("no subject"))
    }
}
