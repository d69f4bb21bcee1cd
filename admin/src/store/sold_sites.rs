//! Hiding of a sold site's past from callers whose scope does not include the customer that owned the site then.
//!
//! A sale is a row of `site_moves`. [`AdminStore::scoped`] shadows each dated table that a statement names with the rows and
//! values from after the site's last such sale. What counts is the caller's own scope, not a list's filter by customer.
//!
//! Invariant: a read that a write depends on, and whose result is not shown, goes through [`AdminStore::with_past`].

use std::sync::Arc;

use quire_proto::id::Millis;
use sqlx::AssertSqlSafe;

use crate::database::{AdminStoreError, DatabaseKind, uint};
use crate::model::SiteKey;
use crate::model::period::TYPED_LISTING_MS;
use crate::store::AdminStore;
use crate::store::scope::{CustomerScope, prefix_tables, table_prefix};

/// The tables and views whose past is hidden. On PostgreSQL, a shadow also applies to the shadows after it. So
/// `typed_meters` comes after the devices, whose condition needs all of its rows.
const DATED_TABLES: [&str; 13] = [
    "readings",
    "packed_readings",
    "conflicts",
    "devices",
    "device_list",
    "manual_devices",
    "typed_meters",
    "alerts",
    "jobs",
    "bundles",
    "deliveries",
    "cartridges",
    "supply_orders",
];

/// The time up to which a sale hides something.
#[derive(Clone, Copy)]
pub(crate) enum SaleCutoff {
    /// The beginning of the buyer's first day: for meters, and for the history of devices.
    Handover,
    /// The handover, or the time at which the sale was entered if that is earlier: for actions and messages. The
    /// buyer's users have access from then on, and must see the results of what they do.
    Access,
}

impl SaleCutoff {
    /// Its value for the sale `m`.
    fn sql(self) -> &'static str {
        match self {
            SaleCutoff::Handover => "m.until_ms",
            SaleCutoff::Access => "CASE WHEN m.entered_ms < m.until_ms THEN m.entered_ms ELSE m.until_ms END",
        }
    }
}

/// The SQL that hides the past of rows `t` from one caller.
struct PastFilter {
    kind: DatabaseKind,
    /// The keys of the caller's customers, with commas between them.
    customers: String,
}

impl PastFilter {
    /// The `FROM` and `WHERE` clauses for the sales `m` that hide the time `at`.
    fn sales(&self, cutoff: SaleCutoff, at: &str) -> String {
        let customers = &self.customers;
        let cutoff = cutoff.sql();
        format!(
            "FROM site_moves m WHERE m.site = t.site AND m.customer NOT IN ({customers}) AND {cutoff} >= {at}"
        )
    }

    /// The condition that the time `at` is hidden.
    fn hides(&self, cutoff: SaleCutoff, at: &str) -> String {
        format!("EXISTS (SELECT 1 {})", self.sales(cutoff, at))
    }

