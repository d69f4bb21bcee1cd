//! An SMTP relay, its token endpoint and a webhook receiver on loopback, which keep what they accept.

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode};
use data_encoding::BASE64;
use quire_test_support::smtp::{SmtpMail, SmtpMock};
use ring::hmac;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::RwLock;

pub const WEBHOOK_SECRET: &str = "signing-secret-of-the-test";
/// The path of the receiver's URL.
pub const WEBHOOK_TOKEN: &str = "token-in-the-url";
pub const RELAY_PASSWORD: &str = "password-of-the-relay";
pub const CLIENT_SECRET: &str = "client+secret&of=the~test";
pub const ACCESS_TOKEN: &str = "access-token-of-the-test";

/// Polls until `poll` returns a value, for at most a minute.
pub async fn eventually<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    for _ in 0..600 {
        if let Some(found) = poll().await {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("waited a minute for {what}");
}

/// Messages in the order of their arrival.
#[derive(Clone)]
pub struct Inbox<T>(Arc<Mutex<Vec<T>>>);

impl<T: Clone> Inbox<T> {
    pub fn all(&self) -> Vec<T> {
        self.0.lock().unwrap().clone()
    }

    /// All messages, once there are at least `count`.
    pub async fn wait_for(&self, count: usize) -> Vec<T> {
        eventually("a message", async || Some(self.all()).filter(|all| all.len() >= count)).await
    }
}

#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl ReceivedRequest {
    pub fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    /// The body, after checking its signature as a receiver does.
    pub fn verified(&self) -> &[u8] {
        let prefix = format!("{}.{}.", self.header("webhook-id"), self.header("webhook-timestamp"));
        let signature =
            BASE64.decode(self.header("webhook-signature").strip_prefix("v1,").unwrap().as_bytes());
        let key = hmac::Key::new(hmac::HMAC_SHA256, WEBHOOK_SECRET.as_bytes());
        hmac::verify(&key, &[prefix.as_bytes(), &self.body].concat(), &signature.unwrap()).unwrap();

        assert_eq!(self.header("webhook-id"), self.header("idempotency-key"));
        &self.body
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(self.verified()).unwrap()
    }
}

pub struct WebhookReceiver {
    pub url: String,
    /// All requests, including those that it refused.
    pub requests: Inbox<ReceivedRequest>,
    /// While a test holds it for writing, requests arrive and get no answer.
    pub gate: Arc<RwLock<()>>,
    status: Arc<AtomicU16>,
}

impl WebhookReceiver {
    pub async fn start() -> Self {
        let requests = Inbox(Arc::default());
        let status = Arc::new(AtomicU16::new(200));
        let gate = Arc::new(RwLock::new(()));

        let inbox = requests.clone();
        let handler_status = Arc::clone(&status);
        let handler_gate = Arc::clone(&gate);
        let handler = move |headers: HeaderMap, body: Bytes| async move {
            let status = StatusCode::from_u16(handler_status.load(Ordering::SeqCst)).unwrap();
            inbox.0.lock().unwrap().push(ReceivedRequest { headers, body });
            drop(handler_gate.read().await);
            let header = if status == 429 { ("retry-after", "7200") } else { ("location", "/moved") };
            (status, [header], "body of the response")
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/{WEBHOOK_TOKEN}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, axum::Router::new().fallback(handler)).await });
        WebhookReceiver { url, requests, gate, status }
    }

    pub fn answer_with(&self, status: u16) {
        self.status.store(status, Ordering::SeqCst);
    }

    /// The JSON that adds it as a destination with one request for each alert; `rest` has further keys.
    pub fn destination(&self, name: &str, rest: &str) -> String {
        format!(
            r#"{{"name": "{name}", "url": "{}", "secret": "{WEBHOOK_SECRET}", "grouped": false, {rest}}}"#,
            self.url
        )
    }
}

/// The content of a mail's binary attachment.
pub fn attachment(mail: &SmtpMail) -> Vec<u8> {
    let (_, part) = mail.data.split_once("Content-Disposition: attachment").unwrap();
    let encoded = part.split_once("\n\n").unwrap().1.split("--").next().unwrap();
    BASE64.decode(encoded.replace('\n', "").as_bytes()).unwrap()
}

/// Grants [`ACCESS_TOKEN`] to the client `app` with [`CLIENT_SECRET`]. Its refusal repeats the wrong secret.
pub struct MockTokenEndpoint {
    pub url: String,
    /// The scope of each token.
    pub granted: Inbox<String>,
}

impl MockTokenEndpoint {
    pub async fn start() -> Self {
        let granted = Inbox(Arc::default());
        let inbox: Inbox<String> = granted.clone();
        let grant = move |axum::Form(form): axum::Form<std::collections::BTreeMap<String, String>>| async move {
            let given = ["grant_type", "client_id", "client_secret"].map(|key| form[key].as_str());
            if given != ["client_credentials", "app", CLIENT_SECRET] {
                let why = format!(
                    r#"{{"error": "invalid_client", "error_description": "{} has expired"}}"#,
                    given[2]
                );
                return (StatusCode::UNAUTHORIZED, why);
            }

            inbox.0.lock().unwrap().push(form["scope"].clone());
            (
                StatusCode::OK,
                format!(
                    r#"{{"token_type": "Bearer", "expires_in": 3599, "access_token": "{ACCESS_TOKEN}"}}"#
                ),
            )
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/token", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, axum::Router::new().fallback(grant)).await });
        MockTokenEndpoint { url, granted }
    }
}

/// Demands a login with [`RELAY_PASSWORD`] or [`ACCESS_TOKEN`], and refuses the recipient `unknown@example.com`.
pub struct MockRelay {
    pub port: u16,
    pub smtp: SmtpMock,
}

impl MockRelay {
    pub fn start() -> Self {
        let password = BASE64.encode(format!("\0quire\0{RELAY_PASSWORD}").as_bytes());
        let bearer = format!("user=quire@example.com\x01auth=Bearer {ACCESS_TOKEN}\x01\x01");
        let bearer = BASE64.encode(bearer.as_bytes());
        let logins = vec![format!("AUTH PLAIN {password}"), format!("AUTH XOAUTH2 {bearer}")];

        let smtp = SmtpMock::with_logins("127.0.0.1:0", logins).unwrap();
        MockRelay { port: smtp.port, smtp }
    }

    pub fn mails(&self) -> Vec<SmtpMail> {
        self.smtp.mails()
    }

    /// All mails, once there are at least `count`.
    pub async fn wait_for_mails(&self, count: usize) -> Vec<SmtpMail> {
        eventually("a mail", async || Some(self.mails()).filter(|mails| mails.len() >= count)).await
    }

    /// The JSON that sets it as the relay.
    pub fn settings(&self, password: &str) -> String {
        let login = format!(r#""user": "quire", "password": "{password}""#);
        format!(
            r#"{{"host": "127.0.0.1", "port": {}, "security": "none", "from": "quire@example.com", {login}}}"#,
            self.port
        )
    }
}
