//! SQL for the lists of supplies and of replaced cartridges: filters, search and order.
//!
//! A list of many devices walks the index of its order and stops after one page. A list of few devices finds those first,
//! and sorts their rows. A bounded count of the matching devices decides which it is. SQLite keeps the order of a
//! `CROSS JOIN`; PostgreSQL decides by its statistics.

use clap::ValueEnum;
use quire_proto::id::Millis;
use quire_proto::reading::{SupplyKind, SupplyState};
use serde::{Deserialize, Serialize};
use sqlx::any::AnyRow;
use sqlx::query::QueryAs;
use sqlx::{Any, AssertSqlSafe, FromRow};
use utoipa::ToSchema;

use super::forecast::DAY_MS;
use crate::store::database::{fold_case, strip_nul};
use crate::store::selection::like_pattern;
use crate::store::{ActionError, AdminStore, AdminStoreError, uint};

/// A supply is to be ordered if it is empty within this time.
const DUE_WITHIN_MS: u64 = 14 * DAY_MS;
/// A cartridge was replaced early if this percentage or more was left.
pub(crate) const EARLY_PERCENT: u8 = 20;
/// Up to so many devices, sorting their rows is quicker than walking an index.
const FEW_DEVICES: u64 = 2_000;
/// Counting stops here, so that a page costs the same for any fleet. A search stops at a tenth.
const MAX_COUNT: u64 = 10_000;

/// The condition under which the order `o` of the supply `p` is open.
pub(super) const OPEN_ORDER_SQL: &str =
    "o.site = p.site AND o.device = p.device AND o.slot = p.slot AND o.read_at_ms >= p.replaced_at_ms";

/// Which supplies are listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SupplyStage {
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

/// Which devices' supplies are listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ManagedChoice {
    /// Managed devices
    #[default]
    Yes,
    /// Devices that are not managed
    No,
    /// Both
    All,
}

/// The order of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SupplySort {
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

/// The filters, the order and the page of a list.
#[derive(Clone, Debug, Default)]
pub(crate) struct SupplyQuery {
    pub(crate) customer: Option<String>,
    pub(crate) site: Option<String>,
    /// A device's id. Its supplies are listed even if it has left the reports.
    pub(crate) device: Option<String>,
    /// Words that must all occur.
    pub(crate) text: String,
    pub(crate) kind: Option<String>,
    pub(crate) managed: ManagedChoice,
    /// Of supplies.
    pub(crate) view: SupplyStage,
    /// Supplies that are empty within this time, or cartridges that were replaced within it.
    pub(crate) within_ms: Option<u64>,
    /// Only cartridges that were replaced early.
    pub(crate) early: bool,
    pub(crate) sort: SupplySort,
    pub(crate) descending: bool,
    /// `None` lists all rows.
    pub(crate) limit: Option<u32>,
    pub(crate) offset: u32,
}

/// The length of a list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SupplyCount {
    pub(crate) count: u64,
    /// There are more than `count`.
    pub(crate) capped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListedTable {
    Supplies,
    Cartridges,
}

/// A list's tables and conditions: `l` is the device, `p` the supply and `c` the cartridge.
pub(super) struct SupplySelection<'q> {
    query: &'q SupplyQuery,
    table: ListedTable,
    from: String,
    conditions: Vec<String>,
    /// The values of `$1` and so on. Numbers are part of the statement.
    texts: Vec<String>,
}

/// A site's key, and its own and its customer's name in lower case.
type SiteNames = (i64, String, String);

fn key_list<'s>(sites: impl Iterator<Item = &'s SiteNames>) -> String {
    // No site has key 0. It keeps the list from being empty.
    sites.fold("0".to_owned(), |list, site| format!("{list}, {}", site.0))
}

/// Whether a search term names a state, a kind or a colour, and so is not looked for in the device.
fn is_supply_keyword(term: &str) -> bool {
    SupplyState::from_word(term).is_some()
        || SupplyKind::from_word(term).is_some()
        || ["waste", "black", "cyan", "magenta", "yellow"].contains(&term)
}

impl AdminStore {
    /// The sites in scope that a query names. Revoked sites get no supplies.
    async fn supplied_sites(&self, query: &SupplyQuery) -> Result<Vec<SiteNames>, ActionError> {
        let mut sites: Vec<SiteNames> = sqlx::query_as(self.scoped(
            "SELECT s.key, s.folded, c.folded FROM sites s JOIN customers c ON c.key = s.customer
             WHERE s.revoked_at_ms IS NULL ORDER BY s.key",
        ))
        .fetch_all(&self.read)
        .await?;
        if let Some(name) = &query.site {
            let folded = fold_case(name);
            sites.retain(|site| site.1 == folded);
            if sites.is_empty() && !self.knows_site(name).await? {
                return Err(ActionError::no_site(name));
            }
        }
        if let Some(name) = &query.customer {
            let folded = fold_case(&self.customer(name).await?.name);
            sites.retain(|site| site.2 == folded);
        }
        Ok(sites)
    }

