//! The list of hosts in the environment variable `NO_PROXY`.

use std::net::IpAddr;

use ipnet::IpNet;

/// Whether `list` names a host: by `*`, its domain, its address or a prefix. An entry may be limited to one port.
pub fn no_proxy_lists(list: &str, host: &str, port: u16) -> bool {
    let host = bare_host(host);
    let address = host.parse::<IpAddr>().ok();
    let port = format!(":{port}");

    let is_listed_as = |entry: &str| match (address, bare_host(entry)) {
        (Some(address), entry) => {
            entry.parse() == Ok(address)
                || entry.parse::<IpNet>().is_ok_and(|prefix| prefix.contains(&address))
        }
        (None, entry) => {
            let domain = entry.trim_start_matches(['*', '.']);
            host == domain || host.ends_with(&format!(".{domain}"))
        }
    };

    let mut entries = list.split(|c: char| c == ',' || c == ';' || c.is_whitespace());
    entries.any(|entry| {
        entry == "*" || is_listed_as(entry) || entry.strip_suffix(&port).is_some_and(is_listed_as)
    })
}

fn bare_host(host: &str) -> String {
    host.trim_matches(['[', ']']).trim_end_matches('.').to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_variable_matches_wildcards_domains_ports_and_prefixes() {
        let name = "admin.example.org";
        for list in ["*", "example.org", "a, .EXAMPLE.org", "a;*.example.org", "a admin.example.org:8443"] {
            assert!(no_proxy_lists(list, name, 8443), "{list}");
        }
        for list in ["", "a,,", "ample.org", "admin.example.org:443", "10.0.0.0/8"] {
            assert!(!no_proxy_lists(list, name, 8443), "{list}");
        }

        for (list, host) in [
            ("10.0.0.0/8", "10.1.2.3"),
            ("*", "10.1.2.3"),
            ("10.1.2.3:443", "10.1.2.3"),
            ("[fd00::5]:443", "[fd00::5]"),
            ("fd00::443", "[fd00::443]"),
        ] {
            assert!(no_proxy_lists(list, host, 443), "{list}");
        }
        assert!(!no_proxy_lists("2.3", "10.1.2.3", 443));
    }
}
