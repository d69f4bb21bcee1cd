//! The database of the dealer benchmark: one site through the real intake, copied to the others by SQL.
//!
//! Every table with a `site` column is copied, so a table that a later release adds needs no change here.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use quire_admin::billing::bills::finalize_month;

use quire_admin::database::DatabaseUrl;
use quire_admin::sim::EnrolledSite;
use quire_admin::store::AdminStore;
use quire_admin::supplies::refresh_supplies;
use quire_proto::reading::Facts;
use sqlx::{AnyConnection, AssertSqlSafe, Connection as _};

use super::DealerBenchSizes;
use crate::history::{HistoryPrinter, HistorySite, days_before, import_contracts, now, past_printers};

const SITES_PER_CUSTOMER: u32 = 5;
/// The key of the site that is copied.
const ORIGINAL: u32 = 1;
/// What makes a copy's text its own. No such ending is the beginning of another.
const SUFFIX_SQL: &str = "'-' || CAST(s.key AS TEXT) || 'x'";
/// Tables that triggers keep or the server derives, and the readings, which are copied site by site.
const NOT_COPIED: [&str; 8] = [
    "device_list",
    "ledger_sums",
    "machine_progress",
    "machine_sources",
    "former_readings",
    "reading_series",
    "reading_origins",
    "readings",
];
/// How far apart the keys of two sites' series and origins are.
const KEY_STEP: u32 = 100_000;
/// The columns of `sites` that tell sites apart.
const OWN_SITE_COLUMNS: [&str; 9] = [
    "key",
    "id",
    "name",
    "folded",
    "code_sha256",
    "request_sha256",
    "cluster_id",
    "cluster_name",
    "customer",
];

/// What the measurements need to know of the database.
pub(super) struct FilledDatabase {
    /// A serial number that only the last site has.
    pub(super) serial: String,
    /// The printers of the first site.
    pub(super) printers: Vec<HistoryPrinter>,
    /// Seconds for the first forecasts of one site.
    pub(super) forecast_seconds: f64,
}

/// Fills a new database: that of the server at `url`, else SQLite in `data`.
pub(super) async fn fill(data: &Path, url: Option<&str>, sizes: DealerBenchSizes) -> Result<FilledDatabase> {
    let server = url.map(str::parse::<DatabaseUrl>).transpose().map_err(|why| anyhow!("{why}"))?;
    let store = AdminStore::open(data, server.as_ref()).await?;
    let printers =
        past_printers(Ipv4Addr::new(127, 89, 0, 1), sizes.dealer_site_devices as usize, sizes.dealer_days)
            .await?;
    let (began, now) = (days_before(now(), sizes.dealer_days), now());
    let customer = |site: u32| format!("Customer {}", (site - 1) / SITES_PER_CUSTOMER + 1);
    for site in (1..=sizes.dealer_sites).step_by(SITES_PER_CUSTOMER as usize) {
        store.add_customer(&customer(site), began).await?;
    }
    let (name, connected) = (format!("site-{ORIGINAL}"), (began, now));
    let original =
        HistorySite { customer: customer(ORIGINAL), name, printers, connected, is_continued: false };
    original.load(&store).await?;
    import_contracts(&store, &original.printers.iter().collect::<Vec<_>>()).await?;
    while finalize_month(&store, now).await? {}
    let forecasting = Instant::now();
    refresh_supplies(&store, now).await?;
    let forecast_seconds = forecasting.elapsed().as_secs_f64();
    for site in ORIGINAL + 1..=sizes.dealer_sites {
        let cluster_id = u128::from(site).to_be_bytes();
        EnrolledSite::of_customer(&store, Some(&customer(site)), &format!("site-{site}"), &cluster_id, began)
            .await?;
    }
    store.close().await;

    let file = format!("sqlite://{}", data.join("admin.db").display());
    let copier =
        SiteCopier { url: url.unwrap_or(&file), is_postgres: url.is_some(), sites: sizes.dealer_sites };
    let readings = copier.copy_all().await?;
    let least = i64::from(sizes.dealer_sites * sizes.dealer_site_devices) * i64::from(sizes.dealer_days);
    ensure!(readings >= least, "{readings} of {least} readings are stored");
    // It registers the copies as machines and sums them up, which the server would otherwise do during the measurements.
    let store = AdminStore::open(data, server.as_ref()).await?;
    finalize_month(&store, now).await?;
    quire_admin::sim::store_sums(&store, now).await?;
    store.close().await;
    if let Some(url) = url {
        execute(&mut AnyConnection::connect(url).await?, "VACUUM ANALYZE machine_sources").await?;
    }
    let serial =
        original.printers[0].latest.facts.serial.as_deref().context("a printer has no serial number")?;
    let serial = format!("{serial}-{}x", sizes.dealer_sites);
    Ok(FilledDatabase { serial, printers: original.printers, forecast_seconds })
}

/// Gives a printer of the first site the texts of its copy at another.
pub(super) fn rename_for_site(facts: &mut Facts, site: u32) {
    for text in [&mut facts.serial, &mut facts.name, &mut facts.location].into_iter().flatten() {
        text.push_str(&format!("-{site}x"));
    }
}

struct SiteCopier<'a> {
    url: &'a str,
    is_postgres: bool,
    sites: u32,
}

async fn execute(connection: &mut AnyConnection, sql: &str) -> Result<()> {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(connection).await.with_context(|| sql.to_owned()).map(drop)
}

