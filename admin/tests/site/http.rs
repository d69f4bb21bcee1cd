//! An HTTP client for the console, which acts as one user or token.

use quire_admin::store::accounts::tokens::NewApiToken;
use quire_admin::store::accounts::{AccountRights, AdminRole};
use reqwest::header::HeaderMap;
use serde_json::Value;

use super::{AdminFixture, now};

pub const PASSWORD: &str = "correct-horse-battery";

/// A whole response.
#[derive(Debug)]
pub struct ConsoleReply {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

impl ConsoleReply {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }

    /// The cookies that it sets, as the value of a `Cookie` header.
    pub fn cookies(&self) -> String {
        let cookies = self.headers.get_all("set-cookie").iter().map(|line| line.to_str().unwrap());
        cookies.map(|line| line.split(';').next().unwrap()).collect::<Vec<_>>().join("; ")
    }
}

/// Follows no redirects, and keeps no cookies of its own.
#[derive(Clone)]
pub struct ConsoleClient {
    client: reqwest::Client,
    base: String,
    headers: Vec<(&'static str, String)>,
}

impl ConsoleClient {
    /// A client without credentials.
    pub fn new(admin: &AdminFixture) -> Self {
        Self::at(admin.console)
    }

    pub fn at(console: std::net::SocketAddr) -> Self {
        quire_proto::tls::install_provider();
        let client = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
        let client = client.tls_certs_only([]).build().unwrap();
        ConsoleClient { client, base: format!("http://{console}"), headers: Vec::new() }
    }

    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.push((name, value.to_owned()));
        client
    }

    pub fn with_token(&self, token: &str) -> Self {
        self.with("authorization", &format!("Bearer {token}"))
    }

    pub async fn log_in(&self, email: &str) -> Self {
        let reply = self.send("POST /login", &format!("email={email}&password={PASSWORD}")).await;
        assert_eq!(reply.status, 303, "{reply:?}");
        self.with("cookie", &reply.cookies())
    }

    /// Sends `METHOD /path`. A body that begins with a brace is JSON, any other is a form.
    pub async fn open(&self, line: &str, body: &str) -> reqwest::Response {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = self.client.request(method.parse().unwrap(), format!("{}{path}", self.base));
        if method != "GET" {
            let content_type =
                if body.starts_with('{') { "application/json" } else { "application/x-www-form-urlencoded" };
            request = request.header("content-type", content_type).body(body.to_owned());
        }
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }

        request.send().await.unwrap()
    }

    /// Like [`Self::open`], and reads the body unless it is an event stream.
    pub async fn send(&self, line: &str, body: &str) -> ConsoleReply {
        let response = self.open(line, body).await;
        let status = response.status().as_u16();
        let headers = response.headers().clone();

        let is_stream = headers.get("content-type").is_some_and(|kind| kind == "text/event-stream");
        let text = if is_stream { String::new() } else { response.text().await.unwrap() };
        ConsoleReply { status, headers, text }
    }

    /// Sends a request and checks its status. Returns the JSON body, or null if there is none.
    pub async fn expect(&self, status: u16, line: &str, body: &str) -> Value {
        let reply = self.send(line, body).await;
        assert_eq!(reply.status, status, "{line} {body}: {}", reply.text);
        serde_json::from_str(&reply.text).unwrap_or_default()
    }
}

/// An empty `customers` means all customers.
pub fn rights(role: AdminRole, customers: &[&str]) -> AccountRights {
    let names: Vec<String> = customers.iter().map(|name| (*name).to_owned()).collect();
    AccountRights { role, customers: Some(names).filter(|names| !names.is_empty()) }
}

impl AdminFixture {
    pub async fn add_user(&self, email: &str, role: AdminRole, customers: &[&str]) {
        self.store.add_user(email, &rights(role, customers), Some(PASSWORD), now()).await.unwrap();
    }

    pub async fn add_token(&self, name: &str, role: AdminRole, customers: &[&str]) -> String {
        let new = NewApiToken { name: Some(name.to_owned()), rights: rights(role, customers), ttl: None };
        self.store.create_api_token(&new, now()).await.unwrap().1
    }
}
