//! The one way from a session to its printer. Each request is compared with the profile's list, and then sent or blocked.
//!
//! Invariant: the login request is sent only while `login()` runs, and only once.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use quire_proto::request_list::{RequestList, RequestPattern};
use reqwest::Url;

use crate::web::http::{ExchangedResponse, HttpResponse, HttpSession, OutgoingRequest, WebError};
use crate::web::redact::{self, PasswordForms};
use crate::web::{RequestOutcome, WebFindings, WebReadOptions, open_session, record_findings};

/// Limit on the requests of one step of a profile. The busiest captured page needs about 60.
const MAX_STEP_REQUESTS: u32 = 160;
const MAX_REDIRECTS: usize = 5;
/// Limit on the unlisted requests that follow a login on an open printer.
const MAX_UNLISTED: usize = 12;
/// The oldest token is forgotten.
const MAX_TOKENS: usize = 2000;
/// Further text is not remembered, so its words are masked.
const MAX_SOURCE_BYTES: usize = 4 << 20;
const MAX_REPLY_BYTES: usize = 500;
const MIN_TOKEN_CHARS: usize = 8;

const LOGOUT_WORDS: [&str; 4] = ["logout", "logoff", "signout", "signoff"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Browsing,
    /// The login form is filled in, and its request has not come yet.
    Typed,
    /// The login request was sent, and its result is not known yet.
    Landing,
    LoggingOut,
}

/// Why a request may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permit {
    Allowed,
    /// A page's script or style sheet.
    Asset,
    Login,
    Logout,
    /// The printer is open, and the request is needed to finish the login or to log out.
    Unlisted,
}

/// The printer's response to the login request.
#[derive(Clone, Default)]
pub(super) struct LoginReply {
    pub(super) status: u16,
    /// The body, if it is short and no page.
    pub(super) text: String,
    /// That body or the redirect has a token that the printer has not sent before.
    pub(super) has_new_token: bool,
}

pub(super) struct RequestFilter {
    ip: IpAddr,
    options: WebReadOptions,
    pub(super) list: Arc<RequestList>,
    pub(super) is_open: bool,
    http: Option<HttpSession>,
    /// Where the printer serves its pages.
    origin: Option<Url>,
    /// The response by which the origin was found. The first request for its URL takes it.
    first_response: Option<ExchangedResponse>,
    findings: WebFindings,
    /// The cookies of the profile and of the pages' scripts, as last seen.
    cookies: BTreeSet<(String, String)>,

    pub(super) phase: Phase,
    pub(super) has_sent_login: bool,
    pub(super) login_reply: Option<LoginReply>,
    /// An `allow` line let a POST pass while the password was typed, and no later POST was blocked.
    pub(super) may_have_sent_password: bool,
    pub(super) has_sent_any: bool,
    /// The status of the last logout request.
    pub(super) logout_status: Option<u16>,
    /// The header lines that the list lacks.
    pub(super) missing_lines: Vec<String>,
    /// The line of the last POST that was blocked in this step.
    pub(super) blocked_post: Option<String>,
    /// The line of the first request that was blocked while the login's result was unknown.
    pub(super) blocked_after_login: Option<String>,
    /// The line of the last request that was blocked for the first time.
    pub(super) newly_blocked: Option<String>,
    blocked_lines: BTreeSet<String>,
    /// The line of the request that the logout button of an open printer sends, if no word in it shows that.
    pub(super) guessed_logout: Option<String>,

    pub(super) password: PasswordForms,
    /// The login is protected, and so must all further requests be.
    pub(super) needs_protection: bool,
    /// The values of the pages' input fields.
    pub(super) typed: BTreeSet<String>,
    /// The pages and scripts before the login. A word that they lack may be derived from the password.
    sources: String,
    /// Links, hidden fields and sent requests, newest first. A logout without the browser takes its tokens from them.
    tokens: VecDeque<String>,
    /// The headers that a page's script has set last.
    script_headers: Vec<(String, String)>,
}

