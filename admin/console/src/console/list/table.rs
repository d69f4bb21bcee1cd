//! The page of a list that fits in memory, restricted to its caller's scope.

use std::ops::Deref;

use axum::response::Response;
use quire_admin::store::AdminStore;
use quire_web::columns::Column;
use quire_web::list::{ListTable, TableColumn};
use serde::Serialize;

use crate::console::PageError;
use crate::console::list::csv::CsvDownload;
use crate::console::list::request::ListRequest;

/// A [`ListTable`] with the filters applied that all lists share.
pub(crate) struct TableView<T> {
    table: ListTable<T>,
    store: AdminStore,
}

impl<T: Serialize> TableView<T> {
    /// Filters, searches and sorts rows that were loaded through [`ListRequest::store`].
    pub(crate) async fn new(
        rows: Vec<T>,
        list: &ListRequest,
        columns: &'static [TableColumn],
    ) -> Result<Self, PageError> {
        let rows = list.scope.keep(rows).await?;

        Ok(TableView {
            table: ListTable::new(rows, list.address.clone(), columns),
            store: list.store().clone(),
        })
    }

    /// The download, if the query asks for it.
    pub(crate) fn export(&self, name: &str, columns: &[Column]) -> Result<Option<Response>, PageError> {
        if !self.address.is_csv() {
            return Ok(None);
        }
        CsvDownload::of(&self.store, name, columns, self.all_rows()).map(Some)
    }
}

impl<T> Deref for TableView<T> {
    type Target = ListTable<T>;

    fn deref(&self) -> &ListTable<T> {
        &self.table
    }
}
