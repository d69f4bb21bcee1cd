//! The list of web requests that a profile's header declares, and that a site approves by its hash.
//!
//! ```text
//! //! allow: GET /data/counters?view=*
//! //! allow: POST /cgi action=read&token=*
//! //! login: POST /login
//! //! logout: GET /logout
//! ```
//!
//! Invariant: `*` stands for one value. It never covers a further path segment, parameter, JSON field or XML element.

use std::fmt;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

/// Limits that keep a list short enough for a person to review.
const MAX_LINES: usize = 64;
const MAX_LINE_BYTES: usize = 2000;
/// A longer query or body matches no pattern, which bounds the work of matching.
const MAX_MATCHED_BYTES: usize = 16 << 10;
const ID_CHARS: usize = 12;

/// The characters that end a value in a path, and in a query or body.
const PATH_DELIMITERS: &[u8] = b"/\\%;";
const VALUE_DELIMITERS: &[u8] = b"&;\"<>";

/// One declared request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestPattern {
    pub is_post: bool,
    /// Path and query.
    pub target: String,
    /// `None` stands for an empty body, and in a `login` line for any body.
    pub body: Option<String>,
}

impl RequestPattern {
    fn parse(text: &str) -> Result<RequestPattern, String> {
        let (method, rest) = text.split_once(' ').unwrap_or((text, ""));
        let (target, body) = rest.trim().split_once(' ').unwrap_or((rest.trim(), ""));
        let is_post = method.eq_ignore_ascii_case("POST");

        if !is_post && !method.eq_ignore_ascii_case("GET") {
            return Err(format!("`{method}` is not GET or POST: write a request such as `GET /status.html`"));
        }
        if !target.starts_with('/') || target.starts_with("//") || target.contains('#') || !target.is_ascii()
        {
            return Err(format!("`{target}` is not a path on the device: write `/path?query`"));
        }
        if !is_post && !body.is_empty() {
            return Err("a GET has no body: write a space in its path as %20".to_owned());
        }

        let body = (!body.is_empty()).then(|| body.trim().to_owned());
        Ok(RequestPattern { is_post, target: target.to_owned(), body })
    }

    /// Whether method, path and query fit. `target` is a URL's path and query.
    pub fn matches_target(&self, method: &str, target: &str) -> bool {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (own_path, own_query) = self.target.split_once('?').unwrap_or((&self.target, ""));

        method == self.method()
            && matches_pattern(own_path, path, PATH_DELIMITERS)
            && matches_pattern(own_query, query, VALUE_DELIMITERS)
    }

    /// Whether the whole request fits. White space in the body is ignored, because a header line cannot have line ends.
    pub fn matches(&self, method: &str, target: &str, body: &str) -> bool {
        let compact = |text: &str| text.split_ascii_whitespace().collect::<String>();
        let own_body = self.body.as_deref().unwrap_or_default();

        self.matches_target(method, target)
            && matches_pattern(&compact(own_body), &compact(body), VALUE_DELIMITERS)
    }

    pub fn method(&self) -> &'static str {
        if self.is_post { "POST" } else { "GET" }
    }
}

impl fmt::Display for RequestPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method(), self.target)?;
        self.body.iter().try_for_each(|body| write!(f, " {body}"))
    }
}

/// Follows all positions in the pattern at once, so no text causes backtracking.
fn matches_pattern(pattern: &str, text: &str, delimiters: &[u8]) -> bool {
    if text.len() > MAX_MATCHED_BYTES {
        return false;
    }

    let pattern = pattern.as_bytes();
    let reach = |positions: &mut Vec<usize>, mut at: usize| {
        while positions.last().is_none_or(|last| *last < at) {
            positions.push(at);
            at += usize::from(pattern.get(at) == Some(&b'*'));
        }
    };

    let mut positions = Vec::new();
    reach(&mut positions, 0);
    for byte in text.bytes() {
        for at in std::mem::take(&mut positions) {
            match pattern.get(at) {
                Some(b'*') if !delimiters.contains(&byte) => reach(&mut positions, at),
                Some(own) if *own == byte => reach(&mut positions, at + 1),
                _ => {}
            }
        }
    }
    positions.contains(&pattern.len())
}

/// The requests that a profile may send, and how it logs in and out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestList {
    pub allowed: Vec<RequestPattern>,
    /// The one request that may carry the password.
    pub login: Option<RequestPattern>,
    pub logout: Option<RequestPattern>,
    /// The header has `logout: none`.
    pub has_no_logout: bool,
    /// The selector of the control that logs out, where its label does not show that.
    pub logout_control: Option<String>,
    /// The selector of an element that appears only after a login.
    pub logged_in: Option<String>,
    /// The printer's words for having no free session.
    pub busy_text: Option<String>,
}

impl RequestList {
    /// The list in a profile's header. `None` if it has none, or an invalid one.
    pub fn of_source(source: &str) -> Option<RequestList> {
        let lines = source.trim_start_matches('\u{feff}').lines();

        let mut list = RequestList::default();
        for line in lines.map_while(|line| line.trim_start().strip_prefix("//!")) {
            let (key, value) = line.split_once(':')?;
            list.parse_line(key.trim(), value.trim()).ok()?;
        }
        (!list.is_empty()).then_some(list)
    }

