//! Host selection for a PostgreSQL URL with several hosts. As in libpq, they are tried in order, each for
//! `connect_timeout`, until one matches `target_session_attrs`. Unlike in libpq, the primary that is in use comes first,
//! and a host that was silent a moment ago comes last.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Error, Executor as _, PgConnection, Row as _};
use sqlx_core::Url;

use crate::database::host_watch::{PostgresHostWatch, is_silent, set_silent};
use crate::database::keepalive::PostgresKeepalive;
use crate::database::tls::connect_secured;
use crate::database::url::{DRIVER_PARAMETERS, parameter, setting};

/// Timeout per host if the URL has several and no `connect_timeout`, so that a silent host does not block the others.
const SEVERAL_HOSTS_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the other hosts are tried again while an attempt waits for a silent one.
const PROMOTION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The properties of a server that `target_session_attrs` tests, and its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PostgresRole {
    is_standby: bool,
    is_read_only: bool,
    /// Tells apart the servers that have had one address.
    pub(super) started_us: i64,
}

impl PostgresRole {
    pub(crate) async fn of(connection: &mut PgConnection) -> Result<Self, Error> {
        // The simple protocol needs no prepared statement.
        let sql = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only') = 'on',
            CAST(extract(epoch FROM pg_postmaster_start_time()) * 1000000 AS BIGINT)";
        let row = connection.fetch_one(sql).await?;

        Ok(PostgresRole {
            is_standby: row.try_get(0)?,
            is_read_only: row.try_get(1)?,
            started_us: row.try_get(2)?,
        })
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

pub(super) fn open_connection(
    options: PgConnectOptions,
) -> BoxFuture<'static, Result<(PgConnection, PostgresRole), Error>> {
    Box::pin(async move {
        let mut connection = options.connect().await?;
        let role = PostgresRole::of(&mut connection).await?;
        Ok((connection, role))
    })
}

/// Splits `url` into one URL per host. It must give no port, one port for all hosts, or one for each.
pub(super) fn each_host(url: &Url) -> Result<Vec<Url>, Error> {
    let names = ["host", "hostaddr", "port"];
    let values = [parameter(url, "host"), setting(url, "hostaddr"), parameter(url, "port")]
        .map(Option::unwrap_or_default);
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

    // With `hostaddr`, the host only names the certificate. Without a name, the driver would prefer its default socket to
    // the address, or expect a certificate for `localhost`.
    let named = parameter(url, "host").or_else(|| url.host_str().map(str::to_owned));
    let has_name = named.is_some_and(|host| !host.is_empty())
        || setting(url, "host").is_some_and(|host| !host.starts_with('/'));
    if let Some(address) = parameter(url, "hostaddr").filter(|_| !has_name) {
        known.query_pairs_mut().append_pair("host", &address);
    }

    // PgBouncer refuses `extra_float_digits` as a startup parameter. PostgreSQL 12 and later print floats exactly without it.
    Ok(PgConnectOptions::from_url(&known)?.extra_float_digits(None))
}

/// One host of a URL.
#[derive(Clone)]
pub(super) struct PostgresHost {
    pub(super) url: Url,
    pub(super) keepalive: Option<PostgresKeepalive>,
    pub(super) is_only_host: bool,
    options: PgConnectOptions,
    connect_timeout: Duration,
}

impl PostgresHost {
    fn all_of(url: &Url) -> Result<Vec<Self>, Error> {
        let urls = each_host(url)?;
        let keepalive =
            PostgresKeepalive::of(url, urls.len()).map_err(|why| Error::Configuration(why.into()))?;
        let connect_timeout =
            match setting(url, "connect_timeout").and_then(|seconds| seconds.parse::<i64>().ok()) {
                Some(seconds @ 1..) => Duration::from_secs(seconds.unsigned_abs()),
                None if urls.len() > 1 => SEVERAL_HOSTS_TIMEOUT,
                _ => Duration::MAX,
            };

        let is_only_host = urls.len() == 1;
        urls.into_iter()
            .map(|url| {
                Ok(PostgresHost {
                    options: driver_options(&url)?,
                    url,
                    keepalive,
                    is_only_host,
                    connect_timeout,
                })
            })
            .collect()
    }

