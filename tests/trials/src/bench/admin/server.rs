//! A `quire-admin serve` process with a database of its own, and a client that is logged in to its console.

use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quire_test_support::Postgres;
use reqwest::header::{COOKIE, SET_COOKIE};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use sqlx::{Connection as _, PgConnection, SqliteConnection};
use tempfile::TempDir;

use crate::bench::http_client;
use quire_tests::cluster::{COMMAND_TIMEOUT, Programs, TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{ChildProcess, free_tcp_port, http_get, run, wait};

const USER: &str = "bench@example.com";
const PASSWORD: &str = "correct-horse-battery";

/// A running Web Admin.
pub(super) struct AdminProcess {
    process: ChildProcess,
    pub(super) listen: SocketAddr,
    pub(super) data: PathBuf,
    /// The URL of its database.
    pub(super) database: String,
    console: SocketAddr,
    client: reqwest::Client,
    cookies: String,
    _dir: TempDir,
}

impl AdminProcess {
    /// Starts the Web Admin on a new database of the PostgreSQL server, or else on SQLite.
    pub(super) async fn start(postgres: Option<&Postgres>) -> Result<AdminProcess> {
        Ok(AdminProcess::start_on(postgres, async |_, _| Ok(())).await?.0)
    }

    /// Like [`Self::start`], but first calls `fill` with the data directory and, for PostgreSQL, the database's URL.
    pub(super) async fn start_on<T>(
        postgres: Option<&Postgres>,
        fill: impl AsyncFnOnce(&Path, Option<&str>) -> Result<T>,
    ) -> Result<(AdminProcess, T)> {
        let dir = tempfile::Builder::new().prefix("quire-").tempdir().context("make a directory")?;
        let data = dir.path().join("admin");
        let program = Programs::find()?.path("quire-admin");
        let postgres_url = postgres.map(|postgres| postgres.url(&data.display().to_string()));
        DirBuilder::new().mode(0o700).create(&data).context("make the data directory")?;
        let filled = fill(&data, postgres_url.as_deref()).await?;

        let mut common_args = vec!["--data-dir".to_owned(), data.display().to_string()];
        if let Some(url) = &postgres_url {
            common_args.extend(["--database".to_owned(), url.clone()]);
        }
        let with_common_args = |args: &[&str]| -> Vec<String> {
            common_args.iter().cloned().chain(args.iter().map(|arg| (*arg).to_owned())).collect()
        };

        let host = quire_tests::cluster::unique_loopback();
        let listen = SocketAddr::new(host, free_tcp_port(host)?);
        let console = SocketAddr::new(host, free_tcp_port(host)?);
        let serve =
            with_common_args(&["serve", "--listen", &listen.to_string(), "--console", &console.to_string()]);
        let mut process = ChildProcess::start("admin", &program, &serve, &dir.path().join("admin.log"))?;
        wait("the Web Admin to answer", TRANSITION_TIMEOUT, || {
            process.ensure_running()?;
            ensure!(http_get(console, "/readyz")?.0 == 200, "it is not ready");
            Ok(())
        })?;

        let password = dir.path().join("password");
        std::fs::write(&password, PASSWORD).context("write the password")?;
        let add = ["user", "add", USER, "--role", "admin", "--password", &format!("@{}", password.display())];
        run(&program, &with_common_args(&add), COMMAND_TIMEOUT)?.ok()?;

        let client = http_client()?;
        let database =
            postgres_url.unwrap_or_else(|| format!("sqlite://{}", data.join("admin.db").display()));
        let mut admin = AdminProcess {
            process,
            listen,
            data,
            database,
            console,
            client,
            cookies: String::new(),
            _dir: dir,
        };
        admin.cookies = admin.log_in().await?;
        Ok((admin, filled))
    }

    /// Logs in, and returns the value for the `Cookie` header.
    async fn log_in(&self) -> Result<String> {
        let response = self.submit("/login", format!("email={USER}&password={PASSWORD}")).await?;
        let headers = response.headers().get_all(SET_COOKIE).iter();
        let cookies: Vec<&str> =
            headers.filter_map(|header| header.to_str().ok()?.split(';').next()).collect();
        Ok(cookies.join("; "))
    }

    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Fails if the server has logged an error.
    pub(super) fn finish(self) -> Result<()> {
        let errors = self.process.errors();
        ensure!(errors.is_empty(), "the Web Admin logged:\n{}", errors.join("\n"));
        Ok(())
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("http://{}{path}", self.console)).header(COOKIE, &self.cookies)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Response> {
        let response = self.request(Method::GET, path).send().await?;
        ensure!(response.status() == 200, "GET {path}: {}", response.status());
        Ok(response)
    }

    /// Posts a form. The response must be a redirect.
    pub(super) async fn submit(&self, path: &str, form: String) -> Result<Response> {
        let post =
            self.request(Method::POST, path).header("content-type", "application/x-www-form-urlencoded");
        let response = post.body(form).send().await?;
        ensure!(response.status() == 303, "POST {path}: {}", response.status());
        Ok(response)
    }

    /// Adds a site, and returns the API's response with its `code` and `connect` string.
    pub(super) async fn add_site(&self, name: &str) -> Result<Value> {
        let post = self.request(Method::POST, "/api/v1/sites").json(&json!({ "site": name }));
        Ok(post.send().await?.error_for_status()?.json().await?)
    }

    /// The ids of PostgreSQL's processes; none for SQLite.
    pub(super) async fn database_processes(&self) -> Result<Vec<u32>> {
        if self.database.starts_with("sqlite:") {
            return Ok(Vec::new());
        }

        let query = sqlx::query_scalar("SELECT pid FROM pg_stat_activity");
        let ids: Vec<i32> = query.fetch_all(&mut PgConnection::connect(&self.database).await?).await?;
        Ok(ids.into_iter().map(i32::cast_unsigned).collect())
    }

    /// Enrols a cluster as a new site.
    pub(super) async fn enroll(&self, cluster: &TestCluster, site: &str) -> Result<()> {
        let added = self.add_site(site).await?;
        let connect_file = cluster.scratch("connect");
        std::fs::write(&connect_file, added["connect"].as_str().context("no connect string")?)?;

        cluster.quire_any(&["enroll", "--connect", &format!("@{}", connect_file.display())])?.ok().map(drop)
    }

    /// The disk space of the readings and what they refer to, with all indexes.
    pub(super) async fn reading_bytes(&self) -> Result<i64> {
        Ok(if self.database.starts_with("sqlite:") {
            let sql = "SELECT sum(pgsize) FROM dbstat
                WHERE name IN (SELECT name FROM sqlite_schema WHERE tbl_name IN ('readings', 'reading_bases', 'reading_origins', 'reading_series'))";
            sqlx::query_scalar(sql).fetch_one(&mut SqliteConnection::connect(&self.database).await?).await?
        } else {
            let sql = "SELECT CAST(sum(pg_total_relation_size(oid)) AS BIGINT) FROM pg_class
                WHERE relname IN ('readings', 'reading_bases', 'reading_origins', 'reading_series')";
            sqlx::query_scalar(sql).fetch_one(&mut PgConnection::connect(&self.database).await?).await?
        })
    }

    /// The value of a metric without labels; 0 while it is absent.
    pub(super) async fn metric(&self, name: &str) -> Result<f64> {
        let text = self.get("/metrics").await?.text().await?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        Ok(value.unwrap_or(0.0))
    }
}
