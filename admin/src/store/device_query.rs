//! SQL for device lists: filters, search and sort order.
//!
//! Rows are chosen in the narrow table `device_list`, and only those of one page are read from `devices`. Live pages
//! are rendered again on every change. So one site's page must not scan the devices of all sites, and the next page
//! of a listing by id must not scan the earlier ones.

pub(crate) mod whereabouts;

use std::net::IpAddr;
use std::ops::RangeInclusive;

use quire_proto::id::Millis;
use quire_proto::reading::Status;
use quire_web::search;

use crate::database::{DatabaseKind, SqlConditions, fold_case};
use crate::list::{ListPage, ManagedFilter, limit_sql};
use crate::model::device::{address_sort_key, new_after, silent_before};
use crate::model::{CustomerKey, SiteKey};
use crate::store::AdminStore;
use crate::store::device_query::whereabouts::{ADDRESS_TAKEN_SQL, NOW_AT_SQL, holder_elsewhere_sql};
use crate::store::sites::CURRENT_SITES_SQL;

/// Consecutive addresses.
pub type AddressSpan = RangeInclusive<IpAddr>;

/// The filters, order and page of a list of devices.
#[derive(Clone, Debug, Default)]
pub struct DeviceQuery {
    /// A site's name.
    pub site: Option<String>,
    /// A customer's key.
    pub customer: Option<CustomerKey>,
    /// One device, even if it has expired.
    pub id: Option<String>,
    /// Includes expired devices.
    pub all: bool,
    /// Words that must all occur in what the pages show of a device, in any order and case.
    pub text: Option<String>,
    /// Only those with this status.
    pub status: Option<Status>,
    /// A vendor's name, in any case.
    pub make: Option<String>,
    /// Only those at these addresses.
    pub addresses: Option<Vec<AddressSpan>>,
    /// Only the managed ones, or only the others.
    pub managed: ManagedFilter,
    /// Only those that are offline or were not read for three days.
    pub silent: bool,
    /// Only those that were first seen in the last seven days.
    pub new: bool,
    pub order: DeviceOrder,
    pub descending: bool,
    pub limit: u32,
    pub offset: u32,
    /// Continues after the device with this id and site key (`DeviceLine::key`). Only for ascending order by id.
    pub after: Option<(String, SiteKey)>,
}

/// The sort column of a list of devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeviceOrder {
    #[default]
    Id,
    Model,
    Address,
    Serial,
    Location,
    Status,
    Total,
    Supplies,
    Metered,
    Site,
    Customer,
    Equipment,
    FirstSeen,
}

impl DeviceOrder {
    /// Each order with its name in pages, the API and the command line.
    pub const ALL: [(&'static str, DeviceOrder); 13] = [
        ("id", DeviceOrder::Id),
        ("model", DeviceOrder::Model),
        ("address", DeviceOrder::Address),
        ("serial", DeviceOrder::Serial),
        ("location", DeviceOrder::Location),
        ("status", DeviceOrder::Status),
        ("total", DeviceOrder::Total),
        ("supplies", DeviceOrder::Supplies),
        ("metered", DeviceOrder::Metered),
        ("site", DeviceOrder::Site),
        ("customer", DeviceOrder::Customer),
        ("equipment_id", DeviceOrder::Equipment),
        ("first_seen", DeviceOrder::FirstSeen),
    ];

    /// The expression to sort by before the title, if any.
    fn column(self) -> Option<&'static str> {
        Some(match self {
            DeviceOrder::Id | DeviceOrder::Model => return None,
            DeviceOrder::Address => "x.octets",
            DeviceOrder::Serial => "x.serial",
            DeviceOrder::Location => "x.location",
            DeviceOrder::Status => "coalesce(x.status, 'not reported')",
            DeviceOrder::Total => "x.total",
            DeviceOrder::Supplies => "x.lowest",
            DeviceOrder::Metered => "x.metered_at_ms",
            DeviceOrder::Site => "s.folded",
            DeviceOrder::Customer => "c.folded || ' ' || s.folded",
            DeviceOrder::Equipment => "x.equipment_id",
            DeviceOrder::FirstSeen => "x.first_seen_ms",
        })
    }
}

