//! The dealer's part numbers, which replace those from the descriptions for all devices of a model.
//!
//! A supply is matched by index, kind and colour. Its description cannot be the key, because it often contains a
//! serial number.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, strip_nul};
use crate::model::ActionError;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;
use crate::store::{AdminStore, ListScope};

const MAX_PART_CHARS: usize = 64;

/// The SQL condition that the part number `n` is for the supply `p` of the device `d`.
pub(super) const MODEL_PART_SQL: &str =
    "n.model = d.model AND n.slot = p.slot AND n.kind = p.kind AND n.color = coalesce(p.color, '')";

/// One supply of a model.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema, sqlx::FromRow)]
pub struct ModelPartLine {
    pub model: String,
    #[sqlx(rename = "slot")]
    pub index: i64,
    pub kind: String,
    pub color: Option<String>,
    /// Its description in one of the devices.
    pub name: String,
    /// The part number in such a description.
    pub reported: Option<String>,
    /// The dealer's part number.
    pub part_number: Option<String>,
    pub devices: i64,
}

/// The dealer's part number for a supply, which is named as in the list.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ModelPartChange {
    pub model: String,
    index: u32,
    kind: String,
    #[serde(default)]
    color: String,
    /// An empty text removes it.
    pub part_number: String,
}

impl ModelPartChange {
    pub fn is_for(&self, line: &ModelPartLine) -> bool {
        self.model == line.model
            && i64::from(self.index) == line.index
            && self.kind == line.kind
            && self.color == line.color.as_deref().unwrap_or_default()
    }
}

/// The supplies of the models in a list's scope.
pub async fn model_parts(scope: &ListScope) -> Result<Vec<ModelPartLine>, AdminStoreError> {
    let conditions = scope.conditions("l.site", "l.managed");
    let sql = scope.store.scoped(format!(
        "SELECT d.model, p.slot, p.kind, p.color, min(p.name) AS name, min(p.part) AS reported, min(n.part) AS part_number,
                count(*) AS devices
         FROM sites s JOIN device_list l ON l.site = s.key JOIN devices d ON d.site = l.site AND d.id = l.id
         JOIN supplies p ON p.site = l.site AND p.device = l.id LEFT JOIN model_parts n ON {MODEL_PART_SQL}
         WHERE s.revoked_at_ms IS NULL AND l.expired_at_ms = 0 AND d.model IS NOT NULL AND {}
         GROUP BY d.model, p.slot, p.kind, p.color ORDER BY d.model, p.slot, p.kind, p.color",
        conditions.sql()
    ));
    Ok(conditions.query(sql).fetch_all(&scope.store.read).await?)
}

/// Sets or removes a part number. All customers share them.
pub async fn set_model_part(store: &AdminStore, change: &ModelPartChange) -> Result<(), ActionError> {
    if !store.is_unrestricted() {
        return Err(ActionError::Forbidden(
            "all customers share the part numbers: ask a user with access to all customers".to_owned(),
        ));
    }
    let part = change.part_number.trim();
    if part.chars().count() > MAX_PART_CHARS || part.contains(char::is_control) {
        let why = format!("a part number is one line of at most {MAX_PART_CHARS} characters");
        return Err(ActionError::invalid_field("part_number", why));
    }

    let supply_query = |sql: &'static str| {
        sqlx::query(sql)
            .bind(strip_nul(&change.model))
            .bind(i64::from(change.index))
            .bind(strip_nul(&change.kind))
            .bind(strip_nul(&change.color))
    };
    let known = "SELECT p.slot FROM devices d JOIN supplies p ON p.site = d.site AND p.device = d.id
        WHERE d.model = $1 AND p.slot = $2 AND p.kind = $3 AND coalesce(p.color, '') = $4 LIMIT 1";
    if supply_query(known).fetch_optional(&store.read).await?.is_none() {
        return Err(ActionError::NotFound(format!(
            "no device of the model `{}` has a supply of this index, kind and colour",
            change.model
        )));
    }

    let write = match part {
        "" => supply_query(
            "DELETE FROM model_parts WHERE model = $1 AND slot = $2 AND kind = $3 AND color = $4",
        ),
        _ => supply_query(
            "INSERT INTO model_parts (model, slot, kind, color, part) VALUES ($1, $2, $3, $4, $5)
             ON CONFLICT (model, slot, kind, color) DO UPDATE SET part = excluded.part",
        )
        .bind(part),
    };
    let mut tx = store.begin().await?;
    write.execute(&mut *tx).await?;

    let shown_part = if part.is_empty() { "removed" } else { part };
    let detail = format!("{} {}: {}", change.color, change.kind, shown_part);
    let event = AuditEvent {
        action: "supply.part",
        target: &change.model,
        detail: detail.trim(),
        concerns: &CustomerScope::All,
    };
    store.audit_in(&mut tx, event).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}
