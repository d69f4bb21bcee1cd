//! Search, order, paging and CSV export for lists that fit in memory. `templates/table.html` draws the controls.
//!
//! Rows are searched and sorted by their JSON, so a column is named by its key in the API.

use std::cmp::Reverse;

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use quire_web::columns::Column;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::console::PageError;
use crate::database::fold_case;
use crate::list::writer::{ListingFormat, ListingWriter, UTF8_BOM};
use crate::model::href::percent_encode;

const ROWS_PER_PAGE: usize = 100;

/// A column: its JSON key, its heading, and its CSS class. Without a key it cannot be sorted.
pub(crate) type TableColumn = (&'static str, &'static str, &'static str);

/// The query string of a list page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TableQuery {
    pub(crate) q: String,
    pub(crate) sort: String,
    pub(crate) desc: bool,
    page: usize,
    /// `csv` downloads all matching rows.
    format: String,
}

/// A column's heading.
pub(crate) struct TableHead {
    pub(crate) label: &'static str,
    pub(crate) class: &'static str,
    /// Sorts by this column; empty if it cannot.
    pub(crate) href: String,
    /// The value of `aria-sort`.
    pub(crate) sorted: &'static str,
}

/// The matching rows of a list, in order.
pub(crate) struct TableView<T> {
    rows: Vec<T>,
    pub(crate) query: TableQuery,
    columns: &'static [TableColumn],
    /// Further parameters of the page, which links and the search form keep.
    pub(crate) filters: Vec<(&'static str, String)>,
}

impl<T: Serialize> TableView<T> {
    /// Keeps the rows in whose texts all words of the search occur. Without a chosen column, their order stays.
    pub(crate) fn new(rows: Vec<T>, mut query: TableQuery, columns: &'static [TableColumn]) -> Self {
        if !columns.iter().any(|column| column.0 == query.sort) {
            query.sort.clear();
        }
        let terms = quire_web::search::terms(&query.q);
        let is_match = |text: String| terms.iter().all(|term| text.contains(term));
        let with_json = rows.into_iter().map(|row| (serde_json::to_value(&row).unwrap_or_default(), row));
        let mut rows: Vec<(Value, T)> =
            with_json.filter(|(json, _)| terms.is_empty() || is_match(search_text(json))).collect();
        if query.desc {
            rows.sort_by_cached_key(|(json, _)| Reverse(sort_key(&json[&query.sort])));
        } else {
            rows.sort_by_cached_key(|(json, _)| sort_key(&json[&query.sort]));
        }
        query.page = query.page.min(rows.len().saturating_sub(1) / ROWS_PER_PAGE);
        TableView {
            rows: rows.into_iter().map(|(_, row)| row).collect(),
            query,
            columns,
            filters: Vec::new(),
        }
    }

    /// Keeps a parameter that has a value in the links and in the search form.
    pub(crate) fn with_filter(mut self, name: &'static str, value: &str) -> Self {
        self.filters.extend((!value.is_empty()).then(|| (name, value.to_owned())));
        self
    }

    /// The download, if the query asks for it.
    pub(crate) fn export(&self, name: &str, columns: &[Column]) -> Result<Option<Response>, PageError> {
        if self.query.format != "csv" {
            return Ok(None);
        }
        csv_download(name, columns, &self.rows).map(Some)
    }

    /// The matching rows of all pages.
    pub(crate) fn all_rows(&self) -> &[T] {
        &self.rows
    }

    /// The rows of the current page.
    pub(crate) fn rows(&self) -> &[T] {
        self.rows.chunks(ROWS_PER_PAGE).nth(self.query.page).unwrap_or_default()
    }

    pub(crate) fn heads(&self) -> Vec<TableHead> {
        let head = |&(key, label, class): &TableColumn| {
            let is_sorted = !key.is_empty() && key == self.query.sort;
            let direction = if self.query.desc { "descending" } else { "ascending" };
            let href =
                if key.is_empty() { String::new() } else { self.href(key, is_sorted && !self.query.desc, 0) };
            TableHead { label, class, href, sorted: if is_sorted { direction } else { "none" } }
        };
        self.columns.iter().map(head).collect()
    }