/// The condition that the `device_list` row `x` is neither replaced nor at another site now. Only such a printer can be silent.
pub(super) const STILL_HERE_SQL: &str = concat!(
    "(SELECT o.successor FROM devices o WHERE o.site = x.site AND o.id = x.id) IS NULL AND (SELECT h.site ",
    holder_elsewhere_sql!("x.site", "x.id"),
    " LIMIT 1) IS NULL"
);

/// The number of `replaced` devices of each `site` that its `device_count` includes.
pub(super) const REPLACED_COUNTS_SQL: &str = "SELECT site, count(*) AS replaced FROM devices WHERE successor IS NOT NULL AND expired_at_ms = 0 GROUP BY site";

const SITE_KEYS_SQL: &str = "SELECT s.key FROM sites s JOIN customers c ON c.key = s.customer";

/// The columns of a device, including the values that an operator at the site has overridden.
const DEVICES_SELECT: &str = "SELECT s.key, s.name AS site, c.name AS customer, d.id, d.zone, d.address,
    coalesce(n.name, CAST(d.node AS TEXT)) AS node, d.first_seen_ms, d.metered_at_ms, d.expired_at_ms, d.status,
    d.successor, d.succeeded_at_ms, d.reading, d.meters, t.name AS typed_name, t.location AS typed_location, t.asset AS typed_asset,
    coalesce(e.managed, 1) AS managed, e.equipment_id, s.revoked_at_ms";

/// The joins from the chosen rows `x` to those columns. SQLite keeps the order of a `CROSS JOIN`.
const DEVICES_JOIN: &str = "CROSS JOIN devices d CROSS JOIN sites s CROSS JOIN customers c
    LEFT JOIN nodes n ON n.site = d.site AND n.node = d.node
    LEFT JOIN typed t ON t.site = d.site AND t.device = d.id
    LEFT JOIN equipment e ON e.site = d.site AND e.device = d.id
    WHERE d.site = x.site AND d.id = x.id AND s.key = x.site AND c.key = s.customer";

/// Builds the statements of a [`DeviceQuery`]. Their text comes from string literals; user input is bound as
/// parameters.
pub(crate) struct DeviceSql<'q> {
    query: &'q DeviceQuery,
    kind: DatabaseKind,
    /// The conditions on `device_list`, aliased `x`.
    conditions: SqlConditions,
}

impl<'q> DeviceSql<'q> {
    pub(crate) fn new(query: &'q DeviceQuery, store: &AdminStore, now: Millis) -> Self {
        let mut sql = DeviceSql { query, kind: store.kind, conditions: SqlConditions::new(store.kind) };
        for term in search::device_terms(query.text.as_deref().unwrap_or_default()) {
            sql.add_search_term(&term, now);
        }
        sql.add_filters(now);
        sql.add_site_filter(store.is_unrestricted());
        sql
    }

    fn add_filters(&mut self, now: Millis) {
        let query = self.query;
        let conditions = &mut self.conditions;
        if conditions.is_empty() && !query.silent && !query.new {
            // Always true. If the first conditions are on indexed columns, SQLite scans that index and looks up every
            // row, which takes three times as long as a scan of the table.
            conditions.and("x.search <> ''");
        }

        conditions.and_if("x.id = ?", query.id.as_deref());
        if query.id.is_none() && !query.all {
            conditions.and("x.expired_at_ms = 0");
        } else {
            // The devices of a replaced collector appear on bills, but in no list.
            conditions.and(
                "(x.expired_at_ms = 0 OR NOT EXISTS (SELECT 1 FROM devices o WHERE o.site = x.site AND o.id = x.id AND o.replaced_at_ms > 0))",
            );
        }

        if let Some((id, site)) = &query.after {
            let site = conditions.bind(*site);
            let id = conditions.bind(id.as_str());
            conditions.and(format!("(x.site, x.id) > ({site}, {id})"));
        }

        conditions.and_if("x.status = ?", query.status.map(Status::word));
        conditions.and_if("lower(x.make) = ?", query.make.as_deref().map(str::to_ascii_lowercase).as_deref());
        if let Some(spans) = &query.addresses {
            conditions.and(address_condition(spans));
        }
        query.managed.narrow(conditions, "x.managed");
        let is_silent = format!("{} AND {STILL_HERE_SQL}", self.kind.heard_before_sql("x", "?"));
        conditions.and_if(&is_silent, query.silent.then(|| silent_before(now)));
        conditions.and_if("x.first_seen_ms > ?", query.new.then(|| new_after(now)));
    }

