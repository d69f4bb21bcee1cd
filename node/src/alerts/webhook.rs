//! HTTP client that posts JSON to one webhook, and the bodies that it posts.
//!
//! Redirects are not followed, so only the host that the operator configured is contacted.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_cluster::net::dns;
use quire_cluster::net::proxy::{self, NotificationProxies};
use quire_coordinator::alert::{notification_id, severity};
use quire_coordinator::settings::Secret;
use quire_proto::id::Millis;
pub(super) use quire_web::outgoing::SendFailure as WebhookError;
use quire_web::outgoing::chat::{WebhookPayload, entries_that_fit};
use quire_web::outgoing::mail::subject_with_printers;
use quire_web::outgoing::{catch_panic, is_public, root_cause, webhook};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, Url};
use serde_json::{Value, json};

use super::mail::{self, has_grown, headline, mail_paragraph, one_line, state, titles};
use super::notifier::OutgoingAlert;

/// Domains that only a site's own DNS can know.
const INTERNAL_DOMAINS: [&str; 9] =
    [".local", ".localhost", ".localdomain", ".internal", ".intranet", ".lan", ".corp", ".home", ".arpa"];

/// Posts to webhooks: through the cluster's proxy, or else the environment's, or else directly.
#[derive(Clone)]
pub(super) struct WebhookClient {
    direct: Client,
    stored_proxy: Option<proxy::HttpProxy>,
    /// Refuses private addresses. Set for servers that the Web Admin named.
    public_only: bool,
}

impl WebhookClient {
    /// Fails if this machine has no root certificates.
    pub(super) fn new() -> Result<WebhookClient, String> {
        Ok(WebhookClient { direct: build(builder())?, stored_proxy: None, public_only: false })
    }

    /// The same client, which with `public_only` refuses private addresses.
    pub(super) fn restricted(self, public_only: bool) -> WebhookClient {
        WebhookClient { public_only, ..self }
    }

    /// The same client with the cluster's proxy.
    pub(super) fn with_proxy(self, stored_proxy: Option<proxy::HttpProxy>) -> WebhookClient {
        WebhookClient { stored_proxy, ..self }
    }

    /// The HTTP client for a URL.
    pub(super) async fn client_for(&self, url: &str) -> Result<RoutedClient, String> {
        let url: Url = url.parse().map_err(|_| "the address is not a valid URL".to_owned())?;
        let host = url.host_str().unwrap_or_default();
        let proxies = NotificationProxies::of(&url, self.stored_proxy.as_ref());

        let mut public_addresses = None;
        if self.public_only {
            match resolve(host, 0, true).await {
                Ok(addresses) => public_addresses = Some(addresses),
                Err(why) if proxies.first().is_none() => return Err(why),
                Err(_) => return client_for_unresolved(&url, &proxies).await,
            }
        }

        let proxy_error = match proxies.choose(&url).await {
            Ok(Some(proxy)) => return RoutedClient::through(proxy),
            Ok(None) => None,
            Err(why) => Some(why),
        };
        let client = match public_addresses {
            // The request goes to the checked addresses, whatever a second lookup would return.
            Some(addresses) => build(builder().resolve_to_addrs(host, &addresses))?,
            None => self.direct.clone(),
        };
        let routed = RoutedClient { client, proxy_error };

        // Resolves the host before the request, so that a slow first lookup does not count against its timeouts.
        match dns::resolve(host).await {
            Ok(_) => Ok(routed),
            Err(error) => {
                Err(routed.explain(WebhookError::Unreachable(error.to_string())).reason().to_owned())
            }
        }
    }

    /// Posts `body`, and returns once the receiver has accepted it. A repeated notification has the same `id`. The
    /// error text does not contain the URL.
    pub(super) async fn post(&self, url: &Secret, id: &str, body: &Value) -> Result<(), WebhookError> {
        catch_panic(async {
            let routed = self.client_for(url.expose()).await.map_err(WebhookError::Unreachable)?;
            let posted = webhook::post(routed.client.post(url.expose()).json(body), id).await;
            if matches!(posted, Err(WebhookError::Unreachable(_))) {
                dns::report_failure(&proxy::first_hop(url.expose()).unwrap_or_default());
            }
            posted.map_err(|failure| routed.explain(failure))
        })
        .await
    }
}

/// An HTTP client for one URL.
pub(super) struct RoutedClient {
    pub(super) client: Client,
    /// Why the client connects directly, although there is a proxy.
    proxy_error: Option<String>,
}

impl RoutedClient {
    fn through(proxy: reqwest::Proxy) -> Result<RoutedClient, String> {
        Ok(RoutedClient { client: build(builder().proxy(proxy))?, proxy_error: None })
    }

