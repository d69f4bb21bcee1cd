//! Conversion of numbers and texts to the form that both databases store and compare, and SQL for many rows at once.

use std::fmt::Write as _;

use sqlx::any::AnyArguments;
use sqlx::query::Query;
use sqlx::{Any, AnyConnection, AssertSqlSafe};

use crate::database::error::AdminStoreError;

/// Joins single-row lookups. Unlike `IN`, each uses its index whatever PostgreSQL's statistics say.
pub(crate) fn union_all(count: usize, lookup: impl Fn(usize) -> String) -> AssertSqlSafe<String> {
    AssertSqlSafe((0..count).map(lookup).collect::<Vec<_>>().join(" UNION ALL "))
}

/// Removes NUL, the one character that PostgreSQL cannot store in text, from external input.
pub fn strip_nul(text: &str) -> String {
    text.replace('\0', "")
}

/// Text in lower case and in NFC, for comparison: SQLite folds only ASCII, and neither database normalises.
pub fn fold_case(text: &str) -> String {
    if text.is_ascii() {
        return strip_nul(&text.trim().to_ascii_lowercase());
    }
    strip_nul(&quire_proto::input::normalize_name(&text.to_lowercase()))
}

/// Rows that one statement writes. SQLite's time for numbered parameters grows with the square of their count.
const ROWS_PER_STATEMENT: usize = 32;

type Insert = Query<'static, Any, AnyArguments>;

/// Inserts rows in batches. `into` is a table with its column list, and `bind` binds the values of one row.
pub(crate) async fn insert_all<T: Sync>(
    db: &mut AnyConnection,
    into: &str,
    on_conflict: &str,
    rows: &[T],
    bind: impl Fn(Insert, &T) -> Insert,
) -> Result<(), sqlx::Error> {
    // The remainder is inserted row by row, so that the connection caches only two statements per table.
    let (full_chunks, remainder) = rows.split_at(rows.len() - rows.len() % ROWS_PER_STATEMENT);
    let columns = into.split(',').count();

    for chunk in full_chunks.chunks(ROWS_PER_STATEMENT).chain(remainder.chunks(1)) {
        let sql = format!("INSERT INTO {into} VALUES {} {on_conflict}", value_rows(chunk.len(), 0, columns));
        let insert = chunk.iter().fold(sqlx::query(AssertSqlSafe(sql)), &bind);
        insert.execute(&mut *db).await?;
    }
    Ok(())
}

/// The rows of a `VALUES` list. Each begins with the first `shared` parameters, and has `own` more of its own.
pub(crate) fn value_rows(rows: usize, shared: usize, own: usize) -> String {
    let mut sql = String::new();
    for row in 0..rows {
        let first = shared + row * own + 1;
        for (column, parameter) in (1..=shared).chain(first..first + own).enumerate() {
            let _ = write!(sql, "{}${parameter}", if column == 0 { "(" } else { "," });
        }
        sql.push_str(if row + 1 < rows { ")," } else { ")" });
    }
    sql
}

/// Joins and lowercases texts for a `search` column.
pub(crate) fn search_text<'t>(texts: impl IntoIterator<Item = Option<&'t str>>) -> String {
    let known: Vec<&str> = texts.into_iter().flatten().collect();
    fold_case(&known.join(" "))
}

/// Converts a number to the signed integer that the database stores.
pub(crate) fn int(number: u64) -> Result<i64, AdminStoreError> {
    i64::try_from(number).map_err(|_| AdminStoreError::Range(number))
}

/// The inverse of [`int`]. A negative number becomes 0.
pub(crate) fn uint(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// A `LIKE` pattern that matches a search term anywhere in a text.
pub(super) fn escaped_pattern(term: &str) -> String {
    let mut pattern = String::from("%");
    for character in term.chars() {
        if matches!(character, '%' | '_' | '\\') {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern.push('%');
    pattern
}
