//! The choice among the hosts of a URL, as libpq makes it: in their order, with `connect_timeout` for each, by `target_session_attrs`.

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Error, Executor as _, PgConnection, Row as _};
use sqlx_core::Url;

use crate::database::tls::connect_secured;
use crate::database::url::{DRIVER_PARAMETERS, parameter, setting};

/// Without `connect_timeout`, a host that does not answer must not keep the others from being tried.
const SEVERAL_HOSTS_TIMEOUT: Duration = Duration::from_secs(10);

/// What a server is to a new session.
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

    fn fits(self, wanted: &str) -> bool {
        match wanted {
            "read-write" => !self.is_read_only,
            "read-only" => self.is_read_only,
            "primary" => !self.is_standby,
            "standby" => self.is_standby,
            _ => true,
        }
    }
}

/// Opens a session or a pool, and says what its server is.
pub(crate) type OpenPostgres<T> =
    fn(PgConnectOptions) -> BoxFuture<'static, Result<(T, PostgresRole), Error>>;

/// A URL for each host of `url`. It has one port for all, or one for each.
pub(super) fn each_host(url: &Url) -> Result<Vec<Url>, Error> {
    let names = ["host", "hostaddr", "port"];
    let lists = names.map(|name| parameter(url, name).unwrap_or_default());
    let lists = lists.each_ref().map(|list| Vec::from_iter(list.split(',').filter(|_| !list.is_empty())));
    let count = lists[0].len().max(lists[1].len()).max(1);
    if lists[..2].iter().any(|list| ![0, count].contains(&list.len()))
        || ![0, 1, count].contains(&lists[2].len())
    {
        return Err(Error::Configuration(
            "give as many ports and addresses as hosts, or one port for all".into(),
        ));
    }

    let one = |n: usize| {
        let shared = url.query_pairs().filter(|(name, _)| !names.contains(&&**name));
        let own =
            names.iter().zip(&lists).filter_map(|(name, list)| Some((*name, *list.get(n).or(list.first())?)));

        let mut one = url.clone();
        one.query_pairs_mut()
            .clear()
            .extend_pairs(shared)
            .extend_pairs(own.filter(|pair| !pair.1.is_empty()));
        one
    };
    Ok((0..count).map(one).collect())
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

/// Calls `open` for each host of `url`, until one is what `target_session_attrs` asks for.
pub(crate) async fn connect_postgres<T>(url: &Url, open: OpenPostgres<T>) -> Result<T, Error> {
    let hosts = each_host(url)?;
    let limit = match setting(url, "connect_timeout").and_then(|seconds| seconds.parse::<i64>().ok()) {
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
        let attempt = tokio::time::timeout(limit, Box::pin(connect_secured(host, options, open))).await;

        let failure = match attempt {
            Ok(Ok((opened, role))) if role.fits(wanted) => return Ok(opened),
            Ok(Ok(_)) => Error::Io(io::Error::other(format!(
                "the server is not what `target_session_attrs={wanted}` asks for"
            ))),
            Ok(Err(error)) => error,
            Err(_) => Error::Io(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no answer within {} s", limit.as_secs()),
            )),
        };
        if hosts.len() * passes.len() == 1 {
            return Err(failure);
        }
        failures.push(format!("{name}: {failure}"));
    }

    // A pool tries again after this kind of error, as it must while a standby is being promoted.
    Err(Error::Io(io::Error::new(io::ErrorKind::ConnectionRefused, failures.join("; "))))
}