    /// The query that replaces one of [`DATED_TABLES`].
    fn shadow(&self, table: &str) -> String {
        use SaleCutoff::{Access, Handover};

        let schema = table_prefix(self.kind);
        let all_after = |cutoff, at| ("*".to_owned(), format!("NOT {}", self.hides(cutoff, at)));

        let (columns, condition) = match table {
            "conflicts" => all_after(Handover, "t.received_at_ms"),
            "jobs" => all_after(Access, "t.created_at_ms"),
            "bundles" => all_after(Access, "t.received_at_ms"),
            "deliveries" => all_after(Access, "t.at_ms"),
            "devices" | "device_list" => {
                let condition = format!(
                    "t.expired_at_ms = 0 OR NOT EXISTS (SELECT 1 {} AND NOT EXISTS (SELECT 1 FROM {schema}typed_meters y
                         WHERE y.site = t.site AND y.device = t.id AND y.at_ms > m.until_ms - {TYPED_LISTING_MS}))",
                    self.sales(Handover, "t.expired_at_ms")
                );
                (self.device_columns(table), condition)
            }
            "manual_devices" => (
                "*".to_owned(),
                format!("t.retired_at_ms = 0 OR NOT {}", self.hides(Handover, "t.retired_at_ms")),
            ),
            // An alert about the Web Admin itself never belongs to a customer.
            "alerts" => {
                let is_past = self.hides(Access, "t.cleared_at_ms");
                let condition =
                    format!("(t.own = 0 OR t.subject <> 'web-admin') AND (t.open = 1 OR NOT {is_past})");
                (self.alert_columns(), condition)
            }
            "cartridges" => {
                (self.cartridge_columns(), format!("NOT {}", self.hides(Handover, "t.replaced_at_ms")))
            }
            // The order itself stays, so that the supply is not shipped twice.
            "supply_orders" => {
                let columns = format!(
                    "site, device, slot, read_at_ms, ordered_at_ms, CASE WHEN NOT {} THEN ordered_by END AS ordered_by",
                    self.hides(Access, "t.ordered_at_ms")
                );
                (columns, "1 = 1".to_owned())
            }
            _ => all_after(Handover, "t.at_ms"),
        };

        format!("{table} AS NOT MATERIALIZED (SELECT {columns} FROM {schema}{table} t WHERE {condition})")
    }

    /// The columns of a device. One that existed at the sale shows the sale as its first sighting, and no usage since
    /// first seen, which would include the seller's.
    fn device_columns(&self, table: &str) -> String {
        let sales = self.sales(SaleCutoff::Access, "t.first_seen_ms");
        let sold = SaleCutoff::Access.sql();
        let common = format!(
            "site, id, octets, serial, location, status, total, lowest, search, metered_at_ms, expired_at_ms,
             coalesce((SELECT max({sold}) {sales}), first_seen_ms) AS first_seen_ms"
        );

        if table == "device_list" {
            let indexed = if self.kind == DatabaseKind::Postgres { ", heard_day, has_accents" } else { "" };
            return format!("{common}, managed, heard_ms, make, title, equipment_id{indexed}");
        }

        let empty = if self.kind == DatabaseKind::Sqlite { "x''" } else { "BYTEA ''" };
        format!(
            "{common}, zone, unit, address, node, vendor, model, name, asset, tally, reading, replaced_at_ms, successor, succeeded_at_ms,
             CASE WHEN {} THEN {empty} ELSE meters END AS meters",
            self.hides(SaleCutoff::Handover, "t.first_seen_ms")
        )
    }

    /// The columns of an alert, without notes and acknowledgements from before the sale. A snooze stays, because it
    /// holds back mail. A snooze has no date, so its author is hidden on every alert from before the sale.
    fn alert_columns(&self) -> String {
        let hides = |at| self.hides(SaleCutoff::Access, at);
        format!(
            "site, id, name, device, subject, title, what, why, open, severity, raises, raised_at_ms, cleared_at_ms, snoozed_until_ms,
             CASE WHEN acknowledged_at_ms > 0 AND {} THEN 0 ELSE acknowledged_at_ms END AS acknowledged_at_ms,
             CASE WHEN {} THEN '' ELSE handled_by END AS handled_by,
             CASE WHEN notes <> '' AND {} THEN {} ELSE notes END AS notes",
            hides("t.acknowledged_at_ms"),
            hides("coalesce(nullif(t.acknowledged_at_ms, 0), t.raised_at_ms)"),
            hides("0"),
            self.later_notes()
        )
    }

    /// The lines of `alerts.notes` from after the sale. Each line begins with a timestamp of 24 characters. They are
    /// filtered in SQL, so that a search does not find the hidden ones.
    fn later_notes(&self) -> String {
        match self.kind {
            DatabaseKind::Sqlite => format!(
                "(WITH RECURSIVE split (kept, rest) AS (SELECT '', t.notes UNION ALL
                      SELECT kept || CASE WHEN {} THEN '' ELSE substr(rest, 1, instr(rest, char(10))) END,
                             substr(rest, instr(rest, char(10)) + 1)
                      FROM split WHERE instr(rest, char(10)) > 0)
                  SELECT kept FROM split WHERE instr(rest, char(10)) = 0)",
                self.hides(SaleCutoff::Access, "round((julianday(substr(rest, 1, 24)) - 2440587.5) * 86400000)")
            ),
            DatabaseKind::Postgres => format!(
                "(SELECT coalesce(string_agg(note || chr(10), '' ORDER BY place), '')
                  FROM unnest(string_to_array(rtrim(t.notes, chr(10)), chr(10))) WITH ORDINALITY AS split (note, place)
                  WHERE NOT {})",
                self.hides(
                    SaleCutoff::Access,
                    "round(extract(epoch FROM CAST(substr(note, 1, 24) AS TIMESTAMPTZ)) * 1000)"
                )
            ),
        }
    }

    /// The columns of a cartridge. One that was in use at the sale begins at the sale, and shows no pages, which would
    /// include the seller's.
    fn cartridge_columns(&self) -> String {
        let sales = self.sales(SaleCutoff::Handover, "t.first_read_ms");
        format!(
            "site, device, slot, replaced_at_ms, percent_left,
             coalesce((SELECT max(m.until_ms) {sales}), first_read_ms) AS first_read_ms,
             CASE WHEN EXISTS (SELECT 1 {sales}) THEN 0 ELSE complete END AS complete,
             CASE WHEN NOT EXISTS (SELECT 1 {sales}) THEN pages END AS pages"
        )
    }
}

