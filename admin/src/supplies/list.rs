//! The lines of the lists of supplies and of replaced cartridges, as pages, API and commands show them.

use futures::TryStreamExt as _;
use quire_proto::id::Millis;
use quire_web::{JsonRow, counted};
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;

use crate::database::{AdminStoreError, uint};
use crate::list::{ListPage, ManagedFilter, SUMMARY_ROWS};
use crate::model::supply_level::{end_word, level_text};
use crate::model::{ActionError, SiteKey, format_time};
use crate::store::{AdminStore, ListScope};
use crate::supplies::forecast::DAY_MS;
use crate::supplies::selection::{
    EARLY_PERCENT, ListedTable, OPEN_ORDER_SQL, SupplyCount, SupplyQuery, SupplyStage, select_supplies,
};

/// Each table on a device's page has at most this many rows.
const DEVICE_ROWS: u32 = 200;

/// A supply's place and description.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema, sqlx::FromRow)]
pub struct SupplyPlace {
    /// The customer's name.
    pub customer: String,
    /// The site's name.
    pub site: String,
    /// The device's id.
    pub device: String,
    /// The device's make.
    pub vendor: Option<String>,
    /// The device's model.
    pub model: Option<String>,
    /// The device's serial number.
    pub serial: Option<String>,
    /// Where the device stands.
    pub location: Option<String>,
    /// The device's ID in the dealer's accounting system.
    pub equipment_id: Option<String>,
    /// The supply's number within its device.
    #[sqlx(rename = "slot", try_from = "i64")]
    pub index: u32,
    /// The device's description of the supply.
    pub name: String,
    /// The dealer's number for the model, or else the one in the description.
    #[sqlx(rename = "part")]
    pub part_number: Option<String>,
    /// Such as `toner`, `drum` or `waste-toner`.
    pub kind: String,
    /// Such as `black` or `cyan`.
    pub color: Option<String>,
}

impl SupplyPlace {
    /// The device's make and model.
    pub fn title(&self) -> String {
        JsonRow(json!({"vendor": self.vendor, "model": self.model, "id": "Unknown model"})).title()
    }
}

/// A supply with its forecast and its open order.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct SupplyLine {
    /// Which supply it is.
    #[serde(flatten)]
    pub place: SupplyPlace,
    /// Whether the device is managed.
    pub managed: bool,
    /// The level in the latest reading.
    pub percent: Option<u64>,
    /// True for a waste box whose `percent` rises with use.
    pub fills: bool,
    /// `ok`, `low`, `empty`, `some`, `unknown` or `unlimited`.
    pub state: String,
    /// Whole days until `empty_at`; 0 once that has passed. Absent without a forecast.
    pub days_left: Option<u64>,
    /// When it is empty, or a waste box full.
    #[schema(format = DateTime)]
    pub empty_at: Option<String>,
    /// The start of the forecast's range.
    #[schema(format = DateTime)]
    pub empty_earliest: Option<String>,
    /// The end of the forecast's range.
    #[schema(format = DateTime)]
    pub empty_latest: Option<String>,
    /// The time of the latest reading.
    #[schema(format = DateTime)]
    pub read_at: String,
    /// When it was marked as ordered. Absent once it is replaced.
    #[schema(format = DateTime)]
    pub ordered_at: Option<String>,
    /// The user, token or command that marked it.
    pub ordered_by: Option<String>,
}

impl SupplyLine {
    /// The level in words: `4 %`, `Some left`.
    pub fn level_text(&self) -> String {
        level_text(&self.place.kind, &self.state, self.percent, self.fills)
    }

    /// The forecast in words: `3 days left`, `Empty`, or why there is none.
    pub fn outlook(&self) -> String {
        let is_spent = if self.fills { self.percent == Some(100) } else { self.state == "empty" };
        match (self.days_left, self.percent) {
            (Some(0), _) if is_spent => end_word(&self.place.kind).to_owned(),
            (Some(0), _) => "Due now".to_owned(),
            (Some(days), _) => format!("{} left", counted(&days, "day")),
            (None, Some(_)) => "Too little history".to_owned(),
            (None, None) => "No forecast".to_owned(),
        }
    }
}

