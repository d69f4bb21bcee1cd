//! The CSV download of a list.

use std::io;

use axum::body::Body;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse as _, Response};
use quire_proto::input::csv_text;
use serde_json::Value;

use crate::columns::Column;

/// The byte order mark, by which spreadsheets recognise UTF-8.
pub const UTF8_BOM: &[u8] = "\u{feff}".as_bytes();

/// Rows that are written at a time.
const CHUNK_ROWS: usize = 256;

/// The text of a value in a table or a file.
pub fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Array(values) if values.iter().all(Value::is_string) => {
            values.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
        }
        Value::Object(amounts) if amounts.values().all(Value::is_u64) => {
            amounts.iter().map(|(unit, amount)| format!("{amount} {unit}")).collect::<Vec<_>>().join(", ")
        }
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// The [`cell`] text of the value at a column's dotted `path`, or an empty text if there is none.
pub fn cell_at(row: &Value, path: &str) -> String {
    path.split('.').try_fold(row, |value, key| value.get(key)).map_or_else(String::new, cell)
}

/// The headers of the download `name.csv`.
pub fn csv_headers(name: &str) -> [(HeaderName, String); 2] {
    [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}.csv\"")),
    ]
}

/// Responds with `name.csv`. `rows` is consumed while the response is sent, and an error in it aborts the response.
pub fn csv_response(
    name: &str,
    columns: &[Column],
    mut rows: impl Iterator<Item = io::Result<Value>> + Send + 'static,
) -> Response {
    let headings = columns.iter().map(|(heading, _)| heading.to_lowercase()).collect();
    let header_line = write_records(std::iter::once(Ok(headings))).map(|line| [UTF8_BOM, &line].concat());

    let paths: Vec<&'static str> = columns.iter().map(|(_, path)| *path).collect();
    let cells = move |row: Value| -> Vec<String> {
        paths.iter().map(|path| csv_text(&cell_at(&row, path)).into_owned()).collect()
    };
    let chunks = std::iter::from_fn(move || {
        let chunk = write_records(rows.by_ref().take(CHUNK_ROWS).map(|row| row.map(&cells)));
        let is_finished = chunk.as_ref().is_ok_and(Vec::is_empty);
        if is_finished { None } else { Some(chunk) }
    });

    let body = Body::from_stream(futures::stream::iter(std::iter::once(header_line).chain(chunks)));
    (csv_headers(name), body).into_response()
}

fn write_records(records: impl Iterator<Item = io::Result<Vec<String>>>) -> io::Result<Vec<u8>> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for record in records {
        writer.write_record(record?)?;
    }

    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_download_writes_amounts_with_their_units_of_measure() {
        assert_eq!(cell(&serde_json::json!({"feet": 900, "hours": 12})), "900 feet, 12 hours");
    }
}