/// Whether a statement has a table's name as a whole word.
fn names_table(sql: &str, table: &str) -> bool {
    sql.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').any(|word| word == table)
}

impl AdminStore {
    /// The common table expressions that hide the past in a statement; none for a caller of all customers.
    pub(super) fn past_shadows(&self, sql: &str) -> Vec<String> {
        let Some(customers) = self.caller_scope.sql_list() else { return Vec::new() };
        let filter = PastFilter { kind: self.kind, customers };
        DATED_TABLES
            .into_iter()
            .filter(|table| names_table(sql, table))
            .map(|table| filter.shadow(table))
            .collect()
    }

    /// Like [`Self::scoped`], for a `SELECT` whose site keys are known to be in scope: it only hides their past.
    pub(crate) fn without_past(&self, sql: &str) -> AssertSqlSafe<String> {
        prefix_tables(&self.past_shadows(sql), sql)
    }

    /// A handle for the same sites that also reads their past.
    pub fn with_past(&self) -> AdminStore {
        AdminStore { caller_scope: Arc::new(CustomerScope::All), ..self.clone() }
    }

    /// The time up to which a site's past is hidden from this handle, for data that no shadow covers.
    pub(crate) async fn hidden_until(
        &self,
        site: SiteKey,
        cutoff: SaleCutoff,
    ) -> Result<Option<Millis>, sqlx::Error> {
        let Some(customers) = self.caller_scope.sql_list() else { return Ok(None) };
        let sql = format!(
            "SELECT max({}) FROM site_moves m WHERE m.site = $1 AND m.customer NOT IN ({customers})",
            cutoff.sql()
        );
        let until_ms: Option<i64> =
            sqlx::query_scalar(AssertSqlSafe(sql)).bind(site).fetch_one(&self.read).await?;
        Ok(until_ms.map(|until_ms| Millis(uint(until_ms))))
    }

    /// Whether a reported or manual device of a site in scope exists, and had not left before a sale.
    pub async fn sees_device(&self, site: SiteKey, id: &str) -> Result<bool, AdminStoreError> {
        let query = sqlx::query(self.without_past(
            "SELECT id FROM device_list WHERE site = $1 AND id = $2
             UNION ALL SELECT id FROM manual_devices WHERE site = $1 AND id = $2",
        ));
        Ok(query.bind(site).bind(id).fetch_optional(&self.read).await?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::CustomerKey;
    use crate::store::audit::AuditActor;

    #[tokio::test]
    async fn sql_is_rewritten_to_hide_a_sold_sites_past_only_for_restricted_callers() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let limited = store.restricted(CustomerScope::one(CustomerKey(1)), AuditActor::command_line());
        let sql = "SELECT count(*) FROM manual_devices";

        assert_eq!(store.without_past(sql).0, sql);
        assert_eq!(limited.with_past().without_past(sql).0, sql);
        assert_eq!(limited.past_shadows(sql).len(), 1);

        for table in DATED_TABLES {
            let sql = limited.scoped(format!("SELECT * FROM {table}"));
            sqlx::query(sql).fetch_all(&store.read).await.unwrap();
        }

        for table in ["devices", "device_list"] {
            let columns = sqlx::query_scalar("SELECT group_concat(name) FROM pragma_table_info($1)");
            let columns: String = columns.bind(table).fetch_one(&store.read).await.unwrap();
            let sql = limited.scoped(format!("SELECT {columns} FROM {table}"));
            sqlx::query(sql).fetch_all(&store.read).await.expect("the shadow has every column");
        }

        store.close().await;
    }
}
