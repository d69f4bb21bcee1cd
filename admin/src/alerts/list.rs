//! The list of alerts with their customers and devices: filters, search, order and counts.

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::alerts::work::{AlertNote, parse_notes};
use crate::clock;
use crate::database::{AdminStoreError, fold_case, int, like_pattern, strip_nul, uint};
use crate::model::{ActionError, format_time};
use crate::store::AdminStore;

/// Alerts that Home shows.
const FIRST_ALERTS: i64 = 5;

/// One alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct AlertLine {
    /// The site's name.
    pub site: String,
    /// Unique for ever.
    pub id: String,
    /// The device's id, where it is about one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub device: String,
    /// Of its rule.
    pub name: String,
    /// `open` or `cleared`.
    pub state: &'static str,
    /// What exactly it is about, as the site names it.
    pub subject: String,
    /// For people.
    pub what: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub raised_at: String,
    /// How often it came back within the same episode.
    pub raises: u64,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub cleared_at: Option<String>,
    /// What cleared it, for people.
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
    /// False for an alert about a device that is not managed.
    pub managed: bool,
    /// Of an open alert: `todo`, `acknowledged` or `snoozed`.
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
    /// The text of the latest note.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// All notes, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<AlertNote>,
}

/// The open alerts that are neither acknowledged nor snoozed, without those of unmanaged devices.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AlertsToDo {
    /// How many there are.
    pub count: u64,
    /// The newest five.
    pub first: Vec<AlertLine>,
}

/// A part of the list. `open` is `todo`, `acknowledged` and `snoozed` together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AlertView {
    Todo,
    Acknowledged,
    Snoozed,
    Open,
    Cleared,
    All,
}

impl AlertView {
    /// Its condition. `$1` is the time.
    fn sql(self) -> &'static str {
        match self {
            AlertView::Todo => "a.open = 1 AND a.acknowledged_at_ms = 0 AND a.snoozed_until_ms <= $1",
            AlertView::Acknowledged => "a.open = 1 AND a.acknowledged_at_ms > 0",
            AlertView::Snoozed => "a.open = 1 AND a.snoozed_until_ms > $1",
            AlertView::Open => "a.open = 1",
            AlertView::Cleared => "a.open = 0",
            AlertView::All => "1 = 1",
        }
    }
}

/// Whether the device is managed. Alerts about nodes and sites count as managed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ManagedAlerts {
    All,
    Yes,
    No,
}

/// The column to sort by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AlertOrder {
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
pub(crate) struct AlertFilter {
    /// Only the site of this name
    #[arg(long, value_name = "NAME")]
    pub(crate) site: Option<String>,
    /// Only the customer of this name
    #[arg(long, value_name = "NAME")]
    pub(crate) customer: Option<String>,
    /// Only the device with this id
    #[arg(long, value_name = "ID")]
    pub(crate) device: Option<String>,
    /// Only the rule of this name
    #[arg(long, value_name = "NAME")]
    pub(crate) rule: Option<String>,
    /// Words to find in the alert, its notes, its site, its customer and its device
    #[arg(long = "search", value_name = "WORDS")]
    pub(crate) q: Option<String>,
    /// Only this part of the list; `open` is the first three together
    #[arg(long, value_enum)]
    #[param(inline)]
    pub(crate) state: Option<AlertView>,
    /// Only devices that are managed, or only the others
    #[arg(long, value_enum)]
    #[param(inline)]
    pub(crate) managed: Option<ManagedAlerts>,
    /// The column to sort by; without it open alerts come first, newest first
    #[arg(long, value_enum)]
    #[param(inline)]
    pub(crate) sort: Option<AlertOrder>,
    /// Sort in descending order
    #[arg(long)]
    #[param(required = false)]
    pub(crate) desc: bool,
}