    pub(super) fn name(&self) -> String {
        let address = parameter(&self.url, "hostaddr");
        format!("{}:{}", address.as_deref().unwrap_or(self.options.get_host()), self.options.get_port())
    }

    pub(super) fn connect<T: Send + 'static>(
        &self,
        open: OpenPostgres<T>,
    ) -> BoxFuture<'_, Result<(T, PostgresRole), Error>> {
        Box::pin(connect_secured(&self.url, self.options.clone(), open))
    }
}

/// The function that opens a session, and the `target_session_attrs` that its host must match.
struct HostSearch<T> {
    open: OpenPostgres<T>,
    wanted: String,
}

/// A session or a pool, with the watch that must guard its operations.
type Watched<T> = (T, Arc<PostgresHostWatch>);

impl<T: Send + 'static> HostSearch<T> {
    async fn try_host(&self, host: &PostgresHost, wanted: &str) -> Result<Watched<T>, Error> {
        let began = Instant::now();
        let watch = PostgresHostWatch::find(host);
        let connecting = match &watch {
            Some(watch) => watch.guard(host.connect(self.open)),
            None => host.connect(self.open),
        };

        let Ok(connected) = tokio::time::timeout(host.connect_timeout, connecting).await else {
            set_silent(host, true);
            let why = format!("no answer within {} s", host.connect_timeout.as_secs());
            return Err(Error::Io(io::Error::new(io::ErrorKind::TimedOut, why)));
        };
        let (opened, role) = connected?;
        set_silent(host, false);

        if !role.satisfies(wanted) {
            let why = format!("the server is not what `target_session_attrs={wanted}` asks for");
            return Err(Error::Io(io::Error::other(why)));
        }
        Ok((opened, PostgresHostWatch::join(host, role.started_us, began.elapsed())))
    }

    /// Tries hosts in order. The error lists each failure.
    async fn try_hosts(&self, hosts: &[PostgresHost]) -> Result<Watched<T>, Vec<String>> {
        let wanted = self.wanted.as_str();
        let passes = if wanted == "prefer-standby" { vec!["standby", "any"] } else { vec![wanted] };

        let mut failures = Vec::new();
        for wanted in passes {
            for host in hosts {
                match self.try_host(host, wanted).await {
                    Ok(found) => return Ok(found),
                    Err(failure) => failures.push(format!("{}: {failure}", host.name())),
                }
            }
        }
        Err(failures)
    }

    /// Tries hosts until one matches. The caller bounds the time.
    async fn wait_for_promotion(&self, hosts: &[PostgresHost]) -> Watched<T> {
        loop {
            tokio::time::sleep(PROMOTION_POLL_INTERVAL).await;
            if let Ok(found) = self.try_hosts(hosts).await {
                return found;
            }
        }
    }
}

/// Calls `open` for each host of `url` until one matches `target_session_attrs`.
pub(crate) async fn connect_postgres<T: Send + 'static>(
    url: &Url,
    open: OpenPostgres<T>,
) -> Result<Watched<T>, Error> {
    let search = HostSearch { open, wanted: setting(url, "target_session_attrs").unwrap_or_default() };
    let mut hosts = PostgresHost::all_of(url)?;
    if hosts.len() == 1 && search.wanted != "prefer-standby" {
        return search.try_host(&hosts[0], &search.wanted).await;
    }

    // A former primary that returns may still accept writes.
    if matches!(search.wanted.as_str(), "read-write" | "primary") {
        hosts.sort_by_cached_key(|host| PostgresHostWatch::find(host).is_none());
    }
    let (silent, others): (Vec<_>, Vec<_>) = hosts.into_iter().partition(is_silent);

    let mut failures = match search.try_hosts(&others).await {
        Ok(found) => return Ok(found),
        Err(failures) => failures,
    };
    let outcome = tokio::select! {
        outcome = search.try_hosts(&silent) => outcome,
        found = search.wait_for_promotion(&others) => Ok(found),
    };

    // A pool retries after this kind of error, as it must while a standby is being promoted.
    outcome.map_err(|silent_failures| {
        failures.extend(silent_failures);
        Error::Io(io::Error::new(io::ErrorKind::ConnectionRefused, failures.join("; ")))
    })
}
