//! The login at a printer's form, and the logout.
//!
//! Invariant: the password is typed only after the attempt is committed, and only if its connection is protected. After a
//! login that is not accepted, the profile can do nothing more with the page, whose field may still hold the password.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_proto::store::{LoginAttempt, LoginProgress};
use reqwest::Url;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::filter::{Phase, RequestFilter};
use super::tab::{POLL_INTERVAL, PageState, Tab, logout_arguments};
use super::verdict::{self, LoginEvidence, Verdict};
use super::{LoginStep, Session, StepError};
use crate::web::browser::BrowserError;
use crate::web::http::WebError;

/// How long a page may take to send its login or logout request. It may have to encrypt the password first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a page without a sign of success is looked at again, because it may still lead on by a timer.
const MAX_FURTHER_LOOKS: usize = 8;
/// The logout button may lead to a page that asks again.
const MAX_LOGOUT_CLICKS: usize = 2;

const NO_LOGIN: &str = "login: no [[http_login]] applies to this printer, or the printer has refused it";
const NO_LOGOUT: &str =
    "login: the header has no `logout` line: declare the request, or write `//! logout: none`";
const UNPROTECTED: &str = "login: the password is not sent, because the printer does not present its pinned \
                           certificate; if that has changed, the site can clear it on the printer's page";

impl Session {
    pub(super) async fn log_in(&mut self, step: &LoginStep) -> Result<PageState, StepError> {
        if !self.filter.may_log_in() {
            return Err(StepError::Profile(NO_LOGOUT.to_owned()));
        }
        if self.filter.has_sent_login {
            return Err(StepError::Profile("login: a run logs in only once".to_owned()));
        }
        let login = self.options.login.clone().filter(|_| !step.is_guest);
        if login.is_none() && !step.is_guest {
            return Err(StepError::Site(NO_LOGIN.to_owned()));
        }

        if step.path.is_some() || self.tab.is_none() {
            self.open_page(step.path.as_deref().unwrap_or("/")).await?;
        }
        let mut arguments = json!({"guest": step.is_guest, "user": step.user, "submit": step.submit});
        let before = self.find_form(&arguments).await?;

        if let Some(login) = &login {
            let url = Url::parse(&before.url).map_err(|_| BrowserError::LeftDevice)?;
            if !self.filter.protect_login(&url) {
                return Err(StepError::Site(UNPROTECTED.to_owned()));
            }
            self.filter.needs_protection = true;
            arguments["name"] = Value::from(login.user());
            arguments["secret"] = Value::from(login.expose_password());
        }

        // A form with a password field may count a guest's attempt, too.
        if login.is_some() || before.password_fields > 0 {
            let no_node = || StepError::Site("login: only a node of a cluster logs in".to_owned());
            let gate = self.options.gate.clone().ok_or_else(no_node)?;
            let attempt = gate.begin(self.ip, &self.serial, login.as_deref()).await;
            self.attempt = Some(attempt.map_err(|why| StepError::Site(format!("login: {why}")))?);
        }

        self.is_locked = true;
        let Some(tab) = &mut self.tab else { return Err(super::no_page()) };
        let (verdict, after) = submit(tab, &mut self.filter, &arguments, &before).await?;
        self.verdict = Some(verdict);
        self.page_with_logout = Url::parse(&after.url).ok().filter(|_| after.logout_level > 0);
        self.conclude(verdict).await.map(|()| after)
    }

    async fn find_form(&mut self, arguments: &Value) -> Result<PageState, StepError> {
        let Some(tab) = &mut self.tab else { return Err(super::no_page()) };
        if let Some(problem) = tab.act_when_ready(&mut self.filter, "checkLogin", arguments).await? {
            return Err(StepError::Profile(format!("login: {problem}")));
        }
        Ok(tab.look(&mut self.filter).await?)
    }

    async fn conclude(&mut self, verdict: Verdict) -> Result<(), StepError> {
        if verdict != Verdict::Probable {
            self.end_attempt().await;
        }

        let blocked = self.tab.as_ref().and_then(|tab| tab.blocked_page.clone());
        let blocked = blocked.or_else(|| self.filter.blocked_after_login.clone());
        let problem = match (verdict, blocked) {
            (Verdict::Accepted | Verdict::Probable, _) => {
                self.is_locked = false;
                return Ok(());
            }
            (Verdict::Busy, _) => "the printer has no free session; the next read tries again".to_owned(),
            (Verdict::Refused, _) => self.barred(LoginProgress::Refused),
            (Verdict::Unclear, Some(line)) => {
                format!("the list lacks `{line}`, so {}", self.barred(LoginProgress::Unclear))
            }
            (Verdict::Unclear, None) => self.barred(LoginProgress::Unclear),
        };
        Err(StepError::Site(format!("login: {problem}")))
    }

    pub(super) fn barred(&self, progress: LoginProgress) -> String {
        let attempt = LoginAttempt { progress: progress.into(), ..LoginAttempt::default() };
        if self.filter.needs_protection {
            quire_coordinator::profile::login_attempts::refusal(&attempt)
        } else {
            "the printer did not accept the guest login".to_owned()
        }
    }

