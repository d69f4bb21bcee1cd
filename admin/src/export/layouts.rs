//! Saved layouts: the choice, order and headers of an export's columns, and its delimiter.
//!
//! A layout belongs to one customer, or all customers share it. Every store handle sees the shared ones. Only an
//! unrestricted handle may change a shared layout, or one that the dealer's own destinations use.

use std::collections::BTreeMap;

use quire_web::columns::Column;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, fold_case};
use crate::export::cells::{CellOptions, DecimalMark};
use crate::export::columns::{self, LayoutColumn};
use crate::export::{CsvDelimiter, ExportFormat, ExportStyle};
use crate::model::choice::{parse_choice, word_of};
use crate::model::{ActionError, CustomerKey, UnknownName};
use crate::secret;
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::customers::checked_name;
use crate::store::scope::CustomerScope;

/// No layout can be added once the store's scope has this many.
const MAX_LAYOUTS: usize = 1000;

pub const LAYOUT_COLUMNS: &[Column] = &[
    ("ID", "id"),
    ("NAME", "name"),
    ("CUSTOMER", "customer"),
    ("DELIMITER", "delimiter"),
    ("COLUMNS", "columns"),
];

/// A saved layout.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct LayoutLine {
    pub id: String,
    pub name: String,
    /// The customer that it belongs to; left out if all customers share it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub customer: Option<String>,
    pub columns: Vec<LayoutColumn>,
    pub delimiter: CsvDelimiter,
    #[serde(flatten)]
    pub cells: CellOptions,
    #[serde(skip)]
    customer_key: Option<CustomerKey>,
}

impl LayoutLine {
    /// The customers that the layout applies to.
    pub fn scope(&self) -> CustomerScope {
        self.customer_key.map_or(CustomerScope::All, CustomerScope::one)
    }

