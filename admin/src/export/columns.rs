//! The columns that an export can have: those of the standard CSV file, and further ones for layouts.

use quire_proto::input::fold_word;
use quire_proto::reading::EXTRA_COUNTERS;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::prices::plans::has_prices;
use crate::database::AdminStoreError;
use crate::list::columns::USAGE;
use crate::model::ActionError;
use crate::store::AdminStore;

const MAX_COLUMNS: usize = 100;
const MAX_HEADER_CHARS: usize = 100;

/// A column of a layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LayoutColumn {
    /// One of the names that `/api/v1/layout-columns` lists.
    pub column: String,
    /// Its header in this layout; the column's name if left out.
    #[serde(default)]
    pub header: String,
    /// The text of the column `constant`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub value: String,
}

impl LayoutColumn {
    pub fn named(name: &str) -> Self {
        LayoutColumn { column: name.to_owned(), header: name.to_owned(), value: String::new() }
    }
}

/// How the value of a column is read from a line's JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CellSource {
    /// A number, a text or a flag, by its path.
    Value(&'static str),
    /// A time in RFC 3339, by its path.
    Time(&'static str),
    /// The local day of an RFC 3339 time, by its path.
    Day(&'static str),
    /// An extra counter, by its name. Only the meter feed has them.
    Extra(&'static str),
    /// An exact decimal number stored as a string, by its path.
    Amount(&'static str),
    /// The text that the layout gives.
    Constant,
    /// The last local day of the period.
    LastDay,
    /// For an import format that expects a column which Quire does not have.
    Empty,
}

/// The name and source of each column, except the price columns.
fn catalogue() -> impl Iterator<Item = (String, CellSource)> {
    let standard = USAGE.csv.iter().map(|(head, path)| {
        let is_time = matches!(*path, "from" | "to") || path.ends_with(".at") || path.ends_with("_at");
        (head.to_lowercase(), if is_time { CellSource::Time(path) } else { CellSource::Value(path) })
    });

    let extra = [
        ("first day", CellSource::Day("from")),
        ("last day", CellSource::LastDay),
        ("empty", CellSource::Empty),
        ("constant", CellSource::Constant),
        ("account number", CellSource::Value("account_number")),
        ("site account number", CellSource::Value("site_account_number")),
        ("reading day", CellSource::Day("end.at")),
        ("meter code", CellSource::Value("meter_code")),
        ("meter value", CellSource::Value("meter_value")),
        ("row", CellSource::Value("row")),
        ("billing total", CellSource::Value("used.billing_total")),
        ("billing mono", CellSource::Value("used.billing_mono")),
        ("billing color", CellSource::Value("used.billing_color")),
        ("billing unclassified", CellSource::Value("used.billing_unclassified")),
    ];

    let counters = EXTRA_COUNTERS.map(|(name, _)| (name.replace('_', " "), CellSource::Extra(name)));
    standard.chain(extra.map(|(name, source)| (name.to_owned(), source))).chain(counters)
}

/// The names of all columns except the price columns.
pub(crate) fn names() -> Vec<String> {
    catalogue().map(|(name, _)| name).collect()
}

pub(super) fn price_columns() -> [(String, CellSource); 3] {
    [
        ("amount", CellSource::Amount("price.amount")),
        ("currency", CellSource::Value("price.currency")),
        ("cost centre", CellSource::Value("price.cost_centre")),
    ]
    .map(|(name, source)| (name.to_owned(), source))
}

pub(super) fn is_price(column: &str) -> bool {
    price_columns().iter().any(|(name, _)| name == column)
}

/// The columns that a user can choose: [`names`], plus the price columns if there are prices in the store's scope.
pub async fn offered(store: &AdminStore) -> Result<Vec<String>, AdminStoreError> {
    let has_prices = has_prices(store).await?;

    let mut offered = names();
    if has_prices {
        offered.extend(price_columns().map(|(name, _)| name));
    }
    Ok(offered)
}

/// The columns of the standard CSV file.
pub(crate) fn standard() -> Vec<String> {
    USAGE.csv.iter().map(|(head, _)| head.to_lowercase()).collect()
}

/// Looks a column up by its name in any letter case, with or without separators.
pub(super) fn find(name: &str) -> Option<(String, CellSource)> {
    let folded = fold_word(&name.replace("colour", "color"));
    catalogue().chain(price_columns()).find(|(known, _)| fold_word(known) == folded)
}

/// Checks the columns of a layout, and fills in missing headers.
pub(super) fn validate(columns: &[LayoutColumn]) -> Result<Vec<LayoutColumn>, ActionError> {
    if !(1..=MAX_COLUMNS).contains(&columns.len()) {
        return Err(ActionError::invalid_field("column-1", format!("choose 1 to {MAX_COLUMNS} columns")));
    }

    (1..).zip(columns).map(|(position, column)| validate_column(position, column)).collect()
}

/// Checks one column. Errors name its `position`, which counts from 1.
fn validate_column(position: usize, given: &LayoutColumn) -> Result<LayoutColumn, ActionError> {
    let invalid = |field: &str, why: String| {
        ActionError::invalid_field(&format!("{field}-{position}"), format!("column {position}: {why}"))
    };
    let unknown = || invalid("column", format!("`{}` is not one of {}", given.column, names().join(", ")));
    let (column, source) = find(&given.column).ok_or_else(unknown)?;

    let header = given.header.trim();
    if header.chars().count() > MAX_HEADER_CHARS || header.contains(char::is_control) {
        return Err(invalid(
            "header",
            format!("a header is one line of at most {MAX_HEADER_CHARS} characters"),
        )
        .quoting(&given.header));
    }
    let header = if header.is_empty() { column.clone() } else { header.to_owned() };

    let value = given.value.trim().to_owned();
    let needs_value = source == CellSource::Constant;
    let has_value = !value.is_empty();
    if has_value != needs_value {
        return Err(invalid(
            "value",
            "the column `constant` needs a text, and no other column can have one".to_owned(),
        ));
    }
    if value.chars().count() > MAX_HEADER_CHARS || value.contains(char::is_control) {
        return Err(invalid(
            "value",
            format!("a constant is one line of at most {MAX_HEADER_CHARS} characters"),
        )
        .quoting(&given.value));
    }

    Ok(LayoutColumn { column, header, value })
}
