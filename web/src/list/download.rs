//! The CSV download of a list.

use std::io;

use axum::body::Body;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse as _, Response};
use quire_proto::input::csv_text;
use serde_json::Value;

use crate::columns::Column;

/// By which spreadsheets know that a file is in UTF-8.
pub const UTF8_BOM: &[u8] = "\u{feff}".as_bytes();

/// Rows that are written at a time.
const CHUNK_ROWS: usize = 256;

/// A value as a table or a file shows it.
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

/// The headers of the download `name.csv`.
pub fn csv_headers(name: &str) -> [(HeaderName, String); 2] {
    [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}.csv\"")),
    ]
}

/// Responds with `name.csv`. The rows are made while it is sent, and an error among them breaks the response off.
pub fn csv_response(
    name: &str,
    columns: &[Column],
    mut rows: impl Iterator<Item = io::Result<Value>> + Send + 'static,
) -> Response {
    let headings = columns.iter().map(|(heading, _)| heading.to_lowercase()).collect();
    let start = write_records(std::iter::once(Ok(headings))).map(|line| [UTF8_BOM, &line].concat());

    let pointers: Vec<String> =
        columns.iter().map(|(_, path)| format!("/{}", path.replace('.', "/"))).collect();
    let cells = move |row: Value| {
        let texts = pointers.iter().map(|at| row.pointer(at).map_or_else(String::new, cell));
        texts.map(|text| csv_text(&text).into_owned()).collect()
    };
    let chunks = std::iter::from_fn(move || {
        let chunk = write_records(rows.by_ref().take(CHUNK_ROWS).map(|row| row.map(&cells)));
        Some(chunk).filter(|chunk| !chunk.as_ref().is_ok_and(Vec::is_empty))
    });

    let body = Body::from_stream(futures::stream::iter(std::iter::once(start).chain(chunks)));
    (csv_headers(name), body).into_response()
}

fn write_records(records: impl Iterator<Item = io::Result<Vec<String>>>) -> io::Result<Vec<u8>> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for record in records {
        writer.write_record(record?)?;
    }

    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}