    /// The headers in order, for lists and the audit log.
    pub fn headers(&self) -> String {
        self.columns.iter().map(|column| column.header.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// The layout's name, followed by its customer if it has one.
    pub fn label(&self) -> String {
        match &self.customer {
            Some(customer) => format!("{} ({customer})", self.name),
            None => self.name.clone(),
        }
    }
}

/// A new layout, or the changes of one. What is left out stays as it is.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LayoutChange {
    pub name: Option<String>,
    /// The customer of a new layout. Without one, all customers share it.
    pub customer: Option<String>,
    pub columns: Option<Vec<LayoutColumn>>,
    pub delimiter: Option<CsvDelimiter>,
    /// Such as `DD.MM.YYYY`; an empty text for ISO 8601.
    pub date_pattern: Option<String>,
    /// The decimals of numbers in CSV, from 0 to 4.
    pub decimals: Option<u8>,
    pub decimal_mark: Option<DecimalMark>,
    /// The code of each meter that gets a row of its own, such as `{"mono": "BW"}`. It replaces all codes.
    pub meter_codes: Option<BTreeMap<String, String>>,
}

/// Picks the item whose id is `wanted`, or else the only one with that name. `what` names the kind of item in errors.
pub(crate) fn pick_by_id_or_name<T>(
    all: Vec<T>,
    what: &str,
    wanted: &str,
    id_and_name: impl Fn(&T) -> (&str, &str),
) -> Result<T, ActionError> {
    let folded = fold_case(wanted);
    let (by_id, others): (Vec<T>, Vec<T>) = all.into_iter().partition(|item| id_and_name(item).0 == wanted);
    let mut by_name = others.into_iter().filter(|item| fold_case(id_and_name(item).1) == folded);

    match (by_id.into_iter().next(), by_name.next(), by_name.next()) {
        (Some(found), ..) | (None, Some(found), None) => Ok(found),
        (None, None, _) => Err(ActionError::NotFound(format!("no {what} named `{wanted}`"))),
        _ => Err(ActionError::invalid(format!("several {what}s are named `{wanted}`: give the id instead"))),
    }
}

/// The layouts in scope, sorted by name.
pub async fn layouts(store: &AdminStore) -> Result<Vec<LayoutLine>, AdminStoreError> {
    type Row = (String, String, Option<CustomerKey>, Option<String>, String, String, Option<String>);
    let rows: Vec<Row> = sqlx::query_as(store.scoped(
        "SELECT l.id, l.name, c.key, c.name, l.columns, l.delimiter, l.cells FROM export_layouts l
         LEFT JOIN customers c ON c.key = l.customer WHERE l.customer IS NULL OR c.key IS NOT NULL",
    ))
    .fetch_all(&store.read)
    .await?;

    let line = |(id, name, customer_key, customer, columns, delimiter, cells): Row| LayoutLine {
        cells: cells.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default(),
        id,
        name,
        customer,
        columns: serde_json::from_str(&columns).unwrap_or_default(),
        delimiter: parse_choice("delimiter", &delimiter).ok().flatten().unwrap_or_default(),
        customer_key,
    };

    let mut lines: Vec<LayoutLine> = rows.into_iter().map(line).collect();
    lines.sort_by_cached_key(|line| (fold_case(&line.name), line.customer_key));
    Ok(lines)
}

/// Looks a layout in scope up by its id or name.
pub async fn layout(store: &AdminStore, wanted: &str) -> Result<LayoutLine, ActionError> {
    pick_by_id_or_name(layouts(store).await?, "layout", wanted, |line| (&line.id, &line.name)).map_err(
        |error| match error {
            ActionError::NotFound(why) => ActionError::Unknown(UnknownName::Layout, why),
            other => other,
        },
    )
}

/// The style of a file with a layout, or with the standard columns. `delimiter` overrides the layout's.
pub async fn export_style(
    store: &AdminStore,
    format: ExportFormat,
    layout: Option<&str>,
    delimiter: Option<CsvDelimiter>,
) -> Result<ExportStyle, ActionError> {
    let layout = match layout.filter(|layout| !layout.is_empty()) {
        Some(wanted) => self::layout(store, wanted).await?,
        None => LayoutLine::default(),
    };

    let delimiter = delimiter.unwrap_or(layout.delimiter);
    Ok(ExportStyle {
        format,
        columns: layout.columns,
        cells: layout.cells,
        delimiter,
        byte_order_mark: false,
    })
}

/// Adds a layout, or changes the one with the id or name `existing`.
pub async fn save_layout(
    store: &AdminStore,
    existing: Option<&str>,
    change: &LayoutChange,
) -> Result<LayoutLine, ActionError> {
    let mut line = match existing {
        Some(wanted) => self::layout(store, wanted).await?,
        None => {
            LayoutLine { id: secret::random_word(12).map_err(AdminStoreError::Random)?, ..Default::default() }
        }
    };
    if let Some(name) = change.customer.as_deref().filter(|name| !name.is_empty()) {
        let customer = store.customer(name).await?;
        if existing.is_some() && line.customer_key != Some(customer.key) {
            return Err(ActionError::invalid("a layout keeps its customer: add another layout"));
        }
        line.customer_key = Some(customer.key);
        line.customer = Some(customer.name);
    }

    check_layout_owner(store, &line)?;
    check_layout_use(store, &line).await?;

    let line = apply_change(line, change)?;
    check_conflicts(store, &line, existing.is_none()).await?;

    let mut tx = store.begin().await?;
    sqlx::query(
        "INSERT INTO export_layouts (id, name, customer, columns, delimiter, cells) VALUES ($1, $2, $3, $4, $5, $6)
         ON CONFLICT (id) DO UPDATE SET name = excluded.name, columns = excluded.columns,
             delimiter = excluded.delimiter, cells = excluded.cells",
    )
    .bind(&line.id)
    .bind(&line.name)
    .bind(line.customer_key)
    .bind(serde_json::json!(line.columns).to_string())
    .bind(word_of(&line.delimiter))
    .bind(serde_json::json!(line.cells).to_string())
    .execute(&mut *tx)
    .await?;

    let action = if existing.is_some() { "layout.change" } else { "layout.add" };
    let detail = &format!("{}; {}", word_of(&line.delimiter), line.headers());
    store
        .audit_in(&mut tx, AuditEvent { action, target: &line.name, detail, concerns: &line.scope() })
        .await?;
    tx.commit().await?;

    Ok(line)
}

/// Returns `line` with the name, columns and formats of `change`, which are validated.
fn apply_change(mut line: LayoutLine, change: &LayoutChange) -> Result<LayoutLine, ActionError> {
    line.name = checked_name("layout", change.name.as_ref().unwrap_or(&line.name))?;
    line.columns = columns::validate(change.columns.as_ref().unwrap_or(&line.columns))?;
    line.delimiter = change.delimiter.unwrap_or(line.delimiter);

    let cells = CellOptions {
        date_pattern: change.date_pattern.clone().or(line.cells.date_pattern),
        decimals: change.decimals.unwrap_or(line.cells.decimals),
        decimal_mark: change.decimal_mark.unwrap_or(line.cells.decimal_mark),
        meter_codes: change.meter_codes.clone().unwrap_or(line.cells.meter_codes),
    };
    line.cells = cells.validate(&line.columns)?;
    Ok(line)
}

/// Refuses a new layout beyond [`MAX_LAYOUTS`], and a name that another layout of the same customer has.
async fn check_conflicts(store: &AdminStore, line: &LayoutLine, is_new: bool) -> Result<(), ActionError> {
    let mut others = layouts(store).await?;
    others.retain(|other| other.id != line.id);
    if is_new && others.len() >= MAX_LAYOUTS {
        return Err(ActionError::conflict(format!("there are {MAX_LAYOUTS} layouts: remove one first")));
    }

    let folded = fold_case(&line.name);
    let is_taken = others
        .iter()
        .any(|other| other.customer_key == line.customer_key && fold_case(&other.name) == folded);
    if is_taken {
        let why = format!("a layout named `{}` exists already: choose another name", line.name);
        return Err(ActionError::conflict(why).in_field("name"));
    }
    Ok(())
}

/// Removes a layout that no destination uses, and returns its name.
pub async fn remove_layout(store: &AdminStore, wanted: &str) -> Result<String, ActionError> {
    let line = layout(store, wanted).await?;
    check_layout_owner(store, &line)?;

    let mut tx = store.begin().await?;
    let delete = sqlx::query(
        "DELETE FROM export_layouts WHERE id = $1 AND NOT EXISTS (SELECT 1 FROM destinations WHERE layout = $1)",
    );
    if delete.bind(&line.id).execute(&mut *tx).await?.rows_affected() == 0 {
        let why = format!("files are sent in the layout `{}`: change their destination first", line.name);
        return Err(ActionError::conflict(why));
    }

    let action = "layout.remove";
    let concerns = &line.scope();
    store.audit_in(&mut tx, AuditEvent { action, target: &line.name, detail: "", concerns }).await?;
    tx.commit().await?;

    Ok(line.name)
}

fn check_layout_owner(store: &AdminStore, line: &LayoutLine) -> Result<(), ActionError> {
    if line.customer.is_none() && !store.is_unrestricted() {
        let why = "a layout for all customers needs access to all customers: save one for your customer";
        return Err(ActionError::Forbidden(why.to_owned()));
    }
    Ok(())
}

/// Stops a user who is limited to some customers from changing what the dealer's own folder, webhook or mailbox
/// receives.
async fn check_layout_use(store: &AdminStore, line: &LayoutLine) -> Result<(), ActionError> {
    if store.is_unrestricted() {
        return Ok(());
    }

    let used = sqlx::query(
        "SELECT id FROM destinations WHERE layout = $1 AND (by_limited_user = 0 OR allow_internal = 1)",
    );
    if used.bind(&line.id).fetch_optional(&store.read).await?.is_some() {
        return Err(ActionError::Forbidden(format!(
            "an admin of all customers has files sent in the layout `{}`: ask them to change it, or add another layout",
            line.name
        )));
    }
    Ok(())
}
