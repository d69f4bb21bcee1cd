//! libpq's keepalive parameters. sqlx gives no access to its sockets, so they time the probes of `host_watch` instead
//! of those of TCP.

use std::time::Duration;

use sqlx_core::Url;

use crate::database::url::parameter;

pub(super) const KEEPALIVE_PARAMETERS: [&str; 5] =
    ["keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout"];

/// The defaults of `keepalives_count`. Without a second host, giving up early gains little.
const SEVERAL_HOSTS_COUNT: u64 = 5;
const SINGLE_HOST_COUNT: u64 = 20;
/// A probe needs an answer from a process, which takes longer than one from the kernel.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The timing of the probes of a PostgreSQL host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PostgresKeepalive {
    /// The pause before each probe.
    pub(super) idle: Duration,
    /// How long the host has to answer.
    pub(super) timeout: Duration,
}

impl PostgresKeepalive {
    /// The timing for a URL with this many hosts; `None` for `keepalives=0`. For the other parameters, 0 means the
    /// default.
    pub(super) fn of(url: &Url, hosts: usize) -> Result<Option<Self>, String> {
        let positive = |name: &str| number(url, name).map(|value| value.filter(|value| *value > 0));
        let default_count = if hosts > 1 { SEVERAL_HOSTS_COUNT } else { SINGLE_HOST_COUNT };

        let idle = Duration::from_secs(positive("keepalives_idle")?.unwrap_or(1));
        let interval = positive("keepalives_interval")?.unwrap_or(1);
        let count = positive("keepalives_count")?.unwrap_or(default_count);
        let timeout = match positive("tcp_user_timeout")? {
            Some(milliseconds) => Duration::from_millis(milliseconds).max(MIN_TIMEOUT),
            None => Duration::from_secs(interval * count),
        };

        let is_on = number(url, "keepalives")? != Some(0);
        Ok(is_on.then_some(PostgresKeepalive { idle, timeout }))
    }
}

fn number(url: &Url, name: &str) -> Result<Option<u64>, String> {
    let Some(text) = parameter(url, name).filter(|text| !text.is_empty()) else { return Ok(None) };

    match text.parse::<u32>() {
        Ok(value) => Ok(Some(value.into())),
        Err(_) => Err(format!("`{name}` is a whole number from 0 to {}, without a unit", u32::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::{AdminStoreError, DatabaseUrl};

    fn checked_url(query: &str) -> Result<Url, AdminStoreError> {
        let url: DatabaseUrl = format!("postgres://localhost/q?{query}").parse().unwrap();
        Ok(url.options()?.database_url)
    }

    #[test]
    fn libpq_keepalive_parameters_time_the_probes() {
        for (query, hosts, expected) in [
            ("", 1, Some((1, 20))),
            ("keepalives_idle=0&tcp_user_timeout=0", 2, Some((1, 5))),
            ("keepalives=1&keepalives_idle=5&keepalives_interval=2&keepalives_count=3", 2, Some((5, 6))),
            ("keepalives_count=3&tcp_user_timeout=8000", 1, Some((1, 8))),
            ("tcp_user_timeout=10", 1, Some((1, 1))),
            ("keepalives=0", 2, None),
        ] {
            let keepalive = PostgresKeepalive::of(&checked_url(query).unwrap(), hosts).unwrap();
            let seconds = keepalive.map(|timing| (timing.idle.as_secs(), timing.timeout.as_secs()));
            assert_eq!(seconds, expected, "{query}");
        }
    }

    #[test]
    fn keepalive_parameter_with_a_unit_is_refused_by_name() {
        for name in KEEPALIVE_PARAMETERS {
            let error = checked_url(&format!("{name}=5s")).unwrap_err().to_string();
            assert!(error.contains(&format!("`{name}` is a whole number")), "{error}");
        }
    }
}
