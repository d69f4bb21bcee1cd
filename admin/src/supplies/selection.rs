//! SQL for the lists of supplies and of replaced cartridges: filters, search and order.
//!
//! There are two query plans. If many rows match, the index of the list's order is walked until the page is full.
//! Otherwise the devices are scanned in key order, which is several times faster per row, and the matches are sorted.
//! The whole fleet's list takes the first plan; for any other, a sample of the index decides.
//! SQLite keeps the order of a `CROSS JOIN`, but PostgreSQL goes by its statistics. Those cannot predict how many
//! supplies a search finds, so for a search a lateral subquery fixes the join order.
//!
//! On PostgreSQL, the trigram index finds the devices of a search. If they have many supplies, but too few for the
//! sample, the index of the order is walked with a hash of those devices, so that other rows cost no lookup.

use clap::ValueEnum;
use quire_proto::id::Millis;
use quire_proto::reading::{SupplyKind, SupplyState};
use serde::{Deserialize, Serialize};
use sqlx::any::AnyRow;
use sqlx::query::QueryAs;
use sqlx::{Any, FromRow};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, DatabaseKind, SqlConditions, fold_case, uint};
use crate::list::{ListPage, ManagedFilter};
use crate::model::{ActionError, SiteKey};
use crate::store::{AdminStore, ListScope};
use crate::supplies::forecast::DAY_MS;
use crate::supplies::model_parts::MODEL_PART_SQL;

/// A supply is due to be ordered if it will be empty within this time.
const DUE_WITHIN_MS: u64 = 14 * DAY_MS;
/// A cartridge was replaced early if this percentage or more was left.
pub const EARLY_PERCENT: u8 = 20;
/// The index is walked if `SAMPLE_MATCHES` of its first `SAMPLE_ROWS` rows match.
const SAMPLE_ROWS: u64 = 1_000;
const SAMPLE_MATCHES: u64 = 40;
/// Counting stops here, so that a page costs the same for any fleet. For a search, and for cartridges, it stops at a
/// tenth.
const MAX_COUNT: u64 = 10_000;

/// The condition under which the order `o` of the supply `p` is open.
pub(super) const OPEN_ORDER_SQL: &str =
    "o.site = p.site AND o.device = p.device AND o.slot = p.slot AND o.read_at_ms >= p.replaced_at_ms";

/// Which supplies are listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum SupplyStage {
    /// All that are not ordered
    #[default]
    Open,
    /// Not ordered, and empty within 14 days or low without a forecast
    Due,
    /// Ordered, and not replaced yet
    Ordered,
    /// Ordered or not
    All,
}

/// The order of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum SupplySort {
    /// The most urgent supply, or the latest replacement, first
    #[default]
    Date,
    /// By customer and site
    Customer,
    /// By make and model
    Device,
    /// By location
    Location,
    /// By part number
    Part,
    /// By what is left
    Level,
    /// Cartridges by their pages
    Pages,
}

/// The filters in addition to those that every list has, the order and the page.
#[derive(Clone, Debug)]
pub struct SupplyQuery {
    /// A device's id. Its supplies are listed even if it has left the reports.
    pub device: Option<String>,
    /// Words that must all occur.
    pub text: String,
    pub kind: Option<String>,
    /// Applies only to supplies.
    pub view: SupplyStage,
    /// Supplies that are empty within this time, or cartridges that were replaced within it.
    pub within_ms: Option<u64>,
    /// Only cartridges that were replaced early.
    pub early: bool,
    pub sort: SupplySort,
    pub descending: bool,
    pub page: ListPage,
}

impl SupplyQuery {
    /// A query without filters, sorted by date.
    pub fn new(page: ListPage) -> Self {
        SupplyQuery {
            device: None,
            text: String::new(),
            kind: None,
            view: SupplyStage::default(),
            within_ms: None,
            early: false,
            sort: SupplySort::default(),
            descending: false,
            page,
        }
    }
}

/// The length of a list.
#[derive(Clone, Copy, Debug)]
pub struct SupplyCount {
    pub count: u64,
    /// There are more than `count`.
    pub capped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListedTable {
    Supplies,
    Cartridges,
}

/// The table with which a statement begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ListPlan {
    /// Only the first `SAMPLE_ROWS` rows of the index.
    Sample,
    Index,
    /// Only the rows of the index whose devices a search finds.
    FoundInIndex,
    Devices,
}

