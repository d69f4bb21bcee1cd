//! The URL of a PostgreSQL server: its checks, and the connection options that follow from it.

use std::fmt;
use std::str::FromStr;

use sqlx::any::AnyConnectOptions;
use sqlx_core::Url;

use crate::database::error::AdminStoreError;
use crate::database::keepalive::{KEEPALIVE_PARAMETERS, PostgresKeepalive};
use crate::secret;

/// The query parameters that the driver knows.
pub(super) const DRIVER_PARAMETERS: [&str; 13] = [
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "host",
    "hostaddr",
    "port",
    "dbname",
    "user",
    "password",
    "options",
    "statement-cache-capacity",
    "application_name",
];

/// The value of `sslrootcert` that names the system's authorities.
pub(super) const SYSTEM_ROOTS: &str = "system";

const BINDING_REMEDY: &str = "the driver has no channel binding. `sslmode=verify-full` protects against the same attack: set that, \
    and remove this setting";

/// A parameter of libpq that the driver lacks.
struct LibpqParameter {
    name: &'static str,
    /// The environment variable with the same meaning.
    variable: &'static str,
    /// The values that Quire supports.
    accepted: &'static [&'static str],
    /// The advice for any other value.
    remedy: &'static str,
}

const fn libpq(
    name: &'static str,
    variable: &'static str,
    accepted: &'static [&'static str],
    remedy: &'static str,
) -> LibpqParameter {
    LibpqParameter { name, variable, accepted, remedy }
}

/// A security setting in the environment is as binding as one in the URL.
const LIBPQ_PARAMETERS: [LibpqParameter; 9] = [
    libpq(
        "target_session_attrs",
        "PGTARGETSESSIONATTRS",
        &["any", "read-write", "read-only", "primary", "standby", "prefer-standby"],
        "use `read-write`",
    ),
    libpq("channel_binding", "PGCHANNELBINDING", &["disable", "prefer"], BINDING_REMEDY),
    libpq(
        "gssencmode",
        "PGGSSENCMODE",
        &["disable", "prefer"],
        "the driver has no GSSAPI: use `sslmode=verify-full` instead",
    ),
    libpq(
        "require_auth",
        "PGREQUIREAUTH",
        &[],
        "the driver cannot enforce it: use `sslmode=verify-full`, and choose the method in pg_hba.conf",
    ),
    libpq(
        "requirepeer",
        "PGREQUIREPEER",
        &[],
        "the driver cannot check it: use a socket directory that only PostgreSQL can write to",
    ),
    libpq(
        "sslcrl",
        "PGSSLCRL",
        &[],
        "the driver checks no revocations: give `sslrootcert` only the server's present certificate",
    ),
    libpq(
        "sslcrldir",
        "PGSSLCRLDIR",
        &[],
        "the driver checks no revocations: give `sslrootcert` only the server's present certificate",
    ),
    libpq(
        "ssl_min_protocol_version",
        "PGSSLMINPROTOCOLVERSION",
        &["TLSv1", "TLSv1.1", "TLSv1.2"],
        "the driver accepts TLS 1.2 and 1.3: set `ssl_min_protocol_version` in postgresql.conf instead",
    ),
    libpq(
        "sslnegotiation",
        "PGSSLNEGOTIATION",
        &["postgres"],
        "remove it: every server also accepts the usual negotiation",
    ),
];

/// The value of `--database`: `postgres://…` or `@FILE`. It can hold a password, so `Debug` hides it.
#[derive(Clone)]
pub struct DatabaseUrl(String);

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl FromStr for DatabaseUrl {
    type Err = String;

    /// Fails only if the file cannot be read. Other checks come later, because the caller may quote the value in its
    /// error.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some(path) = text.strip_prefix('@') else { return Ok(DatabaseUrl(text.to_owned())) };

        let url = quire_web::input_file::read_secret(path.as_ref())
            .map_err(|error| format!("read {path}: {error}"))?;
        Ok(DatabaseUrl(url.to_string()))
    }
}

impl DatabaseUrl {
    /// Whether the URL contains a password.
    pub fn has_password(&self) -> bool {
        with_hosts_in_query(&self.0).parse::<AnyConnectOptions>().is_ok_and(|options| {
            let url = &options.database_url;
            url.password().is_some() || url.query_pairs().any(|(name, _)| name == "password")
        })
    }

