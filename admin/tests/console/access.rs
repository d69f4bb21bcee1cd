//! How the console reads credentials, addresses and redirect targets from a request.

use axum::http::{HeaderMap, HeaderValue};
use quire_admin_console::console::{
    MAX_REDIRECT_BYTES, client_address, presented_secret, safe_redirect_target,
};

fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
    let value_of = |text: &str| HeaderValue::from_bytes(text.as_bytes()).unwrap();
    lines.iter().map(|(name, value)| (name.parse().unwrap(), value_of(value))).collect()
}

#[test]
fn console_credential_is_taken_from_the_bearer_header_before_the_cookie() {
    let secret = |lines: &[(&'static str, &str)]| presented_secret(&headers(lines));
    let cookies = [("cookie", "a=b"), ("cookie", "name=Jörg; quire_admin=qa_1_2")];

    assert_eq!(secret(&[("cookie", "quire_admin=")]), None);
    assert_eq!(secret(&cookies).unwrap(), "qa_1_2");
    assert_eq!(secret(&[cookies[1], ("authorization", "bearer qa_3_4")]).unwrap(), "qa_3_4");
    assert_eq!(secret(&[cookies[1], ("authorization", "Basic eDp5")]).unwrap(), "qa_1_2");
    assert_eq!(secret(&[("authorization", "qa_3_4")]).unwrap(), "");
}

#[test]
fn forwarded_for_header_counts_only_from_a_trusted_proxy() {
    let forwarded = headers(&[("x-forwarded-for", "198.51.100.1, 192.0.2.7:4711, 10.1.0.2")]);
    let trusted = ["10.1.0.0/24".parse().unwrap()];
    let address = |peer: &str| client_address(peer.parse().unwrap(), &forwarded, &trusted).to_string();

    assert_eq!([address("10.1.0.1"), address("127.0.0.1")], ["192.0.2.7", "127.0.0.1"]);
}

#[test]
fn redirect_after_login_never_leads_to_another_server() {
    for path in ["/", "/usage?month=2026-12&site=a%20b", "/sites/x//y"] {
        assert_eq!(safe_redirect_target(path), path);
    }

    let long = format!("/{}", "x".repeat(MAX_REDIRECT_BYTES));
    let hosts =
        ["evil.example", "https://evil.example", "//evil.example", "/\\evil.example", "/\t/evil.example"];
    for other in hosts.into_iter().chain(["", &long]) {
        assert_eq!(safe_redirect_target(other), "/", "{other:?}");
    }
}
