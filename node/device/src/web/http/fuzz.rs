//! Fuzz targets for the HTTP client: response headers and redirect targets.

use quire_proto::fuzz_input::FuzzInput;
use reqwest::header::{HeaderMap, HeaderValue, SET_COOKIE, WWW_AUTHENTICATE};

use super::{HttpAccess, charset, check_url, cookies_of, digest, is_port_permitted, resolve_redirect};
use crate::fuzz::DEVICE_IP;

fn access() -> HttpAccess {
    HttpAccess { ip: DEVICE_IP, ports: vec![80, 443, 8080, 9100, 515], login: None, pin: None }
}

/// Fuzzes the parsing of challenges, cookies and a response over USB, and the decoding of a page in any charset.
pub fn headers(data: &[u8]) {
    crate::local::fuzz_usb_response(data);

    let mut input = FuzzInput::new(data);
    let mut headers = HeaderMap::new();
    for _ in 0..input.below(4) {
        if let Ok(value) = HeaderValue::from_bytes(input.chunk()) {
            headers.append(WWW_AUTHENTICATE, value.clone());
            headers.append(SET_COOKIE, value);
        }
    }

    for (name, value) in cookies_of(&headers) {
        assert!(!name.contains(';') && !value.contains(';'), "{name}={value}");
    }

    if let Some(mut challenge) = digest::challenge(&headers) {
        let answer = challenge.answer("viewer", "top secret", "GET", "/a?b=c").unwrap_or_default();
        assert!(!answer.contains("top secret"));
        // Text from the device's challenge must not be able to inject a header.
        assert!(HeaderValue::from_str(&answer).is_ok(), "{answer:?}");
    }

    let content_type = String::from_utf8_lossy(input.chunk()).into_owned();
    charset::decode(
        input.rest(),
        Some(content_type.as_str()).filter(|content_type| !content_type.is_empty()),
    );
}

/// Fuzzes the URL check: whatever URL a device sends, the client stays on that device and off the printing ports.
pub fn gate(data: &[u8]) {
    let access = access();
    let text = String::from_utf8_lossy(data);
    let Ok(from) = reqwest::Url::parse("http://192.0.2.7:8080/a/b?c") else { return };

    let redirect = resolve_redirect(&access, &from, &text);
    let direct = reqwest::Url::parse(&text).map_err(|_| super::WebError::OffDevice);
    for url in [redirect, direct.and_then(|url| check_url(&access, url))].into_iter().flatten() {
        assert_eq!(url.host_str(), Some("192.0.2.7"), "{url}");
        let port = url.port_or_known_default().unwrap_or(0);
        assert!(is_port_permitted(&access, port) && matches!(port, 80 | 443 | 8080), "{url}");
        assert!(url.username().is_empty() && url.password().is_none(), "{url}");
    }
}