impl RequestFilter {
    pub(super) fn new(ip: IpAddr, options: &WebReadOptions, list: Arc<RequestList>) -> RequestFilter {
        let password = options.login.as_ref().map(|login| PasswordForms::of(login.expose_password()));
        RequestFilter {
            ip,
            options: options.clone(),
            list,
            is_open: false,
            http: None,
            origin: None,
            first_response: None,
            findings: WebFindings::default(),
            cookies: BTreeSet::new(),
            phase: Phase::Browsing,
            has_sent_login: false,
            login_reply: None,
            may_have_sent_password: false,
            has_sent_any: false,
            logout_status: None,
            missing_lines: Vec::new(),
            blocked_post: None,
            blocked_after_login: None,
            newly_blocked: None,
            blocked_lines: BTreeSet::new(),
            guessed_logout: None,
            password: password.unwrap_or_default(),
            needs_protection: false,
            typed: BTreeSet::new(),
            sources: String::new(),
            tokens: VecDeque::new(),
            script_headers: Vec::new(),
        }
    }

    pub(super) fn findings(&self) -> WebFindings {
        let mut findings = self.findings.clone();
        self.http.iter().for_each(|http| record_findings(http, &mut findings));
        findings
    }

    pub(super) fn begin_step(&mut self) {
        self.blocked_post = None;
        self.http.iter_mut().for_each(|http| http.renew_budget(MAX_STEP_REQUESTS));
    }

    /// Sets a cookie, unless it was set before: the printer may have replaced it since.
    pub(super) fn set_cookie(&mut self, name: &str, value: &str) {
        let cookie = (name.to_owned(), value.to_owned());
        if self.cookies.contains(&cookie) || self.cookies.len() >= MAX_TOKENS {
            return;
        }

        self.cookies.retain(|(known, _)| known != name);
        self.cookies.insert(cookie);
        self.http.iter_mut().for_each(|http| http.set_cookie(name, value));
    }

    pub(super) fn cookie_values(&self) -> Vec<(String, String)> {
        self.http.as_ref().map(HttpSession::cookie_values).unwrap_or_default()
    }

    pub(super) fn protect_login(&mut self, url: &Url) -> bool {
        self.http.as_mut().is_some_and(|http| http.protect_login(url))
    }

    pub(super) fn add_token(&mut self, token: String) {
        self.tokens.push_front(token);
        self.tokens.truncate(MAX_TOKENS);
    }

    /// Whether `login()` may run. Only on an open printer may the header leave out how to log out.
    pub(super) fn may_log_in(&self) -> bool {
        self.list.logout.is_some() || self.list.has_no_logout || self.is_open
    }

    /// The `allow` line for a GET of `path`.
    pub(super) fn pattern_of(&self, path: &str) -> Option<&RequestPattern> {
        self.list.allowed.iter().find(|pattern| pattern.matches("GET", path, ""))
    }

    /// The URL of an allowed `path`. The first call finds the printer's port and scheme, by a request for it.
    pub(super) async fn locate(&mut self, path: &str) -> Result<Url, WebError> {
        if let Some(origin) = &self.origin {
            return origin.join(path).map_err(|_| WebError::OffDevice);
        }

        let options = self.options.clone();
        for &port in &options.ports {
            let Ok(mut http) = open_session(self.ip, &options.after(&self.findings), &options.ports, port)
            else {
                continue;
            };
            self.cookies.iter().for_each(|(name, value)| http.set_cookie(name, value));

            let found = self.find_origin(&mut http, path).await;
            record_findings(&http, &mut self.findings);
            if let Some(response) = found? {
                let url = response.page.url.clone();
                http.renew_budget(MAX_STEP_REQUESTS);
                self.http = Some(http);
                self.origin = Some(url.clone());
                self.first_response = Some(response);
                return Ok(url);
            }
        }

        self.trace(format!("GET {path}"), RequestOutcome::Unanswered);
        Err(WebError::NoAnswer)
    }

    async fn find_origin(
        &mut self,
        http: &mut HttpSession,
        path: &str,
    ) -> Result<Option<ExchangedResponse>, WebError> {
        for mut url in http.start_urls(path) {
            if self.options.login.is_some() && self.may_log_in() {
                url = http.prefer_tls(&url).await;
            }

            match http.exchange(&OutgoingRequest::get(url), true).await {
                Ok(response) => return Ok(Some(response)),
                // The port may speak the other scheme.
                Err(WebError::Garbled) => {}
                Err(WebError::NoAnswer) => break,
                Err(error) => return Err(error),
            }
        }

        http.give_up_tls();
        Ok(None)
    }