    /// Adds the proxy's answer to the failure of a direct connection.
    pub(super) fn explain(&self, failure: WebhookError) -> WebhookError {
        match &self.proxy_error {
            Some(why) => failure.explained("", &format!("{why}; without a proxy: ")),
            None => failure,
        }
    }
}

/// The client for a server that the Web Admin named, and of which this node knows no public address. A site without
/// outside DNS still resolves its own names, so an unknown name is left to the proxy.
///
/// All failures have one error, so that the Web Admin does not learn which names exist.
async fn client_for_unresolved(url: &Url, proxies: &NotificationProxies) -> Result<RoutedClient, String> {
    let host = url.host_str().unwrap_or_default();
    let name = host.trim_end_matches('.');
    let is_internal = !name.contains('.') || INTERNAL_DOMAINS.iter().any(|domain| name.ends_with(domain));

    // Other ports would let the Web Admin search the networks behind the proxy.
    if !is_internal && url.port().is_none() && dns::resolve(host).await.is_err() {
        match proxies.choose(url).await {
            Ok(Some(proxy)) => return RoutedClient::through(proxy),
            Ok(None) => {}
            Err(why) => {
                tracing::warn!(why, "a server that the Web Admin named is not reached: check the proxy")
            }
        }
    }

    let proxy = proxies.first().map(ToString::to_string).unwrap_or_default();
    Err(format!(
        "the Web Admin named this server, and it does not resolve to a public address, or the proxy {proxy} refuses \
         it (see the node's log). An internal server, or an unknown name with a port other than 443, needs [remote] \
         private_targets = true"
    ))
}

/// Resolves a host. With `public_only`, an unknown name gets the same error as a private one, so that the Web Admin
/// does not learn which names exist.
pub(super) async fn resolve(host: &str, port: u16, public_only: bool) -> Result<Vec<SocketAddr>, String> {
    let found = dns::resolve(host).await.map_err(|error| error.to_string());
    if public_only && !found.as_ref().is_ok_and(|all| all.iter().copied().all(is_public)) {
        return Err(
            "the Web Admin named this server, and it does not resolve to a public address: the site can \
                    allow that with [remote] private_targets = true"
                .to_owned(),
        );
    }
    Ok(found?.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

fn builder() -> reqwest::ClientBuilder {
    webhook::client_builder().no_proxy().dns_resolver(Arc::new(CachedResolver))
}

fn build(client: reqwest::ClientBuilder) -> Result<Client, String> {
    client.build().map_err(|error| root_cause(&error))
}

/// The node's DNS cache as `reqwest`'s resolver.
struct CachedResolver;

impl Resolve for CachedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses = dns::resolve(name.as_str()).await?;
            Ok(Box::new(addresses.into_iter().map(|ip| SocketAddr::new(ip, 0))) as Addrs)
        })
    }
}

/// The body that a webhook expects.
pub(super) fn request_body(payload: WebhookPayload, cluster: &str, alert: &OutgoingAlert) -> Value {
    let fields = webhook_body(cluster, alert);
    let text = mail_paragraph(alert);
    let link = alert.details.link.as_deref();
    let (title, details) = text.split_once('\n').unwrap_or_default();

    match (payload.chat_body(&format!("[Quire {cluster}] {title}"), details, link), fields) {
        // The hosts of Teams also run other workflows, which read the alert's fields.
        (Some(Value::Object(card)), Value::Object(fields)) if payload == WebhookPayload::Teams => {
            card.into_iter().chain(fields).collect()
        }
        (chat, fields) => chat.unwrap_or(fields),
    }
}

/// An alert in a chat message that has several.
fn chat_line(alert: &OutgoingAlert) -> String {
    format!("{}: {}", headline(&alert.shown), one_line(alert)).replace('\n', " ")
}

/// The one request for all these alerts. A chat gets the text of a mail.
pub(super) fn grouped_body(
    payload: WebhookPayload,
    cluster: &str,
    id: &str,
    alerts: &[OutgoingAlert],
) -> Value {
    let link = alerts.first().and_then(|alert| alert.details.list_link.as_deref());
    payload.chat_body(&mail::subject(cluster, alerts), &mail::text(alerts), link).unwrap_or_else(|| {
        let alerts = Vec::from_iter(alerts.iter().map(|alert| webhook_body(cluster, alert)));
        json!({"id": id, "event": "digest", "cluster": cluster, "alerts": alerts})
    })
}

