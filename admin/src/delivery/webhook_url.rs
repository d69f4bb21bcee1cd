//! Validation of a webhook's URL and of its signing secret.
//!
//! A URL that an admin of only some customers entered must not reach the Web Admin's own network. Its host is
//! resolved before each request, and the request goes to the checked addresses.

use std::net::{IpAddr, SocketAddr};

use quire_web::outgoing::is_public;
use reqwest::Url;

use crate::model::ActionError;

const MAX_URL_BYTES: usize = 2000;
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 16..=256;

/// Whether the URL names this machine.
pub(super) fn is_loopback(url: &Url) -> bool {
    quire_web::is_loopback_host(url.host_str().unwrap_or_default())
}

fn literal_address(url: &Url) -> Option<IpAddr> {
    url.host_str()?.trim_matches(['[', ']']).parse().ok()
}

/// Parses and validates a URL that an admin entered. No error quotes the URL.
pub(super) fn checked(text: &str, allow_internal: bool) -> Result<Url, ActionError> {
    let url = Url::parse(text.trim()).ok().filter(|url| text.len() <= MAX_URL_BYTES && url.has_host());
    let is_allowed = |url: &Url| url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url));
    let Some(url) = url.filter(is_allowed) else {
        let reason = "a webhook's URL begins with https://, or with http:// for the Web Admin's own machine";
        return Err(ActionError::invalid_field("url", reason));
    };

    if !allow_internal && (is_loopback(&url) || literal_address(&url).is_some_and(|ip| !is_public(ip))) {
        let reason = "this URL leads to an internal address, which only an admin of all customers can enter";
        return Err(ActionError::invalid_field("url", reason));
    }
    Ok(url)
}

/// The addresses of the URL's host, if all are public. An unknown name gets the same answer as an internal one,
/// so that the error does not reveal which internal names exist.
pub(super) async fn public_addresses(url: &Url) -> Result<Vec<SocketAddr>, String> {
    let host = url.host_str().unwrap_or_default();
    let found = tokio::net::lookup_host((host.trim_matches(['[', ']']), 0)).await;
    let addresses: Vec<SocketAddr> = found.into_iter().flatten().collect();

    if addresses.is_empty() || !addresses.iter().all(|address| is_public(address.ip())) {
        return Err(format!(
            "{host} does not resolve to a public address: correct the URL, or ask an admin of all customers to enter it"
        ));
    }
    Ok(addresses)
}

/// The HMAC key of a secret: its bytes or, after the prefix `whsec_`, what it encodes in Base64.
pub(super) fn signing_key(secret: &str) -> Result<Vec<u8>, ActionError> {
    let key = match secret.strip_prefix("whsec_") {
        Some(encoded) => data_encoding::BASE64_NOPAD.decode(encoded.trim_end_matches('=').as_bytes()).ok(),
        None => Some(secret.as_bytes().to_vec()),
    };

    let reason =
        "a webhook needs a signing secret of 16 to 256 characters; after whsec_ it is read as Base64";
    key.filter(|key| SECRET_BYTES.contains(&key.len())).ok_or_else(|| ActionError::invalid(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nothing is resolved or contacted here.
    #[test]
    fn webhook_url_check_recognises_internal_addresses_in_every_notation() {
        for host in [
            "localhost",
            "127.0.0.1",
            "0x7f.1",
            "2130706433",
            "0.0.0.0",
            "10.1.2.3",
            "172.16.0.1",
            "192.168.1.1",
            "169.254.1.1",
            "100.64.0.1",
            "[::1]",
            "[::ffff:10.1.2.3]",
            "[64:ff9b::a01:203]",
            "[2002:a01:203::1]",
            "[fd00::1]",
            "[fe80::1]",
        ] {
            let url = format!("https://{host}/token");
            assert!(checked(&url, true).is_ok(), "{host}");
            let error = checked(&url, false).unwrap_err().to_string();
            assert!(error.contains("internal") && !error.contains("token"), "{host}: {error}");
        }

        for host in ["hooks.example.com", "100.128.0.1", "[2a00::1]"] {
            assert!(checked(&format!("https://{host}/"), false).is_ok(), "{host}");
            assert!(checked(&format!("http://{host}/"), true).is_err(), "{host}");
        }
    }

    #[tokio::test]
    async fn webhook_host_that_resolves_to_an_internal_address_is_refused() {
        let error = public_addresses(&Url::parse("https://localhost/").unwrap()).await.unwrap_err();
        assert!(error.contains("does not resolve to a public address"), "{error}");
    }

    #[test]
    fn webhook_signing_secret_is_read_as_text_or_base64() {
        assert_eq!(
            signing_key("whsec_MDEyMzQ1Njc4OWFiY2RlZg==").unwrap(),
            signing_key("0123456789abcdef").unwrap()
        );
        assert!(signing_key("short").is_err() && signing_key("whsec_not base64, however long").is_err());
    }
}
