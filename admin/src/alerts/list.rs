//! The list of alerts with their customers and devices: filters, search, order and counts.
//!
//! Triggers count each site's open alerts in `alert_counts`. Those counts include what is hidden from a caller of only some
//! customers, so such a caller counts the alerts themselves.

use quire_proto::id::Millis;
use quire_proto::message::severity::AlertSeverity;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::alerts::dispatch::{STOPPED_SQL, is_ordered_sql};
use crate::alerts::work::{AlertNote, parse_notes};
use crate::clock;
use crate::database::{AdminStoreError, SqlConditions, int, uint};
use crate::list::{ListPage, ManagedFilter, SUMMARY_ROWS, limit_sql};
use crate::model::format_time;
use crate::model::supply_level::{PresentLevel, level_text};
use crate::store::device_query::whereabouts::{ADDRESS_TAKEN_SQL, NOW_AT_SQL};
use crate::store::{AdminStore, ListScope};

/// SQL for the time at which the supply of the open alert `a` was ordered. It is null once that order is closed.
macro_rules! ordered_sql {
    () => {
        "(SELECT o.ordered_at_ms FROM supply_orders o JOIN supplies p ON p.site = o.site AND p.device = o.device
              AND p.slot = o.slot AND o.read_at_ms >= p.replaced_at_ms
          WHERE o.site = a.site AND o.device = a.device AND a.open = 1 AND a.subject LIKE '%/supply/' || o.slot)"
    };
}
pub(crate) use ordered_sql;

/// One alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct AlertLine {
    /// The site's name.
    pub site: String,
    /// Its id, which is never reused.
    pub id: String,
    /// The device's id, where it is about one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub device: String,
    /// The name of its rule.
    pub name: String,
    pub severity: AlertSeverity,
    /// `open` or `cleared`.
    pub state: &'static str,
    /// What exactly it is about, as the site names it.
    pub subject: String,
    /// Of an alert about several printers: how many, and in which network.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub title: String,
    /// Its subject and the values that opened it, in words.
    pub what: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub raised_at: String,
    /// How many times it has opened.
    pub raises: u64,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub cleared_at: Option<String>,
    /// What cleared it, in words.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The name of the site's customer.
    pub customer: String,
    /// The device's make.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vendor: Option<String>,
    /// The device's model.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// The device's serial number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// The device's location.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// The device's id in the dealer's accounting system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub equipment_id: Option<String>,
    /// Of an open `printer silent`: the site that the machine has moved to, or the printer that has taken its address, in words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub whereabouts: Option<String>,
    /// False for an alert about a device that is not managed.
    pub managed: bool,
    /// Of an open alert: `todo`, `ordered`, `acknowledged` or `snoozed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work: Option<&'static str>,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub acknowledged_at: Option<String>,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub snoozed_until: Option<String>,
    /// The user or token that acknowledged or snoozed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handled_by: Option<String>,
    /// When its supply was marked as ordered, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub ordered_at: Option<String>,
    /// The text of the latest note.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// All notes, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<AlertNote>,
    /// The supply of an open alert as it is now. `what` has its level when the alert opened.
    #[serde(skip)]
    pub level: Option<PresentLevel>,
}

/// The open alerts that are not ordered, acknowledged or snoozed, without those of unmanaged devices.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AlertsToDo {
    /// How many there are.
    pub count: u64,
    /// Five of them: the most urgent, and of those the newest.
    pub first: Vec<AlertLine>,
    /// Five of those that say that a machine cannot print.
    pub stopped: Vec<AlertLine>,
}

/// A part of the list. `open` is `todo`, `ordered`, `acknowledged` and `snoozed` together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum AlertView {
    Todo,
    Ordered,
    Acknowledged,
    Snoozed,
    Open,
    Cleared,
    All,
}

/// The condition that the alert `a` is open, and neither acknowledged nor snoozed.
fn unhandled_sql(now: &str) -> String {
    format!("a.open = 1 AND a.acknowledged_at_ms = 0 AND a.snoozed_until_ms <= {now}")
}