    pub(super) async fn select_supplies<'q>(
        &self,
        query: &'q SupplyQuery,
        table: ListedTable,
        now: Millis,
    ) -> Result<SupplySelection<'q>, ActionError> {
        let sites = self.supplied_sites(query).await?;
        let from = "device_list l".to_owned();
        let mut selection = SupplySelection { query, table, from, conditions: Vec::new(), texts: Vec::new() };
        let of_supplies = selection.narrow_devices(&sites);
        let has_few = selection.count_up_to(self, FEW_DEVICES).await? < FEW_DEVICES;
        selection.conditions.extend(of_supplies);
        selection.narrow_supplies(now)?;
        let walks_index = !has_few && query.sort == SupplySort::Date;
        if walks_index {
            // The sum keeps SQLite from using the primary key instead.
            selection.conditions[0] = selection.conditions[0].replacen("l.site", "l.site + 0", 1);
        }
        let (tables, joins): (&[&str], _) = match (table, query.view) {
            (ListedTable::Cartridges, _) => (
                if walks_index {
                    &["cartridges c", "device_list l", "supplies p"]
                } else {
                    &["device_list l", "supplies p", "cartridges c"]
                },
                " AND c.site = p.site AND c.device = p.device AND c.slot = p.slot".to_owned(),
            ),
            (_, SupplyStage::Ordered) => {
                (&["supply_orders o", "supplies p", "device_list l"], format!(" AND {OPEN_ORDER_SQL}"))
            }
            _ if walks_index => (&["supplies p", "device_list l"], String::new()),
            _ => (&["device_list l", "supplies p"], String::new()),
        };
        selection.from = tables.join(" CROSS JOIN ");
        selection.conditions.push(format!("p.site = l.site AND p.device = l.id{joins}"));
        Ok(selection)
    }
}