    /// Adds a header line. Returns false if its key does not belong to a list.
    ///
    /// # Errors
    /// Says what is wrong with the line.
    pub fn parse_line(&mut self, key: &str, value: &str) -> Result<bool, String> {
        let has_logout = self.logout.is_some() || self.has_no_logout;
        let is_repeated = match key {
            "allow" => {
                self.allowed.push(RequestPattern::parse(value)?);
                false
            }
            "login" => self.login.replace(RequestPattern::parse(value)?).is_some(),
            "logout" => {
                self.has_no_logout = value == "none";
                self.logout = (!self.has_no_logout).then(|| RequestPattern::parse(value)).transpose()?;
                has_logout
            }
            "logout-click" => self.logout_control.replace(value.to_owned()).is_some(),
            "logged-in" => self.logged_in.replace(value.to_owned()).is_some(),
            "login-busy" => self.busy_text.replace(value.to_owned()).is_some(),
            _ => return Ok(false),
        };

        if is_repeated {
            return Err(format!("a profile has only one `{key}` line"));
        }
        if value.is_empty() || value.len() > MAX_LINE_BYTES || value.chars().any(char::is_control) {
            return Err(format!("`{key}` takes 1 to {MAX_LINE_BYTES} characters, without tabs"));
        }
        if self.allowed.len() > MAX_LINES {
            return Err(format!("a profile has at most {MAX_LINES} `allow` lines"));
        }
        self.check_login_is_distinct().map(|()| true)
    }

    fn check_login_is_distinct(&self) -> Result<(), String> {
        let Some(login) = &self.login else { return Ok(()) };
        let is_like_login = |other: &&RequestPattern| match login.body {
            Some(_) => *other == login,
            None => login.matches_target(other.method(), &other.target),
        };

        match self.allowed.iter().chain(&self.logout).find(is_like_login) {
            Some(other) => Err(format!(
                "`{other}` would be taken for the login: remove that line, or write the login's own body in `login`"
            )),
            None => Ok(()),
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == RequestList::default()
    }

    /// The header lines without `//!`, in an order that does not depend on the header's.
    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.allowed.iter().map(|request| format!("allow: {request}")).collect();
        lines.sort();
        lines.dedup();

        let logout = self.logout.as_ref().map(ToString::to_string);
        let others = [
            ("login", self.login.as_ref().map(ToString::to_string)),
            ("logout", logout.or_else(|| self.has_no_logout.then(|| "none".to_owned()))),
            ("logout-click", self.logout_control.clone()),
            ("logged-in", self.logged_in.clone()),
            ("login-busy", self.busy_text.clone()),
        ];
        lines.extend(others.into_iter().filter_map(|(key, value)| Some(format!("{key}: {}", value?))));
        lines
    }

    /// What an approval refers to.
    pub fn hash(&self) -> String {
        hash_of_lines(&self.lines())
    }

    /// The start of the hash, by which people name the list.
    pub fn id(&self) -> String {
        id_of_hash(&self.hash())
    }
}

/// The SHA-256 of a list's lines, in hex.
pub fn hash_of_lines(lines: &[String]) -> String {
    HEXLOWER.encode(&Sha256::digest(lines.join("\n").as_bytes()))
}

pub fn id_of_hash(hash: &str) -> String {
    hash.chars().take(ID_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fits(pattern: &str, method: &str, target: &str, body: &str) -> bool {
        RequestPattern::parse(pattern).unwrap().matches(method, target, body)
    }

    #[test]
    fn star_covers_one_value_and_no_further_segment_parameter_or_field() {
        assert!(fits("GET /s/*/meters?t=*", "GET", "/s/a1/meters?t=x%2B=", ""));
        for target in ["/s/a/b/meters?t=1", "/s/a%2Fb/meters?t=1", "/s/a/meters?t=1&reset=1", "/s/a/meters"] {
            assert!(!fits("GET /s/*/meters?t=*", "GET", target, ""), "{target}");
        }
        assert!(!fits("GET /meters", "GET", "/meters?reset", ""));
        assert!(!fits("GET /meters", "POST", "/meters", ""));

        let json = r#"POST /rpc {"op": "read", "sid": "*"}"#;
        assert!(fits(json, "POST", "/rpc", "{\"op\":\"read\",\n\"sid\":\"a/b+c=\"}"));
        assert!(!fits(json, "POST", "/rpc", r#"{"op":"read","sid":"a","op":"reset"}"#));
        assert!(!fits("POST /x <Get>*</Get>", "POST", "/x", "<Get></Get><Set/><Get></Get>"));
        assert!(!fits("POST /x", "POST", "/x", "reset=1"));
        assert!(fits("POST /x **a*ab*=*", "POST", "/x", "aaab=1"));
    }

    #[test]
    fn hash_changes_with_the_requests_but_not_with_their_order_or_the_code() {
        let hash = |source: &str| RequestList::of_source(source).unwrap().hash();
        let first = hash("//! name: a\n//! allow: GET /a\n//! allow: get /b\nlogin();");

        assert_eq!(first, hash("//! allow: GET /b\n//! allow: GET /a\n//! name: b\n"));
        assert_ne!(first, hash("//! allow: GET /a\n//! allow: GET /b?*\n"));
        assert_ne!(first, hash("//! allow: GET /a\n//! allow: GET /b\n//! logged-in: body\n"));
        assert_eq!(RequestList::of_source("//! name: a\n"), None);
    }

    #[test]
    fn invalid_or_ambiguous_lines_are_refused_with_the_fix() {
        let mut list = RequestList::default();
        for (value, fix) in [("PUT /a", "GET or POST"), ("GET http://x/", "/path"), ("GET /a b", "%20")] {
            assert!(list.parse_line("allow", value).unwrap_err().contains(fix), "{value}");
        }

        list.parse_line("login", "POST /cgi").unwrap();
        assert!(list.clone().parse_line("login", "POST /b").unwrap_err().contains("only one"));
        assert!(list.parse_line("allow", "POST /cgi op=read").unwrap_err().contains("own body"));
    }
}
