//! Sends one message through the mail relay or to a webhook.
//!
//! Webhooks are signed by the Standard Webhooks scheme: HMAC-SHA256 of `ID.TIMESTAMP.BODY`.

use std::io::{self, Read as _, Seek as _};
use std::net::SocketAddr;
use std::time::Duration;

use quire_web::outgoing::chat::WebhookPayload;
use quire_web::outgoing::mail::{MailAttachment, OutgoingMail, SmtpRelay};
use quire_web::outgoing::oauth::ClientCredentials;
use quire_web::outgoing::receipt::MailReceipt;
use quire_web::outgoing::{SendFailure, root_cause, webhook};
use reqwest::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use reqwest::{Body, Client, RequestBuilder, Url};
use ring::hmac;

use crate::delivery::destinations::DestinationLine;
use crate::delivery::outgoing::{MessageFile, OutgoingMessage};
use crate::delivery::pacing::wait_for_turn;
use crate::delivery::relay::{PASSWORD_CONTEXT, RelayLine};
use crate::delivery::webhook_url;
use crate::export::spool::stream_file;
use crate::jobs::ServerJobKey;
use crate::store::AdminStore;
use crate::store::dealer::DealerProfile;
use crate::store::delivery_queue::now_ms;

/// Timeout for a whole mail, and for a request with a file.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);
pub(super) const NO_RELAY: &str =
    "no mail relay is set: an admin of all customers sets one under Notifications";

/// Decrypts a stored secret. `what` names it in the error.
fn decrypt(
    key: &ServerJobKey,
    context: &str,
    encrypted: Option<&[u8]>,
    what: &str,
) -> Result<String, SendFailure> {
    let reason = || format!("the stored {what} was encrypted with another ca.pem: enter it again");
    encrypted
        .and_then(|encrypted| key.decrypt(context, encrypted))
        .ok_or_else(|| SendFailure::Unreachable(reason()))
}

fn unreadable(error: io::Error) -> SendFailure {
    SendFailure::Refused(format!("the export cannot be read: {error}"))
}

/// Mails a message to the addresses in `to` that are not in `served`.
pub(super) async fn send_mail(
    store: &AdminStore,
    key: &ServerJobKey,
    relay: Option<RelayLine>,
    dealer: &DealerProfile,
    to: &str,
    served: &[String],
    message: OutgoingMessage,
) -> Result<MailReceipt, SendFailure> {
    let relay = relay.ok_or_else(|| SendFailure::Unreachable(NO_RELAY.to_owned()))?;

    let mut attachment = None;
    if let Some(mut file) = message.file {
        let mut bytes = Vec::new();
        file.export.file.read_to_end(&mut bytes).map_err(unreadable)?;
        attachment = Some(MailAttachment { name: file.name, content_type: file.content_type, bytes });
    }

    let mail =
        OutgoingMail { to: to.to_owned(), id: message.id, subject: message.subject, text: message.text };
    let mail = RelayMail { mail, attachment, served, timeout: TRANSFER_TIMEOUT };
    send_through_relay(store, key, &relay, dealer, mail).await
}

/// A mail, and how it is sent.
pub(super) struct RelayMail<'a> {
    pub(super) mail: OutgoingMail,
    pub(super) attachment: Option<MailAttachment>,
    /// The recipients that have it already.
    pub(super) served: &'a [String],
    pub(super) timeout: Duration,
}

pub(super) async fn send_through_relay(
    store: &AdminStore,
    key: &ServerJobKey,
    relay: &RelayLine,
    dealer: &DealerProfile,
    RelayMail { mail, attachment, served, timeout }: RelayMail<'_>,
) -> Result<MailReceipt, SendFailure> {
    let password = login_secret(key, relay).await?;

    let unresolved =
        |error| SendFailure::Unreachable(format!("the name of the mail relay cannot be resolved: {error}"));
    let addresses: Vec<SocketAddr> =
        tokio::net::lookup_host((relay.host.as_str(), relay.port)).await.map_err(unresolved)?.collect();

    let smtp = SmtpRelay {
        host: &relay.host,
        addresses: &addresses,
        security: relay.security,
        how_to_send_plain: "set the relay's encryption to None",
        from: &relay.from,
        from_name: dealer.company.as_deref(),
        reply_to: dealer.reply_to.as_deref(),
        login: relay.user.as_deref().zip(password.as_deref()),
        is_oauth: relay.oauth.is_some(),
        timeout,
    };

    wait_for_turn(store, relay).await?;
    let sent = smtp.send(mail, attachment, served).await;
    sent.map_err(|failure| {
        failure.explained("the mail relay refused the mail: ", "the mail relay cannot be used: ")
    })
}

/// The relay's password or an access token; `None` without a login.
async fn login_secret(key: &ServerJobKey, relay: &RelayLine) -> Result<Option<String>, SendFailure> {
    let stored = |what| decrypt(key, PASSWORD_CONTEXT, relay.password.as_deref(), what);
    let Some(oauth) = &relay.oauth else {
        if relay.user.is_none() {
            return Ok(None);
        }
        return stored("password").map(Some);
    };

    let url = Url::parse(&oauth.token_url)
        .map_err(|error| SendFailure::Unreachable(format!("the token URL: {error}")))?;
    let client = http_client(&url, true).await?;
    let credentials = ClientCredentials {
        token_url: &oauth.token_url,
        client_id: &oauth.client_id,
        client_secret: &stored("client secret")?,
        scope: oauth.scope.as_deref(),
    };
    Ok(Some(credentials.access_token(&client).await?.to_string()))
}