    /// Checks the URL and returns its connection options. Errors never quote the URL.
    pub(super) fn options(&self) -> Result<AnyConnectOptions, AdminStoreError> {
        let invalid = |what: &str| AdminStoreError::Address(what.to_owned());
        let mut options: AnyConnectOptions =
            with_hosts_in_query(&self.0).parse().map_err(|_| invalid("it is not a URL"))?;
        let url = &options.database_url;
        if !matches!(url.scheme(), "postgres" | "postgresql") {
            return Err(invalid("it does not begin with postgres://"));
        }
        check_parameters(url, |name| std::env::var(name).ok()).map_err(AdminStoreError::Address)?;

        let host = host(&options, |name| std::env::var(name).ok());
        let has_system_roots = setting(url, "sslrootcert").is_some_and(|roots| roots == SYSTEM_ROOTS);
        let has_remote_host = host.is_some_and(|hosts| !hosts.split(',').all(is_local_host));
        let defaults_to_verify_full =
            parameter(url, "sslmode").is_none() && (has_system_roots || has_remote_host);

        // Each Web Admin process has its own application name, by which `live_links` sees whether it still runs.
        let name = secret::random_word(16).map_err(AdminStoreError::Random)?;
        let mut parameters = options.database_url.query_pairs_mut();
        parameters.append_pair("application_name", &format!("quire-admin-{name}"));
        if defaults_to_verify_full {
            parameters.append_pair("sslmode", "verify-full");
        }
        drop(parameters);

        Ok(options)
    }
}

/// Moves a list of several hosts, which only libpq accepts in a URL's authority, into the parameters `host` and
/// `port`.
fn with_hosts_in_query(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (authority, tail) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    if !hosts.contains(',') {
        return url.to_owned();
    }

    let split_port = |host| match str::rsplit_once(host, ':') {
        Some((name, port)) if !port.contains(']') => (name.trim_matches(['[', ']']), port),
        _ => (host.trim_matches(['[', ']']), ""),
    };
    let (names, ports): (Vec<&str>, Vec<&str>) = hosts.split(',').map(split_port).unzip();
    let ports = if ports.concat().is_empty() { String::new() } else { format!("&port={}", ports.join(",")) };

    // A URL with a user must have a host, so `localhost` is a placeholder.
    let (path, query) = tail.split_once('?').unwrap_or((tail, ""));
    format!("{scheme}://{login}localhost{path}?host={}{ports}&{query}", names.join(","))
}

/// Refuses an unknown parameter, and a setting that the driver cannot honour.
fn check_parameters(url: &Url, variable: impl Fn(&str) -> Option<String>) -> Result<(), String> {
    let is_known = |name: &str| {
        name == "connect_timeout"
            || DRIVER_PARAMETERS.contains(&name)
            || KEEPALIVE_PARAMETERS.contains(&name)
            || LIBPQ_PARAMETERS.iter().any(|known| known.name == name)
    };

    // The error omits the value, because the name may be a mistyped `password`.
    if let Some((name, _)) = url.query_pairs().find(|(name, _)| !is_known(name)) {
        return Err(format!("the parameter `{name}` is not known"));
    }
    if setting(url, "connect_timeout").is_some_and(|seconds| seconds.parse::<i64>().is_err()) {
        return Err("`connect_timeout` is a number of seconds".to_owned());
    }
    PostgresKeepalive::of(url, 1)?;

    for LibpqParameter { name, variable: variable_name, accepted, remedy } in LIBPQ_PARAMETERS {
        let in_url = parameter(url, name).map(|value| (name, value));
        let in_environment = || variable(variable_name).map(|value| (variable_name, value));
        let Some((source, value)) = in_url.or_else(in_environment) else { continue };

        if !value.is_empty() && !accepted.contains(&value.as_str()) {
            return Err(format!("`{source}={value}` cannot be met: {remedy}"));
        }
    }

    Ok(())
}

/// A parameter of the URL, or else its environment variable.
pub(super) fn setting(url: &Url, name: &str) -> Option<String> {
    let known = LIBPQ_PARAMETERS.iter().find(|libpq| libpq.name == name);
    let variable =
        known.map_or_else(|| format!("PG{}", name.to_uppercase()), |libpq| libpq.variable.to_owned());

    parameter(url, name).or_else(|| std::env::var(variable).ok()).filter(|value| !value.is_empty())
}

/// A query parameter of the URL. If it is repeated, the last value counts, as it does for the driver.
pub(super) fn parameter(url: &Url, name: &str) -> Option<String> {
    url.query_pairs().filter(|pair| pair.0 == name).last().map(|pair| pair.1.into_owned())
}

