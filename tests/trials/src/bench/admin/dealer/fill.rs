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
use quire_tests::history::{HistoryPrinter, HistorySite, days_before, import_contracts, now, past_printers};

const SITES_PER_CUSTOMER: u32 = 5;
/// The key of the site that is copied.
const ORIGINAL: u32 = 1;
/// The suffix that makes the texts of a copy unique. The final `x` keeps one suffix from being a prefix of another.
const SUFFIX_SQL: &str = "'-' || CAST(s.key AS TEXT) || 'x'";
/// Tables that the general copy skips: those that triggers maintain or the server derives, and the readings, which are
/// copied separately.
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
/// The offset between the keys of two sites' series and origins.
const KEY_STEP: u32 = 100_000;
/// The columns of `sites` that differ between sites.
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

/// What the measurements need to know about the database.
pub(super) struct FilledDatabase {
    /// A serial number that only the last site has.
    pub(super) serial: String,
    /// The printers of the first site.
    pub(super) printers: Vec<HistoryPrinter>,
    /// Seconds for the first forecasts of one site.
    pub(super) forecast_seconds: f64,
}

/// Fills a new database: the PostgreSQL database at `url`, or else SQLite in `data`.
pub(super) async fn fill(data: &Path, url: Option<&str>, sizes: DealerBenchSizes) -> Result<FilledDatabase> {
    let server = url.map(str::parse::<DatabaseUrl>).transpose().map_err(|error| anyhow!("{error}"))?;
    let store = AdminStore::open(data, server.as_ref()).await?;
    let printers =
        past_printers(Ipv4Addr::new(127, 89, 0, 1), sizes.dealer_site_devices as usize, sizes.dealer_days)
            .await?;

    let began = days_before(now(), sizes.dealer_days);
    let now = now();
    for site in (1..=sizes.dealer_sites).step_by(SITES_PER_CUSTOMER as usize) {
        store.add_customer(&customer_of(site), began).await?;
    }

    // The original site gets its history through the real intake and billing.
    let original = HistorySite {
        customer: customer_of(ORIGINAL),
        name: format!("site-{ORIGINAL}"),
        printers,
        enrolled_at: began,
        last_check_in_at: now,
        is_continued: false,
    };
    original.load(&store).await?;
    import_contracts(&store, &original.printers.iter().collect::<Vec<_>>()).await?;
    while finalize_month(&store, now).await? {}

    let forecast_began = Instant::now();
    refresh_supplies(&store, now).await?;
    let forecast_seconds = forecast_began.elapsed().as_secs_f64();

    // The other sites are enrolled empty, and then get copies of its rows.
    for site in ORIGINAL + 1..=sizes.dealer_sites {
        let cluster_id = u128::from(site).to_be_bytes();
        EnrolledSite::of_customer(
            &store,
            Some(&customer_of(site)),
            &format!("site-{site}"),
            &cluster_id,
            began,
        )
        .await?;
    }
    store.close().await;
    copy_original_site(data, url, sizes).await?;

    // Registers the copies as machines and stores their sums. The server would otherwise do that during the
    // measurements.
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

fn customer_of(site: u32) -> String {
    format!("Customer {}", (site - 1) / SITES_PER_CUSTOMER + 1)
}

/// Copies the original site to all others, and checks the number of readings.
async fn copy_original_site(data: &Path, url: Option<&str>, sizes: DealerBenchSizes) -> Result<()> {
    let sqlite_url = format!("sqlite://{}", data.join("admin.db").display());
    let copier =
        SiteCopier { url: url.unwrap_or(&sqlite_url), is_postgres: url.is_some(), sites: sizes.dealer_sites };
    let readings = copier.copy_all().await?;

    let expected = i64::from(sizes.dealer_sites * sizes.dealer_site_devices) * i64::from(sizes.dealer_days);
    ensure!(readings >= expected, "{readings} of {expected} readings are stored");
    Ok(())
}

/// Adds the suffix that the copy of a printer has at `site`, as [`SUFFIX_SQL`] does.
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

/// The statements that differ between the two databases.
struct DialectSql {
    before_copy: &'static str,
    /// Returns all pairs of a table and a column.
    list_columns: &'static str,
    after_copy: &'static str,
}

/// All pairs of a table and one of its columns.
struct SchemaColumns(Vec<(String, String)>);

impl SchemaColumns {
    /// The columns of a table that get a copied value. That includes `key` only for series and origins.
    fn copied_columns(&self, table: &str) -> Vec<&str> {
        let copies_key = matches!(table, "reading_series" | "reading_origins");
        let columns = self.0.iter().filter(|(owner, _)| owner == table).map(|(_, column)| column.as_str());
        columns.filter(|column| copies_key || *column != "key").collect()
    }

    /// The tables with a `site` column that the general copy handles.
    fn site_tables(&self) -> Vec<&str> {
        let tables = self.0.iter().filter(|(_, column)| column == "site").map(|(table, _)| table.as_str());
        tables.filter(|table| !NOT_COPIED.contains(table)).collect()
    }
}

async fn execute(connection: &mut AnyConnection, sql: &str) -> Result<()> {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(connection).await.with_context(|| sql.to_owned()).map(drop)
}

/// The SQL expression for a column in the copy of row `t` for site `s`.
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
    /// Copies all rows of the original site, and returns the number of readings.
    async fn copy_all(&self) -> Result<i64> {
        let dialect = self.dialect();
        let mut connection = AnyConnection::connect(self.url).await?;
        execute(&mut connection, dialect.before_copy).await?;
        let columns: Vec<(String, String)> =
            sqlx::query_as(dialect.list_columns).fetch_all(&mut connection).await?;
        let schema = SchemaColumns(columns);

        self.copy_tables(&mut connection, &schema).await?;
        let statements: Vec<String> = (ORIGINAL + 1..=self.sites)
            .map(|site| self.insert_sql(&schema, "readings", &format!("= {site}")))
            .collect();
        self.copy_readings(&mut connection, &statements).await?;

        let mark_supplies_caught_up = "UPDATE supply_progress
             SET through_key = (SELECT key FROM readings WHERE site = supply_progress.site ORDER BY key >> 13 DESC, key DESC LIMIT 1)";
        execute(&mut connection, dialect.after_copy).await?;
        execute(&mut connection, mark_supplies_caught_up).await?;
        if self.is_postgres {
            execute(&mut connection, "VACUUM device_list").await?;
            execute(&mut connection, "CHECKPOINT").await?;
        }

        let readings = sqlx::query_scalar("SELECT max(key) FROM readings").fetch_one(&mut connection).await?;
        connection.close().await?;
        Ok(readings)
    }

    fn dialect(&self) -> DialectSql {
        if self.is_postgres {
            DialectSql {
                // Otherwise the readings would be written twice, and vacuumed during the measurements. And a plan
                // that is made while a table is small would scan that table for every row that is added.
                before_copy: "ALTER TABLE readings SET UNLOGGED, SET (autovacuum_enabled = false);
                 SET enable_seqscan = off; SET jit = off",
                list_columns: "SELECT CAST(t.tablename AS TEXT), CAST(c.column_name AS TEXT) FROM pg_tables t
                 JOIN information_schema.columns c ON c.table_name = t.tablename AND c.table_schema = t.schemaname
                 WHERE t.schemaname = current_schema() AND c.is_generated = 'NEVER' ORDER BY 1, 2",
                after_copy: "ANALYZE",
            }
        } else {
            DialectSql {
                before_copy: "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -262144",
                list_columns: "SELECT t.name, c.name FROM sqlite_master t, pragma_table_info(t.name) c
                 WHERE t.type = 'table' ORDER BY 1, 2",
                after_copy: "PRAGMA journal_mode = WAL",
            }
        }
    }

    /// The statement that copies the original site's rows of a table to the sites whose key meets `key_condition`.
    fn insert_sql(&self, schema: &SchemaColumns, table: &str, key_condition: &str) -> String {
        let columns = schema.copied_columns(table);
        let names = columns.join(", ");
        let values = columns.iter().map(|column| copied_value(table, column)).collect::<Vec<_>>().join(", ");
        let overriding = if self.is_postgres { "OVERRIDING SYSTEM VALUE" } else { "" };

        format!(
            "INSERT INTO {table} ({names}) {overriding} SELECT {values} FROM sites s CROSS JOIN {table} t
                 WHERE t.site = {ORIGINAL} AND s.key {key_condition}"
        )
    }

    /// Copies everything but the readings.
    async fn copy_tables(&self, connection: &mut AnyConnection, schema: &SchemaColumns) -> Result<()> {
        let shared: Vec<&str> = schema
            .copied_columns("sites")
            .into_iter()
            .filter(|name| !OWN_SITE_COLUMNS.contains(name))
            .collect();
        let shared = shared.join(", ");
        let update =
            format!("UPDATE sites SET ({shared}) = (SELECT {shared} FROM sites WHERE key = {ORIGINAL})");
        execute(connection, &update).await?;

        let other_sites = format!("<> {ORIGINAL}");
        for table in schema.site_tables() {
            execute(connection, &format!("DELETE FROM {table} WHERE site <> {ORIGINAL}")).await?;
            execute(connection, &self.insert_sql(schema, table, &other_sites)).await?;
            if self.is_postgres {
                execute(connection, &format!("VACUUM {table}")).await?;
            }
        }

        for table in ["reading_series", "reading_origins"] {
            execute(connection, &self.insert_sql(schema, table, &other_sites)).await?;
            if self.is_postgres {
                execute(connection, &format!("SELECT setval('{table}_key_seq', max(key)) FROM {table}"))
                    .await?;
            }
        }
        Ok(())
    }

    /// Runs the statements that copy the readings. PostgreSQL uses two connections, and does not check each row's
    /// site.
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
