//! HTTP digest (RFC 7616, MD5 and SHA-256) and basic (RFC 7617) authentication.
//!
//! Builds the Authorization header from the challenge of a 401 response. Passwords are never logged or
//! stored.

use md5::{Digest as _, Md5};
use reqwest::header::{HeaderMap, WWW_AUTHENTICATE};
use sha2::Sha256;

/// A challenge of a supported kind.
#[derive(Clone, Debug)]
pub(super) enum AuthChallenge {
    Basic,
    Digest(DigestChallenge),
}

/// A digest challenge, and the number of requests that have answered it.
#[derive(Clone, Debug, Default)]
pub(super) struct DigestChallenge {
    realm: String,
    nonce: String,
    opaque: Option<String>,
    algorithm: Algorithm,
    /// The algorithm is a `-sess` variant.
    session: bool,
    /// `qop=auth` was offered. Without it, the response has the older form of RFC 2069.
    auth: bool,
    stale: bool,
    count: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Algorithm {
    #[default]
    Md5,
    Sha256,
}

impl Algorithm {
    fn name(self, session: bool) -> &'static str {
        match (self, session) {
            (Algorithm::Md5, false) => "MD5",
            (Algorithm::Md5, true) => "MD5-sess",
            (Algorithm::Sha256, false) => "SHA-256",
            (Algorithm::Sha256, true) => "SHA-256-sess",
        }
    }

    fn hash(self, text: &str) -> String {
        match self {
            Algorithm::Md5 => data_encoding::HEXLOWER.encode(&Md5::digest(text)),
            Algorithm::Sha256 => data_encoding::HEXLOWER.encode(&Sha256::digest(text)),
        }
    }
}

/// The strongest supported challenge of a response.
pub(super) fn challenge(headers: &HeaderMap) -> Option<AuthChallenge> {
    let texts = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let offers: Vec<Offer> = texts.flat_map(parse_offers).collect();

    let digests = offers.iter().filter(|offer| offer.scheme == "digest").filter_map(parse_digest);
    if let Some(strongest) = digests.max_by_key(|digest| digest.algorithm) {
        return Some(AuthChallenge::Digest(strongest));
    }

    offers.iter().any(|offer| offer.scheme == "basic").then_some(AuthChallenge::Basic)
}

/// An authentication scheme that a server offers. The scheme and the field names are in lower case.
struct Offer {
    scheme: String,
    fields: Vec<(String, String)>,
}