impl AlertView {
    /// The SQL condition of this view. `now` is the placeholder of the current time.
    fn sql(self, now: &str) -> String {
        let unhandled = unhandled_sql(now);
        let condition = match self {
            AlertView::Todo => return format!("{unhandled} AND {} IS FALSE", is_ordered_sql()),
            AlertView::Ordered => return format!("{unhandled} AND {}", is_ordered_sql()),
            AlertView::Acknowledged => "a.open = 1 AND a.acknowledged_at_ms > 0",
            AlertView::Snoozed => "a.open = 1 AND a.snoozed_until_ms > ?",
            AlertView::Open => "a.open = 1",
            AlertView::Cleared => "a.open = 0",
            AlertView::All => "1 = 1",
        };
        condition.replace('?', now)
    }
}

/// The column to sort by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum AlertOrder {
    Rule,
    Customer,
    Model,
    Serial,
    Location,
    Raised,
}

/// Which alerts to list, and in which order. An empty text selects all.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, clap::Args)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct AlertFilter {
    /// Only the device with this id
    #[arg(long, value_name = "ID")]
    pub device: Option<String>,
    /// Only the rule of this name
    #[arg(long, value_name = "NAME")]
    pub rule: Option<String>,
    /// Only this severity and more urgent ones: critical, warning or info
    #[arg(long)]
    #[param(inline)]
    pub severity: Option<AlertSeverity>,
    /// Only open alerts that say that a machine cannot print
    #[arg(long)]
    #[param(required = false)]
    pub stopped: bool,
    /// Words to find in the alert, its notes, its site, its customer and its device
    #[arg(long = "search", value_name = "WORDS")]
    pub q: Option<String>,
    /// Only this part of the list; `open` is the first four together
    #[arg(long, value_enum)]
    #[param(inline)]
    pub state: Option<AlertView>,

    /// The column to sort by; without it open alerts come first, by severity, stopped machines first, then the newest
    #[arg(long, value_enum)]
    #[param(inline)]
    pub sort: Option<AlertOrder>,
    /// Sort in descending order
    #[arg(long)]
    #[param(required = false)]
    pub desc: bool,
}

fn non_empty(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

/// The notes of alert `a`. A customer's viewer neither sees nor searches them.
fn notes_sql(scope: &ListScope) -> &'static str {
    if scope.caller.customer_view.is_some() { "CAST('' AS TEXT)" } else { "a.notes" }
}

const JOINS: &str = "JOIN sites s ON s.key = a.site JOIN customers c ON c.key = s.customer
    LEFT JOIN device_list l ON l.site = a.site AND l.id = a.device";

/// Whether the device of the alert `a` is not managed. Test it with `IS`: otherwise PostgreSQL plans it as a join,
/// expects almost no rows, and sorts all alerts.
const UNMANAGED_SQL: &str =
    "EXISTS (SELECT 1 FROM equipment u WHERE u.site = a.site AND u.device = a.device AND u.managed = 0)";

impl AlertFilter {
    /// Returns the filter's conditions, except `state`, and the placeholder to which `now_ms` is bound.
    fn conditions(&self, scope: &ListScope, now_ms: i64) -> (SqlConditions, String) {
        let mut conditions = scope.site_conditions("a.site");
        match scope.managed.unwrap_or_default() {
            ManagedFilter::All => {}
            ManagedFilter::Yes => conditions.and(format!("{UNMANAGED_SQL} IS FALSE")),
            ManagedFilter::No => conditions.and(UNMANAGED_SQL),
        }
        conditions.and_if("a.device = ?", non_empty(&self.device));
        conditions.and_if("lower(a.name) = lower(?)", non_empty(&self.rule));
        if self.stopped {
            conditions.and(format!("{STOPPED_SQL} = 1"));
        }
        if let Some(least) = self.severity {
            conditions.and(format!("a.severity >= {}", least.number()));
        }

        for term in quire_web::search::terms(non_empty(&self.q).unwrap_or_default()) {
            let notes = notes_sql(scope);
            let names = "s.folded || ' ' || c.folded";
            let text = format!(
                "{names} || ' ' || lower(a.name || ' ' || a.title || ' ' || a.what || ' ' || {notes})"
            );
            conditions.and_contains(&format!("{text} || coalesce(l.search, '')"), &term);
        }

        let now = conditions.bind(now_ms);
        (conditions, now)
    }