    /// Why a request may be sent, if it may.
    pub(super) fn permit(&self, request: &OutgoingRequest, is_asset: bool) -> Option<Permit> {
        self.http.as_ref()?.permits(request.url.as_str()).ok()?;
        let method = request.method.as_str();
        let target = request.target();
        let body = body_text(request);
        let fits = |pattern: &RequestPattern| pattern.matches(method, &target, &body);

        // The password may have characters that `*` does not cover.
        let is_login = self.list.login.as_ref().is_some_and(|login| match login.body {
            Some(_) => fits(login) || login.matches(method, &target, &self.password.remove_from(&body)),
            None => login.matches_target(method, &target),
        });
        if is_login {
            return (self.phase == Phase::Typed).then_some(Permit::Login);
        }
        if self.phase == Phase::Typed && self.has_password(request) {
            return None;
        }

        let is_logout = || {
            let text = format!("{target} {body}").to_lowercase().replace(['_', '-'], "");
            let is_named = LOGOUT_WORDS.iter().any(|word| text.contains(word));
            let is_guessed = self.guessed_logout.as_ref().is_some_and(|line| *line == self.line_of(request));
            matches!(method, "GET" | "POST") && (is_named || is_guessed)
        };
        if self.list.logout.as_ref().is_some_and(fits) {
            Some(Permit::Logout)
        } else if self.list.allowed.iter().any(fits) {
            Some(Permit::Allowed)
        } else if is_asset && method == "GET" {
            Some(Permit::Asset)
        } else {
            (self.is_open && self.phase == Phase::LoggingOut && is_logout()).then_some(Permit::Unlisted)
        }
    }

    /// Whether an unlisted request could lead on from the login without repeating it.
    pub(super) fn may_try(&self, request: &OutgoingRequest) -> bool {
        let is_on_device = self.http.as_ref().is_some_and(|http| http.permits(request.url.as_str()).is_ok());
        let is_login =
            self.list.login.as_ref().is_some_and(|login| login.matches_target("GET", &request.target()));
        request.method == "GET" && is_on_device && !is_login && self.missing_lines.len() < MAX_UNLISTED
    }

    fn has_password(&self, request: &OutgoingRequest) -> bool {
        let is_users_name =
            self.options.login.as_ref().is_some_and(|login| login.user() == login.expose_password());
        let values = format!("{} {}", request.url.query().unwrap_or_default(), body_text(request));
        !is_users_name && self.password.occur_in(&values)
    }

    /// Records a request that is not sent, and returns its line.
    pub(super) fn block(&mut self, request: &OutgoingRequest) -> String {
        metrics::counter!("quire_browser_refused_total").increment(1);
        let is_on_device = self.http.as_ref().is_some_and(|http| http.permits(request.url.as_str()).is_ok());
        let line =
            if is_on_device { self.line_of(request) } else { format!("{} (another host)", request.method) };

        if request.method != "GET" {
            self.may_have_sent_password = false;
            self.blocked_post = Some(line.clone());
        }
        if self.phase == Phase::Landing && is_on_device {
            self.blocked_after_login.get_or_insert_with(|| line.clone());
        }
        if self.blocked_lines.len() < MAX_TOKENS && self.blocked_lines.insert(line.clone()) {
            self.newly_blocked = Some(line.clone());
        }
        self.trace(line.clone(), RequestOutcome::Blocked);
        line
    }

    pub(super) async fn send(
        &mut self,
        request: &OutgoingRequest,
        permit: Permit,
    ) -> Result<ExchangedResponse, WebError> {
        if self.needs_protection && !self.protect_login(&request.url) {
            self.block(request);
            return Err(WebError::OffDevice);
        }

        let line = self.line_of(request);
        self.note_sending(request, permit, &line);
        let is_get = request.method == "GET";
        let response =
            match self.first_response.take().filter(|first| is_get && first.page.url == request.url) {
                Some(first) => Ok(first),
                None => {
                    let http = self.http.as_mut().ok_or(WebError::NoAnswer)?;
                    http.exchange(request, is_get && !self.has_sent_login).await
                }
            };

        let outcome = match &response {
            Ok(response) => self.note_response(&response.page, permit),
            Err(_) => RequestOutcome::Unanswered,
        };
        self.trace(line, outcome);
        response
    }

