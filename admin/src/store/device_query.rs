//! SQL for device lists: filters, search and sort order.
//!
//! Rows are chosen in the narrow table `device_list`, and only those of one page are read from `devices`. Live pages
//! are rendered again on every change. So one site's page must not scan the devices of all sites, and the next page
//! of a listing by id must not scan the earlier ones.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use quire_proto::id::Millis;
use quire_proto::reading::Status;
use quire_web::search;

use crate::database::{DatabaseKind, SqlConditions, fold_case};
use crate::list::{ListPage, ManagedFilter, limit_sql};
use crate::model::device::{address_sort_key, new_after, silent_before};
use crate::store::AdminStore;
use crate::store::sites::CURRENT_SITES_SQL;

/// Consecutive addresses.
pub type AddressSpan = RangeInclusive<IpAddr>;

/// What a list of devices is narrowed to and how it is ordered.
#[derive(Clone, Debug, Default)]
pub struct DeviceQuery {
    /// A site's name.
    pub site: Option<String>,

    /// A customer's key.
    pub customer: Option<i64>,
    /// One device, whether or not it is in the reports.
    pub id: Option<String>,
    /// Also those that left the reports.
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
    /// By what.
    pub order: DeviceOrder,
    /// The other way round.
    pub descending: bool,
    /// How many at most.
    pub limit: u32,
    /// How many to leave out first.
    pub offset: u32,
    /// Behind the device with this id and `DeviceLine::key`; makes sense by id alone, upwards.
    pub after: Option<(String, i64)>,
}

/// By what a list of devices is ordered.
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
    /// With the word that pages, the API and the command use.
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

    /// What is compared before the title; `None` where nothing is.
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

const SITE_KEYS_SQL: &str = "SELECT s.key FROM sites s JOIN customers c ON c.key = s.customer";

/// The columns of a device, with the values that an operator on site has overridden.
const DEVICES_SELECT: &str = "SELECT s.key, s.name AS site, c.name AS customer, d.id, d.zone, d.address,
    coalesce(n.name, CAST(d.node AS TEXT)) AS node, d.first_seen_ms, d.metered_at_ms, d.expired_at_ms, d.status,
    d.reading, d.meters, t.name AS typed_name, t.location AS typed_location, t.asset AS typed_asset,
    coalesce(e.managed, 1) AS managed, e.equipment_id, s.revoked_at_ms";

/// Where these columns are for the chosen rows `x`. SQLite keeps the order of a `CROSS JOIN`.
const DEVICES_JOIN: &str = "CROSS JOIN devices d CROSS JOIN sites s CROSS JOIN customers c
    LEFT JOIN nodes n ON n.site = d.site AND n.node = d.node
    LEFT JOIN typed t ON t.site = d.site AND t.device = d.id
    LEFT JOIN equipment e ON e.site = d.site AND e.device = d.id
    WHERE d.site = x.site AND d.id = x.id AND s.key = x.site AND c.key = s.customer";

/// The statements of a [`DeviceQuery`]. They are made of literals alone: what people type is bound.
pub(crate) struct DeviceSql<'q> {
    query: &'q DeviceQuery,
    kind: DatabaseKind,
    /// On the rows `x` of `device_list`.
    conditions: SqlConditions,
}

