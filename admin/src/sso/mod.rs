//! Single sign-on with OpenID Connect: the authorization code flow with PKCE, at one provider.
//!
//! `settings` keeps what an admin configures, `flow` speaks the protocol through `http`, `id_token` verifies the
//! provider's ID token, `user_info` completes it, and `claims` reads it. `store::accounts::identities` then finds the user.
//!
//! Invariant: no token of the provider is stored or logged.

mod claims;
pub mod flow;
mod http;
mod id_token;
pub mod settings;
mod user_info;

/// The path of the redirect URI.
pub const CALLBACK_PATH: &str = "/login/sso/callback";