    fn order(&self) -> String {
        let keys: &[&str] = match self.sort {
            None => &[],
            Some(AlertOrder::Rule) => &["lower(a.name)"],
            Some(AlertOrder::Customer) => &["c.folded", "s.folded"],
            Some(AlertOrder::Model) => &["coalesce(l.title, '')"],
            Some(AlertOrder::Serial) => &["coalesce(l.serial, '')"],
            Some(AlertOrder::Location) => &["coalesce(l.location, '')"],
            Some(AlertOrder::Raised) => &["a.raised_at_ms"],
        };

        let direction = if self.desc { " DESC, " } else { ", " };
        let keys: String = keys.iter().flat_map(|key| [*key, direction]).collect();
        format!(
            "{keys}a.open DESC, (a.open * a.severity) DESC, {STOPPED_SQL} DESC, a.raised_at_ms DESC, a.site, a.id"
        )
    }

    /// The query of one page. Only the page's rows are joined with `devices`, whose rows are large.
    fn page_sql(&self, scope: &ListScope, page: ListPage, now_ms: i64) -> (String, SqlConditions) {
        let (mut conditions, now) = self.conditions(scope, now_ms);
        let order = self.order();
        let state = self.state.unwrap_or(AlertView::All).sql(&now);
        let condition = conditions.sql();
        let page = limit_sql(page, &mut conditions);
        let ordered = ordered_sql!();
        let is_ordered = is_ordered_sql();
        let notes = notes_sql(scope);

        let sql = format!(
            "SELECT s.name AS site, c.name AS customer, a.id, a.name, a.device, a.subject, a.title, a.what, a.why, a.open,
                    a.severity, a.raises, a.raised_at_ms, a.cleared_at_ms, a.acknowledged_at_ms, a.snoozed_until_ms, a.handled_by,
                    {notes} AS notes, d.vendor, d.model, d.serial, nullif(coalesce(t.location, d.location), '') AS location,
                    e.equipment_id, coalesce(e.managed, 1) AS managed, {ordered} AS ordered_at_ms,
                    CAST(CASE WHEN {is_ordered} THEN 1 ELSE 0 END AS BIGINT) AS is_ordered,
                    CASE WHEN a.open = 1 AND a.name LIKE 'printer silent%' THEN coalesce({NOW_AT_SQL}, {ADDRESS_TAKEN_SQL}) END AS whereabouts,
                    v.name AS supply, v.kind, v.color, v.percent, v.fills, v.state AS supply_state
             FROM (SELECT a.* FROM alerts a {JOINS} WHERE {state} AND {condition}
                   ORDER BY {order} {page}) a {JOINS}
             LEFT JOIN devices d ON d.site = a.site AND d.id = a.device
             LEFT JOIN typed t ON t.site = a.site AND t.device = a.device
             LEFT JOIN equipment e ON e.site = a.site AND e.device = a.device
             LEFT JOIN supplies v ON v.site = a.site AND v.device = a.device AND a.open = 1
                 AND a.subject LIKE '%/supply/' || v.slot
             ORDER BY {order}");
        (sql, conditions)
    }
}

#[derive(sqlx::FromRow)]
struct AlertDbRow {
    site: String,
    customer: String,
    id: String,
    name: String,
    device: String,
    subject: String,
    title: String,
    what: String,
    why: String,
    open: i64,
    severity: i64,
    raises: i64,
    raised_at_ms: i64,
    cleared_at_ms: i64,
    acknowledged_at_ms: i64,
    snoozed_until_ms: i64,
    handled_by: String,
    notes: String,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    location: Option<String>,
    equipment_id: Option<String>,
    whereabouts: Option<String>,
    managed: i64,
    ordered_at_ms: Option<i64>,
    is_ordered: i64,
    supply: Option<String>,
    kind: Option<String>,
    color: Option<String>,
    percent: Option<i64>,
    fills: Option<i64>,
    supply_state: Option<String>,
}

impl AlertDbRow {
    fn level(&self) -> Option<PresentLevel> {
        let percent = self.percent.map(uint);
        let text = level_text(self.kind.as_ref()?, self.supply_state.as_ref()?, percent, self.fills? != 0);
        Some(PresentLevel { name: self.supply.clone()?, color: self.color.clone(), percent, text })
    }
}

fn alert_line(store: &AdminStore, row: AlertDbRow, now_ms: i64) -> AlertLine {
    let open = row.open == 1;
    let is_acknowledged = row.acknowledged_at_ms > 0;
    let is_snoozed = open && row.snoozed_until_ms > now_ms;
    let work = if is_snoozed {
        "snoozed"
    } else if is_acknowledged {
        "acknowledged"
    } else if row.is_ordered == 1 {
        "ordered"
    } else {
        "todo"
    };

    let notes: Vec<AlertNote> = parse_notes(&row.notes)
        .into_iter()
        .map(|note| AlertNote { by: store.shown_author(note.by), ..note })
        .collect();

    AlertLine {
        level: row.level(),
        site: row.site,
        id: row.id,
        device: row.device,
        name: row.name,
        severity: AlertSeverity::from_number(row.severity).unwrap_or(AlertSeverity::Warning),
        state: if open { "open" } else { "cleared" },
        subject: row.subject,
        title: row.title,
        what: row.what,
        raised_at: format_time(row.raised_at_ms),
        raises: uint(row.raises),
        cleared_at: (!open).then(|| format_time(row.cleared_at_ms)),
        why: row.why,
        customer: row.customer,
        vendor: row.vendor,
        model: row.model,
        serial: row.serial,
        location: row.location,
        equipment_id: row.equipment_id,
        whereabouts: row.whereabouts,
        managed: row.managed == 1,
        work: open.then_some(work),
        acknowledged_at: is_acknowledged.then(|| format_time(row.acknowledged_at_ms)),
        snoozed_until: is_snoozed.then(|| format_time(row.snoozed_until_ms)),
        handled_by: (is_acknowledged || is_snoozed).then(|| store.shown_author(row.handled_by)),
        ordered_at: row.ordered_at_ms.map(format_time),
        note: notes.last().map(|note| note.text.clone()),
        notes,
    }
}

/// Lists up to `limit` alerts: open ones by severity, then cleared ones, and the newest first in each group.
pub async fn alerts(
    store: &AdminStore,
    site: Option<&str>,
    limit: u32,
    offset: u32,
) -> Result<Vec<AlertLine>, AdminStoreError> {
    filtered_alerts(
        &ListScope::new(store, site),
        &AlertFilter::default(),
        ListPage { limit, offset },
        clock::now(),
    )
    .await
}

/// One page of the alerts that match a filter.
pub async fn filtered_alerts(
    scope: &ListScope,
    filter: &AlertFilter,
    page: ListPage,
    now: Millis,
) -> Result<Vec<AlertLine>, AdminStoreError> {
    let store = &scope.store;
    let now_ms = int(now.0)?;

    let (sql, conditions) = filter.page_sql(scope, page, now_ms);
    let rows: Vec<AlertDbRow> = conditions.query(store.scoped(sql)).fetch_all(&store.read).await?;
    Ok(rows.into_iter().map(|row| alert_line(store, row, now_ms)).collect())
}

/// Counts the alerts that match a filter, ignoring its `state`, as `[to do, ordered, acknowledged, snoozed]`.
pub async fn count_alert_work(
    scope: &ListScope,
    filter: &AlertFilter,
    now: Millis,
) -> Result<[u64; 4], AdminStoreError> {
    let is_narrowed = [&filter.device, &filter.q].into_iter().any(|text| non_empty(text).is_some());
    let [unhandled, acknowledged, snoozed] =
        if scope.caller.is_unrestricted() && !is_narrowed && filter.severity.is_none() && !filter.stopped {
            sum_site_counts(scope, non_empty(&filter.rule), now).await?
        } else {
            count_by_handling(scope, filter, now).await?
        };

    let (conditions, now) = filter.conditions(scope, int(now.0)?);
    let view = AlertView::Ordered.sql(&now);
    let sql = format!(
        "SELECT count(*) FROM alerts a {} WHERE {view} AND {}",
        count_joins(filter),
        conditions.sql()
    );
    let (ordered,): (i64,) = conditions.query(scope.store.scoped(sql)).fetch_one(&scope.store.read).await?;

    Ok([unhandled.saturating_sub(uint(ordered)), uint(ordered), acknowledged, snoozed])
}

/// In an aggregate, SQLite looks up each alert's device even if no condition needs it.
fn count_joins(filter: &AlertFilter) -> &'static str {
    if non_empty(&filter.q).is_some() { JOINS } else { "JOIN sites s ON s.key = a.site" }
}

