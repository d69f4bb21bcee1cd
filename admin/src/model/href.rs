//! The URL paths of pages, which mail and webhooks link to as well.

pub use quire_web::list::percent_encode;

pub fn customer_href(customer: &str) -> String {
    format!("/customers/{}", percent_encode(customer))
}

pub fn site_href(site: &str) -> String {
    format!("/sites/{}", percent_encode(site))
}

pub fn device_href(site: &str, device: &str) -> String {
    format!("{}/devices/{}", site_href(site), percent_encode(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encode_escapes_spaces_slashes_and_non_ascii() {
        assert_eq!(percent_encode("a b/ü"), "a%20b%2F%C3%BC");
    }
}
