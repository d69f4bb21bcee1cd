//! HTTP digest (RFC 7616) and basic (RFC 7617) authentication.
//!
//! Builds the Authorization header from the challenge of a 401 response. Passwords are never logged or
//! stored.

use http_auth::digest::{Algorithm, DigestClient, Qop};
use http_auth::{ChallengeRef, ParamValue, PasswordParams};
use reqwest::header::{HeaderMap, WWW_AUTHENTICATE};

/// The algorithms in the only letter case that `http_auth` accepts.
const ALGORITHMS: [&str; 4] = ["MD5", "MD5-sess", "SHA-256", "SHA-256-sess"];

/// A challenge of a supported kind.
#[derive(Debug)]
pub(super) enum AuthChallenge {
    Basic,
    Digest(DigestClient),
}

/// The strongest supported challenge of a response.
pub(super) fn challenge(headers: &HeaderMap) -> Option<AuthChallenge> {
    let texts = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let offers: Vec<ChallengeRef<'_>> = texts.flat_map(parse_offers).collect();

    // `auth-int` alone is not supported.
    let digests = offers.iter().filter_map(|offer| DigestClient::try_from(offer).ok());
    let digests = digests.filter(|digest| digest.qop() & Qop::Auth);
    if let Some(strongest) = digests.max_by_key(|digest| digest.algorithm() != Algorithm::Md5) {
        return Some(AuthChallenge::Digest(strongest));
    }

    offers.iter().any(|offer| offer.scheme.eq_ignore_ascii_case("basic")).then_some(AuthChallenge::Basic)
}

/// Parses a `WWW-Authenticate` header, which may offer several schemes (RFC 9110 section 11.6.1).
///
/// The parser of `http_auth` refuses a whole header for one value that lacks its quotes, which browsers accept.
fn parse_offers(text: &str) -> Vec<ChallengeRef<'_>> {
    let mut offers = Vec::new();
    for part in split_at_commas(text) {
        let (head, value) = match part.split_once('=') {
            Some((head, value)) => (head, Some(value)),
            None => (part, None),
        };
        let mut words = head.split_whitespace();
        let first = words.next().unwrap_or_default();
        let Some(value) = value else {
            offers.push(ChallengeRef::new(first));
            continue;
        };

        let name = match words.next() {
            // `Digest realm="x"` starts a scheme and has its first field.
            Some(second) => {
                offers.push(ChallengeRef::new(first));
                second
            }
            None => first,
        };
        let value = value.trim().trim_matches('"');
        let value = ALGORITHMS
            .into_iter()
            .find(|known| name.eq_ignore_ascii_case("algorithm") && known.eq_ignore_ascii_case(value))
            .unwrap_or(value);
        if let Some((offer, value)) = offers.last_mut().zip(ParamValue::try_from_escaped(value).ok()) {
            offer.params.push((name, value));
        }
    }
    offers
}

/// Splits at the commas outside quotes.
fn split_at_commas(text: &str) -> Vec<&str> {
    let mut quoted = false;
    let split = text.split(move |c| {
        quoted ^= c == '"';
        c == ',' && !quoted
    });
    split.map(str::trim).filter(|part| !part.is_empty()).collect()
}

impl AuthChallenge {
    /// True if the login was right and only the nonce had expired.
    pub(super) fn is_stale(&self) -> bool {
        matches!(self, AuthChallenge::Digest(digest) if digest.stale())
    }

    /// The `Authorization` header of one request. Returns `None` if a header cannot hold the `uri`.
    pub(super) fn answer(&mut self, user: &str, password: &str, method: &str, uri: &str) -> Option<String> {
        match self {
            AuthChallenge::Basic => {
                let pair = data_encoding::BASE64.encode(format!("{user}:{password}").as_bytes());
                Some(format!("Basic {pair}"))
            }
            AuthChallenge::Digest(digest) => {
                let login = PasswordParams { username: user, password, uri, method, body: None };
                digest.respond(&login).ok().map(|header| with_plain_user(header, user))
            }
        }
    }
}

/// Sends a user name that is not ASCII as it is, like browsers. `http_auth` encodes it as `username*`, which servers
/// from before RFC 7616 do not know.
fn with_plain_user(header: String, user: &str) -> String {
    match header.strip_prefix("Digest username*=").and_then(|rest| rest.split_once(", ")) {
        Some((_, rest)) => format!("Digest username=\"{}\", {rest}", user.replace('"', "\\\"")),
        None => header,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use reqwest::header::HeaderValue;

    fn headers(texts: &[&'static str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for text in texts {
            headers.append(WWW_AUTHENTICATE, HeaderValue::from_static(text));
        }
        headers
    }

    /// RFC 7616 section 3.9.1.
    #[test]
    fn digest_response_matches_the_rfc_7616_example() {
        let md5 = "Digest realm=\"http-auth@example.org\", qop=\"auth, auth-int\", algorithm=MD5, nonce=\"7ypf/xlj9XXwfDPEoM4URrv/xwf94BcCAzFZH4GiTo0v\", opaque=\"FQhe/qaU925kfnzjCev0ciny7QMkPqMAFRtzCUYo5tdS\"";
        let sha = "Digest realm=\"http-auth@example.org\", qop=\"auth, auth-int\", algorithm=SHA-256, nonce=\"7ypf/xlj9XXwfDPEoM4URrv/xwf94BcCAzFZH4GiTo0v\", opaque=\"FQhe/qaU925kfnzjCev0ciny7QMkPqMAFRtzCUYo5tdS\"";
        let cnonce = "f2/wE4q74E6zIJEtWaHKaf5wv/H5QzzpXusqGemxURZJ";

        for (offer, response) in [
            (&[md5][..], "8ca523f5e9506fed4657c9700eebdbec"),
            (&[md5, sha][..], "753927fa0e85d155564e2e272a28d1802ca10daf4496794697cf8db5856cb6c1"),
        ] {
            let Some(AuthChallenge::Digest(mut digest)) = challenge(&headers(offer)) else {
                panic!("no digest")
            };
            let login = PasswordParams {
                username: "Mufasa",
                password: "Circle of Life",
                uri: "/dir/index.html",
                method: "GET",
                body: None,
            };
            let header = digest.respond_with_testing_cnonce(&login, cnonce).unwrap();
            assert!(header.contains(&format!("response=\"{response}\"")), "{header}");
        }
    }

    #[test]
    fn challenge_with_unquoted_values_or_a_lower_case_algorithm_is_answered() {
        let mut digest =
            challenge(&headers(&["digest realm=My Printer, nonce=a/b==, algorithm=md5"])).unwrap();
        let header = digest.answer("ann", "secret", "GET", "/").unwrap();
        assert!(header.contains(r#"realm="My Printer""#) && header.contains(r#"nonce="a/b==""#), "{header}");

        assert!(matches!(challenge(&headers(&["Negotiate a==, Basic"])), Some(AuthChallenge::Basic)));
    }

    #[test]
    fn strongest_supported_http_authentication_challenge_is_chosen() {
        let both = headers(&["Basic realm=\"a, b\", Digest realm=\"c\", nonce=\"n\", stale=TRUE"]);
        let chosen = challenge(&both).unwrap();
        assert!(
            matches!(&chosen, AuthChallenge::Digest(digest) if digest.realm() == "c") && chosen.is_stale()
        );

        assert!(matches!(challenge(&headers(&["Basic realm=x"])), Some(AuthChallenge::Basic)));
        assert!(challenge(&headers(&["Negotiate"])).is_none());
        assert!(challenge(&headers(&["Digest realm=\"x\", nonce=\"n\", qop=\"auth-int\""])).is_none());
    }
}