impl<'q> DeviceSql<'q> {
    pub(crate) fn new(query: &'q DeviceQuery, store: &AdminStore, now: Millis) -> Self {
        let mut sql = DeviceSql { query, kind: store.kind, conditions: SqlConditions::new(store.kind) };
        for term in search::device_terms(query.text.as_deref().unwrap_or_default()) {
            sql.search(&term, now);
        }
        let conditions = &mut sql.conditions;
        if conditions.is_empty() && !query.silent && !query.new {
            // Always true. If the first conditions are on indexed columns, SQLite scans that index and looks up every
            // row, which takes three times as long as a scan of the table.
            conditions.and("x.search <> ''");
        }
        conditions.and_if("x.id = ?", query.id.as_deref());
        if query.id.is_none() && !query.all {
            conditions.and("x.expired_at_ms = 0");
        } else {
            // Those of a replaced collector are on bills, and on no list.
            conditions.and(
                "(x.expired_at_ms = 0 OR NOT EXISTS (SELECT 1 FROM devices o WHERE o.site = x.site AND o.id = x.id AND o.replaced_at_ms > 0))",
            );
        }
        if let Some((id, site)) = &query.after {
            let (site, id) = (conditions.bind(*site), conditions.bind(id.as_str()));
            conditions.and(format!("(x.site, x.id) > ({site}, {id})"));
        }
        conditions.and_if("x.status = ?", query.status.map(Status::word));
        conditions.and_if("lower(x.make) = ?", query.make.as_deref().map(str::to_ascii_lowercase).as_deref());
        if let Some(spans) = &query.addresses {
            conditions.and(address_condition(spans));
        }
        query.managed.narrow(conditions, "x.managed");
        conditions.and_if(&store.kind.heard_before_sql("x", "?"), query.silent.then(|| silent_before(now)));
        conditions.and_if("x.first_seen_ms > ?", query.new.then(|| new_after(now)));
        sql.choose_sites(store.is_unrestricted());
        sql
    }

    fn choose_sites(&mut self, is_unrestricted: bool) {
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
            // With `=`, an index has the site's devices in order. A list that goes on has its place already.
            if query.after.is_none() {
                self.conditions.and(format!(
                    "x.site = (SELECT key FROM sites WHERE folded = {name} ORDER BY revoked_at_ms IS NOT NULL, key DESC LIMIT 1)"
                ));
            }
        }
        // `+ 0` keeps SQLite from going site by site where that narrows nothing.
        let narrows = query.customer.is_some() || query.id.is_some() || query.silent || !is_unrestricted;
        let by_site =
            self.kind == DatabaseKind::Postgres || (narrows && query.site.is_none() && query.after.is_none());
        self.conditions.and(format!("x.site{} IN ({sites})", if by_site { "" } else { " + 0" }));
    }

    /// Requires a term in the device's own text, in the names of its site and customer, or in its state.
    fn search(&mut self, term: &str, now: Millis) {
        let conditions = &mut self.conditions;
        let names = conditions.contains("' ' || s.folded || ' ' || c.folded", term);
        let sites = format!("{SITE_KEYS_SQL} WHERE {names}");
        // An index can answer each part of an `OR` only in these forms.
        let of_sites = match self.kind {
            DatabaseKind::Sqlite => format!("x.site IN ({sites})"),
            DatabaseKind::Postgres => format!("x.site = ANY (ARRAY({sites}))"),
        };

        let mut any = vec![conditions.contains_indexed("x", term), of_sites];
        let statuses = Status::ALL.iter().map(|status| status.word()).filter(|word| word.contains(term));
        any.extend(statuses.map(|word| format!("x.status = '{word}'")));
        match term {
            "silent" => any.push(format!("x.heard_ms < {}", conditions.bind(silent_before(now)))),
            "new" => any.push(format!("x.first_seen_ms > {}", conditions.bind(new_after(now)))),
            search::NOT_MANAGED => any.push("x.managed = 0".to_owned()),
            search::NOT_REPORTED => any.push("x.status IS NULL".to_owned()),
            _ => {}
        }
        any.extend(search::as_mac(term).map(|mac| conditions.contains_indexed("x", &mac)));
        conditions.and(format!("({})", any.join(" OR ")));
    }

    /// Asks for one page of the devices, or with `is_whole` for all.
    pub(crate) fn list(mut self, is_whole: bool) -> (String, SqlConditions) {
        let (query, conditions) = (self.query, self.conditions.sql());
        let page = ListPage { limit: if is_whole { u32::MAX } else { query.limit }, offset: query.offset };
        let page = limit_sql(page, &mut self.conditions);
        let way = if query.descending { "DESC" } else { "ASC" };
        let ties = format!("x.site {way}, x.id {way}");
        if query.order == DeviceOrder::Id {
            let chosen =
                format!("SELECT x.site, x.id FROM device_list x WHERE {conditions} ORDER BY {ties} {page}");
            return (
                format!("{DEVICES_SELECT} FROM ({chosen}) x {DEVICES_JOIN} ORDER BY {ties}"),
                self.conditions,
            );
        }
        // A filter may match few rows. To look for them along the index of titles takes much longer than a scan.
        let title = if query.is_narrowed() { "x.title || ''" } else { "x.title" };
        let (rank, first) = match query.order.column() {
            Some(column) => (column, format!("place {way} NULLS LAST, ")),
            None => ("0", String::new()),
        };
        let names = match query.order {
            DeviceOrder::Site | DeviceOrder::Customer => {
                "JOIN sites s ON s.key = x.site JOIN customers c ON c.key = s.customer"
            }
            _ => "",
        };
        let order = format!("ORDER BY {first}shown {way}, {ties}");
        let chosen = format!(
            "SELECT x.site, x.id, {rank} AS place, {title} AS shown FROM device_list x {names}
             WHERE {conditions} {order} {page}"
        );
        (format!("{DEVICES_SELECT} FROM ({chosen}) x {DEVICES_JOIN} {order}"), self.conditions)
    }

    /// Asks how many there are without the limit.
    pub(crate) fn count(self) -> (String, SqlConditions) {
        (format!("SELECT count(*) FROM device_list x WHERE {}", self.conditions.sql()), self.conditions)
    }
}

