//! The parts of a URL as byte ranges, for code that hides some of them.
//!
//! The `url` crate would normalise the text, and refuse a mistyped URL whose secrets must be hidden, too.

use std::ops::Range;

/// Where the parts of `scheme://login@host:port/path` are in a text (RFC 3986, 3.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlRanges {
    /// Login, host and port. The path, query or fragment begins at its end.
    pub authority: Range<usize>,
    /// Host and port.
    pub server: Range<usize>,
    /// The host, without the brackets of an IPv6 address.
    pub host: Range<usize>,
}

impl UrlRanges {
    /// `None` if the text has no `://`.
    pub fn find(text: &str) -> Option<UrlRanges> {
        Some(UrlRanges::from_authority(text, text.find("://")? + "://".len()))
    }

    /// Like [`Self::find`], but a text without `://` begins with its authority.
    pub fn with_optional_scheme(text: &str) -> UrlRanges {
        UrlRanges::find(text).unwrap_or_else(|| UrlRanges::from_authority(text, 0))
    }

    /// Whether a user name or password stands before the host.
    pub fn has_login(&self) -> bool {
        self.server.start > self.authority.start
    }

    fn from_authority(text: &str, start: usize) -> UrlRanges {
        let end = text[start..].find(['/', '?', '#']).map_or(text.len(), |at| start + at);
        let server_start = text[start..end].rfind('@').map_or(start, |at| start + at + 1);

        let has_brackets = text[server_start..end].starts_with('[');
        let delimiter = if has_brackets { ']' } else { ':' };
        let host_start = server_start + usize::from(has_brackets);
        let host_end = text[host_start..end].find(delimiter).map_or(end, |at| host_start + at);

        UrlRanges { authority: start..end, server: server_start..end, host: host_start..host_end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_as_it_was_typed() {
        for (text, wanted) in [
            ("webhook:https://u:p@ß@Höst:8443/a@b", ["u:p@ß@Höst:8443", "Höst:8443", "Höst"]),
            ("https://[fd00::1]:80?to=http://x", ["[fd00::1]:80", "[fd00::1]:80", "fd00::1"]),
            ("https://[#]", ["[", "[", ""]),
            ("https://", ["", "", ""]),
            ("host:1/a@b", ["host:1", "host:1", "host"]),
        ] {
            let url = UrlRanges::with_optional_scheme(text);

            assert_eq!(url.has_login(), text.starts_with("webhook"), "{text}");
            assert_eq!([url.authority, url.server, url.host].map(|range| &text[range]), wanted);
        }
        assert_eq!(UrlRanges::find("mailto:it@example.org"), None);
    }
}