/// A list's tables and conditions: `l` is the device, `p` the supply and `c` the cartridge.
pub(super) struct SupplySelection<'q> {
    query: &'q SupplyQuery,
    table: ListedTable,
    kind: DatabaseKind,
    /// The keys of the sites, with commas between them.
    sites: String,
    managed: ManagedFilter,
    /// The conditions that need `l` or the search texts. Only texts are bound as parameters.
    device_conditions: SqlConditions,
    /// The conditions that the index of the list's order can answer.
    row_conditions: Vec<String>,
    /// The parts of a search that PostgreSQL's indexes of `l` can answer.
    indexed_conditions: Vec<String>,
    plan: ListPlan,
    /// The length of the list, if the choice of the plan needed it.
    counted: Option<SupplyCount>,
    /// The dealer's part numbers in lower case, if the search or the order depends on them.
    own_parts: Vec<String>,
}

/// A site's key, and its own and its customer's name in lower case.
struct SiteNames {
    key: SiteKey,
    site: String,
    customer: String,
}

fn key_list<'s>(sites: impl Iterator<Item = &'s SiteNames>) -> String {
    // No site has key 0. It keeps the list from being empty.
    sites.fold("0".to_owned(), |list, site| format!("{list}, {}", site.key))
}

/// Whether a search term names a state, a kind or a colour. Such a term is not searched for in the device's text.
fn is_supply_keyword(term: &str) -> bool {
    SupplyState::from_word(term).is_some()
        || SupplyKind::from_word(term).is_some()
        || ["waste", "black", "cyan", "magenta", "yellow"].contains(&term)
}

/// The dealer's part number for the supply `p`. It reads the device's large row, so lists use it only where they must.
fn own_part_sql() -> String {
    format!(
        "(SELECT n.part FROM devices d JOIN model_parts n ON {MODEL_PART_SQL} WHERE d.site = p.site AND d.id = p.device)"
    )
}

/// The sites that a list covers. Revoked sites get no supplies.
async fn supplied_sites(scope: &ListScope) -> Result<Vec<SiteNames>, AdminStoreError> {
    let sites = sqlx::query_as(scope.store.scoped(
        "SELECT s.key, s.folded, c.folded FROM sites s JOIN customers c ON c.key = s.customer
         WHERE s.revoked_at_ms IS NULL AND ($1 IS NULL OR s.folded = $1) ORDER BY s.key",
    ));
    let rows: Vec<(SiteKey, String, String)> =
        sites.bind(scope.site.as_deref().map(fold_case)).fetch_all(&scope.store.read).await?;
    Ok(rows.into_iter().map(|(key, site, customer)| SiteNames { key, site, customer }).collect())
}

/// Builds the conditions of a list, and chooses its query plan.
pub(super) async fn select_supplies<'q>(
    scope: &ListScope,
    query: &'q SupplyQuery,
    table: ListedTable,
    now: Millis,
) -> Result<SupplySelection<'q>, ActionError> {
    let store = &scope.store;
    let sites = supplied_sites(scope).await?;
    let mut selection = SupplySelection {
        query,
        table,
        kind: store.kind,
        sites: key_list(sites.iter()),
        managed: scope.managed.unwrap_or(ManagedFilter::Yes),
        device_conditions: SqlConditions::new(store.kind),
        row_conditions: Vec::new(),
        indexed_conditions: Vec::new(),
        plan: ListPlan::Devices,
        counted: None,
        own_parts: Vec::new(),
    };

    if !query.text.is_empty() || query.sort == SupplySort::Part {
        selection.own_parts =
            sqlx::query_scalar("SELECT DISTINCT lower(part) FROM model_parts").fetch_all(&store.read).await?;
    }
    selection.narrow_devices(&sites);
    selection.narrow_kind()?;

    let may_walk_index =
        query.sort == SupplySort::Date && query.page != ListPage::ALL && query.device.is_none();
    if may_walk_index && selection.has_many_matches(scope).await? {
        selection.plan = ListPlan::Index;
    }

    // These conditions are added after the sample, because they depend on the position in the index.
    selection.narrow_time_and_orders(now);

    let is_indexed_search = table == ListedTable::Supplies && !selection.indexed_conditions.is_empty();
    if may_walk_index && is_indexed_search && selection.plan == ListPlan::Devices {
        let count = selection.count_all(store).await?;
        selection.counted = Some(count);
        if count.capped {
            selection.plan = ListPlan::FoundInIndex;
        }
    }
    Ok(selection)
}