/// A cartridge that was replaced.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct CartridgeLine {
    /// The supply that it was, by its current description.
    #[serde(flatten)]
    pub place: SupplyPlace,
    /// Its first reading.
    #[schema(format = DateTime)]
    pub first_read_at: String,
    /// The first reading of its successor.
    #[schema(format = DateTime)]
    pub replaced_at: String,
    /// The same in milliseconds.
    #[serde(skip)]
    pub replaced_at_ms: i64,
    /// False if it was in the device before its first reading. It then gave more than `pages`.
    pub complete: bool,
    /// Printed between those two readings. A cyan, magenta or yellow one has colour pages, if the device counts them.
    pub pages: Option<u64>,
    /// What was left at its last reading.
    pub percent_left: Option<u64>,
    /// True if 20 % or more was left.
    pub early: bool,
}

/// The supplies that are to be ordered.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct DueSupplies {
    /// How many there are.
    pub count: u64,
    /// True if there are more than `count`: counting stops at 10,000.
    pub capped: bool,
    /// The most urgent ones.
    pub first: Vec<SupplyLine>,
}

#[derive(sqlx::FromRow)]
struct SupplyRow {
    #[sqlx(flatten)]
    place: SupplyPlace,
    managed: i64,
    percent: Option<i64>,
    fills: i64,
    state: String,
    empty_at_ms: Option<i64>,
    earliest_ms: Option<i64>,
    latest_ms: Option<i64>,
    read_at_ms: i64,
    ordered_at_ms: Option<i64>,
    ordered_by: Option<String>,
}

impl SupplyRow {
    const COLUMNS: &str =
        "p.percent, p.fills, p.state, p.empty_at_ms, p.earliest_ms, p.latest_ms,
        coalesce((SELECT h.read_at_ms FROM supply_histories h WHERE h.site = p.site AND h.device = p.device), p.read_at_ms) AS read_at_ms,
        o.ordered_at_ms, o.ordered_by";

    fn into_line(self, store: &AdminStore, now: Millis) -> SupplyLine {
        SupplyLine {
            place: self.place,
            managed: self.managed != 0,
            percent: self.percent.map(uint),
            fills: self.fills != 0,
            state: self.state,
            days_left: self.empty_at_ms.map(|at| (uint(at).saturating_sub(now.0) + DAY_MS / 2) / DAY_MS),
            empty_at: self.empty_at_ms.map(format_time),
            empty_earliest: self.earliest_ms.map(format_time),
            empty_latest: self.latest_ms.map(format_time),
            read_at: format_time(self.read_at_ms),
            ordered_at: self.ordered_at_ms.map(format_time),
            ordered_by: self.ordered_by.map(|by| store.shown_author(by)),
        }
    }
}

#[derive(sqlx::FromRow)]
struct CartridgeRow {
    #[sqlx(flatten)]
    place: SupplyPlace,
    first_read_ms: i64,
    replaced_at_ms: i64,
    complete: i64,
    pages: Option<i64>,
    percent_left: Option<i64>,
}

impl CartridgeRow {
    const COLUMNS: &str = "c.first_read_ms, c.replaced_at_ms, c.complete, c.pages, c.percent_left";
    const JOIN: &str = "LEFT JOIN cartridges c
        ON c.site = k.of_site AND c.device = k.of_device AND c.slot = k.of_slot AND c.replaced_at_ms = k.sort_time";

    fn into_line(self) -> CartridgeLine {
        CartridgeLine {
            place: self.place,
            first_read_at: format_time(self.first_read_ms),
            replaced_at: format_time(self.replaced_at_ms),
            replaced_at_ms: self.replaced_at_ms,
            complete: self.complete != 0,
            pages: self.pages.map(uint),
            percent_left: self.percent_left.map(uint),
            early: self.percent_left.is_some_and(|left| left >= i64::from(EARLY_PERCENT)),
        }
    }
}

fn order_join() -> String {
    format!("LEFT JOIN supply_orders o ON {OPEN_ORDER_SQL}")
}

/// Returns a page of supplies, and the length of the whole list.
pub async fn supplies(
    scope: &ListScope,
    query: &SupplyQuery,
    now: Millis,
) -> Result<(Vec<SupplyLine>, SupplyCount), ActionError> {
    let store = &scope.store;
    let selection = select_supplies(scope, query, ListedTable::Supplies, now).await?;

    let rows: Vec<SupplyRow> =
        selection.rows(store, SupplyRow::COLUMNS, &order_join()).fetch_all(&store.read).await?;
    let count = selection.count(store, rows.len()).await?;
    Ok((rows.into_iter().map(|row| row.into_line(store, now)).collect(), count))
}

