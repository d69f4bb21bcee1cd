//! Bulk copies of one site by SQL, including all that the server derives, so that no background work follows.
//!
//! Every table with a `site` column is copied, so a table that a later release adds needs no change here. A table's
//! triggers and indexes are suspended while it is filled.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quire_proto::reading::Facts;
use sqlx::{AnyConnection, AssertSqlSafe, Connection as _};

use super::DealerBenchSizes;
use quire_tests::process::print_stderr;

const SITES_PER_CUSTOMER: u32 = 5;
/// The key of the site that is copied. The copies have the keys after it.
pub(super) const ORIGINAL: u32 = 1;
/// A copy's cluster id is the 16 digits of this number plus its key.
const CLUSTER_ID_BASE: u64 = 1_000_000_000_000_000;
/// The tables whose keys are computed, because other rows refer to them.
const KEYED_TABLES: [&str; 3] = ["sites", "reading_series", "reading_origins"];
/// The offset between the keys of two sites' series and origins.
const KEY_STEP: u32 = 100_000;
const FIRST_AND_LAST_SQL: &str = "AND key IN (SELECT min(key) FROM readings GROUP BY series UNION SELECT max(key) FROM readings GROUP BY series) ORDER BY key";
/// Gives the other customers the price plans of the first.
const COPY_PLANS_SQL: &str = "INSERT INTO price_plans (id, customer, machine, first_day, last_day, terms)
    SELECT p.id || '-' || c.customer, c.customer, p.machine, p.first_day, p.last_day, p.terms
    FROM price_plans p, (SELECT DISTINCT customer FROM copies) c WHERE c.customer <> p.customer";

/// The SQL that differs between the two databases.
struct DialectSql {
    before_copy: &'static str,
    /// Selects all pairs of a table and a column.
    list_columns: &'static str,
    /// For the table `$1`, selects pairs of statements: one drops an index or a trigger, and the other restores it.
    suspensions: &'static str,
    bytes_type: &'static str,
    overriding: &'static str,
    after_copy: &'static str,
}

const POSTGRES: DialectSql = DialectSql {
    // A replica's session runs no triggers, and checks no foreign keys.
    before_copy: "SET session_replication_role = replica; SET jit = off; SET work_mem = '512MB'; SET maintenance_work_mem = '1GB'",
    list_columns: "SELECT CAST(t.tablename AS TEXT), CAST(c.column_name AS TEXT) FROM pg_tables t
        JOIN information_schema.columns c ON c.table_name = t.tablename AND c.table_schema = t.schemaname
        WHERE t.schemaname = current_schema() AND c.is_generated = 'NEVER' ORDER BY 1, 2",
    suspensions: "SELECT format('DROP INDEX %s', CAST(indexrelid AS regclass)), pg_get_indexdef(indexrelid)
        FROM pg_index WHERE indrelid = to_regclass($1) AND NOT indisunique
        UNION ALL SELECT format('ALTER TABLE %I DROP CONSTRAINT %I', $1, conname),
            format('ALTER TABLE %I ADD CONSTRAINT %I %s', $1, conname, pg_get_constraintdef(oid))
        FROM pg_constraint WHERE conrelid = to_regclass($1) AND contype IN ('p', 'u')
            AND conindid NOT IN (SELECT conindid FROM pg_constraint WHERE contype = 'f')",
    bytes_type: "BYTEA",
    overriding: "OVERRIDING SYSTEM VALUE",
    after_copy: "ANALYZE customers, price_plans, clusters, placements, machine_meters; CHECKPOINT",
};

const SQLITE: DialectSql = DialectSql {
    before_copy: "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -262144",
    list_columns: "SELECT t.name, c.name FROM sqlite_master t, pragma_table_info(t.name) c WHERE t.type = 'table' ORDER BY 1, 2",
    suspensions: "SELECT 'DROP ' || type || ' ' || name, sql FROM sqlite_master
        WHERE tbl_name = $1 AND type IN ('index', 'trigger') AND sql IS NOT NULL ORDER BY rowid",
    bytes_type: "BLOB",
    overriding: "",
    after_copy: "PRAGMA journal_mode = WAL",
};

