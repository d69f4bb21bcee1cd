//! Host selection for a PostgreSQL URL with several hosts. As in libpq, they are tried in order, each for
//! `connect_timeout`, until one matches `target_session_attrs`.

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Error, Executor as _, PgConnection, Row as _};
use sqlx_core::Url;

use crate::database::tls::connect_secured;
use crate::database::url::{DRIVER_PARAMETERS, parameter, setting};

/// Timeout per host if the URL has several and no `connect_timeout`, so that a silent host does not block the others.
const SEVERAL_HOSTS_TIMEOUT: Duration = Duration::from_secs(10);

/// The properties of a server that `target_session_attrs` tests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PostgresRole {
    is_standby: bool,
    is_read_only: bool,
}

impl PostgresRole {
    pub(crate) async fn of(connection: &mut PgConnection) -> Result<Self, Error> {
        // The simple protocol needs no prepared statement.
        let row = connection
            .fetch_one("SELECT pg_is_in_recovery(), current_setting('transaction_read_only') = 'on'")
            .await?;

        Ok(PostgresRole { is_standby: row.try_get(0)?, is_read_only: row.try_get(1)? })
    }

    fn satisfies(self, wanted: &str) -> bool {
        match wanted {
            "read-write" => !self.is_read_only,
            "read-only" => self.is_read_only,
            "primary" => !self.is_standby,
            "standby" => self.is_standby,
            _ => true,
        }
    }
}

/// Opens a session or a pool, and returns it with the role of its server.
pub(crate) type OpenPostgres<T> =
    fn(PgConnectOptions) -> BoxFuture<'static, Result<(T, PostgresRole), Error>>;

/// Splits `url` into one URL per host. It must give no port, one port for all hosts, or one for each.
pub(super) fn each_host(url: &Url) -> Result<Vec<Url>, Error> {
    let names = ["host", "hostaddr", "port"];
    let values = names.map(|name| parameter(url, name).unwrap_or_default());
    let lists = values.each_ref().map(|value| split_list(value));

    let [hosts, addresses, ports] = &lists;
    let count = hosts.len().max(addresses.len()).max(1);
    let is_absent_or_complete = |length: usize| length == 0 || length == count;
    let lengths_agree = is_absent_or_complete(hosts.len())
        && is_absent_or_complete(addresses.len())
        && (is_absent_or_complete(ports.len()) || ports.len() == 1);
    if !lengths_agree {
        return Err(Error::Configuration(
            "give as many ports and addresses as hosts, or one port for all".into(),
        ));
    }

    let url_of_host = |index: usize| {
        let shared = url.query_pairs().filter(|(name, _)| !names.contains(&&**name));
        let own = names
            .iter()
            .zip(&lists)
            .filter_map(|(name, list)| Some((*name, *list.get(index).or(list.first())?)))
            .filter(|(_, value)| !value.is_empty());

        let mut host_url = url.clone();
        host_url.query_pairs_mut().clear().extend_pairs(shared).extend_pairs(own);
        host_url
    };
    Ok((0..count).map(url_of_host).collect())
}

/// The items of a comma-separated list. An empty text has none.
fn split_list(list: &str) -> Vec<&str> {
    if list.is_empty() { Vec::new() } else { list.split(',').collect() }
}

/// The options for one host, from the parameters that the driver knows.
fn driver_options(url: &Url) -> Result<PgConnectOptions, Error> {
    let mut known = url.clone();
    known
        .query_pairs_mut()
        .clear()
        .extend_pairs(url.query_pairs().filter(|(name, _)| DRIVER_PARAMETERS.contains(&&**name)));

    // PgBouncer refuses `extra_float_digits` as a startup parameter. PostgreSQL 12 and later print floats exactly without it.
    Ok(PgConnectOptions::from_url(&known)?.extra_float_digits(None))
}

/// Calls `open` for each host of `url` until one matches `target_session_attrs`.
pub(crate) async fn connect_postgres<T>(url: &Url, open: OpenPostgres<T>) -> Result<T, Error> {
    let hosts = each_host(url)?;
    let timeout = match setting(url, "connect_timeout").and_then(|seconds| seconds.parse::<i64>().ok()) {
        Some(seconds @ 1..) => Duration::from_secs(seconds.unsigned_abs()),
        None if hosts.len() > 1 => SEVERAL_HOSTS_TIMEOUT,
        _ => Duration::MAX,
    };

    let wanted = setting(url, "target_session_attrs").unwrap_or_default();
    let passes = if wanted == "prefer-standby" { vec!["standby", "any"] } else { vec![wanted.as_str()] };
    let attempts =
        Vec::from_iter(passes.iter().flat_map(|wanted| hosts.iter().map(move |host| (wanted, host))));

    let mut failures = Vec::new();
    for (wanted, host) in attempts {
        let options = driver_options(host)?;
        let name = format!("{}:{}", options.get_host(), options.get_port());
        let attempt = tokio::time::timeout(timeout, Box::pin(connect_secured(host, options, open))).await;

        let failure = match attempt {
            Ok(Ok((opened, role))) if role.satisfies(wanted) => return Ok(opened),
            Ok(Ok(_)) => Error::Io(io::Error::other(format!(
                "the server is not what `target_session_attrs={wanted}` asks for"
            ))),
            Ok(Err(error)) => error,
            Err(_) => Error::Io(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no answer within {} s", timeout.as_secs()),
            )),
        };
        if hosts.len() * passes.len() == 1 {
            return Err(failure);
        }
        failures.push(format!("{name}: {failure}"));
    }

    // A pool retries after this kind of error, as it must while a standby is being promoted.
    Err(Error::Io(io::Error::new(io::ErrorKind::ConnectionRefused, failures.join("; "))))
}