    /// Runs before the request is sent, so that a step which is cancelled meanwhile counts it as sent.
    fn note_sending(&mut self, request: &OutgoingRequest, permit: Permit, line: &str) {
        self.has_sent_any = true;
        self.may_have_sent_password |= self.phase == Phase::Typed && request.method == "POST";

        match permit {
            Permit::Login => {
                self.has_sent_login = true;
                self.phase = Phase::Landing;
                // Some login pages begin by ending an earlier session.
                self.logout_status = None;
            }
            Permit::Unlisted => {
                // The logout may lead on to a page with a similar name, and a header has only one `logout` line.
                let is_logout = self.phase == Phase::LoggingOut && !self.is_logged_out();
                let key = if is_logout { "logout" } else { "allow" };
                self.missing_lines.push(format!("{key}: {line}"));
            }
            Permit::Allowed => self.add_token(format!("{} {}", request.target(), body_text(request))),
            Permit::Asset | Permit::Logout => {}
        }

        let is_from_script =
            |name: &str| name.starts_with("x-") || name == "authorization" || name.contains("token");
        let mut headers = request.headers.clone();
        headers.retain(|(name, _)| is_from_script(&name.to_lowercase()));
        if !headers.is_empty() {
            self.script_headers = headers;
        }
    }

    fn note_response(&mut self, response: &HttpResponse, permit: Permit) -> RequestOutcome {
        let status = response.status;
        if self.phase == Phase::Browsing && !self.has_sent_login && self.sources.len() < MAX_SOURCE_BYTES {
            self.sources.push_str(&response.text());
        }

        if permit == Permit::Login {
            let text = response.text();
            let is_short =
                text.len() <= MAX_REPLY_BYTES && !text.contains("<script") && !text.contains("<form");
            let text = if is_short { text } else { String::new() };
            let location = response.location.as_deref().unwrap_or_default();
            let has_new_token = self.has_new_token(&text) || self.has_new_token(location);

            self.add_token(text.clone());
            self.login_reply = Some(LoginReply { status, text, has_new_token });
        }
        if let Some(location) = &response.location {
            self.add_token(location.clone());
        }
        if permit == Permit::Logout || permit == Permit::Unlisted && self.phase == Phase::LoggingOut {
            self.logout_status = Some(status);
        }

        if permit == Permit::Unlisted {
            RequestOutcome::Unlisted(status)
        } else {
            RequestOutcome::Answered(status)
        }
    }

    fn has_new_token(&self, text: &str) -> bool {
        text.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| {
            let is_token = word.len() >= MIN_TOKEN_CHARS && word.contains(|c: char| c.is_ascii_digit());
            is_token && !self.sources.contains(word) && !self.tokens.iter().any(|known| known.contains(word))
        })
    }

    /// Gets a URL without the browser, and follows the redirects that the list allows. The inner error is the line of a
    /// blocked request.
    pub(super) async fn fetch(&mut self, mut url: Url) -> Result<Result<HttpResponse, String>, WebError> {
        for _ in 0..=MAX_REDIRECTS {
            let request =
                OutgoingRequest { headers: self.script_headers.clone(), ..OutgoingRequest::get(url) };
            let Some(permit) = self.permit(&request, false) else { return Ok(Err(self.block(&request))) };

            let page = self.send(&request, permit).await?.page;
            let Some(location) = page.location.as_ref().filter(|_| (300..400).contains(&page.status)) else {
                return Ok(Ok(page));
            };
            url = page.url.join(location.trim()).map_err(|_| WebError::OffDevice)?;
        }
        Err(WebError::LimitExceeded)
    }

    /// Whether the printer has confirmed a logout. Status 401 means that the session had ended before.
    pub(super) fn is_logged_out(&self) -> bool {
        self.logout_status.is_some_and(|status| status < 400 || status == 401)
    }

    /// Sends the list's logout request without the browser, if its tokens are known.
    pub(super) async fn send_logout(&mut self) {
        let Some(request) = self.logout_request() else { return };
        if self.permit(&request, false) == Some(Permit::Logout) {
            drop(self.send(&request, Permit::Logout).await);
        }
    }

    fn logout_request(&self) -> Option<OutgoingRequest> {
        let pattern = self.list.logout.as_ref()?;
        let origin = self.origin.as_ref()?;
        let url = origin.join(&fill_in(&pattern.target, &self.tokens)?).ok()?;
        let body = fill_in(pattern.body.as_deref().unwrap_or_default(), &self.tokens)?;

        let mut headers = self.script_headers.clone();
        headers.push(("Referer".to_owned(), origin.to_string()));
        if pattern.is_post {
            let content_type = match body.chars().next() {
                Some('{' | '[') => "application/json",
                Some('<') => "text/xml",
                _ => "application/x-www-form-urlencoded",
            };
            headers.push(("Content-Type".to_owned(), content_type.to_owned()));
            headers.push(("Origin".to_owned(), origin.origin().ascii_serialization()));
        }
        Some(OutgoingRequest { method: pattern.method().to_owned(), url, headers, body: body.into_bytes() })
    }

    fn line_of(&self, request: &OutgoingRequest) -> String {
        let is_private = |value: &str| {
            let is_user = self.options.login.as_ref().is_some_and(|login| login.user() == value);
            is_user
                || self.typed.contains(value)
                || self.phase == Phase::Typed && !self.sources.contains(value)
        };
        let target = self.password.remove_from(&request.target());
        let body = self.password.remove_from(&body_text(request));
        redact::request_line(&request.method, &target, &body, &is_private)
    }

    pub(super) fn trace(&self, line: String, outcome: RequestOutcome) {
        if let Some(trace) = &self.options.trace {
            trace.add(line, outcome);
        }
    }
}

