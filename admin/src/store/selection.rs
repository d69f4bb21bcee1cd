//! SQL for device lists: filters, search and sort order.
//!
//! Live pages are rendered again on every change. So one site's page must not scan the devices of all sites,
//! and the next page of a listing must not scan the earlier ones. Neither database uses an index for a
//! condition of the form `$1 IS NULL OR …`, so each filter that is set is repeated as a plain condition.

use quire_proto::address::Mac;

use crate::store::device::search_text;

/// What a list of devices is narrowed to and how it is ordered.
#[derive(Clone, Debug, Default)]
pub struct DeviceQuery {
    /// A site's name.
    pub site: Option<String>,
    /// One device, whether or not it is in the reports.
    pub id: Option<String>,
    /// Also those that left the reports.
    pub all: bool,
    /// Somewhere in address, vendor, model, serial, MAC, name, location, asset, status or id, in any case.
    pub text: Option<String>,
    /// By what.
    pub order: DeviceOrder,
    /// The other way round.
    pub descending: bool,
    /// How many at most.
    pub limit: u32,
    /// How many to leave out first.
    pub offset: u32,
    /// Behind the device with this id and [`DeviceLine::key`](crate::listing::DeviceLine::key); makes sense by id alone, upwards.
    pub after: Option<(String, i64)>,
}

/// By what a list of devices is ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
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
}

impl DeviceOrder {
    /// With the word that addresses of pages use.
    pub const ALL: [(&'static str, DeviceOrder); 9] = [
        ("id", DeviceOrder::Id),
        ("model", DeviceOrder::Model),
        ("address", DeviceOrder::Address),
        ("serial", DeviceOrder::Serial),
        ("location", DeviceOrder::Location),
        ("status", DeviceOrder::Status),
        ("total", DeviceOrder::Total),
        ("supplies", DeviceOrder::Supplies),
        ("metered", DeviceOrder::Metered),
    ];

    fn column(self) -> &'static str {
        match self {
            DeviceOrder::Id => "d.site",
            // As `devices_by_model` has it.
            DeviceOrder::Model => "lower(substr(d.model, 1, 200))",
            DeviceOrder::Address => "d.octets",
            DeviceOrder::Serial => "d.serial",
            DeviceOrder::Location => "lower(coalesce(t.location, d.location))",
            DeviceOrder::Status => "d.status",
            DeviceOrder::Total => "d.total",
            DeviceOrder::Supplies => "d.lowest",
            DeviceOrder::Metered => "d.metered_at_ms",
        }
    }
}

/// Excludes revoked registrations `s` that were followed by one of the same name or cluster. The later one
/// reports the same things, which must not be listed twice. Two joins, because one with `OR` would compare
/// every pair of sites.
pub(crate) const CURRENT_SITES_SQL: &str = "s.key NOT IN (
    SELECT old.key FROM sites old JOIN sites later ON later.cluster_id = old.cluster_id
    WHERE old.revoked_at_ms IS NOT NULL AND later.enrolled_at_ms > old.enrolled_at_ms
    UNION ALL
    SELECT old.key FROM sites old JOIN sites later ON later.folded = old.folded
    WHERE old.revoked_at_ms IS NOT NULL AND later.enrolled_at_ms > old.enrolled_at_ms)";

/// The columns of a device, with the values that an operator on site has overridden.
pub(crate) const DEVICES_SELECT: &str =
    "SELECT s.key, s.name AS site, d.id, d.zone, d.address, coalesce(n.name, CAST(d.node AS TEXT)) AS node, d.first_seen_ms,
    d.metered_at_ms, d.expired_at_ms, d.status, d.reading, d.meters,
    t.name AS typed_name, t.location AS typed_location, t.asset AS typed_asset";

/// Where they are.
pub(crate) const DEVICES_FROM: &str = "FROM devices d JOIN sites s ON s.key = d.site
    LEFT JOIN nodes n ON n.site = d.site AND n.node = d.node
    LEFT JOIN typed t ON t.site = d.site AND t.device = d.id";

/// What a [`DeviceQuery`] asks for; `$1` site, `$2` id, `$3` a pattern in lower case, `$4` that of a hardware address.
const DEVICE_FILTER: &str = "($1 IS NULL OR s.folded = $1) AND ($2 IS NULL OR d.id = $2)
      AND ($3 IS NULL OR d.search LIKE $4
          OR d.search || ' ' || d.address || ' ' || coalesce(d.status, '') || ' ' || coalesce(t.search, '')
          LIKE $3 ESCAPE '\\')";

/// The condition that excludes expired devices, unless `all` is set.
pub(crate) fn expiry_filter(all: bool) -> &'static str {
    if all { "1 = 1" } else { "d.expired_at_ms = 0" }
}

