//! The form of the mail relay.

use askama::Template;
use axum::extract::Form;
use quire_admin::delivery::relay::{
    RelayChange, RelayLine, RelayOAuth, mail_relay, remove_mail_relay, set_mail_relay,
};
use quire_admin::model::ActionError;
use quire_admin::model::choice::{parse_choice, word_of};
use quire_web::Notice;
use serde::Deserialize;

use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, delivery};

const HREF: &str = "/notifications/relay";
const SECURITIES: [(&str, &str); 3] = [
    ("starttls", "STARTTLS (port 587)"),
    ("tls", "TLS (port 465)"),
    ("none", "None (port 25, without a login)"),
];
const LOGINS: [(&str, &str); 2] = [("password", "Password, or none"), ("oauth", "OAuth (Microsoft 365)")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get(HREF, RouteAccess::Admin, show).post(HREF, RouteAccess::Admin, save).post(
        "/notifications/relay/remove",
        RouteAccess::Admin,
        remove,
    )
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RelayForm {
    host: String,
    port: String,
    security: String,
    from: String,
    user: String,
    password: String,
    login: String,
    token_url: String,
    client_id: String,
    client_secret: String,
    scope: String,
}

impl RelayForm {
    fn from_relay(relay: RelayLine) -> Self {
        let login = if relay.oauth.is_some() { "oauth" } else { "password" }.to_owned();
        let RelayOAuth { token_url, client_id, scope } = relay.oauth.unwrap_or_default();
        RelayForm {
            host: relay.host,
            port: relay.port.to_string(),
            security: word_of(&relay.security),
            from: relay.from,
            user: relay.user.unwrap_or_default(),
            login,
            token_url,
            client_id,
            scope: scope.unwrap_or_default(),
            ..RelayForm::default()
        }
    }

    fn change(&self) -> Result<RelayChange, ActionError> {
        let is_oauth = self.login == "oauth";
        let port = match self.port.trim() {
            "" => None,
            // An invalid port becomes 0, which the store refuses.
            port => Some(port.parse().unwrap_or(0)),
        };

        Ok(RelayChange {
            host: self.host.clone(),
            port,
            security: parse_choice("security", &self.security)?.unwrap_or_default(),
            from: self.from.clone(),
            user: Some(self.user.clone()),
            password: (!is_oauth).then(|| self.password.clone()),
            oauth: is_oauth.then(|| RelayOAuth {
                token_url: self.token_url.clone(),
                client_id: self.client_id.clone(),
                scope: Some(self.scope.clone()),
            }),
            client_secret: is_oauth.then(|| self.client_secret.clone()),
        })
    }
}

#[derive(Template)]
#[template(path = "delivery/relay.html")]
struct RelayPage {
    frame: PageFrame,
    configured: bool,
    has_password: bool,
    has_client_secret: bool,
    typed: RelayForm,
    problem: String,
}

async fn load_page(caller: &AdminCaller) -> Result<RelayPage, PageError> {
    let status = mail_relay(&caller.store).await?;
    Ok(RelayPage {
        frame: caller.frame(),
        configured: status.configured,
        has_password: status
            .relay
            .as_ref()
            .is_some_and(|relay| relay.user.is_some() && relay.oauth.is_none()),
        has_client_secret: status.relay.as_ref().is_some_and(|relay| relay.oauth.is_some()),
        typed: status.relay.map(RelayForm::from_relay).unwrap_or_default(),
        problem: String::new(),
    })
}

async fn show(caller: AdminCaller) -> FormResult {
    render(&load_page(&caller).await?)
}

async fn save(caller: AdminCaller, Form(typed): Form<RelayForm>) -> FormResult {
    let saved = match typed.change() {
        Ok(change) => set_mail_relay(&caller.store, &change).await,
        Err(error) => Err(error),
    };

    match saved {
        Ok(()) => {
            let text = "Saved the mail relay. To try it, send a test to a mail destination.";
            Ok(Notice::success(text).redirect(delivery::LIST_HREF))
        }
        Err(error) => {
            let page = load_page(&caller).await?;
            render_again(error, |problem| RelayPage { typed, problem, ..page })
        }
    }
}

async fn remove(caller: AdminCaller) -> FormResult {
    remove_mail_relay(&caller.store).await?;
    Ok(Notice::success("Removed the mail relay.").redirect(HREF))
}