/// Whether the logout is a GET without a token, which needs no page.
pub(super) fn logout_is_plain(list: &RequestList) -> bool {
    list.logout.as_ref().is_some_and(|logout| !logout.is_post && !logout.target.contains('*'))
}

/// The body as patterns see it. A multipart form is written like a query, because its boundary is random.
fn body_text(request: &OutgoingRequest) -> String {
    let body = String::from_utf8_lossy(&request.body).into_owned();
    let boundary = request.header("content-type").and_then(|value| value.split_once("boundary="));
    let Some((_, boundary)) = boundary else { return body };

    let field = |part: &str| {
        let (head, value) = part.split_once("\r\n\r\n")?;
        let name = head.split_once("name=\"")?.1.split('"').next()?;
        Some(format!("{name}={}", value.trim_end_matches("\r\n")))
    };
    let fields: Vec<String> = body.split(&format!("--{boundary}")).filter_map(field).collect();
    if fields.is_empty() { body } else { fields.join("&") }
}

/// Replaces each `*` with the value that last followed the name before it, such as `token=` or `/session/`.
fn fill_in(pattern: &str, tokens: &VecDeque<String>) -> Option<String> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    let mut parts: Vec<&str> = pattern.split('*').collect();
    let tail = parts.pop()?;

    let mut filled = String::new();
    for part in parts {
        let name = part.trim_end_matches(|c: char| !is_name(c)).rsplit(|c: char| !is_name(c)).next()?;
        let ends = if part.ends_with('/') { "&;\"<>#, }/?" } else { "&;\"<>#, }" };
        let value_in = |token: &String| {
            let mut places = token.match_indices(name).filter(|(at, _)| !token[..*at].ends_with(is_name));
            places.find_map(|(at, _)| {
                let rest = &token[at + name.len()..];
                let value = rest.trim_start_matches(['=', '"', ':', '>', '/', ' ']);
                let is_assigned = value.len() < rest.len() && !name.is_empty();
                let value = value.split(|c: char| ends.contains(c)).next()?;
                (is_assigned && !value.is_empty()).then(|| value.to_owned())
            })
        };

        filled.push_str(part);
        filled.push_str(&tokens.iter().find_map(value_in)?);
    }

    filled.push_str(tail);
    Some(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logout_without_the_browser_takes_the_newest_token_of_each_name() {
        let tokens = ["csrf=new", "/s/77ab/menu?xsid=no&sid=5 ", r#"{"key": "k+1"}"#, "csrf=old"];
        let tokens: VecDeque<String> = tokens.into_iter().map(str::to_owned).collect();
        let fill = |pattern: &str| fill_in(pattern, &tokens);

        assert_eq!(fill("/s/*/out?sid=*").as_deref(), Some("/s/77ab/out?sid=5"));
        assert_eq!(fill("op=out&csrf=*").as_deref(), Some("op=out&csrf=new"));
        assert_eq!(fill(r#"{"key":"*"}"#).as_deref(), Some(r#"{"key":"k+1"}"#));
        assert_eq!(fill("/out?other=*"), None);
    }
}
