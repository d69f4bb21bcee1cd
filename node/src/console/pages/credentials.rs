//! The form that tests one SNMP credential against one address.

mod probe;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, State};
use axum::response::Response;
use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::planner::unit_index;
use quire_coordinator::settings::{Settings, SnmpCredential, SnmpScope};
use quire_proto::input::{parse_auth_protocol, parse_key_extension, parse_priv_protocol};
use quire_snmp::{BadCredential, Credential, KeyExtension, UsmConfig};
use quire_web::FormError;
use quire_web::routing::{get, post};
use serde::Deserialize;

use super::{Operator, PageHeader, render_form, sentence};
use crate::console::ConsoleState;

const AUTH_PROTOCOLS: [(&str, &str); 7] = [
    ("", "None"),
    ("md5", "MD5"),
    ("sha", "SHA-1"),
    ("sha224", "SHA-224"),
    ("sha256", "SHA-256"),
    ("sha384", "SHA-384"),
    ("sha512", "SHA-512"),
];

const PRIV_PROTOCOLS: [(&str, &str); 5] =
    [("", "None"), ("des", "DES"), ("aes", "AES-128"), ("aes192", "AES-192"), ("aes256", "AES-256")];

const KEY_EXTENSIONS: [(&str, &str); 2] =
    [("blumenthal", "Blumenthal (net-snmp)"), ("reeder", "Reeder (Cisco)")];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/credential-test", get(show).merge(post(test)))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TestForm {
    address: String,
    /// `2c`, `1`, `3`, or `saved-N` for the N-th credential of the settings.
    credential: String,
    community: String,
    user: String,
    context: String,
    auth: String,
    auth_password: String,
    privacy: String,
    priv_password: String,
    extension: String,
}

#[derive(Template)]
#[template(path = "credential_test.html")]
struct TestPage {
    head: PageHeader,
    fields: TestForm,
    choices: Vec<(String, String)>,
    result: Option<Result<String, String>>,
}

fn render(
    state: &ConsoleState,
    head: PageHeader,
    fields: TestForm,
    result: Option<Result<String, FormError>>,
) -> Response {
    let manual = [("2c", "A community, SNMPv2c"), ("1", "A community, SNMPv1"), ("3", "An SNMPv3 user")];
    let mut choices: Vec<_> = manual.map(|(value, label)| (value.to_owned(), label.to_owned())).into();

    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    for (number, entry) in (1..).zip(&settings.snmp) {
        let what = match &entry.credential {
            SnmpCredential::V1(_) => "SNMPv1 community".to_owned(),
            SnmpCredential::V2c(_) | SnmpCredential::OnlyV2c(_) => "SNMPv2c community".to_owned(),
            SnmpCredential::V3(user) => format!("SNMPv3 user {}", user.user),
        };
        choices.push((format!("saved-{number}"), format!("Saved credential {number}: {what}")));
    }

    let field = result.as_ref().and_then(|result| result.as_ref().err()?.field.clone());
    let result = result.map(|result| result.map_err(|error| error.text));
    render_form(&TestPage { head, fields, choices, result }, field.as_deref())
}

async fn show(State(state): State<Arc<ConsoleState>>, _: Operator, head: PageHeader) -> Response {
    render(&state, head, TestForm::default(), None)
}

async fn test(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Form(fields): Form<TestForm>,
) -> Response {
    let result = run_test(&state, &fields, &caller.by).await;
    render(&state, head, fields, Some(result))
}

async fn run_test(state: &ConsoleState, fields: &TestForm, by: &str) -> Result<String, FormError> {
    let settings = probe::current_settings(state).await?;
    let peer =
        parse_peer(&fields.address, settings.discovery.port).map_err(|why| FormError::new("address", why))?;
    let saved = fields.credential.strip_prefix("saved-");
    let (credential, fallback) = match saved {
        Some(number) => saved_credential(state, &settings, number, peer)
            .map_err(|why| FormError::new("credential", why))?,
        None => {
            let typed = typed_credential(fields);
            (typed.map_err(|error| FormError { text: sentence(&error.text), ..error })?, None)
        }
    };

    tracing::info!(
        by, %peer, version = credential.version(),
        "a console user tests an SNMP credential at a device"
    );
    let mut result = probe::run(state, &settings, peer, credential).await;
    if let Some(fallback) = fallback.filter(|_| result.is_err()) {
        result = probe::run(state, &settings, peer, fallback).await.or(result);
    }

    result.map_err(|error| match error.field.as_deref() {
        // The form does not show the parts of a saved credential.
        Some(field) if saved.is_some() && field != "address" => FormError::new("credential", error.text),
        _ => error,
    })
}

fn parse_peer(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    let text = text.trim();
    let bare = text.trim_matches(['[', ']']).parse::<IpAddr>().map(|ip| SocketAddr::new(ip, default_port));
    let peer = text.parse::<SocketAddr>().or(bare);
    let peer = peer.map_err(|_| format!("“{text}” is not an IP address. Write it like 10.1.0.25."))?;

    // An IPv4 address in IPv6 notation must meet the same exclusions.
    Ok(SocketAddr::new(peer.ip().to_canonical(), peer.port()))
}