    fn add_site_filter(&mut self, is_unrestricted: bool) {
        let query = self.query;
        let mut sites = format!("{SITE_KEYS_SQL} WHERE {CURRENT_SITES_SQL}");
        if query.silent {
            sites += " AND s.revoked_at_ms IS NULL";
        }
        if let Some(customer) = query.customer {
            sites += &format!(" AND c.key = {}", self.conditions.bind(customer));
        }

        if let Some(site) = &query.site {
            let name = self.conditions.bind(&*fold_case(site));
            sites += &format!(" AND s.folded = {name}");
            // With `=`, an index yields the site's devices in order. A continued list already has its starting point.
            if query.after.is_none() {
                self.conditions.and(format!(
                    "x.site = (SELECT key FROM sites WHERE folded = {name} ORDER BY revoked_at_ms IS NOT NULL, key DESC LIMIT 1)"
                ));
            }
        }

        // `+ 0` keeps SQLite from searching site by site where that would exclude nothing.
        let narrows = query.customer.is_some() || query.id.is_some() || query.silent || !is_unrestricted;
        let by_site =
            self.kind == DatabaseKind::Postgres || (narrows && query.site.is_none() && query.after.is_none());
        self.conditions.and(format!("x.site{} IN ({sites})", if by_site { "" } else { " + 0" }));
    }

    /// Requires a term in the device's own text, in the names of its site and customer, or in its state.
    fn add_search_term(&mut self, term: &str, now: Millis) {
        let conditions = &mut self.conditions;
        let names = conditions.contains("' ' || s.folded || ' ' || c.folded", term);
        let sites = format!("{SITE_KEYS_SQL} WHERE {names}");
        // An index can answer each part of an `OR` only in these forms.
        let of_sites = match self.kind {
            DatabaseKind::Sqlite => format!("x.site IN ({sites})"),
            DatabaseKind::Postgres => format!("x.site = ANY (ARRAY({sites}))"),
        };

        let mut alternatives = vec![conditions.contains_indexed("x", term), of_sites];
        let statuses = Status::ALL.iter().map(|status| status.word()).filter(|word| word.contains(term));
        alternatives.extend(statuses.map(|word| format!("x.status = '{word}'")));
        match term {
            "silent" => alternatives
                .push(format!("(x.heard_ms < {} AND {STILL_HERE_SQL})", conditions.bind(silent_before(now)))),
            "new" => alternatives.push(format!("x.first_seen_ms > {}", conditions.bind(new_after(now)))),
            search::NOT_MANAGED => alternatives.push("x.managed = 0".to_owned()),
            search::NOT_REPORTED => alternatives.push("x.status IS NULL".to_owned()),
            _ => {}
        }
        alternatives.extend(search::as_mac(term).map(|mac| conditions.contains_indexed("x", &mac)));

        conditions.and(format!("({})", alternatives.join(" OR ")));
    }

    /// The statement for one page of the devices, or with `is_whole` for all of them.
    pub(crate) fn list(mut self, is_whole: bool) -> (String, SqlConditions) {
        let query = self.query;
        let conditions = self.conditions.sql();
        let page = ListPage { limit: if is_whole { u32::MAX } else { query.limit }, offset: query.offset };
        let page = limit_sql(page, &mut self.conditions);

        let direction = if query.descending { "DESC" } else { "ASC" };
        let by_id = format!("x.site {direction}, x.id {direction}");
        if query.order == DeviceOrder::Id {
            let chosen =
                format!("SELECT x.site, x.id FROM device_list x WHERE {conditions} ORDER BY {by_id} {page}");
            let sql = format!(
                "{DEVICES_SELECT}, {NOW_AT_SQL} AS now_at, {ADDRESS_TAKEN_SQL} AS address_taken FROM ({chosen}) x {DEVICES_JOIN} ORDER BY {by_id}"
            );
            return (sql, self.conditions);
        }

        // A filter may match few rows, and looking for them along the index of titles takes much longer than a scan.
        // Appending '' rules that index out.
        let title = if query.is_narrowed() { "x.title || ''" } else { "x.title" };
        let (sort_column, by_column) = match query.order.column() {
            Some(column) => (column, format!("place {direction} NULLS LAST, ")),
            None => ("0", String::new()),
        };
        let name_joins = match query.order {
            DeviceOrder::Site | DeviceOrder::Customer => {
                "JOIN sites s ON s.key = x.site JOIN customers c ON c.key = s.customer"
            }
            _ => "",
        };

        let order = format!("ORDER BY {by_column}shown {direction}, {by_id}");
        let chosen = format!(
            "SELECT x.site, x.id, {sort_column} AS place, {title} AS shown FROM device_list x {name_joins}
             WHERE {conditions} {order} {page}"
        );
        (
            format!(
                "{DEVICES_SELECT}, {NOW_AT_SQL} AS now_at, {ADDRESS_TAKEN_SQL} AS address_taken FROM ({chosen}) x {DEVICES_JOIN} {order}"
            ),
            self.conditions,
        )
    }

