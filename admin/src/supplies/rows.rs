//! The rows that are derived from a device's history: its supplies and its replaced cartridges. Only those that
//! changed are written.

use quire_proto::reading::{Supply, SupplyKind, SupplyState, percent};
use sqlx::any::AnyArguments;
use sqlx::query::Query;
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::{fold_case, strip_nul, value_rows};
use crate::model::SiteKey;
use crate::secret::sha256;
use crate::supplies::forecast::{CleanLevels, DAY_MS, SupplyForecast, UsedCartridge, forecast};
use crate::supplies::history::SupplyHistory;
use crate::supplies::part_number::part_number;

/// One statement writes at most this many rows.
const GROUP_ROWS: usize = 16;
/// A replacement that is older than this is never withdrawn.
pub(super) const SETTLED_MS: u64 = 30 * DAY_MS;
/// The `urgency` of a supply that has no forecast and is not low, before its level is added.
const NOT_URGENT: i64 = 1 << 60;
/// The columns of `supplies` after its key, without the time of the reading.
const VALUE_COLUMNS: [&str; 13] = [
    "urgency",
    "empty_at_ms",
    "earliest_ms",
    "latest_ms",
    "replaced_at_ms",
    "percent",
    "fills",
    "state",
    "kind",
    "color",
    "part",
    "name",
    "search",
];

type Statement<'q> = Query<'q, Any, AnyArguments>;

/// A supply with what its history shows.
pub(super) struct ComputedSupply {
    supply: Supply,
    /// Whether its level rises with use, as in a waste box.
    fills: bool,
    forecast: Option<SupplyForecast>,
    cartridges: Vec<UsedCartridge>,
}

impl ComputedSupply {
    pub(super) fn new(mut supply: Supply, history: &SupplyHistory, counts_pages: bool) -> Self {
        supply.percent = supply.percent.or_else(|| percent(supply.level?, supply.max?));
        let is_color = matches!(supply.color.as_deref(), Some("cyan" | "magenta" | "yellow"));
        let levels =
            CleanLevels::new(&history.samples(supply.index, is_color), supply.kind == SupplyKind::WasteToner);

        let mut cartridges = levels.replaced();
        if !counts_pages {
            for used in &mut cartridges {
                used.pages = None;
            }
        }
        ComputedSupply { fills: levels.fills, forecast: forecast(&levels), cartridges, supply }
    }

    /// The key by which supplies are sorted: the time at which this one is empty. Without a forecast, a low supply is
    /// listed as if each percentage point lasted half a day.
    fn urgency(&self, read_at_ms: u64) -> i64 {
        let left = self.supply.percent.map(|level| if self.fills { 100 - level.min(100) } else { level });
        let is_low = if self.fills {
            left.is_some_and(|left| left <= 10)
        } else {
            matches!(self.supply.state, SupplyState::Low | SupplyState::Empty)
        };

        match self.forecast {
            Some(forecast) => signed(forecast.empty_at_ms),
            None if is_low => signed(read_at_ms + u64::from(left.unwrap_or(10).min(20)) * DAY_MS / 2),
            None => NOT_URGENT + i64::from(left.unwrap_or(101)),
        }
    }
}

/// The new rows of a device.
#[derive(Default)]
pub(super) struct ComputedDevice {
    pub(super) id: String,
    /// `None` for a deleted device.
    pub(super) history: Option<Vec<u8>>,
    pub(super) read_at_ms: u64,
    /// `None` keeps the stored rows, because the latest reading lacks the supplies that earlier ones had.
    pub(super) supplies: Option<Vec<ComputedSupply>>,
    /// The stored rows of cartridges from this time on are overwritten.
    pub(super) changed_from_ms: u64,
    /// The hash of the stored rows. `None` if the rows must be written anyway.
    pub(super) stored_hash: Option<i64>,
}

impl ComputedDevice {
    /// A hash of its rows without the time of their reading; `None` if it keeps the stored ones.
    fn rows_hash(&self) -> Option<i64> {
        let describe = |computed: &ComputedSupply| {
            let Supply { index, percent, state, kind, color, name, .. } = &computed.supply;
            let stored =
                (index, percent, state, kind, color, name, computed.fills, computed.urgency(self.read_at_ms));
            format!("{stored:?} {:?} {:?}", computed.forecast, computed.cartridges)
        };
        let rows: String = self.supplies.as_ref()?.iter().map(describe).collect();

        sha256(rows.as_bytes()).first_chunk().copied().map(i64::from_be_bytes)
    }
}

pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Runs a statement for groups of rows. `sql` builds it for a number of rows; `$1` is the site.
async fn for_groups<T: Sync>(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    rows: &[T],
    sql: impl Fn(usize) -> String,
    bind: impl for<'q> Fn(Statement<'q>, &T) -> Statement<'q>,
) -> Result<(), sqlx::Error> {
    // Uses only three group sizes, because each size takes one of the connection's cached statements.
    let (full, rest) = rows.split_at(rows.len() / GROUP_ROWS * GROUP_ROWS);
    let (fours, rest) = rest.split_at(rest.len() / 4 * 4);

    for group in full.chunks(GROUP_ROWS).chain(fours.chunks(4)).chain(rest.chunks(1)) {
        let statement = sqlx::query(AssertSqlSafe(sql(group.len()))).bind(site);
        group.iter().fold(statement, &bind).execute(&mut **tx).await?;
    }
    Ok(())
}

pub(super) async fn store_devices(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    devices: &[ComputedDevice],
) -> Result<(), sqlx::Error> {
    let hashed: Vec<(&ComputedDevice, Option<i64>)> =
        devices.iter().map(|device| (device, device.rows_hash())).collect();
    store_histories(tx, site, &hashed).await?;

    let changed = hashed.iter().filter(|(device, hash)| hash.is_some() && *hash != device.stored_hash);
    let changed: Vec<&ComputedDevice> = changed.map(|(device, _)| *device).collect();
    if changed.is_empty() {
        return Ok(());
    }

    store_supplies(tx, site, &changed).await?;
    store_cartridges(tx, site, &changed).await
}

async fn store_histories(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    devices: &[(&ComputedDevice, Option<i64>)],
) -> Result<(), sqlx::Error> {
    let (existing, deleted): (Vec<_>, Vec<_>) =
        devices.iter().copied().partition(|(device, _)| device.history.is_some());
    for (device, _) in deleted {
        let delete = sqlx::query("DELETE FROM supply_histories WHERE site = $1 AND device = $2");
        delete.bind(site).bind(&device.id).execute(&mut **tx).await?;
    }

    let put = |rows| {
        format!(
            "INSERT INTO supply_histories (site, device, history, rows_hash, read_at_ms) VALUES {}
             ON CONFLICT (site, device) DO UPDATE SET history = excluded.history,
                 rows_hash = coalesce(excluded.rows_hash, supply_histories.rows_hash),
                 read_at_ms = coalesce(excluded.read_at_ms, supply_histories.read_at_ms)",
            value_rows(rows, 1, 4)
        )
    };
    for_groups(tx, site, &existing, put, |sql, (device, hash)| {
        sql.bind(&device.id).bind(&device.history).bind(*hash).bind(hash.map(|_| signed(device.read_at_ms)))
    })
    .await
}

async fn store_supplies(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    devices: &[&ComputedDevice],
) -> Result<(), sqlx::Error> {
    // Deletes the slots that a device no longer has. Each device binds its id and its current slots, such as " 1 2 5 ".
    let delete_others = |rows| {
        let slots: String =
            (1..=rows).map(|row| format!(" WHEN ${} THEN ${}", 2 * row, 2 * row + 1)).collect();
        let ids: Vec<String> = (1..=rows).map(|row| format!("${}", 2 * row)).collect();
        format!(
            "DELETE FROM supplies WHERE site = $1 AND device IN ({}) AND CASE device{slots} END NOT LIKE '% ' || slot || ' %'",
            ids.join(", ")
        )
    };
    for_groups(tx, site, devices, delete_others, |sql, device| {
        let slots = device
            .supplies
            .iter()
            .flatten()
            .fold(" ".to_owned(), |list, computed| format!("{list}{} ", computed.supply.index));
        sql.bind(&device.id).bind(slots)
    })
    .await?;

    let put = |rows| {
        let qualified = |table: &str| VALUE_COLUMNS.map(|column| format!("{table}{column}")).join(", ");
        let columns = qualified("");
        let stored = qualified("supplies.");
        let new = qualified("excluded.");
        format!(
            "INSERT INTO supplies (site, device, slot, read_at_ms, {columns}) VALUES {}
             ON CONFLICT (site, device, slot) DO UPDATE SET (read_at_ms, {columns}) = (excluded.read_at_ms, {new})
             WHERE ({stored}) IS DISTINCT FROM ({new})",
            value_rows(rows, 1, 3 + VALUE_COLUMNS.len())
        )
    };
    let supplies: Vec<_> = devices
        .iter()
        .flat_map(|device| device.supplies.iter().flatten().map(|computed| (*device, computed)))
        .collect();
    for_groups(tx, site, &supplies, put, |sql, (device, computed)| bind_supply(sql, device, computed)).await
}