/// Returns a credential of the settings, but only for a `peer` that a sweep could send it to. Otherwise a test could
/// reveal a stored secret. Also returns its community in SNMPv1, if a sweep would try that next.
fn saved_credential(
    state: &ConsoleState,
    settings: &Settings,
    number: &str,
    peer: SocketAddr,
) -> Result<(Credential, Option<Credential>), String> {
    let index = number.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
    let index = index.filter(|index| *index < settings.snmp.len());
    let index = index.ok_or("This credential is no longer in the settings. Choose another one.")?;

    let tables = state.cluster.view();
    let zone = state.cluster.me().zone.as_str();
    let units = unit_index::units_around(&tables, zone, peer.ip()).map_err(|error| error.to_string())?;
    if units.is_empty() || peer.port() != settings.discovery.port {
        return Err(format!(
            "Nothing was sent: saved credentials go only to the networks and the port that are searched, and {peer} is not \
             among them. Add its network, or enter the credential here."
        ));
    }

    let scope = CredentialScope::read(&tables, settings, zone).map_err(|error| error.to_string())?;
    if settings.is_site_credential(index) && !scope.allows(peer) {
        return Err(format!(
            "Nothing was sent: this credential was entered on site, and only the Web Admin chose to search {peer}. Enter the \
             credential here to test it anyway."
        ));
    }

    let entry = &settings.snmp[index];
    if !SnmpScope::addresses([&entry.scope], zone).contains(peer.ip()) {
        return Err(format!(
            "Nothing was sent: this credential is limited to {}, and this node would send it to {} from zone {zone}. Enter the \
             credential here to test it anyway.",
            entry.scope,
            peer.ip()
        ));
    }

    let fallback = match &entry.credential {
        SnmpCredential::V2c(community) => Credential::v1(community.expose()).ok(),
        SnmpCredential::V1(_) | SnmpCredential::OnlyV2c(_) | SnmpCredential::V3(_) => None,
    };
    Ok((probe::from_settings(&entry.credential).map_err(|error| sentence(&error.to_string()))?, fallback))
}

/// Builds the credential that the operator entered in the form.
fn typed_credential(fields: &TestForm) -> Result<Credential, FormError> {
    let community = fields.community.trim();
    let credential = match fields.credential.as_str() {
        "1" | "2c" if community.is_empty() => return Err(FormError::new("community", "enter the community")),
        "1" => Credential::v1(community),
        "2c" => Credential::v2c(community),
        "3" => return typed_v3_credential(fields),
        _ => return Err(FormError::new("credential", "choose a credential")),
    };
    credential.map_err(with_field_label)
}

fn typed_v3_credential(fields: &TestForm) -> Result<Credential, FormError> {
    let user = fields.user.trim();
    if user.is_empty() {
        return Err(FormError::new("user", "enter the SNMPv3 user"));
    }

    let auth = (!fields.auth.is_empty()).then(|| parse_auth_protocol(&fields.auth)).transpose();
    let auth = auth.map_err(|why| FormError::new("auth", why))?;
    let privacy = (!fields.privacy.is_empty()).then(|| parse_priv_protocol(&fields.privacy)).transpose();
    let privacy = privacy.map_err(|why| FormError::new("privacy", why))?;
    // Without its protocol a password would be left out, and the device would count a failed login.
    if auth.is_none() && !fields.auth_password.is_empty() {
        let why = "Authentication protocol: Choose the protocol for each password.";
        return Err(FormError::new("auth", why));
    }
    if privacy.is_none() && !fields.priv_password.is_empty() {
        return Err(FormError::new("privacy", "Encryption protocol: Choose the protocol for each password."));
    }
    let extension =
        (!fields.extension.is_empty()).then(|| parse_key_extension(&fields.extension)).transpose();
    let extension = extension.map_err(|why| FormError::new("extension", why))?;

    let config = UsmConfig {
        user,
        auth: auth.map(|protocol| (protocol, fields.auth_password.as_str())),
        privacy: privacy.map(|protocol| (protocol, fields.priv_password.as_str())),
        extension: extension.unwrap_or(KeyExtension::Blumenthal),
        context: fields.context.trim(),
    };
    Credential::v3(config).map_err(with_field_label)
}

/// Begins the error with the label of its field.
fn with_field_label(error: BadCredential) -> FormError {
    let (field, label) = match error {
        BadCredential::Community => ("community", "Community"),
        BadCredential::UserName => ("user", "User name"),
        BadCredential::AuthPassword => ("auth_password", "Authentication password"),
        BadCredential::PrivPassword => ("priv_password", "Encryption password"),
        BadCredential::PrivWithoutAuth => ("auth", "Authentication protocol"),
        BadCredential::Context => ("context", "Context"),
    };
    FormError::new(field, format!("{label}: {}", sentence(&error.to_string())))
}