/// The host or hosts that the driver connects to. `None` means this machine.
fn host(options: &AnyConnectOptions, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    parameter(&options.database_url, "hostaddr")
        .or_else(|| variable("PGHOSTADDR").filter(|address| !address.is_empty()))
        .or_else(|| parameter(&options.database_url, "host"))
        .or_else(|| options.database_url.host_str().filter(|host| !host.is_empty()).map(str::to_owned))
        .or_else(|| variable("PGHOST"))
}

fn is_local_host(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost"
        || host.starts_with('/')
        || host.starts_with("%2F")
        || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(url: &str) -> String {
        let options = url.parse::<DatabaseUrl>().unwrap().options().unwrap();
        options.database_url.query().unwrap_or_default().to_owned()
    }

    #[test]
    fn remote_postgres_hosts_default_to_sslmode_verify_full() {
        for local in [
            "postgres://localhost/q",
            "postgres://[::1]/q",
            "postgres://u@%2Frun%2Fpg/q",
            "postgres:///q?host=/run",
        ] {
            assert!(!parameters(local).contains("sslmode"), "{local}");
        }

        for remote in
            ["postgres://db.example/q", "postgres://192.0.2.1/q", "postgres://localhost/q?host=db.example"]
        {
            assert!(parameters(remote).contains("sslmode=verify-full"), "{remote}");
        }

        assert!(!parameters("postgres://db.example/q?sslmode=disable").contains("verify-full"));
    }

    #[test]
    fn postgres_host_is_pghostaddr_or_the_urls_or_pghost() {
        let host_of = |url: &str, environment: &[(&str, &str)]| {
            let variable =
                |name: &str| environment.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
            host(&url.parse().unwrap(), variable)
        };
        let both = [("PGHOST", "db.example"), ("PGHOSTADDR", "192.0.2.1")];

        assert_eq!(host_of("postgres:///quire", &both).unwrap(), "192.0.2.1");
        assert_eq!(host_of("postgres:///quire", &both[..1]).unwrap(), "db.example");
        assert_eq!(host_of("postgres://localhost/quire", &both).unwrap(), "192.0.2.1");
        assert_eq!(host_of("postgres://localhost/quire", &both[..1]).unwrap(), "localhost");
        assert_eq!(host_of("postgres:///quire", &[]), None);
    }

    #[test]
    fn database_url_errors_and_debug_output_hide_the_password() {
        let error_of = |url: &str| url.parse::<DatabaseUrl>().unwrap().options().unwrap_err().to_string();
        for (url, expected) in [
            ("postgres://u:hunter2@db:port/q", "not a URL"),
            ("mysql://u:hunter2@db/q", "postgres://"),
            ("postgres://u@db/q?pasword=hunter2", "`pasword`"),
        ] {
            let error = error_of(url);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }

        let url: DatabaseUrl = "postgres://u:hunter2@db/q".parse().unwrap();
        assert!(url.has_password() && !format!("{url:?}").contains("hunter2"));
    }

    #[test]
    fn each_host_of_a_multi_host_postgres_url_gets_its_own_port() {
        let hosts = |url: &str| {
            let url = url.parse::<DatabaseUrl>().unwrap().options().unwrap().database_url;
            let name = |host_url: &Url| {
                format!(
                    "{} {}",
                    parameter(host_url, "host").unwrap(),
                    parameter(host_url, "port").unwrap_or_default()
                )
            };
            Vec::from_iter(crate::database::hosts::each_host(&url).unwrap().iter().map(name))
        };

        assert_eq!(hosts("postgres://u:a,b@db1:5433,[::1],%2Frun/q"), ["db1 5433", "::1 ", "/run "]);
        assert_eq!(hosts("postgres:///q?host=db1,db2&port=6432"), ["db1 6432", "db2 6432"]);
        assert!(parameters("postgres://localhost,db.example/q").contains("sslmode=verify-full"));
        assert!("postgres://u:secret@db1:1,db2:2/q".parse::<DatabaseUrl>().unwrap().has_password());
    }

    #[test]
    fn unsupported_postgres_security_setting_is_refused_with_a_remedy() {
        let check = |query: &str, variable: &str| {
            let url = Url::parse(&format!("postgres://db/q?{query}")).unwrap();
            check_parameters(&url, |name| (name == variable).then(|| "require".to_owned()))
        };

        assert_eq!(
            check("channel_binding=prefer&connect_timeout=5&gssencmode=disable", "PGCHANNELBINDING"),
            Ok(())
        );

        for (query, variable) in [
            ("channel_binding=require", ""),
            ("", "PGCHANNELBINDING"),
            ("", "PGGSSENCMODE"),
            ("require_auth=md5", ""),
        ] {
            assert!(check(query, variable).unwrap_err().contains("sslmode=verify-full"), "{query}{variable}");
        }
    }
}
