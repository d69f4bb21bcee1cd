//! The parts of `HOST[:PORT]`.

/// A host and its port as they were typed. The caller validates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPort<'t> {
    /// With the brackets of an IPv6 address.
    pub host: &'t str,
    pub port: Option<&'t str>,
}

impl<'t> HostPort<'t> {
    /// Splits at the last colon, unless that is inside brackets. So an IPv6 address without a port needs brackets.
    pub fn split(text: &'t str) -> Self {
        match text.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => HostPort { host, port: Some(port) },
            _ => HostPort { host: text, port: None },
        }
    }

    /// The host without brackets.
    pub fn bare_host(self) -> &'t str {
        self.host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(self.host)
    }

    /// The port, if it is a number from 0 to 65535.
    pub fn port_number(self) -> Option<u16> {
        self.port?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_follows_the_last_colon_outside_brackets() {
        for (text, wanted) in [
            ("vm1:7440", ("vm1", Some("7440"), Some(7440))),
            ("vm1", ("vm1", None, None)),
            ("vm1:", ("vm1", Some(""), None)),
            ("vm1:70000", ("vm1", Some("70000"), None)),
            ("[fd00::1]:80", ("fd00::1", Some("80"), Some(80))),
            ("[fd00::1]", ("fd00::1", None, None)),
            ("[::1].example", ("[::1].example", None, None)),
        ] {
            let parts = HostPort::split(text);
            assert_eq!((parts.bare_host(), parts.port, parts.port_number()), wanted, "{text}");
        }
    }
}
