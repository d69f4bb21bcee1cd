//! The Web Admin's part of lists, for pages and for the API. `quire_web::list` has what both consoles share.
//!
//! A handler takes a [`ListRequest`], in which the filters that all lists share are already resolved. `request` makes
//! the API's links, `table` restricts a list that fits in memory to the caller's scope, and `csv` is the download.

mod csv;
mod request;
mod table;

pub(super) use quire_web::list::{ListAddress, ListPager, TableColumn, TableHead, natural_key};

pub(super) use self::csv::CsvDownload;
pub(super) use self::request::{CustomerParams, ListRequest, ListResult, PageParams, parse_cursor};
pub(super) use self::table::TableView;
