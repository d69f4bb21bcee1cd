//! Orders. An order is a mark that takes a supply off the list until it is replaced.
//!
//! Invariant: a supply has at most one open order. A second attempt is refused, so two operators cannot both ship it.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use serde::Deserialize;
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::database::{fold_case, int, strip_nul};
use crate::model::{ActionError, SiteKey};
use crate::store::AdminStore;
use crate::supplies::selection::OPEN_ORDER_SQL;

/// One request names at most this many supplies.
const MAX_SUPPLIES: usize = 500;

/// One supply of one device.
#[derive(Clone, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SupplyName {
    /// The site's name.
    pub site: String,
    /// The device's id or serial number.
    pub device: String,
    /// The supply's `index`.
    pub index: u32,
}

/// A change of orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderAction {
    Order,
    Undo,
}

impl OrderAction {
    /// Describes the result for the user.
    pub fn report(self, count: usize) -> String {
        let (supplies, it) = if count == 1 { ("supply", "It is") } else { ("supplies", "They are") };
        match self {
            OrderAction::Order => {
                format!("Marked {count} {supplies} as ordered. {it} off the list until replaced.")
            }
            OrderAction::Undo => format!("Undid the order of {count} {supplies}. {it} on the list again."),
        }
    }
}

/// The database key of a supply.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SupplyKey {
    pub(super) site: SiteKey,
    pub(super) device: String,
    pub(super) index: u32,
}

#[derive(sqlx::FromRow)]
pub(super) struct FoundSupply {
    pub(super) site_name: String,
    site: SiteKey,
    device: String,
    serial: Option<String>,
    name: String,
    read_at_ms: i64,
    replaced_at_ms: i64,
    ordered_by: Option<String>,
}

impl FoundSupply {
    pub(super) fn describe(&self) -> String {
        format!("`{}` of the device {}", self.name, self.serial.as_ref().unwrap_or(&self.device))
    }
}

/// Finds a supply in scope. The device is looked up by id first, and then by serial number.
async fn find_supply(store: &AdminStore, named: &SupplyName) -> Result<FoundSupply, ActionError> {
    let SupplyName { site, device, index } = named;
    for condition in ["l.id = $2", "l.serial = lower($2) AND l.expired_at_ms = 0"] {
        let mut found: Vec<FoundSupply> = sqlx::query_as(store.scoped(format!(
            "SELECT s.name AS site_name, p.site, p.device, d.serial, p.name, p.read_at_ms, p.replaced_at_ms, o.ordered_by
             FROM sites s JOIN device_list l ON l.site = s.key JOIN devices d ON d.site = l.site AND d.id = l.id
             JOIN supplies p ON p.site = l.site AND p.device = l.id LEFT JOIN supply_orders o ON {OPEN_ORDER_SQL}
             WHERE s.folded = $1 AND s.revoked_at_ms IS NULL AND {condition} AND p.slot = $3 LIMIT 2"
        )))
        .bind(fold_case(site))
        .bind(strip_nul(device))
        .bind(i64::from(*index))
        .fetch_all(&store.read)
        .await?;

        if found.len() > 1 {
            let reason = format!("several devices have the serial number `{device}`: name one by its id");
            return Err(ActionError::conflict(reason));
        }
        if let Some(found) = found.pop() {
            return Ok(found);
        }
    }

    if store.site_key(site).await?.is_none() {
        return Err(ActionError::no_site(site));
    }
    Err(ActionError::NotFound(format!(
        "the site `{site}` has no device `{device}` with a supply of index {index}"
    )))
}

/// Finds supplies in scope. The result is sorted by key, so that two requests that write in this order cannot deadlock.
pub(super) async fn find_supplies(
    store: &AdminStore,
    supplies: &[SupplyName],
) -> Result<BTreeMap<SupplyKey, FoundSupply>, ActionError> {
    if !(1..=MAX_SUPPLIES).contains(&supplies.len()) {
        return Err(ActionError::invalid(format!("select between 1 and {MAX_SUPPLIES} supplies")));
    }

    let mut found = BTreeMap::new();
    for named in supplies {
        let supply = find_supply(store, named).await?;
        let key = SupplyKey { site: supply.site, device: supply.device.clone(), index: named.index };
        found.insert(key, supply);
    }
    Ok(found)
}

/// Orders supplies or undoes their orders, either for all of them or for none. Returns the number of distinct
/// supplies.
pub async fn change_orders(
    store: &AdminStore,
    action: OrderAction,
    supplies: &[SupplyName],
    now: Millis,
) -> Result<usize, ActionError> {
    let found = find_supplies(store, supplies).await?;

    let mut tx = store.begin().await?;
    for (SupplyKey { site, device, index }, supply) in &found {
        let (sql, audit_action) = match action {
            OrderAction::Order => (
                "INSERT INTO supply_orders (site, device, slot, read_at_ms, ordered_at_ms, ordered_by)
                 VALUES ($1, $2, $3, $5, $6, $7) ON CONFLICT (site, device, slot) DO UPDATE
                 SET read_at_ms = $5, ordered_at_ms = $6, ordered_by = $7 WHERE supply_orders.read_at_ms < $4",
                "supply.order",
            ),
            OrderAction::Undo => (
                "DELETE FROM supply_orders WHERE site = $1 AND device = $2 AND slot = $3 AND read_at_ms >= $4",
                "supply.undo-order",
            ),
        };
        let mut change =
            sqlx::query(sql).bind(site).bind(device).bind(i64::from(*index)).bind(supply.replaced_at_ms);
        if action == OrderAction::Order {
            change = change.bind(supply.read_at_ms).bind(int(now.0)?).bind(strip_nul(store.actor()));
        }

        if change.execute(&mut *tx).await?.rows_affected() == 0 {
            let why = match (action, &supply.ordered_by) {
                (OrderAction::Order, Some(by)) => format!("was already ordered by {by}"),
                (OrderAction::Order, None) => "was already ordered".to_owned(),
                (OrderAction::Undo, _) => "has no open order".to_owned(),
            };
            return Err(ActionError::conflict(format!("nothing was changed: {} {why}", supply.describe())));
        }
        store.audit_site_in(&mut tx, *site, audit_action, &supply.describe().replace('`', "")).await?;
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(found.len())
}

/// Moves the orders of a device that a merge has left without readings to the device that got those readings.
pub(crate) async fn move_orders(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    from: &str,
    to: &str,
) -> Result<(), sqlx::Error> {
    let gone = "site = $1 AND device = $2 AND NOT EXISTS (SELECT 1 FROM devices WHERE site = $1 AND id = $2)";
    let copy = format!(
        "INSERT INTO supply_orders (site, device, slot, read_at_ms, ordered_at_ms, ordered_by)
         SELECT site, $3, slot, read_at_ms, ordered_at_ms, ordered_by FROM supply_orders WHERE {gone}
         ON CONFLICT (site, device, slot) DO UPDATE
         SET read_at_ms = excluded.read_at_ms, ordered_at_ms = excluded.ordered_at_ms, ordered_by = excluded.ordered_by
         WHERE supply_orders.read_at_ms < excluded.read_at_ms"
    );
    sqlx::query(sqlx::AssertSqlSafe(copy)).bind(site).bind(from).bind(to).execute(&mut **tx).await?;

    let delete = sqlx::AssertSqlSafe(format!("DELETE FROM supply_orders WHERE {gone}"));
    sqlx::query(delete).bind(site).bind(from).execute(&mut **tx).await.map(drop)
}
