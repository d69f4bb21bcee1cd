//! The HTTP client through which `openidconnect` reaches the provider, and discovery.
//!
//! It follows no redirect, has the timeouts of webhooks, and uses TLS except for a provider on this machine.

use std::io;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use openidconnect::core::CoreProviderMetadata;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse, IssuerUrl};
use parking_lot::Mutex;
use quire_web::outgoing::{root_cause, webhook};
use reqwest::{Client, Url};
use serde_json::Value;

use crate::model::ActionError;

const MAX_RESPONSE_BYTES: usize = 256 << 10;
/// Anybody can begin a login, so the result of discovery is reused. Providers publish a new key long before they use it.
const DISCOVERY_TTL: Duration = Duration::from_secs(60);

static DISCOVERED: Mutex<Option<(Instant, DiscoveredProvider)>> = Mutex::new(None);

/// A provider's endpoints and keys, and the client for it.
#[derive(Clone)]
pub(super) struct DiscoveredProvider {
    pub(super) metadata: CoreProviderMetadata,
    pub(super) http: ProviderHttp,
}

#[derive(Clone)]
pub(super) struct ProviderHttp {
    client: Client,
    is_local: bool,
}

fn is_local(url: &Url) -> bool {
    url.scheme() == "http" && url.host_str().is_some_and(quire_web::is_loopback_host)
}

impl ProviderHttp {
    fn new(issuer: &Url) -> reqwest::Result<Self> {
        quire_proto::tls::install_provider();

        let is_local = is_local(issuer);
        let builder = webhook::client_builder();
        let builder = if is_local { builder.no_proxy().tls_certs_only([]) } else { builder };
        Ok(ProviderHttp { client: builder.build()?, is_local })
    }

    fn check_scheme(&self, url: &Url) -> io::Result<()> {
        if url.scheme() == "https" || (self.is_local && is_local(url)) {
            Ok(())
        } else {
            Err(io::Error::other("its addresses must begin with https://"))
        }
    }

    pub(super) async fn send(&self, request: HttpRequest) -> io::Result<HttpResponse> {
        let to_io_error = |error: reqwest::Error| io::Error::other(root_cause(&error.without_url()));
        let request = reqwest::Request::try_from(request).map_err(to_io_error)?;
        self.check_scheme(request.url())?;

        let mut received = self.client.execute(request).await.map_err(to_io_error)?;
        let mut response = HttpResponse::default();
        *response.status_mut() = received.status();
        response.headers_mut().clone_from(received.headers());

        while let Some(chunk) = received.chunk().await.map_err(to_io_error)? {
            if response.body().len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(io::Error::other(format!(
                    "its answer is larger than {} KB",
                    MAX_RESPONSE_BYTES >> 10
                )));
            }
            response.body_mut().extend_from_slice(&chunk);
        }
        Ok(response)
    }
}

impl<'c> AsyncHttpClient<'c> for ProviderHttp {
    type Error = io::Error;
    type Future = BoxFuture<'c, io::Result<HttpResponse>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request))
    }
}

/// The client for one token request. It removes the ID token from the response and keeps it, because `openidconnect`
/// may be unable to parse it.
pub(super) struct TokenRequestHttp {
    pub(super) http: ProviderHttp,
    pub(super) id_token: OnceLock<String>,
}

impl<'c> AsyncHttpClient<'c> for TokenRequestHttp {
    type Error = io::Error;
    type Future = BoxFuture<'c, io::Result<HttpResponse>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request))
    }
}

impl TokenRequestHttp {
    async fn send(&self, request: HttpRequest) -> io::Result<HttpResponse> {
        let mut response = self.http.send(request).await?;
        let body = serde_json::from_slice::<Value>(response.body());
        if let Ok(Value::Object(mut fields)) = body
            && let Some(Value::String(token)) = fields.remove("id_token")
        {
            self.id_token.get_or_init(|| token);
            *response.body_mut() = Value::Object(fields).to_string().into_bytes();
        }
        Ok(response)
    }
}

/// Fetches the discovery document and the keys of an issuer.
pub(super) async fn discover(issuer: &str) -> Result<DiscoveredProvider, ActionError> {
    let cached = DISCOVERED.lock().clone();
    if let Some((at, provider)) = cached
        && at.elapsed() < DISCOVERY_TTL
        && provider.metadata.issuer().as_str() == issuer
    {
        return Ok(provider);
    }

    let unusable = |error: &dyn std::error::Error| {
        let why = root_cause(error);
        let why = format!(
            "the provider `{issuer}` cannot be used: {why}. Check the issuer URL, and that this server can reach it"
        );
        ActionError::conflict(why).in_field("issuer")
    };
    let url = IssuerUrl::new(issuer.to_owned()).map_err(|error| unusable(&error))?;
    let http = ProviderHttp::new(url.url()).map_err(|error| unusable(&error))?;
    let metadata =
        CoreProviderMetadata::discover_async(url, &http).await.map_err(|error| unusable(&error))?;
    http.check_scheme(metadata.authorization_endpoint().url()).map_err(|error| unusable(&error))?;

    let provider = DiscoveredProvider { metadata, http };
    *DISCOVERED.lock() = Some((Instant::now(), provider.clone()));
    Ok(provider)
}
