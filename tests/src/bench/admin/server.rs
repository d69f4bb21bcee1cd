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

use crate::cluster::{COMMAND_TIMEOUT, Programs, TRANSITION_TIMEOUT, TestCluster};
use crate::process::{ChildProcess, free_tcp_port, http_get, run, wait};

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
    /// Starts it on SQLite, or on a new database of this server.
    pub(super) async fn start(postgres: Option<&Postgres>) -> Result<AdminProcess> {
        Ok(AdminProcess::start_on(postgres, async |_, _| Ok(())).await?.0)
    }

    /// The same, after `fill` was called with the data directory and the URL of the server's database.
    pub(super) async fn start_on<T>(
        postgres: Option<&Postgres>,
        fill: impl AsyncFnOnce(&Path, Option<&str>) -> Result<T>,
    ) -> Result<(AdminProcess, T)> {
        let dir = tempfile::Builder::new().prefix("quire-").tempdir().context("make a directory")?;
        let (data, program) = (dir.path().join("admin"), Programs::find()?.path("quire-admin"));
        let mut common = vec!["--data-dir".to_owned(), data.display().to_string()];
        if let Some(postgres) = postgres {
            common.extend(["--database".to_owned(), postgres.url(&data.display().to_string())]);
        }
        DirBuilder::new().mode(0o700).create(&data).context("make the data directory")?;
        let filled = fill(&data, postgres.and(common.last()).map(String::as_str)).await?;
        let line = |args: &[&str]| -> Vec<String> {
            common.iter().cloned().chain(args.iter().map(|arg| (*arg).to_owned())).collect()
        };
        let host = crate::cluster::unique_loopback();
        let listen = SocketAddr::new(host, free_tcp_port(host)?);
        let console = SocketAddr::new(host, free_tcp_port(host)?);
        let serve = line(&["serve", "--listen", &listen.to_string(), "--console", &console.to_string()]);
        let mut process = ChildProcess::start("admin", &program, &serve, &dir.path().join("admin.log"))?;
        wait("the Web Admin to answer", TRANSITION_TIMEOUT, || {
            process.ensure_running()?;
            ensure!(http_get(console, "/readyz")?.0 == 200, "it is not ready");
            Ok(())
        })?;
        let password = dir.path().join("password");
        std::fs::write(&password, PASSWORD).context("write the password")?;
        let add = ["user", "add", USER, "--role", "admin", "--password", &format!("@{}", password.display())];
        run(&program, &line(&add), COMMAND_TIMEOUT)?.ok()?;

        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
        let client = client.tls_certs_only([]).read_timeout(COMMAND_TIMEOUT).build()?;
        let file = format!("sqlite://{}", data.join("admin.db").display());
        let database = postgres.and(common.last()).cloned().unwrap_or(file);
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
        let login = admin.submit("/login", format!("email={USER}&password={PASSWORD}")).await?;
        let cookies = login.headers().get_all(SET_COOKIE).iter();
        let cookies = cookies.filter_map(|line| line.to_str().ok()?.split(';').next());
        admin.cookies = cookies.collect::<Vec<_>>().join("; ");
        Ok((admin, filled))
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

    /// Posts a form, whose answer must be a redirect.
    pub(super) async fn submit(&self, path: &str, form: String) -> Result<Response> {
        let post =
            self.request(Method::POST, path).header("content-type", "application/x-www-form-urlencoded");
        let response = post.body(form).send().await?;
        ensure!(response.status() == 303, "POST {path}: {}", response.status());
        Ok(response)
    }

    /// Adds a site, and returns the API's answer with its `code` and `connect` string.
    pub(super) async fn add_site(&self, name: &str) -> Result<Value> {
        let post = self.request(Method::POST, "/api/v1/sites").json(&json!({ "site": name }));
        Ok(post.send().await?.error_for_status()?.json().await?)
    }

    /// A new code for a site, in the form of [`Self::add_site`].
    pub(super) async fn renew_code(&self, name: &str) -> Result<Value> {
        let post = self.request(Method::POST, &format!("/api/v1/sites/{name}/code"));
        Ok(post.send().await?.error_for_status()?.json().await?)
    }

    /// Enrols a cluster as a new site.
    pub(super) async fn enroll(&self, cluster: &TestCluster, site: &str) -> Result<()> {
        let connect = cluster.scratch("connect");
        std::fs::write(
            &connect,
            self.add_site(site).await?["connect"].as_str().context("no connect string")?,
        )?;
        cluster.quire_any(&["enroll", "--connect", &format!("@{}", connect.display())])?.ok().map(drop)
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