/// The first line of a chat message that has several alerts.
fn chat_title(cluster: &str, alerts: &[OutgoingAlert]) -> String {
    subject_with_printers(format!("[Quire {cluster}] {} alerts", alerts.len()), titles(alerts))
}

/// Builds one Slack message from as many leading `alerts` as fit. Returns it and the number of alerts in it.
pub(super) fn slack_message(cluster: &str, alerts: &[OutgoingAlert]) -> (Value, usize) {
    let sizes = alerts.iter().map(|alert| chat_line(alert).len());
    let alerts = &alerts[..entries_that_fit(sizes).min(alerts.len())];
    if let [alert] = alerts {
        return (request_body(WebhookPayload::Slack, cluster, alert), 1);
    }

    let title = chat_title(cluster, alerts);
    let link = alerts.first().and_then(|alert| alert.details.list_link.clone());
    let lines: Vec<String> = link.into_iter().chain(alerts.iter().map(chat_line)).collect();
    (WebhookPayload::Slack.chat_body(&title, &lines.join("\n"), None).unwrap_or_default(), alerts.len())
}

/// Builds one Teams card from as many leading `alerts` as fit. Returns the card and the number of alerts in it.
pub(super) fn teams_card(cluster: &str, alerts: &[OutgoingAlert]) -> (Value, usize) {
    let sizes =
        alerts.iter().map(|alert| chat_line(alert).len() + webhook_body(cluster, alert).to_string().len());
    let alerts = &alerts[..entries_that_fit(sizes).min(alerts.len())];
    if let [alert] = alerts {
        return (request_body(WebhookPayload::Teams, cluster, alert), 1);
    }

    let title = chat_title(cluster, alerts);
    let text = alerts.iter().map(chat_line).collect::<Vec<_>>().join("\n");
    let link = alerts.first().and_then(|alert| alert.details.list_link.as_deref());
    let mut card = WebhookPayload::Teams.chat_body(&title, &text, link).unwrap_or_default();
    card["alerts"] = alerts.iter().map(|alert| webhook_body(cluster, alert)).collect();
    (card, alerts.len())
}