impl Offer {
    fn new(scheme: &str) -> Offer {
        Offer { scheme: scheme.to_ascii_lowercase(), fields: Vec::new() }
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// Parses a `WWW-Authenticate` header, which may offer several schemes (RFC 9110 section 11.6.1).
fn parse_offers(text: &str) -> Vec<Offer> {
    let mut offers = Vec::new();
    for part in split_at_commas(text) {
        let (head, value) = match part.split_once('=') {
            Some((head, value)) => (head, Some(value)),
            None => (part, None),
        };
        let mut words = head.split_whitespace();
        let first = words.next().unwrap_or_default();
        let Some(value) = value else {
            offers.push(Offer::new(first));
            continue;
        };

        let name = match words.next() {
            // `Digest realm="x"` starts a scheme and has its first field.
            Some(second) => {
                offers.push(Offer::new(first));
                second
            }
            None => first,
        };
        let value = value.trim().trim_matches('"').replace("\\\"", "\"");
        if let Some(offer) = offers.last_mut() {
            offer.fields.push((name.to_ascii_lowercase(), value));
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

fn parse_digest(offer: &Offer) -> Option<DigestChallenge> {
    let full_name = offer.field("algorithm").unwrap_or("MD5").to_ascii_lowercase();
    let session = full_name.ends_with("-sess");
    let algorithm = match full_name.strip_suffix("-sess").unwrap_or(full_name.as_str()) {
        "md5" => Algorithm::Md5,
        "sha-256" => Algorithm::Sha256,
        _ => return None,
    };

    let qop = offer.field("qop");
    let auth = qop.is_some_and(|qop| qop.split(',').any(|word| word.trim().eq_ignore_ascii_case("auth")));
    // Only auth-int is offered, which is not supported.
    if qop.is_some() && !auth {
        return None;
    }

    Some(DigestChallenge {
        realm: offer.field("realm")?.to_owned(),
        nonce: offer.field("nonce")?.to_owned(),
        opaque: offer.field("opaque").map(str::to_owned),
        algorithm,
        session,
        auth,
        stale: offer.field("stale").is_some_and(|stale| stale.eq_ignore_ascii_case("true")),
        count: 0,
    })
}

impl AuthChallenge {
    /// True if the login was right and only the nonce had expired.
    pub(super) fn is_stale(&self) -> bool {
        matches!(self, AuthChallenge::Digest(digest) if digest.stale)
    }

    /// The `Authorization` header of one request. Returns `None` if the system's random number generator fails.
    pub(super) fn answer(&mut self, user: &str, password: &str, method: &str, uri: &str) -> Option<String> {
        match self {
            AuthChallenge::Basic => {
                let pair = data_encoding::BASE64.encode(format!("{user}:{password}").as_bytes());
                Some(format!("Basic {pair}"))
            }
            AuthChallenge::Digest(digest) => {
                let mut bytes = [0; 16];
                getrandom::fill(&mut bytes).ok()?;
                digest.count += 1;
                let cnonce = data_encoding::HEXLOWER.encode(&bytes);
                Some(digest.answer(user, password, method, uri, &cnonce))
            }
        }
    }
}

impl DigestChallenge {
    /// RFC 7616 section 3.4.
    fn answer(&self, user: &str, password: &str, method: &str, uri: &str, cnonce: &str) -> String {
        let hash = |text: String| self.algorithm.hash(&text);
        let DigestChallenge { realm, nonce, .. } = self;

        let mut a1 = hash(format!("{user}:{realm}:{password}"));
        if self.session {
            a1 = hash(format!("{a1}:{nonce}:{cnonce}"));
        }
        let a2 = hash(format!("{method}:{uri}"));
        let count = format!("{:08x}", self.count);
        let response = match self.auth {
            true => hash(format!("{a1}:{nonce}:{count}:{cnonce}:auth:{a2}")),
            false => hash(format!("{a1}:{nonce}:{a2}")),
        };

        let quote = |text: &str| text.replace('"', "\\\"");
        let mut header = format!(
            "Digest username=\"{}\", realm=\"{}\", nonce=\"{nonce}\", uri=\"{uri}\", response=\"{response}\", algorithm={}",
            quote(user),
            quote(realm),
            self.algorithm.name(self.session),
        );
        if self.auth {
            header += &format!(", qop=auth, nc={count}, cnonce=\"{cnonce}\"");
        }
        if let Some(opaque) = &self.opaque {
            header += &format!(", opaque=\"{opaque}\"");
        }
        header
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
            digest.count = 1;
            let header = digest.answer("Mufasa", "Circle of Life", "GET", "/dir/index.html", cnonce);
            assert!(header.contains(&format!("response=\"{response}\"")), "{header}");
        }
    }

    #[test]
    fn strongest_supported_http_authentication_challenge_is_chosen() {
        let both = headers(&["Basic realm=\"a, b\", Digest realm=\"c\", nonce=\"n\", stale=TRUE"]);
        let chosen = challenge(&both).unwrap();
        assert!(matches!(&chosen, AuthChallenge::Digest(digest) if digest.realm == "c") && chosen.is_stale());

        assert!(matches!(challenge(&headers(&["Basic realm=x"])), Some(AuthChallenge::Basic)));
        assert!(challenge(&headers(&["Negotiate"])).is_none());
        assert!(challenge(&headers(&["Digest realm=\"x\", nonce=\"n\", qop=\"auth-int\""])).is_none());
    }
}