async fn store_cartridges(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    changed: &[&ComputedDevice],
) -> Result<(), sqlx::Error> {
    let mut cartridges = Vec::new();
    for device in changed {
        for computed in device.supplies.iter().flatten() {
            let recent =
                computed.cartridges.iter().filter(|used| used.replaced_at_ms >= device.changed_from_ms);
            cartridges.extend(recent.map(|used| (&device.id, computed.supply.index, used)));
        }
    }

    let delete_recent = |rows| {
        let times: String =
            (1..=rows).map(|row| format!(" WHEN ${} THEN ${}", 2 * row, 2 * row + 1)).collect();
        let ids: Vec<String> = (1..=rows).map(|row| format!("${}", 2 * row)).collect();
        let ids = ids.join(", ");
        format!(
            "DELETE FROM cartridges WHERE site = $1 AND device IN ({ids}) AND replaced_at_ms >= CASE device{times} END"
        )
    };
    for_groups(tx, site, changed, delete_recent, |sql, device| {
        sql.bind(&device.id).bind(signed(device.changed_from_ms))
    })
    .await?;

    let insert = |rows| {
        format!(
            "INSERT INTO cartridges (site, device, slot, replaced_at_ms, first_read_ms, complete, pages, percent_left)
             VALUES {}",
            value_rows(rows, 1, 7)
        )
    };
    for_groups(tx, site, &cartridges, insert, |sql, (device, slot, used)| {
        let sql = sql.bind(device.as_str()).bind(i64::from(*slot)).bind(signed(used.replaced_at_ms));
        let sql = sql.bind(signed(used.first_read_ms)).bind(i64::from(used.complete));
        sql.bind(used.pages.map(signed)).bind(used.percent_left.map(i64::from))
    })
    .await?;

    // An order counts as fulfilled while the history shows a later cartridge change. The history is bounded, so the order
    // is deleted before it would look open again.
    let fulfilled = "DELETE FROM supply_orders WHERE site = $1 AND EXISTS (
        SELECT 1 FROM supplies p WHERE p.site = $1 AND p.device = supply_orders.device AND p.slot = supply_orders.slot
            AND p.replaced_at_ms > supply_orders.read_at_ms AND p.read_at_ms - p.replaced_at_ms > $2)";
    sqlx::query(fulfilled).bind(site).bind(signed(SETTLED_MS)).execute(&mut **tx).await.map(drop)
}

fn bind_supply<'q>(sql: Statement<'q>, device: &ComputedDevice, computed: &ComputedSupply) -> Statement<'q> {
    let supply = &computed.supply;
    let forecast = computed.forecast;
    let name = strip_nul(&supply.name);
    let color = supply.color.as_deref().map(strip_nul);
    let state = supply.state.word();
    let kind = supply.kind.word();
    let search = format!(" {state} {kind} {} {}", color.as_deref().unwrap_or_default(), fold_case(&name));

    sql.bind(&device.id)
        .bind(i64::from(supply.index))
        .bind(signed(device.read_at_ms))
        .bind(computed.urgency(device.read_at_ms))
        .bind(forecast.map(|forecast| signed(forecast.empty_at_ms)))
        .bind(forecast.map(|forecast| signed(forecast.earliest_ms)))
        .bind(forecast.map(|forecast| signed(forecast.latest_ms)))
        .bind(computed.cartridges.last().map_or(0, |used| signed(used.replaced_at_ms)))
        .bind(supply.percent.map(i64::from))
        .bind(i64::from(computed.fills))
        .bind(state)
        .bind(kind)
        .bind(color)
        .bind(part_number(&name))
        .bind(name)
        .bind(search)
}