/// The value of a column in the copy of row `t` for site `s`.
fn copied_value(table: &str, column: &str) -> String {
    match (table, column) {
        (_, "site") => "s.key".to_owned(),
        ("reading_series" | "reading_origins", "key")
        | ("reading_origins" | "readings", "series" | "origin") => format!("t.{column} + s.key * {KEY_STEP}"),
        ("reading_origins", "id_offset") | ("readings", "id_number") => format!("t.{column} + (s.key << 32)"),
        ("reading_origins", "cluster_id") | ("bill_periods", "customer") => format!("s.{column}"),
        ("devices" | "bills", "serial" | "name" | "location")
        | ("equipment" | "bills", "equipment_id")
        | ("equipment", "search")
        | ("alerts", "id") => format!("t.{column} || {SUFFIX_SQL}"),
        ("devices", "search") => {
            ["serial", "name", "location"].iter().fold("t.search".to_owned(), |text, column| {
                format!("replace({text}, lower(t.{column}), lower(t.{column}) || {SUFFIX_SQL})")
            })
        }
        _ => format!("t.{column}"),
    }
}

impl SiteCopier<'_> {
    /// Returns the number of readings.
    async fn copy_all(&self) -> Result<i64> {
        let mut connection = AnyConnection::connect(self.url).await?;
        let (before, list, after) = match self.is_postgres {
            true => (
                // The readings would be written twice, and vacuumed during the measurements. A plan that
                // is made while a table is small would scan it for every row that is added.
                "ALTER TABLE readings SET UNLOGGED, SET (autovacuum_enabled = false);
                 SET enable_seqscan = off; SET jit = off",
                "SELECT CAST(t.tablename AS TEXT), CAST(c.column_name AS TEXT) FROM pg_tables t
                 JOIN information_schema.columns c ON c.table_name = t.tablename AND c.table_schema = t.schemaname
                 WHERE t.schemaname = current_schema() AND c.is_generated = 'NEVER' ORDER BY 1, 2",
                "ANALYZE",
            ),
            false => (
                "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -262144",
                "SELECT t.name, c.name FROM sqlite_master t, pragma_table_info(t.name) c
                 WHERE t.type = 'table' ORDER BY 1, 2",
                "PRAGMA journal_mode = WAL",
            ),
        };
        execute(&mut connection, before).await?;
        let schema: Vec<(String, String)> = sqlx::query_as(list).fetch_all(&mut connection).await?;
        let columns = |table: &str| -> Vec<&str> {
            let own = schema.iter().filter(|column| column.0 == table);
            let keeps_key = matches!(table, "reading_series" | "reading_origins");
            own.map(|column| column.1.as_str()).filter(|column| keeps_key || *column != "key").collect()
        };
        let overriding = if self.is_postgres { "OVERRIDING SYSTEM VALUE" } else { "" };
        let insert = |table: &str, sites: &str| {
            let values: Vec<String> =
                columns(table).iter().map(|column| copied_value(table, column)).collect();
            let (names, values) = (columns(table).join(", "), values.join(", "));
            format!(
                "INSERT INTO {table} ({names}) {overriding} SELECT {values} FROM sites s CROSS JOIN {table} t
                 WHERE t.site = {ORIGINAL} AND s.key {sites}"
            )
        };

        let shared: Vec<&str> =
            columns("sites").into_iter().filter(|name| !OWN_SITE_COLUMNS.contains(name)).collect();
        let shared = shared.join(", ");
        let update =
            format!("UPDATE sites SET ({shared}) = (SELECT {shared} FROM sites WHERE key = {ORIGINAL})");
        execute(&mut connection, &update).await?;
        let tables = schema.iter().filter(|column| column.1 == "site").map(|column| column.0.as_str());
        for table in tables.filter(|table| !NOT_COPIED.contains(table)) {
            execute(&mut connection, &format!("DELETE FROM {table} WHERE site <> {ORIGINAL}")).await?;
            execute(&mut connection, &insert(table, &format!("<> {ORIGINAL}"))).await?;
            if self.is_postgres {
                execute(&mut connection, &format!("VACUUM {table}")).await?;
            }
        }
        for table in ["reading_series", "reading_origins"] {
            execute(&mut connection, &insert(table, &format!("<> {ORIGINAL}"))).await?;
            if self.is_postgres {
                execute(&mut connection, &format!("SELECT setval('{table}_key_seq', max(key)) FROM {table}"))
                    .await?;
            }
        }
        let statements: Vec<String> =
            (ORIGINAL + 1..=self.sites).map(|site| insert("readings", &format!("= {site}"))).collect();
        self.copy_readings(&mut connection, &statements).await?;
        let caught_up = "UPDATE supply_progress
             SET through_key = (SELECT key FROM readings WHERE site = supply_progress.site ORDER BY key >> 13 DESC, key DESC LIMIT 1)";
        for sql in [after, caught_up] {
            execute(&mut connection, sql).await?;
        }
        if self.is_postgres {
            execute(&mut connection, "VACUUM device_list").await?;
            execute(&mut connection, "CHECKPOINT").await?;
        }
        let readings = sqlx::query_scalar("SELECT max(key) FROM readings").fetch_one(&mut connection).await?;
        connection.close().await?;
        Ok(readings)
    }

    /// PostgreSQL copies on two connections, and without checking each row's site.
    async fn copy_readings(&self, connection: &mut AnyConnection, statements: &[String]) -> Result<()> {
        if !self.is_postgres {
            return execute(connection, &statements.join(";")).await;
        }
        let copy = async |statements: &[String]| {
            let mut connection = AnyConnection::connect(self.url).await?;
            execute(
                &mut connection,
                "SET session_replication_role = replica; SET enable_seqscan = off; SET jit = off",
            )
            .await?;
            for sql in statements {
                execute(&mut connection, sql).await?;
            }
            anyhow::Ok(())
        };
        let (first, second) = statements.split_at(statements.len() / 2);
        tokio::try_join!(copy(first), copy(second)).map(drop)
    }
}