/// Requires an address in one of the spans. They may be more than a statement has parameters, and their keys are only
/// hexadecimal digits.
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
    /// Whether it leaves out devices of the chosen sites that are in the reports.
    pub(crate) fn is_narrowed(&self) -> bool {
        let chosen = [self.id.is_some(), self.text.is_some(), self.status.is_some(), self.make.is_some()];
        chosen.contains(&true)
            || self.addresses.is_some()
            || self.managed != ManagedFilter::All
            || self.silent
            || self.new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How SQLite carries out the statement for a page.
    async fn steps(store: &AdminStore, query: &DeviceQuery) -> String {
        let (sql, conditions) = DeviceSql::new(query, store, Millis(1)).list(false);
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {}", store.scoped(sql).0));
        let plan: Vec<(i64, i64, i64, String)> = conditions.query(sql).fetch_all(&store.read).await.unwrap();
        plan.into_iter().map(|step| step.3 + "\n").collect()
    }

    #[tokio::test]
    async fn each_list_uses_its_index_and_reads_only_its_own_page_of_wide_rows() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let all = DeviceQuery { order: DeviceOrder::Model, ..DeviceQuery::default() };
        let site = DeviceQuery { site: Some("acme".to_owned()), ..all.clone() };
        let (text, after) = (Some("hp m605".to_owned()), Some(("d".to_owned(), 1)));
        for (query, step) in [
            (all.clone(), "SCAN x USING INDEX device_list_by_title"),
            (DeviceQuery { text: text.clone(), ..all.clone() }, "CO-ROUTINE x\nSCAN x\n"),
            (DeviceQuery { order: DeviceOrder::Total, ..all.clone() }, "CO-ROUTINE x\nSCAN x\n"),
            (DeviceQuery { silent: true, ..all.clone() }, "device_list_by_heard"),
            (DeviceQuery { new: true, ..all.clone() }, "device_list_by_first_seen"),
            (DeviceQuery { customer: Some(1), ..all }, "(site=?)"),
            (site.clone(), "device_list_by_site_and_title (site=?)"),
            (DeviceQuery { descending: true, ..site.clone() }, "device_list_by_site_and_title (site=?)"),
            (DeviceQuery { text, ..site.clone() }, "SEARCH x USING PRIMARY KEY (site=?)"),
            (
                DeviceQuery { id: Some("d".to_owned()), ..site },
                "SEARCH x USING PRIMARY KEY (site=? AND id=?)",
            ),
            (DeviceQuery { after, ..DeviceQuery::default() }, "SEARCH x USING PRIMARY KEY ((site,id)>(?,?))"),
        ] {
            let steps = steps(&store, &query).await;
            assert!(steps.contains(step), "{query:?}: {steps}");
            assert!(
                steps.contains("SEARCH d USING INDEX sqlite_autoindex_devices_1 (site=? AND id=?)"),
                "{query:?}: {steps}"
            );
        }

        store.close().await;
    }
}