/// A filter's text, unless it is empty.
pub(crate) fn given(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

const JOINS: &str = "JOIN sites s ON s.key = a.site JOIN customers c ON c.key = s.customer
    LEFT JOIN device_list l ON l.site = a.site AND l.id = a.device";

impl AlertFilter {
    /// The condition without `state`, and its parameters from `$2` on. `$1` is the time.
    fn condition(&self) -> (String, Vec<String>) {
        let (mut sql, mut values) = ("$1 >= 0".to_owned(), Vec::new());
        let mut and = |condition: &str, value: String| {
            values.push(value);
            sql += &format!(" AND {}", condition.replace('?', &format!("${}", values.len() + 1)));
        };
        if let Some(site) = given(&self.site) {
            // A subquery, so that the primary key is used: alerts stay for ever.
            and("a.site IN (SELECT key FROM sites WHERE folded = ?)", fold_case(site));
        }
        if let Some(customer) = given(&self.customer) {
            and("c.folded = ?", fold_case(customer));
        }
        if let Some(device) = given(&self.device) {
            and("a.device = ?", strip_nul(device));
        }
        if let Some(rule) = given(&self.rule) {
            and("lower(a.name) = lower(?)", strip_nul(rule));
        }
        for term in quire_web::search::terms(given(&self.q).unwrap_or_default()) {
            let text =
                "s.folded || ' ' || c.folded || ' ' || lower(a.name || ' ' || a.what || ' ' || a.notes)";
            and(&format!("({text} || coalesce(l.search, '')) LIKE ? ESCAPE '\\'"), like_pattern(&term));
        }
        sql += match self.managed {
            Some(ManagedAlerts::Yes) => " AND coalesce(l.managed, 1) = 1",
            Some(ManagedAlerts::No) => " AND l.managed = 0",
            Some(ManagedAlerts::All) | None => "",
        };
        (sql, values)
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
        keys + "a.open DESC, a.raised_at_ms DESC, a.site, a.id"
    }

    /// The query of one page, and its text parameters. The limit and the offset follow them. Only the page's rows
    /// are joined with `devices`, whose rows are large.
    fn page_sql(&self) -> (String, Vec<String>) {
        let ((condition, values), order) = (self.condition(), self.order());
        let (state, limit) = (self.state.unwrap_or(AlertView::All).sql(), values.len() + 2);
        let sql = format!(
            "SELECT s.name AS site, c.name AS customer, a.id, a.name, a.device, a.subject, a.what, a.why, a.open,
                    a.raises, a.raised_at_ms, a.cleared_at_ms, a.acknowledged_at_ms, a.snoozed_until_ms, a.handled_by,
                    a.notes, d.vendor, d.model, d.serial, nullif(coalesce(t.location, d.location), '') AS location,
                    e.equipment_id, coalesce(e.managed, 1) AS managed
             FROM (SELECT a.* FROM alerts a {JOINS} WHERE {state} AND {condition}
                   ORDER BY {order} LIMIT ${limit} OFFSET ${}) a {JOINS}
             LEFT JOIN devices d ON d.site = a.site AND d.id = a.device
             LEFT JOIN typed t ON t.site = a.site AND t.device = a.device
             LEFT JOIN equipment e ON e.site = a.site AND e.device = a.device
             ORDER BY {order}",
            limit + 1
        );
        (sql, values)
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
    what: String,
    why: String,
    open: i64,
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
    managed: i64,
}

fn alert_line(row: AlertDbRow, now_ms: i64) -> AlertLine {
    let (open, is_acknowledged) = (row.open == 1, row.acknowledged_at_ms > 0);
    let is_snoozed = open && row.snoozed_until_ms > now_ms;
    let work = match () {
        () if is_snoozed => "snoozed",
        () if is_acknowledged => "acknowledged",
        () => "todo",
    };
    let notes = parse_notes(&row.notes);
    AlertLine {
        site: row.site,
        id: row.id,
        device: row.device,
        name: row.name,
        state: if open { "open" } else { "cleared" },
        subject: row.subject,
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
        managed: row.managed == 1,
        work: open.then_some(work),
        acknowledged_at: is_acknowledged.then(|| format_time(row.acknowledged_at_ms)),
        snoozed_until: is_snoozed.then(|| format_time(row.snoozed_until_ms)),
        handled_by: (is_acknowledged || is_snoozed).then_some(row.handled_by),
        note: notes.last().map(|note| note.text.clone()),
        notes,
    }
}

/// Alerts, open ones first, of each the latest first; `limit` at most.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn alerts(
    store: &AdminStore,
    site: Option<&str>,
    limit: i64,
    offset: u32,
) -> Result<Vec<AlertLine>, AdminStoreError> {
    let filter = AlertFilter { site: site.map(str::to_owned), ..AlertFilter::default() };
    filtered_alerts(store, &filter, (limit, offset), clock::now()).await
}

/// Refuses a filter that names a site or a customer outside the scope.
pub(crate) async fn check_alert_filter(store: &AdminStore, filter: &AlertFilter) -> Result<(), ActionError> {
    if let Some(site) = given(&filter.site)
        && !store.knows_site(site).await?
    {
        return Err(ActionError::no_site(site));
    }
    let Some(name) = given(&filter.customer) else { return Ok(()) };
    let known =
        sqlx::query(store.scoped("SELECT key FROM customers WHERE folded = $1")).bind(fold_case(name));
    let known = known.fetch_optional(&store.read).await?;
    known.map(drop).ok_or_else(|| ActionError::NotFound(format!("no customer named `{name}`")))
}

/// One page of the alerts that match a filter.
pub(crate) async fn filtered_alerts(
    store: &AdminStore,
    filter: &AlertFilter,
    (limit, offset): (i64, u32),
    now: Millis,
) -> Result<Vec<AlertLine>, AdminStoreError> {
    let ((sql, values), now_ms) = (filter.page_sql(), int(now.0)?);
    let query = sqlx::query_as(store.scoped(sql)).bind(now_ms);
    let query = values.into_iter().fold(query, |query, value| query.bind(value));
    let rows: Vec<AlertDbRow> = query.bind(limit).bind(i64::from(offset)).fetch_all(&store.read).await?;
    Ok(rows.into_iter().map(|row| alert_line(row, now_ms)).collect())
}

/// How many alerts that match a filter, whatever its `state`, are to do, acknowledged and snoozed.
pub(crate) async fn count_alert_work(
    store: &AdminStore,
    filter: &AlertFilter,
    now: Millis,
) -> Result<[u64; 3], AdminStoreError> {
    let (condition, values) = filter.condition();
    let counts = [AlertView::Todo, AlertView::Acknowledged, AlertView::Snoozed]
        .map(|view| format!("count(CASE WHEN {} THEN 1 END)", view.sql()));
    let sql = format!("SELECT {} FROM alerts a {JOINS} WHERE a.open = 1 AND {condition}", counts.join(", "));
    let query = sqlx::query_as(store.scoped(sql)).bind(int(now.0)?);
    let query = values.into_iter().fold(query, |query, value| query.bind(value));
    let counts: (i64, i64, i64) = query.fetch_one(&store.read).await?;
    Ok(<[i64; 3]>::from(counts).map(uint))
}

/// The alerts that wait for a user.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn alerts_to_do(store: &AdminStore, now: Millis) -> Result<AlertsToDo, AdminStoreError> {
    let (state, managed) = (Some(AlertView::Todo), Some(ManagedAlerts::Yes));
    let filter = AlertFilter { state, managed, ..AlertFilter::default() };
    let count = sqlx::query_scalar(store.scoped(format!(
        "SELECT count(*) FROM alerts a JOIN sites s ON s.key = a.site WHERE {} AND NOT EXISTS
             (SELECT 1 FROM equipment e WHERE e.site = a.site AND e.device = a.device AND e.managed = 0)",
        AlertView::Todo.sql()
    )));
    let count: i64 = count.bind(int(now.0)?).fetch_one(&store.read).await?;
    Ok(AlertsToDo {
        count: uint(count),
        first: filtered_alerts(store, &filter, (FIRST_ALERTS, 0), now).await?,
    })
}

