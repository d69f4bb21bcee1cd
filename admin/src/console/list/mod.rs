//! The one mechanism of lists in the console, for pages and for the API.
//!
//! A handler takes a [`ListRequest`], which has the filters of every list already resolved. `address` makes a page's links,
//! `request` the API's, `table` searches and sorts a list that fits in memory, and `csv` is the download.
//! `templates/table.html` draws the controls.

mod address;
mod csv;
mod request;
mod table;

pub(super) use self::address::{ListAddress, ListPager, TableColumn, TableHead};
pub(super) use self::csv::CsvDownload;
pub(super) use self::request::{CustomerParams, ListRequest, ListResult, PageParams, parse_cursor};
pub(super) use self::table::{TableView, natural_key};