impl SupplySelection<'_> {
    async fn has_many_matches(&self, scope: &ListScope) -> Result<bool, AdminStoreError> {
        // A sample would mislead here: the supplies of expired devices collect at the start of the index.
        let is_whole_fleet = scope.store.is_unrestricted() && scope.site.is_none();
        if is_whole_fleet && self.managed != ManagedFilter::No && !self.device_conditions.has_parameters() {
            return Ok(true);
        }

        let sample = self.filtered(ListPlan::Sample);
        Ok(self.count_up_to(&scope.store, &sample, SAMPLE_MATCHES).await? == SAMPLE_MATCHES)
    }

    fn narrow_devices(&mut self, sites: &[SiteNames]) {
        let query = self.query;
        let conditions = &mut self.device_conditions;
        conditions.and_if("l.id = ?", query.device.as_deref());
        if query.device.is_none() {
            conditions.and("l.expired_at_ms = 0");
        }
        self.managed.narrow(conditions, "l.managed");

        for term in quire_web::search::terms(&query.text) {
            if is_supply_keyword(&term) {
                self.narrow_by_keyword(&term);
            } else {
                self.narrow_by_text(&term, sites);
            }
        }
    }

    /// Searches for a state, a kind or a colour in the supply and in the device's location.
    fn narrow_by_keyword(&mut self, term: &str) {
        let conditions = &mut self.device_conditions;
        // The space keeps "low" from finding "yellow".
        let word = format!(" {term}");
        let supply = conditions.contains("p.search", &word);
        let location = conditions.contains("' ' || l.location", &word);
        conditions.and(format!("({supply} OR {location})"));
    }

    /// Searches for any other term in the supply, its device, its site, its customer and the dealer's part number.
    fn narrow_by_text(&mut self, term: &str, sites: &[SiteNames]) {
        let has_term = |text: &str| quire_web::search::contains(text, term);
        let named = key_list(sites.iter().filter(|names| has_term(&names.site) || has_term(&names.customer)));

        let conditions = &mut self.device_conditions;
        let device = conditions.contains_indexed("l", term);
        let supply = conditions.contains("p.search", term);
        let title = conditions.contains("l.title", term);
        let location = conditions.contains("l.location", term);
        let other = conditions.contains("q.search", term);
        let or_own_part = if self.own_parts.iter().any(|part| has_term(part)) {
            format!(" OR {}", conditions.contains(&format!("lower({})", own_part_sql()), term))
        } else {
            String::new()
        };

        let found = match self.kind {
            DatabaseKind::Sqlite => format!("({device} OR l.site + 0 IN ({named}))"),
            DatabaseKind::Postgres => format!("({device} OR l.site IN ({named}))"),
        };
        if self.kind == DatabaseKind::Postgres && or_own_part.is_empty() {
            self.indexed_conditions.push(found.clone());
        }

        // A device's text has the names of all its supplies. A word from one of them must not find the others.
        // The limit keeps PostgreSQL from hashing all supplies.
        conditions.and(format!(
            "({found}
                 AND ({supply} OR {title} OR {location} OR l.site + 0 IN ({named}) OR NOT EXISTS
                      (SELECT 1 FROM supplies q WHERE q.site = p.site AND q.device = p.device AND {other} LIMIT 1 OFFSET 0)){or_own_part})"
        ));
    }

    fn narrow_kind(&mut self) -> Result<(), ActionError> {
        if let Some(word) = &self.query.kind {
            let kind = SupplyKind::from_word(word).ok_or_else(|| {
                let kinds: Vec<&str> = SupplyKind::ALL.iter().map(|kind| kind.word()).collect();
                ActionError::invalid(format!("`kind` is one of {}", kinds.join(", ")))
            })?;
            self.row_conditions.push(format!("p.kind = '{}'", kind.word()));
        }
        if self.query.early && self.table == ListedTable::Cartridges {
            self.row_conditions.push(format!("c.percent_left >= {EARLY_PERCENT}"));
        }
        Ok(())
    }

    fn narrow_time_and_orders(&mut self, now: Millis) {
        let query = self.query;
        let conditions = &mut self.row_conditions;
        if self.table == ListedTable::Cartridges {
            if let Some(ms) = query.within_ms {
                conditions.push(format!("c.replaced_at_ms >= {}", now.0.saturating_sub(ms)));
            }
            return;
        }

        let ahead = |ms: u64| now.0.saturating_add(ms).min(i64::MAX.cast_unsigned());
        if let Some(ms) = query.within_ms {
            conditions.push(format!("p.urgency <= {} AND p.empty_at_ms IS NOT NULL", ahead(ms)));
        }
        if query.view == SupplyStage::Due {
            conditions.push(format!("p.urgency <= {}", ahead(DUE_WITHIN_MS)));
        }
        if matches!(query.view, SupplyStage::Open | SupplyStage::Due) {
            conditions.push(format!("NOT EXISTS (SELECT 1 FROM supply_orders o WHERE {OPEN_ORDER_SQL})"));
        }
    }

    /// The table of [`ListPlan::FoundInIndex`]. `IS TRUE` makes PostgreSQL hash the devices instead of joining them.
    fn supplies_of_found_devices(&self) -> String {
        format!(
            "(SELECT i.site, i.device, i.slot, i.urgency, i.replaced_at_ms, i.kind, w.empty_at_ms, w.color, w.search
              FROM supplies i, LATERAL (SELECT * FROM supplies w
                                        WHERE w.site = i.site AND w.device = i.device AND w.slot = i.slot OFFSET 0) w
              WHERE EXISTS (SELECT 1 FROM device_list l WHERE l.site = i.site AND l.id = i.device AND {}) IS TRUE)",
            self.indexed_conditions.join(" AND ")
        )
    }

    /// The `FROM` and `WHERE` clauses.
    fn filtered(&self, plan: ListPlan) -> String {
        let starts_at_orders = self.query.view == SupplyStage::Ordered && plan != ListPlan::Sample;
        let start = |table: &str, order: &str| match plan {
            ListPlan::Sample => format!("(SELECT * FROM {table} ORDER BY {order} LIMIT {SAMPLE_ROWS})"),
            ListPlan::FoundInIndex => self.supplies_of_found_devices(),
            ListPlan::Index | ListPlan::Devices => table.to_owned(),
        };
        let same_device = "p.site = l.site AND p.device = l.id";
        let is_lateral = self.kind == DatabaseKind::Postgres && self.device_conditions.has_parameters();
        let inner = |table: &str, alias: &str| {
            if is_lateral {
                format!(
                    " CROSS JOIN LATERAL (SELECT * FROM {table} {alias} WHERE {same_device} OFFSET 0) {alias}"
                )
            } else {
                format!(" CROSS JOIN {table} {alias}")
            }
        };

        let same_supply = "c.site = p.site AND c.device = p.device AND c.slot = p.slot";
        let (tables, joined) = match (self.table, plan) {
            (ListedTable::Cartridges, ListPlan::Devices) => {
                ("device_list l CROSS JOIN supplies p CROSS JOIN cartridges c".to_owned(), Some(same_supply))
            }
            (ListedTable::Cartridges, _) => (
                start("cartridges", "replaced_at_ms DESC")
                    + " c CROSS JOIN supplies p CROSS JOIN device_list l",
                Some(same_supply),
            ),
            _ if starts_at_orders => (
                "supply_orders o CROSS JOIN supplies p CROSS JOIN device_list l".to_owned(),
                Some(OPEN_ORDER_SQL),
            ),
            (_, ListPlan::Devices) => (format!("device_list l{}", inner("supplies", "p")), None),
            _ => (start("supplies", "urgency") + " p" + &inner("device_list", "l"), None),
        };

        // Adding 0 keeps SQLite from using the primary key instead of the index.
        let site = if plan == ListPlan::Devices && !starts_at_orders { "l.site" } else { "p.site + 0" };
        let mut sites = format!("{site} IN ({})", self.sites);
        // A lateral subquery has this condition already. If it is repeated, PostgreSQL expects one row, and scans
        // whole tables for each.
        if !is_lateral || joined.is_some() {
            sites += &format!(" AND {same_device}");
        }

        let of_devices = self.device_conditions.sql();
        let conditions = self.row_conditions.iter().chain([&of_devices]).map(String::as_str);
        let conditions: Vec<&str> = [sites.as_str()].into_iter().chain(joined).chain(conditions).collect();
        format!("FROM {tables} WHERE {}", conditions.join(" AND "))
    }

    /// Whether this is a list of supplies without a search.
    fn is_plain(&self) -> bool {
        self.table == ListedTable::Supplies && !self.device_conditions.has_parameters()
    }

    /// Like [`Self::filtered`] for the supplies of managed devices, but reads only the index and the few devices that are
    /// unmanaged or expired. `None` if the list needs more than that.
    fn filtered_in_index(&self) -> Option<String> {
        let is_covered = self.plan == ListPlan::Index
            && self.is_plain()
            && self.managed == ManagedFilter::Yes
            && self.query.view != SupplyStage::Ordered;
        if !is_covered {
            return None;
        }

        let is_listed = match self.kind {
            DatabaseKind::Sqlite => {
                "NOT EXISTS (SELECT 1 FROM device_list l
                     WHERE l.site + 0 = p.site + 0 AND l.id = p.device AND (l.managed = 0 OR l.expired_at_ms > 0))"
            }
            // With `NOT`, PostgreSQL plans a join, and sorts all matches before it counts the first.
            DatabaseKind::Postgres => {
                "(EXISTS (SELECT 1 FROM equipment e WHERE e.site = p.site AND e.device = p.device AND e.managed = 0)
                  OR EXISTS (SELECT 1 FROM device_list l WHERE l.site = p.site AND l.id = p.device AND l.expired_at_ms > 0)) IS FALSE"
            }
        };
        let more: String = self.row_conditions.iter().map(|condition| format!(" AND {condition}")).collect();
        Some(format!(
            "FROM supplies p WHERE p.urgency >= 0 AND p.site + 0 IN ({}){more} AND {is_listed} ORDER BY p.urgency",
            self.sites
        ))
    }

    /// Prepares a statement without caching it, because its text contains the current time.
    fn statement<R: for<'r> FromRow<'r, AnyRow>>(
        &self,
        store: &AdminStore,
        sql: &str,
    ) -> QueryAs<'static, Any, R, sqlx::any::AnyArguments> {
        self.device_conditions.query(store.without_past(sql)).persistent(false)
    }

    async fn count_up_to(
        &self,
        store: &AdminStore,
        filtered: &str,
        most: u64,
    ) -> Result<u64, AdminStoreError> {
        let sql = format!("SELECT count(*) FROM (SELECT 1 AS one {filtered} LIMIT {most}) counted");
        let (count,): (i64,) = self.statement(store, &sql).fetch_one(&store.read).await?;
        Ok(uint(count))
    }

    /// The length of the list, of which the requested page has `listed` rows.
    pub(super) async fn count(
        &self,
        store: &AdminStore,
        listed: usize,
    ) -> Result<SupplyCount, AdminStoreError> {
        let listed = listed as u64;
        let offset = u64::from(self.query.page.offset);
        let is_last_page = listed < u64::from(self.query.page.limit) && (listed > 0 || offset == 0);
        if is_last_page {
            return Ok(SupplyCount { count: offset + listed, capped: false });
        }

        self.count_all(store).await
    }

    /// The length of the list.
    pub(super) async fn count_all(&self, store: &AdminStore) -> Result<SupplyCount, AdminStoreError> {
        if let Some(count) = self.counted {
            return Ok(count);
        }

        let most = if self.is_plain() { MAX_COUNT } else { MAX_COUNT / 10 };
        let (store, filtered) = match self.filtered_in_index() {
            // This query excludes the supplies of expired devices, so it must also see the devices that a sale hides.
            Some(filtered) => (store.with_past(), filtered),
            None => (store.clone(), self.filtered(ListPlan::Devices)),
        };
        let count = self.count_up_to(&store, &filtered, most + 1).await?;
        Ok(SupplyCount { count: count.min(most), capped: count > most })
    }

    /// The expression by which the list is sorted first. `None` if it is sorted only by date.
    fn sort_key_sql(&self) -> Option<String> {
        let is_supplies = self.table == ListedTable::Supplies;
        let key = match self.query.sort {
            SupplySort::Customer => {
                "(SELECT u.folded || ' ' || s.folded FROM sites s JOIN customers u ON u.key = s.customer WHERE s.key = l.site)"
            }
            SupplySort::Device => "l.title",
            SupplySort::Location => "l.location",
            SupplySort::Part if self.own_parts.is_empty() => "p.part",
            SupplySort::Part => return Some(format!("coalesce({}, p.part)", own_part_sql())),
            SupplySort::Level if is_supplies => {
                "CASE WHEN p.fills = 1 THEN 100 - p.percent ELSE p.percent END"
            }
            SupplySort::Level => "c.percent_left",
            SupplySort::Pages if !is_supplies => "c.pages",
            SupplySort::Pages | SupplySort::Date => return None,
        };
        Some(key.to_owned())
    }

    /// The `ORDER BY` list: the sort key if there is one, then the date, then the primary key.
    fn order_sql(&self, has_sort_key: bool) -> String {
        let direction = |is_descending: bool| if is_descending { "DESC" } else { "ASC" };
        let first = if has_sort_key {
            format!("sort_key {} NULLS LAST, ", direction(self.query.descending))
        } else {
            String::new()
        };

        // Unless the date order is reversed, the most urgent supply or the latest replacement comes first.
        let is_reversed = self.query.descending && !has_sort_key;
        let then = match self.table {
            ListedTable::Supplies => direction(is_reversed),
            ListedTable::Cartridges => direction(!is_reversed),
        };
        format!("{first}sort_time {then}, of_site {then}, of_device {then}, of_slot {then}")
    }

    /// The rows of the requested page. Only these are joined with their devices, as `d`, and with the tables in `joins`.
    pub(super) fn rows<R: for<'r> FromRow<'r, AnyRow>>(
        &self,
        store: &AdminStore,
        columns: &str,
        joins: &str,
    ) -> QueryAs<'static, Any, R, sqlx::any::AnyArguments> {
        let (row, time) = match self.table {
            ListedTable::Supplies => ("p", "p.urgency"),
            ListedTable::Cartridges => ("c", "c.replaced_at_ms"),
        };
        let key = self.sort_key_sql();
        let order = self.order_sql(key.is_some());
        let ListPage { limit, offset } = self.query.page;

        let sql = format!(
            "SELECT u.name AS customer, s.name AS site, p.device, d.vendor, d.model, d.serial,
                    coalesce(t.location, d.location) AS location, e.equipment_id, coalesce(e.managed, 1) AS managed,
                    p.slot, p.name, coalesce(n.part, p.part) AS part, p.kind, p.color, {columns}
             FROM (SELECT {row}.site AS of_site, {row}.device AS of_device, {row}.slot AS of_slot, {time} AS sort_time,
                          {} AS sort_key {} ORDER BY {order} LIMIT {limit} OFFSET {offset}) k
             LEFT JOIN supplies p ON p.site = k.of_site AND p.device = k.of_device AND p.slot = k.of_slot
             LEFT JOIN devices d ON d.site = k.of_site AND d.id = k.of_device
             LEFT JOIN model_parts n ON {MODEL_PART_SQL}
             LEFT JOIN typed t ON t.site = k.of_site AND t.device = k.of_device
             LEFT JOIN equipment e ON e.site = k.of_site AND e.device = k.of_device
             LEFT JOIN sites s ON s.key = k.of_site LEFT JOIN customers u ON u.key = s.customer {joins}
             ORDER BY {order}",
            key.as_deref().unwrap_or("0"),
            self.filtered(self.plan)
        );
        self.statement(store, &sql)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn long_supply_list_is_read_and_counted_through_indexes() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let query = SupplyQuery { view: SupplyStage::Due, ..SupplyQuery::new(ListPage::first(1)) };
        let selection =
            select_supplies(&ListScope::new(&store, None), &query, ListedTable::Supplies, Millis(1))
                .await
                .unwrap();
        assert!(selection.plan == ListPlan::Index, "the whole fleet needs no match in a sample");

        for (filtered, device_lookup) in [
            (selection.filtered(ListPlan::Index), "SEARCH l USING PRIMARY KEY (site=? AND id=?)"),
            (selection.filtered_in_index().unwrap(), "device_list_not_supplied (<expr>=? AND id=?)"),
        ] {
            let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN SELECT 1 {filtered}"));
            let plan: Vec<(i64, i64, i64, String)> =
                sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();
            for wanted in ["COVERING INDEX supplies_by_urgency", device_lookup] {
                assert!(plan.iter().any(|step| step.3.contains(wanted)), "{plan:?}");
            }
        }
        store.close().await;
    }
}