/// The name of a site. A copy also has it as its id.
pub(super) fn site_name(site: u32) -> String {
    format!("site-{site}")
}

pub(super) fn cluster_id(site: u32) -> Result<[u8; 16]> {
    let digits = (CLUSTER_ID_BASE + u64::from(site)).to_string();
    Ok(<[u8; 16]>::try_from(digits.as_bytes())?)
}

/// Adds the suffix that makes the texts of a copy unique. The final `x` keeps one suffix from being a prefix of another.
pub(super) fn rename_for_site(facts: &mut Facts, site: u32) {
    for text in [&mut facts.serial, &mut facts.name, &mut facts.location].into_iter().flatten() {
        text.push_str(&format!("-{site}x"));
    }
}

/// The SQL expression for a column in the copy of row `t` for site `s`.
fn copied_value(table: &str, column: &str) -> String {
    match (table, column) {
        (_, "site") | ("sites", "key") => "s.key".to_owned(),
        (_, "customer" | "cluster_id") => format!("s.{column}"),
        ("sites", "id" | "name" | "folded" | "cluster_name") => "'site-' || s.key".to_owned(),
        ("sites", "code_sha256") => "s.cluster_id".to_owned(),
        (_, "key" | "series" | "origin") => format!("t.{column} + s.key * {KEY_STEP}"),
        (_, "id_offset" | "id_number") => format!("t.{column} + (s.key << 32)"),
        ("devices" | "bills", "serial" | "name" | "location")
        | ("equipment" | "bills", "equipment_id")
        | ("machine_sources", "own_machine" | "machine" | "family")
        | ("alerts", "id") => format!("t.{column} || s.suffix"),
        ("equipment", "search") => "coalesce(nullif(t.search, '') || s.suffix, '')".to_owned(),
        ("machine_sources", "serial_chars") => "t.serial_chars + length(s.suffix)".to_owned(),
        ("devices", "search") => {
            ["serial", "name", "location"].iter().fold("t.search".to_owned(), |text, column| {
                let word = format!("' ' || lower(t.{column})");
                format!("replace({text}, {word} || ' ', {word} || s.suffix || ' ')")
            })
        }
        _ => format!("t.{column}"),
    }
}

/// Adds the other sites and their customers to the database at `url`, as copies of its only site.
pub(super) async fn copy_original_site(url: &str, sizes: DealerBenchSizes) -> Result<()> {
    let is_postgres = !url.starts_with("sqlite:");
    let dialect = if is_postgres { POSTGRES } else { SQLITE };
    let mut connection = AnyConnection::connect(url).await?;
    let columns: Vec<(String, String)> =
        sqlx::query_as(dialect.list_columns).fetch_all(&mut connection).await?;

    let mut copier = SiteCopier { connection, dialect, is_postgres, columns };
    copier.copy_all(sizes).await?;

    let count = sqlx::query_scalar("SELECT count(*) FROM device_list");
    let listed: i64 = count.fetch_one(&mut copier.connection).await?;
    ensure!(listed as usize == sizes.devices(), "{listed} of {} devices are stored", sizes.devices());
    Ok(copier.connection.close().await?)
}

struct SiteCopier {
    connection: AnyConnection,
    dialect: DialectSql,
    is_postgres: bool,
    /// All pairs of a table and one of its columns.
    columns: Vec<(String, String)>,
}