impl DeviceQuery {
    /// Asks for the devices: `$5` how many, `$6` how many to leave out first, `$7` and `$8` behind which.
    pub(crate) fn list_sql(&self) -> String {
        let (direction, column) = (if self.descending { "DESC" } else { "ASC" }, self.order.column());
        let order = match self.order == DeviceOrder::Id {
            // As they stand in the table.
            true => format!("{column} {direction}, d.id {direction}"),
            false => format!("{column} {direction} NULLS LAST, s.key {direction}, d.id {direction}"),
        };
        let behind = if self.after.is_some() { " AND (d.site, d.id) > ($8, $7)" } else { "" };
        format!(
            "{DEVICES_SELECT} {} AND ($7 IS NULL OR (d.site, d.id) > ($8, $7)){behind} ORDER BY {order} LIMIT $5 OFFSET $6",
            self.filtered()
        )
    }

    /// True for all devices that are in the reports, of one site or of all: how many these are is known without counting.
    pub(crate) fn is_unfiltered(&self) -> bool {
        !self.all && self.id.is_none() && self.text.is_none()
    }

    /// Asks how many there are without the limit.
    pub(crate) fn count_sql(&self) -> String {
        format!("SELECT count(*) {}", self.filtered())
    }

    /// Made of literals alone: what people type is bound.
    fn filtered(&self) -> String {
        let reported = expiry_filter(self.all || self.id.is_some());
        // The one registration of the name whose devices are listed. With `=` an index has them in order. A search looks at all
        // of them, which is three times as fast in the table's order.
        let registration = "(SELECT max(key) FROM sites WHERE folded = $1 AND enrolled_at_ms IS NOT NULL)";
        let of_site = match (&self.site, &self.after, &self.text) {
            (Some(_), None, None) => format!(" AND d.site = {registration}"),
            (Some(_), None, Some(_)) => format!(" AND d.site IN {registration}"),
            // A list that goes on has its place in the table already.
            (None, ..) | (_, Some(_), _) => String::new(),
        };
        let of_id = if self.id.is_some() { " AND d.id = $2" } else { "" };
        format!("{DEVICES_FROM} WHERE {CURRENT_SITES_SQL} AND {reported} AND {DEVICE_FILTER}{of_site}{of_id}")
    }
}

/// A `LIKE` pattern that matches the search term anywhere in a text.
pub(crate) fn like_pattern(text: &str) -> String {
    let mut pattern = String::from("%");
    for character in search_text([Some(text)]).chars() {
        if matches!(character, '%' | '_' | '\\') {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern.push('%');
    pattern
}

/// The same for a term that is a MAC address in any notation. Rows store it with colons.
pub(crate) fn mac_pattern(text: &str) -> Option<String> {
    text.parse().ok().map(|mac: Mac| like_pattern(&mac.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::AdminStore;

    /// How SQLite carries out a statement.
    async fn steps(store: &AdminStore, statement: &str) -> Vec<String> {
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {statement}"));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();
        plan.into_iter().map(|step| step.3).collect()
    }

    #[tokio::test]
    async fn no_page_walks_through_the_devices_of_all_sites() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let site = DeviceQuery { site: Some("acme".to_owned()), ..DeviceQuery::default() };
        let model = DeviceQuery { order: DeviceOrder::Model, ..site.clone() };
        let one = DeviceQuery { id: Some("d".to_owned()), ..site.clone() };
        let next = DeviceQuery { after: Some(("d".to_owned(), 1)), ..DeviceQuery::default() };
        for statement in
            [model.list_sql(), model.count_sql(), one.list_sql(), site.list_sql(), next.list_sql()]
        {
            let steps = steps(&store, &statement).await;
            assert!(steps.iter().any(|step| step.starts_with("SEARCH d ")), "{statement}: {steps:?}");
        }
        store.close().await;
    }

    #[tokio::test]
    async fn the_page_of_a_site_sorts_none_of_its_devices() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        for descending in [false, true] {
            let (site, order) = (Some("acme".to_owned()), DeviceOrder::Model);
            let page = DeviceQuery { site, order, descending, ..DeviceQuery::default() };
            let listed = steps(&store, &page.list_sql()).await;
            assert!(listed.iter().any(|step| step.contains("devices_by_model (site=?)")), "{listed:?}");
            assert!(!listed.iter().any(|step| step.contains("ORDER BY")), "{listed:?}");
            // It looks at all of them, and sorts what matches.
            let search = DeviceQuery { text: Some("c650".to_owned()), ..page };
            let found = steps(&store, &search.list_sql()).await;
            assert!(found.iter().any(|step| step == "SEARCH d USING PRIMARY KEY (site=?)"), "{found:?}");
        }
        store.close().await;
    }
}