/// Builds a client for `url`. Unless `allow_internal` is set, it is pinned to addresses that were checked to be public.
async fn http_client(url: &Url, allow_internal: bool) -> Result<Client, SendFailure> {
    let mut client = webhook::client_builder();
    if !allow_internal {
        let addresses = webhook_url::public_addresses(url).await.map_err(SendFailure::Unreachable)?;
        client = client.resolve_to_addrs(url.host_str().unwrap_or_default(), &addresses);
    }
    if webhook_url::is_loopback(url) || webhook::is_exempt_from_proxy(url) {
        client = client.no_proxy();
    }
    if url.scheme() == "http" {
        // Saves loading the system's certificates.
        client = client.tls_certs_only([]);
    }
    client.build().map_err(|error| SendFailure::Unreachable(root_cause(&error)))
}

/// A webhook with its secrets decrypted.
pub(super) struct WebhookTarget {
    url: Url,
    /// The signing key. A webhook of Slack or Teams may have none, because they check no signature.
    key: Option<hmac::Key>,
    payload: WebhookPayload,
    client: Client,
}

impl WebhookTarget {
    pub(super) async fn open(key: &ServerJobKey, destination: &DestinationLine) -> Result<Self, SendFailure> {
        let stored = &destination.webhook;
        let failed = |error: &dyn std::error::Error| SendFailure::Unreachable(root_cause(error));

        let url = decrypt(key, &destination.encryption_context("url"), stored.url.as_deref(), "URL")?;
        let url = webhook_url::checked(&url, stored.allow_internal).map_err(|error| failed(&error))?;

        let mut signing = None;
        if let Some(secret) = &stored.secret {
            let secret = decrypt(key, &destination.encryption_context("secret"), Some(secret), "secret")?;
            let secret = webhook_url::signing_key(&secret).map_err(|error| failed(&error))?;
            signing = Some(hmac::Key::new(hmac::HMAC_SHA256, &secret));
        }

        let client = http_client(&url, stored.allow_internal).await?;
        Ok(WebhookTarget { url, key: signing, payload: destination.payload.unwrap_or_default(), client })
    }

    pub(super) async fn post(&self, message: OutgoingMessage) -> Result<(), SendFailure> {
        let timestamp = now_ms() / 1000;
        let mut signature = self.key.as_ref().map(hmac::Context::with_key);
        let mut sign = |bytes: &[u8]| signature.iter_mut().for_each(|context| context.update(bytes));
        sign(format!("{}.{timestamp}.", message.id).as_bytes());

        let mut request = self.client.post(self.url.clone());
        if let Some(file) = message.file {
            request = attach_file(request, file, &mut sign)?;
        } else {
            let text = chat_text(&message.text, message.event);
            let chat = self.payload.chat_body(&message.subject, text, message.json["link"].as_str());
            let body = chat.unwrap_or(message.json).to_string();
            sign(body.as_bytes());
            request = request.header(CONTENT_TYPE, "application/json").body(body);
        }

        if let Some(signature) = signature {
            let signature = data_encoding::BASE64.encode(signature.sign().as_ref());
            request = request.header("webhook-signature", format!("v1,{signature}"));
        }
        let request = request
            .header("quire-event", message.event)
            .header("webhook-id", &message.id)
            .header("webhook-timestamp", timestamp);

        let sent = webhook::post(request, &message.id).await;
        sent.map_err(|failure| {
            failure.explained("the receiver answered ", "the receiver cannot be reached: ")
        })
    }
}

/// Makes the file the request's body, and passes all its bytes to `sign`.
fn attach_file(
    mut request: RequestBuilder,
    attached: MessageFile,
    sign: &mut impl FnMut(&[u8]),
) -> Result<RequestBuilder, SendFailure> {
    let mut file = attached.export.file;
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = file.read(&mut buffer).map_err(unreadable)? {
        sign(&buffer[..length]);
    }
    file.rewind().map_err(unreadable)?;

    // A small file is sent together with the headers, so that a crash cannot deliver the headers alone.
    let body = if attached.export.bytes <= buffer.len() as u64 {
        buffer.clear();
        file.read_to_end(&mut buffer).map_err(unreadable)?;
        Body::from(buffer)
    } else {
        Body::wrap_stream(stream_file(file))
    };

    for (name, value) in attached.headers {
        request = request.header(name, value);
    }
    Ok(request
        .header(CONTENT_TYPE, attached.content_type)
        .header(CONTENT_DISPOSITION, format!("attachment; filename=\"{}\"", attached.name))
        .header(CONTENT_LENGTH, attached.export.bytes)
        .timeout(TRANSFER_TIMEOUT)
        .body(body))
}

/// Shortens a mail's text for a chat: drops the mail signature and, for a single alert, the first line, which repeats
/// the subject.
fn chat_text<'a>(mail_text: &'a str, event: &str) -> &'a str {
    let text = mail_text.rsplit_once("\n-- \n").map_or(mail_text, |(text, _)| text);
    match text.split_once('\n') {
        Some((_, rest)) if event == "alert" => rest,
        _ => text,
    }
}