impl SupplySelection<'_> {
    fn parameter(&mut self, text: String) -> String {
        self.texts.push(text);
        format!("${}", self.texts.len())
    }

    /// Adds the conditions on devices, beginning with that on their site. Returns those on supplies that use the same
    /// parameters.
    fn narrow_devices(&mut self, sites: &[SiteNames]) -> Vec<String> {
        self.conditions.push(format!("l.site IN ({})", key_list(sites.iter())));
        let device = self.query.device.as_deref().map(|id| self.parameter(strip_nul(id)));
        self.conditions
            .push(device.map_or_else(|| "l.expired_at_ms = 0".to_owned(), |id| format!("l.id = {id}")));
        match self.query.managed {
            ManagedChoice::Yes => self.conditions.push("l.managed = 1".to_owned()),
            ManagedChoice::No => self.conditions.push("l.managed = 0".to_owned()),
            ManagedChoice::All => {}
        }
        let mut of_supplies = Vec::new();
        for term in quire_web::search::terms(&self.query.text).iter().filter(|term| !is_supply_keyword(term))
        {
            let named = key_list(sites.iter().filter(|site| site.1.contains(term) || site.2.contains(term)));
            let like = format!("LIKE {} ESCAPE '\\'", self.parameter(like_pattern(term)));
            self.conditions.push(format!("(l.search {like} OR l.site + 0 IN ({named}))"));
            // A device's text has the names of all its supplies. A word from one of them does not find the others.
            of_supplies.push(format!(
                "(p.search {like} OR l.title {like} OR l.location {like} OR l.site + 0 IN ({named}) OR NOT EXISTS
                    (SELECT 1 FROM supplies q WHERE q.site = l.site AND q.device = l.id AND q.search {like}))"
            ));
        }
        of_supplies
    }

    fn narrow_supplies(&mut self, now: Millis) -> Result<(), ActionError> {
        let query = self.query;
        for term in quire_web::search::terms(&query.text).iter().filter(|term| is_supply_keyword(term)) {
            // The space keeps "low" from finding "yellow".
            let like = format!("LIKE {}", self.parameter(format!("% {term}%")));
            self.conditions.push(format!("(p.search {like} OR ' ' || l.location {like})"));
        }
        if let Some(word) = &query.kind {
            let kind = SupplyKind::from_word(word).ok_or_else(|| {
                let kinds: Vec<&str> = SupplyKind::ALL.iter().map(|kind| kind.word()).collect();
                ActionError::Invalid(format!("`kind` is one of {}", kinds.join(", ")))
            })?;
            self.conditions.push(format!("p.kind = '{}'", kind.word()));
        }
        let ahead = |ms: u64| now.0.saturating_add(ms).min(i64::MAX.cast_unsigned());
        let more = match self.table {
            ListedTable::Cartridges => vec![
                query.within_ms.map(|ms| format!("c.replaced_at_ms >= {}", now.0.saturating_sub(ms))),
                query.early.then(|| format!("c.percent_left >= {EARLY_PERCENT}")),
            ],
            ListedTable::Supplies => vec![
                query.within_ms.map(|ms| format!("p.urgency <= {} AND p.empty_at_ms IS NOT NULL", ahead(ms))),
                (query.view == SupplyStage::Due).then(|| format!("p.urgency <= {}", ahead(DUE_WITHIN_MS))),
                matches!(query.view, SupplyStage::Open | SupplyStage::Due)
                    .then(|| format!("NOT EXISTS (SELECT 1 FROM supply_orders o WHERE {OPEN_ORDER_SQL})")),
            ],
        };
        self.conditions.extend(more.into_iter().flatten());
        Ok(())
    }

    fn filtered(&self) -> String {
        format!("FROM {} WHERE {}", self.from, self.conditions.join(" AND "))
    }

    /// A statement that holds the current time is not worth caching.
    fn statement<R: for<'r> FromRow<'r, AnyRow>>(
        &self,
        sql: String,
    ) -> QueryAs<'static, Any, R, sqlx::any::AnyArguments> {
        let statement = sqlx::query_as(AssertSqlSafe(sql)).persistent(false);
        self.texts.iter().fold(statement, |statement, text| statement.bind(text.clone()))
    }

    async fn count_up_to(&self, store: &AdminStore, most: u64) -> Result<u64, AdminStoreError> {
        let sql = format!("SELECT count(*) FROM (SELECT 1 AS one {} LIMIT {most}) counted", self.filtered());
        let (count,): (i64,) = self.statement(sql).fetch_one(&store.read).await?;
        Ok(uint(count))
    }

    /// The length of the list, of which the requested page has `listed` rows.
    pub(super) async fn count(
        &self,
        store: &AdminStore,
        listed: usize,
    ) -> Result<SupplyCount, AdminStoreError> {
        let (listed, offset) = (listed as u64, u64::from(self.query.offset));
        if self.query.limit.is_none_or(|limit| listed < u64::from(limit)) && (listed > 0 || offset == 0) {
            return Ok(SupplyCount { count: offset + listed, capped: false });
        }
        let most = if self.texts.is_empty() { MAX_COUNT } else { MAX_COUNT / 10 };
        let count = self.count_up_to(store, most + 1).await?;
        Ok(SupplyCount { count: count.min(most), capped: count > most })
    }

    /// The rows of the requested page. Only these are joined with their devices, as `d`, and with the tables in `joins`.
    pub(super) fn rows<R: for<'r> FromRow<'r, AnyRow>>(
        &self,
        columns: &str,
        joins: &str,
    ) -> QueryAs<'static, Any, R, sqlx::any::AnyArguments> {
        let (query, of_supplies) = (self.query, self.table == ListedTable::Supplies);
        let (row, time) = if of_supplies { ("p", "p.urgency") } else { ("c", "c.replaced_at_ms") };
        let key = match query.sort {
            SupplySort::Customer => Some(
                "(SELECT u.folded || ' ' || s.folded FROM sites s JOIN customers u ON u.key = s.customer WHERE s.key = l.site)",
            ),
            SupplySort::Device => Some("l.title"),
            SupplySort::Location => Some("l.location"),
            SupplySort::Part => Some("p.part"),
            SupplySort::Level if of_supplies => {
                Some("CASE WHEN p.fills = 1 THEN 100 - p.percent ELSE p.percent END")
            }
            SupplySort::Level => Some("c.percent_left"),
            SupplySort::Pages if !of_supplies => Some("c.pages"),
            SupplySort::Pages | SupplySort::Date => None,
        };
        let direction = |is_descending| if is_descending { "DESC" } else { "ASC" };
        let first =
            key.map(|_| format!("sort_key {} NULLS LAST, ", direction(query.descending))).unwrap_or_default();
        let then = direction(of_supplies == (query.descending && key.is_none()));
        let order = format!("{first}sort_time {then}, of_site {then}, of_device {then}, of_slot {then}");
        let (limit, offset) = (query.limit.map_or(i64::MAX, i64::from), query.offset);
        self.statement(format!(
            "SELECT u.name AS customer, s.name AS site, p.device, d.vendor, d.model, d.serial,
                    coalesce(t.location, d.location) AS location, e.equipment_id, coalesce(e.managed, 1) AS managed,
                    p.slot, p.name, p.part, p.kind, p.color, {columns}
             FROM (SELECT {row}.site AS of_site, {row}.device AS of_device, {row}.slot AS of_slot, {time} AS sort_time,
                          {} AS sort_key {} ORDER BY {order} LIMIT {limit} OFFSET {offset}) k
             LEFT JOIN supplies p ON p.site = k.of_site AND p.device = k.of_device AND p.slot = k.of_slot
             LEFT JOIN devices d ON d.site = k.of_site AND d.id = k.of_device
             LEFT JOIN typed t ON t.site = k.of_site AND t.device = k.of_device
             LEFT JOIN equipment e ON e.site = k.of_site AND e.device = k.of_device
             LEFT JOIN sites s ON s.key = k.of_site LEFT JOIN customers u ON u.key = s.customer {joins}
             ORDER BY {order}",
            key.unwrap_or("0"),
            self.filtered()
        ))
    }
}