    /// Commits the result of the open attempt, as far as it is known.
    pub(super) async fn end_attempt(&mut self) {
        let (Some(mut attempt), Some(gate)) = (self.attempt.take(), self.options.gate.clone()) else {
            return;
        };
        let progress = match self.verdict {
            Some(Verdict::Accepted) => LoginProgress::Accepted,
            Some(Verdict::Refused) => LoginProgress::Refused,
            Some(Verdict::Busy) => LoginProgress::Busy,
            None if !self.filter.has_sent_login && !self.filter.may_have_sent_password => {
                LoginProgress::NotSent
            }
            Some(Verdict::Probable | Verdict::Unclear) | None => LoginProgress::Unclear,
        };

        attempt.set_progress(progress);
        if matches!(progress, LoginProgress::Refused | LoginProgress::Unclear) {
            let why = quire_coordinator::profile::login_attempts::refusal(&attempt);
            tracing::warn!(ip = %self.ip, "{why}");
        }
        gate.end(attempt).await;
    }

    /// Whether the printer may hold a session. A login that seems refused is logged out, too, since that may be a
    /// misjudgement.
    pub(super) fn needs_logout(&self) -> bool {
        let list = &self.filter.list;
        let may_be_logged_in = match list.login {
            Some(_) => self.filter.has_sent_login && self.verdict != Some(Verdict::Busy),
            None => self.filter.has_sent_any && list.logout.is_some(),
        };
        may_be_logged_in && !list.has_no_logout && !self.filter.is_logged_out()
    }

    /// Lets the page send the logout request, because only the page knows all its tokens.
    pub(super) async fn click_logout(&mut self) -> Result<(), StepError> {
        let Some(tab) = &mut self.tab else { return Ok(()) };
        let filter = &mut self.filter;
        tab.block_held(filter).await?;

        let has_button = tab.look(filter).await?.logout_level > 0;
        if !has_button && let Some(url) = &self.page_with_logout {
            tab.navigate(filter, url).await?;
            tab.settle(filter).await?;
        }

        for _ in 0..MAX_LOGOUT_CLICKS {
            filter.newly_blocked = None;
            press_logout(tab, filter).await?;
            if filter.is_logged_out() {
                break;
            }
            // The button's last request is the logout. It may have tried to save something before.
            filter.guessed_logout = filter.newly_blocked.take();
        }
        Ok(())
    }
}

async fn press_logout(tab: &mut Tab, filter: &mut RequestFilter) -> Result<(), BrowserError> {
    let arguments = logout_arguments(&filter.list);
    filter.logout_status = None;
    if tab.act(filter, "logOut", &arguments).await?.problem.is_some() {
        return Ok(());
    }

    let deadline = Instant::now() + REQUEST_TIMEOUT;
    while filter.logout_status.is_none() && Instant::now() < deadline {
        tab.serve_for(filter, POLL_INTERVAL).await?;
    }
    Ok(())
}

/// Fills in the form and submits it. Returns the verdict, and the page that it rests on.
async fn submit(
    tab: &mut Tab,
    filter: &mut RequestFilter,
    arguments: &Value,
    before: &PageState,
) -> Result<(Verdict, PageState), StepError> {
    let cookies_before = filter.cookie_values();
    tab.dialogs.clear();
    tab.blocked_page = None;
    filter.blocked_post = None;
    filter.phase = Phase::Typed;

    let problem = tab.act(filter, "logIn", arguments).await?.problem;
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    while !filter.has_sent_login && tab.blocked_page.is_none() && Instant::now() < deadline {
        tab.serve_for(filter, POLL_INTERVAL).await?;
    }
    if !filter.has_sent_login {
        filter.phase = Phase::Browsing;
        let problem = match tab.blocked_page.as_ref().or(filter.blocked_post.as_ref()) {
            Some(line) => format!(
                "the page's request `{line}` is blocked: declare it in a `login` line if it has the password, or else \
                 in an `allow` line"
            ),
            None => problem.unwrap_or_else(|| {
                "the page sent no request that the `login` line declares: check the blocked requests"
                    .to_owned()
            }),
        };
        return Err(StepError::Profile(format!("login: {problem}")));
    }
    let reply = filter.login_reply.clone().ok_or(WebError::NoAnswer)?;

    let old_lines: BTreeSet<&str> = before.text.lines().collect();
    let mut further_looks = 0..MAX_FURTHER_LOOKS;
    loop {
        let after = tab.settle(filter).await?;
        let new_lines: Vec<&str> = after.text.lines().filter(|line| !old_lines.contains(line)).collect();
        let needs_marker = filter.list.logged_in.is_some();
        let has_new_logout = after.logout_level > before.logout_level;
        let is_new_cookie =
            |cookie: &(String, String)| !cookie.1.is_empty() && !cookies_before.contains(cookie);
        let evidence = LoginEvidence {
            status: reply.status.max(tab.status),
            new_text: format!("{} {}", new_lines.join(" "), tab.dialogs),
            reply: reply.text.clone(),
            has_password_field: after.password_fields > 0,
            has_new_marker: if needs_marker {
                after.has_marker && !before.has_marker
            } else {
                has_new_logout
            },
            needs_marker,
            has_new_session: reply.has_new_token || filter.cookie_values().iter().any(is_new_cookie),
            controls: after.controls,
            is_cut_off: tab.blocked_page.is_some() || tab.failed_page.is_some() || after.problem.is_some(),
            has_blocked_request: filter.blocked_after_login.is_some(),
        };
        let verdict = verdict::judge(&evidence, filter.list.busy_text.as_deref());

        // Without a `logout` line, only the page's own button can end the session.
        let knows_logout =
            filter.list.logout.is_some() || filter.list.has_no_logout || after.logout_level > 0;
        let is_final = verdict == Verdict::Busy || verdict == Verdict::Accepted && knows_logout;
        if is_final || !tab.release_one(filter).await? && further_looks.next().is_none() {
            filter.phase = Phase::Browsing;
            tab.block_held(filter).await?;
            return Ok((verdict, after));
        }
    }
}