/// The length of a list of supplies.
pub async fn count_supplies(
    scope: &ListScope,
    query: &SupplyQuery,
    now: Millis,
) -> Result<SupplyCount, ActionError> {
    let selection = select_supplies(scope, query, ListedTable::Supplies, now).await?;
    Ok(selection.count_all(&scope.store).await?)
}

/// Returns a page of replaced cartridges, and the length of the whole list.
pub async fn cartridges(
    scope: &ListScope,
    query: &SupplyQuery,
    now: Millis,
) -> Result<(Vec<CartridgeLine>, SupplyCount), ActionError> {
    let store = &scope.store;
    let selection = select_supplies(scope, query, ListedTable::Cartridges, now).await?;

    let rows: Vec<CartridgeRow> =
        selection.rows(store, CartridgeRow::COLUMNS, CartridgeRow::JOIN).fetch_all(&store.read).await?;
    let count = selection.count(store, rows.len()).await?;
    Ok((rows.into_iter().map(CartridgeRow::into_line).collect(), count))
}

/// Streams the supplies to `each`, without holding them all in memory.
pub async fn each_supply(
    scope: &ListScope,
    query: &SupplyQuery,
    now: Millis,
    mut each: impl FnMut(&SupplyLine) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let store = &scope.store;
    let selection = select_supplies(scope, query, ListedTable::Supplies, now).await?;
    let mut rows = selection.rows::<SupplyRow>(store, SupplyRow::COLUMNS, &order_join()).fetch(&store.read);
    while let Some(row) = rows.try_next().await? {
        each(&row.into_line(store, now))?;
    }
    Ok(())
}

/// Streams the replaced cartridges to `each`, without holding them all in memory.
pub async fn each_cartridge(
    scope: &ListScope,
    query: &SupplyQuery,
    now: Millis,
    mut each: impl FnMut(&CartridgeLine) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let store = &scope.store;
    let selection = select_supplies(scope, query, ListedTable::Cartridges, now).await?;
    let mut rows =
        selection.rows::<CartridgeRow>(store, CartridgeRow::COLUMNS, CartridgeRow::JOIN).fetch(&store.read);
    while let Some(row) = rows.try_next().await? {
        each(&row.into_line())?;
    }
    Ok(())
}

/// The supplies of managed devices that are due to be ordered.
pub async fn supplies_due(store: &AdminStore, now: Millis) -> Result<DueSupplies, ActionError> {
    let query = SupplyQuery { view: SupplyStage::Due, ..SupplyQuery::new(ListPage::first(SUMMARY_ROWS)) };
    let (first, SupplyCount { count, capped }) = supplies(&ListScope::new(store, None), &query, now).await?;
    Ok(DueSupplies { count, capped, first })
}

/// Whether the supplies of some devices in scope have yet to be computed for the first time.
pub async fn has_uncomputed_supplies(store: &AdminStore) -> Result<bool, AdminStoreError> {
    let site: Option<SiteKey> = sqlx::query_scalar(store.scoped(
        "SELECT s.key FROM sites s WHERE s.revoked_at_ms IS NULL AND s.device_count > 0
             AND (s.key NOT IN (SELECT site FROM supply_progress) OR s.key IN (SELECT site FROM supply_rebuilds))
         LIMIT 1",
    ))
    .fetch_optional(&store.read)
    .await?;
    Ok(site.is_some())
}

/// The supplies of one device in scope, and its replaced cartridges.
pub async fn device_supplies(
    store: &AdminStore,
    site: &str,
    device: &str,
    now: Millis,
) -> Result<(Vec<SupplyLine>, Vec<CartridgeLine>), ActionError> {
    let scope = ListScope { managed: Some(ManagedFilter::All), ..ListScope::new(store, Some(site)) };
    let query = SupplyQuery {
        device: Some(device.to_owned()),
        view: SupplyStage::All,
        ..SupplyQuery::new(ListPage::first(DEVICE_ROWS))
    };

    let (supply_lines, _) = supplies(&scope, &query, now).await?;
    let (cartridge_lines, _) = cartridges(&scope, &query, now).await?;
    Ok((supply_lines, cartridge_lines))
}