/// Counts the open alerts that match a filter, as `[to do or ordered, acknowledged, snoozed]`.
async fn count_by_handling(
    scope: &ListScope,
    filter: &AlertFilter,
    now: Millis,
) -> Result<[u64; 3], AdminStoreError> {
    let (conditions, now) = filter.conditions(scope, int(now.0)?);
    let counts = [unhandled_sql(&now), AlertView::Acknowledged.sql(&now), AlertView::Snoozed.sql(&now)]
        .map(|view| format!("count(CASE WHEN {view} THEN 1 END)"));
    let sql = format!(
        "SELECT {} FROM alerts a {} WHERE a.open = 1 AND {}",
        counts.join(", "),
        count_joins(filter),
        conditions.sql()
    );

    let counts: (i64, i64, i64) =
        conditions.query(scope.store.scoped(sql)).fetch_one(&scope.store.read).await?;
    Ok(<[i64; 3]>::from(counts).map(uint))
}

/// [`count_by_handling`] from the stored counts, for one rule or for all.
async fn sum_site_counts(
    scope: &ListScope,
    rule: Option<&str>,
    now: Millis,
) -> Result<[u64; 3], AdminStoreError> {
    let mut conditions = scope.conditions("a.site", "a.managed");
    conditions.and_if("lower(a.name) = lower(?)", rule);
    let now = conditions.bind(int(now.0)?);

    let views =
        ["a.acknowledged = 0 AND a.snoozed_until_ms <= ?", "a.acknowledged = 1", "a.snoozed_until_ms > ?"];
    let sums =
        views.map(|view| format!("CAST(coalesce(sum(CASE WHEN {view} THEN a.number END), 0) AS BIGINT)"));
    let sql = format!(
        "SELECT {} FROM alert_counts a JOIN sites s ON s.key = a.site WHERE {}",
        sums.join(", ").replace('?', &now),
        conditions.sql()
    );

    let counts: (i64, i64, i64) =
        conditions.query(scope.store.scoped(sql)).fetch_one(&scope.store.read).await?;
    Ok(<[i64; 3]>::from(counts).map(uint))
}