    pub(crate) fn current_href(&self) -> String {
        self.href(&self.query.sort, self.query.desc, self.query.page)
    }

    pub(crate) fn previous_href(&self) -> Option<String> {
        self.query.page.checked_sub(1).map(|page| self.href(&self.query.sort, self.query.desc, page))
    }

    pub(crate) fn next_href(&self) -> Option<String> {
        let page = self.query.page + 1;
        (page * ROWS_PER_PAGE < self.rows.len()).then(|| self.href(&self.query.sort, self.query.desc, page))
    }

    pub(crate) fn csv_href(&self) -> String {
        format!("{}&format=csv", self.href(&self.query.sort, self.query.desc, 0))
    }

    fn href(&self, sort: &str, desc: bool, page: usize) -> String {
        let filters = self.filters.iter().map(|(name, value)| format!("&{name}={}", percent_encode(value)));
        let filters: String = filters.collect();
        format!("?q={}&sort={sort}&desc={desc}&page={page}{filters}", percent_encode(&self.query.q))
    }
}

/// A CSV file of rows that are in memory.
pub(crate) fn csv_download(
    name: &str,
    columns: &[Column],
    rows: &[impl Serialize],
) -> Result<Response, PageError> {
    let mut file = UTF8_BOM.to_vec();
    let mut writer = ListingWriter::new(ListingFormat::Csv, columns, &mut file)?;
    rows.iter().try_for_each(|row| writer.line(row))?;
    writer.finish()?;
    Ok((csv_headers(name), file).into_response())
}

/// The headers of a CSV download.
pub(crate) fn csv_headers(name: &str) -> [(header::HeaderName, String); 2] {
    [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}.csv\"")),
    ]
}

/// All strings in a value, in lower case.
fn search_text(value: &Value) -> String {
    match value {
        Value::String(text) => fold_case(text),
        Value::Array(items) => items.iter().map(search_text).collect::<Vec<_>>().join("\n"),
        Value::Object(fields) => fields.values().map(search_text).collect::<Vec<_>>().join("\n"),
        Value::Null | Value::Bool(_) | Value::Number(_) => String::new(),
    }
}

/// Orders the values of one column. Absent ones come first.
fn sort_key(value: &Value) -> impl Ord + use<> {
    (value.as_i64(), value.as_bool(), natural_key(&search_text(value)))
}

/// A key by which numbers within a text compare by their value: version 0.9 comes before 0.10.
pub(crate) fn natural_key(text: &str) -> Vec<(u8, usize, Vec<u8>)> {
    let runs = text.as_bytes().chunk_by(|one, other| one.is_ascii_digit() && other.is_ascii_digit());
    runs.map(
        |run| if run[0].is_ascii_digit() { (b'0', run.len(), run.to_vec()) } else { (run[0], 0, Vec::new()) },
    )
    .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_is_searched_then_sorted_then_paged() {
        let rows = || {
            (0..300).map(|n| json!({"name": if n % 2 == 0 { "Ärzte" } else { "other" }, "n": n})).collect()
        };
        let view = |page| {
            let query =
                TableQuery { q: " äRZ".into(), sort: "n".into(), desc: true, page, ..TableQuery::default() };
            TableView::<Value>::new(rows(), query, &[("name", "Name", ""), ("n", "Number", "")])
        };
        let (first, last) = (view(0), view(usize::MAX));
        assert_eq!(
            (first.rows().len(), &first.rows()[0]["n"], first.previous_href()),
            (100, &json!(298), None)
        );
        assert_eq!(first.next_href().unwrap(), "?q=%20%C3%A4RZ&sort=n&desc=true&page=1");
        assert_eq!((last.rows().len(), &last.rows()[0]["n"], last.next_href()), (50, &json!(98), None));
    }
}