/// The JSON for a webhook: the fields of the alert listing, and nothing about other targets.
fn webhook_body(cluster: &str, alert: &OutgoingAlert) -> Value {
    let row = &alert.shown;
    let mut body = json!({
        "id": notification_id(row),
        "alert": row.id,
        "sequence": row.serial,
        "cluster": cluster,
        "name": row.rule,
        "severity": severity(row),
        "state": state(row),
        "subject": row.subject,
        "what": row.what,
        "raised_at": Millis(row.raised_at_ms).rfc3339(),
    });

    if !row.title.is_empty() {
        body["title"] = json!(row.title);
    }
    if has_grown(row) {
        body["grown"] = json!(true);
    }
    if !row.device.is_empty() {
        body["device"] = json!(row.device);
    }
    for detail in alert.details.known() {
        body[detail.key] = json!(detail.value);
    }
    if !row.open {
        body["cleared_at"] = json!(Millis(row.cleared_at_ms).rfc3339());
        body["why"] = json!(row.why);
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::http::{HeaderMap, StatusCode};
    use axum::routing::post;
    use quire_proto::store::AlertRow;
    use quire_test_support::proxy::ProxyMock;
    use std::sync::Mutex;

    #[tokio::test]
    async fn webhook_post_sends_the_idempotency_key_and_succeeds_only_on_2xx() {
        quire_proto::tls::install_provider();
        let received: Arc<Mutex<Vec<(String, String)>>> = Arc::default();
        let log = Arc::clone(&received);
        let handler = move |headers: HeaderMap, body: String| async move {
            let key = headers.get("idempotency-key").unwrap().to_str().unwrap().to_owned();
            log.lock().unwrap().push((key, body));
            StatusCode::NO_CONTENT
        };
        let moved = || async { (StatusCode::FOUND, [("location", "http://127.0.0.1:1/")]) };
        let router = Router::new()
            .route("/secret", post(handler))
            .route("/moved", post(moved))
            .route("/full", post(|| async { StatusCode::SERVICE_UNAVAILABLE }));

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(async move { axum::serve(listener, router).await });
        let client = WebhookClient::new().unwrap();
        let url = |path: &str| Secret::new(format!("http://{address}{path}"));

        client.post(&url("/secret"), "a-7", &json!({"name": "low toner"})).await.unwrap();
        let received = received.lock().unwrap().clone();
        assert_eq!(received, [("a-7".to_owned(), "{\"name\":\"low toner\"}".to_owned())]);

        for (path, wanted) in [("/moved", "302 Found: redirects"), ("/full", "503"), ("/gone", "404")] {
            let why = client.post(&url(path), "a-7", &json!({})).await.unwrap_err();
            assert!(matches!(&why, WebhookError::Refused(why) if why.starts_with(wanted)), "{why:?}");
        }

        server.abort();
        let _ = server.await;
        let why = client.post(&url("/secret"), "a-7", &json!({})).await.unwrap_err();
        let WebhookError::Unreachable(why) = why else { panic!("{why:?}") };
        assert!(!why.contains("secret") && !why.contains("http"), "{why}");
    }

    #[tokio::test]
    async fn webhook_with_an_untrusted_certificate_gets_no_request() {
        let (address, received) = crate::alerts::tests::untrusted_tls_server().await;
        let url = Secret::new(format!("https://{address}/secret"));
        let why = WebhookClient::new().unwrap().post(&url, "a-7", &json!({})).await.unwrap_err();
        let why = why.reason();
        assert!(why.to_lowercase().contains("certificate") && !why.contains("secret"), "{why}");
        assert!(!received.await.unwrap());
    }

    #[test]
    fn teams_webhook_card_contains_exactly_the_alerts_reported_as_included() {
        let row = |number: u32| AlertRow { what: format!("tray {number} is empty"), ..AlertRow::default() };
        let rows: Vec<OutgoingAlert> = (0..100).map(row).map(OutgoingAlert::plain).collect();

        let (card, count) = teams_card("demo", &rows);
        assert!((20..100).contains(&count) && card.to_string().len() < 28_000, "{count}");
        assert_eq!(card["alerts"].as_array().unwrap().len(), count);
        assert!(card["attachments"].to_string().contains(&rows[count - 1].shown.what), "{card}");
        assert_eq!(teams_card("demo", &rows[..1]).0["what"], "tray 0 is empty");
    }

    #[test]
    fn panic_while_sending_fails_only_that_webhook_request() {
        quire_proto::tls::install_provider();
        let client = WebhookClient::new().unwrap();
        // Tokio panics when a runtime without I/O opens a socket.
        let without_io = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = Secret::new(format!("http://{}/secret", receiver.local_addr().unwrap()));

        let why = without_io.block_on(client.post(&url, "a-7", &json!({}))).unwrap_err();

        assert!(matches!(&why, WebhookError::Refused(why) if why.contains("a fault in Quire")), "{why:?}");
    }

    /// Posts through a stored proxy, and returns the error.
    async fn error_through(proxy: &ProxyMock, url: &str, public_only: bool) -> String {
        quire_proto::tls::install_provider();
        let stored = proxy::HttpProxy::parse(&proxy.address.to_string()).unwrap();
        let client = WebhookClient::new().unwrap().restricted(public_only).with_proxy(Some(stored));
        client.post(&Secret::new(url), "a-7", &json!({})).await.unwrap_err().reason().to_owned()
    }

    #[tokio::test]
    async fn webhook_error_names_the_proxy_that_refused_and_its_status() {
        let proxy = ProxyMock::start("127.0.0.1:0", |_| Err(403)).unwrap();

        let why = error_through(&proxy, "https://hooks.invalid/secret", false).await;

        assert!(why.starts_with(&format!("the proxy http://{} answers 403", proxy.address)), "{why}");
        assert!(why.contains("DNS lookup") && !why.contains("secret"), "{why}");
    }

    #[tokio::test]
    async fn web_admins_webhook_goes_to_the_proxy_if_only_that_resolves_its_name() {
        // It closes each connection, so the request ends in the TLS handshake.
        let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = receiver.local_addr().unwrap();
        std::thread::spawn(move || receiver.incoming().for_each(drop));
        let proxy = ProxyMock::start("127.0.0.1:0", move |_| Ok(address)).unwrap();

        let why = error_through(&proxy, "https://dealer.invalid/secret", true).await;

        assert_eq!(proxy.targets(), ["dealer.invalid:443"; 2], "the test tunnel and the request: {why}");
    }

    #[tokio::test]
    async fn web_admins_webhook_reaches_no_internal_server_through_the_proxy_and_reveals_no_name() {
        let proxy = ProxyMock::start("127.0.0.1:0", |_| Err(503)).unwrap();
        let unknown = error_through(&proxy, "https://unknown.invalid/", true).await;
        assert!(unknown.contains(&proxy.address.to_string()), "{unknown}");

        for host in ["localhost", "127.0.0.1", "unknown.invalid:8443"] {
            assert_eq!(error_through(&proxy, &format!("https://{host}/"), true).await, unknown);
        }
        assert_eq!(proxy.targets(), ["unknown.invalid:443"]);
    }
}