    /// The statement that counts the devices, ignoring the limit.
    pub(crate) fn count(self) -> (String, SqlConditions) {
        (format!("SELECT count(*) FROM device_list x WHERE {}", self.conditions.sql()), self.conditions)
    }
}

/// Requires an address in one of the spans. They are written into the SQL, because there may be more than a statement
/// can have parameters. That is safe: their keys consist of hexadecimal digits.
fn address_condition(spans: &[AddressSpan]) -> String {
    let row = |span: &AddressSpan| {
        format!("('{}', '{}')", address_sort_key(*span.start()), address_sort_key(*span.end()))
    };
    let rows = Vec::from_iter(spans.iter().map(row)).join(", ");

    match spans {
        [] => "1 = 0".to_owned(),
        _ => format!(
            "EXISTS (SELECT 1 FROM (VALUES {rows}) spans WHERE x.octets BETWEEN spans.column1 AND spans.column2)"
        ),
    }
}

impl DeviceQuery {
    /// Whether it excludes any listed devices of the chosen sites.
    pub fn is_narrowed(&self) -> bool {
        self.id.is_some()
            || self.text.is_some()
            || self.status.is_some()
            || self.make.is_some()
            || self.addresses.is_some()
            || self.managed != ManagedFilter::All
            || self.silent
            || self.new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SQLite's query plan for a page.
    async fn query_plan(store: &AdminStore, query: &DeviceQuery) -> String {
        let (sql, conditions) = DeviceSql::new(query, store, Millis(1)).list(false);
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {}", store.scoped(sql).0));
        let plan: Vec<(i64, i64, i64, String)> = conditions.query(sql).fetch_all(&store.read).await.unwrap();
        plan.into_iter().map(|step| step.3 + "\n").collect()
    }

    #[tokio::test]
    async fn device_list_queries_use_their_index_and_load_full_rows_only_for_one_page() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let all = DeviceQuery { order: DeviceOrder::Model, ..DeviceQuery::default() };
        let site = DeviceQuery { site: Some("acme".to_owned()), ..all.clone() };
        let text = Some("hp m605".to_owned());
        let after = Some(("d".to_owned(), SiteKey(1)));

        for (query, expected_step) in [
            (all.clone(), "SCAN x USING INDEX device_list_by_title"),
            (DeviceQuery { text: text.clone(), ..all.clone() }, "CO-ROUTINE x\nSCAN x\n"),
            (DeviceQuery { order: DeviceOrder::Total, ..all.clone() }, "CO-ROUTINE x\nSCAN x\n"),
            (DeviceQuery { silent: true, ..all.clone() }, "device_list_by_heard"),
            (DeviceQuery { new: true, ..all.clone() }, "device_list_by_first_seen"),
            (DeviceQuery { customer: Some(CustomerKey(1)), ..all }, "(site=?)"),
            (site.clone(), "device_list_by_site_and_title (site=?)"),
            (DeviceQuery { descending: true, ..site.clone() }, "device_list_by_site_and_title (site=?)"),
            (DeviceQuery { text, ..site.clone() }, "SEARCH x USING PRIMARY KEY (site=?)"),
            (
                DeviceQuery { id: Some("d".to_owned()), ..site },
                "SEARCH x USING PRIMARY KEY (site=? AND id=?)",
            ),
            (DeviceQuery { after, ..DeviceQuery::default() }, "SEARCH x USING PRIMARY KEY ((site,id)>(?,?))"),
        ] {
            let plan = query_plan(&store, &query).await;
            assert!(plan.contains(expected_step), "{query:?}: {plan}");
            assert!(
                plan.contains("SEARCH d USING INDEX sqlite_autoindex_devices_1 (site=? AND id=?)"),
                "{query:?}: {plan}"
            );
        }

        store.close().await;
    }
}