/// The choices of the filters: the names of all customers, and of the rules that have open alerts.
pub(crate) async fn alert_filter_choices(store: &AdminStore) -> Result<[Vec<String>; 2], AdminStoreError> {
    let names = |sql| sqlx::query_scalar(store.scoped(sql)).fetch_all(&store.read);
    let rules = "SELECT DISTINCT a.name FROM alerts a JOIN sites s ON s.key = a.site WHERE a.open = 1
                 ORDER BY a.name LIMIT 200";
    Ok([names("SELECT name FROM customers ORDER BY folded").await?, names(rules).await?])
}

/// How many alerts are open.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn count_open_alerts(store: &AdminStore) -> Result<u64, AdminStoreError> {
    let sql = store.scoped("SELECT count(*) FROM alerts a JOIN sites s ON s.key = a.site WHERE a.open = 1");
    let count: i64 = sqlx::query_scalar(sql).fetch_one(&store.read).await?;
    Ok(uint(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_alerts_of_a_site_are_looked_up() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let (sql, _) = AlertFilter { site: Some("a".to_owned()), ..AlertFilter::default() }.page_sql();
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {sql}"));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();
        assert!(plan.iter().any(|step| step.3.starts_with("SEARCH a ")), "{plan:?}");
        store.close().await;
    }
}
