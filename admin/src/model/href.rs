//! The addresses of pages, which mail and webhooks name too.

pub(crate) fn customer_href(customer: &str) -> String {
    format!("/customers/{}", percent_encode(customer))
}

pub(crate) fn site_href(site: &str) -> String {
    format!("/sites/{}", percent_encode(site))
}

pub(crate) fn device_href(site: &str, device: &str) -> String {
    format!("{}/devices/{}", site_href(site), percent_encode(device))
}

/// Percent-encodes one path segment or one query value (RFC 3986).
pub(crate) fn percent_encode(text: &str) -> String {
    let mut out = String::new();
    for octet in text.bytes() {
        if octet.is_ascii_alphanumeric() || b"-._~".contains(&octet) {
            out.push(char::from(octet));
        } else {
            out.push_str(&format!("%{octet:02X}"));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_encoded() {
        assert_eq!(percent_encode("a b/ü"), "a%20b%2F%C3%BC");
    }
}
