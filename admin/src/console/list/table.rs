//! Search, order and paging for the page of a list that fits in memory.
//!
//! Rows are searched and sorted by their JSON, so a column is named by its key in the API.

use std::cmp::Reverse;

use axum::response::Response;
use quire_web::columns::Column;
use serde::Serialize;
use serde_json::Value;

use crate::console::PageError;
use crate::console::list::address::{ListAddress, ListPager, TableColumn, TableHead};
use crate::console::list::csv::CsvDownload;
use crate::console::list::request::ListRequest;
use crate::database::fold_case;
use crate::list::ListPage;
use crate::store::AdminStore;

/// The matching rows of a list, in order.
pub(crate) struct TableView<T> {
    rows: Vec<T>,
    pub(crate) address: ListAddress,
    columns: &'static [TableColumn],
    store: AdminStore,
}

impl<T: Serialize> TableView<T> {
    /// Filters rows that were loaded through [`ListRequest::store`], and keeps those in whose texts all words of the search
    /// occur. Without a chosen column, their order stays.
    pub(crate) async fn new(
        rows: Vec<T>,
        list: &ListRequest,
        columns: &'static [TableColumn],
    ) -> Result<Self, PageError> {
        let (rows, address) = (list.scope.keep(rows).await?, list.address.clone());
        let sort = Some(address.value("sort")).filter(|sort| columns.iter().any(|column| column.0 == *sort));
        let (sort, terms) = (sort.unwrap_or_default(), quire_web::search::terms(address.value("q")));
        let is_match = |text: String| terms.iter().all(|term| quire_web::search::contains(&text, term));
        let with_json = rows.into_iter().map(|row| (serde_json::to_value(&row).unwrap_or_default(), row));
        let matching = with_json.filter(|(json, _)| terms.is_empty() || is_match(search_text(json)));
        let mut rows: Vec<(Value, T)> = matching.map(|(json, row)| (json[sort].clone(), row)).collect();
        if address.is_descending() {
            rows.sort_by_cached_key(|(value, _)| Reverse(sort_key(value)));
        } else {
            rows.sort_by_cached_key(|(value, _)| sort_key(value));
        }
        let rows = rows.into_iter().map(|(_, row)| row).collect();
        Ok(TableView { rows, address, columns, store: list.store().clone() })
    }

    /// The download, if the query asks for it.
    pub(crate) fn export(&self, name: &str, columns: &[Column]) -> Result<Option<Response>, PageError> {
        self.address.is_csv().then(|| CsvDownload::of(&self.store, name, columns, &self.rows)).transpose()
    }

    /// Whether the query may hide rows.
    pub(crate) fn is_filtered(&self) -> bool {
        self.address.has_any(["q", "site", "customer", "managed"])
    }

    /// The matching rows of all pages.
    pub(crate) fn all_rows(&self) -> &[T] {
        &self.rows
    }

    /// The rows of the current page.
    pub(crate) fn rows(&self) -> &[T] {
        self.page().of(&self.rows)
    }

    fn page(&self) -> ListPage {
        self.address.page().within(self.rows.len() as u64)
    }

    pub(crate) fn heads(&self) -> Vec<TableHead> {
        self.columns.iter().map(|column| self.address.head(column)).collect()
    }

    pub(crate) fn pager(&self) -> ListPager {
        let page = self.page();
        self.address.pager(page, self.rows.len() > (page.offset + page.limit) as usize)
    }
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
    use axum::http::Uri;
    use serde_json::json;

    use super::*;
    use crate::list::ListFilter;
    use crate::store::ListScope;

    #[tokio::test]
    async fn a_list_is_searched_then_sorted_then_paged() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let view = async |page: u32| {
            let uri: Uri = format!("/list?q=+%C3%A4RZ&sort=n&desc=true&page={page}").parse().unwrap();
            let (address, scope) = (ListAddress::of(&uri).unwrap(), ListScope::new(&store, None));
            let rows = (0..300).map(|n| json!({"name": if n % 2 == 0 { "Ärzte" } else { "other" }, "n": n}));
            let list = ListRequest { address, filter: ListFilter::default(), scope };
            TableView::new(rows.collect(), &list, &[("name", "Name", ""), ("n", "Number", "")]).await.unwrap()
        };
        let (first, last) = (view(0).await, view(u32::MAX).await);
        assert_eq!(
            (first.rows().len(), &first.rows()[0]["n"], first.pager().previous),
            (100, &json!(298), None)
        );
        assert_eq!(first.pager().next.unwrap(), "/list?q=%20%C3%A4RZ&sort=n&desc=true&page=1");
        assert_eq!((last.rows().len(), &last.rows()[0]["n"], last.pager().next), (50, &json!(98), None));
        store.close().await;
    }
}
