//! End-to-end tests of what the programs expose: consoles behind nginx, large settings, and the alert targets that the
//! Web Admin adds. This file has their HTTP client.

mod large_settings;
mod nginx;
#[allow(dead_code, unreachable_pub, reason = "shared with the Web Admin's tests")]
#[path = "../../../../admin/tests/site/receivers.rs"]
mod receivers;
mod targets;

use std::net::SocketAddr;

use anyhow::Result;
use quire_tests::process::CommandOutput;

const CREATE_TOKEN: &[&str] = &["api-token", "create", "--role", "admin"];

/// An HTTP client with an API token. It claims to be a proxy that forwards for [`TokenClient::CLAIMED_ADDRESS`].
struct TokenClient {
    console: SocketAddr,
    token: String,
}

impl TokenClient {
    const CLAIMED_ADDRESS: &str = "192.0.2.7";

    /// `created` is the output of [`CREATE_TOKEN`].
    fn new(console: SocketAddr, created: CommandOutput) -> Result<Self> {
        Ok(TokenClient { console, token: created.ok()?.trim().to_owned() })
    }

    /// Returns the response's status and text. A body that begins with a brace is sent as JSON, any other as a form.
    fn post(&self, path: &str, body: &str) -> Result<(u16, String)> {
        quire_proto::tls::install_provider();
        let client = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());

        let content_type =
            if body.starts_with('{') { "application/json" } else { "application/x-www-form-urlencoded" };
        let request = client.tls_certs_only([]).build()?.post(format!("http://{}{path}", self.console));
        let request = request.bearer_auth(&self.token).header("x-forwarded-for", Self::CLAIMED_ADDRESS);

        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let response = request.header("content-type", content_type).body(body.to_owned()).send().await?;
            Ok((response.status().as_u16(), response.text().await?))
        })
    }
}
