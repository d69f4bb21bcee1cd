//! This host's fully qualified domain name, found without a DNS query.

use std::fs;

/// Returns the first of these that is fully qualified:
///
/// 1. the host name,
/// 2. its long form in `/etc/hosts`,
/// 3. the host name in a domain of `/etc/resolv.conf`,
/// 4. the host name in `fallback_domain`.
pub(super) fn of_this_host(fallback_domain: &str) -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let host = gethostname::gethostname();
    qualify(&host.to_string_lossy(), &read("/etc/hosts"), &read("/etc/resolv.conf"), fallback_domain)
}

fn qualify(host: &str, hosts: &str, resolv_conf: &str, fallback_domain: &str) -> String {
    let host = host.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    if is_qualified(&host) {
        return host;
    }

    let label = host.split('.').next().unwrap_or_default().trim_matches('-');
    let label = if matches!(label, "" | "localhost") { "quire" } else { label };

    let is_long_form =
        |name: &&str| name.split('.').next().is_some_and(|first| first.eq_ignore_ascii_case(label));
    let from_hosts =
        hosts.lines().flat_map(|line| words(line).skip(1)).filter(is_long_form).map(str::to_owned);

    let domains = resolv_conf.lines().filter(|line| matches!(words(line).next(), Some("domain" | "search")));
    let domains = domains.flat_map(|line| words(line).skip(1)).chain([fallback_domain]);
    let from_domains = domains.map(|domain| format!("{label}.{}", domain.trim_end_matches('.')));

    from_hosts.chain(from_domains).find(|name| is_qualified(name)).unwrap_or_else(|| label.to_owned())
}

/// The words of a configuration line, without its comment.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(['#', ';']).next().unwrap_or_default().split_whitespace()
}

/// Whether `name` is a domain by RFC 5321, section 4.1.2, has several labels, and is not a placeholder.
fn is_qualified(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    name.contains('.')
        && name.split('.').all(is_label)
        && !name.starts_with("localhost.")
        && !name.ends_with(".localdomain")
        && name.parse::<std::net::IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_is_qualified_from_etc_hosts_then_resolv_conf_then_the_fallback() {
        let hosts = "127.0.0.1 localhost\n# 10.0.0.1 q1.old.example\n127.0.1.1 q1.hosts.example q1\n";
        let resolv = "nameserver 10.0.0.53\nsearch . corp.example other.example\n";

        assert_eq!(qualify("q1.own.example", hosts, resolv, "from.example"), "q1.own.example");
        assert_eq!(qualify("q1", hosts, resolv, "from.example"), "q1.hosts.example");
        assert_eq!(qualify("q2", hosts, resolv, "from.example"), "q2.corp.example");
        assert_eq!(qualify("q_2", hosts, "", "from.example"), "q-2.from.example");
        assert_eq!(qualify("localhost.localdomain", "", "", "from.example"), "quire.from.example");
        assert_eq!(qualify("q2", "", "", "[10.0.0.1]"), "q2");
    }
}