impl SiteCopier {
    async fn execute(&mut self, sql: &str) -> Result<()> {
        let done = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut self.connection).await;
        done.with_context(|| sql.to_owned()).map(drop)
    }

    async fn copy_all(&mut self, sizes: DealerBenchSizes) -> Result<()> {
        self.execute(self.dialect.before_copy).await?;
        self.list_copies(sizes.dealer_sites).await?;
        self.copy_rows("sites", &format!("key = {ORIGINAL}")).await?;

        let of_sites =
            self.columns.iter().filter(|(table, column)| column == "site" && table != "device_list");
        let tables: Vec<String> = of_sites.map(|(table, _)| table.clone()).collect();
        for table in tables {
            let only = if table == "readings" && sizes.dealer_short { FIRST_AND_LAST_SQL } else { "" };
            self.copy_rows(&table, &format!("site = {ORIGINAL} {only}")).await?;
        }

        let list =
            format!("INSERT INTO device_list SELECT * FROM device_list_source WHERE site <> {ORIGINAL}");
        self.fill_table("device_list", &list).await?;
        self.execute("UPDATE supply_progress SET through_key = (SELECT max(key) FROM readings)").await?;
        // Daily readings cannot be thinned out, so the server need not examine them.
        self.execute("UPDATE history SET compacted_through = (SELECT max(key) FROM readings)").await?;
        self.execute(COPY_PLANS_SQL).await?;
        self.execute(self.dialect.after_copy).await
    }

    /// Creates the table `copies` with the values that differ between sites, and adds their customers and clusters.
    async fn list_copies(&mut self, sites: u32) -> Result<()> {
        let bytes = self.dialect.bytes_type;
        let sql = format!(
            "CREATE TEMPORARY TABLE numbers AS
             WITH RECURSIVE n (key) AS (SELECT CAST({ORIGINAL} + 1 AS BIGINT) UNION ALL SELECT key + 1 FROM n WHERE key < {sites})
             SELECT key, 'Customer ' || ((key - 1) / {SITES_PER_CUSTOMER} + 1) AS customer FROM n;
             INSERT INTO customers (name, folded, created_at_ms)
             SELECT DISTINCT customer, lower(customer), 1 FROM numbers WHERE key > {SITES_PER_CUSTOMER};
             CREATE TEMPORARY TABLE copies AS
             SELECT n.key, c.key AS customer, CAST(CAST({CLUSTER_ID_BASE} + n.key AS TEXT) AS {bytes}) AS cluster_id, '-' || n.key || 'x' AS suffix
             FROM numbers n JOIN customers c ON c.folded = lower(n.customer);
             CREATE UNIQUE INDEX copies_by_key ON copies (key);
             ANALYZE copies;
             INSERT INTO clusters (cluster_id) SELECT cluster_id FROM copies"
        );
        self.execute(&sql).await
    }

    /// Copies the rows of a table that meet `condition`, site after site.
    async fn copy_rows(&mut self, table: &str, condition: &str) -> Result<()> {
        let is_keyed = KEYED_TABLES.contains(&table);
        let columns =
            self.columns.iter().filter(|(owner, _)| owner == table).map(|(_, column)| column.as_str());
        let columns: Vec<&str> = columns.filter(|column| is_keyed || *column != "key").collect();
        let names = columns.join(", ");
        let values = Vec::from_iter(columns.iter().map(|column| copied_value(table, column))).join(", ");
        let overriding = self.dialect.overriding;

        let sql = format!(
            "CREATE TEMPORARY TABLE original AS SELECT * FROM {table} WHERE {condition};
             ANALYZE original;
             INSERT INTO {table} ({names}) {overriding} SELECT {values} FROM copies s CROSS JOIN original t ORDER BY s.key;
             DROP TABLE original"
        );
        self.fill_table(table, &sql).await?;

        if is_keyed && self.is_postgres {
            self.execute(&format!("SELECT setval('{table}_key_seq', max(key)) FROM {table}")).await?;
        }
        Ok(())
    }

    /// Runs `insert` without the table's indexes and triggers.
    async fn fill_table(&mut self, table: &str, insert: &str) -> Result<()> {
        let began = Instant::now();
        let suspensions = sqlx::query_as(self.dialect.suspensions).bind(table);
        let suspensions: Vec<(String, String)> = suspensions.fetch_all(&mut self.connection).await?;

        for (suspend, _) in &suspensions {
            self.execute(suspend).await?;
        }
        self.execute(insert).await?;
        for (_, restore) in &suspensions {
            self.execute(restore).await?;
        }
        if self.is_postgres {
            self.execute(&format!("VACUUM ANALYZE {table}")).await?;
        }

        let seconds = began.elapsed().as_secs();
        if seconds > 0 {
            print_stderr(&format!("filled {table} in {seconds} s"));
        }
        Ok(())
    }
}
