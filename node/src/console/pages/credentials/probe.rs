//! The test of one SNMP credential against one address, with the result in words.
//!
//! A test is one request through the node's SNMP engine, so it counts against the rate limit. The engine sends an
//! unverified SNMPv3 password once, and a second time only if packets are being lost.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quire_coordinator::settings::{Settings, SnmpCredential};
use quire_device::DeviceClass;
use quire_snmp::{BadCredential, Credential, RetryPolicy, SnmpAnswer, SnmpError, SnmpRequest, UsmConfig};
use quire_web::FormError;

use crate::console::ConsoleState;

/// How long a node that has just started may take to learn the current exclusions.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the settings that a test has to obey, or why this node cannot test.
pub(super) async fn current_settings(state: &ConsoleState) -> Result<Arc<Settings>, String> {
    if state.cluster.me().witness {
        return Err("This node is a witness and contacts no devices. Use another node's console.".to_owned());
    }
    if tokio::time::timeout(CATCH_UP_TIMEOUT, state.cluster.wait_caught_up()).await.is_err() {
        return Err("This node does not have the current settings yet. Try again when it has reached the other nodes."
            .to_owned());
    }

    let settings = state.cluster.settings();
    settings.map(Option::unwrap_or_default).map_err(|error| format!("The settings cannot be read: {error}."))
}

/// Converts a credential of the settings for the engine.
pub(super) fn from_settings(credential: &SnmpCredential) -> Result<Credential, BadCredential> {
    match credential {
        SnmpCredential::V1(community) => Credential::v1(community.expose()),
        SnmpCredential::V2c(community) | SnmpCredential::OnlyV2c(community) => {
            Credential::v2c(community.expose())
        }
        SnmpCredential::V3(user) => Credential::v3(UsmConfig {
            user: &user.user,
            auth: user.auth.as_ref().map(|(protocol, password)| (*protocol, password.expose())),
            privacy: user.privacy.as_ref().map(|(protocol, password)| (*protocol, password.expose())),
            extension: user.extension,
            context: &user.context,
        }),
    }
}

/// Sends the request. `Ok` if the device accepted the credential.
pub(super) async fn run(
    state: &ConsoleState,
    settings: &Settings,
    peer: SocketAddr,
    credential: Credential,
) -> Result<String, FormError> {
    let ip = peer.ip();
    if let Some(prefix) = settings.discovery.exclude.iter().find(|prefix| prefix.contains(&ip)) {
        let why = format!("Nothing was sent: the settings exclude {prefix}. Enter another device address.");
        return Err(FormError::new("address", why));
    }
    if ip.is_multicast() || ip.is_unspecified() || ip == std::net::Ipv4Addr::BROADCAST {
        let why = format!("Nothing was sent: {ip} is not the address of one device.");
        return Err(FormError::new("address", why));
    }

    let credential = Arc::new(credential);
    let request = SnmpRequest::Get(quire_device::probe_oids());
    match state.snmp.for_checks().request(peer, &credential, request, RetryPolicy::Normal).await {
        Ok(answer) => {
            describe_answer(peer, &credential, &answer).map_err(|why| FormError::new("credential", why))
        }
        Err(error) => Err(FormError::new(
            suspected_field(&credential, &error),
            describe_error(peer, &credential, &error),
        )),
    }
}

fn describe_answer(peer: SocketAddr, credential: &Credential, answer: &SnmpAnswer) -> Result<String, String> {
    let ip = peer.ip();
    if let Some(hint) = credential.access_denied_hint(answer) {
        return Err(format!("{ip} knows this user, but lets it read nothing ({hint})."));
    }

    let varbinds = &answer.response.varbinds;
    let kind = match quire_device::classify_probe(varbinds) {
        DeviceClass::Printer => {
            let reading = quire_device::reading_from_probe(quire_device::protocol_of(credential), varbinds);
            match reading.and_then(|reading| reading.facts.serial.clone()) {
                Some(serial) => format!(" It is a printer with the serial number {serial}."),
                None => " It is a printer.".to_owned(),
            }
        }
        DeviceClass::NotPrinter => " It is not a printer.".to_owned(),
        DeviceClass::Undecided => String::new(),
    };
    Ok(format!("The credential works: {ip} answered in {} ms.{kind}", answer.rtt.as_millis().max(1)))
}

fn describe_error(peer: SocketAddr, credential: &Credential, error: &SnmpError) -> String {
    let ip = peer.ip();
    let port = peer.port();
    let refused = |why: &str| {
        format!(
            "{ip} refused the user: {why}. Check it before you try again: devices lock users after several failures."
        )
    };

    match error {
        SnmpError::Timeout if credential.user().is_none() => format!(
            "No answer from {ip}. A device does not answer a wrong community. It may also be switched off, have this SNMP \
             version disabled, or be behind a firewall that blocks UDP port {port}."
        ),
        SnmpError::Timeout => format!(
            "No answer from {ip}. It may be switched off, have SNMPv3 disabled, or be behind a firewall that blocks UDP \
             port {port}."
        ),
        SnmpError::Unreachable => {
            format!(
                "Nothing listens on UDP port {port} of {ip}. Check the address, and enable SNMP on the device."
            )
        }
        SnmpError::Ignored => refused("it does not answer, so the user name or a password is wrong"),
        SnmpError::UnknownContext => {
            format!("{ip} knows this user, but not the context. Enter the context name from its SNMPv3 page.")
        }
        SnmpError::NeedsCredentials { .. } => refused("it requires authentication"),
        SnmpError::WrongDigest => format!("Authentication password: {}", refused(&error.to_string())),
        SnmpError::Decryption => format!("Encryption password: {}", refused(&error.to_string())),
        SnmpError::UnknownUser | SnmpError::Extension(_) | SnmpError::UnsupportedLevel => {
            refused(&error.to_string())
        }
        SnmpError::NotInTimeWindow | SnmpError::Busy | SnmpError::Malformed | SnmpError::Closed => {
            format!("The test of {ip} failed: {error}.")
        }
    }
}

/// The field of the test's form that most likely caused the error.
fn suspected_field(credential: &Credential, error: &SnmpError) -> &'static str {
    match error {
        SnmpError::Timeout if credential.user().is_none() => "community",
        SnmpError::Ignored | SnmpError::UnknownUser => "user",
        SnmpError::UnknownContext => "context",
        SnmpError::NeedsCredentials { .. } | SnmpError::UnsupportedLevel => "auth",
        SnmpError::WrongDigest => "auth_password",
        SnmpError::Decryption => "priv_password",
        SnmpError::Extension(_) => "extension",
        _ => "address",
    }
}
