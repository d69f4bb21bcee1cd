//! The columns that an export can have: those of the standard CSV file, and the period as calendar days.

use quire_proto::input::fold_word;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::list::columns::USAGE;
use crate::model::ActionError;

const MAX_COLUMNS: usize = 100;
const MAX_HEADER_CHARS: usize = 100;

/// A column of a layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LayoutColumn {
    /// The column's header in the standard CSV file, `first day`, `last day` or `empty`.
    pub(crate) column: String,
    /// Its header in this layout; the column's name if left out.
    #[serde(default)]
    pub(crate) header: String,
}

/// How the value of a column is read from a line's JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CellSource {
    /// A number, a text or a flag, by its path.
    Value(&'static str),
    /// A time in RFC 3339, by its path.
    Time(&'static str),
    FirstDay,
    LastDay,
    /// For an import format that expects a column which Quire does not have.
    Empty,
}

fn catalogue() -> impl Iterator<Item = (String, CellSource)> {
    let standard = USAGE.csv.iter().map(|(head, path)| {
        let is_time = matches!(*path, "from" | "to") || path.ends_with(".at") || path.ends_with("_at");
        (head.to_lowercase(), if is_time { CellSource::Time(path) } else { CellSource::Value(path) })
    });
    let extra = [
        ("first day", CellSource::FirstDay),
        ("last day", CellSource::LastDay),
        ("empty", CellSource::Empty),
    ];
    standard.chain(extra.map(|(name, source)| (name.to_owned(), source)))
}

/// The names of all columns.
pub(crate) fn names() -> Vec<String> {
    catalogue().map(|(name, _)| name).collect()
}

/// The columns of the standard CSV file.
pub(crate) fn standard() -> Vec<LayoutColumn> {
    let names = USAGE.csv.iter().map(|(head, _)| head.to_lowercase());
    names.map(|name| LayoutColumn { column: name.clone(), header: name }).collect()
}

/// Looks a column up by its name in any letter case, with or without separators.
pub(super) fn find(name: &str) -> Option<(String, CellSource)> {
    let folded = fold_word(&name.replace("colour", "color"));
    catalogue().find(|(known, _)| fold_word(known) == folded)
}

/// Checks the columns of a layout, and fills in missing headers.
pub(super) fn checked(columns: &[LayoutColumn]) -> Result<Vec<LayoutColumn>, ActionError> {
    if !(1..=MAX_COLUMNS).contains(&columns.len()) {
        return Err(ActionError::Invalid(format!("choose 1 to {MAX_COLUMNS} columns")));
    }
    let check = |(position, given): (usize, &LayoutColumn)| {
        let wrong = |why: String| ActionError::Invalid(format!("column {position}: {why}"));
        let unknown = || wrong(format!("`{}` is not one of {}", given.column, names().join(", ")));
        let (column, _) = find(&given.column).ok_or_else(unknown)?;
        let header = given.header.trim();
        if header.chars().count() > MAX_HEADER_CHARS || header.contains(char::is_control) {
            return Err(wrong(format!("a header is one line of at most {MAX_HEADER_CHARS} characters")));
        }
        let header = if header.is_empty() { column.clone() } else { header.to_owned() };
        Ok(LayoutColumn { column, header })
    };
    (1..).zip(columns).map(check).collect()
}