/// Counts the alerts that wait for a user, and lists the first of them.
pub async fn alerts_to_do(store: &AdminStore, now: Millis) -> Result<AlertsToDo, AdminStoreError> {
    let scope = ListScope { managed: Some(ManagedFilter::Yes), ..ListScope::new(store, None) };
    let filter = AlertFilter { state: Some(AlertView::Todo), ..AlertFilter::default() };

    let [count, ..] = count_alert_work(&scope, &filter, now).await?;
    let first = filtered_alerts(&scope, &filter, ListPage::first(SUMMARY_ROWS), now).await?;
    let only_stopped = AlertFilter { stopped: true, ..filter };
    let stopped = filtered_alerts(&scope, &only_stopped, ListPage::first(SUMMARY_ROWS), now).await?;
    Ok(AlertsToDo { count, first, stopped })
}

/// A table of the open alerts in scope, in which a row stands for `number` alerts of the rule `name`.
fn open_alerts_sql(store: &AdminStore) -> &'static str {
    if store.is_unrestricted() {
        return "alert_counts";
    }
    "(SELECT a.name, 1 AS number FROM alerts a JOIN sites s ON s.key = a.site WHERE a.open = 1) counted"
}

/// The names of the rules that have open alerts.
pub async fn rules_with_alerts(store: &AdminStore) -> Result<Vec<String>, AdminStoreError> {
    let rules = format!("SELECT DISTINCT name FROM {} ORDER BY name LIMIT 200", open_alerts_sql(store));
    Ok(sqlx::query_scalar(store.scoped(rules)).fetch_all(&store.read).await?)
}

pub async fn count_open_alerts(store: &AdminStore) -> Result<u64, AdminStoreError> {
    let sql = store
        .scoped(format!("SELECT CAST(coalesce(sum(number), 0) AS BIGINT) FROM {}", open_alerts_sql(store)));
    let count: i64 = sqlx::query_scalar(sql).fetch_one(&store.read).await?;
    Ok(uint(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn alerts_of_one_site_are_found_by_index() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let (sql, _) = AlertFilter::default().page_sql(&ListScope::new(&store, Some("a")), ListPage::ALL, 1);

        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {sql}"));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();

        assert!(plan.iter().any(|step| step.3.starts_with("SEARCH a ")), "{plan:?}");
        store.close().await;
    }
}
